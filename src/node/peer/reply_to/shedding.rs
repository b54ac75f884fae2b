//! Load shedding: an overloaded queue refuses asks early, so that it answers the others in time.
//!
//! Without shedding, such a queue grows until each ask starts just before its deadline. The actor
//! then does all the work, and every caller times out.
//!
//! ```text
//! Calm ── an ask ends late ──▶ Watching ── most asks end late for a period ──▶ Shedding
//!   ▲                                                                             │
//!   └────────── the queue is empty, or nothing is refused for a period ───────────┘
//! ```
//!
//! The *period* is the longest timeout that was missed, and at least a second. The asks behind a
//! single stall expire within that time. A slow handler may answer late for longer while its queue
//! shrinks, so shedding also requires that the waiting time has not fallen over the period. A queue
//! that recovers slowly would otherwise refuse asks that it can answer.
//!
//! An ask that has waited for a quarter of its timeout reports to its queue when its reply handle
//! is dropped. The queue thus learns of late answers even with group commit or concurrent handlers,
//! and other asks cost only a comparison.
//!
//! An ask is spared if its timeout exceeds the longest missed timeout by an eighth. If that ask is
//! late too, its timeout becomes the longest. A shed ask fails with `MailboxFull`, because every
//! release reads that reason as "did not run".

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Deadline, ReplyTo};
use crate::node::clock::now;

/// The shedding state of one queue. It allocates nothing until an ask has waited for long.
#[derive(Debug, Default)]
pub(crate) struct Shedding(Option<Arc<Mutex<Phase>>>);

/// The decision about an ask at the front of its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Run,
    /// The caller has stopped waiting.
    Skip,
    /// The ask must fail with `MailboxFull`.
    Shed,
}

/// Reports to its queue when an ask has ended, however the ask is answered.
#[derive(Debug)]
pub(super) struct Witness {
    phase: Arc<Mutex<Phase>>,
    deadline: Deadline,
    /// The time that was left when the ask reached the front of the queue.
    slack: Duration,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Calm,
    /// `balance` is the number of asks that have ended late, less the number of the other asks.
    /// `slacks` is the least [slack](Witness::slack) of the late asks in each half of the period.
    Watching { since: Instant, missed: Duration, balance: i64, slacks: [Duration; 2] },
    /// `missed` is the longest timeout that an ask has missed.
    Shedding { refused_at: Instant, missed: Duration },
}

impl Shedding {
    /// Returns whether [`judge`](Self::judge) can be left out, because the ask runs anyway.
    // If inlined, the clock and its arithmetic would keep the check for a tell from being inlined.
    #[inline(never)]
    pub(crate) fn is_clear_for(&self, ask: &ReplyTo) -> bool {
        let is_fresh = |deadline: Deadline| !deadline.has_waited_long(now());
        self.0.is_none() && !ask.0.caller.has_cancelled() && ask.0.deadline.is_none_or(is_fresh)
    }

    /// Decides about an ask that is about to start. `is_enabled` is the node's setting.
    #[cold]
    pub(crate) fn judge(&mut self, ask: &mut ReplyTo, is_enabled: bool) -> Verdict {
        let verdict = if ask.is_cancelled() { Verdict::Skip } else { Verdict::Run };
        let Some(deadline) = ask.0.deadline.filter(|_| is_enabled) else { return verdict };
        let now = now();
        if !deadline.has_waited_long(now) {
            if let Some(phase) = &self.0 {
                phase.lock().record_in_time(now);
            }
            return verdict;
        }
        let phase = self.0.get_or_insert_default();
        if verdict == Verdict::Run && phase.lock().try_shed(now, deadline.timeout) {
            return Verdict::Shed;
        }
        let slack = match verdict {
            Verdict::Run => deadline.at.saturating_duration_since(now),
            Verdict::Skip | Verdict::Shed => Duration::ZERO,
        };
        let witness = || Box::new(Witness { phase: Arc::clone(phase), deadline, slack });
        ask.0.witness.get_or_insert_with(witness);
        verdict
    }

    /// Records that the queue is empty.
    #[inline]
    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }
}

impl Phase {
    fn record_in_time(&mut self, now: Instant) {
        match self {
            Self::Watching { balance, .. } => *balance -= 1,
            Self::Shedding { refused_at, missed } if now >= *refused_at + period(*missed) => {
                *self = Self::Calm;
            }
            Self::Calm | Self::Shedding { .. } => {}
        }
    }

    fn record_late(&mut self, now: Instant, timeout: Duration, slack: Duration) {
        let slacks = [slack, Duration::MAX];
        let restarted = Self::Watching { since: now, missed: timeout, balance: 1, slacks };
        *self = match *self {
            Self::Calm => restarted,
            Self::Watching { since, missed, balance, slacks: [mut earlier, mut later] } => {
                let (missed, balance) = (missed.max(timeout), balance + 1);
                let least =
                    if now < since + period(missed) / 2 { &mut earlier } else { &mut later };
                *least = slack.min(*least);
                if now < since + period(missed) {
                    Self::Watching { since, missed, balance, slacks: [earlier, later] }
                } else if balance > 0 && later <= earlier {
                    Self::Shedding { refused_at: now, missed }
                } else {
                    restarted
                }
            }
            Self::Shedding { refused_at, missed } => {
                Self::Shedding { refused_at, missed: missed.max(timeout) }
            }
        };
    }

    /// Returns whether an ask that has waited for long is refused. An ask with a longer timeout
    /// than those that were missed is spared, because it may still be answered in time.
    fn try_shed(&mut self, now: Instant, timeout: Duration) -> bool {
        let Self::Shedding { refused_at, missed } = self else { return false };
        // A retry or a forwarded ask has only the rest of its caller's timeout.
        let is_shed = timeout <= *missed + *missed / 8;
        if is_shed {
            *refused_at = now;
        }
        is_shed
    }
}

impl Deadline {
    /// Returns whether a quarter of the timeout has passed.
    #[inline]
    fn has_waited_long(self, now: Instant) -> bool {
        self.at.saturating_duration_since(now) <= self.timeout - self.timeout / 4
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let Deadline { timeout, at } = self.deadline;
        let now = now();
        // The caller's timer has started earlier, and the reply has yet to travel.
        let transit = Duration::from_millis(1) + (timeout / 64).min(MAX_TRANSIT);
        if now + transit >= at {
            self.phase.lock().record_late(now, timeout, self.slack);
        } else {
            self.phase.lock().record_in_time(now);
        }
    }
}

fn period(missed: Duration) -> Duration {
    missed.max(Duration::from_secs(1))
}

/// The longest round trip that is assumed between a caller and the queue.
const MAX_TRANSIT: Duration = Duration::from_millis(20);
