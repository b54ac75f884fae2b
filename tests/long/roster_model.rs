//! Model checking of the roster's safety rules. Three nodes change their roster, take leases and
//! claim a singleton in every possible order.
//!
//! Any roster may follow any other, so every suspicion may be false. Steps interleave freely, which
//! covers loss, delay, pauses and crashes. Paxos is reduced to one proposal per epoch, which the
//! seats accept one by one, and a lease lasts one tick. A second model covers leases that grow and
//! shrink, a third covers succession, and a fourth covers the takeover with a database URL. The
//! random worlds in `proto/src/roster` cover competing proposals and clock drift.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "roster_model/lease_lengths.rs"]
mod lease_lengths;
#[path = "roster_model/succession.rs"]
mod succession;
#[path = "roster_model/takeover.rs"]
mod takeover;

use std::time::Duration;

use stateright::{Checker, Model, Property};
use tellwire::{Uid, UniqueAddress};
use tellwire_proto::roster::{Mode, Roster, Seat, Terms};

/// Guarantee: single-instance.
#[test]
fn replaced_activation_never_passes_its_gate() {
    // In the first roster, all nodes have seats. In the second, the third node is a newcomer.
    for first in [0b111, 0b011] {
        assert!(!finds_overlap(Protocol::new(first, None)), "{first:#b}");
    }
}

#[test]
fn replaced_activation_never_passes_its_gate_after_seats_lose_their_votes() {
    assert!(!finds_overlap(Protocol { retires_first: true, ..Protocol::new(0b111, None) }));
}

#[test]
fn every_rule_is_needed() {
    for rule in [
        Rule::NoConfirmationAfterAccepting,
        Rule::GrantWithinRelayLease,
        Rule::Hold,
        Rule::HoldIsCarriedOver,
        Rule::HoldAfterSkippedEpochs,
        Rule::AnswerOnlySeats,
        Rule::TieBreak,
    ] {
        let is_needed = |first| finds_overlap(Protocol::new(first, Some(rule)));
        assert!(is_needed(0b011) || is_needed(0b111), "{rule:?}");
    }
}

fn finds_overlap(protocol: Protocol) -> bool {
    !protocol.checker().threads(2).spawn_dfs().join().discoveries().is_empty()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    NoConfirmationAfterAccepting,
    GrantWithinRelayLease,
    Hold,
    HoldIsCarriedOver,
    HoldAfterSkippedEpochs,
    AnswerOnlySeats,
    TieBreak,
}

/// A set of nodes, with one bit for each.
type Nodes = u8;

struct Protocol {
    first: Nodes,
    without: Option<Rule>,
    /// Whether the first change takes the votes from some seats, instead of changing the seats.
    retires_first: bool,
    /// Whether a set of nodes (the second index) is a quorum of some voters (the first index).
    quorums: [[bool; 8]; 8],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    /// The seats of each decided epoch, and of the open proposal.
    seats: [Nodes; EPOCHS],
    /// The seats that have no vote from the second epoch on.
    retired: Nodes,
    /// The voters that have accepted each epoch or proposal.
    accepted: [Nodes; EPOCHS],
    /// The epochs and proposals that have a hold, with one bit for each.
    with_hold: u8,
    latest: u8,
    /// The epoch that each node knows.
    known: [u8; 3],
    leased: Nodes,
    /// The nodes that know of a hold, and pass it on to the next epoch.
    holding: Nodes,
    /// The nodes on which a new claim waits for a hold.
    waiting: Nodes,
    /// The epoch of the round that a relay has begun in this tick, and its confirmations.
    round: Option<(u8, Nodes)>,
    /// The seats of a round that was confirmed in the previous tick. Used only without a rule.
    expired_round: Nodes,
    /// The claimant, and the seats that have yet to answer.
    claim: Option<(u8, Nodes)>,
    /// Whether the claim waits for the hold that was in force when the claim began.
    is_claim_held: bool,
    running: Nodes,
    /// The running nodes whose activation has a successor.
    replaced: Nodes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Propose { proposer: u8, seats: Nodes },
    BeginRound(u8),
    Tick,
    Accept(u8),
    Learn { node: u8, epoch: u8 },
    Confirm(u8),
    TakeGrant(u8),
    Claim(u8),
    Answer(u8),
    Start,
    AbandonClaim,
    Stop(u8),
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        state.seats[0] = self.first;
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend([Step::Tick, Step::Start, Step::AbandonClaim]);
        steps.extend((0..=state.latest).map(Step::BeginRound));
        for node in 0..3 {
            let kinds = [
                Step::Accept,
                Step::Confirm,
                Step::TakeGrant,
                Step::Claim,
                Step::Answer,
                Step::Stop,
            ];
            steps.extend(kinds.map(|kind| kind(node)));
            let unknown = state.known[usize::from(node)] + 1..=state.latest;
            steps.extend(unknown.map(|epoch| Step::Learn { node, epoch }));
            if state.seats.get(usize::from(state.latest) + 1) == Some(&0) && state.is_current(node)
            {
                steps.extend((1..8).map(|seats| Step::Propose { proposer: node, seats }));
            }
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        self.apply(&mut next, step)?;
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("no replaced activation has a lease", |_, state: &State| {
            state.replaced & state.leased == 0
        })]
    }
}

impl Protocol {
    fn new(first: Nodes, without: Option<Rule>) -> Self {
        let is_quorum = |seats: Nodes, voters: Nodes| {
            let is_half = 2 * (voters & seats).count_ones() == seats.count_ones();
            let uids = members(voters & seats).map(|node| Uid::new(node.into()));
            roster(seats).is_quorum(&uids.collect()) || is_half && without == Some(Rule::TieBreak)
        };
        let sets = [0, 1, 2, 3, 4, 5, 6, 7];
        Self {
            first,
            without,
            retires_first: false,
            quorums: sets.map(|seats| sets.map(|voters| is_quorum(seats, voters))),
        }
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Returns the seats of the current round, if a quorum has confirmed the round.
    fn confirmed_seats(&self, state: &State) -> Nodes {
        let Some((epoch, voters)) = state.round else { return 0 };
        let seats = state.seats[usize::from(epoch)];
        if self.is_quorum(state, usize::from(epoch), voters) { seats } else { 0 }
    }

    fn is_quorum(&self, state: &State, epoch: usize, nodes: Nodes) -> bool {
        let voters = state.seats[epoch] & !if epoch > 0 { state.retired } else { 0 };
        self.quorums[usize::from(voters)][usize::from(nodes)]
    }

    /// Applies a step, or returns `None` if the step is not possible.
    fn apply(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Propose { proposer, seats } => self.propose(state, proposer, seats)?,
            Step::Accept(node) => self.accept(state, node)?,
            Step::Learn { node, epoch } => self.learn(state, node, epoch),
            Step::BeginRound(epoch) => state.round = Some((epoch, 0)),
            Step::Confirm(node) => self.confirm(state, node)?,
            Step::TakeGrant(node) => {
                let granted = self.confirmed_seats(state) | state.expired_round;
                state.leased |= granted & state.own_seat(node);
            }
            Step::Tick => {
                let outlives = !self.has(Rule::GrantWithinRelayLease);
                state.expired_round = if outlives { self.confirmed_seats(state) } else { 0 };
                (state.leased, state.holding, state.waiting) = (0, 0, 0);
                (state.round, state.is_claim_held) = (None, false);
            }
            Step::Claim(node) => {
                let seat = state.own_seat(node);
                (state.claim.is_none() && seat & !state.running != 0).then_some(())?;
                state.claim = Some((node, state.seats_known_to(node) & !seat));
                state.is_claim_held = has(state.waiting, node);
            }
            Step::Answer(node) => {
                let (claimant, missing) = state.claim?;
                let is_seat =
                    has(state.seats_known_to(node), claimant) || !self.has(Rule::AnswerOnlySeats);
                (is_seat && !has(state.running, node)).then_some(())?;
                state.claim = Some((claimant, missing & !(1 << node)));
            }
            Step::Start => {
                let (node, missing) = state.claim.take()?;
                (missing == 0 && has(state.leased, node) && !state.is_claim_held).then_some(())?;
                state.replaced = state.running;
                state.running |= 1 << node;
            }
            Step::AbandonClaim => (state.claim, state.is_claim_held) = (None, false),
            Step::Stop(node) => {
                state.running &= !(1 << node);
                state.replaced &= state.running;
            }
        }
        Some(())
    }

    fn learn(&self, state: &mut State, node: u8, epoch: u8) {
        let previous = std::mem::replace(&mut state.known[usize::from(node)], epoch);
        let hold = ((state.with_hold >> epoch) & 1) << node;
        let evicts = state.seats[usize::from(epoch - 1)] & !state.seats[usize::from(epoch)] != 0;
        state.holding |= hold;
        if evicts || previous + 1 < epoch && self.has(Rule::HoldAfterSkippedEpochs) {
            state.waiting |= hold;
        }
    }

    fn propose(&self, state: &mut State, proposer: u8, seats: Nodes) -> Option<()> {
        let current = state.seats[usize::from(state.latest)];
        if self.retires_first && state.latest == 0 {
            (state.seats[1], state.retired) = (current, current & !seats);
            return (state.retired != 0).then_some(());
        }
        let former = state.seats.iter().fold(0, |all, seats| all | seats) & !current;
        (seats != current && seats & former == 0 && seats & !state.retired != 0).then_some(())?;
        let evicts = current & !seats != 0 && self.has(Rule::Hold);
        let carries = has(state.holding, proposer) && self.has(Rule::HoldIsCarriedOver);
        state.seats[usize::from(state.latest) + 1] = seats;
        state.with_hold |= u8::from(evicts || carries) << (state.latest + 1);
        Some(())
    }

    fn accept(&self, state: &mut State, node: u8) -> Option<()> {
        let next = usize::from(state.latest) + 1;
        (*state.seats.get(next)? != 0 && state.is_current(node)).then_some(())?;
        state.accepted[next] |= 1 << node;
        if self.is_quorum(state, next - 1, state.accepted[next]) {
            state.latest += 1;
        }
        Some(())
    }

    fn confirm(&self, state: &mut State, node: u8) -> Option<()> {
        let (epoch, voters) = state.round?;
        let accepted = state.accepted.get(usize::from(epoch) + 1).copied().unwrap_or_default();
        let may_confirm = !has(accepted, node) || !self.has(Rule::NoConfirmationAfterAccepting);
        (state.known[usize::from(node)] == epoch && may_confirm).then_some(())?;
        state.round = Some((epoch, voters | state.own_seat(node)));
        // Further confirmations make no difference, so merge the states that differ only in them.
        if self.confirmed_seats(state) != 0 {
            state.round = Some((epoch, 0b111));
        }
        Some(())
    }
}

impl State {
    fn seats_known_to(&self, node: u8) -> Nodes {
        self.seats[usize::from(self.known[usize::from(node)])]
    }

    /// Returns the set with only `node` if the node believes that it has a seat, or the empty set.
    fn own_seat(&self, node: u8) -> Nodes {
        self.seats_known_to(node) & (1 << node)
    }

    /// Returns whether the node knows the latest epoch, and has a seat in it.
    fn is_current(&self, node: u8) -> bool {
        self.known[usize::from(node)] == self.latest && self.own_seat(node) != 0
    }
}

fn has(nodes: Nodes, node: u8) -> bool {
    (nodes >> node) & 1 == 1
}

fn members(nodes: Nodes) -> impl Iterator<Item = u8> {
    (0..3).filter(move |node| has(nodes, *node))
}

/// Returns a real roster with these voters, so that the model uses the real quorum rule.
fn roster(seats: Nodes) -> Roster {
    let terms = Terms {
        mode: Mode::Active,
        lease: Duration::ZERO,
        hold: Duration::ZERO,
        long_hold: Duration::ZERO,
        token_floor: 0,
        token_limit: 0,
        anchor: None,
    };
    let seat = |node: u8| Seat {
        node: UniqueAddress::new("mem://Model@node:1".parse().unwrap(), Uid::new(node.into())),
        vote: Some(node.into()),
    };
    Roster::new(1, 0, terms, members(seats).map(seat))
}

/// The first epoch, and two changes.
const EPOCHS: usize = 3;
