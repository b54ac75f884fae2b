//! Reachability table: each member's reports on whether other members are reachable.
//!
//! Only the observer writes its own rows, and increments its version with each change. The rows
//! with the higher version are therefore the newer rows, and all rows of an observer are replicated
//! together. A report from a single observer is enough for a node to count as unreachable.
//!
//! ```text
//!                 missed heartbeats
//!   Reachable ───────────────────────▶ Unreachable
//!       │     ◀───────────────────────      │
//!       │          heartbeats resume        │
//!       └──────────────┬────────────────────┘
//!                      ▼ quarantined, or replaced by a new incarnation
//!                  Terminated      final for this incarnation
//! ```
//!
//! An observer that can reach every subject keeps no rows, only its version.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use litemap::LiteMap;
use serde::{Deserialize, Serialize};

use super::map_union::union_with;
use crate::address::UniqueAddress;

/// Whether an observer can reach a subject.
///
/// The variants are ordered by severity. They are serialized by position, so the order must not
/// change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ReachabilityStatus {
    /// The subject responds, or has never been suspected.
    Reachable,
    /// The subject is currently not responding.
    Unreachable,
    /// The subject's incarnation has ended and will never respond again.
    Terminated,
}

impl ReachabilityStatus {
    /// Returns whether the status reports a failure: `Unreachable` or `Terminated`.
    const fn is_failure(self) -> bool {
        !matches!(self, Self::Reachable)
    }
}

impl fmt::Display for ReachabilityStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reachable => "reachable",
            Self::Unreachable => "unreachable",
            Self::Terminated => "terminated",
        })
    }
}

/// A row of the reachability table: an observer's report about a subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record<'a> {
    /// The member that made the report.
    pub observer: &'a UniqueAddress,
    /// The member that the report describes.
    pub subject: &'a UniqueAddress,
    /// The reported status.
    pub status: ReachabilityStatus,
    /// The observer's version at the time of the report.
    pub version: u64,
}

/// The reachability reports of all observers.
///
/// Clones share each observer's rows until the rows change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reachability {
    observers: LiteMap<UniqueAddress, Arc<Observations>>,
}

/// The reports of a single observer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Observations {
    /// The number of changes that the observer has made to its rows.
    version: u64,
    /// The reports, by subject. Empty if the observer can reach every subject.
    rows: LiteMap<UniqueAddress, Report>,
}

/// An observer's report about a single subject. A newer report compares as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Report {
    version: u64,
    status: ReachabilityStatus,
}

impl Reachability {
    /// Records the status that `observer` reports for `subject`, and returns whether the table
    /// changed.
    ///
    /// `Terminated` is final: later reports by the same observer about the same subject are
    /// ignored.
    pub fn change(
        &mut self,
        observer: &UniqueAddress,
        subject: &UniqueAddress,
        status: ReachabilityStatus,
    ) -> bool {
        let changed = self.would_change(observer, subject, status);
        if changed {
            let observations = self.observers.entry(observer.clone()).or_default();
            Arc::make_mut(observations).change(subject, status);
        }
        changed
    }

    /// Returns whether [`change`](Self::change) would modify the table.
    pub(super) fn would_change(
        &self,
        observer: &UniqueAddress,
        subject: &UniqueAddress,
        status: ReachabilityStatus,
    ) -> bool {
        let existing =
            self.observers.get(observer).and_then(|observations| observations.rows.get(subject));
        match existing {
            Some(row) => row.status != ReachabilityStatus::Terminated && row.status != status,
            None => status != ReachabilityStatus::Reachable || self.has_rows(observer),
        }
    }

    /// Removes all reports by `node` and about `node`.
    pub fn remove(&mut self, node: &UniqueAddress) {
        self.observers.remove(node);
        self.retain_subjects(|subject| subject != node);
    }

    /// Merges two tables, keeping only the rows whose observer and subject are both `allowed`.
    ///
    /// For each observer, the rows with the higher version win as a whole. Equal versions should
    /// imply equal rows. If the rows differ nevertheless, the newer row wins for each subject, and
    /// the more severe row breaks a tie.
    #[must_use]
    pub fn merge(&self, other: &Self, allowed: impl Fn(&UniqueAddress) -> bool) -> Self {
        let mut merged = Self { observers: union_with(&self.observers, &other.observers, merge) };
        merged.observers.retain(|observer, _| allowed(observer));
        merged.retain_subjects(allowed);
        merged
    }

    /// Returns the status that `observer` reports for `subject`, or `Reachable` if there is no
    /// report.
    #[must_use]
    pub fn status(&self, observer: &UniqueAddress, subject: &UniqueAddress) -> ReachabilityStatus {
        let rows = self.observers.get(observer).map(|observations| &observations.rows);
        let row = rows.and_then(|rows| rows.get(subject));
        row.map_or(ReachabilityStatus::Reachable, |row| row.status)
    }

    /// Returns the most severe status that any observer reports for `subject`.
    #[must_use]
    pub fn aggregate(&self, subject: &UniqueAddress) -> ReachabilityStatus {
        let rows =
            self.observers.values().filter_map(|observations| observations.rows.get(subject));
        rows.map(|row| row.status).max().unwrap_or(ReachabilityStatus::Reachable)
    }

    /// Returns whether no observer reports `subject` as `Unreachable` or `Terminated`.
    #[must_use]
    pub fn is_reachable(&self, subject: &UniqueAddress) -> bool {
        self.aggregate(subject) == ReachabilityStatus::Reachable
    }

    /// Returns whether `observer` considers `subject` reachable.
    #[must_use]
    pub fn is_reachable_from(&self, observer: &UniqueAddress, subject: &UniqueAddress) -> bool {
        self.status(observer, subject) == ReachabilityStatus::Reachable
    }

    /// Returns the nodes that any observer reports as `Unreachable` or `Terminated`.
    #[must_use]
    pub fn all_unreachable(&self) -> BTreeSet<&UniqueAddress> {
        self.unreachable_according_to(|_| true)
    }

    /// Returns the nodes reported as `Unreachable` or `Terminated` by the observers for which
    /// `counts` returns `true`.
    #[must_use]
    pub fn unreachable_according_to(
        &self,
        counts: impl Fn(&UniqueAddress) -> bool,
    ) -> BTreeSet<&UniqueAddress> {
        let mut found = BTreeSet::new();
        for (_, observations) in self.observers.iter().filter(|(observer, _)| counts(observer)) {
            let failures = observations.rows.iter().filter(|(_, row)| row.status.is_failure());
            // When there are many reports, most concern the same few subjects.
            for (subject, _) in failures {
                if !found.contains(subject) {
                    found.insert(subject);
                }
            }
        }
        found
    }

    /// Returns the nodes that `observer` reports as `Unreachable` or `Terminated`.
    #[must_use]
    pub fn unreachable_from(&self, observer: &UniqueAddress) -> BTreeSet<&UniqueAddress> {
        self.unreachable_according_to(|node| node == observer)
    }

    /// Returns the observers that report `subject` as `Unreachable` or `Terminated`.
    #[must_use]
    pub fn observers_of(&self, subject: &UniqueAddress) -> BTreeSet<&UniqueAddress> {
        let failures = self.failure_reports().filter(|record| record.subject == subject);
        failures.map(|record| record.observer).collect()
    }

    /// Returns all reports, ordered by observer and then by subject.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.observers.iter().flat_map(|(observer, observations)| {
            observations.rows.iter().map(move |(subject, row)| Record {
                observer,
                subject,
                status: row.status,
                version: row.version,
            })
        })
    }

    /// Returns the subjects and statuses reported by `observer`.
    pub(super) fn rows_of<'a>(
        &'a self,
        observer: &UniqueAddress,
    ) -> impl Iterator<Item = (&'a UniqueAddress, ReachabilityStatus)> + use<'a> {
        let rows =
            self.observers.get(observer).into_iter().flat_map(|observations| &observations.rows);
        rows.map(|(subject, row)| (subject, row.status))
    }

    /// Returns every observer that has ever made a report, together with the observer's version.
    pub fn versions(&self) -> impl Iterator<Item = (&UniqueAddress, u64)> {
        self.observers.iter().map(|(observer, observations)| (observer, observations.version))
    }

    /// Returns the number of changes that `observer` has made to its rows.
    #[must_use]
    pub fn version_of(&self, observer: &UniqueAddress) -> u64 {
        self.observers.get(observer).map_or(0, |observations| observations.version)
    }

    /// Replaces the version and rows of `observer` with values from another copy of the table.
    /// `rows` must be in ascending order of subject.
    pub(super) fn restore(
        &mut self,
        observer: UniqueAddress,
        version: u64,
        rows: impl IntoIterator<Item = (UniqueAddress, ReachabilityStatus, u64)>,
    ) {
        let row = |(subject, status, version)| (subject, Report { version, status });
        let rows = LiteMap::from_sorted_store_unchecked(rows.into_iter().map(row).collect());
        self.observers.insert(observer, Arc::new(Observations { version, rows }));
    }

    /// Returns all reports with the status `Unreachable` or `Terminated`.
    pub(super) fn failure_reports(&self) -> impl Iterator<Item = Record<'_>> {
        // Collect eagerly: there are few such reports, and a lazy iterator over the rows would
        // generate a lot of code at every call site.
        let mut failures = Vec::new();
        for (observer, observations) in &self.observers {
            for (subject, Report { version, status }) in &observations.rows {
                if status.is_failure() {
                    let status = *status;
                    let version = *version;
                    failures.push(Record { observer, subject, status, version });
                }
            }
        }
        failures.into_iter()
    }

    fn retain_subjects(&mut self, keep: impl Fn(&UniqueAddress) -> bool) {
        for observations in self.observers.iter_mut().map(|(_, observations)| observations) {
            if !observations.rows.keys().all(&keep) {
                Arc::make_mut(observations).rows.retain(|subject, _| keep(subject));
            }
        }
    }

    fn has_rows(&self, observer: &UniqueAddress) -> bool {
        self.observers.get(observer).is_some_and(|observations| !observations.rows.is_empty())
    }
}

impl Observations {
    fn change(&mut self, subject: &UniqueAddress, status: ReachabilityStatus) {
        self.version = self.version.saturating_add(1);
        self.rows.insert(subject.clone(), Report { version: self.version, status });
        if self.rows.values().all(|row| row.status == ReachabilityStatus::Reachable) {
            self.rows.clear();
        }
    }
}

/// Merges two copies of the same observer's reports.
fn merge(ours: &Arc<Observations>, theirs: &Arc<Observations>) -> Arc<Observations> {
    if theirs.version > ours.version {
        return Arc::clone(theirs);
    }
    if theirs.version < ours.version || theirs.rows == ours.rows {
        return Arc::clone(ours);
    }
    let rows = union_with(&ours.rows, &theirs.rows, |ours, theirs| *ours.max(theirs));
    Arc::new(Observations { version: ours.version, rows })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::{Strategy, prop_assert, prop_assert_eq, proptest};
    use proptest::test_runner::Config;

    use super::{Reachability, ReachabilityStatus};
    use crate::address::UniqueAddress;
    use crate::membership::tests::unique;
    use ReachabilityStatus::{Reachable, Terminated, Unreachable};

    fn change(
        table: &mut Reachability,
        observer: u16,
        subject: u16,
        status: ReachabilityStatus,
    ) -> bool {
        table.change(&unique(observer), &unique(subject), status)
    }

    fn table(changes: &[(u16, u16, ReachabilityStatus)]) -> Reachability {
        let mut table = Reachability::default();
        for (observer, subject, status) in changes {
            change(&mut table, *observer, *subject, *status);
        }
        table
    }

    fn nodes(numbers: &[u16]) -> BTreeSet<UniqueAddress> {
        numbers.iter().map(|n| unique(*n)).collect()
    }

    fn owned(nodes: BTreeSet<&UniqueAddress>) -> BTreeSet<UniqueAddress> {
        nodes.into_iter().cloned().collect()
    }

    #[test]
    fn reachable_report_leaves_empty_table_unchanged() {
        let mut empty = Reachability::default();
        assert!(!change(&mut empty, 1, 2, Reachable));
        assert_eq!(empty, Reachability::default());
    }

    #[test]
    fn withdrawing_last_failure_report_keeps_only_version() {
        let mut table = table(&[(1, 2, Unreachable), (1, 3, Unreachable), (1, 2, Reachable)]);
        assert_eq!(
            table.records().count(),
            2,
            "rows are removed only when all of them are Reachable"
        );
        assert!(change(&mut table, 1, 3, Reachable));
        assert_eq!(table.records().count(), 0);
        assert_eq!(table.version_of(&unique(1)), 4);
    }

    #[test]
    fn reachable_report_is_recorded_alongside_failure_reports() {
        let table = table(&[(1, 2, Unreachable), (1, 3, Reachable)]);
        assert_eq!(table.records().count(), 2);
        assert_eq!(owned(table.all_unreachable()), nodes(&[2]));
    }

    #[test]
    fn repeated_report_changes_nothing() {
        let mut table = table(&[(1, 2, Unreachable)]);
        assert!(!change(&mut table, 1, 2, Unreachable));
        assert_eq!(table.version_of(&unique(1)), 1);
    }

    #[test]
    fn terminated_is_final() {
        let mut table = table(&[(1, 2, Terminated)]);
        assert!(!change(&mut table, 1, 2, Reachable));
        assert!(!change(&mut table, 1, 2, Unreachable));
        assert_eq!(table.status(&unique(1), &unique(2)), Terminated);
    }

    #[test]
    fn aggregate_is_most_severe_status() {
        let table = table(&[(1, 4, Unreachable), (2, 4, Terminated), (3, 5, Unreachable)]);
        assert_eq!(table.aggregate(&unique(4)), Terminated);
        assert_eq!(table.aggregate(&unique(5)), Unreachable);
        assert_eq!(table.aggregate(&unique(1)), Reachable);
        assert!(table.is_reachable(&unique(1)) && !table.is_reachable(&unique(5)));
        assert!(table.is_reachable_from(&unique(3), &unique(4)));
    }

    #[test]
    fn queries_return_observers_and_subjects() {
        let table = table(&[(1, 4, Unreachable), (2, 4, Terminated), (2, 5, Unreachable)]);
        assert_eq!(owned(table.all_unreachable()), nodes(&[4, 5]));
        assert_eq!(owned(table.unreachable_from(&unique(1))), nodes(&[4]));
        assert_eq!(owned(table.observers_of(&unique(4))), nodes(&[1, 2]));
        let without_two = table.unreachable_according_to(|node| *node != unique(2));
        assert_eq!(owned(without_two), nodes(&[4]));
    }

    #[test]
    fn remove_drops_node_as_observer_and_subject() {
        let mut table = table(&[(1, 2, Unreachable), (2, 3, Unreachable), (3, 1, Unreachable)]);
        table.remove(&unique(2));
        assert_eq!(owned(table.all_unreachable()), nodes(&[1]));
        assert_eq!(table.version_of(&unique(2)), 0);
        assert_eq!(table.version_of(&unique(1)), 1);
    }

    #[test]
    fn merge_takes_all_rows_of_higher_version() {
        let early = table(&[(1, 2, Unreachable)]);
        let late = table(&[(1, 2, Unreachable), (1, 3, Unreachable), (1, 2, Reachable)]);
        let merged = early.merge(&late, |_| true);
        assert_eq!(merged, late);
        assert_eq!(late.merge(&early, |_| true), late);
    }

    #[test]
    fn merge_does_not_restore_withdrawn_report() {
        let early = table(&[(1, 2, Unreachable)]);
        let late = table(&[(1, 2, Unreachable), (1, 2, Reachable)]);
        assert!(early.merge(&late, |_| true).is_reachable(&unique(2)));
        assert!(late.merge(&early, |_| true).is_reachable(&unique(2)));
    }

    #[test]
    fn merge_drops_disallowed_nodes() {
        let left = table(&[(1, 2, Unreachable), (1, 3, Unreachable)]);
        let right = table(&[(3, 1, Unreachable)]);
        let merged = left.merge(&right, |node| *node != unique(3));
        assert_eq!(owned(merged.all_unreachable()), nodes(&[2]));
        assert_eq!(merged.version_of(&unique(3)), 0);
    }

    fn any_status() -> impl Strategy<Value = ReachabilityStatus> {
        (0..3u8).prop_map(|n| match n {
            0 => Reachable,
            1 => Unreachable,
            _ => Terminated,
        })
    }

    fn any_table() -> impl Strategy<Value = Reachability> {
        vec((1..4u16, 1..5u16, any_status()), 0..10).prop_map(|changes| table(&changes))
    }

    proptest! {
        #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

        #[test]
        fn merge_is_commutative_associative_and_idempotent(
            a in any_table(), b in any_table(), c in any_table(), banned in 1..8u16,
        ) {
            let all = |_: &UniqueAddress| true;
            let allowed = |node: &UniqueAddress| *node != unique(banned);
            prop_assert_eq!(a.merge(&b, allowed), b.merge(&a, allowed));
            prop_assert_eq!(a.merge(&a, all), a.clone());
            prop_assert_eq!(
                a.merge(&b, allowed).merge(&c, allowed),
                a.merge(&b.merge(&c, allowed), allowed)
            );
        }

        #[test]
        fn terminated_survives_later_reports_by_same_observer(
            before in any_table(), later in vec((1..5u16, any_status()), 0..10),
        ) {
            let mut after = before;
            change(&mut after, 1, 2, Terminated);
            let early = after.clone();
            for (subject, status) in later {
                change(&mut after, 1, subject, status);
            }
            prop_assert_eq!(
                after.merge(&early, |_| true).status(&unique(1), &unique(2)),
                Terminated
            );
        }

        #[test]
        fn observer_rows_are_empty_or_contain_failure(table in any_table()) {
            for (observer, version) in table.versions() {
                let mut rows = table.records().filter(|row| row.observer == observer).peekable();
                prop_assert!(rows.peek().is_none() || rows.any(|row| row.status != Reachable));
                prop_assert!(
                    table.records().all(|row| row.observer != observer || row.version <= version)
                );
            }
        }
    }
}
