//! Subscriptions: a [`Subscription`] delivers the records of one journal to one local actor, one at
//! a time.
//!
//! ```text
//! Batch ─▶ queue ─ one record ─▶ actor
//!            ▲                     │ has returned
//!            └──── the next one ◀──┘          after the last one, or a failure: Handled
//! ```
//!
//! The caller that reports the end of a record also delivers the next record, so no separate task
//! has to be woken.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{AtHand, Followed, failover, send};
use crate::codec::{CodecEntry, DecodeError};
use crate::event::Reason;
use crate::format;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::mailbox::route::{Grant, Leftover};
use crate::node::mailbox::sink::DeliverError;
use crate::node::peer::Peer;
use crate::node::peer::reply_to::{Handling, Unhandled};
use crate::node::{Envelope, ReplyTo};
use crate::service::journal::pdu::{Batch, Handled, Trouble};
use crate::service::journal::subscriptions::{Place, Waiting};
use crate::store::{Position, Record, was_handled};

/// The delivery state for one journal and one local actor.
pub(in crate::service::journal) struct Subscription {
    pub(super) followed: Weak<Followed>,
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
    is_alone: bool,
    saved_at: Option<Instant>,
    /// Whether the actor has handled a previously skipped record since the position was last saved.
    is_made_up: bool,
    /// The number of the last record whose transaction was committed, or 0.
    pub(super) committed: u64,
    pub(super) first_committed: Option<u64>,
    /// Whether the store has lost committed transactions.
    pub(super) is_undone: bool,
    /// The time and the number of the record that the actor is processing.
    at_hand: Option<(u64, u64)>,
    /// The remaining records of the batch.
    queue: Waiting,
    formats: Vec<Decoder>,
    /// The cached route to the actor.
    way: Option<Way>,
    peer: Option<Arc<Peer>>,
    /// The reply handle of the current batch, and the time at which the wait began.
    asker: Option<(ReplyTo, Instant)>,
    /// The number of the last handled record of the batch.
    through: u64,
    /// Whether a call to `go_on` is currently delivering a record.
    is_delivering: bool,
    /// Whether the journal was asked to confirm that the actor starts after record 1.
    has_doubted: bool,
    /// Whether positions are persisted in a store that has no position for this journal.
    pub(super) has_new_store: bool,
    /// Whether the journal has resent the batch to query the progress of the current record, which
    /// means that other records are waiting.
    is_awaited: bool,
}

/// The codec of a format: `None` if this node lacks the codec, or an error if the schemas differ.
type Decoder = Result<Option<&'static CodecEntry>, DecodeError>;

/// A route to an actor for records of one format.
struct Way {
    format: u16,
    grant: Grant,
    /// The membership generation at which the route was granted.
    members: Option<u64>,
}

impl Subscription {
    pub(in crate::service::journal) fn new(
        (followed, (actor, key)): (Weak<Followed>, Place),
        follower: &str,
        is_shared: bool,
        position: Position,
    ) -> Self {
        let state = Mutex::new(State { position, ..State::default() });
        Self { followed, key, actor, follower: follower.to_owned(), is_shared, state }
    }

    /// Returns the actor's current position.
    pub(in crate::service::journal) fn position(&self) -> Position {
        self.state.lock().position.clone()
    }

    /// Marks a previously skipped record as handled.
    pub(in crate::service::journal) fn make_up(&self, record: (u64, u64)) {
        self.state.lock().position.note(record);
    }

    /// Discards the queued records and resets the actor's position.
    ///
    /// If the actor is still processing a record, the position is kept and the record's number is
    /// returned. The journal must then repeat the request.
    pub(in crate::service::journal) fn begin_anew(&self) -> Option<u64> {
        let state = &mut *self.state.lock();
        state.queue = Waiting::default();
        let busy = state.at_hand.map(|(_, number)| number);
        if busy.is_none() {
            (state.position, state.has_doubted) = (Position::default(), false);
        }
        busy
    }

    /// Returns the number of the current record if the actor has spent at least `longest` on the
    /// record while other records wait.
    #[cfg(feature = "admin")]
    pub(in crate::service::journal) fn slow(&self, longest: Duration) -> Option<u64> {
        let state = self.state.lock();
        // `since` applies to the current record: if another record had ended since then, the asker
        // would have been answered.
        let (_, since) =
            state.asker.as_ref().filter(|(by, _)| state.is_awaited && by.is_heard())?;
        let (_, number) = state.at_hand?;
        (now() >= *since + longest).then_some(number)
    }

    /// Returns whether no record is in progress or queued, and no batch awaits an answer.
    pub(in crate::service::journal) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.at_hand.is_none() && state.asker.is_none() && state.queue.is_empty()
    }

    /// Accepts a batch and replaces the queue. The new batch includes any unhandled records of the
    /// previous batch.
    pub(super) fn take(
        &self,
        core: &Core,
        batch: Batch,
        (peer, waiting): (Arc<Peer>, Arc<AtomicUsize>),
        asker: ReplyTo,
    ) {
        // A batch cannot need more formats than it has records.
        let formats = batch.formats.iter().take(batch.records.len());
        let decoder = |format: &String| {
            format::check(&core.registry, "", format)?;
            Ok(core.codec(&self.follower, format::wire_name(format)))
        };
        let formats = formats.map(decoder).collect();
        let state = &mut *self.state.lock();
        if let Some((_, number)) = state.at_hand.filter(|_| self.is_shared) {
            // The actor is still processing a record of an earlier batch, which may have been
            // reassigned to another member.
            let trouble = Some(Trouble::busy(number, batch.records.first()));
            return send(Some((asker, Handled { through: 0, trouble, took: 0 })));
        }
        if let Some(first) = batch.records.first().filter(|it| !self.is_shared && state.doubts(it))
        {
            return send(Some((asker, Handled::doubt(first.number, state.has_new_store))));
        }
        if std::mem::take(&mut state.has_new_store) {
            self.warn_of_new_store(batch.records.first());
        }
        let mut records = VecDeque::from(batch.records);
        state.is_alone = records.len() == 1;
        let through = state.leave_unhandled(&mut records);
        let next = records.front().map(Record::at);
        let is_beyond = |at_hand: &_| next.is_some_and(|next| was_handled(*at_hand, next));
        if state.at_hand == next {
            records.pop_front();
        } else if let Some((_, number)) = state.at_hand.filter(is_beyond) {
            // The batch starts before the current record. Completing the current record would
            // falsely confirm the earlier records too.
            state.queue = Waiting::default();
            let trouble = Some(Trouble::busy(number, None));
            return send(Some((asker, Handled { through, trouble, took: 0 })));
        }
        (state.formats, state.through) = (formats, through);
        (state.queue, state.way) = (Waiting::new(records, waiting), None);
        let former = state.asker.take().filter(|_| state.at_hand.is_some());
        state.is_awaited = former.is_some();
        state.asker = Some((asker, former.map_or_else(now, |(_, since)| since)));
        state.peer = Some(peer);
        if state.is_awaited && state.through > 0 {
            // Answer a repeated request immediately, so that the journal learns which record is
            // slow.
            send(state.answer(None));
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
                "an actor begins behind this record, and its store knows none of those before: \
                 if it is new to the journal, they are no longer kept, and nothing is to be done; \
                 if it has had them, the log of the journal's node says what helps"
            );
        }
    }

    /// Delivers the next record, unless the actor is still processing a record. Answers the batch
    /// when the queue is empty or the node is stopping.
    pub(super) fn go_on(self: &Arc<Self>, core: &Arc<Core>) {
        loop {
            let mut state = self.state.lock();
            // A record can end during its delivery, which calls this function again.
            if state.is_delivering || state.at_hand.is_some() {
                return;
            }
            if core.directory.is_closing() {
                let answer = state.answer(Some(Trouble::of(Reason::NodeStopped)));
                state.rest();
                drop(state);
                return send(answer);
            }
            let Some(record) = state.queue.next() else {
                let answer = state.answer(None);
                state.rest();
                drop(state);
                self.save();
                return send(answer);
            };
            (state.at_hand, state.is_delivering) = (Some((record.time, record.number)), true);
            let (way, peer) = (state.way.take(), state.peer.clone());
            let codec = state.formats.get(usize::from(record.format)).cloned().unwrap_or(Ok(None));
            drop(state);
            let way = peer.and_then(|peer| self.deliver(core, &peer, record, codec, way));
            let mut state = self.state.lock();
            (state.way, state.is_delivering) = (way, false);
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
        way: Option<Way>,
    ) -> Option<Way> {
        let at_hand = Arc::new(AtHand::new(Arc::clone(self), record.at()));
        let way = way.filter(|way| way.format == record.format && way.is_open(core));
        // A schema mismatch counts as undecodable, so that the record is parked in the end.
        let find = || Way::find(core, &self.follower, (record.format, codec?), peer);
        let mut way = match way.map_or_else(find, Ok) {
            Ok(way) => way,
            Err(error) => {
                at_hand.ended(Err(Unhandled { reason: error.reason, why: error.detail }));
                return None;
            }
        };
        let reply = Some(ReplyTo::of_service(Arc::clone(peer), at_hand));
        let envelope = Envelope { reply, bytes: record.message.0.len(), ..Envelope::default() };
        let route = &mut way.grant.route;
        let mut rejected = route.push(&record.message.0, envelope).err();
        route.flush(&mut |leftover| {
            rejected = Some(match leftover {
                Leftover::Rejected(rejected) => rejected,
                // The journal resends the record after a backoff.
                Leftover::Waits(parked) => parked.reject(Reason::MailboxFull),
            });
        });
        let reply = rejected.and_then(|it| Some((it.envelope.reply?, it.why)));
        let Some((reply, why)) = reply else { return Some(way) };
        reply.refuse(why.reason, why.detail.as_deref());
        None
    }

    /// Processes the result of the current record, and continues with the next record.
    pub(super) fn ended(self: &Arc<Self>, at_hand: &AtHand, how: Result<(), Unhandled>) {
        let Some(followed) = self.followed.upgrade() else { return };
        let mut state = self.state.lock();
        if state.at_hand != Some((at_hand.time, at_hand.number)) {
            return;
        }
        state.at_hand = None;
        // After lost transactions, the record fails regardless of how the actor treated the commit
        // error.
        let how = if state.is_undone { Err(failover::unhandled()) } else { how };
        let record = (at_hand.time, at_hand.number);
        let may_make_up = how.is_ok() && self.is_shared && state.is_alone;
        let answer = match how {
            Ok(()) => {
                if !self.is_shared {
                    state.is_made_up |= state.position.has_passed(record);
                    state.position.note(record);
                }
                state.through = at_hand.number;
                // Report the progress of a slow actor early. The rest of the batch stays queued,
                // and the journal sends those records again.
                let is_slow =
                    state.asker.as_ref().is_some_and(|(_, since)| now() >= *since + TELL_AFTER);
                if is_slow && self.is_shared {
                    // The journal reassigns the remaining records to any idle member.
                    state.queue = Waiting::default();
                }
                is_slow.then(|| state.answer(None)).flatten()
            }
            Err(Unhandled { reason, why }) => {
                state.queue = Waiting::default();
                state.answer(Some(Trouble { reason, why }))
            }
        };
        drop(state);
        if may_make_up {
            followed.make_up(self, record);
        }
        send(answer);
        if let Some(core) = followed.core.upgrade() {
            self.go_on(&core);
        }
    }

    /// Persists the actor's position periodically. Occasional writes suffice, because the journal
    /// also stores the offset.
    fn save(&self) {
        let Some(followed) = self.followed.upgrade().filter(|it| it.store.get().is_some()) else {
            return;
        };
        let mut state = self.state.lock();
        // Skip a position that a transaction has written. Otherwise, this write could restore the
        // position after a failover has undone the transaction.
        let is_noted = state.is_undone || state.position.last.1 == state.committed;
        let is_due = state.is_made_up || state.saved_at.is_none_or(|at| now() >= at + SAVE_EVERY);
        if !self.is_shared
            && !is_noted
            && is_due
            && followed.save(&self.key, state.position.clone())
        {
            state.is_made_up = false;
            if state.saved_at.replace(now()).is_none() {
                drop(state);
                followed.count_position();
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
    fn leave_unhandled(&self, records: &mut VecDeque<Record>) -> u64 {
        let is_handled = |record: &Record| self.position.has(record.at());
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
    fn doubts(&mut self, first: &Record) -> bool {
        let is_new = self.position.last == (0, 0) && self.at_hand.is_none() && first.number > 1;
        is_new && !std::mem::replace(&mut self.has_doubted, true)
    }

    /// Takes the reply handle of the batch, and returns it together with the answer to send.
    fn answer(&mut self, trouble: Option<Trouble>) -> Option<(ReplyTo, Handled)> {
        let (asker, since) = self.asker.take()?;
        let took = now().saturating_duration_since(since).as_millis();
        let took = u32::try_from(took).unwrap_or(u32::MAX);
        Some((asker, Handled { through: self.through, trouble, took }))
    }

    /// Releases the state that is needed only during a batch, so that an unused peer can be
    /// evicted.
    fn rest(&mut self) {
        self.queue = Waiting::default();
        (self.formats, self.way, self.peer) = (Vec::new(), None, None);
    }
}

impl Way {
    fn find(
        core: &Core,
        follower: &str,
        (format, codec): (u16, Option<&'static CodecEntry>),
        peer: &Arc<Peer>,
    ) -> Result<Self, DeliverError> {
        // Read the generation first, so that any later membership change is detected at the next
        // record.
        let members = core.gossip.generation();
        let grant = core.route(follower, codec, peer)?;
        Ok(Self { format, grant, members })
    }

    /// Returns whether the route is still valid. A route that is restricted to certain peers
    /// expires when the membership changes.
    fn is_open(&self, core: &Core) -> bool {
        !self.grant.is_limited || core.is_present(self.members)
    }
}

/// The time after which the progress of an unfinished batch is reported to the journal.
const TELL_AFTER: Duration = Duration::from_millis(500);
/// The minimum interval between two writes of an actor's position.
const SAVE_EVERY: Duration = Duration::from_secs(1);
