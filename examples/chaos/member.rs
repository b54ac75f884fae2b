//! A node process of the chaos test: runs the workload, and prints its membership view.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tellwire::event::DeadLetter;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::{ClusterSettings, StopCause};
use tellwire::node::cluster::ClusterUpdate;
use tellwire::node::{DeadLetterStream, Observed};
use tellwire::testkit::barrier::{BarrierError, Participant};
use tellwire::testkit::processes;
use tellwire::testkit::proxy::Detours;
use tellwire::transport::Transport;
use tellwire::{Address, Endpoint, Node, Settings};

use crate::event_log::{Direction, Entry, EventLog, MessageKind};
use crate::failure::Failure;
use crate::identity;
use crate::view::{self, View};
use crate::workload::{self, Workload, WorkloadHandle};

/// The configuration of a node process, passed as command-line arguments.
#[derive(Debug, Clone)]
pub(crate) struct MemberConfig {
    pub(crate) index: usize,
    /// The loopback port on which the node listens.
    pub(crate) port: u16,
    /// The advertised endpoint of each node. The scheme is ignored.
    pub(crate) addresses: Vec<String>,
    pub(crate) detours: Detours,
    /// The indices of the seed nodes, in order.
    pub(crate) seeds: Vec<usize>,
    pub(crate) log_path: String,
    pub(crate) started: Duration,
    pub(crate) seed: u64,
}

/// Runs a node until the run finishes or the node is downed.
pub(crate) async fn run(config: MemberConfig) -> Result<ExitCode, Failure> {
    processes::end_with_parent();
    let log = Arc::new(EventLog::create(Path::new(&config.log_path), config.started)?);
    let directory = Path::new(&config.log_path).parent().unwrap_or(Path::new("."));
    let network = identity::network(config.detours.clone(), directory)?;
    let addresses = config.addresses(network.scheme())?;
    let node = Node::builder(SYSTEM)
        .listen(format!("{}://127.0.0.1:{}", network.scheme(), config.port))
        .advertise(addresses[config.index].endpoint())
        .transport(network)
        .codecs(workload::CHAOS)
        .settings(settings())
        .cluster_settings(cluster_settings())
        .seeds(config.seeds.iter().map(|seed| &addresses[*seed]))
        .start()
        .await?;
    let dead_letters = DeadLetterCounter::default();
    tokio::spawn(dead_letters.clone().record(
        node.dead_letters(),
        config.index,
        addresses.clone(),
        Arc::clone(&log),
    ));
    let uid = node.unique_address().uid().get();
    log.append(&Entry::Started { uid });
    workload::serve(&node, &log)?;
    tokio::spawn(log_events(node.clone(), Arc::clone(&log)));
    println!("at {} {uid} {}", node.listens_on().port(), std::process::id());

    let generator = Workload::new(&node, config.index, &addresses, Arc::clone(&log), config.seed)?;
    let handle = generator.handle();
    tokio::spawn(generator.run());
    let mut reporter = Reporter { index: config.index, node: node.clone(), handle };
    let print_view = |view: &View| {
        println!("{}{view}", view::MARKER);
        log.comment(view);
    };
    let views = view::report_changes(&node, |address| index_of(&addresses, address), print_view);
    let exit_reason = tokio::select! { biased;
        reason = reporter.run(&log) => reason?,
        never = views => match never {},
    };
    log.comment(format_args!("exiting: {exit_reason:?}"));
    if exit_reason == ExitReason::Finished {
        // Close the log first. All nodes are shutting down, so later dead letters do not count as
        // losses.
        dead_letters.close(&node, &log).await;
        node.shutdown(SHUTDOWN_TIMEOUT).await;
        return Ok(ExitCode::SUCCESS);
    }
    node.shutdown(SHUTDOWN_TIMEOUT).await;
    reporter.wait_for_asks().await;
    dead_letters.close(&node, &log).await;
    Ok(ExitCode::from(DOWNED_EXIT_CODE))
}

fn settings() -> Settings {
    let mut settings = Settings::local();
    // Keep the queues short, so that a stalled link fills the outbox and a sleeping actor fills its
    // mailbox.
    settings.outbox.max_frames = 100;
    settings.outbox.max_held_frames = 100;
    settings.inbound.mailbox_capacity = 32;
    settings.observe.stream_capacity = 4_096;
    settings
}

fn cluster_settings() -> ClusterSettings {
    let mut settings = ClusterSettings::local();
    settings.heartbeat.interval = Duration::from_millis(400);
    settings.gossip_interval = Duration::from_millis(300);
    settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(3));
    settings
}

impl MemberConfig {
    fn addresses(&self, scheme: &str) -> Result<Vec<Address>, Failure> {
        let address = |text: &String| {
            let endpoint: Endpoint = text.parse()?;
            Ok(Address::new(scheme, SYSTEM, endpoint.host(), endpoint.port())?)
        };
        self.addresses.iter().map(address).collect()
    }

    /// Returns the command-line arguments that [`parse`](Self::parse) accepts.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let started = self.started.as_millis().to_string();
        let seed = self.seed.to_string();
        let addresses = join(&self.addresses);
        let seeds = join(&self.seeds);
        let index = self.index.to_string();
        let port = self.port.to_string();
        let detours = self.detours.to_string();
        vec![index, port, addresses, detours, seeds, self.log_path.clone(), started, seed]
    }

    pub(crate) fn parse(arguments: &[String]) -> Result<Self, Failure> {
        let [index, port, addresses, detours, seeds, log_path, started, seed] = arguments else {
            return Err(Failure::usage("`--member` requires eight arguments"));
        };
        Ok(Self {
            index: index.parse()?,
            port: port.parse()?,
            addresses: addresses.split(',').map(str::to_owned).collect(),
            detours: detours.parse()?,
            seeds: seeds.split(',').map(str::parse).collect::<Result<_, _>>()?,
            log_path: log_path.clone(),
            started: Duration::from_millis(started.parse()?),
            seed: seed.parse()?,
        })
    }
}

fn join<T: ToString>(list: &[T]) -> String {
    list.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// The reason why a node process exits.
#[derive(Debug, PartialEq, Eq)]
enum ExitReason {
    Finished,
    Stopped(Option<StopCause>),
}

/// Follows the stages of the run, and reports the work in flight to the controller.
struct Reporter {
    index: usize,
    node: Node,
    handle: WorkloadHandle,
}

impl Reporter {
    async fn run(&mut self, log: &EventLog) -> Result<ExitReason, Failure> {
        let mut controller = self.connect().await?;
        let cluster = self.node.cluster();
        let mut updates = cluster.subscribe();
        let mut ticks = tokio::time::interval(TICK);
        loop {
            // Biased, so that a stopped cluster takes priority over the other branches.
            tokio::select! { biased;
                cause = cluster.when_stopped() => return Ok(ExitReason::Stopped(cause.ok())),
                update = updates.next() => if let Some(ClusterUpdate::Event(event)) = update {
                    log.comment(format_args!("{event:?}"));
                },
                _ = ticks.tick() => {
                    let stage = ignore_timeout(controller.get("stage", Duration::ZERO).await)?;
                    match stage.flatten().as_deref() {
                        Some("drain") => {
                            self.handle.stop();
                            let count = self.in_flight().to_string();
                            let key = format!("in-flight.{}", self.index);
                            ignore_timeout(controller.put(&key, &count).await)?;
                        }
                        Some("finish") => return Ok(ExitReason::Finished),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Connects to the controller, with retries, because the controller may not yet have noticed
    /// that this node's previous process has exited.
    async fn connect(&self) -> Result<Participant, Failure> {
        loop {
            match processes::participant().await {
                Ok(Some(controller)) => return Ok(controller),
                Ok(None) => return Err(Failure::usage("a member process requires a controller")),
                Err(BarrierError::Refused { .. } | BarrierError::ControllerSilent(_)) => {
                    tokio::time::sleep(TICK).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits up to `SHUTDOWN_TIMEOUT` for the pending asks of a stopped node to complete and be
    /// logged. The checker reports any ask that never completes.
    async fn wait_for_asks(&self) {
        let completed = async {
            while self.handle.pending_asks() > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, completed).await);
    }

    /// Counts the work in flight: pending asks, queued frames, and 1 if the final tells are not yet
    /// sent.
    fn in_flight(&self) -> usize {
        let pending =
            |peer: &tellwire::node::AssociationSnapshot| peer.queued_frames + peer.waiting_asks;
        let final_tells = usize::from(!self.handle.final_sent());
        final_tells
            + self.handle.pending_asks()
            + self.node.associations().iter().map(pending).sum::<usize>()
    }
}

/// Maps a controller timeout to `None`. Such timeouts are expected after a process pause.
fn ignore_timeout<T>(result: Result<T, BarrierError>) -> Result<Option<T>, Failure> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(BarrierError::ControllerSilent(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the index of `node` in `addresses`, or `addresses.len()` for an unknown address.
fn index_of(addresses: &[Address], node: &Address) -> usize {
    addresses.iter().position(|address| address == node).unwrap_or(addresses.len())
}

/// The number of dead letters observed on the stream.
#[derive(Debug, Clone, Default)]
struct DeadLetterCounter(Arc<AtomicU64>);

impl DeadLetterCounter {
    async fn record(
        self,
        mut stream: DeadLetterStream,
        self_index: usize,
        addresses: Vec<Address>,
        log: Arc<EventLog>,
    ) {
        while let Some(observed) = stream.next().await {
            match observed {
                // A message refused by a peer appears in the peer's log.
                Observed::Item(DeadLetter { refused_by: Some(_), .. }) => {}
                Observed::Item(letter) => {
                    let peer = letter
                        .peer
                        .as_ref()
                        .map_or(addresses.len(), |peer| index_of(&addresses, peer));
                    let target = letter.target.as_ref();
                    let is_local = target
                        .is_some_and(|target| target.address() == Some(&addresses[self_index]));
                    let direction = if is_local { Direction::In } else { Direction::Out };
                    let kind = match target.map(|target| target.local()) {
                        Some(workload::TELL_PATH) => MessageKind::Tell,
                        Some(workload::ASK_PATH) => MessageKind::Ask,
                        _ => MessageKind::Unknown,
                    };
                    let reason = format!("{:?}", letter.reason);
                    let count = letter.count;
                    log.append(&Entry::DeadLetter { peer, direction, kind, reason, count });
                    self.0.fetch_add(count, Ordering::Relaxed);
                }
                other => log.comment(format_args!("dead letter stream: {other:?}")),
            }
        }
    }

    /// Waits briefly for the stream's dead letter count to match the node's statistics, then logs
    /// both counts in the closing entry.
    async fn close(&self, node: &Node, log: &EventLog) {
        let streamed = || self.0.load(Ordering::Relaxed);
        let counted = || node.stats().dead_letters_total();
        let caught_up = async {
            while streamed() != counted() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        drop(tokio::time::timeout(Duration::from_secs(2), caught_up).await);
        log.append(&Entry::Closed { streamed: streamed(), counted: counted() });
    }
}

/// Logs the node's events as free text for human readers.
async fn log_events(node: Node, log: Arc<EventLog>) {
    let mut events = node.events();
    drop(node);
    while let Some(observed) = events.next().await {
        log.comment(format_args!("{observed:?}"));
    }
}

/// The exit code of a process whose node was downed.
pub(crate) const DOWNED_EXIT_CODE: u8 = 10;
const SYSTEM: &str = "Chaos";
const TICK: Duration = Duration::from_millis(300);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
