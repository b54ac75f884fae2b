//! Write batching (group commit): combines writes into a single call, which runs as a single
//! transaction.
//!
//! A write that belongs to a sync is always sent alone.

use std::collections::{HashSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use tokio::sync::oneshot;

use super::link::Arg;
use super::pending::PendingChanges;
use super::sync::{format_part, merge_args};
use crate::codec::Bytes;
use crate::store::{Outcome, Progress, Record, StoreError, Write, WriteOp, slot_of};

/// A queued write, and the time at which the write was queued.
pub(super) type QueuedWrite = (Write, Instant);
type ReplySender = oneshot::Sender<Result<Outcome, StoreError>>;

/// A batch of writes, in the array layout that `write_3` in `pending.sql` expects.
#[derive(Default)]
pub(super) struct Batch {
    /// The reply channel and queueing time of each write. The channel is `None` if the caller has
    /// been answered or does not wait.
    pub(super) callers: Vec<(Option<ReplySender>, Instant)>,
    /// The journals in this batch, each with the format of its first record in the batch.
    pub(super) journals: Vec<(Arc<str>, Option<String>)>,
    formats: Vec<String>,
    appends: Appends,
    /// The 1-based indexes of the write and the journal of each appended record.
    appended: Vec<(i32, i32)>,
    expectations: Expectations,
    positions: Positions,
    ops: Ops,
    pending: PendingChanges,
    /// The best-effort operations, which are retried later if this batch fails.
    pub(super) best_effort: Vec<WriteOp>,
    /// The operation of a sync. If set, the batch contains nothing else.
    sync: Option<WriteOp>,
    /// Whether the server's result encodes the outcome of a merge.
    is_merge: bool,
    pub(super) bytes: usize,
    /// The position keys in this batch. A write's condition may depend on a position, so only one
    /// write per batch may change each key.
    keys: HashSet<Arc<str>>,
    /// The kinds and keys of the written entities. Versions are checked before any state changes.
    entities: HashSet<(Arc<str>, Arc<str>)>,
}

#[derive(Default)]
struct Appends {
    writes: Vec<i32>,
    journals: Vec<i32>,
    formats: Vec<i32>,
    messages: Vec<Vec<u8>>,
}

#[derive(Default)]
struct Expectations {
    writes: Vec<i32>,
    journals: Vec<i32>,
    numbers: Vec<u64>,
}

#[derive(Default)]
struct Positions {
    writes: Vec<i32>,
    keys: Vec<String>,
    times: Vec<u64>,
    numbers: Vec<u64>,
    are_first: Vec<bool>,
    previous_committed: Vec<u64>,
}

#[derive(Default)]
struct Ops {
    writes: Vec<i32>,
    op_names: Vec<String>,
    journals: Vec<i32>,
    names: Vec<String>,
    numbers: Vec<u64>,
    lasts: Vec<Option<u64>>,
    times: Vec<Option<u64>>,
    formats: Vec<Option<u64>>,
    texts: Vec<Option<String>>,
    messages: Vec<Option<Vec<u8>>>,
    bases: Vec<Option<u64>>,
}

/// The parameters of an operation other than `Append`, `Expect` and `SetPosition`, which have their
/// own arrays.
#[derive(Default)]
struct OpParams {
    number: u64,
    last: Option<u64>,
    time: Option<u64>,
    format: Option<u64>,
    text: Option<String>,
    message: Option<Vec<u8>>,
    base: Option<u64>,
}

/// An operation in the form that the server expects.
struct ServerOp {
    /// The name of the operation in `write_3`.
    name: &'static str,
    /// The journal, or the kind of an entity.
    journal: Arc<str>,
    /// The follower, receiver, snapshot name or entity key, if any.
    subject: Arc<str>,
    params: OpParams,
}

/// Converts an operation for the server. Returns `None` for operations that are sent in another way
/// or not at all.
fn to_server_op(op: WriteOp) -> Option<ServerOp> {
    let numbered = |number: u64| OpParams { number, ..OpParams::default() };
    let range = |numbers: &RangeInclusive<u64>| OpParams {
        last: Some(*numbers.end()),
        ..numbered(*numbers.start())
    };
    let (name, journal, subject, params) = match op {
        WriteOp::Confirm { journal, follower, number, time } => {
            ("confirm", journal, follower, OpParams { time: Some(time), ..numbered(number) })
        }
        WriteOp::Rewind { journal, follower, number } => {
            ("go back", journal, follower, numbered(number))
        }
        WriteOp::Forget { journal, follower } => ("forget", journal, follower, numbered(0)),
        WriteOp::Park { journal, follower, record, reason, after } => {
            ("set aside", journal, follower, OpParams::parked(record, &reason, after))
        }
        WriteOp::Retry { journal, follower, numbers } => {
            ("try again", journal, follower, range(&numbers))
        }
        WriteOp::Discard { journal, follower, numbers } => {
            ("discard", journal, follower, range(&numbers))
        }
        WriteOp::SaveProgress { journal, receiver, progress: Some(progress), time } => {
            let Progress { last, unhandled } = progress;
            let missing: Vec<_> = unhandled.iter().map(ToString::to_string).collect();
            let text = Some(format!("{{{}}}", missing.join(",")));
            ("done", journal, receiver, OpParams { text, time: Some(time), ..numbered(last) })
        }
        WriteOp::SaveProgress { journal, receiver, progress: None, .. } => {
            ("done all", journal, receiver, numbered(0))
        }
        WriteOp::BeginEpoch { kind, shard, epoch } => {
            let params = OpParams { last: Some(shard.into()), ..numbered(epoch) };
            ("stay", kind, "".into(), params)
        }
        WriteOp::WriteEntity { kind, shard, epoch, key, base, state } => {
            let (format, message) = state.unzip();
            let last = Some(shard.into());
            let text = format.as_deref().map(escape);
            let time = Some(slot_of(&key).into());
            let base = Some(base.0);
            ("entity", kind, key, OpParams { last, time, text, message, base, ..numbered(epoch) })
        }
        WriteOp::CheckEntity { kind, shard, epoch, key, base } => {
            let last = Some(shard.into());
            let time = Some(slot_of(&key).into());
            let base = base.map(|base| base.0);
            ("check", kind, key, OpParams { last, time, base, ..numbered(epoch) })
        }
        WriteOp::Probe => ("probe", "".into(), "".into(), numbered(0)),
        WriteOp::Snapshot { journal, name, number, format, state } => {
            let text = Some(escape(&format));
            ("snapshot", journal, name, OpParams { text, message: Some(state), ..numbered(number) })
        }
        _ => return None,
    };
    Some(ServerOp { name, journal, subject, params })
}

impl OpParams {
    fn parked(record: Record, reason: &str, last: Option<u64>) -> Self {
        let Record { number, time, format, message: Bytes(message) } = record;
        let text = Some(escape(reason));
        let message = Some(message);
        let format = Some(format.into());
        Self { number, last, time: Some(time), format, text, message, base: None }
    }
}

impl Ops {
    fn push(
        &mut self,
        write: i32,
        op_name: &'static str,
        journal: i32,
        name: String,
        params: OpParams,
    ) {
        self.writes.push(write);
        self.op_names.push(op_name.to_owned());
        self.journals.push(journal);
        self.names.push(name);
        self.numbers.push(params.number);
        self.lasts.push(params.last);
        self.times.push(params.time);
        self.formats.push(params.format);
        self.texts.push(params.text);
        self.messages.push(params.message);
        self.bases.push(params.base);
    }
}

impl Batch {
    /// Removes from the front of the queue as many writes as can share a batch.
    pub(super) fn take(queue: &mut VecDeque<QueuedWrite>) -> Self {
        let mut batch = Self::default();
        while batch.callers.len() < MAX_WRITES && batch.bytes < MAX_BYTES {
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
            WriteOp::SetPosition { key, .. } => !self.keys.contains(key),
            WriteOp::WriteEntity { kind, key, .. } | WriteOp::CheckEntity { kind, key, .. } => {
                !self.entities.contains(&(Arc::clone(kind), Arc::clone(key)))
            }
            WriteOp::Expect { journal, .. } => {
                let is_same_journal = |position: &i32| self.journal_at(*position) == Some(journal);
                !self.appends.journals.iter().any(is_same_journal)
            }
            _ => true,
        })
    }

    fn journal_at(&self, position: i32) -> Option<&Arc<str>> {
        let index = usize::try_from(position).ok()?.checked_sub(1)?;
        self.journals.get(index).map(|(name, _)| name)
    }

    fn add(&mut self, Write { ops, done }: Write, queued_at: Instant) {
        if done.is_none() {
            self.best_effort.extend(ops.iter().filter_map(WriteOp::clone_for_retry));
        }
        self.callers.push((done, queued_at));
        let write = sql_index(self.callers.len());
        for op in ops {
            self.bytes += op.size();
            self.add_op(write, op);
        }
    }

    fn add_op(&mut self, write: i32, op: WriteOp) {
        match op {
            WriteOp::Append { journal, format, message } => {
                let format = format.to_string();
                let journal = self.journal(&journal, Some(&format));
                let format = self.format(format);
                self.appends.writes.push(write);
                self.appends.journals.push(journal);
                self.appends.formats.push(format);
                self.appends.messages.push(message);
            }
            WriteOp::Expect { journal, number } => {
                let journal = self.journal(&journal, None);
                self.expectations.writes.push(write);
                self.expectations.journals.push(journal);
                self.expectations.numbers.push(number);
            }
            WriteOp::SetPosition { key, time, number, is_first, previous_committed, .. } => {
                self.positions.writes.push(write);
                self.positions.keys.push(escape(&key));
                self.positions.times.push(time);
                self.positions.numbers.push(number);
                self.positions.are_first.push(is_first);
                self.positions.previous_committed.push(previous_committed);
                self.keys.insert(key);
            }
            WriteOp::Merge { journal, formats, deltas } => {
                self.journal(&journal, formats.first().map(String::as_str));
                self.formats.clone_from(&formats);
                self.is_merge = true;
                self.sync = Some(WriteOp::Merge { journal, formats, deltas });
            }
            WriteOp::Split { .. } => self.sync = Some(op),
            WriteOp::Pending { kind, key, change } => self.pending.push(write, &kind, &key, change),
            op => self.add_other(write, op),
        }
    }

    fn add_other(&mut self, write: i32, op: WriteOp) {
        if let WriteOp::WriteEntity { kind, key, .. } | WriteOp::CheckEntity { kind, key, .. } = &op
        {
            self.entities.insert((Arc::clone(kind), Arc::clone(key)));
        }
        // `Writer::enqueue` has already removed the operations that do not convert.
        let Some(ServerOp { name, journal, subject, params }) = to_server_op(op) else { return };
        let journal = self.journal(&journal, None);
        self.ops.push(write, name, journal, escape(&subject), params);
    }

    /// Returns the 1-based index of a journal, and adds the journal to the batch if necessary.
    fn journal(&mut self, name: &Arc<str>, format: Option<&str>) -> i32 {
        let known = self.journals.iter().position(|(other, _)| other == name);
        let index = known.unwrap_or_else(|| {
            self.journals.push((Arc::clone(name), None));
            self.journals.len() - 1
        });
        if let Some((_, first_format @ None)) = self.journals.get_mut(index) {
            *first_format = format.map(str::to_owned);
        }
        sql_index(index + 1)
    }

    fn format(&mut self, name: String) -> i32 {
        let known = self.formats.iter().position(|other| *other == name);
        let index = known.unwrap_or_else(|| {
            self.formats.push(name);
            self.formats.len() - 1
        });
        sql_index(index + 1)
    }

    /// Returns the names that must exist on the server: the journals to which this batch appends,
    /// each with its first format in the batch, and all formats.
    pub(super) fn names(&self) -> (Vec<(String, String)>, &[String]) {
        let with_format =
            |(name, format): &(Arc<str>, Option<String>)| Some((escape(name), format.clone()?));
        (self.journals.iter().filter_map(with_format).collect(), &self.formats)
    }

    /// Returns the SQL statement and the parameters for this batch, moving the payloads out of the
    /// batch.
    pub(super) fn take_statement(
        &mut self,
        writer_id: &str,
        call_number: u64,
    ) -> (&'static str, Vec<Arg>) {
        match self.sync.take() {
            Some(WriteOp::Merge { journal, formats, deltas }) => {
                let count = formats.len();
                let mut args = vec![Arg::text(writer_id), Arg::number(call_number)];
                args.extend([Arg::text(escape(&journal)), Arg::texts(formats)]);
                args.extend(merge_args(count, deltas));
                (MERGE, args)
            }
            Some(WriteOp::Split { journal, part, after, new }) => {
                let part = Arg::text(format_part(part));
                let new = Arg::text(format_part(new));
                (SPLIT, vec![Arg::text(escape(&journal)), part, Arg::number(after), new])
            }
            _ => {
                let previous_committed = std::mem::take(&mut self.positions.previous_committed);
                let checks_positions = previous_committed.iter().any(|number| *number > 0);
                let has_pending = !self.pending.is_empty();
                let mut args = self.args(writer_id, call_number);
                if has_pending {
                    args.extend(std::mem::take(&mut self.pending).into_args());
                }
                args.extend(checks_positions.then(|| Arg::numbers(previous_committed)));
                (&WRITES[usize::from(has_pending)][usize::from(checks_positions)], args)
            }
        }
    }

    fn args(&mut self, writer_id: &str, call_number: u64) -> Vec<Arg> {
        let journals = self.journals.iter().map(|(name, _)| escape(name)).collect();
        let appends = std::mem::take(&mut self.appends);
        let expectations = std::mem::take(&mut self.expectations);
        self.appended = appends.writes.iter().copied().zip(appends.journals.clone()).collect();
        let positions = std::mem::take(&mut self.positions);
        let ops = std::mem::take(&mut self.ops);
        vec![
            Arg::text(writer_id),
            Arg::number(call_number),
            Arg::index(sql_index(self.callers.len())),
            Arg::texts(journals),
            Arg::texts(self.formats.clone()),
            Arg::indexes(appends.writes),
            Arg::indexes(appends.journals),
            Arg::indexes(appends.formats),
            Arg::messages(appends.messages),
            Arg::indexes(expectations.writes),
            Arg::indexes(expectations.journals),
            Arg::numbers(expectations.numbers),
            Arg::indexes(positions.writes),
            Arg::texts(positions.keys),
            Arg::numbers(positions.times),
            Arg::numbers(positions.numbers),
            Arg::flags(positions.are_first),
            Arg::indexes(ops.writes),
            Arg::texts(ops.op_names),
            Arg::indexes(ops.journals),
            Arg::texts(ops.names),
            Arg::numbers(ops.numbers),
            Arg::maybe_numbers(ops.lasts),
            Arg::maybe_numbers(ops.times),
            Arg::maybe_numbers(ops.formats),
            Arg::maybe_texts(ops.texts),
            Arg::maybe_messages(ops.messages),
            Arg::maybe_numbers(ops.bases),
        ]
    }

    /// Computes record numbers from the server's result, which contains the last record of each
    /// journal before the batch.
    ///
    /// Returns the outcome of each write, including the number of its last appended record, and the
    /// new last record of each journal.
    pub(super) fn assign_numbers(&self, outcomes: &[i64]) -> (Vec<i64>, Vec<i64>) {
        let (write_outcomes, lasts) = outcomes.split_at(self.callers.len().min(outcomes.len()));
        let mut write_outcomes = write_outcomes.to_vec();
        let mut lasts = lasts.to_vec();
        let index = |position: i32| usize::try_from(position - 1).unwrap_or(usize::MAX);
        for (write, journal) in &self.appended {
            let write_outcome =
                write_outcomes.get_mut(index(*write)).filter(|outcome| **outcome >= 0);
            if let Some((outcome, last)) = write_outcome.zip(lasts.get_mut(index(*journal))) {
                *last += 1;
                *outcome = *last;
            }
        }
        (write_outcomes, lasts)
    }

    /// Decodes the outcome of each write and sends the outcome to the caller.
    pub(super) fn reply(self, outcomes: &[i64]) {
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
            caller.into_iter().for_each(|caller| drop(caller.send(outcome.clone())));
        }
    }

    /// Fails the writes that were queued at or before `cutoff`, and drops callers that have stopped
    /// waiting. Returns whether any caller is still waiting.
    pub(super) fn fail_expired(&mut self, cutoff: Instant, error: &StoreError) -> bool {
        for (caller, queued_at) in &mut self.callers {
            if caller.as_ref().is_some_and(|caller| *queued_at <= cutoff || caller.is_closed()) {
                caller.take().into_iter().for_each(|caller| drop(caller.send(Err(error.clone()))));
            }
        }
        self.is_awaited()
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.callers.iter().any(|(caller, _)| caller.is_some())
    }
}

impl WriteOp {
    /// Returns a copy of this operation, if the operation can safely be retried later.
    fn clone_for_retry(&self) -> Option<Self> {
        match self {
            Self::Confirm { journal, follower, number, time } => Some(Self::Confirm {
                journal: Arc::clone(journal),
                follower: Arc::clone(follower),
                number: *number,
                time: *time,
            }),
            Self::SetPosition { key, time, number, is_first: false, .. } => {
                Some(Self::SetPosition {
                    key: Arc::clone(key),
                    time: *time,
                    number: *number,
                    gaps: Vec::new(),
                    is_first: false,
                    previous_committed: 0,
                })
            }
            _ => None,
        }
    }
}

/// Escapes backslashes and NUL characters, because PostgreSQL does not accept NUL in text.
pub(super) fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\0', "\\0")
}

pub(super) fn sql_index(index: usize) -> i32 {
    i32::try_from(index).unwrap_or(i32::MAX)
}

/// Returns a call of `write_3` with `count` arguments.
fn write_call(count: usize) -> String {
    let args = Vec::from_iter((1..=count).map(|index| format!("${index}"))).join(", ");
    format!("SELECT tellwire.write_3({args})")
}

/// Like [`write_call`], but first checks that each stored position has reached the record that this
/// node committed last. An additional argument lists those records.
///
/// If a stored position is lower, the new position is passed as 0. Position 0 counts as already
/// handled, so the whole write is refused.
fn write_call_checking_positions(count: usize) -> String {
    let call = write_call(count).replace("$15, $16", "h.times, h.numbers");
    let previous = count + 1;
    format!(
        "{call} FROM (SELECT array_agg(time * is_whole ORDER BY place) AS times, \
         array_agg(number * is_whole ORDER BY place) AS numbers FROM (SELECT h.*, (h.behind <= \
         coalesce((SELECT it.number FROM tellwire.handled it WHERE it.key = h.key), 0))::int AS \
         is_whole FROM unnest($14, $15, $16, ${previous}) \
         WITH ORDINALITY h (key, time, number, behind, place)) h) h"
    )
}

/// The calls of `write_3`, without and with stored messages. Each has a plain form and a form that
/// checks positions.
static WRITES: LazyLock<[[String; 2]; 2]> = LazyLock::new(|| {
    [WRITE_ARGS, WRITE_ARGS + PendingChanges::ARGS]
        .map(|count| [write_call(count), write_call_checking_positions(count)])
});
/// The number of arguments that every call of `write_3` has.
const WRITE_ARGS: usize = 28;
const MERGE: &str = "SELECT tellwire.merge_2($1, $2, $3, $4, $5, $6, $7, $8, $9)";
const SPLIT: &str = "SELECT tellwire.split_2($1, $2, $3, $4)";
/// The maximum number of writes in a batch.
const MAX_WRITES: usize = 4_096;
/// The payload size in bytes after which no further write is added to a batch.
const MAX_BYTES: usize = 16 << 20;
