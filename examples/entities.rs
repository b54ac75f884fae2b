//! Shards 4,000 entities across four processes, and keeps them working through a crash, a join and
//! a graceful restart.
//!
//! ```text
//! cargo run --release --features entities --example entities
//! ```
//!
//! ```text
//!   players                                  hosts (a process each)
//!      │ ── Find, to a hero by name ────────▶ │   adds the gold to the hero's purse
//!      │ ◀───────────────────────── Purse ─── │
//!      │ ── all finds again ────────────────▶ │   if the purse was lost in the crash
//! ```
//!
//! Each entity is a hero in a game. State moves with an entity during rebalancing, but this example
//! does not persist it, so players resend their finds after the crash. The last line prints the
//! gold found and the gold held; the two totals are equal.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

#[path = "common/failure.rs"]
mod failure;

use std::collections::BTreeSet;
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::EntityRef;
use tellwire::membership::downing::{Alone, KeepOldest};
use tellwire::node::StartError;
use tellwire::prelude::*;
use tellwire::settings::Preset;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::failure::Failure;

/// A message that adds gold to a hero's purse. Each hero's finds are numbered from 1.
#[derive(Serialize, Deserialize)]
struct Find {
    number: usize,
    gold: u64,
}

/// A hero's state, which moves with the entity during a handoff. Also the reply to `Find`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Purse {
    finds: usize,
    gold: u64,
}

remote_messages! {
    table HEROES, codec = Bincode;
    "heroes.v1.Find" => Find,
    "heroes.v1.Purse" => Purse,
}

/// A hero's result at the end of the game.
struct Score {
    /// The total gold found.
    found: u64,
    /// The gold in the hero's purse.
    held: u64,
    /// The number of times that the hero lost its state.
    state_losses: usize,
}

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => run_game().await,
        ["--host-for", game] => run_host(game).await,
        _ => Err(Failure::usage("usage: entities")),
    };
    outcome.map_or_else(|failure| failure.report("entities"), |()| ExitCode::SUCCESS)
}

async fn run_game() -> Result<(), Failure> {
    let node = start(None).await?;
    node.cluster().join([node.address()]).await?;
    let mut hosts =
        vec![spawn_host(&node)?, spawn_host(&node)?, spawn_host(&node)?, spawn_host(&node)?];
    // A duplicate find counts only once, so lost asks are safe to retry.
    let hero = |number| node.entity("hero", &format!("hero {number}")).repeat_lost_asks();
    let heroes: Vec<EntityRef> = (0..HERO_COUNT).map(hero).collect();
    wait_for_hosts(4, &heroes).await;
    println!("{HERO_COUNT} heroes live in four processes");

    let mut players = JoinSet::new();
    let game_over = Arc::new(AtomicBool::new(false));
    for hero in &heroes {
        players.spawn(play(hero.clone(), Arc::clone(&game_over)));
    }
    sleep(Duration::from_secs(2)).await;
    hosts.remove(0).kill().await?;
    wait_for_hosts(3, &heroes).await;
    println!("one process was killed");
    hosts.push(spawn_host(&node)?);
    wait_for_hosts(4, &heroes).await;
    println!("one process was added");
    // `wait` closes the child's stdin, which makes the child shut down gracefully.
    hosts.remove(0).wait().await?;
    hosts.push(spawn_host(&node)?);
    wait_for_hosts(4, &heroes).await;
    println!("one process was restarted");
    game_over.store(true, Ordering::Relaxed);

    let mut found = 0;
    let mut held = 0;
    let mut state_losses = 0;
    while let Some(player) = players.join_next().await {
        let score = player??;
        found += score.found;
        held += score.held;
        state_losses += score.state_losses;
    }
    println!("{state_losses} heroes lost their state, and their finds were sent again");
    println!("the heroes found {found} pieces of gold and hold {held}");
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Waits until the heroes are spread across exactly `processes` processes.
async fn wait_for_hosts(processes: usize, heroes: &[EntityRef]) {
    while heroes.iter().filter_map(EntityRef::location).collect::<BTreeSet<_>>().len() != processes
    {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Sends finds to a hero until the game is over, and keeps a copy for resending.
async fn play(hero: EntityRef, game_over: Arc<AtomicBool>) -> Result<Score, Failure> {
    let mut found = Vec::new();
    let mut state_losses = 0;
    loop {
        let is_last = game_over.load(Ordering::Relaxed);
        found.push(fastrand::u64(1..=100));
        let mut number = found.len();
        let purse = loop {
            let find = Find { number, gold: found[number - 1] };
            let purse: Purse = hero.ask(&find, TIMEOUT).await?;
            if purse.finds == found.len() {
                break purse;
            }
            state_losses += usize::from(purse.finds == 0);
            number = purse.finds + 1;
        };
        if is_last {
            return Ok(Score { found: found.iter().sum(), held: purse.gold, state_losses });
        }
        sleep(Duration::from_millis(fastrand::u64(..1_000))).await;
    }
}

/// Starts a host process, which exits together with this process.
fn spawn_host(node: &Node) -> Result<Child, Failure> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--host-for", &node.address().to_string()]).stdin(Stdio::piped());
    Ok(command.kill_on_drop(true).spawn()?)
}

/// Hosts hero entities until stdin closes.
async fn run_host(game: &str) -> Result<(), Failure> {
    let node = start(Some(game.parse()?)).await?;
    let find = async |purse: &mut Purse, find: Find, cx: &mut Context| {
        if find.number == purse.finds + 1 {
            *purse = Purse { finds: find.number, gold: purse.gold + find.gold };
        }
        cx.reply(purse)
    };
    node.entities_with("hero", Purse::default(), find).in_memory().start()?;
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    node.shutdown(TIMEOUT).await;
    Ok(())
}

async fn start(seed: Option<Address>) -> Result<Node, StartError> {
    // The game's node is the oldest member, and survives even without any hosts.
    let node = Node::builder("Heroes").downing(KeepOldest::new(Alone::Keep));
    let node = node.listen("tcp://127.0.0.1:0").preset(Preset::Local);
    node.require(HEROES).seeds(seed).start().await
}

const HERO_COUNT: usize = 4_000;
/// A generous timeout for operations that normally complete quickly.
const TIMEOUT: Duration = Duration::from_secs(30);
