//! Tests of large messages and the bulk lane.
//!
//! Like small messages, large messages arrive in order, intact and without duplicates. They do not
//! delay messages to other actors.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use crate::common::{
    LONG, Net, Note, WrappedTransport, association, collector, next_dead_letter, on_each_transport,
    until, until_accounted,
};
use serde::{Deserialize, Serialize};
use tellwire::event::Reason;
use tellwire::lane::Lane;
use tellwire::node::{AskError, Context, TellError};
use tellwire::transport::Link;
use tellwire::{Node, Settings};
use tokio::io::AsyncWrite;

/// A message of arbitrary size, whose content is derived from its sequence number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Load {
    seq: u64,
    text: String,
}

tellwire::remote_messages! {
    table LOADS, codec = tellwire::codec::Bincode;
    "lanes.v1.Load" => Load,
}

impl Load {
    fn new(seq: u64, size: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(seq);
        let block: String = (0..997).map(|_| random.alphanumeric()).collect();
        Self { seq, text: block.repeat(size / 997 + 1)[..size].to_owned() }
    }

    fn is_intact(&self) -> bool {
        *self == Self::new(self.seq, self.text.len())
    }
}

/// Returns a random message size. Sizes near a chunk boundary are about as likely as other large
/// sizes.
fn size(random: &mut fastrand::Rng) -> usize {
    match random.u8(..10) {
        0 => random.usize(65_400..65_700),
        1 => random.usize(131_000..131_200),
        2 | 3 => random.usize(60_000..700_000),
        _ => random.usize(..2000),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tell_from_mailbox_during_link_read_wakes_writer() {
    on_each_transport(async |net| {
        let mut settings = Settings::local();
        // Suppress pings, so that no other traffic wakes the writer.
        settings.association.ping_interval = LONG;
        settings.association.liveness_timeout = 2 * LONG;
        let [ada, bob] = [(); 2].map(|()| net.builder().settings(settings.clone()));
        let ada = ada.start().await.unwrap();
        let bob = bob.start().await.unwrap();
        let (mailbox, mut echoes) = collector::<Note>();
        let back = ada.resolve(bob.register("/user/echoes", mailbox).unwrap()).unwrap();
        let echo = move |note: Note| {
            back.tell(&note).unwrap();
            // Block long enough for the writer, on the other thread, to see that the reader is
            // still active.
            std::thread::sleep(Duration::from_millis(5));
        };
        let target = bob.resolve(ada.register("/user/echo", echo).unwrap()).unwrap();
        for seq in 0..20 {
            target.tell(&Note { from: 0, seq }).unwrap();
            assert_eq!(echoes.next().await.seq, seq);
        }
    })
    .await;
}

/// Guarantee: order-across-links.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_all_sizes_reach_each_actor_in_order() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let mut random = fastrand::Rng::with_seed(3);
        let mut targets = Vec::new();
        for actor in 0..4 {
            let (mailbox, loads) = collector::<Load>();
            let path = ada.register(format!("/user/a{actor}"), mailbox).unwrap();
            targets.push((bob.resolve(path).unwrap(), loads));
        }
        for seq in 0..400 {
            let to = random.usize(..targets.len() - 1);
            targets[to].0.send(&Load::new(seq, size(&mut random))).await.unwrap();
            targets[3].0.send(&Load::new(seq, 10)).await.unwrap();
        }
        let mut arrived = 0;
        for (_, loads) in &mut targets[..3] {
            let mut last = None;
            while arrived < 400 {
                let Some(load) = next_or_done(loads, &ada).await else { break };
                assert!(load.is_intact() && last < Some(load.seq), "{} after {last:?}", load.seq);
                last = Some(load.seq);
                arrived += 1;
            }
        }
        assert_eq!(arrived, 400);
        let small: Vec<u64> = targets[3].1.take(400).await.iter().map(|load| load.seq).collect();
        assert_eq!(small, (0..400).collect::<Vec<_>>());
        until_accounted(&bob, &ada).await;
        assert_eq!(ada.stats().tells_received, 800);
        assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
    })
    .await;
}

/// Returns the next message, or `None` once all 800 messages have been delivered and `loads` is
/// empty.
async fn next_or_done(loads: &mut crate::common::Collected<Load>, node: &Node) -> Option<Load> {
    let mut next = None;
    until("the next message", || {
        let is_done = node.stats().delivered == 800;
        next = loads.try_next();
        next.is_some() || is_done
    })
    .await;
    next.or_else(|| loads.try_next())
}

#[tokio::test]
async fn local_messages_of_all_sizes_arrive_in_order() {
    let ada = Net::Tcp.node().await;
    let (mailbox, mut loads) = collector::<Load>();
    let target = ada.resolve(ada.register("/user/loads", mailbox).unwrap()).unwrap();
    let mut random = fastrand::Rng::with_seed(4);
    for seq in 0..200 {
        target.send(&Load::new(seq, size(&mut random))).await.unwrap();
    }
    for (seq, load) in (0..).zip(loads.take(200).await) {
        assert!(load.seq == seq && load.is_intact(), "{} for {seq}", load.seq);
    }
}

#[tokio::test]
async fn message_and_reply_of_max_size_arrive_intact() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let echo = async |load: Load, cx: &mut Context| cx.reply(&load);
        let path = ada.spawn("/user/echo", echo).unwrap().path().clone();
        let target = bob.resolve(path).unwrap();
        let largest = Load::new(1, Settings::default().inbound.max_message - 16);
        let reply: Load = target.ask(&largest, crate::common::LONG).await.unwrap();
        assert!(reply == largest);
        let oversized = Load::new(1, Settings::default().inbound.max_message);
        assert!(matches!(target.tell(&oversized), Err(TellError::TooLarge { .. })));
    })
    .await;
}

/// Guarantee: large-messages.
#[tokio::test]
async fn small_tell_to_other_actor_overtakes_large_message() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (order, mut arrivals) = collector::<&str>();
        let large = order.clone();
        let large = ada.register("/user/large", move |_: Load| large("large")).unwrap();
        let small = ada.register("/user/small", move |_: Note| order("small")).unwrap();
        let large = bob.resolve(large).unwrap();
        let small = bob.resolve(small).unwrap();
        large.tell(&Load::new(0, 8 << 20)).unwrap();
        small.tell(&Note { from: 0, seq: 0 }).unwrap();
        assert_eq!(arrivals.take(2).await, ["small", "large"]);
    })
    .await;
}

#[tokio::test]
async fn large_message_does_not_overtake_earlier_tells() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut loads) = collector::<Load>();
        let target = bob.resolve(ada.register("/user/loads", mailbox).unwrap()).unwrap();
        for seq in 0..60 {
            target.tell(&Load::new(seq, 60_000)).unwrap();
        }
        target.tell(&Load::new(60, 70_000)).unwrap();
        target.tell(&Load::new(61, 10)).unwrap();
        let seen: Vec<u64> = loads.take(62).await.iter().map(|load| load.seq).collect();
        assert_eq!(seen, (0..62).collect::<Vec<_>>());
    })
    .await;
}

#[tokio::test]
async fn message_over_peer_limit_becomes_dead_letter_and_link_survives() {
    on_each_transport(async |net| {
        let ada = net.node_with(|settings| settings.inbound.max_message = 100_000).await;
        let bob = net.node().await;
        let (mailbox, mut loads) = collector::<Load>();
        let target = bob.resolve(ada.register("/user/loads", mailbox).unwrap()).unwrap();
        let mut letters = bob.dead_letters();
        // No `await` precedes these tells, so the peer's size limit is not known yet.
        for (seq, size) in [(0, 10), (1, 99_000), (2, 200_000), (3, 10), (4, 99_000)] {
            target.tell(&Load::new(seq, size)).unwrap();
        }
        let result = target.ask::<_, Load>(&Load::new(5, 100_001), crate::common::LONG).await;
        assert_eq!(result, Err(AskError::Failed(Reason::TooLarge)));
        let seen: Vec<u64> = loads.take(4).await.iter().map(|load| load.seq).collect();
        assert_eq!(seen, [0, 1, 3, 4]);
        for _ in 0..2 {
            let letter = next_dead_letter(&mut letters).await;
            assert_eq!((letter.reason, letter.count), (Reason::TooLarge, 1));
            assert_eq!(letter.target.as_ref(), Some(target.path()));
        }
        assert_eq!(association(&bob, &ada.address()).activations, 1);
        let refused = target.tell(&Load::new(6, 100_001));
        assert!(matches!(refused, Err(TellError::TooLarge { limit: 100_000, .. })), "{refused:?}");
        until_accounted(&bob, &ada).await;
    })
    .await;
}

#[tokio::test]
async fn full_bulk_lane_refuses_only_large_messages() {
    on_each_transport(async |net| {
        let absent = net.unused_address();
        let bob = net.node_with(|settings| settings.outbox.max_bulk_bytes = 1 << 20).await;
        let resolve = |name: String| bob.resolve(absent.path(&format!("/user/{name}"))).unwrap();
        let small = resolve("small".to_owned());
        let load = Load::new(0, 300_000);
        // Use a separate target for each message, because a target's initial credit allows only a
        // single message to exceed its byte limit.
        let mut large = (0..100).map(|number| resolve(format!("large{number}")).tell(&load));
        assert_eq!(large.by_ref().take_while(Result::is_ok).count(), 4);
        assert_eq!(large.next(), Some(Err(TellError::Full)));
        small.tell(&Load::new(0, 1)).unwrap();
        let snapshot = association(&bob, &absent.address);
        let ordinary = snapshot.queued(Lane::Ordinary);
        let bulk = snapshot.queued(Lane::Bulk);
        assert_eq!((ordinary.frames, bulk.frames, snapshot.queued_frames), (1, 4, 5));
        assert!((1_200_000..1_201_000).contains(&bulk.bytes), "{bulk:?}");
    })
    .await;
}

#[tokio::test]
async fn undeliverable_large_message_is_single_dead_letter() {
    on_each_transport(async |net| {
        let absent = net.unused_address();
        let bob = net
            .node_with(|settings| {
                settings.association.give_up_after = std::time::Duration::from_millis(50)
            })
            .await;
        let mut letters = bob.dead_letters();
        let large = bob.resolve(absent.path("/user/large")).unwrap();
        large.tell(&Load::new(0, 300_000)).unwrap();
        large.tell(&Load::new(1, 10)).unwrap();
        let result = large.ask::<_, Load>(&Load::new(2, 300_000), crate::common::LONG).await;
        assert_eq!(result, Err(AskError::Failed(Reason::Unreachable)));
        for _ in 0..3 {
            let letter = next_dead_letter(&mut letters).await;
            assert_eq!((letter.reason, letter.count), (Reason::Unreachable, 1));
            assert_eq!(letter.target.unwrap().to_string(), absent.path("/user/large"));
            assert_eq!(letter.manifest.as_deref(), Some("bincode:lanes.v1.Load"));
        }
        assert_eq!(bob.stats().dead_letters_total(), 3);
    })
    .await;
}

/// Guarantee: order-across-links.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_break_in_large_message_causes_no_duplicate_or_silent_loss() {
    on_each_transport(async |net| {
        let mut total_lost = 0;
        for cut in (0..40).map(|cut| 5000 + cut * 10_007) {
            let ada = net.node().await;
            let (mailbox, mut loads) = collector::<Load>();
            let path = ada.register("/user/loads", mailbox).unwrap();
            let bob = node_with_breaking_link(&net, cut).await;
            let target = bob.resolve(path).unwrap();
            for (seq, size) in [(0, 140_000), (1, 10), (2, 180_000), (3, 10)] {
                target.tell(&Load::new(seq, size)).unwrap();
            }
            let mut seen: Vec<u64> = Vec::new();
            until("every tell to arrive or be lost", || {
                seen.extend(loads.drain().iter().map(|load| {
                    assert!(load.is_intact());
                    load.seq
                }));
                let lost = bob.stats().possibly_lost;
                let accounted = seen.len() as u64 + lost;
                assert!(accounted <= 4, "{seen:?} arrived and {lost} lost, cut at {cut}");
                accounted == 4
            })
            .await;
            assert!(seen.is_sorted_by(|previous, next| previous < next), "{seen:?}, cut at {cut}");
            assert_eq!(association(&bob, &ada.address()).activations, 1 + u64::from(cut < 320_000));
            total_lost += bob.stats().possibly_lost;
            until_accounted(&bob, &ada).await;
        }
        // Only a message that was completely written to the link can be lost, and few of the cuts
        // cause such a loss.
        assert!(total_lost < 40, "{total_lost} lost");
    })
    .await;
}

#[tokio::test]
async fn interrupted_large_ask_is_answered_over_next_link() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let echo = async |load: Load, cx: &mut Context| cx.reply(&Note { from: 0, seq: load.seq });
        let path = ada.spawn("/user/echo", echo).unwrap().path().clone();
        let bob = node_with_breaking_link(&net, 1_000_000).await;
        let target = bob.resolve(path).unwrap();
        let reply = target.ask::<_, Note>(&Load::new(7, 2_000_000), crate::common::LONG).await;
        assert_eq!(reply, Ok(Note { from: 0, seq: 7 }));
        assert_eq!(association(&bob, &ada.address()).activations, 2);
        assert_eq!(bob.stats().possibly_lost, 0);
    })
    .await;
}

/// Starts a node whose first link breaks after `bytes` bytes have been written.
async fn node_with_breaking_link(net: &Net, bytes: usize) -> Node {
    let left = AtomicUsize::new(bytes);
    let transport = WrappedTransport::over(net, move |link| match left.swap(0, Ordering::SeqCst) {
        0 => link,
        left => {
            let (reader, writer) = link.split();
            Link::new(reader, BreakingWriter { writer, left }, "fragile")
        }
    });
    net.builder_over(transport).start().await.unwrap()
}

/// A writer that accepts `left` bytes and then fails.
struct BreakingWriter<W> {
    writer: W,
    left: usize,
}

impl<W: AsyncWrite + Unpin> AsyncWrite for BreakingWriter<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let len = bytes.len().min(self.left);
        if len == 0 {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let written = Pin::new(&mut self.writer).poll_write(cx, &bytes[..len]);
        if let Poll::Ready(Ok(written)) = written {
            self.left -= written;
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}
