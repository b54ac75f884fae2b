//! Write batching (group commit): combines writes into a single call, which runs as a single
//! transaction.
//!
//! A write that belongs to a sync is always sent alone.

use std::collections::{HashSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;

use super::link::Arg;
use super::sync::{merged, name_of};
use crate::codec::Bytes;
use crate::store::{Outcome, Record, Step, StoreError, Write, slot_of};

/// A queued write, and the time at which the write was queued.
pub(super) type Waiting = (Write, Instant);
type Answer = oneshot::Sender<Result<Outcome, StoreError>>;

/// A batch of writes, in the array layout that `write_2` in `safe_writes.sql` expects.
#[derive(Default)]
pub(super) struct Batch {
    /// The reply channel and queueing time of each write. The channel is `None` if the caller has
    /// been answered or does not wait.
    pub(super) askers: Vec<(Option<Answer>, Instant)>,
    /// The journals in this batch, each with the format of its first record in the batch.
    pub(super) journals: Vec<(Arc<str>, Option<String>)>,
    formats: Vec<String>,
    appends: Appends,
    /// The 1-based indexes of the write and the journal of each appended record.
    appended: Vec<(i32, i32)>,
    numbers: Numbers,
    positions: Positions,
    steps: Steps,
    /// The best-effort steps, which are retried later if this batch fails.
    pub(super) later: Vec<Step>,
    /// The step of a sync. If set, the batch contains nothing else.
    sync: Option<Step>,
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
struct Numbers {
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
    behind: Vec<u64>,
}

#[derive(Default)]
struct Steps {
    writes: Vec<i32>,
    steps: Vec<String>,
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

/// The parameters of a step other than `Append`, `Expect` and `Handled`, which have their own
/// arrays.
#[derive(Default)]
struct Other {
    number: u64,
    last: Option<u64>,
    time: Option<u64>,
    format: Option<u64>,
    text: Option<String>,
    message: Option<Vec<u8>>,
    base: Option<u64>,
}

/// Converts a step into its name on the server, its journal or entity kind, its subject (such as a
/// follower or key), and its other parameters.
fn other(step: Step) -> Option<(&'static str, Arc<str>, Arc<str>, Other)> {
    let numbered = |number: u64| Other { number, ..Other::default() };
    let range = |numbers: &RangeInclusive<u64>| Other {
        last: Some(*numbers.end()),
        ..numbered(*numbers.start())
    };
    Some(match step {
        Step::Confirm { journal, follower, number, time } => {
            ("confirm", journal, follower, Other { time: Some(time), ..numbered(number) })
        }
        Step::GoBack { journal, follower, number } => {
            ("go back", journal, follower, numbered(number))
        }
        Step::Forget { journal, follower } => ("forget", journal, follower, numbered(0)),
        Step::SetAside { journal, follower, record, why, after } => {
            ("set aside", journal, follower, Other::aside(record, &why, after))
        }
        Step::TryAgain { journal, follower, numbers } => {
            ("try again", journal, follower, range(&numbers))
        }
        Step::Discard { journal, follower, numbers } => {
            ("discard", journal, follower, range(&numbers))
        }
        Step::Done { journal, receiver, done: Some((last, lacks)), time } => {
            let lacks: Vec<_> = lacks.iter().map(ToString::to_string).collect();
            let text = Some(format!("{{{}}}", lacks.join(",")));
            ("done", journal, receiver, Other { text, time: Some(time), ..numbered(last) })
        }
        Step::Done { journal, receiver, done: None, .. } => {
            ("done all", journal, receiver, numbered(0))
        }
        Step::Stay { kind, shard, number } => {
            let other = Other { last: Some(shard.into()), ..numbered(number) };
            ("stay", kind, "".into(), other)
        }
        Step::Entity { kind, shard, number, key, base, state } => {
            let (format, message) = state.unzip();
            let (last, text) = (Some(shard.into()), format.as_deref().map(text));
            let time = Some(slot_of(&key).into());
            let base = Some(base.0);
            ("entity", kind, key, Other { last, time, text, message, base, ..numbered(number) })
        }
        Step::Probe => ("probe", "".into(), "".into(), numbered(0)),
        Step::Snapshot { journal, name, number, format, state } => {
            let text = Some(text(&format));
            ("snapshot", journal, name, Other { text, message: Some(state), ..numbered(number) })
        }
        _ => return None,
    })
}

impl Other {
    fn aside(record: Record, why: &str, last: Option<u64>) -> Self {
        let Record { number, time, format, message: Bytes(message) } = record;
        let (text, message) = (Some(text(why)), Some(message));
        let format = Some(format.into());
        Self { number, last, time: Some(time), format, text, message, base: None }
    }
}

impl Steps {
    fn push(
        &mut self,
        (write, step, journal, name): (i32, &'static str, i32, String),
        other: Other,
    ) {
        self.writes.push(write);
        self.steps.push(step.to_owned());
        self.journals.push(journal);
        self.names.push(name);
        self.numbers.push(other.number);
        self.lasts.push(other.last);
        self.times.push(other.time);
        self.formats.push(other.format);
        self.texts.push(other.text);
        self.messages.push(other.message);
        self.bases.push(other.base);
    }
}

impl Batch {
    /// Removes from the front of the queue as many writes as can share a batch.
    pub(super) fn take(waiting: &mut VecDeque<Waiting>) -> Self {
        let mut batch = Self::default();
        while batch.askers.len() < MOST_TOGETHER && batch.bytes < MOST_BYTES {
            let Some((write, _)) = waiting.front() else { break };
            // An expected record number depends on the preceding writes, and so can the check
            // whether a record was handled. Such a write starts a new batch.
            let is_first = batch.askers.is_empty();
            if !batch.admits(write) || write.is_sync() && !is_first {
                break;
            }
            let Some((write, since)) = waiting.pop_front() else { break };
            let is_sync = write.is_sync();
            batch.add(write, since);
            if is_sync {
                break;
            }
        }
        batch
    }

    fn admits(&self, write: &Write) -> bool {
        write.steps.iter().all(|step| match step {
            Step::Handled { key, .. } => !self.keys.contains(key),
            Step::Entity { kind, key, .. } => {
                !self.entities.contains(&(Arc::clone(kind), Arc::clone(key)))
            }
            Step::Expect { journal, .. } => {
                let appended = |place: &i32| self.name_at(*place) == Some(journal);
                !self.appends.journals.iter().any(appended)
            }
            _ => true,
        })
    }

    fn name_at(&self, place: i32) -> Option<&Arc<str>> {
        let index = usize::try_from(place).ok()?.checked_sub(1)?;
        self.journals.get(index).map(|(name, _)| name)
    }

    fn add(&mut self, Write { steps, done }: Write, since: Instant) {
        if done.is_none() {
            self.later.extend(steps.iter().filter_map(Step::again));
        }
        self.askers.push((done, since));
        let write = place(self.askers.len());
        for step in steps {
            self.bytes += step.size();
            self.add_step(write, step);
        }
    }

    fn add_step(&mut self, write: i32, step: Step) {
        match step {
            Step::Append { journal, format: (codec, manifest), message } => {
                let format = format!("{codec}:{manifest}");
                let journal = self.journal(&journal, Some(&format));
                let format = self.format(format);
                self.appends.writes.push(write);
                self.appends.journals.push(journal);
                self.appends.formats.push(format);
                self.appends.messages.push(message);
            }
            Step::Expect { journal, number } => {
                let journal = self.journal(&journal, None);
                self.numbers.writes.push(write);
                self.numbers.journals.push(journal);
                self.numbers.numbers.push(number);
            }
            Step::Handled { key, time, number, is_first, behind, .. } => {
                self.positions.writes.push(write);
                self.positions.keys.push(text(&key));
                self.positions.times.push(time);
                self.positions.numbers.push(number);
                self.positions.are_first.push(is_first);
                self.positions.behind.push(behind);
                self.keys.insert(key);
            }
            Step::Merge { journal, formats, passed } => {
                self.journal(&journal, formats.first().map(String::as_str));
                self.formats.clone_from(&formats);
                self.is_merge = true;
                self.sync = Some(Step::Merge { journal, formats, passed });
            }
            Step::Split { .. } => self.sync = Some(step),
            step => self.add_other(write, step),
        }
    }

    fn add_other(&mut self, write: i32, step: Step) {
        if let Step::Entity { kind, key, .. } = &step {
            self.entities.insert((Arc::clone(kind), Arc::clone(key)));
        }
        // `Writer::take` has already removed the steps that `other` does not convert.
        let Some((name, journal, whose, other)) = other(step) else { return };
        let journal = self.journal(&journal, None);
        self.steps.push((write, name, journal, text(&whose)), other);
    }

    /// Returns the 1-based index of a journal, and adds the journal to the batch if necessary.
    fn journal(&mut self, name: &Arc<str>, format: Option<&str>) -> i32 {
        let known = self.journals.iter().position(|(other, _)| other == name);
        let index = known.unwrap_or_else(|| {
            self.journals.push((Arc::clone(name), None));
            self.journals.len() - 1
        });
        if let Some((_, of @ None)) = self.journals.get_mut(index) {
            *of = format.map(str::to_owned);
        }
        place(index + 1)
    }

    fn format(&mut self, name: String) -> i32 {
        let known = self.formats.iter().position(|other| *other == name);
        let index = known.unwrap_or_else(|| {
            self.formats.push(name);
            self.formats.len() - 1
        });
        place(index + 1)
    }

    /// Returns the names that must exist on the server: the journals to which this batch appends,
    /// each with its first format in the batch, and all formats.
    pub(super) fn names(&self) -> (Vec<(String, String)>, &[String]) {
        let named =
            |(name, format): &(Arc<str>, Option<String>)| Some((text(name), format.clone()?));
        (self.journals.iter().filter_map(named).collect(), &self.formats)
    }

    /// Returns the SQL statement and the parameters for this batch, moving the payloads out of the
    /// batch.
    pub(super) fn call(&mut self, store: &str, number: u64) -> (&'static str, Vec<Arg>) {
        match self.sync.take() {
            Some(Step::Merge { journal, formats, passed }) => {
                let count = formats.len();
                let mut args = vec![Arg::text(store), Arg::number(number)];
                args.extend([Arg::text(text(&journal)), Arg::texts(formats)]);
                args.extend(merged(count, passed));
                (MERGE, args)
            }
            Some(Step::Split { journal, part, after, new }) => {
                let (part, new) = (Arg::text(name_of(part)), Arg::text(name_of(new)));
                (SPLIT, vec![Arg::text(text(&journal)), part, Arg::number(after), new])
            }
            _ if self.positions.behind.iter().all(|it| *it == 0) => {
                (WRITE, self.args(store, number))
            }
            _ => {
                let behind = Arg::numbers(std::mem::take(&mut self.positions.behind));
                (WRITE_BEHIND, self.args(store, number).into_iter().chain([behind]).collect())
            }
        }
    }

    fn args(&mut self, store: &str, number: u64) -> Vec<Arg> {
        let journals = self.journals.iter().map(|(name, _)| text(name)).collect();
        let (appends, numbers) =
            (std::mem::take(&mut self.appends), std::mem::take(&mut self.numbers));
        self.appended = appends.writes.iter().copied().zip(appends.journals.clone()).collect();
        let (positions, steps) =
            (std::mem::take(&mut self.positions), std::mem::take(&mut self.steps));
        vec![
            Arg::text(store),
            Arg::number(number),
            Arg::place(place(self.askers.len())),
            Arg::texts(journals),
            Arg::texts(self.formats.clone()),
            Arg::places(appends.writes),
            Arg::places(appends.journals),
            Arg::places(appends.formats),
            Arg::messages(appends.messages),
            Arg::places(numbers.writes),
            Arg::places(numbers.journals),
            Arg::numbers(numbers.numbers),
            Arg::places(positions.writes),
            Arg::texts(positions.keys),
            Arg::numbers(positions.times),
            Arg::numbers(positions.numbers),
            Arg::flags(positions.are_first),
            Arg::places(steps.writes),
            Arg::texts(steps.steps),
            Arg::places(steps.journals),
            Arg::texts(steps.names),
            Arg::numbers(steps.numbers),
            Arg::maybe_numbers(steps.lasts),
            Arg::maybe_numbers(steps.times),
            Arg::maybe_numbers(steps.formats),
            Arg::maybe_texts(steps.texts),
            Arg::maybe_messages(steps.messages),
            Arg::maybe_numbers(steps.bases),
        ]
    }

    /// Computes record numbers from the server's result, which contains the last record of each
    /// journal before the batch.
    ///
    /// Returns the outcome of each write, including the number of its last appended record, and the
    /// new last record of each journal.
    pub(super) fn number(&self, outcomes: &[i64]) -> (Vec<i64>, Vec<i64>) {
        let (of_writes, lasts) = outcomes.split_at(self.askers.len().min(outcomes.len()));
        let (mut of_writes, mut lasts) = (of_writes.to_vec(), lasts.to_vec());
        let index = |place: i32| usize::try_from(place - 1).unwrap_or(usize::MAX);
        for (write, journal) in &self.appended {
            let of_write = of_writes.get_mut(index(*write)).filter(|outcome| **outcome >= 0);
            if let Some((outcome, last)) = of_write.zip(lasts.get_mut(index(*journal))) {
                *last += 1;
                *outcome = *last;
            }
        }
        (of_writes, lasts)
    }

    /// Decodes the outcome of each write and sends the outcome to the caller.
    pub(super) fn answer(self, outcomes: &[i64]) {
        for ((asker, _), outcome) in self.askers.into_iter().zip(outcomes) {
            let outcome = match *outcome {
                merged if self.is_merge => {
                    let merged = merged.unsigned_abs();
                    Ok(Outcome::Merged { new: merged / 2, differs: merged % 2 == 1 })
                }
                i64::MIN => Ok(Outcome::Stale),
                -1 => Ok(Outcome::WasHandled),
                refused @ ..-1 => Ok(Outcome::Refused { highest: refused.abs_diff(-2) }),
                number => Ok(Outcome::Written(number.unsigned_abs())),
            };
            // The caller may have stopped waiting.
            asker.into_iter().for_each(|asker| drop(asker.send(outcome.clone())));
        }
    }

    /// Fails the writes that were queued at or before `before`, and drops callers that have stopped
    /// waiting. Returns whether any caller is still waiting.
    pub(super) fn give_up(&mut self, before: Instant, error: &StoreError) -> bool {
        for (asker, since) in &mut self.askers {
            if asker.as_ref().is_some_and(|it| *since <= before || it.is_closed()) {
                asker.take().into_iter().for_each(|asker| drop(asker.send(Err(error.clone()))));
            }
        }
        self.is_awaited()
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.askers.iter().any(|(asker, _)| asker.is_some())
    }
}

impl Step {
    /// Returns a copy of this step, if the step can safely be retried later.
    fn again(&self) -> Option<Self> {
        match self {
            Self::Confirm { journal, follower, number, time } => Some(Self::Confirm {
                journal: Arc::clone(journal),
                follower: Arc::clone(follower),
                number: *number,
                time: *time,
            }),
            Self::Handled { key, time, number, is_first: false, .. } => Some(Self::Handled {
                key: Arc::clone(key),
                time: *time,
                number: *number,
                gaps: Vec::new(),
                is_first: false,
                behind: 0,
            }),
            _ => None,
        }
    }
}

/// Escapes backslashes and NUL characters, because PostgreSQL does not accept NUL in text.
pub(super) fn text(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\0', "\\0")
}

pub(super) fn place(index: usize) -> i32 {
    i32::try_from(index).unwrap_or(i32::MAX)
}

const WRITE: &str = "SELECT tellwire.write_2($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, \
    $13, $14, $15, $16, $17, $18, $19, $20, $21, $22, $23, $24, $25, $26, $27, $28)";
/// Like `WRITE`, but first checks that each stored position has reached the record in `$29`, which
/// this node committed last.
///
/// If a stored position is lower, the new position is passed as 0. Position 0 counts as already
/// handled, so the whole write is refused.
const WRITE_BEHIND: &str = "SELECT tellwire.write_2($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, \
    $12, $13, $14, h.times, h.numbers, $17, $18, $19, $20, $21, $22, $23, $24, $25, $26, $27, \
    $28) FROM (SELECT array_agg(time * is_whole ORDER BY place) AS times, \
    array_agg(number * is_whole ORDER BY place) AS numbers FROM (SELECT h.*, (h.behind <= \
    coalesce((SELECT it.number FROM tellwire.handled it WHERE it.key = h.key), 0))::int AS is_whole \
    FROM unnest($14, $15, $16, $29) WITH ORDINALITY h (key, time, number, behind, place)) h) h";
const MERGE: &str = "SELECT tellwire.merge_2($1, $2, $3, $4, $5, $6, $7, $8, $9)";
const SPLIT: &str = "SELECT tellwire.split_2($1, $2, $3, $4)";
/// The maximum number of writes in a batch.
const MOST_TOGETHER: usize = 4_096;
/// The payload size in bytes after which no further write is added to a batch.
const MOST_BYTES: usize = 16 << 20;
