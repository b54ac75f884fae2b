//! Admin queries for entities: statistics per kind, and the location of an entity.

use super::report::{BusyKeyReport, EntitiesReport, StoredCounts};
use crate::event::OneLine;
use crate::node::{Node, RemoteRef};
use crate::service::entity::metrics::{self, KindMetrics};
use crate::service::group::RouteError;

/// Returns a report for each entity kind that the node hosts or sends to.
pub(super) fn list(node: &Node) -> Vec<EntitiesReport> {
    let report = |metrics: KindMetrics| EntitiesReport {
        kind: OneLine(metrics.kind).to_string(),
        here: metrics.entities as u64,
        shards: metrics.shards as u64,
        all_shards: metrics.total_shards as u64,
        moving: metrics.moving as u64,
        waiting: metrics.buffered as u64,
        unknown_outcomes: metrics.unknown_outcomes,
        observed_keys: metrics.observed_keys as u64,
        busiest_keys: Vec::from_iter(metrics.busiest_keys.into_iter().map(|busy| BusyKeyReport {
            key: OneLine(busy.key).to_string(),
            queued: busy.queued as u64,
            refused: busy.refused,
        })),
        stored: metrics.stored.map(|stored| StoredCounts {
            delivered: stored.delivered,
            lateness_ms: stored.lateness_ms,
            retried: stored.retried,
            exhausted: stored.exhausted,
            parked: stored.parked,
            given_up: stored.given_up,
            repeated: stored.repeated,
            running_tasks: stored.running_tasks,
        }),
    };
    metrics::kind_metrics(node).into_iter().map(report).collect()
}

/// Returns the address of the node that hosts an entity, or `None` while the entity's shard has no
/// owner.
pub(super) fn location(node: &Node, kind: &str, key: &str) -> Result<Option<String>, String> {
    match metrics::locate(node, kind, key) {
        Ok(owner) => Ok(owner.map(|owner| owner.to_string())),
        Err(RouteError::NoHost { kind }) => Err(format!(
            "no node is known to host entities of kind `{kind}`; run `tellwire explain` for \
             possible causes"
        )),
        Err(error) => Err(error.to_string()),
    }
}

/// Converts a reference to an entity kind on a host into a reference to the entity with the given
/// key.
///
/// # Errors
/// Returns [`RouteError::Key`] if the key is invalid.
pub fn entity_at(kind: RemoteRef, key: &str) -> Result<RemoteRef, RouteError> {
    metrics::check_key(key).map(|()| kind.with_key(key.into()))
}
