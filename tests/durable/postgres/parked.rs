//! Parked records of followers whose positions are in PostgreSQL. Each test also runs with a file,
//! which must give the same results.

use std::fs;

use tellwire::journal::{Committed, Follower, Journal, Store};
use tellwire::node::Context;
use tellwire::transport::InProcessNetwork;
use tellwire::{BoxError, Node};
use tokio::sync::mpsc;

use crate::common::within;
use crate::fixtures::{Backend, WAIT, eventually};
use crate::store_copy::{copy, route};

/// The name of the follower.
const NAME: &str = "billing";
const MODES: [Mode; 3] = [Mode::Deferred, Mode::Transactional, Mode::TransactionsOnly];

/// How the actor records that it has handled an order.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Mode {
    /// The node saves the position in its offset store.
    Deferred,
    /// The actor commits the position to the node's offset store.
    Transactional,
    /// The actor commits the position, and the node has no offset store.
    TransactionsOnly,
}

struct Billing {
    mode: Mode,
    store: Store,
    failing: Vec<u64>,
    billed: mpsc::UnboundedSender<u64>,
}

impl Billing {
    async fn handle(&mut self, order: u64, cx: &mut Context) -> Result<(), BoxError> {
        if self.failing.contains(&order) {
            return Err("the order fails".into());
        }
        let is_new = self.mode == Mode::Deferred
            || self.store.transaction().handled(cx).commit().await? == Committed::Now;
        if is_new {
            self.billed.send(order)?;
        }
        Ok(())
    }
}

/// One run of a program that bills the orders of a journal. Each order equals its record number.
///
/// A node saves only its first position immediately, and those that fill a gap.
struct Run {
    node: Node,
    positions: Store,
    orders: Journal<u64>,
    billed: mpsc::UnboundedReceiver<u64>,
}

impl Run {
    async fn start(mode: Mode, orders: Store, positions: Store, failing: &[u64]) -> Self {
        let mut builder = Node::builder("Test").transport(InProcessNetwork::new());
        if mode != Mode::TransactionsOnly {
            builder = builder.offset_store(&positions);
        }
        let node = builder.listen("mem://pod:1").start().await.unwrap();
        let (sender, billed) = mpsc::unbounded_channel();
        let billing =
            Billing { mode, store: positions.clone(), failing: failing.to_vec(), billed: sender };
        node.spawn_with("/user/billing", billing, Billing::handle).unwrap();
        let orders = node.journal("orders", &orders).unwrap();
        Self { node, positions, orders, billed }
    }

    /// Appends the missing orders up to `last`, and waits until the follower has passed them.
    async fn follow(&self, last: u64) -> Follower {
        for order in self.orders.newest().await.unwrap() + 1..=last {
            self.orders.append(&order).await.unwrap();
        }
        let actor = self.node.resolve("/user/billing").unwrap();
        let follower = self.orders.follow(&actor).named(NAME).max_attempts(1).start().unwrap();
        assert!(within("the bills", follower.when_confirmed(last)).await);
        follower
    }

    /// Removes the follower, and then follows the journal from its start.
    async fn follow_again(&self, last: u64) -> Follower {
        assert_eq!(self.orders.remove_follower(NAME).await, Ok(true));
        self.follow(last).await
    }

    async fn retry(&self, order: u64) {
        assert_eq!(self.orders.retry(NAME, order..=order).await, Ok(1));
        eventually(async || {
            let parked = self.orders.parked().await.unwrap();
            parked.iter().all(|record| record.number != order).then_some(())
        })
        .await;
    }

    /// Returns the orders that the run has billed.
    async fn end(mut self, follower: Follower) -> Vec<u64> {
        // This write also flushes the pending position.
        self.node.journal::<u64>("runs", &self.positions).unwrap().append(&0).await.unwrap();
        self.node.shutdown(WAIT).await;
        drop(follower);
        std::iter::from_fn(|| self.billed.try_recv().ok()).collect()
    }
}

/// Guarantee: parked-after-restore.
#[tokio::test]
async fn records_parked_after_journal_backup_are_redelivered() {
    for positions in Backend::all() {
        for mode in MODES {
            let orders = Backend::file();
            let Backend::File(folder) = &orders else { unreachable!() };
            let backup = folder.path().join("backup");
            let run = Run::start(mode, orders.open().await, positions.open().await, &[]).await;
            run.orders.append_all(&[1, 2, 3, 4]).await.unwrap();
            run.node.shutdown(WAIT).await;
            drop(run);
            orders.open().await.back_up(&backup).await.unwrap();

            let runs: [(&[u64], &[u64]); 4] =
                [(&[1, 2, 3], &[4]), (&[1, 3], &[2]), (&[], &[1, 3]), (&[], &[])];
            for (failing, billed) in runs {
                drop(orders.open().await);
                fs::copy(&backup, folder.path().join("store")).unwrap();
                let run =
                    Run::start(mode, orders.open().await, positions.open().await, failing).await;
                let follower = run.follow(4).await;
                assert_eq!(run.end(follower).await, billed, "{mode:?}");
            }
        }
    }
}

#[tokio::test]
async fn removed_follower_receives_the_parked_records_that_no_retry_has_handled() {
    for positions in Backend::all() {
        for mode in MODES {
            let orders = Backend::file();
            let start = async |failing: &[u64]| {
                Run::start(mode, orders.open().await, positions.open().await, failing).await
            };
            let run = start(&[1, 2, 3]).await;
            let follower = run.follow(4).await;
            assert_eq!(run.end(follower).await, [4], "{mode:?}");

            // The retry arrives in a later term than its record.
            let run = start(&[]).await;
            let follower = run.follow(5).await;
            run.retry(2).await;
            assert_eq!(run.end(follower).await, [5, 2], "{mode:?}");

            let run = start(&[]).await;
            let follower = run.follow_again(6).await;
            assert_eq!(run.end(follower).await, [1, 3, 6], "{mode:?}");
        }
    }
}

/// At the time of the retry, the position is still before the record, and has no gap to close.
#[tokio::test]
async fn retry_of_the_last_record_is_committed_only_once() {
    for positions in Backend::all() {
        let orders = Store::in_memory();
        let start = async |failing: &[u64]| {
            Run::start(Mode::Transactional, orders.clone(), positions.open().await, failing).await
        };
        let run = start(&[2]).await;
        let follower = run.follow(2).await;
        assert_eq!(run.end(follower).await, [1]);

        let run = start(&[]).await;
        let follower = run.follow(2).await;
        run.retry(2).await;
        assert!(follower.when_confirmed(run.orders.append(&3).await.unwrap()).await);
        let follower = run.follow_again(4).await;
        assert_eq!(run.end(follower).await, [2, 3, 4]);
    }
}

#[tokio::test]
async fn copy_of_a_store_keeps_the_parked_records_unhandled() {
    let Some(route) = route() else { return };
    let start = async |backend: &Backend, failing: &[u64]| {
        let store = backend.open().await;
        Run::start(Mode::Transactional, store.clone(), store, failing).await
    };
    let mut failing = vec![3, 1, 4, 2];
    let run = start(&route[0], &failing).await;
    let follower = run.follow(5).await;
    assert_eq!(run.end(follower).await, [5]);
    for pair in route.windows(2) {
        copy(&pair[0], &pair[1]).await;
        let repaired = failing.pop().unwrap();
        let run = start(&pair[1], &failing).await;
        let follower = run.follow_again(5).await;
        assert_eq!(run.end(follower).await, [repaired]);
    }
}
