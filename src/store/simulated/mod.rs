//! A simulated database, which takes the place of PostgreSQL in tests.
//!
//! ```text
//! Store ─▶ Connection: cache, polling ─▶ SimulatedLink: faults ─▶ Server: rules ─▶ redb tables
//! ```
//!
//! The database has PostgreSQL's capabilities and rules, so services take the same paths as in
//! production. The conformance tests compare the two.
//!
//! The simulation executes no SQL, and neither the batching nor the retries of the PostgreSQL
//! writer. A failover or a restore returns the tables and the leases to a checkpoint.

mod connection;
mod directory;
mod leases;
mod reads;
mod server;

use async_trait::async_trait;

pub(crate) use self::server::Server;
use super::WriteOp;

/// The network between a process and a simulated database.
#[async_trait]
pub(crate) trait SimulatedLink: Send + Sync {
    /// Transmits a message. Returns false if the message is lost.
    async fn transmit(&self, leg: Leg) -> bool;
    /// Waits for the one-way latency, even during an outage.
    async fn delay(&self);
    fn is_up(&self) -> bool;
    /// Returns whether the process has ended.
    fn is_closed(&self) -> bool;
    /// Announces that a write has arrived, and returns the fault that the write suffers, if any.
    fn before_commit(&self, ops: &[WriteOp]) -> Option<CommitFault>;
    /// Returns the database's time in Unix milliseconds, or `None` if it has no clock of its own.
    fn server_time(&self) -> Option<u64>;
}

/// A message between a node and its database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leg {
    /// A write, which never overtakes an earlier write of the same connection.
    Write,
    /// Any other request.
    Request,
    Response,
}

/// The ways in which a write can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommitFault {
    /// The connection breaks before the write is stored.
    Lost,
    /// The connection breaks after the write is stored.
    Unanswered,
    /// The database rejects the write.
    Refused,
}
