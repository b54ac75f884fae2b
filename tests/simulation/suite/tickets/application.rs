//! Tickets, which are readable, and whose indexes differ between the hosts.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{PersistentEntity, Task};
use tellwire::node::Context;
use tellwire::time::Schedule;
use tellwire::{BoxError, Node, Store};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{BUSY_KEYS, Caller, Case, Incarnation};
use crate::suite::application::{Host, PLANNED_ERROR};

/// The state of a ticket.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Log(pub(super) Vec<Write>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Write {
    pub(super) operation: u64,
    pub(super) run: u64,
}

/// Each message adds a write for the operation with this ID.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Message {
    Write(u64),
    WriteAndFail(u64),
    /// Also stores a post that races with the purge, and a reminder that outlasts the run.
    Open(u64),
    /// Repeats the write until the state exceeds [`MAX_STATE_BYTES`].
    Overflow(u64),
    /// Also starts a task and sends a request, whose outcomes would add writes.
    Delegate(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Index {
    /// Has one value, and is declared by every host.
    Status,
    /// Has up to two values, and is declared by a random half of the host processes.
    Tags,
    /// Has a value that most writes keep, and is declared only by the second version.
    Size,
}

tellwire::remote_messages! {
    table TICKETS, codec = Bincode;
    "suite.v1.TicketMessage" => Message { schema = 1 },
    "suite.v1.TicketLog" => Log { schema = 1 },
}

pub(super) struct Ticket(Host);

/// A task that is still running when its ticket is erased.
struct Review(Host);

pub(in crate::suite) fn start(node: &Node, store: &Store, host: &Host) -> Result<(), BoxError> {
    let Host { world, ledger, .. } = host;
    node.tasks_of(Review(host.clone())).shards(16).persist_in(store).start()?;
    let indexes = choose_indexes(host);
    let tickets = node.entities_of(host.factory(Ticket)).shards(16).persist_in(store).editable();
    let tickets = tickets.max_state_bytes(MAX_STATE_BYTES);
    let mut tickets = if world.seed() % 3 == 2 { tickets.commit_each_turn() } else { tickets };
    for index in indexes.iter().copied() {
        tickets = tickets.index(index.name(), move |log: &Log| index.values(&log.0));
    }
    let number = world.host().unwrap();
    let (calls, receiver) = mpsc::channel(4);
    ledger.entries().tickets.hosts.insert(number, Incarnation { indexes, calls });
    let caller = Caller::new(world, node);
    caller.start_observer(BUSY_KEYS[number % BUSY_KEYS.len()]);
    world.spawn(caller.serve(tickets.start()?, receiver));
    Ok(())
}

fn choose_indexes(Host { world, ledger, .. }: &Host) -> Vec<Index> {
    let history = &mut ledger.entries().tickets;
    history.starts += 1;
    let mut indexes = vec![Index::Status];
    let has_tags = Rng::with_seed(world.seed() << 16 | history.starts).bool();
    indexes.extend(has_tags.then_some(Index::Tags));
    indexes.extend(world.is_upgraded().then_some(Index::Size));
    let is_new = |index| history.hosts.values().all(|host| !host.indexes.contains(index));
    if indexes.iter().any(is_new) && !history.known.states.is_empty() {
        history.count(Case::IndexAdded);
    }
    indexes
}

impl PersistentEntity for Ticket {
    const KIND: &'static str = "ticket";
    type State = Log;
    type Message = Message;
    type Reply = Log;
    type Error = BoxError;

    async fn handle(
        &mut self,
        log: &mut Log,
        message: Message,
        cx: &mut Context,
    ) -> Result<Log, BoxError> {
        self.0.report_turn(cx);
        let key = Arc::clone(&cx.entity().unwrap().key);
        let (Message::Write(id)
        | Message::WriteAndFail(id)
        | Message::Open(id)
        | Message::Overflow(id)
        | Message::Delegate(id)) = message;
        log.0.push(self.next_write(id));
        sleep(TURN_TIME).await;
        match message {
            Message::Write(_) => {}
            Message::WriteAndFail(_) => {
                self.0.ledger.entries().tickets.count(Case::Rollback);
                return Err(PLANNED_ERROR.into());
            }
            Message::Overflow(_) => {
                self.0.ledger.entries().tickets.count(Case::Overflow);
                // A write takes at least two bytes.
                log.0.extend([self.next_write(id)].repeat(MAX_STATE_BYTES / 2));
            }
            // A delayed duplicate of the ask would otherwise bring a purged ticket back.
            Message::Open(_) | Message::Delegate(_)
                if self.0.ledger.entries().tickets.purging.contains(&*key) =>
            {
                return Err(PLANNED_ERROR.into());
            }
            Message::Open(_) => {
                let later = Message::Write(id + 1);
                cx.post_at(&cx.entity_of::<Self>(&key), cx.now() + POST_DELAY, &later)?;
                cx.set_reminder("expiry", Schedule::after(REMINDER_DELAY), &later)?;
            }
            Message::Delegate(id) => {
                let write = |number| Message::Write(id + number * DELEGATED_IDS);
                cx.start_task::<Review>(&key.to_string(), &write(1))?;
                cx.request(&cx.entity_of::<Self>(&format!("helper-{id}")), &write(2), &write(3))?;
            }
        }
        Ok(log.clone())
    }
}

impl Task for Review {
    const KIND: &'static str = "review";
    type Input = String;
    type Output = ();
    type Error = BoxError;

    async fn run(&self, key: String, _: u128, _: &mut Context) -> Result<(), BoxError> {
        sleep(POST_DELAY).await;
        // An erasure that meets the commit of the output logs a warning. Only faults may cause
        // that.
        let is_purging = self.0.ledger.entries().tickets.purging.contains(&key);
        if is_purging {
            sleep(POST_DELAY).await;
        }
        Ok(())
    }
}

impl Ticket {
    fn next_write(&self, operation: u64) -> Write {
        let Host { world, ledger, .. } = &self.0;
        let hosts = world.hosts();
        let history = &mut ledger.entries().tickets;
        let is_lacking = |index| {
            history.is_declared(index, &hosts)
                && !history.is_declared(index, world.host().as_slice())
        };
        if Index::ALL.into_iter().any(is_lacking) {
            history.count(Case::WriteWithoutIndex);
        }
        history.next_write(operation)
    }
}

impl Index {
    pub(super) const ALL: [Self; 3] = [Self::Status, Self::Tags, Self::Size];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Tags => "tags",
            Self::Size => "size",
        }
    }

    pub(super) fn values(self, writes: &[Write]) -> Vec<String> {
        let run = writes.last().map_or(0, |write| write.run);
        match self {
            Self::Status => vec![(run % 2).to_string()],
            Self::Tags => (0..run % 3).map(|tag| format!("{tag}/{}", run % 2)).collect(),
            Self::Size => vec![(writes.len() / 4).to_string()],
        }
    }
}

/// Long enough for reads and edits to arrive while a write is uncommitted.
pub(super) const TURN_TIME: Duration = Duration::from_millis(50);
pub(super) const POST_DELAY: Duration = Duration::from_secs(3);
/// Far more than the successful writes of a run need.
const MAX_STATE_BYTES: usize = 8 << 10;
const REMINDER_DELAY: Duration = Duration::from_secs(86_400);
/// The distance between the IDs of the operations that one `Delegate` causes.
const DELEGATED_IDS: u64 = 1_000_000;
