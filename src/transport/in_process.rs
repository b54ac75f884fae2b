//! In-process transport (scheme `mem`): in-memory links between nodes of the same process.
//!
//! Intended for tests, examples and programs that run several nodes. As the smallest complete
//! [`Transport`], this module is also a template for new transports. Nodes that hold clones of the
//! same [`InProcessNetwork`] can reach each other. Separate networks share no state, so tests can
//! run in parallel with the same addresses.
//!
//! ```text
//!   dial ──► listeners: endpoint → bounded queue ──► accept
//!              pipe →  [ at most pipe_capacity bytes ]  →
//!              pipe ←  [ at most pipe_capacity bytes ]  ←
//! ```
//!
//! This transport never delays, loses or reorders data. Use the test kit to inject faults.

use std::{collections::HashMap, io, net::Ipv4Addr, num::NonZeroUsize, sync::Arc};

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use super::{Link, Listener, Privacy, Transport, TransportError};
use crate::address::{Address, Endpoint};

/// An in-memory network within a process. All clones refer to the same network.
#[derive(Clone, Default)]
pub struct InProcessNetwork {
    settings: InProcessSettings,
    listeners: Arc<Mutex<Listeners>>,
}

/// The limits of an [`InProcessNetwork`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct InProcessSettings {
    /// The number of bytes that one direction of a link buffers before the writer has to wait.
    ///
    /// The default is 256 KiB, about the amount that TCP keeps in flight on loopback. Memory is
    /// allocated as bytes arrive, up to twice this value per link.
    pub pipe_capacity: NonZeroUsize,

    /// The maximum number of links waiting to be accepted by a listener. Further links are refused.
    ///
    /// The default is 128.
    pub accept_backlog: NonZeroUsize,
}

impl Default for InProcessSettings {
    fn default() -> Self {
        Self { pipe_capacity: PIPE_CAPACITY, accept_backlog: ACCEPT_BACKLOG }
    }
}

impl InProcessNetwork {
    /// Creates an empty network with default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty network with these settings.
    pub fn with_settings(settings: InProcessSettings) -> Self {
        Self { settings, ..Self::default() }
    }

    fn listeners(&self) -> MutexGuard<'_, Listeners> {
        self.listeners.lock()
    }

    /// Creates a link from two pipes, and returns the dialer's end and the acceptor's end.
    ///
    /// Each pipe is a duplex stream used in one direction only, so that the directions close
    /// independently. Dropping the writer ends the reader's stream after the last byte, and
    /// dropping the reader makes writes fail.
    fn connect(&self, dialled: &Endpoint, number: u64) -> (Link, Link) {
        let capacity = self.settings.pipe_capacity.get();
        let (to_acceptor, from_dialler) = tokio::io::duplex(capacity);
        let (to_dialler, from_acceptor) = tokio::io::duplex(capacity);
        let near = Link::new(from_acceptor, to_acceptor, dialled.to_string())
            .at_host(Ipv4Addr::LOCALHOST.into());
        let far = Link::new(from_dialler, to_dialler, format!("{SCHEME}:dialler-{number}"))
            .at_host(Ipv4Addr::LOCALHOST.into());
        (near, far)
    }
}

#[async_trait]
impl Transport for InProcessNetwork {
    fn scheme(&self) -> &'static str {
        SCHEME
    }

    fn privacy(&self) -> Privacy {
        Privacy::Local
    }

    async fn listen(&self, requested: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TransportError::check_scheme(SCHEME, requested.scheme())?;
        let (queue, incoming) = mpsc::channel(self.settings.accept_backlog.get());
        let (endpoint, generation) = self.listeners().register(requested, queue)?;
        let listeners = Arc::clone(&self.listeners);
        Ok(Box::new(InProcessListener { endpoint, generation, incoming, listeners }))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        TransportError::check_scheme(SCHEME, to.scheme())?;
        let endpoint = to.endpoint();
        let Some((queue, number)) = self.listeners().find(&endpoint) else {
            return Err(refused(endpoint, "no listener at this address"));
        };
        let (near, far) = self.connect(&endpoint, number);
        match queue.try_send(far) {
            Ok(()) => Ok(near),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(refused(endpoint, "the listener's accept queue is full"))
            }
            Err(mpsc::error::TrySendError::Closed(_)) => {
                Err(refused(endpoint, "the listener is closing"))
            }
        }
    }
}

debug_by!(InProcessNetwork, |network| settings: network.settings, listeners: network.listeners().slots.len());

struct InProcessListener {
    endpoint: Endpoint,
    /// The listener's unique ID, which ensures that dropping this listener does not unregister a
    /// later listener on the same endpoint.
    generation: u64,
    incoming: mpsc::Receiver<Link>,
    listeners: Arc<Mutex<Listeners>>,
}

#[async_trait]
impl Listener for InProcessListener {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        self.incoming.recv().await.ok_or(TransportError::Closed)
    }
}

impl Drop for InProcessListener {
    fn drop(&mut self) {
        self.listeners.lock().remove(&self.endpoint, self.generation);
    }
}

debug_by!(InProcessListener, |listener| endpoint: listener.endpoint);

/// The listeners of one network, by endpoint.
#[derive(Default)]
struct Listeners {
    slots: HashMap<Endpoint, Slot>,
    generations: u64,
    dials: u64,
    /// The most recently assigned port. The search for a free port continues after this port, so
    /// that a freed port is not reused immediately and a late dialer does not reach a different
    /// node.
    last_port: u16,
}

/// The registration of a listener.
struct Slot {
    generation: u64,
    queue: mpsc::Sender<Link>,
}

impl Listeners {
    fn register(
        &mut self,
        requested: &Endpoint,
        queue: mpsc::Sender<Link>,
    ) -> Result<(Endpoint, u64), TransportError> {
        let endpoint =
            if requested.port() == 0 { self.with_free_port(requested)? } else { requested.clone() };
        if self.slots.contains_key(&endpoint) {
            return Err(TransportError::AddressInUse { endpoint });
        }
        self.generations += 1;
        let generation = self.generations;
        self.slots.insert(endpoint.clone(), Slot { generation, queue });
        Ok((endpoint, generation))
    }

    fn with_free_port(&mut self, requested: &Endpoint) -> Result<Endpoint, TransportError> {
        let taken = |port| self.slots.contains_key(&requested.with_port(port));
        let Some(port) = free_port_after(self.last_port, taken) else {
            let source = io::Error::new(io::ErrorKind::AddrNotAvailable, "no free port");
            return Err(TransportError::Bind { endpoint: requested.clone(), source });
        };
        self.last_port = port;
        Ok(requested.with_port(port))
    }

    fn find(&mut self, endpoint: &Endpoint) -> Option<(mpsc::Sender<Link>, u64)> {
        let queue = self.slots.get(endpoint)?.queue.clone();
        self.dials += 1;
        Some((queue, self.dials))
    }

    fn remove(&mut self, endpoint: &Endpoint, generation: u64) {
        if self.slots.get(endpoint).is_some_and(|slot| slot.generation == generation) {
            self.slots.remove(endpoint);
        }
    }
}

fn free_port_after(last: u16, taken: impl Fn(u16) -> bool) -> Option<u16> {
    let start = last.max(FIRST_PORT - 1).checked_add(1).unwrap_or(FIRST_PORT);
    (start..=u16::MAX).chain(FIRST_PORT..start).find(|port| !taken(*port))
}

fn refused(endpoint: Endpoint, reason: &'static str) -> TransportError {
    let source = io::Error::new(io::ErrorKind::ConnectionRefused, reason);
    TransportError::Unreachable { endpoint, source }
}

const SCHEME: &str = "mem";
/// The start of the dynamic port range, which extends to 65535 (RFC 6335, section 6).
const FIRST_PORT: u16 = 49152;
const PIPE_CAPACITY: NonZeroUsize = NonZeroUsize::new(256 * 1024).unwrap();
const ACCEPT_BACKLOG: NonZeroUsize = NonZeroUsize::new(128).unwrap();

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::{FIRST_PORT, Listeners, free_port_after};
    use crate::address::Endpoint;

    fn endpoint() -> Endpoint {
        "mem://node:7".parse().unwrap()
    }

    #[test]
    fn removing_old_generation_keeps_new_registration() {
        let mut listeners = Listeners::default();
        let (_, old) = listeners.register(&endpoint(), mpsc::channel(1).0).unwrap();
        listeners.remove(&endpoint(), old);
        let (_, new) = listeners.register(&endpoint(), mpsc::channel(1).0).unwrap();
        listeners.remove(&endpoint(), old);
        assert!(listeners.find(&endpoint()).is_some());
        listeners.remove(&endpoint(), new);
        assert!(listeners.find(&endpoint()).is_none());
    }

    #[test]
    fn free_port_search_wraps_around_until_exhausted() {
        assert_eq!(free_port_after(0, |_| false), Some(FIRST_PORT));
        assert_eq!(free_port_after(FIRST_PORT, |_| false), Some(FIRST_PORT + 1));
        assert_eq!(free_port_after(u16::MAX, |_| false), Some(FIRST_PORT));
        assert_eq!(free_port_after(50_000, |port| port != 49_999), Some(49_999));
        assert_eq!(free_port_after(50_000, |_| true), None);
    }
}
