//! The watches on entities, and the watches that entities hold on other actors.

use std::sync::Arc;

use crate::node::{Envelope, ReplyTo};
use crate::service::entity::ids::{NOT_HERE, shard_of};
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::dispatch::shard::Shard;
use crate::service::entity::runtime::watch_list::Watchlist;
use crate::service::watch::Terminated;
use crate::service::watch::entity::TargetName;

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

    /// Notifies an entity that a watched actor has terminated. Returns `false` if the entity's
    /// shard is not open on this node.
    pub(in crate::service) fn notify_terminated(
        &self,
        key: &Arc<str>,
        watched: &TargetName,
        terminated: &Terminated,
    ) -> bool {
        let shard = shard_of(key, self.shard_count());
        // The watch may have been created on a node whose program accepts `Terminated`, although
        // this program does not.
        let Some(wrap) = self.wrap_terminated.get() else { return true };
        let mut guard = self.lock_shard(shard);
        let Some(local) = guard.as_mut().filter(|local| !local.gate.is_closed()) else {
            return false;
        };
        if let Some(list) = local.watches.get_mut(key) {
            list.remove(watched);
        }
        let sender = Some(Arc::new(terminated.path.clone()));
        let mut message = wrap(terminated.clone());
        message.set_envelope(Envelope { sender, ..Envelope::default() });
        self.push_to(guard, shard, key, &mut *message);
        true
    }
}
