//! A minimal client for HTTP and server-sent events. It speaks HTTP/1.0, which has no chunks.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

use super::{now, wait_for};

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: String,
}

pub(crate) struct EventStream {
    reader: BufReader<TcpStream>,
    /// The part of the next event that has arrived.
    text: String,
}

pub(super) struct Event {
    /// The ID, or 0 if the event has none.
    pub(super) id: u64,
    pub(super) data: Value,
    /// The Unix time of arrival, in seconds.
    pub(super) received: u64,
}

impl Response {
    /// Returns `None` for an error, and for a body that was cut off by a crash.
    pub(super) fn auction(self) -> Option<Value> {
        serde_json::from_str(&self.body).ok().filter(|_| self.status == 200)
    }
}

impl EventStream {
    pub(super) fn open(address: SocketAddr, path: &str, last_id: &str) -> io::Result<Self> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_millis(500)))?;
        write!(stream, "GET {path} HTTP/1.0\r\nLast-Event-ID: {last_id}\r\n\r\n")?;
        Ok(Self { reader: BufReader::new(stream), text: String::new() })
    }

    /// Waits for the next event whose data satisfies `predicate`, and returns the data.
    pub(crate) fn until(&mut self, predicate: impl Fn(&Value) -> bool) -> Value {
        wait_for("an event", || self.poll().unwrap().map(|event| event.data).filter(&predicate))
    }

    /// Returns the next event, or `None` if none arrives soon. Fails if the connection has ended.
    pub(super) fn poll(&mut self) -> io::Result<Option<Event>> {
        while !self.text.ends_with("\n\n") {
            match self.reader.read_line(&mut self.text) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        let text = std::mem::take(&mut self.text);
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name));
        Ok(field("data: ").map(|data| Event {
            id: field("id: ").map_or(0, |id| id.parse().unwrap()),
            data: serde_json::from_str(data).unwrap(),
            received: now(),
        }))
    }
}

pub(super) fn request(
    address: SocketAddr,
    method: &str,
    path: &str,
    form: &str,
    timeout: Duration,
) -> io::Result<Response> {
    let request = format!(
        "{method} {path} HTTP/1.0\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {}\r\n\r\n{form}",
        form.len()
    );
    exchange(address, &request, timeout)
}

/// Sends a complete request, and reads the response to its end.
pub(super) fn exchange(
    address: SocketAddr,
    request: &str,
    timeout: Duration,
) -> io::Result<Response> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Ok(Response { status, body: body.to_owned() })
}
