//! Actor references: tell, send and ask by actor path.

mod offer;
#[cfg(feature = "entities")]
mod prepared;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use tokio::sync::futures::Notified;

use crate::address::Address;
use crate::association::AssociationState;
use crate::codec::RemoteMessage;
use crate::diagnostic::{Code, Diagnostic};
use crate::event::OneLine;
use crate::node::ask::reply_slot::ReplySlot;
use crate::node::ask::{Completion, watch};
use crate::node::clock::deadline_after;
use crate::node::core::Core;
use crate::node::error::{AskError, TellError};
use crate::node::mailbox::services::is_built_in;
use crate::node::outbox::{AskHeader, WireName, send_budget};
use crate::node::peer::Peer;
use crate::node::peer::encode::SendFailure;
use crate::node::peer::reply_to::ReplyTo;
use crate::node::schedule::coop_budget::yield_to_ready_tasks;
use crate::path::ActorPath;

/// A reference to an actor on this node or another, identified by its path.
///
/// [`Node::resolve`](crate::Node::resolve) creates a reference without checking that the actor
/// exists or accepts a given message type. References are cheap to clone, and stay valid when the
/// peer or the actor restarts.
///
/// - [`tell`](Self::tell) queues a message without waiting, and fails if the outbox is full.
/// - [`send`](Self::send) waits for capacity, so a slow actor applies backpressure.
/// - [`ask`](Self::ask) waits for a reply, up to a timeout.
///
/// # Delivery
///
/// Messages from one node to one path arrive in order and at most once. `Ok` from `tell` or `send`
/// means that the message was queued; a queued message that cannot be delivered becomes a [dead
/// letter](crate::Node::dead_letters). After a failed ask, [`AskError::may_have_run`] reports
/// whether the actor may have processed the message.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use tellwire::Node;
/// use tellwire::node::Context;
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
///
///     let (mailbox, mut inbox) = tokio::sync::mpsc::channel::<u64>(16);
///     let till = node.resolve(node.register::<u64, _>("/user/till", mailbox)?)?;
///     till.tell(&100_u64)?;
///     till.send(&200_u64).await?;
///     assert_eq!(inbox.recv().await, Some(100));
///     assert_eq!(inbox.recv().await, Some(200));
///
///     node.spawn("/user/double", async |n: u64, cx: &mut Context| cx.reply(&(2 * n)))?;
///     let double = node.resolve(node.path("/user/double")?)?;
///     let reply: u64 = double.ask(&21_u64, Duration::from_secs(30)).await?;
///     assert_eq!(reply, 42);
///     Ok(())
/// }
/// ```
pub struct RemoteRef {
    core: Arc<Core>,
    peer: Arc<Peer>,
    path: ActorPath,
    /// The dictionary id of the path, or 0 while the id is unknown.
    id: AtomicU16,
    /// The local path of the actor that is named as the sender of all messages.
    sender: Option<Arc<str>>,
    /// The entity key, if the target is an entity.
    #[cfg(feature = "entities")]
    key: Option<Arc<str>>,
}

impl RemoteRef {
    pub(crate) fn new(core: Arc<Core>, peer: Arc<Peer>, path: ActorPath) -> Self {
        Self {
            core,
            peer,
            path,
            id: AtomicU16::new(0),
            sender: None,
            #[cfg(feature = "entities")]
            key: None,
        }
    }

    /// Returns a reference to the entity with this key. The path must be the path of an entity
    /// kind.
    #[cfg(feature = "entities")]
    pub(crate) fn with_key(self, key: Arc<str>) -> Self {
        Self { key: Some(key), ..self }
    }

    /// Takes over the dictionary id that a clone of this reference has looked up.
    #[cfg(feature = "entities")]
    pub(crate) fn adopt_id(&self, clone: &Self) {
        if self.id.load(Ordering::Relaxed) == 0 {
            self.id.store(clone.id.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    #[cfg(feature = "entities")]
    fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    #[cfg(not(feature = "entities"))]
    #[expect(clippy::unused_self, reason = "uses `self` when the `entities` feature is enabled")]
    fn key(&self) -> Option<&str> {
        None
    }

    /// Returns a reference to the service at `path` on another node. Messages name the same service
    /// on this node as their sender.
    pub(crate) fn to_service(core: &Arc<Core>, path: &str, node: &Address) -> Option<Self> {
        let local_path: ActorPath = path.parse().ok()?;
        let (remote_path, peer) = core.locate(local_path.at(node).ok()?).ok()?;
        Some(
            Self::new(Arc::clone(core), peer, remote_path).sent_by_local(local_path.shared_local()),
        )
    }

    /// Returns the core of the node, for use by services.
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Returns the actor's full path, including the address.
    #[must_use]
    pub fn path(&self) -> &ActorPath {
        &self.path
    }

    /// Returns a reference whose messages name the local actor `sender` as their sender.
    ///
    /// The receiver can see the sender's path, and a reply to a tell goes to that path.
    #[must_use]
    pub fn sent_by(&self, sender: &ActorPath) -> Self {
        self.clone().sent_by_local(sender.shared_local())
    }

    /// Like `sent_by`, but takes the local part of the path.
    pub(crate) fn sent_by_local(self, sender: Arc<str>) -> Self {
        Self { sender: Some(sender), ..self }
    }

    /// Returns a reference whose messages name no sender.
    #[cfg(feature = "entities")]
    pub(crate) fn without_sender(self) -> Self {
        Self { sender: None, ..self }
    }

    /// Returns whether the actor's node is unreachable, temporarily or permanently.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.peer.is_disconnected.load(Ordering::Relaxed)
    }

    /// Returns a future that completes when the outbox has capacity or credit arrives. Create the
    /// future before the send attempt, so that no notification is missed.
    pub(crate) fn capacity_available(&self) -> Notified<'_> {
        self.peer.outbox.capacity_available()
    }

    /// Sends a message without waiting.
    ///
    /// `Ok` means that the message is queued in the outbox. A queued message is either delivered or
    /// becomes exactly one dead letter with a reason.
    ///
    /// # Errors
    ///
    /// Returns `TellError` if the message could not be queued, for example because the outbox is
    /// full. Nothing was sent.
    pub fn tell<M: RemoteMessage>(&self, message: &M) -> Result<(), TellError> {
        self.tell_as(self.sender.as_deref(), message)
    }

    /// Sends a message without waiting, and names the local actor `sender` as the sender.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`tell`](Self::tell).
    pub fn tell_from<M: RemoteMessage>(
        &self,
        sender: &ActorPath,
        message: &M,
    ) -> Result<(), TellError> {
        self.tell_as(Some(sender.local()), message)
    }

    /// Sends a message, waiting for capacity in the outbox. A slow actor makes this method wait too
    /// (backpressure).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`tell`](Self::tell), except [`TellError::Full`].
    pub async fn send<M: RemoteMessage>(&self, message: &M) -> Result<(), TellError> {
        if send_budget::should_yield() {
            yield_to_ready_tasks().await;
        }
        let mut unsent = None;
        match self.offer_first(message, None, &mut unsent) {
            Err(SendFailure::Full) => Ok(Box::pin(self.offer_again(message, None, unsent)).await?),
            other => Ok(other?),
        }
    }

    /// Sends a message and waits for the reply, with the timeout `wait`.
    ///
    /// The timeout covers dialing, queueing and the reply. If a large reply is already being
    /// decoded at the timeout, the call may return later. The timeout is driven by the runtime on
    /// which the node was started, regardless of which runtime awaits the future.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the ask: the actor skips the message
    /// if it is still queued, and a running handler can [notice](crate::node::Context::cancelled)
    /// the cancellation. The actor may still have processed the message.
    ///
    /// # Errors
    ///
    /// Returns [`AskError`] if the ask fails or times out. The variant indicates whether the actor
    /// may have processed the message.
    pub async fn ask<M, R>(&self, message: &M, wait: Duration) -> Result<R, AskError>
    where
        M: RemoteMessage,
        R: RemoteMessage,
    {
        if self.is_calling_actor() {
            return Err(AskError::SelfAsk);
        }
        let slot = Arc::new(ReplySlot::<R>::new(wait));
        let open = self.open_ask(Arc::clone(&slot) as _, wait)?;
        let ask = Some(open.header(wait));
        let mut unsent = None;
        let offered = match self.offer_first(message, ask, &mut unsent) {
            Err(SendFailure::Full) => {
                let offered = Box::pin(self.offer_again(message, ask, unsent));
                // Biased, so that an ask that has timed out is not sent.
                tokio::select! { biased;
                    reply = slot.recv() => {
                        return reply.map_err(|error| self.examine_error(error, M::MANIFEST));
                    }
                    offered = offered => offered,
                }
            }
            other => other,
        };
        // A task must yield even if its asks are always refused or answered immediately.
        tokio::task::consume_budget().await;
        offered.map_err(TellError::from)?;
        let reply = slot.recv().await;
        // The completed ask has already been removed from the table, so the guard has nothing to
        // do.
        std::mem::forget(open);
        reply.map_err(|error| self.examine_error(error, M::MANIFEST))
    }

    /// Like [`ask`](Self::ask), but fails as soon as the peer is known to be unreachable, instead
    /// of waiting for the peer to return.
    ///
    /// A peer whose process is paused is detected after the [handshake
    /// timeout](crate::settings::AssociationSettings::handshake_timeout).
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Unreached`] if the peer is unreachable, and otherwise the same errors as
    /// [`ask`](Self::ask).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe in the same way as [`ask`](Self::ask).
    pub async fn ask_if_up<M, R>(&self, message: &M, wait: Duration) -> Result<R, AskError>
    where
        M: RemoteMessage,
        R: RemoteMessage,
    {
        self.unless_unreachable(self.ask(message, wait)).await
    }

    /// Awaits an ask, but fails as soon as the peer is known to be unreachable.
    pub(crate) async fn unless_unreachable<R>(
        &self,
        ask: impl Future<Output = Result<R, AskError>>,
    ) -> Result<R, AskError> {
        let failed = self.peer.dial_failed.notified();
        if self.peer.view().state == AssociationState::Backoff {
            return Err(self.unreached_error());
        }
        tokio::select! { biased;
            reply = ask => reply,
            () = failed => Err(self.unreached_error()),
        }
    }

    /// Converts a timeout into `Unreached` if there was no link for the whole wait, because the
    /// peer cannot have received the ask. Reports a reply that cannot be decoded, and a refusal of
    /// the message named `manifest`.
    #[cold]
    pub(super) fn examine_error(&self, error: AskError, manifest: &str) -> AskError {
        match error {
            AskError::Timeout(wait) if self.peer.has_been_disconnected_for(wait) => {
                self.unreached_error()
            }
            AskError::Reply(cause) => {
                let message = "replies of this peer cannot be decoded";
                let problem =
                    Diagnostic::new(Code::MessageUndecodable, &self.peer.address, message);
                let detail = format!("from {}: {cause}", self.path().local());
                self.core().diagnostics().report(problem.with_detail(OneLine(&detail)));
                AskError::Reply(cause)
            }
            // Services and entity routing expect refusals, and retry or report them.
            AskError::Failed(reason) if !is_built_in(self.path.local()) => {
                self.core.observers.ask_refused(reason, &self.path, manifest);
                AskError::Failed(reason)
            }
            error => error,
        }
    }

    pub(crate) fn unreached_error(&self) -> AskError {
        let reason = self.peer.view().last_error_message();
        AskError::Unreached { why: reason.unwrap_or_else(|| "no response yet".to_owned()) }
    }

    /// Forwards an incoming ask without waiting. The reply returns through this node.
    pub(crate) fn relay<M: RemoteMessage>(
        &self,
        sender: &str,
        message: &M,
        reply_to: ReplyTo,
    ) -> Result<(), AskError> {
        self.relay_with(reply_to, |ask| self.offer(Some(sender), message, Some(ask), false))
    }

    /// Opens an ask on behalf of `reply_to`, and calls `offer` to send it.
    pub(super) fn relay_with(
        &self,
        reply_to: ReplyTo,
        offer: impl FnOnce(AskHeader<'_>) -> Result<(), SendFailure>,
    ) -> Result<(), AskError> {
        let wait = reply_to.wait().unwrap_or(DEFAULT_RELAY_TIMEOUT).min(MAX_RELAY_TIMEOUT);
        let formats = reply_to.formats();
        // The receiver already applies this node's own limit.
        let limit = reply_to.caller().max_reply();
        let is_lower = limit < self.core.settings.inbound.max_message;
        let reply_limit = u32::try_from(limit).ok().filter(|_| is_lower);
        let (from, original) = reply_to.listen_for_cancel();
        let open = self.open_ask(reply_to.into_completion(wait), wait)?;
        from.cancellations.forward(original, &self.peer, open.correlation);
        if from.cancellations.contains(original) {
            return Ok(());
        }
        let ask = AskHeader { formats: formats.as_deref(), reply_limit, ..open.header(wait) };
        offer(ask).map_err(TellError::from)?;
        std::mem::forget(open);
        Ok(())
    }

    pub(crate) fn tell_as<M: RemoteMessage>(
        &self,
        sender: Option<&str>,
        message: &M,
    ) -> Result<(), TellError> {
        Ok(self.offer(sender, message, None, false)?)
    }

    /// Like [`tell_as`](Self::tell_as), but returns `Full` if flow control would hold the message
    /// back.
    pub(crate) fn tell_if_ready<M: RemoteMessage>(
        &self,
        sender: Option<&str>,
        message: &M,
    ) -> Result<(), TellError> {
        Ok(self.offer(sender, message, None, true)?)
    }

    /// Like [`tell_as`](Self::tell_as), but waits for capacity in the outbox.
    pub(crate) async fn send_as<M: RemoteMessage>(
        &self,
        sender: Option<&str>,
        message: &M,
    ) -> Result<(), TellError> {
        loop {
            let capacity = self.peer.outbox.capacity_available();
            match self.tell_as(sender, message) {
                Err(TellError::Full) => capacity.await,
                result => return result,
            }
        }
    }

    pub(super) fn open_ask(
        &self,
        completion: Arc<dyn Completion>,
        wait: Duration,
    ) -> Result<OpenAsk<'_>, AskError> {
        let limit = self.core.settings.outbox.max_asks;
        let asks = &self.peer.asks;
        let deadline = deadline_after(wait);
        let opened = asks.open(self.path.shared_local(), self.key(), completion, deadline);
        let opened = opened.ok_or(AskError::TooManyAsks { limit })?;
        if opened.is_unwatched {
            self.core.tasks.spawn_detached(watch(asks));
        }
        Ok(OpenAsk { peer: &self.peer, correlation: opened.correlation })
    }

    /// Returns whether the caller is a handler of the target actor.
    #[inline]
    pub(super) fn is_calling_actor(&self) -> bool {
        self.peer.inputs.is_none()
            && self.key().is_none()
            && self.core.directory.is_run_by_caller(self.path.local())
    }
}

/// Support for the untyped messages in `untyped.rs`.
impl RemoteRef {
    pub(crate) fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns the local path of the actor that is named as the sender of all messages.
    pub(super) fn sender(&self) -> Option<&str> {
        self.sender.as_deref()
    }
}

/// An encoded message that has not been queued yet.
struct EncodedMessage {
    wire_name: WireName,
    bytes: Vec<u8>,
}

/// A guard that cancels a pending ask when the caller stops waiting.
pub(super) struct OpenAsk<'a> {
    peer: &'a Peer,
    correlation: u64,
}

impl OpenAsk<'_> {
    pub(super) fn header(&self, timeout: Duration) -> AskHeader<'static> {
        AskHeader { correlation: self.correlation, timeout, formats: None, reply_limit: None }
    }
}

impl Drop for OpenAsk<'_> {
    fn drop(&mut self) {
        self.peer.cancel_ask(self.correlation);
    }
}

impl Clone for RemoteRef {
    fn clone(&self) -> Self {
        Self {
            core: Arc::clone(&self.core),
            peer: Arc::clone(&self.peer),
            path: self.path.clone(),
            id: AtomicU16::new(self.id.load(Ordering::Relaxed)),
            sender: self.sender.clone(),
            #[cfg(feature = "entities")]
            key: self.key.clone(),
        }
    }
}

/// Formats the actor's full path.
impl fmt::Display for RemoteRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

/// References are equal if their paths are equal, so references can be map keys.
///
/// Clippy's `mutable_key_type` warning is a false positive for such maps, because neither equality
/// nor hashing uses a mutable field.
impl PartialEq for RemoteRef {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

impl Eq for RemoteRef {}

impl Hash for RemoteRef {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.path.hash(state);
    }
}

debug_by!(RemoteRef, |remote| remote.path.to_string());

/// The timeout of a forwarded ask whose caller did not specify a timeout.
const DEFAULT_RELAY_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum timeout of a forwarded ask, which counts against this node's limit on pending asks.
const MAX_RELAY_TIMEOUT: Duration = Duration::from_secs(3_600);
