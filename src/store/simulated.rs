//! The seam through which the test kit puts a simulated network in front of a store in memory.

use std::sync::Arc;

use async_trait::async_trait;

use super::{Inner, Store, StoreError};
use crate::lease::Lease;

/// The way from one node to a simulated database.
#[async_trait]
pub(crate) trait SimulatedLink: Send + Sync {
    /// Carries a request or an answer. Returns false if it is lost.
    async fn cross(&self) -> bool;
    fn leases(&self) -> Arc<dyn Lease>;
}

/// A simulated link, and the store at its far end.
pub(super) struct Simulation {
    pub(super) link: Arc<dyn SimulatedLink>,
    _server: Store,
}

impl Store {
    /// Returns a store with the same contents, which is reached through `link`.
    pub(crate) fn behind(&self, link: Arc<dyn SimulatedLink>) -> Self {
        Self(Arc::new(Inner {
            tables: Arc::clone(&self.0.tables),
            writes: self.0.writes.clone(),
            writer: None,
            committed: self.0.committed.clone(),
            journals: Arc::clone(&self.0.journals),
            readers: Arc::new(tokio::sync::Semaphore::new(super::MAX_THREADS)),
            simulation: Some(Simulation { link, _server: self.clone() }),
        }))
    }

    /// Crosses the simulated link, if there is one.
    pub(crate) async fn cross_simulated_link(&self) -> Result<(), StoreError> {
        match &self.0.simulation {
            Some(simulation) if !simulation.link.cross().await => Err(StoreError::Away {
                store: "in a simulated database".to_owned(),
                why: "the connection is cut".to_owned(),
            }),
            _ => Ok(()),
        }
    }
}
