//! The records of journals, and their removal.

pub(super) mod copied;
pub(super) mod policies;
pub(super) mod polling;
pub(super) mod reads;
pub(super) mod retention;
