//! Model checking of succession. A node outside the cluster contends for the cluster's lease, while
//! members restart and anybody loses or regains the backend in any order. The contender is a lost
//! member, or a stranger of which no member has ever heard.
//!
//! The cluster has an old seat, which relays, and a young seat. A tick stands for 5 s: the lease
//! lasts three ticks, work relies on it for two, and a contender waits for two. Within a tick, a
//! process that reaches the backend has made its request before time advances.

use stateright::{Checker, Model, Property};

#[test]
fn one_cluster_serves_and_keeps_its_lease_through_an_outage() {
    assert_eq!(violations(None), [""; 0]);
}

#[test]
fn every_rule_of_succession_is_needed() {
    for (rule, property) in [
        (Rule::CompleteClusterNeedsLease, EXCLUSIVITY),
        (Rule::WorkStopsBeforeExpiry, EXCLUSIVITY),
        (Rule::SucceededClusterEnds, EXCLUSIVITY),
        (Rule::ContenderWaits, PRECEDENCE),
        (Rule::YoungSeatRelays, LIVENESS),
    ] {
        assert!(violations(Some(rule)).contains(&property), "{rule:?}");
    }
}

fn violations(without: Option<Rule>) -> Vec<&'static str> {
    Succession { without }.checker().spawn_bfs().join().discoveries().into_keys().collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// Work needs the lease even if the cluster has lost no member.
    CompleteClusterNeedsLease,
    WorkStopsBeforeExpiry,
    SucceededClusterEnds,
    ContenderWaits,
    YoungSeatRelays,
}

struct Succession {
    without: Option<Rule>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    /// The old seat and the young seat.
    seats: [Seat; 2],
    /// The link of the node outside the cluster.
    contender: Link,
    is_contender_stranger: bool,
    is_held_by_successor: bool,
    /// The ticks until the lease expires.
    lease: u8,
    has_ended: bool,
    /// Whether the contender has taken the lease although a member reached the backend in time.
    was_displaced: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Seat {
    link: Link,
    /// The ticks for which the seat relies on its latest renewal.
    relies: u8,
}

/// A process's connection to the backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Link {
    /// The ticks since the connection came up, or `None` during an outage.
    up_for: Option<u8>,
    has_asked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Tick,
    Contend,
    ToggleContenderLink,
    ToggleLink(usize),
    Renew(usize),
    Restart(usize),
}

impl Model for Succession {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let seat = Seat { link: Link { up_for: Some(0), has_asked: true }, relies: RELIED_ON };
        let state = State { seats: [seat; 2], lease: LEASE, ..State::default() };
        vec![state, State { is_contender_stranger: true, ..state }]
    }

    fn actions(&self, _: &State, steps: &mut Vec<Step>) {
        steps.extend([Step::Tick, Step::Contend, Step::ToggleContenderLink]);
        for kind in [Step::ToggleLink, Step::Renew, Step::Restart] {
            steps.extend([0, 1].map(kind));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        self.apply(&mut next, step)?;
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXCLUSIVITY, |model: &Self, state: &State| {
                !(model.cluster_serves(state) && state.is_held_by_successor)
            }),
            Property::always(PRECEDENCE, |_, state: &State| !state.was_displaced),
            Property::always(LIVENESS, |model: &Self, state: &State| {
                let is_connected = |link: Link| link.up_for.is_some_and(|ticks| ticks > GRACE);
                let member_is_connected = state.seats.iter().any(|seat| is_connected(seat.link));
                !member_is_connected || state.is_held_by_successor || model.cluster_serves(state)
            }),
        ]
    }
}

impl Succession {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn cluster_serves(&self, state: &State) -> bool {
        let needs_lease = !state.is_contender_stranger || self.has(Rule::CompleteClusterNeedsLease);
        let [old, young] = &state.seats;
        let old_grants = old.relies > 0 || !needs_lease;
        let young_grants = young.relies > 0 && self.has(Rule::YoungSeatRelays);
        !state.has_ended && (old_grants || young_grants)
    }

    /// Applies a step, or returns `None` if the step is not possible.
    fn apply(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Tick => state.tick()?,
            Step::Contend => self.contend(state)?,
            Step::ToggleContenderLink => state.contender.toggle(),
            Step::ToggleLink(seat) => state.seats[seat].link.toggle(),
            Step::Renew(seat) => self.renew(state, seat)?,
            Step::Restart(seat) => {
                let up_for = state.seats[seat].link.up_for.map(|_| 0);
                state.seats[seat] = Seat { link: Link { up_for, has_asked: false }, relies: 0 };
            }
        }
        Some(())
    }

    fn renew(&self, state: &mut State, seat: usize) -> Option<()> {
        let seat = &mut state.seats[seat];
        seat.link.up_for?;
        seat.link.has_asked = true;
        if state.is_held_by_successor && self.has(Rule::SucceededClusterEnds) {
            state.has_ended = true;
        } else if !state.is_held_by_successor || state.lease == 0 {
            state.lease = LEASE;
            seat.relies = if self.has(Rule::WorkStopsBeforeExpiry) { RELIED_ON } else { LEASE + 1 };
        }
        Some(())
    }

    fn contend(&self, state: &mut State) -> Option<()> {
        let contender = &mut state.contender;
        let up_for = contender.up_for?;
        contender.has_asked = true;
        let has_waited = up_for >= GRACE || !self.has(Rule::ContenderWaits);
        if !state.is_held_by_successor && state.lease == 0 && has_waited {
            // A member is in time if it has reconnected within a tick of the contender.
            let is_in_time =
                |seat: &Seat| seat.link.up_for.is_some_and(|ticks| ticks + 1 >= up_for);
            state.was_displaced = state.seats.iter().any(is_in_time);
            state.is_held_by_successor = true;
        }
        if state.is_held_by_successor {
            state.lease = LEASE;
        }
        Some(())
    }
}

impl State {
    fn tick(&mut self) -> Option<()> {
        for link in self.seats.iter_mut().map(|seat| &mut seat.link).chain([&mut self.contender]) {
            (link.has_asked || link.up_for.is_none()).then_some(())?;
            let up_for = link.up_for.map(|ticks| (ticks + 1).min(GRACE + 1));
            *link = Link { up_for, has_asked: false };
        }
        for seat in &mut self.seats {
            seat.relies = seat.relies.saturating_sub(1);
        }
        self.lease = self.lease.saturating_sub(1);
        Some(())
    }
}

impl Link {
    fn toggle(&mut self) {
        *self = Self { up_for: self.up_for.xor(Some(0)), has_asked: false };
    }
}

const EXCLUSIVITY: &str = "a cluster that has a successor never serves";
const PRECEDENCE: &str = "a member that reconnects in time keeps the lease";
const LIVENESS: &str = "a cluster that reaches the backend serves, unless it has a successor";
const LEASE: u8 = 3;
const RELIED_ON: u8 = 2;
const GRACE: u8 = 2;
