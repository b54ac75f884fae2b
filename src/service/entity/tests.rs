//! Tests with members that were built without the `entities` feature, or that may not send.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::Node;
use crate::membership::MemberStatus;
use crate::node::{Context, Peers};
use crate::service::SERVICES;
use crate::service::entity::Entities;
use crate::transport::InProcessNetwork;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a member. Member 1 lacks the entity services and all services after them.
async fn start(network: &InProcessNetwork, number: u16) -> Node {
    let builder = Node::builder("Shop").transport(network.clone()).seeds(["mem://Shop@shop:1"]);
    let builder = builder.listen(format!("mem://shop:{number}"));
    match number {
        1 => {
            let entities = SERVICES.iter().position(|plan| plan.path == super::SERVICE.path);
            builder.start_with(&SERVICES[..entities.unwrap()]).await.unwrap()
        }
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
    node.entities_with("k", 0_u64, add).in_memory().shards(64).start().unwrap()
}

#[tokio::test(start_paused = true)]
async fn member_without_entity_support_does_not_delay_shard_moves() {
    let network = InProcessNetwork::new();
    let without_entities = start(&network, 1).await;
    let nodes = [start(&network, 2).await, start(&network, 3).await];
    let is_up = |node: &Node| {
        let members = node.cluster().members();
        members.iter().filter(|member| member.status() == MemberStatus::Up).count() == 3
    };
    wait_until("all members to be up", || nodes.iter().chain([&without_entities]).all(is_up)).await;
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
    without_entities.shutdown(Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn queue_is_drained_if_next_owner_may_not_send_to_the_kind() {
    let network = InProcessNetwork::new();
    let builder = Node::builder("Shop").transport(network.clone()).seeds(["mem://Shop@shop:1"]);
    let next = builder.listen("mem://shop:1").start().await.unwrap();
    let current = start(&network, 2).await;
    let host = |node: &Node, senders| {
        let add = async |total: &mut u64, number: u64, cx: &mut Context| {
            sleep(Duration::from_millis(10)).await;
            *total += number;
            drop(cx.reply(total));
        };
        node.entities_with("k", 0_u64, add)
            .in_memory()
            .shards(16)
            .only_from(senders)
            .start()
            .unwrap()
    };
    let leaving = host(&current, Peers::Nobody);
    wait_until("all shards", || leaving.shards().len() == 16).await;
    let entity = current.entity("k", "hot");
    for _ in 0..500 {
        entity.send(&1_u64).await.unwrap();
    }
    wait_until("the entity to start", || leaving.local_count() == 1).await;
    let _staying = host(&next, Peers::Any);
    let started_at = Instant::now();
    leaving.stop(TIMEOUT).await;
    assert!(started_at.elapsed() >= Duration::from_secs(4), "{:?}", started_at.elapsed());
    assert_eq!(entity.ask::<u64, u64>(&0, TIMEOUT).await, Ok(500));
    assert_eq!(current.stats().dead_letters_total() + next.stats().dead_letters_total(), 0);
}

#[cfg(feature = "store")]
#[tokio::test(start_paused = true)]
async fn member_without_entity_support_does_not_lift_the_limit_of_tasks() {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use crate::Store;
    use crate::service::entity::{EntityId, Limit, Task};

    /// Records when each task starts.
    struct Jobs(Arc<Mutex<Vec<Instant>>>);

    impl Task for Jobs {
        const KIND: &'static str = "job";
        type Input = u64;
        type Output = ();
        type Error = &'static str;

        fn limit(_: &u64, _: &EntityId) -> Option<Limit> {
            Some(Limit::per("all").concurrency(1))
        }

        async fn run(&self, _: u64, _: u128, _: &mut Context) -> Result<(), &'static str> {
            self.0.lock().push(Instant::now());
            sleep(DURATION).await;
            Ok(())
        }
    }

    const DURATION: Duration = Duration::from_secs(5);
    let network = InProcessNetwork::new();
    let _without_entities = start(&network, 1).await;
    let node = start(&network, 2).await;
    let store = Store::in_memory();
    let start_tasks = async |_: &mut u64, count: u64, cx: &mut Context| {
        for number in 0..count {
            cx.start_task::<Jobs>(&number, &0_u64).unwrap();
        }
        drop(cx.reply(&()));
    };
    node.entities_with("sender", 0_u64, start_tasks).shards(16).persist_in(&store).start().unwrap();
    // The tasks are stored while their kind has no host.
    node.entity("sender", "a").ask::<u64, ()>(&3, TIMEOUT).await.unwrap();

    let starts = Arc::<Mutex<Vec<Instant>>>::default();
    node.tasks_of(Jobs(Arc::clone(&starts))).shards(16).persist_in(&store).start().unwrap();
    wait_until("all tasks to start", || starts.lock().len() == 3).await;
    let starts = starts.lock();
    assert!(starts.windows(2).all(|pair| pair[1] - pair[0] >= DURATION), "{starts:?}");
}
