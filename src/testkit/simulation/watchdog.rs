//! Reports a run whose virtual time stands still. Nothing can interrupt a loop that never waits, so
//! a thread names the likely cause instead.

use std::io::{Write, stderr};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

/// A handle to the thread that watches a run. The thread ends with the handle.
pub(super) struct Watchdog(SyncSender<()>);

impl Watchdog {
    pub(super) fn start(seed: u64) -> Self {
        let (beats, received) = sync_channel(1);
        let test = thread::current().name().unwrap_or("a simulation").to_owned();
        // If the thread cannot be spawned, the run still works.
        drop(thread::Builder::new().spawn(move || watch(&test, seed, &received)));
        Self(beats)
    }

    /// Signals that virtual time has advanced.
    pub(super) fn beat(&self) {
        // A full channel already holds a beat.
        self.0.try_send(()).ok();
    }
}

fn watch(test: &str, seed: u64, beats: &Receiver<()>) {
    loop {
        match beats.recv_timeout(PATIENCE) {
            Ok(()) => thread::sleep(POLL_INTERVAL),
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => break,
        }
    }
    // The test harness would hold back the output of `eprintln!` until the test ends.
    drop(writeln!(
        stderr(),
        "{test}, seed {seed}: virtual time has not advanced for {PATIENCE:?}; look for a loop that \
         retries without `tokio::time::sleep`, or for a deadlock"
    ));
}

const PATIENCE: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
