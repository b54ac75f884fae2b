//! Schema hashes and layouts in the file store. The other tables hold only wire names.
//!
//! | table | key | value |
//! |---|---|---|
//! | `about` | `schema <number of a format>` | the hashes of the records in the format |
//! | `about` | `layout <hash>` | the text of a [layout](crate::store::layouts) |
//! | `state schemas` | kind, key | a digest of the state, and the state's hashes |
//! | `snapshot schemas` | journal, name | a digest of the snapshot, and the snapshot's full format |
//!
//! In a file of format 2, states and snapshots may have been overwritten by a program that did not
//! know the last two tables. The digest then differs and the entry is ignored, which leaves the
//! data readable but unchecked.

use std::io;

use redb::{ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use super::{ABOUT, DbError, FORMATS, RecordHeader};
use crate::format;
use crate::hash;
use crate::store::layouts::StoredLayout;
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::writer::WriteTables;

/// A table of annotations for values that are overwritten in place.
type Annotations = TableDefinition<'static, (&'static str, &'static str), (u64, &'static str)>;

pub(crate) const STATE_SCHEMAS: Annotations = TableDefinition::new("state schemas");
pub(crate) const SNAPSHOT_SCHEMAS: Annotations = TableDefinition::new("snapshot schemas");

/// An annotation table in a write transaction.
pub(crate) type AnnotationTable<'a> =
    redb::Table<'a, (&'static str, &'static str), (u64, &'static str)>;

/// Identifies one version of a value.
#[derive(Clone, Copy)]
pub(crate) struct AnnotatedValue<'a> {
    pub(crate) key: (&'a str, &'a str),
    /// The contents of the row other than `bytes`.
    pub(crate) header: &'a [u8],
    pub(crate) bytes: &'a [u8],
}

impl AnnotatedValue<'_> {
    /// Stores the annotation of this version, or removes the previous annotation if `annotation` is
    /// `None`.
    pub(crate) fn annotate(
        self,
        table: &mut AnnotationTable<'_>,
        annotation: Option<&str>,
    ) -> Result<(), DbError> {
        match annotation {
            Some(annotation) => table.insert(self.key, (self.digest(), annotation))?,
            None => table.remove(self.key)?,
        };
        Ok(())
    }

    /// Returns the annotation, unless the annotation was stored for another version of the value.
    pub(crate) fn annotation(
        self,
        read: &ReadTransaction,
        table: Annotations,
    ) -> Result<Option<String>, DbError> {
        let Some(table) = open_optional(read, table)? else { return Ok(None) };
        let entry = table.get(self.key)?.filter(|entry| entry.value().0 == self.digest());
        Ok(entry.map(|entry| entry.value().1.to_owned()))
    }

    fn digest(self) -> u64 {
        hash::add(hash::add(hash::EMPTY, self.header), self.bytes)
    }
}

impl WriteTables<'_> {
    /// Returns the number of a record format, assigning a number to a new format.
    pub(crate) fn format_number(&mut self, format: &str) -> Result<u16, DbError> {
        format_number(self.transaction, &mut self.formats, format)
    }
}

/// Implements [`WriteTables::format_number`] for any transaction.
pub(crate) fn format_number(
    transaction: &WriteTransaction,
    formats: &mut redb::Table<'_, u16, &'static str>,
    format: &str,
) -> Result<u16, DbError> {
    let (wire_name, hashes) = format::split(format);
    let mut about = transaction.open_table(ABOUT)?;
    let mut new_number = 0;
    for entry in formats.iter()? {
        let (number, name) = entry?;
        let number = number.value();
        if name.value() == wire_name && hashes_of(&about, number)?.as_deref() == hashes {
            return Ok(number);
        }
        new_number = number + 1;
    }
    if new_number >= RecordHeader::MAX_FORMATS {
        return Err(io::Error::other("the store has too many record formats").into());
    }
    formats.insert(new_number, wire_name)?;
    if let Some(hashes) = hashes {
        about.insert(&*schema_key(new_number), hashes.as_bytes())?;
    }
    Ok(new_number)
}

/// Returns a record format with its hashes.
pub(crate) fn read_format(read: &ReadTransaction, number: u16) -> Result<Option<String>, DbError> {
    let hashes = hashes_of(&read.open_table(ABOUT)?, number)?;
    let wire_name = read.open_table(FORMATS)?.get(number)?;
    Ok(wire_name.map(|wire_name| format::join(wire_name.value(), hashes.as_deref())))
}

pub(crate) fn add_layout(
    transaction: &WriteTransaction,
    layout: &StoredLayout,
) -> Result<(), DbError> {
    let name = StoredLayout::name(layout.hash);
    transaction.open_table(ABOUT)?.insert(&*name, layout.text.as_bytes())?;
    Ok(())
}

pub(crate) fn read_layouts(read: &ReadTransaction) -> Result<Vec<StoredLayout>, DbError> {
    let mut layouts = Vec::new();
    for entry in read.open_table(ABOUT)?.iter()? {
        let (name, text) = entry?;
        layouts.extend(StoredLayout::parse(name.value(), &String::from_utf8_lossy(text.value())));
    }
    Ok(layouts)
}

fn hashes_of(
    about: &impl ReadableTable<&'static str, &'static [u8]>,
    number: u16,
) -> Result<Option<String>, DbError> {
    let hashes = about.get(&*schema_key(number))?;
    Ok(hashes.map(|hashes| String::from_utf8_lossy(hashes.value()).into_owned()))
}

fn schema_key(number: u16) -> String {
    format!("schema {number}")
}
