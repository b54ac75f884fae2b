//! Reads 32 bytes as serde does, in a loop. Serde's own reader spells out each of them, which is
//! the longest function that a program would have to compile of this library.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Visitor};

struct Array([u8; 32]);

pub(super) fn one<'de, D: Deserializer<'de>>(from: D) -> Result<[u8; 32], D::Error> {
    from.deserialize_tuple(32, Array([0; 32]))
}

pub(super) fn many<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<[u8; 32]>, D::Error> {
    let mut all = Vec::new();
    for Array(bytes) in Vec::deserialize(from)? {
        all.push(bytes);
    }
    Ok(all)
}

impl<'de> Deserialize<'de> for Array {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        one(from).map(Self)
    }
}

impl<'de> Visitor<'de> for Array {
    type Value = [u8; 32];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("32 bytes")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut bytes: A) -> Result<[u8; 32], A::Error> {
        for byte in &mut self.0 {
            let Some(next) = bytes.next_element()? else {
                return Err(A::Error::custom("fewer than 32 bytes"));
            };
            *byte = next;
        }
        Ok(self.0)
    }
}
