//! Malformed payloads in every format. Each payload becomes a single dead letter that states the
//! reason, and the next valid message is delivered.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use tellwire::codec::{Bincode, Codec};
use tellwire::event::Reason;
use tellwire::node::{Delivery, Observed};
use tellwire_cbor::Cbor;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;
use tellwire_postcard::Postcard;
use tellwire_protobuf::Protobuf;
use tokio::sync::mpsc;

use crate::raw::{self, RawLink, chooser, with_timeout};

/// A message that is registered in every format.
#[derive(Clone, PartialEq, Serialize, Deserialize, prost::Message)]
struct Tree {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    inner: Vec<Tree>,
}

tellwire::remote_messages! {
    table TREES, codecs = [Bincode, Postcard, MessagePack, Cbor, Json, Protobuf];
    "hostile.v1.Tree" => Tree,
}

#[tokio::test]
async fn malformed_payload_in_any_format_yields_one_dead_letter_with_reason() {
    let builder = raw::builder().codecs(TREES);
    let node = builder.start().await.expect("a node on loopback");
    let (sender, mut trees) = mpsc::channel::<Delivery<Tree>>(8);
    node.register::<Tree, _>(TREE, sender).expect("a free path");
    let mut dead_letters = node.dead_letters();
    let mut raw = RawLink::join(&node, chooser(1)).await;
    for Format { name, good, bad } in formats() {
        let name = format!("{name}:hostile.v1.Tree");
        for InvalidPayload { case, bytes, expected } in bad {
            raw.send(&raw::tell(TREE, &name, &bytes)).await;
            let Some(Observed::Item(letter)) = with_timeout(dead_letters.next()).await else {
                panic!("{name}, {case}: no dead letter");
            };
            assert_eq!((letter.reason, letter.count), (Reason::Undecodable, 1), "{name}, {case}");
            let detail = letter.detail.unwrap_or_default();
            let is_explained = detail.starts_with(&name) && detail.contains(expected);
            assert!(is_explained, "{name}, {case}: {detail}");

            raw.send(&raw::tell(TREE, &name, &good)).await;
            let delivery = with_timeout(trees.recv()).await.expect("the node runs");
            assert_eq!(delivery.message, tree(), "{name}, after {case}");
        }
    }
    assert_eq!(node.stats().dead_letters_total(), node.stats().delivered);
}

/// A payment as defined by the sender.
#[derive(Serialize, Deserialize)]
struct Payment {
    card: String,
    cents: u32,
}

/// A payment whose card field is an integer.
#[derive(Serialize, Deserialize)]
struct NumericPayment {
    card: u64,
    cents: u32,
}

/// A payment whose card field is validated.
#[derive(Serialize, Deserialize)]
struct Checked {
    card: Card,
    cents: u32,
}

/// A card whose decoder always fails, and quotes the input in its error.
#[derive(Serialize)]
struct Card(String);

impl<'de> Deserialize<'de> for Card {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let card = String::deserialize(deserializer)?;
        Err(D::Error::custom(format!(
            "missing field `{card}`: {card} is declined, expected {card}"
        )))
    }
}

/// A payment with a field that the sender does not have.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ShippedPayment {
    cents: u32,
    to: String,
}

#[derive(Serialize, Deserialize)]
enum Kind {
    Cash,
    Cheque,
}

#[test]
fn decode_errors_do_not_reveal_payload() {
    assert_errors_hide_payload::<Bincode>();
    assert_errors_hide_payload::<Postcard>();
    assert_errors_hide_payload::<MessagePack>();
    assert_errors_hide_payload::<Cbor>();
    assert_errors_hide_payload::<Json>();
    // The card number appears in the position of a field key.
    let mut bytes = Vec::new();
    prost::encode_length_delimiter(4_111_111_111_111_111, &mut bytes).expect("a buffer grows");
    decode_error::<Protobuf, Tree>(&bytes).expect("no field has such a key");
}

/// Decodes a payment as several mismatched types, and asserts that no error reveals the card
/// number.
fn assert_errors_hide_payload<C>()
where
    C: Codec<Payment>
        + Codec<NumericPayment>
        + Codec<Checked>
        + Codec<ShippedPayment>
        + Codec<Kind>
        + Codec<String>,
{
    let mut encoded = Vec::new();
    let mut text = Vec::new();
    let payment = Payment { card: CARD.to_owned(), cents: 250 };
    <C as Codec<Payment>>::encode(&payment, &mut encoded).expect("a payment");
    <C as Codec<String>>::encode(&CARD.to_owned(), &mut text).expect("a text");

    let declined = decode_error::<C, Checked>(&encoded).expect("the card is declined");
    assert!(
        declined.contains("at byte ") && declined.ends_with("expected Card in Checked"),
        "{declined}"
    );
    let kind = decode_error::<C, Kind>(&text).expect("the text is not a payment kind");
    assert!(kind.ends_with("expected one of `Cash`, `Cheque` in Kind"), "{kind}");
    // Formats without field names may decode these types successfully.
    decode_error::<C, NumericPayment>(&encoded);
    decode_error::<C, ShippedPayment>(&encoded);
}

/// Returns the decoding error, if any, and asserts that the error does not contain the card number.
fn decode_error<C: Codec<M>, M>(bytes: &[u8]) -> Option<String> {
    let fault = C::decode(bytes).err()?;
    let rendered = format!("{fault} {fault:?}");
    assert!(!rendered.contains("4111"), "{}: {rendered}", C::NAME);
    Some(fault.to_string())
}

/// The test inputs for a format: a valid payload and several invalid payloads.
struct Format {
    name: &'static str,
    good: Vec<u8>,
    bad: Vec<InvalidPayload>,
}

struct InvalidPayload {
    /// A description for failure messages.
    case: &'static str,
    bytes: Vec<u8>,
    /// A fragment of the expected error message.
    expected: &'static str,
}

fn formats() -> [Format; 6] {
    [
        format::<Bincode>(b"\xfd\xff\xff\xff\xff\xff\xff\xff\x7f", b"\x00\xfc\xff\xff\xff\xff"),
        format::<Postcard>(b"\xff\xff\xff\xff\xff\xff\xff\xff\x7f", b"\x00\xff\xff\xff\xff\x0f"),
        format::<MessagePack>(
            b"\x82\xa4name\xdb\xff\xff\xff\xff",
            b"\x82\xa4name\xa0\xa5inner\xdd\xff\xff\xff\xff",
        ),
        format::<Cbor>(
            b"\xa2\x64name\x7b\x7f\xff\xff\xff\xff\xff\xff\xff",
            b"\xa2\x64name\x60\x65inner\x9b\x7f\xff\xff\xff\xff\xff\xff\xff",
        ),
        format::<Json>(b"{\"name\":\"without an end", b"{\"name\":\"\",\"inner\":["),
        format::<Protobuf>(b"\x0a\xff\xff\xff\xff\x0f", b"\x12\xff\xff\xff\xff\x0f"),
    ]
}

/// Derives invalid payloads from a valid encoding. The caller supplies `long_text` and `long_list`,
/// which claim more data than they contain.
fn format<C: Codec<Tree>>(long_text: &[u8], long_list: &[u8]) -> Format {
    let good = encode_tree::<C>(&tree());
    let truncated = good[..good.len() - 1].to_vec();
    let mut garbled = good.clone();
    let text =
        good.windows(3).position(|text| text == b"oak").expect("the text is encoded verbatim");
    garbled[text] = 0xff;
    let wrap = |inner| Tree { name: String::new(), inner: vec![inner] };
    let deep = encode_tree::<C>(&(0..200).fold(tree(), |inner, _| wrap(inner)));
    let invalid = |case, bytes, expected| InvalidPayload { case, bytes, expected };
    let mut bad = vec![
        invalid("a truncated message", truncated, "at byte "),
        invalid("invalid text", garbled, "at byte "),
        invalid("an overlong text", long_text.to_vec(), "at byte "),
        invalid("an overlong list", long_list.to_vec(), "at byte "),
        invalid("another type", vec![0xfe; 3], "at byte "),
        invalid("deep nesting", deep, " deep"),
    ];
    // A Protocol Buffers message has no end marker, so there is no error for trailing bytes.
    if C::NAME != <Protobuf as Codec<Tree>>::NAME {
        bad.push(invalid("trailing bytes", [&good[..], b"xy"].concat(), "2 bytes follow"));
    }
    Format { name: C::NAME, good, bad }
}

fn encode_tree<C: Codec<Tree>>(tree: &Tree) -> Vec<u8> {
    let mut bytes = Vec::new();
    C::encode(tree, &mut bytes).expect("a tree");
    bytes
}

fn tree() -> Tree {
    let leaf = |name: &str| Tree { name: name.to_owned(), inner: Vec::new() };
    Tree { name: "an oak".to_owned(), inner: vec![leaf("left"), leaf("right")] }
}

const TREE: &str = "/user/tree";
const CARD: &str = "4111 1111 1111 1111";
