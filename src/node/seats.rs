//! The connections that a node listens to before it knows whose they are: [`Seats`].
//!
//! Each takes a seat. Once all are taken, the one that has been silent for longest gives way:
//! silence costs its sender nothing, and would keep everybody else out. If one host has most of
//! them, it is one of these, or a host that dials fast enough would leave nobody the time to speak.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use litemap::LiteMap;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::logging::Throttle;

/// A bounded number of seats.
#[derive(Debug)]
pub(crate) struct Seats {
    /// What they are for, for the log.
    of: &'static str,
    most: usize,
    /// What bounds the number, for the log.
    limit: &'static str,
    taken: Mutex<Taken>,
    hasher: RandomState,
    log: Throttle,
}

#[derive(Debug, Default)]
struct Taken {
    /// The silent ones, in the order in which they fell silent.
    silent: LiteMap<u64, Silent>,
    busy: usize,
    /// The number that was given last.
    last: u64,
}

/// A connection that may have to give way.
#[derive(Debug)]
struct Silent {
    /// The hash of the host that it comes from.
    host: u64,
    lost: CancellationToken,
}

/// The seat of one connection, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    seats: Arc<Seats>,
    /// Its number among the silent ones; [`BUSY`] if it is none of them.
    number: AtomicU64,
    #[cfg(feature = "page")]
    host: u64,
    lost: CancellationToken,
}

impl Seats {
    /// Makes them for a node that logs so many lines of one kind per second.
    pub(crate) fn new(
        of: &'static str,
        most: usize,
        limit: &'static str,
        log_lines: u32,
    ) -> Arc<Self> {
        let log = Throttle::each_minute(log_lines);
        Arc::new(Self { of, most, limit, taken: Mutex::default(), hasher: RandomState::new(), log })
    }

    /// Takes a seat for a connection from a host that has said nothing yet; none if all others are
    /// busy.
    pub(crate) fn take(self: &Arc<Self>, host: &str) -> Option<Seat> {
        self.take_until(self.hasher.hash_one(host), CancellationToken::new())
    }

    /// Takes one for a connection that has a seat elsewhere too, and loses both at once.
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

    /// Frees the seat of the one that has been silent for longest, of the host that has more than
    /// half of them if there is one.
    fn give_way(&mut self) -> Option<Silent> {
        let silent = self.silent.as_slice();
        // Where each of another host cancels one of this, only a host with more than half is left.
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
    /// Waits until the connection has to give way.
    pub(crate) async fn lost(&self) {
        self.lost.cancelled().await;
    }

    /// Keeps the seat from now on, whoever wants one.
    pub(crate) fn keep(&self) {
        let mut taken = self.seats.taken.lock();
        // One that has given way is among neither.
        if taken.silent.remove(&self.number.load(Ordering::Relaxed)).is_some() {
            taken.busy += 1;
            self.number.store(BUSY, Ordering::Relaxed);
        }
    }

    /// Gives way to others again, as the last of the silent ones.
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

/// The number of a seat that is kept.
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
        // Who has given way has nothing left to keep or to free.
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
