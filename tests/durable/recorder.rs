//! An entity that stages the effects that a test asks for, and records each stored message.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::Store;
use tellwire::entity::{Entities, PersistentEntity};
use tellwire::node::{Context, EffectError};
use tellwire::time::Schedule;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::fixtures::{WAIT, eventually};

pub(crate) const SECOND: u64 = 1_000;
pub(crate) const HOUR: u64 = 3_600 * SECOND;
pub(crate) const YEAR: u64 = 365 * 24 * HOUR;
/// The key for which [`Options::schedule`] is declared.
pub(crate) const JOB: &str = "job";

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Stage(Vec<Effect>),
    Signal(Signal),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Effect {
    Remind {
        name: String,
        when: When,
        signal: Signal,
    },
    Cancel(String),
    Post {
        key: String,
        signal: Signal,
    },
    PostAt {
        key: String,
        time: u64,
        signal: Signal,
    },
    /// Posts a type that the kind does not accept.
    PostUnaccepted {
        key: String,
    },
    /// Adds `Signal::Note` to the attempts, to show the order of this turn and stored messages.
    Trace(u64),
    Forget,
}

/// A schedule, in milliseconds.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum When {
    After(u64),
    At(u64),
    Every(u64),
}

/// A stored message, named after what its handler does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Signal {
    Note(u64),
    Cancel(String),
    /// Replaces the named reminder by `Note(0)`, which is due immediately.
    Replace(String),
    Forget,
    /// Posts `Note(0)` to the entity itself, and then fails in all attempts before the given one.
    FailBefore(u32),
    Panic,
    Slow,
    /// Waits until [`Observer::gate`] is closed.
    Wait,
    /// Waits until [`Observer::stuck`] is closed.
    Stick,
    /// Calls [`Observer::crash`], and never returns.
    Crash,
}

/// One run of the handler for a stored message. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) key: String,
    pub(crate) signal: Signal,
    pub(crate) name: Option<String>,
    pub(crate) scheduled: u64,
    pub(crate) missed: u64,
    pub(crate) attempt: u32,
    pub(crate) token: String,
    pub(crate) now: u64,
}

#[derive(Default, Clone, Serialize, Deserialize)]
pub(crate) struct History(Vec<Delivery>);

tellwire::remote_messages! {
    table RECORDER, codec = tellwire::codec::Bincode;
    "recorder.v1.Request" => Request,
    "recorder.v1.History" => History,
}

/// The part of the handlers' work that is not rolled back. It outlives the nodes of a test.
pub(crate) struct Observer {
    attempts: Mutex<Vec<Delivery>>,
    pub(crate) gate: Semaphore,
    pub(crate) stuck: Semaphore,
    /// The number of handlers that are waiting for a semaphore.
    pub(crate) waiting: AtomicUsize,
    pub(crate) max_waiting: AtomicUsize,
    crash: Box<dyn Fn() + Send + Sync>,
}

/// The options of the kind.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    pub(crate) shards: u16,
    pub(crate) max_in_flight: usize,
    /// The period and the note of a declared schedule.
    pub(crate) schedule: Option<(u64, u64)>,
}

pub(crate) const MAX_ATTEMPTS: u32 = 3;

pub(crate) struct Recorder(Arc<Observer>);

impl PersistentEntity for Recorder {
    const KIND: &'static str = "recorder";
    type State = History;
    type Message = Request;
    type Reply = History;
    type Error = String;

    async fn handle(
        &mut self,
        history: &mut History,
        request: Request,
        cx: &mut Context,
    ) -> Result<History, String> {
        match request {
            Request::Stage(effects) => {
                for effect in effects {
                    self.stage(history, effect, cx).map_err(|error| error.to_string())?;
                }
                Ok(history.clone())
            }
            Request::Signal(signal) => {
                let delivery = self.0.record(signal, cx);
                history.0.push(delivery.clone());
                self.react(history, delivery, cx).await?;
                Ok(History::default())
            }
        }
    }
}

impl Recorder {
    fn stage(
        &self,
        history: &History,
        effect: Effect,
        cx: &mut Context,
    ) -> Result<(), EffectError> {
        match effect {
            Effect::Remind { name, when, signal } => {
                let schedule = match when {
                    When::After(delay) => Schedule::after(Duration::from_millis(delay)),
                    When::At(time) => Schedule::at(system_time(time)),
                    When::Every(period) => Schedule::every(Duration::from_millis(period)),
                };
                cx.set_reminder(&name, schedule, &Request::Signal(signal))?;
            }
            Effect::Cancel(name) => cx.cancel_reminder(&name)?,
            Effect::Post { key, signal } => {
                cx.post(&cx.entity_of::<Self>(&key), &Request::Signal(signal))?;
            }
            Effect::PostAt { key, time, signal } => {
                let receiver = cx.entity_of::<Self>(&key);
                cx.post_at(&receiver, system_time(time), &Request::Signal(signal))?;
            }
            Effect::PostUnaccepted { key } => {
                cx.post(&cx.resolve_entity(Self::KIND, &key), &History::default())?;
            }
            Effect::Trace(note) => drop(self.0.record(Signal::Note(note), cx)),
            Effect::Forget => cx.forget(history),
        }
        Ok(())
    }

    async fn react(
        &self,
        history: &History,
        delivery: Delivery,
        cx: &mut Context,
    ) -> Result<(), String> {
        let mut stage = |effect| self.stage(history, effect, cx).unwrap();
        match delivery.signal {
            Signal::Note(_) => {}
            Signal::Cancel(name) => stage(Effect::Cancel(name)),
            Signal::Replace(name) => stage(remind(&name, When::After(0), Signal::Note(0))),
            Signal::Forget => stage(Effect::Forget),
            Signal::FailBefore(attempt) => {
                stage(post(&delivery.key, Signal::Note(0)));
                if delivery.attempt < attempt {
                    // PostgreSQL's `text` cannot hold a NUL character.
                    return Err("intentional \0 failure".to_owned());
                }
            }
            Signal::Panic => panic!("intentional panic"),
            Signal::Slow => sleep(Duration::from_millis(100)).await,
            Signal::Wait => self.0.wait_until_closed(&self.0.gate).await,
            Signal::Stick => self.0.wait_until_closed(&self.0.stuck).await,
            Signal::Crash => {
                // Slow handlers start in the meantime, so the crash interrupts them too.
                sleep(Duration::from_millis(30)).await;
                (self.0.crash)();
                std::future::pending::<()>().await;
            }
        }
        Ok(())
    }
}

impl Observer {
    pub(crate) fn new() -> Arc<Self> {
        Self::with_crash(|| {})
    }

    pub(crate) fn with_crash(crash: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            attempts: Mutex::default(),
            gate: Semaphore::new(0),
            stuck: Semaphore::new(0),
            waiting: AtomicUsize::new(0),
            max_waiting: AtomicUsize::new(0),
            crash: Box::new(crash),
        })
    }

    /// Returns all runs of an entity's handler, whether or not they were committed.
    pub(crate) fn attempts(&self, key: &str) -> Vec<Delivery> {
        self.attempts.lock().unwrap().iter().filter(|run| run.key == key).cloned().collect()
    }

    pub(crate) fn total_attempts(&self) -> usize {
        self.attempts.lock().unwrap().len()
    }

    fn record(&self, signal: Signal, cx: &Context) -> Delivery {
        let stored = cx.stored();
        let delivery = Delivery {
            key: cx.entity().unwrap().key.to_string(),
            signal,
            name: stored.and_then(|stored| stored.name.as_deref()).map(str::to_owned),
            scheduled: stored.map_or(0, |stored| unix_ms(stored.scheduled)),
            missed: stored.map_or(0, |stored| stored.missed),
            attempt: stored.map_or(0, |stored| stored.attempt),
            token: stored.map(|stored| stored.token.to_string()).unwrap_or_default(),
            now: unix_ms(cx.now()),
        };
        self.attempts.lock().unwrap().push(delivery.clone());
        delivery
    }

    async fn wait_until_closed(&self, semaphore: &Semaphore) {
        let waiting = self.waiting.fetch_add(1, Ordering::SeqCst) + 1;
        self.max_waiting.fetch_max(waiting, Ordering::SeqCst);
        drop(semaphore.acquire().await);
        tokio::task::yield_now().await;
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Default for Options {
    fn default() -> Self {
        Self { shards: 16, max_in_flight: 256, schedule: None }
    }
}

pub(crate) fn host(
    node: &Node,
    store: &Store,
    observer: &Arc<Observer>,
    options: Options,
) -> Entities {
    let observer = Arc::clone(observer);
    let mut kind = node.entities_of(move |_| Recorder(Arc::clone(&observer))).persist_in(store);
    if let Some((period, note)) = options.schedule {
        let schedule = Schedule::every(Duration::from_millis(period));
        kind = kind.schedule(JOB, schedule, &Request::Signal(Signal::Note(note)));
    }
    let kind = kind.shards(options.shards).max_in_flight(options.max_in_flight);
    kind.max_attempts(MAX_ATTEMPTS).start().unwrap()
}

pub(crate) fn remind(name: &str, when: When, signal: Signal) -> Effect {
    Effect::Remind { name: name.to_owned(), when, signal }
}

pub(crate) fn post(key: &str, signal: Signal) -> Effect {
    Effect::Post { key: key.to_owned(), signal }
}

/// Commits the effects in one turn, and returns the entity's committed deliveries.
pub(crate) async fn stage(
    node: &Node,
    key: &str,
    effects: impl IntoIterator<Item = Effect>,
) -> Vec<Delivery> {
    let request = Request::Stage(effects.into_iter().collect());
    node.entity_of::<Recorder>(key).ask(&request, WAIT).await.unwrap().0
}

/// Waits until an entity has committed at least `count` deliveries, and returns all of them.
pub(crate) async fn committed(node: &Node, key: &str, count: usize) -> Vec<Delivery> {
    eventually(async || Some(stage(node, key, []).await).filter(|all| all.len() >= count)).await
}

/// Returns an entity's committed deliveries, once it has handled the messages that are due now.
///
/// A post serves as the barrier, because an entity handles its messages in the order of their
/// times.
pub(crate) async fn drained(node: &Node, key: &str) -> Vec<Delivery> {
    let is_barrier = |delivery: &Delivery| delivery.signal == BARRIER;
    let barriers = |all: &[Delivery]| all.iter().filter(|delivery| is_barrier(delivery)).count();
    let before = barriers(&stage(node, key, [post(key, BARRIER)]).await);
    let check = async || Some(stage(node, key, []).await).filter(|all| barriers(all) > before);
    eventually(check).await.into_iter().filter(|delivery| !is_barrier(delivery)).collect()
}

pub(crate) fn signals(deliveries: &[Delivery]) -> Vec<Signal> {
    deliveries.iter().map(|delivery| delivery.signal.clone()).collect()
}

/// Asserts that the deliveries cover consecutive occurrences, each once and none early.
#[track_caller]
pub(crate) fn assert_consecutive(deliveries: &[Delivery], period: u64) {
    for (earlier, later) in deliveries.iter().zip(deliveries.iter().skip(1)) {
        let expected = earlier.scheduled + (earlier.missed + 1) * period;
        assert_eq!(later.scheduled, expected, "{earlier:?} is followed by {later:?}");
        assert_ne!(earlier.token, later.token);
    }
    for delivery in deliveries {
        // The estimate of a server's clock may be corrected by a rounding error during the turn.
        assert!(delivery.scheduled + delivery.missed * period <= delivery.now + 2, "{delivery:?}");
    }
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

pub(crate) fn system_time(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}

const BARRIER: Signal = Signal::Note(u64::MAX);
