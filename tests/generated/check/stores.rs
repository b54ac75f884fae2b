//! The paths through a store: states, rows, reminders and journals, also in a copy of the store,
//! and back to the writer after the reader has committed.

use std::time::{Duration, SystemTime};

use tellwire::entity::{Entities, VerifyFailure};
use tellwire::node::Peers;
use tellwire::settings::Preset;
use tellwire::testkit::TestClock;
use tellwire::transport::InProcessNetwork;
use tellwire::{BoxError, Node, Store};
use tokio::time::{sleep, timeout};

use crate::builds::{Build, Direction};
use crate::hosts::{Command, ENTITY_OUTCOMES, KEEPERS, STATES, due_time};
use crate::outcomes::{Outcome, WAIT};
use crate::pairs::Value;
use crate::properties::{Judge, Path};

/// A stored sample.
#[derive(Clone, Copy)]
struct Item {
    path: Path,
    index: usize,
}

/// A node that hosts the kinds of a build.
struct Program {
    build: &'static Build,
    store: Store,
    node: Node,
    states: Entities,
    keepers: Entities,
}

pub(crate) async fn check(judge: &mut Judge) {
    let store = Store::in_memory();
    let items = write(judge, &store).await;
    let copy = Store::in_memory();
    store.copy_to(&copy).await.unwrap();
    let rewritten = read(judge, &store, &items).await;
    read_back(judge, &store, &rewritten).await;
    judge.is_copy = true;
    read(judge, &copy, &items).await;
    judge.is_copy = false;
}

/// Stores each sample in each role, and returns those that the writer has accepted.
async fn write(judge: &mut Judge, store: &Store) -> Vec<Item> {
    let writer = judge.direction.writer;
    let program = Program::start(writer, store, SystemTime::now()).await;
    let blank = (writer.side.version().blank)().meaning;
    let mut items = Vec::new();
    for (index, value) in judge.values() {
        for path in [Path::State, Path::Row, Path::Reminder, Path::Journal] {
            let item = Item { path, index };
            match program.write(item, &value).await {
                // An entity does not store its initial state.
                Ok(()) if path == Path::State && value.meaning == blank => {}
                Ok(()) => items.push(item),
                Err(error) => {
                    judge.check(path, index, &Outcome::NotWritten(error.to_string()));
                }
            }
        }
    }
    program.stop().await;
    items
}

/// Verifies and reads the items. Returns the states and rows that the reader has committed again.
async fn read(judge: &mut Judge, store: &Store, items: &[Item]) -> Vec<Item> {
    let reader = judge.direction.reader;
    let failures = verify(reader, store).await;
    let program = Program::start(reader, store, due_time() + Duration::from_secs(60)).await;
    let mut rewritten = Vec::new();
    for item in items {
        let outcome = program.read(*item).await;
        judge.check(item.path, item.index, &outcome);
        // `verify` skips journals.
        if item.path != Path::Journal {
            let has_failed = failures.iter().any(|failure| failure.key == item.key());
            judge.check_verify(item.path, item.index, &outcome, has_failed);
        }
        if matches!(outcome, Outcome::Read(_)) && matches!(item.path, Path::State | Path::Row) {
            rewritten.push(*item);
        }
    }
    for item in rewritten.iter().filter(|item| item.path == Path::State) {
        if let Err(error) = reader.host.rewrite(&program.states, &item.key()).await {
            judge.check(item.path, item.index, &Outcome::NotWritten(error.to_string()));
        }
    }
    program.stop().await;
    rewritten
}

async fn read_back(judge: &mut Judge, store: &Store, items: &[Item]) {
    let Direction { writer, .. } = judge.direction;
    let program = Program::start(writer, store, due_time() + Duration::from_secs(3_600)).await;
    for item in items {
        let path = if item.path == Path::State { Path::StateAndBack } else { Path::RowAndBack };
        judge.check(path, item.index, &program.read(*item).await);
    }
    program.stop().await;
}

async fn verify(build: &Build, store: &Store) -> Vec<VerifyFailure> {
    let mut failures = Vec::new();
    for check in build.host.verify(store) {
        failures.extend(check.registry(build.registry()).await.unwrap().failures);
    }
    failures
}

impl Item {
    fn key(self) -> String {
        format!("{:?}-{}", self.path, self.index)
    }
}

impl Program {
    async fn start(build: &'static Build, store: &Store, time: SystemTime) -> Self {
        let builder = Node::builder("Test").preset(Preset::Local).wall_clock(&TestClock::new(time));
        let builder = builder.registry(build.registry()).transport(InProcessNetwork::new());
        let node = builder.admin(Peers::Any).listen("mem://node:1").start().await.unwrap();
        node.cluster().join([node.address()]).await.unwrap();
        node.cluster().when_up().await.unwrap();
        let states = build.host.start_states(&node, store);
        let keepers = build.host.start_keepers(&node, Some(store));
        Self { build, store: store.clone(), node, states, keepers }
    }

    async fn write(&self, item: Item, value: &Value) -> Result<(), BoxError> {
        match item.path {
            Path::State => self.ask(STATES, item, Command::SetState(item.index)).await,
            Path::Row => self.ask(KEEPERS, item, Command::SetRow(item.index)).await,
            Path::Reminder => self.ask(KEEPERS, item, Command::Remind(item.index)).await,
            _ => self.build.host.append(&self.node, &self.store, &item.key(), value).await,
        }
    }

    async fn read(&self, item: Item) -> Outcome {
        let key = item.key();
        let result = match item.path {
            Path::State => self.ask(STATES, item, Command::GetState).await,
            Path::Row => self.ask(KEEPERS, item, Command::GetRow).await,
            Path::Reminder => {
                return timeout(4 * WAIT, self.reminder(&key)).await.unwrap_or(Outcome::Lost);
            }
            _ => return self.build.host.first_record(&self.node, &self.store, &key).await,
        };
        match (ENTITY_OUTCOMES.take(&key), result) {
            (Some(outcome), Ok(())) => outcome,
            (Some(_), Err(error)) => Outcome::NotWritten(error.to_string()),
            (None, result) => Outcome::of(result.map(|()| None)),
        }
    }

    /// Waits until a reminder has been handled or parked.
    async fn reminder(&self, key: &str) -> Outcome {
        loop {
            if let Some(outcome) = ENTITY_OUTCOMES.take(key) {
                return outcome;
            }
            let parked = self.keepers.parked().await.unwrap();
            if let Some(message) = parked.into_iter().find(|message| message.key == key) {
                return Outcome::Refused(message.error.unwrap_or_default());
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn ask(&self, kind: &str, item: Item, command: Command) -> Result<(), BoxError> {
        self.node.entity(kind, &item.key()).ask::<_, String>(&command, WAIT).await?;
        Ok(())
    }

    async fn stop(self) {
        self.node.shutdown(WAIT).await;
        ENTITY_OUTCOMES.clear();
    }
}
