//! Tests of how the `wordcount` example handles file encodings and Unicode normalization.
//!
//! `cargo test` builds the example first. To run only `cargo test --test wordcount_files`, first
//! run `cargo build --example wordcount`.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;
use std::process::{Command, Output};

#[test]
fn counts_are_independent_of_encoding_and_normalization() {
    let text = "Café, naïve café\r\n";
    let decomposed = "Cafe\u{301}, nai\u{308}ve cafe\u{301}\r\n";
    let utf16 = |to_bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(to_bytes).collect()
    };
    for (name, bytes) in [
        ("utf8.txt", text.into()),
        ("utf8-mark.txt", format!("\u{feff}{text}").into()),
        ("utf16le.txt", utf16(u16::to_le_bytes)),
        ("utf16be.txt", utf16(u16::to_be_bytes)),
        ("decomposed.txt", decomposed.into()),
    ] {
        let output = count(name, &bytes);
        let stdout = String::from_utf8(output.stdout).unwrap();
        assert!(
            stdout.starts_with("2 café\n1 naïve\ntotal 3 words 2 distinct\n"),
            "{name}: {stdout}"
        );
    }
}

#[test]
fn unsupported_encoding_is_rejected_with_file_name() {
    for (name, bytes) in [
        ("windows-1252.txt", &b"caf\xe9"[..]),
        ("utf16-no-mark.txt", b"c\0a\0f\0e\0"),
        ("utf16-cut.txt", b"\xff\xfec\0a"),
    ] {
        let output = count(name, bytes);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), stderr.lines().count()), (Some(2), 1), "{stderr}");
        assert!(stderr.contains(name) && stderr.contains("save it as UTF-8"), "{stderr}");
        assert!(output.stdout.is_empty(), "{name}");
    }
}

/// Runs `wordcount` on a file containing `bytes`.
fn count(name: &str, bytes: &[u8]) -> Output {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::write(&file, bytes).unwrap();
    // This test is in `target/<profile>/deps`, and the examples are in `target/<profile>/examples`.
    let test_binary = std::env::current_exe().unwrap();
    let profile = test_binary.parent().and_then(Path::parent).unwrap();
    let program = format!("wordcount{}", std::env::consts::EXE_SUFFIX);
    Command::new(profile.join("examples").join(program)).arg(file).output().unwrap()
}
