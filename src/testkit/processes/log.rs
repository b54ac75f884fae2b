//! Captured process output: a bounded buffer of the latest lines, with notification of new lines.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::watch;

/// The most recent output lines of a process.
#[derive(Debug)]
pub(super) struct OutputLog {
    buffer: Mutex<LineBuffer>,
    /// Notifies waiters of the total line count and the number of open streams.
    progress: watch::Sender<Progress>,
    max_bytes: usize,
}

#[derive(Debug, Default)]
struct LineBuffer {
    lines: VecDeque<String>,
    bytes: usize,
    /// The number of older lines that were discarded.
    discarded: u64,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) lines: u64,
    pub(super) open_streams: usize,
}

impl OutputLog {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { buffer: Mutex::default(), progress: watch::Sender::default(), max_bytes }
    }

    pub(super) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Searches the retained lines, starting at line number `from`, for the first line that matches
    /// `predicate`. Returns the line and the number of the following line.
    pub(super) fn find(
        &self,
        from: u64,
        predicate: impl Fn(&str) -> bool,
    ) -> Option<(String, u64)> {
        let buffer = self.buffer.lock();
        let skipped = usize::try_from(from.saturating_sub(buffer.discarded)).unwrap_or(usize::MAX);
        let mut candidates = (from.max(buffer.discarded)..).zip(buffer.lines.iter().skip(skipped));
        let found = candidates.find(|(_, line)| predicate(line));
        found.map(|(number, line)| (line.clone(), number + 1))
    }

    /// Returns all retained lines, preceded by the number of discarded lines, if any.
    pub(super) fn text(&self) -> String {
        let buffer = self.buffer.lock();
        let mut text = String::new();
        if buffer.discarded > 0 {
            text += &format!("[{} earlier lines omitted]\n", buffer.discarded);
        }
        for line in &buffer.lines {
            text += line;
            text.push('\n');
        }
        text
    }

    /// Counts a stream as open. Called before `read`.
    pub(super) fn open(&self) {
        self.progress.send_modify(|progress| progress.open_streams += 1);
    }

    /// Appends a stream's lines to the log until the stream ends.
    pub(super) async fn read(self: Arc<Self>, mut stream: impl AsyncRead + Unpin) {
        let mut line = Vec::new();
        let mut chunk = vec![0; READ_BUFFER_BYTES];
        while let Ok(read @ 1..) = stream.read(&mut chunk).await {
            for byte in chunk.get(..read).unwrap_or_default() {
                if *byte == b'\n' {
                    self.add(&std::mem::take(&mut line));
                } else if line.len() < MAX_LINE_BYTES {
                    line.push(*byte);
                }
            }
        }
        if !line.is_empty() {
            self.add(&line);
        }
        self.progress.send_modify(|progress| progress.open_streams -= 1);
    }

    fn add(&self, line: &[u8]) {
        let line = String::from_utf8_lossy(line).into_owned();
        let mut buffer = self.buffer.lock();
        buffer.bytes += line.len();
        buffer.lines.push_back(line);
        while buffer.bytes > self.max_bytes {
            let Some(oldest) = buffer.lines.pop_front() else { break };
            buffer.bytes -= oldest.len();
            buffer.discarded += 1;
        }
        drop(buffer);
        self.progress.send_modify(|progress| progress.lines += 1);
    }
}

/// The size of the read buffer, in bytes.
const READ_BUFFER_BYTES: usize = 4 * 1024;
/// The maximum line length, in bytes. Longer lines are truncated.
const MAX_LINE_BYTES: usize = 4 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn retains_latest_lines_with_original_numbers() {
        let log = Arc::new(OutputLog::new(10));
        log.open();
        Arc::clone(&log).read(&b"first\nsecond\nthird\nend"[..]).await;
        assert_eq!(log.text(), "[2 earlier lines omitted]\nthird\nend\n");
        assert_eq!(*log.progress().borrow(), Progress { lines: 4, open_streams: 0 });
        assert_eq!(log.find(0, |_| true), Some(("third".to_owned(), 3)));
        assert_eq!(log.find(3, |line| line.starts_with('e')), Some(("end".to_owned(), 4)));
        assert_eq!(log.find(4, |_| true), None);
    }

    #[tokio::test]
    async fn overlong_line_is_truncated() {
        let log = Arc::new(OutputLog::new(1 << 20));
        log.open();
        Arc::clone(&log).read(&vec![b'x'; 100_000][..]).await;
        assert_eq!(log.text().len(), MAX_LINE_BYTES + 1);
    }
}
