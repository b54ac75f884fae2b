//! The hosts of a run, and the supervisor that starts, stops and kills their processes.
//!
//! The tasks of a host belong to a `Process`. A kill drops the tasks without another poll, so a
//! crashed host releases no lease and runs no hook. Writes to the database run in tasks of their
//! own, and arrive in order.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{sleep, timeout};

use super::failure::{Cause, Seconds};
use super::scenario::{Outsider, Pace};
use super::state::{CLIENT, State};
use super::world::{Place, World};
use crate::BoxError;
use crate::membership::MemberStatus;
use crate::node::schedule::process::Process;
use crate::node::{Node, NodeBuilder, StartError};
use crate::seeds::{Seeds, SeedsError};
use crate::service::entity::simulation::{hosted_kinds, running_work};
use crate::store::Store;
use crate::testkit::DatabaseConnection;

/// The hosts that should be running.
#[derive(Default)]
pub(super) struct Deployment {
    /// The hosts by number, and therefore oldest first.
    pub(super) hosts: BTreeMap<usize, Host>,
    /// The highest number that has been used.
    pub(super) last_number: usize,
    /// The version of new hosts.
    pub(super) version: Version,
    pub(super) client: Option<Node>,
}

pub(super) struct Host {
    pub(super) version: Version,
    pub(super) running: Option<Running>,
    /// `None` for a host of the deployment.
    pub(super) outsider: Option<Outsider>,
    /// The kinds of a host that the test has killed and not started again.
    pub(super) stopped_kinds: Option<Vec<Arc<str>>>,
}

#[derive(Clone)]
pub(super) struct Running {
    pub(super) process: Arc<Process>,
    pub(super) connection: DatabaseConnection,
    /// `None` until the node has started.
    pub(super) node: Option<Node>,
    pub(super) is_stopping: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Version {
    #[default]
    First,
    Second,
}

/// The addresses of all hosts of the deployment, as DNS or Kubernetes would list them.
#[derive(Debug)]
struct DeploymentSeeds(Weak<State>);

impl State {
    pub(super) fn hosts(&self) -> Vec<usize> {
        let deployment = self.deployment.lock();
        let hosts = deployment.hosts.iter().filter(|(_, host)| host.outsider.is_none());
        hosts.map(|(number, _)| *number).collect()
    }

    pub(super) fn hosts_and_outsiders(&self) -> Vec<usize> {
        self.deployment.lock().hosts.keys().copied().collect()
    }

    /// Returns up to `count` hosts, starting with `first` or its successor.
    pub(super) fn hosts_from(&self, first: usize, count: usize) -> Vec<usize> {
        let (earlier, later): (Vec<_>, _) =
            self.hosts().into_iter().partition(|host| *host < first);
        later.into_iter().chain(earlier).take(count).collect()
    }

    pub(super) fn running(&self, host: usize) -> Option<Running> {
        self.deployment.lock().hosts.get(&host)?.running.clone()
    }

    pub(super) fn node(&self, host: usize) -> Option<Node> {
        self.running(host)?.node
    }

    pub(super) fn nodes(&self) -> Vec<Node> {
        self.hosts().into_iter().filter_map(|host| self.node(host)).collect()
    }

    /// Adds a host without starting it. Returns `None` if no address is left.
    pub(super) fn add_host(&self) -> Option<usize> {
        self.add_entry(None)
    }

    pub(super) fn add_entry(&self, outsider: Option<Outsider>) -> Option<usize> {
        let mut deployment = self.deployment.lock();
        let number = Some(deployment.last_number + 1).filter(|next| *next < self.network.size())?;
        let host =
            Host { version: deployment.version, running: None, outsider, stopped_kinds: None };
        deployment.last_number = number;
        deployment.hosts.insert(number, host);
        Some(number)
    }

    pub(super) fn remove_host(&self, host: usize) {
        self.kill(host);
        self.deployment.lock().hosts.remove(&host);
    }

    /// Starts the process of a host, unless the host is running or has been removed.
    pub(super) fn start(self: &Arc<Self>, host: usize) {
        let mut deployment = self.deployment.lock();
        let entry = deployment.hosts.get_mut(&host).filter(|entry| entry.running.is_none());
        let Some(entry) = entry else { return };
        let process = Process::new(tracing::error_span!(parent: None, "host", number = host));
        let connection = self.database.connect_with(Some(self.commit_hook(host)));
        let store = connection.store();
        let place = Place { host, version: entry.version, process: Arc::clone(&process) };
        entry.running = Some(Running { process, connection, node: None, is_stopping: false });
        entry.stopped_kinds = None;
        let outsider = entry.outsider;
        drop(deployment);
        self.power_on(host);
        let state = Arc::clone(self);
        Arc::clone(&place.process).spawn(Box::pin(async move {
            if let Err(error) = state.run_process(place, outsider, store).await {
                state.fail(Cause::Start { host, error: error.to_string() });
            }
        }));
    }

    /// Kills the process of a host. Its peers see their connections close, unless the host has been
    /// [powered off](Self::power_off).
    pub(super) fn kill(&self, host: usize) {
        self.report_interrupted(host);
        let running =
            self.deployment.lock().hosts.get_mut(&host).and_then(|host| host.running.take());
        let Some(Running { process, connection, node, .. }) = running else { return };
        process.kill();
        connection.close();
        if !self.is_powered_off(host) {
            self.network.take_down(host);
        }
        if let Some(node) = node {
            node.close_after_kill();
        }
    }

    /// Kills a host on behalf of the test, which may then advance the clocks without the host.
    pub(super) fn keep_down(&self, host: usize) {
        let kinds = self.node(host).map(|node| hosted_kinds(&node));
        self.kill(host);
        if let Some((entry, kinds)) = self.deployment.lock().hosts.get_mut(&host).zip(kinds) {
            entry.stopped_kinds = Some(kinds);
        }
    }

    /// Names the work that a host is running, in the timeline.
    pub(super) fn report_interrupted(&self, host: usize) {
        let mut work = self.node(host).map(|node| running_work(&node)).unwrap_or_default();
        if work.len() > MAX_NAMED_WORK {
            let more = work.split_off(MAX_NAMED_WORK).len();
            work.push(format!("{more} more"));
        }
        if !work.is_empty() {
            self.report(format_args!("  on host {host}, this interrupts {}", work.join(", ")));
        }
    }

    /// Shuts a host down gracefully, and kills it if the grace period ends first.
    pub(super) async fn stop(&self, host: usize, pace: Pace) {
        let Some(Running { process, node, .. }) = self.running(host) else { return };
        self.update(host, &process, |running| running.is_stopping = true);
        if let Some(node) = node {
            let grace_period = pace.grace_period.unwrap_or(pace.deadline + EXIT_TIME);
            match timeout(grace_period, node.shutdown(pace.deadline)).await {
                _ if process.is_killed() => {}
                Ok(report) if report.is_clean() => {}
                Ok(report) => self.report(format_args!("  host {host}: {report}")),
                Err(_) => self.report(format_args!(
                    "  host {host} is killed at the end of its grace period of {}",
                    Seconds(grace_period)
                )),
            }
        }
        if !process.is_killed() {
            self.kill(host);
        }
    }

    /// Waits until a host is `Up`, as a readiness probe would, or has been removed.
    pub(super) async fn wait_until_ready(&self, host: usize) {
        let is_up = |node: Node| {
            node.cluster().self_member().is_some_and(|member| member.status() == MemberStatus::Up)
        };
        let is_done = || !self.hosts().contains(&host) || self.node(host).is_some_and(is_up);
        self.wait_for_recovery(is_done).await;
    }

    pub(super) async fn start_client(self: &Arc<Self>) -> Result<Node, BoxError> {
        let builder = self.builder(CLIENT)?.client();
        let builder = (self.simulation.configure)(builder, &World::new(self, None))?;
        let client = self.start_node(builder, None, &self.store).await?;
        tokio::spawn(Arc::clone(self).note_dead_letters(client.dead_letters()));
        self.deployment.lock().client = Some(client.clone());
        Ok(client)
    }

    /// Starts the node and the application, and restarts the host if the node stops by itself.
    async fn run_process(
        self: &Arc<Self>,
        place: Place,
        outsider: Option<Outsider>,
        store: Store,
    ) -> Result<(), BoxError> {
        let world = World::new(self, Some(place.clone()));
        let Place { host, version, process } = place;
        // The previous process must release its address first.
        tokio::task::yield_now().await;
        let node = loop {
            let mut builder = self.builder_for(host, outsider, &store)?;
            if self.simulation.upgrade.is_some() {
                builder = builder.app_version(version.number().to_string());
            }
            let builder = (self.simulation.configure)(builder, &world)?.process(&process);
            let has_valid_options = builder.check_database_options().is_ok();
            match self.start_node(builder, outsider, &store).await {
                Err(StartError::Lease { .. }) => sleep(RESTART_DELAY).await,
                Err(StartError::Database { .. }) if has_valid_options => sleep(RESTART_DELAY).await,
                started => break started?,
            }
        };
        self.update(host, &process, |running| running.node = Some(node.clone()));
        world.spawn(Arc::clone(self).note_dead_letters(node.dead_letters()));
        let upgrade = self.simulation.upgrade.as_ref().filter(|_| version == Version::Second);
        if matches!(outsider, None | Some(Outsider::SecondDeployment)) {
            upgrade.unwrap_or(&self.simulation.start)(&node, &store, &world)?;
        }
        node.core().tasks.cancel.cancelled().await;
        sleep(RESTART_DELAY).await;
        if self.running(host).is_some_and(|running| !running.is_stopping) {
            self.report(format_args!("host {host} has shut down by itself, and is restarted"));
            self.kill(host);
            self.start(host);
        }
        Ok(())
    }

    pub(super) fn builder(self: &Arc<Self>, index: usize) -> Result<NodeBuilder, BoxError> {
        let builder = self.network.node_builder(index)?;
        if self.simulation.uses_directory {
            return Ok(builder);
        }
        Ok(builder.seeds_from(DeploymentSeeds(Arc::downgrade(self))))
    }

    async fn start_node(
        &self,
        builder: NodeBuilder,
        outsider: Option<Outsider>,
        store: &Store,
    ) -> Result<Node, StartError> {
        if self.simulation.uses_directory && outsider != Some(Outsider::SecondDeployment) {
            builder.start_in(store.clone()).await
        } else {
            builder.start().await
        }
    }

    /// Changes the entry of a process, unless the process has ended.
    fn update(&self, host: usize, process: &Process, change: impl FnOnce(&mut Running)) {
        let mut deployment = self.deployment.lock();
        let running = deployment.hosts.get_mut(&host).and_then(|host| host.running.as_mut());
        if let Some(running) = running.filter(|_| !process.is_killed()) {
            change(running);
        }
    }
}

impl Version {
    pub(super) fn number(self) -> u8 {
        match self {
            Self::First => 1,
            Self::Second => 2,
        }
    }

    pub(super) fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }
}

#[async_trait]
impl Seeds for DeploymentSeeds {
    async fn find(&self) -> Result<Vec<String>, SeedsError> {
        let Some(state) = self.0.upgrade() else { return Ok(Vec::new()) };
        let addresses =
            state.hosts().into_iter().filter_map(|host| state.network.address(host).ok());
        Ok(addresses.map(|address| address.to_string()).collect())
    }

    fn describe(&self) -> String {
        "the hosts of the simulation".to_owned()
    }
}

/// How long after its deadline a process is killed, for example because it is paused.
const EXIT_TIME: Duration = Duration::from_secs(5);
/// The delay before a process that has exited is started again.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The interval of readiness probes.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The number of interrupted turns and tasks that a line of the timeline names.
const MAX_NAMED_WORK: usize = 4;
