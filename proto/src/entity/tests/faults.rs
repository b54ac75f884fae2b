//! Fault injection for the sharding simulation: random joins, departures, crashes, partitions and
//! process pauses.

use std::time::Duration;

use super::simulation::{MARGIN, World, ms};
use crate::entity::Duty;

impl World {
    pub(super) fn live_through(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            if self.random.u8(..8) == 0 {
                self.disturb();
            }
            self.step();
            self.settle_fates();
        }
    }

    /// Ends fault injection, after every affected member has either recovered or been removed.
    pub(super) fn calm_down(&mut self) {
        while (0..self.members.len()).any(|it| self.has_fate(it)) {
            self.step();
            self.settle_fates();
        }
        self.is_calm = true;
        let up: Vec<_> = (0..self.members.len()).filter(|it| !self.is_removed(*it)).collect();
        if !up.iter().any(|it| self.duty(*it) == Duty::Host) {
            self.join();
        }
        // All members are `Up` after two rounds of gossip.
        self.run_for(ms(1_000));
        for it in 0..self.members.len() {
            if self.is_up(it) && self.duty(it) == Duty::None {
                self.begin_to_host(it);
            }
        }
    }

    /// Applies a random event to a healthy member.
    fn disturb(&mut self) {
        let all = 0..self.members.len();
        let well: Vec<_> = all.filter(|it| self.is_up(*it) && !self.has_fate(*it)).collect();
        let Some(it) = self.random.choice(well.iter().copied()) else { return };
        match self.random.u8(..13) {
            0..=2 if well.len() < 6 => self.join(),
            3..=5 => {
                let idle = well.iter().find(|it| self.duty(**it) == Duty::None);
                idle.copied().into_iter().for_each(|it| self.begin_to_host(it));
            }
            6 if well.len() > 1 && self.duty(it) == Duty::Host => self.begin_to_leave(it),
            7 if well.len() > 1 => {
                self.members[it].is_alive = false;
                self.members[it].open.clear();
                self.note(|| format!("{it} crashes"));
            }
            8 if well.len() > 2 => {
                let side = self.random.u8(1..3);
                self.note(|| format!("{it} is cut off with side {side}"));
                (self.members[it].side, self.members[it].was_away) = (side, true);
            }
            9 | 10 => {
                let time = ms(self.random.u64(100..15_000));
                self.note(|| format!("{it} is paused for {time:?}"));
                self.members[it].paused_until = Some(self.now + time);
                (self.members[it].is_dazed, self.members[it].was_away) = (true, true);
            }
            11 => {
                // The singleton moves for an unrelated reason.
                if let Some(old) = self.runs_at {
                    self.end_coordinator(old);
                }
            }
            12 if self.store.is_some() => self.rob(),
            _ => {}
        }
    }

    /// Returns whether a member is still due to recover, to be removed, or to notice its removal.
    fn has_fate(&self, member: usize) -> bool {
        let it = &self.members[member];
        let is_away = !it.is_alive || it.side != 0 || it.paused_until.is_some();
        let is_leaving = self.duty(member) == Duty::Leaving;
        !self.is_removed(member) && (is_away || is_leaving)
            || it.is_alive && self.is_removed(member)
    }

    /// Randomly removes members that are unreachable or leaving, and heals partitions.
    fn settle_fates(&mut self) {
        for it in 0..self.members.len() {
            if self.is_removed(it) || !self.has_fate(it) || self.random.u8(..15) > 0 {
                continue;
            }
            let is_away = !self.members[it].is_alive || self.members[it].side != 0;
            if self.members[it].side != 0 && self.random.u8(..3) == 0 {
                self.members[it].side = 0;
                self.note(|| format!("{it} is back"));
            } else if is_away || self.members[it].paused_until.is_some() {
                // Either side of the partition may decide first.
                let time = self.random.u64(..5_000);
                self.members[it].notices_at = Some(self.now + ms(time));
                self.remove(it);
            } else if !self.has_shards(it) || self.random.u8(..4) == 0 {
                self.end_coordinator(it);
                self.members[it].notices_at = Some(self.now);
                self.remove(it);
            }
        }
    }

    /// Simulates singleton placement by running the coordinator on the oldest eligible member.
    pub(super) fn rule_singleton(&mut self) {
        if self.runs_at.is_some_and(|it| self.is_removed(it)) {
            self.runs_at = None;
        }
        let is_early = self.removed_at.is_some_and(|at| self.now < at + MARGIN);
        if self.runs_at.is_some() || is_early || !self.is_calm && self.random.u8(..5) > 0 {
            return;
        }
        let may = |it: &usize| self.duty(*it) == Duty::Host && self.members[*it].is_alive;
        let oldest = (0..self.members.len()).find(|it| self.is_up(*it) && may(it));
        if let Some(oldest) = oldest {
            self.coordinate(oldest);
        }
    }
}
