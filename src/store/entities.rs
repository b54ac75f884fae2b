//! Persistent entity states.
//!
//! A write of a state must pass two checks. The shard's epoch fences off a former owner, and the
//! state's [`Version`] refuses a write that is based on a stale read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::indexes::{PageQuery, PageResult};
use super::layouts::StoredLayout;
use super::pending::{DueQuery, DueRows, PendingChange, Timed};
use super::receipts::{ReceiptQuery, StoredReplies};
use super::{Outcome, Store, StoreError, WriteOp};
use crate::format;
use crate::hash::{fnv1a, spread};

/// An encoded state: its [format](crate::format), and the bytes.
pub(crate) type EncodedState = (String, Vec<u8>);

/// Identifies the stored state of an entity, for a compare-and-set.
///
/// The version is a digest of the stored format and bytes instead of a counter. The version
/// therefore also reflects writes by operators, and a failover cannot reuse a version for a
/// different state. A state that returns to the same bytes has the same version, which is
/// harmless because a write based on that version loses nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version(pub(crate) u64);

impl Version {
    /// The version of an entity that has no stored state.
    pub(crate) const NONE: Self = Self(0);

    /// Returns the version of a stored state. Must agree with `version_2` in `safe_writes.sql`.
    pub(crate) fn of(format: &str, state: &[u8]) -> Self {
        let wire_name = format::wire_name(format);
        let digest = Sha256::new().chain_update(wire_name).chain_update([0]).chain_update(state);
        let prefix = digest.finalize().into_iter().take(8);
        let prefix = prefix.fold(0, |prefix, byte| prefix << 8 | u64::from(byte));
        // The result fits a signed `bigint`, and is never `NONE`.
        Self(prefix & (u64::MAX >> 1) | 1)
    }
}

/// Returns the slot of a key: the upper 16 bits of its hash. Each shard covers a range of slots, so
/// slots do not depend on the number of shards.
pub(crate) fn slot_of(key: &str) -> u16 {
    u16::try_from(spread(fnv1a(key.bytes())) >> 48).unwrap_or(0)
}

impl Store {
    /// Returns the ID of the store, which is the same on all nodes.
    pub(crate) fn id(&self) -> u128 {
        self.backend().id()
    }

    /// Returns the stored state of an entity, if any.
    pub(crate) async fn entity(
        &self,
        kind: &Arc<str>,
        key: &Arc<str>,
    ) -> Result<Option<EncodedState>, StoreError> {
        let mut state = self.session().entity(Arc::clone(kind), Arc::clone(key)).await?;
        self.add_layouts(state.iter_mut().map(|(format, _)| format).collect()).await?;
        Ok(state)
    }

    /// Returns the due messages of an entity.
    pub(crate) async fn due_rows(&self, query: DueQuery) -> Result<Timed<DueRows>, StoreError> {
        let mut due = self.session().due_rows(query).await?;
        self.add_layouts(due.value.rows.iter_mut().map(|row| &mut row.format).collect()).await?;
        Ok(due)
    }

    /// Looks up receipts of an entity. Concurrent calls share round trips.
    pub(crate) async fn receipts(&self, query: ReceiptQuery) -> Result<StoredReplies, StoreError> {
        let mut replies = self.session().receipts(query).await?;
        let formats = replies.iter_mut().flatten().map(|(format, _)| format);
        self.add_layouts(formats.collect()).await?;
        Ok(replies)
    }

    pub(crate) async fn state_page(&self, query: PageQuery) -> Result<PageResult, StoreError> {
        let mut page = self.session().state_page(query).await?;
        let rows = page.iter_mut().flat_map(|page| &mut page.rows);
        self.add_layouts(rows.map(|row| &mut row.state.0).collect()).await?;
        Ok(page)
    }

    /// Adds the texts of their layouts to stored formats.
    pub(super) async fn add_layouts(
        &self,
        mut formats: Vec<&mut String>,
    ) -> Result<(), StoreError> {
        let layouts = self.backend().layouts();
        let mut unknown = BTreeSet::new();
        for format in &mut formats {
            layouts.add_known(format, &mut unknown);
        }
        for hash in &unknown {
            let name = StoredLayout::name(*hash);
            let text = self.session().layout(name.clone()).await?;
            layouts.remember(text.and_then(|text| StoredLayout::parse(&name, &text)));
        }
        for format in formats.iter_mut().filter(|_| !unknown.is_empty()) {
            layouts.add_known(format, &mut BTreeSet::new());
        }
        Ok(())
    }

    /// Starts a new epoch of a shard. From then on, writes with a lower epoch are refused.
    pub(crate) async fn begin_epoch(
        &self,
        kind: &Arc<str>,
        shard: u16,
        epoch: u64,
    ) -> Result<(), StoreError> {
        let kind = Arc::clone(kind);
        self.write(vec![WriteOp::BeginEpoch { kind, shard, epoch, key: None }]).await.map(drop)
    }

    /// Like [`begin_epoch`](Self::begin_epoch), but also returns the version of an entity's state
    /// after earlier owners have been fenced off.
    pub(crate) async fn begin_epoch_with_version(
        &self,
        kind: &Arc<str>,
        shard: u16,
        epoch: u64,
        key: &Arc<str>,
    ) -> Result<Version, StoreError> {
        let kind = Arc::clone(kind);
        let key = Some(Arc::clone(key));
        match self.write(vec![WriteOp::BeginEpoch { kind, shard, epoch, key }]).await? {
            Outcome::Written(version) => Ok(Version(version)),
            _ => Err(self.backend().store_error("the claim of a shard had an unexpected outcome")),
        }
    }

    /// Writes the state of an entity, or removes the state and the entity's own stored messages.
    /// Returns the new version, or `None` if the stored state is not at the version `base`.
    ///
    /// Fails with [`StoreError::Refused`] unless `epoch` is the shard's current epoch.
    pub(crate) async fn write_entity(
        &self,
        kind: &Arc<str>,
        shard: u16,
        epoch: u64,
        key: &Arc<str>,
        base: Version,
        state: Option<EncodedState>,
    ) -> Result<Option<Version>, StoreError> {
        let version =
            state.as_ref().map_or(Version::NONE, |(format, state)| Version::of(format, state));
        let kind = Arc::clone(kind);
        let key = Arc::clone(key);
        let cancel = state.is_none().then(|| {
            let (kind, key) = (Arc::clone(&kind), Arc::clone(&key));
            WriteOp::Pending { kind, key, change: PendingChange::CancelAll }
        });
        let op = WriteOp::WriteEntity { kind, shard, epoch, key, base, state, entries: None };
        Ok((self.write([op].into_iter().chain(cancel).collect()).await? != Outcome::Stale)
            .then_some(version))
    }

    /// Checks that entity states can be read and written, within [`PROBE_TIMEOUT`].
    ///
    /// A database is probed through the queues and connections that entities use. A file is not
    /// accessed, because its writer retries after a failure and keeps the health status current.
    pub(crate) async fn probe_entities(&self) -> Result<(), StoreError> {
        let backend = self.backend();
        if !self.capabilities().is_shared {
            return backend.health().error().map_or(Ok(()), Err);
        }
        let read = self.session().entity("".into(), "".into());
        let probe = async { tokio::try_join!(read, self.write(vec![WriteOp::Probe])) };
        let Ok(result) = timeout(PROBE_TIMEOUT, probe).await else {
            let timed_out =
                || backend.store_error(&format!("no response within {PROBE_TIMEOUT:?}"));
            return Err(backend.health().error().unwrap_or_else(timed_out));
        };
        match result? {
            (_, Outcome::Written(0)) => Ok(()),
            _ => Err(backend.store_error(
                "missing privileges; the database user needs `GRANT SELECT, INSERT, UPDATE, \
                 DELETE ON tellwire.entities, tellwire.shards, tellwire.pending`",
            )),
        }
    }
}

pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
