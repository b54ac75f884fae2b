//! The events that concern the database as a whole, and the time that all hosts share.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::disruptions::Disruption;
use super::failure::{Hosts, Seconds};
use super::scenario::{DataLoss, Group, GroupOutage};
use super::state::State;
use crate::membership::member::UpNumber;
use crate::testkit::TestClock;

impl State {
    /// Cuts a group of hosts off from the database. The hosts return one after another.
    pub(super) async fn cut_off_group(self: &Arc<Self>, outage: GroupOutage, host: usize) {
        let hosts = self.group(outage.group, host);
        let cause = if outage.group == Group::ServerRestart { "restarts, and " } else { "" };
        let duration = Seconds(outage.duration);
        self.report(format_args!(
            "the database {cause}is unreachable for {}, for {duration}",
            Hosts(&hosts)
        ));
        let mut rng = fastrand::Rng::with_seed(outage.order);
        let mut returns = JoinSet::new();
        for host in hosts {
            let state = Arc::clone(self);
            let duration = outage.duration + outage.spread.mul_f64(rng.f64());
            returns.spawn(async move {
                state.disrupt(Disruption::DatabaseOutage(Some(host)), duration).await;
            });
        }
        if outage.group == Group::ServerRestart {
            self.hold(outage.duration).await;
            self.database.server.restart();
        }
        returns.join_all().await;
    }

    /// Returns the database to its current contents after a while, and keeps it down meanwhile.
    pub(super) async fn lose_data(&self, loss: DataLoss) {
        let Ok(checkpoint) = self.database.server.checkpoint() else { return };
        self.hold(loss.lost).await;
        // The checkpoint is void if another event has returned to an earlier one.
        if self.calm.is_cancelled() || self.database.server.revert_to(checkpoint).is_err() {
            return;
        }
        let event = if loss.is_restore { "is restored from a backup" } else { "fails over" };
        self.report(format_args!(
            "the database {event}, loses the commits of the last {}, and is down for {}",
            Seconds(loss.lost),
            Seconds(loss.downtime)
        ));
        self.disrupt(Disruption::DatabaseOutage(None), loss.downtime).await;
        if loss.is_restore {
            self.database.server.restart();
        }
    }

    /// Kills all hosts, and starts them again much later by the wall clock.
    pub(super) async fn stay_down(self: &Arc<Self>, duration: Duration) {
        let mut hosts = self.hosts();
        hosts.retain(|host| self.running(*host).is_some());
        self.report(format_args!("a crash kills {}, for {}", Hosts(&hosts), Seconds(duration)));
        for &host in &hosts {
            self.kill(host);
        }
        self.hold(LEASE_EXPIRY).await;
        self.clock.skip_with(&self.host_clocks(), duration);
        for host in hosts {
            self.start(host);
        }
    }

    /// Sets the clock of the database ahead: temporarily, or for good together with all hosts.
    pub(super) async fn step_server_clock(&self, by: Duration, duration: Option<Duration>) {
        self.clock.step_ahead(by);
        let by_text = Seconds(by);
        if let Some(duration) = duration {
            let text = Seconds(duration);
            self.report(format_args!("the clock of the database is {by_text} ahead, for {text}"));
            self.hold(duration).await;
            return self.clock.step_back(by);
        }
        self.report(format_args!(
            "the clocks of the database and all hosts are set {by_text} ahead"
        ));
        for clock in self.host_clocks() {
            clock.step_ahead(by);
        }
    }

    /// Returns the clocks of the client and of all addresses, including unused addresses.
    pub(super) fn host_clocks(&self) -> Vec<TestClock> {
        (0..self.network.size()).filter_map(|node| self.network.clock(node).ok().cloned()).collect()
    }

    fn group(&self, group: Group, host: usize) -> Vec<usize> {
        let mut hosts = self.hosts_and_outsiders();
        match group {
            Group::All | Group::ServerRestart => {}
            Group::Oldest(count) => {
                hosts = self.hosts();
                hosts.sort_by_key(|host| (self.up_number(*host).is_none(), self.up_number(*host)));
                hosts.truncate(count);
                hosts.sort_unstable();
            }
            Group::Connected => {
                let isolated = self.isolated_hosts();
                hosts.retain(|other| {
                    !isolated.contains(other) && (*other != host || !isolated.is_empty())
                });
            }
            Group::Random(bits) => {
                hosts.retain(|other| *other == host || bits >> (other % 64) & 1 == 1)
            }
        }
        hosts
    }

    fn up_number(&self, host: usize) -> Option<UpNumber> {
        self.node(host)?.cluster().self_member()?.up_number()
    }
}

/// The real part of a long outage, in which all leases expire.
const LEASE_EXPIRY: Duration = Duration::from_secs(20);
