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

use crate::codec::CodecEntry;
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::directory::Registered;
use crate::node::mailbox::route::{Acceptor, Route};
use crate::node::observers::Observers;
use crate::node::peer::Peer;

/// A node's services, with their hooks for stopped actors and for leaving the cluster.
#[derive(Default)]
pub(crate) struct Services {
    started: OnceLock<Vec<StartedService>>,
    on_end: Calls<OnEnd>,
    /// The handoff hooks of custom services. These hooks run first, while all actors are still
    /// running.
    handing_over: Calls<BeforeLeaving>,
    /// Whether a built-in service failed to complete its handoff.
    is_undone: AtomicBool,
    before_leaving: Calls<BeforeLeaving>,
}

/// A service that was started together with the node.
pub(crate) struct StartedService {
    /// The path of the service on each node, if peers send messages to the service.
    pub(crate) path: Option<&'static str>,
    /// The service's message types.
    pub(crate) codecs: &'static [CodecEntry],
    /// The peers that may send the service's message types, to any path.
    pub(crate) from: Peers,
    /// Accepts the service's messages at any path, so that they stay ordered behind earlier
    /// messages from the same peer to that path.
    pub(crate) acceptor: Option<Box<dyn Acceptor>>,
}

/// A list of callbacks. The callbacks are invoked in sequence without holding the lock, because a
/// callback may use the registry.
type Calls<F> = RwLock<Arc<Vec<Arc<F>>>>;

/// A callback for each registration that ends. Receives the registration and whether the actor
/// panicked.
pub(crate) type OnEnd = dyn Fn(&Registered, bool) + Send + Sync;
/// A hook that runs before the node leaves its cluster. Receives a time limit.
pub(crate) type BeforeLeaving = dyn Fn(Duration) -> Farewell + Send + Sync;
pub(crate) type Farewell = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Services {
    /// Sets the services that start with the node. Must be called once, before any path is
    /// registered.
    pub(crate) fn begin(&self, started: Vec<StartedService>) {
        self.started.get_or_init(|| started);
    }

    pub(crate) fn on_end(&self, call: Arc<OnEnd>) {
        Arc::make_mut(&mut self.on_end.write()).push(call);
    }

    pub(crate) fn handing_over(&self, call: Arc<BeforeLeaving>) {
        Arc::make_mut(&mut self.handing_over.write()).push(call);
    }

    pub(crate) fn before_leaving(&self, call: Arc<BeforeLeaving>) {
        Arc::make_mut(&mut self.before_leaving.write()).push(call);
    }

    /// Notifies all `on_end` callbacks that a registration has ended.
    pub(crate) fn ended(&self, registered: &Registered, has_panicked: bool) {
        let calls = Arc::clone(&self.on_end.read());
        calls.iter().for_each(|call| call(registered, has_panicked));
    }

    /// Runs the hooks through which custom services hand off data that only this node holds.
    ///
    /// Returns whether all hooks completed within a total of `wait`.
    pub(crate) async fn hand_over(&self, wait: Duration) -> bool {
        let (calls, until) = (Arc::clone(&self.handing_over.read()), Instant::now() + wait);
        let mut is_whole = true;
        for call in calls.iter().map(Arc::clone) {
            // Run the hook in a separate task, so that a panic cannot abort the shutdown.
            let mut work = JoinSet::new();
            let working: Farewell = Box::pin(async move { call(wait).await });
            work.spawn(working);
            let why = match timeout_at(until, work.join_next()).await {
                Ok(Some(Err(_))) => "it has panicked",
                Ok(_) => continue,
                Err(_) => "it took too long",
            };
            tracing::warn!(why, "a service has not handed over all before its node leaves");
            is_whole = false;
        }
        is_whole
    }

    /// Returns whether a built-in service failed to complete its handoff.
    pub(crate) fn is_undone(&self) -> bool {
        self.is_undone.load(Ordering::Relaxed)
    }

    /// Records that a service failed to complete its handoff. The service reports the cause
    /// separately.
    #[cfg(feature = "entities")]
    pub(crate) fn leave_undone(&self) {
        self.is_undone.store(true, Ordering::Relaxed);
    }

    /// Runs the hooks that precede leaving the cluster.
    ///
    /// Hooks run in reverse order of registration, because a later service may leave work for the
    /// services that it depends on. Each hook's time limit is `wait`, or half of the time remaining
    /// until `end` if that is shorter.
    pub(crate) async fn take_leave(&self, wait: Duration, end: Option<Instant>) {
        let calls = Arc::clone(&self.before_leaving.read());
        for call in calls.iter().rev() {
            let left = end.map(|end| end.saturating_duration_since(Instant::now()));
            call(left.map_or(wait, |left| wait.min(left / 2))).await;
        }
    }

    /// Returns whether `local` is the path of a service. A service has the same path on every node.
    fn has_path(&self, local: &str) -> bool {
        local.starts_with(SYSTEM) && self.all().any(|service| service.path == Some(local))
    }

    /// Returns whether a message is service traffic: any message to a service's path, or a
    /// service's message type sent to an entity path.
    pub(crate) fn is_theirs(&self, local: &str, wire_name: &str) -> bool {
        self.has_path(local) || local.starts_with(ENTITIES) && self.say(wire_name)
    }

    /// Returns whether `wire_name` names a message type of a service.
    pub(crate) fn say(&self, wire_name: &str) -> bool {
        wire_name.split_once(':').is_some_and(|(codec, manifest)| self.own(codec, manifest))
    }

    /// Returns whether `codec` and `manifest`, the two parts of a wire name, name a message type of
    /// a service.
    pub(crate) fn own(&self, codec: &str, manifest: &str) -> bool {
        let mut codecs = self.all().flat_map(|service| service.codecs);
        codecs.any(|it| it.manifest() == manifest && it.codec() == codec)
    }

    /// Returns the peers that may send a message type to any path, if the type belongs to a
    /// service.
    pub(crate) fn speakers(&self, codec: &CodecEntry) -> Option<&Peers> {
        let is_of = |it: &&StartedService| it.codecs.iter().any(|own| own.is_alike(codec));
        self.all().find(is_of).map(|service| &service.from)
    }

    /// Creates a route for a service message. Returns `None` if no service has an acceptor for
    /// `codec`.
    pub(crate) fn route(
        &self,
        codec: &'static CodecEntry,
        registered: &Arc<Registered>,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        let mut acceptors = self.all().filter_map(|service| service.acceptor.as_ref());
        acceptors.find_map(|to| to.route(codec, registered, observers, peer))
    }

    fn all(&self) -> impl Iterator<Item = &StartedService> {
        self.started.get().into_iter().flatten()
    }
}

debug_by!(Services, |it| services: it.all().count());

/// The path prefix of services.
pub(crate) const SYSTEM: &str = "/system/";
/// The path prefix of entity kinds.
const ENTITIES: &str = "/entity/";
