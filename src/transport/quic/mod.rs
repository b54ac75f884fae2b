//! QUIC transport (scheme `quic`), over UDP.
//!
//! Peers authenticate each other as in [`tls`](super::tls), with the certificates of an
//! [`Identity`]. The same certificates work for both transports.
//!
//! Each link is a separate connection with its own congestion control and two streams. A lost
//! packet therefore never delays another link, and a lost packet of a bulk message does not delay
//! other frames.
//!
//! ```text
//!   dialler                       acceptor
//!      │ ── handshake ───────────────► │  answered immediately, even before the link is accepted
//!      │ ── opens two streams ───────► │  each starts with a byte that the link does not deliver
//!      │ ◄── bytes, both directions ─► │
//! ```
//!
//! A dial completes as soon as the peer responds, and the link's first read or write completes the
//! handshake. UDP does not report whether an address has a listener, so dialing an unused address
//! fails only after 5 s.
//!
//! ```no_run
//! # async fn start() -> Result<(), Box<dyn std::error::Error>> {
//! use tellwire::Node;
//! use tellwire::transport::{Identity, Quic};
//!
//! let identity = Identity::from_pem_files("node.pem", "node.key", "ca.pem")?;
//! let node = Node::builder("Shop")
//!     .listen("quic://0.0.0.0:2551")
//!     .advertise("quic://web-1.shop:2551")
//!     .transport(Quic::new(identity))
//!     .start()
//!     .await?;
//! # Ok(()) }
//! ```

mod config;
mod dialler;
mod error_text;
mod listen_socket;
mod stream;

use std::io;

use async_trait::async_trait;
use tokio::sync::mpsc;

use self::dialler::Dialler;
use self::listen_socket::ListenSockets;
use self::stream::{Handshake, link};
use super::tcp::TcpTransport;
use super::tls::Identity;
use super::{Link, Listener, Privacy, Transport, TransportError};
use crate::address::{Address, Endpoint};
use crate::diagnostic::Diagnostic;

/// The QUIC transport. Clones share their sockets.
#[derive(Clone)]
pub struct Quic {
    identity: Identity,
    dialler: Dialler,
    sockets: ListenSockets,
    /// Used only to resolve host names, never to open links.
    resolver: TcpTransport,
}

impl Quic {
    /// Creates a QUIC transport that authenticates with `identity`.
    pub fn new(identity: Identity) -> Self {
        let dialler = Dialler::default();
        let sockets = ListenSockets::default();
        Self { identity, dialler, sockets, resolver: TcpTransport::new() }
    }
}

#[async_trait]
impl Transport for Quic {
    fn scheme(&self) -> &'static str {
        SCHEME
    }

    fn privacy(&self) -> Privacy {
        Privacy::Encrypted
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TransportError::check_scheme(SCHEME, endpoint.scheme())?;
        let addresses = self.resolver.resolve(endpoint.host(), endpoint.port()).await?;
        let opened = self.sockets.open_first(&addresses, &self.identity);
        let (port, incoming) = opened.map_err(|source| bind_error(endpoint, source))?;
        let identity = self.identity.clone();
        Ok(Box::new(Acceptor { endpoint: endpoint.with_port(port), incoming, identity }))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        TransportError::check_scheme(SCHEME, to.scheme())?;
        let addresses = self.resolver.resolve(to.host(), to.port()).await?;
        let connecting = self.dialler.dial(addresses, to.host(), &self.identity).await;
        let unreachable = |source| TransportError::Unreachable { endpoint: to.endpoint(), source };
        Ok(link(Handshake::Dialling(connecting.map_err(unreachable)?), &self.identity))
    }

    async fn places(&self, address: &Address) -> Vec<Address> {
        self.resolver.places(address).await
    }

    fn concerns(&self, address: &Address) -> Vec<String> {
        self.identity.warnings(address)
    }

    fn diagnostics(&self, address: &Address) -> Vec<Diagnostic> {
        self.identity.diagnostics(address)
    }

    fn why_no_member(&self) -> Option<String> {
        self.identity.client_only_reason()
    }
}

debug_by!(Quic, |quic| identity: quic.identity);

#[derive(Debug)]
struct Acceptor {
    endpoint: Endpoint,
    incoming: mpsc::Receiver<quinn::Connecting>,
    identity: Identity,
}

#[async_trait]
impl Listener for Acceptor {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        let connecting = self.incoming.recv().await.ok_or(TransportError::Closed)?;
        Ok(link(Handshake::Accepting(connecting), &self.identity))
    }
}

fn bind_error(endpoint: &Endpoint, source: io::Error) -> TransportError {
    let endpoint = endpoint.clone();
    match source.kind() {
        io::ErrorKind::AddrInUse => TransportError::AddressInUse { endpoint },
        _ => TransportError::Bind { endpoint, source },
    }
}

const SCHEME: &str = "quic";
