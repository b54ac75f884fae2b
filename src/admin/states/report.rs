//! The arguments and results of the admin queries for stored states.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Selects a page for [`Admin::states`](crate::admin::Admin::states). The default selects the first
/// 100 states of a kind, in an arbitrary but stable order.
///
/// All conditions must hold. The conditions and the reverse order need an index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StateFilter {
    /// The index by whose values the states are selected and sorted.
    pub index: Option<String>,
    /// The exact value.
    pub equals: Option<String>,
    /// The beginning of the value.
    pub prefix: Option<String>,
    /// The lowest value.
    pub from: Option<String>,
    /// The first value that is too high.
    pub before: Option<String>,
    /// Whether the order is descending.
    pub is_reversed: bool,
    /// The maximum number of states, from 1 to 1,000. A page also ends at 4 MiB of states.
    pub limit: Option<usize>,
    /// The [`next`](StateListing::next) cursor of the previous page.
    pub cursor: Option<String>,
}

/// A page of the stored states of a kind, without their contents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StateListing {
    /// The states. An entity appears once for each of its matching index values.
    pub states: Vec<ListedState>,
    /// The cursor of the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The names of the indexes that the answering host declares.
    pub indexes: Vec<String>,
}

/// An entry of a [`StateListing`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ListedState {
    /// The key of the entity.
    pub key: String,
    /// The value in the index, if the listing uses an index.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The codec and the manifest with which the state is stored.
    pub wire_name: String,
    /// The stored size in bytes.
    pub bytes: u64,
}

/// The committed state of an entity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StateReport {
    /// A hash of the stored state, or 0 if no state is stored. In JSON the version is a string,
    /// because JavaScript would round the number.
    #[serde(with = "decimal")]
    pub version: u64,
    /// The codec and the manifest with which the state is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wire_name: Option<String>,
    /// The stored size in bytes.
    pub bytes: u64,
    /// The state in the host's version of its type, or as stored if it cannot be converted. `None`
    /// if no state is stored, or if the state does not fit into a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<StateText>,
    /// The format of the bytes in `state`, if it is [`StateText::Hex`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hex_format: Option<String>,
    /// A bincode state as JSON with the names of its layout, including the fields that only another
    /// build knows. `None` if `state` is JSON and complete, or if the state has no such form.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fields: Option<String>,
    /// Whether the host reads the form of `fields` from a [`StateText::Json`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_fields: bool,
    /// The reason why the host cannot decode the state, or cannot send it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The names of the collections that the answering host declares.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub collections: Vec<String>,
}

/// Selects a page for [`Admin::rows`](crate::admin::Admin::rows). The default selects the first 100
/// rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RowFilter {
    /// Whether the order is descending.
    pub is_reversed: bool,
    /// The maximum number of rows, from 1 to 1,000. A page also ends at 256 KiB of values.
    pub limit: Option<usize>,
    /// The ID after which the page begins, such as the [`next`](RowListing::next) of another page.
    pub after: Option<String>,
}

/// A page of the rows in a collection of an entity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RowListing {
    /// The rows.
    pub rows: Vec<ListedRow>,
    /// The last ID, if more rows follow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// An entry of a [`RowListing`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedRow {
    /// The ID, in decimal if it is a number.
    pub id: String,
    /// The codec and the manifest of `value`.
    pub wire_name: String,
    /// The value in the host's version of its type, or as stored if it cannot be converted.
    pub value: StateText,
    /// A bincode value as JSON with the names of its layout, if it has that form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fields: Option<String>,
}

/// A state as text. The `Debug` output omits the content.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StateText {
    /// A JSON document, for a primitive type, a type with the JSON codec, or a `Vec`, `Option` or
    /// `Result` of such types. A new state of another bincode type has the form of
    /// [`StateReport::fields`].
    Json(String),
    /// The bytes of the type's preferred codec, as hexadecimal digits.
    Hex(String),
    /// A new state as bytes in a given format, which the host converts like a stored state. No
    /// response contains it.
    Labeled {
        /// The [`hex_format`](StateReport::hex_format) of the bytes, or `None` for the format of
        /// the host's own type.
        format: Option<String>,
        /// The bytes, as hexadecimal digits.
        digits: String,
    },
}

impl fmt::Debug for StateText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Json(_) => "Json(..)",
            Self::Hex(_) => "Hex(..)",
            Self::Labeled { .. } => "Labeled { .. }",
        })
    }
}

mod decimal {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(number: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}
