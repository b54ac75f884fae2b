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
        let Inner { tables, writes, committed, journals, .. } = &*self.0;
        let mut inner = Inner::new(
            Arc::clone(tables),
            writes.clone(),
            None,
            committed.clone(),
            Arc::clone(journals),
        );
        inner.simulation = Some(Simulation { link, _server: self.clone() });
        Self(Arc::new(inner))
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
