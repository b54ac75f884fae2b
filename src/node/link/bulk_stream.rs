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
use crate::node::observers::log_own_fault;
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
    whole: Option<FrameDecoder>,
    /// Whether this reader may hold frames that precede the next frames of the first stream.
    is_ahead: bool,
    /// The time at which `is_late` first observed the current wait for bulk bytes.
    since: Option<Instant>,
    /// The frames after the `BULK` frame that may overtake the bulk frames.
    urgent: FrameDecoder,
    /// The frames after the `BULK` frame that must wait for the bulk frames.
    later: FrameDecoder,
    /// Whether the first stream has ended while bulk bytes were still missing.
    has_first_ended: bool,
}

impl BulkReader {
    pub(super) fn new(reader: LinkReader) -> Self {
        Self {
            reader,
            missing: 0,
            incomplete: Vec::new(),
            whole: None,
            is_ahead: false,
            since: None,
            urgent: FrameDecoder::of(Vec::new()),
            later: FrameDecoder::of(Vec::new()),
            has_first_ended: false,
        }
    }

    /// Starts waiting for `length` bytes on the bulk stream, as announced by a `BULK` frame.
    pub(super) fn begin(&mut self, length: u32) -> Result<(), FrameFault> {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > MOST_HELD {
            return Err(FrameError::TooLarge { length, limit: MOST_HELD }.into());
        }
        (self.missing, self.since, self.is_ahead) = (length, None, true);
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
            return self.sort(first);
        }
        match &mut self.whole {
            Some(whole) => whole,
            None if self.later.buffered() > 0 => &mut self.later,
            None => first,
        }
    }

    /// Advances past the decoder that was dispatched last. Returns an error if the bulk bytes ended
    /// in the middle of a frame.
    pub(super) fn go_on(&mut self) -> Result<(), FrameFault> {
        match self.whole.take() {
            Some(whole) if whole.is_mid_frame() => {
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
    fn sort<'a>(&'a mut self, first: &'a mut FrameDecoder) -> &'a mut FrameDecoder {
        while !self.is_full() {
            match first.next_frame() {
                Ok(Some(raw)) if frame::may_overtake(raw) => self.urgent.push(raw),
                Ok(Some(raw)) => self.later.push(raw),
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
                        self.whole = Some(FrameDecoder::of(std::mem::take(&mut self.incomplete)));
                    }
                    return Ok(bytes);
                }
            }
        }
    }

    /// Returns whether the missing bulk bytes have been awaited for longer than `patience`.
    pub(super) fn is_late(&mut self, now: fn() -> Instant, patience: Duration) -> bool {
        if self.missing == 0 {
            return false;
        }
        let now = now();
        now.saturating_duration_since(*self.since.get_or_insert(now)) > patience
    }

    fn is_full(&self) -> bool {
        self.later.buffered() >= MOST_HELD
    }
}

/// Writes frames to the bulk stream. Control frames that are queued in the meantime are written to
/// the first stream.
pub(super) async fn write(
    context: &LinkContext,
    (first, bulk): (&mut LinkWriter, &mut LinkWriter),
    frames: &[u8],
) -> std::io::Result<()> {
    let mut control = Vec::new();
    if let Err(fault) = frame::encode_bulk(frames.len(), &mut control) {
        log_own_fault(&fault);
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
        let mut own = context.shared.control.lock();
        control.append(&mut own);
        if context.peer.outbox.take_control_for(context.link, &mut control) {
            let alone = control.is_empty();
            context.peer.tell_news(&mut control, alone);
        }
    }
}

/// The maximum number of bytes that a `BULK` frame may announce, and the limit on frames buffered
/// while waiting. The value exceeds the size of a node's write batch.
const MOST_HELD: usize = 256 * 1024;
