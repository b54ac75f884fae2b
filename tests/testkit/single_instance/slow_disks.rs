//! Tests that the voters of a cluster without a roster change only after members files hold the
//! change, and that a disk that hangs blocks no more than it must.

use std::time::Duration;

use tellwire::membership::{MemberStatus, Phase, StopCause};
use tellwire::node::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep, timeout};

use super::voters::{SlowToStop, has_status, start_first_work, three_of_five};
use super::{MINUTE, lan, separate, until};

/// Guarantee: seed-restart.
#[tokio::test(start_paused = true)]
async fn first_work_runs_once_if_majority_has_not_recorded_growth() {
    let network = three_of_five().await;
    hang_disks(&network, &[0, 1]);
    for node in [3, 4] {
        network.restart(node).await.unwrap();
    }
    sleep(MINUTE / 2).await;
    separate(&network, &[0, 1]);
    restart_with_healthy_disks(&network, &[0, 1]).await;
    start_first_work(&network).await;
}

#[tokio::test(start_paused = true)]
async fn first_work_runs_once_if_winner_has_not_recorded_downing() {
    let network = cluster(5).await;
    hang_disks(&network, &[2]);
    separate(&network, &[3, 4]);
    sleep(MINUTE / 2).await;
    separate(&network, &[0, 1]);
    restart_with_healthy_disks(&network, &[2, 3, 4]).await;
    start_first_work(&network).await;
}

#[tokio::test(start_paused = true)]
async fn first_work_runs_once_if_leavers_have_not_recorded_departure() {
    let network = cluster(5).await;
    hang_disks(&network, &[2, 3, 4]);
    for node in [2, 3, 4] {
        network.node(node).unwrap().shutdown(MINUTE).await;
    }
    separate(&network, &[0, 1]);
    restart_with_healthy_disks(&network, &[2, 3, 4]).await;
    start_first_work(&network).await;
}

#[tokio::test(start_paused = true)]
async fn last_member_welcomes_successor_only_after_recording_it() {
    for delay in [Duration::from_secs(1), HANG] {
        let each = |index, node: NodeBuilder| {
            let node = node.preset(Preset::Lan);
            if index == 1 { node.standalone() } else { node.seeds(["mem://Test@node-0:1"]) }
        };
        let network = lan(2).each(each).start().await.unwrap();
        let [last, newcomer] = [0, 1].map(|node| network.node(node).unwrap());
        last.cluster().when_up().await.unwrap();
        let _slow = last.spawn("/user/slow", SlowToStop).unwrap();
        let join = async {
            until("the member exits", || last.cluster().phase() == Phase::Exiting).await;
            sleep(Duration::from_secs(1)).await;
            network.delay_members_file(0, delay).unwrap();
            newcomer.cluster().join([last.address()]).await.unwrap();
        };
        tokio::join!(last.shutdown(MINUTE), join);
        assert_eq!(newcomer.cluster().phase() == Phase::Member, delay != HANG);
    }
}

#[tokio::test(start_paused = true)]
async fn minority_with_hanging_disks_blocks_no_change() {
    let network = cluster(5).await;
    hang_disks(&network, &[0]);
    network.crash(4).await.unwrap();
    network.members().all_up(4).await;
    network.restart(4).await.unwrap();
    network.members().all_up(5).await;
    for node in [3, 0] {
        let cluster = network.node(node).unwrap().cluster();
        assert_eq!(timeout(MINUTE, cluster.leave()).await, Ok(Ok(StopCause::Left)));
    }
}

#[tokio::test(start_paused = true)]
async fn older_of_two_members_with_hanging_disk_blocks_no_change() {
    let network = cluster(2).await;
    hang_disks(&network, &[0]);
    assert!(network.node(1).unwrap().shutdown(MINUTE).await.is_clean());
    network.restart(1).await.unwrap();
    network.members().all_up(2).await;
}

#[tokio::test(start_paused = true)]
async fn member_whose_disk_blocks_removal_is_named_and_can_be_downed() {
    let network = cluster(3).await;
    hang_disks(&network, &[1]);
    network.crash(2).await.unwrap();
    let [leader, blocker] = [0, 1].map(|node| network.node(node).unwrap());
    until("node 2 is down", || has_status(&leader, MemberStatus::Down)).await;
    sleep(MINUTE).await;
    for node in [&leader, &blocker] {
        let explanation = node.cluster().explain().await.unwrap();
        assert_eq!(explanation.not_seen, [blocker.unique_address()]);
        assert!(explanation.to_string().contains("members file"), "{explanation}");
    }

    let downed = blocker.unique_address();
    leader.cluster().down(downed.address()).await.unwrap();
    let is_removed = || leader.cluster().state().member(&downed).is_none();
    until("both are removed", || is_removed() && !has_status(&leader, MemberStatus::Down)).await;
}

#[tokio::test(start_paused = true)]
async fn promotion_waits_no_longer_than_the_write() {
    let mut durations = Vec::new();
    for delay in [Duration::ZERO, Duration::from_secs(3)] {
        let network = three_of_five().await;
        for node in 0..3 {
            network.delay_members_file(node, delay).unwrap();
        }
        let start = Instant::now();
        network.restart(3).await.unwrap().cluster().when_up().await.unwrap();
        durations.push(start.elapsed().saturating_sub(delay));
    }
    assert!(durations.iter().all(|rest| *rest < Duration::from_secs(3)), "{durations:?}");
}

/// Starts a cluster without work, and waits until all files are up to date.
async fn cluster(size: usize) -> Network {
    let network = lan(size).seeds([0]).start().await.unwrap();
    network.members().all_up(size).await;
    sleep(Duration::from_secs(5)).await;
    network
}

fn hang_disks(network: &Network, nodes: &[usize]) {
    for &node in nodes {
        network.delay_members_file(node, HANG).unwrap();
    }
}

/// Crashes the nodes, which lose their unfinished writes, and then restarts them.
async fn restart_with_healthy_disks(network: &Network, nodes: &[usize]) {
    for &node in nodes {
        network.crash(node).await.unwrap();
        network.delay_members_file(node, Duration::ZERO).unwrap();
    }
    for &node in nodes {
        network.restart(node).await.unwrap();
    }
}

const HANG: Duration = Duration::from_secs(3_600);
