//! Tests of the tracer and of the text form. `format/tests.rs` tests conversions.
#![expect(dead_code, reason = "the types are only traced")]

use std::collections::{BTreeMap, HashMap};
use std::ffi::CString;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::{Layout, MAX_DEPTH, MAX_LAYOUT_BYTES, Traceable, layout_hash};
use crate::address::Address;
use crate::path::ActorPath;

/// Traces a type, and checks that its text survives parsing and printing.
fn text<T: Serialize + DeserializeOwned>() -> Option<&'static str> {
    let text = Traceable::of::<T>().trace()?.text();
    assert_eq!(Layout::parse(text).unwrap().to_text().as_deref(), Some(text));
    Some(text)
}

#[derive(Serialize, Deserialize)]
struct Order {
    id: Id,
    #[serde(alias = "coupon")]
    voucher: Option<String>,
    status: Status,
    history: Vec<Status>,
    totals: BTreeMap<String, (i8, f64)>,
    #[serde(skip)]
    cache: u8,
}

#[derive(Serialize, Deserialize)]
struct Id(u64);

#[derive(Serialize, Deserialize)]
enum Status {
    Open,
    #[serde(alias = "Settled")]
    Paid(u32),
    Split(u8, char),
    Held {
        until: u128,
    },
}

/// Stores contain this text and this hash, so neither may ever change.
#[test]
fn text_and_hash_are_stable() {
    let expected = "struct(id:u64,coupon|voucher:option(str),status:enum(Open,Paid|Settled:u32,\
        Split:tuple(u8,char),Held:struct(until:u128)),history:seq(#2),totals:map(str,tuple(i8,f64)))";
    assert_eq!(text::<Order>(), Some(expected));
    assert_eq!(layout_hash("abc"), 0xba78_16bf_8f01_cfea);
}

#[test]
fn unusual_names_are_escaped() {
    #[derive(Serialize, Deserialize)]
    enum Names {
        #[serde(rename = "a b|ü%(")]
        Odd,
        #[serde(rename = "")]
        Empty,
    }
    assert_eq!(text::<Names>(), Some("enum(a%20b%7c%c3%bc%25%28,:unit)"));
}

#[test]
fn standard_types_are_traced() {
    assert_eq!(text::<Duration>(), Some("struct(secs:u64,nanos:u32)"));
    assert_eq!(text::<Result<(), NonZeroU32>>(), Some("enum(Ok,Err:u32)"));
    assert_eq!(text::<[bool; 2]>(), Some("tuple(bool,bool)"));
    assert_eq!(text::<[u8; 0]>(), Some("tuple()"));
    assert!(text::<(IpAddr, NonZeroU32, Duration, Order, u8)>().unwrap().ends_with(",u8)"));
}

#[test]
fn recursive_types_refer_to_themselves() {
    #[derive(Serialize, Deserialize)]
    enum Tree {
        Branch(Box<Tree>, Box<Tree>),
        Leaf(u8),
    }
    #[derive(Serialize, Deserialize)]
    struct Nested(Vec<Nested>);
    assert_eq!(text::<Tree>(), Some("enum(Branch:tuple(#0,#0),Leaf:u8)"));
    assert_eq!(text::<Nested>(), Some("seq(#0)"));
}

/// A string that accepts no sample.
#[derive(Serialize, PartialEq, Eq, Hash)]
struct Iban(String);

impl<'de> Deserialize<'de> for Iban {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&str>::deserialize(deserializer)?;
        text.starts_with("DE").then(|| Self(text.into())).ok_or_else(|| D::Error::custom("invalid"))
    }
}

#[test]
fn validators_matter_only_before_another_tuple_element() {
    #[derive(Serialize, Deserialize)]
    struct Payment {
        from: Iban,
        cents: u64,
    }
    assert_eq!(text::<Payment>(), Some("struct(from:str,cents:u64)"));
    assert_eq!(text::<HashMap<Iban, u8>>(), Some("map(str,u8)"));
    assert_eq!(text::<(u8, Iban)>(), Some("tuple(u8,str)"));
    assert_eq!(text::<[Iban; 2]>(), Some("tuple(str,str)"));
    assert_eq!(text::<(Iban, u8)>(), Some("tuple(str,opaque)"));
    assert_eq!(text::<(ActorPath, Address, CString, u8)>(), Some("tuple(str,str,bytes,u8)"));
}

#[test]
fn tracing_ends_for_large_arrays_and_for_visitors_that_skip_errors() {
    #[derive(Serialize)]
    struct Valid(Vec<u8>);

    impl<'de> Visitor<'de> for Valid {
        type Value = Self;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
            while let Some(element) = list.next_element::<u8>().transpose() {
                self.0.extend(element);
            }
            Ok(self)
        }
    }
    impl<'de> Deserialize<'de> for Valid {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            deserializer.deserialize_seq(Self(Vec::new()))
        }
    }
    assert_eq!(text::<Valid>(), Some("seq(u8)"));
    assert!(text::<[[[u8; 16]; 32]; 32]>().unwrap().len() < 512);
}

#[test]
fn type_that_panics_or_needs_names_has_no_layout() {
    #[derive(Serialize)]
    struct Unwraps(u8);

    impl<'de> Deserialize<'de> for Unwraps {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            Ok(Self(u8::deserialize(deserializer).unwrap()))
        }
    }
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u8),
    }
    #[derive(Serialize, Deserialize)]
    struct Endless(Box<Endless>);

    assert_eq!(text::<Vec<Unwraps>>(), None);
    assert_eq!(text::<Untagged>(), None);
    assert_eq!(text::<Endless>(), None);
}

#[test]
fn malformed_and_oversized_texts_are_rejected() {
    let nested = |depth| format!("{}u8{}", "seq(".repeat(depth), ")".repeat(depth));
    assert!(Layout::parse(&nested(MAX_DEPTH)).is_some());
    let too_deep = nested(MAX_DEPTH + 1);
    let too_long = format!("struct({})", "a".repeat(MAX_LAYOUT_BYTES));
    let malformed = [
        "",
        "u7",
        "u8 ",
        "#0",
        "seq(#1)",
        "seq()",
        "seq(u8",
        "map(u8)",
        "u8(u8)",
        "tuple(u8,)",
        "struct(a:u8;b:u8)",
        "struct(a%2)",
        "struct(%ff)",
        "struct(ü)",
        "seq(#99999999999999999999)",
    ];
    for text in malformed.into_iter().chain([&*too_deep, &*too_long]) {
        assert_eq!(Layout::parse(text), None, "{text}");
    }
}
