//! The order in which an entity attempts its stored messages, and fairness between entities.

use std::time::Duration;

use tellwire::Store;
use tellwire::time::Schedule;
use tokio::time::sleep;

use crate::deployments::Deployment;
use crate::fixtures::Backend;
use crate::recorder::{HOUR, Options, Signal, When, committed, post, remind, signals, stage};
use crate::script::Step::{Error, Gate, Note, Sleep};
use crate::script::{KEY, Rig, SECOND};

/// Guarantee: stored-message-order.
#[tokio::test]
async fn backlog_is_attempted_in_the_order_of_its_times() {
    const POSTS: u64 = 100;
    for backend in Backend::all() {
        let options = Options { max_in_flight: 1, ..Options::default() };
        let app = Deployment::start(backend, options).await;
        // The only delivery place is taken, so the backlog waits for the restart.
        stage(&app.node, "blocker", [post("blocker", Signal::Wait)]).await;
        crate::fixtures::eventually(async || app.observer.attempts("blocker").pop()).await;
        let deadline = remind("deadline", When::After(HOUR), Signal::Note(POSTS + 1));
        stage(&app.node, "order", [deadline, remind("early", When::At(1), Signal::Note(0))]).await;
        stage(&app.node, "payer", (1..=POSTS).map(|n| post("order", Signal::Note(n)))).await;
        let observer = std::sync::Arc::clone(&app.observer);
        let release = async {
            sleep(Duration::from_millis(200)).await;
            observer.gate.close();
        };
        let (app, ()) = tokio::join!(app.restart_after(2 * HOUR), release);
        let handled = signals(&committed(&app.node, "order", 102).await);
        assert_eq!(handled, Vec::from_iter((0..=POSTS + 1).map(Signal::Note)));
    }
}

/// Guarantee: stored-message-order.
#[tokio::test(start_paused = true)]
async fn slow_retries_do_not_starve_a_new_post() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.persist(rig.typed(), &Store::in_memory()).start().unwrap();
    let failing = rig.post(KEY, &[Sleep(5 * SECOND), Error]);
    rig.run_in("sender", &vec![failing; 5]).await;
    sleep(100 * SECOND).await;
    rig.trace.restart_clock();
    rig.run_in("sender", &[rig.post(KEY, &[Note(1)])]).await;
    rig.trace.run_through(30).await;
    assert_eq!(rig.trace.notes(), [1], "the post waits for at most one retry of each message");
}

#[tokio::test(start_paused = true)]
async fn entities_in_slow_turns_do_not_delay_an_idle_entity() {
    let (_network, [mut rig]) = Rig::cluster().await;
    rig.persist(rig.typed(), &Store::in_memory()).max_in_flight(4).start().unwrap();
    let mut asks = Vec::new();
    for number in 0..20 {
        rig.key = format!("busy {number}");
        rig.ask(&[rig.reminder("r", Schedule::after(SECOND), &[Note(2)])]).await.unwrap();
        asks.push(rig.start_ask(&[Gate]));
    }
    rig.trace.restart_clock();
    rig.run_in("idle", &[rig.reminder("r", Schedule::after(3 * SECOND), &[Note(1)])]).await;
    rig.trace.run_through(10).await;
    assert_eq!(rig.trace.seconds_of(1), [3]);
    rig.trace.open_gate();
    rig.trace.run_through(11).await;
    assert_eq!(rig.trace.seconds_of(2), [10; 20]);
}
