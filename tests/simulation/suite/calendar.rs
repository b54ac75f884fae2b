//! Runs work that spans days under long outages and clock steps: stored replies that expire, a
//! daily schedule, and a task that exceeds its `turn_timeout`.
//!
//! The test checks that a clock step deletes no stored reply, that replies expire, that the
//! schedule skips no day, and that the task gets an outcome.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{PersistentEntity, Task};
use tellwire::node::Context;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Faults, Simulation, World};
use tellwire::time::Schedule;
use tellwire::{BoxError, Node, Store};
use tokio::time::sleep;

use super::workload::WAIT;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Command {
    Get,
    Charge,
    Exported,
    Bill,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
struct Usage {
    charges: u64,
    exports: u64,
    billed_days: Vec<SystemTime>,
}

tellwire::remote_messages! {
    table CALENDAR, codec = Bincode;
    "suite.v1.MeterCommand" => Command { schema = 1 },
    "suite.v1.Usage" => Usage { schema = 1 },
}

struct Meter;

/// A task whose first attempt never ends.
struct Export;

#[test]
fn replies_and_schedules_follow_the_calendar() {
    // Nobody can notice a step that begins or ends during an outage, so each has its own runs.
    for faults in [Faults::LONG_OUTAGES, Faults::CLOCK_STEPS] {
        simulation(faults)
            .run(Seeds::from_environment(1).range(), async |world| check(&world).await);
    }
}

/// In this seed, a task starts and fails while the clock of the database is ahead.
#[test]
fn retry_is_pulled_back_when_the_clock_of_the_database_is_corrected() {
    let simulation = simulation(Faults::LONG_OUTAGES | Faults::CLOCK_STEPS);
    if let Some(failure) = simulation.failures([3], async |world| check(&world).await).next() {
        panic!("{failure}");
    }
}

fn simulation(faults: Faults) -> Simulation {
    let simulation = Simulation::new(1, start).hosts(1..=3).faults(faults | Faults::RESTARTS);
    simulation.without_operator().time_limit(Duration::from_secs(3_600))
}

async fn check(world: &World) -> Result<(), BoxError> {
    for id in 0..CHARGES {
        charge(world, id).await;
        sleep(Duration::from_secs(4)).await;
    }
    // A host adopts a step of its clock after a minute, and then looks for expired replies.
    world.endure(Duration::from_secs(150)).await;
    world.settle().await;
    let has_aged = world.scenario().faults().contains(Faults::LONG_OUTAGES);
    let charges = charge(world, 0).await;
    assert!(charges == 1 || has_aged, "Expiry: a step of the clock has deleted a stored reply");

    // After a step, replies are kept for one more period.
    world.advance(5 * KEEP_REPLIES).await;
    sleep(Duration::from_secs(1)).await;
    assert!(charge(world, 1).await > CHARGES, "Expiry: a stored reply has not expired");

    world.settle().await;
    let usage = world.client().entity_of::<Meter>(KEY).ask(&Command::Get, WAIT).await?;
    assert_eq!(usage.exports, usage.charges, "Progress: a task that timed out has no outcome");
    let days = &usage.billed_days;
    let is_daily = days.windows(2).all(|pair| pair[0] + DAY == pair[1]);
    let is_current = days.last().is_some_and(|last| *last + DAY >= world.now());
    assert!(is_daily && is_current, "NeverSkipped: the billed days are {days:?}");
    Ok(())
}

/// Charges once per ID, and returns the number of charges at that time.
async fn charge(world: &World, id: u64) -> u64 {
    let meter = world.client().entity_of::<Meter>(KEY);
    loop {
        if let Ok(usage) = meter.ask_once(&id.to_string(), &Command::Charge, WAIT).await {
            return usage.charges;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

fn start(node: &Node, store: &Store, _: &World) -> Result<(), BoxError> {
    let meters =
        node.entities_of(|_| Meter).shards(16).persist_in(store).keep_replies(KEEP_REPLIES);
    meters.schedule(KEY, Schedule::every(DAY), &Command::Bill).start()?;
    node.tasks_of(Export)
        .shards(16)
        .persist_in(store)
        .turn_timeout(Duration::from_secs(5))
        .start()?;
    Ok(())
}

impl PersistentEntity for Meter {
    const KIND: &'static str = "meter";
    type State = Usage;
    type Message = Command;
    type Reply = Usage;
    type Error = BoxError;

    async fn handle(
        &mut self,
        usage: &mut Usage,
        command: Command,
        cx: &mut Context,
    ) -> Result<Usage, BoxError> {
        match command {
            Command::Get => {}
            Command::Charge => {
                usage.charges += 1;
                cx.start_task::<Export>(&(), &Command::Exported)?;
            }
            Command::Exported => usage.exports += 1,
            Command::Bill => {
                let stored = cx.stored().unwrap();
                usage
                    .billed_days
                    .extend(Schedule::every(DAY).occurrences(stored.scheduled, stored.missed));
            }
        }
        Ok(usage.clone())
    }
}

impl Task for Export {
    const KIND: &'static str = "export";
    type Input = ();
    type Output = ();
    type Error = BoxError;

    async fn run(&self, (): (), _: u128, cx: &mut Context) -> Result<(), BoxError> {
        if cx.stored().unwrap().attempt == 1 {
            std::future::pending::<()>().await;
        }
        Ok(())
    }
}

const KEY: &str = "ada";
const CHARGES: u64 = 10;
const DAY: Duration = Duration::from_secs(86_400);
const KEEP_REPLIES: Duration = DAY;
