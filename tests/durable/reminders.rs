//! Reminders: cancellation, replacement, outages and backlogs.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tellwire::Node;
use tellwire::testkit::SimulatedDatabase;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::deployments::{Deployment, simulated_cluster};
use crate::fixtures::{Backend, eventually};
use crate::recorder::Signal::Note;
use crate::recorder::{
    Effect, HOUR, Observer, Options, Signal, When, YEAR, assert_consecutive, committed, drained,
    host, post, remind, signals, stage,
};

/// Guarantee: reminder-cancellation.
#[tokio::test]
async fn cancelled_or_replaced_reminder_never_reaches_handler() {
    for backend in Backend::all() {
        let app = Deployment::start(backend, Options::default()).await;
        change_reminders_that_were_read_together(&app).await;
        change_reminders_around_due_time(&app.node, &app.observer, 8).await;
        forget_with_due_and_future_reminders(app).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reminder_that_is_changed_during_slow_read_never_reaches_handler() {
    let network = simulated_cluster(1, 0).await;
    let node = network.node(0).unwrap();
    let store = SimulatedDatabase::new().latency(Duration::from_millis(4)).connect().store();
    let observer = Observer::new();
    host(&node, &store, &observer, Options::default());
    change_reminders_around_due_time(&node, &observer, 40).await;
}

async fn change_reminders_that_were_read_together(app: &Deployment) {
    let cancel = Signal::Cancel("cancelled".to_owned());
    let replace = Signal::Replace("replaced".to_owned());
    let overdue = [
        remind("first", When::At(1), cancel.clone()),
        remind("second", When::At(2), replace.clone()),
        remind("cancelled", When::At(3), Note(1)),
        remind("replaced", When::At(4), Note(2)),
        remind("kept", When::At(5), Note(3)),
    ];
    stage(&app.node, "together", overdue).await;
    committed(&app.node, "together", 4).await;
    assert_eq!(signals(&app.observer.attempts("together")), [cancel, replace, Note(3), Note(0)]);
}

/// Each entity changes its reminder after a different delay, from 0 ms up to `keys` ms.
async fn change_reminders_around_due_time(node: &Node, observer: &Observer, keys: u64) {
    const ROUNDS: u64 = 10;
    let mut tasks = JoinSet::new();
    for delay in 0..keys {
        let node = node.clone();
        tasks.spawn(async move {
            let key = delay.to_string();
            for round in 1..=ROUNDS {
                let change = match round % 3 {
                    0 => Effect::Cancel("race".to_owned()),
                    _ => remind("race", When::After(5), Note(round)),
                };
                stage(&node, &key, [Effect::Trace(round), change]).await;
                sleep(Duration::from_millis(delay)).await;
            }
            key
        });
    }
    for key in tasks.join_all().await {
        let last = async || signals(&stage(node, &key, []).await).pop();
        eventually(async || last().await.filter(|signal| *signal == Note(ROUNDS))).await;
        let mut current = None;
        for run in observer.attempts(&key) {
            if run.name.is_some() {
                assert_eq!(current.take(), Some(run.signal), "key {key}");
            } else {
                current = Some(run.signal);
            }
        }
    }
}

async fn forget_with_due_and_future_reminders(app: Deployment) {
    let future = || {
        [remind("once", When::After(HOUR), Note(1)), remind("often", When::Every(HOUR), Note(2))]
    };
    let time = app.now() + HOUR;
    for key in ["asked", "reminded", "kept"] {
        stage(&app.node, key, future()).await;
    }
    let later = Effect::PostAt { key: "asked".to_owned(), time, signal: Note(3) };
    stage(&app.node, "sender", [later]).await;
    stage(&app.node, "asked", [remind("same turn", When::At(1), Note(4)), Effect::Forget]).await;
    let due = [remind("forget", When::At(1), Signal::Forget), remind("due", When::At(2), Note(5))];
    stage(&app.node, "reminded", due).await;
    eventually(async || app.observer.attempts("reminded").pop()).await;

    let app = app.restart_after(2 * HOUR).await;
    assert_eq!(
        signals(&drained(&app.node, "asked").await),
        [Note(3)],
        "only the post of another entity remains"
    );
    assert_eq!(drained(&app.node, "reminded").await, []);
    assert_eq!(signals(&drained(&app.node, "kept").await), [Note(1), Note(2)]);
    app.assert_rows("true", 1);
}

/// Guarantee: durable-reminders.
#[tokio::test]
async fn outage_coalesces_occurrences_and_keeps_due_times() {
    for backend in Backend::all() {
        let app = Deployment::start(backend, Options::default()).await;
        for key in ["untouched", "same", "changed"] {
            stage(&app.node, key, [remind("tick", When::Every(HOUR), Note(1))]).await;
        }
        let decade = remind("decade", When::After(10 * YEAR), Note(1));
        let never = remind("never", When::After(u64::MAX), Note(2));
        let rarely = remind("rarely", When::Every(u64::MAX), Note(3));
        stage(&app.node, "distant", [decade, never, rarely]).await;

        let app = app.restart_after(HOUR / 2).await;
        stage(&app.node, "same", [remind("tick", When::Every(HOUR), Note(2))]).await;
        stage(&app.node, "changed", [remind("tick", When::Every(HOUR + 1), Note(2))]).await;

        let app = app.restart_after(10 * HOUR - HOUR / 4).await;
        for (key, note, missed) in [("untouched", 1, 9), ("same", 2, 9), ("changed", 2, 8)] {
            committed(&app.node, key, 1).await;
            let [tick] = drained(&app.node, key).await.try_into().unwrap();
            assert_eq!((tick.signal, tick.missed, tick.attempt), (Note(note), missed, 1), "{key}");
            assert_eq!(tick.name.as_deref(), Some("tick"));
        }
        assert_eq!(drained(&app.node, "distant").await, []);

        let app = app.restart_after(10 * YEAR).await;
        let ticks = drained(&app.node, "untouched").await;
        assert_eq!((ticks.len(), ticks[1].missed), (2, 10 * YEAR / HOUR - 1));
        assert_consecutive(&ticks, HOUR);
        assert_eq!(signals(&drained(&app.node, "distant").await), [Note(1)]);
    }
}

#[tokio::test]
async fn backlog_respects_max_in_flight_and_drains_beside_stuck_entity() {
    const KEYS: usize = 200;
    const ROWS_PER_KEY: usize = 10;
    const MAX_IN_FLIGHT: usize = 8;
    for backend in Backend::all() {
        let options = Options { max_in_flight: MAX_IN_FLIGHT, ..Options::default() };
        let app = Deployment::start(backend, options).await;
        let mut tasks = JoinSet::new();
        for key in 0..KEYS {
            let node = app.node.clone();
            let rows = (0..ROWS_PER_KEY)
                .map(|row| remind(&row.to_string(), When::After(HOUR), Signal::Wait));
            tasks.spawn(async move { stage(&node, &key.to_string(), rows).await });
        }
        tasks.join_all().await;
        stage(&app.node, "stuck", [remind("stuck", When::After(HOUR / 2), Signal::Stick)]).await;

        let app = app.restart_after(2 * HOUR).await;
        let observer = &app.observer;
        let waiting = || observer.waiting.load(Ordering::SeqCst);
        eventually(async || (waiting() >= MAX_IN_FLIGHT).then_some(())).await;
        for _ in 0..10 {
            stage(&app.node, "idle", [remind("later", When::After(HOUR), Note(0))]).await;
        }
        assert_eq!(observer.total_attempts(), MAX_IN_FLIGHT);

        observer.gate.close();
        eventually(async || (observer.total_attempts() > KEYS * ROWS_PER_KEY).then_some(())).await;
        let mut tokens = HashSet::new();
        for key in 0..KEYS {
            let deliveries = committed(&app.node, &key.to_string(), ROWS_PER_KEY).await;
            tokens.extend(deliveries.into_iter().map(|delivery| delivery.token));
        }
        assert_eq!((tokens.len(), waiting()), (KEYS * ROWS_PER_KEY, 1));
        observer.stuck.close();
        committed(&app.node, "stuck", 1).await;
        assert_eq!(observer.total_attempts(), KEYS * ROWS_PER_KEY + 1);
        assert_eq!(observer.max_waiting.load(Ordering::SeqCst), MAX_IN_FLIGHT);
        app.assert_rows("key <> 'idle'", 0);
    }
}

#[tokio::test]
async fn unusual_keys_and_names_stay_distinct_with_fewest_and_most_shards() {
    const TEXTS: [&str; 10] =
        ["\0", "a", "a\0", "a\0b", "a\\0", "a\\", "a\\\\", "'\"; --", "{NULL,é}", "NULL"];
    for shards in [16, 16_384] {
        for backend in Backend::all() {
            let app = Deployment::start(backend, Options { shards, ..Options::default() }).await;
            for key in TEXTS {
                let all = TEXTS.map(|name| remind(name, When::After(HOUR), Note(1)));
                stage(&app.node, key, all).await;
                stage(&app.node, key, [Effect::Cancel(key.to_owned())]).await;
            }
            stage(&app.node, "sender", TEXTS.map(|key| post(key, Note(0)))).await;
            eventually(async || (app.observer.total_attempts() == TEXTS.len()).then_some(())).await;

            let app = app.restart_after(2 * HOUR).await;
            for key in TEXTS {
                let deliveries = committed(&app.node, key, TEXTS.len()).await;
                let names: Vec<_> = deliveries.iter().flat_map(|run| run.name.as_deref()).collect();
                let expected: Vec<_> = TEXTS.into_iter().filter(|name| *name != key).collect();
                assert_eq!(names, expected, "key {key:?} with {shards} shards");
            }
            app.assert_rows("true", 0);
        }
    }
}
