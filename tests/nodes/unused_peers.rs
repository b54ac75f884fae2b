//! The expiry of peers that are no longer used, in virtual time.

use std::time::Duration;

use tellwire::event::{NodeEvent, Reason};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tellwire::{Address, NodeBuilder};
use tokio::time::sleep;

use crate::common::{LONG, event, next_dead_letter};

/// Longer than a node dials an absent peer, and then keeps it.
const EXPIRY: Duration = Duration::from_secs(12 * 60);

fn builder(network: &InProcessNetwork, host: &str) -> NodeBuilder {
    Node::builder("Test").transport(network.clone()).listen(format!("mem://{host}:1"))
}

async fn start(network: &InProcessNetwork, host: &str) -> Node {
    let node = builder(network, host).start().await.unwrap();
    node.spawn("/user/echo", async |number: u64, cx: &mut Context| cx.reply(&number)).unwrap();
    node
}

async fn reaches(from: &Node, to: &Node) -> bool {
    let echo = from.resolve(to.path("/user/echo").unwrap()).unwrap();
    echo.ask::<u64, u64>(&1, Duration::from_secs(5)).await.is_ok()
}

fn peers(node: &Node) -> Vec<Address> {
    node.associations().into_iter().map(|association| association.address).collect()
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn members_that_have_left_expire_whichever_services_they_have_used() {
    let network = InProcessNetwork::new();
    let member = async |host: &str| {
        let node = builder(&network, host).seeds(["mem://lasting:1"]).start().await.unwrap();
        let echo = async |number: u64, cx: &mut Context| cx.reply(&number);
        node.spawn("/user/echo", echo).unwrap();
        node.group("echoes").join("/user/echo").unwrap();
        let add = async |sum: &mut u64, amount: u64, cx: &mut Context| {
            *sum += amount;
            cx.reply(sum)
        };
        node.entities_with("counter", 0_u64, add).shards(16).in_memory().start().unwrap();
        crate::common::within("the member", node.cluster().when_up()).await.unwrap();
        node
    };
    let lasting = member("lasting").await;
    for number in 0..3 {
        let passing = member(&format!("passing-{number}")).await;
        sleep(Duration::from_secs(10)).await;
        for node in [&lasting, &passing] {
            for key in 0..8 {
                node.entity("counter", &key.to_string()).ask::<u64, u64>(&1, LONG).await.unwrap();
            }
        }
        assert!(reaches(&lasting, &passing).await && reaches(&passing, &lasting).await);
        passing.shutdown(LONG).await;
    }
    sleep(EXPIRY).await;
    assert_eq!(peers(&lasting), []);
}

#[tokio::test(start_paused = true)]
async fn peer_expires_unless_it_has_a_link_or_a_reference() {
    let network = InProcessNetwork::new();
    let (node, linked) = (start(&network, "ada").await, start(&network, "linked").await);
    let stopped = start(&network, "stopped").await;
    assert!(reaches(&node, &linked).await && reaches(&node, &stopped).await);
    stopped.shutdown(LONG).await;
    drop(node.resolve("mem://Test@never-dialled:1/user/echo").unwrap());
    node.resolve("mem://Test@absent:1/user/echo").unwrap().tell(&1_u64).unwrap();
    let held = node.resolve("mem://Test@referenced:1/user/echo").unwrap();
    sleep(EXPIRY).await;
    assert_eq!(peers(&node), [linked.address(), "mem://Test@referenced:1".parse().unwrap()]);
    drop(held);
    sleep(EXPIRY).await;
    assert_eq!(peers(&node), [linked.address()]);
}

#[tokio::test(start_paused = true)]
async fn quarantine_outlives_its_peer() {
    // The node with the lower address chooses the link.
    for host in ["ada", "cy"] {
        let network = InProcessNetwork::new();
        let (node, refused) = (start(&network, "bob").await, start(&network, host).await);
        assert!(reaches(&node, &refused).await);
        node.quarantine(&refused.unique_address()).await.unwrap();

        sleep(EXPIRY).await;
        assert_eq!(peers(&node), []);
        let mut events = refused.events();
        assert!(!reaches(&refused, &node).await);
        let is_told = |event| matches!(event, NodeEvent::QuarantinedBy { .. }).then_some(());
        event(&mut events, is_told).await;

        sleep(EXPIRY).await;
        assert_eq!(peers(&node), []);
        let mut letters = node.dead_letters();
        node.resolve(refused.path("/user/echo").unwrap()).unwrap().tell(&1_u64).unwrap();
        assert_eq!(next_dead_letter(&mut letters).await.reason, Reason::Quarantined);

        refused.shutdown(LONG).await;
        sleep(EXPIRY).await;
        assert!(reaches(&start(&network, host).await, &node).await);
    }
}

/// Only one side forgets the other, so the two disagree about every count and every account.
#[cfg(feature = "testkit")]
#[tokio::test(start_paused = true)]
async fn messages_flow_both_ways_after_one_side_has_expired() {
    const COUNT: u64 = 20_000;
    for forgetful in 0..2 {
        let network = tellwire::testkit::Network::pair().await.unwrap();
        let nodes = network.nodes();
        let mut inboxes = Vec::new();
        for node in &nodes {
            let (mailbox, inbox) = crate::common::collector::<u64>();
            node.register("/user/inbox", mailbox).unwrap();
            inboxes.push(inbox);
        }
        let remote = |from: usize| {
            nodes[from].resolve(nodes[1 - from].path("/user/inbox").unwrap()).unwrap()
        };
        let _held = remote(1 - forgetful);
        for _ in 0..2 {
            for from in 0..2 {
                let remote = remote(from);
                let sending = async {
                    for number in 0..COUNT {
                        remote.send(&number).await.unwrap();
                    }
                };
                let receiving = inboxes[1 - from].take(usize::try_from(COUNT).unwrap());
                let ((), received) = tokio::join!(sending, receiving);
                assert!(received.into_iter().eq(0..COUNT));
            }
            sleep(LONG).await;
            network.cut(0, 1).unwrap();
            sleep(EXPIRY).await;
            assert_eq!(
                (peers(&nodes[forgetful]).len(), peers(&nodes[1 - forgetful]).len()),
                (0, 1)
            );
            network.recover();
        }
        assert!(nodes.iter().all(|node| node.stats().possibly_lost == 0));
    }
}
