//! Frame boundary detection in a byte stream, needed because faults apply to whole frames.
//!
//! After an invalid frame header (a length of 0), the rest of the stream passes through unchanged.

use std::borrow::Cow;

use crate::wire::FrameKind;

/// Tracks the frame boundaries in one direction of a link, without buffering frame bodies.
#[derive(Debug, Default)]
pub(super) struct FrameSplitter {
    /// The header bytes (length and kind) of the next frame received so far.
    header: Vec<u8>,
    /// The number of body bytes remaining in the current frame.
    remaining: usize,
    has_failed: bool,
}

/// A part of a frame, or bytes outside any frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FramePart<'a> {
    /// The kind and total size of the frame, if this part starts a frame.
    pub(super) opens: Option<(FrameKind, usize)>,
    pub(super) bytes: Cow<'a, [u8]>,
    /// Whether this part ends a frame.
    pub(super) closes: bool,
}

impl FrameSplitter {
    /// Removes the next part from the front of `bytes`. Returns `None` if more input is needed; an
    /// incomplete header is buffered.
    pub(super) fn next_part<'a>(&mut self, bytes: &mut &'a [u8]) -> Option<FramePart<'a>> {
        if self.has_failed {
            let all = std::mem::take(bytes);
            return (!all.is_empty()).then(|| unframed(Cow::Borrowed(all)));
        }
        if self.remaining == 0 { self.split_header(bytes) } else { self.split_body(bytes) }
    }

    /// Removes and returns the buffered bytes of an incomplete frame header.
    pub(super) fn take_buffered(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.header)
    }

    fn split_header<'a>(&mut self, bytes: &mut &'a [u8]) -> Option<FramePart<'a>> {
        let wanted = (HEADER_LEN - self.header.len()).min(bytes.len());
        let (taken, rest) = bytes.split_at(wanted);
        self.header.extend_from_slice(taken);
        *bytes = rest;
        let [a, b, c, d, kind] = *self.header.first_chunk::<HEADER_LEN>()?;
        let header = Cow::Owned(std::mem::take(&mut self.header));
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length == 0 {
            self.has_failed = true;
            return Some(unframed(header));
        }
        self.remaining = length - 1;
        let opens = Some((FrameKind(kind), HEADER_LEN + self.remaining));
        Some(FramePart { opens, bytes: header, closes: self.remaining == 0 })
    }

    fn split_body<'a>(&mut self, bytes: &mut &'a [u8]) -> Option<FramePart<'a>> {
        let (taken, rest) = bytes.split_at(self.remaining.min(bytes.len()));
        *bytes = rest;
        self.remaining -= taken.len();
        let part =
            FramePart { opens: None, bytes: Cow::Borrowed(taken), closes: self.remaining == 0 };
        (!taken.is_empty()).then_some(part)
    }
}

fn unframed(bytes: Cow<'_, [u8]>) -> FramePart<'_> {
    FramePart { opens: None, bytes, closes: false }
}

/// The size of a frame header (length and kind), in bytes.
const HEADER_LEN: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    fn split_in_chunks(stream: &[u8], size: usize) -> (Vec<(FrameKind, usize)>, usize, Vec<u8>) {
        let mut splitter = FrameSplitter::default();
        let mut opened = Vec::new();
        let mut closed = 0;
        let mut out = Vec::new();
        for mut chunk in stream.chunks(size) {
            while let Some(part) = splitter.next_part(&mut chunk) {
                opened.extend(part.opens);
                closed += usize::from(part.closes);
                out.extend_from_slice(&part.bytes);
            }
        }
        out.extend(splitter.take_buffered());
        (opened, closed, out)
    }

    #[test]
    fn finds_frames_for_every_chunk_size() {
        let stream = [&[0, 0, 0, 3, 4, 7, 7][..], &[0, 0, 0, 1, 2], &[0, 0, 0, 2, 3, 9]].concat();
        for size in 1..=stream.len() {
            let (opened, closed, out) = split_in_chunks(&stream, size);
            let expected = [(FrameKind::TELL, 7), (FrameKind::CONTROL, 5), (FrameKind::GOSSIP, 6)];
            assert_eq!((opened.as_slice(), closed), (&expected[..], 3));
            assert_eq!(out, stream);
        }
    }

    #[test]
    fn invalid_frames_pass_through_unchanged() {
        let stream = [&[0, 0, 0, 1, 2][..], &[0, 0, 0, 0, 5, 1, 2, 3], b"garbage"].concat();
        for size in 1..=stream.len() {
            let (opened, closed, out) = split_in_chunks(&stream, size);
            assert_eq!((opened.len(), closed), (1, 1));
            assert_eq!(out, stream);
        }
        assert_eq!(split_in_chunks(&[0, 0, 9], 2).2, [0, 0, 9]);
    }
}
