//! Terminal helpers: reading input lines, and sanitizing text for output.

use std::io::{self, BufRead};
use std::thread;

use tokio::sync::mpsc;

/// Returns a channel with the lines of stdin.
///
/// A plain thread reads the lines. With a blocking task, the tokio runtime would wait at exit for
/// the pending read, and therefore for more input.
pub(crate) fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1);
    thread::spawn(move || {
        for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
            let line = printable(&String::from_utf8_lossy(&line));
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    receiver
}

/// Removes control characters, so that untrusted text cannot control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}
