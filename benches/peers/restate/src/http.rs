//! Reads HTTP/1.1 messages that have a `content-length`.

use anyhow::{Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::TcpStream;

const MAX_BODY_BYTES: usize = 1 << 20;

/// A request or a response, without its headers.
pub struct Message {
    /// The request line or the status line.
    pub start_line: String,
    /// The body, which is empty if the message has no `content-length`.
    pub body: String,
}

/// Reads the next message. Fails if the connection is closed or the message is malformed.
pub async fn read(stream: &mut BufReader<TcpStream>) -> Result<Message> {
    let mut start_line = String::new();
    ensure!(stream.read_line(&mut start_line).await? > 0, "the connection was closed");
    let mut line = String::new();
    let mut length: usize = 0;
    while stream.read_line(&mut line).await? > "\r\n".len() {
        let (name, value) = line.split_once(':').unwrap_or_default();
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse()?;
        }
        line.clear();
    }
    ensure!(length <= MAX_BODY_BYTES, "a body of {length} bytes is too large");
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(Message { start_line, body: String::from_utf8(body)? })
}
