//! Model checking: explores every interleaving of two machines within given bounds.
//!
//! Durations are irrelevant in the model. Each side has its own clock, which jumps to a timer's
//! deadline when the checker fires the timer. Each side notices a broken wire only when the end
//! marker is delivered, so the model includes half-open connections. State comparison ignores the
//! data that cannot affect future behavior: the log, message texts and backoff lengths.

use stateright::{Checker, Model, Property};

use super::Side;
use super::world::{WireId, World};
use crate::association::LinkId;

/// The maximum number of occurrences of each event in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Bounds {
    /// The number of frames that each side sends.
    pub(super) tells: [u8; 2],
    pub(super) breaks: u8,
    pub(super) restarts: u8,
    pub(super) failed_dials: u8,
    /// The number of timeouts during a dial, handshake or drain.
    pub(super) timeouts: u8,
    /// The number of dials after a backoff, for both sides together.
    pub(super) retries: u8,
    pub(super) stops: u8,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    Tell(Side),
    Dial(WireId, bool),
    Deliver(WireId, Side),
    Flush(Side, LinkId),
    Break(WireId),
    Restart(Side),
    Timeout(Side),
    Stop(Side),
}

/// The model of two machines, limited by the given bounds.
struct PairModel(Bounds);

impl Model for PairModel {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(self.0)]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.violation.is_none() {
            world.steps(steps);
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut world = world.clone();
        world.apply_step(step);
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no invariant is violated", |_, world: &World| {
                world.violation.is_none()
            }),
            Property::always(
                "when quiescent, both sides agree and all frames are accounted for",
                |_, world: &World| !world.is_quiescent() || world.is_consistent(),
            ),
            Property::sometimes("both are up", |_, world: &World| {
                world.is_quiescent() && world.drivers.iter().all(|driver| driver.active.is_some())
            }),
        ]
    }
}

/// Checks every interleaving that `bounds` allows. Also requires at least `min_states` unique
/// states, because a lower count would mean that interleavings are missing.
fn explore(min_states: usize, bounds: Bounds) {
    let checker = PairModel(bounds).checker().threads(2).spawn_bfs().join();
    checker.assert_properties();
    let count = checker.unique_state_count();
    assert!(count >= min_states, "{count} states of {bounds:?}");
}

/// Guarantee: single-connection.
#[test]
fn single_dial_preserves_invariants() {
    explore(19, Bounds { tells: [2, 0], ..BOUNDS });
    explore(16, Bounds { tells: [0, 2], ..BOUNDS });
}

/// Guarantee: single-connection.
#[test]
fn simultaneous_dials_preserve_invariants() {
    explore(500, Bounds { tells: [2, 2], ..BOUNDS });
}

#[test]
fn dial_failures_and_timeouts_preserve_invariants() {
    explore(20_000, Bounds { failed_dials: 1, timeouts: 1, ..BOUNDS });
}

#[test]
fn broken_link_preserves_invariants() {
    explore(40_000, Bounds { tells: [2, 2], breaks: 1, ..BOUNDS });
    explore(20_000, Bounds { breaks: 1, timeouts: 1, retries: 1, ..BOUNDS });
}

#[test]
fn restart_preserves_invariants() {
    explore(50_000, Bounds { tells: [2, 2], restarts: 1, ..BOUNDS });
    explore(20_000, Bounds { restarts: 1, timeouts: 1, retries: 1, ..BOUNDS });
}

#[test]
fn broken_link_and_restart_preserve_invariants() {
    explore(100_000, Bounds { breaks: 1, restarts: 1, ..BOUNDS });
}

#[test]
fn concurrent_stops_preserve_invariants() {
    explore(1_500, Bounds { stops: 2, retries: 1, ..BOUNDS });
}

const BOUNDS: Bounds = Bounds {
    tells: [1, 1],
    breaks: 0,
    restarts: 0,
    failed_dials: 0,
    timeouts: 0,
    retries: 4,
    stops: 0,
};
