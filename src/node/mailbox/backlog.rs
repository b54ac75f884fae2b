//! Receiver-side backpressure: the backlog holds messages for a registration's full mailboxes until
//! there is capacity.
//!
//! Each registration with `WhenFull::HoldBack` has one backlog. When a mailbox is full, the
//! dispatcher puts the refused message and all later messages into the backlog, which preserves
//! their order. A drain task starts on first use and offers the messages to the mailbox again. A
//! large message also waits in the backlog while another thread decodes it (`deferred.rs`).
//!
//! The receive window (`peer/recv_window.rs`) limits how much each peer may have in the backlog.
//! The peer gets new credit as the mailbox accepts messages.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::association::control::Amount;
use crate::codec::CodecEntry;
use crate::event::Reason;
use crate::node::mailbox::Room;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{Rejected, RejectedTell};
use crate::node::mailbox::route::Leftover;
use crate::node::observers::{Counters, Observers};
use crate::node::peer::Peer;
use crate::node::peer::recv_window::Ticket;
use crate::node::peer::window_share::TargetWindow;
use crate::node::schedule::panics::panics;

/// A message that waits in a backlog, because its mailbox was full or because the message is still
/// being decoded.
pub(crate) trait PendingMessage: Send {
    /// Returns the size of the encoded message in bytes.
    fn bytes(&self) -> u64;
    /// Offers the message to its mailbox.
    fn offer(self: Box<Self>) -> Result<(), Leftover>;
    /// Rejects the message with `reason`.
    fn reject(self: Box<Self>, reason: Reason) -> Rejected;
    /// Returns a future that completes when the message should be offered again, or `None` if the
    /// mailbox cannot signal free capacity.
    fn wait_for_capacity(&self) -> Option<Room>;
    /// Returns the codec entry of the message.
    fn codec(&self) -> &'static CodecEntry;
}

/// The messages that wait for the full mailboxes of one registration.
pub(crate) struct Backlog {
    queue: Mutex<BacklogQueue>,
    /// Whether any message is waiting, in which case later messages must also be queued.
    is_waiting: AtomicBool,
    work: Notify,
    window: Amount,
    /// Created on first use, because many actors get no tells from peers.
    budget: OnceLock<Arc<TargetWindow>>,
}

#[derive(Default)]
struct BacklogQueue {
    waiting: VecDeque<BacklogEntry>,
    /// Ends the drain task. `None` until the first message is queued.
    drain_task: Option<CancellationToken>,
    is_closed: bool,
}

/// A message in a backlog, with the sending peer and the credit that the message uses.
pub(crate) struct BacklogEntry {
    pub(crate) pending: Box<dyn PendingMessage>,
    pub(crate) peer: Arc<Peer>,
    pub(crate) ticket: Ticket,
}

/// Whether the drain task of a backlog is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DrainTask {
    /// The task is running.
    Running,
    /// The task is not running yet, and the caller must spawn [`drain`].
    NeedsSpawn,
}

/// The outcome of offering one batch.
enum BatchOutcome {
    Empty,
    More,
    Full(Option<Room>),
}

impl Backlog {
    /// Creates an empty backlog. `window` is the budget that all senders share.
    pub(crate) fn new(window: Amount) -> Self {
        Self {
            queue: Mutex::default(),
            is_waiting: AtomicBool::new(false),
            work: Notify::new(),
            window,
            budget: OnceLock::new(),
        }
    }

    /// Returns the budget that all senders to this registration share.
    pub(crate) fn budget(&self) -> &Arc<TargetWindow> {
        self.budget.get_or_init(|| TargetWindow::new(self.window))
    }

    /// Returns whether a new message must be queued behind earlier messages.
    ///
    /// A single task delivers all messages from a sender, so that task always sees the messages
    /// that it has queued itself.
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Acquire)
    }

    /// Appends a message, or returns the message as an error if the registration has ended.
    pub(crate) fn push(&self, entry: BacklogEntry) -> Result<DrainTask, BacklogEntry> {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Err(entry);
        }
        queue.waiting.push_back(entry);
        self.is_waiting.store(true, Ordering::Release);
        let was_running = queue.drain_task.is_some();
        queue.drain_task.get_or_insert_with(CancellationToken::new);
        drop(queue);
        self.work.notify_one();
        Ok(if was_running { DrainTask::Running } else { DrainTask::NeedsSpawn })
    }

    /// Closes the backlog and returns the remaining messages.
    pub(crate) fn close(&self) -> VecDeque<BacklogEntry> {
        let mut queue = self.queue.lock();
        queue.is_closed = true;
        if let Some(drain_task) = &queue.drain_task {
            drain_task.cancel();
        }
        std::mem::take(&mut queue.waiting)
    }

    /// Moves up to [`BATCH_SIZE`] messages from the front into `batch`.
    fn take_batch(&self, batch: &mut VecDeque<BacklogEntry>) {
        let mut queue = self.queue.lock();
        let count = queue.waiting.len().min(BATCH_SIZE);
        batch.extend(queue.waiting.drain(..count));
    }

    /// Returns undelivered messages to the front of the backlog, and returns whether the backlog is
    /// empty. If the registration has ended, the messages stay in `rest`.
    fn put_back(&self, rest: &mut VecDeque<BacklogEntry>) -> bool {
        let mut queue = self.queue.lock();
        if !queue.is_closed {
            while let Some(entry) = rest.pop_back() {
                queue.waiting.push_front(entry);
            }
        }
        let is_empty = queue.waiting.is_empty();
        self.is_waiting.store(!is_empty, Ordering::Release);
        is_empty
    }
}

/// Runs the drain task: delivers the backlog of `registered` whenever the mailbox has capacity,
/// until the registration ends.
pub(crate) async fn drain(observers: Arc<Observers>, registered: Arc<RegistrationState>) {
    let Some(backlog) = registered.backlog() else { return };
    let Some(ended) = backlog.queue.lock().drain_task.clone() else { return };
    loop {
        let outcome = offer_batch(&observers, &registered, backlog);
        let next = async {
            match outcome {
                BatchOutcome::Empty => backlog.work.notified().await,
                BatchOutcome::More => tokio::task::consume_budget().await,
                BatchOutcome::Full(capacity) => wait_before_retry(capacity).await,
            }
        };
        // Biased: once the registration has ended, there is nothing left to deliver.
        tokio::select! { biased;
            () = ended.cancelled() => return,
            () = next => {}
        }
    }
}

/// Waits until a message should be offered again. The `capacity` future is user code, and may
/// panic.
async fn wait_before_retry(capacity: Option<Room>) {
    let needs_delay = match capacity {
        Some(capacity) => panics(pin!(capacity)).await,
        None => true,
    };
    if needs_delay {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Offers one batch of messages from the front of the backlog, stopping early if the mailbox is
/// full.
fn offer_batch(
    observers: &Observers,
    registered: &RegistrationState,
    backlog: &Backlog,
) -> BatchOutcome {
    let mut batch = VecDeque::new();
    let mut delivered = 0;
    let mut capacity = None;
    backlog.take_batch(&mut batch);
    while let Some(BacklogEntry { pending, peer, ticket }) = batch.pop_front() {
        let codec = pending.codec();
        match pending.offer() {
            Ok(()) => {
                delivered += 1;
                return_credit(observers, &peer, &ticket);
            }
            Err(Leftover::Rejected(rejected)) => {
                return_credit(observers, &peer, &ticket);
                report(observers, &peer, registered.rejected(codec.wire_name(), rejected));
            }
            Err(Leftover::Backlogged(pending)) => {
                capacity = Some(pending.wait_for_capacity());
                batch.push_front(BacklogEntry { pending, peer, ticket });
                break;
            }
        }
    }
    Counters::add(&observers.counters.delivered, delivered);
    let is_empty = backlog.put_back(&mut batch);
    abandon(observers, registered, batch);
    match capacity {
        Some(capacity) => BatchOutcome::Full(capacity),
        None if is_empty => BatchOutcome::Empty,
        None => BatchOutcome::More,
    }
}

/// Turns the remaining messages of an ended registration into dead letters, and notifies their
/// senders.
pub(crate) fn abandon(
    observers: &Observers,
    registered: &RegistrationState,
    remaining: VecDeque<BacklogEntry>,
) {
    for BacklogEntry { pending, peer, ticket } in remaining {
        let codec = pending.codec();
        return_credit(observers, &peer, &ticket);
        let rejected = pending.reject(Reason::ActorStopped);
        report(observers, &peer, registered.rejected(codec.wire_name(), rejected));
    }
}

/// Turns a message into a dead letter, and notifies the sender.
fn report(observers: &Observers, peer: &Peer, mut tell: RejectedTell) {
    if !tell.report(observers, &peer.address) {
        peer.record_refusal(tell.reason(), &tell.target, &tell.wire_name);
        peer.send_refusals();
    }
}

/// Returns the credit of a message to the sender, so that the sender may send another message.
fn return_credit(observers: &Observers, peer: &Peer, ticket: &Ticket) {
    observers.counters.held_bytes.fetch_sub(ticket.cost(), Ordering::Relaxed);
    let mut receiving = peer.recv_window();
    receiving.leave_backlog(ticket);
    let is_due = receiving.is_due();
    drop(receiving);
    if is_due {
        peer.outbox.wake_writer();
    }
}

/// The maximum number of messages offered before other tasks get a chance to run.
const BATCH_SIZE: usize = 64;
/// The retry interval for a mailbox that cannot signal free capacity.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);
