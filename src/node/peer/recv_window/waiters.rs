//! The targets of a shared account whose tells wait in a backlog.
//!
//! Waiting tells use up their account's credit, and would block the account's other targets. The
//! receiver then *stalls* their targets: the sender holds its further tells to those paths, and the
//! account gets credit as if their waiting tells were finished. A target resumes when its backlog
//! falls below half a window, so a sender has at most one and a half windows waiting for it.

use crate::association::control::{Amount, MAX_STALLED};

/// The targets of one account that have waiting tells.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// The tickets refer to these entries by index. An entry without waiting tells is vacant.
    entries: Vec<Waiter>,
    /// The waiting tells of the stalled targets.
    stalled: Amount,
    /// Whether the stalled targets have changed since they were last sent to the peer.
    pub(super) is_due: bool,
    /// Whether the peer may know of a stalled target.
    pub(super) has_ever_stalled: bool,
}

#[derive(Debug, Default)]
struct Waiter {
    path: String,
    waiting: Amount,
    /// The amount below which the target resumes, if it is stalled.
    resumes_below: Option<Amount>,
}

impl Waiters {
    /// Adds a waiting tell, and returns the index of its target.
    pub(super) fn enter(&mut self, path: &str, amount: Amount) -> Option<u32> {
        let known = self.entries.iter().position(|waiter| waiter.path == path);
        let index = known.unwrap_or_else(|| self.occupy(path));
        let number = u32::try_from(index).ok()?;
        let waiter = self.entries.get_mut(index)?;
        waiter.waiting = waiter.waiting.plus(amount);
        if waiter.resumes_below.is_some() {
            self.stalled = self.stalled.plus(amount);
        }
        Some(number)
    }

    /// Removes a waiting tell, and returns whether its target has resumed.
    pub(super) fn leave(&mut self, index: u32, amount: Amount) -> bool {
        let Some(waiter) = self.entries.get_mut(index as usize) else { return false };
        waiter.waiting = waiter.waiting.minus(amount);
        if waiter.resumes_below.is_some() {
            self.stalled = self.stalled.minus(amount);
        }
        let waiting = waiter.waiting;
        let has_resumed = waiter.resumes_below.take_if(|limit| waiting.is_below(*limit)).is_some();
        if has_resumed {
            self.stalled = self.stalled.minus(waiting);
        }
        while self.entries.last().is_some_and(Waiter::is_vacant) {
            self.entries.pop();
        }
        has_resumed
    }

    /// Stalls the targets with waiting tells, up to the limit, and returns whether any is new.
    pub(super) fn stall(&mut self, window: Amount) -> bool {
        let room = MAX_STALLED.saturating_sub(self.stalled_paths().count());
        let is_candidate =
            |waiter: &&mut Waiter| !waiter.is_vacant() && waiter.resumes_below.is_none();
        let before = self.stalled;
        for waiter in self.entries.iter_mut().filter(is_candidate).take(room) {
            waiter.resumes_below = Some(window.over(2));
            self.stalled = self.stalled.plus(waiter.waiting);
            self.has_ever_stalled = true;
        }
        self.stalled != before
    }

    /// Returns the waiting tells of the stalled targets.
    pub(super) fn stalled(&self) -> Amount {
        self.stalled
    }

    pub(super) fn stalled_paths(&self) -> impl Iterator<Item = &str> {
        let stalled = self.entries.iter().filter(|waiter| waiter.resumes_below.is_some());
        stalled.map(|waiter| waiter.path.as_str())
    }

    fn occupy(&mut self, path: &str) -> usize {
        let index = self.entries.iter().position(Waiter::is_vacant).unwrap_or(self.entries.len());
        let waiter = Waiter { path: path.to_owned(), ..Waiter::default() };
        match self.entries.get_mut(index) {
            Some(vacant) => *vacant = waiter,
            None => self.entries.push(waiter),
        }
        index
    }
}

impl Waiter {
    fn is_vacant(&self) -> bool {
        self.waiting.messages == 0
    }
}
