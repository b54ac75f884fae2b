//! Link writer: writes frames in batches. Each batch starts with the link's own control frames.
//!
//! The writer sleeps while nothing is queued. `schedule/cork.rs` determines how long the writer
//! waits for more frames after a wakeup.

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;

use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;

use super::expiry::LinkExpiry;
use super::{LINGER, LinkContext, bulk_stream, report};
use crate::node::outbox::{Batch, FLUSH_THRESHOLD_BYTES};
use crate::node::peer::input::{Input, LinkWriter};
use crate::node::schedule::cancellation::cancelled;
use crate::node::schedule::coop_budget::track_pending;
use crate::node::schedule::cork::YieldBackoff;

/// The state of a link's write loop.
struct Writer<'a> {
    context: &'a LinkContext,
    streams: Streams,
    expiry: LinkExpiry,
    coalescer: YieldBackoff,
    batch: Batch,
    /// The number of dictionary entries that have been defined on this link.
    defined: usize,
    /// The buffer for the compressed form of the part of the batch that is being written.
    compressed: Vec<u8>,
    bytes_since_yield: usize,
}

/// The streams to the peer: the first stream, and the bulk stream if the link has one.
type Streams = (LinkWriter, Option<LinkWriter>);

/// The reason why a writer stops.
enum End {
    /// The link is closing, and the final control frames remain to be written.
    Closed,
    /// The link is closing after an interrupted write. A frame may be incomplete, so not even a
    /// `Goodbye` can follow.
    Interrupted,
    Failed(io::Error),
}

/// Writes until the link ends or is closed.
pub(super) async fn write(
    context: LinkContext,
    streams: Streams,
    has_written: oneshot::Sender<()>,
) {
    let mut writer = Writer::new(&context, streams);
    // Reuse one future for all waits, which is cheaper than creating a future per wait.
    let closed = pin!(cancelled(&context.closing));
    match writer.run(closed).await {
        End::Closed => writer.finish(has_written).await,
        End::Interrupted => {}
        End::Failed(error) => {
            // Drop the sender first to avoid a deadlock: `report` waits for the driver, and the
            // driver may be waiting for this channel.
            drop(has_written);
            let error = super::io_error("writing", &error);
            // A refusing peer normally sends a refusal, but a rejected certificate may surface only
            // as a write error.
            let is_fault = context.peer_names.is_some();
            report(&context, Input::Lost { link: context.link, error, is_fault }).await;
        }
    }
}

impl<'a> Writer<'a> {
    fn new(context: &'a LinkContext, streams: Streams) -> Self {
        Self {
            context,
            streams,
            expiry: LinkExpiry::default(),
            coalescer: YieldBackoff::default(),
            batch: Batch::default(),
            defined: 0,
            compressed: Vec::new(),
            bytes_since_yield: 0,
        }
    }

    async fn run(&mut self, mut closed: Pin<&mut impl Future<Output = ()>>) -> End {
        loop {
            if self.expiry.should_close(self.context) {
                // The peer closes the link after reading everything. Until then, this side keeps
                // reading.
                return End::Closed;
            }
            self.fill_batch();
            if self.batch.is_empty() {
                if !self.wait_for_work(closed.as_mut()).await {
                    return End::Closed;
                }
                self.bytes_since_yield = 0;
                continue;
            }
            match track_pending(unless_closing(closed.as_mut(), self.write_batch())).await {
                (has_waited, Some(Ok(()))) => self.end_batch(has_waited).await,
                (_, Some(Err(error))) => return End::Failed(error),
                (_, None) => return End::Interrupted,
            }
        }
    }

    /// Moves queued frames into the empty batch, starting with the link's own control frames.
    ///
    /// The lock on the control frames is held throughout. The driver queues `Activate` before
    /// allowing the link to take tells from the outbox. Without the lock, this method could miss
    /// the `Activate` and then take tells, which would be sent ahead of the `Activate`.
    fn fill_batch(&mut self) {
        let Self { context: LinkContext { peer, shared, link, .. }, batch, defined, .. } = self;
        let mut link_control = shared.control.lock();
        std::mem::swap(&mut *link_control, &mut batch.control);
        if batch.is_empty() {
            if peer.outbox.take(*link, batch, defined) {
                let is_empty = batch.is_empty();
                peer.write_due_control(*link, &mut batch.control, is_empty);
            }
            peer.record_ask_positions(batch.asks.drain(..));
        }
    }

    /// Waits until there may be frames to write, then yields to tasks that are about to send more.
    /// Returns `false` if the link is closing.
    async fn wait_for_work(&mut self, closed: impl Future<Output = ()>) -> bool {
        let LinkContext { peer, shared, link, .. } = self.context;
        // The outbox is not empty while tells are waiting for credit, so the flush also waits for
        // those tells.
        if shared.is_flushing.load(Ordering::Acquire) && peer.outbox.is_empty() {
            shared.is_flushing.store(false, Ordering::Release);
            report(self.context, Input::Flushed { link: *link }).await;
        }
        // Biased: queued frames are written before the link closes.
        tokio::select! { biased;
            () = shared.cork.woken() => {}
            () = closed => return false,
        }
        let writable = || peer.outbox.writable_bytes();
        self.coalescer.maybe_yield(&shared.cork, FLUSH_THRESHOLD_BYTES, writable).await;
        true
    }

    async fn write_batch(&mut self) -> io::Result<()> {
        let Self { context, streams: (writer, bulk), batch, compressed, .. } = self;
        #[cfg(feature = "admin")]
        if context.peer.tap.is_attached() {
            let text = |id| context.peer.outbox.text(id);
            let format = |name: crate::wire::TextRef<'_>| context.peer.outbox.format(name);
            for bytes in &batch.pieces() {
                context.peer.tap.capture_written(bytes, &text, &format);
            }
        }
        match bulk {
            Some(bulk) if context.shared.peer_reads_bulk.load(Ordering::Acquire) => {
                let [control, ordinary, large] = batch.pieces();
                // Do not compress control frames, because a `PACKED` frame cannot overtake bulk
                // frames.
                write_frames(context, writer, control).await?;
                write_frames(context, writer, pack(context, ordinary, compressed)).await?;
                if !large.is_empty() {
                    let large = pack(context, large, compressed);
                    bulk_stream::write(context, writer, bulk, large).await?;
                    count_written(context, large);
                }
            }
            _ => {
                for bytes in batch.pieces() {
                    write_frames(context, writer, pack(context, bytes, compressed)).await?;
                }
            }
        }
        writer.flush().await
    }

    /// Clears the written batch, and yields to other tasks after `YIELD_AFTER_BYTES` bytes without
    /// waiting.
    ///
    /// A link that is always writable must not monopolize this task's thread, because the peer's
    /// responses are read only when a thread is free.
    async fn end_batch(&mut self, has_waited: bool) {
        self.bytes_since_yield =
            if has_waited { 0 } else { self.bytes_since_yield + self.batch.bytes() };
        self.batch.clear();
        if self.bytes_since_yield >= YIELD_AFTER_BYTES {
            self.bytes_since_yield = 0;
            tokio::task::yield_now().await;
        }
    }

    /// Writes the queued control frames, signals completion through `has_written`, and shuts down
    /// the stream.
    async fn finish(&mut self, has_written: oneshot::Sender<()>) {
        let Self { context, streams: (writer, bulk), batch, .. } = self;
        batch.clear();
        std::mem::swap(&mut *context.shared.control.lock(), &mut batch.control);
        let final_write = async {
            writer.write_all(&batch.control).await?;
            writer.flush().await?;
            if let Some(bulk) = bulk {
                // If the transport supports it, `shutdown` returns only once the peer has received
                // everything.
                bulk.shutdown().await?;
            }
            if has_written.send(()).is_err() {
                tracing::trace!(
                    peer = %context.peer.address,
                    "no task is waiting for the final frames to be written"
                );
            }
            writer.shutdown().await
        };
        if !matches!(tokio::time::timeout(LINGER, final_write).await, Ok(Ok(()))) {
            tracing::trace!(peer = %context.peer.address, "failed to write the final frames");
        }
    }
}

async fn write_frames(
    context: &LinkContext,
    writer: &mut LinkWriter,
    bytes: &[u8],
) -> io::Result<()> {
    if !bytes.is_empty() {
        writer.write_all(bytes).await?;
        count_written(context, bytes);
    }
    Ok(())
}

fn count_written(context: &LinkContext, bytes: &[u8]) {
    context.peer.bytes_out.fetch_add(bytes.len() as u64, Ordering::Relaxed);
}

/// Returns the frames in their wire form, compressed if both nodes have enabled compression.
#[cfg(feature = "lz4")]
fn pack<'a>(context: &LinkContext, frames: &'a [u8], compressed: &'a mut Vec<u8>) -> &'a [u8] {
    if !context.shared.compression.load(Ordering::Acquire) {
        return frames;
    }
    compressed.clear();
    crate::pack::pack(frames, compressed);
    compressed
}

#[cfg(not(feature = "lz4"))]
fn pack<'a>(_: &LinkContext, frames: &'a [u8], _: &'a mut Vec<u8>) -> &'a [u8] {
    frames
}

/// Runs a write to completion. Once the link starts closing, the write has [`LINGER`] left to
/// finish; returns `None` if the write times out.
async fn unless_closing<T>(
    closed: impl Future<Output = ()>,
    write: impl Future<Output = T>,
) -> Option<T> {
    let mut write = pin!(write);
    tokio::select! { biased;
        done = write.as_mut() => return Some(done),
        () = closed => {}
    }
    tokio::time::timeout(LINGER, write).await.ok()
}

/// The number of bytes that a link writes without waiting before yielding to other tasks.
const YIELD_AFTER_BYTES: usize = 192 * 1024;
