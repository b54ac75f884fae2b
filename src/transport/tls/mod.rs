//! TLS transport (scheme `tls`) with mutual authentication, over [TCP](super::tcp).
//!
//! Each side presents a certificate, and verifies that the peer's certificate is signed by a CA of
//! the [`Identity`] and names the address that the peer claims. The node performs the name check
//! with [`Link::peer_names`](super::Link::peer_names) once the peer has announced its address. A
//! seed can therefore be dialed by a name other than its own.
//!
//! A link is returned as soon as the TCP connection is established. The link's first read or write
//! performs the TLS handshake, so a slow peer does not delay other peers.
//!
//! ```no_run
//! # async fn start() -> Result<(), Box<dyn std::error::Error>> {
//! use tellwire::Node;
//! use tellwire::transport::{Identity, Tls};
//!
//! let identity = Identity::from_pem_files("node.pem", "node.key", "ca.pem")?;
//! let node = Node::builder("Shop")
//!     .listen("tls://0.0.0.0:2551")
//!     .advertise("tls://web-1.shop:2551")
//!     .transport(Tls::new(identity))
//!     .start()
//!     .await?;
//! # Ok(()) }
//! ```

pub(super) mod certificate;
mod chain;
pub(super) mod error_text;
mod identity;
pub(super) mod keys;
mod pem;
#[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "no directory exists"))]
pub(crate) mod raw_keys;
mod reload;
mod stream;
mod verifier;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use rustls::pki_types::ServerName;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::keys::ClientAuth;
use self::raw_keys::{KeyOwners, ProcessKey};
use self::stream::{Handshake, Stream};
use super::tcp::{TcpAcceptor, TcpSettings, TcpTransport, local_ip};
use super::{Link, Listener, PeerNames, Privacy, Transport, TransportError};
use crate::address::{Address, Endpoint};
use crate::diagnostic::Diagnostic;

pub use self::identity::Identity;
pub use self::pem::IdentityError;

/// The TLS transport, for addresses with the scheme `tls`.
///
/// Links are encrypted with TLS 1.3 over TCP. By default, both sides must present a certificate
/// that is signed by a CA of the other side's [`Identity`]. The [module
/// documentation](crate::transport::tls) shows how to load an identity from files.
///
/// # Examples
///
/// Two nodes on the same machine, which share a certificate for `127.0.0.1`:
///
/// ```
/// use tellwire::Node;
/// use tellwire::transport::{Identity, Tls};
///
/// # use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
/// # tellwire::remote_messages! {
/// #     table COUNTS, codec = tellwire::codec::Bincode;
/// #     "doc.tls.v1.Count" => Count,
/// # }
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Count(u32);
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mut params = CertificateParams::default();
/// # params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
/// # params.distinguished_name.push(DnType::CommonName, "Shop CA");
/// # let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
/// # let key = KeyPair::generate()?;
/// # let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &ca)?;
/// # let certificate_pem = certificate.pem();
/// # let key_pem = key.serialize_pem();
/// # let ca_pem = ca.pem();
/// let tls = Tls::new(Identity::from_pem(certificate_pem, key_pem, ca_pem)?);
/// let builder = || Node::builder("Shop").listen("tls://127.0.0.1:0").transport(tls.clone());
/// let ada = builder().start().await?;
/// let bob = builder().start().await?;
///
/// let (sender, mut receiver) = tokio::sync::mpsc::channel::<Count>(16);
/// bob.resolve(ada.register("/user/counter", sender)?)?.tell(&Count(7))?;
/// assert_eq!(receiver.recv().await.map(|count| count.0), Some(7));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Listening and dialing fail in the same cases as for [`TcpTransport`]. In addition, listening
/// with an [anonymous](Identity::anonymous) identity fails with [`TransportError::Bind`].
///
/// The TLS handshake runs on the link's first read or write, so an untrusted or expired certificate
/// causes an I/O error on the link instead of a failed dial. The node refuses a peer whose
/// certificate does not [cover](PeerNames::cover) the address that the peer claims.
#[derive(Debug, Clone)]
pub struct Tls {
    trust: Trust,
    tcp: TcpTransport,
    versions: &'static [&'static SupportedProtocolVersion],
    client_auth: ClientAuth,
}

/// How a node proves its identity, and learns the identities of its peers.
#[derive(Debug, Clone)]
enum Trust {
    Certificates(Identity),
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "no directory exists"))]
    RawKeys(ProcessKey, Arc<dyn KeyOwners>),
}

impl Tls {
    /// Creates a TLS transport that authenticates with `identity`.
    pub fn new(identity: Identity) -> Self {
        Self::with_trust(Trust::Certificates(identity))
    }

    /// Creates a TLS transport that authenticates with `key`, and admits the keys of `owners`.
    #[cfg(feature = "postgres")]
    pub(crate) fn with_raw_keys(key: ProcessKey, owners: Arc<dyn KeyOwners>) -> Self {
        Self::with_trust(Trust::RawKeys(key, owners))
    }

    fn with_trust(trust: Trust) -> Self {
        let tcp = TcpTransport::new();
        Self { trust, tcp, versions: TLS_1_3_ONLY, client_auth: ClientAuth::Required }
    }

    /// Sets the TCP socket options.
    #[must_use]
    pub fn tcp_settings(self, settings: TcpSettings) -> Self {
        Self { tcp: TcpTransport::with_settings(settings), ..self }
    }

    /// Allows TLS 1.2 in addition to TLS 1.3, for proxies and machines without TLS 1.3 support.
    #[must_use]
    pub fn allow_tls_1_2(self) -> Self {
        Self { versions: TLS_1_2_AND_1_3, ..self }
    }

    /// Disables client certificate authentication for incoming links.
    ///
    /// Anyone who can reach this node can then send messages and claim any address, including a
    /// member's address. No incoming peer counts as authenticated or has a name, even if the peer
    /// has a certificate. In detail:
    ///
    /// - Anyone can learn the members' addresses by claiming to be a member. A process on the same
    ///   machine can join.
    /// - An impostor can claim a member's address at a node that has never connected to the member,
    ///   for example just after startup. The impostor receives the member's messages until the real
    ///   member dials or is dialled.
    /// - A node that has connected to the member refuses the impostor, even after the member is
    ///   gone. The node accepts the impostor only if the impostor answers at the member's address,
    ///   if the member was removed and its process is paused, or if the impostor also claims the
    ///   member's UID, which the member reveals to any caller.
    /// - Claims about another cluster are not verified, and may appear in `explain()`.
    #[must_use]
    pub fn allow_anonymous_clients(self) -> Self {
        Self { client_auth: ClientAuth::Disabled, ..self }
    }
}

#[async_trait]
impl Transport for Tls {
    fn scheme(&self) -> &'static str {
        SCHEME
    }

    fn privacy(&self) -> Privacy {
        Privacy::Encrypted
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TransportError::check_scheme(SCHEME, endpoint.scheme())?;
        let bind_error = |source| TransportError::Bind { endpoint: endpoint.clone(), source };
        self.server_config().map_err(bind_error)?;
        let tcp = self.tcp.bind_to(endpoint).await?;
        if self.client_auth == ClientAuth::Disabled {
            let endpoint = &tcp.endpoint;
            tracing::info!(%endpoint, "anonymous TLS clients are allowed; anyone who can reach \
                 this endpoint can claim to be a member");
        }
        Ok(Box::new(Acceptor { tcp, tls: self.clone() }))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        TransportError::check_scheme(SCHEME, to.scheme())?;
        let (stream, remote) = self.tcp.connect_to(to).await?;
        let local = local_ip(&stream);
        let unreachable = |source| TransportError::Unreachable { endpoint: to.endpoint(), source };
        let name = ServerName::try_from(to.host().to_owned());
        let name = name.map_err(|error| unreachable(std::io::Error::other(error)))?;
        let connector = TlsConnector::from(self.client_config().map_err(unreachable)?);
        let handshake = Handshake::Dialling(connector.connect(name, stream));
        Ok(self.link(handshake, local, remote))
    }

    async fn places(&self, address: &Address) -> Vec<Address> {
        self.tcp.places(address).await
    }

    fn concerns(&self, address: &Address) -> Vec<String> {
        self.trust.identity().map(|identity| identity.warnings(address)).unwrap_or_default()
    }

    fn diagnostics(&self, address: &Address) -> Vec<Diagnostic> {
        self.trust.identity().map(|identity| identity.diagnostics(address)).unwrap_or_default()
    }

    fn why_no_member(&self) -> Option<String> {
        self.trust.identity()?.client_only_reason()
    }
}

impl Tls {
    fn client_config(&self) -> std::io::Result<Arc<ClientConfig>> {
        match &self.trust {
            Trust::Certificates(identity) => identity.keys().client_config(self.versions),
            Trust::RawKeys(key, _) => Ok(Arc::clone(&key.client)),
        }
    }

    fn server_config(&self) -> std::io::Result<Arc<ServerConfig>> {
        match &self.trust {
            Trust::Certificates(identity) => {
                identity.keys().server_config(self.versions, self.client_auth)
            }
            Trust::RawKeys(key, _) => Ok(Arc::clone(&key.server)),
        }
    }

    fn link(&self, handshake: Handshake, local: Option<IpAddr>, remote: SocketAddr) -> Link {
        let names = PeerNames::default();
        let is_anonymous = matches!(handshake, Handshake::Accepting { .. })
            && self.client_auth == ClientAuth::Disabled;
        let stream = Stream::new(handshake, self.trust.clone(), names.clone());
        let (reader, writer) = tokio::io::split(stream);
        let link = Link::new(reader, writer, remote.to_string()).with_ips(local, remote.ip());
        if is_anonymous { link } else { link.with_peer_names(names) }
    }
}

impl Trust {
    fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Certificates(identity) => Some(identity),
            Self::RawKeys(..) => None,
        }
    }

    fn explain(&self, error: std::io::Error) -> std::io::Error {
        match self {
            Self::Certificates(identity) => error_text::explain(error, identity),
            Self::RawKeys(..) => error_text::explain_for_raw_keys(error),
        }
    }
}

#[derive(Debug)]
struct Acceptor {
    tcp: TcpAcceptor,
    tls: Tls,
}

#[async_trait]
impl Listener for Acceptor {
    fn endpoint(&self) -> &Endpoint {
        &self.tcp.endpoint
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        let (stream, remote) = self.tcp.accept_stream().await?;
        let local = local_ip(&stream);
        let config =
            self.tls.server_config().map_err(|source| TransportError::Accept { source })?;
        let accept = TlsAcceptor::from(config).accept(stream);
        let handshake = Handshake::Accepting { accept, has_begun: false };
        Ok(self.tls.link(handshake, local, remote))
    }
}

const SCHEME: &str = "tls";
const TLS_1_3_ONLY: &[&SupportedProtocolVersion] = &[&TLS13];
const TLS_1_2_AND_1_3: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];
