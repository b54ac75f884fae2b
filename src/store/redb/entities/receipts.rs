//! The tables of [receipts](crate::store::receipts).
//!
//! | table | key | value |
//! |---|---|---|
//! | `receipts` | kind, key, ID | the expiry time, the format and the reply |
//! | `receipts by expiry` | expiry time, kind, key, ID | nothing |

use redb::{ReadableTable, Table, TableDefinition};

use crate::store::receipts::{MAX_EXPIRED, MAX_REPLY_BYTES, Receipt, ReceiptQuery, StoredReplies};
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::{DbError, RedbBackend};
use crate::store::redb::writer::WriteTables;
use crate::store::{StoreError, WriteOp};

pub(crate) const RECEIPTS: TableDefinition<'_, RowKey<'_>, RowValue<'_>> =
    TableDefinition::new("receipts");
pub(crate) const BY_EXPIRY: TableDefinition<'_, ExpiryKey<'_>, ()> =
    TableDefinition::new("receipts by expiry");

type RowKey<'a> = (&'a str, &'a str, &'a str);
type RowValue<'a> = (u64, &'a str, &'a [u8]);
type ExpiryKey<'a> = (u64, &'a str, &'a str, &'a str);

/// The tables of receipts in a write transaction.
pub(crate) struct ReceiptTables<'a> {
    rows: Table<'a, RowKey<'static>, RowValue<'static>>,
    by_expiry: Table<'a, ExpiryKey<'static>, ()>,
}

impl<'a> WriteTables<'a> {
    /// Returns whether the operation adds a receipt that already exists.
    pub(crate) fn repeats_receipt(&mut self, op: &WriteOp) -> Result<bool, DbError> {
        let WriteOp::AddReceipt { kind, key, receipt } = op else { return Ok(false) };
        Ok(self.receipt_tables()?.rows.get((&**kind, &**key, &*receipt.id))?.is_some())
    }

    pub(crate) fn add_receipt(
        &mut self,
        kind: &str,
        key: &str,
        receipt: &Receipt,
    ) -> Result<(), DbError> {
        let Receipt { id, expires, format, reply } = receipt;
        let tables = self.receipt_tables()?;
        tables.rows.insert((kind, key, &**id), (*expires, &**format, &**reply))?;
        tables.by_expiry.insert((*expires, kind, key, &**id), ())?;
        Ok(())
    }

    pub(crate) fn expire_receipts(&mut self, now: u64) -> Result<u64, DbError> {
        let tables = self.receipt_tables()?;
        let mut count = 0;
        while count < MAX_EXPIRED && has_expired(&tables.by_expiry, now)? {
            let Some((oldest, _)) = tables.by_expiry.pop_first()? else { break };
            let (_, kind, key, id) = oldest.value();
            tables.rows.remove((kind, key, id))?;
            count += 1;
        }
        Ok(count as u64)
    }

    pub(crate) fn delete_receipts(&mut self, kind: &str, key: &str) -> Result<(), DbError> {
        let tables = self.receipt_tables()?;
        for _ in 0..MAX_EXPIRED {
            let Some((id, expires)) = first_receipt(&tables.rows, kind, key)? else { break };
            tables.rows.remove((kind, key, &*id))?;
            tables.by_expiry.remove((expires, kind, key, &*id))?;
        }
        Ok(())
    }

    fn receipt_tables(&mut self) -> Result<&mut ReceiptTables<'a>, DbError> {
        let tables = match self.receipts.take() {
            Some(tables) => tables,
            None => ReceiptTables {
                rows: self.transaction.open_table(RECEIPTS)?,
                by_expiry: self.transaction.open_table(BY_EXPIRY)?,
            },
        };
        Ok(self.receipts.insert(tables))
    }
}

impl RedbBackend {
    pub(crate) fn receipts(&self, query: &ReceiptQuery) -> Result<StoredReplies, StoreError> {
        self.with_database(|database| {
            let Some(table) = open_optional(&database.begin_read()?, RECEIPTS)? else {
                return Ok(vec![None; query.ids.len()]);
            };
            let mut replies = Vec::new();
            let mut bytes = 0;
            for id in &query.ids {
                replies.push(table.get((&*query.kind, &*query.key, &**id))?.map(|row| {
                    let (_, format, reply) = row.value();
                    bytes += reply.len();
                    (format.to_owned(), reply.to_vec())
                }));
                if bytes >= MAX_REPLY_BYTES {
                    break;
                }
            }
            Ok(replies)
        })
    }

    pub(crate) fn has_receipts(&self, kind: &str, key: &str) -> Result<bool, StoreError> {
        self.with_database(|database| {
            let table = open_optional(&database.begin_read()?, RECEIPTS)?;
            table.map_or(Ok(false), |table| Ok(first_receipt(&table, kind, key)?.is_some()))
        })
    }

    pub(crate) fn has_expired_receipts(&self, now: u64) -> Result<bool, StoreError> {
        self.with_database(|database| {
            let table = open_optional(&database.begin_read()?, BY_EXPIRY)?;
            table.map_or(Ok(false), |table| has_expired(&table, now))
        })
    }
}

/// Returns the ID and the expiry time of an entity's first receipt.
fn first_receipt(
    rows: &impl ReadableTable<RowKey<'static>, RowValue<'static>>,
    kind: &str,
    key: &str,
) -> Result<Option<(String, u64)>, DbError> {
    Ok(rows.range((kind, key, "")..)?.next().transpose()?.and_then(|(row_key, row)| {
        let (row_kind, row_key, id) = row_key.value();
        (row_kind == kind && row_key == key).then(|| (id.to_owned(), row.value().0))
    }))
}

fn has_expired(
    by_expiry: &impl ReadableTable<ExpiryKey<'static>, ()>,
    now: u64,
) -> Result<bool, DbError> {
    Ok(by_expiry.first()?.is_some_and(|(oldest, _)| oldest.value().0 <= now))
}
