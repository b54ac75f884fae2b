//! Entity turns: the handling of one message by a persistent entity, and the commit of its state.
//!
//! An effect that reveals the new state, such as a reply, is staged in the turn. The effect runs
//! when the outcome of the commit is known, or immediately if the turn has already ended.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::event::Reason;

/// The effects that are waiting for one commit.
pub(crate) struct Turn {
    state: Mutex<TurnState>,
    commit: Commit,
    /// Whether the ask has been answered with a stream that does not wait for the commit.
    has_answered: AtomicBool,
}

/// Where the changes of a turn are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Commit {
    InMemory,
    InStore,
}

/// The reason why a turn was not committed.
#[derive(Debug, Clone)]
pub(crate) enum TurnError {
    /// The handler returned, but the state could not be written.
    CommitFailed(Arc<str>),
    /// The handler's effects were discarded on purpose.
    RolledBack(Arc<str>),
    /// The handler panicked or was interrupted.
    Aborted(Reason),
}

enum TurnState {
    Open(Effects),
    Ended(Result<(), TurnError>),
}

/// The effects of a turn, in order. Most turns have only a reply, which needs no list.
#[derive(Default)]
struct Effects {
    first: Option<Effect>,
    later: Vec<Effect>,
}

type Effect = Box<dyn FnOnce(Result<(), TurnError>) + Send>;

impl TurnError {
    /// Returns whether the store may have committed the turn after all.
    pub(crate) fn is_in_doubt(&self) -> bool {
        matches!(self, Self::CommitFailed(_) | Self::Aborted(Reason::ActorStopped))
    }
}

impl Turn {
    pub(crate) fn begin(commit: Commit) -> Arc<Self> {
        let state = Mutex::new(TurnState::Open(Effects::default()));
        Arc::new(Self { state, commit, has_answered: AtomicBool::new(false) })
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.commit == Commit::InMemory
    }

    /// Records that an error of the turn can no longer reach the caller.
    pub(crate) fn mark_answered(&self) {
        self.has_answered.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_answered(&self) -> bool {
        self.has_answered.load(Ordering::Relaxed)
    }

    /// Makes `turn` the [current](Self::current) turn while `handler` runs.
    pub(crate) fn scope<F: Future>(
        turn: Option<Arc<Self>>,
        handler: F,
    ) -> impl Future<Output = F::Output> {
        CURRENT.scope(turn, handler)
    }

    /// Returns the turn of the calling handler, if any.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Option::clone).ok().flatten()
    }

    /// Runs `effect` with the outcome of the turn, after the effects that were staged earlier.
    pub(crate) fn stage(&self, effect: impl FnOnce(Result<(), TurnError>) + Send + 'static) {
        let outcome = match &mut *self.state.lock() {
            TurnState::Open(effects) => return effects.push(Box::new(effect)),
            TurnState::Ended(outcome) => outcome.clone(),
        };
        effect(outcome);
    }

    /// Fails the effects that have been staged so far. The turn stays open.
    pub(crate) fn discard_effects(&self, error: &TurnError) {
        let effects = match &mut *self.state.lock() {
            TurnState::Open(effects) => std::mem::take(effects),
            TurnState::Ended(_) => return,
        };
        effects.run(&Err(error.clone()));
    }

    /// Ends the turn and runs its effects.
    pub(crate) fn end(&self, outcome: &Result<(), TurnError>) {
        let state = std::mem::replace(&mut *self.state.lock(), TurnState::Ended(outcome.clone()));
        if let TurnState::Open(effects) = state {
            effects.run(outcome);
        }
    }
}

impl Effects {
    fn push(&mut self, effect: Effect) {
        if self.first.is_none() {
            self.first = Some(effect);
        } else {
            self.later.push(effect);
        }
    }

    fn run(self, outcome: &Result<(), TurnError>) {
        let Some(first) = self.first else { return };
        first(outcome.clone());
        for effect in self.later {
            effect(outcome.clone());
        }
    }
}

debug_by!(Turn, |turn| is_open: matches!(*turn.state.lock(), TurnState::Open(_)));

tokio::task_local! {
    static CURRENT: Option<Arc<Turn>>;
}
