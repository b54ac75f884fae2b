//! Remoting and clustering for Rust actors.
//!
//! tellwire sends typed messages between actors in different processes and tracks which nodes are
//! up. On top of that, it provides sharded persistent entities, timers and reminders, cluster
//! singletons, groups, shared state and durable journals. An actor can be a closure, a tokio task
//! behind a channel, or an actor of kameo, ractor or actix.
//!
//! # Example
//!
//! Give each message type a name on the wire, start a [`Node`] in each process, and address actors
//! by path. Here both nodes run in one process:
//!
//! ```standalone_crate
//! use std::time::Duration;
//!
//! use tellwire::prelude::*;
//!
//! #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
//! struct Text(String);
//!
//! remote_messages! {
//!     pub table ECHO, codec = Bincode;
//!     "echo.v1.Text" => Text,
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), BoxError> {
//!     let ada = Node::builder("Echo").listen("tcp://127.0.0.1:0").start().await?;
//!     ada.spawn("/user/echo", async |text: Text, cx: &mut Context| cx.reply(&text))?;
//!
//!     let bob = Node::builder("Echo").listen("tcp://127.0.0.1:0");
//!     let bob = bob.seeds([ada.address()]).start().await?;
//!     let echo = bob.resolve(ada.path("/user/echo"))?;
//!     let reply: Text = echo.ask(&Text("hello".into()), Duration::from_secs(5)).await?;
//!     assert_eq!(reply, Text("hello".into()));
//!     Ok(())
//! }
//! ```
//!
//! [`RemoteRef::tell`] never waits, [`RemoteRef::send`] waits for capacity, and [`RemoteRef::ask`]
//! waits for a reply. Delivery is at most once; use a journal for at-least-once delivery.
//!
//! Two nodes share one connection, on which each tell, reply and gossip message is a
//! [`ClusterFrame`]. The receiving node passes each tell to a [`RemoteMessageSink`], which by
//! default is the [`node::Directory`]. The directory decodes the message with the node's
//! [`CodecRegistry`], and queues the message for the actor at its path.
//!
//! The manual is in the `docs` directory of this package. Start with `docs/quickstart.md`.
//!
//! # Finding your way
//!
//! | Task | API |
//! |---|---|
//! | Import the common items | [`prelude`] |
//! | Start a node, register actors, resolve paths | [`Node`], [`node`] |
//! | Send messages | [`RemoteRef`] |
//! | Write an actor with several messages, and check its callers | [`protocol!`], [`Node::serve`], [`node::TypedRef`] |
//! | Restart an actor after a panic | [`Node::serve`], [`Node::restarting`] |
//! | Audit, filter or redirect incoming messages | [`NodeBuilder::wrap_sink`] |
//! | Stream a reply, or notice a cancellation | [`stream`], [`node::Context::cancelled`] |
//! | Join or leave a cluster, list members | [`node::NodeBuilder::seeds`], [`node::cluster`] |
//! | Form a cluster through the Kubernetes API | `kubernetes` |
//! | Register message types and codecs | [`remote_messages!`], [`CodecRegistry`], [`codec`] |
//! | Use existing actors | `adapter` for kameo, ractor, actix and tower; [`node::Mailbox`], [`RemoteMessageSink`] |
//! | Balance load across actors, or publish and subscribe | [`Node::group`], [`group`] |
//! | Run one instance of an actor per cluster | [`Node::singleton`], [`singleton`] |
//! | Shard actors by key and persist their state | `entity::PersistentEntity`, `Node::serve_entities` |
//! | Commit events and messages together with a state | `Context::emit`, `Context::post` |
//! | Send a message later or repeatedly | [`node::Context::start_timer`], `Context::set_reminder`, [`time`] |
//! | Store messages durably and deliver them to consumers | `journal` |
//! | Replicate values to all members | [`Node::state`], [`state`] |
//! | Learn when an actor stops | [`RemoteRef::watch`], [`node::Context::watch`], [`watch`] |
//! | Observe undelivered messages, events and counters | [`Node::dead_letters`], [`Node::events`], [`Node::stats`], [`event`] |
//! | Set limits and timeouts | [`Settings`], [`settings`] |
//! | Inspect a running node | `admin`; `docs/operations/monitoring.md` |
//! | Address nodes and actors | [`Address`], [`ActorPath`] |
//! | Implement a transport | [`transport`] |
//! | Read the wire format | [`wire`], [`ClusterFrame`] |
//! | Choose or implement a downing strategy | [`membership`], [`membership::downing`] |
//!
//! # Cargo features
//!
//! | Feature | Provides |
//! |---|---|
//! | `tcp` (default) | TCP transport; the in-process transport is always available |
//! | `signal` (default) | Graceful shutdown on SIGTERM or Ctrl-C |
//! | `tls`, `quic` | Encrypted transports with certificate authentication |
//! | `unix` | Unix domain socket transport |
//! | `lz4` | Compression on links |
//! | `dns` | Seed discovery through SRV records |
//! | `kubernetes` | Seeds, leases and pod deletion costs through the Kubernetes API |
//! | `derive` | `#[derive(RemoteMessage)]` |
//! | `entities` | Sharded entities |
//! | `store` | Journals, entity persistence and reminders in a file |
//! | `postgres` | Journals, entity persistence, reminders and leases in PostgreSQL |
//! | `cron` | Cron schedules with time zones, for timers and reminders |
//! | `kameo`, `ractor`, `actix`, `tower` | Adapters for these frameworks |
//! | `admin`, `page`, `metrics` | Admin queries; a dashboard with health checks; the `metrics` facade |
//! | `otel` | OpenTelemetry trace propagation |
//! | `cli` | The `tellwire` command |
//! | `testkit` | Simulated networks, fault injection and conformance tests |
//! | `simulation` | Deterministic simulation of whole applications; enables `testkit`, `entities` and `store` |
// The examples in the documentation rely on the features that `cargo test` enables in the
// workspace, and are skipped without those features.
#![cfg(any(not(doctest), all(feature = "derive", feature = "testkit")))]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[macro_use(debug_in_words)]
extern crate tellwire_proto;

/// Implements `Debug` with only the values that identify an instance: as a tuple such as
/// `Node("tcp://…")`, or with named fields as in `Peer { address: …, .. }`.
macro_rules! debug_by {
    ($name:ident $(<$($param:ident),+>)?, |$this:ident| $value:expr) => {
        impl $(<$($param),+>)? std::fmt::Debug for $name $(<$($param),+>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let $this = self;
                f.debug_tuple(stringify!($name)).field(&$value).finish()
            }
        }
    };
    ($name:ident $(<$($param:ident),+>)?, |$this:ident| $($field:ident: $value:expr),+) => {
        impl $(<$($param),+>)? std::fmt::Debug for $name $(<$($param),+>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let $this = self;
                f.debug_struct(stringify!($name))
                    $(.field(stringify!($field), &$value))+
                    .finish_non_exhaustive()
            }
        }
    };
}

#[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
pub mod adapter;
#[cfg(feature = "admin")]
pub mod admin;
#[doc(hidden)]
pub mod bindings;
mod deterministic;
mod files;
mod format;
#[cfg(feature = "testkit")]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "kubernetes")]
pub mod kubernetes;
pub mod lease;
mod logging;
pub mod node;
pub mod prelude;
pub mod seeds;
mod service;
#[cfg(any(feature = "entities", feature = "store"))]
mod store;
#[cfg(feature = "testkit")]
pub mod testkit;
pub mod time;
pub mod transport;

#[cfg(feature = "entities")]
use tellwire_proto::entity as sharding;
#[cfg(feature = "lz4")]
use tellwire_proto::pack;
pub use tellwire_proto::remote_messages;
#[doc(inline)]
pub use tellwire_proto::{
    address, codec, diagnostic, event, lane, membership, path, settings, wire,
};
use tellwire_proto::{
    association, backoff, config, hash, link_error, phrase, roster, secret, trace,
};

pub use address::{Address, Endpoint, Uid, UniqueAddress};
pub use association::AssociationState;
pub use codec::{CodecRegistry, RemoteMessage};
pub use frame::ClusterFrame;
pub use node::{Node, NodeBuilder, RemoteMessageSink, RemoteRef};
pub use path::ActorPath;
pub use secret::SharedSecret;
#[cfg(feature = "store")]
pub use service::database;
#[cfg(feature = "entities")]
pub use service::entity;
#[cfg(any(feature = "entities", feature = "store"))]
pub use service::journal;
pub use service::watch::Terminated;
pub use service::{group, singleton, state, stream, watch};
pub use settings::Settings;
#[cfg(any(feature = "entities", feature = "store"))]
pub use store::{Store, StoreError};
#[cfg(feature = "derive")]
pub use tellwire_derive::RemoteMessage;

/// Parsed frames, for tools that read the traffic between nodes.
///
/// The module [`wire`] splits a stream into raw frames, and defines the headers of messages.
///
/// # Examples
///
/// ```
/// use tellwire::ClusterFrame;
/// use tellwire::wire::{FrameKind, RawFrame};
///
/// let frame = ClusterFrame::parse(RawFrame { kind: FrameKind::GOSSIP, body: b"news" })?;
/// assert!(matches!(frame, ClusterFrame::Gossip(b"news")));
/// # Ok::<(), tellwire::frame::FrameFault>(())
/// ```
pub mod frame {
    pub use tellwire_proto::association::control::ControlPdu;
    pub(crate) use tellwire_proto::frame::*;
    pub use tellwire_proto::frame::{ClusterFrame, Describe, FrameFault};
    pub use tellwire_proto::secret::ProofPdu;
}

/// The attribute for implementations of [`Transport`](transport::Transport),
/// [`Listener`](transport::Listener), [`Seeds`](seeds::Seeds) and [`Lease`](lease::Lease).
///
/// A node stores these traits as trait objects, so their async methods return boxed futures. With
/// this attribute, an implementation defines those methods with `async fn`. The attribute is
/// re-exported from the `async-trait` crate, which an application does not need to depend on.
///
/// # Examples
///
/// ```
/// use tellwire::seeds::{Seeds, SeedsError};
/// use tellwire::{Node, async_trait};
///
/// /// Reads a comma-separated list of seeds from an environment variable.
/// #[derive(Debug)]
/// struct Variable(&'static str);
///
/// #[async_trait]
/// impl Seeds for Variable {
///     async fn find(&self) -> Result<Vec<String>, SeedsError> {
///         let list = std::env::var(self.0)
///             .map_err(|error| SeedsError::new(format!("cannot read {}: {error}", self.0)))?;
///         Ok(list.split(',').map(str::to_owned).collect())
///     }
/// }
///
/// let builder = Node::builder("Shop").seeds_from(Variable("SHOP_SEEDS"));
/// ```
pub use async_trait::async_trait;

#[doc(hidden)]
pub use tellwire_proto::__private;

/// An error of any type, for `main`, handlers and tests that only pass errors on with `?`.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Compiles the examples of the manual as doctests. Each page is gated on its required features.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../docs/quickstart.md")]
    struct Quickstart;
    #[doc = include_str!("../docs/tutorial.md")]
    struct Tutorial;
    #[doc = include_str!("../docs/concepts.md")]
    struct Concepts;
    #[cfg(feature = "kameo")]
    #[doc = include_str!("../docs/guides/actors.md")]
    struct GuidesActors;
    #[doc = include_str!("../docs/guides/messages.md")]
    struct GuidesMessages;
    #[cfg(feature = "postgres")]
    #[doc = include_str!("../docs/guides/cluster.md")]
    struct GuidesCluster;
    #[doc = include_str!("../docs/guides/groups.md")]
    struct GuidesGroups;
    #[cfg(all(feature = "entities", feature = "store"))]
    #[doc = include_str!("../docs/guides/entities.md")]
    struct GuidesEntities;
    #[doc = include_str!("../docs/guides/failover.md")]
    struct GuidesFailover;
    #[cfg(all(feature = "cron", feature = "entities", feature = "store", feature = "testkit"))]
    #[doc = include_str!("../docs/guides/time.md")]
    struct GuidesTime;
    #[cfg(all(feature = "entities", feature = "store"))]
    #[doc = include_str!("../docs/guides/tasks.md")]
    struct GuidesTasks;
    #[cfg(all(feature = "entities", feature = "store"))]
    #[doc = include_str!("../docs/guides/reading.md")]
    struct GuidesReading;
    #[cfg(all(feature = "postgres", feature = "simulation"))]
    #[doc = include_str!("../docs/guides/stored-data.md")]
    struct GuidesStoredData;
    #[cfg(feature = "store")]
    #[doc = include_str!("../docs/guides/journals.md")]
    struct GuidesJournals;
    #[cfg(feature = "tls")]
    #[doc = include_str!("../docs/guides/security.md")]
    struct GuidesSecurity;
    #[cfg(feature = "simulation")]
    #[doc = include_str!("../docs/guides/testing.md")]
    struct GuidesTesting;
    #[doc = include_str!("../docs/guides/python.md")]
    struct GuidesPython;
    #[cfg(all(feature = "page", feature = "postgres"))]
    #[doc = include_str!("../docs/operations/deployment.md")]
    struct OperationsDeployment;
    #[cfg(all(feature = "page", feature = "postgres"))]
    #[doc = include_str!("../docs/operations/kubernetes.md")]
    struct OperationsKubernetes;
    #[cfg(all(feature = "otel", feature = "page"))]
    #[doc = include_str!("../docs/operations/monitoring.md")]
    struct OperationsMonitoring;
    #[doc = include_str!("../docs/operations/troubleshooting.md")]
    struct OperationsTroubleshooting;
    #[doc = include_str!("../docs/operations/upgrading.md")]
    struct OperationsUpgrading;
    #[doc = include_str!("../docs/reference/settings.md")]
    struct ReferenceSettings;
    #[doc = include_str!("../docs/reference/command-line.md")]
    struct ReferenceCommandLine;
    #[doc = include_str!("../docs/reference/messages.md")]
    struct ReferenceMessages;
    #[doc = include_str!("../docs/reference/entities.md")]
    struct ReferenceEntities;
    #[cfg(all(feature = "kubernetes", feature = "page", feature = "postgres"))]
    #[doc = include_str!("../docs/reference/cluster.md")]
    struct ReferenceCluster;
    #[doc = include_str!("../docs/reference/python.md")]
    struct ReferencePython;
    #[doc = include_str!("../docs/reference/guarantees.md")]
    struct ReferenceGuarantees;
    #[cfg(feature = "postgres")]
    #[doc = include_str!("../docs/reference/postgresql.md")]
    struct ReferencePostgresql;
    #[doc = include_str!("../docs/reference/security.md")]
    struct ReferenceSecurity;
    #[doc = include_str!("../docs/reference/performance.md")]
    struct ReferencePerformance;
}
