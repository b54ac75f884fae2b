//! Connection admission: [`ConnectionSlots`] limits the accepted connections whose peers are not
//! yet identified.
//!
//! Each connection takes a slot. When all slots are taken, the connection that has been silent
//! longest is evicted, because silent connections cost their sender nothing and would lock out all
//! other peers. If one host holds most of the silent connections, the victim is chosen among the
//! connections of that host. Otherwise, a host that dials fast enough would evict other connections
//! before they could send anything.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use litemap::LiteMap;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::deterministic::HashKeys;
use crate::logging::Throttle;

/// A bounded pool of connection slots.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    /// The purpose of the connections, for the log.
    purpose: &'static str,
    capacity: usize,
    /// The name of the limit that determines `capacity`, for the log.
    limit: &'static str,
    occupancy: Mutex<Occupancy>,
    hasher: HashKeys,
    log: Throttle,
}

#[derive(Debug, Default)]
struct Occupancy {
    /// The silent connections, in the order in which they became silent.
    silent: LiteMap<u64, SilentConnection>,
    busy: usize,
    /// The most recently assigned sequence number.
    last_sequence: u64,
}

/// A silent connection, which may be evicted.
#[derive(Debug)]
struct SilentConnection {
    /// The hash of the remote host.
    host: u64,
    evicted: CancellationToken,
}

/// The slot of one connection. Dropping the value frees the slot.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    /// The connection's key in `Occupancy::silent`, or [`BUSY`] if the connection is not silent.
    sequence: AtomicU64,
    #[cfg(feature = "page")]
    host: u64,
    evicted: CancellationToken,
}

impl ConnectionSlots {
    /// Creates a pool of `capacity` slots. A full pool logs at most one warning per minute, and no
    /// warnings if `log_lines` is zero.
    pub(crate) fn new(
        purpose: &'static str,
        capacity: usize,
        limit: &'static str,
        log_lines: u32,
    ) -> Arc<Self> {
        let log = Throttle::each_minute(log_lines);
        Arc::new(Self {
            purpose,
            capacity,
            limit,
            occupancy: Mutex::default(),
            hasher: HashKeys::default(),
            log,
        })
    }

    /// Takes a slot for a new, still silent connection from `host`. Returns `None` if all slots
    /// belong to busy connections.
    pub(crate) fn acquire(self: &Arc<Self>, host: &str) -> Option<ConnectionSlot> {
        self.acquire_with_token(self.hasher.hash_one(host), CancellationToken::new())
    }

    /// Takes a slot for a connection that also has a slot in another pool. An eviction from either
    /// pool signals the loss of both slots.
    #[cfg(feature = "page")]
    pub(crate) fn acquire_linked(
        self: &Arc<Self>,
        other: &ConnectionSlot,
    ) -> Option<ConnectionSlot> {
        self.acquire_with_token(other.host, other.evicted.clone())
    }

    fn acquire_with_token(
        self: &Arc<Self>,
        host: u64,
        evicted: CancellationToken,
    ) -> Option<ConnectionSlot> {
        let (sequence, victim) = {
            let mut occupancy = self.occupancy.lock();
            let is_full = occupancy.silent.len() + occupancy.busy >= self.capacity;
            let oldest = if is_full { occupancy.evict() } else { None };
            let has_capacity = !is_full || oldest.is_some();
            (has_capacity.then(|| occupancy.insert_silent(host, &evicted)), oldest)
        };
        if let Some(silent) = victim {
            self.warn("evicting the connection that has been silent longest");
            silent.evicted.cancel();
        } else if sequence.is_none() {
            self.warn("refusing a new connection because all connections are busy");
        }
        Some(ConnectionSlot {
            slots: Arc::clone(self),
            sequence: AtomicU64::new(sequence?),
            #[cfg(feature = "page")]
            host,
            evicted,
        })
    }

    fn warn(&self, outcome: &str) {
        if let Some(held_back) = self.log.admit() {
            let Self { purpose, capacity, limit, .. } = self;
            tracing::warn!(
                purpose,
                capacity,
                limit,
                outcome,
                held_back,
                "connection limit reached"
            );
        }
    }
}

impl Occupancy {
    fn insert_silent(&mut self, host: u64, evicted: &CancellationToken) -> u64 {
        self.last_sequence += 1;
        self.silent.insert(self.last_sequence, SilentConnection { host, evicted: evicted.clone() });
        self.last_sequence
    }

    /// Evicts the connection that has been silent longest. If one host has more than half of the
    /// silent connections, only the connections of that host are considered.
    fn evict(&mut self) -> Option<SilentConnection> {
        let silent = self.silent.as_slice();
        // Boyer-Moore majority vote: a host with more than half of the entries remains as the
        // candidate.
        let mut host = 0;
        let mut lead = 0_usize;
        for (_, connection) in silent {
            host = if lead == 0 { connection.host } else { host };
            lead = if connection.host == host { lead + 1 } else { lead - 1 };
        }
        let has_majority =
            2 * silent.iter().filter(|(_, connection)| connection.host == host).count()
                > silent.len();
        let oldest =
            silent.iter().find(|(_, connection)| !has_majority || connection.host == host)?.0;
        self.silent.remove(&oldest)
    }
}

impl ConnectionSlot {
    /// Waits until the connection is evicted.
    pub(crate) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }

    /// Marks the connection as busy, which protects the connection from eviction.
    pub(crate) fn mark_busy(&self) {
        let mut occupancy = self.slots.occupancy.lock();
        // An evicted connection counts as neither silent nor busy.
        if occupancy.silent.remove(&self.sequence.load(Ordering::Relaxed)).is_some() {
            occupancy.busy += 1;
            self.sequence.store(BUSY, Ordering::Relaxed);
        }
    }

    /// Makes a busy connection evictable again, as the newest silent connection.
    #[cfg(feature = "page")]
    pub(crate) fn mark_silent(&self) {
        let mut occupancy = self.slots.occupancy.lock();
        if self.sequence.load(Ordering::Relaxed) == BUSY {
            occupancy.busy -= 1;
            self.sequence
                .store(occupancy.insert_silent(self.host, &self.evicted), Ordering::Relaxed);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut occupancy = self.slots.occupancy.lock();
        match *self.sequence.get_mut() {
            BUSY => occupancy.busy -= 1,
            sequence => drop(occupancy.silent.remove(&sequence)),
        }
    }
}

/// The sequence number that marks a busy connection.
const BUSY: u64 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_silent_connection_is_evicted_but_never_busy_connection() {
        let slots = ConnectionSlots::new("a test", 3, "a test", 0);
        let acquire = || slots.acquire("host");
        let [first, second, third] = [(); 3].map(|()| acquire().unwrap());
        first.mark_busy();
        let fourth = acquire().unwrap();
        let evicted = [&first, &second, &third, &fourth].map(|slot| slot.evicted.is_cancelled());
        assert_eq!(evicted, [false, true, false, false]);
        // An evicted connection has no slot to keep or to free.
        second.mark_busy();
        drop(second);
        third.mark_busy();
        fourth.mark_busy();
        assert!(acquire().is_none());
        drop(third);
        assert!(acquire().is_some());
    }

    #[test]
    fn majority_host_is_evicted_before_older_connections() {
        let slots = ConnectionSlots::new("a test", 7, "a test", 0);
        let slow = ["ada", "bob"].map(|host| slots.acquire(host).unwrap());
        let crowd: Vec<_> = (0..100).map(|_| slots.acquire("scanner").unwrap()).collect();
        let _next = slots.acquire("cy").unwrap();
        assert!(slow.iter().all(|slot| !slot.evicted.is_cancelled()));
        assert_eq!(crowd.iter().position(|slot| !slot.evicted.is_cancelled()), Some(96));
    }

    #[cfg(feature = "page")]
    #[test]
    fn newly_silent_connection_is_evicted_last() {
        let slots = ConnectionSlots::new("a test", 2, "a test", 0);
        let [first, second] = [(); 2].map(|()| slots.acquire("host").unwrap());
        first.mark_busy();
        first.mark_silent();
        drop(slots.acquire("host").unwrap());
        assert!(second.evicted.is_cancelled() && !first.evicted.is_cancelled());
    }

    #[cfg(feature = "page")]
    #[test]
    fn eviction_from_one_pool_cancels_linked_slot() {
        let [slots, others] =
            [2, 1].map(|capacity| ConnectionSlots::new("a test", capacity, "a test", 0));
        let [first, second] = [(); 2].map(|()| slots.acquire("host").unwrap());
        first.mark_busy();
        let linked = others.acquire_linked(&first).unwrap();
        let _next = others.acquire_linked(&second).unwrap();
        assert!(first.evicted.is_cancelled() && !second.evicted.is_cancelled());
        drop((first, linked));
        let _third = slots.acquire("host").unwrap();
        assert!(!second.evicted.is_cancelled(), "the slot of the first connection is free");
    }
}
