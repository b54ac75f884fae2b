//! The record of what the actors do, against which the properties are checked as events occur.
//!
//! An *actor* is the result of one `spawn`. It has a *start* for each call of its factory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use fastrand::Rng;
use tellwire::watch::Cause;
use tokio::time::Instant;

/// A handle to the record of one scenario.
#[derive(Clone)]
pub(super) struct Ledger(Arc<Mutex<Record>>);

pub(super) struct Record {
    /// The source of the actors' decisions.
    pub(super) rng: Rng,
    /// Whether the actors have stopped causing faults and starting work.
    pub(super) is_calm: bool,
    pub(super) violations: Vec<String>,
    /// The number of piped messages that have arrived.
    pub(super) deliveries: usize,
    began: Instant,
    actors: Vec<Actor>,
    starts: Vec<Start>,
    /// For each piped future whose message has not arrived, the start that has piped the future.
    undelivered: BTreeMap<usize, usize>,
    /// The piped futures that have not been dropped, and their starts.
    futures: BTreeMap<usize, usize>,
    pipes: usize,
    /// The actor of the singleton's latest run.
    run: Option<usize>,
}

struct Actor {
    name: String,
    /// The start that has spawned this actor.
    parent: Option<usize>,
    latest_start: Option<usize>,
    /// Whether another child has taken this child's path, while this child may still be stopping.
    is_replaced: bool,
    /// The event after which neither this actor nor its descendants may run.
    end: Option<&'static str>,
}

struct Start {
    actor: usize,
    is_dropped: bool,
}

/// A part of an actor's state, which records when the state is dropped.
pub(super) struct Life {
    pub(super) ledger: Ledger,
    pub(super) actor: usize,
    pub(super) start: usize,
}

/// A part of a piped future, which records when the future is dropped.
pub(super) struct Pipe {
    ledger: Ledger,
    pub(super) number: usize,
    start: usize,
}

impl Ledger {
    pub(super) fn new(rng: Rng) -> Self {
        Self(Arc::new(Mutex::new(Record {
            rng,
            is_calm: false,
            violations: Vec::new(),
            deliveries: 0,
            began: Instant::now(),
            actors: Vec::new(),
            starts: Vec::new(),
            undelivered: BTreeMap::new(),
            futures: BTreeMap::new(),
            pipes: 0,
            run: None,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }

    /// Records a call of an actor's factory.
    pub(super) fn start(&self, actor: usize) -> Life {
        let mut record = self.lock();
        let start = record.starts.len();
        record.starts.push(Start { actor, is_dropped: false });
        if let Some(earlier) = record.actors[actor].latest_start.replace(start) {
            record.require_no_descendants(earlier, "restarted");
        }
        Life { ledger: self.clone(), actor, start }
    }
}

impl Record {
    pub(super) fn add_actor(&mut self, name: String, parent: Option<usize>) -> usize {
        self.actors.push(Actor { name, parent, latest_start: None, is_replaced: false, end: None });
        self.actors.len() - 1
    }

    /// Records a new run of the singleton. The previous run may remain in memory, but suspended.
    pub(super) fn add_run(&mut self, name: String) -> usize {
        let actor = self.add_actor(name, None);
        if let Some(previous) = self.run.replace(actor) {
            self.actors[previous].end.get_or_insert("was replaced by a later run");
        }
        actor
    }

    /// Records that the library has reported the end of an actor.
    pub(super) fn stopped(&mut self, actor: usize, event: &'static str) {
        self.actors[actor].end.get_or_insert(event);
        if let Some(start) = self.actors[actor].latest_start {
            self.require_no_descendants(start, event);
        }
    }

    pub(super) fn replaced(&mut self, actor: usize) {
        self.actors[actor].is_replaced = true;
    }

    /// Checks a notification whose cause states that the actor itself has ended. With the other
    /// causes, the actor may be running on a node that has lost contact. A new watch on a replaced
    /// child ends at once, so its notification proves nothing either.
    pub(super) fn terminated(&mut self, actor: usize, cause: Cause) {
        if matches!(cause, Cause::Stopped | Cause::Panicked) && !self.actors[actor].is_replaced {
            self.stopped(actor, "was reported as terminated");
        }
    }

    /// Returns the actors whose state exists.
    pub(super) fn live_actors(&self) -> BTreeSet<usize> {
        self.starts.iter().filter(|start| !start.is_dropped).map(|start| start.actor).collect()
    }

    /// Checks the state after a quiet period, in which all work has had time to finish.
    pub(super) fn check_at_rest(&mut self) {
        for start in 0..self.starts.len() {
            if self.starts[start].is_dropped {
                self.require_no_descendants(start, "was dropped");
            } else {
                self.require_current(start, "exists");
            }
        }
        for (pipe, start) in self.futures.clone() {
            self.violate(format!("pipe {pipe} of {} still exists", self.describe(start)));
        }
        for (pipe, start) in self.undelivered.clone() {
            if !self.starts[start].is_dropped {
                self.violate(format!("pipe {pipe} of {} was lost", self.describe(start)));
            }
        }
    }

    pub(super) fn name(&self, actor: usize) -> String {
        format!("{} (actor {actor})", self.actors[actor].name)
    }

    pub(super) fn violate(&mut self, violation: String) {
        self.violations.push(format!("at {:?}: {violation}", self.began.elapsed()));
    }

    /// Requires that neither `start` nor any of its ancestors has ended.
    fn require_current(&mut self, start: usize, activity: &str) {
        let ended = self.lineage(start).find_map(|ancestor| {
            let actor = &self.actors[self.starts[ancestor].actor];
            let restarted = (actor.latest_start != Some(ancestor)).then_some("restarted");
            Some((self.describe(ancestor), restarted.or(actor.end)?))
        });
        if let Some((ancestor, event)) = ended {
            self.violate(format!("{} {activity} after {ancestor} {event}", self.describe(start)));
        }
    }

    fn require_no_descendants(&mut self, ancestor: usize, event: &str) {
        let survivor = (ancestor + 1..self.starts.len()).find(|&start| {
            !self.starts[start].is_dropped && self.lineage(start).any(|other| other == ancestor)
        });
        if let Some(survivor) = survivor {
            let [survivor, ancestor] = [survivor, ancestor].map(|start| self.describe(start));
            self.violate(format!("{survivor} exists after {ancestor} {event}"));
        }
    }

    /// Returns `start`, the start of its parent, and so on.
    fn lineage(&self, start: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(start), |&start| self.actors[self.starts[start].actor].parent)
    }

    fn describe(&self, start: usize) -> String {
        format!("start {start} of {}", self.name(self.starts[start].actor))
    }
}

impl Life {
    /// Records that the actor's code is running.
    pub(super) fn step(&self) {
        self.ledger.lock().require_current(self.start, "runs");
    }

    pub(super) fn add_pipe(&self) -> Pipe {
        let mut record = self.ledger.lock();
        let number = record.pipes;
        record.pipes += 1;
        record.undelivered.insert(number, self.start);
        record.futures.insert(number, self.start);
        Pipe { ledger: self.ledger.clone(), number, start: self.start }
    }

    /// Records the arrival of a piped future's message.
    pub(super) fn deliver(&self, pipe: usize) {
        let mut record = self.ledger.lock();
        record.deliveries += 1;
        let fault = match record.undelivered.remove(&pipe) {
            Some(start) if start == self.start => return,
            Some(start) => format!("of {}", record.describe(start)),
            None => "for the second time".to_owned(),
        };
        let receiver = record.describe(self.start);
        record.violate(format!("{receiver} has received pipe {pipe} {fault}"));
    }
}

impl Drop for Life {
    fn drop(&mut self) {
        self.ledger.lock().starts[self.start].is_dropped = true;
    }
}

impl Pipe {
    /// Records that the future is running.
    pub(super) fn step(&self) {
        self.ledger.lock().require_current(self.start, "has a running pipe");
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.ledger.lock().futures.remove(&self.number);
    }
}
