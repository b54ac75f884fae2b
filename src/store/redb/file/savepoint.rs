//! Savepoints, with which a simulated database loses its latest commits.

use redb::ReadableTable;

use crate::store::StoreError;
use crate::store::redb::cache::Metadata;
use crate::store::redb::schema::hashes::{add_layout, format_number, read_format, read_layouts};
use crate::store::redb::schema::{FORMATS, RedbBackend};

/// The contents of the tables at one moment.
pub(crate) struct Savepoint(redb::Savepoint);

impl RedbBackend {
    pub(in crate::store) fn savepoint(&self) -> Result<Savepoint, StoreError> {
        self.with_database(|database| {
            let write = database.begin_write()?;
            let savepoint = write.ephemeral_savepoint()?;
            write.commit()?;
            Ok(Savepoint(savepoint))
        })
    }

    /// Discards the writes since `savepoint`, except for formats and layouts. PostgreSQL reuses no
    /// format number, and its clients write their layouts again.
    pub(crate) fn revert_to(&self, savepoint: &Savepoint) -> Result<(), StoreError> {
        let metadata = self.with_database(|database| {
            let read = database.begin_read()?;
            let mut write = database.begin_write()?;
            if write.restore_savepoint(&savepoint.0).is_err() {
                return Ok(None);
            }
            for layout in read_layouts(&read)? {
                add_layout(&write, &layout)?;
            }
            for entry in read.open_table(FORMATS)?.iter()? {
                let format = read_format(&read, entry?.0.value())?.unwrap_or_default();
                format_number(&write, &mut write.open_table(FORMATS)?, &format)?;
            }
            write.commit()?;
            Metadata::read(&database.begin_read()?).map(Some)
        })?;
        let outdated = || self.file_error("the tables have returned to an earlier savepoint");
        *self.cache.write() = metadata.ok_or_else(outdated)?;
        Ok(())
    }
}
