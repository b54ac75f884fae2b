//! Tests of the JSON form.

use std::collections::BTreeMap;

use proptest::prelude::{any, proptest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{JsonForm, JsonProblem, UnknownKeys};
use crate::codec::format::{Descriptor, json_form};
use crate::codec::layout::{Layout, Traceable};
use crate::codec::{Bincode, Codec, RemoteMessage};

#[derive(Serialize, Deserialize)]
struct Order {
    id: u8,
    lines: Vec<Status>,
}

#[derive(Serialize, Deserialize)]
enum Status {
    Open,
    #[serde(alias = "Settled")]
    Paid(i16),
    Held {
        until: (u8, char),
    },
}

impl RemoteMessage for Order {
    const MANIFEST: &'static str = "json-form.v1.Order";
    type Codec = Bincode;
}

const LIMIT: usize = 1 << 16;

fn form(layout: &str) -> JsonForm {
    JsonForm::new(Layout::parse(layout).unwrap())
}

fn form_of<T: Serialize + DeserializeOwned>() -> JsonForm {
    form(Traceable::of::<T>().trace().unwrap().text())
}

fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    Bincode::encode(value, &mut bytes).unwrap();
    bytes
}

fn json<T: Serialize + DeserializeOwned>(value: T) -> String {
    form_of::<T>().to_json(&encode(&value), LIMIT).unwrap()
}

#[test]
fn values_are_printed_without_loss() {
    let lines = vec![Status::Open, Status::Paid(-3), Status::Held { until: (1, '"') }];
    let expected = r#"{"id":7,"lines":["Open",{"Paid":-3},{"Held":{"until":[1,"\""]}}]}"#;
    assert_eq!(json(Order { id: 7, lines }), expected);
    assert_eq!(json([(1_u64 << 53) - 1, 1 << 53]), r#"[9007199254740991,"9007199254740992"]"#);
    assert_eq!(json((u128::MAX, i128::MIN)), format!(r#"["{}","{}"]"#, u128::MAX, i128::MIN));
    assert_eq!(json((f64::NAN, f32::NEG_INFINITY, -0.0, 0.1_f32)), r#"["NaN","-inf",-0.0,0.1]"#);
    assert_eq!(json([None, Some(None), Some(Some(1_u8))]), "[null,[null],[1]]");
    assert_eq!(json([None, Some(())]), "[null,[null]]");
    assert_eq!(json(BTreeMap::from([((1_u8, 2_u8), true)])), "[[[1,2],true]]");
    assert_eq!(json(BTreeMap::from([("a\n".to_owned(), ())])), r#"{"a\n":null}"#);
    assert_eq!(form("bytes").to_json(&[2, 0, 255], LIMIT).unwrap(), r#""00ff""#);
}

#[test]
fn composites_are_printed_through_the_layouts_of_their_parts() {
    type Orders = Vec<Result<Option<Order>, String>>;
    let orders: Orders = vec![Ok(Some(Order { id: 1, lines: vec![] })), Ok(None), Err("x".into())];
    Orders::ENTRY("");
    let format = Descriptor::of::<Orders>().format();
    let json = json_form(&format).unwrap().to_json(&encode(&orders), LIMIT).unwrap();
    assert_eq!(json, r#"[{"Ok":{"id":1,"lines":[]}},{"Ok":null},{"Err":"x"}]"#);
    let without_layouts = json_form(format.split(' ').next().unwrap()).unwrap();
    assert_eq!(without_layouts.to_json(&encode(&orders), LIMIT), None);
}

#[test]
fn values_without_an_exact_and_bounded_form_are_not_printed() {
    let endless = [253, 255, 255, 255, 255, 255, 255, 255, 127];
    let cases: [(&str, &[u8]); 11] = [
        ("struct(a:opaque)", &[1]),
        ("u8", &[1, 2]),
        ("u16", &[251, 1, 0]),
        ("option(u8)", &[2, 1]),
        ("str", &[5, b'a']),
        ("f32", &[1, 0, 192, 127]),
        ("struct(a:u8,a:u8)", &[1, 2]),
        ("enum(A,A)", &[1]),
        ("seq(unit)", &endless),
        ("struct(a:#0)", &[]),
        ("option(#0)", &[1; 1_000]),
    ];
    for (layout, bytes) in cases {
        assert_eq!(form(layout).to_json(bytes, LIMIT), None, "{layout}");
    }
    assert!(json_form("bincode:a.v1.A ~0000000000000001").is_none());
}

#[test]
fn input_may_reorder_fields_and_use_aliases() {
    let json = r#" { "lines": [{"Settled": "2"}, {"Open": null}], "other": [1], "id": 7 } "#;
    let expected = encode(&Order { id: 7, lines: vec![Status::Paid(2), Status::Open] });
    assert_eq!(form_of::<Order>().to_bincode(json, UnknownKeys::Drop), Ok(expected));
}

#[test]
fn mismatch_names_its_path() {
    use JsonProblem::{Invalid, Missing, Repeated, UnknownField, UnknownVariant};
    for (json, path, problem) in [
        ("[]", ".", Invalid("struct")),
        (r#"{"id":256}"#, "id", Invalid("u8")),
        (r#"{"id":1.5}"#, "id", Invalid("u8")),
        (r#"{"id":1}"#, "lines", Missing),
        (r#"{"id":1,"id":1}"#, "id", Repeated),
        (r#"{"Id":1}"#, "Id", UnknownField),
        (r#"{"lines":["Open","Lost"]}"#, "lines[1]", UnknownVariant),
        (r#"{"lines":["Paid"]}"#, "lines[0]", Invalid("enum")),
        (r#"{"lines":[{"Paid":1,"Open":null}]}"#, "lines[0]", Invalid("enum")),
        (r#"{"lines":[{"Held":{"until":[1]}}]}"#, "lines[0].Held.until[1]", Missing),
        (r#"{"lines":[{"Held":{"until":[1,"a",2]}}]}"#, "lines[0].Held.until", Invalid("tuple")),
        (r#"{"id":1,"lines":[]} 1"#, ".", Invalid("JSON document")),
    ] {
        let error = form_of::<Order>().to_bincode(json, UnknownKeys::Refuse).unwrap_err();
        assert_eq!((&*error.path, error.problem), (path, problem), "{json}");
    }
    assert!(form("f32").to_bincode("1e39", UnknownKeys::Refuse).is_err());
    assert!(form("seq(#0)").to_bincode(&"[".repeat(100_000), UnknownKeys::Refuse).is_err());
}

proptest! {
    #[test]
    fn every_finite_value_has_a_json_form(
        value in any::<(Vec<(f32, f64, i128)>, BTreeMap<String, Option<Option<char>>>)>(),
    ) {
        json(value);
    }
}
