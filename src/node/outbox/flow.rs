//! Credit-based flow control on the sender: tells with credit enter their lane, and tells without
//! credit are held.
//!
//! A tell without credit waits in a separate table, followed by later tells to the same target, so
//! that the lanes stay free for other targets. After a grant, held tells move into their lane when
//! the writer requests the next batch. At most a quantum moves at a time, so that a lane never
//! grows beyond what the writer can schedule fairly.
//!
//! Holding a tell costs more than twice as much as passing the tell through a lane. A sender that
//! can wait (a *patient* sender) therefore receives `Full` instead, and is woken by the next grant.

use std::collections::VecDeque;

use super::held::{Gone, Held, HeldItem};
use super::lanes::Lanes;
use super::message::{Message, WaitingTell};
use super::{OfferError, QUANTUM};
use crate::association::control::{Grant, Standing};
use crate::lane::Lane;
use crate::node::outbox::acks::{Loss, Position};
use crate::node::outbox::send_window::{AccountId, SendWindow};
use crate::settings::OutboxSettings;
use crate::wire::{self, FrameKind, RawFrame};

/// The credit of each target, and the tells that are waiting for credit.
#[derive(Debug, Default)]
pub(super) struct Flow {
    pub(super) credit: SendWindow,
    pub(super) held: Held,
    /// The accounts whose held tells may have received credit.
    ready: VecDeque<AccountId>,
    /// Whether a tell was refused because the table of held tells was full, since senders were last
    /// woken.
    has_refused: bool,
    /// Whether a patient sender was refused for lack of credit, since senders were last woken.
    has_refused_patient: bool,
    /// Whether any target has released all of its held tells, since senders were last woken.
    has_emptied: bool,
}

impl Flow {
    /// Returns whether any held tells may have received credit.
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns whether any sender is waiting for credit, and clears the flags.
    pub(super) fn has_credit_again(&mut self) -> bool {
        std::mem::take(&mut self.has_refused_patient) | std::mem::take(&mut self.has_refused)
    }

    /// Returns whether waiting senders should retry, and clears the corresponding flags.
    ///
    /// Senders retry when the table of held tells is at most half full, or when any target has
    /// released all of its held tells, regardless of how much is held for other targets.
    pub(super) fn has_room_again(&mut self, settings: &OutboxSettings) -> bool {
        let has_emptied = std::mem::take(&mut self.has_emptied);
        let is_half = self.held.bytes() <= settings.max_held_bytes / 2
            && self.held.frames() <= settings.max_held_frames / 2;
        let has_room = self.has_refused && (is_half || has_emptied);
        self.has_refused &= !has_room;
        let was_left = self.has_refused_patient && has_emptied;
        self.has_refused_patient &= !was_left;
        has_room || was_left
    }

    /// Checks that the table has capacity for another held tell.
    fn admit(&mut self, settings: &OutboxSettings) -> Result<(), OfferError> {
        if self.has_room(settings) {
            return Ok(());
        }
        self.has_refused = true;
        Err(OfferError::Full)
    }

    fn has_room(&self, settings: &OutboxSettings) -> bool {
        self.held.bytes() < settings.max_held_bytes && self.held.frames() < settings.max_held_frames
    }

    /// Marks every account with held tells as ready.
    pub(super) fn ready_all(&mut self) {
        self.ready = self.held.accounts().into();
    }

    fn ready(&mut self, id: AccountId) {
        if self.held.has(id) && !self.ready.contains(&id) {
            self.ready.push_back(id);
        }
    }
}

impl Lanes {
    /// Checks the outbox limits for a large message.
    pub(super) fn admit_large<M: Message>(
        &mut self,
        message: &M,
        settings: &OutboxSettings,
    ) -> Result<(), OfferError> {
        let account = message.account(&mut self.names);
        let has_credit = account.is_none_or(|id| self.flow.credit.has_some(id));
        if has_credit || self.is_closed {
            self.admit(Lane::Bulk, settings)
        } else {
            self.admit_held(message, settings)
        }
    }

    /// Checks that a tell may be held.
    ///
    /// Refuses the tell if its sender prefers to wait and an active link can deliver credit.
    pub(super) fn admit_held<M: Message>(
        &mut self,
        message: &M,
        settings: &OutboxSettings,
    ) -> Result<(), OfferError> {
        if message.can_wait() && self.active.is_some() {
            self.flow.has_refused_patient = true;
            return Err(OfferError::Full);
        }
        self.flow.admit(settings)
    }

    /// Appends a frame to its lane if the target has credit, and holds the frame otherwise.
    #[inline]
    pub(super) fn append<M: Message>(
        &mut self,
        message: &M,
        settings: &OutboxSettings,
    ) -> Result<Option<Position>, OfferError> {
        let account = message.account(&mut self.names);
        let size = message.payload().len() as u64;
        if let Some(id) = account {
            if !self.flow.credit.spend(id, size) {
                return self.hold(id, message, settings).map(|()| None);
            }
        }
        let position = self.append_paid(message, settings);
        match (&position, account) {
            (Ok(_), _) => self.count::<M>(),
            (Err(_), Some(id)) => self.flow.credit.refund(id, size),
            (Err(_), None) => {}
        }
        position.map(Some)
    }

    /// Holds a tell that has no credit.
    #[cold]
    fn hold<M: Message>(
        &mut self,
        id: AccountId,
        message: &M,
        settings: &OutboxSettings,
    ) -> Result<(), OfferError> {
        if self.is_closed {
            return Err(OfferError::Closed);
        }
        self.admit_held(message, settings)?;
        let names = &mut self.names;
        self.flow.held.push(id, |out| message.frame(names, out))?;
        self.flow.credit.hold(id, true);
        self.count::<M>();
        Ok(())
    }

    /// Spends credit and returns the chunks if the target has credit. Otherwise, holds the chunks
    /// and returns `None`.
    pub(super) fn pay_or_hold<M: Message>(
        &mut self,
        chunks: Vec<u8>,
        message: &M,
    ) -> Option<Vec<u8>> {
        let Some(id) = message.account(&mut self.names) else { return Some(chunks) };
        if self.flow.credit.spend(id, message.payload().len() as u64) {
            return Some(chunks);
        }
        self.flow.held.push_chunks(id, chunks);
        self.flow.credit.hold(id, true);
        None
    }

    /// Removes and returns the held messages larger than `limit` bytes.
    pub(super) fn void_held_above(&mut self, limit: usize) -> Vec<Vec<u8>> {
        let is_above = |chunks: &[u8]| {
            let first = wire::split_frame(chunks).and_then(|(raw, _)| WaitingTell::parse(raw));
            first.is_some_and(|tell| tell.payload > limit)
        };
        let accounts = self.flow.held.accounts();
        self.flow.held.change_undecided(|message| message.limit(limit));
        let void = self.flow.held.void(is_above);
        for id in accounts {
            self.flow.credit.hold(id, self.flow.held.has(id));
        }
        void
    }

    /// Applies the receiver's grants, and marks accounts with held tells as ready.
    pub(super) fn grant(&mut self, grants: &[Grant]) {
        for grant in grants {
            let Some(id) = AccountId::new(grant.account) else { continue };
            self.flow.credit.grant(id, grant.granted);
            self.flow.ready(id);
        }
    }

    /// Applies the receiver's account totals at the beginning of a link.
    pub(super) fn settle_credit(&mut self, accounts: &[Standing], is_last: bool) {
        accounts.iter().for_each(|standing| self.flow.credit.settle(standing));
        if is_last {
            self.flow.credit.settle_rest();
            self.flow.ready_all();
        }
    }

    /// Moves all tells from the lanes back to the held table, because their credit was granted by a
    /// previous incarnation of the peer.
    ///
    /// Returns the correlation ids of the moved asks. Must be called only while no link is active.
    pub(super) fn hold_all(&mut self) -> Vec<u64> {
        let (mut earlier, mut asks) = (Held::default(), Vec::new());
        for slab in self.ordinary.drain() {
            for (raw, frame) in frames(&slab) {
                match WaitingTell::parse(raw) {
                    Some(tell) => {
                        earlier.push_frame(AccountId::of(tell.target), frame);
                        asks.extend(tell.correlation);
                    }
                    None => self.ordinary.append_frame(frame),
                }
            }
        }
        let is_tell = |bytes: &[u8]| {
            frames(bytes).next().is_some_and(|(raw, _)| WaitingTell::parse(raw).is_some())
        };
        for item in self.bulk.void_where(is_tell) {
            for (raw, frame) in frames(&item) {
                let Some(tell) = WaitingTell::parse(raw) else { continue };
                asks.extend(tell.correlation);
                let id = AccountId::of(tell.target);
                match raw.kind {
                    // This is the first chunk of a message. The item also contains the remaining
                    // chunks.
                    FrameKind::CHUNK => earlier.push_chunks(id, item.to_vec()),
                    _ => earlier.push_frame(id, frame),
                }
            }
        }
        self.flow.held.put_before(earlier);
        for id in self.flow.held.accounts() {
            self.flow.credit.hold(id, true);
        }
        asks
    }

    /// Resets the credit of all accounts for a new incarnation of the peer.
    pub(super) fn begin_credit(&mut self) {
        let waiting = self.waiting();
        self.flow.credit.begin(waiting.into_iter());
        self.flow.ready_all();
    }

    /// Resets the per-link counts for a new link to the same incarnation.
    pub(super) fn renew_credit(&mut self) {
        let waiting = self.waiting();
        self.flow.credit.begin_link(waiting.into_iter());
    }

    /// Refunds the credit spent on the tells in the lanes, which are about to be discarded.
    pub(super) fn refund(&mut self) {
        for (id, bytes) in self.waiting() {
            self.flow.credit.refund(id, bytes);
        }
        for id in self.flow.held.accounts() {
            self.flow.credit.hold(id, false);
        }
        self.flow.ready.clear();
    }

    /// Moves about a quantum of held tells that have credit into their lanes. Appends the positions
    /// of released asks to `asks`.
    pub(super) fn release(&mut self, asks: &mut Vec<(u64, Position)>) {
        let mut released = 0;
        while released < QUANTUM {
            let Some(id) = self.flow.ready.front().copied() else { return };
            let bytes = self.release_some(id, asks);
            released += bytes;
            if bytes == 0 {
                let is_held = self.flow.held.has(id);
                self.flow.credit.hold(id, is_held);
                self.flow.has_emptied |= !is_held;
                self.flow.ready.pop_front();
            }
        }
        // Start the next call with a different account, for fairness.
        self.flow.ready.rotate_left(1);
    }

    /// Moves an account's first held tells into their lane, as far as credit allows. Returns the
    /// number of bytes moved.
    fn release_some(&mut self, id: AccountId, asks: &mut Vec<(u64, Position)>) -> usize {
        let Some(item) = self.flow.held.lend_first(id) else { return 0 };
        let (gone, rest) = match item {
            HeldItem::Chunks(chunks) => self.release_chunks(id, chunks, asks),
            HeldItem::Frames { bytes, begin } => self.release_frames(id, bytes, begin, asks),
            HeldItem::Undecided(_) => (Gone::default(), Some(item)),
        };
        self.flow.held.settle(id, gone, rest);
        gone.bytes
    }

    fn release_chunks(
        &mut self,
        id: AccountId,
        chunks: Vec<u8>,
        asks: &mut Vec<(u64, Position)>,
    ) -> (Gone, Option<HeldItem>) {
        let Self { flow, names, ordinary, bulk, .. } = self;
        let first = wire::split_frame(&chunks).and_then(|(raw, _)| WaitingTell::parse(raw));
        let paid = first.filter(|tell| flow.credit.spend_for_held(id, tell.payload as u64));
        let Some(tell) = paid else { return (Gone::default(), Some(HeldItem::Chunks(chunks))) };
        let (ask, payload, bytes) = (tell.correlation, tell.payload, chunks.len());
        let (target, is_of_service) =
            (names.text(tell.target).to_owned(), names.is_of_service(&tell));
        let number = bulk.push(chunks, payload, Some(&target), ordinary.offered());
        asks.extend(ask.map(|ask| (ask, Position::Bulk(number))));
        if is_of_service {
            self.note_unmissed(Position::Bulk(number), Loss::IsNone);
        }
        (Gone { frames: 1, bytes }, None)
    }

    fn release_frames(
        &mut self,
        id: AccountId,
        bytes: Vec<u8>,
        begin: usize,
        asks: &mut Vec<(u64, Position)>,
    ) -> (Gone, Option<HeldItem>) {
        let Self { flow, names, ordinary, bulk, .. } = self;
        let (mut at, mut frames, mut of_services) = (begin, 0, Vec::new());
        while at - begin < QUANTUM {
            let waiting = bytes.get(at..).unwrap_or_default();
            let Some((raw, behind)) = wire::split_frame(waiting) else { break };
            let (frame, _) = waiting.split_at(waiting.len() - behind.len());
            let Some(tell) = WaitingTell::parse(raw) else { break };
            if !flow.credit.spend_for_held(id, tell.payload as u64) {
                break;
            }
            let append = |out: &mut Vec<u8>| {
                out.extend_from_slice(frame);
                Ok(())
            };
            let target = if bulk.is_empty() { "" } else { names.text(tell.target) };
            let position = if bulk.holds(target) {
                bulk.follow(target, tell.payload, append).map(Position::Bulk)
            } else {
                ordinary.append(tell.payload, append).map(Position::Ordinary)
            };
            asks.extend(tell.correlation.zip(position.ok()));
            of_services.extend(position.ok().filter(|_| names.is_of_service(&tell)));
            at += frame.len();
            frames += 1;
        }
        of_services.into_iter().for_each(|it| self.note_unmissed(it, Loss::IsNone));
        (Gone { frames, bytes: at - begin }, HeldItem::rest(bytes, at))
    }

    /// Returns the account and payload size of each tell in the lanes.
    fn waiting(&self) -> Vec<(AccountId, u64)> {
        let mut waiting = Vec::new();
        for bytes in self.ordinary.slabs().chain(self.bulk.messages()) {
            let tells = frames(bytes).filter_map(|(raw, _)| WaitingTell::parse(raw));
            waiting.extend(tells.map(|tell| (AccountId::of(tell.target), tell.payload as u64)));
        }
        waiting
    }
}

/// Iterates over consecutive frames, yielding each parsed frame with its raw bytes.
fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (RawFrame<'_>, &[u8])> {
    std::iter::from_fn(move || {
        let (raw, behind) = wire::split_frame(bytes)?;
        let (frame, _) = bytes.split_at(bytes.len() - behind.len());
        bytes = behind;
        Some((raw, frame))
    })
}
