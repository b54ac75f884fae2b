//! Shared state service: guards the `Exchange` state machine with a lock and performs its I/O.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout, timeout_at};

use super::anti_entropy::{Exchange, Step, choose};
use super::pdu::{Content, Entry, Shared, StatePdu, Stored};
use super::recent::Lately;
use super::{Members, NotReached, Reached, StateError};
use crate::address::{Address, UniqueAddress};
use crate::backoff::Backoff;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::{WallClock, now};
use crate::node::cluster::{Cluster, ClusterView};
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::node::observers::Publisher;
use crate::node::{Peers, RemoteRef, ReplyTo};
use crate::settings::{PushTo, StateSettings};

/// The shared state service of a node.
pub(crate) struct States {
    core: Weak<Core>,
    pub(crate) cluster: Cluster,
    settings: StateSettings,
    clock: WallClock,
    exchange: Mutex<Exchange>,
    /// Wakes the gossip task when there are local writes to push.
    written: Notify,
    pub(super) changes: Publisher<Arc<Entry>>,
    /// Callbacks for each new entry. Services built on shared state use these callbacks to track
    /// changes.
    listeners: RwLock<Vec<Listener>>,
    /// Whether the gossip task is running. The task starts at the first local use, or at the first
    /// message from a member.
    is_awake: AtomicBool,
    /// The UID of this node's last incarnation to complete the initial sync with other members, or
    /// 0 if none has.
    ready: AtomicU64,
}

type Listener = Box<dyn Fn(&Entry) + Send + Sync>;

/// A guard owned by the gossip task, which ends the change streams when the node stops.
struct Awake(Arc<States>);

/// Starts the shared state service while the node starts.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let settings = core.settings.state.clone();
    let states = Arc::new(States {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        exchange: Mutex::new(Exchange::new(settings.clone())),
        written: Notify::new(),
        changes: Publisher::new(core.settings.observe.stream_capacity),
        listeners: RwLock::default(),
        is_awake: AtomicBool::new(false),
        ready: AtomicU64::new(0),
        settings,
        clock: core.clock.clone(),
    });
    core.slots.put(Arc::clone(&states));
    hooks::before_leaving(core, &states, |states: Arc<States>, time| async move {
        states.hand_over(time).await;
    });
    hooks::takes(&states, |states, pdu, from, asker| {
        if let Some(node) = from.address() {
            states.take(pdu, node, asker);
        }
    })
}

impl States {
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
        place: (&str, &str),
        content: Content,
        version: Option<u64>,
    ) -> Result<Arc<Entry>, StateError> {
        if core.tasks.closing.is_cancelled() {
            return Err(StateError::Stopped);
        }
        let mut exchange = self.exchange.lock();
        let entry = exchange.write(self.clock.moment(), place, content, version)?;
        self.tell_here(&entry);
        drop(exchange);
        self.written.notify_one();
        Ok(entry)
    }

    /// Notifies local listeners and subscribers of a new entry. The caller must hold the table's
    /// lock, so that notifications arrive in the order of the changes.
    fn tell_here(&self, entry: &Arc<Entry>) {
        self.listeners.read().iter().for_each(|listener| listener(entry));
        self.changes.publish(Arc::clone(entry));
    }

    pub(crate) fn get(&self, state: &str, key: &str) -> Option<Arc<Entry>> {
        self.exchange.lock().table().get(state, key).cloned()
    }

    pub(crate) fn of_state(&self, state: &str) -> Vec<Arc<Entry>> {
        self.exchange.lock().table().of_state(state).cloned().collect()
    }

    /// Returns the entries of all states whose names start with `prefix`.
    pub(crate) fn of_prefix(&self, prefix: &str) -> Vec<Arc<Entry>> {
        self.exchange.lock().table().of_prefix(prefix).cloned().collect()
    }

    /// Waits until the `wanted` number of members have acknowledged an entry, for at most `wait`.
    pub(crate) async fn reached(
        &self,
        core: &Arc<Core>,
        entry: &Arc<Entry>,
        (wanted, wait): (Members, Duration),
    ) -> Result<Reached, NotReached> {
        let begun = now();
        let mut has = HashSet::from([core.local()]);
        loop {
            let members = self.members(&[]).into_iter();
            let (there, lacks): (Vec<_>, Vec<_>) = members.partition(|it| has.contains(it));
            let needed = wanted.of(there.len() + lacks.len() + 1);
            let missing = needed.saturating_sub(there.len() + 1);
            if missing == 0 {
                return Ok(Reached { members: has.into_iter().collect(), took: now() - begun });
            }
            let left = wait.saturating_sub(now() - begun);
            if left.is_zero() {
                return Err(NotReached { has: has.into_iter().collect(), lacks, needed });
            }
            // Ask in rounds, so that the wait does not include members that have been removed
            // meanwhile.
            let new = store_at(core, entry, lacks, (missing, left.min(ROUND))).await;
            if new.len() < missing {
                sleep(AGAIN_AFTER.min(left)).await;
            }
            has.extend(new);
        }
    }

    /// Waits for the initial sync, after which this node has all entries that the other members had
    /// when this node joined. Also returns if there is no reachable member to sync from.
    pub(crate) async fn when_ready(&self, core: &Arc<Core>) {
        let mut view = self.cluster.view();
        let is_settled = |view: &ClusterView| !matches!(view.phase, Phase::Joining | Phase::Idle);
        // A node outside a cluster has nothing to sync.
        if self.cluster.phase() == Phase::Joining && view.wait_for(is_settled).await.is_err() {
            return;
        }
        let own = core.local().uid().get();
        while self.ready.load(Ordering::Acquire) != own {
            let others = self.choose(core, PushTo::Members(2));
            let (Some(one), Some(other)) = (others.first(), others.last()) else { return };
            let compare = |with| self.compare_all(core, with, ROUND, |stored| stored.is_here);
            // The first member may be stalled without being marked unreachable yet, so try a second
            // member after a delay.
            let instead = async {
                sleep(STALLED_AFTER).await;
                compare(other).await
            };
            tokio::select! {
                biased;
                true = compare(one) => {}
                true = instead => {}
                else => continue,
            }
            self.ready.store(own, Ordering::Release);
        }
    }

    /// Like [`when_ready`](Self::when_ready), but also waits while the members that this node could
    /// learn from are unreachable.
    pub(crate) async fn when_complete(&self, core: &Arc<Core>) {
        let mut view = self.cluster.view();
        loop {
            view.mark_unchanged();
            self.when_ready(core).await;
            let is_complete = self.ready.load(Ordering::Acquire) == core.local().uid().get();
            let state = self.cluster.state();
            let is_cut_off =
                self.members(&[]).iter().any(|node| state.unreachable().contains(node));
            let is_stale = view.has_changed().unwrap_or(false);
            if is_complete || !is_cut_off && !is_stale || view.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until another member has all local entries. Called before leaving, because this node
    /// may hold the only copy of some entries.
    async fn hand_over(&self, wait: Duration) {
        let Some(core) = self.core.upgrade().filter(|_| self.exchange.lock().table().len() > 0)
        else {
            return;
        };
        // Keep retrying: a busy member replies late, but has received some of the entries by then.
        let handing_over = async {
            // A stalled member may not be marked unreachable yet. A short first timeout leaves time
            // to try other members.
            let mut patience = ROUND.min(wait / PATIENCE_PART);
            loop {
                let heirs = self.choose(&core, PushTo::Members(HEIRS));
                if heirs.is_empty() {
                    return;
                }
                for heir in heirs {
                    if self.compare_all(&core, &heir, patience, |stored| stored.is_there).await {
                        return;
                    }
                }
                patience = ROUND;
                sleep(AGAIN_AFTER).await;
            }
        };
        if timeout(wait, handing_over).await.is_err() {
            tracing::warn!("this node leaves, and no other may have all that it has of the states");
        }
    }

    /// Compares the whole table with a member's table until the replies satisfy `is_done`.
    ///
    /// Returns `false` if an ask fails or times out. The timeout is `patience` for the first ask
    /// and `ROUND` for later asks.
    async fn compare_all(
        &self,
        core: &Arc<Core>,
        member: &UniqueAddress,
        patience: Duration,
        is_done: fn(&Stored) -> bool,
    ) -> bool {
        let Some(to) = RemoteRef::to_service(core, SERVICE_PATH, member.address()) else {
            return false;
        };
        let sum = StatePdu::Sum { sum: self.exchange.lock().table().sum(), forgotten: 0 };
        match to.ask::<_, Stored>(&sum, patience).await {
            Ok(stored) if is_done(&stored) => return true,
            Ok(_) => {}
            Err(_) => return false,
        }
        let mut backoff = Backoff::new(AGAIN_AFTER, ROUND);
        loop {
            // New writes are pushed anyway. Repeat the comparison until all other entries have been
            // transferred.
            let (mut is_all, inventory) = (true, self.exchange.lock().inventory());
            for have in inventory {
                match to.ask::<_, Stored>(&have, ROUND).await {
                    Ok(stored) => is_all &= is_done(&stored),
                    Err(_) => return false,
                }
            }
            if is_all {
                return true;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Handles a message from a member.
    fn take(self: &Arc<Self>, pdu: StatePdu, from: &Address, mut asker: Option<ReplyTo>) {
        let Some(core) = self.core.upgrade() else { return };
        self.wake(&core);
        let mut steps = Vec::new();
        {
            let mut exchange = self.exchange.lock();
            exchange.take(self.clock.moment(), from, pdu, &mut steps);
            for step in &steps {
                if let Step::New(entry) = step {
                    self.tell_here(entry);
                }
            }
        }
        for step in steps {
            match step {
                Step::New(_) => {}
                Step::Refused(error) => {
                    if let Some(held_back) = core.log.admit_once(format!("state {from}")) {
                        tracing::warn!(node = %from, %error, held_back, "an entry of another member was refused");
                    }
                }
                Step::Tell(pdu) => tell(&core, from, &pdu),
                Step::SendOwed => self.send_owed(&core, from.clone()),
                Step::Answer(stored) => {
                    asker.take().into_iter().for_each(|asker| asker.answer(&stored));
                }
            }
        }
    }

    /// Spawns a task that sends a member its queued entries, with backpressure.
    fn send_owed(self: &Arc<Self>, core: &Arc<Core>, node: Address) {
        let (states, to) = (Arc::clone(self), RemoteRef::to_service(core, SERVICE_PATH, &node));
        core.tasks.spawn(async move {
            loop {
                let next = states.exchange.lock().owed(&node);
                let Some(missing) = next else { return };
                // The member may have left the cluster meanwhile.
                let to = to.as_ref().filter(|to| to.core().is_among(&Peers::Members, &node));
                let sent = match to {
                    Some(to) => to.send(&missing).await.is_ok(),
                    None => false,
                };
                if !sent {
                    return states.exchange.lock().forget_owed(&node);
                }
            }
        });
    }

    /// Starts the gossip task, unless the task is already running.
    pub(crate) fn wake(self: &Arc<Self>, core: &Arc<Core>) {
        if !self.is_awake.swap(true, Ordering::AcqRel) {
            let awake = Awake(Arc::clone(self));
            core.tasks.spawn(async move { awake.0.run().await });
        }
    }

    async fn run(&self) {
        let mut round = interval(self.settings.gossip_interval);
        round.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut view, mut is_member) = (self.cluster.view(), false);
        let mut lately = Lately::default();
        view.mark_changed();
        loop {
            let (mut is_round, has_changed) = tokio::select! {
                () = self.written.notified() => (false, false),
                _ = round.tick() => (true, false),
                Ok(()) = view.changed() => (false, true),
            };
            let Some(core) = self.core.upgrade() else { return };
            if has_changed {
                let was_member = is_member;
                is_member = self.cluster.phase() == Phase::Member;
                // A node that has just become a member starts a comparison immediately.
                is_round = is_member && !was_member;
                self.tell_again(&core, &mut lately);
            }
            let news = self.exchange.lock().news();
            lately.note(now(), &news);
            if !news.is_empty() {
                let to = self.choose(&core, self.settings.push_to);
                for pdu in &news {
                    to.iter().for_each(|member| tell(&core, member.address(), pdu));
                }
            }
            if is_round {
                let one = self.choose(&core, PushTo::Members(1));
                let sum = self.exchange.lock().compare(self.clock.moment());
                one.iter().zip(sum).for_each(|(member, sum)| tell(&core, member.address(), &sum));
            }
        }
    }

    /// Resends recent writes to members that may have missed them.
    fn tell_again(&self, core: &Arc<Core>, lately: &mut Lately) {
        let state = self.cluster.state();
        let is_up = |node: &_| state.member(node).is_some_and(|it| it.status() == MemberStatus::Up);
        let missed = lately.who_missed(self.members(&[]), state.own(), &is_up);
        if missed.is_empty() {
            return;
        }
        let Some(news) = lately.news(self.exchange.lock().table()) else { return };
        let to = self.choose_among(core, self.settings.push_to, |it| missed.contains(it));
        to.iter().for_each(|member| tell(core, member.address(), &news));
    }

    /// Chooses random targets among the other members that are reachable, are not leaving, and
    /// support shared state.
    fn choose(&self, core: &Core, push_to: PushTo) -> Vec<UniqueAddress> {
        self.choose_among(core, push_to, |_| true)
    }

    fn choose_among(
        &self,
        core: &Core,
        push_to: PushTo,
        is_wanted: impl Fn(&UniqueAddress) -> bool,
    ) -> Vec<UniqueAddress> {
        let state = self.cluster.state();
        let mut members = self.members(&state.unreachable().iter().collect::<Vec<_>>());
        members.retain(is_wanted);
        members.retain(|node| {
            let leaves = state.member(node).is_some_and(|member| {
                matches!(member.status(), MemberStatus::Leaving | MemberStatus::Exiting)
            });
            let lists =
                core.peers.view(node.address(), |peer| peer.negotiation.lists::<StatePdu>());
            !leaves && lists.flatten() != Some(false) && !core.keeps_out(node.address())
        });
        choose(&mut members, push_to, &mut fastrand::Rng::with_seed(core.entropy.draw()));
        members
    }

    fn members(&self, without: &[&UniqueAddress]) -> Vec<UniqueAddress> {
        if self.cluster.view().borrow().is_out() {
            // The membership state still lists the members of the former cluster.
            return Vec::new();
        }
        let state = self.cluster.state();
        let is_other = |node: &&UniqueAddress| *node != state.own() && !without.contains(node);
        let members = state.members().iter().filter(|it| it.status() != MemberStatus::Down);
        members.map(|member| member.node()).filter(is_other).cloned().collect()
    }
}

/// Asks `members` to store an entry, and returns the members that acknowledged. Returns as soon as
/// `wanted` members have acknowledged, and at the latest after `wait`.
async fn store_at(
    core: &Arc<Core>,
    entry: &Arc<Entry>,
    members: Vec<UniqueAddress>,
    (wanted, wait): (usize, Duration),
) -> Vec<UniqueAddress> {
    let (mut asks, mut keepers) = (JoinSet::new(), Vec::new());
    for member in members.into_iter().filter(|it| !core.keeps_out(it.address())) {
        let to = RemoteRef::to_service(core, SERVICE_PATH, member.address());
        let store = StatePdu::Store(Shared(Arc::clone(entry)));
        let ask = async move {
            let stored = to?.ask::<_, Stored>(&store, wait).await;
            stored.is_ok_and(|stored| stored.is_there).then_some(member)
        };
        asks.spawn_on(ask, &core.tasks.runtime);
    }
    let until = tokio::time::Instant::now() + wait;
    while keepers.len() < wanted {
        let Ok(Some(asked)) = timeout_at(until, asks.join_next()).await else { break };
        keepers.extend(asked.ok().flatten());
    }
    keepers
}

/// Sends a message to a member. The message is dropped if the outbox is full, and the next
/// comparison repairs the loss.
fn tell(core: &Arc<Core>, node: &Address, pdu: &StatePdu) {
    let Some(to) = RemoteRef::to_service(core, SERVICE_PATH, node) else { return };
    if let Err(error) = to.tell(pdu) {
        tracing::debug!(%node, %error, "a member was not told of a state");
    }
}

impl Drop for Awake {
    fn drop(&mut self) {
        self.0.changes.end();
    }
}

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/state";
/// The number of members that a leaving node tries per round when handing over its entries. Rounds
/// repeat until a member confirms.
const HEIRS: usize = 3;
/// The divisor of the handover time that gives the first timeout for each member. If all `HEIRS`
/// members time out, half of the time remains.
const PATIENCE_PART: u32 = 6;
/// The timeout for a single ask to a member. The timeout is short because the member may be removed
/// during the wait.
const ROUND: Duration = Duration::from_secs(1);
/// The delay before the initial sync also tries a second member. The delay is below the 0.5 s for
/// which `/readyz` waits.
const STALLED_AFTER: Duration = Duration::from_millis(200);
/// The delay before retrying a request to members.
const AGAIN_AFTER: Duration = Duration::from_millis(20);
