//! TCP transport (scheme `tcp`).
//!
//! Traffic is not encrypted, so anyone with access to the network can read and forge messages. By
//! default, a node uses TCP only on loopback. Between machines, use this transport only within a
//! trusted or encrypted network.
//!
//! Nagle's algorithm is disabled on both sides, because nodes already write in batches. Host names
//! are resolved on every dial, so a peer that has moved is found at its new address. The addresses
//! of a name are tried in order, 250 ms apart, until a connection succeeds. A listener binds every
//! local address of its host name, so that no other process can answer under that name.

pub(super) mod happy_eyeballs;
mod resolver;

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    num::NonZeroU32,
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use self::{
    happy_eyeballs::{Failures, UnresponsiveAddresses, no_addresses, race},
    resolver::Resolver,
};
use super::{Link, Listener, Privacy, Transport, TransportError, with_causes};
use crate::address::{Address, Endpoint};

/// The TCP transport, for addresses with the scheme `tcp`.
///
/// Traffic is neither encrypted nor authenticated, so a node uses this transport only on loopback
/// unless you call [`allow_plaintext`](crate::node::NodeBuilder::allow_plaintext). Nodes have this
/// transport by default. To change the socket options, call
/// [`NodeBuilder::tcp_settings`](crate::node::NodeBuilder::tcp_settings). Do not pass this
/// transport to a node with a database URL, where it would replace the authenticated transport.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tellwire::Node;
/// use tellwire::transport::TcpSettings;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut settings = TcpSettings::default();
/// settings.connect_timeout = Duration::from_secs(1);
/// let node = Node::builder("Shop")
///     .listen("tcp://127.0.0.1:0")
///     .tcp_settings(settings)
///     .start()
///     .await?;
/// assert_ne!(node.address().port(), 0, "the system assigns a free port");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Listening fails with [`TransportError::AddressInUse`] if the port is taken. Dialing fails with
/// [`TransportError::Unreachable`] if no address of the host accepts the connection within
/// [`connect_timeout`](TcpSettings::connect_timeout). Both fail with
/// [`TransportError::Unresolvable`] if the host name cannot be resolved.
#[derive(Debug, Clone, Default)]
pub struct TcpTransport {
    settings: TcpSettings,
    resolver: Resolver,
    unresponsive: UnresponsiveAddresses,
}

/// The socket options of a [`TcpTransport`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TcpSettings {
    /// The size of the kernel's send buffer per link, in bytes.
    ///
    /// The default is `None`, which lets the kernel size the buffer as needed, within the limits
    /// set by the peer's receive buffer and [`unsent`](Self::unsent). A fixed size caps throughput
    /// at the size divided by the round-trip time.
    pub send_buffer: Option<NonZeroU32>,

    /// The number of unsent bytes that the kernel may queue before the writer has to wait
    /// (`TCP_NOTSENT_LOWAT`). Ignored on systems other than Linux.
    ///
    /// The default is 128 KiB, twice the amount that an association writes between checks for
    /// control frames. Control frames cannot overtake data in the kernel, so this setting bounds
    /// their delay on the sending side. The setting does not cap throughput, because bytes already
    /// sent do not count.
    pub unsent: Option<NonZeroU32>,

    /// The size of the kernel's receive buffer per link, in bytes.
    ///
    /// The default is 512 KiB, and the kernel may impose a lower cap (Linux: `net.core.rmem_max`).
    /// With `None`, the kernel sizes the buffer, which can grow to tens of MiB when the peer sends
    /// faster than this node reads. A control frame then waits behind all buffered data.
    ///
    /// Throughput is capped at the size divided by the round-trip time. The default allows 5 Gbit/s
    /// at 0.8 ms, whereas 1 Gbit/s at 80 ms needs 10 MiB.
    pub receive_buffer: Option<NonZeroU32>,

    /// The idle time before the first TCP keepalive probe, and the interval between further probes.
    ///
    /// The default is 30 s, and `None` disables probes. The value is clamped to between 1 s and 9
    /// hours, and rounded down to whole seconds. Probes cost an empty segment per interval and keep
    /// NAT entries alive. The association's pings detect dead peers sooner.
    pub keepalive: Option<Duration>,

    /// The time after which the kernel drops a link whose data is unacknowledged or blocked by the
    /// peer's full receive buffer (`TCP_USER_TIMEOUT`, RFC 5482). Ignored on systems other than
    /// Linux.
    ///
    /// The default is 30 s. With `None`, the kernel's default of about 15 minutes applies. Note
    /// that a peer that pauses for longer than this timeout loses its links.
    pub user_timeout: Option<Duration>,

    /// The maximum number of links waiting to be accepted.
    ///
    /// The default is 1024, and the kernel may impose a lower cap (Linux: `net.core.somaxconn`).
    pub accept_backlog: NonZeroU32,

    /// The timeout for connecting to a single address of a host.
    ///
    /// The default is 3 s. The next address does not wait for this timeout, but is tried as soon as
    /// the previous attempt fails, or after 250 ms.
    pub connect_timeout: Duration,
}

impl Default for TcpSettings {
    fn default() -> Self {
        Self {
            send_buffer: None,
            unsent: Some(UNSENT),
            receive_buffer: Some(RECEIVE_BUFFER),
            keepalive: Some(KEEPALIVE),
            user_timeout: Some(USER_TIMEOUT),
            accept_backlog: ACCEPT_BACKLOG,
            connect_timeout: CONNECT_TIMEOUT,
        }
    }
}

impl TcpTransport {
    /// Creates the transport with default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the transport with these settings.
    pub fn with_settings(settings: TcpSettings) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Listens on the first address that can be bound.
    ///
    /// An address that is already in use ends the search, because binding another address of the
    /// same host name would give two nodes the same name.
    fn bind_first(&self, addresses: &[SocketAddr]) -> io::Result<TcpListener> {
        let mut last_error = no_addresses();
        for address in addresses {
            match self.bind(*address) {
                Ok(listener) => return Ok(listener),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Listens on the port of `first` at the other `addresses` that belong to this machine.
    fn bind_others(
        &self,
        first: &TcpListener,
        addresses: &[SocketAddr],
    ) -> io::Result<Vec<TcpListener>> {
        let first = first.local_addr()?;
        let mut seen = vec![first.ip().to_canonical()];
        let mut listeners = Vec::new();
        for mut address in addresses.iter().copied() {
            if seen.contains(&address.ip().to_canonical()) {
                continue;
            }
            seen.push(address.ip().to_canonical());
            address.set_port(first.port());
            match self.bind(address) {
                Ok(listener) => listeners.push(listener),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
                Err(error) => tracing::debug!(%address, %error, "skipped an address of the host"),
            }
        }
        Ok(listeners)
    }

    fn bind(&self, address: SocketAddr) -> io::Result<TcpListener> {
        let socket = self.settings.socket(address)?;
        // On Unix, `SO_REUSEADDR` lets a restarted node rebind its port while old links are in
        // `TIME_WAIT`. On other systems, the option would let two live listeners share a port.
        #[cfg(unix)]
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(self.settings.accept_backlog.get())
    }

    async fn connect_first(&self, addresses: &[SocketAddr]) -> Result<TcpStream, Failures> {
        let connect = |address| async move {
            self.unresponsive.record_attempt(address);
            let stream = self.connect(address).await?;
            self.unresponsive.record_success(address);
            Ok(stream)
        };
        race(self.unresponsive.order(addresses), connect).await
    }

    /// Listens on one address of `endpoint` without checking the scheme.
    #[cfg(feature = "tls")]
    pub(super) async fn bind_to(&self, endpoint: &Endpoint) -> Result<TcpAcceptor, TransportError> {
        self.bind_one(endpoint, &self.resolve(endpoint.host(), endpoint.port()).await?)
    }

    /// Listens on every local address of `endpoint`. A process that held one of them could forward
    /// a dialler's handshake to this node, and then take over the authenticated connection.
    async fn bind_all(&self, endpoint: &Endpoint) -> Result<TcpAcceptor, TransportError> {
        let mut addresses = self.resolve(endpoint.host(), endpoint.port()).await?;
        if endpoint.host() == "localhost" {
            // The resolver of a dialler may return both, even if this process's resolver does not.
            addresses.push((Ipv4Addr::LOCALHOST, endpoint.port()).into());
            addresses.push((Ipv6Addr::LOCALHOST, endpoint.port()).into());
        }
        // The system chooses a port that is free only at the first address.
        let mut retries = if endpoint.port() == 0 { MAX_PORT_RETRIES } else { 0 };
        loop {
            let acceptor = self.bind_one(endpoint, &addresses)?;
            match self.bind_others(&acceptor.listener, &addresses) {
                Ok(others) => return Ok(TcpAcceptor { others, ..acceptor }),
                Err(source) if retries == 0 => return Err(bind_error(endpoint, source)),
                Err(_) => retries -= 1,
            }
        }
    }

    fn bind_one(
        &self,
        endpoint: &Endpoint,
        addresses: &[SocketAddr],
    ) -> Result<TcpAcceptor, TransportError> {
        let listener = self.bind_first(addresses).map_err(|source| bind_error(endpoint, source))?;
        let bound = listener.local_addr().map_err(|source| bind_error(endpoint, source))?;
        if bound.ip().is_loopback()
            && endpoint.host() != "localhost"
            && endpoint.host().parse::<IpAddr>().is_err()
        {
            // Debian maps a machine's own host name to a loopback address in `/etc/hosts`.
            let host = endpoint.host();
            let ip = bound.ip();
            tracing::warn!(
                host, %ip,
                "listen host name resolves to a loopback address, so other machines cannot connect"
            );
        }
        let settings = self.settings.clone();
        let endpoint = endpoint.with_port(bound.port());
        Ok(TcpAcceptor { endpoint, listener, others: Vec::new(), settings })
    }

    /// Connects to `to` without checking the scheme.
    pub(super) async fn connect_to(
        &self,
        to: &Address,
    ) -> Result<(TcpStream, SocketAddr), TransportError> {
        let addresses = self.resolve(to.host(), to.port()).await?;
        let unreachable = |source| TransportError::Unreachable { endpoint: to.endpoint(), source };
        let connected = self.connect_first(&addresses).await;
        let stream = connected.map_err(|failures| unreachable(failures.into_error(to.host())))?;
        let remote = stream.peer_addr().map_err(unreachable)?;
        Ok((stream, remote))
    }

    /// Resolves a host name. A successful result contains at least one address.
    pub(super) async fn resolve(
        &self,
        host: &str,
        port: u16,
    ) -> Result<Vec<SocketAddr>, TransportError> {
        let found = self
            .resolver
            .resolve(host, port)
            .await
            .and_then(|found| restrict_localhost(host, found));
        found.map_err(|source| TransportError::Unresolvable { host: host.to_owned(), source })
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let connecting = self.settings.socket(address)?.connect(address);
        let timeout = self.settings.connect_timeout;
        let timed_out = |_| {
            io::Error::new(
                io::ErrorKind::TimedOut,
                format!("connection timed out after {timeout:?}"),
            )
        };
        let stream = tokio::time::timeout(timeout, connecting).await.map_err(timed_out)??;
        if is_self_connected(&stream)? {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        self.settings.set_options(&stream);
        Ok(stream)
    }
}

#[async_trait]
impl Transport for TcpTransport {
    fn scheme(&self) -> &'static str {
        SCHEME
    }

    fn privacy(&self) -> Privacy {
        Privacy::Plaintext
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TransportError::check_scheme(SCHEME, endpoint.scheme())?;
        Ok(Box::new(self.bind_all(endpoint).await?))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        TransportError::check_scheme(SCHEME, to.scheme())?;
        let (stream, remote) = self.connect_to(to).await?;
        Ok(link(stream, remote).with_listener_socket(Some(remote)))
    }

    async fn places(&self, address: &Address) -> Vec<Address> {
        let found = match self.resolve(address.host(), address.port()).await {
            Ok(found) => found,
            Err(error) => {
                let error = with_causes(&error);
                tracing::debug!(%address, error, "failed to resolve host name");
                return Vec::new();
            }
        };
        let to_address = |socket: SocketAddr| match socket {
            // An `Address` cannot hold the IPv6 zone that routing requires, so keep the host name.
            SocketAddr::V6(socket) if socket.scope_id() != 0 => Some(address.clone()),
            socket => Address::new(
                address.scheme(),
                address.system(),
                &socket.ip().to_string(),
                socket.port(),
            )
            .ok(),
        };
        found.into_iter().filter_map(to_address).collect()
    }
}

#[derive(Debug)]
pub(super) struct TcpAcceptor {
    pub(super) endpoint: Endpoint,
    listener: TcpListener,
    /// The listeners at the other addresses of the endpoint's host.
    others: Vec<TcpListener>,
    settings: TcpSettings,
}

impl TcpAcceptor {
    pub(super) async fn accept_stream(
        &mut self,
    ) -> Result<(TcpStream, SocketAddr), TransportError> {
        loop {
            match poll_fn(|cx| self.poll_accept(cx)).await {
                Ok((stream, mut remote)) => {
                    // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses, which
                    // node addresses never use.
                    remote.set_ip(remote.ip().to_canonical());
                    self.settings.set_options(&stream);
                    return Ok((stream, remote));
                }
                // The listener still works. The aborted connection has left the accept queue, so
                // this loop cannot spin.
                Err(error) if is_aborted_connection(&error) => {}
                Err(source) => return Err(TransportError::Accept { source }),
            }
        }
    }

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let listeners = std::iter::once(&self.listener).chain(&self.others);
        listeners
            .map(|listener| listener.poll_accept(cx))
            .find(Poll::is_ready)
            .unwrap_or(Poll::Pending)
    }
}

#[async_trait]
impl Listener for TcpAcceptor {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        let (stream, remote) = self.accept_stream().await?;
        let local = stream.local_addr().ok();
        Ok(link(stream, remote).with_listener_socket(local))
    }
}

impl TcpSettings {
    /// Creates a socket with the configured buffer sizes. The sizes must be set before connecting
    /// or listening, so that the TCP window scale is negotiated accordingly.
    fn socket(&self, address: SocketAddr) -> io::Result<TcpSocket> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(size) = self.send_buffer {
            socket.set_send_buffer_size(size.get())?;
        }
        if let Some(size) = self.receive_buffer {
            socket.set_recv_buffer_size(size.get())?;
        }
        Ok(socket)
    }

    /// Sets the options of a connected socket.
    ///
    /// Failures are only logged, because they affect performance but not correctness. Some systems
    /// also report an error if the peer has just disconnected, which the first read detects anyway.
    fn set_options(&self, stream: &TcpStream) {
        let socket = SockRef::from(stream);
        log_option_error("nodelay", stream.set_nodelay(true));
        if let Some(idle_time) = self.keepalive {
            let idle_time = idle_time.clamp(Duration::from_secs(1), MAX_KEEPALIVE);
            let probes = TcpKeepalive::new().with_time(idle_time).with_interval(idle_time);
            log_option_error("keepalive", socket.set_tcp_keepalive(&probes));
        }
        #[cfg(target_os = "linux")]
        if let Some(unsent) = self.unsent {
            log_option_error("unsent", socket.set_tcp_notsent_lowat(unsent.get()));
        }
        #[cfg(target_os = "linux")]
        if let Some(timeout) = self.user_timeout {
            let timeout = timeout.min(MAX_USER_TIMEOUT);
            log_option_error("user_timeout", socket.set_tcp_user_timeout(Some(timeout)));
        }
    }
}

/// Logs a failure to set a socket option. A failure does not prevent setting the other options.
fn log_option_error(option: &str, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(option, %error, "failed to set socket option");
    }
}

/// Removes non-loopback addresses from the results for `localhost`, regardless of the DNS response
/// (RFC 6761, section 6.3), because nodes allow plaintext traffic to `localhost`.
fn restrict_localhost(host: &str, mut found: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    if host == "localhost" {
        found.retain(|address| address.ip().to_canonical().is_loopback());
    }
    if found.is_empty() {
        Err(io::Error::other("the name resolves only to non-loopback addresses"))
    } else {
        Ok(found)
    }
}

fn link(stream: TcpStream, remote: SocketAddr) -> Link {
    let ip = local_ip(&stream);
    let (reader, writer) = stream.into_split();
    Link::new(reader, writer, remote.to_string()).with_ips(ip, remote.ip())
}

/// Returns the local IP address of the connection.
pub(super) fn local_ip(stream: &TcpStream) -> Option<IpAddr> {
    stream.local_addr().ok().map(|address| address.ip())
}

fn bind_error(endpoint: &Endpoint, source: io::Error) -> TransportError {
    let endpoint = endpoint.clone();
    match source.kind() {
        io::ErrorKind::AddrInUse => TransportError::AddressInUse { endpoint },
        _ => TransportError::Bind { endpoint, source },
    }
}

/// Returns whether a socket is connected to itself.
///
/// When dialing a free local port, the kernel can choose the same port as the source port (TCP
/// simultaneous open). The connection would then prevent the intended listener from binding the
/// port.
fn is_self_connected(stream: &TcpStream) -> io::Result<bool> {
    Ok(stream.local_addr()? == stream.peer_addr()?)
}

fn is_aborted_connection(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}

const SCHEME: &str = "tcp";
const UNSENT: NonZeroU32 = NonZeroU32::new(128 * 1024).unwrap();
const RECEIVE_BUFFER: NonZeroU32 = NonZeroU32::new(512 * 1024).unwrap();
const USER_TIMEOUT: Duration = Duration::from_secs(30);
const KEEPALIVE: Duration = Duration::from_secs(30);
/// The maximum keepalive time that Linux accepts.
const MAX_KEEPALIVE: Duration = Duration::from_secs(32_767);
/// The maximum user timeout that Linux accepts: a 31-bit number of milliseconds.
#[cfg(target_os = "linux")]
const MAX_USER_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);
const ACCEPT_BACKLOG: NonZeroU32 = NonZeroU32::new(1024).unwrap();
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of further free ports that a listener tries if a port is taken at another address.
const MAX_PORT_RETRIES: u32 = 16;

#[cfg(test)]
mod tests {
    use std::{
        io,
        net::{SocketAddr, SocketAddrV6},
        num::NonZeroU32,
        time::Duration,
    };

    use socket2::SockRef;
    use tokio::net::TcpSocket;

    use super::{
        Resolver, TcpAcceptor, TcpSettings, TcpTransport, Transport, TransportError,
        is_self_connected, resolver::tests::MockLookup, with_causes,
    };

    const LOOPBACK: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

    fn acceptor(transport: &TcpTransport) -> (TcpAcceptor, SocketAddr) {
        let listener = transport.bind(LOOPBACK).unwrap();
        let address = listener.local_addr().unwrap();
        let endpoint = format!("tcp://{address}").parse().unwrap();
        let settings = transport.settings.clone();
        (TcpAcceptor { endpoint, listener, others: Vec::new(), settings }, address)
    }

    /// Reserves a port without listening on the port, for as long as the returned socket lives.
    fn reserve_port() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(LOOPBACK).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn socket_options_are_set_on_both_sides() {
        let settings = TcpSettings {
            keepalive: Some(Duration::ZERO),
            user_timeout: Some(Duration::from_secs(20)),
            send_buffer: NonZeroU32::new(128 * 1024),
            ..TcpSettings::default()
        };
        let transport = TcpTransport::with_settings(settings);
        let (mut acceptor, address) = acceptor(&transport);
        let dialled = transport.connect(address).await.unwrap();
        let (accepted, remote) = acceptor.accept_stream().await.unwrap();
        assert_eq!(remote, dialled.local_addr().unwrap());
        for stream in [&dialled, &accepted] {
            assert!(stream.nodelay().unwrap());
            let socket = SockRef::from(stream);
            assert!(socket.keepalive().unwrap());
            assert!(socket.send_buffer_size().unwrap() >= 128 * 1024);
            #[cfg(target_os = "linux")]
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(20)));
            #[cfg(target_os = "linux")]
            assert_eq!(socket.tcp_notsent_lowat().unwrap(), 128 * 1024);
            // The kernel doubles the requested size, and does not grow the buffer further.
            assert!(socket.recv_buffer_size().unwrap() <= 2 * 512 * 1024);
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn excessive_durations_are_clamped_and_other_options_still_set() {
        let settings = TcpSettings {
            keepalive: Some(Duration::MAX),
            user_timeout: Some(Duration::MAX),
            ..TcpSettings::default()
        };
        let transport = TcpTransport::with_settings(settings);
        let (_acceptor, address) = acceptor(&transport);
        let dialled = transport.connect(address).await.unwrap();
        let socket = SockRef::from(&dialled);
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(32_767));
        assert_eq!(socket.tcp_notsent_lowat().unwrap(), 128 * 1024);
        assert!(socket.tcp_user_timeout().unwrap() > Some(Duration::from_secs(24 * 60 * 60)));
    }

    #[tokio::test]
    async fn dial_falls_back_to_next_address() {
        let transport = TcpTransport::new();
        let (_held, dead) = reserve_port();
        let (_acceptor, live) = acceptor(&transport);
        let stream = transport.connect_first(&[dead, live]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), live);
        let error = transport.connect_first(&[dead]).await.unwrap_err().into_error("127.0.0.1");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn dial_error_lists_os_error_for_each_address() {
        let transport = with_hosts(&[[127, 0, 0, 1], [127, 0, 0, 2]], Duration::ZERO);
        let (_held, dead) = reserve_port();
        let to = format!("tcp://Shop@web:{}", dead.port()).parse().unwrap();
        let error = with_causes(&transport.dial(&to).await.unwrap_err());
        for host in ["127.0.0.1", "127.0.0.2"] {
            let expected = format!("{host}:{}: Connection refused", dead.port());
            assert!(error.contains(&expected), "{error}");
        }
    }

    #[tokio::test]
    async fn localhost_resolves_only_to_loopback() {
        let to: crate::Address = "tcp://Shop@localhost:2551".parse().unwrap();
        let spoofed = with_hosts(&[[203, 0, 113, 1]], Duration::ZERO);
        // Every dial starts with this lookup.
        let refused = spoofed.resolve(to.host(), to.port()).await.unwrap_err();
        assert!(matches!(refused, TransportError::Unresolvable { .. }), "{refused}");
        assert!(matches!(
            spoofed.listen(&to.endpoint()).await.unwrap_err(),
            TransportError::Unresolvable { .. }
        ));
        assert_eq!(spoofed.places(&to).await, []);
        let mixed = with_hosts(&[[203, 0, 113, 1], [127, 0, 0, 1]], Duration::ZERO);
        assert_eq!(mixed.resolve("localhost", 7).await.unwrap(), [([127, 0, 0, 1], 7).into()]);
    }

    #[tokio::test]
    async fn link_local_address_keeps_zone() {
        let zoned = SocketAddr::V6(SocketAddrV6::new("fe80::1".parse().unwrap(), 0, 0, 7));
        let resolver =
            Resolver::new(MockLookup { addresses: vec![zoned], ..MockLookup::default() });
        let transport = TcpTransport { resolver, ..TcpTransport::new() };
        let found = transport.resolve("printer", 2551).await.unwrap();
        assert_eq!(found[0].to_string(), "[fe80::1%7]:2551");
        // An `Address` cannot express the zone, so the host name is returned unchanged.
        let to = "tcp://Shop@printer:2551".parse().unwrap();
        assert_eq!(transport.places(&to).await, [to]);
    }

    /// Returns a transport whose resolver returns `hosts` for every name, after `delay`.
    fn with_hosts(hosts: &[[u8; 4]], delay: Duration) -> TcpTransport {
        let addresses = hosts.iter().map(|host| (*host, 0).into()).collect();
        let resolver = Resolver::new(MockLookup { addresses, delay, ..MockLookup::default() });
        TcpTransport { resolver, ..TcpTransport::new() }
    }

    #[tokio::test]
    async fn dial_tries_all_addresses_and_redial_tries_failed_one_last() {
        let transport = with_hosts(&[[127, 0, 0, 2], [127, 0, 0, 1]], Duration::ZERO);
        let (_acceptor, live) = acceptor(&transport);
        let to = format!("tcp://Shop@web:{}", live.port()).parse().unwrap();
        assert_eq!(transport.dial(&to).await.unwrap().remote(), live.to_string());
        let addresses = transport.places(&to).await;
        let hosts: Vec<_> = addresses.iter().map(|address| address.host()).collect();
        assert_eq!(hosts, ["127.0.0.2", "127.0.0.1"]);
        let dead = ([127, 0, 0, 2], live.port()).into();
        assert_eq!(transport.unresponsive.order(&[dead, live]), [live, dead]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_dns_delays_only_first_dial() {
        let delay = Duration::from_secs(15);
        let transport = with_hosts(&[[127, 0, 0, 1]], delay);
        let (_acceptor, live) = acceptor(&transport);
        let to = format!("tcp://Shop@web:{}", live.port()).parse().unwrap();
        assert!(tokio::time::timeout(delay / 3, transport.dial(&to)).await.is_err());
        tokio::time::sleep(delay).await;
        // Socket operations need real time.
        tokio::time::resume();
        let redial = tokio::time::timeout(delay * 2 / 3, transport.dial(&to)).await;
        assert_eq!(redial.unwrap().unwrap().remote(), live.to_string());
    }

    #[tokio::test]
    async fn bind_does_not_fall_back_when_address_is_in_use() {
        let transport = TcpTransport::new();
        let (_acceptor, taken) = acceptor(&transport);
        let error = transport.bind_first(&[taken, LOOPBACK]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        let foreign = "203.0.113.1:0".parse().unwrap();
        assert!(transport.bind_first(&[foreign, LOOPBACK]).is_ok());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn self_connected_socket_is_detected() {
        let (socket, address) = reserve_port();
        let stream = socket.connect(address).await.unwrap();
        assert!(is_self_connected(&stream).unwrap());
    }

    #[tokio::test]
    async fn dual_stack_listener_reports_ipv4_peer_as_ipv4() {
        let dual_stack = TcpTransport::default().listen(&"tcp://[::]:0".parse().unwrap()).await;
        // Some machines do not support IPv6.
        let Ok(mut listener) = dual_stack else { return };
        let caller =
            super::TcpStream::connect(("127.0.0.1", listener.endpoint().port())).await.unwrap();
        let link = listener.accept().await.unwrap();
        assert_eq!(link.remote(), caller.local_addr().unwrap().to_string());
    }
}
