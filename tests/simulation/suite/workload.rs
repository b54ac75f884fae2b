//! The requests of the client, and of an operator.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tellwire::testkit::{Faults, World};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::application::{Account, Command, Counter, Handler, Order, OrderStep, PAYMENT_TIME};
use super::ledger::Ledger;
use super::probes::{self, KEYS, Target};
use super::properties::{self, Property};
use super::{billing, payments, tickets};

/// One request, with its random choices.
struct Request {
    world: World,
    ledger: Arc<Ledger>,
    rng: Rng,
    id: u64,
}

/// Sends requests at a fixed rate, and waits for their results.
pub(super) async fn run(world: &World) {
    let ledger = world.shared::<Ledger>();
    let mut rng = Rng::with_seed(world.seed());
    let mut probes = JoinSet::new();
    for target in Target::all() {
        probes.spawn(probes::measure_gaps(world.client().clone(), target, Arc::clone(&ledger)));
    }
    let mut requests = JoinSet::new();
    // An ask that expires in a queue is logged as a dead letter.
    let first_wait =
        if properties::may_be_graceful(world) { WAIT } else { payments::workload::SHORT_WAIT };
    requests.spawn(payments::workload::run(world.clone(), rng.fork(), first_wait));
    requests.spawn(billing::run(world.clone()));
    requests.spawn(tickets::workload::run(world.clone(), rng.fork()));
    requests.spawn(super::statements::run(world.clone(), Rng::with_seed(!world.seed())));
    for id in 0..REQUESTS {
        sleep(INTERVAL).await;
        ledger.entries().has_had_one_host |= world.hosts().len() == 1;
        let request =
            Request { world: world.clone(), ledger: Arc::clone(&ledger), rng: rng.fork(), id };
        requests.spawn(request.send());
    }
    ledger.entries().has_finished_work = true;
    requests.join_all().await;
}

impl Request {
    async fn send(mut self) {
        let result = match self.rng.u16(..300) {
            0 => self.down_a_member().await,
            1..50 => self.append().await,
            50..110 => self.tell(),
            110..160 => self.transfer().await,
            160..200 => self.remind().await,
            200..270 => self.pay_an_order().await,
            270..280 => self.forget_an_order().await,
            _ => self.read_a_stream().await,
        };
        if let Err(error) = result {
            let text = format!("request {} failed: {error}", self.id);
            self.ledger.add_cost(Property::GracefulIsFree, text);
        }
    }

    async fn append(&mut self) -> Result {
        self.ask_account(Command::Append(self.id)).await?;
        self.ledger.entries().promises.appends.insert(self.id);
        Ok(())
    }

    fn tell(&mut self) -> Result {
        let key = self.key();
        self.world.client().entity_of::<Counter>(&key).tell(&1)?;
        self.ledger.entries().promises.increments += 1;
        self.world.client().entity_of::<Account>(&key).tell(&Command::Append(self.id))?;
        self.ledger.entries().promises.told_appends.insert(self.id);
        Ok(())
    }

    async fn transfer(&mut self) -> Result {
        let command = Command::Transfer { id: self.id, to: self.key(), handler: self.handler() };
        self.ask_account(command).await?;
        self.ledger.entries().promises.transfers.insert(self.id);
        Ok(())
    }

    async fn remind(&mut self) -> Result {
        let delay = Duration::from_millis(self.rng.u64(..MAX_REMINDER_DELAY_MS));
        let command = Command::Remind { id: self.id, delay, handler: self.handler() };
        self.ask_account(command).await?;
        self.ledger.entries().promises.reminders.insert(self.id);
        Ok(())
    }

    async fn pay_an_order(&mut self) -> Result {
        let placed_at = Instant::now();
        self.ask_order(OrderStep::Place).await?;
        self.ask_account(Command::PayOrder(self.id.to_string())).await?;
        if placed_at.elapsed() < PAYMENT_TIME / 4 {
            self.ledger.entries().promises.paid_orders.push(self.id.to_string());
        }
        Ok(())
    }

    async fn forget_an_order(&mut self) -> Result {
        // In some runs, orders have only reminders, so that posts cannot mask them.
        let posts = self.world.seed() % 3 == 1;
        self.ask_order(if posts { OrderStep::PayLater } else { OrderStep::Place }).await?;
        self.ask_order(OrderStep::Forget).await?;
        self.ledger.entries().promises.forgotten_orders.push(self.id.to_string());
        Ok(())
    }

    async fn read_a_stream(&mut self) -> Result {
        let workers = self.world.client().group("workers");
        let mut stream = workers.ask_stream::<u64, u64>(&STREAM_ITEMS, WAIT).await?;
        let mut items = Vec::new();
        while let Some(item) = stream.next().await {
            items.push(item?);
        }
        if !items.iter().copied().eq(0..STREAM_ITEMS) {
            self.ledger.violate(Property::Durability, format!("a stream yielded {items:?}"));
        }
        Ok(())
    }

    /// Downs a member that may be running, as a mistaken operator would during a partition.
    async fn down_a_member(&mut self) -> Result {
        let nodes: Vec<_> =
            self.world.hosts().into_iter().filter_map(|host| self.world.node(host)).collect();
        let has_partitions = self.world.scenario().faults().contains(Faults::PARTITIONS);
        if let ([operator, victim], true) =
            (&self.rng.choose_multiple(nodes, 2)[..], has_partitions)
        {
            let cluster = operator.cluster();
            drop(tokio::time::timeout(WAIT, cluster.down(&victim.address())).await);
        }
        Ok(())
    }

    async fn ask_account(&mut self, command: Command) -> Result {
        let key = self.key();
        let mut account = self.world.client().entity_of::<Account>(&key);
        if matches!(command, Command::Transfer { .. } | Command::Remind { .. }) {
            account = account.repeat_lost_asks();
        }
        account.ask(&command, WAIT).await?;
        Ok(())
    }

    async fn ask_order(&self, step: OrderStep) -> Result {
        self.world.client().entity_of::<Order>(&self.id.to_string()).ask(&step, WAIT).await?;
        Ok(())
    }

    fn key(&mut self) -> String {
        self.rng.usize(..KEYS).to_string()
    }

    fn handler(&mut self) -> Handler {
        self.rng.choice([Handler::Fast, Handler::Fast, Handler::Slow, Handler::FailsTwice]).unwrap()
    }
}

type Result = std::result::Result<(), tellwire::BoxError>;

pub(super) const WAIT: Duration = Duration::from_secs(10);
pub(super) const MAX_REMINDER_DELAY_MS: u64 = 8_000;
/// With `INTERVAL`, the workload lasts a minute.
const REQUESTS: u64 = 300;
const INTERVAL: Duration = Duration::from_millis(200);
const STREAM_ITEMS: u64 = 5;
