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

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout_at};

use super::agenda::Agenda;
use super::effects::Declared;
use super::persistence::{Commit, EntityStore, PersistError};
use super::runtime::RuntimeControl;
use super::store_clock::StoreClock;
use super::{Entity, shard_of};
use crate::deterministic::HashMap;
use crate::node::clock::{deadline_after, now};
use crate::node::core::Core;
use crate::service::journal::DEFAULT_MAX_ATTEMPTS;
use crate::store::WriteOp;
use crate::store::pending::{IMMEDIATE, PendingChange, SCHEDULE_NAME};

/// The delivery of stored messages to the entities of one kind on this node.
pub(super) struct Dispatcher {
    kind: Arc<str>,
    shard_count: u16,
    pub(super) options: DeliveryOptions,
    pub(super) clock: StoreClock,
    pub(super) counters: DeliveryCounters,
    agenda: Mutex<Agenda>,
    /// Wakes the dispatcher's task when the agenda changes.
    changed: Notify,
    /// The declared schedules that still have to be stored, by key, each with its shard's epoch.
    unstored: Mutex<HashMap<Arc<str>, u64>>,
    /// Held by the entity that handles a message which is suspected of crashing its hosts.
    pub(super) isolation: Arc<tokio::sync::Mutex<()>>,
}

/// The options of [`EntitiesBuilder`](super::EntitiesBuilder) that concern stored messages.
pub(super) struct DeliveryOptions {
    pub(super) max_attempts: u32,
    pub(super) max_in_flight: usize,
    /// The declared schedules, by key.
    pub(super) schedules: HashMap<Arc<str>, Declared>,
}

/// The outcomes of stored messages on this node since the kind was started.
#[derive(Debug, Default)]
pub(super) struct DeliveryCounters {
    pub(super) delivered: AtomicU64,
    /// The total delay between the due time and the start of the turn, over all delivered messages.
    pub(super) lateness_ms: AtomicU64,
    pub(super) retried: AtomicU64,
    /// The number of parked messages, plus the occurrences skipped after their last attempt.
    pub(super) exhausted: AtomicU64,
}

/// The permission for an entity to handle its due messages. If the ticket is dropped without
/// [`finish`](Self::finish), the entity is woken again after a delay.
pub(super) struct Ticket {
    dispatcher: Arc<Dispatcher>,
    key: Arc<str>,
    is_finished: bool,
}

impl Dispatcher {
    pub(super) fn new(
        core: &Core,
        kind: Arc<str>,
        shard_count: u16,
        options: DeliveryOptions,
    ) -> Self {
        Self {
            kind,
            shard_count,
            agenda: Mutex::new(Agenda::new(shard_count, options.max_in_flight)),
            options,
            clock: StoreClock::new(core.clock.clone()),
            counters: DeliveryCounters::default(),
            changed: Notify::new(),
            unstored: Mutex::default(),
            isolation: Arc::default(),
        }
    }

    /// Starts delivering to shards that have opened, each in the given epoch.
    pub(super) fn open(&self, shards: &[(u16, u64)]) {
        for key in self.options.schedules.keys() {
            let shard = shard_of(key, self.shard_count);
            if let Some((_, epoch)) = shards.iter().find(|(opened, _)| *opened == shard) {
                self.unstored.lock().insert(Arc::clone(key), *epoch);
            }
        }
        let mut agenda = self.agenda.lock();
        shards.iter().for_each(|(shard, _)| agenda.set_hosted(*shard, true));
        self.changed.notify_one();
    }

    pub(super) fn end(&self, shard: u16) {
        self.unstored.lock().retain(|key, _| shard_of(key, self.shard_count) != shard);
        self.agenda.lock().set_hosted(shard, false);
    }

    /// Records that a committed row in `slot` is due at the given time.
    pub(super) fn hint(&self, slot: u16, due: u64) {
        if self.agenda.lock().hint(slot, due) {
            self.changed.notify_one();
        }
    }

    /// Returns whether the declared schedules of the open shards are in the store.
    #[cfg(feature = "testkit")]
    pub(super) fn has_stored_schedules(&self) -> bool {
        self.unstored.lock().is_empty()
    }

    /// Scans all ranges again, because the clock has skipped ahead.
    #[cfg(feature = "testkit")]
    pub(super) fn refresh(&self) {
        self.agenda.lock().refresh();
        self.changed.notify_one();
    }

    /// Scans the store and wakes entities, until the node shuts down.
    pub(super) async fn run(self: Arc<Self>, core: Arc<Core>, runtime: Arc<dyn RuntimeControl>) {
        let Some(store) = runtime.store() else { return };
        let mut refresh_at = deadline_after(REFRESH_INTERVAL);
        while !core.is_finishing() {
            if refresh_at <= now() {
                refresh_at = deadline_after(REFRESH_INTERVAL);
                self.agenda.lock().refresh();
            }
            match self.step(&core, store, &*runtime).await {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => {
                    let due = self.agenda.lock().next_wakeup();
                    let delay = due.map_or(u64::MAX, |due| due.saturating_sub(self.clock.now()));
                    let deadline = deadline_after(Duration::from_millis(delay.max(1)));
                    drop(
                        timeout_at(deadline.min(refresh_at).into(), self.changed.notified()).await,
                    );
                }
                // Store failures are reported through the store's health status.
                Err(error) => {
                    tracing::debug!(kind = %self.kind, ?error, "failed to look for due messages");
                    self.agenda.lock().refresh();
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Runs one scan, and wakes the entities that it finds. Returns `false` if nothing is due.
    async fn step(
        self: &Arc<Self>,
        core: &Core,
        store: &EntityStore,
        runtime: &dyn RuntimeControl,
    ) -> Result<bool, PersistError> {
        store.synchronize(core, &self.clock).await?;
        // A changed schedule must replace its old row before that row can be delivered.
        self.store_schedules(core, store).await?;
        let scan = {
            let mut agenda = self.agenda.lock();
            // Another shard may have opened during the write, with schedules to store first.
            if !self.unstored.lock().is_empty() {
                return Ok(true);
            }
            agenda.plan(self.clock.now())
        };
        let Some(scan) = scan else { return Ok(false) };
        let mut found = store.due_keys(core, &scan, &self.clock).await?;
        if self.clock.skew().is_some() {
            found.retain(|row| row.due == IMMEDIATE);
        }
        let woken = self.agenda.lock().complete(&scan, found, self.clock.now());
        for key in woken {
            runtime.deliver(Ticket { dispatcher: Arc::clone(self), key, is_finished: false });
        }
        Ok(true)
    }

    async fn store_schedules(&self, core: &Core, store: &EntityStore) -> Result<(), PersistError> {
        let unstored = self.unstored.lock().clone();
        for (key, epoch) in unstored {
            let Some(declared) = self.options.schedules.get(&key) else { continue };
            let row = declared.row(SCHEDULE_NAME, self.clock.now());
            let kind = Arc::clone(&self.kind);
            let entity = Entity::new(Arc::clone(&kind), Arc::clone(&key), epoch);
            let change = PendingChange::Put(row);
            let ops = [WriteOp::Pending { kind, key: Arc::clone(&key), change }];
            let commit = Commit { base: None, state: None, ops: &ops };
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
    pub(super) fn key(&self) -> &Arc<str> {
        &self.key
    }

    /// Reports that the entity has committed its messages, and when its next message is due.
    pub(super) fn finish(mut self, next_due: Option<u64>) {
        self.is_finished = true;
        self.dispatcher.agenda.lock().finish(&self.key, next_due);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let dispatcher = &self.dispatcher;
        if !self.is_finished {
            dispatcher.agenda.lock().fail(&self.key, dispatcher.clock.now());
        }
        dispatcher.changed.notify_one();
    }
}

impl Default for DeliveryOptions {
    fn default() -> Self {
        Self {
            max_attempts: DEFAULT_MAX_ATTEMPTS,
            max_in_flight: 256,
            schedules: HashMap::default(),
        }
    }
}

/// The interval at which all ranges are scanned. It bounds the delay of a message whose hint was
/// lost, and the time until a step of the clock is noticed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after a failure of the store.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
