//! Tests of when seats are evicted, and when they are not.

use std::ops::Range;
use std::time::Duration;

use super::world::{CONFIG, World, address};
use crate::roster::Config;
use crate::roster::ProbeResult::{self, Refused, Unreachable};
use crate::roster::pdu::Body;

const SECOND: Duration = Duration::from_secs(1);

/// Returns how long it takes until the last node may start the work of all nodes in `lost`.
fn time_to_replace(world: &mut World, lost: Range<usize>) -> Duration {
    let began = world.now;
    while !lost.clone().all(|node| world.may_replace(world.nodes.len() - 1, node)) {
        assert!(world.now < began + 30 * SECOND, "nodes {lost:?} were not replaced");
        world.run(SECOND / 100);
    }
    assert_eq!(world.violation, None);
    world.now - began
}

fn time_after_crash(size: usize, lost: Range<usize>, dial_result: ProbeResult) -> Duration {
    let mut world = World::new(size as u64, size, CONFIG, 0.01);
    for node in lost.clone() {
        world.crash(node, dial_result);
    }
    time_to_replace(&mut world, lost)
}

#[test]
fn crashed_process_is_replaced_within_a_second() {
    for (size, lost) in [(3, 0..1), (5, 0..2), (5, 3..4), (100, 0..1), (100, 50..51)] {
        let time = time_after_crash(size, lost.clone(), Refused);
        assert!(time < SECOND, "{lost:?} of {size}: {time:?}");
    }
}

#[test]
fn dead_machine_is_replaced_within_five_seconds() {
    for (size, lost) in [(3, 0..1), (5, 0..2), (100, 50..51)] {
        let time = time_after_crash(size, lost.clone(), Unreachable);
        assert!((4 * SECOND..5 * SECOND).contains(&time), "{lost:?} of {size}: {time:?}");
    }
}

#[test]
fn loss_of_all_relays_is_replaced_within_six_seconds() {
    for lost in [0..3, 0..40] {
        let time = time_after_crash(100, lost.clone(), Unreachable);
        assert!(time < 6 * SECOND, "{lost:?}: {time:?}");
    }
}

#[test]
#[ignore = "takes a minute without optimizations"]
fn crashed_process_among_a_thousand_is_replaced_within_a_second() {
    assert!(time_after_crash(1_000, 0..1, Refused) < SECOND);
}

#[test]
fn idle_seat_sends_twenty_frames_per_second() {
    let mut world = World::new(1, 20, CONFIG, 0.0);
    for node in &mut world.nodes {
        node.frames_sent = 0;
    }
    world.run(15 * SECOND);
    let per_second = |node: usize| (world.nodes[node].frames_sent + 7) / 15;
    assert_eq!((per_second(19), per_second(0)), (20, 140));
}

#[test]
fn another_relay_finishes_the_epoch_of_a_crashed_proposer() {
    let steps: [fn(&Body) -> bool; 3] = [
        |body| matches!(body, Body::Prepare(_)),
        |body| matches!(body, Body::Accept(..)),
        |body| matches!(body, Body::Decided(_)),
    ];
    for step in steps {
        let mut world = World::new(1, 5, CONFIG, 0.01);
        world.crashes_after = Some(step);
        world.crash(0, Refused);
        // The second crash can follow the first eviction, and its relay's successor starts afresh.
        let time = time_to_replace(&mut world, 0..2);
        assert!(time < SECOND * 5 / 2, "{time:?}");
    }
}

#[test]
fn refused_connection_between_a_relay_and_a_seat_evicts_neither() {
    for seat in 1..5 {
        let mut world = World::new(1, 5, CONFIG, 0.01);
        world.cut(0, seat, Refused);
        world.run(30 * SECOND);
        assert_eq!(world.latest_roster().seats().len(), 5, "seat {seat}");
        assert!((0..5).all(|node| world.has_lease(node)));
    }
}

#[test]
fn paused_seats_are_not_evicted() {
    for paused in [0..1, 4..5, 0..3, 0..5] {
        let mut world = World::new(1, 5, CONFIG, 0.01);
        for seconds in [1, 3, 8] {
            for node in paused.clone() {
                world.nodes[node].paused_until = world.now + seconds * SECOND;
            }
            world.run((seconds + 1) * SECOND);
            assert!((0..5).all(|node| world.has_lease(node)), "{paused:?} for {seconds} s");
        }
    }
}

#[test]
fn paused_seat_is_evicted_when_a_takeover_waits_for_it() {
    for paused in [1, 3] {
        let mut world = World::new(1, 5, CONFIG, 0.01);
        world.nodes[paused].paused_until = world.now + 20 * SECOND;
        world.crash(0, Refused);
        let time = time_to_replace(&mut world, paused..paused + 1);
        assert!((4 * SECOND..5 * SECOND).contains(&time), "{time:?}");
    }
}

#[test]
fn tie_of_a_healed_split_does_not_decide_the_next_crash() {
    for crashed in 0..2 {
        let mut world = World::new(1, 2, Config { has_backend: true, ..CONFIG }, 0.0);
        world.tie_delay = 2 * SECOND;
        world.cut(0, 1, Unreachable);
        world.run(SECOND * 21 / 5);
        world.cuts.clear();
        world.run(20 * SECOND);
        assert!((0..2).all(|node| world.has_lease(node)));
        world.crash(crashed, Refused);
        world.run(5 * SECOND);
        assert!(world.may_replace(1 - crashed, crashed), "after the crash of node {crashed}");
    }
}

#[test]
fn tokens_start_at_the_limit_that_a_newcomer_brings() {
    let mut world = World::new(1, 3, CONFIG, 0.0);
    world.add_node(true);
    let now = world.clock(3);
    world.nodes[3].machine.handle_token(now, 5_000);
    world.run(SECOND);
    assert_eq!(world.latest_roster().terms().token_floor, 5_000);
}

#[test]
fn paused_majority_gets_no_lease_after_the_lease_of_its_cluster_has_expired() {
    for dial_result in [Refused, Unreachable] {
        let mut world = World::new(1, 3, Config { has_backend: true, ..CONFIG }, 0.0);
        for node in 0..3 {
            let until = world.clock(node) + 10 * SECOND;
            world.nodes[node].machine.handle_cluster_lease(Some(until));
        }
        assert!((0..3).all(|node| world.has_lease(node)));
        for node in 0..2 {
            world.nodes[node].paused_until = world.now + 20 * SECOND;
        }
        world.run(15 * SECOND);
        // The third node gives up its seat, to form the next cluster.
        world.crash(2, dial_result);
        for _ in 0..1_500 {
            world.run(SECOND / 100);
            assert!(!world.has_lease(0) && !world.has_lease(1), "{:?}", world.now);
        }
    }
}

#[test]
fn suspended_node_ignores_grants_from_before_the_suspend() {
    let mut world = World::new(1, 5, CONFIG, 0.0);
    // The grants that the relays keep sending refer to earlier clock readings.
    for relay in 0..4 {
        world.cuts.insert((4, relay), Unreachable);
    }
    let now = world.clock(4);
    world.nodes[4].machine.handle_suspend(now);
    world.run(SECOND / 4);
    assert!(!world.has_lease(4));
    world.cuts.clear();
    world.run(SECOND / 4);
    assert!(world.has_lease(4));
}

#[test]
fn hour_of_loss_jitter_and_pauses_evicts_no_seat() {
    let mut world = World::new(1, 5, CONFIG, 0.01);
    // TCP retransmits a lost packet after 200 ms, and doubles that time after each further loss.
    world.delay = |rng| {
        let losses = (0..6).take_while(|_| rng.u8(..20) == 0).count();
        Duration::from_millis(rng.u64(..200) + 200 * ((1 << losses) - 1))
    };
    let mut samples = 0;
    let mut suspended = 0;
    for step in 0..36_000 {
        if step % 100 == 0 {
            let node = world.rng.usize(..5);
            world.nodes[node].paused_until = world.now + 2 * SECOND;
        }
        world.run(SECOND / 10);
        for node in (0..5).filter(|node| world.nodes[*node].paused_until <= world.now) {
            samples += 1;
            suspended += usize::from(!world.has_lease(node));
        }
    }
    assert!((0..5).all(|node| world.latest_roster().contains(&address(node))));
    assert!(50 * suspended < samples, "suspended in {suspended} of {samples} samples");
    assert_eq!(world.violation, None);
}
