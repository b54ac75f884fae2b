//! Sessions whose protocol has a refusal only in the current version, and a registry that watches
//! sessions by path.

use std::collections::HashMap;
use std::error::Error;
use std::io;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::node::Context;
use tellwire::{BoxError, Node, Terminated};
use tokio::sync::Mutex;

use super::endpoint;
use super::storage::TIMEOUT;

#[derive(Serialize, Deserialize)]
struct Buy(u64);

#[cfg(not(released))]
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("sold out")]
struct SoldOut;

#[derive(Serialize, Deserialize)]
enum ToRegistry {
    Watch(String),
    /// Asks for the names of the sessions that have ended.
    List,
    Ended(String),
}

impl From<Terminated> for ToRegistry {
    fn from(ended: Terminated) -> Self {
        Self::Ended(ended.path.local().to_string())
    }
}

tellwire::remote_messages! {
    table SESSIONS, codec = Bincode;
    "mixed.v1.Buy" => Buy,
    "mixed.v1.ToRegistry" => ToRegistry,
}

#[cfg(not(released))]
tellwire::remote_messages! { table REFUSALS, codec = Bincode; "mixed.v1.SoldOut" => SoldOut }

#[cfg(released)]
tellwire::protocol! { Session, trait SessionActor { buy: Buy => u64 } }

#[cfg(not(released))]
tellwire::protocol! { Session, trait SessionActor { buy: Buy => u64 | SoldOut } }

struct Shop;

impl SessionActor for Shop {
    async fn buy(&mut self, Buy(count): Buy, _: &mut Context) -> Result<u64, BoxError> {
        #[cfg(not(released))]
        if count == 0 {
            return Err(SoldOut.into());
        }
        Ok(count)
    }
}

/// Answers `start PATH`, `stop PATH`, `buy FULL_PATH COUNT`, `watch FULL_PATH`, `ended` and
/// `members`.
pub(super) async fn run(seeds: &[String]) -> Result<(), Box<dyn Error>> {
    let seed = seeds.first().cloned().unwrap_or_else(endpoint);
    let node =
        Node::builder("Mixed").listen(endpoint()).allow_plaintext().seeds([seed]).start().await?;
    let registry =
        node.actor::<ToRegistry, _>("/user/registry", keep_registry).accept::<ToRegistry>();
    let registry = node.resolve(registry.accept::<Terminated>().spawn()?.path())?;
    let mut sessions = HashMap::new();
    println!("{}", node.address());
    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        let answer = match line?.split(' ').collect::<Vec<_>>()[..] {
            ["start", path] => {
                let session = node.serve(Session, path, || Shop).spawn()?;
                node.group("sessions").join(session.path())?;
                let full_path = session.path().to_string();
                sessions.insert(path.to_owned(), session);
                full_path
            }
            ["stop", path] => {
                let session = sessions.remove(path).ok_or("no such session")?;
                session.stop();
                session.stopped().await;
                "stopped".to_owned()
            }
            ["buy", path, count] => {
                let session = node.resolve_typed::<Session>(path)?;
                let reply = session.ask(&Buy(count.parse()?), TIMEOUT).await;
                reply.map_or_else(|_| "failed".to_owned(), |reply| format!("{reply:?}"))
            }
            ["watch", path] => registry.ask(&ToRegistry::Watch(path.to_owned()), TIMEOUT).await?,
            ["ended"] => registry.ask(&ToRegistry::List, TIMEOUT).await?,
            ["members"] => node.group("sessions").members().len().to_string(),
            _ => return Err("unknown command".into()),
        };
        println!("{answer}");
    }
    Ok(())
}

async fn keep_registry(message: ToRegistry, cx: &mut Context) -> Result<(), BoxError> {
    static ENDED: Mutex<Vec<String>> = Mutex::const_new(Vec::new());
    let mut ended = ENDED.lock().await;
    match message {
        ToRegistry::Watch(path) => cx.watch(&cx.resolve(path)?)?,
        ToRegistry::List => {}
        ToRegistry::Ended(path) => ended.push(path),
    }
    if cx.is_ask() {
        cx.reply(&format!("[{}]", ended.join(",")))?;
    }
    Ok(())
}
