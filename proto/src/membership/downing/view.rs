//! The facts that a downing decision is made from: [`View`], one node's knowledge at one moment.
//!
//! It needs nothing of gossip: the membership machine fills it with the members, the rows of the
//! reachability table and the nodes that have seen the current version. All questions that more
//! than one strategy asks are answered here.
//!
//! | set | members in it |
//! |---|---|
//! | counted | Up or Leaving, and with the strategy's role if it has one |
//! | downable | Joining, WeaklyUp, Up or Leaving |
//! | unreachable | subjects of any row, never the own node |
//! | indirectly connected | see [`View::indirectly_connected`] |

mod table;

use std::collections::BTreeSet;

#[doc(hidden)]
pub use self::table::Marks;
use self::table::Table;
use crate::address::UniqueAddress;
use crate::membership::sets::set_of;

/// Where a member is in its life, as far as downing cares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ViewStatus {
    /// Known, not yet accepted.
    Joining,
    /// Accepted while the members do not all agree.
    WeaklyUp,
    /// A full member.
    Up,
    /// On its way out by its own wish.
    Leaving,
    /// Leaving, and everybody knows; it goes without being downed.
    Exiting,
    /// Downed before.
    Down,
}

impl ViewStatus {
    /// Returns whether such a member counts for a majority, a quorum or the age: Up or Leaving.
    #[must_use]
    pub const fn is_counted(self) -> bool {
        matches!(self, Self::Up | Self::Leaving)
    }

    /// Returns whether the other side of a partition may know such a member as Up: Joining or
    /// WeaklyUp.
    #[must_use]
    pub const fn is_arriving(self) -> bool {
        matches!(self, Self::Joining | Self::WeaklyUp)
    }

    /// Returns whether downing such a member changes anything: not if it is Down or goes anyway.
    #[must_use]
    pub const fn is_downable(self) -> bool {
        self.is_counted() || self.is_arriving()
    }
}

/// One member of the own data centre.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewMember {
    /// Which incarnation of which node.
    pub address: UniqueAddress,
    /// Where it is in its life.
    pub status: ViewStatus,
    /// What it is for.
    pub roles: BTreeSet<String>,
    /// Its number in the order of coming up, lowest is oldest; meaningless before it is Up.
    pub up_number: u64,
}

impl ViewMember {
    /// Returns whether the member has `role`; no role is had by all.
    #[must_use]
    pub fn has_role(&self, role: Option<&str>) -> bool {
        role.is_none_or(|role| self.roles.contains(role))
    }
}

/// The statement that `observer` cannot reach `subject`: a row of the table that says Unreachable
/// or Terminated.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unreachability {
    /// Who says so.
    pub observer: UniqueAddress,
    /// About whom.
    pub subject: UniqueAddress,
}

/// One node's knowledge of its data centre at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    own: UniqueAddress,
    leader: Option<UniqueAddress>,
    /// In address order.
    members: Vec<ViewMember>,
    /// In order, each once.
    rows: Vec<Unreachability>,
    seen: BTreeSet<UniqueAddress>,
    /// None unless all members know the rule of the fewest.
    marks: Option<Marks>,
    /// Whether a member of another data centre passes the marks on to all.
    is_bridged: bool,
    ties: TieRule,
    /// Who counted before the last changes, as long as some may not have heard of these; none
    /// unless all members know the rule for that.
    agreed: Option<BTreeSet<UniqueAddress>>,
    /// Who is Down here, and may still count for members that have not heard of that.
    unconfirmed: Vec<ViewMember>,
    unreachable: BTreeSet<UniqueAddress>,
    indirect: BTreeSet<UniqueAddress>,
    /// A missing mark may still change who goes.
    awaits_marks: bool,
}

/// What decides between equal sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TieRule {
    /// The member with the lowest address, which may have come Up for one side only.
    LowestAddress,
    /// A side has to win by either rule, since the other one may have one or the other.
    Both,
    /// The oldest member, which both sides know as Up.
    Oldest,
    /// A lease, which this side has or not.
    Lease { is_won: bool },
}

impl View {
    /// Makes the view of the node `own`: whom it holds to be the leader, the members, who cannot
    /// reach whom, and who has seen the current gossip.
    ///
    /// Rows by or about a node that is no member or is Down are left out: what its links are like
    /// matters no more.
    #[must_use]
    pub fn new(
        own: UniqueAddress,
        leader: Option<UniqueAddress>,
        members: Vec<ViewMember>,
        rows: impl IntoIterator<Item = Unreachability>,
        seen: BTreeSet<UniqueAddress>,
    ) -> Self {
        let view = Self {
            own,
            leader,
            members: Vec::new(),
            rows: rows.into_iter().collect(),
            seen,
            marks: None,
            is_bridged: false,
            ties: TieRule::LowestAddress,
            agreed: None,
            unconfirmed: Vec::new(),
            unreachable: BTreeSet::new(),
            indirect: BTreeSet::new(),
            awaits_marks: false,
        };
        view.of(members)
    }

    /// Takes the members, and leaves out what others say.
    fn of(mut self, members: Vec<ViewMember>) -> Self {
        self.add(members);
        let mut rows = std::mem::take(&mut self.rows);
        let is_living =
            |node: &UniqueAddress| self.status(node).is_some_and(|it| it != ViewStatus::Down);
        rows.retain(|row| is_living(&row.observer) && is_living(&row.subject));
        rows.sort_unstable();
        rows.dedup();
        Self { rows, ..self }.derived()
    }

    fn add(&mut self, members: Vec<ViewMember>) {
        self.members.extend(members);
        self.members.sort_unstable_by(|one, other| one.address.cmp(&other.address));
    }

    /// Says of whom all members know that all count them, and that all know what follows from that.
    /// It comes before the marks, with which it is worked out who goes.
    #[must_use]
    #[doc(hidden)]
    pub fn with_agreed(self, agreed: BTreeSet<UniqueAddress>) -> Self {
        Self { agreed: Some(agreed), ..self }
    }

    /// Says whether all that talk do so with one member of another data centre. It comes before
    /// the marks.
    pub(crate) fn with_bridge(mut self, is_bridged: bool) -> Self {
        self.is_bridged = is_bridged;
        self
    }

    /// Says who has marked this version of the gossip, and that all members know the rule of the
    /// fewest.
    #[must_use]
    #[doc(hidden)]
    pub fn with_marks(self, marks: Marks) -> Self {
        Self { marks: Some(marks), ties: TieRule::Oldest, ..self }.derived()
    }

    /// Says that a member which does not know the later rules comes or goes, of which the other
    /// side may not have heard.
    #[must_use]
    #[doc(hidden)]
    pub fn between_rules(self) -> Self {
        Self { ties: TieRule::Both, ..self }
    }

    /// Counts these members as well, as what they are here, whatever was known of them.
    #[must_use]
    pub(crate) fn with_votes_of(mut self, members: Vec<ViewMember>) -> Self {
        if members.is_empty() {
            return self;
        }
        let counted: BTreeSet<_> = members.iter().map(|member| member.address.clone()).collect();
        self.members.retain(|member| !counted.contains(&member.address));
        if let Some(agreed) = &mut self.agreed {
            agreed.extend(counted);
        }
        self.add(members);
        self.derived()
    }

    /// Says who is Down by a decision that some may not have heard of.
    pub(crate) fn with_unconfirmed(mut self, members: Vec<ViewMember>) -> Self {
        self.unconfirmed = members;
        self
    }

    /// Returns these members.
    pub(crate) fn unconfirmed(&self) -> &[ViewMember] {
        &self.unconfirmed
    }

    /// Says whether this side wins if the other one is equal.
    pub(super) fn with_tie(&self, is_won: bool) -> Self {
        Self { ties: TieRule::Lease { is_won }, ..self.clone() }
    }

    /// Returns who counted before the last changes; none unless all members know the rule for that.
    pub(super) fn agreed(&self) -> Option<&BTreeSet<UniqueAddress>> {
        self.agreed.as_ref()
    }

    /// Returns whether a member that complains of others is complained of now, and was not before.
    pub(super) fn accuses_an_observer_since(&self, before: &Self) -> bool {
        let is_new = |node| !self.is_reachable(node) && before.is_reachable(node);
        self.rows.iter().any(|row| is_new(&row.observer))
    }

    /// Says who does not reach whom, a line for each row.
    pub(super) fn complaints(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for Unreachability { observer, subject } in &self.rows {
            lines.push(format!("{} misses {}", observer.address(), subject.address()));
        }
        lines
    }

    /// Returns whether the oldest member is on this side.
    pub(super) fn has_oldest(&self, role: Option<&str>) -> bool {
        let oldest = self.counted(role).min_by_key(|member| table::age(member));
        oldest.is_some_and(|member| self.is_reachable(&member.address))
    }

    /// Returns whether this side has what decides between equal sides, among these members in
    /// address order.
    pub(super) fn wins_tie(&self, members: &[&ViewMember]) -> bool {
        let is_here = |member: Option<&&ViewMember>| {
            member.is_some_and(|member| self.is_reachable(&member.address))
        };
        let lowest = || is_here(members.first());
        let oldest = || is_here(members.iter().min_by_key(|member| table::age(member)));
        match self.ties {
            TieRule::LowestAddress => lowest(),
            TieRule::Both => lowest() && oldest(),
            TieRule::Oldest => oldest(),
            TieRule::Lease { is_won } => is_won,
        }
    }

    /// Returns the same members as if those that are not `lost` had lost these, and nobody else.
    pub(crate) fn parted_from(&self, lost: &BTreeSet<UniqueAddress>) -> Self {
        let living = self.members.iter().filter(|member| member.status != ViewStatus::Down);
        let living = living.map(|member| member.address.clone());
        let (gone, here): (BTreeSet<_>, BTreeSet<_>) = living.partition(|it| lost.contains(it));
        let observer = here.get(&self.own).or(here.first()).unwrap_or(&self.own).clone();
        let row = |subject| Unreachability { observer: observer.clone(), subject };
        let marks = self.marks.as_ref().map(|_| Marks { marked: here.clone(), monitored: 0 });
        let rows = gone.into_iter().map(row).collect();
        Self { rows, marks, seen: here, ..self.clone() }.derived()
    }

    /// Returns whether all members know the rule of the fewest.
    pub(super) fn knows_fewest(&self) -> bool {
        self.marks.is_some()
    }

    /// Returns whether a missing mark may still make fewer members go.
    pub(super) fn awaits_marks(&self) -> bool {
        self.awaits_marks
    }

    /// Returns whether the other side cannot go on as well, if this one does because it `keeps`
    /// itself among the members that count. None unless all members know this rule.
    ///
    /// Members come Up and become Exiting by their leader alone, which waits until all know the
    /// last of these changes, and makes none while somebody is unreachable. So the other side lacks
    /// the last ones at most, and has to lose without them as well; but not if it has the leader
    /// that made them.
    pub(super) fn is_alone(
        &self,
        role: Option<&str>,
        keeps: impl Fn(&[&ViewMember]) -> bool,
    ) -> Option<bool> {
        let agreed = self.agreed.as_ref()?;
        let before = || self.members.iter().filter(|member| agreed.contains(&member.address));
        let is_led_there =
            before().next().is_some_and(|leader| !self.is_reachable(&leader.address));
        let before: Vec<_> = before().filter(|member| member.has_role(role)).collect();
        Some(is_led_there || before.is_empty() || keeps(&before))
    }

    /// Returns whether no member can have come Up, or be Exiting, without this side knowing.
    ///
    /// Only the leader makes those changes, and only while nobody is unreachable. That is the Up or
    /// Leaving member with the lowest address; so if it is here, this side has heard of them. One
    /// that was asked to leave before it came Up leads only if all know that.
    pub(super) fn has_all_news(&self) -> bool {
        let is_up = |member: &&ViewMember| member.status.is_counted();
        let was_up = |member: &&ViewMember| is_up(member) && member.up_number != u64::MAX;
        let leaders = [self.members.iter().find(is_up), self.members.iter().find(was_up)];
        let is_here = |leader: Option<&ViewMember>| {
            leader.is_some_and(|leader| self.is_reachable(&leader.address))
        };
        self.knows_fewest() && leaders.into_iter().all(is_here)
    }

    /// Returns the members whose trouble a decision is about: who cannot be reached, or, where an
    /// observer stands alone, that observer. Its further complaints change nothing.
    #[must_use]
    pub fn troubled(&self) -> BTreeSet<&UniqueAddress> {
        let alone = self.rows.iter().filter(|row| self.is_lone(row)).map(|row| &row.observer);
        alone.chain(self.contested()).collect()
    }

    /// Returns the members, without the own node, that cannot be reached for more than the word of
    /// one that stands alone.
    #[must_use]
    pub fn contested(&self) -> BTreeSet<&UniqueAddress> {
        self.accused().filter(|node| **node != self.own).collect()
    }

    /// Returns the same with the own node, each as often as it is accused.
    pub(super) fn accused(&self) -> impl Iterator<Item = &UniqueAddress> {
        self.rows.iter().filter(|row| !self.is_lone(row)).map(|row| &row.subject)
    }

    /// Returns the node whose view this is.
    #[must_use]
    pub fn own(&self) -> &UniqueAddress {
        &self.own
    }

    /// Returns all members, in address order.
    #[must_use]
    pub fn members(&self) -> &[ViewMember] {
        &self.members
    }

    /// Returns the members that count: Up or Leaving, with the role, in address order.
    pub fn counted<'a>(&'a self, role: Option<&'a str>) -> impl Iterator<Item = &'a ViewMember> {
        let with_role = self.members.iter().filter(move |member| member.has_role(role));
        // One that was asked to leave before it came Up may be Joining for others.
        let has_been_up =
            |member: &ViewMember| self.agreed.is_none() || member.up_number != u64::MAX;
        with_role.filter(move |member| member.status.is_counted() && has_been_up(member))
    }

    /// Returns the members that a decision may down: all but those that are Exiting or Down.
    pub fn downable(&self) -> impl Iterator<Item = &UniqueAddress> {
        let downable = self.members.iter().filter(|member| member.status.is_downable());
        downable.map(|member| &member.address)
    }

    /// Returns whether nobody reports the member as unreachable; the own node is always reachable.
    #[must_use]
    pub fn is_reachable(&self, address: &UniqueAddress) -> bool {
        !self.unreachable.contains(address)
    }

    /// Returns the members that somebody reports as unreachable, without the own node.
    #[must_use]
    pub fn unreachable(&self) -> &BTreeSet<UniqueAddress> {
        &self.unreachable
    }

    /// Returns the nodes that some cannot reach although they are connected through others.
    ///
    /// Those are both ends of every row whose subject has seen the current gossip, and the nodes
    /// that are both observer and subject of rows among themselves: neither could have told of the
    /// other without a way round. A clean partition and crashes give none, also one after the
    /// other: a node that crashed after it had reported another crash is subject and observer, but
    /// not among its like.
    ///
    /// Where a single observer complains of a node that has seen the current gossip, and more than
    /// half of the members have seen it and do not complain, the observer alone counts: it is deaf,
    /// or lies. Otherwise one member could have all others downed.
    ///
    /// In a running cluster all members that talk mostly have the same table of who reaches whom.
    /// Then these are only the fewest that have to go for all others to reach each other, of equal
    /// choices the one that keeps the oldest of those that do not leave.
    #[must_use]
    pub fn indirectly_connected(&self) -> &BTreeSet<UniqueAddress> {
        &self.indirect
    }

    /// Returns the same view without what indirectly connected nodes say about each other.
    ///
    /// What is left are crashes and clean partitions: it has no indirectly connected nodes.
    #[must_use]
    pub fn without_indirect_rows(&self) -> Self {
        let mut rest = self.clone();
        if let Table::Shared(table) = self.table() {
            // Who talks is there, whoever complains.
            rest.rows.retain(|row| !table.talking.contains(&row.subject));
            return rest.derived();
        }
        let is_indirect = |node: &UniqueAddress| self.indirect.contains(node);
        let is_heard = |node: &UniqueAddress| is_indirect(node) || self.seen.contains(node);
        rest.rows.retain(|row| !(is_indirect(&row.observer) && is_heard(&row.subject)));
        rest.derived()
    }

    /// Returns whether there is anything to decide: an unreachable member that is neither downed
    /// nor going anyway.
    #[must_use]
    pub fn awaits_decision(&self) -> bool {
        self.downable().any(|member| self.unreachable.contains(member))
    }

    /// Returns whether this node acts for all that it can reach: it is their leader, and WeaklyUp,
    /// Up or Leaving.
    ///
    /// One that leaves acts as well: it stays the leader until all agree that it goes, which they
    /// cannot while a member is unreachable.
    #[must_use]
    pub fn is_responsible(&self) -> bool {
        self.may_act() && self.leader.as_ref() == Some(&self.own)
    }

    /// Returns whether this node is Joining and leads a side on which nobody has come further, as
    /// below the minimum: if it did not decide, nobody would.
    pub(super) fn leads_newcomers(&self) -> bool {
        let mut leads = self.leader.as_ref() == Some(&self.own);
        for member in &self.members {
            leads &= !(member.status.is_counted() && self.is_reachable(&member.address));
        }
        leads && self.status(&self.own) == Some(ViewStatus::Joining)
    }

    /// Returns whether this node has come far enough to decide about others.
    pub(super) fn may_act(&self) -> bool {
        let status = self.status(&self.own);
        status.is_some_and(|status| status.is_counted() || status == ViewStatus::WeaklyUp)
    }

    /// Returns the status of a node, none if it is no member.
    #[must_use]
    pub fn status(&self, address: &UniqueAddress) -> Option<ViewStatus> {
        let found = self.members.binary_search_by(|member| member.address.cmp(address)).ok()?;
        self.members.get(found).map(|member| member.status)
    }

    /// Works out the sets that follow from the rows.
    fn derived(mut self) -> Self {
        let table = self.table();
        let counted = self.rows.iter().filter(|row| table.counts(row));
        let subjects = counted.map(|row| &row.subject).filter(|node| **node != self.own);
        let unreachable = subjects.cloned().collect();
        let (indirect, awaits_marks) = match table {
            Table::Shared(table) => (self.fewest(&table), false),
            Table::Awaited { is_accused } => {
                let both = self.both_ends();
                let is_decisive = is_accused || !both.is_empty();
                (both, is_decisive)
            }
            Table::Own => (self.both_ends(), false),
        };
        (self.unreachable, self.indirect, self.awaits_marks) =
            (unreachable, indirect, awaits_marks);
        self
    }

    /// Returns who is indirectly connected for a node that knows no more than its own rows.
    fn both_ends(&self) -> BTreeSet<UniqueAddress> {
        self.mutual().union(&self.talking()).map(|node| (*node).clone()).collect()
    }

    /// Returns the largest set of nodes each of which is observer and subject of rows within that
    /// set.
    fn mutual(&self) -> BTreeSet<&UniqueAddress> {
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

    /// Returns the ends of the rows whose subject has seen the current gossip, so cannot be cut
    /// off: both, unless the observer stands alone.
    fn talking(&self) -> BTreeSet<&UniqueAddress> {
        let rows = self.rows.iter().filter(|row| self.seen.contains(&row.subject));
        let ends = rows.flat_map(|row| {
            let subject = Some(&row.subject).filter(|_| !self.is_lone(row));
            [Some(&row.observer), subject]
        });
        ends.flatten().collect()
    }

    /// Returns whether the subject is there, nobody else complains of it, and a majority has no
    /// reason to.
    fn is_lone(&self, row: &Unreachability) -> bool {
        let is_other =
            |other: &Unreachability| other.subject == row.subject && other.observer != row.observer;
        self.seen.contains(&row.subject)
            && !self.rows.iter().any(is_other)
            && self.is_outvoted(&row.observer)
    }

    /// Returns whether more than half of the members, without this one, have seen the current
    /// gossip.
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
    fn the_members_are_told_apart_by_their_status() {
        let view = view("a b:joining c:weakly d:leaving e:exiting f:down", "");
        let counted: Vec<_> = view.counted(None).map(|member| member.address.clone()).collect();
        assert_eq!(names(&counted), "ad");
        assert_eq!(names(view.downable()), "abcd");
    }

    #[test]
    fn clean_partitions_and_crashes_leave_nobody_indirectly_connected() {
        let table = [
            ("a b c | d e", ""),
            ("a | b c d e", ""),
            ("a b c", ""),
            // d crashed after it had reported e, and c after both.
            ("a b | c d e", "d>e c>d c>e"),
        ];
        for (sides, rows) in table {
            let view = view(sides, rows);
            assert_eq!(names(view.indirectly_connected()), "", "{sides} {rows}");
        }
    }

    #[test]
    fn nodes_that_accuse_each_other_are_indirectly_connected() {
        let table = [("b>c c>b", "bc"), ("b>c c>d d>b", "bcd"), ("b>c c>b c>d d>c", "bcd")];
        for (rows, golden) in table {
            let silent = unseen("a | b c d e", rows);
            assert_eq!(names(silent.indirectly_connected()), golden, "{rows}");
        }
    }

    #[test]
    fn a_subject_that_has_seen_the_gossip_is_indirectly_connected_with_its_observer() {
        let two_say_so = view("a b c d", "a>c b>c");
        assert_eq!(names(two_say_so.indirectly_connected()), "abc");
        let no_majority = view("a b", "a>b");
        assert_eq!(names(no_majority.indirectly_connected()), "ab");
        assert_eq!(names(unseen("a b c", "b>c").indirectly_connected()), "");
    }

    #[test]
    fn an_observer_that_stands_alone_against_the_majority_is_indirectly_connected_alone() {
        let table =
            [("a b c", "b>c", "b"), ("a b c d", "b>a b>c b>d", "b"), ("a b c d | e", "b>c", "b")];
        for (sides, rows, golden) in table {
            assert_eq!(names(view(sides, rows).indirectly_connected()), golden, "{sides} {rows}");
        }
        let against_half = view("a b | c d", "a>b");
        assert_eq!(names(against_half.indirectly_connected()), "ab");
    }

    #[test]
    fn further_complaints_of_one_that_stands_alone_are_no_further_trouble() {
        for rows in ["b>a", "b>c", "b>c b>d", "b>a b>c b>d"] {
            assert_eq!(names(view("a b c d", rows).troubled()), "b", "{rows}");
        }
        assert_eq!(names(view("a b c d | e", "b>c").troubled()), "be");
        assert_eq!(names(view("a b c d", "a>b b>a").troubled()), "ab");
    }

    #[test]
    fn without_the_rows_of_one_that_stands_alone_crashes_remain() {
        let view = view("a b c d | e", "b>c").without_indirect_rows();
        assert_eq!(names(view.unreachable()), "e");
        assert_eq!(names(view.indirectly_connected()), "");
    }

    #[test]
    fn the_own_node_is_never_unreachable_but_may_be_indirectly_connected() {
        let view = view("a b", "b>a");
        assert_eq!(names(view.unreachable()), "");
        assert_eq!(names(view.indirectly_connected()), "ab");
        assert!(!view.awaits_decision());
    }

    #[test]
    fn rows_of_strangers_and_downed_members_do_not_count() {
        for rows in ["z>b", "b>z", "d>b", "b>d", "d>b b>d"] {
            let view = view("a b c d:down", rows);
            assert_eq!(names(view.unreachable()), "", "{rows}");
            assert_eq!(names(view.indirectly_connected()), "", "{rows}");
        }
    }

    #[test]
    fn without_indirect_rows_crashes_remain() {
        let view = view("a b c d | e", "b>c c>b").without_indirect_rows();
        assert_eq!(names(view.unreachable()), "e");
        assert_eq!(names(view.indirectly_connected()), "");
    }

    /// Returns a view whose current gossip only the own node has seen.
    fn unseen(sides: &str, rows: &str) -> View {
        let view = view(sides, rows);
        let seen = BTreeSet::from([address("a")]);
        View::new(view.own, view.leader, view.members, view.rows, seen)
    }
}
