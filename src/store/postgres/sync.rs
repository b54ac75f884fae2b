//! Journal sync in PostgreSQL: merges records from other stores, and reads the records that other
//! stores lack.
//!
//! `tables.sql` represents the parts of a journal in the same way as `redb/version_vector.rs` does
//! for files.

use std::collections::HashMap;
use std::sync::Arc;

use tokio_postgres::Row;

use super::Shared;
use super::batch::text;
use super::link::{Arg, number};
use crate::codec::Bytes;
use crate::store::backend::SyncStorage;
use crate::store::delta::PassedRecord;
use crate::store::delta::{MOST_NUMBER, RecordId};
use crate::store::{Passed, Progress, StoreError};

impl SyncStorage for Arc<Shared> {
    fn progress(&self, journal: &str) -> Result<Vec<Progress>, StoreError> {
        let rows = self.ask(PROGRESS, vec![Arg::text(text(journal))])?;
        let progress = |row: &Row| {
            let (last, time) = (number(row, 1), number(row, 2));
            Progress { part: part_of(row), last, time }
        };
        Ok(rows.iter().map(progress).collect())
    }

    fn writers(&self, journal: &str) -> Result<usize, StoreError> {
        Ok(self.progress(journal)?.len())
    }

    fn time_of(&self, journal: &str, part: u128, at: u64) -> Result<u64, StoreError> {
        let args = vec![Arg::text(text(journal)), Arg::text(name_of(part)), Arg::number(at)];
        Ok(self.ask(TIME_OF, args)?.first().map_or(0, |row| number(row, 0)))
    }

    fn lacking(
        &self,
        journal: &str,
        behind: &HashMap<u128, u64>,
        until: &HashMap<u128, u64>,
        most: usize,
    ) -> Result<Vec<Passed>, StoreError> {
        let behind = |part| behind.get(part).copied().unwrap_or(0);
        let wanted: Vec<_> = until.iter().filter(|(part, until)| behind(part) < **until).collect();
        let args = vec![
            Arg::text(text(journal)),
            Arg::texts(wanted.iter().map(|(part, _)| name_of(**part)).collect()),
            Arg::numbers(wanted.iter().map(|(part, _)| behind(part)).collect()),
            Arg::numbers(wanted.iter().map(|(_, until)| **until).collect()),
            Arg::number(MOST_RECORDS),
            Arg::count(most),
        ];
        let (mut passed, mut reached) = (Vec::<Passed>::new(), HashMap::new());
        for row in self.ask(LACKING, args)? {
            let (part, id) =
                (part_of(&row), RecordId { number: number(&row, 3), time: number(&row, 4) });
            let before = *reached
                .entry(part)
                .or_insert_with(|| RecordId { number: number(&row, 1), time: number(&row, 2) });
            reached.insert(part, id);
            let record = PassedRecord {
                skipped: id.number.saturating_sub(before.number + 1),
                later: id.time.wrapping_sub(before.time),
                format: super::reads::format_of(&row, 5),
                message: Bytes(row.get(6)),
            };
            match passed.last_mut().filter(|last| last.part == part) {
                Some(last) => last.records.push(record),
                None => passed.push(Passed { part, before, records: vec![record] }),
            }
        }
        self.know_formats(passed.iter().flat_map(|it| &it.records).map(|record| record.format))?;
        Ok(passed)
    }
}

/// Returns the parameters of `merge_2` that follow the names of the journal and the formats.
pub(super) fn merged(formats: usize, passed: Vec<Passed>) -> Vec<Arg> {
    let mut records = Records::default();
    for Passed { part, before, records: of_part } in passed {
        let (part, mut id) = (name_of(part), before);
        records.push(&part, id, None);
        for record in of_part {
            id = id.next(&record);
            // Skip the remaining records after an invalid record, as the file backend does.
            if usize::from(record.format) >= formats || id.number >= MOST_NUMBER {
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
    fn push(&mut self, part: &str, id: RecordId, record: Option<PassedRecord>) {
        self.parts.push(part.to_owned());
        self.numbers.push(id.number);
        self.times.push(id.time);
        let record = record.map(|it| (u64::from(it.format) + 1, it.message.0));
        let (format, message) = record.unzip();
        self.formats.push(format);
        self.messages.push(message);
    }
}

/// Returns the ID of a part in the hexadecimal form stored on the server.
pub(super) fn name_of(part: u128) -> String {
    format!("{part:032x}")
}

fn part_of(row: &Row) -> u128 {
    u128::from_str_radix(row.get(0), 16).unwrap_or(0)
}

const PROGRESS: &str = "SELECT part, last, time FROM tellwire.progress_2 \
    WHERE journal = (SELECT id FROM tellwire.journals WHERE name = $1)";
const TIME_OF: &str = "SELECT tellwire.time_2(id, $2, $3) FROM tellwire.journals WHERE name = $1";
/// Selects the records that another store lacks. Each run of wanted records yields a piece, from
/// `low` to `high` in the journal.
///
/// The result ends before the first record beyond the wanted range, because the writers of later
/// records may have seen that record. The result is empty if a wanted part has been split
/// meanwhile, because the missing records are then unknown.
const LACKING: &str = "WITH journal AS (SELECT id FROM tellwire.journals WHERE name = $1), \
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
const MOST_RECORDS: u64 = 8_192;
