//! Ordinary types are not mistaken for unknown or missing fields, and hide none.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use chrono::{DateTime, Utc};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tellwire::codec::CodecRegistry;
use tellwire::codec::format::{LocalTypes, Usage};
use tellwire_json::Json;
use url::Url;
use uuid::Uuid;

#[derive(Serialize, Deserialize)]
struct Account {
    large: u128,
    plan: Plan,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Plan {
    Paid {
        #[serde(alias = "since")]
        start: DateTime<Utc>,
        price: Decimal,
        site: Url,
        period: Duration,
        members: HashSet<Uuid>,
        limits: HashMap<Uuid, BTreeMap<String, f64>>,
        details: Value,
        note: Option<String>,
    },
}

#[derive(Serialize, Deserialize)]
struct Log {
    #[serde(default)]
    notes: Vec<String>,
    #[serde(alias = "entries")]
    visits: Vec<Visit>,
    #[serde(alias = "latest")]
    by_member: HashMap<Uuid, Visit>,
    sign_out: Option<SignOut>,
}

#[derive(Serialize, Deserialize)]
struct Visit {
    member: Uuid,
    #[serde(alias = "at")]
    time: Option<DateTime<Utc>>,
}

#[derive(Serialize, Deserialize)]
struct SignOut {
    member: Uuid,
    time: Option<DateTime<Utc>>,
}

tellwire::remote_messages! {
    table TABLE, codec = Json;
    "ordinary.v1.Account" => Account { evolve },
    "ordinary.v1.Log" => Log { evolve },
}

#[test]
fn other_spellings_of_ordinary_values_pass_but_an_unknown_field_does_not() {
    let limits: Value = (0..500).map(|number| (id(number), json!({ "calls": 1 }))).collect();
    let mut plan = json!({
        "type": "Paid",
        "since": "2026-01-01T09:00:00+02:00",
        "price": 1.5,
        "site": "HTTPS://example.com",
        "period": { "secs": 1, "nanos": 0 },
        "members": [id(1), id(2), id(1)],
        "limits": limits,
        "details": { "any": [{ "thing": null }] },
    });
    let registry = CodecRegistry::from_tables(&[TABLE]).unwrap();
    let passes = |plan: &Value| {
        let json = format!(r#"{{ "plan": {plan}, "large": {} }}"#, u128::MAX);
        let message = registry.decode::<Account>("json:ordinary.v1.Account", json.as_bytes());
        (message.is_ok(), check("json:ordinary.v1.Account", &json))
    };
    assert_eq!(passes(&plan), (true, [true; 2]));
    plan["remark"] = json!("renamed");
    assert_eq!(passes(&plan), (false, [false; 2]));
}

#[test]
fn aliases_in_large_collections_pass_but_hide_no_renamed_field() {
    let visit = |number| json!({ "member": id(number), "at": "2026-01-01T09:00:00+02:00" });
    let entries: Value = (0..500).map(visit).collect();
    let latest: Value = (0..200).map(|number| (id(number), visit(number))).collect();
    let mut log = json!({ "entries": entries, "latest": latest, "sign_out": null });
    assert_eq!(check("json:ordinary.v1.Log", &log.to_string()), [true; 2]);
    log["sign_out"] = visit(1);
    assert_eq!(check("json:ordinary.v1.Log", &log.to_string()), [false; 2]);
    let log = json!({ "by_member": latest, "visits": [], "sign_out": visit(1) });
    assert_eq!(check("json:ordinary.v1.Log", &log.to_string()), [false; 2]);
}

/// Returns whether a value passes as a state, and as another stored value.
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
fn check(format: &str, json: &str) -> [bool; 2] {
    let registry = CodecRegistry::from_tables(&[TABLE]).unwrap();
    [Usage::State, Usage::Stored].map(|usage| {
        let conversion = LocalTypes::registered(&registry).plan(format, usage).unwrap();
        conversion.is_none_or(|conversion| conversion.apply(json.as_bytes()).is_ok())
    })
}

fn id(number: u128) -> String {
    Uuid::from_u128(number << 64 | 0xabcdef).to_string().to_uppercase()
}
