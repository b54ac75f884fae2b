//! The migrations that a transfer can rely on. A read-only store may lack any of them.

use super::session::Session;
use super::tables::Mapping;
use crate::store::StoreError;
use crate::store::transfer::Table;

/// The parts of the schema that exist in a transaction's snapshot.
pub(super) struct Schema {
    /// The markers of the applied migrations.
    migrations: Vec<String>,
    has_last_id: bool,
}

impl Schema {
    pub(super) fn read(session: &Session<'_>) -> Result<Self, StoreError> {
        let row = session.query(SCHEMA, &[])?.pop();
        let row = row.ok_or_else(|| session.error("the schema could not be read"))?;
        Ok(Self { migrations: row.get(0), has_last_id: row.get(1) })
    }

    /// Returns `None` for a table that the database lacks.
    ///
    /// A table without the marker of its migration is left over from a restore. The migration
    /// would empty that table, so its rows do not belong to the store.
    pub(super) fn mapping(&self, table: Table) -> Option<Mapping> {
        let migration = match table {
            Table::Messages => Some("pending"),
            Table::Receipts => Some("receipts"),
            Table::Indexes | Table::IndexEntries => Some("indexes"),
            Table::Rows => Some("collections"),
            Table::Terms => Some("terms"),
            _ => None,
        };
        let mapping = Mapping::of(table).filter(|_| migration.is_none_or(|name| self.has(name)))?;
        Some(mapping.with_columns(self.has("schema_hashes"), self.has("collections")))
    }

    /// Returns a query for the last ID of a stored message, if the database stores messages.
    pub(super) fn last_id_query(&self) -> Option<String> {
        let assigned = if self.has_last_id {
            "tellwire.last_id_4()"
        } else {
            "pg_sequence_last_value(pg_get_serial_sequence('tellwire.pending', 'id'))"
        };
        let query = format!("SELECT greatest({assigned}, max(id)) FROM tellwire.pending");
        self.has("pending").then_some(query)
    }

    fn has(&self, migration: &str) -> bool {
        self.migrations.iter().any(|marker| marker == migration)
    }
}

const SCHEMA: &str = "SELECT ARRAY(SELECT name FROM tellwire.about), \
    to_regproc('tellwire.last_id_4') IS NOT NULL";
