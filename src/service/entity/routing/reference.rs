//! Entity references: routes messages to the current owner of an entity's shard.

mod ask;
mod tell;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;

use super::router::Router;
use super::routing_table::{HostRoute, KeyRoute, RoutingTable};
use crate::address::Address;
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::{RemoteRef, TellError};
use crate::path::ActorPath;
use crate::service::entity::ids::check_key;
use crate::service::first_contact::FirstContact;
use crate::service::routing::{RouteAskError, RouteError};

/// A reference to an entity, identified by its kind and key.
///
/// References are cheap to clone and never become stale, because the entity's location is looked up
/// for each message. Tells from one node to one key arrive in order and at most once, even while
/// the entity moves.
///
/// [`Node::entity`](crate::Node::entity) creates a reference. The entity starts with its first
/// message.
///
/// # Examples
///
/// ```standalone_crate
/// # use std::time::Duration;
/// # use tellwire::{Node, node::Context};
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
/// let add = async |total: &mut u64, cents: u64, cx: &mut Context| {
///     *total += cents;
///     cx.reply(total)
/// };
/// node.entities_with("cart", 0_u64, add).in_memory().start()?;
///
/// let cart = node.entity("cart", "ada");
/// let _: u64 = cart.ask(&250_u64, Duration::from_secs(5)).await?;
/// let total: u64 = cart.ask(&100_u64, Duration::from_secs(5)).await?;
/// assert_eq!(total, 350);
/// # Ok(()) }
/// ```
///
/// # Failure behavior
///
/// While the entity is moving or its node is unreachable, tells are buffered on this node up to a
/// limit, and asks wait until their timeout. If the kind has no host, [`tell`](Self::tell) fails,
/// [`send`](Self::send) waits for a host, and [`ask`](Self::ask) waits until its timeout.
///
/// Messages that a node has not yet processed are lost if that node crashes. After a failed ask,
/// [`RouteAskError::may_have_run`] tells whether the entity may have processed the message.
///
/// A node with seeds buffers its tells until it first hears from its cluster. If that takes longer
/// than `association.give_up_after`, the tells become dead letters, and further calls fail with
/// `NoContact`, which names the cause. A shutdown waits for such tells for up to a quarter of its
/// deadline.
///
/// # Order after a failure
///
/// If a sender does not answer a handoff in time, the handoff continues without that sender. Tells
/// from that sender that still reach the old owner are forwarded to the new owner without a sender
/// path, and may arrive after later tells.
///
/// Across a crash of the owner, earlier tells may be missing or arrive after later tells. Tells in
/// transit on a broken connection may be lost, as for any actor. A connection breaks after 10 s of
/// silence (`association.liveness_timeout`), and because of TCP's retransmission backoff, an outage
/// of 7 s can be enough.
///
/// # Clients
///
/// A member sends directly to the owner. A client sends all messages for a kind to a single host,
/// its *gateway*, so that a handoff cannot reorder them. A client with seeds picks a new gateway
/// when the old one leaves or fails, and messages in flight may then be overtaken. A client without
/// seeds must name its gateway with [`via`](Self::via).
///
/// The gateway forwards messages without the sender path, through its own buffer for the kind.
/// Messages that exceed that buffer become dead letters with `MailboxFull`. A host that is shutting
/// down refuses a client's tells, which become dead letters at the client.
pub struct EntityRef {
    core: Arc<Core>,
    router: Option<Arc<Router>>,
    name: Arc<str>,
    key: Arc<str>,
    sender: Option<Arc<str>>,
    repeats_lost_asks: bool,
    /// Whether asks go to any host with access to the store, instead of the owner.
    is_for_reads: bool,
    /// The host that forwards all messages, if the reference is used by a client.
    pub(super) via: Option<Arc<RemoteRef>>,
    /// The cached route to the most recently used owner.
    cached_route: Mutex<Option<KeyRoute>>,
}

impl EntityRef {
    pub(crate) fn new(
        core: &Arc<Core>,
        router: Option<Arc<Router>>,
        name: &str,
        key: &str,
    ) -> Self {
        let core = Arc::clone(core);
        let cached_route = Mutex::default();
        let known = router.as_ref().map(|router| &router.name).filter(|known| ***known == *name);
        let name = known.map_or_else(|| name.into(), Arc::clone);
        let key = key.into();
        Self {
            core,
            router,
            name,
            key,
            sender: None,
            repeats_lost_asks: false,
            is_for_reads: false,
            via: None,
            cached_route,
        }
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Returns the ID of the store that the kind's hosts use, if known. Hosts without a store have
    /// the ID 0.
    pub(crate) fn store_id(&self) -> Option<u128> {
        let routes = self.router.as_ref()?.routes.read();
        let announced = routes.file.as_ref().map(|file| file.store);
        let announced = announced.or(routes.database.map(|database| database.0));
        announced.or_else(|| Some(routes.offer()?.store))
    }

    /// Returns whether messages go through a host that forwards them to the owner.
    pub(crate) fn is_via(&self) -> bool {
        self.via.is_some() || self.core.address().is_nowhere()
    }

    /// Returns the entity's kind.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.name
    }

    /// Returns the entity's key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the address of the node that owns the entity, whether or not the entity has started.
    ///
    /// Returns `None` while the entity's shard has no owner, for example during a handoff, and
    /// always on a client.
    #[must_use]
    pub fn location(&self) -> Option<Address> {
        self.next_hop().filter(|_| !self.core.address().is_nowhere())
    }

    /// Returns the owner, or on a client the gateway.
    fn next_hop(&self) -> Option<Address> {
        let routes = self.router.as_ref()?.routes.read();
        Some(self.host_in(&routes)?.node.address().clone())
    }

    fn host_in<'a>(&self, routes: &'a RoutingTable) -> Option<&'a Arc<HostRoute>> {
        if self.is_for_reads {
            routes.reader(&self.key, self.core.address())
        } else {
            routes.owner(&self.key)
        }
    }

    /// Returns a reference that repeats lost asks or not, whatever this reference does.
    pub(crate) fn with_repeats(&self, repeats_lost_asks: bool) -> Self {
        Self { repeats_lost_asks, ..self.clone() }
    }

    /// Returns a reference whose asks go to any host that can read the store, and are repeated.
    pub(crate) fn for_reads(&self) -> Self {
        Self { is_for_reads: true, repeats_lost_asks: true, ..self.clone() }
    }

    /// Waits until the entity has an owner, and returns the owner's address. Returns `None` if this
    /// node stops first.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn wait_for_location(&self) -> Option<Address> {
        let router = self.router.as_ref()?;
        let mut changes = router.changes.subscribe();
        while !self.core.tasks.closing.is_cancelled() {
            if let Some(owner) = self.location() {
                return Some(owner);
            }
            // The router signals a change whenever a shard gets an owner.
            self.core.tasks.closing.run_until_cancelled(changes.changed()).await?.ok()?;
        }
        None
    }

    /// Names the local actor `sender` as the sender of all messages sent through this reference.
    #[must_use]
    pub fn sent_by(self, sender: &ActorPath) -> Self {
        self.sent_by_local(sender.local().into())
    }

    pub(crate) fn sent_by_local(self, sender: Arc<str>) -> Self {
        Self { sender: Some(sender), cached_route: Mutex::default(), ..self }
    }

    /// Makes [`ask`](Self::ask) retry if the entity goes away before replying.
    ///
    /// Use this option only for idempotent messages, because the entity may already have processed
    /// the first attempt. For a persistent entity, [`ask_once`](Self::ask_once) is always safe.
    #[must_use]
    pub fn repeat_lost_asks(self) -> Self {
        Self { repeats_lost_asks: true, ..self }
    }

    /// Returns a reference whose asks report every attempt that may have been handled.
    pub(crate) fn reporting_lost_asks(&self) -> Cow<'_, Self> {
        if self.repeats_lost_asks {
            Cow::Owned(Self { repeats_lost_asks: false, ..self.clone() })
        } else {
            Cow::Borrowed(self)
        }
    }

    pub(crate) fn count_unknown_outcome(&self) {
        if let Some(router) = &self.router {
            router.unknown_outcomes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Routes all messages through `host`, which forwards them to the entity.
    ///
    /// A client without seeds needs this method, because it knows no hosts. Forwarded messages
    /// arrive without a sender path.
    #[must_use]
    pub fn via(self, host: &Address) -> Self {
        let path = format!("/entity/{}", self.name).parse::<ActorPath>();
        let located = path.ok().and_then(|path| Some(self.core.locate(path.at(host).ok()?)));
        let located = located.transpose().unwrap_or_else(|error| {
            if let Some(held_back) = self.core.log.admit_once(format!("via {host} {error}")) {
                tracing::warn!(
                    %host,
                    %error,
                    held_back,
                    "cannot route entity messages via this host"
                );
            }
            None
        });
        let via = located.map(|(path, peer)| {
            let route = RemoteRef::new(Arc::clone(&self.core), peer, path);
            Arc::new(self.with_sender(route.with_key(Arc::clone(&self.key))))
        });
        Self { via, ..self }
    }

    /// Sends a message without waiting.
    ///
    /// While the entity is moving, the message is buffered on this node, within the limit of
    /// [`OutboxSettings::max_held_bytes`](crate::settings::OutboxSettings::max_held_bytes).
    ///
    /// # Errors
    ///
    /// Returns `RouteError` if the key is invalid, the kind has no host, or the message could not
    /// be queued. Nothing was sent.
    pub fn tell<M: RemoteMessage>(&self, message: &M) -> Result<(), RouteError> {
        self.tell_message(message)
    }

    /// Sends a message, waiting until the kind has a host and the queue has capacity.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns [`RouteError`] as `tell` does, but never [`TellError::Full`] or `NoHost`.
    pub async fn send<M: RemoteMessage + Sync>(&self, message: &M) -> Result<(), RouteError> {
        self.send_message(message).await
    }

    /// Sends a message and waits for the reply, with the timeout `wait`.
    ///
    /// If the entity moves before starting to process the message, the ask is retried at the new
    /// owner. If processing may have started, the ask fails instead, unless
    /// [`repeat_lost_asks`](Self::repeat_lost_asks) is set.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the ask and stops any
    /// retries, but the entity may still process the message.
    ///
    /// # Errors
    ///
    /// Returns [`RouteAskError`] if the key is invalid, the entity has no owner before the timeout,
    /// or the ask fails.
    ///
    /// - `NoHost` means that no member has started the kind, that no member has the required role,
    ///   or that this node is not in a cluster. With [`via`](Self::via), the same applies to the
    ///   named host.
    /// - `NoHome`, or `MailboxGone` on a client, means that the ask timed out while the entity was
    ///   moving or its node was lost. The ask was not handled.
    /// - `SelfAsk` means that an entity has asked itself, which would deadlock. The ask fails
    ///   immediately, and is not handled.
    pub async fn ask<M, R>(&self, message: &M, wait: Duration) -> Result<R, RouteAskError>
    where
        M: RemoteMessage,
        R: RemoteMessage,
    {
        self.ask_message(message, wait).await
    }

    async fn changed(&self) {
        if let Some(router) = &self.router {
            router.changes.subscribe().changed().await.ok();
        }
    }

    fn current_route(&self) -> Option<Arc<RemoteRef>> {
        let routes = self.router.as_ref()?.routes.read();
        let owner = self.host_in(&routes).filter(|owner| !owner.is_unreachable())?;
        Some(self.route_to(owner))
    }

    fn route_to(&self, owner: &Arc<HostRoute>) -> Arc<RemoteRef> {
        let mut cached = self.cached_route.lock();
        if let Some(cached) = cached.as_ref().filter(|cached| Arc::ptr_eq(&cached.host, owner)) {
            return Arc::clone(&cached.remote);
        }
        let route = owner.remote.clone().with_key(Arc::clone(&self.key));
        let route = Arc::new(self.with_sender(route));
        *cached = Some(KeyRoute { host: Arc::clone(owner), remote: Arc::clone(&route) });
        route
    }

    fn with_sender(&self, route: RemoteRef) -> RemoteRef {
        match &self.sender {
            Some(sender) => route.sent_by_local(Arc::clone(sender)),
            None => route.without_sender(),
        }
    }

    pub(super) fn known_router(&self) -> Result<&Arc<Router>, RouteError> {
        check_key(&self.key)?;
        self.router.as_ref().ok_or_else(|| self.no_host())
    }

    fn mark_wanted(&self) {
        if let Some(router) = &self.router {
            router.is_wanted.store(true, Ordering::Relaxed);
        }
    }

    #[cold]
    fn no_host(&self) -> RouteError {
        if self.core.tasks.closing.is_cancelled() {
            TellError::Stopped.into()
        } else if let Some(why) = FirstContact::missing(&self.core) {
            RouteError::NoContact { why }
        } else {
            self.mark_wanted();
            RouteError::NoHost { kind: self.name.to_string() }
        }
    }
}

impl Clone for EntityRef {
    fn clone(&self) -> Self {
        Self {
            core: Arc::clone(&self.core),
            router: self.router.clone(),
            name: Arc::clone(&self.name),
            key: Arc::clone(&self.key),
            sender: self.sender.clone(),
            repeats_lost_asks: self.repeats_lost_asks,
            is_for_reads: self.is_for_reads,
            via: self.via.clone(),
            cached_route: Mutex::new(self.cached_route.lock().clone()),
        }
    }
}

debug_by!(EntityRef, |entity| kind: entity.name, key: entity.key);

/// How often a waiting sender checks the link to the owner and the pending queue. Neither of the
/// two signals that the entity is reachable again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before an ask is retried, unless a change of owners is signalled earlier.
pub(crate) const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The maximum delay between two attempts of a client's ask.
pub(crate) const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
