//! Protocol Buffers codec tests: round trips, and which malicious inputs are rejected.

use std::collections::HashMap;

use tellwire::codec::{self, Codec, CodecFault, CodecRegistry};
use tellwire::testkit::codec::{Gap, message_conforms};
use tellwire_protobuf::Protobuf;

#[derive(Clone, PartialEq, prost::Message)]
struct Order {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, optional, tag = "2")]
    note: Option<String>,
    #[prost(message, repeated, tag = "3")]
    lines: Vec<Line>,
    #[prost(double, tag = "4")]
    discount: f64,
    #[prost(sint32, tag = "5")]
    balance: i32,
    #[prost(map = "string, bytes", tag = "6")]
    labels: HashMap<String, Vec<u8>>,
    #[prost(fixed32, repeated, tag = "7")]
    codes: Vec<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Line {
    #[prost(oneof = "Kind", tags = "1, 2")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Kind {
    #[prost(bool, tag = "1")]
    Gift(bool),
    #[prost(message, tag = "2")]
    Item(Item),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Item {
    #[prost(string, tag = "1")]
    sku: String,
    #[prost(uint32, tag = "2")]
    pieces: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Nest {
    #[prost(message, optional, boxed, tag = "1")]
    next: Option<Box<Nest>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Units {
    #[prost(message, repeated, tag = "1")]
    units: Vec<()>,
}

tellwire::remote_messages! {
    table ORDERS, codec = Protobuf;
    "orders.v1.Order" => Order,
}

fn order() -> Order {
    let item = Item { sku: "tea".to_owned(), pieces: 2 };
    Order {
        id: 300,
        note: Some("té".to_owned()),
        lines: vec![Line { kind: Some(Kind::Gift(true)) }, Line { kind: Some(Kind::Item(item)) }],
        discount: 1.5,
        balance: -3,
        labels: HashMap::from([("a".to_owned(), vec![0, 255])]),
        codes: vec![7],
    }
}

fn extreme() -> Order {
    Order {
        id: u64::MAX,
        note: Some(String::new()),
        lines: vec![Line::default(); 3],
        discount: f64::NEG_INFINITY,
        balance: i32::MIN,
        labels: HashMap::new(),
        codes: vec![u32::MAX; 100],
    }
}

/// Returns an encoded message that contains itself as field 1, nested `levels` deep.
fn nested(levels: usize) -> Vec<u8> {
    let mut headers: Vec<Vec<u8>> = Vec::new();
    let mut length = 0;
    for _ in 0..levels {
        let mut header = vec![0x0a];
        prost::encode_length_delimiter(length, &mut header).expect("a Vec has unlimited capacity");
        length += header.len();
        headers.push(header);
    }
    headers.into_iter().rev().flatten().collect()
}

fn decode_error<M: prost::Message + Default>(bytes: &[u8]) -> CodecFault {
    match <Protobuf as Codec<M>>::decode(bytes) {
        Ok(_) => panic!("malicious input was accepted"),
        Err(fault) => fault,
    }
}

#[test]
fn protobuf_conforms() {
    message_conforms::<Protobuf, _>(&[order(), extreme()], &[Gap::Framing]);
    message_conforms::<Protobuf, _>(&[order().lines[1].clone()], &[Gap::Framing]);
}

#[test]
fn protobuf_bytes_are_frozen() {
    let golden =
        b"\x08\xac\x02\x12\x03t\xc3\xa9\x1a\x02\x08\x01\x1a\x09\x12\x07\x0a\x03tea\x10\x02\
        \x21\0\0\0\0\0\0\xf8\x3f\x28\x05\x32\x07\x0a\x01a\x12\x02\0\xff\x3a\x04\x07\0\0\0";
    let mut bytes = Vec::new();
    codec::encode(&order(), &mut bytes).unwrap();
    assert_eq!(bytes, golden);
    let registry = CodecRegistry::from_tables(&[ORDERS]).unwrap();
    assert_eq!(registry.decode("protobuf:orders.v1.Order", golden), Ok(order()));
}

#[test]
fn large_messages_round_trip() {
    let line = order().lines[1].clone();
    let large = Order { note: Some("ü".repeat(1 << 19)), lines: vec![line; 20_000], ..order() };
    let mut bytes = Vec::new();
    codec::encode(&large, &mut bytes).unwrap();
    assert_eq!(<Protobuf as Codec<Order>>::decode(&bytes), Ok(large));
}

#[test]
fn deep_nesting_fails_without_stack_overflow() {
    let too_deep = CodecFault::TooDeep { limit: Protobuf::MAX_DEPTH };
    let deep = move || {
        assert_eq!(decode_error::<Nest>(&nested(15_000)), too_deep);
        // Nested groups in a field that is unknown to the type.
        assert_eq!(decode_error::<Nest>(&[0x13; 60_000]), too_deep);
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(deep).unwrap().join().unwrap();
}

#[test]
fn nesting_limit_is_exact() {
    assert!(<Protobuf as Codec<Nest>>::decode(&nested(Protobuf::MAX_DEPTH)).is_ok());
    let one_more = nested(Protobuf::MAX_DEPTH + 1);
    assert_eq!(decode_error::<Nest>(&one_more), CodecFault::TooDeep { limit: Protobuf::MAX_DEPTH });
}

#[test]
fn claimed_lengths_beyond_the_input_are_refused() {
    for field in [0x12, 0x1a, 0x32, 0x3a] {
        for claim in [1_usize << 20, 1 << 31, 1 << 40, usize::MAX] {
            let mut bytes = vec![field];
            prost::encode_length_delimiter(claim, &mut bytes).unwrap();
            bytes.push(1);
            assert!(matches!(decode_error::<Order>(&bytes), CodecFault::Decode(_)), "{bytes:x?}");
        }
    }
}

#[test]
fn elements_take_two_bytes_even_without_content() {
    let bytes = [0x0a, 0].repeat(30_000);
    let units: Units = Protobuf::decode(&bytes).unwrap();
    assert_eq!(units.units.len(), bytes.len() / 2);
}

/// Declares the same fields with one integer type. The derive takes that type as an attribute.
macro_rules! numbers {
    ($name:ident, $scalar:ident, $rust:ident, $map:tt) => {
        #[derive(Clone, PartialEq, prost::Message)]
        struct $name {
            #[prost($scalar, tag = "1")]
            single: $rust,
            #[prost($scalar, repeated, tag = "2")]
            packed: Vec<$rust>,
            #[prost($scalar, repeated, packed = "false", tag = "3")]
            unpacked: Vec<$rust>,
            #[prost(map = $map, tag = "4")]
            map: HashMap<$rust, $rust>,
            #[prost(message, repeated, tag = "5")]
            children: Vec<$name>,
            #[prost(group, optional, boxed, tag = "6")]
            group: Option<Box<$name>>,
            #[prost(bytes = "vec", tag = "7")]
            bytes: Vec<u8>,
            #[prost(fixed64, repeated, tag = "8")]
            fixed: Vec<u64>,
        }

        impl $name {
            /// Returns a message for each place of `number`. The opaque fields resemble messages
            /// with a large integer.
            fn with(number: $rust) -> Vec<Self> {
                let bytes = b"\x08\xff\xff\xff\xff\xff\x01".to_vec();
                let empty = || Self {
                    bytes: bytes.clone(),
                    fixed: vec![0x01ff_ffff_ffff_ff08],
                    ..Self::default()
                };
                let flat = [
                    Self { single: number, ..empty() },
                    Self { packed: vec![1, number, 0], ..empty() },
                    Self { unpacked: vec![number, 1], ..empty() },
                    Self { map: HashMap::from([(number, 1), (2, 3)]), ..empty() },
                    Self { map: HashMap::from([(1, number), (2, 3)]), ..empty() },
                ];
                let nest = |inner: Self| {
                    let child = Self { children: vec![empty(), inner.clone()], ..empty() };
                    [Self { group: Some(Box::new(child.clone())), ..empty() }, child, inner]
                };
                flat.into_iter().flat_map(nest).collect()
            }
        }
    };
}

numbers!(Int32, int32, i32, "int32, int32");
numbers!(Int64, int64, i64, "int64, int64");
numbers!(Uint32, uint32, u32, "uint32, uint32");
numbers!(Uint64, uint64, u64, "uint64, uint64");
numbers!(Sint32, sint32, i32, "sint32, sint32");
numbers!(Sint64, sint64, i64, "sint64, sint64");

/// Checks that each message is read as its counterpart, or is refused if there are none.
fn assert_read_as<W, R>(written: &[W], expected: Option<Vec<R>>)
where
    W: prost::Message + std::fmt::Debug,
    R: prost::Message + Default + PartialEq + std::fmt::Debug,
{
    // An unknown integer, an unknown message and an overlong encoding of an unknown zero.
    let unknown = b"\x78\xff\xff\xff\xff\xff\x01\x72\x07\x08\xff\xff\xff\xff\xff\x01\x68\x80\x00";
    for (index, message) in written.iter().enumerate() {
        for extra in [&[][..], unknown] {
            let bytes = [extra, &message.encode_to_vec()].concat();
            let read = <Protobuf as Codec<R>>::decode(&bytes).ok();
            assert_eq!(read.as_ref(), expected.as_ref().map(|all| &all[index]), "{message:?}");
        }
    }
}

#[test]
fn integer_arrives_exactly_or_is_refused() {
    let powers = [1_i64 << 30, 1 << 31, 1 << 32, 1 << 40, 1 << 62];
    let numbers = powers.into_iter().flat_map(|power| [power - 1, power, -power, -power - 1]);
    for number in numbers.chain([0, -1]) {
        let (signed, unsigned) = (i32::try_from(number).ok(), u32::try_from(number).ok());
        assert_read_as(&Int64::with(number), Some(Int64::with(number)));
        assert_read_as(&Int64::with(number), signed.map(Int32::with));
        assert_read_as(&Int64::with(number), unsigned.map(Uint32::with));
        assert_read_as(&Sint64::with(number), signed.map(Sint32::with));
        if let Ok(number) = u64::try_from(number) {
            assert_read_as(&Uint64::with(number), Some(Uint64::with(number)));
            assert_read_as(&Uint64::with(number), signed.map(Int32::with));
            assert_read_as(&Uint64::with(number), unsigned.map(Uint32::with));
        }
    }
}

#[test]
fn overlong_encoding_of_a_small_integer_is_read() {
    let read = <Protobuf as Codec<Int32>>::decode(b"\x08\x85\x80\x80\x80\x80\x80\x00");
    assert_eq!(read, Ok(Int32 { single: 5, ..Int32::default() }));
}

#[test]
fn check_of_integers_is_bounded() {
    let mut bytes = Vec::new();
    for tag in 2..2_000 {
        prost::encode_length_delimiter(tag << 3, &mut bytes).unwrap();
        bytes.extend(b"\xff\xff\xff\xff\xff\x01");
    }
    assert!(<Protobuf as Codec<Nest>>::decode(&bytes).is_ok());
    for _ in 0..90 {
        let mut outer = vec![0x0a];
        prost::encode_length_delimiter(bytes.len(), &mut outer).unwrap();
        bytes.splice(..0, outer);
    }
    assert!(matches!(decode_error::<Nest>(&bytes), CodecFault::Decode(_)));
}

#[test]
fn invalid_text_is_refused() {
    assert!(matches!(decode_error::<Order>(b"\x12\x02\xff\xfe"), CodecFault::Decode(_)));
}

#[test]
fn truncation_inside_field_is_rejected() {
    let mut bytes = Vec::new();
    codec::encode(&order().lines[1].clone(), &mut bytes).unwrap();
    for length in 1..bytes.len() {
        assert!(
            matches!(decode_error::<Line>(&bytes[..length]), CodecFault::Decode(_)),
            "{length}"
        );
    }
}

tellwire::remote_messages! {
    table LINES, codec = Protobuf;
    "orders.v1.Line" => Line,
}

#[test]
fn trailing_bytes_are_parsed_as_further_fields() {
    let mut bytes = Vec::new();
    codec::encode(&order().lines[1].clone(), &mut bytes).unwrap();
    let [_] = LINES else { panic!("one entry was declared") };
    // Field 1 replaces the variant, field 15 is unknown, and field number 0 is invalid.
    let gift = <Protobuf as Codec<Line>>::decode(&[&bytes[..], b"\x08\x01"].concat());
    assert_eq!(gift, Ok(Line { kind: Some(Kind::Gift(true)) }));
    let unknown = <Protobuf as Codec<Line>>::decode(&[&bytes[..], b"\x78\x01"].concat());
    assert_eq!(unknown.as_ref(), Ok(&order().lines[1]));
    assert!(matches!(decode_error::<Line>(&[&bytes[..], b"\0"].concat()), CodecFault::Decode(_)));
}
