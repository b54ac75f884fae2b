//! Model checking of the takeover with a database URL. A roster renews, loses or releases its
//! lease, while a contender reads the lease and takes it, in every possible order.
//!
//! Requests are delayed, links fail, and the database's clock steps. One row stands for both of the
//! cluster's leases, which a statement renews together.
//!
//! A tick stands for 2 s. A relay renews for five ticks and relies on three, and a contender
//! watches for three.

use stateright::{Checker, Model, Property};

#[test]
fn one_cluster_serves_and_a_contender_takes_over_in_time() {
    assert_eq!(violations(None), [""; 0]);
}

#[test]
fn every_rule_of_the_takeover_is_needed() {
    for (rule, property) in [
        (Rule::RenewalChangesRow, EXCLUSIVITY),
        (Rule::TakeoverComparesRow, EXCLUSIVITY),
        (Rule::ContenderWatches, EXCLUSIVITY),
        (Rule::ReleaseAwaitsHold, EXCLUSIVITY),
        (Rule::RenewalSparesReleased, RELEASE),
        (Rule::OnlyQuorumRenews, LIVENESS),
        (Rule::WatchSurvivesOutages, LIVENESS),
    ] {
        assert!(violations(Some(rule)).contains(&property), "{rule:?}");
    }
}

fn violations(without: Option<Rule>) -> Vec<&'static str> {
    Takeover { without }.checker().spawn_bfs().join().discoveries().into_keys().collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    RenewalChangesRow,
    TakeoverComparesRow,
    ContenderWatches,
    ReleaseAwaitsHold,
    RenewalSparesReleased,
    OnlyQuorumRenews,
    WatchSurvivesOutages,
}

struct Takeover {
    without: Option<Rule>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    holder: Holder,
    /// The ticks until the lease expires, by the database's clock.
    lease: u8,
    roster: Roster,
    /// The ticks for which any relay relies on its latest renewal.
    relies: u8,
    /// Whether a seat has a grant, which lasts until the next tick.
    is_granted: bool,
    /// The age of a renewal that is on its way to the database.
    delayed: Option<u8>,
    contender: Contender,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Holder {
    #[default]
    Roster,
    Nobody,
    Contender,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Roster {
    #[default]
    HasQuorum,
    LacksQuorum,
    Closed,
    /// The hold of the closed roster has passed.
    Ended,
    Released,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Contender {
    is_cut_off: bool,
    has_read: bool,
    /// Whether the row is as the contender has last read it.
    is_current: bool,
    watched: u8,
    /// The ticks with the database since the roster last had a quorum.
    waited: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Tick,
    AdvanceClock,
    RewindClock,
    ToggleQuorum,
    Close,
    Release,
    Grant,
    SendRenewal,
    ApplyRenewal,
    LoseRenewal,
    ToggleLink,
    Read,
    Take,
}

impl Model for Takeover {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State { lease: LEASE, relies: RELIED_ON, ..State::default() }]
    }

    fn actions(&self, _: &State, steps: &mut Vec<Step>) {
        steps.extend([
            Step::Tick,
            Step::AdvanceClock,
            Step::RewindClock,
            Step::ToggleQuorum,
            Step::Close,
            Step::Release,
        ]);
        steps.extend([Step::Grant, Step::SendRenewal, Step::ApplyRenewal, Step::LoseRenewal]);
        steps.extend([Step::ToggleLink, Step::Read, Step::Take]);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        self.apply(&mut next, step)?;
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXCLUSIVITY, |_, state: &State| {
                !(state.is_granted && state.holder == Holder::Contender)
            }),
            Property::always(RELEASE, |_, state: &State| {
                !(state.roster == Roster::Released && state.holder == Holder::Roster)
            }),
            Property::always(LIVENESS, |_, state: &State| state.contender.waited <= MAX_WAIT),
        ]
    }
}

impl Takeover {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Applies a step, or returns `None` if the step is not possible.
    fn apply(&self, state: &mut State, step: Step) -> Option<()> {
        let has_quorum = state.roster == Roster::HasQuorum;
        let lacks_quorum = state.roster == Roster::LacksQuorum;
        match step {
            Step::Tick => self.tick(state)?,
            Step::AdvanceClock => state.lease = state.lease.saturating_sub(CLOCK_STEP),
            // A step back during a takeover only delays the expiry, by the size of the step.
            Step::RewindClock if has_quorum => {
                state.lease = (state.lease + 1).min(LEASE);
            }
            Step::ToggleQuorum if has_quorum => state.roster = Roster::LacksQuorum,
            Step::ToggleQuorum if lacks_quorum => {
                (state.roster, state.contender.waited) = (Roster::HasQuorum, 0);
            }
            Step::Close if has_quorum => state.roster = Roster::Closed,
            Step::Release => self.release(state)?,
            Step::Grant => state.is_granted |= has_quorum && state.relies > 0,
            Step::SendRenewal
                if has_quorum || lacks_quorum && !self.has(Rule::OnlyQuorumRenews) =>
            {
                state.delayed.get_or_insert(0);
            }
            Step::ApplyRenewal => self.renew(state)?,
            Step::LoseRenewal => state.delayed = None,
            Step::ToggleLink => {
                state.contender.is_cut_off ^= true;
                if !self.has(Rule::WatchSurvivesOutages) {
                    state.contender.watched = 0;
                }
            }
            Step::Read => state.contender.read()?,
            Step::Take if self.may_take(state) => state.holder = Holder::Contender,
            _ => return None,
        }
        Some(())
    }

    fn renew(&self, state: &mut State) -> Option<()> {
        let age = state.delayed.take()?;
        if state.holder == Holder::Nobody && !self.has(Rule::RenewalSparesReleased) {
            state.holder = Holder::Roster;
        }
        if state.holder == Holder::Roster {
            let is_changed = state.lease != LEASE || self.has(Rule::RenewalChangesRow);
            state.contender.is_current &= !is_changed;
            (state.lease, state.relies) = (LEASE, state.relies.max(RELIED_ON - age));
        }
        Some(())
    }

    fn release(&self, state: &mut State) -> Option<()> {
        let is_early = state.roster == Roster::Closed && !self.has(Rule::ReleaseAwaitsHold);
        (state.roster == Roster::Ended || is_early).then_some(())?;
        state.roster = Roster::Released;
        if state.holder == Holder::Roster {
            (state.holder, state.lease, state.contender.is_current) = (Holder::Nobody, 0, false);
        }
        Some(())
    }

    fn may_take(&self, state: &State) -> bool {
        let Contender { is_cut_off, is_current, watched, .. } = state.contender;
        let has_expired = state.lease == 0;
        let has_watched = watched == WATCH || !self.has(Rule::ContenderWatches);
        let is_unchanged = is_current || !self.has(Rule::TakeoverComparesRow);
        !is_cut_off
            && match state.holder {
                Holder::Roster => has_expired && has_watched && is_unchanged,
                Holder::Nobody => true,
                Holder::Contender => false,
            }
    }

    /// A contender that reaches the database reads, and takes what it may, before time advances.
    fn tick(&self, state: &mut State) -> Option<()> {
        let is_connected = !state.contender.is_cut_off;
        let is_done = state.contender.has_read && !self.may_take(state);
        (is_done || !is_connected).then_some(())?;
        let contender = &mut state.contender;
        if is_connected && state.holder != Holder::Contender {
            contender.watched = (contender.watched + 1).min(WATCH);
            let waits = state.roster != Roster::HasQuorum;
            contender.waited = (contender.waited + u8::from(waits)).min(MAX_WAIT + 1);
        }
        contender.has_read = false;
        state.lease = state.lease.saturating_sub(1);
        state.relies = state.relies.saturating_sub(1);
        state.is_granted = false;
        state.delayed = state.delayed.map(|age| age + 1).filter(|age| *age < RELIED_ON);
        if state.roster == Roster::Closed {
            state.roster = Roster::Ended;
        }
        Some(())
    }
}

impl Contender {
    fn read(&mut self) -> Option<()> {
        (!self.is_cut_off).then_some(())?;
        if !std::mem::replace(&mut self.is_current, true) {
            self.watched = 0;
        }
        self.has_read = true;
        Some(())
    }
}

const EXCLUSIVITY: &str = "no seat has a grant once the contender has the lease";
const RELEASE: &str = "a released lease stays free for the next cluster";
const LIVENESS: &str = "a contender takes the lease of a roster without a quorum in time";
const LEASE: u8 = 5;
const RELIED_ON: u8 = 3;
const WATCH: u8 = 3;
const CLOCK_STEP: u8 = 2;
/// A delayed renewal and its lease.
const MAX_WAIT: u8 = RELIED_ON - 1 + LEASE;
