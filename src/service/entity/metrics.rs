//! Entity metrics and lookups for operators: per-kind counts on a node, and the location of a key.

use std::sync::Arc;
use std::time::Instant;

use super::kind::{Kind, PREFIX};
pub(crate) use super::reference::check_key;
use super::service::Kinds;
use crate::address::Address;
use crate::node::Node;
use crate::node::core::Core;
use crate::service::routing::AnyError;
use crate::service::state::service::States;

/// The metrics of one entity kind on this node.
pub(crate) struct Figures {
    pub(crate) kind: Arc<str>,
    /// The number of entities in memory.
    pub(crate) here: usize,
    /// The number of local shards, including the `moving` shards that are being handed off.
    pub(crate) shards: usize,
    pub(crate) moving: usize,
    /// The kind's total number of shards, or 0 if this node knows no host of the kind.
    pub(crate) all_shards: usize,
    /// The number of tells buffered until the owner of their shard is reachable.
    pub(crate) waiting: usize,
}

/// Returns the metrics of all kinds that a node hosts or sends to, sorted by name.
pub(crate) fn figures(node: &Node) -> Vec<Figures> {
    let kinds: Option<Arc<Kinds>> = node.core().slots.get();
    let all = kinds.map(|kinds| kinds.all()).unwrap_or_default();
    let mut figures: Vec<_> = all.iter().map(|kind| kind.figures()).collect();
    figures.sort_unstable_by(|one, other| one.kind.cmp(&other.kind));
    figures
}

/// Finds, for each kind, the entity whose queued messages have waited longest.
///
/// Returns the kind's path, the entity's key, and the time of the call that first observed the
/// backlog.
pub(crate) fn awaited(core: &Core) -> Vec<(String, Arc<str>, Instant)> {
    let all = core.slots.get::<Kinds>().map(|kinds| kinds.all()).unwrap_or_default();
    let look = |kind: &Arc<Kind>| {
        let (since, key) = kind.running()?.longest_awaited()?;
        Some((kind.path.clone(), key, since))
    };
    all.iter().filter_map(look).collect()
}

/// Returns the node that owns a key's shard, whether or not the entity has started. Returns `None`
/// while the shard has no owner.
pub(crate) fn home(node: &Node, kind: &str, key: &str) -> Result<Option<Address>, AnyError> {
    check_key(key)?;
    let core = node.core();
    // A lookup adds the kind to this node's table permanently, so look up only kinds that some node
    // has hosted.
    let states: Option<Arc<States>> = core.slots.get();
    let of_hosts = states.map(|states| states.of_state(&format!("{PREFIX}{kind}")));
    let kinds: Option<Arc<Kinds>> = core.slots.get();
    let kinds = kinds.filter(|_| of_hosts.is_some_and(|said| !said.is_empty()));
    let known = kinds.and_then(|kinds| kinds.kind(core, kind));
    let no_host = || AnyError::NoHost { kind: kind.to_owned() };
    let known = known.ok_or_else(no_host)?;
    let homes = known.homes.read();
    match homes.has_hosts() {
        true => Ok(homes.home(key).map(|home| home.node.address().clone())),
        false => Err(no_host()),
    }
}

impl Kind {
    fn figures(&self) -> Figures {
        let (_, known) = self.homes.read().homeless();
        let waiting = self.pending.len();
        let hosting = self.hosting.lock();
        let shards = hosting.machine.stays().len();
        let own = hosting.hosted.as_ref();
        Figures {
            kind: Arc::clone(&self.name),
            here: own.map_or(0, |it| it.running.here()),
            shards,
            moving: shards - hosting.machine.open_shards().count(),
            all_shards: if known > 0 { known } else { own.map_or(0, |it| it.offer.of.into()) },
            waiting,
        }
    }
}
