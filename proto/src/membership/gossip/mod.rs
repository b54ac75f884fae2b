//! Gossip state: the cluster state that members replicate, and the changes that a node may make to
//! the state.
//!
//! The state is a join semilattice (a CRDT). Each part only grows, so any two states merge into a
//! state with the changes of both, regardless of the order (see [`Gossip::merge`]).
//!
//! | Part | Grows through |
//! |---|---|
//! | Members | Joins, and the transitions of [`MemberStatus`] |
//! | Tombstones | Removals; a node with a tombstone is not a member, regardless of other states |
//! | Reachability | The version counters of the observers |
//! | Clock | The counters of the nodes that made changes |
//! | Seen set | The marks of the members that have seen this exact version; the only part that a new version resets |
//!
//! A change has three steps: clone the state, modify the clone, and call [`stamp`](Gossip::stamp)
//! once. Two states with equal clocks are then identical, except for their seen sets.
//!
//! The members, the reachability table and the tombstones are copy-on-write. Every gossip round
//! clones and compares a state, and usually only the seen set has changed.

mod merge;
mod wire;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use litemap::LiteMap;
use serde::{Deserialize, Serialize};

pub use self::wire::{FormError, GossipForm, MemberForm, ObserverForm, RowForm};
use super::member::{Member, MemberError, MemberStatus, UpNumber};
use super::reachability::{Reachability, ReachabilityStatus};
use super::vector_clock::{NodeKey, VectorClock};
use crate::address::{Address, UniqueAddress};

/// The time of a member's removal, in seconds since the Unix epoch. The time comes from the clock
/// of the removing leader, which may be inaccurate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RemovalTime(u64);

impl RemovalTime {
    /// Creates a removal time from a duration since the Unix epoch. Fractions of a second are
    /// discarded.
    #[must_use]
    pub const fn since_1970(time: Duration) -> Self {
        Self(time.as_secs())
    }

    /// Returns the seconds since the Unix epoch.
    pub(super) const fn seconds(self) -> u64 {
        self.0
    }

    /// Adds a duration, saturating on overflow.
    #[must_use]
    pub const fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.as_secs()))
    }

    /// Subtracts a duration, saturating at the Unix epoch.
    #[must_use]
    pub const fn minus(self, age: Duration) -> Self {
        Self(self.0.saturating_sub(age.as_secs()))
    }
}

/// Whether a node marks its current state as seen.
///
/// A node withholds its mark while running its exit tasks, in order to delay the convergence that
/// would remove the node. A node also withholds its mark while it records a change of the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OwnMark {
    /// The node marks the state as seen.
    Give,
    /// The node leaves the state unmarked, because the node is not ready for the leader to act.
    Withhold,
}

/// A digest of the set of members that have seen a version. Equal sets have equal digests on every
/// machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SeenDigest(u64);

/// A node's copy of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gossip {
    /// The members, in address order. No member is `Removed` or has a tombstone.
    members: Arc<LiteMap<UniqueAddress, Member>>,
    /// The nodes that have seen this version. Every entry is a member.
    seen: BTreeSet<UniqueAddress>,
    /// The reachability table. Every observer and subject is a member.
    reachability: Arc<Reachability>,
    /// The version. The clock has entries only for members.
    clock: VectorClock,
    /// The removed members, with their removal times.
    tombstones: Arc<Tombstones>,
}

/// The removed members, with their removal times.
pub(super) type Tombstones = LiteMap<UniqueAddress, RemovalTime>;

impl Gossip {
    /// Adds a member that has requested to join.
    ///
    /// # Errors
    /// Returns an [`AddError`] if the incarnation was removed, its address or UID is taken, or the
    /// cluster is full. The state is then unchanged.
    pub fn add(&mut self, member: Member) -> Result<(), AddError> {
        let node = member.node();
        if self.tombstones.contains_key(node) {
            return Err(AddError::WasRemoved { node: node.clone() });
        }
        if let Some(other) = self.members.values().find(|other| conflicts(other.node(), node)) {
            return Err(AddError::Taken { by: other.node().clone() });
        }
        if self.members.len() >= MAX_MEMBERS {
            return Err(AddError::Full { limit: MAX_MEMBERS });
        }
        Arc::make_mut(&mut self.members).insert(node.clone(), member);
        Ok(())
    }

    /// Promotes a member to `Up`, and assigns the member's position in the order of age.
    ///
    /// # Errors
    /// Returns a [`ChangeError`] if the node is not a member, or its status does not allow the
    /// promotion. The state is then unchanged.
    pub fn promote(&mut self, node: &UniqueAddress, number: UpNumber) -> Result<(), ChangeError> {
        Ok(self.member_mut(node)?.promote(number)?)
    }

    /// Moves a member to a status other than `Up` or `Removed`.
    ///
    /// A member that becomes `Down` is also removed from the seen set.
    ///
    /// # Errors
    /// Returns a [`ChangeError`] if the node is not a member, or the transition is not allowed. The
    /// state is then unchanged.
    pub fn advance(
        &mut self,
        node: &UniqueAddress,
        status: MemberStatus,
    ) -> Result<(), ChangeError> {
        self.member_mut(node)?.advance(status)?;
        if status == MemberStatus::Down {
            self.seen.remove(node);
        }
        Ok(())
    }

    /// Permanently removes a member, leaving only a tombstone.
    ///
    /// # Errors
    /// Returns [`ChangeError::NotAMember`] if the node is not a member. The state is then
    /// unchanged.
    pub fn remove(&mut self, node: &UniqueAddress, now: RemovalTime) -> Result<(), ChangeError> {
        self.ensure_member(node)?;
        self.replace_with_tombstone(node, now);
        self.evict_oldest_tombstones();
        Ok(())
    }

    /// Records the reachability of `subject` as reported by `observer`, and returns whether the
    /// table has changed.
    ///
    /// # Errors
    /// Returns [`ChangeError::NotAMember`] if either node is not a member. The state is then
    /// unchanged.
    pub fn observe(
        &mut self,
        observer: &UniqueAddress,
        subject: &UniqueAddress,
        status: ReachabilityStatus,
    ) -> Result<bool, ChangeError> {
        self.ensure_member(observer)?;
        self.ensure_member(subject)?;
        let is_change = self.reachability.would_change(observer, subject, status);
        Ok(is_change && Arc::make_mut(&mut self.reachability).change(observer, subject, status))
    }

    /// Imports the tombstones of another cluster, and returns whether any were added.
    ///
    /// Members of this cluster are skipped, and removal times are capped at `now`. Imported
    /// tombstones never evict existing tombstones.
    pub(super) fn add_tombstones(
        &mut self,
        removed: Vec<(UniqueAddress, RemovalTime)>,
        now: RemovalTime,
    ) -> bool {
        let is_new = |node: &UniqueAddress| !self.contains(node) && !self.has_tombstone(node);
        let capacity = MAX_TOMBSTONES.saturating_sub(self.tombstones.len());
        let new = removed.into_iter().filter(|(node, _)| is_new(node)).take(capacity);
        let new: Vec<_> = new.map(|(node, at)| (node, at.min(now))).collect();
        if new.is_empty() {
            return false;
        }
        let tombstones = Arc::make_mut(&mut self.tombstones);
        for (node, at) in new {
            tombstones.insert(node, at);
        }
        true
    }

    /// Deletes the tombstones older than `limit`, and returns whether any were deleted.
    pub fn prune_tombstones(&mut self, limit: RemovalTime) -> bool {
        let before = self.tombstones.len();
        if self.tombstones.values().any(|removed| *removed < limit) {
            Arc::make_mut(&mut self.tombstones).retain(|_, removed| *removed >= limit);
        }
        self.tombstones.len() != before
    }

    /// Deletes the tombstones of the given nodes, and returns whether any were deleted.
    pub(super) fn remove_tombstones<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a UniqueAddress>,
    ) -> bool {
        let before = self.tombstones.len();
        for node in nodes {
            Arc::make_mut(&mut self.tombstones).remove(node);
        }
        self.tombstones.len() != before
    }

    /// Creates a new version: increments the clock entry of `node`, and clears the seen marks of
    /// all other members.
    ///
    /// Call this method once after each group of changes. The call has no effect if `node` is not a
    /// member.
    pub fn stamp(&mut self, node: &UniqueAddress, mark: OwnMark) {
        if self.contains(node) {
            self.clock.increment(NodeKey::of(node));
            self.seen.clear();
            self.mark_seen(node, mark);
        }
    }

    /// Marks this version as seen by `node`, unless the node is not a member or withholds its mark.
    pub fn mark_seen(&mut self, node: &UniqueAddress, mark: OwnMark) {
        match mark {
            OwnMark::Give if self.contains(node) => {
                self.seen.insert(node.clone());
            }
            OwnMark::Give | OwnMark::Withhold => {}
        }
    }

    /// Adds the seen marks of another copy of the same version.
    pub fn merge_seen(&mut self, other: &Self) {
        let theirs = other.seen.iter().filter(|node| self.members.contains_key(*node));
        self.seen.extend(theirs.cloned());
    }

    /// Returns the shared pointer to the member map.
    pub(super) fn shared_members(&self) -> &Arc<LiteMap<UniqueAddress, Member>> {
        &self.members
    }

    /// Returns the members in address order.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.as_slice().iter().map(|(_, member)| member)
    }

    /// Returns the number of members, in any status.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Returns the member with the given address and UID.
    #[must_use]
    pub fn member(&self, node: &UniqueAddress) -> Option<&Member> {
        self.members.get(node)
    }

    /// Returns the members at an address. There is usually at most one, but there can be two if
    /// both joined during a partition.
    pub fn members_at<'a>(&'a self, address: &Address) -> impl Iterator<Item = &'a Member> {
        self.members.values().filter(move |member| member.node().address() == address)
    }

    /// Returns whether the given incarnation is a member.
    #[must_use]
    pub fn contains(&self, node: &UniqueAddress) -> bool {
        self.members.contains_key(node)
    }

    /// Returns the members that have seen this version.
    pub fn seen(&self) -> impl Iterator<Item = &UniqueAddress> {
        self.seen.iter()
    }

    /// Returns whether `node` has seen this version.
    #[must_use]
    pub fn has_seen(&self, node: &UniqueAddress) -> bool {
        self.seen.contains(node)
    }

    /// Computes the digest of the set of members that have seen this version.
    #[must_use]
    pub fn seen_digest(&self) -> SeenDigest {
        // A sum is independent of the order, and the keys are uniformly distributed over all bits.
        let keys = self.seen.iter().map(|node| NodeKey::of(node).get());
        SeenDigest(keys.fold(0, u64::wrapping_add))
    }

    /// Returns the shared pointer to the reachability table.
    pub(super) fn shared_reachability(&self) -> &Arc<Reachability> {
        &self.reachability
    }

    /// Returns the reachability table.
    #[must_use]
    pub fn reachability(&self) -> &Reachability {
        &self.reachability
    }

    /// Returns whether an observer's reachability reports count.
    ///
    /// The reports do not count if the observer is `Down`, or is both `Exiting` and unreachable,
    /// because such an observer will never withdraw its reports.
    #[must_use]
    pub fn has_say(&self, observer: &UniqueAddress) -> bool {
        let is_active = |node: &UniqueAddress| {
            self.member(node).is_some_and(|member| !member.status().is_ending())
        };
        match self.member(observer).map(Member::status) {
            None | Some(MemberStatus::Down) => false,
            Some(MemberStatus::Exiting) => {
                !self.reachability.observers_of(observer).into_iter().any(is_active)
            }
            Some(_) => true,
        }
    }

    /// Returns the vector clock, which is the version of the state.
    #[must_use]
    pub fn clock(&self) -> &VectorClock {
        &self.clock
    }

    /// Returns the removed members, with their removal times.
    pub fn tombstones(&self) -> impl Iterator<Item = (&UniqueAddress, RemovalTime)> {
        self.tombstones.iter().map(|(node, removed)| (node, *removed))
    }

    /// Returns the shared pointer to the tombstones.
    pub(super) fn shared_tombstones(&self) -> &Arc<Tombstones> {
        &self.tombstones
    }

    /// Returns whether the given incarnation has a tombstone, which records its removal.
    #[must_use]
    pub fn has_tombstone(&self, node: &UniqueAddress) -> bool {
        self.tombstones.contains_key(node)
    }

    /// Returns whether both states have the same contents, ignoring their clocks and seen sets.
    #[must_use]
    pub fn agrees_with(&self, other: &Self) -> bool {
        self.members == other.members
            && self.reachability == other.reachability
            && self.tombstones == other.tombstones
    }

    fn member_mut(&mut self, node: &UniqueAddress) -> Result<&mut Member, ChangeError> {
        self.ensure_member(node)?;
        let member = Arc::make_mut(&mut self.members).get_mut(node);
        member.ok_or_else(|| ChangeError::NotAMember { node: node.clone() })
    }

    fn ensure_member(&self, node: &UniqueAddress) -> Result<(), ChangeError> {
        let is_known = self.contains(node);
        is_known.then_some(()).ok_or_else(|| ChangeError::NotAMember { node: node.clone() })
    }

    fn replace_with_tombstone(&mut self, node: &UniqueAddress, removed: RemovalTime) {
        Arc::make_mut(&mut self.members).remove(node);
        self.seen.remove(node);
        Arc::make_mut(&mut self.reachability).remove(node);
        self.clock.prune(NodeKey::of(node));
        Arc::make_mut(&mut self.tombstones).insert(node.clone(), removed);
    }

    /// Drops the oldest tombstones beyond the limit.
    fn evict_oldest_tombstones(&mut self) {
        let excess = self.tombstones.len().saturating_sub(MAX_TOMBSTONES);
        if excess == 0 {
            return;
        }
        let mut oldest: Vec<_> =
            self.tombstones.iter().map(|(node, removed)| (*removed, node.clone())).collect();
        oldest.sort_unstable();
        for (_, node) in oldest.into_iter().take(excess) {
            Arc::make_mut(&mut self.tombstones).remove(&node);
        }
    }
}

/// The reason why a node cannot be added. The state is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddError {
    /// The incarnation was removed from the cluster. The node must rejoin with a new UID.
    #[error("{node} was removed from the cluster and cannot rejoin with the same UID")]
    WasRemoved {
        /// The removed incarnation.
        node: UniqueAddress,
    },
    /// A member already has the same address or UID, which is normal after a restart.
    ///
    /// Retry after the existing member has been removed. If the existing member is the same
    /// incarnation, the node has already been added.
    #[error("the member {by} already has the same address or UID")]
    Taken {
        /// The conflicting member.
        by: UniqueAddress,
    },
    /// The cluster has reached its maximum size. Retry after members have left.
    #[error("the cluster has reached its limit of {limit} members")]
    Full {
        /// The maximum number of members.
        limit: usize,
    },
}

/// The reason why a member cannot be changed. The state is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The node is not a member, because of a caller error or because the node has been removed in
    /// the meantime. Retrying fails in the same way.
    #[error("{node} is not a member")]
    NotAMember {
        /// The incarnation that was not found.
        node: UniqueAddress,
    },
    /// The member's status does not allow the transition.
    #[error(transparent)]
    Member(#[from] MemberError),
}

/// Returns whether two nodes cannot both be members, because they have the same address or the same
/// UID.
fn conflicts(left: &UniqueAddress, right: &UniqueAddress) -> bool {
    left.uid() == right.uid() || left.address() == right.address()
}

/// The maximum number of members in a cluster. Further join requests are refused.
pub const MAX_MEMBERS: usize = 4_096;
/// The maximum number of members in gossip from a peer. Concurrent joins through different members
/// can temporarily exceed [`MAX_MEMBERS`].
pub const MAX_KNOWN_MEMBERS: usize = 2 * MAX_MEMBERS;
/// The maximum number of tombstones that are stored, or accepted from a peer. The oldest tombstones
/// are evicted first.
pub const MAX_TOMBSTONES: usize = 8_192;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::{AddError, ChangeError, Gossip, MAX_MEMBERS, MAX_TOMBSTONES, OwnMark, RemovalTime};
    use crate::address::{Uid, UniqueAddress};
    use crate::membership::member::{Member, MemberStatus, UpNumber};
    use crate::membership::profile::Profile;
    use crate::membership::reachability::ReachabilityStatus;
    use crate::membership::tests::{clock, gossip, unique};
    use crate::membership::vector_clock::ClockOrder;

    fn joining(n: u16) -> Member {
        Member::joining(unique(n), Profile::default())
    }

    fn at(seconds: u64) -> RemovalTime {
        RemovalTime::since_1970(Duration::from_secs(seconds))
    }

    #[test]
    fn imported_tombstones_do_not_evict_existing_tombstones() {
        let now = RemovalTime::since_1970(Duration::from_secs(100));
        let mut state = gossip(&[1, 2, 3]);
        state.remove(&unique(3), now.minus(Duration::from_secs(99))).unwrap();
        let node = |uid| UniqueAddress::new(unique(9).address().clone(), Uid::new(uid));
        let later = now.plus(Duration::from_secs(50));
        let mut many: Vec<_> = (0..MAX_TOMBSTONES as u64).map(|uid| (node(uid), later)).collect();
        many.insert(0, (unique(1), later));
        assert!(state.add_tombstones(many.clone(), now));
        assert!(state.contains(&unique(1)) && state.has_tombstone(&unique(3)));
        assert_eq!(state.tombstones().count(), MAX_TOMBSTONES);
        assert!(state.tombstones().all(|(_, at)| at <= now));
        assert!(!state.add_tombstones(many, now));
    }

    #[test]
    fn stamp_creates_newer_version_seen_only_by_stamping_node() {
        let mut state = gossip(&[1, 2]);
        state.stamp(&unique(1), OwnMark::Give);
        state.mark_seen(&unique(2), OwnMark::Give);
        let before = state.clone();
        state.stamp(&unique(2), OwnMark::Give);
        assert_eq!(state.clock().compare(before.clock()), ClockOrder::After);
        assert_eq!(state.seen().collect::<Vec<_>>(), [&unique(2)]);
        state.stamp(&unique(1), OwnMark::Withhold);
        assert_eq!(state.seen().count(), 0);
        assert_eq!(state.clock(), &clock(&[(1, 2), (2, 1)]));
    }

    #[test]
    fn non_member_cannot_stamp_or_mark_seen() {
        let mut state = gossip(&[1]);
        let before = state.clone();
        state.stamp(&unique(2), OwnMark::Give);
        state.mark_seen(&unique(2), OwnMark::Give);
        assert_eq!(state, before);
    }

    #[test]
    fn removed_member_leaves_only_tombstone() {
        let mut state = gossip(&[1, 2, 3]);
        state.observe(&unique(2), &unique(3), ReachabilityStatus::Unreachable).unwrap();
        state.observe(&unique(1), &unique(2), ReachabilityStatus::Unreachable).unwrap();
        state.stamp(&unique(2), OwnMark::Give);
        state.remove(&unique(2), at(5)).unwrap();
        assert!(!state.contains(&unique(2)) && !state.has_seen(&unique(2)));
        assert_eq!(state.reachability().records().count(), 0);
        assert_eq!(state.clock(), &clock(&[]));
        assert_eq!(state.tombstones().collect::<Vec<_>>(), [(&unique(2), at(5))]);
        assert_eq!(state.add(joining(2)), Err(AddError::WasRemoved { node: unique(2) }));
    }

    #[test]
    fn member_with_duplicate_address_or_uid_is_refused() {
        let mut state = gossip(&[1]);
        assert_eq!(state.add(joining(1)), Err(AddError::Taken { by: unique(1) }));
        let restarted = UniqueAddress::new(unique(1).address().clone(), unique(7).uid());
        let copied = UniqueAddress::new(unique(7).address().clone(), unique(1).uid());
        for conflicting in [restarted, copied] {
            let refused = state.add(Member::joining(conflicting, Profile::default()));
            assert_eq!(refused, Err(AddError::Taken { by: unique(1) }));
        }
        let count_at = |n| state.members_at(unique(n).address()).count();
        assert_eq!((count_at(1), count_at(7)), (1, 0));
    }

    #[test]
    fn full_cluster_refuses_new_members() {
        let mut state = Gossip::default();
        for n in 1..=MAX_MEMBERS {
            let node = unique(u16::try_from(n).unwrap());
            let member = Member::joining(node.clone(), Profile::default());
            Arc::make_mut(&mut state.members).insert(node, member);
        }
        assert_eq!(state.add(joining(5_000)), Err(AddError::Full { limit: MAX_MEMBERS }));
    }

    #[test]
    fn downed_member_is_removed_from_seen_set() {
        let mut state = gossip(&[1, 2]);
        state.mark_seen(&unique(2), OwnMark::Give);
        state.advance(&unique(2), MemberStatus::Down).unwrap();
        assert!(!state.has_seen(&unique(2)));
    }

    #[test]
    fn changes_to_non_members_are_refused() {
        let mut state = gossip(&[1]);
        let before = state.clone();
        let refused = ChangeError::NotAMember { node: unique(2) };
        let status = ReachabilityStatus::Unreachable;
        assert_eq!(state.advance(&unique(2), MemberStatus::Down), Err(refused.clone()));
        assert_eq!(state.promote(&unique(2), UpNumber::FIRST), Err(refused.clone()));
        assert_eq!(state.remove(&unique(2), at(1)), Err(refused.clone()));
        assert_eq!(state.observe(&unique(1), &unique(2), status), Err(refused.clone()));
        assert_eq!(state.observe(&unique(2), &unique(1), status), Err(refused));
        assert_eq!(state, before);
    }

    #[test]
    fn tombstones_are_pruned_by_age() {
        let mut state = gossip(&[1, 2, 3]);
        state.remove(&unique(2), at(10)).unwrap();
        state.remove(&unique(3), at(20)).unwrap();
        assert!(!state.prune_tombstones(at(10)));
        assert!(state.prune_tombstones(at(25).minus(Duration::from_secs(10))));
        assert!(!state.has_tombstone(&unique(2)) && state.has_tombstone(&unique(3)));
    }

    #[test]
    fn oldest_tombstones_are_evicted_at_limit() {
        let mut state = gossip(&[1]);
        for n in 2..MAX_TOMBSTONES + 2 {
            let node = unique(u16::try_from(n).unwrap());
            Arc::make_mut(&mut state.tombstones).insert(node, at(n as u64));
        }
        state.add(joining(60_000)).unwrap();
        state.remove(&unique(60_000), at(9_999_999)).unwrap();
        assert_eq!(state.tombstones.len(), MAX_TOMBSTONES);
        assert!(!state.has_tombstone(&unique(2)) && state.has_tombstone(&unique(3)));
    }

    #[test]
    fn digest_distinguishes_seen_sets() {
        let marked = |by: &[u16]| {
            let mut state = gossip(&[1, 2, 3]);
            for &n in by {
                state.mark_seen(&unique(n), OwnMark::Give);
            }
            state.seen_digest()
        };
        assert_eq!(marked(&[1, 2]), marked(&[2, 1]));
        let all = [marked(&[]), marked(&[1]), marked(&[2]), marked(&[1, 2]), marked(&[1, 3])];
        let distinct: std::collections::HashSet<_> = all.into_iter().collect();
        assert_eq!(distinct.len(), all.len());
    }
}
