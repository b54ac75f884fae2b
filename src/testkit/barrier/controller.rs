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
use super::state::{Arrivals, Meeting, RoundOutcome};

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
/// // Usually these two are in processes of their own.
/// let mut ada = Participant::join(controller.address(), "ada").await?;
/// let mut bob = Participant::join(controller.address(), "bob").await?;
///
/// ada.put("port", "2551").await?;
/// assert_eq!(bob.get("port", limit).await?.as_deref(), Some("2551"));
/// let (at_ada, at_bob) = tokio::join!(ada.barrier("up", limit), bob.barrier("up", limit));
/// assert_eq!(at_ada?, at_bob?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Controller {
    shared: Arc<ControllerState>,
    address: SocketAddr,
    end: DropGuard,
}

#[derive(Debug)]
struct ControllerState {
    settings: ControllerSettings,
    meeting: watch::Sender<Meeting>,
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
        let meeting = Meeting::new(distinct, settings.max_labels, settings.max_values);
        let meeting = watch::Sender::new(meeting);
        let shared = Arc::new(ControllerState { settings, meeting, commands: Mutex::default() });
        let end = CancellationToken::new();
        let serving = accept(listener, Arc::clone(&shared));
        tokio::spawn(end.clone().run_until_cancelled_owned(serving));
        Ok(Self { shared, address, end: end.drop_guard() })
    }

    /// Returns the address to which nodes connect.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the names of the nodes that have joined.
    #[must_use]
    pub fn present(&self) -> BTreeSet<String> {
        self.shared.meeting.borrow().here()
    }

    /// Waits until every expected node has joined.
    ///
    /// # Errors
    /// Returns [`BarrierError::TimedOut`] with the names of the missing nodes if `limit` elapses.
    /// You can call the method again afterwards.
    pub async fn joined(&self, limit: Duration) -> Result<(), BarrierError> {
        let mut meeting = self.shared.meeting.subscribe();
        let all = meeting.wait_for(|meeting| meeting.away().is_empty());
        if let Ok(Ok(_)) = tokio::time::timeout(limit, all).await {
            return Ok(());
        }
        let meeting = self.shared.meeting.borrow();
        let arrivals = Arrivals { round: 0, arrived: meeting.here(), missing: meeting.away() };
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
        let fits = value.len() + HEADROOM <= self.shared.settings.max_line;
        if !is_word(key) || !is_value(value) || !fits {
            return Err(BarrierError::BadText { text: format!("{key} {value}") });
        }
        let put = self.shared.change(|meeting| meeting.put(key, value.to_owned()));
        put.map_err(|reason| BarrierError::Refused { reason })
    }

    /// Waits until a key has a value, and returns the value. Returns `None` if `limit` elapses
    /// first.
    pub async fn get(&self, key: &str, limit: Duration) -> Option<String> {
        self.shared.value(key, limit).await
    }

    /// Stops expecting a node, as if the node had left. Use this method after killing a node
    /// permanently.
    ///
    /// # Errors
    /// Returns [`BarrierError::NotThere`] if the node was not expected.
    pub fn remove(&self, name: &str) -> Result<(), BarrierError> {
        let was_expected = self.shared.change(|meeting| meeting.leave(name));
        let not_there = || BarrierError::NotThere { name: name.to_owned() };
        if was_expected { Ok(()) } else { Err(not_there()) }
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
        drop(self.end);
    }
}

impl ControllerState {
    fn change<T>(&self, change: impl FnOnce(&mut Meeting) -> T) -> T {
        let mut result = None;
        self.meeting.send_modify(|meeting| result = Some(change(meeting)));
        match result {
            Some(result) => result,
            None => unreachable!("the change is made before `send_modify` returns"),
        }
    }

    /// Waits for a round of a barrier to end. If `name` is given, first registers the node's
    /// arrival.
    async fn barrier(&self, label: String, name: Option<&str>, wait: Duration) -> Reply {
        let round = self.change(|meeting| match name {
            Some(name) => meeting.arrive(&label, name),
            None => meeting.unseen(&label),
        });
        let round = match round {
            Ok(round) => round,
            Err(reason) => return Reply::Refused(reason),
        };
        let mut meeting = self.meeting.subscribe();
        let ended = meeting.wait_for(|meeting| meeting.outcome(&label, round).is_some());
        if tokio::time::timeout(wait, ended).await.is_err() {
            self.change(|meeting| meeting.fail(&label, round));
        }
        let outcome = self.meeting.borrow().outcome(&label, round);
        match outcome {
            Some(RoundOutcome::Opened(arrivals)) => {
                if name.is_none() {
                    self.change(|meeting| meeting.see(&label));
                }
                Reply::Ok { label, arrivals }
            }
            Some(RoundOutcome::Failed(arrivals)) => Reply::Timeout { label, arrivals },
            None => Reply::Refused("the label is gone".to_owned()),
        }
    }

    async fn value(&self, key: &str, wait: Duration) -> Option<String> {
        let mut meeting = self.meeting.subscribe();
        let put = meeting.wait_for(|meeting| meeting.get(key).is_some());
        let put = tokio::time::timeout(wait, put).await.ok()?.ok()?;
        put.get(key).map(str::to_owned)
    }
}

/// Accepts and serves connections. Dropping the future closes all connections.
async fn accept(listener: TcpListener, shared: Arc<ControllerState>) {
    let places = Arc::new(Semaphore::new(shared.settings.max_links));
    let (mut served, mut last) = (JoinSet::new(), 0);
    loop {
        while served.try_join_next().is_some() {}
        let Ok((stream, _)) = listener.accept().await else {
            // The usual cause is a lack of file descriptors. Back off to avoid a busy loop.
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
        last += 1;
        let (shared, number) = (Arc::clone(&shared), last);
        served.spawn(async move {
            serve(stream, shared, number).await;
            drop(place);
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
    Answer(NumberedLine<Reply>),
    Command(Command),
}

async fn serve(stream: TcpStream, shared: Arc<ControllerState>, link: u64) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "a link to the controller is slow");
    }
    let (reader, mut writer) = stream.into_split();
    let mut lines = LineReader::new(reader, shared.settings.max_line);
    let joining = tokio::time::timeout(shared.settings.join_timeout, lines.next());
    let line = joining.await.unwrap_or(Ok(None));
    let (number, name) = match parse(line) {
        Ok(Some(NumberedLine { number, what: Request::Join { name } })) => (number, name),
        Ok(Some(_)) => return notify(&mut writer, "join first").await,
        Ok(None) => return,
        Err(reason) => return notify(&mut writer, &reason).await,
    };
    if let Err(reason) = shared.change(|meeting| meeting.join(&name, link)) {
        return write(&mut writer, NumberedLine { number, what: Reply::Refused(reason) }).await;
    }
    let (commands, mut commanded) = mpsc::channel(COMMANDS);
    shared.commands.lock().insert(name.clone(), commands);
    // Use a guard, because the session can also end by being dropped.
    let _absence = PresenceGuard { shared: Arc::clone(&shared), name: name.clone(), link };
    write(&mut writer, NumberedLine { number, what: Reply::Joined }).await;
    let mut session = Session { shared, name, writer, waiting: JoinSet::new() };
    loop {
        let next = session.next(&mut lines, &mut commanded).await;
        if session.take(next).await.is_none() {
            return;
        }
    }
}

impl Session {
    /// Waits for the next input. Replies take priority over reading further requests.
    async fn next(
        &mut self,
        lines: &mut LineReader<tokio::net::tcp::OwnedReadHalf>,
        commanded: &mut mpsc::Receiver<Command>,
    ) -> SessionInput {
        tokio::select! { biased;
            Some(Ok(answer)) = self.waiting.join_next() => SessionInput::Answer(answer),
            Some(command) = commanded.recv() => SessionInput::Command(command),
            line = lines.next() => SessionInput::Line(line),
        }
    }

    /// Handles an input. Returns `None` when the session has ended.
    async fn take(&mut self, next: SessionInput) -> Option<()> {
        match next {
            SessionInput::Answer(answer) => write(&mut self.writer, answer).await,
            SessionInput::Command(command) => {
                write(&mut self.writer, NumberedLine { number: 0, what: Reply::Do(command) }).await;
            }
            SessionInput::Line(line) => match parse(line) {
                Ok(Some(request)) => return self.answer(request).await,
                Ok(None) => return None,
                Err(reason) => {
                    notify(&mut self.writer, &reason).await;
                    return None;
                }
            },
        }
        Some(())
    }

    async fn answer(&mut self, request: NumberedLine<Request>) -> Option<()> {
        let NumberedLine { number, what } = request;
        let (is_leave, full) =
            (what == Request::Leave, self.waiting.len() >= self.shared.settings.max_waiting);
        let reply = match what {
            Request::Join { .. } => Reply::Refused("this link has joined".to_owned()),
            Request::Put { key, value } => {
                match self.shared.change(|meeting| meeting.put(&key, value)) {
                    Ok(()) => Reply::Stored,
                    Err(reason) => Reply::Refused(reason),
                }
            }
            Request::Leave => {
                self.shared.change(|meeting| meeting.leave(&self.name));
                Reply::Left
            }
            _ if full => Reply::Refused("too many requests wait".to_owned()),
            Request::Barrier { label, wait } => {
                let (shared, name) = (Arc::clone(&self.shared), self.name.clone());
                self.wait(number, async move { shared.barrier(label, Some(&name), wait).await });
                return Some(());
            }
            Request::Get { key, wait } => {
                let shared = Arc::clone(&self.shared);
                self.wait(number, async move {
                    shared.value(&key, wait).await.map_or(Reply::None, Reply::Value)
                });
                return Some(());
            }
        };
        write(&mut self.writer, NumberedLine { number, what: reply }).await;
        (!is_leave).then_some(())
    }

    fn wait(&mut self, number: u64, reply: impl Future<Output = Reply> + Send + 'static) {
        self.waiting.spawn(async move { NumberedLine { number, what: reply.await } });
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
        self.shared.change(|meeting| meeting.die(&self.name, self.link));
    }
}

fn parse(line: Result<Option<String>, LineError>) -> Result<Option<NumberedLine<Request>>, String> {
    match line {
        Ok(None) | Err(LineError::Io(_)) => Ok(None),
        Ok(Some(line)) => {
            let request = line.parse().map(Some);
            request.map_err(|_| "a line breaks the grammar".to_owned())
        }
        Err(error) => Err(error.to_string()),
    }
}

async fn notify(writer: &mut OwnedWriteHalf, reason: &str) {
    let what = Reply::Malformed(reason.to_owned());
    write(writer, NumberedLine { number: 0, what }).await;
}

/// Writes a line. Errors are only logged, because the reading side detects a dead connection.
async fn write(writer: &mut OwnedWriteHalf, reply: NumberedLine<Reply>) {
    let line = reply.to_string();
    let written = tokio::time::timeout(WRITE_TIMEOUT, writer.write_all(line.as_bytes())).await;
    if !matches!(written, Ok(Ok(()))) {
        tracing::debug!("a node did not take its answer");
    }
}

/// The capacity of each node's command queue.
const COMMANDS: usize = 16;
/// The number of bytes reserved in a line for the fields other than the value.
const HEADROOM: usize = 64;
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);
/// The timeout for writing a line to a node.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
