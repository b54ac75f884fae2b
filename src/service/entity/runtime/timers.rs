//! Entity timers: kept in the shard, so that they outlive passivation and move with the state.
//!
//! ```text
//! alarm (one task per kind) ─▶ shard's index of due times ─▶ entity's task takes the tick
//! ```
//!
//! The alarm only makes sure that an entity with a due timer has a task. That task takes the tick
//! from the entity's own list, so a cancelled timer is never handled.
//!
//! In a handoff, timers travel as remaining durations.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout_at};

use super::EntityRuntime;
use super::dispatch::activation::ActivationError;
use super::dispatch::message::AnyMessage;
use super::dispatch::task::Task;
use super::turns::access::Access;
use super::turns::turn::{Input, TurnEnd};
use crate::codec::{Bincode, Bytes, RemoteMessage};
use crate::deterministic::HashMap;
use crate::event::{DeadLetter, OneLine, Reason};
use crate::node::actor::effect_error::check_name;
use crate::node::actor::timers::{MAX_TIMERS, Repeat, Timer, TimerChange, Timers};
use crate::node::clock::{WallClock, deadline_after, now};
use crate::node::core::Core;
use crate::node::{Context, Envelope};
use crate::time::Recurrence;

/// The timers of the entities in one shard.
#[derive(Default)]
pub(crate) struct ShardTimers {
    by_key: HashMap<Arc<str>, Timers>,
    /// The next due time of each entity, except for entities that the alarm has woken.
    by_due: BTreeSet<(Instant, Arc<str>)>,
}

/// The next due time of each shard that has timers.
#[derive(Default)]
pub(super) struct Alarm {
    /// `None` while the alarm has no task.
    due: Mutex<Option<HashMap<u16, Instant>>>,
    changed: Notify,
}

/// The timers of an entity in a shard transfer. Sent only to peers that list this manifest.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MovedTimers(Vec<MovedTimer>);

#[derive(Debug, Serialize, Deserialize)]
struct MovedTimer {
    name: String,
    remaining: Duration,
    /// The text form of a recurring schedule, and the wall clock time of its next occurrence.
    repeat: Option<(String, u64)>,
    /// The [format](crate::format) of the message.
    format: String,
    payload: Bytes,
}

impl RemoteMessage for MovedTimers {
    const MANIFEST: &'static str = "tellwire.v1.Timers";
    type Codec = Bincode;
}

/// The wire name of [`MovedTimers`].
pub(super) const TIMERS: &str = "bincode:tellwire.v1.Timers";

impl ShardTimers {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn get(&self, key: &str) -> Option<&Timers> {
        if self.is_empty() { None } else { self.by_key.get(key) }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Timers)> {
        self.by_key.iter()
    }

    pub(super) fn is_due(&self, key: &str) -> bool {
        self.get(key).is_some_and(Timers::is_due)
    }

    /// Changes the timers of an entity, and returns the time for which the alarm must be set.
    pub(super) fn change(
        &mut self,
        key: &Arc<str>,
        change: impl FnOnce(&mut Timers),
    ) -> Option<Instant> {
        let timers = self.by_key.entry(Arc::clone(key)).or_default();
        if let Some(due) = timers.next_due() {
            self.by_due.remove(&(due, Arc::clone(key)));
        }
        change(timers);
        if timers.is_empty() {
            self.by_key.remove(key);
        }
        self.reindex(key)
    }

    pub(super) fn remove(&mut self, key: &Arc<str>) {
        if self.get(key).is_some() {
            self.change(key, |timers| *timers = Timers::default());
        }
    }

    /// Lets the alarm wake an entity again, and returns the time for which it must be set.
    pub(super) fn reindex(&mut self, key: &Arc<str>) -> Option<Instant> {
        let due = self.get(key)?.next_due()?;
        self.by_due.insert((due, Arc::clone(key)));
        Some(due)
    }

    fn next_due(&self) -> Option<Instant> {
        self.by_due.first().map(|(due, _)| *due)
    }

    /// Takes the next entity whose alarm has rung, and returns whether one of its timers is due.
    fn pop_due_key(&mut self, now: Instant, clock: &WallClock) -> Option<(Arc<str>, bool)> {
        self.next_due().filter(|due| *due <= now)?;
        let (_, key) = self.by_due.pop_first()?;
        let is_due = self.by_key.get_mut(&key).is_some_and(|timers| timers.recheck(clock));
        if !is_due {
            self.reindex(&key);
        }
        Some((key, is_due))
    }
}

impl EntityRuntime {
    /// Makes the alarm visit a shard at the time `due`, if any.
    pub(super) fn set_alarm(&self, shard: u16, due: Option<Instant>) {
        let Some(due) = due else { return };
        let mut guard = self.alarm.due.lock();
        if guard.is_none() {
            let Some(core) = self.core.upgrade() else { return };
            core.tasks.spawn(Self::run_alarm(Weak::clone(&self.this), Arc::clone(&self.alarm)));
        }
        let shards = guard.get_or_insert_default();
        if shards.get(&shard).is_none_or(|known| due < *known) {
            shards.insert(shard, due);
            self.alarm.changed.notify_one();
        }
    }

    async fn run_alarm(runtime: Weak<Self>, alarm: Arc<Alarm>) {
        while let Some(next) = alarm.next_or_end() {
            if timeout_at(next.into(), alarm.changed.notified()).await.is_ok() && now() < next {
                continue;
            }
            for shard in alarm.take_due() {
                let Some(runtime) = runtime.upgrade() else { return };
                runtime.wake_due_entities(shard);
                // The woken entities run first, which limits the number of tasks.
                tokio::task::consume_budget().await;
            }
        }
    }

    fn wake_due_entities(&self, shard: u16) {
        let Some(core) = self.core.upgrade().filter(|core| !core.is_finishing()) else { return };
        let now = now();
        let mut guard = self.lock_shard(shard);
        let Some(local) = guard.as_mut() else { return };
        if !local.gate.admits_wakeups() {
            return self.set_alarm(shard, local.timers.next_due().map(|_| now + HANDOFF_RECHECK));
        }
        let mut tasks = Vec::new();
        for _ in 0..MAX_WAKEUPS {
            let Some((key, is_due)) = local.timers.pop_due_key(now, &core.clock) else { break };
            tasks.extend(is_due.then(|| self.wake(local, shard, &key)).flatten());
        }
        self.set_alarm(shard, local.timers.next_due());
        drop(guard);
        for task in tasks {
            task.spawn();
        }
        self.passivate_surplus();
    }

    /// Prepares the timers of an entity for a shard transfer.
    pub(super) fn pack_timers(&self, timers: &Timers) -> MovedTimers {
        let now = now();
        let pack = |timer: &Timer| {
            let repeat = timer.repeat.as_ref();
            Some(MovedTimer {
                name: timer.name.to_string(),
                remaining: timer.deadline().saturating_duration_since(now),
                repeat: repeat.map(|repeat| (repeat.recurrence.to_string(), repeat.scheduled)),
                format: self.decoders.read().format(&timer.message)?,
                payload: Bytes(timer.message.payload.to_vec()),
            })
        };
        MovedTimers(timers.iter().filter_map(pack).collect())
    }

    /// Decodes transferred timers. A timer that this node cannot run becomes a dead letter.
    pub(super) fn unpack_timers(&self, core: &Core, key: &str, moved: MovedTimers) -> Vec<Timer> {
        let unpack = |(index, moved): (usize, MovedTimer)| {
            let timer = self.unpack_timer(core, &moved).filter(|_| index < MAX_TIMERS);
            if timer.is_none() {
                let detail = "the entity has moved to a node that cannot run it";
                self.report_lost_timer(core, key, Reason::Undecodable, detail);
            }
            timer
        };
        moved.0.into_iter().enumerate().filter_map(unpack).collect()
    }

    fn unpack_timer(&self, core: &Core, moved: &MovedTimer) -> Option<Timer> {
        check_name(&moved.name).ok()?;
        let repeat = match &moved.repeat {
            Some((text, scheduled)) => Some(Box::new(Repeat {
                recurrence: Recurrence::parse(text).ok()?,
                scheduled: *scheduled,
            })),
            None => None,
        };
        let message = self.decoders.read().transcode(core, &moved.format, &moved.payload.0)?;
        let follows_wall_clock = repeat.as_ref().is_some_and(|repeat| repeat.recurrence.is_cron());
        let due = deadline_after(moved.remaining);
        let timer = Timer { name: moved.name.as_str().into(), due, repeat, wall: None, message };
        Some(if follows_wall_clock { timer.following(&core.clock) } else { timer })
    }

    pub(super) fn report_lost_timer(&self, core: &Core, key: &str, reason: Reason, detail: &str) {
        core.observers.dead_letter(reason, 1, || {
            let mut letter = DeadLetter::new(reason);
            letter.target = Some(self.path.clone());
            letter.detail = Some(format!("a timer of `{}` was lost: {detail}", OneLine(key)));
            letter
        });
    }
}

impl Alarm {
    /// Returns the earliest due time. If there is none, the caller's task must end.
    fn next_or_end(&self) -> Option<Instant> {
        let mut shards = self.due.lock();
        let next = shards.as_ref().and_then(|shards| shards.values().min().copied());
        shards.take_if(|_| next.is_none());
        next
    }

    fn take_due(&self) -> Vec<u16> {
        let now = now();
        let mut taken = Vec::new();
        if let Some(shards) = &mut *self.due.lock() {
            taken.extend(shards.iter().filter(|(_, due)| **due <= now).map(|(shard, _)| *shard));
            shards.retain(|_, due| *due > now);
        }
        // Tests in virtual time rely on a reproducible order.
        taken.sort_unstable();
        taken
    }
}

impl Access {
    pub(super) fn change_timers(&self, changes: Vec<TimerChange>) {
        if !changes.is_empty() {
            self.with_timers(|timers| {
                for change in changes {
                    timers.apply(change);
                }
            });
        }
    }

    fn with_timers(&self, change: impl FnOnce(&mut Timers)) {
        let due = self.with_shard(|local| local.timers.change(&self.entity.key, change));
        self.runtime.set_alarm(self.shard, due.flatten());
    }
}

impl Task {
    /// Handles the message of the entity's earliest due timer.
    ///
    /// The timer stays due while the store prevents the activation. Once the handler has run, the
    /// tick is never repeated, because a commit that has failed may have been stored anyway.
    pub(super) async fn tick(&mut self, cx: &mut Context) {
        let mut is_due = false;
        self.access.with_timers(|timers| is_due = timers.recheck(&self.access.core.clock));
        if !is_due {
            return;
        }
        let activated = if self.is_ready() { Ok(()) } else { self.activate(cx).await };
        // The start hook may have cancelled the timer.
        let is_committed = self.try_flush().await.is_ok();
        if !is_committed
            || matches!(activated, Err(ActivationError::Store(_) | ActivationError::Interrupted))
        {
            self.cancel.run_until_cancelled(sleep(STORE_RETRY_DELAY)).await;
            return;
        }
        let Access { runtime, core, .. } = &self.access;
        let mut tick = None;
        self.access.with_timers(|timers| tick = timers.pop_due(&core.clock));
        let Some(tick) = tick else { return };
        let (reason, error) = match activated.map(|()| runtime.decode_tick(core, &tick)) {
            Ok(Ok(message)) => {
                let Err(error) = self.handle_tick(cx, message).await else { return };
                (Reason::ActorStopped, error)
            }
            Ok(Err(error)) => (Reason::Undecodable, error),
            Err(error) => (Reason::ActorStopped, error.to_string()),
        };
        let Access { runtime, core, entity, .. } = &self.access;
        runtime.report_lost_timer(core, &entity.key, reason, &error);
    }

    async fn handle_tick(&mut self, cx: &mut Context, message: AnyMessage) -> Result<(), String> {
        match self.turn(cx, Input::new(message, Envelope::default())).await {
            TurnEnd::Succeeded => self.try_flush().await.map_err(|error| error.to_string()),
            TurnEnd::Failed(_) => Ok(()),
            TurnEnd::NotCommitted(error) => Err(error.to_string()),
            TurnEnd::Interrupted => Err("the entity stopped while handling it".to_owned()),
        }
    }
}

/// The delay before a timer is tried again after a failure of the store.
const STORE_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of entities that are woken under one lock of their shard.
const MAX_WAKEUPS: usize = 256;
/// The interval at which the alarm checks whether a shard's handoff has been cancelled.
const HANDOFF_RECHECK: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_timers_wire_format_is_stable() {
        let timer = MovedTimer {
            name: "t".to_owned(),
            remaining: Duration::new(2, 3),
            repeat: Some(("every 5".to_owned(), 9)),
            format: "bincode:u8".to_owned(),
            payload: Bytes(vec![7]),
        };
        let mut bytes = Vec::new();
        crate::codec::encode(&MovedTimers(vec![timer]), &mut bytes).unwrap();
        assert_eq!(bytes, b"\x01\x01t\x02\x03\x01\x07every 5\x09\x0abincode:u8\x01\x07");
    }
}
