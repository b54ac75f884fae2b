//! Services built on top of a node: death watch, streamed replies, shared state, groups,
//! singletons, entities and journals.
//!
//! The services form layer 5 and use only the general interfaces of a node. `node/` does not depend
//! on any service, so `NodeBuilder::start` is defined here and supplies the list of services.
//! Service messages are ordinary messages, with manifests that start with `tellwire.v`.

/// Lists the message types of a service, for [`ServicePlan::codecs`].
macro_rules! codecs {
    ($($message:ty),+ $(; $other:expr)?) => {{
        use crate::codec::{CodecEntry, Origin};
        &[$(CodecEntry::new::<$message>(Origin::new(file!(), line!(), module_path!())),)+ $($other)?]
    }};
}

mod catalog;
#[cfg(feature = "store")]
pub mod database;
#[cfg(feature = "entities")]
pub mod entity;
mod first_contact;
pub mod group;
#[cfg(any(feature = "entities", feature = "store"))]
#[cfg_attr(not(feature = "store"), allow(dead_code, unused_imports, reason = "no store exists"))]
pub mod journal;
mod oversized;
mod pause;
#[cfg(any(feature = "entities", feature = "store"))]
mod redelivery;
mod routing;
pub mod singleton;
pub mod state;
pub mod stream;
mod takeover;
pub mod watch;

use crate::node::hooks::ServicePlan;
use crate::node::{Node, NodeBuilder, StartError};

/// The services that every node starts.
const SERVICES: &[ServicePlan] = &[
    watch::SERVICE,
    watch::TERMINATED_SERVICE,
    stream::SERVICE,
    state::SERVICE,
    catalog::SERVICE,
    group::SERVICE,
    group::publish::SESSIONS,
    group::publish::COPIES,
    singleton::SERVICE,
    #[cfg(feature = "entities")]
    entity::SERVICE,
    #[cfg(feature = "entities")]
    entity::STORE_CHECKS,
    #[cfg(feature = "entities")]
    entity::REPORT_PAGES,
    #[cfg(feature = "entities")]
    entity::DUE_HINTS,
    #[cfg(feature = "entities")]
    entity::IDEMPOTENT_ASKS,
    #[cfg(feature = "entities")]
    entity::STATE_READS,
    #[cfg(feature = "entities")]
    entity::STATE_EDITS,
    #[cfg(feature = "entities")]
    entity::ERASURES,
    #[cfg(feature = "entities")]
    entity::SCHEDULES,
    #[cfg(feature = "entities")]
    entity::INDEX_PROBES,
    #[cfg(feature = "entities")]
    entity::RELAYED_HINTS,
    #[cfg(feature = "entities")]
    entity::CANCELLATION_HINTS,
    #[cfg(feature = "store")]
    journal::SERVICE,
    #[cfg(feature = "store")]
    journal::SYNC_SERVICE,
    #[cfg(feature = "store")]
    journal::NAMED_SERVICE,
    #[cfg(feature = "postgres")]
    database::KEY_SERVICE,
];

impl NodeBuilder {
    /// Binds the node's address and starts the node.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. Dropping the future early leaves either nothing running, or
    /// a node that stops immediately.
    ///
    /// # Errors
    ///
    /// Returns [`StartError`] if the node cannot be started. Nothing is left running.
    pub async fn start(self) -> Result<Node, StartError> {
        #[cfg(feature = "store")]
        if let Some(url) = &self.database {
            self.check_database_options()?;
            // Boxed, so that the futures of other nodes stay small.
            let store = Box::pin(database::open(url.clone(), self.is_client())).await?;
            return Box::pin(self.start_in(store)).await;
        }
        self.start_with(SERVICES).await
    }

    /// Starts the node as if `store` had been opened from its [`database`](Self::database).
    ///
    /// # Errors
    /// Returns the errors of [`start`](Self::start).
    #[cfg(feature = "store")]
    #[doc(hidden)]
    pub async fn start_in(self, store: crate::Store) -> Result<Node, StartError> {
        self.check_database_options()?;
        database::start(self, store, SERVICES).await
    }
}
