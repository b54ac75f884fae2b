//! In-memory metadata cache, which answers queries without blocking on the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{ReadTransaction, ReadableTable};

use super::offsets::exact::EXACT;
use super::offsets::gaps::GAPS;
use super::offsets::parked::open_optional;
use super::schema::hashes::{read_format, read_layouts};
use super::schema::{
    ABOUT, CHANGES_KEY, CONFIRMED, DbError, FORMATS, HANDLED, JOURNALS, RECORDS, RecordHeader,
    RedbBackend, journal_number,
};
use crate::deterministic::HashMap;
use crate::store::backend::{DELETED_FORMAT, JournalCache, JournalInfo};
use crate::store::layouts::Layouts;
use crate::store::{Position, RecordStamp, WriteOp, snapshot_follower};

/// The cached metadata: loaded when the file is opened, and updated after each commit.
#[derive(Debug, Default)]
pub(super) struct MetadataCache(RwLock<Metadata>);

#[derive(Debug, Default)]
pub(super) struct Metadata {
    pub(super) journals: HashMap<Arc<str>, JournalInfo>,
    pub(super) formats: HashMap<u16, Arc<str>>,
    /// The positions of local actors in the journals that they follow.
    pub(super) positions: HashMap<Arc<str>, Position>,
    /// Whether each position is exact, where known. See the module `exact`.
    pub(super) exact: HashMap<Arc<str>, bool>,
    /// The current value of the [change counter](CHANGES_KEY).
    pub(super) changes: u64,
}

impl MetadataCache {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Metadata> {
        self.0.read()
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Metadata> {
        self.0.write()
    }
}

impl JournalCache for RedbBackend {
    fn journal(&self, name: &str) -> Option<MappedRwLockReadGuard<'_, JournalInfo>> {
        RwLockReadGuard::try_map(self.cache.read(), |metadata| metadata.journals.get(name)).ok()
    }
}

impl RedbBackend {
    /// Updates the cache with committed operations. `last` returns a
    /// journal's last record.
    pub(super) fn update_cache(&self, ops: &[WriteOp], last: impl Fn(&str) -> Option<RecordStamp>) {
        for op in ops {
            match op {
                WriteOp::Append { journal, .. } | WriteOp::Merge { journal, .. } => {
                    if let Some(last) = last(journal) {
                        self.cache_last_record(journal, last);
                    }
                }
                WriteOp::Confirm { journal, follower, number, .. } => {
                    self.cache_confirmed(journal, follower, Some(*number));
                }
                WriteOp::Rewind { journal, follower, number } => {
                    self.cache_confirmed(journal, follower, Some(*number));
                }
                WriteOp::Forget { journal, follower } => {
                    self.cache_confirmed(journal, follower, None)
                }
                WriteOp::Snapshot { journal, name, number, .. } => {
                    self.cache_confirmed(journal, &snapshot_follower(name).into(), Some(*number));
                }
                WriteOp::SetPosition { key, time, number, gaps, is_first, .. } => {
                    let record = RecordStamp { time: *time, number: *number };
                    let update = Position { last: record, gaps: gaps.clone() };
                    self.cache.write().update_position(key, &update, *is_first);
                }
                WriteOp::Delete { journal }
                | WriteOp::RegisterFollower { journal, .. }
                | WriteOp::AddFollower { journal, .. } => self.reload_journal(journal),
                WriteOp::Retry { .. } => {
                    self.retry_generation.fetch_add(1, Ordering::Release);
                }
                WriteOp::Expect { .. }
                | WriteOp::BeginEpoch { .. }
                | WriteOp::WriteEntity { .. }
                | WriteOp::CheckEntity { .. }
                | WriteOp::Pending { .. }
                | WriteOp::AddReceipt { .. }
                | WriteOp::ExpireReceipts { .. }
                | WriteOp::DeleteReceipts { .. }
                | WriteOp::Rows { .. }
                | WriteOp::SweepRows { .. }
                | WriteOp::Index { .. }
                | WriteOp::SetRetention { .. }
                | WriteOp::AddLayout(_)
                | WriteOp::Probe
                | WriteOp::Trim
                | WriteOp::Split { .. }
                | WriteOp::Park { .. }
                | WriteOp::Discard { .. }
                | WriteOp::SaveProgress { .. } => {}
            }
        }
    }

    /// Updates the first record number of journals from which retention has deleted records.
    pub(super) fn cache_first_records(&self, journals: impl IntoIterator<Item = (Arc<str>, u64)>) {
        let mut metadata = self.cache.write();
        for (name, first) in journals {
            if let Some(journal) = metadata.journals.get_mut(&name) {
                journal.first = first;
            }
        }
    }

    /// Removes evicted positions from the cache.
    pub(super) fn evict_cached_positions(&self, keys: impl IntoIterator<Item = String>) {
        for key in keys {
            let mut metadata = self.cache.write();
            metadata.positions.remove(&*key);
            metadata.exact.remove(&*key);
        }
    }

    fn cache_last_record(&self, name: &Arc<str>, last: RecordStamp) {
        let mut metadata = self.cache.write();
        let Some(journal) = metadata.journals.get_mut(name).filter(|known| known.last > 0) else {
            drop(metadata);
            return self.reload_journal(name);
        };
        journal.last = last.number;
        journal.time = last.time;
    }

    fn reload_journal(&self, name: &Arc<str>) {
        let journal =
            self.with_database(|database| JournalInfo::find(&database.begin_read()?, name));
        // If the read fails, the whole cache is reloaded when the file is reopened.
        if let Ok(Some(journal)) = journal {
            self.cache.write().journals.insert(Arc::clone(name), journal);
        }
    }

    fn cache_confirmed(&self, journal: &str, follower: &Arc<str>, number: Option<u64>) {
        let mut metadata = self.cache.write();
        let Some(journal) = metadata.journals.get_mut(journal) else { return };
        if journal.is_deleted() {
            return;
        }
        match number {
            Some(number) => journal.confirmed.insert(Arc::clone(follower), number),
            None => journal.confirmed.remove(follower),
        };
    }
}

impl Metadata {
    /// Returns whether the reopened file, visible through `read`, contains everything cached in
    /// `before`: the last record of each journal, and all counted changes.
    ///
    /// Timestamps are compared too, because a copy that has diverged has different records under
    /// the same numbers.
    pub(super) fn contains_all(
        &self,
        before: &Self,
        read: &ReadTransaction,
    ) -> Result<bool, DbError> {
        let records = read.open_table(RECORDS)?;
        for (name, JournalInfo { last, time, .. }) in &before.journals {
            if self.journals.get(name).is_some_and(JournalInfo::is_deleted) {
                continue;
            }
            let Some(number) = journal_number(read, name)? else { return Ok(false) };
            let has_diverged = records
                .get((number, *last))?
                .is_some_and(|record| time_of(record.value()) != *time);
            if has_diverged || self.journals.get(name).is_none_or(|journal| journal.last < *last) {
                return Ok(false);
            }
        }
        Ok(self.changes >= before.changes)
    }

    pub(super) fn read(read: &ReadTransaction) -> Result<Self, DbError> {
        let changes = read.open_table(ABOUT)?.get(CHANGES_KEY)?;
        let changes = changes.and_then(|entry| entry.value().try_into().ok());
        let mut metadata =
            Self { changes: changes.map_or(0, u64::from_le_bytes), ..Self::default() };
        for entry in read.open_table(JOURNALS)?.iter()? {
            let (name, value) = entry?;
            let (number, format) = value.value();
            metadata.journals.insert(name.value().into(), JournalInfo::read(read, number, format)?);
        }
        let layouts = Layouts::from_iter(read_layouts(read)?);
        for entry in read.open_table(FORMATS)?.iter()? {
            let number = entry?.0.value();
            let format = read_format(read, number)?.map(|format| layouts.with_known(format));
            metadata.formats.extend(format.map(|format| (number, format.into())));
        }
        for entry in read.open_table(HANDLED)?.iter()? {
            let (key, position) = entry?;
            let (time, number) = position.value();
            let last = RecordStamp { time, number };
            metadata.positions.insert(key.value().into(), Position::at(last));
        }
        if let Some(table) = open_optional(read, GAPS)? {
            for entry in table.iter()? {
                let (key, gaps) = entry?;
                let position = metadata.positions.get_mut(key.value());
                if let Some(position) = position {
                    position.gaps = gaps.value();
                }
            }
        }
        if let Some(exact) = open_optional(read, EXACT)? {
            for entry in exact.iter()? {
                let (key, is_exact) = entry?;
                metadata.exact.insert(key.value().into(), is_exact.value());
            }
        }
        Ok(metadata)
    }
}

impl JournalInfo {
    fn find(read: &ReadTransaction, name: &str) -> Result<Option<Self>, DbError> {
        let entry = read.open_table(JOURNALS)?.get(name)?;
        let Some(entry) = entry else { return Ok(None) };
        let (number, format) = entry.value();
        Self::read(read, number, format).map(Some)
    }

    fn read(read: &ReadTransaction, number: u32, format: &str) -> Result<Self, DbError> {
        if format == DELETED_FORMAT {
            return Ok(Self::deleted());
        }
        let records = read.open_table(RECORDS)?;
        let mut range = records.range((number, 0)..=(number, u64::MAX))?;
        let first = range.next().transpose()?.map(|(key, _)| key.value().1);
        let last = range.next_back().transpose()?.map(|(key, _)| key.value().1);
        let last = last.or(first).unwrap_or(0);
        let first = first.unwrap_or(1);
        let mut confirmed = HashMap::default();
        for entry in read.open_table(CONFIRMED)?.range((number, "")..(number + 1, ""))? {
            let (key, number) = entry?;
            confirmed.insert(key.value().1.into(), number.value());
        }
        let time = records.get((number, last))?.map_or(0, |record| time_of(record.value()));
        Ok(Self { first, last, time, format: (last > 0).then(|| format.into()), confirmed })
    }
}

fn time_of(record: &[u8]) -> u64 {
    RecordHeader::decode(record).map_or(0, |(head, _)| head.time)
}
