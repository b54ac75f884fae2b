//! Distributed barriers, shared values and commands for multi-process tests.
//!
//! A test starts a [`Controller`] with the names of the expected nodes. Each node's process calls
//! [`join`](Participant::join) with its name. A barrier is identified by a label, and opens when
//! every expected node has arrived:
//!
//! * A node that arrives twice counts once.
//! * If a node's process dies, the node's arrival no longer counts, and the barrier waits for the
//!   node to join and arrive again.
//! * A node that leaves, or that the test removes, is no longer expected.
//! * A label can be reused for any number of rounds. After a timeout the barrier remains failed,
//!   even for nodes that arrive later.
//! * The reply lists the arrived nodes and the missing nodes.
//!
//! # Protocol
//!
//! The protocol is plain text, so a node can be written in any language. Messages are UTF-8 lines
//! over TCP, terminated by a line feed, with fields separated by a single space. A node's lines are
//! limited to [`ControllerSettings::max_line`] bytes. The controller's lines can be longer,
//! depending on the node names that they list.
//!
//! ```text
//! request  = number " " ( "join " name
//!                       | "barrier " label " " millis        timeout
//!                       | "put " key " " text
//!                       | "get " key " " millis              timeout for a missing value
//!                       | "leave" )
//! reply    = number " " ( "joined"
//!                       | "ok " label " " round " " names    arrived nodes
//!                       | "timeout " label " " round " " names " " names
//!                                                            arrived nodes, missing nodes
//!                       | "stored" | "value " text | "none"
//!                       | "left"
//!                       | "refused " text )
//! notice   = "0 " ( "do blackhole" | "do pass" | "do exit" | "malformed " text )
//!
//! number   = 1 to 2^64 - 1, chosen by the node; the reply repeats the number
//! name, label, key = 1 to 64 of A-Z a-z 0-9 . _ / : -
//! names    = name *( "," name ) | "-"         "-" is the empty list
//! round, millis = decimal
//! text     = the rest of the line
//! ```
//!
//! A node's first request must be `join`. Several requests can be pending at once, and each reply
//! is sent as soon as it is ready. If a node violates the grammar, the controller sends a
//! `malformed` notice and closes the connection.

mod controller;
mod error;
mod lines;
mod participant;
mod protocol;
mod state;

pub use self::controller::{Controller, ControllerSettings};
pub use self::error::BarrierError;
pub use self::participant::{Commands, Participant};
pub use self::protocol::Command;
pub use self::state::Arrivals;
