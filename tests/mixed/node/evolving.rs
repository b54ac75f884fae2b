//! An entity whose state and message have other layouts in the release than in the current version.

use std::error::Error;
use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::node::Context;
use tellwire::time::Schedule;
use tellwire::{BoxError, Node, Store};

use super::endpoint;
use super::storage::TIMEOUT;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Game {
    seats: Seats,
    reminders: u32,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Seats {
    /// The current version must keep this field, and the release must find it again.
    #[cfg(released)]
    streak: u32,
    moves: Vec<u32>,
}

#[cfg(released)]
#[derive(Serialize, Deserialize)]
struct Move {
    from: u32,
    to: u32,
}

#[cfg(not(released))]
#[derive(Serialize, Deserialize)]
struct Move {
    to: u32,
    from: u32,
}

tellwire::remote_messages! {
    table GAMES, codec = Bincode;
    "mixed.v1.Game" => Game { evolve },
    "mixed.v1.Move" => Move,
}

/// Answers `shards`, and `move FROM TO` with the owner's view of the game.
pub(super) async fn run(url: &str, seeds: &[String]) -> Result<(), Box<dyn Error>> {
    let store = Store::connect(url).await?;
    let seed = seeds.first().cloned().unwrap_or_else(endpoint);
    let node = Node::builder("Mixed").listen(endpoint()).seeds([seed]).start().await?;
    let games = node.entities_with("game", Game::default(), play);
    let games = games.shards(16).persist_in(&store).start()?;
    println!("{}", node.address());
    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        match line?.split(' ').collect::<Vec<_>>()[..] {
            ["shards"] => println!("{}", games.shards().len()),
            ["move", key, from, to] => {
                let next = Move { from: from.parse()?, to: to.parse()? };
                let reply = node.entity("game", key).ask(&next, TIMEOUT).await;
                println!("{}", reply.unwrap_or_else(|error| format!("failed {error:?}")));
            }
            _ => return Err("unknown command".into()),
        }
    }
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Records a move as two digits. The move from 0 to 0 only reads the game.
async fn play(game: &mut Game, next: Move, cx: &mut Context) -> Result<(), BoxError> {
    let reminder = Move { from: 8, to: 9 };
    if (next.from, next.to) == (reminder.from, reminder.to) {
        game.reminders += 1;
        return Ok(());
    } else if next.to > 0 {
        game.seats.moves.push(10 * next.from + next.to);
        cx.set_reminder("tick", Schedule::every(Duration::from_secs(1)), &reminder)?;
    }
    #[cfg(released)]
    let streak = {
        game.seats.streak += u32::from(next.to > 0);
        game.seats.streak.to_string()
    };
    #[cfg(not(released))]
    let streak = "unknown";
    let moves = Vec::from_iter(game.seats.moves.iter().map(u32::to_string)).join(",");
    Ok(cx.reply(&format!("{streak} {moves} {}", game.reminders))?)
}
