//! Link read buffering, and timeouts for peers that send too slowly.
//!
//! The link's reader (`reader.rs`) reads through `ReadHalf` and dispatches the frames. This module
//! dispatches nothing itself.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt;

use super::bulk_stream::BulkReader;
use crate::association::LinkId;
use crate::frame::FrameFault;
use crate::node::admission::ConnectionSlot;
use crate::node::core::Core;
use crate::node::inbound::MAX_FRAME_OVERHEAD;
use crate::node::link::LINGER;
use crate::node::peer::Peer;
use crate::node::peer::input::LinkReader;
use crate::transport::{LinkError, LinkErrorKind};
use crate::wire::FrameDecoder;
#[cfg(feature = "lz4")]
use crate::wire::FrameError;

/// The reading half of a link.
pub(super) struct ReadHalf {
    reader: LinkReader,
    pub(super) decoder: FrameDecoder,
    /// The decompressed frames of a `PACKED` frame, which precede the frames in `decoder`.
    #[cfg(feature = "lz4")]
    decompressed: Option<FrameDecoder>,
    /// The bulk stream, if the link has one.
    bulk: Option<BulkReader>,
    /// The slot of an inbound handshake. The slot is released when the link is activated.
    handshake: Option<ConnectionSlot>,
    pub(super) is_active: bool,
    /// Whether the peer has closed the link gracefully.
    pub(super) has_ended: bool,
    /// Whether the link was reset before the peer had sent any bytes.
    pub(super) was_reset_before_data: bool,
    /// The number of bytes in the decoder after the last call to `is_late`, plus the bytes read
    /// since.
    unread: usize,
    /// The time at which the first frame in the decoder was first seen to be incomplete.
    incomplete_since: Option<Instant>,
    /// The total number of bytes read on this link.
    bytes: u64,
    /// The chunked message that is being reassembled, if any.
    partial: Option<PartialFrame>,
}

/// The timing state of an incomplete chunked message.
#[derive(Debug, Clone, Copy)]
struct PartialFrame {
    message: u32,
    since: Instant,
    /// The total number of bytes that the link had read at `since`.
    bytes: u64,
}

impl ReadHalf {
    pub(super) fn new(
        reader: LinkReader,
        bulk: Option<LinkReader>,
        decoder: FrameDecoder,
        handshake: Option<ConnectionSlot>,
    ) -> Self {
        Self {
            reader,
            decoder,
            #[cfg(feature = "lz4")]
            decompressed: None,
            bulk: bulk.map(BulkReader::new),
            handshake,
            is_active: false,
            has_ended: false,
            was_reset_before_data: false,
            unread: 0,
            incomplete_since: None,
            bytes: 0,
            partial: None,
        }
    }

    /// Returns the decoder with the next frames to dispatch.
    pub(super) fn frames(&mut self) -> &mut FrameDecoder {
        #[cfg(feature = "lz4")]
        if let Some(decompressed) = &mut self.decompressed {
            return decompressed;
        }
        match &mut self.bulk {
            Some(bulk) if bulk.is_ahead() => bulk.frames(&mut self.decoder),
            _ => &mut self.decoder,
        }
    }

    /// Returns whether another decoder may have frames once the decoder from
    /// [`frames`](Self::frames) is exhausted.
    pub(super) fn has_more(&self) -> bool {
        #[cfg(feature = "lz4")]
        if self.decompressed.is_some() {
            return true;
        }
        self.bulk.as_ref().is_some_and(|bulk| bulk.is_ahead() && !bulk.is_waiting())
    }

    /// Advances past the decoder that was dispatched last. Returns an error if that decoder ended
    /// in the middle of a frame.
    pub(super) fn advance(&mut self) -> Result<(), FrameFault> {
        #[cfg(feature = "lz4")]
        if let Some(decompressed) = self.decompressed.take() {
            let is_complete = !decompressed.is_mid_frame();
            return if is_complete {
                Ok(())
            } else {
                Err(FrameError::Truncated { what: "pack" }.into())
            };
        }
        self.bulk.as_mut().map_or(Ok(()), BulkReader::advance)
    }

    /// Starts waiting for `bytes` bytes on the bulk stream. A `BULK` frame inside a `PACKED` frame
    /// is a protocol violation.
    pub(super) fn await_bulk(&mut self, bytes: u32) -> Result<(), FrameFault> {
        #[cfg(feature = "lz4")]
        if self.decompressed.is_some() {
            return Err(FrameFault::OutOfTurn);
        }
        self.bulk.as_mut().ok_or(FrameFault::OutOfTurn)?.begin(bytes)
    }

    /// Switches to the decompressed frames of a `PACKED` frame. Nested `PACKED` frames are a
    /// protocol violation.
    #[cfg(feature = "lz4")]
    pub(super) fn begin_decompressed(&mut self, frames: Vec<u8>) -> Result<(), FrameFault> {
        let is_nested = self.decompressed.is_some();
        self.decompressed = Some(FrameDecoder::of(frames));
        if is_nested { Err(FrameFault::OutOfTurn) } else { Ok(()) }
    }

    /// Checks whether the link has been activated, and if so, allows full-size frames and releases
    /// the handshake slot.
    ///
    /// Activation always precedes any frame that depends on it.
    pub(super) fn check_activation(&mut self, core: &Core, peer: &Peer, link: LinkId) {
        if !self.is_active && peer.gate().active == Some(link) {
            self.is_active = true;
            self.decoder.set_limit(core.settings.inbound.max_message + MAX_FRAME_OVERHEAD);
            self.handshake = None;
        }
    }

    /// Returns whether an incomplete frame is arriving too slowly.
    ///
    /// The association detects a silent peer, whereas this check detects a peer that sends an
    /// occasional byte. The clock is read only if there is an incomplete frame.
    pub(super) fn is_frame_overdue(&mut self, now: fn() -> Instant, timeout: Duration) -> bool {
        if self.bulk.as_mut().is_some_and(|bulk| bulk.has_timed_out(now, timeout)) {
            return true;
        }
        let remaining = self.decoder.buffered();
        let has_consumed = remaining < self.unread;
        self.unread = remaining;
        if has_consumed || remaining == 0 {
            self.incomplete_since = None;
        }
        if remaining == 0 {
            return false;
        }
        let now = now();
        let since = *self.incomplete_since.get_or_insert(now);
        let allowed =
            timeout.saturating_add(Duration::from_millis(remaining as u64 / MIN_BYTES_PER_MS));
        now.saturating_duration_since(since) > allowed
    }

    /// Returns whether the link is delivering too few bytes while an incomplete chunked message
    /// occupies memory on this node.
    ///
    /// The limits are the same as for a single frame, and all bytes on the link count as progress.
    pub(super) fn is_message_overdue(
        &mut self,
        now: fn() -> Instant,
        timeout: Duration,
        message: Option<u32>,
    ) -> bool {
        let Some(message) = message else {
            self.partial = None;
            return false;
        };
        let now = now();
        let new = PartialFrame { message, since: now, bytes: self.bytes };
        let partial = *self
            .partial
            .insert(self.partial.filter(|partial| partial.message == message).unwrap_or(new));
        let bytes = self.bytes - partial.bytes;
        let allowed = timeout.saturating_add(Duration::from_millis(bytes / MIN_BYTES_PER_MS));
        now.saturating_duration_since(partial.since) > allowed
    }

    /// Shrinks the buffer after a large frame, once all buffered frames are dispatched.
    pub(super) fn shrink(&mut self) {
        if self.decoder.buffered() == 0 && self.decoder.capacity() > MAX_RETAINED_BYTES {
            self.decoder.shrink();
        }
    }

    /// Reads once, and returns the number of bytes read or the reason why the link has ended.
    pub(super) async fn read(&mut self, peer: &Peer) -> Result<usize, LinkError> {
        let reader = &mut self.reader;
        let decoder = &mut self.decoder;
        let read = match &mut self.bulk {
            Some(bulk) if bulk.is_waiting() => bulk.read(reader, decoder).await,
            _ => reader.read(decoder.space()).await.inspect(|bytes| decoder.filled(*bytes)),
        };
        match read {
            Ok(0) => {
                self.has_ended = true;
                Err(LinkError::new(LinkErrorKind::Closed, "the peer closed the link"))
            }
            Ok(bytes) => {
                self.unread += bytes;
                self.bytes += bytes as u64;
                peer.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
                Ok(bytes)
            }
            Err(error) => {
                self.was_reset_before_data =
                    self.bytes == 0 && error.kind() == ErrorKind::ConnectionReset;
                Err(super::io_error("reading", &error))
            }
        }
    }

    /// Reads and discards the rest of the stream.
    ///
    /// Closing a socket with unread data sends a reset, which can make the peer lose data that the
    /// peer has not read yet.
    pub(super) async fn linger(&mut self) {
        let reader = &mut self.reader;
        let decoder = &mut self.decoder;
        let drain = async { while matches!(reader.read(decoder.space()).await, Ok(1..)) {} };
        if tokio::time::timeout(LINGER, drain).await.is_err() {
            tracing::trace!("the peer kept a closed link open");
        }
    }
}

/// The maximum buffer capacity that a link retains, in bytes. The capacity is enough for one read
/// or one chunk frame.
const MAX_RETAINED_BYTES: usize = 128 * 1024;
/// The minimum transfer rate of an incomplete frame after the liveness timeout has passed, in bytes
/// per millisecond.
const MIN_BYTES_PER_MS: u64 = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_shrinks_after_large_frame_is_consumed() {
        let mut decoder = FrameDecoder::new(1 << 20);
        let mut frame = [&600_001_u32.to_be_bytes()[..], &[0; 600_001]].concat();
        while !frame.is_empty() {
            let space = decoder.space();
            let count = space.len().min(frame.len());
            space[..count].copy_from_slice(&frame[..count]);
            decoder.filled(count);
            frame.drain(..count);
        }
        let mut read_half = ReadHalf::new(Box::new(tokio::io::empty()), None, decoder, None);
        read_half.shrink();
        assert!(
            read_half.decoder.capacity() > MAX_RETAINED_BYTES,
            "the frame has not been consumed yet"
        );
        assert!(read_half.decoder.next_frame().unwrap().is_some());
        read_half.shrink();
        assert!(read_half.decoder.capacity() <= MAX_RETAINED_BYTES);
    }
}
