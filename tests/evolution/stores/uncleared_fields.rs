//! A value in JSON, MessagePack or CBOR passes only if the check clears each of its differences.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tellwire::codec::format::Usage;
use tellwire_json::Json;

use super::named_fields::{
    Computed, Deposit, Legacy, Withdrawal, assert_accepted, assert_refused, check, check_bytes,
};

/// Only the type of the ID tells the variants apart.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Posting<T> {
    Similar {
        id: u16,
        #[serde(flatten)]
        amount: T,
    },
    Withdrawal {
        id: bool,
        #[serde(flatten)]
        amount: Withdrawal,
    },
}

fn postings(count: u32) -> Vec<Value> {
    (0..count).map(|id| json!({ "id": id, "sum": id + 1 })).collect()
}

fn check_json<T>(usage: Usage, document: &Value) -> Result<(), String>
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    check_bytes::<T, Json>(usage, &[], document.to_string().as_bytes())
}

#[test]
fn renamed_field_is_found_in_the_last_of_many_similar_records() {
    let mut list = postings(200);
    list.push(json!({ "id": true, "sum": 5 }));
    assert_refused::<Vec<Posting<Legacy>>>("`sum`", &json!(list));
    assert_refused::<Vec<Posting<Computed>>>("`sum`", &json!(list));
    assert_refused::<Vec<Posting<Deposit>>>("`sum`", &json!(list));
}

#[test]
fn unknown_field_beside_a_computed_field_is_found_behind_aliases() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Line {
        Deposit(u16, Deposit),
        Total(bool, Computed),
    }

    let line = |id| json!([id, { "sum": 5 }]);
    let lines: Value = (0..200).map(Value::from).chain([json!(true)]).map(line).collect();
    assert!(check::<Vec<Line>>(Usage::State, &[], &lines).unwrap_err().contains("`sum`"));
}

#[test]
fn ten_thousand_changed_records_are_cleared() {
    let list = json!(postings(10_000));
    assert_eq!(check_json::<Vec<Posting<Deposit>>>(Usage::State, &list), Ok(()));
    assert_eq!(check_json::<Vec<Posting<Deposit>>>(Usage::Stored, &list), Ok(()));
    assert_eq!(check_json::<Vec<Posting<Legacy>>>(Usage::Stored, &list), Ok(()));
    assert_eq!(check_json::<Vec<Posting<Computed>>>(Usage::Stored, &list), Ok(()));
    let added = |id| json!({ "id": id, "cents": 0.5, "address": { "zip": id } });
    let list = (0..10_000).map(added).collect();
    assert_eq!(check_json::<Vec<Posting<Deposit>>>(Usage::Stored, &list), Ok(()));
}

#[test]
fn large_collections_in_another_order_are_cleared() {
    #[derive(Serialize, Deserialize)]
    struct Index {
        #[serde(alias = "old")]
        names: HashSet<String>,
        totals: HashMap<String, Legacy>,
        pair: (u8, String),
    }

    let names = Vec::from_iter((0..2_000).map(|id| format!("{id} a")));
    let totals = Map::from_iter(names.iter().map(|name| (name.clone(), json!({ "sum": 1 }))));
    let index = json!({ "old": names, "totals": totals, "pair": [1, ""], "new": null });
    assert_eq!(check_json::<Index>(Usage::State, &index), Ok(()));
}

#[test]
fn unknown_field_in_a_value_that_is_not_written_back_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Order {
        #[serde(default, rename = "refund", skip_serializing)]
        _refund: Withdrawal,
        #[serde(default, rename = "counts", skip_serializing)]
        _counts: BTreeMap<String, u32>,
        #[serde(default)]
        total: Total,
    }
    #[derive(Default, Serialize, Deserialize)]
    struct Total {
        sum: u8,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Command {
        Place(Order),
    }

    let counts = Map::from_iter((0..2_000).map(|id| (format!("c{id}"), json!(id))));
    let known = json!({ "type": "Place", "refund": { "cents": 5 }, "counts": counts });
    assert_accepted::<Command>(&[], &known);
    let renamed = json!({ "type": "Place", "refund": { "sum": 5 }, "total": { "sum": 1 } });
    assert_refused::<Command>("`refund.sum`", &renamed);
    assert_accepted::<Command>(&["refund.sum"], &renamed);
    assert_refused::<Order>("`refund.sum`", &json!({ "refund": { "sum": 5 } }));
    let added = json!({ "refund": { "cents": 5 }, "total": { "sum": 1 }, "new": { "a": 1 } });
    assert_eq!(check::<Order>(Usage::Stored, &[], &added), Ok(()));
}

#[test]
fn catch_all_variant_whose_name_starts_with_a_digit_is_noticed() {
    #[derive(Serialize, Deserialize)]
    enum Tier {
        #[serde(other, rename = "0")]
        Other,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Plan {
        Fixed {
            tier: Tier,
        },
        Nested {
            plan: Box<Plan>,
        },
        #[serde(other, rename = "0")]
        Other,
    }

    assert!(check::<Tier>(Usage::State, &[], &json!("Gold")).is_err());
    let gold = json!({ "type": "Gold" });
    let nested = json!({ "type": "Nested", "plan": gold });
    for plan in [json!({ "type": "Fixed", "tier": "Gold" }), nested, gold] {
        assert!(check::<Plan>(Usage::State, &[], &plan).unwrap_err().contains("Gold`"));
    }
}

#[test]
fn renewed_version_is_no_unknown_variant() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum File {
        Saved { version: Version },
    }
    #[derive(Serialize, Deserialize)]
    #[serde(from = "String")]
    struct Version(String);

    impl From<String> for Version {
        fn from(_: String) -> Self {
            Self("2.0.0".to_owned())
        }
    }

    assert_accepted::<File>(&[], &json!({ "type": "Saved", "version": "1.0.0" }));
}
