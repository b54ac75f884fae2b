//! Frame encoding for outbound tells and replies.
//!
//! Writes headers with dictionary ids, and parses queued frames for flow control and dead letters.

use std::any::TypeId;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use super::OfferError;
use super::descriptions::{Descriptions, Name};
use crate::codec::{CodecEntry, CodecRegistry};
use crate::format::{Descriptor, Interned};
use crate::frame::{self, ClusterFrame};
use crate::node::outbox::send_window::AccountId;
use crate::trace::Trace;
use crate::wire::{
    self, ChunkHeader, Define, Definitions, Extensions, FrameError, FrameKind, RawFrame, TextId,
    TextRef,
};

/// An outbound tell or ask with an encoded payload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outgoing<'a> {
    pub(crate) target: &'a str,
    /// The caller's cache of the target's dictionary id, or 0 if the id is not known yet.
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

/// The dictionary key of a message type.
///
/// `type_id` and `form`, the index of the encoding, identify the entry. `descriptor` provides the
/// text and the format on first use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WireName {
    pub(crate) type_id: TypeId,
    pub(crate) form: u16,
    pub(crate) descriptor: &'static Descriptor,
}

/// The placeholder that supplies the `TypeId` of all untyped messages.
pub(crate) enum Untyped {}

impl From<&'static Interned> for WireName {
    /// Returns the name for forwarded messages of another build's format.
    fn from(interned: &'static Interned) -> Self {
        let type_id = TypeId::of::<Interned>();
        Self { type_id, form: interned.number, descriptor: &interned.descriptor }
    }
}

impl PartialEq for WireName {
    fn eq(&self, other: &Self) -> bool {
        (self.type_id, self.form) == (other.type_id, other.form)
    }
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
        let id = names.intern_cached(self.target, self.target_id);
        Some(AccountId::of(text_ref(self.target, id)))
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
            let target = names.intern_cached(self.target, self.target_id);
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
        let target = names.intern_cached(self.target, self.target_id);
        let sender = self.sender.map(|text| text_ref(text, names.definitions.intern(text)));
        let mut literal = String::new();
        let manifest = names.manifest(self.manifest, &mut literal)?;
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
        let mut literal = String::new();
        let manifest = match self.manifest {
            ReplyName::Local(name) => names.manifest(name, &mut literal)?,
            ReplyName::Relayed(text) => TextRef::Literal(text),
        };
        let header = wire::ReplyHeader::new(self.correlation, manifest);
        header.encode(out).map_err(|_| OfferError::Unframeable)
    }
}

/// The dictionary ids of paths and manifests. An id stays valid for the lifetime of the outbox.
#[derive(Debug, Default)]
pub(super) struct NameTable {
    definitions: Definitions,
    descriptions: Descriptions,
    /// Whether the active link leads to a peer that does not know descriptions.
    pub(super) omits_descriptions: bool,
    /// The node's types, in whose layouts untyped code receives and sends its messages.
    pub(super) registry: Option<CodecRegistry>,
    /// The names by type and encoding, or `None` if the format has found no room.
    manifests: HashMap<(TypeId, u16), Option<Name>, BuildHasherDefault<IdHasher>>,
    /// The named types whose tracing has failed, until a link reports them.
    pub(super) untraceable: Vec<Descriptor>,
    /// A cache of the most recent lookup in `manifests`, because consecutive messages often have
    /// the same type.
    last: Option<((TypeId, u16), TextId)>,
    /// The manifests that belong to built-in services.
    service_manifests: Vec<TextId>,
}

impl NameTable {
    /// Appends the definitions and descriptions after the first `defined`, which the link has
    /// already seen, and updates `defined`.
    pub(super) fn define(&self, defined: &mut usize, out: &mut Vec<u8>) {
        let total = self.definitions.len() + self.descriptions.len();
        if *defined == total {
            return;
        }
        let described = self.descriptions.count_within(*defined);
        if !self.omits_descriptions {
            self.descriptions.encode_after(described, out);
        }
        for (id, text) in self.definitions.since(*defined - described) {
            let written = frame::encode_define(Define { id, text }, out);
            debug_assert!(written.is_ok(), "a definition fits by construction");
        }
        *defined = total;
    }

    /// Returns whether the peer will learn the format of the messages with this name.
    pub(super) fn describes(&mut self, name: WireName) -> bool {
        self.name(name).is_some()
    }

    /// Returns the format that belongs to a wire name in a header.
    #[cfg(feature = "admin")]
    pub(super) fn format(&self, name: TextRef<'_>) -> Option<&str> {
        self.descriptions.format(name)
    }

    /// Resolves a dictionary id or a literal to its text.
    pub(super) fn text<'a>(&'a self, text: TextRef<'a>) -> &'a str {
        match text {
            TextRef::Literal(text) => text,
            TextRef::Id(id) => {
                self.definitions.since(id.index()).next().map_or("", |(_, text)| text)
            }
        }
    }

    /// Records that a manifest belongs to a built-in service.
    pub(super) fn mark_service_manifest(&mut self, name: WireName) {
        if let Ok(TextRef::Id(id)) = self.find_manifest(name, &mut String::new()) {
            self.service_manifests
                .extend(Some(id).filter(|id| !self.service_manifests.contains(id)));
        }
    }

    /// Returns whether the tell's manifest belongs to a built-in service.
    pub(super) fn is_service_message(&self, tell: &QueuedTellHeader<'_>) -> bool {
        matches!(tell.manifest, TextRef::Id(id) if self.service_manifests.contains(&id))
    }

    /// Returns all texts in the order of their ids.
    pub(super) fn texts(&self) -> Vec<String> {
        self.definitions.since(0).map(|(_, text)| text.to_owned()).collect()
    }

    #[inline]
    fn intern_cached(&mut self, text: &str, cached: &AtomicU16) -> Option<TextId> {
        match TextId::new(cached.load(Ordering::Relaxed)) {
            Some(id) => Some(id),
            None => {
                let id = self.definitions.intern(text)?;
                cached.store(id.get(), Ordering::Relaxed);
                Some(id)
            }
        }
    }

    #[inline]
    fn manifest<'a>(
        &mut self,
        name: WireName,
        literal: &'a mut String,
    ) -> Result<TextRef<'a>, OfferError> {
        match self.last_manifest(name) {
            Some(id) => Ok(TextRef::Id(id)),
            None => self.find_manifest(name, literal),
        }
    }

    /// Returns the manifest's id if the manifest matches the most recent lookup.
    #[inline]
    fn last_manifest(&self, name: WireName) -> Option<TextId> {
        self.last.filter(|(last, _)| *last == (name.type_id, name.form)).map(|(_, id)| id)
    }

    fn find_manifest<'a>(
        &mut self,
        name: WireName,
        literal: &'a mut String,
    ) -> Result<TextRef<'a>, OfferError> {
        let id = self.name(name).ok_or(OfferError::TooManyFormats)?.id;
        match id {
            Some(id) => self.last = Some(((name.type_id, name.form), id)),
            None => *literal = format!("{}:{}", name.descriptor.codec, name.descriptor.manifest),
        }
        Ok(text_ref(literal, id))
    }

    fn name(&mut self, name: WireName) -> Option<Name> {
        let Self { definitions, descriptions, registry, manifests, untraceable, .. } = self;
        *manifests.entry((name.type_id, name.form)).or_insert_with(|| {
            let is_foreign = name.type_id == TypeId::of::<Interned>();
            if let Some(interned) = is_foreign.then(|| Interned::get(name.form)).flatten() {
                let Descriptor { codec, manifest, .. } = interned.descriptor;
                let entry = registry.as_ref().and_then(|it| it.find_parts(codec, manifest));
                return descriptions.add_foreign(definitions, interned.format, entry.is_some());
            }
            let registry = registry.as_ref().filter(|_| name.type_id == TypeId::of::<Untyped>());
            let Descriptor { codec, manifest, .. } = name.descriptor;
            let registered = registry.and_then(|registry| registry.find_parts(codec, manifest));
            let descriptor = registered.map_or(name.descriptor, CodecEntry::descriptor);
            let types = [*descriptor].into_iter().chain(descriptor.part_descriptors());
            untraceable.extend(types.filter(Descriptor::is_untraceable));
            descriptions.add_own(definitions, &descriptor.format())
        })
    }
}

/// A tell or reply that was never written to a link.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Undelivered<'a> {
    /// A tell or ask.
    Tell { target: &'a str, manifest: &'a str, ask: Option<u64> },
    /// A reply.
    Reply { manifest: &'a str, ask: u64 },
}

impl<'a> Undelivered<'a> {
    /// Returns whether the message is an ask, whose caller is notified of the failure.
    pub(crate) fn is_ask(&self) -> bool {
        matches!(self, Self::Tell { ask: Some(_), .. })
    }

    /// Parses a queued frame. Returns `None` for a continuation chunk.
    pub(super) fn parse(raw: RawFrame<'a>, texts: &'a [String]) -> Option<Self> {
        let resolve = |text: TextRef<'a>| match text {
            TextRef::Literal(text) => text,
            TextRef::Id(id) => texts.get(id.index()).map_or("", String::as_str),
        };
        Some(match ClusterFrame::parse(unwrap_first_chunk(raw)?) {
            Ok(ClusterFrame::Tell(header, _)) => Self::Tell {
                target: resolve(header.target),
                manifest: resolve(header.manifest),
                ask: header.correlation,
            },
            Ok(ClusterFrame::Reply(header, _)) => {
                Self::Reply { manifest: resolve(header.manifest), ask: header.correlation }
            }
            Ok(_) | Err(_) => Self::Tell { target: "", manifest: "", ask: None },
        })
    }
}

/// The fields of a queued tell that flow control needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueuedTellHeader<'a> {
    pub(super) target: TextRef<'a>,
    manifest: TextRef<'a>,
    /// The total payload size in bytes, over all chunks.
    pub(super) payload: usize,
    pub(super) correlation: Option<u64>,
}

impl<'a> QueuedTellHeader<'a> {
    /// Parses a frame or a first chunk. Returns `None` if the message is not a tell.
    pub(super) fn parse(raw: RawFrame<'a>) -> Option<Self> {
        let frame = unwrap_first_chunk(raw)?;
        if frame.kind != FrameKind::TELL {
            return None;
        }
        if let Some((target, manifest, payload)) = wire::TellHeader::parse_plain(frame.body) {
            if raw.kind == FrameKind::TELL {
                let target = TextRef::Id(target);
                let manifest = TextRef::Id(manifest);
                return Some(Self { target, manifest, payload: payload.len(), correlation: None });
            }
        }
        let (header, first_part) = wire::TellHeader::parse(frame.body).ok()?;
        let remaining_bytes = match raw.kind {
            FrameKind::CHUNK => total_body_size(raw)?.checked_sub(frame.body.len())?,
            _ => 0,
        };
        let wire::TellHeader { target, manifest, correlation, .. } = header;
        Some(Self { target, manifest, payload: first_part.len() + remaining_bytes, correlation })
    }
}

/// Returns the total body size that a first chunk announces.
fn total_body_size(raw: RawFrame<'_>) -> Option<usize> {
    let (header, _) = ChunkHeader::parse(raw.body).ok()?;
    usize::try_from(header.start?.total).ok()
}

/// Unwraps a first chunk into the frame that the chunk starts, truncated at the end of the chunk.
/// The frame's header is always complete.
///
/// Returns other frames unchanged, and `None` for a continuation chunk.
fn unwrap_first_chunk(raw: RawFrame<'_>) -> Option<RawFrame<'_>> {
    if raw.kind != FrameKind::CHUNK {
        return Some(raw);
    }
    let (header, body) = ChunkHeader::parse(raw.body).ok()?;
    header.start.map(|start| RawFrame { kind: start.kind, body })
}

/// A pass-through hasher for `TypeId`, whose bits are already well distributed.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, bits: u64) {
        self.0 ^= bits;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

fn text_ref(text: &str, id: Option<TextId>) -> TextRef<'_> {
    id.map_or(TextRef::Literal(text), TextRef::Id)
}

/// Room for a deadline, a trace and the key of an entity.
const USUAL_EXTENSIONS_BYTES: usize = 112;
