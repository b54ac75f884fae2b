//! Reply handles: the receiving side of an ask, which sends the reply or a failure to the caller.

mod cancel;
mod late_reason;
#[cfg(feature = "entities")]
pub(crate) mod recorded;
mod relay;
pub(crate) mod shedding;
#[cfg(feature = "entities")]
mod staged;

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::late_reason::LateReasonPhase;
#[cfg(feature = "admin")]
use crate::association::AssociationState;
use crate::codec::{Encoding, RemoteMessage};
use crate::event::OneLine;
use crate::event::Reason;
use crate::node::clock::now;
use crate::node::error::TellError;
use crate::node::outbox::OfferError;
use crate::node::outbox::acks::Position;
use crate::node::peer::Peer;
use crate::node::peer::caller::Caller;
use crate::node::peer::encode::{SendFailure, encode_reply};
use crate::node::peer::reply_formats::ReplyFormats;
#[cfg(feature = "entities")]
use crate::node::peer::turn::Turn;
use crate::wire::Failure;

/// A single-use handle for replying to an ask.
///
/// Dropping the handle without replying fails the ask. If the handle is dropped during a panic, the
/// reason is [`Reason::Panicked`].
///
/// A journal record that is delivered to a follower also carries a handle. Any reply other than an
/// `Err` acknowledges the record, as does [`confirm`](Self::confirm).
///
/// If a persistent entity handles the message, the reply is sent only after the entity's state is
/// committed, and the ask fails if the commit fails. A handle that is used while a later message is
/// being handled also waits for the later message's commit.
#[derive(Debug)]
pub struct ReplyTo(Box<PendingReply>);

/// An ask that has not been answered yet.
#[derive(Debug)]
struct PendingReply {
    caller: Caller,
    deadline: Option<Deadline>,
    is_answered: bool,
    /// Whether the peer's table of cancellations has a listener for this ask.
    has_listener: AtomicBool,
    late_reason: Option<Arc<Mutex<LateReasonPhase>>>,
    callback: Option<Arc<dyn CompletionCallback>>,
    /// Present if the ask has waited for long in its queue.
    witness: Option<Box<shedding::Witness>>,
    /// The turn of a persistent entity whose commit the reply has to wait for.
    #[cfg(feature = "entities")]
    turn: Option<Arc<Turn>>,
    /// Takes the place of the caller, if the reply is stored.
    #[cfg(feature = "entities")]
    recorder: Option<Arc<recorded::Recorder>>,
    #[cfg(feature = "entities")]
    idempotency: Option<Box<recorded::Idempotency>>,
}

/// The timeout of an ask, and the local time by which the timeout has certainly elapsed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    pub(crate) timeout: Duration,
    at: Instant,
}

impl Deadline {
    /// Starts the timeout of an ask that has just arrived.
    ///
    /// The caller started its timer earlier, so the caller has already timed out when this deadline
    /// passes.
    pub(crate) fn starting_now(timeout: Duration) -> Self {
        // The wire format rounds a timeout down to whole milliseconds, and saturates at `u32::MAX`
        // milliseconds.
        let is_saturated = timeout >= Duration::from_millis(u32::MAX.into());
        let margin = if is_saturated { FAR_FUTURE } else { Duration::from_millis(1) };
        Self { timeout, at: now() + (timeout + margin) }
    }
}

/// A completion callback for a message that a local service delivered. The callback takes the place
/// of a remote caller.
pub(crate) trait CompletionCallback: Any + Send + Sync {
    /// Receives the outcome, which is `Ok` if the actor has handled the message.
    fn complete(self: Arc<Self>, outcome: Result<(), Unhandled>);
    /// Converts to `Any`, so that the service can downcast to its own type.
    #[cfg(any(feature = "entities", feature = "store"))]
    fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;
}

/// The reason why a message was not handled, with the actor's error message if available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unhandled {
    pub(crate) reason: Reason,
    pub(crate) detail: Option<String>,
}

impl Unhandled {
    /// Returns the outcome of a journal record to which the actor responded with `reply`.
    fn outcome_of<R: RemoteMessage>(reply: &R) -> Result<(), Self> {
        if R::IS_FAILURE(reply) { Err(Self::from_error(reply)) } else { Ok(()) }
    }

    /// Creates a failure from the error's display text. Never uses `Debug`, which may reveal the
    /// contents of the message.
    fn from_error<R: RemoteMessage>(error: &R) -> Self {
        let detail = R::WORDS(error).map(|text| OneLine(text).to_string());
        let detail = detail.unwrap_or_else(|| "the actor replied with an error".to_owned());
        Self { reason: Reason::NoReply, detail: Some(detail) }
    }
}

impl ReplyTo {
    pub(crate) fn new(peer: Arc<Peer>, correlation: u64, deadline: Option<Deadline>) -> Self {
        Self(Box::new(PendingReply {
            caller: Caller::new(peer, correlation),
            deadline,
            is_answered: false,
            has_listener: AtomicBool::new(false),
            late_reason: None,
            callback: None,
            witness: None,
            #[cfg(feature = "entities")]
            turn: None,
            #[cfg(feature = "entities")]
            recorder: None,
            #[cfg(feature = "entities")]
            idempotency: None,
        }))
    }

    /// Creates a handle for a message that a service received from `peer`. The outcome is reported
    /// to `callback`.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) fn for_service(peer: Arc<Peer>, callback: Arc<dyn CompletionCallback>) -> Self {
        let mut reply = Self::new(peer, 0, None);
        reply.0.callback = Some(callback);
        reply
    }

    /// Records the reply formats that the original caller accepts, if the peer specified any.
    pub(crate) fn set_reply_formats(&mut self, formats: Option<&str>) {
        self.0.caller.formats = formats.map(ReplyFormats::from);
    }

    /// Records the original caller's limit for the reply, if the peer specified a limit.
    pub(crate) fn set_reply_limit(&mut self, bytes: Option<u32>) {
        self.0.caller.limit = bytes;
    }

    /// Returns the formats in which the original caller accepts replies of any type, or `None` if
    /// there are no such formats.
    pub(crate) fn formats(&self) -> Option<ReplyFormats> {
        self.0.caller.formats.clone().or_else(|| self.0.caller.peer.negotiation.reply_formats())
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.0.caller
    }

    /// Returns the service's completion callback, or `None` for an ask.
    pub(crate) fn callback(&self) -> Option<&Arc<dyn CompletionCallback>> {
        self.0.callback.as_ref()
    }

    /// Returns whether this handle belongs to a journal record instead of an ask, in which case no
    /// caller reads the reply.
    #[must_use]
    pub fn is_journal_delivery(&self) -> bool {
        self.callback().is_some()
    }

    /// Completes the message without a reply, as if the actor's handler had returned.
    ///
    /// An ask fails with `Reason::NoReply`, and a journal record is acknowledged as handled.
    pub fn confirm(self) {
        self.after_commit(|mut handle| _ = handle.run_callback(Ok(())));
    }

    /// Calls `answer` immediately, because only entities have commits to wait for.
    #[cfg(not(feature = "entities"))]
    fn after_commit(self, answer: impl FnOnce(Self)) {
        answer(self);
    }

    /// Reports the outcome to the service's callback. Returns `false` for an ask, which has no
    /// callback.
    fn run_callback(&mut self, outcome: Result<(), Unhandled>) -> bool {
        let Some(callback) = self.0.callback.take() else { return false };
        self.0.is_answered = true;
        callback.complete(outcome);
        true
    }

    /// Returns the timeout with which the caller sent the ask, if the ask specifies a timeout.
    #[must_use]
    pub fn wait(&self) -> Option<Duration> {
        self.0.deadline.map(|deadline| deadline.timeout)
    }

    /// Returns whether this ask should not start yet, because too many replies are queued for the
    /// caller's node.
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        self.0.caller.peer.outbox.is_backed_up() && !self.is_journal_delivery()
    }

    /// Returns the peer to which the reply goes.
    pub(crate) fn peer(&self) -> &Arc<Peer> {
        &self.0.caller.peer
    }

    /// Returns the maximum size in bytes of a built-in service's encoded reply.
    #[cfg(any(feature = "admin", feature = "entities"))]
    pub(crate) fn max_service_reply(&self) -> usize {
        self.0.caller.max_reply().min(crate::codec::Bincode::MAX_BYTES)
    }

    /// Returns when the ask expires, if it has a timeout.
    pub(crate) fn expires_at(&self) -> Option<Instant> {
        self.0.deadline.map(|deadline| deadline.at)
    }

    /// Describes the caller's node: its address, and either its certificate's owner or whether the
    /// node is on this machine.
    #[cfg(any(feature = "admin", feature = "entities", feature = "store"))]
    pub(crate) fn describe_caller(&self) -> String {
        let peer = &self.0.caller.peer;
        let view = self.0.caller.peer.view();
        match &view.identity.peer_names {
            Some(names) => format!("{} ({})", peer.address, OneLine(names.describe_owner())),
            None if view.identity.is_local => format!("{} (on this machine)", peer.address),
            None => peer.address.to_string(),
        }
    }

    /// Returns whether the caller is local or its link is up.
    #[cfg(feature = "admin")]
    pub(crate) fn is_connected(&self) -> bool {
        self.0.caller.peer.inputs.is_none()
            || self.0.caller.peer.view().state == AssociationState::Up
    }

    /// Sends the reply without waiting.
    ///
    /// A reply is queued even if the outbox is too full for tells. The node applies backpressure by
    /// pausing further asks from the same peer instead.
    ///
    /// # Errors
    ///
    /// Returns [`TellError`] in the same cases as a tell, and reports the reason to the caller.
    /// [`TellError::Full`] means that
    /// [`max_reply_bytes`](crate::settings::OutboxSettings::max_reply_bytes) has been reached.
    pub fn reply<R: RemoteMessage>(mut self, reply: &R) -> Result<(), TellError> {
        #[cfg(feature = "entities")]
        if self.0.turn.is_some() {
            return self.stage_reply(reply);
        }
        if self.is_journal_delivery() {
            self.run_callback(Unhandled::outcome_of(reply));
            return Ok(());
        }
        self.send(reply).map(drop)
    }

    /// Sends the reply of a built-in service.
    ///
    /// The caller is notified if the link breaks, so a lost reply is not reported as a dead letter.
    pub(crate) fn reply_from_service<R: RemoteMessage>(mut self, reply: &R) {
        if let Ok(Some(position)) = self.send(reply) {
            self.0.caller.peer.outbox.mark_service_frame(position);
        }
    }

    fn send<R: RemoteMessage>(&mut self, reply: &R) -> Result<Option<Position>, TellError> {
        let chosen = self.0.caller.choose::<R>().map_err(TellError::from);
        let replied = chosen.and_then(|chosen| encode_reply(&self.0.caller, reply, &chosen));
        self.record_reply_result(replied.as_ref().map(|_| ()), formats_of::<R>);
        replied
    }

    /// Records the result of sending a reply, and reports a failure to the caller.
    ///
    /// `formats` returns the formats in which the reply is available, for the error message.
    fn record_reply_result<'a>(
        &mut self,
        replied: Result<(), &TellError>,
        formats: impl FnOnce() -> BTreeSet<&'a str>,
    ) {
        match replied {
            Ok(()) => self.0.is_answered = true,
            Err(
                TellError::UnknownToPeer { manifest } | TellError::OtherFormats { manifest, .. },
            ) => {
                let formats = Vec::from_iter(formats()).join(", ");
                self.send_failure_text(&format_args!(
                    "the caller does not accept the reply `{manifest}`, which is available only \
                     as {formats}"
                ));
            }
            Err(error) => self.send_failure(error.reason()),
        }
    }

    /// Returns whether the caller accepts a reply with `wire_name`.
    ///
    /// Use this method to choose a format for an already encoded reply.
    #[must_use]
    pub fn accepts(&self, wire_name: &str) -> bool {
        #[cfg(feature = "entities")]
        if let Some(recorder) = &self.0.recorder {
            return recorder.accepts(wire_name);
        }

        self.is_journal_delivery() || self.0.caller.resolve_name(wire_name).is_ok()
    }

    /// Sends an already encoded reply without waiting.
    ///
    /// `wire_name` consists of the format and the manifest, as in `json:shop.v1.Receipt`. For a
    /// journal record, this method acknowledges the record as handled.
    ///
    /// # Errors
    ///
    /// Returns [`TellError`] in the same cases as a tell, and reports the reason to the caller.
    pub(crate) fn reply_encoded(
        mut self,
        wire_name: &str,
        payload: &[u8],
    ) -> Result<(), TellError> {
        #[cfg(feature = "entities")]
        if self.0.turn.is_some() {
            return self.stage_encoded(wire_name, payload);
        }
        if self.run_callback(Ok(())) {
            return Ok(());
        }
        let peer = &self.0.caller.peer;
        let replied = self.0.caller.resolve_name(wire_name).and_then(|name| {
            self.0.caller.check_size(payload.len())?;
            let replied = peer.reply(self.0.caller.correlation, name, payload);
            Ok(replied.map_err(|error| SendFailure::from_offer(error, payload.len()))?)
        });
        let format = wire_name.split(':').next().unwrap_or_default();
        self.record_reply_result(replied.as_ref().map(|_| ()), || BTreeSet::from([format]));
        replied.map(drop)
    }

    /// Fails the ask with [`AskError::ActorFailed`](crate::node::AskError::ActorFailed) and an
    /// error message for the caller.
    ///
    /// The message is truncated to 1 KiB.
    pub fn fail_with(self, error: impl fmt::Display) {
        #[cfg(feature = "entities")]
        if let Some(recorder) = &self.0.recorder {
            return recorder.fail(&error);
        }

        let message = error.to_string();
        self.after_commit(move |handle| handle.fail_now(&message));
    }

    /// Like [`fail_with`](Self::fail_with), but does not wait for a commit.
    pub(crate) fn fail_now(mut self, message: &str) {
        if self.is_journal_delivery() {
            let detail = Some(message.to_owned());
            self.run_callback(Err(Unhandled { reason: Reason::NoReply, detail }));
            return;
        }
        self.send_failure_text(&message);
    }

    fn send_failure_text(&mut self, message: &dyn fmt::Display) {
        #[cfg(feature = "entities")]
        if let Some(recorder) = &self.0.recorder {
            return recorder.fail(message);
        }

        self.0.is_answered = true;
        let peer = &self.0.caller.peer;
        let correlation = self.0.caller.correlation;
        let text = message.to_string();
        log_if_unsent(peer, peer.outbox.offer_failure_text(Failure { correlation, text: &text }));
    }

    /// Fails the ask with `reason`.
    ///
    /// A reason reveals no state, so the failure is sent without waiting for the commit of a
    /// persistent entity.
    pub fn fail(mut self, reason: Reason) {
        self.send_failure(reason);
    }

    /// Fails a message that did not reach its actor. For an undecodable journal record, `detail` is
    /// also passed to the journal.
    pub(crate) fn refuse(mut self, reason: Reason, detail: Option<&str>) {
        match detail.filter(|_| reason == Reason::Undecodable && self.is_journal_delivery()) {
            Some(detail) => {
                self.run_callback(Err(Unhandled {
                    reason,
                    detail: Some(format!("{reason}: {detail}")),
                }));
            }
            None => self.fail(reason),
        }
    }

    fn send_failure(&mut self, reason: Reason) {
        #[cfg(feature = "entities")]
        if let Some(recorder) = &self.0.recorder {
            return recorder.fail(&reason);
        }

        if self.run_callback(Err(Unhandled { reason: reason.for_peer(), detail: None })) {
            return;
        }
        self.0.is_answered = true;
        // The caller of a skipped ask is no longer waiting.
        if self.skip_reason() != Some(reason) {
            fail_ask(&self.0.caller.peer, self.0.caller.correlation, reason);
        }
    }
}

impl fmt::Debug for dyn CompletionCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CompletionCallback")
    }
}

/// Returns the formats in which a reply of type `R` can be encoded.
fn formats_of<R: RemoteMessage>() -> BTreeSet<&'static str> {
    R::ENCODINGS.iter().copied().flatten().map(Encoding::codec).collect()
}

fn fail_ask(peer: &Peer, correlation: u64, reason: Reason) {
    log_if_unsent(peer, peer.outbox.offer_failure(correlation, reason.for_peer()));
}

fn log_if_unsent(peer: &Peer, result: Result<(), OfferError>) {
    if result.is_err() {
        tracing::debug!(
            peer = %peer.address,
            "could not notify the caller of a failed ask; the ask will time out"
        );
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        if !self.0.is_answered && !self.defer_to_late_reason() {
            let reason = if std::thread::panicking() { Reason::Panicked } else { Reason::NoReply };
            self.send_failure(reason);
        }
        if *self.0.has_listener.get_mut() {
            self.0.caller.peer.cancellations.remove_listener(self.0.caller.correlation);
        }
    }
}

/// A practically infinite timeout that can be added to any instant without overflow.
const FAR_FUTURE: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
