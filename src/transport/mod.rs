//! Transports: ordered byte streams between nodes, and the traits for implementing custom
//! transports.
//!
//! A [`Transport`] only creates [`Link`]s, which are ordered, bidirectional byte streams. A
//! transport works with addresses and bytes: it does not parse frames, spawn tasks, track peers or
//! reconnect. Handshakes, liveness checks, backoff and timeouts belong to the association layer
//! above, and are therefore the same for every transport.
//!
//! ```text
//!   listen(endpoint) ──► Listener ──accept()──► Link ╮
//!                                                    ├ bytes, both ways, in order
//!   dial(address) ─────────────────────────────► Link ╯
//! ```
//!
//! Every transport provides the following guarantees, which `testkit::transport` checks:
//!
//! * Bytes arrive once, in order and unchanged. A slow reader applies backpressure to the writer.
//! * After a writer is shut down or a link is dropped, the peer reads an end of file after the last
//!   byte. Writing to a peer that has dropped its link eventually fails.
//! * Port 0 is replaced by a real port, binding a taken address returns
//!   [`TransportError::AddressInUse`], and dropping a listener releases its address.
//!
//! A link may also be lost without any error. The association detects such a loss with pings.
//!
//! A transport that authenticates peers should report a rejection as a [`LinkError`], so that the
//! node can distinguish a rejecting peer from a peer that is down.

mod classify;
pub mod in_process;
#[cfg(feature = "tcp")]
pub(crate) mod lookup;
#[cfg(test)]
pub(crate) mod mock_certificates;
mod peer_names;
#[cfg(feature = "quic")]
pub mod quic;
#[cfg(feature = "tcp")]
pub mod tcp;
#[cfg(feature = "tls")]
pub mod tls;
#[cfg(all(unix, feature = "unix"))]
pub mod unix;

use std::net::{IpAddr, SocketAddr};
use std::{fmt, io};

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::address::{Address, Endpoint};
use crate::diagnostic::{Code, Diagnostic};

pub use crate::link_error::{LinkError, LinkErrorKind};
pub(crate) use classify::classify;
pub use in_process::{InProcessNetwork, InProcessSettings};
#[cfg(any(test, feature = "tls"))]
pub(crate) use peer_names::PeerCertificate;
pub use peer_names::{MayBe, PeerNames};
#[cfg(feature = "quic")]
pub use quic::Quic;
#[cfg(feature = "tcp")]
pub use tcp::{TcpSettings, TcpTransport};
#[cfg(feature = "tls")]
pub use tls::{Identity, IdentityError, Tls};
#[cfg(all(unix, feature = "unix"))]
pub use unix::UnixSockets;

/// A network protocol over which nodes establish links.
///
/// Each transport serves a single address scheme, such as `tcp`. Applications usually pass a
/// transport to [`NodeBuilder::transport`](crate::node::NodeBuilder::transport), and the node calls
/// the methods. A custom transport must provide the guarantees in the [module
/// documentation](crate::transport).
///
/// An implementation needs the attribute [`#[tellwire::async_trait]`](macro@crate::async_trait).
///
/// # Examples
///
/// ```
/// use tellwire::address::Endpoint;
/// use tellwire::transport::{InProcessNetwork, Transport, TransportError};
/// use tokio::io::{AsyncReadExt, AsyncWriteExt};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let transport = InProcessNetwork::new();
/// let endpoint: Endpoint = "mem://web:0".parse()?;
/// let mut listener = transport.listen(&endpoint).await?;
/// let address = listener.endpoint().with_system("Shop")?;
///
/// let (dialed, accepted) = tokio::join!(transport.dial(&address), listener.accept());
/// let (_reader, mut writer) = dialed?.split();
/// let (mut reader, _writer) = accepted?.split();
/// writer.write_all(b"hello").await?;
/// let mut received = [0; 5];
/// reader.read_exact(&mut received).await?;
/// assert_eq!(&received, b"hello");
///
/// drop(listener);
/// assert!(matches!(transport.dial(&address).await, Err(TransportError::Unreachable { .. })));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Listening and dialing fail with a [`TransportError`]; each variant states whether a retry can
/// help. A transport does not reconnect. An established link fails with an I/O error or an end of
/// file, or goes silent, which the node detects with pings.
#[async_trait]
pub trait Transport: fmt::Debug + Send + Sync + 'static {
    /// Returns the address scheme that this transport serves, such as `tcp`.
    fn scheme(&self) -> &'static str;

    /// Returns the transport's level of confidentiality, so that a node can refuse to expose
    /// plaintext traffic by accident.
    fn privacy(&self) -> Privacy;

    /// Binds `endpoint` and starts queueing incoming links. Port 0 requests any free port.
    ///
    /// This method is cancel safe: dropping the future leaves no endpoint bound.
    ///
    /// # Errors
    /// Returns [`AddressInUse`](TransportError::AddressInUse) if the endpoint is taken,
    /// [`Bind`](TransportError::Bind) if binding fails for another reason,
    /// [`Unresolvable`](TransportError::Unresolvable) if the host name cannot be resolved, or
    /// [`WrongScheme`](TransportError::WrongScheme) if the scheme belongs to another transport.
    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError>;

    /// Opens a link to the node at `to`. The host name is resolved on every call.
    ///
    /// There is no overall timeout, so callers must apply their own. This method is cancel safe:
    /// dropping the future closes an unfinished link.
    ///
    /// # Errors
    /// Returns [`Unreachable`](TransportError::Unreachable) if no link can be established,
    /// [`Unresolvable`](TransportError::Unresolvable) if the host name cannot be resolved, or
    /// [`WrongScheme`](TransportError::WrongScheme) if the scheme belongs to another transport.
    async fn dial(&self, to: &Address) -> Result<Link, TransportError>;

    /// Resolves the host name in `address` to its current addresses, without dialing. Returns an
    /// empty list if resolution fails.
    ///
    /// During cluster discovery, a node contacts every address of a seed, because a name can refer
    /// to many nodes. The default implementation returns the address unchanged, which is correct
    /// for transports without host names.
    ///
    /// There is no timeout, so callers must apply their own. This method is cancel safe.
    async fn places(&self, address: &Address) -> Vec<Address> {
        vec![address.clone()]
    }

    /// Returns warnings about problems that will break links unless an operator acts, such as a
    /// certificate that expires soon. `address` is the node's address.
    ///
    /// A node calls this method every few seconds. The node logs each warning on first appearance
    /// and then at growing intervals, so a warning should not contain the current time. The default
    /// implementation returns no warnings.
    fn concerns(&self, address: &Address) -> Vec<String> {
        let _ = address;
        Vec::new()
    }

    /// Returns the [concerns](Self::concerns) as diagnostics with the code
    /// [`Code::NodeCertificate`]. Override this method to give them a cause.
    fn diagnostics(&self, address: &Address) -> Vec<Diagnostic> {
        let diagnostic = |concern| Diagnostic::new(Code::NodeCertificate, address, concern);
        self.concerns(address).iter().map(diagnostic).collect()
    }

    /// Returns the reason why dialed peers treat this node as a client that cannot join a cluster,
    /// such as a client-only certificate.
    ///
    /// Returns `None` if the node can be a member, as the default implementation does.
    fn why_no_member(&self) -> Option<String> {
        None
    }
}

/// A bound endpoint that accepts incoming links. Dropping the listener releases the address.
///
/// An implementation needs the attribute [`#[tellwire::async_trait]`](macro@crate::async_trait).
#[async_trait]
pub trait Listener: fmt::Debug + Send {
    /// Returns the bound endpoint, with the actual port if port 0 was requested.
    fn endpoint(&self) -> &Endpoint;

    /// Waits for the next incoming link.
    ///
    /// This method is cancel safe: dropping the future loses no link.
    ///
    /// # Errors
    /// Returns [`Accept`](TransportError::Accept) on a transient failure, after which the listener
    /// still works, or [`Closed`](TransportError::Closed) if the listener has closed permanently.
    async fn accept(&mut self) -> Result<Link, TransportError>;
}

/// A transport connection: an ordered byte stream in each direction.
///
/// Dropping a link closes both directions. If a side drops its link without reading all data, the
/// transport may discard in-flight bytes. To close a link gracefully, shut down the writer first
/// and then read until the end of file.
pub struct Link {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    bulk: Option<Stream>,
    remote: String,
    peer_names: Option<PeerNames>,
    is_local: bool,
    is_loopback: bool,
    listener_socket: Option<SocketAddr>,
    is_rerouted: bool,
}

/// The read and write halves of a bidirectional byte stream, usable from different tasks.
type Stream = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

impl Link {
    /// Creates a link from a reader and a writer. `remote` identifies the other side in logs only.
    pub fn new(
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
        remote: impl Into<String>,
    ) -> Self {
        let reader = Box::new(reader);
        let writer = Box::new(writer);
        let remote = remote.into();
        Self {
            reader,
            writer,
            bulk: None,
            remote,
            peer_names: None,
            is_local: false,
            is_loopback: false,
            listener_socket: None,
            is_rerouted: false,
        }
    }

    /// Adds a second stream, which the node uses for bulk messages.
    ///
    /// A second stream is useful on transports where a lost packet delays only its own stream. The
    /// stream is used only if both ends of the link have a bulk stream.
    #[must_use]
    pub fn with_bulk_stream(
        self,
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
    ) -> Self {
        Self { bulk: Some((Box::new(reader), Box::new(writer))), ..self }
    }

    /// Removes and returns the bulk stream, if any.
    pub fn take_bulk_stream(&mut self) -> Option<Stream> {
        self.bulk.take()
    }

    /// Records the IP address of the remote side.
    ///
    /// A peer at a loopback address counts as local, and may send to actors that accept only [local
    /// peers](crate::node::Peers::Local).
    #[must_use]
    pub fn at_host(self, host: IpAddr) -> Self {
        let is_loopback = host.to_canonical().is_loopback();
        Self { is_local: is_loopback, is_loopback, ..self }
    }

    /// Records the remote IP address and, if known, the local IP address of the connection.
    ///
    /// Traffic to a machine's own address never leaves the machine, so the peer also counts as
    /// [local](Self::at_host) if both addresses are equal.
    #[cfg(feature = "tcp")]
    #[must_use]
    pub(crate) fn with_ips(self, local_ip: Option<IpAddr>, remote_ip: IpAddr) -> Self {
        let is_same_ip =
            local_ip.is_some_and(|local_ip| local_ip.to_canonical() == remote_ip.to_canonical());
        let link = self.at_host(remote_ip);
        Self { is_local: link.is_local || is_same_ip, ..link }
    }

    /// Records the socket address of the listening side, as this side of the connection sees it.
    #[cfg(feature = "tcp")]
    #[must_use]
    pub(crate) fn with_listener_socket(self, socket: Option<SocketAddr>) -> Self {
        let canonical = |socket: SocketAddr| (socket.ip().to_canonical(), socket.port()).into();
        Self { listener_socket: socket.map(canonical), ..self }
    }

    /// Returns the socket address of the listening side, if the link is a plain TCP connection. The
    /// two sides see different addresses if a proxy is between them.
    pub(crate) fn listener_socket(&self) -> Option<SocketAddr> {
        self.listener_socket
    }

    /// Records that the link leads to a listener which only claims to have the dialled address. The
    /// command-line tool uses such links.
    #[doc(hidden)]
    #[must_use]
    pub fn rerouted(self) -> Self {
        Self { is_rerouted: true, ..self }
    }

    pub(crate) fn is_rerouted(&self) -> bool {
        self.is_rerouted
    }

    /// Returns whether the other side is known to be on this machine.
    pub fn is_local(&self) -> bool {
        self.is_local
    }

    /// Returns whether the other side is known to be at a loopback address.
    pub(crate) fn is_loopback(&self) -> bool {
        self.is_loopback
    }

    /// Requires the peer to prove its claimed identity. The transport fills in `names`.
    ///
    /// The node refuses a peer without a matching proof before exchanging anything beyond the first
    /// handshake frame.
    #[must_use]
    pub fn with_peer_names(self, names: PeerNames) -> Self {
        Self { peer_names: Some(names), ..self }
    }

    /// Returns the peer's authenticated identity, or `None` if the transport does not authenticate
    /// peers.
    pub fn peer_names(&self) -> Option<&PeerNames> {
        self.peer_names.as_ref()
    }

    /// Returns a description of the remote side, for logs.
    ///
    /// The description comes from the network and does not identify the peer. The handshake
    /// establishes the peer's identity.
    pub fn remote(&self) -> &str {
        &self.remote
    }

    /// Splits the link into a reader and a writer, which can be used from different tasks. Any bulk
    /// stream is closed.
    pub fn split(self) -> Stream {
        (self.reader, self.writer)
    }
}

debug_by!(Link, |link| remote: link.remote);

/// The confidentiality of a transport's links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Privacy {
    /// Data never leaves this machine, and the operating system controls access.
    Local,
    /// Data crosses the network encrypted, and the transport authenticates the peer.
    Encrypted,
    /// Data crosses the network unencrypted. Anyone with access to the network can read or forge
    /// the data.
    Plaintext,
}

/// The policy for where a node may use unencrypted transports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum PlaintextPolicy {
    /// Plaintext is forbidden, even between processes on this machine.
    Nowhere,
    /// Plaintext is allowed on loopback only.
    #[default]
    Loopback,
    Anywhere,
}

impl PlaintextPolicy {
    /// Returns whether the policy allows `transport` to carry traffic to or from `host`.
    pub(crate) fn allows(self, transport: &dyn Transport, host: &str) -> bool {
        let is_allowed = match self {
            Self::Nowhere => false,
            Self::Loopback => is_loopback(host),
            Self::Anywhere => true,
        };
        is_allowed || transport.privacy() != Privacy::Plaintext
    }
}

/// Returns a hint on how to enable the missing transport for `scheme`.
pub(crate) fn missing_transport_hint(scheme: &str) -> &'static str {
    match scheme {
        "tcp" => "enable the `tcp` feature",
        "tls" => "call `transport(Tls::new(identity))`, which requires the `tls` feature",
        "quic" => "call `transport(Quic::new(identity))`, which requires the `quic` feature",
        "unix" => "call `transport(UnixSockets::new(folder))`, which requires the `unix` feature",
        "mem" => "call `transport` with an `InProcessNetwork`",
        _ => "call `transport` with a transport that supports this scheme",
    }
}

pub(crate) fn is_loopback(host: &str) -> bool {
    let ip = host.parse::<IpAddr>().map(|ip| ip.to_canonical());
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

/// The error returned when listening, dialing or accepting fails. No data was sent in any of these
/// cases.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// Another listener is already bound to the endpoint.
    ///
    /// The cause is a configuration error or a previous process that is still shutting down.
    /// Retrying helps only after the other listener has closed.
    #[error("{endpoint} is in use")]
    AddressInUse {
        /// The requested endpoint.
        endpoint: Endpoint,
    },

    /// Binding the endpoint failed, for example because of missing permissions or a nonexistent
    /// interface.
    ///
    /// The cause is a configuration error, so retrying does not help.
    #[error("cannot listen on {endpoint}")]
    Bind {
        /// The requested endpoint.
        endpoint: Endpoint,
        /// The underlying I/O error.
        source: io::Error,
    },

    /// The host name did not resolve to any address.
    ///
    /// The cause is a wrong address or a DNS failure. Retry with backoff, because the name may
    /// appear later.
    #[error("cannot resolve host `{host}`")]
    Unresolvable {
        /// The host name.
        host: String,
        /// The resolver's error.
        source: io::Error,
    },

    /// No link could be established: the endpoint has no listener, its accept queue is full, or the
    /// network is down.
    ///
    /// The cause lies with the peer or the network. Retry with backoff.
    #[error("cannot reach {endpoint}")]
    Unreachable {
        /// The dialed endpoint.
        endpoint: Endpoint,
        /// The error of the last connection attempt.
        source: io::Error,
    },

    /// Accepting an incoming link failed, typically because file descriptors are exhausted.
    ///
    /// The cause is local, and the listener still works. Accept again after a short backoff.
    #[error("cannot accept a link")]
    Accept {
        /// The underlying I/O error.
        source: io::Error,
    },

    /// The listener is closed and accepts no more links.
    ///
    /// Do not retry; create a new listener instead.
    #[error("the listener is closed")]
    Closed,

    /// The address's scheme belongs to another transport.
    ///
    /// The cause is an error in the caller, so retrying does not help.
    #[error("scheme `{found}` is not served by the `{expected}` transport")]
    WrongScheme {
        /// The scheme that the transport serves.
        expected: &'static str,
        /// The scheme of the address.
        found: String,
    },
}

debug_in_words!(TransportError);

impl TransportError {
    /// Checks that an address has the transport's scheme. Call this function at the start of every
    /// `listen` and `dial`.
    ///
    /// # Errors
    /// Returns [`WrongScheme`](Self::WrongScheme) if `found` differs from `expected`.
    pub fn check_scheme(expected: &'static str, found: &str) -> Result<(), Self> {
        if found == expected {
            return Ok(());
        }
        Err(Self::WrongScheme { expected, found: found.to_owned() })
    }
}

/// Formats an error and its source chain, separated by colons.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use super::{Link, TransportError};

    #[test]
    fn error_exposes_cause_as_source() {
        let error = TransportError::Accept { source: std::io::Error::other("descriptors") };
        assert_eq!(error.to_string(), "cannot accept a link");
        assert_eq!(error.source().unwrap().to_string(), "descriptors");
    }

    #[test]
    fn scheme_error_names_both_schemes() {
        assert!(TransportError::check_scheme("tcp", "tcp").is_ok());
        let error = TransportError::check_scheme("tcp", "mem").unwrap_err();
        assert_eq!(error.to_string(), "scheme `mem` is not served by the `tcp` transport");
    }

    #[cfg(feature = "tcp")]
    #[test]
    fn link_with_equal_local_and_remote_ip_is_local() {
        let is_local = |local: Option<&str>, remote: &str| {
            let link = Link::new(tokio::io::empty(), tokio::io::sink(), remote);
            link.with_ips(local.map(|local| local.parse().unwrap()), remote.parse().unwrap())
                .is_local()
        };
        assert!(is_local(Some("10.0.0.7"), "10.0.0.7"));
        assert!(is_local(Some("::ffff:10.0.0.7"), "10.0.0.7"));
        assert!(is_local(None, "127.0.0.1"));
        assert!(!is_local(Some("10.0.0.7"), "10.0.0.8"));
        assert!(!is_local(None, "10.0.0.7"));
    }

    #[test]
    fn link_debug_output_shows_only_remote() {
        let link = Link::new(tokio::io::empty(), tokio::io::sink(), "10.0.0.1:7");
        assert_eq!(link.remote(), "10.0.0.1:7");
        assert_eq!(format!("{link:?}"), r#"Link { remote: "10.0.0.1:7", .. }"#);
    }
}
