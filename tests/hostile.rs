//! Tests with hostile and faulty peers. Such a peer must lose its own link without affecting other
//! peers.
//!
//! Each test runs its own node and a raw protocol client. The tests run over TCP, and again over
//! TLS and QUIC.

#[path = "hostile/chunks.rs"]
mod chunks;
#[path = "hostile/codecs.rs"]
mod codecs;
#[path = "hostile/credit.rs"]
mod credit;
#[path = "hostile/descriptors.rs"]
mod descriptors;
#[path = "hostile/gossip.rs"]
mod gossip;
#[path = "hostile/handshake.rs"]
mod handshake;
#[path = "hostile/identity.rs"]
mod identity;
#[path = "hostile/links.rs"]
mod links;
#[path = "common/log.rs"]
mod log;
#[path = "hostile/memory.rs"]
mod memory;
#[path = "hostile/messages.rs"]
mod messages;
#[path = "hostile/outdated.rs"]
mod outdated;
#[path = "common/raw.rs"]
mod raw;
#[path = "hostile/registry.rs"]
mod registry;
#[path = "common/sample_pdus.rs"]
mod sample_pdus;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};
use tellwire::codec::Bincode;
use tellwire::event::{DeadLetter, NodeEvent, Reason};
use tellwire::node::{
    Context, DeadLetterStream, Delivery, EventStream, GossipSink, NodeBuilder, Observed,
};
use tellwire::{Node, Settings, UniqueAddress};
use tokio::sync::mpsc;

use crate::raw::{WAIT_TIMEOUT, with_timeout};

/// A valid message, which the node must always deliver.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Note {
    text: String,
}

/// A recursive type whose nesting depth is controlled by the input.
#[derive(Serialize, Deserialize)]
struct Nest(Option<Box<Nest>>);

/// A list of elements that occupy no bytes on the wire.
#[derive(Serialize, Deserialize)]
struct Units(Vec<()>);

/// A list of elements that each have their own length prefix.
#[derive(Serialize, Deserialize)]
struct Texts(Vec<String>);

/// A message that counts how often it is decoded.
#[derive(Serialize)]
struct Counted;

/// A message whose decoder panics.
#[derive(Serialize)]
struct PanicsOnDecode;

/// A message whose conversion to the actor's message type panics.
#[derive(Serialize, Deserialize)]
struct PanicsOnConversion;

impl<'de> Deserialize<'de> for Counted {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <()>::deserialize(deserializer)?;
        DECODED.fetch_add(1, Ordering::Relaxed);
        Ok(Self)
    }
}

impl<'de> Deserialize<'de> for PanicsOnDecode {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        panic!("a decoder that panics")
    }
}

impl From<PanicsOnConversion> for Note {
    fn from(_: PanicsOnConversion) -> Self {
        panic!("a conversion that panics")
    }
}

/// A gossip sink that panics on the input `scandal`.
struct PanickingGossipSink;

impl GossipSink for PanickingGossipSink {
    fn receive(&self, _: &UniqueAddress, pdu: &[u8]) {
        assert_ne!(pdu, b"scandal", "a gossip sink that panics");
    }
}

tellwire::remote_messages! {
    table HOSTILE, codec = Bincode;
    "hostile.v1.Note" => Note { schema = 0x07 },
    "hostile.v1.Nest" => Nest,
    "hostile.v1.Units" => Units,
    "hostile.v1.Texts" => Texts,
    "hostile.v1.Counted" => Counted,
    "hostile.v1.Bomb" => PanicsOnDecode { by_position },
    "hostile.v1.Fuse" => PanicsOnConversion,
}

static DECODED: AtomicU32 = AtomicU32::new(0);

const NOTE: &str = "bincode:hostile.v1.Note";
const NOTES: &str = "/user/notes";

/// The node under test, with its received notes, dead letters and events.
struct Target {
    node: Node,
    notes: mpsc::Receiver<Delivery<Note>>,
    dead_letters: DeadLetterStream,
    events: EventStream,
}

impl Target {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    async fn start_with(configure: impl FnOnce(&mut Settings)) -> Self {
        Self::start_from(raw::builder(), configure).await
    }

    /// Starts a node with a mailbox for notes and an echo actor.
    async fn start_from(builder: NodeBuilder, configure: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = Settings::default();
        configure(&mut settings);
        let builder = builder.settings(settings).gossip(PanickingGossipSink);
        let node = builder.codecs(HOSTILE).start().await.expect("a node on loopback");
        let (sender, notes) = mpsc::channel(4096);
        node.register::<Note, _>(NOTES, sender).expect("a free path");
        let echo = async |note: Note, cx: &mut Context| cx.reply(&note);
        node.spawn("/user/echo", echo).expect("a free path");
        let dead_letters = node.dead_letters();
        let events = node.events();
        Self { node, notes, dead_letters, events }
    }

    /// Waits for the next note, and asserts that its text is `text`.
    async fn expect_note(&mut self, text: &str) -> Delivery<Note> {
        let delivery = with_timeout(self.notes.recv()).await.expect("the node runs");
        assert_eq!(delivery.message.text, text);
        delivery
    }

    /// Waits for the next dead letter.
    async fn dead_letter(&mut self) -> DeadLetter {
        match with_timeout(self.dead_letters.next()).await {
            Some(Observed::Item(letter)) => letter,
            other => panic!("expected a dead letter, got {other:?}"),
        }
    }

    /// Waits for the next event that satisfies `predicate`.
    async fn event(&mut self, predicate: impl Fn(&NodeEvent) -> bool) -> NodeEvent {
        loop {
            match with_timeout(self.events.next()).await {
                Some(Observed::Item(event)) if predicate(&event) => return event,
                Some(_) => {}
                None => panic!("the node has stopped"),
            }
        }
    }

    /// Returns the number of dead letters with the given reason.
    fn dead_letter_count(&self, reason: Reason) -> u64 {
        self.node.stats().dead_letters_for(reason)
    }

    /// Asserts that a well-behaved peer gets a reply, regardless of how often the peer has to
    /// redial.
    async fn assert_serves_healthy_peer(&self) {
        let healthy = HealthyPeer::start().await;
        healthy.ask_echo(&self.node, 1).await;
    }
}

/// A well-behaved peer.
struct HealthyPeer(Node);

impl HealthyPeer {
    async fn start() -> Self {
        let mut settings = Settings::default();
        settings.association.backoff_min = Duration::from_millis(5);
        settings.association.backoff_max = Duration::from_millis(50);
        let builder = raw::builder().settings(settings);
        Self(builder.codecs(HOSTILE).start().await.expect("a node on loopback"))
    }

    /// Sends `times` asks to the node's echo actor, and checks every reply.
    async fn ask_echo(&self, node: &Node, times: u32) {
        let echo = self.0.resolve(node.path("/user/echo")).expect("a path");
        for number in 0..times {
            let note = Note { text: number.to_string() };
            let reply: Note = echo.ask(&note, WAIT_TIMEOUT).await.expect("a reply");
            assert_eq!(reply, note);
        }
    }
}

#[cfg(feature = "tls")]
#[test]
fn again_over_tls() {
    again_over("tls");
}

#[cfg(feature = "quic")]
#[test]
fn again_over_quic() {
    again_over("quic");
}

/// Reruns all tests over another transport, except the tests that depend on TCP sockets.
#[cfg(feature = "tls")]
fn again_over(scheme: &str) {
    let skipped = ["again_over", "descriptors", "pongs_for_a_peer_that_does_not_read"];
    let mut command = std::process::Command::new(std::env::current_exe().expect("this program"));
    let command = command.args(skipped.iter().flat_map(|test| ["--skip", test]));
    let output = command.env(raw::TRANSPORT, scheme).output().expect("a process");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// Returns the address of an unrelated node.
fn unrelated_address() -> String {
    raw::address_at(9).replace("127.0.0.1", "127.0.0.9")
}

/// Encodes a tell of a note to the mailbox of the node under test.
fn note(text: &str) -> Vec<u8> {
    raw::tell(NOTES, NOTE, &payload(text))
}

fn payload(text: &str) -> Vec<u8> {
    raw::encode(&Note { text: text.to_owned() })
}
