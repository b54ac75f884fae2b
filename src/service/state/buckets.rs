//! Hash buckets: the entries of a table by their hashes, with the checksums for anti-entropy.
//!
//! Each entry has a hash, and a checksum is a sum of such hashes. Two nodes first compare the
//! checksums of their whole tables, then the checksums of [`BUCKETS`] buckets, and finally the
//! entry hashes in the buckets that differ. Comparing identical tables therefore costs a single
//! number, and finding a missed write costs a few kilobytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::pdu::{Content, Entry};
use crate::hash::{self, EMPTY};

/// The entries of all states, grouped by the highest bits of their hashes.
#[derive(Debug)]
pub(super) struct Buckets {
    entries: Vec<BTreeMap<u64, Arc<Entry>>>,
    /// The checksum of each bucket: the wrapping sum of its entry hashes.
    checksums: Vec<u64>,
    len: usize,
}

impl Buckets {
    pub(super) fn new() -> Self {
        Self { entries: vec![BTreeMap::new(); BUCKETS], checksums: vec![0; BUCKETS], len: 0 }
    }

    pub(super) fn get(&self, hash: u64) -> Option<&Arc<Entry>> {
        self.entries[bucket_of(hash)].get(&hash)
    }

    pub(super) fn insert(&mut self, hash: u64, entry: Arc<Entry>) {
        let bucket = bucket_of(hash);
        self.checksums[bucket] = self.checksums[bucket].wrapping_add(hash);
        self.len += usize::from(self.entries[bucket].insert(hash, entry).is_none());
    }

    pub(super) fn remove(&mut self, hash: u64) {
        let bucket = bucket_of(hash);
        self.checksums[bucket] = self.checksums[bucket].wrapping_sub(hash);
        self.len -= usize::from(self.entries[bucket].remove(&hash).is_some());
    }

    /// Returns the number of entries.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the checksum of each bucket.
    pub(super) fn checksums(&self) -> &[u64] {
        &self.checksums
    }

    /// Returns the entry hashes of a bucket, in ascending order.
    pub(super) fn hashes(&self, bucket: u8) -> impl Iterator<Item = u64> {
        self.entries[usize::from(bucket)].keys().copied()
    }
}

impl Entry {
    /// Hashes all fields of the entry. The final mixing step distributes the hash over all bits.
    pub(super) fn hash(&self) -> u64 {
        let (wire_name, bytes, at) = match &self.content {
            Content::Value { wire_name, bytes } => (wire_name.as_str(), bytes.as_slice(), 0),
            Content::Removed { at } => ("", &[][..], *at),
        };
        let add_text = |hash, text: &str| hash::add(hash::add(hash, text.as_bytes()), &[0]);
        let add_number = |hash, number: u64| hash::add(hash, &number.to_le_bytes());
        let hash = add_text(add_text(EMPTY, &self.state), &self.key);
        let hash = add_number(add_number(hash, self.version), at);
        let hash = hash::add(add_text(hash, wire_name), bytes);
        let hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hash ^ (hash >> 32)
    }
}

fn bucket_of(hash: u64) -> usize {
    (hash >> BUCKET_SHIFT) as usize
}

/// The number of buckets that are compared separately. This number is part of the wire protocol.
pub(super) const BUCKETS: usize = 256;
const BUCKET_SHIFT: u32 = u64::BITS - BUCKETS.ilog2();
