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

/// A state and a message that is the same in both versions. Only the current version has a sample
/// for `Day`, and traces the number behind it.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Week(Vec<(Day, u8)>);

#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Day(String);

impl TryFrom<String> for Day {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.ends_with("day").then_some(Self(text)).ok_or("not a day")
    }
}

tellwire::remote_messages! {
    table GAMES, codec = Bincode;
    "mixed.v1.Game" => Game { evolve },
    "mixed.v1.Move" => Move,
    "mixed.v1.Week" => Week { evolve },
}

/// Answers `shards`, `move KEY FROM TO` with the owner's view of the game, and `work KEY HOURS`
/// with the total hours of the week.
pub(super) async fn run(url: &str, seeds: &[String]) -> Result<(), Box<dyn Error>> {
    let store = Store::connect(url).await?;
    let seed = seeds.first().cloned().unwrap_or_else(endpoint);
    let node =
        Node::builder("Mixed").listen(endpoint()).allow_plaintext().seeds([seed]).start().await?;
    let games = node.entities_with("game", Game::default(), play);
    let games = games.shards(16).persist_in(&store).start()?;
    let weeks = node.entities_with("week", Week::default(), work);
    let _weeks = weeks.shards(16).persist_in(&store).start()?;
    println!("{}", node.address());
    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        match line?.split(' ').collect::<Vec<_>>()[..] {
            ["shards"] => println!("{}", games.shards().len()),
            ["move", key, from, to] => {
                let next = Move { from: from.parse()?, to: to.parse()? };
                let reply = node.entity("game", key).ask(&next, TIMEOUT).await;
                println!("{}", reply.unwrap_or_else(|error| format!("failed {error:?}")));
            }
            ["work", key, hours] => {
                let shifts = Week(vec![(Day("Monday".to_owned()), hours.parse()?)]);
                let reply = node.entity("week", key).ask(&shifts, TIMEOUT).await;
                println!("{}", reply.unwrap_or_else(|error| format!("failed {error:?}")));
            }
            _ => return Err("unknown command".into()),
        }
    }
    node.shutdown(TIMEOUT).await;
    Ok(())
}

async fn work(week: &mut Week, shifts: Week, cx: &mut Context) -> Result<(), BoxError> {
    week.0.extend(shifts.0);
    let hours: u32 = week.0.iter().map(|(_, hours)| u32::from(*hours)).sum();
    Ok(cx.reply(&hours.to_string())?)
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
