//! Tests of message probes and assertions: true expectations pass, and false expectations fail.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tellwire::address::{Address, Endpoint};
use tellwire::event::Reason;
use tellwire::node::{Delivery, Inbox, Mailbox, MailboxSender, Refused, bounded};
use tellwire::testkit::mailbox::{self, Subject};
use tellwire::testkit::raw::RawPeer;
use tellwire::testkit::{DeadLetters, Network, Probe, eventually, transport};
use tellwire::transport::{InProcessNetwork, Link, Listener, Privacy, Transport, TransportError};
use tellwire::wire::FrameKind;
use tellwire::{Uid, UniqueAddress};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::failing::failure;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Text(String);

tellwire::remote_messages! {
    table TEXTS, codec = tellwire::codec::Bincode;
    "probes.v1.Text" => Text,
}

#[tokio::test(start_paused = true)]
async fn probe_accepts_expected_messages_and_fails_otherwise() {
    let (network, mut probe) = start_with_probe().await;
    let to_probe = network.node(1).unwrap().resolve(probe.path().clone()).unwrap();
    to_probe.tell(&text("one")).unwrap();
    probe.expect(&text("one")).await;
    let pending = tokio::spawn(async move {
        let reply: Text = to_probe.ask(&text("two"), SECOND).await.unwrap();
        (reply, to_probe)
    });
    let envelope = probe.expect_within(&text("two"), SECOND).await;
    envelope.reply.unwrap().reply(&text("back")).unwrap();
    let (reply, to_probe) = pending.await.unwrap();
    assert_eq!(reply, text("back"));
    probe.expect_none(SECOND).await;

    to_probe.tell(&text("unexpected")).unwrap();
    to_probe.tell(&text("unwanted")).unwrap();
    let (mut probe, message) = failure(probe, async |probe: &mut Probe<Text>| {
        probe.expect(&text("other")).await;
    })
    .await;
    assert!(message.contains("unexpected") && message.contains("other"), "{message}");
    eventually("the second message has arrived", SECOND, || {
        network.node(0).unwrap().stats().delivered == 4
    })
    .await;
    probe = fails(probe, async |probe| probe.expect_none(SECOND).await).await;
    probe = fails(probe, async |probe| drop(probe.expect(&text("never")).await)).await;
    probe = fails(probe, async |probe| drop(probe.receive_within(SECOND).await)).await;
    network.crash(0).await.unwrap();
    fails(probe, async |probe| drop(probe.receive().await)).await;
}

#[tokio::test(start_paused = true)]
async fn expect_none_waits_for_full_duration() {
    let (network, mut probe) = start_with_probe().await;
    let start = Instant::now();
    probe.expect_none(SECOND).await;
    network.crash(0).await.unwrap();
    probe.expect_none(SECOND).await;
    assert_eq!(start.elapsed(), 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn eventually_reports_unmet_condition_and_location() {
    let mut polls = 0;
    eventually("the condition was polled three times", SECOND, || {
        polls += 1;
        polls == 3
    })
    .await;
    let ((), message) =
        failure((), async |()| eventually("pigs fly", SECOND, || false).await).await;
    assert!(message.contains("pigs fly") && message.contains("probes.rs"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn dead_letters_are_expected_by_reason() {
    let (network, probe) = start_with_probe().await;
    let node = network.node(0).unwrap();
    let mut letters = DeadLetters::of(&node);
    let unknown = node.resolve("/user/nobody").unwrap();
    unknown.tell(&text("lost")).unwrap();
    let letter = letters.expect(Reason::UnknownPath).await;
    assert_eq!(letter.target.unwrap().local(), "/user/nobody");
    letters.expect_none(SECOND).await;
    unknown.tell(&text("lost")).unwrap();
    letters = fails(letters, async |letters| letters.expect_none(SECOND).await).await;
    unknown.tell(&text("lost")).unwrap();
    letters = fails(letters, async |letters| {
        letters.expect(Reason::MailboxFull).await;
    })
    .await;
    fails(letters, async |letters| {
        letters.expect(Reason::UnknownPath).await;
    })
    .await;
    drop(probe);
}

#[tokio::test(start_paused = true)]
async fn raw_peer_exchanges_frames_whichever_side_chooses_link() {
    for (node, other) in [(0, 1), (1, 0)] {
        let network = Network::pair().await.unwrap();
        let ada = network.node(node).unwrap();
        let mut probe = Probe::<Text>::register(&ada, "/user/probe").unwrap();
        let mut raw = raw(&network, node, other).await;
        raw.join().await;
        raw.tell("/user/probe", "bincode:probes.v1.Text", b"\x02hi").await;
        probe.expect(&text("hi")).await;
        let back = ada.resolve(format!("{}/user/any", network.address(other).unwrap())).unwrap();
        back.tell(&text("ho")).unwrap();
        let tell = raw.expect_tell().await;
        assert_eq!((tell.target.as_str(), tell.payload.as_slice()), ("/user/any", &b"\x02ho"[..]));
        assert_eq!((tell.wire_name.as_str(), tell.correlation), ("bincode:probes.v1.Text", None));
        // The raw peer answers pings while waiting for a frame, which keeps the link alive.
        let gossip = async {
            tokio::time::sleep(9 * SECOND).await;
            ada.gossip(&network.address(other).unwrap(), b"rumour").unwrap();
        };
        let (body, ()) = tokio::join!(raw.expect_frame(FrameKind::GOSSIP), gossip);
        assert_eq!(body, b"rumour");
        raw.send(b"\0\0\0\0 half a frame of length nothing").await;
        raw.expect_end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn raw_peer_panics_if_expected_frame_is_missing() {
    let network = Network::pair().await.unwrap();
    let mut peer = raw(&network, 0, 1).await;
    peer.join().await;
    peer = fails(peer, async |peer| drop(peer.expect_frame(FrameKind::TELL).await)).await;
    network.reset(0, 1).unwrap();
    fails(peer, async |peer| drop(peer.expect_frame(FrameKind::TELL).await)).await;
}

#[tokio::test(start_paused = true)]
async fn network_has_no_transport_for_unknown_node() {
    let network = Network::pair().await.unwrap();
    assert!(network.transport(2).is_err());
}

#[test]
fn built_in_mailboxes_conform() {
    mailbox::conforms(Tokio::new, |number| number);
    mailbox::conforms(BuiltIn::new, |number| text(&number.to_string()));
}

#[test]
fn mailbox_that_violates_contract_fails_conformance() {
    for flaw in [Flaw::Unbounded, Flaw::Lifo, Flaw::FullWhenClosed, Flaw::DropsBatchRefusals] {
        let run = std::panic::catch_unwind(|| {
            mailbox::conforms(|capacity| Flawed::new(flaw, capacity), |number| number);
        });
        assert!(run.is_err(), "{flaw:?} was not detected");
    }
    mailbox::conforms(|capacity| Flawed::new(Flaw::None, capacity), |number| number);
}

#[tokio::test]
async fn transport_that_violates_contract_fails_conformance() {
    let flawed = AnyScheme(InProcessNetwork::new());
    let run = tokio::spawn(transport::conforms(transport::Subject {
        transport: Arc::new(flawed),
        anywhere: "mem://node:0".parse().unwrap(),
        nobody: "mem://Test@node:1".parse().unwrap(),
    }));
    assert!(run.await.unwrap_err().is_panic());
}

/// Returns a network of two nodes, and a probe registered on node 0.
async fn start_with_probe() -> (Network, Probe<Text>) {
    let network = Network::pair().await.unwrap();
    let probe = Probe::register(&network.node(0).unwrap(), "/user/probe").unwrap();
    (network, probe)
}

/// Crashes `other`, and returns a raw peer that has taken its address and dialled `node`.
async fn raw(network: &Network, node: usize, other: usize) -> RawPeer {
    network.crash(other).await.unwrap();
    let claimed_address = UniqueAddress::new(network.address(other).unwrap(), Uid::new(7));
    let transport = network.transport(other).unwrap();
    RawPeer::dial(&transport, &network.address(node).unwrap(), claimed_address).await.unwrap()
}

fn text(text: &str) -> Text {
    Text(text.to_owned())
}

/// Runs an expectation that must fail, and returns `subject`.
async fn fails<S: Send + 'static>(subject: S, run: impl AsyncFnOnce(&mut S)) -> S {
    failure(subject, run).await.0
}

struct Tokio(mpsc::Sender<Delivery<u32>>, mpsc::Receiver<Delivery<u32>>);

impl Tokio {
    fn new(capacity: usize) -> Self {
        let (outbox, inbox) = mpsc::channel(capacity);
        Self(outbox, inbox)
    }
}

impl Subject<u32> for Tokio {
    fn mailbox(&self) -> &dyn Mailbox<u32> {
        &self.0
    }

    fn take(&mut self) -> Option<u32> {
        self.1.try_recv().ok().map(|delivery| delivery.message)
    }

    fn close(&mut self) {
        self.1.close();
    }
}

struct BuiltIn(MailboxSender<Text>, Option<Inbox<Text>>);

impl BuiltIn {
    fn new(capacity: usize) -> Self {
        let (outbox, inbox) = bounded(capacity);
        Self(outbox, Some(inbox))
    }
}

impl Subject<Text> for BuiltIn {
    fn mailbox(&self) -> &dyn Mailbox<Text> {
        &self.0
    }

    fn take(&mut self) -> Option<Text> {
        let receiving = std::pin::pin!(self.1.as_mut()?.recv());
        let mut cx = std::task::Context::from_waker(std::task::Waker::noop());
        match receiving.poll(&mut cx) {
            std::task::Poll::Ready(delivery) => delivery.map(|delivery| delivery.message),
            std::task::Poll::Pending => None,
        }
    }

    fn close(&mut self) {
        self.1 = None;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    Unbounded,
    Lifo,
    FullWhenClosed,
    DropsBatchRefusals,
}

/// A mailbox that violates one requirement of the `Mailbox` contract.
struct Flawed {
    flaw: Flaw,
    capacity: usize,
    /// The queued messages, or `None` once the mailbox is closed.
    queue: Mutex<Option<VecDeque<u32>>>,
}

impl Flawed {
    fn new(flaw: Flaw, capacity: usize) -> Self {
        Self { flaw, capacity, queue: Mutex::new(Some(VecDeque::new())) }
    }
}

impl Mailbox<u32> for Flawed {
    fn try_deliver(&self, delivery: Delivery<u32>) -> Result<(), Refused<u32>> {
        let mut queue = self.queue.lock().unwrap();
        match &mut *queue {
            None if self.flaw == Flaw::FullWhenClosed => Err(Refused::Full(delivery)),
            None => Err(Refused::Gone(delivery)),
            Some(queue) if queue.len() >= self.capacity && self.flaw != Flaw::Unbounded => {
                Err(Refused::Full(delivery))
            }
            Some(queue) if self.flaw == Flaw::Lifo => {
                queue.push_front(delivery.message);
                Ok(())
            }
            Some(queue) => {
                queue.push_back(delivery.message);
                Ok(())
            }
        }
    }

    fn try_deliver_batch(
        &self,
        batch: &mut VecDeque<Delivery<u32>>,
        refused: &mut Vec<Refused<u32>>,
    ) {
        while let Some(delivery) = batch.pop_front() {
            match self.try_deliver(delivery) {
                Err(_) if self.flaw == Flaw::DropsBatchRefusals => {}
                Err(refusal) => refused.push(refusal),
                Ok(()) => {}
            }
        }
    }
}

impl Subject<u32> for Flawed {
    fn mailbox(&self) -> &dyn Mailbox<u32> {
        self
    }

    fn take(&mut self) -> Option<u32> {
        self.queue.lock().unwrap().as_mut()?.pop_front()
    }

    fn close(&mut self) {
        *self.queue.lock().unwrap() = None;
    }
}

/// A faulty transport that accepts addresses with the schemes of other transports.
#[derive(Debug)]
struct AnyScheme(InProcessNetwork);

#[async_trait]
impl Transport for AnyScheme {
    fn scheme(&self) -> &'static str {
        "mem"
    }

    fn privacy(&self) -> Privacy {
        Privacy::Local
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        let endpoint = Endpoint::new("mem", endpoint.host(), endpoint.port()).unwrap();
        self.0.listen(&endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let to = Address::new("mem", to.system(), to.host(), to.port()).unwrap();
        self.0.dial(&to).await
    }
}

const SECOND: Duration = Duration::from_secs(1);
