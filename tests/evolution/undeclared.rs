//! Changed types in a table without `evolve` and without a schema hash, in other codecs than
//! bincode.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::Store;
use tellwire::codec::guard::take_dropped;
use tellwire::codec::{Bincode, Codec, CodecEntry, CodecRegistry, RemoteMessage};
use tellwire::entity::AskOnceError;
use tellwire::event::Reason;
use tellwire::group::Published;
use tellwire::node::{AskError, Context, NodeBuilder, Observed};
use tellwire::testkit::Network;
use tellwire_cbor::Cbor;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;
use tellwire_postcard::Postcard;
use tokio::time::{sleep, timeout};

const WAIT: Duration = Duration::from_secs(30);

/// Declares a build: a module with the type `Order`, and a table.
macro_rules! build {
    ($name:ident, $codec:ty, $options:tt, $($order:tt)*) => {
        mod $name {
            use super::*;

            #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
            $($order)*

            tellwire::remote_messages! {
                pub(super) table TABLE, codec = $codec;
                "undeclared.v1.Order" => Order $options,
            }
        }
    };
}

build!(
    old,
    Json,
    {},
    pub(super) struct Order {
        pub(super) note: Option<u8>,
    }
);
build!(
    renamed,
    Json,
    {},
    pub(super) struct Order {
        pub(super) memo: Option<u8>,
    }
);
build!(
    aliased,
    Json,
    {},
    pub(super) struct Order {
        #[serde(alias = "note")]
        pub(super) memo: Option<u8>,
    }
);
build!(
    extended,
    Json,
    {},
    pub(super) struct Order {
        pub(super) note: Option<u8>,
        pub(super) tip: Option<u8>,
    }
);
build!(
    tagged,
    MessagePack,
    {},
    #[serde(tag = "type")]
    pub(super) enum Order {
        Buy { note: Option<u8> },
        Sell { note: Option<u8> },
    }
);
build!(
    retagged,
    MessagePack,
    {},
    #[serde(tag = "type")]
    pub(super) enum Order {
        Buy { note: Option<u8> },
        Sell { memo: Option<u8> },
    }
);
build!(
    pay,
    Postcard,
    {},
    pub(super) enum Order {
        Pay { from: u16, to: u16 },
    }
);
build!(
    swapped,
    Postcard,
    {},
    pub(super) enum Order {
        Pay { to: u16, from: u16 },
    }
);
build!(
    appended,
    Postcard,
    {},
    pub(super) enum Order {
        Pay {
            #[serde(alias = "from")]
            payer: u16,
            to: u16,
        },
        Refund(u16),
    }
);
build!(
    positional,
    Postcard,
    { by_position },
    pub(super) enum Order {
        Pay { a: u16, b: u16 },
    }
);
build!(
    hashed,
    Postcard,
    { schema = 1 },
    pub(super) enum Order {
        Pay { to: u16, from: u16 },
    }
);
build!(
    migrating,
    Json,
    { codecs = [MessagePack, Json, Bincode] },
    pub(super) struct Order {
        pub(super) note: Option<u8>,
        pub(super) tip: Option<u8>,
    }
);
build!(
    turned,
    Json,
    {},
    pub(super) struct Order {
        pub(super) tip: Option<u8>,
        pub(super) note: Option<u8>,
    }
);
build!(
    turned_bincode,
    Bincode,
    {},
    pub(super) struct Order {
        pub(super) tip: Option<u8>,
        pub(super) note: Option<u8>,
    }
);
build!(
    turned_renamed,
    Json,
    {},
    pub(super) struct Order {
        pub(super) tip: Option<u8>,
        pub(super) memo: Option<u8>,
    }
);
build!(
    wider,
    Json,
    {},
    pub(super) enum Order {
        Buy { note: Option<u8>, tip: u8 },
    }
);
build!(
    unwritten_field,
    Json,
    {},
    pub(super) enum Order {
        Buy {
            #[serde(skip_serializing)]
            note: Option<u8>,
        },
    }
);
build!(
    unwritten_variant,
    Json,
    {},
    pub(super) enum Order {
        #[serde(skip_serializing)]
        Buy { note: Option<u8> },
    }
);

const OLD: old::Order = old::Order { note: Some(7) };
const PAY: pay::Order = pay::Order::Pay { from: 1, to: 2 };

pub(crate) async fn start(builds: [&'static [CodecEntry]; 2]) -> Network {
    let each = move |index: usize, builder: NodeBuilder| builder.codecs(builds[index]);
    Network::builder(2).seeds([0]).each(each).start().await.unwrap()
}

/// Sends a value to a node of another build as a tell, an ask, a reply, a composite reply, a
/// stream, a publication and a shared value. Returns what has arrived, which must not depend on the
/// way, or the detail of the tell's dead letter.
async fn transfer<S, R>(builds: [&'static [CodecEntry]; 2], sent: S) -> Result<R, String>
where
    S: RemoteMessage + Serialize + DeserializeOwned + Clone + Sync,
    R: RemoteMessage + Serialize + DeserializeOwned + Clone + PartialEq + Debug + Sync,
{
    let network = start(builds).await;
    let nodes = network.nodes();
    let (sender, receiver) = (&nodes[0], &nodes[1]);
    let mut letters = receiver.dead_letters();
    let (arrivals, mut arrived) = tokio::sync::mpsc::unbounded_channel();
    let collect = move |order: R, cx: &mut Context| {
        arrivals.send(order).unwrap();
        drop(cx.reply(&()));
        std::future::ready(())
    };
    receiver.spawn("/user/orders", collect).unwrap();
    let orders = sender.resolve(receiver.path("/user/orders").unwrap()).unwrap();
    orders.tell(&sent).unwrap();
    let told = tokio::select! {
        told = arrived.recv() => Ok(told.unwrap()),
        Some(Observed::Item(letter)) = letters.next() => Err(letter.detail.unwrap()),
    };
    let expected = told.clone().ok();
    let refusal = told.is_err().then_some(AskError::Failed(Reason::Undecodable));
    assert_eq!(orders.ask::<_, ()>(&sent, WAIT).await.err(), refusal);

    let mut subscription = receiver.group("orders").subscribe::<R>().await.unwrap();
    sleep(WAIT).await;
    sender.group("orders").publish(&sent).unwrap();
    sender.state("orders").set("last", &sent).unwrap();
    let published = timeout(WAIT, subscription.next()).await.ok().flatten();
    let published = published.and_then(|published| match published {
        Published::Message(order) => Some(order),
        _ => None,
    });
    assert_eq!(published, expected);
    sleep(WAIT).await;
    assert_eq!(receiver.state("orders").get("last").ok(), expected.clone().map(Some));

    let node = sender.clone();
    let reply = move |way: u8, cx: &mut Context| {
        match way {
            0 => cx.reply(&sent).unwrap(),
            1 => cx.reply(&vec![sent.clone()]).unwrap(),
            _ => {
                let mut stream = node.reply_stream::<S>(cx.take_reply().unwrap()).unwrap();
                let item = sent.clone();
                tokio::spawn(async move {
                    stream.send(&item).await.unwrap();
                    stream.finish();
                });
            }
        }
        std::future::ready(())
    };
    sender.spawn("/user/source", reply).unwrap();
    let source = receiver.resolve(sender.path("/user/source").unwrap()).unwrap();
    assert_eq!(source.ask::<_, R>(&0_u8, WAIT).await.ok(), expected);
    assert_eq!(
        source.ask::<_, Vec<R>>(&1_u8, WAIT).await.ok(),
        expected.clone().map(|it| vec![it])
    );
    let mut stream = source.ask_stream::<_, R>(&2_u8, WAIT).await.unwrap();
    assert_eq!(stream.next().await.unwrap().ok(), expected);
    let registry = CodecRegistry::from_tables(&[builds[1]]).unwrap();
    let encoded = source.ask_encoded("bincode:tellwire.v1.u8", &[0], WAIT).await.ok();
    assert_eq!(encoded.and_then(|it| registry.decode(&it.wire_name, &it.payload).ok()), expected);
    told
}

#[track_caller]
fn assert_refused(result: Result<impl Debug, String>, remedy: &str) {
    let detail = result.unwrap_err();
    assert!(detail.contains("undeclared.v1.Order") && detail.contains(remedy), "{detail}");
}

/// Guarantee: message-changes.
#[tokio::test(start_paused = true)]
async fn renamed_optional_field_is_refused() {
    assert_refused(transfer::<_, renamed::Order>([old::TABLE, renamed::TABLE], OLD).await, "alias");
}

#[tokio::test(start_paused = true)]
async fn renamed_field_is_refused_only_in_its_own_tagged_variant() {
    let builds = [tagged::TABLE, retagged::TABLE];
    let bought = transfer(builds, tagged::Order::Buy { note: Some(7) }).await;
    assert_eq!(bought, Ok(retagged::Order::Buy { note: Some(7) }));
    let sold = transfer::<_, retagged::Order>(builds, tagged::Order::Sell { note: Some(7) }).await;
    assert_refused(sold, "alias");
}

#[tokio::test(start_paused = true)]
async fn added_removed_and_aliased_fields_are_read() {
    let added = transfer([old::TABLE, extended::TABLE], OLD).await;
    assert_eq!(added, Ok(extended::Order { note: Some(7), tip: None }));
    let order = extended::Order { note: Some(7), tip: Some(1) };
    assert_eq!(transfer([extended::TABLE, old::TABLE], order).await, Ok(OLD));
    let order = aliased::Order { memo: Some(7) };
    assert_eq!(transfer([old::TABLE, aliased::TABLE], OLD).await, Ok(order));
}

/// Guarantee: message-changes.
#[tokio::test(start_paused = true)]
async fn reordered_postcard_fields_are_refused() {
    let paid = transfer::<_, swapped::Order>([pay::TABLE, swapped::TABLE], PAY).await;
    assert_refused(paid, "new version");
}

#[tokio::test(start_paused = true)]
async fn postcard_type_is_read_if_nothing_has_moved() {
    assert_eq!(transfer([pay::TABLE, pay::TABLE], PAY).await, Ok(PAY));
    let order = appended::Order::Pay { payer: 1, to: 2 };
    assert_eq!(transfer([pay::TABLE, appended::TABLE], PAY).await, Ok(order.clone()));
    assert_eq!(transfer([appended::TABLE, pay::TABLE], order).await, Ok(PAY));
    let refund = appended::Order::Refund(1);
    assert!(transfer::<_, pay::Order>([appended::TABLE, pay::TABLE], refund).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn postcard_type_by_position_is_not_compared() {
    let order = positional::Order::Pay { a: 1, b: 2 };
    assert_eq!(transfer([pay::TABLE, positional::TABLE], PAY).await, Ok(order.clone()));
    assert_eq!(transfer([positional::TABLE, pay::TABLE], order).await, Ok(PAY));
}

/// Sends a list to a node of another build as an ask, an idempotent ask, a publication, a shared
/// value and a reply. Returns the element that has arrived in each way.
pub(crate) async fn transfer_list<S, R>(
    builds: [&'static [CodecEntry]; 2],
    sent: S,
) -> [Option<R>; 5]
where
    S: RemoteMessage + Serialize + DeserializeOwned + Clone + Sync,
    R: RemoteMessage + Serialize + DeserializeOwned + Clone + Sync,
{
    let network = start(builds).await;
    let nodes = network.nodes();
    let (sender, receiver) = (&nodes[0], &nodes[1]);
    let sent = vec![sent];
    let (arrivals, mut arrived) = tokio::sync::mpsc::unbounded_channel();
    let collect = move |_: &mut u8, orders: Vec<R>, cx: &mut Context| {
        arrivals.send(orders).unwrap();
        std::future::ready(cx.reply(&()))
    };
    let kind = receiver.entities_with("orders", 0, collect).shards(16);
    let _host = kind.persist_in(&Store::in_memory()).start().unwrap();

    let entity = sender.entity("orders", "ada");
    let answer = entity.ask::<_, ()>(&sent, WAIT).await;
    let asked = answer.ok().map(|()| arrived.try_recv().unwrap());
    let answer = entity.ask_once::<_, ()>("once", &sent, WAIT).await;
    let asked_once = answer.ok().map(|()| arrived.try_recv().unwrap());
    let mut subscription = receiver.group("orders").subscribe::<Vec<R>>().await.unwrap();
    sleep(WAIT).await;
    sender.group("orders").publish(&sent).unwrap();
    let published = match timeout(WAIT, subscription.next()).await {
        Ok(Some(Published::Message(orders))) => Some(orders),
        _ => None,
    };
    sender.state("orders").set("last", &sent).unwrap();
    sleep(WAIT).await;
    let shared = receiver.state("orders").get("last").ok().flatten();
    let reply = move |(): (), cx: &mut Context| {
        cx.reply(&sent).unwrap();
        std::future::ready(())
    };
    sender.spawn("/user/source", reply).unwrap();
    let source = receiver.resolve(sender.path("/user/source").unwrap()).unwrap();
    let replied = source.ask(&(), WAIT).await.ok();
    [asked, asked_once, published, shared, replied].map(|orders: Option<Vec<R>>| orders?.pop())
}

/// The peer lacks the preferred codec of the part, so the list is sent in bincode.
#[tokio::test(start_paused = true)]
async fn reordered_part_of_a_composite_in_bincode_is_read_by_name() {
    let sent = migrating::Order { note: Some(7), tip: Some(1) };
    let read = transfer_list([migrating::TABLE, turned::TABLE], sent.clone()).await;
    assert_eq!(read, [const { Some(turned::Order { note: Some(7), tip: Some(1) }) }; 5]);
    let read = transfer_list([migrating::TABLE, turned_bincode::TABLE], sent).await;
    assert_eq!(read, [const { Some(turned_bincode::Order { note: Some(7), tip: Some(1) }) }; 5]);
}

#[tokio::test(start_paused = true)]
async fn reordered_bincode_part_is_read_by_name_as_a_json_type() {
    let sent = turned_bincode::Order { note: Some(7), tip: Some(1) };
    let read = transfer_list([turned_bincode::TABLE, extended::TABLE], sent).await;
    assert_eq!(read, [const { Some(extended::Order { note: Some(7), tip: Some(1) }) }; 5]);
}

/// An idempotent ask and a publication contain the list in both of its encodings.
#[tokio::test(start_paused = true)]
async fn refused_part_of_a_composite_is_not_read_by_position_instead() {
    let sent = extended::Order { note: Some(7), tip: Some(1) };
    let read = transfer_list([extended::TABLE, turned_renamed::TABLE], sent).await;
    assert_eq!(read, [const { None::<turned_renamed::Order> }; 5]);
    let read = transfer_list([pay::TABLE, swapped::TABLE], PAY).await;
    assert_eq!(read, [const { None::<swapped::Order> }; 5]);
    assert_eq!(transfer_list([pay::TABLE, pay::TABLE], PAY).await, [const { Some(PAY) }; 5]);
}

#[tokio::test(start_paused = true)]
async fn reordered_postcard_reply_of_an_idempotent_ask_is_refused() {
    let network = start([pay::TABLE, hashed::TABLE]).await;
    let nodes = network.nodes();
    let reply = async |_: &mut u8, (): (), cx: &mut Context| cx.reply(&PAY);
    let kind = nodes[0].entities_with("orders", 0, reply).shards(16);
    let _host = kind.persist_in(&Store::in_memory()).start().unwrap();
    // The second call gets the reply from the store.
    for _ in 0..2 {
        let entity = nodes[1].entity("orders", "ada");
        let reply = entity.ask_once::<_, hashed::Order>("once", &(), WAIT).await;
        assert!(matches!(reply, Err(AskOnceError::Reply(_))), "{reply:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn added_field_is_refused_only_in_a_variant_that_the_receiver_does_not_write() {
    let sent = wider::Order::Buy { note: Some(7), tip: 1 };
    let read = transfer([wider::TABLE, unwritten_field::TABLE], sent.clone()).await;
    assert_eq!(read, Ok(unwritten_field::Order::Buy { note: Some(7) }));

    let network = start([wider::TABLE, unwritten_variant::TABLE]).await;
    let nodes = network.nodes();
    let reply = |unwritten_variant::Order::Buy { note }, cx: &mut Context| {
        cx.reply(&note).unwrap();
        std::future::ready(())
    };
    nodes[1].spawn("/user/orders", reply).unwrap();
    let orders = nodes[0].resolve(nodes[1].path("/user/orders").unwrap()).unwrap();
    let refusal = AskError::Failed(Reason::Undecodable);
    assert_eq!(orders.ask::<_, Option<u8>>(&sent, WAIT).await, Err(refusal));
    let registry = CodecRegistry::from_tables(&[unwritten_variant::TABLE]).unwrap();
    let known = registry.decode("json:undeclared.v1.Order", br#"{"Buy":{"note":7}}"#);
    assert_eq!(known, Ok(unwritten_variant::Order::Buy { note: Some(7) }));
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Event {
    Opened,
    Moved { to: Point, y: Option<u8>, tags: BTreeMap<String, u8>, steps: Vec<Step> },
}

#[derive(Serialize, Deserialize)]
struct Point {
    x: Option<u8>,
}

#[derive(Serialize, Deserialize)]
enum Step {
    Stay,
    Walk(u8),
    Jump(u8, u8),
    Fly { height: u8 },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    Set { value: u8 },
}

#[derive(Serialize, Deserialize)]
struct Flattened {
    id: u8,
    #[serde(flatten)]
    point: Point,
}

#[derive(Serialize, Deserialize)]
struct Batch {
    headers: BTreeMap<String, u8>,
    events: Vec<Event>,
    result: Result<Adjacent, u8>,
    flattened: Flattened,
}

fn needs_check<M, C: Codec<M>>(message: &M) -> bool {
    let mut bytes = Vec::new();
    C::encode(message, &mut bytes).unwrap();
    take_dropped();
    C::decode(&bytes).unwrap();
    take_dropped()
}

/// The check of the fields costs several times as much as the decoding.
#[test]
fn unchanged_type_that_buffers_needs_no_check() {
    let map = BTreeMap::from([("a".to_owned(), 1), ("a longer key".to_owned(), 2)]);
    let steps = vec![Step::Stay, Step::Walk(1), Step::Jump(1, 2), Step::Fly { height: 3 }];
    let moved = Event::Moved { to: Point { x: None }, y: Some(1), tags: map.clone(), steps };
    let batch = Batch {
        headers: map,
        events: vec![Event::Opened, moved],
        result: Ok(Adjacent::Set { value: 1 }),
        flattened: Flattened { id: 1, point: Point { x: Some(2) } },
    };
    assert!(!needs_check::<_, Json>(&batch));
    assert!(!needs_check::<_, MessagePack>(&batch));
    assert!(!needs_check::<_, Cbor>(&batch));
    assert!(!needs_check::<_, Json>(&serde_json::json!({ "a": [{ "b": 1 }, {}], "c": null })));
}

#[test]
fn field_that_has_moved_to_the_next_record_needs_the_check() {
    let moved = br#"{"type":"Moved","to":{"x":1,"y":2},"tags":{},"steps":[]}"#;
    take_dropped();
    <Json as Codec<Event>>::decode(moved).unwrap();
    assert!(take_dropped());
}

#[test]
fn buffered_keys_in_another_order_need_no_check() {
    #[derive(Serialize, Deserialize)]
    struct Labeled {
        #[serde(flatten)]
        points: HashMap<String, Point>,
    }

    let points = (0..32).map(|x| (format!("p{x}"), Point { x: Some(x) })).collect();
    assert!(!needs_check::<_, Json>(&Labeled { points }));
    let moved = br#"{"steps":[],"tags":{"b":1,"a":2},"y":2,"to":{"x":1},"type":"Moved"}"#;
    <Json as Codec<Event>>::decode(moved).unwrap();
    assert!(!take_dropped());
}

#[test]
fn keys_that_two_records_have_exchanged_need_the_check() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Line {
        Drawn { from: Point, to: old::Order },
    }

    take_dropped();
    <Json as Codec<Line>>::decode(br#"{"type":"Drawn","from":{"note":1},"to":{"x":2}}"#).unwrap();
    assert!(take_dropped());
}
