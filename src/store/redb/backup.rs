//! Backups: copies of a store that goes on meanwhile.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::{fs, mem};

use redb::{DatabaseError, ReadTransaction};

use super::copying::{add, lacking};
use super::io::disk::{Disk, keep_name, with_end};
use super::recovery::State;
use super::schema::Tables;
use crate::files::private;
use crate::store::StoreError;

impl Tables {
    /// Writes a copy into a new file, as long as somebody wants it.
    pub(super) fn write_backup(
        &self,
        to: &Path,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), StoreError> {
        let file = path::absolute(to).unwrap_or_else(|_| to.to_owned());
        let unfinished = with_end(&file, ".unfinished");
        let copy = Self::closed(Some(to.to_owned()), Box::new(unfinished.clone()));
        if fs::symlink_metadata(&file).is_ok() {
            return Err(copy.error_of("there is a file already"));
        }
        make(&unfinished).map_err(|error| copy.error(error))?;
        let written = copy.begin().and_then(|copy| {
            self.copy_to(&copy, is_wanted)?;
            copy.mark_as_backup()?;
            copy.finish()?;
            name(&unfinished, &file).map_err(|error| copy.failed(&error))
        });
        written.inspect_err(|_| {
            // A part of one would only take room.
            drop(fs::remove_file(&unfinished));
        })
    }

    fn copy_to(&self, copy: &Self, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError> {
        let mut reached = HashMap::new();
        let mut copy_all = || {
            // What is appended meanwhile is not in it, so that it comes to an end.
            let old = self.read_checked()?;
            while is_wanted() {
                if self.copy_part(&old, copy, &mut reached)? {
                    return Ok(());
                }
            }
            Err(copy.error_of("nobody waits for it any more"))
        };
        let file = || self.with_file(|_, guard| Ok(Arc::downgrade(guard)));
        for _ in 0..MOST_MOVES {
            let before = file()?;
            match copy_all() {
                // The store has moved into another file, or has opened its own anew.
                Err(_) if file().is_ok_and(|now| !now.ptr_eq(&before)) => {}
                copied => return copied,
            }
        }
        copy_all()
    }

    /// Copies the next records, and with the last ones all the rest. Returns whether that was all.
    fn copy_part(
        &self,
        old: &ReadTransaction,
        copy: &Self,
        reached: &mut HashMap<u32, u64>,
    ) -> Result<bool, StoreError> {
        let (records, are_last) = lacking(old, reached).map_err(|error| self.error(error))?;
        add(copy, &records, are_last.then_some(old))?;
        reached.extend(records.into_iter().map(|(key, _)| key));
        Ok(are_last)
    }

    /// Closes the file, and makes sure that its disk has all of it.
    fn finish(&self) -> Result<(), StoreError> {
        let state = mem::replace(&mut *self.state.write(), State::Closed(None));
        let State::Open(opened) = state else { return Err(self.error_of("its disk has failed")) };
        let guard = Arc::clone(&opened.guard);
        drop(opened);
        guard.failure().map_or(Ok(()), |error| Err(self.failed(error)))
    }
}

/// How often a backup goes on in another file.
const MOST_MOVES: usize = 16;

/// Makes an empty file, also where a crash has left a part of one; but not where another copy is
/// being written.
fn make(unfinished: &PathBuf) -> Result<(), DatabaseError> {
    if let Err(DatabaseError::DatabaseAlreadyOpen) = unfinished.open() {
        return Err(DatabaseError::DatabaseAlreadyOpen);
    }
    fs::remove_file(unfinished).or_else(|error| match error.kind() {
        ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })?;
    private().create_new(true).open(unfinished)?;
    Ok(())
}

/// Gives a file its name for good, unless another one has that.
fn name(unfinished: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(unfinished, to) {
        Ok(()) => fs::remove_file(unfinished)?,
        // Some disks have no links.
        Err(_) if fs::symlink_metadata(to).is_err() => fs::rename(unfinished, to)?,
        Err(error) => return Err(error),
    }
    keep_name(to).inspect_err(|_| drop(fs::remove_file(to)))
}
