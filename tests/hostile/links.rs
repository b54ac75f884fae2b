//! Links that flood, stall, send slowly or reconnect. Memory use must stay bounded, and other peers
//! must still be served.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tellwire::event::{NodeEvent, Reason};
use tellwire::node::TellError;
use tellwire::transport::{TcpSettings, TcpTransport};
use tellwire::wire::FrameKind;
use tellwire::{Uid, UniqueAddress};

use crate::raw::{self, Control, RawLink, Refusal, Unique, chooser, non_chooser, with_timeout};
use crate::{HealthyPeer, NOTE, Note, Target, note};

#[tokio::test]
async fn oversized_frame_closes_link_before_its_body_arrives() {
    let target = Target::start_with(|settings| settings.inbound.max_message = MAX_MESSAGE).await;
    let limit = u32::try_from(MAX_MESSAGE + FRAME_OVERHEAD_BYTES).unwrap();
    for (uid, length) in (1..).zip([0, limit + 1, 1 << 30, u32::MAX]) {
        let mut raw = RawLink::join(&target.node, chooser(uid)).await;
        raw.send(&length.to_be_bytes()).await;
        assert_eq!(raw.control().await, None, "length {length}");
    }
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn bulk_placeholder_without_data_closes_link() {
    let target = Target::start().await;
    for (uid, bytes) in (1..).zip([1, 70_000, 1 << 30, u32::MAX]) {
        let mut raw = RawLink::join(&target.node, chooser(uid)).await;
        raw.send(&raw::frame(FrameKind::BULK, &u32::to_be_bytes(bytes))).await;
        assert_eq!(raw.control().await, None, "{bytes} bytes");
    }
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn ping_flood_is_answered_without_starving_other_peers() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    for nonce in 0..20_000 {
        raw.send(&Control::Ping { nonce, received: 0 }.frame()).await;
        if nonce % 1000 == 999 {
            while raw.control().await != Some(Control::Pong { nonce, received: 0 }) {}
            target.assert_serves_healthy_peer().await;
        }
    }
    raw.send(&note("after the pings")).await;
    target.expect_note("after the pings").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flood_of_tiny_frames_does_not_block_healthy_peer() {
    let target = Target::start().await;
    let stop = Arc::new(AtomicBool::new(false));
    let mut floods = Vec::new();
    for (port, bytes) in [
        (1, raw::frame(FrameKind(200), b"").repeat(5000)),
        (2, raw::frame(FrameKind::GOSSIP, b"").repeat(5000)),
        (3, raw::tell("/user/nobody", NOTE, b"").repeat(500)),
        (4, raw::reply(7, NOTE, b"").repeat(500)),
        (5, Control::Received { received: u64::MAX }.frame().repeat(1000)),
        (6, Control::Ping { nonce: 1, received: 0 }.frame()),
    ] {
        let mut raw = RawLink::join(&target.node, raw::identity_at(port)).await;
        let stop = Arc::clone(&stop);
        floods.push(tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                raw.send(&bytes).await;
                tokio::task::yield_now().await;
            }
        }));
    }
    let healthy = HealthyPeer::start().await;
    healthy.ask_echo(&target.node, 200).await;
    stop.store(true, Ordering::Relaxed);
    for flood in floods {
        with_timeout(flood).await.expect("the node keeps reading");
    }
    assert!(target.node.stats().unknown_frames > 0);
}

#[tokio::test]
async fn peer_that_stops_reading_fills_only_its_own_outbox() {
    let mut target = Target::start_with(|settings| settings.outbox.max_bytes = 256 * KIB).await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    fill_outbox(&mut target, &mut raw).await;
    raw.send(&note("still talking")).await;
    target.expect_note("still talking").await;
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn unacknowledged_messages_to_stopped_peer_are_reported_lost() {
    let mut target = Target::start_with(|settings| settings.outbox.max_bytes = 256 * KIB).await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let accepted = fill_outbox(&mut target, &mut raw).await;
    raw.send(&Control::Goodbye.frame()).await;
    target.event(|event| matches!(event, NodeEvent::PossiblyLost { .. })).await;
    let lost = target.dead_letter_count(Reason::LinkLost);
    let waiting = target.dead_letter_count(Reason::PeerStopped);
    assert!(lost > 0 && waiting > 0 && lost + waiting == accepted, "{lost} and {waiting}");
}

/// Sends tells to the peer until the link is blocked, and returns the number of accepted tells.
async fn fill_outbox(target: &mut Target, raw: &mut RawLink) -> u64 {
    // The peer grants practically unlimited credit, and then stops reading.
    let grants = (0..8).map(|account| (account, (1 << 40, 1 << 40))).collect();
    raw.send(&Control::Credit { grants }.frame()).await;
    raw.send(&note("granted")).await;
    target.expect_note("granted").await;
    let remote = target.node.resolve(format!("{}/user/x", raw.identity.address)).expect("a path");
    let big = Note { text: "x".repeat(60_000) };
    let mut accepted = 0;
    with_timeout(async {
        // The kernel buffers a few megabytes; the remainder has to wait in the outbox.
        while accepted < 2000 {
            match remote.tell(&big) {
                Ok(()) => accepted += 1,
                Err(TellError::Full) if is_stuck(target) => break,
                Err(TellError::Full) => {}
                Err(other) => panic!("{other}"),
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(matches!(remote.tell(&big), Err(TellError::Full)), "after {accepted}");
    let snapshot = target.node.associations().remove(0);
    assert!(snapshot.queued_bytes <= 256 * KIB + big.text.len() + 1024, "{snapshot:?}");
    accepted
}

/// Returns whether the outbox is full and its writer makes no progress.
fn is_stuck(target: &Target) -> bool {
    let before = target.node.stats().bytes_sent;
    let snapshot = target.node.associations().remove(0);
    snapshot.queued_bytes >= 256 * KIB && {
        std::thread::yield_now();
        target.node.stats().bytes_sent == before && before > 128 * KIB as u64
    }
}

#[tokio::test]
async fn peer_that_stalls_mid_frame_is_detected_as_dead() {
    let mut target = Target::start_with(fast_liveness).await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let frame = note("half");
    raw.send(&frame[..frame.len() / 2]).await;
    raw.wait_closed().await;
    target.event(|event| matches!(event, NodeEvent::AssociationDown { .. })).await;
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn tell_sent_byte_by_byte_is_delivered() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, non_chooser(1)).await;
    for byte in note("drop by drop") {
        raw.send(&[byte]).await;
        tokio::task::yield_now().await;
    }
    target.expect_note("drop by drop").await;
}

#[tokio::test]
async fn endlessly_slow_frame_closes_link() {
    let target = Target::start_with(fast_liveness).await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    raw.send(&u32::try_from(MIB).unwrap().to_be_bytes()).await;
    let mut ticker = tokio::time::interval(Duration::from_millis(20));
    // At this pace the frame would take six hours.
    with_timeout(async {
        while raw.try_send(&[99]).await {
            ticker.tick().await;
        }
    })
    .await;
    raw.wait_closed().await;
}

#[tokio::test]
async fn second_link_does_not_keep_dead_link_alive() {
    let target = Target::start_with(|settings| {
        fast_liveness(settings);
        settings.association.handshake_timeout = Duration::from_secs(120);
    })
    .await;
    let mut dead = RawLink::join(&target.node, non_chooser(1)).await;
    let mut inactive = RawLink::connect(&target.node, non_chooser(1)).await;
    inactive.send(&inactive.hello().frame()).await;
    inactive.read_welcome().await;
    let ping = Control::Ping { nonce: 1, received: 0 }.frame();
    let mut ticker = tokio::time::interval(Duration::from_millis(20));
    with_timeout(async {
        while !dead.closes_within(Duration::from_millis(1)).await {
            inactive.send(&ping).await;
            ticker.tick().await;
        }
    })
    .await;
}

#[tokio::test]
async fn pongs_for_a_peer_that_does_not_read_are_bounded() {
    const PINGS: u64 = 100_000;
    let small = NonZeroU32::new(4096).unwrap();
    let mut tcp = TcpSettings::default();
    tcp.send_buffer = Some(small);
    let builder = raw::builder().transport(TcpTransport::with_settings(tcp));
    let mut target = Target::start_from(builder, |_| {}).await;
    let mut raw = RawLink::connect_with_receive_buffer(&target.node, chooser(1), small).await;
    raw.send(&raw.hello().frame()).await;
    raw.read_welcome().await;
    raw.activate(1).await;
    for nonce in 0..PINGS {
        raw.send(&Control::Ping { nonce: u64::MAX - nonce, received: 0 }.frame()).await;
    }
    raw.send(&note("behind the pings")).await;
    target.expect_note("behind the pings").await;
    raw.finish().await;
    let mut pongs = 0;
    while let Some(Control::Pong { .. }) = raw.control().await {
        pongs += 1;
    }
    // The node buffers 64 KiB, and the kernel buffers some more. A `Pong` takes 16 bytes.
    assert!(pongs < PINGS / 4, "{pongs} pongs");
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn new_incarnation_fences_previous_one() {
    let mut target = Target::start().await;
    let mut old = RawLink::join(&target.node, chooser(1)).await;
    old.send(&note("old")).await;
    target.expect_note("old").await;
    let mut new = RawLink::join(&target.node, chooser(2)).await;
    target.event(|event| matches!(event, NodeEvent::NewIncarnation { .. })).await;
    new.send(&note("new")).await;
    target.expect_note("new").await;
    old.try_send(&note("too late")).await;
    old.wait_closed().await;
    let mut again = RawLink::connect(&target.node, chooser(1)).await;
    again.send(&again.hello().frame()).await;
    assert_eq!(again.read_refusal().await, Refusal::StaleIncarnation);
    new.send(&note("newer")).await;
    target.expect_note("newer").await;
}

#[tokio::test]
async fn unexpected_control_frame_closes_active_link_and_peer_can_reconnect() {
    let mut target = Target::start().await;
    for (uid, identity) in [(1, chooser(0)), (2, non_chooser(0))] {
        let identity = Unique { uid, ..identity };
        let welcome =
            raw::Welcome { version: 1, from: identity.clone(), max_message: 1, registry: 0 };
        for (generation, pdu) in (1..).zip([
            Control::Welcome(welcome),
            Control::Refuse(Refusal::Quarantined),
            Control::Activate { generation: 0, received: 0 },
            Control::Activate { generation: u64::MAX, received: u64::MAX },
        ]) {
            let mut raw = RawLink::connect(&target.node, identity.clone()).await;
            raw.send(&raw.hello().frame()).await;
            raw.read_welcome().await;
            raw.activate(generation).await;
            raw.send(&note("up")).await;
            target.expect_note("up").await;
            raw.send(&pdu.frame()).await;
            raw.wait_closed().await;
        }
    }
}

#[tokio::test]
async fn goodbye_is_answered_and_peer_can_reconnect() {
    let mut target = Target::start().await;
    for identity in [chooser(1), non_chooser(1)] {
        let mut raw = RawLink::join(&target.node, identity.clone()).await;
        raw.send(&[note("last"), Control::Goodbye.frame(), note("after")].concat()).await;
        assert_eq!(raw.control().await, Some(Control::Goodbye));
        assert_eq!(raw.control().await, None);
        target.expect_note("last").await;
        let mut raw = RawLink::join(&target.node, Unique { uid: 2, ..identity }).await;
        raw.send(&note("back")).await;
        target.expect_note("back").await;
    }
}

#[tokio::test]
async fn transient_peers_do_not_exhaust_peer_limit() {
    let target = Target::start_with(|settings| {
        settings.inbound.max_peers = 8;
        settings.association.give_up_after = Duration::from_millis(10);
        settings.association.backoff_max = settings.association.backoff_min;
    })
    .await;
    for port in 1..=64 {
        let identity = raw::identity_at(port);
        with_timeout(async {
            // Retry until the node gives up on an earlier peer, which frees a slot.
            loop {
                let mut raw = RawLink::connect(&target.node, identity.clone()).await;
                raw.send(&raw.hello().frame()).await;
                match raw.control().await {
                    Some(Control::Welcome(_)) if port % 2 == 0 => break,
                    Some(Control::Welcome(_)) => {
                        let address = identity.address.parse().expect("an address");
                        let fenced = UniqueAddress::new(address, Uid::new(port.into()));
                        target.node.quarantine(&fenced).await.expect("a peer");
                        break;
                    }
                    Some(Control::Refuse(Refusal::TooManyPeers)) => {}
                    other => panic!("{other:?}"),
                }
            }
        })
        .await;
    }
    target.assert_serves_healthy_peer().await;
    assert!(target.node.associations().len() <= 8);
}

/// Configures fast detection of dead links, with enough tolerance for a short delay on a busy
/// machine.
fn fast_liveness(settings: &mut tellwire::Settings) {
    settings.association.ping_interval = Duration::from_millis(300);
    settings.association.liveness_timeout = Duration::from_secs(1);
}

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
const MAX_MESSAGE: usize = MIB;
/// The number of bytes by which a frame may exceed the maximum message size.
const FRAME_OVERHEAD_BYTES: usize = 64 * KIB;
