//! Ping handling: answers a peer's pings on the link on which they arrived.
//!
//! A node may have thousands of idle links that carry little besides pings, so a ping does not wake
//! the driver.

use super::LinkContext;
use crate::association::control::ControlPdu;
use crate::frame;
use crate::node::observers::log_invalid_own_frame;

/// The pongs for the pings of one read.
pub(super) struct Pongs<'a> {
    context: &'a LinkContext,
    /// Whether pongs have been queued since the writer was last signalled.
    has_pending: bool,
}

impl<'a> Pongs<'a> {
    pub(super) fn new(context: &'a LinkContext) -> Self {
        Self { context, has_pending: false }
    }

    /// Queues the pong for a ping.
    ///
    /// Skips the pong if the peer sends pings faster than it reads, because the unread frames
    /// already prove that this node is alive. Only a pong on the active link carries the receive
    /// count, because another link may belong to a different incarnation.
    pub(super) fn add(&mut self, nonce: u64, is_active: bool) {
        let LinkContext { peer, shared, .. } = self.context;
        let received = if is_active { peer.take_ack() } else { 0 };
        let pdu = ControlPdu::Pong { nonce, received };
        let mut control = shared.control.lock();
        if control.len() < MAX_CONTROL_BYTES {
            self.has_pending = true;
            if let Err(fault) = frame::encode_control(&pdu, &mut control) {
                log_invalid_own_frame(&fault);
            }
        }
    }

    /// Signals the writer to send the queued pongs.
    pub(super) fn write(&mut self) {
        if std::mem::take(&mut self.has_pending) {
            self.context.shared.cork.follow_reader();
        }
    }
}

/// The size of the control queue, in bytes, at which pings are no longer answered. The limit
/// corresponds to several thousand pongs.
const MAX_CONTROL_BYTES: usize = 64 * 1024;
