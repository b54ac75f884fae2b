//! Tests of the work that a singleton has passed to descendants and pipes before a handover.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tellwire::group::TypedGroup;
use tellwire::node::TypedActor;
use tellwire::prelude::*;
use tellwire::singleton::Run;
use tellwire::transport::InProcessNetwork;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(60);

struct Done;

tellwire::protocol! {
    Chain, trait ChainActor {
        start: u32 => (),
        job: u8,
        pipe_for: u64,
        done(local): Done,
    }
}

/// An actor that passes all work to its child, if it has one.
struct Link {
    child: Option<TypedActor<Chain>>,
    done: Arc<AtomicU32>,
}

impl ChainActor for Link {
    async fn start(&mut self, depth: u32, cx: &mut Context) -> Result<(), BoxError> {
        if let Some(depth) = depth.checked_sub(1) {
            let child = cx.serve(Chain, "child", link(&self.done)).spawn()?;
            child.ask(&depth, SECOND).await?;
            self.child = Some(child);
        }
        Ok(())
    }

    async fn job(&mut self, seconds: u8, _: &mut Context) -> Result<(), BoxError> {
        if let Some(child) = &self.child {
            return Ok(child.tell(&seconds)?);
        }
        sleep(Duration::from_secs(seconds.into())).await;
        self.done.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn pipe_for(&mut self, seconds: u64, cx: &mut Context) -> Result<(), BoxError> {
        if let Some(child) = &self.child {
            return Ok(child.tell(&seconds)?);
        }
        Chain::pipe(cx, async move {
            sleep(Duration::from_secs(seconds)).await;
            Done
        })?;
        Ok(())
    }

    async fn done(&mut self, Done: Done, _: &mut Context) -> Result<(), BoxError> {
        self.done.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn handover_waits_for_the_mailboxes_of_descendants() {
    for depth in 0..3 {
        let (node, root, done) = singleton(depth).await;
        for _ in 0..20 {
            root.tell_any(&1_u8).unwrap();
        }
        let report = node.shutdown(DEADLINE).await;
        assert_eq!(done.load(Ordering::Relaxed), 20, "depth {depth}");
        assert!(report.is_clean(), "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn handover_waits_for_pipes_for_a_limited_time() {
    for depth in 0..3 {
        let (node, root, done) = singleton(depth).await;
        root.tell_any(&4_u64).unwrap();
        root.tell_any(&1_000_u64).unwrap();
        let began = Instant::now();
        node.shutdown(DEADLINE).await;
        assert_eq!(done.load(Ordering::Relaxed), 1, "depth {depth}");
        assert!(began.elapsed() < 10 * SECOND, "depth {depth}");
    }
}

#[tokio::test(start_paused = true)]
async fn child_with_steady_traffic_does_not_hold_up_a_handover() {
    let (node, root, _) = singleton(1).await;
    let child = node.resolve(root.members()[0].child("child").unwrap()).unwrap();
    let traffic = async {
        while child.ask::<u32, ()>(&0, SECOND).await.is_ok() {
            sleep(SECOND / 10).await;
        }
    };
    let began = Instant::now();
    tokio::join!(traffic, node.shutdown(DEADLINE));
    assert!(began.elapsed() < 4 * SECOND, "{:?}", began.elapsed());
}

fn link(done: &Arc<AtomicU32>) -> impl Fn() -> Link + Send + 'static + use<> {
    let done = Arc::clone(done);
    move || Link { child: None, done: Arc::clone(&done) }
}

/// Starts a singleton with `depth` descendants. The counter has the number of completed jobs.
async fn singleton(depth: u32) -> (Node, TypedGroup<Chain>, Arc<AtomicU32>) {
    let builder = Node::builder("Test").transport(InProcessNetwork::new());
    let node = builder.listen("mem://node:1").single_node().start().await.unwrap();
    let done = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&done);
    let start = move |node: &Node, run: Run| node.serve(Chain, run.path, link(&counter)).spawn();
    node.singleton_with("chain", start).start().unwrap();
    let root = node.group("chain").typed::<Chain>();
    root.ask_any(&depth, DEADLINE).await.unwrap();
    (node, root, done)
}
