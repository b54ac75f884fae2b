//! Entity routing on a client, which sends all messages of a kind to one host, its gateway.
//!
//! The gateway forwards each message to the owner. A client takes no part in shard handoffs, so
//! only a single path preserves the order of its tells. The client therefore keeps its gateway for
//! as long as no other host is in a better condition.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use super::router::Router;
use super::routing_table::HostStatus;
use crate::address::UniqueAddress;
use crate::node::core::Core;
use crate::service::catalog::Replica;
use crate::service::state::pdu::{Content, Entry};

/// What a client needs to know about a host. Unlike the host's status, the value does not change
/// when shards move.
#[derive(Serialize, Deserialize)]
struct ListedHost {
    uid: u64,
    is_leaving: bool,
}

/// The condition of a host. Lower values are better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Condition {
    is_disconnected: bool,
    is_unavailable: bool,
}

/// Returns the catalog's value for an entry of a kind.
pub(crate) fn summarize(entry: &Entry) -> Option<Content> {
    let HostStatus { uid, is_leaving, .. } = HostStatus::read(entry)?;
    Some(Content::encode(LISTED_HOST, &ListedHost { uid, is_leaving }))
}

impl Router {
    /// Updates the routing table of a client from the catalog.
    pub(in crate::service) fn choose_gateway(&self, core: &Arc<Core>, catalog: &Replica) {
        let mut routes = self.routes.write();
        let hosts = self.listed_hosts(core, catalog);
        let best = hosts.iter().map(|(_, condition)| *condition).min();
        let candidates = hosts.iter().filter(|(_, condition)| Some(*condition) == best);
        let candidates: Vec<_> = candidates.map(|(node, _)| node).collect();
        let current = candidates.iter().find(|node| routes.gateway() == Some(**node));
        // A random choice spreads the clients over the hosts.
        let random = || fastrand::Rng::with_seed(core.entropy.next_u64()).choice(&candidates);
        let gateway = current.or_else(random).copied();
        let nodes: Vec<_> = hosts.iter().map(|(node, _)| node).collect();
        if routes.set_gateway(core, &self.path, &nodes, gateway) {
            drop(routes);
            self.changes.send_replace(());
        }
    }

    fn listed_hosts(&self, core: &Core, catalog: &Replica) -> Vec<(UniqueAddress, Condition)> {
        let nodes = catalog.nodes();
        let read = |entry: &Arc<Entry>| {
            let host: ListedHost = entry.content.decode(LISTED_HOST)?;
            let listed = nodes.iter().find(|listed| {
                listed.node.uid().get() == host.uid && listed.node.address().as_str() == entry.key
            })?;
            let address = listed.node.address();
            let is_disconnected =
                core.peers.view(address, |peer| peer.is_disconnected.load(Ordering::Relaxed));
            let condition = Condition {
                is_disconnected: is_disconnected.unwrap_or(false),
                is_unavailable: host.is_leaving || !listed.is_available,
            };
            Some((listed.node.clone(), condition))
        };
        catalog.entries(&self.state).iter().filter_map(read).collect()
    }
}

/// The wire name of [`ListedHost`].
const LISTED_HOST: &str = "bincode:tellwire.v1.CatalogHost";
