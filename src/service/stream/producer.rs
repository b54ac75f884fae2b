//! The producer's side of a stream: buffers items until the consumer has acknowledged them.
//!
//! The producer closes a stream whose consumer has lost its link, or has not sent its first request
//! in time. This covers a reply that has arrived too late, and a plain `ask` to a streaming
//! handler, which fails with a decoding error.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::formats::ItemFormat;
use super::pdu::{Batch, End, PullReply, Run};
use super::{HEARTBEAT_INTERVAL, IDLE_TIMEOUT, StreamSendError};
use crate::codec::Bytes;
use crate::format;
use crate::node::clock::now;
use crate::node::peer::Peer;
use crate::node::peer::caller::Caller;
#[cfg(feature = "entities")]
use crate::node::peer::turn::Turn;
use crate::node::{ReplyTo, TellError};

/// The state of one stream, shared by its sender and the service.
pub(super) struct Producer {
    buffer: Mutex<Buffer>,
    capacity_freed: Notify,
    /// The number of senders that have not been dropped.
    pub(super) senders: AtomicUsize,
    /// Cancelled when the stream has no consumer any more.
    pub(super) closed: CancellationToken,
    /// The turn after whose commit the consumer learns of the stream.
    #[cfg(feature = "entities")]
    pub(super) awaited_turn: std::sync::OnceLock<std::sync::Weak<Turn>>,
}

struct Buffer {
    /// `None` once the end has been sent, or the stream is closed.
    caller: Option<Caller>,
    /// The most recent wire name that the caller is known to accept.
    accepted: String,
    /// The format of the items, until the first item is appended.
    unannounced: Option<String>,
    /// The maximum size of a batch that the caller's node accepts, in bytes.
    max_batch: usize,
    /// The items that are not part of a batch yet, each run with its number of items.
    unsent: VecDeque<(Run, usize)>,
    /// The number of the next batch, or of `sent`.
    number: u64,
    /// The latest batch. It is kept until acknowledged, because its reply may be lost.
    sent: Option<(PullReply, Usage)>,
    /// The total of `unsent` and `sent`.
    usage: Usage,
    end: Option<End>,
    /// The pull that is waiting for items.
    waiting: Option<ReplyTo>,
    consumer: Consumer,
    last_heard: Instant,
}

enum Consumer {
    /// No pull has arrived yet. A caller that has timed out, or did not expect a stream, never
    /// pulls. The time limit begins when the reply is sent, which may wait for a commit.
    Expected { until: Option<Instant> },
    /// The node that sent the latest pull.
    On(Arc<Peer>),
}

#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    items: usize,
    bytes: usize,
}

impl Producer {
    pub(super) fn new(asker: &ReplyTo) -> Self {
        let caller = asker.caller().clone();
        let buffer = Buffer {
            max_batch: caller.max_reply().saturating_sub(BATCH_OVERHEAD),
            caller: Some(caller),
            accepted: String::new(),
            unannounced: None,
            unsent: VecDeque::new(),
            number: 0,
            sent: None,
            usage: Usage::default(),
            end: None,
            waiting: None,
            consumer: Consumer::Expected { until: None },
            last_heard: now(),
        };
        Self {
            buffer: Mutex::new(buffer),
            capacity_freed: Notify::new(),
            senders: AtomicUsize::new(1),
            closed: CancellationToken::new(),
            #[cfg(feature = "entities")]
            awaited_turn: std::sync::OnceLock::new(),
        }
    }

    /// Returns whether the items cannot flow until the calling handler has returned.
    #[cfg(feature = "entities")]
    pub(super) fn waits_for_calling_handler(&self) -> bool {
        let turns = self.awaited_turn.get().zip(Turn::current());
        turns.is_some_and(|(awaited, current)| awaited.as_ptr() == Arc::as_ptr(&current))
    }

    /// Starts the time limit for the first pull. `expires_at` is the deadline of the ask.
    pub(super) fn expect_pull(&self, expires_at: Option<Instant>) {
        if let Consumer::Expected { until } = &mut self.buffer.lock().consumer {
            let latest = now() + FIRST_PULL_TIMEOUT;
            *until = Some(expires_at.map_or(latest, |at| latest.min(at + FIRST_PULL_GRACE)));
        }
    }

    /// Records a wire name that was chosen for the caller, and therefore needs no check. Its
    /// format is announced before the first item.
    pub(super) fn accept(&self, item: &ItemFormat) {
        let mut buffer = self.buffer.lock();
        buffer.accepted.clone_from(&item.wire_name);
        let fitted = format::fit(&item.format, buffer.max_batch);
        let has_words = fitted.bytes().any(|byte| matches!(byte, b'~' | b'!'));
        buffer.unannounced = has_words.then(|| fitted.into_owned());
    }

    /// Returns whether the caller accepts items with this wire name.
    pub(super) fn accepts(&self, wire_name: &str) -> bool {
        self.buffer.lock().check_name(wire_name).is_ok()
    }

    /// Appends an item, unless the window is full.
    pub(super) fn push(&self, wire_name: &str, payload: &[u8]) -> Result<(), StreamSendError> {
        let mut buffer = self.buffer.lock();
        buffer.check_name(wire_name)?;
        let limit = buffer.max_batch.saturating_sub(wire_name.len() + RUN_OVERHEAD);
        if payload.len() > limit {
            return Err(TellError::TooLarge { size: payload.len(), limit }.into());
        }
        if buffer.is_full() {
            return Err(StreamSendError::Full);
        }
        buffer.append(wire_name, payload, limit.min(RUN_BYTES));
        buffer.flush();
        Ok(())
    }

    /// Waits until the window has room for an item, or the stream is closed.
    pub(super) async fn ready(&self) {
        loop {
            let freed = self.capacity_freed.notified();
            if !self.buffer.lock().is_full() {
                return;
            }
            freed.await;
        }
    }

    /// Ends the stream after the buffered items. Only the first call has an effect.
    pub(super) fn end(&self, end: End) {
        let mut buffer = self.buffer.lock();
        buffer.end.get_or_insert(end);
        buffer.flush();
    }

    /// Handles the consumer's request for the batch with this number.
    pub(super) fn pull(&self, number: u64, asker: ReplyTo) {
        let mut buffer = self.buffer.lock();
        (buffer.consumer, buffer.last_heard) = (Consumer::On(Arc::clone(asker.peer())), now());
        if number == buffer.number + 1 {
            buffer.acknowledge();
            self.capacity_freed.notify_waiters();
        }
        match &buffer.sent {
            _ if number != buffer.number => asker.reply_from_service(&PullReply::Unknown),
            Some((batch, _)) => asker.reply_from_service(batch),
            None => {
                buffer.waiting = Some(asker);
                if !buffer.unsent.is_empty() || buffer.end.is_some() {
                    buffer.flush();
                }
            }
        }
    }

    pub(super) fn keep_alive(&self) {
        self.buffer.lock().last_heard = now();
    }

    /// Sends a heartbeat if one is due. Returns whether the stream still has a consumer.
    pub(super) fn tick(&self) -> bool {
        let mut buffer = self.buffer.lock();
        let silence = now().saturating_duration_since(buffer.last_heard);
        if silence >= HEARTBEAT_INTERVAL {
            buffer.flush();
        }
        match &buffer.consumer {
            Consumer::Expected { until } => {
                until.is_none_or(|until| now() < until)
                    && !buffer.caller.as_ref().is_some_and(Caller::has_cancelled)
            }
            Consumer::On(peer) => {
                silence < IDLE_TIMEOUT && !peer.has_been_disconnected_for(RECONNECT_TIMEOUT)
            }
        }
    }

    /// Discards the items, and makes the sender fail.
    pub(super) fn close(&self) {
        let mut buffer = self.buffer.lock();
        buffer.unsent.clear();
        buffer.end = Some(End::Aborted);
        buffer.flush();
        (buffer.caller, buffer.sent, buffer.usage) = (None, None, Usage::default());
        drop(buffer);
        self.closed.cancel();
        self.capacity_freed.notify_waiters();
    }
}

impl Buffer {
    fn is_full(&self) -> bool {
        self.usage.items >= WINDOW_ITEMS || self.usage.bytes >= WINDOW_BYTES
    }

    fn check_name(&mut self, wire_name: &str) -> Result<(), StreamSendError> {
        let caller = self.caller.as_ref().ok_or(StreamSendError::Closed)?;
        if self.accepted != wire_name || wire_name.is_empty() {
            caller.resolve_name(wire_name)?;
            wire_name.clone_into(&mut self.accepted);
        }
        Ok(())
    }

    /// Appends an item to the last run, or to a new run if the last would exceed `run_bytes`.
    fn append(&mut self, wire_name: &str, payload: &[u8], run_bytes: usize) {
        if let Some(format) = self.unannounced.take() {
            self.unsent.push_back((Run { wire_name: format, ..Run::default() }, 0));
        }
        let fits = |(run, _): &(Run, usize)| {
            run.wire_name == wire_name && run.items.0.len() + payload.len() <= run_bytes
        };
        if !self.unsent.back().is_some_and(fits) {
            let items = Bytes(Vec::with_capacity(FIRST_RUN_BYTES));
            self.unsent.push_back((Run { wire_name: wire_name.to_owned(), items }, 0));
        }
        if let Some((run, items)) = self.unsent.back_mut() {
            let before = run.items.0.len();
            run.push(payload);
            *items += 1;
            self.usage.items += 1;
            self.usage.bytes += run.items.0.len() - before;
        }
    }

    fn acknowledge(&mut self) {
        if let Some((_, usage)) = self.sent.take() {
            self.number += 1;
            self.usage.items -= usage.items;
            self.usage.bytes -= usage.bytes;
        }
    }

    /// Answers the waiting pull, if any, with as many items as fit into a message.
    fn flush(&mut self) {
        let Some(asker) = self.waiting.take() else { return };
        let limit = self.max_batch.min(asker.caller().max_reply().saturating_sub(BATCH_OVERHEAD));
        let mut runs = Vec::new();
        let mut usage = Usage::default();
        let mut size = 0;
        while let Some((run, items)) = self.unsent.pop_front() {
            size += run.wire_name.len() + run.items.0.len() + RUN_OVERHEAD;
            if size > limit && !runs.is_empty() {
                self.unsent.push_front((run, items));
                break;
            }
            usage.items += items;
            usage.bytes += run.items.0.len();
            runs.push(run);
        }
        // An error text could make a full batch too large, so it travels in a batch of its own.
        let has_room = runs.is_empty() || !matches!(self.end, Some(End::Failed(_)));
        let end = self.end.clone().filter(|_| self.unsent.is_empty() && has_room);
        let is_last = end.is_some();
        let batch = PullReply::Batch(Batch { runs, end });
        asker.reply_from_service(&batch);
        self.sent = Some((batch, usage));
        if is_last {
            self.caller = None;
        }
    }
}

/// How long after the reply the first pull may arrive, which leaves time to dial.
const FIRST_PULL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after the timeout of the ask the first pull may arrive.
const FIRST_PULL_GRACE: Duration = Duration::from_millis(200);
/// How long a consumer may be without a link. A live consumer dials again immediately.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of unacknowledged items at which the sender waits.
const WINDOW_ITEMS: usize = 1_024;
/// The size of the unacknowledged items at which the sender waits, in bytes.
const WINDOW_BYTES: usize = 1 << 20;
/// The size at which a new run starts, in bytes. Batches are split between runs.
const RUN_BYTES: usize = 32 * 1024;
/// The initial capacity of a run, in bytes, which saves growing it for a few small items.
const FIRST_RUN_BYTES: usize = 512;
/// An upper bound for the encoded size of a batch without its runs, in bytes.
const BATCH_OVERHEAD: usize = 16;
/// An upper bound for the encoded size of a run without its wire name and payloads, in bytes.
const RUN_OVERHEAD: usize = 16;
