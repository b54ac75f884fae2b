//! Entities that implement a `protocol!`.

use std::panic::resume_unwind;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::{AskOnceError, Collection, ProtocolRef, Span};
use tellwire::prelude::*;

use crate::fixtures::{Backend, WAIT, eventually, single_node};

const SALES: Collection<u64, u32> = Collection::new("sales");

#[derive(Serialize, Deserialize)]
struct Add(u32);
#[derive(Serialize, Deserialize)]
struct Take(u32);
/// Takes items from the shelf `store`, and adds them here.
#[derive(Serialize, Deserialize)]
struct Order(u32);
#[derive(Serialize, Deserialize)]
struct Ordered(u32);
#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("sold out")]
struct SoldOut;
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Shelf {
    count: u32,
    activations: u32,
}

remote_messages! {
    table STOCK, codec = Bincode;
    "protocols.v1.Add" => Add,
    "protocols.v1.Take" => Take,
    "protocols.v1.Order" => Order,
    "protocols.v1.Ordered" => Ordered,
    "protocols.v1.SoldOut" => SoldOut,
    "protocols.v1.Shelf" => Shelf,
}

tellwire::protocol! {
    Stock, trait StockActor {
        add: Add => u32,
        take: Take => u32 | SoldOut,
        order: Order,
        ordered: Ordered,
    }
}

impl StockActor for Shelf {
    async fn add(&mut self, Add(count): Add, _: &mut Context) -> Result<u32, BoxError> {
        self.count += count;
        match count {
            100 => Err("the shelf is full".into()),
            200 => resume_unwind(Box::new("planned")),
            _ => Ok(self.count),
        }
    }

    async fn take(&mut self, Take(count): Take, cx: &mut Context) -> Result<u32, BoxError> {
        let before = std::mem::take(&mut self.count);
        cx.rows(SALES).put(count.into(), &before)?;
        self.count = before.checked_sub(count).ok_or(SoldOut)?;
        Ok(self.count)
    }

    async fn order(&mut self, Order(count): Order, cx: &mut Context) -> Result<(), BoxError> {
        let store = cx.resolve_entity("shelf", "store").typed::<Stock>();
        Ok(cx.request(&store, &Take(count), &Ordered(count))?)
    }

    async fn ordered(&mut self, Ordered(count): Ordered, cx: &mut Context) -> Result<(), BoxError> {
        let arrived = if cx.outcome::<Result<u32, SoldOut>>()??.is_ok() { count } else { 1 };
        let name = format!("delivery of {count}");
        Ok(cx.set_reminder(&name, Schedule::after(Duration::from_millis(1)), &Add(arrived))?)
    }

    async fn on_start(&mut self, _: &mut Context) -> Result<(), BoxError> {
        self.activations += 1;
        Ok(())
    }
}

#[tokio::test]
async fn errors_refusals_and_panics_roll_back_and_the_state_is_stored() {
    for backend in Backend::all() {
        let store = backend.open().await;
        let node = host(&store).await;
        let tea = shelf(&node, "tea");
        for _ in 0..2 {
            assert_eq!(tea.ask_once("click", &Add(7), WAIT).await, Ok(7));
        }
        assert_eq!(tea.ask(&Take(2), WAIT).await, Ok(Ok(5)));
        assert_eq!(tea.ask_once("late", &Take(6), WAIT).await, Ok(Err(SoldOut)));
        let full = AskOnceError::Failed("the shelf is full".to_owned());
        assert_eq!(tea.ask_once("full", &Add(100), WAIT).await, Err(full));
        assert!(tea.ask(&Add(200), WAIT).await.is_err());
        assert_eq!(tea.ask(&Add(3), WAIT).await, Ok(8));
        // The refusal is final, although the shelf now has enough.
        assert_eq!(tea.ask_once("late", &Take(6), WAIT).await, Ok(Err(SoldOut)));
        node.shutdown(WAIT).await;

        let node = host(&store).await;
        let tea = shelf(&node, "tea");
        let stored = tea.untyped().read::<Shelf>(WAIT).await.unwrap();
        assert_eq!(stored, Some(Shelf { count: 8, activations: 2 }));
        let sales = tea.untyped().read_rows(SALES, Span::all(), WAIT).await.unwrap();
        assert_eq!(Vec::from_iter(sales.entries.iter().map(|row| row.id)), [2]);
    }
}

#[tokio::test]
async fn requests_continuations_and_reminders_use_the_rows() {
    let node = host(&Store::in_memory()).await;
    shelf(&node, "store").ask(&Add(50), WAIT).await.unwrap();
    let tea = shelf(&node, "tea");
    tea.send(&Order(20)).await.unwrap();
    tea.tell(&Order(60)).unwrap();
    eventually(async || (tea.ask(&Add(0), WAIT).await == Ok(21)).then_some(())).await;
    assert_eq!(shelf(&node, "store").ask(&Add(0), WAIT).await, Ok(30));
}

#[tokio::test]
async fn entity_without_a_store_rolls_back_too() {
    let node = single_node().await;
    node.serve_entities(Stock, "shelf", Shelf { count: 1, activations: 0 }).start().unwrap();
    let tea = shelf(&node, "tea");
    assert!(tea.ask(&Add(100), WAIT).await.is_err());
    assert_eq!(tea.ask(&Add(2), WAIT).await, Ok(3));
}

async fn host(store: &Store) -> Node {
    let node = single_node().await;
    let kind = node.serve_entities(Stock, "shelf", Shelf::default()).shards(16).persist_in(store);
    kind.readable().collection(SALES).start().unwrap();
    node
}

fn shelf(node: &Node, key: &str) -> ProtocolRef<Stock> {
    node.entity("shelf", key).typed()
}
