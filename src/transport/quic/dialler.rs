//! Outgoing QUIC connections, which share a single socket per transport.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{ClientConfig, ConnectError, Connecting};
use tokio::time::timeout;

use super::config;
use super::error_text::{explain, is_tls_failure};
use crate::transport::tcp::happy_eyeballs::race;
use crate::transport::tls::Identity;

/// The socket for outgoing connections, bound on the first dial and shared by all clones.
#[derive(Clone, Default)]
pub(super) struct Dialler(Arc<Mutex<Option<quinn::Endpoint>>>);

impl Dialler {
    /// Returns a connection to the first address that responds.
    ///
    /// The response may be a TLS rejection, in which case the returned connection fails with the
    /// rejection.
    pub(super) async fn dial(
        &self,
        addresses: Vec<SocketAddr>,
        host: &str,
        identity: &Identity,
    ) -> io::Result<Connecting> {
        let config = config::client(identity)?;
        let connect = |address| {
            let config = config.clone();
            async move { wait_for_response(self.connect(config, address, host)?, identity).await }
        };
        race(addresses, connect).await.map_err(|failures| failures.into_error(host))
    }

    fn connect(
        &self,
        config: ClientConfig,
        address: SocketAddr,
        host: &str,
    ) -> io::Result<Connecting> {
        let mut bound = self.0.lock();
        if let Some(socket) = &*bound {
            match socket.connect_with(config.clone(), address, host) {
                // The socket has failed, or the runtime in which the socket was bound has shut
                // down.
                Err(ConnectError::EndpointStopping) => {}
                connecting => return connecting.map_err(io::Error::other),
            }
        }
        let socket = bind_wildcard()?;
        let connecting = socket.connect_with(config, address, host);
        *bound = Some(socket);
        connecting.map_err(io::Error::other)
    }
}

/// Binds a dual-stack socket, or an IPv4 socket if IPv6 is unavailable.
fn bind_wildcard() -> io::Result<quinn::Endpoint> {
    config::bind((Ipv6Addr::UNSPECIFIED, 0).into(), None)
        .or_else(|_| config::bind((Ipv4Addr::UNSPECIFIED, 0).into(), None))
}

/// Waits for the peer's first handshake response.
async fn wait_for_response(
    mut connecting: Connecting,
    identity: &Identity,
) -> io::Result<Connecting> {
    match timeout(RESPONSE_TIMEOUT, connecting.handshake_data()).await {
        Ok(Err(error)) if !is_tls_failure(&error) => Err(explain(error.into(), identity)),
        Ok(_) => Ok(connecting),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, NO_RESPONSE)),
    }
}

/// The timeout for a response from an address. The initial packet is sent three times within this
/// period.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout message. The message mentions the MTU because initial packets are padded to the
/// minimum size that every path must support (RFC 9000, section 14.1).
const NO_RESPONSE: &str =
    "no response: nothing is listening, or the network drops packets of 1200 bytes (MTU)";
