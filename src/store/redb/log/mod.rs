//! The records of journals, and their removal.

pub(super) mod ages;
pub(super) mod deletion;
pub(super) mod reads;
pub(super) mod retention;
pub(super) mod terms;
