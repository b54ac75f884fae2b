//! Reporting of mistakes in a program that has no `tracing` subscriber.
//!
//! A tell to a misspelled path, or a node with a wrong seed, returns no error. Without a
//! subscriber, such a program would fail in complete silence.

use std::fmt::Display;
use std::io::Write;

use parking_lot::Mutex;

use crate::event::OneLine;

/// Prints a mistake to standard error, unless the program has a `tracing` subscriber. The caller
/// logs the same mistake as usual.
///
/// Peers can provoke these lines, so a process prints only the first few, and each line only once.
pub(crate) fn print_without_subscriber(mistake: impl Display) {
    static PRINTED: Mutex<PrintedLines> = Mutex::new(PrintedLines(Vec::new()));

    if tracing::dispatcher::has_been_set() {
        return;
    }
    let text = PRINTED.lock().admit(mistake);
    if let Some(text) = text {
        write_to_stderr(&text);
    }
}

/// Writes to standard error. A failure is ignored, because it cannot be reported anywhere.
fn write_to_stderr(text: &str) {
    if cfg!(feature = "testkit") {
        // Tests provoke faults on purpose, and the test harness captures only the macro's output.
        // The macro panics if the stream is closed.
        drop(std::panic::catch_unwind(|| eprint!("{text}")));
    } else {
        drop(std::io::stderr().write_all(text.as_bytes()));
    }
}

/// The lines that have been printed so far.
struct PrintedLines(Vec<String>);

impl PrintedLines {
    /// Returns the text to print for a mistake, if any.
    fn admit(&mut self, mistake: impl Display) -> Option<String> {
        if self.0.len() >= MAX_LINES {
            return None;
        }
        let line = format!("tellwire: {}\n", OneLine(&mistake.to_string()));
        if self.0.contains(&line) {
            return None;
        }
        self.0.push(line.clone());
        Some(if self.0.len() == MAX_LINES { line + LAST_LINE } else { line })
    }
}

const MAX_LINES: usize = 8;
const LAST_LINE: &str = "tellwire: install a `tracing` subscriber to see further warnings\n";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_first_distinct_mistakes_are_printed() {
        let mut printed = PrintedLines(Vec::new());
        let texts = Vec::from_iter((0..100).filter_map(|number| printed.admit(number / 2)));
        assert_eq!(texts.len(), MAX_LINES);
        assert_eq!(texts[..2], ["tellwire: 0\n", "tellwire: 1\n"]);
        assert!(texts[MAX_LINES - 1].ends_with(LAST_LINE));
    }

    #[test]
    fn control_characters_from_peer_are_escaped() {
        let text = PrintedLines(Vec::new()).admit("a\nb\x1b[2J").unwrap();
        assert!(!text.trim_end().contains(char::is_control), "{text:?}");
    }
}
