//! The types of the IDs in [collections](super::collections).
//!
//! The first byte of an ID is its type, so a scan of the rows finds the types in use.

use std::collections::BTreeSet;
use std::sync::Arc;

/// One step of a scan, which visits up to [`MAX_SCANNED`] entities of a kind.
#[derive(Debug, Clone)]
pub(crate) struct IdQuery {
    pub(crate) kind: Arc<str>,
    pub(crate) collection: Arc<str>,
    pub(crate) after: IdCursor,
}

/// The last entity that a scan has visited. The default precedes all entities.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdCursor {
    /// The slot of the key, in a store that sorts entities by slot.
    pub(crate) slot: u64,
    pub(crate) key: String,
}

/// The answer to an [`IdQuery`]. The rows of forgotten entities do not count.
#[derive(Debug, Default)]
pub(crate) struct IdPage {
    /// The first bytes of the lowest and the highest ID of each entity.
    pub(crate) types: BTreeSet<u8>,
    /// The position of the next step, or `None` after the last entity.
    pub(crate) next: Option<IdCursor>,
}

/// The number of entities that one [`IdQuery`] visits, which takes some milliseconds.
pub(crate) const MAX_SCANNED: usize = 1_000;
