//! The sending side of journal delivery: reads records for a follower's task, and tracks and
//! persists the consumer offset.
//!
//! A graceful shutdown waits for the records in flight and for the final write of the offset:
//!
//! ```text
//! the node is about to stop ─▶ nothing new is given ─▶ what is in hand ends ─▶ written ─▶ the node goes on to stop
//! ```

mod parked;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::parked::Again;
use super::follow::{FollowError, Follower};
use super::lease::Turn;
use super::link::is_silent;
use super::missed::Missed;
use super::pdu::{Batch, Bytes, Trouble};
use super::receive::Followed;
use super::records::Formats;
use super::retry::RetryPolicy;
use super::status::{LASTING, ObstacleKind, Outflow, Outflows, Passing};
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

/// The delivery state that is common to single followers and worker groups.
pub(super) struct Source {
    pub(super) core: Arc<Core>,
    pub(super) store: Store,
    pub(super) journal: Arc<str>,
    /// The name under which the store keeps the follower's offset.
    pub(super) follower: Arc<str>,
    pub(super) retry: RetryPolicy,
    formats: Formats,
    /// The term of the first record of the latest read.
    pub(super) term: Term,
    missed: Missed,
    /// The timestamps of the unconfirmed records, keyed by number. If a shared store loses records
    /// in a failover, the timestamps distinguish those records from their replacements.
    times: BTreeMap<u64, u64>,
    /// How often delivery has restarted from the confirmed offset.
    pub(super) begun: u64,
    /// Whether this node does not hold the follower's [lease](Turn). If so, the local state of the
    /// follower may be stale.
    stands_by: bool,
    confirmed: watch::Sender<u64>,
    pub(super) outflow: Arc<Outflow>,
    /// The offset that was last written to the store, and the time of the write. `None` if the
    /// store does not know the follower yet.
    pub(super) saved: Option<(u64, Instant)>,
    /// The progress of a group, which may handle records out of order: the last record that was
    /// read, and the unhandled records up to that record.
    done: Option<(u64, Vec<u64>)>,
    /// The time at which `done` was last written to the store. `None` if the store contains no such
    /// progress.
    saved_done: Option<Instant>,
    pub(super) again: Again,
    /// Delays the node's shutdown while records are in flight, as a running actor does.
    in_hand: Option<TaskTrackerToken>,
}

/// A scheduler that delivers records to a single actor or to a group.
pub(super) trait Feed: Send + 'static {
    fn by(&self) -> Passing;

    /// Delivers records until the store closes, or until the node is stopping and no records are in
    /// flight. The future may be dropped at any await point.
    fn run(&mut self, source: &mut Source) -> impl Future<Output = ()> + Send;
}

/// A guard that unregisters the follower when its task ends, so that the follower can be started
/// again.
struct Following(Arc<Outflows>, Arc<Outflow>, Store, Arc<Feeding>);

impl Source {
    /// Spawns the delivery task of a follower.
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

    /// Creates a source that starts at the follower's stored offset.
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

    /// Runs `feed` until the follower is stopped or the node shuts down. Then persists the progress
    /// and releases the lease, if any.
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

    /// Waits for the follower's previous task to end, and then reloads the offset, which that task
    /// may have advanced.
    async fn go_on_behind(&mut self, before: &Feeding) {
        before.ended.cancelled().await;
        if let Some(number) = self.store.tables().confirmed(&self.journal, &self.follower) {
            self.begin_behind(number);
        }
    }

    /// Restarts delivery after the record `number`, an offset that another task or node may have
    /// written to the store.
    pub(super) fn begin_behind(&mut self, number: u64) {
        self.begun += 1;
        self.times.clear();
        self.again = Again::default();
        (self.done, self.stands_by) = (None, false);
        self.saved = Some((number, Instant::now()));
        self.outflow.pass(number);
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, number) != number);
    }

    /// Enters standby, because another node may be delivering to the follower. `trouble` is the
    /// error, if any, that prevents this node from finding out.
    pub(super) fn stand_by(&mut self, trouble: Option<String>) {
        self.stands_by = true;
        self.nobody_has();
        let noted = self.store.tables().confirmed(&self.journal, &self.follower);
        let number = noted.unwrap_or(0).max(self.confirmed());
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, number) != number);
        // The delivering node reports the consumer lag.
        self.outflow.asked.store(0, Ordering::Relaxed);
        self.outflow.pass(if trouble.is_some() { number } else { u64::MAX });
        match trouble {
            Some(why) => self.note(number + 1, why),
            None => self.outflow.clear(|_| true),
        }
    }

    /// Returns whether records may be delivered, which is the case until the node begins to stop.
    ///
    /// After this call, a shutdown waits until [`nobody_has`](Self::nobody_has) is called or the
    /// follower stops.
    pub(super) fn may_give(&mut self) -> bool {
        // Take the token before the check, so that a concurrent shutdown waits too.
        self.in_hand.get_or_insert_with(|| self.core.tasks.actors.token());
        !self.core.directory.is_closing()
    }

    /// Signals that no records are in flight, so a shutdown need not wait.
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

    /// Reads up to `most` records that follow the record `after`.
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

    /// Returns the timestamp of a record that was read, or 0 if the timestamp is unknown.
    fn time_of(&self, number: u64) -> u64 {
        self.times.get(&number).copied().unwrap_or(0)
    }

    /// Truncates the records of the latest read to the term of the first record. A single follower
    /// tracks its position per term, so a batch must not span terms.
    pub(super) fn of_one_term(&self, mut records: Vec<Record>) -> Vec<Record> {
        records.retain(|record| self.term.until.is_none_or(|until| record.number < until));
        records
    }

    /// Builds a batch for an actor. The store's format numbers are replaced with indices into the
    /// batch's list of formats.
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

    /// Describes a record's failure. For an unknown manifest, adds the record's wire name, which
    /// the follower's node cannot supply.
    pub(super) fn why(&mut self, record: &Record, trouble: &Trouble) -> String {
        let is_unknown = trouble.reason == Reason::UnknownManifest && trouble.why.is_none();
        match is_unknown.then(|| self.formats.name(&self.store, record.format)) {
            Some(Ok(format)) => format!("{trouble}: `{}`", format::wire_name(&format)),
            _ => trouble.to_string(),
        }
    }

    /// Notes why the follower is stalled at the record `number`, and logs the stall if it persists.
    /// The stall clears when the follower passes the record.
    pub(super) fn note(&self, number: u64, why: String) {
        self.note_lasting(number, ObstacleKind::Other, &why, LASTING);
    }

    /// Reports that the group has no known member. A joining node cannot know any members yet, so
    /// its log message is delayed for longer.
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

    /// Clears any stall that was caused by an empty group.
    pub(super) fn note_somebody(&self) {
        self.outflow.clear_kind(ObstacleKind::NoMember);
        self.outflow.clear_kind(ObstacleKind::NotJoined);
    }

    /// Returns whether more than one record waits.
    pub(super) fn has_others_waiting(&self) -> bool {
        self.outflow.waiting() > 1
    }

    /// Reports a stall if the receiver's node is silent, or if the receiver has had the record
    /// `number` for too long.
    ///
    /// The limit is `longest` while other records are waiting, and `SLOW_WITH_THE_ONLY` otherwise.
    /// A slow receiver may be healthy, so the log reports the stall later than the diagnostics do.
    /// `more` describes which other records or members may be hanging.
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
        // A failure to read beyond the last record is reported as a store problem. The follower is
        // not stalled, because no record is waiting.
        if number <= self.store.tables().last(&self.journal) {
            self.outflow.note(&self.core, number, kind, why, lasting);
        }
    }

    /// Returns the offset: the highest record number up to which all records are handled.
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

    /// Clears a stall at any record up to `number`, unless the record is a parked record that is
    /// being retried.
    fn clear_up_to(&self, number: u64) {
        self.outflow.clear(|other| other <= number && !self.again.numbers.contains(&other));
    }

    /// Updates a group's progress. `last` is the last record that was read, and `left` lists the
    /// unhandled records.
    ///
    /// If records beyond the offset are handled, because an earlier record is failing or slow, the
    /// progress is persisted periodically.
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

    /// Loads the stored progress: all records up to the returned number were handled, except for
    /// the listed records.
    pub(super) async fn done(&mut self) -> (u64, Vec<u64>) {
        let read = self.query(|tables, journal, follower| tables.done(journal, follower)).await;
        // If the read fails, some records are merely redelivered.
        let done = read.and_then(Result::ok).unwrap_or_default();
        self.saved_done = (done.0 > 0).then(Instant::now);
        self.missed.leave_out(done.clone());
        done
    }

    /// Registers a new follower in the store, so that retention keeps its records from now on.
    ///
    /// The journal may have known and forgotten the follower. A single follower is therefore also
    /// marked as new, so that the actor's node resets its position.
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

    /// Returns whether the actor's node has yet to reset the actor's position.
    pub(super) async fn is_new(&mut self) -> bool {
        self.done().await == done_by_new()
    }

    /// Records in the store that the actor's node has reset the position.
    pub(super) async fn note_begun(&self) -> Result<(), StoreError> {
        let (journal, receiver) = (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let step = Step::Done { journal, receiver, done: None, time: 0 };
        self.store.write(vec![step]).await.map(drop)
    }

    /// Persists the offset and the progress, and waits until the write is durable, so that the
    /// process may exit afterwards.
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
        // A failed write normally causes only redelivery. Retry if the store does not know the
        // follower at all, because retention would keep no records for the follower.
        if self.store.write(steps).await.is_err() && self.saved.is_none() {
            self.save();
        }
    }

    /// Schedules a write of the offset, if the offset has changed.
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

/// Describes a receiver that has had a record for too long. Both nodes use the same wording, so
/// that a cluster-wide report shows a single cause.
pub(super) fn still_has(who: &str, longest: Duration) -> String {
    format!("{who} has had it for more than {} s", longest.as_secs())
}

/// Removes trailing unhandled records from a group's progress by lowering `last`, so that those
/// records need not be listed.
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

/// The stall reason for a node that may be paused or partitioned.
const SILENT: &str = "nothing is heard of its node";
/// The stall reason for an empty group.
const NOBODY: &str = "nobody is in the group";
const OUTSIDE: &str = "this node is in no cluster yet, and knows no member of the group";
/// The time that a receiver may spend on the only waiting record before a stall is reported. Long
/// jobs are common, but in a quiet journal nothing else would reveal a hanging actor.
const SLOW_WITH_THE_ONLY: Duration = Duration::from_secs(300);
/// How long a slow receiver appears in the diagnostics before the stall is also logged.
const SLOW_LASTING: Duration = Duration::from_secs(20);
/// The maximum size of a batch in bytes. A single record may exceed the limit.
pub(super) const MOST_BYTES: usize = 256 << 10;
/// The minimum interval between two writes of the offset while the follower is making progress.
const SAVE_EVERY: Duration = Duration::from_secs(1);
