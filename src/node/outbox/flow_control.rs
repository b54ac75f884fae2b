//! The state of flow control on the sender: the credit, the held tells, and the senders to wake.

use std::collections::VecDeque;

use super::OfferError;
use super::held::HeldTells;
use super::send_window::{AccountId, SendWindow};
use crate::association::control::{ControlPdu, MAX_STALLED, Stalled};
use crate::frame;
use crate::settings::OutboxSettings;

/// The credit of each target, and the tells that are waiting for credit.
#[derive(Debug, Default)]
pub(super) struct FlowControl {
    pub(super) credit: SendWindow,
    pub(super) held: HeldTells,
    /// The accounts whose held tells may have received credit.
    pub(super) ready: VecDeque<AccountId>,
    /// Whether a tell was refused because the table of held tells was full, since senders were last
    /// woken.
    has_refused_for_capacity: bool,
    /// Whether a sender that can wait was refused for lack of credit, since senders were last
    /// woken.
    pub(super) has_refused_for_credit: bool,
    /// Whether any target has released all of its held tells, since senders were last woken.
    pub(super) has_drained_account: bool,
    /// Whether the current link has announced that this node obeys `Stalled`.
    pub(super) has_announced: bool,
}

impl FlowControl {
    /// Returns whether any held tells may have received credit.
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns whether any sender is waiting for credit, and clears the flags.
    pub(super) fn take_credit_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.has_refused_for_credit)
            | std::mem::take(&mut self.has_refused_for_capacity)
    }

    /// Returns whether waiting senders should retry, and clears the corresponding flags.
    ///
    /// Senders retry when the table of held tells is at most half full, or when any target has
    /// released all of its held tells, regardless of how much is held for other targets.
    pub(super) fn take_capacity_wakeup(&mut self, settings: &OutboxSettings) -> bool {
        let has_drained_account = std::mem::take(&mut self.has_drained_account);
        let is_half_empty = self.held.bytes() <= settings.max_held_bytes / 2
            && self.held.frames() <= settings.max_held_frames / 2;
        let wake_for_capacity =
            self.has_refused_for_capacity && (is_half_empty || has_drained_account);
        self.has_refused_for_capacity &= !wake_for_capacity;
        let wake_for_credit = self.has_refused_for_credit && has_drained_account;
        self.has_refused_for_credit &= !wake_for_credit;
        wake_for_capacity || wake_for_credit
    }

    /// Checks that the table has capacity for another held tell.
    pub(super) fn admit(&mut self, settings: &OutboxSettings) -> Result<(), OfferError> {
        if self.has_capacity(settings) {
            return Ok(());
        }
        self.has_refused_for_capacity = true;
        Err(OfferError::Full)
    }

    fn has_capacity(&self, settings: &OutboxSettings) -> bool {
        self.held.bytes() < settings.max_held_bytes && self.held.frames() < settings.max_held_frames
    }

    /// Marks every account with held tells as ready.
    pub(super) fn mark_all_ready(&mut self) {
        self.ready = self.held.accounts().into();
    }

    pub(super) fn mark_ready(&mut self, id: AccountId) {
        if self.held.awaits_credit(id) && !self.ready.contains(&id) {
            self.ready.push_back(id);
        }
    }

    /// Spends credit for a new tell. Returns `false` if the tell must be held.
    #[inline]
    pub(super) fn spend(&mut self, id: AccountId, path: Option<&str>, bytes: u64) -> bool {
        self.credit.spend(id, bytes) || self.spend_beside_stalled(id, path, bytes)
    }

    #[cold]
    fn spend_beside_stalled(&mut self, id: AccountId, path: Option<&str>, bytes: u64) -> bool {
        !self.held.blocks(id, path.unwrap_or_default()) && self.credit.spend_for_held(id, bytes)
    }

    /// Replaces the stalled targets of an account, and marks the resumed targets as ready.
    pub(super) fn stall(&mut self, stalled: &Stalled) {
        let Some(id) = AccountId::new(stalled.account).filter(|id| id.is_shared()) else { return };
        self.held.set_stalled(id, stalled.paths.get(..MAX_STALLED).unwrap_or(&stalled.paths));
        self.credit.set_held(id, self.held.contains(id));
        self.mark_ready(id);
    }

    /// Announces that this node obeys `Stalled`, once per link. Older nodes ignore the PDU.
    pub(super) fn announce(&mut self, out: &mut Vec<u8>) {
        if !self.has_announced {
            let announcement = ControlPdu::Credit { grants: Vec::new() };
            self.has_announced = frame::encode_control(&announcement, out).is_ok();
        }
    }

    /// Removes and returns the held tells.
    pub(super) fn drain(&mut self) -> Vec<Vec<u8>> {
        let accounts = self.held.accounts();
        let tells = self.held.drain();
        for id in accounts {
            self.credit.set_held(id, self.held.contains(id));
        }
        self.ready.clear();
        tells
    }
}
