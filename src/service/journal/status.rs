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
pub(crate) struct DeliveryRegistry {
    deliveries: Mutex<Vec<Arc<DeliveryStatus>>>,
    /// The stores that the node uses.
    stores: Mutex<Vec<WeakStore>>,
}

/// The status of the delivery from one journal to one follower or sync peer.
pub(crate) struct DeliveryStatus {
    pub(crate) mode: DeliveryMode,
    store: WeakStore,
    pub(crate) journal: Arc<str>,
    /// The name of the follower, or the address of the sync peer.
    pub(crate) receiver: Arc<str>,
    /// The number of records that the receiver already has.
    delivered: AtomicU64,
    /// The number of parked records that are scheduled for a retry.
    pub(super) pending_retries: AtomicU64,
    /// The number of records at the ends of their parts that the last sync found to be deleted.
    deleted: AtomicU64,
    stall: Mutex<Option<Stall>>,
    /// Whether records are waiting and this node cannot reach any receiver.
    pub(super) is_unreachable: AtomicBool,
    /// The group members that fail on every record while other members make progress.
    failing: Mutex<Vec<FailingMember>>,
}

/// A group member that fails on every record.
struct FailingMember {
    member: ActorPath,
    condition: Condition,
}

/// The mode of delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliveryMode {
    Follow,
    Share,
    Sync,
}

/// The cause of a receiver's stall.
#[derive(Debug)]
struct Stall {
    /// The record that the receiver is stalled at, or 0.
    number: u64,
    kind: StallKind,
    reason: String,
    since: Instant,
    #[cfg_attr(
        not(feature = "admin"),
        expect(dead_code, reason = "only read by admin diagnostics")
    )]
    last_seen: Instant,
    /// Set once the stall has lasted long enough to be logged.
    condition: Option<Condition>,
}

/// Distinguishes the stalls that can end without the receiver handling a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StallKind {
    /// The group has no member.
    NoMember,
    /// This node has not joined a cluster, so it knows no member of the group.
    NotJoined,
    /// The receiver's node is silent.
    SilentNode,
    Other,
}

impl DeliveryRegistry {
    pub(crate) fn of(core: &Core) -> Arc<Self> {
        core.slots.get_or_init(Arc::default)
    }

    /// Registers a store that the node uses.
    pub(crate) fn add_store(&self, store: &Store) {
        let mut stores = self.stores.lock();
        stores.retain(|known| known.is_other(store));
        stores.push(store.downgrade());
    }

    /// Returns the error of each store that cannot be written.
    #[cfg(feature = "admin")]
    pub(crate) fn store_errors(&self) -> Vec<String> {
        let store_error = |store: Store| Some(store.backend().health().error()?.to_string());
        self.open_stores().into_iter().filter_map(store_error).collect()
    }

    /// Removes a follower from the journal named `journal` in every store. If the follower is
    /// unknown, the error message lists the known followers.
    #[cfg(feature = "admin")]
    pub(crate) async fn forget(&self, journal: &str, follower: &str) -> Result<(), String> {
        let mut is_known = false;
        let mut others = BTreeSet::new();
        self.check_journal_exists(journal)?;
        for store in self.open_stores() {
            let followers = store.followers_of(journal);
            if followers.contains(follower) {
                let forgotten = store.forget(&journal.into(), follower).await;
                is_known |= forgotten.map_err(|error| error.to_string())?;
            }
            others.extend(followers);
        }
        match format_names(others) {
            _ if is_known => Ok(()),
            names if !names.is_empty() => Err(format!(
                "`{follower}` does not follow the journal `{journal}`; its followers are \
                     {names}"
            )),
            _ => Err(format!("the journal `{journal}` has no followers")),
        }
    }

    /// Fails if none of the node's stores has the journal. The error message lists the open
    /// journals.
    #[cfg(feature = "admin")]
    fn check_journal_exists(&self, journal: &str) -> Result<(), String> {
        let stores = self.open_stores();
        let opened: BTreeSet<_> =
            stores.iter().flat_map(|store| store.journals().opened()).collect();
        if opened.contains(journal) || stores.iter().any(|store| store.backend().last(journal) > 0)
        {
            return Ok(());
        }
        let separator = if opened.is_empty() { "" } else { "; open journals: " };
        Err(format!("the node has no journal `{journal}`{separator}{}", format_names(opened)))
    }

    pub(crate) fn open_stores(&self) -> Vec<Store> {
        self.stores.lock().iter().filter_map(WeakStore::upgrade).collect()
    }

    /// Registers a new delivery.
    pub(super) fn add(
        &self,
        mode: DeliveryMode,
        store: &Store,
        journal: &Arc<str>,
        receiver: &Arc<str>,
    ) -> Arc<DeliveryStatus> {
        let status = Arc::new(DeliveryStatus::new(mode, store, journal, receiver));
        self.deliveries.lock().push(Arc::clone(&status));
        status
    }

    /// Returns the status of the syncs with the peer `receiver`, and creates the status if
    /// necessary. The status is kept between syncs.
    pub(super) fn sync_status(
        &self,
        store: &Store,
        journal: &Arc<str>,
        receiver: &Arc<str>,
    ) -> Arc<DeliveryStatus> {
        let mut deliveries = self.deliveries.lock();
        deliveries
            .retain(|status| status.mode != DeliveryMode::Sync || status.store.upgrade().is_some());
        let is_same = |status: &&Arc<DeliveryStatus>| {
            (status.mode, &status.journal, &status.receiver)
                == (DeliveryMode::Sync, journal, receiver)
                && status.store.upgrade().is_some_and(|source| source.ptr_eq(store))
        };
        let known = deliveries.iter().find(is_same).cloned();
        if known.is_none()
            && deliveries.iter().filter(|status| status.mode == DeliveryMode::Sync).count()
                >= MAX_SYNC_STATUSES
        {
            let oldest = deliveries.iter().position(|status| status.mode == DeliveryMode::Sync);
            if let Some(oldest) = oldest {
                deliveries.remove(oldest);
            }
        }
        drop(deliveries);
        known.unwrap_or_else(|| self.add(DeliveryMode::Sync, store, journal, receiver))
    }

    /// Unregisters a delivery that has ended, and clears its stall.
    pub(super) fn remove(&self, status: &Arc<DeliveryStatus>) {
        status.clear_stall(|_| true);
        self.deliveries.lock().retain(|known| !Arc::ptr_eq(known, status));
    }

    /// Returns all registered deliveries.
    #[cfg(feature = "admin")]
    pub(crate) fn list(&self) -> Vec<Arc<DeliveryStatus>> {
        self.deliveries.lock().clone()
    }
}

impl DeliveryMode {
    /// Derives the mode of delivery from a follower's name.
    pub(super) fn from_follower_name(follower: &str) -> Self {
        if follower.starts_with("group ") { Self::Share } else { Self::Follow }
    }
}

impl DeliveryStatus {
    pub(super) fn new(
        mode: DeliveryMode,
        store: &Store,
        journal: &Arc<str>,
        receiver: &Arc<str>,
    ) -> Self {
        Self {
            mode,
            store: store.downgrade(),
            journal: Arc::clone(journal),
            receiver: Arc::clone(receiver),
            delivered: AtomicU64::new(0),
            pending_retries: AtomicU64::new(0),
            deleted: AtomicU64::new(0),
            stall: Mutex::default(),
            is_unreachable: AtomicBool::new(false),
            failing: Mutex::default(),
        }
    }

    /// Returns the consumer lag: the number of records that are waiting for the receiver.
    pub(crate) fn waiting(&self) -> u64 {
        let Some(store) = self.store.upgrade() else { return 0 };
        let stored = store.backend().retained(&self.journal);
        // Retention may have deleted records that the receiver never got.
        let new =
            stored.end().saturating_sub(self.delivered()).min(stored.end() + 1 - stored.start());
        new + self.pending_retries.load(Ordering::Relaxed)
    }

    pub(super) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    pub(super) fn set_delivered(&self, records: u64) {
        self.delivered.store(records, Ordering::Relaxed);
    }

    /// Stores the number of records that a sync found to be deleted. Returns whether the number has
    /// changed.
    pub(super) fn update_deleted(&self, records: u64) -> bool {
        self.deleted.swap(records, Ordering::Relaxed) != records
    }

    /// Returns the store of the journal, unless it is closed.
    #[cfg(feature = "admin")]
    pub(super) fn store(&self) -> Option<Store> {
        self.store.upgrade()
    }

    /// Returns whether this delivery reads from `store`.
    #[cfg(feature = "admin")]
    pub(crate) fn reads_from(&self, store: &Store) -> bool {
        self.store().is_some_and(|source| source.ptr_eq(store))
    }

    /// Returns the lasting problems of the receiver. `store_errors` are reported separately.
    #[cfg(feature = "admin")]
    pub(crate) fn diagnostics(&self, store_errors: &[String]) -> Vec<Diagnostic> {
        let now = now();
        let stall = self.stall.lock();
        let persistent = stall.iter().filter(|stall| {
            now >= stall.since + MIN_STALL_DURATION
                && now < stall.last_seen + SYNC_FAILURE_TTL
                && !store_errors.contains(&stall.reason)
        });
        let mut diagnostics =
            Vec::from_iter(persistent.map(|stall| self.diagnostic(stall.number, &stall.reason)));
        let failing = self.failing.lock();
        let failing = failing.iter().filter(|member| member.is_recent());
        diagnostics.extend(failing.map(|member| member.condition.diagnostic().clone()));
        diagnostics
    }

    fn diagnostic(&self, number: u64, reason: &str) -> Diagnostic {
        let diagnostic = if self.mode == DeliveryMode::Sync {
            let message = format!("the last sync with {} failed", self.receiver);
            Diagnostic::new(Code::JournalSyncFailed, Subject::journal(&self.journal), message)
                .with_detail(reason)
        } else {
            stall_diagnostic(&self.journal, &self.receiver, number, reason)
        };
        match self.waiting() {
            1 => diagnostic.with_detail("1 record is waiting"),
            waiting => diagnostic.with_detail(format_args!("{waiting} records are waiting")),
        }
    }

    /// Records that a member of the group fails on every record.
    pub(super) fn record_failing_member(&self, core: &Core, member: &ActorPath, reason: &str) {
        let message = format!(
            "{member} of {} fails on every record, although other members succeed",
            self.receiver
        );
        let subject = Subject::journal(&self.journal);
        let diagnostic =
            Diagnostic::new(Code::JournalMemberFailing, subject, message).with_detail(reason);
        let mut failing = self.failing.lock();
        if let Some(known) = failing.iter_mut().find(|known| known.member == *member) {
            known.condition.repeat(diagnostic, &core.log);
        } else if failing.len() < MAX_FAILING_MEMBERS {
            let condition = Condition::start(diagnostic, &core.log);
            failing.push(FailingMember { member: member.clone(), condition });
        }
    }

    /// Keeps only the failing members that `predicate` selects and whose last failure is recent.
    pub(super) fn retain_failing(&self, predicate: impl Fn(&ActorPath) -> bool) {
        self.failing.lock().retain(|failing| {
            let stays = predicate(&failing.member) && failing.is_recent();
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
    pub(super) fn last_error(&self) -> Option<String> {
        self.stall.lock().as_ref().map(|stall| format!("record {}: {}", stall.number, stall.reason))
    }

    /// Notes why the receiver is stalled at the record `number`, and logs the stall once it has
    /// lasted for `min_duration`.
    pub(super) fn record_stall(
        &self,
        core: &Core,
        number: u64,
        kind: StallKind,
        reason: &str,
        min_duration: Duration,
    ) {
        let now = now();
        let mut stall = self.stall.lock();
        let (since, mut condition) =
            stall.take().map_or((now, None), |old| (old.since, old.condition));
        if now >= since + min_duration {
            Condition::set(&mut condition, Some(self.diagnostic(number, reason)), &core.log);
        }
        *stall = Some(Stall {
            number,
            kind,
            reason: reason.to_owned(),
            since,
            last_seen: now,
            condition,
        });
    }

    /// Clears the stall if `is_past` selects its record.
    pub(super) fn clear_stall(&self, is_past: impl FnOnce(u64) -> bool) {
        self.end_stall_if(|stall| is_past(stall.number));
    }

    /// Clears the stall if it is of this kind.
    pub(super) fn clear_stall_of_kind(&self, kind: StallKind) {
        self.end_stall_if(|stall| stall.kind == kind);
    }

    fn end_stall_if(&self, predicate: impl FnOnce(&mut Stall) -> bool) {
        let ended = self.stall.lock().take_if(predicate);
        if let Some(condition) = ended.and_then(|stall| stall.condition) {
            condition.log_end();
        }
    }
}

impl FailingMember {
    fn is_recent(&self) -> bool {
        self.condition.last_raised().elapsed() < FAILING_MEMBER_TTL
    }
}

/// Formats the first `MAX_LISTED_NAMES` names as a comma-separated list.
#[cfg(feature = "admin")]
fn format_names(names: BTreeSet<impl std::fmt::Display>) -> String {
    let names: Vec<_> =
        names.iter().take(MAX_LISTED_NAMES).map(|name| format!("`{name}`")).collect();
    names.join(", ")
}

/// Returns the diagnostic for a follower that is stalled at the record `number`.
pub(super) fn stall_diagnostic(
    journal: &str,
    follower: &str,
    number: u64,
    reason: &str,
) -> Diagnostic {
    let message = format!("{follower} is stalled");
    Diagnostic::new(Code::JournalFollowerStalled, Subject::journal(journal), message)
        .with_detail(format_args!("record {number}: {reason}"))
}

/// The minimum duration of a stall before the stall is reported.
pub(super) const MIN_STALL_DURATION: Duration = Duration::from_secs(1);
/// How long a failed sync is reported if no further sync is started.
#[cfg(feature = "admin")]
const SYNC_FAILURE_TTL: Duration = Duration::from_secs(86_400);
/// How long a member is reported as failing if the member receives no further records.
const FAILING_MEMBER_TTL: Duration = Duration::from_secs(60);
/// The maximum number of failing members that are reported per group.
const MAX_FAILING_MEMBERS: usize = 8;
/// The maximum number of followers or journals that the error for an unknown name lists.
#[cfg(feature = "admin")]
const MAX_LISTED_NAMES: usize = 100;
/// The maximum number of sync statuses that a node keeps.
const MAX_SYNC_STATUSES: usize = 1_000;
