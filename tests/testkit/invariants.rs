//! Tests of the simulated network's invariant checks: violations are reported immediately, and
//! there are no false alarms.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::testkit::network::invariants::{self, Accounted, InOrder, Look, OneLink, Step};
use tellwire::testkit::network::{Conditions, NetworkBuilder};
use tellwire::testkit::{Network, eventually};
use tellwire::{Node, Settings};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Count {
    from: usize,
    number: u64,
}

tellwire::remote_messages! {
    table COUNTS, codec = tellwire::codec::Bincode;
    "invariants.v1.Count" => Count,
}

#[tokio::test(start_paused = true)]
async fn invariants_hold_and_tells_are_accounted_for_under_faults() {
    run_with_faults(async |network, _, seed, number| match (number, number + seed) {
        (_, 5 | 25) => network.reset(0, 1).unwrap(),
        (_, 10) => network.cut(0, 2).unwrap(),
        (_, 20) => network.isolate(1).unwrap(),
        (40, _) => network.recover(),
        _ => {}
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn invariants_hold_through_crashes_and_quarantine() {
    run_with_faults(async |network, order, _, number| match number {
        10 => network.crash(2).await.unwrap(),
        20 => listen(&network.restart(2).await.unwrap(), order),
        30 => {
            let fenced = network.node(1).unwrap().unique_address();
            network.node(0).unwrap().quarantine(&fenced).await.unwrap();
        }
        _ => {}
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn invariants_hold_when_downed_member_returns() {
    let builder = Network::builder(3).seeds([0, 1]).seed(1).latency(Duration::from_millis(2));
    let network = builder.start().await.unwrap();
    network.members().all_up(3).await;
    network.node(1).unwrap().state::<u64>("prices").set("tea", &1).unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    network.isolate(0).unwrap();
    tokio::time::sleep(Duration::from_secs(90)).await;
    network.recover();
    network.members().all_up(3).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(network.verify(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn closure_invariant_sees_every_step_and_fails_with_seed_and_trace() {
    let steps = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let counted = Arc::clone(&steps);
    let network = Network::builder(2)
        .seed(9)
        .invariant_that("nothing is delivered", move |snapshot| {
            let kind = usize::from(snapshot.step() == Step::Fault);
            counted[kind].fetch_add(1, Ordering::Relaxed);
            let delivered: u64 = snapshot.nodes().map(|(_, node)| node.stats().delivered).sum();
            if delivered > 0 { Err(format!("{delivered} delivered")) } else { Ok(()) }
        })
        .start()
        .await
        .unwrap();
    for node in &network.nodes() {
        listen(node, &InOrder::new());
    }
    network.cut(0, 1).unwrap();
    network.recover();
    assert!(steps[1].load(Ordering::Relaxed) >= 4, "two starts, a cut and a recovery");
    assert_eq!(network.verify(), Ok(()));
    tell(&network, 0, 1, 1);
    let node = network.node(1).unwrap();
    eventually("the message is delivered", Duration::from_secs(5), || node.stats().delivered == 1)
        .await;
    let violation = network.verify().unwrap_err();
    assert!(steps[0].load(Ordering::Relaxed) > 3, "a handshake and a tell");
    assert_eq!((violation.seed, violation.invariant.as_str()), (9, "nothing is delivered"));
    assert!(violation.trace.iter().any(|line| line.contains("0>1 #1 kind")), "{violation}");
    assert!(
        violation.to_string().contains("seed 9") && violation.to_string().contains("1 delivered")
    );
    assert_eq!(network.verify().unwrap_err(), violation, "the first violation is retained");
}

#[tokio::test(start_paused = true)]
async fn unchecked_violation_panics_when_network_is_dropped() {
    let builder =
        || Network::builder(1).invariant_that("never", |_| Err("always fails".to_owned()));
    let unchecked = builder().start().await.unwrap();
    let payload = catch_unwind(AssertUnwindSafe(|| drop(unchecked))).unwrap_err();
    assert!(
        payload.downcast::<String>().unwrap().contains("\"never\" does not hold: always fails")
    );
    let checked = builder().start().await.unwrap();
    assert!(checked.verify().is_err());
    drop(checked);
    let late = |snapshot: &Look<'_>| match snapshot.nodes().count() {
        0 => Err("no node is left".to_owned()),
        _ => Ok(()),
    };
    let checked_earlier = Network::builder(1).invariant_that("late", late).start().await.unwrap();
    assert_eq!(checked_earlier.verify(), Ok(()));
    checked_earlier.crash(0).await.unwrap();
    assert!(catch_unwind(AssertUnwindSafe(|| drop(checked_earlier))).is_err());
}

#[tokio::test(start_paused = true)]
async fn swapped_and_duplicated_messages_violate_order() {
    for numbers in [[1, 3, 2], [1, 2, 2]] {
        let order = InOrder::new();
        let network = Network::builder(2).invariant(order.clone()).start().await.unwrap();
        for node in &network.nodes() {
            listen(node, &order);
        }
        for number in &numbers {
            tell(&network, 0, 1, *number);
        }
        let node = network.node(1).unwrap();
        eventually("all messages have arrived", Duration::from_secs(5), || {
            node.stats().delivered == 3
        })
        .await;
        let violation = network.verify().unwrap_err();
        assert!(violation.why.contains("/user/counter"), "{violation}");
    }
}

#[tokio::test(start_paused = true)]
async fn in_flight_tell_prevents_settling() {
    let network = Network::builder(2).invariant(Accounted).start().await.unwrap();
    for node in &network.nodes() {
        listen(node, &InOrder::new());
    }
    network.cut(0, 1).unwrap();
    tell(&network, 0, 1, 1);
    let violation = network.settle(Duration::from_secs(1)).await.unwrap_err();
    assert!(
        violation.why.contains("some tells have no outcome: 1 sent, 0 delivered"),
        "{violation}"
    );
    network.recover();
    network.settle(Duration::from_secs(10)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn queues_fill_to_their_bound_and_no_further() {
    let network = Network::builder(2)
        .each(|_, builder| {
            let mut settings = Settings::local();
            settings.outbox.max_bytes = 2_048;
            settings.outbox.max_frames = 1_000;
            builder.settings(settings)
        })
        .start()
        .await
        .unwrap();
    network.cut(0, 1).unwrap();
    let node = network.node(0).unwrap();
    let path = format!("{}/user/counter", network.address(1).unwrap());
    let counter = node.resolve(path.as_str()).unwrap();
    let accepted = (0..20_000).take_while(|n| counter.tell(&Count { from: 0, number: *n }).is_ok());
    assert!((50..1_001).contains(&accepted.count()));
    assert_eq!(network.verify(), Ok(()));
    assert!(node.associations()[0].queued_bytes >= 2_048);
}

#[tokio::test(start_paused = true)]
async fn duplicate_links_are_detected_during_simultaneous_dial() {
    let strict = OneLink { patience: Duration::ZERO };
    let network = Network::builder(2)
        .latency(Duration::from_millis(20))
        .invariants(vec![Box::new(strict)])
        .start()
        .await
        .unwrap();
    for node in &network.nodes() {
        listen(node, &InOrder::new());
    }
    tell(&network, 0, 1, 1);
    tell(&network, 1, 0, 1);
    eventually("both dials are seen", Duration::from_secs(5), || network.verify().is_err()).await;
    let violation = network.verify().unwrap_err();
    assert!(violation.why.contains("has two links"), "{violation}");
}

#[tokio::test(start_paused = true)]
async fn invariant_that_injects_faults_neither_hangs_nor_recurses() {
    let (sender, handle) = tokio::sync::watch::channel(None::<Network>);
    let injector = invariants::that("injects faults", move |_| {
        handle
            .borrow()
            .as_ref()
            .map_or(Ok(()), |network| network.cut(0, 1).map_err(|e| e.to_string()))
    });
    let network = Network::builder(2).invariant(injector).start().await.unwrap();
    sender.send_replace(Some(network.clone()));
    network.recover();
    assert!(network.trace().contains("cut 0>1"));
    sender.send_replace(None);
}

/// Runs 60 rounds of tells between all nodes on an unreliable network, for each of several seeds.
/// Calls `inject_fault` after each round to inject a fault.
async fn run_with_faults(inject_fault: impl AsyncFn(&Network, &InOrder, u64, u64)) {
    for seed in 0..8 {
        let order = InOrder::new();
        let network = unreliable_network(seed)
            .invariant(Accounted)
            .invariant(order.clone())
            .start()
            .await
            .unwrap();
        for node in &network.nodes() {
            listen(node, &order);
        }
        for number in 0..60 {
            tell_all(&network, number);
            inject_fault(&network, &order, seed, number).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        clear_faults(&network);
        network.settle(Duration::from_secs(60)).await.unwrap();
    }
}

/// Returns the builder of a three-node network with latency, jitter and random link failures.
fn unreliable_network(seed: u64) -> NetworkBuilder {
    Network::builder(3)
        .seed(seed)
        .latency(Duration::from_millis(2))
        .jitter(Duration::from_millis(20))
        .link_loss(0.01)
}

/// Ends all faults.
fn clear_faults(network: &Network) {
    network.recover();
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
        network.set_conditions(from, to, Conditions::default()).unwrap();
    }
}

/// Registers a mailbox that accepts every `Count`, and reports each message to `order`.
fn listen(node: &Node, order: &InOrder) {
    let label = format!("/user/counter of {}", node.unique_address());
    let mailbox = order.around(label, |_: Count| {}, |count: &Count| (count.from, count.number));
    node.register("/user/counter", mailbox).unwrap();
}

/// Sends `number` from every running node to every other node.
fn tell_all(network: &Network, number: u64) {
    for from in 0..network.size() {
        for to in (0..network.size()).filter(|to| *to != from && network.is_live(from)) {
            tell(network, from, to, number);
        }
    }
}

fn tell(network: &Network, from: usize, to: usize, number: u64) {
    let path = format!("{}/user/counter", network.address(to).unwrap());
    let counter = network.node(from).unwrap().resolve(path.as_str()).unwrap();
    counter.tell(&Count { from, number }).unwrap();
}
