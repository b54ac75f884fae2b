//! The ID of an open store, its hosts, and its part in a [copy](super::transfer).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use crate::address::Address;

/// The properties of an open store that are independent of its rows.
#[derive(Debug, Default)]
pub(crate) struct Identity {
    id: RwLock<u128>,
    is_unfinished: AtomicBool,
    is_locked: AtomicBool,
    access: Access,
    first_host: OnceLock<Address>,
    has_several_hosts: AtomicBool,
}

/// The operations for which a store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Access {
    #[default]
    ReadWrite,
    /// The store is neither created, migrated nor written.
    ReadOnly,
    /// The store is neither created nor migrated, and runs no maintenance.
    Unmigrated,
}

/// A guard that makes a handle refuse writes and further copies.
pub(super) struct CopyLock<'a>(&'a Identity);

impl Identity {
    pub(super) fn new(access: Access) -> Self {
        Self { access, ..Self::default() }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.access == Access::ReadOnly
    }

    /// Returns the ID, or 0 while a file is being opened for the first time.
    pub(super) fn id(&self) -> u128 {
        *self.id.read()
    }

    pub(super) fn set_id(&self, id: u128) {
        *self.id.write() = id;
    }

    /// Returns whether the store has the version [`UNFINISHED_VERSION`].
    pub(super) fn is_unfinished(&self) -> bool {
        self.is_unfinished.load(Ordering::Acquire)
    }

    pub(super) fn mark_unfinished(&self) {
        self.is_unfinished.store(true, Ordering::Release);
    }

    /// Records that the store has become a complete copy of the store `id`.
    pub(super) fn finish_copy(&self, id: u128) {
        self.set_id(id);
        self.is_unfinished.store(false, Ordering::Release);
    }

    pub(super) fn add_host(&self, node: &Address) {
        let is_other = self.first_host.get_or_init(|| node.clone()) != node;
        self.has_several_hosts.fetch_or(is_other, Ordering::Relaxed);
    }

    pub(super) fn has_other_host(&self, node: &Address) -> bool {
        self.has_several_hosts.load(Ordering::Relaxed)
            || self.first_host.get().is_some_and(|first| first != node)
    }

    pub(super) fn is_locked(&self) -> bool {
        self.is_locked.load(Ordering::Acquire)
    }

    /// Returns `None` if the store is already locked.
    pub(super) fn lock(&self) -> Option<CopyLock<'_>> {
        (!self.is_locked.swap(true, Ordering::AcqRel)).then(|| CopyLock(self))
    }
}

impl Drop for CopyLock<'_> {
    fn drop(&mut self) {
        self.0.is_locked.store(false, Ordering::Release);
    }
}

/// The format version of a destination until its copy is verified. It is higher than any real
/// version, so that no program takes the store for a complete one.
pub(super) const UNFINISHED_VERSION: u32 = 999_999;
