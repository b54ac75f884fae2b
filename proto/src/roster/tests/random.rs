//! Random worlds: reordering, one-way cuts, false probes, pauses, crashes, joins and departures.

use std::time::Duration;

use super::world::{CONFIG, World};
use crate::roster::{Config, ProbeResult};

#[test]
fn invariants_hold_with_five_percent_drift() {
    let seeds =
        std::env::var("TELLWIRE_SEEDS").map_or(40, |seeds| 20 * seeds.parse::<u64>().unwrap());
    let mut epochs = 0;
    for seed in 0..seeds {
        let world = storm(seed, 0.05, |_| {});
        assert_eq!(world.violation, None, "seed {seed}");
        epochs += world.latest_roster().epoch();
    }
    assert!(epochs > 5 * seeds, "the worlds are too quiet: {epochs} epochs");
}

#[test]
fn leases_outlive_holds_with_forty_percent_drift() {
    let violation = (0..100).find_map(|seed| storm(seed, 0.4, |_| {}).violation);
    assert_eq!(violation, Some("a lease outlives the hold"));
}

#[test]
fn tokens_are_reused_without_the_floor() {
    let ignore_floor = |world: &mut World| world.ignores_token_floor = true;
    let violation = (0..100).find_map(|seed| storm(seed, 0.05, ignore_floor).violation);
    assert_eq!(violation, Some("a token may be reused"));
}

/// Runs 25 s of random faults. Any seat may be evicted, because downing is not consulted.
fn storm(seed: u64, drift: f64, prepare: impl Fn(&mut World)) -> World {
    let config = Config { has_backend: seed % 3 == 0, ..CONFIG };
    let mut world = World::new(seed, 2 + usize::try_from(seed % 5).unwrap(), config, drift);
    prepare(&mut world);
    world.reorders = true;
    world.false_probes = world.rng.choice([0.0, 0.3, 1.0]).unwrap();
    world.delay = match seed % 4 {
        0 => |rng| Duration::from_micros(rng.u64(..4_000)),
        1 => |rng| Duration::from_micros(rng.u64(..600_000)),
        _ => |rng| Duration::from_secs_f64(rng.f64().powi(8) * 0.8),
    };
    while world.now < Duration::from_secs(25) && world.violation.is_none() {
        let duration = Duration::from_millis(world.rng.u64(..1_300));
        world.run(duration);
        inject_fault(&mut world);
    }
    world
}

fn inject_fault(world: &mut World) {
    let size = world.nodes.len();
    let node = world.rng.usize(..size);
    let now = world.clock(node);
    let dial_result = world.rng.choice([ProbeResult::Refused, ProbeResult::Unreachable]).unwrap();
    match world.rng.u8(..20) {
        0..=3 => {
            let side: Vec<_> =
                (0..size).map(|other| other == node || world.rng.u8(..5) == 0).collect();
            for one in (0..size).filter(|one| side[*one]) {
                for other in (0..size).filter(|other| !side[*other]) {
                    world.cut(one, other, dial_result);
                }
            }
        }
        4 => drop(world.cuts.insert((node, world.rng.usize(..size)), dial_result)),
        5..=9 => world.cuts.clear(),
        10 => {
            world.nodes[node].paused_until =
                world.now + Duration::from_millis(world.rng.u64(..3_000))
        }
        11 => world.crash(node, dial_result),
        12 => world.nodes[node].machine.handle_resign(now),
        13 => {
            let observer = world.rng.usize(..size);
            world.mark_down(observer, node);
        }
        14 => world.nodes[node].machine.handle_token(now, world.rng.u64(..1_000_000)),
        15 => {
            for observer in 0..size {
                world.mark_exiting(observer, node);
            }
        }
        _ if size < 9 => {
            let votes = world.rng.u8(..4) > 0;
            world.add_node(votes);
        }
        _ => {}
    }
}
