//! The SQL that converts between the database's tables and neutral rows.

use self::Column::{Bytes, Format, Number, Text};
use crate::store::postgres::offsets::gaps::prefix_sql;
use crate::store::transfer::{Scope, Table};

/// The type of a neutral column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Column {
    Number,
    Text,
    Bytes,
    /// A text that is stored as a reference to `tellwire.formats`.
    Format,
}

/// The storage of a neutral table.
#[derive(Clone, Copy)]
pub(super) struct Mapping {
    pub(super) name: &'static str,
    /// The type and name of each neutral column. By default, a stored column has the same name.
    pub(super) columns: &'static [(Column, &'static str)],
    /// The number of leading columns by which an export is sorted.
    sorted_by: usize,
    /// The neutral columns that are not stored as they are, with their expressions over `it`.
    reads: &'static [(&'static str, &'static str)],
    /// The stored columns that are not neutral columns, with their expressions over `new`.
    writes: &'static [(&'static str, &'static str)],
    /// Whether the database has the columns of the migration `schema_hashes`.
    has_hashes: bool,
    /// Whether the database has the columns of the migration `collections`.
    has_revisions: bool,
}

impl Mapping {
    /// Returns `None` for a table that only files have.
    pub(super) fn of(table: Table) -> Option<Self> {
        Some(match table {
            Table::Journals => JOURNALS,
            Table::Records => RECORDS,
            Table::Terms => TERMS,
            Table::Parts => PARTS,
            Table::Runs => RUNS,
            Table::Offsets => OFFSETS,
            Table::Acks => ACKS,
            Table::Parked => PARKED,
            Table::Snapshots => SNAPSHOTS,
            Table::Positions => POSITIONS,
            Table::Gaps => GAPS,
            Table::Epochs => EPOCHS,
            Table::States => STATES,
            Table::Rows => ROWS,
            Table::Messages => MESSAGES,
            Table::Receipts => RECEIPTS,
            Table::Indexes => INDEXES,
            Table::IndexEntries => INDEX_ENTRIES,
            Table::AgeMarks => return None,
        })
    }

    const fn new(
        name: &'static str,
        sorted_by: usize,
        columns: &'static [(Column, &'static str)],
    ) -> Self {
        Self {
            name,
            columns,
            sorted_by,
            reads: &[],
            writes: &[],
            has_hashes: true,
            has_revisions: true,
        }
    }

    /// Adapts the reads to a database that may lack the migrations that add columns.
    pub(super) fn with_columns(self, has_hashes: bool, has_revisions: bool) -> Self {
        Self { has_hashes, has_revisions, ..self }
    }

    /// Returns a query for the neutral rows of `source`, in which the table is named `it`.
    pub(super) fn select(&self, source: &str) -> String {
        let label = if self.has_hashes { "label" } else { "name" };
        let values = self.columns.iter().map(|(column, name)| {
            if !self.has_hashes && HASH_COLUMNS.contains(&(self.name, *name)) {
                return "NULL::text".to_owned();
            } else if !self.has_revisions && matches!(*name, "generation" | "revision") {
                return "NULL::int8".to_owned();
            }
            let value = self.read(name).map_or_else(|| format!("it.{name}"), str::to_owned);
            match column {
                Number => format!("({value})::int8"),
                Format => format!("(SELECT {label} FROM tellwire.formats WHERE id = {value})"),
                Text | Bytes => value,
            }
        });
        // A slot follows from its key, and only the primary key of the states includes it.
        let order = self.columns.iter().take(self.sorted_by).map(|(_, name)| *name);
        let order = order.filter(|name| *name != "slot" || self.name == STATES.name);
        let order = list(order.map(|name| format!("it.{name}")));
        format!("SELECT {} FROM {source} ORDER BY {order}", list(values))
    }

    /// Returns the `FROM` and `WHERE` clauses of an export.
    pub(super) fn source(&self, table: Table, scope: Scope) -> String {
        let all = format!("tellwire.{} it", self.name);
        // A file has no journal without records.
        let is_kept = if scope == Scope::Portable { HAS_RECORDS } else { "true" };
        let journals = "SELECT FROM tellwire.journals j WHERE j.id";
        let live = format!(
            "{all} WHERE EXISTS ({journals} = it.journal \
             AND j.format IS DISTINCT FROM 'tellwire:deleted' AND {is_kept})"
        );
        let positions = if scope == Scope::Portable { FILE_POSITIONS } else { OWN_POSITIONS };
        match table {
            Table::Journals => format!(
                "{all} WHERE EXISTS ({journals} = it.id \
                 AND (j.format = 'tellwire:deleted' OR {is_kept}))"
            ),
            Table::Parts => format!("{live} AND it.covered IS DISTINCT FROM 0"),
            Table::Positions => format!("{positions} it"),
            Table::Gaps => format!("({GAP_LISTS} JOIN {positions} p {OF_POSITIONS}) it"),
            Table::Rows => format!("{all} WHERE {IS_CURRENT_ROW}"),
            _ if table.belongs_to_journal() => live,
            _ => all,
        }
    }

    /// Returns a statement that takes one array for each neutral column.
    pub(super) fn insert(&self, table: Table) -> String {
        if table == Table::Gaps {
            return insert_gaps();
        }
        let direct = self.columns.iter().filter(|(_, name)| self.read(name).is_none());
        let direct = direct.map(|(column, name)| match column {
            Format => {
                (*name, format!("(SELECT id FROM tellwire.formats WHERE label = new.{name})"))
            }
            Number | Text | Bytes => (*name, format!("new.{name}")),
        });
        let computed = self.writes.iter().map(|(name, value)| (*name, (*value).to_owned()));
        let (targets, values): (Vec<_>, Vec<_>) = direct.chain(computed).unzip();
        format!(
            "INSERT INTO tellwire.{} ({}) OVERRIDING SYSTEM VALUE \
             SELECT {} FROM unnest({}) new ({})",
            self.name,
            targets.join(", "),
            values.join(", "),
            list((1..=self.columns.len()).map(|index| format!("${index}"))),
            list(self.columns.iter().map(|(_, name)| (*name).to_owned())),
        )
    }

    fn read(&self, column: &str) -> Option<&'static str> {
        self.reads.iter().find(|(name, _)| *name == column).map(|(_, value)| *value)
    }
}

/// Returns the statement that stores a row for each gap. An empty list becomes a closed gap, so
/// that the list is read back.
fn insert_gaps() -> String {
    format!(
        "INSERT INTO tellwire.handled (key, time, number) \
         SELECT {} || lpad(to_hex(bounds[place + 1]), 16, '0') || key, \
             bounds[place], bounds[place] - 1 \
         FROM (SELECT key, string_to_array(coalesce(nullif(list, ''), '1,0'), ',')::int8[] \
                 AS bounds FROM unnest($1, $2) new (key, list)) new, \
             generate_series(1, cardinality(bounds), 2) place",
        prefix_sql("key")
    )
}

fn list(items: impl Iterator<Item = String>) -> String {
    Vec::from_iter(items).join(", ")
}

/// The columns that the migration `schema_hashes` adds to the copied tables.
const HASH_COLUMNS: [(&str, &str); 2] = [("entities", "hashes"), ("snapshots", "format")];
/// The condition that a row belongs to a stored state.
const IS_CURRENT_ROW: &str = "EXISTS (SELECT FROM tellwire.entities e \
    WHERE e.kind = it.kind AND e.key = it.key AND e.generation = it.generation)";
const HAS_RECORDS: &str =
    "(SELECT min(r.number) FROM tellwire.records r WHERE r.journal = j.id) IS NOT NULL";
/// The positions as a file keys them: without the escaped NUL and the owner that follow the actor's
/// path. Of several owners, the furthest position counts.
const FILE_POSITIONS: &str = r"(SELECT DISTINCT ON (1)
    regexp_replace(key, $$\\0(?!/)([^\\]|\\\\)*\Z$$, '') AS key, key AS stored, time, number, exact
    FROM tellwire.handled WHERE key NOT LIKE 'gap %' ORDER BY 1, time DESC, number DESC, exact)";
const OWN_POSITIONS: &str = "(SELECT key, key AS stored, time, number, exact \
    FROM tellwire.handled WHERE key NOT LIKE 'gap %')";
/// The start and the end of a query for the open gaps `g` of each position `p`.
const GAP_LISTS: &str = "SELECT p.key, coalesce(string_agg((g.number + 1) || ',' || g.last, ',' \
    ORDER BY g.last) FILTER (WHERE g.number < g.last AND g.last < p.number), '') AS bounds \
    FROM (SELECT substr(key, 37) AS key, ('x' || substr(key, 21, 16))::bit(64)::int8 AS last, \
    number FROM tellwire.handled WHERE key LIKE 'gap %' AND time > 0) g";
const OF_POSITIONS: &str = "ON p.stored = g.key GROUP BY p.key";

/// Creates a [`Mapping`] from the table's name, its sort key and its other columns.
macro_rules! table {
    ($table:ident[$($key:ident: $key_type:ident),+] $($name:ident: $type:ident),*) => {
        Mapping::new(
            stringify!($table),
            [$($key_type),+].len(),
            &[$(($key_type, stringify!($key)),)+ $(($type, stringify!($name))),*],
        )
    };
}

const JOURNALS: Mapping = table!(journals[id: Number] name: Text, format: Text);
const RECORDS: Mapping = table!(records[journal: Number, number: Number]
    time: Number, upto: Number, written: Number, format: Format, message: Bytes);
const TERMS: Mapping = table!(terms[journal: Number, first: Number] id: Text);
const PARTS: Mapping =
    table!(parts[journal: Number, id: Text] last: Number, time: Number, covered: Number);
const RUNS: Mapping = Mapping {
    reads: &[("place", "it.first + it.shift")],
    writes: &[("shift", "new.place - new.first")],
    ..table!(runs[journal: Number, part: Text] first: Number, last: Number, place: Number)
};
const OFFSETS: Mapping = table!(confirmed[journal: Number, follower: Text]
    number: Number, skipped_after: Number, skipped_to: Number);
const ACKS: Mapping = Mapping {
    reads: &[("unhandled", "array_to_string(it.lacks, ',')")],
    writes: &[("lacks", "string_to_array(new.unhandled, ',')::int8[]")],
    ..table!(done[journal: Number, receiver: Text] last: Number, unhandled: Text)
};
const PARKED: Mapping = Mapping {
    reads: &[("is_retried", "(it.asked IS NOT NULL)::int")],
    writes: &[("asked", "CASE new.is_retried WHEN 1 THEN tellwire.now_2() END")],
    ..table!(aside[journal: Number, follower: Text, number: Number]
        at: Number, why: Text, format: Format, time: Number, message: Bytes, is_retried: Number)
};
const SNAPSHOTS: Mapping = Mapping {
    reads: &[("journal_name", "(SELECT name FROM tellwire.journals WHERE id = it.journal)")],
    ..table!(snapshots[journal: Number]
        journal_name: Text, name: Text, number: Number, format: Text, state: Bytes)
};
const POSITIONS: Mapping = Mapping {
    reads: &[("is_exact", "it.exact::int")],
    writes: &[("exact", "new.is_exact = 1")],
    ..table!(handled[key: Text] time: Number, number: Number, is_exact: Number)
};
const GAPS: Mapping = table!(handled[key: Text] bounds: Text);
const EPOCHS: Mapping = table!(shards[kind: Text, shard: Number] number: Number);
const STATES: Mapping = table!(entities[kind: Text, slot: Number, key: Text]
    format: Text, hashes: Text, state: Bytes, generation: Number, revision: Number);
const ROWS: Mapping = table!(rows[kind: Text, key: Text, generation: Number, name: Text, id: Bytes]
    format: Text, value: Bytes);
const MESSAGES: Mapping = Mapping {
    writes: &[("bucket", "new.slot >> 6")],
    ..table!(pending[kind: Text, slot: Number, key: Text, due: Number, id: Number]
        name: Text, scheduled: Number, recurrence: Text, attempts: Number, takeovers: Number,
        error: Text, format: Text, message: Bytes)
};
const RECEIPTS: Mapping =
    table!(receipts[kind: Text, key: Text, id: Text] expires: Number, format: Text, reply: Bytes);
const INDEXES: Mapping =
    table!(indexes[kind: Text, name: Text] build: Number, cursor: Text, declared_at: Number);
const INDEX_ENTRIES: Mapping =
    table!(index_entries[kind: Text, key: Text, name: Text, value: Bytes] slot: Number);
