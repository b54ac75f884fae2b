//! Tests of streamed replies: backpressure, cancellation and failures.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::codec::{Bincode, Codec};
use tellwire::node::{AskError, Context, ReplyError, TellError};
use tellwire::stream::{ReplyStream, StreamError, StreamSendError, StreamSender};
use tellwire::testkit::Network;
use tellwire::{Node, RemoteMessage, RemoteRef, Settings};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::time::{Instant, sleep, timeout};

const WAIT: Duration = Duration::from_secs(600);
const SECOND: Duration = Duration::from_secs(1);

/// Receives the sender of each stream that an actor opens.
type Senders<T> = UnboundedReceiver<StreamSender<T>>;

async fn start(nodes: usize) -> Network {
    let network = Network::builder(nodes).latency(Duration::from_millis(1));
    network.start().await.unwrap()
}

fn spawn_producer<T: RemoteMessage>(node: &Node) -> Senders<T> {
    let (opened, senders) = mpsc::unbounded_channel();
    let open = async |opened: &mut UnboundedSender<StreamSender<T>>, (): (), cx: &mut Context| {
        cx.reply_stream().map(|sender| drop(opened.send(sender)))
    };
    node.spawn_with("/user/producer", opened, open).unwrap();
    senders
}

fn producer(network: &Network, from: usize) -> RemoteRef {
    let path = format!("{}/user/producer", network.address(0).unwrap());
    network.node(from).unwrap().resolve(path).unwrap()
}

/// Opens a stream from node 0 to the node `consumer`.
async fn open<T: RemoteMessage>(
    network: &Network,
    consumer: usize,
) -> (StreamSender<T>, ReplyStream<T>) {
    let mut senders = spawn_producer(&network.node(0).unwrap());
    let stream = producer(network, consumer).ask_stream(&(), WAIT).await.unwrap();
    network.node(0).unwrap().unregister("/user/producer").unwrap();
    (senders.recv().await.unwrap(), stream)
}

fn count_to(mut sender: StreamSender<u64>, count: u64) {
    tokio::spawn(async move {
        for number in 0..count {
            sender.send(&number).await.unwrap();
        }
        sender.finish();
    });
}

/// Sends `item` until the sender has waited for a minute, and returns the number of items.
async fn fill<T: RemoteMessage>(sender: &mut StreamSender<T>, item: &T) -> usize {
    let mut sent = 0;
    while let Ok(result) = timeout(60 * SECOND, sender.send(item)).await {
        result.unwrap();
        sent += 1;
        assert!(sent < 100_000, "the sender never waits");
    }
    sent
}

/// Guarantee: stream-order.
#[tokio::test(start_paused = true)]
async fn items_arrive_once_and_in_order_across_broken_links() {
    let network = start(2).await;
    let (sender, mut stream) = open::<u64>(&network, 1).await;
    count_to(sender, 20_000);
    for number in 0..20_000 {
        if number % 1_700 == 0 {
            // Break the link in a different phase of the exchange each time.
            sleep(Duration::from_millis(number % 3)).await;
            network.reset(0, 1).unwrap();
        }
        assert_eq!(stream.next().await, Some(Ok(number)));
    }
    assert_eq!(stream.next().await, None);
    assert_eq!(network.node(0).unwrap().stats().dead_letters, []);
}

#[tokio::test(start_paused = true)]
async fn slow_consumer_bounds_the_items_and_keeps_the_stream_open() {
    for (consumer, size, limit) in [(1, 10, 2_048), (0, 10, 2_048), (1, 100_000, 22)] {
        let network = start(2).await;
        let (mut sender, mut stream) = open::<String>(&network, consumer).await;
        let item = "x".repeat(size);
        let sent = fill(&mut sender, &item).await;
        assert!((limit / 2..=limit).contains(&sent), "{sent}");
        sender.finish();
        for _ in 0..sent {
            assert_eq!(stream.next().await, Some(Ok(item.clone())));
        }
        assert_eq!(stream.next().await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn silent_producer_keeps_the_stream_open() {
    let network = start(2).await;
    let (mut sender, mut stream) = open::<u64>(&network, 1).await;
    timeout(WAIT, stream.next()).await.unwrap_err();
    sender.send(&7).await.unwrap();
    assert_eq!(stream.next().await, Some(Ok(7)));
}

#[tokio::test(start_paused = true)]
async fn dropping_the_stream_closes_a_waiting_sender() {
    let network = start(2).await;
    let (mut sender, stream) = open::<u64>(&network, 1).await;
    fill(&mut sender, &0).await;
    drop(stream);
    let sent = timeout(Duration::from_millis(10), sender.send(&0)).await;
    assert_eq!(sent, Ok(Err(StreamSendError::Closed)));
    assert!(sender.is_closed());
}

#[tokio::test(start_paused = true)]
async fn ask_that_is_dropped_before_reading_its_reply_closes_the_sender() {
    let network = start(2).await;
    let mut senders = spawn_producer::<u64>(&network.node(0).unwrap());
    let producer = producer(&network, 1);
    // The reply is still in flight, or has arrived.
    for delay in [Duration::ZERO, SECOND] {
        let mut ask = Box::pin(producer.ask_stream::<(), u64>(&(), WAIT));
        let sender = tokio::select! {
            _ = &mut ask => panic!("the reply takes a millisecond"),
            sender = senders.recv() => sender.unwrap(),
        };
        sleep(delay).await;
        drop(ask);
        timeout(2 * SECOND, sender.closed()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn sender_is_closed_soon_after_the_consumer_crashes() {
    let network = start(2).await;
    let (sender, _stream) = open::<u64>(&network, 1).await;
    sleep(SECOND).await;
    network.crash(1).await.unwrap();
    timeout(4 * SECOND, sender.closed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn sender_is_closed_if_the_caller_has_timed_out_or_wanted_a_single_reply() {
    let network = start(2).await;
    let mut senders = spawn_producer::<u64>(&network.node(0).unwrap());
    let producer = producer(&network, 1);
    assert!(matches!(producer.ask::<(), u64>(&(), WAIT).await, Err(AskError::Reply(_))));
    timeout(6 * SECOND, senders.recv().await.unwrap().closed()).await.unwrap();
    // A round trip takes 2 ms.
    let late = producer.ask_stream::<(), u64>(&(), Duration::from_millis(1)).await;
    assert!(matches!(late, Err(AskError::Timeout(_))));
    timeout(SECOND / 2, senders.recv().await.unwrap().closed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn consumer_that_is_behind_restores_a_broken_link() {
    let network = start(2).await;
    let (sender, mut stream) = open::<u64>(&network, 1).await;
    count_to(sender, 5_000);
    sleep(SECOND).await;
    network.reset(0, 1).unwrap();
    sleep(WAIT).await;
    for number in 0..5_000 {
        assert_eq!(stream.next().await, Some(Ok(number)));
    }
}

/// Guarantee: stream-order.
#[tokio::test(start_paused = true)]
async fn end_without_finish_is_an_error_after_the_items() {
    let network = start(2).await;
    let long = "é".repeat(5_000);
    for (error, expected) in
        [(None, StreamError::Aborted), (Some(&long), StreamError::Failed("é".repeat(500)))]
    {
        let (mut sender, mut stream) = open::<u64>(&network, 1).await;
        sender.send(&1).await.unwrap();
        match error {
            Some(error) => sender.fail(error),
            None => drop(sender),
        }
        assert_eq!(stream.next().await, Some(Ok(1)));
        assert_eq!(stream.next().await, Some(Err(expected)));
        assert_eq!(stream.next().await, None);
    }
}

/// Guarantee: stream-order.
#[tokio::test(start_paused = true)]
async fn lost_producer_ends_the_stream_with_an_error() {
    for fault in ["crash", "restart", "partition"] {
        let network = start(2).await;
        let (sender, mut stream) = open::<u64>(&network, 1).await;
        let failed_at = Instant::now();
        match fault {
            "partition" => network.cut(0, 1).unwrap(),
            _ => network.crash(0).await.unwrap(),
        }
        if fault == "restart" {
            network.restart(0).await.unwrap();
        }
        let error = stream.next().await.unwrap().unwrap_err();
        let is_expected = match error {
            StreamError::Lost(_) => fault != "restart",
            _ => error == StreamError::Expired && fault == "restart",
        };
        let limit = if fault == "partition" { 41 * SECOND } else { 2 * SECOND };
        assert!(is_expected && failed_at.elapsed() < limit, "{fault}: {error}");
        timeout(WAIT, sender.closed()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn graceful_shutdown_waits_for_an_open_stream() {
    let network = start(2).await;
    let (mut sender, mut stream) = open::<u64>(&network, 1).await;
    let node = network.node(0).unwrap();
    let shutdown = tokio::spawn(async move { node.shutdown(WAIT).await });
    sleep(20 * SECOND).await;
    sender.send(&1).await.unwrap();
    sender.finish();
    assert_eq!(stream.next().await, Some(Ok(1)));
    assert_eq!(stream.next().await, None);
    assert!(timeout(5 * SECOND, shutdown).await.unwrap().unwrap().is_clean());
}

#[tokio::test(start_paused = true)]
async fn guessed_id_gets_no_items_and_closes_nothing() {
    let network = start(3).await;
    let (mut sender, mut stream) = open::<u64>(&network, 1).await;
    sender.send(&7).await.unwrap();
    let guesser = network.node(2).unwrap();
    let service = guesser.resolve(format!("{}/system/stream", network.address(0).unwrap()));
    let service = service.unwrap().sent_by(&"/system/stream".parse().unwrap());
    let name = "bincode:tellwire.v1.Stream";
    for id in [0, 1, u128::MAX] {
        let mut pull = Vec::new();
        Bincode::encode(&(0_u8, id, u64::MAX), &mut pull).unwrap();
        let unknown = service.ask_encoded(name, &pull, WAIT).await.unwrap();
        assert_eq!(unknown.payload, [1]);
        let mut close = Vec::new();
        Bincode::encode(&(2_u8, id), &mut close).unwrap();
        service.tell_encoded(name, &close).unwrap();
    }
    assert_eq!(stream.next().await, Some(Ok(7)));
    sleep(SECOND).await;
    assert!(!sender.is_closed());
}

#[tokio::test(start_paused = true)]
async fn peer_is_limited_to_4096_open_streams() {
    let network = Network::pair().await.unwrap();
    let _senders = spawn_producer::<u64>(&network.node(0).unwrap());
    let producer = producer(&network, 1);
    let mut streams = Vec::new();
    for _ in 0..4_096 {
        streams.push(producer.ask_stream::<(), u64>(&(), WAIT).await.unwrap());
    }
    let refused = producer.ask_stream::<(), u64>(&(), WAIT).await.unwrap_err();
    let limit = ReplyError::TooManyStreams { limit: 4_096 };
    assert_eq!(refused, AskError::ActorFailed(limit.to_string()));
    streams.pop();
    sleep(Duration::from_millis(10)).await;
    producer.ask_stream::<(), u64>(&(), WAIT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn batches_respect_the_smallest_message_limit() {
    let network = Network::builder(2).each(|_, builder| {
        let mut settings = Settings::local();
        settings.inbound.max_message = 1_024;
        builder.settings(settings)
    });
    let network = network.start().await.unwrap();
    let (mut sender, mut stream) = open::<String>(&network, 1).await;
    let too_large = sender.send(&"x".repeat(1_000)).await;
    assert!(matches!(too_large, Err(StreamSendError::Item(TellError::TooLarge { .. }))));
    let sizes = (0..950).step_by(7);
    for size in sizes.clone() {
        sender.send(&"x".repeat(size)).await.unwrap();
    }
    sender.fail("y".repeat(2_000));
    for size in sizes {
        assert_eq!(stream.next().await, Some(Ok("x".repeat(size))));
    }
    assert_eq!(stream.next().await, Some(Err(StreamError::Failed("y".repeat(1_000)))));
}

#[tokio::test(start_paused = true)]
async fn wrong_types_are_reported_to_the_caller() {
    let network = start(2).await;
    let node = network.node(0).unwrap();
    let mut senders = spawn_producer::<u64>(&node);
    let mut stream = producer(&network, 1).ask_stream::<(), String>(&(), WAIT).await.unwrap();
    let mut sender = senders.recv().await.unwrap();
    sender.send(&1).await.unwrap();
    assert!(matches!(stream.next().await, Some(Err(StreamError::Item(_)))));
    timeout(SECOND, sender.closed()).await.unwrap();
    node.spawn("/user/plain", async |(): (), cx: &mut Context| cx.reply(&1_u64)).unwrap();
    let plain = node.resolve("/user/plain").unwrap().ask_stream::<(), u64>(&(), WAIT).await;
    assert!(matches!(plain, Err(AskError::Reply(_))));
}

#[tokio::test(start_paused = true)]
async fn open_streams_count_as_load_in_a_group() {
    let network = Network::builder(3).seeds([0]).start().await.unwrap();
    network.members().all_up(3).await;
    let senders = [0, 1].map(|worker| {
        let node = network.node(worker).unwrap();
        let senders = spawn_producer::<u64>(&node);
        node.group("producers").join("/user/producer").unwrap();
        senders
    });
    let group = network.node(2).unwrap().group("producers");
    group.when_members(2).await.unwrap();
    let _open = group.ask_stream::<(), u64>(&(), WAIT).await.unwrap();
    for _ in 0..4 {
        group.ask_stream::<(), u64>(&(), WAIT).await.unwrap();
    }
    let mut counts = senders.map(|senders| senders.len());
    counts.sort_unstable();
    assert_eq!(counts, [1, 4]);
}

#[cfg(all(feature = "entities", feature = "store"))]
#[tokio::test(start_paused = true)]
async fn handler_streams_beyond_the_window_in_memory_and_fails_at_once_with_a_store() {
    let network = Network::builder(1).seeds([0]).start().await.unwrap();
    network.members().all_up(1).await;
    let node = network.node(0).unwrap();
    let count = async |_: &mut u64, count: u64, cx: &mut Context| {
        let mut sender = cx.reply_stream().unwrap();
        for number in 0..count {
            sender.send(&number).await?;
        }
        sender.finish();
        Ok::<_, StreamSendError>(())
    };
    node.entities_with("memory", 0, count).in_memory().start().unwrap();
    let store = tellwire::journal::Store::in_memory();
    node.entities_with("stored", 0, count).persist_in(&store).start().unwrap();
    for (kind, count) in [("memory", 3_000), ("stored", 1_000)] {
        let entity = node.entity(kind, "ada");
        let mut stream = entity.ask_stream::<u64, u64>(&count, WAIT).await.unwrap();
        for number in 0..count {
            assert_eq!(stream.next().await, Some(Ok(number)));
        }
        assert_eq!(stream.next().await, None);
    }
    let refused = node.entity("stored", "ada").ask_stream::<u64, u64>(&3_000, WAIT).await;
    let expected = AskError::ActorFailed(StreamSendError::Uncommitted.to_string());
    assert_eq!(refused.map(drop), Err(expected.into()));
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn failed_turn_in_memory_aborts_its_stream() {
    let network = Network::builder(1).seeds([0]).start().await.unwrap();
    network.members().all_up(1).await;
    let node = network.node(0).unwrap();
    let fail = async |_: &mut u64, (): (), cx: &mut Context| {
        let sender = cx.reply_stream::<u64>().unwrap();
        tokio::spawn(async move { sender.closed().await });
        sleep(SECOND).await;
        Err::<(), _>("failed")
    };
    node.entities_with("memory", 0, fail).in_memory().start().unwrap();
    let mut stream = node.entity("memory", "ada").ask_stream::<(), u64>(&(), WAIT).await.unwrap();
    assert_eq!(stream.next().await, Some(Err(StreamError::Aborted)));
}

#[cfg(all(feature = "entities", feature = "store"))]
#[tokio::test(start_paused = true)]
async fn persistent_entity_streams_to_a_caller_behind_another_host() {
    let network = Network::builder(3).seeds([0]).start().await.unwrap();
    network.members().all_up(3).await;
    let count = async |total: &mut u64, more: u64, cx: &mut Context| {
        *total += more;
        cx.reply_stream().map(|sender| count_to(sender, *total))
    };
    let store = tellwire::journal::Store::in_memory();
    let hosts = [0, 1].map(|host| network.node(host).unwrap());
    hosts[0].entities_with("stored", 0_u64, count).persist_in(&store).start().unwrap();
    for host in &hosts {
        drop(host.entities_with("moving", 0_u64, count).in_memory().start().unwrap());
    }
    let caller = network.node(2).unwrap();
    let forwarded = hosts.iter().map(|host| caller.entity("moving", "ada").via(&host.address()));
    let stored = caller.entity("stored", "ada");
    for (entity, total) in forwarded.chain([stored]).zip([3_000, 6_000, 3_000]) {
        let mut stream = entity.ask_stream::<u64, u64>(&3_000, WAIT).await.unwrap();
        for number in 0..total {
            assert_eq!(stream.next().await, Some(Ok(number)));
        }
        assert_eq!(stream.next().await, None);
    }
}
