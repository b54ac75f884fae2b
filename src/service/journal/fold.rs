//! State from records: a snapshot of it from time to time, and what was appended since.

use std::fmt;
use std::sync::Arc;

use super::records::{Record, Records};
use super::{Journal, JournalError};
use crate::codec::{Codec, CodecEntry, DecodeError, RemoteMessage, encode};
use crate::format;
use crate::store::{Hold, Snapshot, Step, StoreError, snapshot_follower};

/// A state that comes of the records of a journal. Its store keeps it, so that after a restart only
/// the last records are read again.
///
/// A snapshot that was written with another schema hash, of the state or of the records, is neither
/// read nor overwritten. The fold rebuilds its state from the records and appends a suffix to its
/// name, or fails with [`JournalError::SnapshotSchema`] if the first records are gone. As after any
/// change of name, [`Journal::forget`] releases the records that are kept for the unused snapshot.
pub struct Fold<M, S, F> {
    journal: Journal<M>,
    name: Arc<str>,
    state: S,
    step: F,
    /// None before the snapshot is read.
    records: Option<Records<M>>,
    /// The last record that the state has.
    through: u64,
    /// The bytes that were read when the last snapshot was written, and those that it has; none
    /// without one.
    kept: Option<(u64, u64)>,
    /// None once there is a snapshot, by which the store knows it.
    hold: Option<Hold>,
}

impl<M: RemoteMessage> Journal<M> {
    /// Folds the records into a state, the first one into `state`.
    ///
    /// ```standalone_crate
    /// # use tellwire::Node;
    /// # use tellwire::service::journal::Store;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await?;
    /// let payments = node.journal::<u64>("payments", &Store::in_memory())?;
    /// let mut total = payments.fold(0_u64, |total, payment| *total += payment.message);
    /// payments.append_all(&[250, 300]).await?;
    /// assert_eq!(total.state().await?, &550);
    /// # Ok(()) }
    /// ```
    pub fn fold<S, F>(&self, state: S, step: F) -> Fold<M, S, F>
    where
        S: RemoteMessage,
        F: FnMut(&mut S, Record<M>),
    {
        let name: Arc<str> = format!("{}:{}", S::Codec::NAME, S::MANIFEST).into();
        let hold = Some(self.store.journals().hold(&self.name, &snapshot_follower(&name)));
        let (journal, records, kept) = (self.clone(), None, None);
        Fold { journal, name, state, step, records, through: 0, kept, hold }
    }
}

impl<M, S, F> Fold<M, S, F>
where
    M: RemoteMessage,
    S: RemoteMessage,
    F: FnMut(&mut S, Record<M>),
{
    /// Sets the name by which the store knows the state. By default it is the name of its type:
    /// name those of one type apart, and give a new name when `step` is to do something else.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.rename(name.into());
        self
    }

    /// Brings the state up to the last record, and returns it. Cancel safe.
    ///
    /// # Errors
    /// [`JournalError`]. After an unreadable record, or some that are [gone](JournalError::Gone),
    /// the next call goes on behind them.
    pub async fn state(&mut self) -> Result<&S, JournalError> {
        if self.records.is_none() {
            self.begin().await?;
        }
        while let Some(records) = &mut self.records {
            let Some(record) = records.next().await? else { break };
            let (before, number) = (self.through, record.number);
            self.through = number;
            (self.step)(&mut self.state, record);
            if before > 0 && number > before + 1 {
                return Err(JournalError::Gone { first: before + 1, last: number - 1 });
            }
            if self.is_due(MOST_BETWEEN) {
                self.keep().await?;
            }
        }
        if self.is_due(LEAST_BETWEEN) {
            self.keep().await?;
        }
        Ok(&self.state)
    }

    /// Reads the snapshot.
    async fn begin(&mut self) -> Result<(), JournalError> {
        let (snapshot, first) = self.find_snapshot().await?;
        if let Some(Snapshot { number: through, format, state }) = snapshot {
            let decoded = match self.converter(&format) {
                Some(entry) => entry.decode(&state).map_err(|error| error.fault().clone()),
                None => S::Codec::decode(&state),
            };
            match decoded {
                Ok(state) => (self.state, self.through) = (state, through),
                // All can be read again.
                Err(why) if first == 1 => {
                    tracing::warn!(name = &*self.name, %why, "a state is folded anew");
                }
                Err(why) => {
                    return Err(JournalError::Snapshot { name: self.name.to_string(), why });
                }
            }
            (self.kept, self.hold) = (Some((0, state.len() as u64)), None);
        }
        self.records = Some(self.journal.records(self.through + 1));
        Ok(())
    }

    /// Returns the snapshot that has this program's schemas, and the journal's first record.
    ///
    /// A snapshot with another schema stays for a rollback to its writer. This program keeps its
    /// own beside it, with its hash appended to the name.
    async fn find_snapshot(&mut self) -> Result<(Option<Snapshot>, u64), JournalError> {
        let mut name = Arc::clone(&self.name);
        let mut mismatch = None;
        let (snapshot, first) = loop {
            let (snapshot, first) = self.read_snapshot(&name).await?;
            match snapshot.as_ref().map(|snapshot| self.check(&snapshot.format)) {
                Some(Err(why @ DecodeError::SchemaMismatch { here, .. })) => {
                    name = format!("{name} {here:016x}").into();
                    mismatch = Some(why);
                }
                _ => break (snapshot, first),
            }
        };
        let Some(why) = mismatch else { return Ok((snapshot, first)) };
        if snapshot.is_none() {
            if first > 1 {
                return Err(JournalError::SnapshotSchema { name: self.name.to_string(), why });
            }
            let (journal, unused) = (&*self.journal.name, self.follower());
            tracing::warn!(journal, unused, %why, "snapshot has another schema; rebuilding the state");
        }
        self.rename(name);
        Ok((snapshot, first))
    }

    /// Fails if a snapshot of this format would be decoded with another schema than its own.
    fn check(&self, stored: &str) -> Result<(), DecodeError> {
        let own = Self::format();
        // Without a converter, the state is decoded as an `S` whatever its wire name is.
        let decoded_as = if self.converter(stored).is_some() { stored } else { &own };
        let stored = format::join(format::wire_name(decoded_as), format::split(stored).1);
        format::check(&self.journal.core.registry, &own, &stored)
    }

    /// Returns the registered decoder from a snapshot's format to `S`. A named fold may find an
    /// earlier version of its type.
    fn converter(&self, stored: &str) -> Option<&'static CodecEntry> {
        let entry = self.journal.core.registry.find(format::wire_name(stored));
        entry.filter(|entry| entry.decodes::<S>())
    }

    /// Returns the snapshot of this name, and the number of the journal's first record.
    fn read_snapshot(
        &self,
        name: &Arc<str>,
    ) -> impl Future<Output = Result<(Option<Snapshot>, u64), StoreError>> + Send + use<M, S, F>
    {
        let Journal { core, store, name: journal, .. } = self.journal.clone();
        let name = Arc::clone(name);
        let of_thread = store.clone();
        let read = move || {
            let tables = of_thread.tables();
            Ok((tables.snapshot(&journal, &name)?, tables.first(&journal)?))
        };
        async move { store.block(&core, read).await.unwrap_or(Ok((None, 1))) }
    }

    /// Returns the format of a snapshot. It includes that of the records, because a program with
    /// another schema for them skips records that this one reads.
    fn format() -> String {
        format!("{} {}", format::of::<S>(), format::of::<M>())
    }

    fn rename(&mut self, name: Arc<str>) {
        self.name = name;
        self.hold = Some(self.journal.store.journals().hold(&self.journal.name, &self.follower()));
    }

    /// Returns whether there is a snapshot to write: the first one, or since so many times its size
    /// was read.
    fn is_due(&self, least: u64) -> bool {
        let read = self.records.as_ref().map_or(0, Records::bytes);
        match self.kept {
            Some((before, size)) => read - before >= least.max(2 * size),
            None => self.through > 0 && (least == LEAST_BETWEEN || read >= least),
        }
    }

    async fn keep(&mut self) -> Result<(), JournalError> {
        let mut state = Vec::new();
        encode(&self.state, &mut state)?;
        let (journal, name) = (Arc::clone(&self.journal.name), Arc::clone(&self.name));
        let size = state.len() as u64;
        let (number, format) = (self.through, Self::format());
        self.journal
            .store
            .write(vec![Step::Snapshot { journal, name, number, format, state }])
            .await?;
        self.kept = Some((self.records.as_ref().map_or(0, Records::bytes), size));
        self.hold = None;
        Ok(())
    }
}

impl<M, S, F> Fold<M, S, F> {
    /// Returns the name of the follower as which the journal [keeps](super::Keep::UntilConfirmed)
    /// records for it; to [forget](Journal::forget) it.
    #[must_use]
    pub fn follower(&self) -> String {
        snapshot_follower(&self.name)
    }
}

impl<M, S: fmt::Debug, F> fmt::Debug for Fold<M, S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fold")
            .field("name", &self.name)
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

/// Bytes of records between two snapshots at least, once all are read, and at most on the way
/// there; more if the state is large.
const LEAST_BETWEEN: u64 = 64 << 10;
const MOST_BETWEEN: u64 = 64 << 20;
