//! Stored values inside `Option`, `Result` and `Vec`, and types that change between builds.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs;

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::Store;
use tellwire::codec::{self, RemoteMessage};
use tellwire::node::Context;

use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::formats::unpack;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Account {
    balance: u64,
    limit: u64,
}

/// A later build's version of [`Account`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Swapped {
    limit: u64,
    #[serde(default)]
    owner: String,
    balance: u64,
}

impl RemoteMessage for Swapped {
    const MANIFEST: &'static str = Account::MANIFEST;
    type Codec = tellwire_json::Json;
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Positional(u64, u64);

tellwire::remote_messages! {
    table ACCOUNTS, codec = tellwire_json::Json;
    "bank.v1.Account" => Account,
}

tellwire::remote_messages! {
    table POSITIONAL, codec = codec::Bincode;
    "bank.v1.Positional" => Positional,
}

const ADA: Account = Account { balance: 12, limit: 50_000 };

/// Starts the kind `account`, which replies with its state and stores a balance other than 0.
fn host_accounts(node: &Node, store: &Store) {
    let open = async |state: &mut Option<Account>, balance: u64, cx: &mut Context| {
        if balance > 0 {
            *state = Some(Account { balance, ..ADA });
        }
        cx.reply(state)
    };
    node.entities_with("account", None, open).shards(16).persist_in(store).start().unwrap();
}

async fn account(node: &Node, balance: u64) -> Option<Account> {
    node.entity("account", "ada").ask(&balance, WAIT).await.unwrap()
}

#[tokio::test]
async fn json_type_in_a_stored_option_survives_reordered_and_added_fields() {
    let (node, store) = (single_node().await, Store::in_memory());
    host_accounts(&node, &store);
    account(&node, 12).await;
    let state = store.entity_state("account", "ada").await.unwrap().unwrap();
    let (codec, _) = state.wire_name().split_once(':').unwrap();
    let later: Option<Swapped> = codec::decode_stored(codec, state.bytes()).unwrap();
    assert_eq!(later, Some(Swapped { limit: 50_000, owner: String::new(), balance: 12 }));
}

#[test]
fn part_keeps_its_codec_beside_a_part_with_another_codec() {
    type Sent = Vec<Result<Account, Positional>>;
    let sent: Sent = vec![Ok(ADA), Ok(ADA), Err(Positional(1, 2))];
    let mut bytes = Vec::new();
    let name = codec::encode_stored(&sent, &mut bytes).unwrap();
    let later: Vec<Result<Swapped, Positional>> = codec::decode_stored(name, &bytes).unwrap();
    assert_eq!(later[1].as_ref().unwrap().balance, 12);
    assert_eq!(later[2], Err(Positional(1, 2)));
    // No truncated or altered input panics, and no truncated input is accepted.
    for index in 0..bytes.len() {
        assert_eq!(codec::decode_stored::<Sent>(name, &bytes[..index]), None);
        for byte in [0, 1, 255] {
            let mut altered = bytes.clone();
            altered[index] = byte;
            drop(codec::decode_stored::<Sent>(name, &altered));
        }
    }
}

/// The files were written by commit 650af15, which encoded all composites with bincode.
#[tokio::test]
async fn golden_composites_open_whole() {
    let database = Backend::database().inspect(|database| {
        database.sql(&fs::read_to_string("tests/golden/postgres-2-composites.sql").unwrap());
    });
    for backend in [unpack("tests/golden/store-3-composites.lz4")].into_iter().chain(database) {
        let (node, store) = (single_node().await, backend.open().await);
        host_accounts(&node, &store);
        assert_eq!(account(&node, 0).await, Some(ADA));
        assert_eq!(account(&node, 13).await.unwrap().balance, 13);

        type Entry = Result<Account, String>;
        let (sender, mut entries) = tokio::sync::mpsc::unbounded_channel();
        let enter = move |_: &mut u64, entry: Entry, _: &mut Context| {
            sender.send(entry).unwrap();
            std::future::ready(())
        };
        node.entities_with("ledger", 0, enter).shards(16).persist_in(&store).start().unwrap();
        for expected in [Err("declined".to_owned()), Ok(ADA)] {
            assert_eq!(eventually(async || entries.try_recv().ok()).await, expected);
        }

        let history = node.journal::<Vec<Account>>("history", &store).unwrap();
        let last = history.fold("last", None::<Account>, |_, _| panic!("the snapshot is not used"));
        let mut last = last.adopt("bincode:tellwire.v1.made.618a38de7a26b202");
        assert_eq!(*last.state().await.unwrap(), Some(ADA));
        history.append(&vec![ADA, ADA]).await.unwrap();
        let mut records = history.records(1);
        for count in [1, 2] {
            assert_eq!(records.next().await.unwrap().unwrap().message, vec![ADA; count]);
        }
    }
}
