//! Tests of failure detection, process pauses and partitions.

use super::{
    BTreeSet, ClusterEvent, DetectorSettings, Duration, MemberStatus, Phase, PhiSettings, Profile,
    SECOND, Simulation, address, label, settings,
};

#[test]
fn crashed_member_is_detected_downed_and_removed() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    for events in sim.events.values_mut() {
        events.clear();
    }
    sim.crash(3);
    let detection = sim.nodes[&1].detection_time();
    sim.run_for(detection + SECOND);
    assert!(sim.nodes[&1].state().unreachable().iter().any(|n| *n.address() == address(3)));
    let text = sim.nodes[&1].explain(sim.now).to_string();
    assert!(text.contains("downing") && text.contains("mem://Test@node:3"), "{text}");
    sim.run(20);
    sim.assert_converged(&[1, 2, 4, 5]);
    for n in [1, 2, 4, 5] {
        assert_eq!(
            sim.events_about(n, 3),
            ["unreachable", "downed", "removed from Down"],
            "by {n}"
        );
    }
}

#[test]
fn short_partition_heals_without_downing() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.partition(&[1, 2], &[3, 4, 5]);
    sim.run(8);
    assert!(!sim.nodes[&3].state().unreachable().is_empty());
    sim.heal();
    sim.run(8);
    sim.assert_converged(&[1, 2, 3, 4, 5]);
}

#[test]
fn node_joins_while_member_is_unreachable() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.crash(3);
    sim.run(7);
    sim.start(4, &[1, 2]);
    sim.nodes.get_mut(&1).unwrap().settings.downing.stable_after =
        crate::membership::downing::StableAfter::Fixed(60 * SECOND);
    let mut seen = BTreeSet::new();
    for _ in 0..20 {
        sim.run(1);
        seen.extend(sim.status(4, 2));
    }
    assert!(seen.contains(&MemberStatus::Joining), "{seen:?}");
    sim.assert_converged(&[1, 2, 4]);
}

#[test]
fn fenced_incarnation_is_permanently_unreachable() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    for events in sim.events.values_mut() {
        events.clear();
    }
    let fenced = sim.nodes[&3].own().clone();
    sim.crash(3);
    sim.with(1, |node, now| node.handle_fenced(now, &fenced));
    assert_eq!(sim.events_about(1, 3), ["unreachable"]);
    sim.run(20);
    sim.assert_converged(&[1, 2]);
}

#[test]
fn member_survives_short_one_way_link_failure() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.cut_links.insert((5, 4));
    sim.run(12);
    assert!(sim.nodes[&4].state().unreachable().iter().any(|n| *n.address() == address(5)));
    assert_eq!(sim.phase(5), Phase::Member);
    sim.heal();
    sim.run(6);
    sim.assert_converged(&[1, 2, 3, 4, 5]);
}

#[test]
fn resumed_node_reports_no_unreachable_members() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    for events in sim.events.values_mut() {
        events.clear();
    }
    sim.paused.insert(1);
    sim.run_for(Duration::from_millis(3_500));
    sim.resume(1);
    sim.run(10);
    sim.assert_converged(&[1, 2, 3]);
    let is_starved = |event: &ClusterEvent| matches!(event, ClusterEvent::Starved { .. });
    assert!(sim.events[&1].iter().any(is_starved));
    assert_eq!(sim.events_about(1, 2).len() + sim.events_about(1, 3).len(), 0);
}

#[test]
fn paused_leader_does_not_decide_on_stale_view() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.cut_links.insert((3, 1));
    while sim.nodes[&1].explain(sim.now).downing.is_none_or(|forecast| forecast.due_in > SECOND) {
        sim.run_for(SECOND / 10);
    }
    sim.paused.insert(1);
    sim.heal();
    sim.run(3);
    sim.resume(1);
    sim.run(10);
    sim.assert_converged(&[1, 2, 3, 4, 5]);
}

#[test]
fn members_of_two_data_centres_see_each_other() {
    let mut sim = Simulation::new();
    let moon = Profile::default().with_data_centre(label("moon"));
    for n in [1, 2] {
        sim.start(n, &[1, 2]);
    }
    for n in [3, 4] {
        sim.start_with(n, &[1, 2], settings(), moon.clone());
    }
    sim.run(40);
    for n in 1..=4 {
        assert!(sim.members(n).iter().all(|(_, status)| *status == MemberStatus::Up), "{n}");
        assert_eq!(sim.members(n).len(), 4, "{n}");
    }
}

#[test]
fn explanation_names_blocking_and_waiting_members() {
    use crate::membership::explain::{AccusationEffect, WaitReason};
    let mut sim = Simulation::formed(&[1, 2, 3]);
    assert!(sim.nodes[&1].explain(sim.now).to_string().contains("converged"));
    sim.crash(3);
    sim.run(7);
    sim.start(4, &[1, 2]);
    let explanation = sim.nodes[&1].explain(sim.now);
    let [accusation] = &explanation.accusations[..] else { panic!("{explanation}") };
    assert_eq!(accusation.effect, AccusationEffect::Blocks);
    assert_eq!(accusation.observers.len(), 2);
    let [waiting] = &explanation.waiting[..] else { panic!("{explanation}") };
    assert_eq!(*waiting.node.address(), address(4));
    assert_eq!(waiting.reason, WaitReason::NotConverged);
    let forecast = explanation.downing.as_ref().unwrap();
    assert_eq!(forecast.nodes.as_slice(), std::slice::from_ref(&accusation.subject));
    assert_eq!(forecast.by.as_ref(), Some(sim.nodes[&1].own()));
    let text = explanation.to_string();
    for part in
        ["not converged", "blocks convergence", "waiting for convergence", "downing decision in"]
    {
        assert!(text.contains(part), "{part} in {text}");
    }
    let due = forecast.due_in;
    sim.run_for(due - SECOND / 10);
    assert_eq!(sim.status(3, 1), Some(MemberStatus::Up));
    // Node 4 has yet to detect that node 3 is unreachable.
    sim.run_for(due / 2);
    assert_eq!(sim.status(3, 1), None);
}

#[test]
fn detection_time_is_derived_from_settings() {
    let mut fast = settings();
    fast.detector = DetectorSettings::Phi(PhiSettings::default());
    let mut sim = Simulation::new();
    sim.start_with(1, &[1], fast, Profile::default());
    let time = sim.nodes[&1].detection_time();
    assert!(
        (Duration::from_millis(5_500)..Duration::from_millis(5_550)).contains(&time),
        "{time:?}"
    );
}

#[test]
fn time_moving_backward_is_harmless() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let earlier = sim.now - 15 * SECOND;
    for (n, peer) in [(1, 2), (2, 3), (3, 1)] {
        let peer = sim.nodes[&peer].own().clone();
        let node = sim.node(n);
        node.handle_traffic(earlier, &peer);
        node.handle_timeout(earlier);
        node.handle_exit_done(earlier);
    }
    sim.deliver_all();
    sim.run(20);
    sim.assert_converged(&[1, 2, 3]);
    assert!([1, 2, 3].iter().all(|n| !sim.events_about(*n, 2).contains(&"unreachable".to_owned())));
}
