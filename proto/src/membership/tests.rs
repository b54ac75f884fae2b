//! Test fixtures for the membership module, and a property test of a whole gossiping cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};
use proptest::test_runner::Config;

use super::cluster_id::ClusterId;
use super::exchange::{Envelope, Exchange, Outcome, Receiver, Refusal};
use super::gossip::{Gossip, GossipForm, OwnMark, RemovalTime};
use super::member::{Member, MemberStatus, UpNumber};
use super::profile::{Label, Profile};
use super::reachability::ReachabilityStatus;
use super::vector_clock::{NodeKey, VectorClock};
use crate::address::{Address, Uid, UniqueAddress};

/// Returns the test node with port `n`. Nodes sort by this number.
pub(crate) fn unique(n: u16) -> UniqueAddress {
    let address = Address::new("mem", "Test", "node", n).unwrap();
    UniqueAddress::new(address, Uid::new(u64::from(n) << 32))
}

pub(crate) fn number(n: u32) -> UpNumber {
    UpNumber::new(NonZeroU32::new(n).unwrap())
}

pub(crate) fn label(text: &str) -> Label {
    text.parse().unwrap()
}

/// Builds a vector clock from pairs of a node number and a change count.
pub(crate) fn clock(counts: &[(u16, u64)]) -> VectorClock {
    let mut clock = VectorClock::default();
    for (node, count) in counts {
        for _ in 0..*count {
            clock.increment(NodeKey::of(&unique(*node)));
        }
    }
    clock
}

/// Builds a state in which the given nodes are `Up`, from oldest to youngest. The state is not
/// stamped, and no member has seen the state.
pub(crate) fn gossip(nodes: &[u16]) -> Gossip {
    let mut state = Gossip::default();
    for (node, age) in nodes.iter().zip(1..) {
        let node = unique(*node);
        state.add(Member::joining(node.clone(), Profile::default())).unwrap();
        state.promote(&node, number(age)).unwrap();
    }
    state
}

/// Advances member `n` to `status` through valid transitions.
pub(crate) fn advance_to(state: &mut Gossip, n: u16, status: MemberStatus) {
    let node = unique(n);
    let current = state.member(&node).unwrap().status();
    if status == MemberStatus::Exiting && current != MemberStatus::Leaving {
        state.advance(&node, MemberStatus::Leaving).unwrap();
    }
    state.advance(&node, status).unwrap();
}

/// Builds a state of members with the given statuses. Members past `WeaklyUp` get up numbers
/// starting at 1.
pub(crate) fn gossip_of(members: &[(u16, MemberStatus)]) -> Gossip {
    let mut state = Gossip::default();
    for (n, status) in members {
        join(&mut state, *n, Profile::default(), *status);
    }
    state
}

/// Adds a member and advances the member to `status`. A member past `WeaklyUp` gets the next up
/// number.
pub(crate) fn join(state: &mut Gossip, n: u16, profile: Profile, status: MemberStatus) {
    let node = unique(n);
    state.add(Member::joining(node.clone(), profile)).unwrap();
    match status {
        MemberStatus::Joining => {}
        MemberStatus::WeaklyUp => advance_to(state, n, status),
        _ => {
            let youngest = state.members().filter_map(Member::up_number).max();
            state.promote(&node, youngest.map_or(UpNumber::FIRST, UpNumber::next)).unwrap();
            if status != MemberStatus::Up {
                advance_to(state, n, status);
            }
        }
    }
}

/// Generates a state over five nodes, with arbitrary members, tombstones, reachability reports and
/// stamps.
pub(crate) fn any_gossip() -> impl Strategy<Value = Gossip> {
    let conditions = vec(any_condition(), 5);
    let reports = vec((1..6u16, 1..6u16, any_reachability()), 0..8);
    let stamps = vec((1..6u16, any_mark()), 0..8);
    (conditions, reports, stamps).prop_map(|(conditions, reports, stamps)| {
        let mut state = Gossip::default();
        for (condition, n) in conditions.into_iter().zip(1..) {
            apply_condition(&mut state, n, condition);
        }
        for (observer, subject, status) in reports {
            // Reports by or about non-members are rejected, which is the same as making no report.
            state.observe(&unique(observer), &unique(subject), status).unwrap_or_default();
        }
        for (n, mark) in stamps {
            state.stamp(&unique(n), mark);
        }
        state
    })
}

/// The condition of a node in a generated state.
#[derive(Debug, Clone)]
enum NodeCondition {
    Unknown,
    Member { profile: Profile, up: Option<u32>, status: MemberStatus },
    Removed { at: u64 },
}

fn any_condition() -> impl Strategy<Value = NodeCondition> {
    let member = (any::<bool>(), 1..4u32, 0..9usize).prop_map(|(is_backend, up, choice)| {
        use MemberStatus::{Down, Exiting, Joining, Leaving, Up, WeaklyUp};
        let statuses = [Joining, WeaklyUp, Leaving, Exiting, Down, Up, Leaving, Exiting, Down];
        let roles = is_backend.then(|| label("backend"));
        NodeCondition::Member {
            profile: Profile::default().with_roles(roles).unwrap(),
            up: (choice >= 5).then_some(up),
            status: statuses[choice],
        }
    });
    let removed = (0..5u64).prop_map(|at| NodeCondition::Removed { at });
    prop_oneof![1 => Just(NodeCondition::Unknown), 4 => member, 1 => removed]
}

fn any_reachability() -> impl Strategy<Value = ReachabilityStatus> {
    prop_oneof![
        Just(ReachabilityStatus::Reachable),
        Just(ReachabilityStatus::Unreachable),
        Just(ReachabilityStatus::Terminated),
    ]
}

fn any_mark() -> impl Strategy<Value = OwnMark> {
    prop_oneof![Just(OwnMark::Give), Just(OwnMark::Withhold)]
}

fn apply_condition(state: &mut Gossip, n: u16, condition: NodeCondition) {
    let node = unique(n);
    match condition {
        NodeCondition::Unknown => {}
        NodeCondition::Member { profile, up, status } => {
            state.add(Member::joining(node.clone(), profile)).unwrap();
            if let Some(up) = up {
                state.promote(&node, number(up)).unwrap();
            }
            if state.member(&node).unwrap().status() != status {
                advance_to(state, n, status);
            }
        }
        NodeCondition::Removed { at } => {
            state.add(Member::joining(node.clone(), Profile::default())).unwrap();
            state.remove(&node, RemovalTime::since_1970(Duration::from_secs(at))).unwrap();
        }
    }
}

/// An event in a simulated cluster of five nodes.
#[derive(Debug, Clone)]
enum Event {
    /// The first node sends its state to the second, and the two complete the gossip exchange.
    Gossip(u16, u16),
    /// The first node advances the second to the status, if the transition is valid.
    Advance(u16, u16, MemberStatus),
    /// The first node reports the reachability of the second.
    Observe(u16, u16, ReachabilityStatus),
    /// The first node removes the second, if the second node's membership is ending.
    Remove(u16, u16),
    /// The node admits node 5.
    Admit(u16),
    /// The first node promotes the second to `Up`.
    Promote(u16, u16),
}

fn any_event() -> impl Strategy<Value = Event> {
    let status = prop_oneof![
        Just(MemberStatus::WeaklyUp),
        Just(MemberStatus::Leaving),
        Just(MemberStatus::Exiting),
        Just(MemberStatus::Down),
    ];
    let reachability =
        prop_oneof![Just(ReachabilityStatus::Reachable), Just(ReachabilityStatus::Unreachable)];
    let pair = || (1..6u16, 1..6u16);
    prop_oneof![
        8 => pair().prop_map(|(a, b)| Event::Gossip(a, b)),
        3 => (pair(), status).prop_map(|((a, b), status)| Event::Advance(a, b, status)),
        2 => (pair(), reachability)
            .prop_map(|((a, b), reachability)| Event::Observe(a, b, reachability)),
        2 => pair().prop_map(|(a, b)| Event::Remove(a, b)),
        1 => (1..6u16).prop_map(Event::Admit),
        1 => pair().prop_map(|(a, b)| Event::Promote(a, b)),
    ]
}

/// A simulated cluster that holds each node's state and checks the invariants after every step.
#[derive(Debug)]
struct Cluster {
    states: BTreeMap<u16, Gossip>,
    clock: u64,
}

impl Cluster {
    /// Creates a cluster of nodes 1 to 4, all `Up` and with identical states.
    fn new() -> Self {
        let mut state = gossip(&[1, 2, 3, 4]);
        state.stamp(&unique(1), OwnMark::Give);
        Self { states: (1..5).map(|n| (n, state.clone())).collect(), clock: 0 }
    }

    fn apply(&mut self, event: &Event) {
        self.clock += 1;
        let now = RemovalTime::since_1970(Duration::from_secs(self.clock));
        match event {
            Event::Gossip(from, to) => self.exchange_gossip(*from, *to),
            Event::Advance(by, n, status) => {
                self.change(*by, |state| state.advance(&unique(*n), *status).is_ok());
            }
            Event::Observe(by, n, status) if by != n => self.change(*by, |state| {
                state.observe(&unique(*by), &unique(*n), *status).unwrap_or_default()
            }),
            Event::Remove(by, n) if by != n => self.change(*by, |state| {
                let is_ending = state.member(&unique(*n)).is_some_and(|m| m.status().is_ending());
                is_ending && state.remove(&unique(*n), now).is_ok()
            }),
            Event::Admit(by) => self.admit(*by),
            Event::Promote(by, n) => {
                let age = u32::try_from(self.clock).unwrap() + 4;
                self.change(*by, |state| state.promote(&unique(*n), number(age)).is_ok());
            }
            Event::Observe(..) | Event::Remove(..) => {}
        }
    }

    fn admit(&mut self, by: u16) {
        let member = Member::joining(unique(5), Profile::default());
        self.change(by, |state| state.add(member).is_ok());
        let Some(welcome) = self.states.get(&by).filter(|state| state.contains(&unique(5))) else {
            return;
        };
        let mut welcome = welcome.clone();
        welcome.mark_seen(&unique(5), OwnMark::Give);
        self.states.entry(5).or_insert(welcome);
    }

    fn change(&mut self, by: u16, change: impl FnOnce(&mut Gossip) -> bool) {
        let Some(mut state) = self.states.get(&by).cloned() else { return };
        if change(&mut state) {
            state.stamp(&unique(by), OwnMark::Give);
            self.set(by, state);
        }
    }

    /// Exchanges gossip between two nodes until neither replies.
    fn exchange_gossip(&mut self, mut from: u16, mut to: u16) {
        if from == to || !self.states.contains_key(&from) {
            return;
        }
        for _ in 0..10 {
            let gossip = Box::new(GossipForm::from(&self.states[&from]));
            let Some(local) = self.states.get(&to) else { return };
            let receiver = Receiver { own: &unique(to), local, mark: OwnMark::Give };
            let envelope =
                Envelope { from: unique(from), to: unique(to), cluster: ClusterId::new(7), gossip };
            let received = match receiver.receive(envelope) {
                Ok(received) => received,
                Err(refusal) => return assert!(is_benign(&refusal), "{refusal}"),
            };
            assert_ne!(
                received.outcome,
                Outcome::Corrected,
                "no node forges its state in this test"
            );
            self.set(to, received.gossip);
            if received.reply == Exchange::Nothing {
                return;
            }
            (from, to) = (to, from);
        }
        panic!("the gossip exchange between {from} and {to} does not terminate");
    }

    fn set(&mut self, n: u16, after: Gossip) {
        let before = self.states.insert(n, after);
        if let Some(before) = before {
            assert_monotonic(&before, &self.states[&n]);
        }
        self.assert_one_state_per_version();
    }

    fn assert_one_state_per_version(&self) {
        for (a, left) in &self.states {
            for (b, right) in self.states.range(a + 1..) {
                let is_same = left.clock() == right.clock();
                assert!(!is_same || left.agrees_with(right), "{a}: {left:?}\n{b}: {right:?}");
            }
        }
    }

    /// Restores reachability among the nodes that have not been removed, and lets them gossip.
    /// Returns the numbers of these nodes.
    fn heal(&mut self) -> BTreeSet<u16> {
        let alive = self.alive();
        for by in &alive {
            for n in 1..6 {
                self.apply(&Event::Observe(*by, n, ReachabilityStatus::Reachable));
            }
        }
        for _ in 0..3 {
            for &from in &alive {
                for &to in &alive {
                    self.exchange_gossip(from, to);
                }
            }
        }
        alive
    }

    /// Returns the nodes that have no tombstone in any state. Node 5 is excluded if only removed
    /// nodes know about node 5.
    fn alive(&self) -> BTreeSet<u16> {
        let is_removed =
            |n: &u16| self.states.values().any(|state| state.has_tombstone(&unique(*n)));
        let mut alive: BTreeSet<u16> =
            self.states.keys().copied().filter(|n| !is_removed(n)).collect();
        let knows_5 = |n: &u16| *n != 5 && self.states[n].contains(&unique(5));
        if !alive.iter().any(knows_5) {
            alive.remove(&5);
        }
        alive
    }
}

/// Returns whether the refusal can occur between correctly behaving nodes.
fn is_benign(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::UnknownSender { .. }
            | Refusal::UnreachableSender { .. }
            | Refusal::WithoutMe
            | Refusal::BuriesMe
    )
}

fn assert_monotonic(before: &Gossip, after: &Gossip) {
    for member in before.members() {
        match after.member(member.node()) {
            Some(current) => {
                assert!(current.status() >= member.status(), "a status went backwards")
            }
            None => assert!(
                after.has_tombstone(member.node()),
                "a member disappeared without a tombstone"
            ),
        }
    }
    for (node, _) in before.tombstones() {
        assert!(after.has_tombstone(node) && !after.contains(node), "a removed member reappeared");
    }
}

proptest! {
    #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

    #[test]
    fn versions_are_unique_and_surviving_nodes_converge(
        events in vec(any_event(), 0..60),
    ) {
        let mut cluster = Cluster::new();
        for event in &events {
            cluster.apply(event);
        }
        let alive = cluster.heal();
        let states: Vec<_> = alive.iter().map(|n| &cluster.states[n]).collect();
        for pair in states.windows(2) {
            prop_assert_eq!(pair[0].clock(), pair[1].clock());
            prop_assert_eq!(pair[0], pair[1]);
        }
    }
}
