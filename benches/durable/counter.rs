//! The persistent entity that the scenarios use.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::Store;
use tellwire::entity::{Entities, PersistentEntity};
use tellwire::node::Context;
use tellwire::time::Schedule;
use tokio::sync::RwLock;

use crate::common::BoxError;
use crate::{SHARDS, TIMEOUT, load, wait_until};

/// An entity that counts its commands, except for [`Command::Get`], and replies with the count.
pub(crate) struct Counter(Arc<Deliveries>);

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Command {
    Get,
    Add,
    /// Emits an event of 100 bytes, and replaces a reminder that is due in an hour.
    AddWithEffects,
    /// Sets a reminder.
    Remind {
        due: SystemTime,
    },
    /// The message of a reminder or a post.
    Fire {
        due: SystemTime,
    },
}

tellwire::remote_messages! {
    table DURABLE, codec = tellwire::codec::Bincode;
    "bench.v1.Command" => Command,
}

/// The log of the reminders and posts that the counters have handled.
#[derive(Default)]
pub(crate) struct Deliveries {
    log: Mutex<Vec<Delivery>>,
    /// While the write lock is held, the handlers of reminders and posts wait.
    pub(crate) gate: RwLock<()>,
}

#[derive(Clone)]
pub(crate) struct Delivery {
    pub(crate) key: Arc<str>,
    /// The time from when the message was due until its handler ran.
    pub(crate) lateness: Duration,
}

impl Counter {
    pub(crate) fn new(deliveries: &Arc<Deliveries>) -> Self {
        Self(Arc::clone(deliveries))
    }
}

impl PersistentEntity for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Message = Command;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        count: &mut u64,
        command: Command,
        cx: &mut Context,
    ) -> Result<u64, BoxError> {
        match command {
            Command::Get => return Ok(*count),
            Command::Add => {}
            Command::AddWithEffects => {
                cx.emit(&"x".repeat(100))?;
                let due = cx.now() + HOUR;
                cx.set_reminder("deadline", Schedule::at(due), &Command::Fire { due })?;
            }
            Command::Remind { due } => {
                cx.set_reminder("deadline", Schedule::at(due), &Command::Fire { due })?;
            }
            Command::Fire { due } => {
                let lateness = due.elapsed().unwrap_or_default();
                drop(self.0.gate.read().await);
                let key = Arc::clone(&cx.entity().ok_or("the actor is not an entity")?.key);
                self.0.log.lock().push(Delivery { key, lateness });
            }
        }
        *count += 1;
        Ok(*count)
    }
}

impl Deliveries {
    pub(crate) fn count(&self) -> u64 {
        self.log.lock().len() as u64
    }

    pub(crate) fn to_vec(&self) -> Vec<Delivery> {
        self.log.lock().clone()
    }
}

/// Starts hosting counters with the default options.
pub(crate) fn host(
    node: &Node,
    store: &Store,
    deliveries: &Arc<Deliveries>,
) -> Result<Entities, BoxError> {
    let deliveries = Arc::clone(deliveries);
    Ok(node.entities_of(move |_| Counter::new(&deliveries)).persist_in(store).start()?)
}

/// Waits until `host` owns all shards of its kind.
pub(crate) async fn wait_for_shards(host: &Entities) -> Result<(), BoxError> {
    wait_until("the shards", || host.shards().len() == SHARDS).await
}

pub(crate) async fn ask(node: &Node, key: &str, command: Command) -> Result<u64, BoxError> {
    Ok(node.entity_of::<Counter>(key).ask(&command, TIMEOUT).await?)
}

/// Sends `command` to the counter with the given number. The future owns its arguments, so that it
/// can be spawned.
pub(crate) fn request(
    node: &Node,
    number: u64,
    command: Command,
) -> impl Future<Output = Result<u64, BoxError>> + use<> {
    let counter = node.entity_of::<Counter>(&key(number));
    async move { Ok(counter.ask(&command, TIMEOUT).await?) }
}

/// Increments a counter through `ask_once`. The ID is random, like the UUID of a real caller.
pub(crate) async fn add_once(node: &Node, number: u64) -> Result<u64, BoxError> {
    let id = format!("{:032x}", fastrand::u128(..));
    Ok(node.entity_of::<Counter>(&key(number)).ask_once(&id, &Command::Add, TIMEOUT).await?)
}

/// Returns the sum of the counters whose numbers are below `count`.
pub(crate) async fn total(node: &Node, count: u64) -> Result<u64, BoxError> {
    let node = node.clone();
    load::sweep(count, move |number| request(&node, number, Command::Get)).await
}

/// Returns the key with the given number. Keys sort in the order of their numbers.
pub(crate) fn key(number: u64) -> String {
    format!("{number:09}")
}

pub(crate) const HOUR: Duration = Duration::from_secs(3_600);
