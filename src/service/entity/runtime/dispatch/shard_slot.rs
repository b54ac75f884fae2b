//! The slots of a kind's shards. A shard gets its tables at its first use, because most shards of
//! most kinds never have an entity.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use parking_lot::{MappedMutexGuard, MutexGuard};

use super::shard::Shard;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::gate::Pass;
use crate::service::entity::runtime::EntityRuntime;

/// A locked shard, or `None` if this node does not own the shard.
pub(crate) type ShardGuard<'a> = MappedMutexGuard<'a, Option<Box<Shard>>>;

/// At most one of the fields is set.
#[derive(Default)]
pub(crate) struct ShardSlot {
    unused: Option<UnusedShard>,
    used: Option<Box<Shard>>,
}

/// A shard that is open and empty.
pub(crate) struct UnusedShard {
    pub(crate) epoch: u64,
    pub(crate) pass: Pass,
    pub(crate) opened_at: Instant,
}

impl EntityRuntime {
    pub(crate) fn lock_shard(&self, shard: u16) -> ShardGuard<'_> {
        let mut slot = self.lock_slot(shard);
        if slot.unused.is_some() {
            self.begin_use(&mut slot);
        }
        MutexGuard::map(slot, |slot| &mut slot.used)
    }

    /// Like [`lock_shard`](Self::lock_shard), but treats an unused shard as absent.
    pub(crate) fn lock_used_shard(&self, shard: u16) -> ShardGuard<'_> {
        MutexGuard::map(self.lock_slot(shard), |slot| &mut slot.used)
    }

    /// Opens a shard in an epoch. Returns `false` and does nothing if the shard is in use.
    pub(crate) fn open_unused(&self, core: &Core, shard: u16, epoch: u64) -> bool {
        let mut slot = self.lock_slot(shard);
        if slot.used.is_none() {
            let pass = slot.unused.as_ref().map_or_else(|| core.gate.pass(), |unused| unused.pass);
            slot.unused = Some(UnusedShard { epoch, pass, opened_at: now() });
        }
        slot.used.is_none()
    }

    /// Empties the slot of a shard, and returns the shard if it was in use.
    pub(crate) fn take_shard(&self, shard: u16) -> Option<Box<Shard>> {
        std::mem::take(&mut *self.lock_slot(shard)).used
    }

    #[cold]
    fn begin_use(&self, slot: &mut ShardSlot) {
        let instance = self.instances.fetch_add(1, Ordering::Relaxed);
        let queued_bytes = Arc::clone(&self.queued_bytes);
        let new = |unused| Box::new(Shard::new(instance, unused, &self.interrupted, queued_bytes));
        slot.used = slot.unused.take().map(new);
    }

    fn lock_slot(&self, shard: u16) -> MutexGuard<'_, ShardSlot> {
        let slot = self.shards.get(usize::from(shard));
        slot.unwrap_or_else(|| unreachable!("a host opens only shards of its kind")).lock()
    }
}
