//! Fuzz regression tests: replays the corpus of each fuzz target, so that every test run covers the
//! inputs found by fuzzing.

#[path = "../fuzz/src/lib.rs"]
#[expect(unreachable_pub, reason = "the fuzz targets use this module as a library")]
mod fuzz;

use std::path::{Path, PathBuf};

use fuzz::{TARGETS, Verdict, run, seeds};

#[test]
fn corpus_inputs_uphold_invariants() {
    for (name, target) in TARGETS {
        let inputs = corpus(name);
        assert!(!inputs.is_empty(), "{name} has no corpus");
        let mut accepted = 0;
        for (file, bytes) in &inputs {
            // The test harness shows this output only if an input violates an invariant.
            eprintln!("{}", file.display());
            accepted += usize::from(run(*target, bytes) == Verdict::Accepted);
        }
        assert!(accepted > 0, "nothing in the corpus of {name} is valid");
        assert!(accepted < inputs.len(), "everything in the corpus of {name} is valid");
    }
}

#[test]
fn every_seed_is_in_its_corpus() {
    for (name, _) in TARGETS {
        let inputs = corpus(name);
        for (number, seed) in seeds(name).iter().enumerate() {
            let is_present = inputs.iter().any(|(_, bytes)| bytes == seed);
            assert!(
                is_present,
                "seed {number} of {name} is missing; run `cargo run --bin seeds` in tests/fuzz"
            );
        }
    }
}

#[test]
fn every_codec_seed_is_accepted() {
    let codecs =
        ["bincode", "json", "postcard", "messagepack", "cbor", "protobuf", "gossip", "layouts"];
    for (name, target) in TARGETS.iter().filter(|(name, _)| codecs.contains(name)) {
        for (number, seed) in seeds(name).iter().enumerate() {
            assert_eq!(run(*target, seed), Verdict::Accepted, "seed {number} of {name}");
        }
    }
}

#[test]
fn truncated_seeds_uphold_invariants() {
    for (name, target) in TARGETS.iter().filter(|(name, _)| *name != "association") {
        for seed in seeds(name) {
            for length in 0..seed.len() {
                run(*target, &seed[..length]);
            }
        }
    }
}

#[test]
fn fuzzed_node_keeps_accepting_new_links() {
    let (name, target) = TARGETS.iter().find(|(name, _)| *name == "association").expect("a target");
    let links = seeds(name);
    // The other inputs contain their own handshake, which is valid only once.
    let links: Vec<_> = links.iter().filter(|link| link.first() == Some(&0)).collect();
    for round in 0..500 {
        let is_accepted = |link: &&&Vec<u8>| run(*target, link) == Verdict::Accepted;
        assert!(links.iter().filter(is_accepted).count() > 5, "round {round}");
    }
}

/// Reads every input in the corpus of a target.
fn corpus(name: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus").join(name);
    let entries = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{folder:?}: {error}"));
    let read = |file: PathBuf| {
        let bytes = std::fs::read(&file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
        (file, bytes)
    };
    let files = entries.map(|entry| entry.expect("an entry of the folder").path());
    files.map(read).collect()
}
