//! The second stream of a link, on which bulk messages travel, so that a packet of theirs that is
//! lost holds up no control frame.
//!
//! ```text
//! first stream   … TELL │ BULK 65 560 │ PING │ TELL …
//! bulk stream    … ═══════ 65 560 bytes of frames ═══════
//! ```
//! Frames on the bulk stream take effect where the first one says, so there is one order for all.
//! As long as some of them are missing, control and gossip frames overtake what is behind the BULK.

use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::LinkContext;
use crate::frame::{self, FrameFault};
use crate::node::observers::log_own_fault;
use crate::node::peer::input::{LinkReader, LinkWriter};
use crate::wire::{FrameDecoder, FrameError};

/// The reader of a bulk stream, and the frames that wait for what it has yet to bring.
pub(super) struct BulkReader {
    reader: LinkReader,
    /// Bytes that the next frames still lack.
    missing: usize,
    /// What has come of them.
    incomplete: Vec<u8>,
    /// The next frames, once all are there.
    whole: Option<FrameDecoder>,
    /// Whether there may be frames that come before the next ones of the first stream.
    is_ahead: bool,
    /// When the present wait for them was first looked at.
    since: Option<Instant>,
    /// Frames from behind the BULK that do not wait.
    urgent: FrameDecoder,
    /// Frames from behind the BULK that do.
    later: FrameDecoder,
    /// Whether the first stream has ended, and the last frames are still missing.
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

    /// Waits for so many bytes from here on.
    pub(super) fn begin(&mut self, length: u32) -> Result<(), FrameFault> {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > MOST_HELD {
            return Err(FrameError::TooLarge { length, limit: MOST_HELD }.into());
        }
        (self.missing, self.since, self.is_ahead) = (length, None, true);
        Ok(())
    }

    /// Returns whether bytes are missing.
    pub(super) fn is_waiting(&self) -> bool {
        self.missing > 0
    }

    /// Returns whether there may be frames that come before the next ones of the first stream.
    pub(super) fn is_ahead(&self) -> bool {
        self.is_ahead
    }

    /// Returns where the next frames are, given those of the first stream.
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

    /// Goes on behind the frames that were dispatched last, which must be whole.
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

    /// Returns the frames that need not wait, and puts the others aside.
    fn sort<'a>(&'a mut self, first: &'a mut FrameDecoder) -> &'a mut FrameDecoder {
        while !self.is_full() {
            match first.next_frame() {
                Ok(Some(raw)) if frame::may_overtake(raw) => self.urgent.push(raw),
                Ok(Some(raw)) => self.later.push(raw),
                Ok(None) => break,
                // Comes again, for the one who dispatches.
                Err(_) => return first,
            }
        }
        &mut self.urgent
    }

    /// Reads from either stream, and returns the number of bytes; 0 at the end. Cancel safe.
    pub(super) async fn read(
        &mut self,
        first: &mut LinkReader,
        decoder: &mut FrameDecoder,
    ) -> std::io::Result<usize> {
        loop {
            let wants_first = !self.has_first_ended && !self.is_full();
            let mut bulk = (&mut self.reader).take(self.missing as u64);
            // Biased: what overtakes comes first.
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

    /// Returns whether the missing frames take longer than `patience`, and a slow link, allow.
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

/// Writes frames to the bulk stream, and the control frames that come up meanwhile to the first
/// one.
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
        // Biased: once the frames are written, all others have their turn again.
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

/// Bytes that may be missing at a time, and that are put aside meanwhile: more than a node writes
/// at once.
const MOST_HELD: usize = 256 * 1024;
