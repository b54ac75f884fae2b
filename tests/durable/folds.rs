//! Folds: their names, unreadable and deleted records, and the adoption of snapshots.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::codec::{Bincode, CodecEntry, Origin, RemoteMessage};
use tellwire::journal::{Journal, JournalError, Record, Retention, Store};
use tellwire::transport::InProcessNetwork;

use crate::fixtures::{Backend, eventually, single_node};

/// A record type that each build defines with another schema hash.
#[derive(Serialize, Deserialize)]
struct Payment<const HASH: u64>(u64);

impl<const HASH: u64> RemoteMessage for Payment<HASH> {
    const MANIFEST: &'static str = "folds.v1.Payment";
    type Codec = Bincode;
    const SCHEMA: Option<u64> = Some(HASH);
}

impl<const HASH: u64> Payment<HASH> {
    const TABLE: &[CodecEntry] = &[CodecEntry::new::<Self>(Origin::new(file!(), line!(), "folds"))];

    /// Opens the journal on a node of the build with this hash.
    async fn journal(store: &Store) -> Journal<Self> {
        node_with(Self::TABLE).await.journal("payments", store).unwrap()
    }
}

async fn node_with(table: &'static [CodecEntry]) -> Node {
    let builder = Node::builder("Test").transport(InProcessNetwork::new()).codecs(table);
    builder.listen("mem://node:1").start().await.unwrap()
}

fn add(sum: &mut u64, payment: Record<u64>) {
    *sum += payment.message;
}

async fn open(store: &Store) -> Journal<u64> {
    single_node().await.journal("payments", store).unwrap()
}

async fn payments(store: &Store) -> Journal<u64> {
    let payments = open(store).await;
    payments.append_all(&[100, 200, 300]).await.unwrap();
    payments
}

/// Sets a retention policy, and waits until `first` is the first record.
async fn trim(payments: &Journal<u64>, retention: Retention, first: u64) {
    payments.set_retention(retention).await.unwrap();
    let read_first = async || payments.records(1).next().await.unwrap().unwrap().number;
    eventually(async || (read_first().await == first).then_some(())).await;
}

#[tokio::test]
async fn folds_with_the_same_state_type_are_independent() {
    let payments = payments(&Store::in_memory()).await;
    assert_eq!(payments.fold("sum", 0, add).state().await, Ok(&600));
    assert_eq!(payments.fold("count", 0_u64, |count, _| *count += 1).state().await, Ok(&3));
}

#[tokio::test]
async fn snapshot_of_another_type_is_neither_read_nor_overwritten() {
    let payments = payments(&Store::in_memory()).await;
    assert_eq!(payments.fold("sum", 0, add).state().await, Ok(&600));
    assert_eq!(payments.fold("sum", 0_i64, |sum, _| *sum -= 1).state().await, Ok(&-3));
    trim(&payments, Retention::UntilConfirmed, 3).await;
    assert_eq!(payments.fold("sum", 0, add).state().await, Ok(&600));
}

/// Guarantee: complete-fold.
#[tokio::test]
async fn fold_never_passes_an_unreadable_record() {
    let store = Store::in_memory();
    Payment::<1>::journal(&store).await.append(&Payment(100)).await.unwrap();
    Payment::<2>::journal(&store).await.append(&Payment(200)).await.unwrap();
    let payments = Payment::<1>::journal(&store).await;
    payments.append(&Payment(300)).await.unwrap();
    let mut sum = payments.fold("sum", 0_u64, |sum, payment| *sum += payment.message.0);
    for _ in 0..3 {
        let result = sum.state().await;
        assert!(matches!(result, Err(JournalError::Unreadable { number: 2, .. })), "{result:?}");
    }
}

/// Guarantee: complete-fold.
#[tokio::test]
async fn fold_never_passes_deleted_records() {
    let payments = payments(&Store::in_memory()).await;
    let mut sum = payments.fold("sum", 0, add);
    assert_eq!(sum.state().await, Ok(&600));
    payments.append_all(&[400, 500]).await.unwrap();
    trim(&payments, Retention::Bytes(1), 5).await;
    let gone = Err(JournalError::Gone { first: 4, last: 4 });
    for _ in 0..3 {
        assert_eq!(sum.state().await, gone);
    }
    assert_eq!(payments.fold("sum", 0, add).state().await, gone);
}

#[tokio::test]
async fn idle_fold_continues_from_the_snapshot_of_its_namesake() {
    let payments = payments(&Store::in_memory()).await;
    let mut idle = payments.fold("sum", 0, add);
    assert_eq!(idle.state().await, Ok(&600));
    // These records are large enough for another snapshot.
    payments.append_all(&vec![1 << 40; 10_000]).await.unwrap();
    let sum = *payments.fold("sum", 0, add).state().await.unwrap();
    trim(&payments, Retention::UntilConfirmed, 10_003).await;
    assert_eq!(idle.state().await, Ok(&sum));
}

#[tokio::test]
async fn few_records_reach_the_snapshot_before_they_expire() {
    let Some(backend) = Backend::database() else { return };
    let payments = payments(&backend.open().await).await;
    assert_eq!(payments.fold("sum", 0, add).state().await, Ok(&600));
    payments.append_all(&[400, 500]).await.unwrap();
    backend.sql("UPDATE tellwire.records SET written = written - 3600000000");
    assert_eq!(payments.fold("sum", 0, add).state().await, Ok(&1_500));
    trim(&payments, Retention::Bytes(1), 5).await;
    assert_eq!(payments.fold("sum", 0, add).state().await, Ok(&1_500));
}

#[tokio::test]
async fn snapshot_includes_every_applied_record_if_records_expire() {
    let payments = payments(&Store::in_memory()).await;
    payments.set_retention(Retention::Bytes(1 << 20)).await.unwrap();
    let mut sum = payments.fold("sum", 0, add);
    for payment in [400, 500, 600] {
        payments.append(&payment).await.unwrap();
        sum.state().await.unwrap();
    }
    trim(&payments, Retention::Bytes(1), 6).await;
    assert_eq!(payments.fold("sum", 0, add).state().await, Ok(&2_100));
}

#[tokio::test]
async fn fold_that_cannot_store_snapshots_fails_before_its_records_expire() {
    #[derive(Serialize, Deserialize)]
    struct Old {
        cents: u64,
        memo: String,
    }
    #[derive(Serialize, Deserialize)]
    struct New {
        cents: u64,
    }
    impl RemoteMessage for Old {
        const MANIFEST: &'static str = "folds.v1.Pay";
        type Codec = tellwire_json::Json;
    }
    const OLD: &[CodecEntry] = &[CodecEntry::new::<Old>(Origin::new(file!(), line!(), "folds"))];
    impl RemoteMessage for New {
        const MANIFEST: &'static str = Old::MANIFEST;
        type Codec = tellwire_json::Json;
    }
    const NEW: &[CodecEntry] = &[CodecEntry::new::<New>(Origin::new(file!(), line!(), "folds"))];

    let store = Store::in_memory();
    let old = node_with(OLD).await.journal("payments", &store).unwrap();
    old.append(&Old { cents: 1, memo: "tea".to_owned() }).await.unwrap();
    drop(old);
    let new = node_with(NEW).await.journal::<New>("payments", &store).unwrap();
    let fold = || new.fold("sum", 0_u64, |sum, payment| *sum += payment.message.cents);
    assert_eq!(fold().state().await, Ok(&1));
    new.set_retention(Retention::Bytes(1 << 20)).await.unwrap();
    let mut sum = fold();
    for _ in 0..2 {
        let error = sum.state().await.unwrap_err();
        assert!(matches!(error, JournalError::UnknownFields { .. }), "{error}");
    }
}

#[tokio::test]
async fn new_fold_fails_if_the_first_records_are_gone() {
    let payments = payments(&Store::in_memory()).await;
    trim(&payments, Retention::Bytes(1), 3).await;
    let mut sum = payments.fold("sum", 0, add);
    for _ in 0..2 {
        sum.state().await.unwrap_err();
    }
}

#[tokio::test]
async fn new_fold_lists_and_adopts_an_old_snapshot() {
    const OLD: &str = "bincode:tellwire.v1.u64";
    for backend in Backend::all() {
        let payments = open(&backend.open().await).await;
        payments.append(&100).await.unwrap();
        payments.fold("outdated", 0, add).state().await.unwrap();
        payments.append_all(&[200, 300]).await.unwrap();
        payments.fold(OLD, 0, add).state().await.unwrap();
        payments.fold("text", String::new(), |_, _| {}).state().await.unwrap();
        trim(&payments, Retention::Bytes(1), 3).await;
        payments.set_retention(Retention::All).await.unwrap();

        let adoptable = vec![OLD.to_owned()];
        let refused = Err(JournalError::NoSnapshot { name: "sum".to_owned(), first: 3, adoptable });
        assert_eq!(payments.fold("sum", 0, add).state().await, refused);
        for unusable in ["absent", "outdated", "text"] {
            assert_eq!(payments.fold("sum", 0, add).adopt(unusable).state().await, refused);
        }
        assert_eq!(payments.fold("sum", 0, add).adopt(OLD).state().await, Ok(&600));
        payments.append(&400).await.unwrap();
        for name in ["sum", OLD] {
            assert_eq!(payments.fold(name, 0, add).state().await, Ok(&1_000));
        }
    }
}
