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
pub(super) struct DelayedAckTimer {
    timer: Pin<Box<Sleep>>,
    is_set: bool,
}

impl DelayedAckTimer {
    pub(super) fn new() -> Self {
        Self { timer: Box::pin(sleep(Duration::ZERO)), is_set: false }
    }

    /// Waits until an acknowledgement is due. Never completes if too few frames are unacknowledged.
    /// Cancel safe.
    pub(super) async fn ack_due(&mut self, peer: &Peer) {
        while peer.needs_idle_ack_timer() {
            if !std::mem::replace(&mut self.is_set, true) {
                self.timer.as_mut().reset(Instant::now() + ACK_DELAY);
            }
            self.timer.as_mut().await;
            self.is_set = false;
            if peer.needs_idle_ack_timer() {
                return;
            }
        }
        pending().await
    }
}

/// The time from the reader's first wait until the check for a pending acknowledgement. The value
/// is twice the time after which an acknowledgement is overdue.
const ACK_DELAY: Duration = Duration::from_millis(20);
