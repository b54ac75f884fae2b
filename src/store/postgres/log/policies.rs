//! Retention policies of this process, and the selection of journals to check in each round.
//!
//! A policy outlives the handles of its journal, and other nodes may still append to that journal.
//! Each check costs a query, so closed journals are checked round-robin, a fixed number per round.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Bound;
use std::sync::Arc;

use crate::deterministic::HashSet;
use crate::store::Retention;

/// The policies other than [`Retention::All`], by journal.
#[derive(Default)]
pub(crate) struct Policies {
    by_journal: BTreeMap<Arc<str>, Retention>,
    /// Journals whose policy was set and has not been applied yet.
    changed: HashSet<Arc<str>>,
    /// Journals that were in use since the previous round began.
    recent: HashSet<Arc<str>>,
    /// The round-robin cursor: the closed journal that was checked last.
    cursor: Arc<str>,
}

impl Policies {
    pub(crate) fn set(&mut self, journal: &Arc<str>, policy: Retention) {
        if policy == Retention::All {
            self.by_journal.remove(journal);
        } else {
            self.by_journal.insert(Arc::clone(journal), policy);
            self.changed.insert(Arc::clone(journal));
        }
    }

    /// Returns the policies that were set since the previous call.
    pub(crate) fn take_changed(&mut self) -> Vec<(Arc<str>, Retention)> {
        let changed = mem::take(&mut self.changed);
        self.recent.extend(changed.iter().cloned());
        self.select(changed)
    }

    /// Returns the policies to apply in the next round: the policies of open and recently closed
    /// journals, and of the next `CLOSED_PER_ROUND` closed journals.
    pub(crate) fn next_round(&mut self, open: Vec<Arc<str>>) -> Vec<(Arc<str>, Retention)> {
        let open: HashSet<_> = open.into_iter().collect();
        let mut due = mem::replace(&mut self.recent, open.clone());
        due.extend(open);
        let after =
            self.by_journal.range::<str, _>((Bound::Excluded(&*self.cursor), Bound::Unbounded));
        let before =
            self.by_journal.range::<str, _>((Bound::Unbounded, Bound::Included(&*self.cursor)));
        let names = after.chain(before).map(|(journal, _)| journal);
        let closed: Vec<_> =
            names.filter(|name| !due.contains(*name)).take(CLOSED_PER_ROUND).cloned().collect();
        if let Some(last) = closed.last() {
            self.cursor = Arc::clone(last);
        }
        due.extend(closed);
        self.select(due)
    }

    fn select(&self, journals: HashSet<Arc<str>>) -> Vec<(Arc<str>, Retention)> {
        let with_policy =
            |journal: Arc<str>| self.by_journal.get(&journal).map(|policy| (journal, *policy));
        journals.into_iter().filter_map(with_policy).collect()
    }
}

/// The number of closed journals that a round checks, which costs about 20 kB of queries.
const CLOSED_PER_ROUND: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_checks_all_open_journals_and_rotates_closed_ones() {
        let mut policies = Policies::default();
        let names: Vec<Arc<str>> = (0..100).map(|key| format!("order-{key}").into()).collect();
        for name in &names {
            policies.set(name, Retention::UntilConfirmed);
            assert_eq!(policies.take_changed(), [(Arc::clone(name), Retention::UntilConfirmed)]);
        }
        let open = || vec![Arc::clone(&names[0])];
        assert_eq!(policies.next_round(open()).len(), 100, "all journals were recently in use");
        let mut checked = HashSet::default();
        for _ in 0..names.len().div_ceil(CLOSED_PER_ROUND) {
            let round = policies.next_round(open());
            assert_eq!(round.len(), 1 + CLOSED_PER_ROUND);
            assert!(round.iter().any(|(name, _)| *name == names[0]));
            checked.extend(round.into_iter().map(|(name, _)| name));
        }
        assert_eq!(checked.len(), names.len());
    }
}
