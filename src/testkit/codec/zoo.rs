//! Sample message types and values for the conformance tests of serde codecs.
//!
//! Each type tests a part of serde's data model. All types are composite, so that in any format
//! that marks the end of a value, neither a shorter nor a longer input is a valid message of the
//! same type.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use super::SerdeCodec;
use super::odd::NestedLists;

/// Integers of every width, at their limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Numbers {
    truth: [bool; 2],
    unsigned: (u8, u16, u32, u64, u128),
    least: (i8, i16, i32, i64, i128),
    most: (i8, i16, i32, i64, i128),
    steps: Vec<u64>,
    falls: Vec<i64>,
}

impl Numbers {
    pub(super) fn limits() -> Self {
        let boundaries = (0..64).flat_map(|bit| [(1_u64 << bit) - 1, 1 << bit]).collect();
        Self {
            truth: [false, true],
            unsigned: (u8::MAX, u16::MAX, u32::MAX, u64::MAX, u128::MAX),
            least: (i8::MIN, i16::MIN, i32::MIN, i64::MIN, i128::MIN),
            most: (i8::MAX, i16::MAX, i32::MAX, i64::MAX, i128::MAX),
            steps: boundaries,
            falls: (0..63).flat_map(|bit| [-(1_i64 << bit), -(1 << bit) - 1]).collect(),
        }
    }
}

/// Floating-point numbers, compared bit by bit.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Floats {
    singles: Vec<f32>,
    doubles: Vec<f64>,
}

impl PartialEq for Floats {
    fn eq(&self, other: &Self) -> bool {
        let singles =
            |floats: &Self| floats.singles.iter().map(|x| x.to_bits()).collect::<Vec<_>>();
        let doubles =
            |floats: &Self| floats.doubles.iter().map(|x| x.to_bits()).collect::<Vec<_>>();
        singles(self) == singles(other) && doubles(self) == doubles(other)
    }
}

impl Floats {
    pub(super) fn finite() -> Self {
        let smallest = (f32::from_bits(1), f64::from_bits(1));
        Self {
            singles: vec![0.0, -0.0, 0.1, 1e10, f32::MIN, f32::MAX, f32::MIN_POSITIVE, smallest.0],
            doubles: vec![0.0, -0.0, 0.1, 1e300, f64::MIN, f64::MAX, f64::EPSILON, smallest.1],
        }
    }

    pub(super) fn non_finite() -> Self {
        Self {
            singles: vec![f32::NAN, f32::INFINITY, f32::NEG_INFINITY],
            doubles: vec![f64::NAN, f64::INFINITY, f64::NEG_INFINITY],
        }
    }
}

/// Text and single characters of many scripts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Texts {
    texts: Vec<String>,
    chars: Vec<char>,
}

impl Texts {
    pub(super) fn many() -> Self {
        let texts = [
            "",
            "tea",
            "\0\u{1}\u{7f}\r\n\t\"\\/",
            "té ß Ω ж 茶 ชา",
            "👩‍🚀🏳️‍🌈",
            "\u{feff}\u{202e}\u{10ffff}",
        ];
        let lengths = [23, 24, 31, 32, 127, 128, 255, 256, 1000];
        let chars = vec!['\0', 'a', '"', 'é', '茶', '👩', '\u{d7ff}', '\u{e000}', char::MAX];
        let repeated = lengths.iter().map(|length| "ü".repeat(*length));
        Self { texts: texts.into_iter().map(String::from).chain(repeated).collect(), chars }
    }

    pub(super) fn none() -> Self {
        Self { texts: Vec::new(), chars: Vec::new() }
    }
}

/// Raw bytes, serialized with `serialize_bytes`.
#[derive(Debug, Clone, PartialEq)]
pub struct Blob(pub(super) Vec<u8>);

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_byte_buf(BlobVisitor)
    }
}

struct BlobVisitor;

impl<'de> Visitor<'de> for BlobVisitor {
    type Value = Blob;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Blob, E> {
        Ok(Blob(bytes.to_vec()))
    }

    // Formats without a byte string type encode the bytes as a sequence.
    fn visit_seq<A: SeqAccess<'de>>(self, mut bytes: A) -> Result<Blob, A::Error> {
        let mut blob = Vec::new();
        while let Some(byte) = bytes.next_element()? {
            blob.push(byte);
        }
        Ok(Blob(blob))
    }
}

/// Optional values.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Choices {
    absent: Option<u8>,
    number: Option<u8>,
    text: Option<String>,
    list: Option<Vec<Option<i64>>>,
    next: Option<Box<Choices>>,
    result: Vec<Result<u8, String>>,
}

impl Choices {
    pub(super) fn some() -> Self {
        Self {
            absent: None,
            number: Some(0),
            text: Some(String::new()),
            list: Some(vec![Some(-1), None, Some(i64::MAX)]),
            next: Some(Box::default()),
            result: vec![Ok(1), Err("no".to_owned())],
        }
    }
}

/// Options whose `Some` value is indistinguishable from `None` in some formats.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NestedChoices {
    unit: Option<()>,
    option: Option<Option<u8>>,
}

impl NestedChoices {
    pub(super) fn some() -> Self {
        Self { unit: Some(()), option: Some(None) }
    }
}

/// A recursive enum with every kind of variant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Shape {
    /// A unit variant.
    Unit,
    /// A newtype variant.
    Newtype(u8),
    /// A tuple variant.
    Tuple(i16, String),
    /// A struct variant.
    Struct {
        /// A string field.
        name: String,
        /// A sequence of nested shapes.
        inner: Vec<Shape>,
    },
    /// A boxed nested shape.
    Boxed(Box<Shape>),
    /// A map of nested shapes, keyed by name.
    Named(BTreeMap<String, Shape>),
    /// A newtype variant that contains the unit type.
    Empty(()),
}

/// Every kind of struct, together with a sequence of `Shape` values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Shapes {
    unit: (),
    marker: Marker,
    wrapped: Wrapped,
    pair: Pair,
    tuple: (u8, (i8, char), [u16; 3]),
    shapes: Vec<Shape>,
}

/// A unit struct.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Marker;

/// A newtype struct.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Wrapped(Vec<Marker>);

/// A tuple struct.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pair(u64, String);

impl Shapes {
    pub(super) fn nested() -> Self {
        let simple = || {
            vec![
                Shape::Unit,
                Shape::Newtype(255),
                Shape::Tuple(-2, "x".to_owned()),
                Shape::Empty(()),
            ]
        };
        let structured = Shape::Struct { name: "outer".to_owned(), inner: simple() };
        let named =
            simple().into_iter().zip(["a", "b", ""]).map(|(shape, name)| (name.to_owned(), shape));
        let boxed = Shape::Boxed(Box::new(Shape::Boxed(Box::new(structured.clone()))));
        Self {
            unit: (),
            marker: Marker,
            wrapped: Wrapped(vec![Marker, Marker]),
            pair: Pair(1 << 40, "pair".to_owned()),
            tuple: (1, (-1, 'x'), [1, 300, u16::MAX]),
            shapes: simple()
                .into_iter()
                .chain([structured, Shape::Named(named.collect()), boxed])
                .collect(),
        }
    }
}

/// Sets, and maps with string, integer or character keys.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Maps {
    texts: BTreeMap<String, u32>,
    numbers: BTreeMap<i64, String>,
    hashed: HashMap<u32, Vec<u8>>,
    chars: BTreeMap<char, ()>,
    set: BTreeSet<String>,
    nested: BTreeMap<String, BTreeMap<u8, bool>>,
}

impl Maps {
    pub(super) fn many() -> Self {
        Self {
            texts: [("", 0), ("té", u32::MAX)].map(|(key, value)| (key.to_owned(), value)).into(),
            numbers: [i64::MIN, 0, i64::MAX].map(|key| (key, key.to_string())).into(),
            hashed: (0..300).map(|key| (key, vec![7; 3])).collect(),
            chars: ['a', '茶'].map(|key| (key, ())).into(),
            set: ["", "x", "y"].map(String::from).into(),
            nested: [("in".to_owned(), BTreeMap::from([(0, false), (255, true)]))].into(),
        }
    }
}

/// A map whose keys are neither strings nor numbers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StructuredKeys {
    map: BTreeMap<(u8, String), u8>,
}

impl StructuredKeys {
    pub(super) fn one() -> Self {
        Self { map: BTreeMap::from([((1, "a".to_owned()), 2)]) }
    }
}

/// Types that can be deserialized only from a self-describing format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SelfDescribed {
    loose: Vec<Loose>,
    tagged: Vec<Tagged>,
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<u8>,
    #[serde(flatten)]
    rest: BTreeMap<String, Loose>,
}

/// An untagged enum.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Loose {
    /// An integer.
    Number(i64),
    /// A string.
    Text(String),
    /// A sequence of nested values.
    Many(Vec<Loose>),
    /// A struct variant.
    Named {
        /// An integer field.
        number: u64,
        /// A floating-point field.
        fraction: f64,
    },
}

/// An internally tagged enum.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub enum Tagged {
    /// A unit variant.
    Gift,
    /// A struct variant.
    Item {
        /// A string field.
        sku: String,
        /// An integer field.
        pieces: u16,
    },
}

impl SelfDescribed {
    pub(super) fn some() -> Self {
        let named = Loose::Named { number: u64::MAX, fraction: 0.5 };
        let text = Loose::Text("x".to_owned());
        let many = Loose::Many(vec![Loose::Number(-3), Loose::Many(Vec::new())]);
        Self {
            loose: vec![Loose::Number(i64::MIN), text.clone(), many.clone(), named],
            tagged: vec![Tagged::Gift, Tagged::Item { sku: "té".to_owned(), pieces: 2 }],
            skipped: None,
            rest: BTreeMap::from([("more".to_owned(), many), ("text".to_owned(), text)]),
        }
    }
}

/// A struct with the fields of [`Less`] and an additional field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct More {
    pub(super) kept: u8,
    pub(super) more: NestedLists,
}

/// A struct that lacks the last field of [`More`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Less {
    pub(super) kept: u8,
}
