//! Connection pool: opens connections, and shares the open connections when the server refuses
//! more.
//!
//! The writer, the leases and the two readers each own a connection. A task that cannot open a
//! connection borrows another task's connection for one call, so a store stays fully usable on a
//! single connection. Sharing is safe because every call is one statement, and the server runs the
//! statements in order.

use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::timeout;

use super::link::{Failure, Link};
use super::settings::Target;

/// The connections that can be borrowed.
#[derive(Default)]
pub(crate) struct Pool {
    owned: Mutex<Vec<Weak<Ownership>>>,
    /// The time until which tasks borrow without trying to connect first.
    sharing_until: Mutex<Option<Instant>>,
}

/// An owned or borrowed connection.
#[derive(Clone)]
pub(crate) struct Connection {
    link: Arc<Link>,
    /// The ownership token, or `None` if the connection is borrowed.
    ownership: Option<Arc<Ownership>>,
}

/// A token held only by the owner of a connection, so that the connection is not lent again after
/// its owner has dropped the token.
struct Ownership(Arc<Link>);

impl Pool {
    /// Opens a connection, or borrows an open connection if connecting fails.
    pub(crate) async fn connect(&self, target: &Target) -> Result<Connection, Failure> {
        let is_sharing = self.sharing_until.lock().is_some_and(|until| Instant::now() < until);
        if is_sharing {
            if let Some(borrowed) = self.borrow(target).await {
                return Ok(borrowed);
            }
        }
        let failure = match target.connect().await {
            Ok(link) => return Ok(self.adopt(link)),
            Err(failure) => failure,
        };
        let Some(borrowed) = self.borrow(target).await else { return Err(failure) };
        if !is_sharing {
            *self.sharing_until.lock() = Some(Instant::now() + RECONNECT_INTERVAL);
            let error = failure.reason();
            tracing::warn!(store = target.name, error, "connect failed; sharing open connections");
        }
        Ok(borrowed)
    }

    /// Makes an open connection available to borrowers for as long as the caller holds the result.
    pub(crate) fn adopt(&self, link: Link) -> Connection {
        let link = Arc::new(link);
        let ownership = Arc::new(Ownership(Arc::clone(&link)));
        let mut owned = self.owned.lock();
        owned.retain(|other| other.strong_count() > 0);
        owned.push(Arc::downgrade(&ownership));
        Connection { link, ownership: Some(ownership) }
    }

    /// Returns the open connections.
    pub(crate) fn links(&self) -> Vec<Arc<Link>> {
        let owned: Vec<_> = self.owned.lock().iter().filter_map(Weak::upgrade).collect();
        let links = owned.into_iter().map(|owner| Arc::clone(&owner.0));
        links.filter(|link| !link.is_closed()).collect()
    }

    async fn borrow(&self, target: &Target) -> Option<Connection> {
        let link = fastrand::choice(self.links())?;
        // A connection to a vanished server still appears open. Ping first, because waiting for a
        // call to time out would delay the switch to the new primary.
        timeout(PING_TIMEOUT, link.rows(target, "SELECT 1", &[])).await.ok()?.ok()?;
        Some(Connection { link, ownership: None })
    }
}

impl Connection {
    /// Returns whether the caller may keep the connection for later calls.
    pub(crate) fn is_owned(&self) -> bool {
        self.ownership.is_some()
    }
}

impl Deref for Connection {
    type Target = Link;

    fn deref(&self) -> &Link {
        &self.link
    }
}

/// How long connections are shared before the next attempt to open more.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(1);
