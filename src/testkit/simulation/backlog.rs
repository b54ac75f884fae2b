//! Finds and describes the stored work that is left: reminders, posts and journal records.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;

use super::hosts::Host;
use super::state::State;
use crate::event::OneLine;
use crate::node::clock::test_clock::{Delays, TaskName, Timetable};
use crate::service::entity::simulation::{
    describe_post, due_time, held_keys, hosted_kinds, running_tasks,
};
use crate::store::pending::PARKED;
use crate::store::pending_listing::ListedRow;
use crate::store::{JournalCache, OffsetStorage, ReadLimit};

/// The record that each follower must confirm, by journal and follower.
pub(super) type Targets = BTreeMap<(Arc<str>, String), u64>;

impl State {
    /// Describes the first stored messages that `is_selected` accepts, and counts the others.
    pub(super) fn describe_rows(&self, is_selected: impl Fn(&ListedRow) -> bool) -> Vec<String> {
        let rows = self.database.server.tables().all_pending();
        let mut rows = rows.into_iter().flatten().filter(|(_, row)| is_selected(row));
        let first = rows.by_ref().take(MAX_DESCRIBED);
        let mut lines: Vec<_> = first.map(|(kind, row)| self.describe(&kind, &row)).collect();
        lines
            .extend(Some(rows.count()).filter(|more| *more > 0).map(|more| format!("{more} more")));
        lines
    }

    /// Describes the parked messages, and the parked records of running followers.
    pub(super) fn describe_parked(&self) -> Vec<String> {
        let mut lines = self.describe_rows(|row| row.status.due == PARKED);
        for (journal, follower) in self.follower_targets().into_keys() {
            let limit = ReadLimit { records: 1, bytes: usize::MAX };
            let parked = self.database.server.tables().parked(&journal, Some(&follower), limit);
            lines.extend(parked.into_iter().flatten().map(|entry| {
                let (number, reason) = (entry.record.number, OneLine(&entry.reason));
                format!("record {number} of journal `{journal}`, for `{follower}`: {reason}")
            }));
        }
        lines
    }

    /// Returns the current end of the journal of each running follower.
    pub(super) fn follower_targets(&self) -> Targets {
        let running = self.hosts().into_iter().filter_map(|host| self.running(host));
        let followers = running.flat_map(|host| host.connection.store().journals().followers());
        let target = |(journal, follower): (Arc<str>, String)| {
            let last = self.database.server.tables().last(&journal);
            ((journal, follower), last)
        };
        followers.map(target).collect()
    }

    /// Describes the running followers that have not reached their targets.
    pub(super) fn describe_lagging(&self, targets: &Targets) -> Vec<String> {
        let describe = |key: (Arc<str>, String)| {
            let target = *targets.get(&key)?;
            let (journal, follower) = key;
            let confirmed =
                self.database.server.tables().confirmed(&journal, &follower).unwrap_or(0);
            (confirmed < target).then(|| {
                format!("`{follower}` has confirmed {confirmed} of {target} records of journal `{journal}`")
            })
        };
        self.follower_targets().into_keys().filter_map(describe).collect()
    }

    pub(super) fn is_hosted(&self, kind: &str) -> bool {
        self.nodes().iter().flat_map(hosted_kinds).any(|hosted| *hosted == *kind)
    }

    /// Returns whether the test itself has killed every host of a kind.
    fn is_kept_down(&self, kind: &str) -> bool {
        let deployment = self.deployment.lock();
        let hosts = || deployment.hosts.values().filter(|host| host.outsider.is_none());
        let has_kind = |kinds: &[Arc<str>]| kinds.iter().any(|other| **other == *kind);
        let may_serve = |host: &Host| {
            let node = host.running.as_ref().and_then(|running| running.node.as_ref());
            host.stopped_kinds.is_none() && node.is_none_or(|node| has_kind(&hosted_kinds(node)))
        };
        hosts().any(|host| host.stopped_kinds.as_deref().is_some_and(has_kind))
            && !hosts().any(may_serve)
    }

    fn describe(&self, kind: &str, row: &ListedRow) -> String {
        let origin = match row.name.as_deref() {
            None => format!("{} to", describe_post(&row.format)),
            Some("") => "the declared schedule of".to_owned(),
            Some(name) => format!("the reminder `{}` of", OneLine(name)),
        };
        let status = match &row.status.error {
            Some(error) => {
                format!("failed attempts: {}; last error: {}", row.status.attempts, OneLine(error))
            }
            None if self.is_hosted(kind) => "it is waiting or being handled".to_owned(),
            None => "no running host has this kind".to_owned(),
        };
        format!("{origin} entity `{kind}/{}`; {status}", OneLine(&row.key))
    }
}

#[async_trait]
impl Timetable for State {
    async fn earliest_due(&self, delays: &Delays) -> Option<u64> {
        let tables = self.database.server.tables();
        let mut kinds = tables.pending_kinds().ok()?;
        kinds.retain(|kind| !self.is_kept_down(kind));
        if delays.hanging.is_empty() && delays.held.is_empty() {
            return kinds.iter().filter_map(|kind| tables.backlog(kind).ok()?.earliest_due).min();
        }
        let mut rows = tables.all_pending().ok()?;
        rows.retain(|(kind, _)| kinds.iter().any(|other| **other == **kind));
        rows.iter().filter_map(|(kind, row)| due_time(kind, row, delays)).min()
    }

    fn running_tasks(&self) -> Vec<TaskName> {
        self.nodes().iter().flat_map(running_tasks).collect()
    }

    fn held_keys(&self) -> Vec<(TaskName, u64)> {
        self.nodes().iter().flat_map(held_keys).collect()
    }
}

/// The maximum number of stored messages that a report describes.
const MAX_DESCRIBED: usize = 5;
