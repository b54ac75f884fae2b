//! The live tail and the deletion of journals.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use futures_core::Stream;
use tellwire::journal::{Journal, JournalError, Record, Store, StoreError, SyncError, Tail};
use tellwire::node::Peers;
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, node::Context};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::fixtures::{Backend, WAIT, eventually, single_node};

#[tokio::test]
async fn tail_returns_stored_and_new_records_and_ends_with_the_node() {
    for backend in Backend::all() {
        let node = single_node().await;
        let journal = open(&node, &backend.open().await, "numbers");
        let mut early = journal.tail(0);
        start_and_cancel(&mut early).await;
        journal.append_all(&[10, 20, 30]).await.unwrap();
        assert_eq!(next(&mut early).await, Ok((1, 10)));

        let mut tail = journal.tail(3);
        let mut ahead = journal.tail(5);
        start_and_cancel(&mut ahead).await;
        assert_eq!(next(&mut tail).await, Ok((3, 30)));
        for number in 4..20 {
            start_and_cancel(&mut tail).await;
            journal.append(&(number * 10)).await.unwrap();
            assert_eq!(next(&mut tail).await, Ok((number, number * 10)));
        }
        assert_eq!(next(&mut ahead).await, Ok((5, 50)));

        let waiting = tokio::spawn(async move { next_item(&mut tail).await });
        node.shutdown(WAIT).await;
        assert_eq!(waiting.await.unwrap(), None);
        assert_eq!(next(&mut early).await, Err(JournalError::Stopped));
    }
}

#[tokio::test]
async fn tails_receive_the_appends_of_another_node_with_shared_queries() {
    const TAILS: u64 = 200;
    let Some(backend) = Backend::database() else { return };
    let node = single_node().await;
    let store = backend.open().await;
    let journal = open(&node, &store, "numbers");
    let remote = open(&node, &backend.open().await, "numbers");
    remote.append(&10).await.unwrap();
    let mut tails = Vec::new();
    for _ in 0..TAILS {
        let mut tail = journal.tail(1);
        assert_eq!(next(&mut tail).await, Ok((1, 10)));
        tails.push(tail);
    }
    remote.append(&20).await.unwrap();
    assert_eq!(next(&mut tails.pop().unwrap()).await, Ok((2, 20)));

    // A tail that queried the server again would return the changed message.
    backend.sql("UPDATE tellwire.records SET message = '' WHERE number = 2");
    let mut readers = JoinSet::new();
    for mut tail in tails {
        readers.spawn(async move { [next(&mut tail).await, next(&mut tail).await] });
    }
    remote.append(&30).await.unwrap();
    for records in readers.join_all().await {
        assert_eq!(records, [Ok((2, 20)), Ok((3, 30))]);
    }
}

#[tokio::test]
async fn deletion_removes_everything_of_one_journal_and_retires_its_name() {
    for backend in Backend::all() {
        let node = single_node().await;
        let store = backend.open().await;
        let [before, journal, after] = ["a", "b", "c"].map(|name| open(&node, &store, name));
        for journal in [&before, &journal, &after] {
            journal.append(&1).await.unwrap();
        }
        let mut sum = journal.fold("sum", 0_u64, |sum, record| *sum += record.message);
        assert_eq!(sum.state().await, Ok(&1));
        node.spawn("/user/failing", async |_: u64, _: &mut Context| Err::<(), _>("failed"))
            .unwrap();
        let actor = node.resolve("/user/failing").unwrap();
        let follower = journal.follow(&actor).max_attempts(1).start().unwrap();
        eventually(async || journal.parked().await.unwrap().pop()).await;
        let mut tail = journal.tail(2);
        start_and_cancel(&mut tail).await;

        journal.delete().await.unwrap();
        assert_eq!(next(&mut tail).await, Err(deleted("b")));
        assert_eq!(next_item(&mut tail).await, None);
        assert!(!timeout(WAIT, follower.when_confirmed(2)).await.unwrap());
        assert_eq!(sum.state().await, Err(deleted("b")));
        assert_eq!(journal.parked().await.unwrap().len(), 0);
        assert_eq!(journal.remove_follower(&sum.follower()).await, Ok(false));
        assert_eq!(journal.append(&2).await, Err(deleted("b")));
        let both = store.transaction().append(&after, &2).unwrap().append(&journal, &2).unwrap();
        assert_eq!(both.commit().await.map_err(JournalError::from), Err(deleted("b")));
        for table in ["records", "confirmed", "done", "aside", "snapshots", "parts", "runs"] {
            let count = backend.sql(&format!(
                "SELECT count(*) FROM tellwire.{table} it \
                 JOIN tellwire.journals j ON j.id = it.journal WHERE j.name = 'b'"
            ));
            assert!(count.is_none_or(|count| count == "0"), "{table}");
        }

        node.shutdown(WAIT).await;
        drop((before, journal, after, sum, follower, tail, actor, store, node));
        let node = single_node().await;
        let store = backend.open().await;
        let journal = open(&node, &store, "b");
        assert_eq!(journal.records(1).next().await, Err(deleted("b")));
        assert_eq!(journal.append_at(1, &2).await, Err(deleted("b")));
        assert_eq!(journal.delete().await, Ok(()));
        for name in ["a", "c"] {
            assert_eq!(open(&node, &store, name).append(&2).await, Ok(2));
        }
    }
}

#[tokio::test]
async fn deletion_frees_the_space_of_a_journal_that_needs_several_transactions() {
    for backend in Backend::all() {
        let node = single_node().await;
        let store = backend.open().await;
        let journal = node.journal::<String>("large", &store).unwrap();
        let (count, size) =
            if let Backend::File(_) = backend { (2_500, 1_000) } else { (10_500, 1) };
        journal.append_all(&vec!["x".repeat(size); count]).await.unwrap();
        journal.delete().await.unwrap();
        if let Some(count) = backend.sql("SELECT count(*) FROM tellwire.records") {
            assert_eq!(count, "0");
            continue;
        }
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("backup");
        store.back_up(&path).await.unwrap();
        let contents = std::fs::read(&path).unwrap();
        assert!(!contents.split(|byte| *byte != b'x').any(|run| run.len() >= size));
        let restored = open(&node, &Store::open(&path).unwrap(), "large");
        assert_eq!(restored.append(&1).await, Err(deleted("large")));
    }
}

#[tokio::test]
async fn append_that_races_with_the_deletion_never_restarts_the_numbers() {
    for backend in Backend::all() {
        let node = single_node().await;
        let journal = open(&node, &backend.open().await, "numbers");
        journal.append(&1).await.unwrap();
        let (deletion, append) = tokio::join!(journal.delete(), journal.append(&2));
        assert_eq!(deletion, Ok(()));
        assert!(append == Ok(2) || append == Err(deleted("numbers")), "{append:?}");
    }
}

#[tokio::test]
async fn other_nodes_cannot_continue_a_deleted_journal() {
    let Some(backend) = Backend::database() else { return };
    let node = single_node().await;
    let deleter = open(&node, &backend.open().await, "numbers");
    let writer = open(&node, &backend.open().await, "numbers");
    let reader = open(&node, &backend.open().await, "numbers");
    let tailed = open(&node, &backend.open().await, "numbers");
    // The second append caches the journal's type.
    writer.append(&1).await.unwrap();
    writer.append(&2).await.unwrap();
    let mut sum = reader.fold("sum", 0_u64, |sum, record| *sum += record.message);
    assert_eq!(sum.state().await, Ok(&3));
    let mut tail = tailed.tail(2);
    assert_eq!(next(&mut tail).await, Ok((2, 2)));

    deleter.delete().await.unwrap();
    assert_eq!(writer.append(&3).await, Err(deleted("numbers")));
    assert_eq!(sum.state().await, Err(deleted("numbers")));
    assert_eq!(next(&mut tail).await, Err(deleted("numbers")));
    assert_eq!(backend.sql("SELECT count(*) FROM tellwire.records").unwrap(), "0");
}

#[tokio::test]
async fn sync_neither_restores_a_deleted_journal_nor_changes_the_copy() {
    for backend in Backend::all() {
        let network = InProcessNetwork::new();
        let start = |address| Node::builder("Test").transport(network.clone()).listen(address);
        let hub = start("mem://hub:1").start().await.unwrap();
        let site = start("mem://site:1").start().await.unwrap();
        let journal = open(&hub, &backend.open().await, "numbers");
        let copy = open(&site, &Store::in_memory(), "numbers");
        journal.open_to(Peers::Any).unwrap();
        copy.open_to(Peers::Any).unwrap();
        copy.append(&1).await.unwrap();
        copy.sync(&hub.address()).await.unwrap();

        journal.delete().await.unwrap();
        let outgoing = journal.sync(&site.address()).await;
        assert!(matches!(outgoing, Err(SyncError::Store(StoreError::Deleted { .. }))));
        assert!(matches!(copy.sync(&hub.address()).await, Err(SyncError::Failed { .. })));
        assert_eq!(journal.newest().await, Ok(0));
        assert_eq!(next(&mut copy.tail(1)).await, Ok((1, 1)));
    }
}

fn open(node: &Node, store: &Store, name: &str) -> Journal<u64> {
    node.journal(name, store).unwrap()
}

fn deleted(journal: &str) -> JournalError {
    StoreError::Deleted { journal: journal.to_owned() }.into()
}

/// Returns the number and the message of the next record.
async fn next(tail: &mut Tail<u64>) -> Result<(u64, u64), JournalError> {
    timeout(WAIT, tail.next()).await.unwrap().map(|record| (record.number, record.message))
}

async fn next_item(tail: &mut Tail<u64>) -> Option<Result<Record<u64>, JournalError>> {
    timeout(WAIT, poll_fn(|cx| Pin::new(&mut *tail).poll_next(cx))).await.unwrap()
}

/// Polls `next` once on a tail that has no record to return.
async fn start_and_cancel(tail: &mut Tail<u64>) {
    let mut next = pin!(tail.next());
    assert!(poll_fn(|cx| Poll::Ready(next.as_mut().poll(cx))).await.is_pending());
}
