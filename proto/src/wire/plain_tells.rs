//! Batched decoding of plain tells: consecutive frames with the most common header and the same
//! target and manifest.
//!
//! Many small messages to an actor usually arrive back to back. Such a run is taken from the
//! decoder as a batch, and can be stored in its wire form.

use std::ops::Range;

use super::{FrameKind, PREFIX_BYTES, TellHeader, TextId};

/// A run of consecutive plain tells with the same target and manifest.
#[derive(Clone, Copy, Debug)]
pub struct PlainTells<'a> {
    /// The target of every tell in the run.
    pub target: TextId,
    /// The manifest of every tell in the run.
    pub manifest: TextId,
    /// The number of tells; at least 1.
    pub count: usize,
    /// The encoded frames, including their length prefixes and headers.
    pub frames: &'a [u8],
}

impl<'a> PlainTells<'a> {
    /// The number of bytes in a frame before the payload.
    pub const FRONT: usize = PREFIX_BYTES + HEADER_BYTES;

    /// Returns the run at the start of `bytes`: at most `max_count` tells, each with at most
    /// `max_payload` bytes of payload.
    #[inline]
    pub(super) fn parse(bytes: &'a [u8], max_count: usize, max_payload: usize) -> Option<Self> {
        let header: [u8; HEADER_BYTES] = *bytes.get(PREFIX_BYTES..)?.first_chunk()?;
        let (kind, body) = header.split_first()?;
        if *kind != FrameKind::TELL.0 {
            return None;
        }
        let (target, manifest, _) = TellHeader::parse_plain(body)?;
        let mut rest = bytes;
        let mut count = 0;
        while let Some((prefix, after_prefix)) = rest.split_first_chunk::<PREFIX_BYTES>() {
            let length = u32::from_be_bytes(*prefix) as usize;
            let is_same_header = after_prefix.first_chunk() == Some(&header);
            if !is_same_header
                || length < HEADER_BYTES
                || length - HEADER_BYTES > max_payload
                || count == max_count
            {
                break;
            }
            let Some(next) = after_prefix.get(length..) else { break };
            (rest, count) = (next, count + 1);
        }
        let frames = bytes.get(..bytes.len() - rest.len()).filter(|_| count > 0)?;
        Some(Self { target, manifest, count, frames })
    }

    /// Returns the total size of the payloads, in bytes.
    #[must_use]
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        self.frames.len() - self.count * Self::FRONT
    }

    /// Returns an iterator over the payloads.
    pub fn payloads(self) -> impl Iterator<Item = &'a [u8]> {
        let mut offset = 0;
        (0..self.count).map(move |_| {
            let payload = Self::payload(self.frames, offset);
            offset = payload.end;
            self.frames.get(payload).unwrap_or_default()
        })
    }

    /// Returns the byte range of the payload of the frame that starts at offset `offset`. The end
    /// of the range is also the end of the frame.
    #[must_use]
    #[inline]
    pub fn payload(frames: &[u8], offset: usize) -> Range<usize> {
        let prefix = frames.get(offset..).and_then(|rest| rest.first_chunk().copied());
        let length = prefix.map_or(HEADER_BYTES, |prefix| u32::from_be_bytes(prefix) as usize);
        offset + Self::FRONT..offset + PREFIX_BYTES + length
    }

    /// Appends a frame with a zeroed header, intended to be read only by
    /// [`payload`](Self::payload). The frame's length must fit in a `u32`.
    #[inline]
    pub fn append_nameless(payload: &[u8], frames: &mut Vec<u8>) {
        let length = u32::try_from(payload.len() + HEADER_BYTES).unwrap_or(u32::MAX);
        let [a, b, c, d] = length.to_be_bytes();
        let header = [a, b, c, d, 0, 0, 0, 0, 0, 0];
        frames.extend_from_slice(&header);
        frames.extend_from_slice(payload);
    }
}

/// The combined size in bytes of the kind, the flags, the target id and the manifest id.
const HEADER_BYTES: usize = 6;

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a panic is acceptable in tests")]
mod tests {
    use super::*;
    use crate::wire::{FrameDecoder, begin, finish};

    fn id(number: u16) -> TextId {
        TextId::new(number).unwrap()
    }

    fn tell(target: u16, payload: &[u8], out: &mut Vec<u8>) {
        TellHeader::encode_plain(id(target), id(9), payload, out).unwrap();
    }

    /// Creates a decoder with `bytes` as its unread input.
    fn decoder(bytes: &[u8]) -> FrameDecoder {
        FrameDecoder::of(bytes.to_vec())
    }

    #[test]
    fn tells_with_same_header_are_batched() {
        let mut bytes = Vec::new();
        for payload in [&b"a"[..], b"", b"ccc"] {
            tell(7, payload, &mut bytes);
        }
        tell(8, b"to another one", &mut bytes);
        let mut decoder = decoder(&bytes);
        let tells = decoder.next_plain_tells(100, 100).unwrap();
        assert_eq!((tells.target, tells.manifest, tells.count), (id(7), id(9), 3));
        assert_eq!(tells.payload_bytes(), 4);
        assert_eq!(tells.payloads().collect::<Vec<_>>(), [&b"a"[..], b"", b"ccc"]);
        assert_eq!(decoder.next_plain_tells(100, 100).unwrap().target, id(8));
        assert!(decoder.next_plain_tells(100, 100).is_none() && !decoder.is_mid_frame());
    }

    #[test]
    fn batch_ends_at_limits_and_at_other_frames() {
        let mut bytes = Vec::new();
        for _ in 0..3 {
            tell(7, b"four", &mut bytes);
        }
        let tells_len = bytes.len();
        let mark = begin(&mut bytes, FrameKind::GOSSIP);
        bytes.extend_from_slice(b"something else");
        finish(&mut bytes, mark, 100).unwrap();
        for (end, max_count, max_payload, expected) in [
            (bytes.len(), 9, 4, Some(3)),
            (bytes.len(), 2, 4, Some(2)),
            (bytes.len(), 9, 3, None),
            (tells_len - 1, 9, 4, Some(2)),
            (13, 9, 4, None),
            (5, 9, 4, None),
            (0, 9, 4, None),
        ] {
            let mut decoder = decoder(&bytes[..end]);
            let found = decoder.next_plain_tells(max_count, max_payload).map(|tells| tells.count);
            assert_eq!(found, expected, "{end} {max_count} {max_payload}");
            let rest = decoder.buffered();
            assert_eq!(rest, end - expected.unwrap_or(0) * (PlainTells::FRONT + 4));
        }
        let mut gossip = decoder(&bytes[tells_len..]);
        assert!(gossip.next_plain_tells(9, 99).is_none());
        assert_eq!(gossip.next_frame().unwrap().unwrap().kind, FrameKind::GOSSIP);
    }

    #[test]
    fn invalid_length_yields_no_batch() {
        let mut bytes = Vec::new();
        tell(7, b"", &mut bytes);
        for length in [0, 1, 5, u32::MAX] {
            bytes[..4].copy_from_slice(&length.to_be_bytes());
            assert!(decoder(&bytes).next_plain_tells(9, usize::MAX).is_none(), "{length}");
        }
    }

    #[test]
    fn frame_with_zeroed_header_is_read_by_offset() {
        let mut frames = Vec::new();
        PlainTells::append_nameless(b"one", &mut frames);
        PlainTells::append_nameless(b"", &mut frames);
        let one = PlainTells::payload(&frames, 0);
        assert_eq!(frames[one.clone()], *b"one");
        let other = PlainTells::payload(&frames, one.end);
        assert_eq!((other.len(), other.end), (0, frames.len()));
        // Reading past the last frame yields no payload and does not panic.
        assert_eq!(frames.get(PlainTells::payload(&frames, other.end)), None);
    }
}
