//! An actor that follows a journal: it gets what it has not handled, and goes on after whatever
//! happens.
//!
//! ```text
//! read behind the last confirmed one ─▶ Batch ─▶ Handled ─┬─ through the last one: the next batch
//!        ▲                                                ├─ not all: again, after a pause
//!        │                                                ├─ it lacks some before: back to these
//!        └────────────────────────────────────────────────┴─ the same one failed too often: set aside
//! ```
//! One batch is under way at a time. It grows while the actor is fast, so that a long way costs
//! little. If nothing is said of it for some seconds, it is asked how far the actor is: then the
//! record that the actor has is the next one.

use std::fmt;
use std::iter;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::outflows::{Outflow, Passing};
use super::pdu::{Batch, Handled, Trouble};
use super::reach::{is_up, reach, unreached};
use super::retry::{Crashes, Verdict};
use super::share::Shared;
use super::source::{Feed, Source};
use crate::address::UniqueAddress;
use crate::backoff::Backoff;
use crate::event::Reason;
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef, TellError};
use crate::service::group::Group;
use crate::store::{OpenJournal, Record, Store, StoreError};

/// Gathers how an actor, or a group of them, follows a journal.
#[must_use = "it begins with `start`"]
pub struct Follow {
    pub(super) core: Arc<Core>,
    pub(super) store: Store,
    pub(super) journal: Arc<OpenJournal>,
    pub(super) who: Who,
    pub(super) tries: u32,
}

/// Who follows.
pub(super) enum Who {
    /// Gets each record.
    Actor(RemoteRef),
    /// Has one of its members get each record.
    Group(Group),
}

/// An actor, or a group of them, that follows a journal. Dropping this changes nothing.
#[derive(Clone)]
pub struct Follower {
    confirmed: watch::Receiver<u64>,
    outflow: Arc<Outflow>,
    stop: CancellationToken,
}

/// Why nobody follows a journal. Nothing was begun.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FollowError {
    /// It follows the journal already; the caller's fault.
    #[error("{follower} follows the journal already")]
    Twice {
        /// The [name](Follower::name) of the follower.
        follower: String,
    },
    /// The store cannot say how far the follower has come.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

debug_in_words!(FollowError);

/// Gives one actor each record.
struct Single {
    actor: RemoteRef,
    service: RemoteRef,
    /// Records in a batch at most.
    size: usize,
    /// The last record that the actor has got, unless it has failed since.
    given: u64,
    /// The record that has failed, and how often.
    failed: (u64, u32),
    /// How often it has said in a row that it lacks records before those that it gets.
    doubts: u32,
    /// That it has said so, until it is known which ones: it does not say that for ever.
    lack: Option<Handled>,
    /// The last record of the batch that the actor's process has crashed with, and the crash count.
    crashes: (u64, Crashes),
    /// The last [beginning](Source::begun) after which it has got records.
    begun: Option<u64>,
    backoff: Backoff,
}

impl Follow {
    /// Sets how often a record is tried: one that fails each time is [set
    /// aside](super::Journal::set_aside), and the next one has its turn. Default 370, which take an
    /// hour: longer than a database is away without anybody noticing. At least 1; 10 take half a
    /// minute.
    pub fn tries(mut self, tries: u32) -> Self {
        self.tries = tries.max(1);
        self
    }

    /// Has it get all records that it has not handled, and each later one.
    ///
    /// # Errors
    /// [`FollowError`]: nothing was begun.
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

    /// Returns the whole path of the actor, or the word `group` and the name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.outflow.to
    }

    /// Returns the number of the last record that is handled, as all before it; 0 if none. It falls
    /// when the store of the follower was put back from a backup.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        *self.confirmed.borrow()
    }

    /// Waits until a record is handled, and all before it. Returns false if the following ends
    /// before. Cancel safe.
    pub async fn when_confirmed(&self, number: u64) -> bool {
        self.confirmed.clone().wait_for(|confirmed| *confirmed >= number).await.is_ok()
    }

    /// Returns what keeps it from the next record, if something does.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        self.outflow.trouble()
    }

    /// Sends it no more records, until it is told to follow again: then it goes on where it was.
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
                    // After a wait, others may be next.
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
    /// Waits until a slow actor is done with the record that it has: a shorter batch takes the
    /// others back.
    async fn finish(&mut self, source: &mut Source) {
        let next = source.read(source.confirmed(), 1).await.unwrap_or_default();
        if next.first().is_none_or(|record| record.number > self.given) {
            return;
        }
        let Ok(batch) = source.pack(self.actor.path(), next.iter(), false) else { return };
        let Handled { through, .. } = outcome(self.ask(source, &batch).await);
        // It may have come further meanwhile.
        if (source.confirmed()..=self.given).contains(&through) {
            source.confirm(through);
        }
    }

    /// Returns whether the actor's node is there. If not, waits with a record until it is, or this
    /// one is about to stop.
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

    /// Asks what becomes of a batch, as long as the actor's node is there.
    async fn ask(&self, source: &Source, batch: &Batch) -> Result<Handled, AskError> {
        let first = batch.records.first().map_or(source.confirmed() + 1, |record| record.number);
        // Of one that is tried again it is known which record takes so long.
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

    /// Has the node of an actor that is new to the journal forget what that did before, or it would
    /// take the records for handled if the journal was told to forget the actor. Returns false if
    /// that is still to be done.
    async fn begin(&mut self, source: &mut Source) -> bool {
        if self.begun != Some(source.begun) && source.is_new().await {
            let answer = match source.pack(self.actor.path(), iter::empty(), false) {
                Ok(none) => outcome(self.ask(source, &none).await),
                Err(error) => Trouble::in_words(error.to_string()).into(),
            };
            // All else that it may say means that it knows no such actor, or is of an older
            // version.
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

    /// Gives the actor a record that was set aside. It comes as one of a group's does: later ones
    /// are handled.
    async fn give_again(&mut self, source: &mut Source, record: Record) {
        let handled = loop {
            let batch = match source.pack(self.actor.path(), iter::once(&record), true) {
                Ok(batch) => batch,
                Err(error) => break Trouble::in_words(error.to_string()).into(),
            };
            let answer = self.ask(source, &batch).await;
            let is_late = matches!(answer, Err(AskError::Timeout(_)));
            let handled = outcome(answer);
            // The next record would wait behind it, and be named in its place.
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
            // Some that the peer takes one by one.
            self.size = records.len() / 2;
            return;
        }
        let answer = outcome(answer);
        if !answer.lacks_before(first) {
            self.doubts = 0;
        } else if self.go_back(source, &answer).await || self.doubts < MOST_DOUBTS {
            // It takes the same records when it has said so a few times.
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
            // It is still busy with the rest.
            (None, Some(_)) if through > 0 => {
                self.failed = (0, 0);
                self.size = paced(self.size, took);
            }
            _ => self.rest(source, first, "the node there has not taken it".to_owned()).await,
        }
    }

    /// Has an actor get the records that it lacks, as it has answered. Returns false if there are
    /// none.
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

    /// Waits until the node is back that had some records from `first` on. If it is another
    /// incarnation again and again, one of them may be what ends it.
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

    /// Says what is wrong with a record, and waits longer each time.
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
    /// Says why a batch has no answer.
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

/// Returns what has become of a batch, also if there is no answer.
pub(super) fn outcome(answer: Result<Handled, AskError>) -> Handled {
    answer.unwrap_or_else(|error| Handled {
        through: 0,
        trouble: Some(Trouble::unanswered(&error)),
        took: 0,
    })
}

/// Says why a node does not know the service.
pub(super) fn why_unanswered(error: &AskError) -> Option<&'static str> {
    let is_unknown = matches!(
        error,
        AskError::Tell(TellError::UnknownToPeer { .. })
            | AskError::Failed(Reason::UnknownPath | Reason::UnknownManifest)
    );
    is_unknown.then_some("it is of an older version, or lacks the feature `store`")
}

/// Returns how many records the next batch may have, if one of `size` has taken so many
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
/// How often a follower may say in a row that it lacks records, before it is given a pause.
const MOST_DOUBTS: u32 = 8;
/// Records in the first batch, and in the largest one.
const FIRST: usize = 16;
const MOST: usize = 16_384;
/// How long an actor may take for a batch before it is given the same one again.
pub(super) const PATIENCE: Duration = Duration::from_secs(600);
/// How long it may take for one before it is asked how far it is, if other records wait.
const ASK_AGAIN: Duration = Duration::from_secs(5);
/// How long it may have one record before that is said, if others wait.
pub(super) const SLOW: Duration = Duration::from_secs(10);
/// The time between two looks whether the node that has a batch is still there.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The delays between the attempts to deliver a record.
pub(super) const BACKOFF: Backoff = Backoff::new(SHORTEST_PAUSE, LONGEST_PAUSE);
/// The pause after a failure, which is doubled after each further one.
pub(super) const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(10);
