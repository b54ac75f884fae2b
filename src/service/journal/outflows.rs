//! What the journals of a node pass on, to whom, and whether that gets on: for the operator of the
//! node.

#[cfg(feature = "admin")]
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::logging::Condition;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::path::ActorPath;
use crate::store::{Store, WeakStore};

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
    condition: Condition,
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
    /// The record that the receiver is stalled at, or 0.
    number: u64,
    kind: ObstacleKind,
    why: String,
    since: Instant,
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "for the operator"))]
    latest: Instant,
    /// Set once the obstacle has lasted long enough to be logged.
    condition: Option<Condition>,
}

/// Distinguishes the obstacles that can end without the receiver handling a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObstacleKind {
    /// The group has no member.
    NoMember,
    /// This node has not joined a cluster, so it knows no member of the group.
    NotJoined,
    /// The receiver's node is silent.
    SilentNode,
    Other,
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

    pub(crate) fn open_stores(&self) -> Vec<Store> {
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

    /// Returns whether this outflow reads from `store`.
    #[cfg(feature = "admin")]
    pub(crate) fn is_of(&self, store: &Store) -> bool {
        self.store().is_some_and(|own| own.is(store))
    }

    /// Returns the lasting problems of the receiver. `store_errors` are reported separately.
    #[cfg(feature = "admin")]
    pub(crate) fn diagnostics(&self, store_errors: &[String]) -> Vec<Diagnostic> {
        let now = now();
        let obstacle = self.obstacle.lock();
        let lasting = obstacle.iter().filter(|obstacle| {
            now >= obstacle.since + LASTING
                && now < obstacle.latest + FORGOTTEN
                && !store_errors.contains(&obstacle.why)
        });
        let mut all = Vec::from_iter(lasting.map(|last| self.diagnostic(last.number, &last.why)));
        let failing = self.failing.lock();
        let failing = failing.iter().filter(|member| member.is_recent());
        all.extend(failing.map(|member| member.condition.diagnostic().clone()));
        all
    }

    fn diagnostic(&self, number: u64, why: &str) -> Diagnostic {
        let problem = if self.by == Passing::Sync {
            let message = format!("the last sync with {} has failed", self.to);
            Diagnostic::new(Code::JournalSyncFailed, Subject::journal(&self.journal), message)
                .with_detail(why)
        } else {
            stalled(&self.journal, &self.to, number, why)
        };
        match self.waiting() {
            1 => problem.with_detail("1 record waits"),
            waiting => problem.with_detail(format_args!("{waiting} records wait")),
        }
    }

    /// Records that a member of the group fails with all records.
    pub(super) fn note_failing(&self, core: &Core, member: &ActorPath, why: &str) {
        let message =
            format!("{member} of {} fails with all records, and others handle them", self.to);
        let subject = Subject::journal(&self.journal);
        let problem =
            Diagnostic::new(Code::JournalMemberFailing, subject, message).with_detail(why);
        let mut failing = self.failing.lock();
        if let Some(known) = failing.iter_mut().find(|known| known.member == *member) {
            known.condition.repeat(problem, &core.log);
        } else if failing.len() < MOST_FAILING {
            let condition = Condition::start(problem, &core.log);
            failing.push(Failing { member: member.clone(), condition });
        }
    }

    /// Forgets the failing members, except those that `is_kept` selects and that failed recently.
    pub(super) fn keep_failing(&self, is_kept: impl Fn(&ActorPath) -> bool) {
        self.failing.lock().retain(|failing| {
            let stays = is_kept(&failing.member) && failing.is_recent();
            if !stays {
                failing.condition.log_end();
            }
            stays
        });
    }

    /// Returns whether any member is recorded as failing.
    pub(super) fn has_failing(&self) -> bool {
        !self.failing.lock().is_empty()
    }

    /// Returns what keeps a follower from the next record.
    pub(super) fn trouble(&self) -> Option<String> {
        self.obstacle.lock().as_ref().map(|it| format!("record {}: {}", it.number, it.why))
    }

    /// Records what keeps the receiver from a record, and logs it once it has lasted for `lasting`.
    pub(super) fn note(
        &self,
        core: &Core,
        number: u64,
        kind: ObstacleKind,
        why: &str,
        lasting: Duration,
    ) {
        let now = now();
        let mut obstacle = self.obstacle.lock();
        let (since, mut condition) =
            obstacle.take().map_or((now, None), |old| (old.since, old.condition));
        if now >= since + lasting {
            Condition::set(&mut condition, Some(self.diagnostic(number, why)), &core.log);
        }
        *obstacle =
            Some(Obstacle { number, kind, why: why.to_owned(), since, latest: now, condition });
    }

    /// Removes the obstacle, if `is_past` selects its record.
    pub(super) fn clear(&self, is_past: impl FnOnce(u64) -> bool) {
        self.end_obstacle(|obstacle| is_past(obstacle.number));
    }

    /// Removes the obstacle, if it is of this kind.
    pub(super) fn clear_kind(&self, kind: ObstacleKind) {
        self.end_obstacle(|obstacle| obstacle.kind == kind);
    }

    fn end_obstacle(&self, is_over: impl FnOnce(&mut Obstacle) -> bool) {
        let ended = self.obstacle.lock().take_if(is_over);
        ended.and_then(|obstacle| obstacle.condition).iter().for_each(Condition::log_end);
    }
}

impl Failing {
    fn is_recent(&self) -> bool {
        self.condition.last_raised().elapsed() < LATELY
    }
}

/// Names the first ones of these.
#[cfg(feature = "admin")]
fn listed(names: BTreeSet<impl std::fmt::Display>) -> String {
    let names: Vec<_> = names.iter().take(MOST_NAMED).map(|it| format!("`{it}`")).collect();
    names.join(", ")
}

/// Reports that a follower does not get past a record.
pub(super) fn stalled(journal: &str, follower: &str, number: u64, why: &str) -> Diagnostic {
    let message = format!("{follower} is stalled");
    Diagnostic::new(Code::JournalFollowerStalled, Subject::journal(journal), message)
        .with_detail(format_args!("record {number}: {why}"))
}

/// How long something is in the way before anybody is told.
pub(super) const LASTING: Duration = Duration::from_secs(1);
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
