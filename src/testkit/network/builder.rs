//! Configuration and startup of a simulated network: [`NetworkBuilder`].

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use super::checker::{Checker, Crashed};
use super::conditions::{Conditions, NetworkRules};
use super::fabric::{Fabric, SCHEME};
use super::invariants::{self, Invariant, Look};
use super::trace::NetworkTrace;
use super::{Network, NetworkError, NetworkState};
use crate::address::{Address, AddressError};
use crate::deterministic::run::{self, START_TIME};
use crate::node::builder::cluster_plan::Reach;
use crate::node::cluster::simulated_file::SimulatedFile;
use crate::node::outbox::send_budget;
use crate::node::{NodeBuilder, StartError};
use crate::testkit::TestClock;
use crate::wire::FrameKind;

/// A builder that configures the nodes, faults and invariants of a [`Network`].
#[must_use = "call `start` to start the network"]
pub struct NetworkBuilder {
    nodes: usize,
    seed: u64,
    conditions: Conditions,
    trace_lines: usize,
    seeds: Vec<usize>,
    reach: Reach,
    without_members_files: Vec<usize>,
    invariants: Vec<Box<dyn Invariant>>,
    customise: Arc<Customise>,
}

/// A callback that customizes a node's builder, given the node's index.
pub(super) type Customise = dyn Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync;

impl NetworkBuilder {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            nodes,
            seed: 0,
            conditions: Conditions::default(),
            trace_lines: 65_536,
            seeds: Vec::new(),
            reach: Reach::SeveralMachines,
            without_members_files: Vec::new(),
            invariants: invariants::standard(),
            customise: Arc::new(|_, builder| builder),
        }
    }

    /// Sets the random seed for faults, UIDs and the nodes' backoff jitter. The default is 0.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Sets a callback that customizes each node's builder at every start and restart, for example
    /// with codecs, settings or sinks.
    ///
    /// The callback receives the node's index and a builder that uses
    /// [`Settings::local`](crate::Settings::local) and listens on the node's [`Network::address`].
    /// The callback must not change the node's address or transport.
    pub fn each(
        mut self,
        customise: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        self.customise = Arc::new(customise);
        self
    }

    /// Makes every node join a cluster through the given seed nodes, at every start and restart. By
    /// default, the nodes join no cluster.
    ///
    /// The nodes use
    /// [`ClusterSettings::local`](crate::membership::settings::ClusterSettings::local).
    pub fn seeds(mut self, nodes: impl IntoIterator<Item = usize>) -> Self {
        self.seeds = nodes.into_iter().collect();
        self
    }

    /// Takes the members files away from these nodes.
    ///
    /// By default, each node runs on a machine of its own, and has a
    /// [members file](NodeBuilder::members_file) in memory unless it has a lease backend. A node
    /// without either hosts no singletons or entities.
    pub fn without_members_files(mut self, nodes: impl IntoIterator<Item = usize>) -> Self {
        self.without_members_files = nodes.into_iter().collect();
        self
    }

    /// Runs all nodes as if they listened at fixed loopback ports. The nodes then need no members
    /// files, and get none.
    pub fn on_one_machine(mut self) -> Self {
        self.reach = Reach::OneMachine { has_fixed_address: true };
        self
    }

    /// Sets the conditions of every link, replacing all previously set conditions.
    pub fn conditions(mut self, conditions: Conditions) -> Self {
        self.conditions = conditions;
        self
    }

    /// Sets the one-way latency of every link. See [`Conditions::latency`].
    pub fn latency(mut self, latency: Duration) -> Self {
        self.conditions.latency = latency;
        self
    }

    /// Sets the maximum random delay added to the latency. See [`Conditions::jitter`].
    pub fn jitter(mut self, jitter: Duration) -> Self {
        self.conditions.jitter = jitter;
        self
    }

    /// Sets the bandwidth of every link, in bytes per second. See [`Conditions::bandwidth`].
    pub fn bandwidth(mut self, bytes_per_second: NonZeroU64) -> Self {
        self.conditions.bandwidth = Some(bytes_per_second);
        self
    }

    /// Sets the probability that a frame of the given kind is lost. See [`Conditions::frame_loss`].
    pub fn frame_loss(mut self, kind: FrameKind, chance: f64) -> Self {
        self.conditions.frame_loss.insert(kind, chance);
        self
    }

    /// Sets the probability that a frame breaks its link. See [`Conditions::link_loss`].
    pub fn link_loss(mut self, chance: f64) -> Self {
        self.conditions.link_loss = chance;
        self
    }

    /// Sets the probability that a frame is corrupted. See [`Conditions::corruption`].
    pub fn corruption(mut self, chance: f64) -> Self {
        self.conditions.corruption = chance;
        self
    }

    /// Adds an invariant to check after every step, in addition to the
    /// [standard](invariants::standard) invariants.
    pub fn invariant(mut self, invariant: impl Invariant + 'static) -> Self {
        self.invariants.push(Box::new(invariant));
        self
    }

    /// Adds a closure as an invariant. The closure reports a violation by returning a description
    /// as its error.
    pub fn invariant_that(
        self,
        name: &'static str,
        check: impl FnMut(&Look<'_>) -> Result<(), String> + Send + 'static,
    ) -> Self {
        self.invariant(invariants::that(name, check))
    }

    /// Replaces all invariants, including the standard invariants.
    pub fn invariants(mut self, invariants: Vec<Box<dyn Invariant>>) -> Self {
        self.invariants = invariants;
        self
    }

    /// Sets the maximum number of lines, of about 60 bytes each, that [`Network::trace`] retains.
    /// The default is 65,536.
    pub fn trace_lines(mut self, lines: usize) -> Self {
        self.trace_lines = lines;
        self
    }

    /// Starts all nodes in index order.
    ///
    /// # Errors
    /// Returns [`NetworkError::Size`] if the node count is invalid, [`NetworkError::NoSuchNode`] if
    /// a seed does not exist, [`NetworkError::OutOfRange`] if a condition is invalid, or the error
    /// of a node that failed to start. No node is left running after an error.
    pub async fn start(self) -> Result<Network, NetworkError> {
        let network = self.build()?;
        for node in 0..network.size() {
            network.start(node).await?;
        }
        Ok(network)
    }

    /// Creates the network without starting its nodes.
    pub(in crate::testkit) fn build(self) -> Result<Network, NetworkError> {
        if !(1..=MAX_NODES).contains(&self.nodes) {
            return Err(NetworkError::Size { nodes: self.nodes });
        }
        self.conditions.check()?;
        let addresses: Result<Vec<_>, _> = (0..self.nodes).map(node_address).collect();
        let addresses = addresses.map_err(StartError::from)?;
        let seeds = self.seeds.iter().map(|node| {
            let unknown = NetworkError::NoSuchNode { node: *node, nodes: self.nodes };
            addresses.get(*node).cloned().ok_or(unknown)
        });
        let seeds = seeds.collect::<Result<_, _>>()?;
        let has_file = |node| {
            self.reach == Reach::SeveralMachines && !self.without_members_files.contains(&node)
        };
        let members_files =
            (0..self.nodes).map(|node| has_file(node).then(SimulatedFile::default)).collect();
        let rules = NetworkRules { default_conditions: self.conditions, ..NetworkRules::default() };
        let trace = NetworkTrace::new(self.trace_lines);
        let checker = Checker::new(self.seed, self.invariants);
        let fabric = Fabric::new(addresses, rules, trace, checker, self.seed);
        let inner = NetworkState {
            fabric: Arc::new(fabric),
            nodes: Mutex::new(vec![None; self.nodes]),
            crashed: Mutex::new(Crashed::default()),
            clocks: (0..self.nodes)
                .map(|_| TestClock::new(SystemTime::UNIX_EPOCH + START_TIME))
                .collect(),
            reach: self.reach,
            members_files,
            customise: self.customise,
            seeds,
            _run: run::enter(),
        };
        let network = Network { inner: Arc::new(inner) };
        network.fabric().checker.attach(Arc::downgrade(&network.inner));
        if let Some(run) = run::current() {
            run.mix_in(self.seed);
            send_budget::reset();
        }
        Ok(network)
    }
}

/// Returns the address of the node with the given index.
fn node_address(node: usize) -> Result<Address, AddressError> {
    Address::new(SCHEME, SYSTEM, &format!("node-{node}"), PORT)
}

impl std::fmt::Debug for NetworkBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NetworkBuilder")
            .field("nodes", &self.nodes)
            .field("seed", &self.seed)
            .field("conditions", &self.conditions)
            .finish_non_exhaustive()
    }
}

/// The maximum number of nodes in a network.
pub const MAX_NODES: usize = 1_024;
/// The system name of every node.
pub(super) const SYSTEM: &str = "Test";
/// The port of every node. Nodes differ only in their host names.
const PORT: u16 = 1;
