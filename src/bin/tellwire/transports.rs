//! Transports of the command-line tool, which keep dialling a node at the address where the node
//! was found.
//!
//! A node's advertised address may resolve to another host, or to no host, from the operator's
//! machine. In addition, a node regards a client as a local user only if the client connects
//! through the loopback interface, and not through the advertised name.
//!
//! Any listener can claim to have a node's address. A link to another address than the advertised
//! one is therefore marked as rerouted, so that its listener cannot forward the proof of a secret.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tellwire::admin::{Admin, AdminError};
use tellwire::event::NodeEvent;
use tellwire::node::{NodeBuilder, Observed};
use tellwire::transport::{Link, Listener, Privacy, TcpTransport, Tls, Transport, TransportError};
use tellwire::{Address, Endpoint, Node};
use tokio::time::timeout;

use crate::error::CliError;

/// The available transports, and the addresses at which nodes were found.
#[derive(Debug, Clone)]
pub(crate) struct Transports {
    tcp: TcpTransport,
    /// The TLS transport, or `None` if no certificates were given.
    tls: Option<Tls>,
    /// Maps a node's advertised address to the address to dial.
    dial_addresses: Arc<Mutex<HashMap<Address, Address>>>,
}

/// The transport for advertised addresses with a given scheme. The node may also listen on other
/// schemes, and is dialled by the scheme where it was found.
#[derive(Debug)]
struct SchemeTransport {
    name: &'static str,
    transports: Transports,
}

impl Transports {
    pub(crate) fn new(tls: Option<Tls>) -> Self {
        Self { tcp: TcpTransport::new(), tls, dial_addresses: Arc::default() }
    }

    /// Returns the default scheme, for node names without a scheme.
    pub(crate) fn default_scheme(&self) -> &'static str {
        if self.tls.is_some() { "tls" } else { "tcp" }
    }

    /// Returns an error if the tool cannot dial the scheme.
    pub(crate) fn check_scheme(&self, scheme: &str) -> Result<(), CliError> {
        match scheme {
            "tcp" => Ok(()),
            "tls" if self.tls.is_some() => Ok(()),
            "tls" => Err(CliError::usage("tls:// requires --ca, and usually --cert and --key")),
            other => Err(CliError::usage(format!(
                "unsupported scheme {other}://; expected tcp:// or tls://"
            ))),
        }
    }

    /// Adds the transports to a client's builder. The scheme `target_scheme` comes first, so that
    /// the client's own address has the same scheme as the target node.
    pub(crate) fn configure(&self, mut builder: NodeBuilder, target_scheme: &str) -> NodeBuilder {
        let (first, others): (Vec<_>, Vec<_>) =
            SCHEMES.into_iter().partition(|name| *name == target_scheme);
        for name in first.into_iter().chain(others) {
            builder = builder.transport(SchemeTransport { name, transports: self.clone() });
        }
        // The user has chosen the transport explicitly.
        builder.allow_plaintext()
    }

    /// Returns the advertised address of the node that answers at `address`, and routes later dials
    /// of the advertised address to `address`.
    pub(crate) async fn discover(
        &self,
        node: &Node,
        address: Address,
    ) -> Result<Address, CliError> {
        let advertised = self.advertised_address(node, &address).await?;
        if advertised == address {
            return Ok(address);
        }
        // A host name may resolve to several nodes, but all later queries must reach the same node.
        let candidates = self.tcp.places(&address).await;
        for candidate in candidates.into_iter().filter(|candidate| *candidate != address) {
            if let Ok(advertised) = self.advertised_address(node, &candidate).await {
                self.dial_addresses.lock().insert(advertised.clone(), candidate);
                return Ok(advertised);
            }
        }
        self.dial_addresses.lock().insert(advertised.clone(), address);
        Ok(advertised)
    }

    /// Returns the advertised address of the node at `address`. A node reports its advertised
    /// address when it is dialled by another address.
    async fn advertised_address(
        &self,
        node: &Node,
        address: &Address,
    ) -> Result<Address, CliError> {
        let mut events = node.events();
        let answer = self.wait_for_link(node, address).await;
        while let Ok(Some(event)) = timeout(Duration::ZERO, events.next()).await {
            if let Observed::Item(NodeEvent::Introduced { asked, answered: advertised }) = event {
                if asked == *address {
                    return Ok(advertised);
                }
            }
        }
        answer.map(|()| address.clone())
    }

    /// Returns whether `dialled` is the advertised address, or one of the addresses of its host.
    async fn is_advertised(&self, advertised: &Address, dialled: &Address) -> bool {
        if advertised.port() != dialled.port() {
            return false;
        }
        if advertised.host() == dialled.host() {
            return true;
        }
        let places = timeout(LOOKUP_TIMEOUT, self.tcp.places(advertised)).await;
        places.unwrap_or_default().iter().any(|place| place.host() == dialled.host())
    }

    /// Waits until a link is up and the node has processed all earlier messages.
    pub(crate) async fn wait_for_link(
        &self,
        node: &Node,
        address: &Address,
    ) -> Result<(), CliError> {
        // `of_no_service` pings a path without a service, which a node does not treat as an
        // unauthorized admin query.
        match Admin::of_no_service(node, address).map_err(CliError::usage)?.ping().await {
            Err(error @ AdminError::Ask { .. }) => Err(error.into()),
            // Any response, including a refusal, shows that the node is running.
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Transport for SchemeTransport {
    fn scheme(&self) -> &'static str {
        self.name
    }

    fn privacy(&self) -> Privacy {
        if self.name == "tcp" { Privacy::Plaintext } else { Privacy::Encrypted }
    }

    async fn listen(&self, _: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        Err(TransportError::Closed)
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let transports = &self.transports;
        let dialled = transports.dial_addresses.lock().get(to).unwrap_or(to).clone();
        match &transports.tls {
            Some(tls) if dialled.scheme() == "tls" => tls.dial(&dialled).await,
            _ if transports.is_advertised(to, &dialled).await => {
                transports.tcp.dial(&dialled).await
            }
            _ => transports.tcp.dial(&dialled).await.map(Link::rerouted),
        }
    }
}

/// The schemes that a node's advertised address can have.
const SCHEMES: [&str; 4] = ["tcp", "tls", "quic", "unix"];
/// The timeout for resolving an advertised host name, which may be unknown on this machine.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
