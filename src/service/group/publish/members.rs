//! A member's upstreams, which follow the membership, and the hub's periodic work.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::error::SubscribeError;
use super::hub::Hub;
use super::outage::Outage;
use super::pdu::{Interest, SERVICE_PATH, Subject};
use super::queue::Wakers;
use super::rounds::{MAX_RETRY_DELAY, MIN_RETRY_DELAY, Rounds};
use super::upstream::Upstream;
use crate::address::{Address, Uid};
use crate::backoff::Backoff;
use crate::deterministic::watch;
use crate::membership::{MemberStatus, Phase};
use crate::node::RemoteRef;
use crate::node::clock::now;
use crate::node::cluster::{Cluster, ClusterView};
use crate::node::core::Core;

/// The membership for which the upstreams were created.
pub(super) struct KnownMembers {
    view: watch::Receiver<ClusterView>,
    members: BTreeMap<Address, KnownMember>,
    /// Whether this node was joining a cluster, or had lost its membership.
    was_outside: bool,
    /// The time that an isolated member takes to down itself.
    time_to_be_downed: Duration,
    /// The time by which all downed members have certainly stopped publishing.
    last_gap_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct KnownMember {
    uid: Uid,
    is_exiting: bool,
}

impl KnownMembers {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let mut view = cluster.view();
        view.mark_changed();
        Self {
            view,
            members: BTreeMap::new(),
            was_outside: false,
            time_to_be_downed: Duration::ZERO,
            last_gap_at: None,
        }
    }

    /// Reads the membership. Returns whether the subscribers may have lost messages.
    fn update(&mut self, core: &Core, cluster: &Cluster) -> bool {
        self.view.mark_unchanged();
        let (phase, state) = (cluster.phase(), cluster.state());
        let members = state.members().iter().filter(|member| {
            member.status() != MemberStatus::Down
                && member.node().address() != core.address()
                && !matches!(phase, Phase::Stopped(_))
        });
        let members = members.map(|member| {
            let is_exiting = member.status() == MemberStatus::Exiting;
            (member.node().address().clone(), KnownMember { uid: member.node().uid(), is_exiting })
        });
        let mut gone = std::mem::replace(&mut self.members, members.collect());
        gone.retain(|address, old| self.members.get(address).is_none_or(|new| new.uid != old.uid));
        self.time_to_be_downed = cluster.time_to_be_downed().unwrap_or(self.time_to_be_downed);
        // A member that was downed while it was alive goes on publishing until it finds out.
        if gone.values().any(|member| !member.is_exiting) {
            self.last_gap_at = Some(now() + 2 * self.time_to_be_downed);
        }
        // Members may have come and gone while this node was outside the cluster.
        let is_outside = !matches!(phase, Phase::Idle | Phase::Member | Phase::Exiting);
        let has_joined = std::mem::replace(&mut self.was_outside, is_outside) && !is_outside;
        has_joined || !gone.is_empty()
    }
}

impl Hub {
    /// Follows the membership and frees memory until the node stops or leaves for good, and then
    /// ends all subscriptions and sessions.
    pub(super) async fn maintain(self: Arc<Self>, core: Arc<Core>) {
        let mut view = self.cluster.view();
        let mut ticks = core.tasks.ticks(TICK_INTERVAL);
        loop {
            self.update_members(&core);
            if self.cluster.will_not_rejoin() {
                self.ended.cancel();
            }
            tokio::select! { biased;
                () = self.ended.cancelled() => break,
                _ = ticks.tick() => self.sweep(&core),
                Ok(()) = view.changed() => {}
            }
        }
        self.has_ended.store(true, Ordering::Relaxed);
        self.sweep_sessions(&core);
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
            drop(timeout(MEMBER_WAIT, self.progress.wait_for(generation, all_settled)).await);
        }
        let mut table = self.lock_table();
        for interest in interests.iter().filter(|it| it.subject == Subject::Messages) {
            table.promise(interest);
        }
    }

    fn sweep(&self, core: &Core) {
        self.sweep_sessions(core);
        let is_due = self.members.lock().last_gap_at.take_if(|at| *at <= now()).is_some();
        if is_due {
            self.lock_table().push_gaps();
        }
        if self.budget.is_tight() {
            for queue in self.table.read().channels.values().flat_map(|channel| channel.queues()) {
                queue.clear_if_stalled();
            }
        }
    }

    /// Gives each other member an upstream, if the membership has changed.
    fn update_members(self: &Arc<Self>, core: &Arc<Core>) {
        let mut known = self.members.lock();
        if self.relay.is_some() || !known.view.has_changed().unwrap_or(false) {
            return;
        }
        let has_lost = known.update(core, &self.cluster);
        let mut table = self.lock_table();
        table.upstreams.retain(|address, upstream| {
            let stays = known.members.get(address).map(|member| member.uid) == upstream.uid;
            if !stays {
                upstream.removed.cancel();
            }
            stays
        });
        for (address, KnownMember { uid, .. }) in known.members.clone() {
            let Entry::Vacant(entry) = table.upstreams.entry(address.clone()) else { continue };
            let upstream = Arc::new(Upstream { uid: Some(uid), ..Upstream::default() });
            entry.insert(Arc::clone(&upstream));
            let (hub, shared) = (Arc::clone(self), Arc::clone(core));
            core.tasks.spawn(async move {
                let following = hub.follow(&shared, &upstream, &address);
                upstream.removed.run_until_cancelled(following).await;
            });
        }
        drop(known);
        if has_lost {
            table.push_gaps();
            drop(table);
            self.progress.notify_all();
        }
    }

    /// Keeps a session with a member whenever this node has any interest.
    async fn follow(&self, core: &Arc<Core>, upstream: &Upstream, address: &Address) {
        let mut rng = fastrand::Rng::with_seed(core.entropy.next_u64());
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut outage = Outage::default();
        let is_idle = || self.table.read().is_idle();
        loop {
            while is_idle() {
                outage = Outage::default();
                upstream.inflow.lock().has_received = false;
                upstream.requests.lock().failure = None;
                upstream.wake.notified().await;
            }
            let session = async {
                let member = RemoteRef::to_service(core, SERVICE_PATH, address);
                let member = member.ok_or_else(|| SubscribeError::unreached("no transport"))?;
                let mut rounds = Rounds::open(self, upstream, &member).await?;
                let ended = rounds.run(|is_due| is_due && is_idle()).await;
                // A session that is refused halfway through its interests does not end an outage.
                if ended != Err(SubscribeError::TooMany) {
                    backoff.reset();
                    outage = Outage::default();
                }
                ended
            };
            let Err(error) = session.await else { continue };
            tracing::debug!(member = %address, %error, "subscription session was interrupted");
            outage.record(self, core, Some(address), &error);
            upstream.requests.lock().fail(error);
            self.progress.notify_all();
            sleep(backoff.next_jittered(&mut rng)).await;
        }
    }
}

const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// For how long a new subscription waits for a slow member.
const MEMBER_WAIT: Duration = Duration::from_secs(2);
