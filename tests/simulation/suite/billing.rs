//! Subscriptions, whose recurring reminders must not skip an occurrence while the entities cannot
//! start, and whose handlers sometimes produce a state that cannot be decoded.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Deserializer, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::PersistentEntity;
use tellwire::node::Context;
use tellwire::testkit::World;
use tellwire::time::Schedule;
use tellwire::{BoxError, Node, Store};
use tokio::time::sleep;

use super::application::{Host, PLANNED_ERROR};
use super::ledger::Ledger;
use super::properties::Property;
use super::workload::WAIT;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Command {
    Get,
    Bill,
    Corrupt,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
struct Invoices {
    /// The occurrences that have been billed.
    times: Vec<SystemTime>,
    #[serde(deserialize_with = "refuse_corrupt")]
    is_corrupt: bool,
}

tellwire::remote_messages! {
    table BILLING, codec = Bincode;
    "suite.v1.SubscriptionCommand" => Command { schema = 1 },
    "suite.v1.Invoices" => Invoices { schema = 1 },
}

struct Subscription(Host);

/// The start of the time in which no subscription can start, as after a rollback.
#[derive(Default)]
struct Outage(OnceLock<SystemTime>);

pub(super) const KIND: &str = "subscription";

pub(super) fn start(node: &Node, store: &Store, host: &Host) -> Result<(), BoxError> {
    let subscriptions = node.entities_of(host.factory(Subscription)).shards(16).persist_in(store);
    let subscriptions = subscriptions.max_attempts(2).retry_delay(PERIOD / 10, PERIOD);
    subscriptions.schedule(KEY, Schedule::every(PERIOD), &Command::Bill).start()?;
    Ok(())
}

/// Tries to store an undecodable state before and after the outage.
pub(super) async fn run(world: World) {
    for delay in [OUTAGE_DELAY / 2, OUTAGE_DELAY + OUTAGE_TIME] {
        sleep(delay).await;
        let subscription = world.client().entity(KIND, KEY);
        if subscription.ask::<_, ()>(&Command::Corrupt, WAIT).await.is_ok() {
            let text = "a state that cannot be decoded was acknowledged".to_owned();
            world.shared::<Ledger>().violate(Property::Readability, text);
        }
    }
}

/// Checks a run after `settle`. Returns an error if the subscription does not answer.
pub(super) async fn check_end(world: &World) -> Result<(), BoxError> {
    let ledger = world.shared::<Ledger>();
    let report = world.store().verify::<Subscription>().await?;
    if !report.is_ok() {
        ledger.violate(Property::Readability, report.to_string());
    }
    // A fault may have delayed the first activation, and with it the outage.
    let outage_end = *world.shared::<Outage>().0.get_or_init(|| world.now()) + OUTAGE_TIME;
    sleep(outage_end.duration_since(world.now()).unwrap_or_default() + 2 * PERIOD).await;
    let invoices: Invoices = world.client().entity(KIND, KEY).ask(&Command::Get, WAIT).await?;
    let mut gaps = BTreeMap::<_, u32>::new();
    for pair in invoices.times.windows(2) {
        *gaps.entry(pair[1].duration_since(pair[0]).ok()).or_default() += 1;
    }
    if !gaps.keys().eq([&Some(PERIOD)]) || invoices.times.last() < Some(&outage_end) {
        ledger.violate(Property::NeverSkipped, format!("the gaps between invoices are {gaps:?}"));
    }
    Ok(())
}

impl PersistentEntity for Subscription {
    const KIND: &'static str = KIND;
    type State = Invoices;
    type Message = Command;
    type Reply = Invoices;
    type Error = BoxError;

    async fn handle(
        &mut self,
        invoices: &mut Invoices,
        command: Command,
        cx: &mut Context,
    ) -> Result<Invoices, BoxError> {
        match command {
            Command::Get => {}
            Command::Bill => {
                let stored = cx.stored().unwrap();
                let times = Schedule::every(PERIOD).occurrences(stored.scheduled, stored.missed);
                invoices.times.extend(times);
                // Each occurrence has to start the entity.
                cx.stop();
            }
            Command::Corrupt => {
                invoices.is_corrupt = true;
                cx.reply(&())?;
            }
        }
        Ok(invoices.clone())
    }

    async fn on_activate(&mut self, _: &mut Invoices, cx: &mut Context) -> Result<(), BoxError> {
        let began = *self.0.world.shared::<Outage>().0.get_or_init(|| cx.now() + OUTAGE_DELAY);
        if (began..began + OUTAGE_TIME).contains(&cx.now()) {
            return Err(PLANNED_ERROR.into());
        }
        Ok(())
    }
}

fn refuse_corrupt<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    if bool::deserialize(deserializer)? {
        return Err(serde::de::Error::custom(PLANNED_ERROR));
    }
    Ok(false)
}

const KEY: &str = "ada";
const PERIOD: Duration = Duration::from_secs(4);
/// The time from the first activation to the outage.
const OUTAGE_DELAY: Duration = Duration::from_secs(15);
/// Long enough for several occurrences, and for many more failures than `max_attempts`.
const OUTAGE_TIME: Duration = Duration::from_secs(20);
