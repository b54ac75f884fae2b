//! Writer thread with group commit: all writes queued since the previous commit share a
//! transaction.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{mem, slice, thread};

use redb::{Database, Table, WriteTransaction};
use tokio::sync::{mpsc, watch};

use super::ages::{Ages, Day};
use super::compaction::Shrinking;
use super::receive::receive;
use super::retention::PAUSE;
use super::schema::{
    ABOUT, CHANGES, CONFIRMED, FORMATS, Failure, HANDLED, Head, JOURNALS, RECORDS, Tables,
};
use super::watchdog::Stall;
use crate::store::clock::now;
use crate::store::{Journals, Keep, Outcome, Step, StoreError, Write};

/// The state of the writer thread, including data cached from the tables.
#[derive(Default)]
pub(super) struct Writer {
    /// The id of the store.
    pub(super) store: u128,
    /// The term ID of this run, or 0 before the first append.
    pub(super) term: u128,
    pub(super) journals: HashMap<Arc<str>, Tail>,
    /// The highest journal number assigned, or 0 until this writer creates a journal. Cached to
    /// avoid a table scan for each new journal, since every entity may have a journal.
    pub(super) highest: u32,
    pub(super) formats: HashMap<(&'static str, &'static str), u16>,
    /// The retention policies other than [`Keep::All`].
    pub(super) keeps: HashMap<Arc<str>, Keep>,
    /// Whether the next commit applies all retention policies, instead of only the policies of the
    /// written journals.
    pub(super) tidies_all: bool,
    /// The time of the next retention check, which runs even without writes. `None` if no records
    /// can expire before the next write.
    pub(super) look: Option<Instant>,
    /// The journals and followers in use in this process.
    pub(super) used: Arc<Journals>,
    /// The time of the sealing commit, an extra commit made unless another commit happens first.
    ///
    /// After a crash, redb treats corruption in the last commit as a torn write and falls back to
    /// the previous commit. Sealing ensures that the previous commit also contains all acknowledged
    /// writes.
    seal: Option<Instant>,
    /// A reusable buffer for encoding a record.
    pub(super) value: Vec<u8>,
    /// Failed background writes to retry with the next commit. Only the latest step per follower or
    /// position is kept.
    later: HashMap<(Arc<str>, Option<Arc<str>>), Step>,
    /// The total number of records deleted.
    pub(super) removed: u64,
    /// The new first record number of each journal from which the current commit deletes records.
    pub(super) firsts: HashMap<Arc<str>, u64>,
    /// The keys of the positions that the current commit removes.
    pub(super) forgotten: HashSet<String>,
    /// The number of commits still needed before the pages of deleted records can be reused.
    unripe: u8,
    /// The reserve size requested by the smallest commit that used the reserve or failed on a full
    /// disk.
    ///
    /// Until records are deleted, the file has no free pages for commits of this size, so the disk
    /// must provide the space.
    too_much: Option<u64>,
    /// The reserve size requested by the smallest commit that hit the file size limit.
    ///
    /// Until records are deleted, the success of a smaller commit does not show that the limit has
    /// been lifted.
    outgrown: Option<u64>,
    pub(super) shrinking: Shrinking,
    pub(super) day: Day,
    /// The record ages, by journal number.
    pub(super) ages: HashMap<u32, Ages>,
    /// The total number of age marks and clock samples written.
    pub(super) marks: u64,
    /// A counter of completed writes. Incremented before callers receive their results, so that the
    /// counter already reflects every acknowledged write.
    commits: watch::Sender<u64>,
}

/// The cached state of a journal's end.
#[derive(Clone, Copy)]
pub(super) struct Tail {
    pub(super) journal: u32,
    pub(super) last: u64,
    /// The last record number from before this process started writing.
    pub(super) before: u64,
    pub(super) head: Head,
    /// An extra offset for the next record's timestamp, in microseconds. See `LONGEST_LEAD`.
    pub(super) lead: u64,
    /// Whether a warning has been logged that the timestamps are ahead of the clock.
    pub(super) is_ahead: bool,
    /// The last record's number and `Head::end` at the previous retention check, or `None` if a
    /// check is due.
    pub(super) tidied: Option<(u64, u64)>,
}

/// The open tables of a write transaction.
pub(super) struct Open<'a> {
    pub(super) transaction: &'a WriteTransaction,
    pub(super) journals: Table<'a, &'static str, (u32, &'static str)>,
    pub(super) formats: Table<'a, u16, &'static str>,
    pub(super) records: Table<'a, (u32, u64), &'static [u8]>,
    pub(super) confirmed: Table<'a, (u32, &'static str), u64>,
    pub(super) handled: Table<'a, &'static str, (u64, u64)>,
    /// Opened on first use.
    pub(super) exact: Option<Table<'a, &'static str, bool>>,
    /// Opened on first use.
    pub(super) gaps: Option<Table<'a, &'static str, Vec<(u64, u64)>>>,
}

/// Runs the writer loop until all senders are dropped.
pub(in crate::store) fn run(
    tables: &Tables,
    used: Arc<Journals>,
    mut writes: mpsc::Receiver<Write>,
    commits: watch::Sender<u64>,
) {
    let mut writer = Writer { store: tables.id, used, commits, ..Writer::default() };
    let mut gathered = Vec::new();
    let mut before = 0;
    let slow = "a write has taken more than 10 s: its disk does not answer, or is very slow";
    Stall::watch(&tables.health, tables.error_of(slow), |stall| {
        while !gathered.is_empty()
            || receive(&mut writes, &mut gathered, MOST_TOGETHER, writer.due())
        {
            gather(&mut writes, &mut gathered, before);
            before = gathered.len();
            stall.during(|| writer.write_all(tables, &mut gathered));
            // Run at least one compaction step, and continue while no writes are waiting.
            while stall.during(|| writer.shrink(tables))
                && gathered.is_empty()
                && !writes.is_closed()
            {
                gathered.extend(writes.try_recv());
            }
        }
    });
    writer.stop_to_shrink(tables);
    if !writer.later.is_empty() {
        // Ignore errors, because lost background writes can be reconstructed.
        drop(writer.try_all(tables, &[]));
    }
}

/// Waits briefly for as many writes as the previous commit had, because the callers of the previous
/// commit are likely to write again.
fn gather(writes: &mut mpsc::Receiver<Write>, gathered: &mut Vec<Write>, before: usize) {
    for _ in 0..MOMENTS {
        if gathered.len() >= before {
            return;
        }
        thread::sleep(MOMENT);
        while gathered.len() < MOST_TOGETHER {
            let Ok(write) = writes.try_recv() else { break };
            gathered.push(write);
        }
    }
}

impl Writer {
    /// Schedules the sealing commit.
    pub(super) fn seal_soon(&mut self, tables: &Tables) {
        self.seal = tables.disk.until_sealed().map(|wait| now() + wait);
    }

    /// Returns the deadline of the next retention check or sealing commit.
    fn due(&self) -> Option<Instant> {
        self.look.into_iter().chain(self.seal).min()
    }

    /// Discards cached state that may reflect a failed commit, and schedules a new retention check.
    fn forget(&mut self) {
        (self.journals, self.formats, self.look, self.ages) = Default::default();
        (self.day.kept, self.highest, self.tidies_all) = (None, 0, true);
        self.look_after(now(), PAUSE);
    }

    /// Commits all writes together, and sends the results to the callers.
    ///
    /// On a full disk, the writes are retried in order of priority: first writes that need no
    /// space, then writes that park records and thereby unblock followers, and finally the other
    /// writes once retention has freed space.
    pub(super) fn write_all(&mut self, tables: &Tables, writes: &mut Vec<Write>) {
        for step in writes.iter().flat_map(|write| &write.steps) {
            if let Step::Keep { journal, keep } = step {
                match keep {
                    Keep::All => self.keeps.remove(journal),
                    _ => self.keeps.insert(Arc::clone(journal), *keep),
                };
            }
        }
        let mut written = self.try_all(tables, writes);
        if !is_full(&written) {
            self.note(tables, &written);
            return self.answer(writes.drain(..), &written);
        }
        let (growing, small): (Vec<_>, Vec<_>) = writes.drain(..).partition(Write::grows);
        let (aside, mut growing): (Vec<_>, Vec<_>) =
            growing.into_iter().partition(Write::sets_aside);
        self.journals.values_mut().for_each(|tail| tail.tidied = None);
        self.tidies_all = true;
        let small_ones = self.try_all(tables, &small);
        self.answer(small, &small_ones);
        if !aside.is_empty() {
            let set_aside = self.try_all(tables, &aside);
            match is_full(&set_aside) {
                true => growing.extend(aside),
                false => self.answer(aside, &set_aside),
            }
        }
        while is_full(&written) && self.ripen(tables) {
            written = self.try_all(tables, &growing);
        }
        self.note(tables, &written);
        self.answer(growing, &written);
    }

    /// Updates the store's health with the result of a commit. While an error persists, schedules a
    /// retry that runs even without writes.
    fn note(&mut self, tables: &Tables, written: &Result<Vec<Outcome>, StoreError>) {
        let mut trouble = written.as_ref().err().cloned();
        if trouble.is_none() {
            // A small write can succeed while larger writes still fail.
            trouble = tables.health.trouble().filter(|before| match before {
                StoreError::Full { .. } => !self.has_room(tables),
                _ => self.outgrown.is_some(),
            });
        }
        if let Some(error) = &trouble {
            self.look = Some(now() + TRY_EVERY);
            if !matches!(error, StoreError::Full { .. }) {
                // Force a commit, because only a commit shows whether the disk works again.
                self.unripe = self.unripe.max(1);
            }
        }
        tables.health.note(trouble);
    }

    /// Returns whether the disk now has space for the smallest commit that previously lacked space.
    fn has_room(&self, tables: &Tables) -> bool {
        let is_there = |least| tables.set_aside(least, 0).is_ok_and(|aside| aside >= least);
        self.too_much.is_none_or(is_there)
    }

    /// Makes empty commits until the pages of deleted records can be reused. Returns false if no
    /// commits were needed, or if a commit failed.
    fn ripen(&mut self, tables: &Tables) -> bool {
        let is_unripe = self.unripe > 0;
        while self.unripe > 0 {
            if self.try_all(tables, &[]).is_err() {
                return false;
            }
        }
        is_unripe
    }

    /// Commits the writes atomically in a single transaction.
    fn try_all(&mut self, tables: &Tables, writes: &[Write]) -> Result<Vec<Outcome>, StoreError> {
        // Reserve space first. If the disk filled up during the commit, the database would have to
        // be reopened and checked.
        let bytes: usize = writes.iter().flat_map(|write| &write.steps).map(Step::size).sum();
        let wanted = SPARE.end.min(SPARE.start + 2 * bytes as u64);
        // Keep part of the reserve for commits that delete records, however often the disk has been
        // full.
        let sets_aside = !writes.is_empty() && writes.iter().all(Write::sets_aside);
        let grows = !sets_aside && writes.iter().any(Write::grows);
        let kept = match (grows, sets_aside) {
            (true, _) => SPARE.start / 2,
            (_, true) => SPARE.start / 4,
            _ => 0,
        };
        // Cancel the sealing commit on failure, because reopening the file also commits.
        let aside = tables.set_aside(wanted, kept).inspect_err(|_| self.seal = None)?;
        if grows && aside < wanted && self.too_much.is_some_and(|least| wanted >= least) {
            return Err(StoreError::Full { path: tables.path() });
        }
        let seals = self.seal.take_if(|seal| *seal <= now()).is_some();
        let (later, removed) = (mem::take(&mut self.later), self.removed);
        tables.has_outgrown.store(false, Ordering::Relaxed);
        let written =
            tables.write(|database| self.commit((tables, database), writes, &later, seals));
        let Ok(outcomes) = &written else {
            self.forget();
            self.firsts.clear();
            self.forgotten.clear();
            self.later = later;
            if is_full(&written) {
                lower(&mut self.too_much, wanted);
            }
            if tables.has_outgrown.load(Ordering::Relaxed) {
                lower(&mut self.outgrown, wanted);
            }
            return written;
        };
        self.outgrown.take_if(|least| grows && wanted >= *least);
        if self.removed > removed {
            (self.unripe, self.too_much, self.outgrown) = (RIPE_AFTER, None, None);
        } else {
            self.unripe = self.unripe.saturating_sub(1);
            if tables.set_aside(0, 0).is_ok_and(|left| left < aside) {
                lower(&mut self.too_much, wanted);
            }
        }
        tables.known.contents_mut().changes += u64::from(writes.iter().any(Write::is_counted));
        self.tell(tables, writes.iter().zip(outcomes), &later);
        written
    }

    /// Updates the metadata cache with the committed writes.
    fn tell<'a>(
        &mut self,
        tables: &Tables,
        writes: impl Iterator<Item = (&'a Write, &'a Outcome)>,
        later: &HashMap<(Arc<str>, Option<Arc<str>>), Step>,
    ) {
        tables.note_first(self.firsts.drain());
        let last = |journal: &str| self.journals.get(journal).map(|it| (it.last, it.head.time));
        later.values().for_each(|step| tables.note(slice::from_ref(step), last));
        for (write, outcome) in writes {
            if !matches!(outcome, Outcome::WasHandled | Outcome::Refused { .. } | Outcome::Stale) {
                tables.note(&write.steps, last);
            }
        }
        tables.note_forgotten(self.forgotten.drain());
    }

    fn answer(
        &mut self,
        writes: impl IntoIterator<Item = Write>,
        written: &Result<Vec<Outcome>, StoreError>,
    ) {
        self.commits.send_modify(|count| *count += 1);
        for (index, write) in writes.into_iter().enumerate() {
            let outcome = match written {
                Ok(outcomes) => Ok(outcomes[index]),
                // Retention policies are not stored in the file, so the failure does not affect
                // them.
                Err(_) if write.is_to_keep() => Ok(Outcome::Written(0)),
                Err(error) => Err(error.clone()),
            };
            match write.done {
                // The caller may have stopped waiting.
                Some(done) => drop(done.send(outcome)),
                None if outcome.is_err() => {
                    let steps = write.steps.into_iter();
                    self.later.extend(steps.filter_map(|step| Some((step.about()?, step))));
                }
                None => {}
            }
        }
    }

    fn commit(
        &mut self,
        (tables, database): (&Tables, &Database),
        writes: &[Write],
        later: &HashMap<(Arc<str>, Option<Arc<str>>), Step>,
        seals: bool,
    ) -> Result<Vec<Outcome>, Failure> {
        let (transaction, changed) = (database.begin_write()?, self.removed + self.marks);
        let outcomes = {
            let mut open = Open {
                transaction: &transaction,
                journals: transaction.open_table(JOURNALS)?,
                formats: transaction.open_table(FORMATS)?,
                records: transaction.open_table(RECORDS)?,
                confirmed: transaction.open_table(CONFIRMED)?,
                handled: transaction.open_table(HANDLED)?,
                exact: None,
                gaps: None,
            };
            for step in later.values() {
                self.apply(&mut open, slice::from_ref(step))?;
            }
            let outcomes = writes.iter().map(|write| self.apply(&mut open, &write.steps));
            let outcomes = outcomes.collect::<Result<_, _>>()?;
            if self.day.kept.is_none() && !writes.is_empty() {
                self.keep_look(&open)?;
            }
            self.tidy(&mut open, writes)?;
            outcomes
        };
        if writes.iter().any(Write::is_counted) {
            let changes = tables.known.contents().changes + 1;
            transaction.open_table(ABOUT)?.insert(CHANGES, &changes.to_le_bytes()[..])?;
        }
        let is_empty =
            writes.is_empty() && later.is_empty() && self.removed + self.marks == changed;
        if !is_empty || self.unripe > 0 || seals {
            transaction.commit()?;
        }
        if !is_empty {
            self.seal_soon(tables);
        }
        Ok(outcomes)
    }
}

/// Lowers `least` to `refused`, or sets `least` if unset.
fn lower(least: &mut Option<u64>, refused: u64) {
    *least = Some(least.map_or(refused, |least| least.min(refused)));
}

fn is_full<T>(written: &Result<T, StoreError>) -> bool {
    matches!(written, Err(StoreError::Full { .. }))
}

/// The polling interval while gathering writes, a small fraction of the duration of a commit.
const MOMENT: Duration = Duration::from_micros(20);
const MOMENTS: u32 = 3;
/// The maximum number of writes in a group commit.
const MOST_TOGETHER: usize = 4_096;
/// The number of commits before deleted pages are reusable: the next commit frees the pages, and
/// the following commit can use them.
const RIPE_AFTER: u8 = 2;
/// The size range in bytes of the disk space reserve, for a commit that finds the disk full. The
/// reserve is the minimum plus the space that the commit's records may need, up to the maximum.
pub(super) const SPARE: Range<u64> = 1 << 20..16 << 20;
/// The retry interval while the store cannot be written.
const TRY_EVERY: Duration = Duration::from_secs(1);
