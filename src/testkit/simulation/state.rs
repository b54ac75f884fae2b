//! The shared state of a run.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Simulation;
use super::disruptions::Disruptions;
use super::failure::{Cause, Entry};
use super::hosts::Deployment;
use super::scenario::{Horizon, LASTING, Scenario};
use crate::BoxError;
use crate::deterministic::run::START_TIME;
use crate::event::DeadLetter;
use crate::node::{DeadLetterStream, Observed};
use crate::store::Store;
use crate::testkit::{Network, SimulatedDatabase, TestClock};

/// The state of a run. The other modules add the methods for their fields.
pub(super) struct State {
    pub(super) simulation: Simulation,
    pub(super) scenario: Scenario,
    /// The index of a host in the network is its number. The client has the index [`CLIENT`].
    pub(super) network: Network,
    pub(super) database: SimulatedDatabase,
    /// The test's connection to the database, which never fails.
    pub(super) store: Store,
    /// The clock of the database, which is always correct.
    pub(super) clock: TestClock,
    pub(super) deployment: Mutex<Deployment>,
    pub(super) disruptions: Mutex<Disruptions>,
    pub(super) record: Mutex<Record>,
    pub(super) shared: Mutex<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>,
    /// The tasks of the events that are planned or in progress.
    pub(super) events: TaskTracker,
    /// Cancelled by `endure` and `settle`. Drops the planned events, and ends the passing faults.
    pub(super) calm: CancellationToken,
    /// Cancelled by `settle`. Ends the lasting faults and the outsiders.
    pub(super) settling: CancellationToken,
    created_at: Instant,
    /// Cancelled when the run has failed.
    pub(super) failed: CancellationToken,
    /// Held during a restart, a deploy or scaling.
    pub(super) orchestrator: tokio::sync::Mutex<()>,
    /// Held during a crash loop, so that only one host loops at a time.
    pub(super) crash_loop: tokio::sync::Mutex<()>,
    /// Held during `advance`, so that concurrent calls add up.
    pub(super) advancing: tokio::sync::Mutex<()>,
}

/// What has happened in a run.
#[derive(Default)]
pub(super) struct Record {
    /// The start of the test, or `None` while the cluster is forming.
    pub(super) began: Option<Instant>,
    /// The number of commits since the start of the test.
    pub(super) commits: u64,
    /// The length of the test up to its first call of `settle`.
    pub(super) horizon: Option<Horizon>,
    pub(super) timeline: Vec<Entry>,
    pub(super) last_dead_letter: Option<DeadLetter>,
    pub(super) failure: Option<(Duration, Cause)>,
}

impl State {
    pub(super) fn new(simulation: &Simulation, scenario: Scenario) -> Result<Arc<Self>, BoxError> {
        let network = Network::builder(1 + scenario.hosts + SPARE_ADDRESSES).seed(scenario.seed);
        let network = network.latency(LATENCY).jitter(LATENCY).invariants(Vec::new()).build()?;
        let clock = TestClock::new(SystemTime::UNIX_EPOCH + START_TIME);
        let database = SimulatedDatabase::new().latency(LATENCY).with_clock(clock.clone());
        Ok(Arc::new(Self {
            simulation: simulation.clone(),
            scenario,
            network,
            store: database.connect().store(),
            database,
            clock,
            deployment: Mutex::default(),
            disruptions: Mutex::default(),
            record: Mutex::default(),
            shared: Mutex::default(),
            events: TaskTracker::new(),
            calm: CancellationToken::new(),
            settling: CancellationToken::new(),
            created_at: Instant::now(),
            failed: CancellationToken::new(),
            orchestrator: tokio::sync::Mutex::default(),
            crash_loop: tokio::sync::Mutex::default(),
            advancing: tokio::sync::Mutex::default(),
        }))
    }

    /// Returns the virtual time since the start of the test, or before that, of the hosts.
    pub(super) fn elapsed(&self) -> Duration {
        self.record.lock().began.unwrap_or(self.created_at).elapsed()
    }

    /// Returns the length of the test so far, or up to its first call of `settle`.
    pub(super) fn close_horizon(&self) -> Horizon {
        let time = self.elapsed();
        let mut record = self.record.lock();
        let commits = record.commits;
        *record.horizon.get_or_insert(Horizon { time, commits })
    }

    /// Adds a line to the timeline that a failure reports.
    pub(super) fn report(&self, event: impl Display) {
        let entry = Entry { time: self.elapsed(), text: event.to_string() };
        tracing::info!(parent: None, time = ?entry.time, event = entry.text, "simulation event");
        self.network.record(format_args!("{}", entry.text));
        let mut record = self.record.lock();
        if record.timeline.len() < MAX_TIMELINE_ENTRIES {
            record.timeline.push(entry);
        }
    }

    /// Keeps the latest dead letter of a node, which may explain why a test is stuck.
    pub(super) async fn note_dead_letters(self: Arc<Self>, mut letters: DeadLetterStream) {
        while let Some(observed) = letters.next().await {
            if let Observed::Item(letter) = observed {
                self.record.lock().last_dead_letter = Some(letter);
            }
        }
    }

    /// Fails the run, unless it has already failed.
    pub(super) fn fail(&self, cause: Cause) {
        let time = self.elapsed();
        self.record.lock().failure.get_or_insert((time, cause));
        self.failed.cancel();
    }

    /// Fails the run, and waits until the runner drops the caller.
    pub(super) async fn abort(&self, cause: Cause) {
        self.fail(cause);
        std::future::pending().await
    }

    /// Waits for `duration`, or until the test ends the faults. `endure` instead prolongs a lasting
    /// fault until `settle`.
    pub(super) async fn hold(&self, duration: Duration) {
        let is_lasting = duration >= LASTING;
        let end = if is_lasting { &self.settling } else { &self.calm };
        end.run_until_cancelled(tokio::time::sleep(duration)).await;
        if is_lasting && self.calm.is_cancelled() {
            self.settling.cancelled().await;
        }
    }
}

/// The index of the client in the network.
pub(super) const CLIENT: usize = 0;
/// The one-way latency of the network and the database, and the maximum of their jitter.
pub(super) const LATENCY: Duration = Duration::from_millis(1);
/// The number of addresses for hosts that are added during a run. When they are used up, hosts are
/// replaced in place.
const SPARE_ADDRESSES: usize = 96;
/// The maximum length of the timeline, which only a test that restarts hosts in a loop can reach.
const MAX_TIMELINE_ENTRIES: usize = 1_000;
