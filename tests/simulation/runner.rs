//! The runner, as a user sees it.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use tellwire::Store;
use tellwire::node::Context;
use tellwire::testkit::simulation::{Failure, FailureKind};
use tellwire::testkit::{Faults, Simulation, TestClock, World};
use tellwire::time::Schedule;
use tellwire::{BoxError, Node};
use tokio::time::{Instant, sleep};

use crate::shop::{Counter, DAY, Order, Provider, WAIT, pay_orders, start_shop};

fn calm(hosts: usize) -> Simulation {
    Simulation::new(hosts, start_shop).faults(Faults::NONE)
}

fn passes(simulation: &Simulation, test: impl AsyncFn(World) -> Result<(), BoxError>) {
    if let Some(failure) = simulation.failures([0], test).next() {
        panic!("{failure}");
    }
}

fn fails(simulation: &Simulation, test: impl AsyncFn(World) -> Result<(), BoxError>) -> Failure {
    let failure = simulation.failures(0..200, test).next().expect("no seed fails");
    eprintln!("{failure}");
    failure
}

async fn charges_each_order_once(world: &World, command: &str) -> Result<(), BoxError> {
    pay_orders(world.client(), command, 20).await;
    world.settle().await;
    assert_eq!(world.shared::<Provider>().charges(), 20);
    Ok(())
}

async fn post(world: &World, command: &str) -> Result<(), BoxError> {
    let order = world.client().entity_of::<Order>("1");
    world.store().transaction().post(&order, &command.to_owned())?.commit().await?;
    Ok(())
}

#[test]
fn correct_program_passes_under_all_faults() {
    let test = async |world| charges_each_order_once(&world, "pay").await;
    Simulation::new(3, start_shop).run(0..5, test);
}

#[test]
fn call_before_the_commit_is_found_shrunk_and_replayed() {
    let simulation = Simulation::new(3, start_shop);
    let test = async |world| charges_each_order_once(&world, "pay before the commit").await;
    let failure = fails(&simulation, test);
    assert_eq!(failure.kind(), FailureKind::Panic);
    let kinds = failure.scenario().faults();
    assert!([Faults::CRASHES, Faults::FAILED_COMMITS].contains(&kinds), "{kinds:?}");
    let report = failure.to_string();
    assert!(report.contains("entity `order/") && report.contains(file!()));
    assert!(report.contains(&format!("TELLWIRE_SEED={}", failure.seed())));

    let again = simulation.failures([failure.seed()], test).next().unwrap();
    assert_eq!(again.to_string(), report);
    assert!(simulation.replay(failure.scenario(), test).is_err());
    let fixed = async |world| charges_each_order_once(&world, "pay").await;
    simulation.replay(failure.scenario(), fixed).unwrap();
}

#[test]
fn repeated_increment_is_found() {
    let failure = fails(&Simulation::new(3, start_shop), async |world| {
        let counter = world.client().entity_of::<Counter>("visits").repeat_lost_asks();
        for _ in 0..20 {
            drop(counter.ask(&1, WAIT).await);
        }
        world.settle().await;
        let visits = counter.ask(&0, WAIT).await?;
        assert!(visits <= 20, "20 visits were counted as {visits}");
        Ok(())
    });
    assert_eq!((failure.kind(), failure.is_reproducible()), (FailureKind::Panic, true));
}

#[test]
fn deadline_of_30_days_passes_without_simulating_the_idle_time() {
    let test = async |world: World| {
        let order = world.client().entity_of::<Order>("1");
        let ask = async |command: &str| order.ask(&command.to_owned(), WAIT).await;
        assert_eq!(ask("place").await?, "unpaid");
        let began = Instant::now();
        world.advance(30 * DAY - Duration::from_secs(10)).await;
        assert_eq!(ask("get").await?, "unpaid");
        world.advance(Duration::from_secs(10)).await;
        assert_eq!(ask("get").await?, "expired");
        assert!(began.elapsed() < Duration::from_secs(1));
        Ok(())
    };
    for hosts in [1, 3] {
        passes(&calm(hosts), test);
    }
}

/// Starts a daily job whose state is the number of occurrences that were on time.
fn start_daily_job(node: &Node, store: &Store) -> Result<(), BoxError> {
    let count = async |runs: &mut u64, add: u64, cx: &mut Context| {
        let Some(stored) = cx.stored() else { return cx.reply(runs).unwrap() };
        let lateness = cx.now().duration_since(stored.scheduled).unwrap();
        *runs += if stored.missed == 0 && lateness < WAIT { add } else { 0 };
    };
    let jobs = node.entities_with("job", 0_u64, count).shards(16).persist_in(store);
    jobs.schedule("daily", Schedule::every(DAY), &1_u64).start()?;
    Ok(())
}

#[test]
fn advance_stops_at_each_occurrence() {
    let simulation = Simulation::new(2, |node, store, _| start_daily_job(node, store));
    passes(&simulation.faults(Faults::NONE), async |world| {
        world.advance(30 * DAY).await;
        assert_eq!(world.client().entity("job", "daily").ask::<u64, u64>(&0, WAIT).await?, 30);
        Ok(())
    });
}

#[tokio::test]
async fn test_clock_advances_a_node_that_runs_in_real_time() {
    let clock = TestClock::new(SystemTime::now());
    let builder = Node::builder("Jobs").listen("tcp://127.0.0.1:0").wall_clock(&clock);
    let node = builder.start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    start_daily_job(&node, &Store::in_memory()).unwrap();
    clock.advance(3 * DAY + DAY / 2).await.unwrap();
    assert_eq!(node.entity("job", "daily").ask::<u64, u64>(&0, 6 * WAIT).await.unwrap(), 3);
}

#[test]
fn settle_reports_a_parked_message_with_its_error() {
    let failure = fails(&calm(1), async |world| {
        post(&world, "fail").await?;
        world.settle().await;
        Ok(())
    });
    assert_eq!(failure.kind(), FailureKind::Parked);
    assert!(
        ["order/1", "the provider is down"].iter().all(|part| failure.to_string().contains(part))
    );
}

#[test]
fn settle_and_advance_report_a_post_that_no_host_handles() {
    for advances in [false, true] {
        let failure = fails(&calm(1).settle_timeout(WAIT), async |world| {
            let nobody = world.client().entity("misspelled", "1");
            world.store().transaction().post(&nobody, &0_u64)?.commit().await?;
            if advances {
                world.advance(DAY).await
            } else {
                world.settle().await
            }
            Ok(())
        });
        assert_eq!(failure.kind(), FailureKind::Overdue);
        assert!(failure.to_string().contains("misspelled/1"));
    }
}

#[test]
fn panic_in_a_handler_fails_the_run_unless_panics_are_allowed() {
    let test = async |world: World| {
        let order = world.client().entity_of::<Order>("1");
        assert!(order.ask(&"panic".to_owned(), WAIT).await.is_err());
        Ok(())
    };
    assert!(fails(&calm(1), test).to_string().contains("the order is cursed"));
    passes(&calm(1).allow_panics(), test);
    let failure = fails(&calm(1).allow_panics(), async |_| panic!("the test's own panic"));
    assert_eq!(failure.kind(), FailureKind::Panic);
}

#[test]
fn stuck_test_and_failed_start_are_reported() {
    let stuck = fails(&calm(1).time_limit(WAIT), async |_| std::future::pending().await);
    assert_eq!(stuck.kind(), FailureKind::TimeLimit);
    let broken = Simulation::new(1, |_, _, _| Err("no configuration".into()));
    assert_eq!(fails(&broken, async |_| Ok(())).kind(), FailureKind::Start);
}

#[test]
fn crash_of_an_unknown_host_fails_the_run() {
    for host in [0, 2] {
        let failure = fails(&calm(1), async |world| {
            world.crash(host);
            Ok(())
        });
        assert_eq!(failure.kind(), FailureKind::Panic);
    }
}

#[test]
fn stuck_test_names_an_unknown_kind_or_the_last_dead_letter() {
    for (kind, cause) in [("ordr", "`ordr`"), ("order", "dead letter")] {
        let failure = fails(&Simulation::new(1, start_shop).time_limit(WAIT), async |world| {
            let entity = world.client().entity(kind, "1");
            while entity.ask::<bool, String>(&true, WAIT / 5).await.is_err() {
                sleep(WAIT / 10).await;
            }
            Ok(())
        });
        assert_eq!(failure.kind(), FailureKind::TimeLimit);
        assert!(failure.to_string().contains(cause));
    }
}

#[test]
fn settle_reports_a_follower_that_keeps_failing() {
    let start = |node: &Node, store: &Store, _: &World| {
        node.spawn("/user/reader", async |_: u64, _: &mut Context| Err::<(), _>("no disk"))?;
        let reader = node.resolve(node.path("/user/reader")?)?;
        node.journal::<u64>("log", store)?.follow(&reader).start()?;
        Ok(())
    };
    let simulation = Simulation::new(1, start).faults(Faults::NONE).settle_timeout(WAIT);
    let failure = fails(&simulation, async |world| {
        world.client().journal::<u64>("log", world.store())?.append(&0).await?;
        world.settle().await;
        Ok(())
    });
    assert_eq!(failure.kind(), FailureKind::Overdue);
}

#[test]
fn wrong_clock_of_a_starting_host_does_not_shift_its_schedules() {
    let simulation = calm(1).configure(|builder, world| {
        Ok(builder.wall_clock(&TestClock::new(world.now() + 3 * WAIT)))
    });
    passes(&simulation, async |world| {
        let jobs = world.node(1).unwrap().entities_with(
            "other",
            (),
            async |_: &mut (), (): (), _: &mut Context| {},
        );
        let jobs = jobs.shards(16).persist_in(world.store());
        let jobs = jobs.schedule("daily", Schedule::every(DAY), &()).start()?;
        sleep(WAIT).await;
        let due = jobs.pending("daily").await?[0].due.unwrap();
        assert!(due < world.now() + DAY, "the first occurrence follows the host's clock");
        Ok(())
    });
}

#[test]
fn rollout_that_settle_completes_does_not_use_up_the_time_limit() {
    let limit = WAIT * 4 / 5;
    let simulation = Simulation::new(3, start_shop).faults(Faults::DEPLOYS).time_limit(limit);
    passes(&simulation, async |world| {
        let began = Instant::now();
        sleep(WAIT / 10).await;
        world.settle().await;
        assert!(began.elapsed() > limit || world.scenario().faults() == Faults::NONE);
        Ok(())
    });
}

#[test]
fn run_that_depends_on_a_static_is_reported_as_not_reproducible() {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let failure = fails(&calm(1), async |world| {
        world.client().entity_of::<Counter>("1").ask(&RUNS.fetch_add(1, Relaxed), WAIT).await?;
        Err("wrong".into())
    });
    assert!(!failure.is_reproducible());
}

#[test]
fn crash_drops_the_tasks_of_a_host_and_fails_its_handles() {
    let start = |node: &Node, store: &Store, world: &World| {
        let ticks = world.shared::<AtomicU64>();
        world.spawn(async move {
            loop {
                ticks.fetch_add(1, Relaxed);
                sleep(Duration::from_millis(100)).await;
            }
        });
        start_shop(node, store, world)
    };
    passes(&Simulation::new(1, start).faults(Faults::NONE), async |world| {
        let stale = world.node(1).unwrap().entity_of::<Counter>("1");
        assert_eq!(stale.ask(&5, WAIT).await?, 5);
        world.crash(1);
        let ticks = world.shared::<AtomicU64>().load(Relaxed);
        assert!(stale.ask(&1, WAIT).await.is_err() && world.node(1).is_none());
        sleep(WAIT).await;
        assert_eq!(world.shared::<AtomicU64>().load(Relaxed), ticks);
        world.settle().await;
        assert!(world.shared::<AtomicU64>().load(Relaxed) > ticks);
        assert_eq!(world.client().entity_of::<Counter>("1").ask(&0, WAIT).await?, 5);
        Ok(())
    });
}

#[test]
fn upgrade_and_rollback_replace_every_host() {
    type Starts = Mutex<Vec<(usize, u8)>>;
    let version = |version: u8| {
        move |node: &Node, store: &Store, world: &World| {
            assert_eq!(world.is_upgraded(), version == 2);
            world.shared::<Starts>().lock().unwrap().push((world.host().unwrap(), version));
            start_shop(node, store, world)
        }
    };
    let simulation = Simulation::new(2, version(1)).upgrade_to(version(2)).faults(Faults::NONE);
    passes(&simulation, async |world| {
        let counter = world.client().entity_of::<Counter>("1");
        counter.ask(&1, WAIT).await?;
        world.upgrade().await;
        counter.ask(&1, WAIT).await?;
        world.roll_back().await;
        assert_eq!(counter.ask(&1, WAIT).await?, 3);
        let starts = world.shared::<Starts>().lock().unwrap().split_off(2);
        assert_eq!(starts, [(1, 2), (2, 2), (1, 1), (2, 1)]);
        Ok(())
    });
}

#[test]
fn follower_that_each_host_starts_runs_once_and_survives_a_crash() {
    type Seen = Mutex<Vec<u64>>;
    let start = |node: &Node, store: &Store, world: &World| {
        let note = async |world: &mut World, record: u64, _: &mut Context| {
            world.shared::<Seen>().lock().unwrap().push(record);
        };
        node.spawn_with("/user/reader", world.clone(), note)?;
        node.group("readers").join("/user/reader")?;
        node.journal::<u64>("log", store)?.share(&node.group("readers")).start()?;
        Ok(())
    };
    passes(&Simulation::new(3, start).faults(Faults::NONE), async |world| {
        let journal = world.client().journal::<u64>("log", world.store())?;
        let seen = || world.shared::<Seen>().lock().unwrap().clone();
        sleep(3 * WAIT).await;
        journal.append(&0).await?;
        world.settle().await;
        assert_eq!(seen(), [0]);
        for host in world.hosts() {
            world.crash(host);
            journal.append(&(host as u64)).await?;
            sleep(4 * WAIT).await;
            assert!(seen().contains(&(host as u64)));
            world.restart(host).await;
        }
        assert_eq!(BTreeSet::from_iter(seen()).len(), 4);
        Ok(())
    });
}
