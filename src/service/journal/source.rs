//! A journal as the tasks of its followers see it: what comes next, and how far they have come.
//!
//! ```text
//! the node is about to stop ─▶ nothing new is given ─▶ what is in hand ends ─▶ written ─▶ the node goes on to stop
//! ```

mod again;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::again::Again;
use super::follow::{FollowError, Follower};
use super::missed::Missed;
use super::outflows::{LASTING, ObstacleKind, Outflow, Outflows, Passing};
use super::pdu::{Batch, Bytes, Trouble};
use super::reach::is_silent;
use super::receive::Followed;
use super::records::Formats;
use super::retry::RetryPolicy;
use super::turn::Turn;
use crate::event::Reason;
use crate::format;
use crate::membership::Phase;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::path::ActorPath;
use crate::store::{
    Backend, Feeding, OpenJournal, Record, Step, Store, StoreError, Stored, Term, done_by_new,
};

/// What both kinds of followers have in common.
pub(super) struct Source {
    pub(super) core: Arc<Core>,
    pub(super) store: Store,
    pub(super) journal: Arc<str>,
    /// The name by which the store knows how far the follower has come.
    pub(super) follower: Arc<str>,
    pub(super) retry: RetryPolicy,
    formats: Formats,
    /// That of the first record which was read last.
    pub(super) term: Term,
    missed: Missed,
    /// The times of the records that are not confirmed, by their numbers: they tell them from those
    /// that take their places, if a store that nodes share has lost some.
    times: BTreeMap<u64, u64>,
    /// How often it has begun anew behind what is confirmed.
    pub(super) begun: u64,
    /// Whether it is not this node's [turn](Turn): what it has of the follower may be old then.
    stands_by: bool,
    confirmed: watch::Sender<u64>,
    pub(super) outflow: Arc<Outflow>,
    /// What the store has been told last; none if it does not know the follower yet.
    pub(super) saved: Option<(u64, Instant)>,
    /// The last record that was read, and those up to there that are not handled, if some behind
    /// them may be.
    done: Option<(u64, Vec<u64>)>,
    /// When the store was told last of that; none if it knows of no such ones.
    saved_done: Option<Instant>,
    pub(super) again: Again,
    /// Has the node wait with its end, as for its actors, while somebody has records.
    in_hand: Option<TaskTrackerToken>,
}

/// What gives the records to whoever follows.
pub(super) trait Feed: Send + 'static {
    fn by(&self) -> Passing;

    /// Runs until nothing can be appended any more, or the node is about to stop and nobody has
    /// records. It may be dropped at any await.
    fn run(&mut self, source: &mut Source) -> impl Future<Output = ()> + Send;
}

/// Lets it follow again when the task ends.
struct Following(Arc<Outflows>, Arc<Outflow>, Store, Arc<Feeding>);

impl Source {
    /// Starts the task of a follower.
    pub(super) fn feed(
        core: Arc<Core>,
        (store, open): (Store, Arc<OpenJournal>),
        (follower, tries): (Arc<str>, u32),
        feed: impl Feed,
    ) -> Result<Follower, FollowError> {
        if core.tasks.closing.is_cancelled() {
            return Err(FollowError::Stopped);
        }
        let journal = Arc::clone(&open.name);
        let Some((feeding, before)) = store.journals().begin(&journal, &follower) else {
            return Err(FollowError::Twice { follower: follower.to_string() });
        };
        let stop = feeding.stop.clone();
        let hold = store.journals().hold(&journal, &follower);
        let outflows = Outflows::of(&core);
        let outflow = outflows.add(feed.by(), (&store, &journal), &follower);
        let following = Following(outflows, Arc::clone(&outflow), store.clone(), feeding);
        let mut source = Self::new(core, (store, journal), (follower, tries), outflow);
        let seen = source.confirmed.subscribe();
        let handle = Follower::new(seen, Arc::clone(&source.outflow), stop.clone());
        let core = Arc::clone(&source.core);
        let last_writes = core.tasks.last_writes.token();
        core.tasks.spawn(async move {
            let (_last_writes, _following, _hold, _open) = (last_writes, following, hold, open);
            if let Some(before) = before {
                source.go_on_behind(&before).await;
            }
            source.run(feed, stop).await;
        });
        Ok(handle)
    }

    /// Begins behind the last record that the follower has handled, as the store knows it.
    fn new(
        core: Arc<Core>,
        (store, journal): (Store, Arc<str>),
        (follower, tries): (Arc<str>, u32),
        outflow: Arc<Outflow>,
    ) -> Self {
        let last = store.tables().confirmed(&journal, &follower);
        outflow.pass(last.unwrap_or(0));
        Self {
            core,
            store,
            journal,
            follower,
            retry: RetryPolicy { max_attempts: tries },
            formats: Formats::default(),
            term: Term::default(),
            missed: Missed::default(),
            times: BTreeMap::new(),
            begun: 0,
            stands_by: false,
            confirmed: watch::Sender::new(last.unwrap_or(0)),
            outflow,
            saved: last.map(|last| (last, Instant::now())),
            done: None,
            saved_done: None,
            again: Again::default(),
            in_hand: None,
        }
    }

    /// Has somebody follow until that is stopped, or the node ends, and keeps what is handled by
    /// then.
    async fn run(&mut self, mut feed: impl Feed, stop: CancellationToken) {
        let closing = self.core.tasks.closing.clone();
        let turn = Turn::of(self);
        tokio::select! { biased;
            () = stop.cancelled() => {}
            () = closing.cancelled() => {}
            () = async {
                match &turn {
                    Some(turn) => turn.feed(self, &mut feed).await,
                    None => feed.run(self).await,
                }
            } => {}
        }
        self.save_all().await;
        if let Some(turn) = turn {
            turn.give_back().await;
        }
    }

    /// Waits for the end of a task that was told to stop: it may have come further meanwhile.
    async fn go_on_behind(&mut self, before: &Feeding) {
        before.ended.cancelled().await;
        if let Some(number) = self.store.tables().confirmed(&self.journal, &self.follower) {
            self.begin_behind(number);
        }
    }

    /// Begins behind the last record that is confirmed in a store which others write too.
    pub(super) fn begin_behind(&mut self, number: u64) {
        self.begun += 1;
        self.times.clear();
        self.again = Again::default();
        (self.done, self.stands_by) = (None, false);
        self.saved = Some((number, Instant::now()));
        self.outflow.pass(number);
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, number) != number);
    }

    /// Notes that another node may feed the follower, and why it is not known whether one does.
    pub(super) fn stand_by(&mut self, trouble: Option<String>) {
        self.stands_by = true;
        self.nobody_has();
        let noted = self.store.tables().confirmed(&self.journal, &self.follower);
        let number = noted.unwrap_or(0).max(self.confirmed());
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, number) != number);
        // What waits is counted by who feeds it.
        self.outflow.asked.store(0, Ordering::Relaxed);
        self.outflow.pass(if trouble.is_some() { number } else { u64::MAX });
        match trouble {
            Some(why) => self.note(number + 1, why),
            None => self.outflow.clear(|_| true),
        }
    }

    /// Returns whether records may be handed out: no more once the node is about to stop. That
    /// waits from here on until nobody [has](Self::nobody_has) any, or the following ends.
    pub(super) fn may_give(&mut self) -> bool {
        // First, so that a shutdown that begins right now waits too.
        self.in_hand.get_or_insert_with(|| self.core.tasks.actors.token());
        !self.core.directory.is_closing()
    }

    /// Says that nobody has records, so that the node need not wait.
    pub(super) fn nobody_has(&mut self) {
        self.in_hand = None;
    }

    /// Runs a read on a blocking thread, and passes it the names of the journal and the follower.
    /// Returns `None` if the read panics or the runtime shuts down.
    pub(super) async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Backend, &str, &str) -> T + Send + 'static,
    ) -> Option<T> {
        let store = self.store.clone();
        let journal = Arc::clone(&self.journal);
        let follower = Arc::clone(&self.follower);
        self.store.block(&self.core, move || read(store.tables(), &journal, &follower)).await
    }

    /// Reads the next records behind one.
    pub(super) async fn read(
        &mut self,
        after: u64,
        most: usize,
    ) -> Result<Vec<Record>, StoreError> {
        let behind = (after, self.time_of(after));
        let read = self.query(move |tables, journal, _| -> Result<_, StoreError> {
            let most = (most, MOST_BYTES);
            let records = match tables.shared() {
                Some(shared) => shared.read_behind(journal, behind, most)?,
                None => Some(tables.read(journal, after, most)?),
            };
            let first = records.iter().flatten().next().map_or(after, |record| record.number);
            Ok((tables.term(journal, first)?, records))
        });
        let nothing = || Ok((Term::default(), Some(Vec::new())));
        let (term, records) = read.await.unwrap_or_else(nothing)?;
        let Some(records) = records else { return Err(self.lost_some(behind).await) };
        if self.store.tables().shared().is_some() {
            self.times = self.times.split_off(&self.confirmed().min(after));
            self.times.extend(records.iter().map(|record| (record.number, record.time)));
        }
        self.term = term;
        if let Some(next) = records.first() {
            self.missed.look(after, next.number);
        }
        if records.is_empty() {
            self.outflow.clear(|number| number > after);
        } else if self.saved.is_none() {
            self.enter().await?;
        }
        let record = |Stored { number, time, format, message, .. }| Record {
            number,
            time,
            format,
            message: Bytes(message),
        };
        Ok(records.into_iter().map(record).collect())
    }

    /// Returns the time of a record that was read; 0 if it is not known.
    fn time_of(&self, number: u64) -> u64 {
        self.times.get(&number).copied().unwrap_or(0)
    }

    /// Leaves those that were read last and are of one term: a single actor knows them by that.
    pub(super) fn of_one_term(&self, mut records: Vec<Record>) -> Vec<Record> {
        records.retain(|record| self.term.until.is_none_or(|until| record.number < until));
        records
    }

    /// Makes a batch for an actor, in which formats have other numbers than in the store.
    pub(super) fn pack<'a>(
        &mut self,
        actor: &ActorPath,
        records: impl Iterator<Item = &'a Record>,
        is_shared: bool,
    ) -> Result<Batch, StoreError> {
        let (mut formats, mut places) = (Vec::new(), Vec::<u16>::new());
        let mut sent = Vec::with_capacity(records.size_hint().0);
        for record in records {
            let place = places.iter().position(|known| *known == record.format);
            let place = place.unwrap_or(places.len());
            if place == places.len() {
                formats.push(self.formats.name(&self.store, record.format)?.to_string());
                places.push(record.format);
            }
            let format = u16::try_from(place).unwrap_or(u16::MAX);
            sent.push(Record { format, ..record.clone() });
        }
        Ok(Batch {
            source: if is_shared { self.store.tables().id() } else { self.term.id },
            journal: self.journal.to_string(),
            follower: actor.local().to_owned(),
            is_shared,
            formats,
            records: sent,
        })
    }

    /// Says what is wrong with a record. A node that does not know its type cannot name that.
    pub(super) fn why(&mut self, record: &Record, trouble: &Trouble) -> String {
        let is_unknown = trouble.reason == Reason::UnknownManifest && trouble.why.is_none();
        match is_unknown.then(|| self.formats.name(&self.store, record.format)) {
            Some(Ok(format)) => format!("{trouble}: `{}`", format::wire_name(&format)),
            _ => trouble.to_string(),
        }
    }

    /// Notes what keeps the follower from a record, until it is past that one, and says so in the
    /// log if it lasts.
    pub(super) fn note(&self, number: u64, why: String) {
        self.note_lasting(number, ObstacleKind::Other, &why, LASTING);
    }

    /// Notes that no member of a group is known. A node that is about to join cannot know any, and
    /// the log gives it time for that.
    pub(super) fn note_nobody(&self, number: u64) {
        let followed: Option<Arc<Followed>> = self.core.slots.get();
        if followed.is_some_and(|it| it.cluster.phase() == Phase::Joining) {
            return self.note_lasting(number, ObstacleKind::NotJoined, OUTSIDE, SLOW_LASTING);
        }
        self.outflow.clear_kind(ObstacleKind::NotJoined);
        self.note_lasting(number, ObstacleKind::NoMember, NOBODY, LASTING);
    }

    /// Notes that the group has no member left, after a record has failed for the reason `why`.
    pub(super) fn note_nobody_after(&self, number: u64, why: &str) {
        self.note_lasting(number, ObstacleKind::NoMember, &format!("{why}, and {NOBODY}"), LASTING);
    }

    /// Notes that there are members.
    pub(super) fn note_somebody(&self) {
        self.outflow.clear_kind(ObstacleKind::NoMember);
        self.outflow.clear_kind(ObstacleKind::NotJoined);
    }

    /// Returns whether more than one record waits.
    pub(super) fn has_others_waiting(&self) -> bool {
        self.outflow.waiting() > 1
    }

    /// Notes that nothing is heard of the node of somebody who has a record, or that he has had it
    /// for longer than a time while others wait, or for minutes. That may be in order, so the log
    /// says it later than who looks. `more` says what else may hang.
    pub(super) fn note_wait(
        &self,
        (number, more): (u64, impl FnOnce() -> String),
        (who, peer): (&str, &Peer),
        (wait, longest): (Duration, Duration),
    ) {
        if is_silent(&self.core, peer) {
            return self.note_lasting(number, ObstacleKind::SilentNode, SILENT, LASTING);
        }
        self.outflow.clear_kind(ObstacleKind::SilentNode);
        let longest = if self.has_others_waiting() { longest } else { SLOW_WITH_THE_ONLY };
        if wait >= longest {
            let why = still_has(who, longest) + &more();
            self.note_lasting(number, ObstacleKind::Other, &why, SLOW_LASTING);
        }
    }

    fn note_lasting(&self, number: u64, kind: ObstacleKind, why: &str, lasting: Duration) {
        // If the store does not say what is behind the last record, that is its own trouble:
        // nothing waits.
        if number <= self.store.tables().last(&self.journal) {
            self.outflow.note(&self.core, number, kind, why, lasting);
        }
    }

    /// Returns the last record that is handled, as all before it.
    pub(super) fn confirmed(&self) -> u64 {
        *self.confirmed.borrow()
    }

    pub(super) fn confirm(&mut self, number: u64) {
        if let Some(missed) = self.missed.take(now()) {
            let (journal, follower) = (&*self.journal, &*self.follower);
            tracing::warn!(
                journal,
                follower,
                missed,
                "records were removed before a follower had them"
            );
        }
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, number) != number);
        self.outflow.pass(number);
        self.clear_up_to(number);
        if self.saved.is_none_or(|(_, at)| at.elapsed() >= SAVE_EVERY) {
            self.save();
        }
    }

    /// Forgets what was in the way of the records up to one, unless that is being tried again.
    fn clear_up_to(&self, number: u64) {
        self.outflow.clear(|other| other <= number && !self.again.numbers.contains(&other));
    }

    /// Counts the records that are handled, and has it kept from time to time which these are if
    /// one of those before them fails, or takes long: `last` is the last one that was read, and
    /// `left` are not handled.
    pub(super) fn note_done(&mut self, last: u64, left: Vec<u64>) {
        self.outflow.pass(last - left.len() as u64);
        let is_behind = last - self.confirmed() > left.len() as u64;
        self.done = Some((last, left));
        if self.saved_done.is_some_and(|at| at.elapsed() < SAVE_EVERY) {
            return;
        }
        if is_behind {
            self.save_done(self.done.clone().map(shortened));
        } else if self.saved_done.is_some() {
            self.save();
            self.save_done(None);
        }
    }

    fn save_done(&mut self, done: Option<(u64, Vec<u64>)>) {
        let (journal, receiver) = (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let saved_done = done.as_ref().map(|_| Instant::now());
        let time = done.as_ref().map_or(0, |(last, _)| self.time_of(*last));
        if self.store.write_later(Step::Done { journal, receiver, done, time }) {
            self.saved_done = saved_done;
        }
    }

    /// Returns the record up to which all were handled before, and those that were not all the
    /// same.
    pub(super) async fn done(&mut self) -> (u64, Vec<u64>) {
        let read = self.query(|tables, journal, follower| tables.done(journal, follower)).await;
        // Without it, some come again.
        let done = read.and_then(Result::ok).unwrap_or_default();
        self.saved_done = (done.0 > 0).then(Instant::now);
        self.missed.leave_out(done.clone());
        done
    }

    /// Has records kept from here on for a follower that the journal does not know. It may have
    /// known it before, and forgotten it since: then the node of an actor has to forget it too.
    async fn enter(&mut self) -> Result<(), StoreError> {
        let whose = || (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let ((journal, follower), number) = (whose(), self.confirmed());
        let mut steps = vec![Step::Confirm { journal, follower, number, time: 0 }];
        if number == 0 && self.outflow.by == Passing::Follow {
            let (journal, receiver) = whose();
            steps.push(Step::Done { journal, receiver, done: Some(done_by_new()), time: 0 });
        }
        self.store.write(steps).await?;
        self.saved = Some((number, Instant::now()));
        Ok(())
    }

    /// Returns whether the node of an actor is still to forget what that did before.
    pub(super) async fn is_new(&mut self) -> bool {
        self.done().await == done_by_new()
    }

    /// Notes that it has.
    pub(super) async fn note_begun(&self) -> Result<(), StoreError> {
        let (journal, receiver) = (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let step = Step::Done { journal, receiver, done: None, time: 0 };
        self.store.write(vec![step]).await.map(drop)
    }

    /// Has it kept what is handled, and waits until that is durable: the process may end then.
    pub(super) async fn save_all(&mut self) {
        if self.stands_by || self.store.tables().last(&self.journal) == 0 {
            return;
        }
        let (number, whose) =
            (self.confirmed(), || (Arc::clone(&self.journal), Arc::clone(&self.follower)));
        let (journal, follower) = whose();
        let time = self.time_of(number);
        let mut steps = vec![Step::Confirm { journal, follower, number, time }];
        if let Some(done) = self.done.take() {
            let (journal, receiver) = whose();
            let time = self.time_of(done.0);
            let done = Some(done).filter(|(last, _)| *last > number);
            steps.push(Step::Done { journal, receiver, done, time });
        }
        // Without it, some come again; but nothing would be kept for one that is not known at all.
        if self.store.write(steps).await.is_err() && self.saved.is_none() {
            self.save();
        }
    }

    /// Has it kept how far the follower has come.
    pub(super) fn save(&mut self) {
        if self.store.tables().last(&self.journal) == 0 {
            // The store knows followers only of journals that have records.
            return;
        }
        let number = self.confirmed();
        if self.saved.is_none_or(|(saved, _)| saved != number) {
            let (journal, follower) = (Arc::clone(&self.journal), Arc::clone(&self.follower));
            let time = self.time_of(number);
            if self.store.write_later(Step::Confirm { journal, follower, number, time }) {
                self.saved = Some((number, Instant::now()));
            }
        }
    }
}

/// Says that somebody has had a record for a long time: in the same words on both nodes, so that it
/// is one cause for who asks them all.
pub(super) fn still_has(who: &str, longest: Duration) -> String {
    format!("{who} has had it for more than {} s", longest.as_secs())
}

/// Leaves out the last records if they are not handled: they need not be named then.
fn shortened((mut last, mut left): (u64, Vec<u64>)) -> (u64, Vec<u64>) {
    left.sort_unstable();
    while left.last() == Some(&last) {
        left.pop();
        last -= 1;
    }
    (last, left)
}

impl Drop for Following {
    fn drop(&mut self) {
        let Self(outflows, outflow, store, feeding) = self;
        outflows.remove(outflow);
        store.journals().end(&outflow.journal, &outflow.to, feeding);
    }
}

/// Says that a node may stand still, or be cut off.
const SILENT: &str = "nothing is heard of its node";
/// Says that no member is there.
const NOBODY: &str = "nobody is in the group";
const OUTSIDE: &str = "this node is in no cluster yet, and knows no member of the group";
/// How long somebody may have the only record that waits before that is said: long jobs are usual,
/// but in a quiet journal nothing else would show an actor that hangs.
const SLOW_WITH_THE_ONLY: Duration = Duration::from_secs(300);
/// How long it is said that somebody has a record before the log says so too.
const SLOW_LASTING: Duration = Duration::from_secs(20);
/// Bytes in a batch, unless one record has more.
pub(super) const MOST_BYTES: usize = 256 << 10;
/// The time between two writes of how far the follower has come, while it goes on.
const SAVE_EVERY: Duration = Duration::from_secs(1);
