//! The operations that need a build's message type. Everything else is compiled only once.

use std::future::ready;
use std::marker::PhantomData;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{Collection, Entities, EntityRef, VerifyBuilder};
use tellwire::node::Context;
use tellwire::time::Schedule;
use tellwire::{BoxError, Node, RemoteRef, Store};

use crate::builds::Message;
use crate::meaning::Meaning;
use crate::outcomes::{Outcome, Outcomes, WAIT};
use crate::pairs::Value;

/// The kind whose state is a generated value.
pub(crate) const STATES: &str = "states";
/// The kind whose rows and reminders are generated values.
pub(crate) const KEEPERS: &str = "keepers";
/// The kind that receives generated values through a gateway.
pub(crate) const RECEIVERS: &str = "receivers";

/// The values that entities have read, under the entities' keys.
pub(crate) static ENTITY_OUTCOMES: LazyLock<Outcomes> = LazyLock::new(Outcomes::default);

/// A message that all builds share. A number is the index of one of the build's samples.
#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    SetState(usize),
    GetState,
    SetRow(usize),
    /// Reads the row, and writes it back.
    GetRow,
    Remind(usize),
    /// A generated value, after the entity has decoded it.
    Received {
        #[serde(skip)]
        meaning: Meaning,
    },
    Locate,
}

tellwire::remote_messages! {
    pub(crate) table COMMANDS, codec = Bincode;
    "generated.v1.Command" => Command,
}

#[async_trait(?Send)]
pub(crate) trait Host: Sync {
    /// Spawns an actor that reports its messages under its path.
    fn spawn_sink(&self, node: &Node, path: &str, outcomes: &Outcomes);
    /// Spawns an actor that replies to a number with that sample.
    fn spawn_source(&self, node: &Node, path: &str, outcomes: &Outcomes);
    fn tell(&self, actor: &RemoteRef, value: &Value) -> Result<(), BoxError>;
    fn tell_entity(&self, entity: &EntityRef, value: &Value) -> Result<(), BoxError>;
    async fn ask(&self, source: &RemoteRef, sample: usize) -> Outcome;
    fn share(&self, node: &Node, key: &str, value: &Value) -> Result<(), BoxError>;
    fn shared(&self, node: &Node, key: &str) -> Outcome;
    /// Starts `KEEPERS` in a store, or `RECEIVERS` without a store.
    fn start_keepers(&self, node: &Node, store: Option<&Store>) -> Entities;
    fn start_states(&self, node: &Node, store: &Store) -> Entities;
    /// Commits a state again, without changing it.
    async fn rewrite(&self, states: &Entities, key: &str) -> Result<(), BoxError>;
    async fn append(
        &self,
        node: &Node,
        store: &Store,
        journal: &str,
        value: &Value,
    ) -> Result<(), BoxError>;
    async fn first_record(&self, node: &Node, store: &Store, journal: &str) -> Outcome;
    /// Returns the checks of `STATES` and `KEEPERS`.
    fn verify(&self, store: &Store) -> [VerifyBuilder; 2];
}

pub(crate) struct Typed<M>(pub(crate) PhantomData<M>);

/// Returns the time at which the reminders are due.
pub(crate) fn due_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(60_000 * 86_400)
}

impl<M: Message> From<M> for Command {
    fn from(message: M) -> Self {
        Self::Received { meaning: meaning(message) }
    }
}

#[async_trait(?Send)]
impl<M: Message> Host for Typed<M> {
    fn spawn_sink(&self, node: &Node, path: &str, outcomes: &Outcomes) {
        let outcomes = outcomes.clone();
        let label = path.to_owned();
        let report = move |message: M, _: &mut Context| {
            outcomes.add(&label, Outcome::Read(meaning(message)));
            ready(())
        };
        node.spawn(path, report).unwrap();
    }

    fn spawn_source(&self, node: &Node, path: &str, outcomes: &Outcomes) {
        let outcomes = outcomes.clone();
        let label = path.to_owned();
        let reply = move |index: u64, cx: &mut Context| {
            if let Err(error) = cx.reply(&sample::<M>(index.try_into().unwrap())) {
                outcomes.add(&label, Outcome::NotWritten(error.to_string()));
            }
            ready(())
        };
        node.spawn(path, reply).unwrap();
    }

    fn tell(&self, actor: &RemoteRef, value: &Value) -> Result<(), BoxError> {
        Ok(actor.tell(&M::from(value.clone()))?)
    }

    fn tell_entity(&self, entity: &EntityRef, value: &Value) -> Result<(), BoxError> {
        Ok(entity.tell(&M::from(value.clone()))?)
    }

    async fn ask(&self, source: &RemoteRef, sample: usize) -> Outcome {
        let reply = source.ask::<_, M>(&(sample as u64), WAIT).await;
        Outcome::of(reply.map(|reply| Some(meaning(reply))))
    }

    fn share(&self, node: &Node, key: &str, value: &Value) -> Result<(), BoxError> {
        drop(node.state("values").set(key, &M::from(value.clone()))?);
        Ok(())
    }

    fn shared(&self, node: &Node, key: &str) -> Outcome {
        Outcome::of(node.state::<M>("values").get(key).map(|value| value.map(meaning)))
    }

    fn start_keepers(&self, node: &Node, store: Option<&Store>) -> Entities {
        let address = node.address().to_string();
        let mut kind = node
            .entities_with(store.map_or(RECEIVERS, |_| KEEPERS), address, keep::<M>)
            .in_memory();
        if let Some(store) = store {
            kind = kind.persist_in(store).collection(rows::<M>()).max_attempts(1);
        }
        kind.accept::<M>().shards(SHARDS).start().unwrap()
    }

    fn start_states(&self, node: &Node, store: &Store) -> Entities {
        let handle = |state: &mut M, command: Command, cx: &mut Context| {
            match command {
                Command::SetState(index) => *state = sample(index),
                _ => ENTITY_OUTCOMES.add(&key(cx), Outcome::Read(meaning(state.clone()))),
            }
            ready(cx.reply(&String::new()))
        };
        let kind = node.entities_with(STATES, M::from((M::SIDE.version().blank)()), handle);
        kind.persist_in(store).shards(SHARDS).start().unwrap()
    }

    async fn rewrite(&self, states: &Entities, key: &str) -> Result<(), BoxError> {
        Ok(states.update(key, WAIT, |_: &mut M| {}).await?)
    }

    async fn append(
        &self,
        node: &Node,
        store: &Store,
        journal: &str,
        value: &Value,
    ) -> Result<(), BoxError> {
        node.journal(journal, store)?.append(&M::from(value.clone())).await?;
        Ok(())
    }

    async fn first_record(&self, node: &Node, store: &Store, journal: &str) -> Outcome {
        let record = match node.journal::<M>(journal, store) {
            Ok(journal) => journal.records(1).next().await,
            Err(error) => Err(error),
        };
        Outcome::of(record.map(|record| record.map(|record| meaning(record.message))))
    }

    fn verify(&self, store: &Store) -> [VerifyBuilder; 2] {
        let keepers = store.verify_kind::<String>(KEEPERS).accept::<M>().collection(rows::<M>());
        [store.verify_kind::<M>(STATES), keepers]
    }
}

async fn keep<M: Message>(
    address: &mut String,
    command: Command,
    cx: &mut Context,
) -> Result<(), BoxError> {
    match command {
        Command::SetRow(index) => cx.rows(rows()).put(0, &sample::<M>(index))?,
        Command::GetRow => {
            let row = cx.rows(rows::<M>()).get(0).await?.ok_or("the row is missing")?;
            ENTITY_OUTCOMES.add(&key(cx), Outcome::Read(meaning(row.clone())));
            cx.rows(rows()).put(0, &row)?;
        }
        Command::Remind(index) => {
            cx.set_reminder("due", Schedule::at(due_time()), &sample::<M>(index))?;
        }
        Command::Received { meaning } => ENTITY_OUTCOMES.add(&key(cx), Outcome::Read(meaning)),
        Command::SetState(_) | Command::GetState | Command::Locate => {}
    }
    if cx.is_ask() {
        cx.reply(address)?;
    }
    Ok(())
}

fn sample<M: Message>(index: usize) -> M {
    (M::SIDE.version().samples)().swap_remove(index).value.into()
}

fn meaning(message: impl Message) -> Meaning {
    Into::<Value>::into(message).meaning
}

fn rows<M: Message>() -> Collection<u64, M> {
    Collection::new("rows")
}

fn key(cx: &Context) -> String {
    cx.entity().unwrap().key.to_string()
}

const SHARDS: u16 = 16;
