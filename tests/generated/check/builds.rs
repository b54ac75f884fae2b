//! The builds: registrations of the current pair's old or new type, with and without `evolve` and
//! a schema hash.

use std::marker::PhantomData;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tellwire::codec::{Bincode, CodecEntry, CodecRegistry, RemoteMessage};

use crate::hosts::{COMMANDS, Host, Typed};
use crate::pairs::generated::with_ignored;
use crate::pairs::{self, Side, Value};

pub(crate) struct Build {
    pub(crate) name: &'static str,
    pub(crate) side: Side,
    table: fn() -> &'static [CodecEntry],
    pub(crate) host: &'static dyn Host,
    evolves: bool,
}

/// A build that writes, and a build that reads.
#[derive(Clone, Copy)]
pub(crate) struct Direction {
    pub(crate) writer: &'static Build,
    pub(crate) reader: &'static Build,
}

/// A message type that serializes exactly as one of the current pair's types.
pub(crate) trait Message: RemoteMessage + Clone + Sync + From<Value> + Into<Value> {
    const SIDE: Side;
}

impl Build {
    pub(crate) fn registry(&self) -> CodecRegistry {
        CodecRegistry::from_tables(&[COMMANDS, (self.table)()]).unwrap()
    }
}

impl Direction {
    /// Returns both directions of a deploy without `evolve`, and of a deploy with `evolve`.
    pub(crate) fn all() -> Vec<Self> {
        let plain = [[&OLD, &NEW], [&OLD_UNHASHED, &NEW], [&OLD_UNHASHED, &NEW_REHASHED]];
        let evolving =
            [[&OLD_UNHASHED, &NEW_EVOLVING], [&OLD_EVOLVING, &NEW_EVOLVING], [&OLD, &NEW_BOTH]];
        let number = pairs::current().number;
        // Different hashes without `evolve` refuse nearly everything, so that deploy is rare.
        let plain =
            if number % 11 == 6 { [&OLD, &NEW_REHASHED] } else { plain[number / 4 % plain.len()] };
        let deploys = [evolving[number % evolving.len()], plain];
        let both = |[old, new]: [&'static Build; 2]| {
            [Self { writer: old, reader: new }, Self { writer: new, reader: old }]
        };
        deploys.into_iter().flat_map(both).collect()
    }

    pub(crate) fn evolves(self) -> bool {
        self.writer.evolves || self.reader.evolves
    }

    pub(crate) fn hashes_differ(self) -> bool {
        let hash = |build: &Build| (build.table)()[0].schema();
        let hashes = hash(self.writer).zip(hash(self.reader));
        hashes.is_some_and(|(written, read)| written != read)
    }
}

macro_rules! build {
    ($name:ident, $build:ident, $side:ident, evolves: $evolves:literal, { $($options:tt)* }) => {
        #[derive(Clone)]
        struct $name(Value);

        #[allow(non_local_definitions, reason = "each build needs a scope for its table")]
        static $build: Build = {
            tellwire::remote_messages! {
                table TABLE, codec = Bincode;
                "generated.v1.Value" => $name { by_position, $($options)* },
            }
            Build {
                name: stringify!($name),
                side: Side::$side,
                table: || TABLE,
                host: &Typed::<$name>(PhantomData),
                evolves: $evolves,
            }
        };

        impl Message for $name {
            const SIDE: Side = Side::$side;
        }

        impl From<Value> for $name {
            fn from(value: Value) -> Self {
                Self(value)
            }
        }

        impl From<$name> for Value {
            fn from(message: $name) -> Self {
                message.0
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                pairs::serialize(Side::$side, &self.0, serializer)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                pairs::deserialize(Side::$side, deserializer).map(Self)
            }
        }
    };
}

macro_rules! builds {
    ($($path:literal),*) => {
        build!(Old, OLD, Old, evolves: false, { schema = 1 });
        build!(OldUnhashed, OLD_UNHASHED, Old, evolves: false, {});
        build!(OldEvolving, OLD_EVOLVING, Old, evolves: true, { schema = 1, evolve });
        build!(New, NEW, New, evolves: false, { schema = 1 });
        build!(NewRehashed, NEW_REHASHED, New, evolves: false, { schema = 2 });
        build!(NewEvolving, NEW_EVOLVING, New, evolves: true, { schema = 1, ignore($($path),*) });
        build!(NewEvolvingRehashed, NEW_BOTH, New, evolves: true, {
            schema = 2, ignore($($path),*)
        });
    };
}

with_ignored!(builds);
