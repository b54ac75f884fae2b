//! Network fault injection. The state of each link is computed from all active faults, so ending a
//! fault does not affect an overlapping fault.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;

use tellwire::testkit::proxy::{Direction, Flow, Mesh, ProxyHandle};

use crate::plan::FaultKind;

/// The proxies between the nodes, and the active network faults.
///
/// The proxies run on the same thread as the code that changes the faults, so no bytes are
/// forwarded in the middle of a change.
#[derive(Debug)]
pub(crate) struct NetworkFaults {
    mesh: Mesh,
    nodes: usize,
    /// The rules currently applied to each proxy, by dialing node and target node.
    applied: BTreeMap<(usize, usize), Rules>,
    active: BTreeMap<u64, FaultKind>,
}

/// The fault settings of a proxy.
#[derive(Debug, Default, PartialEq)]
struct Rules {
    is_stalled: [bool; 2],
    flow: Flow,
    refuses: bool,
}

impl NetworkFaults {
    /// Starts the proxies for `nodes` nodes: UDP proxies if `use_udp`, and TCP proxies
    /// otherwise.
    pub(crate) async fn new(nodes: usize, use_udp: bool) -> io::Result<Self> {
        let mesh = if use_udp { Mesh::start_udp(nodes).await? } else { Mesh::start(nodes).await? };
        Ok(Self { mesh, nodes, applied: BTreeMap::new(), active: BTreeMap::new() })
    }

    /// Returns the mesh of proxies.
    pub(crate) fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Activates a fault under the ID `id`.
    pub(crate) fn activate(&mut self, id: u64, kind: &FaultKind) {
        if let FaultKind::Reset(node) | FaultKind::Refuse(node) = kind {
            for proxy in self.node_proxies(*node) {
                proxy.reset();
            }
        }
        self.active.insert(id, kind.clone());
        self.apply();
    }

    /// Deactivates the fault with the ID `id`.
    pub(crate) fn deactivate(&mut self, id: u64) {
        self.active.remove(&id);
        self.apply();
    }

    fn node_proxies(&self, node: usize) -> impl Iterator<Item = &ProxyHandle> {
        let routes = (0..self.nodes).map(move |other| [(node, other), (other, node)]);
        routes.flatten().map(|(from, to)| self.mesh.way(from, to))
    }

    fn apply(&mut self) {
        for from in 0..self.nodes {
            for to in 0..self.nodes {
                let wanted = self.rules(from, to);
                let applied = self.applied.entry((from, to)).or_default();
                if *applied != wanted {
                    wanted.apply_to(self.mesh.way(from, to));
                    *applied = wanted;
                }
            }
        }
    }

    /// Computes the rules for the links that node `from` dials to node `to`.
    fn rules(&self, from: usize, to: usize) -> Rules {
        let mut rules = Rules::default();
        for kind in self.active.values() {
            rules.is_stalled[0] |= is_blocked(kind, from, to);
            rules.is_stalled[1] |= is_blocked(kind, to, from);
            match kind {
                FaultKind::Slow(node, speed) if *node == from || *node == to => {
                    rules.flow.latency = speed.latency;
                    rules.flow.jitter = speed.jitter;
                    rules.flow.bandwidth = NonZeroU64::new(speed.bandwidth);
                }
                FaultKind::Refuse(node) if *node == from || *node == to => rules.refuses = true,
                _ => {}
            }
        }
        rules
    }
}

impl Rules {
    fn apply_to(&self, proxy: &ProxyHandle) {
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

/// Returns whether the fault blocks traffic from `sender` to `receiver`.
fn is_blocked(kind: &FaultKind, sender: usize, receiver: usize) -> bool {
    match kind {
        FaultKind::Partition(group) => group.contains(&sender) != group.contains(&receiver),
        FaultKind::Mute(node) => *node == sender,
        FaultKind::MuteTo(from, to) => (*from, *to) == (sender, receiver),
        FaultKind::Kill(_)
        | FaultKind::Pause(_)
        | FaultKind::Slow(..)
        | FaultKind::Reset(_)
        | FaultKind::Refuse(_) => false,
    }
}
