//! File access below the database: disk failures, checksums and the state of the page cache.

pub(crate) mod disk;
pub(crate) mod guard;
pub(crate) mod mount;
pub(crate) mod read_only;
pub(crate) mod unmounted;
mod verified;
