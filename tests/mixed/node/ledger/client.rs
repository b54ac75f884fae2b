//! A client of the ledger, which finds the hosts through the database.

use std::error::Error;
use std::io;

use serde_json::{Value, json};
use tellwire::Node;
use tellwire::entity::Span;

use super::load::{Caller, Pattern};
use super::release::Account;
use super::{ENTRIES, Feed, KIND, follow_changes};
use crate::storage::TIMEOUT;

/// Answers each command with one line of JSON.
pub(crate) async fn run(url: &str, number: u64) -> Result<(), Box<dyn Error>> {
    let node = Node::builder("Mixed").client().database(url).start().await?;
    let caller = Caller::new(&node, number);
    let mut loads = Vec::new();
    println!("{}", node.address());

    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        let mut answer = Value::Null;
        match line?.split(' ').collect::<Vec<_>>()[..] {
            ["steady", ref keys @ ..] => loads.push(caller.start(Pattern::Steady, keys)),
            ["burst", key] => loads.push(caller.start(Pattern::Burst, &[key])),
            ["stop"] => loads.pop().ok_or("no load is running")?.stop().await?,
            ["deposit", gate, ref keys @ ..] => {
                answer = json!(caller.deposit_in_each(keys, gate.parse()?).await);
            }
            ["calls"] => answer = json!(caller.take_calls().await),
            ["follow"] => follow_changes(&node).await?,
            ["feed"] => answer = node.service(|_| Feed::default()).take().await,
            ["read", key] => answer = read(&node, key).await?,
            _ => return Err("unknown command".into()),
        }
        println!("{answer}");
    }
    Ok(())
}

/// Returns the state of an account, and then its rows, which may include later commits.
async fn read(node: &Node, key: &str) -> Result<Value, Box<dyn Error>> {
    let account = node.entity(KIND, key);
    let state = account.read::<Account>(TIMEOUT).await?.unwrap_or_default();
    let mut rows = Vec::new();
    let mut after = None;
    loop {
        let page = account.read_rows(ENTRIES, Span::all().after(after), TIMEOUT).await?;
        for row in page.entries {
            rows.push(json!({ "key": key, "position": row.id, "entry": row.value? }));
        }
        after = page.next;
        if after.is_none() {
            return Ok(json!({ "state": state, "rows": rows }));
        }
    }
}
