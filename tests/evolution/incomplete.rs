//! Types in which a change would go unnoticed: bincode types with an incomplete layout, and stored
//! Postcard types without a schema hash.

use std::future::ready;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};
use tellwire::codec::{Bincode, CodecEntry, RegistryError};
use tellwire::entity::{Collection, EntitiesError};
use tellwire::journal::JournalError;
use tellwire::node::{EffectError, StartError};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tellwire_postcard::Postcard;

const WAIT: Duration = Duration::from_secs(30);

/// A text that rejects every sample of the tracer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Email(String);

impl TryFrom<String> for Email {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.ends_with("@shop.example").then_some(Self(text)).ok_or("not an address of the shop")
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Rights {
    may_read: bool,
    may_write: bool,
}

const VIEWER: Rights = Rights { may_read: true, may_write: false };

fn ada() -> Email {
    Email("ada@shop.example".to_owned())
}

/// Declares a type with its own table. All these types have the same manifest.
macro_rules! message {
    ($table:ident, $codec:ty, { $($options:tt)* }, $name:ident { $($fields:tt)* }) => {
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
        struct $name { $($fields)* }

        remote_messages! {
            table $table, codec = $codec;
            "incomplete.v1.Team" => $name { $($options)* },
        }
    };
}

message!(PAIRS, Bincode, {}, Pairs { members: Vec<(Email, Rights)> });
message!(HASHED_PAIRS, Bincode, { schema = 1 }, HashedPairs { members: Vec<(Email, Rights)> });
message!(LOOSE, Bincode, {}, Loose { extra: Option<serde_json::Value> });
message!(
    UNWRAPS,
    Bincode,
    {},
    Unwraps {
        #[serde(deserialize_with = "unwrap")]
        size: u8
    }
);
message!(UNHASHED, Postcard, {}, Unhashed { size: u8 });
message!(HASHED, Postcard, { schema = 1 }, Hashed { size: u8 });

#[expect(clippy::unnecessary_wraps, reason = "serde requires the signature")]
fn unwrap<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
    Ok(u8::deserialize(deserializer).unwrap())
}

async fn start(table: &'static [CodecEntry]) -> Result<Node, StartError> {
    let builder = Node::builder("Shop").codecs(table).transport(InProcessNetwork::new());
    builder.listen("mem://shop:1").single_node().start().await
}

#[track_caller]
fn assert_names(error: &impl ToString, words: &[&str]) {
    let error = error.to_string();
    let is_named = |word: &&str| error.contains(word);
    assert!(words.iter().chain(&["incomplete.v1.Team", "by_position"]).all(is_named), "{error}");
}

#[tokio::test(start_paused = true)]
async fn node_with_an_incomplete_layout_does_not_start() {
    for (table, words) in [
        (PAIRS, ["`members.1`", "struct"]),
        (HASHED_PAIRS, ["`members.1`", "struct"]),
        (LOOSE, ["`extra`", "MessagePack"]),
        (UNWRAPS, ["`Deserialize`", "MessagePack"]),
    ] {
        let error = start(table).await.map(drop).unwrap_err();
        assert_names(&error, &words);
        assert!(matches!(error, StartError::Registry(RegistryError::IncompleteLayout { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn unregistered_type_with_an_incomplete_layout_is_neither_sent_nor_stored() {
    let (node, store) = (start(&[]).await.unwrap(), Store::in_memory());
    let actor = node.resolve("mem://Shop@other:1/user/team").unwrap();
    assert_names(&actor.tell(&Pairs::default()).unwrap_err(), &["`members.1`"]);
    assert!(actor.tell(&vec![Pairs::default()]).unwrap_err().to_string().contains("`members.1`"));
    assert_names(&actor.tell(&Unwraps::default()).unwrap_err(), &[]);
    assert_not_stored::<Pairs>(&node, &store).await;
    assert_not_stored::<Option<Pairs>>(&node, &store).await;
}

#[tokio::test(start_paused = true)]
async fn postcard_type_without_a_schema_hash_is_sent_but_not_stored() {
    let (node, store) = (start(UNHASHED).await.unwrap(), Store::in_memory());
    let echo = |team: &mut Unhashed, (): (), cx: &mut Context| ready(cx.reply(team));
    node.entities_with("team", Unhashed::default(), echo).in_memory().start().unwrap();
    node.entity("team", "1").ask::<_, Unhashed>(&(), WAIT).await.unwrap();
    assert_not_stored::<Unhashed>(&node, &store).await;
    assert_not_stored::<Vec<Unhashed>>(&node, &store).await;
    node.journal::<Hashed>("hashed", &store).unwrap().append(&Hashed::default()).await.unwrap();
}

/// Asserts that the type is refused as a record, a snapshot, a state, a row, a post and a stored
/// reply.
async fn assert_not_stored<M: RemoteMessage + Default + Clone + Sync>(node: &Node, store: &Store) {
    let error = node.journal::<M>("teams", store).map(drop).unwrap_err();
    assert_names(&error, &[]);
    assert!(matches!(error, JournalError::Message(_)));

    let numbers = node.journal::<u8>("numbers", store).unwrap();
    assert_names(&numbers.fold("teams", M::default(), |_, _| {}).state().await.err().unwrap(), &[]);

    let ignore = |_: &mut M, (): (), _: &mut Context| ready(());
    let states = node.entities_with("states", M::default(), ignore).persist_in(store);
    let error = states.start().map(drop).unwrap_err();
    assert_names(&error, &[]);
    assert!(matches!(error, EntitiesError::StateType { .. }));

    let other = node.entity("other", "1");
    let post = move |_: &mut u8, (): (), cx: &mut Context| {
        let error = cx.post(&other, &M::default()).unwrap_err();
        assert!(matches!(error, EffectError::Encode(_)));
        ready(cx.reply(&error.to_string()))
    };
    let kind = M::MANIFEST;
    let rows =
        node.entities_with(kind, 0, post.clone()).collection(Collection::<u64, M>::new("teams"));
    assert_names(&rows.persist_in(store).start().map(drop).unwrap_err(), &[]);

    node.entities_with(kind, 0, post).shards(16).persist_in(store).start().unwrap();
    assert_names(&node.entity(kind, "1").ask::<_, String>(&(), WAIT).await.unwrap(), &[]);
    let reply = node.entity(kind, "1").ask_once::<_, M>("once", &(), WAIT).await;
    assert_names(&reply.map(drop).unwrap_err(), &[]);
}

message!(ACCEPTED_PAIRS, Bincode, { by_position }, AcceptedPairs { members: Vec<(Email, Rights)> });
message!(ACCEPTED_UNHASHED, Postcard, { by_position }, AcceptedUnhashed { size: u8 });
message!(STRUCTS, Bincode, {}, Structs { members: Vec<Member> });

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Member {
    email: Email,
    rights: Rights,
}

/// Appends a record with one build, and reads it with another.
async fn reread<W: RemoteMessage + Sync, R: RemoteMessage>(
    [writer, reader]: [&'static [CodecEntry]; 2],
    value: &W,
) -> R {
    let store = Store::in_memory();
    let node = start(writer).await.unwrap();
    node.journal::<W>("teams", &store).unwrap().append(value).await.unwrap();
    node.shutdown(WAIT).await;
    drop(node);
    let journal = start(reader).await.unwrap().journal::<R>("teams", &store).unwrap();
    journal.records(1).next().await.unwrap().unwrap().message
}

#[tokio::test(start_paused = true)]
async fn type_that_declares_by_position_is_stored() {
    #[derive(Serialize, Deserialize, RemoteMessage)]
    #[remote(manifest = "incomplete.v1.Invite", by_position)]
    struct Invite(Email, Rights);

    let pairs = AcceptedPairs { members: vec![(ada(), VIEWER)] };
    assert_eq!(reread::<_, AcceptedPairs>([ACCEPTED_PAIRS; 2], &pairs).await, pairs);
    let team = AcceptedUnhashed { size: 3 };
    assert_eq!(reread::<_, AcceptedUnhashed>([ACCEPTED_UNHASHED; 2], &team).await, team);
    let invites = start(&[]).await.unwrap().journal("invites", &Store::in_memory()).unwrap();
    invites.append(&Invite(ada(), VIEWER)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn stored_values_are_read_after_each_remedy() {
    let pairs = AcceptedPairs { members: vec![(ada(), VIEWER)] };
    let structs: Structs = reread([ACCEPTED_PAIRS, STRUCTS], &pairs).await;
    assert_eq!(structs.members, [Member { email: ada(), rights: VIEWER }]);
    let hashed: Hashed = reread([ACCEPTED_UNHASHED, HASHED], &AcceptedUnhashed { size: 3 }).await;
    assert_eq!(hashed.size, 3);
}

#[derive(Serialize, Deserialize)]
struct Size(u8);

impl From<&Size> for AcceptedPairs {
    fn from(_: &Size) -> Self {
        Self::default()
    }
}

remote_messages! {
    table SIZES, codec = Bincode;
    "incomplete.v2.Team" => Size { until understood "incomplete.v1.Team" => AcceptedPairs },
}

#[tokio::test(start_paused = true)]
async fn older_version_is_sent_if_its_registration_declares_by_position() {
    let node = start(SIZES).await.unwrap();
    node.resolve("mem://Shop@other:1/user/team").unwrap().tell(&Size(0)).unwrap();
}
