//! Singleton election: the state machine that decides when this node may run a singleton. The
//! machine performs no I/O and reads no clock.
//!
//! The protocol is Ricart-Agrawala mutual exclusion, with priority for the oldest member. A
//! candidate sends a claim to all other members. The candidate starts the singleton once every
//! member has answered that it is not running the singleton, and will send its own claim before
//! doing so.
//!
//! ```text
//!          oldest standby        all answers Free          older claimant, or
//!                                                          membership lost
//!   Idle ───────────────▶ Claiming ───────────▶ Running ─────────────────▶ Stopping ─▶ Idle
//!    ▲                        │
//!    └── an answer is Taken ──┘
//! ```
//!
//! Two nodes cannot run the singleton at once. A node that answers "free" discards all answers that
//! it has received, and must ask the claimant before it can start the singleton itself.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::address::{Address, UniqueAddress};
use crate::codec::{Bincode, RemoteMessage};

/// A request to a member for permission to run a singleton.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) name: String,
    /// The proposed run number.
    pub(super) number: u64,
    pub(super) age: Age,
}

/// A member's answer to a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The member is not running the singleton, and will send a claim before doing so. `number` is
    /// the highest run number that the member knew before this claim.
    Free { number: u64 },
    /// The claim is refused: the member is older and is running or about to run the singleton, or a
    /// downed node may still be running it.
    Taken { number: u64 },
}

/// The priority of a candidate. The candidate with the lowest value is the oldest, and runs the
/// singleton.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Age {
    pub(super) up_number: u32,
    pub(super) address: Address,
}

/// This node's view of the cluster, as input to the state machine.
#[derive(Debug, Clone, Default)]
pub(super) struct ClusterFacts {
    /// This node's priority, or `None` if the node is not eligible, for example because it lacks
    /// the role or is leaving.
    pub(super) local_age: Option<Age>,
    /// This node's incarnation as a member, or `None` if the node is not a member.
    pub(super) incarnation: Option<u64>,
    /// Whether no older member is on standby.
    pub(super) is_oldest: bool,
    /// All other members, regardless of role. With a roster, all other seats.
    pub(super) others: BTreeSet<UniqueAddress>,
    /// The time at which a member was last downed.
    pub(super) last_downed_at: Option<Instant>,
    /// The highest run number recorded in the shared state table.
    pub(super) number: u64,
    /// The run numbers that the roster allows, or `None` without a roster.
    pub(super) allowed_numbers: Option<Range<u64>>,
    /// The time until which a member that was evicted from the roster may still have a lease.
    pub(super) hold_until: Option<Instant>,
    /// The token with which the roster holds the backend's lease.
    pub(super) anchor: Option<u64>,
    /// Whether this node has no lease.
    pub(super) is_suspended: bool,
}

/// An action that the state machine asks the service to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a claim to these members. Answers from earlier rounds are ignored.
    SendClaims { members: Vec<UniqueAddress>, round: u64, number: u64 },
    /// Start the singleton.
    Start { number: u64 },
    /// Stop the singleton. The actor drains its mailbox first, unless `immediate` is set, as when
    /// this node is out of the cluster.
    Stop { immediate: bool, reason: &'static str },
}

/// The decision about another node's claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Now(Answer),
    /// The claim is granted as soon as the local run has stopped.
    WhenStopped,
}

#[derive(Debug)]
pub(super) struct Candidate {
    phase: Phase,
    facts: ClusterFacts,
    round: u64,
    numbers: RunNumbers,
    /// The end of the backoff before the next claim. Set when another node runs or is about to run
    /// the singleton, or when the last run has just failed.
    backoff_until: Option<Instant>,
    margin: Duration,
}

/// The run numbers of a singleton that a node has seen. Nodes that are not candidates track the
/// numbers too.
#[derive(Debug, Clone, Default)]
pub(super) struct RunNumbers {
    highest: u64,
    /// The last granted claim. A claimant whose answer was lost repeats the claim, and must get the
    /// same answer.
    granted: Option<Grant>,
}

/// A claim that this node has granted.
#[derive(Debug, Clone)]
struct Grant {
    claimant: Age,
    /// The claimed run number.
    number: u64,
    /// The highest run number known before the claim.
    highest_before: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    Claiming {
        number: u64,
        missing: BTreeSet<UniqueAddress>,
        resend_at: Instant,
        /// The hold at the start of the claim. A member that is evicted later has either answered,
        /// or cannot have started a run without this node's answer.
        hold_until: Option<Instant>,
    },
    Running {
        number: u64,
    },
    Stopping,
}

impl Candidate {
    /// Creates an idle candidate. `margin` is the time that a downed node may need to notice that
    /// it was downed.
    pub(super) fn new(margin: Duration, numbers: RunNumbers) -> Self {
        let facts = ClusterFacts::default();
        Self { phase: Phase::Idle, facts, round: 0, numbers, backoff_until: None, margin }
    }

    /// Advances the state machine with the current view of the cluster. `wall_clock_ms` is the
    /// wall-clock time in milliseconds since the Unix epoch.
    pub(super) fn update(
        &mut self,
        now: Instant,
        wall_clock_ms: u64,
        facts: ClusterFacts,
        actions: &mut Vec<Action>,
    ) {
        self.numbers.highest = self.numbers.highest.max(facts.number);
        // Runs and grants are valid only within the membership in which they began.
        let membership_changed =
            facts.incarnation.is_none() || facts.incarnation != self.facts.incarnation;
        // A claim has asked either the members or the seats, and never another cluster.
        let has_switched = facts.allowed_numbers.is_some() != self.facts.allowed_numbers.is_some()
            || facts.anchor != self.facts.anchor;
        // The refusal that has caused a backoff may have come from a seat that is now gone.
        if facts.allowed_numbers.is_some() && !self.facts.others.is_subset(&facts.others) {
            self.backoff_until = None;
        }
        self.facts = facts;
        let may_run = self.facts.local_age.is_some() && self.facts.is_oldest;
        match &mut self.phase {
            Phase::Running { .. } if membership_changed => {
                self.phase = Phase::Stopping;
                actions.push(Action::Stop { immediate: true, reason: MEMBERSHIP_LOST });
            }
            Phase::Running { number } if *number < self.facts.number => {
                self.phase = Phase::Stopping;
                actions.push(Action::Stop { immediate: false, reason: SUPERSEDED });
            }
            Phase::Running { .. } | Phase::Stopping | Phase::Idle => {}
            Phase::Claiming { .. } if membership_changed || has_switched || !may_run => {
                self.phase = Phase::Idle;
            }
            Phase::Claiming { .. } => self.continue_claim(now, actions),
        }
        let is_due = self.backoff_until.is_none_or(|until| until <= now);
        if self.phase == Phase::Idle && may_run && is_due {
            self.start_claim(now, wall_clock_ms, actions);
        }
    }

    fn start_claim(&mut self, now: Instant, wall_clock_ms: u64, actions: &mut Vec<Action>) {
        self.round += 1;
        let round = self.round;
        let lowest = self.facts.allowed_numbers.as_ref().map_or(0, |allowed| allowed.start);
        let number = wall_clock_ms.max(self.numbers.highest + 1).max(lowest);
        let missing = self.facts.others.clone();
        let members: Vec<_> = missing.iter().cloned().collect();
        let resend_at = now + CLAIM_RETRY_DELAY;
        self.phase =
            Phase::Claiming { number, missing, resend_at, hold_until: self.facts.hold_until };
        if !members.is_empty() {
            actions.push(Action::SendClaims { members, round, number });
        }
        self.start_if_free(now, actions);
    }

    /// Continues a claim, and periodically resends it to the members that have not answered.
    fn continue_claim(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Phase::Claiming { number, missing, resend_at, .. } = &mut self.phase else { return };
        // A member that joined after the claim need not be asked, because that member asks this
        // node before starting a run.
        if missing.iter().any(|node| !self.facts.others.contains(node)) {
            // A member was removed without answering. Only the node that removed the member may
            // know that it is still running, so restart the claim and ask all members again.
            self.phase = Phase::Idle;
            return;
        }
        if now >= *resend_at {
            *resend_at = now + CLAIM_RETRY_DELAY;
            let members = missing.iter().cloned().collect();
            actions.push(Action::SendClaims { members, round: self.round, number: *number });
        }
        self.start_if_free(now, actions);
    }

    fn start_if_free(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Phase::Claiming { number, missing, hold_until, .. } = &self.phase else { return };
        let in_margin = is_within_margin(now, self.facts.last_downed_at, self.margin);
        let is_allowed =
            self.facts.allowed_numbers.as_ref().is_none_or(|allowed| *number < allowed.end);
        let is_held = hold_until.is_some_and(|until| now < until);
        let may_start = is_allowed && !in_margin && !is_held && !self.facts.is_suspended;
        if missing.is_empty() && may_start && *number > self.numbers.highest {
            let number = *number;
            (self.phase, self.numbers.highest) = (Phase::Running { number }, number);
            actions.push(Action::Start { number });
        } else if missing.is_empty() && *number <= self.numbers.highest {
            // A member knows an equal or higher run number, so restart the claim with a higher
            // number.
            self.phase = Phase::Idle;
        }
    }

    /// Processes a member's answer to this node's claim.
    pub(super) fn on_answer(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        round: u64,
        answer: Answer,
        actions: &mut Vec<Action>,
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
                self.start_if_free(now, actions);
            }
            Answer::Taken { .. } => self.back_off(now),
        }
    }

    /// Decides on another member's claim.
    pub(super) fn on_claim(
        &mut self,
        now: Instant,
        claim: &Claim,
        actions: &mut Vec<Action>,
    ) -> Verdict {
        let number = self.numbers.highest;
        if is_within_margin(now, self.facts.last_downed_at, self.margin) {
            return Verdict::Now(Answer::Taken { number });
        }
        let claimant_is_younger =
            self.facts.local_age.as_ref().is_some_and(|local_age| *local_age < claim.age);
        match &self.phase {
            Phase::Running { .. } | Phase::Claiming { .. } if claimant_is_younger => {
                return Verdict::Now(Answer::Taken { number });
            }
            Phase::Idle if claimant_is_younger && self.facts.is_oldest => {
                return Verdict::Now(Answer::Taken { number });
            }
            Phase::Running { .. } => {
                self.phase = Phase::Stopping;
                actions.push(Action::Stop {
                    immediate: false,
                    reason: "another member is taking over",
                });
            }
            // Yielding invalidates the answers to this node's own claim.
            Phase::Claiming { .. } => self.back_off(now),
            Phase::Idle | Phase::Stopping => {}
        }
        let number = self.numbers.grant(claim);
        match self.phase {
            Phase::Stopping => Verdict::WhenStopped,
            _ => Verdict::Now(Answer::Free { number }),
        }
    }

    fn back_off(&mut self, now: Instant) {
        (self.phase, self.backoff_until) = (Phase::Idle, Some(now + CLAIM_RETRY_DELAY));
    }

    /// Notes that the run or the claim has ended, by itself or on request. Returns the answer for
    /// the claimants that were waiting for the stop.
    pub(super) fn on_stopped(&mut self, now: Instant) -> Answer {
        // An aborted claim backs off too. Otherwise, each answer to it would cause another claim
        // for as long as the reason for the abort lasts.
        if matches!(self.phase, Phase::Running { .. } | Phase::Claiming { .. }) {
            self.backoff_until = Some(now + RESTART_DELAY);
        }
        self.phase = Phase::Idle;
        let granted = self.numbers.granted.as_ref();
        Answer::Free { number: granted.map_or(self.numbers.highest, |grant| grant.highest_before) }
    }

    /// Returns the known run numbers, for use by a later candidate on this node.
    pub(super) fn into_numbers(self) -> RunNumbers {
        self.numbers
    }

    /// Returns the remainder of the safety margin during which a downed node may still be running
    /// the singleton, or `None` outside the margin.
    pub(super) fn remaining_margin(&self, now: Instant) -> Option<Duration> {
        (self.facts.last_downed_at? + self.margin).checked_duration_since(now)
    }

    /// Returns the end of the hold for which the current claim waits.
    pub(super) fn held_until(&self, now: Instant) -> Option<Instant> {
        let Phase::Claiming { hold_until, .. } = self.phase else { return None };
        hold_until.filter(|until| now < *until)
    }

    /// Returns the number of the current claim or run.
    pub(super) fn number(&self) -> Option<u64> {
        match self.phase {
            Phase::Claiming { number, .. } | Phase::Running { number } => Some(number),
            Phase::Idle | Phase::Stopping => None,
        }
    }

    /// Returns the members that have not answered the current claim, or `None` if no claim is in
    /// progress.
    pub(super) fn pending_members(&self) -> Option<&BTreeSet<UniqueAddress>> {
        match &self.phase {
            Phase::Claiming { missing, .. } => Some(missing),
            _ => None,
        }
    }
}

impl RunNumbers {
    /// Decides on a claim on a node that is not a candidate.
    pub(super) fn decide(&mut self, claim: &Claim, in_margin: bool) -> Answer {
        if in_margin {
            Answer::Taken { number: self.highest }
        } else {
            Answer::Free { number: self.grant(claim) }
        }
    }

    /// Grants a claim, and returns the highest run number known before the claim.
    fn grant(&mut self, claim: &Claim) -> u64 {
        let highest_before = match &self.granted {
            Some(grant) if grant.claimant == claim.age && grant.number == claim.number => {
                grant.highest_before
            }
            _ => self.highest,
        };
        self.granted =
            Some(Grant { claimant: claim.age.clone(), number: claim.number, highest_before });
        self.highest = self.highest.max(claim.number);
        highest_before
    }
}

/// Returns whether the safety margin after a downing is still running. During the margin, the
/// downed member may not have noticed, so no node may start the singleton.
pub(super) fn is_within_margin(
    now: Instant,
    last_downed_at: Option<Instant>,
    margin: Duration,
) -> bool {
    last_downed_at.is_some_and(|downed_at| now < downed_at + margin)
}

impl RemoteMessage for Claim {
    const MANIFEST: &'static str = "tellwire.v1.Claim";
    type Codec = Bincode;
}

impl RemoteMessage for Answer {
    const MANIFEST: &'static str = "tellwire.v1.Claimed";
    type Codec = Bincode;
}

/// The reason for stopping a run whose number is not the highest.
const SUPERSEDED: &str = "\
    a later run may have taken place elsewhere, for example in another cluster that this one has \
    met";
pub(super) const MEMBERSHIP_LOST: &str = "\
    other members may continue without this node: it is out of its cluster, or its membership is \
    uncertain";
/// The delay before a claim is resent to members that have not answered, or is repeated after a
/// refusal.
const CLAIM_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay before restarting a singleton whose run has ended by itself.
const RESTART_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests;
