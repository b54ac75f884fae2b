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
pub(crate) struct StallWatchdog<'a> {
    health: &'a Health,
    error: StoreError,
    started_at: Mutex<Option<Instant>>,
}

impl<'a> StallWatchdog<'a> {
    /// Runs `work` with a watchdog thread, which reports `error` to `health` while an operation
    /// takes too long.
    pub(crate) fn watch(health: &'a Health, error: StoreError, work: impl FnOnce(&Self)) {
        let watchdog = &Self { health, error, started_at: Mutex::default() };
        thread::scope(|scope| {
            let (_working, ended) = channel::<()>();
            let poll = move || {
                while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    watchdog.check();
                }
            };
            // If the watchdog thread cannot be spawned, the store still works.
            drop(
                thread::Builder::new().name("tellwire-stall".to_owned()).spawn_scoped(scope, poll),
            );
            work(watchdog);
        });
    }

    /// Runs a disk operation under the watchdog, and clears a reported stall afterwards.
    pub(crate) fn monitor<T>(&self, work: impl FnOnce() -> T) -> T {
        let started_at = now();
        *self.started_at.lock() = Some(started_at);
        let result = work();
        *self.started_at.lock() = None;
        if now() >= started_at + STALL_TIMEOUT && self.health.error().as_ref() == Some(&self.error)
        {
            self.health.record(None);
        }
        result
    }

    fn check(&self) {
        // Hold the lock, so that an operation that has just finished is not reported.
        let started_at = self.started_at.lock();
        if started_at.is_some_and(|started_at| now() >= started_at + STALL_TIMEOUT) {
            self.health.record(Some(self.error.clone()));
        }
    }
}

/// The duration after which a disk operation is reported as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::clock::testing::advance;

    #[test]
    fn stalled_disk_is_reported_until_operation_completes() {
        let health = Health::default();
        let error = StoreError::Full { path: "a".into() };
        StallWatchdog::watch(&health, error.clone(), |watchdog| {
            watchdog.monitor(|| {
                watchdog.check();
                assert_eq!(health.error(), None);
                advance(STALL_TIMEOUT);
                watchdog.check();
                assert_eq!(health.error(), Some(error));
            });
            watchdog.check();
            assert_eq!(health.error(), None);
        });
    }
}
