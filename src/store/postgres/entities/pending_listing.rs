//! [Listings and summaries](crate::store::pending_listing) of the stored messages in a database.
//!
//! Each subquery on a bucket has an `ORDER BY` and a `LIMIT`. They keep the planner from turning
//! the probes into a join that reads the whole table.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio_postgres::Row;

use crate::store::pending::{Attributes, PARKED, RowStatus, Timed, bucket_of};
use crate::store::pending_listing::{
    Backlog, ListedRow, MAX_COUNTED, MAX_KINDS, MAX_LISTED, MAX_OLDEST, MAX_SEARCHED, Selection,
};
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::connection::settings::QUERY_TIMEOUT;
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::escape;
use crate::store::postgres::writer::closed_error;
use crate::store::{StoreError, recv_from_thread};

impl PostgresBackend {
    pub(crate) async fn read_pending_kinds(self: &Arc<Self>) -> Result<Vec<Arc<str>>, StoreError> {
        let rows = self.inspect(KINDS, vec![Arg::count(MAX_KINDS)]).await?;
        Ok(rows.iter().map(|row| unescape(row.get(0)).into()).collect())
    }

    pub(crate) async fn read_listing(
        self: &Arc<Self>,
        kind: &str,
        selection: Selection,
    ) -> Result<Vec<ListedRow>, StoreError> {
        let ids = |first, last| [PARKED, first, last].map(Arg::number).into();
        let limit = if matches!(selection, Selection::Oldest) { MAX_OLDEST } else { MAX_LISTED };
        let (sql, filter) = match selection {
            Selection::Entity(key) => (OF_ENTITY, vec![Arg::text(escape(&key))]),
            Selection::Oldest => (OLDEST, Vec::new()),
            Selection::Parked => (PARKED_ROWS, ids(0, MAX_ID)),
            Selection::ParkedWithId(id) if id > MAX_ID => return Ok(Vec::new()),
            Selection::ParkedWithId(id) => (PARKED_ROWS, ids(id, id)),
            Selection::After(key, due, id) => {
                (AFTER, vec![Arg::text(escape(&key)), Arg::number(due), Arg::number(id)])
            }
            Selection::Search { after: (key, due, id), prefix } => {
                let mut args = vec![Arg::text(escape(&key)), Arg::number(due), Arg::number(id)];
                args.extend([Arg::message(prefix), Arg::count(MAX_SEARCHED)]);
                (SEARCH, args)
            }
        };
        let args = [Arg::text(escape(kind)), Arg::count(limit)].into_iter().chain(filter);
        Ok(self.inspect(sql, args.collect()).await?.iter().map(listed).collect())
    }

    pub(crate) async fn read_payload(
        self: &Arc<Self>,
        kind: &str,
        row: &ListedRow,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let mut args = vec![Arg::text(escape(kind)), Arg::text(escape(&row.key))];
        args.extend([bucket_of(&row.key).into(), row.status.due, row.id].map(Arg::number));
        Ok(self.inspect(PAYLOAD, args).await?.first().map(|row| row.get(0)))
    }

    pub(crate) async fn read_backlog(
        self: &Arc<Self>,
        kind: &str,
    ) -> Result<Timed<Backlog>, StoreError> {
        let args = vec![Arg::text(escape(kind)), Arg::number(MAX_COUNTED), Arg::number(PARKED)];
        let rows = self.inspect(BACKLOG, args).await?;
        let row = rows.first().ok_or_else(|| self.target.error("the server returned no row"))?;
        let earliest_due = row.get::<_, Option<i64>>(2).map(i64::unsigned_abs);
        let value = Backlog { parked: number(row, 1), earliest_due };
        Ok(Timed { value, server_time: Some(number(row, 0)) })
    }

    /// Runs a query without retries, so that an operator learns of an outage immediately.
    pub(crate) async fn inspect(
        self: &Arc<Self>,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        let (mut sender, receiver) = oneshot::channel();
        let backend = Arc::clone(self);
        self.runtime.spawn(async move {
            let _permit = tokio::select! { biased;
                permit = backend.read_permits.acquire() => permit,
                () = sender.closed() => return,
            };
            let rows = backend.rows_once(QUERY_TIMEOUT, sql, &args).await;
            if rows.is_ok() {
                backend.record_read(None);
            }
            drop(sender.send(rows.map_err(|failure| backend.target.error(failure.reason()))));
        });
        recv_from_thread(receiver).await.unwrap_or_else(|| Err(closed_error(self)))
    }
}

fn listed(row: &Row) -> ListedRow {
    let counter = |column| u32::try_from(number(row, column)).unwrap_or(u32::MAX);
    let text = |column| row.get::<_, Option<&str>>(column).map(unescape);
    let format = unescape(row.get(8));
    let (format, attributes) = Attributes::split(&format);
    ListedRow {
        id: number(row, 0),
        key: unescape(row.get(1)),
        name: text(2),
        status: RowStatus {
            due: number(row, 3),
            scheduled: number(row, 4),
            attempts: counter(5),
            takeovers: counter(6),
            error: text(7),
        },
        recurrence: text(9),
        format,
        attributes,
    }
}

/// Skips from each kind to the next, with one probe of an index per kind.
const KINDS: &str = "WITH RECURSIVE kinds (kind) AS (\
        (SELECT it.kind FROM tellwire.pending it ORDER BY it.kind LIMIT 1) UNION ALL \
        SELECT next.kind FROM kinds, LATERAL (SELECT it.kind FROM tellwire.pending it \
            WHERE it.kind > kinds.kind ORDER BY it.kind LIMIT 1) next) \
    SELECT kind FROM kinds LIMIT $1";
const OF_ENTITY: &str = "SELECT id, key, name, due, scheduled, attempts, takeovers, error, format, \
    recurrence FROM tellwire.pending WHERE kind = $1 AND key = $3 ORDER BY due, id LIMIT $2";
const PAYLOAD: &str = "SELECT message FROM tellwire.pending \
    WHERE kind = $1 AND key = $2 AND bucket = $3 AND due = $4 AND id = $5";
const AFTER: &str = "SELECT id, key, name, due, scheduled, attempts, takeovers, error, format, \
    recurrence FROM tellwire.pending WHERE kind = $1 AND (key, due, id) > ($3, $4, $5) \
    ORDER BY key, due, id LIMIT $2";
const SEARCH: &str = "WITH page AS (SELECT id, key, name, due, scheduled, attempts, takeovers, \
        error, format, recurrence, substr(message, 1, octet_length($6)) = $6 AS is_match \
        FROM tellwire.pending WHERE kind = $1 AND (key, due, id) > ($3, $4, $5) \
        ORDER BY key, due, id LIMIT $7) \
    (SELECT * FROM page WHERE is_match) \
    UNION (SELECT * FROM page ORDER BY key DESC, due DESC, id DESC LIMIT 1) \
    ORDER BY key, due, id LIMIT $2";
const OLDEST: &str = "SELECT entry.* FROM (SELECT probe.*, buckets.bucket \
        FROM generate_series(0, 1023) buckets (bucket), \
            LATERAL (SELECT it.key, it.due, it.id FROM tellwire.pending it \
                WHERE it.kind = $1 AND it.bucket = buckets.bucket \
                ORDER BY it.due, it.id LIMIT $2) probe \
        ORDER BY probe.due, probe.id LIMIT $2) found, \
    LATERAL (SELECT id, key, name, due, scheduled, attempts, takeovers, error, format, recurrence \
        FROM tellwire.pending it WHERE it.kind = $1 AND it.key = found.key AND it.due = found.due \
            AND it.id = found.id AND it.bucket = found.bucket LIMIT 1) entry \
    ORDER BY entry.due, entry.id";
const PARKED_ROWS: &str = "SELECT entry.* FROM (SELECT probe.*, buckets.bucket \
        FROM generate_series(0, 1023) buckets (bucket), \
            LATERAL (SELECT it.key, it.id FROM tellwire.pending it \
                WHERE it.kind = $1 AND it.bucket = buckets.bucket AND it.due = $3 \
                    AND it.id BETWEEN $4 AND $5 ORDER BY it.id LIMIT $2) probe \
        ORDER BY probe.id LIMIT $2) found, \
    LATERAL (SELECT id, key, name, due, scheduled, attempts, takeovers, error, format, recurrence \
        FROM tellwire.pending it WHERE it.kind = $1 AND it.key = found.key AND it.due = $3 \
            AND it.id = found.id AND it.bucket = found.bucket LIMIT 1) entry ORDER BY entry.id";
/// Returns the server's time, the number of parked rows, and the earliest due time.
const BACKLOG: &str = "WITH buckets AS (SELECT unnest(buckets) AS bucket, unnest(dues) AS due \
        FROM tellwire.due_buckets_7($1, 1024)) \
    SELECT tellwire.now_2() / 1000, \
    (SELECT count(*) FROM (SELECT FROM buckets, \
        LATERAL (SELECT FROM tellwire.pending it \
            WHERE it.kind = $1 AND it.bucket = buckets.bucket AND it.due = $3 \
            ORDER BY it.id LIMIT $2) probe LIMIT $2) parked), \
    (SELECT min(CASE WHEN buckets.due > 1 THEN nullif(buckets.due, $3) ELSE least(\
        (SELECT it.scheduled FROM tellwire.pending it \
            WHERE it.kind = $1 AND it.bucket = buckets.bucket AND it.due = 0 \
            ORDER BY it.id LIMIT 1), \
        (SELECT it.scheduled FROM tellwire.pending it \
            WHERE it.kind = $1 AND it.bucket = buckets.bucket AND it.due = 1 \
            ORDER BY it.id LIMIT 1), \
        (SELECT it.due FROM tellwire.pending it \
            WHERE it.kind = $1 AND it.bucket = buckets.bucket AND it.due > 1 AND it.due < $3 \
            ORDER BY it.due LIMIT 1)) END) FROM buckets)";
/// The largest ID that the column can hold.
const MAX_ID: u64 = i64::MAX.unsigned_abs();
