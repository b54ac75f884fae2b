//! The notice for a test that is skipped because the machine lacks something.

use std::io::{self, Write};
use std::thread;

/// Prints `SKIPPED`, the name of the running test, and the reason.
///
/// The test harness hides the output of `eprintln!` when a test passes, but shows this line.
pub fn report_skipped(reason: &str) {
    let line = format!("SKIPPED {}: {reason}\n", thread::current().name().unwrap_or("a test"));
    // There is nowhere else to report a failure.
    drop(io::stderr().write_all(line.as_bytes()));
}
