//! Journal followers: ordered, at-least-once delivery of records to a single actor, which resumes
//! from the confirmed offset after any failure.
//!
//! ```text
//! read behind the last confirmed one ─▶ Batch ─▶ Handled ─┬─ through the last one: the next batch
//!        ▲                                                ├─ not all: again, after a pause
//!        │                                                ├─ it lacks some before: back to these
//!        └────────────────────────────────────────────────┴─ the same one failed too often: set aside
//! ```
//!
//! One batch is in flight at a time. Batches grow while the actor is fast, which amortizes the
//! round trip on a slow network. If a batch is unanswered for several seconds while other records
//! wait, the batch is sent again to query the actor's progress. The answer identifies the record
//! that the actor is processing.

use std::fmt;
use std::iter;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::link::{is_up, reach, unreached};
use super::pdu::{Batch, Handled, Trouble};
use super::retry::{Crashes, Verdict};
use super::source::{Feed, Source};
use super::status::{Outflow, Passing};
use super::worker_group::Shared;
use crate::address::UniqueAddress;
use crate::backoff::Backoff;
use crate::event::Reason;
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef, TellError};
use crate::service::group::Group;
use crate::store::{OpenJournal, Record, Store, StoreError};

/// A builder for a follower, which is either a single actor or a group of workers.
#[must_use = "it begins with `start`"]
pub struct Follow {
    pub(super) core: Arc<Core>,
    pub(super) store: Store,
    pub(super) journal: Arc<OpenJournal>,
    pub(super) who: Who,
    pub(super) tries: u32,
}

/// The receiver of a follower's records.
pub(super) enum Who {
    /// A single actor, which receives every record.
    Actor(RemoteRef),
    /// A group, in which each record goes to one member.
    Group(Group),
}

/// A handle to a consumer of a journal: a single actor or a group of workers. Dropping the handle
/// does not stop delivery.
#[derive(Clone)]
pub struct Follower {
    confirmed: watch::Receiver<u64>,
    outflow: Arc<Outflow>,
    stop: CancellationToken,
}

/// An error from starting a follower. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FollowError {
    /// The actor or group already follows the journal. This is a programming error.
    #[error("{follower} follows the journal already")]
    Twice {
        /// The [name](Follower::name) of the follower.
        follower: String,
    },
    /// The follower's offset could not be read from the store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

debug_in_words!(FollowError);

/// Delivers every record to a single actor.
struct Single {
    actor: RemoteRef,
    service: RemoteRef,
    /// The maximum number of records in the next batch.
    size: usize,
    /// The number of the last record that was sent to the actor. Reset to 0 after a failure.
    given: u64,
    /// The number of the failing record, and the count of its failed attempts.
    failed: (u64, u32),
    /// The number of consecutive answers which reported that the actor lacks records before the
    /// batch.
    doubts: u32,
    /// An answer that reported missing records, kept until the missing range is known. The actor's
    /// node repeats such a report only a few times.
    lack: Option<Handled>,
    /// The last record of the batch that the actor's process has crashed with, and the crash count.
    crashes: (u64, Crashes),
    /// The value of `Source::begun` for which `begin` last completed.
    begun: Option<u64>,
    backoff: Backoff,
}

impl Follow {
    /// Sets the maximum number of attempts per record. A record that fails every attempt is
    /// [parked](super::Journal::set_aside), and delivery continues with the next record.
    ///
    /// The default is 370 attempts, which take about an hour, so that a database outage is noticed
    /// before records are parked. Ten attempts take about half a minute. The minimum is 1.
    pub fn tries(mut self, tries: u32) -> Self {
        self.tries = tries.max(1);
        self
    }

    /// Starts delivering all records that the follower has not handled, and every later record.
    ///
    /// # Errors
    ///
    /// Returns `FollowError` if the follower is already running or this node has stopped. Nothing
    /// was started.
    pub fn start(self) -> Result<Follower, FollowError> {
        let Self { core, store, journal, who, tries } = self;
        let actor = match who {
            Who::Actor(actor) => actor,
            Who::Group(group) => {
                let follower = (format!("group {}", group.name()).into(), tries);
                return Source::feed(core, (store, journal), follower, Shared::new(group));
            }
        };
        let node = actor.path().address().unwrap_or(core.address());
        let service =
            RemoteRef::to_service(&core, SERVICE_PATH, node).ok_or(FollowError::Stopped)?;
        let follower = (actor.path().to_string().into(), tries);
        let single = Single {
            actor,
            service,
            size: FIRST,
            given: 0,
            failed: (0, 0),
            crashes: (0, Crashes::default()),
            doubts: 0,
            lack: None,
            begun: None,
            backoff: BACKOFF,
        };
        Source::feed(core, (store, journal), follower, single)
    }
}

impl Follower {
    pub(super) fn new(
        confirmed: watch::Receiver<u64>,
        outflow: Arc<Outflow>,
        stop: CancellationToken,
    ) -> Self {
        Self { confirmed, outflow, stop }
    }

    /// Returns the follower's name: the full path of the actor, or the word `group` followed by the
    /// name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.outflow.to
    }

    /// Returns the follower's offset: the highest record number up to which all records are
    /// handled, or 0 if no record is handled.
    ///
    /// The offset decreases if the follower's store is restored from a backup.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        *self.confirmed.borrow()
    }

    /// Waits until all records up to and including `number` are handled. Returns `false` if the
    /// follower stops first.
    ///
    /// This method is cancel safe.
    pub async fn when_confirmed(&self, number: u64) -> bool {
        self.confirmed.clone().wait_for(|confirmed| *confirmed >= number).await.is_ok()
    }

    /// Returns the reason why the follower is stalled, or `None` if the follower is not stalled.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        self.outflow.trouble()
    }

    /// Stops delivering records. If the follower is started again, delivery resumes from its
    /// offset.
    pub fn stop(&self) {
        self.stop.cancel();
    }
}

impl Feed for Single {
    fn by(&self) -> Passing {
        Passing::Follow
    }

    async fn run(&mut self, source: &mut Source) {
        let mut commits = source.store.committed();
        loop {
            commits.mark_unchanged();
            if !source.may_give() {
                return self.finish(source).await;
            }
            if let Some(record) = source.asked().await {
                if !self.reaches(source, record.number).await {
                    source.put_back(record.number);
                    continue;
                }
                self.give_again(source, record).await;
            }
            let is_suspect = source.confirmed() < self.crashes.0 && self.crashes.1.is_suspect();
            let read =
                source.read(source.confirmed(), if is_suspect { 1 } else { self.size }).await;
            match read.map(|records| source.of_one_term(records)) {
                Ok(records) if records.is_empty() => {
                    source.save();
                    source.nobody_has();
                    tokio::select! {
                        changed = commits.changed() => if changed.is_err() { return },
                        () = sleep_until(source.again.rests) => {}
                    }
                }
                Ok(records) => {
                    // If `reaches` had to wait, these records may be stale, so the loop reads
                    // again.
                    if self.reaches(source, source.confirmed() + 1).await {
                        self.give(source, &records).await;
                    }
                }
                Err(error) => {
                    self.rest(source, source.confirmed() + 1, error.to_string()).await;
                }
            }
        }
    }
}

impl Single {
    /// Waits until a slow actor has finished its current record. Sends a batch of a single record,
    /// which cancels the rest of the previous batch.
    async fn finish(&mut self, source: &mut Source) {
        let next = source.read(source.confirmed(), 1).await.unwrap_or_default();
        if next.first().is_none_or(|record| record.number > self.given) {
            return;
        }
        let Ok(batch) = source.pack(self.actor.path(), next.iter(), false) else { return };
        let Handled { through, .. } = outcome(self.ask(source, &batch).await);
        // The actor may have handled further records in the meantime.
        if (source.confirmed()..=self.given).contains(&through) {
            source.confirm(through);
        }
    }

    /// Returns `true` if the link to the actor's node is up.
    ///
    /// Otherwise, waits until the link is up or this node begins to stop, and returns `false`.
    /// During the wait, the follower is reported as stalled at the record `number`.
    async fn reaches(&self, source: &mut Source, number: u64) -> bool {
        let is_up = is_up(&self.service);
        source.outflow.reaches_nobody.store(!is_up, Ordering::Relaxed);
        if is_up {
            return true;
        }
        source.nobody_has();
        while let Err(error) = reach(&self.service).await {
            source.note(number, Trouble::unanswered(&error).to_string());
            if source.core.directory.is_closing() {
                break;
            }
        }
        false
    }

    /// Sends a batch and waits for the result. Fails if the link to the actor's node goes down.
    async fn ask(&self, source: &Source, batch: &Batch) -> Result<Handled, AskError> {
        let first = batch.records.first().map_or(source.confirmed() + 1, |record| record.number);
        // A retried parked record is sent alone, so no query is needed to identify the slow record.
        let (began, mut has_asked_again) = (now(), batch.is_shared);
        let mut answer = pin!(self.service.ask(batch, PATIENCE));
        loop {
            tokio::select! { biased;
                answer = &mut answer => return answer,
                () = sleep(LOOK_EVERY) => if !is_up(&self.service) {
                    return Err(unreached(self.service.peer()));
                }
            }
            let wait = now().saturating_duration_since(began);
            if wait >= ASK_AGAIN && source.has_others_waiting() && !has_asked_again {
                has_asked_again = true;
                answer.set(self.service.ask(batch, PATIENCE));
            }
            source.note_wait(
                (first, String::new),
                ("its actor", self.service.peer()),
                (wait, SLOW),
            );
        }
    }

    /// Resets the actor's position on its node if the actor is new to the journal. Returns `false`
    /// if the reset must be retried.
    ///
    /// Without the reset, the node of a follower that the journal has forgotten would treat the
    /// records as already handled.
    async fn begin(&mut self, source: &mut Source) -> bool {
        if self.begun != Some(source.begun) && source.is_new().await {
            let answer = match source.pack(self.actor.path(), iter::empty(), false) {
                Ok(none) => outcome(self.ask(source, &none).await),
                Err(error) => Trouble::in_words(error.to_string()).into(),
            };
            // Any other failure means that the node has no such actor or runs an older version.
            let why = match answer.trouble.filter(|it| it.is_busy() || it.is_unreached()) {
                Some(trouble) => Some(trouble.to_string()),
                None => source.note_begun().await.err().map(|error| error.to_string()),
            };
            if let Some(why) = why {
                self.rest(source, source.confirmed() + 1, why).await;
                return false;
            }
        }
        self.begun = Some(source.begun);
        true
    }

    /// Retries a parked record. The record is sent as a shared batch, because the actor's position
    /// is already past the record.
    async fn give_again(&mut self, source: &mut Source, record: Record) {
        let handled = loop {
            let batch = match source.pack(self.actor.path(), iter::once(&record), true) {
                Ok(batch) => batch,
                Err(error) => break Trouble::in_words(error.to_string()).into(),
            };
            let answer = self.ask(source, &batch).await;
            let is_late = matches!(answer, Err(AskError::Timeout(_)));
            let handled = outcome(answer);
            // Keep retrying while the actor is busy. Otherwise, the next record would wait behind
            // this record and be reported as the cause of the stall.
            match handled.trouble.as_ref().filter(|it| is_late || it.is_busy()) {
                Some(trouble) if !source.core.directory.is_closing() => {
                    self.rest(source, record.number, trouble.to_string()).await;
                }
                _ => break handled,
            }
        };
        source.tried_again(Some(record), handled).await;
    }

    async fn give(&mut self, source: &mut Source, records: &[Record]) {
        if !self.begin(source).await {
            return;
        }
        if let Some(answer) = self.lack.take() {
            self.go_back(source, &answer).await;
            return;
        }
        let first = records.first().map_or(0, |record| record.number);
        let batch = match source.pack(self.actor.path(), records.iter(), false) {
            Ok(batch) => batch,
            Err(error) => return self.rest(source, first, error.to_string()).await,
        };
        self.given = records.last().map_or(0, |record| record.number);
        let node = self.service.peer().view().peer.clone();
        let answer = self.ask(source, &batch).await;
        if records.len() > 1 && answer.as_ref().is_err_and(is_too_large) {
            // The batch is too large, but the peer may accept the records in smaller batches.
            self.size = records.len() / 2;
            return;
        }
        let answer = outcome(answer);
        if !answer.lacks_before(first) {
            self.doubts = 0;
        } else if self.go_back(source, &answer).await || self.doubts < MOST_DOUBTS {
            // After a few such reports, the actor's node accepts the same records.
            self.doubts += 1;
            return;
        }
        let Handled { through, trouble, took } = answer;
        if records.iter().any(|record| record.number == through) {
            source.confirm(through);
            self.backoff.reset();
        }
        match (trouble, records.iter().find(|record| record.number > through)) {
            (None, None) => {
                self.failed = (0, 0);
                self.size = paced(self.size, took);
            }
            (Some(trouble), Some(next)) if trouble.is_link_lost() => {
                self.link_lost(source, next, node).await;
            }
            (Some(trouble), Some(next)) => self.failed(source, next, &trouble).await,
            // The actor is still processing the rest of the batch.
            (None, Some(_)) if through > 0 => {
                self.failed = (0, 0);
                self.size = paced(self.size, took);
            }
            _ => self.rest(source, first, "the node there has not taken it".to_owned()).await,
        }
    }

    /// Rewinds the offset to redeliver the records that `answer` reports as missing. Returns
    /// `false` if no records are missing.
    async fn go_back(&mut self, source: &mut Source, answer: &Handled) -> bool {
        let (single, asking) = (&*self, &*source);
        let ask = |batch| async move { outcome(single.ask(asking, &batch).await) };
        match source.last_known((self.actor.path(), answer), ask).await {
            Ok(number) => source.go_back(answer, number).await,
            Err(why) => {
                self.lack = Some(answer.clone());
                self.rest(source, source.confirmed() + 1, why).await;
                true
            }
        }
    }

    /// Handles a link that was lost during a batch, in which `first` is the first unhandled record,
    /// and waits for the node to return.
    ///
    /// If the node repeatedly returns as a new incarnation, a record of the batch may be crashing
    /// the process.
    async fn link_lost(
        &mut self,
        source: &mut Source,
        first: &Record,
        node: Option<UniqueAddress>,
    ) {
        let last = std::mem::take(&mut self.given);
        self.rest(source, first.number, LINK_LOST.to_owned()).await;
        self.reaches(source, first.number).await;
        if self.service.peer().view().peer == node {
            return;
        }
        if first.number > self.crashes.0 {
            self.crashes = (last, Crashes::default());
        }
        self.crashes.1.count_one();
        if self.crashes.1.is_to_blame() {
            self.failed(source, first, &Trouble::fatal()).await;
        }
    }

    /// Backs off before the next attempt of a record, or moves past the record if it was parked.
    async fn failed(&mut self, source: &mut Source, record: &Record, trouble: &Trouble) {
        self.given = 0;
        if trouble.is_its_fault() && self.failed.0 != record.number {
            self.failed = (record.number, 0);
        }
        match source.on_failure(self.actor.path(), record, trouble, &mut self.failed.1).await {
            Verdict::Parked => {
                self.backoff.reset();
                source.confirm(record.number);
                // Otherwise the parked record would be delivered again after a crash.
                source.save();
            }
            Verdict::Retry(why) => self.rest(source, record.number, why).await,
        }
    }

    /// Reports why the record `number` was not handled, and sleeps with exponential backoff.
    async fn rest(&mut self, source: &mut Source, number: u64, why: String) {
        source.note(number, why);
        self.given = 0;
        source.nobody_has();
        if source.core.directory.is_closing() {
            return;
        }
        sleep(self.backoff.next_delay()).await;
    }
}

impl Trouble {
    /// Converts the error of an unanswered batch into a failure reason.
    pub(super) fn unanswered(error: &AskError) -> Self {
        let why = match (error, why_unanswered(error)) {
            (_, Some(why)) => why.to_owned(),
            (AskError::Unreached { why }, _) => why.clone(),
            (AskError::Failed(Reason::LinkLost | Reason::NewIncarnation), _) => {
                LINK_LOST.to_owned()
            }
            (AskError::Failed(reason), _) => reason.to_string(),
            (AskError::Timeout(_), _) => "its node does not say what has become of it".to_owned(),
            _ => error.to_string(),
        };
        let reason = match error {
            AskError::Failed(Reason::LinkLost | Reason::NewIncarnation) => Reason::LinkLost,
            _ if is_too_large(error) => Reason::TooLarge,
            _ => Reason::Unreachable,
        };
        Self { reason, why: Some(why) }
    }
}

/// Returns the result of a batch. A failed ask becomes a result in which no record is handled.
pub(super) fn outcome(answer: Result<Handled, AskError>) -> Handled {
    answer.unwrap_or_else(|error| Handled {
        through: 0,
        trouble: Some(Trouble::unanswered(&error)),
        took: 0,
    })
}

/// Returns an explanation if `error` means that the peer does not have the journal service.
pub(super) fn why_unanswered(error: &AskError) -> Option<&'static str> {
    let is_unknown = matches!(
        error,
        AskError::Tell(TellError::UnknownToPeer { .. })
            | AskError::Failed(Reason::UnknownPath | Reason::UnknownManifest)
    );
    is_unknown.then_some("it is of an older version, or lacks the feature `store`")
}

/// Returns the size of the next batch, given that a batch of `size` records took `took`
/// milliseconds.
pub(super) fn paced(size: usize, took: u32) -> usize {
    match took {
        0..50 => (2 * size).min(MOST),
        50..200 => size,
        200.. => (size / 2).max(1),
    }
}

fn is_too_large(error: &AskError) -> bool {
    matches!(error, AskError::Tell(TellError::TooLarge { .. }) | AskError::Failed(Reason::TooLarge))
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Follower")
            .field("name", &self.name())
            .field("confirmed", &self.confirmed())
            .field("waiting", &self.outflow.waiting())
            .finish()
    }
}

debug_by!(Follow, |it| journal: it.journal.name);

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/journal";
const LINK_LOST: &str = "the link to its node has ended";
/// The number of consecutive reports of missing records after which a report counts as a failure
/// and causes a backoff.
const MOST_DOUBTS: u32 = 8;
/// The number of records in the first batch (`FIRST`) and in the largest batch (`MOST`).
const FIRST: usize = 16;
const MOST: usize = 16_384;
/// The timeout for a batch, after which the batch is sent again.
pub(super) const PATIENCE: Duration = Duration::from_secs(600);
/// The time after which an unanswered batch is sent again to query the actor's progress, if other
/// records are waiting.
const ASK_AGAIN: Duration = Duration::from_secs(5);
/// The time that an actor may spend on one record before a stall is reported, if other records are
/// waiting.
pub(super) const SLOW: Duration = Duration::from_secs(10);
/// The interval at which the link is checked while a batch is in flight.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The delays between the attempts to deliver a record.
pub(super) const BACKOFF: Backoff = Backoff::new(SHORTEST_PAUSE, LONGEST_PAUSE);
/// The initial backoff delay, which doubles after each further failure.
pub(super) const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(10);
