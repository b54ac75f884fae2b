//! Tests of rebalancing while the hosts keep changing.

use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::node::Context;
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep};

use crate::diagnostics::{assert_mentions, expect_one, explained, has};

/// Guarantee: rebalance-delay.
#[tokio::test(start_paused = true)]
async fn restless_host_is_named_and_stable_hosts_are_balanced() {
    let builder = Network::builder(12).seeds([0]).trace_lines(0).invariants(Vec::new());
    let network = builder.start().await.unwrap();
    network.members().all_up(12).await;
    let host = |number| {
        let node = network.node(number).unwrap();
        let handler = async |_: &mut u64, _: u64, _: &mut Context| {};
        node.entities_with("counter", 0_u64, handler).in_memory().shards(64).start().unwrap()
    };
    let mut hosts = vec![host(0)];
    sleep(Duration::from_secs(10)).await;
    hosts.extend((1..11).map(host));
    let end = Instant::now() + Duration::from_secs(45);
    while Instant::now() < end {
        let restless = host(11);
        sleep(Duration::from_millis(400)).await;
        restless.stop(Duration::from_millis(100)).await;
        sleep(Duration::from_millis(200)).await;
    }
    let counts = Vec::from_iter(hosts.iter().map(|host| host.shards().len()));
    assert!(counts.iter().all(|count| (5..=6).contains(count)), "{counts:?}");
    let coordinator = network.node(0).unwrap();
    let problems = explained(&coordinator).await;
    let delay = expect_one(&problems, Code::EntityRebalanceDelayed, "counter");
    assert_mentions(delay, network.address(11).unwrap().as_str());
    sleep(Duration::from_secs(5)).await;
    assert!(!has(&explained(&coordinator).await, Code::EntityRebalanceDelayed));
}
