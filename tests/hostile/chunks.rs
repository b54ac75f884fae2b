//! Chunked messages from a hostile peer. Protocol violations close the link, an announced size
//! allocates no memory, and complete messages are delivered.

use std::time::Duration;

use tellwire::event::Reason;
use tellwire::wire::{ChunkHeader, ChunkStart, FrameKind};

use crate::raw::{self, Control, RawLink, chooser, non_chooser, with_timeout};
use crate::{NOTE, NOTES, Note, Target, note, payload};

#[tokio::test]
async fn chunks_of_any_size_reassemble_and_interleave_with_other_messages() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let text = "long ".repeat(1000);
    let full_body = body(&text);
    for (message, size) in (1..).zip([1, 7, 100, 4999, 5000, 1 << 20]) {
        let pieces: Vec<_> = full_body.chunks(size).collect();
        let last = pieces.len() - 1;
        for (number, piece) in pieces.iter().enumerate() {
            raw.send(&chunk(message, (number == 0).then_some(&full_body), number == last, piece))
                .await;
            if number == 0 && last > 0 {
                raw.send(&note("between")).await;
                target.expect_note("between").await;
            }
        }
        target.expect_note(&text).await;
    }
    assert_eq!(target.node.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn chunk_protocol_violation_closes_only_offending_link() {
    let mut target = Target::start().await;
    let mut bystander = RawLink::join(&target.node, non_chooser(1_000)).await;
    let full_body = body("whole");
    let first = chunk(1, Some(&full_body), false, &full_body[..9]);
    let of_kind = |kind| first_chunk(full_body.len(), kind, &full_body[..9]);
    let limit = 16 * MIB + 64 * KIB;
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("a chunk without a start", chunk(1, None, false, b"x")),
        ("a last chunk without a start", chunk(1, None, true, b"x")),
        ("another message's chunk", [&first[..], &chunk(2, None, true, &full_body[9..])].concat()),
        ("the same start twice", [&first[..], &first].concat()),
        ("a nested message", [&first[..], &chunk(2, Some(&full_body), false, &full_body)].concat()),
        ("more than announced", [&first[..], &chunk(1, None, false, &full_body)].concat()),
        ("more data after the announced size", {
            let all = chunk(1, None, false, &full_body[9..]);
            [&first[..], &all, &chunk(1, None, true, b"x")].concat()
        }),
        ("less than announced", [&first[..], &chunk(1, None, true, b"x")].concat()),
        ("an empty chunk", [&first[..], &chunk(1, None, false, b"")].concat()),
        ("an empty message", chunk(1, Some(b""), true, b"")),
        ("a byte above the limit", first_chunk(limit + 1, FrameKind::TELL, b"x")),
        ("the largest announcement", first_chunk(u32::MAX as usize, FrameKind::TELL, b"x")),
        ("chunks of a chunk", of_kind(FrameKind::CHUNK)),
        ("chunks of a hello", of_kind(FrameKind::HELLO)),
        ("chunks of control", of_kind(FrameKind::CONTROL)),
        ("chunks of gossip", of_kind(FrameKind::GOSSIP)),
        ("chunks of a definition", of_kind(FrameKind::DEFINE)),
        ("chunks of an unknown frame kind", of_kind(FrameKind(200))),
        ("reserved flags", raw::frame(FrameKind::CHUNK, &[0, 0, 0, 1, 4, 0])),
        ("half a header", raw::frame(FrameKind::CHUNK, &[0, 0, 0, 1, 1, 0])),
        ("a reassembled body that is not a tell", chunk(1, Some(&[0x80; 40]), true, &[0x80; 40])),
    ];
    for (uid, (case, bytes)) in (10..).zip(cases) {
        let mut raw = RawLink::join(&target.node, chooser(uid)).await;
        raw.send(&note(case)).await;
        target.expect_note(case).await;
        raw.send(&bytes).await;
        raw.try_send(&note("too late")).await;
        assert_eq!(raw.control().await, None, "{case}");
        bystander.send(&note("undisturbed")).await;
        target.expect_note("undisturbed").await;
    }
    assert_eq!(target.node.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn incomplete_chunked_message_times_out_and_closes_link() {
    let ping = Control::Ping { nonce: 1, received: 0 }.frame();
    for filler in [ping, note("beside"), chunk(1, None, false, b"x")] {
        let target = Target::start_with(|settings| {
            settings.association.ping_interval = Duration::from_millis(300);
            settings.association.liveness_timeout = Duration::from_secs(1);
        })
        .await;
        let mut raw = RawLink::join(&target.node, chooser(1)).await;
        raw.send(&first_chunk(MIB, FrameKind::TELL, b"x")).await;
        let mut ticker = tokio::time::interval(Duration::from_millis(20));
        with_timeout(async {
            while raw.try_send(&filler).await {
                ticker.tick().await;
            }
        })
        .await;
        raw.wait_closed().await;
    }
}

#[tokio::test]
async fn chunked_message_cannot_continue_on_next_link() {
    let mut target = Target::start().await;
    let full_body = body("whole");
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    raw.send(&chunk(1, Some(&full_body), false, &full_body[..9])).await;
    raw.send(&note("begun")).await;
    target.expect_note("begun").await;
    raw.finish().await;
    raw.wait_closed().await;
    let mut raw = RawLink::join(&target.node, chooser(2)).await;
    raw.send(&chunk(1, Some(&full_body), true, &full_body)).await;
    target.expect_note("whole").await;
    raw.send(&chunk(1, None, true, &full_body[9..])).await;
    raw.wait_closed().await;
}

#[tokio::test]
async fn undeliverable_chunked_message_becomes_dead_letter() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let truncated = body("cut short");
    let truncated = &truncated[..truncated.len() - 1];
    let unknown = raw::tell("/user/nobody", NOTE, &payload("x"));
    for full_body in [truncated, &unknown[5..]] {
        raw.send(&chunk(1, Some(full_body), false, &full_body[..1])).await;
        raw.send(&chunk(1, None, true, &full_body[1..])).await;
    }
    raw.send(&note("on it goes")).await;
    target.expect_note("on it goes").await;
    assert_eq!(target.dead_letter().await.reason, Reason::Undecodable);
    assert_eq!(target.dead_letter().await.reason, Reason::UnknownPath);
    assert_eq!(target.node.stats().tells_received, 3);
}

/// Encodes the frame body of a tell that contains a note.
fn body(text: &str) -> Vec<u8> {
    raw::tell(NOTES, NOTE, &raw::encode(&Note { text: text.to_owned() }))[5..].to_vec()
}

/// Encodes a chunk of a tell. For the first chunk, `full_body` is the complete frame body.
fn chunk(message: u32, full_body: Option<&[u8]>, is_last: bool, bytes: &[u8]) -> Vec<u8> {
    let total = |body: &[u8]| u32::try_from(body.len()).expect("a small body");
    let start = full_body.map(|body| ChunkStart { total: total(body), kind: FrameKind::TELL });
    encode_chunk(ChunkHeader { message, start, is_last }, bytes)
}

/// Encodes a first chunk that announces the given total size and frame kind.
fn first_chunk(total: usize, kind: FrameKind, bytes: &[u8]) -> Vec<u8> {
    let total = u32::try_from(total).expect("a u32");
    encode_chunk(
        ChunkHeader { message: 1, start: Some(ChunkStart { total, kind }), is_last: false },
        bytes,
    )
}

fn encode_chunk(header: ChunkHeader, bytes: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    header.encode(&mut body);
    raw::frame(FrameKind::CHUNK, &[&body, bytes].concat())
}

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
