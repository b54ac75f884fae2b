//! What the directory in a node's database says about the cluster that the node is looking for.
//!
//! A *stray* is a process that has the URL of a cluster but cannot reach its members, such as a
//! laptop with the production URL. A stray must not take the lease during a short outage or a
//! restart of that cluster.

#![cfg_attr(not(feature = "store"), allow(dead_code, reason = "no database exists"))]

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::address::Address;
use crate::membership::explain::list;

/// Present in the slots of each node that finds its cluster through a database.
#[derive(Debug)]
pub(crate) struct DirectoryStatus {
    /// The ID of the database.
    #[cfg_attr(not(feature = "entities"), allow(dead_code))]
    pub(crate) id: u128,
    search: Mutex<Search>,
}

#[derive(Debug, Default)]
struct Search {
    /// The members that are renewing their rows, as of the latest answer.
    members: Vec<Address>,
    /// The time since which every answer has listed members, or since which none has.
    unchanged_since: Option<Instant>,
    has_been_member: bool,
    is_stray: bool,
}

impl DirectoryStatus {
    pub(crate) fn new(id: u128) -> Self {
        Self { id, search: Mutex::default() }
    }

    /// Records the members that the directory lists, or `None` if the database has not answered.
    pub(crate) fn record_members(&self, now: Instant, members: Option<Vec<Address>>) {
        let mut search = self.search.lock();
        let Some(members) = members else {
            search.unchanged_since = None;
            return;
        };
        let is_unchanged = members.is_empty() == search.members.is_empty();
        let since = search.unchanged_since.filter(|_| is_unchanged).unwrap_or(now);
        if members.is_empty() {
            search.is_stray &= now < since + STRAY_WAIT;
        } else {
            search.is_stray |= now >= since + STRAY_AFTER && !search.has_been_member;
        }
        search.members = members;
        search.unchanged_since = Some(since);
    }

    pub(super) fn record_membership(&self) {
        let mut search = self.search.lock();
        search.has_been_member = true;
        search.is_stray = false;
    }

    /// Returns whether this node must not ask for the cluster's lease.
    pub(super) fn is_stray(&self) -> bool {
        self.search.lock().is_stray
    }

    /// Describes what the node at `own` waits for, while it does not get the cluster's lease.
    pub(super) fn describe_wait(&self, own: &Address) -> String {
        let search = self.search.lock();
        if search.members.is_empty() && search.is_stray {
            return format!(
                "this node could not join the previous cluster, and forms one only after no member \
                 has been seen for {STRAY_WAIT:?}"
            );
        }
        let members = if search.members.is_empty() {
            "no member is listed".to_owned()
        } else {
            format!("its members are listed at {}", list(&search.members))
        };
        format!(
            "another cluster has the lease, and {members}; after a crash, that lease ends within \
             15 s; if the members are running, they and this node ({own}) must reach each other at \
             these addresses, which `advertise` changes"
        )
    }
}

/// How long a new node tries to join a running cluster before it counts as a stray.
const STRAY_AFTER: Duration = Duration::from_secs(30);
/// How long the database must show a stray no member before the stray asks for the lease.
const STRAY_WAIT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers with one member, with none, or not at all in each second, and returns the result.
    fn is_stray_after(status: &DirectoryStatus, periods: &[(u64, Option<usize>)]) -> bool {
        let mut now = Instant::now();
        let member: Address = "mem://Test@member:1".parse().unwrap();
        for (seconds, members) in periods {
            for _ in 0..*seconds {
                now += Duration::from_secs(1);
                status.record_members(now, members.map(|count| vec![member.clone(); count]));
            }
        }
        status.is_stray()
    }

    #[test]
    fn stray_holds_back_until_the_database_has_shown_no_member_for_a_minute() {
        let is_stray = |periods: &[_]| is_stray_after(&DirectoryStatus::new(0), periods);
        assert!(!is_stray(&[(29, Some(1)), (1, Some(0))]));
        assert!(is_stray(&[(31, Some(1)), (59, Some(0))]));
        assert!(!is_stray(&[(31, Some(1)), (61, Some(0))]));
        assert!(is_stray(&[(31, Some(1)), (40, Some(0)), (100, None), (40, Some(0))]));
    }

    #[test]
    fn former_member_is_no_stray() {
        let status = DirectoryStatus::new(0);
        status.record_membership();
        assert!(!is_stray_after(&status, &[(100, Some(1))]));
    }
}
