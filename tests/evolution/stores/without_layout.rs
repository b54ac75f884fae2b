//! Values that a release without layouts has stored.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tellwire::Store;
use tellwire::bindings::{StoreExt, Verdict};
use tellwire::codec::{Bincode, Codec, CodecFault, CodecRegistry, stored_format};
use tellwire::entity::{StoredRole, VerifyFault};
use tellwire::node::Context;
use tellwire::testkit::Network;

use super::builds::{
    Base, Build, EvolvingVariant, InsertedVariant, Reordered, build, order, order_with,
};
use super::fixtures::{Backend, WAIT};
use super::host::{Command, Host, KEY, KIND, run, verify};
use super::storage::layouts;

/// Bincode without layouts, which writes the formats of earlier releases.
pub(crate) struct ReleasedBincode;

impl<M: Serialize + DeserializeOwned> Codec<M> for ReleasedBincode {
    const NAME: &'static str = "bincode";

    fn encode(message: &M, bytes: &mut Vec<u8>) -> Result<(), CodecFault> {
        Bincode::encode(message, bytes)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        Bincode::decode(bytes)
    }
}

/// The format that `verify` prints for [`Base`].
const EARLIER: &str = "bincode:stores.v1.Order 0000000000000001 ~a1c2474477227631=\
    struct(id:u32,note:str,line:struct(count:u32,discount:u32,status:enum(Open,Paid,Refunded)))";

build!(Released, released, ReleasedBincode, { schema = 1 },
    { id: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(Changed, changed, Bincode, { schema = 7, evolve, earlier = EARLIER },
    { line: Line, #[serde(default)] points: u32, note: String, id: u32 },
    { discount: u32, count: u32, status: Status },
    { Open, Held, Paid, Refunded });

#[tokio::test]
async fn values_open_unchanged() {
    for backend in Backend::all() {
        fill(&backend.open().await).await;
        assert_eq!(layouts(&backend).await, [""; 0]);
        let mut host = Host::start_when_due::<Base>(&backend, &backend.open().await).await;
        assert_eq!(host.ask(Command::Get).await, Ok(order()));
        assert_eq!(host.receive().await, Ok(order()));
    }
}

#[tokio::test(start_paused = true)]
async fn verify_counts_values_and_prints_an_earlier_that_reads_them_after_a_change() {
    let store = Store::in_memory();
    fill(&store).await;
    let report = verify::<Base>(&store).await;
    assert_eq!((report.decoded(), report.types.len()), (2, 2), "{report}");
    for count in &report.types {
        assert_eq!(count.without_layout, 1);
        assert_eq!(Vec::from_iter(&count.earlier), [EARLIER]);
    }
    assert!(report.to_string().contains(&format!("earlier = \"{EARLIER}\"")), "{report}");
    assert!(report.is_ok() && report.unchecked() == 2, "{report}");
    let registry = CodecRegistry::from_tables(&[Base::table()]).unwrap();
    let untyped = store.verify_with(KIND, |_, _, _| Verdict::Decoded).registry(registry);
    assert_eq!(untyped.await.unwrap(), report);

    let report = verify::<Changed>(&store).await;
    assert!(report.is_ok() && report.types.iter().all(|count| count.without_layout == 0));
    let mut host = Host::start_later::<Changed>(&store).await;
    assert_eq!(host.ask(Command::Get).await, Ok(order_with("points", 0)));
    assert_eq!(host.receive().await, Ok(order_with("points", 0)));
}

#[tokio::test(start_paused = true)]
async fn evolve_without_earlier_refuses_values() {
    let store = Store::in_memory();
    fill(&store).await;
    assert!(run::<Reordered>(&store, Command::Get).await.is_err());
    // This build has the stored schema hash, and would read `Refunded` as `Paid`.
    assert!(run::<EvolvingVariant>(&store, Command::Get).await.is_err());
    assert!(Host::start_later::<EvolvingVariant>(&store).await.receive().await.is_err());
}

#[tokio::test]
async fn verify_finds_refusals_and_writes_no_layout() {
    for backend in Backend::all() {
        fill(&backend.open().await).await;
        assert!(verify::<Base>(&backend.open().await).await.is_ok());
        let report = verify::<EvolvingVariant>(&backend.open().await).await;
        let mut roles = Vec::from_iter(report.failures.iter().map(|failure| failure.role));
        roles.sort();
        assert_eq!(roles, [StoredRole::State, StoredRole::Message]);
        assert!(report.failures.iter().all(|failure| failure.fault == VerifyFault::Undecodable));
        assert_eq!(layouts(&backend).await, [""; 0]);
    }
}

#[tokio::test]
async fn reminder_that_is_set_again_after_an_upgrade_or_a_rollback_keeps_its_id() {
    for backend in Backend::all() {
        let id = remind::<Released>(&backend, order()).await;
        assert_eq!(remind::<Base>(&backend, order()).await, id);
        assert_eq!(remind::<Released>(&backend, order()).await, id);
        assert_ne!(remind::<Base>(&backend, order_with("id", 2)).await, id);
    }
}

#[tokio::test]
async fn reminder_with_the_same_bytes_in_another_layout_replaces_the_stored_one() {
    for backend in Backend::all() {
        // Both variants have the index 2 in their builds.
        let first = remind::<Base>(&backend, order()).await;
        let paid = order_with("line.status", "Paid");
        assert_ne!(remind::<InsertedVariant>(&backend, paid.clone()).await, first);
        let store = backend.open().await;
        let mut host = Host::start_when_due::<InsertedVariant>(&backend, &store).await;
        assert_eq!(host.receive().await, Ok(paid));
        host.stop().await;
    }
}

/// Stores a state and a reminder without layouts.
async fn fill(store: &Store) {
    assert!(!stored_format::<Released>().contains('~'));
    let host = Host::start::<Released>(store).await;
    host.ask(Command::Set(order().to_string())).await.unwrap();
    host.ask(Command::Remind(order().to_string())).await.unwrap();
    host.stop().await;
}

/// Sets the reminder, and returns its ID.
async fn remind<S: Build>(backend: &Backend, order: serde_json::Value) -> u64 {
    let host = Host::start::<S>(&backend.open().await).await;
    host.ask(Command::Remind(order.to_string())).await.unwrap();
    let [reminder] = host.entities.pending(KEY).await.unwrap().try_into().unwrap();
    host.stop().await;
    reminder.id
}

#[tokio::test]
async fn golden_file_of_a_released_format_is_read_after_a_change_with_earlier() {
    #[derive(Debug, Clone, Default, PartialEq, Serialize, serde::Deserialize)]
    struct Account {
        #[serde(default)]
        owner: String,
        cents: i64,
    }
    tellwire::remote_messages! {
        table BANK, codec = Bincode;
        "bank.v1.Account" => Account {
            schema = 0x3333, evolve, earlier = "0000000000002222 struct(cents:u64)"
        },
    }
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let packed = std::fs::read("tests/golden/store-2-schemas.lz4").unwrap();
    std::fs::write(&path, lz4_flex::decompress_size_prepended(&packed).unwrap()).unwrap();
    let network = Network::builder(1).seeds([0]).each(|_, builder| builder.codecs(BANK));
    let network = network.start().await.unwrap();
    let node = network.node(0).unwrap();
    let handle = async |account: &mut Account, (): (), cx: &mut Context| cx.reply(account);
    let accounts = node.entities_with("account", Account::default(), handle);
    accounts.persist_in(&Store::open(&path).unwrap()).start().unwrap();
    let account = node.entity("account", "ada").ask(&(), WAIT).await;
    assert_eq!(account.ok(), Some(Account { owner: String::new(), cents: 12 }));
}
