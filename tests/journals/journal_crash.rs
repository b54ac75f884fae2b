//! Tests of record redelivery after the journal's node is killed.

use std::time::Duration;

use tellwire::Node;
use tellwire::journal::{FollowError, Follower, Journal, Store};
use tellwire::node::{Context, Delivery};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use crate::common::{Net, within};

/// A node with a journal that two workers share.
///
/// The node has its own runtime, so that the node can stop like a killed process: immediately, and
/// without notifying its peers.
struct KillableNode {
    runtime: Option<Runtime>,
    _node: Node,
    numbers: Journal<u64>,
    follower: Follower,
    /// The mailbox of the slow worker, which holds records without confirming them.
    slow: mpsc::Receiver<Delivery<u64>>,
    /// The records that the fast worker has handled.
    fast: mpsc::UnboundedReceiver<u64>,
}

impl KillableNode {
    async fn start(store: &Store) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = { runtime }.worker_threads(1).enable_all().build().unwrap();
        let store = store.clone();
        let starting = runtime.spawn(async move {
            let node = Net::Tcp.builder().start().await.unwrap();
            let (mailbox, slow) = mpsc::channel(8);
            node.register::<u64, _>("/user/slow", mailbox).unwrap();
            let (done, fast) = mpsc::unbounded_channel();
            let work = async |done: &mut mpsc::UnboundedSender<u64>,
                              number: u64,
                              _: &mut Context| { done.send(number) };
            node.spawn_with("/user/fast", done, work).unwrap();
            let workers = node.group("workers");
            for path in ["/user/slow", "/user/fast"] {
                workers.join(path).unwrap();
            }
            let numbers = node.journal::<u64>("numbers", &store).unwrap();
            loop {
                match numbers.share(&workers).start() {
                    Ok(follower) => {
                        return Self { runtime: None, _node: node, numbers, follower, slow, fast };
                    }
                    // The follower of the killed node has not stopped yet.
                    Err(FollowError::Twice { .. }) => {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        });
        let started = starting.await.unwrap();
        Self { runtime: Some(runtime), ..started }
    }
}

/// Kills the node by shutting down its runtime.
fn kill(killable: KillableNode) {
    if let Some(runtime) = killable.runtime {
        runtime.shutdown_background();
    }
}

#[tokio::test]
async fn records_after_slow_record_are_not_all_redelivered() {
    let store = Store::in_memory();
    let mut killable = KillableNode::start(&store).await;
    let slow_record = loop {
        killable.numbers.append(&1).await.unwrap();
        tokio::select! {
            slow_record = killable.slow.recv() => break slow_record,
            // The fast worker received the record; try again.
            _ = killable.fast.recv() => {}
        }
    };
    let mut last = 0;
    for _ in 0..10 {
        // By the time the worker receives a record, the journal knows that the previous record was
        // handled.
        last = killable.numbers.append(&1).await.unwrap();
        within("a record", killable.fast.recv()).await.unwrap();
    }
    kill(killable);
    drop(slow_record);
    let mut killable = KillableNode::start(&store).await;
    killable.slow.close();
    // The slow worker may have received a record before its mailbox was closed. Drop the record, so
    // that the fast worker takes over.
    while killable.slow.recv().await.is_some() {}
    assert!(within("all confirmations", killable.follower.when_confirmed(last)).await);
    let mut redelivered = 0;
    while killable.fast.try_recv().is_ok() {
        redelivered += 1;
    }
    kill(killable);
    assert!((1..11).contains(&redelivered), "{redelivered} of {last} records were redelivered");
}
