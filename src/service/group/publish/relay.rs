//! A client's relay: the member through which the client subscribes and publishes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::error::{PublishError, SubscribeError};
use super::feed::{self, Feed};
use super::hub::Hub;
use super::item::{CheckedBatch, Messages};
use super::pdu::{PublishPdu, SERVICE_PATH};
use super::rounds::{MAX_RETRY_DELAY, MIN_RETRY_DELAY, Rounds};
use super::upstream::Upstream;
use crate::address::Address;
use crate::backoff::Backoff;
use crate::event::Reason;
use crate::node::RemoteRef;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::observers::Counters;
use crate::service::catalog::{NODES, Replica};
use crate::service::first_contact::FirstContact;

pub(super) struct Relay {
    replica: Arc<Replica>,
    pub(super) upstream: Arc<Upstream>,
    /// The messages that this client has published.
    uplink: Arc<Feed>,
    /// Delays a shutdown while the uplink has messages. Locked before the uplink.
    unsent: Mutex<Option<TaskTrackerToken>>,
}

impl Relay {
    pub(super) fn new(core: &Core, replica: Arc<Replica>) -> Self {
        let upstream = Arc::<Upstream>::default();
        let listener = Arc::clone(&upstream);
        replica.listen(move |changed| {
            if changed.contains(NODES) {
                listener.wake.notify_one();
            }
        });
        let uplink = Feed::new(u64::MAX, core.settings.inbound.max_message, None);
        Self { replica, upstream, uplink, unsent: Mutex::default() }
    }

    pub(super) fn publish(&self, core: &Core, messages: Messages<'_>) -> Result<(), PublishError> {
        let mut unsent = self.unsent.lock();
        let refusal =
            self.upstream.requests.lock().failure.as_ref().and_then(SubscribeError::refusal);
        if let Some(refusal) = refusal {
            return Err(refusal);
        } else if self.uplink.closed.is_cancelled() {
            return Err(PublishError::Stopped);
        } else if !self.uplink.offer(messages) {
            return Err(PublishError::Full);
        }
        unsent.get_or_insert_with(|| core.tasks.first_tells.token());
        Ok(())
    }

    pub(super) fn stop(&self, core: &Core) {
        self.uplink.closed.cancel();
        self.discard(core, Reason::NodeStopped, "the client stopped before it reached a member");
    }

    /// Turns the unsent messages into dead letters.
    fn discard(&self, core: &Core, reason: Reason, why: &str) {
        let mut unsent = self.unsent.lock();
        while let Some(batch) = self.uplink.take().and_then(CheckedBatch::new) {
            let runs = batch.records.iter().filter_map(|record| batch.messages(record));
            let count = runs.flat_map(|messages| messages.formats.items(messages.items)).count();
            Counters::add(&core.observers.counters.unsent, count as u64);
            batch.report(core, reason, why);
        }
        *unsent = None;
    }

    /// Returns the members in a random order, which spreads the clients. Available members come
    /// first.
    fn candidates(&self, rng: &mut fastrand::Rng) -> Vec<Address> {
        let nodes = self.replica.nodes();
        let mut nodes = Vec::from_iter(nodes.iter());
        rng.shuffle(&mut nodes);
        nodes.sort_by_key(|listed| !listed.is_available);
        nodes.into_iter().map(|listed| listed.node.address().clone()).collect()
    }

    /// Returns whether `member` is leaving or unreachable, while another member is available.
    fn should_leave(&self, member: &Address) -> bool {
        let nodes = self.replica.nodes();
        let mut available = nodes.iter().filter(|listed| listed.is_available).peekable();
        available.peek().is_some() && available.all(|listed| listed.node.address() != member)
    }

    /// Sends the published messages to `member`. Returns only if that fails.
    async fn send_uplink(&self, member: &RemoteRef) {
        loop {
            self.uplink.wait_for_batch().await;
            let Some(batch) = self.uplink.take() else { continue };
            if !feed::send(member, batch, PublishPdu::Uplink).await {
                return;
            }
            self.unsent.lock().take_if(|_| self.uplink.is_empty());
        }
    }
}

impl Hub {
    /// Keeps a session with some member, until the client stops.
    pub(super) async fn use_relays(self: Arc<Self>, core: Arc<Core>) {
        let Some(relay) = &self.relay else { return };
        let mut rng = fastrand::Rng::with_seed(core.entropy.next_u64());
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut failing_since = now();
        loop {
            drop(timeout(MAX_RETRY_DELAY, relay.replica.wait_for_sync()).await);
            let candidates = relay.candidates(&mut rng);
            match self.use_any(&core, relay, &candidates).await {
                Ok(()) => {
                    backoff.reset();
                    failing_since = now();
                }
                Err(error) => {
                    relay.upstream.requests.lock().fail(error.clone());
                    self.progress.notify_waiters();
                    if error.refusal().is_some() {
                        relay.discard(&core, Reason::NotAccepted, &error.to_string());
                    } else if now() - failing_since >= core.settings.association.give_up_after {
                        relay.discard(&core, Reason::Unreachable, &error.to_string());
                    }
                }
            }
            sleep(backoff.next_jittered(&mut rng)).await;
        }
    }

    /// Waits until `check` returns a value. Fails if all members refuse this client, or if none
    /// answers in time.
    pub(super) async fn wait_for_relay<T>(
        &self,
        relay: &Relay,
        mut check: impl FnMut() -> Option<T>,
    ) -> Result<T, SubscribeError> {
        let requests = || relay.upstream.requests.lock();
        let earlier_failures = requests().failures;
        let refusal = || {
            let requests = requests();
            let failure = requests.failure.clone().filter(|_| requests.failures > earlier_failures);
            failure.filter(|failure| !matches!(failure, SubscribeError::Unreached { .. }))
        };
        let outcome = self.wait_for(|| check().map(Ok).or_else(|| refusal().map(Err)));
        timeout(RELAY_WAIT, outcome).await.unwrap_or_else(|_| {
            let failure = requests().failure.clone();
            Err(failure.unwrap_or_else(|| SubscribeError::unreached("no response yet")))
        })
    }

    /// Uses the first candidate that accepts this client, until that session ends. If none does,
    /// returns the most telling failure.
    async fn use_any(
        &self,
        core: &Arc<Core>,
        relay: &Relay,
        candidates: &[Address],
    ) -> Result<(), SubscribeError> {
        let mut failures = Vec::new();
        for address in candidates {
            let Some(member) = RemoteRef::to_service(core, SERVICE_PATH, address) else { continue };
            let mut rounds = match Rounds::open(self, &relay.upstream, &member).await {
                Ok(rounds) => rounds,
                Err(error) => {
                    failures.push(error);
                    continue;
                }
            };
            tracing::debug!(member = %address, "client subscribes and publishes through a member");
            let ended = tokio::select! { biased;
                () = relay.send_uplink(&member) => Ok(()),
                ended = rounds.run(|_| relay.should_leave(address)) => ended,
            };
            match ended {
                Err(SubscribeError::TooMany) => failures.push(SubscribeError::TooMany),
                _ => return Ok(()),
            }
        }
        let rank = |error: &SubscribeError| match error {
            SubscribeError::Unsupported => 0,
            SubscribeError::Unreached { .. } => 1,
            _ => 2,
        };
        let no_members = || {
            let why = FirstContact::missing(core);
            SubscribeError::unreached(why.as_deref().unwrap_or("no member is known"))
        };
        Err(failures.into_iter().max_by_key(rank).unwrap_or_else(no_members))
    }
}

/// For how long a client's subscriber waits for a relay.
const RELAY_WAIT: Duration = Duration::from_secs(10);
