//! In-memory metadata cache, which answers queries without blocking on the disk.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{ReadTransaction, ReadableTable};

use super::exact::EXACT;
use super::gaps::GAPS;
use super::parked::optional;
use super::schema::{
    ABOUT, CHANGES, CONFIRMED, FORMATS, Failure, HANDLED, Head, JOURNALS, RECORDS, Tables,
    number_of,
};
use super::schema_hashes::read_format;
use crate::store::backend::{JournalCache, JournalInfo};
use crate::store::{Position, Step, snapshot_follower};

/// The cached metadata: loaded when the file is opened, and updated after each commit.
#[derive(Debug, Default)]
pub(super) struct Known(RwLock<Contents>);

#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) journals: HashMap<Arc<str>, JournalInfo>,
    pub(super) formats: HashMap<u16, Arc<str>>,
    /// The positions of local actors in the journals that they follow.
    pub(super) handled: HashMap<Arc<str>, Position>,
    /// Whether each position is exact, where known. See the module `exact`.
    pub(super) exact: HashMap<Arc<str>, bool>,
    /// The current value of the [change counter](CHANGES).
    pub(super) changes: u64,
}

impl Known {
    pub(super) fn contents(&self) -> RwLockReadGuard<'_, Contents> {
        self.0.read()
    }

    pub(super) fn contents_mut(&self) -> RwLockWriteGuard<'_, Contents> {
        self.0.write()
    }
}

impl JournalCache for Tables {
    fn journal(&self, name: &str) -> Option<MappedRwLockReadGuard<'_, JournalInfo>> {
        RwLockReadGuard::try_map(self.known.contents(), |contents| contents.journals.get(name)).ok()
    }
}

impl Tables {
    /// Updates the cache with committed steps. `last` returns the number and timestamp of a
    /// journal's last record.
    pub(super) fn note(&self, steps: &[Step], last: impl Fn(&str) -> Option<(u64, u64)>) {
        for step in steps {
            match step {
                Step::Append { journal, .. } | Step::Merge { journal, .. } => {
                    last(journal).into_iter().for_each(|last| self.note_last(journal, last));
                }
                Step::Confirm { journal, follower, number, .. } => {
                    self.note_confirmed(journal, follower, Some(*number));
                }
                Step::GoBack { journal, follower, number } => {
                    self.note_confirmed(journal, follower, Some(*number));
                }
                Step::Forget { journal, follower } => self.note_confirmed(journal, follower, None),
                Step::Snapshot { journal, name, number, .. } => {
                    self.note_confirmed(journal, &snapshot_follower(name).into(), Some(*number));
                }
                Step::Handled { key, time, number, gaps, is_first, .. } => {
                    let more = Position { last: (*time, *number), gaps: gaps.clone() };
                    self.known.contents_mut().note_handled(key, &more, *is_first);
                }
                Step::TryAgain { .. } => {
                    self.asked_times.fetch_add(1, Ordering::Release);
                }
                Step::Expect { .. }
                | Step::Stay { .. }
                | Step::Entity { .. }
                | Step::Keep { .. }
                | Step::Probe
                | Step::Trim
                | Step::Split { .. }
                | Step::SetAside { .. }
                | Step::Discard { .. }
                | Step::Done { .. } => {}
            }
        }
    }

    /// Updates the first record number of journals from which retention has deleted records.
    pub(super) fn note_first(&self, journals: impl IntoIterator<Item = (Arc<str>, u64)>) {
        let mut contents = self.known.contents_mut();
        for (name, first) in journals {
            contents.journals.get_mut(&name).into_iter().for_each(|journal| journal.first = first);
        }
    }

    /// Removes evicted positions from the cache.
    pub(super) fn note_forgotten(&self, keys: impl IntoIterator<Item = String>) {
        for key in keys {
            let mut contents = self.known.contents_mut();
            contents.handled.remove(&*key);
            contents.exact.remove(&*key);
        }
    }

    fn note_last(&self, name: &Arc<str>, last: (u64, u64)) {
        if let Some(journal) = self.known.contents_mut().journals.get_mut(name) {
            (journal.last, journal.time) = last;
            return;
        }
        let journal = self.with(|database| JournalInfo::find(&database.begin_read()?, name));
        // If the read fails, the whole cache is reloaded when the file is reopened.
        if let Ok(Some(journal)) = journal {
            self.known.contents_mut().journals.insert(Arc::clone(name), journal);
        }
    }

    fn note_confirmed(&self, journal: &str, follower: &Arc<str>, number: Option<u64>) {
        let mut contents = self.known.contents_mut();
        let Some(journal) = contents.journals.get_mut(journal) else { return };
        match number {
            Some(number) => journal.confirmed.insert(Arc::clone(follower), number),
            None => journal.confirmed.remove(follower),
        };
    }
}

impl Contents {
    /// Returns whether the reopened file, visible through `read`, contains everything cached in
    /// `before`: the last record of each journal, and all counted changes.
    ///
    /// Timestamps are compared too, because a copy that has diverged has different records under
    /// the same numbers.
    pub(super) fn has_all_of(
        &self,
        before: &Self,
        read: &ReadTransaction,
    ) -> Result<bool, Failure> {
        let records = read.open_table(RECORDS)?;
        for (name, JournalInfo { last, time, .. }) in &before.journals {
            let Some(number) = number_of(read, name)? else { return Ok(false) };
            let is_other =
                records.get((number, *last))?.is_some_and(|it| time_of(it.value()) != *time);
            if is_other || self.journals.get(name).is_none_or(|journal| journal.last < *last) {
                return Ok(false);
            }
        }
        Ok(self.changes >= before.changes)
    }

    pub(super) fn read(read: &ReadTransaction) -> Result<Self, Failure> {
        let changes = read.open_table(ABOUT)?.get(CHANGES)?;
        let changes = changes.and_then(|it| it.value().try_into().ok());
        let mut contents =
            Self { changes: changes.map_or(0, u64::from_le_bytes), ..Self::default() };
        for entry in read.open_table(JOURNALS)?.iter()? {
            let (name, about) = entry?;
            contents.journals.insert(name.value().into(), JournalInfo::read(read, about.value())?);
        }
        for entry in read.open_table(FORMATS)?.iter()? {
            let number = entry?.0.value();
            contents
                .formats
                .extend(read_format(read, number)?.map(|format| (number, format.into())));
        }
        for entry in read.open_table(HANDLED)?.iter()? {
            let (key, position) = entry?;
            contents.handled.insert(key.value().into(), Position::at(position.value()));
        }
        if let Some(table) = optional(read, GAPS)? {
            for entry in table.iter()? {
                let (key, gaps) = entry?;
                let position = contents.handled.get_mut(key.value());
                position.into_iter().for_each(|position| position.gaps = gaps.value());
            }
        }
        if let Some(exact) = optional(read, EXACT)? {
            for entry in exact.iter()? {
                let (key, is_exact) = entry?;
                contents.exact.insert(key.value().into(), is_exact.value());
            }
        }
        Ok(contents)
    }
}

impl JournalInfo {
    fn find(read: &ReadTransaction, name: &str) -> Result<Option<Self>, Failure> {
        let about = read.open_table(JOURNALS)?.get(name)?;
        about.map(|about| Self::read(read, about.value())).transpose()
    }

    fn read(read: &ReadTransaction, (number, format): (u32, &str)) -> Result<Self, Failure> {
        let records = read.open_table(RECORDS)?;
        let mut there = records.range((number, 0)..=(number, u64::MAX))?;
        let first = there.next().transpose()?.map(|(key, _)| key.value().1);
        let last = there.next_back().transpose()?.map(|(key, _)| key.value().1);
        let (first, last) = (first.unwrap_or(1), last.or(first).unwrap_or(0));
        let mut confirmed = HashMap::new();
        for entry in read.open_table(CONFIRMED)?.range((number, "")..(number + 1, ""))? {
            let (key, number) = entry?;
            confirmed.insert(key.value().1.into(), number.value());
        }
        let time = records.get((number, last))?.map_or(0, |record| time_of(record.value()));
        Ok(Self { first, last, time, format: Some(format.into()), confirmed })
    }
}

fn time_of(record: &[u8]) -> u64 {
    Head::of(record).map_or(0, |(head, _)| head.time)
}
