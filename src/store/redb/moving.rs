//! How a store gets from its file into another one that lies beside it, and then has its name: a
//! smaller one, or a copy of one that the disk has failed to write.
//!
//! ```text
//! file beside ─ written, checked, synced ─▶ has the name ─ folder synced ─▶ records may come
//! ```
//! Until the name is there, the present file stays as it is: whoever ends in the middle begins
//! anew.

use super::io::guard::Guard;
use super::recovery::{Opened, State};
use super::schema::Tables;
use crate::store::StoreError;

impl Tables {
    /// Makes an empty store beside this one, which may take its place.
    pub(super) fn beside(&self) -> Result<Self, StoreError> {
        // Nobody else makes one there meanwhile.
        let _state = self.state.read();
        let place = self.disk.beside().map_err(|error| self.failed(&error))?;
        Self::closed(self.path.clone(), place).begin()
    }

    /// Removes what lies beside this one.
    pub(super) fn clear(&self) {
        let _state = self.state.read();
        self.disk.clear();
    }

    /// Goes on in the file beside the present one, which has the same in it.
    pub(super) fn go_on_in(&self, beside: Self) -> Result<(), StoreError> {
        let State::Open(beside) = beside.state.into_inner() else {
            return Err(self.error_of("its disk has failed"));
        };
        let mut state = self.state.write();
        if let State::Open(former) = &*state {
            // What somebody has put there stays.
            let is_there = former.guard.check_place(&*self.disk);
            is_there.map_err(|error| self.failed(&error))?;
        }
        let replaced = beside.guard.replace(&*self.disk);
        if let (Ok(()), State::Open(former)) = (&replaced, &*state) {
            former.guard.retire();
        }
        // After an error, whichever is in the place then.
        *state = if replaced.is_ok() { State::Open(beside) } else { State::Closed(None) };
        replaced.map_err(|error| self.failed(&error))
    }

    /// Moves the store into a copy of its file, of which the disk may lack some.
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

/// Why a store moves into a copy of its file.
const FAILED: &str = "its disk has failed to write, so it has to move into a new file";
/// Bytes that the first changes to a copy may take.
const ROOM: u64 = 1 << 20;
