//! Upstreams: the state of this node's session with one member, from which it receives messages.
//!
//! A member has an upstream for each other member. A client has a single upstream, which moves
//! between relays.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::error::SubscribeError;
use super::pdu::{Change, Interest, Numbers};
use crate::address::Uid;
use crate::deterministic::HashMap;

/// `inflow` is locked before the table, and `requests` after the table.
#[derive(Default)]
pub(super) struct Upstream {
    /// The member's UID. `None` on a client.
    pub(super) uid: Option<Uid>,
    pub(super) inflow: Mutex<Inflow>,
    pub(super) requests: Mutex<Requests>,
    /// Wakes the upstream's task.
    pub(super) wake: Notify,
    /// Ends the upstream's task.
    pub(super) removed: CancellationToken,
}

/// What has arrived in the current session.
#[derive(Default)]
pub(super) struct Inflow {
    /// `None` between sessions, and after a batch was lost.
    pub(super) session: Option<u64>,
    pub(super) received: u64,
    /// Whether a batch has arrived since the upstream was last idle.
    pub(super) has_received: bool,
    /// For each origin, the highest number that has reached a client.
    highest: HashMap<u64, u64>,
    /// The value of `highest` at the start of the session.
    earlier: HashMap<u64, u64>,
}

/// The changes of this node's interests that the member has not confirmed.
#[derive(Default)]
pub(super) struct Requests {
    is_open: bool,
    /// The changed interests, each with the table's generation at the time of its change.
    queue: VecDeque<(u64, Interest)>,
    /// For each queued interest, whether it is late.
    is_late: HashMap<Interest, bool>,
    /// The lowest generation in the round that is under way.
    in_flight: Option<u64>,
    /// The cause of the last failure, until a round succeeds.
    pub(super) failure: Option<SubscribeError>,
    pub(super) failures: u64,
}

impl Upstream {
    /// Queues the change of an interest. `interests` is the number of this node's interests.
    pub(super) fn request(
        &self,
        interest: &Interest,
        generation: u64,
        is_late: bool,
        interests: usize,
    ) {
        let mut requests = self.requests.lock();
        if requests.queue.len() > 2 * interests + MAX_BACKLOG {
            // A new session costs less than the backlog.
            requests.close();
        } else if requests.is_open {
            requests.push(interest, generation, is_late);
        }
        self.wake.notify_one();
    }
}

impl Inflow {
    pub(super) fn open(&mut self, session: u64) {
        (self.session, self.received) = (Some(session), 0);
        self.earlier = self.highest.clone();
    }

    /// Counts a batch of the current session. Ends the session and returns `false` if an earlier
    /// batch is missing.
    pub(super) fn count(&mut self, number: u64) -> bool {
        let is_next = number == self.received + 1;
        if is_next {
            (self.received, self.has_received) = (number, true);
        } else {
            self.session = None;
        }
        is_next
    }

    /// Returns whether some messages may already have reached this client through an earlier relay,
    /// which had received them sooner.
    pub(super) fn may_repeat(&mut self, Numbers { origin, first, last }: Numbers) -> bool {
        if self.highest.len() >= MAX_ORIGINS {
            self.highest.clear();
        }
        let highest = self.highest.entry(origin).or_default();
        *highest = last.max(*highest);
        self.earlier.get(&origin).is_some_and(|earlier| first <= *earlier)
    }
}

impl Requests {
    /// Begins a session with these interests, each with whether it is late.
    pub(super) fn open<'a>(&mut self, interests: impl Iterator<Item = (&'a Interest, bool)>) {
        self.close();
        (self.is_open, self.in_flight) = (true, Some(0));
        for (interest, is_late) in interests {
            self.push(interest, 0, is_late);
        }
    }

    pub(super) fn close(&mut self) {
        *self = Self { failure: self.failure.take(), failures: self.failures, ..Self::default() };
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Takes the changes for a round of about `bytes`. `exists` tells whether an interest exists.
    pub(super) fn take(
        &mut self,
        bytes: usize,
        exists: impl Fn(&Interest) -> bool,
    ) -> Vec<(Interest, Change)> {
        self.in_flight = self.oldest();
        let mut changes = Vec::new();
        let mut size = 0;
        while let Some((_, next)) = self.queue.front() {
            size += next.size();
            let fits = changes.is_empty() || size <= bytes;
            let Some((_, interest)) = fits.then(|| self.queue.pop_front()).flatten() else { break };
            let change = match self.is_late.remove(&interest) {
                _ if !exists(&interest) => Change::Remove,
                Some(true) => Change::AddLate,
                Some(false) | None => Change::Add,
            };
            changes.push((interest, change));
        }
        changes
    }

    /// Records that the member has accepted the round. Returns the generations that this may have
    /// confirmed.
    pub(super) fn confirm(&mut self) -> RangeInclusive<u64> {
        let first = self.in_flight.take().unwrap_or(u64::MAX);
        self.failure = None;
        if self.queue.is_empty() {
            self.queue.shrink_to(RETAINED_CHANGES);
            self.is_late.shrink_to(RETAINED_CHANGES);
        }
        first..=self.oldest().unwrap_or(u64::MAX).max(first)
    }

    pub(super) fn fail(&mut self, failure: SubscribeError) {
        self.failure = Some(failure);
        self.failures += 1;
    }

    /// Returns whether the member knows of all changes up to `generation`.
    pub(super) fn is_confirmed(&self, generation: u64) -> bool {
        self.is_open && self.oldest().is_none_or(|oldest| oldest > generation)
    }

    fn oldest(&self) -> Option<u64> {
        self.in_flight.or(self.queue.front().map(|(generation, _)| *generation))
    }

    fn push(&mut self, interest: &Interest, generation: u64, is_late: bool) {
        match self.is_late.get_mut(interest) {
            Some(queued) => *queued |= is_late,
            None => {
                self.is_late.insert(interest.clone(), is_late);
                self.queue.push_back((generation, interest.clone()));
            }
        }
    }
}

/// The number of queued changes that is tolerated beyond twice the number of interests.
const MAX_BACKLOG: usize = 65_536;
/// The room for changes that an idle upstream keeps.
const RETAINED_CHANGES: usize = 64;
/// The number of publishing processes that a client remembers.
const MAX_ORIGINS: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_from_an_earlier_relay_are_recognized() {
        let numbers = |origin, first, last| Numbers { origin, first, last };
        let mut inflow = Inflow::default();
        inflow.open(1);
        assert!(!inflow.may_repeat(numbers(7, 5, 9)) && !inflow.may_repeat(numbers(7, 4, 4)));
        inflow.open(2);
        assert!(inflow.may_repeat(numbers(7, 9, 12)));
        assert!(!inflow.may_repeat(numbers(7, 10, 10)) && !inflow.may_repeat(numbers(8, 1, 1)));
    }
}
