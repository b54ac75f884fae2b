//! Tests of the work that a group does for each message, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use allocation_counter::{AllocationInfo, measure};
use tellwire::Node;
use tellwire::group::Group;
use tellwire::node::Context;
use tellwire::transport::InProcessNetwork;

const EXTRA: usize = 20;

/// Starts a node with `size` members in the group `g`, and `EXTRA` actors that have not joined.
async fn node_with_members(size: usize) -> Node {
    let builder = Node::builder("Test").transport(InProcessNetwork::new());
    let node = builder.listen("mem://node:1").start().await.unwrap();
    for number in 0..size + EXTRA {
        node.spawn(path(number), async |_: u32, _: &mut Context| {}).unwrap();
    }
    for number in EXTRA..size + EXTRA {
        node.group("g").join(path(number)).unwrap();
    }
    node
}

fn path(number: usize) -> String {
    format!("/user/{number}")
}

/// Measures the sends that each follow a join or a leave.
fn measure_churn(node: &Node, send: fn(&Group)) -> AllocationInfo {
    let group = || node.group("g");
    send(&group());
    let mut total = AllocationInfo::default();
    for number in 0..EXTRA {
        group().join(path(number)).unwrap();
        total += measure(|| send(&group()));
    }
    for number in 0..EXTRA {
        group().leave(path(number)).unwrap();
        total += measure(|| send(&group()));
    }
    total
}

#[tokio::test(start_paused = true)]
async fn send_after_a_change_costs_the_same_in_a_large_group() {
    let nodes = [node_with_members(300).await, node_with_members(3_000).await];
    let sends: [fn(&Group); 3] = [
        |group| group.tell_any(&0_u32).unwrap(),
        |group| group.tell_by("key", &0_u32).unwrap(),
        |group| group.publish(&0_u32).unwrap(),
    ];
    for (index, send) in sends.into_iter().enumerate() {
        let [small, large] = nodes.each_ref().map(|node| measure_churn(node, send));
        assert!(large.count_total < small.count_total * 3 / 2, "{index}: {small:?}, {large:?}");
        assert!(large.bytes_total < small.bytes_total * 2, "{index}: {small:?}, {large:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn handle_by_name_allocates_nothing() {
    let node = node_with_members(3).await;
    let lookup = || assert!(node.group("g").member_for("key").is_some());
    for _ in 0..10 {
        lookup();
    }
    assert_eq!(measure(lookup).count_total, 0);
}
