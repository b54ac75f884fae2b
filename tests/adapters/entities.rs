//! Tests of actors of other frameworks as entities. Each key has a single actor, which stops before
//! its successor starts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Arbiter;
use kameo::actor::Spawn;
use tellwire::adapter::{self, Passed, Resident};
use tellwire::entity::{EntitiesBuilder, EntityId};
use tellwire::testkit::reserve_endpoint;
use tellwire::{Node, Settings};
use tokio::sync::mpsc;

use crate::actix_actors::{ActixTill, run_in_system};
use crate::kameo_actors::KameoTill;
use crate::ractor_actors::{RactorTill, TillMsg};
use crate::singletons::Counters;
use crate::{Add, Close, Count, Sleep, TIMEOUT, Till, wait_until, with_timeout};

async fn start(seed: Option<&Node>) -> Node {
    let node = Node::builder("Tills").listen(reserve_endpoint("tcp")).settings(Settings::local());
    let node = node.start().await.unwrap();
    node.cluster().join([seed.unwrap_or(&node).address()]).await.unwrap();
    node
}

/// Exercises an entity with tells, passivation, stopping and a handoff.
async fn exercise_entities(
    builder: impl Fn(&Node) -> EntitiesBuilder<Passed, Resident>,
    counters: &Counters,
) {
    let ada = start(None).await;
    let bob = start(Some(&ada)).await;
    let idle_after = Duration::from_millis(500);
    let first = builder(&ada).shards(16).idle_after(idle_after).start().unwrap();
    wait_until(|| first.shards().len() == 16 && bob.entity("till", "ada").location().is_some())
        .await;
    let till = bob.entity("till", "ada");
    let count = async || {
        let at_most = 1_000;
        with_timeout(till.ask::<_, Result<u32, String>>(&Count { at_most }, TIMEOUT)).await
    };
    for number in 1..=1_000 {
        with_timeout(till.send(&Add(number))).await.unwrap();
    }
    assert_eq!(count().await, Ok(Ok(1_000)));

    wait_until(|| first.local_count() == 0 && counters.running.load(Ordering::SeqCst) == 0).await;
    // A busy entity must not be passivated, even after `idle_after`.
    till.tell(&Sleep(1_500)).unwrap();
    assert_eq!(count().await, Ok(Ok(1)), "a new instance should have started");
    assert_eq!(counters.sleeps.load(Ordering::SeqCst), 1);

    drop(with_timeout(till.ask::<_, ()>(&Close { in_panic: false }, TIMEOUT)).await);
    wait_until(|| counters.running.load(Ordering::SeqCst) == 0).await;
    assert_eq!(count().await, Ok(Ok(0)), "a new instance should have started");

    for _ in 0..20 {
        till.tell(&Sleep(5)).unwrap();
    }
    wait_until(|| counters.sleeps.load(Ordering::SeqCst) > 1).await;
    let second = builder(&bob).shards(16).start().unwrap();
    with_timeout(first.stop(TIMEOUT)).await;
    wait_until(|| second.shards().len() == 16).await;
    let sleeps_before = counters.sleeps.load(Ordering::SeqCst);
    // Messages that had not reached the old host before the handoff go to the new host.
    let Ok(Ok(sum)) = count().await else { panic!("no reply") };
    assert_eq!(
        counters.sleeps.load(Ordering::SeqCst),
        21,
        "{sleeps_before} before the handoff, {sum} after"
    );

    bob.shutdown(TIMEOUT).await;
    wait_until(|| counters.running.load(Ordering::SeqCst) == 0).await;
    assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
}

/// Checks that `turn_timeout` frees an entity whose actor hangs in a handler.
async fn exercise_timeout(builder: impl Fn(&Node) -> EntitiesBuilder<Passed, Resident>) {
    let node = start(None).await;
    builder(&node).shards(16).turn_timeout(Duration::from_millis(500)).start().unwrap();
    let till = node.entity("till", "ada");
    till.send(&Sleep(3_600_000)).await.unwrap();
    let count = till.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, TIMEOUT);
    assert_eq!(with_timeout(count).await, Ok(Ok(0)));
}

#[tokio::test]
async fn kameo_actors_work_as_entities() {
    let counters = Counters::default();
    let builder = |node: &Node| {
        let counters = counters.clone();
        let till = move |_: EntityId| {
            let (links, _) = mpsc::unbounded_channel();
            KameoTill::spawn(KameoTill { till: counters.till(), links })
        };
        let tills = adapter::entities(till).accept::<Add>().accept::<Count>();
        tills.accept::<Sleep>().accept::<Close>().on(node, "till")
    };
    exercise_entities(&builder, &counters).await;
    exercise_timeout(builder).await;
    assert_eq!(counters.peak.load(Ordering::SeqCst), 1);
}

#[cfg(feature = "store")]
#[tokio::test]
async fn remembered_entity_restarts_when_its_idle_actor_dies() {
    let node = start(None).await;
    let (spawned, mut actors) = mpsc::unbounded_channel();
    let counters = Counters::default();
    let till = move |_: EntityId| {
        let (links, _) = mpsc::unbounded_channel();
        let actor = KameoTill::spawn(KameoTill { till: counters.till(), links });
        spawned.send(actor.clone()).unwrap();
        actor
    };
    let store = tellwire::journal::Store::in_memory();
    let tills = adapter::entities(till).accept::<Count>().on(&node, "till");
    let _tills = tills.shards(16).persist_keys_in(&store).remembered().start().unwrap();
    let till = node.entity("till", "ada");
    let count = till.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, TIMEOUT);
    assert_eq!(with_timeout(count).await, Ok(Ok(0)));
    with_timeout(actors.recv()).await.unwrap().kill();
    assert!(with_timeout(actors.recv()).await.unwrap().is_alive());
}

#[tokio::test]
async fn ractor_actors_work_as_entities() {
    let counters = Counters::default();
    let builder = |node: &Node| {
        let counters = counters.clone();
        let till = move |_: EntityId| {
            let (sender, _) = mpsc::unbounded_channel();
            let till = RactorTill(sender);
            adapter::ractor::spawn(None, till, counters.till(), TillMsg::Placeholder).unwrap()
        };
        let tills = adapter::entities(till).accept(TillMsg::Add).accept(TillMsg::Sleep);
        tills.answer(TillMsg::Count).answer(TillMsg::Close).on(node, "till")
    };
    exercise_entities(&builder, &counters).await;
    exercise_timeout(builder).await;
    assert_eq!(counters.peak.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn actix_actors_work_as_entities() {
    let counters = Counters::default();
    let arbiter = run_in_system(Arbiter::current).await;
    let builder = |node: &Node| {
        let counters = counters.clone();
        let arbiter = arbiter.clone();
        let till = move |_: EntityId| {
            let ((sender, _), till): (_, Till) = (mpsc::unbounded_channel(), counters.till());
            adapter::actix::start(&arbiter, |_| ActixTill(till, sender))
        };
        let tills = adapter::entities(till).accept::<Add>().accept::<Count>();
        tills.accept::<Sleep>().accept::<Close>().on(node, "till")
    };
    exercise_entities(&builder, &counters).await;
    exercise_timeout(builder).await;
}
