//! What has happened to a node lately: events and dead letters, which it remembers whoever asks.

mod troubles;

use std::sync::Arc;
use std::time::Instant;

use tokio::time::{MissedTickBehavior, interval};

use self::troubles::{LATELY, Troubles};
use super::record::{Found, Record};
use super::report::{Recent, RecentEntry, label};
use super::silence::{Awaited, LOOK_EVERY};
use super::taps::Recorders;
use crate::event::{DeadLetter, NodeEvent, OneLine, cause};
use crate::membership::event::ClusterEvent;
use crate::node::clock::{WallClock, now};
use crate::node::cluster::ClusterUpdate;
use crate::node::observers::{LogLimit, MOST_OF_ONE, caller, for_people};
use crate::node::{Node, Observed, WeakNode};

/// What is remembered of one node.
pub(super) struct Records {
    pub(super) events: Record<RecentEntry>,
    pub(super) dead_letters: Record<RecentEntry>,
    pub(super) recorders: Recorders,
    /// The lines about orders, whose number nothing else that is logged reduces.
    pub(super) orders: LogLimit,
    /// The lines about orders with an effect, for which a flood of idle ones has left no room.
    pub(super) deeds: LogLimit,
    /// The actors of the node for which messages wait.
    pub(super) awaited: Awaited,
    /// What went wrong lately.
    pub(super) troubles: Troubles,
    /// When the node started.
    pub(super) since: Instant,
    clock: WallClock,
}

impl Records {
    /// Returns what is remembered of a node, which begins with the first call.
    pub(super) fn of(node: &Node) -> Arc<Self> {
        let core = node.core();
        core.slots.get_or(|| {
            let records = Arc::new(Self {
                events: Record::new(MOST_ENTRIES),
                dead_letters: Record::new(MOST_ENTRIES),
                recorders: Recorders::default(),
                orders: LogLimit::new(MOST_ORDERS),
                deeds: LogLimit::new(MOST_ORDERS),
                awaited: Awaited::default(),
                troubles: Troubles::default(),
                since: now(),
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
        async move {
            let (mut has_cluster, mut looks) = (true, interval(LOOK_EVERY));
            looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                // Biased, but each is bounded: what is not taken in time is counted as missed.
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
                        Some(Observed::Item(event)) => self.take(&for_people(&event)),
                        Some(Observed::Missed(missed)) => self.events.skip(missed),
                        None => return,
                    },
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
        // Each use of the command line is a client.
        if is_of_client(event) || self.is_known(event) {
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

    /// Returns whether enough is known of what would push all else out: a node that is gone is
    /// looked for again and again, and anybody can have handshakes refused.
    fn is_known(&self, event: &NodeEvent) -> bool {
        use NodeEvent::{GaveUp, HandshakeRefused, QuarantinedBy};
        if !matches!(event, GaveUp { .. } | HandshakeRefused { .. } | QuarantinedBy { .. }) {
            return false;
        }
        let (new, now) = (happened(event), self.clock.ms());
        // What is from later was noted while the clock was wrong.
        let lately = now.saturating_sub(LATELY.as_secs() * 1_000)..=now;
        // Nodes of another system are no trouble, and take no room from what is.
        let is_foreign = |it: &RecentEntry| it.text.contains("another system");
        let count = |is_alike: &dyn Fn(&RecentEntry) -> bool| {
            self.events.count(|it| {
                let is_of_kind = it.kind == new.kind && is_foreign(it) == is_foreign(&new);
                is_of_kind && lately.contains(&it.time_ms) && is_alike(it)
            })
        };
        match event {
            GaveUp { .. } => count(&|it| it.peer == new.peer) > 0,
            QuarantinedBy { .. } => count(&|it| it.text == new.text) > 0,
            _ => {
                count(&|it| cause(&it.text) == cause(&new.text)) > 0
                    || new.peer.is_some() && count(&|it| it.peer == new.peer) >= MOST_OF_ONE
                    || count(&|_| true) >= MOST_REFUSALS
            }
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
        _ => caller(event).map(str::to_owned),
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

/// Orders that are logged in a second: more than any operator gives.
const MOST_ORDERS: u32 = 100;
/// Entries of one kind that a node remembers.
const MOST_ENTRIES: usize = 1_000;
/// Refused handshakes among the events of a quarter of an hour.
const MOST_REFUSALS: usize = 100;
/// Letters of one entry.
const LONGEST_TEXT: usize = 1_000;
