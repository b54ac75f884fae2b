//! Message queue of the built-in mailbox, with lazy decoding.
//!
//! Allocating memory on one thread and freeing the memory on another costs several times as much as
//! doing both on the same thread, and more than all other work for a small tell. The task that
//! reads a link therefore only copies the encoded bytes into the mailbox, and the actor's task
//! decodes each message immediately before handling the message. Decoding several messages ahead
//! does not improve performance.
//!
//! ```text
//!  runs:     Encoded(from A, 3) | Decoded(with its envelope) | Encoded(from A, 2) | ..
//!  encoded:  .. consumed .. | frame | frame | frame | frame | ..
//!                           read_offset
//! ```
//!
//! Encoded messages stay in their frames, so that many messages can be copied at once.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::codec::{Codec, CodecEntry, CodecFault, RemoteMessage};
use crate::node::mailbox::decode::{Convert, Decoder, decode};
use crate::node::mailbox::rejected::TellSource;
use crate::node::mailbox::sink::DeliverError;
use crate::node::mailbox::{Delivery, Envelope};
use crate::wire::PlainTells;

/// A FIFO queue that holds both decoded and encoded messages in a single order.
pub(crate) struct MessageQueue<T> {
    runs: VecDeque<Run<T>>,
    /// The encoded messages of all runs, in their frames.
    encoded: Vec<u8>,
    /// The offset in `encoded` of the first message that is still queued.
    read_offset: usize,
    /// The route of the most recently popped message, if the message was the last of an encoded
    /// run.
    last_source: Option<Arc<TellSource>>,
    messages: usize,
    /// The encoded size of all messages, decoded ones included.
    bytes: usize,
}

/// A sequence of consecutive messages that are stored in the same way.
enum Run<T> {
    Decoded(Delivery<T>),
    /// Encoded messages that share a decoder.
    Encoded {
        decoder: Arc<LazyDecoder<T>>,
        /// The number of messages in the run.
        count: usize,
        /// Whether a message has already been popped from the run.
        is_started: bool,
    },
}

/// The decoder for a route's messages, invoked when the actor takes a message from the queue.
pub(crate) struct LazyDecoder<T> {
    /// Decodes a message and converts the result to the type that the actor handles.
    decode: Box<DecodeInto<T>>,
    source: Arc<TellSource>,
}

/// A decoding function that writes to an output parameter, because returning the message would cost
/// an extra move.
type DecodeInto<T> = dyn Fn(&[u8], &mut Option<T>) -> Result<(), Box<DeliverError>> + Send + Sync;

impl<T> LazyDecoder<T> {
    /// Creates a decoder for a route's messages of type `M`.
    pub(super) fn new<M: RemoteMessage>(
        decoder: Decoder<M>,
        convert: impl Convert<M, T>,
        source: Arc<TellSource>,
    ) -> Self {
        let codec = source.codec;
        let decode = if codec.is_own_of::<M>() && decoder.check.is_none() {
            // Call the codec directly instead of through a function pointer, so that the compiler
            // can see the message's destination.
            decode_into(codec, |bytes| M::Codec::decode(bytes).map_err(Box::new), convert)
        } else {
            decode_into(codec, move |bytes| decoder.decode(codec, bytes), convert)
        };
        Self { decode, source }
    }

    /// Returns the route by which the messages arrived.
    pub(crate) fn source(&self) -> &Arc<TellSource> {
        &self.source
    }

    #[inline]
    fn decode_message(&self, payload: &[u8], message: &mut Option<T>) -> Envelope {
        if let Err(error) = (self.decode)(payload, message) {
            self.reject(*error, payload.len());
        }
        Envelope::sized(payload.len())
    }

    #[cold]
    fn reject(&self, error: DeliverError, bytes: usize) {
        // The message was counted as delivered when the mailbox accepted the message.
        // `decode_failures` is subtracted from that count.
        self.source.origin.observers().counters.decode_failures.fetch_add(1, Ordering::Release);
        self.source.reject(error, Envelope::sized(bytes));
    }
}

impl<T> MessageQueue<T> {
    pub(crate) fn new() -> Self {
        let runs = VecDeque::new();
        let encoded = Vec::new();
        Self { runs, encoded, read_offset: 0, last_source: None, messages: 0, bytes: 0 }
    }

    /// Adds a decoded message.
    pub(crate) fn push(&mut self, delivery: Delivery<T>) {
        self.messages += 1;
        self.bytes = self.bytes.saturating_add(delivery.envelope.bytes());
        self.runs.push_back(Run::Decoded(delivery));
    }

    /// Appends an encoded tell that has no sender and is not an ask.
    ///
    /// The payload's length fits in a `u32`, because the payload arrived in a frame.
    #[inline]
    pub(crate) fn push_encoded(&mut self, decoder: &Arc<LazyDecoder<T>>, payload: &[u8]) {
        PlainTells::append_nameless(payload, &mut self.encoded);
        self.record_encoded(decoder, 1, payload.len());
    }

    /// Appends several encoded tells with a single copy.
    #[inline]
    pub(crate) fn push_tells(&mut self, decoder: &Arc<LazyDecoder<T>>, tells: &PlainTells<'_>) {
        self.encoded.extend_from_slice(tells.frames);
        self.record_encoded(decoder, tells.count, tells.payload_bytes());
    }

    #[inline]
    fn record_encoded(&mut self, decoder: &Arc<LazyDecoder<T>>, messages: usize, bytes: usize) {
        self.messages += messages;
        self.bytes = self.bytes.saturating_add(bytes);
        match self.runs.back_mut() {
            Some(Run::Encoded { decoder: last, count, .. }) if Arc::ptr_eq(last, decoder) => {
                *count += messages
            }
            _ => self.runs.push_back(Run::Encoded {
                decoder: Arc::clone(decoder),
                count: messages,
                is_started: false,
            }),
        }
    }

    /// Moves all messages from `other` to the end of this queue.
    ///
    /// If this queue is empty, the queues are swapped to avoid copying. The exception is a queue
    /// whose buffers have grown large in a burst: large buffers stay here, because the link that
    /// owns `other` may never need that much memory.
    pub(crate) fn append(&mut self, other: &mut Self) {
        if self.runs.is_empty()
            && self.encoded.capacity() <= RETAINED_BYTES
            && self.runs.capacity() <= MAX_SWAPPED_RUNS
        {
            return std::mem::swap(self, other);
        }
        self.encoded.extend_from_slice(other.encoded.get(other.read_offset..).unwrap_or_default());
        self.messages += other.messages;
        self.bytes = self.bytes.saturating_add(other.bytes);
        // Tells that arrive one by one share a run, which is cheaper to store and to pop.
        match (self.runs.back_mut(), other.runs.front()) {
            (
                Some(Run::Encoded { decoder: last, count, .. }),
                Some(Run::Encoded { decoder, count: more, .. }),
            ) if other.runs.len() == 1 && Arc::ptr_eq(last, decoder) => {
                *count += more;
                other.runs.clear();
            }
            _ => self.runs.append(&mut other.runs),
        }
        other.reset();
    }

    /// Moves the first message to the end of `other`, without decoding.
    pub(crate) fn move_first(&mut self, other: &mut Self) {
        match self.take_first() {
            Some(Popped::Decoded(delivery)) => other.push(delivery),
            Some(Popped::Encoded(decoder, range)) => {
                other.push_encoded(&decoder, self.encoded.get(range).unwrap_or_default());
            }
            None => {}
        }
        self.reset_if_empty();
    }

    /// Removes the first message, decodes the message into `message`, and returns the envelope.
    ///
    /// If decoding fails, a dead letter is reported and `message` is left unchanged.
    #[inline]
    pub(crate) fn pop(&mut self, message: &mut Option<T>) -> Option<Envelope> {
        let envelope = match self.runs.front_mut()? {
            Run::Encoded { decoder, count, is_started } if *count > 1 => {
                (*count, *is_started) = (*count - 1, true);
                let range = next_payload(&self.encoded, &mut self.read_offset);
                let payload = self.encoded.get(range).unwrap_or_default();
                self.messages -= 1;
                self.bytes -= payload.len();
                return Some(decoder.decode_message(payload, message));
            }
            Run::Encoded { .. } | Run::Decoded(_) => match self.take_first()? {
                Popped::Decoded(delivery) => {
                    self.last_source = None;
                    *message = Some(delivery.message);
                    delivery.envelope
                }
                Popped::Encoded(decoder, range) => {
                    self.last_source = Some(Arc::clone(&decoder.source));
                    decoder.decode_message(self.encoded.get(range).unwrap_or_default(), message)
                }
            },
        };
        self.reset_if_empty();
        Some(envelope)
    }

    /// Returns the route of the most recently popped message, if the message was queued in encoded
    /// form. A decoded message carries its route in its envelope.
    pub(crate) fn source_of_last(&self) -> Option<&Arc<TellSource>> {
        match self.runs.front() {
            Some(Run::Encoded { decoder, is_started: true, .. }) => Some(&decoder.source),
            _ => self.last_source.as_ref(),
        }
    }

    /// Returns and clears the route that [`source_of_last`](Self::source_of_last) would return.
    pub(crate) fn take_source_of_last(&mut self) -> Option<Arc<TellSource>> {
        let last = self.last_source.take();
        match self.runs.front_mut() {
            Some(Run::Encoded { decoder, is_started, .. }) if *is_started => {
                *is_started = false;
                Some(Arc::clone(&decoder.source))
            }
            _ => last,
        }
    }

    /// Removes the first message without decoding, and returns the envelope.
    pub(crate) fn pop_undecoded(&mut self) -> Option<Envelope> {
        let first = match self.take_first()? {
            Popped::Decoded(delivery) => {
                // A destructor that panics must not keep the other messages from being reported.
                drop(catch_unwind(AssertUnwindSafe(|| drop(delivery.message))));
                delivery.envelope
            }
            Popped::Encoded(decoder, range) => {
                let source = Some(Arc::clone(&decoder.source));
                Envelope { source, ..Envelope::sized(range.len()) }
            }
        };
        self.reset_if_empty();
        Some(first)
    }

    /// Returns the number of messages.
    pub(crate) fn len(&self) -> usize {
        self.messages
    }

    /// Returns the encoded size of all messages in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages == 0
    }

    /// Removes the first message from the runs and the counters. The bytes of an encoded message
    /// remain in the buffer until the next reset.
    fn take_first(&mut self) -> Option<Popped<T>> {
        let first = match self.runs.pop_front()? {
            Run::Decoded(delivery) => {
                self.bytes = self.bytes.saturating_sub(delivery.envelope.bytes());
                Popped::Decoded(delivery)
            }
            Run::Encoded { decoder, count, is_started } => {
                if count > 1 {
                    let rest = Run::Encoded {
                        decoder: Arc::clone(&decoder),
                        count: count - 1,
                        is_started,
                    };
                    self.runs.push_front(rest);
                }
                let range = next_payload(&self.encoded, &mut self.read_offset);
                self.bytes = self.bytes.saturating_sub(range.len());
                Popped::Encoded(decoder, range)
            }
        };
        self.messages -= 1;
        Some(first)
    }

    /// Shrinks the buffer for encoded messages to `bytes`, if the queue is empty.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        if self.runs.is_empty() && self.encoded.capacity() > bytes {
            self.encoded.clear();
            self.encoded.shrink_to(bytes);
            self.read_offset = 0;
        }
    }

    fn reset_if_empty(&mut self) {
        if self.runs.is_empty() {
            self.reset();
        }
    }

    /// Clears the buffer for encoded messages, and shrinks the buffer if an earlier burst left far
    /// more capacity than was just used.
    fn reset(&mut self) {
        let used = self.encoded.len();
        self.encoded.clear();
        if self.encoded.capacity() > (4 * used).clamp(RETAINED_BYTES, MAX_RETAINED_BYTES) {
            self.encoded.shrink_to(RETAINED_BYTES);
        }
        (self.read_offset, self.messages, self.bytes) = (0, 0, 0);
    }
}

/// Creates a function that decodes messages of type `M` for an actor that handles `T`.
fn decode_into<M: RemoteMessage, T>(
    codec: &'static CodecEntry,
    from_bytes: impl Fn(&[u8]) -> Result<M, Box<CodecFault>> + Send + Sync + 'static,
    convert: impl Convert<M, T>,
) -> Box<DecodeInto<T>> {
    Box::new(move |payload, message| {
        decode(codec, &from_bytes, &convert, payload, |decoded| *message = Some(decoded))
    })
}

/// A message that `take_first` has removed from its run.
enum Popped<T> {
    Decoded(Delivery<T>),
    /// An encoded message: the decoder, and the payload's range in `encoded`.
    Encoded(Arc<LazyDecoder<T>>, std::ops::Range<usize>),
}

/// Returns the range of the encoded message at `offset`, and advances `offset` to the next one.
#[inline]
fn next_payload(encoded: &[u8], offset: &mut usize) -> std::ops::Range<usize> {
    let payload = PlainTells::payload(encoded, *offset);
    *offset = payload.end;
    payload
}

/// The buffer capacity in bytes that an empty queue may always retain: the size of a single read
/// from a link, rounded up by vector growth.
const RETAINED_BYTES: usize = 128 * 1024;
/// The maximum buffer capacity in bytes that an empty queue retains after heavy use: enough for a
/// full mailbox of small tells.
const MAX_RETAINED_BYTES: usize = 1024 * 1024;
/// The maximum capacity, in runs, of an empty queue that may be swapped with another queue.
const MAX_SWAPPED_RUNS: usize = 1024;

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::Node;
    use crate::codec::{Bincode, Codec, CodecEntry, Origin};
    use crate::event::Reason;
    use crate::node::mailbox::rejected::TellOrigin;
    use crate::transport::InProcessNetwork;

    #[derive(Serialize, Deserialize)]
    struct Number(u32);

    impl RemoteMessage for Number {
        const MANIFEST: &'static str = "queue.v1.Number";
        type Codec = Bincode;
    }

    static NUMBER: CodecEntry = CodecEntry::new::<Number>(Origin::new("queue.rs", 1, "queue"));

    async fn node() -> Node {
        let builder = Node::builder("MessageQueue").transport(InProcessNetwork::new());
        builder.listen("mem://queue:1").start().await.unwrap()
    }

    /// Registers `path` and creates a decoder for its messages.
    fn decoder(node: &Node, path: &str) -> Arc<LazyDecoder<Number>> {
        let registered =
            node.core().directory.insert(&path.parse().unwrap(), Vec::new(), None, None).unwrap().0;
        let origin = TellOrigin::new(&node.core().observers, node.core().peers.local());
        let decode = NUMBER.decoder::<Number>().unwrap();
        let source = TellSource { codec: &NUMBER, registered, origin, original: None, ended: None };
        Arc::new(LazyDecoder::new(
            Decoder { from_bytes: decode, check: None },
            |number: Number| number,
            Arc::new(source),
        ))
    }

    fn encoded(number: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        Bincode::encode(&Number(number), &mut bytes).unwrap();
        bytes
    }

    /// Drains the queue and returns the messages that decode successfully.
    fn decode_all(queue: &mut MessageQueue<Number>) -> Vec<u32> {
        let pop = || {
            let mut message = None;
            queue.pop(&mut message).map(|_| message)
        };
        std::iter::from_fn(pop).flatten().map(|message| message.0).collect()
    }

    #[tokio::test]
    async fn moving_messages_between_queues_preserves_order_and_counts() {
        let node = node().await;
        let one = decoder(&node, "/user/one");
        let other = decoder(&node, "/user/other");
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            // The messages in `right` come after the messages in `left`.
            let mut left = MessageQueue::new();
            let mut right = MessageQueue::new();
            let mut next = 0;
            let mut seen = 0;
            for _ in 0..200 {
                match random.u8(0..10) {
                    0..3 => right.push_encoded(&one, &encoded(next)),
                    3..5 => right.push_encoded(&other, &encoded(next)),
                    5 => {
                        let envelope = Envelope::sized(1);
                        right.push(Delivery::new(Number(next), envelope));
                    }
                    6 => {
                        left.append(&mut right);
                        continue;
                    }
                    7 => {
                        right.move_first(&mut left);
                        continue;
                    }
                    8 => {
                        let mut message = None;
                        if left.pop(&mut message).is_some() {
                            assert_eq!(message.unwrap().0, seen, "seed {seed}");
                            seen += 1;
                        }
                        continue;
                    }
                    _ => {
                        seen += u32::from(left.pop_undecoded().is_some());
                        continue;
                    }
                }
                next += 1;
                let messages = (next - seen) as usize;
                assert_eq!(left.len() + right.len(), messages, "seed {seed}");
                assert_eq!(left.bytes() + right.bytes(), messages, "seed {seed}");
            }
            left.append(&mut right);
            assert_eq!(decode_all(&mut left), (seen..next).collect::<Vec<_>>(), "seed {seed}");
            assert!(left.is_empty() && left.encoded.is_empty() && left.bytes() == 0);
        }
    }

    #[tokio::test]
    async fn undecodable_message_becomes_dead_letter_and_others_are_delivered() {
        let node = node().await;
        let mut queue = MessageQueue::new();
        let decoder = decoder(&node, "/user/a");
        for payload in [encoded(1), b"no".to_vec(), encoded(3)] {
            queue.push_encoded(&decoder, &payload);
        }
        node.core().observers.counters.delivered.fetch_add(3, Ordering::Relaxed);
        assert_eq!(decode_all(&mut queue), [1, 3]);
        let stats = node.stats();
        assert_eq!((stats.delivered, stats.dead_letters_for(Reason::Undecodable)), (2, 1));
    }

    #[tokio::test]
    async fn burst_buffer_stays_with_its_queue_or_is_released() {
        let node = node().await;
        let mut queue = MessageQueue::new();
        let decoder = decoder(&node, "/user/a");
        let capacity_after = |messages: usize, queue: &mut MessageQueue<Number>| {
            for _ in 0..messages {
                queue.push_encoded(&decoder, &[0; 1_000]);
            }
            assert_eq!(std::iter::from_fn(|| queue.pop_undecoded()).count(), messages);
            queue.encoded.capacity()
        };
        assert!(
            capacity_after(5_000, &mut queue) <= RETAINED_BYTES,
            "capacity above the maximum must be released"
        );
        let busy_capacity = capacity_after(500, &mut queue);
        assert!(busy_capacity > RETAINED_BYTES, "a busy mailbox must retain its buffer");
        let mut other = MessageQueue::new();
        other.push_encoded(&decoder, &encoded(1));
        queue.append(&mut other);
        assert!(
            other.encoded.capacity() <= RETAINED_BYTES && queue.encoded.capacity() == busy_capacity
        );
        assert_eq!(decode_all(&mut queue), [1]);
        assert!(
            capacity_after(1, &mut queue) <= RETAINED_BYTES,
            "the buffer must shrink after the burst"
        );
    }
}
