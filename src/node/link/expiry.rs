//! Link expiry: closes links because a certificate or key has changed.
//!
//! A node closes a link in four cases.
//!
//! 1. **The peer's certificate is no longer valid,** because it has expired or its authority is no
//!    longer trusted. A client's link is closed within a minute. A link between listening nodes is
//!    closed within seconds: if the members closed their links at different times, downing could
//!    keep the node with the invalid certificate instead of the first member that disconnected.
//! 2. **The peer's key has been revoked** in the database. The link is dropped within seconds.
//! 3. **This node's certificate has been renewed.** The node reconnects its links one at a time, so
//!    that the first case does not close all of them when the previous certificate expires. A
//!    client cannot be dialled, so its link stays open until the client finds the previous
//!    certificate invalid, and reconnects.
//! 4. **This node's client certificate has been replaced with a node certificate.** A peer that has
//!    presented a client certificate is excluded from the cluster for as long as the link exists
//!    (see `peer/client_certificate.rs`). The node therefore reconnects all links at once.
//!
//! [`watch`] decides that a link should close, and the writer closes it between two batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::{LinkContext, report};
use crate::node::clock::now;
use crate::node::peer::input::Input;
use crate::transport::{LinkError, LinkErrorKind, PeerNames};

/// The requests to close a link, as a set of bits that the writer reads with a single load.
#[derive(Debug, Default)]
pub(super) struct CloseRequests(AtomicU8);

/// A request to close a link gracefully.
#[derive(Clone, Copy)]
enum Request {
    /// Close once no ask is pending, because its reply would be lost.
    WhenIdle = 1,
    /// Like `WhenIdle`, but withdrawn at the end of the link's turn to reconnect.
    DuringTurn = 2,
    /// Close even if asks are pending.
    Now = 4,
}

/// The writer's side of link expiry.
#[derive(Default)]
pub(super) struct LinkExpiry {
    /// The number of batches written since the link expired.
    overdue_batches: u8,
}

/// The turn to reconnect with a renewed certificate, which one link of a node holds at a time.
struct RenewalTurn(Semaphore);

impl LinkExpiry {
    /// Returns whether the link should be closed now, before the next batch.
    ///
    /// An expired link still writes up to `MAX_OVERDUE_BATCHES` batches, because they may contain
    /// the reply to the last ask.
    pub(super) fn should_close(&mut self, context: &LinkContext) -> bool {
        if !has_expired(context) {
            self.overdue_batches = 0;
            return false;
        }
        self.overdue_batches += 1;
        if self.overdue_batches <= MAX_OVERDUE_BATCHES && context.peer.outbox.writable_bytes() > 0 {
            return false;
        }
        // All other causes have set their reason in advance, because they cannot be withdrawn.
        context.shared.close_reason.get_or_init(renewal_reason);
        true
    }
}

/// Watches the certificates of a link until the link has ended.
pub(super) async fn watch(context: &LinkContext) {
    let certified = async {
        if let Some(names) = &context.peer_names {
            tokio::join!(watch_peer(context, names), watch_renewal(context, names));
        }
    };
    tokio::join!(certified, watch_own_usage(context));
}

fn has_expired(context: &LinkContext) -> bool {
    let LinkContext { peer, shared, link, .. } = context;
    let requests = shared.close_requests.0.load(Ordering::Acquire);
    if requests == 0 || peer.gate().active != Some(*link) {
        return false;
    }
    let has_pending_asks = || peer.asks.len() > 0 || peer.unanswered.load(Ordering::Acquire) > 0;
    requests & Request::Now as u8 != 0 || !has_pending_asks()
}

/// Closes the link once the peer's certificate is no longer valid, or its key has been revoked.
async fn watch_peer(context: &LinkContext, names: &PeerNames) {
    let fault = loop {
        if has_ended_within(check_interval(context), context).await {
            return;
        }
        if let Some(fault) = names.revalidate() {
            break fault;
        }
    };
    if names.is_revocable() {
        tracing::warn!(peer = %context.peer.address, "closing a link whose key was revoked");
        let reason = format!("the key of the peer {fault}");
        drop_link(context, LinkError::new(LinkErrorKind::Authentication, reason)).await;
    } else {
        close_invalid(context, format!("the certificate of the peer {fault}")).await;
    }
}

/// Tries a graceful close first, and then drops the link unconditionally, because the peer could
/// keep sending forever without reading.
async fn close_invalid(context: &LinkContext, reason: String) {
    let LinkContext { core, peer, shared, .. } = context;
    tracing::info!(
        peer = %peer.address,
        reason,
        "closing a link because the peer's certificate is no longer valid"
    );
    let error = LinkError::new(LinkErrorKind::PeerCertificate, reason);
    shared.close_reason.get_or_init(|| error.clone());
    let is_client = core.address().is_nowhere();
    let phase = if is_client || peer.address.is_nowhere() { CLIENT_PHASE } else { POLL_INTERVAL };
    let has_ended = close_within(Request::WhenIdle, phase, context).await
        || close_within(Request::Now, phase, context).await;
    if !has_ended {
        drop_link(context, error).await;
    }
    if is_client {
        // The peer may have a renewed certificate, and cannot dial this node.
        redial_when_ended(context).await;
    }
}

/// Reconnects the link once this node has a certificate other than the one that it presented.
async fn watch_renewal(context: &LinkContext, names: &PeerNames) {
    let LinkContext { core, peer, shared, .. } = context;
    if peer.address.is_nowhere() {
        return;
    }
    while !names.is_own_renewed() {
        if has_ended_within(POLL_INTERVAL, context).await {
            return;
        }
    }
    if names.is_client_only() {
        // The peer listens, but its certificate cannot answer a dial.
        return;
    }
    let mut deadline = None;
    let turns = core.slots.get_or_init(|| Arc::new(RenewalTurn(Semaphore::new(1))));
    // The semaphore is fair, so a busy link lets the other links go first after each attempt.
    while let Some(Ok(_turn)) = context.closing.run_until_cancelled(turns.0.acquire()).await {
        let deadline = *deadline.get_or_insert(now() + RENEWAL_GRACE_PERIOD);
        let request = if now() < deadline { Request::DuringTurn } else { Request::Now };
        let has_ended = close_within(request, POLL_INTERVAL, context).await;
        // The writer runs in this task, so it cannot close the link between these two statements.
        shared.close_requests.0.fetch_and(!(Request::DuringTurn as u8), Ordering::AcqRel);
        if has_ended || shared.close_reason.get().is_some() {
            tracing::info!(peer = %peer.address, "reconnecting with the renewed certificate");
            // A peer that never closes its side must not keep the turn.
            if !has_ended_within(CLOSE_TIMEOUT, context).await {
                drop_link(context, renewal_reason()).await;
            }
            redial_when_ended(context).await;
            core.tasks.cancel.run_until_cancelled(wait_for_new_link(context)).await;
            return;
        }
    }
}

/// Waits until the peer has accepted a new link, for at most `RECONNECT_TIMEOUT`. A certificate
/// that the peers reject then costs one link, instead of all links within seconds.
async fn wait_for_new_link(context: &LinkContext) {
    let deadline = now() + RECONNECT_TIMEOUT;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let active = context.peer.gate().active;
        if active.is_some_and(|link| link != context.link) || now() >= deadline {
            return;
        }
    }
}

/// Reconnects the link once this node, which presented a client certificate to the peer, has a node
/// certificate.
///
/// Does nothing on a node that cannot be dialled, because such a node is a client regardless of its
/// certificate.
async fn watch_own_usage(context: &LinkContext) {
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
    if !close_within(Request::WhenIdle, ASK_GRACE_PERIOD, context).await {
        close_within(Request::Now, POLL_INTERVAL, context).await;
    }
    // This node has to dial, because a peer that dials this node without encryption sees no
    // certificate.
    redial_when_ended(context).await;
}

/// Asks the writer to close the link, and returns whether the link has ended within `duration`.
async fn close_within(request: Request, duration: Duration, context: &LinkContext) -> bool {
    let deadline = now() + duration;
    context.shared.close_requests.0.fetch_or(request as u8, Ordering::AcqRel);
    while now() < deadline {
        // The end of an ask does not wake the writer.
        context.shared.cork.wake();
        if has_ended_within(POLL_INTERVAL, context).await {
            return true;
        }
    }
    false
}

async fn drop_link(context: &LinkContext, error: LinkError) {
    report(context, Input::Lost { link: context.link, error, is_fault: false }).await;
}

async fn redial_when_ended(context: &LinkContext) {
    context.closing.cancelled().await;
    if !context.core.is_stopping() {
        context.peer.request_dial();
        context.peer.redial_now();
    }
}

fn renewal_reason() -> LinkError {
    LinkError::new(LinkErrorKind::Closed, "this node is reconnecting with its renewed certificate")
}

fn check_interval(context: &LinkContext) -> Duration {
    if context.peer.address.is_nowhere() { CLIENT_CHECK_INTERVAL } else { POLL_INTERVAL }
}

async fn has_ended_within(duration: Duration, context: &LinkContext) -> bool {
    tokio::time::timeout(duration, context.closing.cancelled()).await.is_ok()
}

/// The maximum number of batches that a link writes after it has expired.
const MAX_OVERDUE_BATCHES: u8 = 8;
/// The interval at which a node checks its own certificate and the certificates of other nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a node checks the certificate or key of a client.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a client's link with an invalid certificate waits for pending asks, and then for the
/// peer to disconnect. The check and both phases take less than a minute.
const CLIENT_PHASE: Duration = Duration::from_secs(20);
/// The maximum time for which pending asks delay the reconnection of a node that has become
/// eligible for membership.
const ASK_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long a link waits for a moment without pending asks after a renewal.
const RENEWAL_GRACE_PERIOD: Duration = Duration::from_secs(5 * 60);
/// How long a renewal waits for the peer to close its side of a link.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a renewal waits for a link to come back before it closes the next link.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5 * 60);

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;
    use crate::address::Address;
    use crate::event::NodeEvent;
    use crate::node::Context;
    use crate::node::observers::{EventStream, Observed};
    use crate::transport::mock_certificates::{MockCertificates, client_certificate};
    use crate::transport::{InProcessNetwork, PeerCertificate};
    use crate::{AssociationState, Node, Settings};

    /// Starts a node whose peers present client certificates, and returns it with a counter.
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
        let node = Node::builder("Test").listen("mem://server:1").settings(Settings::local());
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
    async fn link_with_revoked_key_closes() {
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
        assert!((revoked_at..=revoked_at + 2 * CLIENT_CHECK_INTERVAL).contains(&now()));
    }

    /// Starts a node that doubles numbers, and whose certificate is renewed with each increment of
    /// the returned counter.
    async fn start_renewing(net: &InProcessNetwork) -> (Node, Arc<AtomicU64>) {
        let renewals = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&renewals);
        let certificate = move || {
            let renewals = Arc::clone(&renewals);
            let presented = renewals.load(Ordering::Relaxed);
            let is_own_renewed = Box::new(move || renewals.load(Ordering::Relaxed) > presented);
            Some(PeerCertificate { is_client_only: false, is_own_renewed, ..client_certificate() })
        };
        let node = Node::builder("Test").listen("mem://server:1");
        let node = node.transport(MockCertificates::new(net, certificate).in_both_directions());
        let node = node.start().await.unwrap();
        let double = async |number: u32, cx: &mut Context| cx.reply(&(2 * number));
        node.spawn("/user/double", double).unwrap();
        (node, counter)
    }

    /// Starts a node, and connects it to `server`.
    async fn connect(net: &InProcessNetwork, name: &str, server: &Node) -> Node {
        let node = Node::builder("Test").listen(format!("mem://{name}:1"));
        let node = node.transport(net.clone()).start().await.unwrap();
        let double = node.resolve(server.path("/user/double").unwrap()).unwrap();
        assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
        node
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_reconnects_nodes_one_at_a_time_and_keeps_clients() {
        let net = InProcessNetwork::new();
        let (server, renewals) = start_renewing(&net).await;
        let mut nodes = Vec::new();
        for name in ["ada", "bob", "cyd", "dan"] {
            nodes.push(connect(&net, name, &server).await);
        }
        let client = Node::builder("Test").client().transport(net).start().await.unwrap();
        let double = client.resolve(server.path("/user/double").unwrap()).unwrap();
        assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
        let mut events = server.events();
        renewals.fetch_add(1, Ordering::Relaxed);
        for _ in &nodes {
            let reason = next_down_reason(&mut events).await;
            assert!(reason.contains("renewed certificate"), "{reason}");
            let down = nodes.iter().filter(|node| !is_up(&server, &node.address()));
            assert!(down.count() <= 1, "several links are down at the same time");
        }
        tokio::time::sleep(10 * MINUTE).await;
        for node in &nodes {
            assert!(is_up(&server, &node.address()));
            assert_eq!(node.associations()[0].activations, 2);
        }
        assert_eq!(client.associations()[0].activations, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_pauses_while_a_link_does_not_come_back() {
        let net = InProcessNetwork::new();
        let renewed_at = now() + MINUTE;
        // Dials of a peer with a client-only certificate fail.
        let certificate = move || {
            let is_own_renewed = Box::new(move || now() >= renewed_at);
            let is_client_only = now() >= renewed_at;
            Some(PeerCertificate { is_client_only, is_own_renewed, ..client_certificate() })
        };
        let server = Node::builder("Test").listen("mem://server:1");
        let server = server.transport(MockCertificates::new(&net, certificate));
        let server = server.start().await.unwrap();
        let double = async |number: u32, cx: &mut Context| cx.reply(&(2 * number));
        server.spawn("/user/double", double).unwrap();
        let nodes = [connect(&net, "ada", &server).await, connect(&net, "bob", &server).await];
        tokio::time::sleep(RECONNECT_TIMEOUT).await;
        assert_eq!(nodes.iter().filter(|node| is_up(&server, &node.address())).count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn pending_ask_delays_only_its_own_link_and_only_for_the_grace_period() {
        let net = InProcessNetwork::new();
        let (server, renewals) = start_renewing(&net).await;
        let stuck = async |(): (), _: &mut Context| std::future::pending::<()>().await;
        server.spawn("/user/stuck", stuck).unwrap();
        let busy = connect(&net, "busy", &server).await;
        let idle = connect(&net, "idle", &server).await;
        let stuck = busy.resolve(server.path("/user/stuck").unwrap()).unwrap();
        let ask = tokio::spawn(async move { stuck.ask::<(), ()>(&(), 60 * MINUTE).await });
        renewals.fetch_add(1, Ordering::Relaxed);
        let activations = || [&busy, &idle].map(|node| node.associations()[0].activations);
        tokio::time::sleep(RENEWAL_GRACE_PERIOD).await;
        assert_eq!((activations(), ask.is_finished()), ([1, 2], false));
        tokio::time::sleep(MINUTE).await;
        assert_eq!((activations(), ask.is_finished()), ([2, 2], true));
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_loses_neither_tells_nor_pending_replies() {
        let net = InProcessNetwork::new();
        let (server, renewals) = start_renewing(&net).await;
        let count = Arc::<AtomicU64>::default();
        let received = Arc::clone(&count);
        let in_order = move |number: u64, _: &mut Context| {
            count.fetch_add(u64::from(count.load(Ordering::Relaxed) == number), Ordering::Relaxed);
            std::future::ready(())
        };
        server.spawn("/user/count", in_order).unwrap();
        let node = connect(&net, "ada", &server).await;
        let double = node.resolve(server.path("/user/double").unwrap()).unwrap();
        let count = node.resolve(server.path("/user/count").unwrap()).unwrap();
        for round in 0..1_000_u64 {
            renewals.store(round / 250, Ordering::Relaxed);
            for number in 10 * round..10 * (round + 1) {
                count.send(&number).await.unwrap();
            }
            assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
            tokio::time::sleep(Duration::from_millis(230)).await;
        }
        assert_eq!(server.associations()[0].activations, 4);
        assert_eq!((received.load(Ordering::Relaxed), node.stats().possibly_lost), (10_000, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn client_reconnects_when_previous_certificate_of_node_expires() {
        let net = InProcessNetwork::new();
        let expires_at = now() + MINUTE;
        let certificate = move || {
            let is_previous = now() < expires_at;
            let has_expired = move || is_previous && now() >= expires_at;
            let revalidate = Box::new(move || has_expired().then(|| "has expired".to_owned()));
            Some(PeerCertificate { is_client_only: false, revalidate, ..client_certificate() })
        };
        let server = Node::builder("Test").listen("mem://server:1").transport(net.clone());
        let server = server.start().await.unwrap();
        let slow = async |(): (), cx: &mut Context| {
            tokio::time::sleep(MINUTE + CLIENT_PHASE / 2).await;
            cx.reply(&()).unwrap();
        };
        server.spawn("/user/slow", slow).unwrap();
        let transport = MockCertificates::new(&net, certificate).in_both_directions();
        let client = Node::builder("Test").client().transport(transport).start().await.unwrap();
        let slow = client.resolve(server.path("/user/slow").unwrap()).unwrap();
        assert_eq!(slow.ask::<(), ()>(&(), 2 * MINUTE).await, Ok(()));
        tokio::time::sleep(MINUTE / 2).await;
        assert!(is_up(&server, &client.address()));
        assert_eq!(client.associations()[0].activations, 2);
    }

    const MINUTE: Duration = Duration::from_secs(60);
}
