//! Publishing at its limits: exhausted budgets, lost members, and user code that calls back.

use std::future::{IntoFuture, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tellwire::Node;
use tellwire::event::Reason;
use tellwire::group::{Group, PublishError, Published, SubscribeError, Subscription};
use tellwire::membership::Phase;
use tellwire::node::Peers;
use tellwire::testkit::Network;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, Site, drain, subscribe_often};
use crate::common::LONG;

#[tokio::test(start_paused = true)]
async fn one_stalled_subscriber_in_a_large_group_costs_the_others_nothing() {
    let site = Site::default();
    let [node] = site.members(&[("publish.max_queued_bytes", "1MiB")]).await;
    let room = node.group("room");
    let _stalled = room.subscribe::<u32>().await.unwrap();
    let mut feeds = subscribe_often::<u32>(&room, 200).await;
    for number in 0..700_u32 {
        room.publish(&number).unwrap();
        for feed in &mut feeds {
            let item = feed.next().await;
            assert_eq!(item, Some(Published::Message(number)), "a reader with an empty queue");
        }
        sleep(SECOND / 1000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_subscribers_lose_their_messages_before_a_reader_does() {
    let site = Site::default();
    let [node] = site.members(&[("publish.max_queued_bytes", "1MiB")]).await;
    let _stalled = node.group("files").subscribe::<String>().await.unwrap();
    let mut reader = node.group("chat").subscribe::<u32>().await.unwrap();
    node.group("files").publish(&"x".repeat(1_100_000)).unwrap();
    node.group("chat").publish(&1_u32).unwrap();
    assert_eq!(drain(&mut reader).await, [Published::Message(1)]);
}

#[tokio::test(start_paused = true)]
async fn half_read_runs_do_not_hold_the_budget_for_good() {
    let site = Site::default();
    let [publisher, node] = site.members(&[("publish.max_queued_bytes", "1MiB")]).await;
    let mut reader = node.group("chat").subscribe::<u32>().await.unwrap();
    let mut stalled = Vec::new();
    for number in 0..40 {
        let name = format!("room/{number}");
        let mut feed = node.group(&name).subscribe::<String>().await.unwrap();
        for _ in 0..30 {
            publisher.group(&name).publish(&"x".repeat(1_000)).unwrap();
        }
        feed.next().await;
        stalled.push(feed);
    }
    sleep(60 * SECOND).await;
    drain(&mut reader).await;
    publisher.group("chat").publish(&1_u32).unwrap();
    assert_eq!(drain(&mut reader).await, [Published::Message(1)]);
}

/// Publishes while the node is a member, and checks that a gap follows the last lost message.
async fn check_last_loss(
    publisher: Node,
    mut feed: Subscription<u32>,
    fault: impl Future<Output = ()>,
) {
    let began = Instant::now();
    let room = publisher.group("room");
    let publishing = async {
        let mut last = (0_u32, Duration::ZERO);
        let is_member = || publisher.cluster().phase() == Phase::Member;
        while began.elapsed() < 100 * SECOND && is_member() && room.publish(&(last.0 + 1)).is_ok() {
            last = (last.0 + 1, began.elapsed());
            sleep(SECOND / 200).await;
        }
        last
    };
    let reading = async {
        let (mut number, mut gap) = (0, Duration::ZERO);
        while let Ok(Some(item)) = timeout(120 * SECOND, feed.next()).await {
            match item {
                Published::Message(it) => number = it,
                _ => gap = began.elapsed(),
            }
        }
        (number, gap)
    };
    let ((sent, sent_at), (received, gap_at), ()) = tokio::join!(publishing, reading, fault);
    assert!(
        received == sent || gap_at >= sent_at,
        "last published: {sent} at {sent_at:?}; last received: {received}; last gap at {gap_at:?}"
    );
}

async fn three() -> (Network, Subscription<u32>) {
    let network = Network::builder(3).seeds([0, 1]).latency(SECOND / 1000).start().await.unwrap();
    for node in network.nodes() {
        node.cluster().when_up().await.unwrap();
    }
    sleep(5 * SECOND).await;
    let feed = network.node(0).unwrap().group("room").subscribe::<u32>().await.unwrap();
    (network, feed)
}

#[tokio::test(start_paused = true)]
async fn gap_follows_the_last_message_of_a_member_that_an_operator_downs() {
    let (network, feed) = three().await;
    let fault = async {
        network.isolate(2).unwrap();
        sleep(SECOND).await;
        network.node(0).unwrap().cluster().down(&network.address(2).unwrap()).await.unwrap();
    };
    check_last_loss(network.node(2).unwrap(), feed, fault).await;
}

#[tokio::test(start_paused = true)]
async fn subscription_on_a_node_that_has_left_ends() {
    let (network, _feed) = three().await;
    let gone = network.node(2).unwrap();
    let mut feed = gone.group("room").subscribe::<u32>().await.unwrap();
    gone.cluster().leave().await.unwrap();
    sleep(30 * SECOND).await;
    drain(&mut feed).await;
    assert_eq!(timeout(SECOND, feed.next()).await, Ok(None));
    assert_eq!(gone.group("room").publish(&1_u32), Err(PublishError::Stopped));
    assert_eq!(gone.group("room").present().await, Err(SubscribeError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn small_messages_of_a_client_reach_a_relay_with_a_lower_limit() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let [member] = site.members(&[("inbound.max_message", "16KiB")]).await;
    let mut feed = member.group("room").subscribe::<String>().await.unwrap();
    let web = site.client(&[]).await;
    let _session = web.group("other").subscribe::<u32>().await.unwrap();
    for _ in 0..200 {
        web.group("room").publish(&"x".repeat(100)).unwrap();
    }
    let items = drain(&mut feed).await;
    assert_eq!((items.len(), web.stats().dead_letters_for(Reason::TooLarge)), (200, 0));
}

#[tokio::test(start_paused = true)]
async fn first_message_of_a_client_reaches_a_joined_actor() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let [member] = site.members(&[]).await;
    let mut feed = member.group("room").subscribe::<u32>().await.unwrap();
    let (sender, mut received) = tokio::sync::mpsc::channel::<u32>(2);
    member.group("room").join(member.register::<u32, _>("/user/a", sender).unwrap()).unwrap();
    sleep(5 * SECOND).await;
    let script = site.client(&[]).await;
    script.group("room").publish(&7_u32).unwrap();
    let report = script.shutdown(LONG).await;
    assert_eq!(drain(&mut feed).await, [Published::Message(7)]);
    assert_eq!((received.try_recv(), report.unflushed), (Ok(7), 0));
}

#[tokio::test(start_paused = true)]
async fn refused_subscription_leaves_the_other_subscriptions_of_a_client_alone() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let limit = [("publish.max_subscription_bytes", "64KiB")];
    let [member] = site.members(&limit).await;
    let mut held = Vec::new();
    let clients = [site.client(&limit).await, site.client(&limit).await, site.client(&limit).await];
    let mut feed = clients[2].group("room").subscribe::<u32>().present_as("ada").await.unwrap();
    let mut lists = member.group("room").presence_changes().await.unwrap();
    assert_eq!(lists.next().await.unwrap(), ["ada"]);
    let changed = tokio::spawn(async move { timeout(20 * SECOND, lists.next()).await });
    for client in &clients {
        for number in 0..25 {
            match client.group(&format!("room/{number}")).subscribe::<u32>().await {
                Ok(feed) => held.push(feed),
                Err(_) => break,
            }
        }
    }
    member.group("room").publish(&1_u32).unwrap();
    let changed = changed.await.unwrap().ok();
    sleep(10 * SECOND).await;
    assert_eq!((drain(&mut feed).await, changed), (vec![Published::Message(1)], None));
}

#[tokio::test(start_paused = true)]
async fn present_works_on_a_member_at_its_limit() {
    let [member] = Site::default().members(&[("publish.max_subscription_bytes", "16KiB")]).await;
    let mut feeds = Vec::new();
    while let Ok(feed) = member.group(&format!("room/{}", feeds.len())).subscribe::<u32>().await {
        feeds.push(feed);
    }
    assert_eq!(member.group("room/0").present().await, Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn client_without_room_for_all_labels_gets_an_error() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let limit = [("publish.max_subscription_bytes", "16KiB")];
    let members: [Node; 2] = site.members(&limit).await;
    let mut feeds = Vec::new();
    for number in 0..50 {
        let subscribe = members[number % 2].group("room").subscribe::<u32>();
        feeds.push(subscribe.present_as(number.to_string()).await.unwrap());
    }
    let web = site.client(&limit).await;
    sleep(3 * SECOND).await;
    assert_eq!(members[0].group("room").present().await.unwrap().len(), 50);
    assert_eq!(web.group("room").present().await, Err(SubscribeError::TooMany));
}

#[tokio::test(start_paused = true)]
async fn concurrent_subscriptions_cost_linear_work() {
    let mut costs = Vec::new();
    for count in [1_000_u64, 10_000] {
        let site = Site::default();
        let [_other, node] = site.members(&[]).await;
        let polls = Arc::new(AtomicU64::new(0));
        let tasks = JoinSet::from_iter((0..count).map(|number| {
            let subscribe = node.group(&format!("{number:0>100}")).subscribe::<u32>();
            let (mut future, polls) = (subscribe.into_future(), Arc::clone(&polls));
            poll_fn(move |cx| {
                polls.fetch_add(1, Ordering::Relaxed);
                future.as_mut().poll(cx)
            })
        }));
        assert!(tasks.join_all().await.iter().all(Result::is_ok));
        costs.push(polls.load(Ordering::Relaxed));
    }
    assert!(costs[1] < 20 * costs[0], "polls: {costs:?}");
}

#[test]
fn waker_of_a_presence_stream_may_publish() {
    struct Publish(Group);
    impl std::task::Wake for Publish {
        fn wake(self: Arc<Self>) {
            self.0.publish(&1_u32).unwrap();
        }
    }
    finishes(async || {
        let [node] = Site::default().members(&[]).await;
        let mut lists = node.group("room").presence_changes().await.unwrap();
        lists.next().await;
        let waker = std::task::Waker::from(Arc::new(Publish(node.group("other"))));
        let polled = std::pin::pin!(lists.next()).poll(&mut std::task::Context::from_waker(&waker));
        assert!(polled.is_pending());
        drop(node.group("room").subscribe::<u32>().present_as("ada").await.unwrap());
    });
}

#[test]
fn logger_of_a_client_may_publish() {
    use tracing::span::{Attributes, Id, Record};
    struct Forward(Group);
    impl tracing::Subscriber for Forward {
        fn enabled(&self, it: &tracing::Metadata<'_>) -> bool {
            *it.level() <= tracing::Level::INFO
        }
        fn event(&self, event: &tracing::Event<'_>) {
            drop(self.0.publish(&event.metadata().name().to_owned()));
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }
    finishes(async || {
        // No member runs, so the client gives up on its message.
        let web = Site::default().client(&[]).await;
        let _guard = tracing::subscriber::set_default(Forward(web.group("logs")));
        web.group("room").publish(&1_u32).unwrap();
        sleep(60 * SECOND).await;
    });
}

#[tokio::test(start_paused = true)]
async fn client_that_no_member_accepts_any_more_keeps_getting_gaps() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let [member] = site.members(&[]).await;
    let web = site.client(&[]).await;
    let mut feed = web.group("room").subscribe::<u32>().await.unwrap();
    member.shutdown(LONG).await;
    let site = Site { clients: None, ..site };
    let [_strict] = site.members(&[]).await;
    for _ in 0..3 {
        assert_eq!(timeout(30 * SECOND, feed.next()).await, Ok(Some(Published::Gap)));
    }
}

#[tokio::test(start_paused = true)]
async fn member_whose_subscriptions_are_refused_keeps_getting_gaps() {
    let site = Site::default();
    let [_small] = site.members(&[("publish.max_subscription_bytes", "16KiB")]).await;
    let node = site.builder(&[]).listen("mem://large:1").start().await.unwrap();
    node.cluster().when_up().await.unwrap();
    let mut feeds = Vec::new();
    for number in 0..100 {
        feeds.push(node.group(&format!("room/{number}")).subscribe::<u32>().await.unwrap());
    }
    for _ in 0..3 {
        assert_eq!(timeout(30 * SECOND, feeds[0].next()).await, Ok(Some(Published::Gap)));
    }
}

/// Runs a test on its own thread, which a deadlock blocks for good.
fn finishes(test: impl AsyncFnOnce() + Send + 'static) {
    let (done, is_done) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(test());
        done.send(()).unwrap();
    });
    is_done.recv_timeout(10 * SECOND).expect("a timeout is a deadlock");
}
