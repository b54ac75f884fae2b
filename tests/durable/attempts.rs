//! What counts as an attempt, the tokens of attempts, and how failures are reported.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use tellwire::Store;
use tellwire::bindings::ReplyToExt;
use tellwire::diagnostic::Code;
use tellwire::group::RouteAskError;
use tellwire::node::{AskError, Context, ReplyError, Streams, TellError};
use tellwire::testkit::SimulatedDatabase;
use tellwire::time::Schedule;
use tokio::time::sleep;

use crate::common::log::Log;
use crate::deployments::{Deployment, simulated_cluster};
use crate::fixtures::{Backend, WAIT, eventually, problem, single_node};
use crate::recorder::{HOUR, Options, Signal, When, committed, remind, stage};
use crate::script::Step::{Error, Note, Panic, Push};
use crate::script::{ERROR, KEY, Rig, SECOND, Script, Scripted, Step, Trace, script};

type Attempts = Arc<Mutex<Vec<(u32, u128)>>>;

impl Streams<Script> for Scripted {
    type Item = u64;
}

/// Returns a step that records the attempt and the token of a stored message.
fn record_attempts(rig: &Rig) -> (Step, Attempts) {
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&attempts);
    let record = move |cx: &mut Context| {
        log.lock().unwrap().extend(cx.stored().map(|stored| (stored.attempt, stored.token)));
    };
    (rig.step(record), attempts)
}

#[tokio::test]
async fn reminder_that_each_activation_sets_again_keeps_its_attempts_and_token() {
    for backend in Backend::all() {
        let rig = Rig::new(single_node().await, &Trace::new());
        let kind = rig.persist(rig.typed(), &backend.open().await).max_attempts(3).start().unwrap();
        let (record, attempts) = record_attempts(&rig);
        let set = rig.reminder("r", Schedule::at(SystemTime::now()), &[record, Panic]);
        for _ in 0..10 {
            rig.trace.on_next_activation(std::slice::from_ref(&set));
        }
        rig.ask(&[]).await.unwrap();
        eventually(async || kind.parked().await.unwrap().pop()).await;
        let attempts = attempts.lock().unwrap().clone();
        assert_eq!(attempts, [1, 2, 3].map(|attempt| (attempt, attempts[0].1)));
    }
}

#[tokio::test]
async fn rejected_commit_counts_against_its_own_message_only() {
    let Some(backend) = Backend::database() else { return };
    let rig = Rig::new(single_node().await, &Trace::new());
    let kind = rig.persist(rig.typed(), &backend.open().await).max_attempts(3).start().unwrap();
    backend.sql("ALTER TABLE tellwire.pending ADD CONSTRAINT no_void CHECK (key <> 'void')");
    let rejected = rig.post(KEY, &[Push(2), rig.post("void", &[])]);
    rig.run_in("sender", &[rig.post(KEY, &[Push(1)]), rejected, rig.post(KEY, &[Push(3)])]).await;
    let parked = eventually(async || kind.parked().await.unwrap().pop()).await;
    assert_eq!(parked.attempts, 3);
    assert!(parked.error.unwrap().contains("no_void"));
    assert_eq!(rig.ask(&[]).await.unwrap(), [1, 3]);
    assert_eq!(kind.parked().await.unwrap().len(), 1);

    let error = rig.ask(&[rig.post("void", &[])]).await.unwrap_err();
    assert!(error.may_have_run() && !error.may_have_succeeded(), "{error}");
}

#[tokio::test]
async fn post_that_is_staged_again_after_a_restore_has_the_same_token() {
    let Some(backend) = Backend::database() else { return };
    let app = Deployment::start(backend, Options::default()).await;
    // The handler of this reminder posts `Note(0)` to its entity.
    stage(&app.node, "bill", [remind("due", When::After(HOUR), Signal::FailBefore(0))]).await;
    app.backend.sql("CREATE TABLE backup AS TABLE tellwire.pending");
    let app = app.restart_after(2 * HOUR).await;
    committed(&app.node, "bill", 2).await;
    app.backend.sql("INSERT INTO tellwire.pending TABLE backup");
    let app = app.restart_after(HOUR).await;
    let tokens = committed(&app.node, "bill", 4).await.into_iter().map(|run| run.token);
    let tokens = Vec::from_iter(tokens);
    assert_eq!(tokens[..2], tokens[2..]);
    assert_ne!(tokens[0], tokens[1]);
}

#[tokio::test(start_paused = true)]
async fn posts_of_one_turn_have_different_tokens() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.persist(rig.typed(), &Store::in_memory()).start().unwrap();
    let (record, attempts) = record_attempts(&rig);
    let posts = ["a", "a", "b"].map(|key| rig.post(key, std::slice::from_ref(&record)));
    rig.ask(&[rig.post(KEY, &posts), rig.post(KEY, &posts)]).await.unwrap();
    sleep(SECOND).await;
    let tokens = attempts.lock().unwrap().iter().map(|(_, token)| *token).collect();
    assert_eq!(std::collections::BTreeSet::len(&tokens), 6);
}

#[tokio::test(start_paused = true)]
async fn caller_can_tell_an_error_of_the_handler_from_an_unconfirmed_commit() {
    let (_network, [rig]) = Rig::cluster().await;
    let connection = SimulatedDatabase::new().connect();
    rig.persist(rig.typed(), &connection.store()).start().unwrap();
    for step in [Error, Panic] {
        assert!(!rig.ask(&[step]).await.unwrap_err().may_have_succeeded());
    }
    let error = rig.ask(&[Push(1), rig.step(move |_| connection.cut())]).await.unwrap_err();
    assert!(matches!(error, RouteAskError::Ask(AskError::ActorFailed(_))), "{error}");
    assert!(error.may_have_succeeded(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn first_message_that_cannot_be_decoded_is_reported_with_its_key() {
    let node = simulated_cluster(1, 0).await;
    let node = node.node(0).unwrap();
    let mut kind =
        node.entities_with("other", 0_u64, async |_: &mut u64, _: u64, _: &mut Context| {});
    let store = Store::in_memory();
    kind = kind.persist_in(&store);
    kind.start().unwrap();
    let post = store.transaction().post(&node.entity("other", "ada"), &"text".to_owned());
    post.unwrap().commit().await.unwrap();
    sleep(2 * SECOND).await;
    let detail = problem(&node, Code::EntityMessagesFailing).await.unwrap().detail.unwrap();
    assert!(detail.contains("`ada`") && detail.contains("String"), "{detail}");
}

#[tokio::test(start_paused = true)]
async fn reply_that_cannot_be_decoded_is_reported() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.typed().in_memory().start().unwrap();
    let ask = rig.node.entity("scripted", KEY).ask::<_, String>(&script(&[]), WAIT).await;
    assert!(matches!(ask, Err(RouteAskError::Ask(AskError::Reply(_)))), "{ask:?}");
    assert!(problem(&rig.node, Code::MessageUndecodable).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn unreadable_state_is_reported_with_its_key() {
    let (_network, [rig]) = Rig::cluster().await;
    let store = Store::in_memory();
    rig.persist(rig.typed(), &store).start().unwrap();
    rig.ask(&[Push(1), Step::Stop]).await.unwrap();
    let state = store.entity_state("scripted", KEY).await.unwrap().unwrap();
    assert!(state.replace_type(&true).await.unwrap());
    rig.ask(&[]).await.unwrap_err();
    let detail = problem(&rig.node, Code::EntityStateFailed).await.unwrap().detail.unwrap();
    assert!(detail.starts_with("`subject`: "), "{detail}");
}

#[tokio::test(start_paused = true)]
async fn error_of_a_handler_is_logged_with_its_key() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.typed().in_memory().start().unwrap();
    let log = Log::start();
    rig.node.entity("scripted", KEY).send(&script(&[Error])).await.unwrap();
    sleep(SECOND).await;
    let text = log.text();
    assert!(text.lines().any(|line| line.contains(ERROR) && line.contains(KEY)), "{text}");
}

#[tokio::test(start_paused = true)]
async fn oversized_encoded_reply_is_refused_before_the_commit() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.persist(rig.closure(), &Store::in_memory()).start().unwrap();
    let reply = rig.step(|cx| {
        let reply_to = cx.take_reply().unwrap();
        let sent = reply_to.reply_encoded("bincode:tellwire.v1.String", &vec![0; 64 << 20]);
        assert!(matches!(sent, Err(TellError::TooLarge { .. })), "{sent:?}");
    });
    rig.ask(&[reply, Note(1)]).await.unwrap_err();
    assert_eq!(rig.trace.notes(), [1]);
}

#[tokio::test(start_paused = true)]
async fn stream_survives_a_slow_commit_and_ends_with_a_rollback() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.persist(rig.typed(), &Store::in_memory()).start().unwrap();
    let (senders, mut opened) = tokio::sync::mpsc::unbounded_channel();
    let open = rig.step(move |cx| {
        let sender: Result<_, ReplyError> = cx.reply_stream::<u64>();
        senders.send(sender.unwrap()).ok();
    });
    let entity = rig.node.entity_of::<Scripted>(KEY);
    let slow = script(&[open.clone(), Push(1), Step::Sleep(8 * SECOND)]);
    let mut stream = entity.ask_stream(&slow, WAIT).await.unwrap();
    opened.recv().await.unwrap().send(&7).await.unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), 7);

    entity.ask_stream(&script(&[open, Error]), WAIT).await.unwrap_err();
    opened.recv().await.unwrap().send(&7).await.unwrap_err();
}

/// Guarantee: no-skipped-occurrence.
#[tokio::test(start_paused = true)]
async fn occurrence_waits_while_its_entity_cannot_start() {
    for fault in ["state", "hook"] {
        let (_network, [rig]) = Rig::cluster().await;
        let store = Store::in_memory();
        let kind = rig.persist(rig.typed(), &store).max_attempts(3).start().unwrap();
        let (record, attempts) = record_attempts(&rig);
        let recurring = rig.reminder("r", Schedule::every(300 * SECOND), &[record, Push(2)]);
        rig.ask(&[Push(1), recurring, Step::Stop]).await.unwrap();
        let stored = async || store.entity_state("scripted", KEY).await.unwrap().unwrap();
        let state = rig.node.entity_of::<Scripted>(KEY).ask(&script(&[Step::Stop]), WAIT).await;
        sleep(SECOND).await;
        if fault == "state" {
            assert!(stored().await.replace_type(&true).await.unwrap());
        } else {
            for _ in 0..20 {
                rig.trace.on_next_activation(&[Error]);
            }
        }

        sleep(330 * SECOND).await;
        let waiting = kind.pending(KEY).await.unwrap().remove(0);
        assert!(waiting.attempts == 0 && waiting.error.is_some(), "{fault}: {waiting:?}");
        assert!(problem(&rig.node, Code::EntityMessagesFailing).await.is_some());

        assert!(stored().await.replace_type(&state.unwrap()).await.unwrap());
        sleep(200 * SECOND).await;
        assert_eq!(rig.ask(&[]).await.unwrap(), [1, 2], "{fault}");
        assert_eq!(attempts.lock().unwrap()[0].0, 1);
        assert_eq!(rig.node.stats().dead_letters_total(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn occurrence_waits_for_a_build_that_can_decode_its_message() {
    let (_network, [rig]) = Rig::cluster().await;
    let store = Store::in_memory();
    let start = || rig.persist(rig.typed(), &store).max_attempts(3).start().unwrap();
    let new = start();
    rig.ask(&[rig.reminder("r", Schedule::every(300 * SECOND), &[Note(1)])]).await.unwrap();
    new.stop(WAIT).await;

    let old = rig.node.entities_with("scripted", 0, async |_: &mut u8, _: u8, _: &mut Context| {});
    let old = old.shards(16).persist_in(&store).max_attempts(3).start().unwrap();
    sleep(330 * SECOND).await;
    old.stop(WAIT).await;

    start();
    sleep(WAIT).await;
    assert_eq!(rig.trace.notes(), [1]);
}
