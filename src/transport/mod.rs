//! Networks as nodes see them: ordered bytes between two nodes, and the traits for new kinds.
//!
//! A [`Transport`] gives [`Link`]s, ordered byte streams in both directions, and nothing else.
//! It sits on floor 3 and imports only addresses: it never sees a frame, spawns no task, keeps no
//! list of peers, and does not redial. Handshakes, liveness, backoff and deadlines belong to the
//! association above, so that every network gets the same ones.
//!
//! ```text
//!   listen(endpoint) ──► Listener ──accept()──► Link ╮
//!                                                    ├ bytes, both ways, in order
//!   dial(address) ─────────────────────────────► Link ╯
//! ```
//!
//! What every transport promises, and `testkit::transport` checks:
//! * bytes arrive once, in order, unchanged, and a slow reader holds its writer back;
//! * shutting a writer down, or dropping the link, gives the peer an end of file after the last
//!   byte; writing to a peer that dropped its link fails sooner or later, never silently for ever;
//! * port 0 is replaced by a real port, a taken address is an [`TransportError::AddressInUse`],
//!   and a dropped listener gives its address back.
//!
//! A link may also be lost without any error: whether the peer is still there is for the
//! association's pings to find out.
//!
//! A transport that authenticates peers should report a rejection as a [`LinkError`], so that the
//! node can tell a peer that rejects it from a peer that is down.

#[cfg(test)]
pub(crate) mod certified;
mod classify;
pub mod in_process;
#[cfg(feature = "tcp")]
pub(crate) mod lookup;
mod peer_names;
#[cfg(feature = "quic")]
pub mod quic;
#[cfg(feature = "tcp")]
pub mod tcp;
#[cfg(feature = "tls")]
pub mod tls;
#[cfg(all(unix, feature = "unix"))]
pub mod unix;

use std::net::IpAddr;
use std::{fmt, io};

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::address::{Address, Endpoint};
use crate::diagnostic::{Code, Diagnostic};

pub use crate::link_error::{LinkError, LinkErrorKind};
pub(crate) use classify::classify;
pub use in_process::{InProcessNetwork, InProcessSettings};
#[cfg(any(test, feature = "tls"))]
pub(crate) use peer_names::Proven;
pub use peer_names::{MayBe, PeerNames};
#[cfg(feature = "quic")]
pub use quic::Quic;
#[cfg(feature = "tcp")]
pub use tcp::{TcpSettings, TcpTransport};
#[cfg(feature = "tls")]
pub use tls::{Identity, IdentityError, Tls};
#[cfg(all(unix, feature = "unix"))]
pub use unix::UnixSockets;

/// A kind of network, which makes links.
#[async_trait]
pub trait Transport: fmt::Debug + Send + Sync + 'static {
    /// Returns the address scheme that this transport serves, such as `tcp`.
    fn scheme(&self) -> &'static str;

    /// Tells who can read what travels, so that a node can refuse to expose itself by accident.
    fn privacy(&self) -> Privacy;

    /// Binds `at` and starts to queue incoming links; port 0 asks for any free port.
    ///
    /// Cancel safe: nothing stays bound when the future is dropped.
    ///
    /// # Errors
    /// [`AddressInUse`](TransportError::AddressInUse), [`Bind`](TransportError::Bind),
    /// [`Unresolvable`](TransportError::Unresolvable) or
    /// [`WrongScheme`](TransportError::WrongScheme).
    async fn listen(&self, at: &Endpoint) -> Result<Box<dyn Listener>, TransportError>;

    /// Opens one link to the node at `to`, resolving its host name anew.
    ///
    /// There is no deadline for the whole: callers bring their own. Cancel safe: an unfinished
    /// link is closed when the future is dropped.
    ///
    /// # Errors
    /// [`Unreachable`](TransportError::Unreachable),
    /// [`Unresolvable`](TransportError::Unresolvable) or
    /// [`WrongScheme`](TransportError::WrongScheme).
    async fn dial(&self, to: &Address) -> Result<Link, TransportError>;

    /// Returns an address for each place that a name stands for at the moment, none if that cannot
    /// be told; nothing is dialled.
    ///
    /// A node that looks for its cluster asks each place of a seed, since a name can stand for many
    /// nodes. By default an address is its own only place, which is right for networks without
    /// names. There is no deadline: callers bring their own. Cancel safe.
    async fn places(&self, of: &Address) -> Vec<Address> {
        vec![of.clone()]
    }

    /// Returns what the operator has to see to before links at `own`, the node's address, fail: a
    /// certificate that ends soon, say, in words.
    ///
    /// A node calls this method every few seconds. It logs each text when the text first appears,
    /// and then at growing intervals, so a text should not contain the current time. By default
    /// there is nothing to report.
    fn concerns(&self, own: &Address) -> Vec<String> {
        let _ = own;
        Vec::new()
    }

    /// Returns the [concerns](Self::concerns) as diagnostics with the code
    /// [`Code::NodeCertificate`]. Override this method to give them a cause.
    fn diagnostics(&self, own: &Address) -> Vec<Diagnostic> {
        let diagnostic = |concern| Diagnostic::new(Code::NodeCertificate, own, concern);
        self.concerns(own).iter().map(diagnostic).collect()
    }

    /// Returns why those that this node dials take it for a client, which can be no member of a
    /// cluster, if they do: its certificate may be good for nothing else, say.
    ///
    /// By default they do not.
    fn why_no_member(&self) -> Option<String> {
        None
    }
}

/// An address that is listened on; dropping it frees the address.
#[async_trait]
pub trait Listener: fmt::Debug + Send {
    /// Returns what was bound, with the real port where port 0 was asked for.
    fn endpoint(&self) -> &Endpoint;

    /// Waits for the next incoming link.
    ///
    /// Cancel safe: no link is lost when the future is dropped.
    ///
    /// # Errors
    /// [`Accept`](TransportError::Accept), after which the listener still works, or
    /// [`Closed`](TransportError::Closed), after which it never will again.
    async fn accept(&mut self) -> Result<Link, TransportError>;
}

/// One transport connection: ordered bytes in both directions.
///
/// Dropping a link closes both directions. A transport may discard bytes on their way to a side
/// that drops its link without having read everything, so a graceful end shuts the writer down
/// first and reads until the end of file.
pub struct Link {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    bulk: Option<Stream>,
    remote: String,
    peer_names: Option<PeerNames>,
    is_local: bool,
}

/// Ordered bytes in both directions, for a reader and a writer that live in different tasks.
type Stream = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

impl Link {
    /// Joins two directions into a link; `remote` names the other side in logs only.
    pub fn new(
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
        remote: impl Into<String>,
    ) -> Self {
        let (reader, writer, remote) = (Box::new(reader), Box::new(writer), remote.into());
        Self { reader, writer, bulk: None, remote, peer_names: None, is_local: false }
    }

    /// Adds a second stream, on which a node then sends its bulk messages: for networks where the
    /// loss of a packet holds up one stream alone. Both sides of the link need one, or neither uses
    /// it.
    #[must_use]
    pub fn with_bulk_stream(
        self,
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
    ) -> Self {
        Self { bulk: Some((Box::new(reader), Box::new(writer))), ..self }
    }

    /// Takes the second stream off the link, if it has one.
    pub fn take_bulk_stream(&mut self) -> Option<Stream> {
        self.bulk.take()
    }

    /// Says at which host the other side is. One at a loopback address is on this machine, and may
    /// talk to actors that take messages of [such](crate::node::Peers::Local) only.
    #[must_use]
    pub fn at_host(self, host: IpAddr) -> Self {
        Self { is_local: host.to_canonical().is_loopback(), ..self }
    }

    /// Says at which host the other side is, and to which address of this machine it talks, if that
    /// is known. What is sent to an address of this machine stays on it, so who answers there is
    /// [here](Self::at_host).
    #[cfg(feature = "tcp")]
    #[must_use]
    pub(crate) fn between(self, own: Option<IpAddr>, host: IpAddr) -> Self {
        let is_own = own.is_some_and(|own| own.to_canonical() == host.to_canonical());
        let link = self.at_host(host);
        Self { is_local: link.is_local || is_own, ..link }
    }

    /// Returns whether the other side is known to be on this machine.
    pub fn is_local(&self) -> bool {
        self.is_local
    }

    /// Has a node refuse the peer unless it proves that it is who it says, before anything but the
    /// first frame of the handshake has passed. The transport fills `names` in.
    #[must_use]
    pub fn with_peer_names(self, names: PeerNames) -> Self {
        Self { peer_names: Some(names), ..self }
    }

    /// Returns who the peer has proved to be; none if the network cannot tell.
    pub fn peer_names(&self) -> Option<&PeerNames> {
        self.peer_names.as_ref()
    }

    /// Names the other side for logs.
    ///
    /// This is what the network reports, not who the peer is: the handshake finds that out.
    pub fn remote(&self) -> &str {
        &self.remote
    }

    /// Takes the link apart, for a reader and a writer that live in different tasks; a second
    /// stream ends.
    pub fn split(self) -> Stream {
        (self.reader, self.writer)
    }
}

debug_by!(Link, |it| remote: it.remote);

/// Who can read the bytes of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Privacy {
    /// Bytes never leave this machine, where the system keeps others out.
    Local,
    /// Bytes cross a network encrypted, and the transport authenticates the other side.
    Encrypted,
    /// Bytes cross a network readable and forgeable by whoever sits on it.
    Plaintext,
}

/// How far what a node says may go where others could read and forge it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Plaintext {
    /// Not even to other processes of this machine.
    Nowhere,
    /// To this machine only.
    #[default]
    Loopback,
    Anywhere,
}

impl Plaintext {
    /// Returns whether a transport may carry something to a host, or from it.
    pub(crate) fn allows(self, transport: &dyn Transport, host: &str) -> bool {
        let is_allowed = match self {
            Self::Nowhere => false,
            Self::Loopback => is_loopback(host),
            Self::Anywhere => true,
        };
        is_allowed || transport.privacy() != Privacy::Plaintext
    }

    /// Says why an endpoint is not dialled.
    pub(crate) fn refusal(self, endpoint: &Endpoint) -> String {
        let scheme = endpoint.scheme();
        match self {
            Self::Nowhere => format!(
                "`{scheme}` does not encrypt, and this node is `encrypted_only`: {endpoint} has to take another scheme"
            ),
            Self::Loopback | Self::Anywhere => format!(
                "{endpoint} is not on loopback, and `{scheme}` does not encrypt: take another scheme, or call \
                 `allow_plaintext` if that is meant"
            ),
        }
    }
}

/// Says how a node gets the transport that it lacks for a scheme.
pub(crate) fn how_to_add(scheme: &str) -> &'static str {
    match scheme {
        "tcp" => "turn on the feature `tcp`",
        "tls" => "call `transport(Tls::new(identity))`, of the feature `tls`",
        "quic" => "call `transport(Quic::new(identity))`, of the feature `quic`",
        "unix" => "call `transport(UnixSockets::new(folder))`, of the feature `unix`",
        "mem" => "call `transport` with an `InProcessNetwork`",
        _ => "call `transport` with one that speaks it",
    }
}

fn is_loopback(host: &str) -> bool {
    let ip = host.parse::<IpAddr>().map(|ip| ip.to_canonical());
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

/// Why there is no listener or no link; nothing was sent in any of these cases.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// Somebody listens there already.
    ///
    /// The operator's fault, or a predecessor that is still shutting down: retrying helps only
    /// once the other listener is gone.
    #[error("{endpoint} is in use")]
    AddressInUse {
        /// The endpoint that was asked for.
        endpoint: Endpoint,
    },

    /// The network refused to listen there, for instance for want of rights or of such an
    /// interface.
    ///
    /// The operator's fault: retrying does not help.
    #[error("cannot listen on {endpoint}")]
    Bind {
        /// The endpoint that was asked for.
        endpoint: Endpoint,
        /// What the network said.
        source: io::Error,
    },

    /// The host name has no address.
    ///
    /// The fault of the address or of the name service: retry with backoff, names may appear.
    #[error("cannot resolve host `{host}`")]
    Unresolvable {
        /// The name that was looked up.
        host: String,
        /// What the resolver said.
        source: io::Error,
    },

    /// No link came about: nobody listens there, its queue is full, or the network is down.
    ///
    /// The peer's or the network's fault: retry with backoff.
    #[error("cannot reach {endpoint}")]
    Unreachable {
        /// The endpoint that was dialled.
        endpoint: Endpoint,
        /// What the last attempt said.
        source: io::Error,
    },

    /// An incoming link could not be taken, typically for want of file descriptors.
    ///
    /// This machine's fault: accept again after a short backoff, the listener still works.
    #[error("cannot accept a link")]
    Accept {
        /// What the network said.
        source: io::Error,
    },

    /// The listener will give no more links.
    ///
    /// Nobody's fault: do not retry; listen anew.
    #[error("the listener is closed")]
    Closed,

    /// The address belongs to another transport.
    ///
    /// The caller's fault: retrying does not help.
    #[error("scheme `{found}` is not served by the `{expected}` transport")]
    WrongScheme {
        /// The scheme that the transport serves.
        expected: &'static str,
        /// The scheme that the address asked for.
        found: String,
    },
}

debug_in_words!(TransportError);

impl TransportError {
    /// Refuses an address of another scheme: the first line of every `listen` and `dial`.
    ///
    /// # Errors
    /// [`WrongScheme`](Self::WrongScheme) unless `found` equals `expected`.
    pub fn check_scheme(expected: &'static str, found: &str) -> Result<(), Self> {
        if found == expected {
            return Ok(());
        }
        Err(Self::WrongScheme { expected, found: found.to_owned() })
    }
}

/// Returns what an error says, and what has led to it.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use super::{Link, TransportError};

    #[test]
    fn an_error_keeps_its_cause_as_source() {
        let error = TransportError::Accept { source: std::io::Error::other("descriptors") };
        assert_eq!(error.to_string(), "cannot accept a link");
        assert_eq!(error.source().unwrap().to_string(), "descriptors");
    }

    #[test]
    fn a_scheme_error_names_both_schemes() {
        assert!(TransportError::check_scheme("tcp", "tcp").is_ok());
        let error = TransportError::check_scheme("tcp", "mem").unwrap_err();
        assert_eq!(error.to_string(), "scheme `mem` is not served by the `tcp` transport");
    }

    #[cfg(feature = "tcp")]
    #[test]
    fn a_link_between_an_address_and_itself_is_one_within_the_machine() {
        let is_local = |own: Option<&str>, host: &str| {
            let link = Link::new(tokio::io::empty(), tokio::io::sink(), host);
            link.between(own.map(|own| own.parse().unwrap()), host.parse().unwrap()).is_local()
        };
        assert!(is_local(Some("10.0.0.7"), "10.0.0.7"));
        assert!(is_local(Some("::ffff:10.0.0.7"), "10.0.0.7"));
        assert!(is_local(None, "127.0.0.1"));
        assert!(!is_local(Some("10.0.0.7"), "10.0.0.8"));
        assert!(!is_local(None, "10.0.0.7"));
    }

    #[test]
    fn a_link_shows_its_remote_and_not_its_bytes() {
        let link = Link::new(tokio::io::empty(), tokio::io::sink(), "10.0.0.1:7");
        assert_eq!(link.remote(), "10.0.0.1:7");
        assert_eq!(format!("{link:?}"), r#"Link { remote: "10.0.0.1:7", .. }"#);
    }
}
