//! Shared state table: a node's replica of all states, with the checksums used for anti-entropy.
//!
//! The table performs no I/O and reads no clock; the caller passes in the time.

use std::collections::btree_map::Entry as Slot;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::StateError;
use super::buckets::Buckets;
use super::expired::ExpiredTombstones;
use super::pdu::{COUNTER_BITS, Content, Entry, NewValue};
use crate::deterministic::{HashMap, HashSet};
use crate::node::clock::Moment;
use crate::settings::StateSettings;

/// The entries of all states on a node.
#[derive(Debug)]
pub(super) struct Table {
    states: States,
    index: Index,
    expired: ExpiredTombstones,
}

/// The entries by the name of the state, and by key.
type States = HashMap<String, BTreeMap<String, Hashed>>;

/// An entry with its hash.
#[derive(Debug)]
struct Hashed {
    entry: Arc<Entry>,
    hash: u64,
}

/// The data that a table derives from its entries, and the limits of the table.
#[derive(Debug)]
struct Index {
    by_hash: Buckets,
    /// The arrival time and hash of each tombstone, oldest first. Some of these tombstones may have
    /// been overwritten since.
    tombstones: VecDeque<(Instant, u64)>,
    /// The highest version written or seen, excluding versions far ahead of the clock.
    latest_version: u64,
    bytes: usize,
    limits: StateSettings,
}

/// The result of merging an entry from another member.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Merged {
    /// The entry was stored, and replaces any previous entry for the key.
    New,
    /// No entry was stored, because the local entry is at least as recent or the merged entry is an
    /// expiry notice.
    Known,
    /// A tombstone that has expired locally covers the entry. The contained correction should be
    /// sent to the member.
    Expired(Entry),
}

/// The hashes of the entries that the remote table lacks (`missing_remotely`) and that the local
/// table lacks (`missing_locally`).
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) missing_remotely: Vec<u64>,
    pub(super) missing_locally: Vec<u64>,
}

impl Table {
    pub(super) fn new(limits: StateSettings) -> Self {
        let by_hash = Buckets::new();
        let tombstones = VecDeque::new();
        let index = Index { by_hash, tombstones, latest_version: 0, bytes: 0, limits };
        Self { states: HashMap::default(), index, expired: ExpiredTombstones::default() }
    }

    pub(super) fn get(&self, state: &str, key: &str) -> Option<&Arc<Entry>> {
        Some(&self.states.get(state)?.get(key)?.entry)
    }

    pub(super) fn by_hash(&self, hash: u64) -> Option<&Arc<Entry>> {
        self.index.by_hash.get(hash)
    }

    /// Returns the entries of a state in key order, including tombstones.
    pub(super) fn entries(&self, state: &str) -> impl Iterator<Item = &Arc<Entry>> {
        self.states.get(state).into_iter().flat_map(BTreeMap::values).map(|hashed| &hashed.entry)
    }

    /// Returns the entries of all states whose names start with `prefix`.
    pub(super) fn entries_with_prefix(&self, prefix: &str) -> impl Iterator<Item = &Arc<Entry>> {
        let states = self.states.iter().filter(move |(name, _)| name.starts_with(prefix));
        states.flat_map(|(_, entries)| entries.values()).map(|hashed| &hashed.entry)
    }

    /// Writes an entry at the caller's `version`, or by default at a version higher than the
    /// versions that this node has seen.
    pub(super) fn write(
        &mut self,
        now: Moment,
        state: &str,
        key: &str,
        value: impl Into<NewValue>,
        version: Option<u64>,
    ) -> Result<Arc<Entry>, StateError> {
        let NewValue { content, format } = value.into();
        check_names(state, key)?;
        let existing = find(&mut self.states, state, key);
        let current_version = existing.as_ref().map_or(0, |existing| existing.entry.version);
        let current_version = current_version.max(self.expired.removed_up_to(state, key));
        // Ignore a version that was recorded while the local clock was far ahead.
        let latest = Some(self.index.latest_version)
            .filter(|latest| *latest <= version_at(now, MAX_CLOCK_LEAD));
        let clock_version = version_at(now, Duration::ZERO).max(latest.unwrap_or(0) + 1);
        let next_version = current_version.checked_add(1).map(|next| next.max(clock_version));
        let version = version.or(next_version).filter(|version| *version > current_version);
        let version = version.ok_or(StateError::Outdated { version: current_version })?;
        let content = match content {
            Content::Removed { .. } => Content::removed(version),
            value @ Content::Value { .. } => value,
        };
        let state = state.to_owned();
        let key = key.to_owned();
        let entry = Arc::new(Entry { state, key, version, content, format });
        if !existing.is_some_and(|existing| self.index.try_replace(now, existing, &entry)) {
            self.insert(now, Arc::clone(&entry))?;
        }
        Ok(entry)
    }

    /// Stores an entry from another node if the entry is newer than the local entry. All nodes
    /// break ties between equal versions in the same way.
    pub(super) fn merge(&mut self, now: Moment, entry: Arc<Entry>) -> Result<Merged, StateError> {
        check_names(&entry.state, &entry.key)?;
        let existing = find(&mut self.states, &entry.state, &entry.key);
        let current = existing.as_ref().map(|existing| &existing.entry);
        if entry.content == Content::EXPIRED {
            let is_matching_tombstone =
                |current: &&Arc<Entry>| current.is_tombstone() && current.version == entry.version;
            if let Some(tombstone) = current.filter(is_matching_tombstone).cloned() {
                self.evict(now, &tombstone);
            }
            return Ok(Merged::Known);
        }
        if current.is_some_and(|current| current.rank() >= entry.rank()) {
            return Ok(Merged::Known);
        }
        if let Some(correction) = self.expired.correction(&entry) {
            return Ok(Merged::Expired(correction));
        }
        if !existing.is_some_and(|existing| self.index.try_replace(now, existing, &entry)) {
            self.insert(now, entry)?;
        }
        Ok(Merged::New)
    }

    /// Stores an entry that has a new key, or that does not fit in the place of its predecessor.
    fn insert(&mut self, now: Moment, entry: Arc<Entry>) -> Result<(), StateError> {
        self.index.check_value(&entry)?;
        self.reserve(now, &entry)?;
        let state = self.states.entry(entry.state.clone()).or_default();
        match state.entry(entry.key.clone()) {
            Slot::Occupied(slot) => self.index.replace(now, slot.into_mut(), entry),
            Slot::Vacant(slot) => _ = slot.insert(self.index.add(now, entry)),
        }
        Ok(())
    }

    /// Evicts the oldest tombstones until `entry` fits. Returns `StateError::Full` if no tombstone
    /// is left to evict.
    fn reserve(&mut self, now: Moment, entry: &Entry) -> Result<(), StateError> {
        if self.index.check_room(entry, None).is_ok() {
            return Ok(());
        }
        loop {
            let existing = self.get(&entry.state, &entry.key).map(Arc::as_ref);
            let room = self.index.check_room(entry, existing);
            if room.is_ok() || !self.evict_oldest(now) {
                return room;
            }
        }
    }

    fn remove_entry(&mut self, entry: &Entry) {
        let Some(state) = self.states.get_mut(&entry.state) else { return };
        if let Some(removed) = state.remove(&entry.key) {
            self.index.remove(&removed);
        }
        if state.is_empty() {
            self.states.remove(&entry.state);
        }
    }

    /// Expires the tombstones that this node has known for `remember_removals`.
    ///
    /// The timestamp of a tombstone is ignored, because wall clocks may have been wrong at the time
    /// of the removal or may be wrong now.
    pub(super) fn expire_tombstones(&mut self, now: Moment) {
        let max_age = self.index.limits.remember_removals;
        let is_old =
            |received_at: Instant| now.instant.saturating_duration_since(received_at) >= max_age;
        while self.index.tombstones.front().is_some_and(|(received_at, _)| is_old(*received_at)) {
            let first = self.index.tombstones.pop_front().and_then(|(_, hash)| self.by_hash(hash));
            if let Some(tombstone) = first.cloned() {
                self.evict(now, &tombstone);
            }
        }
        self.expired.prune(now.instant);
    }

    /// Evicts the oldest tombstone. Returns `false` if the table has no tombstones.
    fn evict_oldest(&mut self, now: Moment) -> bool {
        while let Some((_, hash)) = self.index.tombstones.pop_front() {
            if let Some(tombstone) = self.by_hash(hash).cloned() {
                self.evict(now, &tombstone);
                return true;
            }
        }
        false
    }

    fn evict(&mut self, now: Moment, tombstone: &Entry) {
        self.remove_entry(tombstone);
        self.expired.record(now.instant, tombstone, version_at(now, MAX_TOMBSTONE_LEAD));
    }

    /// Returns the number of entries, including tombstones.
    pub(super) fn len(&self) -> usize {
        self.index.by_hash.len()
    }

    /// Returns the checksum of the whole table.
    pub(super) fn checksum(&self) -> u64 {
        self.bucket_checksums().iter().fold(0, |sum, checksum| sum.wrapping_add(*checksum))
    }

    /// Returns the checksum of each bucket.
    pub(super) fn bucket_checksums(&self) -> &[u64] {
        self.index.by_hash.checksums()
    }

    /// Returns the entry hashes of each bucket whose checksum differs from the remote checksum in
    /// `remote`.
    pub(super) fn differing_buckets(&self, remote: &[u64]) -> Vec<(u8, Vec<u64>)> {
        let buckets = (0..=u8::MAX).zip(self.bucket_checksums().iter().zip(remote));
        let differing = buckets.filter(|(_, (local, remote))| local != remote);
        differing.map(|(bucket, _)| (bucket, self.index.by_hash.hashes(bucket).collect())).collect()
    }

    /// Compares a bucket with another node's hashes for the same bucket, and adds the result to
    /// `difference`.
    pub(super) fn compare(&self, bucket: u8, remote: &[u64], difference: &mut Difference) {
        let known: HashSet<u64> = remote.iter().copied().collect();
        difference
            .missing_remotely
            .extend(self.index.by_hash.hashes(bucket).filter(|hash| !known.contains(hash)));
        let is_unknown = |hash: &&u64| self.by_hash(**hash).is_none();
        difference.missing_locally.extend(remote.iter().filter(is_unknown));
    }

    /// Pops hashes from the end of `hashes`, and returns their entries, up to the size of one
    /// message.
    pub(super) fn batch(&self, hashes: &mut Vec<u64>) -> Vec<Arc<Entry>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_BATCH_BYTES {
            let Some(hash) = hashes.pop() else { break };
            let Some(entry) = self.by_hash(hash) else { continue };
            bytes += entry.size();
            batch.push(Arc::clone(entry));
        }
        batch
    }
}

impl Index {
    /// Replaces `existing` with `entry`. Returns `false` instead if `entry` would exceed a limit.
    fn try_replace(&mut self, now: Moment, existing: &mut Hashed, entry: &Arc<Entry>) -> bool {
        let fits = self.check_value(entry).is_ok()
            && self.check_room(entry, Some(&existing.entry)).is_ok();
        if fits {
            self.replace(now, existing, Arc::clone(entry));
        }
        fits
    }

    fn replace(&mut self, now: Moment, existing: &mut Hashed, entry: Arc<Entry>) {
        self.remove(existing);
        *existing = self.add(now, entry);
    }

    fn add(&mut self, now: Moment, entry: Arc<Entry>) -> Hashed {
        let max_version = version_at(now, MAX_CLOCK_LEAD);
        if entry.version <= max_version
            && (entry.version > self.latest_version || self.latest_version > max_version)
        {
            self.latest_version = entry.version;
        }
        let hash = entry.hash();
        self.bytes += entry.size();
        self.by_hash.insert(hash, Arc::clone(&entry));
        if entry.is_tombstone() {
            self.tombstones.push_back((now.instant, hash));
            if self.tombstones.len() > 2 * self.by_hash.len() + PRUNE_SLACK {
                self.tombstones.retain(|(_, hash)| self.by_hash.get(*hash).is_some());
            }
        }
        Hashed { entry, hash }
    }

    fn remove(&mut self, removed: &Hashed) {
        self.by_hash.remove(removed.hash);
        self.bytes -= removed.entry.size();
    }

    fn check_value(&self, entry: &Entry) -> Result<(), StateError> {
        let size = entry.content.size();
        let limit = self.limits.max_value;
        if size > limit { Err(StateError::TooLarge { size, limit }) } else { Ok(()) }
    }

    /// Fails if the table has no room for `entry` in the place of `existing`.
    fn check_room(&self, entry: &Entry, existing: Option<&Entry>) -> Result<(), StateError> {
        let max_entries = self.limits.max_entries;
        let max_bytes = self.limits.max_bytes;
        let old_size = existing.map_or(0, Entry::size);
        if existing.is_none() && self.by_hash.len() >= max_entries {
            Err(StateError::Full { setting: "state.max_entries", limit: max_entries })
        } else if entry.size() > old_size && self.bytes - old_size + entry.size() > max_bytes {
            Err(StateError::Full { setting: "state.max_bytes", limit: max_bytes })
        } else {
            Ok(())
        }
    }
}

impl Entry {
    /// Returns the sort key that decides which of two entries for the same key wins.
    fn rank(&self) -> (u64, &Content) {
        (self.version, &self.content)
    }

    fn is_tombstone(&self) -> bool {
        matches!(self.content, Content::Removed { .. })
    }

    /// Returns the size in bytes that counts against the table's limits.
    pub(super) fn size(&self) -> usize {
        self.state.len() + self.key.len() + self.content.size()
    }
}

impl Content {
    fn size(&self) -> usize {
        match self {
            Self::Value { wire_name, bytes } => wire_name.len() + bytes.len(),
            Self::Removed { .. } => 0,
        }
    }
}

fn find<'a>(states: &'a mut States, state: &str, key: &str) -> Option<&'a mut Hashed> {
    states.get_mut(state)?.get_mut(key)
}

fn check_names(state: &str, key: &str) -> Result<(), StateError> {
    let mut names = [("state", state), ("key", key)].into_iter();
    let invalid = names.find(|(_, text)| text.is_empty() || text.len() > MAX_NAME_BYTES);
    invalid.map_or(Ok(()), |(kind, text)| Err(StateError::Name { what: kind, length: text.len() }))
}

/// Returns the lowest version for the wall clock time `now + later`.
fn version_at(now: Moment, offset: Duration) -> u64 {
    let ms = u64::try_from((now.since_1970 + offset).as_millis()).unwrap_or(u64::MAX);
    ms.min(u64::MAX >> COUNTER_BITS) << COUNTER_BITS
}

/// How far a version may be ahead of the local clock and still advance `latest_version`. The limit
/// prevents a node whose clock is wrong by years from advancing the versions of all other nodes.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(24 * 60 * 60);
/// How far the version of a tombstone may be ahead of the local clock for the tombstone to keep
/// suppressing values after expiry.
const MAX_TOMBSTONE_LEAD: Duration = Duration::from_secs(60 * 60);
/// The number of extra records tolerated in `tombstones` before the overwritten tombstones are
/// pruned.
const PRUNE_SLACK: usize = 64;
/// The size in bytes after which no further entry is added to a batch.
const MAX_BATCH_BYTES: usize = 64 * 1024;
/// The maximum length of a state name or key, in bytes.
const MAX_NAME_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    const HOUR: u64 = 60 * 60 * 1_000;
    const DAY: u64 = 24 * HOUR;

    fn value(text: &str) -> Content {
        Content::Value { wire_name: "a:b".to_owned(), bytes: text.as_bytes().to_vec() }
    }

    /// Returns the moment `ms` milliseconds after the Unix epoch, with the monotonic clock advanced
    /// by the same amount.
    fn at(ms: u64) -> Moment {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        let since_1970 = Duration::from_millis(ms);
        Moment { instant: *START + since_1970, since_1970 }
    }

    fn table() -> Table {
        Table::new(StateSettings::default())
    }

    fn write(table: &mut Table, now: u64, key: &str, content: Content) -> Arc<Entry> {
        table.write(at(now), "s", key, content, None).unwrap()
    }

    /// Merges an entry into `to`, and merges any correction back into `from`. Returns whether the
    /// entry was new to `to`.
    fn transfer(entry: Arc<Entry>, from: &mut Table, to: &mut Table) -> bool {
        let merged = to.merge(at(0), entry).unwrap();
        if let Merged::Expired(correction) = &merged {
            from.merge(at(0), Arc::new(correction.clone())).unwrap();
        }
        merged == Merged::New
    }

    /// Reconciles two tables as two nodes would. Returns the number of entries transferred.
    fn reconcile(one: &mut Table, other: &mut Table) -> usize {
        let mut moved = 0;
        let mut rounds = 0;
        while one.checksum() != other.checksum() {
            for (bucket, hashes) in one.differing_buckets(other.bucket_checksums()) {
                let mut difference = Difference::default();
                other.compare(bucket, &hashes, &mut difference);
                for entry in other.batch(&mut difference.missing_remotely) {
                    moved += usize::from(transfer(entry, other, one));
                }
                for entry in one.batch(&mut difference.missing_locally) {
                    moved += usize::from(transfer(entry, one, other));
                }
            }
            rounds += 1;
            assert!(rounds <= 3, "tables did not converge");
        }
        moved
    }

    #[test]
    fn tables_converge_in_any_order_and_transfer_only_differences() {
        let mut one = table();
        let mut other = table();
        let mut rng = fastrand::Rng::with_seed(7);
        for number in 0..5_000_u64 {
            let to = if rng.bool() { &mut one } else { &mut other };
            let key = format!("k{}", rng.u32(..1_000));
            let content = if rng.u8(..4) == 0 { Content::TOMBSTONE } else { value(&key) };
            write(to, number, &key, content);
        }
        assert!(reconcile(&mut one, &mut other) > 0);
        assert_eq!(reconcile(&mut one, &mut other), 0);
        let written = write(&mut one, 9_000, "k5", value("last"));
        assert_eq!(reconcile(&mut one, &mut other), 1);
        assert_eq!(other.get("s", "k5"), Some(&written));
        assert!(one.entries("s").eq(other.entries("s")));
    }

    #[test]
    fn entry_hashes_are_stable() {
        let entry = |content| {
            let state = "s".to_owned();
            let key = "k".to_owned();
            Entry { state, key, version: 7, content, format: None }.hash()
        };
        let hashes = [entry(value("v")), entry(Content::Removed { at: 9 })];
        assert_eq!(hashes, [0xea92_d81c_fa45_4bfe, 0xaf1b_8349_bd70_d751]);
    }

    #[test]
    fn write_version_exceeds_all_seen_versions() {
        let mut one = table();
        let mut other = table();
        // The clock of `one` is an hour ahead, and the second entry has a version in the far
        // future.
        let ahead = write(&mut one, 3_600_000, "a", value("ahead"));
        let far = one.write(at(0), "s", "b", value("far"), Some(u64::MAX - 5)).unwrap();
        assert!(transfer(ahead, &mut one, &mut other) && transfer(far, &mut one, &mut other));
        let overwrites =
            [write(&mut other, 7, "a", value("b")), write(&mut other, 7, "b", value("c"))];
        assert!(overwrites.into_iter().all(|entry| transfer(entry, &mut other, &mut one)));
        let normal = write(&mut other, 7, "c", value("d"));
        assert!(
            normal.version < u64::MAX / 2,
            "a far-future version must not advance the version clock"
        );
        for _ in 0..4 {
            write(&mut other, 7, "b", value("c"));
        }
        let last = other.write(at(7), "s", "b", value("c"), None);
        assert_eq!(last, Err(StateError::Outdated { version: u64::MAX }));
    }

    #[test]
    fn equal_versions_converge_and_explicit_versions_must_increase() {
        let mut one = table();
        let mut other = table();
        let write_at = |table: &mut Table, version, text| {
            table.write(at(0), "s", "k", value(text), Some(version)).map(|entry| entry.version)
        };
        assert_eq!(write_at(&mut one, 0, "a"), Err(StateError::Outdated { version: 0 }));
        assert_eq!(one.len(), 0);
        assert_eq!((write_at(&mut one, 5, "a"), write_at(&mut other, 5, "b")), (Ok(5), Ok(5)));
        assert_eq!(write_at(&mut one, 5, "c"), Err(StateError::Outdated { version: 5 }));
        assert_eq!(reconcile(&mut one, &mut other), 1);
        assert_eq!(one.get("s", "k"), other.get("s", "k"));
    }

    #[test]
    fn removed_key_stays_removed_until_expired_tombstone_is_pruned() {
        let mut one = table();
        let mut other = table();
        let mut disconnected = table();
        let entry = write(&mut one, 0, "k", value("v"));
        for table in [&mut other, &mut disconnected] {
            transfer(Arc::clone(&entry), &mut one, table);
        }
        let tombstone = write(&mut one, 1, "k", Content::TOMBSTONE);
        reconcile(&mut one, &mut other);
        one.expire_tombstones(at(DAY));
        assert_eq!(
            one.get("s", "k"),
            Some(&tombstone),
            "the tombstone must be kept for a full day"
        );
        one.expire_tombstones(at(DAY + 1));
        assert!(
            one.len() == 0 && one.checksum() == 0 && one.index.bytes == 0 && one.states.is_empty()
        );
        // The first table to expire the tombstone makes the other tables drop the tombstone and the
        // stale value.
        reconcile(&mut other, &mut one);
        reconcile(&mut disconnected, &mut one);
        assert!(other.len() == 0 && disconnected.len() == 0);
        // Once the expired tombstone is forgotten too, a disconnected member can bring the value
        // back.
        one.expire_tombstones(at(DAY + HOUR));
        assert!(transfer(entry, &mut disconnected, &mut one));
    }

    #[test]
    fn far_future_tombstone_expires_without_removing_later_writes() {
        let mut one = table();
        let mut other = table();
        let mut new = table();
        write(&mut one, 0, "k", value("v"));
        let tombstone = write(&mut one, 3_650 * DAY, "k", Content::TOMBSTONE);
        let normal = write(&mut one, 5, "l", value("v"));
        assert!(normal.version < tombstone.version / 2, "versions must follow the corrected clock");
        reconcile(&mut one, &mut other);
        // This table recorded the tombstone while its clock was ahead.
        one.expire_tombstones(Moment { since_1970: Duration::from_millis(DAY), ..at(3_651 * DAY) });
        assert_eq!(one.get("s", "k"), None);
        let written = write(&mut new, DAY + 1, "k", value("w"));
        assert!(
            transfer(Arc::clone(&written), &mut new, &mut one),
            "a write from a member that never saw the tombstone must be accepted"
        );
        reconcile(&mut one, &mut other);
        assert_eq!((one.get("s", "k"), other.get("s", "k")), (Some(&written), Some(&written)));
    }

    #[test]
    fn full_table_evicts_tombstones_before_rejecting_writes() {
        let mut limits = StateSettings::default();
        (limits.max_entries, limits.max_value) = (2, 100);
        let mut table = Table::new(limits);
        for (now, key) in (1..).zip(["a", "b", "c"]) {
            write(&mut table, now, key, value("v"));
            write(&mut table, now, key, Content::TOMBSTONE);
        }
        write(&mut table, 9, "d", value("v"));
        write(&mut table, 9, "e", value("v"));
        let mut put = |key, text: &str| table.write(at(9), "s", key, value(text), None).map(drop);
        let full = StateError::Full { setting: "state.max_entries", limit: 2 };
        assert_eq!(put("f", "v"), Err(full));
        assert_eq!(put("e", "another"), Ok(()));
        assert_eq!(put("e", &"x".repeat(98)), Err(StateError::TooLarge { size: 101, limit: 100 }));
        assert_eq!(put("", "v"), Err(StateError::Name { what: "key", length: 0 }));
        let mut limits = StateSettings::default();
        limits.max_bytes = 20;
        let mut table = Table::new(limits);
        let mut put = |key, text: &str| table.write(at(9), "s", key, value(text), None).map(drop);
        assert_eq!(put("a", "0123456789"), Ok(()));
        let full = StateError::Full { setting: "state.max_bytes", limit: 20 };
        assert_eq!(put("b", "0123456789"), Err(full));
        assert_eq!(put("a", "1"), Ok(()));
        assert_eq!(put("b", "1"), Ok(()));
    }
}
