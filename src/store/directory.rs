//! The directory of a shared store: the processes that find each other through the database.

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;

use super::StoreError;

/// The table of processes. Requests are not retried, and do not wait for an outage to end.
#[async_trait]
pub(crate) trait Directory: Send + Sync + 'static {
    /// Inserts or replaces the entry with the same key, and records the time by the server's clock.
    async fn renew(&self, entry: Entry) -> Result<(), StoreError>;
    async fn remove(&self, key: Vec<u8>) -> Result<(), StoreError>;
    /// Returns entries of a system: members first, and otherwise in the order of their addresses.
    async fn select(&self, system: &str, filter: Filter) -> Result<Vec<Entry>, StoreError>;
    /// Returns up to [`MAX_LISTED`] entries of the reader's system in the order of their keys, or
    /// `None` if the listing still has the given `version`. A client sees no other clients.
    ///
    /// Also keeps the entries of the clients with the keys `clients` from becoming stale, by
    /// reducing their age to [`KEPT_AGE`].
    #[cfg(feature = "postgres")]
    async fn list(
        &self,
        reader: &Entry,
        version: Vec<u8>,
        clients: Vec<Vec<u8>>,
    ) -> Result<Option<Listing>, StoreError>;
    /// Returns the systems that have [running](Filter::Running) nodes, in order.
    async fn systems(&self) -> Result<Vec<String>, StoreError>;
    /// Deletes the entries of a system that were not renewed for [`STALE_AFTER`], except those with
    /// the given addresses.
    async fn remove_stale(&self, system: &str, except: Vec<String>) -> Result<(), StoreError>;
    /// Returns the address at which this process reaches the server, if it uses TCP. Cached.
    fn server_address(&self) -> Option<SocketAddr>;
}

/// A process in the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The public key, which identifies the process across its incarnations.
    pub(crate) key: Vec<u8>,
    pub(crate) system: String,
    pub(crate) address: String,
    /// The cluster of which the process is a member.
    pub(crate) cluster: Option<String>,
    pub(crate) is_client: bool,
    /// Whether the entry was renewed within [`RUNNING_FOR`]. [`Directory::renew`] ignores this.
    pub(crate) is_recent: bool,
}

/// The result of [`Directory::list`].
#[cfg(feature = "postgres")]
#[derive(Debug)]
pub(crate) struct Listing {
    /// A hash of the keys and of which entries are recent. Never empty.
    pub(crate) version: Vec<u8>,
    pub(crate) entries: Vec<Entry>,
}

#[derive(Debug, Clone)]
pub(crate) enum Filter {
    /// Up to [`MAX_RUNNING`] nodes that have renewed within [`RUNNING_FOR`], without clients.
    Running,
    /// The processes with these keys.
    Keys(Vec<Vec<u8>>),
    /// For each of these addresses, the node that has renewed last.
    Addresses(Vec<String>),
}

/// How long after a renewal a node counts as running: three intervals.
pub(crate) const RUNNING_FOR: Duration = Duration::from_secs(15);
/// Longer than [`RUNNING_FOR`], because only a process itself may make its entry recent.
#[cfg(feature = "postgres")]
pub(crate) const KEPT_AGE: Duration = Duration::from_secs(20);
/// The limit on seeds.
pub(crate) const MAX_RUNNING: usize = 64;
/// The limit on a listing, which is several times the limit on peers.
#[cfg(feature = "postgres")]
pub(crate) const MAX_LISTED: usize = 262_144;
pub(crate) const STALE_AFTER: Duration = Duration::from_secs(10 * 60);
