//! The directory of a simulated database.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use async_trait::async_trait;
use tokio::time::Instant;

use super::connection::Connection;
use crate::store::StoreError;
use crate::store::directory::{Directory, Entry, Filter, MAX_RUNNING, RUNNING_FOR, STALE_AFTER};
#[cfg(feature = "postgres")]
use crate::store::directory::{KEPT_AGE, Listing, MAX_LISTED};

/// The entries by key, each with the time of its renewal.
pub(super) type DirectoryTable = BTreeMap<Vec<u8>, (Entry, Instant)>;

#[async_trait]
impl Directory for Connection {
    async fn renew(&self, entry: Entry) -> Result<(), StoreError> {
        self.call_once(|server| {
            server.directory.lock().insert(entry.key.clone(), (entry, Instant::now()));
        })
        .await
    }

    async fn remove(&self, key: Vec<u8>) -> Result<(), StoreError> {
        self.call_once(|server| drop(server.directory.lock().remove(&key))).await
    }

    async fn select(&self, system: &str, filter: Filter) -> Result<Vec<Entry>, StoreError> {
        self.call_once(|server| select(&server.directory.lock(), system, &filter)).await
    }

    #[cfg(feature = "postgres")]
    async fn list(
        &self,
        reader: &Entry,
        version: Vec<u8>,
        clients: Vec<Vec<u8>>,
    ) -> Result<Option<Listing>, StoreError> {
        let listing = self.call_once(|server| list(&mut server.directory.lock(), reader, &clients));
        Ok(Some(listing.await?).filter(|listing| listing.version != version))
    }

    async fn systems(&self) -> Result<Vec<String>, StoreError> {
        self.call_once(|server| {
            let table = server.directory.lock();
            let running = table.values().filter(|row| is_running(row));
            Vec::from_iter(BTreeSet::from_iter(running.map(|(entry, _)| entry.system.clone())))
        })
        .await
    }

    async fn remove_stale(&self, system: &str, except: Vec<String>) -> Result<(), StoreError> {
        self.call_once(|server| {
            server.directory.lock().retain(|_, (entry, renewed)| {
                entry.system != system
                    || renewed.elapsed() <= STALE_AFTER
                    || except.contains(&entry.address)
            });
        })
        .await
    }

    fn server_address(&self) -> Option<SocketAddr> {
        None
    }
}

fn select(table: &DirectoryTable, system: &str, filter: &Filter) -> Vec<Entry> {
    let own = || table.values().filter(|(entry, _)| entry.system == system);
    let latest_at = |address: &String| {
        own().filter(|(entry, _)| entry.address == *address).max_by_key(|(_, renewed)| *renewed)
    };
    let (rows, limit): (Vec<_>, _) = match filter {
        Filter::Running => (own().filter(|row| is_running(row)).collect(), MAX_RUNNING),
        Filter::Keys(keys) => (own().filter(|row| keys.contains(&row.0.key)).collect(), usize::MAX),
        Filter::Addresses(addresses) => {
            (addresses.iter().filter_map(latest_at).collect(), usize::MAX)
        }
    };
    let mut entries: Vec<_> = rows.into_iter().map(read).collect();
    entries.sort_by_key(|entry| (entry.cluster.is_none(), entry.address.clone()));
    entries.truncate(limit);
    entries
}

#[cfg(feature = "postgres")]
fn list(table: &mut DirectoryTable, reader: &Entry, clients: &[Vec<u8>]) -> Listing {
    let mut entries = Vec::new();
    for row in table.values_mut().filter(|(entry, _)| entry.system == reader.system) {
        let entry = read(row);
        if entry.is_client && clients.contains(&entry.key) && row.1.elapsed() > KEPT_AGE {
            row.1 = Instant::now() - KEPT_AGE;
        }
        if entry.key == reader.key || !(entry.is_client && reader.is_client) {
            entries.push(entry);
        }
    }
    entries.truncate(MAX_LISTED);
    let bytes = entries.iter().flat_map(|it| it.key.iter().copied().chain([it.is_recent.into()]));
    let hash = crate::hash::fnv1a(bytes);
    Listing { version: hash.to_be_bytes().to_vec(), entries }
}

fn read((entry, renewed): &(Entry, Instant)) -> Entry {
    Entry { is_recent: renewed.elapsed() <= RUNNING_FOR, ..entry.clone() }
}

fn is_running((entry, renewed): &(Entry, Instant)) -> bool {
    !entry.is_client && renewed.elapsed() <= RUNNING_FOR
}
