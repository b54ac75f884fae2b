//! History of a node's recent events and dead letters. The history is kept whether or not a client
//! queries it.

mod failures;

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Instant;

use tokio::time::{MissedTickBehavior, interval};

use self::failures::{LATELY, Troubles};
use super::buffer::{Found, Record};
use super::capture::Recorders;
use super::report::{Recent, RecentEntry, label};
use super::unresponsive::{Awaited, LOOK_EVERY};
use crate::event::{DeadLetter, NodeEvent, OneLine};
use crate::logging::Throttle;
use crate::membership::event::ClusterEvent;
use crate::node::clock::{WallClock, now};
use crate::node::cluster::ClusterUpdate;
use crate::node::diagnostics::{HandshakeFailure, MAX_PER_ORIGIN};
use crate::node::{Node, Observed, WeakNode};

/// The recent history of a node.
pub(super) struct Records {
    pub(super) events: Record<RecentEntry>,
    pub(super) dead_letters: Record<RecentEntry>,
    pub(super) recorders: Recorders,
    /// Throttles the log lines about commands. The throttle is separate, so that other log lines
    /// cannot use up the limit.
    pub(super) orders: Throttle,
    /// Throttles the log lines about commands that had an effect, when a flood of ineffective
    /// commands has exhausted `orders`.
    pub(super) deeds: Throttle,
    /// The local actors that have queued messages.
    pub(super) awaited: Awaited,
    /// Recent failures that are not resolved yet.
    pub(super) troubles: Troubles,
    /// The time at which the node started.
    pub(super) since: Instant,
    /// Prevents recurring failures from displacing other events.
    repeats: Throttle,
    clock: WallClock,
}

impl Records {
    /// Returns the history of a node. The first call starts the collection.
    pub(super) fn of(node: &Node) -> Arc<Self> {
        let core = node.core();
        core.slots.get_or(|| {
            let records = Arc::new(Self {
                events: Record::new(MOST_ENTRIES),
                dead_letters: Record::new(MOST_ENTRIES),
                recorders: Recorders::default(),
                orders: Throttle::new(MOST_ORDERS),
                deeds: Throttle::new(MOST_ORDERS),
                awaited: Awaited::default(),
                troubles: Troubles::default(),
                since: now(),
                repeats: Throttle::of_repeats(LATELY),
                clock: core.clock.clone(),
            });
            let weak = Arc::downgrade(&records);
            core.directory.services().on_end(Arc::new(move |registered, has_panicked| {
                if let Some(records) = weak.upgrade().filter(|_| !has_panicked) {
                    records.troubles.stopped(registered.local());
                }
            }));
            core.tasks.spawn(Arc::clone(&records).gather(node));
            records
        })
    }

    fn gather(self: Arc<Self>, node: &Node) -> impl Future<Output = ()> + Send + use<> {
        let (mut letters, mut events) = (node.dead_letters(), node.events());
        let (mut cluster, weak) = (node.cluster().subscribe(), node.downgrade());
        let mut handshakes = node.core().observers.handshakes.subscribe();
        async move {
            let (mut has_cluster, mut looks) = (true, interval(LOOK_EVERY));
            looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                // The select is biased, but every stream is bounded: items that are not received in
                // time are counted as missed.
                tokio::select! { biased;
                    update = cluster.next(), if has_cluster => match update {
                        Some(ClusterUpdate::Event(event)) => self.changed(&event, &weak),
                        Some(ClusterUpdate::Snapshot { state, missed }) => {
                            self.events.skip(missed);
                            self.troubles.mend(state.members());
                        }
                        None => has_cluster = false,
                    },
                    event = events.next() => match event {
                        Some(Observed::Item(event)) => self.take(&event),
                        Some(Observed::Missed(missed)) => self.events.skip(missed),
                        None => return,
                    },
                    Some(failure) = poll_fn(|cx| handshakes.poll_observed(cx)) => {
                        // Missed failures are already counted by the event stream.
                        if let Observed::Item(failure) = failure {
                            self.take_handshake(&failure);
                        }
                    }
                    letter = letters.next() => match letter {
                        Some(Observed::Item(letter)) => self.add(&self.dead_letters, ended(&letter)),
                        Some(Observed::Missed(missed)) => self.dead_letters.skip(missed),
                        None => return,
                    },
                    _ = looks.tick() => match weak.upgrade() {
                        Some(node) => self.awaited.look(node.core()),
                        None => return,
                    },
                }
            }
        }
    }

    fn take(&self, event: &NodeEvent) {
        let is_repeat = match event {
            // Refusals also arrive as a typed `HandshakeFailure`, which `take_handshake` records.
            NodeEvent::HandshakeRefused { .. } => true,
            NodeEvent::GaveUp { peer, .. } if !peer.is_nowhere() => {
                self.repeats.admit_once(("gave up", peer)).is_none()
            }
            NodeEvent::QuarantinedBy { peer } => self.repeats.admit_once(peer).is_none(),
            _ => false,
        };
        // Every run of the command-line tool connects as a client, so client events are omitted.
        if is_repeat || is_of_client(event) {
            return;
        }
        if let NodeEvent::ActorPanicked { path } = event {
            self.troubles.panicked(path);
        }
        self.add(&self.events, happened(event));
    }

    fn changed(&self, event: &ClusterEvent, node: &WeakNode) {
        self.troubles.changed(event, node);
        self.add(&self.events, entry(&format!("{event:?}"), event.to_string()));
    }

    fn add(&self, record: &Record<RecentEntry>, entry: RecentEntry) {
        let time_ms = self.clock.ms();
        record.add(0, |number| RecentEntry { number, time_ms, ..entry });
    }

    /// Records a failed handshake, unless the history contains enough similar failures. Any remote
    /// host can provoke failures, so their number is limited per origin and per cause.
    fn take_handshake(&self, failure: &HandshakeFailure) {
        let peer = failure.origin().map(str::to_owned);
        let cause = Some(failure.error.code());
        let now = self.clock.ms();
        // An entry with a future timestamp was created while the clock was wrong, and does not
        // count.
        let lately = now.saturating_sub(LATELY.as_secs() * 1_000)..=now;
        let count = |is_counted: &dyn Fn(&RecentEntry) -> bool| {
            let is_alike = |old: &RecentEntry| old.cause == cause && lately.contains(&old.time_ms);
            self.events.count(|old| is_alike(old) && is_counted(old))
        };
        let is_full = count(&|_| true) >= MAX_REFUSALS_PER_CAUSE
            || peer.is_some() && count(&|old| old.peer == peer) >= MAX_PER_ORIGIN;
        let key = (failure.diagnostic().subject, failure.error.summary());
        if !is_full && self.repeats.admit_once(key).is_some() {
            let text = failure.describe().to_string();
            self.add(&self.events, RecentEntry { peer, cause, ..entry("HandshakeRefused", text) });
        }
    }
}

impl From<Found<RecentEntry>> for Recent {
    fn from(Found { entries, missed, last }: Found<RecentEntry>) -> Self {
        Self { entries, missed, last }
    }
}

fn is_of_client(event: &NodeEvent) -> bool {
    match event {
        NodeEvent::AssociationUp { peer } => peer.address().is_nowhere(),
        NodeEvent::AssociationDown { peer, .. }
        | NodeEvent::GaveUp { peer, .. }
        | NodeEvent::PossiblyLost { peer, .. } => peer.is_nowhere(),
        _ => false,
    }
}

fn happened(event: &NodeEvent) -> RecentEntry {
    let peer = match event {
        NodeEvent::GaveUp { peer, .. } => Some(peer.to_string()),
        _ => None,
    };
    RecentEntry { peer, ..entry(&format!("{event:?}"), event.to_string()) }
}

fn ended(letter: &DeadLetter) -> RecentEntry {
    RecentEntry {
        count: Some(letter.count),
        target: letter.target.as_ref().map(ToString::to_string),
        manifest: letter.manifest.as_ref().map(|manifest| OneLine(manifest).to_string()),
        peer: letter.peer.as_ref().map(ToString::to_string),
        ..entry(&format!("{:?}", letter.reason), letter.to_string())
    }
}

fn entry(variant: &str, mut text: String) -> RecentEntry {
    if let Some((end, _)) = text.char_indices().nth(LONGEST_TEXT) {
        text.truncate(end);
    }
    RecentEntry { kind: label(variant), text, ..RecentEntry::default() }
}

/// The maximum number of commands logged per second, which is more than any operator issues.
const MOST_ORDERS: u32 = 100;
/// The maximum number of retained events, and of retained dead letters.
const MOST_ENTRIES: usize = 1_000;
/// The maximum number of failed handshakes with the same cause among the events of the last 15
/// minutes.
const MAX_REFUSALS_PER_CAUSE: usize = 32;
/// The maximum length of an entry's text, in characters.
const LONGEST_TEXT: usize = 1_000;
