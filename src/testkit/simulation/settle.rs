//! Waits for a run to become quiet: at its start, and when the test calls `settle`.

use std::fmt::Write;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::time::{sleep, timeout};

use super::failure::Cause;
use super::hosts::PROBE_INTERVAL;
use super::state::State;
use crate::event::OneLine;
use crate::membership::MemberStatus;
use crate::node::Node;
use crate::node::clock::test_clock::Timetable;
use crate::service::entity::simulation::is_ready;
use crate::store::pending::{IMMEDIATE, PARKED};
use crate::store::pending_listing::ListedRow;
use crate::time::unix_ms;

impl State {
    /// Starts the hosts, and waits until they have formed a cluster.
    pub(super) async fn form_cluster(self: &Arc<Self>) {
        self.hosts().into_iter().for_each(|host| self.start(host));
        if timeout(self.simulation.settle_timeout, poll_until(|| self.is_healthy())).await.is_err()
        {
            self.abort(Cause::NotFormed { problems: self.problems().await }).await;
        }
    }

    pub(super) async fn settle(self: &Arc<Self>) {
        self.close_horizon();
        self.report("the test calls `settle`, which ends all faults");
        self.calm.cancel();
        self.events.close();
        // The crashes end first, because some of their hosts return at a new address.
        sleep(PROBE_INTERVAL).await;
        self.hosts().into_iter().for_each(|host| self.start(host));
        self.events.wait().await;
        let timeout = self.simulation.settle_timeout;
        let deadline = tokio::time::Instant::now() + timeout;
        self.wait_for_recovery(|| self.is_healthy()).await;
        let healed_at = unix_ms(self.clock.time());
        loop {
            // Tells in transit get time to arrive, and to store their posts.
            sleep(PROBE_INTERVAL).await;
            let parked = self.describe_rows(|row| row.status.due == PARKED);
            let outstanding = self.describe_rows(|row| is_outstanding(row, healed_at));
            if !parked.is_empty() {
                return self.abort(Cause::Parked { messages: parked }).await;
            } else if outstanding.is_empty() {
                return;
            } else if tokio::time::Instant::now() >= deadline {
                return self.abort(Cause::Outstanding { timeout, messages: outstanding }).await;
            }
        }
    }

    /// Waits for a condition that must hold once the faults have ended. Fails the run if the
    /// condition does not hold within the timeout of `settle`.
    pub(super) async fn wait_for_recovery(&self, condition: impl Fn() -> bool) {
        self.calm.run_until_cancelled(poll_until(&condition)).await;
        let limit = self.simulation.settle_timeout;
        if timeout(limit, poll_until(&condition)).await.is_err() {
            self.abort(Cause::NotHealed { timeout: limit, problems: self.problems().await }).await;
        }
    }

    /// Fails the run because `advance` has found a message that no host handles.
    pub(super) async fn abort_as_overdue(&self) {
        let now = unix_ms(self.clock.time());
        self.abort(Cause::Overdue { messages: self.describe_rows(|row| row.status.due <= now) })
            .await;
    }

    /// Returns whether all hosts run, agree that they are the members, and can place entities.
    fn is_healthy(&self) -> bool {
        let nodes = self.nodes();
        let sees_all = |node: &Node| {
            let state = node.cluster().state();
            let is_up = |other: &Node| {
                let member = state.member(&other.unique_address());
                member.is_some_and(|member| member.status() == MemberStatus::Up)
            };
            state.members().len() == nodes.len()
                && state.unreachable().is_empty()
                && nodes.iter().all(is_up)
        };
        nodes.len() == self.hosts().len()
            && nodes.iter().all(|node| sees_all(node) && is_ready(node))
    }

    /// Returns what `explain` reports on each host.
    pub(super) async fn problems(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for host in self.hosts() {
            let Some(node) = self.node(host) else {
                lines.push(format!("host {host} has not started"));
                continue;
            };
            let explanation = timeout(PROBE_INTERVAL, node.cluster().explain()).await;
            let problems = explanation.ok().and_then(Result::ok).map(|found| found.problems());
            let problems = problems.into_iter().flatten().take(MAX_PROBLEMS_PER_HOST);
            lines.extend(problems.map(|problem| format!("host {host}: {problem}")));
        }
        lines
    }

    fn rows(&self) -> Vec<(String, ListedRow)> {
        let rows = self.store.backend().local().and_then(|tables| tables.all_pending().ok());
        rows.unwrap_or_default()
    }

    fn describe_rows(&self, is_selected: impl Fn(&ListedRow) -> bool) -> Vec<String> {
        let rows = self.rows().into_iter().filter(|(_, row)| is_selected(row));
        rows.take(MAX_DESCRIBED_ROWS).map(|(kind, row)| describe(&kind, &row)).collect()
    }
}

#[async_trait]
impl Timetable for State {
    async fn earliest_due(&self) -> Option<u64> {
        let tables = self.store.backend().local()?;
        let kinds = tables.pending_kinds().ok()?;
        kinds.iter().filter_map(|kind| tables.backlog(kind).ok()?.earliest_due).min()
    }

    fn wake(&self) {}
}

async fn poll_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(PROBE_INTERVAL).await;
    }
}

/// Returns whether a row is a new post, a retry, or a reminder that was due at `time`. Reminders
/// that come due later do not count, because a recurring reminder never ends.
fn is_outstanding(row: &ListedRow, time: u64) -> bool {
    row.status.due == IMMEDIATE || row.status.attempts > 0 || row.status.due <= time
}

fn describe(kind: &str, row: &ListedRow) -> String {
    let mut text = match row.name.as_deref() {
        None => "a post to".to_owned(),
        Some("") => "the declared schedule of".to_owned(),
        Some(name) => format!("the reminder `{}` of", OneLine(name)),
    };
    // Writing to a `String` cannot fail.
    write!(text, " entity `{kind}/{}`", OneLine(&row.key)).ok();
    match &row.status.error {
        Some(error) => {
            let attempts = row.status.attempts;
            write!(text, "; failed attempts: {attempts}; last error: {}", OneLine(error)).ok()
        }
        None => write!(text, "; no attempt has finished; does a host run this kind?").ok(),
    };
    text
}

/// The maximum number of stored messages in a report.
const MAX_DESCRIBED_ROWS: usize = 10;
const MAX_PROBLEMS_PER_HOST: usize = 3;
