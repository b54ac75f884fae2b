//! Fault injection driver: applies the planned faults episode by episode, and checks the cluster's
//! reaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::failure::Failure;
use crate::fleet::Fleet;
use crate::network_faults::Grid;
use crate::plan::{Episode, Fault, Kind, Plan, Rest};
use crate::view;

/// Executes a fault plan against the node processes.
pub(crate) struct Conductor {
    fleet: Fleet,
    grid: Grid,
    plan: Plan,
    began: Instant,
    /// The ID of the next fault.
    next: u64,
    measured: Instant,
    pub(crate) seen: Seen,
}

/// The observations made during a run.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) schedule: Vec<String>,
    pub(crate) broken: Vec<String>,
    /// The number of faults, by kind.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    pub(crate) downed: u64,
    /// The number of times that no member survived and the cluster was formed again.
    pub(crate) formed_again: u64,
    /// The duration of each recovery to a single healthy cluster.
    pub(crate) settled: Vec<Duration>,
    /// The number of partitions long enough for downing that left a single side (`one_side`) or no
    /// side (`no_side`).
    pub(crate) one_side: u64,
    pub(crate) no_side: u64,
}

/// A scheduled fault of the current episode.
struct Due {
    number: u64,
    fault: Fault,
    begins: Instant,
    ends: Instant,
    has_begun: bool,
}

impl Conductor {
    pub(crate) fn new(fleet: Fleet, grid: Grid, plan: Plan) -> Self {
        let (began, measured) = (Instant::now(), Instant::now());
        Self { fleet, grid, plan, began, next: 0, measured, seen: Seen::default() }
    }

    /// Injects faults for `time`, then waits for the cluster to recover and drains the workload.
    /// Stops early after a guarantee violation.
    pub(crate) async fn run(&mut self, time: Duration) -> Result<(), Failure> {
        for index in 0..self.fleet.nodes() {
            // Only node 0 is its own first seed, so only node 0 can form the cluster.
            let seeds = if index == 0 { (0..self.fleet.nodes()).collect() } else { vec![0] };
            self.fleet.start(index, seeds, &self.grid).await?;
        }
        self.settle().await?;
        while self.began.elapsed() < time && self.seen.broken.is_empty() {
            let episode = self.plan.episode();
            if episode.is_clean {
                self.settle().await?;
            }
            self.note(format!("{episode}"));
            self.play(&episode).await?;
            match episode.rest {
                Rest::Brief(wait) => self.idle(wait).await?,
                Rest::Settle => self.settle().await?,
            }
        }
        if self.seen.broken.is_empty() {
            self.settle().await?;
            self.drain().await?;
        }
        Ok(())
    }

    pub(crate) fn fleet(&mut self) -> &mut Fleet {
        &mut self.fleet
    }

    fn note(&mut self, text: String) {
        let at = self.began.elapsed().as_secs_f32();
        eprintln!("{at:7.1} s  {text}");
        self.seen.schedule.push(format!("{at:7.1} s  {text}"));
    }

    fn fault_found(&mut self, text: String) {
        self.note(format!("BROKEN: {text}"));
        self.seen.broken.push(text);
    }

    /// Starts and ends the faults of an episode on schedule.
    async fn play(&mut self, episode: &Episode) -> Result<(), Failure> {
        let start = Instant::now();
        let mut due = Vec::new();
        for fault in &episode.faults {
            let (begins, ends) = (start + fault.at, start + fault.at + fault.lasts);
            let (number, fault) = (self.next, fault.clone());
            due.push(Due { number, fault, begins, ends, has_begun: false });
            self.next += 1;
        }
        while !due.is_empty() {
            let now = Instant::now();
            for one in due.iter_mut().filter(|one| !one.has_begun && one.begins <= now) {
                self.begin(one).await?;
                one.has_begun = true;
            }
            let (over, rest): (Vec<_>, Vec<_>) =
                due.into_iter().partition(|one| one.has_begun && one.ends <= now);
            due = rest;
            for one in over {
                self.end(&one, episode.is_clean).await?;
            }
            self.idle(TICK).await?;
        }
        Ok(())
    }

    async fn begin(&mut self, due: &Due) -> Result<(), Failure> {
        *self.seen.faults.entry(due.fault.kind.name()).or_default() += 1;
        match &due.fault.kind {
            Kind::Kill(node) => self.fleet.kill(*node).await?,
            Kind::Pause(node) => self.fleet.pause(*node).await?,
            kind => self.grid.begin(due.number, kind),
        }
        Ok(())
    }

    async fn end(&mut self, due: &Due, is_clean: bool) -> Result<(), Failure> {
        match &due.fault.kind {
            Kind::Kill(node) => self.fleet.let_start(*node),
            Kind::Pause(node) => self.fleet.resume(*node).await?,
            kind => {
                if let (Kind::Part(group), true) = (kind, due.fault.outlasts_downing()) {
                    self.judge_sides(group, is_clean).await;
                }
                self.grid.end(due.number);
            }
        }
        Ok(())
    }

    /// Checks that at most one side has survived a partition long enough for downing. If
    /// `is_clean`, a side must survive, and not the smaller side.
    async fn judge_sides(&mut self, group: &BTreeSet<usize>, is_clean: bool) {
        let views = self.fleet.views().await;
        let sides = view::surviving(&views, group);
        match sides {
            [true, true] => self.fault_found(format!("both sides of {group:?} go on: {views:?}")),
            [false, false] if is_clean => {
                self.fault_found(format!("no side of {group:?} goes on: {views:?}"));
            }
            [false, false] => self.seen.no_side += 1,
            [true, false] | [false, true] => {
                self.seen.one_side += 1;
                let others = self.fleet.nodes() - group.len();
                let (kept, gone) =
                    if sides[0] { (group.len(), others) } else { (others, group.len()) };
                if is_clean && kept < gone {
                    self.fault_found(format!("the smaller side of {group:?} goes on: {views:?}"));
                }
            }
        }
    }

    /// Sleeps for `wait`, while restarting exited processes and sampling resource usage.
    async fn idle(&mut self, wait: Duration) -> Result<(), Failure> {
        let until = Instant::now() + wait;
        loop {
            self.seen.downed += self.fleet.tend(&self.grid).await?;
            if self.measured.elapsed() >= MEASURE_EVERY {
                self.measured = Instant::now();
                self.fleet.measure();
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(left.min(TICK)).await;
        }
    }

    /// Waits until all nodes are members of the same cluster. Records a violation if recovery
    /// exceeds `SETTLE_LIMIT`.
    async fn settle(&mut self) -> Result<(), Failure> {
        let (mut since, mut lost_since) = (Instant::now(), None);
        loop {
            self.idle(LOOK).await?;
            let views = self.fleet.views().await;
            if self.fleet.is_whole() && view::is_one_cluster(&views, &self.fleet.uids()) {
                self.seen.settled.push(since.elapsed());
                return Ok(());
            }
            let is_lost = self.fleet.is_whole() && view::is_lost(&views);
            lost_since = is_lost.then(|| lost_since.unwrap_or_else(Instant::now));
            if lost_since.is_some_and(|lost: Instant| lost.elapsed() >= LOST_FOR) {
                self.form_again().await?;
                (since, lost_since) = (Instant::now(), None);
            }
            if since.elapsed() > SETTLE_LIMIT {
                self.fault_found(format!("not whole after {SETTLE_LIMIT:?}: {views:?}"));
                return Ok(());
            }
        }
    }

    /// Restarts node 0 as the first seed, to form a new cluster that the other nodes then join.
    async fn form_again(&mut self) -> Result<(), Failure> {
        self.note("nobody is left: formed again".to_owned());
        self.seen.formed_again += 1;
        self.fleet.kill(0).await?;
        let seeds = (0..self.fleet.nodes()).collect();
        self.fleet.start(0, seeds, &self.grid).await?;
        self.fleet.let_run(0);
        Ok(())
    }

    /// Stops the workload, waits until no messages are in flight, and shuts down all processes.
    async fn drain(&mut self) -> Result<(), Failure> {
        self.fleet.controller().put("stage", "drain")?;
        let (since, mut quiet) = (Instant::now(), 0);
        while quiet < QUIET {
            self.idle(LOOK).await?;
            quiet = if self.fleet.left().await == Some(0) { quiet + 1 } else { 0 };
            if since.elapsed() > SETTLE_LIMIT {
                let left = self.fleet.left().await;
                self.fault_found(format!("not at rest after {SETTLE_LIMIT:?}: {left:?} under way"));
                return Ok(());
            }
        }
        self.fleet.controller().put("stage", "finish")?;
        self.fleet.ended().await
    }
}

const TICK: Duration = Duration::from_millis(100);
const LOOK: Duration = Duration::from_millis(500);
const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// The recovery timeout, which applies once all processes are running and no fault is active.
pub(crate) const SETTLE_LIMIT: Duration = Duration::from_secs(60);
/// How long all nodes must be outside any cluster before a new cluster is formed.
const LOST_FOR: Duration = Duration::from_secs(6);
/// The number of consecutive polls that must find no messages in flight before the processes shut
/// down.
const QUIET: u32 = 4;
