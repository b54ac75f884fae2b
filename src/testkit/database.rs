//! A simulated database for persistent entities, with outages and latency in virtual time.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Leases;
use crate::lease::Lease;
use crate::store::{SimulatedLink, Store};

/// An in-memory database that the nodes of a test share, in place of PostgreSQL.
///
/// Each node gets its own [connection](Self::connect), which the test can cut. Entity states and
/// leases behave as with a real database: calls wait up to 30 s for an outage to end, and a write
/// can be committed although its response is lost. To test shared journals, use a real server
/// instead.
///
/// ```
/// use tellwire::testkit::SimulatedDatabase;
///
/// let database = SimulatedDatabase::new();
/// let connection = database.connect();
/// let store = connection.store();         // for `persist_in(&store)` on one node
/// connection.cut();
/// connection.restore();
/// # drop(store);
/// ```
#[derive(Debug, Clone)]
pub struct SimulatedDatabase {
    store: Store,
    leases: Leases,
    latency: Duration,
}

/// A node's connection to a [`SimulatedDatabase`].
#[derive(Debug, Clone)]
pub struct DatabaseConnection {
    store: Store,
    link: Arc<Link>,
}

#[derive(Debug)]
struct Link {
    is_up: watch::Sender<bool>,
    latency: Duration,
    leases: Leases,
}

impl SimulatedDatabase {
    /// Creates an empty database without latency.
    #[must_use]
    pub fn new() -> Self {
        Self { store: Store::in_memory(), leases: Leases::new(), latency: Duration::ZERO }
    }

    /// Sets the one-way latency of subsequently opened connections.
    #[must_use]
    pub fn latency(self, latency: Duration) -> Self {
        Self { latency, ..self }
    }

    /// Opens a connection.
    #[must_use]
    pub fn connect(&self) -> DatabaseConnection {
        let is_up = watch::Sender::new(true);
        let link =
            Arc::new(Link { is_up, latency: self.latency, leases: self.leases.another_way() });
        DatabaseConnection {
            store: self.store.with_simulated_link(Arc::<Link>::clone(&link)),
            link,
        }
    }
}

impl Default for SimulatedDatabase {
    fn default() -> Self {
        Self::new()
    }
}

impl DatabaseConnection {
    /// Returns the store that uses this connection.
    #[must_use]
    pub fn store(&self) -> Store {
        self.store.clone()
    }

    /// Starts an outage of this connection.
    pub fn cut(&self) {
        self.link.is_up.send_replace(false);
        self.link.leases.set_away(true);
    }

    /// Ends the outage.
    pub fn restore(&self) {
        self.link.is_up.send_replace(true);
        self.link.leases.set_away(false);
    }
}

#[async_trait]
impl SimulatedLink for Link {
    async fn transmit(&self) -> bool {
        if !self.latency.is_zero() {
            sleep(self.latency).await;
        }
        timeout(OUTAGE_TIMEOUT, self.is_up.subscribe().wait_for(|is_up| *is_up)).await.is_ok()
    }

    fn leases(&self) -> Arc<dyn Lease> {
        Arc::new(self.leases.clone())
    }
}

/// How long a call waits for an outage to end. Matches the timeout of the PostgreSQL store.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
