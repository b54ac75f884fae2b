//! Network fault injection. The state of each link is computed from all active faults, so ending a
//! fault does not affect an overlapping fault.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;

use tellwire::testkit::proxy::{Direction, Flow, Mesh, ProxyHandle};

use crate::plan::Kind;

/// The proxies between the nodes, and the active network faults.
///
/// The proxies run on the same thread as the code that changes the faults, so no bytes are
/// forwarded in the middle of a change.
#[derive(Debug)]
pub(crate) struct Grid {
    mesh: Mesh,
    nodes: usize,
    /// The rules currently applied to each proxy, by dialing node and target node.
    applied: BTreeMap<(usize, usize), Rules>,
    in_force: BTreeMap<u64, Kind>,
}

/// The fault settings of a proxy.
#[derive(Debug, Default, PartialEq)]
struct Rules {
    is_stalled: [bool; 2],
    flow: Flow,
    refuses: bool,
}

impl Grid {
    /// Starts the proxies for `nodes` nodes: UDP proxies if `are_datagrams`, and TCP proxies
    /// otherwise.
    pub(crate) async fn new(nodes: usize, are_datagrams: bool) -> io::Result<Self> {
        let mesh =
            if are_datagrams { Mesh::start_udp(nodes).await? } else { Mesh::start(nodes).await? };
        Ok(Self { mesh, nodes, applied: BTreeMap::new(), in_force: BTreeMap::new() })
    }

    /// Returns the mesh of proxies.
    pub(crate) fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Activates a fault under the ID `number`.
    pub(crate) fn begin(&mut self, number: u64, kind: &Kind) {
        if let Kind::Reset(node) | Kind::Refuse(node) = kind {
            self.of_node(*node).for_each(ProxyHandle::reset);
        }
        self.in_force.insert(number, kind.clone());
        self.apply();
    }

    /// Deactivates the fault with the ID `number`.
    pub(crate) fn end(&mut self, number: u64) {
        self.in_force.remove(&number);
        self.apply();
    }

    fn of_node(&self, node: usize) -> impl Iterator<Item = &ProxyHandle> {
        let ways = (0..self.nodes).map(move |other| [(node, other), (other, node)]);
        ways.flatten().map(|(from, to)| self.mesh.way(from, to))
    }

    fn apply(&mut self) {
        for way in (0..self.nodes).flat_map(|from| (0..self.nodes).map(move |to| (from, to))) {
            let (wanted, (from, to)) = (self.rules(way), way);
            let applied = self.applied.entry(way).or_default();
            if *applied != wanted {
                wanted.put_on(self.mesh.way(from, to));
                *applied = wanted;
            }
        }
    }

    /// Computes the rules for the links that node `from` dials to node `to`.
    fn rules(&self, (from, to): (usize, usize)) -> Rules {
        let mut rules = Rules::default();
        for kind in self.in_force.values() {
            rules.is_stalled[0] |= is_muted(kind, from, to);
            rules.is_stalled[1] |= is_muted(kind, to, from);
            match kind {
                Kind::Slow(node, pace) if *node == from || *node == to => {
                    rules.flow.latency = pace.latency;
                    rules.flow.jitter = pace.jitter;
                    rules.flow.bandwidth = NonZeroU64::new(pace.bandwidth);
                }
                Kind::Refuse(node) if *node == from || *node == to => rules.refuses = true,
                _ => {}
            }
        }
        rules
    }
}

impl Rules {
    fn put_on(&self, proxy: &ProxyHandle) {
        proxy.pass();
        let directions = [Direction::ToTarget, Direction::FromTarget];
        for (direction, is_stalled) in directions.into_iter().zip(self.is_stalled) {
            proxy.set_flow(direction, self.flow.clone());
            if is_stalled {
                proxy.stall(direction);
            }
        }
        if self.refuses {
            proxy.refuse();
        }
    }
}

/// Returns whether the fault blocks traffic from `speaker` to `listener`.
fn is_muted(kind: &Kind, speaker: usize, listener: usize) -> bool {
    match kind {
        Kind::Part(group) => group.contains(&speaker) != group.contains(&listener),
        Kind::Mute(node) => *node == speaker,
        Kind::MuteTo(from, to) => (*from, *to) == (speaker, listener),
        Kind::Kill(_) | Kind::Pause(_) | Kind::Slow(..) | Kind::Reset(_) | Kind::Refuse(_) => false,
    }
}
