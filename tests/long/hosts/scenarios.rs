//! Common production failures, each of which must resolve correctly without operator intervention.

use std::time::Duration;

use crate::namespaces::isolated_hosts;

#[tokio::test]
async fn a_cut_is_seen_from_both_sides_and_a_short_one_costs_nobody() {
    let name = "scenarios::a_cut_is_seen_from_both_sides_and_a_short_one_costs_nobody";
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
async fn the_first_of_two_is_killed_and_started_again() {
    let name = "scenarios::the_first_of_two_is_killed_and_started_again";
    let Some(hosts) = isolated_hosts(name, 2).await else { return };
    let mut hosts = hosts.seedless(1);
    hosts.recover_and_converge().await;
    hosts.kill(1).await;
    hosts.start(1);
    assert!(hosts.wait_single_cluster(&[1, 2], secs(30)).await.is_some());
}

#[tokio::test]
async fn the_first_seed_reboots_and_its_network_comes_late() {
    let name = "scenarios::the_first_seed_reboots_and_its_network_comes_late";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    hosts.crash(1).await;
    hosts.start(1);
    tokio::time::sleep(secs(15)).await;
    hosts.plug(1);
    assert!(hosts.wait_single_cluster(&ALL, secs(30)).await.is_some());
}

#[tokio::test]
async fn a_downed_minority_is_restarted_before_the_partition_heals() {
    let name = "scenarios::a_downed_minority_is_restarted_before_the_partition_heals";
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
async fn of_a_partial_partition_at_most_two_go_and_come_back() {
    let name = "scenarios::of_a_partial_partition_at_most_two_go_and_come_back";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    let before = hosts.incarnations(&ALL).await;
    hosts.partition(&[1, 2], &[4, 5]);
    tokio::time::sleep(secs(40)).await;
    hosts.heal();
    let elapsed = hosts.wait_single_cluster(&ALL, secs(30)).await;
    let after = hosts.incarnations(&ALL).await;
    let downed = before.iter().filter(|node| !after.contains(node)).count();
    assert!(elapsed.is_some() && downed <= 2, "{downed} went; together after {elapsed:?}");
}

#[tokio::test]
async fn three_of_five_go_on_through_two_crashes() {
    let name = "scenarios::three_of_five_go_on_through_two_crashes";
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
async fn a_lasting_partition_heals_into_one_cluster() {
    let name = "scenarios::a_lasting_partition_heals_into_one_cluster";
    let Some(mut hosts) = isolated_hosts(name, 5).await else { return };
    hosts.recover_and_converge().await;
    hosts.partition(&[1, 2], &[3, 4, 5]);
    tokio::time::sleep(secs(40)).await;
    hosts.heal();
    assert!(hosts.wait_single_cluster(&ALL, secs(30)).await.is_some());
}

#[tokio::test]
async fn two_data_centres_that_lose_each_other_report_it_and_both_go_on() {
    let name = "scenarios::two_data_centres_that_lose_each_other_report_it_and_both_go_on";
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
async fn a_node_answers_programs_on_its_own_host_at_any_of_its_addresses() {
    let name = "scenarios::a_node_answers_programs_on_its_own_host_at_any_of_its_addresses";
    let Some(mut hosts) = isolated_hosts(name, 2).await else { return };
    hosts.start(1);
    assert!(!hosts.accepts_admin(1, 2).await, "another host");
    assert!(hosts.accepts_admin(1, 1).await, "its own host");
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const ALL: [usize; 5] = [1, 2, 3, 4, 5];
