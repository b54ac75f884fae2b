//! Tests of startup failures in actors of other frameworks. A failure must be logged, and for a
//! singleton must also be reported by `explain`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kameo::actor::{ActorRef, Spawn};
use kameo::message::{Context, Message};
use ractor::{ActorProcessingErr, ActorRuntime};
use tellwire::Store;
use tellwire::adapter::ractor::Received;
use tellwire::diagnostic::{Code, Diagnostic, Subject};
use tellwire::node::RegisterError;
use tellwire::{Node, adapter};

use crate::kameo_actors::KameoTill;
use crate::log::Log;
use crate::singletons::Counters;
use crate::{Add, Sleep, start, wait_until, with_timeout};

/// An actor that fails to start with the error "no database".
#[derive(Clone)]
struct FailingActor {
    /// Whether the kameo actor panics instead of returning the error.
    panics: bool,
}

impl kameo::Actor for FailingActor {
    type Args = Self;
    type Error = String;

    async fn on_start(Self { panics }: Self, _: ActorRef<Self>) -> Result<Self, String> {
        tokio::time::sleep(FAILURE_DELAY).await;
        assert!(!panics, "no database");
        Err("no database".to_owned())
    }
}

impl Message<Add> for FailingActor {
    type Reply = ();

    async fn handle(&mut self, _: Add, _: &mut Context<Self, ()>) {}
}

impl ractor::Actor for FailingActor {
    type Msg = Received<Add>;
    type State = ();
    type Arguments = ();

    async fn pre_start(
        &self,
        _: ractor::ActorRef<Self::Msg>,
        (): (),
    ) -> Result<(), ActorProcessingErr> {
        tokio::time::sleep(FAILURE_DELAY).await;
        Err("no database".into())
    }
}

/// The time that `FailingActor` takes to fail.
const FAILURE_DELAY: Duration = Duration::from_millis(100);

fn has_line(log: &Log, fragments: &[&str]) -> bool {
    log.text().lines().any(|line| fragments.iter().all(|fragment| line.contains(fragment)))
}

/// Returns the diagnostic with this code for the singleton `till`, if the node reports one.
async fn find_problem(node: &Node, code: Code) -> Option<Diagnostic> {
    let diagnostics = node.cluster().explain().await.unwrap().diagnostics();
    diagnostics.into_iter().find(|diagnostic| {
        diagnostic.code == code && diagnostic.subject == Subject::singleton("till")
    })
}

async fn wait_for_problem(node: &Node, code: Code) -> Diagnostic {
    with_timeout(async {
        loop {
            if let Some(problem) = find_problem(node, code).await {
                return problem;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
}

#[tokio::test]
async fn kameo_actor_start_failure_is_logged() {
    for panics in [false, true] {
        let log = Log::start();
        let node = start().await;
        let register = |actor: &ActorRef<FailingActor>, path: &str| {
            adapter::kameo(actor).accept::<Add>().register(&node, path)
        };
        let actor = <FailingActor as Spawn>::spawn(FailingActor { panics });
        register(&actor, "/user/early").unwrap();
        wait_until(|| has_line(&log, &["/user/early", "on_start", "no database"])).await;
        assert_eq!(register(&actor, "/user/late"), Err(RegisterError::Ended));
        assert!(has_line(&log, &["/user/late", "on_start", "no database"]), "{}", log.text());
    }
}

#[tokio::test]
async fn failed_start_dead_letters_messages_without_using_retry_attempt() {
    let node = start().await;
    let register = |is_kameo: bool, path: &str| {
        let path = if is_kameo {
            let actor = <FailingActor as Spawn>::spawn(FailingActor { panics: false });
            adapter::kameo(&actor).accept::<Add>().register(&node, path)
        } else {
            let (actor, _) =
                ActorRuntime::spawn_instant(None, FailingActor { panics: false }, ()).unwrap();
            adapter::ractor(&actor).accept(|add: Received<Add>| add).register(&node, path)
        };
        node.resolve(path.unwrap()).unwrap()
    };
    for is_kameo in [true, false] {
        let before = node.stats().dead_letters_total();
        let actor = register(is_kameo, &format!("/user/told-{is_kameo}"));
        for number in 0..5 {
            actor.tell(&Add(number)).unwrap();
        }
        wait_until(|| node.stats().dead_letters_total() == before + 5).await;
    }
    for is_kameo in [true, false] {
        let adds = node.journal::<Add>("adds", &Store::in_memory()).unwrap();
        adds.append(&Add(1)).await.unwrap();
        let actor = register(is_kameo, &format!("/user/follows-{is_kameo}"));
        let follower = adds.follow(&actor).max_attempts(1).start().unwrap();
        let is_missing = || follower.last_error().is_some_and(|error| error.contains("no actor"));
        wait_until(|| is_missing() || follower.confirmed() > 0).await;
        assert_eq!(follower.confirmed(), 0, "{is_kameo}");
    }
}

#[tokio::test]
async fn kameo_singleton_start_failure_is_reported() {
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let singleton = node.singleton_with("till", |node, run| {
        let actor = <FailingActor as Spawn>::spawn(FailingActor { panics: false });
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
    let node = start().await;
    let can_start = Arc::new(AtomicBool::new(false));
    node.cluster().join([node.address()]).await.unwrap();
    let counters = Counters::default();
    let may_start = Arc::clone(&can_start);
    let instance_counters = counters.clone();
    let singleton = node.singleton_with("till", move |node, run| {
        if may_start.load(Ordering::SeqCst) {
            let till = instance_counters.till();
            let (links, _) = tokio::sync::mpsc::unbounded_channel();
            let actor = <KameoTill as Spawn>::spawn(KameoTill { till, links });
            return adapter::kameo(&actor).accept::<Sleep>().register(node, run.path);
        }
        let actor = <FailingActor as Spawn>::spawn(FailingActor { panics: false });
        adapter::kameo(&actor).accept::<Add>().register(node, run.path)
    });
    singleton.start().unwrap();
    wait_for_problem(&node, Code::SingletonStartFailed).await;
    for _ in 0..5 {
        node.group("till").tell_any(&Sleep(1)).unwrap();
    }
    // Keep checking for long enough to span several start attempts.
    for _ in 0..75 {
        let problem = find_problem(&node, Code::SingletonStartFailed).await.unwrap();
        assert!(problem.message.contains("no database"), "{problem}");
        tokio::time::sleep(FAILURE_DELAY / 5).await;
    }
    can_start.store(true, Ordering::SeqCst);
    wait_until(|| counters.sleeps.load(Ordering::SeqCst) == 5).await;
}

#[tokio::test]
async fn ractor_singleton_that_stops_at_startup_is_reported() {
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let singleton = node.singleton_with("till", |node, run| {
        let (actor, _) =
            ActorRuntime::spawn_instant(None, FailingActor { panics: false }, ()).unwrap();
        adapter::ractor(&actor).accept(|add: Received<Add>| add).register(node, run.path)
    });
    singleton.start().unwrap();
    wait_for_problem(&node, Code::SingletonStoppedEarly).await;
}

#[cfg(feature = "entities")]
#[tokio::test]
async fn kameo_entity_start_failure_is_logged() {
    let log = Log::start();
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let spawn = |_| <FailingActor as Spawn>::spawn(FailingActor { panics: false });
    let tills = adapter::entities(spawn).accept::<Add>().on(&node, "till").start().unwrap();
    wait_until(|| !tills.shards().is_empty()).await;
    node.entity("till", "ada").tell(&Add(1)).unwrap();
    wait_until(|| has_line(&log, &["on_start", "no database"])).await;
}
