//! Fault injection driver: applies the planned faults episode by episode, and checks the cluster's
//! reaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::failure::Failure;
use crate::fleet::Fleet;
use crate::network_faults::NetworkFaults;
use crate::plan::{AfterEpisode, Episode, Fault, FaultKind, Plan};
use crate::survivors;
use crate::view::{self, View};

/// Executes a fault plan against the node processes.
pub(crate) struct Conductor {
    fleet: Fleet,
    network: NetworkFaults,
    plan: Plan,
    started: Instant,
    /// The ID of the next fault.
    next_fault_id: u64,
    last_sample: Instant,
    pub(crate) observations: Observations,
}

/// The observations made during a run.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(crate) schedule: Vec<String>,
    pub(crate) violations: Vec<String>,
    /// The number of faults, by kind.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    pub(crate) downed: u64,
    /// The number of times that no member survived and the cluster was formed again.
    pub(crate) reformations: u64,
    /// The duration of each recovery to a single healthy cluster.
    pub(crate) recovery_times: Vec<Duration>,
    /// The number of partitions long enough for downing that left a single side (`one_side`) or no
    /// side (`no_side`).
    pub(crate) one_side: u64,
    pub(crate) no_side: u64,
}

/// A scheduled fault of the current episode.
struct ScheduledFault {
    id: u64,
    fault: Fault,
    starts_at: Instant,
    ends_at: Instant,
    is_active: bool,
}

impl Conductor {
    pub(crate) fn new(fleet: Fleet, network: NetworkFaults, plan: Plan) -> Self {
        let started = Instant::now();
        let last_sample = Instant::now();
        Self {
            fleet,
            network,
            plan,
            started,
            next_fault_id: 0,
            last_sample,
            observations: Observations::default(),
        }
    }

    /// Injects faults for `time`, then waits for the cluster to recover and drains the workload.
    /// Stops early after a guarantee violation.
    pub(crate) async fn run(&mut self, time: Duration) -> Result<(), Failure> {
        for index in 0..self.fleet.nodes() {
            // Only node 0 is its own first seed, so only node 0 can form the cluster.
            let seeds = if index == 0 { (0..self.fleet.nodes()).collect() } else { vec![0] };
            self.fleet.start(index, seeds, &self.network).await?;
        }
        self.wait_for_recovery().await?;
        while self.started.elapsed() < time && self.observations.violations.is_empty() {
            let episode = self.plan.next_episode();
            if episode.is_clean {
                self.wait_for_recovery().await?;
            }
            self.log(format!("{episode}"));
            self.run_episode(&episode).await?;
            match episode.after {
                AfterEpisode::Delay(duration) => self.idle(duration).await?,
                AfterEpisode::Recover => self.wait_for_recovery().await?,
            }
        }
        if self.observations.violations.is_empty() {
            self.wait_for_recovery().await?;
            self.drain().await?;
        }
        Ok(())
    }

    pub(crate) fn fleet(&mut self) -> &mut Fleet {
        &mut self.fleet
    }

    fn log(&mut self, text: String) {
        let elapsed = self.started.elapsed().as_secs_f32();
        eprintln!("{elapsed:7.1} s  {text}");
        self.observations.schedule.push(format!("{elapsed:7.1} s  {text}"));
    }

    fn record_violation(&mut self, text: String) {
        self.log(format!("VIOLATION: {text}"));
        self.observations.violations.push(text);
    }

    /// Starts and ends the faults of an episode on schedule.
    async fn run_episode(&mut self, episode: &Episode) -> Result<(), Failure> {
        let start = Instant::now();
        let mut pending = Vec::new();
        for fault in &episode.faults {
            let starts_at = start + fault.offset;
            let ends_at = start + fault.offset + fault.duration;
            let id = self.next_fault_id;
            let fault = fault.clone();
            pending.push(ScheduledFault { id, fault, starts_at, ends_at, is_active: false });
            self.next_fault_id += 1;
        }
        while !pending.is_empty() {
            let now = Instant::now();
            for scheduled in pending
                .iter_mut()
                .filter(|scheduled| !scheduled.is_active && scheduled.starts_at <= now)
            {
                self.start_fault(scheduled).await?;
                scheduled.is_active = true;
            }
            let (expired, rest): (Vec<_>, Vec<_>) = pending
                .into_iter()
                .partition(|scheduled| scheduled.is_active && scheduled.ends_at <= now);
            pending = rest;
            for scheduled in expired {
                self.end_fault(&scheduled, episode.is_clean).await?;
            }
            self.idle(TICK).await?;
        }
        Ok(())
    }

    async fn start_fault(&mut self, scheduled: &ScheduledFault) -> Result<(), Failure> {
        *self.observations.faults.entry(scheduled.fault.kind.name()).or_default() += 1;
        match &scheduled.fault.kind {
            FaultKind::Kill(node) => self.fleet.kill(*node).await?,
            FaultKind::Pause(node) => self.fleet.pause(*node).await?,
            kind => self.network.activate(scheduled.id, kind),
        }
        Ok(())
    }

    async fn end_fault(
        &mut self,
        scheduled: &ScheduledFault,
        is_clean: bool,
    ) -> Result<(), Failure> {
        match &scheduled.fault.kind {
            FaultKind::Kill(node) => self.fleet.end_kill(*node),
            FaultKind::Pause(node) => self.fleet.resume(*node).await?,
            kind => {
                if let (FaultKind::Partition(group), true) =
                    (kind, scheduled.fault.outlasts_downing())
                {
                    self.check_survivors(group, is_clean).await;
                }
                self.network.deactivate(scheduled.id);
            }
        }
        Ok(())
    }

    /// Checks that at most one side has survived a partition long enough for downing. If
    /// `is_clean`, a side must survive, and not the smaller side.
    async fn check_survivors(&mut self, group: &BTreeSet<usize>, is_clean: bool) {
        let views = self.fleet.views().await;
        let sides = survivors::surviving_sides(&views, group);
        let views = format_views(&views);
        match sides {
            [true, true] => {
                self.record_violation(format!("both sides of partition {group:?} survived:{views}"))
            }
            [false, false] if is_clean => {
                self.record_violation(format!(
                    "neither side of partition {group:?} survived:{views}"
                ));
            }
            [false, false] => self.observations.no_side += 1,
            [true, false] | [false, true] => {
                self.observations.one_side += 1;
                let others = self.fleet.nodes() - group.len();
                let (survivors, downed) =
                    if sides[0] { (group.len(), others) } else { (others, group.len()) };
                if is_clean && survivors < downed {
                    self.record_violation(format!(
                        "the smaller side of partition {group:?} survived:{views}"
                    ));
                }
            }
        }
    }

    /// Sleeps for `duration`, while restarting exited processes and sampling resource usage.
    async fn idle(&mut self, duration: Duration) -> Result<(), Failure> {
        let deadline = Instant::now() + duration;
        loop {
            self.observations.downed += self.fleet.restart_exited(&self.network).await?;
            if self.last_sample.elapsed() >= SAMPLE_INTERVAL {
                self.last_sample = Instant::now();
                self.fleet.sample_resources();
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(remaining.min(TICK)).await;
        }
    }

    /// Waits until all nodes are members of the same cluster. Records a violation if recovery
    /// exceeds `RECOVERY_TIMEOUT`.
    async fn wait_for_recovery(&mut self) -> Result<(), Failure> {
        let mut since = Instant::now();
        let mut no_members_since = None;
        loop {
            self.idle(POLL_INTERVAL).await?;
            let views = self.fleet.views().await;
            if self.fleet.all_running() && view::is_one_cluster(&views) {
                self.observations.recovery_times.push(since.elapsed());
                return Ok(());
            }
            let has_no_members = self.fleet.all_running() && survivors::has_no_members(&views);
            no_members_since =
                has_no_members.then(|| no_members_since.unwrap_or_else(Instant::now));
            if no_members_since.is_some_and(|start: Instant| start.elapsed() >= NEW_CLUSTER_DELAY) {
                self.form_new_cluster().await?;
                since = Instant::now();
                no_members_since = None;
            }
            if since.elapsed() > RECOVERY_TIMEOUT {
                let views = format_views(&views);
                self.record_violation(format!(
                    "the cluster did not recover within {RECOVERY_TIMEOUT:?}:{views}"
                ));
                return Ok(());
            }
        }
    }

    /// Restarts node 0 as the first seed, to form a new cluster that the other nodes then join.
    async fn form_new_cluster(&mut self) -> Result<(), Failure> {
        self.log("no member survived; forming a new cluster".to_owned());
        self.observations.reformations += 1;
        self.fleet.kill(0).await?;
        let seeds = (0..self.fleet.nodes()).collect();
        self.fleet.start(0, seeds, &self.network).await?;
        self.fleet.end_kill_without_restart(0);
        Ok(())
    }

    /// Stops the workload, waits until no messages are in flight, and shuts down all processes.
    async fn drain(&mut self) -> Result<(), Failure> {
        self.fleet.controller().put("stage", "drain")?;
        let since = Instant::now();
        let mut idle_polls = 0;
        while idle_polls < IDLE_POLLS {
            self.idle(POLL_INTERVAL).await?;
            idle_polls = if self.fleet.in_flight().await == Some(0) { idle_polls + 1 } else { 0 };
            if since.elapsed() > RECOVERY_TIMEOUT {
                let in_flight = self.fleet.in_flight().await;
                self.record_violation(format!(
                    "the workload did not drain within {RECOVERY_TIMEOUT:?}: {in_flight:?} in \
                     flight"
                ));
                return Ok(());
            }
        }
        self.fleet.controller().put("stage", "finish")?;
        self.fleet.wait_for_exit().await
    }
}

/// Formats each node's view on a line of its own.
fn format_views(views: &[Option<View>]) -> String {
    let line = |view: &Option<View>| match view {
        Some(view) => format!("\n    {view}"),
        None => "\n    no view".to_owned(),
    };
    views.iter().map(line).collect()
}

const TICK: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The recovery timeout, which applies once all processes are running and no fault is active.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long all nodes must be outside any cluster before a new cluster is formed.
const NEW_CLUSTER_DELAY: Duration = Duration::from_secs(6);
/// The number of consecutive polls that must find no messages in flight before the processes shut
/// down.
const IDLE_POLLS: u32 = 4;
