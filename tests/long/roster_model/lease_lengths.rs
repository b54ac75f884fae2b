//! A model of leases that grow and shrink. One node, the successor, proposes every change, and in
//! the end evicts a relay.
//!
//! The other model shows that an epoch is confirmed only before the next one is decided.

use stateright::{Checker, Model, Property};

#[test]
fn evicted_relay_has_no_lease_after_the_hold() {
    assert!(!finds_overlap(None));
}

#[test]
fn every_rule_is_needed() {
    for rule in [Rule::ShrinkingHolds, Rule::HoldIsCarriedOver, Rule::GrowthFromConfirmation] {
        assert!(finds_overlap(Some(rule)), "{rule:?}");
    }
}

fn finds_overlap(without: Option<Rule>) -> bool {
    !Protocol { without }.checker().spawn_bfs().join().discoveries().is_empty()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    ShrinkingHolds,
    HoldIsCarriedOver,
    /// A longer lease counts from the latest confirmed round, not from when the relay learns of it.
    GrowthFromConfirmation,
}

struct Protocol {
    without: Option<Rule>,
}

/// All times are in ticks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    /// The lease of each epoch in which the relay has a seat.
    leases: [u8; EPOCHS],
    latest: usize,
    is_evicted: bool,
    /// What remains of the successor's hold.
    hold: u8,
    /// The epoch that the relay knows.
    known: usize,
    /// The age of the relay's latest confirmed round, up to the longest lease.
    confirmed_ago: u8,
    /// What remains of the relay's lease.
    lease: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    SetLease(u8),
    Evict,
    Confirm,
    Learn(usize),
    Tick,
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State { leases: [1; EPOCHS], confirmed_ago: LONGEST_LEASE, ..State::default() }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.push(Step::Tick);
        steps.extend((state.known + 1..=state.latest).map(Step::Learn));
        if !state.is_evicted {
            steps.push(Step::Evict);
            steps.extend((state.known == state.latest).then_some(Step::Confirm));
            steps.extend(
                (1..=LONGEST_LEASE).filter(|_| state.latest + 1 < EPOCHS).map(Step::SetLease),
            );
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let has = |rule| self.without != Some(rule);
        let mut next = *state;
        let current = state.leases[state.latest];
        let carried = if has(Rule::HoldIsCarriedOver) { state.hold } else { 0 };
        match step {
            Step::SetLease(lease) => {
                next.latest += 1;
                next.leases[next.latest] = lease;
                let needs_hold = lease < current && has(Rule::ShrinkingHolds);
                next.hold = carried.max(if needs_hold { current } else { 0 });
            }
            Step::Evict => (next.is_evicted, next.hold) = (true, carried.max(current)),
            Step::Confirm => (next.confirmed_ago, next.lease) = (0, state.lease.max(current)),
            Step::Learn(epoch) => {
                let age = if has(Rule::GrowthFromConfirmation) { state.confirmed_ago } else { 0 };
                next.known = epoch;
                next.lease = state.lease.max(state.leases[epoch].saturating_sub(age));
            }
            Step::Tick => {
                next.confirmed_ago = LONGEST_LEASE.min(state.confirmed_ago + 1);
                (next.hold, next.lease) =
                    (state.hold.saturating_sub(1), state.lease.saturating_sub(1));
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("no evicted relay has a lease after the hold", |_, state: &State| {
            !state.is_evicted || state.hold > 0 || state.lease == 0
        })]
    }
}

const EPOCHS: usize = 5;
const LONGEST_LEASE: u8 = 4;
