//! Values that are written by position although their type is not a bincode type, or not in the way
//! that their layout says: parts of composites, Postcard messages and omitted elements.

use std::future::ready;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::codec::{Bincode, CodecEntry, RegistryError, RemoteMessage};
use tellwire::node::{Context, Node, StartError};
use tellwire::transport::InProcessNetwork;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;
use tellwire_postcard::Postcard;
use tellwire_protobuf::Protobuf;

use crate::undeclared::{start, transfer_list};

const WAIT: Duration = Duration::from_secs(30);

/// Declares a type with its own table. All these types have the same manifest.
macro_rules! message {
    ($table:ident, $options:tt, $(#[$attribute:meta])* $kind:ident $name:ident $($body:tt)*) => {
        #[derive(Clone, PartialEq, Serialize, Deserialize)]
        $(#[$attribute])*
        $kind $name $($body)*

        tellwire::remote_messages! {
            table $table, codec = Bincode;
            "positions.v1.Transfer" => $name $options,
        }
    };
}

/// A text that rejects every sample of the tracer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Iban(String);

impl TryFrom<String> for Iban {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.starts_with("DE89").then_some(Self(text)).ok_or("not an IBAN")
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Amounts {
    gross: u8,
    fee: u8,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Renamed {
    refund: u8,
    gross: u8,
}

const AMOUNTS: Amounts = Amounts { gross: 100, fee: 1 };

fn iban() -> Iban {
    Iban("DE89370400".to_owned())
}

message!(
    HIDDEN,
    { codec = Json },
    #[derive(Debug)]
    struct Hidden(Iban, Amounts);
);
message!(
    CHANGED,
    { codec = Json },
    #[derive(Debug)]
    struct Changed(Iban, Renamed);
);
message!(BOTH, { codecs = [MessagePack, Json] }, struct Both(Iban, Amounts););
message!(LOOSE, { codecs = [MessagePack, Json], by_position }, struct Loose(Iban, Amounts););
message!(TRACED, {}, struct Traced(String, Amounts););
message!(
    PLAIN,
    {},
    struct Plain {
        gross: u32,
        fee: u32,
    }
);
message!(
    TURNED,
    {},
    #[derive(Debug)]
    struct Turned {
        fee: u32,
        gross: u32,
    }
);

/// Declares a Protobuf type whose fields have the tags 1 and 2.
macro_rules! protobuf {
    ($table:ident, $name:ident { $first:ident, $second:ident }) => {
        message!(
            $table,
            { codec = Protobuf },
            #[derive(prost::Message)]
            struct $name {
                #[prost(uint32, tag = "1")]
                $first: u32,
                #[prost(uint32, tag = "2")]
                $second: u32,
            }
        );
    };
}

protobuf!(PROTO, Proto { gross, fee });
protobuf!(TURNED_PROTO, TurnedProto { fee, gross });

/// A publication and an idempotent ask would offer the list in bincode as well.
#[tokio::test(start_paused = true)]
async fn part_with_an_incomplete_layout_is_not_read_by_position() {
    let sent = Hidden(iban(), AMOUNTS);
    let read = transfer_list([HIDDEN, CHANGED], sent.clone()).await;
    assert_eq!(read, [const { None::<Changed> }; 5]);
    let read = transfer_list::<_, Hidden>([HIDDEN, HIDDEN], sent.clone()).await;
    assert_eq!(read.map(Option::unwrap), [(); 5].map(|()| sent.clone()));
}

#[tokio::test(start_paused = true)]
async fn part_with_an_incomplete_layout_needs_its_first_codec_or_by_position() {
    let network = start([BOTH, HIDDEN]).await;
    let nodes = network.nodes();
    let echo = |(): (), cx: &mut Context| {
        cx.reply(&()).unwrap();
        ready(())
    };
    nodes[1].spawn("/user/echo", echo).unwrap();
    let echo = nodes[0].resolve(nodes[1].path("/user/echo").unwrap()).unwrap();
    echo.ask::<_, ()>(&(), WAIT).await.unwrap();
    let error = echo.tell(&vec![Both(iban(), AMOUNTS)]).unwrap_err().to_string();
    assert!(error.contains("positions.v1.Transfer") && error.contains("first codec"), "{error}");

    let read = transfer_list([LOOSE, HIDDEN], Loose(iban(), AMOUNTS)).await;
    assert_eq!(read, [(); 5].map(|()| Some(Hidden(iban(), AMOUNTS))));
}

#[tokio::test(start_paused = true)]
async fn bincode_part_is_refused_by_a_type_with_an_incomplete_layout() {
    let read = transfer_list([TRACED, CHANGED], Traced(iban().0, AMOUNTS)).await;
    assert_eq!(read, [const { None::<Changed> }; 5]);
}

#[tokio::test(start_paused = true)]
async fn protobuf_part_in_bincode_is_read_by_name() {
    let read = transfer_list([PLAIN, TURNED_PROTO], Plain { gross: 100, fee: 1 }).await;
    assert_eq!(read, [const { Some(TurnedProto { gross: 100, fee: 1 }) }; 5]);
    let read = transfer_list::<_, Turned>([PROTO, TURNED], Proto { gross: 100, fee: 1 }).await;
    assert!(read.iter().flatten().all(|it| *it == Turned { gross: 100, fee: 1 }), "{read:?}");
    let read = transfer_list([PROTO, PROTO], Proto { gross: 100, fee: 1 }).await;
    assert_eq!(read, [const { Some(Proto { gross: 100, fee: 1 }) }; 5]);
}

#[tokio::test(start_paused = true)]
async fn unregistered_part_is_read_by_name() {
    let read = transfer_list([PLAIN, &[]], Plain { gross: 100, fee: 1 }).await;
    assert_eq!(read, [const { Some(Turned { gross: 100, fee: 1 }) }; 5]);
}

message!(CARD, { codec = Postcard }, struct Card(Iban, Amounts););
message!(HASHED_CARD, { codec = Postcard, schema = 1 }, struct HashedCard(Iban, Amounts););
message!(LOOSE_CARD, { codec = Postcard, by_position }, struct LooseCard(Iban, Amounts););
message!(
    NAMED_CARD,
    { codec = Postcard },
    #[derive(Debug)]
    struct NamedCard {
        iban: Iban,
        origin: (std::net::IpAddr, std::time::SystemTime, Amounts),
    }
);

async fn single_node(table: &'static [CodecEntry]) -> Result<Node, StartError> {
    let builder = Node::builder("Bank").codecs(table).transport(InProcessNetwork::new());
    builder.listen("mem://bank:1").single_node().start().await
}

/// Tells a message twice, because the first message decides how the next is written.
async fn tell<M: RemoteMessage>(table: &'static [CodecEntry], message: M) -> Result<(), String> {
    let node = single_node(table).await.unwrap();
    let actor = node.resolve("mem://Bank@other:1/user/transfers").unwrap();
    let [first, second] = [(); 2].map(|()| actor.tell(&message).map_err(|it| it.to_string()));
    assert_eq!(first, second);
    first
}

#[tokio::test(start_paused = true)]
async fn postcard_type_with_an_incomplete_layout_is_refused() {
    for table in [CARD, HASHED_CARD] {
        let error = single_node(table).await.map(drop).unwrap_err();
        assert!(error.to_string().contains("`1` cannot be traced"), "{error}");
        assert!(matches!(error, StartError::Registry(RegistryError::IncompleteLayout { .. })));
    }
    assert!(tell(&[], Card(iban(), AMOUNTS)).await.unwrap_err().contains("by_position"));
    tell(LOOSE_CARD, LooseCard(iban(), AMOUNTS)).await.unwrap();
    let origin = ([10, 0, 0, 1].into(), std::time::UNIX_EPOCH, AMOUNTS);
    let sent = NamedCard { iban: iban(), origin };
    let read = transfer_list::<_, NamedCard>([NAMED_CARD; 2], sent.clone()).await;
    assert_eq!(read.map(Option::unwrap), [(); 5].map(|()| sent.clone()));
}

message!(
    COMMANDS,
    { codec = Postcard },
    enum Command {
        Open,
        #[serde(skip)]
        _Tick,
        Deposit(u8),
        Withdraw(u8),
    }
);
message!(
    ORDERS,
    { codec = Postcard },
    struct Order {
        #[serde(skip_serializing_if = "is_default_port")]
        port: u8,
        items: Vec<u8>,
    }
);

#[tokio::test(start_paused = true)]
async fn postcard_value_that_its_type_would_misread_is_refused() {
    tell(COMMANDS, Command::Open).await.unwrap();
    assert!(tell(COMMANDS, Command::Deposit(5)).await.unwrap_err().contains("Command::Deposit"));
    tell(ORDERS, Order { port: 81, items: vec![1, 7] }).await.unwrap();
    let refused = tell(ORDERS, Order { port: 80, items: vec![1, 7] }).await;
    assert!(refused.unwrap_err().contains("`port`"));
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires the signature")]
fn is_default_port(port: &u8) -> bool {
    *port == 80
}

message!(PAIRS, {}, struct Pair(#[serde(skip_serializing_if = "is_default_port")] u8, Vec<u8>););
message!(
    TRIPLES,
    {},
    enum Triple {
        Open(u8, #[serde(skip_serializing_if = "is_default_port")] u8, Vec<u8>),
    }
);

#[tokio::test(start_paused = true)]
async fn element_that_is_omitted_for_an_unusual_value_is_refused() {
    tell(PAIRS, Pair(81, vec![1, 7])).await.unwrap();
    tell(PAIRS, Pair(80, vec![1, 7])).await.unwrap_err();
    tell(TRIPLES, Triple::Open(0, 81, vec![1, 7])).await.unwrap();
    tell(TRIPLES, Triple::Open(0, 80, vec![1, 7])).await.unwrap_err();
}
