//! The parsing of queued frames, for flow control and dead letters.

use crate::frame::ClusterFrame;
use crate::wire::{self, ChunkHeader, FrameKind, RawFrame, TextRef};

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
    pub(super) manifest: TextRef<'a>,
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
