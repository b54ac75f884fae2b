//! Scripted peer for wire protocol tests: the test controls every frame that a node receives.
//!
//! A [`RawPeer`] completes the handshake [on request](RawPeer::join). The test can then send
//! complete, partial or out-of-order frames, encoded with the [`wire`] module.
//!
//! ```
//! use tellwire::testkit::{Network, Probe, raw::RawPeer};
//! use tellwire::{Uid, UniqueAddress, wire::FrameKind};
//!
//! # tellwire::remote_messages! {
//! #     table TEXTS, codec = tellwire::codec::Bincode;
//! #     "doc.raw.v1.Text" => Text,
//! # }
//! #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
//! struct Text(String);
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let network = Network::pair().await?;
//! let ada = network.node(0)?;
//! let mut probe = Probe::<Text>::register(&ada, "/user/probe")?;
//! network.crash(1).await?;
//!
//! let identity = UniqueAddress::new(network.address(1)?, Uid::new(7));
//! let mut raw = RawPeer::dial(&network.transport(1)?, &ada.address(), identity).await?;
//! raw.join().await;
//! raw.tell("/user/probe", "bincode:doc.raw.v1.Text", b"\x05hello").await;
//! probe.expect(&Text("hello".into())).await;
//!
//! raw.send_frame(FrameKind::DEFINE, b"\0\0no such id").await;
//! raw.expect_end().await;
//! # Ok(())
//! # }
//! ```

use std::fmt;
use std::future::Future;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::address::{Address, UniqueAddress};
use crate::association::control::{ControlPdu, Hello, Limits, decode_pdu};
use crate::frame::{encode_control, encode_hello, versions};
use crate::transport::{Link, Transport, TransportError};
use crate::wire::{self, Define, Dictionary, FrameDecoder, FrameKind, TellHeader, TextRef};

/// A link to a node, driven frame by frame by a test. Every wait panics after 10 s.
pub struct RawPeer {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    decoder: FrameDecoder,
    dictionary: Dictionary,
    identity: UniqueAddress,
    node: Address,
}

/// A tell received from the node, with dictionary IDs resolved to strings.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RawTell {
    /// The local path of the target actor.
    pub target: String,
    /// The codec and the manifest of the payload, as `codec:manifest`.
    pub wire_name: String,
    /// The correlation ID, if the message is an ask.
    pub correlation: Option<u64>,
    /// The encoded message.
    pub payload: Vec<u8>,
}

impl RawPeer {
    /// Dials a node without sending any data. `identity` is the identity that this peer will
    /// present.
    ///
    /// # Errors
    /// Returns the same errors as [`Transport::dial`].
    pub async fn dial(
        transport: &impl Transport,
        node: &Address,
        identity: UniqueAddress,
    ) -> Result<Self, TransportError> {
        Ok(Self::over(transport.dial(node).await?, node.clone(), identity))
    }

    /// Creates a peer on an open link, such as a link that the node has dialed.
    #[must_use]
    pub fn over(link: Link, node: Address, identity: UniqueAddress) -> Self {
        let (reader, writer) = link.split();
        let decoder = FrameDecoder::default();
        let dictionary = Dictionary::new();
        Self { reader, writer, decoder, dictionary, identity, node }
    }

    /// Completes a valid handshake as the dialer. Afterwards, tells can pass in both directions.
    /// The peer proves no secret, so a node on `tcp://` needs `allow_plaintext`.
    ///
    /// # Panics
    /// Panics if the node refuses the handshake.
    pub async fn join(&mut self) {
        self.send_hello().await;
        let mut activate = Vec::new();
        expect_valid(encode_control(
            &ControlPdu::Activate { generation: 1, received: 0 },
            &mut activate,
        ));
        let is_chooser = *self.identity.address() < self.node;
        loop {
            match self.expect_control().await {
                ControlPdu::Welcome(_) if is_chooser => self.send(&activate).await,
                ControlPdu::Activate { .. } if is_chooser => return,
                ControlPdu::Activate { generation, .. } => {
                    let mut echo = Vec::new();
                    let pdu = ControlPdu::Activate { generation, received: 0 };
                    expect_valid(encode_control(&pdu, &mut echo));
                    return self.send(&echo).await;
                }
                ControlPdu::Refuse(refusal) => panic!("the node refused the handshake: {refusal}"),
                ControlPdu::Ping { nonce, .. } => self.send_pong(nonce).await,
                _ => {}
            }
        }
    }

    /// Sends only a valid `Hello` frame.
    ///
    /// # Panics
    /// Panics if the write fails or times out.
    pub async fn send_hello(&mut self) {
        let hello = Hello {
            from: self.identity.clone(),
            to: self.node.clone(),
            limits: Limits { max_message: MAX_MESSAGE },
            registry: 0,
            seen: None,
        };
        let mut out = Vec::new();
        expect_valid(encode_hello(&hello, versions(false), &mut out));
        self.send(&out).await;
    }

    /// Sends arbitrary bytes, which need not form valid frames.
    ///
    /// # Panics
    /// Panics if the write fails or times out.
    pub async fn send(&mut self, bytes: &[u8]) {
        let written =
            with_timeout("the node to accept the write", self.writer.write_all(bytes)).await;
        if let Err(error) = written {
            panic!("failed to write to the node: {error}");
        }
    }

    /// Sends a frame.
    ///
    /// # Panics
    /// Panics if the write fails or times out.
    pub async fn send_frame(&mut self, kind: FrameKind, body: &[u8]) {
        let mut out = Vec::new();
        let mark = wire::begin(&mut out, kind);
        out.extend_from_slice(body);
        expect_valid(wire::finish(&mut out, mark, usize::MAX));
        self.send(&out).await;
    }

    /// Sends a tell to a local path of the node.
    ///
    /// # Panics
    /// Panics if `target` or `wire_name` is too long, or if the write fails or times out.
    pub async fn tell(&mut self, target: &str, wire_name: &str, payload: &[u8]) {
        let header = TellHeader::new(TextRef::Literal(target), TextRef::Literal(wire_name));
        let mut body = Vec::new();
        expect_valid(header.encode(&mut body));
        body.extend_from_slice(payload);
        self.send_frame(FrameKind::TELL, &body).await;
    }

    /// Reads the next frame of any kind. Returns `None` if the link is closed or broken.
    ///
    /// # Panics
    /// Panics on timeout, or if the data is not a valid frame.
    pub async fn next_frame(&mut self) -> Option<(FrameKind, Vec<u8>)> {
        with_timeout("the node to send a frame", self.read_frame()).await
    }

    /// Reads until a frame of the given kind arrives, and returns its body.
    ///
    /// While reading, the peer answers pings, records dictionary definitions and skips
    /// descriptions and other control frames.
    ///
    /// # Panics
    /// Panics if a frame of another kind arrives, or if no matching frame arrives in time.
    pub async fn expect_frame(&mut self, kind: FrameKind) -> Vec<u8> {
        // Use a single timeout for all frames, because pings would keep resetting a per-frame
        // timeout.
        with_timeout(&format!("a frame of kind {kind:?}"), self.find_frame(kind)).await
    }

    /// Reads until a tell arrives, in the same way as [`expect_frame`](Self::expect_frame).
    ///
    /// # Panics
    /// Panics if a frame of another kind arrives, or if no tell arrives in time.
    pub async fn expect_tell(&mut self) -> RawTell {
        let body = self.expect_frame(FrameKind::TELL).await;
        let (header, payload) = expect_valid(TellHeader::parse(&body));
        let resolve = |text| expect_valid(self.dictionary.resolve(text)).to_owned();
        RawTell {
            target: resolve(header.target),
            wire_name: resolve(header.manifest),
            correlation: header.correlation,
            payload: payload.to_vec(),
        }
    }

    /// Reads until the link is closed or reset.
    ///
    /// # Panics
    /// Panics if the node keeps the link open.
    pub async fn expect_end(&mut self) {
        let drain = async { while self.read_frame().await.is_some() {} };
        with_timeout("the node to close the link", drain).await;
    }

    async fn find_frame(&mut self, kind: FrameKind) -> Vec<u8> {
        loop {
            let Some((found, body)) = self.read_frame().await else {
                panic!("the link closed while waiting for a frame of kind {kind:?}");
            };
            self.handle_frame(found, &body).await;
            match found {
                found if found == kind => return body,
                FrameKind::CONTROL | FrameKind::DEFINE | FrameKind::DESCRIBE => {}
                other => panic!("expected a frame of kind {kind:?}, got {other:?}: {body:x?}"),
            }
        }
    }

    async fn expect_control(&mut self) -> ControlPdu {
        loop {
            let Some((kind, body)) = self.next_frame().await else {
                panic!("the link closed during the handshake");
            };
            if kind == FrameKind::CONTROL {
                return expect_valid(decode_pdu(&body));
            }
        }
    }

    async fn handle_frame(&mut self, kind: FrameKind, body: &[u8]) {
        if kind == FrameKind::DEFINE {
            let define = expect_valid(Define::parse(body));
            expect_valid(self.dictionary.define(define.id, define.text));
        } else if kind == FrameKind::CONTROL {
            if let Ok(ControlPdu::Ping { nonce, .. }) = decode_pdu(body) {
                self.send_pong(nonce).await;
            }
        }
    }

    async fn send_pong(&mut self, nonce: u64) {
        let mut out = Vec::new();
        expect_valid(encode_control(&ControlPdu::Pong { nonce, received: 0 }, &mut out));
        self.send(&out).await;
    }

    async fn read_frame(&mut self) -> Option<(FrameKind, Vec<u8>)> {
        loop {
            if let Some(frame) = expect_valid(self.decoder.next_frame()) {
                return Some((frame.kind, frame.body.to_vec()));
            }
            match self.reader.read(self.decoder.space()).await {
                Ok(0) | Err(_) => return None,
                Ok(bytes) => self.decoder.filled(bytes),
            }
        }
    }
}

/// Unwraps `result`, and panics with a wire format message on error.
fn expect_valid<T, E: fmt::Display>(result: Result<T, E>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("wire format violation by the test script or the node: {error}"),
    }
}

async fn with_timeout<T>(description: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("timed out after {TIMEOUT:?} waiting for {description}"),
    }
}

debug_by!(RawPeer, |peer| identity: peer.identity, node: peer.node);

/// The maximum message size that the peer advertises, in bytes.
const MAX_MESSAGE: u32 = 1 << 20;
/// The timeout of every wait.
const TIMEOUT: Duration = Duration::from_secs(10);
