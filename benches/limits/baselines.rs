//! The senders of the baselines. Each baseline does more of a node's work than the previous one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::Workload;
use crate::common::BoxError;

#[derive(Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) text: String,
}

/// The `Ready` baseline: writes prebuilt frames.
pub(crate) async fn ready(address: &str, workload: Workload) -> Result<f64, BoxError> {
    let mut stream = connect(address, COUNT, workload).await?;
    let frame = frame(workload)?;
    let per_write = (WRITE_BYTES / frame.len()).max(1);
    let frames = frame.repeat(per_write);
    for _ in 0..workload.messages / per_write as u64 {
        stream.write_all(&frames).await?;
    }
    let rest = usize::try_from(workload.messages % per_write as u64)?;
    stream.write_all(&frame.repeat(rest)).await?;
    finish(stream, workload).await?;
    Ok(1.0)
}

/// The `Shared` baseline: appends frames to a shared buffer.
pub(crate) async fn shared(address: &str, workload: Workload) -> Result<f64, BoxError> {
    let frame = frame(workload)?;
    send_buffered(address, COUNT, workload, move |_, out| {
        out.extend_from_slice(&frame);
        Ok(())
    })
    .await
}

/// The `Decoded` baseline: encodes messages into the shared buffer.
pub(crate) async fn decoded(address: &str, workload: Workload) -> Result<f64, BoxError> {
    // Subtract bincode's length prefix, so that the encoded message has the requested size.
    let prefix = if workload.size > 250 { 3 } else { 1 };
    let note = Note { text: "x".repeat(workload.size - prefix) };
    send_buffered(address, DECODE, workload, move |pair, out| {
        let start = out.len();
        out.extend_from_slice(&[0; PREFIX_BYTES]);
        out.push(TELL);
        out.extend_from_slice(&pair.to_be_bytes());
        out.extend_from_slice(&MANIFEST.to_be_bytes());
        bincode::serde::encode_into_std_write(&note, out, bincode::config::standard())?;
        let length = u32::try_from(out.len() - start - PREFIX_BYTES)?;
        let length_field =
            out.get_mut(start..start + PREFIX_BYTES).ok_or("no space for the length prefix")?;
        length_field.copy_from_slice(&length.to_be_bytes());
        Ok(())
    })
    .await
}

/// Runs a task per pair. All tasks append to a shared buffer, which a writer task swaps out.
async fn send_buffered(
    address: &str,
    mode: u8,
    workload: Workload,
    append: impl Fn(u16, &mut Vec<u8>) -> Result<(), BoxError> + Send + Sync + 'static,
) -> Result<f64, BoxError> {
    let stream = connect(address, mode, workload).await?;
    let buffer = Arc::new(Buffer::default());
    let writer = tokio::spawn(write(Arc::clone(&buffer), stream));
    let append = Arc::new(append);
    let tracker = Arc::new(FairnessTracker::new(workload));
    let mut senders = JoinSet::new();
    for pair in 0..workload.pairs {
        let buffer = Arc::clone(&buffer);
        let append = Arc::clone(&append);
        let tracker = Arc::clone(&tracker);
        senders.spawn(async move {
            for sent in 1..=tracker.per_sender {
                buffer.append(|out| append(pair, out)).await?;
                tracker.record(pair, sent);
                if sent % YIELD_INTERVAL == 0 {
                    tokio::task::yield_now().await;
                }
            }
            Ok::<_, BoxError>(())
        });
    }
    while let Some(sender) = senders.join_next().await {
        sender??;
    }
    buffer.close();
    finish(
        writer.await??,
        Workload { messages: tracker.per_sender * u64::from(workload.pairs), ..workload },
    )
    .await?;
    Ok(tracker.fairness())
}

async fn write(buffer: Arc<Buffer>, mut stream: TcpStream) -> Result<TcpStream, BoxError> {
    let mut batch = Vec::new();
    loop {
        let is_closed = {
            let mut state = buffer.lock();
            std::mem::swap(&mut state.bytes, &mut batch);
            state.is_closed
        };
        buffer.space_available.notify_waiters();
        if !batch.is_empty() {
            stream.write_all(&batch).await?;
            batch.clear();
        } else if is_closed {
            return Ok(stream);
        } else {
            buffer.data_available.notified().await;
        }
    }
}

/// The shared buffer that collects frames for the writer task.
#[derive(Default)]
struct Buffer {
    state: Mutex<BufferState>,
    data_available: Notify,
    space_available: Notify,
}

#[derive(Default)]
struct BufferState {
    bytes: Vec<u8>,
    is_closed: bool,
}

impl Buffer {
    async fn append(
        &self,
        append: impl Fn(&mut Vec<u8>) -> Result<(), BoxError>,
    ) -> Result<(), BoxError> {
        loop {
            let space_available = self.space_available.notified();
            {
                let mut state = self.lock();
                if state.bytes.len() < HIGH_WATER {
                    let was_empty = state.bytes.is_empty();
                    append(&mut state.bytes)?;
                    drop(state);
                    if was_empty {
                        self.data_available.notify_one();
                    }
                    return Ok(());
                }
            }
            space_available.await;
        }
    }

    fn close(&self) {
        self.lock().is_closed = true;
        self.data_available.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, BufferState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tracks the progress of each sender, to compute fairness when the first sender finishes.
pub(crate) struct FairnessTracker {
    pub(crate) per_sender: u64,
    sent: Vec<AtomicU64>,
    ratio: Mutex<Option<f64>>,
}

impl FairnessTracker {
    pub(crate) fn new(workload: Workload) -> Self {
        let sent = (0..workload.pairs).map(|_| AtomicU64::new(0)).collect();
        let per_sender = (workload.messages / u64::from(workload.pairs)).max(1);
        Self { per_sender, sent, ratio: Mutex::new(None) }
    }

    /// Records a sender's progress. Only every `YIELD_INTERVAL`th count and the final count are
    /// stored, to keep the overhead negligible.
    pub(crate) fn record(&self, pair: u16, sent: u64) {
        if sent % YIELD_INTERVAL == 0 || sent == self.per_sender {
            if let Some(count) = self.sent.get(usize::from(pair)) {
                count.store(sent, Ordering::Relaxed);
            }
        }
        if sent == self.per_sender {
            let mut ratio = self.ratio.lock().unwrap_or_else(PoisonError::into_inner);
            ratio.get_or_insert_with(|| self.slowest_to_mean());
        }
    }

    /// Returns the slowest sender's count divided by the mean, sampled when the first sender
    /// finished.
    pub(crate) fn fairness(&self) -> f64 {
        self.ratio.lock().unwrap_or_else(PoisonError::into_inner).unwrap_or(0.0)
    }

    #[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
    fn slowest_to_mean(&self) -> f64 {
        let sent: Vec<u64> = self.sent.iter().map(|sent| sent.load(Ordering::Relaxed)).collect();
        let mean = sent.iter().sum::<u64>() as f64 / sent.len() as f64;
        sent.iter().min().map_or(0.0, |min| *min as f64 / mean)
    }
}

/// Connects to the receiver, and sends the receiver's `mode` and the number of pairs.
async fn connect(address: &str, mode: u8, workload: Workload) -> Result<TcpStream, BoxError> {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    stream.write_u8(mode).await?;
    stream.write_u16(workload.pairs).await?;
    Ok(stream)
}

/// Shuts down the write half, and checks that the receiver has received every message.
async fn finish(mut stream: TcpStream, workload: Workload) -> Result<(), BoxError> {
    stream.shutdown().await?;
    let arrived = stream.read_u64().await?;
    if arrived == workload.messages {
        Ok(())
    } else {
        Err(format!("wrong message count: {arrived} arrived").into())
    }
}

fn frame(workload: Workload) -> Result<Vec<u8>, BoxError> {
    let length = u32::try_from(workload.size)?;
    Ok([&length.to_be_bytes()[..], &vec![b'x'; workload.size]].concat())
}

/// The receiver mode for counting frames.
pub(crate) const COUNT: u8 = 1;
/// The receiver mode for decoding messages and delivering them to mailboxes.
pub(crate) const DECODE: u8 = 3;
/// The size of a frame's length prefix, in bytes.
pub(crate) const PREFIX_BYTES: usize = 4;
/// The size of a frame's header (kind, path ID and manifest ID), in bytes.
pub(crate) const HEADER_BYTES: usize = 5;
pub(crate) const YIELD_INTERVAL: u64 = 128;
const TELL: u8 = 4;
const MANIFEST: u16 = 7;
const WRITE_BYTES: usize = 64 * 1024;
const HIGH_WATER: usize = 1024 * 1024;
