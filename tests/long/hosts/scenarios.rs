//! Common production failures, each of which must resolve correctly without operator intervention.

use std::time::Duration;

use crate::driver::isolated_hosts;

#[tokio::test]
async fn short_partition_is_detected_by_both_sides_and_downs_no_member() {
    let name = "scenarios::short_partition_is_detected_by_both_sides_and_downs_no_member";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    let before = hosts.incarnations(&ALL).await;
    hosts.partition(&[1, 2], &[3, 4, 5]);
    hosts.wait_unreachable(&[1, 2], &[3, 4, 5], secs(30)).await;
    hosts.heal();
    assert!(hosts.wait_single_cluster(&ALL, secs(30)).await.is_some());
    assert_eq!(hosts.incarnations(&ALL).await, before);
}

#[tokio::test]
async fn seedless_first_node_rejoins_after_restart() {
    let name = "scenarios::seedless_first_node_rejoins_after_restart";
    let Some(hosts) = isolated_hosts(name, 2).await else { return };
    let mut hosts = hosts.seedless(1);
    hosts.recover_and_converge().await;
    hosts.kill(1).await;
    hosts.start(1);
    assert!(hosts.wait_single_cluster(&[1, 2], secs(30)).await.is_some());
}

#[tokio::test]
async fn first_seed_rejoins_after_reboot_with_late_network() {
    let name = "scenarios::first_seed_rejoins_after_reboot_with_late_network";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    hosts.crash(1).await;
    hosts.start(1);
    tokio::time::sleep(secs(15)).await;
    hosts.plug(1);
    assert!(hosts.wait_single_cluster(&ALL, secs(30)).await.is_some());
}

#[tokio::test]
async fn downed_minority_restarted_during_partition_rejoins() {
    let name = "scenarios::downed_minority_restarted_during_partition_rejoins";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    hosts.partition(&[1, 2], &[3, 4, 5]);
    assert!(hosts.wait_single_cluster(&[3, 4, 5], secs(30)).await.is_some());
    for host in [1, 2] {
        hosts.kill(host).await;
        hosts.start(host);
    }
    tokio::time::sleep(secs(15)).await;
    hosts.heal();
    assert!(hosts.wait_single_cluster(&ALL, secs(30)).await.is_some());
}

#[tokio::test]
async fn partial_partition_downs_at_most_two_members_which_rejoin() {
    let name = "scenarios::partial_partition_downs_at_most_two_members_which_rejoin";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    let before = hosts.incarnations(&ALL).await;
    hosts.partition(&[1, 2], &[4, 5]);
    tokio::time::sleep(secs(40)).await;
    hosts.heal();
    let elapsed = hosts.wait_single_cluster(&ALL, secs(30)).await;
    let after = hosts.incarnations(&ALL).await;
    let downed = before.iter().filter(|node| !after.contains(node)).count();
    assert!(
        elapsed.is_some() && downed <= 2,
        "{downed} members were downed; converged after {elapsed:?}"
    );
}

#[tokio::test]
async fn three_of_five_members_survive_two_crashes() {
    let name = "scenarios::three_of_five_members_survive_two_crashes";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    let before = hosts.incarnations(&[1, 2, 3]).await;
    hosts.crash(5).await;
    tokio::time::sleep(secs(8)).await;
    hosts.crash(4).await;
    assert!(hosts.wait_single_cluster(&[1, 2, 3], secs(40)).await.is_some());
    assert_eq!(hosts.incarnations(&[1, 2, 3]).await, before);
}

#[tokio::test]
async fn lasting_partition_heals_into_one_cluster() {
    let name = "scenarios::lasting_partition_heals_into_one_cluster";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    hosts.partition(&[1, 2], &[3, 4, 5]);
    tokio::time::sleep(secs(40)).await;
    hosts.heal();
    assert!(hosts.wait_single_cluster(&ALL, secs(30)).await.is_some());
}

#[tokio::test]
async fn partitioned_data_centres_report_each_other_and_both_survive() {
    let name = "scenarios::partitioned_data_centres_report_each_other_and_both_survive";
    let Some(hosts) = isolated_hosts(name, 5).await else { return };
    let mut hosts = hosts.data_centre("north", &[1, 2, 3]).data_centre("south", &[4, 5]);
    hosts.recover_and_converge().await;
    let before = hosts.incarnations(&ALL).await;
    hosts.partition(&[1, 2, 3], &[4, 5]);
    hosts.wait_centre_unreachable(&[1, 2, 3], "south", secs(30)).await;
    hosts.wait_centre_unreachable(&[4, 5], "north", secs(30)).await;
    tokio::time::sleep(secs(20)).await;
    hosts.heal();
    assert!(hosts.wait_single_cluster(&ALL, secs(30)).await.is_some());
    assert_eq!(hosts.incarnations(&ALL).await, before);
}

#[tokio::test]
async fn admin_queries_are_accepted_only_from_same_host() {
    let name = "scenarios::admin_queries_are_accepted_only_from_same_host";
    let Some(mut hosts) = isolated_hosts(name, 2).await else { return };
    hosts.start(1);
    assert!(!hosts.accepts_admin(1, 2).await, "another host");
    assert!(hosts.accepts_admin(1, 1).await, "its own host");
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const ALL: [usize; 5] = [1, 2, 3, 4, 5];
