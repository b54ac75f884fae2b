//! The answers to a peer's Pings, on the link that they came on.
//!
//! Thousands of idle links carry little else, so a Ping does not wake the driver.

use super::LinkContext;
use crate::association::control::ControlPdu;
use crate::frame;
use crate::node::observers::log_own_fault;

/// The Pongs for the Pings of one read.
pub(super) struct Pongs<'a> {
    context: &'a LinkContext,
    /// Whether there are Pongs that the writer has yet to be told of.
    are_waiting: bool,
}

impl<'a> Pongs<'a> {
    pub(super) fn new(context: &'a LinkContext) -> Self {
        Self { context, are_waiting: false }
    }

    /// Adds the Pong to a Ping, unless the peer sends Pings faster than it reads: what it has yet
    /// to read shows well enough that this node lives. Only on the active link does the Pong say
    /// how many frames were received: another link may belong to somebody else.
    pub(super) fn add(&mut self, nonce: u64, is_active: bool) {
        let LinkContext { peer, shared, .. } = self.context;
        let received = if is_active { peer.receipt() } else { 0 };
        let pdu = ControlPdu::Pong { nonce, received };
        let mut control = shared.control.lock();
        if control.len() < MAX_CONTROL_BYTES {
            self.are_waiting = true;
            if let Err(fault) = frame::encode_control(&pdu, &mut control) {
                log_own_fault(&fault);
            }
        }
    }

    /// Has the writer send the Pongs.
    pub(super) fn write(&mut self) {
        if std::mem::take(&mut self.are_waiting) {
            self.context.shared.cork.follow_reader();
        }
    }
}

/// Bytes of queued control frames from which on a Ping gets no Pong: some thousand Pongs.
const MAX_CONTROL_BYTES: usize = 64 * 1024;
