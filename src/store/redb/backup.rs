//! Online backups: copying a store while the store remains in use.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::{fs, mem};

use redb::{DatabaseError, ReadTransaction};

use super::copy::{add, lacking};
use super::io::disk::{Disk, keep_name, with_end};
use super::recovery::State;
use super::schema::Tables;
use crate::files::private;
use crate::store::StoreError;

impl Tables {
    /// Writes a backup to the new file `to`. Aborts with an error once `is_wanted` returns false.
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
            // A partial backup would only waste disk space.
            drop(fs::remove_file(&unfinished));
        })
    }

    fn copy_to(&self, copy: &Self, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError> {
        let mut reached = HashMap::new();
        let mut copy_all = || {
            // Read from a snapshot, so that concurrent appends cannot prolong the backup forever.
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
                // The store has moved to another file or reopened its file, so retry.
                Err(_) if file().is_ok_and(|now| !now.ptr_eq(&before)) => {}
                copied => return copied,
            }
        }
        copy_all()
    }

    /// Copies the next batch of records, and all other tables along with the last batch. Returns
    /// whether the copy is complete.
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

    /// Closes the file, and verifies that all writes reached the disk.
    fn finish(&self) -> Result<(), StoreError> {
        let state = mem::replace(&mut *self.state.write(), State::Closed(None));
        let State::Open(opened) = state else { return Err(self.error_of("its disk has failed")) };
        let guard = Arc::clone(&opened.guard);
        drop(opened);
        guard.failure().map_or(Ok(()), |error| Err(self.failed(error)))
    }
}

/// The maximum number of retries after the store has moved or reopened its file during a backup.
const MOST_MOVES: usize = 16;

/// Creates an empty file, replacing a partial backup left by a crash. Fails if another backup is
/// currently writing the file.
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

/// Durably gives the finished backup its final name. Fails if a file with the name already exists.
fn name(unfinished: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(unfinished, to) {
        Ok(()) => fs::remove_file(unfinished)?,
        // Some file systems do not support hard links.
        Err(_) if fs::symlink_metadata(to).is_err() => fs::rename(unfinished, to)?,
        Err(error) => return Err(error),
    }
    keep_name(to).inspect_err(|_| drop(fs::remove_file(to)))
}
