//! Reads of the followers' offsets, their parked records, and the positions of local actors.

pub(super) mod gaps;

use std::sync::Arc;

use tokio_postgres::Row;

use self::gaps::{PositionRows, READ_ROWS};
use super::PostgresBackend;
use super::connection::link::{Arg, number};
use super::log::polling::names_arg;
use super::reads::{format_id, unescape};
use super::writer::batch::escape;
use crate::codec::Bytes;
use crate::store::backend::OffsetStorage;
use crate::store::{
    LaggingFollower, ParkedEntry, ParkedRun, Position, Progress, ReadLimit, Record, RecordStamp,
    StoreError, StoredPosition,
};

impl OffsetStorage for Arc<PostgresBackend> {
    fn position(&self, key: &str) -> Result<StoredPosition, StoreError> {
        self.adopt_positions(key)?;
        let rows = self.query(READ_ROWS, PositionRows::read_args(&[key]))?;
        let stored = PositionRows::parse(&rows, 1).pop().unwrap_or_default();
        let Position { last, gaps } = stored.position();
        let latest = self.query(LATEST_POSITION, any_term_args(key))?.pop();
        let exact = latest.filter(|row| row.get::<_, Option<bool>>(1) == Some(true));
        Ok(StoredPosition { last, gaps, exact: exact.map(|row| number(&row, 0)) })
    }

    fn first_position_past(
        &self,
        key: &str,
        record: RecordStamp,
    ) -> Result<Option<String>, StoreError> {
        self.adopt_positions(key)?;
        let mut args = any_term_args(key);
        args.extend([Arg::number(record.time), Arg::number(record.number)]);
        Ok(self.query(FIRST_POSITION_PAST, args)?.first().map(|row| unescape(row.get(0))))
    }

    fn read_confirmed(&self, journal: &str, follower: &str) -> Result<Option<u64>, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower))];
        Ok(self.query(READ_CONFIRMED, args)?.first().map(|row| number(row, 0)))
    }

    fn read_followers(&self, journal: &str) -> Result<Vec<String>, StoreError> {
        let rows = self.query(READ_FOLLOWERS, vec![Arg::text(escape(journal))])?;
        Ok(rows.iter().map(|row| unescape(row.get(0))).collect())
    }

    fn retry_generation(&self) -> u64 {
        self.cache.last_retry_request()
    }

    fn last_parked_run(&self, journal: &str, follower: &str) -> Result<ParkedRun, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower))];
        let parse_row = |row: &Row| ParkedRun { after: number(row, 0), last: number(row, 1) };
        Ok(self.query(LAST_PARKED_RUN, args)?.first().map(parse_row).unwrap_or_default())
    }

    fn parked(
        &self,
        journal: &str,
        follower: Option<&str>,
        limit: ReadLimit,
    ) -> Result<Vec<ParkedEntry>, StoreError> {
        let follower = Arg::maybe_text(follower.map(escape).as_deref());
        let args = vec![
            Arg::text(escape(journal)),
            follower,
            Arg::count(limit.records),
            Arg::count(limit.bytes),
        ];
        let parse_row = |row: Row| ParkedEntry {
            follower: unescape(row.get(0)),
            parked_at: number(&row, 1),
            reason: unescape(row.get(2)),
            record: record(&row, 3),
        };
        let parked: Vec<_> = self.query(PARKED, args)?.into_iter().map(parse_row).collect();
        self.cache_formats(parked.iter().map(|entry| entry.record.format))?;
        Ok(parked)
    }

    fn count_parked(
        &self,
        journal: &str,
        follower: &str,
        limit: usize,
    ) -> Result<usize, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower)), Arg::count(limit)];
        let count = self.query_once(COUNT_PARKED, args)?.first().map_or(0, |row| number(row, 0));
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn next_retry(
        &self,
        journal: &str,
        follower: &str,
        except: &[u64],
    ) -> Result<Option<Record>, StoreError> {
        let args = vec![
            Arg::text(escape(journal)),
            Arg::text(escape(follower)),
            Arg::numbers(except.to_vec()),
        ];
        let record = self.query(NEXT_RETRY, args)?.first().map(|row| record(row, 0));
        self.cache_formats(record.iter().map(|record| record.format))?;
        Ok(record)
    }

    fn count_retries(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower))];
        Ok(self.query(COUNT_RETRIES, args)?.first().map_or(0, |row| number(row, 0)))
    }

    fn lagging(&self, journals: &[Arc<str>]) -> Result<Vec<LaggingFollower>, StoreError> {
        let parse_row = |row: Row| {
            let journal = unescape(row.get(0));
            self.cache.advance_last(&journal, number(&row, 3));
            let follower = unescape(row.get(1)).into();
            let confirmed = number(&row, 2);
            LaggingFollower { journal: journal.into(), follower, confirmed }
        };
        Ok(self
            .query_once(LAGGING, vec![names_arg(journals)])?
            .into_iter()
            .map(parse_row)
            .collect())
    }

    fn receiver_progress(&self, journal: &str, receiver: &str) -> Result<Progress, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(receiver))];
        let parse_row = |row: &Row| {
            let missing: Vec<i64> = row.get(1);
            let unhandled = missing.into_iter().map(i64::unsigned_abs).collect();
            Progress { last: number(row, 0), unhandled }
        };
        Ok(self.query(RECEIVER_PROGRESS, args)?.first().map(parse_row).unwrap_or_default())
    }
}

/// Returns the parts of a position's key before and after the term.
fn any_term_args(key: &str) -> Vec<Arg> {
    let store = key.get(..16).unwrap_or(key);
    let rest = key.get(32..).unwrap_or_default();
    vec![Arg::text(escape(store)), Arg::text(escape(rest))]
}

fn record(row: &Row, column: usize) -> Record {
    Record {
        number: number(row, column),
        time: number(row, column + 1),
        format: format_id(row, column + 2),
        message: Bytes(row.get(column + 3)),
    }
}

const READ_CONFIRMED: &str = "SELECT c.number FROM tellwire.confirmed c \
    JOIN tellwire.journals j ON j.id = c.journal WHERE j.name = $1 AND c.follower = $2";
const READ_FOLLOWERS: &str = "SELECT c.follower FROM tellwire.confirmed c \
    JOIN tellwire.journals j ON j.id = c.journal WHERE j.name = $1";
/// Selects the latest position across all terms. Appending `'g'` bounds the key range, because
/// hexadecimal digits sort before that letter.
const LATEST_POSITION: &str = "SELECT number, exact FROM tellwire.handled WHERE key >= $1 \
    AND key < $1 || 'g' AND substr(key, 33) = $2 ORDER BY time DESC LIMIT 1";
const FIRST_POSITION_PAST: &str = "SELECT key FROM tellwire.handled WHERE key >= $1 \
    AND key < $1 || 'g' AND substr(key, 33) = $2 AND time >= $3 AND number >= $4 \
    ORDER BY time LIMIT 1";
const LAST_PARKED_RUN: &str = "SELECT c.skipped_after, c.skipped_to FROM tellwire.confirmed c \
    JOIN tellwire.journals j ON j.id = c.journal WHERE j.name = $1 AND c.follower = $2";
const PARKED: &str = "SELECT follower, at, why, number, time, format::int8, message FROM \
    (SELECT a.*, sum(octet_length(a.message)) OVER w AS bytes, row_number() OVER w AS place \
    FROM (SELECT a.* FROM tellwire.aside a JOIN tellwire.journals j ON j.id = a.journal \
    WHERE j.name = $1 AND ($2 IS NULL OR a.follower = $2) ORDER BY a.follower, a.number LIMIT $3) \
    a WINDOW w AS (ORDER BY a.follower, a.number)) a WHERE place = 1 OR bytes <= $4 \
    ORDER BY follower, number";
/// Selects the lagging followers that no node serves. The node that delivers to a follower holds
/// the lease `follow/<journal>/<follower>`.
const LAGGING: &str = "SELECT j.name, c.follower, c.number, last.number FROM tellwire.journals j \
    JOIN tellwire.confirmed c ON c.journal = j.id, LATERAL (SELECT r.number FROM tellwire.records \
    r WHERE r.journal = j.id ORDER BY r.number DESC LIMIT 1) last \
    WHERE j.name = ANY ($1) AND c.number < last.number AND NOT EXISTS (SELECT FROM tellwire.leases \
    l WHERE l.name = 'follow/' || j.name || '/' || c.follower AND l.until > now()) LIMIT 10000";
const COUNT_PARKED: &str = "SELECT count(*) FROM (SELECT FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 LIMIT $3) a";
const NEXT_RETRY: &str = "SELECT a.number, a.time, a.format::int8, a.message FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 \
    AND a.asked IS NOT NULL AND a.number <> ALL ($3) ORDER BY a.number LIMIT 1";
const COUNT_RETRIES: &str = "SELECT count(*) FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 \
    AND a.asked IS NOT NULL";
const RECEIVER_PROGRESS: &str = "SELECT d.last, d.lacks FROM tellwire.done d \
    JOIN tellwire.journals j ON j.id = d.journal WHERE j.name = $1 AND d.receiver = $2";
