//! The rule for the end of a lease, with a database URL.
//!
//! **A lease ends when it is released, or when it has expired and a contender has watched it stay
//! unchanged for 5.5 s.** Only time counts in which the database answers, and in which the holder's
//! next renewal is overdue. A holder that reaches the database therefore keeps its lease.
//!
//! The watch outlasts the holder's reliance on its last renewal, so safety does not depend on the
//! database's clock. The expiry lets a cluster without a roster keep its lease with less frequent
//! renewals.
//!
//! The rule applies to `cluster/SYSTEM` and `roster/SYSTEM`. The watched time counts only while the
//! database accepts writes, and need not be consecutive.
//!
//! - A quorum of the roster renews both leases every second. Each renewal asks for a duration of
//!   10.5 s, and the quorum relies on it for 6 s. With several members, a setting that delays
//!   evictions, such as a higher `failover.silence`, adds the same delay to the 10.5 s.
//! - A cluster without a roster asks for a duration of 15 s when it renews the cluster's lease, as
//!   with any other backend.
//! - The member that closes the roster, or the last member of a cluster without one, releases the
//!   leases. A shutdown retries until its deadline, and reports a failure.
//! - A starting or downed node, and a member without a quorum, reads the leases four times per
//!   second. The node that takes the cluster's lease forms the next cluster, and the remaining
//!   members of the previous cluster rejoin.
//! - A *stray* is a node that has seen renewals for 5 s without an answer from a member. A stray
//!   watches for `failover.stray_wait` instead of 5.5 s. In its first 30 s, a stray still takes a
//!   released lease at once.
//!
//! | Rule | Reason |
//! |---|---|
//! | An ended connection does not end a lease | Poolers and administrators end the connections of live processes, and the holder may be alive and cut off |
//! | The watch starts 1.15 s after a contender first sees a version of the row | The holder first gets the chance to renew. With the 5.5 s, the watch outlasts the holder's 6 s by more than the drift of the clocks. |
//! | A contender also waits for the expiry, and a renewal does not shorten a lease below 15 s | A cluster without a roster renews its lease for 15 s |
//! | Each renewal changes the row, and a takeover compares the watched version | A renewal may arrive between the last read and the takeover |

use std::time::{Duration, Instant};

use super::claims::LeaseRow;
use crate::roster::WATCHED_ANCHOR_RELIED_ON;

/// What a process has seen of one lease.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    seen: Option<Seen>,
    /// Whether the database has answered the latest request.
    is_answering: bool,
}

/// One version of a lease.
#[derive(Debug)]
struct Seen {
    row: LeaseRow,
    /// The time from which the next answer counts.
    counts_from: Instant,
    watched: Duration,
}

/// For how long a contender watches a lease before it takes the lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Patience {
    /// The wait for an expired lease, which is never below the 5.5 s.
    pub(crate) expired: Duration,
    pub(crate) released: Duration,
}

impl Watch {
    /// Records an answer at the time of its arrival. Returns whether the lease has changed.
    pub(crate) fn record(&mut self, now: Instant, row: &LeaseRow) -> bool {
        let was_answering = std::mem::replace(&mut self.is_answering, true);
        let Some(seen) = self.seen.as_mut().filter(|seen| seen.row.version == row.version) else {
            let counts_from = now + RENEWAL_DUE;
            self.seen = Some(Seen { row: row.clone(), counts_from, watched: Duration::ZERO });
            return true;
        };
        if was_answering && row.remaining <= OVERDUE_REMAINING {
            seen.watched += now.saturating_duration_since(seen.counts_from).min(MAX_SILENCE);
        }
        seen.counts_from = seen.counts_from.max(now);
        seen.row.remaining = row.remaining;
        false
    }

    pub(crate) fn record_failure(&mut self) {
        self.is_answering = false;
    }

    /// Returns the lease as of the latest answer.
    pub(crate) fn row(&self) -> Option<&LeaseRow> {
        self.seen.as_ref().map(|seen| &seen.row)
    }

    /// Returns the version in which the lease may be taken, if the lease has ended.
    pub(crate) fn ended(&self, patience: Patience) -> Option<Vec<u8>> {
        let Seen { row, watched, .. } = self.seen.as_ref()?;
        let needed = match row.holder {
            Some(_) => patience.expired.max(WATCH),
            None => patience.released,
        };
        (row.remaining.is_zero() && *watched >= needed).then(|| row.version.clone())
    }
}

/// The duration of a watched lease.
pub(crate) const DURATION: Duration = Duration::from_millis(10_500);
const WATCH: Duration = Duration::from_millis(5_500);
/// The time from the first sight of a version until the next renewal is due.
const RENEWAL_DUE: Duration = Duration::from_millis(1_150);
/// The rest of a lease whose renewal is overdue. This holds also for a lease of 15 s that is
/// renewed every 5 s. `claims.sql` has the same number.
const OVERDUE_REMAINING: Duration = Duration::from_millis(9_500);
/// The most that one answer counts for, because a longer silence may hide an outage.
pub(crate) const MAX_SILENCE: Duration = Duration::from_millis(1_250);

// The holder's clock may be 5 % slow, and the contender's clock 5 % fast.
const _: () = assert!(
    (RENEWAL_DUE.as_millis() + WATCH.as_millis()) * 95 > WATCHED_ANCHOR_RELIED_ON.as_millis() * 105
);

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads every 250 ms, and returns the milliseconds after which the lease has ended. `read`
    /// returns the version and the remaining milliseconds, or `None` for a failure.
    fn end(read: impl Fn(u64) -> Option<(u8, u64)>) -> Option<u64> {
        let (start, mut watch) = (Instant::now(), Watch::default());
        (0..60_000).step_by(250).find(|ms| {
            match read(*ms) {
                Some((version, remaining)) => {
                    let holder = Some("other".to_owned());
                    let remaining = Duration::from_millis(remaining);
                    let row = LeaseRow { holder, token: 1, version: vec![version], remaining };
                    watch.record(start + Duration::from_millis(*ms), &row);
                }
                None => watch.record_failure(),
            }
            watch.ended(Patience::default()).is_some()
        })
    }

    #[test]
    fn lease_ends_once_it_has_expired_and_has_been_watched() {
        assert_eq!(end(|ms| Some((0, 10_500_u64.saturating_sub(ms)))), Some(10_500));
        assert_eq!(end(|_| Some((0, 0))), Some(6_750));
        // The database's clock is wrong, and the holder renews every 6 s.
        assert_eq!(end(|ms| Some((u8::try_from(ms / 6_000).ok()?, 0))), None);
    }

    #[test]
    fn only_answered_time_after_a_due_renewal_counts() {
        assert_eq!(end(|ms| (!(3_000..20_000).contains(&ms)).then_some((0, 0))), Some(24_000));
        assert_eq!(end(|ms| (ms % 2_000 < 1_250).then_some((0, 0))), Some(12_500));
        // The holder has renewed for 15 s, and the database fails before the next renewal.
        let outage = |ms: u64| (!(5_000..30_000).contains(&ms)).then_some(ms);
        assert_eq!(end(|ms| Some((0, 15_000_u64.saturating_sub(outage(ms)?)))), Some(35_500));
    }
}
