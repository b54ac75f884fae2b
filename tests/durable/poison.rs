//! Stored messages whose handlers fail, panic or crash their host.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::env;
use std::time::Duration;

use tellwire::Node;
use tellwire::Store;
use tellwire::event::Reason;
use tellwire::node::Observed;
use tellwire::testkit::{Process, SimulatedDatabase, processes};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::deployments::{
    Deployment, clock_ahead_by, set_server_offset, signed, simulated_cluster, start_cluster,
};
use crate::fixtures::{Backend, WAIT, eventually};
use crate::recorder::Signal::{FailBefore, Note};
use crate::recorder::{
    Effect, HOUR, MAX_ATTEMPTS, Observer, Options, Signal, When, assert_consecutive, committed,
    drained, host, post, remind, signals, stage, unix_ms,
};

const IS_PARKED: &str = "due = 9223372036854775807";
const ALWAYS_FAILS: Signal = FailBefore(u32::MAX);
const INNOCENT_KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// The environment variable with the file or the URL of a child process's store.
const STORE_VARIABLE: &str = "POISON_STORE";
const CRASH_EXIT_CODE: i32 = 70;

/// Guarantee: message-parking.
#[tokio::test]
async fn failing_message_is_rolled_back_retried_and_parked_while_others_proceed() {
    for backend in Backend::all() {
        let app = Deployment::start(backend, Options::default()).await;
        let mut letters = app.node.dead_letters();
        let effects = [
            post("fails", ALWAYS_FAILS),
            post("panics", Signal::Panic),
            Effect::PostUnaccepted { key: "undecodable".to_owned() },
            post("recovers", FailBefore(MAX_ATTEMPTS)),
        ];
        let keys = ["fails", "panics", "undecodable"];
        stage(&app.node, "sender", effects.into_iter().chain(keys.map(|key| post(key, Note(1)))))
            .await;
        let mut reasons = Vec::new();
        for _ in keys {
            let letter = timeout(WAIT, letters.next()).await.unwrap();
            let Some(Observed::Item(letter)) = letter else { panic!("{letter:?}") };
            reasons.push(letter.reason);
        }
        assert_eq!(reasons.iter().filter(|reason| **reason == Reason::Undecodable).count(), 1);
        let recovered = committed(&app.node, "recovers", 2).await;
        assert_eq!(signals(&recovered), [FailBefore(MAX_ATTEMPTS), Note(0)]);
        assert_eq!(signals(&app.observer.attempts("fails"))[..2], [ALWAYS_FAILS, Note(1)]);

        let app = app.restart_after(HOUR).await;
        for key in keys {
            assert_eq!(signals(&drained(&app.node, key).await), [Note(1)], "{key}");
        }
        assert_eq!(drained(&app.node, "recovers").await, recovered);
        for key in ["fails", "panics", "recovers"] {
            assert_attempts_share_token(&app.observer, key);
        }
        app.assert_rows(&format!("{IS_PARKED} AND attempts = 3 AND error IS NOT NULL"), 3);
        app.assert_rows("true", 3);
        fail_recurring_reminder(app).await;
    }
}

fn assert_attempts_share_token(observer: &Observer, key: &str) {
    let (notes, attempts): (Vec<_>, Vec<_>) =
        observer.attempts(key).into_iter().partition(|run| matches!(run.signal, Note(_)));
    assert_eq!(attempts.iter().map(|run| run.attempt).collect::<Vec<_>>(), [1, 2, 3], "{key}");
    let first = &attempts[0];
    for run in &attempts {
        assert_eq!((&run.token, run.scheduled, &run.name), (&first.token, first.scheduled, &None));
    }
    assert!(notes.iter().all(|note| note.token != first.token));
}

/// A recurring reminder is not parked, but skips to its next occurrence.
async fn fail_recurring_reminder(mut app: Deployment) {
    stage(&app.node, "recurs", [remind("tick", When::Every(HOUR), ALWAYS_FAILS)]).await;
    for _ in 0..2 {
        app = app.restart_after(HOUR).await;
        let mut letters = app.node.dead_letters();
        timeout(WAIT, letters.next()).await.unwrap().unwrap();
    }
    let attempts = app.observer.attempts("recurs");
    assert_eq!(attempts.iter().map(|run| run.attempt).collect::<Vec<_>>(), [1, 2, 3, 1, 2, 3]);
    assert_consecutive(&attempts[2..4], HOUR);
    app.assert_rows(&format!("key = 'recurs' AND attempts = 0 AND NOT {IS_PARKED}"), 1);
}

/// Stores a reminder that crashes its host among slow reminders, one of them for the same entity.
async fn store_poison(node: &Node, time: u64) {
    let slow = |name| remind(name, When::At(time), Signal::Slow);
    for key in INNOCENT_KEYS {
        stage(node, key, [slow("slow")]).await;
    }
    stage(node, "poison", [remind("crash", When::At(time), Signal::Crash), slow("slow")]).await;
}

async fn assert_innocent_reminders_are_committed(node: &Node) {
    for key in INNOCENT_KEYS.into_iter().chain(["poison"]) {
        committed(node, key, 1).await;
        assert_eq!(signals(&drained(node, key).await), [Signal::Slow], "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn message_that_crashes_cluster_members_is_parked_alone() {
    let network = simulated_cluster(3, 0).await;
    let database = SimulatedDatabase::new().latency(Duration::from_millis(2));
    let (crash_sender, mut crashes) = mpsc::channel(16);
    let boot = |index| {
        let crash_sender = crash_sender.clone();
        let connection = database.connect();
        let store = connection.store();
        let observer = Observer::with_crash(move || {
            connection.cut();
            crash_sender.try_send(index).unwrap();
        });
        host(&network.node(index).unwrap(), &store, &observer, Options::default());
    };
    for index in 0..3 {
        boot(index);
    }
    let time = unix_ms(network.clock(0).unwrap().time()) + 20_000;
    store_poison(&network.node(0).unwrap(), time).await;

    let mut count = 0;
    while let Ok(Some(index)) = timeout(WAIT, crashes.recv()).await {
        count += 1;
        assert!(count <= 4, "the message keeps crashing hosts");
        network.restart(index).await.unwrap();
        boot(index);
    }
    assert_eq!(count, 4);
    assert_innocent_reminders_are_committed(&network.node(0).unwrap()).await;
}

/// Guarantee: message-parking.
#[tokio::test]
async fn message_that_ends_its_process_is_parked_alone() {
    for backend in Backend::all() {
        let app = Deployment::start(backend, Options::default()).await;
        store_poison(&app.node, app.now() + HOUR).await;
        let backend = app.stop().await;
        set_server_offset(&backend, signed(2 * HOUR));
        // Waits until the file is closed.
        drop(backend.open().await);
        let location = match &backend {
            Backend::File(folder) => folder.path().join("store").into_os_string(),
            Backend::Database { url, .. } => url.into(),
        };
        let mut crashes = 0;
        loop {
            let child = Process::this_test("poison::host_process", "host");
            let mut child = child.env(STORE_VARIABLE, &location).start().unwrap();
            let status = child.ended(2 * WAIT).await.unwrap();
            if status.success() {
                break;
            }
            assert_eq!(status.code(), Some(CRASH_EXIT_CODE));
            crashes += 1;
            assert!(crashes <= 4, "the message keeps crashing hosts");
        }
        assert!(crashes >= 3, "the message was parked after {crashes} crashes");

        let app = Deployment::boot(backend, Options::default(), Observer::new(), 2 * HOUR).await;
        assert_innocent_reminders_are_committed(&app.node).await;
        assert!(!signals(&app.observer.attempts("poison")).contains(&Signal::Crash));
        app.assert_rows(&format!("name = 'crash' AND {IS_PARKED}"), 1);
        app.assert_rows("true", 1);
    }
}

/// Hosts the entities until a handler ends the process, or until a message is parked.
#[tokio::test]
#[ignore = "runs as a child process of `message_that_ends_its_process_is_parked_alone`"]
async fn host_process() {
    let Ok(location) = env::var(STORE_VARIABLE) else { return };
    // Ends this process if its parent is killed.
    let _orders = processes::orders();
    let store = if location.starts_with("postgres://") {
        Store::connect(&location).await.unwrap()
    } else {
        eventually(async || Store::open(&location).ok()).await
    };
    let node = start_cluster(1, &clock_ahead_by(2 * HOUR)).await.remove(0);
    let mut letters = node.dead_letters();
    // Like an abort, `exit` runs no destructors, but it leaves no core dump.
    let observer = Observer::with_crash(|| std::process::exit(CRASH_EXIT_CODE));
    host(&node, &store, &observer, Options::default());
    let letter = letters.next().await;
    let Some(Observed::Item(letter)) = letter else { panic!("{letter:?}") };
    assert_eq!(letter.reason, Reason::ActorStopped);
    node.shutdown(WAIT).await;
}
