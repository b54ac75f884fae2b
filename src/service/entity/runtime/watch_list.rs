//! Watch lists: the targets that an entity or actor watches.
//!
//! An entity's watches belong to its state: the watches move with the state, and end when the state
//! is lost. The watches are therefore stored in the entity's shard.

use std::time::Duration;

use crate::codec::{Bincode, Codec};
use crate::deterministic::HashMap;
use crate::node::Encoded;
use crate::service::watch::entity::{HeldWatch, TargetName};

/// The watches of one entity or actor.
#[derive(Debug, Default)]
pub(crate) struct Watchlist(HashMap<TargetName, (Option<Duration>, HeldWatch)>);

/// The targets that an entity watches, each with the time for which the target's node may be
/// unreachable.
pub(crate) type Targets = Vec<(TargetName, Option<Duration>)>;

impl Watchlist {
    pub(in crate::service) fn add(
        &mut self,
        watched: &TargetName,
        unreachable_after: Option<Duration>,
        watch: HeldWatch,
    ) {
        self.0.insert(watched.clone(), (unreachable_after, watch));
    }

    /// Renews the watch on a target. Returns `false` if the target is not watched.
    pub(in crate::service) fn renew(&self, watched: &TargetName) -> bool {
        let watch = self.0.get(watched).filter(|(_, watch)| !watch.has_ended());
        watch.inspect(|(_, watch)| watch.renew()).is_some()
    }

    /// Removes the watch on a target, unless a new watch has replaced the one that has ended.
    pub(in crate::service) fn remove_ended(&mut self, watched: &TargetName) {
        if self.0.get(watched).is_some_and(|(_, watch)| watch.has_ended()) {
            self.0.remove(watched);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::service) fn remove(&mut self, watched: &TargetName) {
        self.0.remove(watched);
    }

    /// Encodes the list for the entity's next owner.
    ///
    /// A watch on an incarnation becomes two entries for its path, and the second has the
    /// incarnation in place of the seconds of a timeout. An older node ignores the second entry as
    /// a duplicate. These pairs come first, so that no other entry can be mistaken for part of one.
    pub(crate) fn pack(&self) -> Encoded {
        let mut targets = Targets::new();
        let mut others = Targets::new();
        for (watched, (unreachable_after, watch)) in &self.0 {
            if watch.has_ended() {
                continue;
            }
            if let TargetName::Incarnation(path, incarnation) = watched {
                let name = TargetName::Actor(path.clone());
                targets.push((name.clone(), *unreachable_after));
                targets.push((name, Some(Duration::from_secs(*incarnation))));
            } else {
                others.push((watched.clone(), *unreachable_after));
            }
        }
        targets.append(&mut others);
        let mut payload = Vec::new();
        // Encoding strings and durations cannot fail.
        drop(Bincode::encode(&targets, &mut payload));
        Encoded { wire_name: WATCHES.to_owned(), payload }
    }
}

/// Decodes a transferred watch list. Returns `None` if the entry is not a valid watch list.
pub(crate) fn unpack(state: &Encoded) -> Option<Targets> {
    let entries: Targets =
        (state.wire_name == WATCHES).then(|| Bincode::decode(&state.payload).ok())??;
    let mut entries = entries.into_iter().peekable();
    let mut targets = Targets::new();
    while let Some((watched, unreachable_after)) = entries.next() {
        let duplicate = entries.next_if(|(next, _)| *next == watched);
        let watched = match (watched, duplicate) {
            (TargetName::Actor(path), Some((_, Some(incarnation)))) => {
                TargetName::Incarnation(path, incarnation.as_secs())
            }
            (watched, _) => watched,
        };
        targets.push((watched, unreachable_after));
    }
    Some(targets)
}

/// The wire name of an entity's watch list, which is transferred alongside the entity's state.
const WATCHES: &str = "bincode:tellwire.v1.Watches";
