//! Failure detection by a relay: what the relay knows about a single member.
//!
//! A relay dials a seat whose link has ended or that has missed three pulses:
//!
//! | Result of the dial | Likely cause | Eviction |
//! |---|---|---|
//! | Refused, or closed soon | The process has died | At once |
//! | Timeout, or no route | The machine has died or is cut off | After the configured silence |
//! | Accepted | The process is paused or overloaded | After that silence, if a takeover waits for the seat |
//!
//! A seat that accepts the dial, and for which no takeover waits, is left to downing. A refused
//! dial does not prove that the process has died, because a firewall or a dead proxy has the same
//! effect. The successor therefore always waits for the hold.
//!
//! Time is counted in the relay's own rounds, so a pause of the relay is not blamed on the member.

use std::time::{Duration, Instant};

use super::interface::ProbeResult;
use super::pdu::Echo;
use super::value::Cause;
use crate::address::UniqueAddress;

/// A relay's record of a seat, or of a member that is waiting for a seat.
#[derive(Debug)]
pub(super) struct Contact {
    pub(super) node: UniqueAddress,
    /// The member's latest echo in the current epoch.
    pub(super) status: Option<Echo>,
    /// The member's latest clock reading, and the time at which the reading arrived.
    pub(super) reading: Option<(u64, Instant)>,
    /// The number of pulses since the member last answered.
    unanswered: u32,
    /// The time since the member last answered.
    silent_for: Duration,
    /// Whether the member has been silent since a takeover began, which needs its answer.
    is_awaited: bool,
    /// The time since the member last answered or accepted a connection.
    absent_for: Duration,
    /// The result of the latest dial since the member last answered.
    probed: Option<ProbeResult>,
    /// The earliest time of the next dial. `None` while a dial is in progress.
    probe_at: Option<Instant>,
    has_lost_link: bool,
}

impl Contact {
    pub(super) fn new(now: Instant, node: UniqueAddress) -> Self {
        Self {
            node,
            status: None,
            reading: None,
            unanswered: 0,
            silent_for: Duration::ZERO,
            is_awaited: false,
            absent_for: Duration::ZERO,
            probed: None,
            probe_at: Some(now),
            has_lost_link: false,
        }
    }

    pub(super) fn record_round(&mut self, period: Duration, has_takeover: bool) {
        self.is_awaited |= has_takeover;
        self.silent_for = self.silent_for.saturating_add(period);
        self.unanswered = self.unanswered.saturating_add(1);
        self.absent_for = self.absent_for.saturating_add(period);
    }

    pub(super) fn record_answer(&mut self) {
        self.unanswered = 0;
        self.silent_for = Duration::ZERO;
        self.is_awaited = false;
        self.absent_for = Duration::ZERO;
        self.probed = None;
        self.has_lost_link = false;
    }

    pub(super) fn record_link_loss(&mut self, now: Instant) {
        self.has_lost_link = true;
        self.probe_at = self.probe_at.map(|_| now);
    }

    /// Returns whether a dial is due, and if so, records that the dial has begun.
    pub(super) fn begin_probe(&mut self, now: Instant) -> bool {
        let is_silent = self.has_lost_link || self.unanswered > MAX_UNANSWERED;
        is_silent && self.probe_at.take_if(|at| *at <= now).is_some()
    }

    pub(super) fn record_probe(&mut self, result: ProbeResult, next_at: Instant) {
        self.probe_at = Some(next_at);
        if !self.has_lost_link && self.unanswered <= MAX_UNANSWERED {
            // The member has answered during the dial.
            return;
        }
        self.probed = Some(result);
        if result == ProbeResult::Accepted {
            self.absent_for = Duration::ZERO;
        }
    }

    /// Returns whether the member is answering pulses.
    pub(super) fn is_responsive(&self) -> bool {
        self.unanswered <= MAX_UNANSWERED && self.probed != Some(ProbeResult::Refused)
    }

    /// Returns whether the member is answering pulses over a link that still exists.
    pub(super) fn is_linked(&self) -> bool {
        self.is_responsive() && !self.has_lost_link
    }

    /// Returns whether this relay would agree to the member's eviction.
    pub(super) fn is_missed(&self) -> bool {
        !self.is_responsive() && (self.probed != Some(ProbeResult::Accepted) || self.is_awaited)
    }

    /// Returns the reason for which this relay would evict the member, if any.
    pub(super) fn verdict(&self, silence: Duration) -> Option<Cause> {
        match self.probed? {
            ProbeResult::Refused => Some(Cause::Refusing),
            ProbeResult::Unreachable if self.absent_for > silence => Some(Cause::Silent),
            _ if self.is_awaited && self.silent_for > silence => Some(Cause::Silent),
            ProbeResult::Unreachable | ProbeResult::Accepted => None,
        }
    }
}

/// The number of unanswered pulses that is tolerated without a dial.
const MAX_UNANSWERED: u32 = 3;
