//! Event sourcing: a state that is built from a periodic snapshot and the records appended since
//! the snapshot.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::records::{Record, Records};
use super::{Journal, JournalError};
use crate::codec::{Codec, CodecEntry, CodecFault, DecodeError, RemoteMessage};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::format::{self, LocalTypes, Usage};
use crate::node::diagnostics::check_round_trip;
use crate::store::layouts;
use crate::store::{
    Backend, RetentionHold, Snapshot, StoreError, WriteOp, age_of, snapshot_follower, snapshot_name,
};

/// A state that is built from the records of a journal. The store keeps a snapshot of the state, so
/// a restart replays only the most recent records.
///
/// The state includes every record from the first one, without gaps. If a record is unreadable or
/// was deleted, [`state`](Self::state) fails instead of passing the record.
///
/// A snapshot is neither read nor overwritten if its state has another type or other fields, or if
/// it was written with another schema hash for a type that does not declare `evolve`. The fold
/// rebuilds its state from the records and appends a suffix to its name, or fails if the first
/// records are gone. As after any change of name, [`Journal::remove_follower`] releases the records
/// that are kept for the unused snapshot.
///
/// After a fold has skipped an unknown field or variant in a record, the fold stores no snapshots,
/// so that a newer build reads that record again.
pub struct Fold<M, S, F> {
    journal: Journal<M>,
    name: Arc<str>,
    /// The name of the snapshot to start from if this fold has none.
    predecessor: Option<Arc<str>>,
    state: S,
    step: F,
    /// The record reader, or `None` until the snapshot has been loaded.
    records: Option<Records<M>>,
    /// The number of the last record that was applied to the state.
    last_applied: u64,
    /// The time of the first applied record that no snapshot includes.
    unsaved_since: Option<SystemTime>,
    /// The number of record bytes that had been read when the last snapshot was written, and the
    /// size of that snapshot. `None` if there is no snapshot.
    last_snapshot: Option<(u64, u64)>,
    /// Protects the records from retention until the first snapshot registers the fold in the
    /// store. `None` afterwards.
    hold: Option<RetentionHold>,
}

/// The result of a search for a snapshot.
struct Search {
    /// The name under which this build's snapshot is, or would be, stored.
    name: Arc<str>,
    /// The snapshot, in this build's layout.
    snapshot: Option<Snapshot>,
    /// The reason why a snapshot under a shorter name is unusable.
    mismatch: Option<DecodeError>,
    /// The number of the journal's first record.
    first: u64,
}

impl<M: RemoteMessage> Journal<M> {
    /// Creates a fold, which builds a state by applying `step` to each record in order. `state` is
    /// the initial state.
    ///
    /// `name` identifies the fold's snapshot within the journal. Give each `step` its own name, and
    /// change the name when the behavior of `step` changes, so that the state is rebuilt.
    ///
    /// ```standalone_crate
    /// # use tellwire::Node;
    /// # use tellwire::Store;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await?;
    /// let payments = node.journal::<u64>("payments", &Store::in_memory())?;
    /// let mut total = payments.fold("total", 0_u64, |total, payment| *total += payment.message);
    /// payments.append_all(&[250, 300]).await?;
    /// assert_eq!(total.state().await?, &550);
    /// # Ok(()) }
    /// ```
    pub fn fold<S, F>(&self, name: &str, state: S, step: F) -> Fold<M, S, F>
    where
        S: RemoteMessage,
        F: FnMut(&mut S, Record<M>),
    {
        Fold {
            journal: self.clone(),
            name: name.into(),
            predecessor: None,
            state,
            step,
            records: None,
            last_applied: 0,
            unsaved_since: None,
            last_snapshot: None,
            hold: Some(self.store.journals().hold(&self.name, &snapshot_follower(name))),
        }
    }
}

impl<M, S, F> Fold<M, S, F>
where
    M: RemoteMessage,
    S: RemoteMessage,
    F: FnMut(&mut S, Record<M>),
{
    /// Starts from a copy of the snapshot `name` if this fold has no snapshot yet. Use this method
    /// to rename a fold whose first records are gone; [`JournalError::NoSnapshot`] lists the names.
    ///
    /// Adopt only a snapshot that the same `step` has built. The adopted snapshot remains for a
    /// rollback, and retains records until you [remove](Journal::remove_follower) the follower
    /// `fold <name>`.
    #[must_use]
    pub fn adopt(mut self, name: &str) -> Self {
        self.predecessor = Some(name.into());
        self
    }

    /// Applies all records that the state does not yet include, and returns the state.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError`] if the store fails, if a record or the snapshot is unreadable, or
    /// if records are [gone](JournalError::Gone). The next call tries the same record again.
    ///
    /// With [`Retention::For`](super::Retention::For) or `Bytes`, each call that applies a record
    /// also stores a snapshot, and fails if the state cannot be stored.
    pub async fn state(&mut self) -> Result<&S, JournalError> {
        match self.catch_up().await {
            // A fold of the same name may have stored a snapshot that includes the records.
            Err(JournalError::Gone { .. }) => self.catch_up().await?,
            result => result?,
        }
        let is_at_risk = |time| self.is_expiring() || age_of(time) >= MAX_UNSAVED_AGE;
        if self.unsaved_since.is_some_and(is_at_risk)
            || self.is_snapshot_due(SNAPSHOT_INTERVAL_BYTES)
        {
            self.save_snapshot().await?;
        }
        Ok(&self.state)
    }

    async fn catch_up(&mut self) -> Result<(), JournalError> {
        if self.records.is_none() {
            self.load_snapshot().await?;
        }
        while let Some(records) = &mut self.records {
            let Some(record) = records.next_without_skipping().await? else { break };
            let expected = self.last_applied + 1;
            if record.number > expected {
                self.records = None;
                return Err(JournalError::Gone { first: expected, last: record.number - 1 });
            }
            self.last_applied = record.number;
            self.unsaved_since.get_or_insert(record.time);
            (self.step)(&mut self.state, record);
            if self.is_snapshot_due(CATCH_UP_SNAPSHOT_INTERVAL_BYTES) {
                self.save_snapshot().await?;
            }
        }
        Ok(())
    }

    /// Loads the snapshot, if there is one, and opens the reader at the next record.
    async fn load_snapshot(&mut self) -> Result<(), JournalError> {
        format::check_storable::<S>()?;
        let Search { name, snapshot, mismatch, first } = self.find(Arc::clone(&self.name)).await?;
        if let Some(snapshot) = snapshot {
            self.restore(&snapshot, first)?;
            (self.name, self.hold) = (name, None);
        } else if self.last_applied == 0 {
            self.start_without_snapshot(mismatch, first).await?;
            if name != self.name {
                let journal = &*self.journal.name;
                let unused = self.follower();
                tracing::warn!(journal, unused, "snapshot has another schema, and is not used");
                self.rename(name);
            }
        }
        if self.last_applied + 1 < first {
            return Err(JournalError::Gone { first: self.last_applied + 1, last: first - 1 });
        }
        self.records = Some(self.journal.records(self.last_applied + 1));
        Ok(())
    }

    /// Continues from the fold's own snapshot, unless the state is already further.
    fn restore(&mut self, snapshot: &Snapshot, first: u64) -> Result<(), JournalError> {
        match self.decode(snapshot) {
            Ok(_) if snapshot.number < self.last_applied => {}
            Ok(state) => (self.state, self.last_applied) = (state, snapshot.number),
            // The journal still has its first record, so the state can be rebuilt.
            Err(error) if first == 1 => tracing::warn!(
                name = &*self.name,
                %error,
                "failed to decode the snapshot; rebuilding the state from the records"
            ),
            Err(why) => return Err(JournalError::Snapshot { name: self.name.to_string(), why }),
        }
        self.last_snapshot = Some((0, snapshot.state.len() as u64));
        Ok(())
    }

    /// Adopts the snapshot of the predecessor. Otherwise, fails if the first records are gone.
    async fn start_without_snapshot(
        &mut self,
        mismatch: Option<DecodeError>,
        first: u64,
    ) -> Result<(), JournalError> {
        if let Some(predecessor) = self.predecessor.clone() {
            let search = self.find(predecessor).await?;
            if let Some(adopted) = self.adoptable(&search) {
                (self.state, self.last_applied) = adopted;
                return Ok(());
            }
        }
        if first == 1 {
            return Ok(());
        }
        let name = self.name.to_string();
        Err(match mismatch {
            Some(why) => JournalError::SnapshotSchema { name, why },
            None => JournalError::NoSnapshot { name, first, adoptable: self.candidates().await? },
        })
    }

    /// Returns the names of the snapshots that this fold can adopt.
    async fn candidates(&mut self) -> Result<Vec<String>, JournalError> {
        let read = query(self.journal.clone(), |tables, journal| tables.read_followers(journal));
        let mut followers = read.await?;
        followers.sort_unstable();
        let mut names = Vec::new();
        for follower in &followers {
            let Some(name) = snapshot_name(follower) else { continue };
            let search = self.find(name.into()).await?;
            if *search.name == *name && self.adoptable(&search).is_some() {
                names.push(name.to_owned());
            }
            if names.len() == MAX_CANDIDATES {
                break;
            }
        }
        Ok(names)
    }

    /// Returns the state and the last record of a snapshot, if all later records are retained.
    fn adoptable(&self, search: &Search) -> Option<(S, u64)> {
        let snapshot = search.snapshot.as_ref().filter(|it| it.number + 1 >= search.first)?;
        Some((self.decode(snapshot).ok()?, snapshot.number))
    }

    /// Searches for the snapshot of this name that matches this program's types.
    ///
    /// Any other snapshot is preserved, in case its writer's version is deployed again. This
    /// program stores a separate snapshot, with its schema hash or wire name appended to the name.
    async fn find(&mut self, mut name: Arc<str>) -> Result<Search, JournalError> {
        let mut mismatch = None;
        loop {
            let (mut snapshot, first) = self.read_snapshot(&name).await?;
            let wire_name = format::wire_name(format::of::<S>());
            match snapshot.as_mut().map(|snapshot| self.convert(snapshot)) {
                Some(Err(error @ DecodeError::SchemaMismatch { here, .. })) => {
                    name = format!("{name} {here:016x}").into();
                    mismatch = Some(error);
                }
                Some(Err(error)) => {
                    name = format!("{name} {wire_name}").into();
                    mismatch = Some(error);
                }
                _ if snapshot.as_ref().is_some_and(|snapshot| self.has_other_type(snapshot)) => {
                    name = format!("{name} {wire_name}").into();
                }
                _ => return Ok(Search { name, snapshot, mismatch, first }),
            }
        }
    }

    /// Returns whether the snapshot is known to hold neither an `S` nor an earlier version of `S`.
    fn has_other_type(&self, snapshot: &Snapshot) -> bool {
        let stored = format::wire_name(&snapshot.format);
        // The oldest snapshots have no format.
        !stored.is_empty()
            && stored != format::wire_name(format::of::<S>())
            && self.converter(stored).is_none()
    }

    fn decode(&self, snapshot: &Snapshot) -> Result<S, CodecFault> {
        match self.converter(&snapshot.format) {
            Some(entry) => entry.decode(&snapshot.state).map_err(|error| error.fault().clone()),
            None => S::Codec::decode(&snapshot.state),
        }
    }

    /// Converts a snapshot into this build's layout. Fails if the snapshot has another schema, or
    /// other fields, because a default is not the result of a fold.
    fn convert(&self, snapshot: &mut Snapshot) -> Result<(), DecodeError> {
        let stored = &*snapshot.format;
        // Without a converter, the snapshot's hashes are compared with those of `S`.
        let decoded_as = if self.converter(stored).is_some() { stored } else { format::of::<S>() };
        let stored = format::join(format::wire_name(decoded_as), format::split(stored).1);
        let own = &[format::descriptor::<S>(), format::descriptor::<M>()];
        let local = LocalTypes { registry: &self.journal.core.registry, own };
        if let Some(conversion) = local.plan(&stored, Usage::Snapshot)? {
            snapshot.state = conversion.apply(&snapshot.state)?.bytes;
        }
        Ok(())
    }

    /// Returns the registered decoder from a snapshot's format to `S`. A fold may find an earlier
    /// version of its type.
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
        let name = Arc::clone(name);
        query(self.journal.clone(), move |tables, journal| {
            let mut snapshot = tables.snapshot(journal, &name)?;
            if let Some(Snapshot { format, .. }) = &mut snapshot {
                *format = layouts::complete(tables, std::mem::take(format))?;
            }
            Ok((snapshot, tables.first(journal)?))
        })
    }

    /// Returns the format of a snapshot. The format of the records is included, because a program
    /// with another record schema may read the records differently.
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
            Some((before, size)) => read.saturating_sub(before) >= min_bytes.max(2 * size),
            None => {
                self.last_applied > 0 && (min_bytes == SNAPSHOT_INTERVAL_BYTES || read >= min_bytes)
            }
        }
    }

    /// Returns whether retention may delete records that are not in the snapshot.
    fn is_expiring(&self) -> bool {
        self.journal.store.journals().is_expiring(&self.journal.name)
    }

    async fn save_snapshot(&mut self) -> Result<(), JournalError> {
        let core = &self.journal.core;
        // The previous snapshot stays, so that a build with the newer type folds those records.
        if self.records.as_ref().is_some_and(Records::has_read_incompletely) {
            if self.is_expiring() {
                return Err(JournalError::UnknownFields { name: self.name.to_string() });
            }
            let subject = Subject::new(SubjectKind::Message, format::wire_name(format::of::<M>()));
            core.diagnostics().report(Diagnostic::new(
                Code::MessageFieldsDropped,
                subject,
                INCOMPLETE,
            ));
            self.last_snapshot = Some((self.records.as_ref().map_or(0, Records::bytes), 0));
            self.unsaved_since = None;
            return Ok(());
        }
        let (codec, state) = core.encode_stored(&self.state)?;
        let progress = (self.records.as_ref().map_or(0, Records::bytes), state.len() as u64);
        // The previous snapshot stays, and with it the records that the state is rebuilt from.
        if let Err(error) = check_round_trip(&self.state, codec, S::MANIFEST, &state) {
            if self.is_expiring() {
                return Err(error.into());
            }
            let message = "a snapshot was not stored, because this build cannot decode it";
            core.diagnostics().report_unreadable(message, &error);
            (self.last_snapshot, self.unsaved_since) = (Some(progress), None);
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
        (self.last_snapshot, self.unsaved_since) = (Some(progress), None);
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

/// Runs a read on a blocking thread, and passes it the name of the journal.
async fn query<M, T: Send + 'static>(
    journal: Journal<M>,
    read: impl FnOnce(&dyn Backend, &str) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let Journal { core, store, name, .. } = journal;
    let reader = store.clone();
    let result = store.run_blocking(&core, move || read(reader.backend(), &name)).await;
    result.unwrap_or_else(|| Err(store.backend().store_error("this node has stopped")))
}

/// The maximum number of snapshots that an error lists.
const MAX_CANDIDATES: usize = 16;
/// The age of an applied record at which a snapshot is due. Another node, or a later call of
/// `set_retention`, may let the record expire.
const MAX_UNSAVED_AGE: Duration = Duration::from_secs(600);
/// The minimum number of record bytes between two snapshots, once the fold has caught up.
const SNAPSHOT_INTERVAL_BYTES: u64 = 64 << 10;
/// The minimum number of record bytes between two snapshots while the fold is catching up.
const CATCH_UP_SNAPSHOT_INTERVAL_BYTES: u64 = 64 << 20;
const INCOMPLETE: &str = "a fold stores no snapshots, because it has read records with fields or \
    variants that this build does not know; deploy the newer build, or `ignore` the fields";
