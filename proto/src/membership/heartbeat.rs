//! Heartbeat monitoring: [`Heartbeats`] sends heartbeats to the monitored peers and detects which
//! peers have become unreachable.
//!
//! The state machine performs no I/O and reads no clock. It keeps a [`FailureDetector`] for each
//! monitored peer. Its findings are local; the membership machine writes them into the reachability
//! table.
//!
//! ```text
//!  handle_members ─▶ ┌────────────┐ ─▶ poll_signal:  Beat or Answer to send
//!  handle_timeout ─▶ │            │ ─▶ poll_finding: Unreachable, Reachable or Starved
//!  handle_beat    ─▶ │ Heartbeats │ ─▶ poll_timeout: time of the next round
//!  handle_answer  ─▶ │            │
//!  handle_traffic ─▶ └────────────┘
//!
//!  this node                 peer
//!     │ ── Beat{sequence} ──▶ │   one round per interval
//!     │ ◀─ Answer{sequence} ─ │   feeds the detector; other traffic also counts as a sign of life
//! ```
//!
//! # Choice of monitored peers
//!
//! The members form a consistent hash ring, in an order that is the same on every node. Each member
//! monitors its successors on the ring until enough of them are reachable; see [`monitored_by`]. A
//! peer that is no longer assigned to this node is dropped if it is available. Otherwise the peer
//! stays monitored until it replies or is removed, because only the observer can withdraw an
//! unreachability report.
//!
//! Members of other data centres are not on the ring. [`Elsewhere`] lists the remote members that
//! this node monitors in addition.
//!
//! Each round sends heartbeats to at most twice [`HeartbeatSettings::monitored`] unreachable peers.
//! If there are more, the rounds rotate through them.
//!
//! # Process pauses
//!
//! A late round shows that the local process was delayed, and is no evidence against its peers.
//! Silence is therefore measured on a clock that stops while a round is overdue, so a peer gets the
//! same number of rounds to reply on an overloaded machine as on an idle machine. If more than
//! twice the interval passes between two rounds, no peer is reported as unreachable until a full
//! round has completed: heartbeats are sent, the peers get an interval to reply, and the next round
//! starts on time.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::detector::FailureDetector;
use super::ring::Ring;
pub use super::ring::monitored_by;
use crate::address::UniqueAddress;

/// How often heartbeats are sent, and to how many members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeartbeatSettings {
    /// Interval between heartbeat rounds. A round costs a small frame in each direction per
    /// monitored peer.
    ///
    /// Default: 1 s. Range: 10 ms to 1 h.
    pub interval: Duration,
    /// Number of reachable members that each node monitors. In a cluster up to this size, every
    /// member monitors all others.
    ///
    /// Default: 9. Range: at least 1.
    pub monitored: NonZeroUsize,
    /// Grace period for a peer's first heartbeat response, after which silence starts to count.
    ///
    /// Default: 1 s.
    pub first_answer_within: Duration,
}

impl Default for HeartbeatSettings {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(1),
            monitored: NonZeroUsize::MIN.saturating_add(8),
            first_answer_within: Duration::from_secs(1),
        }
    }
}

/// A heartbeat or a heartbeat reply to send on the control lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Signal {
    /// A heartbeat request.
    Beat {
        /// The monitored peer.
        to: UniqueAddress,
        /// The round number, which the reply must echo.
        sequence: u64,
    },
    /// A reply to a heartbeat from `to`.
    Answer {
        /// The peer that monitors this node.
        to: UniqueAddress,
        /// The sequence number of the heartbeat being answered.
        sequence: u64,
    },
}

/// A result of failure detection, concerning a peer or the local process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The peer has been silent for too long.
    Unreachable(UniqueAddress),
    /// A peer that was reported as unreachable has responded again, or is no longer monitored by
    /// this node.
    Reachable(UniqueAddress),
    /// A process pause was detected. Earlier observations are stale, and no peer is reported as
    /// unreachable for one round.
    Starved {
        /// The time since the previous round, which is more than twice the interval.
        silent_for: Duration,
    },
}

/// The members of other data centres.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Elsewhere {
    /// All members of other data centres. An unreachable member stays monitored until it replies or
    /// is removed from this set.
    pub members: BTreeSet<UniqueAddress>,
    /// The members that are assigned to this node for monitoring.
    pub monitored: BTreeSet<UniqueAddress>,
}

/// The heartbeat monitor for the members that the ring assigns to this node, and for selected
/// members of other data centres.
///
/// Memory use is bounded by the cluster size: each peer has at most one detector, one pending
/// heartbeat, one pending reply and one pending finding.
#[derive(Debug)]
pub struct Heartbeats {
    self_node: UniqueAddress,
    settings: HeartbeatSettings,
    /// The prototype from which each peer's detector is created.
    detector: Box<dyn FailureDetector>,
    ring: Ring,
    peers: LiteMap<UniqueAddress, MonitoredPeer>,
    /// The sequence number of the latest round.
    sequence: u64,
    /// The time of the latest round. `None` before the first round, and while no peer is monitored.
    last_round: Option<Instant>,
    clock: MonitorClock,
    next_round: Option<Instant>,
    pending_beats: LiteMap<UniqueAddress, u64>,
    pending_replies: LiteMap<UniqueAddress, u64>,
    findings: LiteMap<UniqueAddress, Availability>,
    pending_pause: Option<Duration>,
    /// The first round after the latest process pause, or 0 if there has been no pause.
    resume_round: u64,
}

impl Heartbeats {
    /// Creates the monitor for `self_node`. Each peer gets a fresh copy of `detector`.
    #[must_use]
    pub fn new(
        self_node: UniqueAddress,
        mut settings: HeartbeatSettings,
        detector: Box<dyn FailureDetector>,
    ) -> Self {
        settings.interval = settings.interval.max(MIN_INTERVAL);
        Self {
            self_node,
            settings,
            detector,
            ring: Ring::default(),
            peers: LiteMap::new(),
            sequence: 0,
            last_round: None,
            clock: MonitorClock::default(),
            next_round: None,
            pending_beats: LiteMap::new(),
            pending_replies: LiteMap::new(),
            findings: LiteMap::new(),
            pending_pause: None,
            resume_round: 0,
        }
    }

    /// Updates the set of monitored peers from the current members. `unreachable` contains the
    /// members that any observer reports as unreachable.
    pub fn handle_members(
        &mut self,
        now: Instant,
        members: &BTreeSet<UniqueAddress>,
        unreachable: &BTreeSet<UniqueAddress>,
    ) {
        self.handle_data_centres(now, members, unreachable, Elsewhere::default());
    }

    /// Like [`handle_members`](Self::handle_members), for a cluster with several data centres.
    /// `members` contains only the members of the local data centre.
    pub fn handle_data_centres(
        &mut self,
        now: Instant,
        members: &BTreeSet<UniqueAddress>,
        unreachable: &BTreeSet<UniqueAddress>,
        remote: Elsewhere,
    ) {
        self.ring.update(members);
        let mut assigned =
            self.ring.monitored_by(&self.self_node, unreachable, self.settings.monitored);
        assigned.extend(remote.monitored);
        self.forget_removed(|peer| members.contains(peer) || remote.members.contains(peer));
        self.release_unassigned(now, &assigned);
        for peer in assigned {
            let fresh = || MonitoredPeer::new(self.detector.fresh(), self.sequence, now);
            self.peers.entry(peer).or_insert_with(fresh).is_assigned = true;
        }
        self.schedule(now);
    }

    /// Runs a round if one is due: evaluates each peer's detector, then sends the heartbeats.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.next_round.is_none_or(|due| now < due) {
            return;
        }
        match self.lateness(now) {
            Some(silent_for) => {
                self.pending_pause = Some(silent_for);
                self.resume_round = self.sequence.saturating_add(1);
            }
            None => self.update_availability(now),
        }
        self.clock.handle_round(now, self.settings.interval);
        self.send_beats(now);
        self.last_round = Some(now);
        self.next_round = now.checked_add(self.settings.interval);
    }

    /// Queues a reply to a heartbeat from `from`. The heartbeat also counts as traffic.
    pub fn handle_beat(&mut self, now: Instant, from: &UniqueAddress, sequence: u64) {
        self.handle_traffic(now, from);
        // At the limit, the reply is dropped, and a later heartbeat of the peer gets a reply.
        if self.pending_replies.len() < MAX_PENDING_REPLIES
            || self.pending_replies.contains_key(from)
        {
            self.pending_replies.insert(from.clone(), sequence);
        }
    }

    /// Records a heartbeat reply from `from`. A reply that matches no outstanding heartbeat counts
    /// only as traffic.
    pub fn handle_answer(&mut self, now: Instant, from: &UniqueAddress, sequence: u64) {
        // A reply to a round before a process pause may have been queued throughout the pause.
        let is_fresh = sequence >= self.resume_round && self.lateness(now).is_none();
        let next_round = self.next_round.filter(|_| is_fresh);
        let now = self.monitor_time(now);
        let Some(peer) = self.peers.get_mut(from) else { return };
        if peer.record_reply(sequence) {
            peer.missed_since = next_round.unwrap_or(peer.missed_since);
            peer.detector.heartbeat(now);
        } else {
            peer.detector.traffic(now);
        }
        if peer.availability_at(now) == Availability::Silent {
            return;
        }
        if !peer.is_assigned {
            self.forget(from);
        } else if peer.reported == Availability::Silent {
            // The report blocks convergence, so withdraw it without waiting for the next round.
            peer.reported = Availability::Available;
            self.findings.insert(from.clone(), Availability::Available);
        }
    }

    /// Records traffic of any kind from `from`.
    pub fn handle_traffic(&mut self, now: Instant, from: &UniqueAddress) {
        let now = self.monitor_time(now);
        if let Some(peer) = self.peers.get_mut(from) {
            peer.detector.traffic(now);
            peer.outstanding = peer.sent - peer.replied;
        }
    }

    /// Returns the longest time for which a now unreachable peer kept sending traffic after it had
    /// stopped replying to heartbeats. Such a peer may have detected the partition this much
    /// earlier than this node did.
    #[must_use]
    pub(super) fn detection_lag(&self) -> Duration {
        let mut rounds = 0;
        for peer in self.peers.values() {
            if peer.reported == Availability::Silent {
                rounds = rounds.max(peer.outstanding);
            }
        }
        // One heartbeat may be in flight even on a healthy link.
        self.settings.interval.saturating_mul(rounds.saturating_sub(1).try_into().unwrap_or(0))
    }

    /// Returns the next heartbeat or reply to send. Only the latest heartbeat and the latest reply
    /// are kept for each peer.
    pub fn poll_signal(&mut self) -> Option<Signal> {
        if let Some((to, sequence)) = pop_first(&mut self.pending_replies) {
            return Some(Signal::Answer { to, sequence });
        }
        pop_first(&mut self.pending_beats).map(|(to, sequence)| Signal::Beat { to, sequence })
    }

    /// Returns the next finding. Only the latest finding is kept for each peer.
    pub fn poll_finding(&mut self) -> Option<Finding> {
        if let Some(silent_for) = self.pending_pause.take() {
            return Some(Finding::Starved { silent_for });
        }
        pop_first(&mut self.findings).map(|(peer, availability)| match availability {
            Availability::Silent => Finding::Unreachable(peer),
            Availability::Available => Finding::Reachable(peer),
        })
    }

    /// Returns the sequence number of the latest round.
    pub(crate) fn round(&self) -> u64 {
        self.sequence
    }

    /// Returns whether `peer` has replied to `round` or a later round, or `None` if the peer is not
    /// monitored.
    pub(crate) fn has_replied(&self, peer: &UniqueAddress, round: u64) -> Option<bool> {
        let peer = self.peers.get(peer)?;
        Some(peer.has_replied && peer.replied >= round)
    }

    /// Returns whether a process pause has ever been detected.
    pub(crate) fn was_paused(&self) -> bool {
        self.resume_round > 0
    }

    /// Returns the time since which a monitored peer may have received nothing from this node, if
    /// the peer has not replied since the latest process pause. The peer's detector does not count
    /// the pause as silence.
    pub(crate) fn missed_since_pause(&self, peer: &UniqueAddress) -> Option<Instant> {
        let peer = self.peers.get(peer)?;
        (peer.replied < self.resume_round).then_some(peer.missed_since)
    }

    /// Returns when the next round is due, or `None` while no peer is monitored.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next_round
    }

    /// Returns the monitored peers, each with its suspicion level at `now`.
    pub fn suspicions(&self, now: Instant) -> impl Iterator<Item = (&UniqueAddress, f64)> {
        let now = self.monitor_time(now);
        self.peers.iter().map(move |(address, peer)| (address, peer.detector.suspicion(now)))
    }

    /// Returns the peers that have replied to this node's heartbeats and are still considered
    /// available.
    pub fn heard(&self, now: Instant) -> impl Iterator<Item = &UniqueAddress> {
        let now = self.monitor_time(now);
        let is_heard =
            move |peer: &MonitoredPeer| peer.has_replied && peer.detector.is_available(now);
        self.peers.iter().filter(move |(_, peer)| is_heard(peer)).map(|(address, _)| address)
    }

    fn forget_removed(&mut self, is_member: impl Fn(&UniqueAddress) -> bool) {
        self.peers.retain(|peer, _| is_member(peer));
        self.pending_beats.retain(|peer, _| is_member(peer));
        // The reachability table drops the rows of removed members without a finding.
        self.findings.retain(|peer, _| is_member(peer));
    }

    fn release_unassigned(&mut self, now: Instant, assigned: &BTreeSet<UniqueAddress>) {
        let now = self.monitor_time(now);
        let mut released = Vec::new();
        for (address, peer) in &mut self.peers {
            peer.is_assigned = assigned.contains(address);
            if !peer.is_assigned && peer.detector.is_available(now) {
                released.push(address.clone());
            }
        }
        for address in &released {
            self.forget(address);
        }
    }

    /// Stops monitoring a peer, and withdraws any unreachability report about the peer.
    fn forget(&mut self, address: &UniqueAddress) {
        self.pending_beats.remove(address);
        let Some(peer) = self.peers.remove(address) else { return };
        if peer.reported == Availability::Silent {
            self.findings.insert(address.clone(), Availability::Available);
        }
    }

    /// Starts the rounds when there is a peer to monitor, and stops them when there is none.
    fn schedule(&mut self, now: Instant) {
        if self.peers.is_empty() {
            self.last_round = None;
            self.next_round = None;
        } else if self.next_round.is_none() {
            self.next_round = Some(now);
        }
    }

    /// Returns the time since the previous round if it exceeds twice the interval. Such a gap
    /// indicates a process pause, after which the silence of peers proves nothing.
    pub(crate) fn lateness(&self, now: Instant) -> Option<Duration> {
        let silent_for = now.saturating_duration_since(self.last_round?);
        Some(silent_for).filter(|silent| *silent > self.settings.interval.saturating_mul(2))
    }

    fn monitor_time(&self, now: Instant) -> Instant {
        self.clock.at(now, self.settings.interval)
    }

    fn update_availability(&mut self, now: Instant) {
        let now = self.monitor_time(now);
        for (address, peer) in &mut self.peers {
            let availability = peer.availability_at(now);
            if availability != peer.reported {
                peer.reported = availability;
                self.findings.insert(address.clone(), availability);
            }
        }
    }

    /// Sends a heartbeat to every available peer, and to a rotating subset of the unreachable
    /// peers.
    ///
    /// On an overloaded machine, all nodes may consider each other unreachable, and sending
    /// heartbeats to all of them would prolong the overload.
    fn send_beats(&mut self, now: Instant) {
        let now = self.monitor_time(now);
        self.sequence = self.sequence.saturating_add(1);
        let is_silent = |peer: &MonitoredPeer| peer.reported == Availability::Silent;
        let silent = self.peers.values().filter(|peer| is_silent(peer)).count();
        let batch_size = self.settings.monitored.get().saturating_mul(2);
        let rounds = silent.div_ceil(batch_size).max(1) as u64;
        let mut slot = self.sequence;
        for (address, peer) in &mut self.peers {
            slot += u64::from(is_silent(peer));
            if is_silent(peer) && slot % rounds != 0 {
                continue;
            }
            peer.record_beat(now, self.sequence, self.settings.first_answer_within);
            self.pending_beats.insert(address.clone(), self.sequence);
        }
    }
}

fn pop_first<T>(pending: &mut LiteMap<UniqueAddress, T>) -> Option<(UniqueAddress, T)> {
    let (peer, _) = pending.first()?;
    let peer = peer.clone();
    pending.remove(&peer).map(|value| (peer, value))
}

/// A clock that excludes process pauses. The clock advances for one interval after each round, and
/// then stops until the next round.
#[derive(Debug, Default)]
struct MonitorClock {
    last_round: Option<RoundTime>,
}

/// The time of a heartbeat round on both clocks.
#[derive(Debug, Clone, Copy)]
struct RoundTime {
    real_time: Instant,
    clock_time: Instant,
}

impl MonitorClock {
    fn handle_round(&mut self, now: Instant, interval: Duration) {
        self.last_round = Some(RoundTime { real_time: now, clock_time: self.at(now, interval) });
    }

    /// Converts the real time `now` to this clock's time.
    fn at(&self, now: Instant, interval: Duration) -> Instant {
        let Some(RoundTime { real_time, clock_time }) = self.last_round else { return now };
        let elapsed = now.saturating_duration_since(real_time).min(interval);
        let rewind = real_time.saturating_duration_since(now);
        clock_time.checked_add(elapsed).and_then(|time| time.checked_sub(rewind)).unwrap_or(now)
    }
}

/// A peer that this node monitors.
#[derive(Debug)]
struct MonitoredPeer {
    detector: Box<dyn FailureDetector>,
    /// Whether the peer is assigned to this node. An unassigned peer is kept until it replies.
    is_assigned: bool,
    /// The availability last reported for the peer.
    reported: Availability,
    /// The sequence number of the latest heartbeat sent.
    sent: u64,
    /// The sequence number of the latest heartbeat answered. Later heartbeats are outstanding.
    replied: u64,
    /// The number of unanswered heartbeats when traffic from the peer last arrived.
    outstanding: u64,
    /// Whether the peer has replied to any heartbeat.
    has_replied: bool,
    /// The real time at which the round after the peer's latest reply was due, or at which
    /// monitoring began.
    missed_since: Instant,
    /// When the first heartbeat was sent.
    first_sent: Option<Instant>,
}

/// A peer's availability according to this node's detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Availability {
    Available,
    Silent,
}

impl MonitoredPeer {
    /// Starts monitoring after round `sequence`, so that replies from an earlier period of
    /// monitoring count only as traffic.
    fn new(detector: Box<dyn FailureDetector>, sequence: u64, now: Instant) -> Self {
        Self {
            detector,
            is_assigned: true,
            reported: Availability::Available,
            sent: sequence,
            replied: sequence,
            outstanding: 0,
            has_replied: false,
            missed_since: now,
            first_sent: None,
        }
    }

    fn availability_at(&self, now: Instant) -> Availability {
        if self.detector.is_available(now) { Availability::Available } else { Availability::Silent }
    }

    /// Records a reply, and returns whether `sequence` matches an outstanding heartbeat. A
    /// duplicate reply does not match.
    fn record_reply(&mut self, sequence: u64) -> bool {
        let is_new = sequence > self.replied && sequence <= self.sent;
        if is_new {
            (self.replied, self.outstanding) = (sequence, 0);
            self.has_replied = true;
        }
        is_new
    }

    /// Records a sent heartbeat.
    ///
    /// If the peer's first reply is overdue, a synthetic heartbeat starts the detector. A peer that
    /// never replies is thus detected in the same way as a peer that stops replying.
    fn record_beat(&mut self, now: Instant, sequence: u64, first_reply_timeout: Duration) {
        self.sent = sequence;
        let first_sent = *self.first_sent.get_or_insert(now);
        let waited = now.saturating_duration_since(first_sent);
        let is_first = first_sent == now;
        if !is_first && waited >= first_reply_timeout && !self.detector.is_monitoring() {
            self.detector.heartbeat(now);
        }
    }
}

/// The minimum interval between rounds. Shorter intervals would only add load.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// The maximum number of pending replies. The limit exceeds the number of peers that monitor a
/// single node in any cluster.
const MAX_PENDING_REPLIES: usize = 1_024;

#[cfg(test)]
mod tests;
