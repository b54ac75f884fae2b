//! A chat room without a server, built on a group: each line is broadcast to all group members.
//!
//! Run each command in its own terminal, then type a line. End the input (Ctrl-D) to leave.
//!
//! ```text
//! cargo run --example chat -- --listen tcp://127.0.0.1:2551 --name ada
//! cargo run --example chat -- --seed tcp://127.0.0.1:2551 --name bob
//! ```
//!
//! ```text
//!   bob, at /user/bob                        ada and the other members print
//!    │ ── joins the group `room` ─────────▶ │   "* bob is here"
//!    │ ── Line("hello"), to all ──────────▶ │   "bob: hello"
//!    │ ── leaves the group ───────────────▶ │   "* bob left"
//! ```
//!
//! The nodes form a cluster, and any member can serve as the seed. The room stays open while at
//! least one participant remains.
#![expect(clippy::print_stdout, reason = "the example prints the chat messages")]

#[path = "common/failure.rs"]
mod failure;
#[path = "common/terminal.rs"]
mod terminal;

use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Settings;
use tellwire::address::Endpoint;
use tellwire::group::{Group, GroupChange};
use tellwire::membership::ClusterSettings;
use tellwire::membership::downing::{Alone, KeepOldest};
use tellwire::node::Delivery;
use tellwire::prelude::*;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::failure::Failure;

/// A chat message.
#[derive(Serialize, Deserialize)]
struct Line(String);

remote_messages! {
    table CHAT, codec = Bincode;
    "chat.v2.Line" => Line,
}

/// The command-line arguments. Without a seed, the node forms a new cluster and opens the room.
struct Arguments {
    listen: Endpoint,
    seed: Option<Address>,
    name: String,
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned());
    let outcome = match parse_arguments(args) {
        Ok(arguments) => chat(arguments).await,
        Err(failure) => Err(failure),
    };
    outcome.map_or_else(|failure| failure.report("chat"), |()| ExitCode::SUCCESS)
}

async fn chat(Arguments { listen, seed, name }: Arguments) -> Result<(), Failure> {
    let node = Node::builder("Chat").listen(listen).settings(Settings::local()).require(CHAT);
    let node =
        node.cluster_settings(ClusterSettings::local()).downing(KeepOldest::new(Alone::Keep));
    let node = node.seeds(&seed).start().await?;
    match &seed {
        Some(seed) => wait_until_joined(&node, seed).await?,
        None => {
            node.cluster().join([node.address()]).await?;
            println!("* the room is open at {}", node.address().endpoint());
        }
    }
    let outcome = run_session(&node, &name).await;
    node.shutdown(TIMEOUT).await;
    outcome
}

/// Waits until the node has joined the seed's cluster.
async fn wait_until_joined(node: &Node, seed: &Address) -> Result<(), Failure> {
    if let Ok(up) = timeout(2 * TIMEOUT, node.cluster().when_up()).await {
        up?;
        return Ok(());
    }
    let associations = node.associations();
    let association = associations.iter().find(|association| association.address == *seed);
    let reason =
        association.and_then(|association| association.last_failure.clone()).unwrap_or_default();
    Err(Failure::run(format!("timed out joining the cluster through {seed}: {reason}")))
}

/// Broadcasts typed lines and prints received lines, until the input ends.
async fn run_session(node: &Node, name: &str) -> Result<(), Failure> {
    let (inbox, mut received) = mpsc::channel::<Delivery<Line>>(INBOX_CAPACITY);
    let me = node.register::<Line, _>("/user".parse::<ActorPath>()?.child(name)?, inbox)?;
    let room = node.group("room").sent_by(&me);
    room.join(&me)?;
    println!("* you are in the room");
    let mut typed = terminal::stdin_lines();
    let mut changes = room.changes();
    loop {
        // Biased, so that a participant's last lines are printed before the notice of departure.
        tokio::select! { biased;
            Some(Delivery { message: Line(text), envelope, .. }) = received.recv() => {
                // A leaving participant sends a final ask. The reply confirms that all of the
                // participant's earlier lines were received.
                if let Some(asker) = envelope.reply {
                    asker.reply(&())?;
                    continue;
                }
                // tellwire has verified that the sender's path belongs to the node that sent the
                // line.
                let Some(sender) = envelope.sender.filter(|path| **path != me) else { continue };
                println!("{}: {}", sender.name(), terminal::printable(&text));
            }
            Some(change) = changes.next() => match change {
                GroupChange::Joined(path) if path != me => println!("* {} is here", path.name()),
                GroupChange::Left(path) if path != me => println!("* {} left", path.name()),
                _ => {}
            },
            text = typed.recv() => match text {
                Some(text) => broadcast(node, &room, &me, &Line(text)).await,
                None => break,
            },
            _ = tokio::signal::ctrl_c() => break,
        }
    }
    for member in room.members().into_iter().filter(|member| *member != me) {
        // Wait until each member has received all lines. Ignore errors, because a member may
        // already have left.
        drop(node.resolve(member)?.ask_if_up::<_, ()>(&Line(String::new()), TIMEOUT).await);
    }
    room.leave(&me)?;
    Ok(())
}

/// Broadcasts a line. If a member's queue is full, waits up to `TIMEOUT` for capacity.
async fn broadcast(node: &Node, room: &Group, me: &ActorPath, line: &Line) {
    let Err(missed) = room.tell_all(line) else { return };
    for (path, _) in missed.refused {
        let Ok(member) = node.resolve(&path) else { continue };
        if !matches!(timeout(TIMEOUT, member.sent_by(me).send(line)).await, Ok(Ok(()))) {
            eprintln!("chat: failed to deliver a line to {}", path.name());
        }
    }
}

fn parse_arguments(mut args: impl Iterator<Item = String>) -> Result<Arguments, Failure> {
    let mut listen = None;
    let mut seed = None;
    let mut name = None;
    while let Some(option) = args.next() {
        let slot = match option.as_str() {
            "--listen" => &mut listen,
            "--seed" => &mut seed,
            "--name" => &mut name,
            _ => return Err(Failure::usage(format!("unknown option `{option}`; {USAGE}"))),
        };
        *slot = Some(args.next().ok_or_else(|| Failure::usage(USAGE))?);
    }
    let name = name.ok_or_else(|| Failure::usage(USAGE))?;
    if seed.is_none() && listen.is_none() {
        return Err(Failure::usage(USAGE));
    }
    let listen = listen.as_deref().unwrap_or("tcp://127.0.0.1:0");
    let listen = listen.parse().map_err(Failure::usage)?;
    let address = |seed: String| seed.parse::<Endpoint>()?.with_system("Chat");
    let seed = seed.map(address).transpose().map_err(Failure::usage)?;
    Ok(Arguments { listen, seed, name })
}

const USAGE: &str =
    "usage: chat (--listen ENDPOINT | --seed ENDPOINT [--listen ENDPOINT]) --name NAME";
/// The timeout for sending and for leaving. Joining the room may take twice as long.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The number of received lines that can wait to be printed. Beyond this limit, backpressure slows
/// the senders.
const INBOX_CAPACITY: usize = 1_024;
