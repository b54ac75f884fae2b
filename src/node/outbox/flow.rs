//! Credit-based flow control on the sender: tells with credit enter their lane, and tells without
//! credit are held.
//!
//! A tell without credit waits in a separate table, followed by later tells to the same target, so
//! that the lanes stay free for other targets. After a grant, held tells move into their lane when
//! the writer requests the next batch. At most a quantum moves at a time, so that a lane never
//! grows beyond what the writer can schedule fairly.
//!
//! Holding a tell costs more than twice as much as passing the tell through a lane. A sender that
//! can wait therefore receives `Full` instead, and is woken by the next grant.

use super::flow_control::FlowControl;
use super::held::{HeldItem, HeldTells, Released};
use super::lanes::Lanes;
use super::message::Message;
use super::queued::QueuedTellHeader;
use super::{OfferError, QUANTUM};
use crate::association::control::{Grant, Stalled, Standing};
use crate::lane::Lane;
use crate::node::outbox::acks::{LossAccounting, Position};
use crate::node::outbox::send_window::AccountId;
use crate::settings::OutboxSettings;
use crate::wire::{self, FrameKind, RawFrame};

impl Lanes {
    /// Checks the outbox limits for a large message.
    pub(super) fn admit_large<M: Message>(
        &mut self,
        message: &M,
        settings: &OutboxSettings,
    ) -> Result<(), OfferError> {
        let account = message.account(&mut self.names);
        let FlowControl { credit, held, .. } = &mut self.flow;
        let path = message.target().unwrap_or_default();
        let has_credit = account.is_none_or(|id| credit.has_credit(id) && !held.blocks(id, path));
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
            self.flow.has_refused_for_credit = true;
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
            if !self.flow.spend(id, message.target(), size) {
                return self.hold(id, message, settings).map(|()| None);
            }
        }
        let position = self.append_charged(message, settings);
        match (&position, account) {
            (Ok(_), _) => self.count_message::<M>(),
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
        let path = message.target().unwrap_or_default();
        self.flow.held.push(id, path, |out| message.frame(names, out))?;
        self.flow.credit.set_held(id, true);
        self.count_message::<M>();
        Ok(())
    }

    /// Spends credit and returns the chunks if the target has credit. Otherwise, holds the chunks
    /// and returns `None`.
    pub(super) fn spend_or_hold<M: Message>(
        &mut self,
        chunks: Vec<u8>,
        message: &M,
    ) -> Option<Vec<u8>> {
        let Some(id) = message.account(&mut self.names) else { return Some(chunks) };
        if self.flow.spend(id, message.target(), message.payload().len() as u64) {
            return Some(chunks);
        }
        self.flow.held.push_chunks(id, message.target().unwrap_or_default(), chunks);
        self.flow.credit.set_held(id, true);
        None
    }

    /// Removes and returns the held messages larger than `limit` bytes.
    pub(super) fn remove_held_larger_than(&mut self, limit: usize) -> Vec<Vec<u8>> {
        let is_too_large = |chunks: &[u8]| {
            let first = wire::split_frame(chunks).and_then(|(raw, _)| QueuedTellHeader::parse(raw));
            first.is_some_and(|tell| tell.payload > limit)
        };
        let accounts = self.flow.held.accounts();
        self.flow.held.map_undecided(|message| message.retain_within(limit));
        let removed = self.flow.held.remove_chunked_where(is_too_large);
        for id in accounts {
            self.flow.credit.set_held(id, self.flow.held.contains(id));
        }
        removed
    }

    /// Applies the receiver's grants, and marks accounts with held tells as ready.
    pub(super) fn grant(&mut self, grants: &[Grant]) {
        for grant in grants {
            let Some(id) = AccountId::new(grant.account) else { continue };
            self.flow.credit.grant(id, grant.granted);
            self.flow.mark_ready(id);
        }
    }

    /// Applies the receiver's account totals at the beginning of a link.
    pub(super) fn reconcile_credit(&mut self, accounts: &[Standing], is_last: bool) {
        for totals in accounts {
            self.flow.credit.reconcile(totals);
        }
        if is_last {
            self.flow.credit.reconcile_unreported();
            self.flow.mark_all_ready();
        }
    }

    /// Moves all tells from the lanes back to the held table, because their credit was granted by a
    /// previous incarnation of the peer.
    ///
    /// Returns the correlation ids of the moved asks. Must be called only while no link is active.
    pub(super) fn hold_all(&mut self) -> Vec<u64> {
        let mut earlier = HeldTells::default();
        let mut asks = Vec::new();
        for slab in self.ordinary.drain() {
            for (raw, frame) in frames(&slab) {
                match QueuedTellHeader::parse(raw) {
                    Some(tell) => {
                        let path = self.names.text(tell.target);
                        earlier.push_frame(AccountId::of(tell.target), path, frame);
                        asks.extend(tell.correlation);
                    }
                    None => self.ordinary.append_frame(frame),
                }
            }
        }
        let is_tell = |bytes: &[u8]| {
            frames(bytes).next().is_some_and(|(raw, _)| QueuedTellHeader::parse(raw).is_some())
        };
        for item in self.bulk.remove_where(is_tell) {
            for (raw, frame) in frames(&item) {
                let Some(tell) = QueuedTellHeader::parse(raw) else { continue };
                asks.extend(tell.correlation);
                let id = AccountId::of(tell.target);
                let path = self.names.text(tell.target);
                match raw.kind {
                    // This is the first chunk of a message. The item also contains the remaining
                    // chunks.
                    FrameKind::CHUNK => earlier.push_chunks(id, path, item.to_vec()),
                    _ => earlier.push_frame(id, path, frame),
                }
            }
        }
        self.flow.held.prepend(earlier);
        for id in self.flow.held.accounts() {
            self.flow.credit.set_held(id, true);
        }
        asks
    }

    /// Resets the credit of all accounts for a new incarnation of the peer.
    pub(super) fn reset_credit(&mut self) {
        let queued = self.queued_tells();
        self.flow.credit.reset(queued.into_iter());
        for id in self.flow.held.accounts() {
            self.flow.stall(&Stalled { account: id.get(), paths: Vec::new() });
        }
        self.flow.mark_all_ready();
    }

    /// Resets the per-link counts for a new link to the same incarnation.
    pub(super) fn begin_link_credit(&mut self) {
        let queued = self.queued_tells();
        self.flow.credit.begin_link(queued.into_iter());
    }

    /// Refunds the credit spent on the tells in the lanes, which are about to be discarded.
    pub(super) fn refund(&mut self) {
        for (id, bytes) in self.queued_tells() {
            self.flow.credit.refund(id, bytes);
        }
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
                self.flow.credit.set_held(id, self.flow.held.contains(id));
                self.flow.has_drained_account |= !self.flow.held.awaits_credit(id);
                self.flow.ready.pop_front();
            }
        }
        // Start the next call with a different account, for fairness.
        self.flow.ready.rotate_left(1);
    }

    /// Moves an account's first held tells into their lane, as far as credit allows. Returns the
    /// number of bytes moved.
    fn release_some(&mut self, id: AccountId, asks: &mut Vec<(u64, Position)>) -> usize {
        let Some(item) = self.flow.held.take_first(id) else { return 0 };
        let (released, rest) = match item {
            HeldItem::Chunks(chunks) => self.release_chunks(id, chunks, asks),
            HeldItem::Frames { bytes, start } => self.release_frames(id, bytes, start, asks),
            HeldItem::Undecided(_) => (Released::default(), Some(item)),
        };
        self.flow.held.put_back(id, released, rest);
        released.bytes
    }

    fn release_chunks(
        &mut self,
        id: AccountId,
        chunks: Vec<u8>,
        asks: &mut Vec<(u64, Position)>,
    ) -> (Released, Option<HeldItem>) {
        let Self { flow, names, ordinary, bulk, .. } = self;
        let first = wire::split_frame(&chunks).and_then(|(raw, _)| QueuedTellHeader::parse(raw));
        let charged = first.filter(|tell| flow.credit.spend_for_held(id, tell.payload as u64));
        let Some(tell) = charged else {
            return (Released::default(), Some(HeldItem::Chunks(chunks)));
        };
        let ask = tell.correlation;
        let payload = tell.payload;
        let bytes = chunks.len();
        let target = names.text(tell.target).to_owned();
        let is_service_message = names.is_service_message(&tell);
        let number = bulk.push(chunks, payload, Some(&target), ordinary.enqueued());
        asks.extend(ask.map(|ask| (ask, Position::Bulk(number))));
        if is_service_message {
            self.mark_loss_handled(Position::Bulk(number), LossAccounting::Ignored);
        }
        (Released { frames: 1, bytes }, None)
    }

    fn release_frames(
        &mut self,
        id: AccountId,
        bytes: Vec<u8>,
        start: usize,
        asks: &mut Vec<(u64, Position)>,
    ) -> (Released, Option<HeldItem>) {
        let Self { flow, names, ordinary, bulk, .. } = self;
        let mut offset = start;
        let mut frames = 0;
        let mut service_positions = Vec::new();
        while offset - start < QUANTUM {
            let unreleased = bytes.get(offset..).unwrap_or_default();
            let Some((raw, remaining)) = wire::split_frame(unreleased) else { break };
            let (frame, _) = unreleased.split_at(unreleased.len() - remaining.len());
            let Some(tell) = QueuedTellHeader::parse(raw) else { break };
            if !flow.credit.spend_for_held(id, tell.payload as u64) {
                break;
            }
            let append = |out: &mut Vec<u8>| {
                out.extend_from_slice(frame);
                Ok(())
            };
            let target = if bulk.is_empty() { "" } else { names.text(tell.target) };
            let position = if bulk.has_frame_for(target) {
                bulk.push_small(target, tell.payload, append).map(Position::Bulk)
            } else {
                ordinary.append(tell.payload, append).map(Position::Ordinary)
            };
            asks.extend(tell.correlation.zip(position.ok()));
            service_positions.extend(position.ok().filter(|_| names.is_service_message(&tell)));
            offset += frame.len();
            frames += 1;
        }
        for position in service_positions {
            self.mark_loss_handled(position, LossAccounting::Ignored);
        }
        (Released { frames, bytes: offset - start }, HeldItem::remainder(bytes, offset))
    }

    /// Returns the account and payload size of each tell in the lanes.
    fn queued_tells(&self) -> Vec<(AccountId, u64)> {
        let mut queued = Vec::new();
        for bytes in self.ordinary.slabs().chain(self.bulk.messages()) {
            let tells = frames(bytes).filter_map(|(raw, _)| QueuedTellHeader::parse(raw));
            queued.extend(tells.map(|tell| (AccountId::of(tell.target), tell.payload as u64)));
        }
        queued
    }
}

/// Iterates over consecutive frames, yielding each parsed frame with its raw bytes.
fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (RawFrame<'_>, &[u8])> {
    std::iter::from_fn(move || {
        let (raw, remaining) = wire::split_frame(bytes)?;
        let (frame, _) = bytes.split_at(bytes.len() - remaining.len());
        bytes = remaining;
        Some((raw, frame))
    })
}
