//! Ordinary lane: a FIFO queue of small frames, stored in slabs of a write quantum each.
//!
//! Callers fill the last slab, and the writer takes the first. Emptied slabs are recycled, so that
//! a lane does not allocate in steady state.

use std::collections::VecDeque;

use super::{OfferError, QUANTUM};

/// The frames of the ordinary lane.
#[derive(Debug, Default)]
pub(super) struct OrdinaryLane {
    /// The slabs that accept no more frames, oldest first.
    full: VecDeque<Slab>,
    full_bytes: usize,
    full_frames: usize,
    /// The slab that is being filled.
    last: Slab,
    /// Emptied buffers for new slabs. Their number never exceeds the peak number in use.
    spare: Vec<Vec<u8>>,
    /// The number of frames taken or discarded over the lifetime of the outbox.
    dequeued: u64,
}

#[derive(Debug, Default)]
struct Slab {
    bytes: Vec<u8>,
    frames: usize,
}

impl OrdinaryLane {
    /// Appends the frame that `write` encodes, and returns its position in this lane. `payload` is
    /// the payload size in bytes.
    #[inline]
    pub(super) fn append(
        &mut self,
        payload: usize,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), OfferError>,
    ) -> Result<u64, OfferError> {
        if self.last.bytes.len() + payload + RESERVED_HEADER_BYTES > QUANTUM {
            self.begin_slab();
        }
        write(&mut self.last.bytes)?;
        self.last.frames += 1;
        Ok(self.enqueued())
    }

    /// Appends a frame that is already encoded.
    pub(super) fn append_frame(&mut self, frame: &[u8]) {
        if self.last.bytes.len() + frame.len() > QUANTUM {
            self.begin_slab();
        }
        self.last.bytes.extend_from_slice(frame);
        self.last.frames += 1;
    }

    /// Moves the first slab into `out`, which must be empty. Returns the number of frames in the
    /// slab.
    pub(super) fn take(&mut self, out: &mut Vec<u8>) -> u64 {
        let slab = match self.full.pop_front() {
            Some(slab) => {
                self.full_bytes -= slab.bytes.len();
                self.full_frames -= slab.frames;
                slab
            }
            None => {
                let bytes = self.spare.pop().unwrap_or_default();
                std::mem::replace(&mut self.last, Slab { bytes, frames: 0 })
            }
        };
        *out = slab.bytes;
        self.dequeued += slab.frames as u64;
        slab.frames as u64
    }

    /// Stores an emptied buffer for reuse as a slab.
    pub(super) fn recycle(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() > 0 {
            buffer.clear();
            self.spare.push(buffer);
        }
    }

    /// Empties the lane, counts the frames as discarded, and returns the slabs.
    pub(super) fn drain(&mut self) -> Vec<Vec<u8>> {
        self.dequeued = self.enqueued();
        let last = std::mem::take(&mut self.last);
        let slabs = std::mem::take(&mut self.full).into_iter().chain([last]);
        (self.full_bytes, self.full_frames) = (0, 0);
        slabs.map(|slab| slab.bytes).collect()
    }

    /// Iterates over the queued slabs. Each slab contains consecutive frames.
    pub(super) fn slabs(&self) -> impl Iterator<Item = &[u8]> {
        self.full.iter().chain([&self.last]).map(|slab| slab.bytes.as_slice())
    }

    /// Releases memory left over from an earlier burst, if the lane is empty.
    pub(super) fn shrink(&mut self) {
        if self.is_empty() {
            self.full = VecDeque::new();
            self.spare = Vec::new();
            self.last.bytes.shrink_to(super::RETAINED_BYTES);
        }
    }

    /// Returns how many frames were ever appended.
    #[inline]
    pub(super) fn enqueued(&self) -> u64 {
        self.dequeued + self.frames() as u64
    }

    /// Returns how many frames were taken or discarded.
    pub(super) fn dequeued(&self) -> u64 {
        self.dequeued
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.full_bytes + self.last.bytes.len()
    }

    #[inline]
    pub(super) fn frames(&self) -> usize {
        self.full_frames + self.last.frames
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.frames() == 0
    }

    #[cold]
    fn begin_slab(&mut self) {
        if self.last.frames == 0 {
            return;
        }
        // A lane that fills more than one slab is busy, so allocate the next slab at full capacity.
        let bytes = self.spare.pop().unwrap_or_else(|| Vec::with_capacity(QUANTUM));
        let slab = std::mem::replace(&mut self.last, Slab { bytes, frames: 0 });
        self.full_bytes += slab.bytes.len();
        self.full_frames += slab.frames;
        self.full.push_back(slab);
    }
}

/// The bytes reserved for a frame's header. A header with long literals can exceed the reservation,
/// and the slab then grows by the excess.
const RESERVED_HEADER_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    fn append(lane: &mut OrdinaryLane, size: usize) -> u64 {
        lane.append(size, |out| {
            out.resize(out.len() + size, 0);
            Ok(())
        })
        .unwrap()
    }

    #[test]
    fn slabs_contain_whole_frames_and_at_most_one_quantum() {
        let mut lane = OrdinaryLane::default();
        for number in 1..=100 {
            assert_eq!(append(&mut lane, 10_000), number);
        }
        assert_eq!((lane.bytes(), lane.frames()), (1_000_000, 100));
        let mut frames = 0;
        let mut slab = Vec::new();
        while !lane.is_empty() {
            let taken = lane.take(&mut slab);
            assert_eq!(slab.len() as u64, 10_000 * taken);
            assert!(slab.len() <= QUANTUM);
            frames += taken;
            lane.recycle(std::mem::take(&mut slab));
        }
        assert_eq!((frames, lane.dequeued(), lane.bytes()), (100, 100, 0));
    }

    #[test]
    fn busy_lane_reuses_slabs_and_idle_lane_releases_them() {
        let mut lane = OrdinaryLane::default();
        let mut slab = Vec::new();
        for _ in 0..1000 {
            append(&mut lane, 40_000);
            append(&mut lane, 40_000);
            lane.take(&mut slab);
            lane.recycle(std::mem::take(&mut slab));
            lane.take(&mut slab);
            lane.recycle(std::mem::take(&mut slab));
        }
        assert!(lane.spare.len() <= 2, "{} spare slabs", lane.spare.len());
        lane.shrink();
        assert!(
            lane.spare.is_empty() && lane.last.bytes.capacity() <= super::super::RETAINED_BYTES
        );
    }

    #[test]
    fn failed_append_leaves_lane_empty() {
        let mut lane = OrdinaryLane::default();
        assert_eq!(lane.append(9, |_| Err(OfferError::Unframeable)), Err(OfferError::Unframeable));
        assert!(lane.is_empty());
        assert_eq!(append(&mut lane, 1), 1);
    }
}
