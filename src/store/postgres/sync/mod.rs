//! Journal sync in PostgreSQL: merges records from other stores, and reads the records that other
//! stores lack.
//!
//! `base/tables.sql` represents the parts of a journal in the same way as
//! `redb/sync/version_vector.rs` does
//! for files.

use std::sync::Arc;

use tokio_postgres::Row;

use super::PostgresBackend;
use super::connection::link::{Arg, number};
use super::writer::batch::escape;
use crate::codec::Bytes;
use crate::deterministic::HashMap;
use crate::store::backend::SyncStorage;
use crate::store::delta::DeltaRecord;
use crate::store::delta::{MAX_RECORD_NUMBER, RecordId};
use crate::store::{PartDelta, StoreError, VersionEntry};

impl SyncStorage for Arc<PostgresBackend> {
    fn version_vector(&self, journal: &str) -> Result<Vec<VersionEntry>, StoreError> {
        let rows = self.query(VERSION_VECTOR, vec![Arg::text(escape(journal))])?;
        let parse_row = |row: &Row| {
            let last = number(row, 1);
            let time = number(row, 2);
            VersionEntry { part: parse_part(row), last, time }
        };
        Ok(rows.iter().map(parse_row).collect())
    }

    fn writer_count(&self, journal: &str) -> Result<usize, StoreError> {
        Ok(self.version_vector(journal)?.len())
    }

    fn record_time(
        &self,
        journal: &str,
        part: u128,
        record_number: u64,
    ) -> Result<u64, StoreError> {
        let args = vec![
            Arg::text(escape(journal)),
            Arg::text(format_part(part)),
            Arg::number(record_number),
        ];
        Ok(self.query(RECORD_TIME, args)?.first().map_or(0, |row| number(row, 0)))
    }

    fn deltas(
        &self,
        journal: &str,
        after: &HashMap<u128, u64>,
        until: &HashMap<u128, u64>,
        max_bytes: usize,
    ) -> Result<Vec<PartDelta>, StoreError> {
        let after = |part| after.get(part).copied().unwrap_or(0);
        let wanted: Vec<_> = until.iter().filter(|(part, until)| after(part) < **until).collect();
        let args = vec![
            Arg::text(escape(journal)),
            Arg::texts(wanted.iter().map(|(part, _)| format_part(**part)).collect()),
            Arg::numbers(wanted.iter().map(|(part, _)| after(part)).collect()),
            Arg::numbers(wanted.iter().map(|(_, until)| **until).collect()),
            Arg::number(MAX_RECORDS),
            Arg::count(max_bytes),
        ];
        let mut deltas = Vec::<PartDelta>::new();
        let mut last_ids = HashMap::default();
        for row in self.query(DELTAS, args)? {
            let part = parse_part(&row);
            let id = RecordId { number: number(&row, 3), time: number(&row, 4) };
            let before = *last_ids
                .entry(part)
                .or_insert_with(|| RecordId { number: number(&row, 1), time: number(&row, 2) });
            last_ids.insert(part, id);
            let record = DeltaRecord {
                skipped: id.number.saturating_sub(before.number + 1),
                later: id.time.wrapping_sub(before.time),
                format: super::reads::format_id(&row, 5),
                message: Bytes(row.get(6)),
            };
            match deltas.last_mut().filter(|last| last.part == part) {
                Some(last) => last.records.push(record),
                None => deltas.push(PartDelta { part, before, records: vec![record] }),
            }
        }
        self.cache_formats(
            deltas.iter().flat_map(|delta| &delta.records).map(|record| record.format),
        )?;
        Ok(deltas)
    }
}

/// Returns the parameters of `merge_2` that follow the names of the journal and the formats.
pub(super) fn merge_args(format_count: usize, deltas: Vec<PartDelta>) -> Vec<Arg> {
    let mut records = Records::default();
    for PartDelta { part, before, records: part_records } in deltas {
        let part = format_part(part);
        let mut id = before;
        records.push(&part, id, None);
        for record in part_records {
            id = id.next(&record);
            // Skip the remaining records after an invalid record, as the file backend does.
            if usize::from(record.format) >= format_count || id.number >= MAX_RECORD_NUMBER {
                break;
            }
            records.push(&part, id, Some(record));
        }
    }
    vec![
        Arg::texts(records.parts),
        Arg::numbers(records.numbers),
        Arg::numbers(records.times),
        Arg::maybe_numbers(records.formats),
        Arg::maybe_messages(records.messages),
    ]
}

#[derive(Default)]
struct Records {
    parts: Vec<String>,
    numbers: Vec<u64>,
    times: Vec<u64>,
    formats: Vec<Option<u64>>,
    messages: Vec<Option<Vec<u8>>>,
}

impl Records {
    /// Adds a record. If `record` is `None`, adds only the ID of the predecessor of the following
    /// records.
    fn push(&mut self, part: &str, id: RecordId, record: Option<DeltaRecord>) {
        self.parts.push(part.to_owned());
        self.numbers.push(id.number);
        self.times.push(id.time);
        let record = record.map(|record| (u64::from(record.format) + 1, record.message.0));
        let (format, message) = record.unzip();
        self.formats.push(format);
        self.messages.push(message);
    }
}

/// Returns the ID of a part in the hexadecimal form stored on the server.
pub(super) fn format_part(part: u128) -> String {
    format!("{part:032x}")
}

fn parse_part(row: &Row) -> u128 {
    u128::from_str_radix(row.get(0), 16).unwrap_or(0)
}

const VERSION_VECTOR: &str = "SELECT part, last, time FROM tellwire.progress_2 \
    WHERE journal = (SELECT id FROM tellwire.journals WHERE name = $1)";
const RECORD_TIME: &str =
    "SELECT tellwire.time_2(id, $2, $3) FROM tellwire.journals WHERE name = $1";
/// Selects the records that another store lacks. Each run of wanted records yields a piece, from
/// `low` to `high` in the journal.
///
/// The result ends before the first record beyond the wanted range, because the writers of later
/// records may have seen that record. The result is empty if a wanted part has been split
/// meanwhile, because the missing records are then unknown.
const DELTAS: &str = "WITH journal AS (SELECT id FROM tellwire.journals WHERE name = $1), \
    wanted AS (SELECT * FROM unnest($2, $3, $4) it (part, behind, until)), \
    runs AS MATERIALIZED (SELECT wanted.*, run.* FROM wanted, journal, LATERAL \
        (SELECT it.first, it.last, it.shift FROM tellwire.runs it \
            WHERE it.journal = journal.id AND it.part = wanted.part AND it.last > wanted.behind \
        UNION ALL SELECT it.first, it.last, it.shift FROM tellwire.tails_2 it \
            WHERE it.journal = journal.id AND it.part = wanted.part AND it.last > wanted.behind) \
        run), \
    stop AS (SELECT min(greatest(first, until + 1) + shift) AS at FROM runs WHERE last > until), \
    pieces AS (SELECT part, behind, shift, \
            greatest(greatest(first, behind + 1) + shift, (SELECT it.number \
                FROM tellwire.records it WHERE it.journal = (SELECT id FROM journal) \
                ORDER BY it.number LIMIT 1)) AS low, \
            least(last + shift, (SELECT at FROM stop) - 1) AS high FROM runs), \
    counted AS (SELECT *, (sum(high - low + 1) OVER (ORDER BY low))::bigint - (high - low + 1) \
        AS before FROM pieces WHERE low <= high), \
    read AS (SELECT it.part, it.behind, it.shift, r.* FROM counted it, LATERAL \
        (SELECT * FROM tellwire.records r WHERE r.journal = (SELECT id FROM journal) \
            AND r.number BETWEEN it.low AND it.high ORDER BY r.number LIMIT $5 - it.before) r \
        WHERE it.before < $5) \
    SELECT part, behind, CASE WHEN is_first THEN tellwire.time_2(journal, part, behind) END, \
        number - shift, written, format::int8, message \
    FROM (SELECT *, sum(octet_length(message) + 8) OVER behind_all AS bytes, \
            row_number() OVER behind_all AS nth, \
            row_number() OVER (PARTITION BY part ORDER BY number) = 1 AS is_first \
        FROM read WINDOW behind_all AS (ORDER BY number)) it \
    WHERE (nth = 1 OR bytes <= $6) AND NOT EXISTS (SELECT FROM tellwire.progress_2 known \
        JOIN wanted USING (part) WHERE known.journal = (SELECT id FROM journal) \
        AND wanted.until > known.last) ORDER BY number";
/// The maximum number of records per read.
const MAX_RECORDS: u64 = 8_192;
