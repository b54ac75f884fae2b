//! Bulk reads and writes: copying a whole store, and scanning the data of entities.
//!
//! ```text
//! Exporter ── neutral rows ──▶ Importer ── read back ──▶ same digests? ──▶ finish
//! ```
//!
//! All methods of the traits block, and must run outside an async runtime.

mod api;
mod copy;
mod rows;
#[cfg(feature = "entities")]
pub(crate) mod scan;

use std::time::Duration;

pub use self::api::{CopyBuilder, CopyError, CopyPhase, CopyProgress, CopyReport};
pub(super) use self::rows::{InvalidColumn, Row, Sink, Table, Value};
use super::StoreError;
use super::identity::Identity;
use super::layouts::StoredLayout;

/// The bulk operations of a backend.
pub(crate) trait Transfer {
    fn engine(&self) -> Engine;
    fn identity(&self) -> &Identity;
    /// Fails if another process has the store open. Returns a warning if that cannot be ruled out.
    fn check_unused(&self) -> Result<Option<String>, CopyError>;
    /// Takes a snapshot.
    fn export(&self, scope: Scope) -> Result<Box<dyn Exporter + '_>, StoreError>;
    /// Durably marks the store as unfinished, and discards its rows.
    fn import(&self) -> Result<Box<dyn Importer + '_>, StoreError>;
}

/// The kind of tables that a backend has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    Redb,
    Postgres,
}

/// The rows that an export includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// All rows as they are stored, for a backend of the same type.
    Native,
    /// The rows that the other backend can store, in the form that it needs.
    Portable,
}

/// A consistent snapshot of a store.
pub(crate) trait Exporter {
    /// Returns an upper bound on the number of rows.
    fn count(&self, table: Table) -> Result<u64, StoreError>;
    fn read(&self, table: Table, sink: Sink<'_>) -> Result<(), StoreError>;
    /// Reads the rows of [`Table::States`] that belong to a kind.
    fn read_states(&self, kind: &str, sink: Sink<'_>) -> Result<(), StoreError>;
    /// Reads the rows of [`Table::Rows`] that belong to a kind.
    fn read_rows(&self, kind: &str, sink: Sink<'_>) -> Result<(), StoreError>;
    /// Returns the entities with orphaned rows, which an export omits, and names up to `limit`.
    fn orphans(&self, _limit: usize) -> Result<Orphans, StoreError> {
        Ok(Orphans::default())
    }
    /// Returns the first `limit` kinds that have states, in the order of their names.
    fn kinds_with_states(&self, limit: usize) -> Result<Vec<String>, StoreError>;
    fn layouts(&self) -> Result<Vec<StoredLayout>, StoreError>;
    /// Returns the last ID that a stored message has ever had.
    fn last_message_id(&self) -> Result<u64, StoreError>;
    /// Ends the snapshot. Fails if another process has written to the store meanwhile.
    fn finish(self: Box<Self>) -> Result<(), CopyError>;
}

/// The entities whose rows have lost their state through an SQL edit.
#[derive(Default)]
pub(crate) struct Orphans {
    pub(crate) count: u64,
    /// The first entities, each as `kind/key`.
    pub(crate) first: Vec<String>,
}

/// A store that is receiving a copy. If the importer is dropped, the store stays unfinished.
pub(crate) trait Importer {
    fn write(&mut self, table: Table, rows: &[Row]) -> Result<(), StoreError>;
    fn write_layouts(&mut self, layouts: &[StoredLayout]) -> Result<(), StoreError>;
    /// Ends the writes, and returns the rows that the store now holds.
    fn read_back(&mut self) -> Result<&dyn Exporter, StoreError>;
    /// Atomically gives the store the ID of the source, and makes the store usable.
    fn finish(self: Box<Self>, id: u128, last_message_id: u64) -> Result<(), StoreError>;
}

/// How often a store is checked for other users. A node that has just stopped takes a moment to
/// release its handles and connections, so the checks span 3 s.
pub(super) const USE_CHECKS: u32 = 60;
pub(super) const USE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
