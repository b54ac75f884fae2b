//! Deterministic simulation of a whole application, under seeded crashes, deploys and slowness.
//!
//! A [`Simulation`] starts the application on several hosts, with a simulated network and database,
//! and runs a test against it in virtual time. Each seed chooses a different sequence of events,
//! and always produces the same run. The test and the application reach the simulation through a
//! [`World`], and [`Faults`] selects the kinds of events. This module requires the `simulation`
//! feature.
//!
//! ```
//! use std::time::Duration;
//! use tellwire::{BoxError, Store};
//! use tellwire::testkit::{Simulation, World};
//! use tellwire::{Node, node::Context};
//!
//! fn start(node: &Node, store: &Store, _: &World) -> Result<(), BoxError> {
//!     let bid = async |highest: &mut u64, amount: u64, cx: &mut Context| {
//!         *highest = amount.max(*highest);
//!         cx.reply(highest)
//!     };
//!     node.entities_with("lot", 0_u64, bid).shards(16).persist_in(store).start()?;
//!     Ok(())
//! }
//!
//! Simulation::new(3, start).run(0..2, async |world| {
//!     let lot = world.client().entity("lot", "lamp");
//!     while lot.ask::<u64, u64>(&70, Duration::from_secs(10)).await.is_err() {
//!         tokio::time::sleep(Duration::from_millis(100)).await;
//!     }
//!     world.settle().await;
//!     assert_eq!(lot.ask::<u64, u64>(&0, Duration::from_secs(10)).await?, 70);
//!     Ok(())
//! });
//! ```

mod backlog;
mod database_events;
mod disruptions;
mod events;
mod failure;
mod faults;
mod generator;
mod hosts;
mod operations;
mod operator;
mod outsiders;
mod panics;
mod progress;
mod run;
mod scenario;
mod settle;
mod state;
mod triggers;
mod watchdog;
mod world;

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::progress::Progress;
use crate::BoxError;
use crate::node::{Node, NodeBuilder};
use crate::store::Store;
use crate::testkit::cluster::Seeds;

pub use self::failure::{Failure, FailureKind};
pub use self::faults::Faults;
pub use self::scenario::Scenario;
pub use self::world::World;

/// A runner that tests an application under many seeded sequences of faults.
///
/// Each seed gets a runtime with a paused clock, a network, an empty database, and a client that
/// never fails. The hosts use the default settings, find each other through a list of seeds that
/// follows the deployment, and use the database as their lease backend. The test begins when the
/// cluster has formed.
///
/// The [module documentation](self) has an example.
#[derive(Clone)]
#[must_use = "call `run` to run the simulation"]
pub struct Simulation {
    hosts: RangeInclusive<usize>,
    start: Arc<Start>,
    upgrade: Option<Arc<Start>>,
    configure: Arc<Configure>,
    faults: Faults,
    has_lease_backend: bool,
    uses_directory: bool,
    has_operator: bool,
    allows_panics: bool,
    settle_timeout: Duration,
    time_limit: Duration,
}

type Start = dyn Fn(&Node, &Store, &World) -> Result<(), BoxError> + Send + Sync;
type Configure = dyn Fn(NodeBuilder, &World) -> Result<NodeBuilder, BoxError> + Send + Sync;

impl Simulation {
    /// Creates a simulation of `hosts` hosts. Each host calls `start` whenever its process starts,
    /// with its node and its connection to the database. An error of `start` fails the run.
    ///
    /// # Panics
    /// Panics unless there are 1 to 32 hosts.
    pub fn new(
        hosts: usize,
        start: impl Fn(&Node, &Store, &World) -> Result<(), BoxError> + Send + Sync + 'static,
    ) -> Self {
        let simulation = Self {
            hosts: 1..=1,
            start: Arc::new(start),
            upgrade: None,
            configure: Arc::new(|builder, _| Ok(builder)),
            faults: Faults::ALL,
            has_lease_backend: true,
            uses_directory: false,
            has_operator: true,
            allows_panics: false,
            settle_timeout: Duration::from_secs(120),
            time_limit: Duration::from_secs(600),
        };
        simulation.hosts(hosts..=hosts)
    }

    /// Lets each seed choose the initial number of hosts from a range.
    ///
    /// # Panics
    /// Panics unless the range is a non-empty part of `1..=32`.
    pub fn hosts(self, hosts: RangeInclusive<usize>) -> Self {
        let is_valid = !hosts.is_empty() && *hosts.start() >= 1 && *hosts.end() <= MAX_HOSTS;
        assert!(is_valid, "a simulation needs 1 to {MAX_HOSTS} hosts, but got {hosts:?}");
        Self { hosts, ..self }
    }

    /// Restricts the kinds of events. The default is [`Faults::ALL`].
    pub fn faults(self, faults: Faults) -> Self {
        Self { faults, ..self }
    }

    /// Adds a second version of the application, which [`Faults::DEPLOYS`] and
    /// [`World::upgrade`] roll out. The versions get the `app_version` `1` and `2`.
    pub fn upgrade_to(
        self,
        start: impl Fn(&Node, &Store, &World) -> Result<(), BoxError> + Send + Sync + 'static,
    ) -> Self {
        Self { upgrade: Some(Arc::new(start)), ..self }
    }

    /// Adds a callback that customizes the builder of each host and of the client, for example with
    /// settings, roles or codecs. The callback must not change the address, transport or seeds.
    ///
    /// [`World::host`] and [`World::is_upgraded`] tell the callback which node is starting.
    pub fn configure(
        self,
        configure: impl Fn(NodeBuilder, &World) -> Result<NodeBuilder, BoxError> + Send + Sync + 'static,
    ) -> Self {
        let earlier = Arc::clone(&self.configure);
        let both = move |builder, world: &World| configure(earlier(builder, world)?, world);
        Self { configure: Arc::new(both), ..self }
    }

    /// Starts the hosts with [members files](NodeBuilder::members_file) instead of a
    /// [lease backend](NodeBuilder::lease).
    ///
    /// Such a cluster cannot recover from the permanent loss of a majority, so crashed hosts always
    /// return at their previous address.
    pub fn without_lease_backend(self) -> Self {
        Self { has_lease_backend: false, uses_directory: false, ..self }
    }

    /// Starts the hosts and the client as [`NodeBuilder::database`] does: they find each other
    /// through the database, and [`Node::store`] returns their connection. The simulated network
    /// replaces the encrypted links.
    pub fn through_database(self) -> Self {
        Self { has_lease_backend: true, uses_directory: true, ..self }
    }

    /// Requires the cluster to recover by itself.
    ///
    /// A host that has lost most of its fellow members waits for them, even if they never return.
    /// By default, a simulated operator restarts a host that has been outside a cluster for 45 s.
    pub fn without_operator(self) -> Self {
        Self { has_operator: false, ..self }
    }

    /// Lets handlers and tasks panic. By default, any panic fails the run, so that a failed
    /// assertion in a handler or a fake is not mistaken for a failed turn.
    pub fn allow_panics(self) -> Self {
        Self { allows_panics: true, ..self }
    }

    /// Sets how long [`World::settle`] may take, in virtual time. The default is 2 minutes.
    pub fn settle_timeout(self, settle_timeout: Duration) -> Self {
        Self { settle_timeout, ..self }
    }

    /// Sets how long the test may take, in virtual time. The default is 10 minutes. Time that
    /// [`World::advance`] skips does not count, nor does a rollout that `settle` completes.
    pub fn time_limit(self, time_limit: Duration) -> Self {
        Self { time_limit, ..self }
    }

    /// Runs `test` for each seed, and stops at the first failure. On a terminal, a line reports the
    /// progress every 5 s.
    ///
    /// The variable `TELLWIRE_SEED=17` replaces `seeds` with a single seed, and
    /// `TELLWIRE_SEEDS=5000` or `TELLWIRE_SEEDS=5000..9000` replaces them with a range.
    ///
    /// `test` is called more often than once per seed: first without events, to measure the period
    /// over which to spread them, and repeatedly after a failure, to remove irrelevant events.
    ///
    /// # Panics
    /// Panics with the report of a [`Failure`], and if called inside a tokio runtime.
    #[track_caller]
    pub fn run(&self, seeds: Range<u64>, test: impl AsyncFn(World) -> Result<(), BoxError>) {
        let seeds = Seeds::from_environment_or(seeds).range();
        assert!(!seeds.is_empty(), "the range of seeds {seeds:?} is empty, so nothing would run");
        let mut progress = Progress::on_terminal(seeds.end - seeds.start);
        let seeds = seeds.inspect(|_| progress.next_seed(Instant::now()));
        if let Some(failure) = self.failures(seeds, test).next() {
            panic!("{failure}");
        }
    }

    /// Like [`run`](Self::run), but returns the failure of each seed that fails, and ignores the
    /// environment. Seeds run as the iterator advances.
    ///
    /// # Panics
    /// Panics if called inside a tokio runtime.
    pub fn failures(
        &self,
        seeds: impl IntoIterator<Item = u64>,
        test: impl AsyncFn(World) -> Result<(), BoxError>,
    ) -> impl Iterator<Item = Failure> {
        let mut pilot = None;
        seeds.into_iter().filter_map(move |seed| {
            let test = run::erase(&test);
            let pilot = *pilot.get_or_insert_with(|| run::measure(self, &test));
            let scenario = Scenario::generate(self, seed, pilot.horizon);
            if pilot.has_failed {
                // Shrinking would repeat the failure once per event, only to remove them all.
                let without_events = Scenario { events: Vec::new(), ..scenario };
                if let Err(failure) = run::execute_and_shrink(self, without_events, &test) {
                    return Some(failure);
                }
            }
            run::execute_and_shrink(self, scenario, &test).err()
        })
    }

    /// Runs `test` once with the hosts and events of an earlier run, for example to compare two
    /// configurations.
    ///
    /// # Errors
    /// Returns the [`Failure`] of the run, without removing any events.
    ///
    /// # Panics
    /// Panics if called inside a tokio runtime.
    pub fn replay(
        &self,
        scenario: &Scenario,
        test: impl AsyncFn(World) -> Result<(), BoxError>,
    ) -> Result<(), Failure> {
        run::execute(self, scenario.clone(), &run::erase(&test)).into_result()
    }
}

debug_by!(Simulation, |simulation| hosts: simulation.hosts, faults: simulation.faults);

/// The maximum initial number of hosts.
const MAX_HOSTS: usize = 32;
