//! Connects the dispatcher of a persistent kind to the other hosts and to the clock.

use std::sync::Arc;

use super::kind::Kind;
use super::service::KindRegistry;
use super::states::States;
use super::stored::PendingMessages;
use super::{clock_correction, hints, index_audit, indexer, schedules};
use crate::address::UniqueAddress;
use crate::node::core::Core;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::stored::dispatcher::{Dispatcher, Hosts};
use crate::service::entity::storage::{collections, receipts};

/// The hosts according to this node's routing tables.
pub(crate) struct KnownHosts;

impl Hosts for KnownHosts {
    fn notify_owner(&self, core: &Arc<Core>, kind: &str, key: &str, due: u64) {
        // The receiver of an outcome may be of a kind whose routes this node has never needed.
        if core.slots.get::<KindRegistry>().and_then(|kinds| kinds.kind(core, kind)).is_some() {
            hints::notify_owner(core, kind, key, due);
        }
    }

    fn notify_cancelled(&self, core: &Arc<Core>, kind: &str, key: &str) {
        hints::notify_cancelled(core, kind, key);
    }

    fn others(&self, core: &Core, kind: &str) -> Vec<UniqueAddress> {
        let kind = core.slots.get::<KindRegistry>().and_then(|kinds| kinds.known_kind(kind));
        kind.map(|kind| schedules::other_hosts(core, &kind)).unwrap_or_default()
    }
}

/// Delivers the stored messages of a kind and maintains its data, until the node shuts down.
pub(crate) async fn run(core: Arc<Core>, kind: Arc<Kind>, runtime: Arc<EntityRuntime>) {
    let Some((store, dispatcher)) = runtime.store().zip(runtime.dispatcher()) else { return };
    let Some(verdicts) = kind.index_verdicts() else { return };
    let messages =
        PendingMessages { core, store: store.store().clone(), kind: Arc::clone(&kind.name) };
    let states = States {
        core: Arc::clone(&messages.core),
        kind: Arc::clone(&kind),
        runtime: Arc::clone(&runtime),
        store: messages.store.clone(),
    };
    let Dispatcher { clock, backoff, keep_replies, .. } = &**dispatcher;
    tokio::select! { biased;
        () = dispatcher.dispatch(&messages.core, store, &runtime) => {}
        () = dispatcher.poll_buckets(&messages.core, store) => {}
        () = schedules::compare(&kind, dispatcher, &messages) => {}
        () = clock_correction::run(&messages, clock, backoff) => {}
        () = receipts::expire(&messages.core, &messages.store, clock, *keep_replies) => {}
        () = collections::sweep(&messages.core, &messages.store, clock, store.collections()) => {}
        () = indexer::run(&states, clock) => {}
        () = index_audit::run(&states, &verdicts) => {}
    }
}
