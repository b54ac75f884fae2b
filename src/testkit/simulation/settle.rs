//! Waits for a run to become quiet: at its start, and when the test calls `settle`.

use std::sync::Arc;

use tokio::time::{sleep, timeout};

use super::failure::Cause;
use super::hosts::PROBE_INTERVAL;
use super::state::State;
use crate::membership::MemberStatus;
use crate::node::Node;
use crate::node::clock::{deadline_after, now};
use crate::service::entity::simulation::{is_ready, used_kinds};
use crate::store::pending::IMMEDIATE;
use crate::store::pending_listing::ListedRow;
use crate::time::unix_ms;

impl State {
    /// Starts the hosts, and waits until they have formed a cluster.
    pub(super) async fn form_cluster(self: &Arc<Self>) {
        for host in self.hosts() {
            self.start(host);
        }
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
        for host in self.hosts() {
            self.start(host);
        }
        self.events.wait().await;
        let timeout = self.simulation.settle_timeout;
        let deadline = deadline_after(timeout);
        self.wait_for_recovery(|| self.is_healthy()).await;
        let healed_at = unix_ms(self.clock.time());
        let mut targets = None;
        loop {
            // Tells in transit get time to arrive, and to store their posts.
            sleep(PROBE_INTERVAL).await;
            let parked = self.describe_parked();
            let mut outstanding = self.describe_rows(|row| is_outstanding(row, healed_at));
            if outstanding.is_empty() {
                // The targets are fixed, because a recurring job may append forever.
                let targets = targets.get_or_insert_with(|| self.follower_targets());
                outstanding = self.describe_lagging(targets);
            }
            if !parked.is_empty() {
                return self.abort(Cause::Parked { messages: parked }).await;
            } else if outstanding.is_empty() {
                return;
            } else if now() >= deadline {
                outstanding.extend(self.problems().await);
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

    /// Returns the likely reasons why a run is stuck, including what `explain` reports on each
    /// host.
    pub(super) async fn problems(&self) -> Vec<String> {
        let client = self.deployment.lock().client.clone();
        let unhosted = client.iter().flat_map(used_kinds).filter(|kind| !self.is_hosted(kind));
        let mut lines: Vec<_> = unhosted
            .map(|kind| format!("the client sends to `{kind}`, but no running host has this kind"))
            .collect();
        let last = self.record.lock().last_dead_letter.clone();
        lines.extend(last.map(|letter| format!("the last dead letter: {letter}")));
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
}

async fn poll_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(PROBE_INTERVAL).await;
    }
}

/// Returns whether a row is a new post, a retry, or a reminder that was due at `time`. Reminders
/// that come due later do not count, because a recurring reminder never ends.
fn is_outstanding(row: &ListedRow, time: u64) -> bool {
    let status = &row.status;
    // An occurrence whose entity cannot start has an error, but has used no attempt.
    let is_retry = status.attempts > 0 || status.error.is_some() && status.takeovers == 0;
    status.due == IMMEDIATE || is_retry || status.due <= time
}

const MAX_PROBLEMS_PER_HOST: usize = 3;
