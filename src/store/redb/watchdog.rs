//! Watchdog for a hanging disk. The writer thread is blocked during a stall, so a second thread
//! reports the condition.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::store::StoreError;
use crate::store::clock::now;
use crate::store::health::Health;

/// Tracks how long the writer thread's current operation has been running.
pub(super) struct Stall<'a> {
    health: &'a Health,
    error: StoreError,
    since: Mutex<Option<Instant>>,
}

impl<'a> Stall<'a> {
    /// Runs `work` with a watchdog thread, which reports `error` to `health` while an operation
    /// takes too long.
    pub(super) fn watch(health: &'a Health, error: StoreError, work: impl FnOnce(&Self)) {
        let stall = &Self { health, error, since: Mutex::default() };
        thread::scope(|scope| {
            let (_working, ended) = channel::<()>();
            let look = move || {
                while ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                    stall.look();
                }
            };
            // If the watchdog thread cannot be spawned, the store still works.
            drop(
                thread::Builder::new().name("tellwire-stall".to_owned()).spawn_scoped(scope, look),
            );
            work(stall);
        });
    }

    /// Runs a disk operation under the watchdog, and clears a reported stall afterwards.
    pub(super) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let begun = now();
        *self.since.lock() = Some(begun);
        let done = work();
        *self.since.lock() = None;
        if now() >= begun + LONGEST && self.health.trouble().as_ref() == Some(&self.error) {
            self.health.note(None);
        }
        done
    }

    fn look(&self) {
        // Hold the lock, so that an operation that has just finished is not reported.
        let since = self.since.lock();
        if since.is_some_and(|since| now() >= since + LONGEST) {
            self.health.note(Some(self.error.clone()));
        }
    }
}

/// The duration after which a disk operation is reported as stalled.
const LONGEST: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::clock::testing::pass;

    #[test]
    fn a_disk_that_does_not_answer_is_the_trouble_of_its_store_until_it_does() {
        let (health, error) = (Health::default(), StoreError::Full { path: "a".into() });
        Stall::watch(&health, error.clone(), |stall| {
            stall.during(|| {
                stall.look();
                assert_eq!(health.trouble(), None);
                pass(LONGEST);
                stall.look();
                assert_eq!(health.trouble(), Some(error));
            });
            stall.look();
            assert_eq!(health.trouble(), None);
        });
    }
}
