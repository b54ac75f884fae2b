//! The application that wrote the golden stores with limited tasks. It uses only the public API, so
//! that a released version can run it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{Collection, Entities, EntityId, Limit, PersistentEntity, Task};
use tellwire::node::Context;
use tellwire::time::Schedule;
use tellwire::{BoxError, Node, Store};
use tokio::sync::Semaphore;

pub(super) const CUSTOMERS: [&str; 2] = ["ada", "bob"];
pub(super) const PARTS: Collection<u64, String> = Collection::new("parts");
pub(super) const CONCURRENCY: u32 = 2;
pub(super) const SHARDS: u16 = 16;
const CENTURY: Duration = Duration::from_secs(36_524 * 86_400);

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    /// Starts a task for each part, and cancels the last task.
    Order(Vec<u64>),
    Ended(u64),
    Reminded,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) orders: u64,
    /// Each part with the output of its task, or `None` if the task gave up.
    pub(super) outcomes: Vec<(u64, Option<u64>)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Part {
    number: u64,
}

tellwire::remote_messages! {
    table WORKSHOP, codec = Bincode;
    "workshop.v1.Command" => Command,
    "workshop.v1.Account" => Account,
    "workshop.v1.Part" => Part,
}

pub(super) struct Customer;

/// A task that waits for a permit of `gate`, and returns ten times the number of its part.
pub(super) struct Paint(pub(super) Arc<Booth>);

pub(super) struct Booth {
    pub(super) gate: Semaphore,
    pub(super) starts: AtomicUsize,
}

pub(super) fn host_customers(node: &Node, store: &Store) -> Result<Entities, BoxError> {
    let customers = node.entities_of(|_| Customer).shards(SHARDS).persist_in(store);
    Ok(customers.collection(PARTS).keep_replies(CENTURY).readable().start()?)
}

/// Leaves a state, a receipt, a reminder, four rows, four tasks and a cancellation in the store for
/// each customer. No node hosts the tasks.
pub(super) async fn fill(node: &Node, store: &Store, wait: Duration) -> Result<(), BoxError> {
    host_customers(node, store)?;
    for key in CUSTOMERS {
        let order = Command::Order(vec![1, 2, 3, 4]);
        node.entity_of::<Customer>(key).ask_once("first", &order, wait).await?;
    }
    Ok(())
}

impl PersistentEntity for Customer {
    const KIND: &'static str = "customer";
    type State = Account;
    type Message = Command;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        account: &mut Account,
        command: Command,
        cx: &mut Context,
    ) -> Result<u64, BoxError> {
        match command {
            Command::Order(numbers) => {
                let mut last = None;
                for number in numbers {
                    cx.rows(PARTS).put(number, &format!("part {number}"))?;
                    last = Some(cx.start_task::<Paint>(&Part { number }, &Command::Ended(number))?);
                }
                cx.cancel_task(last.ok_or("the order is empty")?)?;
                cx.set_reminder("warranty", Schedule::after(CENTURY), &Command::Reminded)?;
                account.orders += 1;
            }
            Command::Ended(number) => account.outcomes.push((number, cx.outcome::<u64>()?.ok())),
            Command::Reminded => {}
        }
        Ok(account.orders)
    }
}

impl Task for Paint {
    const KIND: &'static str = "paint";
    type Input = Part;
    type Output = u64;
    type Error = BoxError;

    fn limit(_: &Part, _: &EntityId) -> Option<Limit> {
        Some(Limit::per("booth").concurrency(CONCURRENCY).rate(100, Duration::from_secs(1)))
    }

    async fn run(&self, part: Part, _: u128, _: &mut Context) -> Result<u64, BoxError> {
        self.0.starts.fetch_add(1, Ordering::SeqCst);
        self.0.gate.acquire().await?.forget();
        Ok(10 * part.number)
    }
}
