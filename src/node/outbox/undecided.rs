//! Deferred version selection: holds messages until the peer's accepted versions and formats are
//! known.
//!
//! A *form* is a version of a message in a particular format. The peer announces its accepted forms
//! on its first link, and again on the next link after a disconnection. Until then, a message with
//! several forms is stored in all of its forms, among the tells that are waiting for credit. The
//! message thus keeps its place in the order, and other messages incur no overhead.

use super::held::HeldItem;
use super::lanes::Lanes;
use super::message::{Message, Outgoing};
use super::names::WireName;
use super::{OfferError, Outbox, QUANTUM, bulk};
use crate::settings::OutboxSettings;
use crate::wire::{self, FrameKind};

/// A version and format in which a message can be sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Form {
    pub(crate) name: WireName,
    /// Whether this is the fallback form, sent to a peer that is not known to accept any form.
    pub(crate) is_fallback: bool,
}

/// A message in all of its forms, in order of preference. Contains at least one form.
#[derive(Debug, Default)]
pub(super) struct Undecided(Vec<FramedForm>);

#[derive(Debug)]
struct FramedForm {
    form: Form,
    /// The payload size of the message in this form, in bytes.
    payload: usize,
    item: HeldItem,
}

impl Undecided {
    /// Returns the total size of all forms, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|framed| framed.item.bytes()).sum()
    }

    /// Returns the first form for which `accepts` returns `true`, or else the fallback form.
    pub(super) fn decide(self, accepts: impl Fn(&Form) -> bool) -> HeldItem {
        let find = |predicate: &dyn Fn(&Form) -> bool| {
            self.0.iter().position(|framed| predicate(&framed.form))
        };
        let index = find(&accepts).or_else(|| find(&|form| form.is_fallback)).unwrap_or(0);
        self.0.into_iter().nth(index).map(|framed| framed.item).unwrap_or_default()
    }

    /// Removes the forms larger than `limit` bytes.
    ///
    /// If all forms are too large, returns the fallback form, which the caller then rejects as too
    /// large.
    pub(super) fn retain_within(mut self, limit: usize) -> HeldItem {
        if self.all_exceed(limit) {
            return self.decide(|_| false);
        }
        self.0.retain(|framed| framed.payload <= limit);
        HeldItem::Undecided(self)
    }

    fn all_exceed(&self, limit: usize) -> bool {
        self.0.iter().all(|framed| framed.payload > limit)
    }
}

impl Outbox {
    /// Holds a message in all of `forms` until a form is [chosen](Self::decide). `tell` supplies
    /// the remaining header fields.
    #[cold]
    pub(crate) fn offer_undecided(
        &self,
        tell: &Outgoing<'_>,
        forms: &[(Form, Vec<u8>)],
    ) -> Result<(), OfferError> {
        let headers = self.inner.lock().encode_undecided_headers(tell, forms, &self.settings)?;
        // Build the frames without holding the lock, because copying a large message is slow.
        let frame = |((form, payload), header): (&(Form, Vec<u8>), Header)| {
            let item = header.frame(payload)?;
            Ok(FramedForm { form: *form, payload: payload.len(), item })
        };
        let framed: Result<Vec<_>, _> = forms.iter().zip(headers).map(frame).collect();
        let mut inner = self.inner.lock();
        inner.hold_undecided(tell, Undecided(framed?))?;
        if inner.active.is_none() {
            self.wake_now(inner);
        }
        Ok(())
    }

    /// Resolves each undecided message to the first form for which `accepts` returns `true`.
    pub(crate) fn decide(&self, accepts: impl Fn(&Form) -> bool) {
        let mut inner = self.inner.lock();
        inner.flow.held.map_undecided(|message| message.decide(&accepts));
        if inner.active.is_some() {
            inner.flow.mark_all_ready();
        }
        self.wake_for_credit(inner);
    }
}

/// The encoded header of a message in a single form.
struct Header {
    /// The message id, used if the message is split into chunks.
    message_id: u32,
    bytes: Vec<u8>,
}

impl Header {
    fn frame(&self, payload: &[u8]) -> Result<HeldItem, OfferError> {
        if payload.len() > QUANTUM {
            return bulk::split_into_chunks(self.message_id, FrameKind::TELL, &self.bytes, payload)
                .map(HeldItem::Chunks);
        }
        let mut bytes = Vec::new();
        let mark = wire::begin(&mut bytes, FrameKind::TELL);
        bytes.extend_from_slice(&self.bytes);
        bytes.extend_from_slice(payload);
        wire::finish(&mut bytes, mark, usize::MAX).map_err(|_| OfferError::Unframeable)?;
        Ok(HeldItem::Frames { bytes, start: 0 })
    }
}

impl Lanes {
    /// Checks that the message may be held, and encodes the header of each form.
    fn encode_undecided_headers(
        &mut self,
        tell: &Outgoing<'_>,
        forms: &[(Form, Vec<u8>)],
        settings: &OutboxSettings,
    ) -> Result<Vec<Header>, OfferError> {
        if self.is_closed {
            return Err(OfferError::Closed);
        }
        self.admit_held(tell, settings)?;
        let encode_header = |(form, _): &(Form, Vec<u8>)| {
            let mut bytes = Vec::new();
            Outgoing { manifest: form.name, ..*tell }.header(&mut self.names, &mut bytes)?;
            Ok(Header { message_id: self.bulk.reserve(0), bytes })
        };
        forms.iter().map(encode_header).collect()
    }

    fn hold_undecided(
        &mut self,
        tell: &Outgoing<'_>,
        message: Undecided,
    ) -> Result<(), OfferError> {
        if self.is_closed {
            return Err(OfferError::Closed);
        }
        let item = match self.max_message_bytes {
            Some(limit) if message.all_exceed(limit) => return Err(OfferError::TooLarge { limit }),
            Some(limit) => message.retain_within(limit),
            None => HeldItem::Undecided(message),
        };
        if let Some(id) = tell.account(&mut self.names) {
            self.flow.held.push_item(id, tell.target, item);
            self.flow.credit.set_held(id, true);
            self.count_message::<Outgoing<'_>>();
        }
        Ok(())
    }
}
