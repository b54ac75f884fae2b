//! Changed types on links: tells, replies, streams, gateways, sinks and shared state.

use std::fmt::Debug;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::codec::schema::{Change, SchemaTable};
use tellwire::codec::{Bincode, CodecEntry, CodecRegistry, RemoteMessage};
use tellwire::event::Reason;
use tellwire::node::{
    AskError, Context, DeliverError, InboundTell, Observed, RemoteMessageSink, TellError,
};
use tellwire::testkit::Network;
use tellwire::wire::DICTIONARY_ENTRIES;
use tellwire_json::Json;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const WAIT: Duration = Duration::from_secs(30);

/// Declares a build: a module with an `Order` of the given fields, and a table with `$options`.
macro_rules! build {
    ($name:ident, $codec:ty, { $($options:tt)* }, enum { $($variants:tt)* }, { $($fields:tt)* }) => {
        #[allow(dead_code, reason = "not every build has a status")]
        mod $name {
            use super::*;

            #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
            pub(super) enum Status { #[default] Open, $($variants)* }

            #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
            pub(super) struct Order { $($fields)* }

            tellwire::remote_messages! {
                pub(super) table TABLE, codec = $codec;
                "links.v1.Order" => Order { $($options)* },
            }
        }
    };
}

build!(old, Bincode, { schema = 1 }, enum { Paid }, {
    pub(super) id: u32, pub(super) cents: u32, pub(super) status: Status
});
// The same schema hash, as after a change that only affects nested types.
build!(moved, Bincode, { schema = 1 }, enum { Held, Paid }, {
    pub(super) status: Status, pub(super) cents: u64, pub(super) id: u32
});
build!(extended, Bincode, { schema = 2, evolve }, enum { Held, Paid }, {
    pub(super) id: u32,
    #[serde(default)] pub(super) note: String,
    #[serde(alias = "cents")] pub(super) total: u32,
    pub(super) status: Status
});
build!(renamed, Bincode, { schema = 3, evolve }, enum { Paid }, {
    pub(super) id: u32, #[serde(default)] pub(super) total: u32, pub(super) status: Status
});
build!(reduced, Bincode, { schema = 4, ignore("id") }, enum { Paid }, {
    pub(super) cents: u32, pub(super) status: Status
});
build!(undeclared, Bincode, { schema = 5 }, enum { Paid }, {
    pub(super) cents: u32, pub(super) id: u32, pub(super) status: Status
});
build!(padded, Bincode, { schema = 6, evolve }, enum { Paid }, {
    pub(super) id: u32,
    pub(super) cents: u32,
    pub(super) status: Status,
    #[serde(default = "padding")] pub(super) padding: String
});
build!(old_json, Json, { schema = 1 }, enum { Paid }, { pub(super) id: u32 });
build!(new_json, Json, { schema = 2, evolve }, enum { Paid }, {
    pub(super) id: u32, #[serde(default)] pub(super) note: String
});

fn padding() -> String {
    "x".repeat(4_000)
}

const OLD: old::Order = old::Order { id: 5_000, cents: 7, status: old::Status::Paid };
const MOVED: moved::Order = moved::Order { id: 5_000, cents: 7, status: moved::Status::Paid };

fn extended(note: &str) -> extended::Order {
    extended::Order { id: 5_000, note: note.into(), total: 7, status: extended::Status::Paid }
}

/// Starts a cluster in which each node runs the given build.
async fn start(tables: &[&'static [CodecEntry]]) -> (Network, Vec<Node>) {
    let builds = tables.to_vec();
    let each =
        move |index: usize, builder: tellwire::node::NodeBuilder| builder.codecs(builds[index]);
    let network = Network::builder(tables.len()).seeds([0]).each(each).start().await.unwrap();
    let nodes = network.nodes();
    (network, nodes)
}

/// Spawns an actor that passes its messages to the returned channel.
fn collect<M: RemoteMessage>(node: &Node, path: &str) -> mpsc::UnboundedReceiver<M> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let handle = move |message: M, _: &mut Context| {
        sender.send(message).unwrap();
        std::future::ready(())
    };
    node.spawn(path, handle).unwrap();
    receiver
}

/// Sends a value from a node of one build to a node of another build, as a tell, as a reply, as a
/// composite in both roles, and in a stream. Returns what has arrived, which must not depend on the
/// way, or the detail of the tell's dead letter.
async fn transfer<S, R>(
    from: &'static [CodecEntry],
    to: &'static [CodecEntry],
    sent: S,
) -> Result<R, String>
where
    S: RemoteMessage + Serialize + for<'a> Deserialize<'a> + Clone + Sync,
    R: RemoteMessage + Serialize + for<'a> Deserialize<'a> + Clone + PartialEq + Debug,
{
    let (_network, nodes) = start(&[from, to]).await;
    let (sender, receiver) = (&nodes[0], &nodes[1]);
    let mut letters = receiver.dead_letters();
    let mut single = collect::<R>(receiver, "/user/single");
    sender.resolve(receiver.path("/user/single").unwrap()).unwrap().tell(&sent).unwrap();
    let told = tokio::select! {
        told = single.recv() => Ok(told.unwrap()),
        Some(Observed::Item(letter)) = letters.next() => Err(letter.detail.unwrap()),
    };
    let expected = told.clone().ok();

    let mut lists = collect::<Vec<Option<R>>>(receiver, "/user/lists");
    let list = vec![Some(sent.clone()), None, Some(sent.clone())];
    sender.resolve(receiver.path("/user/lists").unwrap()).unwrap().tell(&list).unwrap();
    let list = timeout(WAIT, lists.recv()).await.ok().flatten();
    assert_eq!(list, expected.clone().map(|it| vec![Some(it.clone()), None, Some(it)]));

    let node = sender.clone();
    let reply = move |way: u8, cx: &mut Context| {
        match way {
            0 => cx.reply(&sent).unwrap(),
            1 => cx.reply(&Ok::<_, String>(sent.clone())).unwrap(),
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
        source.ask::<_, Result<R, String>>(&1_u8, WAIT).await.ok(),
        expected.clone().map(Ok)
    );
    let mut stream = source.ask_stream::<_, R>(&2_u8, WAIT).await.unwrap();
    assert_eq!(stream.next().await.unwrap().ok(), expected);
    let encoded = source.ask_encoded("bincode:tellwire.v1.u8", &[0], WAIT).await.ok();
    let registry = CodecRegistry::from_tables(&[to]).unwrap();
    assert_eq!(
        encoded.map(|it| registry.decode::<R>(&it.wire_name, &it.payload).unwrap()),
        expected
    );
    told
}

#[track_caller]
fn assert_refused(result: Result<impl Debug, String>, path: &str) {
    let detail = result.unwrap_err();
    assert!(detail.contains(path), "{detail}");
}

/// Guarantee: message-evolution.
#[tokio::test(start_paused = true)]
async fn moved_fields_and_variants_are_read_by_name() {
    assert_eq!(transfer(old::TABLE, moved::TABLE, OLD).await, Ok(MOVED));
    assert_eq!(transfer(moved::TABLE, old::TABLE, MOVED).await, Ok(OLD));
}

#[tokio::test(start_paused = true)]
async fn unknown_variant_and_oversized_number_are_refused() {
    let held = moved::Order { status: moved::Status::Held, ..MOVED };
    assert_refused(
        transfer::<_, old::Order>(moved::TABLE, old::TABLE, held).await,
        "`status.Held`",
    );
    let large = moved::Order { cents: 1 << 32, ..MOVED };
    assert_refused(transfer::<_, old::Order>(moved::TABLE, old::TABLE, large).await, "`cents`");
}

/// Guarantee: message-evolution.
#[tokio::test(start_paused = true)]
async fn added_and_aliased_fields_work_in_both_directions() {
    assert_eq!(transfer(old::TABLE, extended::TABLE, OLD).await, Ok(extended("")));
    assert_eq!(transfer(extended::TABLE, old::TABLE, extended("gift")).await, Ok(OLD));
}

/// Guarantee: message-evolution.
#[tokio::test(start_paused = true)]
async fn rename_without_alias_is_refused_in_both_directions() {
    assert_refused(transfer::<_, renamed::Order>(old::TABLE, renamed::TABLE, OLD).await, "`cents`");
    let order = renamed::Order::default();
    assert_refused(transfer::<_, old::Order>(renamed::TABLE, old::TABLE, order).await, "`total`");
}

#[tokio::test(start_paused = true)]
async fn removed_field_is_ignored_and_needs_a_default_in_the_old_build() {
    let order = reduced::Order { cents: 7, status: reduced::Status::Paid };
    assert_eq!(transfer(old::TABLE, reduced::TABLE, OLD).await, Ok(order.clone()));
    assert_refused(transfer::<_, old::Order>(reduced::TABLE, old::TABLE, order).await, "`id`");
}

#[tokio::test(start_paused = true)]
async fn evolving_json_type_ignores_schema_hashes() {
    let order = new_json::Order { id: 1, note: String::new() };
    let expected = old_json::Order { id: 1 };
    assert_eq!(
        transfer(new_json::TABLE, old_json::TABLE, order.clone()).await,
        Ok(expected.clone())
    );
    assert_eq!(transfer(old_json::TABLE, new_json::TABLE, expected).await, Ok(order));
}

#[tokio::test(start_paused = true)]
async fn large_message_is_converted() {
    let order = extended(&"x".repeat(1 << 20));
    assert_eq!(transfer(extended::TABLE, old::TABLE, order).await, Ok(OLD));
}

#[tokio::test(start_paused = true)]
async fn different_schema_hashes_still_refuse_without_evolve() {
    let (_network, nodes) = start(&[old::TABLE, undeclared::TABLE]).await;
    let _orders = collect::<undeclared::Order>(&nodes[1], "/user/orders");
    sleep(WAIT).await;
    let refused = nodes[0].resolve(nodes[1].path("/user/orders").unwrap()).unwrap().tell(&OLD);
    assert!(matches!(refused, Err(TellError::SchemaMismatch { .. })), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn encoded_message_has_the_layout_of_the_registered_type() {
    let (_network, nodes) = start(&[old::TABLE, moved::TABLE]).await;
    let mut orders = collect::<moved::Order>(&nodes[1], "/user/orders");
    let mut bytes = Vec::new();
    tellwire::codec::encode(&OLD, &mut bytes).unwrap();
    let actor = nodes[0].resolve(nodes[1].path("/user/orders").unwrap()).unwrap();
    actor.tell_encoded("bincode:links.v1.Order", &bytes).unwrap();
    assert_eq!(orders.recv().await, Some(MOVED));
}

#[tokio::test(start_paused = true)]
async fn message_of_another_schema_without_a_layout_is_refused() {
    let network = Network::builder(2).each(|index, builder| match index {
        0 => {
            let registry = CodecRegistry::from_tables(&[]).unwrap();
            builder.registry(registry.with_names([("bincode:links.v1.Order", Some(1))]).unwrap())
        }
        _ => builder.codecs(extended::TABLE),
    });
    let network = network.start().await.unwrap();
    let nodes = network.nodes();
    let _orders = collect::<extended::Order>(&nodes[1], "/user/orders");
    let orders = nodes[0].resolve(nodes[1].path("/user/orders").unwrap()).unwrap();
    let refused = orders.ask_encoded("bincode:links.v1.Order", &[1, 0, 0, 0], WAIT).await;
    assert_eq!(refused, Err(AskError::Failed(Reason::SchemaMismatch)));
}

#[tokio::test(start_paused = true)]
async fn older_version_is_sent_with_its_own_evolve() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Current;
    #[derive(Serialize, Deserialize)]
    struct Older {
        id: u32,
        tip: u32,
        status: old::Status,
    }
    impl From<&Current> for Older {
        fn from(_: &Current) -> Self {
            Self { id: 1, tip: 2, status: old::Status::Open }
        }
    }
    impl From<Older> for Current {
        fn from(_: Older) -> Self {
            Self
        }
    }
    tellwire::remote_messages! {
        table VERSIONS, codec = Bincode;
        "links.v2.Order" => Current { until understood "links.v1.Order" => Older },
        "links.v1.Order" => Older as Current { schema = 9, evolve },
    }
    let (_network, nodes) = start(&[VERSIONS, old::TABLE]).await;
    let _orders = collect::<old::Order>(&nodes[1], "/user/orders");
    let orders = nodes[0].resolve(nodes[1].path("/user/orders").unwrap()).unwrap();
    // Without `evolve`, `tip` would count as a new name of `cents`.
    assert_eq!(
        orders.ask::<_, ()>(&Current, WAIT).await,
        Err(AskError::Failed(Reason::Undecodable))
    );
}

#[tokio::test(start_paused = true)]
async fn messages_are_converted_after_a_reconnection_and_with_a_full_dictionary() {
    // Only manifests can fill the dictionary, because paths leave its end free.
    let filler = |number| format!("bincode:links.v1.Filler{number}");
    let network = Network::builder(2).seeds([0]).each(move |index, builder| {
        let registry = CodecRegistry::from_tables(&[[old::TABLE, moved::TABLE][index]]).unwrap();
        let fillers = (0..DICTIONARY_ENTRIES).map(|number| (filler(number), None));
        builder.registry(registry.with_names(fillers).unwrap())
    });
    let network = network.start().await.unwrap();
    let nodes = network.nodes();
    let mut orders = collect::<moved::Order>(&nodes[1], "/user/orders");
    let resolve = |path: &str| nodes[0].resolve(nodes[1].path(path).unwrap()).unwrap();
    for number in 0..DICTIONARY_ENTRIES {
        drop(resolve("/user/other").ask_encoded(&filler(number), &[], WAIT).await);
    }
    for _ in 0..2 {
        resolve("/user/orders").tell(&OLD).unwrap();
        assert_eq!(orders.recv().await, Some(MOVED));
        network.reset(0, 1).unwrap();
        sleep(Duration::from_secs(1)).await;
    }
}

/// Each message grows a thousandfold, so the backlog would exceed the sender's credit if it counted
/// the converted size.
#[tokio::test(start_paused = true)]
async fn slow_actor_receives_all_converted_messages_in_order() {
    const COUNT: u32 = 5_000;
    let (_network, nodes) = start(&[old::TABLE, padded::TABLE]).await;
    let (sender, mut ids) = mpsc::unbounded_channel();
    let handle = move |order: padded::Order, _: &mut Context| {
        sender.send(order.id).unwrap();
        sleep(Duration::from_millis(10))
    };
    nodes[1].spawn("/user/orders", handle).unwrap();
    let orders = nodes[0].resolve(nodes[1].path("/user/orders").unwrap()).unwrap();
    for id in 0..COUNT {
        orders.send(&old::Order { id, ..OLD }).await.unwrap();
    }
    for id in 0..COUNT {
        assert_eq!(timeout(WAIT, ids.recv()).await, Ok(Some(id)));
    }
}

#[tokio::test(start_paused = true)]
async fn sink_receives_bytes_in_its_own_layout() {
    struct Sink(mpsc::UnboundedSender<moved::Order>);

    impl RemoteMessageSink for Sink {
        fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
            let registry = CodecRegistry::from_tables(&[moved::TABLE]).unwrap();
            self.0.send(registry.decode(tell.wire_name, tell.payload)?).unwrap();
            Ok(())
        }
    }
    let (sender, mut orders) = mpsc::unbounded_channel();
    let network = Network::builder(2).each(move |index, builder| match index {
        0 => builder.codecs(old::TABLE),
        _ => builder.codecs(moved::TABLE).sink(Sink(sender.clone())),
    });
    let nodes = network.start().await.map(|network| (network.nodes(), network)).unwrap();
    nodes.0[0].resolve(nodes.0[1].path("/user/any").unwrap()).unwrap().tell(&OLD).unwrap();
    assert_eq!(orders.recv().await, Some(MOVED));
}

/// Guarantee: gateway-fields.
#[tokio::test(start_paused = true)]
async fn old_gateway_preserves_fields_of_messages_and_replies() {
    let (_network, nodes) = start(&[extended::TABLE, old::TABLE, extended::TABLE]).await;
    let (owner, gateway, caller) = (&nodes[0], &nodes[1], &nodes[2]);
    let new_handler = async |notes: &mut String, order: extended::Order, cx: &mut Context| {
        notes.push_str(&order.note);
        drop(cx.reply(&vec![extended(notes)]));
    };
    let old_handler = async |_: &mut String, _: old::Order, cx: &mut Context| {
        drop(cx.reply(&Vec::<old::Order>::new()));
    };
    owner.entities_with("order", String::new(), new_handler).in_memory().start().unwrap();
    gateway.entities_with("order", String::new(), old_handler).in_memory().start().unwrap();
    sleep(WAIT).await;

    let mut forwarded = 0;
    for key in 0..20 {
        let order = caller.entity("order", &key.to_string()).via(&gateway.address());
        order.tell(&extended("told ")).unwrap();
        let reply: Vec<extended::Order> = order.ask(&extended("asked"), WAIT).await.unwrap();
        // The gateway itself owns the other keys.
        if !reply.is_empty() {
            assert_eq!(reply, [extended("told asked")]);
            forwarded += 1;
        }
    }
    assert!(forwarded > 0);
}

#[tokio::test(start_paused = true)]
async fn shared_value_keeps_its_layout_through_a_member_of_another_build() {
    let (network, nodes) = start(&[extended::TABLE, old::TABLE, undeclared::TABLE]).await;
    sleep(WAIT).await;
    nodes[0].state("orders").set("new", &extended("gift")).unwrap();
    nodes[1].state("orders").set("old", &OLD).unwrap();
    sleep(WAIT).await;
    assert_eq!(nodes[0].state("orders").get("old"), Ok(Some(extended(""))));
    assert_eq!(nodes[1].state("orders").get("new"), Ok(Some(OLD)));
    let swapped = undeclared::Order { id: 5_000, cents: 7, status: undeclared::Status::Paid };
    assert_eq!(nodes[2].state("orders").get("old"), Ok(Some(swapped)));

    // The restarted writer receives its value back from the other builds.
    let restarted = network.restart(0).await.unwrap();
    sleep(4 * WAIT).await;
    assert_eq!(restarted.state("orders").get("new"), Ok(Some(extended("gift"))));
}

#[test]
fn schema_table_counts_an_evolved_type_as_compatible() {
    let table = |entries| SchemaTable::of(&CodecRegistry::from_tables(&[entries]).unwrap());
    let is_incompatible = |entries| {
        let changes = table(old::TABLE).changes_to(&table(entries));
        Vec::from_iter(changes.iter().map(Change::is_incompatible))
    };
    assert_eq!(is_incompatible(extended::TABLE), [false]);
    assert_eq!(is_incompatible(undeclared::TABLE), [true]);
}

/// Hands the in-memory entities of the first node to the second node, which runs the old build.
/// Returns how many of the entities have kept their states.
async fn hand_over(max_message: usize, first_status: extended::Status) -> usize {
    let network = Network::builder(2).seeds([1]).each(move |index, builder| {
        let builder = builder.codecs([extended::TABLE, old::TABLE][index]);
        builder.setting("inbound.max_message", &max_message.to_string()).unwrap()
    });
    let network = network.start().await.unwrap();
    let nodes = network.nodes();
    let set = async |order: &mut extended::Order, new: extended::Order, cx: &mut Context| {
        *order = new;
        cx.reply(&())
    };
    nodes[0]
        .entities_with("order", extended::Order::default(), set)
        .in_memory()
        .shards(16)
        .start()
        .unwrap();
    for key in 0..ENTITIES {
        let status = if key == 0 { first_status.clone() } else { extended::Status::Paid };
        let order = extended::Order { status, ..extended("gift") };
        nodes[0].entity("order", &key.to_string()).ask::<_, ()>(&order, WAIT).await.unwrap();
    }
    let get = async |order: &mut old::Order, (): (), cx: &mut Context| cx.reply(&(*order == OLD));
    nodes[1]
        .entities_with("order", old::Order::default(), get)
        .in_memory()
        .shards(16)
        .start()
        .unwrap();
    sleep(WAIT).await;
    nodes[0].shutdown(WAIT).await;
    let mut kept = 0;
    for key in 0..ENTITIES {
        let order = nodes[1].entity("order", &key.to_string());
        kept += usize::from(order.ask::<_, bool>(&(), 4 * WAIT).await.unwrap());
    }
    kept
}

const ENTITIES: usize = 400;

#[tokio::test(start_paused = true)]
async fn handoff_fits_into_small_messages() {
    assert_eq!(hand_over(4_096, extended::Status::Paid).await, ENTITIES);
}

#[tokio::test(start_paused = true)]
async fn stopping_host_loses_only_the_state_that_the_next_host_refuses() {
    assert_eq!(hand_over(1 << 20, extended::Status::Held).await, ENTITIES - 1);
}

/// A state whose layout is longer than the smallest message limit.
macro_rules! wide {
    ($name:ident { $($field:ident),* }) => {
        build!($name, Bincode, { evolve }, enum {}, {
            $(pub(super) $field: u8,)*
            pub(super) rest: ([[u8; 32]; 1], [u16; 32], [u32; 32], [u64; 32], [i8; 32], [i16; 32], [i32; 32], [i64; 32], [bool; 32], [char; 32])
        });
    };
}

wide!(wide { debit, credit });
wide!(wide_swapped { credit, debit });

#[tokio::test(start_paused = true)]
async fn layout_above_the_message_limit_works_for_equal_builds_and_refuses_for_others() {
    let network = Network::builder(3).seeds([0]).each(|index, builder| {
        let builder = builder.codecs([wide::TABLE, wide::TABLE, wide_swapped::TABLE][index]);
        builder.setting("inbound.max_message", "1024").unwrap()
    });
    assert!(tellwire::codec::stored_format::<wide::Order>().len() > 1_024);
    let network = network.start().await.unwrap();
    let nodes = network.nodes();
    let order = wide::Order { debit: 1, credit: 9, ..wide::Order::default() };
    let (node, item) = (nodes[0].clone(), order.clone());
    let stream = move |(): (), cx: &mut Context| {
        let mut stream = node.reply_stream(cx.take_reply().unwrap()).unwrap();
        let item = item.clone();
        async move { stream.send(&item).await.map(|()| stream.finish()) }
    };
    nodes[0].spawn("/user/stream", stream).unwrap();
    sleep(WAIT).await;
    nodes[0].state("orders").set("wide", &order).unwrap();
    sleep(WAIT).await;

    let source = |node: &Node| node.resolve(nodes[0].path("/user/stream").unwrap()).unwrap();
    let mut same = source(&nodes[1]).ask_stream::<_, wide::Order>(&(), WAIT).await.unwrap();
    assert_eq!(same.next().await.unwrap().ok(), Some(order.clone()));
    assert_eq!(nodes[1].state("orders").get("wide"), Ok(Some(order)));
    let mut other =
        source(&nodes[2]).ask_stream::<_, wide_swapped::Order>(&(), WAIT).await.unwrap();
    assert!(other.next().await.unwrap().is_err());
    assert!(nodes[2].state::<wide_swapped::Order>("orders").get("wide").is_err());
}

/// Adds 1,629 bytes to a layout, in which each `€` takes 9 bytes.
#[derive(Default, Serialize, Deserialize)]
struct Long<T> {
    #[serde(rename = "€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€\
        €€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€\
        €€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€")]
    inner: T,
}

type Long3<T> = Long<Long<Long<T>>>;
type Long9<T> = Long3<Long3<Long3<T>>>;

/// A message with a layout of 29 KiB. Each `N` is announced separately.
#[derive(Default, Serialize, Deserialize)]
struct Filler<const N: usize>(Long9<Long9<u8>>);

impl<const N: usize> RemoteMessage for Filler<N> {
    const MANIFEST: &'static str = "links.v1.Filler";
    type Codec = Bincode;
}

#[derive(Serialize, Deserialize)]
struct Listed(Long9<Long9<u8>>);

#[derive(Default, Serialize, Deserialize)]
struct Oversized(Long9<Long9<Long3<u8>>>);

tellwire::remote_messages! {
    table LONG, codec = Bincode;
    "links.v1.Filler" => Listed,
    "links.v1.Oversized" => Oversized { by_position },
}

/// Announces more than 1 MiB of formats on a link.
fn fill_link(from: &Node, to: &Node) {
    let nobody = from.resolve(to.path("/user/nobody").unwrap()).unwrap();
    macro_rules! tell {
        ($($number:literal)*) => { $(nobody.tell(&Filler::<$number>::default()).unwrap();)* };
    }
    tell!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17);
    tell!(18 19 20 21 22 23 24 25 26 27 28 29 30 31 32 33 34 35);
}

#[tokio::test(start_paused = true)]
async fn gateway_past_its_limit_refuses_instead_of_dropping_fields() {
    // The link to the owner carries the message, and the link to the caller carries the reply.
    for (full_link, is_handled) in [(0, false), (2, true)] {
        let network = Network::builder(3).seeds([0]).each(|index, builder| {
            builder.codecs([extended::TABLE, old::TABLE, extended::TABLE][index]).codecs(LONG)
        });
        let network = network.start().await.unwrap();
        let nodes = network.nodes();
        let (sender, mut notes) = mpsc::unbounded_channel();
        let new_handler = move |(): &mut (), order: extended::Order, cx: &mut Context| {
            sender.send(order.note.clone()).unwrap();
            std::future::ready(cx.reply(&vec![order]))
        };
        let old_handler = async |(): &mut (), _: old::Order, cx: &mut Context| {
            cx.reply(&Vec::<old::Order>::new())
        };
        nodes[0].entities_with("order", (), new_handler).start().unwrap();
        nodes[1].entities_with("order", (), old_handler).start().unwrap();
        sleep(WAIT).await;
        let ask = async |key: usize| {
            let order = nodes[2].entity("order", &key.to_string()).via(&nodes[1].address());
            order.ask::<_, Vec<extended::Order>>(&extended("gift"), WAIT).await
        };
        fill_link(&nodes[1], &nodes[full_link]);

        let mut refused = 0;
        for key in 0..20 {
            match ask(key).await {
                Ok(reply) => assert!(reply.is_empty(), "the gateway itself owns the key"),
                Err(_) => refused += 1,
            }
        }
        assert!(refused > 0);
        assert_eq!(notes.try_recv().ok().as_deref(), is_handled.then_some("gift"));
    }
}

#[tokio::test(start_paused = true)]
async fn type_with_an_oversized_layout_is_sent_by_position() {
    let network = Network::builder(2).each(|_, builder| builder.codecs(LONG));
    let network = network.start().await.unwrap();
    let nodes = network.nodes();
    let mut received = collect::<Oversized>(&nodes[1], "/user/long");
    let actor = nodes[0].resolve(nodes[1].path("/user/long").unwrap()).unwrap();
    actor.tell(&Oversized::default()).unwrap();
    received.recv().await.unwrap();
}
