//! The `Node` implementation: real nodes with default settings, used through the public API.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::node::Context;
use tellwire::{Node, RemoteRef};
use tokio::task::JoinSet;

use crate::Workload;
use crate::baselines::FairnessTracker;
use crate::common::BoxError;

#[derive(Serialize, Deserialize)]
struct Note {
    text: String,
}

/// The query for the number of notes received, and also its reply.
#[derive(Serialize, Deserialize)]
struct Count(u64);

tellwire::remote_messages! {
    table NOTES, codec = tellwire::codec::Bincode;
    "bench.v1.Note" => Note,
    "bench.v1.Count" => Count,
}

/// Starts the receiving node.
pub(crate) async fn receive() -> Result<Node, BoxError> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let arrived = Arc::new(AtomicU64::new(0));
    for pair in 0..PAIRS {
        let arrived = Arc::clone(&arrived);
        node.spawn(format!("/user/notes-{pair}"), move |note: Note, _: &mut Context| {
            std::hint::black_box(note.text);
            arrived.fetch_add(1, Ordering::Relaxed);
            std::future::ready(())
        })?;
    }
    node.spawn("/user/count", move |_: Count, cx: &mut Context| {
        std::future::ready(cx.reply(&Count(arrived.load(Ordering::Relaxed))))
    })?;
    Ok(node)
}

/// The sending node.
pub(crate) struct Sender {
    node: Node,
    notes: Vec<RemoteRef>,
    count: RemoteRef,
}

impl Sender {
    pub(crate) async fn start(address: &str, workload: Workload) -> Result<Self, BoxError> {
        let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
        let resolve = |pair| node.resolve(format!("{address}/user/notes-{pair}"));
        let notes = (0..workload.pairs).map(resolve).collect::<Result<_, _>>()?;
        let count = node.resolve(format!("{address}/user/count"))?;
        Ok(Self { node, notes, count })
    }

    /// Sends each pair's share of the messages, and polls until all have arrived. Returns the
    /// fairness ratio.
    pub(crate) async fn send(&self, workload: Workload) -> Result<f64, BoxError> {
        let Count(before) = self.count.ask(&Count(0), TIMEOUT).await?;
        let tracker = Arc::new(FairnessTracker::new(workload));
        let prefix = if workload.size > 250 { 3 } else { 1 };
        let mut senders = JoinSet::new();
        for (pair, notes) in (0..).zip(&self.notes) {
            let tracker = Arc::clone(&tracker);
            let notes = notes.clone();
            let note = Note { text: "x".repeat(workload.size - prefix) };
            senders.spawn(async move {
                for sent in 1..=tracker.per_sender {
                    notes.send(&note).await?;
                    tracker.record(pair, sent);
                }
                Ok::<_, BoxError>(())
            });
        }
        while let Some(sender) = senders.join_next().await {
            sender??;
        }
        let expected = before + tracker.per_sender * u64::from(workload.pairs);
        let mut last_count = before;
        let mut last_progress = Instant::now();
        loop {
            let Count(arrived) = self.count.ask(&Count(0), TIMEOUT).await?;
            if arrived >= expected {
                return Ok(tracker.fairness());
            }
            if arrived > last_count {
                (last_count, last_progress) = (arrived, Instant::now());
            } else if last_progress.elapsed() > STALL_TIMEOUT {
                return Err(format!("{} messages were lost", expected - arrived).into());
            }
        }
    }

    pub(crate) async fn stop(self) {
        self.node.shutdown(TIMEOUT).await;
    }
}

const PAIRS: u16 = 100;
/// The time without progress after which the missing messages count as lost.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(60);
