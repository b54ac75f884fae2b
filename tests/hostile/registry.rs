//! Registry exchange with a hostile peer. The list of accepted types must be bounded, sorted and
//! sent once per link, and is trusted only on the active link.

use std::fmt::Write as _;

use tellwire::codec::CodecRegistry;
use tellwire::event::{NodeEvent, Reason, RegistryDifference};

use crate::raw::{Control, Hello, RawLink, Rest, Unique, WAIT_TIMEOUT, chooser, non_chooser};
use crate::{HOSTILE, NOTE, Target, note};

#[tokio::test]
async fn node_sends_registry_after_activate_if_fingerprints_differ() {
    let target = Target::start().await;
    for identity in [chooser(1), non_chooser(1)] {
        let mut raw = join(&target, identity, OTHER_FINGERPRINT).await;
        let Some(Control::Codecs { lines, rest: Rest::Nothing }) = raw.control().await else {
            panic!("expected a registry list")
        };
        let registry = CodecRegistry::from_tables(&[HOSTILE]).expect("a registry");
        let names: Vec<_> = registry.iter().map(|entry| entry.wire_name()).collect();
        // The list also contains the built-in types that every node accepts.
        let listed = lines.lines().map(|line| line.split(' ').next().unwrap_or_default());
        let listed = listed.filter(|name| !name.contains(":tellwire.v"));
        assert!(listed.eq(names.iter().map(String::as_str)), "{lines}");
        assert!(lines.contains("bincode:hostile.v1.Note 0000000000000007\n"), "{lines}");
    }
}

#[tokio::test]
async fn registry_is_not_sent_if_peer_fingerprint_is_equal_or_zero() {
    let mut target = Target::start().await;
    let same = target.node.registry().fingerprint();
    for (uid, registry) in [(1, same), (2, 0)] {
        let mut raw = join(&target, chooser(uid), registry).await;
        raw.send(&Control::Ping { nonce: 9, received: 0 }.frame()).await;
        assert_eq!(raw.control().await, Some(Control::Pong { nonce: 9, received: 0 }));
        raw.send(&note("same")).await;
        target.expect_note("same").await;
    }
}

#[tokio::test]
async fn invalid_registry_list_closes_link() {
    let mut target = Target::start().await;
    let wide = format!("a:v1.{}\n", "x".repeat(190)).repeat(50);
    let cases: [&[(&str, Rest)]; 10] = [
        &[("no name at all\n", Rest::Nothing)],
        &[("a:x.v1.A", Rest::Nothing)],
        &[("a:x.v1.A ff\n", Rest::Nothing)],
        &[("a:x.v1.\u{1b}[2J\n", Rest::Nothing)],
        &[("b:x.v1.A\na:x.v1.A\n", Rest::Nothing)],
        &[("a:x.v1.A\na:x.v1.A\n", Rest::Nothing)],
        &[("b:x.v1.A\n", Rest::More), ("a:x.v1.A\n", Rest::Nothing)],
        &[("b:x.v1.A\n", Rest::More), ("b:x.v1.A 0000000000000001\n", Rest::Nothing)],
        &[(PUBLISH, Rest::Nothing), ("c:x.v1.B\n", Rest::Nothing)],
        &[(&wide, Rest::Nothing)],
    ];
    for (uid, parts) in (1..).zip(cases) {
        let mut raw = join(&target, chooser(uid), OTHER_FINGERPRINT).await;
        for (lines, rest) in parts {
            raw.try_send(&codecs_frame(lines, *rest)).await;
        }
        let down = target.event(|event| matches!(event, NodeEvent::AssociationDown { .. })).await;
        let NodeEvent::AssociationDown { why: reason, .. } = down else { panic!("{down:?}") };
        assert!(reason.starts_with("protocol violation"), "{parts:?}: {reason}");
    }
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn registry_list_over_limit_closes_link() {
    let target = Target::start().await;
    let mut raw = join(&target, chooser(1), OTHER_FINGERPRINT).await;
    let mut names = 0;
    let mut is_open = true;
    while is_open && names < 4 * MAX_NAMES {
        let mut lines = String::new();
        for number in names..names + 400 {
            writeln!(lines, "a:v1.{number:08}").expect("writing to a string cannot fail");
        }
        names += 400;
        is_open = raw.try_send(&codecs_frame(&lines, Rest::More)).await;
        if names > MAX_NAMES {
            is_open &= !raw.closes_within(WAIT_TIMEOUT).await;
        }
    }
    assert!(!is_open, "the link is still open after {names} names");
    assert!(names <= MAX_NAMES + 400, "{names}");
    target.assert_serves_healthy_peer().await;
}

/// Guarantee: message-schemas.
#[tokio::test]
async fn messages_with_mismatched_schema_are_never_decoded() {
    let mut target = Target::start().await;
    let mut raw = join(&target, chooser(1), OTHER_FINGERPRINT).await;
    let listed = codecs_frame(&format!("{NOTE} 0000000000000008\n{PUBLISH}"), Rest::Nothing);
    raw.send(&[listed, note("decoded")].concat()).await;
    let letter = target.dead_letter().await;
    assert_eq!((letter.reason, letter.manifest.as_deref()), (Reason::SchemaMismatch, Some(NOTE)));
    let detail = letter.detail.unwrap_or_default();
    let expected = "has the schema 0000000000000007 here and 0000000000000008 at the peer";
    assert!(detail.contains(expected), "{detail}");

    // Tells that use dictionary ids are refused too, including on repeated use.
    raw.send(&[crate::raw::define(1, crate::NOTES), crate::raw::define(2, NOTE)].concat()).await;
    for _ in 0..2 {
        raw.send(&crate::raw::tell_by_id(1, 2, &crate::payload("decoded"))).await;
        assert_eq!(target.dead_letter().await.reason, Reason::SchemaMismatch);
    }
    assert_eq!(target.dead_letter_count(Reason::SchemaMismatch), 3);
    assert_eq!(target.node.stats().delivered, 0);
}

#[tokio::test]
async fn registry_list_from_inactive_link_is_ignored() {
    let mut target = Target::start().await;
    let mut raw = RawLink::connect(&target.node, chooser(1)).await;
    let hello = Hello { registry: OTHER_FINGERPRINT, ..raw.hello() };
    raw.send(&hello.frame()).await;
    raw.read_welcome().await;
    // The client chooses the link, so the node is still waiting for the `Activate`.
    raw.send(&codecs_frame(&format!("{NOTE} 0000000000000008\n{PUBLISH}"), Rest::Nothing)).await;
    raw.activate(1).await;
    raw.send(&note("believed")).await;
    target.expect_note("believed").await;
}

#[tokio::test]
async fn registry_difference_event_is_truncated_at_limit() {
    let mut target = Target::start().await;
    let mut raw = join(&target, chooser(1), OTHER_FINGERPRINT).await;
    let lines: String = (0..100).map(|number| format!("a:v1.{number:03}\n")).collect();
    raw.send(&codecs_frame(&(lines + PUBLISH), Rest::Nothing)).await;
    let event = target.event(|event| matches!(event, NodeEvent::RegistryDiffers { .. })).await;
    let NodeEvent::RegistryDiffers { peer, difference } = event else { panic!("{event:?}") };
    assert_eq!(peer.uid().get(), 1);
    assert_eq!(difference.unknown_here.len(), RegistryDifference::MAX_LISTED);
    assert_eq!(difference.unknown_there.len(), HOSTILE.len());
    assert_eq!(difference.more, 100 - RegistryDifference::MAX_LISTED);
}

/// Completes the handshake as a peer whose registry has the given fingerprint.
async fn join(target: &Target, identity: Unique, registry: u64) -> RawLink {
    let mut raw = RawLink::connect(&target.node, identity).await;
    let hello = Hello { registry, ..raw.hello() };
    raw.send(&hello.frame()).await;
    raw.read_welcome().await;
    raw.activate(1).await;
    raw
}

fn codecs_frame(lines: &str, rest: Rest) -> Vec<u8> {
    Control::Codecs { lines: lines.to_owned(), rest }.frame()
}

/// A fingerprint that differs from the node's.
const OTHER_FINGERPRINT: u64 = 0x4c59 << 48 | 7;
/// The line without which a complete list belongs to an outdated peer.
const PUBLISH: &str = "bincode:tellwire.v1.Publish\n";
/// The maximum number of names in a list.
const MAX_NAMES: usize = 65_536;
