//! In-memory transport of a simulated network, which creates and breaks links.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::checker::Checker;
use super::conditions::{Direction, NetworkRules};
use super::forward::{HalfLink, forward};
use super::invariants::HeldLink;
use super::shared_rules::SharedRules;
use super::trace::NetworkTrace;
use crate::address::{Address, Endpoint};
use crate::transport::{Link, Listener, Privacy, Transport, TransportError};

/// The shared state of a simulated network: listeners, links and fault rules.
#[derive(Debug)]
pub(super) struct Fabric {
    pub(super) addresses: Vec<Address>,
    pub(super) rules: Arc<SharedRules>,
    pub(super) trace: Arc<NetworkTrace>,
    pub(super) checker: Arc<Checker>,
    listening: Mutex<BTreeMap<usize, AcceptQueue>>,
    links: Mutex<Links>,
    rng: Mutex<fastrand::Rng>,
}

/// The queue of links that a node has yet to accept.
#[derive(Debug)]
struct AcceptQueue {
    /// A random ID that distinguishes the listeners of successive runs of the node.
    run: u64,
    links: mpsc::Sender<Link>,
}

#[derive(Debug, Default)]
struct Links {
    last_id: u64,
    open: BTreeMap<u64, OpenLink>,
}

/// A link that has not ended yet.
#[derive(Debug)]
struct OpenLink {
    direction: Direction,
    opened_at: Instant,
    broken: CancellationToken,
    /// Whether the dialer and the acceptor, in this order, still hold their ends of the link.
    held: [Weak<()>; 2],
}

impl Fabric {
    pub(super) fn new(
        addresses: Vec<Address>,
        rules: NetworkRules,
        trace: NetworkTrace,
        checker: Checker,
        seed: u64,
    ) -> Self {
        Self {
            addresses,
            rules: Arc::new(SharedRules::new(rules)),
            trace: Arc::new(trace),
            checker: Arc::new(checker),
            listening: Mutex::default(),
            links: Mutex::default(),
            rng: Mutex::new(fastrand::Rng::with_seed(seed)),
        }
    }

    /// Returns 64 random bits drawn from the network's seed.
    pub(super) fn next_random(&self) -> u64 {
        self.rng.lock().u64(..)
    }

    /// Returns whether the node is listening.
    pub(super) fn is_live(&self, node: usize) -> bool {
        self.listening.lock().get(&node).is_some_and(|queue| !queue.links.is_closed())
    }

    /// Refuses new links to a node and breaks the node's existing links.
    pub(super) fn take_down(&self, node: usize) {
        self.listening.lock().remove(&node);
        self.break_links(|direction| direction.touches(node));
    }

    /// Immediately breaks the links selected by `predicate`. In-flight bytes are lost, and both
    /// sides see a connection reset.
    pub(super) fn break_links(&self, predicate: impl Fn(Direction) -> bool) {
        let links = self.links.lock();
        let selected = links.open.values().filter(|open| predicate(open.direction));
        let broken: Vec<_> = selected.map(|open| open.broken.clone()).collect();
        // Release the lock first, because an ending link locks the list to remove itself.
        drop(links);
        for link in broken {
            link.cancel();
        }
    }

    /// Returns the unbroken links that nodes still hold, oldest first.
    pub(super) fn held_links(&self) -> Vec<HeldLink> {
        let links = self.links.lock();
        let open = links.open.iter().filter(|(_, open)| !open.broken.is_cancelled());
        let held = open.flat_map(|(link, open)| {
            let link = *link;
            let age = open.opened_at.elapsed();
            let directions = [open.direction, open.direction.reverse()].into_iter().zip(&open.held);
            let held = directions.filter(|(_, end)| end.strong_count() > 0);
            held.map(move |(direction, _)| HeldLink {
                node: direction.from,
                peer: direction.to,
                link,
                age,
            })
        });
        held.collect()
    }

    fn node_at(&self, endpoint: &Endpoint) -> Option<usize> {
        self.addresses.iter().position(|address| address.endpoint() == *endpoint)
    }

    /// Simulates a round trip: for each direction, waits until the direction is open and then for
    /// its latency.
    async fn round_trip(&self, direction: Direction) {
        for direction in [direction, direction.reverse()] {
            self.rules.wait_until_open(direction).await;
            let latency = self.rules.read().conditions(direction).latency;
            tokio::time::sleep(latency).await;
        }
    }

    /// Creates a link and puts its remote end into the accept queue of the dialed node.
    fn connect(self: &Arc<Self>, direction: Direction) -> Result<Link, &'static str> {
        if self.rules.read().is_closed {
            return Err("the network has been dropped");
        }
        let listening = self.listening.lock();
        let queue = listening.get(&direction.to).ok_or("no node is listening at this address")?;
        let permit = queue.links.try_reserve().map_err(|_| "the node's accept queue is full")?;
        let (near, far) = self.link(direction);
        permit.send(far);
        Ok(near)
    }

    fn link(self: &Arc<Self>, direction: Direction) -> (Link, Link) {
        let broken = CancellationToken::new();
        let near = Arc::new(());
        let far = Arc::new(());
        let number = {
            let mut links = self.links.lock();
            links.last_id += 1;
            let number = links.last_id;
            let held = [&near, &far].map(Arc::downgrade);
            let open =
                OpenLink { direction, opened_at: Instant::now(), broken: broken.clone(), held };
            links.open.insert(number, open);
            number
        };
        self.trace.record(format_args!("{direction} #{number} link"));
        let guard = Arc::new(LinkGuard { fabric: Arc::downgrade(self), number });
        let pipe = |direction: Direction, [from, to]: [&Arc<()>; 2]| {
            let (writer, input) = tokio::io::duplex(PIPE_CAPACITY);
            let (output, reader) = tokio::io::duplex(PIPE_CAPACITY);
            let half = HalfLink {
                direction,
                link: number,
                rules: Arc::clone(&self.rules),
                trace: Arc::clone(&self.trace),
                checker: Arc::clone(&self.checker),
                rng: fastrand::Rng::with_seed(self.next_random()),
                broken: broken.clone(),
                _guard: Arc::clone(&guard),
            };
            tokio::spawn(forward(half, input, output));
            let end =
                |stream, held| LinkEnd { stream, broken: broken.clone(), _held: Arc::clone(held) };
            (end(writer, from), end(reader, to))
        };
        let (near_out, far_in) = pipe(direction, [&near, &far]);
        let (far_out, near_in) = pipe(direction.reverse(), [&far, &near]);
        let near = Link::new(near_in, near_out, self.name(direction.to));
        (near, Link::new(far_in, far_out, self.name(direction.from)))
    }

    fn name(&self, node: usize) -> String {
        self.addresses.get(node).map(ToString::to_string).unwrap_or_default()
    }
}

/// Removes a link from the list of open links when both directions have ended.
#[derive(Debug)]
pub(super) struct LinkGuard {
    fabric: Weak<Fabric>,
    number: u64,
}

impl Drop for LinkGuard {
    fn drop(&mut self) {
        if let Some(fabric) = self.fabric.upgrade() {
            fabric.links.lock().open.remove(&self.number);
        }
    }
}

#[derive(Debug)]
pub(super) struct NodeTransport {
    pub(super) fabric: Arc<Fabric>,
    pub(super) node: usize,
}

#[async_trait]
impl Transport for NodeTransport {
    fn scheme(&self) -> &'static str {
        SCHEME
    }

    fn privacy(&self) -> Privacy {
        Privacy::Local
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TransportError::check_scheme(SCHEME, endpoint.scheme())?;
        if self.fabric.node_at(endpoint) != Some(self.node) {
            let reason = "a node in a simulated network can only listen on its own address";
            let source = io::Error::new(io::ErrorKind::AddrNotAvailable, reason);
            return Err(TransportError::Bind { endpoint: endpoint.clone(), source });
        }
        let mut listening = self.fabric.listening.lock();
        if listening.get(&self.node).is_some_and(|queue| !queue.links.is_closed()) {
            return Err(TransportError::AddressInUse { endpoint: endpoint.clone() });
        }
        let (links, incoming) = mpsc::channel(BACKLOG);
        let run = self.fabric.next_random();
        listening.insert(self.node, AcceptQueue { run, links });
        let fabric = Arc::clone(&self.fabric);
        let local_endpoint = endpoint.clone();
        Ok(Box::new(NodeListener {
            fabric,
            node: self.node,
            run,
            endpoint: local_endpoint,
            incoming,
        }))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        TransportError::check_scheme(SCHEME, to.scheme())?;
        let endpoint = to.endpoint();
        let refused = |reason| TransportError::Unreachable {
            endpoint: endpoint.clone(),
            source: io::Error::new(io::ErrorKind::ConnectionRefused, reason),
        };
        let node = self.fabric.node_at(&endpoint);
        let to = node.ok_or_else(|| refused("the address is not in this network"))?;
        let direction = Direction { from: self.node, to };
        self.fabric.round_trip(direction).await;
        self.fabric.connect(direction).map_err(refused)
    }
}

struct NodeListener {
    fabric: Arc<Fabric>,
    node: usize,
    run: u64,
    endpoint: Endpoint,
    incoming: mpsc::Receiver<Link>,
}

#[async_trait]
impl Listener for NodeListener {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        self.incoming.recv().await.ok_or(TransportError::Closed)
    }
}

impl Drop for NodeListener {
    fn drop(&mut self) {
        let mut listening = self.fabric.listening.lock();
        if listening.get(&self.node).is_some_and(|queue| queue.run == self.run) {
            listening.remove(&self.node);
        }
    }
}

debug_by!(NodeListener, |listener| endpoint: listener.endpoint);

/// An end of one direction of a link. All I/O fails once the link is broken.
#[derive(Debug)]
struct LinkEnd {
    stream: DuplexStream,
    broken: CancellationToken,
    /// A strong reference that shows that the node still holds this side of the link.
    _held: Arc<()>,
}

impl LinkEnd {
    /// Polls the stream, or returns an error if the link is broken.
    fn unless_broken<T>(
        &mut self,
        poll: impl FnOnce(Pin<&mut DuplexStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.broken.is_cancelled() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        poll(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for LinkEnd {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.unless_broken(|stream| stream.poll_read(cx, buf))
    }
}

impl AsyncWrite for LinkEnd {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.unless_broken(|stream| stream.poll_write(cx, buf))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unless_broken(|stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unless_broken(|stream| stream.poll_shutdown(cx))
    }
}

pub(super) const SCHEME: &str = "mem";
/// The capacity of each of a direction's two pipes, in bytes.
const PIPE_CAPACITY: usize = 64 * 1024;
/// The capacity of a node's accept queue.
const BACKLOG: usize = 128;
