//! Listener configuration: validates the builder's endpoints, binds the listeners, and determines
//! the advertised address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::address::{Address, Endpoint, tidy, with_scheme};
use crate::node::StartError;
use crate::node::builder::client::Nowhere;
use crate::node::core::Entropy;
use crate::node::observers::log_trouble;
#[cfg(feature = "tcp")]
use crate::transport::TcpTransport;
use crate::transport::{Listener, Plaintext, Privacy, Transport};

/// The builder's endpoints and transports. String values are validated when the node starts.
#[derive(Default)]
pub(super) struct ListenPlan {
    pub(super) listen: Option<String>,
    /// The additional endpoints from `also_listen`.
    pub(super) also: Vec<String>,
    pub(super) advertise: Option<String>,
    pub(super) is_client: bool,
    pub(super) transports: Vec<Arc<dyn Transport>>,
    pub(super) plaintext: Plaintext,
}

/// The transports of a node, by scheme.
type Transports = HashMap<&'static str, Arc<dyn Transport>>;

/// The bound listeners, address and transports of a node.
pub(super) struct Bound {
    /// The advertised address.
    pub(super) address: Address,
    pub(super) listeners: Vec<Box<dyn Listener>>,
    pub(super) transports: Transports,
    /// The destinations that the node may dial without encryption.
    pub(super) plaintext: Plaintext,
}

impl ListenPlan {
    /// Binds all listeners. A client gets a unique placeholder address instead.
    pub(super) async fn bind(self, system: &str, entropy: &Entropy) -> Result<Bound, StartError> {
        let (listen, advertise) = self.endpoints(system)?;
        let (scheme, plaintext) = (self.scheme(), self.plaintext);
        let transports = by_scheme(self.transports)?;
        let listener = match &listen {
            Some(endpoint) => listen_at(&transports, endpoint, plaintext).await?,
            None => Box::new(Nowhere::new(scheme, entropy.draw())?),
        };
        let address = address(system, listener.endpoint(), advertise)?;
        let is_open =
            |scheme| transports.get(scheme).is_some_and(|it| it.privacy() == Privacy::Plaintext);
        if is_open(address.scheme()) && plaintext == Plaintext::Nowhere {
            return Err(StartError::Unencrypted { endpoint: address.endpoint() });
        }
        if is_open(listener.endpoint().scheme()) && !is_open(address.scheme()) {
            // This is not an error, because a proxy in front of the node may terminate the
            // encryption.
            log_trouble(
                "this node listens in the clear, unlike what it advertises: who reaches \
                 its port needs no certificate",
            );
        }
        let mut listeners = vec![listener];
        for endpoint in &self.also {
            listeners.push(listen_at(&transports, &tidy(endpoint).parse()?, plaintext).await?);
        }
        let can_encrypt = transports.values().any(|it| it.privacy() == Privacy::Encrypted);
        let plaintext = match plaintext {
            // A node without an encrypted transport can only dial in plaintext.
            Plaintext::Loopback if !can_encrypt => Plaintext::Anywhere,
            plaintext => plaintext,
        };
        Ok(Bound { address, listeners, transports, plaintext })
    }

    /// Returns the default scheme, for endpoints without a scheme.
    fn scheme(&self) -> &'static str {
        self.transports.first().map_or("tcp", |transport| transport.scheme())
    }

    /// Parses the endpoint to listen on and the endpoint to advertise. The first is `None` for a
    /// client, and the second is `None` unless `advertise` was called.
    fn endpoints(&self, system: &str) -> Result<(Option<Endpoint>, Option<Endpoint>), StartError> {
        let scheme = self.scheme();
        let read = |text: &Option<String>| {
            let endpoint = |text| with_scheme(&tidy(text), scheme).parse::<Endpoint>();
            text.as_deref().map(endpoint).transpose()
        };
        let (listen, advertise) = (read(&self.listen)?, read(&self.advertise)?);
        let listens = listen.is_some() || advertise.is_some() || !self.also.is_empty();
        match &listen {
            _ if self.is_client && listens => return Err(StartError::ClientListens),
            _ if self.is_client => {}
            Some(listen) => drop(Endpoint::with_system(&listen.with_port(1), system)?),
            None => return Err(StartError::NoEndpoint),
        }
        Ok((listen, advertise))
    }
}

fn by_scheme(given: Vec<Arc<dyn Transport>>) -> Result<Transports, StartError> {
    let mut transports = Transports::new();
    for transport in given {
        let scheme = transport.scheme();
        if transports.insert(scheme, transport).is_some() {
            return Err(StartError::DuplicateScheme { scheme });
        }
    }
    #[cfg(feature = "tcp")]
    transports.entry("tcp").or_insert_with(|| Arc::new(TcpTransport::new()));
    Ok(transports)
}

async fn listen_at(
    transports: &Transports,
    endpoint: &Endpoint,
    plaintext: Plaintext,
) -> Result<Box<dyn Listener>, StartError> {
    let scheme = endpoint.scheme();
    let transport = transports.get(scheme);
    let transport =
        transport.ok_or_else(|| StartError::UnknownScheme { scheme: scheme.to_owned() })?;
    if !plaintext.allows(&**transport, endpoint.host()) {
        let endpoint = endpoint.clone();
        return Err(match plaintext {
            Plaintext::Nowhere => StartError::Unencrypted { endpoint },
            Plaintext::Loopback | Plaintext::Anywhere => StartError::Plaintext { endpoint },
        });
    }
    Ok(transport.listen(endpoint).await?)
}

/// Returns the advertised address.
fn address(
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
