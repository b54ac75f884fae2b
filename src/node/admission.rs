//! Connection admission: [`Seats`] limits the accepted connections whose peers are not yet
//! identified.
//!
//! Each connection takes a slot (a *seat*). When all slots are taken, the connection that has been
//! silent longest is evicted, because silent connections cost their sender nothing and would lock
//! out all other peers. If one host holds most of the silent connections, the victim is chosen
//! among the connections of that host. Otherwise, a host that dials fast enough would evict other
//! connections before they could send anything.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use litemap::LiteMap;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::logging::Throttle;

/// A bounded pool of connection slots.
#[derive(Debug)]
pub(crate) struct Seats {
    /// The purpose of the connections, for the log.
    of: &'static str,
    most: usize,
    /// The name of the limit that determines `most`, for the log.
    limit: &'static str,
    taken: Mutex<Taken>,
    hasher: RandomState,
    log: Throttle,
}

#[derive(Debug, Default)]
struct Taken {
    /// The silent connections, in the order in which they became silent.
    silent: LiteMap<u64, Silent>,
    busy: usize,
    /// The most recently assigned sequence number.
    last: u64,
}

/// A silent connection, which may be evicted.
#[derive(Debug)]
struct Silent {
    /// The hash of the remote host.
    host: u64,
    lost: CancellationToken,
}

/// The slot of one connection. Dropping the value frees the slot.
#[derive(Debug)]
pub(crate) struct Seat {
    seats: Arc<Seats>,
    /// The connection's key in `Taken::silent`, or [`BUSY`] if the connection is not silent.
    number: AtomicU64,
    #[cfg(feature = "page")]
    host: u64,
    lost: CancellationToken,
}

impl Seats {
    /// Creates a pool of `most` slots. A full pool logs at most one warning per minute, and no
    /// warnings if `log_lines` is zero.
    pub(crate) fn new(
        of: &'static str,
        most: usize,
        limit: &'static str,
        log_lines: u32,
    ) -> Arc<Self> {
        let log = Throttle::each_minute(log_lines);
        Arc::new(Self { of, most, limit, taken: Mutex::default(), hasher: RandomState::new(), log })
    }

    /// Takes a slot for a new, still silent connection from `host`. Returns `None` if all slots
    /// belong to busy connections.
    pub(crate) fn take(self: &Arc<Self>, host: &str) -> Option<Seat> {
        self.take_until(self.hasher.hash_one(host), CancellationToken::new())
    }

    /// Takes a slot for a connection that also has a slot in another pool. An eviction from either
    /// pool signals the loss of both slots.
    #[cfg(feature = "page")]
    pub(crate) fn take_beside(self: &Arc<Self>, other: &Seat) -> Option<Seat> {
        self.take_until(other.host, other.lost.clone())
    }

    fn take_until(self: &Arc<Self>, host: u64, lost: CancellationToken) -> Option<Seat> {
        let (number, gives_way) = {
            let mut taken = self.taken.lock();
            let is_full = taken.silent.len() + taken.busy >= self.most;
            let oldest = if is_full { taken.give_way() } else { None };
            let has_room = !is_full || oldest.is_some();
            (has_room.then(|| taken.seat(host, &lost)), oldest)
        };
        if let Some(silent) = gives_way {
            self.warn("the one that was silent for longest gives way");
            silent.lost.cancel();
        } else if number.is_none() {
            self.warn("none of them is silent, so the next one is refused");
        }
        Some(Seat {
            seats: Arc::clone(self),
            number: AtomicU64::new(number?),
            #[cfg(feature = "page")]
            host,
            lost,
        })
    }

    fn warn(&self, outcome: &str) {
        if let Some(held_back) = self.log.admit() {
            let Self { of, most, limit, .. } = self;
            tracing::warn!(of, most, limit, held_back, "as many connections as may be: {outcome}");
        }
    }
}

impl Taken {
    fn seat(&mut self, host: u64, lost: &CancellationToken) -> u64 {
        self.last += 1;
        self.silent.insert(self.last, Silent { host, lost: lost.clone() });
        self.last
    }

    /// Evicts the connection that has been silent longest. If one host has more than half of the
    /// silent connections, only the connections of that host are considered.
    fn give_way(&mut self) -> Option<Silent> {
        let silent = self.silent.as_slice();
        // Boyer-Moore majority vote: a host with more than half of the entries remains as the
        // candidate.
        let (mut host, mut lead) = (0, 0_usize);
        for (_, it) in silent {
            host = if lead == 0 { it.host } else { host };
            lead = if it.host == host { lead + 1 } else { lead - 1 };
        }
        let has_most = 2 * silent.iter().filter(|(_, it)| it.host == host).count() > silent.len();
        let oldest = silent.iter().find(|(_, it)| !has_most || it.host == host)?.0;
        self.silent.remove(&oldest)
    }
}

impl Seat {
    /// Waits until the connection is evicted.
    pub(crate) async fn lost(&self) {
        self.lost.cancelled().await;
    }

    /// Marks the connection as busy, which protects the connection from eviction.
    pub(crate) fn keep(&self) {
        let mut taken = self.seats.taken.lock();
        // An evicted connection counts as neither silent nor busy.
        if taken.silent.remove(&self.number.load(Ordering::Relaxed)).is_some() {
            taken.busy += 1;
            self.number.store(BUSY, Ordering::Relaxed);
        }
    }

    /// Makes a busy connection evictable again, as the newest silent connection.
    #[cfg(feature = "page")]
    pub(crate) fn fall_silent(&self) {
        let mut taken = self.seats.taken.lock();
        if self.number.load(Ordering::Relaxed) == BUSY {
            taken.busy -= 1;
            self.number.store(taken.seat(self.host, &self.lost), Ordering::Relaxed);
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut taken = self.seats.taken.lock();
        match *self.number.get_mut() {
            BUSY => taken.busy -= 1,
            number => drop(taken.silent.remove(&number)),
        }
    }
}

/// The sequence number that marks a busy connection.
const BUSY: u64 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_silent_one_gives_way_and_a_busy_one_never_does() {
        let seats = Seats::new("a test", 3, "a test", 0);
        let take = || seats.take("host");
        let [first, second, third] = [(); 3].map(|()| take().unwrap());
        first.keep();
        let fourth = take().unwrap();
        let lost = [&first, &second, &third, &fourth].map(|seat| seat.lost.is_cancelled());
        assert_eq!(lost, [false, true, false, false]);
        // An evicted connection has no slot to keep or to free.
        second.keep();
        drop(second);
        third.keep();
        fourth.keep();
        assert!(take().is_none());
        drop(third);
        assert!(take().is_some());
    }

    #[test]
    fn a_host_that_has_most_seats_gives_way_before_others_however_old() {
        let seats = Seats::new("a test", 7, "a test", 0);
        let slow = ["ada", "bob"].map(|host| seats.take(host).unwrap());
        let crowd: Vec<_> = (0..100).map(|_| seats.take("scanner").unwrap()).collect();
        let _next = seats.take("cy").unwrap();
        assert!(slow.iter().all(|seat| !seat.lost.is_cancelled()));
        assert_eq!(crowd.iter().position(|seat| !seat.lost.is_cancelled()), Some(96));
    }

    #[cfg(feature = "page")]
    #[test]
    fn who_falls_silent_again_is_the_last_to_give_way() {
        let seats = Seats::new("a test", 2, "a test", 0);
        let [first, second] = [(); 2].map(|()| seats.take("host").unwrap());
        first.keep();
        first.fall_silent();
        drop(seats.take("host").unwrap());
        assert!(second.lost.is_cancelled() && !first.lost.is_cancelled());
    }

    #[cfg(feature = "page")]
    #[test]
    fn who_gives_way_in_one_place_does_so_in_both() {
        let [seats, others] = [2, 1].map(|most| Seats::new("a test", most, "a test", 0));
        let [first, second] = [(); 2].map(|()| seats.take("host").unwrap());
        first.keep();
        let beside = others.take_beside(&first).unwrap();
        let _next = others.take_beside(&second).unwrap();
        assert!(first.lost.is_cancelled() && !second.lost.is_cancelled());
        drop((first, beside));
        let _third = seats.take("host").unwrap();
        assert!(!second.lost.is_cancelled(), "the seat of the first one is free");
    }
}
