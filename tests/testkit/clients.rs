//! Tests of clients that find groups, singletons and entities through seeds.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::collections::BTreeSet;
use std::time::Duration;

use tellwire::Node;
use tellwire::event::Reason;
use tellwire::group::{Group, RouteAskError};
use tellwire::node::{AskError, Context, NodeBuilder, Peers};
use tellwire::testkit::{Members, Network};
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep, timeout};

const WAIT: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

/// A cluster whose members are numbered from 0. Dropping a member is a crash.
struct Cluster {
    network: InProcessNetwork,
    members: Vec<Option<Node>>,
}

impl Cluster {
    async fn start(size: u64) -> Self {
        let mut cluster = Self { network: InProcessNetwork::new(), members: Vec::new() };
        for number in 0..size {
            let member = cluster.start_member(number).await;
            cluster.members.push(Some(member));
        }
        Members::of(cluster.members.iter().flatten()).all_up(cluster.members.len()).await;
        // Let the members agree on a roster.
        sleep(10 * SECOND).await;
        cluster
    }

    fn builder(&self) -> NodeBuilder {
        Node::builder("Shop").transport(self.network.clone())
    }

    /// Starts a member with a worker that replies with the member's number.
    async fn start_member(&self, number: u64) -> Node {
        let builder = self.builder().listen(format!("mem://member{number}:1"));
        let builder = builder.seeds(["mem://member0:1", "mem://member1:1"]);
        let node = builder.roles([format!("role{number}")]).start().await.unwrap();
        node.spawn_with("/user/worker", number, reply_with_number).unwrap();
        node.group("workers").join("/user/worker").unwrap();
        node
    }

    fn member(&self, number: usize) -> &Node {
        self.members[number].as_ref().unwrap()
    }

    /// Starts a client whose only seed is member 0.
    async fn client(&self) -> Node {
        self.builder().client().seeds(["mem://member0:1"]).start().await.unwrap()
    }
}

async fn reply_with_number(number: &mut u64, (): (), cx: &mut Context) {
    drop(cx.reply(number));
}

/// Returns the numbers of the members that answer a dozen asks, all of which must succeed.
async fn answering(group: &Group) -> Vec<u64> {
    let mut numbers = BTreeSet::new();
    for _ in 0..12 {
        numbers.insert(group.ask_any::<(), u64>(&(), 2 * SECOND).await.unwrap());
    }
    numbers.into_iter().collect()
}

/// Guarantee: client-view.
#[tokio::test(start_paused = true)]
async fn client_uses_groups_and_follows_changes_without_joining() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let workers = client.group("workers");
    assert_eq!(answering(&workers).await, [0, 1, 2]);
    assert_eq!(answering(&client.group("workers").role("role2")).await, [2]);
    assert_eq!(client.groups(), ["workers"]);
    assert_eq!(workers.members(), cluster.member(1).group("workers").members());

    cluster.member(1).group("workers").leave("/user/worker").unwrap();
    cluster.member(2).group("others").join("/user/worker").unwrap();
    sleep(SECOND / 2).await;
    assert_eq!(answering(&workers).await, [0, 2]);
    assert_eq!(answering(&client.group("others")).await, [2]);
    let empty = client.group("nobody").ask_any::<(), u64>(&(), WAIT).await;
    assert!(matches!(empty, Err(RouteAskError::Empty { .. })));
    assert_eq!(cluster.member(0).cluster().members().len(), 3);
    assert!(client.shutdown(WAIT).await.is_clean());
}

/// Guarantee: client-view.
#[tokio::test(start_paused = true)]
async fn client_survives_its_only_seed_and_uses_the_restarted_member() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let workers = client.group("workers");
    assert_eq!(answering(&workers).await, [0, 1, 2]);
    cluster.members[0] = None;
    sleep(Duration::from_millis(10)).await;
    assert_eq!(answering(&workers).await, [1, 2]);
    sleep(WAIT).await;
    assert_eq!(workers.members().len(), 2);
    let _restarted = cluster.start_member(0).await;
    timeout(WAIT, workers.when_members(3)).await.unwrap().unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(answering(&workers).await, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn client_misses_no_change_when_its_member_leaves() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    assert_eq!(answering(&client.group("workers")).await, [0, 1, 2]);
    assert!(cluster.member(0).shutdown(WAIT).await.is_clean());
    cluster.member(1).group("others").join("/user/worker").unwrap();
    let joined_at = Instant::now();
    timeout(WAIT, client.group("others").when_members(1)).await.unwrap().unwrap();
    // A member collects changes for up to 50 ms.
    assert!(joined_at.elapsed() < Duration::from_millis(60), "{:?}", joined_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn ask_avoids_a_crashed_member_that_the_client_has_never_dialled() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let workers = client.group("workers");
    workers.when_members(3).await.unwrap();
    cluster.members[2] = None;
    assert_eq!(answering(&workers).await, [0, 1]);
    let report = client.shutdown(WAIT).await;
    assert!(report.is_clean(), "{report}");
}

#[tokio::test(start_paused = true)]
async fn client_that_starts_first_finds_a_node_outside_any_cluster() {
    let cluster = Cluster { network: InProcessNetwork::new(), members: Vec::new() };
    let client = cluster.client().await;
    let workers = client.group("workers");
    let ask = tokio::spawn(async move { workers.ask_any::<(), u64>(&(), WAIT).await });
    sleep(40 * SECOND).await;
    let node = cluster.builder().listen("mem://member0:1").start().await.unwrap();
    node.spawn_with("/user/worker", 7, reply_with_number).unwrap();
    node.group("workers").join("/user/worker").unwrap();
    assert_eq!(ask.await.unwrap(), Ok(7));
}

#[tokio::test(start_paused = true)]
async fn client_skips_a_standalone_seed() {
    let cluster = Cluster::start(1).await;
    let _alone = cluster.builder().listen("mem://alone:1").standalone().start().await.unwrap();
    for _ in 0..16 {
        let client = cluster.builder().client().seeds(["mem://alone:1", "mem://member0:1"]);
        let client = client.start().await.unwrap();
        assert_eq!(answering(&client.group("workers")).await, [0]);
    }
}

#[tokio::test(start_paused = true)]
async fn client_is_not_delayed_by_seeds_that_drop_packets() {
    const DEAD: usize = 20;
    let network = Network::builder(DEAD + 2).invariants(Vec::new()).start().await.unwrap();
    let member = network.node(0).unwrap();
    member.spawn_with("/user/worker", 0, reply_with_number).unwrap();
    member.group("workers").join("/user/worker").unwrap();
    for dead in 1..=DEAD {
        network.isolate(dead).unwrap();
    }
    let seeds = Vec::from_iter((0..=DEAD).map(|node| network.address(node).unwrap()));
    for _ in 0..4 {
        let builder = Node::builder(seeds[0].system()).client().seeds(&seeds);
        let client = builder.transport(network.transport(DEAD + 1).unwrap()).start().await.unwrap();
        assert_eq!(client.group("workers").ask_any::<(), u64>(&(), SECOND).await, Ok(0));
    }
}

#[tokio::test(start_paused = true)]
async fn client_receives_a_catalog_of_many_pages() {
    let cluster = Cluster::start(2).await;
    let early = cluster.client().await;
    early.group("workers").when_members(2).await.unwrap();
    for number in 0..3_000 {
        drop(cluster.member(0).group(&format!("g{number}")).join("/user/worker"));
    }
    let late = cluster.client().await;
    sleep(SECOND).await;
    assert_eq!([&early, &late].map(|client| client.groups().len()), [3_001; 2]);
    cluster.member(0).unregister("/user/worker").unwrap();
    sleep(SECOND).await;
    assert_eq!([&early, &late].map(Node::groups), [["workers"]; 2]);
}

#[tokio::test(start_paused = true)]
async fn only_from_still_refuses_a_client() {
    let cluster = Cluster::start(2).await;
    let inner = async |(): (), cx: &mut Context| cx.reply(&());
    let actor = cluster.member(1).actor::<(), _>("/user/inner", inner).accept::<()>();
    actor.only_from(Peers::Members).spawn().unwrap();
    cluster.member(1).group("inner").join("/user/inner").unwrap();
    let client = cluster.client().await;
    client.group("inner").when_members(1).await.unwrap();
    let refused = client.group("inner").ask_any::<(), ()>(&(), WAIT).await;
    assert_eq!(refused, Err(AskError::Failed(Reason::NotAccepted).into()));
}

/// Guarantee: client-view.
#[tokio::test(start_paused = true)]
async fn client_follows_a_singleton_through_a_crash() {
    let mut cluster = Cluster::start(3).await;
    for (number, member) in (0..).zip(cluster.members.iter().flatten()) {
        let spawn = move |node: &Node, run: tellwire::singleton::Run| {
            node.spawn_with(run.path, number, reply_with_number)
        };
        member.singleton_with("leader", spawn).start().unwrap();
    }
    let client = cluster.client().await;
    let leader = client.group("leader");
    leader.when_members(1).await.unwrap();
    assert_eq!(leader.ask_any::<(), u64>(&(), WAIT).await, Ok(0));
    cluster.members[0] = None;
    sleep(Duration::from_millis(10)).await;
    let crashed_at = Instant::now();
    assert_ne!(leader.ask_any::<(), u64>(&(), WAIT).await.unwrap(), 0);
    assert!(crashed_at.elapsed() < 3 * SECOND, "{:?}", crashed_at.elapsed());
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn client_reaches_entities_in_order_while_hosts_leave_and_crash() {
    let mut cluster = Cluster::start(5).await;
    let next = async |last: &mut u64, number: u64, cx: &mut Context| {
        *last += u64::from(number == *last + 1);
        if cx.is_ask() { cx.reply(last) } else { Ok(()) }
    };
    for host in 1..5 {
        cluster
            .member(host)
            .entities_with("sequence", 0_u64, next)
            .in_memory()
            .shards(16)
            .start()
            .unwrap();
    }
    let client = cluster.client().await;
    let entities: Vec<_> = (0..20).map(|key| client.entity("sequence", &key.to_string())).collect();
    let advance = async |first: u64| {
        for entity in &entities {
            for number in first..first + 10 {
                entity.send(&number).await.unwrap();
            }
            assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(first + 9));
        }
    };
    advance(1).await;
    assert_eq!(entities[0].location(), None);
    for (host, first) in [(1, 11), (2, 21)] {
        assert!(cluster.members[host].take().unwrap().shutdown(WAIT).await.is_clean());
        advance(first).await;
    }
    sleep(10 * SECOND).await;
    cluster.members[3] = None;
    sleep(Duration::from_millis(10)).await;
    let crashed_at = Instant::now();
    for entity in &entities {
        entity.ask::<u64, u64>(&0, WAIT).await.unwrap();
    }
    assert!(crashed_at.elapsed() < 3 * SECOND, "{:?}", crashed_at.elapsed());
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn client_loses_no_tell_when_its_gateway_stops_hosting() {
    let cluster = Cluster::start(2).await;
    let count = async |total: &mut u64, amount: u64, cx: &mut Context| {
        *total += amount;
        if cx.is_ask() { cx.reply(total) } else { Ok(()) }
    };
    let host =
        |number| cluster.member(number).entities_with("count", 0_u64, count).in_memory().shards(16);
    let gateway = host(0).start().unwrap();
    let client = cluster.client().await;
    let counter = client.entity("count", "a");
    assert_eq!(counter.ask::<u64, u64>(&0, WAIT).await, Ok(0));
    let _successor = host(1).start().unwrap();
    sleep(10 * SECOND).await;
    // After this change, the member collects further changes before it notifies the client.
    cluster.member(0).group("others").join("/user/worker").unwrap();
    sleep(Duration::from_millis(1)).await;
    let tells = async {
        for _ in 0..500 {
            counter.send(&1_u64).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::join!(gateway.stop(WAIT), tells);
    assert_eq!(counter.ask::<u64, u64>(&0, WAIT).await, Ok(500));
}

#[tokio::test(start_paused = true)]
async fn vanished_client_does_not_make_a_shutdown_unclean() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    answering(&client.group("workers")).await;
    drop(client);
    sleep(SECOND).await;
    let report = cluster.member(0).shutdown(WAIT).await;
    assert!(report.is_clean(), "{report}");
}

#[tokio::test(start_paused = true)]
async fn client_loses_no_tell_to_a_group_when_a_member_leaves() {
    // The time until a member exits depends on when its leave begins.
    for delay in (0..1_000).step_by(20) {
        assert_no_tell_is_lost_during_leave(Duration::from_millis(delay)).await;
    }
}

/// Sends a tell every millisecond from a client to a group, one of whose members leaves after
/// `delay`, and checks that every tell is handled.
async fn assert_no_tell_is_lost_during_leave(delay: Duration) {
    let cluster = Cluster::start(3).await;
    let (sender, received) = tokio::sync::mpsc::unbounded_channel();
    for member in cluster.members.iter().flatten() {
        let count = async |sender: &mut UnboundedSender<u64>, number: u64, _: &mut Context| {
            sender.send(number).unwrap();
        };
        member.spawn_with("/user/counter", sender.clone(), count).unwrap();
        member.group("counters").join("/user/counter").unwrap();
    }
    let client = cluster.client().await;
    let counters = client.group("counters");
    timeout(WAIT, counters.when_members(3)).await.unwrap().unwrap();
    sleep(delay).await;
    // After this change, the member collects further changes before it notifies the client.
    cluster.member(0).group("others").join("/user/worker").unwrap();
    sleep(Duration::from_millis(1)).await;
    let leave = async {
        cluster.member(0).shutdown(WAIT).await;
        // Keep sending for longer than the 50 ms for which a member collects changes.
        sleep(Duration::from_millis(200)).await;
    };
    let mut sent = 0_u64;
    let tells = async {
        loop {
            counters.tell_any(&sent).unwrap();
            sent += 1;
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! { biased;
        () = leave => {}
        () = tells => {}
    }
    sleep(SECOND).await;
    assert_eq!(received.len() as u64, sent, "with a delay of {delay:?}");
}
