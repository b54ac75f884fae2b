//! Listener configuration: validates the builder's endpoints, binds the listeners, and determines
//! the advertised address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::address::{Address, Endpoint, tidy, with_scheme};
use crate::deterministic::HashMap;
use crate::node::StartError;
use crate::node::builder::client::ClientListener;
use crate::node::core::Entropy;
use crate::node::observers::log_warning;
use crate::node::secrets::{PlaintextListener, PlaintextUse};
use crate::transport::{Listener, PlaintextPolicy, Privacy, Transport};
#[cfg(feature = "tcp")]
use crate::transport::{TcpSettings, TcpTransport};

/// The builder's endpoints and transports. String values are validated when the node starts.
#[derive(Default)]
pub(super) struct ListenPlan {
    pub(super) listen: Option<String>,
    /// The additional endpoints from `also_listen`.
    pub(super) additional: Vec<String>,
    /// Another local address to listen on, with the scheme and the port of the first listener.
    pub(super) additional_ip: Option<IpAddr>,
    pub(super) advertise: Option<String>,
    pub(super) is_client: bool,
    pub(super) transports: Vec<Arc<dyn Transport>>,
    pub(super) plaintext: PlaintextPolicy,
    /// Whether `verify_loopback_listeners` was called.
    pub(super) always_verifies: bool,
    /// The socket options of the transports that the node creates itself.
    #[cfg(feature = "tcp")]
    pub(super) tcp_settings: TcpSettings,
}

/// Present in the slots of a client, and of a node whose advertised port may differ at each start.
pub(crate) struct FreePort;

/// The transports of a node, by scheme.
type Transports = HashMap<&'static str, Arc<dyn Transport>>;

/// The bound listeners, address and transports of a node.
pub(super) struct Bound {
    /// The advertised address.
    pub(super) address: Address,
    pub(super) listeners: Vec<Box<dyn Listener>>,
    pub(super) transports: Transports,
    /// The destinations that the node may dial without encryption.
    pub(super) plaintext: PlaintextPolicy,
}

impl ListenPlan {
    /// Binds all listeners. A client gets a unique placeholder address instead.
    pub(super) async fn bind(self, system: &str, entropy: &Entropy) -> Result<Bound, StartError> {
        let (listen, advertise) = self.endpoints(system)?;
        let scheme = self.default_scheme();
        let transports = self.transports_by_scheme()?;
        let plaintext = match self.plaintext {
            PlaintextPolicy::Loopback if can_encrypt(&transports) => PlaintextPolicy::Nowhere,
            plaintext => plaintext,
        };
        let listener = match &listen {
            Some(endpoint) => listen_at(&transports, endpoint, plaintext).await?,
            None => Box::new(ClientListener::new(scheme, entropy.next_u64())?),
        };
        let address = advertised_address(system, listener.endpoint(), advertise)?;
        let is_plaintext = |scheme| {
            transports
                .get(scheme)
                .is_some_and(|transport| transport.privacy() == Privacy::Plaintext)
        };
        if is_plaintext(address.scheme()) && plaintext == PlaintextPolicy::Nowhere {
            return Err(StartError::Unencrypted { endpoint: address.endpoint() });
        }
        if is_plaintext(listener.endpoint().scheme()) && !is_plaintext(address.scheme()) {
            // This is not an error, because a proxy in front of the node may terminate the
            // encryption.
            log_warning(
                "this node advertises an encrypted address but listens in plaintext; anyone who \
                 can reach its port can connect without a certificate",
            );
        }
        let first = listener.endpoint();
        let beside_first =
            |ip| format!("{}://{}", first.scheme(), SocketAddr::new(ip, first.port()));
        let beside_first = self.additional_ip.map(beside_first);
        let mut listeners = vec![listener];
        for endpoint in self.additional.iter().chain(&beside_first) {
            // An additional endpoint may be in plaintext on loopback, even beside encryption.
            listeners.push(listen_at(&transports, &tidy(endpoint).parse()?, self.plaintext).await?);
        }
        let plaintext = match plaintext {
            // A node without an encrypted transport can only dial in plaintext.
            PlaintextPolicy::Loopback => PlaintextPolicy::Anywhere,
            plaintext => plaintext,
        };
        Ok(Bound { address, listeners, transports, plaintext })
    }

    /// Returns whether the configuration determines the advertised port.
    pub(super) fn has_fixed_port(&self, system: &str) -> bool {
        self.endpoints(system).is_ok_and(|(listen, advertise)| {
            listen.iter().chain(&advertise).any(|endpoint| endpoint.port() != 0)
        })
    }

    /// Returns how the node listens and dials in plaintext.
    pub(super) fn plaintext_use(&self) -> PlaintextUse {
        // `bind` reports an invalid configuration.
        let transports = self.transports_by_scheme().unwrap_or_default();
        let is_plaintext = |text: &String| {
            let endpoint = with_scheme(&tidy(text), self.default_scheme()).parse::<Endpoint>();
            let transport = endpoint.ok().and_then(|endpoint| transports.get(endpoint.scheme()));
            transport.is_some_and(|transport| transport.privacy() == Privacy::Plaintext)
        };
        let is_open = self.plaintext == PlaintextPolicy::Anywhere;
        let listener = if !self.listen.iter().chain(&self.additional).any(is_plaintext) {
            PlaintextListener::Absent
        } else if is_open {
            PlaintextListener::Open
        } else {
            PlaintextListener::Private
        };
        let dials_by_default = !is_open && !can_encrypt(&transports);
        PlaintextUse { listener, dials_by_default, always_verifies: self.always_verifies }
    }

    /// Returns the default scheme, for endpoints without a scheme.
    pub(super) fn default_scheme(&self) -> &'static str {
        self.transports.first().map_or("tcp", |transport| transport.scheme())
    }

    /// Parses the endpoint to listen on and the endpoint to advertise. The first is `None` for a
    /// client, and the second is `None` unless `advertise` was called.
    fn endpoints(&self, system: &str) -> Result<(Option<Endpoint>, Option<Endpoint>), StartError> {
        let scheme = self.default_scheme();
        let parse = |text: &Option<String>| {
            let endpoint = |text| with_scheme(&tidy(text), scheme).parse::<Endpoint>();
            text.as_deref().map(endpoint).transpose()
        };
        let listen = parse(&self.listen)?;
        let advertise = parse(&self.advertise)?;
        let listens = listen.is_some() || advertise.is_some() || !self.additional.is_empty();
        match &listen {
            _ if self.is_client && listens => return Err(StartError::ClientListens),
            _ if self.is_client => {}
            Some(listen) => drop(Endpoint::with_system(&listen.with_port(1), system)?),
            None => return Err(StartError::NoEndpoint),
        }
        Ok((listen, advertise))
    }

    fn transports_by_scheme(&self) -> Result<Transports, StartError> {
        let mut transports = Transports::default();
        for transport in &self.transports {
            let scheme = transport.scheme();
            if transports.insert(scheme, Arc::clone(transport)).is_some() {
                return Err(StartError::DuplicateScheme { scheme });
            }
        }
        #[cfg(feature = "tcp")]
        transports
            .entry("tcp")
            .or_insert_with(|| Arc::new(TcpTransport::with_settings(self.tcp_settings.clone())));
        Ok(transports)
    }
}

fn can_encrypt(transports: &Transports) -> bool {
    transports.values().any(|transport| transport.privacy() == Privacy::Encrypted)
}

async fn listen_at(
    transports: &Transports,
    endpoint: &Endpoint,
    plaintext: PlaintextPolicy,
) -> Result<Box<dyn Listener>, StartError> {
    let scheme = endpoint.scheme();
    let transport = transports.get(scheme);
    let transport =
        transport.ok_or_else(|| StartError::UnknownScheme { scheme: scheme.to_owned() })?;
    if !plaintext.allows(&**transport, endpoint.host()) {
        let endpoint = endpoint.clone();
        return Err(match plaintext {
            PlaintextPolicy::Nowhere => StartError::Unencrypted { endpoint },
            PlaintextPolicy::Loopback | PlaintextPolicy::Anywhere => {
                StartError::Plaintext { endpoint }
            }
        });
    }
    Ok(transport.listen(endpoint).await?)
}

/// Returns the advertised address.
fn advertised_address(
    system: &str,
    bound: &Endpoint,
    advertise: Option<Endpoint>,
) -> Result<Address, StartError> {
    let endpoint = match advertise {
        Some(endpoint) if endpoint.port() == 0 => endpoint.with_port(bound.port()),
        Some(endpoint) => endpoint,
        None => bound.clone(),
    };
    let address = endpoint.with_system(system)?;
    let is_unspecified = address.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    if is_unspecified { Err(StartError::NotDialable { address }) } else { Ok(address) }
}
