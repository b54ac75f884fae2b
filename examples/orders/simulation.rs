//! Tests the saga under crashes, partitions, database faults and deploys, in virtual time.
//!
//! ```text
//! cargo test -p tellwire-examples --features simulation --test example_simulations orders::
//! ```

mod provider;
mod shop;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use tellwire::entity::AskOnceError;
use tellwire::prelude::*;
use tellwire::testkit::{Simulation, World};
use tokio::time::{sleep, timeout};

use self::provider::{Card, Provider};
use self::shop::{Cart, Delivery, Order, OrderCommand, Status, Stock, StockCommand};

const ORDERS: u32 = 24;
const STOCK: u32 = 20;
const CENTS: u32 = 250;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for several outages in a row.
const SAGA_TIMEOUT: Duration = Duration::from_secs(600);
const ENDINGS: [Status; 4] = [Status::Paid, Status::Declined, Status::SoldOut, Status::TimedOut];

#[test]
fn every_order_ends_and_conserves_money_and_stock() {
    let runs = RefCell::new(Vec::new());
    let simulation =
        Simulation::new(3, |node, store, world| shop::start(node, store, world.shared()));
    simulation.run(0..10, async |world| {
        place_orders(&world).await?;
        let statuses = observe_endings(&world).await?;
        world.settle().await;
        audit(&world, &statuses).await?;
        runs.borrow_mut().push(statuses);
        Ok(())
    });

    // The first run has no faults.
    let statuses = runs.take()[1..].concat();
    for ending in ENDINGS {
        assert!(statuses.contains(&ending), "no order ended as {ending:?}");
    }
}

async fn place_orders(world: &World) -> Result<(), BoxError> {
    let delivery = Delivery { quantity: STOCK, cents: CENTS };
    send::<Stock>(world, "tea", "delivery", StockCommand::Restock(delivery)).await??;
    let cards = [Card::Valid, Card::Declined, Card::Slow].into_iter().cycle();
    for (number, card) in (0..ORDERS).zip(cards) {
        let cart = Cart { item: "tea".to_owned(), quantity: quantity(number).try_into()?, card };
        send::<Order>(world, &number.to_string(), "place", OrderCommand::Place(cart)).await??;
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// Waits for the end of every saga, while the faults continue.
async fn observe_endings(world: &World) -> Result<Vec<Status>, BoxError> {
    let mut statuses = Vec::new();
    for number in 0..ORDERS {
        let order = world.client().entity_of::<Order>(&number.to_string());
        let mut states = order.observe(SAGA_TIMEOUT).await?;
        let ending = timeout(SAGA_TIMEOUT, states.until(|order| ENDINGS.contains(&order.status)));
        statuses.push(ending.await.map_err(|_| format!("order {number} has not ended"))??.status);
    }
    Ok(statuses)
}

/// Checks that the index has the observed statuses, and that only paid orders took stock and money.
async fn audit(world: &World, statuses: &[Status]) -> Result<(), BoxError> {
    let orders_with =
        |status| (0..ORDERS).filter(move |number| statuses[*number as usize] == status);
    for status in Status::ALL {
        let page = world.client().find::<Order>(shop::newest_orders(Some(status)), TIMEOUT).await?;
        let listed = BTreeSet::from_iter(page.entries.into_iter().map(|order| order.key));
        let observed = BTreeSet::from_iter(orders_with(status).map(|number| number.to_string()));
        assert_eq!(listed, observed, "{status:?}");
    }
    let sold: u64 = orders_with(Status::Paid).map(quantity).map(u64::from).sum();
    let shelf = world.client().entity_of::<Stock>("tea").read(TIMEOUT).await?.ok_or("no stock")?;
    assert_eq!(shelf.available + sold, u64::from(STOCK), "stock is not conserved");
    let collected: u64 = world.shared::<Provider>().ledger.lock().await.values().flatten().sum();
    assert_eq!(collected, sold * u64::from(CENTS), "money is not conserved");
    Ok(())
}

/// Repeats a command with the same ID, as an HTTP client would after a 503 or a 504.
async fn send<E: PersistentEntity>(
    world: &World,
    key: &str,
    id: &str,
    command: E::Message,
) -> Result<E::Reply, AskOnceError> {
    let entity = world.client().entity_of::<E>(key);
    loop {
        match entity.ask_once(id, &command, TIMEOUT).await {
            Err(AskOnceError::NotHandled(_) | AskOnceError::Unknown(_)) => {
                sleep(Duration::from_millis(200)).await;
            }
            result => return result,
        }
    }
}

fn quantity(order: u32) -> u32 {
    order % 4 + 1
}
