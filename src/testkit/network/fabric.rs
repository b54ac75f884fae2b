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
use super::conditions::{NetworkRules, Way};
use super::forward::{HalfLink, carry};
use super::invariants::HeldLink;
use super::shared_rules::SharedRules;
use super::trace::NetworkTrace;
use crate::address::{Address, Endpoint};
use crate::transport::{Link, Listener, Privacy, Transport, TransportError};

/// The shared state of a simulated network: listeners, links and fault rules.
#[derive(Debug)]
pub(super) struct Fabric {
    pub(super) places: Vec<Address>,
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
    last: u64,
    open: BTreeMap<u64, OpenLink>,
}

/// A link that has not ended yet.
#[derive(Debug)]
struct OpenLink {
    way: Way,
    since: Instant,
    broken: CancellationToken,
    /// Whether the dialer and the acceptor, in this order, still hold their ends of the link.
    held: [Weak<()>; 2],
}

impl Fabric {
    pub(super) fn new(
        places: Vec<Address>,
        rules: NetworkRules,
        trace: NetworkTrace,
        checker: Checker,
        seed: u64,
    ) -> Self {
        Self {
            places,
            rules: Arc::new(SharedRules::new(rules)),
            trace: Arc::new(trace),
            checker: Arc::new(checker),
            listening: Mutex::default(),
            links: Mutex::default(),
            rng: Mutex::new(fastrand::Rng::with_seed(seed)),
        }
    }

    /// Returns 64 random bits drawn from the network's seed.
    pub(super) fn draw(&self) -> u64 {
        self.rng.lock().u64(..)
    }

    /// Returns whether the node is listening.
    pub(super) fn is_live(&self, node: usize) -> bool {
        self.listening.lock().get(&node).is_some_and(|queue| !queue.links.is_closed())
    }

    /// Refuses new links to a node and breaks the node's existing links.
    pub(super) fn take_down(&self, node: usize) {
        self.listening.lock().remove(&node);
        self.break_links(|way| way.touches(node));
    }

    /// Immediately breaks the links selected by `is_struck`. In-flight bytes are lost, and both
    /// sides see a connection reset.
    pub(super) fn break_links(&self, is_struck: impl Fn(Way) -> bool) {
        let links = self.links.lock();
        let struck = links.open.values().filter(|open| is_struck(open.way));
        let broken: Vec<_> = struck.map(|open| open.broken.clone()).collect();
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
            let (link, age) = (*link, open.since.elapsed());
            let ways = [open.way, open.way.back()].into_iter().zip(&open.held);
            let held = ways.filter(|(_, end)| end.strong_count() > 0);
            held.map(move |(way, _)| HeldLink { node: way.from, peer: way.to, link, age })
        });
        held.collect()
    }

    fn place(&self, endpoint: &Endpoint) -> Option<usize> {
        self.places.iter().position(|place| place.endpoint() == *endpoint)
    }

    /// Simulates a round trip: for each direction, waits until the direction is open and then for
    /// its latency.
    async fn round_trip(&self, way: Way) {
        for way in [way, way.back()] {
            self.rules.opens(way).await;
            let latency = self.rules.read().conditions(way).latency;
            tokio::time::sleep(latency).await;
        }
    }

    /// Creates a link and puts its remote end into the accept queue of the dialed node.
    fn connect(self: &Arc<Self>, way: Way) -> Result<Link, &'static str> {
        if self.rules.read().is_closed {
            return Err("the network is gone");
        }
        let listening = self.listening.lock();
        let queue = listening.get(&way.to).ok_or("nobody listens there")?;
        let permit = queue.links.try_reserve().map_err(|_| "it takes no more links")?;
        let (near, far) = self.link(way);
        permit.send(far);
        Ok(near)
    }

    fn link(self: &Arc<Self>, way: Way) -> (Link, Link) {
        let broken = CancellationToken::new();
        let (near, far) = (Arc::new(()), Arc::new(()));
        let number = {
            let mut links = self.links.lock();
            links.last += 1;
            let number = links.last;
            let held = [&near, &far].map(Arc::downgrade);
            let open = OpenLink { way, since: Instant::now(), broken: broken.clone(), held };
            links.open.insert(number, open);
            number
        };
        self.trace.note(format_args!("{way} #{number} link"));
        let guard = Arc::new(LinkGuard { fabric: Arc::downgrade(self), number });
        let pipe = |way: Way, [from, to]: [&Arc<()>; 2]| {
            let ((writer, input), (output, reader)) =
                (tokio::io::duplex(PIPE), tokio::io::duplex(PIPE));
            let half = HalfLink {
                way,
                link: number,
                rules: Arc::clone(&self.rules),
                trace: Arc::clone(&self.trace),
                checker: Arc::clone(&self.checker),
                rng: fastrand::Rng::with_seed(self.draw()),
                broken: broken.clone(),
                _guard: Arc::clone(&guard),
            };
            tokio::spawn(carry(half, input, output));
            let end =
                |stream, held| LinkEnd { stream, broken: broken.clone(), _held: Arc::clone(held) };
            (end(writer, from), end(reader, to))
        };
        let (near_out, far_in) = pipe(way, [&near, &far]);
        let (far_out, near_in) = pipe(way.back(), [&far, &near]);
        let near = Link::new(near_in, near_out, self.name(way.to));
        (near, Link::new(far_in, far_out, self.name(way.from)))
    }

    fn name(&self, node: usize) -> String {
        self.places.get(node).map(ToString::to_string).unwrap_or_default()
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

    async fn listen(&self, at: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TransportError::check_scheme(SCHEME, at.scheme())?;
        if self.fabric.place(at) != Some(self.node) {
            let why = "a node of this network listens at its own place";
            let source = io::Error::new(io::ErrorKind::AddrNotAvailable, why);
            return Err(TransportError::Bind { endpoint: at.clone(), source });
        }
        let mut listening = self.fabric.listening.lock();
        if listening.get(&self.node).is_some_and(|queue| !queue.links.is_closed()) {
            return Err(TransportError::AddressInUse { endpoint: at.clone() });
        }
        let (links, incoming) = mpsc::channel(BACKLOG);
        let run = self.fabric.draw();
        listening.insert(self.node, AcceptQueue { run, links });
        let (fabric, endpoint) = (Arc::clone(&self.fabric), at.clone());
        Ok(Box::new(NodeListener { fabric, node: self.node, run, endpoint, incoming }))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        TransportError::check_scheme(SCHEME, to.scheme())?;
        let endpoint = to.endpoint();
        let refused = |reason| TransportError::Unreachable {
            endpoint: endpoint.clone(),
            source: io::Error::new(io::ErrorKind::ConnectionRefused, reason),
        };
        let place = self.fabric.place(&endpoint);
        let to = place.ok_or_else(|| refused("the address is not in this network"))?;
        let way = Way { from: self.node, to };
        self.fabric.round_trip(way).await;
        self.fabric.connect(way).map_err(refused)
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

debug_by!(NodeListener, |it| endpoint: it.endpoint);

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
        ask: impl FnOnce(Pin<&mut DuplexStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.broken.is_cancelled() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        ask(Pin::new(&mut self.stream))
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
const PIPE: usize = 64 * 1024;
/// The capacity of a node's accept queue.
const BACKLOG: usize = 128;
