//! Ordinary types have complete layouts, even in front of another element of a tuple.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use chrono::{
    DateTime, FixedOffset, Month, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, Utc, Weekday,
};
use rust_decimal::Decimal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::codec::{Bincode, stored_format};
use tellwire::diagnostic::Diagnostic;
use tellwire::entity::{Cursor, GaveUp, TaskId};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tellwire::{ActorPath, Address, Endpoint, Terminated, UniqueAddress};
use url::Url;
use uuid::Uuid;

/// A message whose number is traced only if `T` accepts a sample.
#[derive(Serialize, Deserialize)]
struct Before<T>(T, u8);

impl<T: Serialize + DeserializeOwned + Send + 'static> RemoteMessage for Before<T> {
    const MANIFEST: &'static str = "ordinary.v1.Before";
    type Codec = Bincode;
}

/// Asserts that no part of the types is opaque.
macro_rules! assert_complete {
    ($($type:ty),* $(,)?) => {
        let mut formats = vec![$((stringify!($type), stored_format::<Before<$type>>())),*];
        formats.retain(|(_, format)| !format.ends_with(",u8)") || format.contains("opaque"));
        assert_eq!(formats, []);
    };
}

/// Declares newtypes whose `Deserialize` checks a condition.
macro_rules! validated {
    ($($name:ident($inner:ty) if $is_valid:expr;)*) => {$(
        #[derive(Serialize)]
        struct $name($inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                let is_valid: fn(&$inner) -> bool = $is_valid;
                let value = Some(<$inner>::deserialize(input)?).filter(is_valid);
                value.map(Self).ok_or_else(|| serde::de::Error::custom("invalid"))
            }
        }
    )*};
}

/// A decimal as the feature `serde-str` writes it.
#[derive(Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Price(Decimal);

impl TryFrom<String> for Price {
    type Error = rust_decimal::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

#[test]
fn types_of_common_crates_have_complete_layouts() {
    assert_complete!(Uuid, Url, Price, DateTime<Utc>, DateTime<FixedOffset>, NaiveDateTime);
    assert_complete!(NaiveDate, NaiveTime, TimeDelta, Weekday, Month, [(Weekday, NaiveTime); 7]);
}

#[test]
fn types_of_the_standard_library_have_complete_layouts() {
    assert_complete!(IpAddr, SocketAddr, SystemTime, Duration, PathBuf, NonZeroU32, Range<u64>);
}

#[test]
fn types_of_tellwire_have_complete_layouts() {
    assert_complete!(ActorPath, Address, Endpoint, UniqueAddress, Terminated, Diagnostic);
    assert_complete!(TaskId, Cursor, GaveUp);
}

#[test]
fn common_validated_newtypes_have_complete_layouts() {
    validated! {
        Email(String) if |text| text.contains('@');
        Phone(String) if |text| text.starts_with('+');
        Currency(String) if |text| ["EUR", "USD"].contains(&text.as_str());
        Country(String) if |text| text.len() == 2 && text.chars().all(char::is_uppercase);
        UserName(String) if |text| text.len() >= 8 && text.chars().all(char::is_lowercase);
        NonEmpty(Vec<u8>) if |list| !list.is_empty();
        Percent(u8) if |number| *number <= 100;
        Age(u8) if |number| (18..100).contains(number);
        Year(u16) if |number| (1900..2100).contains(number);
    }
    assert_complete!(Email, Phone, Currency, Country, UserName, NonEmpty, Percent, Age, Year);
}

#[test]
fn any_validated_newtype_has_a_complete_layout_outside_a_tuple() {
    validated! { Sku(String) if |text| text.starts_with("sku-"); }

    #[derive(Serialize, Deserialize)]
    enum Command {
        Remove(Sku),
        Add { sku: Sku, count: u32 },
        Replace(BTreeMap<String, Sku>, [u8; 2]),
    }
    assert_complete!(Option<Command>, Vec<(u32, Sku)>, Vec<[Sku; 2]>);
}

/// Bincode cannot decode a `Decimal` without the feature `serde-str`.
#[tokio::test(start_paused = true)]
async fn decimal_needs_a_self_describing_codec() {
    #[derive(Serialize, Deserialize)]
    struct Invoice {
        total: Decimal,
        notes: serde_json::Value,
    }
    #[derive(Serialize, Deserialize)]
    struct Named(Invoice);

    remote_messages! { table POSITIONAL, codec = Bincode; "ordinary.v1.Invoice" => Invoice }
    remote_messages! {
        table NAMED, codec = tellwire_messagepack::MessagePack;
        "ordinary.v1.NamedInvoice" => Named,
    }
    let start = |table| {
        let builder = Node::builder("Shop").codecs(table).transport(InProcessNetwork::new());
        builder.listen("mem://shop:1").start()
    };
    start(NAMED).await.unwrap();
    let error = start(POSITIONAL).await.map(drop).unwrap_err().to_string();
    assert!(error.contains("`total`") && error.contains("MessagePack"), "{error}");
}
