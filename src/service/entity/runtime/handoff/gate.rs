//! Shard gate: decides whether entities may start turns while their shard is being handed off.
//!
//! A shard can move only at a moment when none of its entities is in a turn. The gate creates such
//! a moment by holding back new turns. If a turn is slow, the gate temporarily admits turns again,
//! so that one long handler does not block the other entities.
//!
//! ```text
//!                 ┌─ timeout ────▶ Yielding ─ the slow turns have ended ─┐
//!                 │                                                      │
//!  Open ──▶ Pausing ◀────────────────────────────────────────────────────┘
//!                 └─ no turn runs ─▶ Paused ─▶ Closing or Draining ─▶ Closed
//! ```
//!
//! Each pause may last twice as long as the previous attempt took, so a shard whose entities all
//! have slow turns is paused on the second attempt. A cancelled handoff reopens the gate from any
//! phase.

use std::time::{Duration, Instant};

/// Counts the running turns of a shard, and admits new turns.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    phase: Phase,
    running: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Open,
    /// No turn starts until the running turns have ended or the pause times out.
    Pausing { since: Instant, until: Instant },
    /// Turns start again, until the `slow` turns that began before `resumed` have ended.
    Yielding { since: Instant, resumed: Instant, slow: usize },
    /// No turn runs. Messages that were already sent are still queued.
    Paused,
    /// Entities drain their queues, because the queues cannot be transferred.
    Draining,
    /// No turn starts, and actors that cannot move are stopped.
    Closing { since: Instant },
    /// The shard accepts no messages, and may already be open on its next owner.
    Closed,
}

/// The step of a handoff for which a caller waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Paused,
    Closed,
}

/// The handling of the queued messages of a closing shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Queues {
    /// The messages are transferred to the next owner.
    Move,
    /// The messages are handled on this node first.
    Drain,
}

/// The result of [`Gate::poll`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Poll {
    Reached,
    /// Poll again when a turn ends, or at this time.
    Wait(Option<Instant>),
    /// Turns are admitted again, so wake the waiting entities.
    Resume,
    /// Cancel the running turns.
    Cancel,
    /// The shard is no longer advancing towards the requested stage.
    Abandoned,
}

impl Gate {
    pub(crate) fn admits_turns(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::Yielding { .. } | Phase::Draining)
    }

    /// Returns whether timers and stored messages may start turns. They never delay a closing
    /// shard.
    pub(crate) fn admits_wakeups(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::Yielding { .. })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.phase == Phase::Draining
    }

    pub(crate) fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Draining | Phase::Closing { .. })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    pub(crate) fn running(&self) -> usize {
        self.running
    }

    /// Returns whether the end of a turn may have advanced a handoff.
    pub(crate) fn needs_poll(&self) -> bool {
        match self.phase {
            Phase::Pausing { .. } => true,
            Phase::Draining | Phase::Closing { .. } => self.running == 0,
            Phase::Open | Phase::Yielding { .. } | Phase::Paused | Phase::Closed => false,
        }
    }

    pub(crate) fn turn_began(&mut self) {
        self.running += 1;
    }

    pub(crate) fn turn_ended(&mut self, began: Instant, now: Instant) {
        self.running -= 1;
        let Phase::Yielding { since, resumed, slow } = &mut self.phase else { return };
        *slow = slow.saturating_sub(usize::from(began < *resumed)).min(self.running);
        // Pause right here, before this entity can start another slow turn.
        if *slow == 0 {
            let timeout = 2 * now.saturating_duration_since(*since);
            self.phase = Phase::Pausing { since: now, until: now + timeout };
        }
    }

    pub(crate) fn reopen(&mut self) {
        self.phase = Phase::Open;
    }

    pub(crate) fn pause(&mut self, now: Instant) {
        self.phase = Phase::Pausing { since: now, until: now + FIRST_PAUSE };
    }

    pub(crate) fn close(&mut self, queues: Queues, now: Instant) {
        self.phase = match queues {
            Queues::Move => Phase::Closing { since: now },
            Queues::Drain => Phase::Draining,
        };
    }

    /// Advances towards `stage`. `has_work` states whether queues must still be drained, or actors
    /// stopped, before the shard is closed.
    pub(crate) fn poll(&mut self, stage: Stage, now: Instant, has_work: bool) -> Poll {
        let is_idle = self.running == 0;
        match (stage, self.phase) {
            (Stage::Paused, Phase::Pausing { .. }) if is_idle => {
                self.phase = Phase::Paused;
                Poll::Reached
            }
            (Stage::Paused, Phase::Pausing { until, .. }) if now < until => Poll::Wait(Some(until)),
            (Stage::Paused, Phase::Pausing { since, .. }) => {
                self.phase = Phase::Yielding { since, resumed: now, slow: self.running };
                Poll::Resume
            }
            (Stage::Closed, Phase::Draining | Phase::Closing { .. }) if is_idle && !has_work => {
                self.phase = Phase::Closed;
                Poll::Reached
            }
            (Stage::Paused, Phase::Yielding { .. })
            | (Stage::Closed, Phase::Draining | Phase::Closing { .. }) => Poll::Wait(None),
            _ => Poll::Abandoned,
        }
    }

    /// Stops admitting turns for an urgent handoff. Returns the next action if turns are still
    /// running; otherwise, [`poll`](Self::poll) decides.
    pub(crate) fn expedite(&mut self, now: Instant) -> Option<Poll> {
        match self.phase {
            Phase::Yielding { .. } => self.pause(now),
            Phase::Draining => self.close(Queues::Move, now),
            _ => {}
        }
        let (Phase::Pausing { since, .. } | Phase::Closing { since }) = self.phase else {
            return None;
        };
        let deadline = since + CANCEL_AFTER;
        let poll = if now < deadline { Poll::Wait(Some(deadline)) } else { Poll::Cancel };
        (self.running > 0).then_some(poll)
    }
}

/// How long the first pause waits for running turns. New messages to the shard's other entities are
/// delayed equally long.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// How long an urgent handoff waits for running turns, so that turns of normal length are not
/// cancelled.
const CANCEL_AFTER: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn slow_turn_ends_pause_and_next_pause_is_longer() {
        let start = Instant::now();
        let mut gate = Gate::default();
        gate.turn_began();
        gate.pause(start);
        assert!(!gate.admits_turns());
        let resumed = start + FIRST_PAUSE;
        assert_eq!(gate.poll(Stage::Paused, start, false), Poll::Wait(Some(resumed)));
        assert_eq!(gate.poll(Stage::Paused, resumed, false), Poll::Resume);

        gate.turn_began();
        gate.turn_ended(resumed, resumed);
        assert!(gate.admits_turns(), "a short turn is not the slow one");
        gate.turn_began();
        gate.turn_ended(start, start + SECOND);
        assert!(!gate.admits_turns());
        let poll = gate.poll(Stage::Paused, start + SECOND, false);
        assert_eq!(poll, Poll::Wait(Some(start + 3 * SECOND)));
        gate.turn_ended(resumed, start + 2 * SECOND);
        assert_eq!(gate.poll(Stage::Paused, start + 2 * SECOND, false), Poll::Reached);
    }

    #[test]
    fn urgent_handoff_cancels_turns_after_grace_period() {
        let start = Instant::now();
        let mut gate = Gate::default();
        gate.turn_began();
        assert_eq!(gate.expedite(start), None, "an open shard is not moving");
        gate.close(Queues::Drain, start);
        assert_eq!(gate.expedite(start), Some(Poll::Wait(Some(start + CANCEL_AFTER))));
        assert!(!gate.admits_turns());
        assert_eq!(gate.expedite(start + CANCEL_AFTER), Some(Poll::Cancel));
        gate.turn_ended(start, start + SECOND);
        assert_eq!(gate.expedite(start + SECOND), None);
        assert_eq!(gate.poll(Stage::Closed, start + SECOND, false), Poll::Reached);
    }
}
