//! Hostile messages after a valid handshake. An invalid message becomes a single dead letter, and a
//! wire protocol violation closes the link.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tellwire::event::Reason;
use tellwire::node::{Delivery, Observed, WhenFull};
use tellwire::wire::{FrameKind, TellHeader, TextRef};
use tokio::sync::mpsc;
use tracing::span;

use crate::log::set_thread_subscriber;
use crate::raw::{self, Control, RawLink, WAIT_TIMEOUT, chooser, non_chooser, with_timeout};
use crate::{
    NOTE, NOTES, Note, PanicsOnConversion, PanicsOnDecode, Target, note, payload, unrelated_address,
};

#[tokio::test]
async fn messages_are_delivered_in_both_handshake_roles() {
    let mut target = Target::start().await;
    for identity in [chooser(1), non_chooser(1)] {
        let mut raw = RawLink::join(&target.node, identity.clone()).await;
        raw.send(&note(&identity.address)).await;
        target.expect_note(&identity.address).await;
    }
}

#[tokio::test]
async fn unknown_frame_kind_is_counted_and_skipped() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    for kind in 18..=u8::MAX {
        raw.send(&raw::frame(FrameKind(kind), b"from the future")).await;
    }
    raw.send(&note("still here")).await;
    target.expect_note("still here").await;
    assert_eq!(target.node.stats().unknown_frames, 238);
}

#[tokio::test]
async fn each_unknown_manifest_yields_one_dead_letter() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let mut random = fastrand::Rng::with_seed(1);
    let mut texts = vec!["x".to_owned(), ":".to_owned(), "bincode:".to_owned(), "é".repeat(256)];
    texts.extend((0..65_536).map(|_| format!("bincode:v1.{:x}", random.u64(..))));
    let mut bytes = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        if index < 1000 {
            let number = u16::try_from(index + 1).unwrap();
            bytes.extend(raw::define(number, &text[..text.len().min(40)]));
            bytes.extend(raw::tell_with(&TellHeader::new(NOTES_LITERAL, raw::id(number)), b""));
        } else {
            bytes.extend(raw::tell(NOTES, text, b""));
        }
    }
    raw.send(&bytes).await;
    raw.send(&note("known")).await;
    target.expect_note("known").await;
    assert_eq!(target.dead_letter_count(Reason::UnknownManifest), texts.len() as u64);
    assert_eq!(target.node.stats().dead_letters_total(), texts.len() as u64);
}

#[tokio::test]
async fn truncated_or_padded_payload_is_undecodable() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    raw.send(&[raw::define(1, NOTES), raw::define(2, NOTE)].concat()).await;
    let valid_payload = payload("a text of some length");
    for length in 0..valid_payload.len() {
        raw.send(&raw::tell(NOTES, NOTE, &valid_payload[..length])).await;
        raw.send(&raw::tell_by_id(1, 2, &valid_payload[..length])).await;
    }
    for extra in [&b"\0"[..], b"more", &[0; 5000]] {
        raw.send(&raw::tell(NOTES, NOTE, &[&valid_payload, extra].concat())).await;
        raw.send(&raw::tell_by_id(1, 2, &[&valid_payload, extra].concat())).await;
    }
    raw.send(&raw::tell_by_id(1, 2, &payload("whole"))).await;
    target.expect_note("whole").await;
    let bad = 2 * (valid_payload.len() as u64 + 3);
    assert_eq!(target.dead_letter_count(Reason::Undecodable), bad);
    assert_eq!(target.node.stats().delivered, 1);
    let letter = target.dead_letter().await;
    assert_eq!((letter.count, letter.manifest.as_deref()), (1, Some(NOTE)));
    assert!(letter.detail.is_some());
}

#[tokio::test]
async fn dead_letters_before_protocol_violation_are_recorded() {
    let target = Target::start().await;
    let (full, _receiver) = mpsc::channel::<Delivery<Note>>(1);
    let (closed, _) = mpsc::channel::<Delivery<Note>>(1);
    let registration = target.node.registration("/user/full").accept::<Note, _>(full);
    registration.when_full(WhenFull::Refuse).register().expect("a free path");
    target.node.register::<Note, _>("/user/gone", closed).expect("a free path");
    let names = [raw::define(1, "/user/full"), raw::define(2, "/user/gone"), raw::define(3, NOTE)];
    let tells = |to| raw::tell_by_id(to, 3, &payload("x")).repeat(5);
    let undefined = TellHeader::new(TextRef::Literal("/user/full"), raw::id(999));
    let rest = [tells(1), tells(2), raw::tell_with(&undefined, &payload("x"))];
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    raw.send(&[names.concat(), rest.concat()].concat()).await;
    raw.wait_closed().await;
    let stats = target.node.stats();
    assert_eq!((stats.tells_received, stats.delivered), (10, 1));
    assert_eq!(
        (
            target.dead_letter_count(Reason::MailboxFull),
            target.dead_letter_count(Reason::MailboxGone)
        ),
        (4, 5)
    );
    assert_eq!(stats.dead_letters_total(), 9);
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn wire_protocol_violation_closes_only_offending_link() {
    let mut target = Target::start().await;
    let mut bystander = RawLink::join(&target.node, non_chooser(1_000)).await;
    let too_many = (1..=200).flat_map(|n| raw::define(n, &format!("{n:0>400}"))).collect();
    let literal = TextRef::Literal(NOTES);
    let not_utf8 = [&[0, 0, 0, 0, 2, 0xff, 0xfe][..], &[0; 40]].concat();
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("an undefined target", raw::tell_with(&TellHeader::new(raw::id(9), literal), b"")),
        ("an undefined manifest", raw::tell_with(&TellHeader::new(literal, raw::id(9)), b"")),
        ("an undefined pair", raw::tell_by_id(9, 10, b"")),
        ("a redefinition", [raw::define(1, "one"), raw::define(1, "two")].concat()),
        ("more text than the dictionary holds", too_many),
        ("id 0", raw::define(0, "zero")),
        ("an id above the last", raw::define(1025, "beyond")),
        ("an empty definition", raw::define(1, "")),
        ("a long definition", raw::define(1, &"x".repeat(513))),
        ("an empty tell", raw::frame(FrameKind::TELL, b"")),
        ("reserved flags", raw::frame(FrameKind::TELL, &[0x80; 40])),
        ("a truncated header", raw::frame(FrameKind::TELL, &note("cut")[5..20])),
        ("a text that is not UTF-8", raw::frame(FrameKind::TELL, &not_utf8)),
        ("an empty text", raw::frame(FrameKind::TELL, &[0; 40])),
        ("a long text", raw::frame(FrameKind::TELL, &[0, 0, 0, 2, 1].repeat(200))),
        ("a truncated reply", raw::frame(FrameKind::REPLY, &[0, 1])),
        ("an empty control frame", raw::frame(FrameKind::CONTROL, b"")),
        ("an unknown control frame", raw::frame(FrameKind::CONTROL, &[99])),
        ("a control frame with trailing bytes", raw::frame(FrameKind::CONTROL, &[6, 6])),
        ("a long control frame", raw::frame(FrameKind::CONTROL, &[0; 9000])),
        ("a second hello", raw::frame(FrameKind::HELLO, b"TWR1\x01\x01")),
        ("an empty frame", vec![0, 0, 0, 0]),
    ];
    for (uid, (case, bytes)) in (10..).zip(cases) {
        let mut raw = RawLink::join(&target.node, chooser(uid)).await;
        raw.send(&note(case)).await;
        target.expect_note(case).await;
        raw.send(&bytes).await;
        raw.try_send(&note("too late")).await;
        assert!(raw.closes_within(WAIT_TIMEOUT).await, "{case}");
        bystander.send(&note("undisturbed")).await;
        target.expect_note("undisturbed").await;
    }
    assert_eq!(target.node.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn malformed_paths_reach_no_actor() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let full_path = target.node.path(NOTES).expect("a path").to_string();
    let long = format!("/{}", "user/".repeat(100));
    let deep = "/a".repeat(33);
    let bad_paths = [
        full_path.as_str(),
        &format!("{}/user/notes", unrelated_address()),
        "user/notes",
        "/user//notes",
        "/user/notes/",
        "//user/notes",
        "/user/./notes",
        "/user/x/../notes",
        "/user/..",
        "/..",
        "/",
        "/user/%6eotes",
        "/user%2fnotes",
        "/user/notes\0",
        "/user/notes\n",
        "/user/no tes",
        "/user\\notes",
        "/user/n\u{f6}tes",
        "/user/not\u{202e}es",
        "/USER/NOTES",
        "/user/notes?x",
        "/user/notes#1",
        "/user/*",
        "/system",
        "/user",
        "/user/notes/child",
        long.as_str(),
        deep.as_str(),
    ];
    for (number, bad_path) in (1..).zip(bad_paths) {
        raw.send(&raw::tell(bad_path, NOTE, &payload("tricked"))).await;
        let letter = target.dead_letter().await;
        assert!(
            matches!(letter.reason, Reason::Malformed | Reason::UnknownPath),
            "{bad_path:?}: {letter:?}"
        );
        raw.send(&raw::define(number, bad_path)).await;
        raw.send(&raw::tell_with(&TellHeader::new(raw::id(number), NOTE_LITERAL), b"")).await;
        target.dead_letter().await;
    }
    raw.send(&note("straight")).await;
    target.expect_note("straight").await;
    assert_eq!(target.node.stats().delivered, 1);
}

#[tokio::test]
async fn sender_path_on_another_node_is_ignored() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let path_on_target = target.node.path("/user/echo").expect("a path").to_string();
    let honest = format!("{}/user/me", raw.identity.address);
    let cases = [
        ("/user/me", Some(honest)),
        (&format!("{}/user/evil", unrelated_address()), None),
        (path_on_target.as_str(), None),
        ("/user/../evil", None),
        ("", None),
    ];
    for (number, (claim, expected)) in (1..).zip(cases) {
        let mut header = TellHeader::new(NOTES_LITERAL, NOTE_LITERAL);
        if !claim.is_empty() {
            header.sender = Some(TextRef::Literal(claim));
        }
        raw.send(&raw::tell_with(&header, &payload(claim))).await;
        let sender = target.expect_note(claim).await.envelope.sender.map(Arc::unwrap_or_clone);
        assert_eq!(sender.map(|sender| sender.to_string()), expected);
        if !claim.is_empty() {
            raw.send(&raw::define(number, claim)).await;
            header.sender = Some(raw::id(number));
            for _ in 0..2 {
                raw.send(&raw::tell_with(&header, &payload(claim))).await;
                let sender =
                    target.expect_note(claim).await.envelope.sender.map(Arc::unwrap_or_clone);
                assert_eq!(sender.map(|sender| sender.to_string()), expected, "{claim} by id");
            }
        }
    }
}

#[tokio::test]
async fn reply_without_pending_ask_is_ignored() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let remote = target.node.resolve(format!("{}/user/x", raw.identity.address)).expect("a path");
    let request = Note { text: "who?".to_owned() };
    let asking =
        tokio::spawn(async move { remote.ask::<Note, Note>(&request, WAIT_TIMEOUT).await });
    let correlation = raw.read_tell().await.correlation.expect("an ask");
    for other in [0, correlation + 1, correlation << 32, u64::MAX] {
        raw.send(&raw::reply(other, NOTE, &payload("false"))).await;
        raw.send(&Control::AskFailed { correlation: other, reason: Reason::NoReply }.frame()).await;
    }
    for answer in ["true", "late", "later"] {
        raw.send(&raw::reply(correlation, NOTE, &payload(answer))).await;
    }
    raw.send(&note("after all")).await;
    target.expect_note("after all").await;
    assert_eq!(asking.await.unwrap().expect("a reply").text, "true");
    assert_eq!(target.node.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn invalid_reply_fails_only_its_ask() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let remote = target.node.resolve(format!("{}/user/x", raw.identity.address)).expect("a path");
    for (name, bytes) in [
        (NOTE, &b""[..]),
        (NOTE, &[253, 255, 255, 255, 255, 255, 255, 255, 255]),
        ("bincode:hostile.v1.Bomb", b""),
        ("bincode:hostile.v1.Units", b"\0"),
        ("none", b""),
    ] {
        let recipient = remote.clone();
        let request = Note { text: "who?".to_owned() };
        let asking =
            tokio::spawn(async move { recipient.ask::<_, Note>(&request, WAIT_TIMEOUT).await });
        let correlation = raw.read_tell().await.correlation.expect("an ask");
        raw.send(&raw::reply(correlation, name, bytes)).await;
        asking.await.unwrap().expect_err("no reply");
    }
    raw.send(&note("after all")).await;
    target.expect_note("after all").await;
}

#[tokio::test]
async fn undeliverable_ask_fails_with_reason() {
    let target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let cases = [
        ("/user/nobody", NOTE, Reason::UnknownPath),
        (NOTES, "bincode:hostile.v1.Nothing", Reason::UnknownManifest),
        (NOTES, "bincode:hostile.v1.Units", Reason::NotAccepted),
        (NOTES, NOTE, Reason::Undecodable),
        ("/user/../x", NOTE, Reason::Malformed),
    ];
    for (correlation, (path, name, reason)) in (1..).zip(cases) {
        let mut header = TellHeader::new(TextRef::Literal(path), TextRef::Literal(name));
        header.correlation = Some(correlation);
        raw.send(&raw::tell_with(&header, b"")).await;
        let failed = Control::AskFailed { correlation, reason };
        assert_eq!(raw.control().await, Some(failed), "{path}");
    }
}

#[tokio::test]
async fn panic_in_mailbox_or_codec_loses_only_that_message() {
    let mut target = Target::start().await;
    let node = &target.node;
    node.register::<Note, _>("/user/panics", |_| panic!("a mailbox that panics")).expect("free");
    node.register::<PanicsOnDecode, _>("/user/bomb", |_| {}).expect("a free path");
    let builder = node.actor::<Note, _>("/user/fuse", async |_: Note, _: &mut _| {});
    let _actor = builder.accept::<PanicsOnConversion>().spawn().expect("a free path");
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let mut bystander = RawLink::join(&target.node, non_chooser(1_000)).await;
    let cases = [
        ("/user/panics", NOTE, payload("ouch"), Reason::Panicked),
        ("/user/bomb", "bincode:hostile.v1.Bomb", Vec::new(), Reason::Panicked),
        ("/user/fuse", "bincode:hostile.v1.Fuse", Vec::new(), Reason::Panicked),
    ];
    for (number, (path, name, bytes, reason)) in (1..).zip(cases) {
        let path_id = 2 * number;
        let name_id = 2 * number + 1;
        raw.send(&[raw::define(path_id, path), raw::define(name_id, name)].concat()).await;
        let by_id = raw::tell_by_id(path_id, name_id, &bytes);
        for frame in [raw::tell(path, name, &bytes), by_id] {
            raw.send(&[note("before"), frame.clone(), frame, note("behind")].concat()).await;
            target.expect_note("before").await;
            target.expect_note("behind").await;
            for _ in 0..2 {
                assert_eq!(target.dead_letter().await.reason, reason, "{path}");
            }
            bystander.send(&note("undisturbed")).await;
            target.expect_note("undisturbed").await;
        }
    }
}

#[tokio::test]
async fn actor_panic_stops_only_that_actor() {
    let mut target = Target::start().await;
    let fragile = target.node.spawn("/user/fragile", async |note: Note, _: &mut _| {
        assert_ne!(note.text, "push", "an actor that panics");
    });
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    raw.send(&raw::tell("/user/fragile", NOTE, &payload("push"))).await;
    with_timeout(fragile.expect("a free path").stopped()).await;
    raw.send(&note("unharmed")).await;
    target.expect_note("unharmed").await;
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn many_bad_tells_flood_neither_log_nor_dead_letter_stream() {
    let lines = LineCounter::default();
    let _guard = set_thread_subscriber(lines.clone());
    let started = std::time::Instant::now();
    let mut target = Target::start_with(|s| s.observe.stream_capacity = 64).await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let bad = [raw::tell("/user/nobody", NOTE, b""), raw::tell(NOTES, NOTE, b"")].concat();
    for _ in 0..500 {
        raw.send(&bad.repeat(100)).await;
    }
    raw.send(&raw::frame(FrameKind::GOSSIP, b"scandal").repeat(200)).await;
    raw.send(&note("at last")).await;
    target.expect_note("at last").await;
    assert_eq!(
        (
            target.dead_letter_count(Reason::UnknownPath),
            target.dead_letter_count(Reason::Undecodable)
        ),
        (50_000, 50_000)
    );
    assert_eq!(
        with_timeout(target.dead_letters.next()).await,
        Some(Observed::Missed(100_000 - 64))
    );
    let windows = started.elapsed().as_secs() + 2;
    let written = lines.0.load(Ordering::Relaxed);
    // Allow ten lines per second for dead letters, ten per second for protocol errors, and ten
    // lines for startup.
    assert!((1..=20 * windows + 10).contains(&written), "{written} lines in {windows} s");
}

/// Counts the current thread's log lines at level INFO and above.
#[derive(Clone, Default)]
struct LineCounter(Arc<AtomicU64>);

impl tracing::Subscriber for LineCounter {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::INFO
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn event(&self, _: &tracing::Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

const NOTES_LITERAL: TextRef<'static> = TextRef::Literal(NOTES);
const NOTE_LITERAL: TextRef<'static> = TextRef::Literal(NOTE);
