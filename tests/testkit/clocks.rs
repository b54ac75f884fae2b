//! Tests of temporary and permanent wall clock skew.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::{Duration, SystemTime};

use tellwire::Node;
use tellwire::node::Context;
use tellwire::state::State;
use tellwire::testkit::{Network, TestClock, eventually};
use tokio::time::sleep;

/// A period longer than the delay with which a node adopts a step of its wall clock.
const SETTLE_TIME: Duration = Duration::from_secs(90);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A step of the wall clock on some nodes.
struct Fault {
    step: fn(&TestClock),
    /// The affected nodes.
    skewed: &'static [usize],
    /// Whether the clocks are corrected afterwards.
    is_corrected: bool,
}

/// Guarantee: removal-despite-skew.
#[tokio::test(start_paused = true)]
async fn removals_reach_all_nodes_despite_clock_skew() {
    run_with_fault(Fault { step: step_ahead, skewed: &[0], is_corrected: false }).await;
    run_with_fault(Fault { step: step_back, skewed: &[0], is_corrected: false }).await;
}

#[tokio::test(start_paused = true)]
async fn removals_reach_all_nodes_after_one_clock_is_corrected() {
    run_with_fault(Fault { step: step_ahead, skewed: &[0], is_corrected: true }).await;
}

#[tokio::test(start_paused = true)]
async fn removals_reach_all_nodes_after_all_clocks_are_corrected() {
    run_with_fault(Fault { step: step_ahead, skewed: &[0, 1, 2], is_corrected: true }).await;
}

fn step_ahead(clock: &TestClock) {
    clock.step_ahead(3_650 * DAY);
}

fn step_back(clock: &TestClock) {
    clock.step_back(3 * DAY);
}

/// Applies the fault to a cluster of three nodes, and then checks that removals reach all nodes.
async fn run_with_fault(Fault { step, skewed, is_corrected }: Fault) {
    let network = Network::builder(3).seed(7).seeds([0, 1]).start().await.unwrap();
    network.members().all_up(3).await;
    let clocks: Vec<_> = (0..3).map(|node| network.clock(node).unwrap()).collect();
    let correct_time = clocks[0].time();
    for node in skewed {
        step(clocks[*node]);
    }
    sleep(SETTLE_TIME).await;
    if is_corrected {
        for clock in &clocks {
            clock.set(correct_time + SETTLE_TIME);
        }
        sleep(SETTLE_TIME).await;
    }
    let nodes = network.nodes();
    for (index, node) in nodes.iter().enumerate().take(2) {
        assert_removals_propagate(&nodes, index, node).await;
    }
}

/// Checks that removals on `node` reach all nodes: a shared value is removed, a group member stops,
/// and a singleton moves to another node.
async fn assert_removals_propagate(nodes: &[Node], index: usize, node: &Node) {
    let prices: Vec<State<u32>> = nodes.iter().map(|node| node.state("prices")).collect();
    let groups: Vec<_> = nodes.iter().map(|node| node.group("workers")).collect();
    let key = format!("tea {index}");
    prices[(index + 1) % 3].set(&key, &1).unwrap();
    let worker = node.spawn("/user/worker", async |_: u32, _: &mut Context| {}).unwrap();
    node.group("workers").join("/user/worker").unwrap();
    eventually("all nodes to see the value and the group member", Duration::from_secs(20), || {
        prices.iter().all(|state| state.get(&key) == Ok(Some(1)))
            && groups.iter().all(|group| group.members().len() == 1)
    })
    .await;
    prices[index].remove(&key).unwrap();
    worker.stop();
    eventually("all nodes to see the removals", Duration::from_secs(20), || {
        prices.iter().all(|state| state.get(&key) == Ok(None))
            && groups.iter().all(|group| group.members().is_empty())
    })
    .await;

    let name = format!("only {index}").replace(' ', "-");
    let start = |node: &Node| {
        let run = |_| async |_: u32, _: &mut Context| {};
        node.singleton::<u32, _>(&name, run).start().unwrap()
    };
    let first = start(node);
    eventually("the singleton to start", Duration::from_secs(20), || first.local_run().is_some())
        .await;
    let second = start(&nodes[(index + 1) % 3]);
    sleep(Duration::from_secs(5)).await;
    first.stop();
    eventually("the singleton to move", Duration::from_secs(20), || second.local_run().is_some())
        .await;
}

#[tokio::test(start_paused = true)]
async fn each_node_has_its_own_clock_that_survives_restart() {
    let network = Network::mesh(2).await.unwrap();
    let clock = network.clock(0).unwrap();
    assert_eq!(clock.time(), SystemTime::UNIX_EPOCH + Duration::from_secs(1_767_225_600));
    clock.step_ahead(DAY);
    network.restart(0).await.unwrap();
    let skew = clock.time().duration_since(network.clock(1).unwrap().time());
    assert_eq!(skew.unwrap(), DAY);
    assert!(network.clock(2).is_err());
}
