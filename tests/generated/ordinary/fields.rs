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

tellwire::remote_messages! {
    table TABLE, codec = Json;
    "ordinary.v1.Account" => Account { evolve },
}

#[test]
fn other_spellings_of_ordinary_values_pass_but_an_unknown_field_does_not() {
    let id = |number: u128| Uuid::from_u128(number << 64 | 0xabcdef).to_string().to_uppercase();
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
        registry.decode::<Account>("json:ordinary.v1.Account", json.as_bytes()).unwrap();
        [Usage::State, Usage::Stored].map(|usage| {
            let local = LocalTypes::registered(&registry);
            let conversion = local.plan("json:ordinary.v1.Account", usage).unwrap();
            conversion.is_none_or(|conversion| conversion.apply(json.as_bytes()).is_ok())
        })
    };
    assert_eq!(passes(&plan), [true; 2]);
    plan["remark"] = json!("renamed");
    assert_eq!(passes(&plan), [false; 2]);
}
