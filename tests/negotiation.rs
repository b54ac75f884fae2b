//! Version and format negotiation. Nodes with different formats, versions and schemas must either
//! communicate or refuse messages with a reason.
//!
//! Each module represents a build of an application, with its own message table. The tests run
//! nodes of two different builds.

#![expect(clippy::unwrap_used, reason = "a failing helper fails the test")]

mod common;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::{LONG, Net, collector, event, next_dead_letter, on_each_transport, until, within};
use serde::{Deserialize, Serialize};
use tellwire::address::Address;
use tellwire::codec::{Bincode, CodecEntry, CodecRegistry, RemoteMessage};
#[cfg(feature = "admin")]
use tellwire::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use tellwire::event::{NodeEvent, Reason, RegistryDifference};
use tellwire::node::{
    AskError, Context, DeliverError, EventStream, InboundTell, NodeBuilder, RemoteMessageSink,
    TellError,
};
use tellwire::{Node, RemoteRef};
use tellwire_json::Json;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// A build with version 1 of `Item`.
mod old {
    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Item {
        pub(super) seq: u64,
    }

    tellwire::remote_messages! {
        pub(super) table SHOP, codec = Bincode;
        "shop.v1.Item" => Item { schema = 0x01 },
    }
}

/// A build with version 3 of `Item`, and conversions for versions 1 and 2.
mod new {
    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub(super) struct Item {
        pub(super) seq: u64,
        pub(super) count: u32,
        pub(super) note: String,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) struct ItemV2 {
        seq: u64,
        count: u32,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) struct ItemV1 {
        pub(super) seq: u64,
    }

    impl From<ItemV1> for ItemV2 {
        fn from(old: ItemV1) -> Self {
            assert_ne!(old.seq, POISON, "this value panics during conversion");
            Self { seq: old.seq, count: 1 }
        }
    }

    impl From<ItemV2> for Item {
        fn from(old: ItemV2) -> Self {
            Self { seq: old.seq, count: old.count, note: "old".to_owned() }
        }
    }

    impl From<&Item> for ItemV1 {
        fn from(new: &Item) -> Self {
            assert_ne!(new.seq, POISON, "this value panics during conversion");
            Self { seq: new.seq }
        }
    }

    tellwire::remote_messages! {
        pub(super) table SHOP, codec = Bincode;
        "shop.v3.Item" => Item { schema = 0x03, until understood "shop.v1.Item" => ItemV1 },
        "shop.v2.Item" => ItemV2 as Item,
        "shop.v1.Item" => ItemV1 as ItemV2 as Item { schema = 0x01 },
    }

    pub(super) const POISON: u64 = 666;
}

/// A build with version 1 of `Item`, which reads and writes only JSON.
mod json_only {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Item {
        pub(super) seq: u64,
    }

    tellwire::remote_messages! {
        pub(super) table SHOP, codec = Json;
        "shop.v1.Item" => Item { schema = 0x01 },
    }
}

/// A build that prefers bincode, and also accepts JSON.
mod bincode_and_json {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Item {
        pub(super) seq: u64,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Receipt;

    tellwire::remote_messages! {
        pub(super) table SHOP, codecs = [Bincode, Json];
        "shop.v1.Item" => Item { schema = 0x01 },
        "shop.v1.Receipt" => Receipt { codec = Json },
    }
}

/// A build that has changed version 1 of `Item` without a new manifest.
mod changed_schema {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Item {
        pub(super) seq: String,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Ping;

    tellwire::remote_messages! {
        pub(super) table SHOP, codec = Bincode;
        "shop.v1.Item" => Item { schema = 0xbad },
        "shop.v1.Ping" => Ping,
    }
}

/// A build that prefers JSON, and also accepts bincode.
mod json_preferred {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Picture(pub(super) String);

    tellwire::remote_messages! {
        pub(super) table SHOP, codecs = [Json, Bincode];
        "shop.v1.Picture" => Picture,
    }
}

/// A build that accepts only bincode.
mod bincode_only {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Picture(pub(super) String);

    tellwire::remote_messages! {
        pub(super) table SHOP, codec = Bincode;
        "shop.v1.Picture" => Picture,
    }
}

async fn node(net: &Net, table: &'static [CodecEntry]) -> Node {
    net.builder().codecs(table).start().await.unwrap()
}

/// Waits until a node has received its peer's registry, and returns the differences.
async fn difference(events: &mut EventStream) -> RegistryDifference {
    event(events, |event| match event {
        NodeEvent::RegistryDiffers { difference, .. } => Some(difference),
        _ => None,
    })
    .await
}

#[tokio::test]
async fn forwarded_ask_is_answered_in_format_of_original_asker() {
    use bincode_and_json::Item;
    on_each_transport(async |net| {
        let ada = node(&net, bincode_and_json::SHOP).await;
        let bob = node(&net, bincode_and_json::SHOP).await;
        let next = async |item: Item, cx: &mut Context| cx.reply(&Item { seq: item.seq + 1 });
        let mut last = ada.spawn("/user/last", next).unwrap().path().clone();
        // Forward the ask to another node, back to the first node, and then within that node.
        for (name, node) in [("/user/a", &ada), ("/user/b", &bob), ("/user/c", &ada)] {
            let forward =
                async |to: &mut RemoteRef, item: Item, cx: &mut Context| cx.forward(to, &item);
            let actor = node.spawn_with(name, node.resolve(last).unwrap(), forward);
            last = actor.unwrap().path().clone();
        }
        let builder = net.builder().registry(CodecRegistry::from_tables(&[]).unwrap());
        let script = builder.replies_in(["json"]).start().await.unwrap();
        let first = script.resolve(last.clone()).unwrap();
        let reply = first.ask_encoded("json:shop.v1.Item", br#"{"seq":1}"#, LONG).await.unwrap();
        assert_eq!(reply.wire_name, "json:shop.v1.Item");
        assert_eq!(reply.payload, br#"{"seq":2}"#);
        let typed = bob.resolve(last).unwrap().ask(&Item { seq: 2 }, LONG).await;
        assert_eq!(typed, Ok(Item { seq: 3 }));
    })
    .await;
}

#[tokio::test]
async fn json_only_peer_sends_and_receives_json() {
    on_each_transport(async |net| {
        let ada = node(&net, bincode_and_json::SHOP).await;
        let bob = node(&net, json_only::SHOP).await;
        let mut ada_events = ada.events();
        let mut bob_events = bob.events();
        let (mailbox, mut received) = collector::<bincode_and_json::Item>();
        let (bob_mailbox, mut bob_received) = collector::<json_only::Item>();
        let to_ada = bob.resolve(ada.register("/user/shop", mailbox).unwrap()).unwrap();
        let to_bob = ada.resolve(bob.register("/user/shop", bob_mailbox).unwrap()).unwrap();

        to_ada.tell(&json_only::Item { seq: 1 }).unwrap();
        assert_eq!(received.next().await, bincode_and_json::Item { seq: 1 });
        let ada_difference = difference(&mut ada_events).await;
        assert_eq!(ada_difference.unknown_there, ["bincode:shop.v1.Item", "json:shop.v1.Receipt"]);
        assert_eq!((ada_difference.unknown_here.len(), ada_difference.mismatches.len()), (0, 0));
        let bob_difference = difference(&mut bob_events).await;
        assert_eq!(bob_difference.unknown_here, ["bincode:shop.v1.Item", "json:shop.v1.Receipt"]);

        to_bob.tell(&bincode_and_json::Item { seq: 2 }).unwrap();
        assert_eq!(bob_received.next().await, json_only::Item { seq: 2 });
        to_ada.tell(&json_only::Item { seq: 3 }).unwrap();
        assert_eq!(received.next().await, bincode_and_json::Item { seq: 3 });
        assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test]
async fn first_messages_to_peer_use_format_that_peer_accepts() {
    on_each_transport(async |net| {
        let bob = node(&net, bincode_only::SHOP).await;
        let (mailbox, mut received) = collector::<bincode_only::Picture>();
        let shop = bob.register("/user/shop", mailbox).unwrap();
        let echo = async |picture: bincode_only::Picture, cx: &mut Context| cx.reply(&picture);
        let echo = bob.spawn("/user/echo", echo).unwrap();

        // The large message is sent in chunks, and later messages to the same actor must not
        // overtake it.
        let texts = ["one".to_owned(), "two".repeat(100_000), "three".to_owned()];
        let sender = node(&net, json_preferred::SHOP).await;
        let to_shop = sender.resolve(shop).unwrap();
        for text in &texts {
            to_shop.tell(&json_preferred::Picture(text.clone())).unwrap();
        }
        assert_eq!(received.take(3).await, texts.clone().map(bincode_only::Picture));

        for text in texts {
            let asker = node(&net, json_preferred::SHOP).await;
            let to_echo = asker.resolve(echo.path().clone()).unwrap();
            let answer = to_echo.ask(&json_preferred::Picture(text.clone()), common::LONG).await;
            assert_eq!(answer, Ok(json_preferred::Picture(text)));
        }
        assert_eq!(sender.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
    })
    .await;
}

#[cfg(feature = "entities")]
#[tokio::test]
async fn entity_state_is_converted_to_each_builds_version() {
    let ada = node(&Net::Tcp, old::SHOP).await;
    let bob = node(&Net::Tcp, new::SHOP).await;
    for node in [&ada, &bob] {
        node.cluster().join([ada.address()]).await.unwrap();
        within("the node to be Up", node.cluster().when_up()).await.unwrap();
    }
    let add_old = async |item: &mut old::Item, number: u64, cx: &mut Context| {
        item.seq += number;
        cx.reply(&format!("{} before", item.seq))
    };
    let add_new = async |item: &mut new::Item, number: u64, cx: &mut Context| {
        item.seq += number;
        cx.reply(&format!("{} {}", item.seq, item.note))
    };
    let start_on_ada =
        || ada.entities_with("item", old::Item { seq: 0 }, add_old).in_memory().start().unwrap();
    let assert_all_reply = async |expected: &str| {
        for key in 0..50 {
            let reply = ada.entity("item", &key.to_string()).ask(&1_u64, common::LONG).await;
            assert_eq!(reply, Ok(expected.to_owned()), "{key}");
        }
    };
    let before = start_on_ada();
    assert_all_reply("1 before").await;
    let first = new::Item { seq: 0, count: 0, note: "new".to_owned() };
    let after = bob.entities_with("item", first, add_new).in_memory().start().unwrap();
    until("some shards to move", || !after.shards().is_empty()).await;
    before.stop(common::LONG).await;
    assert_all_reply("2 old").await;
    let before = start_on_ada();
    until("some shards to move back", || !before.shards().is_empty()).await;
    after.stop(common::LONG).await;
    assert_all_reply("3 before").await;
}

type PictureSink = Arc<dyn Fn(bincode_only::Picture) + Send + Sync>;

#[tokio::test]
async fn queued_messages_arrive_after_peer_restarts_with_other_build() {
    on_each_transport(async |net| {
        let ada = node(&net, json_preferred::SHOP).await;
        let (mailbox, mut received) = collector::<json_preferred::Picture>();
        let bob = node(&net, json_preferred::SHOP).await;
        let to_bob = ada.resolve(bob.register("/user/shop", mailbox).unwrap()).unwrap();
        to_bob.tell(&json_preferred::Picture("first".to_owned())).unwrap();
        assert_eq!(received.next().await, json_preferred::Picture("first".to_owned()));
        let address = bob.address();
        let mut events = ada.events();
        within("the shutdown", bob.shutdown(common::LONG)).await;
        let is_down = |event| matches!(event, NodeEvent::AssociationDown { .. }).then_some(());
        event(&mut events, is_down).await;

        to_bob.tell(&json_preferred::Picture("second".to_owned())).unwrap();
        let (mailbox, mut received) = collector::<bincode_only::Picture>();
        let mailbox: PictureSink = Arc::new(mailbox);
        let handler = async |mailbox: &mut PictureSink,
                             picture: bincode_only::Picture,
                             _: &mut Context| mailbox(picture);
        let configure = |builder: NodeBuilder| {
            builder.codecs(bincode_only::SHOP).spawn_with(
                "/user/shop",
                Arc::clone(&mailbox),
                handler,
            )
        };
        let _bob = net.restart_with(&address, configure).await;
        assert_eq!(received.next().await, bincode_only::Picture("second".to_owned()));
    })
    .await;
}

#[tokio::test]
async fn replies_are_sent_in_askers_format() {
    on_each_transport(async |net| {
        let ada = node(&net, bincode_and_json::SHOP).await;
        let bob = node(&net, json_only::SHOP).await;
        let echo = async |item: bincode_and_json::Item, cx: &mut Context| cx.reply(&item);
        let shop = ada.spawn("/user/shop", echo).unwrap();
        let shop = bob.resolve(shop.path().clone()).unwrap();
        let answer = shop.ask(&json_only::Item { seq: 4 }, common::LONG).await;
        assert_eq!(answer, Ok(json_only::Item { seq: 4 }));
    })
    .await;
}

#[tokio::test]
async fn type_unknown_to_peer_is_refused_at_sender() {
    on_each_transport(async |net| {
        let ada = node(&net, bincode_and_json::SHOP).await;
        let bob = node(&net, json_only::SHOP).await;
        let mut events = ada.events();
        let (mailbox, mut received) = collector::<json_only::Item>();
        let to_bob = ada.resolve(bob.register("/user/shop", mailbox).unwrap()).unwrap();

        // The tell succeeds, because the sender has not received the peer's registry yet.
        let mut letters = bob.dead_letters();
        to_bob.tell(&bincode_and_json::Receipt).unwrap();
        assert_eq!(next_dead_letter(&mut letters).await.reason, Reason::UnknownManifest);
        difference(&mut events).await;

        let unknown = TellError::UnknownToPeer { manifest: "shop.v1.Receipt" };
        assert_eq!(to_bob.tell(&bincode_and_json::Receipt), Err(unknown.clone()));
        assert!(unknown.to_string().contains("shop.v1.Receipt"), "{unknown}");
        let asked =
            to_bob.ask::<_, bincode_and_json::Item>(&bincode_and_json::Receipt, common::LONG).await;
        assert_eq!(asked, Err(AskError::Tell(unknown)));
        to_bob.tell(&bincode_and_json::Item { seq: 1 }).unwrap();
        assert_eq!(received.next().await, json_only::Item { seq: 1 });
        assert_eq!(bob.stats().dead_letters, [(Reason::UnknownManifest, 1)]);
    })
    .await;
}

#[cfg(feature = "admin")]
#[tokio::test]
async fn schema_mismatch_is_reported_while_both_nodes_are_linked() {
    let builder = |table| Net::Tcp.builder().codecs(table).admin(tellwire::node::Peers::Trusted);
    let ada = builder(old::SHOP).start().await.unwrap();
    let bob = builder(changed_schema::SHOP).start().await.unwrap();
    let events = [ada.events(), bob.events()];
    ada.resolve(bob.path("/user/shop").unwrap()).unwrap().tell(&old::Item { seq: 0 }).unwrap();
    for mut events in events {
        difference(&mut events).await;
    }
    for (node, other) in [(&ada, &bob), (&bob, &ada)] {
        let diagnostics = node_diagnostics(node).await;
        let [diagnostic] = &diagnostics[..] else { panic!("{diagnostics:?}") };
        assert_eq!(diagnostic.code, Code::MessageSchemaMismatch);
        assert_eq!(diagnostic.subject, Subject::new(SubjectKind::Message, "bincode:shop.v1.Item"));
        assert!(diagnostic.to_string().contains(other.address().as_str()), "{diagnostic}");
    }
    bob.shutdown(common::LONG).await;
    until("bob to be gone", || common::association(&ada, &bob.address()).up_since.is_none()).await;
    assert_eq!(node_diagnostics(&ada).await, []);
}

/// Returns a node's diagnostics through the admin API.
#[cfg(feature = "admin")]
async fn node_diagnostics(node: &Node) -> Vec<Diagnostic> {
    tellwire::admin::Admin::new(node, &node.address()).unwrap().diagnostics().await.unwrap()
}

#[tokio::test]
async fn schema_mismatch_is_refused_by_both_sides_and_reported_once() {
    on_each_transport(async |net| {
        let ada = node(&net, old::SHOP).await;
        let bob = node(&net, changed_schema::SHOP).await;
        let mut ada_events = ada.events();
        let mut bob_events = bob.events();
        let mut letters = ada.dead_letters();
        let to_ada = bob.resolve(ada.register("/user/shop", |_: old::Item| {}).unwrap()).unwrap();
        let to_bob =
            ada.resolve(bob.register("/user/shop", |_: changed_schema::Item| {}).unwrap()).unwrap();

        // Before the schemas are exchanged, the tell succeeds and the receiver refuses to decode
        // the message.
        to_ada.tell(&changed_schema::Item { seq: "x".to_owned() }).unwrap();
        let refused = next_dead_letter(&mut letters).await;
        assert_eq!(refused.reason, Reason::SchemaMismatch);
        let detail = refused.detail.unwrap();
        for part in ["bincode:shop.v1.Item", "0000000000000001 here", "0000000000000bad at"] {
            assert!(detail.contains(part), "{detail}");
        }
        let reported = difference(&mut ada_events).await;
        let [mismatch] = &reported.mismatches[..] else { panic!("{reported:?}") };
        assert_eq!((mismatch.here, mismatch.there), (0x01, 0xbad));
        assert_eq!(reported.unknown_here, ["bincode:shop.v1.Ping"]);
        let reported = difference(&mut bob_events).await;
        assert_eq!((reported.mismatches[0].here, reported.mismatches[0].there), (0xbad, 0x01));

        // After the schemas are exchanged, the tell fails at the sender.
        let manifest = "shop.v1.Item";
        let one = 0x01;
        let other = 0xbad;
        let expected = TellError::SchemaMismatch { manifest, here: one, there: other };
        assert_eq!(to_bob.tell(&old::Item { seq: 1 }), Err(expected));
        let expected = TellError::SchemaMismatch { manifest, here: other, there: one };
        assert_eq!(to_ada.tell(&changed_schema::Item { seq: String::new() }), Err(expected));
        assert_eq!(ada.stats().dead_letters, [(Reason::SchemaMismatch, 1)]);
        until("the refusal at the sender's node", || !bob.stats().refused_by_peers.is_empty())
            .await;
        assert_eq!(bob.stats().refused_by_peers, [(Reason::SchemaMismatch, 1)]);
    })
    .await;
}

#[tokio::test]
async fn actor_receives_old_versions_converted_to_newest() {
    on_each_transport(async |net| {
        let ada = node(&net, new::SHOP).await;
        let bob = node(&net, old::SHOP).await;
        let (mailbox, mut received) = collector::<new::Item>();
        let to_ada = bob.resolve(ada.register("/user/shop", mailbox).unwrap()).unwrap();
        let mut letters = ada.dead_letters();
        for seq in [1, new::POISON, 2] {
            to_ada.tell(&old::Item { seq }).unwrap();
        }
        let item = |seq| new::Item { seq, count: 1, note: "old".to_owned() };
        assert_eq!(received.take(2).await, [item(1), item(2)]);
        assert_eq!(next_dead_letter(&mut letters).await.reason, Reason::Panicked);
    })
    .await;
}

#[tokio::test]
async fn success_uses_the_version_of_an_asker_that_lacks_the_refusal() {
    #[derive(Debug, Clone, Serialize, Deserialize)]
    struct SoldOut;

    impl RemoteMessage for SoldOut {
        const MANIFEST: &'static str = "shop.v1.SoldOut";
        type Codec = Bincode;
    }

    on_each_transport(async |net| {
        let ada = node(&net, new::SHOP).await;
        let bob = node(&net, old::SHOP).await;
        assert_eq!(ask_for_reply(&ada, Ok::<_, SoldOut>(new_item(1)), &bob).await, Ok(old_item(1)));
    })
    .await;
}

#[tokio::test]
async fn composite_reply_uses_versions_that_asker_accepts() {
    on_each_transport(async |net| {
        let ada = node(&net, new::SHOP).await;
        let bob = node(&net, old::SHOP).await;
        let sent = new_item;
        let expected = old_item;
        assert_eq!(ask_for_reply(&ada, Some(sent(1)), &bob).await, Ok(Some(expected(1))));
        assert_eq!(
            ask_for_reply(&ada, vec![sent(1), sent(2)], &bob).await,
            Ok(vec![expected(1), expected(2)])
        );
        let good = ask_for_reply::<Result<_, String>, Result<_, String>>(&ada, Ok(sent(1)), &bob);
        assert_eq!(good.await, Ok(Ok(expected(1))));
        let nested: Result<Vec<Option<new::Item>>, new::Item> = Ok(vec![None, Some(sent(1))]);
        assert_eq!(
            ask_for_reply(&ada, nested, &bob).await,
            Ok(Ok::<_, old::Item>(vec![None, Some(expected(1))]))
        );

        let sent = old_item;
        let expected = |seq| new::Item { seq, count: 1, note: "old".to_owned() };
        assert_eq!(ask_for_reply(&bob, Some(sent(1)), &ada).await, Ok(Some(expected(1))));
        assert_eq!(
            ask_for_reply(&bob, vec![sent(1), sent(2)], &ada).await,
            Ok(vec![expected(1), expected(2)])
        );
        let bad = ask_for_reply::<Result<u8, _>, Result<u8, _>>(&bob, Err(sent(1)), &ada);
        assert_eq!(bad.await, Ok(Err(expected(1))));
        let nested: Result<Vec<Option<old::Item>>, old::Item> = Ok(vec![None, Some(sent(1))]);
        assert_eq!(
            ask_for_reply(&bob, nested, &ada).await,
            Ok(Ok::<_, new::Item>(vec![None, Some(expected(1))]))
        );
    })
    .await;
}

#[cfg(feature = "entities")]
#[tokio::test]
async fn entities_move_between_builds_with_different_state_versions() {
    const KEYS: u32 = 50;
    let net = Net::Mem(tellwire::transport::InProcessNetwork::new());
    let ada = node(&net, new::SHOP).await;
    let bob = node(&net, old::SHOP).await;
    ada.cluster().join([ada.address()]).await.unwrap();
    bob.cluster().join([ada.address()]).await.unwrap();
    let add_new = async |item: &mut new::Item, seq: u64, cx: &mut Context| {
        assert!(item.note == "old" || item.seq == 0, "{item:?}");
        item.seq += seq;
        cx.reply(&item.seq)
    };
    let add_old = async |item: &mut old::Item, seq: u64, cx: &mut Context| {
        item.seq += seq;
        cx.reply(&item.seq)
    };
    let start_new =
        || ada.entities_with("item", new_item(0), add_new).in_memory().shards(16).start().unwrap();
    let start_old =
        || bob.entities_with("item", old_item(0), add_old).in_memory().shards(16).start().unwrap();
    let mut current = start_old();
    for round in 1..=4 {
        for key in 0..KEYS {
            let item = ada.entity("item", &key.to_string());
            assert_eq!(item.ask::<u64, u64>(&1, common::LONG).await, Ok(round), "{key}");
        }
        let next = if round % 2 == 1 { start_new() } else { start_old() };
        current.stop(common::LONG).await;
        until("all shards", || next.shards().len() == 16).await;
        current = next;
    }
}

/// Spawns an actor on `replier` that replies with `reply`, asks the actor from the node `from`, and
/// returns the result.
async fn ask_for_reply<R, T>(replier: &Node, reply: R, from: &Node) -> Result<T, AskError>
where
    R: RemoteMessage + Sync,
    T: RemoteMessage,
{
    let actor = async |reply: &mut R, _: (), cx: &mut Context| cx.reply(reply);
    let actor = replier.spawn_with("/user/replies", reply, actor).unwrap();
    let reply = from.resolve(actor.path().clone()).unwrap().ask(&(), common::LONG).await;
    replier.unregister("/user/replies").unwrap();
    reply
}

#[tokio::test]
async fn actor_accepts_composite_messages_in_all_versions() {
    on_each_transport(async |net| {
        let ada = node(&net, new::SHOP).await;
        let bob = node(&net, old::SHOP).await;
        let (mailbox, mut ada_received) = collector::<Option<new::Item>>();
        let (bob_mailbox, mut bob_received) = collector::<Option<old::Item>>();
        let to_ada = ada.register("/user/shop", mailbox).unwrap();
        let to_bob = bob.register("/user/shop", bob_mailbox).unwrap();

        bob.resolve(to_ada.clone()).unwrap().tell(&Some(old_item(1))).unwrap();
        let converted = new::Item { seq: 1, count: 1, note: "old".to_owned() };
        assert_eq!(ada_received.next().await, Some(converted));
        ada.resolve(to_ada).unwrap().tell(&Some(new_item(2))).unwrap();
        assert_eq!(ada_received.next().await, Some(new_item(2)));
        ada.resolve(to_bob).unwrap().tell(&Some(new_item(3))).unwrap();
        assert_eq!(bob_received.next().await, Some(old_item(3)));
    })
    .await;
}

#[tokio::test]
async fn conversion_panic_at_sender_fails_only_that_tell() {
    let net = Net::Tcp;
    let ada = node(&net, new::SHOP).await;
    let bob = node(&net, old::SHOP).await;
    let (mailbox, mut received) = collector::<old::Item>();
    let to_bob = ada.resolve(bob.register("/user/shop", mailbox).unwrap()).unwrap();
    let item = |seq| new::Item { seq, count: 7, note: String::new() };
    to_bob.tell(&item(1)).unwrap();
    let refused = to_bob.tell(&item(new::POISON)).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "bincode:shop.v1.Item: the conversion code of the type panicked"
    );
    to_bob.tell(&item(2)).unwrap();
    assert_eq!(received.take(2).await, [old::Item { seq: 1 }, old::Item { seq: 2 }]);
}

/// The messages in each direction are numbered consecutively across upgrades. Each number must
/// arrive exactly once and in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_loses_nothing_and_switches_to_new_version() {
    on_each_transport(async |net| {
        let ada_received = Recorder::default();
        let bob_received = Recorder::default();
        let ada = ada_received.start_node(&net.builder_for(old::SHOP), old_seq).await;
        let bob = bob_received.start_node(&net.builder_for(old::SHOP), old_seq).await;
        let ada_address = ada.address();
        let bob_address = bob.address();
        let mut to_bob = Pump::start(&ada, &bob_address, 0, old_item);
        let mut to_ada = Pump::start(&bob, &ada_address, 0, old_item);
        ada_received.until_more().await;
        bob_received.until_more().await;

        // Upgrade Ada first. Bob's earlier tells must arrive before Ada shuts down; later tells
        // wait in Bob's outbox until Ada restarts.
        let next_to_ada = to_ada.stop().await;
        ada_received.until_all(next_to_ada).await;
        let next_to_bob = to_bob.stop().await;
        assert_eq!(within("the shutdown", ada.shutdown(common::LONG)).await.unflushed, 0);
        to_ada = Pump::start(&bob, &ada_address, next_to_ada, old_item);
        let ada = ada_received
            .start_node(&net.builder_for_restart(new::SHOP, &ada_address), new_seq)
            .await;
        to_bob = Pump::start(&ada, &bob_address, next_to_bob, new_item);
        ada_received.until_more().await;
        bob_received.until_more().await;
        assert_eq!(ada_received.names() + &bob_received.names(), "bincode:shop.v1.Item".repeat(2));

        // Then upgrade Bob.
        let next_to_bob = to_bob.stop().await;
        bob_received.until_all(next_to_bob).await;
        let next_to_ada = to_ada.stop().await;
        assert_eq!(within("the shutdown", bob.shutdown(common::LONG)).await.unflushed, 0);
        to_bob = Pump::start(&ada, &bob_address, next_to_bob, new_item);
        let bob = bob_received
            .start_node(&net.builder_for_restart(new::SHOP, &bob_address), new_seq)
            .await;
        to_ada = Pump::start(&bob, &ada_address, next_to_ada, new_item);
        let switched = "bincode:shop.v1.Itembincode:shop.v3.Item";
        until("both to have switched", || {
            ada_received.names() == switched && bob_received.names() == switched
        })
        .await;

        ada_received.until_all(to_ada.stop().await).await;
        bob_received.until_all(to_bob.stop().await).await;
        for node in [&ada, &bob] {
            let stats = node.stats();
            assert_eq!((stats.dead_letters_total(), stats.possibly_lost), (0, 0), "{stats:?}");
            assert_eq!(stats.refused_by_peers, []);
        }
    })
    .await;
}

fn old_item(seq: u64) -> old::Item {
    old::Item { seq }
}

fn old_seq(registry: &CodecRegistry, tell: &InboundTell<'_>) -> Result<u64, DeliverError> {
    Ok(registry.decode::<old::Item>(tell.wire_name, tell.payload)?.seq)
}

fn new_item(seq: u64) -> new::Item {
    new::Item { seq, count: 2, note: "new".to_owned() }
}

fn new_seq(registry: &CodecRegistry, tell: &InboundTell<'_>) -> Result<u64, DeliverError> {
    Ok(registry.decode::<new::Item>(tell.wire_name, tell.payload)?.seq)
}

/// The network, message table and optional address with which to start a node.
struct Build {
    net: Net,
    table: &'static [CodecEntry],
    address: Option<Address>,
}

impl Net {
    fn builder_for(&self, table: &'static [CodecEntry]) -> Build {
        Build { net: self.clone(), table, address: None }
    }

    fn builder_for_restart(&self, table: &'static [CodecEntry], address: &Address) -> Build {
        Build { net: self.clone(), table, address: Some(address.clone()) }
    }
}

/// Records the messages that a node receives across its incarnations. Uses a sink, so that no
/// message can arrive before an actor is registered.
#[derive(Clone, Default)]
struct Recorder {
    seen: Arc<Mutex<Vec<u64>>>,
    names: Arc<Mutex<BTreeSet<String>>>,
}

type ReadSeq = fn(&CodecRegistry, &InboundTell<'_>) -> Result<u64, DeliverError>;

struct RecordingSink {
    recorder: Recorder,
    registry: CodecRegistry,
    read: ReadSeq,
}

impl RemoteMessageSink for RecordingSink {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        let seq = (self.read)(&self.registry, &tell)?;
        self.recorder.seen.lock().unwrap().push(seq);
        self.recorder.names.lock().unwrap().insert(tell.wire_name.to_owned());
        Ok(())
    }
}

impl Recorder {
    async fn start_node(&self, build: &Build, read: ReadSeq) -> Node {
        let registry = || CodecRegistry::from_tables(&[build.table]).unwrap();
        let sink = || RecordingSink { recorder: self.clone(), registry: registry(), read };
        match &build.address {
            None => build.net.builder().codecs(build.table).sink(sink()).start().await.unwrap(),
            Some(address) => {
                let configure =
                    |builder: tellwire::node::NodeBuilder| builder.codecs(build.table).sink(sink());
                build.net.restart_with(address, configure).await
            }
        }
    }

    fn names(&self) -> String {
        self.names.lock().unwrap().iter().cloned().collect()
    }

    async fn until_more(&self) {
        let before = self.seen.lock().unwrap().len();
        until("more messages to arrive", || self.seen.lock().unwrap().len() > before + 50).await;
    }

    /// Waits until every number below `next` has arrived, and asserts that each arrived exactly
    /// once and in order.
    async fn until_all(&self, next: u64) {
        until("all messages to arrive", || self.seen.lock().unwrap().len() as u64 >= next).await;
        let seen = self.seen.lock().unwrap();
        assert!(
            seen.iter().copied().eq(0..next),
            "{next} messages were sent, but {} arrived",
            seen.len()
        );
    }
}

/// A task that sends consecutive numbers until it is stopped.
struct Pump {
    stop: CancellationToken,
    task: JoinHandle<u64>,
}

impl Pump {
    fn start<M>(from: &Node, to: &Address, next: u64, make: fn(u64) -> M) -> Self
    where
        M: RemoteMessage + Sync,
    {
        let target = from.resolve(format!("{to}/user/shop")).unwrap();
        let stop = CancellationToken::new();
        let task = tokio::spawn(pump(target, stop.clone(), next, make));
        Self { stop, task }
    }

    /// Stops the task, and returns the first number that was not sent.
    async fn stop(self) -> u64 {
        self.stop.cancel();
        within("the pump to stop", self.task).await.unwrap()
    }
}

async fn pump<M: RemoteMessage + Sync>(
    target: RemoteRef,
    stop: CancellationToken,
    mut next: u64,
    make: fn(u64) -> M,
) -> u64 {
    while !stop.is_cancelled() {
        let message = make(next);
        // `send` is cancel safe: if the future is dropped before completing, the message was not
        // sent.
        match stop.run_until_cancelled(target.send(&message)).await {
            None => break,
            Some(sent) => sent.unwrap(),
        }
        next += 1;
        // The sleep only limits the rate; it is not needed for synchronization.
        tokio::time::sleep(Duration::from_micros(100)).await;
    }
    next
}
