//! Lease tie-breaking: if a partition splits the cluster into equal halves and a lease is
//! configured, the half that acquires the lease survives.
//!
//! ```text
//! stable for 1/2 of the wait ─▶ the half with the oldest requests ─┬─ acquired: the half survives
//! stable for 3/4 of the wait ─▶ the other half requests ───────────┴─ refused: the half is downed
//! ```
//!
//! No decision is made until the lease request has been answered. A strategy depends only on its
//! view, so the answer is passed to the strategy as part of the view.
//!
//! While the backend does not answer, both halves suspend their singletons and entities. The loser
//! downs itself, even if it reaches the backend only an hour later. After a failover of the backend
//! to an asynchronous standby, both halves can hold the lease until they meet, and a leased
//! singleton may run twice for a few seconds.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::{Decision, DowningStrategy, View};
use crate::address::UniqueAddress;
use crate::hash;
use crate::membership::sets::set_of;

/// Wraps a strategy to indicate that a lease breaks ties between equal halves. The second field is
/// the id of the lease backend, if the backend has an id.
#[derive(Debug)]
#[doc(hidden)]
pub struct ByLease(pub Box<dyn DowningStrategy>, pub Option<String>);

impl DowningStrategy for ByLease {
    fn decide(&self, view: &View) -> Decision {
        self.0.decide(view)
    }

    fn identity(&self) -> String {
        format!("{} by lease", self.0.identity())
    }

    fn has_lease(&self) -> bool {
        true
    }

    fn lease_id(&self) -> Option<&str> {
        self.1.as_deref()
    }

    fn keeps_one_side(&self) -> bool {
        self.0.keeps_one_side()
    }

    fn keeps_majority(&self) -> bool {
        self.0.keeps_majority()
    }

    fn counted_role(&self) -> Option<&str> {
        self.0.counted_role()
    }

    fn counted_between(&self) -> (usize, usize) {
        self.0.counted_between()
    }
}

/// The lease request of one half of an evenly split cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Halves {
    /// The names of the leases that both halves request. A half must acquire all of the leases to
    /// survive.
    ///
    /// The first name is derived from the set of counted members. The other half may have missed
    /// the latest change to this set, so a second name is derived from the previous set.
    pub names: Vec<String>,
    /// The name of the lease holder, which is the same on all members of a half.
    pub side: String,
    members: BTreeSet<UniqueAddress>,
    has_oldest: bool,
}

impl Halves {
    /// Returns the lease request for `view`, or `None` if the strategy's decision does not depend
    /// on the tie-break.
    pub(super) fn from_view(strategy: &dyn DowningStrategy, view: &View) -> Option<Self> {
        let previous = view.agreed().filter(|_| view.awaits_decision())?;
        let [won, lost] = [true, false].map(|is_won| {
            let view = view.with_tie(is_won);
            super::decide(strategy, &view).nodes(strategy, &view)
        });
        if won == lost {
            return None;
        }
        let members = set_of(view.counted(None).map(|member| member.address.clone()));
        let mut names = vec![lease_name(&members), lease_name(previous)];
        names.dedup();
        let side = members.iter().filter(|member| view.is_reachable(member));
        let side = format!("side {:016x}", hash_of(side));
        Some(Self { names, side, has_oldest: view.has_oldest(None), members })
    }

    /// Returns when to request the lease, given the time of the last change and the `wait` before
    /// the decision. The half with the oldest member asks first.
    pub(super) fn request_at(&self, last_change: Instant, wait: Duration) -> Instant {
        last_change + if self.has_oldest { wait / 2 } else { wait * 3 / 4 }
    }

    /// Returns whether the partition has healed without any member being downed. The lease is then
    /// no longer needed, because the next partition may have different halves.
    pub(super) fn is_healed_in(&self, view: &View) -> bool {
        let is_present = |member: &UniqueAddress| {
            let status = view.status(member);
            status.is_some_and(|status| status.is_counted()) && view.is_reachable(member)
        };
        self.members.iter().all(is_present)
    }
}

fn lease_name(members: &BTreeSet<UniqueAddress>) -> String {
    format!("half/{:016x}", hash_of(members.iter()))
}

fn hash_of<'a>(members: impl Iterator<Item = &'a UniqueAddress>) -> u64 {
    members.fold(hash::EMPTY, |hash, member| hash::add(hash, format!("{member}\n").as_bytes()))
}
