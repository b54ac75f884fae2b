//! Which fields count as unknown or missing in JSON, MessagePack and CBOR.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use fastrand::Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use tellwire::codec::format::{Descriptor, Evolution, LocalTypes, Usage};
use tellwire::codec::{Codec, CodecRegistry, RemoteMessage};
use tellwire_cbor::Cbor;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;

#[derive(Serialize, Deserialize)]
struct Document {
    plain: Leaf,
    list: Vec<Tagged>,
    set: HashSet<Tagged>,
    map: HashMap<String, Tagged>,
    adjacent: Adjacent,
    untagged: Untagged,
    flat: Flat,
    open: Open,
    any: Value,
}

#[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Leaf {
    id: u64,
    #[serde(alias = "old")]
    aliased: String,
    optional: Option<u8>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sparse: Vec<u8>,
    #[serde(default, skip_serializing)]
    legacy: bool,
    #[serde(skip_deserializing)]
    computed: BTreeMap<String, u8>,
}

#[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Leaf(Leaf),
    Nested {
        #[serde(alias = "former")]
        inner: Leaf,
    },
    /// Knows the name that is unknown everywhere else.
    Extra {
        extra: u8,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    Leaf(Leaf),
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u8),
    Leaf(Leaf),
}

#[derive(Serialize, Deserialize)]
struct Flat {
    name: String,
    #[serde(flatten)]
    leaf: Leaf,
}

#[derive(Serialize, Deserialize)]
struct Open {
    name: String,
    #[serde(flatten)]
    rest: HashMap<String, Value>,
}

/// Writes documents as other builds would, and knows what it has put into them.
struct Writer {
    rng: Rng,
    has_unknown: bool,
    has_renamed: bool,
}

impl Writer {
    fn document(&mut self) -> Value {
        json!({
            "plain": self.leaf(),
            "list": [self.tagged(), self.tagged()],
            "set": [self.tagged(), self.tagged(), self.tagged()],
            "map": { "a": self.tagged(), "b\"é": self.tagged() },
            "adjacent": { "type": "Leaf", "content": self.leaf() },
            "untagged": self.leaf(),
            "flat": merge(json!({ "name": "n" }), self.leaf()),
            "open": { "name": "n", "extra": self.any(2) },
            "any": self.any(3),
        })
    }

    fn tagged(&mut self) -> Value {
        match self.rng.u8(..3) {
            0 => merge(json!({ "type": "Leaf" }), self.leaf()),
            1 if self.rng.bool() => json!({ "type": "Nested", "inner": self.leaf() }),
            1 => json!({ "type": "Nested", "former": self.leaf() }),
            _ => json!({ "type": "Extra", "extra": self.rng.u8(..) }),
        }
    }

    fn leaf(&mut self) -> Value {
        let mut leaf = json!({ "id": self.rng.u64(..), "computed": {} });
        leaf[if self.is_rare() { "old" } else { "aliased" }] = json!("text");
        for (name, value) in [("sparse", json!([])), ("legacy", json!(true))] {
            if self.is_rare() {
                leaf[name] = value;
            }
        }
        if self.is_rare() {
            leaf["computed"] = json!({ "sum": 1 });
        }
        let is_missing = self.rng.u8(..3) == 0;
        if !is_missing {
            leaf["optional"] = json!(self.rng.bool().then_some(7));
        }
        if self.is_rare() {
            leaf["extra"] = self.any(2);
            self.has_unknown |= !leaf["extra"].is_null();
            self.has_renamed |= !leaf["extra"].is_null() && is_missing;
        }
        leaf
    }

    fn any(&mut self, depth: u8) -> Value {
        match self.rng.u8(..if depth == 0 { 5 } else { 7 }) {
            0 => Value::Null,
            1 => json!(self.rng.bool()),
            2 => json!(self.rng.i64(..) >> self.rng.u8(..64)),
            3 => json!(0.5),
            4 => json!("]}\"\\".repeat(self.rng.usize(..80))),
            5 => (0..self.rng.u8(..20)).map(|_| self.any(0)).collect(),
            _ => json!({ "key": self.any(depth - 1), "id": self.any(depth - 1) }),
        }
    }

    fn is_rare(&mut self) -> bool {
        self.rng.u8(..10) == 0
    }
}

/// Guarantee: unknown-fields.
#[test]
fn document_is_refused_exactly_if_it_has_an_unknown_or_renamed_field() {
    for seed in 0..150 {
        let mut writer =
            Writer { rng: Rng::with_seed(seed), has_unknown: false, has_renamed: false };
        let document = writer.document();
        for (usage, is_refused) in
            [(Usage::State, writer.has_unknown), (Usage::Stored, writer.has_renamed)]
        {
            let result = check::<Document>(usage, &[], &document);
            assert_eq!(result.is_err(), is_refused, "{seed} {usage:?} {result:?} {document}");
        }
    }
}

#[test]
fn path_names_fields_but_neither_keys_nor_positions() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Cart {
        Open { lines: HashMap<String, Vec<Line>> },
    }
    #[derive(Serialize, Deserialize)]
    struct Line {
        count: u8,
    }

    let lines = json!({ "secret": [{ "count": 1, "tax": { "rate": 2 } }] });
    let cart = json!({ "type": "Open", "lines": lines });
    let error = check::<Cart>(Usage::State, &["tax"], &cart).unwrap_err();
    assert!(error.contains(r#"ignore("lines.tax")"#) && !error.contains("secret"), "{error}");
    assert_eq!(check::<Cart>(Usage::State, &["lines.tax"], &cart), Ok(()));
}

#[test]
fn catch_all_variant_takes_an_unknown_variant_only_where_it_is_not_written_back() {
    #[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
    enum Tier {
        #[serde(alias = "Basic")]
        Free,
        Paid,
        #[serde(other)]
        Other,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Plan {
        Fixed {
            tier: Tier,
        },
        #[serde(other)]
        Other,
    }
    #[derive(Serialize, Deserialize)]
    struct Account {
        tier: Tier,
        plan: Plan,
        set: HashSet<Tier>,
        map: HashMap<Tier, u8>,
        #[serde(skip_deserializing)]
        computed: String,
    }

    let known = json!({
        "tier": "Basic",
        "plan": { "type": "Fixed", "tier": "Other" },
        "set": ["Other", "Paid", "Basic"],
        "map": { "Basic": 1 },
        "computed": "text",
    });
    for _ in 0..10 {
        assert_eq!(check::<Account>(Usage::State, &[], &known), Ok(()));
    }
    let cases: [(_, &[_]); 5] = [
        (json!({ "tier": "Gold" }), &["tier.Gold"]),
        (json!({ "plan": { "type": "Gold" } }), &["plan.type.Gold"]),
        (json!({ "plan": { "type": "Fixed", "tier": "Gold" } }), &["plan.tier.Gold"]),
        (json!({ "set": ["Other", "Gold"] }), &["set.Gold"]),
        (json!({ "map": { "Gold": 1 } }), &["map.Gold"]),
    ];
    for (change, path) in cases {
        let account = merge(known.clone(), change);
        let error = check::<Account>(Usage::State, &[], &account).unwrap_err();
        assert!(error.contains(&format!("`{}`", path[0])), "{error}");
        assert_eq!(check::<Account>(Usage::State, path, &account), Ok(()));
        assert_eq!(check::<Account>(Usage::Stored, &[], &account), Ok(()));
    }
    assert!(check::<Tier>(Usage::State, &[], &json!("Gold")).is_err());
}

#[test]
fn record_with_a_moved_field_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Order {
        line: Line,
    }
    #[derive(Serialize, Deserialize)]
    struct Line {
        tax: Option<u8>,
    }

    let order = json!({ "tax": 1, "line": {} });
    assert!(check::<Order>(Usage::Stored, &[], &order).is_err());
    assert_eq!(check::<Order>(Usage::Stored, &["tax"], &order), Ok(()));
}

#[test]
fn default_that_varies_hides_no_unknown_field() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Stamped {
        Now {
            #[serde(default = "count")]
            time: usize,
            #[serde(alias = "old")]
            data: Value,
        },
    }

    let known = json!({ "type": "Now", "old": 1 });
    assert_eq!(check::<Stamped>(Usage::State, &[], &known), Ok(()));
    assert!(check::<Stamped>(Usage::State, &[], &merge(known, json!({ "extra": 1 }))).is_err());
}

#[test]
fn large_values_are_decided_with_a_bounded_number_of_decodings() {
    #[derive(Serialize, Deserialize)]
    struct Counted {
        #[serde(deserialize_with = "counted")]
        list: Vec<Tagged>,
    }

    let leaf = |id| json!({ "type": "Leaf", "id": id, "old": "text", "optional": null });
    let mut list = Vec::from_iter((0..500).map(leaf));
    list.push(json!({ "type": "Leaf", "id": 0, "old": "text", "extra": 1 }));
    for usage in [Usage::State, Usage::Stored] {
        COUNT.set(0);
        assert!(check::<Counted>(usage, &[], &json!({ "list": list })).is_err());
        assert!(COUNT.get() < 3 * 50, "{}", COUNT.get());
    }

    let with_own_name = |id| merge(leaf(id), json!({ format!("extra{id}"): 1 }));
    let list = Vec::from_iter((0..400).map(with_own_name));
    let bytes = encode::<MessagePack>(&json!({ "list": list }));
    COUNT.set(0);
    let error = check_bytes::<Counted, MessagePack>(Usage::Stored, &[], &bytes).unwrap_err();
    assert!(error.contains("new version"), "{error}");
    // A codec may decode twice to locate an error.
    assert!(COUNT.get() < 2 * 1030, "{}", COUNT.get());
}

/// Variants with the same fields, of which only one has lost the alias.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Event {
    Deposit {
        id: String,
        #[serde(alias = "sum")]
        cents: f64,
    },
    Withdrawal {
        id: String,
        #[serde(default)]
        cents: f64,
    },
}

#[test]
fn renamed_field_is_found_behind_any_number_of_aliases() {
    // An integer is written back as a float, and so does not reappear in the output.
    for sum in [json!(0.5), json!(5)] {
        let event = |tag, id| json!({ "type": tag, "id": format!("e{id}"), "sum": sum });
        let mut list = Vec::from_iter((0..300).map(|id| event("Deposit", id)));
        assert_accepted::<Vec<Event>>(&[], &json!(list));
        list.push(event("Withdrawal", 300));
        assert_refused::<Vec<Event>>("`sum`", &json!(list));
    }
}

#[test]
fn renamed_field_is_found_behind_many_other_names() {
    #[derive(Serialize, Deserialize)]
    struct Batch {
        first: Vec<Tagged>,
        last: Event,
    }

    let leaf =
        |id| json!({ "type": "Leaf", "id": id, "old": "", "optional": 1, format!("extra{id}"): 1 });
    let first = Vec::from_iter((0..140).map(leaf));
    let batch = json!({ "first": first, "last": { "type": "Withdrawal", "id": "", "sum": 5 } });
    let error = check::<Batch>(Usage::Stored, &[], &batch).unwrap_err();
    assert!(error.contains("`last.sum`"), "{error}");
}

#[test]
fn long_list_and_large_map_are_checked() {
    #[derive(Serialize, Deserialize)]
    struct Batch {
        list: Vec<Tagged>,
        map: HashMap<String, Tagged>,
        pair: (u8, String),
    }

    let leaf = |id: u32| {
        let leaf = json!({ "type": "Leaf", "id": id, "sparse": [], "legacy": true, "gone": id });
        let name = format!("name-{}", char::from(b'a' + u8::try_from(id % 26).unwrap()));
        merge(leaf, json!({ if id % 2 == 0 { "old" } else { "aliased" }: name }))
    };
    let list = Vec::from_iter((0..2_000).map(leaf));
    let map = Map::from_iter((0..2_000).map(|id| (format!("key{id}"), leaf(id))));
    let mut batch = json!({ "list": list, "map": map, "pair": [1, "x".repeat(1 << 20)] });
    let ignored = &["list.gone", "map.gone"];
    let check = |usage, batch: &Value| {
        check_bytes::<Batch, MessagePack>(usage, ignored, &encode::<MessagePack>(batch))
    };
    assert_eq!(check(Usage::Stored, &batch), Ok(()));
    assert_eq!(check(Usage::State, &batch), Ok(()));
    batch["map"]["key1876"]["option"] = json!(1);
    assert!(check(Usage::Stored, &batch).unwrap_err().contains("`map.option`"));
}

#[test]
fn nested_maps_and_trees_are_checked() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tree {
        Fork { left: Box<Tree>, right: Box<Tree> },
        Leaf { event: Event },
    }
    type Table = BTreeMap<String, BTreeMap<String, Event>>;
    fn tree(depth: u8, last: &Value) -> Value {
        if depth == 0 {
            return json!({ "type": "Leaf", "event": last });
        }
        let left = tree(depth - 1, &json!({ "type": "Deposit", "id": "", "sum": depth }));
        json!({ "type": "Fork", "left": left, "right": tree(depth - 1, last) })
    }

    let deposit = json!({ "type": "Deposit", "id": "", "sum": 1 });
    let withdrawal = json!({ "type": "Withdrawal", "id": "", "sum": 1 });
    assert_accepted::<Tree>(&[], &tree(8, &deposit));
    assert_refused::<Tree>("sum`", &tree(8, &withdrawal));

    let row = |row| Map::from_iter((0..40).map(|it| (format!("c{row}x{it}"), deposit.clone())));
    let mut table = json!(Map::from_iter((0..40).map(|it| (format!("r{it}"), json!(row(it))))));
    assert_accepted::<Table>(&[], &table);
    table["r39"]["c39x9"] = withdrawal;
    assert_refused::<Table>("`sum`", &table);
}

#[test]
fn keys_that_this_build_spells_differently_are_accepted() {
    let entry = |id| format!(r#""caf\u00e9 {id}": {{ "price": {id}.50 }}"#);
    let map = format!("{{ {} }}", Vec::from_iter((0..1_500).map(entry)).join(", "));
    let list = Vec::from_iter((0..1_500).map(|id| format!("{{ {} }}", entry(id))));
    for json in [map, format!("[{}]", list.join(", "))] {
        for usage in [Usage::Stored, Usage::State] {
            assert_eq!(check_bytes::<Value, Json>(usage, &[], json.as_bytes()), Ok(()));
        }
    }
}

#[test]
fn value_that_cannot_be_written_again_is_refused_if_it_has_an_unknown_field() {
    #[derive(Serialize, Deserialize)]
    enum Command {
        #[serde(skip_serializing)]
        Pay {
            #[serde(rename = "cents")]
            _cents: Option<u8>,
        },
    }

    assert_accepted::<Command>(&[], &json!({ "Pay": { "cents": 5 } }));
    assert_refused::<Command>("`sum`", &json!({ "Pay": { "sum": 5 } }));
    assert_accepted::<Command>(&["sum"], &json!({ "Pay": { "sum": 5 } }));
}

/// A `Deposit` has an alias that a `Withdrawal` lacks, and their fields have the same names.
#[derive(Serialize, Deserialize)]
pub(super) struct Deposit {
    #[serde(alias = "sum")]
    cents: f64,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Withdrawal {
    #[serde(default)]
    cents: f64,
}

#[test]
fn renamed_field_is_found_among_any_number_of_variants() {
    macro_rules! postings {
        ($($name:ident)*) => {
            #[derive(Serialize, Deserialize)]
            #[serde(tag = "type")]
            enum Posting {
                $($name(Deposit),)*
                Withdrawal(Withdrawal),
            }
            const NAMES: &[&str] = &[$(stringify!($name)),*];
        };
    }
    postings!(A B C D E F G H I J K L M N O P Q R S T U V W X Y Z Aa Ab Ac Ad Ae Af Ag Ah);

    let posting = |tag: &&str| json!({ "type": tag, "sum": 5 });
    let mut list = Vec::from_iter(NAMES.iter().map(posting));
    assert_accepted::<Vec<Posting>>(&[], &json!(list));
    list.insert(20, posting(&"Withdrawal"));
    assert_refused::<Vec<Posting>>("`sum`", &json!(list));
    assert_accepted::<Vec<Posting>>(&["sum"], &json!(list));
}

#[test]
fn renamed_field_is_found_wherever_a_similar_type_has_an_alias() {
    #[derive(Serialize, Deserialize)]
    struct Ledger {
        deposits: HashMap<String, Deposit>,
        last: Withdrawal,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Posting {
        #[serde(rename = "bank/deposit")]
        Deposit(Deposit),
        #[serde(rename = "bank/withdrawal")]
        Withdrawal(Withdrawal),
    }

    let old = json!({ "sum": 5 });
    let deposits = Map::from_iter((0..50).map(|id| (format!("d{id}"), old.clone())));
    assert_accepted::<Ledger>(&[], &json!({ "deposits": deposits, "last": { "cents": 5 } }));
    assert_refused::<Ledger>("`last.sum`", &json!({ "deposits": deposits, "last": old }));

    let mut list = vec![json!({ "type": "bank/deposit", "sum": 5 }); 5];
    list.push(json!({ "type": "bank/withdrawal", "sum": 5 }));
    assert_refused::<Vec<Posting>>("`sum`", &json!(list));

    assert_refused::<(Deposit, Deposit, Deposit, Withdrawal)>("`sum`", &json!(vec![old; 4]));
}

/// Writes the same names as a `Withdrawal`, but still reads the old field.
#[derive(Serialize, Deserialize)]
pub(super) struct Legacy {
    #[serde(default, rename = "sum", skip_serializing)]
    _sum: f64,
    #[serde(default)]
    cents: f64,
}

/// Writes the same names as a `Withdrawal`, but reads no field.
#[derive(Serialize, Deserialize)]
pub(super) struct Computed {
    #[serde(skip_deserializing)]
    cents: f64,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "version")]
enum Versioned<T> {
    #[serde(rename = "1")]
    Similar(T),
    #[serde(rename = "2")]
    Withdrawal(Withdrawal),
}

#[test]
fn field_that_another_struct_only_reads_hides_no_renamed_field() {
    assert_rename_is_found_behind::<Legacy>();
}

#[test]
fn field_that_another_struct_only_writes_hides_no_renamed_field() {
    assert_rename_is_found_behind::<Computed>();
}

fn assert_rename_is_found_behind<T: Serialize + DeserializeOwned + Send + 'static>() {
    let old = json!({ "sum": 5 });
    for count in [3, 300] {
        let pair = |last: &Value| json!([vec![&old; count], last]);
        let check = |last| check::<(Vec<T>, Withdrawal)>(Usage::Stored, &[], &pair(last));
        assert!(check(&old).unwrap_err().contains("`cents`"));
        assert_eq!(check(&json!({ "cents": 5 })), Ok(()));

        let mut list = vec![json!({ "version": "1", "sum": 5 }); count];
        list.push(json!({ "version": "2", "sum": 5 }));
        assert_refused::<Vec<Versioned<T>>>("`sum`", &json!(list));
    }
}

#[test]
fn field_that_another_struct_only_reads_hides_no_unknown_or_moved_field() {
    #[derive(Serialize, Deserialize)]
    struct Total {
        sum: Option<f64>,
    }

    let both = json!({ "sum": 5, "cents": 0.5 });
    let error =
        check::<(Vec<Legacy>, Withdrawal)>(Usage::State, &[], &json!([vec![&both; 3], both]));
    assert!(error.unwrap_err().contains("`sum`"));

    let moved = json!([vec![&both; 3], both, {}]);
    assert!(check::<(Vec<Legacy>, Withdrawal, Total)>(Usage::Stored, &[], &moved).is_err());
}

#[test]
fn field_that_another_struct_only_writes_hides_no_missing_field_of_a_snapshot() {
    let check = |last: Value| {
        check::<(Vec<Computed>, Withdrawal)>(Usage::Snapshot, &[], &json!([[{}, {}, {}], last]))
    };
    assert!(check(json!({})).is_err());
    assert_eq!(check(json!({ "cents": 0.5 })), Ok(()));
}

#[test]
fn field_that_another_variant_only_writes_hides_no_rename_in_its_content() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Line {
        Total {
            #[serde(skip_deserializing)]
            amount: Withdrawal,
        },
        Payment {
            amount: Withdrawal,
        },
    }

    let line = |tag, name: &str| json!({ "type": tag, "amount": { name: 5 } });
    let lines = |name| json!([line("Total", "sum"), line("Payment", name)]);
    assert_accepted::<Vec<Line>>(&[], &lines("cents"));
    assert_refused::<Vec<Line>>("`amount.sum`", &lines("sum"));
}

/// The same bytes could come from a build in which `note` had the name `coupon`.
#[test]
fn peer_may_add_a_field_while_it_omits_an_empty_one() {
    #[derive(Serialize, Deserialize)]
    struct Order {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    }

    let order = json!({ "coupon": "spring" });
    assert_eq!(check::<Order>(Usage::Stored, &[], &order), Ok(()));
    assert!(check::<Order>(Usage::State, &[], &order).is_err());
}

#[test]
fn renamed_field_is_found_behind_empty_fields_of_the_same_name() {
    #[derive(Serialize, Deserialize)]
    struct Sparse {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
        labels: Option<Vec<u8>>,
    }
    #[derive(Serialize, Deserialize)]
    struct Renamed {
        labels: Option<Vec<u8>>,
    }

    let empty = json!({ "tags": [] });
    let records = json!([[empty, empty, empty], { "tags": [1] }]);
    assert_refused::<(Vec<Sparse>, Renamed)>("`tags`", &records);
}

#[test]
fn moved_field_is_found_in_any_record() {
    #[derive(Serialize, Deserialize)]
    struct Order {
        deposits: Vec<Deposit>,
        refund: Option<Withdrawal>,
    }

    let check = |count, refund: Value, ignored| {
        let deposits = vec![json!({ "sum": 0.5 }); count];
        let order = json!({ "cents": 7, "deposits": deposits, "refund": refund });
        check::<Order>(Usage::Stored, ignored, &order)
    };
    assert_eq!(check(5, Value::Null, &[]), Ok(()));
    for count in [1, 100] {
        let error = check(count, json!({}), &[]).unwrap_err();
        assert!(error.contains(r#"ignore("cents")"#), "{error}");
        assert_eq!(check(count, json!({}), &["cents"]), Ok(()));
    }
}

#[test]
fn renamed_field_is_found_under_aliases_in_any_order() {
    #[derive(Serialize, Deserialize)]
    struct Total {
        sum: f64,
    }
    #[derive(Serialize, Deserialize)]
    struct Statement {
        #[serde(default)]
        notes: Vec<String>,
        #[serde(alias = "b")]
        totals: Vec<Total>,
        #[serde(alias = "a")]
        withdrawals: Vec<Withdrawal>,
    }
    #[derive(Serialize, Deserialize)]
    struct Year {
        #[serde(alias = "y")]
        total: Total,
        #[serde(alias = "x")]
        statement: Statement,
    }

    for (sum, count) in [(json!(0.5), 1), (json!(5), 1), (json!(5), 2_000)] {
        let list = |name: &str| vec![json!({ name: sum }); count];
        let statement = |name| json!({ "a": list(name), "b": list("sum") });
        let year = |name| json!({ "x": statement(name), "y": { "sum": sum } });
        assert_accepted::<Year>(&[], &year("cents"));
        assert_refused::<Statement>("`a.sum`", &statement("sum"));
        assert_refused::<Year>("`x.a.sum`", &year("sum"));
        assert_accepted::<Year>(&["x.a.sum"], &year("sum"));
    }
}

#[test]
fn renamed_field_is_found_in_a_collection_that_changes_its_order() {
    #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    enum Posting {
        Deposit { sum: u8 },
        Withdrawal { cents: Option<u8> },
    }

    let deposit = json!({ "Deposit": { "sum": 1 } });
    let withdrawal = |name: &str| json!({ "Withdrawal": { name: 5 } });
    assert_accepted::<BTreeSet<Posting>>(&[], &json!([withdrawal("cents"), deposit]));
    assert_refused::<BTreeSet<Posting>>("sum`", &json!([withdrawal("sum"), deposit]));

    let json = format!(r#"{{ "\u00fc": {}, "\u00e4": {deposit} }}"#, withdrawal("sum"));
    for usage in [Usage::Stored, Usage::State] {
        let result = check_bytes::<BTreeMap<String, Posting>, Json>(usage, &[], json.as_bytes());
        assert!(result.unwrap_err().contains("sum`"));
    }
}

#[test]
fn renamed_field_is_found_in_a_set_whose_elements_start_alike() {
    #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Grant {
        user: String,
        role: Option<Role>,
    }
    #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Role {
        Admin { until: u8 },
        Guest { expiry: Option<u8> },
    }

    let grant = |role: &Value| json!({ "user": "ada", "role": role });
    for other in [json!({ "type": "Admin", "until": 1 }), Value::Null] {
        let guest = |name: &str| json!({ "type": "Guest", name: 5 });
        let grants = |name| json!([grant(&guest(name)), grant(&other)]);
        assert_accepted::<BTreeSet<Grant>>(&[], &grants("expiry"));
        assert_refused::<BTreeSet<Grant>>("`role.until`", &grants("until"));
        let pairs = json!([[1, guest("until")], [1, other]]);
        assert_refused::<BTreeSet<(u8, Option<Role>)>>("`until`", &pairs);
    }
}

#[test]
fn tagged_value_that_cannot_be_written_again_is_refused_if_it_has_an_unknown_field() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Command {
        #[serde(skip_serializing)]
        Pay(#[expect(dead_code, reason = "the variant is only decoded")] Payment),
    }
    #[derive(Serialize, Deserialize)]
    struct Payment {
        #[serde(flatten)]
        amount: Withdrawal,
        details: Option<Value>,
        #[serde(default)]
        parts: HashMap<String, Withdrawal>,
    }

    let pay = |fields| merge(json!({ "type": "Pay" }), fields);
    let parts = Map::from_iter((0..1_000).map(|id| (format!("p{id}"), json!({ "cents": id }))));
    let details = json!({ "any": [{ "thing": 1 }] });
    let known = pay(json!({ "cents": 5, "details": details, "parts": parts, "new": null }));
    assert_accepted::<Command>(&[], &known);
    assert_refused::<Command>("`sum`", &pay(json!({ "sum": 5 })));
    assert_accepted::<Command>(&["sum"], &pay(json!({ "sum": 5 })));
    let nested = pay(json!({ "parts": { "secret": { "sum": 5 } } }));
    assert_refused::<Command>("`parts.sum`", &nested);
    assert_accepted::<Command>(&["parts.sum"], &nested);
}

#[test]
fn deep_unknown_field_is_refused_without_recursion() {
    let json =
        format!(r#"{{"id":1,"old":"","extra":{}{}}}"#, "[".repeat(99_999), "]".repeat(99_999));
    assert!(check_bytes::<Leaf, Json>(Usage::State, &[], json.as_bytes()).is_err());
}

#[test]
fn foreign_spellings_are_understood() {
    let json = br#" { "type" : "Extra" , "\u0065xtra" : 1 , "new" : [ ] } "#;
    assert!(check_bytes::<Tagged, Json>(Usage::State, &[], json).unwrap_err().contains("`new`"));
    assert_eq!(check_bytes::<Tagged, Json>(Usage::State, &["new"], json), Ok(()));
    let indefinite = b"\xbf\x64type\x65Extra\x63new\x9f\x7f\x61a\xff\x80\xff\x65extra\x01\xff";
    assert!(check_bytes::<Tagged, Cbor>(Usage::State, &[], indefinite).is_err());
    assert_eq!(check_bytes::<Tagged, Cbor>(Usage::State, &["new"], indefinite), Ok(()));
}

#[track_caller]
pub(super) fn assert_accepted<T: Serialize + DeserializeOwned + Send + 'static>(
    ignored: &'static [&'static str],
    document: &Value,
) {
    for usage in [Usage::Stored, Usage::State] {
        assert_eq!(check::<T>(usage, ignored, document), Ok(()), "{usage:?}");
    }
}

#[track_caller]
pub(super) fn assert_refused<T: Serialize + DeserializeOwned + Send + 'static>(
    path: &str,
    document: &Value,
) {
    for usage in [Usage::Stored, Usage::State] {
        let error = check::<T>(usage, &[], document).unwrap_err();
        assert!(error.contains(path), "{usage:?}: {error}");
    }
}

/// Checks a document in all three codecs, which must agree.
pub(super) fn check<T: Serialize + DeserializeOwned + Send + 'static>(
    usage: Usage,
    ignored: &'static [&'static str],
    document: &Value,
) -> Result<(), String> {
    let json = check_bytes::<T, Json>(usage, ignored, &encode::<Json>(document));
    let cbor = check_bytes::<T, Cbor>(usage, ignored, &encode::<Cbor>(document));
    let pack = check_bytes::<T, MessagePack>(usage, ignored, &encode::<MessagePack>(document));
    assert_eq!([cbor.is_ok(), pack.is_ok()], [json.is_ok(); 2], "{cbor:?} {pack:?} {document}");
    json
}

pub(super) fn check_bytes<T: Send + 'static, C: Codec<Named<T, C>>>(
    usage: Usage,
    ignored: &'static [&'static str],
    bytes: &[u8],
) -> Result<(), String> {
    C::decode(bytes).unwrap();
    let mut own = Descriptor::of::<Named<T, C>>();
    own.evolution = Evolution::NONE.ignore(ignored);
    let local = LocalTypes { registry: &CodecRegistry::from_tables(&[]).unwrap(), own: &[own] };
    let Some(conversion) = local.plan(&own.format(), usage).unwrap() else { return Ok(()) };
    conversion.apply(bytes).map(drop).map_err(|error| error.to_string())
}

/// A `T` as a message in the codec `C`.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Named<T, C>(T, #[serde(skip)] std::marker::PhantomData<fn() -> C>);

impl<T: Send + 'static, C: Codec<Self>> RemoteMessage for Named<T, C> {
    const MANIFEST: &'static str = "fields.v1.Named";
    type Codec = C;
}

/// Encodes a document. Unlike a `Value`, a Rust `None` is null in CBOR too.
fn encode<C: Codec<Plain>>(document: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    C::encode(&Plain(document.clone()), &mut bytes).unwrap();
    bytes
}

#[derive(Deserialize)]
struct Plain(Value);

impl Serialize for Plain {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0.clone() {
            Value::Null => out.serialize_none(),
            Value::Array(list) => out.collect_seq(list.into_iter().map(Self)),
            Value::Object(map) => out.collect_map(map.into_iter().map(|(key, it)| (key, Self(it)))),
            scalar => scalar.serialize(out),
        }
    }
}

fn merge(first: Value, second: Value) -> Value {
    let entries = |value| serde_json::from_value::<Map<_, _>>(value).unwrap();
    entries(first).into_iter().chain(entries(second)).collect()
}

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
}

fn count() -> usize {
    COUNT.replace(COUNT.get() + 1)
}

fn counted<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Tagged>, D::Error> {
    count();
    Vec::deserialize(input)
}
