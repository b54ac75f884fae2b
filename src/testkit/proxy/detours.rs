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
    inner: Arc<dyn Transport>,
    /// The proxy addresses, keyed by the peer address that each proxy replaces.
    proxies: BTreeMap<SocketAddr, SocketAddr>,
}

/// The error returned when a string cannot be parsed as `Detours`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid detour `{text}`; expected ADDRESS=ADDRESS")]
pub struct DetourError {
    /// The invalid part of the string.
    pub text: String,
}

impl Default for Detours {
    fn default() -> Self {
        Self { inner: Arc::new(TcpTransport::new()), proxies: BTreeMap::new() }
    }
}

impl Detours {
    /// Applies the same redirections to another transport, such as TLS, or QUIC with UDP proxies.
    /// The proxies forward encrypted data without interpreting the data.
    #[must_use]
    pub fn over(self, transport: impl Transport) -> Self {
        Self { inner: Arc::new(transport), ..self }
    }

    /// Redirects subsequent dials of the address `peer` to `proxy`.
    pub fn lead(&mut self, peer: SocketAddr, proxy: SocketAddr) {
        self.proxies.insert(peer, proxy);
    }

    /// Returns the proxy address to dial instead of `to`, if a proxy is configured.
    fn proxy_for(&self, to: &Address) -> Option<Address> {
        let peer = SocketAddr::new(to.host().parse().ok()?, to.port());
        let proxy = self.proxies.get(&peer)?;
        Address::new(to.scheme(), to.system(), &proxy.ip().to_string(), proxy.port()).ok()
    }
}

#[async_trait]
impl Transport for Detours {
    fn scheme(&self) -> &'static str {
        self.inner.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.inner.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        self.inner.listen(endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        self.inner.dial(self.proxy_for(to).as_ref().unwrap_or(to)).await
    }
}

impl fmt::Display for Detours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.proxies.iter().try_for_each(|(peer, proxy)| write!(f, "{peer}={proxy} "))
    }
}

impl FromStr for Detours {
    type Err = DetourError;

    fn from_str(text: &str) -> Result<Self, DetourError> {
        let mut detours = Self::default();
        for entry in text.split_whitespace() {
            let invalid = || DetourError { text: entry.to_owned() };
            let (peer, proxy) = entry.split_once('=').ok_or_else(invalid)?;
            let parse = |address: &str| address.parse().map_err(|_| invalid());
            detours.lead(parse(peer)?, parse(proxy)?);
        }
        Ok(detours)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detours_round_trip_through_text() {
        let text = "127.0.0.1:1=127.0.0.1:2 [::1]:3=127.0.0.1:4 ";
        let detours: Detours = text.parse().unwrap();
        assert_eq!(detours.to_string(), text);
        let proxy = detours.proxy_for(&"tcp://Test@127.0.0.1:1".parse().unwrap());
        assert_eq!(proxy, Some("tcp://Test@127.0.0.1:2".parse().unwrap()));
        assert_eq!(detours.proxy_for(&"tcp://Test@127.0.0.1:2".parse().unwrap()), None);
    }

    #[test]
    fn parse_error_names_invalid_entry() {
        for invalid in ["1", "127.0.0.1:1=", "127.0.0.1:1=ada"] {
            let error = Detours::from_str(invalid).unwrap_err();
            assert_eq!(error.text, invalid);
        }
    }
}
