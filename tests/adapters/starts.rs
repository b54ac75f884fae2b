//! Actors of other frameworks that do not start: the log says so, and `explain` of a singleton.

use std::time::Duration;

use kameo::actor::{ActorRef, Spawn};
use kameo::message::{Context, Message};
use ractor::{ActorProcessingErr, ActorRuntime};
use tellwire::adapter::ractor::Received;
use tellwire::node::RegisterError;
use tellwire::{Node, adapter};

use crate::log::Log;
use crate::{Add, start, until, within};

/// Finds no database, and panics then if so.
#[derive(Clone)]
struct Broken(bool);

impl kameo::Actor for Broken {
    type Args = Self;
    type Error = String;

    async fn on_start(Self(panics): Self, _: ActorRef<Self>) -> Result<Self, String> {
        assert!(!panics, "no database");
        Err("no database".to_owned())
    }
}

impl Message<Add> for Broken {
    type Reply = ();

    async fn handle(&mut self, _: Add, _: &mut Context<Self, ()>) {}
}

impl ractor::Actor for Broken {
    type Msg = Received<Add>;
    type State = ();
    type Arguments = ();

    async fn pre_start(
        &self,
        _: ractor::ActorRef<Self::Msg>,
        (): (),
    ) -> Result<(), ActorProcessingErr> {
        Err("no database".into())
    }
}

fn has_line(log: &Log, words: &[&str]) -> bool {
    log.text().lines().any(|line| words.iter().all(|words| line.contains(words)))
}

async fn explains(node: &Node, words: &[&str]) {
    within(async {
        loop {
            let said = node.cluster().explain().await.unwrap().to_string();
            if words.iter().all(|words| said.contains(words)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn the_log_says_why_a_kameo_actor_has_not_started() {
    for panics in [false, true] {
        let (log, node) = (Log::start(), start().await);
        let register = |actor: &ActorRef<Broken>, path: &str| {
            adapter::kameo(actor).accept::<Add>().register(&node, path)
        };
        let actor = <Broken as Spawn>::spawn(Broken(panics));
        register(&actor, "/user/early").unwrap();
        until(|| has_line(&log, &["/user/early", "on_start", "no database"])).await;
        assert_eq!(register(&actor, "/user/late"), Err(RegisterError::Ended));
        assert!(has_line(&log, &["/user/late", "on_start", "no database"]), "{}", log.text());
    }
}

#[tokio::test]
async fn explain_says_why_a_kameo_singleton_does_not_start() {
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let singleton = node.singleton_with("till", |node, run| {
        let actor = <Broken as Spawn>::spawn(Broken(false));
        adapter::kameo(&actor).accept::<Add>().register(node, run.path)
    });
    singleton.start().unwrap();
    explains(&node, &["`till`", "does not start here", "on_start", "no database"]).await;
}

#[tokio::test]
async fn explain_says_that_a_ractor_singleton_ends_at_its_start() {
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let singleton = node.singleton_with("till", |node, run| {
        let (actor, _) = ActorRuntime::spawn_instant(None, Broken(false), ()).unwrap();
        adapter::ractor(&actor).accept(|add: Received<Add>| add).register(node, run.path)
    });
    singleton.start().unwrap();
    explains(&node, &["`till`", "right after its start", "one of its first messages"]).await;
}

#[cfg(feature = "entities")]
#[tokio::test]
async fn the_log_says_why_a_kameo_entity_has_not_started() {
    let (log, node) = (Log::start(), start().await);
    node.cluster().join([node.address()]).await.unwrap();
    let spawn = |_| <Broken as Spawn>::spawn(Broken(false));
    let tills = adapter::entities(spawn).accept::<Add>().on(&node, "till").start().unwrap();
    until(|| !tills.shards().is_empty()).await;
    node.entity("till", "ada").tell(&Add(1)).unwrap();
    until(|| has_line(&log, &["on_start", "no database"])).await;
}
