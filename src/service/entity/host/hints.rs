//! Due hints: tell the host of an entity that a message has been stored for it.
//!
//! A hint only shortens the delay. If it is lost, the host finds the message with its next refresh.
//!
//! A hint carries the due time and the key's *slot*, which is a part of the key's hash. A hint with
//! a distant due time therefore causes no query.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::service::KindRegistry;
use crate::address::Address;
use crate::codec::{Bincode, RemoteMessage};
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::{RemoteRef, hooks};

/// Announces stored messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Due {
    kind: String,
    /// The slots of the receivers' keys, each with the due time in milliseconds.
    slots: Vec<(u16, u64)>,
}

impl RemoteMessage for Due {
    const MANIFEST: &'static str = "tellwire.v1.Due";
    type Codec = Bincode;
}

/// Asks a client's gateway to pass a hint on to the owner.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RelayedDue {
    kind: String,
    key: String,
    due: u64,
}

impl RemoteMessage for RelayedDue {
    const MANIFEST: &'static str = "tellwire.v1.RelayedDue";
    type Codec = Bincode;
}

/// Announces the cancellation of a task.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TaskCancelled {
    kind: String,
    key: String,
}

impl RemoteMessage for TaskCancelled {
    const MANIFEST: &'static str = "tellwire.v1.TaskCancelled";
    type Codec = Bincode;
}

impl TaskCancelled {
    fn apply(&self, kinds: &KindRegistry) -> Option<()> {
        crate::service::entity::ids::check_key(&self.key).ok()?;
        let runtime = kinds.known_kind(&self.kind)?.runtime()?;
        runtime.dispatcher()?.hint_cancelled(&self.key, &runtime);
        Some(())
    }
}

/// Starts the service that receives hints about cancelled tasks.
pub(crate) fn start_cancellations(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, hint: TaskCancelled, _, _| _ = hint.apply(kinds))
}

/// Starts the service that passes on the hints of clients.
pub(crate) fn start_relay(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, hint: RelayedDue, _, _| {
        if let Some(core) = kinds.core.upgrade().filter(|core| !core.address().is_nowhere()) {
            notify_owner(&core, &hint.kind, &hint.key, hint.due);
        }
    })
}

/// Starts the service that receives hints.
pub(crate) fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, hint: Due, _, _| {
        if let Some(runtime) = kinds.known_kind(&hint.kind).and_then(|kind| kind.runtime()) {
            for &(slot, due) in &hint.slots {
                runtime.hint(slot, due);
            }
        }
    })
}

/// Notifies the owner of an entity that a committed message is due at the time `due`.
pub(crate) fn notify_owner(core: &Arc<Core>, kind: &str, key: &str, due: u64) {
    let kind = core.slots.get::<KindRegistry>().and_then(|kinds| kinds.known_kind(kind));
    let Some(kind) = kind else { return };
    let slot = crate::store::slot_of(key);
    let Some(owner) = remote_owner(core, &kind, key) else {
        if let Some(runtime) = kind.runtime() {
            runtime.hint(slot, due);
        }
        return;
    };
    let kind = kind.name.to_string();
    if core.address().is_nowhere() {
        send(core, RELAY_PATH, &owner, &RelayedDue { kind, key: key.to_owned(), due });
    } else {
        send(core, PATH, &owner, &Due { kind, slots: vec![(slot, due)] });
    }
}

/// Notifies the owner of a task that its cancellation is committed.
pub(crate) fn notify_cancelled(core: &Arc<Core>, kind: &str, key: &str) {
    let Some(kinds) = core.slots.get::<KindRegistry>() else { return };
    let hint = TaskCancelled { kind: kind.to_owned(), key: key.to_owned() };
    match kinds.known_kind(kind).and_then(|kind| remote_owner(core, &kind, key)) {
        Some(owner) => send(core, CANCELLED_PATH, &owner, &hint),
        None => _ = hint.apply(&kinds),
    }
}

fn remote_owner(core: &Core, kind: &super::kind::Kind, key: &str) -> Option<Address> {
    let owner = kind.router.routes.read().owner(key).map(|owner| owner.node.address().clone());
    owner.filter(|owner| owner != core.address())
}

fn send<M: RemoteMessage>(core: &Arc<Core>, path: &str, to: &Address, hint: &M) {
    // A hint for an unreachable node would become a dead letter.
    let service = RemoteRef::to_service(core, path, to).filter(|service| !service.is_unreachable());
    if let Some(service) = service {
        drop(service.tell(hint));
    }
}

/// The path of the service that passes on the hints of clients.
pub(crate) const RELAY_PATH: &str = "/system/entity-due-relay";
/// The path of the service that receives hints about cancelled tasks.
pub(crate) const CANCELLED_PATH: &str = "/system/entity-cancelled";
/// The path of the service that receives hints.
pub(crate) const PATH: &str = "/system/entity-due";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_wire_format_is_stable() {
        let mut bytes = Vec::new();
        crate::codec::encode(&Due { kind: "k".to_owned(), slots: vec![(7, 9)] }, &mut bytes)
            .unwrap();
        assert_eq!(bytes, b"\x01k\x01\x07\x09");
    }
}
