//! The node runtime: `Node` and the handles through which applications use a node.
//!
//! A node is a running endpoint that owns tasks and queues. This module is in layer 4, and drives
//! the state machines of the lower layers. Every task that this module spawns ends when its node
//! stops.

pub(crate) mod actor;
pub(crate) mod admission;
pub(crate) mod ask;
pub(crate) mod builder;
pub(crate) mod clock;
pub mod cluster;
pub(crate) mod core;
pub(crate) mod diagnostics;
mod error;
pub(crate) mod fd_limit;
pub(crate) mod gate;
pub(crate) mod hooks;
pub(crate) mod inbound;
pub(crate) mod lineage;
mod link;
mod load_shedder;
pub(crate) mod losses;
pub(crate) mod mailbox;
pub(crate) mod observers;
pub(crate) mod outbox;
pub(crate) mod peer;
mod reach;
mod remote_ref;
mod restarting;
pub(crate) mod schedule;
mod secrets;
mod serve;
mod shutdown;
#[cfg(feature = "signal")]
mod signals;
mod startup;
pub(crate) mod stateful;
mod stats;
mod tasks;
mod type_map;
mod typed_path;
mod typed_ref;
mod unique_name;
mod untyped;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

#[cfg(feature = "entities")]
pub use self::actor::EntityId;
#[doc(hidden)]
pub use self::actor::{Accepts, LaterRow, Responder, SameReply};
pub use self::actor::{
    Actor, ActorBuilder, ActorFn, Call, Context, EffectError, EntityProtocol, Fallible,
    HandlesLocal, HasState, LocalActor, Outcome, Protocol, Reply, ReplyError, Restarting, Served,
    ServedBy, Streams, TryActor,
};
pub use self::ask::unanswered::UnansweredAsks;
pub use self::builder::{NodeBuilder, SettingError, StartError, VariableError};
pub use self::cluster::Cluster;
pub use self::cluster::seeds::SeedError;
pub use self::error::{AskError, ResolveError, TellError};
pub use self::hooks::ActorEnd;
pub use self::load_shedder::LoadShedder;
pub use self::mailbox::access::Peers;
pub use self::mailbox::bounded::{Inbox, MailboxSender, bounded};
pub use self::mailbox::directory::{Directory, RegisterError};
pub(crate) use self::mailbox::received::Received;
pub use self::mailbox::sink::{DeliverError, GossipSink, InboundTell, RemoteMessageSink};
pub use self::mailbox::{Delivery, Envelope, Mailbox, Refused, Room, WhenFull};
pub use self::observers::{DeadLetterStream, EventStream, Observed, RoundTrips};
pub use self::outbox::Queued;
pub use self::peer::reply_to::ReplyTo;
pub use self::remote_ref::RemoteRef;
pub use self::serve::{ServeBuilder, TypedActor};
pub use self::shutdown::ShutdownReport;
pub use self::stateful::StatefulFn;
pub use self::stats::{AssociationSnapshot, Stats};
pub use self::typed_path::TypedPath;
pub use self::typed_ref::{Handles, TypedRef};
pub use self::untyped::Encoded;
#[cfg(feature = "otel")]
pub use crate::trace::TraceParent;

#[cfg(feature = "admin")]
pub(crate) use self::inbound::{MAX_FRAME_OVERHEAD, reassembly::Reassembly};

use crate::address::{Address, Endpoint, UniqueAddress};
use crate::association::quarantine::FenceCause;
use crate::codec::{CodecRegistry, RemoteMessage};
use crate::node::core::Core;
use crate::node::mailbox::received;
use crate::node::mailbox::route::{Acceptor, acceptor};
use crate::node::peer::input::Input;
use crate::node::shutdown::Shutdown;
use crate::node::startup::PendingStartup;
use crate::node::stateful::Stateful;
use crate::path::{ActorPath, IntoActorPath, PathError};

/// A running tellwire node: hosts actors, connects to peers, and can be a member of a cluster.
///
/// Most programs start a single node with [`Node::builder`]. Use [`spawn`](Self::spawn) to start an
/// actor at a path, [`resolve`](Self::resolve) to get a [`RemoteRef`] to an actor on any node, and
/// [`cluster`](Self::cluster) to observe membership. Connections are opened on first use and
/// reestablished automatically.
///
/// `Node` is a handle and is cheap to clone. Dropping the last clone aborts all of the node's tasks
/// and closes its sockets; call [`shutdown`](Self::shutdown) to stop gracefully. An actor that
/// holds a clone keeps the node alive, so prefer a [`WeakNode`] inside actors.
///
/// # Failures
///
/// The failure of a peer or an actor does not stop the node. An ask that gets no reply returns an
/// [`AskError`], and a queued tell that cannot be delivered becomes a [dead
/// letter](Self::dead_letters). Link failures are published as [`events`](Self::events). A node
/// that its cluster has downed acts as configured by [`WhenDowned`](crate::settings::WhenDowned).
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
///     let server = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
///     server.spawn("/user/double", async |n: u64, cx: &mut Context| cx.reply(&(2 * n)))?;
///
///     let client = Node::builder("Shop").client().start().await?;
///     let double = client.resolve(server.path("/user/double")?)?;
///     let reply: u64 = double.ask(&21_u64, Duration::from_secs(30)).await?;
///     assert_eq!(reply, 42);
///
///     client.shutdown(Duration::from_secs(5)).await;
///     server.shutdown(Duration::from_secs(5)).await;
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Node {
    inner: Arc<NodeInner>,
}

/// A handle to a node that does not keep the node alive.
///
/// Use a weak handle in values that the node owns, such as services, to avoid a reference cycle.
#[derive(Debug, Clone)]
pub struct WeakNode(Weak<NodeInner>);

/// The state shared by all `Node` handles. Stops the node when the last handle is dropped.
struct NodeInner {
    core: Arc<Core>,
    cluster: Cluster,
    /// The components to start when the node opens. `None` once the node has opened or begun to
    /// shut down.
    startup: Mutex<Option<PendingStartup>>,
}

/// A builder that collects the message types and mailboxes for a path.
#[must_use = "nothing is registered until `register` is called"]
pub struct Registration {
    core: Arc<Core>,
    path: Result<ActorPath, RegisterError>,
    acceptors: Vec<Box<dyn Acceptor>>,
    when_full: WhenFull,
    allowed_peers: Option<Peers>,
}

/// The error returned when a gossip PDU cannot be sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GossipError {
    /// The peer's address cannot be used, or the node has stopped.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// The control lane to the peer is full. Retry in the next gossip round.
    #[error("the control lane to the peer is full")]
    Full,
    /// The PDU is larger than `limit` bytes.
    #[error("gossip message of {size} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The size of the PDU in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The destination is this node's own address.
    #[error("cannot send gossip to this node's own address")]
    Own,
}

debug_in_words!(GossipError);

impl Node {
    /// Returns a builder for a node of the actor system `system`.
    ///
    /// Nodes communicate only with nodes of the same system.
    pub fn builder(system: impl Into<String>) -> NodeBuilder {
        NodeBuilder::new(system.into())
    }

    fn new(core: Arc<Core>, cluster: Cluster, startup: PendingStartup) -> Self {
        Self { inner: Arc::new(NodeInner { core, cluster, startup: Mutex::new(Some(startup)) }) }
    }

    /// Returns a handle that does not keep the node alive.
    #[must_use]
    pub fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.inner))
    }

    /// Returns this node's instance of the custom service `S`, calling `init` to create the
    /// instance on first use.
    ///
    /// A node stores a single value of each type, which all callers share. The value lives as long
    /// as the node, so the value must hold a [`WeakNode`] instead of a `Node`. `init` must not
    /// request the same type. See `examples/service.rs` for a complete service.
    ///
    /// ```standalone_crate
    /// # use std::sync::{Arc, Mutex};
    /// # use tellwire::Node;
    /// #[derive(Default)]
    /// struct Visits(Mutex<u64>);
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
    /// let visits: Arc<Visits> = node.service(|_node| Visits::default());
    /// *visits.0.lock().unwrap() += 1;
    /// assert_eq!(*node.service(|_| Visits::default()).0.lock().unwrap(), 1);
    /// # Ok(()) }
    /// ```
    pub fn service<S: Send + Sync + 'static>(&self, init: impl FnOnce(&Self) -> S) -> Arc<S> {
        self.core().slots.get_or_init(|| Arc::new(init(self)))
    }

    /// Starts accepting peers and joins the cluster through the seeds, if the node was started
    /// [closed](NodeBuilder::closed).
    ///
    /// Has no effect if the node is already open.
    pub fn open(&self) {
        let startup = self.inner.startup.lock().take();
        if let Some(startup) = startup {
            startup.run(self.core(), &self.inner.cluster);
        }
    }

    /// Returns whether the node has opened. Also returns `true` once a shutdown has begun.
    #[cfg(feature = "admin")]
    pub(crate) fn is_open(&self) -> bool {
        self.inner.startup.lock().is_none()
    }

    /// Returns the address at which peers reach this node.
    #[must_use]
    pub fn address(&self) -> Address {
        self.core().address().clone()
    }

    /// Returns the node's address together with the UID of the current incarnation.
    #[must_use]
    pub fn unique_address(&self) -> UniqueAddress {
        self.core().local()
    }

    /// Returns the endpoint on which the node listens, including a port assigned by the operating
    /// system.
    ///
    /// Peers dial a different endpoint if a different endpoint is
    /// [advertised](NodeBuilder::advertise).
    #[must_use]
    pub fn listens_on(&self) -> Endpoint {
        let first = self.core().bound.first().cloned();
        first.unwrap_or_else(|| self.core().address().endpoint())
    }

    /// Returns the [additional endpoints](NodeBuilder::also_listen) on which the node listens.
    #[must_use]
    pub fn also_listens_on(&self) -> Vec<Endpoint> {
        self.core().bound.iter().skip(1).cloned().collect()
    }

    /// Returns the codecs that this node accepts.
    #[must_use]
    pub fn registry(&self) -> &CodecRegistry {
        &self.core().registry
    }

    /// Returns the full path for a local path. The full path includes this node's address, and can
    /// be sent to other nodes.
    ///
    /// # Errors
    ///
    /// Returns [`PathError`] if the path is malformed.
    pub fn path(&self, local: impl IntoActorPath) -> Result<ActorPath, PathError> {
        local.into_actor_path()?.at(self.core().address())
    }

    /// Returns a reference to the actor at `path`. A path without an address refers to this node.
    ///
    /// This method does not open a connection.
    ///
    /// # Errors
    ///
    /// Returns [`ResolveError`] if the path is invalid or cannot be used, or if the node has
    /// stopped.
    pub fn resolve(&self, path: impl IntoActorPath) -> Result<RemoteRef, ResolveError> {
        let (path, peer) = self.core().locate(path.into_actor_path()?)?;
        Ok(RemoteRef::new(Arc::clone(self.core()), peer, path))
    }

    /// Returns a typed reference to the actor at `path`. The reference sends only the messages that
    /// actors of type `A` [accept](Handles).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`resolve`](Self::resolve).
    pub fn resolve_typed<A>(&self, path: impl IntoActorPath) -> Result<TypedRef<A>, ResolveError> {
        self.resolve(path).map(TypedRef::new)
    }

    /// Registers a mailbox for a single message type at a local path, and returns the full path.
    ///
    /// A full mailbox applies backpressure to its senders. Use [`registration`](Self::registration)
    /// to choose another policy.
    ///
    /// # Errors
    ///
    /// Returns `RegisterError` if the path is malformed, not local or already registered, or if the
    /// node has stopped or has replaced its directory with a sink. No registration is changed.
    pub fn register<M, B>(
        &self,
        path: impl IntoActorPath,
        mailbox: B,
    ) -> Result<ActorPath, RegisterError>
    where
        M: RemoteMessage,
        B: Mailbox<M>,
    {
        self.registration(path).accept::<M, B>(mailbox).register()
    }

    /// Returns a builder for registering a path that accepts several message types.
    pub fn registration(&self, path: impl IntoActorPath) -> Registration {
        let core = Arc::clone(self.core());
        let path = self.local_path(path);
        let when_full = WhenFull::default();
        let allowed_peers = None;
        Registration { core, path, acceptors: Vec::new(), when_full, allowed_peers }
    }

    /// Removes the registration at a local path, and returns whether the path was registered.
    ///
    /// The node drops its reference to the mailbox, so a channel closes, and an actor stops after
    /// handling the messages in its mailbox. Later tells become dead letters, as do tells that are
    /// waiting because the mailbox is full.
    ///
    /// # Errors
    ///
    /// Returns [`RegisterError`] if the path is malformed or belongs to another node.
    pub fn unregister(&self, path: impl IntoActorPath) -> Result<bool, RegisterError> {
        let path = self.local_path(path)?;
        Ok(self.core().unregister(path.local()))
    }

    /// Starts an actor that handles a single message type at a local path.
    ///
    /// Tells that arrived for the path before this call have become dead letters. If an actor must
    /// not miss any message, pass the actor to the [builder](NodeBuilder::spawn) instead.
    ///
    /// The compiler rejects an async closure that captures variables, with an error such as "does
    /// not implement `FnMut` because it captures state" or "does not live long enough". Use
    /// [`spawn_with`](Self::spawn_with) for an actor that needs state.
    ///
    /// # Errors
    ///
    /// Returns `RegisterError` if the path cannot be registered. The actor is not started.
    pub fn spawn<M, A>(
        &self,
        path: impl IntoActorPath,
        actor: A,
    ) -> Result<LocalActor, RegisterError>
    where
        M: RemoteMessage,
        A: Actor<M>,
    {
        self.actor::<M, A>(path, actor).accept::<M>().spawn()
    }

    /// Starts a stateful actor at a local path.
    ///
    /// The closure `handler` is called for each message, with the state as the first argument.
    ///
    /// ```standalone_crate
    /// # use tellwire::{Node, node::Context};
    /// # #[derive(serde::Serialize, serde::Deserialize)] struct Add(u64);
    /// # #[derive(serde::Serialize, serde::Deserialize)] struct Sum(u64);
    /// # tellwire::remote_messages! {
    /// #     table SUMS, codec = tellwire::codec::Bincode;
    /// #     "a.v1.Add" => Add, "a.v1.Sum" => Sum
    /// # }
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Sums").listen("tcp://127.0.0.1:0").start().await?;
    /// node.spawn_with("/user/sum", 0, async |sum: &mut u64, Add(number): Add, cx: &mut Context| {
    ///     *sum += number;
    ///     cx.reply(&Sum(*sum))
    /// })?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns `RegisterError` if the path cannot be registered. The actor is not started.
    pub fn spawn_with<S, M, F>(
        &self,
        path: impl IntoActorPath,
        state: S,
        handler: F,
    ) -> Result<LocalActor, RegisterError>
    where
        S: Send + 'static,
        M: RemoteMessage,
        F: for<'a> StatefulFn<'a, S, M> + Send + 'static,
    {
        self.spawn::<M, _>(path, Stateful { state, handler })
    }

    /// Returns a builder for an actor that accepts several message types. Each message is converted
    /// to the type `T` that the actor handles.
    pub fn actor<T, A>(&self, path: impl IntoActorPath, actor: A) -> ActorBuilder<T, A>
    where
        T: Send + 'static,
        A: Actor<T>,
    {
        ActorBuilder::new(Arc::clone(self.core()), self.local_path(path), actor)
    }

    /// Returns the directory of local actors.
    #[must_use]
    pub fn directory(&self) -> &Directory {
        &self.core().directory
    }

    /// Sends a gossip PDU to a peer.
    ///
    /// The PDU uses the same association as tells, but is sent ahead of queued tells.
    ///
    /// # Errors
    ///
    /// Returns `GossipError` if the PDU is too large, the control lane is full, or `to` is unusable
    /// or is this node's address. The PDU is not sent.
    pub fn gossip(&self, to: &Address, pdu: &[u8]) -> Result<(), GossipError> {
        let limit = self.core().settings.outbox.max_control_bytes;
        if pdu.len() > limit {
            return Err(GossipError::TooLarge { size: pdu.len(), limit });
        }
        let peer = self.core().peer(to)?;
        if peer.inputs.is_none() {
            return Err(GossipError::Own);
        }
        peer.outbox.offer_gossip(pdu).map_err(|error| match error {
            outbox::OfferError::Full
            | outbox::OfferError::Unframeable
            | outbox::OfferError::TooManyFormats
            | outbox::OfferError::TooLarge { .. } => GossipError::Full,
            outbox::OfferError::Closed => GossipError::Resolve(ResolveError::Stopped),
        })
    }

    /// Subscribes to dead letters. The stream yields the dead letters that occur after this call.
    #[must_use]
    pub fn dead_letters(&self) -> DeadLetterStream {
        self.core().observers.dead_letters()
    }

    /// Subscribes to events about the node's links. The stream yields the events that occur after
    /// this call.
    #[must_use]
    pub fn events(&self) -> EventStream {
        self.core().observers.events()
    }

    /// Returns a snapshot of the node's metrics, such as the number of messages sent and received.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats::collect(self.core(), &self.inner.cluster)
    }

    /// Returns a snapshot of the association with each peer.
    ///
    /// A peer that is not a member, and to which no reference exists, disappears from the list
    /// after ten minutes without a link. A client disappears after five seconds.
    #[must_use]
    pub fn associations(&self) -> Vec<AssociationSnapshot> {
        self.core().peers.remote().iter().map(|peer| AssociationSnapshot::from_peer(peer)).collect()
    }

    /// Quarantines an incarnation of a peer, refusing all further contact.
    ///
    /// The link to the incarnation is closed, queued messages become dead letters with
    /// [`Reason::Quarantined`](crate::event::Reason), and new connections from the incarnation are
    /// refused. A later incarnation at the same address is accepted. The node remembers the latest
    /// 16 quarantined incarnations for each address, and the quarantines of up to 16,384 addresses
    /// that are no longer in use.
    ///
    /// # Errors
    ///
    /// Returns `ResolveError` if the address is unusable or is this node's address, or if the node
    /// has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the quarantine takes effect either
    /// fully or not at all.
    pub async fn quarantine(&self, node: &UniqueAddress) -> Result<(), ResolveError> {
        let peer = self.core().peer(node.address())?;
        let Some(inputs) = &peer.inputs else { return Err(ResolveError::Own) };
        let (done, completion) = oneshot::channel();
        let sent = inputs
            .send(Input::Quarantine { uid: node.uid(), cause: FenceCause::Final, done })
            .await;
        sent.map_err(|_| ResolveError::Stopped)?;
        // Completion is signaled by dropping the sender, so an error is the expected result.
        drop(completion.await);
        Ok(())
    }

    /// Returns a handle for observing, joining and leaving the node's cluster.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        self.inner.cluster.clone()
    }

    /// Shuts the node down gracefully. The shutdown affects every clone of this handle.
    ///
    /// 1. The node hands off data that only this node holds, and announces to the cluster's members
    ///    that the node is leaving.
    /// 2. The node stops accepting messages from peers, and notifies the peers. Actors finish their
    ///    queued messages, and asks receive their replies. A [singleton](crate::service::singleton)
    ///    also receives the messages that peers sent earlier.
    /// 3. The node leaves the cluster, flushes its outboxes, sends a goodbye to each peer, and
    ///    stops all tasks and sockets.
    ///
    /// Each step is limited so that the shutdown completes within `deadline`. Messages that are
    /// still unhandled or unsent by then are counted in the report and become dead letters, and
    /// senders are told which messages were not handled. For a custom mailbox, the node relies on
    /// [`Mailbox::is_idle`]. By default, the task behind a custom mailbox has until the last ask is
    /// answered.
    ///
    /// This method does not exit the process. If `spawn_blocking` threads may still be blocked when
    /// `main` returns, exit with `run_until_signal` or `std::process::exit`, because tokio's
    /// runtime waits for those threads indefinitely.
    ///
    /// An actor may call this method.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped after the shutdown has started, the
    /// shutdown continues in the background.
    pub async fn shutdown(&self, deadline: Duration) -> ShutdownReport {
        // Prevent a node that never opened from joining a cluster later.
        drop(self.inner.startup.lock().take());
        let core = Arc::clone(self.core());
        let cluster = self.cluster();
        if let Some(report) = shutdown::last_report(&core) {
            return report;
        }
        let deadline = deadline.min(shutdown::MAX_DEADLINE);
        let shutdown = Shutdown::new(&core, deadline);
        let (done, report) = oneshot::channel();
        // Run in a detached task, because the shutdown stops all actors, which may include the
        // caller.
        self.core().tasks.spawn_detached(async move {
            shutdown.send_first_tells(&core).await;
            // Hand off first, because the cluster removes a leaving node as soon as any member
            // cannot reach the node.
            if cluster.view().borrow().is_in_good_standing() {
                cluster.while_in_cluster(shutdown.hand_over(&core)).await;
            }
            let leave_timeout = core.settings.cluster.leave_timeout.min(shutdown.time_to_leave());
            let leave_deadline = shutdown.leave_deadline();
            let services = core.directory.services();
            let work = async {
                if cluster.members().len() > 1 {
                    let now = tokio::time::Instant::now();
                    core.wait_for_clients_to_reroute(now, shutdown.time_to_leave() / 4).await;
                }
                shutdown.finish_work(&core).await;
                cluster
                    .while_in_cluster(
                        services.run_leave_hooks(leave_timeout / 4, Some(leave_deadline)),
                    )
                    .await;
            };
            let has_left = cluster.leave_after(work, leave_timeout, leave_deadline).await;
            drop(done.send(shutdown.run(&core, has_left).await));
        });
        report.await.unwrap_or_default()
    }

    /// Returns the node's settings.
    #[cfg(feature = "testkit")]
    pub(crate) fn settings(&self) -> &crate::settings::Settings {
        &self.core().settings
    }

    /// Makes all handles to this node fail, after its simulated process has been killed.
    #[cfg(feature = "simulation")]
    pub(crate) fn close_after_kill(&self) {
        shutdown::begin(self.core(), false);
    }

    fn local_path(&self, path: impl IntoActorPath) -> Result<ActorPath, RegisterError> {
        let path = path.into_actor_path()?;
        if path.address().is_some_and(|address| address != self.core().address()) {
            return Err(RegisterError::NotLocal { path });
        }
        Ok(path.at(self.core().address())?)
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.inner.core
    }
}

impl WeakNode {
    /// Returns a strong handle, or `None` if all `Node` handles have been dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(|inner| Node { inner })
    }
}

impl Registration {
    /// Adds a mailbox for the message type `M`.
    pub fn accept<M, B>(mut self, mailbox: B) -> Self
    where
        M: RemoteMessage,
        B: Mailbox<M>,
    {
        self.acceptors.push(acceptor::<M>(Arc::new(mailbox)));
        self
    }

    /// Adds a mailbox that receives messages with any of `wire_names` in encoded form.
    pub(crate) fn accept_encoded<N, B>(
        mut self,
        wire_names: impl IntoIterator<Item = N>,
        mailbox: B,
    ) -> Self
    where
        N: Into<String>,
        B: Mailbox<Received>,
    {
        let wire_names = wire_names.into_iter().map(Into::into).collect();
        self.acceptors.push(received::acceptor(wire_names, Arc::new(mailbox)));
        self
    }

    /// Sets the overflow policy for the path's mailboxes.
    pub fn when_full(mut self, when_full: WhenFull) -> Self {
        self.when_full = when_full;
        self
    }

    /// Accepts messages only from `peers`. Actors on this node can always send to the path.
    pub fn only_from(mut self, peers: Peers) -> Self {
        self.allowed_peers = Some(peers);
        self
    }

    /// Registers the path, and returns the full path including the node's address.
    ///
    /// # Errors
    ///
    /// Returns `RegisterError` if the path is malformed, not local or already registered, if no
    /// message type is accepted, or if the node has stopped or has replaced its directory with a
    /// sink. No registration is changed.
    pub fn register(self) -> Result<ActorPath, RegisterError> {
        let path = self.path?;
        self.core.register(&path, self.acceptors, self.when_full, self.allowed_peers)?;
        Ok(path)
    }
}

impl Drop for NodeInner {
    fn drop(&mut self) {
        self.core.tasks.closing.cancel();
        self.core.tasks.interrupt();
        self.core.tasks.cancel.cancel();
        // Break reference cycles: a mailbox may hold an actor reference, which holds the core,
        // which holds the mailbox.
        self.core.unregister_all();
        self.core.slots.clear();
    }
}

debug_by!(Node, |node| node.core().local().to_string());

impl fmt::Debug for NodeInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.core.local(), f)
    }
}

debug_by!(Registration, |registration| accepts: registration.acceptors.len());
