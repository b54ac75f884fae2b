//! Write operations: applies each `WriteOp` of a write to the tables.

use std::sync::Arc;
use std::time::Duration;

use redb::ReadableTable;

use super::{Tail, WriteTables, Writer};
use crate::deterministic::random_u64;
use crate::store::clock::wall_micros;
use crate::store::redb::schema::hashes::{AnnotatedValue, SNAPSHOT_SCHEMAS, add_layout};
use crate::store::redb::schema::{DbError, RecordHeader, SNAPSHOTS};
use crate::store::{FormatName, Outcome, Position, RecordStamp, WriteOp, snapshot_follower};

impl Writer {
    /// Applies all operations, or none if a precondition fails: the record was already handled, the
    /// shard epoch, entity version or stored message is stale, or the next record number is
    /// unexpected.
    pub(crate) fn apply(
        &mut self,
        tables: &mut WriteTables<'_>,
        ops: &[WriteOp],
    ) -> Result<Outcome, DbError> {
        for op in ops {
            if let WriteOp::SetPosition { key, time, number, is_first: true, .. } = op {
                let record = RecordStamp { time: *time, number: *number };
                if tables.has_handled(key, record)? {
                    return Ok(Outcome::AlreadyHandled);
                }
            }
            if let Some(refusal) = tables.check_epoch(op)? {
                return Ok(refusal);
            }
            if tables.is_stale(op)? || tables.is_row_missing(op)? || tables.repeats_receipt(op)? {
                return Ok(Outcome::Stale);
            }
            if tables.has_other_revision(op)? {
                return Ok(Outcome::Stale);
            }
            if op.appends_to().map_or(Ok(false), |journal| self.is_deleted(tables, journal))? {
                return Ok(Outcome::Stale);
            }
            if let WriteOp::Expect { journal, number } = op {
                let highest = self.tail(tables, journal)?.map_or(0, |tail| tail.last);
                if highest + 1 != *number {
                    return Ok(Outcome::Refused { highest });
                }
            }
        }
        let mut outcome = Outcome::Written(0);
        for op in ops {
            let op_outcome = self.apply_op(tables, op)?;
            outcome = if op_outcome == Outcome::Written(0) { outcome } else { op_outcome };
        }
        Ok(outcome)
    }

    fn apply_op(&mut self, tables: &mut WriteTables<'_>, op: &WriteOp) -> Result<Outcome, DbError> {
        match op {
            WriteOp::Append { journal, format, message } => {
                return self.append(tables, journal, *format, message).map(Outcome::Written);
            }
            WriteOp::Merge { journal, formats, deltas } => {
                return self.merge(tables, journal, formats, deltas);
            }
            WriteOp::Park { journal, follower, record, reason, after } => {
                self.park(tables, journal, follower, record, reason)?;
                let skip = |after| self.skip(tables, journal, follower, after..=record.number);
                after.map_or(Ok(()), skip)
            }
            WriteOp::Delete { journal } => {
                return self.delete_chunk(tables, journal).map(Outcome::Written);
            }
            WriteOp::Retry { journal, follower, numbers } => {
                return self.queue_retry(tables, journal, follower, numbers).map(Outcome::Written);
            }
            WriteOp::Discard { journal, follower, numbers } => {
                return self.discard(tables, journal, follower, numbers).map(Outcome::Written);
            }
            WriteOp::SaveProgress { journal, receiver, progress, .. } => {
                self.write_acks(tables, journal, receiver, progress.as_ref())
            }
            WriteOp::Expect { .. } | WriteOp::CheckEntity { .. } | WriteOp::Probe => Ok(()),
            WriteOp::Pending { kind, key, change } => tables.change_pending(kind, key, change),
            WriteOp::AddReceipt { kind, key, receipt } => tables.add_receipt(kind, key, receipt),
            WriteOp::ExpireReceipts { now } => {
                return tables.expire_receipts(*now).map(Outcome::Written);
            }
            WriteOp::BeginEpoch { .. } | WriteOp::WriteEntity { .. } => {
                tables.index_entity(op)?;
                tables.drop_rows(op)?;
                return tables.write_entity(op);
            }
            WriteOp::Rows { kind, key, change } => tables.change_rows(kind, key, change),
            WriteOp::SweepRows { scope } => return tables.sweep_rows(scope).map(Outcome::Written),
            WriteOp::DeleteReceipts { kind, key } => tables.delete_receipts(kind, key),
            WriteOp::Index { kind, name, change } => {
                return Ok(Outcome::Written(tables.change_index(kind, name, change)?.into()));
            }
            WriteOp::Confirm { journal, follower, number, .. } => {
                self.confirm(tables, journal, follower, *number)
            }
            WriteOp::Rewind { journal, follower, number } => {
                self.rewind(tables, journal, follower, *number)
            }
            WriteOp::Forget { journal, follower } => {
                return self.remove_follower(tables, journal, follower).map(Outcome::Written);
            }
            WriteOp::RegisterFollower { journal, follower } => {
                return self.register_follower(tables, journal, follower).map(Outcome::Written);
            }
            WriteOp::AddFollower { journal, follower, number } => {
                self.add_follower(tables, journal, follower, *number).map(drop)
            }
            WriteOp::SetPosition { key, time, number, gaps, is_first, .. } => {
                let last = RecordStamp { time: *time, number: *number };
                let update = Position { last, gaps: gaps.clone() };
                self.update_position(tables, key, &update, *is_first)
            }
            WriteOp::AddLayout(layout) => add_layout(tables.transaction, layout),
            WriteOp::Trim => self.trim_positions(tables),
            WriteOp::SetRetention { journal, .. } => self.schedule_retention(tables, journal),
            WriteOp::Split { journal, part, after, new } => {
                self.split(tables, journal, *part, *after, *new)
            }
            WriteOp::Snapshot { journal, name, number, format, state } => {
                self.write_snapshot(tables, journal, name, *number, format, state)
            }
        }?;
        Ok(Outcome::Written(0))
    }

    /// Merges `update` into the stored position of a local actor.
    fn update_position(
        &mut self,
        tables: &mut WriteTables<'_>,
        key: &str,
        update: &Position,
        in_transaction: bool,
    ) -> Result<(), DbError> {
        let stored = tables.position(key)?;
        if stored.is_none() {
            self.evict_oldest_term(tables, key)?;
            self.evicted_positions.remove(key);
        }
        let mut position = stored.clone().unwrap_or_default();
        position.merge(update);
        if stored.as_ref().is_none_or(|stored| stored.last != position.last) {
            tables.handled.insert(key, (position.last.time, position.last.number))?;
            tables.update_exactness(key, in_transaction)?;
        }
        if stored.unwrap_or_default().gaps != position.gaps {
            tables.gaps_table()?.insert(key, position.gaps)?;
        }
        Ok(())
    }

    /// Schedules a retention check of the journal in the current commit.
    fn schedule_retention(
        &mut self,
        tables: &WriteTables<'_>,
        journal: &Arc<str>,
    ) -> Result<(), DbError> {
        self.tail(tables, journal)?;
        if let Some(tail) = self.journals.get_mut(journal) {
            tail.retention_checked = None;
        }
        Ok(())
    }

    fn write_snapshot(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        name: &str,
        number: u64,
        format: &str,
        state: &[u8],
    ) -> Result<(), DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(()) };
        let mut snapshots = tables.transaction.open_table(SNAPSHOTS)?;
        snapshots.insert((tail.journal, name), (number, state))?;
        let value =
            AnnotatedValue { key: (journal, name), header: &number.to_le_bytes(), bytes: state };
        value.annotate(&mut tables.transaction.open_table(SNAPSHOT_SCHEMAS)?, Some(format))?;
        self.confirm(tables, journal, &snapshot_follower(name), number)
    }

    fn append(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        name: FormatName,
        message: &[u8],
    ) -> Result<u64, DbError> {
        let format = self.format_number(tables, name)?;
        let tail = self.tail_or_new(tables, journal)?;
        Ok(self.push(tables, journal, tail, format, None, message)?.last)
    }

    /// Appends an encoded message and returns the new tail. For a record from another store,
    /// `origin_time` is the original timestamp.
    pub(crate) fn push(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        tail: Tail,
        format: u16,
        origin_time: Option<u64>,
        message: &[u8],
    ) -> Result<Tail, DbError> {
        if tail.last == tail.initial_last {
            self.begin_term(tables, &tail)?;
        }
        // Timestamps increase strictly, even if the clock was set back.
        let now = wall_micros();
        let time = now.max(tail.header.time + 1 + tail.jitter);
        let is_ahead =
            warn_if_clock_behind(journal, tail.header.time.saturating_sub(now), tail.is_ahead);
        let end = tail.header.end + message.len() as u64;
        let origin_time = origin_time.unwrap_or(time);
        let header = RecordHeader { time, end, format, origin_time };
        let tail = Tail { last: tail.last + 1, header, jitter: 0, is_ahead, ..tail };
        header.encode(message, &mut self.encode_buffer);
        tables.records.insert((tail.journal, tail.last), &*self.encode_buffer)?;
        if tail.last == 1 {
            let name = tables.formats.get(format)?.map(|entry| entry.value().to_owned());
            tables.journals.insert(&**journal, (tail.journal, &*name.unwrap_or_default()))?;
        }
        self.journals.insert(Arc::clone(journal), tail);
        Ok(tail)
    }

    /// Returns the tail of a journal, or allocates a journal number and an empty tail. The journal
    /// is created in the tables with its first record.
    pub(crate) fn tail_or_new(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
    ) -> Result<Tail, DbError> {
        if let Some(tail) = self.tail(tables, journal)? {
            return Ok(tail);
        }
        if self.highest_journal == 0 {
            for other in tables.journals.iter()? {
                self.highest_journal = self.highest_journal.max(other?.1.value().0);
            }
        }
        self.highest_journal += 1;
        let number = self.highest_journal;
        Ok(Tail {
            journal: number,
            last: 0,
            initial_last: 0,
            header: RecordHeader::default(),
            jitter: 0,
            is_ahead: false,
            retention_checked: None,
        })
    }

    /// Returns the tail of a journal, or `None` if the journal does not exist.
    pub(crate) fn tail(
        &mut self,
        tables: &WriteTables<'_>,
        journal: &Arc<str>,
    ) -> Result<Option<Tail>, DbError> {
        if let Some(tail) = self.journals.get(journal) {
            return Ok(Some(*tail));
        }
        if self.is_deleted(tables, journal)? {
            return Ok(None);
        }
        let Some(number) = tables.journals.get(&**journal)?.map(|entry| entry.value().0) else {
            return Ok(None);
        };
        let last =
            tables.records.range((number, 0)..=(number, u64::MAX))?.next_back().transpose()?;
        let last = last
            .and_then(|(key, value)| Some((key.value().1, RecordHeader::decode(value.value())?.0)));
        // Only a simulated database has journals without records.
        let (last, header) = last.unwrap_or_default();
        let clock_lag = header.time.saturating_sub(wall_micros());
        let is_ahead = warn_if_clock_behind(journal, clock_lag, false);
        // Copies of a file are distinguished by their timestamps. While the clock is behind, all
        // copies would choose the same next timestamp, so add a random offset.
        let jitter = if clock_lag > 0 { random_u64() % MAX_TIMESTAMP_JITTER_MICROS } else { 0 };
        let tail = Tail {
            journal: number,
            last,
            initial_last: last,
            header,
            jitter,
            is_ahead,
            retention_checked: None,
        };
        self.journals.insert(Arc::clone(journal), tail);
        Ok(Some(tail))
    }

    /// Returns the number of a format, assigning a number to a new format.
    fn format_number(
        &mut self,
        tables: &mut WriteTables<'_>,
        name: FormatName,
    ) -> Result<u16, DbError> {
        if let Some(number) = self.formats.get(&name) {
            return Ok(*number);
        }
        let number = tables.format_number(&name.to_string())?;
        self.formats.insert(name, number);
        Ok(number)
    }
}

/// Logs a warning when the clock falls more than `CLOCK_SKEW_TOLERANCE_MICROS` behind the last
/// record. `clock_lag` is in microseconds.
///
/// Returns the next value of `was_ahead`, which suppresses further warnings until the clock has
/// caught up.
fn warn_if_clock_behind(journal: &str, clock_lag: u64, was_ahead: bool) -> bool {
    if clock_lag > CLOCK_SKEW_TOLERANCE_MICROS && !was_ahead {
        let behind = Duration::from_micros(clock_lag);
        tracing::warn!(
            %journal,
            ?behind,
            "system clock is behind the journal's last record; timestamps continue from that record"
        );
    }
    clock_lag > CLOCK_SKEW_TOLERANCE_MICROS || was_ahead && clock_lag > 0
}

/// The upper bound, in microseconds, of the random offset added to the first timestamp of a run
/// while the clock is behind.
///
/// Two copies of a file choose the same timestamp with a probability of one in a million. With a
/// larger bound, each restart would push timestamps further ahead of the clock.
const MAX_TIMESTAMP_JITTER_MICROS: u64 = 1_000_000;
/// The number of microseconds by which the clock may lag behind the last record before a warning is
/// logged.
pub(crate) const CLOCK_SKEW_TOLERANCE_MICROS: u64 = 60_000_000;
