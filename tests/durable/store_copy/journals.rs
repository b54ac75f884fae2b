//! Followers and syncs continue after their store has moved.

use tellwire::node::{Context, Peers};
use tellwire::transport::InProcessNetwork;
use tellwire::{BoxError, Node, Store};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{copy, route};
use crate::fixtures::{WAIT, eventually, single_node};

const POISON: u64 = 13;

/// Appends orders, and returns those that a transactional follower then handles.
async fn bill(store: &Store, offsets: &Store, name: Option<&str>, new: &[u64]) -> Vec<u64> {
    let builder = Node::builder("Test").transport(InProcessNetwork::new()).offset_store(offsets);
    let node = builder.listen("mem://pod:1").start().await.unwrap();
    let (sender, mut received) = mpsc::unbounded_channel();
    type State = (Store, mpsc::UnboundedSender<u64>);
    let handle = async |(store, sender): &mut State, order: u64, cx: &mut Context| {
        if order == POISON {
            return Err(BoxError::from("a \\ and a \0"));
        }
        store.transaction().handled(cx).commit().await?;
        Ok(sender.send(order)?)
    };
    node.spawn_with("/user/billing", (offsets.clone(), sender), handle).unwrap();
    let orders = node.journal::<u64>("orders", store).unwrap();
    let follow = orders.follow(&node.resolve("/user/billing").unwrap()).max_attempts(1);
    let follower =
        name.into_iter().fold(follow, |follow, name| follow.named(name)).start().unwrap();
    orders.append_all(new).await.unwrap();
    assert!(timeout(WAIT, follower.when_confirmed(orders.last().unwrap())).await.unwrap());
    let parked = eventually(async || orders.parked().await.unwrap().pop()).await;
    assert_eq!((parked.number, parked.message), (1, Some(POISON)));
    node.shutdown(WAIT).await;
    std::iter::from_fn(|| received.try_recv().ok()).collect()
}

#[tokio::test]
async fn follower_with_a_store_of_its_own_handles_no_record_twice() {
    let Some(route) = route() else { return };
    let offsets = Store::in_memory();
    assert_eq!(bill(&route[0].open().await, &offsets, None, &[POISON, 0]).await, [0]);
    for (order, pair) in (1..).zip(route.windows(2)) {
        copy(&pair[0], &pair[1]).await;
        assert_eq!(bill(&pair[1].open().await, &offsets, None, &[order]).await, [order]);
    }
}

#[tokio::test]
async fn copied_positions_detect_duplicates_after_a_lost_offset() {
    for name in [None, Some("billing")] {
        let Some(route) = route() else { return };
        let run = async |store: Store, new: &[u64]| bill(&store, &store, name, new).await;
        assert_eq!(run(route[0].open().await, &[POISON, 0]).await, [0]);
        // Each run of a program starts a term.
        assert_eq!(run(route[0].open().await, &[1]).await, [1]);
        for (order, pair) in (2..).zip(route.windows(2)) {
            pair[0].sql("UPDATE tellwire.confirmed SET number = 1");
            copy(&pair[0], &pair[1]).await;
            pair[1].sql("UPDATE tellwire.confirmed SET number = 1");
            assert_eq!(run(pair[1].open().await, &[order]).await, [order]);
        }
    }
}

#[tokio::test]
async fn sync_exchanges_only_new_records() {
    let Some(route) = route() else { return };
    let network = InProcessNetwork::new();
    let start = async |port| {
        let builder = Node::builder("Test").transport(network.clone());
        builder.listen(format!("mem://site:{port}")).start().await.unwrap()
    };
    let hub = start(99).await;
    let theirs = hub.journal::<u64>("visits", &Store::in_memory()).unwrap();
    theirs.open_to(Peers::Any).unwrap();
    for (index, backend) in route.iter().enumerate() {
        let node = start(index + 1).await;
        let ours = node.journal::<u64>("visits", &backend.open().await).unwrap();
        ours.append(&1).await.unwrap();
        // The first store is copied before it has ever synced.
        if index > 0 {
            theirs.append(&2).await.unwrap();
            let report = ours.sync(&hub.address()).await.unwrap();
            assert_eq!((report.sent, report.received), (2, 1), "{index}");
            ours.append(&3).await.unwrap();
        }
        node.shutdown(WAIT).await;
        drop((ours, node));
        if let Some(next) = route.get(index + 1) {
            copy(backend, next).await;
        }
    }
}

#[tokio::test]
async fn deleted_journal_stays_deleted_and_new_journals_stay_separate() {
    let Some(route) = route() else { return };
    for (index, backend) in route.iter().enumerate() {
        let node = single_node().await;
        let store = backend.open().await;
        let journal = |index| node.journal::<u64>(&format!("journal-{index}"), &store);
        assert_eq!(journal(index).unwrap().append(&7).await.unwrap(), 1);
        if index == 0 {
            journal(0).unwrap().delete().await.unwrap();
        }
        if let Ok(deleted) = journal(0) {
            deleted.append(&7).await.unwrap_err();
        }
        // Following a journal without records leaves such rows, which a file cannot hold.
        backend.sql("SELECT tellwire.follow_2('journal-3', 'early')");
        node.shutdown(WAIT).await;
        drop((store, node));
        if let Some(next) = route.get(index + 1) {
            copy(backend, next).await;
        }
    }
}
