//! Downing input: a [`View`] is a snapshot of one node's knowledge, from which a strategy decides.
//!
//! The view is independent of the gossip types. The membership state machine supplies the members,
//! the rows of the reachability table, and the nodes that have seen the current version. This
//! module implements all queries that several strategies share.
//!
//! | Set | Members |
//! |---|---|
//! | Counted | `Up` or `Leaving`, and with the strategy's role if a role is configured |
//! | Downable | `Joining`, `WeaklyUp`, `Up` or `Leaving` |
//! | Unreachable | The subjects of any row, except the local node |
//! | Indirectly connected | See [`View::indirectly_connected`] |

mod table;

use std::collections::BTreeSet;

#[doc(hidden)]
pub use self::table::Marks;
use self::table::Table;
use crate::address::UniqueAddress;
use crate::membership::sets::set_of;

/// A member's lifecycle status, as relevant to downing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ViewStatus {
    /// The member is known, but has not been promoted yet.
    Joining,
    /// The member was accepted while the cluster had not converged.
    WeaklyUp,
    /// The member is a full member.
    Up,
    /// The member is leaving voluntarily.
    Leaving,
    /// All members know that the member is leaving. The member departs without being downed.
    Exiting,
    /// The member has already been downed.
    Down,
}

impl ViewStatus {
    /// Returns whether a member with this status counts toward a majority or a quorum, and can be
    /// the oldest member. This is true for `Up` and `Leaving`.
    #[must_use]
    pub const fn is_counted(self) -> bool {
        matches!(self, Self::Up | Self::Leaving)
    }

    /// Returns whether the other side of a partition may already see the member as `Up`. This is
    /// true for `Joining` and `WeaklyUp`.
    #[must_use]
    pub const fn is_arriving(self) -> bool {
        matches!(self, Self::Joining | Self::WeaklyUp)
    }

    /// Returns whether downing a member with this status has any effect. This is false for
    /// `Exiting` and `Down`.
    #[must_use]
    pub const fn is_downable(self) -> bool {
        self.is_counted() || self.is_arriving()
    }
}

/// A member of the local data centre.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewMember {
    /// The member's address and UID.
    pub address: UniqueAddress,
    /// The member's status.
    pub status: ViewStatus,
    /// The member's roles.
    pub roles: BTreeSet<String>,
    /// The member's position in the order of promotion to `Up`; the oldest member has the lowest
    /// number. The value is meaningless until the member is `Up`.
    pub up_number: u64,
}

impl ViewMember {
    /// Returns whether the member has `role`. Every member matches `None`.
    #[must_use]
    pub fn has_role(&self, role: Option<&str>) -> bool {
        role.is_none_or(|role| self.roles.contains(role))
    }
}

/// A report that `observer` cannot reach `subject`: a row of the reachability table with the status
/// `Unreachable` or `Terminated`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unreachability {
    /// The reporting member.
    pub observer: UniqueAddress,
    /// The member that is reported as unreachable.
    pub subject: UniqueAddress,
}

/// A snapshot of one node's knowledge about its data centre.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    local: UniqueAddress,
    leader: Option<UniqueAddress>,
    /// The members, in address order.
    members: Vec<ViewMember>,
    /// The unreachability reports, sorted and deduplicated.
    rows: Vec<Unreachability>,
    seen: BTreeSet<UniqueAddress>,
    /// The seen marks, or `None` in a view that is not built from gossip. Decisions then assume the
    /// worst case.
    marks: Option<Marks>,
    /// Whether a member of another data centre relays the seen marks to all connected members.
    is_bridged: bool,
    tie_rule: TieRule,
    /// The members that are `Down` on this node, but may still count on members that have missed
    /// the decision.
    unconfirmed: Vec<ViewMember>,
    unreachable: BTreeSet<UniqueAddress>,
    indirect: BTreeSet<UniqueAddress>,
    /// Whether a missing seen mark may still change which members are downed.
    awaits_marks: bool,
}

/// The rule that breaks a tie between equal sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TieRule {
    /// The side with the lowest address wins. Only one side may know that this member is `Up`.
    LowestAddress,
    /// A side must have both the lowest address and the oldest member, because the other side may
    /// apply either rule.
    Both,
    /// The side with the oldest member wins. Both sides know that this member is `Up`.
    Oldest,
    /// The side that holds the lease wins.
    Lease { is_won: bool },
}

impl View {
    /// Creates the view of the node `local` from the leader, the members, the unreachability
    /// reports, and the members that have seen the current gossip.
    ///
    /// Reports are ignored if their observer or subject is `Down` or not a member, because the
    /// links of such a node are no longer relevant.
    #[must_use]
    pub fn new(
        local: UniqueAddress,
        leader: Option<UniqueAddress>,
        members: Vec<ViewMember>,
        rows: impl IntoIterator<Item = Unreachability>,
        seen: BTreeSet<UniqueAddress>,
    ) -> Self {
        let view = Self {
            local,
            leader,
            members: Vec::new(),
            rows: rows.into_iter().collect(),
            seen,
            marks: None,
            is_bridged: false,
            tie_rule: TieRule::LowestAddress,
            unconfirmed: Vec::new(),
            unreachable: BTreeSet::new(),
            indirect: BTreeSet::new(),
            awaits_marks: false,
        };
        view.with_members(members)
    }

    /// Adds the members, and discards the rows that involve non-members or `Down` members.
    fn with_members(mut self, members: Vec<ViewMember>) -> Self {
        self.add_members(members);
        let mut rows = std::mem::take(&mut self.rows);
        let is_live = |node: &UniqueAddress| {
            self.status(node).is_some_and(|status| status != ViewStatus::Down)
        };
        rows.retain(|row| is_live(&row.observer) && is_live(&row.subject));
        rows.sort_unstable();
        rows.dedup();
        Self { rows, ..self }.recomputed()
    }

    fn add_members(&mut self, members: Vec<ViewMember>) {
        self.members.extend(members);
        self.members.sort_unstable_by(|one, other| one.address.cmp(&other.address));
    }

    /// Sets whether all connected members communicate with a common member of another data centre.
    /// Call this method before `with_marks`.
    pub(crate) fn with_bridge(mut self, is_bridged: bool) -> Self {
        self.is_bridged = is_bridged;
        self
    }

    /// Sets the seen marks, which allow minimal downing and let the oldest member break ties.
    #[must_use]
    #[doc(hidden)]
    pub fn with_marks(self, marks: Marks) -> Self {
        Self { marks: Some(marks), tie_rule: TieRule::Oldest, ..self }.recomputed()
    }

    /// Requires a side to win a tie by both rules: the lowest address and the oldest member.
    pub(crate) fn with_strict_ties(self) -> Self {
        Self { tie_rule: TieRule::Both, ..self }
    }

    /// Adds `members` with the given statuses so that they are counted, replacing any existing
    /// entries for the same members.
    #[must_use]
    pub(crate) fn with_counted(mut self, members: Vec<ViewMember>) -> Self {
        if members.is_empty() {
            return self;
        }
        let counted: BTreeSet<_> = members.iter().map(|member| member.address.clone()).collect();
        self.members.retain(|member| !counted.contains(&member.address));
        if let Some(marks) = &mut self.marks {
            marks.agreed.extend(counted);
        }
        self.add_members(members);
        self.recomputed()
    }

    /// Sets the members that were downed by a decision that some members may have missed.
    pub(crate) fn with_unconfirmed(mut self, members: Vec<ViewMember>) -> Self {
        self.unconfirmed = members;
        self
    }

    /// Returns the members set by `with_unconfirmed`.
    pub(crate) fn unconfirmed(&self) -> &[ViewMember] {
        &self.unconfirmed
    }

    /// Returns a copy of the view in which `is_won` determines whether this side wins a tie.
    pub(super) fn with_tie(&self, is_won: bool) -> Self {
        Self { tie_rule: TieRule::Lease { is_won }, ..self.clone() }
    }

    /// Returns the members that counted before the latest changes, or `None` without marks.
    pub(super) fn agreed(&self) -> Option<&BTreeSet<UniqueAddress>> {
        self.marks.as_ref().map(|marks| &marks.agreed)
    }

    /// Returns whether a member that reports other members has itself become unreachable since
    /// `before`.
    pub(super) fn has_lost_observer_since(&self, before: &Self) -> bool {
        let is_new = |node| !self.is_reachable(node) && before.is_reachable(node);
        self.rows.iter().any(|row| is_new(&row.observer))
    }

    /// Describes the unreachability reports, with one line for each row.
    pub(super) fn describe_reports(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for Unreachability { observer, subject } in &self.rows {
            lines.push(format!("{} cannot reach {}", observer.address(), subject.address()));
        }
        lines
    }

    /// Returns whether the oldest member is on this side.
    pub(super) fn has_oldest(&self, role: Option<&str>) -> bool {
        let oldest = self.counted(role).min_by_key(|member| table::age(member));
        oldest.is_some_and(|member| self.is_reachable(&member.address))
    }

    /// Returns whether this side wins a tie among `members`, which must be in address order.
    pub(super) fn wins_tie(&self, members: &[&ViewMember]) -> bool {
        let is_reachable = |member: Option<&&ViewMember>| {
            member.is_some_and(|member| self.is_reachable(&member.address))
        };
        let lowest = || is_reachable(members.first());
        // An `Exiting` member keeps its age, because the other side may still count the member.
        let oldest = || {
            let oldest = members.iter().min_by_key(|member| {
                (member.status.is_arriving(), member.up_number, &member.address)
            });
            is_reachable(oldest)
        };
        match self.tie_rule {
            TieRule::LowestAddress => lowest(),
            TieRule::Both => lowest() && oldest(),
            TieRule::Oldest => oldest(),
            TieRule::Lease { is_won } => is_won,
        }
    }

    /// Returns the view of a hypothetical clean partition, in which exactly the `lost` members are
    /// unreachable.
    pub(crate) fn partitioned_from(&self, lost: &BTreeSet<UniqueAddress>) -> Self {
        let living = self.members.iter().filter(|member| member.status != ViewStatus::Down);
        let living = living.map(|member| member.address.clone());
        let (unreachable, reachable): (BTreeSet<_>, BTreeSet<_>) =
            living.partition(|node| lost.contains(node));
        let observer =
            reachable.get(&self.local).or(reachable.first()).unwrap_or(&self.local).clone();
        let row = |subject| Unreachability { observer: observer.clone(), subject };
        let marks = self.agreed().map(|agreed| Marks {
            marked: reachable.clone(),
            agreed: agreed.clone(),
            monitored: 0,
        });
        let rows = unreachable.into_iter().map(row).collect();
        Self { rows, marks, seen: reachable, ..self.clone() }.recomputed()
    }

    /// Returns whether the view has seen marks.
    pub(super) fn has_marks(&self) -> bool {
        self.marks.is_some()
    }

    /// Returns whether a missing seen mark may still reduce the number of downed members.
    pub(super) fn awaits_marks(&self) -> bool {
        self.awaits_marks
    }

    /// Returns whether this side is certain to be the only survivor, given that it wins among the
    /// currently counted members. `wins` evaluates whether the reachable side of a view wins among
    /// a set of members. Returns `None` if the view has no marks.
    ///
    /// Only the leader moves members to `Up` or `Exiting`. The leader waits until all members have
    /// seen its previous changes, and makes no changes while a member is unreachable. Another side
    /// can therefore have missed only the latest changes, and such a side does not contain the
    /// leader. This side must either win without those changes too, or know that the unreachable
    /// members other than the leader cannot.
    pub(super) fn is_sole_survivor(
        &self,
        role: Option<&str>,
        wins: impl Fn(&Self, &[&ViewMember]) -> bool,
    ) -> Option<bool> {
        let agreed = self.agreed()?;
        let before = || self.members.iter().filter(|member| agreed.contains(&member.address));
        let lost_leader = before().next().filter(|leader| !self.is_reachable(&leader.address));
        let before: Vec<_> = before().filter(|member| member.has_role(role)).collect();
        Some(
            before.is_empty()
                || wins(self, &before)
                || lost_leader.is_some_and(|leader| !wins(&self.rival(&leader.address), &before)),
        )
    }

    /// Returns the view of the strongest other side that does not contain `leader`. Only the
    /// reachability and the tie rule of the result are meaningful.
    fn rival(&self, leader: &UniqueAddress) -> Self {
        let nodes = self.members.iter().map(|member| &member.address);
        let unreachable =
            nodes.filter(|node| *node == leader || self.is_reachable(node)).cloned().collect();
        let tie_rule = match self.tie_rule {
            TieRule::Lease { is_won } => TieRule::Lease { is_won: !is_won },
            rule => rule,
        };
        Self { unreachable, tie_rule, ..self.clone() }
    }

    /// Returns the members that a decision concerns: the unreachable members, except that a lone
    /// observer that the majority contradicts replaces the members it reports. Additional reports
    /// by such an observer do not change the result.
    #[must_use]
    pub fn troubled(&self) -> BTreeSet<&UniqueAddress> {
        let lone_observers =
            self.rows.iter().filter(|row| self.is_lone(row)).map(|row| &row.observer);
        lone_observers.chain(self.contested()).collect()
    }

    /// Returns the members that are unreachable according to more than a lone, contradicted
    /// observer. The local node is excluded.
    #[must_use]
    pub fn contested(&self) -> BTreeSet<&UniqueAddress> {
        self.contested_subjects().filter(|node| **node != self.local).collect()
    }

    /// Returns the same members as `contested`, but includes the local node, and yields each member
    /// once per report.
    pub(super) fn contested_subjects(&self) -> impl Iterator<Item = &UniqueAddress> {
        self.rows.iter().filter(|row| !self.is_lone(row)).map(|row| &row.subject)
    }

    /// Returns the local node, to which this view belongs.
    #[must_use]
    pub fn own(&self) -> &UniqueAddress {
        &self.local
    }

    /// Returns all members, in address order.
    #[must_use]
    pub fn members(&self) -> &[ViewMember] {
        &self.members
    }

    /// Returns the counted members in address order: the `Up` and `Leaving` members that have
    /// `role`.
    pub fn counted<'a>(&'a self, role: Option<&'a str>) -> impl Iterator<Item = &'a ViewMember> {
        let with_role = self.members.iter().filter(move |member| member.has_role(role));
        // A member that started leaving before it became `Up` may still be `Joining` on other
        // nodes.
        let has_been_up = |member: &ViewMember| !self.has_marks() || member.up_number != u64::MAX;
        with_role.filter(move |member| member.status.is_counted() && has_been_up(member))
    }

    /// Returns the members that a decision may down: all members that are neither `Exiting` nor
    /// `Down`.
    pub fn downable(&self) -> impl Iterator<Item = &UniqueAddress> {
        let downable = self.members.iter().filter(|member| member.status.is_downable());
        downable.map(|member| &member.address)
    }

    /// Returns whether no observer reports the member as unreachable. The local node is always
    /// reachable.
    #[must_use]
    pub fn is_reachable(&self, address: &UniqueAddress) -> bool {
        !self.unreachable.contains(address)
    }

    /// Returns the members that any observer reports as unreachable, excluding the local node.
    #[must_use]
    pub fn unreachable(&self) -> &BTreeSet<UniqueAddress> {
        &self.unreachable
    }

    /// Returns the members involved in a partial partition: members that some observers cannot
    /// reach, although they are connected through other members.
    ///
    /// In a running cluster, all connected members usually have the same reachability table. The
    /// result is then the smallest set of members to down so that the remaining members are fully
    /// connected. Ties favor keeping the oldest member that is not leaving.
    ///
    /// Without a shared table, the result contains both ends of every row whose subject has seen
    /// the current gossip, and any set of members that are each both observer and subject of rows
    /// within the set. In either case, the information can only have arrived over an indirect
    /// route. Clean partitions and crashes, including consecutive crashes, give an empty result. A
    /// node that crashes after reporting another crash is both observer and subject, but not within
    /// such a set.
    ///
    /// There is an exception for a lone observer. If a single observer reports a member that has
    /// seen the current gossip, and more than half of the members have seen the gossip without
    /// reporting the member, only the observer is included. Such an observer cannot receive or is
    /// lying. Without this exception, a single member could cause all other members to be downed.
    #[must_use]
    pub fn indirectly_connected(&self) -> &BTreeSet<UniqueAddress> {
        &self.indirect
    }

    /// Returns a copy of the view without the reports that indirectly connected members make about
    /// each other.
    ///
    /// Only crashes and clean partitions remain, so the copy has no indirectly connected members.
    #[must_use]
    pub fn without_indirect_rows(&self) -> Self {
        let mut rest = self.clone();
        if let Table::Shared(table) = self.table() {
            // A connected member is running, regardless of any reports about the member.
            rest.rows.retain(|row| !table.connected.contains(&row.subject));
            return rest.recomputed();
        }
        let is_indirect = |node: &UniqueAddress| self.indirect.contains(node);
        let is_connected = |node: &UniqueAddress| is_indirect(node) || self.seen.contains(node);
        rest.rows.retain(|row| !(is_indirect(&row.observer) && is_connected(&row.subject)));
        rest.recomputed()
    }

    /// Returns whether a decision is needed, because an unreachable member is neither `Down` nor
    /// `Exiting`.
    #[must_use]
    pub fn awaits_decision(&self) -> bool {
        self.downable().any(|member| self.unreachable.contains(member))
    }

    /// Returns whether this node makes the decision for its side: the node is the leader, and is
    /// `WeaklyUp`, `Up` or `Leaving`.
    ///
    /// A `Leaving` node also decides, because it remains the leader until the cluster has converged
    /// on its departure, and convergence is impossible while a member is unreachable.
    #[must_use]
    pub fn is_responsible(&self) -> bool {
        self.may_act() && self.leader.as_ref() == Some(&self.local)
    }

    /// Returns whether this node is `Joining` and leads a side without full members, as in a
    /// cluster below its minimum size. No other node would make the decision for such a side.
    pub(super) fn leads_joining_side(&self) -> bool {
        let mut leads = self.leader.as_ref() == Some(&self.local);
        for member in &self.members {
            leads &= !(member.status.is_counted() && self.is_reachable(&member.address));
        }
        leads && self.status(&self.local) == Some(ViewStatus::Joining)
    }

    /// Returns whether this node's status allows the node to down other members.
    pub(super) fn may_act(&self) -> bool {
        let status = self.status(&self.local);
        status.is_some_and(|status| status.is_counted() || status == ViewStatus::WeaklyUp)
    }

    /// Returns the status of a node, or `None` if the node is not a member.
    #[must_use]
    pub fn status(&self, address: &UniqueAddress) -> Option<ViewStatus> {
        let found = self.members.binary_search_by(|member| member.address.cmp(address)).ok()?;
        self.members.get(found).map(|member| member.status)
    }

    /// Computes the unreachable and indirectly connected sets from the rows.
    fn recomputed(mut self) -> Self {
        let table = self.table();
        let counted = self.rows.iter().filter(|row| table.counts(row));
        let subjects = counted.map(|row| &row.subject).filter(|node| **node != self.local);
        let unreachable = subjects.cloned().collect();
        let (indirect, awaits_marks) = match table {
            Table::Shared(table) => (self.minimal_cover(&table), false),
            Table::Awaited { is_reported } => {
                let both = self.both_ends();
                let is_decisive = is_reported || !both.is_empty();
                (both, is_decisive)
            }
            Table::Local => (self.both_ends(), false),
        };
        (self.unreachable, self.indirect, self.awaits_marks) =
            (unreachable, indirect, awaits_marks);
        self
    }

    /// Returns the indirectly connected members for a node that cannot rely on a shared
    /// reachability table.
    fn both_ends(&self) -> BTreeSet<UniqueAddress> {
        self.mutual_observers().union(&self.connected_ends()).map(|node| (*node).clone()).collect()
    }

    /// Returns the largest set of nodes in which each node is both an observer and a subject of
    /// rows within the set.
    fn mutual_observers(&self) -> BTreeSet<&UniqueAddress> {
        let mut rows: Vec<_> = self.rows.iter().collect();
        loop {
            let observers = set_of(rows.iter().map(|row| &row.observer));
            let subjects = set_of(rows.iter().map(|row| &row.subject));
            let both = set_of(observers.intersection(&subjects).copied());
            let before = rows.len();
            rows.retain(|row| both.contains(&row.observer) && both.contains(&row.subject));
            if rows.len() == before {
                return both;
            }
        }
    }

    /// Returns both ends of each row whose subject has seen the current gossip, and therefore
    /// cannot be isolated. For a lone observer, returns only the observer.
    fn connected_ends(&self) -> BTreeSet<&UniqueAddress> {
        let rows = self.rows.iter().filter(|row| self.seen.contains(&row.subject));
        let ends = rows.flat_map(|row| {
            let subject = Some(&row.subject).filter(|_| !self.is_lone(row));
            [Some(&row.observer), subject]
        });
        ends.flatten().collect()
    }

    /// Returns whether the row comes from a lone observer: the subject has seen the current gossip,
    /// no other observer reports the subject, and a majority is connected.
    fn is_lone(&self, row: &Unreachability) -> bool {
        let is_other =
            |other: &Unreachability| other.subject == row.subject && other.observer != row.observer;
        self.seen.contains(&row.subject)
            && !self.rows.iter().any(is_other)
            && self.is_outvoted(&row.observer)
    }

    /// Returns whether the members other than `observer` that have seen the current gossip form a
    /// majority of all members.
    fn is_outvoted(&self, observer: &UniqueAddress) -> bool {
        let living = || self.members.iter().filter(|member| member.status != ViewStatus::Down);
        let others = living().filter(|member| member.address != *observer);
        2 * others.filter(|other| self.seen.contains(&other.address)).count() > living().count()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{address, names, view};
    use super::*;

    #[test]
    fn status_determines_counted_and_downable_members() {
        let view = view("a b:joining c:weakly d:leaving e:exiting f:down", "");
        let counted: Vec<_> = view.counted(None).map(|member| member.address.clone()).collect();
        assert_eq!(names(&counted), "ad");
        assert_eq!(names(view.downable()), "abcd");
    }

    #[test]
    fn clean_partitions_and_crashes_have_no_indirectly_connected_members() {
        let table = [
            ("a b c | d e", ""),
            ("a | b c d e", ""),
            ("a b c", ""),
            // Member d crashed after reporting e, and c crashed after reporting both.
            ("a b | c d e", "d>e c>d c>e"),
        ];
        for (sides, rows) in table {
            let view = view(sides, rows);
            assert_eq!(names(view.indirectly_connected()), "", "{sides} {rows}");
        }
    }

    #[test]
    fn nodes_that_report_each_other_are_indirectly_connected() {
        let table = [("b>c c>b", "bc"), ("b>c c>d d>b", "bcd"), ("b>c c>b c>d d>c", "bcd")];
        for (rows, golden) in table {
            let silent = unseen("a | b c d e", rows);
            assert_eq!(names(silent.indirectly_connected()), golden, "{rows}");
        }
    }

    #[test]
    fn subject_that_saw_gossip_and_its_observer_are_indirectly_connected() {
        let two_observers = view("a b c d", "a>c b>c");
        assert_eq!(names(two_observers.indirectly_connected()), "abc");
        let no_majority = view("a b", "a>b");
        assert_eq!(names(no_majority.indirectly_connected()), "ab");
        assert_eq!(names(unseen("a b c", "b>c").indirectly_connected()), "");
    }

    #[test]
    fn only_lone_observer_against_majority_is_indirectly_connected() {
        let table =
            [("a b c", "b>c", "b"), ("a b c d", "b>a b>c b>d", "b"), ("a b c d | e", "b>c", "b")];
        for (sides, rows, golden) in table {
            assert_eq!(names(view(sides, rows).indirectly_connected()), golden, "{sides} {rows}");
        }
        let against_half = view("a b | c d", "a>b");
        assert_eq!(names(against_half.indirectly_connected()), "ab");
    }

    #[test]
    fn further_reports_of_lone_observer_do_not_change_affected_members() {
        for rows in ["b>a", "b>c", "b>c b>d", "b>a b>c b>d"] {
            assert_eq!(names(view("a b c d", rows).troubled()), "b", "{rows}");
        }
        assert_eq!(names(view("a b c d | e", "b>c").troubled()), "be");
        assert_eq!(names(view("a b c d", "a>b b>a").troubled()), "ab");
    }

    #[test]
    fn crashes_remain_without_rows_of_lone_observer() {
        let view = view("a b c d | e", "b>c").without_indirect_rows();
        assert_eq!(names(view.unreachable()), "e");
        assert_eq!(names(view.indirectly_connected()), "");
    }

    #[test]
    fn local_node_is_never_unreachable_but_may_be_indirectly_connected() {
        let view = view("a b", "b>a");
        assert_eq!(names(view.unreachable()), "");
        assert_eq!(names(view.indirectly_connected()), "ab");
        assert!(!view.awaits_decision());
    }

    #[test]
    fn rows_of_non_members_and_downed_members_are_ignored() {
        for rows in ["z>b", "b>z", "d>b", "b>d", "d>b b>d"] {
            let view = view("a b c d:down", rows);
            assert_eq!(names(view.unreachable()), "", "{rows}");
            assert_eq!(names(view.indirectly_connected()), "", "{rows}");
        }
    }

    #[test]
    fn crashes_remain_without_indirect_rows() {
        let view = view("a b c d | e", "b>c c>b").without_indirect_rows();
        assert_eq!(names(view.unreachable()), "e");
        assert_eq!(names(view.indirectly_connected()), "");
    }

    /// Returns a view in which only the local node has seen the current gossip.
    fn unseen(sides: &str, rows: &str) -> View {
        let view = view(sides, rows);
        let seen = BTreeSet::from([address("a")]);
        View::new(view.local, view.leader, view.members, view.rows, seen)
    }
}
