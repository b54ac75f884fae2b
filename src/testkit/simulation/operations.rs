//! The orchestrator: graceful restarts, deploys and scaling.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::failure::{Hosts, Seconds};
use super::hosts::Version;
use super::scenario::{Operation, Pace, Scope};
use super::state::State;

impl State {
    /// Performs an operation, after the operations that were triggered earlier.
    pub(super) async fn operate(self: &Arc<Self>, operation: Operation, pace: Pace, host: usize) {
        let _turn = self.orchestrator.lock().await;
        if self.calm.is_cancelled() {
            return;
        }
        match operation {
            Operation::Restart(scope) => {
                let count = if scope == Scope::OneHost { 1 } else { usize::MAX };
                let hosts = self.hosts_from(host, count);
                self.report(format_args!("a graceful restart of {} begins", Hosts(&hosts)));
                self.replace_each(hosts, pace).await;
            }
            Operation::Deploy { rollback_after } => {
                let current = self.deployment.lock().version;
                let next = self.simulation.upgrade.as_ref().map_or(current, |_| current.other());
                self.roll_out(next, rollback_after.unwrap_or(usize::MAX), pace).await;
                if rollback_after.is_some() && next != current {
                    self.roll_out(current, usize::MAX, pace).await;
                }
            }
            Operation::ScaleOut(count) => self.scale_out(count).await,
            Operation::ScaleIn(count) => self.scale_in(host, count, pace).await,
        }
    }

    /// Makes `version` current, and replaces up to `limit` hosts that run the other version. With a
    /// single version, replaces hosts regardless.
    pub(super) async fn roll_out(self: &Arc<Self>, version: Version, limit: usize, pace: Pace) {
        let hosts: Vec<_> = {
            let mut deployment = self.deployment.lock();
            deployment.version = version;
            let is_outdated = |current| current != version || self.simulation.upgrade.is_none();
            let outdated = deployment
                .hosts
                .iter()
                .filter(|(_, host)| host.outsider.is_none() && is_outdated(host.version));
            outdated.map(|(number, _)| *number).take(limit).collect()
        };
        if !hosts.is_empty() {
            let number = version.number();
            self.report(format_args!("a deploy of version {number} to {} begins", Hosts(&hosts)));
            self.replace_each(hosts, pace).await;
        }
    }

    /// Replaces each host in turn with a host of the current version.
    pub(super) async fn replace_each(self: &Arc<Self>, hosts: Vec<usize>, pace: Pace) {
        for host in hosts {
            if !self.hosts().contains(&host) {
                continue;
            }
            if let Some(new) = pace.surges.then(|| self.add_host()).flatten() {
                self.report(format_args!("  host {new} starts, to replace host {host}"));
                self.start(new);
                self.wait_until_ready(new).await;
                self.retire(host, pace).await;
            } else {
                self.restart(host, pace).await;
                self.wait_until_ready(host).await;
            }
            self.hold(pace.gap).await;
        }
    }

    /// Restarts all hosts gracefully, `gap` apart.
    pub(super) async fn restart_all(self: &Arc<Self>, gap: Duration) {
        self.report(format_args!("all hosts restart gracefully, {} apart", Seconds(gap)));
        let mut restarts = JoinSet::new();
        for host in self.hosts() {
            let state = Arc::clone(self);
            restarts.spawn(async move { state.restart(host, Pace::default()).await });
            tokio::time::sleep(gap).await;
        }
        restarts.join_all().await;
    }

    async fn restart(self: &Arc<Self>, host: usize, pace: Pace) {
        self.report(format_args!("  host {host} begins to shut down, and will start again"));
        self.stop(host, pace).await;
        // Another event may have restarted the host meanwhile, with its previous version.
        if self.is_outdated(host) {
            self.stop(host, pace).await;
        }
        let mut deployment = self.deployment.lock();
        let version = deployment.version;
        deployment.hosts.entry(host).and_modify(|host| host.version = version);
        drop(deployment);
        self.start(host);
    }

    fn is_outdated(&self, host: usize) -> bool {
        let deployment = self.deployment.lock();
        deployment.hosts.get(&host).is_some_and(|host| host.version != deployment.version)
    }

    async fn retire(&self, host: usize, pace: Pace) {
        self.report(format_args!("  host {host} begins to shut down, for good"));
        self.stop(host, pace).await;
        self.remove_host(host);
    }

    async fn scale_out(self: &Arc<Self>, count: usize) {
        let hosts: Vec<_> = (0..count).filter_map(|_| self.add_host()).collect();
        if !hosts.is_empty() {
            self.report(format_args!("a scale-out adds {}", Hosts(&hosts)));
        }
        for &host in &hosts {
            self.start(host);
        }
        for host in hosts {
            self.wait_until_ready(host).await;
        }
    }

    /// Removes hosts together, but never the last host.
    async fn scale_in(self: &Arc<Self>, first: usize, count: usize, pace: Pace) {
        let total = self.hosts().len();
        let hosts = self.hosts_from(first, count.min(total.saturating_sub(1)));
        if !hosts.is_empty() {
            self.report(format_args!("a scale-in removes {} of {total} hosts", hosts.len()));
        }
        let mut leaving = JoinSet::new();
        for host in hosts {
            let state = Arc::clone(self);
            leaving.spawn(async move { state.retire(host, pace).await });
        }
        leaving.join_all().await;
    }
}
