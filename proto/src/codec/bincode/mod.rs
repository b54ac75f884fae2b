//! A custom implementation of bincode 2 in its standard configuration.
//!
//! With the `bincode` crate, a small message takes 25 % longer from actor to actor, because each
//! integer costs several calls and the result for each field reserves space for a large error.
//! `tests.rs` verifies that both implementations agree byte for byte.

pub(super) mod bulk;
mod read;
#[cfg(test)]
mod tests;
mod write;

use serde::de::{DeserializeOwned, DeserializeSeed};
use serde::{Deserialize, Serialize};

use self::read::ReadCause;
pub(super) use self::read::{ReadError, Reader};
pub(super) use self::write::{WriteError, Writer, has_omitted, take_omitted};
pub use self::write::{note_omitted, note_tuple};
use super::CodecFault;
use super::guard::{Budget, Guard};

/// The maximum size of an encoded message in bytes.
pub(super) const MAX_BYTES: usize = 64 * 1024 * 1024;

/// A reader for the consecutive values of a message, which share a single decoding budget.
pub(super) struct Values<'de> {
    guard: &'de Guard,
    reader: Reader<'de>,
}

impl Values<'_> {
    /// Decodes a message with `read`, which must consume all of `bytes`.
    #[inline]
    pub(super) fn decode<M>(
        bytes: &[u8],
        read: impl FnOnce(&mut Values<'_>) -> Result<M, ReadError>,
    ) -> Result<M, CodecFault> {
        let limit = MAX_BYTES;
        if bytes.len() > limit {
            return Err(CodecFault::TooLarge { limit });
        }
        let guard = Guard::new(Budget::for_input(bytes.len()));
        let mut values = Values { guard: &guard, reader: Reader::guarded(bytes, &guard) };
        // Return the message directly, because each intermediate step would move the value again.
        match read(&mut values) {
            Ok(message) if values.is_complete() => Ok(message),
            outcome => {
                let Reader { remaining, cause, .. } = values.reader;
                let extra = remaining.len();
                Err(Self::fault(guard, outcome.map(drop), cause, bytes.len(), extra))
            }
        }
    }

    #[inline]
    fn is_complete(&self) -> bool {
        self.reader.remaining.is_empty() && self.guard.is_within_budget()
    }

    /// Builds the error for a failed decoding. `extra` of the `input_len` bytes are unread.
    #[cold]
    fn fault(
        guard: Guard,
        outcome: Result<(), ReadError>,
        cause: Option<ReadCause>,
        input_len: usize,
        extra: usize,
    ) -> CodecFault {
        match guard.finish_by(outcome, |_| cause.map(ReadCause::message)) {
            Ok(()) => CodecFault::Trailing { extra },
            Err(fault) => fault.at_byte(input_len - extra),
        }
    }

    /// Reads the next value.
    #[inline]
    pub(super) fn read<T: DeserializeOwned>(&mut self) -> Result<T, ReadError> {
        self.guard.seed().deserialize(&mut self.reader)
    }

    /// Reads a length-prefixed list, decoding each element with `read`.
    pub(super) fn list<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, ReadError>,
    ) -> Result<Vec<T>, ReadError> {
        let mut list = Vec::new();
        for _ in 0..self.read::<u64>()? {
            self.guard.charge::<T, ReadError>()?;
            list.push(read(self)?);
        }
        Ok(list)
    }
}

impl ReadCause {
    fn message(self) -> String {
        match self {
            Self::Truncated(missing) => format!("{missing} more bytes were expected"),
            Self::NotSelfDescribing => {
                "the type requires a self-describing format, as the serde attributes `tag` and \
                 `untagged` do, and bincode is not self-describing"
                    .to_owned()
            }
        }
    }
}

/// Encodes `message` directly onto the end of `out`. Fails if the encoding exceeds `limit` bytes.
#[inline]
pub(super) fn append<M: Serialize>(
    message: &M,
    out: &mut Vec<u8>,
    limit: usize,
) -> Result<(), CodecFault> {
    let result = message.serialize(&mut Writer::new(out, limit));
    result.map_err(|error| *error.0)
}

/// Removes a number from the front of `input`.
pub(super) fn take_number(input: &mut &[u8]) -> Result<u64, CodecFault> {
    let mut reader = Reader::new(input);
    let number = u64::deserialize(&mut reader).map_err(CodecFault::decode)?;
    *input = reader.remaining;
    Ok(number)
}

// Varint prefixes. A first byte below 251 is the value itself; otherwise, the byte gives the width
// of the integer that follows.
const U16: u8 = 251;
const U32: u8 = 252;
const U64: u8 = 253;
const U128: u8 = 254;
