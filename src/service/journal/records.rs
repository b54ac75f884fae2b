//! The journal reader. Records are read in chunks, so memory use does not depend on the length of
//! the journal.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{Journal, JournalError};
use crate::codec::DecodeError;
use crate::codec::RemoteMessage;
use crate::deterministic::HashMap;
use crate::format;
use crate::store::{ReadLimit, RecordStamp, Store, StoreError, StoredRecord, TailedJournal};

/// A record of a journal.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record<M> {
    /// The number of the record. Numbers start at 1.
    pub number: u64,
    /// The time of the append, according to the writer's clock. The time is always later than that
    /// of the same writer's previous record.
    ///
    /// If the clock is set back, the times continue from the last record, advancing by up to a
    /// second at each start of the program, and the log reports the fact. After a clock was ahead,
    /// the times stay ahead until real time catches up.
    pub time: SystemTime,
    /// The message.
    pub message: M,
}

/// A reader that returns the records of a journal in order.
pub struct Records<M> {
    journal: Journal<M>,
    after: u64,
    /// The stored time of the record `after`, or 0 if unknown. The time distinguishes the record
    /// from a replacement with the same number after a failover.
    time: u64,
    buffer: VecDeque<StoredRecord>,
    formats: Formats,
    /// The total size in bytes of the messages read so far.
    bytes: u64,
    /// Whether a record of an evolving type had a field or variant that this build does not know.
    has_read_incompletely: bool,
    /// Set for the reader of a tail.
    tailed: Option<Arc<TailedJournal>>,
    message: PhantomData<fn() -> M>,
}

/// A cache of format names, keyed by the format's number in the store.
#[derive(Debug, Default)]
pub(super) struct Formats(HashMap<u16, Arc<str>>);

impl<M: RemoteMessage> Records<M> {
    pub(super) fn new(journal: Journal<M>, after: u64) -> Self {
        let buffer = VecDeque::new();
        let formats = Formats::default();
        Self {
            journal,
            after,
            time: 0,
            buffer,
            formats,
            bytes: 0,
            has_read_incompletely: false,
            tailed: None,
            message: PhantomData,
        }
    }

    /// Makes the reader share its reads with the other tails of the journal.
    pub(super) fn shared_with(self, tailed: Arc<TailedJournal>) -> Self {
        Self { tailed: Some(tailed), ..self }
    }

    pub(super) fn journal(&self) -> &Journal<M> {
        &self.journal
    }

    /// Returns whether record `last` was the most recently returned record, and none is buffered.
    pub(super) fn ends_at(&self, last: u64) -> bool {
        self.buffer.is_empty() && self.after == last
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the next record, or `None` at the end of the journal. Call this method again to
    /// receive records that are appended later.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError`] if the store fails or a record cannot be decoded. After an
    /// unreadable record, the next call continues with the following record.
    ///
    /// If a database failover has lost the most recently returned record, every further call fails.
    /// Other records may have taken the numbers of the lost records, so create a new reader and
    /// read the journal again.
    pub async fn next(&mut self) -> Result<Option<Record<M>>, JournalError> {
        let next = self.next_without_skipping().await;
        if matches!(next, Err(JournalError::Unreadable { .. })) {
            if let Some(unreadable) = self.buffer.pop_front() {
                self.pass(&unreadable);
            }
        }
        next
    }

    /// Like [`next`](Self::next), but stays in front of an unreadable record.
    pub(super) async fn next_without_skipping(
        &mut self,
    ) -> Result<Option<Record<M>>, JournalError> {
        if self.buffer.is_empty() {
            self.buffer = self.read().await?.into();
        }
        let Some(stored) = self.buffer.pop_front() else { return Ok(None) };
        let record = self.decode_record(&stored);
        if record.is_ok() {
            self.pass(&stored);
        } else {
            self.buffer.push_front(stored);
        }
        record.map(Some)
    }

    fn pass(&mut self, record: &StoredRecord) {
        (self.after, self.time) = (record.number, record.time);
        self.bytes += record.message.len() as u64;
    }

    fn decode_record(&mut self, stored: &StoredRecord) -> Result<Record<M>, JournalError> {
        let number = stored.number;
        let format_name = self.formats.name(&self.journal.store, stored.format)?;
        let message = self.decode(&format_name, &stored.message);
        let message = message.map_err(|error| JournalError::Unreadable { number, why: error })?;
        let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(stored.origin_time));
        Ok(Record { number, time: time.unwrap_or(SystemTime::UNIX_EPOCH), message })
    }

    pub(super) fn has_read_incompletely(&self) -> bool {
        self.has_read_incompletely
    }

    fn decode(&mut self, format: &str, bytes: &[u8]) -> Result<M, DecodeError> {
        let decoded = format::decode_watching::<M>(&self.journal.core.registry, format, bytes)?;
        self.has_read_incompletely |= decoded.has_dropped;
        Ok(decoded.value)
    }

    /// Reads the next chunk of records from the store.
    async fn read(&self) -> Result<Vec<StoredRecord>, JournalError> {
        self.journal.check_stored_type().await?;
        let store = self.journal.store.clone();
        let name = Arc::clone(&self.journal.name);
        let previous = RecordStamp { time: self.time, number: self.after };
        let tailed = self.tailed.clone();
        let read = move || {
            let tables = store.backend();
            if previous.time == 0 || !store.capabilities().may_lose_commits {
                return tables.read(&name, previous.number, READ_LIMIT);
            }
            let lost = || tables.store_error(&lost_record_message(previous.number));
            let read = || tables.read_after_checked(&name, previous, READ_LIMIT)?.ok_or_else(lost);
            tailed.map_or_else(read, |tailed| tailed.read_once(previous, read))
        };
        let read = self.journal.store.run_blocking(&self.journal.core, read).await;
        let read = read.unwrap_or_else(|| Ok(Vec::new()));
        // A journal that was deleted during the read appears to be empty or to have lost records.
        self.journal.store.check_not_deleted(&self.journal.name)?;
        Ok(read?)
    }
}

/// Returns the error message for a record that was lost in a failover.
pub(super) fn lost_record_message(number: u64) -> String {
    format!(
        "record {number} was lost in a database failover; another record may have taken its number"
    )
}

impl Formats {
    pub(super) fn name(&mut self, store: &Store, format: u16) -> Result<Arc<str>, StoreError> {
        if let Some(name) = self.0.get(&format) {
            return Ok(Arc::clone(name));
        }
        let name = store.backend().format(format)?;
        self.0.insert(format, Arc::clone(&name));
        Ok(name)
    }
}

debug_by!(Records<M>, |records| after: records.after);

/// The maximum number of records and bytes in a single read.
const READ_LIMIT: ReadLimit = ReadLimit { records: 1_024, bytes: 256 << 10 };
