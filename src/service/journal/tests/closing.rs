//! Tests of closing journals: a journal closes with its last handle, and closed journals use
//! bounded resources.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{start, wait_until};
use crate::node::Context;
use crate::service::journal::{JournalError, Retention};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn journal_closes_with_its_last_handle() {
    let (node, store, numbers) = start().await;
    let handles: [Box<dyn Send>; 4] = [
        Box::new(numbers.clone()),
        Box::new(numbers.records(1)),
        Box::new(numbers.fold("total", 0_u64, |_, _| {})),
        Box::new(node.journal::<u64>("numbers", &store).unwrap()),
    ];
    drop(numbers);
    for handle in handles {
        let other = node.journal::<String>("numbers", &store);
        assert!(matches!(other, Err(JournalError::OtherType { .. })));
        drop(handle);
    }
    assert_eq!(store.journals().opened(), []);
    node.journal::<String>("numbers", &store).unwrap();
}

#[tokio::test]
async fn follower_keeps_its_journal_open_until_it_stops() {
    let (node, store, numbers) = start().await;
    node.spawn("/user/sink", async |_: u64, _: &mut Context| {}).unwrap();
    numbers.append(&1).await.unwrap();
    let follower = numbers.follow(&node.resolve("/user/sink").unwrap()).start().unwrap();
    drop(numbers);
    assert!(follower.when_confirmed(1).await);
    assert_eq!(store.journals().opened(), [Arc::from("numbers")]);
    follower.stop();
    assert!(!follower.when_confirmed(2).await);
    timeout(TIMEOUT / 10, wait_until(|| store.journals().opened().is_empty())).await.unwrap();
}

#[tokio::test]
async fn closed_journal_leaves_no_entry_in_memory() {
    let (_node, _store, numbers) = start().await;
    let name = Arc::downgrade(&numbers.name);
    numbers.set_retention(Retention::UntilConfirmed).await.unwrap();
    numbers.set_retention(Retention::All).await.unwrap();
    drop(numbers.fold("total", 0_u64, |_, _| {}));
    drop(numbers);
    timeout(TIMEOUT / 10, wait_until(|| name.strong_count() == 0)).await.unwrap();
}

#[tokio::test]
async fn retention_outlives_the_handle_that_set_it() {
    let (node, store, numbers) = start().await;
    numbers.set_retention(Retention::Bytes(1)).await.unwrap();
    drop(numbers);
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    numbers.append_all(&[0; 2_000]).await.unwrap();
    timeout(TIMEOUT, wait_until(|| store.backend().first("numbers") == Ok(2_000))).await.unwrap();
}

#[cfg(all(feature = "postgres", feature = "testkit", unix))]
mod postgres {
    use super::*;
    use crate::service::journal::Store;
    use crate::service::journal::tests::server;

    #[tokio::test]
    async fn cache_evicts_closed_journals_and_keeps_open_ones() {
        let Some(server) = server() else { return };
        let store = Store::connect(&server.database().unwrap()).await.unwrap();
        let (node, ..) = start().await;
        let open = node.journal::<u64>("open", &store).unwrap();
        open.append(&1).await.unwrap();
        let mut appends = tokio::task::JoinSet::new();
        for key in 0..1_100 {
            let journal = node.journal::<u64>(&format!("order-{key}"), &store).unwrap();
            appends.spawn(async move { journal.append(&1).await.unwrap() });
        }
        appends.join_all().await;
        let is_cached = |key: &u64| store.backend().last(&format!("order-{key}")) > 0;
        let is_bounded = || (0..1_100).filter(is_cached).count() <= 1_024;
        timeout(TIMEOUT / 2, wait_until(is_bounded)).await.unwrap();
        assert_eq!(open.last(), Ok(1));
    }

    #[tokio::test]
    async fn closed_journal_is_trimmed_after_another_node_appends() {
        let Some(server) = server() else { return };
        let url = server.database().unwrap();
        let (store, other) = tokio::try_join!(Store::connect(&url), Store::connect(&url)).unwrap();
        let (node, ..) = start().await;
        let retention = Retention::For(Duration::ZERO);
        node.journal::<u64>("numbers", &store).unwrap().set_retention(retention).await.unwrap();
        let numbers = node.journal::<u64>("numbers", &other).unwrap();
        for _ in 0..3 {
            let last = numbers.append_all(&[1, 2, 3]).await.unwrap();
            timeout(TIMEOUT, wait_until(|| other.backend().first("numbers") == Ok(last)))
                .await
                .unwrap();
        }
    }
}
