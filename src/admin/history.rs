//! History of a node's recent events and dead letters. The history is kept whether or not a client
//! queries it.

mod failures;

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Instant;

use tokio::time::{MissedTickBehavior, interval};

use self::failures::{RETENTION, RecentFailures};
use super::buffer::{Batch, EntryBuffer};
use super::capture::Recorders;
use super::report::{Recent, RecentEntry, label};
use super::unresponsive::{POLL_INTERVAL, StallDetector};
use crate::event::{DeadLetter, NodeEvent, OneLine};
use crate::logging::Throttle;
use crate::membership::event::ClusterEvent;
use crate::node::clock::{WallClock, now};
use crate::node::cluster::ClusterUpdate;
use crate::node::diagnostics::{HandshakeFailure, MAX_PER_ORIGIN};
use crate::node::{Node, Observed, WeakNode};

/// The recent history of a node.
pub(super) struct History {
    pub(super) events: EntryBuffer<RecentEntry>,
    pub(super) dead_letters: EntryBuffer<RecentEntry>,
    pub(super) recorders: Recorders,
    /// Throttles the log lines about commands. The throttle is separate, so that other log lines
    /// cannot use up the limit.
    pub(super) command_throttle: Throttle,
    /// Throttles the log lines about commands that had an effect, when a flood of ineffective
    /// commands has exhausted `command_throttle`.
    pub(super) effective_command_throttle: Throttle,
    /// The local actors that have queued messages.
    pub(super) stalls: StallDetector,
    /// Recent failures that are not resolved yet.
    pub(super) failures: RecentFailures,
    /// The time at which the node started.
    pub(super) started_at: Instant,
    /// Prevents recurring failures from displacing other events.
    repeat_throttle: Throttle,
    clock: WallClock,
}

impl History {
    /// Returns the history of a node. The first call starts the collection.
    pub(super) fn of(node: &Node) -> Arc<Self> {
        let core = node.core();
        core.slots.get_or_init(|| {
            let history = Arc::new(Self {
                events: EntryBuffer::new(MAX_ENTRIES),
                dead_letters: EntryBuffer::new(MAX_ENTRIES),
                recorders: Recorders::default(),
                command_throttle: Throttle::new(MAX_COMMAND_LINES_PER_SECOND),
                effective_command_throttle: Throttle::new(MAX_COMMAND_LINES_PER_SECOND),
                stalls: StallDetector::default(),
                failures: RecentFailures::default(),
                started_at: now(),
                repeat_throttle: Throttle::repeats_only(RETENTION),
                clock: core.clock.clone(),
            });
            let weak = Arc::downgrade(&history);
            core.directory.services().on_end(Arc::new(move |registered, has_panicked| {
                if let Some(history) = weak.upgrade().filter(|_| !has_panicked) {
                    history.failures.clear_panic(registered.local());
                }
            }));
            core.tasks.spawn(Arc::clone(&history).collect(node));
            history
        })
    }

    fn collect(self: Arc<Self>, node: &Node) -> impl Future<Output = ()> + Send + use<> {
        let mut letters = node.dead_letters();
        let mut events = node.events();
        let mut cluster = node.cluster().subscribe();
        let weak = node.downgrade();
        let mut handshakes = node.core().observers.handshakes.subscribe();
        async move {
            let mut has_cluster = true;
            let mut polls = interval(POLL_INTERVAL);
            polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                // The select is biased, but every stream is bounded: items that are not received in
                // time are counted as missed.
                tokio::select! { biased;
                    update = cluster.next(), if has_cluster => match update {
                        Some(ClusterUpdate::Event(event)) => {
                            self.record_cluster_event(&event, &weak)
                        }
                        Some(ClusterUpdate::Snapshot { state, missed }) => {
                            self.events.skip(missed);
                            self.failures.resolve(state.members());
                        }
                        None => has_cluster = false,
                    },
                    event = events.next() => match event {
                        Some(Observed::Item(event)) => self.record_event(&event),
                        Some(Observed::Missed(missed)) => self.events.skip(missed),
                        None => return,
                    },
                    Some(failure) = poll_fn(|cx| handshakes.poll_observed(cx)) => {
                        // Missed failures are already counted by the event stream.
                        if let Observed::Item(failure) = failure {
                            self.record_handshake_failure(&failure);
                        }
                    }
                    letter = letters.next() => match letter {
                        Some(Observed::Item(letter)) => {
                            self.add(&self.dead_letters, dead_letter_entry(&letter))
                        }
                        Some(Observed::Missed(missed)) => self.dead_letters.skip(missed),
                        None => return,
                    },
                    _ = polls.tick() => match weak.upgrade() {
                        Some(node) => self.stalls.poll(node.core()),
                        None => return,
                    },
                }
            }
        }
    }

    fn record_event(&self, event: &NodeEvent) {
        let is_repeat = match event {
            // Refusals also arrive as a typed `HandshakeFailure`, which `record_handshake_failure`
            // records.
            NodeEvent::HandshakeRefused { .. } => true,
            NodeEvent::GaveUp { peer, .. } if !peer.is_nowhere() => {
                self.repeat_throttle.admit_once(("gave up", peer)).is_none()
            }
            NodeEvent::ActorRestarted { path, .. } => {
                self.repeat_throttle.admit_once(path).is_none()
            }
            NodeEvent::QuarantinedBy { peer } => self.repeat_throttle.admit_once(peer).is_none(),
            _ => false,
        };
        // Every run of the command-line tool connects as a client, so client events are omitted.
        if is_repeat || is_client_event(event) {
            return;
        }
        if let NodeEvent::ActorPanicked { path } = event {
            self.failures.record_panic(path);
        }
        self.add(&self.events, event_entry(event));
    }

    fn record_cluster_event(&self, event: &ClusterEvent, node: &WeakNode) {
        self.failures.handle_cluster_event(event, node);
        self.add(&self.events, entry(&format!("{event:?}"), event.to_string()));
    }

    fn add(&self, buffer: &EntryBuffer<RecentEntry>, entry: RecentEntry) {
        let time_ms = self.clock.ms();
        buffer.add(0, |number| RecentEntry { number, time_ms, ..entry });
    }

    /// Records a failed handshake, unless the history contains enough similar failures. Any remote
    /// host can provoke failures, so their number is limited per origin and per cause.
    fn record_handshake_failure(&self, failure: &HandshakeFailure) {
        let peer = failure.origin().map(str::to_owned);
        let cause = Some(failure.error.code());
        let now = self.clock.ms();
        // An entry with a future timestamp was created while the clock was wrong, and does not
        // count.
        let window = now.saturating_sub(RETENTION.as_secs() * 1_000)..=now;
        let count = |is_counted: &dyn Fn(&RecentEntry) -> bool| {
            let is_similar =
                |old: &RecentEntry| old.cause == cause && window.contains(&old.time_ms);
            self.events.count(|old| is_similar(old) && is_counted(old))
        };
        let is_full = count(&|_| true) >= MAX_REFUSALS_PER_CAUSE
            || peer.is_some() && count(&|old| old.peer == peer) >= MAX_PER_ORIGIN;
        let key = (failure.diagnostic().subject, failure.error.summary());
        if !is_full && self.repeat_throttle.admit_once(key).is_some() {
            let text = failure.describe().to_string();
            self.add(&self.events, RecentEntry { peer, cause, ..entry("HandshakeRefused", text) });
        }
    }
}

impl From<Batch<RecentEntry>> for Recent {
    fn from(Batch { entries, missed, last }: Batch<RecentEntry>) -> Self {
        Self { entries, missed, last }
    }
}

fn is_client_event(event: &NodeEvent) -> bool {
    match event {
        NodeEvent::AssociationUp { peer } => peer.address().is_nowhere(),
        NodeEvent::AssociationDown { peer, .. }
        | NodeEvent::GaveUp { peer, .. }
        | NodeEvent::PossiblyLost { peer, .. } => peer.is_nowhere(),
        _ => false,
    }
}

fn event_entry(event: &NodeEvent) -> RecentEntry {
    let peer = match event {
        NodeEvent::GaveUp { peer, .. } => Some(peer.to_string()),
        _ => None,
    };
    RecentEntry { peer, ..entry(&format!("{event:?}"), event.to_string()) }
}

fn dead_letter_entry(letter: &DeadLetter) -> RecentEntry {
    RecentEntry {
        count: Some(letter.count),
        target: letter.target.as_ref().map(ToString::to_string),
        manifest: letter.manifest.as_ref().map(|manifest| OneLine(manifest).to_string()),
        peer: letter.peer.as_ref().map(ToString::to_string),
        ..entry(&format!("{:?}", letter.reason), letter.to_string())
    }
}

fn entry(variant: &str, mut text: String) -> RecentEntry {
    if let Some((end, _)) = text.char_indices().nth(MAX_TEXT_CHARS) {
        text.truncate(end);
    }
    RecentEntry { kind: label(variant), text, ..RecentEntry::default() }
}

/// The maximum number of commands logged per second, which is more than any operator issues.
const MAX_COMMAND_LINES_PER_SECOND: u32 = 100;
/// The maximum number of retained events, and of retained dead letters.
const MAX_ENTRIES: usize = 1_000;
/// The maximum number of failed handshakes with the same cause among the events of the last 15
/// minutes.
const MAX_REFUSALS_PER_CAUSE: usize = 32;
/// The maximum length of an entry's text, in characters.
const MAX_TEXT_CHARS: usize = 1_000;
