//! Group maintenance: a background task that tracks cluster membership and reconciles the group
//! entries in the shared state table.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};

use super::entry::{PREFIX, Seated, is_about};
use super::{Groups, MOST_DIRTY, Present, PresentNode};
use crate::address::UniqueAddress;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::now;
use crate::node::core::Core;

/// Orphaned entries, whose nodes are not members. Maps the state, key and version of each entry to
/// the time at which this node first found the entry orphaned.
type Stray = HashMap<(String, String, u64), Instant>;

impl Groups {
    /// Starts the maintenance task, unless the task is already running.
    pub(crate) fn wake(self: &Arc<Self>, core: &Arc<Core>) {
        if !self.is_awake.swap(true, Ordering::AcqRel) {
            self.states.wake(core);
            core.tasks.spawn(Arc::clone(self).run());
        }
    }

    async fn run(self: Arc<Self>) {
        let mut view = self.cluster.view();
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut has_cluster, mut ticks, mut stray) = (true, 0_u64, Stray::new());
        loop {
            let is_tick = tokio::select! {
                changed = view.changed(), if has_cluster => {
                    has_cluster = changed.is_ok();
                    false
                }
                _ = tick.tick() => true,
            };
            let Some(core) = self.core.upgrade() else { return };
            self.look(&core);
            if is_tick {
                ticks += 1;
                self.set_right(&core);
                self.forget_unused();
                if ticks % SWEEP_EVERY == 0 {
                    self.sweep(&core, &mut stray);
                }
            }
        }
    }

    /// Refreshes the cached cluster membership, and invalidates the views of all groups if the
    /// membership has changed.
    pub(super) fn look(&self, core: &Core) {
        let (state, own) = (self.cluster.state(), core.local());
        let open = |status| !matches!(status, MemberStatus::Leaving | MemberStatus::Exiting);
        // A node that other members cannot reach may still have a link to this node.
        let has_link = |node: &UniqueAddress| {
            core.live_incarnation(node.address()).is_some_and(|live| live == *node)
        };
        let is_lost = |node: &UniqueAddress| {
            state.unreachable().contains(node) && (state.has_lost(node) || !has_link(node))
        };
        // Once this node's membership has ended, its member list is stale.
        let is_out = matches!(self.cluster.phase(), Phase::Stopped(_));
        let is_joining = state.self_member().is_some_and(|it| it.status() == MemberStatus::Joining);
        let before = Arc::clone(&self.present.read());
        let as_before = |node: &UniqueAddress| {
            before.0.get(node.address()).is_some_and(|it| it.uid == node.uid() && it.has_heard)
        };
        // A node that has seen an earlier state of this node's current membership still knows about
        // this node.
        let has_heard = |node: &UniqueAddress| {
            !is_joining
                || *node == own
                || state.seen().contains(node)
                || as_before(node) && as_before(&own)
        };
        let members = state.members().iter();
        let members = members.filter(|it| !is_out && it.status() != MemberStatus::Down);
        let members = members.map(|member| {
            let (node, profile) = (member.node(), Arc::clone(member.profile()));
            let is_open =
                open(member.status()) && !is_lost(node) && !core.keeps_out(node.address());
            (
                node.address().clone(),
                PresentNode {
                    uid: node.uid(),
                    profile,
                    is_open,
                    has_heard: has_heard(node),
                    stays_out: false,
                },
            )
        });
        let mut present: HashMap<_, _> = members.collect();
        let profile = Arc::clone(self.cluster.profile());
        let stays_out = self.cluster.stays_out();
        let itself =
            || PresentNode { uid: own.uid(), profile, is_open: true, has_heard: true, stays_out };
        present.entry(own.address().clone()).or_insert_with(itself);
        let present = Arc::new(Present(present));
        let mut known = self.present.write();
        if *known != present {
            *known = present;
            drop(known);
            let topics: Vec<_> = self.topics.lock().values().filter_map(Weak::upgrade).collect();
            topics.iter().for_each(|topic| topic.change());
        }
    }

    /// Rewrites this node's entries that other nodes have changed. After a rejoin, rewrites all of
    /// this node's entries with the new UID.
    fn set_right(&self, core: &Arc<Core>) {
        let mut dirty = std::mem::take(&mut *self.dirty.lock());
        if dirty.len() >= MOST_DIRTY {
            // The dirty set is full and may have missed changes, so check all of this node's
            // entries.
            let entries = self.states.of_prefix(PREFIX).into_iter();
            let own = entries.filter(|entry| is_about(core.address(), entry));
            dirty.extend(own.map(|entry| (entry.state.clone(), entry.key.clone())));
        }
        let mut own = self.own.lock();
        let uid = core.local().uid();
        let mut places: Vec<_> = dirty.into_iter().collect();
        if own.uid.is_some_and(|known| known != uid) {
            own.uid = Some(uid);
            own.joined.values_mut().for_each(|seated| seated.uid = uid.get());
            places = own.joined.keys().cloned().collect();
        }
        for place in places {
            let truth = own.joined.get(&place).copied();
            let there = self.states.get(&place.0, &place.1);
            let said = there.and_then(|entry| Seated::read(&entry)).map(|(_, seated)| seated);
            if truth != said {
                drop(self.write(core, &place, truth));
            }
        }
    }

    /// Removes the entries of nodes that are no longer members. Only the leader sweeps.
    fn sweep(&self, core: &Arc<Core>, stray: &mut Stray) {
        let (state, known) = (self.cluster.state(), std::mem::take(stray));
        if state.leader() != Some(state.own()) {
            return;
        }
        let present = Arc::clone(&self.present.read());
        let now = now();
        for entry in self.states.of_prefix(PREFIX) {
            let Some((path, seated)) = Seated::read(&entry) else { continue };
            let address = path.map_or_else(|| entry.key.parse().ok(), |it| it.address().cloned());
            let node = address.and_then(|it| present.0.get(&it));
            let is_there = node.is_some_and(|node| node.uid.get() == seated.uid);
            if is_there {
                continue;
            }
            // The entry of a joining node may arrive before the gossip about the node.
            let place = (entry.state.clone(), entry.key.clone(), entry.version);
            let since = known.get(&place).copied().unwrap_or(now);
            if now.saturating_duration_since(since) >= GRACE {
                drop(self.write(core, &(place.0, place.1), None));
            } else {
                stray.insert(place, since);
            }
        }
    }
}

/// The period of the tick that repairs this node's entries and evicts unused groups.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of ticks between two sweeps. A sweep reads the entries of all groups.
const SWEEP_EVERY: u64 = 10;
/// The grace period before an entry whose node is not a member is removed.
const GRACE: Duration = Duration::from_secs(30);
