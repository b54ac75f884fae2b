//! Fuzz target for an association: a handshake on a single link, followed by arbitrary frames.
//!
//! The target is a real node behind an in-process link. The node runs on a single thread in virtual
//! time, so timers cause no delay.

use std::cell::{Cell, RefCell};
use std::io;
use std::time::Duration;

use serde::Serialize;
use tellwire::codec::{Bincode, Codec};
use tellwire::node::{Delivery, GossipSink, Stats, WhenFull};
use tellwire::transport::{InProcessNetwork, Transport};
use tellwire::wire::{self, FrameKind, HelloPrefix};
use tellwire::{Node, Settings, UniqueAddress};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

use super::Verdict;

tellwire::remote_messages! {
    pub(super) table LETTERS, codec = Bincode;
    "fuzz.v1.Letter" => Letter,
    "fuzz.v1.Form" => Form,
}

/// A short text message for an actor.
#[derive(Debug, Serialize, serde::Deserialize)]
pub(super) struct Letter(pub(super) String);

/// A message with fields, which the node converts if the peer describes another layout.
#[derive(Debug, Serialize, serde::Deserialize)]
struct Form {
    name: String,
    #[serde(default)]
    answers: Vec<u32>,
}

/// Sends the input to a node over a new link, then closes the link.
///
/// The first byte selects the mode:
///
/// - If bit 0 is set, no handshake is sent, and the remaining input is the entire stream. Otherwise
///   the remaining input follows a valid handshake.
/// - If bit 1 is set, the node chooses the link. Otherwise the peer chooses.
/// - The other bits determine the number of pieces in which the remaining input is written.
pub fn association(bytes: &[u8]) -> Verdict {
    let Some((mode, frames)) = bytes.split_first() else { return Verdict::Refused };
    HARNESS.with(|harness| harness.runtime.block_on(harness.run_input(*mode, frames)))
}

/// The node shared by all inputs. Each generated handshake uses a new peer address.
struct Harness {
    runtime: Runtime,
    network: InProcessNetwork,
    node: Node,
    peer_count: Cell<u32>,
    /// The node's metrics after the previous input.
    stats: RefCell<Stats>,
}

impl Harness {
    fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime");
        let network = InProcessNetwork::new();
        let node = runtime.block_on(node(&network));
        let stats = RefCell::new(node.stats());
        Self { runtime, network, node, peer_count: Cell::default(), stats }
    }

    async fn run_input(&self, mode: u8, frames: &[u8]) -> Verdict {
        let link = self.network.dial(&self.node.address()).await.expect("the node listens");
        let (mut reader, mut writer) = link.split();
        // The write may fail, because the node is allowed to close the link.
        let is_sent = self.send(mode, frames, &mut writer).await.is_ok();
        let mut bytes_read = 0;
        let mut buffer = [0; 1024];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            bytes_read += length;
        }
        assert!(
            bytes_read <= 1024 + 8 * frames.len(),
            "{bytes_read} bytes in response to {}",
            frames.len()
        );
        // Wait until the node gives up on the peer, so that the node can evict the peer at the peer
        // limit.
        tokio::time::sleep(2 * GIVE_UP_AFTER).await;
        let after = self.node.stats();
        let before = self.stats.replace(after.clone());
        assert_tells_accounted(&before, &after);
        let is_delivered = is_sent && after.delivered > before.delivered;
        if is_delivered { Verdict::Accepted } else { Verdict::Refused }
    }

    async fn send(
        &self,
        mode: u8,
        frames: &[u8],
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        if mode & 1 == 0 {
            let peer = self.peer_count.replace(self.peer_count.get().wrapping_add(1));
            let host = if mode & 2 == 0 { "a" } else { "z" };
            writer.write_all(&handshake(&format!("mem://Fuzz@{host}{peer:08x}:1"))).await?;
        }
        for piece in frames.chunks(1 + frames.len() / (1 + usize::from(mode >> 2))) {
            writer.write_all(piece).await?;
            tokio::task::yield_now().await;
        }
        writer.shutdown().await
    }
}

/// Asserts that every received tell was delivered or became a dead letter.
fn assert_tells_accounted(before: &Stats, after: &Stats) {
    let accounted = |stats: &Stats| stats.delivered + stats.dead_letters_total();
    let received = after.tells_received - before.tells_received;
    assert_eq!(received, accounted(after) - accounted(before), "{before:?} {after:?}");
}

/// Starts a node with four mailboxes: `/a` accepts every letter, `/d` accepts every form, `/f` is
/// full after one letter, and `/g` is closed.
async fn node(network: &InProcessNetwork) -> Node {
    let mut settings = Settings::default();
    // Each input iterates over all known peers, so keep the limit low.
    settings.inbound.max_peers = 4;
    settings.association.give_up_after = GIVE_UP_AFTER;
    settings.association.backoff_min = 100 * GIVE_UP_AFTER;
    let builder = Node::builder(SYSTEM).listen(NODE).transport(network.clone());
    let node = builder.settings(settings).codecs(LETTERS).gossip(NullGossipSink).start().await;
    let node = node.expect("a node in memory");
    let (full, full_receiver) = mpsc::channel::<Delivery<Letter>>(1);
    let (closed, _) = mpsc::channel::<Delivery<Letter>>(1);
    // The closure owns the receiver of `/f`, which must outlive this function.
    let any = move |_: Letter| assert!(!full_receiver.is_closed());
    node.register::<Letter, _>("/a", any).expect("a free path");
    node.register::<Form, _>("/d", |_: Form| {}).expect("a free path");
    // With backpressure, messages for the full mailbox would be held indefinitely, and the metrics
    // for an input would not balance.
    let registration =
        node.registration("/f").accept::<Letter, _>(full).when_full(WhenFull::Refuse);
    registration.register().expect("a free path");
    node.register::<Letter, _>("/g", closed).expect("a free path");
    node
}

/// Encodes a valid handshake, which works regardless of which side chooses the link.
pub(super) fn handshake(from: &str) -> Vec<u8> {
    let activate = (2_u8, 1_u64, 0_u64);
    [hello(from), frame(FrameKind::CONTROL, &encode_bincode(&activate))].concat()
}

/// Encodes the `HELLO` frame of the peer at the address `from`.
pub(super) fn hello(from: &str) -> Vec<u8> {
    let mut body = Vec::new();
    HelloPrefix { min_version: 1, max_version: 1 }.encode(&mut body);
    let seen: Option<(u64, u64)> = None;
    let to = "mem://Fuzz@node:5";
    let identity = (from.to_owned(), 7_u64, checksum(from, 7));
    body.extend(encode_bincode(&(identity, to.to_owned(), 1_u32 << 20, 0_u64, seen)));
    frame(FrameKind::HELLO, &body)
}

/// Computes the handshake's FNV-1a checksum of an address and a UID.
fn checksum(address: &str, uid: u64) -> u32 {
    let bytes = address.bytes().chain(uid.to_be_bytes());
    bytes.fold(0x811c_9dc5, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Encodes a frame.
pub(super) fn frame(kind: FrameKind, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mark = wire::begin(&mut out, kind);
    out.extend_from_slice(body);
    wire::finish(&mut out, mark, usize::MAX).expect("a length");
    out
}

/// Encodes a value in the bincode configuration used for messages and PDUs.
pub(super) fn encode_bincode<T: Serialize + serde::de::DeserializeOwned>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    Bincode::encode(value, &mut out).expect("the value is encodable");
    out
}

/// A gossip sink that discards its input.
struct NullGossipSink;

impl GossipSink for NullGossipSink {
    fn receive(&self, _: &UniqueAddress, _: &[u8]) {}
}

thread_local! {
    static HARNESS: Harness = Harness::new();
}

/// The minimum value of `association.give_up_after`.
const GIVE_UP_AFTER: Duration = Duration::from_millis(10);
const SYSTEM: &str = "Fuzz";
const NODE: &str = "mem://node:5";
