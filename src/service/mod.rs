//! What stands on a node, and uses what the node offers to everybody.
//!
//! Floor 5. `node/` knows none of the services: a node begins here, with those that all nodes have.
//! Their messages are tells like any others, under names that begin with `tellwire.v`.

/// Lists the message types of a service, for [`ServicePlan::codecs`].
macro_rules! codecs {
    ($($message:ty),+) => {{
        use crate::codec::{CodecEntry, Origin};
        &[$(CodecEntry::new::<$message>(Origin::new(file!(), line!(), module_path!()))),+]
    }};
}

#[cfg(feature = "entities")]
pub mod entity;
pub mod group;
#[cfg(feature = "store")]
pub mod journal;
mod pause;
mod routing;
pub mod singleton;
pub mod state;
pub mod watch;

use crate::node::door::ServicePlan;
use crate::node::{Node, NodeBuilder, StartError};

/// The services of every node.
const SERVICES: &[ServicePlan] = &[
    watch::SERVICE,
    watch::ENDS,
    state::SERVICE,
    group::SERVICE,
    singleton::SERVICE,
    #[cfg(feature = "entities")]
    entity::SERVICE,
    #[cfg(feature = "entities")]
    entity::STORE_CHECKS,
    #[cfg(feature = "store")]
    journal::SERVICE,
    #[cfg(feature = "store")]
    journal::SYNC_SERVICE,
];

impl NodeBuilder {
    /// Binds and starts the node. Not cancel safe: a start that is dropped half way may leave
    /// nothing or a node that ends at once.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub async fn start(self) -> Result<Node, StartError> {
        self.start_with(SERVICES).await
    }
}
