//! What the limited tasks of a host have used of their limits. This is a state machine without I/O.
//!
//! A shared key has one owner, so the owner's memory suffices to enforce a limit across the
//! cluster. A new owner does not know the starts of its predecessor, and begins with no allowance.
//! It learns of a pause when one of its own attempts chooses a delay.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use super::limit::{Quota, Rate};
use crate::deterministic::HashMap;

/// The shared keys that have running attempts, are paused, or whose allowance has not refilled yet.
#[derive(Debug, Default)]
pub(crate) struct Allowances {
    by_key: HashMap<Arc<str>, Usage>,
    /// The time at which each shard has opened.
    opened_at: HashMap<u16, Instant>,
    /// The latest time at which allowances were forgotten, because the table was full.
    forgotten_at: Option<Instant>,
}

#[derive(Debug)]
struct Usage {
    running: Vec<Running>,
    /// The running attempts, plus the ended attempts whose handlers are still cleaning up.
    slots: u32,
    /// The delays that attempts have chosen. No attempt starts during a delay, so there are no more
    /// delays than there were concurrent attempts.
    delays: Vec<Delay>,
    /// The time from which the allowance is full.
    refilled_at: Instant,
    /// The shortest interval among the rates of the key's tasks.
    shortest_interval: Duration,
    /// Like `refilled_at`, if every start had the shortest interval. A change of the rate can cap
    /// `refilled_at`, so this time keeps alternating rates within the highest of them.
    paced_until: Instant,
    /// Whether the next start waits until an admitted attempt has begun.
    awaits_begin: bool,
}

#[derive(Debug)]
struct Delay {
    /// The token of the task that has chosen the delay.
    token: u128,
    until: Instant,
}

/// An admitted attempt.
#[derive(Debug)]
pub(crate) struct Running {
    /// The ID of the task's row.
    pub(crate) id: u64,
    pub(crate) token: u128,
    /// The time until which no further attempt starts, if this attempt is suspected of crashing its
    /// hosts.
    pub(crate) isolated_until: Option<Instant>,
    pub(crate) cancel: CancellationToken,
    /// The share of the allowance that the attempt takes when its handler begins. An attempt that
    /// is delayed until then must not add to the burst of later attempts.
    pub(crate) reserved: Option<Duration>,
}

/// The reason why the next attempt of a key cannot start yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// A running attempt has to begin or end first.
    Attempt,
    Until(Instant),
}

impl Allowances {
    pub(crate) fn open(&mut self, shard: u16, now: Instant) {
        self.opened_at.insert(shard, now);
    }

    /// Checks whether one more attempt with this quota may start.
    pub(crate) fn check(
        &mut self,
        (shard, key): (u16, &Arc<str>),
        quota: Quota,
        now: Instant,
    ) -> Result<(), Wait> {
        let known_since = self.opened_at.get(&shard).copied().max(self.forgotten_at).unwrap_or(now);
        let usage = self.usage(key, now);
        if quota.concurrency.is_some_and(|most| usage.slots >= most.get()) {
            return Err(Wait::Attempt);
        } else if let Some(until) = usage.isolated_until(now).or(usage.paused_until(now)) {
            return Err(Wait::Until(until));
        }
        let Some(Rate { interval, burst }) = quota.rate() else { return Ok(()) };
        let emptied = known_since + interval * (burst - 1) + interval.min(MAX_FIRST_WAIT);
        // The starts at a lower rate leave this rate's allowance empty at worst.
        usage.refilled_at = usage.refilled_at.max(emptied).min(now + interval * burst);
        usage.shorten_interval(interval, now);
        let reserved = count(usage.running.iter().filter(|running| running.reserved.is_some()));
        usage.awaits_begin = reserved >= burst;
        if usage.awaits_begin {
            return Err(Wait::Attempt);
        }
        let wait = |full_at: Instant, interval: Duration| {
            full_at.saturating_duration_since(now).saturating_sub(interval * (burst - reserved - 1))
        };
        let paced = wait(usage.paced_until, usage.shortest_interval);
        match wait(usage.refilled_at, interval).max(paced) {
            Duration::ZERO => Ok(()),
            wait => Err(Wait::Until(now + wait)),
        }
    }

    /// Records an attempt that has passed the [check](Self::check). The attempt must later
    /// [end](Self::end), and [free its slot](Self::free_slot).
    pub(crate) fn admit(&mut self, key: &Arc<str>, attempt: Running, now: Instant) {
        let usage = self.usage(key, now);
        usage.running.push(attempt);
        usage.slots += 1;
    }

    /// Starts no attempt of a key during the delay that one of its tasks has chosen.
    pub(crate) fn pause(&mut self, key: &Arc<str>, token: u128, delay: Duration, now: Instant) {
        let delays = &mut self.usage(key, now).delays;
        delays.retain(|delay| delay.until > now);
        delays.push(Delay { token, until: now + delay });
    }

    /// Ends the pause that a task has chosen, if any.
    pub(crate) fn unpause(&mut self, key: &str, token: u128) {
        if let Some(usage) = self.by_key.get_mut(key) {
            usage.delays.retain(|delay| delay.token != token);
        }
    }

    /// Records that the handler of an attempt begins. Returns whether a start was waiting for that.
    pub(crate) fn begin(&mut self, key: &str, id: u64, now: Instant) -> bool {
        let Some(usage) = self.by_key.get_mut(key) else { return false };
        let attempt = usage.running.iter_mut().find(|running| running.id == id);
        if let Some(interval) = attempt.and_then(|attempt| attempt.reserved.take()) {
            usage.refilled_at = usage.refilled_at.max(now) + interval;
            usage.shorten_interval(interval, now);
            usage.paced_until = usage.paced_until.max(now) + usage.shortest_interval;
        }
        std::mem::take(&mut usage.awaits_begin)
    }

    pub(crate) fn end(&mut self, key: &str, id: u64) {
        if let Some(usage) = self.by_key.get_mut(key) {
            usage.running.retain(|running| running.id != id);
        }
    }

    pub(crate) fn free_slot(&mut self, key: &str, now: Instant) {
        let Some(usage) = self.by_key.get_mut(key) else { return };
        usage.slots = usage.slots.saturating_sub(1);
        if !usage.is_needed(now) {
            self.by_key.remove(key);
        }
    }

    pub(crate) fn running(&self, key: &str) -> &[Running] {
        self.by_key.get(key).map_or(&[], |usage| &usage.running)
    }

    /// Returns whether a suspected attempt holds back the other attempts of its key.
    pub(crate) fn is_isolating(&self, key: &str, now: Instant) -> bool {
        self.by_key.get(key).is_some_and(|usage| usage.isolated_until(now).is_some())
    }

    /// Returns the running attempts of all keys.
    pub(crate) fn all_running(&self) -> impl Iterator<Item = (&Arc<str>, &Running)> {
        let keys = self.by_key.iter();
        keys.flat_map(|(key, usage)| usage.running.iter().map(move |running| (key, running)))
    }

    /// Forgets the keys whose allowance has refilled.
    pub(crate) fn prune(&mut self, now: Instant) {
        self.by_key.retain(|_, usage| usage.is_needed(now));
        self.by_key.shrink_to(2 * self.by_key.len());
    }

    fn usage(&mut self, key: &Arc<str>, now: Instant) -> &mut Usage {
        if self.by_key.len() >= MAX_KEYS && !self.by_key.contains_key(key) {
            self.by_key.retain(|_, usage| usage.slots > 0);
            self.forgotten_at = Some(now);
        }
        let unused = || Usage {
            running: Vec::new(),
            slots: 0,
            delays: Vec::new(),
            refilled_at: now,
            shortest_interval: Duration::MAX,
            paced_until: now,
            awaits_begin: false,
        };
        self.by_key.entry(Arc::clone(key)).or_insert_with(unused)
    }
}

impl Usage {
    fn is_needed(&self, now: Instant) -> bool {
        self.slots > 0
            || self.refilled_at.max(self.paced_until) > now
            || self.paused_until(now).is_some()
    }

    fn paused_until(&self, now: Instant) -> Option<Instant> {
        self.delays.iter().map(|delay| delay.until).max().filter(|until| *until > now)
    }

    fn isolated_until(&self, now: Instant) -> Option<Instant> {
        let times = self.running.iter().filter_map(|running| running.isolated_until);
        times.max().filter(|until| *until > now)
    }

    /// Adopts a higher rate, at which the same number of starts is missing from the allowance.
    fn shorten_interval(&mut self, interval: Duration, now: Instant) {
        if interval < self.shortest_interval {
            let missing = self.paced_until.saturating_duration_since(now);
            let starts = missing.div_duration_f64(self.shortest_interval);
            self.paced_until = now + interval.mul_f64(starts);
            self.shortest_interval = interval;
        }
    }
}

fn count<'a>(attempts: impl Iterator<Item = &'a Running>) -> u32 {
    u32::try_from(attempts.count()).unwrap_or(u32::MAX)
}

/// The longest wait for the first start in a shard that has just opened. Without this bound, a
/// task with a rate of one per day would never start in a cluster that is deployed daily.
const MAX_FIRST_WAIT: Duration = Duration::from_secs(60);
/// The number of keys at which all keys start over without an allowance, as in a new shard.
const MAX_KEYS: usize = 250_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::clock::now;
    use crate::service::entity::storage::limit::Limit;

    #[test]
    fn alternating_rates_stay_within_the_higher_rate() {
        let second = Duration::from_secs(1);
        let fast = Limit::per("").concurrency(8).rate(100, 10 * second).quota;
        for (burst, period, run) in [(8, 1_000, 1), (8, 1_000, 7), (1, 11, 1), (4, 20, 3)] {
            let slow = Limit::per("").concurrency(burst).rate(100, period * second).quota;
            let (key, began) = (Arc::from("key"), now());
            let mut allowances = Allowances::default();
            allowances.open(0, began);
            let (mut time, mut starts) = (began, 0);
            while time < began + 600 * second {
                let quota = if starts % (run + 1) == 0 { fast } else { slow };
                if let Err(wait) = allowances.check((0, &key), quota, time) {
                    let Wait::Until(until) = wait else { panic!("no attempt is running") };
                    time = until;
                    continue;
                }
                let reserved = quota.rate().map(|rate| rate.interval);
                let cancel = CancellationToken::new();
                let attempt = Running { id: 1, token: 1, isolated_until: None, cancel, reserved };
                allowances.admit(&key, attempt, time);
                allowances.begin(&key, 1, time);
                allowances.end(&key, 1);
                allowances.free_slot(&key, time);
                starts += 1;
            }
            assert!((60..=6_008).contains(&starts), "{starts} starts with a period of {period} s");
        }
    }
}
