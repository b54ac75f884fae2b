//! Codec registry benchmark: how the cost of each operation depends on the number of manifests.
//!
//! `cargo bench --bench registry`
//!
//! The benchmark alternates between registries of 10 and 10,000 manifests. The per-message
//! operations, encoding and decoding with a known entry, must not depend on the size: the benchmark
//! fails if the ratio exceeds 1.2.
//!
//! The other operations have no limit. A lookup by name happens once per link for each pair of path
//! and manifest, and once for each reply to an ask. A registry is built when a node starts.
//!
//! Lookups use ten names spread across the table, so that both tables are equally warm in the CPU
//! cache. The names are 27 bytes long and differ in the last five bytes.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "a benchmark fails by panicking")]

use std::hint::black_box;

use serde::{Deserialize, Serialize};
use tellwire::codec::{self, CodecEntry, CodecRegistry};

#[path = "common/mod.rs"]
mod common;

use common::TimedOperation;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Note {
    /// A string of 99 bytes, or 100 bytes when encoded.
    text: String,
}

tellwire::remote_messages! {
    table NOTES, codec = tellwire::codec::Bincode;
    "bench.v1.Note" => Note,
}

fn main() {
    let mut benches = [FEW, MANY].map(RegistryBench::new);
    for _ in 0..ROUNDS {
        let jobs = benches.iter_mut().flat_map(|bench| &mut bench.jobs);
        for job in jobs {
            job.task.run_batch();
        }
    }
    println!("{:<28} {:>10} {:>10} {:>6}", "nanoseconds", FEW, MANY, "ratio");
    let [few, many] = benches;
    for (few, many) in few.jobs.iter().zip(&many.jobs) {
        let fast = few.task.min();
        let slow = many.task.min();
        let ratio = slow / fast;
        println!("{:<28} {fast:>10.1} {slow:>10.1} {ratio:>6.2}", few.name);
        assert!(
            few.max_ratio.is_none_or(|max_ratio| ratio <= max_ratio),
            "the cost per message depends on the number of manifests"
        );
    }
}

/// The measurements for a registry of a given size.
struct RegistryBench {
    jobs: Vec<Job>,
}

impl RegistryBench {
    fn new(manifests: u64) -> Self {
        let table = common::manifests::<Note>(manifests - 1);
        let registry = CodecRegistry::from_tables(&[NOTES, table]).unwrap();
        let note = Note { text: "x".repeat(99) };
        let mut bytes = Vec::new();
        codec::encode(&note, &mut bytes).unwrap();
        let jobs = vec![
            encode(note),
            decode_known(&registry, bytes.clone()),
            decode_named(registry.clone(), bytes),
            find(registry.clone()),
            miss(registry),
            build(table),
        ];
        Self { jobs }
    }
}

fn encode(note: Note) -> Job {
    let mut out = Vec::new();
    Job::new("encode 100 B", Some(MAX_RATIO), move || {
        out.clear();
        codec::encode(black_box(&note), &mut out).unwrap();
        black_box(&out);
    })
}

fn decode_known(registry: &CodecRegistry, bytes: Vec<u8>) -> Job {
    let entries = names(registry).map(|name| registry.find(&name).unwrap());
    let mut index = 0;
    Job::new("decode with a known entry", Some(MAX_RATIO), move || {
        index = (index + 1) % entries.len();
        black_box(entries[index].decode::<Note>(black_box(&bytes)).unwrap());
    })
}

fn decode_named(registry: CodecRegistry, bytes: Vec<u8>) -> Job {
    let names = names(&registry);
    let mut index = 0;
    Job::new("find and decode", None, move || {
        index = (index + 1) % names.len();
        black_box(registry.decode::<Note>(black_box(&names[index]), black_box(&bytes)).unwrap());
    })
}

fn find(registry: CodecRegistry) -> Job {
    let names = names(&registry);
    let mut index = 0;
    Job::new("find", None, move || {
        index = (index + 1) % names.len();
        black_box(registry.find(black_box(&names[index])).unwrap());
    })
}

fn miss(registry: CodecRegistry) -> Job {
    Job::new("find a missing name", None, move || {
        assert!(registry.find(black_box("bincode:bench.v1.Known04999-")).is_none());
    })
}

fn build(table: &'static [CodecEntry]) -> Job {
    Job::new("build", None, move || {
        black_box(CodecRegistry::from_tables(black_box(&[NOTES, table])).unwrap());
    })
}

/// Returns ten wire names spread evenly across the registry.
fn names(registry: &CodecRegistry) -> [String; 10] {
    let entries: Vec<_> = registry.iter().collect();
    // Permute the names, so that consecutive lookups do not hit neighboring entries.
    std::array::from_fn(|n| entries[n * 7 % 10 * entries.len() / 10].wire_name())
}

/// A timed operation on a registry.
struct Job {
    name: &'static str,
    /// The maximum cost ratio between the large and the small registry, if limited.
    max_ratio: Option<f64>,
    task: TimedOperation<'static>,
}

impl Job {
    fn new(name: &'static str, max_ratio: Option<f64>, operation: impl FnMut() + 'static) -> Self {
        Self { name, max_ratio, task: TimedOperation::new(operation) }
    }
}

const FEW: u64 = 10;
const MANY: u64 = 10_000;

/// The maximum ratio of the per-message cost between the large and the small registry.
const MAX_RATIO: f64 = 1.2;

const ROUNDS: u32 = 200;
