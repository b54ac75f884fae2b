//! Frame dispatch: parses and encodes each kind of frame.
//!
//! This module (layer 3) is the only place that maps frame kinds to their meanings. The mapping
//! allows gossip and tells to share an association.
//!
//! | Kind | Variant | Consumer |
//! |---|---|---|
//! | 1 HELLO | [`ClusterFrame::Hello`] | The acceptor's handshake |
//! | 2 CONTROL | [`ClusterFrame::Control`] | The association |
//! | 3 GOSSIP | [`ClusterFrame::Gossip`] | The gossip sink |
//! | 4 TELL | [`ClusterFrame::Tell`] | The remote message sink |
//! | 5 REPLY | [`ClusterFrame::Reply`] | The pending ask |
//! | 6 DEFINE | [`ClusterFrame::Define`] | The link's dictionary |
//! | 7 CHUNK | [`ClusterFrame::Chunk`] | The link's reassembly, which yields a tell or reply |
//! | 8 FAILURE | [`ClusterFrame::Failure`] | The pending ask |
//! | 9 LAST | [`ClusterFrame::Last`] | Acknowledgement tracking |
//! | 10 PROOF | [`ClusterFrame::Proof`] | The shared secret exchange of the handshake |
//! | 11 PACKS | [`ClusterFrame::Packs`] | The link's writer |
//! | 12 PACKED | [`ClusterFrame::Packed`] | The link, which dispatches the contained frames |
//! | 13 BULK | [`ClusterFrame::Bulk`] | The link, which reads its second stream |
//! | 14 ROSTER | [`ClusterFrame::Roster`] | The failover protocol |
//! | 15 CANCEL | [`ClusterFrame::Cancel`] | The receiver's record of cancelled asks |
//! | 16 DESCRIBE | [`ClusterFrame::Describe`] | The link's table of formats |
//! | 17 SUCCESSION | [`ClusterFrame::Succession`] | The membership task |
//! | Other | [`ClusterFrame::Unknown`] | None; the frame is counted and skipped |

use std::time::Duration;

use crate::association::control::{ControlPdu, ControlPduError, Hello, decode_pdu, encode_pdu};
use crate::codec::ListFault;
use crate::event::Reason;
use crate::link_error::{LinkError, LinkErrorKind};
use crate::secret::{ProofPdu, VERSION_WITH_PROOFS};
use crate::trace::{Trace, TraceBytes};
use crate::wire::{
    self, ChunkHeader, Define, Extensions, Failure, FrameError, FrameKind, HelloPrefix, RawFrame,
    ReplyHeader, TellHeader, TextId, is_tls_record,
};

/// A parsed frame: the unit of traffic on a link between two nodes.
///
/// All traffic between two nodes shares a link, and the variant determines which part of the
/// receiving node gets a frame. A [`Tell`](Self::Tell) goes to the node's `RemoteMessageSink`, which
/// by default delivers it to an actor, and [`Gossip`](Self::Gossip) goes to the cluster membership.
///
/// Nodes parse and dispatch frames themselves, so a program needs this type only to inspect
/// traffic. Payloads are not decoded, and borrow from the buffer that holds the frame.
///
/// # Examples
///
/// ```
/// # use tellwire_proto::{frame::ClusterFrame, wire};
/// // The length, the frame kind `GOSSIP`, and the body.
/// let bytes = [0, 0, 0, 3, 3, b'h', b'i'];
/// let (raw, _rest) = wire::split_frame(&bytes).ok_or("incomplete frame")?;
/// assert!(matches!(ClusterFrame::parse(raw)?, ClusterFrame::Gossip(b"hi")));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub enum ClusterFrame<'a> {
    /// The first frame on a link. The body is parsed only after the version has been found
    /// compatible.
    Hello(HelloPrefix, &'a [u8]),
    /// A control message of the association.
    Control(ControlPdu),
    /// An encoded membership message.
    Gossip(&'a [u8]),
    /// A tell or an ask to an actor, with the encoded message.
    Tell(TellHeader<'a>, &'a [u8]),
    /// The reply to an ask, with the encoded value.
    Reply(ReplyHeader<'a>, &'a [u8]),
    /// A dictionary entry, which assigns an id to a text on this link.
    Define(Define<'a>),
    /// A chunk of a large tell or reply.
    Chunk(ChunkHeader, &'a [u8]),
    /// The actor's error text for a failed ask.
    Failure(Failure<'a>),
    /// The final receive count of a stopping peer. The peer has answered every ask within the
    /// count, and refused all later messages.
    Last(u64),
    /// A step of the shared secret exchange: a challenge, or a proof that the peer knows the
    /// secret.
    Proof(ProofPdu),
    /// Announces that the peer accepts compressed frames.
    Packs,
    /// A compressed block of frames.
    Packed(&'a [u8]),
    /// The number of bytes from the link's second stream that take effect at this position. The
    /// value 0 announces that the peer reads the second stream.
    Bulk(u32),
    /// An encoded message of the failover protocol.
    Roster(&'a [u8]),
    /// Announces that the caller no longer waits for the ask with this correlation number.
    Cancel(u64),
    /// The format in which later messages of one type were written.
    Describe(Describe<'a>),
    /// An encoded message with which members agree on possible successors of their cluster.
    Succession(&'a [u8]),
    /// A frame of a kind that this version does not know. A node counts and skips such a frame.
    Unknown,
}

impl<'a> ClusterFrame<'a> {
    /// Parses a frame.
    ///
    /// # Errors
    /// Returns a [`FrameFault`] if the body is invalid for the frame's kind.
    // Inlined so that the caller's `match` on the result merges with the `match` on the kind.
    #[inline(always)]
    pub fn parse(raw: RawFrame<'a>) -> Result<Self, FrameFault> {
        Ok(match raw.kind {
            FrameKind::TELL => {
                let (header, payload) = TellHeader::parse(raw.body)?;
                Self::Tell(header, payload)
            }
            FrameKind::REPLY => {
                let (header, payload) = ReplyHeader::parse(raw.body)?;
                Self::Reply(header, payload)
            }
            FrameKind::GOSSIP => Self::Gossip(raw.body),
            FrameKind::CONTROL => Self::Control(decode_pdu(raw.body)?),
            FrameKind::DEFINE => Self::Define(Define::parse(raw.body)?),
            FrameKind::CHUNK => {
                let (header, bytes) = ChunkHeader::parse(raw.body)?;
                Self::Chunk(header, bytes)
            }
            FrameKind::FAILURE => Self::Failure(Failure::parse(raw.body)?),
            FrameKind::LAST => {
                let truncated = FrameError::Truncated { what: "receipt" };
                Self::Last(u64::from_be_bytes(*raw.body.first_chunk().ok_or(truncated)?))
            }
            FrameKind::PACKS => Self::Packs,
            FrameKind::PACKED => Self::Packed(raw.body),
            FrameKind::PROOF => Self::Proof(decode_pdu(raw.body)?),
            FrameKind::BULK => {
                let truncated = FrameError::Truncated { what: "number of bytes" };
                Self::Bulk(u32::from_be_bytes(*raw.body.first_chunk().ok_or(truncated)?))
            }
            FrameKind::HELLO => {
                let (prefix, body) = HelloPrefix::parse(raw.body)?;
                Self::Hello(prefix, body)
            }
            FrameKind::ROSTER => Self::Roster(raw.body),
            FrameKind::CANCEL => {
                let truncated = FrameError::Truncated { what: "correlation number" };
                Self::Cancel(u64::from_be_bytes(*raw.body.first_chunk().ok_or(truncated)?))
            }
            FrameKind::DESCRIBE => Self::Describe(Describe::parse(raw.body)?),
            FrameKind::SUCCESSION => Self::Succession(raw.body),
            _ => Self::Unknown,
        })
    }
}

/// The body of a `DESCRIBE` frame, which tells the receiver how later messages were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Describe<'a> {
    /// The dictionary id of the messages' wire name, or `None` for the messages that spell it out.
    pub id: Option<TextId>,
    /// The wire name, followed by the sender's schema hashes and layouts.
    pub format: &'a str,
}

impl<'a> Describe<'a> {
    /// The maximum length of a format in bytes, which fits into a frame for every message limit.
    pub const MAX_FORMAT_BYTES: usize = 60 * 1024;
    /// The maximum total [`cost`](Self::cost) of the descriptions on a link.
    pub const MAX_TOTAL_COST: usize = 2 << 20;

    /// Parses the body of a frame.
    pub fn parse(body: &'a [u8]) -> Result<Self, FrameFault> {
        let (id, format) =
            body.split_first_chunk().ok_or(FrameError::Truncated { what: "text id" })?;
        let id = u16::from_be_bytes(*id);
        let id = (id > 0).then(|| TextId::new(id).ok_or(FrameError::IdOutOfRange { id }));
        let format =
            std::str::from_utf8(format).ok().filter(|it| it.len() <= Self::MAX_FORMAT_BYTES);
        Ok(Self {
            id: id.transpose()?,
            format: format.ok_or(FrameError::NotUtf8 { what: "format" })?,
        })
    }

    /// Appends the whole frame.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameFault> {
        let mark = wire::begin(out, FrameKind::DESCRIBE);
        out.extend(self.id.map_or(0, TextId::get).to_be_bytes());
        out.extend_from_slice(self.format.as_bytes());
        wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
        Ok(())
    }

    /// Returns the approximate memory that the receiver needs for the description, in bytes.
    #[must_use]
    pub fn cost(&self) -> usize {
        self.format.len() + 256
    }
}

/// Returns whether a frame may take effect before tells and replies that were sent earlier.
///
/// A `Goodbye` must not overtake, because all frames after a `Goodbye` are ignored.
pub fn may_overtake(raw: RawFrame<'_>) -> bool {
    match raw.kind {
        FrameKind::GOSSIP | FrameKind::FAILURE | FrameKind::ROSTER | FrameKind::CANCEL => true,
        FrameKind::CONTROL => !matches!(decode_pdu(raw.body), Ok(ControlPdu::Goodbye)),
        _ => false,
    }
}

/// A violation of the wire protocol by a peer. The node closes the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameFault {
    /// A malformed frame or message header.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A malformed control message or `Hello`.
    #[error(transparent)]
    Pdu(#[from] ControlPduError),
    /// A malformed list of accepted codecs.
    #[error(transparent)]
    List(#[from] ListFault),
    /// A frame that is not allowed in the link's current state.
    #[error("unexpected frame for the link's current state")]
    OutOfTurn,
    /// A chunk that does not continue the message currently being transferred on the link.
    #[error(transparent)]
    Chunk(#[from] ChunkFault),
}

impl From<FrameFault> for LinkError {
    fn from(fault: FrameFault) -> Self {
        let kind = match fault {
            FrameFault::Frame(FrameError::TooLarge { length, .. }) if is_tls_record(length) => {
                LinkErrorKind::TlsMismatch
            }
            _ => LinkErrorKind::Other,
        };
        Self::new(kind, fault.to_string())
    }
}

/// A violation of the chunking rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum ChunkFault {
    /// A message starts while another message is incomplete.
    #[error("a chunk starts message {message} while another message is incomplete")]
    Nested { message: u32 },
    /// A chunk continues a message that has not started.
    #[error("a chunk continues message {message}, which has not started")]
    Unbegun { message: u32 },
    /// The first chunk names a frame kind that must not be chunked.
    #[error("frames of kind {0} must not be chunked")]
    Kind(u8),
    /// The announced size exceeds this node's limit.
    #[error("chunked message of {total} bytes exceeds the limit of {limit} bytes")]
    TooLarge { total: usize, limit: usize },
    /// The chunk contains no message bytes.
    #[error("empty chunk")]
    Empty,
    /// The chunks contain more bytes than announced, or end too early.
    #[error("chunks contain {bytes} bytes, but {total} were announced")]
    Total { bytes: usize, total: usize },
}

/// Appends a control frame.
pub fn encode_control(pdu: &ControlPdu, out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::CONTROL);
    encode_pdu(pdu, out).inspect_err(|_| wire::abandon(out, mark))?;
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a `HELLO` frame.
pub fn encode_hello(
    hello: &Hello,
    versions: HelloPrefix,
    out: &mut Vec<u8>,
) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::HELLO);
    versions.encode(out);
    encode_pdu(hello, out).inspect_err(|_| wire::abandon(out, mark))?;
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Returns the protocol versions that a node announces in its `Hello`. The range depends on whether
/// the node has a shared secret.
pub fn versions(has_secret: bool) -> HelloPrefix {
    let min_version = wire::PROTOCOL_VERSION;
    HelloPrefix {
        min_version,
        max_version: if has_secret { VERSION_WITH_PROOFS } else { min_version },
    }
}

/// Appends a `PROOF` frame, a step of the shared secret exchange.
pub fn encode_proof(pdu: &ProofPdu, out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::PROOF);
    encode_pdu(pdu, out).inspect_err(|_| wire::abandon(out, mark))?;
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a `FAILURE` frame with the actor's error text, followed by the `AskFailed` that ends
/// any ask without a reply.
pub fn encode_failure(failure: Failure<'_>, out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::FAILURE);
    failure.encode(out);
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    let Failure { correlation, .. } = failure;
    encode_control(&ControlPdu::AskFailed { correlation, reason: Reason::NoReply }, out)
}

/// Appends a `LAST` frame with the final receive count of a stopping node.
pub fn encode_last(received: u64, out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::LAST);
    out.extend_from_slice(&received.to_be_bytes());
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a `BULK` frame, which marks the position at which `bytes` bytes of the second stream
/// take effect. The value 0 announces that this node reads the second stream.
pub fn encode_bulk(bytes: usize, out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::BULK);
    out.extend_from_slice(&u32::try_from(bytes).unwrap_or(u32::MAX).to_be_bytes());
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a `PACKS` frame, which announces that this node accepts compressed frames.
pub fn encode_packs(out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::PACKS);
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a gossip frame.
pub fn encode_gossip(pdu: &[u8], out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::GOSSIP);
    out.extend_from_slice(pdu);
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a `ROSTER` frame.
pub fn encode_roster(pdu: &[u8], out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::ROSTER);
    out.extend_from_slice(pdu);
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a `SUCCESSION` frame.
pub fn encode_succession(pdu: &[u8], out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::SUCCESSION);
    out.extend_from_slice(pdu);
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a `CANCEL` frame for the ask with this correlation number.
pub fn encode_cancel(correlation: u64, out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::CANCEL);
    out.extend_from_slice(&correlation.to_be_bytes());
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Appends a `DEFINE` frame.
pub fn encode_define(define: Define<'_>, out: &mut Vec<u8>) -> Result<(), FrameFault> {
    let mark = wire::begin(out, FrameKind::DEFINE);
    define.encode(out).inspect_err(|_| wire::abandon(out, mark))?;
    wire::finish(out, mark, wire::DEFAULT_LIMIT)?;
    Ok(())
}

/// Returns the remaining timeout of an ask, if the header contains the extension.
pub fn deadline(extensions: Extensions<'_>) -> Option<Duration> {
    let millis = extensions.get(EXT_DEADLINE)?.first_chunk::<4>()?;
    Some(Duration::from_millis(u64::from(u32::from_be_bytes(*millis))))
}

/// Encodes the remaining timeout of an ask as a header extension.
pub fn deadline_record(timeout: Duration) -> [u8; 7] {
    let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).to_be_bytes();
    let [a, b, c, d] = millis;
    [EXT_DEADLINE, 0, 4, a, b, c, d]
}

/// Returns the message's trace context. The context is empty if the header has none, or if the
/// `otel` feature is disabled.
pub fn trace(extensions: Extensions<'_>) -> Trace {
    if !cfg!(feature = "otel") {
        return Trace::default();
    }
    let Some(bytes) = extensions.get(EXT_TRACE).and_then(<[u8]>::first_chunk) else {
        return Trace::default();
    };
    Trace::read(bytes, extensions.get(EXT_TRACE_STATE).unwrap_or_default())
}

/// Appends the trace context to a message's header extensions.
pub fn append_trace(
    trace: &TraceBytes,
    state: &str,
    records: &mut Vec<u8>,
) -> Result<(), FrameError> {
    Extensions::append(records, EXT_TRACE, trace)?;
    if state.is_empty() {
        return Ok(());
    }
    Extensions::append(records, EXT_TRACE_STATE, state.as_bytes())
}

/// Returns the key of the message's target entity.
pub fn key(extensions: Extensions<'_>) -> Option<&str> {
    std::str::from_utf8(extensions.get(EXT_KEY)?).ok()
}

/// Appends the header extension with the key of the target entity.
///
/// # Errors
/// Returns [`FrameError::ExtensionsLength`] if the extensions together exceed the size limit.
pub fn append_key(key: &str, records: &mut Vec<u8>) -> Result<(), FrameError> {
    Extensions::append(records, EXT_KEY, key.as_bytes())
}

/// Returns the reply formats that the original caller accepts, separated by spaces.
pub fn reply_formats(extensions: Extensions<'_>) -> Option<&str> {
    let formats = extensions.get(EXT_REPLY_FORMATS)?;
    std::str::from_utf8(formats).ok().filter(|text| text.len() <= MAX_REPLY_FORMATS_BYTES)
}

/// Appends the header extension with the accepted reply formats.
///
/// # Errors
/// Returns [`FrameError::ExtensionsLength`] if the extensions together exceed the size limit.
pub fn append_reply_formats(formats: &str, records: &mut Vec<u8>) -> Result<(), FrameError> {
    Extensions::append(records, EXT_REPLY_FORMATS, formats.as_bytes())
}

/// Returns the maximum size in bytes of a reply that can reach the original caller.
pub fn reply_limit(extensions: Extensions<'_>) -> Option<u32> {
    extensions.get(EXT_REPLY_LIMIT)?.first_chunk().copied().map(u32::from_be_bytes)
}

/// Appends the header extension with the maximum size of the reply.
///
/// # Errors
/// Returns [`FrameError::ExtensionsLength`] if the extensions together exceed the size limit.
pub fn append_reply_limit(bytes: u32, records: &mut Vec<u8>) -> Result<(), FrameError> {
    Extensions::append(records, EXT_REPLY_LIMIT, &bytes.to_be_bytes())
}

/// The maximum length of the list of reply formats, in bytes.
pub const MAX_REPLY_FORMATS_BYTES: usize = 128;

/// Header extension of an ask: the remaining timeout in milliseconds, as a big-endian u32.
const EXT_DEADLINE: u8 = 1;
/// Header extension of a tell or ask: the W3C trace context.
const EXT_TRACE: u8 = 2;
/// Header extension of a traced tell or ask: the W3C `tracestate`, as text.
const EXT_TRACE_STATE: u8 = 3;
/// Header extension of a tell or ask to an entity: the entity's key, as text.
const EXT_KEY: u8 = 4;
/// Header extension of a forwarded ask: the formats in which the original caller can read replies
/// of any type, as text.
const EXT_REPLY_FORMATS: u8 = 5;
/// Header extension of a forwarded ask: the maximum size in bytes of a reply that can reach the
/// original caller, as a big-endian u32.
const EXT_REPLY_LIMIT: u8 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_extension_round_trips() {
        let record = deadline_record(Duration::from_millis(1500));
        let extensions = Extensions::parse(&record).unwrap();
        assert_eq!(deadline(extensions), Some(Duration::from_millis(1500)));
    }

    #[test]
    fn key_extension_coexists_with_other_extensions() {
        let mut records = deadline_record(Duration::from_millis(1500)).to_vec();
        append_key("ada", &mut records).unwrap();
        assert_eq!(records, b"\x01\x00\x04\x00\x00\x05\xdc\x04\x00\x03ada");
        let extensions = Extensions::parse(&records).unwrap();
        assert_eq!((key(extensions), deadline(extensions).is_some()), (Some("ada"), true));
        assert_eq!(key(Extensions::NONE), None);
        assert_eq!(key(Extensions::parse(b"\x04\x00\x01\xff").unwrap()), None);
    }

    #[test]
    fn roster_description_and_succession_have_variants() {
        let describe = Describe { id: TextId::new(1), format: "json:a.v1.B" };
        let mut out = Vec::new();
        encode_roster(b"vote", &mut out).unwrap();
        describe.encode(&mut out).unwrap();
        encode_succession(b"heir", &mut out).unwrap();
        let mut rest = &out[..];
        let mut next = || {
            let (raw, remaining) = wire::split_frame(rest).unwrap();
            rest = remaining;
            ClusterFrame::parse(raw).unwrap()
        };
        assert!(matches!(next(), ClusterFrame::Roster(b"vote")));
        assert!(matches!(next(), ClusterFrame::Describe(parsed) if parsed == describe));
        assert!(matches!(next(), ClusterFrame::Succession(b"heir")));
    }

    #[test]
    fn gossip_and_control_frames_share_stream() {
        let mut out = Vec::new();
        encode_gossip(b"rumour", &mut out).unwrap();
        encode_control(&ControlPdu::Goodbye, &mut out).unwrap();
        let (first, rest) = wire::split_frame(&out).unwrap();
        assert!(matches!(ClusterFrame::parse(first), Ok(ClusterFrame::Gossip(b"rumour"))));
        let (second, rest) = wire::split_frame(rest).unwrap();
        let second = ClusterFrame::parse(second);
        assert!(matches!(second, Ok(ClusterFrame::Control(ControlPdu::Goodbye))));
        assert!(rest.is_empty());
    }
}
