//! What `advance` and `settle` wait for, and what they skip.

use std::time::{Duration, SystemTime};

use tellwire::entity::{Task, TaskId};
use tellwire::journal::Retention;
use tellwire::node::Context;
use tellwire::testkit::simulation::FailureKind;
use tellwire::testkit::{Faults, Simulation, TestClock, World};
use tellwire::time::Schedule;
use tellwire::{BoxError, Node, Store};
use tokio::time::sleep;

use crate::shop::{DAY, WAIT};

/// A task that sleeps for its input, in seconds.
struct Call;

impl Task for Call {
    const KIND: &'static str = "call";
    type Input = u64;
    type Output = ();
    type Error = BoxError;

    async fn run(&self, seconds: u64, _: u128, _: &mut Context) -> Result<(), BoxError> {
        sleep(Duration::from_secs(seconds)).await;
        Ok(())
    }
}

/// Starts a call of the given number of seconds, and cancels it after an hour. The state is the ID
/// of the call, and then the command that has ended it.
async fn case(state: &mut String, command: String, cx: &mut Context) -> Result<(), BoxError> {
    match (&*command, TaskId::parse(state)) {
        ("get", _) => cx.reply(state)?,
        ("deadline", Some(call)) => {
            cx.cancel_task(call)?;
            *state = command;
        }
        ("outcome", Some(_)) => *state = command,
        ("deadline" | "outcome", None) => {}
        (seconds, _) => {
            *state = cx.start_task::<Call>(&seconds.parse()?, &"outcome".to_owned())?.to_string();
            cx.set_reminder("deadline", Schedule::after(HOUR), &"deadline".to_owned())?;
            cx.reply(state)?;
        }
    }
    Ok(())
}

fn start(node: &Node, store: &Store) -> Result<(), BoxError> {
    let add = async |total: &mut u64, amount: u64, cx: &mut Context| {
        *total += amount * cx.stored().map_or(1, |stored| 1 + stored.missed);
        cx.reply(total).ok();
    };
    let meters = node.entities_with("meter", 0_u64, add).shards(16).persist_in(store);
    meters.schedule("days", Schedule::every(DAY), &1_u64).start()?;
    node.entities_with("case", String::new(), case).shards(16).persist_in(store).start()?;
    Ok(())
}

fn simulation(hosts: usize) -> Simulation {
    let simulation = Simulation::new(hosts, |node, store, _| {
        node.tasks_of(Call).shards(16).persist_in(store).max_in_flight(2).start()?;
        start(node, store)
    });
    simulation.faults(Faults::NONE)
}

fn passes(hosts: usize, test: impl AsyncFn(World) -> Result<(), BoxError>) {
    if let Some(failure) = simulation(hosts).failures([0], test).next() {
        panic!("{failure}");
    }
}

async fn ask(node: &Node, command: &str) -> Result<String, BoxError> {
    Ok(node.entity("case", "1").ask(&command.to_owned(), WAIT).await?)
}

#[test]
fn advance_expires_stored_replies_at_their_time() {
    passes(2, async |world| {
        let meter = world.client().entity("meter", "ada");
        for (time, total) in [(Duration::ZERO, 1), (23 * HOUR, 1), (2 * HOUR, 2)] {
            world.advance(time).await;
            assert_eq!(meter.ask_once::<u64, u64>("event", &1, WAIT).await?, total);
        }
        Ok(())
    });
}

#[test]
fn first_skip_after_the_start_expires_stored_replies() {
    let simulation = Simulation::new(1, crate::shop::start_shop).faults(Faults::NONE);
    simulation.run(0..1, async |world| {
        let counter = world.client().entity_of::<crate::shop::Counter>("visits");
        counter.ask_once("event", &1, WAIT).await?;
        world.advance(31 * DAY).await;
        assert_eq!(counter.ask_once("event", &1, WAIT).await?, 2);
        Ok(())
    });
}

#[test]
fn advance_applies_the_retention_of_journals() {
    passes(1, async |world| {
        let journal = world.node(1).unwrap().journal::<u64>("numbers", world.store())?;
        journal.set_retention(Retention::For(DAY)).await?;
        journal.append(&1).await?;
        journal.append(&2).await?;
        world.advance(2 * DAY).await;
        // A journal keeps its last record.
        let first = journal.records(1).next().await?;
        assert_eq!(first.map(|record| record.message), Some(2));
        Ok(())
    });
}

#[test]
fn advance_waits_for_a_slow_task_and_skips_past_a_hanging_task() {
    for (seconds, end) in [("280", "outcome"), ("999999999", "deadline")] {
        passes(2, async |world| {
            ask(world.client(), seconds).await?;
            world.advance(2 * HOUR).await;
            assert_eq!(ask(world.client(), "get").await?, end);
            world.settle().await;
            Ok(())
        });
    }
}

#[test]
fn advance_reaches_deadlines_in_steps_while_more_tasks_hang_than_can_run() {
    passes(1, async |world| {
        let cases = ["1", "2", "3"].map(|key| world.client().entity("case", key));
        for case in &cases {
            case.ask::<String, String>(&"999999999".to_owned(), WAIT).await?;
        }
        for _ in 0..7 {
            world.advance(HOUR / 6).await;
        }
        for case in &cases {
            assert_eq!(case.ask::<String, String>(&"get".to_owned(), WAIT).await?, "deadline");
        }
        Ok(())
    });
}

#[test]
fn settle_takes_no_time_if_nothing_is_under_way() {
    passes(3, async |world| {
        world.node(1).unwrap().entity("meter", "ada").ask::<u64, u64>(&1, WAIT).await?;
        let began = world.now();
        world.settle().await;
        assert!(
            world.now() < began + Duration::from_secs(2),
            "{:?}",
            world.now().duration_since(began)
        );
        Ok(())
    });
}

#[test]
fn advance_spans_an_outage_that_the_test_has_caused() {
    passes(2, async |world| {
        world.crash(1);
        world.crash(2);
        world.advance(30 * DAY).await;
        world.settle().await;
        assert_eq!(world.client().entity("meter", "days").ask::<u64, u64>(&0, WAIT).await?, 30);
        Ok(())
    });
}

#[tokio::test]
async fn test_clock_reports_a_task_that_no_node_hosts() -> Result<(), BoxError> {
    let clock = TestClock::new(SystemTime::UNIX_EPOCH + 20_000 * DAY);
    let builder =
        Node::builder("Test").listen("tcp://127.0.0.1:0").single_node().wall_clock(&clock);
    let node = builder.start().await?;
    start(&node, &Store::in_memory())?;
    clock.advance(HOUR).await?;
    ask(&node, "1").await?;
    let error = clock.advance(HOUR / 2).await.unwrap_err();
    assert!(error.to_string().contains("`call`"), "{error}");
    Ok(())
}

#[test]
fn settle_waits_for_tells() {
    let simulation = Simulation::new(2, |node, _, world| {
        let handle = async |world: &mut World, _: u64, _: &mut Context| {
            sleep(Duration::from_secs(2)).await;
            *world.shared::<std::sync::Mutex<u64>>().lock().unwrap() += 1;
        };
        node.spawn_with("/user/slow", world.clone(), handle)?;
        Ok(())
    });
    simulation.faults(Faults::SLOW_NETWORK).run(0..2, async |world| {
        let slow = world.client().resolve(world.node(2).unwrap().path("/user/slow")?)?;
        for number in 0..5_u64 {
            slow.tell(&number)?;
        }
        world.settle().await;
        assert_eq!(*world.shared::<std::sync::Mutex<u64>>().lock().unwrap(), 5);
        Ok(())
    });
}

#[test]
fn report_names_the_task_that_a_crash_has_interrupted() {
    let simulation = simulation(1);
    let mut failures = simulation.failures([0], async |world| {
        ask(world.client(), "100").await?;
        sleep(Duration::from_secs(1)).await;
        world.crash(1);
        Err("planned".into())
    });
    let failure = failures.next().unwrap();
    assert_eq!(failure.kind(), FailureKind::Error);
    assert!(failure.to_string().contains("interrupts the task `call/"), "{failure}");
}

const HOUR: Duration = Duration::from_secs(3_600);
