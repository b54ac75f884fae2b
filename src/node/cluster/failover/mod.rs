//! The driver of the failover protocol: feeds the state machine, and opens and closes the gate.
//!
//! The driver runs within the membership task, so that an eviction and the resulting `Down` status
//! are published together. It has its own inbox, which the task serves before any gossip.
//!
//! # The backend's leases
//!
//! With a lease backend, only the cluster that holds both of these leases runs work:
//!
//! | Lease | Holder | Renewed by |
//! |---|---|---|
//! | `cluster/SYSTEM` | The cluster's ID | Every member, also while the cluster has no work (`formation_lease.rs`) |
//! | `roster/SYSTEM`, the *anchor* | The roster's ID | The relays, while they have a quorum and the cluster's lease |
//!
//! Both leases last 15 s, and are renewed every 5 s. **A relay's grants end at most 10 s after the
//! relay requested its last successful renewal of either lease.** A database URL has shorter times
//! (`database_leases/`).
//!
//! The roster records the anchor's fencing token. If a renewal returns another token, a second
//! cluster has run in the meantime, and all members of the first cluster rejoin. When a roster
//! closes, its members release the anchor after the hold.
//!
//! A node runs no work before its roster is active and has the anchor. The exception is a cluster
//! that cannot have a roster. A node is exempt from the anchor from the time it learns of such a
//! cause until the next roster is active, so that running work survives both changes.
//!
//! # Nodes of the released version
//!
//! A relay of version 06f4296f needs the anchor only with its setting `failover.exclusive`, and the
//! cluster's lease only while its cluster misses a node. A current relay needs both, and so
//! excludes either kind of released cluster. Current nodes omit that setting from the handshake,
//! which compares only the keys that both sides have. A mixed cluster has the guarantee of its
//! released relays.

mod handle;
mod members;
mod position;
mod requests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

pub(crate) use self::handle::FailoverHandle;
use self::handle::{Demand, Recorded};
use self::members::MemberFeed;
pub(crate) use self::position::Position;
use self::requests::Outcome;
use super::ClusterView;
use super::directory_status::DirectoryStatus;
use super::succession::SuccessionHandle;
use crate::address::{Address, UniqueAddress};
use crate::association::AssociationState;
use crate::deterministic::watch;
use crate::diagnostic::{Code, Diagnostic};
use crate::membership::failover::FailoverStatus;
use crate::membership::machine::{Membership, Phase};
use crate::membership::voters::VoterSet;
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::observers::{Counters, log_error};
use crate::roster::pdu::Pdu;
use crate::roster::{Cause, Config, End, Failover, Mode, Output, Roster, Seat, Standing};

/// Drives the failover state machine of the node's current incarnation.
pub(crate) struct FailoverDriver {
    core: Arc<Core>,
    config: Config,
    machine: Failover,
    handle: Arc<FailoverHandle>,
    succession: Arc<SuccessionHandle>,
    demand: watch::Receiver<Demand>,
    recorded: watch::Receiver<Recorded>,
    members: MemberFeed,
    /// Whether any node needs a roster. Until then, the driver does no work.
    is_engaged: bool,
    requests: JoinSet<Outcome>,
    /// The standing as of the latest step.
    standing: Standing,
    /// The evictions that the membership has yet to apply.
    evicted: Vec<(UniqueAddress, Cause)>,
    /// The end of this incarnation, if the membership has yet to apply it.
    ended: Option<End>,
    /// Whether the gate's passes have been revoked for this incarnation.
    is_revoked: bool,
    /// The time until which a leaving node waits for the end of its seat.
    resign_deadline: Option<Instant>,
    /// The time up to which a lack of a lease has been counted.
    counted_until: Instant,
    /// The time since which this node has had a seat whose work needs a lease.
    lease_needed_since: Instant,
    /// The reason for the lack of a lease that is currently reported.
    reported_lapse: Option<&'static str>,
    /// Whether the node has a database URL, so that the membership task makes the lease requests.
    has_database: bool,
    /// The roster whose lease the membership task has yet to request.
    anchor_request: Option<u64>,
    /// The latest closed roster whose release has begun.
    reported_closed: Option<u64>,
    /// Whether no work may start yet, because the cluster can have a roster but none is active.
    awaits_roster: bool,
    buffer: Vec<u8>,
}

impl FailoverDriver {
    pub(crate) fn new(
        core: &Arc<Core>,
        handle: Arc<FailoverHandle>,
        succession: Arc<SuccessionHandle>,
        view: watch::Receiver<ClusterView>,
    ) -> Self {
        let has_database = core.slots.get::<DirectoryStatus>().is_some();
        let mut config = handle.config;
        if has_database && config.lease > MAX_LEASE_WITH_DATABASE {
            tracing::warn!(
                configured = ?config.lease,
                used = ?MAX_LEASE_WITH_DATABASE,
                "`failover.lease` exceeds the maximum for a database URL"
            );
            config.lease = MAX_LEASE_WITH_DATABASE;
        }
        // The UID is random, and differs between incarnations.
        let mut machine = Failover::new(now(), core.local(), config, core.local().uid().get());
        if has_database {
            machine.use_watched_anchor();
        }
        core.gate.set_lease(machine.lease_until());
        Self {
            core: Arc::clone(core),
            config,
            standing: machine.standing(now()),
            machine,
            demand: handle.subscribe(),
            recorded: handle.recorded.subscribe(),
            handle,
            succession,
            members: MemberFeed::new(view),
            is_engaged: false,
            requests: JoinSet::new(),
            evicted: Vec::new(),
            ended: None,
            is_revoked: false,
            resign_deadline: None,
            counted_until: now(),
            lease_needed_since: now(),
            reported_lapse: None,
            has_database,
            anchor_request: None,
            reported_closed: None,
            awaits_roster: true,
            buffer: Vec::new(),
        }
    }

    /// Runs the protocol until the membership has something to [apply](Self::apply) or publish.
    /// Cancel safe.
    ///
    /// The membership is only read. The reference is exclusive because the type is not `Sync`.
    pub(crate) async fn run(&mut self, membership: &mut Membership) {
        loop {
            let has_messages = self.step(membership);
            self.publish_awaited();
            let standing = self.machine.standing(now());
            let has_news = self.machine.poll_record()
                || !self.evicted.is_empty()
                || self.ended.is_some()
                || self.anchor_request.is_some();
            if standing != self.standing || has_news {
                self.log_mode(&standing);
                self.standing = standing;
                return;
            }
            if has_messages {
                // A flood of messages must not starve gossip.
                tokio::task::yield_now().await;
            }
            tokio::select! { biased;
                () = self.handle.inbox.arrived() => self.is_engaged = true,
                Ok(()) = self.demand.changed() => {}
                Ok(()) = self.recorded.changed(), if self.machine.awaits_record() => {}
                Some(Ok(outcome)) = self.requests.join_next() => self.handle_outcome(outcome),
                () = sleep_until(self.machine.poll_timeout(now())) => {}
            }
        }
    }

    /// Passes on the seats, and downs the evicted members. Also downs this node if it can never get
    /// a lease again.
    pub(crate) fn apply(&mut self, membership: &mut Membership) {
        let roster = self.standing.roster.as_ref().filter(|_| self.machine.is_seated());
        let uids = |seats: &[Seat]| seats.iter().map(|seat| seat.node.uid()).collect();
        let active = roster.filter(|_| self.standing.is_active());
        let voters = active.map(|roster| uids(roster.voters())).unwrap_or_default();
        membership.handle_seats(roster.map(|roster| uids(roster.seats())), voters);
        membership.handle_roster_voters(self.possible_voters());
        let mut nodes = Vec::new();
        for (node, cause) in self.evicted.drain(..) {
            tracing::warn!(member = %node, reason = %cause, "member evicted from the roster");
            Counters::add(&self.core.observers.counters.evictions, 1);
            nodes.push(node);
        }
        if !nodes.is_empty() {
            membership.handle_evicted(now(), &nodes);
        }
        match self.ended.take() {
            Some(End::Evicted(cause)) => {
                let cause = cause.map(|cause| format!(", because {cause}")).unwrap_or_default();
                membership.handle_roster_end(now(), &format!("it was evicted{cause}"), &[]);
            }
            Some(End::NoQuorum(roster)) => {
                let voters = roster.voters().iter();
                let voters: Vec<_> =
                    voters.filter_map(|seat| Some((seat.node.clone(), seat.vote?))).collect();
                membership.handle_roster_end(now(), NO_QUORUM, &voters);
            }
            None => {}
        }
    }

    /// Returns what the roster means for the singletons and entities of this node.
    pub(crate) fn standing(&self) -> &Standing {
        &self.standing
    }

    /// Returns whether work must wait for the first active roster. Once work may have started, it
    /// continues through all changes of the roster.
    pub(crate) fn awaits_roster(&mut self, membership: &Membership) -> bool {
        self.awaits_roster =
            self.awaits_roster && !self.standing.is_active() && members::may_get_roster(membership);
        self.awaits_roster
    }

    /// Updates the cluster's lease in the backend, which limits the leases that this node grants.
    pub(crate) fn set_cluster_lease(&mut self, until: Option<Instant>) {
        self.machine.handle_cluster_lease(until);
    }

    /// Gives up this node's seat, after the node has finished its work.
    pub(crate) fn resign(&mut self) {
        if let Some(roster) = self.machine.roster().filter(|_| self.resign_deadline.is_none()) {
            self.resign_deadline = Some(now() + RESIGN_LEASES * roster.terms().lease);
            self.machine.handle_resign(now());
        }
    }

    /// Returns the time until which a leaving node should stay, so that the quorum shrinks before
    /// the node stops voting.
    pub(crate) fn stays_until(&self) -> Option<Instant> {
        self.resign_deadline.filter(|deadline| self.machine.is_seated() && now() < *deadline)
    }

    pub(crate) fn handle_link_down(&mut self, address: &Address) {
        let Some(roster) = self.machine.roster().cloned() else { return };
        for seat in roster.seats().iter().filter(|seat| seat.node.address() == address) {
            self.machine.handle_link_loss(now(), seat.node.uid());
        }
    }

    /// Starts over for the node's new incarnation.
    pub(crate) fn renew(&mut self) {
        if self.machine.has_departed() || self.machine.roster().is_some() {
            self.core.gate.revoke_passes();
        }
        if let Some(roster) = self.machine.roster() {
            // The tokens of the next cluster must be higher, even if its clocks are behind.
            self.handle.request_token(roster.terms().token_limit);
        }
        self.report_lapse(None);
        let handle = Arc::clone(&self.handle);
        let succession = Arc::clone(&self.succession);
        *self = Self::new(&self.core, handle, succession, self.members.view().clone());
    }

    pub(crate) fn status(&self) -> FailoverStatus {
        match self.machine.roster() {
            Some(roster) if roster.terms().mode == Mode::Active && self.machine.is_seated() => {
                if self.reported_lapse.is_some() {
                    return FailoverStatus::Suspended;
                }
                let silent = self.machine.silent_seats().map(|node| node.address().clone());
                let (seats, lease) = (roster.seats().len(), roster.terms().lease);
                FailoverStatus::active(roster.epoch(), seats, lease, silent.collect())
            }
            _ if !self.is_engaged || self.machine.has_departed() || self.members.is_outside() => {
                FailoverStatus::Unused
            }
            _ => match self.members.obstacle() {
                Some(reason) => FailoverStatus::unavailable(reason),
                None => self.handle.opening_status(),
            },
        }
    }

    /// Publishes the members for which the roster waits. A roster opens once gossip has converged,
    /// and becomes active once all seats are ready.
    fn publish_awaited(&self) {
        let awaited = if self.is_engaged && self.awaits_roster && self.machine.roster().is_none() {
            self.members.blocking_convergence()
        } else {
            let seats = self.machine.awaited_seats(now());
            seats.into_iter().map(|node| node.address().clone()).collect()
        };
        *self.handle.awaited.lock() = awaited;
    }

    /// Returns the voters of the roster, and of the next epochs that this node votes for.
    fn possible_voters(&self) -> Vec<VoterSet> {
        let address = |seat: &Seat| seat.node.address().clone();
        let voters = |roster: &Roster| VoterSet::new(roster.voters().iter().map(address));
        self.machine.possible_rosters().iter().filter_map(voters).collect()
    }

    /// Returns whether this node would remember its current voter sets after a crash, as far as it
    /// remembers anything.
    fn is_recorded(&mut self, membership: &Membership) -> bool {
        let sets = membership.voter_sets();
        // Equal contents prove nothing, because a write of other sets may be in progress.
        let recorded = self.recorded.borrow_and_update();
        sets.is_empty() || recorded.as_ref().is_none_or(|recorded| Arc::ptr_eq(recorded, sets))
    }

    /// Feeds the state machine, and carries out its outputs. Returns whether messages remain in the
    /// inbox.
    fn step(&mut self, membership: &Membership) -> bool {
        let Demand { is_wanted, token } = *self.demand.borrow_and_update();
        self.is_engaged |= is_wanted;
        if !self.is_engaged {
            if self.config.has_backend {
                // The members decide whether this node may answer claims without a roster.
                self.members.feed(&mut self.machine, membership);
            }
            return false;
        }
        self.count_lapse();
        self.members.feed(&mut self.machine, membership);
        match membership.phase() {
            Phase::Stopped(_) => self.machine.handle_membership_end(),
            Phase::Member if is_wanted => self.machine.handle_demand(now()),
            _ => {}
        }
        self.machine.handle_token(now(), token);
        if self.machine.awaits_record() && self.is_recorded(membership) {
            self.machine.handle_recorded(now());
        }
        let has_messages = self.read_inbox(membership);
        self.members.feed(&mut self.machine, membership);
        self.machine.advance(now(), &|side| membership.would_keep(now(), side));
        self.flush();
        has_messages
    }

    fn read_inbox(&mut self, membership: &Membership) -> bool {
        // A node outside a cluster must not adopt a roster from messages that were still queued.
        let is_member = matches!(membership.phase(), Phase::Member | Phase::Exiting);
        for _ in 0..MAX_PDUS_PER_BATCH {
            let Some((from, bytes)) = self.handle.inbox.pop() else { return false };
            if !is_member && self.machine.roster().is_none() {
                continue;
            }
            let outcome = match Pdu::decode(&bytes) {
                Ok(pdu) => {
                    self.machine.handle_pdu(now(), &from, pdu).map_err(|error| error.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = outcome {
                tracing::debug!(peer = %from, error, "roster message refused");
                Counters::add(&self.core.observers.counters.roster_refused, 1);
            }
        }
        true
    }

    /// Updates the gate, and then carries out the outputs. The order matters, because a message may
    /// promise that this node's work depends on the lease, or has ended.
    fn flush(&mut self) {
        let gate = &self.core.gate;
        if gate.detect_suspend() {
            self.machine.handle_suspend(now());
        }
        if self.machine.has_departed() && !std::mem::replace(&mut self.is_revoked, true) {
            gate.revoke_passes();
        }
        gate.set_lease(self.machine.lease_until());
        if !self.has_database {
            self.release_anchor_if_closed();
        }
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Send(to, pdu) => self.send(&to, &pdu),
                Output::Probe { node, timeout } => self.probe(node, timeout),
                Output::RequestTie(request) => self.request_tie(request),
                Output::RenewAnchor(roster) if self.has_database => {
                    self.anchor_request = Some(roster);
                }
                Output::RenewAnchor(roster) => self.renew_anchor(roster),
                Output::Evicted(nodes) => self.evicted.extend(nodes),
                Output::Ended(end) => self.ended = Some(end),
            }
        }
    }

    /// Sends a message if a link to the incarnation exists. A queued message would be outdated by
    /// the time of its delivery, and the protocol repeats what is lost.
    fn send(&mut self, to: &UniqueAddress, pdu: &Pdu) {
        let Ok(peer) = self.core.peer(to.address()) else { return };
        let (state, is_current) = {
            let view = peer.view();
            (view.state, view.peer.as_ref() == Some(to))
        };
        if state != AssociationState::Up {
            return peer.request_dial();
        }
        if is_current {
            self.buffer.clear();
            match pdu.encode(&mut self.buffer) {
                Ok(()) => drop(peer.outbox.offer_roster(&self.buffer)),
                Err(error) => log_error(&error, "cannot encode a roster message"),
            }
        }
    }

    /// Counts the time without a lease, and reports a lack that lasts for longer than the
    /// configured lease.
    fn count_lapse(&mut self) {
        let now = now();
        let counted_until = std::mem::replace(&mut self.counted_until, now);
        let Some(until) = self.machine.lease_until().filter(|_| !self.machine.is_barred()) else {
            self.lease_needed_since = now;
            return self.report_lapse(None);
        };
        let until = until.max(self.lease_needed_since);
        let lapse = now.saturating_duration_since(until.max(counted_until));
        let micros = u64::try_from(lapse.as_micros()).unwrap_or(u64::MAX);
        Counters::add(&self.core.observers.counters.suspended_micros, micros);
        let reason = if self.config.has_backend { NO_BACKEND_LEASE } else { NO_LEASE };
        // The time since the previous step may have been a pause of this process.
        self.report_lapse((counted_until > until + self.config.lease).then_some(reason));
    }

    fn report_lapse(&mut self, reason: Option<&'static str>) {
        if std::mem::replace(&mut self.reported_lapse, reason) == reason {
            return;
        }
        let address = self.core.address();
        let problem = reason.map(|reason| Diagnostic::new(Code::FailoverNoLease, address, reason));
        self.core.diagnostics().set(Code::FailoverNoLease, &address.into(), problem);
    }

    fn log_mode(&self, next: &Standing) {
        let lease = |standing: &Standing| Some(standing.roster.as_ref()?.terms().lease);
        match (self.standing.is_active(), next.is_active()) {
            (false, true) => {
                tracing::info!(lease = ?lease(next).unwrap_or_default(), "roster is active")
            }
            (true, true) if lease(next) != lease(&self.standing) => {
                let lease = lease(next).unwrap_or_default();
                tracing::info!(?lease, "roster lease adapted to the round-trip times");
            }
            (true, false) if !self.machine.has_departed() => {
                tracing::info!(reason = self.members.obstacle(), "roster is closed");
            }
            _ => {}
        }
    }
}

const NO_QUORUM: &str = "too many members of the roster are gone for the rest to form a majority";
const NO_LEASE: &str = "singletons and entities are suspended, because no majority of the members \
    confirms this node's lease";
const NO_BACKEND_LEASE: &str = "singletons and entities are suspended, because this node reaches no \
    majority of the members, or the cluster has not renewed its leases in the database or other \
    lease backend";
/// For how many leases a leaving node waits for the end of its seat. A vote normally takes two
/// round trips.
const RESIGN_LEASES: u32 = 2;
/// The maximum number of messages processed before the timers are checked.
const MAX_PDUS_PER_BATCH: usize = 256;
/// A relay renews the leases in the database with its pulses, whose interval grows with the lease.
const MAX_LEASE_WITH_DATABASE: Duration = Duration::from_secs(10);
