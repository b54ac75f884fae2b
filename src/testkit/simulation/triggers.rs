//! Starts the planned events: at a time, at a commit, or after a change of the membership.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::hosts::PROBE_INTERVAL;
use super::scenario::{Action, Event, Trigger};
use super::state::State;
use crate::address::UniqueAddress;
use crate::event::OneLine;
use crate::membership::MemberStatus;
use crate::store::WriteOp;
use crate::store::simulated::CommitFault;
use crate::testkit::database::CommitHook;

impl State {
    /// Spawns a task for each event that does not wait for a commit: before the test for the early
    /// events, and at its start for the others.
    pub(super) fn schedule_events(self: &Arc<Self>) {
        let is_early = self.record.lock().began.is_none();
        for Event { trigger, position, action, .. } in self.scenario.events.iter().copied() {
            let state = Arc::clone(self);
            let (time, delay) = match trigger {
                Trigger::Start(time) if is_early => (time, None),
                _ if is_early => continue,
                Trigger::Time(time) => (time, None),
                Trigger::MembershipChange { after, delay } => (after, Some(delay)),
                Trigger::Start(_) | Trigger::Commit(_) => continue,
            };
            self.events.spawn(async move {
                state.calm.run_until_cancelled(state.wait_for(time, delay)).await;
                let hosts = state.hosts();
                let host = position.checked_rem(hosts.len()).and_then(|index| hosts.get(index));
                if let Some(host) = host.filter(|_| !state.calm.is_cancelled()) {
                    state.perform(action, *host).await;
                }
            });
        }
    }

    /// Returns the callback that counts the commits of a host, and starts their events.
    pub(super) fn commit_hook(self: &Arc<Self>, host: usize) -> CommitHook {
        let state = Arc::downgrade(self);
        Box::new(move |ops| state.upgrade()?.on_commit(host, ops))
    }

    fn on_commit(self: &Arc<Self>, host: usize, ops: &[WriteOp]) -> Option<CommitFault> {
        let subject = ops.iter().find_map(subject)?;
        self.network.record(format_args!("host {host} commits {subject}"));
        let number = {
            let mut record = self.record.lock();
            record.began.filter(|_| !self.calm.is_cancelled())?;
            record.commits += 1;
            record.commits
        };
        let events = self.scenario.events.iter();
        let mut fault = None;
        for event in events.filter(|event| event.trigger == Trigger::Commit(number)) {
            match event.action {
                Action::FailedCommit(_) | Action::Crash(_) if fault.is_some() => {}
                Action::FailedCommit(failure) => {
                    self.report(describe(failure, host, &subject));
                    fault = Some(failure);
                }
                // The host must die before it runs any further.
                Action::Crash(crash) => {
                    let failure = if crash.keeps_commit {
                        CommitFault::Unanswered
                    } else {
                        CommitFault::Lost
                    };
                    let outcome = if crash.keeps_commit {
                        "the commit is stored, but no reply will be sent"
                    } else {
                        "the handler has run, but the commit will be lost"
                    };
                    self.report(format_args!("host {host} is committing {subject}; {outcome}"));
                    self.events.spawn(self.crash(crash, host));
                    fault = Some(failure);
                }
                action => {
                    let state = Arc::clone(self);
                    self.events.spawn(async move { state.perform(action, host).await });
                }
            }
        }
        fault
    }

    /// Waits for `time`. With a `delay`, then waits for a change of the membership and the delay.
    async fn wait_for(&self, time: Duration, delay: Option<Duration>) {
        sleep(time).await;
        let Some(delay) = delay else { return };
        let before = self.memberships();
        while self.memberships() == before {
            sleep(PROBE_INTERVAL).await;
        }
        sleep(delay).await;
    }

    fn memberships(&self) -> Vec<(UniqueAddress, MemberStatus)> {
        let members = self.nodes().into_iter().flat_map(|node| node.cluster().members());
        members.map(|member| (member.node().clone(), member.status())).collect()
    }
}

/// Names the data that an operation changes, or returns `None` for tellwire's own bookkeeping.
fn subject(op: &WriteOp) -> Option<String> {
    match op {
        WriteOp::WriteEntity { kind, key, .. }
        | WriteOp::CheckEntity { kind, key, .. }
        | WriteOp::Pending { kind, key, .. } => Some(format!("entity `{kind}/{}`", OneLine(key))),
        WriteOp::Append { journal, .. } => Some(format!("journal `{}`", OneLine(journal))),
        _ => None,
    }
}

fn describe(fault: CommitFault, host: usize, subject: &str) -> String {
    let outcome = match fault {
        CommitFault::Lost => "is lost before the database stores it",
        CommitFault::Unanswered => "is stored, but the host gets no response",
        CommitFault::Refused => "is refused by the database",
    };
    format!("the commit of {subject} on host {host} {outcome}")
}
