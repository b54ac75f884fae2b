//! The synchronization of a journal with other stores.

pub(super) mod delta;
pub(super) mod merge;
pub(super) mod version_vector;
