//! Nodes of a build, and an entity that stores the build's type in every possible role.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tellwire::codec::{Bincode, CodecEntry, CodecRegistry};
use tellwire::entity::{Entities, VerifyReport};
use tellwire::node::{Context, NodeBuilder, Peers};
use tellwire::settings::Preset;
use tellwire::testkit::{Network, TestClock};
use tellwire::time::Schedule;
use tellwire::transport::InProcessNetwork;
use tellwire::{BoxError, Node, Store};
use tokio::sync::mpsc;

use super::builds::Build;
use super::fixtures::{Backend, WAIT, eventually};

pub(super) const KIND: &str = "order";
pub(super) const KEY: &str = "ada";

const DAY: Duration = Duration::from_secs(86_400);

/// The value that a build has read, or the error with which the build has refused the value.
pub(super) type Read = Result<Value, String>;

/// A message that all builds share. Its strings are orders in JSON.
#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Get,
    Set(String),
    /// Increments the field `id`.
    Increment,
    /// Resets the state, and then fails.
    Fail,
    Forget,
    Emit(String),
    /// Sets a reminder that is due only on a node from [`Host::start_later`].
    Remind(String),
    /// Posts the order to the kind `worker`.
    Post(String),
    /// Sends the order as a request to the kind `worker`, with [`Outcome`](Self::Outcome).
    Request(String),
    /// Sends a request to the kind `worker`, with the order as the continuation.
    Continue(String),
    Outcome,
    /// An order that has arrived in the build's own type. The reply is the same order.
    Order(String),
}

tellwire::remote_messages! {
    table COMMANDS, codec = Bincode;
    "stores.v1.Command" => Command,
}

impl<S: Build> From<S> for Command {
    fn from(order: S) -> Self {
        Self::Order(order.to_json().to_string())
    }
}

/// A node that hosts one kind.
pub(super) struct Host {
    pub(super) node: Node,
    pub(super) entities: Entities,
    pub(super) received: mpsc::UnboundedReceiver<Read>,
}

impl Host {
    pub(super) async fn start<S: Build>(store: &Store) -> Self {
        Self::on::<S>(node::<S>().await, KIND, Some(store))
    }

    /// Starts a host whose clock is past the due time of the reminder.
    pub(super) async fn start_later<S: Build>(store: &Store) -> Self {
        Self::on::<S>(node_at(S::table(), due_time() + DAY).await, KIND, Some(store))
    }

    /// Like `start_later`, for a backend. A database has its own clock, so its reminder is moved.
    pub(super) async fn start_when_due<S: Build>(backend: &Backend, store: &Store) -> Self {
        match backend.sql("UPDATE tellwire.pending SET due = 1, scheduled = 1") {
            Some(_) => Self::start::<S>(store).await,
            None => Self::start_later::<S>(store).await,
        }
    }

    pub(super) async fn start_worker<S: Build>(store: &Store) -> Self {
        Self::on::<S>(node::<S>().await, "worker", Some(store))
    }

    pub(super) fn on<S: Build>(node: Node, kind: &str, store: Option<&Store>) -> Self {
        let (sender, received) = mpsc::unbounded_channel();
        let handler = move |state: &mut S, command: Command, cx: &mut Context| {
            std::future::ready(handle(state, command, cx, &sender))
        };
        let mut builder = node.entities_with(kind, S::default(), handler).in_memory();
        if let Some(store) = store {
            let events = node.journal::<S>("orders", store).unwrap();
            builder = builder.persist_in(store).emits(&events).readable().max_attempts(1);
        }
        let entities = builder.accept::<S>().shards(16).start().unwrap();
        Self { node, entities, received }
    }

    /// Runs a command, and returns the state after it.
    pub(super) async fn ask(&self, command: Command) -> Read {
        let reply = self.node.entity(KIND, KEY).ask::<_, String>(&command, WAIT).await;
        reply.map(|state| state.parse().unwrap()).map_err(|error| error.to_string())
    }

    /// Waits until a stored order has been handled or parked.
    pub(super) async fn receive(&mut self) -> Read {
        eventually(async || match self.received.try_recv() {
            Ok(read) => Some(read),
            Err(_) => self.entities.parked().await.unwrap().pop()?.error.map(Err),
        })
        .await
    }

    /// Waits until the entity has no stored messages.
    pub(super) async fn drain(&self) {
        eventually(async || self.entities.pending(KEY).await.unwrap().is_empty().then_some(()))
            .await;
    }

    pub(super) async fn stop(self) {
        self.node.shutdown(WAIT).await;
    }
}

/// Starts a build, runs one command, and returns the state after it.
pub(super) async fn run<S: Build>(store: &Store, command: Command) -> Read {
    let host = Host::start::<S>(store).await;
    let state = host.ask(command).await;
    host.stop().await;
    state
}

/// Returns a new store, in which the build has stored a state.
pub(super) async fn stored<S: Build>(state: &Value) -> Store {
    let store = Store::in_memory();
    assert_eq!(run::<S>(&store, Command::Set(state.to_string())).await.as_ref(), Ok(state));
    store
}

pub(super) async fn verify<S: Build>(store: &Store) -> VerifyReport {
    let registry = CodecRegistry::from_tables(&[COMMANDS, S::table()]).unwrap();
    store.verify_kind::<S>(KIND).accept::<S>().registry(registry).await.unwrap()
}

/// Starts a cluster of one node.
pub(super) async fn node<S: Build>() -> Node {
    node_at(S::table(), SystemTime::now()).await
}

/// Like [`node`], with changed settings.
pub(super) async fn node_with<S: Build>(change: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Node {
    start(change(builder(S::table(), SystemTime::now()))).await
}

/// Starts a cluster with a node for each table.
pub(super) async fn cluster<const N: usize>(tables: [&'static [CodecEntry]; N]) -> Network {
    let network = Network::builder(N).seeds([0]);
    let network = network.each(move |node, builder| builder.codecs(COMMANDS).codecs(tables[node]));
    let network = network.start().await.unwrap();
    for node in network.nodes() {
        node.cluster().when_up().await.unwrap();
    }
    network
}

/// Asserts that a value was refused with an error that names a field or a variant.
#[track_caller]
pub(super) fn assert_refused(read: Read, name: &str) {
    assert!(read.as_ref().is_err_and(|error| error.contains(name)), "`{name}`: {read:?}");
}

async fn node_at(table: &'static [CodecEntry], time: SystemTime) -> Node {
    start(builder(table, time)).await
}

fn builder(table: &'static [CodecEntry], time: SystemTime) -> NodeBuilder {
    let builder = Node::builder("Test").preset(Preset::Local).wall_clock(&TestClock::new(time));
    builder.codecs(COMMANDS).codecs(table).transport(InProcessNetwork::new())
}

async fn start(builder: NodeBuilder) -> Node {
    let node = builder.admin(Peers::Any).listen("mem://node:1").start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    node.cluster().when_up().await.unwrap();
    node
}

fn due_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + 60_000 * DAY
}

fn handle<S: Build>(
    state: &mut S,
    command: Command,
    cx: &mut Context,
    received: &mpsc::UnboundedSender<Read>,
) -> Result<(), BoxError> {
    let parse = |order: &str| serde_json::from_str::<S>(order).unwrap();
    let worker = cx.resolve_entity("worker", KEY);
    match command {
        Command::Get => {}
        Command::Set(order) => *state = parse(&order),
        Command::Increment => {
            let mut order = state.to_json();
            order["id"] = (order["id"].as_u64().unwrap() + 1).into();
            *state = S::from_json(&order);
        }
        Command::Fail => {
            *state = S::default();
            return Err("the turn fails".into());
        }
        Command::Forget => cx.forget(state),
        Command::Emit(order) => cx.emit(&parse(&order))?,
        Command::Remind(order) => {
            cx.set_reminder("due", Schedule::at(due_time()), &parse(&order))?
        }
        Command::Post(order) => cx.post(&worker, &parse(&order))?,
        Command::Request(order) => cx.request(&worker, &parse(&order), &Command::Outcome)?,
        Command::Continue(order) => cx.request(&worker, &Command::Get, &parse(&order))?,
        Command::Outcome => received.send(match cx.outcome::<S>() {
            Ok(Ok(order)) => Ok(order.to_json()),
            Ok(Err(gave_up)) => Err(gave_up.to_string()),
            Err(error) => Err(error.to_string()),
        })?,
        Command::Order(order) => {
            received.send(Ok(order.parse()?))?;
            return Ok(cx.reply(&parse(&order))?);
        }
    }
    Ok(cx.reply(&state.to_json().to_string())?)
}
