//! Publishing and subscribing, in virtual time.
#![cfg(feature = "testkit")]

mod limits;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::bindings::GroupExt;
use tellwire::event::Reason;
use tellwire::group::{Group, PublishError, Published, SubscribeError, Subscription};
use tellwire::node::{Context, NodeBuilder, Peers, TellError};
use tellwire::state::Members;
use tellwire::testkit::Network;
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, RemoteMessage, RemoteRef};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{LONG, collector};

/// Guarantee: publish-cost.
#[tokio::test(start_paused = true)]
async fn each_subscriber_and_actor_gets_each_message_for_one_copy_on_the_link() {
    let site = Site::default();
    let [publisher, gateway] = site.members(&[]).await;
    let feeds = subscribe_often::<String>(&gateway.group("room"), 2_000).await;
    let text = "x".repeat(1_024);
    let publish = async || {
        sleep(10 * SECOND).await;
        let before = publisher.stats().bytes_sent;
        publisher.group("room").publish(&text).unwrap();
        sleep(SECOND / 100).await;
        let bytes = publisher.stats().bytes_sent - before;
        assert!(bytes < 2_048, "{bytes}");
    };
    publish().await;
    for mut feed in feeds {
        assert_eq!(feed.next().await, Some(Published::Message(text.clone())));
    }
    let told = count_in_actors(&gateway, 2_000);
    publisher.group("room").when_members(2_000).await.unwrap();
    publish().await;
    assert!(told.iter().all(|count| count.load(Ordering::Relaxed) == 1));
}

#[tokio::test(start_paused = true)]
async fn broadcasts_that_fill_the_outbox_exclude_different_members() {
    let site = Site::default();
    let [publisher, gateway] = site.members(&[]).await;
    let told = count_in_actors(&gateway, 2_000);
    let room = publisher.group("room");
    room.when_members(2_000).await.unwrap();
    for _ in 0..4 {
        let error = room.tell_all(&"x".repeat(1_024)).unwrap_err();
        assert!(error.refused.is_sorted_by_key(|(path, _)| path));
        sleep(SECOND).await;
    }
    assert!(told.iter().all(|count| count.load(Ordering::Relaxed) > 0));
}

/// Guarantee: publish-cost.
#[tokio::test(start_paused = true)]
async fn stalled_subscriber_gets_a_gap_and_the_newest_messages_and_delays_nobody() {
    let site = Site::default();
    let [publisher, gateway] = site.members(&[]).await;
    let room = gateway.group("room");
    let mut stalled = room.subscribe::<u32>().capacity(10_000).await.unwrap();
    let mut reader = room.subscribe::<u32>().capacity(0).await.unwrap();
    for number in 0..1_000_u32 {
        publisher.group("room").publish(&number).unwrap();
        assert_eq!(reader.next().await, Some(Published::Message(number)));
    }
    let items = drain(&mut stalled).await;
    let kept = u32::try_from(items.len()).unwrap() - 1;
    assert!((50..200).contains(&kept), "{kept}");
    let newest = (1_000 - kept..1_000).map(Published::Message);
    assert_eq!(items, Vec::from_iter([Published::Gap].into_iter().chain(newest)));
}

#[tokio::test(start_paused = true)]
async fn stalled_subscriptions_give_up_the_memory_that_a_reader_needs() {
    let site = Site::default();
    let [node] = site.members(&[("publish.max_queued_bytes", "1MiB")]).await;
    let mut stalled = Vec::new();
    for number in 0..100 {
        let group = node.group(&format!("room/{number}"));
        stalled.push(group.subscribe::<String>().await.unwrap());
        for _ in 0..2 {
            group.publish(&"x".repeat(50_000)).unwrap();
        }
    }
    assert_eq!(drain(&mut stalled[99]).await, [Published::Gap], "the budget is exhausted");
    sleep(3 * SECOND).await;
    assert_eq!(drain(&mut stalled[0]).await, [Published::Gap]);
    node.group("room/0").publish(&"hi".to_owned()).unwrap();
    assert_eq!(drain(&mut stalled[0]).await, [Published::Message("hi".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn burst_beyond_the_feed_ends_with_a_gap() {
    let site = Site::default();
    let [publisher, gateway] = site.members(&[]).await;
    let mut feed = gateway.group("room").subscribe::<String>().capacity(1 << 30).await.unwrap();
    for _ in 0..100 {
        publisher.group("room").publish(&"x".repeat(100_000)).unwrap();
    }
    let items = drain(&mut feed).await;
    assert!((40..50).contains(&items.len()), "{}", items.len());
    assert_eq!(items.iter().position(|item| *item == Published::Gap), Some(items.len() - 1));
}

/// Guarantee: publish-gaps.
#[tokio::test(start_paused = true)]
async fn last_message_before_a_broken_link_is_reported_as_a_gap() {
    let network = Network::builder(2).seeds([0]).latency(SECOND / 100).start().await.unwrap();
    let [publisher, gateway] = [0, 1].map(|node| network.node(node).unwrap());
    gateway.cluster().when_up().await.unwrap();
    let mut feed = gateway.group("room").subscribe::<u32>().await.unwrap();
    sleep(5 * SECOND).await;
    drain(&mut feed).await;
    publisher.group("room").publish(&1_u32).unwrap();
    sleep(SECOND / 500).await;
    network.reset(0, 1).unwrap();
    assert_eq!(timeout(3 * SECOND, feed.next()).await, Ok(Some(Published::Gap)));
    publisher.group("room").publish(&2_u32).unwrap();
    assert_eq!(feed.next().await, Some(Published::Message(2)));
}

#[tokio::test(start_paused = true)]
async fn subscription_that_began_without_a_member_gets_a_gap_from_that_member() {
    let network = Network::builder(2).seeds([0]).start().await.unwrap();
    let [publisher, gateway] = [0, 1].map(|node| network.node(node).unwrap());
    gateway.cluster().when_up().await.unwrap();
    let _other = gateway.group("other").subscribe::<u32>().await.unwrap();
    network.cut(0, 1).unwrap();
    let began = Instant::now();
    let mut feed = gateway.group("room").subscribe::<u32>().await.unwrap();
    assert!(began.elapsed() <= 2 * SECOND);
    publisher.group("room").publish(&1_u32).unwrap();
    network.recover();
    assert_eq!(timeout(3 * SECOND, feed.next()).await, Ok(Some(Published::Gap)));
}

#[tokio::test(start_paused = true)]
async fn clients_subscribe_and_publish_through_any_member() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let members: [Node; 3] = site.members(&[]).await;
    let [web, worker] = [site.client(&[]).await, site.client(&[]).await];
    let mut feed = web.group("room").subscribe::<u32>().await.unwrap();
    let mut on_member = members[1].group("room").subscribe::<u32>().await.unwrap();
    for (number, node) in (0_u32..).zip(members.iter().chain([&web, &worker])) {
        node.group("room").publish(&number).unwrap();
        assert_eq!(feed.next().await, Some(Published::Message(number)));
        assert_eq!(on_member.next().await, Some(Published::Message(number)));
    }

    // A client that stops immediately still sends its message.
    let script = site.client(&[]).await;
    script.group("room").publish(&7_u32).unwrap();
    assert_eq!(script.shutdown(LONG).await.unflushed, 0);
    assert_eq!(drain(&mut feed).await, [Published::Message(7)]);

    for member in &members[..2] {
        member.shutdown(LONG).await;
    }
    assert!(drain(&mut on_member).await.iter().skip(1).all(|item| *item == Published::Gap));
    assert_eq!(on_member.next().await, None);
    sleep(5 * SECOND).await;
    assert_eq!(drain(&mut feed).await, [Published::Gap]);
    worker.group("room").publish(&8_u32).unwrap();
    assert_eq!(feed.next().await, Some(Published::Message(8)));
}

#[tokio::test(start_paused = true)]
async fn client_is_refused_by_default() {
    let site = Site::default();
    let [member] = site.members(&[]).await;
    let mut feed = member.group("room").subscribe::<u32>().await.unwrap();
    let web = site.client(&[]).await;
    let room = web.group("room");
    room.publish(&1_u32).unwrap();
    let error = room.subscribe::<u32>().await.unwrap_err();
    assert_eq!(error, SubscribeError::NotAllowed);
    assert!(error.to_string().contains("allow_subscribers"));
    assert_eq!(room.present().await, Err(SubscribeError::NotAllowed));
    assert_eq!(room.publish(&2_u32), Err(PublishError::NotAllowed));
    assert_eq!(web.stats().dead_letters_for(Reason::NotAccepted), 1);
    assert_eq!(drain(&mut feed).await, []);

    let (actor, _received) = collector::<u32>();
    let joined = room.join(web.register("/user/socket", actor).unwrap()).unwrap();
    assert_eq!(joined.reached(Members::Majority, LONG).await.unwrap_err().has, []);
}

#[tokio::test(start_paused = true)]
async fn client_without_a_member_learns_why() {
    let web = Site::default().client(&[]).await;
    let error = web.group("room").subscribe::<u32>().await.unwrap_err();
    assert!(matches!(&error, SubscribeError::Unreached { why } if why.contains("m0")), "{error}");
    let publish = |_| web.group("room").publish(&"x".repeat(100_000));
    let queued = (0..100).map(publish).take_while(Result::is_ok).count();
    assert_eq!(publish(0), Err(PublishError::Full));
    // The copies for actors that exceed the outbox's limit are dead letters already.
    let overflowed = web.stats().dead_letters_for(Reason::OutboxFull);
    assert_eq!(
        overflowed + web.shutdown(4 * SECOND).await.unflushed,
        2 * queued as u64,
        "subscribers and actors"
    );
    assert_eq!(publish(0), Err(PublishError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn greedy_client_meets_its_limit_and_leaves_room_for_others() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let limit = [("publish.max_subscription_bytes", "64KiB")];
    let [member] = site.members(&limit).await;
    // The first client checks the limit itself, and the second is refused by the member.
    for (settings, expected) in [(&limit[..], 31), (&[], 31)] {
        let greedy = site.client(settings).await;
        let (feeds, error) = subscribe_to_everything(&greedy).await;
        assert_eq!((feeds.len(), error), (expected, SubscribeError::TooMany));
        sleep(5 * SECOND).await;
        let modest = site.client(&[]).await;
        let mut feed = modest.group("room").subscribe::<u32>().await.unwrap();
        member.group("room").publish(&1_u32).unwrap();
        assert_eq!(feed.next().await, Some(Published::Message(1)));
        for client in [greedy, modest] {
            client.shutdown(LONG).await;
        }
        sleep(5 * SECOND).await;
    }
    assert_eq!(subscribe_to_everything(&member).await.0.len(), 126);
}

#[tokio::test(start_paused = true)]
async fn labels_end_with_their_subscription_client_or_member() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let [first, second] = site.members(&[]).await;
    let [web, phone] = [site.client(&[]).await, site.client(&[]).await];
    let mut lists = Vec::new();
    for node in [&first, &web] {
        lists.push(node.group("room").presence_changes().await.unwrap());
    }
    let mut expect = async |expected: &[&str]| {
        sleep(3 * SECOND).await;
        for list in &mut lists {
            assert_eq!(list.next().await.unwrap(), expected);
        }
    };
    expect(&[]).await;
    let enter = async |node: &Node, label: &str| {
        node.group("room").subscribe::<u32>().present_as(label).await.unwrap()
    };
    let ada = [enter(&first, "ada").await, enter(&web, "ada").await];
    let _others = [enter(&second, "bob").await, enter(&phone, "cy").await];
    assert_eq!(phone.group("room").present().await.unwrap(), ["ada", "bob", "cy"]);
    expect(&["ada", "bob", "cy"]).await;
    let [on_member, on_client] = ada;
    drop(on_member);
    phone.shutdown(LONG).await;
    expect(&["ada", "bob"]).await;
    drop(on_client);
    expect(&["bob"]).await;
    second.shutdown(LONG).await;
    expect(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn actor_checks_the_publisher_and_a_full_mailbox_is_a_dead_letter() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let [host, other] = site.members(&[]).await;
    let (sender, mut received) = tokio::sync::mpsc::channel::<u32>(2);
    let private = host.registration("/user/private").accept::<u32, _>(sender);
    host.group("room").join(private.only_from(Peers::Members).register().unwrap()).unwrap();
    let web = site.client(&[]).await;
    for (number, node) in (0_u32..).zip([&web, &web, &other, &host, &other]) {
        node.group("room").when_members(1).await.unwrap();
        node.group("room").publish(&number).unwrap();
        sleep(SECOND).await;
    }
    assert_eq!([(); 3].map(|()| received.try_recv().ok()), [Some(2), Some(3), None]);
    let stats = host.stats();
    let reasons = [Reason::NotAccepted, Reason::MailboxFull];
    assert_eq!(reasons.map(|reason| stats.dead_letters_for(reason)), [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn actor_publishes_as_the_sender() {
    let site = Site::default();
    let [host, other] = site.members(&[]).await;
    let (replies, mut replied) = collector::<u32>();
    let echo = async |number: u32, cx: &mut Context| cx.reply(&u64::from(number));
    other.group("room").join(other.spawn("/user/echo", echo).unwrap().path()).unwrap();
    host.group("room").when_members(1).await.unwrap();
    let replies = host.resolve(host.register("/user/replies", replies).unwrap()).unwrap();
    let announce = async |replies: &mut RemoteRef, number: u64, cx: &mut Context| match number {
        0 => cx.publish("room", &5_u32).unwrap(),
        _ => replies.tell(&u32::try_from(number).unwrap()).unwrap(),
    };
    host.spawn_with("/user/announcer", replies, announce).unwrap();
    host.resolve("/user/announcer").unwrap().tell(&0_u64).unwrap();
    assert_eq!(replied.next().await, 5);
}

#[tokio::test(start_paused = true)]
async fn subscriber_reads_other_forms_and_gets_a_gap_for_other_types() {
    let site = Site::default();
    let [publisher, gateway] = site.members(&[]).await;
    let room = gateway.group("room");
    let mut typed = room.subscribe::<Score>().await.unwrap();
    let mut encoded = room.subscribe_encoded("json").await.unwrap();
    let mut lists = room.subscribe::<Vec<Score>>().await.unwrap();
    let room = publisher.group("room");
    room.publish(&Score { points: 1 }).unwrap();
    room.publish(&vec![Score { points: 2 }]).unwrap();
    room.publish_encoded("json:publish.v1.Score", br#"{"points":3}"#).unwrap();
    let score = |points| Published::Message(Score { points });
    assert_eq!(drain(&mut typed).await, [score(1), Published::Gap, score(3)]);
    assert_eq!(gateway.stats().dead_letters_for(Reason::Undecodable), 1);
    assert_eq!(drain(&mut lists).await[1], Published::Message(vec![Score { points: 2 }]));
    let Some(Published::Message(first)) = encoded.next().await else { panic!("no message") };
    assert_eq!(first[0].wire_name, "json:publish.v1.Score");
    assert_eq!(first[0].payload, br#"{"points":1}"#);
}

#[tokio::test(start_paused = true)]
async fn smallest_messages_carry_the_longest_names_and_a_larger_message_is_a_gap() {
    let site = Site { clients: Some(Peers::Any), ..Site::default() };
    let [publisher] = site.members(&[]).await;
    let web = site.client(&[("inbound.max_message", "1KiB")]).await;
    let (name, label) = ("n".repeat(512), "l".repeat(256));
    let mut feed = web.group(&name).subscribe::<String>().present_as(&label).await.unwrap();
    assert_eq!(web.group(&name).present().await.unwrap(), [label]);
    let texts = [100, 2_000, 300].map(|length| "x".repeat(length));
    for text in &texts {
        publisher.group(&name).publish(text).unwrap();
    }
    let [first, _, last] = texts.map(Published::Message);
    assert_eq!(drain(&mut feed).await, [first, Published::Gap, last]);
    assert_eq!(publisher.stats().dead_letters_for(Reason::TooLarge), 1);

    let too_large = web.group("room").publish(&"x".repeat(2_000));
    assert!(matches!(too_large, Err(PublishError::Message(TellError::TooLarge { .. }))));
    assert_eq!(web.group("").publish(&1_u32), Err(PublishError::Name { length: 0 }));
    let long_label = web.group("room").subscribe::<u32>().present_as("l".repeat(257)).await;
    assert_eq!(long_label.unwrap_err(), SubscribeError::Label { length: 257 });
}

#[cfg(all(feature = "entities", feature = "store"))]
#[tokio::test(start_paused = true)]
async fn entity_cannot_join_a_group() {
    let network = Network::builder(1).seeds([0]).start().await.unwrap();
    let node = network.node(0).unwrap();
    let join = async |_: &mut u32, _: u32, cx: &mut Context| {
        cx.reply(&cx.group("room").join(cx.path()).is_ok())
    };
    node.entities_with("player", 0, join).in_memory().start().unwrap();
    assert_eq!(node.entity("player", "ada").ask(&0_u32, LONG).await, Ok(false));
    assert!(node.group("room").members().is_empty());
}

#[derive(Debug, PartialEq, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "publish.v1.Score", codecs(tellwire::codec::Bincode, tellwire_json::Json))]
struct Score {
    points: u32,
}

#[derive(Default)]
struct Site {
    network: InProcessNetwork,
    /// The argument of `allow_subscribers`, if the members call that method.
    clients: Option<Peers>,
}

impl Site {
    async fn members<const N: usize>(&self, settings: &[(&str, &str)]) -> [Node; N] {
        let mut nodes = Vec::new();
        for number in 0..N {
            let builder = self.builder(settings).listen(format!("mem://m{number}:1"));
            let builder =
                self.clients.clone().into_iter().fold(builder, NodeBuilder::allow_subscribers);
            nodes.push(builder.start().await.unwrap());
            nodes[number].cluster().when_up().await.unwrap();
        }
        sleep(5 * SECOND).await;
        nodes.try_into().unwrap()
    }

    async fn client(&self, settings: &[(&str, &str)]) -> Node {
        self.builder(settings).client().start().await.unwrap()
    }

    fn builder(&self, settings: &[(&str, &str)]) -> NodeBuilder {
        let builder = Node::builder("Chat").transport(self.network.clone()).seeds(["mem://m0:1"]);
        settings
            .iter()
            .fold(builder, |builder, (name, value)| builder.setting(name, value).unwrap())
    }
}

/// Adds actors to the group `room`, and returns the number of messages of each.
fn count_in_actors(node: &Node, actors: usize) -> Arc<[AtomicU32]> {
    let counts: Arc<[AtomicU32]> = (0..actors).map(|_| AtomicU32::new(0)).collect();
    let room: Group = node.group("room");
    for number in 0..actors {
        let counts = Arc::clone(&counts);
        let count = move |_: String| _ = counts[number].fetch_add(1, Ordering::Relaxed);
        room.join(node.register::<String, _>(format!("/user/{number}"), count).unwrap()).unwrap();
    }
    counts
}

async fn subscribe_often<M: RemoteMessage>(group: &Group, count: usize) -> Vec<Subscription<M>> {
    let mut feeds = Vec::new();
    for _ in 0..count {
        feeds.push(group.subscribe().await.unwrap());
    }
    feeds
}

async fn subscribe_to_everything(node: &Node) -> (Vec<Subscription<u32>>, SubscribeError) {
    let mut feeds = Vec::new();
    loop {
        match node.group(&format!("room/{}", feeds.len())).subscribe().await {
            Ok(feed) => feeds.push(feed),
            Err(error) => return (feeds, error),
        }
    }
}

/// Returns the items that arrive within 10 ms.
async fn drain<M>(feed: &mut Subscription<M>) -> Vec<Published<M>> {
    sleep(SECOND / 100).await;
    let mut items = Vec::new();
    while let Ok(Some(item)) = timeout(SECOND / 1_000, feed.next()).await {
        items.push(item);
    }
    items
}

const SECOND: Duration = Duration::from_secs(1);
