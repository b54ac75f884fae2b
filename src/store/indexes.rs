//! Indexes over entity states, and paged reads of states.
//!
//! The store keeps each index exact, whoever writes the states:
//!
//! - Every write of a state replaces the entity's entries in all *registered* indexes of its kind.
//!   For an index that the writer does not know, the new entry is the [`PLACEHOLDER`]. In
//!   PostgreSQL, a trigger writes the placeholders for writers that bypass the current write
//!   function, such as an SQL edit.
//! - A *build* visits the states that were written before the registration.
//! - An index is complete if its build has finished and it has no placeholder. A query checks that
//!   in the snapshot from which it reads.
//! - A host that finds entries of another function sets the [`stale_cursor`], so the index counts
//!   as incomplete until it has been built again.

use std::sync::Arc;

use super::{EncodedState, Outcome, Store, StoreError, Version, WriteOp, slot_of};

/// The sorted, distinct values of a state in each index that its writer knows, sorted by name.
pub(crate) type IndexValues = Vec<(Arc<str>, Vec<String>)>;

/// The index entries that accompany a new state.
#[derive(Debug, Clone)]
pub(crate) struct Entries {
    pub(crate) values: Arc<IndexValues>,
    /// Whether the previous state has the same values, so that complete indexes need no change.
    pub(crate) is_unchanged: bool,
}

/// A registered index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexStatus {
    pub(crate) name: Arc<str>,
    /// Distinguishes the current build from earlier builds.
    pub(crate) build: u64,
    /// The last key that the build has visited: empty at its start, and `None` after its end.
    pub(crate) cursor: Option<String>,
    /// The time at which a host last declared the index, in milliseconds since the Unix epoch.
    pub(crate) declared_at: u64,
}

/// A change to one index. Each change can safely be repeated, and reports whether it has applied.
#[derive(Debug, Clone)]
pub(crate) enum IndexChange {
    /// Records that a host declares the index. Registers a new index with this build.
    Declare {
        build: u64,
        now: u64,
    },
    /// Restarts the build.
    Rebuild,
    Fill(Fill),
    /// Deletes a bounded number of entries, and finally the index, unless a host has declared the
    /// index since `cutoff`.
    Retire {
        cutoff: u64,
    },
}

/// Replaces the entries of some states and moves the cursor, if the index has the expected build
/// and cursor.
#[derive(Debug, Clone)]
pub(crate) struct Fill {
    pub(crate) build: u64,
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
    pub(crate) states: Vec<IndexedState>,
}

/// The values of a state in one index. They are ignored if the state has changed, because that
/// change has written its own entries.
#[derive(Debug, Clone)]
pub(crate) struct IndexedState {
    pub(crate) key: String,
    pub(crate) version: Version,
    pub(crate) values: Vec<String>,
}

/// A query for consecutive states of a kind.
#[derive(Debug, Clone)]
pub(crate) struct PageQuery {
    pub(crate) kind: Arc<str>,
    pub(crate) scope: Scope,
    pub(crate) limit: usize,
    /// The total size of states after which the page ends.
    pub(crate) max_bytes: usize,
}

#[derive(Debug, Clone)]
pub(crate) enum Scope {
    /// The states after this key in the order of slots and keys, or all states if the key is empty.
    After(String),
    Index(IndexRange),
}

/// The entries of an index that lie strictly between two pairs of a value and a key. The pair at
/// which the scan ends has an empty key.
#[derive(Debug, Clone)]
pub(crate) struct IndexRange {
    pub(crate) name: Arc<str>,
    pub(crate) low: (Vec<u8>, String),
    pub(crate) high: (Vec<u8>, String),
    pub(crate) is_reversed: bool,
    pub(crate) must_be_complete: bool,
}

/// States from one snapshot.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct StatePage {
    pub(crate) rows: Vec<StateRow>,
    pub(crate) has_more: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StateRow {
    /// The value in the index, or nothing if the query uses no index.
    pub(crate) value: Vec<u8>,
    pub(crate) key: String,
    pub(crate) state: EncodedState,
}

/// The reason why an index cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexGap {
    Unregistered,
    Incomplete,
}

pub(crate) type PageResult = Result<StatePage, IndexGap>;

impl Store {
    /// Changes an index, and returns whether the change has applied.
    pub(crate) async fn change_index(
        &self,
        kind: &Arc<str>,
        name: &Arc<str>,
        change: IndexChange,
    ) -> Result<bool, StoreError> {
        let op = WriteOp::Index { kind: Arc::clone(kind), name: Arc::clone(name), change };
        Ok(self.write(vec![op]).await? == Outcome::Written(1))
    }
}

impl IndexStatus {
    /// Returns whether the index has the [`stale_cursor`].
    pub(crate) fn is_marked(&self) -> bool {
        self.cursor.as_ref().is_some_and(|cursor| *cursor == stale_cursor())
    }

    pub(crate) fn is_building(&self) -> bool {
        self.cursor.is_some() && !self.is_marked()
    }
}

impl IndexRange {
    /// Returns the range of the placeholders after a key.
    pub(crate) fn placeholders(name: &Arc<str>, after: String) -> Self {
        Self {
            name: Arc::clone(name),
            low: (PLACEHOLDER.into(), after),
            high: (PLACEHOLDER.repeat(2).into(), String::new()),
            is_reversed: false,
            must_be_complete: false,
        }
    }

    /// Returns the range of all entries, whether or not the index is complete.
    pub(crate) fn values(name: &Arc<str>) -> Self {
        Self {
            low: (Vec::new(), String::new()),
            // No byte of UTF-8 is this high.
            high: (vec![0xff], String::new()),
            ..Self::placeholders(name, String::new())
        }
    }
}

/// Returns the cursor of an index that waits for its rebuild. It must be the same in every release.
///
/// The cursor is longer than any key. It lies in the last slot, so that a host of an earlier
/// release, which takes it for the position of a build, has almost no states to visit.
pub(crate) fn stale_cursor() -> String {
    "~".repeat(513) + "stale 15647"
}

/// Returns the slot in which [`Scope::After`] begins.
pub(crate) fn first_slot(after: &str) -> u16 {
    if after.is_empty() { 0 } else { slot_of(after) }
}

/// The entry of a state whose values are unknown. No real value contains NUL.
pub(crate) const PLACEHOLDER: &str = "\0";

/// The maximum number of entries that one [`IndexChange::Retire`] deletes.
pub(super) const MAX_RETIRED: usize = 1_000;
