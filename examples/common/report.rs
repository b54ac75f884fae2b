//! The output of `wordcount`: a progress bar, and a table of its nodes' statistics.

use std::io::{self, IsTerminal};

use serde::{Deserialize, Serialize};
use tellwire::node::Stats;

/// The statistics of a node. Asks are counted as tells.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeStats {
    tells_sent: u64,
    tells_received: u64,
    replies_sent: u64,
    replies_received: u64,
    bytes_sent: u64,
    bytes_received: u64,
    dead_letters: u64,
}

impl From<Stats> for NodeStats {
    fn from(stats: Stats) -> Self {
        Self {
            tells_sent: stats.tells_sent,
            tells_received: stats.tells_received,
            replies_sent: stats.replies_sent,
            replies_received: stats.replies_received,
            bytes_sent: stats.bytes_sent,
            bytes_received: stats.bytes_received,
            dead_letters: stats.dead_letters_total(),
        }
    }
}

/// Formats a table with the statistics of each node. A failed worker has no statistics.
pub(crate) fn table(nodes: &[(String, Option<NodeStats>)]) -> String {
    let headers = ["tells out", "in", "replies out", "in", "bytes out", "in", "dead letters"];
    let mut lines = row("node", &headers.map(str::to_owned));
    for (name, stats) in nodes {
        lines += &match stats {
            Some(stats) => row(name, &stats.cells()),
            None => format!("{name:<12} failed\n"),
        };
    }
    lines
}

impl NodeStats {
    fn cells(&self) -> [String; 7] {
        [
            self.tells_sent,
            self.tells_received,
            self.replies_sent,
            self.replies_received,
            self.bytes_sent,
            self.bytes_received,
            self.dead_letters,
        ]
        .map(|value| value.to_string())
    }
}

fn row(name: &str, cells: &[String; 7]) -> String {
    let [tells_out, tells_in, replies_out, replies_in, bytes_out, bytes_in, dead_letters] = cells;
    format!(
        "{name:<12}{tells_out:>10}{tells_in:>7}{replies_out:>13}{replies_in:>7}\
         {bytes_out:>12}{bytes_in:>11}{dead_letters:>14}\n"
    )
}

/// A progress bar on stderr, shown only on a terminal.
#[derive(Debug)]
pub(crate) struct Progress {
    total: usize,
    is_shown: bool,
}

impl Progress {
    /// Creates a bar for `total` batches.
    pub(crate) fn new(total: usize) -> Self {
        Self { total, is_shown: io::stderr().is_terminal() }
    }

    /// Draws the bar.
    pub(crate) fn show(&self, done: usize) {
        if self.is_shown {
            let filled = WIDTH * done / self.total.max(1);
            eprint!(
                "{CLEAR}[{}{}] {done}/{}",
                "#".repeat(filled),
                " ".repeat(WIDTH - filled),
                self.total
            );
        }
    }

    /// Prints a line in place of the bar.
    pub(crate) fn println(&self, text: &str) {
        self.clear();
        eprintln!("wordcount: {text}");
    }

    /// Removes the bar.
    pub(crate) fn clear(&self) {
        if self.is_shown {
            eprint!("{CLEAR}");
        }
    }
}

/// The width of the bar in characters.
const WIDTH: usize = 40;
/// The control code that returns to the start of the line and clears it.
const CLEAR: &str = "\r\x1b[2K";
