//! The dispatcher of a persistent kind: wakes the local entities that have due reminders or posts.
//!
//! ```text
//! commit ── hint ──▶ agenda ──▶ scan of the store ──▶ entity is woken with a `Ticket`
//!                      ▲                                   │ reads and handles its own rows
//!                      └───────────── next due time ◀──────┘
//! ```
//!
//! The dispatcher handles only keys. Each entity reads its own rows between its commits, so no
//! message is ever queued in memory, and a cancelled reminder cannot reach the handler.
//!
//! A shared queue of rows would need a memory limit, and would have to be purged of every reminder
//! that is cancelled during a query.
//!
//! The sender inserts a row in its commit, and the receiver deletes or advances the row in its own
//! commit, which is refused if the row has changed. No relay or deduplication table is needed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until, timeout_at};

use super::cancellation::RunningTasks;
use super::schedules::Schedules;
use crate::address::UniqueAddress;
use crate::backoff::Backoff;
use crate::deterministic::HashMap;
use crate::node::EntityId;
use crate::node::clock::{deadline_after, now};
use crate::node::core::Core;
use crate::service::entity::ids::shard_of;
use crate::service::entity::runtime::{EntityRuntime, TurnOptions};
use crate::service::entity::storage::agenda::{Agenda, Plan, Rest, Wakeup};
use crate::service::entity::storage::allowances::Allowances;
use crate::service::entity::storage::declared::Declared;
use crate::service::entity::storage::limit::is_shared_key;
use crate::service::entity::storage::marks::Marks;
use crate::service::entity::storage::persistence::{Commit, EntityStore, PersistError};
use crate::service::entity::storage::store_clock::StoreClock;
use crate::service::entity::storage::upkeep;
use crate::service::journal::Store;
use crate::service::redelivery::{BACKOFF, DEFAULT_MAX_ATTEMPTS};
use crate::store::pending::{IMMEDIATE, PendingChange, SCHEDULE_NAME, URGENT};
use crate::store::{WriteOp, slot_of};

/// The delivery of stored messages to the entities of one kind on this node.
pub(crate) struct Dispatcher {
    kind: Arc<str>,
    shard_count: u16,
    pub(crate) hosts: &'static dyn Hosts,
    pub(crate) max_attempts: u32,
    pub(crate) backoff: Backoff,
    pub(crate) keep_replies: Duration,
    pub(crate) schedules: Schedules,
    pub(crate) marks: Marks,
    pub(crate) clock: StoreClock,
    pub(crate) counters: DeliveryCounters,
    /// Present if the entities are tasks.
    pub(crate) tasks: Option<RunningTasks>,
    pub(super) allowances: Mutex<Allowances>,
    /// Whether this host is leaving, and starts no further deliveries.
    is_halted: AtomicBool,
    /// Whether `max_in_flight` has been reached since the last check.
    was_saturated: AtomicBool,
    /// Whether [`poll_buckets`](Self::poll_buckets) currently replaces the scans of all ranges.
    is_quiet: AtomicBool,
    agenda: Mutex<Agenda>,
    /// Wakes the dispatcher's task when the agenda changes.
    changed: Notify,
    /// The declared schedules that still have to be stored, by key, each with its shard's epoch.
    unstored: Mutex<HashMap<Arc<str>, u64>>,
}

/// The hosts of all kinds, as far as the delivery of stored messages needs to know them.
pub(crate) trait Hosts: Send + Sync {
    /// Notifies the owner of an entity that a committed message is due at the time `due`.
    fn notify_owner(&self, core: &Arc<Core>, kind: &str, key: &str, due: u64);
    /// Notifies the owner of a task that its cancellation is committed.
    fn notify_cancelled(&self, core: &Arc<Core>, kind: &str, key: &str);

    /// Returns the hosts of a kind, except this node.
    fn others(&self, core: &Core, kind: &str) -> Vec<UniqueAddress>;
}

/// The options of [`EntitiesBuilder`](crate::entity::EntitiesBuilder) that concern stored messages.
pub(crate) struct DeliveryOptions {
    pub(crate) max_attempts: u32,
    pub(crate) backoff: Backoff,
    pub(crate) keep_replies: Duration,
    pub(crate) max_in_flight: usize,
    /// The declared schedules, by key.
    pub(crate) schedules: HashMap<Arc<str>, Declared>,
}

/// The outcomes of stored messages on this node since the kind was started.
#[derive(Debug, Default)]
pub(crate) struct DeliveryCounters {
    pub(crate) delivered: AtomicU64,
    /// The total delay between the due time and the start of the turn, over all delivered messages.
    pub(crate) lateness_ms: AtomicU64,
    pub(crate) retried: AtomicU64,
    /// The number of parked messages, plus the occurrences skipped after their last attempt.
    pub(crate) exhausted: AtomicU64,
    /// The number of requests and tasks that have used up their attempts.
    pub(crate) given_up: AtomicU64,
    /// The number of idempotent asks that were answered from a receipt.
    pub(crate) repeated: AtomicU64,
    pub(crate) tickets_issued: AtomicU64,
    pub(crate) tickets_returned: AtomicU64,
}

/// The permission for an entity to handle its due messages. If the ticket is dropped without
/// [`finish`](Self::finish), the entity is woken again after a delay.
pub(crate) struct Ticket {
    dispatcher: Arc<Dispatcher>,
    wakeup: Wakeup,
    is_finished: bool,
}

/// The share of `max_in_flight` that an attempt of a limited task holds.
pub(super) struct Place {
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) key: Arc<str>,
}

impl Dispatcher {
    pub(crate) fn new(
        core: &Arc<Core>,
        store: Store,
        kind: Arc<str>,
        shard_count: u16,
        options: DeliveryOptions,
        turns: TurnOptions,
        hosts: &'static dyn Hosts,
    ) -> Self {
        Self {
            agenda: Mutex::new(Agenda::new(Arc::clone(&kind), shard_count, options.max_in_flight)),
            marks: Marks::new(core, store, Arc::clone(&kind)),
            kind,
            shard_count,
            hosts,
            max_attempts: options.max_attempts,
            backoff: options.backoff,
            keep_replies: options.keep_replies,
            tasks: turns.is_task.then(RunningTasks::default),
            allowances: Mutex::default(),
            is_halted: AtomicBool::new(false),
            was_saturated: AtomicBool::new(false),
            is_quiet: AtomicBool::new(false),
            schedules: Schedules::new(options.schedules),
            clock: StoreClock::new(core.clock.clone()),
            counters: DeliveryCounters::default(),
            changed: Notify::new(),
            unstored: Mutex::default(),
        }
    }

    /// Starts delivering to shards that have opened, each in the given epoch.
    pub(crate) fn open(&self, shards: &[(u16, u64)]) {
        for key in self.schedules.local.keys() {
            let shard = shard_of(key, self.shard_count);
            if let Some((_, epoch)) = shards.iter().find(|(opened, _)| *opened == shard) {
                self.unstored.lock().insert(Arc::clone(key), *epoch);
            }
        }
        for &(shard, _) in shards.iter().filter(|_| self.tasks.is_some()) {
            self.allowances.lock().open(shard, self.clock.instant());
        }
        let mut agenda = self.agenda.lock();
        agenda.delay_first_isolation(self.clock.now());
        for &(shard, _) in shards {
            agenda.set_hosted(shard, true);
        }
        self.changed.notify_one();
    }

    pub(crate) fn end(&self, shard: u16) {
        self.unstored.lock().retain(|key, _| shard_of(key, self.shard_count) != shard);
        self.agenda.lock().set_hosted(shard, false);
        self.release_marks(shard);
    }

    /// Withdraws the crash marks in a shard that this host gives up.
    pub(crate) fn release_marks(&self, shard: u16) {
        self.marks.release(|key| shard_of(key, self.shard_count) == shard);
    }

    /// Records that a committed row in `slot` is due at the given time.
    pub(crate) fn hint(&self, slot: u16, due: u64) {
        if let Some(tasks) = &self.tasks {
            tasks.hint(slot);
        }
        if self.agenda.lock().hint(slot, due) {
            self.changed.notify_one();
        }
    }

    /// Records that the cancellation of a task is committed, and wakes the task if it is waiting.
    pub(crate) fn hint_cancelled(self: &Arc<Self>, key: &str, runtime: &EntityRuntime) {
        if self.tasks.is_some() && is_shared_key(key) {
            return self.wake_for_cancellations(&key.into());
        }
        let wakeup =
            self.tasks.as_ref().and_then(|_| self.agenda.lock().wake_cancelled(&key.into()));
        match wakeup {
            Some(wakeup) => runtime.deliver(Ticket::new(self, wakeup)),
            None => self.hint(slot_of(key), IMMEDIATE),
        }
    }

    /// Lets a shared key carry out its cancellations, even if no place is free.
    pub(super) fn wake_for_cancellations(&self, key: &Arc<str>) {
        self.agenda.lock().note_cancellation(key);
        self.changed.notify_one();
    }

    /// Lets a shared key start further attempts.
    pub(super) fn resume(&self, key: &Arc<str>) {
        self.agenda.lock().resume(key);
        self.changed.notify_one();
    }

    /// Sets whether no further deliveries start. Returns whether that is a change.
    pub(crate) fn set_halted(&self, is_halted: bool) -> bool {
        self.is_halted.swap(is_halted, Ordering::Relaxed) != is_halted
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.is_halted.load(Ordering::Relaxed)
    }

    #[cfg(feature = "admin")]
    pub(crate) fn running_tasks(&self) -> usize {
        let limited = self.allowances.lock().all_running().count();
        self.tasks.as_ref().map_or(0, RunningTasks::count) + limited
    }

    /// Returns the shared key and the token of each running attempt of a limited task.
    #[cfg(feature = "testkit")]
    pub(crate) fn limited_attempts(&self) -> Vec<(Arc<str>, u128)> {
        let allowances = self.allowances.lock();
        allowances.all_running().map(|(key, attempt)| (Arc::clone(key), attempt.token)).collect()
    }

    /// Returns the shared keys that only wait for their rates, each with the end of its wait.
    #[cfg(feature = "testkit")]
    pub(crate) fn held_keys(&self) -> Vec<(Arc<str>, u64)> {
        self.agenda.lock().held_keys().map(|(key, until)| (Arc::clone(key), until)).collect()
    }

    /// Returns whether `max_in_flight` has been reached since the last call.
    pub(crate) fn take_was_saturated(&self) -> bool {
        self.was_saturated.swap(false, Ordering::Relaxed) || self.agenda.lock().free() == 0
    }

    /// Returns whether the declared schedules of the open shards are in the store.
    #[cfg(feature = "testkit")]
    pub(crate) fn has_stored_schedules(&self) -> bool {
        self.unstored.lock().is_empty()
    }

    /// Scans all ranges again, because the clock has skipped ahead.
    #[cfg(feature = "testkit")]
    pub(crate) fn refresh(&self) {
        self.agenda.lock().refresh();
        self.changed.notify_one();
    }

    /// Scans the store and wakes entities, until the node shuts down.
    pub(crate) async fn dispatch(
        self: &Arc<Self>,
        core: &Core,
        store: &EntityStore,
        runtime: &EntityRuntime,
    ) {
        let mut refresh_at = deadline_after(REFRESH_INTERVAL);
        let mut reset_at = deadline_after(RESET_INTERVAL);
        while !core.is_finishing() {
            let is_refreshing = refresh_at <= now();
            if is_refreshing {
                refresh_at = deadline_after(REFRESH_INTERVAL);
                self.allowances.lock().prune(self.clock.instant());
                let mut agenda = self.agenda.lock();
                if !self.is_quiet.load(Ordering::Relaxed) {
                    agenda.refresh();
                }
                if reset_at <= now() {
                    reset_at = deadline_after(RESET_INTERVAL);
                    agenda.forget_ids();
                }
            }
            let step = async {
                if is_refreshing && self.tasks.is_some() {
                    Box::pin(self.find_cancellations(store)).await?;
                }
                self.step(core, store, runtime).await
            };
            match step.await {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => {
                    let due = self.agenda.lock().next_wakeup();
                    let delay = due.map_or(u64::MAX, |due| due.saturating_sub(self.clock.now()));
                    let deadline = deadline_after(Duration::from_millis(delay.max(1)));
                    drop(
                        timeout_at(deadline.min(refresh_at).into(), self.changed.notified()).await,
                    );
                }
                Err(error) => {
                    let message = "the due messages cannot be looked up";
                    upkeep::report_failure(core, store.store(), message, &error);
                    self.agenda.lock().reset();
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Looks for messages whose hints were lost, with a query that all quiet kinds share. Never
    /// returns.
    ///
    /// Scanning the hosted ranges is cheaper if more buckets have rows than there are such ranges.
    /// A busy kind scans too, because only a scan skips the index entries of deleted rows.
    pub(crate) async fn poll_buckets(&self, core: &Core, store: &EntityStore) {
        let mut tickets = 0;
        loop {
            sleep_until(core.tasks.next_tick(REFRESH_INTERVAL)).await;
            let hosted = self.agenda.lock().hosted_ranges();
            let limit = hosted.max(MIN_BUCKET_LIMIT);
            let issued = self.counters.tickets_issued.load(Ordering::Relaxed);
            let is_busy = issued - std::mem::replace(&mut tickets, issued) > limit as u64;
            let buckets = if hosted == 0 || is_busy {
                None
            } else {
                // The store reports its own problems.
                let buckets = store.due_buckets(limit + 1, &self.clock).await;
                buckets.ok().filter(|buckets| buckets.len() <= limit)
            };
            let was_quiet = self.is_quiet.swap(buckets.is_some(), Ordering::Relaxed);
            match buckets {
                Some(buckets) => self.agenda.lock().refresh_from(&buckets, self.clock.now()),
                None if was_quiet => self.agenda.lock().refresh(),
                None => continue,
            }
            self.changed.notify_one();
        }
    }

    /// Looks for the cancellations of limited tasks whose hints were lost.
    async fn find_cancellations(&self, store: &EntityStore) -> Result<(), PersistError> {
        let running: Vec<_> =
            self.allowances.lock().all_running().map(|(key, _)| Arc::clone(key)).collect();
        let scans = self.agenda.lock().cancellation_scans(&running);
        for scan in scans {
            let found = store.due_keys(scan, &self.clock).await?;
            for row in found.keys.iter().filter(|row| row.due == URGENT && is_shared_key(&row.key))
            {
                self.wake_for_cancellations(&row.key);
            }
        }
        Ok(())
    }

    /// Wakes the queued entities, or those that a scan finds. Returns `false` if nothing is due.
    async fn step(
        self: &Arc<Self>,
        core: &Core,
        store: &EntityStore,
        runtime: &EntityRuntime,
    ) -> Result<bool, PersistError> {
        store.synchronize(&self.clock).await?;
        // A changed schedule must replace its old row before that row can be delivered.
        if !self.unstored.lock().is_empty() {
            Box::pin(self.store_schedules(core, store)).await?;
        }
        let plan = {
            let mut agenda = self.agenda.lock();
            // Another shard may have opened during the write, with schedules to store first.
            if !self.unstored.lock().is_empty() {
                return Ok(true);
            }
            agenda.plan(self.clock.now())
        };
        let woken = match plan {
            None => return Ok(false),
            Some(Plan::Wake(woken)) => woken,
            Some(Plan::Scan(scan)) => {
                let mut found = store.due_keys(scan.clone(), &self.clock).await?;
                if self.clock.skew().is_some() {
                    found.keys.retain(|row| row.due == IMMEDIATE);
                }
                self.agenda.lock().complete(&scan, found, self.clock.now())
            }
        };
        self.was_saturated.fetch_or(self.agenda.lock().free() == 0, Ordering::Relaxed);
        for wakeup in woken {
            runtime.deliver(Ticket::new(self, wakeup));
        }
        Ok(true)
    }

    async fn store_schedules(&self, core: &Core, store: &EntityStore) -> Result<(), PersistError> {
        let unstored = self.unstored.lock().clone();
        for (key, epoch) in unstored {
            let Some(declared) = self.schedules.local.get(&key) else { continue };
            let row = declared.row(SCHEDULE_NAME, self.clock.now());
            let kind = Arc::clone(&self.kind);
            let entity = EntityId::new(Arc::clone(&kind), Arc::clone(&key), epoch);
            let change = PendingChange::Put(row);
            let ops = [WriteOp::Pending { kind, key: Arc::clone(&key), change }];
            let commit = Commit { base: None, state: None, entries: None, ops: &ops };
            match store.commit(core, (shard_of(&key, self.shard_count), &entity), &commit).await {
                // After a takeover, the new owner stores the schedule.
                Ok(()) | Err(PersistError::Fenced(_)) => {}
                Err(error) => return Err(error),
            }
            let mut unstored = self.unstored.lock();
            if unstored.get(&key) == Some(&epoch) {
                unstored.remove(&key);
            }
        }
        Ok(())
    }
}

impl Ticket {
    fn new(dispatcher: &Arc<Dispatcher>, wakeup: Wakeup) -> Self {
        dispatcher.counters.tickets_issued.fetch_add(1, Ordering::SeqCst);
        Self { dispatcher: Arc::clone(dispatcher), wakeup, is_finished: false }
    }

    pub(crate) fn key(&self) -> &Arc<str> {
        &self.wakeup.key
    }

    /// Returns the ID up to which the entity has no posts.
    pub(crate) fn posts_after(&self) -> u64 {
        self.wakeup.posts_after
    }

    /// Reports that the entity has to end another turn first.
    pub(crate) fn wait(&self) {
        self.dispatcher.agenda.lock().wait(self.key());
        self.dispatcher.changed.notify_one();
    }

    /// Begins the delivery. Returns `None` if too many deliveries are running.
    pub(crate) fn start(mut self) -> Option<Self> {
        self.is_finished = !self.dispatcher.agenda.lock().start(&self.wakeup.key);
        (!self.is_finished).then_some(self)
    }

    /// Takes a place for an attempt of a limited task, if one is available.
    pub(super) fn lend_place(&self) -> Option<Place> {
        let (dispatcher, key) = (Arc::clone(&self.dispatcher), Arc::clone(self.key()));
        dispatcher.agenda.lock().lend_place(&key).then_some(())?;
        dispatcher.counters.tickets_issued.fetch_add(1, Ordering::SeqCst);
        Some(Place { dispatcher, key })
    }

    /// Returns whether the entity may run messages that are suspected of crashing their hosts.
    pub(crate) fn isolate(&self) -> bool {
        self.dispatcher.agenda.lock().isolate(self.key(), self.dispatcher.clock.now())
    }

    /// Reports that the entity has committed its messages, including its posts up to `last_post`.
    pub(crate) fn finish(mut self, last_post: u64, rest: Rest) {
        self.is_finished = true;
        self.dispatcher.agenda.lock().finish(self.key(), last_post, rest);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let dispatcher = &self.dispatcher;
        if !self.is_finished {
            dispatcher.agenda.lock().fail(self.key(), dispatcher.clock.now());
        }
        dispatcher.counters.tickets_returned.fetch_add(1, Ordering::SeqCst);
        dispatcher.changed.notify_one();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.dispatcher.agenda.lock().return_place(&self.key);
        self.dispatcher.counters.tickets_returned.fetch_add(1, Ordering::SeqCst);
        self.dispatcher.changed.notify_one();
    }
}

impl Default for DeliveryOptions {
    fn default() -> Self {
        Self {
            max_attempts: DEFAULT_MAX_ATTEMPTS,
            backoff: BACKOFF,
            keep_replies: Duration::from_secs(24 * 3_600),
            max_in_flight: 256,
            schedules: HashMap::default(),
        }
    }
}

/// The interval at which all ranges are refreshed. It bounds the delay of a message whose hint was
/// lost or that another process has written, and the time until a step of the clock is noticed.
/// Because of the clock, a kind in a file is refreshed too.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which a scan starts at the first ID. It bounds the delay of posts after a
/// restore or a failover of the database that this host has not noticed.
const RESET_INTERVAL: Duration = Duration::from_secs(60);
/// The number of buckets with rows, or of deliveries per refresh, up to which any kind is quiet.
const MIN_BUCKET_LIMIT: usize = 64;
/// The delay after a failure of the store.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
