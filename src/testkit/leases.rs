//! In-memory leases, shared by the nodes of a test.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::deterministic::HashMap;
use crate::lease::{Attempt, Lease, LeaseError, Taken};

/// An in-memory lease store for tests. Give a clone to each node.
///
/// Expiry uses tokio's clock, which a test can pause.
///
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tellwire::lease::{Lease, Taken};
/// use tellwire::testkit::Leases;
///
/// let leases = Leases::new();
/// let ttl = Duration::from_secs(15);
/// assert!(matches!(leases.take("backups", "ada", ttl).await?, Taken::Yours { .. }));
/// assert!(matches!(leases.take("backups", "bob", ttl).await?, Taken::Others { .. }));
/// leases.set_away(true);                  // simulates an outage
/// assert!(leases.take("backups", "ada", ttl).await.is_err());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Leases {
    table: Arc<Mutex<Table>>,
    is_unavailable: Arc<AtomicBool>,
}

#[derive(Debug, Default)]
struct Table {
    last_token: u64,
    by_name: HashMap<String, Grant>,
}

/// The latest grant of a lease.
#[derive(Debug, Clone)]
struct Grant {
    /// The holder's name, or an empty string after the lease was released.
    holder: String,
    token: u64,
    expires_at: Instant,
}

impl Leases {
    /// Creates a store in which no lease is held.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a new connection to the same leases, which can be [cut](Self::set_away)
    /// independently.
    #[must_use]
    pub fn another_way(&self) -> Self {
        Self { table: Arc::clone(&self.table), is_unavailable: Arc::default() }
    }

    /// Starts or ends a simulated outage. While `is_away` is true, every `Lease` call on this
    /// connection and its clones fails.
    pub fn set_away(&self, is_away: bool) {
        self.is_unavailable.store(is_away, Ordering::Relaxed);
    }

    fn table(&self) -> Result<MutexGuard<'_, Table>, LeaseError> {
        if self.is_unavailable.load(Ordering::Relaxed) {
            Err(LeaseError::new("the test lease store is unavailable (simulated outage)"))
        } else {
            Ok(self.table.lock())
        }
    }

    /// Returns the names of all leases that are held or have ever been held.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.table.lock().by_name.keys().cloned().collect()
    }

    /// Returns the current holder of a lease, or `None` if the lease is free or has expired.
    #[must_use]
    pub fn holder(&self, name: &str) -> Option<String> {
        let table = self.table.lock();
        let grant = table.by_name.get(name)?;
        (grant.expires_at > Instant::now()).then(|| grant.holder.clone())
    }
}

#[async_trait]
impl Lease for Leases {
    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError> {
        let mut table = self.table()?;
        let now = Instant::now();
        let next = table.last_token + 1;
        let existing = table.by_name.get(name).cloned();
        let token = match existing {
            Some(grant) if grant.holder == holder => grant.token,
            Some(grant) if grant.expires_at > now => {
                return Ok(Taken::Others { holder: grant.holder });
            }
            _ => next,
        };
        table.last_token = table.last_token.max(token);
        let grant = Grant { holder: holder.to_owned(), token, expires_at: now + time };
        table.by_name.insert(name.to_owned(), grant);
        Ok(Taken::Yours { number: token })
    }

    async fn take_unless_expired(
        &self,
        name: &str,
        holder: &str,
        time: Duration,
    ) -> Result<Attempt, LeaseError> {
        let has_expired = |grant: &Grant| {
            !grant.holder.is_empty() && grant.holder != holder && grant.expires_at <= Instant::now()
        };
        let expired = self.table()?.by_name.get(name).cloned().filter(has_expired);
        match expired {
            Some(grant) => Ok(Attempt::Expired { holder: grant.holder }),
            None => self.take(name, holder, time).await.map(Attempt::Decided),
        }
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        let mut table = self.table()?;
        if let Some(grant) = table.by_name.get_mut(name).filter(|grant| grant.holder == holder) {
            grant.holder.clear();
            grant.expires_at = Instant::now();
        }
        Ok(())
    }
}
