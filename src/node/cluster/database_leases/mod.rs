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

mod duty;
mod pace;
mod stray;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::duty::Duty;
pub(crate) use self::duty::Outlook;
use self::pace::Pace;
use self::stray::Stray;
use super::directory_status::DirectoryStatus;
use super::failover::FailoverDriver;
use crate::diagnostic::{Code, Diagnostic};
use crate::lease::claims::{Claim, LeaseRow};
use crate::lease::watch::{DURATION, Patience, Watch};
use crate::lease::{Holder, LeaseClient, LeaseError, NodeLease, RETRY_INTERVAL, TTL};
use crate::membership::cluster_id::ClusterId;
use crate::membership::explain::list;
use crate::membership::failover::FailoverSettings;
use crate::membership::machine::{Membership, Phase};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::roster::WATCHED_ANCHOR_RELIED_ON;

/// The requests of one process for its cluster's leases, across its incarnations.
pub(crate) struct DatabaseLeases {
    core: Arc<Core>,
    directory: Arc<DirectoryStatus>,
    client: LeaseClient,
    cluster: Watch,
    roster: Watch,
    stray: Stray,
    duty: Duty,
    pace: Pace,
    /// The answers. A release has none.
    requests: JoinSet<Option<Answer>>,
    /// `None` if the next request is due at once.
    last_request: Option<Instant>,
    /// The time of the request that has last renewed the lease for this node's cluster.
    renewed_at: Option<Instant>,
    /// The latest time at which this node, as a relay with a quorum, was to renew the leases.
    had_quorum_at: Option<Instant>,
    /// The cluster that this node has tried to form, and the time of the latest attempt. An attempt
    /// may succeed without an answer.
    candidate: Option<(ClusterId, Instant)>,
    /// The cluster that has the lease, and that this node has yet to form.
    won: Option<ClusterId>,
    /// The cluster whose lease this node has released.
    released: Option<ClusterId>,
    /// The error of the latest request.
    error: Option<LeaseError>,
    is_error_reported: bool,
}

/// The result of a request, with what was known when the request was sent.
pub(crate) struct Answer {
    requested_at: Instant,
    action: Action,
    member_of: Option<ClusterId>,
    /// The roster of this member, if that roster has had its lease.
    anchored: Option<u64>,
    rows: Result<[LeaseRow; 2], LeaseError>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    Read,
    /// Takes the cluster's lease in this version for a new cluster.
    Take(ClusterId, Vec<u8>),
    RenewCluster(Duration),
    /// Renews the cluster's lease, and renews or takes the lease of this roster.
    RenewBoth(u64),
}

impl DatabaseLeases {
    /// Returns `None` unless the node has a database URL.
    pub(crate) fn new(core: &Arc<Core>, machine: &Membership) -> Option<Self> {
        Some(Self {
            core: Arc::clone(core),
            directory: core.slots.get()?,
            client: core.slots.get::<NodeLease>()?.0.clone(),
            cluster: Watch::default(),
            roster: Watch::default(),
            stray: Stray::new(machine.settings().failover.stray_wait),
            duty: Duty::None,
            pace: Pace::default(),
            requests: JoinSet::new(),
            last_request: None,
            renewed_at: None,
            had_quorum_at: None,
            candidate: None,
            won: None,
            released: None,
            error: None,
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
        match self.won {
            Some(id) if outlook.may_form => {
                self.won.take_if(|_| machine.handle_lease_won(now(), id));
            }
            Some(id) => self.release(id, None, Duration::ZERO),
            None => {}
        }
        self.stray.has_been_member |= machine.cluster().is_some();
        self.stray.has_reached_member |= machine.reaches_member(now());
        self.report_error(machine);
        if let Some((cluster, (roster, hold))) = machine.cluster().zip(failover.take_closed()) {
            self.release(cluster, Some(roster), hold);
        }
        self.duty = Duty::of(machine, failover.position(), outlook, duration(machine));
        let action = match (failover.take_anchor_request(), self.duty) {
            (Some(roster), _) => {
                self.had_quorum_at = Some(now());
                if !self.pace.try_send(now()) {
                    return;
                }
                Action::RenewBoth(roster)
            }
            _ if self.poll_timeout().is_none_or(|due| now() < due) => return,
            (None, Duty::Renew { duration, .. }) => Action::RenewCluster(duration),
            (None, Duty::Contend) if self.may_take(machine, outlook) => self.contend(machine),
            (None, _) => Action::Read,
        };
        if self.requests.len() < MAX_REQUESTS {
            self.request(action, machine, failover.anchored_roster());
        }
    }

    /// Returns the time of the next request that the failover driver does not ask for.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        if self.duty == Duty::None || self.won.is_some() || self.requests.len() >= MAX_REQUESTS {
            return None;
        }
        let Some(last) = self.last_request else { return Some(now()) };
        // Requests overlap, because an answer may be slow, or may never come.
        let is_prompt = self.requests.is_empty() && self.error.is_none();
        Some(match self.duty {
            Duty::Contend if is_prompt => last + READ_INTERVAL,
            Duty::Contend if self.requests.is_empty() => last + RETRY_INTERVAL / 2,
            Duty::Contend | Duty::None => last + RETRY_INTERVAL,
            Duty::Check(interval) if is_prompt => last + interval,
            Duty::Check(interval) => last + interval / 5,
            Duty::Renew { interval, .. } => {
                let retry_at = last + (interval / 5).max(READ_INTERVAL);
                self.renewed_at.map_or(retry_at, |at| retry_at.max(at + interval))
            }
        })
    }

    /// Waits for the next answer. Cancel safe.
    pub(crate) async fn next_answer(&mut self) -> Option<Answer> {
        let Some(result) = self.requests.join_next().await else {
            return std::future::pending().await;
        };
        let answer = result.ok().flatten();
        if answer.is_none() {
            // A member that has released the lease finds out at once that its cluster has ended.
            self.last_request = None;
        }
        answer
    }

    pub(crate) fn handle_answer(
        &mut self,
        Answer { requested_at, action, member_of: asked_as, anchored, rows }: Answer,
        machine: &mut Membership,
        failover: &mut FailoverDriver,
        outlook: Outlook,
    ) {
        if matches!(action, Action::RenewBoth(_)) {
            self.pace.record_result(requested_at, rows.is_ok().then(now));
        }
        let Some([cluster, roster]) = self.record(rows) else { return };
        let holds = |id: ClusterId| cluster.holder == Some(id.to_string());
        if let Some((id, _)) = self.candidate.take_if(|(id, _)| holds(*id)) {
            self.won = Some(id);
            self.renewed_at = matches!(action, Action::Take(..)).then_some(requested_at);
            return;
        }
        let has_ended = self.cluster.ended(self.stray.patience()).is_some();
        if action == Action::Read && has_ended && self.may_take(machine, outlook) {
            self.last_request = None;
        }
        let Some(own) = asked_as.filter(|_| asked_as == member_of(machine)) else { return };
        let is_held_by = |id: u64| roster.holder == Some(roster_holder(id));
        if holds(own) && anchored.is_none_or(is_held_by) {
            if matches!(action, Action::RenewCluster(_) | Action::RenewBoth(_)) {
                self.renewed_at = self.renewed_at.max(Some(requested_at));
            }
            if let Action::RenewBoth(id) = action {
                if is_held_by(id) {
                    failover.handle_anchor(requested_at, id, roster.token);
                }
            }
        } else if cluster.holder.is_some() && self.released != Some(own) {
            machine.handle_lease_lost(now());
        } else if !outlook.is_leaving {
            machine.handle_lease_released(now());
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
        if let Some(error) = &self.error {
            return Some(format!("the lease request failed: {error}"));
        }
        let patience = self.stray.patience();
        let row = self.cluster.row().filter(|_| self.cluster.ended(patience).is_none())?;
        let wait = patience.expired;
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

    /// Returns whether this node would take a lease that has ended. A member with a quorum lacks
    /// only a database that accepts writes, and its next renewal then keeps the cluster.
    fn may_take(&self, machine: &Membership, outlook: Outlook) -> bool {
        let has_quorum = self.had_quorum_at.is_some_and(|at| now() < at + DURATION);
        outlook.may_form && !(has_quorum && member_of(machine).is_some())
    }

    /// Returns the request of a node that would form a cluster.
    fn contend(&mut self, machine: &mut Membership) -> Action {
        let Some(version) = self.cluster.ended(self.stray.patience()) else { return Action::Read };
        // The ID includes the time of the formation, and is kept only while an attempt may count.
        let recent = self.candidate.filter(|(_, tried_at)| now() < *tried_at + TTL);
        let id = recent.map_or_else(|| machine.draw_cluster_id(now()), |(id, _)| id);
        self.candidate = Some((id, now()));
        Action::Take(id, version)
    }

    fn request(&mut self, action: Action, machine: &Membership, anchored: Option<u64>) {
        let read = |name| Claim { name, holder: None, replaces: None };
        let [mut cluster, mut roster] = self.names().map(read);
        let (member_of, mut duration) = (member_of(machine), duration(machine));
        let own = member_of.map(|id| id.to_string());
        match &action {
            Action::Read => {}
            Action::Take(id, version) => {
                (cluster.holder, cluster.replaces) = (Some(id.to_string()), Some(version.clone()));
            }
            Action::RenewCluster(longer) => (cluster.holder, duration) = (own, *longer),
            Action::RenewBoth(id) => {
                (cluster.holder, roster.holder) = (own, Some(roster_holder(*id)));
                roster.replaces =
                    self.roster.ended(Patience::default()).filter(|_| anchored.is_none());
            }
        }
        let requested_at = *self.last_request.insert(now());
        let leases = Arc::clone(&self.directory.leases);
        self.core.tasks.spawn_in(&mut self.requests, async move {
            let rows = timeout(REQUEST_TIMEOUT, leases.claim([cluster, roster], duration)).await;
            let rows = rows.unwrap_or_else(|_| Err(LeaseError::timed_out(REQUEST_TIMEOUT)));
            Some(Answer { requested_at, action, member_of, anchored, rows })
        });
    }

    /// Releases the leases of a cluster after `hold`, unless this node has already done so.
    fn release(&mut self, cluster: ClusterId, roster: Option<u64>, hold: Duration) {
        self.won.take_if(|won| *won == cluster);
        if self.released.replace(cluster) == Some(cluster) {
            return;
        }
        let [cluster_name, roster_name] = self.names();
        let cluster = Holder::shared(&self.client, &cluster_name, &cluster.to_string());
        let roster =
            roster.map(|id| Holder::shared(&self.client, &roster_name, &roster_holder(id)));
        let final_write = self.core.tasks.final_writes.token();
        self.core.tasks.spawn_in(&mut self.requests, async move {
            sleep(hold).await;
            // The next cluster needs the roster's lease later. An unreleased lease expires.
            for holder in [Some(cluster), roster].into_iter().flatten() {
                drop(holder.release().await);
            }
            drop(final_write);
            None
        });
    }

    /// Passes the result of a request to the watches.
    fn record(&mut self, rows: Result<[LeaseRow; 2], LeaseError>) -> Option<[LeaseRow; 2]> {
        self.error = rows.as_ref().err().cloned();
        let Ok([cluster, roster]) = rows else {
            self.cluster.record_failure();
            self.roster.record_failure();
            return None;
        };
        self.stray.record_holder(now(), cluster.holder.as_ref());
        if self.cluster.record(now(), &cluster) {
            self.stray.record_change();
        }
        self.roster.record(now(), &roster);
        Some([cluster, roster])
    }

    /// Reports that a member does not reach the database, or that it does so again.
    fn report_error(&mut self, machine: &Membership) {
        let error = self.error.as_ref().filter(|_| member_of(machine).is_some());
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

fn roster_holder(id: u64) -> String {
    format!("{id:016x}")
}

/// The interval at which a contender reads the leases.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// A later answer would be worthless to a relay.
const REQUEST_TIMEOUT: Duration = WATCHED_ANCHOR_RELIED_ON;
/// The limit on requests in flight: one renewal and one read in each second of the timeout.
const MAX_REQUESTS: usize = 16;
