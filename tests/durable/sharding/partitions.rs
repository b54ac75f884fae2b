//! Tests of entities during long partitions, and on members that expect to be downed but survive.

use std::time::Duration;

use tellwire::diagnostic::{Code, Diagnostic, SubjectKind};
use tellwire::node::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::time::sleep;

use super::{WAIT, add, add_to, host, settle, shard_counts, start_without_roster};
use crate::diagnostics::explained;

/// Starts three nodes in the data centre `north` and two in `south`, where node 3 is the older
/// member.
async fn north_and_south() -> Network {
    let configure = |number, node: NodeBuilder| {
        node.preset(Preset::Lan).data_centre(if number < 3 { "north" } else { "south" })
    };
    let network = Network::builder(5).seeds([0, 1]).each(configure).start().await.unwrap();
    network.members().all_up(5).await;
    network.restart(4).await.unwrap();
    sleep(4 * WAIT).await;
    network
}

#[tokio::test(start_paused = true)]
async fn last_member_of_data_centre_reaches_entities_in_other_centres() {
    let network = north_and_south().await;
    let hosts = Vec::from_iter(network.nodes()[..3].iter().map(host));
    settle(&hosts, &[21, 21, 22]).await;
    let sender = network.node(4).unwrap();
    assert_eq!(add_to(&sender, 50, 1).await, [1; 50]);
    network.crash(3).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(add_to(&sender, 50, 1).await, [2; 50]);
    network.restart(3).await.unwrap();
    network.members().all_up(5).await;
    assert_eq!(add_to(&sender, 50, 1).await, [3; 50]);
}

#[tokio::test(start_paused = true)]
async fn failover_within_data_centre_does_not_wait_for_other_centres() {
    let network = north_and_south().await;
    let nodes = network.nodes();
    let hosts = nodes[3..].iter().map(|node| {
        node.entities_with("k", 0_u64, add)
            .in_memory()
            .shards(64)
            .data_centre("south")
            .start()
            .unwrap()
    });
    let hosts = Vec::from_iter(hosts);
    settle(&hosts, &[32, 32]).await;
    network.split(&[&[0, 1, 2], &[3, 4]]).unwrap();
    network.crash(4).await.unwrap();
    settle(&hosts[..1], &[64]).await;
}

#[tokio::test(start_paused = true)]
async fn entities_stopped_before_expected_downing_resume_if_member_survives() {
    let (network, hosts) = start_without_roster(7).await;
    settle(&hosts, &[9, 9, 9, 9, 9, 9, 10]).await;
    let before = Vec::from_iter(network.nodes().iter().map(tellwire::Node::unique_address));
    network.split(&[&[0, 1, 2, 3, 4], &[5, 6]]).unwrap();
    // The additional failures postpone the downing decision on both sides.
    sleep(Duration::from_secs(7)).await;
    network.isolate(4).unwrap();
    network.isolate(5).unwrap();
    while shard_counts(&hosts)[6] > 0 {
        sleep(Duration::from_millis(10)).await;
    }
    network.recover();
    for node in 0..network.nodes().len() {
        drop(network.reconnect(node));
    }
    sleep(Duration::from_secs(30)).await;
    assert_eq!(
        network.node(6).unwrap().unique_address(),
        before[6],
        "the member should not have rejoined"
    );
    settle(&hosts, &[9, 9, 9, 9, 9, 9, 10]).await;
    assert_eq!(add_to(&network.node(6).unwrap(), 50, 1).await, [1; 50]);
}

/// Returns the entity diagnostics of all nodes.
async fn entity_problems(network: &Network) -> Vec<Diagnostic> {
    let mut all = Vec::new();
    for node in network.nodes() {
        all.extend(explained(&node).await);
    }
    all.retain(|problem| problem.subject.kind == SubjectKind::Entities);
    all
}

#[tokio::test(start_paused = true)]
async fn shards_waiting_for_their_only_host_to_come_up_are_reported() {
    let network = north_and_south().await;
    network.crash(3).await.unwrap();
    network.restart(4).await.unwrap();
    let _host = host(&network.node(4).unwrap());
    sleep(12 * WAIT).await;
    let all = entity_problems(&network).await;
    let host = network.address(4).unwrap();
    let waits_for_host = |problem: &Diagnostic| {
        (problem.code, problem.cause) == (Code::EntityShardsWaiting, Some(Code::MemberNotUp))
            && problem.to_string().contains(host.as_str())
    };
    assert!(all.iter().any(waits_for_host), "{all:#?}");
}

#[tokio::test(start_paused = true)]
async fn shards_waiting_after_power_cut_are_reported_until_assigned() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();
    let with_members_file = move |number: usize, node: NodeBuilder| {
        node.preset(Preset::Lan).members_file(path.join(number.to_string()))
    };
    let network = Network::builder(3).seeds([0]).each(with_members_file).start().await.unwrap();
    network.members().all_up(3).await;
    sleep(WAIT).await;
    for node in 0..3 {
        network.crash(node).await.unwrap();
    }
    for node in 1..3 {
        network.restart(node).await.unwrap();
    }
    let hosts = Vec::from_iter(network.nodes().iter().map(host));
    network.members().all_up(2).await;
    sleep(Duration::from_secs(1)).await;
    let all = entity_problems(&network).await;
    let waits_for_roster = |problem: &Diagnostic| {
        problem.code == Code::EntityShardsWaiting && problem.to_string().contains("roster")
    };
    assert!(all.iter().any(waits_for_roster), "{all:#?}");
    settle(&hosts, &[32, 32]).await;
    sleep(WAIT).await;
    assert_eq!(entity_problems(&network).await, []);
}

#[cfg(feature = "admin")]
#[tokio::test(start_paused = true)]
async fn node_is_not_ready_while_shutdown_waits_for_handoff() {
    let with_admin =
        |_, node: NodeBuilder| node.preset(Preset::Lan).admin(tellwire::node::Peers::Any);
    let network = Network::builder(4).seeds([0]).each(with_admin).start().await.unwrap();
    let hosts = Vec::from_iter(network.nodes().iter().map(host));
    settle(&hosts, &[16; 4]).await;
    let node = network.node(1).unwrap();
    for key in 0..50 {
        node.entity("k", &key.to_string()).tell(&(3_000 * super::DELAY_UNIT)).unwrap();
    }
    let is_ready = async {
        sleep(Duration::from_secs(1)).await;
        tellwire::admin::Admin::new(&node, &node.address()).unwrap().node().await.unwrap().is_ready
    };
    assert!(!tokio::join!(node.shutdown(6 * WAIT), is_ready).1);
}
