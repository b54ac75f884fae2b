//! Event sourcing: a state that is built from a periodic snapshot and the records appended since
//! the snapshot.

use std::fmt;
use std::sync::Arc;

use super::records::{Record, Records};
use super::{Journal, JournalError};
use crate::codec::{Codec, CodecEntry, DecodeError, RemoteMessage, encode};
use crate::format;
use crate::store::{Hold, Snapshot, Step, StoreError, snapshot_follower};

/// A state that is built from the records of a journal. The store keeps a snapshot of the state, so
/// a restart replays only the most recent records.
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
    /// The record reader, or `None` until the snapshot has been loaded.
    records: Option<Records<M>>,
    /// The number of the last record that was applied to the state.
    through: u64,
    /// The number of record bytes that had been read when the last snapshot was written, and the
    /// size of that snapshot. `None` if there is no snapshot.
    kept: Option<(u64, u64)>,
    /// Protects the records from retention until the first snapshot registers the fold in the
    /// store. `None` afterwards.
    hold: Option<Hold>,
}

impl<M: RemoteMessage> Journal<M> {
    /// Creates a fold, which builds a state by applying `step` to each record in order. `state` is
    /// the initial state.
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
    /// Sets the name under which snapshots are stored. The default is derived from the state's
    /// type.
    ///
    /// Give distinct names to folds with the same state type. Change the name when the behavior of
    /// `step` changes, so that the state is rebuilt.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.rename(name.into());
        self
    }

    /// Applies all records that the state does not yet include, and returns the state.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError`] if the store fails, if a record or the snapshot is unreadable, or
    /// if records are [gone](JournalError::Gone). After an unreadable record or deleted records,
    /// the next call continues with the following record.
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

    /// Loads the snapshot, if there is one, and opens the reader at the next record.
    async fn begin(&mut self) -> Result<(), JournalError> {
        let (snapshot, first) = self.find_snapshot().await?;
        if let Some(Snapshot { number: through, format, state }) = snapshot {
            let decoded = match self.converter(&format) {
                Some(entry) => entry.decode(&state).map_err(|error| error.fault().clone()),
                None => S::Codec::decode(&state),
            };
            match decoded {
                Ok(state) => (self.state, self.through) = (state, through),
                // The journal still has its first record, so the state can be rebuilt.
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

    /// Returns the snapshot that matches this program's schemas, and the number of the journal's
    /// first record.
    ///
    /// A snapshot with another schema is preserved, in case its writer's version is deployed again.
    /// This program stores a separate snapshot, with the schema hash appended to the name.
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

    /// Fails if a snapshot with the format `stored` would be decoded with a different schema than
    /// it was written with.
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

    /// Returns the snapshot stored under `name`, and the number of the journal's first record.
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

    /// Returns the format of a snapshot. The format of the records is included, because a program
    /// with another record schema skips records that this program reads.
    fn format() -> String {
        format!("{} {}", format::of::<S>(), format::of::<M>())
    }

    fn rename(&mut self, name: Arc<str>) {
        self.name = name;
        self.hold = Some(self.journal.store.journals().hold(&self.journal.name, &self.follower()));
    }

    /// Returns whether a snapshot is due.
    ///
    /// A snapshot is due once `least` bytes of records, and at least twice the size of the previous
    /// snapshot, have been read since that snapshot. The first snapshot is also due as soon as the
    /// fold has caught up.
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
    /// Returns the follower name under which the journal [retains](super::Keep::UntilConfirmed)
    /// records for this fold. Pass the name to [`forget`](Journal::forget) to release the records.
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

/// The record bytes between two snapshots: `LEAST_BETWEEN` applies once the fold has caught up, and
/// `MOST_BETWEEN` while the fold is catching up. Both intervals grow if the state is large.
const LEAST_BETWEEN: u64 = 64 << 10;
const MOST_BETWEEN: u64 = 64 << 20;
