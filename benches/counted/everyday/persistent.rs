//! Entities that are stored in a file, which another node calls.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::Task;
use tellwire::prelude::*;

use crate::bench::{Bench, Case, Outcome, WAIT, arrive, expect};
use crate::messages::{Order, Text, order, text};
use crate::nodes::{Pair, cluster};

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    ("persistent_ask_alone", |bench| asks(bench, 100, SMALL, Command::Revise)),
    ("persistent_ask_100k_alone", |bench| asks(bench, 10, LARGE, Command::Revise)),
    ("persistent_query_alone", |bench| asks(bench, 500, SMALL, Command::Query)),
    ("persistent_query_100k_alone", |bench| asks(bench, 20, LARGE, Command::Query)),
    ("persistent_read_alone", |bench| reads(bench, 200, SMALL)),
    ("persistent_read_100k_alone", |bench| reads(bench, 10, LARGE)),
    ("persistent_observe_alone", |bench| observes(bench, 100, SMALL)),
    ("persistent_observe_100k_alone", |bench| observes(bench, 5, LARGE)),
    ("ask_once_alone", |bench| asks_once(bench, 100, 100)),
    ("ask_once_32k_alone", |bench| asks_once(bench, 40, 32_000)),
    ("post_alone", |bench| effects(bench, Command::Post(text(100)))),
    ("post_32k_alone", |bench| effects(bench, Command::Post(text(32_000)))),
    ("reminder_set_alone", |bench| asks(bench, 100, SMALL, Command::SetDeadline)),
    ("reminder_fire_alone", |bench| effects(bench, Command::Remind(text(100)))),
    ("reminder_fire_32k_alone", |bench| effects(bench, Command::Remind(text(32_000)))),
    ("task_alone", |bench| effects(bench, Command::StartTask(text(100)))),
    ("task_32k_alone", |bench| effects(bench, Command::StartTask(text(32_000)))),
];

/// The numbers of lines in states of about 100 bytes and 100 kB.
pub const SMALL: u32 = 7;
pub const LARGE: u32 = 6_250;

#[derive(Serialize, Deserialize)]
pub enum Command {
    Fill { lines: u32 },
    Query,
    Revise,
    Note(Text),
    SetDeadline,
    // Each of these three commands leads to a `Done`.
    Post(Text),
    Remind(Text),
    StartTask(Text),
    Done(Text),
}

remote_messages! { pub table ACCOUNTS, codec = Bincode; "b.v1.Command" => Command }

/// An entity that replies with the revision of its order, which all commands but `Query` raise.
pub struct Account;

impl PersistentEntity for Account {
    const KIND: &'static str = "account";
    type State = Order;
    type Message = Command;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        state: &mut Order,
        command: Command,
        cx: &mut Context,
    ) -> Outcome<u64> {
        match command {
            Command::Fill { lines } => *state = order(lines),
            Command::Query => return Ok(state.id),
            Command::Revise | Command::Note(_) => {}
            Command::SetDeadline => {
                cx.set_reminder("deadline", Schedule::after(WAIT), &Command::Revise)?;
            }
            Command::Post(text) => {
                cx.post(&cx.resolve_entity(Self::KIND, "bob"), &Command::Done(text))?;
            }
            Command::Remind(text) => {
                cx.set_reminder("now", Schedule::after(Duration::ZERO), &Command::Done(text))?;
            }
            Command::StartTask(input) => {
                cx.start_task::<Measure>(&input, &Command::Done(text(0)))?;
            }
            Command::Done(_) => arrive(),
        }
        state.id += 1;
        Ok(state.id)
    }
}

struct Measure;

impl Task for Measure {
    const KIND: &'static str = "measure";
    type Input = Text;
    type Output = u64;
    type Error = BoxError;

    async fn run(&self, text: Text, _: u128, _: &mut Context) -> Outcome<u64> {
        Ok(text.data.len() as u64)
    }
}

fn asks(bench: &Bench, count: u64, lines: u32, command: Command) -> Outcome {
    let (pair, mut revision) = start(bench, lines)?;
    let account = pair.caller.entity_of::<Account>("ada");
    bench.calls(count, async |_| {
        revision += u64::from(!matches!(command, Command::Query));
        assert_eq!(account.ask(&command, WAIT).await?, revision);
        Ok(())
    })
}

fn reads(bench: &Bench, count: u64, lines: u32) -> Outcome {
    let (pair, revision) = start(bench, lines)?;
    let account = pair.caller.entity_of::<Account>("ada");
    bench.calls(count, async |_| {
        assert_eq!(account.read(WAIT).await?.map(|state| state.id), Some(revision));
        Ok(())
    })
}

/// The figure is for an ask, and for the arrival of the new state at an observer.
fn observes(bench: &Bench, count: u64, lines: u32) -> Outcome {
    bench.needs_timers();
    let (pair, _) = start(bench, lines)?;
    let account = pair.caller.entity_of::<Account>("ada");
    let mut states = bench.block_on(account.observe(WAIT))?;
    bench.calls(count, async |_| {
        let revision = account.ask(&Command::Revise, WAIT).await?;
        states.until(|state| state.id == revision).await?;
        Ok(())
    })
}

fn asks_once(bench: &Bench, count: u64, size: usize) -> Outcome {
    let (pair, mut revision) = start(bench, SMALL)?;
    let account = pair.caller.entity_of::<Account>("ada");
    let command = Command::Note(text(size));
    bench.calls(count, async |_| {
        revision += 1;
        assert_eq!(account.ask_once(&format!("click-{revision}"), &command, WAIT).await?, revision);
        Ok(())
    })
}

/// The figure is for an ask, and for the delivery of the message that its handler stores.
fn effects(bench: &Bench, command: Command) -> Outcome {
    let (pair, _) = start(bench, SMALL)?;
    let account = pair.caller.entity_of::<Account>("ada");
    bench.calls(30, async |_| {
        let delivered = expect(1);
        account.ask(&command, WAIT).await?;
        delivered.await;
        Ok(())
    })
}

/// Hosts accounts and tasks, fills the account `ada`, and returns its revision.
fn start(bench: &Bench, lines: u32) -> Outcome<(Pair, u64)> {
    let pair = cluster(bench)?;
    let store = bench.store()?;
    pair.host.tasks_of(Measure).persist_in(&store).start()?;
    pair.host.entities_of(|_| Account).persist_in(&store).readable().start()?;
    let account = pair.caller.entity_of::<Account>("ada");
    let revision = bench.block_on(account.ask(&Command::Fill { lines }, WAIT))?;
    Ok((pair, revision))
}
