//! Entities that implement a `protocol!`.

use std::panic::resume_unwind;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::codec::DecodeError;
use tellwire::entity::{AskOnceError, Collection, EntitiesError, Span, TypedEntityRef};
use tellwire::node::RegisterError;
use tellwire::prelude::*;

use crate::deployments::simulated_cluster;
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

tellwire::protocol! {
    /// The table of a build in which the other row has the refusal.
    Changed, trait ChangedActor {
        add: Add => u32 | SoldOut,
        take: Take => u32,
    }
}

impl StockActor for Shelf {
    async fn add(&mut self, Add(count): Add, _: &mut Context) -> Result<u32, BoxError> {
        self.count += count;
        match count {
            100 => Err("the shelf is full".into()),
            300 => std::future::pending().await,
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
        let taken = cx.outcome::<Result<u32, SoldOut>>()??;
        // A build without the refusal reads the same successes.
        assert_eq!(cx.outcome::<u32>().ok().and_then(Result::ok).as_ref(), taken.as_ref().ok());
        let arrived = if taken.is_ok() { count } else { 1 };
        let name = format!("delivery of {count}");
        Ok(cx.set_reminder(&name, Schedule::after(Duration::from_millis(1)), &Add(arrived))?)
    }

    async fn on_start(&mut self, _: &mut Context) -> Result<(), BoxError> {
        self.activations += 1;
        Ok(())
    }

    async fn on_stop(&mut self, _: &mut Context) {
        self.count = 0;
    }
}

/// Guarantee: protocol-rollback.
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
        let stored = tea.read::<Shelf>(WAIT).await.unwrap();
        assert_eq!(stored, Some(Shelf { count: 8, activations: 2 }));
        let sales = tea.read_rows(SALES, Span::all(), WAIT).await.unwrap();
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
    node.serve_entities(Stock, "shelf", Shelf { count: 1, activations: 0 })
        .in_memory()
        .start()
        .unwrap();
    let tea = shelf(&node, "tea");
    assert!(tea.ask(&Add(100), WAIT).await.is_err());
    assert_eq!(tea.ask(&Add(2), WAIT).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn entities_move_with_their_queues_and_without_the_changes_of_the_stop_hook() {
    let network = simulated_cluster(2, 1).await;
    let nodes = [0, 1].map(|index| network.node(index).unwrap());
    for node in &nodes {
        node.serve_entities(Stock, "shelf", Shelf::default())
            .in_memory()
            .shards(16)
            .start()
            .unwrap();
    }
    let shelves = Vec::from_iter((0..16).map(|key| shelf(&nodes[0], &key.to_string())));
    for shelf in &shelves {
        assert_eq!(shelf.ask(&Add(5), WAIT).await, Ok(5));
    }
    let leaving = Some(nodes[1].address());
    assert!(shelves.iter().any(|shelf| shelf.location() == leaving));
    for shelf in shelves.iter().cycle().take(160) {
        shelf.tell(&Add(1)).unwrap();
    }
    nodes[1].shutdown(WAIT).await;
    for shelf in &shelves {
        assert_eq!(shelf.ask(&Add(0), WAIT).await, Ok(15));
    }
}

#[tokio::test(start_paused = true)]
async fn turn_that_times_out_is_rolled_back_and_passivation_keeps_the_stored_state() {
    let node = single_node().await;
    let kind = node.serve_entities(Stock, "shelf", Shelf::default()).shards(16);
    let second = Duration::from_secs(1);
    kind.persist_in(&Store::in_memory()).turn_timeout(second).idle_after(second).start().unwrap();
    let tea = shelf(&node, "tea");
    assert_eq!(tea.ask(&Add(1), WAIT).await, Ok(1));
    assert!(tea.ask(&Add(300), WAIT).await.is_err());
    assert_eq!(tea.ask(&Add(1), WAIT).await, Ok(2));
    tokio::time::sleep(10 * second).await;
    assert_eq!(tea.ask(&Add(1), WAIT).await, Ok(3));
}

#[tokio::test]
async fn factory_gets_the_key_and_the_typed_reference_reaches_the_state() {
    let node = single_node().await;
    let initial = |key: &str| Shelf { count: key.parse().unwrap(), activations: 0 };
    let kind = node.serve_entities_with(Stock, "shelf", initial).shards(16);
    kind.persist_in(&Store::in_memory()).readable().start().unwrap();
    let [five, nine] = ["5", "9"].map(|key| shelf(&node, key));
    assert_eq!((five.kind(), five.key()), ("shelf", "5"));
    assert_eq!(five.ask(&Add(1), WAIT).await, Ok(6));
    assert_eq!(nine.ask(&Add(1), WAIT).await, Ok(10));

    let mut states = five.observe::<Shelf>(WAIT).await.unwrap();
    five.update(WAIT, |shelf: &mut Shelf| shelf.count = 70).await.unwrap();
    states.until(|shelf| shelf.count == 70).await.unwrap();
    five.purge(WAIT).await.unwrap();
    assert_eq!(five.read::<Shelf>(WAIT).await.unwrap(), None);
    assert_eq!(five.ask(&Add(0), WAIT).await, Ok(5));
}

#[tokio::test]
async fn stored_replies_are_read_with_and_without_the_refusal() {
    for backend in Backend::all() {
        let node = host(&backend.open().await).await;
        let tea = shelf(&node, "tea");
        let changed = node.entity("shelf", "tea").typed::<Changed>();
        assert_eq!(tea.ask_once("add", &Add(9), WAIT).await, Ok(9));
        assert_eq!(changed.ask_once("add", &Add(9), WAIT).await, Ok(Ok(9)));
        assert_eq!(changed.ask_once("take", &Take(2), WAIT).await, Ok(7));
        assert_eq!(tea.ask_once("take", &Take(2), WAIT).await, Ok(Ok(7)));
        assert_eq!(changed.ask(&Take(2), WAIT).await, Ok(5));

        let manifest = "protocols.v1.SoldOut".to_owned();
        let unknown = AskOnceError::Reply(DecodeError::UnknownRefusal { manifest });
        assert_eq!(changed.ask_once("many", &Take(6), WAIT).await, Err(unknown));
        assert_eq!(tea.ask_once("many", &Take(6), WAIT).await, Ok(Err(SoldOut)));
    }
}

/// A `Result` of JSON parts is stored as plain JSON, which names neither part.
#[tokio::test]
async fn stored_json_reply_names_a_refusal_that_the_caller_lacks() {
    #[derive(Debug, Serialize, Deserialize, thiserror::Error)]
    #[error("closed")]
    struct Closed;

    impl RemoteMessage for Closed {
        const MANIFEST: &'static str = "protocols.v1.Closed";
        type Codec = tellwire_json::Json;
    }

    tellwire::protocol! { Door, trait DoorActor { enter: bool => u32 | Closed } }

    impl DoorActor for Shelf {
        async fn enter(&mut self, is_open: bool, _: &mut Context) -> Result<u32, BoxError> {
            if is_open { Ok(300) } else { Err(Closed.into()) }
        }
    }

    for backend in Backend::all() {
        let node = single_node().await;
        let kind = node.serve_entities(Door, "door", Shelf::default()).shards(16);
        kind.persist_in(&backend.open().await).start().unwrap();
        let door = node.entity("door", "front");
        let manifest = Closed::MANIFEST.to_owned();
        let unknown = Err(AskOnceError::Reply(DecodeError::UnknownRefusal { manifest }));
        for _ in 0..2 {
            assert_eq!(door.ask_once("open", &true, WAIT).await, Ok(300_u32));
            assert_eq!(door.ask_once::<_, u32>("shut", &false, WAIT).await, unknown);
        }
    }
}

/// The manifest of a typed path does not name its protocol, so the host could not choose a row.
#[tokio::test]
async fn kind_with_bare_typed_paths_of_two_protocols_is_refused() {
    tellwire::protocol! {
        Ambiguous, trait AmbiguousActor {
            stock: TypedPath<Stock>,
            changed: TypedPath<Changed>,
        }
    }

    impl AmbiguousActor for Shelf {
        async fn stock(&mut self, _: TypedPath<Stock>, _: &mut Context) -> Result<(), BoxError> {
            Ok(())
        }

        async fn changed(
            &mut self,
            _: TypedPath<Changed>,
            _: &mut Context,
        ) -> Result<(), BoxError> {
            Ok(())
        }
    }

    let node = single_node().await;
    let started = node.serve_entities(Ambiguous, "shelf", Shelf::default()).in_memory().start();
    let twice = RegisterError::AcceptedTwice { manifest: TypedPath::<Stock>::MANIFEST };
    assert_eq!(started.unwrap_err(), EntitiesError::Register(twice));
    // The refused start has left the name free.
    node.serve_entities(Stock, "shelf", Shelf::default()).in_memory().start().unwrap();
    assert_eq!(shelf(&node, "tea").ask(&Add(2), WAIT).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn typed_reference_works_from_a_node_that_is_no_host() {
    let network = simulated_cluster(2, 1).await;
    let [host, sender] = [0, 1].map(|index| network.node(index).unwrap());
    let initial = |key: &str| Shelf { count: key.parse().unwrap(), activations: 0 };
    let kind = host.serve_entities_with(Stock, "shelf", initial).shards(16);
    kind.persist_in(&Store::in_memory()).readable().collection(SALES).start().unwrap();
    let ten = shelf(&sender, "10");
    assert_eq!(ten.wait_for_location().await, Some(host.address()));
    assert_eq!(ten.read::<Shelf>(WAIT).await.unwrap(), None);
    let mut states = ten.observe::<Shelf>(WAIT).await.unwrap();

    ten.tell(&Add(1)).unwrap();
    // The refusal of a tell rolls the turn back too.
    ten.tell(&Take(50)).unwrap();
    assert_eq!(ten.ask(&Take(12), WAIT).await, Ok(Err(SoldOut)));
    for reference in [ten.clone(), ten.clone().via(&host.address()).repeat_lost_asks()] {
        assert_eq!(reference.ask_once("sale", &Take(4), WAIT).await, Ok(Ok(7)));
        assert_eq!(reference.ask_once("greed", &Take(8), WAIT).await, Ok(Err(SoldOut)));
    }
    states.until(|shelf| shelf.count == 7).await.unwrap();
    assert_eq!(ten.read::<Shelf>(WAIT).await.unwrap().map(|shelf| shelf.count), Some(7));
    let sales = ten.read_rows(SALES, Span::all(), WAIT).await.unwrap();
    assert_eq!(Vec::from_iter(sales.entries.iter().map(|row| row.id)), [4]);
}

async fn host(store: &Store) -> Node {
    let node = single_node().await;
    let kind = node.serve_entities(Stock, "shelf", Shelf::default()).shards(16).persist_in(store);
    kind.readable().collection(SALES).start().unwrap();
    node
}

fn shelf(node: &Node, key: &str) -> TypedEntityRef<Stock> {
    node.entity("shelf", key).typed()
}
