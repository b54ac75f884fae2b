//! The file itself: opening, verifying, compacting and replacing it.

pub(super) mod compaction;
pub(super) mod data_size;
pub(super) mod integrity;
pub(super) mod io;
pub(super) mod recovery;
pub(super) mod replace;
#[cfg(feature = "testkit")]
pub(super) mod savepoint;
