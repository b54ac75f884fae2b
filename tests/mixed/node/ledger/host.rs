//! A host of the ledger's accounts and tasks, which finds its cluster through the database.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tellwire::Node;
use tellwire::event::Reason;
use tellwire::membership::ClusterSettings;
use tellwire::node::Peers;

use super::settle::{Attempts, Settle};
use super::{Feed, SHARDS, follow_changes, release};
use crate::storage::TIMEOUT;

/// Long enough that a busy machine gets no member evicted.
const SILENCE: Duration = Duration::from_secs(30);
/// Short, because a shutdown would wait in vain for the tasks at a closed gate.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

/// Answers each command with one line of JSON, and shuts down gracefully when the input closes.
pub(crate) async fn run(url: &str) -> Result<(), Box<dyn Error>> {
    let mut settings = ClusterSettings::lan();
    settings.failover.silence = SILENCE;
    let builder = Node::builder("Mixed").listen("127.0.0.1:0").cluster_settings(settings);
    let node = builder.allow_subscribers(Peers::Trusted).database(url).start().await?;
    let accounts = release::host_accounts(&node)?;
    let attempts = Arc::new(Attempts::default());
    let tasks = node.tasks_of(Settle(Arc::clone(&attempts))).shards(SHARDS);
    let tasks = tasks.persist_in(&node.store()?).stop_timeout(STOP_TIMEOUT).start()?;
    let member = node.cluster().when_up().await?;
    follow_changes(&node).await?;
    println!("{}", member.node());

    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        match line?.split(' ').collect::<Vec<_>>()[..] {
            ["shards"] => println!("{}", accounts.shards().len()),
            ["members"] => println!("{}", describe_members(&node)),
            ["unknown"] => {
                let stats = node.stats();
                let messages = stats.dead_letters_for(Reason::UnknownManifest);
                println!("{}", json!({ "frames": stats.unknown_frames, "messages": messages }));
            }
            ["feed"] => println!("{}", node.service(|_| Feed::default()).take().await),
            ["pending", key] => {
                let limited = tasks.pending(&format!("limit/{key}")).await?;
                println!("{}", limited.len() + accounts.pending(key).await?.len());
            }
            ["attempts", tenant] => println!("{}", attempts.describe(tenant).await),
            ["open", gate] => {
                attempts.open(gate.parse()?);
                println!("null");
            }
            ["erase", key] => {
                accounts.erase(key, TIMEOUT).await?;
                println!("null");
            }
            ["stop-accounts"] => {
                accounts.clone().stop(TIMEOUT).await;
                println!("null");
            }
            _ => return Err("unknown command".into()),
        }
    }
    let report = node.shutdown(TIMEOUT).await;
    if report.has_left && report.in_time { Ok(()) } else { Err(format!("{report:?}").into()) }
}

/// Returns the status of each member by its address and UID.
fn describe_members(node: &Node) -> serde_json::Value {
    let mut statuses = serde_json::Map::new();
    for member in node.cluster().members() {
        statuses.insert(member.node().to_string(), format!("{:?}", member.status()).into());
    }
    statuses.into()
}
