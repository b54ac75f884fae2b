//! A small application as a user would write it, with bugs that a test can switch on.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Store;
use tellwire::entity::PersistentEntity;
use tellwire::node::Context;
use tellwire::testkit::World;
use tellwire::time::Schedule;
use tellwire::{BoxError, Node};
use tokio::time::sleep;

pub(crate) const WAIT: Duration = Duration::from_secs(10);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);

/// A payment provider that charges once per idempotency key.
#[derive(Default)]
pub(crate) struct Provider {
    keys: Mutex<BTreeSet<u128>>,
    charges_without_key: Mutex<usize>,
}

pub(crate) struct Order(Arc<Provider>);

pub(crate) struct Counter;

impl Provider {
    pub(crate) fn charges(&self) -> usize {
        self.keys.lock().unwrap().len() + *self.charges_without_key.lock().unwrap()
    }

    pub(crate) fn keys(&self) -> Vec<u128> {
        self.keys.lock().unwrap().iter().copied().collect()
    }
}

impl PersistentEntity for Order {
    const KIND: &'static str = "order";
    type State = String;
    type Message = String;
    type Reply = String;
    type Error = BoxError;

    async fn handle(
        &mut self,
        status: &mut String,
        command: String,
        cx: &mut Context,
    ) -> Result<String, BoxError> {
        match (command.as_str(), status.as_str()) {
            ("place", "") => {
                cx.set_reminder("deadline", Schedule::after(30 * DAY), &"expire".to_owned())?;
                *status = "unpaid".to_owned();
            }
            ("expire", "unpaid") => *status = "expired".to_owned(),
            ("pay", "") => {
                let key = Arc::clone(&cx.entity().ok_or("not an entity")?.key);
                cx.post(&cx.entity_of::<Self>(&key), &"charge".to_owned())?;
                *status = "paying".to_owned();
            }
            ("charge", _) => {
                self.0.keys.lock().unwrap().insert(cx.stored().ok_or("not posted")?.token);
                *status = "paid".to_owned();
            }
            // The bug: the call to the provider happens before the commit.
            ("pay before the commit", "") => {
                *self.0.charges_without_key.lock().unwrap() += 1;
                *status = "paid".to_owned();
            }
            ("panic", _) => panic!("the order is cursed"),
            ("fail", _) => return Err("the provider is down".into()),
            _ => {}
        }
        Ok(status.clone())
    }
}

impl PersistentEntity for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Message = u64;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(&mut self, sum: &mut u64, add: u64, _: &mut Context) -> Result<u64, BoxError> {
        *sum += add;
        Ok(*sum)
    }
}

pub(crate) fn start_shop(node: &Node, store: &Store, world: &World) -> Result<(), BoxError> {
    let provider = world.shared::<Provider>();
    let orders = node.entities_of(move |_| Order(Arc::clone(&provider)));
    orders.shards(16).max_attempts(5).persist_in(store).start()?;
    node.entities_of(|_| Counter).shards(16).persist_in(store).start()?;
    Ok(())
}

/// Sends `command` to each of `count` orders, and retries until each has replied.
pub(crate) async fn pay_orders(client: &Node, command: &str, count: usize) {
    for number in 0..count {
        let order = client.entity_of::<Order>(&number.to_string());
        while order.ask(&command.to_owned(), WAIT).await.is_err() {
            sleep(Duration::from_millis(200)).await;
        }
    }
}
