//! Outbox metrics: traffic counters and queue sizes.

/// A snapshot of the metrics of an outbox.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OutboxMetrics {
    pub(crate) tells: u64,
    pub(crate) replies: u64,
    pub(crate) lost: u64,
    pub(crate) control: Queued,
    pub(crate) ordinary: Queued,
    pub(crate) bulk: Queued,
    pub(crate) held: Queued,
    /// The overflow replies: the part of `ordinary` and `bulk` beyond the lane limits.
    pub(crate) overflow: Queued,
}

/// The size of an outbound queue, in bytes and frames.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Queued {
    /// The number of bytes waiting to be written, including headers.
    pub bytes: usize,
    /// The number of frames waiting to be written. A chunked message counts as a single frame.
    pub frames: usize,
}

impl OutboxMetrics {
    /// Returns the number of queued tells and replies.
    pub(crate) fn queued_frames(&self) -> usize {
        self.ordinary.frames + self.bulk.frames + self.held.frames
    }

    /// Returns the number of queued bytes.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.control.bytes + self.ordinary.bytes + self.bulk.bytes + self.held.bytes
    }
}
