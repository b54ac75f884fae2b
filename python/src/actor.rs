//! Bounded mailbox of a Python actor, which applies backpressure to senders when full.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tellwire::bindings::Received;
use tellwire::node::{Delivery, LoadShedder, Mailbox, Refused, Room};
use tokio::sync::Notify;

use crate::letter::{Letter, Shedder};
use crate::port::{CompletionQueue, Port, Success, next_number, run};
use crate::runtime::{ProcessLocal, is_exiting};

/// The state shared by the sending and receiving halves of a mailbox.
pub(crate) struct Queue {
    mail: Mutex<Mail>,
    capacity_freed: Notify,
    /// Wakes the readers that are gathering a batch.
    arrived: Notify,
    reader: Reader,
    /// The accepted codec and manifest pairs. Python identifies a message type by its index in this
    /// list.
    names: Vec<(String, String)>,
    limits: Limits,
    /// `None` for a kind, whose mailbox holds turns.
    shedder: Option<Arc<Shedder>>,
}

/// The capacity of a mailbox.
#[derive(FromPyObject)]
pub(crate) struct Limits {
    capacity: usize,
    max_bytes: usize,
    /// The size of a batch, if the handler takes batches.
    batch: Option<usize>,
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

impl Sender {
    /// Queues the turn of an entity, regardless of the capacity. Each entity has at most one turn
    /// at a time, and its other messages wait in its own bounded queue.
    pub(crate) fn push(&self, letter: Letter) {
        let mut mail = self.0.mail.lock();
        if mail.is_closed {
            return letter.unhandled();
        }
        let was_empty = mail.waiting.is_empty();
        mail.bytes += letter.size;
        mail.waiting.push_back(letter);
        drop(mail);
        self.0.wake(was_empty);
    }

    /// Removes the abandoned turns at the front of the queue, where turns time out first. They
    /// would otherwise pile up while all threads are blocked.
    pub(crate) fn discard_abandoned(&self) {
        let mut mail = self.0.mail.lock();
        while mail.waiting.front().is_some_and(Letter::is_abandoned) {
            let size = mail.waiting.pop_front().map_or(0, |letter| letter.size);
            mail.bytes = mail.bytes.saturating_sub(size);
        }
    }
}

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
            let letter = Letter::shed_by(delivery, queue.shedder.as_ref());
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
        mail.waiting.len() < self.limits.capacity && mail.bytes < self.limits.max_bytes
    }

    /// Dequeues up to `limit` messages. Cancelled asks are skipped.
    fn take(&self, mail: &mut Mail, limit: usize) -> Vec<Letter> {
        let max_bytes = if self.limits.batch.is_some() { usize::MAX } else { MAX_PREFETCH_BYTES };
        let mut taken = Vec::new();
        let mut bytes = 0;
        let queued = mail.waiting.len();
        while taken.len() < limit && bytes < max_bytes {
            let Some(letter) = mail.waiting.pop_front() else { break };
            mail.bytes = mail.bytes.saturating_sub(letter.size);
            if !(letter.is_given_up() && letter.skip_if_cancelled()) {
                bytes += letter.size;
                taken.push(letter);
            }
        }
        match &self.shedder {
            Some(shedder) if taken.is_empty() && limit > 0 => shedder.rule.lock().reset(),
            Some(shedder) => shedder.queued.store(queued, Ordering::Relaxed),
            None => {}
        }
        mail.unhandled += taken.len();
        taken
    }

    /// Separates the payload of a message from its envelope, for delivery to Python.
    fn open<'py>(&self, py: Python<'py>, letter: Letter) -> PyResult<Taken<'py>> {
        let (codec, manifest, payload) = letter.take_message()?;
        let index = self.names.iter().position(|name| name.0 == codec && name.1 == manifest);
        Ok((index, PyBytes::new(py, &payload), letter))
    }

    fn wake(&self, was_empty: bool) {
        if self.limits.batch.is_some() {
            self.arrived.notify_waiters();
        }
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
        self.arrived.notify_waiters();
        if let Reader::Threads(ready) = &self.reader {
            ready.notify_all();
        }
        for letter in remaining {
            letter.unhandled();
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
        limits: Limits,
        shedder: Option<LoadShedder>,
    ) -> (Self, Sender) {
        let reader = match port {
            Some(port) => Reader::Loop(Arc::clone(port.shared()), next_number()),
            None => Reader::Threads(Condvar::new()),
        };
        let mail = Mutex::default();
        let capacity_freed = Notify::new();
        let arrived = Notify::new();
        let shedder = shedder.map(|rule| Arc::new(Shedder { rule: rule.into(), queued: 0.into() }));
        let queue =
            Arc::new(Queue { mail, capacity_freed, arrived, reader, names, limits, shedder });
        (Self(ProcessLocal::new(Arc::clone(&queue))), Sender(queue))
    }
}

/// A message as passed to Python: the index of its wire name, its payload, and its envelope.
/// The placeholder of a timer has no index.
type Taken<'py> = (Option<usize>, Bound<'py, PyBytes>, Letter);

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
        let letters = queue.take(&mut mail, limit);
        drop(mail);
        queue.capacity_freed.notify_waiters();
        letters.into_iter().map(|letter| queue.open(py, letter)).collect()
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
                let letters = queue.take(&mut mail, limit);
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
        letters.into_iter().map(|letter| queue.open(py, letter)).collect::<PyResult<_>>().map(Some)
    }

    /// Waits until `count` messages are queued or the mailbox is full, for at most `delay`.
    fn gather(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        count: usize,
        delay: Duration,
    ) -> PyResult<Py<PyAny>> {
        let queue = Arc::clone(self.0.get()?);
        let gathered = async move {
            loop {
                let arrived = queue.arrived.notified();
                let is_complete = {
                    let mail = queue.mail.lock();
                    mail.waiting.len() >= count || !queue.has_capacity(&mail) || mail.is_closed
                };
                if is_complete {
                    return;
                }
                arrived.await;
            }
        };
        run(py, port, async move {
            drop(tokio::time::timeout(delay, gathered).await);
            Ok(Success::Nothing)
        })
    }

    /// Queues the placeholder for the message of a timer. Each timer has at most one at a time.
    fn push_tick(&self) -> PyResult<()> {
        Sender(Arc::clone(self.0.get()?)).push(Letter::tick());
        Ok(())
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

/// The number of payload bytes at which Python stops taking messages that it handles one by one.
const MAX_PREFETCH_BYTES: usize = 1024 * 1024;
