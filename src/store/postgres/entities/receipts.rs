//! Reads and expiry of [receipts](crate::store::receipts). `receipts.sql` defines the table.

use std::sync::Arc;

use tokio_postgres::Row;

use crate::store::StoreError;
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::connection::requests::{Queue, Request};
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::{escape, sql_index};
use crate::store::receipts::{MAX_EXPIRED, MAX_REPLY_BYTES, ReceiptQuery, StoredReplies};

impl Request for ReceiptQuery {
    type Response = StoredReplies;
    const SQL: &str = "SELECT * FROM tellwire.read_receipts_5($1, $2, $3, $4, $5)";
    const MAX_BATCH: usize = 256;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.receipt_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        let mut places = Vec::new();
        let mut kinds = Vec::new();
        let mut keys = Vec::new();
        let mut ids = Vec::new();
        for (place, query) in batch.iter().enumerate() {
            ids.extend(query.ids.iter().map(|id| escape(id)));
            places.resize(ids.len(), sql_index(place));
            kinds.resize(ids.len(), escape(&query.kind));
            keys.resize(ids.len(), escape(&query.key));
            if ids.len() >= MAX_IDS {
                break;
            }
        }
        let limit = Arg::count(MAX_REPLY_BYTES);
        vec![Arg::indexes(places), Arg::texts(kinds), Arg::texts(keys), Arg::texts(ids), limit]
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
        let args = vec![Arg::number(now), Arg::count(MAX_EXPIRED)];
        let rows = self.inspect("SELECT tellwire.expire_receipts_5($1, $2)", args).await?;
        Ok(rows.first().map_or(0, |row| number(row, 0)))
    }
}

/// The number of IDs after which the remaining requests wait for the next query.
const MAX_IDS: usize = 4_096;
