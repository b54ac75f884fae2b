//! Service registry: the message types, access rules and lifecycle hooks of a node's services.
//!
//! These apply to the whole node, regardless of which paths are registered.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::address::{Address, UniqueAddress};
use crate::codec::CodecEntry;
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::route::{Acceptor, Route};
use crate::node::observers::Observers;
use crate::node::peer::Peer;
use crate::path::ActorPath;

/// A node's services, with their hooks for stopped actors and for leaving the cluster.
#[derive(Default)]
pub(crate) struct Services {
    started: OnceLock<Vec<StartedService>>,
    on_end: Callbacks<OnEnd>,
    on_turnover: OnceLock<Box<OnTurnover>>,
    /// The handoff hooks of custom services. These hooks run first, while all actors are still
    /// running.
    handoff_hooks: Callbacks<LeaveHook>,
    /// Whether a built-in service failed to complete its handoff.
    handoff_failed: AtomicBool,
    leave_hooks: Callbacks<LeaveHook>,
}

/// A service that was started together with the node.
pub(crate) struct StartedService {
    /// The path of the service on each node, if peers send messages to the service.
    pub(crate) path: Option<&'static str>,
    /// The service's message types.
    pub(crate) codecs: &'static [CodecEntry],
    /// The peers that may send the service's message types, to any path.
    pub(crate) allowed_peers: Peers,
    /// Accepts the service's messages at any path, so that they stay ordered behind earlier
    /// messages from the same peer to that path.
    pub(crate) acceptor: Option<Box<dyn Acceptor>>,
}

/// A step in the replacement of one actor by another at the same path. Each step is reported
/// before the successor can send a message.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Turnover<'a> {
    /// A built-in actor has handled its last message, and is about to release its path.
    Stopping { registered: &'a RegistrationState, has_panicked: bool },
    /// The actor with the registration number `parent` is about to stop a child, and must not be
    /// notified of the child's end.
    Disowned { parent: u64, child: &'a ActorPath, incarnation: u64 },
    /// A local path has been registered.
    Registered(&'a str),
    /// This incarnation of a peer has been replaced by another.
    PeerReplaced(&'a UniqueAddress),
    /// This node is about to present a new incarnation to this peer.
    Rejoining(&'a Address),
}

type OnTurnover = dyn Fn(Turnover<'_>) + Send + Sync;

/// A list of callbacks. The callbacks are invoked in sequence without holding the lock, because a
/// callback may use the registry.
type Callbacks<F> = RwLock<Arc<Vec<Arc<F>>>>;

/// A callback for each registration that ends. Receives the registration and whether the actor
/// panicked.
pub(crate) type OnEnd = dyn Fn(&RegistrationState, bool) + Send + Sync;
/// A hook that runs before the node leaves its cluster. Receives a time limit.
pub(crate) type LeaveHook = dyn Fn(Duration) -> LeaveFuture + Send + Sync;
pub(crate) type LeaveFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Services {
    /// Sets the services that start with the node. Must be called once, before any path is
    /// registered.
    pub(crate) fn init(&self, started: Vec<StartedService>) {
        self.started.get_or_init(|| started);
    }

    pub(crate) fn on_end(&self, callback: Arc<OnEnd>) {
        Arc::make_mut(&mut self.on_end.write()).push(callback);
    }

    /// Sets the callback for [`Turnover`]. Only the first call has an effect.
    pub(crate) fn on_turnover(&self, callback: impl Fn(Turnover<'_>) + Send + Sync + 'static) {
        self.on_turnover.get_or_init(|| Box::new(callback));
    }

    pub(crate) fn notify_turnover(&self, turnover: Turnover<'_>) {
        if let Some(callback) = self.on_turnover.get() {
            callback(turnover);
        }
    }

    pub(crate) fn on_handoff(&self, hook: Arc<LeaveHook>) {
        Arc::make_mut(&mut self.handoff_hooks.write()).push(hook);
    }

    pub(crate) fn before_leaving(&self, hook: Arc<LeaveHook>) {
        Arc::make_mut(&mut self.leave_hooks.write()).push(hook);
    }

    /// Notifies all `on_end` callbacks that a registration has ended.
    pub(crate) fn notify_ended(&self, registered: &RegistrationState, has_panicked: bool) {
        let callbacks = Arc::clone(&self.on_end.read());
        for callback in callbacks.iter() {
            callback(registered, has_panicked);
        }
    }

    /// Runs the hooks through which custom services hand off data that only this node holds.
    ///
    /// Returns whether all hooks completed within a total of `timeout`.
    pub(crate) async fn run_handoff_hooks(&self, timeout: Duration) -> bool {
        let hooks = Arc::clone(&self.handoff_hooks.read());
        let deadline = Instant::now() + timeout;
        let mut is_complete = true;
        for hook in hooks.iter().map(Arc::clone) {
            // Run the hook in a separate task, so that a panic cannot abort the shutdown.
            let mut tasks = JoinSet::new();
            let future: LeaveFuture = Box::pin(async move { hook(timeout).await });
            tasks.spawn(future);
            let reason = match timeout_at(deadline, tasks.join_next()).await {
                Ok(Some(Err(_))) => "the hook panicked",
                Ok(_) => continue,
                Err(_) => "the hook timed out",
            };
            tracing::warn!(
                reason,
                "a service did not complete its handoff before the node left the cluster"
            );
            is_complete = false;
        }
        is_complete
    }

    /// Returns whether a built-in service failed to complete its handoff.
    pub(crate) fn handoff_failed(&self) -> bool {
        self.handoff_failed.load(Ordering::Relaxed)
    }

    /// Records that a service failed to complete its handoff. The service reports the cause
    /// separately.
    #[cfg(feature = "entities")]
    pub(crate) fn mark_handoff_failed(&self) {
        self.handoff_failed.store(true, Ordering::Relaxed);
    }

    /// Runs the hooks that precede leaving the cluster.
    ///
    /// Hooks run in reverse order of registration, because a later service may leave work for the
    /// services that it depends on. Each hook's time limit is `timeout`, or half of the time
    /// remaining until `deadline` if that is shorter.
    pub(crate) async fn run_leave_hooks(&self, timeout: Duration, deadline: Option<Instant>) {
        let hooks = Arc::clone(&self.leave_hooks.read());
        for hook in hooks.iter().rev() {
            let remaining =
                deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            hook(remaining.map_or(timeout, |remaining| timeout.min(remaining / 2))).await;
        }
    }

    /// Returns whether `local` is the path of a service. A service has the same path on every node.
    fn has_path(&self, local: &str) -> bool {
        local.starts_with(SYSTEM) && self.all().any(|service| service.path == Some(local))
    }

    /// Returns whether a message is service traffic: any message to a service's path, or a
    /// service's message type sent to an entity path.
    pub(crate) fn is_service_traffic(&self, local: &str, wire_name: &str) -> bool {
        self.has_path(local) || local.starts_with(ENTITIES) && self.owns_wire_name(wire_name)
    }

    /// Returns whether `wire_name` names a message type of a service.
    pub(crate) fn owns_wire_name(&self, wire_name: &str) -> bool {
        wire_name
            .split_once(':')
            .is_some_and(|(codec, manifest)| self.owns_manifest(codec, manifest))
    }

    /// Returns whether `codec` and `manifest`, the two parts of a wire name, name a message type of
    /// a service.
    pub(crate) fn owns_manifest(&self, codec: &str, manifest: &str) -> bool {
        let mut codecs = self.all().flat_map(|service| service.codecs);
        codecs.any(|entry| entry.manifest() == manifest && entry.codec() == codec)
    }

    /// Returns the peers that may send a message type to any path, if the type belongs to a
    /// service.
    pub(crate) fn allowed_senders(&self, codec: &CodecEntry) -> Option<&Peers> {
        let owns_codec =
            |service: &&StartedService| service.codecs.iter().any(|entry| entry.is_alike(codec));
        self.all().find(owns_codec).map(|service| &service.allowed_peers)
    }

    /// Creates a route for a service message. Returns `None` if no service has an acceptor for
    /// `codec`.
    pub(crate) fn route(
        &self,
        codec: &'static CodecEntry,
        registered: &Arc<RegistrationState>,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        let mut acceptors = self.all().filter_map(|service| service.acceptor.as_ref());
        acceptors.find_map(|acceptor| acceptor.route(codec, registered, observers, peer))
    }

    fn all(&self) -> impl Iterator<Item = &StartedService> {
        self.started.get().into_iter().flatten()
    }
}

debug_by!(Services, |services| services: services.all().count());

/// Returns whether `local` is the path of a service or of an entity kind.
pub(crate) fn is_built_in(local: &str) -> bool {
    local.starts_with(SYSTEM) || local.starts_with(ENTITIES)
}

/// The path prefix of services.
pub(crate) const SYSTEM: &str = "/system/";
/// The path prefix of entity kinds.
pub(crate) const ENTITIES: &str = "/entity/";
