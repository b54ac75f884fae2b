//! Tests of the limits on entity queues.

use std::time::Duration;

use super::*;
use crate::Node;
use crate::node::stateful::Stateful;
use crate::node::{Context, Delivery, Envelope};
use crate::service::entity::shard_of;
use crate::transport::InProcessNetwork;

fn delivery(bytes: usize) -> Queued<u64> {
    Delivery::new(Message::own()(1), Envelope { bytes, ..Envelope::default() })
}

#[tokio::test]
async fn what_waits_has_a_bound_for_each_entity_and_one_for_all() {
    let builder = Node::builder("Shop").transport(InProcessNetwork::new());
    let node = builder.listen("mem://shop:1").start().await.unwrap();
    let stuck = async |(): &mut (), _: u64, _: &mut Context| std::future::pending::<()>().await;
    let recipe = Recipe::<Stateful<(), _>>::stateful((), stuck);
    let pulse = Arc::new(Pulse::new(Duration::from_secs(60)));
    let place = ("k".into(), node.path("/entity/k").unwrap());
    let bounds = Bounds { messages: 3, bytes: 100, all_bytes: 150 };
    let running = Running::new(
        (node.core(), pulse, Arc::default()),
        (place.0, place.1),
        (recipe, None, 16),
        (bounds, Idle::default()),
    );
    let (a, b) = (shard_of("a", 16), shard_of("b", 16));
    assert_eq!(running.room(a, "a", 1), Room::Elsewhere);
    running.open(&[(a, 1), (b, 1)]);
    // The first message starts a turn, and does not count against the queue limit.
    for _ in 0..4 {
        assert_eq!(running.room(a, "a", 1), Room::Some);
        running.push(a, &"a".into(), delivery(1));
    }
    assert_eq!(running.room(a, "a", 1), Room::Overflow, "too many");
    for bytes in [1, 90, 60] {
        running.push(b, &"b".into(), delivery(bytes));
    }
    assert_eq!(running.room(b, "b", 1), Room::Full, "too much in all");
    running.end(&[(b, 1)]);
    assert_eq!((running.room(a, "c", 1), running.here()), (Room::Some, 2));
    assert_eq!(running.waiting.load(Ordering::Relaxed), 3);
    running.open(&[(b, 2)]);
    for bytes in [1, 90] {
        running.push(b, &"b".into(), delivery(bytes));
    }
    assert_eq!(running.room(b, "b", 11), Room::Overflow, "too much for one");
    assert_eq!(running.room(b, "b", 10), Room::Some);
}
