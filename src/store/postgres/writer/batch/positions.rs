//! The part of a batch that stores the positions of local actors: `positions_3` in `writes.sql`.
//!
//! The server knows nothing of [gaps](crate::store::postgres::offsets::gaps), so the writer reads
//! the stored positions before each attempt, and merges the updates into them. Only the transaction
//! for the record after the previous transaction needs no read, because it cannot open a gap.

use std::sync::Arc;

use crate::deterministic::HashSet;
use crate::store::position::{is_retry_of, retry_prefix};
use crate::store::postgres::connection::link::{Arg, Failure, Link, escaped};
use crate::store::postgres::connection::settings::Target;
use crate::store::postgres::offsets::gaps::{GapMove, PositionRows, READ_ROWS};
use crate::store::postgres::reads::unescape;
use crate::store::{Position, RecordStamp, WriteOp};

#[derive(Default, Clone)]
pub(crate) struct Positions {
    updates: Vec<Update>,
    /// A write's condition may depend on a position, so only one write may change each key.
    written: HashSet<Arc<str>>,
    /// The index of this part's first parameter in the call.
    pub(super) first_arg: usize,
}

#[derive(Clone)]
struct Update {
    /// The move of the position's last record.
    row: Move,
    position: Position,
    needs_merge: bool,
}

/// An element of `positions_3`.
#[derive(Clone)]
struct Move {
    write: i32,
    key: Arc<str>,
    cursor: RecordStamp,
    is_first: bool,
    previous_committed: u64,
}

impl Positions {
    pub(super) fn contains(&self, key: &str) -> bool {
        self.written.contains(key)
    }

    /// Adds a `SetPosition`, and ignores other operations.
    pub(super) fn push(&mut self, write: i32, op: WriteOp) {
        let needs_merge = !continues_position(&op);
        let WriteOp::SetPosition { key, time, number, gaps, is_first, previous_committed } = op
        else {
            return;
        };
        self.written.insert(Arc::clone(&key));
        let cursor = RecordStamp { time, number };
        let row = Move { write, key, cursor, is_first, previous_committed };
        self.updates.push(Update { row, position: Position { last: cursor, gaps }, needs_merge });
    }

    /// Returns the parameters of this part, without any changes to gaps.
    pub(super) fn args(&self) -> Vec<Arg> {
        if self.updates.is_empty() {
            return Vec::new();
        }
        to_args(&Vec::from_iter(self.updates.iter().map(|update| update.row.clone())))
    }

    pub(super) fn needs_merge(&self) -> bool {
        self.updates.iter().any(|update| update.needs_merge)
    }

    /// Merges the updates into the stored positions, and replaces this part's parameters in `args`.
    /// Returns the number of gaps that change.
    pub(crate) async fn merge(
        &self,
        target: &Target,
        link: &Link,
        args: &mut [Arg],
    ) -> Result<usize, Failure> {
        let (merged, plain): (Vec<_>, Vec<_>) =
            self.updates.iter().partition(|update| update.needs_merge);
        let keys = Vec::from_iter(merged.iter().map(|update| &*update.row.key));
        let rows = link.rows(target, READ_ROWS, &PositionRows::read_args(&keys)).await?;
        let mut moves = Vec::from_iter(plain.iter().map(|update| update.row.clone()));
        for (update, stored) in merged.iter().zip(PositionRows::parse(&rows, keys.len())) {
            moves.extend(update.moves(target, link, &stored).await?);
        }
        for (arg, new) in args.iter_mut().skip(self.first_arg).zip(to_args(&moves)) {
            *arg = new;
        }
        Ok(moves.len().saturating_sub(self.updates.len()))
    }
}

impl Update {
    /// Returns the moves that merge this update into `stored`. An update that must not take effect
    /// keeps only the move of its last record, which the server then refuses or skips.
    async fn moves(
        &self,
        target: &Target,
        link: &Link,
        stored: &PositionRows,
    ) -> Result<Vec<Move>, Failure> {
        let Move { cursor: record, is_first, previous_committed, .. } = self.row;
        let mut position = stored.position();
        let fills_gap = is_first && position.has_skipped(record);
        let is_refused = position.last.number < previous_committed
            || is_first && position.contains(record)
            || fills_gap && self.was_retried(target, link).await?;
        if is_refused {
            return Ok(vec![self.row.clone()]);
        }
        // The first move carries the condition, which also holds against a concurrent write.
        let first = match stored.move_to(record.number).filter(|_| fills_gap) {
            Some(gap) => Move { is_first: true, ..self.gap_move(gap) },
            None => self.row.clone(),
        };
        position.merge(&self.position);
        let gaps = stored.moves_for(&position).into_iter().map(|gap| self.gap_move(gap));
        Ok([first].into_iter().chain(gaps).collect())
    }

    fn gap_move(&self, gap: GapMove) -> Move {
        let key = gap.key(&self.row.key).into();
        Move { key, cursor: gap.cursor, is_first: false, previous_committed: 0, ..self.row }
    }

    /// Returns whether the actor has committed the record in a retry.
    async fn was_retried(&self, target: &Target, link: &Link) -> Result<bool, Failure> {
        let Move { key, cursor: record, .. } = &self.row;
        let prefix = Arg::text(escaped(&retry_prefix(*record)));
        let rows = link.rows(target, RETRIES, &[prefix]).await?;
        Ok(rows.iter().any(|row| is_retry_of(&unescape(row.get(0)), key)))
    }
}

/// Returns whether `op` commits the record that follows the actor's previous commit.
pub(crate) fn continues_position(op: &WriteOp) -> bool {
    matches!(op, WriteOp::SetPosition { is_first: true, number, previous_committed, .. }
        if previous_committed.checked_add(1) == Some(*number))
}

fn to_args(moves: &[Move]) -> Vec<Arg> {
    vec![
        Arg::indexes(moves.iter().map(|row| row.write).collect()),
        Arg::escaped(moves.iter().map(|row| Some(&*row.key))),
        Arg::numbers(moves.iter().map(|row| row.cursor.time).collect()),
        Arg::numbers(moves.iter().map(|row| row.cursor.number).collect()),
        Arg::flags(moves.iter().map(|row| row.is_first).collect()),
        Arg::numbers(moves.iter().map(|row| row.previous_committed).collect()),
    ]
}

/// Selects the committed retries of a record. Hexadecimal digits sort before `g`.
const RETRIES: &str =
    "SELECT key FROM tellwire.handled WHERE key > $1 AND key < $1 || 'g' AND number > 0";
