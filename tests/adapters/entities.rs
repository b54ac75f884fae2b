//! Tests of actors of other frameworks as entities. Each key has a single actor, which stops before
//! its successor starts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Arbiter;
use kameo::actor::Spawn;
use ractor::ActorRuntime;
use tellwire::adapter::{self, Passed, Resident};
use tellwire::service::entity::{EntitiesBuilder, Entity};
use tellwire::{Node, Settings};
use tokio::sync::mpsc;

use crate::actix_actors::{ActixTill, in_a_system};
use crate::kameo_actors::KameoTill;
use crate::ractor_actors::{RactorTill, TillMsg};
use crate::singletons::Books;
use crate::{Add, Close, Count, LONG, Rest, Till, until, within};

async fn start(seed: Option<&Node>) -> Node {
    let node = Node::builder("Tills").listen("tcp://127.0.0.1:0").settings(Settings::local());
    let node = node.start().await.unwrap();
    node.cluster().join([seed.unwrap_or(&node).address()]).await.unwrap();
    node
}

/// Exercises an entity with tells, passivation, stopping and a handoff.
async fn use_entities(begin: impl Fn(&Node) -> EntitiesBuilder<Passed, Resident>, books: &Books) {
    let ada = start(None).await;
    let bob = start(Some(&ada)).await;
    let idle_after = Duration::from_millis(500);
    let first = begin(&ada).shards(16).idle_after(idle_after).start().unwrap();
    until(|| first.shards().len() == 16 && bob.entity("till", "ada").home().is_some()).await;
    let till = bob.entity("till", "ada");
    let count = async || {
        let at_most = 1_000;
        within(till.ask::<_, Result<u32, String>>(&Count { at_most }, LONG)).await
    };
    for number in 1..=1_000 {
        within(till.send(&Add(number))).await.unwrap();
    }
    assert_eq!(count().await, Ok(Ok(1_000)));

    until(|| first.here() == 0 && books.running.load(Ordering::SeqCst) == 0).await;
    // A busy entity must not be passivated, even after `idle_after`.
    till.tell(&Rest(1_500)).unwrap();
    assert_eq!(count().await, Ok(Ok(1)), "another one");
    assert_eq!(books.rests.load(Ordering::SeqCst), 1);

    drop(within(till.ask::<_, ()>(&Close { in_panic: false }, LONG)).await);
    until(|| books.running.load(Ordering::SeqCst) == 0).await;
    assert_eq!(count().await, Ok(Ok(0)), "another one");

    for _ in 0..20 {
        till.tell(&Rest(5)).unwrap();
    }
    until(|| books.rests.load(Ordering::SeqCst) > 1).await;
    let second = begin(&bob).shards(16).start().unwrap();
    within(first.stop(LONG)).await;
    until(|| second.shards().len() == 16).await;
    let rested = books.rests.load(Ordering::SeqCst);
    // Messages that had not reached the old host before the handoff go to the new host.
    let Ok(Ok(sum)) = count().await else { panic!("no reply") };
    assert_eq!(books.rests.load(Ordering::SeqCst), 21, "{rested} before the move, {sum} after");

    bob.shutdown(LONG).await;
    until(|| books.running.load(Ordering::SeqCst) == 0).await;
    assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn kameo_actors_are_entities() {
    let books = Books::default();
    let begin = |node: &Node| {
        let books = books.clone();
        let till = move |_: Entity| {
            let (links, _) = mpsc::unbounded_channel();
            KameoTill::spawn(KameoTill { till: books.till(), links })
        };
        let tills = adapter::entities(till).accept::<Add>().accept::<Count>();
        tills.accept::<Rest>().accept::<Close>().on(node, "till")
    };
    use_entities(begin, &books).await;
    assert_eq!(books.most.load(Ordering::SeqCst), 1);
}

#[cfg(feature = "store")]
#[tokio::test]
async fn remembered_entity_restarts_when_its_idle_actor_dies() {
    let node = start(None).await;
    let (spawned, mut actors) = mpsc::unbounded_channel();
    let books = Books::default();
    let till = move |_: Entity| {
        let (links, _) = mpsc::unbounded_channel();
        let actor = KameoTill::spawn(KameoTill { till: books.till(), links });
        spawned.send(actor.clone()).unwrap();
        actor
    };
    let store = tellwire::service::journal::Store::in_memory();
    let tills = adapter::entities(till).accept::<Count>().on(&node, "till");
    let _tills = tills.shards(16).kept_in(&store).remembered().start().unwrap();
    let till = node.entity("till", "ada");
    let count = till.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, LONG);
    assert_eq!(within(count).await, Ok(Ok(0)));
    within(actors.recv()).await.unwrap().kill();
    assert!(within(actors.recv()).await.unwrap().is_alive());
}

#[tokio::test]
async fn ractor_actors_are_entities() {
    let books = Books::default();
    let begin = |node: &Node| {
        let books = books.clone();
        let till = move |_: Entity| {
            let (ends, _) = mpsc::unbounded_channel();
            ActorRuntime::spawn_instant(None, RactorTill(ends), books.till()).unwrap().0
        };
        let tills = adapter::entities(till).accept(TillMsg::Add).accept(TillMsg::Rest);
        tills.answer(TillMsg::Count).answer(TillMsg::Close).on(node, "till")
    };
    use_entities(begin, &books).await;
    assert_eq!(books.most.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn actix_actors_are_entities() {
    let (books, arbiter) = (Books::default(), in_a_system(Arbiter::current).await);
    let begin = |node: &Node| {
        let (books, arbiter) = (books.clone(), arbiter.clone());
        let till = move |_: Entity| {
            let ((ends, _), till): (_, Till) = (mpsc::unbounded_channel(), books.till());
            actix::Actor::start_in_arbiter(&arbiter, |_| ActixTill(till, ends))
        };
        let tills = adapter::entities(till).accept::<Add>().accept::<Count>();
        tills.accept::<Rest>().accept::<Close>().on(node, "till")
    };
    use_entities(begin, &books).await;
}
