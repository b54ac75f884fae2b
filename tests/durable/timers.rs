//! Timers of plain actors and entities, in virtual time.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::{Duration, SystemTime};

use tellwire::Settings;
use tellwire::Store;
use tellwire::node::NodeBuilder;
use tellwire::testkit::{Network, SimulatedDatabase};
use tellwire::time::Schedule;
use tokio::time::{Instant, sleep};

use crate::fixtures::WAIT;
use crate::script::Hook::{Activate, Deactivate};
use crate::script::Step::{Error, Forget, Gate, Note, Panic, Push, Sleep, Stop};
use crate::script::{KEY, Rig, SECOND, Scripted, Step, Trace, script};

/// The kinds of actors that can have timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Actor,
    ClosureEntity,
    PersistentEntity,
}

const FORMS: [Form; 3] = [Form::Actor, Form::ClosureEntity, Form::PersistentEntity];

/// Starts an actor whose mailbox holds `capacity` messages. The trace begins once it is ready.
async fn start_with_capacity(form: Form, capacity: usize) -> (Network, Rig) {
    eprintln!("{form:?}");
    let configure = move |_, node: NodeBuilder| {
        let mut settings = Settings::local();
        settings.inbound.mailbox_capacity = capacity;
        node.settings(settings)
    };
    let network = Network::builder(1).seeds([0]).each(configure).start().await.unwrap();
    network.members().all_up(1).await;
    let rig = Rig::new(network.node(0).unwrap(), &Trace::new());
    match form {
        Form::Actor => drop(rig.spawn_actor()),
        Form::ClosureEntity => {
            rig.closure().in_memory().mailbox_capacity(capacity).start().unwrap();
        }
        Form::PersistentEntity => {
            rig.persist(rig.typed(), &Store::in_memory())
                .mailbox_capacity(capacity)
                .start()
                .unwrap();
        }
    }
    rig.ask(&[]).await.unwrap();
    rig.trace.restart_clock();
    (network, rig)
}

async fn start(form: Form) -> (Network, Rig) {
    start_with_capacity(form, 1_024).await
}

fn after(seconds: u32) -> Schedule {
    Schedule::after(seconds * SECOND)
}

fn every(seconds: u32) -> Schedule {
    Schedule::every(seconds * SECOND)
}

fn cancel(rig: &Rig, name: &'static str) -> Step {
    rig.step(move |cx| cx.cancel_timer(name))
}

#[tokio::test(start_paused = true)]
async fn timers_fire_on_schedule() {
    for form in FORMS {
        let (network, rig) = start(form).await;
        // Five seconds before 01:00 in Berlin. The network's clocks start close to this time.
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_767_225_595);
        network.clock(0).unwrap().set(now);
        let cron = |expression| Schedule::cron(expression, "Europe/Berlin").unwrap();
        let cases: [(&str, Schedule, &[u64]); 8] = [
            ("after", after(3), &[3]),
            ("every", every(4), &[4, 8, 12]),
            ("at", Schedule::at(now + 7 * SECOND), &[7]),
            ("past", Schedule::at(SystemTime::UNIX_EPOCH), &[0]),
            ("daily", cron("0 1 * * *"), &[5]),
            ("seconds", cron("*/4 * * * * *"), &[1, 5, 9]),
            ("never", Schedule::after(Duration::MAX), &[]),
            ("never again", Schedule::every(Duration::MAX), &[]),
        ];
        for (note, (name, schedule, _)) in (0..).zip(&cases) {
            rig.ask(&[rig.timer(name, schedule.clone(), &[Note(note)])]).await.unwrap();
        }
        rig.trace.run_through(12).await;
        for (note, (name, _, expected)) in (0..).zip(cases) {
            assert_eq!(rig.trace.seconds_of(note), expected, "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cron_timer_does_not_repeat_an_occurrence_when_the_clock_steps_back() {
    let (network, rig) = start(Form::Actor).await;
    let clock = network.clock(0).unwrap();
    clock.set(SystemTime::UNIX_EPOCH + Duration::from_secs(1_767_225_600));
    let schedule = Schedule::cron("*/10 * * * * *", "UTC").unwrap();
    rig.ask(&[rig.timer("t", schedule, &[Note(1)])]).await.unwrap();
    clock.step_back(3 * SECOND);
    rig.trace.run_through(25).await;
    // The clock shows the second occurrence after 23 s. It shows the first after 13 s.
    let seconds = rig.trace.seconds_of(1);
    assert!(matches!(seconds[..], [10..=13, 23]), "{seconds:?}");
}

/// Guarantee: reminder-cancellation.
#[tokio::test(start_paused = true)]
async fn due_timer_is_not_handled_after_it_is_cancelled_or_replaced() {
    for form in FORMS {
        let (_network, rig) = start(form).await;
        let timers = [
            rig.timer("cancelled", every(1), &[Note(1)]),
            rig.timer("replaced", after(1), &[Note(2)]),
            rig.timer("earlier", after(1), &[Note(3), cancel(&rig, "later")]),
            rig.timer("later", after(2), &[Note(4)]),
            rig.timer("itself", every(1), &[Note(5), cancel(&rig, "itself")]),
        ];
        rig.ask(&timers).await.unwrap();
        let replace = rig.timer("replaced", after(2), &[Note(6)]);
        rig.ask(&[Sleep(3 * SECOND), cancel(&rig, "cancelled"), replace]).await.unwrap();
        rig.trace.run_through(8).await;
        assert_eq!((rig.trace.notes(), rig.trace.seconds_of(6)), (vec![3, 5, 6], vec![5]));
    }
}

#[tokio::test(start_paused = true)]
async fn late_ticks_are_coalesced_and_keep_their_phase() {
    for form in FORMS {
        let (_network, rig) = start(form).await;
        rig.ask(&[rig.timer("t", every(2), &[Note(1)])]).await.unwrap();
        rig.ask(&[Sleep(7 * SECOND)]).await.unwrap();
        rig.trace.run_through(10).await;
        assert_eq!(rig.trace.seconds_of(1), [7, 8, 10]);
    }
}

#[tokio::test(start_paused = true)]
async fn timer_that_comes_due_while_the_mailbox_is_full_is_not_lost() {
    for form in FORMS {
        let (_network, rig) = start_with_capacity(form, 8).await;
        rig.ask(&[rig.timer("t", after(1), &[Note(1)])]).await.unwrap();
        rig.start_ask(&[Gate]);
        sleep(SECOND / 2).await;
        for _ in 0..50 {
            rig.start_ask(&[Note(2)]);
        }
        sleep(SECOND).await;
        rig.trace.open_gate();
        rig.trace.run_through(3).await;
        assert_eq!(rig.trace.seconds_of(1), [1]);
        assert!(rig.trace.seconds_of(2).len() >= 8);
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_of_slow_messages_does_not_starve_a_timer() {
    for form in FORMS {
        let (_network, rig) = start(form).await;
        rig.ask(&[rig.timer("t", after(1), &[Note(1)])]).await.unwrap();
        for _ in 0..1_000 {
            rig.start_ask(&[Sleep(SECOND / 100)]);
        }
        rig.trace.wait_for(1).await;
        let seconds = rig.trace.seconds_of(1);
        assert_eq!(seconds, [1], "the backlog lasts 10 s");
    }
}

#[tokio::test(start_paused = true)]
async fn timers_that_are_always_due_do_not_starve_the_mailbox() {
    for form in FORMS {
        let (_network, rig) = start(form).await;
        let slow = |name, note| rig.timer(name, every(1), &[Note(note), Sleep(2 * SECOND)]);
        rig.ask(&[slow("one", 1), slow("other", 2)]).await.unwrap();
        for _ in 0..3 {
            sleep(3 * SECOND).await;
            let asked_at = Instant::now();
            rig.ask(&[]).await.unwrap();
            // The ask waits only for the running tick.
            assert!(asked_at.elapsed() <= 2 * SECOND, "{:?}", asked_at.elapsed());
        }
        assert_eq!(rig.trace.notes()[..4], [1, 2, 1, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn timers_do_not_delay_shutdown() {
    for form in FORMS {
        let (_network, rig) = start(form).await;
        let busy = rig.timer("busy", Schedule::every(SECOND / 100), &[Note(1), Sleep(SECOND / 10)]);
        rig.ask(&[busy, rig.timer("distant", after(30), &[Note(2)])]).await.unwrap();
        rig.trace.wait_for(1).await;
        let started_at = Instant::now();
        assert!(rig.node.shutdown(WAIT).await.is_clean());
        assert!(started_at.elapsed() < 3 * SECOND, "{:?}", started_at.elapsed());
        let notes = rig.trace.notes();
        rig.trace.run_through(40).await;
        assert_eq!(rig.trace.notes(), notes);
    }
}

#[tokio::test(start_paused = true)]
async fn timers_last_as_long_as_the_state() {
    for form in FORMS {
        for end in [Stop, Panic, Forget] {
            let is_forgotten = matches!(end, Forget);
            if is_forgotten && form == Form::Actor {
                continue;
            }
            let (_network, rig) = start(form).await;
            rig.ask(&[rig.timer("t", after(1), &[Note(1)])]).await.unwrap();
            drop(rig.ask(std::slice::from_ref(&end)).await);
            rig.trace.run_through(2).await;
            let survives = match form {
                Form::Actor => false,
                Form::ClosureEntity => matches!(end, Panic),
                Form::PersistentEntity => !is_forgotten,
            };
            assert_eq!(rig.trace.notes().len(), usize::from(survives), "{end:?}");
        }
    }
}

/// Guarantee: timer-handoff.
#[tokio::test(start_paused = true)]
async fn timers_move_with_their_entity_and_keep_their_due_times() {
    for store in [None, Some(Store::in_memory())] {
        let (network, [old, new]) = Rig::cluster().await;
        // Delays and periods do not depend on the wall clock of either node.
        network.clock(1).unwrap().step_ahead(30 * SECOND);
        let host = |rig: &Rig| match &store {
            Some(store) => rig.persist(rig.typed(), store).start().unwrap(),
            None => rig.typed().in_memory().start().unwrap(),
        };
        let leaving = host(&old);
        old.ask(&[]).await.unwrap();
        let arriving = host(&new);
        old.trace.restart_clock();
        let timers = [
            old.timer("once", after(7), &[Note(1), Push(1)]),
            old.timer("repeated", every(2), &[Note(2)]),
            old.timer("cancelled", after(9), &[Note(3)]),
        ];
        old.ask(&timers).await.unwrap();
        old.trace.run_through(2).await;
        leaving.stop(WAIT).await;
        old.trace.run_through(8).await;
        assert_eq!((arriving.local_count(), old.trace.seconds_of(1)), (1, vec![7]));
        assert_eq!(old.trace.seconds_of(2), [2, 4, 6, 8]);
        assert_eq!(old.ask(&[cancel(&old, "cancelled")]).await, Ok(vec![1]));
        old.trace.run_through(10).await;
        assert_eq!(old.trace.seconds_of(3), [0; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn timer_wakes_passivated_entity_and_ticks_count_as_activity() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.persist(rig.typed(), &Store::in_memory()).idle_after(2 * SECOND).start().unwrap();
    rig.ask(&[]).await.unwrap();
    rig.trace.restart_clock();
    let keep_active = rig.timer("repeated", every(1), &[]);
    rig.ask(&[Push(1), rig.timer("once", after(6), &[Note(1), keep_active])]).await.unwrap();
    rig.trace.run_through(5).await;
    assert_eq!(rig.trace.take_hooks(), [Activate(vec![]), Deactivate(vec![1])]);
    rig.trace.run_through(15).await;
    assert_eq!(rig.trace.take_hooks(), [Activate(vec![1])]);
    assert_eq!(rig.trace.seconds_of(1), [6]);
}

#[tokio::test(start_paused = true)]
async fn timer_of_entity_without_store_ends_with_passivation() {
    let (_network, [rig]) = Rig::cluster().await;
    let entities = rig.closure().in_memory().idle_after(2 * SECOND).start().unwrap();
    rig.ask(&[rig.timer("t", after(6), &[Note(1)])]).await.unwrap();
    sleep(7 * SECOND).await;
    assert_eq!((rig.trace.notes(), entities.local_count()), (vec![], 0));
}

#[tokio::test(start_paused = true)]
async fn timer_changes_are_discarded_by_error_panic_and_failed_commit() {
    for failure in [Some(Error), Some(Panic), None] {
        let (_network, [rig]) = Rig::cluster().await;
        let connection = SimulatedDatabase::new().connect();
        rig.persist(rig.typed(), &connection.store()).start().unwrap();
        let cancelled = rig.timer("cancelled", after(40), &[Note(1)]);
        rig.ask(&[cancelled, rig.timer("replaced", after(41), &[Note(2)])]).await.unwrap();
        let mut steps = vec![
            Push(1),
            cancel(&rig, "cancelled"),
            rig.timer("replaced", after(1), &[Note(3)]),
            rig.timer("started", after(1), &[Note(4)]),
        ];
        match failure {
            Some(failure) => steps.push(failure),
            None => connection.cut(),
        }
        rig.ask(&steps).await.unwrap_err();
        connection.restore();
        rig.trace.wait_for(2).await;
        assert_eq!(rig.trace.notes(), [1, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn due_timer_is_not_handled_while_its_cancellation_is_being_committed() {
    let (_network, [rig]) = Rig::cluster().await;
    let store = SimulatedDatabase::new().latency(SECOND).connect().store();
    rig.persist(rig.typed(), &store).start().unwrap();
    rig.ask(&[rig.timer("t", after(1), &[Note(1)])]).await.unwrap();
    let entity = rig.node.entity_of::<Scripted>(KEY);
    entity.tell(&script(&[Push(1), cancel(&rig, "t")])).unwrap();
    entity.tell(&script(&[Sleep(SECOND * 3 / 2), Note(2)])).unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(rig.trace.notes(), [2]);
}

#[tokio::test(start_paused = true)]
async fn timer_of_passivated_entity_waits_for_the_store() {
    let (_network, [rig]) = Rig::cluster().await;
    let connection = SimulatedDatabase::new().connect();
    rig.persist(rig.typed(), &connection.store()).idle_after(SECOND).start().unwrap();
    rig.ask(&[rig.timer("t", after(10), &[Note(1)])]).await.unwrap();
    connection.cut();
    sleep(100 * SECOND).await;
    connection.restore();
    sleep(30 * SECOND).await;
    assert_eq!((rig.trace.notes(), rig.node.stats().dead_letters_total()), (vec![1], 0));
}

#[tokio::test(start_paused = true)]
async fn tick_whose_commit_fails_becomes_a_dead_letter() {
    let (_network, [rig]) = Rig::cluster().await;
    let connection = SimulatedDatabase::new().connect();
    rig.persist(rig.typed(), &connection.store()).start().unwrap();
    rig.ask(&[rig.timer("t", after(10), &[Note(1), Push(1)])]).await.unwrap();
    connection.cut();
    sleep(100 * SECOND).await;
    assert_eq!((rig.trace.notes(), rig.node.stats().dead_letters_total()), (vec![1], 1));
}
