//! The service of one node: it carries out what the exchange says, and keeps its lock.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout, timeout_at};

use super::exchange::{Exchange, Step, choose};
use super::lately::Lately;
use super::pdu::{Content, Entry, Shared, StatePdu, Stored};
use super::{Members, NotReached, Reached, StateError};
use crate::address::{Address, UniqueAddress};
use crate::backoff::Backoff;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::{WallClock, now};
use crate::node::cluster::{Cluster, ClusterView};
use crate::node::core::Core;
use crate::node::door;
use crate::node::mailbox::route::Acceptor;
use crate::node::observers::Publisher;
use crate::node::{Peers, RemoteRef, ReplyTo};
use crate::settings::{PushTo, StateSettings};

/// The states of one node.
pub(crate) struct States {
    core: Weak<Core>,
    pub(crate) cluster: Cluster,
    settings: StateSettings,
    clock: WallClock,
    exchange: Mutex<Exchange>,
    /// Wakes the task when there is something to tell.
    written: Notify,
    pub(super) changes: Publisher<Arc<Entry>>,
    /// Are called for each entry that is new here: what stands on the states follows them by that.
    listeners: RwLock<Vec<Listener>>,
    /// Whether the task runs: from the first use on, here or by a member.
    is_awake: AtomicBool,
    /// The incarnation of this node that has had all that the others had when it came; 0 for none.
    ready: AtomicU64,
}

type Listener = Box<dyn Fn(&Entry) + Send + Sync>;

/// Ends the streams of changes with the node.
struct Awake(Arc<States>);

/// Starts the service with its node.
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
    door::before_leaving(core, &states, |states: Arc<States>, time| async move {
        states.hand_over(time).await;
    });
    door::takes(&states, |states, pdu, from, asker| {
        if let Some(node) = from.address() {
            states.take(pdu, node, asker);
        }
    })
}

impl States {
    /// Has a service that stands on the states told of each entry that is new here. It must not
    /// come back to them from there.
    pub(crate) fn listen(&self, listener: impl Fn(&Entry) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(listener));
    }

    /// Writes here, and has the members told.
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

    /// Tells this node's own of a new entry. Under the lock, so that the last change of a key that
    /// is told is the last one.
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

    /// Returns the entries of all states whose names begin so.
    pub(crate) fn of_prefix(&self, prefix: &str) -> Vec<Arc<Entry>> {
        self.exchange.lock().table().of_prefix(prefix).cloned().collect()
    }

    /// Waits until so many members have an entry.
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
            // In rounds, so that a member that is removed meanwhile is waited for no longer.
            let new = store_at(core, entry, lacks, (missing, left.min(ROUND))).await;
            if new.len() < missing {
                sleep(AGAIN_AFTER.min(left)).await;
            }
            has.extend(new);
        }
    }

    /// Waits until this node has what the others had when it came, or has nobody to learn from.
    pub(crate) async fn when_ready(&self, core: &Arc<Core>) {
        let mut view = self.cluster.view();
        let is_settled = |view: &ClusterView| !matches!(view.phase, Phase::Joining | Phase::Idle);
        // A node that is in no cluster has all there is.
        if self.cluster.phase() == Phase::Joining && view.wait_for(is_settled).await.is_err() {
            return;
        }
        let own = core.local().uid().get();
        while self.ready.load(Ordering::Acquire) != own {
            let others = self.choose(core, PushTo::Members(2));
            let (Some(one), Some(other)) = (others.first(), others.last()) else { return };
            let compare = |with| self.compare_all(core, with, ROUND, |stored| stored.is_here);
            // One that has stalled is not missed yet.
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

    /// Waits until another member has all that is here: this node leaves, and may be the only one
    /// that has some of it.
    async fn hand_over(&self, wait: Duration) {
        let Some(core) = self.core.upgrade().filter(|_| self.exchange.lock().table().len() > 0)
        else {
            return;
        };
        // One that is busy answers late, and has part of it by then.
        let handing_over = async {
            // One that has stalled is not missed yet, and must leave time for the others.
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

    /// Compares the whole table with a member's until it says that all is there, or here; gives up
    /// if the member does not answer, the first time within `patience`.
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
            // What was written meanwhile is told anyway; all the rest is compared until it is
            // there.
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

    /// Takes what a member says.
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

    /// Sends a member what it is owed, as fast as it takes it.
    fn send_owed(self: &Arc<Self>, core: &Arc<Core>, node: Address) {
        let (states, to) = (Arc::clone(self), RemoteRef::to_service(core, SERVICE_PATH, &node));
        core.tasks.spawn(async move {
            loop {
                let next = states.exchange.lock().owed(&node);
                let Some(missing) = next else { return };
                // It may have left meanwhile.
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

    /// Starts the task that tells members, if it does not run yet.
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
                // A new member learns at once what the others have.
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

    /// Tells the last writes to members that may have missed them.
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

    /// Chooses among the other members that can be reached and have states.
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
            // It still knows who was there.
            return Vec::new();
        }
        let state = self.cluster.state();
        let is_other = |node: &&UniqueAddress| *node != state.own() && !without.contains(node);
        let members = state.members().iter().filter(|it| it.status() != MemberStatus::Down);
        members.map(|member| member.node()).filter(is_other).cloned().collect()
    }
}

/// Has members keep an entry, and returns who does: as soon as these are as many as wanted, or
/// after a while.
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

/// Tells a member something, unless there is no room: the next comparison makes up for it.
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
/// Members that are asked in turn to have all that a leaving node has, again and again until one
/// says so.
const HEIRS: usize = 3;
/// The part of the time that each of them has for its first answer: half of it is left then.
const PATIENCE_PART: u32 = 6;
/// How long a member is waited for that may be removed meanwhile.
const ROUND: Duration = Duration::from_secs(1);
/// Time after which a second member is asked for what it has: `/readyz` waits for half a second.
const STALLED_AFTER: Duration = Duration::from_millis(200);
/// The time before members are asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(20);
