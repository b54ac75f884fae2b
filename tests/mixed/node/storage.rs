//! The modes that share a database.

use std::error::Error;
use std::io;
use std::time::Duration;

use tellwire::entity::{EntityRef, Span};
use tellwire::event::Reason;
use tellwire::node::{Context, Peers};
use tellwire::time::Schedule;
use tellwire::{Node, Store};

use super::endpoint;
use super::states::{INDEX, LINES, Reader, describe_edit};

pub(super) const KIND: &str = "log";
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// Short, so that a write that a crash has swallowed does not hold up the load for long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the URL of a new database, or `none` if PostgreSQL is not installed.
#[cfg(all(feature = "testkit", unix))]
pub(super) fn run_database() -> Result<(), Box<dyn Error>> {
    let server = tellwire::testkit::Postgres::start()?;
    let url = server.as_ref().map(tellwire::testkit::Postgres::database).transpose()?;
    println!("{}", url.as_deref().unwrap_or("none"));
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

/// Answers each command with one line, and shuts down gracefully when the input closes.
pub(super) async fn run_host(url: &str, seeds: &[String]) -> Result<(), Box<dyn Error>> {
    let store = Store::connect(url).await?;
    let builder = Node::builder("Mixed").listen(endpoint()).allow_plaintext();
    let node = builder.standalone().start().await?;
    let seed = seeds.first().map_or(Ok(node.address()), |seed| seed.parse())?;
    node.cluster().join([seed]).await?;
    let entities = node.entities_with(KIND, String::new(), handle);
    let entities = if std::env::args().any(|argument| argument == "--readable-host") {
        entities.readable().index(INDEX, |log: &String| log.rsplit(' ').next().map(String::from))
    } else {
        entities
    };
    let entities = entities.collection(LINES).shards(16).persist_in(&store).start()?;
    let visits = node.journal::<String>("visits", &Store::in_memory())?;
    // The released version returns no `Result`.
    _ = visits.open_to(Peers::Any);
    node.spawn("/user/billing", async |_: String, _: &mut Context| {})?;
    let mut reader = Reader::default();
    println!("{}", node.address());

    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        let answer = match line?.split(' ').collect::<Vec<_>>()[..] {
            ["shards"] => entities.shards().len().to_string(),
            ["unknown"] => node.stats().unknown_frames.to_string(),
            ["roster"] => node.cluster().explain().await?.failover.is_active().to_string(),
            ["lost"] => node.stats().dead_letters_for(Reason::UnknownManifest).to_string(),
            ["sync", peer] => {
                visits.append(&"visit ".repeat(100)).await?;
                visits.sync(&peer.parse()?).await?.sent.to_string()
            }
            ["follow", peer] => {
                let billing = node.resolve(format!("{peer}/user/billing"))?;
                let follower = visits.follow(&billing).named("billing").start()?;
                let number = visits.append(&"visit".to_owned()).await?;
                follower.when_confirmed(number).await.to_string()
            }
            ["ask", key, message] => {
                let reply = node.entity(KIND, key).ask(&message.to_owned(), TIMEOUT).await;
                reply.unwrap_or_else(|error| format!("failed {error:?}"))
            }
            ["owner", key] => {
                let owner = node.entity(KIND, key).location();
                owner.map_or("none".to_owned(), |owner| owner.to_string())
            }
            ["attempts", key] => {
                let pending = entities.pending(key).await?;
                format!("{:?}", Vec::from_iter(pending.iter().map(|message| message.attempts)))
            }
            ["once", key, id] => ask_once(&node.entity(KIND, key), id).await,
            ["purge", key] => describe_edit(entities.purge(key, TIMEOUT).await),
            ["update", key] => {
                let change = |log: &mut String| log.push_str(" updated");
                describe_edit(entities.update(key, TIMEOUT, change).await)
            }
            ref command @ ["find" | "read" | "observe" | "next", ..] => {
                reader.run(&node, command).await?
            }
            _ => return Err("unknown command".into()),
        };
        println!("{answer}");
    }
    let report = node.shutdown(TIMEOUT).await;
    if report.is_clean() { Ok(()) } else { Err(format!("{report:?}").into()) }
}

/// Sends each call through the gateway that its command names. `find` and `write` need a seed.
pub(super) async fn run_client(seeds: &[String]) -> Result<(), Box<dyn Error>> {
    let node = Node::builder("Mixed").client().allow_plaintext().seeds(seeds).start().await?;
    let mut reader = Reader::default();
    println!("{}", node.address());
    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        let answer = match &line?.split(' ').collect::<Vec<_>>()[..] {
            ["double", peer, value] => {
                let actor = node.resolve(format!("{peer}/user/double"))?;
                match actor.ask::<u64, u64>(&value.parse::<u64>()?, TIMEOUT).await {
                    Ok(doubled) => doubled.to_string(),
                    Err(error) => format!("failed {error:?}"),
                }
            }
            ["once", key, id, gateway] => {
                ask_once(&node.entity(KIND, key).via(&gateway.parse()?), id).await
            }
            ["write", key, message, id @ ..] => {
                write(&node.entity(KIND, key), message, id.first().copied()).await
            }
            command => reader.run(&node, command).await?,
        };
        println!("{answer}");
    }
    Ok(())
}

/// Sends an idempotent ask whose message is its ID.
async fn ask_once(entity: &EntityRef, id: &str) -> String {
    let reply = entity.ask_once(id, &id.to_owned(), TIMEOUT).await;
    reply.unwrap_or_else(|error| format!("failed {error:?}"))
}

/// Sends an idempotent ask if there is an ID, and otherwise a plain ask.
async fn write(entity: &EntityRef, message: &str, id: Option<&str>) -> String {
    let message = message.to_owned();
    if let Some(id) = id {
        let reply = entity.ask_once(id, &message, WRITE_TIMEOUT).await;
        reply.unwrap_or_else(|error| format!("failed {error:?}"))
    } else {
        let reply = entity.ask(&message, WRITE_TIMEOUT).await;
        reply.unwrap_or_else(|error| format!("failed {error:?}"))
    }
}

/// Runs a command, or adds the message to the state. Replies with the version and the state.
async fn handle(
    log: &mut String,
    message: String,
    cx: &mut Context,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let version = std::env::var("MIXED_VERSION")?;
    match message.split(':').collect::<Vec<_>>()[..] {
        ["get"] => {}
        #[cfg(released)]
        ["forget"] => cx.forget(),
        #[cfg(not(released))]
        ["forget"] => cx.forget(log),
        ["schedule"] => {
            let second = Duration::from_secs(1);
            cx.set_reminder("reminder", Schedule::every(second), &"reminder".to_owned())?;
            cx.start_timer("timer", Schedule::after(3_600 * second), &"timer".to_owned())?;
        }
        ["post", key] => cx.post(&cx.resolve_entity(KIND, key), &"posted".to_owned())?,
        ["relay", key, label] => {
            log.push_str(&format!(" {label}"));
            cx.post(&cx.resolve_entity(KIND, key), &format!("{label}-posted"))?;
        }
        ["request", key] => {
            let receiver = cx.resolve_entity(KIND, key);
            cx.request(&receiver, &"requested".to_owned(), &"outcome".to_owned())?;
        }
        ["outcome"] => {
            log.push_str(if cx.outcome::<String>()?.is_ok() { " replied" } else { " gave-up" });
        }
        ["put", id] => cx.rows(LINES).put(id.parse()?, &())?,
        ["list"] => {
            let page = cx.rows(LINES).list(Span::all()).await?;
            let ids = String::from_iter(page.entries.iter().map(|row| format!(" {}", row.id)));
            return Ok(cx.reply(&format!("{version}{ids}"))?);
        }
        _ => log.push_str(&format!(" {message}")),
    }
    if cx.is_ask() {
        cx.reply(&format!("{version}{log}"))?;
    }
    Ok(())
}
