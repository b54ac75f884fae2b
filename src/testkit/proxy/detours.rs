//! A transport wrapper that redirects dials through proxies: [`Detours`].

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

use async_trait::async_trait;

use crate::address::{Address, Endpoint};
use crate::transport::{Link, Listener, Privacy, TcpTransport, Transport, TransportError};

/// A transport that dials a configured proxy instead of the peer's own address.
///
/// The underlying transport is TCP unless changed with [`over`](Self::over). With a proxy per peer,
/// each pair of nodes can be partitioned independently. Pass the transport to
/// [`NodeBuilder::transport`](crate::node::NodeBuilder::transport).
///
/// The redirections can be formatted as text and parsed again, in order to pass them to a child
/// process in an environment variable.
#[derive(Debug, Clone)]
pub struct Detours {
    network: Arc<dyn Transport>,
    /// The proxy addresses, keyed by the peer address that each proxy replaces.
    proxies: BTreeMap<SocketAddr, SocketAddr>,
}

/// The error returned when a string cannot be parsed as `Detours`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a detour: expected ADDRESS=ADDRESS")]
pub struct DetourError {
    /// The invalid part of the string.
    pub text: String,
}

impl Default for Detours {
    fn default() -> Self {
        Self { network: Arc::new(TcpTransport::new()), proxies: BTreeMap::new() }
    }
}

impl Detours {
    /// Applies the same redirections to another transport, such as TLS, or QUIC with UDP proxies.
    /// The proxies forward encrypted data without interpreting the data.
    #[must_use]
    pub fn over(self, network: impl Transport) -> Self {
        Self { network: Arc::new(network), ..self }
    }

    /// Redirects subsequent dials of the address `known` to `proxy`.
    pub fn lead(&mut self, known: SocketAddr, proxy: SocketAddr) {
        self.proxies.insert(known, proxy);
    }

    /// Returns the proxy address to dial instead of `to`, if a proxy is configured.
    fn place_of(&self, to: &Address) -> Option<Address> {
        let known = SocketAddr::new(to.host().parse().ok()?, to.port());
        let proxy = self.proxies.get(&known)?;
        Address::new(to.scheme(), to.system(), &proxy.ip().to_string(), proxy.port()).ok()
    }
}

#[async_trait]
impl Transport for Detours {
    fn scheme(&self) -> &'static str {
        self.network.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.network.privacy()
    }

    async fn listen(&self, at: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        self.network.listen(at).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        self.network.dial(self.place_of(to).as_ref().unwrap_or(to)).await
    }
}

impl fmt::Display for Detours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.proxies.iter().try_for_each(|(known, proxy)| write!(f, "{known}={proxy} "))
    }
}

impl FromStr for Detours {
    type Err = DetourError;

    fn from_str(text: &str) -> Result<Self, DetourError> {
        let mut detours = Self::default();
        for piece in text.split_whitespace() {
            let wrong = || DetourError { text: piece.to_owned() };
            let (known, proxy) = piece.split_once('=').ok_or_else(wrong)?;
            let read = |address: &str| address.parse().map_err(|_| wrong());
            detours.lead(read(known)?, read(proxy)?);
        }
        Ok(detours)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_back() {
        let text = "127.0.0.1:1=127.0.0.1:2 [::1]:3=127.0.0.1:4 ";
        let detours: Detours = text.parse().unwrap();
        assert_eq!(detours.to_string(), text);
        let place = detours.place_of(&"tcp://Test@127.0.0.1:1".parse().unwrap());
        assert_eq!(place, Some("tcp://Test@127.0.0.1:2".parse().unwrap()));
        assert_eq!(detours.place_of(&"tcp://Test@127.0.0.1:2".parse().unwrap()), None);
    }

    #[test]
    fn what_is_no_detour_is_named() {
        for wrong in ["1", "127.0.0.1:1=", "127.0.0.1:1=ada"] {
            let error = Detours::from_str(wrong).unwrap_err();
            assert_eq!(error.text, wrong);
        }
    }
}
