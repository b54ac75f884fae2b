//! A simulated cluster: any number of membership state machines in one thread, in virtual time,
//! over a simulated network.
//!
//! There are no tasks, sockets or clocks: a [`SimCluster`] processes one planned event after the
//! other, and takes every random number from one seeded generator. So the same seed gives the same
//! run, an hour of a small cluster takes seconds, and a failure can be repeated.
//!
//! ```text
//!   scenario ── start, join, crash, split, ... ─▶ ┌─────────────┐      ┌────────────┐
//!            ── run_for, run_until, settle ─────▶ │ SimCluster  │ ───▶ │ Membership │ one for each
//!            ◀── Failure ──────────────────────── │ queue, time │ ◀─── │  machine   │ running node
//!                                                 └─────────────┘      └────────────┘
//!                                  after each step: every Invariant looks at the cluster
//! ```
//!
//! Nodes are numbered from 1; node 7 has the address `mem://Sim@node:7`. Each start of a node is an
//! incarnation with a uid of its own, as with real nodes.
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
//! # What differs from real nodes, and what does not
//!
//! - A message (PDU) to a node that does not run, or over a link that is cut, is lost, also if it
//!   is under way at that moment. Messages from one node to another stay in order.
//! - The first message between two incarnations counts as their handshake: from then on both know
//!   each other, and ignore the incarnation that ran at the same address before.
//! - A paused node does nothing; messages wait for it, as they would in the socket's buffers.
//! - A node whose membership has ended stops, or begins anew like a real one if
//!   [`AfterEnd::BeginAnew`] is set.
//! - There are no connections that take time to open, and no tells that compete with gossip.

mod failure;
pub mod invariants;
mod network;
mod process;
mod run;
mod seeds;
mod settings;
mod timeline;
mod trace;
mod verbs;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use fastrand::Rng;

pub use self::failure::{Failure, Fault};
use self::invariants::Invariant;
pub use self::network::NetworkSettings;
use self::network::SimNetwork;
use self::process::{EventLog, SimProcess};
pub use self::process::{Tamper, Traffic};
use self::run::Planned;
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

/// A simulated cluster: its nodes, its network and its time.
#[derive(Debug)]
pub struct SimCluster {
    settings: SimSettings,
    /// The beginning of virtual time.
    start: Instant,
    now: Instant,
    rng: Rng,
    queue: Timeline<Planned>,
    network: SimNetwork,
    /// The running incarnation of each node.
    processes: BTreeMap<u16, SimProcess>,
    /// Those that are out of the cluster for good, and [answer](SimSettings::answers_after_end).
    retired: BTreeMap<u16, SimProcess>,
    /// The reasons of incarnations that ended by themselves, the latest of each node.
    stopped: BTreeMap<u16, StopCause>,
    logs: BTreeMap<u16, EventLog>,
    traffic: BTreeMap<u16, Traffic>,
    /// The incarnations that were downed by order of a test.
    ordered_down: Vec<UniqueAddress>,
    invariants: Vec<Box<dyn Invariant>>,
    trace: Trace,
    /// The first broken invariant; the run does not go on after it.
    failure: Option<Failure>,
    /// The last time that the test did something to the network or to a node.
    disturbed: Instant,
    /// The number of steps since time last passed.
    steps_at_once: u32,
}

impl SimCluster {
    /// Returns a cluster without nodes that checks the [standard](invariants::standard) invariants.
    #[must_use]
    pub fn new(settings: SimSettings) -> Self {
        Self::with_invariants(settings, invariants::standard())
    }

    /// Returns a cluster without nodes that checks these invariants only.
    #[must_use]
    pub fn with_invariants(settings: SimSettings, invariants: Vec<Box<dyn Invariant>>) -> Self {
        // Only differences of times matter, so any beginning will do.
        let start = Instant::now();
        Self {
            start,
            now: start,
            disturbed: start,
            rng: Rng::with_seed(settings.seed),
            queue: Timeline::new(),
            network: SimNetwork::new(settings.network.clone()),
            processes: BTreeMap::new(),
            retired: BTreeMap::new(),
            stopped: BTreeMap::new(),
            logs: BTreeMap::new(),
            traffic: BTreeMap::new(),
            ordered_down: Vec::new(),
            invariants,
            trace: Trace::new(settings.trace_lines),
            failure: None,
            steps_at_once: 0,
            settings,
        }
    }

    /// Adds an invariant that is checked from here on.
    pub fn watch(&mut self, invariant: impl Invariant + 'static) {
        self.invariants.push(Box::new(invariant));
    }

    /// Returns the seed of the run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.settings.seed
    }

    /// Returns the time that has passed in the cluster.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.now - self.start
    }

    /// Returns the current virtual time, for functions that ask for an `Instant`.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Returns the random generator of the run, for random numbers of the test's own that repeat
    /// with the seed.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Returns the nodes that run, paused ones too, in the order of their numbers.
    pub fn running(&self) -> impl Iterator<Item = u16> {
        self.processes.keys().copied()
    }

    /// Tells whether a node runs and is paused.
    #[must_use]
    pub fn is_paused(&self, node: u16) -> bool {
        self.processes.get(&node).is_some_and(SimProcess::is_paused)
    }

    /// Tells whether the network carries PDUs from one node to another.
    #[must_use]
    pub fn carries(&self, from: u16, to: u16) -> bool {
        self.network.carries(from, to)
    }

    /// Returns the membership state machine of a node, if it runs.
    #[must_use]
    pub fn membership(&self, node: u16) -> Option<&Membership> {
        self.processes.get(&node).map(|process| &process.membership)
    }

    /// Returns the cluster state that a node knows, if it runs.
    #[must_use]
    pub fn gossip(&self, node: u16) -> Option<&Gossip> {
        self.membership(node).map(Membership::gossip)
    }

    /// Returns the address and uid of the incarnation of a node that runs.
    #[must_use]
    pub fn own(&self, node: u16) -> Option<&UniqueAddress> {
        self.processes.get(&node).map(|process| &process.own)
    }

    /// Returns the data centre that a node is in, if it is a member in its own eyes.
    #[must_use]
    pub fn data_centre(&self, node: u16) -> Option<&Label> {
        let member = self.gossip(node)?.member(self.own(node)?)?;
        Some(member.profile().data_centre())
    }

    /// Returns why the latest incarnation of a node has stopped by itself, if it has.
    #[must_use]
    pub fn stop_cause(&self, node: u16) -> Option<StopCause> {
        self.stopped.get(&node).copied()
    }

    /// Returns the cluster events of a node, all its incarnations together: the last 10 000.
    pub fn events(&self, node: u16) -> impl DoubleEndedIterator<Item = &ClusterEvent> {
        self.logs.get(&node).into_iter().flat_map(|log| &log.events)
    }

    /// Returns how much a node has sent so far, all its incarnations together.
    #[must_use]
    pub fn traffic(&self, node: u16) -> Traffic {
        self.traffic.get(&node).copied().unwrap_or_default()
    }

    /// Returns the trace of the run.
    #[must_use]
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Returns the time since the test last did something to the network or to a node.
    #[must_use]
    pub fn undisturbed_for(&self) -> Duration {
        self.now - self.disturbed
    }

    /// Tells whether the test, not a downing strategy, has declared this incarnation dead.
    #[must_use]
    pub fn was_ordered_down(&self, node: &UniqueAddress) -> bool {
        self.ordered_down.contains(node)
    }

    /// Calls `look` with a node's view of the cluster, if the node is a member in it.
    #[doc(hidden)]
    pub fn with_perspective<R>(
        &self,
        node: u16,
        look: impl FnOnce(&Perspective<'_>) -> R,
    ) -> Option<R> {
        let process = self.processes.get(&node)?;
        let gossip = process.membership.gossip();
        let member = gossip.member(&process.own)?;
        let perspective = Perspective {
            gossip,
            own: &process.own,
            data_centre: member.profile().data_centre(),
            exiting_confirmed: &BTreeSet::new(),
        };
        Some(look(&perspective))
    }
}

/// Returns the address of a node in a simulated cluster.
///
/// # Panics
/// Never for numbers from 1 on; 0 is no port.
#[must_use]
pub fn address(node: u16) -> Address {
    Address::new("mem", "Sim", "node", node).unwrap_or_else(|error| panic!("node {node}: {error}"))
}
