//! Delivery status: the progress and the stalls of a node's followers and syncs, for logs, metrics
//! and diagnostics.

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

/// The registry of a node's deliveries.
#[derive(Default)]
pub(crate) struct Outflows {
    all: Mutex<Vec<Arc<Outflow>>>,
    /// The stores that the node uses.
    stores: Mutex<Vec<WeakStore>>,
}

/// The status of the delivery from one journal to one follower or sync peer.
pub(crate) struct Outflow {
    pub(crate) by: Passing,
    store: WeakStore,
    pub(crate) journal: Arc<str>,
    /// The name of the follower, or the address of the sync peer.
    pub(crate) to: Arc<str>,
    /// The number of records that the receiver already has.
    passed: AtomicU64,
    /// The number of parked records that are scheduled for a retry.
    pub(super) asked: AtomicU64,
    /// The number of records at the ends of their parts that the last sync found to be deleted.
    gone: AtomicU64,
    obstacle: Mutex<Option<Obstacle>>,
    /// Whether records are waiting and this node cannot reach any receiver.
    pub(super) reaches_nobody: AtomicBool,
    /// The group members that fail on every record while other members make progress.
    failing: Mutex<Vec<Failing>>,
}

/// A group member that fails on every record.
struct Failing {
    member: ActorPath,
    condition: Condition,
}

/// The mode of delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Passing {
    Follow,
    Share,
    Sync,
}

/// The cause of a receiver's stall.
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

    /// Registers a store that the node uses.
    pub(crate) fn add_store(&self, store: &Store) {
        let mut stores = self.stores.lock();
        stores.retain(|it| it.is_other(store));
        stores.push(store.downgrade());
    }

    /// Returns the error of each store that cannot be written.
    #[cfg(feature = "admin")]
    pub(crate) fn troubles(&self) -> Vec<String> {
        let trouble = |store: Store| Some(store.tables().health().trouble()?.to_string());
        self.open_stores().into_iter().filter_map(trouble).collect()
    }

    /// Removes a follower from the journal named `journal` in every store. If the follower is
    /// unknown, the error message lists the known followers.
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

    /// Fails if none of the node's stores has the journal. The error message lists the open
    /// journals.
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

    /// Registers a new delivery.
    pub(super) fn add(&self, by: Passing, at: (&Store, &Arc<str>), to: &Arc<str>) -> Arc<Outflow> {
        let outflow = Arc::new(Outflow::new(by, at, to));
        self.all.lock().push(Arc::clone(&outflow));
        outflow
    }

    /// Returns the status of the syncs with the peer `to`, and creates the status if necessary. The
    /// status is kept between syncs.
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

    /// Unregisters a delivery that has ended, and clears its stall.
    pub(super) fn remove(&self, outflow: &Arc<Outflow>) {
        outflow.clear(|_| true);
        self.all.lock().retain(|it| !Arc::ptr_eq(it, outflow));
    }

    /// Returns all registered deliveries.
    #[cfg(feature = "admin")]
    pub(crate) fn list(&self) -> Vec<Arc<Outflow>> {
        self.all.lock().clone()
    }
}

impl Passing {
    /// Derives the mode of delivery from a follower's name.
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

    /// Returns the consumer lag: the number of records that are waiting for the receiver.
    pub(crate) fn waiting(&self) -> u64 {
        let Some(store) = self.store.upgrade() else { return 0 };
        let there = store.tables().there(&self.journal);
        // Retention may have deleted records that the receiver never got.
        let new = there.end().saturating_sub(self.passed()).min(there.end() + 1 - there.start());
        new + self.asked.load(Ordering::Relaxed)
    }

    pub(super) fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }

    pub(super) fn pass(&self, records: u64) {
        self.passed.store(records, Ordering::Relaxed);
    }

    /// Stores the number of records that a sync found to be deleted. Returns whether the number has
    /// changed.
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

    /// Keeps only the failing members that `is_kept` selects and whose last failure is recent.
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

    /// Returns a description of the current stall, if any.
    pub(super) fn trouble(&self) -> Option<String> {
        self.obstacle.lock().as_ref().map(|it| format!("record {}: {}", it.number, it.why))
    }

    /// Notes why the receiver is stalled at the record `number`, and logs the stall once it has
    /// lasted for `lasting`.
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

/// Formats the first `MOST_NAMED` names as a comma-separated list.
#[cfg(feature = "admin")]
fn listed(names: BTreeSet<impl std::fmt::Display>) -> String {
    let names: Vec<_> = names.iter().take(MOST_NAMED).map(|it| format!("`{it}`")).collect();
    names.join(", ")
}

/// Returns the diagnostic for a follower that is stalled at the record `number`.
pub(super) fn stalled(journal: &str, follower: &str, number: u64, why: &str) -> Diagnostic {
    let message = format!("{follower} is stalled");
    Diagnostic::new(Code::JournalFollowerStalled, Subject::journal(journal), message)
        .with_detail(format_args!("record {number}: {why}"))
}

/// The minimum duration of a stall before the stall is reported.
pub(super) const LASTING: Duration = Duration::from_secs(1);
/// How long a failed sync is reported if no further sync is started.
#[cfg(feature = "admin")]
const FORGOTTEN: Duration = Duration::from_secs(86_400);
/// How long a member is reported as failing if the member receives no further records.
const LATELY: Duration = Duration::from_secs(60);
/// The maximum number of failing members that are reported per group.
const MOST_FAILING: usize = 8;
/// The maximum number of followers or journals that the error for an unknown name lists.
#[cfg(feature = "admin")]
const MOST_NAMED: usize = 100;
/// The maximum number of sync statuses that a node keeps.
const MOST_SYNCS: usize = 1_000;
