//! Write batching (group commit): combines writes into a single call, which runs as a single
//! transaction.
//!
//! A write that belongs to a sync is always sent alone.

mod appends;
mod entities;
mod messages;
mod positions;
mod receipts;
mod rows;
mod shortcuts;
mod steps;

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use self::appends::Appends;
use self::entities::Entities;
use self::messages::Messages;
use self::positions::Positions;
pub(crate) use self::positions::continues_position;
use self::receipts::Receipts;
use self::rows::Rows;
use self::steps::Steps;
use super::locks::SharedRow;
use crate::store::postgres::connection::link::{Arg, escaped};
use crate::store::postgres::sync::{format_part, merge_args};
use crate::store::{Outcome, Write, WriteError, WriteOp};

/// A queued write, and the time at which the write was queued.
pub(crate) type QueuedWrite = (Write, Instant);
type ReplySender = oneshot::Sender<Result<Outcome, WriteError>>;

/// A batch of writes, divided into the parts that `write_7` in `writes.sql` expects.
#[derive(Default)]
pub(crate) struct Batch {
    /// The reply channel and queueing time of each write. The channel is `None` if the caller has
    /// been answered or does not wait.
    pub(crate) callers: Vec<(Option<ReplySender>, Instant)>,
    /// A copy of the operations of each write, for a retry in another batch, and whether the write
    /// is best-effort.
    writes: Vec<(Vec<WriteOp>, bool)>,
    entities: Entities,
    messages: Messages,
    positions: Positions,
    appends: Appends,
    steps: Steps,
    receipts: Receipts,
    rows: Rows,
    /// The operation of a sync. If set, the batch contains nothing else.
    sync: Option<WriteOp>,
    /// Whether the server's result encodes the outcome of a merge.
    is_merge: bool,
    pub(crate) bytes: usize,
}

impl Batch {
    /// Removes from the front of the queue as many writes as can share a batch, up to `limit`.
    pub(crate) fn take(queue: &mut VecDeque<QueuedWrite>, limit: usize) -> Self {
        let limit = limit.min(MAX_WRITES);
        let mut batch = Self::default();
        // Most writes concern an entity.
        let expected = limit.min(queue.len()).min(MAX_RESERVED);
        batch.entities.reserve(expected);
        while batch.callers.len() < limit && batch.bytes < MAX_BYTES {
            let Some((write, _)) = queue.front() else { break };
            // An expected record number depends on the preceding writes, and so can the check
            // whether a record was handled. Such a write starts a new batch.
            let is_first = batch.callers.is_empty();
            if !batch.can_add(write) || write.is_sync() && !is_first {
                break;
            }
            let Some((write, queued_at)) = queue.pop_front() else { break };
            let is_sync = write.is_sync();
            batch.add(write, queued_at);
            if is_sync {
                break;
            }
        }
        batch
    }

    fn can_add(&self, write: &Write) -> bool {
        write.ops.iter().all(|op| match op {
            WriteOp::SetPosition { key, .. } => !self.positions.contains(key),
            WriteOp::Expect { journal, .. } => !self.appends.contains(journal),
            WriteOp::Pending { change, .. } => !self.messages.conflicts_with(change),
            op => !self.entities.conflicts_with(op),
        })
    }

    fn add(&mut self, Write { ops, done }: Write, queued_at: Instant) {
        let is_best_effort = done.is_none();
        self.callers.push((done, queued_at));
        let write = sql_index(self.callers.len());
        for (place, op) in ops.iter().enumerate() {
            self.bytes += op.size();
            if !self.entities.push(write, place, op) {
                self.add_op(write, op.clone());
            }
        }
        self.writes.push((ops, is_best_effort));
    }

    /// Returns the writes, except for those whose callers have been answered.
    pub(crate) fn into_writes(self) -> VecDeque<QueuedWrite> {
        let restore = |((ops, is_best_effort), (done, queued_at)): ((_, bool), (Option<_>, _))| {
            (is_best_effort || done.is_some()).then_some((Write { ops, done }, queued_at))
        };
        self.writes.into_iter().zip(self.callers).filter_map(restore).collect()
    }

    /// Returns the shared rows that the writes lock.
    pub(crate) fn shared_rows(&self) -> BTreeSet<SharedRow> {
        self.writes.iter().flat_map(|(ops, _)| ops).filter_map(SharedRow::of).collect()
    }

    /// Returns the positions if they must be merged into the stored ones before each attempt.
    pub(crate) fn positions_to_merge(&self) -> Option<Positions> {
        self.positions.needs_merge().then(|| self.positions.clone())
    }

    /// Returns the best-effort operations that can safely be retried later.
    pub(crate) fn best_effort(&self) -> impl Iterator<Item = WriteOp> {
        let writes = self.writes.iter().filter(|(_, is_best_effort)| *is_best_effort);
        writes.flat_map(|(ops, _)| ops).filter_map(WriteOp::clone_for_retry)
    }

    fn add_op(&mut self, write: i32, op: WriteOp) {
        match op {
            WriteOp::Pending { kind, key, change } => {
                self.messages.push(write, &kind, &key, change)
            }
            WriteOp::AddReceipt { kind, key, receipt } => {
                self.receipts.push(write, kind, key, receipt);
            }
            WriteOp::Rows { kind, key, change } => self.rows.push(write, kind, key, change),
            WriteOp::SetPosition { .. } => self.positions.push(write, op),
            WriteOp::Append { journal, format, message } => {
                self.appends.push(write, &journal, format, message);
            }
            WriteOp::Expect { journal, number } => self.appends.expect(write, &journal, number),
            WriteOp::Merge { ref journal, ref formats, .. } => {
                self.appends.journals = vec![(Arc::clone(journal), formats.first().cloned())];
                self.appends.formats.clone_from(formats);
                self.is_merge = true;
                self.sync = Some(op);
            }
            WriteOp::Split { .. } => self.sync = Some(op),
            op => self.steps.push(write, op),
        }
    }

    /// Returns the journals to which this batch adds records.
    pub(crate) fn journals(&self) -> Vec<Arc<str>> {
        self.appends.journals.iter().map(|(name, _)| Arc::clone(name)).collect()
    }

    /// Returns the names that must exist on the server: the journals to which this batch appends,
    /// each with its first format in the batch, and all formats.
    pub(crate) fn names(&self) -> (Vec<(String, String)>, &[String]) {
        let with_format =
            |(name, format): &(Arc<str>, Option<String>)| Some((escape(name), format.clone()?));
        (self.appends.journals.iter().filter_map(with_format).collect(), &self.appends.formats)
    }

    /// Returns the SQL statement and the parameters for this batch, moving the payloads out of the
    /// batch.
    pub(crate) fn take_statement(
        &mut self,
        writer_id: &str,
        call_number: u64,
        lock_timeout: Duration,
    ) -> (String, Vec<Arg>) {
        match self.sync.take() {
            Some(WriteOp::Merge { journal, formats, deltas }) => {
                let count = formats.len();
                let mut args = vec![Arg::text(writer_id), Arg::number(call_number)];
                args.extend([Arg::text(escape(&journal)), Arg::texts(formats)]);
                args.extend(merge_args(count, deltas));
                (MERGE.to_owned(), args)
            }
            Some(WriteOp::Split { journal, part, after, new }) => {
                let part = Arg::text(format_part(part));
                let new = Arg::text(format_part(new));
                let args = vec![Arg::text(escape(&journal)), part, Arg::number(after), new];
                (SPLIT.to_owned(), args)
            }
            _ => {
                let mut args = vec![Arg::text(writer_id), Arg::number(call_number)];
                args.push(Arg::text(lock_timeout.as_millis().to_string()));
                match self.take_shortcut() {
                    Some((sql, fields)) => {
                        (sql.to_owned(), args.into_iter().chain(fields).collect())
                    }
                    None => self.take_write_call(args),
                }
            }
        }
    }

    /// Returns a call of `write_7`. The server parses each call, so unused parts are left out.
    /// `args` are the writer, the number of the call and the lock timeout.
    pub(crate) fn take_write_call(&mut self, mut args: Vec<Arg>) -> (String, Vec<Arg>) {
        self.entities.sort();
        let entries = self.entities.entry_args();
        let parts = [
            ("entities_3", mem::take(&mut self.entities).into_args(&self.writes)),
            ("messages_3", mem::take(&mut self.messages).into_args()),
            ("positions_3", self.positions.args()),
            ("appends_3", self.appends.take_args()),
            ("steps_3", mem::take(&mut self.steps).into_args()),
            ("receipts_5", mem::take(&mut self.receipts).into_args()),
            ("entries_6", entries),
            ("rows_7", mem::take(&mut self.rows).into_args()),
        ];
        args.push(Arg::index(sql_index(self.callers.len())));
        let mut sql = "SELECT tellwire.write_7($1, $2, $4, $3".to_owned();
        for (sql_type, fields) in parts {
            if fields.is_empty() {
                sql.push_str(", NULL");
                continue;
            }
            if sql_type == "positions_3" {
                self.positions.first_arg = args.len();
            }
            for (index, number) in (args.len() + 1..=args.len() + fields.len()).enumerate() {
                _ = write!(sql, ", {}${number}", if index == 0 { "ROW(" } else { "" });
            }
            sql.extend([")::tellwire.", sql_type]);
            args.extend(fields);
        }
        sql.push(')');
        (sql, args)
    }

    /// Computes record numbers from the server's result, which contains the last record of each
    /// journal before the batch.
    ///
    /// Returns the outcome of each write, including the number of its last appended record, and the
    /// new last record of each journal, which is -1 for a deleted journal.
    pub(crate) fn assign_numbers(&self, outcomes: &[i64]) -> (Vec<i64>, Vec<i64>) {
        let (write_outcomes, lasts) = outcomes.split_at(self.callers.len().min(outcomes.len()));
        let mut write_outcomes = write_outcomes.to_vec();
        let mut lasts = lasts.to_vec();
        self.appends.assign_numbers(&mut write_outcomes, &mut lasts);
        (write_outcomes, lasts)
    }

    /// Decodes the outcome of each write and sends the outcome to the caller.
    pub(crate) fn reply(self, outcomes: &[i64]) {
        for ((caller, _), outcome) in self.callers.into_iter().zip(outcomes) {
            let outcome = match *outcome {
                merged if self.is_merge => {
                    let merged = merged.unsigned_abs();
                    Ok(Outcome::Merged { new: merged / 2, has_conflict: merged % 2 == 1 })
                }
                i64::MIN => Ok(Outcome::Stale),
                -1 => Ok(Outcome::AlreadyHandled),
                refused @ ..-1 => Ok(Outcome::Refused { highest: refused.abs_diff(-2) }),
                number => Ok(Outcome::Written(number.unsigned_abs())),
            };
            // The caller may have stopped waiting.
            if let Some(caller) = caller {
                drop(caller.send(outcome.clone()));
            }
        }
    }

    /// Fails the writes that were queued at or before `cutoff`, and drops callers that have stopped
    /// waiting. Returns whether any caller is still waiting.
    pub(crate) fn fail_expired(&mut self, cutoff: Instant, error: &WriteError) -> bool {
        for (caller, queued_at) in &mut self.callers {
            if caller.as_ref().is_some_and(|caller| *queued_at <= cutoff || caller.is_closed()) {
                if let Some(caller) = caller.take() {
                    drop(caller.send(Err(error.clone())));
                }
            }
        }
        self.is_awaited()
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.callers.iter().any(|(caller, _)| caller.is_some())
    }
}

impl WriteOp {
    /// Returns a copy of this operation, if the operation can safely be retried later.
    fn clone_for_retry(&self) -> Option<Self> {
        matches!(self, Self::Confirm { .. } | Self::SetPosition { is_first: false, .. })
            .then(|| self.clone())
    }
}

/// Returns an owned, [escaped] text.
pub(crate) fn escape(text: &str) -> String {
    escaped(text).into_owned()
}

pub(crate) fn sql_index(index: usize) -> i32 {
    i32::try_from(index).unwrap_or(i32::MAX)
}

const MERGE: &str = "SELECT tellwire.merge_2($1, $2, $3, $4, $5, $6, $7, $8, $9)";
const SPLIT: &str = "SELECT tellwire.split_2($1, $2, $3, $4)";
/// The maximum number of writes in a batch.
const MAX_WRITES: usize = 4_096;
/// The most writes for which a batch reserves room, because the first conflict ends a batch.
const MAX_RESERVED: usize = 256;
/// The payload size in bytes after which no further write is added to a batch.
const MAX_BYTES: usize = 16 << 20;
