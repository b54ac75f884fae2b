//! Tests of the entity runtime without a service around it.

use std::time::Duration;

use super::factory::Hooks;
use super::*;
use crate::Node;
use crate::node::clock::now;
use crate::node::{Actor, Context, Envelope};
use crate::service::entity::ids::shard_of;
use crate::transport::InProcessNetwork;

fn delivery(bytes: usize) -> Slot<u64> {
    Slot::new(Message::native()(1), Envelope::sized(bytes))
}

async fn runtime_of(factory: EntityFactory) -> (Node, Arc<EntityRuntime>) {
    let builder = Node::builder("Shop").transport(InProcessNetwork::new());
    let node = builder.listen("mem://shop:1").start().await.unwrap();
    let membership =
        Arc::new(MembershipGuard::new(Duration::from_secs(60), Arc::clone(&node.core().gate)));
    let limits = QueueLimits { messages: 3, bytes: 100, total_bytes: 150 };
    let config = RuntimeConfig {
        kind: "k".into(),
        path: node.path("/entity/k").unwrap(),
        factory,
        store: None,
        #[cfg(feature = "store")]
        dispatcher: None,
        turns: TurnOptions::default(),
        shard_count: 16,
        limits,
        idle: IdleTracker::default(),
    };
    let runtime = EntityRuntime::new(node.core(), membership, Arc::default(), config);
    (node, runtime)
}

#[tokio::test]
async fn queued_messages_are_limited_per_entity_and_per_node() {
    let stuck = async |(): &mut (), _: u64, _: &mut Context| std::future::pending::<()>().await;
    let (_node, runtime) = runtime_of(EntityFactory::stateful((), stuck)).await;
    let a = shard_of("a", 16);
    let b = shard_of("b", 16);
    assert_eq!(runtime.admission(a, "a", 1), Admission::NotOwner);
    runtime.open(&[(a, 1), (b, 1)]);
    // The first message starts a turn, and does not count against the queue limit.
    for _ in 0..4 {
        assert_eq!(runtime.admission(a, "a", 1), Admission::Accepted);
        runtime.push(a, &"a".into(), &mut delivery(1));
    }
    assert_eq!(runtime.admission(a, "a", 1), Admission::QueueFull, "per-entity message limit");
    for bytes in [1, 90, 60] {
        runtime.push(b, &"b".into(), &mut delivery(bytes));
    }
    assert_eq!(runtime.admission(b, "b", 1), Admission::NodeFull, "node-wide byte limit");
    runtime.end(&[(b, 1)]);
    assert_eq!((runtime.admission(a, "c", 1), runtime.entity_count()), (Admission::Accepted, 2));
    assert_eq!(runtime.queued_bytes.load(Ordering::Relaxed), 3);
    runtime.open(&[(b, 2)]);
    for bytes in [1, 90] {
        runtime.push(b, &"b".into(), &mut delivery(bytes));
    }
    assert_eq!(runtime.admission(b, "b", 11), Admission::QueueFull, "per-entity byte limit");
    assert_eq!(runtime.admission(b, "b", 10), Admission::Accepted);
}

#[tokio::test]
async fn closing_entity_ends_when_its_node_stops_without_a_lease() {
    struct Switch(bool);

    impl Actor<u64> for Switch {
        async fn receive(&mut self, _: u64, _: &mut Context) {}

        async fn on_start(&mut self, _: &mut Context) {
            self.0 = true;
        }

        async fn on_stop(&mut self, _: &mut Context) {
            self.0 = false;
        }
    }

    let (node, runtime) = runtime_of(EntityFactory {
        hooks: Hooks::PerActivation {
            is_active: |actor| actor.get::<Switch>().0,
            deactivate: |actor| actor.get_mut::<Switch>().0 = false,
        },
        ..EntityFactory::new(|_| Switch(false))
    })
    .await;
    let all_tasks_end = async || {
        let ended = async {
            while runtime.tasks.load(Ordering::Acquire) > 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), ended).await.is_ok()
    };
    let shard = shard_of("a", 16);
    runtime.open(&[(shard, 1)]);
    runtime.push(shard, &"a".into(), &mut delivery(1));
    assert!(all_tasks_end().await);
    node.core().gate.set_lease(Some(now()));
    runtime.close(shard, Queues::Move);
    assert_eq!(runtime.tasks.load(Ordering::Acquire), 1);
    node.core().tasks.interrupted.cancel();
    assert!(all_tasks_end().await);
}
