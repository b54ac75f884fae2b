//! Frame codec benchmark: the cost of encoding a frame and of decoding it from a link's bytes.
//!
//! `cargo bench --bench frame_codec`
//!
//! A warm tell refers to its path and manifest by IDs from the link's dictionary, and a cold tell
//! contains the literal strings. Encoding copies the payload once, and decoding does not copy the
//! payload. The benchmark fails if decoding a 64 KiB tell takes more than twice as long as decoding
//! a 100-byte tell.
//!
//! The last measurement decodes a batch as a link delivers it: 64 KiB of small tells in a single
//! read. The baseline is the copy into the decoder's buffer alone, which the kernel performs in a
//! real node.
//!
//! Control frames are not public and are therefore not measured.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "a benchmark fails by panicking")]

use std::hint::black_box;

use tellwire::membership::cluster_id::ClusterId;
use tellwire::membership::exchange::Envelope;
use tellwire::membership::gossip::{Gossip, GossipForm, OwnMark};
use tellwire::membership::member::Member;
use tellwire::membership::pdu::{self, Beat, MembershipPdu};
use tellwire::membership::profile::Profile;
use tellwire::wire::{self, FrameDecoder, FrameKind, RawFrame, TellHeader, TextId, TextRef};
use tellwire::{Address, Uid, UniqueAddress};

#[path = "common/mod.rs"]
mod common;

use common::TimedOperation;

fn main() {
    println!("{:<26} {:>7} {:>10} {:>10}", "frame", "bytes", "write, ns", "read, ns");
    let small = tell("warm tell of 100 B", warm(), 100);
    tell("warm tell of 1 KiB", warm(), 1 << 10);
    let large = tell("warm tell of 64 KiB", warm(), 64 << 10);
    tell("cold tell of 100 B", cold(), 100);
    gossip("heartbeat", &MembershipPdu::Heartbeat(beat()));
    gossip("gossip of 10 members", &MembershipPdu::Gossip(envelope(10)));
    batch();
    assert!(large <= small * MAX_RATIO, "the time to decode a tell depends on its payload size");
}

/// Measures a tell with `payload` bytes, and returns the decoding time in nanoseconds.
fn tell(name: &str, header: TellHeader<'_>, payload: usize) -> f64 {
    let payload = vec![7; payload];
    let write = |out: &mut Vec<u8>| write_tell(black_box(header), black_box(&payload), out);
    frame(name, write, |frame| {
        black_box(TellHeader::parse(frame.body).unwrap());
    })
}

/// Measures a membership frame, including full decoding of its PDU.
fn gossip(name: &str, pdu: &MembershipPdu) {
    let write = |out: &mut Vec<u8>| {
        let mark = wire::begin(out, FrameKind::GOSSIP);
        pdu::encode(black_box(pdu), out).unwrap();
        wire::finish(out, mark, wire::DEFAULT_LIMIT).unwrap();
    };
    frame(name, write, |frame| {
        black_box(pdu::decode(frame.body).unwrap());
    });
}

/// Prints the times to write a frame into a reused buffer and to read the frame. Returns the read
/// time in nanoseconds.
fn frame(name: &str, write: impl Fn(&mut Vec<u8>), read: impl Fn(RawFrame<'_>)) -> f64 {
    let mut bytes = Vec::new();
    let mut out = Vec::new();
    write(&mut bytes);
    let write = TimedOperation::new(|| {
        out.clear();
        write(&mut out);
        black_box(&out);
    });
    let read = TimedOperation::new(|| read(wire::split_frame(black_box(&bytes)).unwrap().0));
    let [write_nanos, read_nanos] = min_times([write, read]);
    println!("{name:<26} {:>7} {write_nanos:>10.1} {read_nanos:>10.1}", bytes.len());
    read_nanos
}

/// Prints the cost of splitting a batch of warm tells into frames and parsing their headers.
fn batch() {
    let mut bytes = Vec::new();
    let mut frames = 0_u32;
    while bytes.len() < BATCH_BYTES {
        write_tell(warm(), &[7; 100], &mut bytes);
        frames += 1;
    }
    let mut decoder = FrameDecoder::default();
    let mut buffer = vec![0; bytes.len()];
    let copy = TimedOperation::new(|| {
        buffer.copy_from_slice(black_box(&bytes));
        black_box(&buffer);
    });
    let copy_and_read =
        TimedOperation::new(|| assert_eq!(read_all(&mut decoder, black_box(&bytes)), frames));
    let [copy_nanos, read_nanos] = min_times([copy, copy_and_read]);
    let length = bytes.len();
    let nanos_per_tell = (read_nanos - copy_nanos) / f64::from(frames);
    println!(
        "{frames} tells of 100 B in {length} bytes, {nanos_per_tell:.1} ns each excluding the \
         copy:"
    );
    println!(
        "copy and read: {:.1} GB/s, copy only: {:.1} GB/s",
        gigabytes_per_second(length, read_nanos),
        gigabytes_per_second(length, copy_nanos)
    );
}

/// Feeds `bytes` to the decoder as a link does, parses the tells, and returns their number.
fn read_all(decoder: &mut FrameDecoder, mut bytes: &[u8]) -> u32 {
    let mut frames = 0;
    while !bytes.is_empty() {
        let space = decoder.space();
        let (chunk, rest) = bytes.split_at(bytes.len().min(space.len()));
        space[..chunk.len()].copy_from_slice(chunk);
        decoder.filled(chunk.len());
        bytes = rest;
        while let Some(frame) = decoder.next_frame().unwrap() {
            black_box(TellHeader::parse_plain(frame.body).unwrap());
            frames += 1;
        }
    }
    frames
}

/// Encodes a tell. Like a node, uses `encode_plain` if both the path and the manifest are IDs.
fn write_tell(header: TellHeader<'_>, payload: &[u8], out: &mut Vec<u8>) {
    if let (TextRef::Id(target), TextRef::Id(manifest)) = (header.target, header.manifest) {
        return TellHeader::encode_plain(target, manifest, payload, out).unwrap();
    }
    let mark = wire::begin(out, FrameKind::TELL);
    header.encode(out).unwrap();
    out.extend_from_slice(payload);
    wire::finish(out, mark, wire::DEFAULT_LIMIT).unwrap();
}

/// Runs the tasks interleaved, and returns the minimum time of each in nanoseconds.
fn min_times<const N: usize>(mut tasks: [TimedOperation<'_>; N]) -> [f64; N] {
    for _ in 0..ROUNDS {
        for task in &mut tasks {
            task.run_batch();
        }
    }
    tasks.map(|task| task.min())
}

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
fn gigabytes_per_second(bytes: usize, nanos: f64) -> f64 {
    bytes as f64 / nanos
}

fn warm() -> TellHeader<'static> {
    let id = |number| TextRef::Id(TextId::new(number).unwrap());
    TellHeader::new(id(1), id(2))
}

fn cold() -> TellHeader<'static> {
    let target = TextRef::Literal("/user/orders/basket-1234");
    TellHeader::new(target, TextRef::Literal("bincode:shop.v1.AddItem"))
}

fn beat() -> Beat {
    Beat { from: node(1), cluster: ClusterId::new(1), sequence: 1_000 }
}

/// Builds a gossip envelope whose state has `members` joining members.
fn envelope(members: u16) -> Envelope {
    let mut state = Gossip::default();
    for n in 1..=members {
        state.add(Member::joining(node(n), Profile::default())).unwrap();
        state.stamp(&node(n), OwnMark::Give);
    }
    let gossip = Box::new(GossipForm::from(&state));
    Envelope { from: node(2), to: node(1), cluster: ClusterId::new(1), gossip }
}

fn node(n: u16) -> UniqueAddress {
    let address = Address::new("tcp", "Bench", "10.0.0.1", n).unwrap();
    UniqueAddress::new(address, Uid::new(u64::from(n) << 32))
}

/// The maximum ratio between the read times of the large and the small payload.
const MAX_RATIO: f64 = 2.0;

/// The minimum size of the batch, in bytes.
const BATCH_BYTES: usize = 64 << 10;

const ROUNDS: u32 = 1_000;
