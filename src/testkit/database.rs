//! A simulated database for persistent entities, with outages and latency in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::TestClock;
use crate::deterministic::{random_u64, watch};
use crate::store::simulated::{CommitFault, Leg, Server, SimulatedLink};
use crate::store::{Store, WriteOp};

/// An in-memory database that the nodes of a test share, in place of PostgreSQL.
///
/// Each node gets its own [connection](Self::connect), which the test can cut. Entity states,
/// journals, leases and followers behave as with a real database: calls wait up to 30 s for an
/// outage to end, a write can be committed although its response is lost, and a node learns of
/// another node's records within 100 ms.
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
    pub(crate) server: Arc<Server>,
    latency: Duration,
    /// The server's clock. Without one, each node uses its own clock, as with a file.
    clock: Option<TestClock>,
}

/// A node's connection to a [`SimulatedDatabase`].
#[derive(Debug, Clone)]
pub struct DatabaseConnection {
    store: Store,
    link: Arc<Link>,
}

/// A callback that sees each write as it arrives at the database, and may make the write fail.
pub(super) type CommitHook = Box<dyn Fn(&[WriteOp]) -> Option<CommitFault> + Send + Sync>;

struct Link {
    is_up: watch::Sender<bool>,
    is_closed: AtomicBool,
    delay: Mutex<Delay>,
    /// Held by the oldest write in transit, so that no write is overtaken.
    writes: tokio::sync::Mutex<()>,
    clock: Option<TestClock>,
    hook: Option<CommitHook>,
}

/// The one-way delay of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Delay {
    pub(super) latency: Duration,
    /// The maximum random addition to the latency, in milliseconds.
    pub(super) jitter_ms: u64,
}

impl SimulatedDatabase {
    /// Creates an empty database without latency.
    #[must_use]
    pub fn new() -> Self {
        Self { server: Server::new(), latency: Duration::ZERO, clock: None }
    }

    /// Sets the one-way latency of subsequently opened connections.
    #[must_use]
    pub fn latency(self, latency: Duration) -> Self {
        Self { latency, ..self }
    }

    /// Opens a connection.
    #[must_use]
    pub fn connect(&self) -> DatabaseConnection {
        self.connect_with(None)
    }

    pub(super) fn connect_with(&self, hook: Option<CommitHook>) -> DatabaseConnection {
        let link = Arc::new(Link {
            is_up: watch::Sender::new(true),
            is_closed: AtomicBool::new(false),
            delay: Mutex::new(Delay { latency: self.latency, jitter_ms: 0 }),
            writes: tokio::sync::Mutex::default(),
            clock: self.clock.clone(),
            hook,
        });
        DatabaseConnection { store: self.server.connect(Arc::<Link>::clone(&link)), link }
    }

    /// Gives the database a clock, which stored messages then follow.
    #[cfg(feature = "simulation")]
    pub(super) fn with_clock(self, clock: TestClock) -> Self {
        Self { clock: Some(clock), ..self }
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
    }

    /// Ends the outage.
    pub fn restore(&self) {
        self.link.is_up.send_replace(true);
    }

    /// Cuts the connection for good, because its process has ended.
    #[cfg(feature = "simulation")]
    pub(super) fn close(&self) {
        self.link.is_closed.store(true, Ordering::Relaxed);
        self.cut();
    }

    #[cfg(feature = "simulation")]
    pub(super) fn set_delay(&self, delay: Delay) {
        *self.link.delay.lock() = delay;
    }
}

#[async_trait]
impl SimulatedLink for Link {
    async fn transmit(&self, leg: Leg) -> bool {
        let delay = self.delay.lock().draw();
        let arrival = Instant::now() + delay;
        let transmission = async {
            let _oldest = if leg == Leg::Write { Some(self.writes.lock().await) } else { None };
            if Instant::now() < arrival {
                sleep_until(arrival).await;
            }
            self.is_up.subscribe().wait_for(|is_up| *is_up).await.is_ok()
        };
        timeout(delay + OUTAGE_TIMEOUT, transmission).await.is_ok()
    }

    async fn delay(&self) {
        let delay = self.delay.lock().draw();
        if !delay.is_zero() {
            sleep(delay).await;
        }
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    fn is_up(&self) -> bool {
        *self.is_up.borrow()
    }

    fn before_commit(&self, ops: &[WriteOp]) -> Option<CommitFault> {
        self.hook.as_ref()?(ops)
    }

    fn server_time(&self) -> Option<u64> {
        self.clock.as_ref().map(|clock| crate::time::unix_ms(clock.time()))
    }
}

debug_by!(Link, |link| is_up: link.is_up(), delay: *link.delay.lock());

impl Delay {
    fn draw(self) -> Duration {
        self.latency + Duration::from_millis(random_u64() % (self.jitter_ms + 1))
    }
}

/// How long a call waits for an outage to end. Matches the timeout of the PostgreSQL store.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
