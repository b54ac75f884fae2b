//! The cluster's leases with a database URL.
//!
//! | Lease | Holder | Decides |
//! |---|---|---|
//! | `cluster/SYSTEM` | The cluster's ID | Who forms a cluster. Members that find another holder end. |
//! | `roster/SYSTEM` | The roster's ID | Who runs singletons and entities |
//!
//! Only those who can serve renew the leases, and everyone else [watches](crate::lease::watch)
//! them. A renewal never takes a lease, so the members that an ended cluster leaves behind cannot
//! block the next cluster.
//!
//! | Rule | Reason |
//! |---|---|
//! | The release waits for the closing roster's hold | An evicted seat may still have a grant |
//! | Half of the voters keep renewing the cluster's lease until they have lost the tie | They may still continue with their in-memory state |
//! | A read of an overdue lease also makes an update, and undoes it. A member with a quorum never takes the lease. | A database that answers reads but refuses writes would otherwise end a healthy cluster |
//! | A newcomer renews nothing until it is `Up` or has a seat | The newcomer does not know whether its cluster has a roster |
//!
//! The leases of entity kinds remain, because clusters with seeds can use the same database. The
//! roster's lease already separates the clusters that share a URL and a system, so these clusters
//! hold the leases of kinds under the same name, and a successor does not wait for them.

mod duty;
mod machine;
mod pace;
mod schedule;
mod stray;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::timeout;

use self::duty::Duty;
pub(crate) use self::duty::Outlook;
use self::machine::{Facts, LeaseMachine, Request, Verdict, roster_holder};
use super::directory_status::DirectoryStatus;
use super::failover::FailoverDriver;
use super::release::release;
use crate::diagnostic::{Code, Diagnostic};
use crate::lease::claims::LeaseRow;
use crate::lease::watch::DURATION;
use crate::lease::{Holder, LeaseClient, LeaseError, NodeLease, TTL};
use crate::membership::cluster_id::ClusterId;
use crate::membership::explain::list;
use crate::membership::failover::FailoverSettings;
use crate::membership::machine::{Membership, Phase};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::roster::WATCHED_ANCHOR_RELIED_ON;

/// Sends the requests of a [`LeaseMachine`], and applies its verdicts.
pub(crate) struct DatabaseLeases {
    core: Arc<Core>,
    directory: Arc<DirectoryStatus>,
    client: LeaseClient,
    leases: LeaseMachine,
    /// The answers. A release has none.
    requests: JoinSet<Option<Answer>>,
    is_error_reported: bool,
}

/// A request and its result.
pub(crate) struct Answer {
    request: Request,
    rows: Result<[LeaseRow; 2], LeaseError>,
}

impl DatabaseLeases {
    /// Returns `None` unless the node has a database URL.
    pub(crate) fn new(core: &Arc<Core>, machine: &Membership) -> Option<Self> {
        Some(Self {
            core: Arc::clone(core),
            directory: core.slots.get()?,
            client: core.slots.get::<NodeLease>()?.0.clone(),
            leases: LeaseMachine::new(machine.settings().failover.stray_wait),
            requests: JoinSet::new(),
            is_error_reported: false,
        })
    }

    /// Forms the cluster whose lease this node has won, and starts the requests that are due.
    pub(crate) fn poll(
        &mut self,
        machine: &mut Membership,
        failover: &mut FailoverDriver,
        outlook: Outlook,
    ) {
        if let Some(id) = self.leases.won() {
            if !outlook.may_form {
                self.release(id, None, Duration::ZERO);
            } else if machine.handle_lease_won(now(), id) {
                self.leases.handle_formed();
            }
        }
        self.leases.stray.has_been_member |= machine.cluster().is_some();
        self.leases.stray.has_reached_member |= machine.reaches_member(now());
        self.report_error(machine);
        if let Some((cluster, (roster, hold))) = machine.cluster().zip(failover.take_closed()) {
            self.release(cluster, Some(roster), hold);
        }
        let facts = self.facts(machine, failover, outlook);
        let duty = Duty::of(machine, failover.position(), outlook, facts.duration);
        let quorum_of = failover.take_anchor_request();
        let draw_id = || machine.draw_cluster_id(now());
        if let Some(request) = self.leases.poll_request(now(), facts, duty, quorum_of, draw_id) {
            self.send(request);
        }
    }

    /// Returns the time of the next request that the failover driver does not ask for.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.leases.poll_timeout(now(), self.requests.len())
    }

    /// Waits for the next answer. Cancel safe.
    pub(crate) async fn next_answer(&mut self) -> Option<Answer> {
        let Some(result) = self.requests.join_next().await else {
            return std::future::pending().await;
        };
        let answer = result.ok().flatten();
        if answer.is_none() {
            self.leases.handle_release_end();
        }
        answer
    }

    pub(crate) fn handle_answer(
        &mut self,
        Answer { request, rows }: Answer,
        machine: &mut Membership,
        failover: &mut FailoverDriver,
        outlook: Outlook,
    ) {
        let facts = self.facts(machine, failover, outlook);
        match self.leases.handle_answer(now(), facts, &request, rows) {
            Some(Verdict::Renewed { requested_at, roster, token }) => {
                failover.handle_anchor(requested_at, roster, token);
            }
            Some(Verdict::Lost) => machine.handle_lease_lost(now()),
            Some(Verdict::Released) => machine.handle_lease_released(now()),
            None => {}
        }
    }

    /// Releases the lease of a cluster without a roster, which nobody else would release.
    pub(crate) fn release_if_last(&mut self, machine: &Membership) {
        if let Some(cluster) = machine.cluster().filter(|_| machine.has_left_last()) {
            self.release(cluster, None, Duration::ZERO);
        }
    }

    /// Describes why a node that finds no cluster does not form one.
    pub(crate) fn blocked_reason(&self, machine: &Membership) -> Option<String> {
        machine.poll_forming()?;
        if let Some(error) = self.leases.error() {
            return Some(format!("the lease request failed: {error}"));
        }
        let row = self.leases.blocking_lease()?;
        let wait = self.leases.stray.patience().expired;
        if row.remaining.is_zero() && !wait.is_zero() {
            return Some(format!(
                "this node could not join the previous cluster, and forms one only after nobody \
                 has renewed that cluster's lease for {wait:?} (`failover.stray_wait`)"
            ));
        }
        let members = match self.directory.members() {
            members if members.is_empty() => "no member is listed".to_owned(),
            members => format!("its members are listed at {}", list(&members)),
        };
        let limit = if wait.is_zero() {
            format!("within {:?}", TTL.max(Duration::from_secs(row.remaining.as_secs() + 1)))
        } else {
            format!("for this node after {wait:?} (`failover.stray_wait`)")
        };
        Some(format!(
            "another cluster has the lease, and {members}; after a crash, that lease ends \
             {limit}; if the members are running, they and this node ({}) must reach each other at \
             these addresses, which `advertise` changes, and a member must reach the database",
            self.core.address()
        ))
    }

    fn facts(&self, machine: &Membership, failover: &FailoverDriver, outlook: Outlook) -> Facts {
        Facts {
            member_of: member_of(machine),
            anchored: failover.anchored_roster(),
            duration: duration(machine),
            outlook,
            pending: self.requests.len(),
        }
    }

    fn send(&mut self, request: Request) {
        let (claims, duration) = request.claims(self.names());
        let leases = Arc::clone(&self.directory.leases);
        self.core.tasks.spawn_in(&mut self.requests, async move {
            let rows = timeout(REQUEST_TIMEOUT, leases.claim(claims, duration)).await;
            let rows = rows.unwrap_or_else(|_| Err(LeaseError::timed_out(REQUEST_TIMEOUT)));
            Some(Answer { request, rows })
        });
    }

    /// Releases the leases of a cluster after `hold`, unless this node has already done so.
    fn release(&mut self, cluster: ClusterId, roster: Option<u64>, hold: Duration) {
        if !self.leases.begin_release(cluster) {
            return;
        }
        let [cluster_name, roster_name] = self.names();
        // The next cluster needs the roster's lease later.
        let mut holders = vec![Holder::shared(&self.client, &cluster_name, &cluster.to_string())];
        holders.extend(
            roster.map(|id| Holder::shared(&self.client, &roster_name, &roster_holder(id))),
        );
        let release = release(&self.core, holders, hold);
        self.core.tasks.spawn_in(&mut self.requests, async move {
            release.await;
            None
        });
    }

    /// Reports that a member does not reach the database, or that it does so again.
    fn report_error(&mut self, machine: &Membership) {
        let error = self.leases.error().filter(|_| member_of(machine).is_some());
        if std::mem::replace(&mut self.is_error_reported, error.is_some()) == error.is_some() {
            return;
        }
        let (code, own) = (Code::ClusterLeaseUnavailable, self.core.address());
        let message = |error| format!("this node cannot reach the lease backend: {error}");
        let problem = error.map(|error| Diagnostic::new(code, own, message(error)));
        self.core.diagnostics().set(code, &own.into(), problem);
    }

    fn names(&self) -> [String; 2] {
        ["cluster", "roster"].map(|prefix| format!("{prefix}/{}", self.core.address().system()))
    }
}

fn member_of(machine: &Membership) -> Option<ClusterId> {
    machine.cluster().filter(|_| matches!(machine.phase(), Phase::Member | Phase::Exiting))
}

/// Returns the duration for which a quorum renews. The state must survive an outage of the network
/// that evicts no member, but no such outage affects a lone member.
fn duration(machine: &Membership) -> Duration {
    if member_of(machine).is_none() || machine.gossip().member_count() == 1 {
        return DURATION;
    }
    let default_silence = FailoverSettings::default().silence;
    DURATION + machine.settings().eviction_silence().saturating_sub(default_silence)
}

/// A later answer would be worthless to a relay.
const REQUEST_TIMEOUT: Duration = WATCHED_ANCHOR_RELIED_ON;
