//! Tests of the names and versions of composites.

use super::*;
use crate::codec::decode_reply;

#[test]
fn composite_types_have_distinct_manifests() {
    let names = [
        <Result<(), ()>>::MANIFEST,
        <Result<u8, String>>::MANIFEST,
        <Result<String, u8>>::MANIFEST,
        <Result<Result<u8, u8>, u8>>::MANIFEST,
        <Option<u8>>::MANIFEST,
        <Vec<u8>>::MANIFEST,
    ];
    assert_eq!(
        names[0], "tellwire.v1.made.0d537324c82037b6",
        "the manifest is part of the wire format"
    );
    for (index, name) in names.iter().enumerate() {
        assert!(name.starts_with(MADE) && !names[..index].contains(name), "{name}");
    }
}

#[test]
fn composite_name_is_parsed_from_rust_syntax() {
    let parse = |text: &str| spelled(&format!("json:{text}"));
    let wire_name = |manifest: &str| Some(format!("json:{manifest}"));
    assert_eq!(parse("Result<(), ()>"), wire_name(<Result<(), ()>>::MANIFEST));
    assert_eq!(parse("Option< Vec<u8> >"), wire_name(<Option<Vec<u8>>>::MANIFEST));
    assert_eq!(parse("Vec<made.v2.Price>"), wire_name(<Vec<Price>>::MANIFEST));
    let nested = "Vec<".repeat(100_000);
    for text in ["made.v2.Price", "", "Vec", "Vec<u8", "Vec<u8>>", "Vec<u8,u8>", "Box<u8>", &nested]
    {
        assert_eq!(parse(text), None);
    }
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Price(u64);

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Euros(u8);

impl From<Euros> for Price {
    fn from(old: Euros) -> Self {
        Self(100 * u64::from(old.0))
    }
}

impl From<&Price> for Euros {
    fn from(new: &Price) -> Self {
        Self(u8::try_from(new.0 / 100).unwrap())
    }
}

crate::remote_messages! {
    table PRICES, codec = Bincode;
    "made.v2.Price" => Price { until understood "made.v1.Price" => Euros },
    "made.v1.Price" => Euros as Price,
}

type Prices = Result<Vec<Option<Price>>, Price>;

#[test]
fn composite_has_version_for_each_combination_of_part_versions() {
    let name = |kind, parts: &[&str]| name_as_str(&composite_name(kind, parts)).to_owned();
    let list = |part| name("Vec", &[&name("Option", &[part])]);
    let new = "made.v2.Price";
    let old = "made.v1.Price";
    let versions = [(new, new), (new, old), (old, new), (old, old)];
    let expected = versions.map(|(ok, err)| name("Result", &[&list(ok), err]));
    assert_eq!(
        Prices::ENCODINGS.iter().map(|formats| formats[0].manifest()).collect::<Vec<_>>(),
        expected
    );
    assert_eq!(<Result<u8, String>>::ENCODINGS.len(), 1);
    assert_eq!(PRICES.len(), 2);
}

#[test]
fn old_composite_version_encodes_like_old_types_and_round_trips() {
    let prices = || -> Prices { Ok(vec![None, Some(Price(300))]) };
    let euros: Result<Vec<Option<Euros>>, Euros> = Ok(vec![None, Some(Euros(3))]);
    let mut written = Vec::new();
    let mut expected = Vec::new();
    Prices::ENCODINGS[3][0].encode(&prices(), &mut written).unwrap();
    Bincode::encode(&euros, &mut expected).unwrap();
    assert_eq!(written, expected);
    for version in Prices::ENCODINGS {
        let encoding = &version[0];
        let mut bytes = Vec::new();
        encoding.encode(&prices(), &mut bytes).unwrap();
        let name = format!("bincode:{}", encoding.manifest());
        assert_eq!(decode_reply(None, &name, &bytes), Ok(prices()), "{name}");
        let entry = Prices::ENTRY(&name).unwrap();
        assert_eq!(entry.decode(&bytes), Ok(prices()), "{name}");
    }
}

#[test]
fn old_version_list_rejects_length_that_does_not_match_input() {
    let name = format!("bincode:{}", <Vec<Price>>::ENCODINGS[1][0].manifest());
    let decode = |bytes: &[u8]| {
        decode_reply::<Vec<Price>>(None, &name, bytes).map_err(|error| error.to_string())
    };
    assert_eq!(decode(&[2, 1, 2]), Ok(vec![Price(100), Price(200)]));
    assert!(decode(&[2, 1]).unwrap_err().contains("1 more bytes"));
    assert!(decode(&[1, 1, 1]).unwrap_err().contains("1 bytes follow"));
    assert!(decode(&[253, 255, 255, 255, 255, 255, 255, 255, 255]).is_err());
}
