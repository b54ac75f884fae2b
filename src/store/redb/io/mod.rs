//! File access below the database: disk failures, checksums and the state of the page cache.

pub(super) mod disk;
pub(super) mod guard;
pub(super) mod mount;
pub(super) mod read_only;
mod verified;
