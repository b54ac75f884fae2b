//! Tests of the membership assertions in `Members`: true expectations pass, and false expectations
//! fail with an explanation.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::membership::member::Member;
use tellwire::testkit::{Members, Network, NetworkError};
use tellwire::{Address, Uid, UniqueAddress};
use tokio::time::Instant;

use crate::failing::failure;

#[tokio::test(start_paused = true)]
async fn crashed_node_is_unreachable_then_removed_and_restarts_as_new_member() {
    let network = cluster(3).await;
    let mut members = network.members();
    members.all_up(3).await;
    let [first, lost] = [id(&network, 0), id(&network, 2)];
    members.leader_is(&first).await;
    members.reachable(&lost).await;
    network.crash(2).await.unwrap();
    members.unreachable(&lost).await;
    members.removed(&lost).await;
    members.removed(&lost).await;
    members.all_up(2).await;
    members.watch(&network.restart(2).await.unwrap());
    members.all_up(3).await;
    members.reachable(&id(&network, 2)).await;
    members.removed(&lost).await;
}

#[tokio::test(start_paused = true)]
async fn each_side_of_partition_can_be_checked_separately() {
    let network = cluster(5).await;
    network.members().all_up(5).await;
    let ids: Vec<_> = (0..5).map(|node| id(&network, node)).collect();
    let nodes = network.nodes();
    let mut majority = Members::of(&nodes[2..]);
    let mut minority = Members::of(&nodes[..2]);
    network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
    majority.unreachable(&ids[0]).await;
    minority.unreachable(&ids[4]).await;
    majority.removed(&ids[0]).await;
    majority.removed(&ids[1]).await;
    majority.all_up(3).await;
    majority.leader_is(&ids[2]).await;
    drop(fails(minority, async |minority| minority.all_up(2).await).await);
    network.recover();
    network.members().all_up(5).await;
}

#[tokio::test(start_paused = true)]
async fn member_is_reachable_again_if_healed_before_downing() {
    let network = cluster(3).await;
    let mut members = network.members();
    members.all_up(3).await;
    let lost = id(&network, 2);
    network.isolate(2).unwrap();
    members.unreachable(&lost).await;
    network.recover();
    members.reachable(&lost).await;
    members.all_up(3).await;
}

#[tokio::test(start_paused = true)]
async fn until_waits_for_arbitrary_condition() {
    let network = cluster(2).await;
    let mut members = network.members();
    members.until("both members have an up number", |state| all_numbered(state.members())).await;
    let message = fails(members.within(SECOND), async |members| {
        members.until("pigs fly", |_| false).await;
    });
    assert!(message.await.contains("pigs fly"));
}

fn all_numbered(members: &[Member]) -> bool {
    members.len() == 2 && members.iter().all(|member| member.up_number().is_some())
}

#[tokio::test(start_paused = true)]
async fn unmet_expectation_fails_at_timeout_and_shows_every_view() {
    let network = cluster(2).await;
    network.members().all_up(2).await;
    network.cut(0, 1).unwrap();
    let one = id(&network, 0);
    let other = id(&network, 1);
    let start = Instant::now();
    let members = network.members().within(SECOND);
    let message = fails(members, async |members| members.all_up(3).await).await;
    assert!((SECOND..2 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
    assert!(message.contains("members.rs"), "the caller's location is missing: {message}");
    for needed in [format!("{one} sees"), format!("{other} Up"), "a crash is detected".to_owned()] {
        assert!(message.contains(&needed), "`{needed}` is missing in\n{message}");
    }
    let members = network.members().within(SECOND);
    fails(members, async |members| members.removed(&one).await).await;
    let members = network.members().within(SECOND);
    fails(members, async |members| members.leader_is(&other).await).await;
}

#[tokio::test(start_paused = true)]
async fn all_up_rejects_two_clusters_of_expected_size() {
    let network = Network::builder(4)
        .each(|node, builder| builder.seeds([format!("mem://node-{}:1", node / 2 * 2)]))
        .start()
        .await
        .unwrap();
    let nodes = network.nodes();
    Members::of(&nodes[..2]).all_up(2).await;
    Members::of(&nodes[2..]).all_up(2).await;
    fails(network.members().within(SECOND), async |members| members.all_up(2).await).await;
}

#[tokio::test(start_paused = true)]
async fn expectation_about_non_member_fails_immediately() {
    let network = cluster(2).await;
    network.members().all_up(2).await;
    let address: Address = "mem://Test@elsewhere:1".parse().unwrap();
    let non_member = UniqueAddress::new(address, Uid::new(7));
    let start = Instant::now();
    for expectation in [0, 1, 2] {
        let message = fails(network.members(), async |members| match expectation {
            0 => members.removed(&non_member).await,
            1 => members.unreachable(&non_member).await,
            _ => members.reachable(&non_member).await,
        });
        assert!(message.await.contains("has ever seen the node as a member"));
    }
    assert_eq!(start.elapsed(), Duration::ZERO, "the expectation fails immediately");
}

#[tokio::test(start_paused = true)]
async fn out_of_range_seed_is_rejected() {
    let refused = Network::builder(2).seeds([0, 2]).start().await;
    assert!(matches!(refused, Err(NetworkError::NoSuchNode { node: 2, nodes: 2 })));
}

async fn cluster(nodes: usize) -> Network {
    Network::builder(nodes).seed(7).seeds([0, 1]).start().await.unwrap()
}

fn id(network: &Network, node: usize) -> UniqueAddress {
    network.node(node).unwrap().unique_address()
}

/// Runs an expectation that must fail, and returns the panic message.
async fn fails(members: Members, expect: impl AsyncFnOnce(&mut Members)) -> String {
    failure(members, expect).await.1
}

const SECOND: Duration = Duration::from_secs(1);
