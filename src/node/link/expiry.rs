//! Link expiry: closes links because of their age or because a certificate has changed.
//!
//! A node closes a link in three cases. The first two apply only if `association.max_link_age` is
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
//!    (see [`outsider`](crate::node::peer)). The node therefore re-establishes its links.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{LinkContext, report};
use crate::node::clock::now;
use crate::node::peer::input::Input;
use crate::transport::{LinkError, LinkErrorKind};

/// Tracks a link's age, and decides when the link expires.
pub(super) struct Age {
    born: Instant,
    most: Option<Duration>,
    is_of_client: bool,
    /// The number of batches written since the link expired.
    overdue: u8,
}

impl Age {
    pub(super) fn new(context: &LinkContext) -> Self {
        let LinkContext { core, peer, .. } = context;
        let is_of_client = peer.address.is_nowhere() || core.address().is_nowhere();
        Self { born: now(), most: core.settings.association.max_link_age, is_of_client, overdue: 0 }
    }

    /// Returns whether the link should be closed now, before the next batch.
    ///
    /// An expired link still writes up to `LAST_BATCHES` batches, because they may contain the
    /// reply to the last ask.
    pub(super) fn ends(&mut self, context: &LinkContext) -> bool {
        if !self.is_over(context) {
            self.overdue = 0;
            return false;
        }
        self.overdue += 1;
        if self.overdue <= LAST_BATCHES && context.peer.outbox.writable_bytes() > 0 {
            return false;
        }
        let LinkContext { peer, shared, .. } = context;
        if shared.own_reason.get().is_none() {
            let message = format!("this node has ended the link {AT_ITS_AGE}");
            shared.own_reason.get_or_init(|| LinkError::new(LinkErrorKind::Closed, message));
            tracing::info!(peer = %peer.address, "a link ends at `association.max_link_age`");
        }
        true
    }

    /// Returns the error to report for a link that the peer has closed gracefully, adding the cause
    /// if the link expired.
    pub(super) fn why_closed(&self, context: &LinkContext, error: LinkError) -> LinkError {
        // Allow some slack, because the link may have started slightly earlier on the peer's side.
        let is_old = |most| !self.is_of_client && now() - self.born + BETWEEN_LOOKS >= most;
        match context.shared.own_reason.get() {
            Some(own) => own.clone(),
            None if self.most.is_some_and(is_old) => {
                LinkError::new(error.kind(), format!("{error} {AT_ITS_AGE}"))
            }
            None => error,
        }
    }

    /// Returns whether the link has expired.
    ///
    /// Pending asks postpone the expiry for a limited time, because their replies would be lost.
    fn is_over(&self, context: &LinkContext) -> bool {
        let (misjudged, peer) = (context.shared.misjudged.get(), &context.peer);
        if self.most.is_none() && misjudged.is_none() {
            return false;
        }
        let now = now();
        let past = |since: &Instant| now.saturating_duration_since(*since);
        // One entry per cause of expiry: `None` if the cause does not apply, and otherwise whether
        // the grace period for pending asks is over.
        let is_late = [
            misjudged.map(|since| past(since) >= PATIENCE),
            self.most.and_then(|most| {
                Some(past(context.shared.unwelcome.get()?) >= part(context, most))
            }),
            self.most
                .filter(|most| !self.is_of_client && past(&self.born) >= *most)
                .map(|most| past(&self.born) >= most * 2),
        ];
        if is_late == [None; 3] || peer.gate().active != Some(context.link) {
            return false;
        }
        let is_asking = || peer.asks.len() > 0 || peer.unanswered.load(Ordering::Acquire) > 0;
        is_late.contains(&Some(true)) || !is_asking()
    }
}

/// Closes the link once the peer's certificate is no longer valid.
///
/// Tries a graceful close first, and then drops the link unconditionally, because the peer could
/// keep sending forever without reading.
pub(super) async fn watch_right(context: &LinkContext) {
    let (most, names) = (context.core.settings.association.max_link_age, &context.peer_names);
    let (Some(most), Some(names)) = (most, names) else { return };
    let part = part(context, most);
    let fault = loop {
        if has_ended_within(part, context).await {
            return;
        }
        if let Some(fault) = names.fault() {
            break fault;
        }
    };
    let why = format!("the certificate of the peer {fault}");
    tracing::info!(peer = %context.peer.address, why, "a link ends");
    let error = LinkError::new(LinkErrorKind::PeerCertificate, why);
    context.shared.own_reason.get_or_init(|| error.clone());
    context.shared.unwelcome.get_or_init(now);
    for _ in 0..2 {
        context.shared.cork.wake();
        if has_ended_within(part, context).await {
            return;
        }
    }
    report(context, Input::Lost { link: context.link, error, is_fault: false }).await;
}

/// Closes the link gracefully once this node, which presented a client certificate to the peer, has
/// a node certificate.
///
/// Does nothing on a node that cannot be dialled, because such a node is a client regardless of its
/// certificate.
pub(super) async fn watch_own_right(context: &LinkContext) {
    let LinkContext { core, peer, shared, .. } = context;
    if core.address().is_nowhere() {
        return;
    }
    while core.why_no_member(&peer.address).is_some() {
        if has_ended_within(BETWEEN_LOOKS, context).await {
            return;
        }
    }
    if !peer.view().takes_for_client {
        return;
    }
    tracing::info!(peer = %peer.address, "a link is made anew, with a certificate that is not for clients alone");
    let message = "this node makes the link anew, as no client";
    shared.own_reason.get_or_init(|| LinkError::new(LinkErrorKind::Closed, message));
    shared.misjudged.get_or_init(now);
    shared.cork.wake();
    while !has_ended_within(BETWEEN_LOOKS, context).await {
        shared.cork.wake();
    }
    // This node has to dial, because a peer that dials this node without encryption sees no
    // certificate.
    peer.call();
    peer.redial_now();
}

/// Returns the duration of each phase of closing a link whose certificate is invalid. See
/// [`PARTS`].
fn part(context: &LinkContext, most: Duration) -> Duration {
    if context.peer.address.is_nowhere() { most / PARTS } else { BETWEEN_LOOKS }
}

async fn has_ended_within(time: Duration, context: &LinkContext) -> bool {
    tokio::time::timeout(time, context.closing.cancelled()).await.is_ok()
}

const AT_ITS_AGE: &str = "at the age of `association.max_link_age`";
/// The divisor of `max_link_age` that gives the duration of a phase for a client's link. There are
/// three phases: detecting the invalid certificate, finishing pending asks, and waiting for the
/// peer to disconnect.
const PARTS: u32 = 4;
/// The maximum number of batches that a link writes after it has expired.
const LAST_BATCHES: u8 = 8;
/// The interval at which a node checks its own certificate and the certificates of other nodes.
const BETWEEN_LOOKS: Duration = Duration::from_secs(1);
/// The maximum time for which pending asks delay the reconnection of a node that has become
/// eligible for membership.
const PATIENCE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    use super::*;
    use crate::address::Address;
    use crate::event::NodeEvent;
    use crate::node::Context;
    use crate::node::observers::{EventStream, Observed};
    use crate::transport::mock_certificates::{Certified, of_client};
    use crate::transport::{InProcessNetwork, Proven};
    use crate::{AssociationState, Node, Settings};

    /// Starts a node with a maximum link age of one minute, and returns the node with a counter.
    ///
    /// Setting the counter to `n` makes the first `n` certificates that the node has seen expire.
    async fn start(net: &InProcessNetwork) -> (Node, Arc<AtomicU64>) {
        let (seen, ended) = (AtomicU64::new(0), Arc::<AtomicU64>::default());
        let of_test = Arc::clone(&ended);
        let shown = move || {
            let (number, ended) = (seen.fetch_add(1, Ordering::Relaxed), Arc::clone(&ended));
            let has_ended = move || number < ended.load(Ordering::Relaxed);
            let fault = Box::new(move || has_ended().then(|| "has expired".to_owned()));
            Some(Proven { fault, ..of_client() })
        };
        let mut settings = Settings::local();
        settings.association.max_link_age = Some(MINUTE);
        let node = Node::builder("Test").listen("mem://server:1").settings(settings);
        let node = node.transport(Certified::new(net, shown)).start().await.unwrap();
        let double = async |number: u32, cx: &mut Context| cx.reply(&(2 * number));
        node.spawn("/user/double", double).unwrap();
        (node, of_test)
    }

    fn is_up(node: &Node, peer: &Address) -> bool {
        let with_peer = node.associations().into_iter().find(|it| it.address == *peer);
        with_peer.is_some_and(|it| it.state == AssociationState::Up)
    }

    async fn why_down(events: &mut EventStream) -> String {
        loop {
            let event = tokio::time::timeout(MINUTE, events.next()).await.unwrap().unwrap();
            if let Observed::Item(NodeEvent::AssociationDown { why, .. }) = event {
                return why;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn both_sides_say_that_a_link_has_ended_at_its_age() {
        let net = InProcessNetwork::new();
        let (server, _) = start(&net).await;
        let mut settings = Settings::local();
        // Use a slightly higher limit here, so that the server closes the link.
        settings.association.max_link_age = Some(MINUTE + Duration::from_millis(900));
        let node = Node::builder("Test").listen("mem://ada:1").transport(net).settings(settings);
        let node = node.start().await.unwrap();
        let (mut here, mut there) = (server.events(), node.events());
        let double = node.resolve(server.path("/user/double").unwrap()).unwrap();
        assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
        tokio::time::sleep(MINUTE).await;
        assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
        assert_eq!(why_down(&mut here).await, format!("this node has ended the link {AT_ITS_AGE}"));
        assert_eq!(why_down(&mut there).await, format!("the peer closed the link {AT_ITS_AGE}"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_link_of_a_client_stays_until_its_certificate_ends_and_another_one_makes_a_new_link()
     {
        let net = InProcessNetwork::new();
        let (server, ended) = start(&net).await;
        let client = Node::builder("Test").client().settings(Settings::local()).transport(net);
        let client = client.start().await.unwrap();
        let double = client.resolve(server.path("/user/double").unwrap()).unwrap();
        let mut events = [server.events(), client.events()];
        for links in 1..4 {
            assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
            tokio::time::sleep(10 * MINUTE).await;
            assert!(is_up(&server, &client.address()), "nobody can dial a client");
            assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
            assert_eq!(client.associations()[0].activations, links);

            ended.store(links, Ordering::Relaxed);
            tokio::time::sleep(MINUTE).await;
            assert!(!is_up(&server, &client.address()), "it outlives its certificate");
            assert_eq!(why_down(&mut events[0]).await, "the certificate of the peer has expired");
            assert_eq!(why_down(&mut events[1]).await, "the peer closed the link");
        }
        assert_eq!((client.stats().possibly_lost, client.stats().dead_letters_total()), (0, 0));
    }

    #[cfg(feature = "testkit")]
    #[tokio::test(start_paused = true)]
    async fn who_does_not_leave_when_its_certificate_has_ended_is_put_out() {
        use crate::testkit::raw::RawPeer;

        let net = InProcessNetwork::new();
        let (server, ended) = start(&net).await;
        let client: Address = "mem://Test@client-7.invalid:1".parse().unwrap();
        let claims = crate::UniqueAddress::new(client.clone(), crate::Uid::new(7));
        let at = server.address();
        let mut raw = RawPeer::dial(&net, &at, claims).await.unwrap();
        raw.join().await;
        for second in 0..180 {
            if second == 120 {
                ended.store(1, Ordering::Relaxed);
            }
            raw.tell("/user/nobody", "bincode:tellwire.v1.u32", &[4]).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            if !is_up(&server, &client) {
                assert!(second >= 120, "{second}");
                return;
            }
        }
        panic!("it goes on");
    }

    #[tokio::test(start_paused = true)]
    async fn the_links_of_nodes_end_within_seconds_of_each_other_whenever_they_were_made() {
        let net = InProcessNetwork::new();
        let (server, ended) = start(&net).await;
        let mut nodes = Vec::new();
        for name in ["mem://ada:1", "mem://bob:1"] {
            let node = Node::builder("Test").listen(name).transport(net.clone());
            let node = node.settings(Settings::local()).start().await.unwrap();
            let double = node.resolve(server.path("/user/double").unwrap()).unwrap();
            assert_eq!(double.ask::<_, u32>(&4_u32, MINUTE).await, Ok(8));
            nodes.push(node);
            tokio::time::sleep(MINUTE / 10).await;
        }
        ended.store(2, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(4)).await;
        for link in server.associations() {
            assert!(link.state != AssociationState::Up || link.activations > 1, "{link:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_reply_that_has_woken_an_old_link_is_written_before_it_ends() {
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
