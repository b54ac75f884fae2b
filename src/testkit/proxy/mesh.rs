//! A full mesh of fault proxies between a set of nodes: [`Mesh`].

use std::io;
use std::net::SocketAddr;

use super::{Detours, Direction, FaultProxy, ProxyHandle};

/// A set of proxies, one per ordered pair of nodes. Each pair can be partitioned independently, in
/// one direction or both.
///
/// ```text
///   node 0 ──► way(0, 1) ──► node 1      node n listens on any port, advertises `endpoint(n)`,
///   node 0 ◄── way(1, 0) ◄── node 1      and dials through `detours(n)`
/// ```
///
/// All addresses are known before the first node starts. When a node restarts, the addresses stay
/// the same and only the node's [target](Self::set_target) changes. Dropping the mesh closes every
/// link.
#[derive(Debug)]
pub struct Mesh {
    /// The proxies, indexed by dialer and then by target. The proxy from a node to itself provides
    /// the node's advertised address, and serves dialers that do not use `Detours`.
    proxies: Vec<Vec<FaultProxy>>,
}

/// How a cut appears to the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Cut {
    /// Links stay open and new links are accepted, but no data passes. All data sent during the cut
    /// arrives when the cut ends.
    Silent,
    /// Open links and new links are reset.
    Reset,
}

impl Mesh {
    /// Starts TCP proxies for the given number of nodes.
    ///
    /// # Errors
    /// Returns an I/O error if not enough ports can be bound.
    pub async fn start(nodes: usize) -> io::Result<Self> {
        Self::start_with(nodes, FaultProxy::bind).await
    }

    /// Starts UDP proxies for the given number of nodes. See [`FaultProxy::bind_udp`].
    ///
    /// # Errors
    /// Returns an I/O error if not enough ports can be bound.
    pub async fn start_udp(nodes: usize) -> io::Result<Self> {
        Self::start_with(nodes, FaultProxy::bind_udp).await
    }

    async fn start_with(
        nodes: usize,
        bind: impl AsyncFn() -> io::Result<FaultProxy>,
    ) -> io::Result<Self> {
        let mut proxies = Vec::new();
        for _ in 0..nodes {
            let mut row = Vec::new();
            for _ in 0..nodes {
                row.push(bind().await?);
            }
            proxies.push(row);
        }
        Ok(Self { proxies })
    }

    /// Returns the `tcp` endpoint that a node should advertise. For other transports, use the same
    /// host and port with the transport's scheme.
    ///
    /// # Panics
    /// Panics if the node index is out of range, as do all other methods of the mesh.
    #[must_use]
    pub fn endpoint(&self, node: usize) -> String {
        format!("tcp://{}", self.way(node, node).address())
    }

    /// Returns the transport through which a node should dial its peers.
    #[must_use]
    pub fn detours(&self, node: usize) -> Detours {
        let mut detours = Detours::default();
        for to in 0..self.proxies.len() {
            detours.lead(self.way(to, to).address(), self.way(node, to).address());
        }
        detours
    }

    /// Sets the address on which a node actually listens. Applies to new links.
    pub fn set_target(&self, node: usize, target: SocketAddr) {
        for from in 0..self.proxies.len() {
            self.way(from, node).set_target(target);
        }
    }

    /// Returns the proxy for links dialed from `from` to `to`.
    #[must_use]
    pub fn way(&self, from: usize, to: usize) -> &ProxyHandle {
        self.proxies[from][to].handle()
    }

    /// Cuts the links between two nodes until [`heal`](Self::heal) is called.
    pub fn cut(&self, one: usize, other: usize, cut: Cut) {
        for proxy in [self.way(one, other), self.way(other, one)] {
            match cut {
                Cut::Silent => proxy.blackhole(),
                Cut::Reset => {
                    proxy.refuse();
                    proxy.reset();
                }
            }
        }
    }

    /// Blocks all traffic from `from` to `to`. The opposite direction stays open.
    pub fn deafen(&self, from: usize, to: usize) {
        self.way(from, to).stall(Direction::ToTarget);
        self.way(to, from).stall(Direction::FromTarget);
    }

    /// Partitions the mesh by cutting every node in `side` off from all remaining nodes.
    pub fn split(&self, side: &[usize], cut: Cut) {
        let others = || (0..self.proxies.len()).filter(|node| !side.contains(node));
        for &one in side {
            for other in others() {
                self.cut(one, other, cut);
            }
        }
    }

    /// Heals all cuts.
    pub fn heal(&self) {
        for proxy in self.proxies.iter().flatten() {
            proxy.handle().pass();
        }
    }
}
