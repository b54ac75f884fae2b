//! Minimal downing in partial partitions: determines whether all connected members have the same
//! reachability table, and if so, which members to down.

use std::collections::{BTreeSet, HashMap};

use super::{Unreachability, View, ViewMember, ViewStatus};
use crate::address::UniqueAddress;
use crate::membership::downing::vertex_cover;

/// What the members of a running cluster are known to have seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marks {
    /// The members that have marked the current gossip version as seen.
    pub marked: BTreeSet<UniqueAddress>,
    /// The members that counted before the latest changes, which some members may have missed.
    pub agreed: BTreeSet<UniqueAddress>,
    /// The number of members that each member monitors.
    pub monitored: usize,
}

/// Whether the connected members share the same reachability table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Table<'a> {
    /// Each member decides from its own table. Either the view has no marks, or some members cannot
    /// learn that the other members have the table.
    #[default]
    Local,
    /// A seen mark may still arrive. `is_reported` is true if a missing mark belongs to a member
    /// that is reported as unreachable.
    Awaited { is_reported: bool },
    /// All connected members have the same table.
    Shared(SharedTable<'a>),
}

/// The reachability table shared by the connected members. `connected` contains the members that
/// have marked the current gossip as seen.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SharedTable<'a> {
    pub(super) connected: BTreeSet<&'a UniqueAddress>,
    /// The sorted rows between connected members, as pairs of observer and subject.
    broken_links: Vec<(&'a UniqueAddress, &'a UniqueAddress)>,
}

impl View {
    /// Determines whether the connected members share the reachability table.
    pub(super) fn table(&self) -> Table<'_> {
        let Some(marks) = &self.marks else { return Table::Local };
        let living = || self.members.iter().filter(|member| member.status != ViewStatus::Down);
        let nodes = living().map(|member| &member.address);
        let connected: BTreeSet<_> = nodes.filter(|node| marks.marked.contains(*node)).collect();
        // If all members monitor each other, a member is still connected unless every connected
        // observer reports the member. A `Joining` observer has had no time to detect a failure,
        // and is ignored.
        let is_mesh = living().count() <= marks.monitored.saturating_add(1);
        let is_joining = |node| self.status(node) == Some(ViewStatus::Joining);
        let observers: BTreeSet<_> =
            connected.iter().copied().filter(|node| !is_joining(node)).collect();
        let threshold = if is_mesh { observers.len().max(1) } else { 1 };
        let reports = self.count_reports(&observers);
        let is_lost = |node| {
            let count = reports.get(node).copied().unwrap_or_default();
            count >= threshold && !self.seen.contains(node)
        };
        // An `Exiting` member withholds its mark, and departs anyway.
        let needed = living().filter(|member| member.status != ViewStatus::Exiting);
        let needed = needed.map(|member| &member.address);
        let mut missing =
            needed.filter(|node| !connected.contains(node) && !is_lost(node)).peekable();
        if missing.peek().is_some() {
            return Table::Awaited { is_reported: missing.any(|node| reports.contains_key(node)) };
        }
        let ends = self.rows.iter().map(|row| (&row.observer, &row.subject));
        let broken_links =
            ends.filter(|(a, b)| connected.contains(a) && connected.contains(b)).collect();
        let table = SharedTable { connected, broken_links };
        if self.is_bridged || table.is_known_to_all() { Table::Shared(table) } else { Table::Local }
    }

    /// Counts, for each member, how many of `observers` report the member as unreachable.
    fn count_reports(
        &self,
        observers: &BTreeSet<&UniqueAddress>,
    ) -> HashMap<&UniqueAddress, usize> {
        let mut reports = HashMap::new();
        for row in self.rows.iter().filter(|row| observers.contains(&row.observer)) {
            *reports.entry(&row.subject).or_default() += 1;
        }
        reports
    }

    /// Returns the smallest set of members to down so that the remaining connected members can all
    /// reach each other.
    pub(super) fn minimal_cover(&self, table: &SharedTable<'_>) -> BTreeSet<UniqueAddress> {
        let is_exiting = |node: &UniqueAddress| self.status(node) == Some(ViewStatus::Exiting);
        let ends = table.broken_links.iter().flat_map(|(a, b)| [*a, *b]);
        let exiting = ends.filter(|node| is_exiting(node));

        // A `Leaving` member never survives in place of a member that stays.
        let leaves = |member: &ViewMember| member.status == ViewStatus::Leaving;
        let rank = |member| (leaves(member), age(member));
        let staying = self.members.iter().filter(|member| member.status != ViewStatus::Exiting);
        // Of two members with the same rank, the later member comes first on every node.
        let mut order: Vec<&ViewMember> = staying.rev().collect();
        order.sort_by_key(|member| rank(*member));
        let mut indices = HashMap::new();
        indices.extend(order.iter().zip(0..).map(|(member, index)| (&member.address, index)));
        let index_of = |node| indices.get(node).copied();
        let rows =
            table.broken_links.iter().filter_map(|(a, b)| Some((index_of(*a)?, index_of(*b)?)));
        let cover = vertex_cover::minimum_cover(&rows.collect::<Vec<_>>());
        let cover = cover.into_iter().filter_map(|index| order.get(index));
        cover.map(|member| &member.address).chain(exiting).cloned().collect()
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
                table.connected.contains(&row.observer) || !table.connected.contains(&row.subject)
            }
            Table::Local | Table::Awaited { .. } => true,
        }
    }
}

impl SharedTable<'_> {
    /// Returns whether every member's seen mark can have reached every other member. A side that
    /// does not hear the other side cannot know which table the other side has.
    fn is_known_to_all(&self) -> bool {
        self.broken_links.is_empty()
            || (self.is_connected(&|from, to| self.is_open(to, from))
                && self.is_connected(&|from, to| self.is_open(from, to)))
    }

    /// Returns whether `from` does not report `to` as unreachable.
    fn is_open(&self, from: &UniqueAddress, to: &UniqueAddress) -> bool {
        self.broken_links.binary_search(&(from, to)).is_err()
    }

    /// Returns whether information from the first member can reach all connected members over the
    /// links accepted by `is_open`.
    fn is_connected(&self, is_open: &dyn Fn(&UniqueAddress, &UniqueAddress) -> bool) -> bool {
        let mut unreached = self.connected.clone();
        let mut frontier: Vec<_> = unreached.pop_first().into_iter().collect();
        while let Some(from) = frontier.pop() {
            let (reached, rest) = unreached.into_iter().partition(|to| is_open(from, to));
            unreached = rest;
            frontier.extend::<BTreeSet<_>>(reached);
        }
        unreached.is_empty()
    }
}

/// Returns the sort key for survival priority: the oldest members first, and members that are not
/// yet `Up` last.
pub(super) fn age(member: &ViewMember) -> (bool, u64, &UniqueAddress) {
    (!member.status.is_counted(), member.up_number, &member.address)
}
