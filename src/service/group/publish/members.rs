//! A member's upstreams, which follow the membership, and the hub's periodic work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::error::SubscribeError;
use super::hub::Hub;
use super::pdu::{Interest, SERVICE_PATH, Subject};
use super::queue::Wakers;
use super::rounds::{MAX_RETRY_DELAY, MIN_RETRY_DELAY, Rounds};
use super::upstream::Upstream;
use crate::address::{Address, Uid};
use crate::backoff::Backoff;
use crate::deterministic::watch;
use crate::membership::{MemberStatus, Phase};
use crate::node::RemoteRef;
use crate::node::cluster::{Cluster, ClusterView};
use crate::node::core::Core;

/// The membership for which the upstreams were created.
pub(super) struct KnownMembers {
    view: watch::Receiver<ClusterView>,
    /// Whether this node was joining a cluster, or had lost its membership.
    was_outside: bool,
}

impl KnownMembers {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let mut view = cluster.view();
        view.mark_changed();
        Self { view, was_outside: false }
    }
}

impl Hub {
    /// Follows the membership and frees memory until the node stops, and then ends all
    /// subscriptions.
    pub(super) async fn maintain(self: Arc<Self>, core: Arc<Core>) {
        let mut view = self.cluster.view();
        let mut ticks = core.tasks.ticks(TICK_INTERVAL);
        loop {
            self.update_members(&core);
            tokio::select! { biased;
                () = core.tasks.closing.cancelled() => break,
                _ = ticks.tick() => self.sweep(&core),
                Ok(()) = view.changed() => {}
            }
        }
        if let Some(relay) = &self.relay {
            relay.stop(&core);
        }
        let mut wakers = Wakers::default();
        let table = self.table.read();
        for queue in table.channels.values().flat_map(|channel| channel.queues()) {
            queue.close(&mut wakers);
        }
    }

    /// Waits until all reachable members know of these interests, but at most for 2 s. From then
    /// on, each loss is reported.
    pub(super) async fn tell_members(self: &Arc<Self>, core: &Arc<Core>, interests: &[Interest]) {
        self.update_members(core);
        let generation = {
            let table = self.table.read();
            interests.iter().map(|interest| table.generation_of(interest)).max().unwrap_or(0)
        };
        let is_settled = |upstream: &Arc<Upstream>| {
            let requests = upstream.requests.lock();
            requests.is_confirmed(generation) || requests.failure.is_some()
        };
        let all_settled = || self.table.read().upstreams.values().all(is_settled).then_some(());
        if generation > 0 {
            drop(timeout(MEMBER_WAIT, self.wait_for(all_settled)).await);
        }
        let mut table = self.table.write();
        for interest in interests.iter().filter(|it| it.subject == Subject::Messages) {
            table.promise(interest);
        }
    }

    fn sweep(&self, core: &Core) {
        self.sweep_sessions(core);
        if self.budget.is_tight() {
            for queue in self.table.read().channels.values().flat_map(|channel| channel.queues()) {
                queue.clear_if_stalled();
            }
        }
    }

    /// Gives each other member an upstream, if the membership has changed.
    fn update_members(self: &Arc<Self>, core: &Arc<Core>) {
        let mut wakers = Wakers::default();
        let mut known = self.members.lock();
        if self.relay.is_some() || !known.view.has_changed().unwrap_or(false) {
            return;
        }
        known.view.mark_unchanged();
        let phase = self.cluster.phase();
        let mut members = self.other_members(core);
        let mut table = self.table.write();
        // Members may have come and gone while this node was outside the cluster.
        let is_outside = !matches!(phase, Phase::Idle | Phase::Member | Phase::Exiting);
        let mut has_lost = std::mem::replace(&mut known.was_outside, is_outside) && !is_outside;
        table.upstreams.retain(|address, upstream| {
            let stays = members.get(address).copied() == upstream.uid;
            if stays {
                members.remove(address);
            } else {
                upstream.removed.cancel();
                has_lost = true;
            }
            stays
        });
        if has_lost {
            table.push_gaps(&mut wakers);
            self.progress.notify_waiters();
        }
        for (address, uid) in members {
            let upstream = Arc::new(Upstream { uid: Some(uid), ..Upstream::default() });
            table.upstreams.insert(address.clone(), Arc::clone(&upstream));
            let (hub, shared) = (Arc::clone(self), Arc::clone(core));
            core.tasks.spawn(async move {
                upstream
                    .removed
                    .run_until_cancelled(hub.follow(&shared, &upstream, &address))
                    .await;
            });
        }
    }

    fn other_members(&self, core: &Core) -> BTreeMap<Address, Uid> {
        if matches!(self.cluster.phase(), Phase::Stopped(_)) {
            return BTreeMap::new();
        }
        let state = self.cluster.state();
        let members = state.members().iter().filter(|member| member.status() != MemberStatus::Down);
        let nodes =
            members.map(|member| member.node()).filter(|node| node.address() != core.address());
        nodes.map(|node| (node.address().clone(), node.uid())).collect()
    }

    /// Keeps a session with a member whenever this node has any interest.
    async fn follow(&self, core: &Arc<Core>, upstream: &Upstream, address: &Address) {
        let mut rng = fastrand::Rng::with_seed(core.entropy.next_u64());
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let is_idle = || self.table.read().is_idle();
        loop {
            while is_idle() {
                upstream.inflow.lock().has_received = false;
                upstream.requests.lock().failure = None;
                upstream.wake.notified().await;
            }
            let session = async {
                let member = RemoteRef::to_service(core, SERVICE_PATH, address);
                let member = member.ok_or_else(|| SubscribeError::unreached("no transport"))?;
                let mut rounds = Rounds::open(self, upstream, &member).await?;
                backoff.reset();
                rounds.run(|is_due| is_due && is_idle()).await
            };
            let Err(error) = session.await else { continue };
            tracing::debug!(member = %address, %error, "subscriptions at a member were interrupted");
            if error == SubscribeError::TooMany && core.log.admit_once("subscriptions").is_some() {
                tracing::warn!(member = %address, %error, "member refuses this node's subscriptions");
            }
            upstream.requests.lock().fail(error);
            self.progress.notify_waiters();
            sleep(backoff.next_jittered(&mut rng)).await;
        }
    }
}

const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// For how long a new subscription waits for a slow member.
const MEMBER_WAIT: Duration = Duration::from_secs(2);
