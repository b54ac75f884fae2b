//! Tests of groups on nodes that are starting or leaving, and of asks to all members.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::Node;
use tellwire::event::Reason;
use tellwire::group::{RouteAskError, RouteError};
use tellwire::membership::Phase;
use tellwire::membership::settings::ClusterSettings;
use tellwire::node::{AskError, Context, Handles, NodeBuilder, TellError};
use tellwire::singleton::Run;
use tellwire::testkit::Network;
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(10);

struct Sleeper;

impl Handles<u32> for Sleeper {
    type Reply = u32;
}

async fn cluster(size: usize) -> Network {
    let builder = Network::builder(size).seeds([0, 1]).latency(Duration::from_millis(1));
    let network = builder.start().await.unwrap();
    network.members().all_up(size).await;
    network
}

fn lone_builder() -> NodeBuilder {
    Node::builder("Test").transport(InProcessNetwork::new()).listen("mem://node:1")
}

/// Replies with the number after that many seconds.
async fn reply_later(seconds: u32, cx: &mut Context) {
    sleep(seconds * SECOND).await;
    drop(cx.reply(&seconds));
}

fn join_sleeper(node: &Node) {
    node.spawn("/user/sleeper", reply_later).unwrap();
    node.group("sleepers").join("/user/sleeper").unwrap();
}

fn join_inbox(node: &Node) -> mpsc::Receiver<u32> {
    let (sender, inbox) = mpsc::channel(1_000);
    node.register("/user/worker", sender).unwrap();
    node.group("workers").join("/user/worker").unwrap();
    inbox
}

#[tokio::test(start_paused = true)]
async fn starting_member_routes_to_all_workers() {
    const KEYS: u32 = 40;
    const PUBLISHED: u32 = 100;
    const BROADCAST: u32 = 101;
    let network = cluster(5).await;
    network.node(4).unwrap().shutdown(WAIT).await;
    let mut inboxes = Vec::from_iter((0..4).map(|node| join_inbox(&network.node(node).unwrap())));
    join_sleeper(&network.node(3).unwrap());
    sleep(WAIT).await;

    let newcomer = network.restart(4).await.unwrap();
    inboxes.push(join_inbox(&newcomer));
    let workers = newcomer.group("workers");
    for key in 0..KEYS {
        workers.tell_by(&key.to_string(), &key).unwrap();
    }
    workers.publish(&PUBLISHED).unwrap();
    workers.tell_all(&BROADCAST).unwrap();
    newcomer.group("nobody").tell_any(&0_u32).unwrap();
    newcomer.group("nobody").tell_all(&0_u32).unwrap();
    assert_eq!(newcomer.group("sleepers").ask_any::<u32, u32>(&0, WAIT).await, Ok(0));
    sleep(WAIT).await;

    for (index, inbox) in inboxes.iter_mut().enumerate() {
        let address = network.address(index).unwrap();
        let is_owned = |key: &u32| {
            workers.member_for(&key.to_string()).unwrap().path().address() == Some(&address)
        };
        let mut received = Vec::from_iter(std::iter::from_fn(|| inbox.try_recv().ok()));
        received.sort_unstable();
        let expected = (0..KEYS).filter(is_owned).chain([PUBLISHED, BROADCAST]);
        assert_eq!(received, Vec::from_iter(expected), "node {index}");
    }
    assert_eq!(newcomer.stats().dead_letters_for(Reason::Unreachable), 2);
}

#[tokio::test(start_paused = true)]
async fn node_without_other_seeds_does_not_wait() {
    for builder in [lone_builder(), lone_builder().standalone(), lone_builder().single_node()] {
        let node = builder.start().await.unwrap();
        let began = Instant::now();
        let mut inbox = join_inbox(&node);
        node.group("workers").tell_by("key", &1_u32).unwrap();
        assert_eq!(inbox.recv().await, Some(1));
        join_sleeper(&node);
        assert_eq!(node.group("sleepers").ask_any::<u32, u32>(&0, WAIT).await, Ok(0));
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn local_workers_are_used_while_the_seeds_are_down() {
    let node = lone_builder().seeds(["mem://absent:1"]).start().await.unwrap();
    let began = Instant::now();
    let workers = node.group("workers");
    workers.tell_any(&1_u32).unwrap();
    let mut inbox = join_inbox(&node);
    workers.tell_any(&2_u32).unwrap();
    workers.send_any(&3_u32).await.unwrap();
    workers.tell_any(&4_u32).unwrap();
    for number in 1..=4 {
        assert_eq!(inbox.recv().await, Some(number));
    }
    join_sleeper(&node);
    assert_eq!(node.group("sleepers").ask_any::<u32, u32>(&0, WAIT).await, Ok(0));
    assert!(began.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn member_that_joins_beside_a_crashed_one_uses_a_healthy_worker() {
    for is_ask in [true, false] {
        let builder = Network::builder(4).seeds([0, 1]).latency(Duration::from_millis(1));
        let builder = builder.each(|_, node| node.cluster_settings(ClusterSettings::default()));
        let network = builder.start().await.unwrap();
        network.members().all_up(4).await;
        network.node(3).unwrap().shutdown(3 * WAIT).await;
        join_sleeper(&network.node(1).unwrap());
        let mut inbox = join_inbox(&network.node(1).unwrap());
        sleep(WAIT).await;

        let newcomer = network.restart(3).await.unwrap();
        while newcomer.cluster().phase() == Phase::Joining {
            sleep(Duration::from_millis(1)).await;
        }
        // Node 2 never confirms the join, which delays the first contact until it is unreachable.
        network.crash(2).await.unwrap();
        let began = Instant::now();
        if is_ask {
            assert_eq!(newcomer.group("sleepers").ask_any::<u32, u32>(&0, WAIT).await, Ok(0));
        } else {
            newcomer.group("workers").tell_any(&1_u32).unwrap();
            assert_eq!(inbox.recv().await, Some(1));
        }
        assert!(began.elapsed() < 3 * SECOND, "ask: {is_ask}, {:?}", began.elapsed());
        timeout(SECOND, newcomer.group("workers").when_members(1)).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn calls_before_the_first_contact_are_bounded() {
    let mut settings = tellwire::Settings::default();
    settings.outbox.max_frames = 16;
    let builder = lone_builder().settings(settings).seeds(["mem://absent:1"]);
    let node = builder.start().await.unwrap();
    join_sleeper(&node);
    let sleepers = node.group("sleepers");
    for _ in 0..16 {
        sleepers.tell_by("key", &0_u32).unwrap();
        sleepers.publish(&0_u32).unwrap();
    }
    assert_eq!(sleepers.tell_any(&0_u32), Err(RouteError::Tell(TellError::Full)));
    assert_eq!(sleepers.tell_all(&0_u32).unwrap_err().told, 0);
    sleepers.publish(&0_u32).unwrap();
    assert_eq!(node.stats().dead_letters_for(Reason::OutboxFull), 1);
    let asked = sleepers.ask_any::<u32, u32>(&0, SECOND).await;
    assert!(matches!(asked, Err(RouteAskError::NoContact { .. })), "{asked:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_before_the_first_contact_reports_buffered_tells() {
    let node = lone_builder().seeds(["mem://absent:1"]).start().await.unwrap();
    node.group("workers").tell_any(&0_u32).unwrap();
    node.group("workers").tell_all(&0_u32).unwrap();
    assert_eq!(node.shutdown(WAIT).await.unflushed, 2);
}

#[tokio::test(start_paused = true)]
async fn leaving_node_waits_for_its_ask_to_a_singleton() {
    // Node 0 runs the singleton, and hands it over when it leaves.
    for leaver in [0, 2] {
        let network = cluster(3).await;
        for node in 0..3 {
            let start = |node: &Node, run: Run| node.spawn(run.path, reply_later);
            network.node(node).unwrap().singleton_with("one", start).start().unwrap();
        }
        sleep(WAIT).await;
        let node = network.node(leaver).unwrap();
        let singleton = node.group("one");
        let ask = async {
            sleep(SECOND / 20).await;
            singleton.ask_any::<u32, u32>(&2, WAIT).await
        };
        let (reply, report) = tokio::join!(ask, node.shutdown(3 * WAIT));
        assert_eq!(reply, Ok(2), "node {leaver}");
        assert!(report.is_clean(), "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn ask_all_of_a_starting_member_has_a_result_for_each_member() {
    let network = cluster(4).await;
    network.node(3).unwrap().shutdown(WAIT).await;
    for node in 0..3 {
        join_sleeper(&network.node(node).unwrap());
    }
    sleep(WAIT).await;
    let busy = network.node(1).unwrap().resolve("/user/sleeper").unwrap();
    busy.tell(&60_u32).unwrap();

    let newcomer = network.restart(3).await.unwrap();
    let sleepers = newcomer.group("sleepers").typed::<Sleeper>();
    let began = Instant::now();
    let asker = sleepers.clone();
    let replies = tokio::spawn(async move { asker.ask_all(&6, WAIT).await }).await.unwrap();
    assert!(began.elapsed() < WAIT + SECOND);
    let (paths, results): (Vec<_>, Vec<_>) = replies.unwrap().into_iter().unzip();
    assert_eq!(results, [Ok(6), Err(AskError::Timeout(WAIT)), Ok(6)]);
    assert_eq!(paths, sleepers.when_members(3).await.unwrap());
    assert_eq!(sleepers.role("absent").ask_all(&0, WAIT).await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn ask_all_without_contact_fails_as_a_whole() {
    let node = lone_builder().seeds(["mem://absent:1"]).start().await.unwrap();
    join_sleeper(&node);
    let replies = node.group("sleepers").ask_all::<u32, u32>(&0, SECOND).await;
    assert!(matches!(replies, Err(RouteAskError::NoContact { .. })), "{replies:?}");
}
