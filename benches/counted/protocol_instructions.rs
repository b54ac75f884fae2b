//! Asks from 64 concurrent callers to an actor that serves a `protocol!`, or to the hand-written
//! enum that the macro replaces. `benches/instructions` counts the instructions in `ask_round`.
//!
//! Usage: `protocol_instructions protocol|enum`. The program is separate from `tell_instructions`,
//! because further uses of a message type change how the compiler inlines its codec.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::node::{Fallible, TryActor};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

#[derive(Serialize, Deserialize)]
struct Note(String);

remote_messages! {
    table NOTES, codec = Bincode;
    "bench.v1.Note" => Note,
}

tellwire::protocol! {
    Echo, trait EchoActor {
        note: Note => Note,
        number: u64 => u64,
    }
}

enum Command {
    Note(Note),
    Number(u64),
}

struct Mirror;

impl EchoActor for Mirror {
    async fn note(&mut self, note: Note, _: &mut Context) -> Result<Note, BoxError> {
        Ok(note)
    }

    async fn number(&mut self, number: u64, _: &mut Context) -> Result<u64, BoxError> {
        Ok(number)
    }
}

impl TryActor<Command> for Mirror {
    type Error = BoxError;

    async fn try_receive(&mut self, command: Command, cx: &mut Context) -> Result<(), BoxError> {
        match command {
            Command::Note(note) => Ok(cx.reply(&note)?),
            Command::Number(number) => Ok(cx.reply(&number)?),
        }
    }
}

impl From<Note> for Command {
    fn from(note: Note) -> Self {
        Self::Note(note)
    }
}

impl From<u64> for Command {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

fn main() -> Result<(), BoxError> {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build()?;
    let (_nodes, echo) = runtime.block_on(start())?;
    runtime.block_on(ask(&echo))?;
    ask_round(&runtime, &echo)?;
    println!("{}", ASKERS * ASKS_PER_ASKER);
    Ok(())
}

async fn start() -> Result<([Node; 2], RemoteRef), BoxError> {
    let network = InProcessNetwork::new();
    let start =
        || Node::builder("Bench").listen("mem://bench:0").transport(network.clone()).start();
    let (sender, receiver) = (start().await?, start().await?);
    if std::env::args().any(|argument| argument == "protocol") {
        receiver.serve(Echo, "/user/echo", || Mirror).spawn()?;
    } else {
        receiver.actor("/user/echo", Fallible(Mirror)).accept::<Note>().accept::<u64>().spawn()?;
    }
    let echo = sender.resolve(receiver.path("/user/echo")?)?;
    Ok(([sender, receiver], echo))
}

#[inline(never)]
fn ask_round(runtime: &Runtime, echo: &RemoteRef) -> Result<(), BoxError> {
    runtime.block_on(ask(echo))
}

async fn ask(echo: &RemoteRef) -> Result<(), BoxError> {
    let mut askers = JoinSet::new();
    for _ in 0..ASKERS {
        let echo = echo.clone();
        askers.spawn(async move {
            let note = Note("x".repeat(99));
            for _ in 0..ASKS_PER_ASKER {
                std::hint::black_box(echo.ask::<_, Note>(&note, Duration::from_secs(5)).await?);
            }
            Ok::<_, AskError>(())
        });
    }
    while let Some(asker) = askers.join_next().await {
        asker??;
    }
    Ok(())
}

const ASKERS: u64 = 64;
const ASKS_PER_ASKER: u64 = 300;
