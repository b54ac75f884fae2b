//! Fuzz targets for all code that parses bytes from a peer, with checks of the parsers' invariants.
//!
//! This file has two users: the fuzz binaries of this package, one per target, and the library's
//! `tests/protocol/corpora.rs`, which includes the file and replays the corpora. A target takes
//! arbitrary bytes and returns whether they were accepted. A target panics if a parser violates any
//! of these invariants:
//!
//! * Invalid input produces a typed error. A codec error names the codec, the manifest, and either
//!   a byte position or the exceeded limit.
//! * An accepted value survives a round trip of encoding and decoding.
//! * Peak heap usage is at most 4 times the input size plus 4 MiB.
#![forbid(unsafe_code)]

pub mod association;
pub mod codecs;
pub mod gossip;
pub mod layouts;
mod parcel;
pub mod paths;
mod seeds;
pub mod wire;

use std::fmt::Write as _;

pub use self::seeds::seeds;

/// The outcome of running a target on an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The parser accepted the input.
    Accepted,
    /// The parser rejected the input with a typed error.
    Refused,
}

/// A fuzz target, which parses an input and panics if the parser violates an invariant.
pub type Target = fn(&[u8]) -> Verdict;

/// All targets, each with the name of its binary and corpus.
pub const TARGETS: &[(&str, Target)] = &[
    ("frames", wire::frames),
    ("headers", wire::headers),
    ("paths", paths::paths),
    ("gossip", gossip::gossip),
    ("bincode", codecs::bincode),
    ("json", codecs::json),
    ("postcard", codecs::postcard),
    ("messagepack", codecs::messagepack),
    ("cbor", codecs::cbor),
    ("protobuf", codecs::protobuf),
    ("layouts", layouts::layouts),
    ("association", association::association),
];

/// Runs a target on `bytes`, and checks its peak heap usage.
///
/// # Panics
///
/// Panics if the target panics or exceeds its heap limit.
pub fn run(target: Target, bytes: &[u8]) -> Verdict {
    let mut verdict = Verdict::Refused;
    let heap = allocation_counter::measure(|| verdict = target(bytes));
    let limit = 4 * bytes.len() as u64 + HEAP_ALLOWANCE_BYTES;
    assert!(
        heap.bytes_max <= limit,
        "used {} bytes of heap for {} bytes of input",
        heap.bytes_max,
        bytes.len()
    );
    verdict
}

/// Converts a parser's result into a verdict.
fn verdict<T, E>(outcome: Result<T, E>) -> Verdict {
    if outcome.is_ok() { Verdict::Accepted } else { Verdict::Refused }
}

/// Formats a value and discards the output, to detect failures in its `Display` implementation.
fn check_display(value: &impl std::fmt::Display) {
    assert!(write!(NullWriter, "{value}").is_ok(), "the `Display` implementation failed");
}

/// A writer that discards its input.
struct NullWriter;

impl std::fmt::Write for NullWriter {
    fn write_str(&mut self, _: &str) -> std::fmt::Result {
        Ok(())
    }
}

/// The heap allowance in bytes, in addition to four times the input size.
const HEAP_ALLOWANCE_BYTES: u64 = 4 << 20;
