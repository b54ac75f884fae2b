//! Compatibility tests with members of earlier releases, which lack entities or queue transfer.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::Node;
use crate::membership::MemberStatus;
use crate::node::Context;
use crate::node::hooks::ServicePlan;
use crate::service::entity::Entities;
use crate::service::{group, singleton, state, watch};
use crate::transport::InProcessNetwork;

/// The services of a release without entities.
const WITHOUT_ENTITIES: &[ServicePlan] = &[
    watch::SERVICE,
    watch::TERMINATED_SERVICE,
    state::SERVICE,
    group::SERVICE,
    singleton::SERVICE,
];
/// The services of a release that has entities, but does not transfer queues.
const WITHOUT_QUEUES: &[ServicePlan] = &[
    watch::SERVICE,
    watch::TERMINATED_SERVICE,
    state::SERVICE,
    group::SERVICE,
    singleton::SERVICE,
    super::SERVICE,
];
const TIMEOUT: Duration = Duration::from_secs(60);

async fn start(network: &InProcessNetwork, number: u16) -> Node {
    let builder = Node::builder("Shop").transport(network.clone()).seeds(["mem://Shop@shop:1"]);
    let builder = builder.listen(format!("mem://shop:{number}"));
    match number {
        1 => builder.start_with(WITHOUT_ENTITIES).await.unwrap(),
        _ => builder.start().await.unwrap(),
    }
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, waiting)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {description}"));
}

fn host(node: &Node) -> Entities {
    let add = async |total: &mut u64, number: u64, cx: &mut Context| {
        *total += number;
        drop(cx.reply(total));
    };
    node.entities_with("k", 0_u64, add).shards(64).start().unwrap()
}

#[tokio::test(start_paused = true)]
async fn member_without_entity_support_does_not_delay_shard_moves() {
    let network = InProcessNetwork::new();
    let old_node = start(&network, 1).await;
    let nodes = [start(&network, 2).await, start(&network, 3).await];
    let is_up = |node: &Node| {
        let members = node.cluster().members();
        members.iter().filter(|member| member.status() == MemberStatus::Up).count() == 3
    };
    wait_until("all members to be up", || nodes.iter().chain([&old_node]).all(is_up)).await;
    let first = host(&nodes[0]);
    let started_at = Instant::now();
    wait_until("all shards", || first.shards().len() == 64).await;
    assert!(started_at.elapsed() < Duration::from_secs(3), "{:?}", started_at.elapsed());
    let sum = async |node: &Node, key: u64, number: u64| {
        node.entity("k", &key.to_string()).ask::<u64, u64>(&number, TIMEOUT).await.unwrap()
    };
    for key in 0..200 {
        assert_eq!(sum(&nodes[1], key, 1).await, 1);
    }
    let second = host(&nodes[1]);
    let started_at = Instant::now();
    first.stop(TIMEOUT).await;
    wait_until("all shards to move", || second.shards().len() == 64).await;
    assert!(started_at.elapsed() < Duration::from_secs(3), "{:?}", started_at.elapsed());
    for key in 0..200 {
        assert_eq!(sum(&nodes[0], key, 1).await, 2);
    }
    old_node.shutdown(Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn queue_is_drained_if_next_owner_does_not_accept_queues() {
    let network = InProcessNetwork::new();
    let builder = Node::builder("Shop").transport(network.clone()).seeds(["mem://Shop@shop:1"]);
    let old_node = builder.listen("mem://shop:1").start_with(WITHOUT_QUEUES).await.unwrap();
    let current = start(&network, 2).await;
    let host = |node: &Node| {
        let add = async |total: &mut u64, number: u64, cx: &mut Context| {
            sleep(Duration::from_millis(10)).await;
            *total += number;
            drop(cx.reply(total));
        };
        node.entities_with("k", 0_u64, add).shards(16).start().unwrap()
    };
    let leaving = host(&current);
    wait_until("all shards", || leaving.shards().len() == 16).await;
    let entity = current.entity("k", "hot");
    for _ in 0..500 {
        entity.send(&1_u64).await.unwrap();
    }
    wait_until("the entity to start", || leaving.local_count() == 1).await;
    let _staying = host(&old_node);
    let started_at = Instant::now();
    leaving.stop(TIMEOUT).await;
    assert!(started_at.elapsed() >= Duration::from_secs(4), "{:?}", started_at.elapsed());
    assert_eq!(entity.ask::<u64, u64>(&0, TIMEOUT).await, Ok(500));
    assert_eq!(current.stats().dead_letters_total() + old_node.stats().dead_letters_total(), 0);
}
