//! Tests of schema hashes: stored data is never decoded with a different schema than it was written
//! with.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::Node;
use crate::codec::{Bincode, CodecEntry, DecodeError, Origin, RemoteMessage};
use crate::node::{Context, Peers};
use crate::service::journal::{Journal, JournalError, Retention, Store};

/// A message type that different builds define differently under the same manifest. A `HASH` of 0
/// declares no schema hash.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Account<const HASH: u64>(pub(super) u64);

pub(super) const UNHASHED: u64 = 0;
pub(super) const RIGHT: u64 = 0x1111;
pub(super) const WRONG: u64 = 0x2222;
#[cfg_attr(
    not(feature = "entities"),
    expect(dead_code, reason = "only the entity tests use a timeout")
)]
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

impl<const HASH: u64> RemoteMessage for Account<HASH> {
    const MANIFEST: &'static str = "bank.v1.Account";
    type Codec = Bincode;
    const SCHEMA: Option<u64> = if HASH == UNHASHED { None } else { Some(HASH) };
}

impl<const HASH: u64> Account<HASH> {
    const TABLE: &[CodecEntry] = &[CodecEntry::new::<Self>(Origin::new(file!(), line!(), "bank"))];
}

/// Starts a node of the build whose accounts have this hash.
pub(super) async fn start<const HASH: u64>() -> Node {
    let builder = Node::builder("Bank").listen("tcp://127.0.0.1:0");
    builder.codecs(Account::<HASH>::TABLE).start().await.unwrap()
}

/// A storage location from which each simulated process opens its own `Store`.
pub(super) enum StoreLocation {
    File(tempfile::TempDir),
    #[cfg(all(feature = "postgres", feature = "testkit", unix))]
    Database(String),
}

impl StoreLocation {
    pub(super) fn all() -> Vec<Self> {
        let locations = [Self::File(tempfile::tempdir().unwrap())].into_iter();
        #[cfg(all(feature = "postgres", feature = "testkit", unix))]
        let locations = locations
            .chain(super::server().map(|server| Self::Database(server.database().unwrap())));
        locations.collect()
    }

    pub(super) async fn open(&self) -> Store {
        match self {
            Self::File(folder) => Store::open(folder.path().join("store")).unwrap(),
            #[cfg(all(feature = "postgres", feature = "testkit", unix))]
            Self::Database(url) => Store::connect(url).await.unwrap(),
        }
    }
}

pub(super) async fn open<const HASH: u64>(store: &Store) -> Journal<Account<HASH>> {
    start::<HASH>().await.journal("accounts", store).unwrap()
}

/// Reads all records, with `None` for each unreadable record.
pub(super) async fn read<M: RemoteMessage>(journal: &Journal<M>) -> Vec<Option<M>> {
    let mut records = journal.records(1);
    let mut all = Vec::new();
    loop {
        match records.next().await {
            Ok(Some(record)) => all.push(Some(record.message)),
            Ok(None) => return all,
            Err(JournalError::Unreadable { why: DecodeError::SchemaMismatch { .. }, .. }) => {
                all.push(None);
            }
            Err(error) => panic!("{error}"),
        }
    }
}

pub(super) async fn balances<const HASH: u64>(store: &Store) -> Vec<Option<u64>> {
    let accounts = read(&open::<HASH>(store).await).await;
    accounts.into_iter().map(|account| Some(account?.0)).collect()
}

/// Appends one record from each build. The wrong build is the first to write a hash.
pub(super) async fn append_from_each_build(store: &Store) {
    open::<UNHASHED>(store).await.append(&Account(1)).await.unwrap();
    open::<WRONG>(store).await.append(&Account(2)).await.unwrap();
    open::<RIGHT>(store).await.append(&Account(3)).await.unwrap();
}

pub(super) async fn assert_each_build_reads_own_records(store: &Store) {
    assert_eq!(balances::<RIGHT>(store).await, [Some(1), None, Some(3)]);
    assert_eq!(balances::<WRONG>(store).await, [Some(1), Some(2), None]);
    assert_eq!(balances::<UNHASHED>(store).await, [Some(1), Some(2), Some(3)]);
}

/// Guarantee: stored-schemas.
#[tokio::test]
async fn record_with_another_schema_is_refused() {
    for location in StoreLocation::all() {
        append_from_each_build(&location.open().await).await;
        let store = location.open().await;
        assert_each_build_reads_own_records(&store).await;
        let error = open::<RIGHT>(&store).await.records(2).next().await.unwrap_err().to_string();
        for part in ["bank.v1.Account", "0000000000001111", "0000000000002222", "new version"] {
            assert!(error.contains(part), "{error}");
        }
    }
}

#[tokio::test]
async fn composite_record_is_refused_if_a_part_has_another_schema() {
    type Composite<const HASH: u64> = Result<u64, Vec<Account<HASH>>>;
    async fn open<M: RemoteMessage>(store: &Store) -> Journal<M> {
        start::<UNHASHED>().await.journal("lists", store).unwrap()
    }
    for location in StoreLocation::all() {
        let store = location.open().await;
        let list = Err(vec![Account(1)]);
        open::<Composite<RIGHT>>(&store).await.append(&list).await.unwrap();
        assert_eq!(read(&open::<Composite<WRONG>>(&store).await).await, [None]);
        assert_eq!(read(&open::<Composite<RIGHT>>(&store).await).await, [Some(list)]);
    }
}

#[tokio::test]
async fn follower_parks_a_record_with_another_schema() {
    for location in StoreLocation::all() {
        let store = location.open().await;
        append_from_each_build(&store).await;
        let receiver = start::<RIGHT>().await;
        let (sender, mut received) = mpsc::unbounded_channel();
        let forward = async |sender: &mut mpsc::UnboundedSender<u64>,
                             account: Account<RIGHT>,
                             _: &mut Context| sender.send(account.0).unwrap();
        receiver.spawn_with("/user/audit", sender, forward).unwrap();
        let source = start::<RIGHT>().await;
        let accounts = source.journal::<Account<RIGHT>>("accounts", &store).unwrap();
        let audit = source.resolve(format!("{}/user/audit", receiver.address())).unwrap();
        let follower = accounts.follow(&audit).named("audit").max_attempts(1).start().unwrap();
        assert!(follower.when_confirmed(3).await);
        assert_eq!([received.recv().await, received.recv().await], [Some(1), Some(3)]);
        let parked = accounts.parked().await.unwrap();
        assert!(matches!(&parked[..], [record] if record.number == 2 && record.message.is_none()));
        assert!(parked[0].why.contains("0000000000002222"), "{}", parked[0].why);
    }
}

#[tokio::test]
async fn sync_carries_the_schema_in_both_directions() {
    for location in StoreLocation::all() {
        let origin = Store::in_memory();
        let middle = location.open().await;
        let end = Store::in_memory();
        append_from_each_build(&origin).await;
        let hub = start::<UNHASHED>().await;
        hub.journal::<Account<UNHASHED>>("accounts", &middle).unwrap().open_to(Peers::Any).unwrap();
        let site = start::<RIGHT>().await;
        let sync =
            |store| site.journal::<Account<RIGHT>>("accounts", store).unwrap().sync(&hub.address());
        assert_eq!(sync(&origin).await.unwrap().sent, 3);
        assert_eq!(sync(&end).await.unwrap().received, 3);
        assert_each_build_reads_own_records(&end).await;
    }
}

/// Folds the journal `numbers` into an account containing the sum and a marker of the build.
pub(super) async fn total<const HASH: u64>(store: &Store) -> Result<u64, JournalError> {
    let numbers = start::<HASH>().await.journal::<u64>("numbers", store)?;
    // The golden files have their snapshot under this name.
    let name = "bincode:bank.v1.Account";
    let mut total =
        numbers.fold(name, Account::<HASH>(HASH), |sum, record| sum.0 += record.message);
    Ok(total.state().await?.0)
}

#[tokio::test]
async fn snapshot_with_another_schema_is_neither_read_nor_overwritten() {
    for location in StoreLocation::all() {
        let store = location.open().await;
        let numbers = start::<RIGHT>().await.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[1, 2]).await.unwrap();
        assert_eq!(total::<RIGHT>(&store).await, Ok(RIGHT + 3));
        numbers.append(&3).await.unwrap();
        assert_eq!(total::<WRONG>(&store).await, Ok(WRONG + 6));
        numbers.set_retention(Retention::Bytes(1)).await.unwrap();
        super::wait_until(|| store.backend().first("numbers") == Ok(3)).await;
        assert_eq!(total::<RIGHT>(&store).await, Ok(RIGHT + 6));
        assert_eq!(total::<WRONG>(&store).await, Ok(WRONG + 6));
        let refused = total::<0x3333>(&store).await;
        assert!(matches!(refused, Err(JournalError::SnapshotSchema { .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn snapshot_of_a_build_with_another_record_schema_is_not_used() {
    async fn sum<const HASH: u64>(store: &Store) -> Result<u64, JournalError> {
        let accounts = open::<HASH>(store).await;
        accounts.fold("sum", 0_u64, |sum, record| *sum += record.message.0).state().await.copied()
    }
    for location in StoreLocation::all() {
        let store = location.open().await;
        open::<WRONG>(&store).await.append(&Account(2)).await.unwrap();
        assert_eq!(sum::<WRONG>(&store).await, Ok(2));
        open::<RIGHT>(&store).await.append(&Account(3)).await.unwrap();
        for (sum, unreadable) in [(sum::<RIGHT>(&store).await, 1), (sum::<WRONG>(&store).await, 2)]
        {
            assert!(
                matches!(sum, Err(JournalError::Unreadable { number, .. }) if number == unreadable),
                "{sum:?}"
            );
        }
    }
}

#[tokio::test]
async fn named_fold_does_not_decode_the_snapshot_of_another_type() {
    #[derive(Serialize, Deserialize)]
    struct Count(u64);
    impl RemoteMessage for Count {
        const MANIFEST: &'static str = "bank.v1.Count";
        type Codec = Bincode;
        const SCHEMA: Option<u64> = Some(WRONG);
    }
    let numbers = start::<RIGHT>().await.journal::<u64>("numbers", &Store::in_memory()).unwrap();
    numbers.append(&7).await.unwrap();
    let mut sum =
        numbers.fold("summary", Account::<RIGHT>(0), |sum, record| sum.0 += record.message);
    assert_eq!(sum.state().await.unwrap().0, 7);
    let mut count = numbers.fold("summary", Count(0), |count, _| count.0 += 1);
    assert_eq!(count.state().await.unwrap().0, 1);
}

#[cfg(feature = "entities")]
pub(super) mod entities {
    use super::*;
    use crate::service::group::RouteAskError;

    /// Starts a single-node cluster that hosts accounts.
    pub(in super::super) async fn host<const HASH: u64>(store: &Store) -> Node {
        let node = start::<HASH>().await;
        node.cluster().join([node.address()]).await.unwrap();
        let deposit = async |account: &mut Account<HASH>, cents: u64, cx: &mut Context| {
            account.0 += cents;
            cx.reply(&account.0)
        };
        node.entities_with("account", Account::<HASH>(0), deposit)
            .persist_in(store)
            .start()
            .unwrap();
        node
    }

    pub(in super::super) async fn deposit(
        node: &Node,
        key: &str,
        cents: u64,
    ) -> Result<u64, RouteAskError> {
        node.entity("account", key).ask(&cents, TIMEOUT).await
    }

    /// Guarantee: stored-schemas.
    #[tokio::test]
    async fn state_with_another_schema_is_refused_and_survives_for_the_rollback() {
        for location in StoreLocation::all() {
            let store = location.open().await;
            let node = host::<UNHASHED>(&store).await;
            assert_eq!(deposit(&node, "unhashed", 5).await, Ok(5));
            node.shutdown(TIMEOUT).await;
            let node = host::<RIGHT>(&store).await;
            assert_eq!(deposit(&node, "ada", 12).await, Ok(12));
            node.shutdown(TIMEOUT).await;

            let node = host::<WRONG>(&store).await;
            let error = deposit(&node, "ada", 1).await.unwrap_err().to_string();
            for part in ["bank.v1.Account", "0000000000001111", "0000000000002222", "`Store`"] {
                assert!(error.contains(part), "{error}");
            }
            assert_eq!(deposit(&node, "unhashed", 0).await, Ok(5));
            assert_eq!(deposit(&node, "bob", 7).await, Ok(7));
            node.shutdown(TIMEOUT).await;

            let node = host::<RIGHT>(&store).await;
            assert_eq!(deposit(&node, "ada", 1).await, Ok(13));
            assert_eq!(deposit(&node, "unhashed", 1).await, Ok(6));
            assert!(deposit(&node, "bob", 1).await.is_err());
        }
    }

    #[tokio::test]
    async fn operator_replaces_and_deletes_states_beside_a_running_node() {
        for location in StoreLocation::all() {
            let store = location.open().await;
            let stored =
                async |key: &str| store.entity_state("account", key).await.unwrap().unwrap();
            let node = host::<WRONG>(&store).await;
            assert_eq!(deposit(&node, "ada", 12).await, Ok(12));
            assert_eq!(deposit(&node, "bob", 7).await, Ok(7));
            node.shutdown(TIMEOUT).await;
            let node = host::<RIGHT>(&store).await;
            assert!(deposit(&node, "ada", 1).await.is_err());
            assert!(deposit(&node, "bob", 1).await.is_err());

            let ada = stored("ada").await;
            assert_eq!((ada.wire_name(), ada.bytes()), ("bincode:bank.v1.Account", &[12][..]));
            assert_eq!(ada.replace(&Account::<RIGHT>(12)).await, Ok(true));
            assert_eq!(deposit(&node, "ada", 1).await, Ok(13));
            assert_eq!(stored("bob").await.delete().await, Ok(true));
            assert!(store.entity_state("account", "bob").await.unwrap().is_none());
            assert_eq!(deposit(&node, "bob", 1).await, Ok(1));

            // Neither the operator nor an active entity overwrites the other's write.
            let outdated = stored("ada").await;
            assert_eq!(deposit(&node, "ada", 1).await, Ok(14));
            assert_eq!(outdated.delete().await, Ok(false));
            assert_eq!(stored("ada").await.replace(&Account::<RIGHT>(100)).await, Ok(true));
            assert!(deposit(&node, "ada", 1).await.is_err());
            assert_eq!(deposit(&node, "ada", 1).await, Ok(101));
        }
    }
}
