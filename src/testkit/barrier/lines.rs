//! Line framing with a maximum line length.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// A line reader that buffers an incomplete line between calls.
#[derive(Debug)]
pub(super) struct LineReader<R> {
    reader: R,
    buffer: Vec<u8>,
    max_line: usize,
}

/// An error that ends the stream of lines.
#[derive(Debug, thiserror::Error)]
pub(super) enum LineError {
    #[error("a line is longer than {0} bytes")]
    TooLong(usize),
    #[error("a line is not UTF-8")]
    NotUtf8(Vec<u8>),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl<R: AsyncRead + Unpin> LineReader<R> {
    pub(super) fn new(reader: R, max_line: usize) -> Self {
        Self { reader, buffer: Vec::new(), max_line }
    }

    /// Returns the next line without the line feed, or `None` at the end of the stream. An
    /// incomplete last line is discarded.
    ///
    /// This method is cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<String>, LineError> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let mut line: Vec<u8> = self.buffer.drain(..=end).collect();
                line.pop();
                self.check_length(line.len())?;
                let text = String::from_utf8(line);
                return Ok(Some(text.map_err(|error| LineError::NotUtf8(error.into_bytes()))?));
            }
            self.check_length(self.buffer.len())?;
            self.buffer.reserve(READ_CHUNK_BYTES);
            if (&mut self.reader).take(READ_CHUNK_BYTES as u64).read_buf(&mut self.buffer).await?
                == 0
            {
                return Ok(None);
            }
        }
    }

    fn check_length(&self, length: usize) -> Result<(), LineError> {
        if length > self.max_line { Err(LineError::TooLong(self.max_line)) } else { Ok(()) }
    }
}

/// The maximum number of bytes per read.
const READ_CHUNK_BYTES: usize = 4 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_all(stream: &[u8], max_line: usize) -> (Vec<String>, Option<String>) {
        let mut lines = LineReader::new(stream, max_line);
        let mut received = Vec::new();
        loop {
            match lines.next().await {
                Ok(Some(line)) => received.push(line),
                Ok(None) => return (received, None),
                Err(error) => return (received, Some(error.to_string())),
            }
        }
    }

    #[tokio::test]
    async fn lines_end_at_line_feeds_and_are_bounded() {
        assert_eq!(
            read_all(b"a b\n\nc\nhalf", 8).await,
            (vec!["a b".into(), "".into(), "c".into()], None)
        );
        let (received, error) = read_all(b"ok\n123456789", 8).await;
        assert_eq!(
            (received, error),
            (vec!["ok".into()], Some("a line is longer than 8 bytes".into()))
        );
        assert!(read_all(b"123456789\n", 8).await.1.is_some());
        assert_eq!(read_all(b"\xff\n", 8).await.1, Some("a line is not UTF-8".into()));
    }
}
