//! Deterministic cluster simulation: runs any number of membership state machines on a single
//! thread, in virtual time, over a simulated network.
//!
//! The simulation uses no tasks, sockets or real clocks. A [`SimCluster`] processes scheduled
//! events sequentially, and draws all random numbers from a single seeded generator. The same seed
//! therefore produces the same run, so failures are reproducible. Simulating an hour of a small
//! cluster takes seconds.
//!
//! ```text
//!   scenario ── start, join, crash, split, ... ─▶ ┌─────────────┐      ┌────────────┐
//!            ── run_for, run_until, settle ─────▶ │ SimCluster  │ ───▶ │ Membership │ one for each
//!            ◀── Failure ──────────────────────── │ queue, time │ ◀─── │  machine   │ running node
//!                                                 └─────────────┘      └────────────┘
//!                                  after each step: every Invariant is checked
//! ```
//!
//! Nodes are numbered from 1, and node 7 has the address `mem://Sim@node:7`. As with real nodes,
//! each start creates a new incarnation with its own UID.
//!
//! ```
//! use std::time::Duration;
//! use tellwire::testkit::cluster::{SimCluster, SimSettings};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = SimCluster::new(SimSettings::seeded(7));
//! cluster.boot(1..=5, &[1, 2]);
//! cluster.settle(Duration::from_secs(20))?;
//!
//! cluster.split(&[&[1, 2], &[3, 4, 5]]);
//! cluster.run_for(Duration::from_secs(60))?;
//! assert_eq!(cluster.running().collect::<Vec<_>>(), [3, 4, 5]);
//! # Ok(())
//! # }
//! ```
//!
//! # Comparison with real nodes
//!
//! - A message (protocol data unit, or PDU) is lost if the receiver is not running or the link is
//!   cut, even if the message is already in flight. Messages from a node to another node stay in
//!   order.
//! - The first message between two incarnations counts as their handshake. Afterwards the
//!   incarnations know each other, and ignore any earlier incarnation at the same address.
//! - A paused node does nothing. Incoming messages are queued, as in socket buffers.
//! - A node whose membership has ended stops, or rejoins like a real node if
//!   [`AfterEnd::BeginAnew`] is set.
//! - Connections take no time to open, and no application messages compete with gossip.

mod actions;
mod failure;
pub mod invariants;
mod network;
mod process;
mod run;
mod seeds;
mod settings;
mod timeline;
mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use fastrand::Rng;

pub use self::failure::{Failure, Fault};
use self::invariants::Invariant;
pub use self::network::NetworkSettings;
use self::network::SimNetwork;
use self::process::{EventLog, SimProcess};
pub use self::process::{Tamper, Traffic};
use self::run::SimEvent;
pub use self::seeds::Seeds;
pub use self::settings::{AfterEnd, Farewell, SimSettings, Start, Wire};
use self::timeline::Timeline;
pub use self::trace::Trace;
use crate::address::{Address, UniqueAddress};
use crate::membership::convergence::Perspective;
use crate::membership::event::{ClusterEvent, StopCause};
use crate::membership::gossip::Gossip;
use crate::membership::machine::Membership;
use crate::membership::profile::Label;

/// A simulated cluster, consisting of nodes, a network and a virtual clock.
#[derive(Debug)]
pub struct SimCluster {
    settings: SimSettings,
    /// The origin of virtual time.
    start: Instant,
    now: Instant,
    rng: Rng,
    queue: Timeline<SimEvent>,
    network: SimNetwork,
    /// The running incarnation of each node.
    processes: BTreeMap<u16, SimProcess>,
    /// The nodes that are permanently out of the cluster but still
    /// [answer](SimSettings::answers_after_end).
    retired: BTreeMap<u16, SimProcess>,
    /// For each node, the reason why the latest incarnation stopped on its own.
    stopped: BTreeMap<u16, StopCause>,
    logs: BTreeMap<u16, EventLog>,
    traffic: BTreeMap<u16, Traffic>,
    /// The incarnations that the test has downed manually.
    manually_downed: Vec<UniqueAddress>,
    invariants: Vec<Box<dyn Invariant>>,
    trace: Trace,
    /// The first invariant violation or busy loop, after which the run cannot continue.
    failure: Option<Failure>,
    /// The time of the test's last action on the network or on a node.
    last_action_at: Instant,
    /// The number of steps since virtual time last advanced.
    steps_at_instant: u32,
}

impl SimCluster {
    /// Creates an empty cluster that checks the [standard](invariants::standard) invariants.
    #[must_use]
    pub fn new(settings: SimSettings) -> Self {
        Self::with_invariants(settings, invariants::standard())
    }

    /// Creates an empty cluster that checks only the given invariants.
    #[must_use]
    pub fn with_invariants(settings: SimSettings, invariants: Vec<Box<dyn Invariant>>) -> Self {
        // Only durations matter, so any origin will do.
        let start = Instant::now();
        Self {
            start,
            now: start,
            last_action_at: start,
            rng: Rng::with_seed(settings.seed),
            queue: Timeline::new(),
            network: SimNetwork::new(settings.network.clone()),
            processes: BTreeMap::new(),
            retired: BTreeMap::new(),
            stopped: BTreeMap::new(),
            logs: BTreeMap::new(),
            traffic: BTreeMap::new(),
            manually_downed: Vec::new(),
            invariants,
            trace: Trace::new(settings.trace_lines),
            failure: None,
            steps_at_instant: 0,
            settings,
        }
    }

    /// Adds an invariant to check from now on.
    pub fn watch(&mut self, invariant: impl Invariant + 'static) {
        self.invariants.push(Box::new(invariant));
    }

    /// Returns the seed of the run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.settings.seed
    }

    /// Returns the virtual time elapsed since the start of the run.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.now - self.start
    }

    /// Returns the current virtual time as an `Instant`.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Returns the run's random number generator, so that the test's own random choices are
    /// reproducible from the seed.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Returns the running nodes, including paused nodes, in ascending order.
    pub fn running(&self) -> impl Iterator<Item = u16> {
        self.processes.keys().copied()
    }

    /// Returns whether a node is running but paused.
    #[must_use]
    pub fn is_paused(&self, node: u16) -> bool {
        self.processes.get(&node).is_some_and(SimProcess::is_paused)
    }

    /// Returns whether the network currently delivers PDUs from `from` to `to`.
    #[must_use]
    pub fn carries(&self, from: u16, to: u16) -> bool {
        self.network.can_reach(from, to)
    }

    /// Returns a node's membership state machine, or `None` if the node is not running.
    #[must_use]
    pub fn membership(&self, node: u16) -> Option<&Membership> {
        self.processes.get(&node).map(|process| &process.membership)
    }

    /// Returns a node's view of the cluster state, or `None` if the node is not running.
    #[must_use]
    pub fn gossip(&self, node: u16) -> Option<&Gossip> {
        self.membership(node).map(Membership::gossip)
    }

    /// Returns the address and UID of a node's current incarnation, or `None` if the node is not
    /// running.
    #[must_use]
    pub fn own(&self, node: u16) -> Option<&UniqueAddress> {
        self.processes.get(&node).map(|process| &process.unique_address)
    }

    /// Returns a node's data centre, or `None` if the node does not consider itself a member.
    #[must_use]
    pub fn data_centre(&self, node: u16) -> Option<&Label> {
        let member = self.gossip(node)?.member(self.own(node)?)?;
        Some(member.profile().data_centre())
    }

    /// Returns the reason why a node's latest incarnation stopped on its own, if any.
    #[must_use]
    pub fn stop_cause(&self, node: u16) -> Option<StopCause> {
        self.stopped.get(&node).copied()
    }

    /// Returns the last 10,000 cluster events of a node, across all incarnations.
    pub fn events(&self, node: u16) -> impl DoubleEndedIterator<Item = &ClusterEvent> {
        self.logs.get(&node).into_iter().flat_map(|log| &log.events)
    }

    /// Returns the traffic that a node has sent so far, across all incarnations.
    #[must_use]
    pub fn traffic(&self, node: u16) -> Traffic {
        self.traffic.get(&node).copied().unwrap_or_default()
    }

    /// Returns the trace of the run.
    #[must_use]
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Returns the virtual time since the test's last action on the network or on a node.
    #[must_use]
    pub fn undisturbed_for(&self) -> Duration {
        self.now - self.last_action_at
    }

    /// Returns whether the incarnation was downed manually by the test, as opposed to by a downing
    /// strategy.
    #[must_use]
    pub fn was_ordered_down(&self, node: &UniqueAddress) -> bool {
        self.manually_downed.contains(node)
    }

    /// Calls `inspect` with a node's view of the cluster. Returns `None` if the node is not a
    /// member in its own view.
    #[doc(hidden)]
    pub fn with_perspective<R>(
        &self,
        node: u16,
        inspect: impl FnOnce(&Perspective<'_>) -> R,
    ) -> Option<R> {
        let process = self.processes.get(&node)?;
        let gossip = process.membership.gossip();
        let member = gossip.member(&process.unique_address)?;
        let perspective = Perspective {
            gossip,
            own: &process.unique_address,
            data_centre: member.profile().data_centre(),
            exiting_confirmed: &BTreeSet::new(),
        };
        Some(inspect(&perspective))
    }
}

/// Returns the address of a node in a simulated cluster.
///
/// # Panics
/// Panics if `node` is 0, which is not a valid port.
#[must_use]
pub fn address(node: u16) -> Address {
    Address::new("mem", "Sim", "node", node).unwrap_or_else(|error| panic!("node {node}: {error}"))
}
