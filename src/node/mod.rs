//! A node, one running endpoint: it owns tasks, queues and handles, and is all that a user talks
//! to.
//!
//! Floor 4: the shell around the machines of the floors below. Apart from the test kit, tasks are
//! spawned nowhere else; each one ends when its node does.

pub(crate) mod actor;
mod ask;
pub(crate) mod builder;
pub(crate) mod clock;
pub mod cluster;
pub(crate) mod core;
pub(crate) mod diagnostics;
pub(crate) mod door;
mod error;
mod inbound;
mod link;
pub(crate) mod losses;
pub(crate) mod mailbox;
pub(crate) mod observers;
pub(crate) mod open_files;
mod opening;
mod outbox;
pub(crate) mod peer;
mod remote_ref;
mod schedule;
pub(crate) mod seats;
mod shutdown;
#[cfg(feature = "signal")]
mod signals;
mod slots;
pub(crate) mod stateful;
mod stats;
mod tasks;
mod typed_ref;
mod untyped;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

#[cfg(feature = "entities")]
pub use self::actor::Entity;
pub use self::actor::{Actor, ActorBuilder, ActorFn, Context, LocalActor, Outcome, ReplyError};
pub use self::ask::unanswered::UnansweredAsks;
pub use self::builder::{NodeBuilder, SettingError, StartError, VariableError};
pub use self::cluster::Cluster;
pub use self::cluster::seeds::SeedError;
pub use self::door::ActorEnd;
pub use self::error::{AskError, ResolveError, TellError};
pub use self::mailbox::bounded::{Inbox, MailboxSender, bounded};
pub use self::mailbox::directory::{Directory, RegisterError};
pub use self::mailbox::peers::Peers;
pub use self::mailbox::received::Received;
pub use self::mailbox::sink::{DeliverError, GossipSink, InboundTell, RemoteMessageSink};
pub use self::mailbox::{Delivery, Envelope, Mailbox, Refused, Room, WhenFull};
pub use self::observers::{DeadLetterStream, EventStream, Observed, RoundTrips};
pub use self::outbox::Queued;
pub use self::peer::reply_to::ReplyTo;
pub use self::remote_ref::RemoteRef;
pub use self::shutdown::ShutdownReport;
pub use self::stateful::StatefulFn;
pub use self::stats::{AssociationSnapshot, Stats};
pub use self::typed_ref::{Takes, TypedRef};
pub use self::untyped::Encoded;
#[cfg(feature = "otel")]
pub use crate::trace::TraceParent;

#[cfg(feature = "admin")]
pub(crate) use self::inbound::{HEADER_ROOM, reassembly::Reassembly};

use crate::address::{Address, Endpoint, UniqueAddress};
use crate::association::quarantine::FenceCause;
use crate::codec::{CodecRegistry, RemoteMessage};
use crate::node::core::Core;
use crate::node::mailbox::received;
use crate::node::mailbox::route::{Acceptor, acceptor};
use crate::node::opening::Opening;
use crate::node::peer::input::Input;
use crate::node::shutdown::Shutdown;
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
    owner: Arc<Owner>,
}

/// A handle that does not keep its node alive: for what the node itself holds, such as a service.
#[derive(Debug, Clone)]
pub struct WeakNode(Weak<Owner>);

/// Ends the node when the last handle is dropped.
struct Owner {
    core: Arc<Core>,
    cluster: Cluster,
    /// What begins when the node opens.
    opening: Mutex<Option<Opening>>,
}

/// Gathers the message types and mailboxes of one path.
#[must_use = "nothing is registered before `register`"]
pub struct Registration {
    core: Arc<Core>,
    path: Result<ActorPath, RegisterError>,
    acceptors: Vec<Box<dyn Acceptor>>,
    when_full: WhenFull,
    from: Option<Peers>,
}

/// Why gossip was not sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GossipError {
    /// The peer cannot be talked to.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// The control lane to the peer is full; the next round will do.
    #[error("the control lane to the peer is full")]
    Full,
    /// The PDU is larger than `limit` bytes; the caller's fault.
    #[error("gossip of {size} bytes is larger than {limit}")]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The bound in bytes.
        limit: usize,
    },
    /// Gossip to this node itself makes no sense; the caller's fault.
    #[error("gossip to this node itself")]
    Own,
}

debug_in_words!(GossipError);

impl Node {
    /// Begins a node of the actor system `system`; nodes of different systems do not talk to each
    /// other.
    pub fn builder(system: impl Into<String>) -> NodeBuilder {
        NodeBuilder::new(system.into())
    }

    fn new(core: Arc<Core>, cluster: Cluster, opening: Opening) -> Self {
        Self { owner: Arc::new(Owner { core, cluster, opening: Mutex::new(Some(opening)) }) }
    }

    /// Returns a handle that does not keep the node alive.
    #[must_use]
    pub fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.owner))
    }

    /// Returns what a service of yours keeps for this node, which is begun at the first call: one
    /// value of each type, whoever asks.
    ///
    /// It lives as long as the node; so it must not hold the node itself, but a [`WeakNode`], and
    /// `begin` must not ask for the same type. `examples/service.rs` is such a service.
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
    pub fn service<S: Send + Sync + 'static>(&self, begin: impl FnOnce(&Self) -> S) -> Arc<S> {
        self.core().slots.get_or(|| Arc::new(begin(self)))
    }

    /// Lets peers in, and joins the cluster of its seeds, if the node was started
    /// [closed](NodeBuilder::closed); one that is open stays so.
    pub fn open(&self) {
        let opening = self.owner.opening.lock().take();
        if let Some(opening) = opening {
            opening.run(self.core(), &self.owner.cluster);
        }
    }

    /// Returns whether peers are let in, or were before the node began to stop.
    #[cfg(feature = "admin")]
    pub(crate) fn is_open(&self) -> bool {
        self.owner.opening.lock().is_none()
    }

    /// Returns the address that peers reach this node at.
    #[must_use]
    pub fn address(&self) -> Address {
        self.core().address().clone()
    }

    /// Returns the address and this incarnation's uid.
    #[must_use]
    pub fn unique_address(&self) -> UniqueAddress {
        self.core().local()
    }

    /// Returns the endpoint that it listens on, with the port that the system chose: not what peers
    /// dial, if something else is [advertised](NodeBuilder::advertise).
    #[must_use]
    pub fn listens_on(&self) -> Endpoint {
        let first = self.core().bound.first().cloned();
        first.unwrap_or_else(|| self.core().address().endpoint())
    }

    /// Returns the [further endpoints](NodeBuilder::also_listen) that it listens on.
    #[must_use]
    pub fn also_listens_on(&self) -> Vec<Endpoint> {
        self.core().bound.iter().skip(1).cloned().collect()
    }

    /// Returns the codecs that this node accepts.
    #[must_use]
    pub fn registry(&self) -> &CodecRegistry {
        &self.core().registry
    }

    /// Returns the whole path of a local one, to be sent to others.
    ///
    /// # Errors
    /// [`PathError`] if it breaks the grammar.
    pub fn path(&self, local: impl IntoActorPath) -> Result<ActorPath, PathError> {
        local.into_actor_path()?.at(self.core().address())
    }

    /// Returns the handle to the actor at a path; a path without an address is on this node.
    /// Nothing is dialled yet.
    ///
    /// # Errors
    /// [`ResolveError`] says what is wrong with the path, or that the node has stopped.
    pub fn resolve(&self, path: impl IntoActorPath) -> Result<RemoteRef, ResolveError> {
        let (path, peer) = self.core().locate(path.into_actor_path()?)?;
        Ok(RemoteRef::new(Arc::clone(self.core()), peer, path))
    }

    /// The same with a handle that knows what actors of kind `A` [take](Takes).
    ///
    /// # Errors
    /// As for [`resolve`](Self::resolve).
    pub fn resolve_typed<A>(&self, path: impl IntoActorPath) -> Result<TypedRef<A>, ResolveError> {
        self.resolve(path).map(TypedRef::new)
    }

    /// Registers a mailbox for messages of one type at a local path, and gives the whole path.
    ///
    /// A full mailbox holds its senders back; a [`registration`](Self::registration) may choose
    /// otherwise.
    ///
    /// # Errors
    /// [`RegisterError`]: nothing was changed.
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

    /// Begins the registration of a path that takes several message types.
    pub fn registration(&self, path: impl IntoActorPath) -> Registration {
        let (core, path) = (Arc::clone(self.core()), self.own_path(path));
        let (when_full, from) = (WhenFull::default(), None);
        Registration { core, path, acceptors: Vec::new(), when_full, from }
    }

    /// Ends the registration at a local path; tells whether there was one. Later tells become dead
    /// letters.
    ///
    /// The node lets go of the mailbox: a channel ends, and an actor stops after what its mailbox
    /// has. Tells that wait because a mailbox is full become dead letters too.
    ///
    /// # Errors
    /// [`RegisterError`] if the path breaks the grammar or is on another node.
    pub fn unregister(&self, path: impl IntoActorPath) -> Result<bool, RegisterError> {
        let path = self.own_path(path)?;
        Ok(self.core().unregister(path.local()))
    }

    /// Starts an actor that handles messages of one type at a local path.
    ///
    /// It begins with what peers send from now on. Tells that they sent before are dead letters, so
    /// give actors that must not miss any to the [builder](NodeBuilder::spawn).
    ///
    /// An async closure that captures something is refused by the compiler, which says that it
    /// "does not implement `FnMut` because it captures state", or that this "does not live long
    /// enough": that is what [`spawn_with`](Self::spawn_with) is for.
    ///
    /// # Errors
    /// [`RegisterError`]: nothing was started.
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

    /// Starts an actor that keeps a state at a local path: each message is handled by the closure,
    /// with the state as its first argument.
    ///
    /// ```standalone_crate
    /// # use tellwire::{Node, node::Context};
    /// # #[derive(serde::Serialize, serde::Deserialize)] struct Add(u64);
    /// # #[derive(serde::Serialize, serde::Deserialize)] struct Sum(u64);
    /// # tellwire::remote_messages! { table SUMS, codec = tellwire::codec::Bincode; "a.v1.Add" => Add, "a.v1.Sum" => Sum }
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
    /// [`RegisterError`]: nothing was started.
    pub fn spawn_with<S, M, F>(
        &self,
        path: impl IntoActorPath,
        state: S,
        handle: F,
    ) -> Result<LocalActor, RegisterError>
    where
        S: Send + 'static,
        M: RemoteMessage,
        F: for<'a> StatefulFn<'a, S, M> + Send + 'static,
    {
        self.spawn::<M, _>(path, Stateful { state, handle })
    }

    /// Begins an actor that takes several message types, each of which converts into its one type
    /// `T`.
    pub fn actor<T, A>(&self, path: impl IntoActorPath, actor: A) -> ActorBuilder<T, A>
    where
        T: Send + 'static,
        A: Actor<T>,
    {
        ActorBuilder::new(Arc::clone(self.core()), self.own_path(path), actor)
    }

    /// Returns the table of local actors.
    #[must_use]
    pub fn directory(&self) -> &Directory {
        &self.core().directory
    }

    /// Sends a gossip PDU to a peer, on the association that its tells use, ahead of them.
    ///
    /// # Errors
    /// [`GossipError`]: nothing was sent.
    pub fn gossip(&self, to: &Address, pdu: &[u8]) -> Result<(), GossipError> {
        let limit = self.core().settings.outbox.max_control_bytes;
        if pdu.len() > limit {
            return Err(GossipError::TooLarge { size: pdu.len(), limit });
        }
        let peer = self.core().peer(to)?;
        if peer.inputs.is_none() {
            return Err(GossipError::Own);
        }
        peer.outbox.offer_gossip(pdu).map_err(|refused| match refused {
            outbox::OfferError::Full
            | outbox::OfferError::Unframeable
            | outbox::OfferError::TooLarge { .. } => GossipError::Full,
            outbox::OfferError::Closed => GossipError::Resolve(ResolveError::Stopped),
        })
    }

    /// Subscribes to the dead letters from now on.
    #[must_use]
    pub fn dead_letters(&self) -> DeadLetterStream {
        self.core().observers.dead_letters()
    }

    /// Subscribes to what happens to the links from now on.
    #[must_use]
    pub fn events(&self) -> EventStream {
        self.core().observers.events()
    }

    /// Counts what was sent and received.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats::of(self.core(), &self.owner.cluster)
    }

    /// Shows the association with each peer.
    #[must_use]
    pub fn associations(&self) -> Vec<AssociationSnapshot> {
        self.core().peers.remote().iter().map(|peer| AssociationSnapshot::of(peer)).collect()
    }

    /// Never talks to an incarnation again: its link is closed, what waits for it becomes dead
    /// letters with [`Reason::Quarantined`](crate::event::Reason), and it is refused when it dials.
    /// A later incarnation at the same address is welcome.
    ///
    /// Each address remembers its latest 16. Cancel safe: once polled, the quarantine comes about.
    ///
    /// # Errors
    /// [`ResolveError`]: the address cannot be talked to anyway.
    pub async fn quarantine(&self, node: &UniqueAddress) -> Result<(), ResolveError> {
        let peer = self.core().peer(node.address())?;
        let Some(inputs) = &peer.inputs else { return Err(ResolveError::Own) };
        let (done, carried_out) = oneshot::channel();
        let asked = inputs
            .send(Input::Quarantine { uid: node.uid(), cause: FenceCause::Final, done })
            .await;
        asked.map_err(|_| ResolveError::Stopped)?;
        // An error is the sender's end, which is the answer.
        drop(carried_out.await);
        Ok(())
    }

    /// Shows the cluster that this node is in, and lets it join and leave.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        self.owner.cluster.clone()
    }

    /// Ends the node in order, and every clone of the handle with it:
    ///
    /// 1. It hands over what it alone has, and the members of its cluster learn that it leaves.
    /// 2. It takes no more messages from peers, which are told so. Actors finish those that they
    ///    have, and asks get their replies. A [singleton](crate::service::singleton) also gets what
    ///    peers have told it before.
    /// 3. It leaves the cluster, sends what waits, says goodbye, and ends every task and socket.
    ///
    /// Each step ends in time for the deadline. What was not handled or sent by then is reported
    /// and becomes dead letters, and the senders learn which messages were not handled. Of tasks
    /// behind mailboxes of your own it knows what [`Mailbox::is_idle`] says; by default they have
    /// until the last ask is answered.
    ///
    /// The process itself goes on. If threads of `spawn_blocking` may still block when `main`
    /// returns, end it with `run_until_signal` or `std::process::exit`: tokio's runtime waits for
    /// them for ever.
    ///
    /// An actor may call it too. Cancel safe: dropped half way, it goes on.
    pub async fn shutdown(&self, deadline: Duration) -> ShutdownReport {
        // One that was never open joins nothing any more.
        drop(self.owner.opening.lock().take());
        let (core, cluster) = (Arc::clone(self.core()), self.cluster());
        if let Some(report) = shutdown::last_report(&core) {
            return report;
        }
        let deadline = deadline.min(shutdown::LONGEST);
        let shutdown = Shutdown::new(&core, deadline);
        let (done, report) = oneshot::channel();
        // On its own, since it ends the actor that may have called.
        self.core().tasks.spawn_detached(async move {
            // First: others remove a node that is on its way out as soon as one does not reach it.
            if cluster.view().borrow().takes_part() {
                cluster.while_inside(shutdown.hand_over(&core)).await;
            }
            let patience = core.settings.cluster.leave_timeout.min(shutdown.time_to_leave());
            let (end, services) = (shutdown.left_by(), core.directory.services());
            let work = async {
                shutdown.finish_work(&core).await;
                cluster.while_inside(services.take_leave(patience / 4, Some(end))).await;
            };
            let has_left = cluster.leave_after(work, patience, end).await;
            drop(done.send(shutdown.run(&core, has_left).await));
        });
        report.await.unwrap_or_default()
    }

    /// Returns the settings that it runs with.
    #[cfg(feature = "testkit")]
    pub(crate) fn settings(&self) -> &crate::settings::Settings {
        &self.core().settings
    }

    fn own_path(&self, path: impl IntoActorPath) -> Result<ActorPath, RegisterError> {
        let path = path.into_actor_path()?;
        if path.address().is_some_and(|address| address != self.core().address()) {
            return Err(RegisterError::NotLocal { path });
        }
        Ok(path.at(self.core().address())?)
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.owner.core
    }
}

impl WeakNode {
    /// Returns the node, unless it has ended because all its handles are gone.
    #[must_use]
    pub fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(|owner| Node { owner })
    }
}

impl Registration {
    /// Adds a mailbox for one more message type.
    pub fn accept<M, B>(mut self, mailbox: B) -> Self
    where
        M: RemoteMessage,
        B: Mailbox<M>,
    {
        self.acceptors.push(acceptor::<M>(Arc::new(mailbox)));
        self
    }

    /// Adds a mailbox for all messages of these wire names, which it gets as they came: for one
    /// that decodes by itself. Names that no type of this program has belong into the registry of
    /// the node, by [`CodecRegistry::with_names`].
    pub fn accept_encoded<N, B>(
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

    /// Chooses what happens when a mailbox of the path is full.
    pub fn when_full(mut self, when_full: WhenFull) -> Self {
        self.when_full = when_full;
        self
    }

    /// Refuses the messages of all other peers; the path stays open to this node itself.
    pub fn only_from(mut self, peers: Peers) -> Self {
        self.from = Some(peers);
        self
    }

    /// Registers the path, and gives it whole.
    ///
    /// # Errors
    /// [`RegisterError`]: nothing was changed.
    pub fn register(self) -> Result<ActorPath, RegisterError> {
        let path = self.path?;
        self.core.register(&path, self.acceptors, self.when_full, self.from)?;
        Ok(path)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.core.tasks.closing.cancel();
        self.core.tasks.interrupt();
        self.core.tasks.cancel.cancel();
        // A mailbox may hold a ref of this node, which holds the core, which would hold the mailbox
        // for ever.
        self.core.unregister_all();
        self.core.slots.clear();
    }
}

debug_by!(Node, |it| it.core().local().to_string());

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.core.local(), f)
    }
}

debug_by!(Registration, |it| accepts: it.acceptors.len());
