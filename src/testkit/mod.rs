//! Test utilities for running actors under network partitions and crashes, in a single process or
//! in several.
//!
//! This module requires the `testkit` feature, and no other module depends on the test kit. An
//! unmet expectation fails the test by panicking, whereas an operation that cannot be carried out
//! returns a typed error. Every wait has a timeout.
//!
//! # Example: testing an actor under a partition
//!
//! ```
//! use std::time::Duration;
//! use tellwire::node::{Actor, AskError, Context};
//! use tellwire::testkit::{Network, Probe};
//!
//! # tellwire::remote_messages! {
//! #     table CARTS, codec = tellwire::codec::Bincode;
//! #     "doc.kit.v1.Add" => Add,
//! #     "doc.kit.v1.Sum" => Sum,
//! # }
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Add(u32);
//! #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
//! struct Sum(u32);
//!
//! /// The actor under test.
//! struct Cart(u32);
//!
//! impl Actor<Add> for Cart {
//!     async fn receive(&mut self, add: Add, cx: &mut Context) {
//!         self.0 += add.0;
//!         cx.reply(&Sum(self.0)).ok();
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let network = Network::builder(2).seed(7).latency(Duration::from_millis(5)).start().await?;
//! let shop = network.node(0)?;
//! let user = network.node(1)?;
//! let mut sums = Probe::<Sum>::register(&user, "/user/sums")?;
//! shop.spawn::<Add, _>("/user/cart", Cart(0))?;
//! let cart = user.resolve(shop.path("/user/cart")?)?;
//!
//! network.cut(0, 1)?;
//! let reply: Result<Sum, _> = cart.ask(&Add(1), Duration::from_secs(2)).await;
//! assert!(reply.is_err(), "the ask times out during the partition");
//! network.recover();
//! let sum: Sum = cart.ask(&Add(1), Duration::from_secs(2)).await?;
//! assert_eq!(sum, Sum(2), "an ask that timed out may have been processed");
//!
//! network.crash(0).await?;
//! let reply: Result<Sum, _> = cart.ask(&Add(1), Duration::from_secs(60)).await;
//! assert!(matches!(reply, Err(AskError::Failed(_))), "the ask fails before its timeout");
//! sums.expect_none(Duration::from_secs(60)).await;
//! # Ok(())
//! # }
//! ```
//!
//! With tokio's clock paused (`start_paused`), the final one-minute wait takes milliseconds. The
//! `partition_test` example builds on this test by running a scenario with many random seeds until
//! an assertion fails, and then replaying the failed run.
//!
//! # Tools
//!
//! | Goal | Tool |
//! |---|---|
//! | Run a whole application under seeded crashes, deploys and slowness | `Simulation`, with the `simulation` feature |
//! | Run nodes in a single process, and cut, break or slow down their links | [`network`] |
//! | Check invariants after every step | [`network::invariants`] |
//! | Cut, break or slow down the links of nodes in separate processes | [`proxy`] |
//! | Synchronize test processes, exchange values and send commands | [`barrier`] |
//! | Start processes, wait for their output and stop them | [`processes`] |
//! | Set, step or drift a node's wall clock | [`Network::clock`], [`TestClock`] |
//! | Share leases among the nodes of a test | [`Leases`] |
//! | Run a PostgreSQL server for shared [stores](crate::Store) | `Postgres`, on Unix |
//! | Disconnect individual nodes from their entity database, in virtual time | `SimulatedDatabase` |
//! | Replace an actor with a test probe | [`Probe`] |
//! | Assert on membership, reachability and leadership | [`Members`] |
//! | Expect dead letters, or wait until a condition holds | [`DeadLetters`], [`eventually`] |
//! | Record all tells that a node receives, in encoded form | [`RecordingSink`] |
//!
//! # Conformance tests
//!
//! | Trait | Test function | Required input |
//! |---|---|---|
//! | [`Transport`](crate::transport::Transport) | [`transport::conforms`] | An endpoint to listen on, and an address without a listener |
//! | [`Codec`](crate::codec::Codec) | [`codec::conforms`], [`codec::message_conforms`] | The guarantees that the format cannot provide |
//! | [`Mailbox`](crate::node::Mailbox) | [`mailbox::conforms`] | Functions to create, receive from and close a mailbox |
//! | [`DowningStrategy`](crate::membership::downing::DowningStrategy) | [`downing::conforms`] | The roles that the strategy uses, and the guarantees that the strategy does not provide |
//!
//! Each function checks the behavior that nodes rely on, and panics with a description of the
//! failed check.

pub mod barrier;
// The hidden items serve tellwire's own tests.
#[doc(hidden)]
pub mod cluster;
pub mod codec;
#[cfg(feature = "store")]
mod database;
pub mod downing;
mod leases;
pub mod mailbox;
mod members;
pub mod network;
mod pace;
mod ports;
#[cfg(unix)]
mod postgres;
mod probe;
pub mod processes;
pub mod proxy;
#[doc(hidden)]
pub mod raw;
#[cfg(feature = "simulation")]
pub mod simulation;
mod skip;
pub mod transport;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::event::Reason;
use crate::node::{DeliverError, InboundTell, RemoteMessageSink};
use crate::path::ActorPath;

pub use self::barrier::Controller;
#[cfg(feature = "store")]
pub use self::database::{DatabaseConnection, SimulatedDatabase};
pub use self::leases::Leases;
pub use self::members::Members;
pub use self::network::{Network, NetworkError};
#[doc(hidden)]
pub use self::ports::{reserve_endpoint, reserve_port};
#[cfg(unix)]
pub use self::postgres::Postgres;
pub use self::probe::{DeadLetters, Probe, eventually};
pub use self::processes::Process;
pub use self::proxy::FaultProxy;
#[cfg(feature = "simulation")]
pub use self::simulation::{Faults, Simulation, World};
#[doc(hidden)]
pub use self::skip::report_skipped;
pub use crate::node::clock::test_clock::{Overdue, TestClock};
#[doc(hidden)]
pub use crate::service::state::simulation::Spread;

/// A sink that records a node's incoming tells in encoded form, instead of delivering them to
/// mailboxes.
///
/// The sink is cheap to clone: pass a clone to
/// [`NodeBuilder::sink`](crate::node::NodeBuilder::sink) and inspect the original. Tells beyond the
/// sink's capacity are refused with [`Reason::SinkRefused`] and become ordinary dead letters. An
/// ask fails with [`Reason::NoReply`].
///
/// ```
/// use std::time::Duration;
/// use tellwire::Node;
/// use tellwire::testkit::RecordingSink;
///
/// # tellwire::remote_messages! {
/// #     table PINGS, codec = tellwire::codec::Bincode;
/// #     "doc.v1.Ping" => Ping,
/// # }
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Ping;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let sink = RecordingSink::new(16);
/// let node = Node::builder("Test").listen("tcp://127.0.0.1:0").sink(sink.clone()).start().await?;
/// let peer = Node::builder("Test").listen("tcp://127.0.0.1:0").start().await?;
/// peer.resolve(node.path("/user/any"))?.tell(&Ping)?;
///
/// let tells = sink.wait_for(1, Duration::from_secs(10)).await?;
/// assert_eq!(tells[0].target, "/user/any");
/// assert_eq!(tells[0].wire_name, "bincode:doc.v1.Ping");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RecordingSink {
    shared: Arc<Recording>,
}

/// A received tell, with its payload still encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordedTell {
    /// The local path of the target actor.
    pub target: String,
    /// The codec and the manifest of the payload, as `codec:manifest`.
    pub wire_name: String,
    /// The encoded message.
    pub payload: Vec<u8>,
    /// The path of the sending actor, if the sender provided a path.
    pub sender: Option<ActorPath>,
}

/// The error returned when fewer tells arrived than expected. The tells that did arrive remain
/// recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected {wanted} tells within {deadline:?}, but received {recorded}")]
pub struct TooFew {
    /// The expected number of tells.
    pub wanted: usize,
    /// The number of recorded tells.
    pub recorded: usize,
    /// The timeout of the wait.
    pub deadline: Duration,
}

struct Recording {
    tells: Mutex<Vec<RecordedTell>>,
    capacity: usize,
    arrived: Notify,
}

impl RecordingSink {
    /// Creates a sink that buffers at most `capacity` tells until they are taken.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let tells = Mutex::default();
        Self { shared: Arc::new(Recording { tells, capacity, arrived: Notify::new() }) }
    }

    /// Removes and returns the recorded tells, in order of arrival.
    #[must_use]
    pub fn take(&self) -> Vec<RecordedTell> {
        std::mem::take(&mut *self.shared.tells.lock())
    }

    /// Returns the number of recorded tells.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.tells.lock().len()
    }

    /// Returns `true` if no tells are recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits until at least `count` tells are recorded, then removes and returns all recorded
    /// tells.
    ///
    /// This method is cancel safe: a cancelled call removes no tells.
    ///
    /// # Errors
    /// Returns [`TooFew`] if `deadline` elapses first, or immediately if `count` exceeds the
    /// capacity. No tells are removed in either case.
    pub async fn wait_for(
        &self,
        count: usize,
        deadline: Duration,
    ) -> Result<Vec<RecordedTell>, TooFew> {
        let is_possible = count <= self.shared.capacity;
        if is_possible && tokio::time::timeout(deadline, self.wait_for_count(count)).await.is_ok() {
            return Ok(self.take());
        }
        Err(TooFew { wanted: count, recorded: self.len(), deadline })
    }

    async fn wait_for_count(&self, count: usize) {
        loop {
            let mut arrived = std::pin::pin!(self.shared.arrived.notified());
            // Enable the notification before reading the count, so that no arrival in between is
            // missed.
            arrived.as_mut().enable();
            if self.len() >= count {
                return;
            }
            arrived.await;
        }
    }
}

impl RemoteMessageSink for RecordingSink {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        let mut tells = self.shared.tells.lock();
        if tells.len() >= self.shared.capacity {
            return Err(DeliverError::new(Reason::SinkRefused));
        }
        tells.push(RecordedTell {
            target: tell.target.to_owned(),
            wire_name: tell.wire_name.to_owned(),
            payload: tell.payload.to_vec(),
            sender: tell.sender.map(Arc::unwrap_or_clone),
        });
        drop(tells);
        self.shared.arrived.notify_waiters();
        Ok(())
    }
}

debug_by!(RecordingSink, |sink| recorded: sink.len(), capacity: sink.shared.capacity);
