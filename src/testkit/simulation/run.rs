//! Executes a scenario, and shrinks the scenario of a failure.
//!
//! 1. A run without events measures the test's duration and its number of commits.
//! 2. The seed chooses a subset of the kinds of events, and up to eight events (`generator`).
//! 3. Each event starts at a time, at a commit, or after a change of the membership (`triggers`).
//! 4. The event kills or pauses processes, changes links, or runs a deploy (`events`,
//!    `disruptions`, `operations`). It may instead change the database (`database_events`) or start
//!    an outsider (`outsiders`).
//! 5. After a failure, the seed runs again, and then once without each event.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep};

use super::failure::{Cause, Entry, Failure};
use super::panics::Capture;
use super::scenario::{Horizon, Scenario};
use super::state::State;
use super::watchdog::Watchdog;
use super::{Faults, Simulation, World};
use crate::BoxError;
use crate::deterministic;
use crate::node::clock::test_clock::Timetable;

/// A test without its type, so that the runner is compiled only once.
pub(super) type Test<'a> = Box<dyn Fn(World) -> TestFuture<'a> + 'a>;
type TestFuture<'a> = Pin<Box<dyn Future<Output = Result<(), BoxError>> + 'a>>;

/// The result of a run.
pub(super) struct Outcome {
    scenario: Scenario,
    horizon: Horizon,
    timeline: Vec<Entry>,
    failure: Option<(Duration, Cause)>,
    /// The checksum of all frames, commits and events.
    checksum: u64,
}

/// The result of the run without events.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pilot {
    pub(super) horizon: Horizon,
    pub(super) has_failed: bool,
}

pub(super) fn erase(test: &impl AsyncFn(World) -> Result<(), BoxError>) -> Test<'_> {
    Box::new(move |world| Box::pin(test(world)))
}

/// Runs the test without events, to learn over how much time and how many commits to spread them.
/// The seed is fixed, so that a single seed replays as it ran in a range.
pub(super) fn measure(simulation: &Simulation, test: &Test<'_>) -> Pilot {
    if simulation.faults == Faults::NONE {
        return Pilot::default();
    }
    let scenario = Scenario { seed: 0, hosts: *simulation.hosts.start(), events: Vec::new() };
    let outcome = execute(simulation, scenario, test);
    Pilot { horizon: outcome.horizon, has_failed: outcome.failure.is_some() }
}

/// Runs a scenario. After a failure, removes each event that the failure does not need.
pub(super) fn execute_and_shrink(
    simulation: &Simulation,
    scenario: Scenario,
    test: &Test<'_>,
) -> Result<(), Failure> {
    let first = execute(simulation, scenario, test);
    match first.failure {
        None => return Ok(()),
        // Such a run is long, and a repetition would add nothing to the report.
        Some((_, Cause::TimeLimit { .. })) if first.scenario.events.is_empty() => {
            return first.into_result();
        }
        Some(_) => {}
    }
    let mut smallest = execute(simulation, first.scenario.clone(), test);
    if smallest.checksum != first.checksum || !smallest.fails_like(&first) {
        return first.into_result().map_err(Failure::not_reproducible);
    }
    for index in (0..first.scenario.events.len()).rev() {
        let mut scenario = smallest.scenario.clone();
        scenario.events.remove(index);
        let candidate = execute(simulation, scenario, test);
        if candidate.fails_like(&first) {
            smallest = candidate;
        }
    }
    if tracing::enabled!(tracing::Level::WARN) && !first.scenario.events.is_empty() {
        // The log then ends with the run that the report describes.
        execute(simulation, smallest.scenario.clone(), test);
    }
    let removed = first.scenario.events.len() - smallest.scenario.events.len();
    smallest.into_result().map_err(|failure| failure.shrunk_by(removed))
}

pub(super) fn execute(simulation: &Simulation, scenario: Scenario, test: &Test<'_>) -> Outcome {
    assert!(
        Handle::try_current().is_err(),
        "a simulation creates its own runtimes; use `#[test]` instead of `#[tokio::test]`"
    );
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.unwrap_or_else(|error| panic!("failed to create a runtime: {error}"));
    let (seed, events) = (scenario.seed, scenario.events.len());
    tracing::info!(seed, events, "simulation run begins");
    let state = runtime.block_on(async {
        let _run = deterministic::run::begin();
        fastrand::seed(scenario.seed);
        State::new(simulation, scenario)
    });
    let state = state.unwrap_or_else(|error| panic!("failed to create the network: {error}"));
    let panics = Capture::start();
    let result = catch_unwind(AssertUnwindSafe(|| runtime.block_on(drive(&state, test, &panics))));
    let entered = runtime.enter();
    let panic = if simulation.allows_panics {
        panics.latest().filter(|_| result.is_err())
    } else {
        panics.first()
    };
    if result.is_err() && panic.is_none() {
        state.fail(Cause::Error("the test panicked".to_owned()));
    }
    let outcome = finish(&state, panic);
    drop(entered);
    // Dropping the tasks runs the application's destructors, whose panics are still captured.
    drop(runtime);
    // In a debug build, closing the database takes as long as a short test.
    let database = state.database.clone();
    drop(state);
    drop(thread::Builder::new().spawn(move || drop(database)));
    outcome
}

/// Runs the test until it ends or the run fails.
async fn drive(state: &Arc<State>, test: &Test<'_>, panics: &Capture) {
    let watchdog = Watchdog::start(state.scenario.seed);
    let panicked = async {
        while state.simulation.allows_panics || panics.first().is_none() {
            sleep(POLL_INTERVAL).await;
            watchdog.beat();
        }
    };
    tokio::select! { biased;
        () = state.failed.cancelled() => {}
        () = panicked => {}
        result = start_and_test(state, test) => {
            result.unwrap_or_else(|cause| state.fail(cause));
        }
    }
}

async fn start_and_test(state: &Arc<State>, test: &Test<'_>) -> Result<(), Cause> {
    state.clock.follow(&(Arc::clone(state) as Arc<dyn Timetable>), None);
    for _ in 0..state.scenario.hosts {
        _ = state.add_host();
    }
    state.start_client().await.map_err(|error| Cause::Client(error.to_string()))?;
    state.schedule_events();
    state.form_cluster().await;
    state.record.lock().began = Some(Instant::now());
    state.schedule_events();
    if state.simulation.has_operator {
        tokio::spawn(Arc::clone(state).restart_stranded_hosts());
    }
    let limit = state.simulation.time_limit;
    tokio::select! { biased;
        result = test(World::new(state, None)) => result.map_err(|error| Cause::from_error(&*error)),
        () = use_up(state, limit) => {
            Err(Cause::TimeLimit { limit, problems: state.problems().await })
        }
    }
}

/// Waits until the test has run for `limit`. A rollout that `settle` completes does not count,
/// because the test has no influence on its length. Nor does a task for which `advance` waits.
async fn use_up(state: &State, mut limit: Duration) {
    while !limit.is_zero() {
        let step = limit.min(Duration::from_secs(1));
        sleep(step).await;
        let is_rolling_out = state.settling.is_cancelled() && !state.events.is_empty();
        let awaits_task = state.advancing.try_lock().is_err() && !state.running_tasks().is_empty();
        if !is_rolling_out && !awaits_task {
            limit -= step;
        }
    }
}

/// Collects the outcome, and drops the nodes and shared values, which may refer to the state.
fn finish(state: &State, panic: Option<Cause>) -> Outcome {
    let checksum = state.network.trace_checksum();
    let horizon = state.close_horizon();
    let time = state.elapsed();
    let record = std::mem::take(&mut *state.record.lock());
    // A panic comes first, because other failures are likely to be its consequences.
    let failure = panic.map(|panic| (time, panic)).or(record.failure);
    for host in state.hosts_and_outsiders() {
        state.remove_host(host);
    }
    let client = state.deployment.lock().client.take();
    let shared = std::mem::take(&mut *state.shared.lock());
    drop((client, shared));
    let scenario = state.scenario.clone();
    Outcome { scenario, horizon, timeline: record.timeline, failure, checksum }
}

impl Outcome {
    pub(super) fn into_result(self) -> Result<(), Failure> {
        let Some((time, cause)) = self.failure else { return Ok(()) };
        Err(Failure::new(self.scenario, self.timeline, time, cause))
    }

    fn fails_like(&self, other: &Self) -> bool {
        let causes = self.failure.as_ref().zip(other.failure.as_ref());
        causes.is_some_and(|((_, cause), (_, other))| cause.resembles(other))
    }
}

/// How often a run checks for a panic in a handler or a task, and feeds the watchdog.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
