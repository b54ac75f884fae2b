//! Tests of nodes that first use groups at any time after their start.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::event::Reason;
use tellwire::group::RouteError;
use tellwire::node::NodeBuilder;
use tellwire::testkit::{Members, Network};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, Settings};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const WAIT: Duration = Duration::from_secs(10);
const KEYS: u32 = 20;
const PUBLISHED: u32 = 100;
const BROADCAST: u32 = 101;
const ANY: u32 = 102;

/// Returns settings under which no periodic comparison brings the groups to an idle node.
fn rare_comparisons() -> Settings {
    let mut settings = Settings::default();
    settings.state.gossip_interval = Duration::from_secs(600);
    settings.association.give_up_after = 3 * WAIT;
    settings
}

fn builder(network: &InProcessNetwork) -> NodeBuilder {
    let builder = Node::builder("Test").transport(network.clone()).settings(rare_comparisons());
    builder.seeds(["mem://Test@node:1"])
}

async fn member(network: &InProcessNetwork, port: u16) -> Node {
    builder(network).listen(format!("mem://node:{port}")).start().await.unwrap()
}

fn join_inbox(node: &Node) -> mpsc::Receiver<u32> {
    let (sender, inbox) = mpsc::channel(1_000);
    node.register("/user/worker", sender).unwrap();
    node.group("workers").join("/user/worker").unwrap();
    inbox
}

/// Sends with each kind of tell, and checks that every message reaches the right workers.
async fn check_first_use(node: &Node, hosts: &[Node], inboxes: &mut [mpsc::Receiver<u32>]) {
    let workers = node.group("workers");
    workers.tell_any(&ANY).unwrap();
    for key in 0..KEYS {
        workers.tell_by(&key.to_string(), &key).unwrap();
    }
    workers.publish(&PUBLISHED).unwrap();
    workers.tell_all(&BROADCAST).unwrap();
    let is_buffered = node.group("nobody").tell_any(&0_u32).is_ok();
    sleep(WAIT / 2).await;

    let mut any = 0;
    for (host, inbox) in hosts.iter().zip(inboxes) {
        let is_owned = |key: &u32| {
            let owner = hosts[0].group("workers").member_for(&key.to_string()).unwrap();
            owner.path().address() == Some(&host.address())
        };
        let mut received = Vec::from_iter(std::iter::from_fn(|| inbox.try_recv().ok()));
        any += received.iter().filter(|number| **number == ANY).count();
        received.retain(|number| *number != ANY);
        received.sort_unstable();
        let expected = (0..KEYS).filter(is_owned).chain([PUBLISHED, BROADCAST]);
        assert_eq!(received, Vec::from_iter(expected), "{}", host.address());
    }
    assert_eq!(any, 1);
    assert_eq!(node.stats().dead_letters_for(Reason::Unreachable), u64::from(is_buffered));
    assert!(matches!(node.group("nobody").tell_any(&0_u32), Err(RouteError::Empty { .. })));
}

#[tokio::test(start_paused = true)]
async fn first_use_at_any_time_reaches_all_members() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut late_and_unaware = 0;
    // Each delay is drawn from a range in milliseconds. The last range exceeds `give_up_after`.
    let ranges = [0..20, 20..1_000, 1_100..3_000, 3_000..10_000, 31_000..40_000];
    let members = ranges.map(|range| (range, false));
    for (range, is_client) in members.into_iter().chain([(0..2, true), (1_100..3_000, true)]) {
        let delay = Duration::from_millis(rng.u64(range));
        let network = InProcessNetwork::new();
        let hosts = [member(&network, 1).await, member(&network, 2).await];
        Members::of(&hosts).all_up(2).await;
        let mut inboxes = hosts.each_ref().map(join_inbox);
        // Recent writes are resent to new members, until a change finds that they are old.
        sleep(WAIT + WAIT / 10).await;
        let third = member(&network, 3).await;
        Members::of(hosts.iter().chain([&third])).all_up(3).await;

        // This member knows no groups either, and must not be taken for a source.
        let _idle = member(&network, 4).await;
        let node = if is_client {
            builder(&network).client().start().await.unwrap()
        } else {
            member(&network, 5).await
        };
        sleep(delay).await;
        late_and_unaware += u32::from(delay > WAIT / 10 && node.groups().is_empty());
        check_first_use(&node, &hosts, &mut inboxes).await;
    }
    assert!(late_and_unaware > 0, "an idle member must not fetch the groups");
}

#[tokio::test(start_paused = true)]
async fn late_first_use_without_an_answer_is_bounded() {
    let builder = Network::builder(3).seeds([0]).latency(Duration::from_millis(1));
    let network = builder.start().await.unwrap();
    network.members().all_up(3).await;
    sleep(WAIT).await;
    network.isolate(2).unwrap();
    let node = network.node(2).unwrap();
    node.group("workers").tell_by("key", &0_u32).unwrap();
    timeout(60 * WAIT, node.group("workers").when_members(0)).await.unwrap().unwrap();
    sleep(WAIT).await;
    assert_eq!(node.stats().dead_letters_for(Reason::Unreachable), 1);
}
