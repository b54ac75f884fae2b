//! The uplink: the messages that a client has published, until its relay's outbox has them.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::error::PublishError;
use super::feed::{self, Feed};
use super::item::{CheckedBatch, Messages};
use super::pdu::{Batch, PublishPdu};
use crate::event::Reason;
use crate::node::RemoteRef;
use crate::node::core::Core;
use crate::node::observers::Counters;

pub(super) struct Uplink {
    feed: Arc<Feed>,
    /// Delays a shutdown while the uplink has messages. Locked before the feed.
    unsent: Mutex<Option<TaskTrackerToken>>,
}

/// The sending end, which keeps the batches that it has taken through a change of relay.
pub(super) struct UplinkSender<'a> {
    uplink: &'a Uplink,
    taken: VecDeque<PublishPdu>,
}

impl Uplink {
    pub(super) fn new() -> Self {
        Self { feed: Feed::new(0, usize::MAX, None), unsent: Mutex::default() }
    }

    pub(super) fn push(&self, core: &Core, messages: Messages<'_>) -> Result<(), PublishError> {
        let mut unsent = self.unsent.lock();
        if self.feed.closed.is_cancelled() {
            return Err(PublishError::Stopped);
        } else if !self.feed.offer(messages) {
            return Err(PublishError::Full);
        }
        unsent.get_or_insert_with(|| core.tasks.first_tells.token());
        Ok(())
    }

    pub(super) fn sender(&self) -> UplinkSender<'_> {
        UplinkSender { uplink: self, taken: VecDeque::new() }
    }
}

impl UplinkSender<'_> {
    /// Sends the messages to `member`. Returns only if that fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub(super) async fn send_to(&mut self, member: &RemoteRef) {
        let Uplink { feed, unsent } = self.uplink;
        loop {
            while let Some(pdu) = self.taken.front_mut() {
                if !feed::send(member, pdu).await {
                    return;
                }
                self.taken.pop_front();
            }
            unsent.lock().take_if(|_| feed.is_empty());
            feed.wait_for_batch().await;
            let batches = feed.take().map(|batch| split(batch, member.peer().max_message()));
            self.taken.extend(batches.into_iter().flatten().map(PublishPdu::Uplink));
        }
    }

    /// Turns the unsent messages into dead letters.
    pub(super) fn discard(&mut self, core: &Core, reason: Reason, why: &str) {
        let mut unsent = self.uplink.unsent.lock();
        let queued = std::iter::from_fn(|| self.uplink.feed.take());
        self.taken.extend(queued.map(PublishPdu::Uplink));
        let _token = unsent.take();
        // A dead letter is logged, and a logger may publish.
        drop(unsent);
        for pdu in self.taken.drain(..) {
            let PublishPdu::Uplink(batch) = pdu else { continue };
            let count = CheckedBatch::new(batch).map_or(0, |batch| batch.report(core, reason, why));
            Counters::add(&core.observers.counters.unsent, count as u64);
        }
    }

    pub(super) fn close(mut self, core: &Core) {
        self.uplink.feed.closed.cancel();
        self.discard(core, Reason::NodeStopped, "the client stopped before it reached a member");
    }
}

/// Splits a batch for a member whose messages are too small for it.
fn split(batch: Batch, max_message: usize) -> Vec<Batch> {
    if max_message >= 2 * feed::BATCH_BYTES {
        return vec![batch];
    }
    let Some(batch) = CheckedBatch::new(batch) else { return Vec::new() };
    let smaller = Feed::new(0, max_message, None);
    for messages in batch.records.iter().filter_map(|record| batch.messages(record)) {
        smaller.push(messages);
    }
    std::iter::from_fn(|| smaller.take()).collect()
}
