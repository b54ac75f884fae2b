//! CBOR codec tests: round trips, interoperability, and rejection of malicious input.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tellwire::codec::{Codec, CodecFault};
use tellwire::testkit::codec::{Gap, conforms};
use tellwire_cbor::Cbor;

#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Order {
    id: u64,
    note: Option<String>,
    lines: Vec<Line>,
    discount: f64,
    balance: i32,
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
enum Line {
    Gift,
    Item { sku: String, pieces: u16 },
}

#[test]
fn cbor_conforms() {
    conforms::<Cbor>(&[Gap::NestedOptions]);
}

#[test]
fn cbor_bytes_are_frozen() {
    let order = Order {
        id: 300,
        note: Some("té".to_owned()),
        lines: vec![Line::Gift, Line::Item { sku: "tea".to_owned(), pieces: 2 }],
        discount: 1.5,
        balance: -3,
    };
    let golden = b"\xa5\x62id\x19\x01\x2c\x64note\x63t\xc3\xa9\x65lines\x82\x64Gift\
        \xa1\x64Item\xa2\x63sku\x63tea\x66pieces\x02\
        \x68discount\xfb\x3f\xf8\0\0\0\0\0\0\x67balance\x22";
    let mut bytes = Vec::new();
    Cbor::encode(&order, &mut bytes).unwrap();
    assert_eq!(bytes, golden);
    assert_eq!(Cbor::decode(golden), Ok(order));
}

#[test]
fn numbers_of_any_width_are_read() {
    let wide = b"\x82\x1b\0\0\0\0\0\0\0\x07\x3b\0\0\0\0\0\0\0\x07";
    assert_eq!(<Cbor as Codec<(u8, i8)>>::decode(wide), Ok((7, -8)));
    assert_eq!(
        <Cbor as Codec<(f64, f64)>>::decode(b"\x82\xf9\x3e\0\xfa\x3f\xc0\0\0"),
        Ok((1.5, 1.5))
    );
}

#[test]
fn lists_and_maps_of_indefinite_length_are_read() {
    assert_eq!(<Cbor as Codec<Vec<u8>>>::decode(b"\x9f\x01\x02\xff"), Ok(vec![1, 2]));
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct Point {
        x: u8,
    }
    assert_eq!(<Cbor as Codec<Point>>::decode(b"\xbf\x61x\x01\xff"), Ok(Point { x: 1 }));
}

#[test]
fn floats_are_read_from_every_kind_of_number() {
    let read = |number: &[u8]| {
        let pair = [b"\x82", number, number].concat();
        <Cbor as Codec<(f64, f32)>>::decode(&pair).map_err(|fault| fault.to_string())
    };
    assert_eq!(read(b"\x01"), Ok((1.0, 1.0)));
    assert_eq!(read(b"\x39\x01\xf3"), Ok((-500.0, -500.0)));
    assert_eq!(read(b"\xf9\x3c\0"), Ok((1.0, 1.0)));
    assert_eq!(read(b"\xfa\x3f\xc0\0\0"), Ok((1.5, 1.5)));
    assert_eq!(read(b"\xfb\x3f\xb9\x99\x99\x99\x99\x99\x9a"), Ok((0.1, 0.1)));
    let two_to_the = |exponent| Ok((2_f64.powi(exponent), 2_f32.powi(exponent)));
    assert_eq!(read(b"\x1b\0\x20\0\0\0\0\0\x01"), two_to_the(53), "nearest to 2^53 + 1");
    assert_eq!(read(b"\xc2\x49\x01\0\0\0\0\0\0\0\0"), two_to_the(64), "a bignum");
    for (invalid, case) in [
        (&b"\x611"[..], "text"),
        (b"\xf5", "true"),
        (b"\xf6", "null"),
        (b"\xfb\x7e\x37\xe4\x3c\x88\0\x75\x9c", "1e300, out of range for f32"),
    ] {
        assert!(read(invalid).is_err(), "{case}");
    }
}

#[test]
fn integers_are_read_from_whole_floats_only() {
    // JavaScript's encoding of 1,700,000,000,000.
    let time = b"\xfb\x42\x78\xbc\xfe\x56\x80\0\0";
    assert_eq!(<Cbor as Codec<u64>>::decode(time), Ok(1_700_000_000_000));
    assert_eq!(<Cbor as Codec<i8>>::decode(b"\xf9\xc0\0"), Ok(-2));
    assert!(<Cbor as Codec<u32>>::decode(time).is_err(), "too large for the type");
    assert!(<Cbor as Codec<u8>>::decode(b"\xf9\xc0\0").is_err(), "negative");
    for (bytes, case) in [
        (&b"\xf9\x3e\0"[..], "1.5"),
        (b"\xf9\x7c\0", "infinity"),
        (b"\xf9\x7e\0", "NaN"),
        (b"\xfb\x43\x40\0\0\0\0\0\0", "2^53, indistinguishable from 2^53 + 1"),
    ] {
        assert!(<Cbor as Codec<i64>>::decode(bytes).is_err(), "{case}");
    }
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Size(f64, f32);

#[derive(Serialize, Deserialize, Debug, PartialEq)]
enum Shape {
    Dot,
    Circle(f64),
    Box(f64, f64),
    Path { points: Vec<[f64; 2]> },
}

#[test]
fn tuples_of_indefinite_length_are_read() {
    assert_eq!(<Cbor as Codec<(u8, f64)>>::decode(b"\x9f\x01\x02\xff"), Ok((1, 2.0)));
    assert_eq!(<Cbor as Codec<[u8; 2]>>::decode(b"\x9f\x01\x02\xff"), Ok([1, 2]));
    assert_eq!(Cbor::decode(b"\x9f\x01\x02\xff"), Ok(Size(1.0, 2.0)));
    for (bytes, case) in [
        (&b"\x9f\x01\xff"[..], "too short"),
        (b"\x9f\x01\x02\x03\xff", "too long"),
        (b"\x9f\x01\x02", "missing break marker"),
        (b"\x81\x01", "too short, definite length"),
        (b"\x83\x01\x02\x03", "too long, definite length"),
    ] {
        assert!(<Cbor as Codec<(u8, u8)>>::decode(bytes).is_err(), "{case}");
    }
}

#[test]
fn nested_values_follow_same_decoding_rules() {
    type Nested = (Option<f64>, Vec<Size>, BTreeMap<String, Option<[f64; 1]>>);
    let nested = b"\x9f\x01\x9f\x9f\x01\x02\xff\xff\xbf\x61a\x9f\x03\xff\x61b\xf7\xff\xff";
    let map = BTreeMap::from([("a".to_owned(), Some([3.0])), ("b".to_owned(), None)]);
    assert_eq!(<Cbor as Codec<Nested>>::decode(nested), Ok((Some(1.0), vec![Size(1.0, 2.0)], map)));

    let shapes = b"\x9f\x63Dot\xbf\x66Circle\x01\xff\xa1\x63Box\x9f\x01\x02\xff\
        \xbf\x64Path\xbf\x66points\x9f\x9f\x01\x02\xff\xff\xff\xff\xff";
    let path = Shape::Path { points: vec![[1.0, 2.0]] };
    let expected = vec![Shape::Dot, Shape::Circle(1.0), Shape::Box(1.0, 2.0), path];
    assert_eq!(Cbor::decode(shapes), Ok(expected));
    for (bytes, case) in [
        (&b"\x66Circle"[..], "no content"),
        (b"\xa1\x63Dot\x01", "content for a unit variant"),
        (b"\xbf\x66Circle\x01\x63Dot\x01\xff", "two variants"),
        (b"\xbf\xff", "no variant"),
        (b"\xa0", "no variant, definite length"),
    ] {
        assert!(<Cbor as Codec<Shape>>::decode(bytes).is_err(), "{case}");
    }
}

#[test]
fn chunked_text_is_read() {
    assert_eq!(<Cbor as Codec<String>>::decode(b"\x7f\x62te\x61a\xff"), Ok("tea".to_owned()));
}

#[test]
fn deep_tags_and_indefinite_lists_fail_without_stack_overflow() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(untagged)]
    enum Untagged {
        Number(u8),
        Many(Vec<Untagged>),
    }
    let nested = |marker| [vec![marker; 60_000], vec![0; 1]].concat();
    let tags = <Cbor as Codec<Untagged>>::decode(&nested(0xc1));
    assert!(matches!(tags, Err(CodecFault::Decode(_))), "{tags:?}");
    let lists = <Cbor as Codec<Untagged>>::decode(&nested(0x9f));
    assert_eq!(lists, Err(CodecFault::TooDeep { limit: 128 }));
    // An unknown field is skipped without recursion.
    let field = [&b"\xa2\x61x\x01\x61y"[..], &nested(0xc1)].concat();
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct Point {
        x: u8,
    }
    assert_eq!(<Cbor as Codec<Point>>::decode(&field), Ok(Point { x: 1 }));
}
