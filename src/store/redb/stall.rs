//! A disk that does not answer. The thread that writes waits, so another one has to say so.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::store::StoreError;
use crate::store::clock::now;
use crate::store::health::Health;

/// Looks how long the thread that writes has been at the same thing.
pub(super) struct Stall<'a> {
    health: &'a Health,
    error: StoreError,
    since: Mutex<Option<Instant>>,
}

impl<'a> Stall<'a> {
    /// Has `error` be the trouble of a store while some of its work takes too long.
    pub(super) fn watch(health: &'a Health, error: StoreError, work: impl FnOnce(&Self)) {
        let stall = &Self { health, error, since: Mutex::default() };
        thread::scope(|scope| {
            let (_working, ended) = channel::<()>();
            let look = move || {
                while ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                    stall.look();
                }
            };
            // Without it, the store is written all the same.
            drop(
                thread::Builder::new().name("tellwire-stall".to_owned()).spawn_scoped(scope, look),
            );
            work(stall);
        });
    }

    /// Does something with the disk.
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
        // Under the lock, so that it is not said of what has just ended.
        let since = self.since.lock();
        if since.is_some_and(|since| now() >= since + LONGEST) {
            self.health.note(Some(self.error.clone()));
        }
    }
}

/// How long the disk may take before that is said.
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
