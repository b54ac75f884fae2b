//! Model checking of the membership protocol. Three nodes join, gossip, act as leader, leave, crash
//! and rejoin in every possible order, within the bounds below.
//!
//! The model uses the pure functions of the membership module, over a network that can delay,
//! reorder or drop full gossip states. To include the large bounds, run `cargo test --release -p
//! tellwire-long-tests --test membership_model -- --include-ignored`.
//!
//! | Joins | Leaves | Crashes | Messages in flight | Unique states | Generated states |
//! |---|---|---|---|---|---|
//! | 2 | 0 | 0 | 3 | 560,701 | 3,253,239 |
//! | 2 | 0 | 1 | 1 | 32,447 | 112,166 |
//! | 2 | 1 | 0 | 1 | 315,147 | 1,000,380 |
//! | 2 | 2 | 0 | 1 | 8,147,130 | 28,622,230 |
//!
//! The large bounds generate 33 million states in total, and take about four minutes.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::print_stdout, reason = "the test reports its state counts")]

#[path = "membership_model/world.rs"]
mod world;

use stateright::{Checker, Model, Property};
use world::{Bounds, Step, World};

/// The model of a three-node cluster with the given bounds.
struct Cluster(Bounds);

impl Model for Cluster {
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
        world.apply(step);
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no invariant is violated", |_, world: &World| {
                world.violation.is_none()
            }),
            Property::always("equal versions are equal states", |_, world: &World| {
                world.equal_versions_agree()
            }),
            Property::always("one leader per converged view", |_, world: &World| {
                world.leaders_agree()
            }),
            Property::always("up numbers are unique", |_, world: &World| {
                world.up_numbers_are_unique()
            }),
            Property::sometimes("all are Up", |model: &Self, world: &World| {
                world.up_everywhere() == usize::from(model.0.joins) + 1
            }),
            Property::sometimes("a leaving member is removed", |model: &Self, world: &World| {
                model.0.leaves == 0 || world.has_tombstone_everywhere()
            }),
        ]
    }
}

/// Checks every order of the steps that `bounds` allows, and returns the number of generated
/// states.
///
/// Panics if there are fewer than `min_states` unique states, which would mean that the model
/// misses some orders.
fn explore(min_states: usize, bounds: Bounds) -> usize {
    let checker = Cluster(bounds).checker().threads(2).spawn_bfs().join();
    checker.assert_properties();
    let unique = checker.unique_state_count();
    let generated = checker.state_count();
    println!("{unique} states, {generated} generated: {bounds:?}");
    assert!(unique >= min_states, "{unique} states of {bounds:?}");
    generated
}

#[test]
fn invariants_hold_with_two_joins() {
    explore(100, Bounds { joins: 2, ..BOUNDS });
}

#[test]
fn invariants_hold_with_join_and_leave() {
    explore(100, Bounds { joins: 1, leaves: 1, ..BOUNDS });
}

#[test]
fn invariants_hold_with_join_and_crash() {
    explore(100, Bounds { joins: 1, crashes: 1, ..BOUNDS });
}

#[test]
fn invariants_hold_with_join_leave_and_rejoin() {
    explore(100, Bounds { joins: 1, leaves: 1, rejoins: 1, ..BOUNDS });
}

#[test]
#[ignore = "takes minutes: run it in release"]
fn invariants_hold_with_large_bounds() {
    let generated: usize = [
        Bounds { joins: 2, max_in_flight: 3, ..BOUNDS },
        Bounds { joins: 2, crashes: 1, max_in_flight: 1, ..BOUNDS },
        Bounds { joins: 2, leaves: 1, max_in_flight: 1, ..BOUNDS },
        Bounds { joins: 2, leaves: 2, max_in_flight: 1, ..BOUNDS },
    ]
    .map(|bounds| explore(1_000, bounds))
    .iter()
    .sum();
    println!("{generated} states generated in total");
    assert!(generated >= 5_000_000);
}

const BOUNDS: Bounds = Bounds { joins: 0, leaves: 0, crashes: 0, rejoins: 0, max_in_flight: 2 };
