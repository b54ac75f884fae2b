//! The control lane: control PDUs, gossip, and the failures and cancellations of asks.

use super::{OfferError, Outbox};
use crate::association::LinkId;
use crate::association::control::ControlPdu;
use crate::event::Reason;
use crate::frame;
use crate::wire::Failure;

impl Outbox {
    /// Appends a control PDU. Fails if the control lane is full.
    pub(crate) fn offer_control(&self, pdu: &ControlPdu) -> Result<(), OfferError> {
        let limit = self.settings.max_control_bytes;
        self.append_control(limit, |out| frame::encode_control(pdu, out))
    }

    /// Appends the failure of an ask from the peer.
    ///
    /// A failure replaces a reply, so failures may fill the control lane up to the byte limit for
    /// replies. A caller that is not notified would wait until its timeout.
    pub(crate) fn offer_failure(&self, correlation: u64, reason: Reason) -> Result<(), OfferError> {
        let pdu = ControlPdu::AskFailed { correlation, reason };
        self.append_control(self.failures_limit(), |out| frame::encode_control(&pdu, out))
    }

    /// Appends the actor's error message for a failed ask from the peer.
    pub(crate) fn offer_failure_text(&self, failure: Failure<'_>) -> Result<(), OfferError> {
        self.append_control(self.failures_limit(), |out| frame::encode_failure(failure, out))
    }

    /// Appends the cancellation of an ask to the peer. Cancellations may fill only half of the
    /// control lane, so that a burst leaves room for gossip.
    pub(crate) fn offer_cancel(&self, correlation: u64) -> Result<(), OfferError> {
        let limit = self.settings.max_control_bytes / 2;
        self.append_control(limit, |out| frame::encode_cancel(correlation, out))
    }

    /// Appends a gossip PDU to the control lane.
    pub(crate) fn offer_gossip(&self, pdu: &[u8]) -> Result<(), OfferError> {
        if self.inner.lock().is_closed {
            return Err(OfferError::Closed);
        }
        let limit = self.settings.max_control_bytes;
        self.append_control(limit, |out| frame::encode_gossip(pdu, out))
    }

    /// Appends a PDU of the failover protocol to the control lane.
    pub(crate) fn offer_roster(&self, pdu: &[u8]) -> Result<(), OfferError> {
        self.append_control(self.settings.max_control_bytes, |out| frame::encode_roster(pdu, out))
    }

    /// Appends a PDU about succession to the control lane.
    pub(crate) fn offer_succession(&self, pdu: &[u8]) -> Result<(), OfferError> {
        let limit = self.settings.max_control_bytes;
        self.append_control(limit, |out| frame::encode_succession(pdu, out))
    }

    /// Moves the contents of the control lane to `out`. Returns `false`, without taking any frames,
    /// if `link` is not the active link.
    pub(crate) fn take_control_for(&self, link: LinkId, out: &mut Vec<u8>) -> bool {
        let mut inner = self.inner.lock();
        if !inner.is_active(link) {
            return false;
        }
        out.append(&mut inner.control);
        inner.control_frames = 0;
        true
    }

    /// Takes the remaining control frames, to be written as the link closes.
    pub(crate) fn take_control(&self) -> Vec<u8> {
        let mut inner = self.inner.lock();
        inner.control_frames = 0;
        std::mem::take(&mut inner.control)
    }

    fn failures_limit(&self) -> usize {
        self.settings.max_control_bytes.max(self.settings.max_bytes)
    }

    fn append_control(
        &self,
        limit: usize,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), frame::FrameFault>,
    ) -> Result<(), OfferError> {
        // Control frames are accepted even after `close`, because the node must keep reporting
        // refused messages until it has sent its goodbye.
        let mut inner = self.inner.lock();
        if inner.control.len() >= limit {
            return Err(OfferError::Full);
        }
        let was_empty = inner.is_empty();
        encode(&mut inner.control).map_err(|_| OfferError::Unframeable)?;
        inner.control_frames += 1;
        if was_empty {
            self.wake_now(inner);
        }
        Ok(())
    }
}
