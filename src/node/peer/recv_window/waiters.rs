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
    /// The tickets refer to these entries by index. An entry that nothing refers to is vacant.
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
    /// The number of pauses that keep the target stalled, regardless of its waiting tells.
    pauses: u32,
}

impl Waiters {
    /// Adds a waiting tell, and returns the index of its target. Returns `None` if the table is
    /// full, in which case the tell keeps its credit while it waits.
    pub(super) fn enter(&mut self, path: &str, amount: Amount) -> Option<u32> {
        let index = self.find_or_add(path)?;
        let waiter = self.entries.get_mut(index as usize)?;
        waiter.waiting = waiter.waiting.plus(amount);
        if waiter.resumes_below.is_some() {
            self.stalled = self.stalled.plus(amount);
        }
        Some(index)
    }

    /// Removes a waiting tell, and returns whether its target has resumed.
    pub(super) fn leave(&mut self, index: u32, amount: Amount) -> bool {
        let Some(waiter) = self.entries.get_mut(index as usize) else { return false };
        waiter.waiting = waiter.waiting.minus(amount);
        if waiter.resumes_below.is_some() {
            self.stalled = self.stalled.minus(amount);
        }
        let waiting = waiter.waiting;
        let may_resume = |limit: &mut Amount| waiter.pauses == 0 && waiting.is_below(*limit);
        let has_resumed = waiter.resumes_below.take_if(may_resume).is_some();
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
            self.stalled = self.stalled.plus(waiter.stall(window));
            self.has_ever_stalled = true;
        }
        self.stalled != before
    }

    /// Stalls a target at least until [`unpause`](Self::unpause), and returns its index. Returns
    /// `None` at the limit of stalled targets.
    pub(super) fn pause(&mut self, path: &str, window: Amount) -> Option<u32> {
        if self.stalled_paths().filter(|other| *other != path).count() >= MAX_STALLED {
            return None;
        }
        let index = self.find_or_add(path)?;
        let waiter = self.entries.get_mut(index as usize)?;
        waiter.pauses += 1;
        self.stalled = self.stalled.plus(waiter.stall(window));
        self.has_ever_stalled = true;
        Some(index)
    }

    /// Undoes [`pause`](Self::pause), and returns whether the target has resumed.
    pub(super) fn unpause(&mut self, index: u32) -> bool {
        let Some(waiter) = self.entries.get_mut(index as usize) else { return false };
        waiter.pauses = waiter.pauses.saturating_sub(1);
        self.leave(index, Amount::default())
    }

    /// Returns the waiting tells of the stalled targets.
    pub(super) fn stalled(&self) -> Amount {
        self.stalled
    }

    pub(super) fn stalled_paths(&self) -> impl Iterator<Item = &str> {
        let stalled = self.entries.iter().filter(|waiter| waiter.resumes_below.is_some());
        stalled.map(|waiter| waiter.path.as_str())
    }

    fn find_or_add(&mut self, path: &str) -> Option<u32> {
        let known = self.entries.iter().position(|waiter| waiter.path == path);
        u32::try_from(known.or_else(|| self.add(path))?).ok()
    }

    fn add(&mut self, path: &str) -> Option<usize> {
        let index = self.entries.iter().position(Waiter::is_vacant).unwrap_or(self.entries.len());
        if index >= MAX_WAITERS {
            return None;
        }
        let waiter = Waiter { path: path.to_owned(), ..Waiter::default() };
        match self.entries.get_mut(index) {
            Some(vacant) => *vacant = waiter,
            None => self.entries.push(waiter),
        }
        Some(index)
    }
}

impl Waiter {
    fn is_vacant(&self) -> bool {
        self.waiting.messages == 0 && self.pauses == 0
    }

    /// Stalls the target, and returns the waiting tells that have not counted as stalled before.
    fn stall(&mut self, window: Amount) -> Amount {
        let was_stalled = self.resumes_below.replace(window.over(2)).is_some();
        if was_stalled { Amount::default() } else { self.waiting }
    }
}

/// The maximum number of targets per account. A sink may pass any path on to one full mailbox, so a
/// peer could otherwise make the table large and its search slow.
const MAX_WAITERS: usize = 4 * MAX_STALLED;
