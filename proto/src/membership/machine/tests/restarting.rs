//! Tests of restarts and process pauses, including a node that leaves and restarts with its members
//! file at any point during a partition.

use super::*;
use crate::membership::downing::{Alone, KeepOldest, StaticQuorum};

/// An action scheduled at a multiple of 100 ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Act {
    Cut,
    Go,
    Start,
    Pause(u16),
    Resume(u16),
}

/// Runs a random scenario, and returns the clusters that exist at the end, while the network is
/// still partitioned.
fn play(seed: u64) -> BTreeSet<ClusterId> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut all: Vec<u16> = (1..=rng.u16(3..=6)).collect();
    let mut world = World::formed(&all);
    let (file, cluster) = (seeds(&all), world.nodes[&1].cluster().unwrap());
    rng.shuffle(&mut all);
    let (left, right) = all.split_at(rng.usize(1..all.len()));
    let goes = all[rng.usize(..all.len())];
    let (gone_at, slow, slow_at) = (rng.u32(..80), all[rng.usize(..all.len())], rng.u32(100..250));
    let mut acts = vec![(rng.u32(..80), Act::Cut), (gone_at, Act::Go)];
    acts.push((gone_at + rng.u32(30..250), Act::Start));
    if slow != goes {
        acts.extend([(slow_at, Act::Pause(slow)), (slow_at + rng.u32(1..30), Act::Resume(slow))]);
    }
    for tenth in 0..700 {
        for (_, act) in acts.iter().filter(|(at, _)| *at == tenth) {
            match *act {
                Act::Cut => world.cut_off(left, right),
                Act::Go => {
                    world.with(goes, |node, now| node.handle_leave(now, &address(goes))).unwrap();
                }
                Act::Start => {
                    let strategy = Box::new(KeepMajority::default());
                    world.launch(goes, settings(), Profile::default(), strategy);
                    let (seed, file) = (seeds(&[1, 2]), file.clone());
                    let start =
                        |it: &mut Membership, now| it.handle_remembered(now, seed, cluster, file);
                    world.with(goes, start).unwrap();
                }
                Act::Pause(n) => drop(world.paused.insert(n)),
                Act::Resume(n) => world.resume(n),
            }
        }
        world.run_for(SECOND / 10);
        world.end_duties();
        renew(&mut world, goes);
    }
    let members = world.nodes.values().filter(|node| node.phase() == Phase::Member);
    members.filter_map(Membership::cluster).collect()
}

/// Starts every rejoin that is due. Skips the node `but`, because the node may have been told to
/// leave.
pub(super) fn renew(world: &mut World, but: u16) {
    let is_due = |node: &Membership| node.poll_renewal().is_some_and(|at| at <= world.now);
    let due = world.nodes.iter().filter(|(n, node)| **n != but && is_due(node));
    for n in due.map(|(n, _)| *n).collect::<Vec<_>>() {
        world.incarnations += 1;
        let own = UniqueAddress::new(address(n), Uid::new(world.incarnations));
        world.with(n, |node, now| node.handle_renewal(now, own));
    }
}

#[test]
fn one_node_that_is_started_again_makes_no_second_cluster() {
    let seeds = std::env::var("TELLWIRE_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    let twice: Vec<_> = (0..seeds.unwrap_or(SEEDS)).filter(|seed| play(*seed).len() > 1).collect();
    assert_eq!(twice, [0; 0]);
}

const SEEDS: u64 = 300;

#[test]
fn crash_loop_on_changing_ports_does_not_delay_downing() {
    for life in [1, 3, 5, 8, 10, 13, 16, 22] {
        let mut world = World::formed(&[1, 2, 3, 4, 10]);
        world.crash(1);
        let (began, mut port) = (world.now, 10);
        while world.now < began + Duration::from_secs(120) {
            world.crash(port);
            port += 1;
            world.start(port, &[2, 3]);
            world.run(life);
            for (member, _) in world.members(2).into_iter().filter(|(n, _)| !(2..=4).contains(n)) {
                let dead_for = u64::from(port - member.max(10)) * life;
                assert!(dead_for <= 40, "{member} is there after {dead_for} s; lives of {life} s");
            }
        }
        if life <= 8 {
            let host = Subject::new(SubjectKind::Host, "node");
            assert_eq!(world.problems(2), [(Code::MemberProbation, host)], "lives of {life} s");
        }
        world.run(30);
        world.start(5, &[2, 3]);
        world.run(10);
        world.assert_agreed(&[2, 3, 4, 5, port]);
        assert_eq!(world.nodes[&2].explain(world.now).problems(), [""; 0]);
    }
}

#[test]
fn who_is_enough_by_its_file_forms_no_cluster_beside_one_that_refuses_it() {
    for is_unproven in [true, false] {
        let mut world = World::formed(&[2]);
        let (file, cluster) = (seeds(&[1, 2]), world.nodes[&2].cluster().unwrap());
        let mut unlike = settings();
        unlike.heartbeat.interval *= 2;
        if is_unproven {
            world.cut_off(&[1], &[2]);
        }
        world.launch(1, unlike, Profile::default(), Box::new(KeepMajority::new()));
        world.with(1, |node, now| {
            node.handle_remembered(now, file.clone(), cluster, file).unwrap();
            node.handle_unproven(now, is_unproven);
        });
        world.run(10);
        world.cut_off(&[1], &[2]);
        world.run(60);
        assert_eq!(world.phase(1), Phase::Joining, "unproven: {is_unproven}");
        world.join(1, &[1]).unwrap();
        world.run(10);
        assert_eq!(world.phase(1), Phase::Member, "it was told to");
    }
}

/// Starts a node with the given seeds and members file.
fn start_by_file(world: &mut World, node: u16, (seed, file): (&[u16], &[u16]), is_unlike: bool) {
    let mut own = settings();
    own.heartbeat.interval *= 1 + u32::from(is_unlike);
    world.launch(node, own, Profile::default(), Box::new(KeepMajority::new()));
    let cluster = ClusterId::new(7);
    world
        .with(node, |it, now| it.handle_remembered(now, seeds(seed), cluster, seeds(file)))
        .unwrap();
}

#[test]
fn after_a_power_cut_one_node_with_other_settings_keeps_nobody_out() {
    let (mut world, all) = (World::new(), &[1, 2, 3][..]);
    start_by_file(&mut world, 1, (all, all), true);
    start_by_file(&mut world, 2, (all, all), false);
    world.run(30);
    let said = world.only_problem(2, Code::NodeNotJoined).message;
    assert!(said.contains("it does not count mem://Test@node:1: other settings"), "{said}");
    start_by_file(&mut world, 3, (all, all), false);
    world.run(10);
    world.assert_agreed(&[2, 3]);
    assert_eq!(world.phase(1), Phase::Joining);
    assert!(world.node(2).poll_decided().unwrap().ends_with("without mem://Test@node:1"));
}

#[test]
fn nodes_with_different_strategies_do_not_each_go_by_their_own() {
    let (mut world, all) = (World::new(), &[1, 2, 3, 4, 5][..]);
    for node in [1, 2] {
        world.launch(node, settings(), Profile::default(), Box::new(KeepOldest::new(Alone::Keep)));
        let cluster = ClusterId::new(7);
        world
            .with(node, |it, now| it.handle_remembered(now, seeds(all), cluster, seeds(all)))
            .unwrap();
    }
    (3..=5).for_each(|node| start_by_file(&mut world, node, (all, all), false));
    world.run(30);
    assert_eq!([world.phase(1), world.phase(2)], [Phase::Joining; 2]);
    world.assert_agreed(&[3, 4, 5]);
}

#[test]
fn those_that_a_cluster_has_kept_waiting_take_turns_when_it_has_ended() {
    let (mut world, all) = (World::formed(&[1]), &[1, 2, 3, 4, 5][..]);
    world.cut_off(&[1], &all[1..]);
    (2..=5).for_each(|node| start_by_file(&mut world, node, (&[2], all), true));
    world.run(2);
    world.heal();
    world.run(60);
    world.crash(1);
    world.run(30);
    world.assert_agreed(&all[1..]);
    assert!((2..=5).all(|node| world.islands(node) == 0));
}

#[test]
fn who_remembers_later_members_has_time_to_hear_of_their_cluster() {
    let mut world = World::formed(&[3]);
    world.cut_off(&[3], &[1, 2]);
    start_by_file(&mut world, 2, (&[1, 2], &[2, 3]), false);
    world.run_for(Duration::from_millis(500));
    start_by_file(&mut world, 1, (&[1, 2], &[1, 2]), false);
    world.heal();
    assert_eq!(world.phase(1), Phase::Joining);
    world.run(10);
    world.assert_agreed(&[1, 2, 3]);
}

#[test]
fn who_waits_for_former_members_says_how_many_are_missing() {
    let (mut world, all) = (World::new(), &[1, 2, 3, 4, 5, 6, 7][..]);
    let mut said = |n: u16| {
        start_by_file(&mut world, n, (all, all), false);
        world.run(5);
        world.nodes[&1].explain(world.now).to_string()
    };
    said(1);
    let one = said(3);
    assert!(one.contains("node:3 is in no cluster either"), "{one}");
    assert!(one.contains("missing: 5 (mem://Test@node:2, ") && one.contains("`join`"), "{one}");
    let two = said(5);
    assert!(two.contains("node:5 are in no") && two.contains("missing: 4 ("), "{two}");
}

#[test]
fn a_first_seed_names_the_settings_of_a_former_member_that_keeps_it_waiting() {
    let (mut world, all) = (World::new(), &[1, 2][..]);
    start_by_file(&mut world, 2, (all, all), true);
    world.start(1, all);
    world.run(30);
    let said = world.only_problem(1, Code::NodeNotJoined).message;
    assert!(said.contains("other settings (it has heartbeat.interval 2s, not 1s)"), "{said}");
    world.crash(2);
    start_by_file(&mut world, 2, (all, all), false);
    world.run(30);
    world.assert_agreed(all);
}

#[test]
fn a_node_without_a_file_and_with_other_settings_is_no_company_either() {
    let (mut world, all) = (World::new(), &[1, 2, 3][..]);
    start_by_file(&mut world, 1, (all, all), true);
    world.start(2, all);
    world.run(30);
    let said = world.only_problem(1, Code::NodeNotJoined).message;
    assert!(said.contains("it does not count mem://Test@node:2: other settings"), "{said}");
    assert!(said.contains("(mem://Test@node:2 has heartbeat.interval 1s, not 2s)"), "{said}");
    world.crash(2);
    world.run(10);
    let said = world.only_problem(1, Code::NodeNotJoined).message;
    assert!(said.contains("node:2 had other settings, so more than half"), "{said}");
}

/// Returns the address of the node awaited by the singletons of `node`.
fn awaited(world: &World, node: u16) -> Option<Address> {
    Some(world.nodes[&node].last_unwarned()?.1.address().clone())
}

#[test]
fn singletons_wait_until_those_have_joined_on_whom_a_new_cluster_has_counted() {
    let (mut world, all) = (World::new(), &[1, 2][..]);
    world.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Join { .. }));
    [2, 1].into_iter().for_each(|node| start_by_file(&mut world, node, (all, all), false));
    assert_eq!((world.phase(1), awaited(&world, 1)), (Phase::Member, Some(address(2))));
    world.run(3);
    assert_eq!(awaited(&world, 1), None);
}

#[test]
fn singletons_of_a_newcomer_that_outlives_all_full_members_wait_for_others_like_it() {
    let mut world = World::formed(&[1]);
    world.start(2, &[1, 2, 3]);
    let first = world.nodes[&1].own().clone();
    world.crash(1);
    world.with(2, |node, now| node.handle_replaced(now, &first));
    world.run(2);
    assert_eq!(
        (world.status(2, 2), awaited(&world, 2)),
        (Some(MemberStatus::Up), Some(address(3)))
    );
}

#[test]
fn who_has_slept_and_finds_the_other_replaced_says_why_it_goes() {
    let mut world = World::formed(&[1, 2]);
    let other = world.nodes[&2].own().clone();
    // Node 1 receives a reply from before its pause only after its first heartbeat round.
    world.paused.insert(2);
    world.run(2);
    world.paused.insert(1);
    world.resume(2);
    let late = std::mem::take(&mut world.waiting);
    world.crash(2);
    world.run(40);
    world.resume(1);
    late.into_iter().for_each(|(to, from, pdu)| world.deliver(to, &from, pdu));
    world.run(3);
    let said = world.with(1, |node, now| {
        node.handle_replaced(now, &other);
        node.poll_decided()
    });
    assert!(
        said.as_ref().is_some_and(|it| it.contains("still, and mem://Test@node:2")),
        "{said:?}"
    );
}

#[test]
fn who_has_slept_goes_on_beside_a_replaced_member_only_if_it_was_answered_since() {
    for is_answered in [false, true] {
        let mut world = World::formed(&[1, 2]);
        let other = world.nodes[&2].own().clone();
        world.paused.extend([1, 2]);
        world.run(40);
        if is_answered {
            world.resume(1);
            world.resume(2);
        }
        world.with(1, |node, now| {
            node.handle_wake(now);
            node.handle_replaced(now, &other);
        });
        world.resume(1);
        world.run(3);
        let said = world.node(1).poll_decided();
        assert_eq!(said.is_none(), is_answered, "{said:?}");
    }
}

#[test]
fn paused_node_does_not_take_a_newcomer_as_proof_of_membership() {
    let mut world = World::formed(&[1, 2]);
    let other = world.nodes[&2].own().clone();
    world.paused.insert(1);
    world.crash(2);
    world.run(40);
    world.resume(1);
    world.start(2, &[1]);
    world.start(3, &[1]);
    world.with(1, |node, now| node.handle_replaced(now, &other));
    let problems = world.problems(1);
    assert!(problems.contains(&(Code::NodePaused, subject(1))), "{problems:?}");
    world.run(3);
    assert!(world.node(1).poll_decided().is_some_and(|it| it.contains("has stood still")));
}

#[test]
fn who_has_slept_lets_newcomers_in_once_it_is_answered() {
    let mut world = World::formed(&[1, 2]);
    world.paused.extend([1, 2]);
    world.run(40);
    world.resume(1);
    world.start(3, &[1]);
    world.run(1);
    world.resume(2);
    world.run(6);
    assert!(world.nodes.values().all(|node| node.state().members().len() == 3));
}

#[test]
fn two_that_have_slept_together_are_no_proof_to_each_other() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    let other = world.nodes[&3].own().clone();
    world.paused.extend([1, 2]);
    (3..=5).for_each(|n| world.crash(n));
    world.run(40);
    (1..=2).for_each(|n| world.resume(n));
    world.with(1, |node, now| node.handle_replaced(now, &other));
    world.run(3);
    assert!(world.node(1).poll_decided().is_some_and(|it| it.contains("has stood still")));
}

/// Pauses `sleepers` while `others` remove them and then crash. Returns the incarnations of
/// `others`.
fn outlive(world: &mut World, sleepers: &[u16], others: &[u16]) -> Vec<UniqueAddress> {
    let former = others.iter().map(|n| world.nodes[n].own().clone()).collect();
    world.paused.extend(sleepers);
    world.run(40);
    others.iter().for_each(|n| world.crash(*n));
    world.waiting.clear();
    former
}

#[test]
fn who_has_slept_does_not_go_on_because_another_sleeper_has_found_the_rest_replaced() {
    // The first node to resume is either in the same data centre, or alone in its own data centre
    // and therefore never suspects its own removal.
    for (first, gap) in [1, 6].into_iter().flat_map(|n| (0..=8).map(move |gap| (n, gap))) {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        if first == 6 {
            let moon = Profile::default().with_data_centre("moon".parse().unwrap());
            world.start_with(6, &[1], settings(), moon);
            world.run(20);
        }
        let former = outlive(&mut world, &[1, 2, first], &[3, 4, 5]);
        world.resume(first);
        former.iter().for_each(|it| world.with(first, |node, now| node.handle_replaced(now, it)));
        world.run(gap);
        [2, 1].into_iter().for_each(|n| world.resume(n));
        for _ in 0..600 {
            world.run_for(SECOND / 10);
            let has_removed =
                |n| former.iter().all(|it| world.nodes[&n].gossip().has_tombstone(it));
            let is_alone = |n| world.phase(n) == Phase::Member && has_removed(n);
            assert!(!is_alone(1) && !is_alone(2), "{first} woke {gap} s before");
        }
        assert!([1, 2].iter().all(|n| world.phase(*n) != Phase::Member), "{first}, {gap} s");
        // The two nodes are also too few to form a replacement cluster.
        world.nodes.remove(&6);
        for n in [1, 2] {
            let own = UniqueAddress::new(address(n), Uid::new(900 + u64::from(n)));
            world.with(n, |node, now| node.handle_renewal(now, own));
        }
        world.run(60);
        assert_eq!([1, 2].map(|n| world.phase(n)), [Phase::Joining; 2], "{first}, {gap} s");
    }
}

#[test]
fn most_members_go_on_after_their_sleep_though_one_hears_of_a_restart_before_it_is_answered() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    let other = world.nodes[&5].own().clone();
    world.paused.extend(1..=4);
    world.crash(5);
    world.run(40);
    world.waiting.clear();
    (1..=3).for_each(|n| world.resume(n));
    world.with(1, |node, now| node.handle_replaced(now, &other));
    world.run(2);
    world.resume(4);
    world.run(10);
    world.assert_agreed(&[1, 2, 3, 4]);
}

#[test]
fn newcomers_that_have_slept_with_a_member_are_no_proof_to_it() {
    let mut world = World::formed(&[1, 2, 3]);
    (4..=5).for_each(|n| world.start(n, &[1]));
    assert_eq!(world.status(5, 1), Some(MemberStatus::Joining));
    let former = outlive(&mut world, &[1, 4, 5], &[2, 3]);
    [4, 5, 1].into_iter().for_each(|n| world.resume(n));
    former.iter().for_each(|it| world.with(1, |node, now| node.handle_replaced(now, it)));
    world.run(3);
    assert!(world.node(1).poll_decided().is_some_and(|it| it.contains("has stood still")));
}

#[test]
fn no_cluster_gives_itself_up_for_what_a_sleeper_remembers() {
    let mut world = World::formed(&[1, 2, 3]);
    world.paused.insert(1);
    (2..=3).for_each(|n| world.crash(n));
    (4..=5).for_each(|n| world.start(n, &[4, 1]));
    world.run(60);
    world.assert_agreed(&[4, 5]);
    world.resume(1);
    world.run(60);
    world.assert_agreed(&[4, 5]);
}

#[test]
fn most_of_a_data_centre_go_on_after_their_sleep_whoever_is_found_first() {
    for far in [&[][..], &[4, 5, 6]] {
        let mut world = World::formed(&[1, 2, 3]);
        let moon = Profile::default().with_data_centre("moon".parse().unwrap());
        far.iter().for_each(|n| world.start_with(*n, &[1], settings(), moon.clone()));
        world.run(20);
        let other = world.nodes[&3].own().clone();
        world.paused.extend([1, 2]);
        [3].iter().chain(far).for_each(|n| world.crash(*n));
        world.run(40);
        world.resume(1);
        world.with(1, |node, now| node.handle_replaced(now, &other));
        world.resume(2);
        world.run(5);
        assert_eq!([1, 3].map(|n| world.status(n, 2) == Some(MemberStatus::Up)), [true, false]);
    }
}

#[test]
fn a_quorum_of_the_former_members_comes_together_although_each_has_declared_itself_dead() {
    for (back, is_enough) in [(&[1, 2, 3][..], true), (&[1, 2], false)] {
        let mut world = World::new();
        for n in 1..=5 {
            let quorum = Box::new(StaticQuorum::new(3.try_into().unwrap()));
            world.launch(n, settings(), Profile::default(), quorum);
            world.join(n, &[1]).unwrap();
        }
        world.run(20);
        let other = world.nodes[&4].own().clone();
        (1..=5).filter(|n| !back.contains(n)).for_each(|n| world.crash(n));
        world.paused.extend(back);
        world.cut_off(&[1, 2], &[2, 3]);
        world.run(40);
        for n in back {
            world.resume(*n);
            world.with(*n, |node, now| node.handle_replaced(now, &other));
        }
        world.run(10);
        for n in back {
            let own = UniqueAddress::new(address(*n), Uid::new(900 + u64::from(*n)));
            world.with(*n, |node, now| node.handle_renewal(now, own));
            assert_eq!(world.phase(*n), Phase::Joining);
        }
        world.heal();
        world.run(15);
        assert!(back.iter().all(|n| (world.phase(*n) == Phase::Member) == is_enough), "{back:?}");
    }
}

#[test]
fn a_restart_late_in_a_partial_partition_only_puts_the_decision_off() {
    for after in 3..=13 {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        world.cut_off(&[1, 2], &[3, 4]);
        world.run(after);
        let former = world.nodes[&5].own().clone();
        world.start(5, &[1, 2]);
        (1..=4).for_each(|n| world.with(n, |node, now| node.handle_replaced(now, &former)));
        world.run(60);
        let stay = [1, 2, 3, 4].map(|n| world.phase(n) == Phase::Member);
        assert_eq!(stay, [true, true, false, false], "after {after} s");
    }
}
