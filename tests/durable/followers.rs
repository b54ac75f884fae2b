//! Followers on nodes whose addresses change, and retention beside a sync.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::journal::{FollowError, Follower, Journal, Retention, Store};
use tellwire::node::{Context, Peers};
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::fixtures::{Backend, WAIT, problem, single_node};

/// A node with the journal `orders`, and an actor that marks each record as handled.
struct Pod {
    node: Node,
    orders: Journal<u64>,
    received: mpsc::UnboundedReceiver<u64>,
}

impl Pod {
    async fn start(port: u16, backend: &Backend) -> Self {
        let store = backend.open().await;
        let builder = Node::builder("Test").transport(InProcessNetwork::new()).offset_store(&store);
        let node = builder.listen(format!("mem://pod:{port}")).start().await.unwrap();
        let (sender, received) = mpsc::unbounded_channel();
        type State = (Store, mpsc::UnboundedSender<u64>);
        let bill = async |(store, sender): &mut State, order: u64, cx: &mut Context| {
            store.transaction().handled(cx).commit().await.map(|_| _ = sender.send(order))
        };
        node.spawn_with("/user/billing", (store.clone(), sender), bill).unwrap();
        Self { orders: node.journal("orders", &store).unwrap(), node, received }
    }

    fn follow(&self, name: Option<&str>) -> Result<Follower, FollowError> {
        let follow = self.orders.follow(&self.node.resolve("/user/billing").unwrap());
        name.into_iter().fold(follow, |follow, name| follow.named(name)).start()
    }

    /// Appends an order, and returns all orders that the actor has received since the last call.
    async fn bill(&mut self, follower: &Follower, order: u64) -> Vec<u64> {
        let number = self.orders.append(&order).await.unwrap();
        assert!(timeout(WAIT, follower.when_confirmed(number)).await.unwrap());
        std::iter::from_fn(|| self.received.try_recv().ok()).collect()
    }
}

#[tokio::test]
async fn named_follower_adopts_an_offset_and_keeps_it_across_addresses() {
    for backend in Backend::all() {
        for (port, name) in (1..).zip([None, Some("billing"), Some("billing"), Some("billing")]) {
            if port == 4 {
                // A crash loses the latest offset, but the position still detects the duplicates.
                backend.sql("UPDATE tellwire.confirmed SET number = 1");
            }
            let mut pod = Pod::start(port, &backend).await;
            let follower = pod.follow(name).unwrap();
            assert_eq!(pod.bill(&follower, port.into()).await, [u64::from(port)]);
            assert!(name.is_none_or(|name| follower.name() == name));
            pod.node.shutdown(WAIT).await;
        }
    }
}

#[tokio::test]
async fn named_follower_moves_between_running_nodes_and_back_without_duplicates() {
    let Some(backend) = Backend::database() else { return };
    let mut pods = [Pod::start(1, &backend).await, Pod::start(2, &backend).await];
    for order in 0..5 {
        let pod = &mut pods[order % 2];
        let order = u64::try_from(order).unwrap();
        let follower = pod.follow(Some("billing")).unwrap();
        assert_eq!(pod.bill(&follower, order).await, [order]);
        follower.stop();
        follower.when_confirmed(u64::MAX).await;
    }
}

#[tokio::test]
async fn name_cannot_be_mistaken_for_another_kind_of_follower() {
    let pod = Pod::start(1, &Backend::file()).await;
    for name in ["", "group a", "/user/billing", &"x".repeat(129)] {
        assert!(matches!(pod.follow(Some(name)), Err(FollowError::Name { .. })), "{name}");
    }
}

#[tokio::test]
async fn retention_that_ignores_sync_peers_is_reported() {
    let node = single_node().await;
    let visits = node.journal::<u64>("visits", &Store::in_memory()).unwrap();
    let is_reported = async || problem(&node, Code::JournalSyncUnprotected).await.is_some();
    visits.set_retention(Retention::UntilConfirmed).await.unwrap();
    assert!(!is_reported().await);
    visits.open_to(Peers::Any);
    assert!(is_reported().await);
    visits.set_retention(Retention::All).await.unwrap();
    assert!(!is_reported().await);
}
