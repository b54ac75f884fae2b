//! Event sourcing: a state that is built from a periodic snapshot and the records appended since
//! the snapshot.

use std::fmt;
use std::sync::Arc;

use super::records::{Record, Records};
use super::{Journal, JournalError};
use crate::codec::{Codec, CodecEntry, DecodeError, RemoteMessage};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::format::{self, LocalTypes, Usage};
use crate::node::diagnostics::check_round_trip;
use crate::store::layouts;
use crate::store::{RetentionHold, Snapshot, StoreError, WriteOp, snapshot_follower};

/// A state that is built from the records of a journal. The store keeps a snapshot of the state, so
/// a restart replays only the most recent records.
///
/// A snapshot is neither read nor overwritten if its state has other fields, or if it was written
/// with another schema hash for a type that does not declare `evolve`. The fold rebuilds its state
/// from the records and appends a suffix to its name, or fails with
/// [`JournalError::SnapshotSchema`] if the first records are gone. As after any change of name,
/// [`Journal::remove_follower`] releases the records that are kept for the unused snapshot.
pub struct Fold<M, S, F> {
    journal: Journal<M>,
    name: Arc<str>,
    state: S,
    step: F,
    /// The record reader, or `None` until the snapshot has been loaded.
    records: Option<Records<M>>,
    /// The number of the last record that was applied to the state.
    last_applied: u64,
    /// The number of record bytes that had been read when the last snapshot was written, and the
    /// size of that snapshot. `None` if there is no snapshot.
    last_snapshot: Option<(u64, u64)>,
    /// Protects the records from retention until the first snapshot registers the fold in the
    /// store. `None` afterwards.
    hold: Option<RetentionHold>,
}

impl<M: RemoteMessage> Journal<M> {
    /// Creates a fold, which builds a state by applying `step` to each record in order. `state` is
    /// the initial state.
    ///
    /// ```standalone_crate
    /// # use tellwire::Node;
    /// # use tellwire::Store;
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
        super::check_stored_format::<S>(&self.core);
        let hold = Some(self.store.journals().hold(&self.name, &snapshot_follower(&name)));
        let journal = self.clone();
        let records = None;
        let last_snapshot = None;
        Fold { journal, name, state, step, records, last_applied: 0, last_snapshot, hold }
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
            self.load_snapshot().await?;
        }
        while let Some(records) = &mut self.records {
            let Some(record) = records.next().await? else { break };
            let before = self.last_applied;
            let number = record.number;
            self.last_applied = number;
            (self.step)(&mut self.state, record);
            if before > 0 && number > before + 1 {
                return Err(JournalError::Gone { first: before + 1, last: number - 1 });
            }
            if self.is_snapshot_due(CATCH_UP_SNAPSHOT_INTERVAL_BYTES) {
                self.save_snapshot().await?;
            }
        }
        if self.is_snapshot_due(SNAPSHOT_INTERVAL_BYTES) {
            self.save_snapshot().await?;
        }
        Ok(&self.state)
    }

    /// Loads the snapshot, if there is one, and opens the reader at the next record.
    async fn load_snapshot(&mut self) -> Result<(), JournalError> {
        let (snapshot, first) = self.find_snapshot().await?;
        if let Some(Snapshot { number: last_applied, format, state }) = snapshot {
            let decoded = match self.converter(&format) {
                Some(entry) => entry.decode(&state).map_err(|error| error.fault().clone()),
                None => S::Codec::decode(&state),
            };
            match decoded {
                Ok(state) => (self.state, self.last_applied) = (state, last_applied),
                // The journal still has its first record, so the state can be rebuilt.
                Err(error) if first == 1 => {
                    tracing::warn!(
                        name = &*self.name,
                        %error,
                        "failed to decode the snapshot; rebuilding the state from the records"
                    );
                }
                Err(error) => {
                    return Err(JournalError::Snapshot { name: self.name.to_string(), why: error });
                }
            }
            (self.last_snapshot, self.hold) = (Some((0, state.len() as u64)), None);
        }
        self.records = Some(self.journal.records(self.last_applied + 1));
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
            let (mut snapshot, first) = self.read_snapshot(&name).await?;
            match snapshot.as_mut().map(|snapshot| self.convert(snapshot)) {
                Some(Err(error @ DecodeError::SchemaMismatch { here, .. })) => {
                    name = format!("{name} {here:016x}").into();
                    mismatch = Some(error);
                }
                _ => break (snapshot, first),
            }
        };
        let Some(error) = mismatch else { return Ok((snapshot, first)) };
        if snapshot.is_none() {
            if first > 1 {
                return Err(JournalError::SnapshotSchema {
                    name: self.name.to_string(),
                    why: error,
                });
            }
            let journal = &*self.journal.name;
            let unused = self.follower();
            tracing::warn!(
                journal,
                unused,
                %error,
                "snapshot has another schema; rebuilding the state"
            );
        }
        self.rename(name);
        Ok((snapshot, first))
    }

    /// Converts a snapshot into this build's layout. Fails if the snapshot has another schema, or
    /// other fields, because a default is not the result of a fold.
    fn convert(&self, snapshot: &mut Snapshot) -> Result<(), DecodeError> {
        let stored = &*snapshot.format;
        // Without a converter, the state is decoded as an `S` whatever its wire name is.
        let decoded_as = if self.converter(stored).is_some() { stored } else { format::of::<S>() };
        let stored = format::join(format::wire_name(decoded_as), format::split(stored).1);
        let own = &[format::descriptor::<S>(), format::descriptor::<M>()];
        let local = LocalTypes { registry: &self.journal.core.registry, own };
        if let Some(conversion) = local.plan(&stored, Usage::Snapshot)? {
            snapshot.state = conversion.apply(&snapshot.state)?.bytes;
        }
        Ok(())
    }

    /// Returns the registered decoder from a snapshot's format to `S`. A named fold may find an
    /// earlier version of its type.
    fn converter(&self, stored: &str) -> Option<&'static CodecEntry> {
        let wire_name = format::wire_name(stored);
        let entry = self.journal.core.registry.find(wire_name).or_else(|| S::ENTRY(wire_name));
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
        let task_store = store.clone();
        let read = move || {
            let tables = task_store.backend();
            let mut snapshot = tables.snapshot(&journal, &name)?;
            if let Some(Snapshot { format, .. }) = &mut snapshot {
                *format = layouts::complete(tables, std::mem::take(format))?;
            }
            Ok((snapshot, tables.first(&journal)?))
        };
        async move { store.run_blocking(&core, read).await.unwrap_or(Ok((None, 1))) }
    }

    /// Returns the format of a snapshot. The format of the records is included, because a program
    /// with another record schema skips records that this program reads.
    fn format(codec: &str) -> String {
        format!("{} {}", format::with_codec::<S>(codec), format::of::<M>())
    }

    fn rename(&mut self, name: Arc<str>) {
        self.name = name;
        self.hold = Some(self.journal.store.journals().hold(&self.journal.name, &self.follower()));
    }

    /// Returns whether a snapshot is due.
    ///
    /// A snapshot is due once `min_bytes` bytes of records, and at least twice the size of the
    /// previous snapshot, have been read since that snapshot. The first snapshot is also due as
    /// soon as the fold has caught up.
    fn is_snapshot_due(&self, min_bytes: u64) -> bool {
        let read = self.records.as_ref().map_or(0, Records::bytes);
        match self.last_snapshot {
            Some((before, size)) => read - before >= min_bytes.max(2 * size),
            None => {
                self.last_applied > 0 && (min_bytes == SNAPSHOT_INTERVAL_BYTES || read >= min_bytes)
            }
        }
    }

    async fn save_snapshot(&mut self) -> Result<(), JournalError> {
        let core = &self.journal.core;
        // The previous snapshot stays, so that a build with the newer type folds those records.
        if self.records.as_ref().is_some_and(Records::has_read_incompletely) {
            let subject = Subject::new(SubjectKind::Message, format::wire_name(format::of::<M>()));
            core.diagnostics().report(Diagnostic::new(
                Code::MessageFieldsDropped,
                subject,
                INCOMPLETE,
            ));
            self.last_snapshot = Some((self.records.as_ref().map_or(0, Records::bytes), 0));
            return Ok(());
        }
        let (codec, state) = core.encode_stored(&self.state)?;
        let progress = (self.records.as_ref().map_or(0, Records::bytes), state.len() as u64);
        // The previous snapshot stays, and with it the records that the state is rebuilt from.
        if let Err(error) = check_round_trip(&self.state, codec, S::MANIFEST, &state) {
            let message = "a snapshot was not stored, because this build cannot decode it";
            core.diagnostics().report_unreadable(message, &error);
            self.last_snapshot = Some(progress);
            return Ok(());
        }
        let journal = Arc::clone(&self.journal.name);
        let name = Arc::clone(&self.name);
        let number = self.last_applied;
        let format = Self::format(codec);
        self.journal
            .store
            .write(vec![WriteOp::Snapshot { journal, name, number, format, state }])
            .await?;
        self.last_snapshot = Some(progress);
        self.hold = None;
        Ok(())
    }
}

impl<M, S, F> Fold<M, S, F> {
    /// Returns the follower name under which the journal
    /// [retains](super::Retention::UntilConfirmed) records for this fold. Pass the name to
    /// [`remove_follower`](Journal::remove_follower) to release the records.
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

/// The minimum number of record bytes between two snapshots, once the fold has caught up.
const SNAPSHOT_INTERVAL_BYTES: u64 = 64 << 10;
/// The minimum number of record bytes between two snapshots while the fold is catching up.
const CATCH_UP_SNAPSHOT_INTERVAL_BYTES: u64 = 64 << 20;
const INCOMPLETE: &str = "a fold stores no snapshots, because it has read records with fields or \
    variants that this build does not know; deploy the newer build, or `ignore` the fields";
