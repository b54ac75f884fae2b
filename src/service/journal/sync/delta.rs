//! Sync deltas: selects as many records as fit into a byte budget, and encodes them, with LZ4
//! compression if available.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::pdu::EncodedDelta;
use crate::codec::{Bincode, Codec, CodecEntry, CodecFault, CodecRegistry};
use crate::format;
use crate::service::journal::pdu::Bytes;
use crate::service::journal::records::Formats;
use crate::service::journal::versions::remove_hashes;
use crate::store::{Passed, Store, StoreError, begin_of};

/// Records from one or more parts, and the names of their formats. Each record refers to its format
/// by an index into `formats`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Delta {
    pub(super) formats: Vec<String>,
    pub(super) passed: Vec<Passed>,
}

/// An encoded delta for one exchange, with statistics about its records.
#[derive(Default)]
pub(super) struct Packed {
    pub(super) encoded: EncodedDelta,
    /// The number of the last included record of each part.
    pub(super) reached: HashMap<u128, u64>,
    pub(super) records: u64,
    /// The number of deleted records before and between the included records.
    pub(super) missed: u64,
    /// The number of bytes that the next record needs, if not even one record fit. Otherwise 0.
    pub(super) next: u64,
}

/// Reads and encodes as many records as fit into `room` bytes. For each part, the records start
/// after the number in `have` and end at the number in `until`. `packs` enables compression.
pub(super) fn pack(
    (store, journal): (&Store, &str),
    (have, until): (&HashMap<u128, u64>, &HashMap<u128, u64>),
    room: u64,
    packs: bool,
) -> Result<Packed, StoreError> {
    let room = usize::try_from(room).unwrap_or(usize::MAX);
    // Compression often reduces the records to a quarter of their size.
    let most = room.saturating_mul(if packs { 4 } else { 1 }).min(MOST);
    let mut delta =
        Delta { formats: Vec::new(), passed: store.tables().lacking(journal, have, until, most)? };
    delta.name_formats(store)?;
    let mut next = 0;
    loop {
        let records = delta.records();
        if records == 0 {
            return Ok(Packed { next, ..Packed::default() });
        }
        let encoded = delta.encode(packs);
        let size = encoded.bytes.0.len();
        if size <= room {
            let (reached, missed) = (delta.reached(), delta.missed());
            return Ok(Packed { encoded, reached, records, missed, next: 0 });
        }
        next = size as u64;
        // Keep slightly less than the estimated fraction that fits, so that few iterations are
        // needed.
        let fitting = records as u128 * room as u128 / size as u128 * 9 / 10;
        delta.shorten(
            u64::try_from(fitting).unwrap_or(0).min(records - 1).max(u64::from(records > 1)),
        );
    }
}

impl Delta {
    /// Replaces the store's format numbers with indices into `formats`.
    fn name_formats(&mut self, store: &Store) -> Result<(), StoreError> {
        let (mut names, mut places) = (Formats::default(), HashMap::<u16, u16>::new());
        for record in self.passed.iter_mut().flat_map(|passed| &mut passed.records) {
            let place = match places.get(&record.format) {
                Some(place) => *place,
                None => {
                    let place = u16::try_from(self.formats.len()).unwrap_or(u16::MAX);
                    self.formats.push(names.name(store, record.format)?.to_string());
                    places.insert(record.format, place);
                    place
                }
            };
            record.format = place;
        }
        Ok(())
    }

    /// Returns a format in the delta that is registered on this node for a different type than the
    /// journal's.
    pub(super) fn foreign(
        &self,
        registry: &CodecRegistry,
        is_of_type: fn(&CodecEntry) -> bool,
    ) -> Option<&str> {
        let mut formats = self.formats.iter().map(|format| format::wire_name(format));
        formats.find(|format| is_foreign(registry, is_of_type, format))
    }

    fn records(&self) -> u64 {
        self.passed.iter().map(|passed| passed.records.len() as u64).sum()
    }

    /// Truncates the delta to its first `records` records.
    fn shorten(&mut self, mut records: u64) {
        for passed in &mut self.passed {
            passed.records.truncate(usize::try_from(records).unwrap_or(usize::MAX));
            records -= passed.records.len() as u64;
        }
        self.passed.retain(|passed| !passed.records.is_empty());
    }

    /// Returns the number of the last included record of each part.
    pub(super) fn reached(&self) -> HashMap<u128, u64> {
        let last = |passed: &Passed| {
            let skipped: u64 = passed.records.iter().map(|record| record.skipped).sum();
            (passed.part, passed.before.number + skipped + passed.records.len() as u64)
        };
        self.passed.iter().map(last).collect()
    }

    /// Counts the records before and between the included records that the sender has deleted.
    pub(super) fn missed(&self) -> u64 {
        let mut missed = 0_u64;
        for Passed { part, before, records } in &self.passed {
            let mut after = before.number;
            for record in records {
                let until = after + record.skipped;
                missed = missed.saturating_add(between(*part, after, until));
                after = until + 1;
            }
        }
        missed
    }

    fn encode(&self, packs: bool) -> EncodedDelta {
        let mut bytes = Vec::new();
        if let Err(fault) = <Bincode as Codec<Self>>::encode(self, &mut bytes) {
            tracing::error!(%fault, "records that cannot be encoded");
        }
        match packs.then(|| compress(&bytes)).flatten() {
            Some(packed) if packed.len() < bytes.len() => {
                EncodedDelta { size: bytes.len() as u64, bytes: Bytes(packed) }
            }
            _ => EncodedDelta { size: 0, bytes: Bytes(bytes) },
        }
    }
}

/// Counts the records of a part after `after` and up to `until`. A part that was split from another
/// part does not start at 1.
pub(super) fn between(part: u128, after: u64, until: u64) -> u64 {
    let before = begin_of(part).saturating_sub(1);
    until.saturating_sub(if before <= until { after.max(before) } else { after })
}

/// Returns whether `format` is registered on this node for a different type than the journal's.
pub(super) fn is_foreign(
    registry: &CodecRegistry,
    is_of_type: fn(&CodecEntry) -> bool,
    format: &str,
) -> bool {
    registry.find(format).is_some_and(|it| !is_of_type(it))
}

impl EncodedDelta {
    /// Reduces the formats to their wire names, for a peer that knows no schema hashes.
    pub(super) fn remove_hashes(&mut self) -> Result<(), CodecFault> {
        let mut delta = self.open()?;
        if remove_hashes(&mut delta.formats) {
            *self = delta.encode(self.size > 0);
        }
        Ok(())
    }

    /// Decompresses, decodes and validates the delta.
    ///
    /// # Errors
    ///
    /// Returns [`CodecFault`] if the bytes are malformed or exceed the limits for a delta.
    pub(super) fn open(&self) -> Result<Delta, CodecFault> {
        if self.bytes.0.is_empty() {
            return Ok(Delta::default());
        }
        let checked = |delta: Delta| {
            let ends = delta.passed.iter().map(|passed| {
                let skipped = passed.records.iter().map(|record| record.skipped);
                let ahead = passed.records.len() as u64;
                skipped
                    .fold(passed.before.number.checked_add(ahead), |sum, it| sum?.checked_add(it))
            });
            if ends.into_iter().any(|end| end.is_none()) {
                return Err(CodecFault::decode("numbers without end"));
            }
            // Formats are limited because the store keeps every format forever.
            let is_long = |format: &String| {
                format::wire_name(format).len() > LONGEST_WIRE_NAME || format.len() > LONGEST_FORMAT
            };
            if delta.formats.len() > MOST_FORMATS || delta.formats.iter().any(is_long) {
                return Err(CodecFault::decode("too many formats, or too long ones"));
            }
            Ok(delta)
        };
        match self.size {
            0 => <Bincode as Codec<Delta>>::decode(&self.bytes.0).and_then(checked),
            size => unpack(&self.bytes.0, size)
                .and_then(|bytes| <Bincode as Codec<Delta>>::decode(&bytes))
                .and_then(checked),
        }
    }
}

#[cfg(feature = "lz4")]
fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(lz4_flex::block::compress(bytes))
}

#[cfg(not(feature = "lz4"))]
fn compress(_: &[u8]) -> Option<Vec<u8>> {
    None
}

#[cfg(feature = "lz4")]
fn unpack(bytes: &[u8], size: u64) -> Result<Vec<u8>, CodecFault> {
    // An LZ4 block cannot expand by more than this factor.
    let most = Bincode::MAX_BYTES.min(256 * bytes.len());
    let size = usize::try_from(size).ok().filter(|size| *size <= most);
    let size = size.ok_or(CodecFault::TooLarge { limit: Bincode::MAX_BYTES })?;
    lz4_flex::block::decompress(bytes, size).map_err(CodecFault::decode)
}

#[cfg(not(feature = "lz4"))]
fn unpack(_: &[u8], _: u64) -> Result<Vec<u8>, CodecFault> {
    Err(CodecFault::decode("packed for a node that cannot unpack"))
}

/// The maximum number of formats in a delta, and the maximum length of a wire name in bytes.
const MOST_FORMATS: usize = 64;
const LONGEST_WIRE_NAME: usize = 256;
/// The maximum length in bytes of a format, including its schema hashes.
const LONGEST_FORMAT: usize = 2_048;
/// The maximum uncompressed size of a delta's records in bytes. A single record may exceed the
/// limit.
pub(super) const MOST: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::part_of;

    #[test]
    fn peer_without_version_2_gets_wire_names_only() {
        use super::super::pdu::{Request, SyncAnswer, SyncPdu};
        use crate::service::journal::versions::sent_as_v1;
        for packs in [false, true] {
            let delta = |format: &str| {
                Delta { formats: vec![format.to_owned(); 9], passed: Vec::new() }.encode(packs)
            };
            let hashed = || delta("bincode:bank.v1.Account 0000000000001111");
            let plain = || delta("bincode:bank.v1.Account");
            let answer = |encoded| SyncAnswer::Exchanged { encoded, next: 0, differs: false };
            assert_eq!(sent_as_v1(&answer(hashed()), "tellwire.v1.Synced"), answer(plain()));
            let request = |encoded| SyncPdu {
                journal: String::new(),
                request: Request::Exchange { encoded, lacks: Vec::new(), room: 0, unpacks: true },
            };
            assert_eq!(sent_as_v1(&request(hashed()), "tellwire.v1.Sync"), request(plain()));
        }
    }

    #[test]
    fn a_part_that_was_split_from_another_one_lacks_nothing_before_its_first_record() {
        let (drawn, split) = (u128::MAX / 3, part_of(4, 7));
        assert_eq!([between(drawn, 0, 3), between(drawn, 2, 5)], [3, 3]);
        assert_eq!([between(split, 0, 3), between(split, 0, 5), between(split, 4, 5)], [0, 2, 1]);
    }
}
