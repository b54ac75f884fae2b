//! The handle through which a test and its application reach the simulation.

use std::any::TypeId;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::Scenario;
use super::failure::Seconds;
use super::hosts::Version;
use super::scenario::Pace;
use super::state::State;
use crate::node::Node;
use crate::node::schedule::process::Process;
use crate::store::Store;

/// A handle to one run of a [`Simulation`](super::Simulation): its nodes, its database, its time
/// and its shared values.
///
/// The test receives a handle, and so does the start function of each host. Cloning is cheap. Hosts
/// are numbered from 1, and a host that starts at a new address gets the next number.
#[derive(Clone)]
pub struct World {
    state: Arc<State>,
    client: Option<Node>,
    /// The process that this handle was given to, if any.
    place: Option<Place>,
}

#[derive(Clone)]
pub(super) struct Place {
    pub(super) host: usize,
    pub(super) version: Version,
    pub(super) process: Arc<Process>,
}

impl World {
    pub(super) fn new(state: &Arc<State>, place: Option<Place>) -> Self {
        let client = state.deployment.lock().client.clone();
        Self { state: Arc::clone(state), client, place }
    }

    /// Returns a [client](crate::NodeBuilder::client) of the cluster. The client never crashes, but
    /// its requests fail as a real client's would.
    ///
    /// # Panics
    /// Panics inside the call of [`configure`](super::Simulation::configure) for the client itself.
    #[must_use]
    pub fn client(&self) -> &Node {
        self.client.as_ref().unwrap_or_else(|| panic!("the client has not started yet"))
    }

    /// Returns a connection to the database that never fails, for example to read a journal or a
    /// stored state, or to post a message.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.state.store
    }

    /// Returns this run's value of type `T`, and creates the value on first use.
    ///
    /// The value survives crashes, and all hosts and the test share it. Use it for fakes of
    /// external systems.
    #[must_use]
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let existing = self.state.shared.lock().get(&TypeId::of::<T>()).cloned();
        let value = existing.unwrap_or_else(|| {
            // The constructor is the application's code, so it runs without the lock.
            let created = Arc::new(T::default());
            Arc::clone(self.state.shared.lock().entry(TypeId::of::<T>()).or_insert(created))
        });
        value.downcast().unwrap_or_else(|_| unreachable!("values are keyed by type"))
    }

    /// Ends all faults, and waits until the application is quiet.
    ///
    /// Planned events are dropped, a deploy in progress is completed, and crashed hosts start
    /// again. The method returns once all hosts form one cluster, the tells that were under way
    /// have been handled, no post, retry or overdue reminder is left, and the followers of journals
    /// have caught up. It waits at most 30 s for the tells. No further events happen in this run.
    ///
    /// The run fails if a stored message or a record is parked, or after the
    /// [timeout](super::Simulation::settle_timeout).
    pub async fn settle(&self) {
        self.state.settle().await;
    }

    /// Ends all faults except the [lasting faults](super::Faults::LASTING_FAULTS) and the
    /// [outsiders](super::Faults::OUTSIDERS), and waits for `duration`.
    ///
    /// Afterwards, the test can check that the application works while those faults last. They
    /// continue until [`settle`](Self::settle), and no further events happen.
    pub async fn endure(&self, duration: Duration) {
        self.state.endure(duration).await;
    }

    /// Lets `duration` pass for reminders, declared schedules, delayed posts, retries, stored
    /// replies and the retention of journals, without simulating the idle time between them.
    ///
    /// All wall clocks skip to each stored message in turn, and wait until the message has been
    /// handled. The run fails if that takes more than five virtual minutes. Timers, timeouts and
    /// passivation follow tokio's clock instead; use `tokio::time::sleep` for them.
    ///
    /// The clocks do not wait for a kind whose hosts the test has [crashed](Self::crash). Unless
    /// `duration` is zero, they wait for each task only for as long as the
    /// [time limit](super::Simulation::time_limit), towards which that wait does not count. They
    /// then skip ahead while the task hangs, for example to a deadline that cancels the task.
    pub async fn advance(&self, duration: Duration) {
        // Only the wall clocks move. A jump of the monotonic clock would look like a pause of all
        // processes, and would expire every lease and link. The expiry of stored replies sleeps on
        // a `Ticker`, for which skipped time counts, and this method waits for that work.
        let State { clock, advancing, simulation, .. } = &*self.state;
        let _turn = advancing.lock().await;
        self.state.report(format_args!("the test advances the clocks by {}", Seconds(duration)));
        let patience = simulation.time_limit;
        if clock.advance_with(&self.state.host_clocks(), duration, patience).await.is_err() {
            self.state.abort_as_overdue().await;
        }
    }

    /// Returns the time of the database, which `cx.now()` follows in persistent entities. Each run
    /// starts at the beginning of 2026.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        self.state.clock.time()
    }

    /// Spawns a task. In a start function, the task belongs to the host: it is frozen and killed
    /// with the host, unlike a task from `tokio::spawn`.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.place {
            Some(place) => place.process.spawn(Box::pin(task)),
            None => drop(tokio::spawn(task)),
        }
    }

    /// Returns the number of the host that received this handle, or `None` for the test and the
    /// client.
    #[must_use]
    pub fn host(&self) -> Option<usize> {
        self.place.as_ref().map(|place| place.host)
    }

    /// Returns whether this handle's host runs the [second version](super::Simulation::upgrade_to).
    /// For the test, returns whether that version is the one that was deployed last.
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        let version = self.place.as_ref().map(|place| place.version);
        version.unwrap_or_else(|| self.state.deployment.lock().version) == Version::Second
    }

    /// Returns the numbers of the current hosts, including crashed hosts.
    #[must_use]
    pub fn hosts(&self) -> Vec<usize> {
        self.state.hosts()
    }

    /// Returns the numbers of the current [outsiders](super::Faults::OUTSIDERS), which
    /// [`hosts`](Self::hosts) omits.
    #[must_use]
    pub fn outsiders(&self) -> Vec<usize> {
        let hosts = self.hosts();
        self.state.hosts_and_outsiders().into_iter().filter(|host| !hosts.contains(host)).collect()
    }

    /// Returns whether a host or an outsider is running, is not frozen, and reaches the database.
    #[must_use]
    pub fn reaches_database(&self, host: usize) -> bool {
        self.state.reaches_database(host)
    }

    /// Returns whether a host has begun a graceful shutdown. Its cluster learns of the shutdown
    /// only after the handoff.
    #[must_use]
    pub fn is_stopping(&self, host: usize) -> bool {
        self.state.running(host).is_some_and(|running| running.is_stopping)
    }

    /// Returns the node of a host, or `None` if the host is not running.
    #[must_use]
    pub fn node(&self, host: usize) -> Option<Node> {
        self.state.node(host)
    }

    /// Kills the process of a host, until [`restart`](Self::restart) or [`settle`](Self::settle).
    /// Does nothing if the host is not running.
    ///
    /// # Panics
    /// Panics if no host has ever had this number.
    #[track_caller]
    pub fn crash(&self, host: usize) {
        self.check_number(host);
        self.state.report(format_args!("the test kills host {host}"));
        self.state.keep_down(host);
    }

    /// Shuts a host down gracefully if it is running, starts it again, and waits until it is `Up`.
    ///
    /// # Panics
    /// Panics if no host has ever had this number.
    pub async fn restart(&self, host: usize) {
        self.check_number(host);
        let _turn = self.state.orchestrator.lock().await;
        self.state.report(format_args!("the test restarts host {host}"));
        self.state.replace_each(vec![host], Pace::default()).await;
    }

    /// Restarts the hosts one at a time with the second version, and waits until all are `Up`.
    ///
    /// # Panics
    /// Panics unless [`upgrade_to`](super::Simulation::upgrade_to) has set a second version.
    pub async fn upgrade(&self) {
        self.roll_out(Version::Second).await;
    }

    /// Like [`upgrade`](Self::upgrade), but returns to the first version.
    ///
    /// # Panics
    /// Panics unless [`upgrade_to`](super::Simulation::upgrade_to) has set a second version.
    pub async fn roll_back(&self) {
        self.roll_out(Version::First).await;
    }

    /// Returns the seed of this run, from which the test can derive its own random choices.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.state.scenario.seed
    }

    /// Returns the hosts and the planned events of this run.
    #[must_use]
    pub fn scenario(&self) -> &Scenario {
        &self.state.scenario
    }

    /// Returns the frames, commits and events so far, in the format of
    /// [`Network::trace`](crate::testkit::Network::trace). Compare the traces of two runs to find
    /// where they diverge.
    #[must_use]
    pub fn trace(&self) -> String {
        self.state.network.trace()
    }

    #[track_caller]
    fn check_number(&self, host: usize) {
        let last = self.state.deployment.lock().last_number;
        assert!((1..=last).contains(&host), "there is no host {host}; the numbers are 1 to {last}");
    }

    async fn roll_out(&self, version: Version) {
        let has_upgrade = self.state.simulation.upgrade.is_some();
        assert!(has_upgrade, "the simulation has only one version; call `upgrade_to` first");
        let _turn = self.state.orchestrator.lock().await;
        self.state.roll_out(version, usize::MAX, Pace::default()).await;
    }
}

debug_by!(World, |world| seed: world.seed(), host: world.host());
