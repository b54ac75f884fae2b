//! What the journals of a node pass on, to whom, and whether that gets on: for the operator of the
//! node.

#[cfg(feature = "admin")]
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::store::{Store, WeakStore};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::path::ActorPath;

/// All that the journals of a node pass on.
#[derive(Default)]
pub(crate) struct Outflows {
    all: Mutex<Vec<Arc<Outflow>>>,
    /// The stores that the node uses.
    stores: Mutex<Vec<WeakStore>>,
}

/// One journal on its way to one receiver.
pub(crate) struct Outflow {
    pub(crate) by: Passing,
    store: WeakStore,
    pub(crate) journal: Arc<str>,
    /// The name of the follower, or the address of the node.
    pub(crate) to: Arc<str>,
    /// How many records it has.
    passed: AtomicU64,
    /// How many of those were set aside, and are to be tried again.
    pub(super) asked: AtomicU64,
    /// How many the last sync has found to be gone at the ends of their parts.
    gone: AtomicU64,
    obstacle: Mutex<Option<Obstacle>>,
    /// Whether records wait, and this node reaches nobody who would take them.
    pub(super) reaches_nobody: AtomicBool,
    /// The members of the group that fail with all records, while the others get on.
    failing: Mutex<Vec<Failing>>,
}

/// A member of a group that fails with all records.
struct Failing {
    member: ActorPath,
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "for the operator"))]
    why: String,
    latest: Instant,
    logged: Instant,
}

/// How records are passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Passing {
    Follow,
    Share,
    Sync,
}

/// What keeps a receiver from the next records.
#[derive(Debug)]
struct Obstacle {
    /// The record that it does not get past; 0 if it is none.
    number: u64,
    why: String,
    since: Instant,
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "for the operator"))]
    latest: Instant,
    logged: Option<Instant>,
}

impl Outflows {
    pub(crate) fn of(core: &Core) -> Arc<Self> {
        core.slots.get_or(Arc::default)
    }

    /// Notes a store that the node uses.
    pub(crate) fn add_store(&self, store: &Store) {
        let mut stores = self.stores.lock();
        stores.retain(|it| it.is_other(store));
        stores.push(store.downgrade());
    }

    /// Says what keeps stores from being written.
    #[cfg(feature = "admin")]
    pub(crate) fn troubles(&self) -> Vec<String> {
        let trouble = |store: Store| Some(store.tables().health().trouble()?.to_string());
        self.open_stores().into_iter().filter_map(trouble).collect()
    }

    /// Has the journals of a name forget a follower, or says in words whom they know.
    #[cfg(feature = "admin")]
    pub(crate) async fn forget(&self, journal: &str, follower: &str) -> Result<(), String> {
        let (mut is_known, mut others) = (false, BTreeSet::new());
        self.check(journal)?;
        for store in self.open_stores() {
            let followers = store.followers_of(journal);
            if followers.contains(follower) {
                let forgotten = store.forget(&journal.into(), follower).await;
                is_known |= forgotten.map_err(|error| error.to_string())?;
            }
            others.extend(followers);
        }
        match listed(others) {
            _ if is_known => Ok(()),
            names if !names.is_empty() => {
                Err(format!("`{follower}` does not follow the journal `{journal}`, but {names}"))
            }
            _ => Err(format!("nobody follows the journal `{journal}`")),
        }
    }

    /// Refuses the name of a journal that no store of the node has, with those that it uses.
    #[cfg(feature = "admin")]
    fn check(&self, journal: &str) -> Result<(), String> {
        let stores = self.open_stores();
        let opened: BTreeSet<_> = stores.iter().flat_map(|it| it.journals().opened()).collect();
        if opened.contains(journal) || stores.iter().any(|it| it.tables().last(journal) > 0) {
            return Ok(());
        }
        let others = if opened.is_empty() { "" } else { ", but " };
        Err(format!("it has no journal `{journal}`{others}{}", listed(opened)))
    }

    pub(super) fn open_stores(&self) -> Vec<Store> {
        self.stores.lock().iter().filter_map(WeakStore::upgrade).collect()
    }

    /// Adds one that begins.
    pub(super) fn add(&self, by: Passing, at: (&Store, &Arc<str>), to: &Arc<str>) -> Arc<Outflow> {
        let outflow = Arc::new(Outflow::new(by, at, to));
        self.all.lock().push(Arc::clone(&outflow));
        outflow
    }

    /// Returns that of the syncs with a node, which is remembered between them.
    pub(super) fn sync(&self, at: (&Store, &Arc<str>), to: &Arc<str>) -> Arc<Outflow> {
        let mut all = self.all.lock();
        all.retain(|it| it.by != Passing::Sync || it.store.upgrade().is_some());
        let is_same = |it: &&Arc<Outflow>| {
            (it.by, &it.journal, &it.to) == (Passing::Sync, at.1, to)
                && it.store.upgrade().is_some_and(|store| store.is(at.0))
        };
        let known = all.iter().find(is_same).cloned();
        if known.is_none() && all.iter().filter(|it| it.by == Passing::Sync).count() >= MOST_SYNCS {
            let oldest = all.iter().position(|it| it.by == Passing::Sync);
            oldest.into_iter().for_each(|oldest| drop(all.remove(oldest)));
        }
        drop(all);
        known.unwrap_or_else(|| self.add(Passing::Sync, at, to))
    }

    /// Removes one that has ended. Nothing is in its way any more.
    pub(super) fn remove(&self, outflow: &Arc<Outflow>) {
        outflow.clear(|_| true);
        self.all.lock().retain(|it| !Arc::ptr_eq(it, outflow));
    }

    /// Returns all that there are.
    #[cfg(feature = "admin")]
    pub(crate) fn list(&self) -> Vec<Arc<Outflow>> {
        self.all.lock().clone()
    }
}

impl Passing {
    /// Returns how a follower of this name gets records.
    pub(super) fn to(follower: &str) -> Self {
        if follower.starts_with("group ") { Self::Share } else { Self::Follow }
    }
}

impl Outflow {
    pub(super) fn new(by: Passing, (store, journal): (&Store, &Arc<str>), to: &Arc<str>) -> Self {
        Self {
            by,
            store: store.downgrade(),
            journal: Arc::clone(journal),
            to: Arc::clone(to),
            passed: AtomicU64::new(0),
            asked: AtomicU64::new(0),
            gone: AtomicU64::new(0),
            obstacle: Mutex::default(),
            reaches_nobody: AtomicBool::new(false),
            failing: Mutex::default(),
        }
    }

    /// Returns how many records wait for the receiver.
    pub(crate) fn waiting(&self) -> u64 {
        let Some(store) = self.store.upgrade() else { return 0 };
        let there = store.tables().there(&self.journal);
        // Some may be gone that it has not had.
        let new = there.end().saturating_sub(self.passed()).min(there.end() + 1 - there.start());
        new + self.asked.load(Ordering::Relaxed)
    }

    pub(super) fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }

    pub(super) fn pass(&self, records: u64) {
        self.passed.store(records, Ordering::Relaxed);
    }

    /// Notes how many records a sync has found to be gone; returns whether that is news.
    pub(super) fn note_gone(&self, records: u64) -> bool {
        self.gone.swap(records, Ordering::Relaxed) != records
    }

    /// Returns the store of the journal, unless it is closed.
    #[cfg(feature = "admin")]
    pub(super) fn store(&self) -> Option<Store> {
        self.store.upgrade()
    }

    /// Says what is wrong, if that lasts.
    #[cfg(feature = "admin")]
    pub(crate) fn problem(&self) -> Option<String> {
        let (obstacle, now) = (self.obstacle.lock(), now());
        let lasts = |it: &&Obstacle| now >= it.since + LASTING && now < it.latest + FORGOTTEN;
        let Obstacle { number, why, .. } = obstacle.as_ref().filter(lasts)?;
        let (journal, to) = (&self.journal, &self.to);
        let waiting = match self.waiting() {
            1 => "1 record waits".to_owned(),
            waiting => format!("{waiting} records wait"),
        };
        Some(match self.by {
            Passing::Sync => format!("the last sync of the journal `{journal}`: {why} ({waiting})"),
            _ => not_past(to, (*number, journal), why, &waiting),
        })
    }

    /// Says which members of a group have lately failed with all records.
    #[cfg(feature = "admin")]
    pub(crate) fn failing_members(&self) -> Vec<String> {
        let (failing, journal, to) = (self.failing.lock(), &self.journal, &self.to);
        let line = |Failing { member, why, .. }: &Failing| {
            format!(
                "{member} of {to} fails with all records of the journal `{journal}`, and others \
                 handle them: {why}"
            )
        };
        failing.iter().filter(|it| now() < it.latest + LATELY).map(line).collect()
    }

    /// Notes a member that fails with all records. Returns whether it was not logged for a while.
    pub(super) fn note_failing(&self, member: &ActorPath, why: &str) -> bool {
        let (mut failing, now) = (self.failing.lock(), now());
        let logged = failing.iter().find(|it| it.member == *member).map(|it| it.logged);
        let recent = logged.filter(|at| now < *at + LOG_EVERY);
        failing.retain(|it| it.member != *member);
        if failing.len() >= MOST_FAILING {
            return false;
        }
        let (member, why, logged) = (member.clone(), why.to_owned(), recent.unwrap_or(now));
        failing.push(Failing { member, why, latest: now, logged });
        recent.is_none()
    }

    /// Forgets that members fail with all records, but for some that have done so lately.
    pub(super) fn keep_failing(&self, is_kept: impl Fn(&ActorPath) -> bool) {
        self.failing.lock().retain(|it| is_kept(&it.member) && now() < it.latest + LATELY);
    }

    /// Returns whether that is said of any.
    pub(super) fn has_failing(&self) -> bool {
        !self.failing.lock().is_empty()
    }

    /// Returns what keeps a follower from the next record.
    pub(super) fn trouble(&self) -> Option<String> {
        self.obstacle.lock().as_ref().map(|it| format!("record {}: {}", it.number, it.why))
    }

    /// Notes what is in the way of a record. Returns whether that lasts for so long, and was not
    /// logged for a while.
    pub(super) fn note(&self, number: u64, why: &str, lasting: Duration) -> bool {
        let (mut obstacle, now) = (self.obstacle.lock(), now());
        let before = obstacle.take();
        let since = before.as_ref().map_or(now, |before| before.since);
        let logged = before.and_then(|before| before.logged);
        let pause = |at: Instant| (at - since).clamp(LOG_EVERY, LOG_AT_LEAST_EVERY);
        let is_due = now >= since + lasting && logged.is_none_or(|at| now >= at + pause(at));
        let logged = if is_due { Some(now) } else { logged };
        *obstacle = Some(Obstacle { number, why: why.to_owned(), since, latest: now, logged });
        is_due
    }

    /// Notes what keeps a follower from a record, and says so in the log if it lasts for so long.
    pub(super) fn warn(&self, core: &Core, number: u64, why: &str, lasting: Duration) {
        if !self.note(number, why, lasting) {
            return;
        }
        if let Some(held_back) = core.log.admit() {
            let (journal, follower, waiting) = (&*self.journal, &*self.to, self.waiting());
            tracing::warn!(
                journal,
                follower,
                number,
                why,
                waiting,
                held_back,
                "a follower does not get on"
            );
        }
    }

    /// Forgets what was in the way, if that was one of these records.
    pub(super) fn clear(&self, is_past: impl FnOnce(u64) -> bool) {
        self.end_obstacle(|obstacle| is_past(obstacle.number));
    }

    /// Forgets what was in the way, if that was said with these last words.
    pub(super) fn clear_why(&self, why: &str) {
        self.end_obstacle(|obstacle| obstacle.why.ends_with(why));
    }

    fn end_obstacle(&self, is_over: impl FnOnce(&mut Obstacle) -> bool) {
        let over = self.obstacle.lock().take_if(is_over);
        if over.is_some_and(|it| it.logged.is_some()) {
            let (journal, follower) = (&*self.journal, &*self.to);
            tracing::info!(journal, follower, "what has held these records up is over");
        }
    }
}

/// Names the first ones of these.
#[cfg(feature = "admin")]
fn listed(names: BTreeSet<impl std::fmt::Display>) -> String {
    let names: Vec<_> = names.iter().take(MOST_NAMED).map(|it| format!("`{it}`")).collect();
    names.join(", ")
}

/// Says what keeps somebody from the records behind one of a journal.
#[cfg(feature = "admin")]
pub(super) fn not_past(to: &str, (number, of): (u64, &str), why: &str, waiting: &str) -> String {
    format!("{to} does not get past record {number} of the journal `{of}`: {why} ({waiting})")
}

/// How long something is in the way before anybody is told.
pub(super) const LASTING: Duration = Duration::from_secs(1);
/// The time between the first two lines in the log about the same receiver.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// What that time grows to while the receiver does not get on.
const LOG_AT_LEAST_EVERY: Duration = Duration::from_secs(600);
/// How long it is said that a sync has failed, if nobody begins another one.
#[cfg(feature = "admin")]
const FORGOTTEN: Duration = Duration::from_secs(86_400);
/// How long it is said that a member fails with all records, if it gets no more.
const LATELY: Duration = Duration::from_secs(60);
/// Such members of one group that are named.
const MOST_FAILING: usize = 8;
/// Followers or journals that are named to who has asked for another one.
#[cfg(feature = "admin")]
const MOST_NAMED: usize = 100;
/// Nodes that journals are synced with and which are remembered.
const MOST_SYNCS: usize = 1_000;
