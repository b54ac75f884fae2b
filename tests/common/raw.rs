//! Raw protocol client, which can send arbitrary bytes to a node at any time. The client uses TCP,
//! or the transport named by the environment variable [`TRANSPORT`].
//!
//! The PDUs are duplicated here as separate types, so that the tests detect changes to the
//! handshake format. Every wait times out after [`WAIT_TIMEOUT`].

use std::future::Future;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tellwire::event::Reason;
use tellwire::node::NodeBuilder;
use tellwire::transport::{Link, Listener, TcpSettings, TcpTransport, Transport};
use tellwire::wire::{
    self, Define, Dictionary, FrameDecoder, FrameKind, HelloPrefix, ReplyHeader, TellHeader,
    TextId, TextRef,
};
use tellwire::{Address, Node};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Mirrors the identity of an incarnation, which is sent with a checksum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "(String, u64, u32)", from = "(String, u64, u32)")]
pub(crate) struct Unique {
    /// The node's address.
    pub(crate) address: String,
    /// The incarnation's UID.
    pub(crate) uid: u64,
}

impl From<Unique> for (String, u64, u32) {
    fn from(Unique { address, uid }: Unique) -> Self {
        let bytes = address.bytes().chain(uid.to_be_bytes());
        let add = |sum: u32, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        let sum = bytes.fold(0x811c_9dc5, add);
        (address, uid, sum)
    }
}

impl From<(String, u64, u32)> for Unique {
    fn from((address, uid, _): (String, u64, u32)) -> Self {
        Self { address, uid }
    }
}

/// Mirrors the body of a `HELLO` frame, after the prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The dialler's identity.
    pub(crate) from: Unique,
    /// The dialled address.
    pub(crate) to: String,
    /// The size of the largest message that the dialler accepts.
    pub(crate) max_message: u32,
    /// The fingerprint of the dialler's message registry.
    pub(crate) registry: u64,
    /// The acceptor's UID and the activation generation that the dialler saw last.
    pub(crate) seen: Option<(u64, u64)>,
}

/// Mirrors the reply to a `Hello`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The negotiated protocol version.
    pub(crate) version: u8,
    /// The acceptor's identity.
    pub(crate) from: Unique,
    /// The size of the largest message that the acceptor accepts.
    pub(crate) max_message: u32,
    /// The fingerprint of the acceptor's message registry.
    pub(crate) registry: u64,
}

/// Mirrors the control PDUs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Control {
    /// Accepts the handshake.
    Welcome(Welcome),
    /// Refuses the handshake.
    Refuse(Refusal),
    /// Selects this link as the active link of the association.
    Activate { generation: u64, received: u64 },
    /// Requests a `Pong` as a liveness check.
    Ping { nonce: u64, received: u64 },
    /// Answers a `Ping`.
    Pong { nonce: u64, received: u64 },
    /// Acknowledges frames.
    Received { received: u64 },
    /// Ends the association.
    Goodbye,
    /// Fails an ask.
    AskFailed { correlation: u64, reason: Reason },
    /// Summarizes messages that could not be delivered.
    Refused { reason: Reason, count: u64, target: String, manifest: String },
    /// Lists the message types that the sender's registry accepts.
    Codecs { lines: String, rest: Rest },
    /// Grants flow control credit.
    Credit { grants: Vec<Grant> },
    /// Reports how much each credit account had received when the link started.
    Standing { accounts: Vec<((u64, u64), Grant)>, is_last: bool },
    /// Names the targets that may not use the credit of a shared account.
    Stalled { account: u16, paths: Vec<String> },
}

/// Mirrors the marker that follows each part of a `Codecs` list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Rest {
    /// Another part follows.
    More,
    /// The list is complete.
    Nothing,
    /// The sender may also accept types that are not listed.
    Unlisted,
}

/// Mirrors a credit grant: the account number, then the limits in messages and bytes.
pub(crate) type Grant = (u16, (u64, u64));

/// Mirrors the reasons for refusing a handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    /// The nodes have no protocol version in common.
    Version { min: u8, max: u8 },
    /// The node belongs to another system.
    System { system: String },
    /// The `Hello` was addressed to another node.
    WrongTarget { address: String },
    /// The dialler claims the node's own address.
    OwnAddress,
    /// The incarnation was replaced.
    StaleIncarnation,
    /// The incarnation is quarantined.
    Quarantined,
    /// The node is shutting down.
    Stopping,
    /// The node has reached its peer limit.
    TooManyPeers,
    /// Another live node has the same UID.
    UidTaken,
    /// The certificate does not cover the claimed address.
    Certificate { claimed: String, names: String },
}

/// A tell received from a node, with its dictionary ids resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReceivedTell {
    /// The path of the target actor.
    pub(crate) target: String,
    /// The wire name of the message type.
    pub(crate) wire_name: String,
    /// The correlation id, if the message is an ask.
    pub(crate) correlation: Option<u64>,
    /// The encoded message.
    pub(crate) payload: Vec<u8>,
}

/// A raw link to a node, on which the test controls every byte.
pub(crate) struct RawLink {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    decoder: FrameDecoder,
    dictionary: Dictionary,
    /// The identity that this client claims.
    pub(crate) identity: Unique,
    /// The address of the node at the other end.
    pub(crate) node: Address,
}

impl RawLink {
    /// Connects to the node without sending anything.
    pub(crate) async fn connect(node: &Node, identity: Unique) -> Self {
        Self::connect_over(&*transport(), node, identity).await
    }

    /// Connects over TCP with a socket receive buffer of `buffer_bytes` bytes.
    pub(crate) async fn connect_with_receive_buffer(
        node: &Node,
        identity: Unique,
        buffer_bytes: NonZeroU32,
    ) -> Self {
        let mut settings = TcpSettings::default();
        settings.receive_buffer = Some(buffer_bytes);
        Self::connect_over(&TcpTransport::with_settings(settings), node, identity).await
    }

    async fn connect_over(transport: &dyn Transport, node: &Node, identity: Unique) -> Self {
        let address = node.address();
        let link = with_timeout(transport.dial(&address)).await.expect("the node listens");
        Self::from_link(link, address, identity)
    }

    /// Connects and completes the handshake, regardless of which side chooses the link.
    pub(crate) async fn join(node: &Node, identity: Unique) -> Self {
        let mut raw = Self::connect(node, identity).await;
        raw.send(&raw.hello().frame()).await;
        raw.read_welcome().await;
        raw.activate(1).await;
        raw
    }

    /// Accepts a link dialled by the node.
    pub(crate) async fn accept(listener: &mut dyn Listener, node: &Node, uid: u64) -> Self {
        let link = with_timeout(listener.accept()).await.expect("the node dials");
        Self::from_link(link, node.address(), Unique { address: address_of(listener), uid })
    }

    fn from_link(link: Link, node: Address, identity: Unique) -> Self {
        let (reader, writer) = link.split();
        let decoder = FrameDecoder::default();
        let dictionary = Dictionary::new();
        Self { reader, writer, decoder, dictionary, identity, node }
    }

    /// Returns a valid `Hello`.
    pub(crate) fn hello(&self) -> Hello {
        let from = self.identity.clone();
        let to = self.node.to_string();
        Hello { from, to, max_message: 1 << 20, registry: 0, seen: None }
    }

    /// Returns a valid `Welcome`.
    pub(crate) fn welcome(&self) -> Welcome {
        Welcome { version: 1, from: self.identity.clone(), max_message: 1 << 20, registry: 0 }
    }

    /// Returns whether this client chooses the link, which is the case if it has the lower address.
    pub(crate) fn is_chooser(&self) -> bool {
        self.identity.address.parse::<Address>().expect("an address") < self.node
    }

    /// Performs this client's side of the `Activate` exchange.
    pub(crate) async fn activate(&mut self, generation: u64) {
        if self.is_chooser() {
            self.send(&Control::Activate { generation, received: 0 }.frame()).await;
            self.expect_activate().await;
        } else {
            let generation = self.expect_activate().await;
            self.send(&Control::Activate { generation, received: 0 }.frame()).await;
        }
    }

    /// Sends bytes, and panics if the write fails.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        assert!(self.try_send(bytes).await, "failed to write to the node");
    }

    /// Sends bytes, and returns whether the write succeeded. The write can fail if the node has
    /// closed the link.
    pub(crate) async fn try_send(&mut self, bytes: &[u8]) -> bool {
        let sending = async {
            self.writer.write_all(bytes).await?;
            self.writer.flush().await
        };
        with_timeout(sending).await.is_ok()
    }

    /// Shuts down the write half of the link, so that the node reads EOF after the bytes sent so
    /// far.
    pub(crate) async fn finish(&mut self) {
        with_timeout(self.writer.shutdown()).await.expect("the socket is open");
    }

    /// Reads the next frame. Returns `None` if the link closes or breaks.
    pub(crate) async fn next(&mut self) -> Option<(FrameKind, Vec<u8>)> {
        with_timeout(self.next_without_timeout()).await
    }

    /// Reads the next control PDU, skipping `Ping`, `Credit`, `Received` and all other frame kinds.
    /// Returns `None` if the link closes.
    pub(crate) async fn control(&mut self) -> Option<Control> {
        loop {
            let (kind, body) = self.next().await?;
            if kind == FrameKind::CONTROL {
                match decode(&body) {
                    // The node can send these PDUs at any time.
                    Control::Ping { .. } | Control::Credit { .. } | Control::Received { .. } => {}
                    pdu => return Some(pdu),
                }
            }
        }
    }

    /// Reads the node's `Hello`.
    pub(crate) async fn read_hello(&mut self) -> Hello {
        let (kind, body) = self.next().await.expect("a Hello");
        assert_eq!(kind, FrameKind::HELLO);
        let (prefix, body) = HelloPrefix::parse(&body).expect("a prefix");
        // A node offers the secret of its user, if that exists, only in plaintext.
        let max_version = if self.node.scheme() == "tcp" { 2 } else { 1 };
        assert!(prefix.min_version == 1 && prefix.max_version <= max_version, "{prefix:?}");
        decode(body)
    }

    /// Reads the node's `Welcome`.
    pub(crate) async fn read_welcome(&mut self) -> Welcome {
        match self.control().await {
            Some(Control::Welcome(welcome)) => welcome,
            other => panic!("expected a Welcome, got {other:?}"),
        }
    }

    /// Reads the node's refusal, and asserts that the link then closes without a reset.
    pub(crate) async fn read_refusal(&mut self) -> Refusal {
        match self.control().await {
            Some(Control::Refuse(refusal)) => {
                self.assert_closed_cleanly().await;
                refusal
            }
            other => panic!("expected a Refuse, got {other:?}"),
        }
    }

    /// Reads frames until the node sends a tell, and returns the tell.
    pub(crate) async fn read_tell(&mut self) -> ReceivedTell {
        loop {
            let (kind, body) = self.next().await.expect("a tell");
            if kind == FrameKind::DEFINE {
                let define = Define::parse(&body).expect("a definition");
                self.dictionary.define(define.id, define.text).expect("a new definition");
            } else if kind == FrameKind::TELL {
                let (header, payload) = TellHeader::parse(&body).expect("a tell");
                let resolve = |text| self.dictionary.resolve(text).expect("a text").to_owned();
                return ReceivedTell {
                    target: resolve(header.target),
                    wire_name: resolve(header.manifest),
                    correlation: header.correlation,
                    payload: payload.to_vec(),
                };
            }
        }
    }

    /// Reads until the link closes or breaks.
    pub(crate) async fn wait_closed(&mut self) {
        with_timeout(async { while self.next_without_timeout().await.is_some() {} }).await;
    }

    /// Returns whether the link closes or breaks within `timeout`.
    pub(crate) async fn closes_within(&mut self, timeout: Duration) -> bool {
        let closed = async { while self.next_without_timeout().await.is_some() {} };
        tokio::time::timeout(timeout, closed).await.is_ok()
    }

    async fn assert_closed_cleanly(&mut self) {
        let read = with_timeout(self.reader.read(&mut [0])).await;
        assert_eq!(read.expect("no reset"), 0, "the link must close after a Refuse");
    }

    /// Reads the node's `Activate`. Answers the `Ping` with which the node checks that a new
    /// incarnation is alive.
    async fn expect_activate(&mut self) -> u64 {
        loop {
            let (kind, body) = self.next().await.expect("an Activate");
            assert_eq!(kind, FrameKind::CONTROL);
            match decode(&body) {
                Control::Activate { generation, .. } => return generation,
                Control::Ping { nonce, .. } => {
                    self.send(&Control::Pong { nonce, received: 0 }.frame()).await;
                }
                // Refers to tells from a previous incarnation.
                Control::Refused { .. } => {}
                other => panic!("expected an Activate, got {other:?}"),
            }
        }
    }

    async fn next_without_timeout(&mut self) -> Option<(FrameKind, Vec<u8>)> {
        loop {
            if let Some(frame) = self.decoder.next_frame().expect("the node's frames are valid") {
                return Some((frame.kind, frame.body.to_vec()));
            }
            match self.reader.read(self.decoder.space()).await {
                Ok(0) | Err(_) => return None,
                Ok(bytes) => self.decoder.filled(bytes),
            }
        }
    }
}

impl Hello {
    /// Encodes a complete `HELLO` frame for protocol version 1.
    pub(crate) fn frame(&self) -> Vec<u8> {
        self.frame_with_versions(1, 1)
    }

    /// Encodes a complete `HELLO` frame that offers the given version range.
    pub(crate) fn frame_with_versions(&self, min_version: u8, max_version: u8) -> Vec<u8> {
        let mut body = Vec::new();
        HelloPrefix { min_version, max_version }.encode(&mut body);
        body.extend(encode(self));
        frame(FrameKind::HELLO, &body)
    }
}

impl Control {
    /// Encodes a complete `CONTROL` frame.
    pub(crate) fn frame(&self) -> Vec<u8> {
        frame(FrameKind::CONTROL, &encode(self))
    }
}

/// Returns an identity with a low port, so that this client chooses the link.
pub(crate) fn chooser(uid: u64) -> Unique {
    Unique { address: address_at(1), uid }
}

/// Returns an identity with a port above the ephemeral range, so that the node chooses the link.
pub(crate) fn non_chooser(uid: u64) -> Unique {
    Unique { address: address_at(65_535), uid }
}

/// Returns an identity with the given port, and the same number as its UID.
pub(crate) fn identity_at(port: u16) -> Unique {
    Unique { address: address_at(port), uid: port.into() }
}

/// Returns a listener on a free port, for a node to dial.
pub(crate) async fn listener() -> Box<dyn Listener> {
    let endpoint = any_port().parse().expect("an endpoint");
    transport().listen(&endpoint).await.expect("a free port")
}

/// Returns the address at which a node can dial the listener.
pub(crate) fn address_of(listener: &dyn Listener) -> String {
    address_at(listener.endpoint().port())
}

/// Returns the address of a node at this port.
pub(crate) fn address_at(port: u16) -> String {
    format!("{}://{SYSTEM}@127.0.0.1:{port}", transport().scheme())
}

/// Returns an endpoint that binds to any free port.
pub(crate) fn any_port() -> String {
    format!("{}://127.0.0.1:0", transport().scheme())
}

/// Returns a builder for a node on any free port.
pub(crate) fn builder() -> NodeBuilder {
    let builder = Node::builder(SYSTEM).listen(any_port());
    match transport().scheme() {
        #[cfg(feature = "tls")]
        "tls" => builder.transport(tellwire::transport::Tls::new(identity())),
        #[cfg(feature = "quic")]
        "quic" => builder.transport(tellwire::transport::Quic::new(identity())),
        // A raw client proves no secret.
        _ => builder.allow_plaintext(),
    }
}

/// Returns a new instance of the selected transport. Instances do not share sockets.
pub(crate) fn transport() -> Arc<dyn Transport> {
    match std::env::var(TRANSPORT).as_deref() {
        #[cfg(feature = "tls")]
        Ok("tls") => Arc::new(tellwire::transport::Tls::new(identity())),
        #[cfg(feature = "quic")]
        Ok("quic") => Arc::new(tellwire::transport::Quic::new(identity())),
        Ok(other) => panic!("unknown transport {other}"),
        Err(_) => Arc::new(TcpTransport::new()),
    }
}

/// Returns the TLS identity shared by all nodes and clients. Any peer with this identity is
/// admitted.
#[cfg(feature = "tls")]
fn identity() -> tellwire::transport::Identity {
    static SHARED: std::sync::OnceLock<tellwire::transport::Identity> = std::sync::OnceLock::new();
    let shared = SHARED.get_or_init(|| {
        let hosts = ["127.0.0.1", "127.0.0.9"].map(str::to_owned);
        let generated = rcgen::generate_simple_self_signed(hosts).expect("a certificate");
        let certificate = generated.cert.pem();
        let key = generated.signing_key.serialize_pem();
        let identity = tellwire::transport::Identity::from_pem(&certificate, key, &certificate);
        identity.expect("an identity")
    });
    shared.clone()
}

/// Encodes a frame.
pub(crate) fn frame(kind: FrameKind, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 1).expect("a short body");
    [&length.to_be_bytes()[..], &[kind.0], body].concat()
}

/// Encodes a tell with a literal target and wire name.
pub(crate) fn tell(target: &str, wire_name: &str, payload: &[u8]) -> Vec<u8> {
    let header = TellHeader::new(TextRef::Literal(target), TextRef::Literal(wire_name));
    tell_with(&header, payload)
}

/// Encodes a tell with the given header.
pub(crate) fn tell_with(header: &TellHeader<'_>, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mark = wire::begin(&mut out, FrameKind::TELL);
    header.encode(&mut out).expect("texts within the limit");
    out.extend_from_slice(payload);
    wire::finish(&mut out, mark, usize::MAX).expect("a length");
    out
}

/// Encodes a tell that refers to its target and manifest by dictionary id.
pub(crate) fn tell_by_id(target: u16, manifest: u16, payload: &[u8]) -> Vec<u8> {
    tell_with(&TellHeader::new(id(target), id(manifest)), payload)
}

/// Encodes a reply with a literal wire name.
pub(crate) fn reply(correlation: u64, wire_name: &str, payload: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    let header = ReplyHeader::new(correlation, TextRef::Literal(wire_name));
    header.encode(&mut body).expect("a text within the limit");
    body.extend_from_slice(payload);
    frame(FrameKind::REPLY, &body)
}

/// Encodes a `DEFINE` frame.
pub(crate) fn define(id: u16, text: &str) -> Vec<u8> {
    frame(FrameKind::DEFINE, &[&id.to_be_bytes()[..], text.as_bytes()].concat())
}

/// Returns a reference to a dictionary entry.
pub(crate) fn id(id: u16) -> TextRef<'static> {
    TextRef::Id(TextId::new(id).expect("an id within the dictionary"))
}

/// Encodes a value in the bincode configuration used for messages and PDUs.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard())
        .expect("the value is encodable")
}

/// Decodes a value, and panics if any bytes remain.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> T {
    let decoded = bincode::serde::decode_from_slice(bytes, bincode::config::standard());
    let (value, used) = decoded.expect("the bytes match the mirrored type");
    assert_eq!(used, bytes.len(), "trailing bytes after the value");
    value
}

/// Awaits a future, and panics if it takes longer than `WAIT_TIMEOUT`.
pub(crate) async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.expect("the wait timed out")
}

/// The environment variable with the scheme of the transport. TCP is used if the variable is unset.
pub(crate) const TRANSPORT: &str = "TELLWIRE_RAW_TRANSPORT";
/// The system name of the nodes in these tests.
pub(crate) const SYSTEM: &str = "Hostile";
/// The timeout for each wait. The value is generous because the machine may be busy.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
