//! The generated pairs, and the items that their source refers to.

use std::any::Any;
use std::sync::{Arc, LazyLock};
use std::{env, fmt};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) use self::generated::{ALL, deserialize, serialize};
use crate::meaning::{Id, Meaning, Meaningful};

/// The environment variable with the number of this process's pair.
pub(crate) const VARIABLE: &str = "TELLWIRE_PAIR";

pub(crate) struct Pair {
    pub(crate) number: usize,
    pub(crate) is_edited: bool,
    summary: &'static str,
    versions: [Version; 2],
}

/// One of the two types of a pair.
pub(crate) struct Version {
    source: &'static str,
    /// Returns an entity's initial state.
    pub(crate) blank: fn() -> Value,
    pub(crate) samples: fn() -> Vec<Sample>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Side {
    Old,
    New,
}

/// A value of a generated type.
#[derive(Clone)]
pub(crate) struct Value {
    typed: Arc<dyn Any + Send + Sync>,
    pub(crate) meaning: Meaning,
}

pub(crate) struct Sample {
    pub(crate) value: Value,
    pub(crate) source: &'static str,
    pub(crate) obstacles: &'static [Obstacle],
}

/// A part of a sample that the other type of the pair, or its own type, does not simply read.
pub(crate) struct Obstacle {
    pub(crate) kind: Kind,
    pub(crate) id: Id,
    /// The names of the fields or variants, of which an error must give one.
    pub(crate) names: &'static [&'static str],
}

#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(dead_code, reason = "a selection of pairs may lack a kind")]
pub(crate) enum Kind {
    /// The type's `Serialize` and `Deserialize` disagree about the part.
    Miswritten,
    /// The reader has no place for the part, or needs a field that the writer lacks.
    Unconvertible,
    /// The names differ, and the positions might suggest a rename.
    Replaced,
    /// Only the reader has the field, which has a default.
    AddedField,
    AddedFieldInContainer,
    /// The reader lacks the field, and lists it in `ignore` if it declares `evolve`.
    IgnoredField,
    /// The reader lacks the field, to which only the fields of structs lead.
    UnknownField,
    UnknownFieldInContainer,
    /// The reader has merged the variant into another variant.
    AbsorbedVariant,
    /// The reader has merged another variant into the variant.
    AbsorbingVariant,
    /// The part follows a validated element in a tuple.
    Opaque,
    ChangedOpaque,
}

/// Returns the pair of this process.
pub(crate) fn current() -> &'static Pair {
    static CURRENT: LazyLock<&Pair> = LazyLock::new(|| {
        let number: usize = env::var(VARIABLE).unwrap().parse().unwrap();
        ALL.iter().find(|pair| pair.number == number).expect("`TELLWIRE_PAIRS` lacks the pair")
    });
    &CURRENT
}

impl Side {
    pub(crate) fn version(self) -> &'static Version {
        &current().versions[self as usize]
    }
}

impl fmt::Display for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [old, new] = &self.versions;
        write!(
            f,
            "pair {}: {}\nold:\n{}new:\n{}",
            self.number, self.summary, old.source, new.source
        )
    }
}

impl Value {
    fn new<T: Meaningful + Any + Send + Sync>(value: T) -> Self {
        Self { meaning: value.meaning(), typed: Arc::new(value) }
    }

    fn write<T: Serialize + Any, S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.typed.downcast_ref::<T>().unwrap().serialize(serializer)
    }

    fn read<'de, T, D>(deserializer: D) -> Result<Self, D::Error>
    where
        T: Deserialize<'de> + Meaningful + Any + Send + Sync,
        D: Deserializer<'de>,
    {
        Ok(Self::new(T::deserialize(deserializer)?))
    }
}

impl Sample {
    fn new<T: Meaningful + Any + Send + Sync>(
        value: T,
        source: &'static str,
        obstacles: &'static [Obstacle],
    ) -> Self {
        Self { value: Value::new(value), source, obstacles }
    }
}

/// Defines the list of the pairs, and the functions that pass a value to its type's serde code.
macro_rules! pairs {
    ($($number:literal => $pair:ident),*) => {
        pub(crate) static ALL: &[Pair] = &[$(Pair {
            number: $number,
            is_edited: $pair::IS_EDITED,
            summary: $pair::SUMMARY,
            versions: [pairs!(@version $pair old), pairs!(@version $pair new)],
        }),*];

        pub(crate) fn serialize<S: Serializer>(
            side: Side,
            value: &Value,
            to: S,
        ) -> Result<S::Ok, S::Error> {
            match (current().number, side) {
                $(($number, Side::Old) => value.write::<$pair::old::Root, S>(to),
                ($number, Side::New) => value.write::<$pair::new::Root, S>(to),)*
                _ => unreachable!(),
            }
        }

        pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
            side: Side,
            from: D,
        ) -> Result<Value, D::Error> {
            match (current().number, side) {
                $(($number, Side::Old) => Value::read::<$pair::old::Root, D>(from),
                ($number, Side::New) => Value::read::<$pair::new::Root, D>(from),)*
                _ => unreachable!(),
            }
        }
    };
    (@version $pair:ident $side:ident) => {
        Version {
            source: $pair::$side::SOURCE,
            blank: $pair::$side::blank,
            samples: $pair::$side::samples,
        }
    };
}

#[allow(clippy::all, clippy::wildcard_imports, reason = "generated code")]
#[allow(dead_code, unused, non_snake_case, unreachable_pub, reason = "generated code")]
pub(crate) mod generated {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "String")]
    pub(crate) struct Currency(String);

    impl TryFrom<String> for Currency {
        type Error = &'static str;

        fn try_from(code: String) -> Result<Self, Self::Error> {
            ["CHF", "SEK"].contains(&&*code).then_some(Self(code)).ok_or("not a currency")
        }
    }

    impl Meaningful for Currency {
        fn meaning(&self) -> Meaning {
            self.0.meaning()
        }
    }

    #[derive(Serialize, Deserialize)]
    #[serde(from = "u32")]
    pub(crate) struct Cents(u64);

    impl From<u32> for Cents {
        fn from(cents: u32) -> Self {
            Self(cents.into())
        }
    }

    impl Meaningful for Cents {
        fn meaning(&self) -> Meaning {
            self.0.meaning()
        }
    }

    fn signed<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_i64(i64::from_le_bytes(number.to_le_bytes()))
    }

    include!(concat!(env!("OUT_DIR"), "/pairs.rs"));
}
