//! Shared state service: guards the `Replicator` state machine with a lock and performs its I/O.

mod waits;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval};

use super::StateError;
use super::anti_entropy::{Replicator, Step, sample};
use super::pdu::{Entry, NewValue, StatePdu};
use super::recent::RecentWrites;
use super::transmit::{self, tell};
use crate::address::{Address, UniqueAddress};
use crate::membership::Member;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::{WallClock, now};
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::node::observers::Publisher;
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
    /// Tells whether this node must not acknowledge an entry yet. The writer then asks again.
    withholds_ack: OnceLock<EntryFilter>,
    /// Whether the gossip task is running. The task starts at the first local use, or at the first
    /// message from a member.
    is_started: AtomicBool,
    /// Blocks concurrent first uses, until the wait for the first contact has begun.
    first_use: Once,
    /// The UID of this node's last incarnation to complete the initial sync with other members, or
    /// 0 if none has.
    synced_uid: AtomicU64,
}

type Listener = Box<dyn Fn(&Entry) + Send + Sync>;
type EntryFilter = Box<dyn Fn(&Entry) -> bool + Send + Sync>;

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
        withholds_ack: OnceLock::new(),
        is_started: AtomicBool::new(false),
        first_use: Once::new(),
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

    /// Keeps this node from acknowledging a received entry while `is_pending` holds for the entry.
    #[cfg(feature = "entities")]
    pub(crate) fn withhold_acks_while(
        &self,
        is_pending: impl Fn(&Entry) -> bool + Send + Sync + 'static,
    ) {
        self.withholds_ack.get_or_init(|| Box::new(is_pending));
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

    /// Handles a message from a member.
    fn handle(self: &Arc<Self>, pdu: StatePdu, from: &Address, mut reply_to: Option<ReplyTo>) {
        let Some(core) = self.core.upgrade() else { return };
        self.ensure_started(&core);
        let limit = oversized::limit_for(&core, from);
        let stored =
            if let StatePdu::Store(entry) = &pdu { Some(Arc::clone(&entry.0)) } else { None };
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
                Step::Reply(mut status) => {
                    if let Some((entry, withholds)) = stored.as_ref().zip(self.withholds_ack.get())
                    {
                        status.remote_has_all &= !withholds(entry);
                    }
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

    /// At the first use, starts the gossip task, and the wait for the other members' entries.
    pub(crate) fn ensure_started(self: &Arc<Self>, core: &Arc<Core>) {
        self.first_use.call_once(|| {
            self.is_started.store(true, Ordering::Release);
            let guard = GossipTaskGuard(Arc::clone(self));
            core.tasks.spawn(async move { guard.0.run().await });
            let has_sources = self.cluster.expects_others() && !self.other_members(&[]).is_empty();
            if has_sources && FirstContact::expect(core, waits::NOT_ANSWERED) {
                core.tasks.spawn(Arc::clone(self).await_first_contact(Arc::clone(core)));
            }
        });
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
            state.member(node).is_some_and(is_leaving)
                && core.live_incarnation(node.address()).as_ref() == Some(node)
        });
        members
    }

    /// Chooses random targets among the other members that are reachable and are not leaving.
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
            !state.member(node).is_some_and(is_leaving) && !core.is_excluded(node.address())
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

impl Drop for GossipTaskGuard {
    fn drop(&mut self) {
        self.0.changes.close();
    }
}

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/state";
/// The number of targets of a push for which the next push waits one millisecond.
const TARGETS_PER_PAUSE_MS: usize = 5;
const MAX_PAUSE_MS: usize = 20;
