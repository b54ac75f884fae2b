//! Tests that a node with a members file never counts in two clusters.

use std::time::Duration;

use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::membership::{Member, MemberStatus, Phase};
use tellwire::node::{Actor, Context, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{MINUTE, Runs, lan, separate, start_hosts, until, with_minimum};

#[tokio::test(start_paused = true)]
async fn node_that_restarts_on_losing_side_does_not_count_twice() {
    for (crash_after, down_for) in [(5_500, 400), (11_300, 200), (5_600, 52_000)] {
        let (network, runs) = start_hosts(lan(5).seeds([0])).await;
        network.split(&[&[1, 2, 4], &[0, 3]]).unwrap();
        sleep(Duration::from_millis(crash_after)).await;
        network.crash(1).await.unwrap();
        sleep(Duration::from_millis(down_for)).await;
        separate(&network, &[2, 4]);
        runs.restart(&network, [1]).await;
        runs.check_and_heal(&network).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outdated_members_files_form_no_second_cluster() {
    let (network, runs) = start_hosts(lan(5).seeds([0])).await;
    for node in [4, 3, 2] {
        network.crash(node).await.unwrap();
        sleep(Duration::from_secs(10)).await;
    }
    separate(&network, &[0, 1]);
    runs.restart(&network, [2, 3, 4]).await;
    runs.check_and_heal(&network).await;
}

#[tokio::test(start_paused = true)]
async fn founder_runs_no_work_without_the_nodes_that_it_counted() {
    let (network, runs) = start_hosts(lan(3).seeds([0])).await;
    for node in 0..3 {
        network.crash(node).await.unwrap();
    }
    runs.restart(&network, [0, 1]).await;
    // Node 0 has the answer of node 1, and is about to stop waiting for node 2.
    sleep(Duration::from_millis(3_500)).await;
    separate(&network, &[0]);
    runs.restart(&network, [2]).await;
    runs.check_and_heal(&network).await;
}

#[tokio::test(start_paused = true)]
async fn majority_recovers_from_power_failure_without_the_rest() {
    let (network, runs) = start_hosts(lan(5).seeds([0])).await;
    for node in 0..5 {
        network.crash(node).await.unwrap();
    }
    runs.restart(&network, [2, 3, 4]).await;
    until("the singleton runs again", || runs.started() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn node_with_slow_disk_votes_only_after_its_write() {
    let (network, runs) = start_hosts(lan(5).seeds([0])).await;
    network.delay_members_file(1, MINUTE).unwrap();
    separate(&network, &[0, 3]);
    sleep(Duration::from_secs(11)).await;
    network.crash(1).await.unwrap();
    network.delay_members_file(1, Duration::ZERO).unwrap();
    separate(&network, &[2, 4]);
    runs.restart(&network, [1]).await;
    runs.check_and_heal(&network).await;
}

#[tokio::test(start_paused = true)]
async fn minority_with_slow_disks_does_not_delay_failover() {
    let (network, runs) = start_hosts(lan(5).seeds([0])).await;
    network.delay_members_file(1, 10 * MINUTE).unwrap();
    network.crash(0).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(runs.started(), 2);
}

#[tokio::test(start_paused = true)]
async fn first_work_runs_once_if_winner_of_downing_changes_sides() {
    for delay in [0, 300] {
        let network = lan(5).seeds([0]).start().await.unwrap();
        network.members().all_up(5).await;
        separate(&network, &[0, 3]);
        let winner = network.node(2).unwrap();
        until("the losers are down", || has_status(&winner, MemberStatus::Down)).await;
        sleep(Duration::from_millis(delay)).await;
        network.crash(2).await.unwrap();
        separate(&network, &[1, 4]);
        network.restart(2).await.unwrap();
        start_first_work(&network).await;
    }
}

#[tokio::test(start_paused = true)]
async fn first_work_runs_once_if_restarted_majority_is_cut_off() {
    let network = lan(3).seeds([0]).start().await.unwrap();
    network.members().all_up(3).await;
    for node in [1, 2] {
        network.restart(node).await.unwrap();
    }
    let rest = network.node(0).unwrap();
    let is_down = |member: &Member| member.status() == MemberStatus::Down;
    let downed = || rest.cluster().members().into_iter().filter(is_down).count();
    until("node 0 knows of both restarts", || downed() + 1 == rest.cluster().members().len()).await;
    separate(&network, &[0]);
    start_first_work(&network).await;
}

#[tokio::test(start_paused = true)]
async fn first_work_runs_once_if_majority_misses_promotion() {
    let network = three_of_five().await;
    for node in [3, 4] {
        network.restart(node).await.unwrap();
    }
    let leader = network.node(0).unwrap().cluster();
    while leader.members().iter().filter_map(Member::up_number).count() < 5 {
        sleep(Duration::from_millis(1)).await;
    }
    separate(&network, &[1, 2]);
    sleep(Duration::from_secs(3)).await;
    for node in [0, 3, 4] {
        network.restart(node).await.unwrap();
    }
    start_first_work(&network).await;
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_cluster_names_awaited_voters() {
    let network = lan(3).seeds([0]).start().await.unwrap();
    network.members().all_up(3).await;
    for node in 0..3 {
        network.crash(node).await.unwrap();
    }
    let founder = network.restart(0).await.unwrap().cluster();
    network.restart(1).await.unwrap();
    sleep(Duration::from_millis(3_500)).await;
    separate(&network, &[0]);
    until("node 0 forms a cluster", || founder.phase() == Phase::Member).await;
    let blockers = async || {
        let mut all = founder.explain().await.unwrap().diagnostics();
        all.retain(|problem| problem.code == Code::ClusterFormationBlocked);
        all
    };
    let [blocker] = &blockers().await[..] else { panic!("expected one diagnostic") };
    let is_named = |node| blocker.message.contains(network.address(node).unwrap().as_str());
    assert_eq!([0, 1, 2].map(is_named), [false, true, true], "{blocker}");

    network.recover();
    network.members().all_up(2).await;
    assert_eq!(blockers().await, []);
}

#[tokio::test(start_paused = true)]
async fn member_without_work_outlives_restart_of_majority() {
    let network = lan(3).seeds([0]).start().await.unwrap();
    network.members().all_up(3).await;
    let before = network.node(2).unwrap().unique_address();
    for node in [0, 1] {
        network.restart(node).await.unwrap();
    }
    sleep(MINUTE).await;
    network.members().all_up(3).await;
    assert_eq!(network.node(2).unwrap().unique_address(), before);
}

#[tokio::test(start_paused = true)]
async fn founder_with_minimum_size_runs_no_work_without_the_nodes_that_it_counted() {
    let (network, runs) = start_hosts(with_minimum(lan(5).seeds([0]), 2)).await;
    for node in 0..5 {
        network.crash(node).await.unwrap();
    }
    runs.restart(&network, [0, 1, 2]).await;
    sleep(Duration::from_millis(3_500)).await;
    separate(&network, &[0, 1]);
    runs.restart(&network, [3, 4]).await;
    runs.check_and_heal(&network).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_has_voted_elsewhere_does_not_confirm_founder() {
    let (network, runs) = start_hosts(lan(3).seeds([0])).await;
    for node in 0..3 {
        network.crash(node).await.unwrap();
    }
    runs.restart(&network, [0, 2]).await;
    sleep(Duration::from_millis(3_500)).await;
    separate(&network, &[0]);
    runs.restart(&network, [1]).await;
    let voter = network.node(2).unwrap();
    until("node 2 joins node 1", || voter.cluster().phase() == Phase::Member).await;
    until("node 2 is up", || !has_status(&voter, MemberStatus::Joining)).await;
    sleep(Duration::from_secs(1)).await;
    separate(&network, &[1]);
    runs.restart(&network, [2]).await;
    runs.check_and_heal(&network).await;
}

#[tokio::test(start_paused = true)]
async fn members_that_have_left_together_wait_for_their_successor() {
    for size in [1, 3] {
        let each = move |index, node: NodeBuilder| {
            let node = node.preset(Preset::Lan);
            if index == size { node.standalone() } else { node.seeds(["mem://Test@node-0:1"]) }
        };
        let network = lan(size + 1).each(each).start().await.unwrap();
        let runs = Runs::default();
        let mut leavers = network.nodes();
        let newcomer = leavers.pop().unwrap();
        for node in &leavers {
            node.cluster().when_up().await.unwrap();
        }
        let last = leavers.last().unwrap().clone();
        // The last member is still handing over when the others have stopped.
        let _slow = last.spawn("/user/slow", SlowToStop).unwrap();
        let mut shutdowns = JoinSet::new();
        for node in leavers {
            shutdowns.spawn(async move { node.shutdown(MINUTE).await });
        }
        until("all members exit", || last.cluster().phase() == Phase::Exiting).await;
        sleep(Duration::from_secs(4)).await;
        newcomer.cluster().join([last.address()]).await.unwrap();
        shutdowns.join_all().await;
        runs.host(&newcomer).unwrap();
        sleep(Duration::from_secs(10)).await;
        separate(&network, &[size]);
        runs.restart(&network, 0..size).await;
        runs.check_and_heal(&network).await;
    }
}

pub(super) struct SlowToStop;

impl Actor<u64> for SlowToStop {
    async fn receive(&mut self, _: u64, _: &mut Context) {}

    async fn on_stop(&mut self, _: &mut Context) {
        sleep(Duration::from_secs(9)).await;
    }
}

/// Starts five nodes without work, and lets the cluster remove nodes 3 and 4 after a crash.
pub(super) async fn three_of_five() -> Network {
    let network = lan(5).seeds([0]).start().await.unwrap();
    network.members().all_up(5).await;
    for node in [3, 4] {
        network.crash(node).await.unwrap();
    }
    sleep(MINUTE / 2).await;
    network.members().all_up(3).await;
    network
}

/// Lets two clusters form, and then starts the singleton on all nodes.
pub(super) async fn start_first_work(network: &Network) {
    sleep(MINUTE).await;
    let runs = Runs::default();
    for node in network.nodes() {
        runs.host(&node).unwrap();
    }
    runs.check_and_heal(network).await;
}

pub(super) fn has_status(observer: &Node, status: MemberStatus) -> bool {
    observer.cluster().members().iter().any(|member| member.status() == status)
}
