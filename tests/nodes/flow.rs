//! Tests of flow control (backpressure).
//!
//! A slow actor slows down only its own senders. No message is lost or reordered, and all queues
//! stay bounded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::common::{
    Double, Doubled, LONG, Net, Note, Recorder, Text, WrappedTransport, association, collector,
    on_each_transport, until, until_accounted, within,
};
use tellwire::event::Reason;
use tellwire::node::{
    Actor, AskError, Context, Delivery, Inbox, Mailbox, Refused, TellError, WhenFull, bounded,
};
use tellwire::{Node, RemoteRef, Settings};

/// A slow actor that counts the messages received out of order.
struct SlowActor {
    next: Arc<AtomicU64>,
    out_of_order: Arc<AtomicU64>,
}

impl SlowActor {
    fn new() -> (Self, Arc<AtomicU64>, Arc<AtomicU64>) {
        let next = Arc::default();
        let out_of_order = Arc::default();
        (
            Self { next: Arc::clone(&next), out_of_order: Arc::clone(&out_of_order) },
            next,
            out_of_order,
        )
    }
}

impl Actor<Note> for SlowActor {
    async fn receive(&mut self, note: Note, _: &mut Context) {
        let expected = self.next.fetch_add(1, Ordering::Relaxed);
        self.out_of_order.fetch_add(u64::from(note.seq != expected), Ordering::Relaxed);
        if expected % 1000 == 0 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

fn note(seq: u64) -> Note {
    Note { from: 0, seq }
}

async fn send(target: &RemoteRef, numbers: std::ops::Range<u64>) {
    let sending = async {
        for seq in numbers {
            target.send(&note(seq)).await.unwrap();
        }
    };
    within("the sender", sending).await;
}

/// Sends tells until `tell` returns `Full`, and returns the number of accepted tells.
fn tell_until_full(target: &RemoteRef, from: u64) -> u64 {
    let first_rejected = (from..from + 1_000_000).find(|seq| match target.tell(&note(*seq)) {
        Ok(()) => false,
        Err(error) => {
            assert_eq!(error, TellError::Full);
            true
        }
    });
    first_rejected.expect("`tell` never returned `Full`") - from
}

/// Receives messages from `inbox`, and asserts that their sequence numbers match `numbers`.
async fn expect_notes(inbox: &mut Inbox<Note>, numbers: std::ops::Range<u64>) {
    for seq in numbers {
        let delivery = within("the next message", inbox.recv()).await.unwrap();
        assert_eq!(delivery.message.seq, seq);
    }
}

fn small_limits(capacity: usize, max_held: usize) -> Settings {
    let mut settings = Settings::local();
    settings.inbound.mailbox_capacity = capacity;
    settings.outbox.max_held_frames = max_held;
    settings
}

/// Guarantee: backpressure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_actor_receives_all_messages_of_fast_sender_in_order() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (slow, handled, out_of_order) = SlowActor::new();
        let path = ada.spawn::<Note, _>("/user/slow", slow).unwrap().path().clone();
        send(&bob.resolve(path).unwrap(), 0..MESSAGE_COUNT).await;
        until("the actor to handle all messages", || {
            handled.load(Ordering::Relaxed) == MESSAGE_COUNT
        })
        .await;
        assert_eq!(out_of_order.load(Ordering::Relaxed), 0);
        until_accounted(&bob, &ada).await;
        assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_local_actor_applies_backpressure() {
    let settings = small_limits(100, 100);
    let ada = Net::Tcp.builder().settings(settings).start().await.unwrap();
    let (slow, handled, out_of_order) = SlowActor::new();
    let path = ada.spawn::<Note, _>("/user/slow", slow).unwrap().path().clone();
    send(&ada.resolve(path).unwrap(), 0..50_000).await;
    until("the actor to handle all messages", || handled.load(Ordering::Relaxed) == 50_000).await;
    assert_eq!(out_of_order.load(Ordering::Relaxed), 0);
    assert_eq!(ada.stats().dead_letters_total(), 0);
}

/// Guarantee: backpressure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn target_without_credit_does_not_block_others_on_same_link() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(20, 100)).start().await.unwrap();
        let bob = net.builder().settings(small_limits(20, 100)).start().await.unwrap();
        let (mailbox, mut inbox) = bounded::<Note>(10);
        let slow = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        let (mailbox, mut fast_notes) = collector::<Note>();
        let fast = bob.resolve(ada.register("/user/fast", mailbox).unwrap()).unwrap();
        let double = async |Double(n): Double, cx: &mut Context| cx.reply(&Doubled(2 * n));
        let doubler = bob.resolve(ada.spawn("/user/double", double).unwrap().path()).unwrap();

        let mut sent = tell_until_full(&slow, 0);
        for round in 0..20 {
            send(&fast, round * 500..(round + 1) * 500).await;
            let Doubled(reply) = doubler.ask(&Double(round), LONG).await.unwrap();
            assert_eq!(reply, 2 * round);
            sent += tell_until_full(&slow, sent);
        }
        let seen: Vec<u64> = fast_notes.take(10_000).await.iter().map(|note| note.seq).collect();
        assert_eq!(seen, (0..10_000).collect::<Vec<_>>());
        let limit = 10 + (256 + 20) + 100;
        assert!((256 + 100..=limit).contains(&sent), "{sent} tells were accepted");
        assert!(association(&bob, &ada.address()).held.frames >= 100);

        // A waiting sender resumes as the actor drains its mailbox.
        let waiting = tokio::spawn(async move { send(&slow, sent..sent + 1000).await });
        expect_notes(&mut inbox, 0..sent + 1000).await;
        waiting.await.unwrap();
        assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backlog_of_many_senders_stays_within_documented_bound() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(64, 1000)).start().await.unwrap();
        let (mailbox, mut inbox) = bounded::<Note>(64);
        let path = ada.register("/user/slow", mailbox).unwrap();
        let double = async |Double(n): Double, cx: &mut Context| cx.reply(&Doubled(2 * n));
        let double = ada.spawn("/user/double", double).unwrap().path().clone();
        let mut bobs = Vec::new();
        let mut sent = 0;
        for _ in 0..8 {
            let bob = net.builder().settings(small_limits(64, 1000)).start().await.unwrap();
            let slow = bob.resolve(&path).unwrap();
            sent += tell_until_full(&slow, 0);
            bobs.push((bob, slow));
        }
        for round in 0..20 {
            for (bob, slow) in &bobs {
                // The ask uses the same lane as the tells, so the reply proves that all tells with
                // credit have arrived.
                let _: Doubled =
                    bob.resolve(&double).unwrap().ask(&Double(round), LONG).await.unwrap();
                sent += tell_until_full(slow, 0);
            }
            let held = ada.stats().tells_received - (round + 1) * 8;
            assert!(held <= 64 + 64 + 8 * 256, "{held} messages are buffered");
        }
        let mut received = 0;
        while received < sent {
            within("the next message", inbox.recv()).await.unwrap();
            received += 1;
        }
        assert_eq!(ada.stats().dead_letters_total(), 0);
        assert!(bobs.iter().all(|(bob, _)| bob.stats().dead_letters_total() == 0));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_links_do_not_leak_credit() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(32, 50)).start().await.unwrap();
        let (transport, wires) = WrappedTransport::breaking(&net);
        let mut settings = small_limits(32, 50);
        settings.association.backoff_min = Duration::from_millis(1);
        settings.association.backoff_max = Duration::from_millis(5);
        let bob = net.builder_over(transport).settings(settings).start().await.unwrap();
        let (mailbox, mut inbox) = bounded::<Note>(8);
        let slow = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        let sender = slow.clone();
        let sending = tokio::spawn(async move { send(&sender, 0..20_000).await });
        let mut last = None;
        let mut received = 0;
        for round in 1..=20 {
            for _ in 0..200 {
                let delivery = within("the next message", inbox.recv()).await.unwrap();
                assert!(last < Some(delivery.message.seq), "out of order");
                last = Some(delivery.message.seq);
                received += 1;
            }
            wires.break_links();
            until("another link", || association(&bob, &ada.address()).activations > round).await;
        }
        let drain = async {
            while !sending.is_finished() || association(&bob, &ada.address()).queued_frames > 0 {
                let next = tokio::time::timeout(Duration::from_millis(50), inbox.recv()).await;
                received += u64::from(matches!(next, Ok(Some(_))));
            }
        };
        within("the remaining messages", drain).await;
        // The full credit window must still be available. If the broken links had leaked credit,
        // the initial grant would have been used up long ago.
        let first = bob.stats().tells_sent;
        let sending = tokio::spawn(async move { send(&slow, 0..5000).await });
        while received < first + 5000 - bob.stats().possibly_lost {
            within("the next message", inbox.recv()).await.unwrap();
            received += 1;
        }
        sending.await.unwrap();
        until_accounted(&bob, &ada).await;
        assert_eq!(ada.stats().dead_letters_total(), 0);
        assert_eq!(received, ada.stats().delivered);
    })
    .await;
}

/// The queued messages may exceed the credit that the new incarnation has granted.
#[tokio::test]
async fn backpressure_applies_to_messages_queued_during_peer_restart() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut notes) = collector::<Note>();
        let slow = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        send(&slow, 0..1_000).await;
        notes.take(1_000).await;
        let address = ada.address();
        drop(ada);
        until("the link to be gone", || association(&bob, &address).up_since.is_none()).await;
        for seq in 1_000..2_000 {
            slow.tell(&note(seq)).unwrap();
        }

        let ada = net.restart(&address).await;
        let (mailbox, mut inbox) = bounded::<Note>(10);
        ada.register("/user/slow", mailbox).unwrap();
        expect_notes(&mut inbox, 1_000..2_000).await;
        assert_eq!(ada.stats().dead_letters, []);
    })
    .await;
}

#[tokio::test]
async fn stopped_actor_unblocks_senders_with_dead_letters() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(16, 50)).start().await.unwrap();
        let bob = net.builder().settings(small_limits(16, 50)).start().await.unwrap();
        let stuck = async |_: Note, _: &mut Context| std::future::pending::<()>().await;
        let actor = ada.spawn("/user/stuck", stuck).unwrap();
        let target = bob.resolve(actor.path()).unwrap();
        let sent = tell_until_full(&target, 0);
        let sending = tokio::spawn(async move { send(&target, sent..sent + 5000).await });
        until("the mailbox to be full", || ada.stats().tells_received >= 256).await;
        assert!(ada.unregister(actor.path()).unwrap());
        within("the sender", sending).await.unwrap();
        until_accounted(&bob, &ada).await;
        assert!(ada.stats().dead_letters_for(Reason::ActorStopped) > 0);
        let undelivered = ada.stats().dead_letters_for(Reason::ActorStopped)
            + ada.stats().dead_letters_for(Reason::MailboxGone)
            + ada.stats().dead_letters_for(Reason::UnknownPath);
        assert_eq!(undelivered, ada.stats().dead_letters_total());
        assert_eq!(undelivered + ada.stats().delivered, bob.stats().tells_sent);
    })
    .await;
}

#[tokio::test]
async fn tells_to_unknown_path_never_wait_for_credit() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let unknown = bob.resolve(ada.path("/user/nobody")).unwrap();
        send(&unknown, 0..20_000).await;
        until("all tells to become dead letters", || {
            ada.stats().dead_letters_for(Reason::UnknownPath) == 20_000
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn ask_waits_for_full_mailbox_until_timeout() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(4, 50)).start().await.unwrap();
        let bob = net.builder().settings(small_limits(4, 50)).start().await.unwrap();
        let (mailbox, mut inbox) = bounded::<Double>(1);
        let target = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        let mut sent = 0;
        while target.tell(&Double(sent)).is_ok() && sent < 280 {
            sent += 1;
        }
        // Wait for the link. Without a link, the ask would fail with `Unreached` instead of
        // `Timeout`.
        until("the first tell to arrive", || ada.stats().tells_received > 0).await;
        let timeout = Duration::from_millis(30);
        let late = target.ask::<_, Doubled>(&Double(999), timeout).await;
        assert_eq!(late, Err(AskError::Timeout(timeout)));
        let asking = async { target.ask::<_, Doubled>(&Double(1000), LONG).await.unwrap() };
        let answering = async {
            loop {
                let Delivery { message, envelope, .. } = inbox.recv().await.unwrap();
                if let Some(reply) = envelope.reply {
                    drop(reply.reply(&Doubled(message.0 * 2)));
                }
                if message == Double(1000) {
                    return;
                }
            }
        };
        let (reply, ()) = within("the reply", async { tokio::join!(asking, answering) }).await;
        assert_eq!(reply, Doubled(2000));
    })
    .await;
}

#[tokio::test]
async fn messages_waiting_for_credit_fail_when_peer_stops() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(4, 500)).start().await.unwrap();
        let bob = net.builder().settings(small_limits(4, 500)).start().await.unwrap();
        let (mailbox, _inbox) = bounded::<Note>(1);
        let target = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        for seq in 0..600 {
            target.tell(&note(seq)).unwrap();
        }
        let asking = tokio::spawn(async move { target.ask::<_, Note>(&note(600), LONG).await });
        until("all messages with credit to arrive", || {
            let held = association(&bob, &ada.address()).queued_frames as u64;
            let arrived = ada.stats().tells_received;
            arrived > 0 && held > 300 && arrived + held == 601
        })
        .await;
        // The deadline leaves the node time to send its final frames, even on a busy machine.
        within("the shutdown", ada.shutdown(Duration::from_secs(3))).await;
        // The shutdown discards the backlog, so some of the held messages may still get credit. The
        // reason for the ask's failure therefore varies.
        let result = within("the answer", asking).await.unwrap();
        assert!(matches!(result, Err(AskError::Failed(_))), "{result:?}");
        // The mailbox accepted a single tell. The sender is notified of the other 599 tells, and
        // possibly of the ask.
        let refused = || bob.stats().refused_by_peers.iter().map(|(_, count)| count).sum::<u64>();
        let undelivered = || refused() + bob.stats().dead_letters_total();
        until("the sender to learn of the undelivered messages", || undelivered() >= 599).await;
        assert_eq!(association(&bob, &ada.address()).queued_frames, 0);
        assert_eq!(ada.stats().delivered, 1);
        assert!(undelivered() <= 600, "{:?}", bob.stats());
    })
    .await;
}

#[tokio::test]
async fn shutdown_flushes_messages_waiting_for_credit() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(4, 5000)).start().await.unwrap();
        let bob = net.builder().settings(small_limits(4, 5000)).start().await.unwrap();
        let (mailbox, mut inbox) = bounded::<Note>(10);
        let target = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        for seq in 0..3000 {
            target.tell(&note(seq)).unwrap();
        }
        let shutdown = bob.shutdown(Duration::from_secs(20));
        let (report, ()) = tokio::join!(shutdown, expect_notes(&mut inbox, 0..3000));
        assert_eq!((report.unflushed, report.in_time), (0, true));
    })
    .await;
}

/// A mailbox that holds a single message and does not signal when capacity becomes available.
struct SingleSlotMailbox(std::sync::Mutex<Option<u64>>);

impl Mailbox<Note> for Arc<SingleSlotMailbox> {
    fn try_deliver(&self, delivery: Delivery<Note>) -> Result<(), Refused<Note>> {
        let mut slot = self.0.lock().unwrap();
        if slot.is_some() {
            return Err(Refused::Full(delivery));
        }
        *slot = Some(delivery.message.seq);
        Ok(())
    }
}

#[tokio::test]
async fn custom_mailbox_that_returns_full_applies_backpressure() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let slot = Arc::new(SingleSlotMailbox(std::sync::Mutex::new(None)));
        let path = ada.register::<Note, _>("/user/hatch", Arc::clone(&slot)).unwrap();
        let (channel, mut notes) = tokio::sync::mpsc::channel::<Note>(3);
        let other = ada.register::<Note, _>("/user/channel", channel).unwrap();
        let slot_ref = bob.resolve(path).unwrap();
        let channel_ref = bob.resolve(other).unwrap();
        for seq in 0..200 {
            slot_ref.tell(&note(seq)).unwrap();
        }
        for seq in 0..2000 {
            channel_ref.tell(&note(seq)).unwrap();
        }
        for seq in 0..2000 {
            assert_eq!(within("the next message", notes.recv()).await, Some(note(seq)));
        }
        for seq in 0..200 {
            until("the slot to be filled", || slot.0.lock().unwrap().is_some()).await;
            assert_eq!(slot.0.lock().unwrap().take(), Some(seq));
        }
        assert_eq!(ada.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test]
async fn when_full_refuse_drops_newest_without_backpressure() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut inbox) = bounded::<Note>(10);
        let registration = ada.registration("/user/lossy").accept::<Note, _>(mailbox);
        let path = registration.when_full(WhenFull::Refuse).register().unwrap();
        send(&bob.resolve(path).unwrap(), 0..20_000).await;
        until_accounted(&bob, &ada).await;
        assert_eq!(ada.stats().dead_letters, [(Reason::MailboxFull, 19_990)]);
        expect_notes(&mut inbox, 0..10).await;
    })
    .await;
}

#[tokio::test]
async fn full_mailbox_preserves_order_across_message_types() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(5, 100)).start().await.unwrap();
        let bob = net.node().await;
        let (record, mut seen) = collector::<u64>();
        let actor = ada.actor("/user/both", Recorder(Box::new(record)));
        let actor = actor.accept::<Note>().accept::<Text>().spawn().unwrap();
        let target = bob.resolve(actor.path()).unwrap();
        for seq in 0..3000 {
            match seq % 3 {
                0 => target.send(&Text(seq.to_string())).await.unwrap(),
                _ => target.send(&note(seq)).await.unwrap(),
            }
        }
        assert_eq!(seen.take(3000).await, (0..3000).collect::<Vec<u64>>());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backpressure_applies_to_targets_outside_dictionary() {
    on_each_transport(async |net| {
        let ada = net.builder().settings(small_limits(8, 500)).start().await.unwrap();
        let bob = net.builder().settings(small_limits(8, 500)).start().await.unwrap();
        fill_dictionary(&bob, &ada).await;
        let (mailbox, mut inbox) = bounded::<Note>(4);
        let target = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        let sent = tell_until_full(&target, 0);
        assert!((500 + 256..=500 + 256 + 8 + 4).contains(&sent), "{sent} tells were accepted");
        let sending = tokio::spawn(async move { send(&target, sent..sent + 3000).await });
        expect_notes(&mut inbox, 0..sent + 3000).await;
        sending.await.unwrap();
        assert_eq!(ada.stats().dead_letters_for(Reason::MailboxFull), 0);
    })
    .await;
}

async fn fill_dictionary(from: &Node, to: &Node) {
    for number in 0..1100 {
        let unknown = from.resolve(to.path(format!("/user/n{number}"))).unwrap();
        unknown.send(&note(0)).await.unwrap();
    }
    until("all tells to become dead letters", || to.stats().dead_letters_total() == 1100).await;
}

const MESSAGE_COUNT: u64 = 200_000;

#[tokio::test]
async fn backlog_from_short_lived_clients_is_bounded() {
    let node = Net::Tcp.node_with(|settings| settings.inbound.max_held_bytes = 256 << 10).await;
    let (mailbox, _inbox) = bounded::<Text>(1);
    node.register("/user/stuck", mailbox).unwrap();
    let (mailbox, mut inbox) = bounded::<Text>(1);
    node.register("/user/well", mailbox).unwrap();
    let tell = async |to: &str| {
        let client = Node::builder(node.address().system()).client().start().await.unwrap();
        let actor = client.resolve(format!("{}{to}", node.address())).unwrap();
        actor.send(&Text("x".repeat(150 << 10))).await.unwrap();
        client.shutdown(LONG).await;
    };
    for _ in 0..20 {
        tell("/user/stuck").await;
    }
    // The mailbox holds the first message. The next 14 fill the node-wide backlog limit of 2 MiB
    // (eight times `max_held_bytes`), so the last 5 are refused.
    until("the excess messages to be refused", || {
        node.stats().dead_letters_for(Reason::MailboxFull) == 5
    })
    .await;
    tell("/user/well").await;
    within("a message to the actor with free capacity", inbox.recv()).await.unwrap();
}
