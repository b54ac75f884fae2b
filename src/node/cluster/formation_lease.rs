//! Cluster formation lease: prevents the nodes of a system from forming more than one cluster.
//!
//! If a lease is configured, a node forms a cluster only after acquiring the lease. Two first seeds
//! that are partitioned from each other therefore do not form two clusters. All members renew the
//! lease, because any member may lose access to the lease backend. A running cluster does not
//! depend on the backend.
//!
//! This module also detects address conflicts. A node that was given the first seed's address, for
//! example through a copied configuration file, regards itself as the first seed. A node with an
//! explicitly advertised address therefore forms no cluster while another node answers at that
//! address.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::diagnostic::{Code, Diagnostic};
use crate::lease::{ASK_EVERY, FOR, Holder, Lease, LeaseError, OfNode, RENEW_EVERY, Taken};
use crate::membership::cluster_id::ClusterId;
use crate::membership::machine::{Membership, Phase};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::observers::log_trouble;

/// The lease requests and address checks that a node performs before forming a cluster, and while
/// it is a member.
#[derive(Default)]
pub(crate) struct OneCluster {
    lease: Option<Arc<dyn Lease>>,
    name: String,
    /// Whether the node's advertised address was configured explicitly.
    advertises: bool,
    asked: JoinSet<Answer>,
    /// The time at which the last request started.
    last: Option<Instant>,
    /// A description of the other node that answers at this node's address, if any.
    other: Option<String>,
    /// The reason why the lease could not be acquired.
    obstacle: Option<String>,
    /// The time since which this member's renewals have found the lease held by another cluster.
    refused_since: Option<Instant>,
    /// The time since which a manual command to form a cluster has been blocked.
    held_up_since: Option<Instant>,
    /// Whether the last answer has raised a problem with the lease of this node's cluster.
    has_lease_problem: bool,
}

struct Answer {
    id: ClusterId,
    is_member: bool,
    other: Option<String>,
    /// The result of the lease request. `None` if no lease is configured or no request was made.
    taken: Option<Result<Taken, LeaseError>>,
}

impl OneCluster {
    pub(crate) fn new(core: &Core, machine: &Membership) -> Self {
        let lease = core.slots.get::<OfNode>().map(|of_node| Arc::clone(&of_node.0));
        let name = format!("cluster/{}", core.address().system());
        Self { lease, name, advertises: machine.asks_first(), ..Self::default() }
    }

    /// Returns the time at which the next lease request or address check is due.
    pub(crate) fn poll_timeout(&self, machine: &Membership) -> Option<Instant> {
        let pause = match machine.phase() {
            _ if !self.asked.is_empty() => return None,
            Phase::Member if self.lease.is_some() || self.doubts(machine) => renew_every(machine),
            _ => machine.poll_forming().map(|_| ASK_EVERY)?,
        };
        Some(self.last.map_or_else(now, |last| last + pause))
    }

    /// Returns whether this node has to check that no other node uses its address. A member with
    /// fellow members needs no check, because the other members would notice a conflict.
    fn doubts(&self, machine: &Membership) -> bool {
        let is_alone = machine.phase() == Phase::Member && machine.gossip().member_count() == 1;
        machine.asks_first() || self.advertises && is_alone
    }

    /// Starts the address check and the lease request if they are due. The request is for this
    /// node's current cluster, or for the cluster that the node would form.
    pub(crate) fn look(&mut self, core: &Arc<Core>, machine: &mut Membership) {
        self.look_at_order(machine);
        if self.has_lease_problem && machine.phase() != Phase::Member {
            self.note_renewal(core, None);
        }
        if self.other.is_some() && !self.doubts(machine) {
            self.note_other(core, None);
        }
        if self.poll_timeout(machine).is_none_or(|at| at > now()) {
            return;
        }
        self.last = Some(now());
        let is_member = machine.phase() == Phase::Member;
        let id = match is_member {
            true => machine.cluster(),
            false => machine.poll_forming(),
        };
        let Some(id) = id else { return };
        let (lease, name) = (self.lease.clone(), self.name.clone());
        let doubter = self.doubts(machine).then(|| Arc::clone(core));
        let ask = async move {
            let other = match doubter {
                Some(core) => core.other_at_own_address().await.map(|it| words(&core, &it)),
                None => None,
            };
            let taken = match lease.filter(|_| is_member || other.is_none()) {
                Some(lease) => Some(Holder::shared(&lease, &name, &id.to_string()).take(FOR).await),
                None => None,
            };
            Answer { id, is_member, other, taken }
        };
        self.asked.spawn_on(ask, &core.tasks.runtime);
    }

    /// Restarts the timeout for a new join command, even if the command repeats the previous
    /// command.
    pub(crate) fn note_order(&mut self) {
        self.held_up_since = None;
    }

    /// Cancels a command to form a cluster once the command has been blocked for longer than the
    /// lease of a dead cluster can last.
    ///
    /// Otherwise, the command could form a second cluster much later, when the members lose access
    /// to the lease backend.
    fn look_at_order(&mut self, machine: &mut Membership) {
        let since = self.held_up_since.take();
        if !machine.is_order_held_up() {
            return;
        }
        let since = since.unwrap_or_else(now);
        if now() <= since + ORDER_HOLDS {
            self.held_up_since = Some(since);
        } else if let Some(why) = self.other.as_ref().or(self.obstacle.as_ref()) {
            log_trouble(&format!("the order to form a cluster has ended in vain: {why}"));
            machine.handle_order_lapsed(now());
        }
    }

    /// Waits for the result of the pending request, and returns the id of the cluster if the
    /// cluster may be formed. Cancel safe.
    pub(crate) async fn answered(&mut self, core: &Core) -> Option<ClusterId> {
        let Answer { id, is_member, other, taken } = match self.asked.join_next().await {
            Some(answer) => answer.ok()?,
            None => std::future::pending().await,
        };
        self.note_other(core, other);
        self.note_renewal(core, taken.as_ref().filter(|_| is_member));
        self.obstacle = match taken {
            None | Some(Ok(Taken::Yours { .. })) => None,
            Some(Ok(Taken::Others { holder })) => {
                Some(format!("the lease is with the cluster {holder}, or was just now"))
            }
            Some(Err(error)) => Some(format!("the lease cannot be asked for: {error}")),
        };
        (self.other.is_none() && self.obstacle.is_none()).then_some(id)
    }

    /// Records whether another node answers at the address of this node.
    fn note_other(&mut self, core: &Core, other: Option<String>) {
        let code = Code::NodeAddressConflict;
        let problem = other.iter().map(|text| Diagnostic::new(code, core.address(), text));
        core.diagnostics().set(code, &core.address().into(), problem);
        self.other = other;
    }

    /// Records the result of a member's renewal of the lease.
    fn note_renewal(&mut self, core: &Core, taken: Option<&Result<Taken, LeaseError>>) {
        let own = core.address();
        let since = self.refused_since.take().unwrap_or_else(now);
        let problem = match taken {
            None | Some(Ok(Taken::Yours { .. })) => None,
            Some(Ok(Taken::Others { holder })) => {
                self.refused_since = Some(since);
                let message = format!(
                    "another cluster, {holder}, has the lease: there are two, or were until \
                     {:?} ago",
                    FOR + RENEW_EVERY
                );
                // Until the lease expires, the holder may be a cluster that has merged into this
                // node's cluster.
                (now() > since + FOR)
                    .then(|| Diagnostic::new(Code::ClusterLeaseConflict, own, message))
            }
            Some(Err(error)) => {
                let message = format!("the lease is out of reach for this node: {error}");
                Some(Diagnostic::new(Code::ClusterLeaseUnavailable, own, message))
            }
        };
        self.has_lease_problem = problem.is_some();
        for code in [Code::ClusterLeaseConflict, Code::ClusterLeaseUnavailable] {
            let current = problem.clone().filter(|problem| problem.code == code);
            core.diagnostics().set(code, &own.into(), current);
        }
    }

    /// Returns the reason why this node is blocked from forming a cluster, if the node is otherwise
    /// ready to do so.
    pub(crate) fn obstacle(&self, machine: &Membership) -> Option<String> {
        machine.poll_forming()?;
        let other = self.other.as_ref().map(|_| "another node answers at its address");
        let reason = other.or(self.obstacle.as_deref())?;
        if machine.is_order_held_up() {
            return Some(format!("{reason}; its order ends within {ORDER_HOLDS:?}"));
        }
        Some(reason.to_owned())
    }
}

/// Returns the interval at which this member renews the lease.
///
/// In a large cluster, only the leader keeps the normal interval, so that the load on the lease
/// backend does not grow with the cluster.
fn renew_every(machine: &Membership) -> Duration {
    let turns = machine.gossip().member_count().div_ceil(MOST_RENEWALS);
    if turns <= 1 || machine.state().leader() == Some(machine.own()) {
        return RENEW_EVERY;
    }
    RENEW_EVERY.saturating_mul(u32::try_from(turns).unwrap_or(u32::MAX))
}

fn words(core: &Core, other: &str) -> String {
    let (bound, own) = (core.bound.first(), core.address().endpoint());
    let node = bound.map_or_else(String::new, |bound| format!(" that listens on {bound}"));
    format!("the node{node} advertises {own}, where {other} answers")
}

/// How long a manual command to form a cluster waits for the lease.
const ORDER_HOLDS: Duration = FOR.saturating_add(RENEW_EVERY);
/// The approximate maximum number of renewals by all members per `RENEW_EVERY`.
const MOST_RENEWALS: usize = 64;
