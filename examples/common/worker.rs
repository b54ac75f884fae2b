//! The worker of `wordcount`, and the messages exchanged with the coordinator.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Settings;
use tellwire::membership::ClusterSettings;
use tellwire::membership::downing::{Alone, KeepOldest};
use tellwire::node::StartError;
use tellwire::prelude::*;
use tellwire_json::Json;

use crate::failure::Failure;
use crate::report::NodeStats;
use crate::words::{self, Counts};

/// The notification that a worker has joined, with the path of its counter actor.
#[derive(Serialize, Deserialize)]
pub(crate) struct Joined {
    pub(crate) counter: ActorPath,
}

/// The request to count the words of a batch.
#[derive(Serialize, Deserialize)]
pub(crate) struct CountWords {
    pub(crate) lines: Vec<String>,
}

/// The request for the statistics of the worker's node.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReportStats;

/// The reply to `CountWords`.
#[derive(Serialize, Deserialize)]
pub(crate) struct WordCounts {
    pub(crate) counts: Counts,
}

remote_messages! {
    /// The requests, in a compact binary format.
    table REQUESTS, codec = Bincode;
    "wordcount.v1.Joined" => Joined,
    "wordcount.v1.CountWords" => CountWords,
    "wordcount.v1.ReportStats" => ReportStats,
}

remote_messages! {
    /// The replies, in a readable format.
    table REPLIES, codec = Json;
    "wordcount.v1.WordCounts" => WordCounts,
    "wordcount.v1.NodeStats" => NodeStats,
}

/// Starts the node of this process. A worker passes the coordinator's address as `seed`.
pub(crate) async fn start_node(seed: Option<&Address>) -> Result<Node, StartError> {
    let mut settings = Settings::local();
    // Use a short timeout, so that shutdown does not wait for a killed worker to be downed.
    settings.cluster.leave_timeout = Duration::from_secs(2);
    let node = Node::builder("WordCount").listen("tcp://127.0.0.1:0").settings(settings);
    // The coordinator is the oldest member, and survives even without any workers.
    let node =
        node.cluster_settings(ClusterSettings::local()).downing(KeepOldest::new(Alone::Keep));
    let node = node.require(REQUESTS).require(REPLIES);
    match seed {
        Some(seed) => node.seeds([seed]).start().await,
        None => node.start().await,
    }
}

/// Runs a worker until the coordinator stops it.
pub(crate) async fn run(seed: &str) -> Result<(), Failure> {
    let seed: Address = seed.parse()?;
    let node = start_node(Some(&seed)).await?;
    node.cluster().when_up().await?;
    let counter = node.actor::<CounterMessage, _>("/user/counter", Counter { node: node.clone() });
    let counter = counter.accept::<CountWords>().accept::<ReportStats>().spawn()?;
    let coordinator = node.resolve("/user/coordinator".parse::<ActorPath>()?.at(&seed)?)?;
    coordinator.tell(&Joined { counter: counter.path().clone() })?;
    // The coordinator holds the other end of this pipe, so the pipe closes when the coordinator
    // finishes or crashes.
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// An actor that counts words and reports the statistics of its node.
struct Counter {
    node: Node,
}

/// The counter actor's message type. Each accepted wire message converts into this enum.
enum CounterMessage {
    Count(CountWords),
    Report,
}

impl From<CountWords> for CounterMessage {
    fn from(batch: CountWords) -> Self {
        Self::Count(batch)
    }
}

impl From<ReportStats> for CounterMessage {
    fn from(_: ReportStats) -> Self {
        Self::Report
    }
}

impl Actor<CounterMessage> for Counter {
    async fn receive(&mut self, message: CounterMessage, cx: &mut Context) {
        let replied = match message {
            CounterMessage::Count(CountWords { lines }) => {
                let counts = words::count(lines.iter().map(String::as_str));
                cx.reply(&WordCounts { counts })
            }
            CounterMessage::Report => cx.reply(&NodeStats::from(self.node.stats())),
        };
        if let Err(error) = replied {
            eprintln!("wordcount: a worker failed to reply: {error}");
        }
    }
}

/// A generous timeout for operations that normally complete quickly.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
