//! The baseline of the comparison: the fastest hand-written TCP program that still encodes each
//! message and passes it through a bounded mailbox to an actor's task.
//!
//! A frame is a length, a kind, an actor's number and a bincode payload. Buffers and mailboxes are
//! swapped as a whole, so a batch takes one lock and one wakeup. The program has no
//! acknowledgements, no flow control per actor, no timeouts and no protection against hostile
//! input.

#![forbid(unsafe_code)]

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bincode::config::standard;
use bincode::serde::{decode_from_slice, encode_into_std_write};
use serde::{Deserialize, Serialize};
use tellwire_peers::{Arrivals, Failure, Peer};
use tokio::io::AsyncReadExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot};

fn main() -> Result<(), Failure> {
    tellwire_peers::run::<Raw>()
}

#[derive(Clone)]
struct Raw {
    outbox: Arc<Outbox>,
    /// The pending asks. The echo replies in order.
    askers: Arc<Mutex<VecDeque<oneshot::Sender<Note>>>>,
}

#[derive(Serialize, Deserialize)]
struct Note {
    sequence: u64,
    text: String,
}

struct Frame {
    is_ask: bool,
    actor: u16,
    note: Note,
}

/// A bounded buffer between two tasks, which the consumer takes as a whole.
struct Exchange<T> {
    items: Mutex<Vec<T>>,
    limit: usize,
    filled: Notify,
    emptied: Notify,
}

struct Outbox {
    bytes: Exchange<u8>,
    socket: OwnedWriteHalf,
    /// Whether the writer's task holds bytes that precede `bytes`.
    is_writing: AtomicBool,
}

/// Splits the incoming bytes into frames.
struct Reader {
    socket: OwnedReadHalf,
    buffer: Vec<u8>,
}

impl Peer for Raw {
    const TELLS: u64 = 10_000_000;
    const ASKS: u64 = 50_000;
    type Receiver = ();

    async fn receive(arrivals: Vec<Arc<Arrivals>>) -> Result<(String, ()), Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        tokio::spawn(async move { serve(listener.accept().await?.0, arrivals).await });
        Ok((address, ()))
    }

    async fn connect(address: String, _actors: usize) -> Result<Self, Failure> {
        let (reader, outbox) = split(TcpStream::connect(address).await?)?;
        let raw = Self { outbox, askers: Arc::default() };
        tokio::spawn(raw.clone().read_replies(reader));
        Ok(raw)
    }

    async fn tell(&self, actor: usize, sequence: u64) -> Result<(), Failure> {
        let frame = Frame { is_ask: false, actor: actor.try_into()?, note: note(sequence) };
        self.outbox.bytes.put(|bytes| frame.encode(bytes)).await
    }

    async fn ask(&self, sequence: u64) -> Result<(), Failure> {
        let (asker, reply) = oneshot::channel();
        let is_alone = {
            let mut askers = lock(&self.askers);
            askers.push_back(asker);
            let frame = Frame { is_ask: true, actor: 0, note: note(sequence) };
            frame.encode(&mut lock(&self.outbox.bytes.items))?;
            askers.len() == 1
        };
        if is_alone {
            self.outbox.write_now()
        } else {
            self.outbox.bytes.filled.notify_one()
        }
        if reply.await?.sequence == sequence {
            Ok(())
        } else {
            Err("the reply has the wrong sequence number".into())
        }
    }
}

impl Raw {
    async fn read_replies(self, mut reader: Reader) -> Result<(), Failure> {
        let mut replies = Vec::new();
        while reader.read(&mut replies).await? {
            let mut askers = lock(&self.askers);
            for reply in replies.drain(..) {
                drop(askers.pop_front().ok_or("unexpected reply")?.send(reply.note));
            }
        }
        Ok(())
    }
}

async fn serve(socket: TcpStream, arrivals: Vec<Arc<Arrivals>>) -> Result<(), Failure> {
    let (mut reader, outbox) = split(socket)?;
    let mut mailboxes = Vec::new();
    for arrivals in arrivals {
        let mailbox = Arc::new(Exchange::new(MAILBOX_CAPACITY));
        tokio::spawn(run_actor(Arc::clone(&mailbox), Arc::clone(&outbox), arrivals));
        mailboxes.push(mailbox);
    }
    let mut frames = Vec::new();
    while reader.read(&mut frames).await? {
        let [mailbox] = &mailboxes[..] else {
            for frame in frames.drain(..) {
                mailboxes[usize::from(frame.actor)].put(|queued| queued.push(frame)).await;
            }
            continue;
        };
        let deliver = |queued: &mut Vec<Frame>| {
            if queued.is_empty() {
                mem::swap(queued, &mut frames)
            } else {
                queued.append(&mut frames)
            }
        };
        mailbox.put(deliver).await;
    }
    Ok(())
}

async fn run_actor(
    mailbox: Arc<Exchange<Frame>>,
    outbox: Arc<Outbox>,
    arrivals: Arc<Arrivals>,
) -> Result<(), Failure> {
    let mut frames = Vec::new();
    loop {
        mailbox.take(&mut frames, || {}).await;
        let mut has_replies = false;
        for frame in frames.drain(..) {
            if frame.is_ask {
                has_replies = true;
                frame.encode(&mut lock(&outbox.bytes.items))?;
            } else {
                arrivals.count(frame.note.sequence);
            }
        }
        if has_replies {
            outbox.write_now();
        }
    }
}

fn split(socket: TcpStream) -> Result<(Reader, Arc<Outbox>), Failure> {
    socket.set_nodelay(true)?;
    let (incoming, socket) = socket.into_split();
    let bytes = Exchange::new(OUTBOX_BYTES);
    let outbox = Arc::new(Outbox { bytes, socket, is_writing: AtomicBool::new(false) });
    tokio::spawn(Arc::clone(&outbox).run_writer());
    Ok((Reader { socket: incoming, buffer: Vec::with_capacity(READ_BYTES) }, outbox))
}

impl Frame {
    fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), Failure> {
        let start = bytes.len();
        bytes.extend_from_slice(&[0, 0, 0, 0, self.is_ask.into()]);
        bytes.extend_from_slice(&self.actor.to_le_bytes());
        let length = u32::try_from(encode_into_std_write(&self.note, bytes, standard())?)?;
        bytes[start..start + 4].copy_from_slice(&length.to_le_bytes());
        Ok(())
    }
}

impl Reader {
    /// Reads once, and appends the complete frames. Returns `false` at the end of the stream.
    async fn read(&mut self, frames: &mut Vec<Frame>) -> Result<bool, Failure> {
        let is_open = self.socket.read_buf(&mut self.buffer).await? > 0;
        let mut rest = &self.buffer[..];
        while let Some((&[length @ .., kind, low, high], body)) = rest.split_first_chunk::<7>()
            && let Some((payload, next)) =
                body.split_at_checked(u32::from_le_bytes(length) as usize)
        {
            let note = decode_from_slice(payload, standard())?.0;
            frames.push(Frame { is_ask: kind == 1, actor: u16::from_le_bytes([low, high]), note });
            rest = next;
        }
        let consumed = self.buffer.len() - rest.len();
        self.buffer.drain(..consumed);
        Ok(is_open)
    }
}

impl Outbox {
    /// Writes from the calling task if the link is idle, which saves a wakeup.
    fn write_now(&self) {
        let mut bytes = lock(&self.bytes.items);
        if !bytes.is_empty() && !self.is_writing.load(Ordering::Acquire) {
            let written = self.socket.try_write(&bytes).unwrap_or(0);
            bytes.drain(..written);
        }
        if !bytes.is_empty() {
            self.bytes.filled.notify_one();
        }
    }

    async fn run_writer(self: Arc<Self>) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        loop {
            self.bytes.take(&mut bytes, || self.is_writing.store(true, Ordering::Release)).await;
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                self.socket.writable().await?;
                match self.socket.try_write(rest) {
                    Ok(written) => rest = &rest[written..],
                    Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error.into()),
                }
            }
            bytes.clear();
            self.is_writing.store(false, Ordering::Release);
        }
    }
}

impl<T> Exchange<T> {
    fn new(limit: usize) -> Self {
        Self { items: Mutex::default(), limit, filled: Notify::new(), emptied: Notify::new() }
    }

    /// Waits until the buffer is below its limit, and lets `append` add to it.
    async fn put<R>(&self, append: impl FnOnce(&mut Vec<T>) -> R) -> R {
        loop {
            {
                let mut items = lock(&self.items);
                if items.len() < self.limit {
                    let was_empty = items.is_empty();
                    let result = append(&mut items);
                    drop(items);
                    if was_empty {
                        self.filled.notify_one();
                    }
                    return result;
                }
            }
            self.emptied.notified().await;
        }
    }

    /// Waits for items, and swaps them with the empty `batch`. Calls `on_take` under the lock.
    async fn take(&self, batch: &mut Vec<T>, on_take: impl FnOnce()) {
        loop {
            {
                let mut items = lock(&self.items);
                if !items.is_empty() {
                    mem::swap(&mut *items, batch);
                    on_take();
                    break;
                }
            }
            self.filled.notified().await;
        }
        if batch.len() >= self.limit {
            self.emptied.notify_one();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn note(sequence: u64) -> Note {
    Note { sequence, text: tellwire_peers::text() }
}

const MAILBOX_CAPACITY: usize = 8_192;
const OUTBOX_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 256 << 10;
