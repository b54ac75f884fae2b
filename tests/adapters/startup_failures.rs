//! Tests of startup failures in actors of other frameworks. A failure must be logged, and for a
//! singleton must also be reported by `explain`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kameo::actor::{ActorRef, Spawn};
use kameo::message::{Context, Message};
use ractor::{ActorProcessingErr, ActorRuntime};
use tellwire::adapter::ractor::Received;
use tellwire::diagnostic::{Code, Diagnostic, Subject};
use tellwire::node::RegisterError;
use tellwire::service::journal::Store;
use tellwire::{Node, adapter};

use crate::kameo_actors::KameoTill;
use crate::log::Log;
use crate::singletons::Books;
use crate::{Add, Rest, start, until, within};

/// An actor that fails to start with the error "no database". If the flag is set, the kameo actor
/// panics instead of returning the error.
#[derive(Clone)]
struct Broken(bool);

impl kameo::Actor for Broken {
    type Args = Self;
    type Error = String;

    async fn on_start(Self(panics): Self, _: ActorRef<Self>) -> Result<Self, String> {
        tokio::time::sleep(TO_FAIL).await;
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
        tokio::time::sleep(TO_FAIL).await;
        Err("no database".into())
    }
}

/// The time that `Broken` takes to fail.
const TO_FAIL: Duration = Duration::from_millis(100);

fn has_line(log: &Log, words: &[&str]) -> bool {
    log.text().lines().any(|line| words.iter().all(|words| line.contains(words)))
}

/// Returns the diagnostic with this code for the singleton `till`, if the node reports one.
async fn problem_of_till(node: &Node, code: Code) -> Option<Diagnostic> {
    let all = node.cluster().explain().await.unwrap().diagnostics();
    all.into_iter().find(|next| next.code == code && next.subject == Subject::singleton("till"))
}

async fn wait_for_problem(node: &Node, code: Code) -> Diagnostic {
    within(async {
        loop {
            if let Some(problem) = problem_of_till(node, code).await {
                return problem;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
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
async fn what_is_sent_to_an_actor_whose_start_fails_is_a_dead_letter_and_costs_no_try() {
    let node = start().await;
    let register = |is_of_kameo: bool, path: &str| {
        let path = if is_of_kameo {
            let actor = <Broken as Spawn>::spawn(Broken(false));
            adapter::kameo(&actor).accept::<Add>().register(&node, path)
        } else {
            let (actor, _) = ActorRuntime::spawn_instant(None, Broken(false), ()).unwrap();
            adapter::ractor(&actor).accept(|add: Received<Add>| add).register(&node, path)
        };
        node.resolve(path.unwrap()).unwrap()
    };
    for is_of_kameo in [true, false] {
        let before = node.stats().dead_letters_total();
        let actor = register(is_of_kameo, &format!("/user/told-{is_of_kameo}"));
        (0..5).for_each(|number| actor.tell(&Add(number)).unwrap());
        until(|| node.stats().dead_letters_total() == before + 5).await;
    }
    for is_of_kameo in [true, false] {
        let adds = node.journal::<Add>("adds", &Store::in_memory()).unwrap();
        adds.append(&Add(1)).await.unwrap();
        let actor = register(is_of_kameo, &format!("/user/follows-{is_of_kameo}"));
        let follower = adds.follow(&actor).tries(1).start().unwrap();
        let is_missed = || follower.trouble().is_some_and(|it| it.contains("no actor"));
        until(|| is_missed() || follower.confirmed() > 0).await;
        assert_eq!(follower.confirmed(), 0, "{is_of_kameo}");
    }
}

#[tokio::test]
async fn kameo_singleton_start_failure_is_reported() {
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let singleton = node.singleton_with("till", |node, run| {
        let actor = <Broken as Spawn>::spawn(Broken(false));
        adapter::kameo(&actor).accept::<Add>().register(node, run.path)
    });
    singleton.start().unwrap();
    let problem = wait_for_problem(&node, Code::SingletonStartFailed).await;
    assert!(
        problem.message.contains("on_start") && problem.message.contains("no database"),
        "{problem}"
    );
}

#[tokio::test]
async fn failing_singleton_buffers_tells_and_stays_reported_across_retries() {
    let (node, is_mended) = (start().await, Arc::new(AtomicBool::new(false)));
    node.cluster().join([node.address()]).await.unwrap();
    let (books, may_start) = (Books::default(), Arc::clone(&is_mended));
    let of_runs = books.clone();
    let singleton = node.singleton_with("till", move |node, run| {
        if may_start.load(Ordering::SeqCst) {
            let (till, (links, _)) = (of_runs.till(), tokio::sync::mpsc::unbounded_channel());
            let actor = <KameoTill as Spawn>::spawn(KameoTill { till, links });
            return adapter::kameo(&actor).accept::<Rest>().register(node, run.path);
        }
        let actor = <Broken as Spawn>::spawn(Broken(false));
        adapter::kameo(&actor).accept::<Add>().register(node, run.path)
    });
    singleton.start().unwrap();
    wait_for_problem(&node, Code::SingletonStartFailed).await;
    (0..5).for_each(|_| node.group("till").tell_any(&Rest(1)).unwrap());
    // Keep checking for long enough to span several start attempts.
    for _ in 0..75 {
        let problem = problem_of_till(&node, Code::SingletonStartFailed).await.unwrap();
        assert!(problem.message.contains("no database"), "{problem}");
        tokio::time::sleep(TO_FAIL / 5).await;
    }
    is_mended.store(true, Ordering::SeqCst);
    until(|| books.rests.load(Ordering::SeqCst) == 5).await;
}

#[tokio::test]
async fn ractor_singleton_that_stops_at_startup_is_reported() {
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let singleton = node.singleton_with("till", |node, run| {
        let (actor, _) = ActorRuntime::spawn_instant(None, Broken(false), ()).unwrap();
        adapter::ractor(&actor).accept(|add: Received<Add>| add).register(node, run.path)
    });
    singleton.start().unwrap();
    wait_for_problem(&node, Code::SingletonStoppedEarly).await;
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
