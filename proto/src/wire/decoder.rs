//! Frame decoder: splits a byte stream into frames without copying.
//!
//! The caller reads directly into [`FrameDecoder::space`], reports the number of bytes read, and
//! then takes frames until no complete frame is left. Memory use depends on the bytes actually
//! received, never on a length that a peer has merely declared.

use std::fmt;

use super::{DEFAULT_LIMIT, FrameError, FrameKind, PREFIX_BYTES, PlainTells};

/// The read buffer of a link, which splits the received bytes into frames.
///
/// ```text
///  buffer: | consumed    | unread: part of a frame | space to read into |
///          0             start                     end           buffer.len()
/// ```
pub struct FrameDecoder {
    /// Initialized to its full length, so that `space` can return a slice at no cost.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    limit: usize,
    /// Whether the last read filled all available space, which suggests that more data is waiting.
    was_filled: bool,
}

/// A frame borrowed from the buffer of its decoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawFrame<'a> {
    /// The kind of the frame.
    pub kind: FrameKind,
    /// The bytes after the kind.
    pub body: &'a [u8],
}

impl FrameDecoder {
    /// Creates a decoder for frames of at most `limit` bytes, counting the kind and the body. Does
    /// not allocate.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { buffer: Vec::new(), start: 0, end: 0, limit, was_filled: false }
    }

    /// Creates a decoder without a size limit, whose unread input is exactly `buffer`.
    #[doc(hidden)]
    pub fn of(buffer: Vec<u8>) -> Self {
        let end = buffer.len();
        Self { buffer, start: 0, end, limit: usize::MAX, was_filled: false }
    }

    /// Appends a frame taken from another decoder.
    #[doc(hidden)]
    pub fn push(&mut self, frame: RawFrame<'_>) {
        self.buffer.truncate(self.end);
        if self.start >= self.buffer.len() / 2 {
            self.buffer.drain(..self.start);
            self.start = 0;
        }
        let length = u32::try_from(frame.body.len() + 1).unwrap_or(u32::MAX);
        self.buffer.extend_from_slice(&length.to_be_bytes());
        self.buffer.push(frame.kind.0);
        self.buffer.extend_from_slice(frame.body);
        self.end = self.buffer.len();
    }

    /// Sets the frame size limit, effective from the next frame.
    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Returns a non-empty slice to read into.
    ///
    /// The buffer starts at 4 KiB and doubles whenever a read fills the space, up to 64 KiB or the
    /// size required by the frame limit, whichever is less. Beyond that size, the buffer grows only
    /// while a single frame fills the entire buffer. A grown buffer therefore never exceeds twice
    /// the bytes received. If the caller keeps reading without taking frames, the buffer grows by 4
    /// KiB at a time.
    #[inline]
    pub fn space(&mut self) -> &mut [u8] {
        self.rewind();
        if self.was_filled || self.buffer.len() - self.end <= self.buffer.len() / 4 {
            self.compact_and_grow();
        }
        self.buffer.get_mut(self.end..).unwrap_or_default()
    }

    /// Records that `n` bytes were read into the start of [`space`](Self::space). `n` is clamped to
    /// the length of the space.
    #[inline]
    pub fn filled(&mut self, n: usize) {
        let available = self.buffer.len() - self.end;
        self.was_filled = n >= available;
        self.end += n.min(available);
    }

    /// Takes the next complete frame, or returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// Returns [`FrameError::ZeroLength`] or [`FrameError::TooLarge`] if the frame's length is
    /// invalid. The stream cannot be decoded any further, and later calls return the same error.
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<RawFrame<'_>>, FrameError> {
        let unread = self.buffer.get(self.start..self.end).unwrap_or_default();
        let Some((prefix, rest)) = unread.split_first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let length = checked_length(*prefix, self.limit)?;
        let Some(frame) = rest.get(..length) else {
            return Ok(None);
        };
        let (kind, body) = frame.split_first().ok_or(FrameError::ZeroLength)?;
        self.start += PREFIX_BYTES + length;
        Ok(Some(RawFrame { kind: FrameKind(*kind), body }))
    }

    /// Takes the next run of plain tells with identical headers: at most `max_count` tells, each
    /// with at most `max_payload` bytes of payload.
    ///
    /// Returns `None` if the next frame is not such a tell. Use [`next_frame`](Self::next_frame) to
    /// take the frame in this case.
    #[inline]
    pub fn next_plain_tells(
        &mut self,
        max_count: usize,
        max_payload: usize,
    ) -> Option<PlainTells<'_>> {
        let unread = self.buffer.get(self.start..self.end)?;
        let max_payload = max_payload.min(self.limit.saturating_sub(PlainTells::FRONT));
        let tells = PlainTells::parse(unread, max_count, max_payload)?;
        self.start += tells.frames.len();
        Some(tells)
    }

    /// Shrinks the buffer to 4 KiB if no bytes are buffered. Intended for idle links.
    pub fn shrink(&mut self) {
        if self.start != self.end {
            return;
        }
        (self.start, self.end, self.was_filled) = (0, 0, false);
        self.buffer.truncate(INITIAL_BUFFER_BYTES);
        self.buffer.shrink_to(INITIAL_BUFFER_BYTES);
    }

    /// Returns whether the buffered input ends in the middle of a frame. Call this method only
    /// after [`next_frame`](Self::next_frame) has returned `None`.
    #[must_use]
    pub fn is_mid_frame(&self) -> bool {
        self.start != self.end
    }

    /// Returns the number of bytes read but not yet taken as frames.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.end - self.start
    }

    /// Returns the bytes that have been received, but not yet returned in a frame.
    #[doc(hidden)]
    #[must_use]
    pub fn unread(&self) -> &[u8] {
        self.buffer.get(self.start..self.end).unwrap_or_default()
    }

    /// Returns the allocated size of the buffer, in bytes.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    #[cold]
    fn compact_and_grow(&mut self) {
        self.compact();
        let len = self.buffer.len();
        let read_ahead = self.read_ahead();
        if self.was_filled && len < read_ahead {
            self.resize((len * 2).clamp(INITIAL_BUFFER_BYTES, read_ahead));
        } else if self.end == len {
            // The first frame fills the entire buffer. Grow to at most twice the bytes received.
            let wanted = (len * 2).min(self.front_offset().saturating_add(self.first_frame_size()));
            self.resize(wanted.max(len + INITIAL_BUFFER_BYTES));
        }
        self.was_filled = false;
        self.rewind();
    }

    /// Resets the positions to the front of the buffer if there are no unread bytes.
    fn rewind(&mut self) {
        if self.start == self.end {
            (self.start, self.end) = (self.front_offset(), self.front_offset());
        }
    }

    /// Moves the unread bytes to the front of the buffer.
    ///
    /// The bytes belong to a single frame, which is taken before the bytes could be moved again.
    /// Each byte is therefore copied at most once.
    fn compact(&mut self) {
        let front = self.front_offset();
        if self.start > front {
            self.buffer.copy_within(self.start..self.end, front);
            self.end -= self.start - front;
            self.start = front;
        }
    }

    /// Returns the offset of the first frame, which is nonzero in a large buffer.
    ///
    /// Allocators place buffers whose size is a power of two at nearly the same offset within a
    /// page. Some processors copy twenty times more slowly if the low 12 bits of the destination
    /// address are up to 31 bytes past the source (`rep movsb` on Zen 3). The gap avoids this
    /// aliasing.
    fn front_offset(&self) -> usize {
        if self.buffer.len() >= READ_AHEAD { FRONT_GAP } else { 0 }
    }

    fn resize(&mut self, len: usize) {
        self.buffer.reserve_exact(len.saturating_sub(self.buffer.len()));
        self.buffer.resize(len, 0);
    }

    /// Returns the preferred maximum size of a read. A small frame limit keeps the memory cost of
    /// unknown peers low.
    fn read_ahead(&self) -> usize {
        self.limit.saturating_add(PREFIX_BYTES).clamp(INITIAL_BUFFER_BYTES, READ_AHEAD)
    }

    /// Returns the size of the first frame including its length prefix, or 0 if the length is
    /// incomplete or above the limit.
    fn first_frame_size(&self) -> usize {
        let unread = self.buffer.get(self.start..self.end).unwrap_or_default();
        let length = unread.first_chunk().and_then(|p| checked_length(*p, self.limit).ok());
        length.map_or(0, |length| length.saturating_add(PREFIX_BYTES))
    }
}

/// Splits the first frame off `bytes`, which this node must have encoded itself. Returns the frame
/// and the remaining bytes, or `None` if no complete frame is left.
#[must_use]
pub fn split_frame(bytes: &[u8]) -> Option<(RawFrame<'_>, &[u8])> {
    let (prefix, rest) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
    let length = usize::try_from(u32::from_be_bytes(*prefix)).ok()?;
    let (frame, rest) = rest.split_at_checked(length)?;
    let (kind, body) = frame.split_first()?;
    Some((RawFrame { kind: FrameKind(*kind), body }, rest))
}

impl Default for FrameDecoder {
    /// Creates a decoder with the [`DEFAULT_LIMIT`].
    fn default() -> Self {
        Self::new(DEFAULT_LIMIT)
    }
}

impl fmt::Debug for FrameDecoder {
    /// Prints only sizes, because the buffer contains payloads.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameDecoder")
            .field("buffered", &self.buffered())
            .field("capacity", &self.capacity())
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

#[inline]
fn checked_length(prefix: [u8; PREFIX_BYTES], limit: usize) -> Result<usize, FrameError> {
    let length = usize::try_from(u32::from_be_bytes(prefix)).unwrap_or(usize::MAX);
    if length > limit {
        return Err(FrameError::TooLarge { length, limit });
    }
    Ok(length)
}

/// The initial buffer size of a link: one page, enough for a handshake or a few hundred small
/// tells.
const INITIAL_BUFFER_BYTES: usize = 4 * 1024;
/// The number of bytes left unused at the front of a large buffer; see `FrameDecoder::front`.
const FRONT_GAP: usize = 512;
/// The maximum size of a read, unless a longer frame needs more. At this size, the data is still in
/// the CPU cache when actors process the messages, and larger reads would save few system calls.
const READ_AHEAD: usize = 64 * 1024;

#[cfg(test)]
mod tests {
    use super::{
        DEFAULT_LIMIT, FRONT_GAP, FrameDecoder, FrameError, INITIAL_BUFFER_BYTES, PREFIX_BYTES,
        READ_AHEAD, split_frame,
    };

    /// Feeds all of `bytes` to the decoder, in pieces as large as the space allows, without taking
    /// frames.
    fn feed(decoder: &mut FrameDecoder, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let space = decoder.space();
            let (chunk, rest) = bytes.split_at(bytes.len().min(space.len()));
            space.split_at_mut(chunk.len()).0.copy_from_slice(chunk);
            decoder.filled(chunk.len());
            bytes = rest;
        }
    }

    fn frame(body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(body.len() + 1).unwrap();
        [&length.to_be_bytes()[..], &[9], body].concat()
    }

    fn lengths_of_all_frames(decoder: &mut FrameDecoder) -> Vec<usize> {
        let mut lengths = Vec::new();
        while let Some(frame) = decoder.next_frame().unwrap() {
            lengths.push(frame.body.len());
        }
        lengths
    }

    /// Feeds and takes a frame that exactly fills the space, and returns the size of the space.
    fn read_one_filling_frame(decoder: &mut FrameDecoder) -> usize {
        let size = decoder.space().len();
        feed(decoder, &frame(&vec![0; size - 5]));
        assert_eq!(lengths_of_all_frames(decoder), [size - 5]);
        size
    }

    #[test]
    fn pushed_frames_are_returned_in_order() {
        let mut decoder = FrameDecoder::of(frame(&[0; 7]));
        for body in 1..100 {
            decoder.push(split_frame(&frame(&vec![0; body])).unwrap().0);
            if body % 3 > 0 {
                assert!(decoder.next_frame().unwrap().is_some());
            }
        }
        assert_eq!(lengths_of_all_frames(&mut decoder), (66..100).collect::<Vec<_>>());
    }

    #[test]
    fn zero_length_is_permanent_error() {
        let mut decoder = FrameDecoder::default();
        feed(&mut decoder, &[0, 0, 0, 0, 1, 0, 0, 0, 1, 1]);
        assert_eq!(decoder.next_frame(), Err(FrameError::ZeroLength));
        assert_eq!(decoder.next_frame(), Err(FrameError::ZeroLength));
    }

    #[test]
    fn length_at_limit_is_accepted_and_above_limit_rejected() {
        let mut decoder = FrameDecoder::new(11);
        feed(&mut decoder, &frame(&[7; 10]));
        assert_eq!(decoder.next_frame().unwrap().unwrap().body, [7; 10]);
        feed(&mut decoder, &frame(&[7; 11]));
        let expected = Err(FrameError::TooLarge { length: 12, limit: 11 });
        assert_eq!(decoder.next_frame(), expected);
        assert_eq!(decoder.next_frame(), expected);
    }

    #[test]
    fn max_u32_length_is_rejected_immediately() {
        let mut decoder = FrameDecoder::default();
        feed(&mut decoder, &[0xff; 4]);
        let length = usize::try_from(u32::MAX).unwrap();
        let expected = FrameError::TooLarge { length, limit: DEFAULT_LIMIT };
        assert_eq!(decoder.next_frame(), Err(expected));
        assert_eq!(decoder.capacity(), INITIAL_BUFFER_BYTES);
    }

    #[test]
    fn raising_limit_accepts_previously_rejected_frame() {
        let mut decoder = FrameDecoder::new(10);
        feed(&mut decoder, &frame(&[7; 10]));
        assert!(decoder.next_frame().is_err());
        decoder.set_limit(11);
        assert_eq!(lengths_of_all_frames(&mut decoder), [10]);
    }

    #[test]
    fn declared_length_does_not_grow_buffer() {
        let mut decoder = FrameDecoder::default();
        assert_eq!(decoder.capacity(), 0);
        let announced = u32::try_from(DEFAULT_LIMIT).unwrap().to_be_bytes();
        feed(&mut decoder, &announced);
        assert_eq!(decoder.next_frame(), Ok(None));
        decoder.space();
        assert_eq!(decoder.capacity(), INITIAL_BUFFER_BYTES);
    }

    #[test]
    fn declared_length_after_full_read_does_not_grow_buffer() {
        let mut decoder = FrameDecoder::default();
        for _ in 0..7 {
            read_one_filling_frame(&mut decoder);
        }
        let announced = u32::try_from(DEFAULT_LIMIT).unwrap().to_be_bytes();
        let fill = decoder.space().len() - announced.len() - 5;
        feed(&mut decoder, &[&frame(&vec![0; fill])[..], &announced].concat());
        assert_eq!(lengths_of_all_frames(&mut decoder), [fill]);
        assert_eq!(decoder.space().len(), READ_AHEAD - FRONT_GAP - announced.len());
        assert_eq!(decoder.capacity(), READ_AHEAD);
    }

    #[test]
    fn capacity_is_at_most_twice_bytes_received() {
        let bytes = frame(&vec![3; 3_000_000]);
        let mut decoder = FrameDecoder::default();
        let mut arrived = 0;
        for piece in bytes.chunks(1000) {
            feed(&mut decoder, piece);
            arrived += piece.len();
            assert!(decoder.capacity() <= INITIAL_BUFFER_BYTES.max(2 * arrived), "after {arrived}");
        }
        assert_eq!(decoder.capacity(), FRONT_GAP + bytes.len());
        assert_eq!(lengths_of_all_frames(&mut decoder), [3_000_000]);
    }

    #[test]
    fn small_limit_keeps_buffer_small() {
        let limit = 16 * 1024;
        let mut decoder = FrameDecoder::new(limit);
        let sizes = [(); 5].map(|()| read_one_filling_frame(&mut decoder));
        assert_eq!(sizes, [4096, 8192, limit, limit + PREFIX_BYTES, limit + PREFIX_BYTES]);
        assert_eq!(decoder.capacity(), limit + PREFIX_BYTES);
    }

    #[test]
    fn full_reads_double_space_up_to_read_ahead() {
        let mut decoder = FrameDecoder::default();
        let sizes = [(); 6].map(|()| read_one_filling_frame(&mut decoder) / 1024);
        assert_eq!(sizes, [4, 8, 16, 32, 63, 63]);
    }

    #[test]
    fn frames_in_large_buffer_start_after_front_gap() {
        let mut decoder = FrameDecoder::default();
        let offsets = [(); 3].map(|()| {
            feed(&mut decoder, &frame(&[0; READ_AHEAD]));
            let body = decoder.next_frame().unwrap().unwrap().body.as_ptr() as usize;
            body - decoder.buffer.as_ptr() as usize - PREFIX_BYTES - 1
        });
        assert_eq!(
            offsets,
            [0, FRONT_GAP, FRONT_GAP],
            "the first frame was read into a small buffer that then grew"
        );
    }

    #[test]
    fn partial_reads_never_grow_initial_buffer() {
        let mut decoder = FrameDecoder::default();
        let stream = frame(&[5; 95]).repeat(1000);
        let mut taken = 0;
        for piece in stream.chunks(333) {
            assert!(decoder.space().len() > 333);
            feed(&mut decoder, piece);
            taken += lengths_of_all_frames(&mut decoder).len();
        }
        assert_eq!((taken, decoder.capacity()), (1000, INITIAL_BUFFER_BYTES));
    }

    #[test]
    fn space_is_never_empty_even_if_no_frame_is_taken() {
        let mut decoder = FrameDecoder::new(8);
        for _ in 0..10 {
            let size = decoder.space().len();
            assert!(size > 0);
            decoder.filled(size);
        }
        assert_eq!(decoder.buffered(), 10 * INITIAL_BUFFER_BYTES);
    }

    #[test]
    fn filled_is_clamped_to_available_space() {
        let mut decoder = FrameDecoder::default();
        decoder.filled(usize::MAX);
        assert_eq!(decoder.buffered(), 0);
        let size = decoder.space().len();
        decoder.filled(usize::MAX);
        assert_eq!(decoder.buffered(), size);
    }

    #[test]
    fn incomplete_frame_is_detected() {
        let mut decoder = FrameDecoder::default();
        feed(&mut decoder, &[&frame(&[1, 2])[..], &[0, 0]].concat());
        assert_eq!(lengths_of_all_frames(&mut decoder), [2]);
        assert!(decoder.is_mid_frame());
        assert_eq!(decoder.buffered(), 2);
        feed(&mut decoder, &[0, 1, 9]);
        assert_eq!(lengths_of_all_frames(&mut decoder), [0]);
        assert!(!decoder.is_mid_frame());
    }

    #[test]
    fn shrink_frees_memory_only_when_empty() {
        let mut decoder = FrameDecoder::default();
        let bytes = frame(&vec![3; 1_000_000]);
        feed(&mut decoder, &bytes);
        decoder.shrink();
        assert!(decoder.capacity() >= bytes.len());
        assert_eq!(lengths_of_all_frames(&mut decoder), [1_000_000]);
        decoder.shrink();
        assert_eq!(decoder.capacity(), INITIAL_BUFFER_BYTES);
        feed(&mut decoder, &frame(&[1]));
        assert_eq!(lengths_of_all_frames(&mut decoder), [1]);
    }

    #[test]
    fn debug_output_shows_no_payload() {
        let mut decoder = FrameDecoder::new(100);
        feed(&mut decoder, &frame(b"secret"));
        let output = format!("{decoder:?}");
        assert_eq!(output, "FrameDecoder { buffered: 11, capacity: 4096, limit: 100, .. }");
    }
}
