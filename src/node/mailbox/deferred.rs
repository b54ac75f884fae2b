//! Deferred decoding: large messages are decoded outside the thread that reads the link.
//!
//! Decoding 16 MiB takes milliseconds, during which no other frame from the peer would be read. A
//! chunked message is therefore put into the backlog of its registration undecoded, which preserves
//! the order, and a thread of the runtime's blocking pool decodes the message.
//!
//! The backlog treats the message like a message for a full mailbox. Later messages wait behind it,
//! the sender's credit stays in use until the mailbox accepts the message, and the message is
//! rejected if the registration ends.
//!
//! ```text
//! reading task                    blocking pool            drain task of the backlog
//!    |-- Deferred, in order ---------------------------------->|  not decoded yet: waits
//!    |-- DecodeJob ------------------>|  decodes               |
//!    |   continues reading            |-- outcome, capacity -->|  delivered or rejected
//! ```

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::codec::CodecEntry;
use crate::event::Reason;
use crate::node::mailbox::backlog::PendingMessage;
use crate::node::mailbox::rejected::Rejected;
use crate::node::mailbox::route::{Leftover, TypedPending};
use crate::node::mailbox::sink::DeliverError;
use crate::node::mailbox::{Delivery, Envelope, Mailbox, Room};

/// An encoded message, stored in the frame in which it arrived. The message occupies the end of the
/// frame.
#[derive(Debug)]
pub(crate) struct EncodedFrame {
    frame: Vec<u8>,
    payload_start: usize,
}

/// A job that decodes one message. The job must run on a thread that may block.
pub(crate) type DecodeJob = Box<dyn FnOnce() + Send>;

/// The FIFO job queue of a node's decoding threads.
///
/// The number of threads is bounded. With one thread per message, a peer could start any number of
/// threads.
pub(crate) struct Decoders {
    queue: Mutex<DecodeQueue>,
    max_threads: usize,
}

#[derive(Default)]
struct DecodeQueue {
    waiting: VecDeque<DecodeJob>,
    threads: usize,
}

/// The placeholder in a backlog for a message that is being decoded.
struct Deferred<T> {
    codec: &'static CodecEntry,
    mailbox: Weak<dyn Mailbox<T>>,
    envelope: Envelope,
    outcome: Arc<DecodeOutcome<T>>,
}

/// The slot through which the decoding thread hands the message to the backlog's drain task.
struct DecodeOutcome<T> {
    decoded: Mutex<Option<Result<T, DeliverError>>>,
    is_decoded: CancellationToken,
}

impl EncodedFrame {
    /// Wraps a frame whose last `bytes` bytes are the message.
    pub(crate) fn new(frame: Vec<u8>, bytes: usize) -> Self {
        Self { payload_start: frame.len().saturating_sub(bytes), frame }
    }

    /// Returns the encoded message.
    pub(crate) fn payload(&self) -> &[u8] {
        self.frame.get(self.payload_start..).unwrap_or_default()
    }
}

impl Decoders {
    /// Creates a queue with at most one thread per core. At least two threads are allowed, because
    /// a single message can occupy a thread for a long time.
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        Self { queue: Mutex::default(), max_threads: cores.max(2) }
    }

    /// Queues a job. Returns `true` if the caller must start another thread that calls
    /// [`work`](Self::work).
    pub(crate) fn add(&self, job: DecodeJob) -> bool {
        let mut queue = self.queue.lock();
        queue.waiting.push_back(job);
        let needs_thread = queue.threads < self.max_threads;
        queue.threads += usize::from(needs_thread);
        needs_thread
    }

    /// Runs decoding jobs until the queue is empty.
    pub(crate) fn work(&self) {
        while let Some(job) = self.next() {
            job();
        }
    }

    fn next(&self) -> Option<DecodeJob> {
        let mut queue = self.queue.lock();
        let next = queue.waiting.pop_front();
        queue.threads -= usize::from(next.is_none());
        next
    }
}

/// Splits a message into a placeholder for the backlog and a decoding job.
pub(crate) fn defer<T: Send + 'static>(
    codec: &'static CodecEntry,
    mailbox: Weak<dyn Mailbox<T>>,
    encoded: EncodedFrame,
    mut envelope: Envelope,
    decode: impl FnOnce(&[u8]) -> Result<T, DeliverError> + Send + 'static,
) -> (Box<dyn PendingMessage>, DecodeJob) {
    envelope.set_bytes(encoded.payload().len());
    let outcome =
        Arc::new(DecodeOutcome { decoded: Mutex::new(None), is_decoded: CancellationToken::new() });
    let result = Arc::clone(&outcome);
    let job = Box::new(move || result.complete(decode(encoded.payload())));
    (Box::new(Deferred { codec, mailbox, envelope, outcome }), job)
}

impl<T> DecodeOutcome<T> {
    fn complete(&self, decoded: Result<T, DeliverError>) {
        *self.decoded.lock() = Some(decoded);
        self.is_decoded.cancel();
    }

    fn take(&self) -> Option<Result<T, DeliverError>> {
        self.decoded.lock().take()
    }
}

impl<T: Send + 'static> PendingMessage for Deferred<T> {
    fn bytes(&self) -> u64 {
        self.envelope.bytes() as u64
    }

    fn offer(self: Box<Self>) -> Result<(), Leftover> {
        let Some(decoded) = self.outcome.take() else { return Err(Leftover::Backlogged(self)) };
        let Self { codec, mailbox, envelope, .. } = *self;
        match decoded {
            Ok(message) => {
                let delivery = Delivery::new(message, envelope);
                Box::new(TypedPending { codec, mailbox, delivery }).offer()
            }
            Err(error) => Err(Leftover::Rejected(Rejected::new(error, envelope))),
        }
    }

    fn reject(self: Box<Self>, reason: Reason) -> Rejected {
        Rejected::new(reason, self.envelope)
    }

    fn wait_for_capacity(&self) -> Option<Room> {
        Some(Box::pin(self.outcome.is_decoded.clone().cancelled_owned()))
    }

    fn codec(&self) -> &'static CodecEntry {
        self.codec
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_count_is_bounded_and_all_jobs_run() {
        let decoders = Decoders { queue: Mutex::default(), max_threads: 2 };
        let done = Arc::new(Mutex::new(Vec::new()));
        let wanted = (0..5).filter(|number| {
            let number = *number;
            let done = Arc::clone(&done);
            decoders.add(Box::new(move || done.lock().push(number)))
        });
        assert_eq!(wanted.collect::<Vec<_>>(), [0, 1]);
        decoders.work();
        decoders.work();
        assert_eq!(*done.lock(), [0, 1, 2, 3, 4]);
        assert!(
            decoders.add(Box::new(|| {})),
            "all threads have exited, so a new thread is needed"
        );
    }
}
