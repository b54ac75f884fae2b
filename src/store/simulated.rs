//! Simulated database connections: lets the test kit put a simulated network in front of an
//! in-memory store.

use std::sync::Arc;

use async_trait::async_trait;

use super::{Inner, Store, StoreError};
use crate::lease::Lease;

/// A node's connection to a simulated database.
#[async_trait]
pub(crate) trait SimulatedLink: Send + Sync {
    /// Transmits a request or response. Returns false if the message is lost.
    async fn transmit(&self) -> bool;
    fn leases(&self) -> Arc<dyn Lease>;
}

/// A simulated link, and the store at the remote end.
pub(super) struct Simulation {
    pub(super) link: Arc<dyn SimulatedLink>,
    _server: Store,
}

impl Store {
    /// Returns a handle to the same contents that is accessed through `link`.
    pub(crate) fn with_simulated_link(&self, link: Arc<dyn SimulatedLink>) -> Self {
        let Inner { backend, writes, committed, journals, .. } = &*self.0;
        let mut inner = Inner::new(
            Arc::clone(backend),
            writes.clone(),
            None,
            committed.clone(),
            Arc::clone(journals),
        );
        inner.simulation = Some(Simulation { link, _server: self.clone() });
        Self(Arc::new(inner))
    }

    /// Crosses the simulated link, if any. Returns `StoreError::Away` if the message is lost.
    pub(crate) async fn cross_simulated_link(&self) -> Result<(), StoreError> {
        match &self.0.simulation {
            Some(simulation) if !simulation.link.transmit().await => Err(StoreError::Away {
                store: "in a simulated database".to_owned(),
                why: "the connection was lost".to_owned(),
            }),
            _ => Ok(()),
        }
    }
}
