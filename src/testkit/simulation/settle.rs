//! Waits for a run to become quiet: at its start, and when the test calls `settle`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Faults;
use super::failure::{Cause, Seconds};
use super::hosts::PROBE_INTERVAL;
use super::state::State;
use crate::membership::MemberStatus;
use crate::node::Node;
use crate::node::clock::{deadline_after, now};
use crate::node::peer::Peer;
use crate::service::entity::simulation::{buffering_kinds, is_ready, running_work, used_kinds};
use crate::store::pending::IMMEDIATE;
use crate::store::pending_listing::ListedRow;
use crate::time::unix_ms;

impl State {
    /// Starts the hosts, and waits until they have formed a cluster.
    pub(super) async fn form_cluster(self: &Arc<Self>) {
        for host in self.hosts() {
            self.start(host);
        }
        let has_faults = self.scenario.faults().contains(Faults::EARLY_FAULTS);
        let limit = self.simulation.settle_timeout + u32::from(has_faults) * EARLY_FAULT_TIME;
        if timeout(limit, poll_until(|| self.is_healthy())).await.is_err() {
            self.abort(Cause::NotFormed { problems: self.problems().await }).await;
        }
        if has_faults {
            self.report("the cluster has formed, and the test begins at 0 s");
        }
    }

    pub(super) async fn endure(&self, duration: Duration) {
        self.close_horizon();
        let time = Seconds(duration);
        self.report(format_args!(
            "the test calls `endure`; only lasting faults continue, for {time}"
        ));
        self.calm.cancel();
        sleep(duration).await;
    }

    pub(super) async fn settle(self: &Arc<Self>) {
        self.close_horizon();
        self.report("the test calls `settle`, which ends all faults");
        self.calm.cancel();
        self.settling.cancel();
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
        self.wait_for_tells().await;
        let healed_at = unix_ms(self.clock.time());
        let mut targets = None;
        loop {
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

    /// Waits until the tells that are under way have been handled.
    ///
    /// An application may never stop sending, so each round waits only until every place that holds
    /// a message has been empty once. The rounds follow a tell from its sender to its handler.
    async fn wait_for_tells(&self) {
        let deadline = deadline_after(TELL_TIMEOUT);
        for _ in 0..TELL_HOPS {
            let mut waiting = self.busy_places();
            while !waiting.is_empty() && now() < deadline {
                sleep(PROBE_INTERVAL).await;
                waiting = &waiting & &self.busy_places();
            }
        }
    }

    /// Names the outboxes, buffers, mailboxes and entities that hold a message.
    fn busy_places(&self) -> BTreeSet<(usize, String)> {
        let mut nodes = self.nodes();
        nodes.extend(self.deployment.lock().client.clone());
        let mut places = BTreeSet::new();
        for (index, node) in nodes.iter().enumerate() {
            let core = node.core();
            let peers = nodes.iter().filter_map(|other| core.peers.get(other.core().address()));
            // A node does not acknowledge its own messages.
            let is_local = |peer: &Arc<Peer>| Arc::ptr_eq(peer, core.peers.local());
            let outboxes = peers.filter(|peer| {
                if is_local(peer) { !peer.outbox.is_empty() } else { !peer.outbox.is_settled() }
            });
            let mut actors = core.directory.paths();
            actors.retain(|path| core.directory.fetch_count_if_idle(path).is_none());
            let names = (outboxes.map(|peer| peer.address.to_string()))
                .chain(actors.into_iter().map(String::from))
                .chain(buffering_kinds(node).iter().map(ToString::to_string).collect::<Vec<_>>())
                .chain(running_work(node));
            places.extend(names.map(|name| (index, name)));
        }
        places
    }

    /// Waits for a condition that must hold once the faults have ended. Fails the run if the
    /// condition does not hold within the timeout of `settle`.
    pub(super) async fn wait_for_recovery(&self, condition: impl Fn() -> bool) {
        self.settling.run_until_cancelled(poll_until(&condition)).await;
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
/// The longest time that the early faults can last.
const EARLY_FAULT_TIME: Duration = Duration::from_secs(45);
/// How long `settle` waits for tells. An actor may be busy for good.
const TELL_TIMEOUT: Duration = Duration::from_secs(30);
/// The places that a tell passes: a buffer, the outboxes of a client and a gateway, and its
/// handler.
const TELL_HOPS: usize = 4;
