//! Heartbeats: whom this node monitors, and which of them have fallen silent.
//!
//! A machine without IO and clock. It keeps one [`FailureDetector`] for each peer it monitors. Its
//! findings go to this node only, which writes them into the reachability table.
//!
//! ```text
//!  handle_members ─▶ ┌────────────┐ ─▶ poll_signal:  Beat to a monitored peer, Answer to a peer that asked
//!  handle_timeout ─▶ │ Heartbeats │ ─▶ poll_finding: Unreachable, Reachable, Starved
//!  handle_beat    ─▶ │            │ ─▶ poll_timeout: when the next round is due
//!  handle_answer  ─▶ └────────────┘
//!  handle_traffic ─▶
//!
//!  this node              peer            one round each interval
//!     │ ── Beat{sequence} ──▶ │
//!     │ ◀─ Answer{sequence} ─ │           feeds the detector; so does other traffic, if the round has begun
//! ```
//!
//! # Who monitors whom
//! All members stand on a ring (consistent hashing), in an order that every node computes alike.
//! Each monitors the next ones clockwise until enough reachable ones are found; see
//! [`monitored_by`]. A peer that leaves that set is forgotten if it is available, and else kept
//! until it answers or is removed, because only its accuser can take an accusation back.
//!
//! Members of other data centres are on no ring: [`Elsewhere`] names those that this node monitors
//! beside it.
//!
//! Of many silent peers only twice as many as are to be reachable get a heartbeat in one round,
//! each in its turn.
//!
//! # A stalled process accuses nobody
//! A round that comes late says that this process, not its peers, was silent. So silence is
//! measured by a clock that stands still while a round is overdue: a peer has as many rounds to
//! answer on an overloaded machine as on an idle one. After a round that is later than twice the
//! interval no peer is accused until one full round has passed: heartbeats sent, an interval to
//! answer, and the next round on time.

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

/// A heartbeat or an answer to be sent, on the control lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Signal {
    /// Ask `to` for a sign of life.
    Beat {
        /// The monitored peer.
        to: UniqueAddress,
        /// Number that the answer has to carry; it grows with each round.
        sequence: u64,
    },
    /// Answer the heartbeat of `to`.
    Answer {
        /// The peer that monitors this node.
        to: UniqueAddress,
        /// The number its heartbeat carried.
        sequence: u64,
    },
}

/// A finding of this node about a peer or itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The peer has been silent for too long.
    Unreachable(UniqueAddress),
    /// The peer that was accused is heard again, or is no longer for this node to judge.
    Reachable(UniqueAddress),
    /// This process was held up; what it believed before is stale, and it accuses nobody for one
    /// round.
    Starved {
        /// Time since the round before, more than twice the interval.
        silent_for: Duration,
    },
}

/// The members of other data centres.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Elsewhere {
    /// All of them: one that was accused is monitored until it answers or is none any more.
    pub members: BTreeSet<UniqueAddress>,
    /// Those that this node is to monitor.
    pub monitored: BTreeSet<UniqueAddress>,
}

/// The monitor of the members that the ring assigns to this node, and of some elsewhere.
///
/// Bounded by the members: one detector per monitored peer, one waiting signal and one waiting
/// finding per peer.
#[derive(Debug)]
pub struct Heartbeats {
    self_node: UniqueAddress,
    settings: HeartbeatSettings,
    /// What each peer's detector is made from.
    detector: Box<dyn FailureDetector>,
    ring: Ring,
    peers: LiteMap<UniqueAddress, MonitoredPeer>,
    /// Number of the latest round.
    sequence: u64,
    /// When the latest round was; none before the first and while there is nobody to monitor.
    last_round: Option<Instant>,
    clock: MonitorClock,
    next_round: Option<Instant>,
    pending_beats: LiteMap<UniqueAddress, u64>,
    pending_replies: LiteMap<UniqueAddress, u64>,
    findings: LiteMap<UniqueAddress, Availability>,
    pending_pause: Option<Duration>,
    /// The first round after this process has last stood still.
    resume_round: u64,
}

impl Heartbeats {
    /// Makes a machine for the node `self_node`; each peer gets a fresh copy of `detector`.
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

    /// Takes the present members, and which of them anybody says are unreachable, and monitors
    /// those assigned by them.
    pub fn handle_members(
        &mut self,
        now: Instant,
        members: &BTreeSet<UniqueAddress>,
        unreachable: &BTreeSet<UniqueAddress>,
    ) {
        self.handle_data_centres(now, members, unreachable, Elsewhere::default());
    }

    /// Does the same in a cluster of several data centres: `members` are those of the own one.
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

    /// Holds a round if it is due: judges each peer, then sends it a heartbeat.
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

    /// Answers the heartbeat of `from`, which is traffic too.
    pub fn handle_beat(&mut self, now: Instant, from: &UniqueAddress, sequence: u64) {
        self.handle_traffic(now, from);
        // A peer beyond the bound is answered in one of its next rounds.
        if self.pending_replies.len() < MAX_PENDING_REPLIES
            || self.pending_replies.contains_key(from)
        {
            self.pending_replies.insert(from.clone(), sequence);
        }
    }

    /// Notes the answer of `from`; one that answers nothing outstanding is only traffic.
    pub fn handle_answer(&mut self, now: Instant, from: &UniqueAddress, sequence: u64) {
        // An answer from before a standstill may have waited all that time.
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
            // The whole cluster waits for it to be taken back, so not for the next round.
            peer.reported = Availability::Available;
            self.findings.insert(from.clone(), Availability::Available);
        }
    }

    /// Notes that anything at all came from `from`.
    pub fn handle_traffic(&mut self, now: Instant, from: &UniqueAddress) {
        let now = self.monitor_time(now);
        if let Some(peer) = self.peers.get_mut(from) {
            peer.detector.traffic(now);
            peer.outstanding = peer.sent - peer.replied;
        }
    }

    /// Returns for how long peers that are silent by now were still heard while they answered no
    /// more. They may have missed this node that much sooner than it has missed them.
    #[must_use]
    pub(super) fn detection_lag(&self) -> Duration {
        let mut rounds = 0;
        for peer in self.peers.values() {
            if peer.reported == Availability::Silent {
                rounds = rounds.max(peer.outstanding);
            }
        }
        // One heartbeat may always be under way.
        self.settings.interval.saturating_mul(rounds.saturating_sub(1).try_into().unwrap_or(0))
    }

    /// Takes the next heartbeat or answer to send; a newer one to the same peer replaces one that
    /// waits.
    pub fn poll_signal(&mut self) -> Option<Signal> {
        if let Some((to, sequence)) = pop_first(&mut self.pending_replies) {
            return Some(Signal::Answer { to, sequence });
        }
        pop_first(&mut self.pending_beats).map(|(to, sequence)| Signal::Beat { to, sequence })
    }

    /// Takes the next finding; a newer one about the same peer replaces one that waits.
    pub fn poll_finding(&mut self) -> Option<Finding> {
        if let Some(silent_for) = self.pending_pause.take() {
            return Some(Finding::Starved { silent_for });
        }
        pop_first(&mut self.findings).map(|(peer, availability)| match availability {
            Availability::Silent => Finding::Unreachable(peer),
            Availability::Available => Finding::Reachable(peer),
        })
    }

    /// Returns the number of the latest round.
    pub(crate) fn round(&self) -> u64 {
        self.sequence
    }

    /// Returns whether a peer has answered that round, or a later one, if it is monitored.
    pub(crate) fn has_replied(&self, peer: &UniqueAddress, round: u64) -> Option<bool> {
        let peer = self.peers.get(peer)?;
        Some(peer.has_replied && peer.replied >= round)
    }

    /// Returns whether this process has ever stood still.
    pub(crate) fn was_paused(&self) -> bool {
        self.resume_round > 0
    }

    /// Returns since when a monitored peer may have missed this node, if it has not answered since
    /// this process has last stood still. Its detector knows nothing of that time.
    pub(crate) fn missed_since_pause(&self, peer: &UniqueAddress) -> Option<Instant> {
        let peer = self.peers.get(peer)?;
        (peer.replied < self.resume_round).then_some(peer.missed_since)
    }

    /// Returns when the next round is due; none while there is nobody to monitor.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next_round
    }

    /// Returns the peers that heartbeats are sent to, each with the suspicion its detector holds at
    /// `now`.
    pub fn suspicions(&self, now: Instant) -> impl Iterator<Item = (&UniqueAddress, f64)> {
        let now = self.monitor_time(now);
        self.peers.iter().map(move |(address, peer)| (address, peer.detector.suspicion(now)))
    }

    /// Returns the peers that this node itself hears: they answer, and not too long ago.
    pub fn heard(&self, now: Instant) -> impl Iterator<Item = &UniqueAddress> {
        let now = self.monitor_time(now);
        let is_heard =
            move |peer: &MonitoredPeer| peer.has_replied && peer.detector.is_available(now);
        self.peers.iter().filter(move |(_, peer)| is_heard(peer)).map(|(address, _)| address)
    }

    fn forget_removed(&mut self, is_member: impl Fn(&UniqueAddress) -> bool) {
        self.peers.retain(|peer, _| is_member(peer));
        self.pending_beats.retain(|peer, _| is_member(peer));
        // The table drops the rows about a removed member by itself.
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

    /// Stops monitoring a peer, and takes back what was said about it.
    fn forget(&mut self, address: &UniqueAddress) {
        self.pending_beats.remove(address);
        let Some(peer) = self.peers.remove(address) else { return };
        if peer.reported == Availability::Silent {
            self.findings.insert(address.clone(), Availability::Available);
        }
    }

    /// Starts the rounds when there is somebody to monitor, and ends them when there is nobody.
    fn schedule(&mut self, now: Instant) {
        if self.peers.is_empty() {
            self.last_round = None;
            self.next_round = None;
        } else if self.next_round.is_none() {
            self.next_round = Some(now);
        }
    }

    /// Returns the time since the round before if it is so long that nothing may be concluded from
    /// silence.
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

    /// Sends a heartbeat to each peer that is heard, and to some of the silent ones, each in its
    /// turn. On an overloaded machine everybody may find everybody else silent, and asking all of
    /// them would keep it overloaded.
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

/// The time in which this process has kept its rounds: it goes on for an interval after each, and
/// then stands still until the next one.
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

    /// Returns the time by this clock.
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
    /// Whether the ring assigns it; if not, it is kept until it answers.
    is_assigned: bool,
    /// The last finding about it.
    reported: Availability,
    /// The latest heartbeat sent and the latest answered; what lies between may still be answered.
    sent: u64,
    replied: u64,
    /// How many lay between when it was last heard.
    outstanding: u64,
    /// Whether it has answered at all.
    has_replied: bool,
    /// When the round after its last answer was due, or when monitoring began, by the real time.
    missed_since: Instant,
    /// When the first heartbeat was sent.
    first_sent: Option<Instant>,
}

/// What this node finds about a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Availability {
    Available,
    Silent,
}

impl MonitoredPeer {
    /// Begins after `sequence`, so that answers to an earlier time of monitoring count as traffic
    /// only.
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

    /// Returns whether `sequence` answers an outstanding heartbeat; each is answered once.
    fn record_reply(&mut self, sequence: u64) -> bool {
        let is_new = sequence > self.replied && sequence <= self.sent;
        if is_new {
            (self.replied, self.outstanding) = (sequence, 0);
            self.has_replied = true;
        }
        is_new
    }

    /// Notes that a heartbeat is sent. A peer that has let the first answer wait too long counts as
    /// heard now: its detector begins to watch, and a peer that never answers is found like one
    /// that no longer does.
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

/// Least time between two rounds: shorter ones would only make load.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// Answers that may wait at the same time: more peers than any cluster's ring lets monitor one
/// node.
const MAX_PENDING_REPLIES: usize = 1_024;

#[cfg(test)]
mod tests;
