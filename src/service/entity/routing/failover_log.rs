//! Failover log: records when shards become unavailable, are taken over, and are served again.
//!
//! Each node reports its own observations. A graceful handoff is not a failover, and is not logged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::routing_table::RoutingTable;
use crate::address::UniqueAddress;
use crate::diagnostic::Code;
use crate::membership::explain::list;
use crate::node::clock::now;

/// Tracks the shards of one kind whose owners have become unreachable.
#[derive(Debug, Default)]
pub(crate) struct FailoverLog {
    outage: Option<Outage>,
}

/// An outage, which lasts until all shards that became unavailable are served again.
#[derive(Debug)]
struct Outage {
    since: Instant,
    /// The affected shards, each with the owner that became unreachable first.
    lost_owners: BTreeMap<usize, UniqueAddress>,
    has_logged_takeover: bool,
}

impl FailoverLog {
    /// Compares the current shard owners with the earlier owners, and logs the changes.
    pub(crate) fn update(&mut self, kind: &str, routes: &RoutingTable) {
        self.add_lost_shards(kind, routes);
        if self.outage.as_mut().is_some_and(|outage| outage.is_resolved(kind, routes)) {
            self.outage = None;
        }
    }

    fn add_lost_shards(&mut self, kind: &str, routes: &RoutingTable) {
        let mut shards = 0;
        let mut hosts = BTreeSet::new();
        for (shard, owner) in routes.lost_shards() {
            let outage = self.outage.get_or_insert_with(Outage::new);
            outage.lost_owners.entry(shard).or_insert_with(|| {
                shards += 1;
                hosts.insert(owner.address());
                owner.clone()
            });
        }
        if shards > 0 {
            let hosts = list(&Vec::from_iter(hosts));
            tracing::warn!(
                code = %Code::EntityShardsUnreachable,
                kind,
                shards,
                hosts,
                "entity shards are unavailable; their host is unreachable"
            );
        }
    }
}

impl Outage {
    fn new() -> Self {
        Self { since: now(), lost_owners: BTreeMap::new(), has_logged_takeover: false }
    }

    /// Logs the progress of the failover, and returns whether all shards are served again.
    fn is_resolved(&mut self, kind: &str, routes: &RoutingTable) -> bool {
        let mut served = 0;
        let mut moved = 0;
        for (shard, lost_owner) in &self.lost_owners {
            if let Some(owner) = routes.reachable_owner(*shard) {
                served += 1;
                moved += usize::from(owner != lost_owner);
            }
        }
        let shards = self.lost_owners.len();
        let elapsed = now() - self.since;
        if moved > 0 && !self.has_logged_takeover {
            self.has_logged_takeover = true;
            tracing::info!(
                kind,
                shards,
                moved,
                ?elapsed,
                "other hosts are taking over entity shards"
            );
        }
        if served == shards {
            tracing::info!(kind, shards, moved, ?elapsed, "entity shards are available again");
        }
        served == shards
    }
}
