//! Shared test helpers: nodes on each transport, and functions that wait for a condition with a
//! timeout.
#![allow(dead_code, reason = "each test binary uses only part of this file")]

pub(crate) mod diagnostics;
mod either;
pub(crate) mod log;
pub(crate) mod members;
#[cfg(feature = "tls")]
pub(crate) mod pki;
pub(crate) mod sample_pdus;
mod wrapped;

use std::fmt;
use std::future::Future;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::address::Address;
use tellwire::event::{DeadLetter, NodeEvent};
use tellwire::node::{
    AskError, AssociationSnapshot, DeadLetterStream, Encoded, EventStream, NodeBuilder, Observed,
    StartError,
};
use tellwire::testkit::{reserve_endpoint, reserve_port};
use tellwire::transport::{InProcessNetwork, Transport, TransportError};
use tellwire::{Node, Settings};
use tokio::sync::mpsc;

#[allow(unused_imports, reason = "each test binary uses only part of this file")]
pub(crate) use either::Recorder;
#[allow(unused_imports, reason = "each test binary uses only part of this file")]
pub(crate) use wrapped::{BreakableLinks, WrappedTransport};

/// A message with a sender id and a sequence number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) from: u32,
    pub(crate) seq: u64,
}

/// A second message type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Text(pub(crate) String);

/// A request to double a number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Double(pub(crate) u64);

/// The reply to `Double`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Doubled(pub(crate) u64);

tellwire::remote_messages! {
    /// The messages that every node in these tests accepts.
    pub(crate) table COMMON, codec = tellwire::codec::Bincode;
    "test.v1.Note" => Note,
    "test.v1.Text" => Text,
    "test.v1.Double" => Double,
    "test.v1.Doubled" => Doubled,
}

/// The transport used by a test. All transports must provide the same guarantees.
#[derive(Debug, Clone)]
pub(crate) enum Net {
    Tcp,
    #[cfg(feature = "tls")]
    Tls(tellwire::transport::Tls),
    #[cfg(feature = "quic")]
    Quic(tellwire::transport::Quic),
    Mem(InProcessNetwork),
}

/// Runs a test once over each transport.
pub(crate) async fn on_each_transport<F: AsyncFn(Net)>(test: F) {
    let nets = [
        Net::Tcp,
        Net::Mem(InProcessNetwork::new()),
        #[cfg(feature = "tls")]
        Net::tls(),
        #[cfg(feature = "quic")]
        Net::quic(),
    ];
    for net in nets {
        // Shown only when the test fails.
        eprintln!("over {net:?}");
        within("the whole test", test(net)).await;
    }
}

impl Net {
    /// Returns a network whose nodes share one certificate.
    #[cfg(feature = "tls")]
    pub(crate) fn tls() -> Self {
        Self::Tls(tellwire::transport::Tls::new(identity()))
    }

    /// Returns a QUIC network whose nodes share a certificate.
    #[cfg(feature = "quic")]
    pub(crate) fn quic() -> Self {
        Self::Quic(tellwire::transport::Quic::new(identity()))
    }

    /// Returns a builder for a node on a reserved port, with short timeouts.
    pub(crate) fn builder(&self) -> NodeBuilder {
        self.builder_at(self.reserve_endpoint())
    }

    /// Returns a builder for a node at an endpoint.
    pub(crate) fn builder_at(&self, endpoint: impl ToString) -> NodeBuilder {
        self.builder_for_system(SYSTEM, endpoint)
    }

    /// Returns a builder for a node of a system at an endpoint.
    pub(crate) fn builder_for_system(&self, system: &str, endpoint: impl ToString) -> NodeBuilder {
        self.add_transport(Node::builder(system).listen(endpoint).settings(Settings::local()))
    }

    /// Adds this network's transport to `builder`.
    pub(crate) fn add_transport(&self, builder: NodeBuilder) -> NodeBuilder {
        match self {
            Self::Tcp => builder,
            #[cfg(feature = "tls")]
            Self::Tls(tls) => builder.transport(tls.clone()),
            #[cfg(feature = "quic")]
            Self::Quic(quic) => builder.transport(quic.clone()),
            Self::Mem(network) => builder.transport(network.clone()),
        }
    }

    /// Starts a node.
    pub(crate) async fn node(&self) -> Node {
        self.builder().start().await.unwrap()
    }

    /// Starts a node with settings modified by `change`.
    pub(crate) async fn node_with(&self, change: impl FnOnce(&mut Settings)) -> Node {
        let mut settings = Settings::local();
        change(&mut settings);
        self.builder().settings(settings).start().await.unwrap()
    }

    /// Starts two nodes.
    pub(crate) async fn pair(&self) -> (Node, Node) {
        (self.node().await, self.node().await)
    }

    /// Starts a node at the address of a node that has just stopped, retrying until the stopped
    /// node has closed its socket. The address must be reserved, as those from `builder` are.
    pub(crate) async fn restart(&self, address: &Address) -> Node {
        self.restart_with(address, |builder| builder).await
    }

    /// Restarts a node like `restart`, and applies `configure` to the builder.
    pub(crate) async fn restart_with(
        &self,
        address: &Address,
        configure: impl Fn(NodeBuilder) -> NodeBuilder,
    ) -> Node {
        let starting = async {
            loop {
                match configure(self.builder_at(address.endpoint())).start().await {
                    Err(StartError::Transport(TransportError::AddressInUse { .. })) => {
                        pause().await
                    }
                    started => return started.unwrap(),
                }
            }
        };
        within("the port to be free", starting).await
    }

    /// Returns an address without a listener. The port stays reserved until the test ends.
    pub(crate) fn unused_address(&self) -> UnusedAddress {
        let is_in_process = matches!(self, Self::Mem(_));
        let (host, port) =
            if is_in_process { ("nobody", 1) } else { ("127.0.0.1", reserve_port()) };
        UnusedAddress { address: Address::new(self.scheme(), SYSTEM, host, port).unwrap() }
    }

    /// Returns a builder for a node on a reserved port that uses the given transport.
    pub(crate) fn builder_over(&self, transport: impl Transport) -> NodeBuilder {
        let builder = Node::builder(SYSTEM).listen(self.reserve_endpoint());
        builder.settings(Settings::local()).transport(transport)
    }

    /// Returns an endpoint to listen on. No other test gets the port, even after the node stops.
    pub(crate) fn reserve_endpoint(&self) -> String {
        let is_in_process = matches!(self, Self::Mem(_));
        if is_in_process { "mem://node:0".to_owned() } else { reserve_endpoint(self.scheme()) }
    }

    pub(crate) fn scheme(&self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            #[cfg(feature = "tls")]
            Self::Tls(_) => "tls",
            #[cfg(feature = "quic")]
            Self::Quic(_) => "quic",
            Self::Mem(_) => "mem",
        }
    }
}

/// Returns `Settings::local()` with long connect, handshake and drain timeouts, so that a busy
/// machine does not cause a link to close.
pub(crate) fn long_link_timeouts() -> Settings {
    let mut settings = Settings::local();
    let links = &mut settings.association;
    (links.connect_timeout, links.handshake_timeout, links.drain_timeout) = (LONG, LONG, LONG);
    settings
}

/// Returns a TLS identity that trusts only its own, newly created certificate authority.
#[cfg(feature = "tls")]
fn identity() -> tellwire::transport::Identity {
    pki::Authority::new("the tests").identity(&["127.0.0.1"])
}

/// An address at which no node accepts connections.
#[derive(Debug)]
pub(crate) struct UnusedAddress {
    pub(crate) address: Address,
}

impl UnusedAddress {
    /// Returns the full path of an actor at this address.
    pub(crate) fn path(&self, local: &str) -> String {
        format!("{}{local}", self.address)
    }
}

/// The receiver for the messages delivered to a [`collector`] mailbox.
pub(crate) struct Collected<M>(mpsc::UnboundedReceiver<M>);

/// Returns an unbounded mailbox and the receiver of its messages.
pub(crate) fn collector<M: Send + 'static>()
-> (impl Fn(M) + Clone + Send + Sync + 'static, Collected<M>) {
    let (tx, rx) = mpsc::unbounded_channel();
    // Sending fails if the test has already dropped the receiver, which is allowed.
    (move |message| drop(tx.send(message)), Collected(rx))
}

impl<M: fmt::Debug> Collected<M> {
    /// Waits for the next message.
    pub(crate) async fn next(&mut self) -> M {
        within("the next message", self.0.recv()).await.unwrap()
    }

    /// Returns the next message if it has already arrived.
    pub(crate) fn try_next(&mut self) -> Option<M> {
        self.0.try_recv().ok()
    }

    /// Waits for the next `count` messages.
    pub(crate) async fn take(&mut self, count: usize) -> Vec<M> {
        let mut taken = Vec::with_capacity(count);
        while taken.len() < count {
            taken.push(self.next().await);
        }
        taken
    }

    /// Returns all messages that have arrived so far.
    pub(crate) fn drain(&mut self) -> Vec<M> {
        std::iter::from_fn(|| self.0.try_recv().ok()).collect()
    }

    /// Waits until all clones of the mailbox are dropped, and returns the remaining messages.
    pub(crate) async fn remaining(&mut self) -> Vec<M> {
        let mut messages = Vec::new();
        while let Some(message) = within("the mailboxes to close", self.0.recv()).await {
            messages.push(message);
        }
        messages
    }
}

/// Sends an ask to a system service on the node `to`, with the same service on `from` as the
/// sender.
pub(crate) async fn ask_service(
    (from, to): (&Node, &Node),
    (service, message): (&str, &str),
    content: &impl Serialize,
    timeout: Duration,
) -> Result<Encoded, AskError> {
    let path = format!("/system/{service}");
    let target = from.resolve(to.path(path.as_str()).unwrap()).unwrap();
    let target = target.sent_by(&path.parse().unwrap());
    let bytes = bincode::serde::encode_to_vec(content, bincode::config::standard()).unwrap();
    target.ask_encoded(&format!("bincode:tellwire.v1.{message}"), &bytes, timeout).await
}

/// Waits for the next dead letter.
pub(crate) async fn next_dead_letter(letters: &mut DeadLetterStream) -> DeadLetter {
    match within("a dead letter", letters.next()).await {
        Some(Observed::Item(letter)) => letter,
        other => panic!("expected a dead letter, got {other:?}"),
    }
}

/// Skips events until `pick` returns `Some`, and returns the value.
pub(crate) async fn event<T>(events: &mut EventStream, pick: impl Fn(NodeEvent) -> Option<T>) -> T {
    loop {
        match within("an event", events.next()).await {
            Some(Observed::Item(event)) => {
                if let Some(picked) = pick(event) {
                    return picked;
                }
            }
            other => panic!("expected an event, got {other:?}"),
        }
    }
}

/// Returns the association of `node` with `peer`.
pub(crate) fn association(node: &Node, peer: &Address) -> AssociationSnapshot {
    let mut all = node.associations().into_iter();
    all.find(|association| association.address == *peer).unwrap()
}

/// Waits until every tell from `sender` has been delivered at `receiver` or has become a dead
/// letter on either node.
pub(crate) async fn until_accounted(sender: &Node, receiver: &Node) {
    let balance = || {
        let from = sender.stats();
        let to = receiver.stats();
        let letters = from.dead_letters_total() + to.dead_letters_total();
        (from.tells_sent, to.delivered + letters)
    };
    until(&format!("all tells from {sender:?} to {receiver:?} to be accounted for"), || {
        let (sent, accounted) = balance();
        assert!(
            accounted <= sent,
            "more deliveries and dead letters than tells: {accounted} > {sent}"
        );
        accounted == sent
    })
    .await;
}

/// Polls until `predicate` returns true. Use this function for conditions without a notification.
pub(crate) async fn until(description: &str, mut predicate: impl FnMut() -> bool) {
    let polling = async {
        while !predicate() {
            pause().await;
        }
    };
    within(description, polling).await;
}

/// Awaits `future`, and panics if it takes longer than `WAIT_TIMEOUT`.
pub(crate) async fn within<T>(description: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(WAIT_TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("timed out after {WAIT_TIMEOUT:?} waiting for {description}"),
    }
}

/// Returns the encoded `Terminated` message for the actor at `path`.
pub(crate) fn encode_terminated(path: &str) -> Vec<u8> {
    let path = [&[u8::try_from(path.len()).unwrap()], path.as_bytes()].concat();
    [path, vec![2]].concat()
}

/// Lets other tasks run before the next check.
async fn pause() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// The system name of the nodes in these tests.
pub(crate) const SYSTEM: &str = "Test";
/// The timeout for each wait. Far longer than any test needs, so that a hang fails with a message.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// A timeout that must never expire during a test.
pub(crate) const LONG: Duration = Duration::from_secs(90);
