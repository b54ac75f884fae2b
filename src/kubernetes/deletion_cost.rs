//! Pod deletion cost: a ReplicaSet deletes its pods with the lowest cost first. Singletons run on
//! the oldest member, so a higher cost for older members makes them move once instead of
//! repeatedly.

use std::sync::Arc;
use std::time::Duration;

use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::sleep;

use super::client::{Client, Request};
use super::error::Verb;
use super::pods::PODS;
use crate::backoff::Backoff;
use crate::membership::{ClusterState, Member, MemberStatus};
use crate::node::cluster::Cluster;

/// Keeps the annotation of `pod` in line with this node's rank by age.
pub(super) async fn run(client: Arc<Client>, cluster: Cluster, pod: String) {
    let mut view = cluster.view();
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    // Unknown at first, because an earlier run of the container may have left an annotation.
    let mut written = None;
    loop {
        let cost = cost_of(&view.borrow_and_update().state);
        if written != Some(cost) {
            let annotations = json!({ ANNOTATION: cost.map(|cost| cost.to_string()) });
            let patch = json!({ "metadata": { "annotations": annotations } });
            let request = Request::new(Verb::Patch, PODS).named(&pod).body(&patch);
            if let Err(error) = client.send::<IgnoredAny>(request).await {
                tracing::warn!(%error, pod, "failed to set the pod's deletion cost");
                written = None;
                sleep(backoff.next_delay()).await;
                continue;
            }
            written = Some(cost);
            backoff.reset();
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

/// Returns 3, 2 and 1 for the three oldest members of a data centre, and `None` for other nodes.
fn cost_of(state: &ClusterState) -> Option<usize> {
    let is_up = |member: &&Member| member.status() == MemberStatus::Up;
    let own = state.self_member().filter(is_up)?;
    let older = state.members().iter().filter(is_up).filter(|member| {
        member.profile().data_centre() == own.profile().data_centre() && member.is_older_than(own)
    });
    PROTECTED_MEMBERS.checked_sub(older.count()).filter(|cost| *cost > 0)
}

const ANNOTATION: &str = "controller.kubernetes.io/pod-deletion-cost";
const PROTECTED_MEMBERS: usize = 3;
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
