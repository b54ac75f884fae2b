//! Fault injection proxies that cut, delay and corrupt TCP or UDP links between nodes in separate
//! processes.
//!
//! ```text
//!   dialler ──► proxy.address() ──[ ToTarget   ]──► target
//!           ◄───────────────────[ FromTarget ]◄────
//! ```
//!
//! A node behind a proxy advertises the proxy's address instead of its own. A [`Mesh`] provides a
//! proxy for each ordered pair of nodes. Each fault can be enabled or disabled at any time, and
//! also applies to open links.
//!
//! Proxies run in real time, and even with the same seed a run depends on how the sockets split the
//! data. Use [`Network`](crate::testkit::Network) for exactly reproducible faults.

mod datagrams;
#[cfg(feature = "tcp")]
mod detours;
mod flow;
mod link;
#[cfg(feature = "tcp")]
mod mesh;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

#[cfg(feature = "tcp")]
pub use self::detours::{DetourError, Detours};
pub use self::flow::{Direction, Drip, Flow};
use self::link::StopSignals;
#[cfg(feature = "tcp")]
pub use self::mesh::{Cut, Mesh};

/// A proxy that forwards TCP links to a target and injects faults. Dropping the proxy closes all
/// its links and stops its tasks.
///
/// ```
/// use tellwire::testkit::FaultProxy;
/// use tellwire::testkit::proxy::Direction;
/// use tokio::io::{AsyncReadExt, AsyncWriteExt};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// let target = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
/// let proxy = FaultProxy::to(target.local_addr()?).await?;
/// let mut client = tokio::net::TcpStream::connect(proxy.address()).await?;
/// let (mut server, _) = target.accept().await?;
///
/// proxy.handle().stall(Direction::ToTarget);
/// client.write_all(b"stalled").await?;
/// server.write_all(b"passes").await?;
/// client.read_exact(&mut [0; 6]).await?;
///
/// proxy.handle().pass();
/// server.read_exact(&mut [0; 7]).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct FaultProxy {
    handle: ProxyHandle,
    _shutdown: DropGuard,
}

/// A handle that controls the faults of a [`FaultProxy`].
///
/// The handle is cheap to clone, and has no effect once the proxy is dropped.
#[derive(Clone)]
pub struct ProxyHandle {
    address: SocketAddr,
    shared: Arc<ProxyState>,
}

#[derive(Debug)]
struct ProxyState {
    rules: watch::Sender<ProxyRules>,
    /// The token that the next reset cancels and replaces.
    reset: Mutex<CancellationToken>,
    rng: Mutex<fastrand::Rng>,
    link_slots: Arc<Semaphore>,
}

/// The current target and faults of a proxy.
#[derive(Debug, Default)]
struct ProxyRules {
    target: Option<SocketAddr>,
    to_target: DirectionRules,
    from_target: DirectionRules,
    refuses: bool,
}

/// The faults of one direction.
#[derive(Debug, Clone, Default)]
struct DirectionRules {
    flow: Flow,
    is_stalled: bool,
    /// The number of half-closes so far. Open links end their streams when the count increases.
    half_closes: u64,
}

impl ProxyRules {
    fn faults(&self, direction: Direction) -> &DirectionRules {
        match direction {
            Direction::ToTarget => &self.to_target,
            Direction::FromTarget => &self.from_target,
        }
    }

    fn faults_mut(&mut self, direction: Direction) -> &mut DirectionRules {
        match direction {
            Direction::ToTarget => &mut self.to_target,
            Direction::FromTarget => &mut self.from_target,
        }
    }
}

impl FaultProxy {
    /// Starts a proxy for `target` on a free loopback port.
    ///
    /// # Errors
    /// Returns an I/O error if no port can be bound.
    pub async fn to(target: SocketAddr) -> io::Result<Self> {
        let proxy = Self::bind().await?;
        proxy.handle.set_target(target);
        Ok(proxy)
    }

    /// Starts a proxy that refuses links until its [target](ProxyHandle::set_target) is set.
    ///
    /// Use this function when a node must know the proxy's address before the node's own address is
    /// known.
    ///
    /// # Errors
    /// Returns an I/O error if no port can be bound.
    pub async fn bind() -> io::Result<Self> {
        Self::bind_port(0).await
    }

    /// Starts a proxy like [`bind`](Self::bind), on the given loopback port.
    ///
    /// # Errors
    /// Returns an I/O error if the port cannot be bound.
    #[doc(hidden)]
    pub async fn bind_port(port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let address = listener.local_addr()?;
        Ok(Self::start(address, |shared, shutdown| accept(listener, shared, shutdown)))
    }

    /// Starts a UDP proxy without a target, for transports such as QUIC.
    ///
    /// Faults behave differently than over TCP. A stalled direction drops datagrams, a reset severs
    /// open links silently, and a receiver that checks integrity discards corrupted datagrams.
    /// Faults specific to streams have no effect.
    ///
    /// # Errors
    /// Returns an I/O error if no port can be bound.
    pub async fn bind_udp() -> io::Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = socket.local_addr()?;
        Ok(Self::start(address, |shared, shutdown| datagrams::forward(socket, shared, shutdown)))
    }

    fn start<F: Future<Output = ()> + Send + 'static>(
        address: SocketAddr,
        serve: impl FnOnce(Arc<ProxyState>, CancellationToken) -> F,
    ) -> Self {
        let shared = Arc::new(ProxyState {
            rules: watch::Sender::new(ProxyRules::default()),
            reset: Mutex::default(),
            rng: Mutex::new(fastrand::Rng::with_seed(0)),
            link_slots: Arc::new(Semaphore::new(MAX_LINKS)),
        });
        let shutdown = CancellationToken::new();
        tokio::spawn(serve(Arc::clone(&shared), shutdown.clone()));
        Self { handle: ProxyHandle { address, shared }, _shutdown: shutdown.drop_guard() }
    }

    /// Returns the proxy's address, which clients dial instead of the target's address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.handle.address
    }

    /// Returns the handle that controls the proxy's faults.
    #[must_use]
    pub fn handle(&self) -> &ProxyHandle {
        &self.handle
    }
}

impl ProxyHandle {
    /// Returns the proxy's address, which clients dial instead of the target's address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the target for new links. Open links are not affected.
    pub fn set_target(&self, target: SocketAddr) {
        self.update_rules(|rules| rules.target = Some(target));
    }

    /// Sets the delay and corruption of a direction. Applies to bytes that the proxy receives after
    /// this call.
    pub fn set_flow(&self, direction: Direction, flow: Flow) {
        self.update_rules(|rules| rules.faults_mut(direction).flow = flow);
    }

    /// Sets the random seed for new links. The default is 0.
    pub fn seed(&self, seed: u64) {
        *self.shared.rng.lock() = fastrand::Rng::with_seed(seed);
    }

    /// Blocks all traffic in a direction, including the end of a stream, until [`pass`](Self::pass)
    /// is called.
    pub fn stall(&self, direction: Direction) {
        self.update_rules(|rules| rules.faults_mut(direction).is_stalled = true);
    }

    /// Blocks all traffic in both directions until [`pass`](Self::pass) is called. New links are
    /// accepted but carry no data.
    pub fn blackhole(&self) {
        self.stall(Direction::ToTarget);
        self.stall(Direction::FromTarget);
    }

    /// Clears all stalls, refusals and flow settings. Data passes unchanged again, and held-back
    /// bytes are delivered.
    pub fn pass(&self) {
        self.update_rules(|rules| {
            rules.refuses = false;
            for direction in [Direction::ToTarget, Direction::FromTarget] {
                let faults = rules.faults_mut(direction);
                (faults.flow, faults.is_stalled) = (Flow::default(), false);
            }
        });
    }

    /// Closes a direction of every open link, as if the writer had shut down. Further bytes from
    /// the writer are discarded.
    pub fn half_close(&self, direction: Direction) {
        self.update_rules(|rules| rules.faults_mut(direction).half_closes += 1);
    }

    /// Resets every open link, on both sides.
    pub fn reset(&self) {
        std::mem::take(&mut *self.shared.reset.lock()).cancel();
    }

    /// Resets every new link until [`pass`](Self::pass) is called. Open links are not affected.
    pub fn refuse(&self) {
        self.update_rules(|rules| rules.refuses = true);
    }

    /// Returns the number of open links.
    #[must_use]
    pub fn links(&self) -> usize {
        MAX_LINKS - self.shared.link_slots.available_permits()
    }

    fn update_rules(&self, change: impl FnOnce(&mut ProxyRules)) {
        self.shared.rules.send_modify(change);
    }
}

impl ProxyState {
    /// Returns the target for a new link, or `None` if the link must be refused.
    fn target(&self) -> Option<SocketAddr> {
        let rules = self.rules.borrow();
        rules.target.filter(|_| !rules.refuses)
    }
}

/// Accepts links until the proxy is dropped.
async fn accept(listener: TcpListener, shared: Arc<ProxyState>, shutdown: CancellationToken) {
    loop {
        // Biased: a dropped proxy accepts no more links.
        let accepted = tokio::select! { biased;
            () = shutdown.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let Ok((client, _)) = accepted else {
            // The usual cause is file descriptor exhaustion. Without a backoff, the loop would
            // spin.
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let permit = Arc::clone(&shared.link_slots).try_acquire_owned();
        let (Some(target), Ok(permit)) = (shared.target(), permit) else {
            link::reset(&client);
            continue;
        };
        let signals =
            StopSignals { reset: shared.reset.lock().clone(), shutdown: shutdown.clone() };
        let rules = shared.rules.subscribe();
        let rng = shared.rng.lock().fork();
        tokio::spawn(async move {
            match TcpStream::connect(target).await {
                Ok(upstream) => link::run(client, upstream, signals, rules, rng).await,
                Err(_) => link::reset(&client),
            }
            drop(permit);
        });
    }
}

debug_by!(ProxyHandle, |handle| address: handle.address, rules: *handle.shared.rules.borrow());

/// The maximum number of concurrent links per proxy. Further links are reset.
const MAX_LINKS: usize = 1_024;
const ACCEPT_BACKOFF: std::time::Duration = std::time::Duration::from_millis(5);
