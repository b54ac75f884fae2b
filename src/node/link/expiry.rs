//! Link expiry: closes links because of their age or because a certificate has changed.
//!
//! A node closes a link in four cases. The first two apply only if `association.max_link_age` is
//! set.
//!
//! 1. **The link has reached its maximum age.** Links between listening nodes are closed at that
//!    age, and are re-established with the current certificates. A client's link stays open,
//!    because a client cannot be dialled.
//! 2. **The peer's certificate is no longer valid.** Any link is closed within `max_link_age` after
//!    the peer's certificate expires or the issuing authority is no longer trusted. A link to a
//!    listening node is closed within seconds. If the members closed their links at different
//!    times, downing could keep the node with the invalid certificate instead of the first member
//!    that disconnected.
//! 3. **This node's client certificate has been replaced with a node certificate.** A peer that has
//!    presented a client certificate is excluded from the cluster for as long as the link exists
//!    (see `peer/client_certificate.rs`). The node therefore re-establishes its links.
//! 4. **The peer's key has been revoked** in the database. The link is dropped within seconds.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{LinkContext, report};
use crate::node::clock::now;
use crate::node::peer::input::Input;
use crate::transport::{LinkError, LinkErrorKind};

/// Tracks a link's age, and decides when the link expires.
pub(super) struct LinkExpiry {
    created_at: Instant,
    max_age: Option<Duration>,
    is_client_link: bool,
    /// The number of batches written since the link expired.
    overdue_batches: u8,
}

impl LinkExpiry {
    pub(super) fn new(context: &LinkContext) -> Self {
        let LinkContext { core, peer, .. } = context;
        let is_client_link = peer.address.is_nowhere() || core.address().is_nowhere();
        Self {
            created_at: now(),
            max_age: core.settings.association.max_link_age,
            is_client_link,
            overdue_batches: 0,
        }
    }

    /// Returns whether the link should be closed now, before the next batch.
    ///
    /// An expired link still writes up to `MAX_OVERDUE_BATCHES` batches, because they may contain
    /// the reply to the last ask.
    pub(super) fn should_close(&mut self, context: &LinkContext) -> bool {
        if !self.has_expired(context) {
            self.overdue_batches = 0;
            return false;
        }
        self.overdue_batches += 1;
        if self.overdue_batches <= MAX_OVERDUE_BATCHES && context.peer.outbox.writable_bytes() > 0 {
            return false;
        }
        let LinkContext { peer, shared, .. } = context;
        if shared.close_reason.get().is_none() {
            let message = format!("this node closed the link {MAX_AGE_SUFFIX}");
            shared.close_reason.get_or_init(|| LinkError::new(LinkErrorKind::Closed, message));
            tracing::info!(
                peer = %peer.address,
                "closing a link that has reached `association.max_link_age`"
            );
        }
        true
    }

    /// Returns the error to report for a link that the peer has closed gracefully, adding the cause
    /// if the link expired.
    pub(super) fn close_reason(&self, context: &LinkContext, error: LinkError) -> LinkError {
        // Allow some slack, because the link may have started slightly earlier on the peer's side.
        let is_old =
            |max_age| !self.is_client_link && now() - self.created_at + POLL_INTERVAL >= max_age;
        match context.shared.close_reason.get() {
            Some(reason) => reason.clone(),
            None if self.max_age.is_some_and(is_old) => {
                LinkError::new(error.kind(), format!("{error} {MAX_AGE_SUFFIX}"))
            }
            None => error,
        }
    }

    /// Returns whether the link has expired.
    ///
    /// Pending asks postpone the expiry for a limited time, because their replies would be lost.
    fn has_expired(&self, context: &LinkContext) -> bool {
        let treated_as_client_since = context.shared.treated_as_client_since.get();
        let peer = &context.peer;
        if self.max_age.is_none() && treated_as_client_since.is_none() {
            return false;
        }
        let now = now();
        let elapsed = |since: &Instant| now.saturating_duration_since(*since);
        // One entry per cause of expiry: `None` if the cause does not apply, and otherwise whether
        // the grace period for pending asks is over.
        let grace_over = [
            treated_as_client_since.map(|since| elapsed(since) >= ASK_GRACE_PERIOD),
            self.max_age.and_then(|max_age| {
                Some(
                    elapsed(context.shared.certificate_invalid_since.get()?)
                        >= phase_duration(context, max_age),
                )
            }),
            self.max_age
                .filter(|max_age| !self.is_client_link && elapsed(&self.created_at) >= *max_age)
                .map(|max_age| elapsed(&self.created_at) >= max_age * 2),
        ];
        if grace_over == [None; 3] || peer.gate().active != Some(context.link) {
            return false;
        }
        let has_pending_asks =
            || peer.asks.len() > 0 || peer.unanswered.load(Ordering::Acquire) > 0;
        grace_over.contains(&Some(true)) || !has_pending_asks()
    }
}

/// Closes the link once the peer's certificate is no longer valid.
///
/// Tries a graceful close first, and then drops the link unconditionally, because the peer could
/// keep sending forever without reading.
pub(super) async fn watch_peer_certificate(context: &LinkContext) {
    let max_age = context.core.settings.association.max_link_age;
    let names = &context.peer_names;
    let (Some(max_age), Some(names)) = (max_age, names) else { return };
    let phase = phase_duration(context, max_age);
    let fault = loop {
        if has_ended_within(phase, context).await {
            return;
        }
        if let Some(fault) = names.revalidate() {
            break fault;
        }
    };
    let reason = format!("the certificate of the peer {fault}");
    tracing::info!(
        peer = %context.peer.address,
        reason,
        "closing a link because the peer's certificate is no longer valid"
    );
    let error = LinkError::new(LinkErrorKind::PeerCertificate, reason);
    context.shared.close_reason.get_or_init(|| error.clone());
    context.shared.certificate_invalid_since.get_or_init(now);
    for _ in 0..2 {
        context.shared.cork.wake();
        if has_ended_within(phase, context).await {
            return;
        }
    }
    report(context, Input::Lost { link: context.link, error, is_fault: false }).await;
}

/// Drops the link once the peer's key has been revoked.
pub(super) async fn watch_peer_key(context: &LinkContext) {
    let Some(names) = &context.peer_names else { return };
    let interval =
        if context.peer.address.is_nowhere() { CLIENT_KEY_INTERVAL } else { POLL_INTERVAL };
    // A dialled link may start before the peer has been authenticated.
    while names.is_revocable() || !names.is_authenticated() {
        if has_ended_within(interval, context).await {
            return;
        }
        if let Some(fault) = names.is_revocable().then(|| names.revalidate()).flatten() {
            tracing::warn!(peer = %context.peer.address, "closing a link whose key was revoked");
            let reason = format!("the key of the peer {fault}");
            let error = LinkError::new(LinkErrorKind::Authentication, reason);
            report(context, Input::Lost { link: context.link, error, is_fault: false }).await;
            return;
        }
    }
}

/// Closes the link gracefully once this node, which presented a client certificate to the peer, has
/// a node certificate.
///
/// Does nothing on a node that cannot be dialled, because such a node is a client regardless of its
/// certificate.
pub(super) async fn watch_own_certificate(context: &LinkContext) {
    let LinkContext { core, peer, shared, .. } = context;
    if core.address().is_nowhere() {
        return;
    }
    while core.client_only_reason(&peer.address).is_some() {
        if has_ended_within(POLL_INTERVAL, context).await {
            return;
        }
    }
    if !peer.view().identity.dialled_as_client {
        return;
    }
    tracing::info!(
        peer = %peer.address,
        "reconnecting because this node's certificate is no longer client-only"
    );
    let message = "this node is reconnecting because it is no longer a client";
    shared.close_reason.get_or_init(|| LinkError::new(LinkErrorKind::Closed, message));
    shared.treated_as_client_since.get_or_init(now);
    shared.cork.wake();
    while !has_ended_within(POLL_INTERVAL, context).await {
        shared.cork.wake();
    }
    // This node has to dial, because a peer that dials this node without encryption sees no
    // certificate.
    peer.request_dial();
    peer.redial_now();
}

/// Returns the duration of each phase of closing a link whose certificate is invalid. See
/// [`PHASE_DIVISOR`].
fn phase_duration(context: &LinkContext, max_age: Duration) -> Duration {
    if context.peer.address.is_nowhere() { max_age / PHASE_DIVISOR } else { POLL_INTERVAL }
}

async fn has_ended_within(duration: Duration, context: &LinkContext) -> bool {
    tokio::time::timeout(duration, context.closing.cancelled()).await.is_ok()
}

const MAX_AGE_SUFFIX: &str = "at its maximum age (`association.max_link_age`)";
/// The divisor of `max_link_age` that gives the duration of a phase for a client's link. There are
/// three phases: detecting the invalid certificate, finishing pending asks, and waiting for the
/// peer to disconnect.
const PHASE_DIVISOR: u32 = 4;
/// The maximum number of batches that a link writes after it has expired.
const MAX_OVERDUE_BATCHES: u8 = 8;
/// The interval at which a node checks its own certificate and the certificates of other nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a node checks the key of a client.
const CLIENT_KEY_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum time for which pending asks delay the reconnection of a node that has become
/// eligible for membership.
const ASK_GRACE_PERIOD: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    use super::*;
    use crate::address::Address;
    use crate::event::NodeEvent;
    use crate::node::Context;
    use crate::node::observers::{EventStream, Observed};
    use crate::transport::mock_certificates::{MockCertificates, client_certificate};
    use crate::transport::{InProcessNetwork, PeerCertificate};
    use crate::{AssociationState, Node, Settings};

    /// Starts a node with a maximum link age of one minute, and returns the node with a counter.
    ///
    /// Setting the counter to `n` makes the first `n` certificates that the node has seen expire.
    async fn start(net: &InProcessNetwork) -> (Node, Arc<AtomicU64>) {
        let seen = AtomicU64::new(0);
        let expired = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&expired);
        let certificate = move || {
            let number = seen.fetch_add(1, Ordering::Relaxed);
            let expired = Arc::clone(&expired);
            let has_expired = move || number < expired.load(Ordering::Relaxed);
            let revalidate = Box::new(move || has_expired().then(|| "has expired".to_owned()));
            Some(PeerCertificate { revalidate, ..client_certificate() })
        };
        let mut settings = Settings::local();
        settings.association.max_link_age = Some(MINUTE);
        let node = Node::builder("Test").listen("mem://server:1").settings(settings);
        let node = node.transport(MockCertificates::new(net, certificate)).start().await.unwrap();
        let double = async |number: u32, cx: &mut Context| cx.reply(&(2 * number));
        node.spawn("/user/double", double).unwrap();
        (node, counter)
    }

    fn is_up(node: &Node, peer: &Address) -> bool {
        let with_peer =
            node.associations().into_iter().find(|association| association.address == *peer);
        with_peer.is_some_and(|association| association.state == AssociationState::Up)
    }

    async fn next_down_reason(events: &mut EventStream) -> String {
        loop {
            let event = tokio::time::timeout(MINUTE, events.next()).await.unwrap().unwrap();
            if let Observed::Item(NodeEvent::AssociationDown { why: reason, .. }) = event {
                return reason;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn both_sides_report_max_age_as_close_reason() {
        let net = InProcessNetwork::new();
        let (server, _) = start(&net).await;
        let mut settings = Settings::local();
        // Use a slightly higher limit here, so that the server closes the link.
        settings.association.max_link_age = Some(MINUTE + Duration::from_millis(900));
        let node = Node::builder("Test").listen("mem://ada:1").transport(net).settings(settings);
        let node = node.start().await.unwrap();
        let mut server_events = server.events();
        let mut node_events = node.events();
        let double = node.resolve(server.path("/user/double").unwrap()).unwrap();
        assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
        tokio::time::sleep(MINUTE).await;
        assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
        assert_eq!(
            next_down_reason(&mut server_events).await,
            format!("this node closed the link {MAX_AGE_SUFFIX}")
        );
        assert_eq!(
            next_down_reason(&mut node_events).await,
            format!("the peer closed the link {MAX_AGE_SUFFIX}")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn client_link_lasts_until_certificate_expires_then_reconnects() {
        let net = InProcessNetwork::new();
        let (server, expired) = start(&net).await;
        let client = Node::builder("Test").client().settings(Settings::local()).transport(net);
        let client = client.start().await.unwrap();
        let double = client.resolve(server.path("/user/double").unwrap()).unwrap();
        let mut events = [server.events(), client.events()];
        for links in 1..4 {
            assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
            tokio::time::sleep(10 * MINUTE).await;
            assert!(is_up(&server, &client.address()), "a client's link must stay open");
            assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
            assert_eq!(client.associations()[0].activations, links);

            expired.store(links, Ordering::Relaxed);
            tokio::time::sleep(MINUTE).await;
            assert!(!is_up(&server, &client.address()), "the link outlived its certificate");
            assert_eq!(
                next_down_reason(&mut events[0]).await,
                "the certificate of the peer has expired"
            );
            assert_eq!(next_down_reason(&mut events[1]).await, "the peer closed the link");
        }
        assert_eq!((client.stats().possibly_lost, client.stats().dead_letters_total()), (0, 0));
    }

    #[cfg(feature = "testkit")]
    #[tokio::test(start_paused = true)]
    async fn peer_with_expired_certificate_is_disconnected_by_force() {
        use crate::testkit::raw::RawPeer;

        let net = InProcessNetwork::new();
        let (server, expired) = start(&net).await;
        let client: Address = "mem://Test@client-7.invalid:1".parse().unwrap();
        let claimed = crate::UniqueAddress::new(client.clone(), crate::Uid::new(7));
        let address = server.address();
        let mut raw = RawPeer::dial(&net, &address, claimed).await.unwrap();
        raw.join().await;
        for second in 0..180 {
            if second == 120 {
                expired.store(1, Ordering::Relaxed);
            }
            raw.tell("/user/nobody", "bincode:tellwire.v1.u32", &[4]).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            if !is_up(&server, &client) {
                assert!(second >= 120, "{second}");
                return;
            }
        }
        panic!("the link was not closed");
    }

    #[tokio::test(start_paused = true)]
    async fn node_links_close_within_seconds_of_certificate_expiry() {
        let net = InProcessNetwork::new();
        let (server, expired) = start(&net).await;
        let mut nodes = Vec::new();
        for name in ["mem://ada:1", "mem://bob:1"] {
            let node = Node::builder("Test").listen(name).transport(net.clone());
            let node = node.settings(Settings::local()).start().await.unwrap();
            let double = node.resolve(server.path("/user/double").unwrap()).unwrap();
            assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
            nodes.push(node);
            tokio::time::sleep(MINUTE / 10).await;
        }
        expired.store(2, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(4)).await;
        for link in server.associations() {
            assert!(link.state != AssociationState::Up || link.activations > 1, "{link:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn link_with_revoked_key_closes_without_max_age() {
        let net = InProcessNetwork::new();
        let revoked_at = now() + MINUTE;
        let key = move || {
            let revalidate = Box::new(move || (now() >= revoked_at).then(String::new));
            Some(PeerCertificate { revalidate, is_revocable: true, ..client_certificate() })
        };
        let server = Node::builder("Test").listen("mem://server:1");
        let server = server.transport(MockCertificates::new(&net, key)).start().await.unwrap();
        server.spawn("/user/echo", async |(): (), cx: &mut Context| cx.reply(&())).unwrap();
        let client = Node::builder("Test").client().transport(net).start().await.unwrap();
        let echo = client.resolve(server.path("/user/echo").unwrap()).unwrap();
        assert_eq!(echo.ask::<(), ()>(&(), MINUTE).await, Ok(()));
        let mut events = server.events();
        tokio::time::sleep(MINUTE / 2).await;
        next_down_reason(&mut events).await;
        assert!((revoked_at..=revoked_at + 2 * CLIENT_KEY_INTERVAL).contains(&now()));
    }

    #[tokio::test(start_paused = true)]
    async fn expired_link_writes_pending_reply_before_closing() {
        let net = InProcessNetwork::new();
        let (server, _) = start(&net).await;
        let node =
            Node::builder("Test").listen("mem://ada:1").transport(net).start().await.unwrap();
        let double = node.resolve(server.path("/user/double").unwrap()).unwrap();
        for _ in 0..1_000 {
            assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
            tokio::time::sleep(Duration::from_millis(230)).await;
        }
        assert_eq!(server.associations()[0].activations, 4);
    }

    const MINUTE: Duration = Duration::from_secs(60);
}
