//! The type `stores.v1.Order`, as different builds define it.
//!
//! The tests state their values as JSON, so that one generic function serves all builds.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tellwire::codec::{Bincode, CodecEntry, RemoteMessage};

/// A stored type, which stands for the build that defines it.
pub(super) trait Build:
    RemoteMessage + Clone + Default + Sync + Serialize + DeserializeOwned
{
    fn table() -> &'static [CodecEntry];

    fn from_json(value: &Value) -> Self {
        serde_json::from_value(value.clone()).unwrap()
    }

    fn to_json(&self) -> Value {
        serde_json::to_value(self).unwrap()
    }
}

impl<S: Build> Build for Vec<S> {
    fn table() -> &'static [CodecEntry] {
        S::table()
    }
}

/// Defines a build from its codec, its options, and the members of its three types.
macro_rules! build {
    ($name:ident, $module:ident, $codec:ty, { $($options:tt)* },
        { $($order:tt)* }, { $($line:tt)* }, { $($status:tt)* }) => {
        pub(super) use $module::Order as $name;

        mod $module {
            use serde::{Deserialize, Serialize};

            use super::*;

            #[derive(Clone, Default, Serialize, Deserialize)]
            pub(crate) struct Order { $($order)* }

            #[derive(Clone, Default, Serialize, Deserialize)]
            struct Line { $($line)* }

            #[derive(Clone, Default, Serialize, Deserialize)]
            enum Status { #[default] $($status)* }

            tellwire::remote_messages! {
                table TABLE, codec = $codec;
                "stores.v1.Order" => Order { $($options)* },
            }

            impl Build for Order {
                fn table() -> &'static [tellwire::codec::CodecEntry] {
                    TABLE
                }
            }
        }
    };
}
pub(super) use build;

// As with the derive, the schema hash covers the fields of `Order`, but not the nested types.
build!(Base, base, Bincode, { schema = 1 },
    { id: u32, note: String, line: Line },
    { count: u32, #[serde(default)] discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(Reordered, reordered, Bincode, { schema = 2, evolve },
    { line: Line, note: String, id: u32 },
    { status: Status, discount: u32, count: u32 },
    { Refunded, Open, Paid });

build!(ReorderedWithoutEvolve, reordered_without_evolve, Bincode, { schema = 2 },
    { line: Line, note: String, id: u32 },
    { count: u32, discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(InsertedVariant, inserted_variant, Bincode, { schema = 1 },
    { id: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Held, Paid, Refunded });

build!(EvolvingVariant, evolving_variant, Bincode, { schema = 1, evolve },
    { id: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Held, Paid, Refunded });

build!(AddedField, added_field, Bincode, { schema = 3, evolve },
    { id: u32, #[serde(default)] points: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(AddedNestedField, added_nested_field, Bincode, { schema = 1, evolve },
    { id: u32, note: String, line: Line },
    { #[serde(default)] tax: u32, count: u32, discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(RemovedDiscount, removed_discount, Bincode, { schema = 1, ignore("line.discount") },
    { id: u32, note: String, line: Line },
    { count: u32, status: Status },
    { Open, Paid, Refunded });

build!(RemovedNote, removed_note, Bincode, { schema = 4, ignore("note") },
    { id: u32, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(Aliased, aliased, Bincode, { schema = 5, evolve },
    { #[serde(alias = "note")] remark: String, id: u32, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, #[serde(alias = "Refunded")] Returned, Paid });

build!(Renamed, renamed, Bincode, { schema = 6, evolve },
    { id: u32, #[serde(default)] remark: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(ReplacedDiscount, replaced_discount, Bincode, { schema = 1 },
    { id: u32, note: String, line: Line },
    { count: u32, #[serde(default)] tax: u32, status: Status },
    { Open, Paid, Refunded });

build!(OptionalNote, optional_note, Bincode, { schema = 7, evolve },
    { id: u32, note: Option<String>, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(Signed, signed, Bincode, { schema = 1, evolve },
    { id: u32, note: String, line: Line },
    { count: i16, discount: u32, status: Status },
    { Open, Paid, Refunded });

build!(Large, large, Bincode, { schema = 1 },
    { id: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Padded(Padding), Paid, Refunded });

/// Makes a layout larger than 2,048 bytes. Each `€` takes 9 bytes in a layout.
#[derive(Clone, Serialize, Deserialize)]
enum Padding {
    #[serde(rename = "a€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€")]
    A,
    #[serde(rename = "b€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€")]
    B,
    #[serde(rename = "c€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€")]
    C,
    #[serde(rename = "d€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€€")]
    D,
}

/// Returns an order of [`Base`], in which no field has its default.
pub(super) fn order() -> Value {
    json!({ "id": 1, "note": "gift", "line": { "count": 2, "discount": 3, "status": "Refunded" } })
}

/// Returns [`order`] with one field set, or removed if `value` is null.
pub(super) fn order_with(path: &str, value: impl Into<Value>) -> Value {
    with(order(), path, value)
}

/// Sets the field at a path such as `line.count`, or removes the field if `value` is null.
pub(super) fn with(mut order: Value, path: &str, value: impl Into<Value>) -> Value {
    let (parent, name) = match path.split_once('.') {
        Some((parent, name)) => (&mut order[parent], name),
        None => (&mut order, path),
    };
    let fields = parent.as_object_mut().unwrap();
    match value.into() {
        Value::Null => fields.remove(name),
        value => fields.insert(name.to_owned(), value),
    };
    order
}
