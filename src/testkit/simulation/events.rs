//! Carries out the failures and degradations of a scenario, and describes each in the timeline.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::disruptions::Disruption;
use super::failure::{Hosts, Seconds};
use super::scenario::{Action, Crash, LASTING, Scope, Shape};
use super::state::State;
use crate::service::entity::simulation::passivate_early;

impl State {
    /// Performs an action that affects `host`, and returns when the action has ended.
    pub(super) async fn perform(self: &Arc<Self>, action: Action, host: usize) {
        match action {
            Action::Crash(crash) => self.crash(crash, host).await,
            Action::CrashLoop { times, uptime, downtime } => {
                self.crash_repeatedly(host, times, uptime, downtime).await;
            }
            Action::Pause(duration) => {
                self.report(format_args!("host {host} is frozen for {}", Seconds(duration)));
                self.report_interrupted(host);
                self.pause(host, duration).await;
            }
            Action::Partition(shape, duration) => {
                if let Some((disruption, text)) = self.partition(shape, host) {
                    self.announce_and_disrupt(&text, disruption, duration).await;
                }
            }
            Action::FullRestart { gap } => self.restart_all(gap).await,
            Action::DatabaseOutage(scope, duration) => {
                let text = format!("the database is unreachable for {}", scope.name(host));
                let outage = Disruption::DatabaseOutage(scope.host(host));
                self.announce_and_disrupt(&text, outage, duration).await;
            }
            Action::SlowDatabase { delay, duration } => {
                let text = format!("a round trip to the database takes {}", Seconds(2 * delay));
                self.announce_and_disrupt(&text, Disruption::SlowDatabase(delay), duration).await;
            }
            // The commit that triggers this action carries it out.
            Action::FailedCommit(_) => {}
            Action::Operation(operation, pace) => self.operate(operation, pace, host).await,
            Action::Passivation => self.passivate(),
            Action::SlowLinks { scope, delay, duration } => {
                let text = format!("messages of {} take {}", scope.name(host), Seconds(delay));
                let slow = Disruption::SlowLinks(scope.host(host), delay);
                self.announce_and_disrupt(&text, slow, duration).await;
            }
            Action::Overload { stall, duration } => self.overload(host, stall, duration).await,
            Action::ClockStep { by, is_ahead, duration } => {
                self.step_clock(host, by, is_ahead, duration).await;
            }
            Action::Isolation { is_replaced } => self.isolate(host, is_replaced).await,
            Action::GroupOutage(outage) => self.cut_off_group(outage, host).await,
            Action::LongOutage(duration) => self.stay_down(duration).await,
            Action::ServerClockStep { by, duration } => self.step_server_clock(by, duration).await,
            Action::Outsider(outsider) => self.run_outsider(outsider).await,
            Action::DataLoss(loss) => self.lose_data(loss).await,
        }
    }

    /// Kills the hosts immediately, and returns the future that brings them back.
    pub(super) fn crash(
        self: &Arc<Self>,
        crash: Crash,
        first: usize,
    ) -> impl Future<Output = ()> + Send + use<> {
        let mut hosts = self.hosts_from(first, crash.hosts);
        hosts.retain(|host| self.running(*host).is_some());
        if !hosts.is_empty() {
            let cause = if crash.is_silent { "a power failure stops" } else { "a crash kills" };
            self.report(format_args!("{cause} {}", Hosts(&hosts)));
        }
        for host in &hosts {
            if crash.is_silent {
                self.power_off(*host);
            }
            self.kill(*host);
        }
        let state = Arc::clone(self);
        async move {
            state.hold(crash.downtime).await;
            for host in hosts {
                state.bring_back(host, crash);
            }
        }
    }

    fn bring_back(self: &Arc<Self>, host: usize, crash: Crash) {
        if self.running(host).is_some() || !self.hosts().contains(&host) {
            return;
        }
        if let Some(new) = crash.changes_address.then(|| self.add_host()).flatten() {
            self.report(format_args!("  host {new} replaces host {host}, at a new address"));
            self.remove_host(host);
            self.start(new);
        } else {
            self.report(format_args!("  host {host} starts again"));
            self.start(host);
        }
    }

    async fn crash_repeatedly(
        self: &Arc<Self>,
        host: usize,
        times: u32,
        uptime: Duration,
        downtime: Duration,
    ) {
        let _only_loop = self.crash_loop.lock().await;
        if self.calm.is_cancelled() || self.running(host).is_none() {
            return;
        }
        self.report(format_args!(
            "host {host} crashes up to {times} times; it is down for {} and up for {} in turn",
            Seconds(downtime),
            Seconds(uptime)
        ));
        for _ in (0..times).take_while(|_| !self.calm.is_cancelled()) {
            self.kill(host);
            self.hold(downtime).await;
            self.start(host);
            self.hold(uptime).await;
        }
        self.report(format_args!("  host {host} stops crashing"));
        self.calm.run_until_cancelled(self.wait_until_ready(host)).await;
    }

    async fn pause(&self, host: usize, duration: Duration) {
        let Some(running) = self.running(host) else { return self.hold(duration).await };
        running.process.pause();
        self.hold(duration).await;
        running.process.resume();
    }

    /// Lets a host run only in short bursts, as when other work saturates its runtime.
    async fn overload(&self, host: usize, stall: Duration, duration: Duration) {
        self.report(format_args!(
            "host {host} is overloaded, and its tasks wait up to {} to run, for {}",
            Seconds(stall),
            Seconds(duration)
        ));
        let end = Instant::now() + duration;
        while Instant::now() < end && !self.calm.is_cancelled() {
            // Overloads that covered each other's bursts would freeze the host for seconds.
            if self.running(host).is_some_and(|running| running.process.is_paused()) {
                self.hold(stall).await;
            } else {
                self.pause(host, stall).await;
            }
            sleep(OVERLOAD_BURST).await;
        }
    }

    /// Returns the disruption of a partition and its description, unless there are too few hosts.
    fn partition(&self, shape: Shape, host: usize) -> Option<(Disruption, String)> {
        let hosts = self.hosts_from(host, usize::MAX);
        let cut = |from: &[usize], to: &[usize], is_mutual| {
            let verb = if is_mutual { "are cut off from" } else { "cannot send to" };
            let verb = if is_mutual && from.len() == 1 { "is cut off from" } else { verb };
            let text = format!("{} {verb} {}", Hosts(from), Hosts(to));
            let disruption = Disruption::Cut { from: from.to_vec(), to: to.to_vec(), is_mutual };
            (!from.is_empty() && !to.is_empty()).then_some((disruption, text))
        };
        let (first, others) = hosts.split_at_checked(1)?;
        match shape {
            Shape::Unplugged => {
                let text = format!("host {host} is cut off from all nodes and the database");
                Some((Disruption::Unplugged(host), text))
            }
            Shape::Split(count) => {
                let (side, rest) = hosts.split_at_checked(count.min(others.len()))?;
                cut(side, rest, true)
            }
            Shape::Outbound => cut(first, others, false),
            Shape::Inbound => cut(others, first, false),
            Shape::OneLink => cut(first, others.get(..1)?, true),
        }
    }

    /// Isolates a host. An orchestrator may notice, and add a replacement.
    async fn isolate(self: &Arc<Self>, host: usize, is_replaced: bool) {
        let text = format!("host {host} is cut off from all other hosts");
        let replace = async {
            self.hold(REPLACEMENT_DELAY).await;
            if let Some(new) = is_replaced.then(|| self.add_host()).flatten() {
                self.report(format_args!(
                    "  host {new} starts, because host {host} is unreachable"
                ));
                self.start(new);
            }
        };
        tokio::join!(
            self.announce_and_disrupt(&text, Disruption::Isolated(host), LASTING),
            replace
        );
    }

    async fn announce_and_disrupt(&self, text: &str, disruption: Disruption, duration: Duration) {
        self.report(format_args!("{text}, for {}", Seconds(duration)));
        self.disrupt(disruption, duration).await;
    }

    fn passivate(&self) {
        self.report("all idle persistent entities are passivated");
        let running = self.hosts().into_iter().filter_map(|host| self.running(host));
        let awake = running.filter(|running| !running.process.is_paused());
        for node in awake.filter_map(|running| running.node) {
            passivate_early(&node);
        }
    }

    async fn step_clock(&self, host: usize, by: Duration, is_ahead: bool, duration: Duration) {
        let Ok(clock) = self.network.clock(host) else { return };
        let direction = if is_ahead { "ahead" } else { "behind" };
        self.report(format_args!(
            "the wall clock of host {host} is {} {direction}, for {}",
            Seconds(by),
            Seconds(duration)
        ));
        let step = |is_ahead| if is_ahead { clock.step_ahead(by) } else { clock.step_back(by) };
        step(is_ahead);
        self.hold(duration).await;
        step(!is_ahead);
    }
}

impl Scope {
    fn host(self, host: usize) -> Option<usize> {
        (self == Self::OneHost).then_some(host)
    }

    fn name(self, host: usize) -> String {
        self.host(host).map_or_else(|| "all hosts".to_owned(), |host| format!("host {host}"))
    }
}

/// How long an overloaded host runs between two stalls.
const OVERLOAD_BURST: Duration = Duration::from_millis(1);
/// How long an orchestrator takes to replace an unreachable host.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(10);
