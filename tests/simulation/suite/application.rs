//! The application under test. Its handlers report what they see to the [`Ledger`].

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tellwire::Store;
use tellwire::codec::Bincode;
use tellwire::entity::PersistentEntity;
use tellwire::membership::ClusterId;
use tellwire::node::{Actor, Context};
use tellwire::testkit::World;
use tellwire::time::Schedule;
use tellwire::{BoxError, Node};
use tokio::time::sleep;

use super::ledger::{Instance, Ledger};
use super::probes::{self, Target};
use super::{payments, tickets};

/// A message to an account. Each `id` is unique in a run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Command {
    Get,
    /// Adds the ID to the state, however often it is already there.
    Append(u64),
    /// Emits the ID as an event, and posts a `Credit` to another account. Idempotent.
    Transfer {
        id: u64,
        to: String,
        handler: Handler,
    },
    /// Sets a reminder with a `Credit`. Idempotent.
    Remind {
        id: u64,
        delay: Duration,
        handler: Handler,
    },
    Credit {
        id: u64,
        handler: Handler,
        not_before: SystemTime,
    },
    /// Posts `Pay` to an order.
    PayOrder(String),
}

/// How the handler of a stored message behaves.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Handler {
    Fast,
    Slow,
    FailsTwice,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(super) struct Book {
    pub(super) appended: Vec<u64>,
    pub(super) requested: Vec<u64>,
    pub(super) credited: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum OrderStep {
    Get,
    Place,
    Pay,
    Expire,
    /// Posts `Pay` to the order itself, a few seconds from now.
    PayLater,
    Forget,
}

tellwire::remote_messages! {
    table MESSAGES, codec = Bincode;
    "suite.v1.Command" => Command { schema = 1 },
    "suite.v1.Book" => Book { schema = 1 },
    "suite.v1.OrderStep" => OrderStep { schema = 1 },
}

/// What each actor knows about its host.
#[derive(Clone)]
pub(super) struct Host {
    pub(super) world: World,
    node: tellwire::node::WeakNode,
    pub(super) ledger: Arc<Ledger>,
}

/// A persistent entity.
pub(super) struct Account(Host);
/// An in-memory entity that counts its tells.
pub(super) struct Counter(Host);
/// A persistent entity with a deadline. Its state is the list of its steps.
pub(super) struct Order;
/// An entity with a declared schedule. The message is the duration of a run in seconds.
pub(super) struct Job(Host);

struct Leader {
    host: Host,
    target: Target,
    token: u64,
}

struct Worker(Host);

pub(super) fn start(node: &Node, store: &Store, world: &World) -> Result<(), BoxError> {
    start_core(node, store, world)?;
    let host = Host::new(node, world);
    node.entities_of(|_| Order).shards(16).persist_in(store).start()?;
    let mut jobs = node.entities_of(host.factory(Job)).shards(16).persist_in(store);
    if has_long_work(world) {
        jobs = jobs.schedule("long", Schedule::every(Duration::from_secs(5)), &LONG_JOB_SECONDS);
    }
    jobs.schedule("short", Schedule::every(SHORT_JOB_PERIOD), &0_u64).start()?;
    super::billing::start(node, store, &host)?;
    super::statements::start(node, store, &host)?;
    payments::application::start(node, store, &host)?;
    tickets::application::start(node, store, &host)?;

    node.spawn("/user/worker", Worker(host.clone()))?;
    node.group("workers").join("/user/worker")?;
    if has_long_work(world) {
        // A busy plain actor delays the end of a shutdown, but not the handoff.
        node.spawn("/user/busy", async |(): (), cx: &mut Context| {
            sleep(BUSY_TIME).await;
            cx.reply(&()).ok();
        })?;
        let busy = node.resolve(node.path("/user/busy")?)?;
        world.spawn(async move { while busy.ask::<(), ()>(&(), 2 * BUSY_TIME).await.is_ok() {} });
    }
    world.spawn(probes::check_explanations(world.clone(), node.clone(), host.ledger));
    Ok(())
}

/// Starts the accounts, the counters, the singletons and the follower. A second deployment has only
/// the accounts, because nothing keeps it from running the other work too.
pub(super) fn start_core(node: &Node, store: &Store, world: &World) -> Result<(), BoxError> {
    let host = Host::new(node, world);
    let mut entries = host.ledger.entries();
    entries.hosts.extend(world.host());
    entries.starts += 1;
    entries.allowed_overlap = u32::from(super::loses_commits(world)) * LAPSE_TIME;
    drop(entries);
    let transfers = node.journal::<u64>("transfers", store)?;
    let accounts = node.entities_of(host.factory(Account)).shards(16).persist_in(store);
    let accounts = if world.seed() % 3 == 0 { accounts.commit_each_turn() } else { accounts };
    accounts.emits(&transfers).start()?;
    if world.outsiders().contains(&world.host().unwrap()) {
        return Ok(());
    }
    node.entities_of(host.factory(Counter)).in_memory().shards(16).start()?;
    host.leader(node, Target::QuickSingleton).takes_over_quickly().start()?;
    host.leader(node, Target::SlowSingleton).takes_over_slowly().start()?;
    let read = async |ledger: &mut Arc<Ledger>, id: u64, _: &mut Context| ledger.add_event(id);
    node.spawn_with("/user/reader", Arc::clone(&host.ledger), read)?;
    node.group("readers").join("/user/reader")?;
    transfers.share(&node.group("readers")).start()?;
    Ok(())
}

/// Returns whether a run has handlers that are so long that a shutdown cancels them.
pub(super) fn has_long_work(world: &World) -> bool {
    fastrand::Rng::with_seed(!world.seed()).bool()
}

impl Host {
    fn new(node: &Node, world: &World) -> Self {
        let ledger = world.shared::<Ledger>();
        Self { world: world.clone(), node: node.downgrade(), ledger }
    }

    pub(super) fn factory<E>(
        &self,
        create: fn(Self) -> E,
    ) -> impl Fn(tellwire::node::EntityId) -> E + use<E> {
        let host = self.clone();
        move |_| create(host.clone())
    }

    fn leader(&self, node: &Node, target: Target) -> tellwire::singleton::SingletonBuilder {
        let host = self.clone();
        node.singleton::<u64, _>(target.name(), move |run| {
            let leader = || Leader { host: host.clone(), target, token: run.number };
            leader().report_poll();
            host.world.spawn({
                let polling = run.guard(leader().keep_polling());
                async move { _ = polling.await }
            });
            leader()
        })
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.node.upgrade().and_then(|node| node.cluster().state().cluster())
    }

    fn report_poll(&self, name: String, token: u64) {
        let instance = Instance { host: self.world.host().unwrap(), token };
        self.ledger.add_poll(name, self.cluster(), instance);
    }

    pub(super) fn report_turn(&self, cx: &Context) {
        let entity = cx.entity().unwrap();
        self.report_poll(format!("{}/{}", entity.kind, entity.key), entity.number);
    }

    async fn credit(&self, handler: Handler, cx: &Context) -> Result<(), BoxError> {
        match handler {
            Handler::FailsTwice if cx.stored().unwrap().attempt <= 2 => Err(PLANNED_ERROR.into()),
            Handler::Slow => {
                sleep(SLOW_HANDLER_TIME).await;
                self.report_turn(cx);
                Ok(())
            }
            Handler::Fast | Handler::FailsTwice => Ok(()),
        }
    }
}

impl PersistentEntity for Account {
    const KIND: &'static str = "account";
    type State = Book;
    type Message = Command;
    type Reply = Book;
    type Error = BoxError;

    async fn handle(
        &mut self,
        book: &mut Book,
        command: Command,
        cx: &mut Context,
    ) -> Result<Book, BoxError> {
        let Host { world, ledger, .. } = &self.0;
        self.0.report_turn(cx);
        match command {
            Command::Get => return Ok(book.clone()),
            Command::Append(id) => book.appended.push(id),
            Command::Transfer { id, .. } | Command::Remind { id, .. }
                if book.requested.contains(&id) => {}
            Command::Transfer { id, to, handler } => {
                let credit = Command::Credit { id, handler, not_before: world.now() };
                cx.post(&cx.entity_of::<Self>(&to), &credit)?;
                cx.emit(&id)?;
                book.requested.push(id);
            }
            Command::Remind { id, delay, handler } => {
                let credit = Command::Credit { id, handler, not_before: world.now() + delay };
                cx.set_reminder(&id.to_string(), Schedule::after(delay), &credit)?;
                book.requested.push(id);
            }
            Command::Credit { id, handler, not_before } => {
                ledger.add_attempt(id, cx.stored().unwrap().token, not_before, world.now());
                self.0.credit(handler, cx).await?;
                book.credited.push(id);
            }
            Command::PayOrder(key) => cx.post(&cx.entity_of::<Order>(&key), &OrderStep::Pay)?,
        }
        Ok(Book::default())
    }
}

impl PersistentEntity for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Message = u64;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(&mut self, sum: &mut u64, add: u64, cx: &mut Context) -> Result<u64, BoxError> {
        self.0.report_turn(cx);
        *sum += add;
        Ok(*sum)
    }
}

impl PersistentEntity for Order {
    const KIND: &'static str = "purchase";
    type State = Vec<OrderStep>;
    type Message = OrderStep;
    type Reply = Vec<OrderStep>;
    type Error = BoxError;

    async fn handle(
        &mut self,
        steps: &mut Vec<OrderStep>,
        step: OrderStep,
        cx: &mut Context,
    ) -> Result<Vec<OrderStep>, BoxError> {
        match step {
            OrderStep::Get => return Ok(steps.clone()),
            OrderStep::Place => {
                cx.set_reminder("deadline", Schedule::after(PAYMENT_TIME), &OrderStep::Expire)?;
            }
            OrderStep::PayLater => {
                let itself = cx.entity_of::<Self>(&Arc::clone(&cx.entity().unwrap().key));
                cx.post_at(&itself, cx.now() + PAYMENT_TIME, &OrderStep::Pay)?;
            }
            OrderStep::Forget => {
                cx.forget(steps);
                return Ok(Vec::new());
            }
            OrderStep::Pay | OrderStep::Expire => {}
        }
        steps.push(step);
        Ok(steps.clone())
    }
}

impl PersistentEntity for Job {
    const KIND: &'static str = "job";
    type State = u64;
    type Message = u64;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        runs: &mut u64,
        time: u64,
        cx: &mut Context,
    ) -> Result<u64, BoxError> {
        // The long job runs back to back while the workload lasts.
        for _ in (0..time).take_while(|_| self.0.ledger.is_working()) {
            self.0.report_turn(cx);
            sleep(Duration::from_secs(1)).await;
        }
        *runs += u64::from(cx.stored().is_some());
        Ok(*runs)
    }
}

impl Leader {
    fn report_poll(&self) {
        self.host.report_poll(self.target.name().to_owned(), self.token);
    }

    async fn keep_polling(self) {
        loop {
            self.report_poll();
            sleep(Duration::from_millis(100)).await;
        }
    }
}

impl Actor<u64> for Leader {
    async fn receive(&mut self, _: u64, cx: &mut Context) {
        self.report_poll();
        cx.reply(&self.token).ok();
    }
}

/// Streams the numbers below the message.
impl Actor<u64> for Worker {
    async fn receive(&mut self, count: u64, cx: &mut Context) {
        let Ok(mut stream) = cx.reply_stream::<u64>() else { return };
        self.0.world.spawn(async move {
            for number in 0..count {
                if stream.send(&number).await.is_err() {
                    return;
                }
                sleep(Duration::from_millis(50)).await;
            }
            stream.finish();
        });
    }
}

/// The error of a handler that is meant to fail.
pub(super) const PLANNED_ERROR: &str = "try again";
/// The time between placing an order and its expiry.
pub(super) const PAYMENT_TIME: Duration = Duration::from_secs(2);
pub(super) const SHORT_JOB_PERIOD: Duration = Duration::from_secs(5);
/// Longer than the time that a graceful shutdown gives to entities.
const LONG_JOB_SECONDS: u64 = 40;
const SLOW_HANDLER_TIME: Duration = Duration::from_millis(300);
const BUSY_TIME: Duration = Duration::from_secs(12);
/// How long two clusters may overlap after the database has lost a lease.
const LAPSE_TIME: Duration = Duration::from_secs(10);
