//! Entity metrics and lookups for operators: per-kind counts on a node, and the location of a key.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::pending::PendingError;
use crate::address::Address;
use crate::node::Node;
use crate::node::core::Core;
use crate::service::entity::host::kind::Kind;
use crate::service::entity::host::service::KindRegistry;
use crate::service::entity::host::stored::PendingMessages;
use crate::service::entity::ids::PREFIX;
pub(crate) use crate::service::entity::ids::check_key;
use crate::service::entity::runtime::dispatch::hot_keys::BusyKey;
use crate::service::journal::DeliveryRegistry;
use crate::service::routing::RouteError;
use crate::service::state::service::StateService;

/// The metrics of one entity kind on this node.
pub(crate) struct KindMetrics {
    pub(crate) kind: Arc<str>,
    /// The number of entities in memory.
    pub(crate) entities: usize,
    /// The number of local shards, including the `moving` shards that are being handed off.
    pub(crate) shards: usize,
    pub(crate) moving: usize,
    /// The kind's total number of shards, or 0 if this node knows no host of the kind.
    pub(crate) total_shards: usize,
    /// The number of tells buffered until the owner of their shard is reachable.
    pub(crate) buffered: usize,
    /// The number of idempotent asks from this node that have ended with an unknown outcome.
    pub(crate) unknown_outcomes: u64,
    pub(crate) observed_keys: usize,
    pub(crate) busiest_keys: Vec<BusyKey>,
    /// `None` unless this node hosts the kind with a store, or has found parked messages.
    pub(crate) stored: Option<StoredMetrics>,
}

/// The outcomes of a kind's stored messages on this node, and the parked messages in its store.
#[derive(Default)]
pub(crate) struct StoredMetrics {
    pub(crate) delivered: u64,
    pub(crate) lateness_ms: u64,
    pub(crate) retried: u64,
    pub(crate) exhausted: u64,
    pub(crate) parked: u64,
    pub(crate) given_up: u64,
    pub(crate) repeated: u64,
    pub(crate) running_tasks: u64,
}

/// Returns the metrics of all kinds that a node hosts or sends to, sorted by name.
pub(crate) fn kind_metrics(node: &Node) -> Vec<KindMetrics> {
    let kinds: Option<Arc<KindRegistry>> = node.core().slots.get();
    let all = kinds.map(|kinds| kinds.all()).unwrap_or_default();
    let mut metrics: Vec<_> = all.iter().map(|kind| kind.metrics(node.core())).collect();
    metrics.sort_unstable_by(|one, other| one.kind.cmp(&other.kind));
    metrics
}

/// Finds, for each kind, the entity whose queued messages have waited longest.
///
/// Returns the kind's path, the entity's key, and the time of the call that first observed the
/// backlog.
pub(crate) fn oldest_backlogs(core: &Core) -> Vec<(String, Arc<str>, Instant)> {
    let all = core.slots.get::<KindRegistry>().map(|kinds| kinds.all()).unwrap_or_default();
    let backlog = |kind: &Arc<Kind>| {
        let (since, key) = kind.runtime()?.oldest_backlog()?;
        Some((kind.router.path.clone(), key, since))
    };
    all.iter().filter_map(backlog).collect()
}

/// Returns the node that owns a key's shard, whether or not the entity has started. Returns `None`
/// while the shard has no owner.
pub(crate) fn locate(node: &Node, kind: &str, key: &str) -> Result<Option<Address>, RouteError> {
    check_key(key)?;
    let no_host = || RouteError::NoHost { kind: kind.to_owned() };
    let found = hosted_kind(node.core(), kind).ok_or_else(no_host)?;
    let routes = found.router.routes.read();
    if routes.has_hosts() {
        Ok(routes.owner(key).map(|owner| owner.node.address().clone()))
    } else {
        Err(no_host())
    }
}

/// Returns a reachable host with the store of a kind, unless this node is such a host.
pub(crate) fn remote_reader(core: &Arc<Core>, kind: &str) -> Option<Address> {
    let kind = hosted_kind(core, kind)?;
    let routes = kind.router.routes.read();
    let host = routes.reader("", core.address())?.node.address();
    (host != core.address()).then(|| host.clone())
}

/// Returns a kind that some node has hosted.
pub(super) fn hosted_kind(core: &Arc<Core>, kind: &str) -> Option<Arc<Kind>> {
    // A lookup adds the kind to this node's table permanently, so look up only kinds that some node
    // has hosted.
    let states: Option<Arc<StateService>> = core.slots.get();
    let host_entries = states.map(|states| states.entries(&format!("{PREFIX}{kind}")));
    let kinds: Option<Arc<KindRegistry>> = core.slots.get();
    let kinds = kinds.filter(|_| host_entries.is_some_and(|entries| !entries.is_empty()));
    kinds?.kind(core, kind)
}

/// Finds the stored messages of a kind in this node's stores, even if the kind has no host. Returns
/// `None` if the kind is neither known to be persistent nor has any stored messages.
pub(crate) async fn pending_messages(
    core: Arc<Core>,
    kind: &str,
) -> Result<Option<PendingMessages>, PendingError> {
    let known = core.slots.get::<KindRegistry>().and_then(|kinds| kinds.known_kind(kind));
    let store_id = known.and_then(|kind| {
        kind.router.store_in_use().or_else(|| Some(kind.runtime()?.store()?.id()))
    });
    for store in DeliveryRegistry::of(&core).open_stores() {
        let is_match = match store_id {
            Some(id) => id == store.id(),
            None => store.session().pending_kinds().await?.iter().any(|found| **found == *kind),
        };
        if is_match {
            return Ok(Some(PendingMessages { core, store, kind: kind.into() }));
        }
    }
    store_id.map_or(Ok(None), |_| Err(PendingError::OtherStore { kind: kind.to_owned() }))
}

impl Kind {
    fn stored_metrics(&self, core: &Core) -> Option<StoredMetrics> {
        let parked = crate::service::entity::storage::parked::parked_count(core, &self.name);
        let Some(dispatcher) = self.runtime().and_then(|runtime| runtime.dispatcher().cloned())
        else {
            return parked.map(|parked| StoredMetrics { parked, ..StoredMetrics::default() });
        };
        let counters = &dispatcher.counters;
        Some(StoredMetrics {
            delivered: counters.delivered.load(Relaxed),
            lateness_ms: counters.lateness_ms.load(Relaxed),
            retried: counters.retried.load(Relaxed),
            exhausted: counters.exhausted.load(Relaxed),
            parked: parked.unwrap_or(0),
            given_up: counters.given_up.load(Relaxed),
            repeated: counters.repeated.load(Relaxed),
            running_tasks: dispatcher.running_tasks() as u64,
        })
    }

    fn metrics(&self, core: &Core) -> KindMetrics {
        let stored = self.stored_metrics(core);
        let busiest_keys = self.runtime().map(|runtime| runtime.busiest_keys()).unwrap_or_default();
        let (_, total) = self.router.routes.read().unassigned();
        let buffered = self.router.pending.len();
        let hosting = self.hosting.lock();
        let shards = hosting.machine.stays().len();
        let hosted = hosting.hosted.as_ref();
        KindMetrics {
            kind: Arc::clone(&self.name),
            entities: hosted.map_or(0, |hosted| hosted.runtime.entity_count()),
            shards,
            moving: shards - hosting.machine.open_shards().count(),
            total_shards: if total > 0 {
                total
            } else {
                hosted.map_or(0, |hosted| hosted.offer.of.into())
            },
            buffered,
            unknown_outcomes: self.router.unknown_outcomes.load(Relaxed),
            observed_keys: self.router.feeds.key_count(),
            busiest_keys,
            stored,
        }
    }
}
