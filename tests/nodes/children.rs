//! Tests of child actors.

use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use tellwire::event::Reason;
use tellwire::node::{LocalActor, Peers, RegisterError, ServeBuilder};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tokio::time::{Instant, sleep};

use crate::common::{Collected, LONG, Net, collector, within};

const SECOND: Duration = Duration::from_secs(1);
const PING: u32 = 0;
const PANIC: u32 = 1;
const HANG: u32 = 2;
const REPLACE: u32 = 3;
const SLEEP: u32 = 4;

tellwire::protocol! {
    Tree, trait TreeActor {
        command: u32,
        ended(local): Terminated,
    }
}

/// Starts a chain of descendants, escalates their end, and records the events of its life.
#[derive(Clone)]
struct Branch {
    descendants: u32,
    child: Option<TypedPath<Tree>>,
    record: Arc<dyn Fn(String) + Send + Sync>,
}

impl Branch {
    fn start_child(&mut self, cx: &Context) -> Result<(), BoxError> {
        if let Some(replaced) = self.child.take() {
            cx.unwatch(&replaced);
        }
        let child = Self { descendants: self.descendants - 1, ..self.clone() };
        let child = cx.serve(Tree, "child", move || child.clone()).max_restarts(1).spawn()?;
        self.child = Some(child.typed_path());
        Ok(cx.watch(&child)?)
    }

    fn record(&self, event: &str) {
        (self.record)(format!("{event} {}", self.descendants));
    }
}

impl TreeActor for Branch {
    async fn on_start(&mut self, cx: &mut Context) -> Result<(), BoxError> {
        self.record("start");
        if self.descendants > 0 {
            self.start_child(cx)?;
        }
        Ok(())
    }

    async fn command(&mut self, command: u32, cx: &mut Context) -> Result<(), BoxError> {
        match command {
            PANIC => resume_unwind(Box::new("planned")),
            HANG => pending().await,
            REPLACE => self.start_child(cx)?,
            SLEEP => sleep(SECOND).await,
            _ => {}
        }
        Ok(())
    }

    async fn ended(&mut self, _: Terminated, _: &mut Context) -> Result<(), BoxError> {
        resume_unwind(Box::new("escalated"))
    }

    async fn on_stop(&mut self, _: &mut Context) {
        // A hook that is cancelled does not get past this point.
        sleep(SECOND / 100).await;
        self.record("stop");
    }
}

#[tokio::test(start_paused = true)]
async fn descendants_stop_before_their_parent() {
    let (node, root, mut events) = tree(2).await;
    root.stop();
    root.stopped().await;
    assert_eq!(events.drain(), ["stop 0", "stop 1", "stop 2"]);
    assert!(!node.directory().contains("/user/root/child"));
    assert_eq!(node.stats().dead_letters_total(), 0);
}

#[tokio::test(start_paused = true)]
async fn child_stops_before_its_parent_restarts_and_is_not_escalated() {
    let (node, _, mut events) = tree(1).await;
    at(&node, "").tell(&PANIC).unwrap();
    sleep(LONG).await;
    assert_eq!(events.drain(), ["stop 0", "start 1", "start 0"]);
    assert_eq!(at(&node, "/child").ask(&PING, LONG).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn parent_escalates_a_child_that_exceeds_its_limit() {
    let (node, _, mut events) = tree(1).await;
    at(&node, "/child").tell(&PANIC).unwrap();
    at(&node, "/child").tell(&PANIC).unwrap();
    sleep(LONG).await;
    assert_eq!(events.drain(), ["start 0", "start 1", "start 0"]);
}

#[tokio::test(start_paused = true)]
async fn queued_notice_of_an_earlier_child_does_not_reach_the_restarted_parent() {
    let (node, _, mut events) = tree(1).await;
    at(&node, "").tell(&SLEEP).unwrap();
    at(&node, "").tell(&PANIC).unwrap();
    at(&node, "/child").tell(&PANIC).unwrap();
    at(&node, "/child").tell(&PANIC).unwrap();
    sleep(LONG).await;
    assert_eq!(events.drain(), ["start 0", "start 1", "start 0"]);
}

#[tokio::test(start_paused = true)]
async fn tells_of_an_actor_and_of_its_child_do_not_reset_its_restarts() {
    use std::sync::OnceLock;

    use tellwire::node::TypedActor;

    tellwire::protocol! { Ready, trait ReadyActor { plain: (), here(local): (), fail(local): u8 } }

    #[derive(Clone)]
    struct Failing {
        root: Arc<OnceLock<TypedActor<Ready>>>,
        is_from_child: bool,
        is_local: bool,
    }

    impl ReadyActor for Failing {
        async fn on_start(&mut self, cx: &mut Context) -> Result<(), BoxError> {
            let root = self.root.get().unwrap();
            if cx.path() == root.path() {
                Ready::start_timer(cx, "fail", Schedule::after(SECOND), 0_u8)?;
                if self.is_from_child {
                    let child = self.clone();
                    cx.serve(Ready, "child", move || child.clone()).spawn()?;
                    return Ok(());
                }
            }
            if self.is_local {
                return Ok(root.tell_local(())?);
            }
            Ok(cx.reach(&root.typed_path())?.tell(&())?)
        }

        async fn plain(&mut self, (): (), _: &mut Context) -> Result<(), BoxError> {
            Ok(())
        }

        async fn here(&mut self, (): (), _: &mut Context) -> Result<(), BoxError> {
            Ok(())
        }

        async fn fail(&mut self, _: u8, _: &mut Context) -> Result<(), BoxError> {
            resume_unwind(Box::new("planned"))
        }
    }

    for (is_from_child, is_local) in [(false, false), (false, true), (true, false), (true, true)] {
        let node = Net::Mem(InProcessNetwork::new()).node().await;
        let root = Arc::new(OnceLock::new());
        let actor = Failing { root: Arc::clone(&root), is_from_child, is_local };
        let builder = node.serve(Ready, "/user/root", move || actor.clone());
        let root = root.get_or_init(|| builder.max_restarts(2).spawn().unwrap());
        within("the limit", root.stopped()).await;
        assert_eq!(node.stats().dead_letters_total(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn typed_reference_to_an_unrelated_actor_names_no_sender() {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let (record, mut senders) = collector();
    let note = async |record: &mut Box<dyn Fn(_) + Send>, _: u32, cx: &mut Context| {
        record(cx.sender().cloned());
    };
    node.spawn_with("/user/ro", Box::new(record) as _, note).unwrap();
    let tell =
        async |(): (), cx: &mut Context| cx.resolve_typed::<Tree>("/user/ro").unwrap().tell(&PING);
    node.spawn("/user/root", tell).unwrap();
    node.resolve("/user/root").unwrap().tell(&()).unwrap();
    assert_eq!(senders.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn hanging_descendant_is_cancelled_and_its_ancestors_run_their_stop_hooks() {
    let (node, root, mut events) = tree(2).await;
    at(&node, "/child/child").tell(&HANG).unwrap();
    sleep(SECOND).await;
    let start = Instant::now();
    root.stop();
    within("the stop", root.stopped()).await;
    assert_eq!(start.elapsed().as_secs(), 5);
    assert_eq!(events.drain(), ["stop 1", "stop 2"]);
    assert!(!node.directory().contains("/user/root/child/child"));
    assert_eq!(node.stats().dead_letters_for(Reason::ActorStopped), 1);
}

#[tokio::test(start_paused = true)]
async fn interrupted_parent_outlasts_its_child() {
    let (node, root, _) = tree(1).await;
    at(&node, "/child").tell(&HANG).unwrap();
    at(&node, "").tell(&HANG).unwrap();
    sleep(SECOND).await;
    assert_eq!(node.shutdown(SECOND).await.unhandled, 2);
    within("the stop", root.stopped()).await;
}

#[tokio::test(start_paused = true)]
async fn replacement_starts_after_its_predecessor_has_stopped() {
    let (node, _, mut events) = tree(1).await;
    at(&node, "/child").tell(&SLEEP).unwrap();
    sleep(SECOND / 2).await;
    // The first replacement is itself replaced before it can start.
    for _ in 0..2 {
        assert_eq!(at(&node, "").ask(&REPLACE, LONG).await, Ok(()));
    }
    assert_eq!(at(&node, "/child").ask(&PING, LONG).await, Ok(()));
    assert_eq!(events.drain(), ["stop 0", "start 0"]);
}

#[tokio::test(start_paused = true)]
async fn child_of_a_singleton_restarts_in_place_and_stops_with_the_run() {
    let node = Net::Mem(InProcessNetwork::new()).builder().single_node().start().await.unwrap();
    let (branch, mut events) = branch(1);
    let (record, mut paths) = collector();
    let singleton = node.singleton_with("tree", move |node, run| {
        record(run.path.clone());
        let branch = branch.clone();
        node.serve(Tree, run.path, move || branch.clone()).spawn()
    });
    singleton.start().unwrap();
    assert_eq!(events.take(2).await, ["start 1", "start 0"]);
    let path = paths.next().await;
    node.resolve(path.child("child").unwrap()).unwrap().tell(&PANIC).unwrap();
    assert_eq!(events.next().await, "start 0");
    node.resolve(path).unwrap().tell(&PANIC).unwrap();
    assert_eq!(events.take(3).await, ["stop 0", "start 1", "start 0"]);
}

#[cfg(feature = "testkit")]
#[tokio::test(start_paused = true)]
async fn child_and_its_pipe_are_suspended_with_the_lease_of_a_singleton() {
    use tellwire::testkit::{Leases, Network};

    tellwire::protocol! { Beating, trait BeatingActor { beat(local): () } }

    #[derive(Clone)]
    struct Heart(Arc<dyn Fn(&'static str) + Send + Sync>);

    impl BeatingActor for Heart {
        async fn on_start(&mut self, cx: &mut Context) -> Result<(), BoxError> {
            let heart = self.clone();
            if !cx.path().local().ends_with("/child") {
                cx.serve(Beating, "child", move || heart.clone()).spawn()?;
                return Ok(());
            }
            Beating::start_timer(cx, "beat", Schedule::every(SECOND / 10), ())?;
            let beating = async move {
                for _ in 0..10_000 {
                    (heart.0)("pipe");
                    sleep(SECOND / 10).await;
                }
            };
            Ok(Beating::pipe(cx, beating)?)
        }

        async fn beat(&mut self, (): (), _: &mut Context) -> Result<(), BoxError> {
            (self.0)("child");
            Ok(())
        }
    }

    let leases = Leases::new();
    let network = Network::builder(3).seeds(0..3).invariants(Vec::new()).each(move |_, node| {
        node.preset(tellwire::settings::Preset::Lan).lease(leases.another_way())
    });
    let network = network.start().await.unwrap();
    network.members().all_up(3).await;
    let (record, mut beats) = collector();
    let heart = Heart(Arc::new(record));
    let singleton = network.node(0).unwrap().singleton_with("heart", move |node, run| {
        let heart = heart.clone();
        node.serve(Beating, run.path, move || heart.clone()).spawn()
    });
    singleton.start().unwrap();
    beats.next().await;
    network.isolate(0).unwrap();
    sleep(2 * SECOND).await;
    beats.drain();
    sleep(SECOND / 2).await;
    assert!(beats.drain().is_empty());
    network.recover();
    let resumed = beats.take(4).await;
    assert!(resumed.contains(&"pipe") && resumed.contains(&"child"));
}

#[tokio::test(start_paused = true)]
async fn child_inherits_the_access_rule_of_its_parent() {
    let (ada, bob) = Net::Mem(InProcessNetwork::new()).pair().await;
    let (branch, mut events) = branch(1);
    let builder = ada.serve(Tree, "/user/root", move || branch.clone());
    builder.only_from(Peers::Members).spawn().unwrap();
    events.take(2).await;
    let ask = async |path| bob.resolve(ada.path(path)).unwrap().ask::<_, ()>(&PING, LONG).await;
    let refused = ask("/user/root").await;
    assert!(refused.is_err());
    assert_eq!(ask("/user/root/child").await, refused);
}

#[tokio::test(start_paused = true)]
async fn builder_cannot_outlive_its_parent() {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let (record, mut builders) = collector::<ServeBuilder<Tree, Branch>>();
    let build = async |record: &mut Box<dyn Fn(_) + Send>, (): (), cx: &mut Context| {
        record(cx.serve(Tree, "child", || branch(0).0));
        cx.stop();
    };
    let parent = node.spawn_with("/user/root", Box::new(record) as _, build).unwrap();
    node.resolve(parent.path()).unwrap().tell(&()).unwrap();
    parent.stopped().await;
    assert_eq!(builders.next().await.spawn().unwrap_err(), RegisterError::ParentStopped);
}

#[tokio::test(start_paused = true)]
async fn depth_is_bounded() {
    struct Nest(Arc<dyn Fn(RegisterError) + Send + Sync>);

    impl Actor<()> for Nest {
        async fn on_start(&mut self, cx: &mut Context) {
            if let Err(error) = cx.spawn("child", Self(Arc::clone(&self.0))) {
                (self.0)(error);
            }
        }

        async fn receive(&mut self, (): (), _: &mut Context) {}
    }

    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let (record, mut errors) = collector();
    node.spawn("/user/root", Nest(Arc::new(record))).unwrap();
    assert!(matches!(errors.next().await, RegisterError::Path(_)));
}

fn branch(descendants: u32) -> (Branch, Collected<String>) {
    let (record, events) = collector();
    (Branch { descendants, child: None, record: Arc::new(record) }, events)
}

/// Starts a root and its descendants.
async fn tree(descendants: u8) -> (Node, LocalActor, Collected<String>) {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let (branch, mut events) = branch(descendants.into());
    let root = node.serve(Tree, "/user/root", move || branch.clone()).spawn().unwrap();
    events.take(usize::from(descendants) + 1).await;
    (node, root.into(), events)
}

fn at(node: &Node, below_root: &str) -> TypedRef<Tree> {
    node.resolve_typed(format!("/user/root{below_root}")).unwrap()
}
