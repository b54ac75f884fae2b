//! Delayed acknowledgement timer: acknowledges received frames when a link falls silent after a
//! burst.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::node::peer::Peer;

/// Detects that a link is silent while an acknowledgement is pending. A single timer is reused, and
/// is not reset for each read.
#[derive(Debug)]
pub(super) struct Silence {
    timer: Pin<Box<Sleep>>,
    is_set: bool,
}

impl Silence {
    pub(super) fn new() -> Self {
        Self { timer: Box::pin(sleep(Duration::ZERO)), is_set: false }
    }

    /// Waits until an acknowledgement is due. Never completes if too few frames are unacknowledged.
    /// Cancel safe.
    pub(super) async fn owes_receipt(&mut self, peer: &Peer) {
        while peer.owes_last_receipt() {
            if !std::mem::replace(&mut self.is_set, true) {
                self.timer.as_mut().reset(Instant::now() + LONG_ENOUGH);
            }
            self.timer.as_mut().await;
            self.is_set = false;
            if peer.owes_last_receipt() {
                return;
            }
        }
        pending().await
    }
}

/// The time from the reader's first wait until the check for a pending acknowledgement. The value
/// is twice the time after which an acknowledgement is overdue.
const LONG_ENOUGH: Duration = Duration::from_millis(20);
