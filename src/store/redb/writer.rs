//! The thread that writes: one commit for all that has gathered since the last one.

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
use super::retention::PAUSE;
use super::schema::{
    ABOUT, CHANGES, CONFIRMED, FORMATS, Failure, HANDLED, Head, JOURNALS, RECORDS, Tables,
};
use super::stall::Stall;
use super::waiting::receive;
use crate::store::clock::now;
use crate::store::{Journals, Keep, Outcome, Step, StoreError, Write};

/// What the thread remembers of the tables.
#[derive(Default)]
pub(super) struct Writer {
    /// The id of the store.
    pub(super) store: u128,
    /// What the records of this run are known by; 0 until there are any.
    pub(super) term: u128,
    pub(super) journals: HashMap<Arc<str>, Tail>,
    /// The highest number that a journal was given; 0 until one is made. Each entity may have a
    /// journal, so they are not looked through for each new one.
    pub(super) highest: u32,
    pub(super) formats: HashMap<(&'static str, &'static str), u16>,
    /// The retention policies other than [`Keep::All`].
    pub(super) keeps: HashMap<Arc<str>, Keep>,
    /// Whether the next commit applies all policies, and not only those of the journals it writes.
    pub(super) tidies_all: bool,
    /// When to look what is no longer kept, also if nobody writes; none if all is kept until then.
    pub(super) look: Option<Instant>,
    /// Who follows in this process.
    pub(super) used: Arc<Journals>,
    /// When to commit once more, if nobody has by then. After a crash, the database takes damage in
    /// the last commit for a write that was cut short, and goes back to the one before: that has to
    /// have all that was acknowledged.
    seal: Option<Instant>,
    /// Room for the value of a record.
    pub(super) value: Vec<u8>,
    /// What nobody waits for, and could not be written yet, by whom it is about.
    later: HashMap<(Arc<str>, Option<Arc<str>>), Step>,
    /// Records that were removed.
    pub(super) removed: u64,
    /// The first records of journals that have lost some with this commit.
    pub(super) firsts: HashMap<Arc<str>, u64>,
    /// The keys of the positions that this commit removes.
    pub(super) forgotten: HashSet<String>,
    /// Commits until there is room where the last ones were.
    unripe: u8,
    /// The room of the smallest commit that had to take what was set aside, or more. As long as
    /// nothing is removed, the file has none for such ones, and it is for the disk to have it.
    too_much: Option<u64>,
    /// The room of the smallest commit for which the file was refused to become larger. As long as
    /// nothing is removed, smaller ones do not show whether it may.
    outgrown: Option<u64>,
    pub(super) shrinking: Shrinking,
    pub(super) day: Day,
    /// By the number of the journal.
    pub(super) ages: HashMap<u32, Ages>,
    /// Marks that were left of how old records are.
    pub(super) marks: u64,
    /// Counts the writes, before anybody hears what has become of them: whoever looks then finds
    /// what there is.
    commits: watch::Sender<u64>,
}

/// The end of a journal.
#[derive(Clone, Copy)]
pub(super) struct Tail {
    pub(super) journal: u32,
    pub(super) last: u64,
    /// The last one that was there when this process began to write.
    pub(super) before: u64,
    pub(super) head: Head,
    /// Microseconds that the next record is later at least.
    pub(super) lead: u64,
    /// Whether the log has said that its time is ahead of the clock.
    pub(super) is_ahead: bool,
    /// The last record and its end when it was last looked what is no longer kept; none if that is
    /// due.
    pub(super) tidied: Option<(u64, u64)>,
}

/// The tables that a commit writes.
pub(super) struct Open<'a> {
    pub(super) transaction: &'a WriteTransaction,
    pub(super) journals: Table<'a, &'static str, (u32, &'static str)>,
    pub(super) formats: Table<'a, u16, &'static str>,
    pub(super) records: Table<'a, (u32, u64), &'static [u8]>,
    pub(super) confirmed: Table<'a, (u32, &'static str), u64>,
    pub(super) handled: Table<'a, &'static str, (u64, u64)>,
    /// None until it is needed.
    pub(super) exact: Option<Table<'a, &'static str, bool>>,
    /// The same.
    pub(super) gaps: Option<Table<'a, &'static str, Vec<(u64, u64)>>>,
}

/// Writes until nobody can write any more.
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
            // A part at least, and more as long as nobody wants to write.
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
        // What nobody waits for can be found out again.
        drop(writer.try_all(tables, &[]));
    }
}

/// Waits a moment for as many writes as there were the last time: those who had to wait for that
/// commit are likely to come again.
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
    /// Has the last commit followed by another one soon.
    pub(super) fn seal_soon(&mut self, tables: &Tables) {
        self.seal = tables.disk.until_sealed().map(|wait| now() + wait);
    }

    /// Returns when there is something to do, also if nobody writes.
    fn due(&self) -> Option<Instant> {
        self.look.into_iter().chain(self.seal).min()
    }

    /// Forgets what may never have come about, and has it tried again some time.
    fn forget(&mut self) {
        (self.journals, self.formats, self.look, self.ages) = Default::default();
        (self.day.kept, self.highest, self.tidies_all) = (None, 0, true);
        self.look_after(now(), PAUSE);
    }

    /// Writes all at once. On a full disk, what takes no room comes first, then what keeps a
    /// follower from the next record, and the rest as soon as records that are no longer kept have
    /// made some.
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

    /// Notes what keeps the store from being written, and has it tried again soon, also if nobody
    /// writes.
    fn note(&mut self, tables: &Tables, written: &Result<Vec<Outcome>, StoreError>) {
        let mut trouble = written.as_ref().err().cloned();
        if trouble.is_none() {
            // There may be room for this write, but for none that is larger.
            trouble = tables.health.trouble().filter(|before| match before {
                StoreError::Full { .. } => !self.has_room(tables),
                _ => self.outgrown.is_some(),
            });
        }
        if let Some(error) = &trouble {
            self.look = Some(now() + TRY_EVERY);
            if !matches!(error, StoreError::Full { .. }) {
                // Only a commit shows whether the disk takes one.
                self.unripe = self.unripe.max(1);
            }
        }
        tables.health.note(trouble);
    }

    /// Returns whether the disk has room for the smallest commit that it had none for.
    fn has_room(&self, tables: &Tables) -> bool {
        let is_there = |least| tables.set_aside(least, 0).is_ok_and(|aside| aside >= least);
        self.too_much.is_none_or(is_there)
    }

    /// Commits until there is room where records were removed; returns false if none was lacking
    /// for that.
    fn ripen(&mut self, tables: &Tables) -> bool {
        let is_unripe = self.unripe > 0;
        while self.unripe > 0 {
            if self.try_all(tables, &[]).is_err() {
                return false;
            }
        }
        is_unripe
    }

    /// Writes all in one commit, or nothing.
    fn try_all(&mut self, tables: &Tables, writes: &[Write]) -> Result<Vec<Outcome>, StoreError> {
        // The database would have to be opened again, and checked, if the disk had no room for a
        // commit.
        let bytes: usize = writes.iter().flat_map(|write| &write.steps).map(Step::size).sum();
        let wanted = SPARE.end.min(SPARE.start + 2 * bytes as u64);
        // What removes records must find some room, however often the disk was full before.
        let sets_aside = !writes.is_empty() && writes.iter().all(Write::sets_aside);
        let grows = !sets_aside && writes.iter().any(Write::grows);
        let kept = match (grows, sets_aside) {
            (true, _) => SPARE.start / 2,
            (_, true) => SPARE.start / 4,
            _ => 0,
        };
        // A file that has failed is opened again, which commits too.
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

    /// Has it known what was written.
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
                // The file does not know of it.
                Err(_) if write.is_to_keep() => Ok(Outcome::Written(0)),
                Err(error) => Err(error.clone()),
            };
            match write.done {
                // Who has given up needs no answer.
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

/// Notes the smallest of all that were refused.
fn lower(least: &mut Option<u64>, refused: u64) {
    *least = Some(least.map_or(refused, |least| least.min(refused)));
}

fn is_full<T>(written: &Result<T, StoreError>) -> bool {
    matches!(written, Err(StoreError::Full { .. }))
}

/// A small part of what a commit takes.
const MOMENT: Duration = Duration::from_micros(20);
const MOMENTS: u32 = 3;
/// Writes that share one commit at most.
const MOST_TOGETHER: usize = 4_096;
/// The next commit frees the pages of what one has removed, and that behind it can use them.
const RIPE_AFTER: u8 = 2;
/// Bytes of the disk that are set aside for the commit that finds it full: the first ones, and as
/// many more as it may need for its records.
pub(super) const SPARE: Range<u64> = 1 << 20..16 << 20;
/// The time between two tries if the store cannot be written.
const TRY_EVERY: Duration = Duration::from_secs(1);
