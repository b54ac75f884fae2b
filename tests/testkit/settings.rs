//! Tests of crashes and partitions in clusters with non-default settings.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::admin::Admin;
use tellwire::diagnostic::{Code, Diagnostic, lines};
use tellwire::membership::Phase;
use tellwire::membership::downing::{DownAll, KeepMajority, StaticQuorum, Unstable};
use tellwire::membership::settings::{ClusterSettings, Islands};
use tellwire::node::{Context, Peers};
use tellwire::settings::Preset;
use tellwire::singleton::Run;
use tellwire::testkit::Network;
use tellwire::{Node, NodeBuilder};
use tokio::time::sleep;

use crate::diagnostics::{assert_mentions, expect_one, has, reported, summary};

const LONG: Duration = Duration::from_secs(60);

async fn start(
    nodes: usize,
    each: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
) -> Network {
    let each = move |number, node: NodeBuilder| each(number, node.admin(Peers::Any));
    let network = Network::builder(nodes).seeds([0, 1]).each(each).invariants(Vec::new());
    let network = network.start().await.unwrap();
    sleep(LONG).await;
    network
}

fn with_minimum(members: usize, node: NodeBuilder) -> NodeBuilder {
    let mut settings = ClusterSettings::default();
    settings.minimum.members = members;
    node.cluster_settings(settings)
}

/// Isolates the first seed, restarts it with an empty disk, and tells it to form a second cluster.
/// The partition remains.
async fn form_second_cluster(network: &Network) {
    network.isolate(0).unwrap();
    network.crash(0).await.unwrap();
    network.delete_members_file(0).unwrap();
    let seed = network.restart(0).await.unwrap();
    seed.cluster().join([seed.address()]).await.unwrap();
    sleep(LONG).await;
    assert_eq!(network.node(0).unwrap().cluster().members().len(), 1);
}

async fn problems(network: &Network, node: usize) -> Vec<Diagnostic> {
    reported(&network.node(node).unwrap()).await
}

fn other_incarnations(network: &Network) -> Vec<impl PartialEq + std::fmt::Debug + use<>> {
    network.nodes()[1..].iter().map(Node::unique_address).collect()
}

#[tokio::test(start_paused = true)]
async fn working_cluster_survives_merge_with_cluster_below_minimum() {
    let network = start(4, |_, node| with_minimum(3, node)).await;
    let before = other_incarnations(&network);
    form_second_cluster(&network).await;
    network.recover();
    network.members().all_up(4).await;
    assert_eq!(other_incarnations(&network), before);
}

#[tokio::test(start_paused = true)]
async fn working_cluster_survives_merge_with_cluster_that_is_shutting_down() {
    let network = start(4, |_, node| node).await;
    let before = other_incarnations(&network);
    form_second_cluster(&network).await;
    let last = network.node(0).unwrap();
    last.spawn("/user/slow", async |_: u32, _: &mut Context| sleep(LONG).await).unwrap();
    last.resolve("/user/slow").unwrap().tell(&1_u32).unwrap();
    let heal = async {
        sleep(LONG / 12).await;
        network.recover();
    };
    tokio::join!(last.shutdown(2 * LONG), heal);
    assert_eq!(other_incarnations(&network), before);
}

#[tokio::test(start_paused = true)]
async fn merged_cluster_below_minimum_is_one_line() {
    let network = start(3, |_, node| with_minimum(4, node)).await;
    form_second_cluster(&network).await;
    network.recover();
    let idle = |_| async |_: u32, _: &mut Context| {};
    let _only = network.node(2).unwrap().singleton::<u32, _>("only", idle).start().unwrap();
    sleep(2 * LONG).await;
    assert!(network.nodes().iter().all(|node| node.cluster().members().len() == 3));
    let all = problems(&network, 2).await;
    assert_eq!(lines(&all).len(), 1, "{all:#?}");
    for problem in &all {
        assert_eq!(
            (problem.code, problem.cause),
            (Code::MemberNotUp, Some(Code::ClusterBelowMinimum))
        );
        assert_mentions(problem, "3 of 4");
    }
}

#[tokio::test(start_paused = true)]
async fn larger_side_of_cluster_below_minimum_survives_partition() {
    let network = start(5, |_, node| with_minimum(6, node)).await;
    let before = other_incarnations(&network);
    network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
    sleep(2 * LONG).await;
    let members =
        || Vec::from_iter(network.nodes().iter().map(|node| node.cluster().members().len()));
    assert_eq!(members(), [0, 0, 3, 3, 3]);
    assert_eq!(other_incarnations(&network)[1..], before[1..]);
    let lost = network.address(0).unwrap();
    expect_one(&problems(&network, 2).await, Code::MemberDowned, lost.as_str());
    network.recover();
    sleep(LONG).await;
    assert_eq!(members(), [5; 5]);
}

#[tokio::test(start_paused = true)]
async fn larger_side_below_minimum_survives_whichever_node_shuts_down() {
    for (leaver, staying) in [(4, 2), (1, 3)] {
        let network = start(5, |_, node| with_minimum(6, node)).await;
        let before = network.node(2).unwrap().unique_address();
        network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
        sleep(Duration::from_secs(1)).await;
        let report = network.node(leaver).unwrap().shutdown(LONG).await;
        sleep(LONG).await;
        let node = network.node(2).unwrap();
        assert_eq!((node.unique_address(), node.cluster().members().len()), (before, staying));
        assert!(leaver == 4 || !report.has_left, "the surviving side has not seen the leave");
    }
}

#[tokio::test(start_paused = true)]
async fn first_seed_with_refused_secret_forms_no_cluster_when_isolated() {
    let secrets = |number, node: NodeBuilder| match number {
        0 => node.shared_secret("6f1ed002ab5595859014ebf0951522d9"),
        _ => node.shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5"),
    };
    let network = start(2, secrets).await;
    network.isolate(0).unwrap();
    sleep(3 * LONG).await;
    let first = network.node(0).unwrap();
    assert_eq!(first.cluster().members(), []);
    first.cluster().join([first.address()]).await.unwrap();
    sleep(LONG).await;
    assert_eq!(first.cluster().members().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn member_of_cluster_kept_apart_is_not_reported_as_absent() {
    let keep_apart = |_, node: NodeBuilder| {
        let mut settings = ClusterSettings::default();
        settings.islands = Islands::KeepApart;
        node.cluster_settings(settings)
    };
    let network = start(3, keep_apart).await;
    form_second_cluster(&network).await;
    network.recover();
    sleep(LONG).await;
    let other = network.address(0).unwrap();
    assert_eq!(summary(&problems(&network, 1).await), [(Code::ClusterKeptApart, other.as_str())]);
}

#[tokio::test(start_paused = true)]
async fn strategy_that_can_keep_no_side_is_reported_before_any_failure() {
    let by_role = |number, node: NodeBuilder| {
        node.roles((number == 2).then_some("db")).downing(KeepMajority::new().with_role("db"))
    };
    let network = start(3, by_role).await;
    assert_eq!(problems(&network, 0).await, []);
    network.node(2).unwrap().shutdown(LONG).await;
    assert_mentions(expect_one(&problems(&network, 0).await, Code::ClusterFragile, ""), "`db`");

    for (nodes, count) in [(3, 0), (4, 1)] {
        let network =
            start(nodes, |_, node| node.downing(StaticQuorum::new(2.try_into().unwrap()))).await;
        let all = problems(&network, 0).await;
        assert_eq!(summary(&all), vec![(Code::ClusterFragile, ""); count]);
        for problem in &all {
            assert_mentions(problem, "maximum size of 3");
        }
    }
    for (nodes, count) in [(4, 0), (3, 1), (2, 1)] {
        let network =
            start(nodes, |_, node| node.downing(StaticQuorum::new(3.try_into().unwrap()))).await;
        let all = problems(&network, 0).await;
        assert_eq!(summary(&all), vec![(Code::ClusterFragile, ""); count]);
        for problem in &all {
            assert_mentions(problem, "needs 3 or more");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn join_refusal_is_cleared_when_the_refusing_cluster_ends() {
    let other_strategy = |number, node: NodeBuilder| match number {
        2 => node.downing(KeepMajority::new().with_role("db")),
        _ => node,
    };
    let network = start(3, other_strategy).await;
    network.crash(0).await.unwrap();
    network.restart(2).await.unwrap();
    while network.node(1).unwrap().cluster().self_member().is_some() {
        sleep(Duration::from_millis(100)).await;
    }
    sleep(Duration::from_secs(3)).await;
    let all = problems(&network, 2).await;
    let not_joined = expect_one(&all, Code::NodeNotJoined, network.address(2).unwrap().as_str());
    assert_eq!(not_joined.cause, Some(Code::LinkConnect), "{not_joined}");
}

#[tokio::test(start_paused = true)]
async fn joining_members_give_up_when_last_full_member_is_lost() {
    let configure = |_, node: NodeBuilder| {
        let mut settings = ClusterSettings::default();
        settings.minimum.members = 3;
        settings.downing.unstable = Unstable::Wait;
        node.cluster_settings(settings)
    };
    let network = start(3, configure).await;
    for node in [1, 2] {
        network.node(node).unwrap().shutdown(LONG).await;
    }
    sleep(LONG).await;
    let newcomer = network.restart(1).await.unwrap();
    sleep(LONG).await;
    assert_eq!(newcomer.cluster().members().len(), 2);
    network.crash(0).await.unwrap();
    sleep(LONG / 3).await;
    assert_eq!(newcomer.cluster().members(), []);
}

#[tokio::test(start_paused = true)]
async fn stalled_member_does_not_delay_readiness_of_others() {
    for stalled in 0..3 {
        let network = start(3, |_, node| node).await;
        network.isolate(stalled).unwrap();
        for other in (0..3).filter(|node| *node != stalled) {
            let state = network.node(other).unwrap().state::<()>("any");
            tokio::time::timeout(Duration::from_millis(500), state.when_ready()).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_member_is_not_ready_while_all_other_members_are_unreachable() {
    let network = Network::builder(2).seeds([0]).latency(Duration::from_millis(100));
    let network = network.invariants(Vec::new()).start().await.unwrap();
    network.members().all_up(2).await;
    network.node(1).unwrap().shutdown(LONG).await;
    network.node(0).unwrap().state::<u32>("stock").set("tea", &3).unwrap();
    sleep(LONG).await;
    let newcomer = network.restart(1).await.unwrap();
    while newcomer.cluster().self_member().is_none() {
        sleep(Duration::from_millis(10)).await;
    }
    network.isolate(1).unwrap();
    while newcomer.cluster().state().unreachable().is_empty() {
        sleep(Duration::from_millis(10)).await;
    }
    let stock = newcomer.state::<u32>("stock");
    tokio::time::timeout(Duration::from_millis(500), stock.when_ready()).await.unwrap_err();
    network.recover();
    stock.when_ready().await;
    assert_eq!(stock.get("tea").unwrap(), Some(3));
}

#[tokio::test(start_paused = true)]
async fn restart_from_members_file_counts_majority_by_role() {
    for (with_role, members) in [(0, [1, 0, 0]), (1, [0, 2, 2])] {
        let folder = tempfile::tempdir().unwrap();
        let each = move |number: usize, node: NodeBuilder| {
            node.members_file(folder.path().join(number.to_string()))
                .roles((number == with_role).then_some("db"))
                .downing(KeepMajority::new().with_role("db"))
        };
        let network = start(3, each).await;
        network.isolate(0).unwrap();
        for node in [1, 2] {
            network.restart(node).await.unwrap();
        }
        sleep(LONG).await;
        let found = network.nodes().into_iter().map(|node| node.cluster().members().len());
        assert_eq!(Vec::from_iter(found), members);
    }
}

#[tokio::test(start_paused = true)]
async fn mistyped_join_address_is_not_reported_as_missing_seed() {
    let each = |_, node: NodeBuilder| node.admin(Peers::Any);
    let network = Network::builder(3).each(each).start().await.unwrap();
    network.crash(2).await.unwrap();
    for seed in [2, 0] {
        network.node(1).unwrap().cluster().join([network.address(seed).unwrap()]).await.unwrap();
        sleep(LONG).await;
    }
    assert_eq!(problems(&network, 1).await, []);
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn stuck_actors_and_entities_are_reported_without_asks() {
    let network = start(2, |_, node| node).await;
    let node = network.node(0).unwrap();
    let wait = async |minutes: u32, _: &mut Context| sleep(minutes * LONG).await;
    node.spawn("/user/slow", wait).unwrap();
    let _host = node.entities::<u32, _>("k", move |_| wait).start().unwrap();
    for minutes in [2_u32, 0] {
        sleep(LONG / 6).await;
        node.resolve("/user/slow").unwrap().tell(&minutes).unwrap();
        node.entity("k", "ada").tell(&minutes).unwrap();
    }
    sleep(LONG / 4 + Duration::from_millis(500)).await;
    assert_eq!(
        problems(&network, 0).await,
        [],
        "the admin query must not count as an ask that waits for the actors"
    );
    sleep(LONG * 3 / 4).await;
    let all = problems(&network, 0).await;
    let [entity, actor] = &all[..] else { panic!("{all:#?}") };
    assert_eq!((entity.code, entity.cause), (Code::EntityUnresponsive, Some(Code::ActorBusy)));
    assert_mentions(entity, "`ada`");
    assert_eq!((actor.code, actor.cause), (Code::ActorUnresponsive, Some(Code::ActorBusy)));
    assert_eq!(actor.subject.name, format!("{}/user/slow", node.address()));
    sleep(LONG).await;
    assert_eq!(problems(&network, 0).await, []);
}

/// Starts a cluster in which the first node switches to another downing strategy when restarted.
async fn start_with_strategy_change(nodes: usize) -> Network {
    let was_started = AtomicBool::new(false);
    let each = move |number, node: NodeBuilder| {
        if number == 0 && was_started.swap(true, Relaxed) {
            node.preset(Preset::Lan).downing(DownAll)
        } else {
            node.preset(Preset::Lan)
        }
    };
    start(nodes, each).await
}

#[tokio::test(start_paused = true)]
async fn separate_cluster_is_named_by_a_current_member() {
    for (leaver, staying) in [(1, 2), (2, 1)] {
        let network = start_with_strategy_change(3).await;
        form_second_cluster(&network).await;
        network.recover();
        sleep(LONG).await;
        network.node(leaver).unwrap().shutdown(LONG).await;
        sleep(LONG).await;
        let member = network.address(staying).unwrap();
        expect_one(&problems(&network, 0).await, Code::ClusterSeparate, member.as_str());
    }
}

#[tokio::test(start_paused = true)]
async fn members_of_separate_cluster_are_not_reported_as_absent() {
    let was_started = [const { AtomicBool::new(false) }; 5];
    let each = move |number: usize, node: NodeBuilder| {
        let is_changed = was_started[number].swap(true, Relaxed);
        if is_changed {
            node.preset(Preset::Lan).downing(DownAll)
        } else {
            node.preset(Preset::Lan)
        }
    };
    let network = start(5, each).await;
    form_second_cluster(&network).await;
    network.recover();
    let moved = network.restart(1).await.unwrap();
    sleep(LONG).await;
    assert_eq!(moved.cluster().members().len(), 2);
    for _ in 0..60 {
        let all = problems(&network, 2).await;
        assert!(has(&all, Code::ClusterSeparate), "{all:#?}");
        assert!(!has(&all, Code::MemberDowned) && !has(&all, Code::MemberMissing), "{all:#?}");
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn join_refusal_is_reported_before_old_incarnation_is_removed() {
    let network = start_with_strategy_change(5).await;
    network.isolate(4).unwrap();
    network.restart(0).await.unwrap();
    sleep(Duration::from_secs(8)).await;
    let all = problems(&network, 1).await;
    expect_one(&all, Code::MemberJoinRefused, network.address(0).unwrap().as_str());
    assert!(!has(&all, Code::MemberDowned) && !has(&all, Code::MemberMissing), "{all:#?}");
}

#[tokio::test(start_paused = true)]
async fn clusters_merge_even_if_contact_node_leaves_first() {
    for (leaver, is_cut) in [(1, false), (4, false), (1, true)] {
        let network = Network::builder(6).each(|_, node| node.preset(Preset::Lan));
        let network = network.invariants(Vec::new()).start().await.unwrap();
        let nodes = network.nodes();
        for (node, seed) in [(1, 0), (2, 0), (4, 3), (5, 3)] {
            nodes[node].cluster().join([nodes[seed].address()]).await.unwrap();
        }
        sleep(LONG).await;
        network.crash(5).await.unwrap();
        sleep(LONG / 10).await;
        nodes[1].cluster().join([nodes[4].address()]).await.unwrap();
        sleep(LONG / 60).await;
        if is_cut {
            sleep(LONG / 15).await;
            network.split(&[&[0, 1, 2], &[3, 4, 5]]).unwrap();
        }
        nodes[leaver].shutdown(LONG).await;
        sleep(2 * LONG).await;
        network.recover();
        sleep(2 * LONG).await;
        assert_eq!(nodes[0].cluster().members().len(), 4, "{leaver}");
    }
}

/// Starts the clusters {0, 1, 2} and {3, 4, 5}. The nodes in `apart` use `Islands::KeepApart`.
async fn two_clusters(apart: &'static [usize]) -> Network {
    let each = |number, node: NodeBuilder| {
        let mut settings = ClusterSettings::default();
        if apart.contains(&number) {
            settings.islands = Islands::KeepApart;
        }
        node.cluster_settings(settings).admin(Peers::Any)
    };
    let network = Network::builder(6).each(each).invariants(Vec::new()).start().await.unwrap();
    let nodes = network.nodes();
    for (node, seed) in [(1, 0), (2, 0), (4, 3), (5, 3)] {
        nodes[node].cluster().join([nodes[seed].address()]).await.unwrap();
    }
    sleep(LONG).await;
    network
}

/// Partitions `node` from its own cluster but not from the other cluster, and checks that both
/// clusters have their original size after the partition heals.
async fn assert_rejoins_own_cluster(network: &Network, node: usize) {
    for other in (0..6).filter(|other| *other != node && other / 3 == node / 3) {
        network.cut(node, other).unwrap();
    }
    sleep(2 * LONG).await;
    network.recover();
    sleep(LONG).await;
    let sizes = Vec::from_iter(network.nodes().iter().map(|node| node.cluster().members().len()));
    assert_eq!(sizes, [3; 6], "{node}");
}

#[tokio::test(start_paused = true)]
async fn join_command_merges_nothing_if_any_member_keeps_clusters_apart() {
    for apart in [&[0, 1, 2, 3, 4, 5][..], &[2], &[5]] {
        let network = two_clusters(apart).await;
        for _ in 0..2 {
            network.node(1).unwrap().cluster().join([network.address(4).unwrap()]).await.unwrap();
            sleep(LONG / 6).await;
        }
        let all = [problems(&network, 1).await, problems(&network, 4).await].concat();
        assert_rejoins_own_cluster(&network, 4).await;
        assert_rejoins_own_cluster(&network, 1).await;
        assert_eq!(all, [], "{apart:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn refused_join_command_stays_void_after_objecting_member_leaves() {
    for (apart, wait) in [(&[5], LONG / 60), (&[5], 2 * LONG), (&[2], LONG / 60)] {
        let network = two_clusters(apart).await;
        network.node(1).unwrap().cluster().join([network.address(4).unwrap()]).await.unwrap();
        sleep(wait).await;
        network.node(apart[0]).unwrap().shutdown(LONG).await;
        sleep(2 * LONG).await;
        assert!(network.node(0).unwrap().cluster().members().len() <= 3, "{apart:?} {wait:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn messaging_cluster_that_is_kept_apart_raises_no_diagnostic() {
    let network = two_clusters(&[5]).await;
    let other = Admin::new(&network.node(1).unwrap(), &network.address(4).unwrap()).unwrap();
    other.ping().await.unwrap();
    sleep(LONG / 2).await;
    assert_eq!([problems(&network, 1).await, problems(&network, 4).await].concat(), []);
}

#[tokio::test(start_paused = true)]
async fn admin_queries_to_lost_member_are_not_dead_letters() {
    let network = start(3, |_, node| node).await;
    let node = network.node(0).unwrap();
    let other = Admin::new(&node, &network.address(2).unwrap()).unwrap();
    network.isolate(2).unwrap();
    for _ in 0..20 {
        other.ping().await.unwrap_err();
    }
    sleep(5 * LONG).await;
    assert_eq!(node.stats().dead_letters_total(), 0);
}

#[tokio::test(start_paused = true)]
async fn join_command_does_not_turn_seedless_node_into_first_seed() {
    let each = |_, node: NodeBuilder| node.preset(Preset::Lan).admin(Peers::Any);
    let network = Network::builder(2).each(each).start().await.unwrap();
    network.isolate(0).unwrap();
    let node = network.node(0).unwrap();
    let other = network.address(1).unwrap();
    let own_address = node.address();
    let cluster = node.cluster();
    let admin = Admin::new(&node, &own_address).unwrap();
    admin.join([&own_address, &other]).await.unwrap();
    admin.join([&other]).await.unwrap();
    sleep(LONG).await;
    assert_eq!(cluster.members().len(), 0);

    admin.join([&own_address]).await.unwrap();
    cluster.when_up().await.unwrap();
    // The node has no seeds, and needs no seeds to form a cluster again.
    cluster.down(&own_address).await.unwrap();
    sleep(LONG).await;
    assert_eq!(cluster.phase(), tellwire::membership::Phase::Member);
}

#[tokio::test(start_paused = true)]
async fn mistaken_join_command_is_cleared_when_its_node_restarts() {
    let each = |number, node: NodeBuilder| match number {
        0 => node.preset(Preset::Lan).admin(Peers::Any).downing(DownAll),
        _ => node.preset(Preset::Lan).admin(Peers::Any),
    };
    let network = Network::builder(3).each(each).invariants(Vec::new()).start().await.unwrap();
    let join = async |node, seed| {
        let cluster = network.node(node).unwrap().cluster();
        cluster.join([network.address(seed).unwrap()]).await.unwrap();
        sleep(LONG).await;
    };
    for (node, seed) in [(0, 0), (2, 1), (2, 0)] {
        join(node, seed).await;
    }
    assert_eq!(lines(&problems(&network, 0).await).len(), 1);
    network.restart(2).await.unwrap();
    join(2, 1).await;
    assert_eq!([problems(&network, 0).await, problems(&network, 2).await].concat(), []);
}

#[tokio::test(start_paused = true)]
async fn rejoined_node_does_not_report_member_that_returned_and_left() {
    for has_returned in [false, true] {
        let network = start(5, |_, node| node).await;
        network.crash(3).await.unwrap();
        sleep(LONG).await;
        network.isolate(4).unwrap();
        sleep(LONG).await;
        if has_returned {
            network.restart(3).await.unwrap();
            sleep(LONG).await;
            network.node(3).unwrap().shutdown(LONG).await;
            sleep(LONG).await;
        }
        network.recover();
        sleep(LONG).await;
        let all = problems(&network, 4).await;
        assert_eq!(all.is_empty(), has_returned, "{all:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn pending_admin_query_does_not_delay_shutdown() {
    let network = start(3, |_, node| node.preset(Preset::Lan)).await;
    let node = network.node(2).unwrap();
    let admin = Admin::new(&network.node(0).unwrap(), &node.address()).unwrap();
    let last = admin.dead_letters(None, Duration::ZERO).await.unwrap().last;
    let shutdown = async {
        sleep(Duration::from_millis(50)).await;
        let joined = admin.join([node.address()]).await;
        let started_at = tokio::time::Instant::now();
        assert!(node.shutdown(LONG).await.has_left);
        (joined.unwrap_err().to_string(), started_at.elapsed())
    };
    let (left, _, (join_error, elapsed)) =
        tokio::join!(admin.leave(), admin.dead_letters(Some(last), LONG / 2), shutdown);
    assert!(left.is_ok() && elapsed < LONG / 6, "{left:?} after {elapsed:?}");
    assert!(join_error.contains("is leaving"), "{join_error}");
}

#[tokio::test(start_paused = true)]
async fn first_seed_does_not_count_own_pause_towards_seed_timeout() {
    let network = Network::builder(3).seeds([0, 1]).without_members_files(0..3);
    let network = network.each(|_, node| node.preset(Preset::Lan)).invariants(Vec::new());
    let network = network.start().await.unwrap();
    sleep(LONG).await;
    network.isolate(0).unwrap();
    network.restart(0).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    tokio::time::advance(LONG).await;
    for (seconds, members) in [(1, 0), (10, 1)] {
        sleep(Duration::from_secs(seconds)).await;
        assert_eq!(network.node(0).unwrap().cluster().members().len(), members);
    }
}

#[tokio::test(start_paused = true)]
async fn node_shut_down_during_merge_is_not_reported_as_missing() {
    for is_graceful in [false, true] {
        let each = |_, node: NodeBuilder| node.preset(Preset::Lan).admin(Peers::Any);
        let network = Network::builder(5).each(each).invariants(Vec::new()).start().await.unwrap();
        for (node, seed) in [(1, 0), (2, 0), (4, 3), (4, 0)] {
            sleep(LONG).await;
            let cluster = network.node(node).unwrap().cluster();
            cluster.join([network.address(seed).unwrap()]).await.unwrap();
        }
        network.node(3).unwrap().cluster().when_stopped().await.unwrap();
        if is_graceful {
            _ = network.node(3).unwrap().shutdown(LONG).await
        } else {
            network.crash(3).await.unwrap()
        }
        sleep(LONG).await;
        let all = problems(&network, 4).await;
        assert_eq!(all.is_empty(), is_graceful, "{all:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn surviving_singleton_has_higher_token_than_that_of_stopped_cluster() {
    for (is_older, is_merge_delayed) in [(true, false), (true, true), (false, true)] {
        let network = start(4, |_, node| node.preset(Preset::Lan)).await;
        let tokens = Arc::<Mutex<Vec<u64>>>::default();
        let run_on = async |nodes: &[usize]| {
            for node in nodes {
                let tokens = Arc::clone(&tokens);
                let factory = move |node: &Node, run: Run| {
                    tokens.lock().unwrap().push(run.number);
                    node.spawn(run.path, async |_: u32, _: &mut Context| {})
                };
                network.node(*node).unwrap().singleton_with("one", factory).start().unwrap();
            }
            sleep(LONG).await;
        };
        run_on(if is_older { &[1, 2] } else { &[] }).await;
        form_second_cluster(&network).await;
        run_on(&[0]).await;
        run_on(if is_older { &[] } else { &[1, 2] }).await;
        let stray = network.node(0).unwrap();
        if is_merge_delayed {
            network.crash(3).await.unwrap();
            network.recover();
            sleep(LONG / 8).await;
        } else {
            network.recover();
            stray.cluster().when_stopped().await.unwrap();
        }
        drop(stray);
        network.crash(0).await.unwrap();
        sleep(2 * LONG).await;
        let tokens = tokens.lock().unwrap();
        let runs = 2 + usize::from(is_older);
        assert!(tokens.len() == runs && tokens.is_sorted(), "{is_merge_delayed}: {tokens:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reformed_cluster_reports_that_downed_member_still_runs() {
    let network = start(3, |_, node| node.preset(Preset::Lan)).await;
    let nodes = network.nodes();
    nodes[0].cluster().down(&nodes[0].address()).await.unwrap();
    nodes[0].cluster().leave().await.unwrap();
    sleep(LONG / 6).await;
    for node in [2, 1] {
        nodes[1].cluster().down(&nodes[node].address()).await.unwrap();
    }
    sleep(LONG).await;
    let all = problems(&network, 1).await;
    assert_eq!(summary(&all), [(Code::MemberDowned, nodes[0].address().as_str())]);
    assert_mentions(&all[0], "(the process is running");
}

#[tokio::test(start_paused = true)]
async fn lone_member_reports_unreachable_seed_while_another_seed_runs() {
    let each = |_, node: NodeBuilder| node.preset(Preset::Lan).admin(Peers::Any);
    let network = Network::builder(5).seeds([0, 1, 2]).each(each).invariants(Vec::new());
    let network = network.without_members_files(0..5).start().await.unwrap();
    sleep(LONG).await;
    network.node(1).unwrap().cluster().leave().await.unwrap();
    network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
    network.restart(0).await.unwrap();
    sleep(LONG).await;
    let all = problems(&network, 0).await;
    assert_eq!(summary(&all), [(Code::SeedUnreachable, network.address(2).unwrap().as_str())]);
    assert_mentions(&all[0], "two clusters");

    let outside = network.restart(1).await.unwrap();
    outside.cluster().leave().await.unwrap();
    let report = Admin::new(&outside, &outside.address()).unwrap().node().await.unwrap();
    assert_eq!(report.phase, "told to leave before it had joined a cluster");
}

#[tokio::test(start_paused = true)]
async fn joining_node_sees_only_group_members_that_accept_it_as_member() {
    let network = start(6, |_, node| node.preset(Preset::Lan)).await;
    let host = network.node(4).unwrap();
    let echo = async |number: u32, cx: &mut Context| cx.reply(&number);
    let actor = host.actor::<u32, _>("/user/a", echo).accept::<u32>().only_from(Peers::Members);
    host.group("guarded").join(actor.spawn().unwrap().path()).unwrap();
    for round in 0..8 {
        network.node(5).unwrap().shutdown(LONG).await;
        sleep(LONG / 6 + round * Duration::from_millis(130)).await;
        let group = network.restart(5).await.unwrap().group("guarded");
        group.when_members(1).await.unwrap();
        assert_eq!(group.ask_any::<u32, u32>(&round, LONG).await.unwrap(), round);
        sleep(LONG / 6).await;
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_exiting_member_is_not_reported_as_outside_the_cluster() {
    let network = start(3, |_, node| node.preset(Preset::Lan)).await;
    let node = network.node(2).unwrap();
    let slow = |_| async |_: u32, _: &mut Context| sleep(LONG).await;
    let _singleton = node.singleton::<u32, _>("one", slow).start().unwrap();
    sleep(LONG / 6).await;
    node.group("one").tell_any(&1_u32).unwrap();
    let cluster = node.cluster();
    let leaving = tokio::spawn(async move { cluster.leave().await });
    sleep(LONG / 15).await;
    network.isolate(2).unwrap();
    let mut all = Vec::new();
    while !leaving.is_finished() && node.cluster().phase() == Phase::Exiting {
        all.extend(problems(&network, 2).await);
        sleep(LONG / 120).await;
    }
    assert!(summary(&all).contains(&(Code::SingletonSuspended, "one")), "{all:#?}");
    assert!(!has(&all, Code::NodeNotJoined), "{all:#?}");
    let text = lines(&all).concat();
    assert!(!text.contains("not in a cluster") && !text.contains("no cluster"), "{all:#?}");
}

#[cfg(feature = "store")]
#[tokio::test(start_paused = true)]
async fn actor_that_stalls_many_journals_is_one_line_while_they_wait() {
    let network = start(3, |_, node| node).await;
    let host = network.node(0).unwrap();
    let sender = network.node(2).unwrap();
    let hang = async |_: u64, _: &mut Context| std::future::pending::<()>().await;
    host.spawn("/user/printer", hang).unwrap();
    let printer = sender.resolve(host.path("/user/printer").unwrap()).unwrap();
    let store = tellwire::journal::Store::in_memory();
    let mut followers = Vec::new();
    for name in 10..50 {
        let journal = sender.journal::<u64>(&format!("j{name}"), &store).unwrap();
        journal.append_all(&[1, 2]).await.unwrap();
        followers.push(journal.follow(&printer).start().unwrap());
    }
    sleep(LONG).await;
    let journal_problems = async |node| {
        let mut all = problems(&network, node).await;
        all.retain(|problem| problem.subject.kind == tellwire::diagnostic::SubjectKind::Journal);
        all
    };
    for node in [0, 2] {
        let all = journal_problems(node).await;
        for name in 10..50 {
            let stall = expect_one(&all, Code::JournalFollowerStalled, &format!("j{name}"));
            assert_mentions(stall, "/user/printer");
        }
        assert_eq!(lines(&all).len(), 1, "{all:#?}");
    }
    sender.shutdown(LONG).await;
    assert_eq!(journal_problems(0).await, []);
}

#[tokio::test(start_paused = true)]
async fn forwarded_admin_query_does_not_delay_shutdown() {
    let network = start(3, |_, node| node.preset(Preset::Lan)).await;
    let node = network.node(2).unwrap();
    let admin = Admin::new(&network.node(0).unwrap(), &node.address()).unwrap();
    let admin = admin.of(&network.node(1).unwrap().address());
    let last = admin.dead_letters(None, Duration::ZERO).await.unwrap().last;
    let shutdown = async {
        sleep(Duration::from_millis(50)).await;
        tokio::time::timeout(LONG / 6, node.shutdown(LONG)).await.unwrap()
    };
    let (result, report) = tokio::join!(admin.dead_letters(Some(last), LONG / 2), shutdown);
    assert!(result.is_err() && report.has_left);
}
