//! Waits for replication: for the acknowledgements of a write, for the initial sync, and for the
//! handover of the entries before this node leaves.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout, timeout_at};

use super::{SERVICE_PATH, StateService};
use crate::address::UniqueAddress;
use crate::backoff::Backoff;
use crate::deterministic::HashSet;
use crate::membership::{Member, MemberStatus, Phase};
use crate::node::RemoteRef;
use crate::node::clock::now;
use crate::node::cluster::ClusterView;
use crate::node::core::Core;
use crate::service::first_contact::FirstContact;
use crate::service::state::described::DescribedPdu;
use crate::service::state::pdu::{Entry, SharedEntry, StatePdu, SyncStatus};
use crate::service::state::transmit;
use crate::service::state::{Members, NotReached, Reached};
use crate::settings::PushTo;

impl StateService {
    /// Waits until the `wanted` number of members have acknowledged an entry, for at most `wait`.
    pub(crate) async fn wait_for_acks(
        &self,
        core: &Arc<Core>,
        entry: &Arc<Entry>,
        wanted: Members,
        wait: Duration,
    ) -> Result<Reached, NotReached> {
        let start = now();
        let mut acknowledged = HashSet::from_iter([core.local()]);
        loop {
            let state = self.cluster.state();
            // A member that has exited stays listed for a moment, but never answers.
            let has_exited = |node: &UniqueAddress| {
                state.member(node).is_some_and(|member| member.status() == MemberStatus::Exiting)
                    && core.live_incarnation(node.address()).as_ref() != Some(node)
            };
            let members = self.other_members(&[]).into_iter().filter(|node| !has_exited(node));
            let (confirmed, unconfirmed): (Vec<_>, Vec<_>) =
                members.partition(|member| acknowledged.contains(member));
            let needed = wanted.required(confirmed.len() + unconfirmed.len() + 1);
            let missing = needed.saturating_sub(confirmed.len() + 1);
            if missing == 0 {
                return Ok(Reached {
                    members: acknowledged.into_iter().collect(),
                    took: now() - start,
                });
            }
            let remaining = wait.saturating_sub(now() - start);
            if remaining.is_zero() {
                return Err(NotReached {
                    has: acknowledged.into_iter().collect(),
                    lacks: unconfirmed,
                    needed,
                });
            }
            // Ask in rounds, so that the wait does not include members that have been removed
            // meanwhile.
            let new_acks =
                store_on(core, entry, unconfirmed, missing, remaining.min(ASK_TIMEOUT)).await;
            if new_acks.len() < missing {
                sleep(RETRY_DELAY.min(remaining)).await;
            }
            acknowledged.extend(new_acks);
        }
    }

    /// Waits for the initial sync, after which this node has all entries that the other members had
    /// when this node joined. Also returns if there is no reachable member to sync from.
    pub(crate) async fn wait_for_sync(&self, core: &Arc<Core>) {
        let mut view = self.cluster.view();
        let is_settled = |view: &ClusterView| !matches!(view.phase, Phase::Joining | Phase::Idle);
        // A node outside a cluster has nothing to sync.
        if self.cluster.phase() == Phase::Joining && view.wait_for(is_settled).await.is_err() {
            return;
        }
        let local_uid = core.local().uid().get();
        let mut is_retry = false;
        while self.synced_uid.load(Ordering::Acquire) != local_uid {
            let others = if std::mem::replace(&mut is_retry, true) {
                self.choose_targets(core, PushTo::Members(2))
            } else {
                self.oldest_sources(core)
            };
            let (Some(first), Some(second)) = (others.first(), others.last()) else { break };
            let compare =
                |member| self.sync_with(core, member, ASK_TIMEOUT, |status| status.local_has_all);
            // The first member may be stalled without being marked unreachable yet, so try a second
            // member after a delay.
            let fallback = async {
                sleep(HEDGE_DELAY).await;
                compare(second).await
            };
            tokio::select! {
                biased;
                true = compare(first) => {}
                true = fallback => {}
                else => continue,
            }
            self.synced_uid.store(local_uid, Ordering::Release);
        }
        if is_known_to_members(&view.borrow()) {
            FirstContact::update(core, None);
        }
    }

    /// Returns the two oldest members to sync from. A younger member may have joined together with
    /// this node, and would confirm an empty table.
    fn oldest_sources(&self, core: &Core) -> Vec<UniqueAddress> {
        let state = self.cluster.state();
        let targets = self.choose_targets(core, PushTo::All);
        let mut members = Vec::from_iter(targets.iter().filter_map(|node| state.member(node)));
        members.sort_by(|one, other| one.age_order(other));
        members.iter().take(2).map(|member| member.node().clone()).collect()
    }

    /// Like [`wait_for_sync`](Self::wait_for_sync), but also waits while the members that this node
    /// could learn from are unreachable.
    pub(crate) async fn wait_for_full_sync(&self, core: &Arc<Core>) {
        let mut view = self.cluster.view();
        loop {
            view.mark_unchanged();
            self.wait_for_sync(core).await;
            let is_complete = self.synced_uid.load(Ordering::Acquire) == core.local().uid().get();
            let state = self.cluster.state();
            let is_partitioned =
                self.other_members(&[]).iter().any(|node| state.unreachable().contains(node));
            let is_stale = view.has_changed().unwrap_or(false);
            if is_complete || !is_partitioned && !is_stale || view.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until another member has all local entries. Called before leaving, because this node
    /// may hold the only copy of some entries.
    pub(super) async fn hand_over(&self, wait: Duration) {
        let Some(core) = self.core.upgrade().filter(|_| self.replicator.lock().table().len() > 0)
        else {
            return;
        };
        // Keep retrying: a busy member replies late, but has received some of the entries by then.
        let handover = async {
            // A stalled member may not be marked unreachable yet. A short first timeout leaves time
            // to try other members.
            let mut first_timeout = ASK_TIMEOUT.min(wait / FIRST_TIMEOUT_DIVISOR);
            loop {
                let targets = self.choose_targets(&core, PushTo::Members(HANDOVER_TARGETS));
                if targets.is_empty() {
                    return;
                }
                for target in targets {
                    if self
                        .sync_with(&core, &target, first_timeout, |status| status.remote_has_all)
                        .await
                    {
                        return;
                    }
                }
                // On an overloaded machine, every answer may take longer than the usual timeout.
                first_timeout = ASK_TIMEOUT.max(2 * first_timeout).min(wait);
                sleep(RETRY_DELAY).await;
            }
        };
        if timeout(wait, handover).await.is_err() {
            tracing::warn!(
                "timed out replicating shared state before leaving; recent writes may be lost"
            );
        }
    }

    /// Compares the whole table with a member's table until the replies satisfy `is_done`.
    ///
    /// Returns `false` if an ask fails or times out. The timeout is `first_timeout` for the first
    /// ask, and at least `ASK_TIMEOUT` for later asks.
    async fn sync_with(
        &self,
        core: &Arc<Core>,
        member: &UniqueAddress,
        first_timeout: Duration,
        is_done: fn(&SyncStatus) -> bool,
    ) -> bool {
        let Some(service) = RemoteRef::to_service(core, SERVICE_PATH, member.address()) else {
            return false;
        };
        let checksum = StatePdu::Checksum {
            checksum: self.replicator.lock().table().checksum(),
            forgotten: 0,
        };
        match service.ask::<_, SyncStatus>(&checksum, first_timeout).await {
            Ok(status) if is_done(&status) => return true,
            Ok(_) => {}
            Err(_) => return false,
        }
        let mut backoff = Backoff::new(RETRY_DELAY, ASK_TIMEOUT);
        loop {
            // New writes are pushed anyway. Repeat the comparison until all other entries have been
            // transferred.
            let mut all_done = true;
            let inventory = self.replicator.lock().inventory();
            for hashes in inventory {
                match transmit::compare(&service, hashes, ASK_TIMEOUT.max(first_timeout)).await {
                    Ok(status) => all_done &= is_done(&status),
                    Err(_) => return false,
                }
            }
            if all_done {
                return true;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Ends the wait for the first contact once the members know this node, and this node has
    /// fetched the entries. A node that does not use them yet fetches nothing, so that it causes no
    /// traffic.
    pub(super) async fn await_first_contact(self: Arc<Self>, core: Arc<Core>) {
        let mut view = self.cluster.view();
        drop(view.wait_for(|view| view.phase != Phase::Joining).await);
        FirstContact::update(&core, Some(NOT_ANSWERED));
        drop(view.wait_for(is_known_to_members).await);
        if !FirstContact::end_unless(&core, || self.is_started.load(Ordering::Acquire)) {
            self.wait_for_sync(&core).await;
            FirstContact::update(&core, None);
        }
    }
}

/// Returns whether all reachable members know that this node has joined, or this node has stopped
/// trying to join. The actors of any other member may refuse this node's messages.
fn is_known_to_members(view: &ClusterView) -> bool {
    let state = &view.state;
    let knows = |member: &Member| {
        let node = member.node();
        node == state.own()
            || state.seen().contains(node)
            || state.unreachable().contains(node)
            || member.status().is_ending()
    };
    let is_new = state.self_member().is_some_and(|own| own.status() == MemberStatus::Joining);
    view.phase != Phase::Joining
        && (view.is_outside() || !is_new || state.members().iter().all(knows))
}

/// Asks `members` to store an entry, and returns the members that acknowledged. Returns as soon as
/// `wanted` members have acknowledged, and at the latest after `wait`.
async fn store_on(
    core: &Arc<Core>,
    entry: &Arc<Entry>,
    members: Vec<UniqueAddress>,
    wanted: usize,
    wait: Duration,
) -> Vec<UniqueAddress> {
    let mut asks = JoinSet::new();
    let mut acknowledged = Vec::new();
    for member in members.into_iter().filter(|member| !core.is_excluded(member.address())) {
        let to = RemoteRef::to_service(core, SERVICE_PATH, member.address());
        let store = StatePdu::Store(SharedEntry(Arc::clone(entry)));
        let ask = async move {
            let status: Result<SyncStatus, _> = if store.has_formats() {
                to?.ask(&DescribedPdu(store), wait).await
            } else {
                to?.ask(&store, wait).await
            };
            status.is_ok_and(|status| status.remote_has_all).then_some(member)
        };
        core.tasks.spawn_in(&mut asks, ask);
    }
    let deadline = tokio::time::Instant::now() + wait;
    while acknowledged.len() < wanted {
        let Ok(Some(result)) = timeout_at(deadline, asks.join_next()).await else { break };
        acknowledged.extend(result.ok().flatten());
    }
    acknowledged
}

/// The number of members that a leaving node tries per round when handing over its entries. Rounds
/// repeat until a member confirms.
const HANDOVER_TARGETS: usize = 3;
/// The divisor of the handover time that gives the first timeout for each member. If all
/// `HANDOVER_TARGETS` members time out, half of the time remains.
const FIRST_TIMEOUT_DIVISOR: u32 = 6;
/// The timeout for a single ask to a member. The timeout is short because the member may be removed
/// during the wait.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before the initial sync also tries a second member. The delay is below the 0.5 s for
/// which `/readyz` waits.
const HEDGE_DELAY: Duration = Duration::from_millis(200);
/// The delay before retrying a request to members.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The reason why a node that has joined is waiting for its first contact.
pub(super) const NOT_ANSWERED: &str = "it has joined, but not all members have answered yet";
