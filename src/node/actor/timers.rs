//! Timers: messages that an actor sends to itself, later or repeatedly.
//!
//! A due timer stays in its actor's list until the actor is ready to handle it, and never enters
//! the mailbox. A cancelled timer therefore has no message in flight, and late ticks cannot pile
//! up.

mod queue;

use std::any::TypeId;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use self::queue::TimerQueue;
use super::Context;
use super::effect_error::{EffectError, check_name, encode_payload};
use crate::codec::{RemoteMessage, decode_stored};
use crate::node::clock::{Reading, WallClock, deadline_after, now};
use crate::node::core::Core;
use crate::node::mailbox::decode::Convert;
use crate::time::{Recurrence, Schedule, Timing};

/// The timers of one actor, ordered by due time.
#[derive(Debug, Default)]
pub(crate) struct Timers(TimerQueue);

/// A running timer.
#[derive(Debug)]
pub(crate) struct Timer {
    pub(crate) name: Box<str>,
    /// The time at which the timer fires, or at which it is compared with the wall clock.
    pub(crate) due: Instant,
    /// Boxed, so that the more common one-shot timers stay small.
    pub(crate) repeat: Option<Box<Repeat>>,
    /// Present if the timer is set to a time of the wall clock.
    pub(crate) wall: Option<Box<WallTarget>>,
    pub(crate) message: TimerMessage,
}

/// The deadline of a timer that follows the wall clock. The monotonic clock stands still while the
/// machine is suspended, and ignores a correction of the wall clock.
#[derive(Debug)]
pub(crate) struct WallTarget {
    deadline: Instant,
    /// The reading from which `deadline` was computed.
    reading: Reading,
}

/// The schedule of a recurring timer.
#[derive(Debug)]
pub(crate) struct Repeat {
    pub(crate) recurrence: Recurrence,
    /// The wall clock time at which the timer is due, in milliseconds. Only cron schedules need it.
    pub(crate) scheduled: u64,
}

/// The message of a timer. It is kept in encoded form, because messages need not be `Clone`.
#[derive(Debug, Clone)]
pub(crate) struct TimerMessage {
    pub(crate) message_type: TypeId,
    pub(crate) codec: &'static str,
    pub(crate) payload: Box<[u8]>,
}

/// A change to the timers of an actor.
#[derive(Debug)]
pub(crate) enum TimerChange {
    Start(Timer),
    Cancel(Box<str>),
}

/// Decodes the timer messages of one type for an actor that handles `T`.
pub(super) struct TimerDecoder<T> {
    pub(super) message_type: TypeId,
    decode: Box<Decode<T>>,
}

type Decode<T> = dyn Fn(&TimerMessage) -> Option<T> + Send + Sync;

impl Context {
    /// Sends `message` to this actor according to `schedule`. Starting a timer with the same name
    /// again replaces the timer.
    ///
    /// The message has no sender. A timer fires only between two messages, and occurrences that
    /// pass while the actor is busy are coalesced into one message.
    ///
    /// Timers live in memory, and end with their actor. The timers of an entity move with its state
    /// and wake a persistent entity that was passivated, but are lost in a crash; use a reminder
    /// for work that must happen. In a persistent entity, a change to a timer takes effect with the
    /// commit of the turn.
    ///
    /// The timers of a persistent entity survive [`stop`](Self::stop) and a panic, but not
    /// `forget`. The timers of an in-memory entity end when its state is dropped. The message of a
    /// due timer waits while the entity cannot be loaded. If the commit of that message's turn
    /// fails, the message becomes a dead letter.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use tellwire::node::{Actor, Context};
    /// use tellwire::time::Schedule;
    ///
    /// struct Heartbeat;
    ///
    /// impl Actor<String> for Heartbeat {
    ///     async fn on_start(&mut self, cx: &mut Context) {
    ///         let schedule = Schedule::every(Duration::from_secs(5));
    ///         cx.start_timer("beat", schedule, &"alive".to_owned()).expect("the timer is valid");
    ///     }
    ///
    ///     async fn receive(&mut self, message: String, _: &mut Context) {
    ///         println!("{message}");
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the name is not 1 to 128 bytes long, if this actor does not
    /// accept the message, if the message cannot be encoded or exceeds 1 MiB, or if the actor
    /// already has 1,024 timers.
    pub fn start_timer<M: RemoteMessage>(
        &mut self,
        name: &str,
        schedule: Schedule,
        message: &M,
    ) -> Result<(), EffectError> {
        check_name(name)?;
        self.check_accepts::<M>()?;
        #[cfg(feature = "entities")]
        if self.is_forgetting() {
            return Err(self.fail_after_forget());
        }
        self.add_timer(name, &schedule, TimerMessage::new(&self.core, message)?)
    }

    pub(super) fn add_timer(
        &mut self,
        name: &str,
        schedule: &Schedule,
        message: TimerMessage,
    ) -> Result<(), EffectError> {
        if self.other_timer_count(name) >= MAX_TIMERS {
            return Err(EffectError::TooMany { limit: MAX_TIMERS });
        }
        let timer = Timer::new(name, schedule, message, &self.core.clock);
        self.change_timers(TimerChange::Start(timer));
        Ok(())
    }

    /// Cancels a timer. Its message is not handled afterwards, even if the timer is already due.
    /// Has no effect if there is no such timer.
    pub fn cancel_timer(&mut self, name: &str) {
        self.change_timers(TimerChange::Cancel(name.into()));
    }

    /// Fails unless this actor accepts messages of type `M`.
    pub(crate) fn check_accepts<M: RemoteMessage>(&self) -> Result<(), EffectError> {
        let message_type = TypeId::of::<M>();
        let is_accepted =
            self.control.as_ref().is_some_and(|control| control.accepted.contains(&message_type));
        #[cfg(feature = "entities")]
        let is_accepted =
            is_accepted || self.staged.host().is_some_and(|host| host.accepts(message_type));
        is_accepted.then_some(()).ok_or(EffectError::NotAccepted { manifest: M::MANIFEST })
    }

    /// Returns the number of timers with a name other than `name`.
    fn other_timer_count(&self, name: &str) -> usize {
        #[cfg(feature = "entities")]
        if let Some((host, entity)) = self.staged.host().zip(self.entity.as_ref()) {
            let staged = &self.staged.timers;
            let is_start = |change: &&TimerChange| matches!(change, TimerChange::Start(timer) if *timer.name != *name);
            let started = staged.iter().filter(is_start).count();
            let others = staged.iter().map(TimerChange::name).filter(|other| *other != name);
            return started + host.count_timers(&entity.key, &mut others.chain([name]));
        }
        self.own.as_ref().map_or(0, |own| own.timers.count_except([name]))
    }

    fn change_timers(&mut self, change: TimerChange) {
        #[cfg(feature = "entities")]
        if self.entity.is_some() {
            self.staged.timers.retain(|earlier| earlier.name() != change.name());
            return self.staged.timers.push(change);
        }
        self.own.get_or_insert_default().change_timers(change);
    }
}

impl Timers {
    #[cfg(feature = "entities")]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    #[cfg(feature = "entities")]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Timer> {
        self.0.iter()
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// Counts the timers that have none of the `names`, which must be distinct.
    pub(crate) fn count_except<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> usize {
        self.0.len() - names.into_iter().filter(|name| self.contains(name)).count()
    }

    pub(crate) fn apply(&mut self, change: TimerChange) {
        match change {
            TimerChange::Start(timer) => self.0.insert(timer),
            TimerChange::Cancel(name) => self.0.remove(&name),
        }
    }

    /// Returns the time at which the next timer is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.0.first().map(|timer| timer.due)
    }

    pub(crate) fn is_due(&self) -> bool {
        self.next_due().is_some_and(|due| due <= now())
    }

    /// Compares the due timers with the wall clock, and returns whether a timer has to fire.
    pub(crate) fn recheck(&mut self, clock: &WallClock) -> bool {
        while self.is_due() {
            if self.0.first_mut().is_some_and(|timer| timer.recheck(clock)) {
                return true;
            }
            self.0.reorder_first();
        }
        false
    }

    /// Takes the message of the timer that has been due longest. A one-shot timer is removed, and a
    /// recurring timer moves to its next occurrence.
    pub(crate) fn pop_due(&mut self, clock: &WallClock) -> Option<TimerMessage> {
        self.recheck(clock).then_some(())?;
        let lateness = now().checked_duration_since(self.next_due()?)?;
        let mut message = None;
        self.0.replace_first(|mut timer| {
            let Some(repeat) = &mut timer.repeat else {
                message = Some(timer.message);
                return None;
            };
            timer.due = repeat.advance(timer.due, lateness, clock);
            message = Some(timer.message.clone());
            Some(if timer.wall.is_some() { timer.following(clock) } else { timer })
        });
        message
    }
}

impl Timer {
    fn new(name: &str, schedule: &Schedule, message: TimerMessage, clock: &WallClock) -> Self {
        let wall_time = clock.ms();
        let scheduled = schedule.first(wall_time);
        let delay = match schedule.0 {
            Timing::After(delay) => delay,
            _ => scheduled.saturating_sub(wall_time),
        };
        let repeat = schedule.recurrence().cloned();
        let follows_wall_clock =
            matches!(schedule.0, Timing::At(_)) || repeat.as_ref().is_some_and(Recurrence::is_cron);
        let timer = Self {
            name: name.into(),
            due: deadline_after(Duration::from_millis(delay)),
            repeat: repeat.map(|recurrence| Box::new(Repeat { recurrence, scheduled })),
            wall: None,
            message,
        };
        if follows_wall_clock { timer.following(clock) } else { timer }
    }

    /// Ties the current due time to the wall clock.
    pub(crate) fn following(mut self, clock: &WallClock) -> Self {
        self.wall = Some(Box::new(WallTarget { deadline: self.due, reading: clock.reading() }));
        self.due = self.due.min(deadline_after(RECHECK_INTERVAL));
        self
    }

    /// Returns the time at which the timer is expected to fire.
    pub(crate) fn deadline(&self) -> Instant {
        self.wall.as_ref().map_or(self.due, |wall| wall.deadline)
    }

    /// Follows a step of the wall clock. Returns whether the timer has to fire, and otherwise moves
    /// its due time into the future.
    fn recheck(&mut self, clock: &WallClock) -> bool {
        if let Some(wall) = &mut self.wall {
            let reading = clock.reading();
            if let Some(deadline) = reading.translate(&wall.reading, wall.deadline) {
                let repeat = self.repeat.as_mut().and_then(|repeat| repeat.pull_back(clock));
                **wall = WallTarget { deadline: repeat.unwrap_or(deadline), reading };
            }
        }
        let must_fire = self.deadline() <= now();
        if !must_fire {
            self.due = self.deadline().min(deadline_after(RECHECK_INTERVAL));
        }
        must_fire
    }
}

impl Repeat {
    /// Returns to the next occurrence if the wall clock was ahead, and returns the new deadline.
    fn pull_back(&mut self, clock: &WallClock) -> Option<Instant> {
        let wall_time = clock.ms();
        self.scheduled = self.recurrence.pull_back(self.scheduled, wall_time)?;
        Some(deadline_after(Duration::from_millis(self.scheduled.saturating_sub(wall_time))))
    }

    /// Returns the first occurrence in the future, for a timer that was `due` a time `lateness`
    /// ago.
    fn advance(&mut self, due: Instant, lateness: Duration, clock: &WallClock) -> Instant {
        if matches!(self.recurrence, Recurrence::Every(_)) {
            let lateness = u64::try_from(lateness.as_millis()).unwrap_or(u64::MAX);
            let distance = Duration::from_millis(self.recurrence.advance(0, lateness).next);
            return due.checked_add(distance).unwrap_or_else(|| deadline_after(distance));
        }
        let wall_time = clock.ms();
        let after = self.scheduled.max(wall_time);
        self.scheduled = self.recurrence.advance(after, after).next;
        deadline_after(Duration::from_millis(self.scheduled.saturating_sub(wall_time).max(1)))
    }
}

impl TimerMessage {
    pub(crate) fn new<M: RemoteMessage>(core: &Core, message: &M) -> Result<Self, EffectError> {
        let (codec, payload) = encode_payload(core, message)?;
        Ok(Self { message_type: TypeId::of::<M>(), codec, payload: payload.into() })
    }
}

impl TimerChange {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Start(timer) => &timer.name,
            Self::Cancel(name) => name,
        }
    }
}

impl<T> TimerDecoder<T> {
    pub(super) fn new<M: RemoteMessage>(convert: impl Convert<M, T>) -> Self {
        let decode =
            move |tick: &TimerMessage| decode_stored(tick.codec, &tick.payload).map(&convert);
        Self { message_type: TypeId::of::<M>(), decode: Box::new(decode) }
    }

    /// Returns `None` if the application's decoder or conversion fails or panics.
    pub(super) fn decode(&self, tick: &TimerMessage) -> Option<T> {
        catch_unwind(AssertUnwindSafe(|| (self.decode)(tick))).ok().flatten()
    }
}

/// The maximum number of timers per actor.
pub(crate) const MAX_TIMERS: usize = 1_024;
/// The interval at which a timer that follows the wall clock is compared with that clock.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
