//! Bounded mailbox of a Python actor, which applies backpressure to senders when full.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tellwire::event::Reason;
use tellwire::node::{Delivery, Mailbox, Received, Refused, ReplyTo, Room};
use tokio::sync::Notify;

use crate::failure::Failure;
use crate::plain;
use crate::port::{CompletionQueue, Port, Success, next_number};
use crate::runtime::{ProcessLocal, is_exiting};

/// The state shared by the sending and receiving halves of a mailbox.
pub(crate) struct Queue {
    mail: Mutex<Mail>,
    capacity_freed: Notify,
    reader: Reader,
    /// The accepted codec and manifest pairs. Python identifies a message type by its index in this
    /// list.
    names: Vec<(String, String)>,
    max_messages: usize,
    max_bytes: usize,
}

#[derive(Default)]
struct Mail {
    waiting: VecDeque<Letter>,
    bytes: usize,
    /// The number of messages that Python has taken but not yet handled.
    unhandled: usize,
    is_closed: bool,
}

/// The consumer of the mailbox: an asyncio event loop, or blocking threads.
enum Reader {
    Loop(Arc<CompletionQueue>, u64),
    Threads(Condvar),
}

/// The sending half of a mailbox, held by the node.
pub(crate) struct Sender(pub(crate) Arc<Queue>);

impl Mailbox<Received> for Sender {
    fn try_deliver(&self, delivery: Delivery<Received>) -> Result<(), Refused<Received>> {
        let mut batch = VecDeque::from([delivery]);
        let mut refused = Vec::new();
        self.try_deliver_batch(&mut batch, &mut refused);
        refused.pop().map_or(Ok(()), Err)
    }

    fn try_deliver_batch(
        &self,
        batch: &mut VecDeque<Delivery<Received>>,
        refused: &mut Vec<Refused<Received>>,
    ) {
        let queue = &*self.0;
        let mut mail = queue.mail.lock();
        if mail.is_closed {
            return refused.extend(batch.drain(..).map(Refused::Gone));
        }
        let was_empty = mail.waiting.is_empty();
        let offered = batch.len();
        while queue.has_capacity(&mail) {
            let Some(delivery) = batch.pop_front() else { break };
            let letter = Letter::new(delivery);
            mail.bytes += letter.size;
            mail.waiting.push_back(letter);
        }
        drop(mail);
        if batch.len() < offered {
            queue.wake(was_empty);
        }
        refused.extend(batch.drain(..).map(Refused::Full));
    }

    fn is_gone(&self) -> bool {
        self.0.mail.lock().is_closed
    }

    fn is_idle(&self) -> bool {
        let mail = self.0.mail.lock();
        (mail.waiting.is_empty() && mail.unhandled == 0) || mail.is_closed || is_exiting()
    }

    fn room(&self) -> Option<Room> {
        let queue = Arc::clone(&self.0);
        Some(Box::pin(async move {
            loop {
                let freed = queue.capacity_freed.notified();
                let is_ready = {
                    let mail = queue.mail.lock();
                    mail.is_closed || queue.has_capacity(&mail)
                };
                if is_ready {
                    return;
                }
                freed.await;
            }
        }))
    }
}

impl Queue {
    /// Returns whether the mailbox accepts another message. The size of the new message is not
    /// considered, so that an empty mailbox accepts even a message larger than `max_bytes`.
    fn has_capacity(&self, mail: &Mail) -> bool {
        mail.waiting.len() < self.max_messages && mail.bytes < self.max_bytes
    }

    fn wake(&self, was_empty: bool) {
        match &self.reader {
            Reader::Loop(port, number) if was_empty => port.put(*number, Ok(Success::Nothing)),
            Reader::Loop(..) => {}
            Reader::Threads(ready) => drop(ready.notify_all()),
        }
    }

    fn close(&self) {
        let mut mail = self.mail.lock();
        mail.is_closed = true;
        let remaining = std::mem::take(&mut mail.waiting);
        drop(mail);
        self.capacity_freed.notify_waiters();
        if let Reader::Threads(ready) = &self.reader {
            ready.notify_all();
        }
        for letter in remaining {
            letter.reject(Reason::ActorStopped, ACTOR_STOPPED);
        }
    }
}

/// The receiving half of a mailbox, held by Python.
#[pyclass(frozen)]
pub(crate) struct Inbox(ProcessLocal<Arc<Queue>>);

impl Inbox {
    pub(crate) fn new(
        names: Vec<(String, String)>,
        port: Option<&Port>,
        max_messages: usize,
        max_bytes: usize,
    ) -> (Self, Sender) {
        let reader = match port {
            Some(port) => Reader::Loop(Arc::clone(port.shared()), next_number()),
            None => Reader::Threads(Condvar::new()),
        };
        let mail = Mutex::default();
        let capacity_freed = Notify::new();
        let queue =
            Arc::new(Queue { mail, capacity_freed, reader, names, max_messages, max_bytes });
        (Self(ProcessLocal::new(Arc::clone(&queue))), Sender(queue))
    }
}

/// A message as passed to Python: the index of its wire name, its payload, and its envelope.
type Taken<'py> = (usize, Bound<'py, PyBytes>, Letter);

#[pymethods]
impl Inbox {
    /// Returns the id under which the port signals new messages, or `None` if the mailbox has no
    /// port.
    #[getter]
    fn number(&self) -> PyResult<Option<u64>> {
        Ok(match &self.0.get()?.reader {
            Reader::Loop(_, number) => Some(*number),
            Reader::Threads(_) => None,
        })
    }

    /// Takes up to `limit` queued messages without blocking. `handled` is the number of previously
    /// taken messages that have been handled since the last call.
    fn take<'py>(
        &self,
        py: Python<'py>,
        limit: usize,
        handled: usize,
    ) -> PyResult<Vec<Taken<'py>>> {
        let queue = self.0.get()?;
        let mut mail = queue.mail.lock();
        mail.unhandled = mail.unhandled.saturating_sub(handled);
        let letters = mail.take(limit);
        drop(mail);
        queue.capacity_freed.notify_waiters();
        letters.into_iter().map(|letter| letter.open(py, queue)).collect()
    }

    /// Takes messages like `take`, but blocks the calling thread until a message is available.
    /// Returns `None` once the mailbox is closed.
    fn wait<'py>(
        &self,
        py: Python<'py>,
        limit: usize,
        handled: usize,
    ) -> PyResult<Option<Vec<Taken<'py>>>> {
        let queue = self.0.get()?;
        let letters = py.detach(|| {
            let mut mail = queue.mail.lock();
            mail.unhandled = mail.unhandled.saturating_sub(handled);
            loop {
                let letters = mail.take(limit);
                if !letters.is_empty() || mail.is_closed {
                    return letters;
                }
                match &queue.reader {
                    Reader::Threads(ready) => ready.wait(&mut mail),
                    Reader::Loop(..) => return letters,
                }
            }
        });
        queue.capacity_freed.notify_waiters();
        if letters.is_empty() {
            return Ok(None);
        }
        letters.into_iter().map(|letter| letter.open(py, queue)).collect::<PyResult<_>>().map(Some)
    }

    /// Returns the number of queued messages.
    fn __len__(&self) -> PyResult<usize> {
        Ok(self.0.get()?.mail.lock().waiting.len())
    }

    /// Closes the mailbox. The remaining messages become dead letters.
    fn close(&self) -> PyResult<()> {
        self.0.get()?.close();
        Ok(())
    }
}

impl Mail {
    /// Dequeues up to `limit` messages, stopping once their total size reaches `MAX_BATCH_BYTES`.
    /// Expired asks are skipped.
    fn take(&mut self, limit: usize) -> Vec<Letter> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while taken.len() < limit && bytes < MAX_BATCH_BYTES {
            let Some(letter) = self.waiting.pop_front() else { break };
            self.bytes = self.bytes.saturating_sub(letter.size);
            if letter.skip_if_expired() {
                continue;
            }
            bytes += letter.size;
            taken.push(letter);
        }
        self.unhandled += taken.len();
        taken
    }
}

/// The envelope of a message: the sender, and the reply handle of an ask.
#[pyclass(frozen)]
pub(crate) struct Letter {
    delivery: ProcessLocal<Mutex<Option<Delivery<Received>>>>,
    size: usize,
}

impl Letter {
    fn new(delivery: Delivery<Received>) -> Self {
        let size = delivery.message.payload.len();
        Self { delivery: ProcessLocal::new(Mutex::new(Some(delivery))), size }
    }

    fn reject(&self, reason: Reason, detail: &str) {
        let delivery = self.delivery.get().ok().and_then(|slot| slot.lock().take());
        if let Some(delivery) = delivery {
            delivery.reject(reason, detail);
        }
    }

    /// Calls `action` with the reply handle, and stores the handle again if `action` returns it.
    /// Returns `default` if there is no handle.
    fn with_reply<T>(
        &self,
        default: T,
        action: impl FnOnce(ReplyTo) -> (Option<ReplyTo>, T),
    ) -> PyResult<T> {
        let mut delivery = self.delivery.get()?.lock();
        let Some(envelope) = delivery.as_mut().map(|delivery| &mut delivery.envelope) else {
            return Ok(default);
        };
        let Some(reply) = envelope.reply.take() else { return Ok(default) };
        let (reply, outcome) = action(reply);
        envelope.reply = reply;
        Ok(outcome)
    }

    /// Separates the payload from the envelope for delivery to Python.
    fn open<'py>(self, py: Python<'py>, queue: &Queue) -> PyResult<Taken<'py>> {
        let mut delivery = self.delivery.get()?.lock();
        let (payload, name) = match delivery.as_mut() {
            Some(Delivery { message, .. }) => {
                let is_match = |(codec, manifest): &(String, String)| {
                    codec == message.codec && manifest == message.manifest
                };
                (std::mem::take(&mut message.payload), queue.names.iter().position(is_match))
            }
            None => (Vec::new(), None),
        };
        drop(delivery);
        Ok((name.unwrap_or(usize::MAX), PyBytes::new(py, &payload), self))
    }
}

#[pymethods]
impl Letter {
    /// Returns whether a caller is waiting for a reply, or a journal is waiting for the record to
    /// be acknowledged.
    #[getter]
    fn is_ask(&self) -> PyResult<bool> {
        let delivery = self.delivery.get()?.lock();
        Ok(delivery.as_ref().is_some_and(|delivery| delivery.envelope.reply.is_some()))
    }

    /// Returns the path of the sending actor, if known.
    #[getter]
    fn sender(&self) -> PyResult<Option<String>> {
        let delivery = self.delivery.get()?.lock();
        let sender = delivery.as_ref().and_then(|delivery| delivery.envelope.sender.as_ref());
        Ok(sender.map(|sender| sender.to_string()))
    }

    /// Replies with an encoded message.
    ///
    /// Returns `false` and leaves the ask pending if the caller does not accept this format, so
    /// that Python can try the next format. If `is_last` is set, the reply is attempted regardless.
    fn reply(&self, wire_name: &str, payload: &[u8], is_last: bool) -> PyResult<bool> {
        let replied = self.with_reply(Ok(true), |reply| {
            if !is_last && !reply.takes(wire_name) {
                return (Some(reply), Ok(false));
            }
            (None, reply.reply_encoded(wire_name, payload).map(|()| true))
        });
        Ok(replied?.map_err(Failure::from)?)
    }

    /// Replies with a primitive value. Returns `false` and leaves the ask pending if `value` has
    /// another type.
    fn reply_plain(&self, value: &Bound<'_, PyAny>) -> PyResult<bool> {
        let replied = self.with_reply(Ok(true), |reply| match plain::reply(reply, value) {
            Ok(replied) => (None, replied.map(|()| true)),
            Err(reply) => (Some(reply), Ok(false)),
        });
        Ok(replied?.map_err(Failure::from)?)
    }

    /// Fails the ask with the given error message.
    fn fail(&self, message: &str) -> PyResult<()> {
        self.with_reply((), |reply| {
            reply.fail_with(message);
            (None, ())
        })
    }

    /// Reports the message as a dead letter, because the actor has stopped before handling the
    /// message.
    fn unhandled(&self) {
        self.reject(Reason::ActorStopped, ACTOR_STOPPED);
    }

    /// Abandons a message whose handler was interrupted by the node's shutdown. An ask fails, and a
    /// tell becomes a dead letter.
    fn interrupted(&self) -> PyResult<()> {
        const INTERRUPTED: &str = "the actor's node shut down before the handler finished";
        if self.is_ask()? {
            return self.fail(INTERRUPTED);
        }
        self.reject(Reason::ActorStopped, INTERRUPTED);
        Ok(())
    }

    /// Reports the message as a dead letter if the message is an ask whose timeout has passed.
    /// Returns whether the ask had expired.
    fn skip_if_expired(&self) -> bool {
        let is_expired = |delivery: &mut Delivery<Received>| {
            delivery.envelope.reply.as_ref().is_some_and(ReplyTo::is_expired)
        };
        let expired = self.delivery.get().ok().and_then(|slot| slot.lock().take_if(is_expired));
        let Some(expired) = expired else { return false };
        expired.reject(Reason::Expired, EXPIRED);
        true
    }

    /// Reports the message as a dead letter, because Python cannot decode the payload.
    fn undecodable(&self, detail: &str) {
        self.reject(Reason::Undecodable, detail);
    }
}

const EXPIRED: &str = "the ask timed out while queued";
const ACTOR_STOPPED: &str = "the actor has stopped";
/// The number of payload bytes at which a batch for Python ends. The last message of a batch may
/// exceed the limit.
const MAX_BATCH_BYTES: usize = 1024 * 1024;
