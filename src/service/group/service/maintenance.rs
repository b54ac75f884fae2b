//! Group maintenance: a background task that tracks cluster membership and reconciles the group
//! entries in the shared state table.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};

use super::entry::{EntryId, GroupEntry, PREFIX, is_about};
use super::{Groups, LiveNode, LiveNodes, MAX_DIRTY};
use crate::address::UniqueAddress;
use crate::deterministic::HashMap;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::now;
use crate::node::core::Core;

/// Orphaned entries, whose nodes are not members. Maps the ID and version of each entry to
/// the time at which this node first found the entry orphaned.
type OrphanedEntries = HashMap<(EntryId, u64), Instant>;

impl Groups {
    /// Starts the maintenance task, unless the task is already running.
    pub(crate) fn ensure_started(self: &Arc<Self>, core: &Arc<Core>) {
        self.states.ensure_started(core);
        let is_polling = &self.is_polling;
        if !is_polling.load(Ordering::Acquire) && !is_polling.swap(true, Ordering::AcqRel) {
            core.tasks.spawn(Arc::clone(self).run());
        }
    }

    async fn run(self: Arc<Self>) {
        let mut view = self.cluster.view();
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_cluster = true;
        let mut ticks = 0_u64;
        let mut orphans = OrphanedEntries::default();
        loop {
            let is_tick = tokio::select! { biased;
                _ = tick.tick() => true,
                changed = view.changed(), if has_cluster => {
                    has_cluster = changed.is_ok();
                    false
                }
            };
            let Some(core) = self.core.upgrade() else { return };
            self.refresh_members(&core);
            if is_tick {
                ticks += 1;
                self.reconcile_entries(&core);
                self.release_unused();
                if ticks % SWEEP_INTERVAL_TICKS == 0 {
                    self.sweep(&core, &mut orphans);
                }
            }
        }
    }

    /// Refreshes the cached cluster membership, and invalidates the views of all groups if the
    /// membership has changed.
    pub(super) fn refresh_members(&self, core: &Core) {
        // Keeps a concurrent call from storing an older membership afterwards.
        let _refreshing = self.refreshing.lock();
        let state = self.cluster.state();
        let local = core.local();
        let is_staying = |status| !matches!(status, MemberStatus::Leaving | MemberStatus::Exiting);
        // A node that other members cannot reach may still have a link to this node.
        let has_link = |node: &UniqueAddress| {
            core.live_incarnation(node.address()).is_some_and(|live| live == *node)
        };
        let is_unreachable = |node: &UniqueAddress| {
            state.unreachable().contains(node) && (state.has_lost(node) || !has_link(node))
        };
        // Once this node's membership has ended, its member list is stale.
        let is_stopped = matches!(self.cluster.phase(), Phase::Stopped(_));
        let is_joining =
            state.self_member().is_some_and(|member| member.status() == MemberStatus::Joining);
        if is_joining {
            // A node that has left may join again.
            self.is_leaving.store(false, Ordering::Relaxed);
        }
        let before = Arc::clone(&self.live_nodes.read());
        let knew_before = |node: &UniqueAddress| {
            before
                .0
                .get(node.address())
                .is_some_and(|previous| previous.uid == node.uid() && previous.knows_local_node)
        };
        // A node that has seen an earlier state of this node's current membership still knows about
        // this node.
        let knows_local_node = |node: &UniqueAddress| {
            !is_joining
                || *node == local
                || state.seen().contains(node)
                || knew_before(node) && knew_before(&local)
        };
        let members = state.members().iter();
        let members = members.filter(|member| !is_stopped && member.status() != MemberStatus::Down);
        let members = members.map(|member| {
            let node = member.node();
            let profile = Arc::clone(member.profile());
            let is_available = is_staying(member.status())
                && !is_unreachable(node)
                && !core.is_excluded(node.address());
            (
                node.address().clone(),
                LiveNode {
                    uid: node.uid(),
                    profile,
                    is_available,
                    knows_local_node: knows_local_node(node),
                    has_left: false,
                },
            )
        });
        let mut live_nodes: HashMap<_, _> = members.chain(self.listed_nodes()).collect();
        let profile = Arc::clone(self.cluster.profile());
        let has_left = self.cluster.will_not_rejoin();
        let local_node = || LiveNode {
            uid: local.uid(),
            profile,
            is_available: true,
            knows_local_node: true,
            has_left,
        };
        live_nodes.entry(local.address().clone()).or_insert_with(local_node);
        let live_nodes = Arc::new(LiveNodes(live_nodes));
        let mut cached = self.live_nodes.write();
        if *cached != live_nodes {
            *cached = live_nodes;
            drop(cached);
            let topics: Vec<_> = self.topics.lock().values().filter_map(Weak::upgrade).collect();
            for topic in &topics {
                topic.invalidate();
            }
        }
    }

    /// Rewrites this node's entries that other nodes have changed. After a rejoin, rewrites all of
    /// this node's entries with the new UID.
    fn reconcile_entries(&self, core: &Arc<Core>) {
        let mut dirty = std::mem::take(&mut *self.dirty.lock());
        if dirty.len() >= MAX_DIRTY {
            // The dirty set is full and may have missed changes, so check all of this node's
            // entries.
            let entries = self.states.entries_with_prefix(PREFIX).into_iter();
            let local_entries = entries.filter(|entry| is_about(core.address(), entry));
            dirty.extend(local_entries.map(|entry| EntryId::of(&entry)));
        }
        let mut local = self.local.lock();
        let uid = core.local().uid();
        let mut entry_ids: Vec<_> = dirty.into_iter().collect();
        if local.uid.is_some_and(|previous| previous != uid) {
            local.uid = Some(uid);
            for value in local.joined.values_mut() {
                value.uid = uid.get();
            }
            entry_ids = local.joined.keys().cloned().collect();
        }
        for entry_id in entry_ids {
            let expected = local.joined.get(&entry_id).copied();
            let stored = self.states.get(&entry_id.state, &entry_id.key);
            let actual = stored.and_then(|entry| GroupEntry::read(&entry)).map(|(_, value)| value);
            if expected != actual {
                drop(self.write(core, &entry_id, expected));
            }
        }
    }

    /// Removes the entries of nodes that are no longer members. Only the leader sweeps.
    fn sweep(&self, core: &Arc<Core>, orphans: &mut OrphanedEntries) {
        let state = self.cluster.state();
        let previous = std::mem::take(orphans);
        if state.leader() != Some(state.own()) {
            return;
        }
        let live_nodes = Arc::clone(&self.live_nodes.read());
        let now = now();
        for entry in self.states.entries_with_prefix(PREFIX) {
            let Some((path, value)) = GroupEntry::read(&entry) else { continue };
            let address =
                path.map_or_else(|| entry.key.parse().ok(), |path| path.address().cloned());
            let node = address.and_then(|address| live_nodes.0.get(&address));
            let is_member = node.is_some_and(|node| node.uid.get() == value.uid);
            if is_member {
                continue;
            }
            // The entry of a joining node may arrive before the gossip about the node.
            let orphan_id = (EntryId::of(&entry), entry.version);
            let since = previous.get(&orphan_id).copied().unwrap_or(now);
            if now.saturating_duration_since(since) >= ORPHAN_GRACE_PERIOD {
                drop(self.write(core, &EntryId::of(&entry), None));
            } else {
                orphans.insert(orphan_id, since);
            }
        }
    }
}

/// The period of the tick that repairs this node's entries and evicts unused groups.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of ticks between two sweeps. A sweep reads the entries of all groups.
const SWEEP_INTERVAL_TICKS: u64 = 10;
/// The grace period before an entry whose node is not a member is removed.
const ORPHAN_GRACE_PERIOD: Duration = Duration::from_secs(30);
