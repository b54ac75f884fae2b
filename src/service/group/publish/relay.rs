//! A client's relay: the member through which the client subscribes and publishes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::error::{PublishError, SubscribeError};
use super::hub::Hub;
use super::item::Messages;
use super::outage::Outage;
use super::pdu::SERVICE_PATH;
use super::rounds::{MAX_RETRY_DELAY, MIN_RETRY_DELAY, Rounds};
use super::uplink::{Uplink, UplinkSender};
use super::upstream::Upstream;
use crate::address::Address;
use crate::backoff::Backoff;
use crate::event::Reason;
use crate::node::RemoteRef;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::catalog::{NODES, Replica};
use crate::service::first_contact::FirstContact;

pub(super) struct Relay {
    replica: Arc<Replica>,
    pub(super) upstream: Arc<Upstream>,
    uplink: Uplink,
}

impl Relay {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        let upstream = Arc::<Upstream>::default();
        let listener = Arc::clone(&upstream);
        replica.listen(move |changed| {
            if changed.contains_key(NODES) {
                listener.wake.notify_one();
            }
        });
        Self { replica, upstream, uplink: Uplink::new() }
    }

    pub(super) fn publish(&self, core: &Core, messages: Messages<'_>) -> Result<(), PublishError> {
        if self.upstream.requests.lock().failure == Some(SubscribeError::NotAllowed) {
            return Err(PublishError::NotAllowed);
        }
        self.uplink.push(core, messages)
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
}

impl Hub {
    /// Keeps a session with some member, until the client stops.
    pub(super) async fn use_relays(self: Arc<Self>, core: Arc<Core>) {
        let Some(relay) = &self.relay else { return };
        let mut uplink = relay.uplink.sender();
        self.ended.run_until_cancelled(self.retry_relays(&core, relay, &mut uplink)).await;
        uplink.close(&core);
    }

    async fn retry_relays(&self, core: &Arc<Core>, relay: &Relay, uplink: &mut UplinkSender<'_>) {
        let mut rng = fastrand::Rng::with_seed(core.entropy.next_u64());
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut failing_since = now();
        let mut outage = Outage::default();
        loop {
            drop(timeout(MAX_RETRY_DELAY, relay.replica.wait_for_sync()).await);
            let candidates = relay.candidates(&mut rng);
            match self.use_any(core, relay, uplink, &candidates).await {
                Ok(()) => {
                    backoff.reset();
                    failing_since = now();
                    outage = Outage::default();
                }
                Err(error) => {
                    relay.upstream.requests.lock().fail(error.clone());
                    self.progress.notify_all();
                    outage.record(self, core, None, &error);
                    if error == SubscribeError::NotAllowed {
                        uplink.discard(core, Reason::NotAccepted, &error.to_string());
                    } else if now() - failing_since >= core.settings.association.give_up_after {
                        uplink.discard(core, Reason::Unreachable, &error.to_string());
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
        generation: u64,
        mut check: impl FnMut() -> Option<T>,
    ) -> Result<T, SubscribeError> {
        let requests = || relay.upstream.requests.lock();
        let earlier_failures = requests().failures;
        let refusal = || {
            let requests = requests();
            let failure = requests.failure.clone().filter(|_| requests.failures > earlier_failures);
            failure.filter(|failure| !matches!(failure, SubscribeError::Unreached { .. }))
        };
        let outcome =
            self.progress.wait_for(generation, || check().map(Ok).or_else(|| refusal().map(Err)));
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
        uplink: &mut UplinkSender<'_>,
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
                () = uplink.send_to(&member) => Ok(()),
                ended = rounds.run(|_| relay.should_leave(address)) => ended,
            };
            match ended {
                Err(SubscribeError::TooMany) => failures.push(SubscribeError::TooMany),
                _ => return Ok(()),
            }
        }
        let is_refusal =
            |error: &SubscribeError| !matches!(error, SubscribeError::Unreached { .. });
        let no_members = || {
            let why = FirstContact::missing(core);
            SubscribeError::unreached(why.as_deref().unwrap_or("no member is known"))
        };
        Err(failures.into_iter().max_by_key(is_refusal).unwrap_or_else(no_members))
    }
}

/// For how long a client's subscriber waits for a relay.
const RELAY_WAIT: Duration = Duration::from_secs(10);
