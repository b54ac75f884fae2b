//! Simulated network: real nodes in a single process, connected by in-memory links with fault
//! injection.
//!
//! The nodes run the same code as over TCP, including encoding, handshakes, pings and backoff. Only
//! the links are simulated, and a [`Network`] can cut, break, delay and corrupt them. The network
//! uses tokio's clock. With the clock paused (`start_paused`), a simulated minute takes
//! milliseconds for two nodes, and a few seconds for a cluster.
//!
//! All random numbers, including the nodes' own, derive from a single seed. On a current-thread
//! runtime with the clock paused, the same seed produces a byte-identical
//! [`trace`](Network::trace).
//!
//! The network checks its standard and custom [`invariants`] after every frame arrival and every
//! fault.
//!
//! | Fault | Effect | Ended by |
//! |---|---|---|
//! | [`cut`](Network::cut), [`cut_one_way`](Network::cut_one_way), [`isolate`](Network::isolate), [`split`](Network::split) | Links go silent; no data is lost unless the nodes close the link | [`recover`](Network::recover), [`reconnect`](Network::reconnect) |
//! | [`reset`](Network::reset) | Links break, and the nodes can redial immediately | |
//! | [`crash`](Network::crash) | The node's links break, and dials are refused | [`restart`](Network::restart) |
//! | [`ignore`](Network::ignore) | All frames of a given kind are dropped | [`recover`](Network::recover) |
//! | [`clock`](Network::clock) | The node's wall clock is wrong | Correcting the clock |
//! | [`set_conditions`](Network::set_conditions) | Delay, loss and corruption in one direction | Calling the method again with [`Conditions::default`] |

mod builder;
mod checker;
mod conditions;
mod error;
mod fabric;
mod forward;
mod frame_splitter;
pub mod invariants;
mod shared_rules;
#[cfg(feature = "simulation")]
mod supervision;
mod trace;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use self::builder::{Customise, SYSTEM};
use self::checker::Crashed;
use self::conditions::{Direction, NetworkRules};
use self::fabric::{Fabric, NodeTransport};
use self::invariants::{Broken, Step};
use crate::address::Address;
use crate::deterministic::run::Participant;
use crate::membership::settings::ClusterSettings;
use crate::node::builder::cluster_plan::Reach;
use crate::node::cluster::simulated_file::SimulatedFile;
use crate::node::{Node, NodeBuilder};
use crate::settings::Settings;
use crate::testkit::{Members, TestClock};
use crate::transport::Transport;
use crate::wire::FrameKind;

pub use self::builder::{MAX_NODES, NetworkBuilder};
pub use self::conditions::Conditions;
pub use self::error::NetworkError;

/// A simulated network of nodes, indexed from 0, and the links between them.
///
/// The nodes are real [`Node`]s in the test's process, connected by in-memory links. Start a
/// network with [`pair`](Self::pair), [`mesh`](Self::mesh) or [`builder`](Self::builder), and then
/// inject faults such as [`cut`](Self::cut) and [`crash`](Self::crash). The [module
/// documentation](crate::testkit::network) lists all faults.
///
/// The handle is cheap to clone. Dropping the last clone breaks every link, and stops every node
/// that has no other handles.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tellwire::testkit::Network;
///
/// # tellwire::remote_messages! {
/// #     table COUNTS, codec = tellwire::codec::Bincode;
/// #     "doc.network.v1.Count" => Count,
/// # }
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Count(u32);
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::pair().await?;
/// let ada = network.node(0)?;
/// let bob = network.node(1)?;
/// let (sender, mut receiver) = tokio::sync::mpsc::channel::<Count>(16);
/// let counter = bob.resolve(ada.register("/user/counter", sender)?)?;
///
/// network.cut(0, 1)?;
/// counter.tell(&Count(7))?;
/// let received = tokio::time::timeout(Duration::from_secs(5), receiver.recv()).await;
/// assert!(received.is_err(), "no message arrives during the partition");
///
/// network.recover();
/// assert_eq!(receiver.recv().await.map(|count| count.0), Some(7));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Methods return a [`NetworkError`] if a node index is out of range, or if the operation needs a
/// running node and the node has crashed.
///
/// # Panics
///
/// Dropping the last clone panics if an [invariant](invariants) was violated and neither
/// [`verify`](Self::verify) nor [`settle`](Self::settle) has returned the violation.
#[derive(Clone)]
pub struct Network {
    inner: Arc<NetworkState>,
}

struct NetworkState {
    fabric: Arc<Fabric>,
    /// The nodes by index, with `None` for a crashed node.
    nodes: Mutex<Vec<Option<Node>>>,
    crashed: Mutex<Crashed>,
    clocks: Vec<TestClock>,
    reach: Reach,
    /// The members files by index, with `None` for a node that has no file.
    members_files: Vec<Option<SimulatedFile>>,
    customise: Arc<Customise>,
    /// The addresses of the seed nodes. Empty if the nodes join no cluster.
    seeds: Vec<Address>,
    _run: Option<Participant>,
}

impl Network {
    /// Starts a fault-free network of two nodes.
    ///
    /// # Errors
    /// Returns the same errors as [`NetworkBuilder::start`].
    pub async fn pair() -> Result<Self, NetworkError> {
        Self::mesh(2).await
    }

    /// Starts a fault-free network in which all nodes can reach each other.
    ///
    /// # Errors
    /// Returns the same errors as [`NetworkBuilder::start`].
    pub async fn mesh(nodes: usize) -> Result<Self, NetworkError> {
        Self::builder(nodes).start().await
    }

    /// Returns a builder for a network with the given number of nodes.
    pub fn builder(nodes: usize) -> NetworkBuilder {
        NetworkBuilder::new(nodes)
    }

    /// Returns the number of nodes, including crashed nodes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.fabric().addresses.len()
    }

    /// Returns the node with the given index.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range, or
    /// [`NetworkError::Crashed`] if the node has crashed.
    pub fn node(&self, node: usize) -> Result<Node, NetworkError> {
        self.ensure_exists(node)?;
        let running = self.inner.nodes.lock().get(node).cloned().flatten();
        running.ok_or(NetworkError::Crashed { node })
    }

    /// Returns the running nodes in index order.
    #[must_use]
    pub fn nodes(&self) -> Vec<Node> {
        self.inner.nodes.lock().iter().flatten().cloned().collect()
    }

    /// Returns a helper for membership assertions that watches all running nodes.
    #[must_use]
    pub fn members(&self) -> Members {
        Members::of(&self.nodes())
    }

    /// Returns the address of a running or crashed node. The address does not change on restart.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range.
    pub fn address(&self, node: usize) -> Result<Address, NetworkError> {
        self.ensure_exists(node)?;
        let address = self.fabric().addresses.get(node).cloned();
        address.ok_or(NetworkError::NoSuchNode { node, nodes: self.size() })
    }

    /// Returns a node's wall clock, which persists across restarts.
    ///
    /// In every run, all clocks start at 2026-01-01 00:00:00 UTC.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range.
    pub fn clock(&self, node: usize) -> Result<&TestClock, NetworkError> {
        let clock = self.inner.clocks.get(node);
        clock.ok_or(NetworkError::NoSuchNode { node, nodes: self.size() })
    }

    /// Returns the index of the node at `address`.
    ///
    /// # Errors
    /// Returns [`NetworkError::UnknownAddress`] if no node has this address.
    pub fn number_of(&self, address: &Address) -> Result<usize, NetworkError> {
        let index = self.fabric().addresses.iter().position(|candidate| candidate == address);
        index.ok_or_else(|| NetworkError::UnknownAddress { address: address.clone() })
    }

    /// Returns whether a node is running, even if unreachable. Returns `false` if the index is out
    /// of range.
    #[must_use]
    pub fn is_live(&self, node: usize) -> bool {
        self.fabric().is_live(node)
    }

    /// Stops a node abruptly, without notifying its peers. Does nothing if the node has already
    /// crashed.
    ///
    /// All of the node's links break, in-flight bytes are lost, and every handle to the node fails
    /// with a typed error. Tasks spawned by the test keep running, as do kameo, ractor and actix
    /// actors registered on the node.
    ///
    /// This method is not cancel safe: after a cancellation, the node has crashed but some of its
    /// tasks may still be stopping.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range.
    pub async fn crash(&self, node: usize) -> Result<(), NetworkError> {
        self.ensure_exists(node)?;
        let running = self.inner.nodes.lock().get_mut(node).and_then(Option::take);
        let Some(running) = running else { return Ok(()) };
        self.record(format_args!("crash {node}"));
        self.fabric().take_down(node);
        // The links are already broken, so the shutdown cannot notify any peer.
        running.shutdown(Duration::ZERO).await;
        let mut crashed = self.inner.crashed.lock();
        crashed.count += 1;
        crashed.stats.push(running.stats());
        drop(crashed);
        self.fabric().checker.step(Step::Fault);
        Ok(())
    }

    /// Deletes the members file that the network keeps for a node, as the loss of a disk would.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range.
    pub fn delete_members_file(&self, node: usize) -> Result<(), NetworkError> {
        self.ensure_exists(node)?;
        if let Some(Some(file)) = self.inner.members_files.get(node) {
            file.delete();
        }
        Ok(())
    }

    /// Makes each later write of a node's members file take `delay`, as a slow disk would. A crash
    /// during that time loses the write. After 3 s, the node reports `node.members_file_failed`.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range.
    pub fn delay_members_file(&self, node: usize, delay: Duration) -> Result<(), NetworkError> {
        self.ensure_exists(node)?;
        if let Some(Some(file)) = self.inner.members_files.get(node) {
            file.set_write_delay(delay);
        }
        Ok(())
    }

    /// Restarts a node with the same address and a new UID. Only the members file remains from the
    /// previous run. A running node is crashed first.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range, or the startup error if
    /// the node fails to start.
    pub async fn restart(&self, node: usize) -> Result<Node, NetworkError> {
        self.crash(node).await?;
        self.record(format_args!("restart {node}"));
        self.start(node).await
    }

    /// Heals the cuts between a node and all running peers, and returns the indices of the running
    /// peers.
    ///
    /// Cuts to crashed peers and cuts between other nodes remain.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range, or
    /// [`NetworkError::Crashed`] if the node has crashed.
    pub fn reconnect(&self, node: usize) -> Result<Vec<usize>, NetworkError> {
        self.ensure_running(node)?;
        let is_peer = |peer: &usize| *peer != node && self.is_live(*peer);
        let peers: Vec<usize> = (0..self.size()).filter(is_peer).collect();
        self.record(format_args!("reconnect {node}"));
        self.update_rules(|rules| {
            rules.cuts.retain(|direction| {
                let peer = if direction.from == node { direction.to } else { direction.from };
                !(direction.touches(node) && peers.contains(&peer))
            });
        });
        Ok(peers)
    }

    /// Blocks all traffic between two nodes, in both directions, until [`recover`](Self::recover)
    /// or [`reconnect`](Self::reconnect) is called.
    ///
    /// In-flight bytes are held back and dials hang. The nodes see no error.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if an index is out of range, or
    /// [`NetworkError::SameNode`] if both indices are equal.
    pub fn cut(&self, one: usize, other: usize) -> Result<(), NetworkError> {
        let direction = self.direction(one, other)?;
        self.cut_directions(&[direction, direction.reverse()]);
        Ok(())
    }

    /// Blocks all traffic from `from` to `to`. The opposite direction stays open, but establishing
    /// a new link requires both directions.
    ///
    /// # Errors
    /// Returns the same errors as [`cut`](Self::cut).
    pub fn cut_one_way(&self, from: usize, to: usize) -> Result<(), NetworkError> {
        self.cut_directions(&[self.direction(from, to)?]);
        Ok(())
    }

    /// Cuts a node off from all other nodes.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range.
    pub fn isolate(&self, node: usize) -> Result<(), NetworkError> {
        self.ensure_exists(node)?;
        self.cut_directions(&self.directions(|direction| direction.touches(node)));
        Ok(())
    }

    /// Partitions the network by cutting every link between nodes of different groups. Unlisted
    /// nodes form an additional group.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if an index is out of range, or
    /// [`NetworkError::InTwoGroups`] if a node is listed twice.
    pub fn split(&self, groups: &[&[usize]]) -> Result<(), NetworkError> {
        let mut group_of = vec![None; self.size()];
        for (group, nodes) in groups.iter().enumerate() {
            for node in *nodes {
                self.ensure_exists(*node)?;
                if group_of.get_mut(*node).and_then(|slot| slot.replace(group)).is_some() {
                    return Err(NetworkError::InTwoGroups { node: *node });
                }
            }
        }
        let group = |node: usize| group_of.get(node).copied().flatten();
        self.cut_directions(
            &self.directions(|direction| group(direction.from) != group(direction.to)),
        );
        Ok(())
    }

    /// Heals all cuts and stops dropping ignored frame kinds. Crashed nodes and link conditions are
    /// not affected.
    pub fn recover(&self) {
        self.record(format_args!("recover"));
        self.update_rules(|rules| {
            rules.cuts.clear();
            rules.ignored.clear();
        });
    }

    /// Breaks the current links between two nodes, discarding in-flight bytes. The nodes can redial
    /// immediately.
    ///
    /// # Errors
    /// Returns the same errors as [`cut`](Self::cut).
    pub fn reset(&self, one: usize, other: usize) -> Result<(), NetworkError> {
        let target = self.direction(one, other)?;
        self.record(format_args!("reset {target}"));
        self.fabric().break_links(|direction| direction == target || direction == target.reverse());
        Ok(())
    }

    /// Drops every frame of the given kind, on every link, until [`recover`](Self::recover) is
    /// called.
    pub fn ignore(&self, kind: FrameKind) {
        self.record(format_args!("ignore {}", kind.0));
        self.update_rules(|rules| rules.ignored.extend([kind]));
    }

    /// Sets the conditions for subsequent traffic from `from` to `to`. Bytes already in flight are
    /// not affected.
    ///
    /// # Errors
    /// Returns the same errors as [`cut`](Self::cut), or [`NetworkError::OutOfRange`] if a
    /// condition is invalid.
    pub fn set_conditions(
        &self,
        from: usize,
        to: usize,
        conditions: Conditions,
    ) -> Result<(), NetworkError> {
        let direction = self.direction(from, to)?;
        conditions.check()?;
        self.record(format_args!("conditions {direction} {conditions:?}"));
        self.update_rules(|rules| rules.overrides.extend([(direction, conditions)]));
        Ok(())
    }

    /// Returns a node's transport, so that a test can put a different peer at the address of a
    /// crashed node.
    ///
    /// The network's faults apply to the replacement as they would to the node.
    ///
    /// # Errors
    /// Returns [`NetworkError::NoSuchNode`] if the index is out of range.
    #[doc(hidden)]
    pub fn transport(&self, node: usize) -> Result<impl Transport, NetworkError> {
        self.ensure_exists(node)?;
        Ok(NodeTransport { fabric: Arc::clone(self.fabric()), node })
    }

    /// Checks every [invariant](invariants) again, and returns the first violation so far.
    ///
    /// Dropping a network with a violated invariant panics, unless this method has returned the
    /// violation.
    ///
    /// # Errors
    /// Returns [`Broken`] if an invariant has been violated. The error contains the invariant's
    /// name, the seed and the end of the trace.
    pub fn verify(&self) -> Result<(), Broken> {
        self.fabric().checker.verify()
    }

    /// Waits until the network is quiescent, as defined by the end conditions of all
    /// [`invariants`], such as the absence of in-flight tells.
    ///
    /// The conditions are polled every 5 ms. End all faults first, or the network may never settle.
    ///
    /// # Errors
    /// Returns [`Broken`] as soon as an invariant is violated, or if the network does not settle
    /// within `limit`.
    pub async fn settle(&self, limit: Duration) -> Result<(), Broken> {
        let deadline = tokio::time::Instant::now() + limit;
        loop {
            self.verify()?;
            match self.fabric().checker.check_end() {
                Err(broken) if tokio::time::Instant::now() >= deadline => return Err(broken),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Returns the trace of all frames and faults so far, with a line per event.
    ///
    /// Each line starts with the time in microseconds. For example, `1500 0>1 #3 kind 4, 57 bytes
    /// 9ae16a3b2f90404f Passes` is a tell from node 0 to node 1 on the third link.
    #[must_use]
    pub fn trace(&self) -> String {
        self.fabric().trace.text()
    }

    async fn start(&self, node: usize) -> Result<Node, NetworkError> {
        let builder = self
            .node_builder(node)?
            .listen(self.address(node)?.endpoint())
            .settings(Settings::local());
        let builder = match self.inner.seeds.as_slice() {
            [] => builder,
            seeds => builder.cluster_settings(ClusterSettings::local()).seeds(seeds),
        };
        let started = (self.inner.customise)(node, builder).start().await?;
        if let Some(slot) = self.inner.nodes.lock().get_mut(node) {
            *slot = Some(started.clone());
        }
        self.fabric().checker.step(Step::Fault);
        Ok(started)
    }

    /// Returns a builder with the transport, the clock and the random numbers of a node.
    pub(super) fn node_builder(&self, node: usize) -> Result<NodeBuilder, NetworkError> {
        let fabric = Arc::clone(self.fabric());
        let file = self.inner.members_files.get(node).cloned().flatten();
        let builder = Node::builder(SYSTEM)
            .random_seed(fabric.next_random())
            .on_simulated_machine(self.inner.reach, file);
        Ok(builder.wall_clock(self.clock(node)?).transport(NodeTransport { fabric, node }))
    }

    fn cut_directions(&self, directions: &[Direction]) {
        for direction in directions {
            self.record(format_args!("cut {direction}"));
        }
        self.update_rules(|rules| rules.cuts.extend(directions));
    }

    /// Returns all directions between distinct nodes for which `predicate` returns `true`.
    fn directions(&self, predicate: impl Fn(Direction) -> bool) -> Vec<Direction> {
        let all = (0..self.size())
            .flat_map(|from| (0..self.size()).map(move |to| Direction { from, to }));
        all.filter(|direction| direction.from != direction.to && predicate(*direction)).collect()
    }

    fn direction(&self, from: usize, to: usize) -> Result<Direction, NetworkError> {
        self.ensure_exists(from)?;
        self.ensure_exists(to)?;
        if from == to {
            Err(NetworkError::SameNode { node: from })
        } else {
            Ok(Direction { from, to })
        }
    }

    fn ensure_exists(&self, node: usize) -> Result<(), NetworkError> {
        let nodes = self.size();
        if node < nodes { Ok(()) } else { Err(NetworkError::NoSuchNode { node, nodes }) }
    }

    fn ensure_running(&self, node: usize) -> Result<(), NetworkError> {
        self.ensure_exists(node)?;
        if self.is_live(node) { Ok(()) } else { Err(NetworkError::Crashed { node }) }
    }

    fn update_rules(&self, change: impl FnOnce(&mut NetworkRules)) {
        self.fabric().rules.change(change);
        self.fabric().checker.step(Step::Fault);
    }

    pub(super) fn record(&self, event: fmt::Arguments<'_>) {
        self.fabric().trace.record(event);
    }

    fn fabric(&self) -> &Arc<Fabric> {
        &self.inner.fabric
    }
}

impl Drop for NetworkState {
    fn drop(&mut self) {
        self.fabric.rules.change(|rules| rules.is_closed = true);
        self.fabric.break_links(|_| true);
        if let Some(broken) = self.fabric.checker.unreported().filter(|_| !std::thread::panicking())
        {
            panic!("{broken}");
        }
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let live = (0..self.size()).filter(|node| self.is_live(*node)).count();
        f.debug_struct("Network")
            .field("nodes", &self.size())
            .field("live", &live)
            .finish_non_exhaustive()
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(5);
