//! A singleton and an entity kind that record their polls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::node::{Actor, Context};
use tellwire::singleton::SingletonBuilder;
use tellwire::time::Schedule;
use tokio::time::{Instant, sleep, timeout};

use super::LONG;

/// The record of all polls, shared by all nodes of a test.
#[derive(Debug, Clone, Default)]
pub(super) struct Polls(Arc<Mutex<Record>>);

#[derive(Debug, Default)]
struct Record {
    /// The activation that was polled last, and the time of that poll.
    latest: BTreeMap<Target, (Activation, Instant)>,
    violations: Vec<String>,
}

/// The singleton or an entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Singleton,
    #[cfg(feature = "entities")]
    Entity(usize),
}

/// An instance of a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Activation {
    pub(super) host: usize,
    pub(super) token: u64,
}

/// The message that keeps a handler busy for ever. Any other message is answered immediately.
const HANG: u64 = 1;

struct Worker {
    polls: Polls,
    target: Target,
    activation: Activation,
}

impl Polls {
    /// Starts the singleton and the entity kind on a node.
    pub(super) fn run_on(&self, host: usize, node: &Node) {
        self.singleton(host, node).start().unwrap();
        #[cfg(feature = "entities")]
        self.entities(host, node).start().unwrap();
    }

    /// Returns a singleton that is polled ten times per second, by a timer and by a guarded task.
    pub(super) fn singleton(&self, host: usize, node: &Node) -> SingletonBuilder {
        let polls = self.clone();
        node.singleton::<u64, _>("only", move |run| {
            let activation = Activation { host, token: run.number };
            let worker = || Worker { polls: polls.clone(), target: Target::Singleton, activation };
            worker().record();
            tokio::spawn(run.guard(worker().hang()));
            worker()
        })
    }

    #[cfg(feature = "entities")]
    pub(super) fn entities(
        &self,
        host: usize,
        node: &Node,
    ) -> tellwire::entity::EntitiesBuilder<u64, impl Actor<u64> + use<>> {
        let polls = self.clone();
        let create = move |entity: tellwire::node::EntityId| Worker {
            polls: polls.clone(),
            target: Target::Entity(entity.key.parse().unwrap()),
            activation: Activation { host, token: entity.number },
        };
        node.entities::<u64, _>("k", create).shards(16)
    }

    /// Returns the activation of a target that was polled last, and the time of that poll.
    pub(super) fn latest(&self, target: Target) -> (Activation, Instant) {
        self.0.lock().unwrap().latest[&target]
    }

    pub(super) fn verify(&self) {
        assert_eq!(self.0.lock().unwrap().violations, [""; 0]);
    }
}

impl Worker {
    fn record(&self) {
        let Self { target, activation, .. } = self;
        let mut record = self.polls.0.lock().unwrap();
        match record.latest.get(target).map(|(latest, _)| *latest) {
            Some(latest) if latest != *activation && latest.token >= activation.token => {
                record.violations.push(format!("{target:?}: {activation:?} after {latest:?}"));
                record.violations.truncate(5);
            }
            _ => drop(record.latest.insert(*target, (*activation, Instant::now()))),
        }
    }

    async fn hang(self) {
        loop {
            self.record();
            sleep(Duration::from_millis(100)).await;
        }
    }
}

impl Actor<u64> for Worker {
    async fn on_start(&mut self, cx: &mut Context) {
        if self.target == Target::Singleton {
            cx.start_timer("tick", Schedule::every(Duration::from_millis(100)), &0_u64).unwrap();
        }
    }

    async fn receive(&mut self, message: u64, cx: &mut Context) {
        // An aborted handoff reopens the shard on the same node with a higher token.
        #[cfg(feature = "entities")]
        if let Some(entity) = cx.entity() {
            self.activation.token = entity.number;
        }
        self.record();
        if message == HANG {
            Self { polls: self.polls.clone(), ..*self }.hang().await;
        }
        if cx.is_ask() {
            cx.reply(&format!("{} {}", self.activation.host, self.activation.token)).unwrap();
        }
    }
}

impl Target {
    /// Returns the singleton, and enough entities to include some on every node.
    pub(super) fn by_kind() -> Vec<Vec<Self>> {
        vec![
            vec![Self::Singleton],
            #[cfg(feature = "entities")]
            (0..40).map(Self::Entity).collect(),
        ]
    }

    pub(super) async fn try_ask(self, node: &Node, wait: Duration) -> Option<Activation> {
        let reply: String = match self {
            Self::Singleton => node.group("only").ask_any(&0_u64, wait).await.ok()?,
            #[cfg(feature = "entities")]
            Self::Entity(key) => node.entity("k", &key.to_string()).ask(&0_u64, wait).await.ok()?,
        };
        let (host, token) = reply.split_once(' ').unwrap();
        Some(Activation { host: host.parse().unwrap(), token: token.parse().unwrap() })
    }

    pub(super) async fn ask(self, node: &Node) -> Activation {
        self.try_ask(node, LONG).await.unwrap_or_else(|| panic!("{self:?} does not answer"))
    }

    /// Keeps the target's handler busy for ever, in the middle of an `await`.
    pub(super) fn hang(self, node: &Node) {
        match self {
            Self::Singleton => node.group("only").tell_any(&HANG).unwrap(),
            #[cfg(feature = "entities")]
            Self::Entity(key) => node.entity("k", &key.to_string()).tell(&HANG).unwrap(),
        }
    }

    /// Waits until the target answers from a node other than `host`.
    pub(super) async fn wait_until_moved(self, node: &Node, host: usize) -> Activation {
        let moved = async {
            loop {
                match self.try_ask(node, Duration::from_millis(50)).await {
                    Some(activation) if activation.host != host => return activation,
                    _ => sleep(Duration::from_millis(5)).await,
                }
            }
        };
        timeout(LONG, moved).await.unwrap_or_else(|_| panic!("{self:?} stays on node {host}"))
    }
}
