//! Counts of a runtime's entities, for rebalancing and inspection.

#[cfg(any(feature = "admin", feature = "testkit"))]
use std::sync::Arc;
use std::time::Duration;
#[cfg(feature = "admin")]
use std::time::Instant;

use crate::service::entity::runtime::EntityRuntime;
#[cfg(feature = "testkit")]
use crate::service::entity::runtime::dispatch::shard::Row;
use crate::sharding::pdu::Holdings;

impl EntityRuntime {
    /// Returns the entity whose queued messages have waited longest, as observed by repeated calls.
    #[cfg(feature = "admin")]
    pub(crate) fn oldest_backlog(&self) -> Option<(Instant, Arc<str>)> {
        let shard_backlog = |shard| {
            self.lock_used_shard(shard).as_mut().filter(|local| local.tasks > 0)?.oldest_backlog()
        };
        (0..self.shard_count()).filter_map(shard_backlog).min()
    }

    /// Returns the number of entities in each shard that has any, as [`Holdings::active`].
    pub(crate) fn entities_per_shard(&self) -> Vec<(u16, u32)> {
        let count = |shard: u16| {
            let guard = self.lock_used_shard(shard);
            let local = guard.as_ref().filter(|local| !local.rows.is_empty())?;
            let count = u32::try_from(local.rows.len()).ok();
            let count = count.filter(|_| !local.has_turn_older_than(LONG_TURN));
            Some((shard, count.unwrap_or(Holdings::BUSY)))
        };
        (0..self.shard_count()).filter_map(count).collect()
    }

    /// Returns the entities that are handling a message or have one queued.
    #[cfg(feature = "testkit")]
    pub(crate) fn active_keys(&self) -> Vec<Arc<str>> {
        let mut keys = Vec::new();
        for shard in 0..self.shard_count() {
            let guard = self.lock_used_shard(shard);
            let rows = guard.iter().filter(|local| local.tasks > 0).flat_map(|local| &local.rows);
            let active = rows.filter(|(_, row)| matches!(row, Row::Active(_)));
            keys.extend(active.map(|(key, _)| Arc::clone(key)));
        }
        keys
    }

    /// Returns the number of entities in memory.
    pub(crate) fn entity_count(&self) -> usize {
        self.idle.count()
    }

    /// Returns the number of entities whose state is only in memory.
    pub(crate) fn volatile_state_count(&self) -> usize {
        if self.store.is_none() && self.factory.codec.is_some() { self.entity_count() } else { 0 }
    }
}

/// A shard with a turn that has been running for this long is rebalanced last.
const LONG_TURN: Duration = Duration::from_secs(1);
