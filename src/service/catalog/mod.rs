//! The catalog, through which clients find groups, singletons and entity hosts.
//!
//! ```text
//! member: shared state, membership ─▶ change log ◀── Fetch(cursor) ── client: replica ─▶ groups,
//!                                                ─── Changed ───────▶                    entities
//! ```
//!
//! A client follows one member at a time. The member keeps only the address of a client that is up
//! to date, and sends it a single hint at the next change. A member starts its log at the first
//! request, so a cluster without clients pays nothing.
//!
//! A member with connected clients keeps serving them for 250 ms after it has begun to exit or to
//! stop hosting a kind, unless its deadline is too short.

mod follower;
mod log;
mod pdu;
mod replica;
mod server;

use std::sync::Arc;

use self::pdu::{CatalogPdu, CatalogReply};
pub(super) use self::replica::{NODES, Replica};
pub(super) use self::server::Server;
use crate::node::Peers;
use crate::node::cluster::Cluster;
use crate::node::cluster::client_seeds::ClientSeeds;
use crate::node::core::Core;
use crate::node::hooks::{self, ServicePlan};
use crate::node::mailbox::route::Acceptor;
use crate::service::first_contact::FirstContact;

/// The startup definition of the catalog service. Any admitted peer may read the catalog.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(SERVICE_PATH),
    codecs: codecs![CatalogPdu, CatalogReply],
    allowed_senders: Peers::Any,
    start,
};

/// Starts a replica on a client with seeds, and a server on any other node.
fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let Some(seeds) = core.slots.get::<ClientSeeds>() else {
        let server = Server::new(core, cluster, core.slots.get()?);
        core.slots.insert(Arc::clone(&server));
        return hooks::service_acceptor(&server, |server, pdu, _, asker| {
            if let (CatalogPdu::Fetch(cursor), Some(asker)) = (pdu, asker) {
                server.fetch(cursor, asker);
            }
        });
    };
    FirstContact::expect(core, "no seed has answered yet");
    let replica = Arc::new(Replica::default());
    core.slots.insert(Arc::clone(&replica));
    core.tasks.spawn(follower::run(Arc::clone(core), Arc::clone(&replica), seeds));
    hooks::service_acceptor(&replica, |replica, _: CatalogPdu, _, _| replica.hint.notify_one())
}

/// The path of this service on each node.
const SERVICE_PATH: &str = "/system/catalog";
