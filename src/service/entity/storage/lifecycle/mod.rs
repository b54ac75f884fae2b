//! The life of a stored message. This is a state machine without I/O: the runtime reports events,
//! and stores the resulting status.
//!
//! ```text
//!            ┌──────────── an orderly stop ─────────────┐
//!            ▼                                          │
//!  ┌─▶ Due or Failed ───────── a host begins ───────▶ Running ── success ──▶ Removed
//!  │         ▲                                        │  │ ▲
//!  │         └─────────── a failed attempt ───────────┘  ▼ │ the next host begins
//!  │                                           a crash: Suspected
//!  └── an operator ── Parked ◀── too many attempts or crashes
//! ```
//!
//! A cancellation removes a message in any state. A recurring reminder is never removed by a
//! success or parked by failures, and moves to a later occurrence instead.
//!
//! - **Order.** An entity's messages are attempted in the order of their times; see [`Lineup`].
//! - **Attempts.** A failure counts if repeating the message could repeat the failure: the entity
//!   cannot start, the message cannot be decoded, the handler fails, or the store refuses the
//!   commit. An outage or a handoff is not an event at all. A recurring reminder is the exception:
//!   its exhausted occurrence would be skipped instead of parked, so only the failures of its
//!   handler count, and the occurrence waits for as long as the handler cannot run. A task's
//!   failure is also excused if the task has [chosen its delay](ChosenDelays).
//! - **Crashes.** A handler that crashes its process leaves no trace. A host therefore *marks* a
//!   message that an earlier host may have begun, by counting a takeover in the row. An outcome
//!   clears the count, and an orderly stop withdraws the mark, so only crashes accumulate.

use std::collections::VecDeque;
use std::time::Duration;

use super::delays::{ChosenDelays, chosen_ms};
use super::request::former_post_id;
use crate::backoff::Backoff;
use crate::store::pending::{DueRows, IMMEDIATE, PARKED, PendingRow, RowStatus, TRIAL_TAKEOVERS};
use crate::time::{CLOCK_TOLERANCE_MS, Recurrence};

/// A stored message, as one host sees it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Life<'a> {
    pub(crate) status: &'a RowStatus,
    /// `None` for a message that is delivered once, or whose schedule cannot be parsed.
    pub(crate) recurrence: Option<&'a Recurrence>,
    /// Whether the last takeover in `status` is this host's own mark.
    pub(crate) is_marked_here: bool,
}

/// The state of a message whose row exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Waits for its first attempt.
    Due,
    /// Waits for a retry.
    Failed,
    /// Marked by this host.
    Running,
    /// Marked by a host that has stopped without an explanation.
    Suspected,
    Parked,
}

/// What has to happen before the handler of a due message may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Run,
    /// Mark the message together with the entity's other messages.
    MarkWithBatch,
    /// Mark the message immediately before its handler runs, and commit its outcome at once.
    MarkAlone,
    /// Like `MarkAlone`, but while no other isolated message runs. An entity that waits for the
    /// isolation keeps serving its mailbox.
    Isolate,
    /// Do not run the handler, and apply [`Event::TooManyCrashes`].
    GiveUp,
}

/// Something that happens to a message.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Event<'a> {
    /// This host is about to run the handler.
    Mark,
    /// This host gives up the message's shard in an orderly way.
    Release,
    Success,
    /// An attempt has failed. `random` spreads the retries.
    Failure {
        error: &'a str,
        kind: FailureKind,
        max_attempts: u32,
        backoff: &'a Backoff,
        random: u64,
    },
    TooManyCrashes,
    /// The message is a schedule that no host declares, or an operator discards it.
    Cancel,
    /// An operator retries the message.
    Retry,
    /// The clock may have been ahead when the due time was computed.
    ClockCorrected {
        backoff: &'a Backoff,
    },
}

/// How far a failed attempt has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The entity cannot start, or the message cannot be decoded.
    BeforeHandler,
    /// The handler or its commit has failed.
    Handler,
    /// The handler of a task has failed, and has named the delay of the retry.
    Delayed(Duration),
    /// A task has given up, or has returned an output that cannot be stored. Another attempt would
    /// only repeat the task's external effect.
    Permanent,
}

/// The result of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Transition {
    Unchanged,
    Removed,
    Updated(RowStatus),
    /// The message has been parked, or an occurrence has been skipped. This is a dead letter.
    Exhausted(RowStatus),
}

impl Life<'_> {
    fn state(&self) -> State {
        match self.status {
            RowStatus { due: PARKED, .. } => State::Parked,
            RowStatus { takeovers: 1.., .. } if self.is_marked_here => State::Running,
            RowStatus { takeovers: 1.., .. } => State::Suspected,
            RowStatus { attempts: 1.., .. } => State::Failed,
            RowStatus { .. } => State::Due,
        }
    }

    /// Decides how to run a due message in a shard that this host has opened at `opened_at`.
    ///
    /// The precautions grow with each crash, because most marked messages are bystanders.
    ///
    /// Without the precautions, a message that crashes its process would crash one host after
    /// another.
    pub(crate) fn admission(&self, opened_at: u64) -> Admission {
        let crashes = self.status.takeovers.saturating_sub(self.is_marked_here.into());
        match (self.state(), crashes) {
            (State::Due | State::Failed, _) if due_since(self.status) < opened_at => {
                Admission::MarkWithBatch
            }
            (_, 0) => Admission::Run,
            (_, 1) => Admission::MarkAlone,
            (_, TRIAL_TAKEOVERS) => Admission::Isolate,
            _ => Admission::GiveUp,
        }
    }

    /// Returns the effect of an event at the time `now`.
    pub(crate) fn after(&self, event: Event<'_>, now: u64) -> Transition {
        let status = self.status;
        let with_takeovers = |takeovers| RowStatus { takeovers, ..status.clone() };
        match (self.state(), event) {
            (_, Event::Cancel) => Transition::Removed,
            (State::Parked, Event::Retry) => {
                let error = status.error.clone();
                Transition::Updated(RowStatus { error, ..timed(status.scheduled) })
            }
            (State::Parked, _) | (_, Event::Retry) | (State::Running, Event::Mark) => {
                Transition::Unchanged
            }
            (_, Event::Mark) => Transition::Updated(with_takeovers(status.takeovers + 1)),
            (State::Running, Event::Release) => {
                Transition::Updated(with_takeovers(status.takeovers - 1))
            }
            (_, Event::Release) => Transition::Unchanged,
            (_, Event::Success) => self.next(now).map_or(Transition::Removed, Transition::Updated),
            (_, Event::Failure { error, kind, backoff, random, .. }) if self.waits_after(kind) => {
                // Without a count of attempts, the time so far makes the delay double.
                let waited = now.saturating_sub(status.scheduled);
                let delay = waited.min(longest_delay(backoff)).max(ms(backoff.delay_after(0)));
                let failed = self.failed(jittered(now, delay, random), error);
                Transition::Updated(RowStatus { attempts: status.attempts, ..failed })
            }
            (_, Event::Failure { error, kind, max_attempts, .. })
                if kind == FailureKind::Permanent || self.used_after(kind) >= max_attempts =>
            {
                Transition::Exhausted(self.next(now).unwrap_or_else(|| self.failed(PARKED, error)))
            }
            (_, Event::Failure { error, kind: kind @ FailureKind::Delayed(delay), .. }) => {
                let due = now + chosen_ms(delay);
                let failed = self.failed_with(due, error, self.delays_after(kind));
                Transition::Updated(RowStatus { scheduled: due, ..failed })
            }
            (_, Event::Failure { error, kind, backoff, random, .. }) => {
                let delay = ms(backoff.delay_after(self.used_after(kind).saturating_sub(1)));
                Transition::Updated(self.failed(jittered(now, delay, random), error))
            }
            (_, Event::TooManyCrashes) => Transition::Exhausted(self.after_crashes(now)),
            (_, Event::ClockCorrected { backoff }) => {
                self.pulled_back(now, backoff).map_or(Transition::Unchanged, Transition::Updated)
            }
        }
    }

    /// Returns whether a failure leaves the message waiting, without using up an attempt.
    pub(crate) fn waits_after(&self, kind: FailureKind) -> bool {
        kind == FailureKind::BeforeHandler && self.recurrence.is_some()
    }

    /// Returns the status of a recurring reminder at its next occurrence.
    fn next(&self, now: u64) -> Option<RowStatus> {
        Some(timed(self.recurrence?.advance(self.status.scheduled, now).next))
    }

    fn delays_after(&self, kind: FailureKind) -> ChosenDelays {
        let delays = ChosenDelays::of(self.status);
        if let FailureKind::Delayed(delay) = kind { delays.plus(chosen_ms(delay)) } else { delays }
    }

    /// Returns the attempts that count towards `max_attempts`, including this failure.
    fn used_after(&self, kind: FailureKind) -> u32 {
        self.status.attempts.saturating_add(1).saturating_sub(self.delays_after(kind).excused)
    }

    fn failed(&self, due: u64, error: &str) -> RowStatus {
        self.failed_with(due, error, ChosenDelays::of(self.status))
    }

    fn failed_with(&self, due: u64, error: &str, delays: ChosenDelays) -> RowStatus {
        RowStatus {
            due,
            scheduled: self.status.scheduled,
            attempts: self.status.attempts.saturating_add(1),
            takeovers: 0,
            error: Some(delays.append_to(error.chars().take(MAX_ERROR_CHARS).collect())),
        }
    }

    /// Parks the message. A recurring reminder gets one isolated trial at a later occurrence
    /// instead. It keeps the occurrence that first crashed, so that the pause doubles each time.
    fn after_crashes(&self, now: u64) -> RowStatus {
        let Some(recurrence) = self.recurrence else { return self.failed(PARKED, CRASHED) };
        let scheduled = self.status.scheduled;
        let pause = now.saturating_sub(scheduled).clamp(MIN_TRIAL_PAUSE_MS, MAX_TRIAL_PAUSE_MS);
        let due = recurrence.advance(scheduled, now + pause).next;
        let error = Some(CRASHED.to_owned());
        RowStatus { due, takeovers: TRIAL_TAKEOVERS, error, ..self.status.clone() }
    }

    /// Returns the status with a due time that is possible at the time `now`, if the current due
    /// time is not.
    fn pulled_back(&self, now: u64, backoff: &Backoff) -> Option<RowStatus> {
        let RowStatus { due, scheduled, .. } = *self.status;
        let occurrence = self.recurrence.and_then(|rule| rule.pull_back(scheduled, now));
        if let Some(occurrence) = occurrence {
            return Some(RowStatus { takeovers: self.status.takeovers, ..timed(occurrence) });
        }
        let latest = match (self.state(), self.recurrence) {
            (State::Suspected, Some(rule)) => {
                rule.advance(scheduled, now + MAX_TRIAL_PAUSE_MS).next
            }
            _ => scheduled.max(now),
        };
        let retries = self.status.attempts.checked_sub(1);
        let delay = if self.recurrence.is_some() && self.status.error.is_some() {
            longest_delay(backoff)
        } else {
            retries.map_or(0, |retries| ms(backoff.delay_after(retries)))
        };
        let is_too_late = due > latest.saturating_add(CLOCK_TOLERANCE_MS).saturating_add(delay);
        is_too_late.then(|| RowStatus { due: latest, ..self.status.clone() })
    }
}

impl Transition {
    /// Returns the new content of the row, where the inner `None` deletes the row.
    pub(crate) fn into_change(self) -> Option<Option<RowStatus>> {
        match self {
            Self::Unchanged => None,
            Self::Removed => Some(None),
            Self::Updated(status) | Self::Exhausted(status) => Some(Some(status)),
        }
    }
}

/// The due messages of an entity, in the order in which they are attempted.
///
/// The message with the earliest time comes first: the time of its creation for a post, and the due
/// time for any other message. A retry thus goes to the end of the line. Posts keep the order of
/// their commits among themselves, even if the clocks of their senders differ. The request of an
/// erased entity is a timed row, but keeps its place in that order.
#[derive(Debug, Default)]
pub(crate) struct Lineup {
    posts: List,
    timed: List,
    /// The [former ID](former_post_id) of each row in `timed`.
    former_ids: VecDeque<Option<u64>>,
    /// The earliest due time among the rows that have not been read.
    later: Option<u64>,
}

#[derive(Debug, Default)]
struct List {
    rows: VecDeque<PendingRow>,
    /// Whether the store may have further due rows.
    is_truncated: bool,
}

impl Lineup {
    pub(crate) fn new(due: DueRows) -> Self {
        let (posts, timed): (_, Vec<_>) =
            due.rows.into_iter().partition(|row| row.status.due == IMMEDIATE);
        let list = |rows: Vec<_>| List { is_truncated: DueRows::is_full(&rows), rows: rows.into() };
        let former_ids = timed.iter().map(former_post_id).collect();
        Self { posts: list(posts), timed: list(timed), former_ids, later: due.next_due }
    }

    /// Takes the next message. Returns `None` if no message is left, or if a message that has not
    /// been read may come first.
    pub(crate) fn pop(&mut self, now: u64) -> Option<PendingRow> {
        let is_post_first = match (self.posts.rows.front(), self.timed.rows.front()) {
            (None, _) if self.posts.is_truncated => return None,
            (_, None) if self.timed.is_truncated => return None,
            (Some(post), Some(timed)) => self.is_post_first(post, timed, now),
            (post, _) => post.is_some(),
        };
        if is_post_first {
            return self.posts.rows.pop_front();
        }
        self.former_ids.pop_front();
        self.timed.rows.pop_front()
    }

    fn is_post_first(&self, post: &PendingRow, timed: &PendingRow, now: u64) -> bool {
        if self.former_ids.iter().flatten().any(|id| *id < post.id) {
            return false;
        }
        let is_later_post = self.former_ids.front().is_some_and(Option::is_some);
        // A sender whose clock is far ahead must not make its posts wait.
        let time = post.status.scheduled;
        is_later_post || time <= timed.status.due || time > now + CLOCK_TOLERANCE_MS
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.posts.rows.is_empty() && self.timed.rows.is_empty()
    }

    /// Returns when the entity's next message is due.
    pub(crate) fn next_due(&self) -> Option<u64> {
        if self.is_empty() { self.later } else { Some(IMMEDIATE) }
    }
}

/// Returns the status of a row whose first attempt is at the time `scheduled`.
pub(crate) fn timed(scheduled: u64) -> RowStatus {
    RowStatus { due: scheduled.max(IMMEDIATE + 1), scheduled, ..RowStatus::default() }
}

/// Returns whether a task waits for a [delay that it has named](FailureKind::Delayed).
///
/// Such a delay is stored as both the due time and the scheduled time, so that a correction of the
/// clock does not take the delay for an error.
pub(crate) fn has_named_delay(status: &RowStatus) -> bool {
    status.attempts > 0 && status.scheduled == status.due
}

/// Returns the time since which a row has been due.
pub(crate) fn due_since(status: &RowStatus) -> u64 {
    if status.due == IMMEDIATE { status.scheduled } else { status.due }
}

/// Returns the time of a retry, after a delay that is shortened by up to half.
fn jittered(now: u64, delay: u64, random: u64) -> u64 {
    now + delay - random % (delay / 2 + 1)
}

fn longest_delay(backoff: &Backoff) -> u64 {
    ms(backoff.delay_after(u32::MAX))
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(0)
}

/// The error of a message that has been given up because of crashes.
pub(crate) const CRASHED: &str = "several hosts in a row stopped without completing it";
/// The shortest and the longest pause before the trial of a reminder that has crashed its hosts.
const MIN_TRIAL_PAUSE_MS: u64 = 60_000;
const MAX_TRIAL_PAUSE_MS: u64 = 6 * 3_600_000;
/// The length at which a stored error is cut off.
const MAX_ERROR_CHARS: usize = 1_024;

#[cfg(test)]
mod tests;
