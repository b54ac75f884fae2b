//! Subscriptions: a [`Subscription`] delivers the records of one journal to one local actor, one at
//! a time.
//!
//! ```text
//! Batch ─▶ queue ─ one record ─▶ actor ─ last record, or a failure ─▶ BatchResult
//!            ▲                     │
//!            └─ handler returned ──┘
//! ```
//!
//! The caller that reports the end of a record also delivers the next record, so no separate task
//! has to be woken.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{InFlightRecord, JournalReceiver, failover, send_answer};
use crate::codec::{CodecEntry, DecodeError};
use crate::event::Reason;
use crate::format::{self, Conversion, LocalTypes, Usage};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::mailbox::route::{AuthorizedRoute, Leftover};
use crate::node::mailbox::sink::DeliverError;
use crate::node::peer::Peer;
use crate::node::peer::reply_to::{CompletionCallback, Unhandled};
use crate::node::{Envelope, ReplyTo};
use crate::service::journal::pdu::{Batch, BatchResult, Failure};
use crate::service::journal::subscriptions::{QueuedRecords, SubscriptionId};
use crate::store::{Position, Record, RecordStamp, was_handled};

/// The delivery state for one journal and one local actor.
pub(in crate::service::journal) struct Subscription {
    pub(super) receiver: Weak<JournalReceiver>,
    /// The position key, which consists of the source ID, the journal name and the actor path.
    pub(super) key: Arc<str>,
    /// The actor's registration number.
    pub(super) actor: u64,
    /// The local path of the actor.
    pub(super) follower: String,
    /// Whether the actor shares the records with other actors.
    pub(in crate::service::journal) is_shared: bool,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The records that the actor has handled.
    position: Position,
    /// Whether the batch contains a single record, as it does for a retry.
    is_single_record: bool,
    /// Whether the batch is a single follower's retry of a parked record.
    is_retry: bool,
    /// The name of the follower that has sent the batch, if it has one.
    pub(super) name: Option<String>,
    saved_at: Option<Instant>,
    /// Whether the actor has handled a previously skipped record since the position was last saved.
    has_filled_gap: bool,
    /// The number of the last record whose transaction was committed, or 0.
    pub(super) last_committed: u64,
    pub(super) first_committed: Option<u64>,
    /// Whether the store has lost committed transactions.
    pub(super) has_lost_commits: bool,
    /// The record that the actor is processing.
    in_flight: Option<RecordStamp>,
    /// The remaining records of the batch.
    queue: QueuedRecords,
    formats: Vec<Decoder>,
    /// The cached route to the actor.
    cached_route: Option<CachedRoute>,
    peer: Option<Arc<Peer>>,
    /// The reply handle of the current batch, and the time at which the wait began.
    reply_to: Option<(ReplyTo, Instant)>,
    /// The number of the last handled record of the batch.
    through: u64,
    /// Whether a call to `deliver_next` is currently delivering a record.
    is_delivering: bool,
    /// Whether the journal was asked to confirm that the actor starts after record 1.
    has_requested_confirmation: bool,
    /// Whether positions are persisted in a store that has no position for this journal.
    pub(super) has_new_store: bool,
    /// Whether the journal has resent the batch to query the progress of the current record, which
    /// means that other records are waiting.
    has_others_waiting: bool,
}

/// How the records of a format are read, or an error if the schemas differ.
type Decoder = Result<Decoding, DecodeError>;

#[derive(Clone, Default)]
struct Decoding {
    /// `None` if this node lacks the codec.
    codec: Option<&'static CodecEntry>,
    conversion: Option<Arc<Conversion>>,
}

/// A route to an actor for records of one format.
struct CachedRoute {
    format: u16,
    grant: AuthorizedRoute,
    /// The membership generation at which the route was granted.
    generation: Option<u64>,
}

impl Subscription {
    pub(in crate::service::journal) fn new(
        receiver: Weak<JournalReceiver>,
        SubscriptionId { actor, key }: SubscriptionId,
        follower: &str,
        is_shared: bool,
        position: Position,
    ) -> Self {
        let state = Mutex::new(State { position, ..State::default() });
        Self { receiver, key, actor, follower: follower.to_owned(), is_shared, state }
    }

    /// Returns the actor's current position.
    pub(in crate::service::journal) fn position(&self) -> Position {
        self.state.lock().position.clone()
    }

    /// Marks a previously skipped record as handled.
    pub(in crate::service::journal) fn fill_gap(&self, record: RecordStamp) {
        self.state.lock().position.mark_handled(record);
    }

    /// Discards the queued records and resets the actor's position.
    ///
    /// If the actor is still processing a record, the position is kept and the record's number is
    /// returned. The journal must then repeat the request.
    pub(in crate::service::journal) fn reset_position(&self) -> Option<u64> {
        let state = &mut *self.state.lock();
        state.queue = QueuedRecords::default();
        let busy = state.in_flight.map(|record| record.number);
        if busy.is_none() {
            (state.position, state.has_requested_confirmation) = (Position::default(), false);
        }
        busy
    }

    /// Returns the number of the current record if the actor has spent at least `threshold` on the
    /// record while other records wait.
    #[cfg(feature = "admin")]
    pub(in crate::service::journal) fn slow_record(&self, threshold: Duration) -> Option<u64> {
        let state = self.state.lock();
        // `since` applies to the current record: if another record had ended since then, the batch
        // would have been answered.
        let (_, since) = state
            .reply_to
            .as_ref()
            .filter(|(reply_to, _)| state.has_others_waiting && reply_to.is_connected())?;
        let number = state.in_flight?.number;
        (now() >= *since + threshold).then_some(number)
    }

    /// Returns whether no record is in progress or queued, and no batch awaits an answer.
    pub(in crate::service::journal) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.in_flight.is_none() && state.reply_to.is_none() && state.queue.is_empty()
    }

    /// Accepts a batch and replaces the queue. The new batch includes any unhandled records of the
    /// previous batch.
    pub(super) fn accept_batch(
        &self,
        core: &Core,
        batch: Batch,
        peer: Arc<Peer>,
        queued_bytes: Arc<AtomicUsize>,
        reply_to: ReplyTo,
    ) {
        // A batch cannot need more formats than it has records.
        let formats = batch.formats.iter().take(batch.records.len());
        let decoder = |format: &String| {
            // Finding the codec of a composite also publishes its shape.
            let codec = core.codec(&self.follower, format::wire_name(format));
            let conversion = LocalTypes::registered(&core.registry).plan(format, Usage::Stored)?;
            Ok(Decoding { codec, conversion: conversion.map(Arc::new) })
        };
        let formats = formats.map(decoder).collect();
        let state = &mut *self.state.lock();
        if let Some(RecordStamp { number, .. }) = state.in_flight.filter(|_| self.is_shared) {
            // The actor is still processing a record of an earlier batch, which may have been
            // reassigned to another member.
            let failure = Some(Failure::busy(number, batch.records.first()));
            return send_answer(Some((
                reply_to,
                BatchResult { through: 0, failure, elapsed_ms: 0 },
            )));
        }
        if let Some(first) = batch
            .records
            .first()
            .filter(|record| !self.is_shared && state.needs_start_confirmation(record))
        {
            return send_answer(Some((
                reply_to,
                BatchResult::confirm_start(first.number, state.has_new_store),
            )));
        }
        if std::mem::take(&mut state.has_new_store) {
            self.warn_of_new_store(batch.records.first());
        }
        state.is_retry = batch.is_retry();
        state.name = batch.name;
        let mut records = VecDeque::from(batch.records);
        state.is_single_record = records.len() == 1;
        let through = state.retain_unhandled(&mut records);
        let next = records.front().map(Record::stamp);
        let is_beyond = |in_flight: &_| next.is_some_and(|next| was_handled(*in_flight, next));
        if state.in_flight == next {
            records.pop_front();
        } else if let Some(RecordStamp { number, .. }) = state.in_flight.filter(is_beyond) {
            // The batch starts before the current record. Completing the current record would
            // falsely confirm the earlier records too.
            state.queue = QueuedRecords::default();
            let failure = Some(Failure::busy(number, None));
            return send_answer(Some((reply_to, BatchResult { through, failure, elapsed_ms: 0 })));
        }
        (state.formats, state.through) = (formats, through);
        (state.queue, state.cached_route) = (QueuedRecords::new(records, queued_bytes), None);
        let previous = state.reply_to.take().filter(|_| state.in_flight.is_some());
        state.has_others_waiting = previous.is_some();
        state.reply_to = Some((reply_to, previous.map_or_else(now, |(_, since)| since)));
        state.peer = Some(peer);
        if state.has_others_waiting && state.through > 0 {
            // Answer a repeated request immediately, so that the journal learns which record is
            // slow.
            send_answer(state.take_answer(None));
        }
    }

    fn warn_of_new_store(&self, first: Option<&Record>) {
        let last = first.map_or(0, |record| record.number.saturating_sub(1));
        let journal = self.key.split('\0').nth(1);
        if last > 0 {
            tracing::warn!(
                journal,
                actor = self.follower,
                last,
                "actor starts after this record, but its store has no position for the earlier \
                 records; if the actor is new to the journal, those records are no longer \
                 retained and no action is needed; if the actor has already handled them, see the \
                 log of the journal's node for the remedy"
            );
        }
    }

    /// Delivers the next record, unless the actor is still processing a record. Answers the batch
    /// when the queue is empty or the node is stopping.
    pub(super) fn deliver_next(self: &Arc<Self>, core: &Arc<Core>) {
        loop {
            let mut state = self.state.lock();
            // A record can end during its delivery, which calls this function again.
            if state.is_delivering || state.in_flight.is_some() {
                return;
            }
            if core.directory.is_closing() {
                let answer = state.take_answer(Some(Failure::new(Reason::NodeStopped)));
                state.release();
                drop(state);
                return send_answer(answer);
            }
            let Some(record) = state.queue.next() else {
                let answer = state.take_answer(None);
                state.release();
                drop(state);
                self.save();
                return send_answer(answer);
            };
            (state.in_flight, state.is_delivering) = (Some(record.stamp()), true);
            let cached_route = state.cached_route.take();
            let peer = state.peer.clone();
            let codec = state
                .formats
                .get(usize::from(record.format))
                .cloned()
                .unwrap_or(Ok(Decoding::default()));
            drop(state);
            let cached_route =
                peer.and_then(|peer| self.deliver(core, &peer, record, codec, cached_route));
            let mut state = self.state.lock();
            (state.cached_route, state.is_delivering) = (cached_route, false);
        }
    }

    /// Delivers a record to the actor. Returns the route for reuse with the next record, or `None`
    /// if the delivery failed.
    fn deliver(
        self: &Arc<Self>,
        core: &Arc<Core>,
        peer: &Arc<Peer>,
        record: Record,
        codec: Decoder,
        cached_route: Option<CachedRoute>,
    ) -> Option<CachedRoute> {
        let is_retry = self.is_shared && self.state.lock().is_retry;
        let in_flight = Arc::new(InFlightRecord::new(Arc::clone(self), record.stamp(), is_retry));
        let cached_route = cached_route.filter(|cached_route| {
            cached_route.format == record.format && cached_route.is_valid(core)
        });
        let prepare = || {
            // A schema mismatch counts as undecodable, so that the record is parked in the end.
            let Decoding { codec, conversion } = codec?;
            let find = || CachedRoute::find(core, &self.follower, record.format, codec, peer);
            let route = cached_route.map_or_else(find, Ok)?;
            Ok::<_, DeliverError>((
                route,
                format::convert(conversion.as_deref(), &record.message.0)?,
            ))
        };
        let (mut cached_route, payload) = match prepare() {
            Ok(prepared) => prepared,
            Err(error) => {
                in_flight.complete(Err(Unhandled { reason: error.reason, detail: error.detail }));
                return None;
            }
        };
        let reply = Some(ReplyTo::for_service(Arc::clone(peer), in_flight));
        let envelope = Envelope { reply, ..Envelope::sized(record.message.0.len()) };
        let route = &mut cached_route.grant.route;
        let mut rejected = route.push(&payload, envelope).err();
        route.flush(&mut |leftover| {
            rejected = Some(match leftover {
                Leftover::Rejected(rejected) => rejected,
                // The journal resends the record after a backoff.
                Leftover::Backlogged(parked) => parked.reject(Reason::MailboxFull),
            });
        });
        let reply = rejected.and_then(|rejected| Some((rejected.envelope.reply?, rejected.error)));
        let Some((reply, error)) = reply else { return Some(cached_route) };
        reply.refuse(error.reason, error.detail.as_deref());
        None
    }

    /// Processes the result of the current record, and continues with the next record.
    pub(super) fn on_record_finished(
        self: &Arc<Self>,
        in_flight: &InFlightRecord,
        result: Result<(), Unhandled>,
    ) {
        let Some(receiver) = self.receiver.upgrade() else { return };
        let mut state = self.state.lock();
        if state.in_flight != Some(in_flight.stamp) {
            return;
        }
        state.in_flight = None;
        // After lost transactions, the record fails regardless of how the actor treated the commit
        // error.
        let result =
            if state.has_lost_commits { Err(failover::lost_commits_failure()) } else { result };
        let record = in_flight.stamp;
        let may_fill_gap = result.is_ok() && self.is_shared && state.is_single_record;
        let answer = match result {
            Ok(()) => {
                if !self.is_shared {
                    state.has_filled_gap |= state.position.has_skipped(record);
                    state.position.mark_handled(record);
                }
                state.through = record.number;
                // Report the progress of a slow actor early. The rest of the batch stays queued,
                // and the journal sends those records again.
                let is_slow = state
                    .reply_to
                    .as_ref()
                    .is_some_and(|(_, since)| now() >= *since + PROGRESS_REPORT_DELAY);
                if is_slow && self.is_shared {
                    // The journal reassigns the remaining records to any idle member.
                    state.queue = QueuedRecords::default();
                }
                is_slow.then(|| state.take_answer(None)).flatten()
            }
            Err(Unhandled { reason, detail }) => {
                state.queue = QueuedRecords::default();
                state.take_answer(Some(Failure { reason, why: detail }))
            }
        };
        drop(state);
        if may_fill_gap {
            receiver.fill_gap(self, record);
        }
        send_answer(answer);
        if let Some(core) = receiver.core.upgrade() {
            self.deliver_next(&core);
        }
    }

    /// Persists the actor's position periodically. Occasional writes suffice, because the journal
    /// also stores the offset.
    fn save(&self) {
        let Some(receiver) =
            self.receiver.upgrade().filter(|receiver| receiver.store.get().is_some())
        else {
            return;
        };
        let mut state = self.state.lock();
        // Skip a position that a transaction has written. Otherwise, this write could restore the
        // position after a failover has undone the transaction.
        let skip_write =
            state.has_lost_commits || state.position.last.number == state.last_committed;
        let is_due =
            state.has_filled_gap || state.saved_at.is_none_or(|at| now() >= at + SAVE_INTERVAL);
        if !self.is_shared
            && !skip_write
            && is_due
            && receiver.save(&self.key, state.position.clone())
        {
            state.has_filled_gap = false;
            if state.saved_at.replace(now()).is_none() {
                drop(state);
                receiver.count_position();
            }
        }
    }
}

impl State {
    /// Reduces `records` to the first contiguous series of unhandled records. Returns the number of
    /// the last handled record before the series, or 0.
    ///
    /// An answer can only confirm a prefix of the batch, so the journal sends the later records
    /// again.
    fn retain_unhandled(&self, records: &mut VecDeque<Record>) -> u64 {
        let is_handled = |record: &Record| self.position.contains(record.stamp());
        let handled = records.iter().take_while(|record| is_handled(record)).count();
        let through = records.drain(..handled).next_back().map_or(0, |record| record.number);
        records.truncate(records.iter().position(is_handled).unwrap_or(records.len()));
        through
    }

    /// Returns whether the journal must confirm that an actor without any handled record starts at
    /// `first`. Returns `true` only once.
    ///
    /// The batch may be left over from a stopped follower, and accepting it would mark all earlier
    /// records as handled. Only a running follower sends the batch again.
    fn needs_start_confirmation(&mut self, first: &Record) -> bool {
        let is_new =
            self.position.last == RecordStamp::NONE && self.in_flight.is_none() && first.number > 1;
        is_new && !std::mem::replace(&mut self.has_requested_confirmation, true)
    }

    /// Takes the reply handle of the batch, and returns it together with the answer to send.
    fn take_answer(&mut self, failure: Option<Failure>) -> Option<(ReplyTo, BatchResult)> {
        let (reply_to, since) = self.reply_to.take()?;
        let elapsed_ms = now().saturating_duration_since(since).as_millis();
        let elapsed_ms = u32::try_from(elapsed_ms).unwrap_or(u32::MAX);
        Some((reply_to, BatchResult { through: self.through, failure, elapsed_ms }))
    }

    /// Releases the state that is needed only during a batch, so that an unused peer can be
    /// evicted.
    fn release(&mut self) {
        self.queue = QueuedRecords::default();
        (self.formats, self.cached_route, self.peer) = (Vec::new(), None, None);
    }
}

impl CachedRoute {
    fn find(
        core: &Core,
        follower: &str,
        format: u16,
        codec: Option<&'static CodecEntry>,
        peer: &Arc<Peer>,
    ) -> Result<Self, DeliverError> {
        // Read the generation first, so that any later membership change is detected at the next
        // record.
        let generation = core.gossip.generation();
        let grant = core.route(follower, codec, peer)?;
        Ok(Self { format, grant, generation })
    }

    /// Returns whether the route is still valid. A route that is restricted to certain peers
    /// expires when the membership changes.
    fn is_valid(&self, core: &Core) -> bool {
        !self.grant.is_restricted || core.is_current_generation(self.generation)
    }
}

/// The time after which the progress of an unfinished batch is reported to the journal.
const PROGRESS_REPORT_DELAY: Duration = Duration::from_millis(500);
/// The minimum interval between two writes of an actor's position.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
