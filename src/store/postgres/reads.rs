//! Read queries of the PostgreSQL backend. Each read is a single call to the server.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio_postgres::Row;

use super::batch::text;
use super::entities::{ListKeys, ReadState};
use super::link::{Arg, number};
use super::polling::names;
use super::target::TO_ANSWER;
use super::{OUTAGE_TIMEOUT, Shared};
use crate::codec::Bytes;
use crate::lease::Lease;
use crate::store::backend::{Backend, LogStorage, OffsetStorage, SharedBackend};
use crate::store::health::Health;
use crate::store::{
    Aside, Behind, KeptState, Position, Record, Snapshot, StoreError, Stored, Term, blocking,
};

impl Shared {
    /// Runs a query and blocks until the rows arrive. Must be called only on a blocking thread.
    pub(super) fn ask(
        self: &Arc<Self>,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        self.ask_within(TO_ANSWER, sql, args)
    }

    /// Like [`Self::ask`], for a result whose transfer may take up to `longest`.
    fn ask_within(
        self: &Arc<Self>,
        longest: Duration,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        let shared = Arc::clone(self);
        let deadline = blocking::requested() + OUTAGE_TIMEOUT;
        self.wait(async move {
            let rows = shared.rows_until(deadline, longest, sql, &args).await;
            rows.map_err(|failure| shared.target.away(failure.why()))
        })
    }

    /// Runs a query once, with a short timeout. Used for diagnostics, which must also work during
    /// an outage.
    fn glance(self: &Arc<Self>, sql: &'static str, args: Vec<Arg>) -> Result<Vec<Row>, StoreError> {
        let shared = Arc::clone(self);
        self.wait(async move {
            let rows = tokio::time::timeout(AT_A_GLANCE, async {
                let _turn = shared.turns.acquire().await;
                shared.rows_once(TO_ANSWER, (sql, &args)).await.ok()
            });
            rows.await.ok().flatten().ok_or_else(|| shared.target.away("it does not answer"))
        })
    }

    /// Reads like [`LogStorage::read`], but also returns the record `from`, without its message.
    fn read_from(
        self: &Arc<Self>,
        journal: &str,
        from: u64,
        (records, bytes): (usize, usize),
    ) -> Result<Vec<Stored>, StoreError> {
        let name = Arg::text(text(journal));
        let records = records.clamp(1, MOST_READ);
        let args = vec![name, Arg::number(from), Arg::count(records), Arg::count(bytes)];
        let stored = |row: Row| Stored {
            number: number(&row, 0),
            time: number(&row, 1),
            written: number(&row, 2),
            format: format_of(&row, 3),
            message: row.get(4),
        };
        let rows = self.ask_within(TO_READ, READ, args)?;
        let records: Vec<_> = rows.into_iter().map(stored).collect();
        // Retention removes only a prefix of a journal, so a gap means corruption.
        if let Some(pair) = records.windows(2).find(|pair| pair[0].number + 1 != pair[1].number) {
            let why = format!("the record behind {} of `{journal}` is missing", pair[0].number);
            return Err(StoreError::Damaged { path: self.target.name.clone().into(), why });
        }
        let formats = records.chunk_by(|one, next| one.format == next.format);
        self.know_formats(formats.map(|of_one| of_one[0].format))?;
        if let Some(last) = records.last() {
            self.known.note_last(journal, last.number);
        }
        Ok(records)
    }

    /// Loads the names of these formats into the cache. The receiver of the records looks the names
    /// up later, in a context that must not block.
    pub(super) fn know_formats(
        self: &Arc<Self>,
        formats: impl Iterator<Item = u16>,
    ) -> Result<(), StoreError> {
        for format in formats {
            self.format(format)?;
        }
        Ok(())
    }
}

impl Backend for Arc<Shared> {
    fn id(&self) -> u128 {
        self.id
    }

    fn health(&self) -> &Health {
        &self.health
    }

    fn error_of(&self, why: &str) -> StoreError {
        self.target.away(why)
    }

    fn shared(&self) -> Option<&dyn SharedBackend> {
        Some(self)
    }

    fn back_up(&self, _: &Path, _: &dyn Fn() -> bool) -> Result<(), StoreError> {
        Err(self.target.away("it is for `pg_dump` or `pg_basebackup` to back it up"))
    }
}

impl LogStorage for Arc<Shared> {
    fn read(
        &self,
        journal: &str,
        after: u64,
        most: (usize, usize),
    ) -> Result<Vec<Stored>, StoreError> {
        let mut records = self.read_from(journal, after, most)?;
        records.retain(|record| record.number > after);
        Ok(records)
    }

    fn first(&self, journal: &str) -> Result<u64, StoreError> {
        let rows = self.ask(FIRST, vec![Arg::text(text(journal))])?;
        Ok(rows.first().map_or(1, |row| number(row, 0).max(1)))
    }

    fn format(&self, number: u16) -> Result<Arc<str>, StoreError> {
        if let Some(name) = self.known.format(number) {
            return Ok(name);
        }
        for row in self.ask("SELECT id::int8, label FROM tellwire.formats", vec![])? {
            self.known.note_format(format_of(&row, 0), &row.get::<_, &str>(1).into());
        }
        let missing = || self.target.away(format!("there is no format {number}"));
        self.known.format(number).ok_or_else(missing)
    }

    fn snapshot(&self, journal: &str, name: &str) -> Result<Option<Snapshot>, StoreError> {
        let args = vec![Arg::text(text(journal)), Arg::text(text(name))];
        let snapshot = |row: &Row| Snapshot {
            number: number(row, 0),
            format: plain(row.get(1)),
            state: row.get(2),
        };
        Ok(self.ask(SNAPSHOT, args)?.first().map(snapshot))
    }

    fn term(&self, _: &str, _: u64) -> Result<Term, StoreError> {
        // All nodes append to the same store, whose timestamps distinguish records, so a single
        // term is enough.
        Ok(Term { id: self.id, ..Term::default() })
    }
}

impl OffsetStorage for Arc<Shared> {
    fn handled(&self) -> HashMap<Arc<str>, Position> {
        // Positions are read individually, when an actor receives its first records.
        HashMap::new()
    }

    fn exact(&self) -> HashMap<String, u64> {
        HashMap::new()
    }

    fn asked_times(&self) -> u64 {
        self.known.asked()
    }

    fn skipped(&self, journal: &str, follower: &str) -> Result<(u64, u64), StoreError> {
        let args = vec![Arg::text(text(journal)), Arg::text(text(follower))];
        Ok(self.ask(SKIPPED, args)?.first().map_or((0, 0), |row| (number(row, 0), number(row, 1))))
    }

    fn aside(
        &self,
        journal: &str,
        follower: Option<&str>,
        (records, bytes): (usize, usize),
    ) -> Result<Vec<Aside>, StoreError> {
        let whose = Arg::maybe_text(follower.map(text).as_deref());
        let args = vec![Arg::text(text(journal)), whose, Arg::count(records), Arg::count(bytes)];
        let aside = |row: Row| Aside {
            follower: plain(row.get(0)),
            at: number(&row, 1),
            why: plain(row.get(2)),
            record: record(&row, 3),
        };
        let all: Vec<_> = self.ask(ASIDE, args)?.into_iter().map(aside).collect();
        self.know_formats(all.iter().map(|aside| aside.record.format))?;
        Ok(all)
    }

    #[cfg(feature = "admin")]
    fn count_aside(&self, journal: &str, follower: &str, most: usize) -> Result<usize, StoreError> {
        let args = vec![Arg::text(text(journal)), Arg::text(text(follower)), Arg::count(most)];
        let count = self.glance(COUNT_ASIDE, args)?.first().map_or(0, |row| number(row, 0));
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn asked(
        &self,
        journal: &str,
        follower: &str,
        but: &[u64],
    ) -> Result<Option<Record>, StoreError> {
        let args =
            vec![Arg::text(text(journal)), Arg::text(text(follower)), Arg::numbers(but.to_vec())];
        let record = self.ask(ASKED, args)?.first().map(|row| record(row, 0));
        self.know_formats(record.iter().map(|record| record.format))?;
        Ok(record)
    }

    fn count_asked(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        let args = vec![Arg::text(text(journal)), Arg::text(text(follower))];
        Ok(self.ask(COUNT_ASKED, args)?.first().map_or(0, |row| number(row, 0)))
    }

    fn behind(&self, journals: &[Arc<str>]) -> Result<Vec<Behind>, StoreError> {
        let behind = |row: Row| {
            let journal = plain(row.get(0));
            self.known.note_last(&journal, number(&row, 3));
            let (follower, confirmed) = (plain(row.get(1)).into(), number(&row, 2));
            Behind { journal: journal.into(), follower, confirmed }
        };
        Ok(self.glance(BEHIND, vec![names(journals)])?.into_iter().map(behind).collect())
    }

    fn done(&self, journal: &str, receiver: &str) -> Result<(u64, Vec<u64>), StoreError> {
        let args = vec![Arg::text(text(journal)), Arg::text(text(receiver))];
        let done = |row: &Row| {
            let lacks: Vec<i64> = row.get(1);
            (number(row, 0), lacks.into_iter().map(i64::unsigned_abs).collect())
        };
        Ok(self.ask(DONE, args)?.first().map(done).unwrap_or_default())
    }
}

#[async_trait]
impl SharedBackend for Arc<Shared> {
    async fn entity(&self, kind: Arc<str>, key: Arc<str>) -> Result<Option<KeptState>, StoreError> {
        self.request(ReadState { kind, key }).await
    }

    async fn keys(
        &self,
        kind: Arc<str>,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        self.request(ListKeys { kind, slots, after, limit }).await
    }

    fn leases(&self) -> Arc<dyn Lease> {
        Arc::new(Self::clone(self))
    }

    fn read_first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError> {
        let rows = self.ask(FIRST_FORMAT, vec![Arg::text(text(journal))])?;
        let format = rows.first().and_then(|row| row.get::<_, Option<&str>>(0));
        format.into_iter().for_each(|format| self.known.note_first_format(journal, format));
        Ok(format.map(Into::into))
    }

    fn read_last(&self, journal: &str) -> Result<u64, StoreError> {
        let rows = self.ask(super::polling::LASTS, vec![Arg::texts(vec![text(journal)])])?;
        let last = rows.first().map_or(0, |row| number(row, 1));
        self.known.note_last(journal, last);
        Ok(last)
    }

    fn begin(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        let rows = self.ask(FOLLOW, vec![Arg::text(text(journal)), Arg::text(text(follower))])?;
        let confirmed = rows.first().and_then(|row| row.get::<_, Option<i64>>(0));
        let forgotten = || self.target.away("the follower was forgotten while it was starting");
        confirmed.map(i64::unsigned_abs).ok_or_else(forgotten)
    }

    fn read_confirmed(&self, journal: &str, follower: &str) -> Result<Option<u64>, StoreError> {
        let args = vec![Arg::text(text(journal)), Arg::text(text(follower))];
        Ok(self.ask(READ_CONFIRMED, args)?.first().map(|row| number(row, 0)))
    }

    fn read_left(
        &self,
        journal: &str,
        (number_there, time): (u64, u64),
    ) -> Result<u64, StoreError> {
        let args = vec![Arg::text(text(journal)), Arg::number(number_there), Arg::number(time)];
        Ok(self.ask(LEFT, args)?.first().map_or(0, |row| number(row, 0)))
    }

    fn read_behind(
        &self,
        journal: &str,
        (after, time): (u64, u64),
        most: (usize, usize),
    ) -> Result<Option<Vec<Stored>>, StoreError> {
        let mut records = self.read_from(journal, after, most)?;
        // Records have no gaps, and retention always keeps the last record. An empty result
        // therefore means that record `after` was lost.
        let is_same = match records.first() {
            Some(first) => first.number > after || time == 0 || first.time == time,
            None => after == 0,
        };
        if !is_same {
            self.known.go_back(journal, 0);
            return Ok(None);
        }
        records.retain(|record| record.number > after);
        Ok(Some(records))
    }

    fn position(&self, key: &str) -> Result<((u64, u64), Option<u64>), StoreError> {
        let (store, place) = (key.get(..16).unwrap_or(key), key.get(32..).unwrap_or_default());
        let args = vec![Arg::text(text(key)), Arg::text(text(store)), Arg::text(text(place))];
        let rows = self.ask(POSITION, args)?;
        let own = rows.iter().find(|row| row.get::<_, bool>(0));
        let latest = rows.iter().max_by_key(|row| number(row, 1));
        let exact = latest.filter(|row| row.get::<_, Option<bool>>(3) == Some(true));
        let own = own.map_or((0, 0), |row| (number(row, 1), number(row, 2)));
        Ok((own, exact.map(|row| number(row, 2))))
    }
}

pub(super) fn format_of(row: &Row, column: usize) -> u16 {
    u16::try_from(number(row, column)).unwrap_or(u16::MAX)
}

fn record(row: &Row, column: usize) -> Record {
    let (number, time) = (number(row, column), number(row, column + 1));
    let format = format_of(row, column + 2);
    Record { number, time, format, message: Bytes(row.get(column + 3)) }
}

/// Reverses the escaping of [`text`].
pub(super) fn plain(text: &str) -> String {
    let (mut plain, mut rest) = (String::with_capacity(text.len()), text.chars());
    while let Some(next) = rest.next() {
        plain.push(match next {
            '\\' if rest.next() == Some('0') => '\0',
            other => other,
        });
    }
    plain
}

/// The upper bound on the number of records per read, regardless of the requested number.
const MOST_READ: usize = 1 << 30;
/// Reads up to `$3` records and `$4` bytes after record `$2`. The server enforces the byte limit,
/// so no excess data is transferred. The first row is record `$2` itself, if still retained.
///
/// The query first finds the last record that fits, so that the server reads no excess records.
/// Without table statistics, the server may examine `$3` records, but never all remaining records.
const READ: &str = "WITH journal AS (SELECT id FROM tellwire.journals WHERE name = $1), \
    next AS (SELECT number, upto - octet_length(message) AS before FROM tellwire.records \
        WHERE journal = (SELECT id FROM journal) AND number > $2 ORDER BY number LIMIT 1), \
    beyond AS (SELECT coalesce((SELECT it.number FROM tellwire.records it \
        WHERE it.journal = (SELECT id FROM journal) AND it.number > next.number \
        AND it.number < next.number + $3 AND it.upto - next.before > $4 \
        ORDER BY it.number LIMIT 1), next.number + $3) AS number FROM next) \
    SELECT number, time, written, format::int8, CASE WHEN number > $2 THEN message ELSE '' END \
    FROM tellwire.records WHERE journal = (SELECT id FROM journal) AND number >= $2 \
    AND number < coalesce((SELECT number FROM beyond), $2 + 1) ORDER BY number";
const FIRST: &str = "SELECT number FROM tellwire.records WHERE journal = (SELECT id FROM \
    tellwire.journals WHERE name = $1) ORDER BY number LIMIT 1";
const FIRST_FORMAT: &str = "SELECT format FROM tellwire.journals WHERE name = $1";
const FOLLOW: &str = "SELECT tellwire.follow_2($1, $2)";
const READ_CONFIRMED: &str = "SELECT c.number FROM tellwire.confirmed c \
    JOIN tellwire.journals j ON j.id = c.journal WHERE j.name = $1 AND c.follower = $2";
const LEFT: &str = "SELECT number FROM tellwire.records WHERE journal = (SELECT id FROM \
    tellwire.journals WHERE name = $1) AND number <= $2 AND (time <= $3 OR $3 = 0) \
    ORDER BY number DESC LIMIT 1";
/// Selects the position for the key `$1`, and the latest position across all terms. Appending `'g'`
/// bounds the key range, because hexadecimal digits sort before that letter.
const POSITION: &str = "(SELECT true, time, number, exact FROM tellwire.handled WHERE key = $1) \
    UNION ALL (SELECT false, time, number, exact FROM tellwire.handled WHERE key >= $2 \
    AND key < $2 || 'g' AND substr(key, 33) = $3 ORDER BY time DESC LIMIT 1)";
const SNAPSHOT: &str = "SELECT s.number, coalesce(s.format, ''), s.state FROM tellwire.snapshots s \
    JOIN tellwire.journals j ON j.id = s.journal WHERE j.name = $1 AND s.name = $2";
const SKIPPED: &str = "SELECT c.skipped_after, c.skipped_to FROM tellwire.confirmed c \
    JOIN tellwire.journals j ON j.id = c.journal WHERE j.name = $1 AND c.follower = $2";
const ASIDE: &str = "SELECT follower, at, why, number, time, format::int8, message FROM \
    (SELECT a.*, sum(octet_length(a.message)) OVER w AS bytes, row_number() OVER w AS place \
    FROM (SELECT a.* FROM tellwire.aside a JOIN tellwire.journals j ON j.id = a.journal \
    WHERE j.name = $1 AND ($2 IS NULL OR a.follower = $2) ORDER BY a.follower, a.number LIMIT $3) a \
    WINDOW w AS (ORDER BY a.follower, a.number)) a WHERE place = 1 OR bytes <= $4 \
    ORDER BY follower, number";
/// Selects the lagging followers that no node serves. The node that delivers to a follower holds
/// the lease `follow/<journal>/<follower>`.
const BEHIND: &str = "SELECT j.name, c.follower, c.number, last.number FROM tellwire.journals j \
    JOIN tellwire.confirmed c ON c.journal = j.id, LATERAL (SELECT r.number FROM tellwire.records r \
    WHERE r.journal = j.id ORDER BY r.number DESC LIMIT 1) last \
    WHERE j.name = ANY ($1) AND c.number < last.number AND NOT EXISTS (SELECT FROM tellwire.leases l \
    WHERE l.name = 'follow/' || j.name || '/' || c.follower AND l.until > now()) LIMIT 10000";
const AT_A_GLANCE: Duration = Duration::from_secs(1);
#[cfg(feature = "admin")]
const COUNT_ASIDE: &str = "SELECT count(*) FROM (SELECT FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 LIMIT $3) a";
const ASKED: &str = "SELECT a.number, a.time, a.format::int8, a.message FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 \
    AND a.asked IS NOT NULL AND a.number <> ALL ($3) ORDER BY a.number LIMIT 1";
const COUNT_ASKED: &str = "SELECT count(*) FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 \
    AND a.asked IS NOT NULL";
const DONE: &str = "SELECT d.last, d.lacks FROM tellwire.done d \
    JOIN tellwire.journals j ON j.id = d.journal WHERE j.name = $1 AND d.receiver = $2";
/// The maximum timeout for reading records, which allows for the largest record at 1 Mbit/s.
const TO_READ: Duration = Duration::from_secs(160);
