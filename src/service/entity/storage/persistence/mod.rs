//! Entity persistence: a state is read from the store on activation, and committed together with
//! the effects of each turn that changes anything.

mod writes;

use std::any::TypeId;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::OnceCell;

pub(crate) use self::writes::{Cancelled, Writes, token_of};
use super::collections::DeclaredCollection;
pub(crate) use super::persist_error::PersistError;
use super::store_clock::StoreClock;
use crate::deterministic::HashMap;
use crate::node::core::Core;
use crate::node::{Encoded, EntityId};
pub(crate) use crate::service::journal::Version;
use crate::service::journal::{Emitter, JournalError, Store, StoreError};
pub(crate) use crate::store::collections::Revision;
pub(crate) use crate::store::indexes::{Entries, IndexValues};
use crate::store::pending::{BucketQuery, DueBucket, DueKeys, DueQuery, DueRows, DueScan};
use crate::store::receipts::{ReceiptQuery, StoredReplies};
use crate::store::{EncodedState, Outcome, WriteError, WriteOp};

/// The store of a kind on this node.
pub(crate) struct EntityStore {
    kind: Arc<str>,
    store: Store,
    /// The epoch that this node has claimed in the store, by shard.
    claims: Mutex<HashMap<u16, u64>>,
    /// The journals to which the entities emit events.
    journals: Vec<Emitter>,
    collections: Arc<[DeclaredCollection]>,
    /// Whether a state may have been written since the last round of the index audit.
    has_written_state: AtomicBool,
    has_begun_commit: AtomicBool,
    first_commit: Option<FirstCommit>,
    /// Set once `first_commit` has succeeded.
    may_commit: OnceCell<()>,
}

/// What must succeed before a host first changes its store.
pub(crate) type FirstCommit = Box<dyn Fn() -> Condition + Send + Sync>;
type Condition = Pin<Box<dyn Future<Output = Result<(), PersistError>> + Send>>;

/// The content of a commit.
pub(crate) struct Commit<'a> {
    /// The version that the stored state must have, or `None` if the commit does not depend on it.
    pub(crate) base: Option<Version>,
    /// The new state, if it has changed. The inner `None` removes the state. Requires `base`.
    pub(crate) state: Option<Option<&'a Encoded>>,
    /// The index entries of the new state.
    pub(crate) entries: Option<&'a Entries>,
    pub(crate) ops: &'a [WriteOp],
}

/// The result of reading an entity.
pub(crate) struct Stored {
    /// `None` if the entity has no stored state.
    pub(crate) state: Option<Encoded>,
    /// The base for the entity's next write.
    pub(crate) version: Version,
    /// The revision of the entity's rows. It is read only if the kind has collections.
    pub(crate) revision: Revision,
}

impl EntityStore {
    pub(crate) fn new(kind: Arc<str>, store: Store, journals: Vec<Emitter>) -> Self {
        Self {
            kind,
            store,
            claims: Mutex::default(),
            journals,
            collections: Arc::default(),
            has_written_state: AtomicBool::new(false),
            has_begun_commit: AtomicBool::new(false),
            first_commit: None,
            may_commit: OnceCell::new(),
        }
    }

    pub(crate) fn with_first_commit(self, first_commit: Option<FirstCommit>) -> Self {
        Self { first_commit, ..self }
    }

    pub(crate) fn with_collections(self, collections: Vec<DeclaredCollection>) -> Self {
        Self { collections: collections.into(), ..self }
    }

    pub(crate) fn collections(&self) -> &Arc<[DeclaredCollection]> {
        &self.collections
    }

    pub(crate) fn id(&self) -> u128 {
        self.store.id()
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Returns whether a state may have been written since the last call.
    pub(crate) fn take_has_written_state(&self) -> bool {
        self.has_written_state.swap(false, Ordering::Relaxed)
    }

    /// Returns whether any commit of this host may have changed the store.
    pub(crate) fn has_begun_commit(&self) -> bool {
        self.has_begun_commit.load(Ordering::Relaxed)
    }

    pub(crate) fn journal(&self, event_type: TypeId) -> Option<&Emitter> {
        self.journals.iter().find(|journal| journal.event_type == event_type)
    }

    /// Fences off earlier owners of the shard, and returns the entity's latest state. Concurrent
    /// calls share round trips.
    pub(crate) async fn read(
        &self,
        (shard, entity): (u16, &EntityId),
    ) -> Result<Stored, PersistError> {
        if !self.collections.is_empty() {
            return Box::pin(self.read_with_revision(shard, entity)).await;
        }
        if !self.has_claimed(shard, entity.number) {
            // The read runs concurrently with the claim, and may miss a last write by an earlier
            // owner. The versions then differ, and the state is read again.
            let claim = async {
                let claim = self.store.begin_epoch_with_version(
                    &self.kind,
                    shard,
                    entity.number,
                    &entity.key,
                );
                claim.await.map_err(PersistError::from_store)
            };
            let both = Box::pin(async { tokio::try_join!(claim, self.read_state(entity)) });
            let (version, stored) = both.await?;
            self.claims.lock().insert(shard, entity.number);
            if stored.version == version {
                return Ok(stored);
            }
        }
        self.read_state(entity).await
    }

    async fn read_state(&self, entity: &EntityId) -> Result<Stored, PersistError> {
        let state = self.store.entity(&self.kind, &entity.key).await;
        Ok(Stored::new(state.map_err(PersistError::from_store)?, Revision::NONE))
    }

    /// Claims the epoch first, because the version would not reveal a last change of only rows.
    async fn read_with_revision(
        &self,
        shard: u16,
        entity: &EntityId,
    ) -> Result<Stored, PersistError> {
        self.claim(shard, entity.number).await?;
        let stored = self.store.entity_with_revision(&self.kind, &entity.key).await;
        let (state, revision) = stored.map_err(PersistError::from_store)?;
        Ok(Stored::new(state, revision))
    }

    /// Reads the database's time, unless `clock` already follows it.
    pub(crate) async fn synchronize(&self, clock: &StoreClock) -> Result<(), PersistError> {
        if clock.synchronized.initialized() || !self.store.capabilities().has_clock {
            return Ok(());
        }
        let nothing = DueScan { kind: Arc::clone(&self.kind), ..DueScan::default() };
        let scan = async || self.due_keys(nothing, clock).await.map(drop);
        // Boxed, so that this rare read does not enlarge every activation.
        Box::pin(clock.synchronized.get_or_try_init(scan)).await.map(drop)
    }

    /// Returns up to `limit` buckets that have stored messages. Concurrent calls share round trips.
    pub(crate) async fn due_buckets(
        &self,
        limit: usize,
        clock: &StoreClock,
    ) -> Result<Vec<DueBucket>, StoreError> {
        let requested_at = clock.instant();
        let query = BucketQuery { kind: Arc::clone(&self.kind), limit };
        let found = self.store.session().due_buckets(query).await?;
        clock.observe(requested_at, found.server_time);
        Ok(found.value)
    }

    /// Runs a scan for entities with stored messages.
    pub(crate) async fn due_keys(
        &self,
        scan: DueScan,
        clock: &StoreClock,
    ) -> Result<DueKeys, PersistError> {
        let requested_at = clock.instant();
        let found = self.store.session().due_keys(scan).await.map_err(PersistError::from_store)?;
        clock.observe(requested_at, found.server_time);
        Ok(found.value)
    }

    /// Claims the shard's epoch, and then reads the due messages of an entity.
    pub(crate) async fn due_rows(
        &self,
        (shard, entity): (u16, &EntityId),
        posts_after: u64,
        except: &[u64],
        clock: &StoreClock,
    ) -> Result<DueRows, PersistError> {
        self.claim(shard, entity.number).await?;
        let requested_at = clock.instant();
        let (kind, key) = (Arc::clone(&self.kind), Arc::clone(&entity.key));
        let query = DueQuery { kind, key, posts_after, except: except.to_vec(), now: clock.now() };
        let rows = self.store.due_rows(query).await;
        let rows = rows.map_err(PersistError::from_store)?;
        clock.observe(requested_at, rows.server_time);
        Ok(rows.value)
    }

    /// Claims the shard's epoch, and then looks up receipts of an entity.
    pub(crate) async fn receipts(
        &self,
        (shard, entity): (u16, &EntityId),
        ids: Vec<Arc<str>>,
    ) -> Result<StoredReplies, PersistError> {
        self.claim(shard, entity.number).await?;
        let query =
            ReceiptQuery { kind: Arc::clone(&self.kind), key: Arc::clone(&entity.key), ids };
        self.store.receipts(query).await.map_err(PersistError::from_store)
    }

    /// Lists a page of the keys of stored entities in a range of slots, starting after the key
    /// `after` in the first slot. Concurrent calls share round trips.
    pub(crate) async fn keys(
        &self,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
    ) -> Result<Vec<Arc<str>>, PersistError> {
        self.store
            .session()
            .keys(Arc::clone(&self.kind), slots, after, KEYS_PER_PAGE)
            .await
            .map_err(PersistError::from_store)
    }

    /// Writes a commit atomically, and waits until it is durable. After an error, read the entity
    /// again.
    ///
    /// The store checks the epoch and the version of the state even if the state is unchanged, so a
    /// former owner cannot overwrite an acknowledged write. The version is a digest of the stored
    /// bytes, and therefore also reveals a change that was made with SQL.
    pub(crate) async fn commit(
        &self,
        core: &Core,
        (shard, entity): (u16, &EntityId),
        commit: &Commit<'_>,
    ) -> Result<(), PersistError> {
        self.check_event_types(core, commit.ops).await?;
        if !self.may_commit.initialized() && (commit.state.is_some() || !commit.ops.is_empty()) {
            // Boxed, so that the future of a commit stays small.
            Box::pin(self.begin_first_commit()).await?;
        }
        if commit.entries.is_some() {
            self.has_written_state.store(true, Ordering::Relaxed);
        }
        self.write_commit((shard, entity), commit).await
    }

    async fn begin_first_commit(&self) -> Result<(), PersistError> {
        self.has_begun_commit.store(true, Ordering::Relaxed);
        let condition = || async {
            match &self.first_commit {
                Some(condition) => condition().await,
                None => Ok(()),
            }
        };
        self.may_commit.get_or_try_init(condition).await.copied()
    }

    async fn write_commit(
        &self,
        (shard, entity): (u16, &EntityId),
        commit: &Commit<'_>,
    ) -> Result<(), PersistError> {
        for _ in 0..2 {
            let ops = [self.state_op(shard, entity, commit)].into_iter();
            let ops = ops.chain(commit.ops.iter().cloned()).collect();
            let error = match self.store.write_or_reject(ops).await {
                Ok(Outcome::Stale) => return Err(PersistError::Stale),
                Ok(_) => return Ok(()),
                Err(WriteError { error, is_rejected: true }) => {
                    return Err(PersistError::Rejected(error.to_string()));
                }
                Err(WriteError { error, .. }) => error,
            };
            // The write may still be in transit to the database. The next read has to claim the
            // epoch again, and the store commits that claim only after this write has arrived or
            // can no longer arrive.
            self.claims.lock().remove(&shard);
            match error {
                // A database failover has lost the claim, and may have lost a later owner's claim
                // too. Only the version check makes the second attempt safe.
                StoreError::Refused { highest } if highest < entity.number => {
                    self.claim(shard, entity.number).await?;
                }
                error => return Err(PersistError::from_store(error)),
            }
        }
        Err(PersistError::Failed(
            "the store keeps losing the epoch of the entity's shard".to_owned(),
        ))
    }

    /// Returns the operation that fences a commit, and writes its state.
    fn state_op(&self, shard: u16, entity: &EntityId, commit: &Commit<'_>) -> WriteOp {
        let kind = Arc::clone(&self.kind);
        let key = Arc::clone(&entity.key);
        let epoch = entity.number;
        let Some((state, base)) = commit.state.zip(commit.base) else {
            return WriteOp::CheckEntity { kind, shard, epoch, key, base: commit.base };
        };
        let state = state.map(|state| (state.wire_name.clone(), state.payload.clone()));
        WriteOp::WriteEntity {
            kind,
            shard,
            epoch,
            key,
            base,
            state,
            entries: commit.entries.cloned(),
        }
    }

    /// Fails if `ops` append to a journal whose records are of another type.
    async fn check_event_types(&self, core: &Core, ops: &[WriteOp]) -> Result<(), PersistError> {
        for emitter in &self.journals {
            let appends = |op: &WriteOp| matches!(op, WriteOp::Append { journal, .. } if journal == emitter.name());
            if ops.iter().any(appends) {
                let checked = emitter.check_stored_type(core).await;
                checked.map_err(|error| match error {
                    JournalError::Store(_) => PersistError::Failed(error.to_string()),
                    _ => PersistError::Rejected(error.to_string()),
                })?;
            }
        }
        Ok(())
    }

    /// Checks whether this node can currently read and write entity states. Times out after 3 s.
    pub(crate) async fn probe(&self) -> Result<(), PersistError> {
        self.store.probe_entities().await.map_err(PersistError::from_store)
    }

    fn has_claimed(&self, shard: u16, epoch: u64) -> bool {
        self.claims.lock().get(&shard) == Some(&epoch)
    }

    /// Stores the shard's epoch, so that no earlier owner can write any more.
    ///
    /// A shard is claimed when its first entity starts, and not in advance, because the claims of
    /// an idle second cluster would make the store reject the first cluster's writes.
    async fn claim(&self, shard: u16, epoch: u64) -> Result<(), PersistError> {
        if !self.has_claimed(shard, epoch) {
            self.store
                .begin_epoch(&self.kind, shard, epoch)
                .await
                .map_err(PersistError::from_store)?;
            self.claims.lock().insert(shard, epoch);
        }
        Ok(())
    }
}

impl Stored {
    pub(crate) fn new(state: Option<EncodedState>, revision: Revision) -> Self {
        let state = state.map(|(wire_name, payload)| Encoded { wire_name, payload });
        Self { version: version_of(state.as_ref()), state, revision }
    }
}

/// Returns the version that the store has after `state` is written.
pub(crate) fn version_of(state: Option<&Encoded>) -> Version {
    state.map_or(Version::NONE, |state| Version::of(&state.wire_name, &state.payload))
}

/// The number of keys per page of a listing.
const KEYS_PER_PAGE: usize = 1_000;

#[cfg(all(test, feature = "testkit", feature = "tcp"))]
mod tests;
