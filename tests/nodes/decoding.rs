//! Background decoding of large messages. The messages must arrive exactly once and in order,
//! without delaying other traffic.

use std::collections::HashSet;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard};
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use crate::common::{
    BreakableLinks, Double, Doubled, LONG, Net, WrappedTransport, association, collector,
    next_dead_letter, on_each_transport, until, until_accounted, within,
};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tellwire::codec::Bincode;
use tellwire::event::Reason;
use tellwire::node::{AskError, Context};
use tellwire::transport::Link;
use tellwire::{AssociationState, Node, RemoteRef, Settings};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

/// A message whose decoding blocks until its gate is open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Slow {
    seq: u64,
    text: String,
    #[serde(deserialize_with = "pass")]
    gate: u64,
}

/// A message whose serializer counts its calls in `ENCODED`.
#[derive(Debug, Deserialize)]
struct Counted(String);

tellwire::remote_messages! {
    table DECODING, codec = Bincode;
    "decoding.v1.Slow" => Slow,
    "decoding.v1.Counted" => Counted,
}

/// The gates of all tests.
struct Gates {
    state: Mutex<GateState>,
    opened: Condvar,
}

#[derive(Default)]
struct GateState {
    /// The gates that a decoder has reached.
    reached: HashSet<u64>,
    open: HashSet<u64>,
}

/// A test's gate, which opens when dropped if it is still closed.
struct Gate(u64);

impl Slow {
    fn new(seq: u64, gate: u64, size: usize) -> Self {
        Self { seq, gate, text: "x".repeat(size) }
    }
}

impl Serialize for Counted {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The sample that a link makes of the type does not count.
        ENCODED.fetch_add(usize::from(self.0.len() == LARGE), Ordering::SeqCst);
        self.0.serialize(serializer)
    }
}

impl Gate {
    fn new() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(OPEN_GATE);
        Self(LAST.fetch_add(1, Ordering::SeqCst) + 1)
    }

    fn is_reached(&self) -> bool {
        GATES.lock().reached.contains(&self.0)
    }

    fn open(&self) {
        GATES.lock().open.insert(self.0);
        GATES.opened.notify_all();
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.open();
    }
}

impl Gates {
    fn lock(&self) -> MutexGuard<'_, GateState> {
        self.state.lock().unwrap()
    }
}

/// Decodes a gate number, and blocks until the gate is open.
fn pass<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let gate = u64::deserialize(deserializer)?;
    if gate == FAILING_GATE {
        return Err(D::Error::custom("intentional decoding failure"));
    }
    if gate != OPEN_GATE {
        let mut gates = GATES.lock();
        gates.reached.insert(gate);
        let is_closed = |gates: &mut GateState| !gates.open.contains(&gate);
        // Use a timeout, so that the test fails instead of hanging if the link's own task blocks
        // here.
        drop(GATES.opened.wait_timeout_while(gates, Duration::from_secs(20), is_closed).unwrap());
    }
    Ok(gate)
}

/// Spawns an actor on `host` that doubles numbers, and returns a reference for sending from `from`.
fn doubler(host: &Node, from: &Node) -> RemoteRef {
    let double = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    from.resolve(host.spawn("/user/double", double).unwrap().path().clone()).unwrap()
}

/// Asserts that the link still carries other traffic in both directions.
async fn assert_round_trip(double: &RemoteRef) {
    let result = double.ask::<_, Doubled>(&Double(21), Duration::from_secs(10)).await;
    assert_eq!(result, Ok(Doubled(42)));
}

/// Breaks the link of `dialler`, and waits until `dialler` notices. The node redials immediately
/// only if the peer has not acknowledged every message.
async fn break_link(links: &BreakableLinks, dialler: &Node, peer: &Node) {
    links.break_links();
    let has_noticed = || {
        let association = association(dialler, &peer.address());
        association.state != AssociationState::Up || association.activations == 2
    };
    until("the link to break", has_noticed).await;
}

fn sequence_numbers(messages: &[Slow]) -> Vec<u64> {
    messages.iter().map(|message| message.seq).collect()
}

#[tokio::test]
async fn slow_decode_preserves_order_without_blocking_other_actors() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let gate = Gate::new();
        let double = doubler(&ada, &bob);
        let (mailbox, mut messages) = collector::<Slow>();
        let slow = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        slow.tell(&Slow::new(0, gate.0, LARGE)).unwrap();
        for (seq, size) in [(1, 10), (2, LARGE), (3, 10)] {
            slow.tell(&Slow::new(seq, OPEN_GATE, size)).unwrap();
        }
        until("the message to be decoded", || gate.is_reached()).await;
        until("the later messages to arrive", || ada.stats().tells_received >= 4).await;
        assert_round_trip(&double).await;
        assert!(messages.drain().is_empty(), "no message may overtake");
        gate.open();
        assert_eq!(sequence_numbers(&messages.take(4).await), [0, 1, 2, 3]);
        until_accounted(&bob, &ada).await;
        assert_eq!(ada.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test]
async fn slow_decode_applies_backpressure_to_its_senders() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let gate = Gate::new();
        let double = doubler(&ada, &bob);
        let (mailbox, mut messages) = collector::<Slow>();
        let slow = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        let number = gate.0;
        let sending = tokio::spawn(async move {
            for seq in 0..30 {
                slow.send(&Slow::new(seq, number, LARGE)).await.unwrap();
            }
        });
        // A window of 16 MiB holds 16 messages, and one more message may exceed the window.
        until("the window to fill", || ada.stats().tells_received >= 16).await;
        assert_round_trip(&double).await;
        assert!(ada.stats().tells_received <= 19, "{} tells arrived", ada.stats().tells_received);
        gate.open();
        assert_eq!(sequence_numbers(&messages.take(30).await), (0..30).collect::<Vec<_>>());
        within("the sender", sending).await.unwrap();
        until_accounted(&bob, &ada).await;
        assert_eq!(ada.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test]
async fn message_being_decoded_survives_link_loss() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let (transport, links) = WrappedTransport::breaking(&net);
        let bob = net.builder_over(transport).start().await.unwrap();
        let gate = Gate::new();
        let double = doubler(&ada, &bob);
        let (mailbox, mut messages) = collector::<Slow>();
        let slow = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        slow.tell(&Slow::new(0, gate.0, LARGE)).unwrap();
        slow.tell(&Slow::new(1, OPEN_GATE, LARGE)).unwrap();
        until("both messages to arrive", || ada.stats().tells_received == 2).await;
        break_link(&links, &bob, &ada).await;
        assert_round_trip(&double).await;
        slow.tell(&Slow::new(2, OPEN_GATE, 10)).unwrap();
        slow.tell(&Slow::new(3, OPEN_GATE, LARGE)).unwrap();
        until("the other messages to arrive", || ada.stats().tells_received == 5).await;
        assert!(messages.drain().is_empty());
        gate.open();
        assert_eq!(sequence_numbers(&messages.take(4).await), [0, 1, 2, 3]);
        until_accounted(&bob, &ada).await;
        assert_eq!(bob.stats().possibly_lost, 0);
    })
    .await;
}

#[tokio::test]
async fn actor_stop_dead_letters_messages_being_decoded() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let gate = Gate::new();
        let actor = ada.spawn("/user/slow", async |_: Slow, _: &mut Context| {}).unwrap();
        let slow = bob.resolve(actor.path().clone()).unwrap();
        let mut letters = ada.dead_letters();
        slow.tell(&Slow::new(0, gate.0, LARGE)).unwrap();
        let ask = Slow::new(1, gate.0, LARGE);
        let asking = async { slow.ask::<_, Slow>(&ask, LONG).await };
        let stopping = async {
            until("both messages to arrive", || ada.stats().tells_received == 2).await;
            actor.stop();
        };
        let (result, ()) = tokio::join!(asking, stopping);
        assert_eq!(result, Err(AskError::Failed(Reason::ActorStopped)));
        for _ in 0..2 {
            let letter = next_dead_letter(&mut letters).await;
            assert_eq!((letter.reason, letter.count), (Reason::ActorStopped, 1));
            assert_eq!(letter.manifest.as_deref(), Some("bincode:decoding.v1.Slow"));
        }
        gate.open();
        until_accounted(&bob, &ada).await;
    })
    .await;
}

#[tokio::test]
async fn shutdown_accounts_for_messages_being_decoded() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let gate = Gate::new();
        let (mailbox, mut messages) = collector::<Slow>();
        let slow = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        slow.tell(&Slow::new(0, gate.0, LARGE)).unwrap();
        until("decoding to start", || gate.is_reached()).await;
        let stopping = async { ada.shutdown(Duration::from_millis(100)).await };
        let opening = async {
            until("the dead letter", || ada.stats().dead_letters_total() == 1).await;
            gate.open();
        };
        tokio::join!(stopping, opening);
        assert_eq!(ada.stats().dead_letters, [(Reason::ActorStopped, 1)]);
        assert!(messages.remaining().await.is_empty());
        assert_eq!(ada.stats().delivered, 0);
    })
    .await;
}

#[tokio::test]
async fn undecodable_large_message_is_refused_like_small_one() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut messages) = collector::<Slow>();
        let slow = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
        let mut letters = bob.dead_letters();
        slow.tell(&Slow::new(0, FAILING_GATE, LARGE)).unwrap();
        let letter = next_dead_letter(&mut letters).await;
        assert_eq!((letter.reason, letter.count), (Reason::Undecodable, 1));
        assert_eq!(letter.refused_by, Some(ada.address()));
        assert_eq!(letter.target.as_ref(), Some(slow.path()));
        assert_eq!(ada.stats().dead_letters, [(Reason::Undecodable, 1)]);
        let result = slow.ask::<_, Slow>(&Slow::new(1, FAILING_GATE, LARGE), LONG).await;
        assert_eq!(result, Err(AskError::Failed(Reason::Undecodable)));
        slow.tell(&Slow::new(2, OPEN_GATE, LARGE)).unwrap();
        assert_eq!(messages.next().await.seq, 2);
        until_accounted(&bob, &ada).await;
        assert_eq!(bob.stats().refused_by_peers, [(Reason::Undecodable, 1)]);
        assert_eq!(association(&bob, &ada.address()).activations, 1);
    })
    .await;
}

#[tokio::test]
async fn slow_reply_decode_blocks_no_traffic_and_survives_link_loss() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let (transport, links) = WrappedTransport::breaking(&net);
        let bob = net.builder_over(transport).start().await.unwrap();
        let gate = Gate::new();
        let double = doubler(&ada, &bob);
        let grow = async |small: Slow, cx: &mut Context| {
            let gate = small.text.parse().unwrap();
            cx.reply(&Slow::new(small.seq, gate, LARGE))
        };
        let grower = bob.resolve(ada.spawn("/user/grow", grow).unwrap().path().clone()).unwrap();
        let ask = Slow { seq: 7, gate: OPEN_GATE, text: gate.0.to_string() };
        let asking = async { grower.ask::<_, Slow>(&ask, LONG).await };
        let meanwhile = async {
            until("the reply to be decoded", || gate.is_reached()).await;
            assert_round_trip(&double).await;
            break_link(&links, &bob, &ada).await;
            assert_round_trip(&double).await;
            gate.open();
        };
        let (reply, ()) = tokio::join!(asking, meanwhile);
        assert_eq!(reply.map(|reply| reply.seq), Ok(7));
    })
    .await;
}

#[tokio::test]
async fn blocked_sender_encodes_message_once() {
    let net = Net::Tcp;
    let mut settings = Settings::local();
    settings.outbox.max_bulk_bytes = 64 * 1024;
    let ada = net.node().await;
    let bob = net.builder().settings(settings).start().await.unwrap();
    let (mailbox, mut messages) = collector::<Counted>();
    let target = bob.resolve(ada.register("/user/counted", mailbox).unwrap()).unwrap();
    let message = Counted("x".repeat(LARGE));
    for _ in 0..50 {
        target.send(&message).await.unwrap();
    }
    assert!(messages.take(50).await.iter().all(|received| received.0.len() == LARGE));
    assert_eq!(ENCODED.load(Ordering::SeqCst), 50);
}

/// Runs on a single thread, so that a writer that does not yield delays all other tasks.
#[tokio::test]
async fn writer_yields_even_if_link_never_blocks() {
    let (transport, bytes_written) = unbounded_transport();
    let bob = Node::builder(crate::common::SYSTEM).listen("tcp://127.0.0.1:0").transport(transport);
    let ada = Net::Tcp.node().await;
    let bob = bob.start().await.unwrap();
    let (mailbox, mut messages) = collector::<Slow>();
    let target = bob.resolve(ada.register("/user/slow", mailbox).unwrap()).unwrap();
    target.tell(&Slow::new(0, OPEN_GATE, 10)).unwrap();
    messages.next().await;
    target.tell(&Slow::new(1, OPEN_GATE, 8 * LARGE)).unwrap();
    let mut max_burst = 0;
    while messages.try_next().is_none() {
        max_burst = max_burst.max(bytes_written.swap(0, Ordering::SeqCst));
        tokio::task::yield_now().await;
    }
    assert!(max_burst < LARGE / 2, "{max_burst} bytes were written without yielding");
}

/// Returns a TCP transport whose dialled links never block their writer, and a counter of the bytes
/// written.
fn unbounded_transport() -> (WrappedTransport, Arc<AtomicUsize>) {
    let bytes_written = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&bytes_written);
    let transport = WrappedTransport::over(&Net::Tcp, move |link| {
        let (reader, mut writer) = link.split();
        let (sender, mut pieces) = mpsc::unbounded_channel::<Vec<u8>>();
        tokio::spawn(async move {
            while let Some(piece) = pieces.recv().await {
                if writer.write_all(&piece).await.is_err() {
                    return;
                }
            }
        });
        Link::new(reader, UnboundedWriter { sender, bytes_written: Arc::clone(&counted) }, "greedy")
    });
    (transport, bytes_written)
}

/// A writer that accepts all bytes immediately, and passes them to a background task.
struct UnboundedWriter {
    sender: mpsc::UnboundedSender<Vec<u8>>,
    bytes_written: Arc<AtomicUsize>,
}

impl AsyncWrite for UnboundedWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut TaskContext<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.bytes_written.fetch_add(bytes.len(), Ordering::SeqCst);
        let sent = self.sender.send(bytes.to_vec());
        Poll::Ready(sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

static GATES: LazyLock<Gates> =
    LazyLock::new(|| Gates { state: Mutex::default(), opened: Condvar::new() });
static ENCODED: AtomicUsize = AtomicUsize::new(0);
/// The gate that is always open. It is the number in the sample that a link makes of the type.
const OPEN_GATE: u64 = 1;
/// A gate number that makes decoding fail.
const FAILING_GATE: u64 = u64::MAX;
/// A message size far above the limit for decoding inline on the link's reader task.
const LARGE: usize = 1 << 20;
