//! Frame encoding for outbound tells and replies.
//!
//! Writes headers with the dictionary ids of a [`NameTable`].

use std::sync::atomic::AtomicU16;
use std::time::Duration;

use super::OfferError;
use super::names::{NameTable, WireName, text_ref};
use crate::frame;
use crate::node::outbox::send_window::AccountId;
use crate::trace::Trace;
use crate::wire::{self, Extensions, FrameError, FrameKind, TextRef};

/// An outbound tell or ask with an encoded payload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outgoing<'a> {
    pub(crate) target: &'a str,
    /// The caller's cache of the target's dictionary id or shared account, or 0 at first.
    pub(crate) target_id: &'a AtomicU16,
    pub(crate) manifest: WireName,
    pub(crate) sender: Option<&'a str>,
    pub(crate) ask: Option<AskHeader<'a>>,
    pub(crate) trace: &'a Trace,
    /// The key of the target entity.
    pub(crate) key: Option<&'a str>,
    /// Whether the sender prefers `Full` to having the tell held for lack of credit. Applies only
    /// while an active link can deliver credit.
    pub(crate) can_wait: bool,
    pub(crate) payload: &'a [u8],
}

/// An outbound reply with an encoded payload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OutgoingReply<'a> {
    pub(crate) correlation: u64,
    pub(crate) manifest: ReplyName<'a>,
    pub(crate) payload: &'a [u8],
}

/// The name of a reply's message type.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReplyName<'a> {
    /// The name of a type that this node encoded.
    Local(WireName),
    /// The wire name of a reply that is relayed from another node.
    Relayed(&'a str),
}

/// The part of a header that makes a tell an ask.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AskHeader<'a> {
    pub(crate) correlation: u64,
    pub(crate) timeout: Duration,
    /// The reply formats that the original caller accepts, if the ask is forwarded. A forwarded ask
    /// always has a sender.
    pub(crate) formats: Option<&'a str>,
    /// The maximum size of the reply in bytes, if the ask is forwarded for a caller whose limit is
    /// below this node's limit.
    pub(crate) reply_limit: Option<u32>,
}

/// A message that an outbox can send.
pub(super) trait Message {
    const KIND: FrameKind;

    /// Returns the target path, if any. Messages to the same path must stay in order.
    fn target(&self) -> Option<&str>;

    /// Returns the flow control account to charge, or `None` for a reply, which needs no credit.
    fn account(&self, names: &mut NameTable) -> Option<AccountId>;

    /// Returns whether the sender prefers waiting for credit to having the message held.
    fn can_wait(&self) -> bool;

    fn payload(&self) -> &[u8];

    /// Appends the header. On error, `out` may contain a partial header.
    fn header(&self, names: &mut NameTable, out: &mut Vec<u8>) -> Result<(), OfferError>;

    /// Appends the whole frame. On error, `out` is unchanged.
    #[inline]
    fn frame(&self, names: &mut NameTable, out: &mut Vec<u8>) -> Result<(), OfferError> {
        self.frame_with_header(names, out)
    }

    /// Appends the whole frame with any kind of header. `frame` adds fast paths for common headers.
    fn frame_with_header(
        &self,
        names: &mut NameTable,
        out: &mut Vec<u8>,
    ) -> Result<(), OfferError> {
        let mark = wire::begin(out, Self::KIND);
        if let Err(error) = self.header(names, out) {
            wire::abandon(out, mark);
            return Err(error);
        }
        out.extend_from_slice(self.payload());
        wire::finish(out, mark, usize::MAX).map_err(|_| OfferError::Unframeable)?;
        Ok(())
    }
}

impl Message for Outgoing<'_> {
    const KIND: FrameKind = FrameKind::TELL;

    fn target(&self) -> Option<&str> {
        Some(self.target)
    }

    // Force inlining. Otherwise, unrelated changes determine whether every tell pays for a function
    // call.
    #[inline(always)]
    fn account(&self, names: &mut NameTable) -> Option<AccountId> {
        Some(names.account(self.target, self.target_id))
    }

    fn can_wait(&self) -> bool {
        self.can_wait
    }

    fn payload(&self) -> &[u8] {
        self.payload
    }

    // Force inlining. In a program that also sends asks, the compiler would not inline this
    // function, and every tell would pay for a call.
    #[inline(always)]
    fn frame(&self, names: &mut NameTable, out: &mut Vec<u8>) -> Result<(), OfferError> {
        let is_plain = self.key.is_none() && self.trace.bytes().is_none();
        if self.sender.is_none() && is_plain {
            let target = names.account(self.target, self.target_id).text_id();
            if let Some((target, manifest)) = target.zip(names.last_manifest(self.manifest)) {
                let written = match self.ask {
                    None => wire::TellHeader::encode_plain(target, manifest, self.payload, out),
                    Some(AskHeader { correlation, timeout, .. }) => {
                        wire::TellHeader::encode_plain_ask(
                            target,
                            manifest,
                            correlation,
                            Extensions::spelt(&frame::deadline_record(timeout)),
                            self.payload,
                            out,
                        )
                    }
                };
                return written.map_err(|_| OfferError::Unframeable);
            }
        }
        self.frame_with_header(names, out)
    }

    #[inline]
    fn header(&self, names: &mut NameTable, out: &mut Vec<u8>) -> Result<(), OfferError> {
        let target = names.account(self.target, self.target_id).text_id();
        let sender = self.sender.map(|text| text_ref(text, names.definitions.intern_path(text)));
        let manifest = names.manifest(self.manifest)?;
        let deadline = self.ask.map(|ask| frame::deadline_record(ask.timeout));
        let mut records = Vec::new();
        let constrains_reply =
            self.ask.is_some_and(|ask| ask.formats.is_some() || ask.reply_limit.is_some());
        let extensions = match (self.trace.bytes(), self.key, &deadline) {
            (None, None, None) => Extensions::NONE,
            (None, None, Some(deadline)) if !constrains_reply => Extensions::spelt(deadline),
            (_, _, deadline) => {
                records.reserve(USUAL_EXTENSIONS_BYTES);
                records.extend_from_slice(deadline.as_ref().map_or(&[], |record| record));
                self.append_extensions(&mut records).map_err(|_| OfferError::Unframeable)?;
                Extensions::parse(&records).map_err(|_| OfferError::Unframeable)?
            }
        };
        let header = wire::TellHeader {
            target: text_ref(self.target, target),
            manifest,
            sender,
            correlation: self.ask.map(|ask| ask.correlation),
            extensions,
        };
        header.encode(out).map_err(|_| OfferError::Unframeable)
    }
}

impl Outgoing<'_> {
    /// Appends the extension records for the trace, the reply's formats and limit, and the key.
    fn append_extensions(&self, records: &mut Vec<u8>) -> Result<(), FrameError> {
        if let Some(trace) = self.trace.bytes() {
            frame::append_trace(trace, self.trace.state(), records)?;
        }
        if let Some(formats) = self.ask.and_then(|ask| ask.formats) {
            frame::append_reply_formats(formats, records)?;
        }
        if let Some(limit) = self.ask.and_then(|ask| ask.reply_limit) {
            frame::append_reply_limit(limit, records)?;
        }
        if let Some(key) = self.key {
            frame::append_key(key, records)?;
        }
        Ok(())
    }
}

impl Message for OutgoingReply<'_> {
    const KIND: FrameKind = FrameKind::REPLY;

    fn target(&self) -> Option<&str> {
        None
    }

    fn account(&self, _: &mut NameTable) -> Option<AccountId> {
        None
    }

    fn can_wait(&self) -> bool {
        false
    }

    fn payload(&self) -> &[u8] {
        self.payload
    }

    #[inline(always)]
    fn frame(&self, names: &mut NameTable, out: &mut Vec<u8>) -> Result<(), OfferError> {
        if let ReplyName::Local(name) = self.manifest {
            if let Some(manifest) = names.last_manifest(name) {
                let ask = self.correlation;
                let payload = self.payload;
                return wire::ReplyHeader::encode_plain(ask, manifest, payload, out)
                    .map_err(|_| OfferError::Unframeable);
            }
        }
        self.frame_with_header(names, out)
    }

    #[inline]
    fn header(&self, names: &mut NameTable, out: &mut Vec<u8>) -> Result<(), OfferError> {
        let manifest = match self.manifest {
            ReplyName::Local(name) => names.manifest(name)?,
            ReplyName::Relayed(text) => TextRef::Literal(text),
        };
        let header = wire::ReplyHeader::new(self.correlation, manifest);
        header.encode(out).map_err(|_| OfferError::Unframeable)
    }
}

/// Room for a deadline, a trace and the key of an entity.
const USUAL_EXTENSIONS_BYTES: usize = 112;
