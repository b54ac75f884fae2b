//! Gaps in positions, which are stored as further rows of `tellwire.handled`.
//!
//! The server treats each row as a cursor that only advances. The row of a position is the cursor
//! of its last record. The row of a gap is a cursor that ends at the gap's last record:
//!
//! ```text
//! 1 2 ╎ 3 4 5 ╎ 6 7       gap up to 5: at 2                        position: at 7
//! 1 2 ╎ 3 ╎ 4 ╎ 5 ╎ 6 7   gap up to 3: at 2, gap up to 5: at 4     position: at 7
//! ```
//!
//! The key of a gap is `gap `, a hash of the position's key, the gap's last record and the
//! position's key. The hash groups the gaps of a position, and the key ends with the actor so that
//! the gap counts towards that actor's limit. Nodes that know no gaps never look up such a key.
//!
//! The time of a gap is its number plus a *base*, which is the time of the position that opened the
//! gap. A later base can reopen a closed gap, whose record numbers a failover has reused. The
//! server leaves a row with the time 0 behind if it refuses a write, and such a row is no gap.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};
use tokio_postgres::Row;

use crate::store::position::MAX_GAPS;
use crate::store::postgres::connection::link::{Arg, escaped, number};
use crate::store::{Position, RecordStamp};

/// The rows of one position.
#[derive(Default, Clone)]
pub(crate) struct PositionRows {
    last: RecordStamp,
    /// The cursors of the open gaps, by the gap's last record.
    gaps: BTreeMap<u64, RecordStamp>,
}

/// A new value for the cursor of a gap.
#[derive(Clone, Copy)]
pub(crate) struct GapMove {
    /// The last record of the gap.
    pub(crate) end: u64,
    pub(crate) cursor: RecordStamp,
}

impl PositionRows {
    /// Returns the parameters of [`READ_ROWS`].
    pub(crate) fn read_args(keys: &[&str]) -> Vec<Arg> {
        vec![
            Arg::escaped(keys.iter().copied().map(Some)),
            Arg::texts(keys.iter().copied().map(prefix).collect()),
            Arg::count(MAX_GAPS),
        ]
    }

    /// Parses the result of [`READ_ROWS`] for `count` keys.
    pub(crate) fn parse(rows: &[Row], count: usize) -> Vec<Self> {
        let mut all = vec![Self::default(); count];
        for row in rows {
            let place = usize::try_from(number(row, 0)).ok();
            let Some(position) = place.and_then(|place| all.get_mut(place)) else { continue };
            let cursor = RecordStamp { time: number(row, 2), number: number(row, 3) };
            match number(row, 1) {
                0 => position.last = cursor,
                end => _ = position.gaps.insert(end, cursor),
            }
        }
        all
    }

    pub(crate) fn position(&self) -> Position {
        let gaps = self.gaps.range(..self.last.number);
        let gaps = gaps.map(|(end, cursor)| (cursor.number + 1, *end)).collect();
        Position { last: self.last, gaps }
    }

    /// Returns the move that takes the gap of a skipped record to that record.
    pub(crate) fn move_to(&self, record: u64) -> Option<GapMove> {
        let (end, cursor) = self.gaps.range(record..).next()?;
        Some(GapMove { end: *end, cursor: advance(*cursor, record) })
    }

    /// Returns the moves after which the stored gaps are those of `new`.
    pub(crate) fn moves_for(&self, new: &Position) -> Vec<GapMove> {
        // A gap that `new` lacks is closed.
        let mut numbers = BTreeMap::from_iter(self.gaps.keys().map(|end| (*end, *end)));
        numbers.extend(new.gaps.iter().map(|(first, end)| (*end, first.saturating_sub(1))));
        let unopened = RecordStamp { time: new.last.time.max(1), number: 0 };
        let to_move = |(end, number): (u64, u64)| {
            let stored = self.gaps.get(&end).copied();
            let cursor = advance(stored.unwrap_or(unopened), number);
            (stored != Some(cursor)).then_some(GapMove { end, cursor })
        };
        numbers.into_iter().filter_map(to_move).collect()
    }
}

impl GapMove {
    /// Returns the key of the gap's row, given the key of its position.
    pub(crate) fn key(self, position: &str) -> String {
        format!("{}{:016x}{position}", prefix(position), self.end)
    }
}

/// Returns an SQL expression for the common prefix of the gaps of a position. Must agree with
/// [`prefix`].
pub(crate) fn prefix_sql(key: &str) -> String {
    format!("('gap ' || left(encode(sha256(convert_to({key}, 'UTF8')), 'hex'), 16))")
}

fn prefix(key: &str) -> String {
    let digest = Sha256::digest(&*escaped(key));
    let hash = digest.into_iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(byte));
    format!("gap {hash:016x}")
}

/// Moves a cursor to the record `number`, and keeps its base.
fn advance(cursor: RecordStamp, number: u64) -> RecordStamp {
    let time = cursor.time.saturating_add(number.abs_diff(cursor.number));
    RecordStamp { time, number }
}

/// Selects the rows of the positions `$1`, with the last `$3` open gaps of each. The columns are
/// the index of the key, the gap's last record or else 0, and the cursor. Hexadecimal digits sort
/// before `g`.
pub(crate) const READ_ROWS: &str = "SELECT wanted.place - 1, found.* \
    FROM unnest($1, $2) WITH ORDINALITY wanted (key, prefix, place), LATERAL ( \
    (SELECT 0::int8, it.time, it.number FROM tellwire.handled it WHERE it.key = wanted.key) \
    UNION ALL (SELECT ('x' || substr(it.key, 21, 16))::bit(64)::int8, it.time, it.number \
    FROM tellwire.handled it WHERE it.key > wanted.prefix AND it.key < wanted.prefix || 'g' \
    AND substr(it.key, 37) = wanted.key AND it.time > 0 \
    AND lpad(to_hex(it.number), 16, '0') < substr(it.key, 21, 16) \
    ORDER BY it.key DESC LIMIT $3)) found";
