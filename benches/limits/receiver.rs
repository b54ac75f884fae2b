//! The receiving process: a plain socket for the baselines, and a node with actors.

use std::collections::VecDeque;
use std::io::BufRead;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::baselines::{COUNT, DECODE, HEADER_BYTES, Note, PREFIX_BYTES};
use crate::common::{BoxError, cpu_time};

/// Prints the listen addresses, then answers each input line with the CPU time used, in
/// nanoseconds.
pub(crate) async fn run() -> Result<(), BoxError> {
    let node = crate::node::receive().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}\n{}", node.address(), listener.local_addr()?);
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(serve(stream))),
                Err(error) => return eprintln!("accept failed: {error}"),
            }
        }
    });
    let answers = tokio::task::spawn_blocking(|| {
        for line in std::io::stdin().lock().lines() {
            line?;
            println!("{}", cpu_time().as_nanos());
        }
        Ok::<_, std::io::Error>(())
    });
    answers.await??;
    Ok(())
}

async fn serve(mut stream: TcpStream) -> Result<(), BoxError> {
    let mode = stream.read_u8().await?;
    let pairs = stream.read_u16().await?;
    let arrived = match mode {
        COUNT => count(&mut stream).await?,
        DECODE => decode(&mut stream, pairs).await?,
        _ => return Err("unknown receiver mode".into()),
    };
    stream.write_u64(arrived).await?;
    Ok(())
}

/// Counts frames without copying them.
async fn count(stream: &mut TcpStream) -> Result<u64, BoxError> {
    let mut frames = 0;
    let mut reader = FrameReader::default();
    while reader.fill(stream).await? {
        while let Some(frame) = reader.next() {
            std::hint::black_box(frame);
            frames += 1;
        }
    }
    Ok(frames)
}

/// Decodes messages and delivers them to the mailboxes, in a batch per read and mailbox.
async fn decode(stream: &mut TcpStream, pairs: u16) -> Result<u64, BoxError> {
    let arrived = Arc::new(AtomicU64::new(0));
    let mut actors = JoinSet::new();
    let mailboxes: Vec<Arc<Mailbox>> = (0..pairs).map(|_| Arc::default()).collect();
    for mailbox in &mailboxes {
        actors.spawn(consume(Arc::clone(mailbox), Arc::clone(&arrived)));
    }
    let mut reader = FrameReader::default();
    let mut batches: Vec<VecDeque<Note>> = mailboxes.iter().map(|_| VecDeque::new()).collect();
    while reader.fill(stream).await? {
        while let Some(frame) = reader.next() {
            let pair =
                frame.get(1..3).and_then(|id| id.try_into().ok()).ok_or("truncated frame")?;
            let batch =
                batches.get_mut(usize::from(u16::from_be_bytes(pair))).ok_or("unknown pair")?;
            let payload = frame.get(HEADER_BYTES..).ok_or("truncated frame")?;
            let config = bincode::config::standard();
            batch.push_back(bincode::serde::decode_from_slice(payload, config)?.0);
        }
        for (mailbox, batch) in mailboxes.iter().zip(&mut batches) {
            if !batch.is_empty() {
                mailbox.put(batch).await;
            }
        }
    }
    for mailbox in &mailboxes {
        mailbox.close();
    }
    while let Some(actor) = actors.join_next().await {
        actor?;
    }
    Ok(arrived.load(Ordering::Relaxed))
}

async fn consume(mailbox: Arc<Mailbox>, arrived: Arc<AtomicU64>) {
    let mut local = VecDeque::new();
    loop {
        let ready = mailbox.ready.notified();
        let is_closed = {
            let mut state = mailbox.lock();
            std::mem::swap(&mut state.notes, &mut local);
            state.is_closed
        };
        mailbox.space_available.notify_one();
        if local.is_empty() {
            if is_closed {
                return;
            }
            ready.await;
        }
        for note in local.drain(..) {
            std::hint::black_box(&note.text);
            arrived.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A message queue that its consumer drains by swapping buffers.
#[derive(Default)]
struct Mailbox {
    state: Mutex<MailboxState>,
    ready: Notify,
    space_available: Notify,
}

#[derive(Default)]
struct MailboxState {
    notes: VecDeque<Note>,
    is_closed: bool,
}

impl Mailbox {
    /// Waits for capacity, then enqueues the whole batch.
    async fn put(&self, batch: &mut VecDeque<Note>) {
        loop {
            {
                let mut state = self.lock();
                if state.notes.len() < CAPACITY {
                    let was_empty = state.notes.is_empty();
                    if was_empty {
                        std::mem::swap(&mut state.notes, batch);
                    } else {
                        state.notes.append(batch);
                    }
                    drop(state);
                    if was_empty {
                        self.ready.notify_one();
                    }
                    return;
                }
            }
            self.space_available.notified().await;
        }
    }

    fn close(&self) {
        self.lock().is_closed = true;
        self.ready.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, MailboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A buffered frame reader that makes large reads and returns frames without copying.
struct FrameReader {
    buffer: Vec<u8>,
    consumed: usize,
    filled: usize,
}

impl Default for FrameReader {
    fn default() -> Self {
        Self { buffer: vec![0; BUFFER_BYTES], consumed: 0, filled: 0 }
    }
}

impl FrameReader {
    /// Performs a single read. Returns `false` at the end of the stream.
    async fn fill(&mut self, stream: &mut TcpStream) -> Result<bool, BoxError> {
        self.buffer.copy_within(self.consumed..self.filled, 0);
        self.filled -= self.consumed;
        self.consumed = 0;
        let bytes = stream.read(self.buffer.get_mut(self.filled..).unwrap_or_default()).await?;
        self.filled += bytes;
        Ok(bytes > 0)
    }

    fn next(&mut self) -> Option<&[u8]> {
        let unread = self.buffer.get(self.consumed..self.filled)?;
        let (length, rest) = unread.split_first_chunk::<PREFIX_BYTES>()?;
        let frame = rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        self.consumed += PREFIX_BYTES + frame.len();
        Some(frame)
    }
}

const BUFFER_BYTES: usize = 256 * 1024;
const CAPACITY: usize = 65_536;
