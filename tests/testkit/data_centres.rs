//! Tests of membership changes while data centres are partitioned from each other.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::UniqueAddress;
use tellwire::node::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::time::sleep;

/// Starts two data centres, and partitions them from each other.
async fn start_partitioned(north: &[usize], south: &[usize]) -> Network {
    let size = north.len() + south.len();
    let first_south = south[0];
    let each = move |number, node: NodeBuilder| {
        #[cfg(feature = "admin")]
        let node = node.admin(tellwire::node::Peers::Members);
        node.preset(Preset::Lan).data_centre(if number < first_south { "north" } else { "south" })
    };
    let network = Network::builder(size).seeds(0..size).each(each).start().await.unwrap();
    network.members().all_up(size).await;
    network.split(&[north, south]).unwrap();
    sleep(Duration::from_secs(10)).await;
    network
}

fn incarnations(network: &Network) -> Vec<UniqueAddress> {
    (0..network.size()).map(|node| network.node(node).unwrap().unique_address()).collect()
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_during_partition_forces_no_rejoin() {
    for restarted in [3..6, 0..3, 0..6] {
        let network = start_partitioned(&[0, 1, 2], &[3, 4, 5]).await;
        for node in restarted.clone() {
            network.node(node).unwrap().shutdown(Duration::from_secs(30)).await;
            network.restart(node).await.unwrap();
            network.node(node).unwrap().cluster().when_up().await.unwrap();
        }
        sleep(Duration::from_secs(30)).await;
        let all = incarnations(&network);
        network.recover();
        sleep(Duration::from_secs(60)).await;
        for node in 0..6 {
            let members = network.node(node).unwrap().cluster().members();
            let known = Vec::from_iter(members.iter().map(|member| member.node().clone()));
            assert_eq!(known, all, "{node}, after {restarted:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn data_centre_that_left_during_partition_is_removed_after_healing() {
    let network = start_partitioned(&[0, 1], &[2, 3]).await;
    for node in [2, 3] {
        network.node(node).unwrap().cluster().leave().await.unwrap();
    }
    network.recover();
    sleep(Duration::from_secs(30)).await;
    assert_eq!(network.node(0).unwrap().cluster().members().len(), 2);
}

#[cfg(feature = "admin")]
#[tokio::test(start_paused = true)]
async fn leave_during_partition_is_reported_by_both_sides() {
    use tellwire::diagnostic::Code;

    use crate::diagnostics::{assert_mentions, expect_one, reported};

    let network = start_partitioned(&[0, 1], &[2, 3]).await;
    let [first, leaver] = [0, 2].map(|node| network.node(node).unwrap());
    let admin = |node: &tellwire::Node| tellwire::admin::Admin::new(node, &node.address()).unwrap();
    let reply = admin(&leaver).leave().await.unwrap();
    assert!(
        !reply.contains("the notice"),
        "the other member of the data centre saw the leave: {reply}"
    );
    let last = network.node(3).unwrap();
    let reply = admin(&last).leave().await.unwrap();
    assert!(reply.contains("no remaining member is known to have received the notice"), "{reply}");
    network.crash(2).await.unwrap();
    network.recover();
    sleep(Duration::from_secs(30)).await;
    let all = reported(&first).await;
    let lost = expect_one(&all, Code::DataCentreUnreachable, "south");
    assert_mentions(lost, last.address().as_str());
    assert_mentions(lost, "has announced its departure");
    let refused = admin(&first).of(&last.address()).ping().await.unwrap_err().to_string();
    assert!(refused.contains("reports that it has left"), "{refused}");
}
