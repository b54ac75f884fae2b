//! The scan for the [types of IDs](crate::store::id_types).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::store::StoreError;
use crate::store::id_types::{IdCursor, IdPage, IdQuery, MAX_SCANNED};
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::escape;

impl PostgresBackend {
    /// Blocks for at most [`SCAN_TIMEOUT`].
    pub(crate) fn read_id_types(self: &Arc<Self>, query: &IdQuery) -> Result<IdPage, StoreError> {
        let args = vec![
            Arg::text(escape(&query.kind)),
            Arg::text(escape(&query.collection)),
            Arg::number(query.after.slot),
            Arg::text(escape(&query.after.key)),
            Arg::count(MAX_SCANNED),
        ];
        let backend = Arc::clone(self);
        let rows = self.block_on(async move {
            let rows = timeout(SCAN_TIMEOUT, backend.rows(SCAN, args)).await;
            rows.unwrap_or_else(|_| Err(backend.target.error("the server is not responding")))
        })?;
        let mut page = IdPage::default();
        for row in &rows {
            let ends = [2, 3].map(|column| row.get::<_, Option<&[u8]>>(column));
            page.types.extend(ends.into_iter().flatten().filter_map(<[u8]>::first));
        }
        let last = rows.last().filter(|_| rows.len() == MAX_SCANNED);
        page.next = last.map(|row| IdCursor { slot: number(row, 0), key: unescape(row.get(1)) });
        Ok(page)
    }
}

/// The start of a kind waits for the scan, and must also succeed during an outage.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);

const SCAN: &str = "SELECT e.slot, e.key, \
    (SELECT substr(it.id, 1, 1) FROM tellwire.rows it WHERE it.kind = $1 AND it.key = e.key \
        AND it.generation = e.generation AND it.name = $2 ORDER BY it.id LIMIT 1), \
    (SELECT substr(it.id, 1, 1) FROM tellwire.rows it WHERE it.kind = $1 AND it.key = e.key \
        AND it.generation = e.generation AND it.name = $2 ORDER BY it.id DESC LIMIT 1) \
    FROM tellwire.entities e WHERE e.kind = $1 AND (e.slot, e.key) > ($3, $4) \
    ORDER BY e.slot, e.key LIMIT $5";
