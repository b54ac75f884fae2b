//! The watches on entities, and the watches that entities hold on other actors.

use std::sync::Arc;

use crate::node::ReplyTo;
use crate::service::entity::ids::{NOT_HERE, shard_of};
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::dispatch::shard::Shard;
use crate::service::entity::runtime::watch_list::Watchlist;
use crate::service::watch::entity::Notice;

impl EntityRuntime {
    /// Replies to `asker` when an entity terminates, or immediately if the entity is not on this
    /// node.
    pub(crate) fn watch(&self, key: Arc<str>, asker: ReplyTo) {
        let guard = self.lock_shard(shard_of(&key, self.shard_count()));
        // A persistent entity exists even while passivated.
        let exists = |local: &Shard| self.store.is_some() || local.rows.contains_key(&key);
        if guard.as_deref().is_some_and(exists) {
            self.watchers.add(key, asker);
        } else {
            asker.reply_from_service(&NOT_HERE);
        }
    }

    /// Modifies the watch list of an entity, if its shard is on this node.
    pub(crate) fn with_watchlist(&self, key: &Arc<str>, change: &mut dyn FnMut(&mut Watchlist)) {
        if let Some(local) = self.lock_shard(shard_of(key, self.shard_count())).as_mut() {
            let list = local.watches.entry(Arc::clone(key)).or_default();
            change(list);
            if list.is_empty() {
                local.watches.remove(key);
            }
        }
    }

    /// Queues a notice for an entity. Returns the notice if the entity's shard is not open on this
    /// node.
    pub(in crate::service) fn notify_terminated(
        &self,
        key: &Arc<str>,
        notice: Notice,
    ) -> Option<Notice> {
        let shard = shard_of(key, self.shard_count());
        // The watch may have been created on a node whose program accepts `Terminated`, although
        // this program does not.
        let wrap = self.wrap_terminated.get()?;
        let core = self.core.upgrade()?;
        let registered = Arc::clone(self.registered.get()?);
        let guard = self.lock_shard(shard);
        if guard.as_ref().is_none_or(|local| local.gate.is_closed()) {
            return Some(notice);
        }
        let delivery = notice.into_delivery(&core, registered)?;
        let mut message = wrap(delivery.message);
        message.set_envelope(delivery.envelope);
        self.push_to(guard, shard, key, &mut *message);
        None
    }
}
