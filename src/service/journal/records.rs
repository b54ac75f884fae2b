//! Reading a journal: some records at a time, so that its length costs no memory.

use std::collections::{HashMap, VecDeque};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{Journal, JournalError};
use crate::codec::RemoteMessage;
use crate::format;
use crate::store::{Store, StoreError, Stored};

/// A record of a journal.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record<M> {
    /// Its number; the first one is 1.
    pub number: u64,
    /// When it was appended, by the clock of its writer; always later than the one before of that
    /// writer.
    pub time: SystemTime,
    /// The message.
    pub message: M,
}

/// The records of a journal in their order.
pub struct Records<M> {
    journal: Journal<M>,
    after: u64,
    /// The time of that record as the store has it, which tells it from one that takes its place; 0
    /// if it is not known.
    time: u64,
    read: VecDeque<Stored>,
    formats: Formats,
    /// Bytes of all messages so far.
    bytes: u64,
    message: PhantomData<fn() -> M>,
}

/// The names of the formats that were met.
#[derive(Debug, Default)]
pub(super) struct Formats(HashMap<u16, Arc<str>>);

impl<M: RemoteMessage> Records<M> {
    pub(super) fn new(journal: Journal<M>, after: u64) -> Self {
        let (read, formats) = (VecDeque::new(), Formats::default());
        Self { journal, after, time: 0, read, formats, bytes: 0, message: PhantomData }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the next record; none at the end. What is appended later can be had by calling it
    /// again. Cancel safe.
    ///
    /// # Errors
    /// [`JournalError`]. After an unreadable record, the next call returns the one behind it. If a
    /// failover of a database has lost the last record that came, each call says so: others have
    /// taken the places of those that were lost, so read anew.
    pub async fn next(&mut self) -> Result<Option<Record<M>>, JournalError> {
        if self.read.is_empty() {
            self.journal.check().await?;
            let (store, name) = (self.journal.store.clone(), Arc::clone(&self.journal.name));
            let (after, time) = (self.after, self.time);
            let read = move || match store.tables().shared().filter(|_| time > 0) {
                Some(shared) => {
                    let read = shared.read_behind(&name, (after, time), AT_A_TIME)?;
                    read.ok_or_else(|| store.tables().error_of(&lost(after)))
                }
                None => store.tables().read(&name, after, AT_A_TIME),
            };
            let read = self.journal.store.block(&self.journal.core, read).await;
            self.read = read.unwrap_or_else(|| Ok(Vec::new()))?.into();
        }
        let Some(Stored { number, time, written, format, message }) = self.read.pop_front() else {
            return Ok(None);
        };
        (self.after, self.time) = (number, time);
        self.bytes += message.len() as u64;
        let by = self.formats.name(&self.journal.store, format)?;
        let message = format::decode(&self.journal.core.registry, &by, &message);
        let message = message.map_err(|why| JournalError::Unreadable { number, why })?;
        let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(written));
        let time = time.unwrap_or(SystemTime::UNIX_EPOCH);
        Ok(Some(Record { number, time, message }))
    }
}

/// Says what a failover has done.
pub(super) fn lost(number: u64) -> String {
    format!("a failover has lost record {number}, and others may be in its place")
}

impl Formats {
    pub(super) fn name(&mut self, store: &Store, format: u16) -> Result<Arc<str>, StoreError> {
        if let Some(name) = self.0.get(&format) {
            return Ok(Arc::clone(name));
        }
        let name = store.tables().format(format)?;
        self.0.insert(format, Arc::clone(&name));
        Ok(name)
    }
}

debug_by!(Records<M>, |it| after: it.after);

/// Records and bytes that are read at a time.
const AT_A_TIME: (usize, usize) = (1_024, 256 << 10);
