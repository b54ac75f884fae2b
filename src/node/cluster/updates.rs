//! Cluster event stream: a snapshot of the state, followed by events in order.
//!
//! The membership task numbers its events, and publishes each state before the events that led to
//! the state. A subscriber that takes a snapshot after subscribing can therefore tell which events
//! the snapshot already includes.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use super::{ClusterView, NumberedEvent};
use crate::deterministic::watch;
use crate::membership::event::ClusterEvent;
use crate::membership::state::ClusterState;
use crate::node::observers::Subscription;

/// An item of a [`ClusterUpdates`] stream.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ClusterUpdate {
    /// A snapshot of the cluster state.
    ///
    /// The first item is always a snapshot. Another snapshot follows whenever the subscriber has
    /// lagged behind or the node has [rejoined](ClusterEvent::Renewed).
    Snapshot {
        /// The cluster state. Subsequent events describe changes to this state.
        state: ClusterState,
        /// The number of events skipped since the previous item; 0 in the first snapshot.
        missed: u64,
    },
    /// The next cluster event.
    Event(ClusterEvent),
}

/// A stream of cluster changes: a snapshot of the state, followed by events in order.
#[derive(Debug)]
pub struct ClusterUpdates {
    view: watch::Receiver<ClusterView>,
    /// The event subscription. `None` if the membership task had already ended at the time of
    /// subscribing.
    events: Option<Subscription<NumberedEvent>>,
    sender: broadcast::WeakSender<NumberedEvent>,
    /// The snapshot to yield next, if any.
    pending_snapshot: Option<ClusterUpdate>,
    /// The sequence number of the last event that was yielded or included in a snapshot.
    last_sequence: u64,
}

impl ClusterUpdates {
    /// Creates a stream. Subscribes before taking the snapshot, so that no event is missed in
    /// between.
    pub(super) fn new(
        view: watch::Receiver<ClusterView>,
        events: &broadcast::WeakSender<NumberedEvent>,
    ) -> Self {
        let sender = events.clone();
        let mut updates = Self {
            view,
            events: subscribe(&sender),
            sender,
            pending_snapshot: None,
            last_sequence: 0,
        };
        updates.pending_snapshot = Some(updates.snapshot(0));
        updates
    }

    /// Waits for the next item. Returns `None` once the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<ClusterUpdate> {
        poll_fn(|cx| self.poll_update(cx)).await
    }

    fn poll_update(&mut self, cx: &mut Context<'_>) -> Poll<Option<ClusterUpdate>> {
        if let Some(snapshot) = self.pending_snapshot.take() {
            return Poll::Ready(Some(snapshot));
        }
        loop {
            let Some(events) = &mut self.events else { return Poll::Ready(None) };
            match ready!(events.poll_recv(cx)) {
                // The snapshot already includes this event.
                Ok((number, _)) if number <= self.last_sequence => {}
                Ok((number, event)) => {
                    self.last_sequence = number;
                    if matches!(event, ClusterEvent::Renewed { .. }) {
                        self.pending_snapshot = Some(self.snapshot(0));
                    }
                    return Poll::Ready(Some(ClusterUpdate::Event(event)));
                }
                Err(RecvError::Lagged(_)) => {
                    // Subscribe again to skip the buffered old events, which would only cause
                    // another lag.
                    self.events = subscribe(&self.sender);
                    let missed =
                        self.view.borrow().last_sequence.saturating_sub(self.last_sequence);
                    return Poll::Ready(Some(self.snapshot(missed)));
                }
                Err(RecvError::Closed) => return Poll::Ready(None),
            }
        }
    }

    fn snapshot(&mut self, missed: u64) -> ClusterUpdate {
        let view = self.view.borrow();
        self.last_sequence = view.last_sequence;
        ClusterUpdate::Snapshot { state: view.state.clone(), missed }
    }
}

impl Stream for ClusterUpdates {
    type Item = ClusterUpdate;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_update(cx)
    }
}

/// Subscribes to future events. Returns `None` if the membership task has ended.
fn subscribe(sender: &broadcast::WeakSender<NumberedEvent>) -> Option<Subscription<NumberedEvent>> {
    sender.upgrade().map(|events| Subscription::new(events.subscribe()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::address::{Uid, UniqueAddress};
    use crate::node::builder::cluster_plan::ClusterPlan;
    use crate::node::clock::WallClock;
    use crate::node::cluster::seeds::SeedRules;
    use crate::node::cluster::{Cluster, TaskChannels};
    use crate::settings::Settings;

    /// Creates a handle without a running membership task, and the channel ends that the task would
    /// hold.
    fn handle() -> (Cluster, TaskChannels) {
        let local = UniqueAddress::new("mem://Test@ada:1".parse().unwrap(), Uid::new(1));
        let start = WallClock::default().moment();
        let rules = SeedRules { own_address: local.address().clone(), schemes: vec!["mem"] };
        let prepared =
            ClusterPlan::default().prepare(&local, rules, &Settings::default(), start, 1);
        let prepared = prepared.unwrap();
        (prepared.cluster, prepared.tasks.unwrap().0.channels)
    }

    fn publish(channels: &TaskChannels, number: u64) {
        let silent_for = Duration::from_secs(number);
        drop(channels.events.send((number, ClusterEvent::Starved { silent_for })));
    }

    async fn next_number(updates: &mut ClusterUpdates) -> u64 {
        match updates.next().await {
            Some(ClusterUpdate::Event(ClusterEvent::Starved { silent_for })) => {
                silent_for.as_secs()
            }
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn event_included_in_snapshot_is_skipped() {
        let (cluster, channels) = handle();
        channels.view.send_modify(|view| view.last_sequence = 1);
        let mut updates = cluster.subscribe();
        publish(&channels, 1);
        publish(&channels, 2);
        let first = updates.next().await;
        assert!(matches!(first, Some(ClusterUpdate::Snapshot { missed: 0, .. })), "{first:?}");
        assert_eq!(next_number(&mut updates).await, 2);
        drop(channels);
        assert!(updates.next().await.is_none());
    }

    #[tokio::test]
    async fn lagging_subscriber_resumes_after_new_snapshot() {
        let (cluster, channels) = handle();
        let mut updates = cluster.subscribe();
        drop(updates.next().await);
        let last = 3 * Settings::default().observe.stream_capacity as u64;
        channels.view.send_modify(|view| view.last_sequence = last);
        for number in 1..=last {
            publish(&channels, number);
        }
        let again = updates.next().await;
        let Some(ClusterUpdate::Snapshot { missed, .. }) = again else { panic!("{again:?}") };
        assert_eq!(missed, last);
        publish(&channels, last + 1);
        assert_eq!(next_number(&mut updates).await, last + 1);
    }
}
