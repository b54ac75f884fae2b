//! Process management: starts, pauses, kills and restarts the node processes, and collects their
//! membership views.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use tellwire::testkit::processes::ProcessError;
use tellwire::testkit::{Controller, Process, reserve_port};

use crate::event_log;
use crate::failure::Failure;
use crate::leaks::{MonitoredProcess, ResourceMonitor};
use crate::member::{DOWNED_EXIT_CODE, MemberConfig};
use crate::network_faults::NetworkFaults;
use crate::view::{NodeProcess, View};

/// The node processes of the cluster, with a slot per node.
pub(crate) struct Fleet {
    controller: Controller,
    slots: Vec<Slot>,
    monitor: ResourceMonitor,
    directory: PathBuf,
    /// The start time of the run, since the Unix epoch.
    started: Duration,
    seed: u64,
}

/// The state of a node across process restarts. The node's address stays the same.
#[derive(Default)]
struct Slot {
    /// A reserved port, because the proxies keep dialing the port while the node is down.
    port: u16,
    process: Option<Running>,
    generation: usize,
    /// The number of active kill faults. The node restarts only at zero.
    kills: usize,
    /// The number of active pause faults. The process resumes only at zero.
    pauses: usize,
    start_at: Option<Instant>,
}

struct Running {
    node: NodeProcess,
    uid: u64,
    monitored: MonitoredProcess,
    started: Instant,
}

impl Fleet {
    pub(crate) async fn new(nodes: usize, directory: &Path, seed: u64) -> Result<Self, Failure> {
        let controller = Controller::start((0..nodes).map(name)).await?;
        controller.put("stage", "run")?;
        let slots = (0..nodes).map(|_| Slot { port: reserve_port(), ..Slot::default() }).collect();
        let started = event_log::elapsed_since(Duration::ZERO);
        let directory = directory.to_owned();
        let monitor = ResourceMonitor::default();
        Ok(Self { controller, slots, monitor, directory, started, seed })
    }

    pub(crate) fn nodes(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn controller(&self) -> &Controller {
        &self.controller
    }

    pub(crate) fn monitor(&mut self) -> &mut ResourceMonitor {
        &mut self.monitor
    }

    /// Starts node `index` with the given seeds, and waits until the process reports its port.
    pub(crate) async fn start(
        &mut self,
        index: usize,
        seeds: Vec<usize>,
        network: &NetworkFaults,
    ) -> Result<(), Failure> {
        let nodes = self.nodes();
        let slot = &mut self.slots[index];
        let log_path = self.directory.join(format!("node-{index}.{:04}", slot.generation));
        let config = MemberConfig {
            index,
            port: slot.port,
            addresses: (0..nodes).map(|node| network.mesh().endpoint(node)).collect(),
            detours: network.mesh().detours(index),
            seeds,
            log_path: log_path.to_string_lossy().into_owned(),
            started: self.started,
            seed: self.seed,
        };
        let program = Process::program(std::env::current_exe()?, name(index));
        let program = program.arg("--member").args(config.arguments());
        let mut process = program.controller(&self.controller).start()?;
        let line = process.line(|line| line.starts_with("at "), START_TIMEOUT).await?;
        let numbers: Vec<u64> =
            line.split(' ').skip(1).map(str::parse).collect::<Result<_, _>>()?;
        let [port, uid, pid] = numbers[..] else {
            return Err(Failure::run(format!("unexpected output from {}: `{line}`", name(index))));
        };
        network.mesh().set_target(index, (Ipv4Addr::LOCALHOST, u16::try_from(port)?).into());
        let monitored = self.monitor.register(format!("{index}.{}", slot.generation), pid);
        let node = NodeProcess::new(process);
        slot.process = Some(Running { node, uid, monitored, started: Instant::now() });
        slot.generation += 1;
        slot.start_at = None;
        Ok(())
    }

    /// Kills a node's process. The node stays down until the kill fault ends.
    pub(crate) async fn kill(&mut self, index: usize) -> Result<(), Failure> {
        let slot = &mut self.slots[index];
        slot.kills += 1;
        let Some(mut running) = slot.process.take() else { return Ok(()) };
        Ok(running.node.process.kill().await?)
    }

    /// Ends a kill fault, and schedules the node's restart.
    pub(crate) fn end_kill(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        slot.kills -= 1;
        slot.start_at = Some(Instant::now());
    }

    /// Ends a kill fault for a node that has already been restarted.
    pub(crate) fn end_kill_without_restart(&mut self, index: usize) {
        self.slots[index].kills -= 1;
    }

    pub(crate) async fn pause(&mut self, index: usize) -> Result<(), Failure> {
        let slot = &mut self.slots[index];
        slot.pauses += 1;
        let Some(running) = slot.process.as_mut() else { return Ok(()) };
        ignore_exited(running.node.process.pause().await)
    }

    pub(crate) async fn resume(&mut self, index: usize) -> Result<(), Failure> {
        let slot = &mut self.slots[index];
        slot.pauses -= 1;
        match slot.process.as_mut() {
            Some(running) if slot.pauses == 0 => ignore_exited(running.node.process.resume().await),
            _ => Ok(()),
        }
    }

    /// Detects exited processes and performs the restarts that are due. Returns the number of
    /// processes that exited because they were downed.
    pub(crate) async fn restart_exited(&mut self, network: &NetworkFaults) -> Result<u64, Failure> {
        let mut downed = 0;
        for index in 0..self.slots.len() {
            if self.has_exited(index).await? {
                downed += 1;
                self.slots[index].process = None;
                self.slots[index].start_at = Some(Instant::now() + RESTART_DELAY);
            }
            let slot = &self.slots[index];
            let is_due = slot.start_at.is_some_and(|at| at <= Instant::now());
            if slot.process.is_none() && slot.kills == 0 && is_due {
                // A restarted node is not its own seed, so it never forms a second cluster.
                let seeds = (1..self.nodes()).map(|next| (index + next) % self.nodes()).collect();
                self.start(index, seeds, network).await?;
            }
        }
        Ok(downed)
    }

    async fn has_exited(&mut self, index: usize) -> Result<bool, Failure> {
        let Some(running) = self.slots[index].process.as_mut() else { return Ok(false) };
        match running.node.process.ended(EXIT_POLL_TIMEOUT).await {
            Err(ProcessError::Late { .. }) => Ok(false),
            Ok(status) if status.code() == Some(DOWNED_EXIT_CODE.into()) => Ok(true),
            Ok(status) => Err(running.exit_failure(status)),
            Err(error) => Err(error.into()),
        }
    }

    /// Samples the memory and file descriptors of all processes.
    pub(crate) fn sample_resources(&mut self) {
        for running in self.slots.iter().filter_map(|slot| slot.process.as_ref()) {
            self.monitor.sample(&running.monitored, running.started.elapsed());
        }
    }

    /// Returns whether every node has a running, unpaused process.
    pub(crate) fn all_running(&self) -> bool {
        self.slots.iter().all(|slot| slot.process.is_some() && slot.pauses == 0)
    }

    /// Returns each node's membership view, or `None` if the node is paused or has no process with
    /// a reported view.
    pub(crate) async fn views(&mut self) -> Vec<Option<View>> {
        let mut views = Vec::new();
        for slot in &mut self.slots {
            views.push(slot.view().await);
        }
        views
    }

    /// Returns the total work in flight on all nodes after the workload has stopped, or `None`
    /// until every node has reported.
    pub(crate) async fn in_flight(&self) -> Option<usize> {
        let mut sum = 0;
        for index in 0..self.nodes() {
            let count = self.controller.get(&format!("in-flight.{index}"), Duration::ZERO).await?;
            sum += count.parse::<usize>().ok()?;
        }
        Some(sum)
    }

    /// Waits for every process to exit, and fails unless each exits successfully.
    pub(crate) async fn wait_for_exit(&mut self) -> Result<(), Failure> {
        for slot in &mut self.slots {
            let Some(mut running) = slot.process.take() else { continue };
            let status = running.node.process.ended(EXIT_TIMEOUT).await?;
            if !status.success() {
                return Err(running.exit_failure(status));
            }
        }
        Ok(())
    }
}

impl Slot {
    async fn view(&mut self) -> Option<View> {
        let running = self.process.as_mut()?;
        let view = running.node.view().await?;
        (self.pauses == 0 && view.own.uid == running.uid).then_some(view)
    }
}

impl Running {
    fn exit_failure(&self, status: ExitStatus) -> Failure {
        let process = &self.node.process;
        let output = process.output();
        Failure::run(format!("{} exited with {status}; output:\n{output}", process.name()))
    }
}

/// Ignores a failure to signal a process, because a downed process may exit before a fault is
/// applied.
fn ignore_exited(result: Result<(), ProcessError>) -> Result<(), Failure> {
    match result {
        Ok(()) | Err(ProcessError::System { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn name(index: usize) -> String {
    format!("node-{index}")
}

const START_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_POLL_TIMEOUT: Duration = Duration::from_millis(1);
/// The delay before a downed node is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);
