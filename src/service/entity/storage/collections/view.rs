//! The rows of an active entity as its handler sees them.
//!
//! ```text
//! the store  <  the commit in flight  <  the open batch  <  the current turn
//! ```
//!
//! A read copies the uncommitted changes, and then queries the store. The commits continue in the
//! meantime, so the store may already have some of those changes, which is harmless. The store's
//! revision must be one of the entity's own. Otherwise another owner has changed the rows, and the
//! stored rows do not match the state in memory.
//!
//! Revisions are random, because a counter could repeat after a failover of the database. Every
//! commit of a kind with collections checks the revision, and every read returns the revision from
//! the same snapshot as the rows. Nothing is cached after a commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::overlay::Overlay;
use super::{DeclaredCollection, EncodedPage};
use crate::format::KeptFields;
use crate::node::clock::now;
use crate::node::{EffectError, EntityId};
use crate::service::entity::pdu::rows::RowRange;
use crate::service::entity::storage::persist_error::PersistError;
use crate::store::collections::{Revision, RowChange, RowQuery, StoredRows};
use crate::store::{EncodedState, Store, WriteOp};

/// What the task, the commits and the handler of an entity share about its rows.
pub(crate) struct RowView {
    store: Store,
    kind: Arc<str>,
    key: Arc<str>,
    collections: Arc<[DeclaredCollection]>,
    /// The wait after which a read that is given up counts as a failure of the store.
    patience: Duration,
    layers: Mutex<Layers>,
    turn: Mutex<Turn>,
}

#[derive(Default)]
struct Layers {
    committed: Revision,
    in_flight: Option<Layer>,
    open: Option<Layer>,
    /// Whether a state is stored or staged.
    has_state: bool,
    /// The collections that are known to have no stored row with the other type of ID.
    checked: BTreeSet<Arc<str>>,
}

/// The changes of one commit.
struct Layer {
    revision: Revision,
    changes: BTreeMap<Arc<str>, BTreeMap<Vec<u8>, Option<EncodedState>>>,
}

/// The ID of a row and its new value, which is `None` for a removal.
type Change<'a> = (&'a [u8], Option<&'a EncodedState>);

/// What the reads of the current turn have found.
#[derive(Default)]
struct Turn {
    /// A read that outlives its turn must not affect a later turn.
    number: u64,
    failure: Option<PersistError>,
    /// The start of each read that is waiting for the store.
    waiting: Vec<Instant>,
    unknown: BTreeMap<(Arc<str>, Vec<u8>), KeptFields>,
    unknown_bytes: usize,
}

/// A read that is waiting for the store.
struct Waiting<'a> {
    view: &'a RowView,
    turn: u64,
    since: Instant,
    is_answered: bool,
}

impl RowView {
    pub(crate) fn new(
        store: Store,
        entity: &EntityId,
        collections: Arc<[DeclaredCollection]>,
        turn_timeout: Option<Duration>,
    ) -> Self {
        Self {
            store,
            kind: Arc::clone(&entity.kind),
            key: Arc::clone(&entity.key),
            collections,
            patience: turn_timeout.map_or(PATIENCE, |timeout| PATIENCE.min(timeout / 2)),
            layers: Mutex::default(),
            turn: Mutex::default(),
        }
    }

    pub(crate) fn collection(&self, name: &str) -> Option<&DeclaredCollection> {
        self.collections.iter().find(|collection| *collection.name == *name)
    }

    pub(crate) fn op(&self, change: RowChange) -> WriteOp {
        WriteOp::Rows { kind: Arc::clone(&self.kind), key: Arc::clone(&self.key), change }
    }

    /// Starts over from what is stored. No commit may be pending.
    pub(crate) fn reset(&self, committed: Revision, has_state: bool) {
        *self.layers.lock() = Layers { committed, has_state, ..Layers::default() };
    }

    pub(crate) fn committed(&self) -> Revision {
        self.layers.lock().committed
    }

    /// Returns whether these writes add a row to an entity that has no state to hold its revision.
    pub(crate) fn needs_state(&self, ops: &[WriteOp]) -> bool {
        !self.layers.lock().has_state && changes_in(ops).any(|(.., value)| value.is_some())
    }

    /// Adds a turn to the open batch.
    pub(crate) fn stage(&self, ops: &[WriteOp], stores_state: bool, random: impl Fn() -> u64) {
        let mut layers = self.layers.lock();
        layers.has_state |= stores_state;
        for (collection, id, value) in changes_in(ops) {
            let has_rows = layers.committed != Revision::NONE
                || layers.in_flight.is_some()
                || layers.open.is_some();
            // Only a row gives an entity its first revision, which needs a state.
            if value.is_none() && !has_rows {
                continue;
            }
            let new =
                || Layer { revision: Revision::from_random(random()), changes: BTreeMap::new() };
            let changes = layers.open.get_or_insert_with(new).changes.entry(Arc::clone(collection));
            changes.or_default().insert(id.to_vec(), value.cloned());
        }
    }

    /// Returns the operation that fences the commit of the open batch.
    pub(crate) fn begin_commit(&self) -> WriteOp {
        let mut layers = self.layers.lock();
        layers.in_flight = layers.open.take();
        let base = layers.committed;
        let new = layers.in_flight.as_ref().map_or(base, |layer| layer.revision);
        self.op(RowChange::Revise { base, new })
    }

    /// Records that the commit in flight has succeeded.
    pub(crate) fn end_commit(&self) {
        let mut layers = self.layers.lock();
        if let Some(layer) = layers.in_flight.take() {
            layers.committed = layer.revision;
        }
    }

    pub(crate) fn current_turn(&self) -> u64 {
        self.turn.lock().number
    }

    /// Ends the current turn, and returns the error if one of its reads has failed.
    pub(crate) fn end_turn(&self) -> Option<PersistError> {
        let mut turn = self.turn.lock();
        let next = Turn { number: turn.number + 1, ..Turn::default() };
        let Turn { failure, waiting, .. } = std::mem::replace(&mut *turn, next);
        failure.or_else(|| waiting.into_iter().find_map(|since| self.stall_since(since)))
    }

    /// Reads a page. `own` are the writes of the turn, which are captured before this call returns.
    pub(crate) fn read<'a>(
        &'a self,
        turn: u64,
        collection: &'a DeclaredCollection,
        range: RowRange,
        own: &[WriteOp],
    ) -> impl Future<Output = Result<EncodedPage, EffectError>> + Send + use<'a> {
        let range = range.of_type(collection.id_type);
        let (mut overlay, revisions) =
            self.capture(collection, own, |changes| Overlay::new(changes, &range));
        // Only `clear` changes a row of the other type, and it removes all of them.
        let other = collection.id_type.other();
        let is_cleared = || {
            let (is_cleared, _) = self.capture(collection, own, |mut changes| {
                Iterator::any(&mut changes, |(id, _)| other.is_type_of(id))
            });
            is_cleared
        };
        let may_miss_rows = self.is_unchecked(collection) && !is_cleared();
        async move {
            if range.limit == 0 {
                return Ok(EncodedPage::default());
            } else if range.is_single() && !overlay.is_empty() {
                return Ok(overlay.apply(StoredRows::default(), &range));
            }
            let page = self.read_page(turn, collection, range, overlay, &revisions);
            if !may_miss_rows {
                return page.await;
            }
            let check = Box::pin(self.check_id_type(turn, collection, &revisions));
            let (checked, page) = tokio::join!(check, page);
            checked.and(page)
        }
    }

    async fn read_page(
        &self,
        turn: u64,
        collection: &DeclaredCollection,
        mut range: RowRange,
        mut overlay: Overlay,
        revisions: &[Revision],
    ) -> Result<EncodedPage, EffectError> {
        loop {
            let mut query = collection.query(&self.kind, &self.key, range.clone());
            query.limit += overlay.removals();
            let stored = self.read_stored(turn, query, revisions).await?;
            let last = stored.rows.last().map(|(id, _)| id.clone());
            let page = overlay.apply(stored, &range);
            // A page that has ended at its size may consist of removed rows.
            match last.filter(|_| page.has_more && page.rows.is_empty()) {
                Some(last) => range.skip_through(last),
                None => return Ok(page),
            }
        }
    }

    /// Returns the operation that removes all rows of a collection, or `None` if it has no rows.
    /// `own` are the writes of the turn, which are captured before this call returns.
    ///
    /// The operation names each row, so the collection is empty after the commit. The store thus
    /// needs no marker for a cleared collection, and `MAX_CLEARED_ROWS` bounds the size of the
    /// commit.
    pub(crate) fn removal_of_all<'a>(
        &'a self,
        turn: u64,
        collection: &'a DeclaredCollection,
        own: &[WriteOp],
    ) -> impl Future<Output = Result<Option<WriteOp>, EffectError>> + Send + use<'a> {
        let (exists, revisions) = self.capture(collection, own, |changes| {
            let mut exists = BTreeMap::new();
            exists.extend(changes.map(|(id, value)| (id.to_vec(), value.is_some())));
            exists
        });
        async move {
            let uncommitted = exists.iter().filter(|(_, exists)| **exists);
            let mut ids = Vec::from_iter(uncommitted.map(|(id, _)| id.clone()));
            let mut range = RowRange::all();
            loop {
                let query = collection.query(&self.kind, &self.key, range.clone());
                let stored = self.read_stored(turn, query, &revisions).await?;
                let last = stored.rows.last().filter(|_| stored.has_more).map(|(id, _)| id.clone());
                let stored_ids = stored.rows.into_iter().map(|(id, _)| id);
                ids.extend(stored_ids.filter(|id| !exists.contains_key(id)));
                if ids.len() > MAX_CLEARED_ROWS {
                    let name = collection.name.to_string();
                    return Err(EffectError::TooManyRows { name, limit: MAX_CLEARED_ROWS });
                }
                let Some(last) = last else { break };
                range.skip_through(last);
            }
            let collection = Arc::clone(&collection.name);
            Ok((!ids.is_empty()).then(|| self.op(RowChange::Remove { collection, ids })))
        }
    }

    /// Remembers the unknown fields of a row that the current turn has read.
    pub(crate) fn remember(&self, collection: &Arc<str>, id: &[u8], fields: KeptFields) {
        let size = id.len() + fields.size();
        let mut turn = self.turn.lock();
        if turn.unknown_bytes <= MAX_UNKNOWN_BYTES
            && turn.unknown.insert((Arc::clone(collection), id.to_vec()), fields).is_none()
        {
            turn.unknown_bytes += size + size_of::<KeptFields>();
        }
    }

    /// Returns the unknown fields of a row that the current turn has read. Fails if the turn has
    /// read more unknown fields than the view can track.
    pub(crate) fn unknown_fields(
        &self,
        collection: &Arc<str>,
        id: &[u8],
    ) -> Result<Option<KeptFields>, EffectError> {
        let turn = self.turn.lock();
        match turn.unknown.get(&(Arc::clone(collection), id.to_vec())) {
            None if turn.unknown_bytes > MAX_UNKNOWN_BYTES => {
                Err(EffectError::TooLarge { size: turn.unknown_bytes, limit: MAX_UNKNOWN_BYTES })
            }
            fields => Ok(fields.cloned()),
        }
    }

    /// Forgets the unknown fields of a row that the current turn has removed.
    pub(crate) fn forget_fields(&self, collection: &Arc<str>, id: &[u8]) {
        self.turn.lock().unknown.remove(&(Arc::clone(collection), id.to_vec()));
    }

    /// Forgets the unknown fields of all rows of a collection that the current turn has cleared.
    pub(crate) fn forget_all_fields(&self, collection: &Arc<str>) {
        self.turn.lock().unknown.retain(|(name, _), _| name != collection);
    }

    /// Returns whether the entity may have stored rows of the other type of ID.
    fn is_unchecked(&self, collection: &DeclaredCollection) -> bool {
        let layers = self.layers.lock();
        layers.committed != Revision::NONE && !layers.checked.contains(&collection.name)
    }

    /// Fails if the entity has stored rows of the other type of ID.
    ///
    /// The check at the start of a kind can be inconclusive, and two builds can both start while a
    /// collection is empty. The first read of a collection in each activation therefore makes this
    /// check, with a concurrent query. The revision guarantees that no other host adds such a row
    /// during the activation.
    async fn check_id_type(
        &self,
        turn: u64,
        collection: &DeclaredCollection,
        revisions: &[Revision],
    ) -> Result<(), EffectError> {
        let query = collection.other_type_query(&self.kind, &self.key);
        if !self.read_stored(turn, query, revisions).await?.rows.is_empty() {
            return Err(EffectError::RowIdType { name: collection.name.to_string() });
        }
        self.layers.lock().checked.insert(Arc::clone(&collection.name));
        Ok(())
    }

    /// Passes the uncommitted changes of a collection to `copy`, from the oldest to the newest.
    /// Also returns the revisions that the store may have.
    fn capture<T>(
        &self,
        collection: &DeclaredCollection,
        own: &[WriteOp],
        copy: impl for<'c> FnOnce(&mut dyn Iterator<Item = Change<'c>>) -> T,
    ) -> (T, Vec<Revision>) {
        let layers = self.layers.lock();
        let pending = || layers.in_flight.iter().chain(&layers.open);
        let earlier = pending().filter_map(|layer| layer.changes.get(&collection.name)).flatten();
        let earlier = earlier.map(|(id, value)| (id.as_slice(), value.as_ref()));
        let own = changes_in(own).filter(|(name, ..)| **name == collection.name);
        let copied = copy(&mut earlier.chain(own.map(|(_, id, value)| (id, value))));
        (copied, pending().map(|layer| layer.revision).chain([layers.committed]).collect())
    }

    /// Queries the store, and fails the turn unless the store answers with one of `revisions`.
    async fn read_stored(
        &self,
        turn: u64,
        query: RowQuery,
        revisions: &[Revision],
    ) -> Result<StoredRows, EffectError> {
        let mut waiting = Waiting::begin(self, turn);
        let stored = self.store.rows(query).await.map_err(PersistError::from_store);
        waiting.is_answered = true;
        let is_own = |stored: StoredRows| {
            revisions.contains(&stored.revision).then_some(stored).ok_or(PersistError::Stale)
        };
        stored.and_then(is_own).map_err(|error| self.fail(turn, error))
    }

    fn fail(&self, number: u64, error: PersistError) -> EffectError {
        let reported = EffectError::RowRead(error.to_string());
        let mut turn = self.turn.lock();
        if turn.number == number {
            turn.failure.get_or_insert(error);
        }
        reported
    }

    fn stall_since(&self, since: Instant) -> Option<PersistError> {
        let has_stalled = since + self.patience <= now();
        has_stalled.then(|| PersistError::Failed("the store has not answered a read".to_owned()))
    }
}

impl<'a> Waiting<'a> {
    fn begin(view: &'a RowView, number: u64) -> Self {
        let since = now();
        let mut turn = view.turn.lock();
        if turn.number == number {
            turn.waiting.push(since);
        }
        Self { view, turn: number, since, is_answered: false }
    }
}

impl Drop for Waiting<'_> {
    /// A timeout of the turn during an outage must not count as a failed attempt.
    fn drop(&mut self) {
        let mut turn = self.view.turn.lock();
        let place = turn.waiting.iter().position(|since| *since == self.since);
        let Some(place) = place.filter(|_| turn.number == self.turn) else { return };
        turn.waiting.swap_remove(place);
        if !self.is_answered && turn.failure.is_none() {
            turn.failure = self.view.stall_since(self.since);
        }
    }
}

/// Returns the collection, the ID and the new value of each row that the operations change.
fn changes_in(ops: &[WriteOp]) -> impl Iterator<Item = (&Arc<str>, &[u8], Option<&EncodedState>)> {
    let changes = ops.iter().filter_map(|op| match op {
        WriteOp::Rows { change: RowChange::Set { collection, id, value }, .. } => {
            Some((collection, std::slice::from_ref(id), value.as_ref()))
        }
        WriteOp::Rows { change: RowChange::Remove { collection, ids }, .. } => {
            Some((collection, ids.as_slice(), None))
        }
        _ => None,
    });
    changes.flat_map(|(name, ids, value)| ids.iter().map(move |id| (name, id.as_slice(), value)))
}

/// The number of rows that one `clear` removes at most. Their commit delays the other writes of the
/// node, and their IDs stay in memory until then.
const MAX_CLEARED_ROWS: usize = 10_000;

const PATIENCE: Duration = Duration::from_secs(1);

/// The memory for the unknown fields of the rows that one turn reads.
const MAX_UNKNOWN_BYTES: usize = 16 << 20;
