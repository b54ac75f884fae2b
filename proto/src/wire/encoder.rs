//! Frame encoder: writes frames in place into a shared buffer.
//!
//! [`begin`] writes a placeholder for the length, the caller appends the header and payload, and
//! [`finish`] fills in the length. Frames are contiguous in the buffer, so a whole batch can be
//! sent in a single write.

use super::{FrameError, FrameKind, PREFIX_BYTES};

/// The buffer offset at which an unfinished frame starts.
#[derive(Clone, Copy, Debug)]
#[must_use = "a frame that was begun must be finished or abandoned"]
pub struct FrameMark(usize);

/// Starts a frame of `kind` at the end of `out`. The bytes appended afterwards form the frame's
/// body.
#[inline]
pub fn begin(out: &mut Vec<u8>, kind: FrameKind) -> FrameMark {
    let mark = FrameMark(out.len());
    out.extend_from_slice(&[0, 0, 0, 0, kind.0]);
    mark
}

/// Completes the frame started at `mark`, and returns the frame's size including the length prefix.
///
/// # Errors
/// Returns [`FrameError::TooLarge`] if the kind and body together exceed `limit` or `u32::MAX`
/// bytes. The frame is then removed from `out`, and earlier frames stay intact.
#[inline]
pub fn finish(out: &mut Vec<u8>, mark: FrameMark, limit: usize) -> Result<usize, FrameError> {
    let size = out.len().saturating_sub(mark.0);
    let result = write_length(out.get_mut(mark.0..).unwrap_or_default(), limit);
    if result.is_err() {
        abandon(out, mark);
    }
    result.map(|()| size)
}

/// Removes the frame started at `mark`. Call this function if encoding fails partway through a
/// frame.
pub fn abandon(out: &mut Vec<u8>, mark: FrameMark) {
    out.truncate(mark.0);
}

#[inline]
fn write_length(frame: &mut [u8], limit: usize) -> Result<(), FrameError> {
    let (prefix, rest) =
        frame.split_first_chunk_mut::<PREFIX_BYTES>().ok_or(FrameError::ZeroLength)?;
    let length = rest.len();
    let too_large = FrameError::TooLarge { length, limit };
    let length_field = u32::try_from(length).map_err(|_| too_large)?;
    if length > limit {
        return Err(too_large);
    }
    *prefix = length_field.to_be_bytes();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{FrameError, FrameKind, abandon, begin, finish};

    #[test]
    fn frame_at_limit_is_finished_in_place() {
        let mut out = vec![0xaa];
        let mark = begin(&mut out, FrameKind::GOSSIP);
        out.extend_from_slice(b"xy");
        assert_eq!(finish(&mut out, mark, 3), Ok(7));
        assert_eq!(out, [0xaa, 0, 0, 0, 3, 3, b'x', b'y']);
    }

    #[test]
    fn oversized_frame_is_removed_from_buffer() {
        let mut out = vec![0xaa];
        let mark = begin(&mut out, FrameKind::GOSSIP);
        out.extend_from_slice(b"xyz");
        let error = FrameError::TooLarge { length: 4, limit: 3 };
        assert_eq!(finish(&mut out, mark, 3), Err(error));
        assert_eq!(out, [0xaa]);
    }

    #[test]
    fn abandoned_frame_is_removed_from_buffer() {
        let mut out = vec![0xaa];
        let mark = begin(&mut out, FrameKind::TELL);
        out.extend_from_slice(b"half a head");
        abandon(&mut out, mark);
        assert_eq!(out, [0xaa]);
    }

    #[test]
    fn mark_beyond_end_of_buffer_is_error() {
        let mut out = vec![0xaa];
        let mark = begin(&mut out, FrameKind::TELL);
        out.clear();
        assert_eq!(finish(&mut out, mark, 100), Err(FrameError::ZeroLength));
        assert!(out.is_empty());
    }

    #[test]
    fn reused_buffer_is_not_reallocated() {
        let mut out = Vec::with_capacity(64);
        let before = out.as_ptr();
        for _ in 0..1000 {
            out.clear();
            let mark = begin(&mut out, FrameKind::TELL);
            out.extend_from_slice(&[1; 59]);
            assert_eq!(finish(&mut out, mark, 60), Ok(64));
        }
        assert_eq!((out.as_ptr(), out.capacity()), (before, 64));
    }
}
