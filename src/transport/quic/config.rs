//! QUIC socket and connection configuration.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, EndpointConfig, ServerConfig, TokioRuntime, TransportConfig, VarInt};
use rustls::SupportedProtocolVersion;
use rustls::version::TLS13;
use socket2::{Domain, Protocol, Socket, Type};

use crate::transport::tls::Identity;
use crate::transport::tls::keys::ClientAuth;

/// Returns the configuration for outgoing connections, using the current certificate.
pub(super) fn client(identity: &Identity) -> io::Result<ClientConfig> {
    let mut tls = Arc::unwrap_or_clone(identity.keys().client_config(VERSIONS)?);
    tls.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
    let tls = QuicClientConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = ClientConfig::new(Arc::new(tls));
    config.transport_config(Arc::new(transport()));
    Ok(config)
}

/// Returns the configuration for incoming connections, using the current certificate.
pub(super) fn server(identity: &Identity) -> io::Result<ServerConfig> {
    let tls = identity.keys().server_config(VERSIONS, ClientAuth::Required)?;
    let mut tls = Arc::unwrap_or_clone(tls);
    tls.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
    let tls = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let mut config = ServerConfig::with_crypto(Arc::new(tls));
    config.transport_config(Arc::new(transport())).migration(false);
    Ok(config)
}

fn transport() -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(2))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .stream_receive_window(VarInt::from_u32(RECEIVE_WINDOW))
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW + MAIN_STREAM_RESERVE))
        .send_window((RECEIVE_WINDOW + MAIN_STREAM_RESERVE).into());
    config
}

/// Binds a UDP socket. `server` is `None` for a socket that only dials.
pub(super) fn bind(
    address: SocketAddr,
    server: Option<ServerConfig>,
) -> io::Result<quinn::Endpoint> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    // The kernel may cap the buffer sizes (Linux: `net.core.rmem_max`), which affects only
    // performance.
    for result in [
        socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES),
        socket.set_send_buffer_size(SOCKET_BUFFER_BYTES),
    ] {
        if let Err(error) = result {
            tracing::debug!(%error, "failed to set UDP socket buffer size");
        }
    }
    socket.bind(&address.into())?;
    let runtime = Arc::new(TokioRuntime);
    quinn::Endpoint::new(EndpointConfig::default(), server, socket.into(), runtime)
}

const VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13];
/// The ALPN protocol name that both sides must offer in the handshake (RFC 7301).
const ALPN_PROTOCOL: &[u8] = b"tellwire";
/// The idle timeout after which a connection is considered lost, in milliseconds.
const IDLE_TIMEOUT_MS: u32 = 30_000;
/// The keep-alive interval. Two keep-alive packets can be lost before the idle timeout expires.
const KEEP_ALIVE: Duration = Duration::from_secs(9);
/// The per-stream receive window, in bytes. Sized for 1 Gbit/s at a round-trip time of 80 ms.
const RECEIVE_WINDOW: u32 = 10 << 20;
/// The part of the connection window, in bytes, that remains for the main stream while the bulk
/// stream waits for a lost packet.
const MAIN_STREAM_RESERVE: u32 = 1 << 20;
/// The kernel buffer size in bytes, shared by all connections of a socket. Holds 8 ms of traffic at
/// 1 Gbit/s.
const SOCKET_BUFFER_BYTES: usize = 1 << 20;
