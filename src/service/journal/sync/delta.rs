//! Sync deltas: selects as many records as fit into a byte budget, and encodes them, with LZ4
//! compression if available.

use serde::{Deserialize, Serialize};

use super::pdu::EncodedDelta;
use crate::codec::format::{MAX_LAYOUT_BYTES, remove_layout_texts};
use crate::codec::{Bincode, Codec, CodecEntry, CodecFault, CodecRegistry};
use crate::deterministic::HashMap;
use crate::format;
use crate::service::journal::pdu::Bytes;
use crate::service::journal::records::Formats;
use crate::store::{PartDelta, Store, StoreError, fork_start};

/// Records from one or more parts, and the names of their formats. Each record refers to its format
/// by an index into `formats`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Delta {
    pub(super) formats: Vec<String>,
    pub(super) passed: Vec<PartDelta>,
}

/// An encoded delta for one exchange, with statistics about its records.
#[derive(Default)]
pub(super) struct PackedDelta {
    pub(super) encoded: EncodedDelta,
    /// The number of the last included record of each part.
    pub(super) last_numbers: HashMap<u128, u64>,
    pub(super) records: u64,
    /// The number of deleted records before and between the included records.
    pub(super) missed: u64,
    /// The number of bytes that the next record needs, if not even one record fit. Otherwise 0.
    pub(super) next_size: u64,
}

/// Reads and encodes as many records as fit into `budget` bytes. For each part, the records start
/// after the number in `have` and end at the number in `until`.
pub(super) fn pack(
    store: &Store,
    journal: &str,
    have: &HashMap<u128, u64>,
    until: &HashMap<u128, u64>,
    budget: u64,
    use_compression: bool,
) -> Result<PackedDelta, StoreError> {
    let budget = usize::try_from(budget).unwrap_or(usize::MAX);
    // Compression often reduces the records to a quarter of their size.
    let max_raw_bytes =
        budget.saturating_mul(if use_compression { 4 } else { 1 }).min(MAX_DELTA_BYTES);
    let mut delta = Delta {
        formats: Vec::new(),
        passed: store.backend().deltas(journal, have, until, max_raw_bytes)?,
    };
    delta.index_formats(store)?;
    let mut next_size = 0;
    loop {
        let records = delta.records();
        if records == 0 {
            return Ok(PackedDelta { next_size, ..PackedDelta::default() });
        }
        let encoded = delta.encode(use_compression);
        let size = encoded.bytes.0.len();
        if size <= budget {
            let last_numbers = delta.last_numbers();
            let missed = delta.missed();
            return Ok(PackedDelta { encoded, last_numbers, records, missed, next_size: 0 });
        }
        next_size = size as u64;
        // Keep slightly less than the estimated fraction that fits, so that few iterations are
        // needed.
        let fitting = records as u128 * budget as u128 / size as u128 * 9 / 10;
        delta.truncate(
            u64::try_from(fitting).unwrap_or(0).min(records - 1).max(u64::from(records > 1)),
        );
    }
}

impl Delta {
    /// Replaces the store's format numbers with indices into `formats`.
    fn index_formats(&mut self, store: &Store) -> Result<(), StoreError> {
        let mut names = Formats::default();
        let mut indices = HashMap::<u16, u16>::default();
        for record in self.passed.iter_mut().flat_map(|part_delta| &mut part_delta.records) {
            let index = match indices.get(&record.format) {
                Some(index) => *index,
                None => {
                    let index = u16::try_from(self.formats.len()).unwrap_or(u16::MAX);
                    self.formats.push(names.name(store, record.format)?.to_string());
                    indices.insert(record.format, index);
                    index
                }
            };
            record.format = index;
        }
        Ok(())
    }

    /// Returns a format in the delta that is registered on this node for a different type than the
    /// journal's.
    pub(super) fn find_foreign_format(
        &self,
        registry: &CodecRegistry,
        matches_type: fn(&CodecEntry) -> bool,
    ) -> Option<&str> {
        let mut formats = self.formats.iter().map(|format| format::wire_name(format));
        formats.find(|format| is_foreign_format(registry, matches_type, format))
    }

    fn records(&self) -> u64 {
        self.passed.iter().map(|part_delta| part_delta.records.len() as u64).sum()
    }

    /// Truncates the delta to its first `records` records.
    fn truncate(&mut self, mut records: u64) {
        for part_delta in &mut self.passed {
            part_delta.records.truncate(usize::try_from(records).unwrap_or(usize::MAX));
            records -= part_delta.records.len() as u64;
        }
        self.passed.retain(|part_delta| !part_delta.records.is_empty());
    }

    /// Returns the number of the last included record of each part.
    pub(super) fn last_numbers(&self) -> HashMap<u128, u64> {
        let last = |part_delta: &PartDelta| {
            let skipped: u64 = part_delta.records.iter().map(|record| record.skipped).sum();
            (part_delta.part, part_delta.before.number + skipped + part_delta.records.len() as u64)
        };
        self.passed.iter().map(last).collect()
    }

    /// Counts the records before and between the included records that the sender has deleted.
    pub(super) fn missed(&self) -> u64 {
        let mut missed = 0_u64;
        for PartDelta { part, before, records } in &self.passed {
            let mut after = before.number;
            for record in records {
                let until = after + record.skipped;
                missed = missed.saturating_add(count_between(*part, after, until));
                after = until + 1;
            }
        }
        missed
    }

    fn encode(&self, use_compression: bool) -> EncodedDelta {
        let mut bytes = Vec::new();
        if let Err(fault) = <Bincode as Codec<Self>>::encode(self, &mut bytes) {
            tracing::error!(%fault, "failed to encode records for a sync");
        }
        match use_compression.then(|| compress(&bytes)).flatten() {
            Some(compressed) if compressed.len() < bytes.len() => {
                EncodedDelta { size: bytes.len() as u64, bytes: Bytes(compressed) }
            }
            _ => EncodedDelta { size: 0, bytes: Bytes(bytes) },
        }
    }
}

/// Counts the records of a part after `after` and up to `until`. A part that was split from another
/// part does not start at 1.
pub(super) fn count_between(part: u128, after: u64, until: u64) -> u64 {
    let before = fork_start(part).saturating_sub(1);
    until.saturating_sub(if before <= until { after.max(before) } else { after })
}

/// Returns whether `format` is registered on this node for a different type than the journal's.
pub(super) fn is_foreign_format(
    registry: &CodecRegistry,
    matches_type: fn(&CodecEntry) -> bool,
    format: &str,
) -> bool {
    registry.find(format).is_some_and(|entry| !matches_type(entry))
}

impl EncodedDelta {
    /// Decompresses, decodes and validates the delta.
    ///
    /// # Errors
    ///
    /// Returns [`CodecFault`] if the bytes are malformed or exceed the limits for a delta.
    pub(super) fn decode(&self) -> Result<Delta, CodecFault> {
        if self.bytes.0.is_empty() {
            return Ok(Delta::default());
        }
        let validate = |delta: Delta| {
            let ends = delta.passed.iter().map(|part_delta| {
                let skipped = part_delta.records.iter().map(|record| record.skipped);
                let count = part_delta.records.len() as u64;
                skipped.fold(part_delta.before.number.checked_add(count), |sum, skipped| {
                    sum?.checked_add(skipped)
                })
            });
            if ends.into_iter().any(|end| end.is_none()) {
                return Err(CodecFault::decode("record numbers overflow"));
            }
            // Formats are limited because the store keeps every format forever.
            let is_too_long = |format: &String| {
                format::wire_name(format).len() > MAX_WIRE_NAME_BYTES
                    || remove_layout_texts(format, |_, text| text.len() <= MAX_LAYOUT_BYTES).len()
                        > MAX_FORMAT_BYTES
                    || format.len() > MAX_LAYOUTS * MAX_LAYOUT_BYTES
            };
            if delta.formats.len() > MAX_FORMATS || delta.formats.iter().any(is_too_long) {
                return Err(CodecFault::decode("too many formats, or a format is too long"));
            }
            Ok(delta)
        };
        match self.size {
            0 => <Bincode as Codec<Delta>>::decode(&self.bytes.0).and_then(validate),
            size => decompress(&self.bytes.0, size)
                .and_then(|bytes| <Bincode as Codec<Delta>>::decode(&bytes))
                .and_then(validate),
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
fn decompress(bytes: &[u8], size: u64) -> Result<Vec<u8>, CodecFault> {
    // An LZ4 block cannot expand by more than this factor.
    let limit = Bincode::MAX_BYTES.min(256 * bytes.len());
    let size = usize::try_from(size).ok().filter(|size| *size <= limit);
    let size = size.ok_or(CodecFault::TooLarge { limit: Bincode::MAX_BYTES })?;
    lz4_flex::block::decompress(bytes, size).map_err(CodecFault::decode)
}

#[cfg(not(feature = "lz4"))]
fn decompress(_: &[u8], _: u64) -> Result<Vec<u8>, CodecFault> {
    Err(CodecFault::decode(format!(
        "the records {}, but this node was built without the `lz4` feature",
        crate::phrase::RECORDS_ARE_COMPRESSED
    )))
}

/// The maximum number of formats in a delta, and the maximum length of a wire name in bytes.
const MAX_FORMATS: usize = 64;
const MAX_WIRE_NAME_BYTES: usize = 256;
/// The maximum length in bytes of a format, without the texts of its layouts.
const MAX_FORMAT_BYTES: usize = 2_048;
/// The maximum number of the largest layouts in a format.
const MAX_LAYOUTS: usize = 4;
/// The maximum uncompressed size of a delta's records in bytes. A single record may exceed the
/// limit.
pub(super) const MAX_DELTA_BYTES: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::fork_part_id;

    #[test]
    fn split_part_has_no_missing_records_before_its_first() {
        let random = u128::MAX / 3;
        let split = fork_part_id(4, 7);
        assert_eq!([count_between(random, 0, 3), count_between(random, 2, 5)], [3, 3]);
        assert_eq!(
            [count_between(split, 0, 3), count_between(split, 0, 5), count_between(split, 4, 5)],
            [0, 2, 1]
        );
    }
}
