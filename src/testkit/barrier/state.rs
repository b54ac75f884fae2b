//! Barrier state machine without I/O: tracks the joined nodes and their arrivals at each barrier.
//!
//! A barrier starts a new round once all nodes have arrived, and fails permanently on a timeout.
//!
//! ```text
//!   label:  ── round 0 ── all arrived ──► round 1 ── all arrived ──► round 2 ...
//!               │                           │
//!               └── timeout ────────────────┴──► failed permanently
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The arrived and missing nodes in a round of a barrier.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Arrivals {
    /// The round of the barrier, starting at 0.
    pub round: u64,
    /// The nodes that had arrived.
    pub arrived: BTreeSet<String>,
    /// The nodes that were expected and had not arrived.
    pub missing: BTreeSet<String>,
}

impl fmt::Display for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { round, arrived, missing } = self;
        write!(f, "round {round}: arrived {}; missing {}", list(arrived), list(missing))
    }
}

fn list(names: &BTreeSet<String>) -> String {
    if names.is_empty() {
        return "none".to_owned();
    }
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// The nodes, barriers and values of a controller.
#[derive(Debug)]
pub(super) struct BarrierState {
    nodes: BTreeMap<String, Presence>,
    barriers: BTreeMap<String, Barrier>,
    values: BTreeMap<String, String>,
    max_labels: usize,
    max_values: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// The node has not joined yet, or has disconnected.
    Absent,
    /// The node has joined over the connection with the given number.
    Joined(u64),
    /// The node is no longer expected.
    Left,
}

/// The state of the barrier for a label.
#[derive(Debug, Default)]
struct Barrier {
    round: u64,
    arrived: BTreeSet<String>,
    /// The nodes that arrived in the previous round.
    last_arrived: BTreeSet<String>,
    failed: Option<Arrivals>,
    /// The number of completed rounds that the test has observed.
    observed_rounds: u64,
}

/// The outcome of a barrier round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RoundOutcome {
    Opened(Arrivals),
    Failed(Arrivals),
}

impl BarrierState {
    pub(super) fn new(names: BTreeSet<String>, max_labels: usize, max_values: usize) -> Self {
        let nodes = names.into_iter().map(|name| (name, Presence::Absent)).collect();
        let barriers = BTreeMap::new();
        let values = BTreeMap::new();
        Self { nodes, barriers, values, max_labels, max_values }
    }

    /// Registers a node as joined over a connection, or returns the reason for refusal.
    pub(super) fn join(&mut self, name: &str, link: u64) -> Result<(), String> {
        match self.nodes.get_mut(name) {
            None => Err(format!("unexpected node {name}")),
            Some(Presence::Joined(_)) => Err(format!("node {name} has already joined")),
            Some(presence) => {
                *presence = Presence::Joined(link);
                Ok(())
            }
        }
    }

    /// Marks a node as disconnected. The node's arrivals are withdrawn, and barriers keep waiting
    /// for the node.
    pub(super) fn disconnect(&mut self, name: &str, link: u64) {
        let presence = self.nodes.get_mut(name);
        if let Some(presence) = presence.filter(|presence| **presence == Presence::Joined(link)) {
            *presence = Presence::Absent;
            self.withdraw(name);
        }
    }

    /// Stops expecting a node, and returns whether the node was expected.
    pub(super) fn leave(&mut self, name: &str) -> bool {
        let Some(presence) = self.nodes.get_mut(name) else { return false };
        let was_expected = std::mem::replace(presence, Presence::Left) != Presence::Left;
        self.withdraw(name);
        self.open_complete_barriers();
        was_expected
    }

    /// Returns the first round whose completion the test has not observed, or the reason for
    /// refusing the label.
    pub(super) fn first_unobserved_round(&mut self, label: &str) -> Result<u64, String> {
        self.round(label)?;
        Ok(self.barriers.get(label).map_or(0, |barrier| barrier.observed_rounds))
    }

    /// Marks all completed rounds as observed by the test.
    pub(super) fn mark_observed(&mut self, label: &str) {
        if let Some(barrier) = self.barriers.get_mut(label) {
            barrier.observed_rounds = barrier.round;
        }
    }

    /// Registers an arrival and returns the round, or the reason for refusal.
    pub(super) fn arrive(&mut self, label: &str, name: &str) -> Result<u64, String> {
        let round = self.round(label)?;
        if let Some(barrier) = self.barriers.get_mut(label) {
            barrier.arrived.insert(name.to_owned());
        }
        self.open_complete_barriers();
        Ok(round)
    }

    /// Returns the current round of a barrier, creating the barrier if necessary. Fails if there
    /// are too many labels.
    fn round(&mut self, label: &str) -> Result<u64, String> {
        if !self.barriers.contains_key(label) && self.barriers.len() >= self.max_labels {
            return Err(format!(
                "too many labels (limit {}, set by `max_labels`)",
                self.max_labels
            ));
        }
        Ok(self.barriers.entry(label.to_owned()).or_default().round)
    }

    /// Returns the outcome of a round, or `None` if the round has not ended. If later rounds have
    /// completed too, returns the outcome of the latest completed round.
    pub(super) fn outcome(&self, label: &str, round: u64) -> Option<RoundOutcome> {
        let barrier = self.barriers.get(label)?;
        if barrier.round > round {
            let round = barrier.round - 1;
            let missing = BTreeSet::new();
            let arrived = barrier.last_arrived.clone();
            return Some(RoundOutcome::Opened(Arrivals { round, arrived, missing }));
        }
        barrier.failed.clone().map(RoundOutcome::Failed)
    }

    /// Fails a barrier permanently, unless the round has ended in the meantime.
    pub(super) fn fail(&mut self, label: &str, round: u64) {
        let expected = self.expected();
        let Some(barrier) = self.barriers.get_mut(label) else { return };
        if barrier.round == round && barrier.failed.is_none() {
            let arrived = barrier.arrived.clone();
            let missing = expected.difference(&arrived).cloned().collect();
            barrier.failed = Some(Arrivals { round, arrived, missing });
        }
    }

    /// Stores a value, replacing any previous value of the key. Fails if there are too many values.
    pub(super) fn put(&mut self, key: &str, value: String) -> Result<(), String> {
        if !self.values.contains_key(key) && self.values.len() >= self.max_values {
            return Err(format!(
                "too many values (limit {}, set by `max_values`)",
                self.max_values
            ));
        }
        self.values.insert(key.to_owned(), value);
        Ok(())
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Returns the nodes that are expected and have not joined.
    pub(super) fn absent(&self) -> BTreeSet<String> {
        self.names_where(|presence| presence == Presence::Absent)
    }

    /// Returns the nodes that have joined.
    pub(super) fn joined(&self) -> BTreeSet<String> {
        self.names_where(|presence| matches!(presence, Presence::Joined(_)))
    }

    fn expected(&self) -> BTreeSet<String> {
        self.names_where(|presence| presence != Presence::Left)
    }

    fn names_where(&self, predicate: impl Fn(Presence) -> bool) -> BTreeSet<String> {
        let matching = self.nodes.iter().filter(|(_, presence)| predicate(**presence));
        matching.map(|(name, _)| name.clone()).collect()
    }

    fn withdraw(&mut self, name: &str) {
        for barrier in self.barriers.values_mut().filter(|barrier| barrier.failed.is_none()) {
            barrier.arrived.remove(name);
        }
    }

    fn open_complete_barriers(&mut self) {
        let expected = self.expected();
        for barrier in self.barriers.values_mut() {
            let has_waiters = barrier.failed.is_none() && !barrier.arrived.is_empty();
            if has_waiters && expected.is_subset(&barrier.arrived) {
                barrier.last_arrived = std::mem::take(&mut barrier.arrived);
                barrier.round += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Returns a `BarrierState` with three nodes, joined over connections 1, 2 and 3.
    fn three_joined_nodes() -> BarrierState {
        let mut state = BarrierState::new(set(&["a", "b", "c"]), 2, 1);
        for (name, link) in [("a", 1), ("b", 2), ("c", 3)] {
            state.join(name, link).unwrap();
        }
        state
    }

    fn opened(state: &BarrierState, round: u64) -> bool {
        matches!(state.outcome("x", round), Some(RoundOutcome::Opened(_)))
    }

    #[test]
    fn barrier_opens_when_all_arrive_and_starts_next_round() {
        let mut state = three_joined_nodes();
        for round in 0..3 {
            for name in ["a", "b", "b", "a", "b"] {
                assert_eq!(state.arrive("x", name), Ok(round), "a repeated arrival counts once");
            }
            assert_eq!(state.outcome("x", round), None);
            assert_eq!(state.arrive("x", "c"), Ok(round));
            let arrivals =
                Arrivals { round, arrived: set(&["a", "b", "c"]), missing: BTreeSet::new() };
            assert_eq!(state.outcome("x", round), Some(RoundOutcome::Opened(arrivals)));
        }
    }

    #[test]
    fn disconnected_node_loses_arrival_and_is_still_expected() {
        let mut state = three_joined_nodes();
        state.arrive("x", "a").unwrap();
        state.arrive("x", "b").unwrap();
        state.disconnect("b", 9);
        assert_eq!(
            state.absent(),
            set(&[]),
            "closing an older connection of the node has no effect"
        );
        state.disconnect("b", 2);
        state.arrive("x", "c").unwrap();
        assert_eq!(state.outcome("x", 0), None);
        assert_eq!(state.absent(), set(&["b"]));
        state.join("b", 4).unwrap();
        state.arrive("x", "b").unwrap();
        assert!(opened(&state, 0));
    }

    #[test]
    fn node_that_left_is_not_expected() {
        let mut state = three_joined_nodes();
        state.arrive("x", "a").unwrap();
        state.arrive("x", "c").unwrap();
        assert!(state.leave("b") && !state.leave("b") && !state.leave("z"));
        assert!(opened(&state, 0));
        state.arrive("x", "a").unwrap();
        assert!(!opened(&state, 1), "c is still expected");
        state.join("b", 5).unwrap();
        state.arrive("x", "c").unwrap();
        assert!(!opened(&state, 1), "a node that rejoins is expected again");
    }

    #[test]
    fn failed_barrier_stays_failed_for_late_arrivals() {
        let mut state = three_joined_nodes();
        state.arrive("x", "a").unwrap();
        state.fail("x", 0);
        let failed = Arrivals { round: 0, arrived: set(&["a"]), missing: set(&["b", "c"]) };
        for late in ["b", "c", "a"] {
            assert_eq!(state.arrive("x", late), Ok(0));
            assert_eq!(state.outcome("x", 0), Some(RoundOutcome::Failed(failed.clone())));
        }
        let mut state = three_joined_nodes();
        for name in ["a", "b", "c"] {
            state.arrive("x", name).unwrap();
        }
        state.fail("x", 0);
        assert!(opened(&state, 0), "a completed round cannot fail");
    }

    #[test]
    fn controller_observes_rounds_completed_before_waiting() {
        let mut state = three_joined_nodes();
        assert_eq!(state.first_unobserved_round("x"), Ok(0));
        for name in ["a", "b", "c", "a", "b", "c"] {
            state.arrive("x", name).unwrap();
        }
        assert!(opened(&state, state.barriers["x"].observed_rounds));
        state.mark_observed("x");
        assert_eq!((state.first_unobserved_round("x"), opened(&state, 2)), (Ok(2), false));
    }

    #[test]
    fn names_labels_and_values_are_bounded() {
        let mut state = three_joined_nodes();
        assert!(state.join("z", 9).is_err() && state.join("a", 9).is_err());
        state.arrive("x", "a").unwrap();
        state.arrive("y", "a").unwrap();
        assert!(state.arrive("z", "a").is_err());
        state.put("k", "1".into()).unwrap();
        state.put("k", "2".into()).unwrap();
        assert!(state.put("l", "1".into()).is_err());
        assert_eq!((state.get("k"), state.get("l")), (Some("2"), None));
    }
}
