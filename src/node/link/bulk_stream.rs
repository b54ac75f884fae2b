//! Bulk stream: a link's second stream, which carries large messages to avoid head-of-line
//! blocking.
//!
//! A lost packet of a large message therefore does not delay control frames.
//!
//! ```text
//! first stream   … TELL │ BULK 65 560 │ PING │ TELL …
//! bulk stream    … ═══════ 65 560 bytes of frames ═══════
//! ```
//!
//! Frames on the bulk stream take effect at the position of the `BULK` frame in the first stream,
//! so all frames have a single order. While bulk bytes are missing, control and gossip frames
//! overtake the other frames that follow the `BULK` frame.

use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::LinkContext;
use crate::frame::{self, FrameFault};
use crate::node::observers::log_invalid_own_frame;
use crate::node::peer::input::{LinkReader, LinkWriter};
use crate::wire::{FrameDecoder, FrameError};

/// The reader of a bulk stream, with the frames from the first stream that wait for missing bulk
/// bytes.
pub(super) struct BulkReader {
    reader: LinkReader,
    /// The number of announced bulk bytes that have not arrived yet.
    missing: usize,
    /// The announced bulk bytes that have arrived so far.
    incomplete: Vec<u8>,
    /// The announced bulk frames, once all of their bytes have arrived.
    complete: Option<FrameDecoder>,
    /// Whether this reader may hold frames that precede the next frames of the first stream.
    is_ahead: bool,
    /// The time at which `has_timed_out` first observed the current wait for bulk bytes.
    waiting_since: Option<Instant>,
    /// The frames after the `BULK` frame that may overtake the bulk frames.
    urgent: FrameDecoder,
    /// The frames after the `BULK` frame that must wait for the bulk frames.
    deferred: FrameDecoder,
    /// Whether the first stream has ended while bulk bytes were still missing.
    has_first_ended: bool,
}

impl BulkReader {
    pub(super) fn new(reader: LinkReader) -> Self {
        Self {
            reader,
            missing: 0,
            incomplete: Vec::new(),
            complete: None,
            is_ahead: false,
            waiting_since: None,
            urgent: FrameDecoder::of(Vec::new()),
            deferred: FrameDecoder::of(Vec::new()),
            has_first_ended: false,
        }
    }

    /// Starts waiting for `length` bytes on the bulk stream, as announced by a `BULK` frame.
    pub(super) fn begin(&mut self, length: u32) -> Result<(), FrameFault> {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > MAX_BUFFERED_BYTES {
            return Err(FrameError::TooLarge { length, limit: MAX_BUFFERED_BYTES }.into());
        }
        (self.missing, self.waiting_since, self.is_ahead) = (length, None, true);
        Ok(())
    }

    /// Returns whether announced bulk bytes are still missing.
    pub(super) fn is_waiting(&self) -> bool {
        self.missing > 0
    }

    /// Returns whether this reader may hold frames that precede the next frames of the first
    /// stream.
    pub(super) fn is_ahead(&self) -> bool {
        self.is_ahead
    }

    /// Returns the decoder with the next frames to dispatch. `first` is the decoder of the first
    /// stream.
    pub(super) fn frames<'a>(&'a mut self, first: &'a mut FrameDecoder) -> &'a mut FrameDecoder {
        if self.missing > 0 {
            return self.partition_frames(first);
        }
        match &mut self.complete {
            Some(complete) => complete,
            None if self.deferred.buffered() > 0 => &mut self.deferred,
            None => first,
        }
    }

    /// Advances past the decoder that was dispatched last. Returns an error if the bulk bytes ended
    /// in the middle of a frame.
    pub(super) fn advance(&mut self) -> Result<(), FrameFault> {
        match self.complete.take() {
            Some(complete) if complete.is_mid_frame() => {
                Err(FrameError::Truncated { what: "bulk stream" }.into())
            }
            Some(_) => Ok(()),
            None => {
                self.is_ahead = false;
                Ok(())
            }
        }
    }

    /// Returns the frames from the first stream that may overtake, and buffers the other frames for
    /// later.
    fn partition_frames<'a>(&'a mut self, first: &'a mut FrameDecoder) -> &'a mut FrameDecoder {
        while !self.is_full() {
            match first.next_frame() {
                Ok(Some(raw)) if frame::may_overtake(raw) => self.urgent.push(raw),
                Ok(Some(raw)) => self.deferred.push(raw),
                Ok(None) => break,
                // The dispatcher gets the same error when it reads from `first`.
                Err(_) => return first,
            }
        }
        &mut self.urgent
    }

    /// Reads from either stream, and returns the number of bytes read, or 0 at the end of the
    /// stream. Cancel safe.
    pub(super) async fn read(
        &mut self,
        first: &mut LinkReader,
        decoder: &mut FrameDecoder,
    ) -> std::io::Result<usize> {
        loop {
            let wants_first = !self.has_first_ended && !self.is_full();
            let mut bulk = (&mut self.reader).take(self.missing as u64);
            // Biased: the first stream takes priority, because it carries the frames that may
            // overtake.
            tokio::select! { biased;
                read = first.read(decoder.space()), if wants_first => match read? {
                    0 => self.has_first_ended = true,
                    bytes => {
                        decoder.filled(bytes);
                        return Ok(bytes);
                    }
                },
                read = bulk.read_buf(&mut self.incomplete) => {
                    let bytes = read?;
                    self.missing -= bytes;
                    if self.missing == 0 {
                        let frames = std::mem::take(&mut self.incomplete);
                        self.complete = Some(FrameDecoder::of(frames));
                    }
                    return Ok(bytes);
                }
            }
        }
    }

    /// Returns whether the missing bulk bytes have been awaited for longer than `timeout`.
    pub(super) fn has_timed_out(&mut self, now: fn() -> Instant, timeout: Duration) -> bool {
        if self.missing == 0 {
            return false;
        }
        let now = now();
        now.saturating_duration_since(*self.waiting_since.get_or_insert(now)) > timeout
    }

    fn is_full(&self) -> bool {
        self.deferred.buffered() >= MAX_BUFFERED_BYTES
    }
}

/// Writes frames to the bulk stream. Control frames that are queued in the meantime are written to
/// the first stream.
pub(super) async fn write(
    context: &LinkContext,
    first: &mut LinkWriter,
    bulk: &mut LinkWriter,
    frames: &[u8],
) -> std::io::Result<()> {
    let mut control = Vec::new();
    if let Err(fault) = frame::encode_bulk(frames.len(), &mut control) {
        log_invalid_own_frame(&fault);
    }
    let mut writing = pin!(async {
        bulk.write_all(frames).await?;
        bulk.flush().await
    });
    loop {
        if !control.is_empty() {
            first.write_all(&control).await?;
            first.flush().await?;
            control.clear();
        }
        // Biased: return as soon as the bulk frames are written, so that all other frames get their
        // turn again.
        tokio::select! { biased;
            written = writing.as_mut() => return written,
            () = context.shared.cork.woken() => {}
        }
        let mut link_control = context.shared.control.lock();
        control.append(&mut link_control);
        if context.peer.outbox.take_control_for(context.link, &mut control) {
            let is_empty = control.is_empty();
            context.peer.write_due_control(context.link, &mut control, is_empty);
        }
    }
}

/// The maximum number of bytes that a `BULK` frame may announce, and the limit on frames buffered
/// while waiting. The value exceeds the size of a node's write batch.
const MAX_BUFFERED_BYTES: usize = 256 * 1024;
