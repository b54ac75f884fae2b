//! Compares the final states of the tickets with the indexes, the observers and the edits.
//!
//! With `TELLWIRE_LOG=info`, each run logs how often it has produced each rare case, such as an
//! update that races with a turn, as `tickets checked`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use tellwire::BoxError;
use tellwire::entity::{AskOnceError, Query};
use tellwire::testkit::{Faults, Simulation, World};
use tokio::time::{Instant, sleep};

use super::application::{Index, Log, Message, Ticket};
use super::{BUSY_KEYS, Caller, Case, History, workload};
use crate::suite::application::start;
use crate::suite::ledger::Ledger;
use crate::suite::properties::Property;
use crate::suite::workload::WAIT;

type States = BTreeMap<String, Log>;

/// Checks a run after `settle`. Returns an error if a call fails.
pub(in crate::suite) async fn check_end(world: &World) -> Result<(), BoxError> {
    let client = Caller::new(world, world.client());
    check_stored_replies(&client).await?;
    let before = client.known();
    let states = list(&client).await?;
    for key in BTreeSet::from_iter(before.states.keys().chain(states.keys())) {
        client.check_state(Property::Reading, &before, key, states.get(key)).await;
    }
    check_writes(&client.ledger, &states);
    for index in Index::ALL {
        check_index(&client, index, &states).await?;
    }
    check_observers(&client, &states, RECOVERY_TIME).await;
    for key in BUSY_KEYS {
        client.write(key, Message::Write(u64::MAX)).await?;
    }
    check_observers(&client, &list(&client).await?, NOTIFICATION_TIME).await;
    let coverage = client.ledger.entries().tickets.coverage.clone();
    tracing::info!(?coverage, "tickets checked");
    Ok(())
}

async fn list(client: &Caller) -> Result<States, BoxError> {
    Ok(client.find_all(Query::all()).await?.unwrap().into_iter().collect())
}

/// Repeats the ask that opened each purged ticket. Without a stored reply, the handler fails.
async fn check_stored_replies(client: &Caller) -> Result<(), BoxError> {
    for key in client.known().purged {
        let ticket = client.node.entity_of::<Ticket>(&key);
        match ticket.ask_once(workload::OPEN_ID, &Message::Open(0), WAIT).await {
            Err(AskOnceError::Failed(_)) => {}
            reply => {
                let text = format!("the purge of {key} left the reply {:?}", reply?);
                client.ledger.violate(Property::Erasure, text);
            }
        }
    }
    Ok(())
}

fn check_writes(ledger: &Ledger, states: &States) {
    let rejected = ledger.entries().tickets.rejected.clone();
    for (key, Log(writes)) in states {
        let operations = BTreeSet::from_iter(writes.iter().map(|write| write.operation));
        if operations.len() < writes.len() {
            ledger.violate(Property::Durability, format!("{key} has a write twice: {writes:?}"));
        }
        if let Some(id) = operations.intersection(&rejected).next() {
            ledger.violate(Property::Rollback, format!("operation {id} failed, but changed {key}"));
        }
    }
}

/// Compares an index with a recomputation. Only a host that declares an index can complete it.
async fn check_index(client: &Caller, index: Index, states: &States) -> Result<(), BoxError> {
    let Caller { world, ledger, .. } = client;
    let deadline = Instant::now() + RECOVERY_TIME;
    let found = loop {
        match client.find_all(Query::index(index.name())).await? {
            Some(found) => break found,
            None if !ledger.entries().tickets.is_declared(index, &world.hosts()) => return Ok(()),
            None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            None => {
                ledger.violate(Property::Indexing, format!("{index:?} stays incomplete"));
                return Ok(());
            }
        }
    };
    let mut entries = BTreeSet::new();
    for (key, Log(writes)) in states {
        entries.extend(index.values(writes).into_iter().map(|value| (value, key)));
    }
    let expected = entries.iter().map(|(_, key)| (*key, &states[*key]));
    if !found.iter().map(|(key, state)| (key, state)).eq(expected) {
        let text = format!("{index:?} should have the entries {entries:?}, but returns {found:?}");
        ledger.violate(Property::Indexing, text);
    }
    Ok(())
}

/// Checks that the observers of the client and the current hosts reach `states` within `limit`.
async fn check_observers(client: &Caller, states: &States, limit: Duration) {
    let deadline = Instant::now() + limit;
    let hosts = client.world.hosts();
    loop {
        let mut observed = client.ledger.entries().tickets.observed.clone();
        observed.retain(|(host, key), state| {
            host.is_none_or(|host| hosts.contains(&host)) && state.as_ref() != states.get(key)
        });
        if observed.is_empty() {
            return;
        }
        if Instant::now() >= deadline {
            let text = format!("the observers {:?} are behind after {limit:?}", observed.keys());
            return client.ledger.violate(Property::Observation, text);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Guards against checks that pass because their case never occurs.
#[test]
fn workload_produces_each_case() {
    let simulation = Simulation::new(3, start).upgrade_to(start).faults(Faults::NONE);
    let test = async |world: World| {
        let ledger = world.shared::<Ledger>();
        ledger.entries().has_finished_work = true;
        let deploys = async {
            let client = Caller::new(&world, world.client());
            assert_eq!(client.find_all(Query::index(Index::Size.name())).await, Ok(None));
            sleep(Duration::from_secs(5)).await;
            world.upgrade().await;
            world.roll_back().await;
        };
        tokio::join!(workload::run(world.clone(), Rng::with_seed(0)), deploys);
        world.settle().await;
        check_end(&world).await?;
        assert_eq!(ledger.violations(), BTreeMap::new());
        let History { coverage, .. } = ledger.entries().tickets.clone();
        eprintln!("{coverage:?}");
        assert_eq!(coverage.len(), Case::COUNT, "only these cases occurred: {coverage:?}");
        Ok(())
    };
    if let Some(failure) = simulation.failures([0], test).next() {
        panic!("{failure}");
    }
}

/// Covers the timeout of a lost long poll, and several rounds of index maintenance.
const RECOVERY_TIME: Duration = Duration::from_secs(20);
/// Shorter than a long poll, whose end would hide a lost notification.
const NOTIFICATION_TIME: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
