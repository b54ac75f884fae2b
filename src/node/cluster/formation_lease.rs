//! Cluster formation lease: prevents the nodes of a system from forming more than one cluster.
//!
//! If a lease is configured, a node forms a cluster only after acquiring the lease. Two first seeds
//! that are partitioned from each other therefore do not form two clusters. All members renew the
//! lease, because any member may lose access to the lease backend. Other nodes form the next
//! cluster if the lease expires, so singletons and entities are suspended before then.
//! With a database URL, `database_leases` has the lease instead.
//!
//! Members renew the lease every 5 s, and it expires after 15 s. Above 64 members, all but the
//! leader renew less often, unless a member is missing. A failed renewal appears in the log and in
//! `explain`.
//!
//! This module also detects address conflicts. A node that was given the first seed's address, for
//! example through a copied configuration file, regards itself as the first seed. A node with an
//! explicitly advertised address therefore forms no cluster while another node answers at that
//! address.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::diagnostic::{Code, Diagnostic};
use crate::lease::{
    Holder, LeaseClient, LeaseError, NodeLease, RENEW_INTERVAL, RETRY_INTERVAL, STOP_AFTER, TTL,
    Taken,
};
use crate::membership::cluster_id::ClusterId;
use crate::membership::machine::{Membership, Phase};
use crate::node::clock::now;
use crate::node::cluster::directory_status::DirectoryStatus;
use crate::node::cluster::failover::FailoverDriver;
use crate::node::cluster::release::release;
use crate::node::core::Core;
use crate::node::observers::log_warning;

/// The lease requests and address checks that a node performs before forming a cluster, and while
/// it is a member.
#[derive(Default)]
pub(crate) struct FormationGuard {
    lease: Option<LeaseClient>,
    lease_name: String,
    /// Whether the node's advertised address was configured explicitly.
    has_explicit_address: bool,
    requests: JoinSet<CheckResult>,
    /// The time at which the last request started.
    last_request: Option<Instant>,
    /// The latest request that has found the lease held for this node's cluster.
    renewed: Option<Renewal>,
    /// Whether the latest renewal has shown that another cluster has held the lease since then.
    was_taken: bool,
    /// The cluster for which this node last requested the lease.
    requested_for: Option<ClusterId>,
    /// A description of the other node that answers at this node's address, if any.
    conflict: Option<String>,
    /// The reason why the lease could not be acquired.
    lease_error: Option<String>,
    /// Whether an address check has ended.
    has_checked: bool,
    /// The time since which this member's renewals have found the lease held by another cluster.
    refused_since: Option<Instant>,
    /// The time since which a manual command to form a cluster has been blocked.
    blocked_since: Option<Instant>,
    /// Whether the last answer has raised a problem with the lease of this node's cluster.
    has_lease_problem: bool,
}

struct CheckResult {
    id: ClusterId,
    purpose: Purpose,
    requested_at: Instant,
    conflict: Option<String>,
    /// The result of the lease request. `None` if no lease is configured or no request was made.
    lease_result: Option<Result<Taken, LeaseError>>,
}

#[derive(Clone, Copy)]
struct Renewal {
    cluster: ClusterId,
    requested_at: Instant,
    token: u64,
}

/// The reason for a request to the backend.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Form,
    Renew,
    /// The request only tests the backend, because this node must not take the lease now.
    Test,
}

impl FormationGuard {
    pub(crate) fn new(core: &Core, machine: &Membership) -> Self {
        let lease = core.slots.get::<NodeLease>().map(|slot| slot.0.clone());
        let lease = lease.filter(|_| core.slots.get::<DirectoryStatus>().is_none());
        let lease_name = format!("cluster/{}", core.address().system());
        let has_explicit_address = machine.asks_first();
        Self { lease, lease_name, has_explicit_address, ..Self::default() }
    }

    /// Returns whether no other node is known or suspected to answer at this node's address.
    pub(crate) fn is_address_free(&self, machine: &Membership) -> bool {
        self.conflict.is_none() && (self.has_checked || !machine.asks_first())
    }

    /// Returns the time at which the next lease request or address check is due.
    pub(crate) fn poll_timeout(
        &self,
        machine: &Membership,
        failover: &FailoverDriver,
    ) -> Option<Instant> {
        let interval = match machine.phase() {
            _ if !self.requests.is_empty() => return None,
            Phase::Member | Phase::Exiting if self.lease.is_some() && failover.is_relay() => {
                self.renewal_interval(machine, RENEW_INTERVAL)
            }
            Phase::Member if self.lease.is_some() => {
                self.renewal_interval(machine, idle_renewal_interval(machine))
            }
            Phase::Member if self.needs_address_check(machine) => idle_renewal_interval(machine),
            _ => machine.poll_forming().map(|_| RETRY_INTERVAL)?,
        };
        Some(self.last_request.map_or_else(now, |last| last + interval))
    }

    /// Returns the time from the last request to a member's next renewal, which is `normal` after a
    /// success.
    fn renewal_interval(&self, machine: &Membership, normal: Duration) -> Duration {
        if self.requested_for != machine.cluster() {
            Duration::ZERO
        } else if self.renewed_at(machine) == self.last_request {
            normal
        } else {
            normal / 5
        }
    }

    fn renewed_at(&self, machine: &Membership) -> Option<Instant> {
        let renewal = self.renewed.filter(|renewal| Some(renewal.cluster) == machine.cluster());
        renewal.map(|renewal| renewal.requested_at)
    }

    /// Returns the time until which this node relies on the cluster's lease, if this node is or was
    /// a member and has a backend.
    pub(crate) fn cluster_lease(&self, machine: &Membership) -> Option<Instant> {
        self.lease.as_ref()?;
        self.renewed_at(machine).map(|renewed_at| renewed_at + STOP_AFTER).or(machine.joined_at())
    }

    /// Returns whether another cluster has formed while this member could not renew the lease.
    fn has_successor(&mut self, machine: &Membership) -> bool {
        let was_taken = std::mem::take(&mut self.was_taken);
        let Some(since) = self.renewed_at(machine).map(|at| now() - at) else { return false };
        // In a large cluster, most members let the lease lapse between their own renewals.
        since >= STOP_AFTER
            && (was_taken
                || machine.has_met_other_cluster(now())
                    && since >= idle_renewal_interval(machine) + RENEW_INTERVAL)
    }

    /// Returns what this node's next request is for.
    ///
    /// A successor always waits for steady contact with the backend, because a custom backend may
    /// not distinguish an expired lease from a free one.
    fn purpose(&self, machine: &Membership) -> Purpose {
        let has_waited = self.lease.as_ref().is_some_and(LeaseClient::has_steady_contact);
        match machine.phase() {
            Phase::Member | Phase::Exiting if machine.is_losing() => Purpose::Test,
            Phase::Member | Phase::Exiting => Purpose::Renew,
            _ if machine.is_succeeding() && !has_waited => Purpose::Test,
            _ => Purpose::Form,
        }
    }

    /// Returns whether this node has to check that no other node uses its address. A member with
    /// fellow members needs no check, because the other members would notice a conflict.
    fn needs_address_check(&self, machine: &Membership) -> bool {
        let is_alone = machine.phase() == Phase::Member && machine.gossip().member_count() == 1;
        machine.asks_first() || self.has_explicit_address && is_alone
    }

    /// Starts the address check and the lease request if they are due. The request is for this
    /// node's current cluster, or for the cluster that the node would form.
    pub(crate) fn poll(
        &mut self,
        core: &Arc<Core>,
        machine: &mut Membership,
        failover: &FailoverDriver,
    ) {
        self.expire_command(machine);
        if self.has_successor(machine) && failover.can_have_roster() {
            machine.handle_succeeded(now());
        }
        if self.has_lease_problem && !matches!(machine.phase(), Phase::Member | Phase::Exiting) {
            self.record_renewal(core, None);
        }
        if self.conflict.is_some() && !self.needs_address_check(machine) {
            self.record_conflict(core, None);
        }
        if self.poll_timeout(machine, failover).is_none_or(|due| due > now()) {
            return;
        }
        let requested_at = now();
        let purpose = self.purpose(machine);
        let id = machine.poll_forming().or(machine.cluster());
        (self.last_request, self.requested_for) = (Some(requested_at), id);
        let Some(id) = id else { return };
        let holder = self.lease.as_ref().map(|lease| match purpose {
            Purpose::Test => Holder::trial(lease, core.address().system()),
            Purpose::Form | Purpose::Renew => {
                Holder::shared(lease, &self.lease_name, &id.to_string())
            }
        });
        let checker = self.needs_address_check(machine).then(|| Arc::clone(core));
        let request = async move {
            let conflict = match checker {
                Some(core) => core
                    .other_at_own_address()
                    .await
                    .map(|other_node| describe_conflict(&core, &other_node)),
                None => None,
            };
            let lease_result =
                match holder.filter(|_| purpose != Purpose::Form || conflict.is_none()) {
                    Some(holder) => Some(holder.acquire_for(TTL).await),
                    None => None,
                };
            CheckResult { id, purpose, requested_at, conflict, lease_result }
        };
        core.tasks.spawn_in(&mut self.requests, request);
    }

    /// Releases the lease of a cluster that has ended, so that the next cluster need not wait.
    pub(crate) fn release_if_last(&mut self, core: &Arc<Core>, machine: &Membership) {
        let renewal = self.renewed.take_if(|_| machine.has_left_last());
        let Some((renewal, lease)) = renewal.zip(self.lease.as_ref()) else { return };
        let holder = Holder::shared(lease, &self.lease_name, &renewal.cluster.to_string());
        self.requests.abort_all();
        core.tasks.spawn(release(core, vec![holder], Duration::ZERO));
    }

    /// Restarts the timeout for a new join command, even if the command repeats the previous
    /// command.
    pub(crate) fn reset_command_timeout(&mut self) {
        self.blocked_since = None;
    }

    /// Cancels a command to form a cluster once the command has been blocked for longer than the
    /// lease of a dead cluster can last.
    ///
    /// Otherwise, the command could form a second cluster much later, when the members lose access
    /// to the lease backend.
    fn expire_command(&mut self, machine: &mut Membership) {
        let since = self.blocked_since.take();
        if !machine.is_order_held_up() {
            return;
        }
        let since = since.unwrap_or_else(now);
        if now() <= since + FORM_COMMAND_TIMEOUT {
            self.blocked_since = Some(since);
        } else if let Some(reason) = self.conflict.as_ref().or(self.lease_error.as_ref()) {
            log_warning(&format!("the command to form a cluster timed out: {reason}"));
            machine.handle_order_lapsed(now());
        }
    }

    /// Waits for the result of the pending request, and returns the id of the cluster if the
    /// cluster may be formed. Cancel safe.
    pub(crate) async fn next_result(&mut self, core: &Core) -> Option<ClusterId> {
        let CheckResult { id, purpose, requested_at, conflict, lease_result } =
            match self.requests.join_next().await {
                Some(result) => result.ok()?,
                None => std::future::pending().await,
            };
        self.record_conflict(core, conflict);
        self.has_checked = true;
        if purpose != Purpose::Test && self.lease.is_some() {
            self.record_renewal(core, lease_result.as_ref().filter(|_| purpose == Purpose::Renew));
            if let Some(Ok(taken)) = &lease_result {
                self.record_holder(id, requested_at, taken);
            }
        }
        self.lease_error = match lease_result {
            None | Some(Ok(Taken::Yours { .. })) => None,
            Some(Ok(Taken::Others { holder })) => {
                Some(format!("the lease is held, or was recently held, by cluster {holder}"))
            }
            Some(Err(error)) => Some(format!("the lease request failed: {error}")),
        };
        let may_form = self.conflict.is_none() && self.lease_error.is_none();
        (may_form && purpose == Purpose::Form).then_some(id)
    }

    /// Records who holds the lease. After a change of the holder, a renewal counts only from the
    /// next request on, so that [`poll`](Self::poll) still sees the lapse.
    fn record_holder(&mut self, cluster: ClusterId, requested_at: Instant, taken: &Taken) {
        let previous = self.renewed.as_mut().filter(|renewal| renewal.cluster == cluster);
        match (taken, previous) {
            (Taken::Yours { number }, Some(previous)) if previous.token != *number => {
                (previous.token, self.was_taken) = (*number, true);
            }
            (Taken::Yours { number }, _) => {
                self.renewed = Some(Renewal { cluster, requested_at, token: *number });
            }
            (Taken::Others { .. }, previous) => self.was_taken = previous.is_some(),
        }
    }

    /// Records whether another node answers at the address of this node.
    fn record_conflict(&mut self, core: &Core, conflict: Option<String>) {
        let code = Code::NodeAddressConflict;
        let problem = conflict.iter().map(|text| Diagnostic::new(code, core.address(), text));
        core.diagnostics().set(code, &core.address().into(), problem);
        self.conflict = conflict;
    }

    /// Records the result of a member's renewal of the lease.
    fn record_renewal(&mut self, core: &Core, lease_result: Option<&Result<Taken, LeaseError>>) {
        let own_address = core.address();
        let since = self.refused_since.take().unwrap_or_else(now);
        let problem = match lease_result {
            None | Some(Ok(Taken::Yours { .. })) => None,
            Some(Ok(Taken::Others { holder })) => {
                self.refused_since = Some(since);
                let message = format!(
                    "the lease is held by another cluster, {holder}: two clusters exist, or \
                     existed within the last {:?}",
                    TTL + RENEW_INTERVAL
                );
                // Until the lease expires, the holder may be a cluster that has merged into this
                // node's cluster.
                (now() > since + TTL)
                    .then(|| Diagnostic::new(Code::ClusterLeaseConflict, own_address, message))
            }
            Some(Err(error)) => {
                let message = format!("this node cannot reach the lease backend: {error}");
                Some(Diagnostic::new(Code::ClusterLeaseUnavailable, own_address, message))
            }
        };
        self.has_lease_problem = problem.is_some();
        for code in [Code::ClusterLeaseConflict, Code::ClusterLeaseUnavailable] {
            let current = problem.clone().filter(|problem| problem.code == code);
            core.diagnostics().set(code, &own_address.into(), current);
        }
    }

    /// Returns the reason why this node is blocked from forming a cluster, if the node is otherwise
    /// ready to do so.
    pub(crate) fn blocked_reason(&self, machine: &Membership) -> Option<String> {
        machine.poll_forming()?;
        let conflict = self.conflict.as_ref().map(|_| "another node answers at its address");
        let reason = conflict.or(self.lease_error.as_deref())?;
        if machine.is_order_held_up() {
            return Some(format!(
                "{reason}; the command to form a cluster expires within {FORM_COMMAND_TIMEOUT:?}"
            ));
        }
        Some(reason.to_owned())
    }
}

/// Returns the interval at which a member renews the lease while the member grants no leases.
///
/// In a large cluster, only the leader keeps the normal interval, so that the load on the lease
/// backend does not grow with the cluster.
pub(super) fn idle_renewal_interval(machine: &Membership) -> Duration {
    let factor = machine.gossip().member_count().div_ceil(MAX_RENEWALS_PER_INTERVAL);
    if factor <= 1 || machine.state().leader() == Some(machine.own()) {
        return RENEW_INTERVAL;
    }
    RENEW_INTERVAL.saturating_mul(u32::try_from(factor).unwrap_or(u32::MAX))
}

fn describe_conflict(core: &Core, other_node: &str) -> String {
    let bound = core.bound.first();
    let advertised = core.address().endpoint();
    let node = bound.map_or_else(String::new, |bound| format!(" that listens on {bound}"));
    format!("the node{node} advertises {advertised}, but {other_node} answers at that address")
}

/// How long a manual command to form a cluster waits for the lease.
const FORM_COMMAND_TIMEOUT: Duration = TTL.saturating_add(RENEW_INTERVAL);
/// The approximate maximum number of renewals by all members per `RENEW_INTERVAL`.
const MAX_RENEWALS_PER_INTERVAL: usize = 64;
