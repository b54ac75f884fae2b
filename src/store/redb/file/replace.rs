//! Atomic file replacement: moves a store into a sibling file, which then takes over the name.
//!
//! The sibling file is either a compacted copy, or a copy made after a failed write.
//!
//! ```text
//! sibling file ─ write, verify, fsync ─▶ rename ─ fsync directory ─▶ accepts writes
//! ```
//!
//! The current file stays unchanged until the rename, so an interrupted move simply starts over.

use super::io::guard::Guard;
use super::recovery::{OpenFile, State};
use crate::store::StoreError;
use crate::store::redb::schema::RedbBackend;

impl RedbBackend {
    /// Creates an empty store in a sibling file, which can later replace this store's file.
    pub(crate) fn create_sibling(&self) -> Result<Self, StoreError> {
        // Hold the lock so that recovery cannot create a sibling file concurrently.
        let _state = self.state.read();
        let disk = self.disk.create_sibling().map_err(|error| self.io_error(&error))?;
        Self::unopened(self.path.clone(), disk).start()
    }

    /// Removes the sibling file.
    pub(crate) fn remove_sibling(&self) {
        let _state = self.state.read();
        self.disk.remove_sibling();
    }

    /// Switches the store to the sibling file, which must have the same contents.
    pub(crate) fn switch_to(&self, sibling: Self) -> Result<(), StoreError> {
        let State::Open(sibling) = sibling.state.into_inner() else {
            return Err(self.file_error("the disk has failed"));
        };
        let mut state = self.state.write();
        if let State::Open(previous) = &*state {
            // Never overwrite a different file that has been put at the path.
            let checked = previous.guard.check_identity(&*self.disk);
            checked.map_err(|error| self.io_error(&error))?;
        }
        let replaced = sibling.guard.replace(&*self.disk);
        if let (Ok(()), State::Open(previous)) = (&replaced, &*state) {
            previous.guard.retire();
        }
        // After an error, the next access opens whichever file is at the path.
        *state = if replaced.is_ok() { State::Open(sibling) } else { State::Closed(None) };
        replaced.map_err(|error| self.io_error(&error))
    }

    /// Moves the store into a copy of its file, because the disk may lack part of the original.
    pub(crate) fn recover_into_copy(
        &self,
        previous: &Guard,
    ) -> Result<(OpenFile, u128), StoreError> {
        let mut required_bytes = 0;
        self.load_from_copy(previous, &mut required_bytes).map_err(|error| {
            self.disk.remove_sibling();
            let reason = match error {
                StoreError::Full { .. } => {
                    format!(
                        "free at least {} bytes and one inode on that disk",
                        required_bytes + HEADROOM_BYTES
                    )
                }
                StoreError::File { why: reason, .. } => reason,
                error => return error,
            };
            self.file_error(&format!("{COPY_REQUIRED}: {reason}; or {}", previous.mount().remedy()))
        })
    }

    fn load_from_copy(
        &self,
        previous: &Guard,
        required_bytes: &mut u64,
    ) -> Result<(OpenFile, u128), StoreError> {
        let sibling = self.disk.create_sibling().map_err(|error| self.io_error(&error))?;
        let mut copy = Guard::open(&*sibling).map_err(|error| self.db_error(error))?;
        copy.copy_from(previous, required_bytes).map_err(|error| self.io_error(&error))?;
        self.load_from(copy)
    }
}

/// The error prefix explaining why the store must move into a copy of its file.
const COPY_REQUIRED: &str = "a disk write has failed, so the store must be copied to a new file";
/// The additional disk space, in bytes, allowed for the first changes to a copy.
const HEADROOM_BYTES: u64 = 1 << 20;
