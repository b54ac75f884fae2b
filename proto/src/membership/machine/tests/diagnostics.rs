//! Tests of the diagnostics reported during partitions and failed joins.

use super::{
    Address, DetectorSettings, KeepMajority, Phase, Profile, SECOND, Uid, UniqueAddress, World,
    address, seeds, settings, singleton_on, subject, unique,
};
use crate::diagnostic::{Code, Subject, lines};
use crate::link_error::{LinkError, LinkErrorKind};
use crate::membership::card::{Card, Stance};
use crate::membership::downing::{Cause, Decision, StaticQuorum};
use crate::membership::explain::{Forecast, Island, IslandOutlook, SilentSeed};
use crate::membership::pdu::MembershipPdu;
use crate::membership::settings::Islands;

/// Runs long enough for failures to be detected, but not downed. Asserts that each observer then
/// reports exactly these subjects, on one line.
#[track_caller]
fn assert_one_line(world: &mut World, observers: &[u16], code: Code, subjects: &[u16]) {
    world.run(8);
    let expected = Vec::from_iter(subjects.iter().map(|n| (code, subject(*n))));
    for n in observers {
        assert_eq!(world.problems(*n), expected, "on node {n}");
        assert_eq!(lines(&world.diagnostics(*n)).len(), 1, "on node {n}");
    }
}

#[test]
fn cut_between_two_members_is_reported_alike_by_all() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.cut_off(&[2], &[4]);
    assert_one_line(&mut world, &[1, 2, 3, 4, 5], Code::MemberUnreachable, &[2]);
}

#[test]
fn member_that_alone_misses_others_is_reported_as_isolated() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.cut.extend([1, 2, 5].map(|healthy| (healthy, 4)));
    assert_one_line(&mut world, &[1, 2, 3, 4, 5], Code::MemberIsolated, &[4]);
}

#[test]
fn members_that_crash_together_share_one_line() {
    for crashed in [vec![4], vec![3, 4], vec![3, 4, 5], vec![2, 3, 4, 5]] {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        crashed.iter().for_each(|n| world.crash(*n));
        assert_one_line(&mut world, &[1], Code::MemberUnreachable, &crashed);
    }
}

#[test]
fn who_does_not_let_a_node_in_is_named_as_long_as_it_is_a_member() {
    let mut world = World::formed(&[1, 2, 3]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    world.start_with(4, &[1, 2], other.clone(), Profile::default());
    world.run(10);
    let refusing = |world: &World| {
        let (by, _) = world.nodes[&4].explain(world.now).refused.unwrap();
        [1, 2].into_iter().find(|n| address(*n) == *by.address()).unwrap()
    };
    let first = refusing(&world);
    // The refusing member restarts with the joiner's settings, and is then refused as well.
    world.crash(first);
    world.start_with(first, &[1, 2], other, Profile::default());
    world.run(60);
    assert_eq!(refusing(&world), 3 - first);
}

/// Simulates a minute of non-membership traffic between each pair of nodes.
fn talk(world: &mut World, pairs: &[[u16; 2]]) {
    for _ in 0..60 {
        for [one, other] in pairs {
            world.chatter(*one, *other);
            world.chatter(*other, *one);
        }
        world.run(1);
    }
}

#[test]
fn linked_clusters_without_common_seed_report_each_other_and_stay_apart() {
    for (islands, count) in [(Islands::Reunite, 1), (Islands::KeepApart, 0)] {
        let mut world = World::new();
        for (n, seed) in [(1, 1), (2, 1), (3, 3), (4, 3)] {
            let mut settings = settings();
            settings.islands = islands;
            world.start_with(n, &[seed], settings, Profile::default());
        }
        world.run(20);
        talk(&mut world, &[[2, 4]]);
        for (n, other) in [(2, 4), (4, 2)] {
            assert_eq!(world.problems(n), vec![(Code::ClusterSeparate, subject(other)); count]);
        }
        world.assert_agreed(&[1, 2]);
        world.assert_agreed(&[3, 4]);
    }
}

#[test]
fn a_node_that_talks_to_a_member_and_is_in_no_cluster_is_left_alone() {
    let mut world = World::formed(&[1, 2]);
    let strategy = Box::new(KeepMajority::default());
    world.launch(3, settings(), Profile::default(), strategy);
    talk(&mut world, &[[1, 3]]);
    assert_eq!(world.phase(3), Phase::Idle);
    for n in [1, 3] {
        let explained = world.nodes[&n].explain(world.now);
        assert_eq!(explained.problems(), [""; 0]);
        assert_eq!(explained.refusals.iter().count(), 0, "{explained}");
    }
}

#[test]
fn who_is_back_at_another_port_after_a_power_cut_is_not_missing() {
    let mut world = super::joining::lost_and_formed_anew(&[1, 2, 3, 4, 5], &[1, 2, 3]);
    let missing = |world: &World| world.nodes[&1].explain(world.now).missing.len();
    assert_eq!(missing(&world), 2);
    for (n, left) in [(6, 1), (7, 0)] {
        world.start(n, &[1, 2]);
        world.run(20);
        assert_eq!(missing(&world), left, "each takes one place");
    }
}

#[test]
fn a_cluster_that_is_formed_by_order_misses_the_silent_at_once() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.cut_off(&[1, 2], &[3, 4, 5]);
    run_renewing(&mut world, &[1, 2], 40);
    world.join(2, &[2]).unwrap();
    world.run(1);
    assert_eq!(world.phase(2), Phase::Member);
    let missing = world.nodes[&2].explain(world.now).missing;
    assert_eq!(Vec::from_iter(missing.into_iter().map(|it| it.node)), seeds(&[3, 4, 5]));
}

/// Advances time, and makes any of `nodes` rejoin when its rejoin is due, as the driver would.
pub(super) fn run_renewing(world: &mut World, nodes: &[u16], seconds: u64) {
    for _ in 0..seconds {
        world.run(1);
        for n in nodes {
            let now = world.now;
            if world.nodes[n].poll_renewal().is_some_and(|at| at <= now) {
                world.incarnations += 1;
                let own = UniqueAddress::new(address(*n), Uid::new(world.incarnations));
                world.with(*n, |node, now| node.handle_renewal(now, own));
            }
        }
    }
}

#[test]
fn who_had_moved_just_before_the_cluster_was_lost_is_not_missing_at_its_old_port() {
    for (away, there) in [(0, 1), (1, 5), (3, 1), (8, 1), (8, 5)] {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        let cluster = world.nodes[&1].cluster().unwrap();
        world.crash(4);
        world.run(away);
        world.start(6, &[1, 2]);
        world.run(there);
        [1, 2, 3].iter().for_each(|n| world.crash(*n));
        for n in [1, 2, 3] {
            world.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
            let (seed, former) = (seeds(&[1, 2]), seeds(&[1, 2, 3, 4, 5]));
            world.with(n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
        }
        run_renewing(&mut world, &[1, 2, 3, 5, 6], 120);
        world.assert_agreed(&[1, 2, 3, 5, 6]);
        for n in [1, 2, 3, 5, 6] {
            let missing = world.nodes[&n].explain(world.now).missing;
            assert_eq!(missing, [], "as node {n} sees it, {away} s and {there} s");
        }
    }
}

#[test]
fn unreachable_member_suppresses_diagnostic_of_its_singleton() {
    let mut world = World::formed(&[1, 2, 3]);
    world.crash(3);
    world.run(8);
    for (host, count) in [(3, 1), (2, 2)] {
        let mut explained = world.nodes[&1].explain(world.now);
        explained.report(singleton_on(host));
        let all = explained.diagnostics();
        assert_eq!((all[0].code, all.len()), (Code::MemberUnreachable, count), "{all:#?}");
    }
}

#[test]
fn unreachable_seed_is_reported_unless_it_was_a_member() {
    let start = |world: &mut World, n: u16| {
        let mut settings = settings();
        settings.tombstone_age = 600 * SECOND;
        world.start_with(n, &[1, 2, 4], settings, Profile::default());
    };
    let mut world = World::new();
    [1, 2, 3].iter().for_each(|n| start(&mut world, *n));
    world.run(30);
    world.assert_agreed(&[1, 2, 3]);
    for n in [1, 2, 3] {
        assert_eq!(world.nodes[&n].seeds_elsewhere(), seeds(&[4]), "as node {n} sees it");
    }
    let mut explained = world.nodes[&1].explain(world.now);
    explained.unheard = vec![SilentSeed { address: address(4), why: "refused".to_owned() }];
    let mut messages = Vec::new();
    for (kind, cause) in
        [(LinkErrorKind::Connect, Code::LinkConnect), (LinkErrorKind::Refused, Code::LinkRefused)]
    {
        explained.link_errors.insert(address(4), LinkError::new(kind, "test reason"));
        let [seed] = &explained.diagnostics()[..] else { panic!("{explained}") };
        assert_eq!((seed.code, &seed.subject), (Code::SeedUnreachable, &subject(4)));
        assert_eq!((seed.cause, seed.detail.as_deref()), (Some(cause), Some("test reason")));
        messages.push(seed.message.clone());
    }
    assert_ne!(messages[0], messages[1], "a seed that refuses links is known to be running");

    start(&mut world, 4);
    world.run(60);
    world.crash(4);
    for time in [60, 1_200] {
        world.run(time);
        world.assert_agreed(&[1, 2, 3]);
        assert_eq!(world.nodes[&1].seeds_elsewhere(), [], "it was a member");
    }
}

#[test]
fn a_seed_that_a_mistyped_order_has_named_is_not_missed_once_the_node_is_in() {
    let mut world = World::new();
    world.start(2, &[1]);
    world.with(2, |node, now| node.handle_join(now, seeds(&[9]))).unwrap();
    world.start(1, &[1]);
    world.run(30);
    world.assert_agreed(&[1, 2]);
    assert_eq!(world.nodes[&2].seeds_elsewhere(), []);
}

#[test]
fn a_member_that_is_listed_by_another_scheme_too_is_no_seed_elsewhere() {
    let mut world = World::formed(&[1, 2, 3]);
    let by_both = |n: u16| [address(n), Address::new("tls", "Test", "node", n).unwrap()];
    let listed = [by_both(2), by_both(4)].concat();
    world.with(1, |node, now| node.handle_seeds(now, listed, Vec::new()));
    assert_eq!(world.nodes[&1].seeds_elsewhere(), by_both(4));
}

#[test]
fn who_waits_for_former_members_does_not_miss_the_name_of_all_nodes() {
    let mut world = World::formed(&[1, 2, 3]);
    let name = Address::new("mem", "Test", "everybody", 1).unwrap();
    world.with(3, |node, now| node.handle_seeds(now, [1, 2, 3].map(address).into(), vec![name]));
    world.cut_off(&[1, 2], &[3]);
    world.run(40);
    super::restarting::renew(&mut world, 0);
    let said = world.only_problem(3, Code::NodeNotJoined).message;
    assert!(said.contains("was a member before") && !said.contains("everybody"), "{said}");
}

#[test]
fn a_seed_that_was_lost_is_named_by_those_that_were_started_again_since() {
    let mut world = World::formed(&[1, 2, 3, 4]);
    world.crash(1);
    world.run(40);
    world.assert_agreed(&[2, 3, 4]);
    assert_eq!(world.nodes[&2].seeds_elsewhere(), [], "it knows that this one is dead");
    for n in [2, 3, 4] {
        world.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
        world.run(4);
        world.with(n, |node, now| node.handle_exit_done(now));
        world.crash(n);
        world.run(4);
        world.start(n, &[1, 2]);
        world.run(20);
    }
    world.assert_agreed(&[2, 3, 4]);
    for n in [2, 3, 4] {
        assert_eq!(world.nodes[&n].seeds_elsewhere(), seeds(&[1]), "as node {n} sees it");
    }
}

#[test]
fn overdue_merge_is_reported() {
    let mut world = World::formed(&[1, 2]);
    world.start(3, &[3]);
    let other = world.nodes[&3].cluster().unwrap();
    let mut explained = world.nodes[&1].explain(world.now);
    let island = |known_for| Island {
        contacts: Vec::new(),
        is_sought: true,
        speakers: None,
        cluster: other,
        member: unique(3),
        members: Some(1),
        outlook: IslandOutlook::Reuniting,
        known_for,
    };
    explained.islands = vec![island(10 * SECOND)];
    assert_eq!(explained.problems(), [""; 0]);
    explained.islands = vec![island(100 * SECOND)];
    let [separate] = &explained.diagnostics()[..] else { panic!("{explained}") };
    assert_eq!((separate.code, &separate.subject), (Code::ClusterSeparate, &subject(3)));
    assert!(!separate.message.contains(crate::compat::phrase::ABOUT_TO_MERGE), "{separate}");
}

#[test]
fn a_seed_that_has_left_is_not_missed_by_a_node_that_has_begun_anew_since() {
    let mut world = World::formed(&[1, 2, 3, 4]);
    world.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    world.run(4);
    world.end_duties();
    world.run(10);
    world.crash(1);
    world.with(2, |node, now| node.handle_down(now, &address(4))).unwrap();
    run_renewing(&mut world, &[4], 60);
    world.assert_agreed(&[2, 3, 4]);
    assert_eq!(world.nodes[&4].seeds_elsewhere(), []);
}

#[test]
fn a_seed_that_has_left_is_not_missed_by_a_node_that_was_started_again_before() {
    let mut world = super::joining::lost_and_formed_anew(&[1, 2], &[1, 2]);
    world.with(2, |node, now| node.handle_leave(now, &address(2))).unwrap();
    world.run(4);
    world.end_duties();
    world.run(10);
    world.assert_agreed(&[1]);
    assert_eq!(world.nodes[&1].seeds_elsewhere(), []);
}

#[test]
fn refused_node_that_forms_its_own_cluster_is_reported_once() {
    let mut world = World::formed(&[1, 2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    world.start_with(3, &[1, 2], other, Profile::default());
    world.run(10);
    world.join(3, &[3]).unwrap();
    world.run(20);
    assert_eq!(world.problems(1), [(Code::ClusterSeparate, subject(3))]);
}

#[test]
fn a_refusal_is_over_when_no_member_is_left_to_repeat_it() {
    let mut world = World::formed(&[1, 2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    world.start_with(3, &[1, 2], other, Profile::default());
    world.run(60);
    assert!(world.nodes[&3].explain(world.now).refused.is_some());
    (1..=2).for_each(|n| world.crash(n));
    world.run(15);
    assert_eq!(world.nodes[&3].explain(world.now).refused, None);
}

#[test]
fn who_talks_no_more_is_not_greeted_since_that_would_dial_it() {
    let mut world = World::formed(&[1]);
    world.start(2, &[2]);
    world.chatter(2, 1);
    world.run(15);
    assert_eq!(world.islands(1), 0);
}

#[test]
fn fragile_quorum_is_reported_despite_members_without_its_role() {
    let mut world = World::new();
    for (n, role, is_fragile) in
        [(1, "db", false), (2, "db", true), (3, "web", true), (4, "db", false)]
    {
        let quorum = StaticQuorum::new(2.try_into().unwrap()).with_role("db");
        let profile = Profile::default().with_roles([role.parse().unwrap()]).unwrap();
        world.launch(n, settings(), profile, Box::new(quorum));
        world.join(n, &[1]).unwrap();
        world.run(15);
        let expected = is_fragile.then(|| (Code::ClusterFragile, Subject::cluster()));
        assert_eq!(world.problems(1), Vec::from_iter(expected), "after node {n} has joined");
    }
}

/// Restarts a node with a members file listing `former`. Nodes 1 to 3 are the seeds.
fn start_by_file(world: &mut World, n: u16, former: &[u16], own: super::ClusterSettings) {
    let (cluster, former) = (world.nodes[&n].cluster().unwrap(), seeds(former));
    world.launch(n, own, Profile::default(), Box::new(KeepMajority::default()));
    world
        .with(n, |node, now| node.handle_remembered(now, seeds(&[1, 2, 3]), cluster, former))
        .unwrap();
}

#[test]
fn refused_node_names_awaited_seeds_once_the_refusal_ends() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    let mut other = settings();
    other.heartbeat.interval *= 2;
    for n in [5, 4, 3] {
        start_by_file(&mut world, n, &[1, 2, 3, 4, 5], other.clone());
        world.run(20);
    }
    world.crash(1);
    world.run(6);
    let said = |world: &World| world.only_problem(5, Code::NodeNotJoined).message;
    assert_eq!(world.diagnostics(5)[0].cause, Some(Code::MemberJoinRefused));
    assert!(!said(&world).contains("all seeds"), "the refusal says it: {}", said(&world));
    start_by_file(&mut world, 2, &[1, 2], other);
    world.run(60);
    let words =
        format!("all seeds have to say that they are in no cluster (not yet: {})", address(1));
    assert!(said(&world).contains(&words), "{}", said(&world));
}

#[test]
fn a_seed_that_has_refused_most_members_holds_them_up_no_more_once_it_is_in_no_cluster() {
    for odd in [1, 3] {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        let (mut other, rest) = (settings(), Vec::from_iter((1..=5).filter(|n| *n != odd)));
        other.heartbeat.interval *= 2;
        world.paused.extend(&rest);
        for n in &rest {
            world.paused.remove(n);
            start_by_file(&mut world, *n, &[1, 2, 3, 4, 5], other.clone());
        }
        world.run(2);
        start_by_file(&mut world, odd, &[1, 2, 3, 4, 5], settings());
        world.run(60);
        world.assert_agreed(&rest);
    }
}

#[test]
fn who_waits_for_its_turn_to_form_a_cluster_says_how_long() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.paused.extend(1..=5);
    for n in [3, 4, 5] {
        world.paused.remove(&n);
        start_by_file(&mut world, n, &[1, 2, 3, 4, 5], settings());
    }
    world.run(2);
    let said = world.only_problem(4, Code::NodeNotJoined).message;
    assert!(said.contains("enough are there: it forms a cluster in 1"), "{said}");
}

#[test]
fn nodes_that_all_answer_say_why_they_form_no_cluster_yet() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.paused.extend(1..=5);
    for n in [3, 4, 5] {
        world.paused.remove(&n);
        start_by_file(&mut world, n, &[1, 2, 3, 4, 5], settings());
    }
    // Simulate a summary from a node that has resumed after a pause and does not yet know that its
    // cluster has ended.
    let (from, cluster) = (world.nodes[&2].own().clone(), world.nodes[&2].cluster().unwrap());
    let contacts = vec![address(2)];
    let card = Card { cluster, speaker: from.clone(), size: 5, contacts, stance: Stance::Ready };
    for n in [3, 4, 5] {
        world.say(n, &MembershipPdu::Card { from: from.clone(), card: card.clone() });
    }
    world.paused.remove(&1);
    world.start(1, &[1, 3]);
    world.run(5);
    let said = |n| world.only_problem(n, Code::NodeNotJoined).message;
    assert!(said(3).contains("may still be there, so it forms none for"), "{}", said(3));
    assert!(said(1).contains(&format!("was in one before ({})", address(3))), "{}", said(1));
    world.run(30);
    world.assert_agreed(&[1, 3, 4, 5]);
}

#[test]
fn another_cluster_is_not_named_again_when_its_member_has_come_and_gone() {
    let mut world = World::formed(&[1, 2, 3]);
    let mut other = settings();
    other.heartbeat.interval *= 2;
    world.start_with(5, &[5], other, Profile::default());
    world.run(2);
    world.with(1, |node, now| node.handle_join_as_member(now, vec![address(5)])).unwrap();
    world.run(1);
    let islands = |world: &World| world.nodes[&1].explain(world.now).islands.len();
    assert_eq!(islands(&world), 1);
    world.start(5, &[1]);
    world.run(3);
    world.with(5, |node, now| node.handle_leave(now, &address(5))).unwrap();
    for _ in 0..30 {
        world.run(1);
        world.end_duties();
        assert_eq!(islands(&world), 0);
    }
    world.assert_agreed(&[1, 2, 3]);
}

#[test]
fn what_helps_is_not_cut_off_a_line_with_long_addresses() {
    let mut world = World::new();
    world.start(2, &[1]);
    let mut explained = world.nodes[&2].explain(world.now);
    let silent = |n| SilentSeed { address: address(n), why: n.to_string().repeat(200) };
    explained.silent = Vec::from_iter((3..=9).map(silent));
    let said = explained.problems().concat();
    assert!(said.ends_with("tell one node to `join` with its own address"), "{said}");
}

#[test]
fn nodes_that_wait_say_whom_they_do_not_count_since_it_was_declared_dead_before() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.cut_off(&[1, 2, 3, 4], &[5]);
    world.run(16);
    assert_eq!(world.status(5, 3), Some(super::MemberStatus::Down));
    world.crash(1);
    world.crash(2);
    for second in 0..60 {
        if second == 30 {
            world.heal();
        }
        world.run(1);
        super::restarting::renew(&mut world, 0);
    }
    assert_eq!(world.phase(3), Phase::Joining);
    let said = world.only_problem(3, Code::NodeNotJoined).message;
    let line = format!("it does not count {}: no member when its cluster ended", address(5));
    assert!(said.contains(&line), "{said}");
}

#[test]
fn a_node_that_waits_says_so_too_if_it_does_not_count_itself() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.cut_off(&[1, 2], &[3, 4, 5]);
    world.run(7);
    for nodes in [&[4, 2][..], &[5]] {
        for n in nodes {
            world.with(*n, |node, now| node.handle_down(now, &address(*n)).unwrap());
        }
        world.run(1);
    }
    [1, 3].into_iter().for_each(|n| world.crash(n));
    world.heal();
    for _ in 0..40 {
        world.run(1);
        super::restarting::renew(&mut world, 0);
    }
    for n in [2, 4, 5] {
        let said = world.only_problem(n, Code::NodeNotJoined).message;
        assert!(world.phase(n) == Phase::Joining && said.contains("does not count"), "{n}: {said}");
    }
}

#[test]
fn a_member_that_leaves_goes_on_missing_one_whose_other_accusers_are_declared_dead() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.with(3, |node, now| node.handle_leave(now, &address(3)).unwrap());
    world.run(3);
    assert_eq!(world.phase(3), Phase::Exiting);
    // The crash of node 5 prevents the removal of node 3, whose reports the other members ignore.
    world.crash(5);
    world.cut.insert((3, 2));
    world.run(7);
    world.crash(2);
    world.run(7);
    for node in [4, 1] {
        world.with(1, |it, now| it.handle_down(now, &address(node)).unwrap());
    }
    world.run(1);
    assert_eq!(world.phase(3), Phase::Exiting);
    let state = world.nodes[&3].state();
    assert!(state.unreachable().iter().any(|it| *it.address() == address(2)), "{state:?}");
}

#[test]
fn a_node_that_is_to_end_an_unrest_by_going_says_that_all_may() {
    let (decision, cause, due_in) = (Decision::DownSelf, Cause::Unstable, super::SECOND);
    let forecast = Forecast { due_in, decision, cause, nodes: Vec::new(), by: None }.to_string();
    assert!(forecast.contains("will down itself") && forecast.contains("each other"), "{forecast}");
}
