//! Atomic commits: the state, events, posts and tells of a turn take effect together or not at all.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::Store;
use tellwire::entity::PersistentEntity;
use tellwire::event::Reason;
use tellwire::group::RouteAskError;
use tellwire::node::AskError;
use tellwire::testkit::{DatabaseConnection, Network, SimulatedDatabase};
use tellwire::time::Schedule;
use tokio::time::{Instant, sleep};

use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::script::Step::{Apply, EndIfRetried, Error, Fail, Gate, Note, Panic, Sleep};
use crate::script::{ERROR, KEY, Reply, Rig, SECOND, Scripted, Step, Trace, script};

/// The one-way latency of the simulated database.
const LATENCY: Duration = Duration::from_millis(10);
/// An outage that is long enough to fail a commit.
const OUTAGE: Duration = Duration::from_secs(31);

/// Starts a typed entity in a simulated database, and activates the entity.
async fn simulated() -> (Network, Rig, DatabaseConnection) {
    let (network, [rig]) = Rig::cluster().await;
    let connection = SimulatedDatabase::new().latency(LATENCY).connect();
    rig.persist(rig.typed(), &connection.store()).max_attempts(1).start().unwrap();
    rig.ask(&[]).await.unwrap();
    (network, rig, connection)
}

/// Starts a typed entity in a cluster of its own, in real time.
async fn real(store: &Store) -> Rig {
    let rig = Rig::new(single_node().await, &Trace::new());
    rig.persist(rig.typed(), store).start().unwrap();
    rig
}

/// Returns a step that posts `steps` to the entity itself, and a step that sets them as a reminder.
fn stored_forms(rig: &Rig, steps: &[Step]) -> [Step; 2] {
    let post = script(steps);
    let reminder = script(steps);
    let now = || Schedule::after(Duration::ZERO);
    [
        rig.step(move |cx| cx.post(&cx.entity_of::<Scripted>(KEY), &post).unwrap()),
        rig.step(move |cx| cx.set_reminder("once", now(), &reminder).unwrap()),
    ]
}

/// Returns the reply to an ask that [`Error`] has rolled back.
fn rolled_back() -> Reply {
    Err(AskError::ActorFailed(ERROR.into()).into())
}

#[track_caller]
fn assert_not_committed(reply: &Reply) {
    assert!(matches!(reply, Err(RouteAskError::Ask(AskError::ActorFailed(_)))), "{reply:?}");
    assert_ne!(*reply, rolled_back());
}

#[tokio::test(start_paused = true)]
async fn former_host_commits_neither_state_nor_event_nor_post() {
    // The new host only reads, so nothing but the epoch can make the store refuse the turn.
    for changes_state in [true, false] {
        // With a roster, the former host would be suspended before it could try to commit.
        let (network, [mut coordinator, mut former, _witness]) =
            Rig::cluster_with(|node| node.setting("failover.enabled", "false").unwrap()).await;
        let store = Store::in_memory();
        let host = |rig: &Rig| {
            rig.persist(rig.typed(), &store).takes_over_after(2 * SECOND).start().unwrap()
        };
        let successor = host(&coordinator);
        let owner = host(&former);
        eventually(async || (owner.shards().len() == 8).then_some(())).await;
        sleep(SECOND).await;
        let location = |key: &str| former.node.entity(Scripted::KIND, key).location();
        let mut keys = (0..100).map(|key| key.to_string());
        former.key = keys.find(|key| location(key) == Some(former.node.address())).unwrap();
        coordinator.key.clone_from(&former.key);
        former.ask(&[Apply(1)]).await.unwrap();
        former.posts_through(1).await;
        let emit = former.step(|cx| cx.emit(&2_u64).unwrap());
        let late = former.start_ask(&[Note(0), Gate, if changes_state { Apply(2) } else { emit }]);
        former.trace.wait_for(0).await;
        network.isolate(1).unwrap();
        eventually(async || (successor.shards().len() == 16).then_some(())).await;
        assert_eq!(coordinator.ask(&[]).await, Ok(vec![1]));

        former.trace.open_gate();
        assert_not_committed(&late.await.unwrap());
        sleep(SECOND).await;
        assert_eq!(former.trace.told(), [1]);
        coordinator.assert_applied(&[1]).await;
    }
}

/// Guarantee: atomic-turn.
#[tokio::test]
async fn real_store_refuses_whole_turn_of_displaced_host() {
    for backend in Backend::all() {
        let store = backend.open().await;
        let former = real(&store).await;
        let late = former.start_ask(&[Note(0), Gate, Apply(1)]);
        former.trace.wait_for(0).await;
        // A database admits one cluster at a time, so the test claims the shards in its place.
        if backend.sql("UPDATE tellwire.shards SET number = number + 1").is_none() {
            let rival = real(&store).await;
            eventually(async || rival.ask(&[]).await.ok()).await;
            rival.node.shutdown(WAIT).await;
        }

        former.trace.open_gate();
        assert_not_committed(&late.await.unwrap());
        former.node.shutdown(WAIT).await;
        assert_eq!(former.trace.told(), [0; 0]);
        let successor = real(&store).await;
        eventually(async || successor.ask(&[]).await.ok()).await;
        successor.assert_applied(&[]).await;
    }
}

/// Guarantee: atomic-turn.
#[tokio::test(start_paused = true)]
async fn state_and_effects_agree_after_commit_times_out() {
    // The connection is cut either before the request arrives, or before the response does.
    for (cut_after, stored) in [(LATENCY / 2, &[2][..]), (LATENCY * 3 / 2, &[1, 2])] {
        let (_network, rig, connection) = simulated().await;
        // A commit needs further round trips until the node has read the type of the journal.
        rig.ask(&[Apply(0)]).await.unwrap();
        rig.posts_through(0).await;
        assert_eq!(rig.events().await, [0]);
        let ask = rig.start_ask(&[Apply(1)]);
        sleep(cut_after).await;
        connection.cut();
        assert_not_committed(&ask.await.unwrap());
        connection.restore();
        rig.ask(&[Apply(2)]).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(rig.trace.told(), [0, 2]);
        rig.assert_applied(&[&[0], stored].concat()).await;
    }
}

#[tokio::test]
async fn real_store_keeps_nothing_of_failed_ask_or_failed_attempt() {
    for backend in Backend::all() {
        let rig = real(&backend.open().await).await;
        assert_eq!(rig.ask(&[Apply(1), Error]).await, rolled_back());
        assert_eq!(
            rig.ask(&[Apply(2), Panic]).await,
            Err(AskError::Failed(Reason::Panicked).into())
        );
        for (number, failure) in [(3, Error), (4, Panic)] {
            let [post, _] = stored_forms(&rig, &[Apply(number), EndIfRetried, failure]);
            rig.ask(&[post]).await.unwrap();
            rig.posts_through(number).await;
        }
        rig.assert_applied(&[3, 4]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn error_discards_state_effects_and_reply_of_closure() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.persist(rig.closure(), &Store::in_memory()).start().unwrap();
    rig.ask(&[Apply(1)]).await.unwrap();
    assert_eq!(rig.ask(&[Apply(4), Panic]).await, Err(AskError::Failed(Reason::Panicked).into()));
    let reply = rig.step(|cx| cx.reply(&0_u64).unwrap());
    let [_, reminder] = stored_forms(&rig, &[Apply(9)]);
    assert_eq!(rig.ask(&[Apply(2), reminder, reply, Error]).await, rolled_back());
    rig.node.entity_of::<Scripted>(KEY).tell(&script(&[Apply(3), Error])).unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(rig.trace.told(), [1]);
    rig.assert_applied(&[1]).await;
}

#[tokio::test(start_paused = true)]
async fn failed_attempt_at_stored_message_is_rolled_back_in_closure() {
    let (_network, [rig]) = Rig::cluster().await;
    rig.persist(rig.closure(), &Store::in_memory()).start().unwrap();
    for (number, failure) in [(1, Error), (2, Fail), (3, Panic)] {
        for store in stored_forms(&rig, &[Note(number), Apply(number), EndIfRetried, failure]) {
            rig.ask(&[store]).await.unwrap();
            sleep(SECOND).await;
        }
    }
    assert_eq!(rig.trace.notes(), [[1; 4], [2; 4], [3; 4]].concat());
    assert_eq!(rig.trace.told(), [1, 1, 2, 2, 3, 3]);
    rig.assert_applied(&[1, 1, 2, 2, 3, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn stored_message_whose_commit_fails_is_repeated_without_counting_an_attempt() {
    for form in 0..2 {
        let (_network, rig, connection) = simulated().await;
        let forms = stored_forms(&rig, &[Note(0), Gate, Apply(1)]);
        rig.ask(&forms[form..=form]).await.unwrap();
        rig.trace.wait_for(0).await;
        connection.cut();
        rig.trace.open_gate();
        sleep(OUTAGE).await;
        assert_eq!(rig.trace.told(), [0; 0]);
        connection.restore();
        rig.posts_through(1).await;
        assert_eq!((rig.trace.notes(), rig.trace.told()), (vec![0, 0], vec![1]));
        rig.assert_applied(&[1]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn tell_waits_for_the_commit() {
    let (_network, rig, connection) = simulated().await;
    connection.cut();
    let ask = rig.start_ask(&[Apply(1), Note(0)]);
    sleep(SECOND).await;
    assert_eq!((rig.trace.notes(), rig.trace.told()), (vec![0], vec![]));
    connection.restore();
    assert_eq!(ask.await.unwrap(), Ok(vec![1]));
    sleep(SECOND).await;
    assert_eq!(rig.trace.told(), [1]);
}

#[tokio::test(start_paused = true)]
async fn queued_asks_share_commits_only_with_group_commit() {
    const ASKS: u32 = 20;
    for (is_typed, is_grouped) in [(true, true), (true, false), (false, true), (false, false)] {
        let (_network, [rig]) = Rig::cluster().await;
        let store = SimulatedDatabase::new().latency(LATENCY).connect().store();
        let started = match (is_typed, is_grouped) {
            (true, true) => rig.persist(rig.typed(), &store).start(),
            (true, false) => rig.persist(rig.typed(), &store).commit_each_turn().start(),
            (false, true) => rig.persist(rig.closure(), &store).group_commit().start(),
            (false, false) => rig.persist(rig.closure(), &store).start(),
        };
        started.unwrap();
        rig.ask(&[Apply(0)]).await.unwrap();
        let started_at = Instant::now();
        let asks: Vec<_> =
            (1..=ASKS).map(|number| rig.start_ask(&[Apply(number.into())])).collect();
        let mut state = vec![0];
        for (number, ask) in (1..).zip(asks) {
            state.push(number);
            assert_eq!(ask.await.unwrap().unwrap(), state);
        }
        let commits = started_at.elapsed().div_duration_f64(2 * LATENCY);
        let expected = if is_grouped { 1.0..4.0 } else { f64::from(ASKS)..f64::MAX };
        assert!(expected.contains(&commits), "{commits} commits, typed: {is_typed}");
        assert_eq!(rig.posts_through(ASKS.into()).await, state);
        assert_eq!(rig.trace.told(), state);
        rig.assert_applied(&state).await;
    }
}

/// Guarantee: group-commit.
#[tokio::test(start_paused = true)]
async fn failed_commit_fails_every_turn_that_has_seen_its_state() {
    let (_network, rig, connection) = simulated().await;
    connection.cut();
    // The first pause starts the commit, and the second lasts until the commit has failed.
    let turns: [&[Step]; 6] = [
        &[Apply(1), Note(1)],
        &[Note(2)],
        &[Sleep(LATENCY), Note(3)],
        &[Note(4), Error],
        &[Apply(5), Note(5)],
        &[Note(6), Sleep(OUTAGE)],
    ];
    for ask in turns.map(|steps| rig.start_ask(steps)) {
        assert_not_committed(&ask.await.unwrap());
    }
    connection.restore();
    assert_eq!((rig.trace.notes(), rig.trace.told()), (vec![1, 2, 3, 4, 5, 6], vec![]));
    rig.assert_applied(&[]).await;
}

/// Guarantee: turn-rollback.
#[tokio::test(start_paused = true)]
async fn failed_turn_in_a_group_rolls_back_only_itself() {
    let panicked = Err(AskError::Failed(Reason::Panicked).into());
    for (failure, error) in [(Error, rolled_back()), (Panic, panicked)] {
        let (_network, rig, _connection) = simulated().await;
        let turns: [&[Step]; 4] = [&[Apply(1)], &[Apply(2), failure], &[], &[Apply(3)]];
        let expected = [Ok(vec![1]), error, Ok(vec![1]), Ok(vec![1, 3])];
        for (ask, expected) in turns.map(|steps| rig.start_ask(steps)).into_iter().zip(expected) {
            assert_eq!(ask.await.unwrap(), expected);
        }
        sleep(SECOND).await;
        assert_eq!(rig.trace.told(), [1, 3]);
        rig.assert_applied(&[1, 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn handler_can_wait_for_the_reply_of_an_earlier_turn() {
    let (_network, rig, _connection) = simulated().await;
    let first = rig.start_ask(&[Apply(1)]);
    let second = rig.start_ask(&[Note(0), Gate, Apply(2)]);
    assert_eq!(first.await.unwrap(), Ok(vec![1]));
    assert_eq!(rig.trace.notes(), [0], "the second turn began before the first was committed");
    rig.trace.open_gate();
    assert_eq!(second.await.unwrap(), Ok(vec![1, 2]));
}
