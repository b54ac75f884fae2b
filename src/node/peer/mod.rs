//! Per-peer state: the outbox, pending asks, flow control, and the gate for inbound frames.

pub(crate) mod caller;
pub(crate) mod cancellations;
mod client_certificate;
pub(crate) mod delayed_ack;
pub(crate) mod encode;
pub(crate) mod input;
pub(crate) mod negotiation;
mod quarantines;
pub(crate) mod recv_window;
pub(crate) mod refusals;
pub(crate) mod reply_formats;
pub(crate) mod reply_to;
pub(crate) mod table;
#[cfg(feature = "admin")]
pub(crate) mod tap;
#[cfg(feature = "entities")]
pub(crate) mod turn;
mod view;
pub(crate) mod window_share;
pub(crate) mod wire_names;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};

pub(crate) use self::view::AssociationView;
use crate::address::{Address, UniqueAddress};
use crate::association::control::{ControlPdu, MAX_ACCOUNTS_TOLD};
use crate::association::quarantine::SavedQuarantine;
use crate::association::{AssociationState, LinkId};
use crate::event::Reason;
use crate::format::Interned;
use crate::frame::{self, ClusterFrame};
use crate::node::ask::Asks;
use crate::node::clock::now;
use crate::node::error::TellError;
use crate::node::observers::log_invalid_own_frame;
use crate::node::outbox::acks::Position;
use crate::node::outbox::{IsFirstLink, OfferError, Outbox, OutgoingReply, ReplyName, WireName};
use crate::node::peer::cancellations::Cancellations;
use crate::node::peer::delayed_ack::DelayedAck;
use crate::node::peer::input::Input;
use crate::node::peer::negotiation::Negotiation;
use crate::node::peer::recv_window::RecvWindow;
use crate::node::peer::refusals::Refusals;
use crate::settings::Settings;

/// The state for a peer address, shared by all tasks that communicate with the peer.
pub(crate) struct Peer {
    pub(crate) address: Address,
    pub(crate) outbox: Outbox,
    pub(crate) asks: Arc<Asks>,
    pub(crate) cancellations: Cancellations,
    pub(crate) negotiation: Negotiation,
    /// The input channel of the association's driver. `None` if the peer is this node itself.
    pub(crate) inputs: Option<mpsc::Sender<Input>>,
    gate: Mutex<Gate>,
    delayed_ack: DelayedAck,
    recv_window: Mutex<RecvWindow>,
    refusals: Mutex<Refusals>,
    /// The unreported refusals from before either node changed its incarnation.
    carried_refusals: Mutex<Refusals>,
    view: Mutex<AssociationView>,
    /// The quarantine as of the last time without a link, which the table keeps after an eviction.
    pub(crate) quarantine: Mutex<Option<SavedQuarantine>>,
    started: Instant,
    /// The time of the last read from the active link, in nanoseconds since `started`.
    last_read_nanos: AtomicU64,
    max_message: AtomicU32,
    /// The number of tells that the peer has reported as refused.
    pub(crate) refused: AtomicU64,
    /// Notified when a dial fails, for callers that prefer failing fast to waiting for a retry.
    pub(crate) dial_failed: Notify,
    /// Notified when a link is established.
    pub(crate) linked: Notify,
    /// Notified when an established link has ended.
    pub(crate) unlinked: Notify,
    /// Whether the peer has been sent this node's final receive count. Such a peer accounts for its
    /// later messages itself.
    pub(crate) was_sent_final_count: AtomicBool,
    /// Whether the peer is currently disconnected, in backoff, or quarantined.
    pub(crate) is_disconnected: AtomicBool,
    /// Whether the peer is a client that was already gone when this node began to close its links.
    pub(crate) has_vanished: AtomicBool,
    /// Whether the peer is this node, and one of its actors has restarted. Until then, no sender
    /// has a [lineage](crate::node::lineage).
    pub(crate) has_failed_actor: AtomicBool,
    /// The number of asks from the peer that this node has not answered yet.
    pub(crate) unanswered: AtomicUsize,
    pub(crate) bytes_in: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    #[cfg(feature = "admin")]
    pub(crate) tap: tap::Tap,
}

/// A lock that allows only a single link to deliver frames.
///
/// The gate is locked while the frames of a read are dispatched, so that a replacement link
/// delivers only after the previous link has finished.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    pub(crate) active: Option<LinkId>,
    pub(crate) peer: Option<UniqueAddress>,
}

impl Peer {
    pub(crate) fn new(
        address: Address,
        settings: &Settings,
        inputs: Option<mpsc::Sender<Input>>,
        random_bits: u64,
    ) -> Self {
        let max_message = u32::try_from(settings.inbound.max_message).unwrap_or(u32::MAX);
        let negotiation = match &inputs {
            Some(_) => Negotiation::default(),
            None => Negotiation::loopback(),
        };
        Self {
            address,
            negotiation,
            outbox: Outbox::new(settings.outbox.clone()),
            asks: Arc::new(Asks::new(settings.outbox.max_asks, random_bits)),
            cancellations: Cancellations::default(),
            inputs,
            gate: Mutex::default(),
            delayed_ack: DelayedAck::default(),
            refusals: Mutex::default(),
            carried_refusals: Mutex::default(),
            recv_window: Mutex::new(RecvWindow::new(&settings.inbound)),
            view: Mutex::new(AssociationView::default()),
            quarantine: Mutex::default(),
            started: now(),
            last_read_nanos: AtomicU64::new(0),
            max_message: AtomicU32::new(max_message),
            refused: AtomicU64::new(0),
            dial_failed: Notify::new(),
            linked: Notify::new(),
            unlinked: Notify::new(),
            was_sent_final_count: AtomicBool::new(false),
            is_disconnected: AtomicBool::new(false),
            has_vanished: AtomicBool::new(false),
            has_failed_actor: AtomicBool::new(false),
            unanswered: AtomicUsize::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            #[cfg(feature = "admin")]
            tap: tap::Tap::default(),
        }
    }

    /// Returns whether the peer can be evicted, because the peer has no traffic and no outstanding
    /// handles. A quarantined peer can be evicted too, because the table keeps its quarantine.
    pub(crate) fn is_unused(self: &Arc<Self>) -> bool {
        let Some(inputs) = &self.inputs else { return false };
        let state = self.view().state;
        Arc::strong_count(self) <= REFS_WHEN_UNUSED
            && inputs.capacity() == inputs.max_capacity()
            && matches!(state, AssociationState::Idle | AssociationState::Quarantined)
            && self.outbox.is_empty()
    }

    /// Deactivates the link, and fails the pending asks that were already written with `reason`.
    pub(crate) fn fail_written_asks(&self, reason: Reason) {
        let failed = self.asks.fail_passed(self.outbox.deactivate(), reason);
        self.outbox.mark_loss_handled(&failed);
    }

    /// Triggers a dial if the peer has no link, by queueing a no-op control frame.
    pub(crate) fn request_dial(&self) {
        let no_op = ControlPdu::Received { received: 0 };
        if self.outbox.is_empty() && self.outbox.offer_control(&no_op).is_err() {
            tracing::trace!(
                peer = %self.address,
                "no-op frame not queued; the outbox already triggers a dial"
            );
        }
    }

    /// Dials the peer unless it has a link. Returns `true` once the link is up, and `false` as soon
    /// as a dial fails.
    pub(crate) async fn connect(&self) -> bool {
        let linked = self.linked.notified();
        let failed = self.dial_failed.notified();
        if self.is_linked() {
            return true;
        }
        self.request_dial();
        tokio::select! { biased;
            () = linked => true,
            () = failed => false,
        }
    }

    /// Chooses the version and format of the held undecided messages, if the peer's accepted forms
    /// are now known.
    pub(crate) fn decide_forms(&self) {
        if self.negotiation.is_current() {
            self.outbox.decide(|form| self.negotiation.accepts(form));
        }
    }

    /// Locks the gate for inbound frames.
    pub(crate) fn gate(&self) -> MutexGuard<'_, Gate> {
        self.gate.lock()
    }

    /// Makes `link` the only link that may deliver frames, on behalf of the incarnation `node`.
    ///
    /// Returns the number of tells and replies received so far, and the PDUs that report the
    /// account totals to the peer.
    pub(crate) fn open_gate(
        &self,
        link: LinkId,
        node: UniqueAddress,
        is_first: IsFirstLink,
    ) -> (u64, Vec<ControlPdu>) {
        let mut gate = self.gate();
        (gate.active, gate.peer) = (Some(link), Some(node));
        self.recv_window().link = Some(link);
        if is_first == IsFirstLink::Yes {
            // The peer may have evicted this node without restarting, in which case the peer counts
            // from zero again.
            self.reset_inbound();
            return (self.take_ack(), Vec::new());
        }
        // Read the totals while the gate is locked, so that they include no frame of the new link.
        (self.take_ack(), self.account_totals())
    }

    /// Adds to the count of received tells and replies.
    pub(crate) fn add_received(&self, count: u64) {
        self.delayed_ack.add(count);
    }

    /// Returns the number of tells and replies received from the peer's current incarnation.
    pub(crate) fn received(&self) -> u64 {
        self.delayed_ack.received()
    }

    /// Returns the receive count, and marks the count as acknowledged. The caller must send the
    /// count to the peer.
    pub(crate) fn take_ack(&self) -> u64 {
        self.delayed_ack.take_ack(self.last_read_nanos.load(Ordering::Relaxed))
    }

    /// Locks the peer's receive windows. The lock must be held only briefly, and never while user
    /// code runs.
    pub(crate) fn recv_window(&self) -> MutexGuard<'_, RecvWindow> {
        self.recv_window.lock()
    }

    /// Returns whether an acknowledgement or a credit grant must be sent to the peer immediately.
    pub(crate) fn has_due_control(&self) -> bool {
        self.is_ack_due(true) || self.recv_window().is_due()
    }

    /// Appends any due acknowledgement and credit grants to `out`, which `link` will write.
    /// `is_standalone` indicates that the write contains no other frames.
    pub(crate) fn write_due_control(&self, link: LinkId, out: &mut Vec<u8>, is_standalone: bool) {
        // Use the current time, because after an idle period the time of the last read is too old
        // to show that the acknowledgement is overdue.
        let is_overdue =
            is_standalone && self.delayed_ack.is_due(self.nanos_since_start(now()), is_standalone);
        if is_overdue || self.is_ack_due(is_standalone) {
            append(&ControlPdu::Received { received: self.take_ack() }, out);
        }
        self.write_due_credit(link, out);
    }

    /// Returns whether enough messages are unacknowledged to justify a delayed acknowledgement
    /// timer when the link goes idle.
    pub(crate) fn needs_idle_ack_timer(&self) -> bool {
        self.delayed_ack.needs_idle_timer()
    }

    fn is_ack_due(&self, is_standalone: bool) -> bool {
        self.delayed_ack.is_due(self.last_read_nanos.load(Ordering::Relaxed), is_standalone)
    }

    fn write_due_credit(&self, link: LinkId, out: &mut Vec<u8>) {
        let (stalls, due) = {
            let mut window = self.recv_window();
            // The writer of a replaced link may still be running. Whatever it took after the new
            // link has reported the totals would be lost for good.
            if !window.is_due() || window.link != Some(link) {
                return;
            }
            (window.take_stalls(), window.take_due())
        };
        for stalled in stalls {
            append(&ControlPdu::Stalled(stalled), out);
        }
        for grants in due.chunks(MAX_ACCOUNTS_TOLD) {
            append(&ControlPdu::Credit { grants: grants.to_vec() }, out);
        }
    }

    /// Applies the credit that this node grants to itself for local delivery.
    pub(crate) fn grant_local_credit(&self) {
        let mut window = self.recv_window();
        if window.is_due() {
            let (stalls, due) = (window.take_stalls(), window.take_due());
            drop(window);
            for stalled in &stalls {
                self.outbox.stall(stalled);
            }
            self.outbox.grant(&due);
        }
    }

    /// Resets the receive state for a new incarnation of the peer. Unreported refusals are kept for
    /// the next link.
    pub(crate) fn reset_inbound(&self) {
        self.delayed_ack.reset();
        self.recv_window().restart();
        let mut unreported = std::mem::take(&mut *self.refusals.lock());
        let mut carried = self.carried_refusals.lock();
        for pdu in unreported.take() {
            carried.requeue(pdu);
        }
    }

    /// Saves the refusal reports from the control lane, before the outbox clears the lane for a new
    /// incarnation.
    pub(crate) fn save_queued_refusals(&self) {
        let control = self.outbox.take_control();
        let mut carried = self.carried_refusals.lock();
        let mut rest = &control[..];
        while let Some((raw, remaining)) = crate::wire::split_frame(rest) {
            if let Ok(ClusterFrame::Control(pdu)) = ClusterFrame::parse(raw) {
                carried.requeue(pdu);
            }
            rest = remaining;
        }
    }

    /// Takes the refusals that were still unreported when either node changed its incarnation.
    pub(crate) fn take_carried_refusals(&self) -> Vec<ControlPdu> {
        self.carried_refusals.lock().take()
    }

    /// Records a tell that this node refused, for inclusion in the next report to the peer.
    pub(crate) fn record_refusal(&self, reason: Reason, target: &str, wire_name: &str) {
        if self.inputs.is_some() {
            self.refusals.lock().add(reason.for_peer(), target, wire_name);
        }
    }

    /// Reports refused tells to the peer, unless the previous report was less than 100 ms ago.
    pub(crate) fn send_refusals(&self) {
        let mut refusals = self.refusals.lock();
        if refusals.is_empty() {
            return;
        }
        for pdu in refusals.take_due(now()) {
            if self.outbox.offer_control(&pdu).is_err() {
                tracing::trace!(
                    peer = %self.address,
                    "refusal report dropped; the control lane is full"
                );
            }
        }
    }

    /// Returns the frames to send before this node's goodbye: the queued control frames and the
    /// pending refusal reports.
    ///
    /// The final receive count is also included if this node accepts no more messages
    /// (`is_accepting` is `false`) and has answered all of the peer's asks.
    pub(crate) fn final_frames(&self, is_accepting: bool) -> Vec<u8> {
        // Hold the gate, so that no frames are dispatched in the meantime.
        let gate = self.gate();
        self.refusals.lock().reset_rate_limit();
        self.send_refusals();
        let mut frames = self.outbox.take_control();
        if !is_accepting && self.unanswered.load(Ordering::Acquire) == 0 {
            match frame::encode_last(self.take_ack(), &mut frames) {
                Ok(()) => self.was_sent_final_count.store(true, Ordering::Release),
                Err(error) => log_invalid_own_frame(&error),
            }
        }
        drop(gate);
        frames
    }

    /// Returns the PDUs that report the account totals, sent at the start of every link after the
    /// first.
    fn account_totals(&self) -> Vec<ControlPdu> {
        let mut window = self.recv_window();
        let (stalls, totals) = (window.all_stalls(), window.account_totals());
        drop(window);
        let chunks = totals.chunks(MAX_ACCOUNTS_TOLD).map(<[_]>::to_vec);
        let pdus = chunks.map(|accounts| ControlPdu::Standing { accounts, is_last: false });
        let last = ControlPdu::Standing { accounts: Vec::new(), is_last: true };
        stalls.into_iter().map(ControlPdu::Stalled).chain(pdus).chain([last]).collect()
    }

    /// Records the outbox positions of asks to the peer, and cancels the asks whose callers have
    /// stopped waiting in the meantime.
    pub(crate) fn record_ask_positions(&self, asks: impl IntoIterator<Item = (u64, Position)>) {
        for (correlation, position) in asks {
            if !self.asks.mark_sent(correlation, position) {
                self.send_cancel(correlation);
            }
        }
    }

    /// Locks the association state that the driver and the links last reported.
    pub(crate) fn view(&self) -> MutexGuard<'_, AssociationView> {
        self.view.lock()
    }

    /// Returns whether the peer has an active link, or is this node itself.
    pub(crate) fn is_linked(&self) -> bool {
        self.inputs.is_none() || self.view().link.up_since.is_some()
    }

    /// Returns whether a remote peer has had no link for at least `duration`, or has never had a
    /// link.
    pub(crate) fn has_been_disconnected_for(&self, duration: Duration) -> bool {
        let view = self.view();
        let is_remote = self.inputs.is_some();
        let is_long = |since| now().saturating_duration_since(since) >= duration;
        is_remote && view.link.up_since.is_none() && view.link.down_since.is_none_or(is_long)
    }

    /// Records a `Pong`. Returns the round-trip time if the `Pong` answers the most recent `Ping`.
    pub(crate) fn record_pong(&self, nonce: u64, now: Instant) -> Option<Duration> {
        let mut view = self.view();
        let (_, sent_at) = view.link.last_ping.take_if(|(sent_nonce, _)| *sent_nonce == nonce)?;
        view.link.round_trip = Some(now.saturating_duration_since(sent_at));
        view.link.round_trip
    }

    /// Records that data was received at `now`.
    pub(crate) fn record_read(&self, now: Instant) {
        self.last_read_nanos.store(self.nanos_since_start(now), Ordering::Relaxed);
    }

    fn nanos_since_start(&self, at: Instant) -> u64 {
        let nanos = at.saturating_duration_since(self.started).as_nanos();
        u64::try_from(nanos).unwrap_or(u64::MAX)
    }

    /// Returns when data was last received.
    pub(crate) fn last_read_at(&self) -> Instant {
        self.started + Duration::from_nanos(self.last_read_nanos.load(Ordering::Relaxed))
    }

    /// Returns the maximum message size that both nodes accept, in bytes.
    #[inline]
    pub(crate) fn max_message(&self) -> usize {
        usize::try_from(self.max_message.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
    }

    /// Sets the maximum message size to the smaller of the two nodes' limits.
    pub(crate) fn set_max_message(&self, local: usize, remote: u32) {
        let local = u32::try_from(local).unwrap_or(u32::MAX);
        self.max_message.store(local.min(remote), Ordering::Relaxed);
    }

    /// Returns the name under which messages of another build's format can be forwarded, or `None`
    /// if the format has found no room, either among the interned formats or on the link, and the
    /// peer is this node itself. For any other peer, that is an error.
    pub(crate) fn name_of(
        &self,
        format: Option<&'static Interned>,
    ) -> Result<Option<WireName>, TellError> {
        let name = format.and_then(|format| self.outbox.name_of(format));
        // This node itself loses nothing by a conversion into its own layout.
        if name.is_none() && self.inputs.is_some() {
            return Err(TellError::TooManyFormats);
        }
        Ok(name)
    }

    /// Queues an encoded reply that is relayed from another node.
    pub(crate) fn relay_reply(
        &self,
        correlation: u64,
        manifest: ReplyName<'_>,
        payload: &[u8],
    ) -> Result<(), OfferError> {
        let limit = self.max_message();
        if payload.len() > limit {
            return Err(OfferError::TooLarge { limit });
        }
        let reply = OutgoingReply { correlation, manifest, payload };
        self.outbox.offer_reply(&reply).map(drop)
    }

    /// Queues a reply to an ask from the peer, and returns the reply's position in the outbox.
    pub(crate) fn reply(
        &self,
        correlation: u64,
        manifest: WireName,
        payload: &[u8],
    ) -> Result<Option<Position>, OfferError> {
        let manifest = ReplyName::Local(manifest);
        let reply = OutgoingReply { correlation, manifest, payload };
        self.outbox.offer_reply(&reply)
    }
}

debug_by!(Peer, |peer| address: peer.address);

fn append(pdu: &ControlPdu, out: &mut Vec<u8>) {
    if let Err(error) = frame::encode_control(pdu, out) {
        log_invalid_own_frame(&error);
    }
}

/// The reference count of an unused peer: the peer table and the driver each hold a reference.
const REFS_WHEN_UNUSED: usize = 2;
