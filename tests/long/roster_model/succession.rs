//! Model checking of succession. A lost member, or a seed that was never a member, contends for the
//! cluster's lease, while members restart and anybody loses or regains the backend in any order.
//! An operator may dismiss the seed while it is not running. The seed then starts only by asking
//! the members for admission, because a dismissal promises that it does not run out of their reach.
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
        (Rule::WorkStopsBeforeExpiry, EXCLUSIVITY),
        (Rule::LossesAreShared, EXCLUSIVITY),
        (Rule::JoinerAssumesLosses, EXCLUSIVITY),
        (Rule::AbsentSeedIsMissed, EXCLUSIVITY),
        (Rule::RequestEndsDismissal, EXCLUSIVITY),
        (Rule::DismissalsAreInherited, INDEPENDENCE),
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
    WorkStopsBeforeExpiry,
    LossesAreShared,
    JoinerAssumesLosses,
    AbsentSeedIsMissed,
    RequestEndsDismissal,
    DismissalsAreInherited,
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
    third: Third,
    /// The link of the third node, once that node runs outside the cluster.
    contender: Option<Link>,
    is_held_by_successor: bool,
    /// The ticks until the lease expires.
    lease: u8,
    has_ended: bool,
    /// Whether the contender has taken the lease although a member reached the backend in time.
    was_displaced: bool,
}

/// What the third node is to the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Third {
    /// A member that is no seed, and may have been lost.
    #[default]
    Member,
    /// A seed that was never a member.
    Seed,
    DismissedSeed,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Seat {
    link: Link,
    /// The ticks for which the seat relies on its latest renewal.
    relies: u8,
    /// Whether the cluster misses a member, or `None` until a joiner has been told.
    knows_loss: Option<bool>,
    knows_dismissal: bool,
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
    LoseMember,
    StartSeed,
    DismissSeed,
    Contend,
    ToggleContenderLink,
    ToggleLink(usize),
    Renew(usize),
    Restart(usize),
    LearnLosses(usize),
}

impl Model for Succession {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let link = Link { up_for: Some(0), has_asked: true };
        let seat = Seat { link, relies: RELIED_ON, knows_loss: Some(false), ..Seat::default() };
        let with = |third| State { seats: [seat; 2], third, lease: LEASE, ..State::default() };
        vec![with(Third::Member), with(Third::Seed)]
    }

    fn actions(&self, _: &State, steps: &mut Vec<Step>) {
        steps.extend([Step::Tick, Step::LoseMember, Step::Contend, Step::ToggleContenderLink]);
        steps.extend([Step::StartSeed, Step::DismissSeed]);
        for kind in [Step::ToggleLink, Step::Renew, Step::Restart, Step::LearnLosses] {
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
            Property::always(INDEPENDENCE, |model: &Self, state: &State| {
                let is_informed = state.seats.iter().all(|seat| seat.knows_loss.is_some());
                state.third != Third::DismissedSeed || !is_informed || model.cluster_serves(state)
            }),
        ]
    }
}

impl Succession {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn cluster_serves(&self, state: &State) -> bool {
        let counts_seed = state.third != Third::Member && self.has(Rule::AbsentSeedIsMissed);
        let may_be_succeeded = |seat: &Seat| {
            seat.knows_loss.unwrap_or(self.has(Rule::JoinerAssumesLosses))
                || (counts_seed && !seat.knows_dismissal)
        };
        let [old, young] = &state.seats;
        let old_grants = old.relies > 0 || !may_be_succeeded(old);
        let young_grants = young.relies > 0 && self.has(Rule::YoungSeatRelays);
        !state.has_ended && (old_grants || young_grants)
    }

    /// Applies a step, or returns `None` if the step is not possible.
    fn apply(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Tick => state.tick()?,
            Step::LoseMember => {
                (state.third == Third::Member && state.contender.is_none()).then_some(())?;
                state.contender = Some(Link::default());
                for seat in &mut state.seats {
                    seat.knows_loss = Some(true);
                }
            }
            Step::StartSeed => {
                (state.third != Third::Member && state.contender.is_none()).then_some(())?;
                (state.third, state.contender) = (Third::Seed, Some(Link::default()));
                // The request is recorded as a loss too, but that is forgotten after an hour.
                for seat in &mut state.seats {
                    seat.knows_dismissal &= !self.has(Rule::RequestEndsDismissal);
                }
            }
            Step::DismissSeed => {
                (state.third == Third::Seed && state.contender.is_none()).then_some(())?;
                state.third = Third::DismissedSeed;
                for seat in &mut state.seats {
                    seat.knows_dismissal = true;
                }
            }
            Step::Contend => self.contend(state)?,
            Step::ToggleContenderLink => state.contender.as_mut()?.toggle(),
            Step::ToggleLink(seat) => state.seats[seat].link.toggle(),
            Step::Renew(seat) => self.renew(state, seat)?,
            Step::Restart(seat) => {
                let link = state.seats[seat].link;
                let link = Link { up_for: link.up_for.map(|_| 0), has_asked: false };
                let knows_loss = (!self.has(Rule::LossesAreShared)).then_some(false);
                state.seats[seat] = Seat { link, knows_loss, ..Seat::default() };
            }
            Step::LearnLosses(seat) => {
                let teller = state.seats[1 - seat];
                let seat = &mut state.seats[seat];
                seat.knows_loss.is_none().then_some(())?;
                seat.knows_loss = Some(teller.knows_loss?);
                seat.knows_dismissal |=
                    teller.knows_dismissal && self.has(Rule::DismissalsAreInherited);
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
        let contender = state.contender.as_mut()?;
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
        for link in self.seats.iter_mut().map(|seat| &mut seat.link).chain(&mut self.contender) {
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
const INDEPENDENCE: &str = "a cluster that has dismissed its absent seed needs no backend";
const LEASE: u8 = 3;
const RELIED_ON: u8 = 2;
const GRACE: u8 = 2;
