//! The machine of one node that would run a singleton: who runs it, and when this node may.
//!
//! Whoever wants to run it asks all other members, and runs it when none of them does, or will
//! before it has asked in turn: mutual exclusion by Ricart and Agrawala, where the oldest goes
//! first. No IO and no clock.
//!
//! ```text
//!          is the oldest        all others: free
//!   Idle ───────────────▶ Claiming ───────────▶ Running ──▶ Ending ──▶ Idle
//!    ▲                        │                            an older one claims it,
//!    └── another one has it ──┘                            or this node is out
//! ```
//! Two cannot run it at once: of each two nodes, the one that says "free" asks the other before it
//! runs anything itself, and whatever it was told before that is void.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::address::{Address, UniqueAddress};
use crate::codec::{Bincode, RemoteMessage};

/// Asks a member whether this node may run a singleton.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) name: String,
    /// The number that the run would have.
    pub(super) number: u64,
    pub(super) age: Age,
}

/// What a member says to that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// It does not run it, and asks before it does. The highest number that it knew.
    Free { number: u64 },
    /// It runs it, or is older and about to.
    Taken { number: u64 },
}

/// The place of a member among all that would run a singleton: the least one runs it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Age {
    pub(super) up_number: u32,
    pub(super) address: Address,
}

/// What this node knows of the cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct ClusterFacts {
    /// Its own place; none if it may not run the singleton: without the role, or on its way out.
    pub(super) own: Option<Age>,
    /// Its incarnation as a member; none if it is no member.
    pub(super) incarnation: Option<u64>,
    /// Whether no older one stands by.
    pub(super) is_oldest: bool,
    /// All other members, of whatever role.
    pub(super) others: BTreeSet<UniqueAddress>,
    /// When a member was last declared dead.
    pub(super) lost_at: Option<Instant>,
    /// The highest number that a run has had, as far as members know.
    pub(super) number: u64,
}

/// What the service does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Ask these members. Answers to an earlier round do not count any more.
    Ask { of: Vec<UniqueAddress>, round: u64, number: u64 },
    /// Run it.
    Start { number: u64 },
    /// End it: let it finish what it has, unless this node is out of the cluster, and has no time.
    Stop { at_once: bool, why: &'static str },
}

/// What becomes of a claim of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Now(Answer),
    /// It is free as soon as it has stopped here.
    WhenStopped,
}

#[derive(Debug)]
pub(super) struct Candidate {
    phase: Phase,
    facts: ClusterFacts,
    round: u64,
    numbers: Numbers,
    /// Nothing is claimed before: another one has it, or is about to, or the last run has just
    /// failed.
    rests_until: Option<Instant>,
    margin: Duration,
}

/// What a node has heard of the numbers of a singleton, whether it would run it or not.
#[derive(Debug, Clone, Default)]
pub(super) struct Numbers {
    highest: u64,
    /// The last claim that was let through, and the highest number before it: who has not got the
    /// answer asks the same again.
    granted: Option<(Age, u64, u64)>,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    Claiming { number: u64, missing: BTreeSet<UniqueAddress>, again_at: Instant },
    Running { number: u64 },
    Ending,
}

impl Candidate {
    /// `margin` is the time that a node which was declared dead may need to notice it.
    pub(super) fn new(margin: Duration, numbers: Numbers) -> Self {
        let facts = ClusterFacts::default();
        Self { phase: Phase::Idle, facts, round: 0, numbers, rests_until: None, margin }
    }

    /// Looks at the cluster as it is; `clock` is the millisecond since 1970.
    pub(super) fn look(
        &mut self,
        now: Instant,
        clock: u64,
        facts: ClusterFacts,
        steps: &mut Vec<Step>,
    ) {
        self.numbers.highest = self.numbers.highest.max(facts.number);
        // What was running, or granted, was so in another cluster.
        let is_out = facts.incarnation.is_none() || facts.incarnation != self.facts.incarnation;
        self.facts = facts;
        let may_run = self.facts.own.is_some() && self.facts.is_oldest;
        match &mut self.phase {
            Phase::Running { .. } if is_out => {
                self.phase = Phase::Ending;
                steps.push(Step::Stop { at_once: true, why: OUT });
            }
            Phase::Running { number } if *number < self.facts.number => {
                self.phase = Phase::Ending;
                steps.push(Step::Stop { at_once: false, why: LATER_RUN });
            }
            Phase::Running { .. } | Phase::Ending => {}
            Phase::Idle if may_run && self.rests_until.is_none_or(|until| until <= now) => {
                self.claim(now, clock, steps);
            }
            Phase::Idle => {}
            Phase::Claiming { .. } if is_out || !may_run => self.phase = Phase::Idle,
            Phase::Claiming { .. } => self.go_on_claiming(now, steps),
        }
    }

    fn claim(&mut self, now: Instant, clock: u64, steps: &mut Vec<Step>) {
        self.round += 1;
        let (round, number) = (self.round, clock.max(self.numbers.highest + 1));
        let missing = self.facts.others.clone();
        let of: Vec<_> = missing.iter().cloned().collect();
        self.phase = Phase::Claiming { number, missing, again_at: now + AGAIN_AFTER };
        if !of.is_empty() {
            steps.push(Step::Ask { of, round, number });
        }
        self.start_if_free(now, steps);
    }

    /// Asks those once more that have not answered for a while, and are still members.
    fn go_on_claiming(&mut self, now: Instant, steps: &mut Vec<Step>) {
        let Phase::Claiming { number, missing, again_at } = &mut self.phase else { return };
        // One that has joined since asks this node before it runs anything.
        if missing.iter().any(|node| !self.facts.others.contains(node)) {
            // One has gone without an answer, and only who has removed it may know that it still
            // runs: all are asked anew.
            self.phase = Phase::Idle;
            return;
        }
        if now >= *again_at {
            *again_at = now + AGAIN_AFTER;
            let of = missing.iter().cloned().collect();
            steps.push(Step::Ask { of, round: self.round, number: *number });
        }
        self.start_if_free(now, steps);
    }

    fn start_if_free(&mut self, now: Instant, steps: &mut Vec<Step>) {
        let Phase::Claiming { number, missing, .. } = &self.phase else { return };
        let is_early = is_early(now, self.facts.lost_at, self.margin);
        if missing.is_empty() && !is_early && *number > self.numbers.highest {
            let number = *number;
            (self.phase, self.numbers.highest) = (Phase::Running { number }, number);
            steps.push(Step::Start { number });
        } else if missing.is_empty() && *number <= self.numbers.highest {
            // Somebody knows a higher one: asked again, with one above that.
            self.phase = Phase::Idle;
        }
    }

    /// Takes what a member answers.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        (from, round): (&UniqueAddress, u64),
        answer: Answer,
        steps: &mut Vec<Step>,
    ) {
        let (Answer::Free { number } | Answer::Taken { number }) = answer;
        self.numbers.highest = self.numbers.highest.max(number);
        let Phase::Claiming { missing, .. } = &mut self.phase else { return };
        if round != self.round {
            return;
        }
        match answer {
            Answer::Free { .. } => {
                missing.remove(from);
                self.start_if_free(now, steps);
            }
            Answer::Taken { .. } => self.rest(now),
        }
    }

    /// Rules on the claim of another member.
    pub(super) fn claimed(
        &mut self,
        now: Instant,
        claim: &Claim,
        steps: &mut Vec<Step>,
    ) -> Verdict {
        let number = self.numbers.highest;
        if is_early(now, self.facts.lost_at, self.margin) {
            return Verdict::Now(Answer::Taken { number });
        }
        let is_younger = self.facts.own.as_ref().is_some_and(|own| *own < claim.age);
        match &self.phase {
            Phase::Running { .. } | Phase::Claiming { .. } if is_younger => {
                return Verdict::Now(Answer::Taken { number });
            }
            Phase::Idle if is_younger && self.facts.is_oldest => {
                return Verdict::Now(Answer::Taken { number });
            }
            Phase::Running { .. } => {
                self.phase = Phase::Ending;
                steps.push(Step::Stop { at_once: false, why: "another member takes it over" });
            }
            // What others have said to this node's claim is void now.
            Phase::Claiming { .. } => self.rest(now),
            Phase::Idle | Phase::Ending => {}
        }
        let number = self.numbers.grant(claim);
        match self.phase {
            Phase::Ending => Verdict::WhenStopped,
            _ => Verdict::Now(Answer::Free { number }),
        }
    }

    fn rest(&mut self, now: Instant) {
        (self.phase, self.rests_until) = (Phase::Idle, Some(now + AGAIN_AFTER));
    }

    /// Notes that the run has ended, by itself or because it was stopped.
    pub(super) fn stopped(&mut self, now: Instant) -> Answer {
        if matches!(self.phase, Phase::Running { .. }) {
            self.rests_until = Some(now + RESTART_AFTER);
        }
        self.phase = Phase::Idle;
        let granted = self.numbers.granted.as_ref();
        Answer::Free { number: granted.map_or(self.numbers.highest, |(.., before)| *before) }
    }

    /// Returns what it has heard of the numbers, for the next one.
    pub(super) fn into_numbers(self) -> Numbers {
        self.numbers
    }

    /// Returns how long it begins nowhere yet, if who was lost to the cluster may still run it.
    pub(super) fn waits_for_the_dead(&self, now: Instant) -> Option<Duration> {
        (self.facts.lost_at? + self.margin).checked_duration_since(now)
    }

    /// Returns whom this node waits for; none unless it claims the singleton.
    pub(super) fn waits_for(&self) -> Option<&BTreeSet<UniqueAddress>> {
        match &self.phase {
            Phase::Claiming { missing, .. } => Some(missing),
            _ => None,
        }
    }
}

impl Numbers {
    /// Rules on a claim where nobody would run it.
    pub(super) fn rule(&mut self, claim: &Claim, is_early: bool) -> Answer {
        match is_early {
            true => Answer::Taken { number: self.highest },
            false => Answer::Free { number: self.grant(claim) },
        }
    }

    /// Lets a claim through; returns the highest number before it.
    fn grant(&mut self, claim: &Claim) -> u64 {
        let before = match &self.granted {
            Some((age, number, before)) if (age, *number) == (&claim.age, claim.number) => *before,
            _ => self.highest,
        };
        self.granted = Some((claim.age.clone(), claim.number, before));
        self.highest = self.highest.max(claim.number);
        before
    }
}

/// Returns whether a member that was declared dead may not have noticed yet: then nothing begins
/// anywhere.
pub(super) fn is_early(now: Instant, lost_at: Option<Instant>, margin: Duration) -> bool {
    lost_at.is_some_and(|at| now < at + margin)
}

impl RemoteMessage for Claim {
    const MANIFEST: &'static str = "tellwire.v1.Claim";
    type Codec = Bincode;
}

impl RemoteMessage for Answer {
    const MANIFEST: &'static str = "tellwire.v1.Claimed";
    type Codec = Bincode;
}

/// Why a run ends whose number is not the highest.
const LATER_RUN: &str =
    "it may have had a later run elsewhere, as in another cluster that this one has met";
pub(super) const OUT: &str =
    "others may go on without this node: it is out of its cluster, or not sure to stay";
/// The time before members are asked again that have not answered.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The time before a run that has ended by itself is followed by the next one.
const RESTART_AFTER: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests;
