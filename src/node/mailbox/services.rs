//! What the services of a node take part in, whatever is registered.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::codec::CodecEntry;
use crate::node::mailbox::directory::Registered;
use crate::node::mailbox::peers::Peers;
use crate::node::mailbox::route::{Acceptor, Route};
use crate::node::observers::Observers;
use crate::node::peer::Peer;

/// The services of a node, and what they do as its actors end and it leaves.
#[derive(Default)]
pub(crate) struct Services {
    started: OnceLock<Vec<StartedService>>,
    on_end: Calls<OnEnd>,
    /// What the services of users hand over first, while all actors run.
    handing_over: Calls<BeforeLeaving>,
    /// Whether one of the node's own could not.
    is_undone: AtomicBool,
    before_leaving: Calls<BeforeLeaving>,
}

/// A service that its node began with.
pub(crate) struct StartedService {
    /// Where it is on each node, if others speak to it.
    pub(crate) path: Option<&'static str>,
    /// Its own messages.
    pub(crate) codecs: &'static [CodecEntry],
    /// Who may send them, wherever to.
    pub(crate) from: Peers,
    /// Takes them at any path, so that they keep their place behind others that the same peer has
    /// sent there.
    pub(crate) acceptor: Option<Box<dyn Acceptor>>,
}

/// Functions that are called in turn, outside of the lock: they may lead back here.
type Calls<F> = RwLock<Arc<Vec<Arc<F>>>>;

/// A call for each registration that ends: with it, and whether by a panic.
pub(crate) type OnEnd = dyn Fn(&Registered, bool) + Send + Sync;
/// What is done before the node leaves its cluster, within a time.
pub(crate) type BeforeLeaving = dyn Fn(Duration) -> Farewell + Send + Sync;
pub(crate) type Farewell = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Services {
    /// Takes the services that the node begins with; once, before anything is registered.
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

    /// Tells all of a registration that has ended.
    pub(crate) fn ended(&self, registered: &Registered, has_panicked: bool) {
        let calls = Arc::clone(&self.on_end.read());
        calls.iter().for_each(|call| call(registered, has_panicked));
    }

    /// Has the services of users hand over what this node alone has; returns whether all did, in
    /// time.
    pub(crate) async fn hand_over(&self, wait: Duration) -> bool {
        let (calls, until) = (Arc::clone(&self.handing_over.read()), Instant::now() + wait);
        let mut is_whole = true;
        for call in calls.iter().map(Arc::clone) {
            // In a task of its own: a panic ends no shutdown.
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

    /// Returns whether a service of the node's own could not hand over all.
    pub(crate) fn is_undone(&self) -> bool {
        self.is_undone.load(Ordering::Relaxed)
    }

    /// Notes that a service could not hand over all, and has said why.
    #[cfg(feature = "entities")]
    pub(crate) fn leave_undone(&self) {
        self.is_undone.store(true, Ordering::Relaxed);
    }

    /// Has them do what they do before the node leaves its cluster: the later ones first, which
    /// leave work to those that they stand on. Each has `wait`, or half of the time until `end`.
    pub(crate) async fn take_leave(&self, wait: Duration, end: Option<Instant>) {
        let calls = Arc::clone(&self.before_leaving.read());
        for call in calls.iter().rev() {
            let left = end.map(|end| end.saturating_duration_since(Instant::now()));
            call(left.map_or(wait, |left| wait.min(left / 2))).await;
        }
    }

    /// Returns whether a local path is that of a service, which other nodes have too.
    fn has_path(&self, local: &str) -> bool {
        local.starts_with(SYSTEM) && self.all().any(|service| service.path == Some(local))
    }

    /// Returns whether a message is of a service, wherever it is told to.
    pub(crate) fn is_theirs(&self, local: &str, wire_name: &str) -> bool {
        self.has_path(local) || local.starts_with(ENTITIES) && self.say(wire_name)
    }

    /// Returns whether a wire name is that of one of their own messages.
    pub(crate) fn say(&self, wire_name: &str) -> bool {
        wire_name.split_once(':').is_some_and(|(codec, manifest)| self.own(codec, manifest))
    }

    /// The same for the two parts of a wire name.
    pub(crate) fn own(&self, codec: &str, manifest: &str) -> bool {
        let mut codecs = self.all().flat_map(|service| service.codecs);
        codecs.any(|it| it.manifest() == manifest && it.codec() == codec)
    }

    /// Returns who alone may send the messages of a type, wherever to, if a service says so.
    pub(crate) fn speakers(&self, codec: &CodecEntry) -> Option<&Peers> {
        let is_of = |it: &&StartedService| it.codecs.iter().any(|own| own.is_alike(codec));
        self.all().find(is_of).map(|service| &service.from)
    }

    /// Makes a route for a message of one of them, if `codec` is of such a one.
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

/// How the paths of services begin.
pub(crate) const SYSTEM: &str = "/system/";
/// How those of kinds of entities do.
const ENTITIES: &str = "/entity/";
