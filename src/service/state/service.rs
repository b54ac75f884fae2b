//! Shared state service: guards the `Replicator` state machine with a lock and performs its I/O.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout, timeout_at};

use super::anti_entropy::{Replicator, Step, sample};
use super::described::DescribedPdu;
use super::pdu::{Entry, NewValue, SharedEntry, StatePdu, SyncStatus};
use super::recent::RecentWrites;
use super::transmit::{self, tell};
use super::{Members, NotReached, Reached, StateError};
use crate::address::{Address, UniqueAddress};
use crate::backoff::Backoff;
use crate::deterministic::HashSet;
use crate::membership::Member;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::{WallClock, now};
use crate::node::cluster::{Cluster, ClusterView};
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::node::observers::Publisher;
use crate::node::peer::Peer;
use crate::node::{Peers, RemoteRef, ReplyTo};
use crate::service::first_contact::FirstContact;
use crate::service::oversized;
use crate::settings::{PushTo, StateSettings};

/// The shared state service of a node.
pub(crate) struct StateService {
    core: Weak<Core>,
    pub(crate) cluster: Cluster,
    settings: StateSettings,
    clock: WallClock,
    replicator: Mutex<Replicator>,
    /// Wakes the gossip task when there are local writes to push.
    written: Notify,
    pub(super) changes: Publisher<Arc<Entry>>,
    /// Callbacks for each new entry. Services built on shared state use these callbacks to track
    /// changes.
    listeners: RwLock<Vec<Listener>>,
    /// Whether the gossip task is running. The task starts at the first local use, or at the first
    /// message from a member.
    is_started: AtomicBool,
    /// The UID of this node's last incarnation to complete the initial sync with other members, or
    /// 0 if none has.
    synced_uid: AtomicU64,
}

type Listener = Box<dyn Fn(&Entry) + Send + Sync>;

/// A guard owned by the gossip task, which ends the change streams when the node stops.
struct GossipTaskGuard(Arc<StateService>);

/// Starts the shared state service while the node starts.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let settings = core.settings.state.clone();
    let states = Arc::new(StateService {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        replicator: Mutex::new(Replicator::new(settings.clone())),
        written: Notify::new(),
        changes: Publisher::new(core.settings.observe.stream_capacity),
        listeners: RwLock::default(),
        is_started: AtomicBool::new(false),
        synced_uid: AtomicU64::new(0),
        settings,
        clock: core.clock.clone(),
    });
    core.slots.insert(Arc::clone(&states));
    if cluster.phase() == Phase::Joining {
        FirstContact::expect(core, "it is still joining; see `cluster().explain()` for the reason");
        core.tasks.spawn(Arc::clone(&states).await_first_contact(Arc::clone(core)));
    }
    hooks::before_leaving(core, &states, |states: Arc<StateService>, timeout| async move {
        states.hand_over(timeout).await;
    });
    hooks::service_acceptor(&states, |states, pdu, from, asker| {
        if let Some(node) = from.address() {
            states.handle(pdu, node, asker);
        }
    })
}

impl StateService {
    /// Registers a callback for each new entry, whether written locally or received from a member.
    ///
    /// The callback runs under the table's lock, and must not call back into this service.
    pub(crate) fn listen(&self, listener: impl Fn(&Entry) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(listener));
    }

    /// Writes an entry locally, and wakes the gossip task to push the entry to other members.
    pub(crate) fn write(
        &self,
        core: &Arc<Core>,
        state: &str,
        key: &str,
        value: impl Into<NewValue>,
        version: Option<u64>,
    ) -> Result<Arc<Entry>, StateError> {
        if core.tasks.closing.is_cancelled() {
            return Err(StateError::Stopped);
        }
        let mut replicator = self.replicator.lock();
        let entry = replicator.write(self.clock.moment(), state, key, value, version)?;
        self.notify_local(&entry);
        drop(replicator);
        self.written.notify_one();
        Ok(entry)
    }

    /// Notifies local listeners and subscribers of a new entry. The caller must hold the table's
    /// lock, so that notifications arrive in the order of the changes.
    fn notify_local(&self, entry: &Arc<Entry>) {
        for listener in self.listeners.read().iter() {
            listener(entry);
        }
        self.changes.publish(Arc::clone(entry));
    }

    pub(crate) fn get(&self, state: &str, key: &str) -> Option<Arc<Entry>> {
        self.replicator.lock().table().get(state, key).cloned()
    }

    pub(crate) fn entries(&self, state: &str) -> Vec<Arc<Entry>> {
        self.replicator.lock().table().entries(state).cloned().collect()
    }

    /// Returns the entries of all states whose names start with `prefix`.
    pub(crate) fn entries_with_prefix(&self, prefix: &str) -> Vec<Arc<Entry>> {
        self.replicator.lock().table().entries_with_prefix(prefix).cloned().collect()
    }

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
        while self.synced_uid.load(Ordering::Acquire) != local_uid {
            let others = self.choose_targets(core, PushTo::Members(2));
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
        FirstContact::update(core, None);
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
    async fn hand_over(&self, wait: Duration) {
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

    /// Handles a message from a member.
    fn handle(self: &Arc<Self>, pdu: StatePdu, from: &Address, mut reply_to: Option<ReplyTo>) {
        let Some(core) = self.core.upgrade() else { return };
        self.ensure_started(&core);
        let limit = oversized::limit_for(&core, from);
        let mut steps = Vec::new();
        {
            let mut replicator = self.replicator.lock();
            replicator.handle(self.clock.moment(), from, pdu, limit, &mut steps);
            for step in &steps {
                if let Step::New(entry) = step {
                    self.notify_local(entry);
                }
            }
        }
        for step in steps {
            match step {
                Step::New(_) => {}
                Step::Rejected(error) => {
                    if let Some(held_back) = core.log.admit_once(format!("state {from}")) {
                        tracing::warn!(
                            node = %from,
                            %error,
                            held_back,
                            "rejected a shared state entry from another member"
                        );
                    }
                }
                Step::Tell(pdu) => tell(&core, from, &pdu),
                Step::SendPending => self.send_pending(&core, from.clone()),
                Step::Reply(status) => {
                    if let Some(reply_to) = reply_to.take() {
                        reply_to.reply_from_service(&status);
                    }
                }
            }
        }
    }

    /// Spawns a task that sends a member its queued entries, with backpressure.
    fn send_pending(self: &Arc<Self>, core: &Arc<Core>, node: Address) {
        let states = Arc::clone(self);
        let to = RemoteRef::to_service(core, SERVICE_PATH, &node);
        core.tasks.spawn(async move {
            loop {
                let next = states.replicator.lock().next_pending(&node);
                let Some(missing) = next else { return };
                // The member may have left the cluster meanwhile.
                let to = to.as_ref().filter(|to| to.core().is_among(&Peers::Members, &node));
                let sent = match to {
                    Some(to) => transmit::send(to, missing).await.is_ok(),
                    None => false,
                };
                if !sent {
                    return states.replicator.lock().discard_pending(&node);
                }
            }
        });
    }

    /// Ends the wait for the first contact once this node has joined, and has fetched the entries.
    /// A node that does not use them yet fetches nothing, so that it causes no traffic.
    async fn await_first_contact(self: Arc<Self>, core: Arc<Core>) {
        drop(self.cluster.view().wait_for(|view| view.phase != Phase::Joining).await);
        let deadline = now() + FIRST_USE_WAIT;
        let is_used = || self.is_started.load(Ordering::Acquire);
        while !is_used() && !self.other_members(&[]).is_empty() && now() < deadline {
            tokio::time::sleep(FIRST_USE_POLL).await;
        }
        if !FirstContact::end_unless(&core, is_used) {
            self.wait_for_sync(&core).await;
        }
    }

    /// Starts the gossip task, unless the task is already running.
    pub(crate) fn ensure_started(self: &Arc<Self>, core: &Arc<Core>) {
        if !self.is_started.swap(true, Ordering::AcqRel) {
            let guard = GossipTaskGuard(Arc::clone(self));
            core.tasks.spawn(async move { guard.0.run().await });
        }
    }

    async fn run(&self) {
        let mut round = interval(self.settings.gossip_interval);
        round.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut view = self.cluster.view();
        let mut is_member = false;
        let mut recent = RecentWrites::default();
        let mut paused_until = None;
        view.mark_changed();
        loop {
            let written = async {
                if let Some(until) = paused_until.filter(|until| now() < *until) {
                    tokio::time::sleep_until(tokio::time::Instant::from_std(until)).await;
                }
                self.written.notified().await;
            };
            let (mut is_round, has_changed) = tokio::select! { biased;
                _ = round.tick() => (true, false),
                Ok(()) = view.changed() => (false, true),
                () = written => (false, false),
            };
            let Some(core) = self.core.upgrade() else { return };
            if has_changed {
                let was_member = is_member;
                is_member = self.cluster.phase() == Phase::Member;
                // A node that has just become a member starts a comparison immediately.
                is_round = is_member && !was_member;
                self.resend_recent(&core, &mut recent);
            }
            let pushes = self.replicator.lock().take_pushes();
            recent.record(now(), &pushes);
            if !pushes.is_empty() {
                let mut targets = self.choose_targets(&core, self.settings.push_to);
                targets.extend(self.linked_leavers(&core));
                // In a large cluster, the writes that closely follow each other share a message.
                let pause = (targets.len() / TARGETS_PER_PAUSE_MS).min(MAX_PAUSE_MS);
                paused_until = Some(now() + Duration::from_millis(pause as u64));
                for pdu in &pushes {
                    for member in &targets {
                        tell(&core, member.address(), pdu);
                    }
                }
            }
            if is_round {
                let target = self.choose_targets(&core, PushTo::Members(1));
                let checksum = self.replicator.lock().start_comparison(self.clock.moment());
                if let (Some(member), Some(checksum)) = (target.first(), checksum) {
                    tell(&core, member.address(), &checksum);
                }
            }
        }
    }

    /// Resends recent writes to members that may have missed them.
    fn resend_recent(&self, core: &Arc<Core>, recent: &mut RecentWrites) {
        let state = self.cluster.state();
        let is_up =
            |node: &_| state.member(node).is_some_and(|member| member.status() == MemberStatus::Up);
        let missed = recent.resend_targets(self.other_members(&[]), state.own(), &is_up);
        if missed.is_empty() {
            return;
        }
        let Some(pdu) = recent.resend_message(self.replicator.lock().table()) else { return };
        let targets =
            self.choose_targets_where(core, self.settings.push_to, |node| missed.contains(node));
        for member in &targets {
            tell(core, member.address(), &pdu);
        }
    }

    /// Returns the leaving members that are still connected. They keep no entries for the cluster,
    /// but they and their clients route messages until the end.
    fn linked_leavers(&self, core: &Core) -> Vec<UniqueAddress> {
        let state = self.cluster.state();
        let mut members = self.other_members(&[]);
        members.retain(|node| {
            let lists_state = |peer: &Peer| peer.negotiation.lists::<StatePdu>() == Some(true);
            state.member(node).is_some_and(is_leaving)
                && core.live_incarnation(node.address()).as_ref() == Some(node)
                && core.peers.view(node.address(), lists_state) == Some(true)
        });
        members
    }

    /// Chooses random targets among the other members that are reachable, are not leaving, and
    /// support shared state.
    fn choose_targets(&self, core: &Core, push_to: PushTo) -> Vec<UniqueAddress> {
        self.choose_targets_where(core, push_to, |_| true)
    }

    fn choose_targets_where(
        &self,
        core: &Core,
        push_to: PushTo,
        is_wanted: impl Fn(&UniqueAddress) -> bool,
    ) -> Vec<UniqueAddress> {
        let state = self.cluster.state();
        let mut members = self.other_members(&state.unreachable().iter().collect::<Vec<_>>());
        members.retain(is_wanted);
        members.retain(|node| {
            let supports_state =
                core.peers.view(node.address(), |peer| peer.negotiation.lists::<StatePdu>());
            !state.member(node).is_some_and(is_leaving)
                && supports_state.flatten() != Some(false)
                && !core.is_excluded(node.address())
        });
        sample(&mut members, push_to, &mut fastrand::Rng::with_seed(core.entropy.next_u64()));
        members
    }

    fn other_members(&self, excluded: &[&UniqueAddress]) -> Vec<UniqueAddress> {
        if self.cluster.view().borrow().is_outside() {
            // The membership state still lists the members of the former cluster.
            return Vec::new();
        }
        let state = self.cluster.state();
        let is_other = |node: &&UniqueAddress| *node != state.own() && !excluded.contains(node);
        let members = state.members().iter().filter(|member| member.status() != MemberStatus::Down);
        members.map(|member| member.node()).filter(is_other).cloned().collect()
    }
}

fn is_leaving(member: &Member) -> bool {
    matches!(member.status(), MemberStatus::Leaving | MemberStatus::Exiting)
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

impl Drop for GossipTaskGuard {
    fn drop(&mut self) {
        self.0.changes.close();
    }
}

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/state";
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
/// The number of targets of a push for which the next push waits one millisecond.
const TARGETS_PER_PAUSE_MS: usize = 5;
const MAX_PAUSE_MS: usize = 20;
/// The delay before retrying a request to members.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long after joining a node fetches the entries for its first tells, and how often it checks
/// whether it has any.
const FIRST_USE_WAIT: Duration = Duration::from_secs(1);
const FIRST_USE_POLL: Duration = Duration::from_millis(20);
