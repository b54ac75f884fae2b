//! Minimal downing in partial partitions: determines whether all connected members have the same
//! reachability table, and if so, which members to down.

use std::collections::{BTreeSet, HashMap};

use super::{Unreachability, View, ViewMember, ViewStatus};
use crate::address::UniqueAddress;
use crate::membership::downing::vertex_cover;

/// The additional input of a view in which all members support minimal downing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marks {
    /// The members that have marked the current gossip version as seen.
    pub marked: BTreeSet<UniqueAddress>,
    /// The number of members that each member monitors.
    pub monitored: usize,
}

/// Whether the connected members share the same reachability table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Table<'a> {
    /// Each member decides from its own table. Either a member does not support minimal downing, or
    /// some members cannot learn that the other members have the table.
    #[default]
    Own,
    /// A seen mark may still arrive. `is_accused` is true if a missing mark belongs to a member
    /// that is reported as unreachable.
    Awaited { is_accused: bool },
    /// All connected members have the same table.
    Shared(SharedTable<'a>),
}

/// The reachability table shared by the connected members. `talking` contains the members that have
/// marked the current gossip as seen.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SharedTable<'a> {
    pub(super) talking: BTreeSet<&'a UniqueAddress>,
    /// The sorted rows between connected members, as pairs of observer and subject.
    holes: Vec<(&'a UniqueAddress, &'a UniqueAddress)>,
}

impl View {
    /// Determines whether the connected members share the reachability table.
    pub(super) fn table(&self) -> Table<'_> {
        let Some(marks) = &self.marks else { return Table::Own };
        let living = || self.members.iter().filter(|it| it.status != ViewStatus::Down);
        let nodes = living().map(|member| &member.address);
        let talking: BTreeSet<_> = nodes.filter(|node| marks.marked.contains(*node)).collect();
        // If all members monitor each other, a member is still connected unless every connected
        // observer reports the member. A `Joining` observer has had no time to detect a failure,
        // and is ignored.
        let is_mesh = living().count() <= marks.monitored.saturating_add(1);
        let is_joining = |node| self.status(node) == Some(ViewStatus::Joining);
        let watchers: BTreeSet<_> =
            talking.iter().copied().filter(|node| !is_joining(node)).collect();
        let needed = if is_mesh { watchers.len().max(1) } else { 1 };
        let complaints = self.complaints_of(&watchers);
        let is_lost = |node| {
            let complaints = complaints.get(node).copied().unwrap_or_default();
            complaints >= needed && !self.seen.contains(node)
        };
        // An `Exiting` member withholds its mark, and departs anyway.
        let needed = living().filter(|member| member.status != ViewStatus::Exiting);
        let needed = needed.map(|member| &member.address);
        let mut missing = needed.filter(|it| !talking.contains(it) && !is_lost(it)).peekable();
        if missing.peek().is_some() {
            return Table::Awaited { is_accused: missing.any(|it| complaints.contains_key(it)) };
        }
        let ends = self.rows.iter().map(|row| (&row.observer, &row.subject));
        let holes = ends.filter(|(a, b)| talking.contains(a) && talking.contains(b)).collect();
        let table = SharedTable { talking, holes };
        if self.is_bridged || table.is_known_to_all() { Table::Shared(table) } else { Table::Own }
    }

    /// Counts, for each member, how many of `observers` report the member as unreachable.
    fn complaints_of(
        &self,
        observers: &BTreeSet<&UniqueAddress>,
    ) -> HashMap<&UniqueAddress, usize> {
        let mut complaints = HashMap::new();
        for row in self.rows.iter().filter(|row| observers.contains(&row.observer)) {
            *complaints.entry(&row.subject).or_default() += 1;
        }
        complaints
    }

    /// Returns the smallest set of members to down so that the remaining connected members can all
    /// reach each other.
    pub(super) fn fewest(&self, table: &SharedTable<'_>) -> BTreeSet<UniqueAddress> {
        let is_going = |node: &UniqueAddress| self.status(node) == Some(ViewStatus::Exiting);
        let ends = table.holes.iter().flat_map(|(a, b)| [*a, *b]);
        let going = ends.filter(|node| is_going(node));

        // If all members support this rule, a `Leaving` member never survives in place of a member
        // that stays.
        let leaves = |it: &ViewMember| self.agreed.is_some() && it.status == ViewStatus::Leaving;
        let rank = |member| (leaves(member), age(member));
        let staying = self.members.iter().filter(|member| member.status != ViewStatus::Exiting);
        // Of two members with the same rank, the later member comes first, as in older releases.
        let mut order: Vec<&ViewMember> = staying.rev().collect();
        order.sort_by_key(|member| rank(*member));
        let mut places = HashMap::new();
        places.extend(order.iter().zip(0..).map(|(member, place)| (&member.address, place)));
        let place = |node| places.get(node).copied();
        let rows = table.holes.iter().filter_map(|(a, b)| Some((place(*a)?, place(*b)?)));
        let cover = vertex_cover::smallest(&rows.collect::<Vec<_>>());
        let cover = cover.into_iter().filter_map(|place| order.get(place));
        cover.map(|member| &member.address).chain(going).cloned().collect()
    }
}

impl Table<'_> {
    /// Returns whether a row counts. With a shared table, reports by isolated members about
    /// connected members are ignored.
    ///
    /// A third member may have relayed such a report before its observer became isolated. The
    /// strategy alone decides which of the two sides survives.
    pub(super) fn counts(&self, row: &Unreachability) -> bool {
        match self {
            Table::Shared(table) => {
                table.talking.contains(&row.observer) || !table.talking.contains(&row.subject)
            }
            Table::Own | Table::Awaited { .. } => true,
        }
    }
}

impl SharedTable<'_> {
    /// Returns whether every member's seen mark can have reached every other member. A side that
    /// does not hear the other side cannot know which table the other side has.
    fn is_known_to_all(&self) -> bool {
        self.holes.is_empty()
            || (self.is_spread(&|from, to| self.is_open(to, from))
                && self.is_spread(&|from, to| self.is_open(from, to)))
    }

    /// Returns whether `from` does not report `to` as unreachable.
    fn is_open(&self, from: &UniqueAddress, to: &UniqueAddress) -> bool {
        self.holes.binary_search(&(from, to)).is_err()
    }

    /// Returns whether information from the first member can reach all connected members over the
    /// links accepted by `is_open`.
    fn is_spread(&self, is_open: &dyn Fn(&UniqueAddress, &UniqueAddress) -> bool) -> bool {
        let mut without = self.talking.clone();
        let mut telling: Vec<_> = without.pop_first().into_iter().collect();
        while let Some(from) = telling.pop() {
            let (told, rest) = without.into_iter().partition(|to| is_open(from, to));
            without = rest;
            telling.extend::<BTreeSet<_>>(told);
        }
        without.is_empty()
    }
}

/// Returns the sort key for survival priority: the oldest members first, and members that are not
/// yet `Up` last.
pub(super) fn age(member: &ViewMember) -> (bool, u64, &UniqueAddress) {
    (!member.status.is_counted(), member.up_number, &member.address)
}
