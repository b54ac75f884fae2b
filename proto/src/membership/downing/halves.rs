//! Halves of which neither is the larger one: a lease says which goes on, where the members have
//! one.
//!
//! ```text
//! the same halves for half of the wait ─▶ the side of the oldest asks ─┬─ it has the lease: it stays
//!                  for most of the wait ─▶ the other side asks ────────┴─ it has not: it goes
//! ```
//! Without an answer, nothing is decided. A strategy looks at nothing but its view: that has the
//! answer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::{Decision, DowningStrategy, View};
use crate::address::UniqueAddress;
use crate::hash;
use crate::membership::sets::set_of;

/// The strategy that another one is where a lease decides between halves; with the id of the
/// lease's engine, if that has one.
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

    fn counted_role(&self) -> Option<&str> {
        self.0.counted_role()
    }

    fn counted_between(&self) -> (usize, usize) {
        self.0.counted_between()
    }
}

/// What a side of a cluster in halves asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Halves {
    /// The names of the leases, which the other side asks for as well: it has to have all of them.
    ///
    /// One is that of all who count. The other side may not know the last change of these; so there
    /// is a second one, for those who counted before.
    pub names: Vec<String>,
    /// The holder: the same on all members of a side.
    pub side: String,
    members: BTreeSet<UniqueAddress>,
    has_oldest: bool,
}

impl Halves {
    /// Returns the halves in a view of which the strategy would decide otherwise if this side lost.
    pub(super) fn of(strategy: &dyn DowningStrategy, view: &View) -> Option<Self> {
        let before = view.agreed().filter(|_| view.awaits_decision())?;
        let [won, lost] = [true, false].map(|is_won| {
            let view = view.with_tie(is_won);
            strategy.decide(&view).nodes(strategy, &view)
        });
        if won == lost {
            return None;
        }
        let members = set_of(view.counted(None).map(|it| it.address.clone()));
        let mut names = vec![name(&members), name(before)];
        names.dedup();
        let side = members.iter().filter(|member| view.is_reachable(member));
        let side = format!("side {:016x}", hash_of(side));
        Some(Self { names, side, has_oldest: view.has_oldest(None), members })
    }

    /// Returns when to ask, if nothing has changed since `last`, and it is decided after `wait`.
    pub(super) fn ask_at(&self, last: Instant, wait: Duration) -> Instant {
        last + if self.has_oldest { wait / 2 } else { wait * 3 / 4 }
    }

    /// Returns whether all are there again, and nobody was declared dead: the next halves may be
    /// others.
    pub(super) fn are_whole_in(&self, view: &View) -> bool {
        let is_here = |member: &UniqueAddress| {
            let status = view.status(member);
            status.is_some_and(|it| it.is_counted()) && view.is_reachable(member)
        };
        self.members.iter().all(is_here)
    }
}

fn name(members: &BTreeSet<UniqueAddress>) -> String {
    format!("half/{:016x}", hash_of(members.iter()))
}

fn hash_of<'a>(members: impl Iterator<Item = &'a UniqueAddress>) -> u64 {
    members.fold(hash::EMPTY, |hash, member| hash::add(hash, format!("{member}\n").as_bytes()))
}
