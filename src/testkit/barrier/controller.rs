//! Barrier controller: the server that accepts connections from nodes and answers their requests,
//! and the test's handle to the server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::error::BarrierError;
use super::lines::{LineError, LineReader};
use super::protocol::{Command, NumberedLine, Reply, Request, is_value, is_word};
use super::state::{Arrivals, BarrierState, RoundOutcome};

/// The listen address and resource limits of a controller.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ControllerSettings {
    /// The listen address. Defaults to a free port on the loopback interface.
    ///
    /// There is no authentication, so with any other address, every machine that can reach the
    /// controller can join.
    pub listen: SocketAddr,
    /// The maximum number of expected nodes. Defaults to 256.
    pub max_nodes: usize,
    /// The maximum number of open connections. Further connections are closed immediately. Defaults
    /// to 1,024.
    pub max_links: usize,
    /// The maximum length of a line in bytes, excluding the line feed. A longer line closes the
    /// connection. Defaults to 4,096, and should be at least 256.
    pub max_line: usize,
    /// The maximum number of distinct barrier labels. Defaults to 1,024.
    pub max_labels: usize,
    /// The maximum number of stored values, each limited to the length of a line. Defaults to
    /// 1,024.
    pub max_values: usize,
    /// The maximum number of pending requests per node. Further requests are refused. Defaults to
    /// 16.
    pub max_waiting: usize,
    /// The timeout for a new connection to join. Defaults to 10 s.
    pub join_timeout: Duration,
}

impl Default for ControllerSettings {
    fn default() -> Self {
        Self {
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            max_nodes: 256,
            max_links: 1_024,
            max_line: 4_096,
            max_labels: 1_024,
            max_values: 1_024,
            max_waiting: 16,
            join_timeout: Duration::from_secs(10),
        }
    }
}

/// The coordinator of a multi-process test, owned by the test function that starts the nodes.
///
/// Dropping the controller closes all connections and stops all of the controller's tasks.
///
/// ```
/// use std::time::Duration;
/// use tellwire::testkit::barrier::{Controller, Participant};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let limit = Duration::from_secs(10);
/// let controller = Controller::start(["ada", "bob"]).await?;
/// // Participants usually run in separate processes.
/// let mut ada = Participant::join(controller.address(), "ada").await?;
/// let mut bob = Participant::join(controller.address(), "bob").await?;
///
/// ada.put("port", "2551").await?;
/// assert_eq!(bob.get("port", limit).await?.as_deref(), Some("2551"));
/// let (ada_result, bob_result) =
///     tokio::join!(ada.barrier("up", limit), bob.barrier("up", limit));
/// assert_eq!(ada_result?, bob_result?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Controller {
    shared: Arc<ControllerState>,
    address: SocketAddr,
    shutdown: DropGuard,
}

#[derive(Debug)]
struct ControllerState {
    settings: ControllerSettings,
    state: watch::Sender<BarrierState>,
    /// The command queue of each joined node.
    commands: Mutex<BTreeMap<String, mpsc::Sender<Command>>>,
}

impl Controller {
    /// Starts a controller that expects the named nodes, listening on a free loopback port.
    ///
    /// # Errors
    /// Returns [`BarrierError::Nodes`] if there are no names, too many names or duplicates,
    /// [`BarrierError::BadText`] if a name is invalid, and [`BarrierError::Io`] if no port can be
    /// bound.
    pub async fn start<N: Into<String>>(
        names: impl IntoIterator<Item = N>,
    ) -> Result<Self, BarrierError> {
        Self::start_with(names, ControllerSettings::default()).await
    }

    /// Starts a controller with a custom listen address and limits.
    ///
    /// # Errors
    /// Returns the same errors as [`start`](Self::start).
    pub async fn start_with<N: Into<String>>(
        names: impl IntoIterator<Item = N>,
        settings: ControllerSettings,
    ) -> Result<Self, BarrierError> {
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        let nodes = names.len();
        if let Some(text) = names.iter().find(|name| !is_word(name)) {
            return Err(BarrierError::BadText { text: text.clone() });
        }
        let distinct: BTreeSet<String> = names.into_iter().collect();
        if distinct.len() != nodes || !(1..=settings.max_nodes).contains(&nodes) {
            return Err(BarrierError::Nodes { nodes });
        }
        let listener = TcpListener::bind(settings.listen).await?;
        let address = listener.local_addr()?;
        let state = BarrierState::new(distinct, settings.max_labels, settings.max_values);
        let state = watch::Sender::new(state);
        let shared = Arc::new(ControllerState { settings, state, commands: Mutex::default() });
        let shutdown = CancellationToken::new();
        let serving = accept(listener, Arc::clone(&shared));
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(serving));
        Ok(Self { shared, address, shutdown: shutdown.drop_guard() })
    }

    /// Returns the address to which nodes connect.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the names of the nodes that have joined.
    #[must_use]
    pub fn present(&self) -> BTreeSet<String> {
        self.shared.state.borrow().joined()
    }

    /// Waits until every expected node has joined.
    ///
    /// # Errors
    /// Returns [`BarrierError::TimedOut`] with the names of the missing nodes if `limit` elapses.
    /// You can call the method again afterwards.
    pub async fn joined(&self, limit: Duration) -> Result<(), BarrierError> {
        let mut state = self.shared.state.subscribe();
        let all_joined = state.wait_for(|state| state.absent().is_empty());
        if let Ok(Ok(_)) = tokio::time::timeout(limit, all_joined).await {
            return Ok(());
        }
        let state = self.shared.state.borrow();
        let arrivals = Arrivals { round: 0, arrived: state.joined(), missing: state.absent() };
        Err(BarrierError::TimedOut { label: "join".to_owned(), arrivals })
    }

    /// Waits until the barrier `label` opens, without counting as a node.
    ///
    /// Returns immediately if the barrier has opened since the previous call for the same label.
    /// You can wait for a label before any node has used the label.
    ///
    /// # Errors
    /// Returns [`BarrierError::TimedOut`] if `limit` elapses, in which case the barrier fails for
    /// all nodes too. Returns [`BarrierError::BadText`] if the label is invalid, and
    /// [`BarrierError::Refused`] if there are too many labels.
    pub async fn wait(&self, label: &str, limit: Duration) -> Result<Arrivals, BarrierError> {
        if !is_word(label) {
            return Err(BarrierError::BadText { text: label.to_owned() });
        }
        let reply = self.shared.barrier(label.to_owned(), None, limit).await;
        match reply {
            Reply::Ok { arrivals, .. } => Ok(arrivals),
            Reply::Timeout { label, arrivals } => Err(BarrierError::TimedOut { label, arrivals }),
            Reply::Refused(reason) => Err(BarrierError::Refused { reason }),
            other => Err(BarrierError::Unexpected { reply: other.to_string() }),
        }
    }

    /// Stores a value under a key, where every node can read the value.
    ///
    /// # Errors
    /// Returns [`BarrierError::BadText`] if the key or value is invalid or too long, and
    /// [`BarrierError::Refused`] if there are too many values.
    pub fn put(&self, key: &str, value: &str) -> Result<(), BarrierError> {
        let fits = value.len() + LINE_OVERHEAD_BYTES <= self.shared.settings.max_line;
        if !is_word(key) || !is_value(value) || !fits {
            return Err(BarrierError::BadText { text: format!("{key} {value}") });
        }
        let put = self.shared.update(|state| state.put(key, value.to_owned()));
        put.map_err(|reason| BarrierError::Refused { reason })
    }

    /// Waits until a key has a value, and returns the value. Returns `None` if `limit` elapses
    /// first.
    pub async fn get(&self, key: &str, limit: Duration) -> Option<String> {
        self.shared.wait_for_value(key, limit).await
    }

    /// Stops expecting a node, as if the node had left. Use this method after killing a node
    /// permanently.
    ///
    /// # Errors
    /// Returns [`BarrierError::NotThere`] if the node was not expected.
    pub fn remove(&self, name: &str) -> Result<(), BarrierError> {
        let was_expected = self.shared.update(|state| state.leave(name));
        let not_joined = || BarrierError::NotThere { name: name.to_owned() };
        if was_expected { Ok(()) } else { Err(not_joined()) }
    }

    /// Sends a command to a node, without waiting for execution. The node does not acknowledge the
    /// command.
    ///
    /// # Errors
    /// Returns [`BarrierError::NotThere`] if the node has not joined, or already has 16 unread
    /// commands.
    pub fn command(&self, name: &str, command: Command) -> Result<(), BarrierError> {
        let commands = self.shared.commands.lock();
        let sent = commands.get(name).is_some_and(|node| node.try_send(command).is_ok());
        if sent { Ok(()) } else { Err(BarrierError::NotThere { name: name.to_owned() }) }
    }

    /// Shuts down the controller. Pending requests of the nodes fail immediately.
    pub fn shutdown(self) {
        drop(self.shutdown);
    }
}

impl ControllerState {
    fn update<T>(&self, modify: impl FnOnce(&mut BarrierState) -> T) -> T {
        let mut result = None;
        self.state.send_modify(|state| result = Some(modify(state)));
        match result {
            Some(result) => result,
            None => unreachable!("`send_modify` calls the closure before returning"),
        }
    }

    /// Waits for a round of a barrier to end. If `name` is given, first registers the node's
    /// arrival.
    async fn barrier(&self, label: String, name: Option<&str>, wait: Duration) -> Reply {
        let round = self.update(|state| match name {
            Some(name) => state.arrive(&label, name),
            None => state.first_unobserved_round(&label),
        });
        let round = match round {
            Ok(round) => round,
            Err(reason) => return Reply::Refused(reason),
        };
        let mut state = self.state.subscribe();
        let ended = state.wait_for(|state| state.outcome(&label, round).is_some());
        if tokio::time::timeout(wait, ended).await.is_err() {
            self.update(|state| state.fail(&label, round));
        }
        let outcome = self.state.borrow().outcome(&label, round);
        match outcome {
            Some(RoundOutcome::Opened(arrivals)) => {
                if name.is_none() {
                    self.update(|state| state.mark_observed(&label));
                }
                Reply::Ok { label, arrivals }
            }
            Some(RoundOutcome::Failed(arrivals)) => Reply::Timeout { label, arrivals },
            None => Reply::Refused("the label no longer exists".to_owned()),
        }
    }

    async fn wait_for_value(&self, key: &str, wait: Duration) -> Option<String> {
        let mut state = self.state.subscribe();
        let put = state.wait_for(|state| state.get(key).is_some());
        let put = tokio::time::timeout(wait, put).await.ok()?.ok()?;
        put.get(key).map(str::to_owned)
    }
}

/// Accepts and serves connections. Dropping the future closes all connections.
async fn accept(listener: TcpListener, shared: Arc<ControllerState>) {
    let permits = Arc::new(Semaphore::new(shared.settings.max_links));
    let mut sessions = JoinSet::new();
    let mut last_link = 0;
    loop {
        while sessions.try_join_next().is_some() {}
        let Ok((stream, _)) = listener.accept().await else {
            // The usual cause is a lack of file descriptors. Back off to avoid a busy loop.
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
        last_link += 1;
        let shared = Arc::clone(&shared);
        let number = last_link;
        sessions.spawn(async move {
            serve(stream, shared, number).await;
            drop(permit);
        });
    }
}

/// The connection of a joined node.
struct Session {
    shared: Arc<ControllerState>,
    name: String,
    writer: OwnedWriteHalf,
    /// The pending requests, each resolving to a reply.
    waiting: JoinSet<NumberedLine<Reply>>,
}

/// The next event for a session to handle.
enum SessionInput {
    Line(Result<Option<String>, LineError>),
    Reply(NumberedLine<Reply>),
    Command(Command),
}

async fn serve(stream: TcpStream, shared: Arc<ControllerState>, link: u64) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "failed to set TCP_NODELAY on a controller connection");
    }
    let (reader, mut writer) = stream.into_split();
    let mut lines = LineReader::new(reader, shared.settings.max_line);
    let joining = tokio::time::timeout(shared.settings.join_timeout, lines.next());
    let line = joining.await.unwrap_or(Ok(None));
    let (number, name) = match parse(line) {
        Ok(Some(NumberedLine { number, body: Request::Join { name } })) => (number, name),
        Ok(Some(_)) => {
            return send_malformed(&mut writer, "the first request must be `join`").await;
        }
        Ok(None) => return,
        Err(reason) => return send_malformed(&mut writer, &reason).await,
    };
    if let Err(reason) = shared.update(|state| state.join(&name, link)) {
        return write(&mut writer, NumberedLine { number, body: Reply::Refused(reason) }).await;
    }
    let (commands, mut command_queue) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
    shared.commands.lock().insert(name.clone(), commands);
    // Use a guard, because the session can also end by being dropped.
    let _presence = PresenceGuard { shared: Arc::clone(&shared), name: name.clone(), link };
    write(&mut writer, NumberedLine { number, body: Reply::Joined }).await;
    let mut session = Session { shared, name, writer, waiting: JoinSet::new() };
    loop {
        let input = session.next(&mut lines, &mut command_queue).await;
        if session.handle(input).await.is_none() {
            return;
        }
    }
}

impl Session {
    /// Waits for the next input. Replies take priority over reading further requests.
    async fn next(
        &mut self,
        lines: &mut LineReader<tokio::net::tcp::OwnedReadHalf>,
        command_queue: &mut mpsc::Receiver<Command>,
    ) -> SessionInput {
        tokio::select! { biased;
            Some(Ok(reply)) = self.waiting.join_next() => SessionInput::Reply(reply),
            Some(command) = command_queue.recv() => SessionInput::Command(command),
            line = lines.next() => SessionInput::Line(line),
        }
    }

    /// Handles an input. Returns `None` when the session has ended.
    async fn handle(&mut self, input: SessionInput) -> Option<()> {
        match input {
            SessionInput::Reply(reply) => write(&mut self.writer, reply).await,
            SessionInput::Command(command) => {
                write(&mut self.writer, NumberedLine { number: 0, body: Reply::Do(command) }).await;
            }
            SessionInput::Line(line) => match parse(line) {
                Ok(Some(request)) => return self.handle_request(request).await,
                Ok(None) => return None,
                Err(reason) => {
                    send_malformed(&mut self.writer, &reason).await;
                    return None;
                }
            },
        }
        Some(())
    }

    async fn handle_request(&mut self, request: NumberedLine<Request>) -> Option<()> {
        let NumberedLine { number, body } = request;
        let is_leave = body == Request::Leave;
        let full = self.waiting.len() >= self.shared.settings.max_waiting;
        let reply = match body {
            Request::Join { .. } => Reply::Refused("this connection has already joined".to_owned()),
            Request::Put { key, value } => {
                match self.shared.update(|state| state.put(&key, value)) {
                    Ok(()) => Reply::Stored,
                    Err(reason) => Reply::Refused(reason),
                }
            }
            Request::Leave => {
                self.shared.update(|state| state.leave(&self.name));
                Reply::Left
            }
            _ if full => {
                Reply::Refused("too many pending requests (limit set by `max_waiting`)".to_owned())
            }
            Request::Barrier { label, wait } => {
                let shared = Arc::clone(&self.shared);
                let name = self.name.clone();
                self.spawn_reply(
                    number,
                    async move { shared.barrier(label, Some(&name), wait).await },
                );
                return Some(());
            }
            Request::Get { key, wait } => {
                let shared = Arc::clone(&self.shared);
                self.spawn_reply(number, async move {
                    shared.wait_for_value(&key, wait).await.map_or(Reply::None, Reply::Value)
                });
                return Some(());
            }
        };
        write(&mut self.writer, NumberedLine { number, body: reply }).await;
        (!is_leave).then_some(())
    }

    fn spawn_reply(&mut self, number: u64, reply: impl Future<Output = Reply> + Send + 'static) {
        self.waiting.spawn(async move { NumberedLine { number, body: reply.await } });
    }
}

/// A guard that marks a node as disconnected when the session ends.
struct PresenceGuard {
    shared: Arc<ControllerState>,
    name: String,
    link: u64,
}

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        self.shared.commands.lock().remove(&self.name);
        self.shared.update(|state| state.disconnect(&self.name, self.link));
    }
}

fn parse(line: Result<Option<String>, LineError>) -> Result<Option<NumberedLine<Request>>, String> {
    match line {
        Ok(None) | Err(LineError::Io(_)) => Ok(None),
        Ok(Some(line)) => {
            let request = line.parse().map(Some);
            request.map_err(|_| "the line does not match the protocol grammar".to_owned())
        }
        Err(error) => Err(error.to_string()),
    }
}

async fn send_malformed(writer: &mut OwnedWriteHalf, reason: &str) {
    let body = Reply::Malformed(reason.to_owned());
    write(writer, NumberedLine { number: 0, body }).await;
}

/// Writes a line. Errors are only logged, because the reading side detects a dead connection.
async fn write(writer: &mut OwnedWriteHalf, reply: NumberedLine<Reply>) {
    let line = reply.to_string();
    let written = tokio::time::timeout(WRITE_TIMEOUT, writer.write_all(line.as_bytes())).await;
    if !matches!(written, Ok(Ok(()))) {
        tracing::debug!("failed to write a reply to a node");
    }
}

/// The capacity of each node's command queue.
const COMMAND_QUEUE_CAPACITY: usize = 16;
/// The number of bytes reserved in a line for the fields other than the value.
const LINE_OVERHEAD_BYTES: usize = 64;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(5);
/// The timeout for writing a line to a node.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
