//! Entities (cluster sharding): actors that are identified by a key, and run on one member at a
//! time.
//!
//! ```text
//! EntityRef ── key ─▶ shard ─▶ local routing table ─▶ /entity/KIND on the owner ─▶ entity
//!                                            ▲
//!                                            │ shard lists, published in shared state
//! coordinator (a singleton) ── commands ─▶ hosts
//! ```
//!
//! The keys of a kind are divided into *shards*. The members that run entities of the kind are its
//! *hosts*, and each shard is owned by one host at a time. The two state machines in
//! `tellwire_proto::entity` assign the shards and define the handoff protocol. This module drives
//! the state machines and runs the entities.
//!
//! # Defining a kind
//!
//! - [`Node::entities_of`](crate::Node::entities_of) hosts a [`PersistentEntity`], which suits most
//!   entities. [`Node::serve_entities`](crate::Node::serve_entities) hosts a protocol, and such a
//!   kind persists, rolls back and commits in the same way.
//! - [`Node::entities_with`](crate::Node::entities_with) hosts a state and a closure, for handlers
//!   without dependencies.
//! - [`Node::entities`](crate::Node::entities) hosts a custom actor whose state need not be kept,
//!   such as a connection.
//! - `adapter::entities` hosts existing actors of kameo, ractor or actix.
//!
//! In this table, *effects* are the events, posts and reminders that a turn commits together with
//! the state.
//!
//! | | `PersistentEntity` | Closure | Custom actor | Other framework |
//! |---|---|---|---|---|
//! | A store keeps | State, effects | State, effects | Key, effects | Key |
//! | A move keeps | State, timers | State, timers | **No fields or timers** | **No fields** |
//! | An error rolls back | State, effects | State, effects | Effects, with a store | Nothing |
//! | [Group commit](EntitiesBuilder::group_commit) | On | Optional | Optional | Off |
//! | [Takeover](EntitiesBuilder::takes_over_quickly) | Quick | Quick | Quick | Slow |
//!
//! The first two need [`persist_in`](EntitiesBuilder::persist_in) or
//! [`in_memory`](EntitiesBuilder::in_memory). For the other two, a store is optional, and is set
//! with [`persist_keys_in`](EntitiesBuilder::persist_keys_in).

// The folders are layers, and each imports only from those before it: `ids`, `error` and `pdu`,
// `storage`, `runtime`, `routing`, `host`, `inspect`, `api`.

mod api;
mod error;
mod host;
mod ids;
mod inspect;
mod pdu;
mod routing;
mod runtime;
mod storage;
#[cfg(test)]
mod tests;

pub use self::api::ask_once::AskOnceError;
pub use self::api::builder::EntitiesBuilder;
pub use self::api::collections::{Collection, Row, RowPage, Rows};
pub use self::api::effects::PostTarget;
pub(crate) use self::api::encoded;
pub use self::api::entities::Entities;
pub use self::api::observe::StateStream;
pub use self::api::reads::{Found, Page};
pub use self::api::task_id::TaskId;
pub use self::api::tasks::Task;
pub use self::api::typed::PersistentEntity;
pub use self::api::typed_ref::TypedEntityRef;
pub use self::api::verify::{
    StoredRole, TypeCount, VerifyBuilder, VerifyError, VerifyFailure, VerifyFault, VerifyReport,
};
pub use self::error::{EntitiesError, ReadError};
pub use self::host::edits::EditError;
use self::host::schedules;
use self::host::service::StoreCheck;
#[cfg(feature = "admin")]
pub(crate) use self::host::stored::PendingMessages;
use self::host::{hints, paging, service};
#[cfg(feature = "admin")]
pub(crate) use self::inspect::metrics;
pub use self::inspect::pending::{MessageOrigin, PendingError, PendingMessage};
#[cfg(feature = "simulation")]
pub(crate) use self::inspect::simulation;
#[cfg(feature = "admin")]
pub(crate) use self::inspect::states;
pub use self::pdu::query::{Cursor, ParseCursorError, Query};
pub use self::pdu::rows::{RowId, Span};
pub use self::routing::reference::EntityRef;
use self::runtime::stored::schedules::ScheduleList;
use self::runtime::{MovedTimers, QueuedTell};
pub use self::storage::limit::Limit;
pub use self::storage::request::GaveUp;
pub use crate::node::EntityId;
use crate::node::Peers;
pub use crate::node::actor::staged::StoredMessage;
use crate::node::hooks::ServicePlan;
#[doc(no_inline)]
pub use crate::service::routing::{RouteAskError, RouteError};
use crate::sharding::pdu::{EntityAnswer, EntityPdu};

/// The startup definition of the entity service.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(ids::SERVICE_PATH),
    codecs: codecs![EntityPdu, EntityAnswer],
    allowed_senders: Peers::Members,
    start: |core, cluster| {
        let acceptor = service::start(core, cluster);
        inspect::backlog::start(core);
        acceptor
    },
};

/// The service through which hosts compare their access to the store. The service also lists the
/// manifest that nodes of the previous release look for before they transfer queued tells.
pub(super) const STORE_CHECKS: ServicePlan = ServicePlan {
    path: Some(ids::STORE_CHECK_PATH),
    codecs: codecs![StoreCheck, QueuedTell],
    allowed_senders: Peers::Members,
    start: service::start_store_checks,
};

/// The service through which a coordinator fetches reports that exceed a message.
pub(super) const REPORT_PAGES: ServicePlan = ServicePlan {
    path: Some(paging::PATH),
    codecs: codecs![paging::ReportQuery, paging::ReportPage],
    allowed_senders: Peers::Members,
    start: paging::start,
};

/// The service that receives hints about stored messages. It also lists the manifest that nodes of
/// the previous release look for before they transfer timers.
pub(super) const DUE_HINTS: ServicePlan = ServicePlan {
    path: Some(hints::PATH),
    codecs: codecs![hints::Due, MovedTimers],
    allowed_senders: Peers::Members,
    start: hints::start,
};

/// The service that passes on the hints of clients.
pub(super) const RELAYED_HINTS: ServicePlan = ServicePlan {
    path: Some(hints::RELAY_PATH),
    codecs: codecs![hints::RelayedDue],
    allowed_senders: Peers::Any,
    start: hints::start_relay,
};

/// The service through which hosts compare their declared schedules.
pub(super) const SCHEDULES: ServicePlan = ServicePlan {
    path: Some(schedules::PATH),
    codecs: codecs![schedules::ScheduleQuery, ScheduleList],
    allowed_senders: Peers::Members,
    start: schedules::start,
};

/// The service through which hosts agree to rebuild a stale index.
pub(super) const INDEX_PROBES: ServicePlan = ServicePlan {
    path: Some(host::index_probe::PATH),
    codecs: codecs![host::index_probe::IndexProbe, host::index_probe::IndexConsent],
    allowed_senders: Peers::Members,
    start: host::index_probe::start,
};

/// The messages of idempotent asks, which go to the path of a kind.
pub(super) const IDEMPOTENT_ASKS: ServicePlan = ServicePlan {
    path: None,
    codecs: codecs![pdu::AskOnce, pdu::FingerprintedAsk, pdu::Answer],
    allowed_senders: Peers::Any,
    start: |_, _| None,
};

/// The service that receives hints about cancelled tasks.
pub(super) const CANCELLATION_HINTS: ServicePlan = ServicePlan {
    path: Some(hints::CANCELLED_PATH),
    codecs: codecs![hints::TaskCancelled],
    allowed_senders: Peers::Members,
    start: hints::start_cancellations,
};

/// The messages that read states and rows or request edits, which go to the path of a kind.
pub(super) const STATE_READS: ServicePlan = ServicePlan {
    path: None,
    codecs: codecs![
        pdu::states::Read,
        pdu::states::ReadAnswer,
        pdu::rows::ReadRows,
        pdu::states::EditRequest
    ],
    allowed_senders: Peers::Any,
    start: |_, _| None,
};

/// The service through which hosts edit states at their owners.
pub(super) const STATE_EDITS: ServicePlan = ServicePlan {
    path: Some(host::edits::PATH),
    codecs: codecs![pdu::states::Edit, pdu::states::EditAnswer],
    allowed_senders: Peers::Members,
    start: host::edits::start,
};

/// The service through which hosts erase entities at their owners.
pub(super) const ERASURES: ServicePlan = ServicePlan {
    path: Some(host::edits::ERASURE_PATH),
    codecs: codecs![pdu::states::Erase],
    allowed_senders: Peers::Members,
    start: host::edits::start_erasures,
};
