//! Staged effects: everything that an entity's handler has done that waits for the commit of the
//! turn.

use std::any::{Any, TypeId};
use std::fmt::Display;
use std::mem;
use std::sync::Arc;
use std::time::SystemTime;

use super::Context;
use super::forgotten::ForgottenState;
use super::timers::TimerChange;
use crate::event::Reason;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::rejected::TellSource;
use crate::node::mailbox::sink::DeliverError;
use crate::node::peer::reply_to::ReplyTo;
use crate::node::peer::turn::{Commit, Turn, TurnError};

/// The delivery details of a reminder or a post, as returned by `Context::stored`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredMessage {
    /// The name of the reminder. `None` for a post, and for a schedule that the kind declares.
    pub name: Option<Arc<str>>,
    /// The time for which the message was scheduled, or at which it was posted. If occurrences were
    /// missed, this is the earliest of them.
    pub scheduled: SystemTime,
    /// The number of later occurrences that are also due, and that this message stands for. For a
    /// cron schedule, the count stops at 1,000.
    /// [`Schedule::occurrences`](crate::time::Schedule::occurrences) lists their times.
    pub missed: u64,
    /// The number of the attempt, starting at 1. Attempts that ended in a crash or an outage of the
    /// store are not counted.
    pub attempt: u32,
    /// A number that is the same for all attempts, and different for each message and occurrence.
    /// Use it as an idempotency key for calls to external systems.
    ///
    /// When the handler of a stored message sends a post or sets a one-time reminder, the new
    /// message's token is derived from the handled message's token, the new message's receiver, and
    /// its position among the turn's posts to that receiver. For example, if a reminder posts a
    /// charge, and the restore of a backup makes the reminder fire again, the second charge has the
    /// same token as the first.
    pub token: u128,
}

/// The kind of an entity on this node, as its handlers see it.
pub(crate) trait EntityHost: Send + Sync {
    fn accepts(&self, message_type: TypeId) -> bool;
    fn accepts_encoded(&self, wire_name: &str, payload: &[u8]) -> bool;
    /// Counts the running timers of an entity that have none of the distinct names in `except`.
    fn count_timers(&self, key: &str, except: &mut dyn Iterator<Item = &str>) -> usize;
    /// Returns the time of the kind's store in milliseconds, or `None` without a store.
    fn store_time(&self) -> Option<u64>;
    /// Returns the entity service's description of the kind's store, or `None` without a store.
    fn durability(&self) -> Option<&dyn Any>;
    /// Returns where turns are committed, or `None` if the kind has neither a state nor a store,
    /// so that there is nothing to roll back, and nothing waits for the end of a turn.
    fn commits(&self) -> Option<Commit>;
    /// Returns whether the entities are tasks.
    fn is_task(&self) -> bool;
}

/// The effects of the current message.
#[derive(Default)]
pub(crate) struct StagedEffects {
    pub(super) host: Option<Arc<dyn EntityHost>>,
    pub(super) deletes_state: bool,
    /// The state at the latest call of `forget`. Only a turn that deletes the state reads it.
    pub(crate) forgotten: Option<Box<ForgottenState>>,
    pub(super) open: Option<HeldTurn>,
    /// At most one change per name.
    pub(super) timers: Vec<TimerChange>,
    /// The entity service's part of the effects, whose types this layer cannot name.
    pub(crate) extension: Option<Box<dyn Any + Send + Sync>>,
    pub(crate) stored: Option<Box<StoredMessage>>,
    /// The index values that the handler of an untyped entity has supplied.
    pub(crate) index_values: Option<Box<[Vec<String>]>>,
    pub(super) failure: Option<Failure>,
    is_refused: bool,
}

/// The effects of a handler that has ended.
pub(crate) struct FinishedTurn {
    /// `None` unless the kind [commits](EntityHost::commits) turns.
    pub(crate) held: Option<HeldTurn>,
    pub(crate) timers: Vec<TimerChange>,
    pub(crate) failure: Option<Failure>,
    /// Whether the state must be rolled back, although the turn has succeeded.
    pub(crate) is_refused: bool,
}

/// The reason why a handler did not succeed.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) reason: Reason,
    pub(crate) text: String,
}

/// The replies and tells of a turn that has not been committed yet. Dropping the value aborts the
/// turn, because a taken `ReplyTo` must not wait forever.
#[derive(Debug)]
pub(crate) struct HeldTurn {
    pub(super) turn: Arc<Turn>,
    pub(super) is_ask: bool,
    /// Whether the reply is stored instead of sent.
    pub(super) is_recorded: bool,
    /// For a tell, the message's route, which is used to report a failed commit to the sender.
    source: Option<Arc<TellSource>>,
    /// The error of a turn that was rolled back.
    rollback: Option<Arc<str>>,
    is_ended: bool,
}

impl StagedEffects {
    /// Takes the effects of the handler that has just ended, except for those in the extension.
    pub(crate) fn finish(&mut self) -> FinishedTurn {
        self.stored = None;
        self.index_values = None;
        FinishedTurn {
            held: self.open.take(),
            timers: mem::take(&mut self.timers),
            failure: self.failure.take(),
            is_refused: mem::take(&mut self.is_refused),
        }
    }

    /// Discards the effects so far, except for those in the extension, without failing the turn.
    pub(crate) fn refuse(&mut self) {
        self.is_refused = true;
        self.deletes_state = false;
        self.timers.clear();
        if let Some(turn) = self.turn() {
            turn.discard_effects(&TurnError::RolledBack("the turn was rolled back".into()));
        }
    }

    pub(crate) fn host(&self) -> Option<&dyn EntityHost> {
        self.host.as_deref()
    }

    /// Returns the turn in which replies are to be staged, if the kind commits turns.
    pub(super) fn turn(&self) -> Option<&Arc<Turn>> {
        self.open.as_ref().map(|open| &open.turn)
    }

    /// Records the first failure of an entity's handler.
    pub(super) fn record_failure(&mut self, reason: Reason, text: &str) {
        if self.host.is_some() {
            self.failure.get_or_insert_with(|| Failure { reason, text: text.to_owned() });
        }
    }

    /// Returns whether an error from the handler is sent to a caller.
    pub(super) fn reports_error(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.is_ask && !open.turn.has_answered())
            && self.stored.is_none()
    }

    /// Returns whether a turn is open, and its message is not an ask.
    pub(super) fn is_turn_of_tell(&self) -> bool {
        self.open.as_ref().is_some_and(|open| !open.is_ask)
    }

    /// Returns whether the handler has called `forget` in a turn that is not rolled back.
    pub(super) fn take_forget(&mut self) -> bool {
        mem::take(&mut self.deletes_state) && (self.failure.is_none() || self.open.is_none())
    }
}

impl Context {
    /// Returns the turn for whose commit a tell or a published message waits. A task sends at once.
    pub(crate) fn turn_for_publishing(&self) -> Option<&Arc<Turn>> {
        self.staged.turn().filter(|_| !self.staged.host().is_some_and(EntityHost::is_task))
    }
}

impl HeldTurn {
    pub(super) fn begin(
        commit: Commit,
        reply: Option<&ReplyTo>,
        source: Option<Arc<TellSource>>,
    ) -> Self {
        let is_recorded = reply.is_some_and(ReplyTo::is_recording);
        Self {
            turn: Turn::begin(commit),
            is_ask: reply.is_some(),
            is_recorded,
            source,
            rollback: None,
            is_ended: false,
        }
    }

    /// Makes [`release`](Self::release) discard the staged replies, and fail an ask with `error`.
    pub(crate) fn roll_back(&mut self, error: &str) {
        self.rollback = Some(error.into());
    }

    /// Ends the turn with the result of its commit, and runs the staged effects.
    ///
    /// After a failed commit an ask fails with the error, and a tell becomes a dead letter.
    pub(crate) fn release(mut self, commit: Result<(), impl Display>) {
        let commit = commit.map_err(|error| error.to_string());
        let failed =
            commit.as_ref().err().map(|error| TurnError::CommitFailed(error.as_str().into()));
        let error = failed.or(self.rollback.take().map(TurnError::RolledBack));
        self.end(&error.map_or(Ok(()), Err));
        if let Some((error, source)) = commit.err().zip(self.source.take()) {
            let detail = Some(error);
            source
                .reject(DeliverError { reason: Reason::ActorStopped, detail }, Envelope::default());
        }
    }

    /// Ends a turn that will not be committed.
    pub(super) fn abort(mut self, reason: Reason) {
        self.end(&Err(TurnError::Aborted(reason)));
    }

    fn end(&mut self, outcome: &Result<(), TurnError>) {
        if !mem::replace(&mut self.is_ended, true) {
            self.turn.end(outcome);
        }
    }
}

impl Drop for HeldTurn {
    fn drop(&mut self) {
        self.end(&Err(TurnError::Aborted(Reason::ActorStopped)));
    }
}
