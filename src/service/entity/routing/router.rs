//! The router of a kind: the shard routing table, and the tells that wait for an owner.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::sleep;

use super::feed::Feeds;
use super::routing_table::{HostRoute, HostStatus, RoutingTable};
use crate::deterministic::watch;
use crate::event::Reason;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::entity::ids::{PREFIX, shard_of};
use crate::service::entity::runtime::EntityRuntime;
use crate::service::first_contact::FirstContact;
use crate::service::routing::pending::PendingQueue;
use crate::service::state::pdu::Entry;
use crate::service::state::service::StateService;

/// The routes to the entities of one kind, as seen from this node.
pub(crate) struct Router {
    pub(crate) name: Arc<str>,
    /// The actor path of the kind, which is the same on every host.
    pub(crate) path: String,
    /// The name of the shared state in which hosts publish their shards.
    pub(crate) state: String,
    pub(crate) states: Arc<StateService>,
    pub(crate) routes: RwLock<RoutingTable>,
    pub(in crate::service) pending: PendingQueue<Arc<str>>,
    /// Wakes the tasks that are waiting for a shard owner.
    pub(crate) changes: watch::Sender<()>,
    /// Whether a local sender has failed because the kind had no host, or an entity no owner.
    pub(crate) is_wanted: AtomicBool,
    /// Whether the routes have ever had a host.
    pub(crate) has_had_hosts: AtomicBool,
    /// Whether this node will become the first host as soon as the roster is active.
    pub(crate) expects_local_host: AtomicBool,
    /// The number of idempotent asks from this node that have ended with an unknown outcome.
    pub(crate) unknown_outcomes: AtomicU64,
    /// The entities that this node observes.
    pub(crate) feeds: Arc<Feeds>,
    /// The local entities, while this node is a host.
    pub(crate) runtime: Mutex<Option<Arc<EntityRuntime>>>,
}

impl Router {
    pub(crate) fn new(name: &str, states: Arc<StateService>) -> Self {
        Self {
            name: name.into(),
            path: format!("/entity/{name}"),
            state: format!("{PREFIX}{name}"),
            states,
            routes: RwLock::default(),
            pending: PendingQueue::default(),
            changes: watch::Sender::default(),
            is_wanted: AtomicBool::new(false),
            has_had_hosts: AtomicBool::new(false),
            expects_local_host: AtomicBool::new(false),
            unknown_outcomes: AtomicU64::new(0),
            feeds: Arc::default(),
            runtime: Mutex::default(),
        }
    }

    /// Returns the ID of the store that the cluster uses for this kind, if this node knows it.
    pub(crate) fn store_in_use(&self) -> Option<u128> {
        let routes = self.routes.read();
        routes.file.as_ref().map(|file| file.store).or(routes.database.map(|database| database.0))
    }

    /// Returns whether a node that has just started may learn of a host: it has not heard from its
    /// cluster yet, is about to become a host itself, or a host has published its status since the
    /// routes were last updated.
    pub(crate) fn expects_first_host(&self, core: &Core) -> bool {
        let is_host = |entry: &Arc<Entry>| HostStatus::read(entry).is_some();
        FirstContact::is_imminent(core)
            || self.expects_local_host.load(Ordering::Relaxed)
            || FirstContact::is_starting(core)
                && !self.has_had_hosts.load(Ordering::Relaxed)
                && self.states.entries(&self.state).iter().any(is_host)
    }

    /// Signals a change if a host is unreachable, because the loss of a link signals none.
    pub(crate) fn signal_unreachable_hosts(&self) {
        if self.routes.read().has_unreachable_host() {
            self.changes.send_replace(());
        }
    }

    /// Returns the route to this node if a key's shard still accepts messages here, as a shard does
    /// early in its handoff.
    pub(crate) fn local_route(&self, core: &Core, key: &str) -> Option<Arc<HostRoute>> {
        let runtime = self.runtime.lock().clone()?;
        runtime.accepts_shard(shard_of(key, runtime.shard_count())).then_some(())?;
        self.routes.read().host(core.address()).cloned()
    }

    /// Spawns a task that sends the buffered tells as soon as their shards have reachable owners.
    pub(crate) fn flush_buffered(self: &Arc<Self>, core: &Arc<Core>) {
        let guard = FlushGuard { core: Arc::clone(core), router: Arc::clone(self) };
        let first_tells = FirstContact::delay_shutdown(core);
        core.tasks.spawn(async move {
            let _first_tells = first_tells;
            let FlushGuard { core, router } = &guard;
            let give_up_after = core.settings.association.give_up_after;
            loop {
                let has_hosts = {
                    let routes = router.routes.read();
                    let route = |key: &Arc<str>| {
                        let owner = routes.owner(key).filter(|owner| !owner.is_unreachable())?;
                        Some(owner.remote.clone().with_key(Arc::clone(key)))
                    };
                    if router.pending.flush(route) {
                        return;
                    }
                    routes.has_hosts()
                };
                let cutoff = now().checked_sub(give_up_after).filter(|_| !has_hosts);
                let detail = FirstContact::missing(core);
                let detail = detail.as_deref().unwrap_or("no node hosts this entity kind any more");
                if cutoff.is_some()
                    && router.pending.expire(core, cutoff, Reason::Unreachable, detail)
                {
                    return;
                }
                let mut changes = router.changes.subscribe();
                tokio::select! { biased;
                    _ = changes.changed() => {}
                    // The outbox may have capacity again, or the link may have recovered.
                    () = sleep(FLUSH_RETRY_INTERVAL) => {}
                }
            }
        });
    }
}

/// A guard that turns the buffered tells into dead letters if the node stops first.
struct FlushGuard {
    core: Arc<Core>,
    router: Arc<Router>,
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        if self.core.tasks.cancel.is_cancelled() {
            let detail = "this node has stopped";
            self.router.pending.expire(&self.core, None, Reason::NodeStopped, detail);
        }
    }
}

/// The retry interval for sending buffered tells.
const FLUSH_RETRY_INTERVAL: Duration = Duration::from_millis(10);
