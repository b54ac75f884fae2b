//! A node process of the chaos test: runs the workload, and reports its membership view to the
//! controller.

use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tellwire::event::DeadLetter;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::{ClusterSettings, Phase, StopCause};
use tellwire::node::cluster::ClusterUpdate;
use tellwire::node::{DeadLetterStream, Observed};
use tellwire::testkit::barrier::{BarrierError, Participant};
use tellwire::testkit::processes;
use tellwire::testkit::proxy::Detours;
use tellwire::transport::Transport;
use tellwire::{Address, Endpoint, Node, Settings};

use crate::event_log::{Entry, Journal, Way, What};
use crate::failure::Failure;
use crate::identity;
use crate::workload::{self, Load, Workload};

/// The configuration of a node process, passed as command-line arguments.
#[derive(Debug, Clone)]
pub(crate) struct Role {
    pub(crate) index: usize,
    /// The advertised endpoint of each node. The scheme is ignored.
    pub(crate) addresses: Vec<String>,
    pub(crate) detours: Detours,
    /// The indices of the seed nodes, in order.
    pub(crate) seeds: Vec<usize>,
    pub(crate) journal: String,
    pub(crate) began: Duration,
    pub(crate) seed: u64,
}

/// Runs a node until the run finishes or the node is downed.
pub(crate) async fn run(role: Role) -> Result<ExitCode, Failure> {
    processes::end_with_parent();
    let journal = Arc::new(Journal::create(Path::new(&role.journal), role.began)?);
    let folder = Path::new(&role.journal).parent().unwrap_or(Path::new("."));
    let network = identity::network(role.detours.clone(), folder)?;
    let all = role.addresses(network.scheme())?;
    let node = Node::builder(SYSTEM)
        .listen(format!("{}://127.0.0.1:0", network.scheme()))
        .advertise(all[role.index].endpoint())
        .transport(network)
        .codecs(workload::CHAOS)
        .settings(settings())
        .cluster_settings(cluster_settings())
        .seeds(role.seeds.iter().map(|seed| &all[*seed]))
        .start()
        .await?;
    let letters = Letters::default();
    tokio::spawn(letters.clone().note(
        node.dead_letters(),
        role.index,
        all.clone(),
        Arc::clone(&journal),
    ));
    let uid = node.unique_address().uid().get();
    journal.note(&Entry::Born { uid });
    workload::serve(&node, &journal)?;
    tokio::spawn(remark_events(node.clone(), Arc::clone(&journal)));
    println!("at {} {uid} {}", node.listens_on().port(), std::process::id());

    let work = Workload::new(&node, role.index, &all, Arc::clone(&journal), role.seed)?;
    let load = work.load();
    tokio::spawn(work.run());
    let mut speaker = Speaker { index: role.index, all, node: node.clone(), load };
    let ended = speaker.speak(&journal).await?;
    journal.remark(format_args!("ends: {ended:?}"));
    if ended == Ended::Finished {
        // Close the log first. All nodes are shutting down, so later dead letters do not count as
        // losses.
        letters.close(&node, &journal).await;
        node.shutdown(PATIENCE).await;
        return Ok(ExitCode::SUCCESS);
    }
    node.shutdown(PATIENCE).await;
    speaker.await_asks().await;
    letters.close(&node, &journal).await;
    Ok(ExitCode::from(DOWNED))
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

impl Role {
    fn addresses(&self, scheme: &str) -> Result<Vec<Address>, Failure> {
        let address = |text: &String| {
            let at: Endpoint = text.parse()?;
            Ok(Address::new(scheme, SYSTEM, at.host(), at.port())?)
        };
        self.addresses.iter().map(address).collect()
    }

    /// Returns the command-line arguments that [`parse`](Self::parse) accepts.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let (began, seed) = (self.began.as_millis().to_string(), self.seed.to_string());
        let (addresses, seeds) = (join(&self.addresses), join(&self.seeds));
        let (index, detours) = (self.index.to_string(), self.detours.to_string());
        vec![index, addresses, detours, seeds, self.journal.clone(), began, seed]
    }

    pub(crate) fn parse(arguments: &[String]) -> Result<Self, Failure> {
        let [index, addresses, detours, seeds, journal, began, seed] = arguments else {
            return Err(Failure::usage("a member takes seven arguments"));
        };
        Ok(Self {
            index: index.parse()?,
            addresses: addresses.split(',').map(str::to_owned).collect(),
            detours: detours.parse()?,
            seeds: seeds.split(',').map(str::parse).collect::<Result<_, _>>()?,
            journal: journal.clone(),
            began: Duration::from_millis(began.parse()?),
            seed: seed.parse()?,
        })
    }
}

fn join<T: ToString>(list: &[T]) -> String {
    list.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// The reason why a node process exits.
#[derive(Debug, PartialEq, Eq)]
enum Ended {
    Finished,
    Out(Option<StopCause>),
}

/// Reports the state of the node to the controller, and follows the stages of the run.
struct Speaker {
    index: usize,
    all: Vec<Address>,
    node: Node,
    load: Load,
}

impl Speaker {
    async fn speak(&mut self, journal: &Journal) -> Result<Ended, Failure> {
        let mut controller = self.join().await?;
        let cluster = self.node.cluster();
        let mut updates = cluster.subscribe();
        let mut ticks = tokio::time::interval(TICK);
        let mut shown = String::new();
        loop {
            // Biased, so that a stopped cluster takes priority over the other branches.
            tokio::select! { biased;
                cause = cluster.when_stopped() => return Ok(Ended::Out(cause.ok())),
                update = updates.next() => if let Some(ClusterUpdate::Event(event)) = update {
                    journal.remark(format_args!("{event:?}"));
                },
                _ = ticks.tick() => {
                    let view = self.view();
                    if view != shown && take(controller.put(&self.key("view"), &view).await)?.is_some() {
                        journal.remark(&view);
                        shown = view;
                    }
                    let stage = take(controller.get("stage", Duration::ZERO).await)?.flatten();
                    match stage.as_deref() {
                        Some("drain") => {
                            self.load.stop();
                            let left = self.left().to_string();
                            take(controller.put(&self.key("left"), &left).await)?;
                        }
                        Some("finish") => return Ok(Ended::Finished),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Connects to the controller, with retries, because the controller may not yet have noticed
    /// that this node's previous process has exited.
    async fn join(&self) -> Result<Participant, Failure> {
        loop {
            match processes::participant().await {
                Ok(Some(controller)) => return Ok(controller),
                Ok(None) => return Err(Failure::usage("a member needs a controller")),
                Err(BarrierError::Refused { .. } | BarrierError::ControllerSilent(_)) => {
                    tokio::time::sleep(TICK).await;
                }
                Err(other) => return Err(other.into()),
            }
        }
    }

    fn key(&self, what: &str) -> String {
        format!("{what}.{}", self.index)
    }

    /// Formats this node's membership view, for the conductor to parse as a `View`.
    fn view(&self) -> String {
        let (cluster, state) = (self.node.cluster(), self.node.cluster().state());
        let phase = match cluster.phase() {
            Phase::Member => "member",
            Phase::Idle | Phase::Joining => "joining",
            _ => "ended",
        };
        let name = state.cluster().map_or_else(|| "-".to_owned(), |cluster| cluster.to_string());
        let mut view = format!("{} {phase} {name}", self.node.unique_address().uid().get());
        for member in state.members() {
            let node = member.node();
            let index = place(&self.all, node.address());
            let mark = if state.unreachable().contains(node) { "?" } else { "" };
            let uid = node.uid().get();
            write!(view, " {index}:{uid}:{}{mark}", member.status()).ok();
        }
        view
    }

    /// Waits up to `PATIENCE` for the pending asks of a stopped node to complete and be logged. The
    /// checker reports any ask that never completes.
    async fn await_asks(&self) {
        let ended = async {
            while self.load.open_asks() > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        drop(tokio::time::timeout(PATIENCE, ended).await);
    }

    /// Counts the work in flight: pending asks, queued frames, and 1 if the final tells are not yet
    /// sent.
    fn left(&self) -> usize {
        let waits =
            |peer: &tellwire::node::AssociationSnapshot| peer.queued_frames + peer.waiting_asks;
        let last = usize::from(!self.load.has_parted());
        last + self.load.open_asks() + self.node.associations().iter().map(waits).sum::<usize>()
    }
}

/// Maps a controller timeout to `None`. Such timeouts are expected after a process pause.
fn take<T>(answer: Result<T, BarrierError>) -> Result<Option<T>, Failure> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(BarrierError::ControllerSilent(_)) => Ok(None),
        Err(other) => Err(other.into()),
    }
}

/// Returns the index of `node` in `all`, or `all.len()` for an unknown address.
fn place(all: &[Address], node: &Address) -> usize {
    all.iter().position(|address| address == node).unwrap_or(all.len())
}

/// The number of dead letters observed on the stream.
#[derive(Debug, Clone, Default)]
struct Letters(Arc<AtomicU64>);

impl Letters {
    async fn note(
        self,
        mut stream: DeadLetterStream,
        own: usize,
        all: Vec<Address>,
        journal: Arc<Journal>,
    ) {
        while let Some(observed) = stream.next().await {
            match observed {
                // A message refused by a peer appears in the peer's log.
                Observed::Item(DeadLetter { refused_by: Some(_), .. }) => {}
                Observed::Item(letter) => {
                    let peer = letter.peer.as_ref().map_or(all.len(), |peer| place(&all, peer));
                    let target = letter.target.as_ref();
                    let is_own = target.is_some_and(|target| target.address() == Some(&all[own]));
                    let way = if is_own { Way::In } else { Way::Out };
                    let what = match target.map(|target| target.local()) {
                        Some(workload::NOTES) => What::Tell,
                        Some(workload::QUESTIONS) => What::Ask,
                        _ => What::Unknown,
                    };
                    let (reason, count) = (format!("{:?}", letter.reason), letter.count);
                    journal.note(&Entry::Letter { peer, way, what, reason, count });
                    self.0.fetch_add(count, Ordering::Relaxed);
                }
                other => journal.remark(format_args!("{other:?} of the letters")),
            }
        }
    }

    /// Waits briefly for the stream's dead letter count to match the node's statistics, then logs
    /// both counts in the closing entry.
    async fn close(&self, node: &Node, journal: &Journal) {
        let streamed = || self.0.load(Ordering::Relaxed);
        let counted = || node.stats().dead_letters_total();
        let even = async {
            while streamed() != counted() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        drop(tokio::time::timeout(Duration::from_secs(2), even).await);
        journal.note(&Entry::Closed { streamed: streamed(), counted: counted() });
    }
}

/// Logs the node's events as free text for human readers.
async fn remark_events(node: Node, journal: Arc<Journal>) {
    let mut events = node.events();
    drop(node);
    while let Some(observed) = events.next().await {
        journal.remark(format_args!("{observed:?}"));
    }
}

/// The exit code of a process whose node was downed.
pub(crate) const DOWNED: u8 = 10;
const SYSTEM: &str = "Chaos";
const TICK: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(5);
