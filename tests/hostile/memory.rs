//! Memory limits under hostile input. A claimed length must not allocate memory, and received data
//! must use little more memory than its size.
//!
//! Resident memory is measured per process, so each test runs in a separate process.

use std::process::Command;

use tellwire::event::Reason;

use crate::raw::{self, RawLink, chooser};
use crate::{NOTE, NOTES, Nest, Target, Texts, Units, note, payload};

/// Guarantee: hostile-input.
#[test]
fn announced_frame_length_allocates_no_memory() {
    run_in_child_process("memory::lengths");
}

#[tokio::test]
#[ignore = "runs in a child process started by the test above"]
async fn lengths() {
    let mut target = Target::start().await;
    let before = peak_memory();
    let length = u32::try_from(16 * MIB + FRAME_OVERHEAD_BYTES).unwrap().to_be_bytes();
    let mut waiting = Vec::new();
    for port in 1..=64 {
        let mut raw = RawLink::join(&target.node, raw::identity_at(port)).await;
        raw.send(&note("before")).await;
        raw.send(&length).await;
        target.expect_note("before").await;
        waiting.push(raw);
    }
    // Allocating all 64 frames would take a gigabyte. The margin allows for code that is paged in
    // on first use.
    assert!(peak_memory() < before + 64 * MIB, "{} MiB more", (peak_memory() - before) / MIB);
    target.assert_serves_healthy_peer().await;
}

/// Guarantee: hostile-input.
#[test]
fn excessive_depth_and_length_are_undecodable() {
    run_in_child_process("memory::bombs");
}

#[tokio::test]
#[ignore = "runs in a child process started by the test above"]
async fn bombs() {
    let mut target = Target::start().await;
    target.node.register::<Nest, _>("/user/nest", |_| {}).expect("a free path");
    target.node.register::<Units, _>("/user/units", |_| {}).expect("a free path");
    target.node.register::<Texts, _>("/user/texts", |_| {}).expect("a free path");
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let before = peak_memory();
    let huge = |length: u64| [&[253][..], &length.to_le_bytes()].concat();
    let nest = |bytes: usize| raw::tell("/user/nest", "bincode:hostile.v1.Nest", &vec![1; bytes]);
    for bytes in [129, 16_000, 60_000, 900_000] {
        raw.send(&nest(bytes)).await;
        assert_eq!(target.dead_letter().await.reason, Reason::Undecodable, "{bytes} levels");
    }
    for length in [1 << 17, 1 << 36, u64::MAX] {
        for name in ["Units", "Texts"] {
            let path = format!("/user/{}", name.to_lowercase());
            let manifest = format!("bincode:hostile.v1.{name}");
            raw.send(&raw::tell(&path, &manifest, &huge(length))).await;
            assert_eq!(target.dead_letter().await.reason, Reason::Undecodable, "{name} {length}");
        }
        raw.send(&raw::tell(NOTES, NOTE, &huge(length))).await;
        assert_eq!(target.dead_letter().await.reason, Reason::Undecodable, "Note {length}");
    }
    raw.send(&note("defused")).await;
    target.expect_note("defused").await;
    assert!(peak_memory() < before + 16 * MIB, "{} MiB more", (peak_memory() - before) / MIB);
}

/// Guarantee: hostile-input.
#[test]
fn many_dictionary_ids_for_one_actor_use_little_memory() {
    run_in_child_process("memory::names");
}

#[tokio::test]
#[ignore = "runs in a child process started by the test above"]
async fn names() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    for number in 1..=512 {
        raw.send(&[raw::define(number, NOTES), raw::define(number + 512, NOTE)].concat()).await;
    }
    let before = peak_memory();
    let mut delivered = 0;
    for target_id in 1..=512_u16 {
        let mut bytes = Vec::new();
        for manifest_id in 513..=1024 {
            bytes.extend(raw::tell_by_id(target_id, manifest_id, &payload("")));
        }
        raw.send(&bytes).await;
        for _ in 0..512 {
            target.expect_note("").await;
            delivered += 1;
        }
    }
    assert_eq!(delivered, 512 * 512);
    assert!(peak_memory() < before + 16 * MIB, "{} MiB more", (peak_memory() - before) / MIB);
    raw.send(&raw::tell(NOTES, NOTE, &payload("literal"))).await;
    target.expect_note("literal").await;
}

/// Runs an ignored test in a separate process.
fn run_in_child_process(test: &str) {
    let mut command = Command::new(std::env::current_exe().expect("this test"));
    let output = command.args(["--ignored", "--exact", test]).output().expect("a process");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}");
}

/// Returns the peak resident memory of this process in bytes, or 0 if the operating system does not
/// report it.
fn peak_memory() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok());
    kib.map_or(0, |kib: usize| kib * 1024)
}

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
/// The number of bytes by which a frame may exceed the maximum message size.
const FRAME_OVERHEAD_BYTES: usize = 64 * KIB;
