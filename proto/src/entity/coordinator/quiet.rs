//! When to rebalance: all hosts in a quiet cluster, or the stable hosts after a bounded wait.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::plan::{Loads, find_imbalance};
use super::{Coordinator, PUBLISH_TIMEOUT};
use crate::address::{Address, UniqueAddress};

impl Coordinator {
    /// Returns the addresses of the members that have delayed a necessary rebalance for 30 s or
    /// more: those that keep changing, are unreachable, do not answer, or are still draining.
    #[must_use]
    pub fn delayed_by(&self, now: Instant) -> BTreeSet<Address> {
        if !self.delay.has_lasted(now, MAX_WAIT) || !self.delay.was_imbalanced(now) {
            return BTreeSet::new();
        }
        let silent = self.waits_for().filter(|_| now >= self.last_query_at + PUBLISH_TIMEOUT);
        let members = self.unsettled_members().chain(silent).chain(self.delay.changed());
        members.map(|member| member.address().clone()).collect()
    }

    /// Returns the hosts among which a round may begin now, out of the eligible hosts in `loads`.
    pub(super) fn hosts_to_balance(&mut self, now: Instant, mut loads: Loads) -> Option<Loads> {
        // Each further host would cancel the handoffs, and add a source for the next round.
        let is_growing = loads.len() > FEW_HOSTS && now < self.hosts_changed_at + MANY_HOSTS_DELAY;
        let is_quiet =
            !is_growing && !self.is_held(now) && self.unsettled_members().next().is_none();
        let is_updating = self.is_rolling_update(now, &loads);
        if is_quiet && !is_updating {
            self.delay.end();
        } else {
            self.prolong_delay(now, &loads);
        }
        if self.delay.has_lasted(now, if is_updating { MAX_UPDATE_WAIT } else { MAX_WAIT }) {
            loads.retain(|host, _| self.delay.is_stable(host));
            let is_busy =
                self.pending_commands.iter().any(|pending| loads.contains_key(&pending.to));
            return (!is_busy).then_some(loads);
        }
        (is_quiet && self.pending_commands.is_empty()).then_some(loads)
    }

    /// Returns whether balancing still waits for a rolling update, during which it would move
    /// shards twice.
    pub(super) fn awaits_rolling_update(&self, now: Instant, loads: &Loads) -> bool {
        self.is_rolling_update(now, loads) && !self.delay.has_lasted(now, MAX_UPDATE_WAIT)
    }

    pub(super) fn prolong_delay(&mut self, now: Instant, loads: &Loads) {
        let groups = self.by_version(loads.clone());
        let is_uneven = |loads: &Loads| find_imbalance(loads, &BTreeSet::new()).is_some();
        self.delay.prolong(now, groups.iter().any(is_uneven));
    }

    fn is_rolling_update(&self, now: Instant, loads: &Loads) -> bool {
        now < self.hosts_changed_at + MIXED_VERSIONS_DELAY
            && self.by_version(loads.clone()).len() > 1
    }

    /// Returns the members that are unreachable or are being drained.
    fn unsettled_members(&self) -> impl Iterator<Item = &UniqueAddress> {
        let unreachable = self.view.members.iter().filter(|(_, info)| !info.is_reachable);
        let draining = self.answers().filter(|(member, answer)| {
            let is_commanded = self.pending_commands.iter().any(|pending| pending.to == **member);
            answer.is_leaving && (is_commanded || !answer.shards.is_empty())
        });
        unreachable.map(|(member, _)| member).chain(draining.map(|(member, _)| member))
    }
}

/// How long hosts with different versions must be unchanged before they are rebalanced.
const MIXED_VERSIONS_DELAY: Duration = Duration::from_secs(20);
/// The number of hosts up to which a rebalance begins immediately.
const FEW_HOSTS: usize = 10;
/// How long more hosts must be unchanged before they are rebalanced.
const MANY_HOSTS_DELAY: Duration = Duration::from_secs(1);
/// The longest wait for a quiet cluster. An ordinary failover or departure ends sooner.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// The longest wait while the hosts run different versions, which lets a short update finish.
const MAX_UPDATE_WAIT: Duration = Duration::from_secs(120);
