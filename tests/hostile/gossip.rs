//! Hostile gossip: malformed, spoofed and flooding membership PDUs from a non-member.

use tellwire::membership::cluster_id::ClusterId;
use tellwire::membership::gossip::Gossip;
use tellwire::membership::pdu::{MembershipPdu, SharedSettings, encode};
use tellwire::membership::profile::Profile;
use tellwire::membership::settings::ClusterSettings;
use tellwire::membership::summary::{ClusterSummary, Stance};
use tellwire::node::Context;
use tellwire::wire::FrameKind;
use tellwire::{Address, Node, Settings, Uid, UniqueAddress};

use crate::log::Log;
use crate::raw::{self, Control, RawLink, frame, non_chooser, with_timeout};
use crate::sample_pdus::SamplePdus;

#[tokio::test]
async fn malformed_gossip_does_not_disrupt_cluster() {
    let log = Log::with_level(tracing::Level::DEBUG);
    let (ada, bob) = pair().await;
    let mut non_member = RawLink::join(&ada, non_chooser(7)).await;
    let before = ada.stats().gossip_received;
    let tails = [&[][..], &[0], &[0xff; 9], &[0xfd; 300], &[0xfc, 0xff, 0xff, 0xff, 0xff]];
    for kind in 0..12 {
        for tail in tails {
            non_member.send(&frame(FrameKind::GOSSIP, &[&[kind], tail].concat())).await;
        }
    }
    // Larger than the limit for a PDU, but within the limit for a frame.
    non_member.send(&frame(FrameKind::GOSSIP, &vec![4; 10 << 20])).await;
    // `gossip_received` also counts Bob's gossip, so use a ping to confirm that the node has read
    // everything. Over QUIC, data still in flight would cause the third node's handshake datagrams
    // to be dropped.
    non_member.send(&Control::Ping { nonce: 7, received: 0 }.frame()).await;
    while !matches!(non_member.control().await.expect("the link stays open"), Control::Pong { .. })
    {
    }
    wait_gossip_received(&ada, before + 61).await;
    assert_third_node_joins(&[&ada, &bob]).await;
    non_member.send(&frame(FrameKind::GOSSIP, &[])).await;
    assert_eq!(
        ada.stats().handshakes_refused,
        0,
        "bad gossip must not close a link: {}",
        log.text()
    );
    assert_eq!(
        log.text().matches("cannot decode gossip").count(),
        1,
        "logged at most once per minute"
    );
}

#[tokio::test]
async fn gossip_flood_is_dropped_and_counted_without_blocking_joins() {
    let (ada, bob) = pair().await;
    let mut non_member = RawLink::join(&ada, non_chooser(7)).await;
    let before = ada.stats().gossip_received;
    let pdus = [frame(FrameKind::GOSSIP, &[9; 20]).as_slice(); 100].concat();
    for _ in 0..500 {
        non_member.send(&pdus).await;
    }
    wait_gossip_received(&ada, before + 50_000).await;
    assert_third_node_joins(&[&ada, &bob]).await;
    assert!(
        ada.stats().gossip_dropped > 0,
        "a single peer may use only a share of the gossip queue"
    );
}

#[tokio::test]
async fn roster_frames_from_a_non_member_are_refused_and_counted() {
    let (ada, bob) = pair().await;
    let echo = |_| async |number: u64, cx: &mut Context| cx.reply(&number);
    let singleton = ada.singleton::<u64, _>("echo", echo).start().expect("a new singleton");
    let ask = async || bob.group("echo").ask_any::<u64, u64>(&7, raw::WAIT_TIMEOUT).await;
    assert_eq!(ask().await, Ok(7));
    let run = singleton.local_run();
    let mut non_member = RawLink::join(&ada, non_chooser(7)).await;
    let before = ada.stats().roster_refused;
    // The last body is a well-formed request for the roster, in the name of a member.
    let uids = (bob.unique_address().uid(), ada.unique_address().uid());
    let fetch = raw::encode(&(uids, 0_u64, 0_u64, 8_u32));
    for body in [&[][..], &[0xff; 9], &vec![9; 10 << 20], &fetch] {
        non_member.send(&frame(FrameKind::ROSTER, body)).await;
    }
    non_member.send(&Control::Ping { nonce: 7, received: 0 }.frame()).await;
    while !matches!(non_member.control().await.expect("the link stays open"), Control::Pong { .. })
    {
    }
    assert_eq!(ada.stats().roster_refused, before + 4);
    assert_eq!((ask().await, singleton.local_run()), (Ok(7), run));
}

#[tokio::test]
async fn pdus_with_spoofed_sender_are_ignored() {
    let (ada, bob) = pair().await;
    let mut spoofer = RawLink::join(&ada, non_chooser(7)).await;
    let before = ada.stats().gossip_received;
    let other = UniqueAddress::new(raw::address_at(9).parse().expect("an address"), Uid::new(9));
    let node = bob.unique_address();
    let cluster = ada.cluster().state().cluster().expect("a member");
    for pdu in [
        MembershipPdu::Join { from: other.clone(), cluster, profile: Profile::default() },
        MembershipPdu::Leave { node: node.clone() },
        MembershipPdu::ExitingConfirmed { node },
    ] {
        let mut bytes = Vec::new();
        encode(&pdu, &mut bytes).expect("a short PDU");
        spoofer.send(&frame(FrameKind::GOSSIP, &bytes)).await;
    }
    wait_gossip_received(&ada, before + 3).await;
    assert_third_node_joins(&[&ada, &bob]).await;
    let members = ada.cluster().members();
    assert!(members.iter().all(|member| *member.node() != other), "{members:?}");
}

#[tokio::test]
async fn no_pdu_from_non_member_ends_membership() {
    let (ada, bob) = pair().await;
    let mut non_member = RawLink::join(&ada, non_chooser(7)).await;
    let from =
        UniqueAddress::new(raw::address_at(65_535).parse().expect("an address"), Uid::new(7));
    let cluster = ada.cluster().state().cluster().expect("a member");
    let contacts = vec![from.address().clone()];
    let stance = Stance::Fixed;
    let summary = ClusterSummary {
        cluster: ClusterId::new(1),
        speaker: from.clone(),
        size: 9,
        contacts,
        stance,
    };
    let to = ada.unique_address();
    let before = ada.stats().gossip_received;
    let mut count = 0;
    for number in [1, u64::MAX] {
        let from = from.clone();
        let to = to.clone();
        let summary = summary.clone();
        let state = Gossip::default();
        for pdu in (SamplePdus { from, to, cluster, summary, state, number }).into_pdus() {
            let mut bytes = Vec::new();
            encode(&pdu, &mut bytes).expect("a short PDU");
            non_member.send(&frame(FrameKind::GOSSIP, &bytes)).await;
            count += 1;
        }
    }
    wait_gossip_received(&ada, before + count).await;
    assert_third_node_joins(&[&ada, &bob]).await;
    assert_eq!(ada.unique_address(), to);
}

#[tokio::test]
async fn node_forms_cluster_if_advertised_cluster_does_not_answer() {
    let ada = start(&[]).await;
    let mut spoofer = RawLink::join(&ada, non_chooser(7)).await;
    let from =
        UniqueAddress::new(raw::address_at(65_535).parse().expect("an address"), Uid::new(7));
    let cluster = Some(ClusterId::new(1));
    let settings = SharedSettings::default();
    let mut bytes = Vec::new();
    let pdu = MembershipPdu::InitJoin { from, cluster, settings };
    encode(&pdu, &mut bytes).expect("a short PDU");
    spoofer.send(&frame(FrameKind::GOSSIP, &bytes)).await;
    wait_gossip_received(&ada, 1).await;
    let bob = start(&[ada.address()]).await;
    if ada.address().scheme() == "quic" {
        // QUIC refuses no connection, so the silent member could be paused, and the node waits.
        ada.cluster().join([ada.address()]).await.expect("a joining node");
    }
    with_timeout(bob.cluster().when_up()).await.expect("bob comes up");
    assert_eq!(ada.cluster().members().len(), 2);
}

/// Starts two nodes, and waits until both are `Up`.
async fn pair() -> (Node, Node) {
    let ada = start(&[]).await;
    let bob = start(&[ada.address()]).await;
    with_timeout(bob.cluster().when_up()).await.expect("bob comes up");
    with_timeout(ada.cluster().when_up()).await.expect("ada comes up");
    (ada, bob)
}

/// Joins a third node, and asserts that each of `members` then sees exactly three members.
async fn assert_third_node_joins(members: &[&Node]) {
    let cleo = start(&[members[0].address()]).await;
    with_timeout(cleo.cluster().when_up()).await.expect("cleo comes up");
    for node in members {
        assert_eq!(node.cluster().members().len(), 3, "as {node:?} sees it");
    }
}

async fn start(seeds: &[Address]) -> Node {
    let node = raw::builder().settings(Settings::local());
    let node = node.cluster_settings(ClusterSettings::local());
    let node = if seeds.is_empty() { node } else { node.seeds(seeds) };
    node.start().await.expect("a free port")
}

/// Waits until the node has received at least `count` gossip PDUs.
async fn wait_gossip_received(node: &Node, count: u64) {
    with_timeout(async {
        while node.stats().gossip_received < count {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
