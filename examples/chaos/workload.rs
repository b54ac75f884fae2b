//! The chaos workload: each node sends tells and asks to all other nodes at a steady rate, and logs
//! the outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::node::{Actor, AskError, Context, TellError};
use tellwire::{ActorPath, Address, Node, RemoteRef};
use tokio::time::{MissedTickBehavior, interval};

use crate::event_log::{Entry, EventLog};
use crate::failure::Failure;

/// A tell, with a sequence number per sender and target node.
#[derive(Serialize, Deserialize)]
struct Note {
    from: u8,
    uid: u64,
    seq: u64,
    padding: String,
}

#[derive(Serialize, Deserialize)]
struct Request {
    from: u8,
    uid: u64,
    id: u64,
}

#[derive(Serialize, Deserialize)]
struct Response {
    uid: u64,
    id: u64,
}

tellwire::remote_messages! {
    /// The messages of the workload.
    pub(crate) table CHAOS, codec = tellwire::codec::Bincode;
    "chaos.v1.Note" => Note,
    "chaos.v1.Request" => Request,
    "chaos.v1.Response" => Response,
}

/// The generator of a node's tells and asks.
pub(crate) struct Workload {
    self_index: usize,
    uid: u64,
    sender: ActorPath,
    tell_targets: Vec<RemoteRef>,
    ask_targets: Vec<RemoteRef>,
    log: Arc<EventLog>,
    rng: fastrand::Rng,
    /// The sequence number of the last accepted tell to each node.
    seqs: Vec<u64>,
    last_id: u64,
    handle: WorkloadHandle,
}

/// Whether an ask is the final ask to its node. The final ask must receive a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IsFinal {
    Yes,
    No,
}

/// A handle for observing and stopping the workload.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorkloadHandle {
    stopped: Arc<AtomicBool>,
    final_sent: Arc<AtomicBool>,
    pending_asks: Arc<AtomicUsize>,
}

impl WorkloadHandle {
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Returns whether the final tells have been sent.
    pub(crate) fn final_sent(&self) -> bool {
        self.final_sent.load(Ordering::Relaxed)
    }

    pub(crate) fn pending_asks(&self) -> usize {
        self.pending_asks.load(Ordering::Relaxed)
    }
}

/// Spawns the actors that receive the other nodes' tells and asks.
pub(crate) fn serve(node: &Node, log: &Arc<EventLog>) -> Result<(), Failure> {
    node.spawn::<Note, _>(TELL_PATH, LoggingActor(Arc::clone(log)))?;
    node.spawn::<Request, _>(ASK_PATH, LoggingActor(Arc::clone(log)))?;
    Ok(())
}

/// An actor that logs each received message.
struct LoggingActor(Arc<EventLog>);

impl Actor<Note> for LoggingActor {
    async fn receive(&mut self, note: Note, _: &mut Context) {
        let Note { from, uid, seq, .. } = note;
        self.0.append(&Entry::TellReceived { from: from.into(), uid, seq });
        // Sleep occasionally, to put backpressure on the senders.
        if seq % SLEEP_EVERY == 0 {
            tokio::time::sleep(SLOW_HANDLER_DELAY).await;
        }
    }
}

impl Actor<Request> for LoggingActor {
    async fn receive(&mut self, request: Request, cx: &mut Context) {
        let Request { from, uid, id } = request;
        self.0.append(&Entry::AskReceived { from: from.into(), uid, id });
        if let Err(error) = cx.reply(&Response { uid, id }) {
            self.0.comment(format_args!("failed to reply to node {from}: {error}"));
        }
    }
}

impl Workload {
    /// Creates the workload of node `self_index`. `addresses` contains the addresses of all nodes,
    /// by index.
    pub(crate) fn new(
        node: &Node,
        self_index: usize,
        addresses: &[Address],
        log: Arc<EventLog>,
        seed: u64,
    ) -> Result<Self, Failure> {
        let resolve = |path: &str| -> Result<Vec<RemoteRef>, Failure> {
            addresses.iter().map(|address| Ok(node.resolve(format!("{address}{path}"))?)).collect()
        };
        let sender = node.path(TELL_PATH)?;
        let tell_targets = resolve(TELL_PATH)?;
        let ask_targets = resolve(ASK_PATH)?;
        let uid = node.unique_address().uid().get();
        let rng = fastrand::Rng::with_seed(seed ^ uid);
        let seqs = vec![0; addresses.len()];
        let handle = WorkloadHandle::default();
        Ok(Self {
            self_index,
            uid,
            sender,
            tell_targets,
            ask_targets,
            log,
            rng,
            seqs,
            last_id: 0,
            handle,
        })
    }

    pub(crate) fn handle(&self) -> WorkloadHandle {
        self.handle.clone()
    }

    /// Generates traffic until `WorkloadHandle::stop` is called, then sends the final messages.
    pub(crate) async fn run(mut self) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for tick in 0_u64.. {
            ticks.tick().await;
            if self.handle.stopped.load(Ordering::Relaxed) {
                return self.send_final().await;
            }
            for _ in 0..TELLS_PER_TICK {
                let to = self.random_peer();
                self.tell(to);
            }
            if tick % BURST_EVERY == 0 {
                let to = self.random_peer();
                for _ in 0..BURST_SIZE {
                    self.tell(to);
                }
            }
            if tick % ASK_EVERY == 0 {
                let to = self.random_peer();
                self.ask(to, IsFinal::No);
            }
        }
    }

    /// Sends a final tell and ask to every other node. No fault is active anymore, so all of these
    /// messages must be delivered.
    async fn send_final(mut self) {
        let self_index = self.self_index;
        for to in (0..self.tell_targets.len()).filter(|to| *to != self_index) {
            self.ask(to, IsFinal::Yes);
            let note = self.next_note(to);
            self.log.append(&Entry::TellSent { to, seq: note.seq });
            let sent = tokio::time::timeout(FINAL_TIMEOUT, self.tell_targets[to].send(&note)).await;
            if !matches!(sent, Ok(Ok(()))) {
                let reason = "Stuck".to_owned();
                self.log.append(&Entry::TellRefused { to, seq: note.seq, reason });
                self.log.append(&Entry::Stuck { to });
            }
        }
        self.handle.final_sent.store(true, Ordering::Relaxed);
    }

    fn random_peer(&mut self) -> usize {
        (self.self_index + self.rng.usize(1..self.tell_targets.len())) % self.tell_targets.len()
    }

    fn next_note(&mut self, to: usize) -> Note {
        let padding = "x".repeat(match self.rng.u8(..) {
            0..2 => LARGE_PAYLOAD_BYTES,
            2..20 => 2_000,
            _ => 20,
        });
        let from = u8::try_from(self.self_index).unwrap_or(u8::MAX);
        Note { from, uid: self.uid, seq: self.seqs[to] + 1, padding }
    }

    fn tell(&mut self, to: usize) {
        let note = self.next_note(to);
        let seq = note.seq;
        self.log.append(&Entry::TellSent { to, seq });
        // Set the sender explicitly, so that a dead letter on the receiver identifies this node
        // regardless of the reason.
        match self.tell_targets[to].tell_from(&self.sender, &note) {
            Ok(()) => self.seqs[to] = seq,
            Err(error) => {
                self.log.append(&Entry::TellRefused {
                    to,
                    seq,
                    reason: error_name(&error).to_owned(),
                });
            }
        }
    }

    fn ask(&mut self, to: usize, is_final: IsFinal) {
        self.last_id += 1;
        let id = self.last_id;
        let uid = self.uid;
        let timeout = match is_final {
            IsFinal::Yes => FINAL_TIMEOUT,
            IsFinal::No => Duration::from_millis(self.rng.u64(500..6_000)),
        };
        let from = u8::try_from(self.self_index).unwrap_or(u8::MAX);
        let target = self.ask_targets[to].clone();
        let log = Arc::clone(&self.log);
        let pending = Arc::clone(&self.handle.pending_asks);
        pending.fetch_add(1, Ordering::Relaxed);
        log.append(&Entry::AskSent { to, id });
        tokio::spawn(async move {
            let request = Request { from, uid, id };
            let ask = target.ask(&request, timeout);
            let outcome = match tokio::time::timeout(timeout + GRACE_PERIOD, ask).await {
                Ok(Ok(Response { uid: reply_uid, id: reply_id }))
                    if (reply_uid, reply_id) == (uid, id) =>
                {
                    "reply".to_owned()
                }
                Ok(Ok(Response { .. })) => "wrong".to_owned(),
                Ok(Err(AskError::Tell(error))) => format!("refused:{}", error_name(&error)),
                Ok(Err(AskError::TooManyAsks { .. })) => "refused:TooManyAsks".to_owned(),
                Ok(Err(AskError::Timeout(_) | AskError::Unreached { .. })) => "timeout".to_owned(),
                Ok(Err(AskError::Failed(reason))) => format!("failed:{reason:?}"),
                Ok(Err(_)) => "wrong".to_owned(),
                Err(_) => "hung".to_owned(),
            };
            let final_failed = is_final == IsFinal::Yes && outcome != "reply";
            let outcome = if final_failed { format!("last:{outcome}") } else { outcome };
            log.append(&Entry::AskCompleted { id, outcome });
            pending.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

fn error_name(error: &TellError) -> &'static str {
    match error {
        TellError::Full => "Full",
        TellError::Stopped => "Stopped",
        _ => "Other",
    }
}

pub(crate) const TELL_PATH: &str = "/user/notes";
pub(crate) const ASK_PATH: &str = "/user/requests";
const TICK: Duration = Duration::from_millis(200);
/// With five to nine nodes, the cluster sends 100 to 180 tells per second. Bursts double the rate.
const TELLS_PER_TICK: usize = 4;
const BURST_SIZE: usize = 40;
const BURST_EVERY: u64 = 10;
const ASK_EVERY: u64 = 2;
/// A payload larger than a chunk, so that the message uses the bulk lane.
const LARGE_PAYLOAD_BYTES: usize = 100 * 1024;
/// The receiver sleeps once per this many sequence numbers of each sender. A burst fills the
/// mailbox during the sleep.
const SLEEP_EVERY: u64 = 100;
const SLOW_HANDLER_DELAY: Duration = Duration::from_millis(500);
/// The timeout for the final tells and asks, far longer than any operation takes without faults.
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);
/// The additional time after an ask's timeout, as measured by the asking process, after which the
/// ask counts as hung.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
