//! What an operator is told of entities: what a node has of each kind, and where a key is.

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

/// A kind of entities in numbers, as one node has to do with it.
pub(crate) struct Figures {
    pub(crate) kind: Arc<str>,
    /// Entities that are here.
    pub(crate) here: usize,
    /// Shards that are here, and those of them that are on their way to another node.
    pub(crate) shards: usize,
    pub(crate) moving: usize,
    /// All shards of the kind; 0 if this node knows of nobody who runs it.
    pub(crate) all_shards: usize,
    /// Tells that wait here until the home of their shard can be reached.
    pub(crate) waiting: usize,
}

/// Returns the figures of all kinds that a node runs or sends to, in the order of their names.
pub(crate) fn figures(node: &Node) -> Vec<Figures> {
    let kinds: Option<Arc<Kinds>> = node.core().slots.get();
    let all = kinds.map(|kinds| kinds.all()).unwrap_or_default();
    let mut figures: Vec<_> = all.iter().map(|kind| kind.figures()).collect();
    figures.sort_unstable_by(|one, other| one.kind.cmp(&other.kind));
    figures
}

/// Looks which entity of each kind has let messages wait for longest: the path, its key, and since
/// which look.
pub(crate) fn awaited(core: &Core) -> Vec<(String, Arc<str>, Instant)> {
    let all = core.slots.get::<Kinds>().map(|kinds| kinds.all()).unwrap_or_default();
    let look = |kind: &Arc<Kind>| {
        let (since, key) = kind.running()?.longest_awaited()?;
        Some((kind.path.clone(), key, since))
    };
    all.iter().filter_map(look).collect()
}

/// Returns the node that has a key, or would begin it with its first message; none while its shard
/// has no home.
pub(crate) fn home(node: &Node, kind: &str, key: &str) -> Result<Option<Address>, AnyError> {
    check_key(key)?;
    let core = node.core();
    // A kind that is looked up stays in the table of this node, so somebody has to have run it.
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
