//! The file store's side of a [transfer](crate::store::transfer).

pub(super) mod backup;
pub(super) mod copy;
mod export;
mod import;

use std::io;

use redb::{Database, TableHandle, WriteTransaction};

use self::export::FileExporter;
use super::cache::Metadata;
use super::entities::pending::LAST_ID_KEY;
use super::file::recovery::create_base_tables;
use super::schema::hashes::add_layout;
use super::schema::{ABOUT, CHANGES_KEY, DbError, FORMAT_VERSION, RedbBackend};
use crate::store::StoreError;
use crate::store::identity::{Identity, UNFINISHED_VERSION};
use crate::store::layouts::StoredLayout;
use crate::store::transfer::{
    CopyError, Engine, Exporter, Importer, InvalidColumn, Row, Scope, Table, Transfer,
};

/// Writes past the writer thread, which is idle because the handle refuses writes.
struct FileImporter<'a> {
    backend: &'a RedbBackend,
    transaction: Option<WriteTransaction>,
    uncommitted_bytes: usize,
    written: Option<FileExporter<'a>>,
}

impl Transfer for RedbBackend {
    fn engine(&self) -> Engine {
        Engine::Redb
    }

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn check_unused(&self) -> Result<Option<String>, CopyError> {
        // The lock on the file excludes other processes.
        Ok(None)
    }

    fn export(&self, _: Scope) -> Result<Box<dyn Exporter + '_>, StoreError> {
        Ok(Box::new(FileExporter::new(self)?))
    }

    fn import(&self) -> Result<Box<dyn Importer + '_>, StoreError> {
        self.identity.mark_unfinished();
        // After a disk failure, the reopened file must contain every cached journal.
        self.cache.write().journals.clear();
        self.write(reset)?;
        Ok(Box::new(FileImporter {
            backend: self,
            transaction: None,
            uncommitted_bytes: 0,
            written: None,
        }))
    }
}

impl Importer for FileImporter<'_> {
    fn write(&mut self, table: Table, rows: &[Row]) -> Result<(), StoreError> {
        // The closure owns the transaction, which must end before a failure closes the file.
        let open = self.transaction.take();
        self.transaction = Some(self.backend.write(|database| {
            let transaction = match open {
                Some(transaction) => transaction,
                None => database.begin_write()?,
            };
            import::insert(&transaction, table, rows)?;
            Ok(transaction)
        })?);
        self.uncommitted_bytes += rows.iter().map(Row::size).sum::<usize>();
        if self.uncommitted_bytes >= COMMIT_BYTES { self.commit() } else { Ok(()) }
    }

    fn write_layouts(&mut self, layouts: &[StoredLayout]) -> Result<(), StoreError> {
        self.commit()?;
        self.backend.write(|database| {
            let transaction = database.begin_write()?;
            layouts.iter().try_for_each(|layout| add_layout(&transaction, layout))?;
            Ok(transaction.commit()?)
        })
    }

    fn read_back(&mut self) -> Result<&dyn Exporter, StoreError> {
        self.commit()?;
        Ok(self.written.insert(FileExporter::new(self.backend)?))
    }

    fn finish(mut self: Box<Self>, id: u128, last_message_id: u64) -> Result<(), StoreError> {
        self.written = None;
        let metadata = self.backend.write(|database| {
            let transaction = database.begin_write()?;
            let mut about = transaction.open_table(ABOUT)?;
            about.insert("id", &id.to_le_bytes()[..])?;
            about.insert("version", &FORMAT_VERSION.to_le_bytes()[..])?;
            about.insert(LAST_ID_KEY, &last_message_id.to_le_bytes()[..])?;
            drop(about);
            transaction.commit()?;
            Metadata::read(&database.begin_read()?)
        })?;
        *self.backend.cache.write() = metadata;
        Ok(())
    }
}

impl FileImporter<'_> {
    fn commit(&mut self) -> Result<(), StoreError> {
        self.uncommitted_bytes = 0;
        let Some(transaction) = self.transaction.take() else { return Ok(()) };
        self.backend.write(|_| Ok(transaction.commit()?))
    }
}

// An I/O error, because corruption would be blamed on the destination.
impl From<InvalidColumn> for redb::Error {
    fn from(error: InvalidColumn) -> Self {
        Self::Io(io::Error::other(error))
    }
}

/// Empties the store, and marks it as unfinished.
fn reset(database: &Database) -> Result<(), DbError> {
    let transaction = database.begin_write()?;
    let tables = Vec::from_iter(transaction.list_tables()?);
    for table in tables.into_iter().filter(|table| table.name() != ABOUT.name()) {
        transaction.delete_table(table)?;
    }
    create_base_tables(&transaction)?;
    let mut about = transaction.open_table(ABOUT)?;
    // This process does not store a layout twice.
    about.retain(|key, _| {
        matches!(key, "id" | CHANGES_KEY) || key.starts_with(StoredLayout::PREFIX)
    })?;
    about.insert("version", &UNFINISHED_VERSION.to_le_bytes()[..])?;
    drop(about);
    Ok(transaction.commit()?)
}

/// The size of the rows in a commit, in bytes. Each commit rewrites the index pages that it has
/// touched, whereas a single commit would have to remember all pages of the file.
const COMMIT_BYTES: usize = 128 << 20;
