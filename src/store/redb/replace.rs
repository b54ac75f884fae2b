//! Atomic file replacement: moves a store into a sibling file, which then takes over the name.
//!
//! The sibling file is either a compacted copy, or a copy made after a failed write.
//!
//! ```text
//! file beside ─ written, checked, synced ─▶ has the name ─ folder synced ─▶ records may come
//! ```
//!
//! The current file stays unchanged until the rename, so an interrupted move simply starts over.

use super::io::guard::Guard;
use super::recovery::{Opened, State};
use super::schema::Tables;
use crate::store::StoreError;

impl Tables {
    /// Creates an empty store in a sibling file, which can later replace this store's file.
    pub(super) fn beside(&self) -> Result<Self, StoreError> {
        // Hold the lock so that recovery cannot create a sibling file concurrently.
        let _state = self.state.read();
        let place = self.disk.beside().map_err(|error| self.failed(&error))?;
        Self::closed(self.path.clone(), place).begin()
    }

    /// Removes the sibling file.
    pub(super) fn clear(&self) {
        let _state = self.state.read();
        self.disk.clear();
    }

    /// Switches the store to the sibling file, which must have the same contents.
    pub(super) fn go_on_in(&self, beside: Self) -> Result<(), StoreError> {
        let State::Open(beside) = beside.state.into_inner() else {
            return Err(self.error_of("its disk has failed"));
        };
        let mut state = self.state.write();
        if let State::Open(former) = &*state {
            // Never overwrite a different file that has been put at the path.
            let is_there = former.guard.check_place(&*self.disk);
            is_there.map_err(|error| self.failed(&error))?;
        }
        let replaced = beside.guard.replace(&*self.disk);
        if let (Ok(()), State::Open(former)) = (&replaced, &*state) {
            former.guard.retire();
        }
        // After an error, the next access opens whichever file is at the path.
        *state = if replaced.is_ok() { State::Open(beside) } else { State::Closed(None) };
        replaced.map_err(|error| self.failed(&error))
    }

    /// Moves the store into a copy of its file, because the disk may lack part of the original.
    pub(super) fn renew(&self, former: &Guard) -> Result<(Opened, u128), StoreError> {
        let mut bytes = 0;
        self.start_in_copy(former, &mut bytes).map_err(|error| {
            self.disk.clear();
            let why = match error {
                StoreError::Full { .. } => {
                    format!("{} bytes must be free on that disk, and an inode", bytes + ROOM)
                }
                StoreError::File { why, .. } => why,
                error => return error,
            };
            self.error_of(&format!("{FAILED}: {why}; or {}", former.mount().way_out()))
        })
    }

    fn start_in_copy(&self, former: &Guard, bytes: &mut u64) -> Result<(Opened, u128), StoreError> {
        let beside = self.disk.beside().map_err(|error| self.failed(&error))?;
        let mut copy = Guard::open(&*beside).map_err(|error| self.error(error))?;
        copy.copy(former, bytes).map_err(|error| self.failed(&error))?;
        self.start_in(copy)
    }
}

/// The error prefix explaining why the store must move into a copy of its file.
const FAILED: &str = "its disk has failed to write, so it has to move into a new file";
/// The additional disk space, in bytes, allowed for the first changes to a copy.
const ROOM: u64 = 1 << 20;
