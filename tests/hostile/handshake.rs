//! Hostile handshakes. Until a link is activated, the node must not trust, decode or retain any
//! message from the peer.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::event::NodeEvent;
use tellwire::wire::FrameKind;

use crate::log::Log;
use crate::raw::{self, Control, RawLink, Refusal, Unique, chooser, non_chooser};
use crate::{DECODED, Note, Target, note, unrelated_address};

#[tokio::test]
async fn silent_link_is_closed_after_handshake_timeout() {
    let target =
        Target::start_with(|settings| settings.association.handshake_timeout = SHORT).await;
    let mut events = target.node.events();
    let mut raw = RawLink::connect(&target.node, chooser(1)).await;
    assert_eq!(raw.next().await, None);
    assert_eq!(target.node.stats().handshakes_refused, 1);
    let event = format!("{:?}", tokio::time::timeout(Duration::from_secs(30), events.next()).await);
    assert!(
        event.contains("HandshakeRefused") && event.contains("did not identify itself"),
        "{event}"
    );
}

#[tokio::test]
async fn slow_hello_does_not_extend_handshake_timeout() {
    let target =
        Target::start_with(|settings| settings.association.handshake_timeout = SHORT).await;
    let mut raw = RawLink::connect(&target.node, chooser(1)).await;
    let hello = raw.hello().frame();
    let mut ticker = tokio::time::interval(SHORT / 4);
    for byte in &hello {
        ticker.tick().await;
        if !raw.try_send(&[*byte]).await {
            break;
        }
    }
    assert_eq!(raw.next().await, None);
}

#[tokio::test]
async fn truncated_hello_gets_no_reply() {
    let target = Target::start().await;
    let valid_hello = RawLink::connect(&target.node, chooser(1)).await.hello().frame();
    for length in 0..valid_hello.len() {
        let mut raw = RawLink::connect(&target.node, chooser(1)).await;
        raw.send(&valid_hello[..length]).await;
        raw.finish().await;
        assert_eq!(raw.next().await, None, "truncated to {length} bytes");
    }
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn corrupted_hello_does_not_disrupt_node() {
    let target = Target::start().await;
    let valid_hello = RawLink::connect(&target.node, chooser(1)).await.hello().frame();
    for offset in 0..valid_hello.len() {
        for flip in [0x01, 0x80, 0xff] {
            let mut raw = RawLink::connect(&target.node, chooser(1)).await;
            let mut hello = valid_hello.clone();
            hello[offset] ^= flip;
            raw.try_send(&hello).await;
            raw.finish().await;
            raw.wait_closed().await;
        }
    }
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn invalid_hello_closes_link() {
    let target = start_with_long_timeouts().await;
    let mut random = fastrand::Rng::with_seed(7);
    let mut garbage: Vec<Vec<u8>> = vec![
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        raw::frame(FrameKind::HELLO, b"TWR2\x01\x01"),
        raw::frame(FrameKind::HELLO, b"TWR1\x00\x01"),
        raw::frame(FrameKind::HELLO, b"TWR1\x02\x01"),
        raw::frame(FrameKind::HELLO, b"TWR1\x01\x01"),
    ];
    garbage.extend((0..50).map(|_| {
        let mut bytes: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(64).collect();
        // Make the length exceed the limit. With a valid length, the node would correctly wait for
        // the rest of the frame.
        bytes[0] = bytes[0].max(1);
        bytes
    }));
    let log = Log::start();
    for bytes in garbage {
        let mut raw = RawLink::connect(&target.node, chooser(1)).await;
        raw.try_send(&bytes).await;
        if bytes.starts_with(b"\x16\x03") {
            assert!(raw.next().await.is_some(), "a TLS client is told that plain text is expected");
        }
        assert_eq!(raw.next().await, None, "{bytes:02x?}");
    }
    let refusals = log.lines_with(Code::HandshakeRefused);
    let log = log.text();
    assert_eq!(log.matches("does not speak the tellwire protocol").count(), 1, "{log}");
    assert!(!log.contains("frame of"), "{log}");
    assert_eq!(refusals.len(), 3, "HTTP, TLS and the rest: {log}");
    let tls = format!("cause={} ", Code::TlsMismatch);
    assert_eq!(refusals.iter().filter(|line| line.contains(&tls)).count(), 1, "{log}");
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn frames_before_hello_are_never_decoded() {
    let target = start_with_long_timeouts().await;
    target.node.register::<crate::Counted, _>("/user/counted", |_| {}).expect("a free path");
    let tell = raw::tell("/user/counted", "bincode:hostile.v1.Counted", b"");
    for kind in (0..=u8::MAX).filter(|kind| FrameKind(*kind) != FrameKind::HELLO) {
        let mut raw = RawLink::connect(&target.node, chooser(1)).await;
        raw.send(&raw::frame(FrameKind(kind), &tell[5..])).await;
        assert_eq!(raw.next().await, None, "kind {kind}");
    }
    let stats = target.node.stats();
    assert_eq!(
        (stats.handshakes_refused, stats.tells_received, stats.gossip_received),
        (255, 0, 0)
    );
    assert_eq!(stats.replies_received + stats.dead_letters_total(), 0);
    assert_eq!(DECODED.load(Ordering::Relaxed), 0);
    // Control case: the same tell on an activated link does increment the counter.
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    raw.send(&tell).await;
    raw.send(&Control::Ping { nonce: 1, received: 0 }.frame()).await;
    raw.control().await;
    assert_eq!(DECODED.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn invalid_frame_length_before_hello_closes_link() {
    let target = start_with_long_timeouts().await;
    for length in [0, MAX_HANDSHAKE_FRAME_BYTES + 1, 1 << 24, u32::MAX] {
        let mut raw = RawLink::connect(&target.node, chooser(1)).await;
        raw.send(&length.to_be_bytes()).await;
        assert_eq!(raw.next().await, None, "length {length}");
    }
    let mut raw = RawLink::connect(&target.node, chooser(1)).await;
    raw.send(&MAX_HANDSHAKE_FRAME_BYTES.to_be_bytes()).await;
    assert!(!raw.closes_within(SHORT).await, "the node waits for a frame of the maximum length");
}

#[tokio::test]
async fn refused_peer_receives_reason() {
    // Use long timeouts, so that the idle link is not counted as an additional refusal.
    let mut target = start_with_long_timeouts().await;
    let node_address = target.node.address().to_string();
    let port = target.node.address().port();
    let idle = RawLink::connect(&target.node, chooser(1)).await;
    let honest = idle.hello();
    let mut other_system = honest.clone();
    other_system.from.address = raw::address_at(1).replace(raw::SYSTEM, "Other");
    let mut other_target = honest.clone();
    other_target.to = raw::address_at(port).replace("127.0.0.1", "localhost");
    let mut own_address = honest.clone();
    own_address.from.address.clone_from(&node_address);
    let cases = [
        (other_system.frame(), Refusal::System { system: raw::SYSTEM.to_owned() }),
        (other_target.frame(), Refusal::WrongTarget { address: node_address }),
        (own_address.frame(), Refusal::OwnAddress),
        (honest.frame_with_versions(2, 9), Refusal::Version { min: 1, max: 1 }),
        (raw::frame(FrameKind::HELLO, b"TWR1\x02\x02unknown"), Refusal::Version { min: 1, max: 1 }),
    ];
    for (hello, refusal) in cases {
        let mut raw = RawLink::connect(&target.node, chooser(1)).await;
        raw.send(&hello).await;
        assert_eq!(raw.read_refusal().await, refusal);
        let event = target.event(|event| matches!(event, NodeEvent::HandshakeRefused { .. })).await;
        assert!(
            matches!(event, NodeEvent::HandshakeRefused { why: reason, .. } if !reason.is_empty())
        );
    }
    assert_eq!(target.node.stats().handshakes_refused, 5);
    assert_eq!(target.node.associations(), []);
}

#[tokio::test]
async fn refusal_arrives_intact_despite_unread_input() {
    let target = Target::start().await;
    let mut raw = RawLink::connect(&target.node, chooser(1)).await;
    let mut hello = raw.hello();
    hello.to = unrelated_address();
    let mut bytes = hello.frame();
    bytes.extend(note("unwanted").repeat(500));
    raw.send(&bytes).await;
    assert!(matches!(raw.read_refusal().await, Refusal::WrongTarget { .. }));
}

#[tokio::test]
async fn tells_before_activation_are_not_delivered() {
    let mut target = start_with_long_timeouts().await;
    for frame in [
        note("early"),
        raw::reply(1, crate::NOTE, b""),
        raw::frame(FrameKind::GOSSIP, b"rumour"),
        raw::define(1, "/user/notes"),
    ] {
        let mut raw = RawLink::connect(&target.node, chooser(1)).await;
        raw.send(&raw.hello().frame()).await;
        raw.read_welcome().await;
        raw.send(&frame).await;
        assert_eq!(raw.control().await, None, "kind {}", frame[4]);
    }
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    raw.send(&note("in turn")).await;
    target.expect_note("in turn").await;
}

#[tokio::test]
async fn oversized_frame_before_activation_closes_link() {
    let target = start_with_long_timeouts().await;
    let mut raw = RawLink::connect(&target.node, chooser(1)).await;
    raw.send(&raw.hello().frame()).await;
    raw.read_welcome().await;
    raw.send(&(MAX_HANDSHAKE_FRAME_BYTES + 1).to_be_bytes()).await;
    assert_eq!(raw.control().await, None);
}

#[tokio::test]
async fn oversized_reply_to_dial_closes_link() {
    let target = start_with_long_timeouts().await;
    let mut listener = raw::listener().await;
    let path = format!("{}/user/x", raw::address_of(&*listener));
    let remote = target.node.resolve(path).expect("a path");
    remote.tell(&Note { text: "dial".to_owned() }).expect("the outbox has capacity");
    let mut raw = RawLink::accept(&mut *listener, &target.node, 1).await;
    raw.read_hello().await;
    raw.send(&(MAX_HANDSHAKE_FRAME_BYTES + 1).to_be_bytes()).await;
    assert_eq!(raw.control().await, None);
}

#[tokio::test]
async fn invalid_reply_to_dial_closes_link_and_next_dial_succeeds() {
    let target = Target::start_with(|settings| {
        settings.association.backoff_min = Duration::from_millis(1);
        settings.association.backoff_max = Duration::from_millis(1);
    })
    .await;
    let mut listener = raw::listener().await;
    let path = format!("{}/user/x", raw::address_of(&*listener));
    let remote = target.node.resolve(path).expect("a path");
    remote.tell(&Note { text: "patience".to_owned() }).expect("the outbox has capacity");
    let spoofed = raw::Welcome {
        version: 1,
        from: Unique { address: unrelated_address(), uid: 3 },
        max_message: 1 << 20,
        registry: 0,
    };
    let answers = [
        Control::Welcome(spoofed).frame(),
        Control::Goodbye.frame(),
        Control::Activate { generation: 1, received: 0 }.frame(),
        raw::frame(FrameKind::CONTROL, b"\xff"),
        raw::frame(FrameKind::CONTROL, b""),
        raw::frame(FrameKind::HELLO, b"TWR1\x01\x01"),
        note("early"),
    ];
    for (index, answer) in answers.into_iter().enumerate() {
        let mut raw = RawLink::accept(&mut *listener, &target.node, 1).await;
        raw.read_hello().await;
        raw.send(&answer).await;
        assert_eq!(raw.control().await, None, "answer {index}");
    }
    let mut raw = RawLink::accept(&mut *listener, &target.node, 1).await;
    raw.read_hello().await;
    raw.send(&Control::Welcome(raw.welcome()).frame()).await;
    raw.activate(1).await;
    assert_eq!(raw.read_tell().await.target, "/user/x");
}

#[tokio::test]
async fn unexpected_control_frame_during_handshake_closes_link() {
    let target = start_with_long_timeouts().await;
    for identity in [chooser(1), non_chooser(1)] {
        let welcome = RawLink::connect(&target.node, identity.clone()).await.welcome();
        for pdu in [
            Control::Welcome(welcome),
            Control::Refuse(Refusal::Quarantined),
            Control::Activate { generation: 0, received: 0 },
        ] {
            let mut raw = RawLink::connect(&target.node, identity.clone()).await;
            raw.send(&raw.hello().frame()).await;
            raw.read_welcome().await;
            raw.send(&pdu.frame()).await;
            raw.wait_closed().await;
        }
    }
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn silent_links_do_not_block_healthy_peer() {
    let target =
        Target::start_with(|settings| settings.association.handshake_timeout = SHORT * 5).await;
    let mut silent = Vec::new();
    for _ in 0..2000 {
        silent.push(RawLink::connect(&target.node, chooser(1)).await);
    }
    target.assert_serves_healthy_peer().await;
    for raw in &mut silent {
        assert_eq!(raw.next().await, None);
    }
    assert!(target.node.stats().handshakes_refused >= 2000);
}

#[tokio::test]
async fn only_latest_link_from_same_peer_is_kept() {
    let mut target = start_with_long_timeouts().await;
    let mut links = Vec::new();
    for _ in 0..300 {
        let mut raw = RawLink::connect(&target.node, chooser(1)).await;
        raw.send(&raw.hello().frame()).await;
        raw.read_welcome().await;
        links.push(raw);
    }
    let mut latest = links.pop().expect("a link");
    for earlier in &mut links {
        assert_eq!(earlier.control().await, None);
    }
    latest.activate(1).await;
    latest.send(&note("the one that counts")).await;
    target.expect_note("the one that counts").await;
    assert_eq!(target.node.associations().len(), 1);
}

#[tokio::test]
async fn oldest_silent_link_is_evicted_for_new_peer() {
    let log = Log::start();
    let target = Target::start_with(|settings| {
        settings.association.handshake_timeout = LONG;
        settings.inbound.max_handshakes = 3;
    })
    .await;
    let mut silent = Vec::new();
    for _ in 0..3 {
        silent.push(RawLink::connect(&target.node, chooser(1)).await);
    }
    target.assert_serves_healthy_peer().await;
    assert_eq!(silent[0].next().await, None);
    assert!(!silent[2].closes_within(SHORT).await, "the newest link is within the limit");
    assert!(log.text().contains("inbound.max_handshakes"), "{}", log.text());
}

#[tokio::test]
async fn unactivated_links_are_bounded() {
    let target = Target::start_with(|settings| {
        settings.association.handshake_timeout = LONG;
        settings.inbound.max_handshakes = 3;
    })
    .await;
    let mut waiting = Vec::new();
    for port in 1..=3 {
        let mut raw = RawLink::connect(&target.node, raw::identity_at(port)).await;
        raw.send(&raw.hello().frame()).await;
        raw.read_welcome().await;
        waiting.push(raw);
    }
    let mut fourth = RawLink::connect(&target.node, chooser(1)).await;
    assert_eq!(fourth.next().await, None, "no slot is free until another handshake completes");
    waiting[0].activate(1).await;
    waiting[0].send(&note("done")).await;
    target.assert_serves_healthy_peer().await;
}

/// Starts a node with long timeouts, so that a timeout cannot be the reason for a closed link.
async fn start_with_long_timeouts() -> Target {
    Target::start_with(|settings| {
        settings.association.handshake_timeout = LONG;
        settings.association.give_up_after = LONG;
    })
    .await
}

/// The maximum frame length that a node accepts before the handshake completes.
const MAX_HANDSHAKE_FRAME_BYTES: u32 = 16 * 1024 - 4;
const SHORT: Duration = Duration::from_millis(200);
const LONG: Duration = Duration::from_secs(120);
