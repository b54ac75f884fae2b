//! The decisions about the cluster's leases, as a state machine without I/O or a clock.

use std::time::{Duration, Instant};

use super::duty::{Duty, Outlook};
use super::schedule::Schedule;
use super::stray::Stray;
use crate::lease::claims::{Claim, LeaseRow};
use crate::lease::watch::{DURATION, Patience, Watch};
use crate::lease::{LeaseError, TTL};
use crate::membership::cluster_id::ClusterId;

/// What one process knows about its cluster's leases, across its incarnations.
#[derive(Debug)]
pub(super) struct LeaseMachine {
    phase: Phase,
    cluster: Watch,
    roster: Watch,
    pub(super) stray: Stray,
    schedule: Schedule,
    /// The latest time at which this node, as a relay with a quorum, was to renew the leases.
    had_quorum_at: Option<Instant>,
    /// The error of the latest request.
    error: Option<LeaseError>,
}

/// This node's part in passing the cluster's lease from one cluster to the next.
///
/// ```text
/// Watching ── the lease ends ─▶ Taking ── an answer names the ID ─▶ Won ── formed ─▶ Watching
///    └── the cluster ends ─▶ Released ◀── the node must not form ────┘
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The node reads or renews the leases, as its [`Duty`] says.
    Watching,
    /// The node has asked for the lease of a new cluster. An attempt may succeed without an answer.
    Taking { id: ClusterId, tried_at: Instant },
    /// The new cluster has the lease, and the node has yet to form that cluster.
    Won(ClusterId),
    /// The node has begun to release this cluster's lease. Otherwise the same as `Watching`.
    Released(ClusterId),
}

/// The state of the node at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) member_of: Option<ClusterId>,
    /// The roster of this member, if that roster has had its lease.
    pub(super) anchored: Option<u64>,
    /// The duration for which a quorum renews.
    pub(super) duration: Duration,
    pub(super) outlook: Outlook,
    /// The number of requests in flight.
    pub(super) pending: usize,
}

/// A request to the database, with what was known when the request was sent.
#[derive(Debug)]
pub(super) struct Request {
    sent_at: Instant,
    action: Action,
    facts: Facts,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    Read,
    /// Takes the cluster's lease in this version for a new cluster.
    Take(ClusterId, Vec<u8>),
    RenewCluster(Duration),
    /// Renews the cluster's lease, and renews this roster's lease or takes it in this version.
    RenewBoth(u64, Option<Vec<u8>>),
}

/// What an answer means for a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The roster has held both leases at some time after `requested_at`.
    Renewed { requested_at: Instant, roster: u64, token: u64 },
    /// Another cluster or roster has taken a lease.
    Lost,
    /// The cluster has ended without a failure.
    Released,
}

impl LeaseMachine {
    pub(super) fn new(stray_wait: Duration) -> Self {
        Self {
            phase: Phase::Watching,
            cluster: Watch::default(),
            roster: Watch::default(),
            stray: Stray::new(stray_wait),
            schedule: Schedule::default(),
            had_quorum_at: None,
            error: None,
        }
    }

    /// Returns the cluster that this node has to form or to release.
    pub(super) fn won(&self) -> Option<ClusterId> {
        if let Phase::Won(id) = self.phase { Some(id) } else { None }
    }

    pub(super) fn error(&self) -> Option<&LeaseError> {
        self.error.as_ref()
    }

    /// Returns the cluster's lease as of the latest answer, unless this node may take the lease.
    pub(super) fn blocking_lease(&self) -> Option<&LeaseRow> {
        self.cluster.row().filter(|_| self.ended().is_none())
    }

    pub(super) fn handle_formed(&mut self) {
        self.phase = Phase::Watching;
    }

    /// Returns whether this node has yet to release the lease of a cluster that has ended.
    pub(super) fn begin_release(&mut self, cluster: ClusterId) -> bool {
        match self.phase {
            Phase::Released(id) if id == cluster => return false,
            Phase::Won(id) if id != cluster => {}
            _ => self.phase = Phase::Released(cluster),
        }
        true
    }

    /// Lets a member that has released the lease find out at once that its cluster has ended.
    pub(super) fn handle_release_end(&mut self) {
        self.schedule.last_request = None;
    }

    /// Returns the request that is due. `quorum_of` is the roster whose lease this node, as a relay
    /// with a quorum, has to renew now.
    pub(super) fn poll_request(
        &mut self,
        now: Instant,
        facts: Facts,
        duty: Duty,
        quorum_of: Option<u64>,
        draw_id: impl FnOnce() -> ClusterId,
    ) -> Option<Request> {
        self.schedule.duty = duty;
        let action = match (quorum_of, duty) {
            (Some(roster), _) => {
                self.had_quorum_at = Some(now);
                if !self.schedule.pace.try_send(now) || facts.pending >= MAX_REQUESTS {
                    return None;
                }
                let ended = self.roster.ended(Patience::default());
                Action::RenewBoth(roster, ended.filter(|_| facts.anchored.is_none()))
            }
            _ if self.poll_timeout(now, facts.pending).is_none_or(|due| now < due) => return None,
            (None, Duty::Renew { duration, .. }) => Action::RenewCluster(duration),
            (None, Duty::Contend) if self.may_take(now, facts) => self.contend(now, draw_id),
            (None, _) => Action::Read,
        };
        self.schedule.last_request = Some(now);
        Some(Request { sent_at: now, action, facts })
    }

    /// Returns the time of the next request that no quorum asks for.
    pub(super) fn poll_timeout(&self, now: Instant, pending: usize) -> Option<Instant> {
        if self.won().is_some() || pending >= MAX_REQUESTS {
            return None;
        }
        self.schedule.next_request(now, pending, self.error.as_ref())
    }

    pub(super) fn handle_answer(
        &mut self,
        now: Instant,
        facts: Facts,
        request: &Request,
        rows: Result<[LeaseRow; 2], LeaseError>,
    ) -> Option<Verdict> {
        if matches!(request.action, Action::RenewBoth(..)) {
            self.schedule.pace.record_result(request.sent_at, rows.is_ok().then_some(now));
        }
        let rows = self.record(now, rows)?;
        match self.phase {
            Phase::Taking { id, .. } if rows[0].holder == Some(id.to_string()) => {
                self.phase = Phase::Won(id);
                self.schedule.renewed_at =
                    matches!(request.action, Action::Take(..)).then_some(request.sent_at);
                return None;
            }
            _ => {}
        }
        if request.action == Action::Read && self.ended().is_some() && self.may_take(now, facts) {
            self.schedule.last_request = None;
        }
        let own = facts.member_of.filter(|own| request.facts.member_of == Some(*own))?;
        self.judge(own, facts.outlook, request, &rows)
    }

    /// Interprets the answer to a request that this node has sent as a member of `own`.
    fn judge(
        &mut self,
        own: ClusterId,
        outlook: Outlook,
        request: &Request,
        [cluster, roster]: &[LeaseRow; 2],
    ) -> Option<Verdict> {
        let is_held_by = |id: u64| roster.holder == Some(roster_holder(id));
        let has_leases = cluster.holder == Some(own.to_string())
            && request.facts.anchored.is_none_or(is_held_by);
        if !has_leases {
            if cluster.holder.is_some() && self.phase != Phase::Released(own) {
                return Some(Verdict::Lost);
            }
            return (!outlook.is_leaving).then_some(Verdict::Released);
        }
        let requested_at = request.sent_at;
        if matches!(request.action, Action::RenewCluster(_) | Action::RenewBoth(..)) {
            self.schedule.renewed_at = self.schedule.renewed_at.max(Some(requested_at));
        }
        let Action::RenewBoth(id, _) = request.action else { return None };
        is_held_by(id).then_some(Verdict::Renewed { requested_at, roster: id, token: roster.token })
    }

    /// Returns the version in which this node may take the cluster's lease, if the lease has ended.
    fn ended(&self) -> Option<Vec<u8>> {
        self.cluster.ended(self.stray.patience())
    }

    /// Returns whether this node would take a lease that has ended. A member with a quorum lacks
    /// only a database that accepts writes, and its next renewal then keeps the cluster.
    fn may_take(&self, now: Instant, facts: Facts) -> bool {
        let has_quorum = self.had_quorum_at.is_some_and(|at| now < at + DURATION);
        facts.outlook.may_form && !(has_quorum && facts.member_of.is_some())
    }

    /// Returns the request of a node that would form a cluster.
    fn contend(&mut self, now: Instant, draw_id: impl FnOnce() -> ClusterId) -> Action {
        let Some(version) = self.ended() else { return Action::Read };
        // The ID includes the time of the formation, and is kept only while an attempt may count.
        let id = match self.phase {
            Phase::Taking { id, tried_at } if now < tried_at + TTL => id,
            _ => draw_id(),
        };
        self.phase = Phase::Taking { id, tried_at: now };
        Action::Take(id, version)
    }

    /// Passes the result of a request to the watches.
    fn record(
        &mut self,
        now: Instant,
        rows: Result<[LeaseRow; 2], LeaseError>,
    ) -> Option<[LeaseRow; 2]> {
        self.error = rows.as_ref().err().cloned();
        let Ok([cluster, roster]) = rows else {
            self.cluster.record_failure();
            self.roster.record_failure();
            return None;
        };
        self.stray.record_holder(now, cluster.holder.as_ref());
        if self.cluster.record(now, &cluster) {
            self.stray.record_change();
        }
        self.roster.record(now, &roster);
        Some([cluster, roster])
    }
}

impl Request {
    /// Returns the claims for the leases of the cluster and the roster, and their duration.
    pub(super) fn claims(&self, names: [String; 2]) -> ([Claim; 2], Duration) {
        let [mut cluster, mut roster] =
            names.map(|name| Claim { name, holder: None, replaces: None });
        let own = self.facts.member_of.map(|id| id.to_string());
        let mut duration = self.facts.duration;
        match self.action.clone() {
            Action::Read => {}
            Action::Take(id, version) => {
                (cluster.holder, cluster.replaces) = (Some(id.to_string()), Some(version));
            }
            Action::RenewCluster(longer) => (cluster.holder, duration) = (own, longer),
            Action::RenewBoth(id, version) => {
                cluster.holder = own;
                (roster.holder, roster.replaces) = (Some(roster_holder(id)), version);
            }
        }
        ([cluster, roster], duration)
    }
}

pub(super) fn roster_holder(id: u64) -> String {
    format!("{id:016x}")
}

/// The limit on requests in flight: one renewal and one read in each second of the timeout.
const MAX_REQUESTS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    const ID: ClusterId = ClusterId::new(7);
    const JOINING: Facts = Facts {
        member_of: None,
        anchored: None,
        duration: DURATION,
        outlook: Outlook { may_form: true, is_leaving: false },
        pending: 0,
    };

    fn held_by(id: ClusterId) -> [LeaseRow; 2] {
        let holder = Some(id.to_string());
        [LeaseRow { holder, token: 1, version: vec![1], remaining: DURATION }, LeaseRow::default()]
    }

    #[test]
    fn takeover_without_an_answer_is_won_once() {
        let mut machine = LeaseMachine::new(Duration::ZERO);
        let mut now = Instant::now();
        let mut exchange = |machine: &mut LeaseMachine, rows| {
            now += Duration::from_secs(1);
            let request = machine.poll_request(now, JOINING, Duty::Contend, None, || ID).unwrap();
            machine.handle_answer(now, JOINING, &request, rows);
            request
        };
        exchange(&mut machine, Ok(Default::default()));
        let take = exchange(&mut machine, Err(LeaseError::new("away")));
        assert_eq!((&take.action, machine.won()), (&Action::Take(ID, Vec::new()), None));
        exchange(&mut machine, Ok(held_by(ID)));
        assert_eq!(machine.won(), Some(ID));

        machine.handle_formed();
        machine.handle_answer(now, JOINING, &take, Ok(held_by(ID)));
        assert_eq!(machine.won(), None, "a late answer forms no second cluster");
    }

    #[test]
    fn successor_is_a_loss_unless_the_member_has_released_the_lease() {
        let mut machine = LeaseMachine::new(Duration::ZERO);
        let now = Instant::now();
        let member = Facts { member_of: Some(ID), ..JOINING };
        let read = machine.poll_request(now, member, Duty::Contend, None, || ID).unwrap();
        let successor = || Ok(held_by(ClusterId::new(8)));
        assert_eq!(machine.handle_answer(now, member, &read, successor()), Some(Verdict::Lost));
        assert_eq!([ID, ID].map(|id| machine.begin_release(id)), [true, false]);
        assert_eq!(machine.handle_answer(now, member, &read, successor()), Some(Verdict::Released));
    }
}
