//! The envelope of a message that Python handles: its sender, and its reply or stream.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Waker};

use parking_lot::{Mutex, MutexGuard};
use pyo3::prelude::*;
use tellwire::bindings::{EncodedStreamSender, Received, ReplyToExt, reply_stream_encoded};
use tellwire::event::Reason;
use tellwire::node::{Delivery, LoadShedder, ReplyTo};
use tellwire::stream::StreamSendError;

use crate::failure::Failure;
use crate::node::Node;
use crate::plain;
use crate::port::{Port, Success, run};
use crate::runtime::{ProcessLocal, runtime};
use crate::trace::{Headers, headers_of};
use crate::turn::Turn;

/// The envelope of a message.
#[pyclass(frozen)]
pub(crate) struct Letter {
    state: ProcessLocal<Storage>,
    /// The size of the payload, in bytes.
    pub(crate) size: usize,
    /// Present if the message is an ask to a plain actor. The entity service sheds for entities.
    shedder: Option<Arc<Shedder>>,
}

/// The load shedding of one mailbox. Python takes messages ahead of time, so each ask is checked
/// only when its handler is about to start.
pub(crate) struct Shedder {
    pub(crate) rule: Mutex<LoadShedder>,
    /// The length of the mailbox when Python last took messages.
    pub(crate) queued: AtomicUsize,
}

/// A handle that can fail the ask of a letter while Python holds the letter.
pub(crate) struct WeakLetter(Weak<Mutex<State>>);

/// The place of a letter's state.
enum Storage {
    /// The letter of a plain actor has no allocation. Python's thread would have to free it, and
    /// would contend with the node's thread for the allocator's lock.
    Inline(Mutex<State>),
    /// The letter of a turn can have a [`WeakLetter`].
    Shared(Arc<Mutex<State>>),
}

struct State {
    /// `None` for a timer, and once the message has been rejected.
    delivery: Option<Delivery<Received>>,
    /// The stream that has replaced the reply handle. Replies then become its items.
    stream: Option<EncodedStreamSender>,
    /// The turn of an entity, until Python starts to handle it.
    turn: Option<Box<Turn>>,
}

impl Letter {
    /// Creates the letter of an entity or a task, and a handle to the letter.
    pub(crate) fn with_turn(delivery: Delivery<Received>, turn: Box<Turn>) -> (Self, WeakLetter) {
        let size = delivery.message.payload.len();
        let state = State { delivery: Some(delivery), stream: None, turn: Some(turn) };
        let state = Arc::new(Mutex::new(state));
        let weak = WeakLetter(Arc::downgrade(&state));
        (Self { state: ProcessLocal::new(Storage::Shared(state)), size, shedder: None }, weak)
    }

    /// Creates the letter of a plain actor.
    pub(crate) fn shed_by(delivery: Delivery<Received>, shedder: Option<&Arc<Shedder>>) -> Self {
        let shedder = shedder.filter(|_| delivery.envelope.reply.is_some()).cloned();
        let size = delivery.message.payload.len();
        let state = State { delivery: Some(delivery), stream: None, turn: None };
        Self { state: ProcessLocal::new(Storage::Inline(Mutex::new(state))), size, shedder }
    }

    /// Returns whether the message is an ask whose caller has stopped waiting.
    pub(crate) fn is_given_up(&self) -> bool {
        self.lock().is_ok_and(|state| state.reply().is_some_and(ReplyTo::is_cancelled))
    }

    /// Creates the placeholder for the message of a timer, which stays in Python.
    pub(crate) fn tick() -> Self {
        let state = State { delivery: None, stream: None, turn: None };
        Self {
            state: ProcessLocal::new(Storage::Inline(Mutex::new(state))),
            size: 0,
            shedder: None,
        }
    }

    /// Takes the format, the manifest and the payload of the message.
    pub(crate) fn take_message(&self) -> PyResult<(&'static str, &'static str, Vec<u8>)> {
        let mut state = self.lock()?;
        let message = state.delivery.as_mut().map(|delivery| &mut delivery.message);
        Ok(message.map_or_else(Default::default, |message| {
            (message.codec, message.manifest, std::mem::take(&mut message.payload))
        }))
    }

    /// Returns whether the letter carries a turn for which its entity no longer waits.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.lock().is_ok_and(|state| state.turn.as_ref().is_some_and(|turn| !turn.is_awaited()))
    }

    fn lock(&self) -> PyResult<MutexGuard<'_, State>> {
        Ok(match self.state.get()? {
            Storage::Inline(state) => state.lock(),
            Storage::Shared(state) => state.lock(),
        })
    }

    fn skip_reason(&self) -> Option<Reason> {
        let mut state = self.lock().ok()?;
        let ask = state.delivery.as_mut()?.envelope.reply.as_mut()?;
        match self.shedder.as_deref() {
            Some(Shedder { rule, queued }) => {
                rule.lock().check(ask, queued.load(Ordering::Relaxed)).err()
            }
            None if ask.is_expired() => Some(Reason::Expired),
            None => ask.is_cancelled().then_some(Reason::Cancelled),
        }
    }

    fn reject(&self, reason: Reason, detail: &str) {
        let Ok(mut state) = self.lock() else { return };
        if let Some(turn) = state.turn.take() {
            // The entity service has no route for the message any more, and only logs a failed
            // tell.
            if let Some(reply) = state.take_reply() {
                reply.fail(reason);
            }
            drop(turn.fail(detail.to_owned()));
        }
        if let Some(delivery) = state.delivery.take() {
            delivery.reject(reason, detail);
        }
    }
}

impl WeakLetter {
    pub(crate) fn fail(&self, message: &str) {
        if let Some(state) = self.0.upgrade() {
            state.lock().fail(message);
        }
    }
}

impl State {
    fn reply(&self) -> Option<&ReplyTo> {
        self.delivery.as_ref()?.envelope.reply.as_ref()
    }

    fn take_reply(&mut self) -> Option<ReplyTo> {
        self.delivery.as_mut()?.envelope.reply.take()
    }

    fn fail(&mut self, message: &str) {
        if let Some(reply) = self.take_reply() {
            reply.fail_with(message);
        }
        if let Some(stream) = self.stream.take() {
            stream.fail(message);
        }
    }

    /// Sends the reply, or the next item of the stream.
    fn send(&mut self, wire_name: &str, payload: &[u8]) -> Result<(), Failure> {
        if let Some(reply) = self.take_reply() {
            return Ok(reply.reply_encoded(wire_name, payload)?);
        }
        match self.stream.as_ref().map(|stream| stream.try_send(wire_name, payload)) {
            None | Some(Ok(()) | Err(StreamSendError::Closed)) => Ok(()),
            Some(Err(error)) => Err(Failure::new("TellError", error)),
        }
    }
}

#[pymethods]
impl Letter {
    /// Returns whether a caller is waiting for a reply or for items, or a journal is waiting for
    /// the record to be acknowledged.
    #[getter]
    fn is_ask(&self) -> PyResult<bool> {
        let state = self.lock()?;
        Ok(state.reply().is_some() || state.stream.is_some())
    }

    /// Returns whether the caller has stopped waiting for the reply or the stream.
    #[getter]
    fn is_cancelled(&self) -> PyResult<bool> {
        let state = self.lock()?;
        Ok(state.reply().is_some_and(ReplyTo::is_cancelled)
            || state.stream.as_ref().is_some_and(EncodedStreamSender::is_closed))
    }

    /// Returns the path of the sending actor, if known.
    #[getter]
    fn sender(&self) -> PyResult<Option<String>> {
        let state = self.lock()?;
        let sender = state.delivery.as_ref().and_then(|delivery| delivery.envelope.sender.as_ref());
        Ok(sender.map(|sender| sender.to_string()))
    }

    /// Waits until the caller stops waiting. For a tell, the operation never completes.
    fn cancelled(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let state = self.lock()?;
        let cancelled: Pin<Box<dyn Future<Output = ()> + Send>> =
            match (state.reply(), &state.stream) {
                (Some(reply), _) => Box::pin(reply.cancelled()),
                (None, Some(stream)) => Box::pin(stream.closed()),
                (None, None) => Box::pin(std::future::pending()),
            };
        drop(state);
        run(py, port, async move {
            cancelled.await;
            Ok(Success::Nothing)
        })
    }

    /// Takes the turn, if the message is for an entity.
    fn take_turn(&self) -> PyResult<Option<Turn>> {
        Ok(self.lock()?.turn.take().map(|turn| turn.begin()))
    }

    /// Returns the trace context of a message to an actor.
    #[getter]
    fn trace(&self) -> PyResult<Option<Headers>> {
        Ok(self.lock()?.delivery.as_ref().and_then(|it| it.envelope.trace_parent()).map(headers_of))
    }

    /// Replies with an encoded message.
    ///
    /// Returns `false` and leaves the ask pending if the caller does not accept this format, so
    /// that Python can try the next format. If `is_last` is set, the reply is attempted regardless.
    fn reply(&self, wire_name: &str, payload: &[u8], is_last: bool) -> PyResult<bool> {
        let mut state = self.lock()?;
        let is_refused = || {
            state.reply().is_some_and(|reply| !reply.accepts(wire_name))
                || state.stream.as_ref().is_some_and(|stream| !stream.accepts(wire_name))
        };
        if !is_last && is_refused() {
            return Ok(false);
        }
        let sent = state.send(wire_name, payload);
        drop(state);
        Ok(sent.map(|()| true)?)
    }

    /// Replies with a primitive value. Returns `false` and leaves the ask pending if `value` has
    /// another type. Any value is accepted for a tell or a journal record.
    fn reply_plain(&self, value: &Bound<'_, PyAny>) -> PyResult<bool> {
        let mut state = self.lock()?;
        if state.stream.is_none() && state.reply().is_none_or(ReplyTo::is_journal_delivery) {
            if let Some(reply) = state.take_reply() {
                reply.confirm();
            }
            return Ok(true);
        }
        let Some((wire_name, payload)) = plain::encode(value) else { return Ok(false) };
        let sent = state.send(&wire_name, &payload);
        drop(state);
        Ok(sent.map(|()| true)?)
    }

    /// Answers the ask with a stream. Returns `false` if the message is a tell or a journal record.
    fn open_stream(&self, node: &Node) -> PyResult<bool> {
        let node = node.get()?;
        let _guard = runtime()?.enter();
        let mut state = self.lock()?;
        let is_ask = state.reply().is_some_and(|reply| !reply.is_journal_delivery());
        let Some(reply) = is_ask.then(|| state.take_reply()).flatten() else { return Ok(false) };
        let opened = reply_stream_encoded(node, reply).map(|stream| state.stream = Some(stream));
        drop(state);
        opened.map_err(|error| Failure::new("TellError", error))?;
        Ok(true)
    }

    /// Returns whether the stream accepts another item without waiting.
    fn has_room(&self) -> PyResult<bool> {
        let ready = self.lock()?.stream.as_ref().map(EncodedStreamSender::ready);
        Ok(ready.is_none_or(|ready| {
            pin!(ready).poll(&mut Context::from_waker(Waker::noop())).is_ready()
        }))
    }

    /// Waits until the stream accepts another item, or is closed.
    fn room(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let ready = self.lock()?.stream.as_ref().map(EncodedStreamSender::ready);
        run(py, port, async move {
            if let Some(ready) = ready {
                ready.await;
            }
            Ok(Success::Nothing)
        })
    }

    /// Ends the stream successfully.
    fn finish(&self) -> PyResult<()> {
        if let Some(stream) = self.lock()?.stream.take() {
            stream.finish();
        }
        Ok(())
    }

    /// Fails the ask or the stream with the given error message.
    fn fail(&self, message: &str) -> PyResult<()> {
        self.lock()?.fail(message);
        Ok(())
    }

    /// Fails the ask, because the handler's result cannot be encoded. A task then gives up.
    fn fail_to_encode(&self, message: &str) -> PyResult<()> {
        if let Some(reply) = self.lock()?.take_reply() {
            reply.fail_to_encode(message);
        }
        Ok(())
    }

    /// Reports the message as a dead letter, because the actor has stopped before handling the
    /// message.
    pub(crate) fn unhandled(&self) {
        self.reject(Reason::ActorStopped, "the actor has stopped");
    }

    /// Abandons a message whose handler was interrupted by the node's shutdown. An ask fails, and a
    /// tell becomes a dead letter.
    fn interrupted(&self) -> PyResult<()> {
        const INTERRUPTED: &str = "the actor's node shut down before the handler finished";
        // Without `finish`, the consumer learns that the stream was cut short by the producer.
        if self.lock()?.stream.take().is_some() {
            return Ok(());
        }
        if self.is_ask()? {
            return self.fail(INTERRUPTED);
        }
        self.reject(Reason::ActorStopped, INTERRUPTED);
        Ok(())
    }

    /// Reports the message as a dead letter if the message is an ask whose caller has stopped
    /// waiting, or that an overloaded actor sheds. Returns whether the message was skipped.
    pub(crate) fn skip_if_cancelled(&self) -> bool {
        let Some(reason) = self.skip_reason() else { return false };
        let detail = match reason {
            Reason::Expired => "the ask timed out while queued",
            Reason::MailboxFull => "the actor is overloaded",
            _ => "the ask was cancelled while queued",
        };
        self.reject(reason, detail);
        true
    }

    /// Reports the message as a dead letter, because Python cannot decode the payload.
    fn undecodable(&self, detail: &str) {
        self.reject(Reason::Undecodable, detail);
    }
}
