//! The limits of tasks, as a provider sees them that knows nothing of shards and rows.
//!
//! The test starts, cancels and erases the limited tasks of three tenants. A fake provider records
//! each step of each attempt, and checks the concurrency and the rate from those records alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tellwire::entity::{EntityId, Limit, Task, TaskId};
use tellwire::prelude::*;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Faults, Simulation, World};
use tokio::time::{Instant, sleep};

/// Guarantee: task-limits.
#[test]
fn limits_hold_through_crashes_and_moves() {
    let groups = [Faults::ORDINARY, Faults::FAILURES, Faults::ALL.without(Faults::OUTSIDERS)];
    for seed in Seeds::from_environment(2).range() {
        let faults = groups[usize::try_from(seed % 3).unwrap()];
        let simulation = Simulation::new(3, start).hosts(1..=4).faults(faults);
        let simulation = simulation.settle_timeout(30 * MINUTE).time_limit(60 * MINUTE);
        let test = async |world: World| {
            let cancelled = work(&world).await;
            world.settle().await;
            check_outcomes(&world, &cancelled).await?;
            check_idle_tenant(&world).await?;
            world.shared::<Provider>().check_limits()
        };
        if let Some(failure) = simulation.failures([seed], test).next() {
            panic!("{failure}");
        }
    }
}

fn start(node: &Node, store: &Store, world: &World) -> Result<(), BoxError> {
    let world = world.clone();
    let calls = node.tasks_of(Calls(world.clone())).shards(16).max_in_flight(20);
    calls.persist_in(store).start()?;
    let senders = node.entities_of(move |_| Sender(world.clone()));
    senders.shards(16).persist_in(store).editable().start()?;
    Ok(())
}

/// Lets several senders of each tenant start and cancel tasks, and erases one sender of each
/// tenant. Returns the tasks for which a cancellation was requested.
async fn work(world: &World) -> BTreeSet<u32> {
    let mut rng = fastrand::Rng::with_seed(world.seed());
    let mut cancelled = BTreeSet::new();
    for round in 0..30 {
        let tenant = TENANTS[round as usize % TENANTS.len()];
        let sender = world.client().entity_of::<Sender>(&format!("{tenant}-{}", rng.u8(..3)));
        // The attempts of one tenant are short, so that its rate applies instead of its
        // concurrency.
        let most_steps = if tenant == TENANTS[0] { 2 } else { 100 };
        let call = |number| Call {
            tenant: tenant.to_owned(),
            number,
            steps: rng.u32(..most_steps),
            failures: rng.u32(..8).saturating_sub(5),
        };
        let calls = Vec::from_iter((round * 16..round * 16 + 16).map(call));
        drop(sender.ask(&Command::Start(calls), MINUTE).await);
        sleep(Duration::from_millis(rng.u64(..3_000))).await;
        let number = round * 16 + rng.u32(..16);
        cancelled.insert(number);
        drop(sender.ask(&Command::Cancel(number), MINUTE).await);
    }
    for tenant in TENANTS {
        drop(world.client().entity_of::<Sender>(&format!("{tenant}-0")).erase(MINUTE).await);
    }
    cancelled
}

/// Each task has one outcome, and only a task that its sender has cancelled ends as cancelled.
async fn check_outcomes(world: &World, cancelled: &BTreeSet<u32>) -> Result<(), BoxError> {
    for key in
        TENANTS.iter().flat_map(|tenant| (0..3).map(move |index| format!("{tenant}-{index}")))
    {
        let state =
            world.client().entity_of::<Sender>(&key).read(MINUTE).await?.unwrap_or_default();
        let ended = Vec::from_iter(state.outcomes.iter().map(|(number, _)| *number));
        let is_complete = ended.len() == state.tasks.len()
            && state.tasks.keys().all(|number| ended.contains(number));
        let is_wrong =
            |(number, is_cancelled): &(u32, bool)| *is_cancelled && !cancelled.contains(number);
        if !is_complete || state.outcomes.iter().any(is_wrong) {
            return Err(format!("{key} has wrong outcomes: {state:?}").into());
        }
    }
    Ok(())
}

/// An idle tenant's tasks all start at once, although another tenant has a backlog. Its further
/// tasks start only after the delay that the first tasks have chosen.
async fn check_idle_tenant(world: &World) -> Result<(), BoxError> {
    let start = async |tenant: &str, numbers: std::ops::Range<u32>, steps, failures| {
        let call = |number| Call { tenant: tenant.to_owned(), number, steps, failures };
        let sender = world.client().entity_of::<Sender>(tenant);
        sender.ask(&Command::Start(numbers.map(call).collect()), MINUTE).await
    };
    sleep(10 * SECOND).await;
    start("greedy", 1_000..1_040, 120, 0).await?;
    start("idle", BACKING_OFF, 0, 1).await?;
    sleep(10 * SECOND).await;
    start("idle", 3_000..3_008, 50, 0).await?;
    sleep(SECOND).await;
    let provider = world.shared::<Provider>();
    let begun = || provider.attempts.lock().iter().filter(|it| it.number >= 2_000).count();
    let paused = begun();
    sleep(30 * SECOND).await;
    match (paused, begun()) {
        (8, 24) => Ok(()),
        counts => Err(format!("{counts:?} attempts have begun during and after the pause").into()),
    }
}

#[derive(Default)]
struct Provider {
    attempts: Mutex<Vec<Attempt>>,
    /// The time at which each task's outcome first reached a handler.
    ended: Mutex<BTreeMap<u32, Instant>>,
}

/// An attempt lasts from its first step to its latest step.
struct Attempt {
    tenant: String,
    number: u32,
    began: Instant,
    stepped: Instant,
}

impl Provider {
    fn check_limits(&self) -> Result<(), BoxError> {
        let attempts = self.attempts.lock();
        for Attempt { tenant, number, began, stepped } in attempts.iter() {
            let others = || attempts.iter().filter(|other| other.tenant == *tenant);
            let running =
                others().filter(|other| (other.began..other.stepped).contains(began)).count();
            let starts =
                others().filter(|other| (*began..*began + MINUTE).contains(&other.began)).count();
            if running > 8 || starts > 108 {
                return Err(format!("{tenant}: {running} attempts, and {starts} starts").into());
            } else if self.ended.lock().get(number).is_some_and(|ended| stepped > ended) {
                return Err(format!("task {number} has run after its outcome").into());
            }
        }
        Ok(())
    }
}

#[derive(Debug, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "limits.v1.Call")]
struct Call {
    tenant: String,
    number: u32,
    /// The duration of each attempt, in tenths of a second.
    steps: u32,
    failures: u32,
}

struct Calls(World);

impl Task for Calls {
    const KIND: &'static str = "call";
    type Input = Call;
    type Output = ();
    type Error = &'static str;

    fn limit(call: &Call, _: &EntityId) -> Option<Limit> {
        Some(Limit::per(&call.tenant).concurrency(8).rate(100, MINUTE))
    }

    async fn run(&self, call: Call, _: u128, cx: &mut Context) -> Result<(), &'static str> {
        let Call { tenant, number, steps, failures } = call;
        let provider = self.0.shared::<Provider>();
        let began = Instant::now();
        let index = provider.attempts.lock().len();
        provider.attempts.lock().push(Attempt { tenant, number, began, stepped: began });
        for _ in 0..steps {
            sleep(SECOND / 10).await;
            provider.attempts.lock()[index].stepped = Instant::now();
        }
        if BACKING_OFF.contains(&number) {
            // All these tasks begin before the first of them pauses the key.
            sleep(SECOND).await;
            cx.retry_after(20 * SECOND);
        }
        if cx.stored().unwrap().attempt > failures { Ok(()) } else { Err("the provider is busy") }
    }
}

#[derive(Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "limits.v1.Command")]
enum Command {
    Start(Vec<Call>),
    Cancel(u32),
    Ended(u32),
}

#[derive(Debug, Default, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "limits.v1.Started")]
struct Started {
    tasks: BTreeMap<u32, TaskId>,
    /// The number of each task that has ended, and whether it was cancelled.
    outcomes: Vec<(u32, bool)>,
}

struct Sender(World);

impl PersistentEntity for Sender {
    const KIND: &'static str = "sender";
    type State = Started;
    type Message = Command;
    type Reply = ();
    type Error = BoxError;

    async fn handle(
        &mut self,
        state: &mut Started,
        command: Command,
        cx: &mut Context,
    ) -> Result<(), BoxError> {
        match command {
            Command::Start(calls) => {
                for call in calls {
                    let task = cx.start_task::<Calls>(&call, &Command::Ended(call.number))?;
                    state.tasks.insert(call.number, task);
                }
            }
            Command::Cancel(number) => {
                if let Some(task) = state.tasks.get(&number) {
                    cx.cancel_task(task.clone())?;
                }
            }
            Command::Ended(number) => {
                self.0.shared::<Provider>().ended.lock().entry(number).or_insert(Instant::now());
                let is_cancelled = cx.outcome::<()>()?.is_err_and(|gave_up| gave_up.is_cancelled);
                state.outcomes.push((number, is_cancelled));
            }
        }
        Ok(())
    }
}

const TENANTS: [&str; 3] = ["quick", "slow", "a/b"];
/// The tasks that name a long delay for their retries.
const BACKING_OFF: std::ops::Range<u32> = 2_000..2_008;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
