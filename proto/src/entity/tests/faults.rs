//! Fault injection for the sharding simulation: random joins, departures, crashes, partitions and
//! process pauses.

use std::time::Duration;

use super::simulation::{MARGIN, Simulation, ms};
use crate::entity::Duty;

impl Simulation {
    pub(super) fn run_with_faults(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            if self.rng.u8(..8) == 0 {
                self.inject_fault();
            }
            self.step();
            self.resolve_faults();
        }
    }

    /// Ends fault injection, after every affected member has either recovered or been removed.
    pub(super) fn stop_faults(&mut self) {
        while (0..self.members.len()).any(|member| self.has_pending_fault(member)) {
            self.step();
            self.resolve_faults();
        }
        self.is_fault_free = true;
        let up: Vec<_> =
            (0..self.members.len()).filter(|member| !self.is_removed(*member)).collect();
        if !up.iter().any(|member| self.duty(*member) == Duty::Host) {
            self.join();
        }
        // All members are `Up` after two rounds of gossip.
        self.run_for(ms(1_000));
        for member in 0..self.members.len() {
            if self.is_up(member) && self.duty(member) == Duty::None {
                self.start_hosting(member);
            }
        }
    }

    /// Applies a random event to a healthy member.
    fn inject_fault(&mut self) {
        let all = 0..self.members.len();
        let healthy: Vec<_> =
            all.filter(|member| self.is_up(*member) && !self.has_pending_fault(*member)).collect();
        let Some(member) = self.rng.choice(healthy.iter().copied()) else { return };
        match self.rng.u8(..13) {
            0..=2 if healthy.len() < 6 => self.join(),
            3..=5 => {
                let idle = healthy.iter().find(|member| self.duty(**member) == Duty::None);
                if let Some(&member) = idle {
                    self.start_hosting(member);
                }
            }
            6 if healthy.len() > 1 && self.duty(member) == Duty::Host => self.start_leaving(member),
            7 if healthy.len() > 1 => {
                self.members[member].is_alive = false;
                self.members[member].open.clear();
                self.record_trace(|| format!("{member} crashes"));
            }
            8 if healthy.len() > 2 => {
                let side = self.rng.u8(1..3);
                self.record_trace(|| format!("{member} is partitioned to side {side}"));
                (self.members[member].side, self.members[member].was_unreachable) = (side, true);
            }
            9 | 10 => {
                let duration = ms(self.rng.u64(100..15_000));
                self.record_trace(|| format!("{member} is paused for {duration:?}"));
                self.members[member].paused_until = Some(self.now + duration);
                (self.members[member].is_stale, self.members[member].was_unreachable) =
                    (true, true);
            }
            11 => {
                // The singleton moves for an unrelated reason.
                if let Some(old) = self.coordinator_host {
                    self.stop_coordinator(old);
                }
            }
            12 if self.store.is_some() => self.steal_shard(),
            _ => {}
        }
    }

    /// Returns whether a member is still due to recover, to be removed, or to notice its removal.
    fn has_pending_fault(&self, member: usize) -> bool {
        let state = &self.members[member];
        let is_unreachable = !state.is_alive || state.side != 0 || state.paused_until.is_some();
        let is_leaving = self.duty(member) == Duty::Leaving;
        !self.is_removed(member) && (is_unreachable || is_leaving)
            || state.is_alive && self.is_removed(member)
    }

    /// Randomly removes members that are unreachable or leaving, and heals partitions.
    fn resolve_faults(&mut self) {
        for member in 0..self.members.len() {
            if self.is_removed(member) || !self.has_pending_fault(member) || self.rng.u8(..15) > 0 {
                continue;
            }
            let is_unreachable = !self.members[member].is_alive || self.members[member].side != 0;
            if self.members[member].side != 0 && self.rng.u8(..3) == 0 {
                self.members[member].side = 0;
                self.record_trace(|| format!("{member} is reachable again"));
            } else if is_unreachable || self.members[member].paused_until.is_some() {
                // Either side of the partition may decide first.
                let delay = self.rng.u64(..5_000);
                self.members[member].notices_removal_at = Some(self.now + ms(delay));
                self.remove(member);
            } else if !self.has_shards(member) || self.rng.u8(..4) == 0 {
                self.stop_coordinator(member);
                self.members[member].notices_removal_at = Some(self.now);
                self.remove(member);
            }
        }
    }

    /// Simulates singleton placement by running the coordinator on the oldest eligible member.
    pub(super) fn place_coordinator(&mut self) {
        if self.coordinator_host.is_some_and(|member| self.is_removed(member)) {
            self.coordinator_host = None;
        }
        let is_within_margin = self.removed_at.is_some_and(|at| self.now < at + MARGIN);
        if self.coordinator_host.is_some()
            || is_within_margin
            || !self.is_fault_free && self.rng.u8(..5) > 0
        {
            return;
        }
        let is_eligible =
            |member: &usize| self.duty(*member) == Duty::Host && self.members[*member].is_alive;
        let oldest =
            (0..self.members.len()).find(|member| self.is_up(*member) && is_eligible(member));
        if let Some(oldest) = oldest {
            self.start_coordinator(oldest);
        }
    }
}
