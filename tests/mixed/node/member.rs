//! The mode that every release supports.

use std::error::Error;
use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::codec::Bincode;
use tellwire::node::Context;

use super::endpoint;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The oldest release cannot send a plain `u64`.
#[derive(Serialize, Deserialize)]
struct Number {
    value: u64,
}

tellwire::remote_messages! {
    /// The messages between members.
    table MESSAGES, codec = Bincode;
    "mixed.v1.Number" => Number,
}

/// Answers each command with one line, and leaves the cluster when the input closes.
pub(super) async fn run(seeds: &[String]) -> Result<(), Box<dyn Error>> {
    let seed = seeds.first().cloned().unwrap_or_else(endpoint);
    let node = Node::builder("Mixed").listen(endpoint()).seeds([seed]).start().await?;
    node.spawn("/user/double", async |number: Number, cx: &mut Context| {
        cx.reply(&Number { value: 2 * number.value })
    })?;
    println!("{}", node.address());

    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        let answer = match line?.split(' ').collect::<Vec<_>>()[..] {
            ["members"] => describe_members(&node),
            ["double", peer, value] => {
                let actor = node.resolve(format!("{peer}/user/double"))?;
                let number = Number { value: value.parse()? };
                let reply: Result<Number, _> = actor.ask(&number, TIMEOUT).await;
                match reply {
                    Ok(doubled) => doubled.value.to_string(),
                    Err(error) => format!("failed {error:?}"),
                }
            }
            _ => return Err("unknown command".into()),
        };
        println!("{answer}");
    }
    let report = node.shutdown(TIMEOUT).await;
    if report.has_left && report.in_time { Ok(()) } else { Err(format!("{report:?}").into()) }
}

/// Returns the address and the status of each member as JSON.
fn describe_members(node: &Node) -> String {
    let mut rows = Vec::new();
    for member in node.cluster().members() {
        rows.push([member.node().address().to_string(), format!("{:?}", member.status())]);
    }
    format!("{rows:?}")
}
