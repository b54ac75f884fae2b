//! Barrier client, used by each node of a test: [`Participant`].

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::error::BarrierError;
use super::lines::{LineError, LineReader};
use super::protocol::{Command, NumberedLine, Reply, Request, is_value, is_word};
use super::state::Arrivals;
use crate::testkit::proxy::ProxyHandle;

/// A node's connection to a controller.
///
/// If the participant is dropped without calling [`leave`](Self::leave), the controller considers
/// the node dead, and barriers wait for the node to join again.
#[derive(Debug)]
pub struct Participant {
    writer: OwnedWriteHalf,
    replies: mpsc::Receiver<Result<NumberedLine<Reply>, BarrierError>>,
    commands: Option<Commands>,
    last_request: u64,
    reader_task: AbortHandle,
}

/// The stream of commands from the controller to a node.
#[derive(Debug)]
pub struct Commands(mpsc::Receiver<Command>);

impl Participant {
    /// Connects to the controller and joins under `name`.
    ///
    /// # Errors
    /// Returns [`BarrierError::ControllerDown`] if the connection fails, [`BarrierError::Refused`]
    /// if the name is unknown or taken, and [`BarrierError::BadText`] if the name is invalid.
    pub async fn join(controller: SocketAddr, name: &str) -> Result<Self, BarrierError> {
        let name = word(name)?;
        let connecting = tokio::time::timeout(REPLY_TIMEOUT, TcpStream::connect(controller));
        let stream = connecting.await.map_err(|_| BarrierError::ControllerSilent(REPLY_TIMEOUT))?;
        let stream = stream.map_err(|_| BarrierError::ControllerDown)?;
        stream.set_nodelay(true)?;
        let (reader, writer) = stream.into_split();
        let (to_replies, replies) = mpsc::channel(QUEUE_CAPACITY);
        let (to_commands, commands) = mpsc::channel(QUEUE_CAPACITY);
        let reader_task = tokio::spawn(read(reader, to_replies, to_commands)).abort_handle();
        let commands = Some(Commands(commands));
        let mut joined = Self { writer, replies, commands, last_request: 0, reader_task };
        match joined.request(Request::Join { name }, Duration::ZERO).await? {
            Reply::Joined => Ok(joined),
            other => Err(unexpected(other)),
        }
    }

    /// Arrives at the barrier `label`, and waits until all other nodes have arrived.
    ///
    /// Neither dropping the future nor a timeout withdraws the arrival.
    ///
    /// # Errors
    /// Returns [`BarrierError::TimedOut`] if the `limit` of any waiting node elapses. Returns
    /// [`BarrierError::ControllerDown`] as soon as the controller shuts down, and
    /// [`BarrierError::ControllerSilent`] if no reply has arrived 10 s after `limit`.
    pub async fn barrier(
        &mut self,
        label: &str,
        limit: Duration,
    ) -> Result<Arrivals, BarrierError> {
        let requested = word(label)?;
        match self.request(Request::Barrier { label: requested, wait: limit }, limit).await? {
            Reply::Ok { label: replied, arrivals } if replied == label => Ok(arrivals),
            Reply::Timeout { label: replied, arrivals } if replied == label => {
                Err(BarrierError::TimedOut { label: replied, arrivals })
            }
            other => Err(unexpected(other)),
        }
    }

    /// Stores a value under a key, replacing any previous value. Every node can read the value.
    ///
    /// # Errors
    /// Returns [`BarrierError::Refused`] if there are too many values, and `BarrierError::BadText`
    /// if the key or value is invalid. Connection errors are the same as for
    /// [`barrier`](Self::barrier).
    pub async fn put(&mut self, key: &str, value: &str) -> Result<(), BarrierError> {
        if !is_value(value) {
            return Err(BarrierError::BadText { text: value.to_owned() });
        }
        let request = Request::Put { key: word(key)?, value: value.to_owned() };
        match self.request(request, Duration::ZERO).await? {
            Reply::Stored => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// Waits until a key has a value, and returns the value. Returns `None` if `limit` elapses
    /// first.
    ///
    /// # Errors
    /// Returns the same errors as [`barrier`](Self::barrier), except for `BarrierError::TimedOut`.
    pub async fn get(
        &mut self,
        key: &str,
        limit: Duration,
    ) -> Result<Option<String>, BarrierError> {
        match self.request(Request::Get { key: word(key)?, wait: limit }, limit).await? {
            Reply::Value(value) => Ok(Some(value)),
            Reply::None => Ok(None),
            other => Err(unexpected(other)),
        }
    }

    /// Leaves the controller, so that barriers no longer wait for this node.
    ///
    /// # Errors
    /// Returns the same errors as [`barrier`](Self::barrier), except for `BarrierError::TimedOut`.
    pub async fn leave(mut self) -> Result<(), BarrierError> {
        match self.request(Request::Leave, Duration::ZERO).await? {
            Reply::Left => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// Takes the stream of commands from the controller. Returns `None` after the first call.
    pub fn commands(&mut self) -> Option<Commands> {
        self.commands.take()
    }

    async fn request(&mut self, body: Request, wait: Duration) -> Result<Reply, BarrierError> {
        self.last_request += 1;
        let number = self.last_request;
        let line = NumberedLine { number, body }.to_string();
        let written = self.writer.write_all(line.as_bytes()).await;
        let timeout = wait.saturating_add(REPLY_TIMEOUT);
        let reply = tokio::time::timeout(timeout, self.reply(number)).await;
        let reply = reply.map_err(|_| BarrierError::ControllerSilent(timeout))??;
        written?;
        match reply {
            Reply::Refused(reason) => Err(BarrierError::Refused { reason }),
            reply => Ok(reply),
        }
    }

    /// Waits for the reply to a request, skipping replies to earlier, cancelled requests.
    async fn reply(&mut self, expected: u64) -> Result<Reply, BarrierError> {
        loop {
            let reply = self.replies.recv().await.ok_or(BarrierError::ControllerDown)??;
            match (reply.number, reply.body) {
                (0, Reply::Malformed(reason)) => {
                    return Err(BarrierError::NotUnderstood { reason });
                }
                (number, body) if number == expected => return Ok(body),
                (number, body) if number == 0 || number > expected => return Err(unexpected(body)),
                _ => {}
            }
        }
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.reader_task.abort();
    }
}

impl Commands {
    /// Waits for the next command. Returns `None` once the controller is down or the participant
    /// has been dropped.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Command> {
        self.0.recv().await
    }

    /// Applies the controller's commands to the proxy in front of this node. Returns when the
    /// controller sends `Command::Exit` or is down.
    pub async fn obey(mut self, proxy: &ProxyHandle) {
        loop {
            match self.next().await {
                Some(Command::Blackhole) => proxy.blackhole(),
                Some(Command::Pass) => proxy.pass(),
                Some(Command::Exit) | None => return,
            }
        }
    }
}

/// Reads lines from the controller, and dispatches them to the reply and command queues.
async fn read(
    reader: OwnedReadHalf,
    replies: mpsc::Sender<Result<NumberedLine<Reply>, BarrierError>>,
    commands: mpsc::Sender<Command>,
) {
    let mut lines = LineReader::new(reader, MAX_LINE);
    loop {
        let reply = match lines.next().await {
            Ok(Some(line)) => line.parse().map_err(|_| malformed(&line)),
            Ok(None) | Err(LineError::Io(_)) => return,
            Err(LineError::TooLong(limit)) => Err(malformed(&format!("longer than {limit} bytes"))),
            Err(LineError::NotUtf8(bytes)) => Err(malformed(&String::from_utf8_lossy(&bytes))),
        };
        if let Ok(NumberedLine { number: 0, body: Reply::Do(command) }) = reply {
            // Never wait for capacity: a node that ignores commands must still receive replies.
            if commands.try_send(command).is_err() {
                tracing::debug!(
                    command = command.word(),
                    "dropped a command because the node is not reading commands"
                );
            }
            continue;
        }
        let is_fatal = reply.is_err();
        if replies.send(reply).await.is_err() || is_fatal {
            return;
        }
    }
}

fn word(text: &str) -> Result<String, BarrierError> {
    let text = text.to_owned();
    if is_word(&text) { Ok(text) } else { Err(BarrierError::BadText { text }) }
}

fn malformed(line: &str) -> BarrierError {
    BarrierError::Malformed { line: line.chars().take(MAX_EXCERPT_CHARS).collect() }
}

fn unexpected(reply: Reply) -> BarrierError {
    BarrierError::Unexpected { reply: reply.to_string() }
}

/// The timeout for the controller's reply, in addition to the waiting time of the request.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length in bytes of a line from the controller, large enough for the names of all
/// nodes.
const MAX_LINE: usize = 64 * 1024;
/// The capacity of the reply queue and of the command queue.
const QUEUE_CAPACITY: usize = 16;
/// The maximum number of characters of a malformed line to include in an error.
const MAX_EXCERPT_CHARS: usize = 256;
