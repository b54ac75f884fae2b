//! A stress test of children and pipes on several threads.

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use tellwire::node::ServeBuilder;
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tokio::task::yield_now;

use crate::common::{LONG, Net, within};

const WORK: u32 = 0;
const PANIC: u32 = 1;

/// The output of a pipe, which identifies the pipe and the start of its actor.
struct Output {
    pipe: u64,
    start: u64,
}

tellwire::protocol! { Family, trait FamilyActor { command: u32, output(local): Output } }

#[derive(Default)]
struct Ledger {
    /// Each running descendant and each pending pipe holds a clone.
    alive: Arc<()>,
    last_id: AtomicU64,
    outputs: Mutex<BTreeSet<u64>>,
    violations: Mutex<Vec<&'static str>>,
}

impl Ledger {
    fn check(&self, holds: bool, violation: &'static str) {
        if !holds {
            self.violations.lock().unwrap().push(violation);
        }
    }

    fn check_no_dependents(&self) {
        self.check(Arc::strong_count(&self.alive) == 1, "a child or a pipe has outlived its run");
    }
}

struct Member {
    ledger: Arc<Ledger>,
    start: u64,
    /// Takes builders to another thread. Only the root has a sender.
    builders: Option<mpsc::Sender<ServeBuilder<Family, Self>>>,
    _alive: Option<Arc<()>>,
}

impl Member {
    fn child(&self, name: &str, cx: &Context) -> ServeBuilder<Family, Self> {
        let ledger = Arc::clone(&self.ledger);
        cx.serve(Family, name, move || Self {
            ledger: Arc::clone(&ledger),
            start: ledger.last_id.fetch_add(1, Ordering::Relaxed),
            builders: None,
            _alive: Some(Arc::clone(&ledger.alive)),
        })
    }

    fn work(&self, cx: &mut Context) -> Result<(), BoxError> {
        let pipe = self.ledger.last_id.fetch_add(1, Ordering::Relaxed);
        let output = Output { pipe, start: self.start };
        let alive = Arc::clone(&self.ledger.alive);
        Family::pipe(cx, async move {
            let _alive = alive;
            for _ in 0..pipe % 4 {
                yield_now().await;
            }
            output
        })?;
        if let Some(builders) = &self.builders {
            let spawned = self.child("child", cx).spawn();
            self.ledger.check(spawned.is_ok(), "the path of a child is not free");
            builders.send(self.child("child", cx)).unwrap();
        } else if cx.path().name() == "child" {
            self.child("grandchild", cx).spawn()?;
        }
        Ok(())
    }
}

impl FamilyActor for Member {
    async fn on_start(&mut self, cx: &mut Context) -> Result<(), BoxError> {
        if self.builders.is_some() {
            self.ledger.check_no_dependents();
        }
        self.work(cx)
    }

    async fn command(&mut self, command: u32, cx: &mut Context) -> Result<(), BoxError> {
        if command == PANIC { resume_unwind(Box::new("planned")) } else { self.work(cx) }
    }

    async fn output(&mut self, output: Output, _: &mut Context) -> Result<(), BoxError> {
        let is_first = self.ledger.outputs.lock().unwrap().insert(output.pipe);
        self.ledger.check(is_first, "a pipe has yielded twice");
        self.ledger.check(output.start == self.start, "an output has reached another start");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn children_and_pipes_end_with_the_run_of_their_parent() {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let ledger = Arc::new(Ledger::default());
    let (builders, received) = mpsc::channel::<ServeBuilder<Family, Member>>();
    // A builder may be refused here, because it races with the end of its parent's run.
    let spawner =
        std::thread::spawn(move || received.iter().filter_map(|it| it.spawn().ok()).count());
    for round in 0..40 {
        let (shared, builders) = (Arc::clone(&ledger), builders.clone());
        let factory = move || Member {
            ledger: Arc::clone(&shared),
            start: shared.last_id.fetch_add(1, Ordering::Relaxed),
            builders: Some(builders.clone()),
            _alive: None,
        };
        let root = node.serve(Family, "/user/root", factory).spawn().unwrap();
        for step in 0..30 {
            root.tell(&if (round + step) % 3 == 0 { PANIC } else { WORK }).unwrap();
        }
        root.ask(&WORK, LONG).await.unwrap();
        root.tell(&(round % 2)).unwrap();
        root.stop();
        within("the stop", root.stopped()).await;
        ledger.check_no_dependents();
        ledger.check(!node.directory().contains("/user/root/child"), "a child has kept its path");
    }
    drop(builders);
    tokio::task::spawn_blocking(|| spawner.join()).await.unwrap().unwrap();
    assert_eq!(*ledger.violations.lock().unwrap(), [""; 0]);
}
