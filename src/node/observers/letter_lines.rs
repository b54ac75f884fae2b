//! Which dead letters are logged: equal ones have one cause, and share a line.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{LogLimit, log_trouble};
use crate::event::DeadLetter;
use crate::node::clock::now;

/// The lines about dead letters.
#[derive(Debug)]
pub(super) struct LetterLines {
    /// Their own, so that a flood of them does not hide its cause.
    pub(super) limit: LogLimit,
    /// The last ones, the latest at the end.
    logged: Mutex<Vec<(Instant, String)>>,
    /// Tells that one was held back.
    pub(super) held: Notify,
}

impl LetterLines {
    pub(super) fn new(per_second: u32) -> Self {
        Self { limit: LogLimit::new(per_second), logged: Mutex::default(), held: Notify::new() }
    }

    /// Says how many were held back at the end of a burst, which no further line would. Never ends.
    pub(super) async fn follow(&self) {
        loop {
            self.held.notified().await;
            // While it goes on, its next line comes sooner.
            sleep(REPEATED_WITHIN + Duration::from_secs(1)).await;
            let last = self.logged.lock().last().map(|(at, _)| *at);
            if last.is_some_and(|at| now() >= at + REPEATED_WITHIN) {
                self.log_rest();
            }
        }
    }

    /// Says how many were held back since the last line, if any.
    pub(super) fn log_rest(&self) {
        let count = self.limit.take_held_back();
        if count > 0 && !self.logged.lock().is_empty() {
            log_trouble(&format!("{count} more dead letters have had no line of their own"));
        }
    }

    /// Returns whether a letter that the limit has admitted says what no recent line does. If not,
    /// it is held back, with those that it would have told of.
    pub(super) fn is_news(&self, letter: &DeadLetter, held_back: u64) -> bool {
        let DeadLetter { reason, target, manifest, peer, detail, .. } = letter;
        let text = format!("{reason} {target:?} {manifest:?} {peer:?} {detail:?}");
        let (now, mut logged) = (now(), self.logged.lock());
        for (at, known) in &*logged {
            if *known == text && now < *at + REPEATED_WITHIN {
                self.limit.hold_back(held_back + 1);
                self.held.notify_one();
                return false;
            }
        }
        if logged.len() >= MOST_KEPT {
            logged.remove(0);
        }
        logged.push((now, text));
        true
    }
}

/// Time within which an equal dead letter is not logged again.
const REPEATED_WITHIN: Duration = Duration::from_secs(10);
/// Lines that are remembered for that.
const MOST_KEPT: usize = 32;
