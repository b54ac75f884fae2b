//! The writes and reads of the client, and the edits and reads of the hosts.

use std::time::Duration;

use fastrand::Rng;
use tellwire::BoxError;
use tellwire::entity::{EditError, Entities};
use tellwire::testkit::World;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::application::{Log, Message, POST_DELAY, TURN_TIME, Ticket};
use super::queries::Search;
use super::{BUSY_KEYS, Caller, Case};
use crate::suite::probes;
use crate::suite::properties::Property;
use crate::suite::workload::WAIT;

/// A call that runs in the process of a host, and thus pauses and crashes with the host.
#[derive(Debug)]
pub(super) enum HostCall {
    Lookup(Lookup),
    Update {
        key: &'static str,
        id: u64,
    },
    /// Creates a ticket that never changes, so that only a build can add it to a new index.
    Replace(u64),
    Purge(String),
    Erase(String),
    Reindex,
}

#[derive(Debug)]
pub(super) enum Lookup {
    Read(&'static str),
    Observe(&'static str),
    Search(Search),
}

/// What happens while a busy ticket handles a write.
#[derive(Debug, Clone, Copy)]
enum Event {
    Rollback,
    Overflow,
    Update,
    Replace,
    OpenAndPurge,
    DelegateAndErase,
    Reindex,
}

/// Runs the [`EVENTS`] several times, in random order.
pub(in crate::suite) async fn run(world: World, mut rng: Rng) {
    let client = Caller::new(&world, world.client());
    for key in BUSY_KEYS {
        client.start_observer(key);
    }
    let mut plan = EVENTS.repeat(ROUNDS);
    rng.shuffle(&mut plan);
    let mut steps = JoinSet::new();
    // The write, the event and the event's post each have an ID.
    for (event, id) in plan.into_iter().zip((0..).step_by(3)) {
        sleep(INTERVAL).await;
        steps.spawn(client.clone().step(event, id, rng.fork()));
    }
    steps.join_all().await;
}

impl Caller {
    pub(super) async fn serve(self, tickets: Entities, mut calls: mpsc::Receiver<HostCall>) {
        while let Some(call) = calls.recv().await {
            if !probes::is_shutting_down(&self.node) {
                let host = self.clone();
                let tickets = tickets.clone();
                self.world.spawn(async move {
                    if let Err(error) = host.call(&tickets, &call).await {
                        host.report_failure(format!("{call:?} failed: {error}"));
                    }
                });
            }
        }
    }

    pub(super) async fn write(&self, key: &str, message: Message) -> Result<(), BoxError> {
        self.add_commit(key, &self.node.entity_of::<Ticket>(key).ask(&message, WAIT).await?);
        Ok(())
    }

    /// Records a failed call of the client. A host's calls may fail when it starts or stops.
    pub(super) fn report_failure(&self, text: String) {
        tracing::info!(text, "a call failed");
        if self.world.host().is_none() {
            self.ledger.add_cost(Property::GracefulIsFree, text);
        }
    }

    async fn step(self, event: Event, id: u64, mut rng: Rng) {
        let key = rng.choice(BUSY_KEYS).unwrap();
        let causing = self.cause(event, key, id + 1, rng.fork());
        let writing = async {
            let written = self.write(key, Message::Write(id)).await;
            let single = if rng.bool() { Lookup::Read(key) } else { Lookup::Observe(key) };
            let mut lookups = [single, Lookup::Search(Search::random(&mut rng))];
            rng.shuffle(&mut lookups);
            let [at_host, at_client] = lookups;
            self.send_to_host(HostCall::Lookup(at_host), &mut rng);
            written.and(self.look_up(&at_client).await)
        };
        let (written, caused) = tokio::join!(writing, causing);
        if let Err(error) = written.and(caused) {
            self.report_failure(format!("step {id} with {event:?} failed: {error}"));
        }
    }

    async fn cause(
        &self,
        event: Event,
        key: &'static str,
        id: u64,
        mut rng: Rng,
    ) -> Result<(), BoxError> {
        // The event begins before, during or after the commit of the write.
        sleep(TURN_TIME.mul_f64(2.0 * rng.f64())).await;
        let call = match event {
            Event::Rollback | Event::Overflow => {
                let is_overflow = matches!(event, Event::Overflow);
                let write = if is_overflow { Message::Overflow } else { Message::WriteAndFail };
                self.ledger.entries().tickets.rejected.insert(id);
                let ticket = self.node.entity_of::<Ticket>(key);
                drop(ticket.ask_once(&id.to_string(), &write(id), WAIT).await);
                HostCall::Lookup(Lookup::Read(key))
            }
            Event::Update => HostCall::Update { key, id },
            Event::Replace => HostCall::Replace(id),
            Event::OpenAndPurge => {
                let key = format!("opened-{id}");
                let ticket = self.node.entity_of::<Ticket>(&key);
                self.add_commit(&key, &ticket.ask_once(OPEN_ID, &Message::Open(id), WAIT).await?);
                self.start_observer(&key);
                sleep(rng.choice([POST_DELAY / 2, POST_DELAY, 2 * POST_DELAY]).unwrap()).await;
                HostCall::Purge(key)
            }
            Event::DelegateAndErase => {
                let key = format!("delegating-{id}");
                let ticket = self.node.entity_of::<Ticket>(&key);
                let state = ticket.ask_once(OPEN_ID, &Message::Delegate(id), WAIT).await?;
                self.add_commit(&key, &state);
                sleep(POST_DELAY / 2).await;
                HostCall::Erase(key)
            }
            Event::Reindex => HostCall::Reindex,
        };
        self.send_to_host(call, &mut rng);
        Ok(())
    }

    fn send_to_host(&self, call: HostCall, rng: &mut Rng) {
        let hosts = &self.ledger.entries().tickets.hosts;
        let running = Vec::from_iter(hosts.values().filter(|host| !host.calls.is_closed()));
        if let Some(host) = rng.choice(running) {
            // The channel of a paused host may be full.
            host.calls.try_send(call).ok();
        }
    }

    async fn call(&self, tickets: &Entities, call: &HostCall) -> Result<(), BoxError> {
        match call {
            HostCall::Lookup(lookup) => self.look_up(lookup).await?,
            HostCall::Update { key, id } => self.update(tickets, key, *id).await?,
            HostCall::Replace(id) => {
                let key = format!("imported-{id}");
                let state = Log(vec![self.ledger.entries().tickets.next_write(*id)]);
                let result = tickets.replace(&key, &state, WAIT).await;
                result.inspect_err(|error| self.add_edit_error(*id, error))?;
                self.add_commit(&key, &state);
                self.count(Case::Replace);
            }
            HostCall::Purge(key) => {
                self.delete(tickets, key, Case::Purge, tickets.purge(key, WAIT)).await?;
            }
            HostCall::Erase(key) => {
                self.delete(tickets, key, Case::Erase, tickets.erase(key, WAIT)).await?;
            }
            HostCall::Reindex => {
                tickets.reindex().await?;
                self.count(Case::Reindex);
            }
        }
        Ok(())
    }

    async fn look_up(&self, lookup: &Lookup) -> Result<(), BoxError> {
        match lookup {
            Lookup::Read(key) => self.read(key).await?,
            Lookup::Observe(key) => drop(self.observe(key).await?),
            Lookup::Search(search) => self.search(*search).await?,
        }
        Ok(())
    }

    async fn update(&self, tickets: &Entities, key: &str, id: u64) -> Result<(), EditError> {
        let mut attempts = Vec::new();
        let change = |log: &mut Log| {
            log.0.push(self.ledger.entries().tickets.next_write(id));
            attempts.push(log.clone());
        };
        let result = if id % 2 == 0 {
            tickets.update(key, WAIT, change).await
        } else {
            self.world.client().entity_of::<Ticket>(key).update(WAIT, change).await
        };
        result.inspect_err(|error| self.add_edit_error(id, error))?;
        self.add_commit(key, attempts.last().unwrap());
        self.count(if attempts.len() == 1 { Case::Update } else { Case::RepeatedUpdate });
        Ok(())
    }

    async fn delete(
        &self,
        tickets: &Entities,
        key: &str,
        case: Case,
        deletion: impl Future<Output = Result<(), EditError>>,
    ) -> Result<(), BoxError> {
        self.ledger.entries().tickets.purging.insert(key.to_owned());
        deletion.await?;
        self.ledger.entries().tickets.known.purged.insert(key.to_owned());
        self.count(case);
        let pending = tickets.pending(key).await?;
        if !pending.is_empty() {
            self.ledger.violate(Property::Erasure, format!("the purge of {key} left {pending:?}"));
        }
        Ok(self.read(key).await?)
    }

    fn add_edit_error(&self, id: u64, error: &EditError) {
        if !matches!(error, EditError::Unknown(_)) {
            self.ledger.entries().tickets.rejected.insert(id);
        }
    }
}

/// The ID of the idempotent ask that opens a ticket.
pub(super) const OPEN_ID: &str = "open";
const EVENTS: [Event; 9] = [
    Event::Rollback,
    Event::Overflow,
    Event::Update,
    Event::Update,
    Event::Update,
    Event::Replace,
    Event::OpenAndPurge,
    Event::DelegateAndErase,
    Event::Reindex,
];
/// With `INTERVAL` and the last purge, the events last a minute, like the rest of the workload.
const ROUNDS: usize = 3;
const INTERVAL: Duration = Duration::from_millis(2_000);
