//! Frame compression: batches of frames are compressed with LZ4, for networks that are slower than
//! the CPU.
//!
//! This module belongs to layer 2. A node that accepts compressed batches (*packs*) announces
//! support with a `PACKS` frame after its `Activate`. If both nodes have compression enabled, each
//! wraps the frames of a write in `PACKED` frames.
//!
//! ```text
//! PACKED body = uncompressed length (u32, big-endian), then the frames as a single LZ4 block
//! ```

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use crate::wire::{self, FrameError, FrameKind};

/// Appends `frames` to `out`, compressed wherever compression saves space. `frames` must consist of
/// whole frames.
pub fn pack(frames: &[u8], out: &mut Vec<u8>) {
    let mut rest = frames;
    while !rest.is_empty() {
        let (batch, tail) = rest.split_at_checked(batch_len(rest)).unwrap_or((rest, &[]));
        let start = out.len();
        if batch.len() < MIN_COMPRESS_BYTES || !compress_batch(batch, out) {
            out.truncate(start);
            out.extend_from_slice(batch);
        }
        rest = tail;
    }
}

/// Returns the length in bytes of the leading frames that fit into a single pack. The first frame
/// is always included.
fn batch_len(frames: &[u8]) -> usize {
    let mut rest = frames;
    while let Some((_, tail)) = wire::split_frame(rest) {
        if frames.len() - tail.len() > MAX_UNCOMPRESSED_BYTES && rest.len() < frames.len() {
            break;
        }
        rest = tail;
    }
    frames.len() - rest.len()
}

/// Appends a single pack. Returns `false` if compression saves no space, or if `frames` exceeds the
/// size limit of a pack.
fn compress_batch(frames: &[u8], out: &mut Vec<u8>) -> bool {
    let Some(length) =
        u32::try_from(frames.len()).ok().filter(|_| frames.len() <= MAX_UNCOMPRESSED_BYTES)
    else {
        return false;
    };
    let start = out.len();
    let mark = wire::begin(out, FrameKind::PACKED);
    out.extend_from_slice(&length.to_be_bytes());
    let body = out.len();
    out.resize(body + get_maximum_output_size(frames.len()), 0);
    let packed = out.get_mut(body..).and_then(|buffer| compress_into(frames, buffer).ok());
    out.truncate(body + packed.unwrap_or_default());
    packed.is_some()
        && out.len() - start < frames.len()
        && wire::finish(out, mark, wire::DEFAULT_LIMIT).is_ok()
}

/// Decompresses the body of a `PACKED` frame and returns the contained frames.
///
/// # Errors
/// Returns a [`FrameError`] if the body is malformed, or declares a length above the size limit of
/// a pack.
pub fn unpack(body: &[u8]) -> Result<Vec<u8>, FrameError> {
    let malformed = FrameError::Truncated { what: "pack" };
    let (length, packed) = body.split_first_chunk().ok_or(malformed)?;
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > MAX_UNCOMPRESSED_BYTES {
        return Err(FrameError::TooLarge { length, limit: MAX_UNCOMPRESSED_BYTES });
    }
    let mut frames = vec![0; length];
    match decompress_into(packed, &mut frames) {
        Ok(written) if written == length => Ok(frames),
        _ => Err(malformed),
    }
}

/// The maximum uncompressed size of a pack, in bytes. Bounds the memory that a peer can make this
/// node allocate by sending a few bytes.
const MAX_UNCOMPRESSED_BYTES: usize = 256 * 1024;
/// The minimum size, in bytes, at which compression is worth the CPU time.
const MIN_COMPRESS_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let mark = wire::begin(&mut out, FrameKind::TELL);
        out.extend_from_slice(body);
        wire::finish(&mut out, mark, wire::DEFAULT_LIMIT).unwrap();
        out
    }

    /// Checks that `frames` survives a compression round trip, and returns the size on the wire.
    fn round_trip(frames: &[u8]) -> usize {
        let mut packed = Vec::new();
        let mut decoded = Vec::new();
        pack(frames, &mut packed);
        let mut rest = &packed[..];
        while let Some((raw, tail)) = wire::split_frame(rest) {
            match raw.kind {
                FrameKind::PACKED => decoded.extend(unpack(raw.body).unwrap()),
                _ => decoded.extend_from_slice(&rest[..rest.len() - tail.len()]),
            }
            rest = tail;
        }
        assert!(
            decoded == frames,
            "round trip changed the frames: {} bytes in, {} bytes out",
            frames.len(),
            decoded.len()
        );
        packed.len()
    }

    #[test]
    fn frames_survive_round_trip() {
        assert!(round_trip(&frame(&[7; 1000]).repeat(3000)) < 100_000);
        assert!(
            round_trip(&frame(&[7; MAX_UNCOMPRESSED_BYTES + 1])) > MAX_UNCOMPRESSED_BYTES,
            "too large for a pack"
        );
        let mut random = fastrand::Rng::with_seed(1);
        let noise: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(10_000).collect();
        let noise = frame(&noise);
        assert_eq!(round_trip(&noise), noise.len(), "incompressible frames are sent unchanged");
        assert_eq!(round_trip(&frame(&[7; 10])), 15);
    }

    #[test]
    fn oversized_or_malformed_pack_is_rejected() {
        let too_large = unpack(&[0xff, 0xff, 0xff, 0xff, 0x1f, 7]);
        assert!(matches!(too_large, Err(FrameError::TooLarge { .. })));
        for body in [&[][..], &[0, 0, 0], &[0, 0, 0, 9, 0x1f, 7], &[0, 0, 0, 1, 0x20, 7, 7]] {
            assert!(matches!(unpack(body), Err(FrameError::Truncated { .. })), "{body:?}");
        }
    }
}
