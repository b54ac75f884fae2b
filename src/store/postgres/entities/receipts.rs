//! Reads and expiry of [receipts](crate::store::receipts). `receipts.sql` defines the table.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_postgres::Row;

use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::connection::requests::{Queue, Request};
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::{escape, sql_index};
use crate::store::receipts::{MAX_EXPIRED, MAX_REPLY_BYTES, ReceiptQuery, StoredReplies};
use crate::store::{StoreError, WriteOp};

/// The expiry time before which this store has deleted all receipts. A deletion that starts there
/// does not pass the index entries that wait for the next vacuum.
#[derive(Default)]
pub(crate) struct ExpiryCursor(Mutex<Cursor>);

#[derive(Default)]
struct Cursor {
    expires: u64,
    /// The number of deletions that have reached their cutoff since the last reset.
    rounds: u32,
}

impl ExpiryCursor {
    /// Moves the cursor back to the receipts that `ops` add.
    pub(crate) fn include(&self, ops: &[WriteOp]) {
        for op in ops {
            let WriteOp::AddReceipt { receipt, .. } = op else { continue };
            let mut cursor = self.0.lock();
            cursor.expires = cursor.expires.min(receipt.expires);
        }
    }

    fn get(&self) -> u64 {
        self.0.lock().expires
    }

    fn advance(&self, expires: u64, has_reached_cutoff: bool) {
        let mut cursor = self.0.lock();
        let rounds = cursor.rounds + u32::from(has_reached_cutoff);
        *cursor = if rounds < MAX_ROUNDS { Cursor { expires, rounds } } else { Cursor::default() };
    }
}

impl Request for ReceiptQuery {
    type Response = StoredReplies;
    const SQL: &str = "SELECT * FROM tellwire.read_receipts_5($1, $2, $3, $4, $5)";
    const MAX_BATCH: usize = 256;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.receipt_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        let mut ids = Vec::new();
        for (place, query) in batch.iter().enumerate() {
            ids.extend(query.ids.iter().map(|id| (place, query, id)));
            if ids.len() >= MAX_IDS {
                break;
            }
        }
        vec![
            Arg::indexes(ids.iter().map(|(place, ..)| sql_index(*place)).collect()),
            Arg::escaped(ids.iter().map(|(_, query, _)| Some(&*query.kind))),
            Arg::escaped(ids.iter().map(|(_, query, _)| Some(&*query.key))),
            Arg::escaped(ids.iter().map(|(.., id)| Some(&***id))),
            Arg::count(MAX_REPLY_BYTES),
        ]
    }

    fn parse_row(row: &Row) -> Self::Response {
        let formats: Vec<Option<&str>> = row.get(0);
        let replies: Vec<Option<Vec<u8>>> = row.get(1);
        let stored = formats.into_iter().zip(replies);
        stored.map(|(format, reply)| format.map(unescape).zip(reply)).collect()
    }
}

impl PostgresBackend {
    pub(crate) async fn read_has_receipts(
        self: &Arc<Self>,
        kind: &str,
        key: &str,
    ) -> Result<bool, StoreError> {
        let sql = "SELECT FROM tellwire.receipts WHERE kind = $1 AND key = $2 ORDER BY id LIMIT 1";
        let args = vec![Arg::text(escape(kind)), Arg::text(escape(key))];
        Ok(!self.inspect(sql, args).await?.is_empty())
    }

    pub(crate) async fn delete_expired_receipts(
        self: &Arc<Self>,
        now: u64,
    ) -> Result<u64, StoreError> {
        let args = vec![Arg::number(self.expiry.get()), Arg::number(now), Arg::count(MAX_EXPIRED)];
        let rows = self.inspect(EXPIRE, args).await?;
        let Some(row) = rows.first() else { return Ok(0) };
        let deleted = number(row, 0);
        self.expiry.advance(number(row, 1), deleted < MAX_EXPIRED as u64);
        Ok(deleted)
    }
}

const EXPIRE: &str = "SELECT * FROM tellwire.expire_receipts_7($1, $2, $3)";
/// The number of rounds after which a deletion starts from the beginning, to find the receipts that
/// a late commit, a failover or a restore has put behind the cursor.
const MAX_ROUNDS: u32 = 20;
/// The number of IDs after which the remaining requests wait for the next query.
const MAX_IDS: usize = 4_096;
