//! Test probes, and assertions on messages and dead letters.

use std::fmt::Debug;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::codec::RemoteMessage;
use crate::event::{DeadLetter, Reason};
use crate::node::{DeadLetterStream, Delivery, Envelope, Node, Observed, RegisterError};
use crate::path::{ActorPath, IntoActorPath};

/// A test probe: a stand-in for an actor that receives the messages for a path, so that a test can
/// assert on the messages.
///
/// ```
/// use std::time::Duration;
/// use tellwire::testkit::{Network, Probe};
///
/// # tellwire::remote_messages! {
/// #     table TEXTS, codec = tellwire::codec::Bincode;
/// #     "doc.probe.v1.Text" => Text,
/// # }
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Text(String);
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::pair().await?;
/// let mut probe = Probe::<Text>::register(&network.node(0)?, "/user/probe")?;
/// network.node(1)?.resolve(probe.path().clone())?.tell(&Text("hello".into()))?;
/// probe.expect(&Text("hello".into())).await;
/// probe.expect_none(Duration::from_secs(1)).await;
/// # Ok(())
/// # }
/// ```
pub struct Probe<M> {
    path: ActorPath,
    inbox: mpsc::Receiver<Delivery<M>>,
}

impl<M: RemoteMessage + Debug> Probe<M> {
    /// Registers a probe at a local path of `node`. The probe buffers up to 1,024 messages and
    /// refuses further messages.
    ///
    /// # Errors
    /// Returns [`RegisterError`] if the path is taken or invalid. No probe is registered in that
    /// case.
    pub fn register(node: &Node, path: impl IntoActorPath) -> Result<Self, RegisterError> {
        let (outbox, inbox) = mpsc::channel(CAPACITY);
        let path = node.register::<M, mpsc::Sender<Delivery<M>>>(path, outbox)?;
        Ok(Self { path, inbox })
    }

    /// Returns the probe's full path, including the node's address.
    #[must_use]
    pub fn path(&self) -> &ActorPath {
        &self.path
    }

    /// Waits up to 10 s for the next message, and returns the message with its sender and reply
    /// handle.
    ///
    /// # Panics
    /// Panics if no message arrives in time.
    #[track_caller]
    pub fn receive(&mut self) -> impl Future<Output = Delivery<M>> {
        self.receive_within(DEFAULT_TIMEOUT)
    }

    /// Waits up to `limit` for the next message, and returns the message with its sender and reply
    /// handle.
    ///
    /// This method is cancel safe.
    ///
    /// # Panics
    /// Panics if no message arrives in time.
    #[track_caller]
    pub fn receive_within(&mut self, limit: Duration) -> impl Future<Output = Delivery<M>> {
        let caller = std::panic::Location::caller();
        async move {
            match tokio::time::timeout(limit, self.inbox.recv()).await {
                Ok(Some(delivery)) => delivery,
                Ok(None) => panic!("{caller}: the node of {} has stopped", self.path),
                Err(_) => panic!("{caller}: {} received no message within {limit:?}", self.path),
            }
        }
    }

    /// Asserts that the next message arrives within 10 s and equals `expected`. Returns the
    /// message's envelope.
    ///
    /// # Panics
    /// Panics if a different message arrives, or if no message arrives in time.
    #[track_caller]
    pub fn expect(&mut self, expected: &M) -> impl Future<Output = Envelope>
    where
        M: PartialEq,
    {
        self.expect_within(expected, DEFAULT_TIMEOUT)
    }

    /// Asserts that the next message arrives within `limit` and equals `expected`. Returns the
    /// message's envelope.
    ///
    /// This method is cancel safe.
    ///
    /// # Panics
    /// Panics if a different message arrives, or if no message arrives in time.
    #[track_caller]
    pub fn expect_within(&mut self, expected: &M, limit: Duration) -> impl Future<Output = Envelope>
    where
        M: PartialEq,
    {
        let caller = std::panic::Location::caller();
        async move {
            match tokio::time::timeout(limit, self.inbox.recv()).await {
                Ok(Some(delivery)) if delivery.message == *expected => delivery.envelope,
                Ok(Some(Delivery { message, .. })) => {
                    panic!(
                        "{caller}: {} received {message:?}, but expected {expected:?}",
                        self.path
                    )
                }
                Ok(None) => panic!("{caller}: the node of {} has stopped", self.path),
                Err(_) => panic!("{caller}: {expected:?} did not arrive within {limit:?}"),
            }
        }
    }

    /// Asserts that no message arrives during `time`.
    ///
    /// # Panics
    /// Panics if a message arrives.
    #[track_caller]
    pub fn expect_none(&mut self, time: Duration) -> impl Future<Output = ()> {
        let caller = std::panic::Location::caller();
        async move {
            let deadline = Instant::now() + time;
            match tokio::time::timeout_at(deadline, self.inbox.recv()).await {
                Err(_) => {}
                Ok(Some(Delivery { message, .. })) => {
                    panic!("{caller}: {} received {message:?}, but expected no message", self.path)
                }
                // A stopped node delivers no more messages, but the caller expects the full time to
                // elapse.
                Ok(None) => tokio::time::sleep_until(deadline).await,
            }
        }
    }
}

/// Polls a condition every 5 ms until the condition holds. Intended for conditions without a change
/// notification.
///
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// use std::time::Duration;
/// use tellwire::testkit::eventually;
///
/// let start = tokio::time::Instant::now();
/// eventually("one second has elapsed", Duration::from_secs(5), || {
///     start.elapsed() >= Duration::from_secs(1)
/// })
/// .await;
/// # }
/// ```
///
/// # Panics
/// Panics if the condition does not hold within `limit`, with `description` in the message.
#[track_caller]
pub fn eventually(
    description: &str,
    limit: Duration,
    mut condition: impl FnMut() -> bool,
) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let polling = async {
            while !condition() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(limit, polling).await.is_err() {
            panic!("{caller}: condition not met within {limit:?}: {description}");
        }
    }
}

/// Asserts on the dead letters that a node produces after this value is created.
///
/// ```
/// use std::time::Duration;
/// use tellwire::event::Reason;
/// use tellwire::testkit::{DeadLetters, Network};
///
/// # tellwire::remote_messages! {
/// #     table NOTES, codec = tellwire::codec::Bincode;
/// #     "doc.letters.v1.Note" => Note,
/// # }
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Note;
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::pair().await?;
/// let mut letters = DeadLetters::of(&network.node(1)?);
/// letters.expect_none(Duration::from_secs(1)).await;
/// let missing = network.node(1)?.path("/user/missing")?;
/// network.node(0)?.resolve(missing)?.tell(&Note)?;
/// let letter = letters.expect(Reason::UnknownPath).await;
/// assert_eq!(letter.count, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct DeadLetters {
    letters: DeadLetterStream,
}

impl DeadLetters {
    /// Subscribes to the dead letters of `node`.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        Self { letters: node.dead_letters() }
    }

    /// Asserts that the next dead letter arrives within 10 s and has the given reason. Returns the
    /// dead letter.
    ///
    /// # Panics
    /// Panics if the dead letter has a different reason, if no dead letter arrives in time, or if
    /// dead letters were missed because the test read too slowly.
    #[track_caller]
    pub fn expect(&mut self, reason: Reason) -> impl Future<Output = DeadLetter> {
        let caller = std::panic::Location::caller();
        async move {
            match tokio::time::timeout(DEFAULT_TIMEOUT, self.letters.next()).await {
                Ok(Some(Observed::Item(letter))) if letter.reason == reason => letter,
                Ok(other) => {
                    let found = describe(other);
                    panic!("{caller}: expected a dead letter with reason `{reason}`, but {found}")
                }
                Err(_) => panic!(
                    "{caller}: no dead letter with reason `{reason}` arrived within \
                     {DEFAULT_TIMEOUT:?}"
                ),
            }
        }
    }

    /// Asserts that no dead letter occurs during `time`.
    ///
    /// # Panics
    /// Panics if a dead letter occurs.
    #[track_caller]
    pub fn expect_none(&mut self, time: Duration) -> impl Future<Output = ()> {
        let caller = std::panic::Location::caller();
        async move {
            let deadline = Instant::now() + time;
            match tokio::time::timeout_at(deadline, self.letters.next()).await {
                Err(_) => {}
                Ok(found @ Some(_)) => {
                    panic!("{caller}: expected no dead letter, but {}", describe(found))
                }
                Ok(None) => tokio::time::sleep_until(deadline).await,
            }
        }
    }
}

fn describe(found: Option<Observed<DeadLetter>>) -> String {
    match found {
        Some(Observed::Item(letter)) => {
            let target = letter.target.map(|target| format!(" to {target}")).unwrap_or_default();
            let detail = letter.detail.map(|detail| format!(" ({detail})")).unwrap_or_default();
            format!("a dead letter{target} arrived with reason `{}`{detail}", letter.reason)
        }
        Some(Observed::Missed(count)) => {
            format!("{count} dead letters were missed because the test read too slowly")
        }
        None => "the node has stopped".to_owned(),
    }
}

debug_by!(Probe<M>, |probe| path: probe.path.to_string());

/// The capacity of a probe's mailbox, in messages.
const CAPACITY: usize = 1_024;
/// The default timeout of an expectation.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
