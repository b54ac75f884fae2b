//! One journal that one actor follows: [`Subscription`].
//!
//! ```text
//! Batch ─▶ queue ─ one record ─▶ actor
//!            ▲                     │ has returned
//!            └──── the next one ◀──┘          after the last one, or a failure: Handled
//! ```
//! Whoever learns that a record is handled gives the actor the next one, so no task has to be woken
//! for it.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{AtHand, Followed, send, undone};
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

/// A journal that one actor follows.
pub(in crate::service::journal) struct Subscription {
    pub(super) followed: Weak<Followed>,
    /// Store, journal and actor.
    pub(super) key: Arc<str>,
    /// The registration of the actor.
    pub(super) actor: u64,
    /// The local path of the actor.
    pub(super) follower: String,
    /// Whether it shares the records with others.
    pub(in crate::service::journal) is_shared: bool,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// What is handled.
    position: Position,
    /// Whether the batch has one record only, as when that is tried again.
    is_alone: bool,
    saved_at: Option<Instant>,
    /// Whether it has handled a record since then that it had gone past.
    is_made_up: bool,
    /// The last record whose transaction was committed; 0 if none.
    pub(super) committed: u64,
    pub(super) first_committed: Option<u64>,
    /// Whether the store has lost some of these.
    pub(super) is_undone: bool,
    /// The record that the actor has.
    at_hand: Option<(u64, u64)>,
    /// The records behind that.
    queue: Waiting,
    formats: Vec<Decoder>,
    /// The way to the actor for the next records.
    way: Option<Way>,
    peer: Option<Arc<Peer>>,
    /// Who waits for the end of the batch, and since when.
    asker: Option<(ReplyTo, Instant)>,
    /// The last record of the batch that is handled.
    through: u64,
    /// Whether somebody gives the actor records at the moment.
    is_delivering: bool,
    /// Whether the journal was asked if the actor is to begin behind the first record.
    has_doubted: bool,
    /// Whether a store keeps how far the actors of this node have come, and knows nothing of this
    /// journal.
    pub(super) has_new_store: bool,
    /// Whether the journal has asked again what becomes of the record at hand, as others wait.
    is_awaited: bool,
}

/// The codec of a format: `None` if this node lacks it, an error if its schema differs.
type Decoder = Result<Option<&'static CodecEntry>, DecodeError>;

/// The way to an actor for records of one format.
struct Way {
    format: u16,
    grant: Grant,
    /// The generation of the members when it was granted.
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

    /// Returns what is handled.
    pub(in crate::service::journal) fn position(&self) -> Position {
        self.state.lock().position.clone()
    }

    /// Notes that a record is handled which the actor had gone past.
    pub(in crate::service::journal) fn make_up(&self, record: (u64, u64)) {
        self.state.lock().position.note(record);
    }

    /// Forgets how far the actor has come, and what waits for it; returns the record that it is
    /// still at work with, if there is one: then that has to be asked again.
    pub(in crate::service::journal) fn begin_anew(&self) -> Option<u64> {
        let state = &mut *self.state.lock();
        state.queue = Waiting::default();
        let busy = state.at_hand.map(|(_, number)| number);
        if busy.is_none() {
            (state.position, state.has_doubted) = (Position::default(), false);
        }
        busy
    }

    /// Returns the record that the actor has had for longer than a time, while others wait.
    #[cfg(feature = "admin")]
    pub(in crate::service::journal) fn slow(&self, longest: Duration) -> Option<u64> {
        let state = self.state.lock();
        // If another one had ended since then, who waits would know.
        let (_, since) =
            state.asker.as_ref().filter(|(by, _)| state.is_awaited && by.is_heard())?;
        let (_, number) = state.at_hand?;
        (now() >= *since + longest).then_some(number)
    }

    /// Returns whether the actor has all that has come.
    pub(in crate::service::journal) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.at_hand.is_none() && state.asker.is_none() && state.queue.is_empty()
    }

    /// Takes the next records; what is left of those before is among them.
    pub(super) fn take(
        &self,
        core: &Core,
        batch: Batch,
        (peer, waiting): (Arc<Peer>, Arc<AtomicUsize>),
        asker: ReplyTo,
    ) {
        // No more than there are records for.
        let formats = batch.formats.iter().take(batch.records.len());
        let decoder = |format: &String| {
            format::check(&core.registry, "", format)?;
            Ok(core.codec(&self.follower, format::wire_name(format)))
        };
        let formats = formats.map(decoder).collect();
        let state = &mut *self.state.lock();
        if let Some((_, number)) = state.at_hand.filter(|_| self.is_shared) {
            // It has one yet that it got before, and that others may have got meanwhile.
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
            // The end of the one at hand would say that these are handled too.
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
            // Who asks again is to know which record it is that takes so long.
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

    /// Gives the actor the next record, unless it has one.
    pub(super) fn go_on(self: &Arc<Self>, core: &Arc<Core>) {
        loop {
            let mut state = self.state.lock();
            // The end of a record may come while it is being delivered, and leads here again.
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

    /// Gives the actor a record; returns the way to it, for the next one.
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
                // It is given again, as soon as there may be room.
                Leftover::Waits(parked) => parked.reject(Reason::MailboxFull),
            });
        });
        let reply = rejected.and_then(|it| Some((it.envelope.reply?, it.why)));
        let Some((reply, why)) = reply else { return Some(way) };
        reply.refuse(why.reason, why.detail.as_deref());
        None
    }

    /// Notes how the record at hand has ended.
    pub(super) fn ended(self: &Arc<Self>, at_hand: &AtHand, how: Result<(), Unhandled>) {
        let Some(followed) = self.followed.upgrade() else { return };
        let mut state = self.state.lock();
        if state.at_hand != Some((at_hand.time, at_hand.number)) {
            return;
        }
        state.at_hand = None;
        // Whatever the actor has made of the error.
        let how = if state.is_undone { Err(undone::unhandled()) } else { how };
        let record = (at_hand.time, at_hand.number);
        let may_make_up = how.is_ok() && self.is_shared && state.is_alone;
        let answer = match how {
            Ok(()) => {
                if !self.is_shared {
                    state.is_made_up |= state.position.has_passed(record);
                    state.position.note(record);
                }
                state.through = at_hand.number;
                // Who asks is to know how far a slow actor is. What is left of the batch stays, and
                // comes again.
                let is_slow =
                    state.asker.as_ref().is_some_and(|(_, since)| now() >= *since + TELL_AFTER);
                if is_slow && self.is_shared {
                    // The journal gives these to whichever member is free.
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

    /// Has it kept how far the actor has come, from time to time: the other side knows that too.
    fn save(&self) {
        let Some(followed) = self.followed.upgrade().filter(|it| it.store.get().is_some()) else {
            return;
        };
        let mut state = self.state.lock();
        // Else it might say so again after a failover has undone what the transaction did.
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
    /// Leaves the first row of records that are not handled, and returns the last one before these;
    /// 0 if none. An answer cannot say more than how far all are handled, so the others come again.
    fn leave_unhandled(&self, records: &mut VecDeque<Record>) -> u64 {
        let is_handled = |record: &Record| self.position.has(record.at());
        let handled = records.iter().take_while(|record| is_handled(record)).count();
        let through = records.drain(..handled).next_back().map_or(0, |record| record.number);
        records.truncate(records.iter().position(is_handled).unwrap_or(records.len()));
        through
    }

    /// Returns whether the journal is to say once more that an actor which has handled nothing
    /// begins here. A following that has ended may have left these records on their way, and
    /// nobody comes with them again; but all before them would count as handled.
    fn doubts(&mut self, first: &Record) -> bool {
        let is_new = self.position.last == (0, 0) && self.at_hand.is_none() && first.number > 1;
        is_new && !std::mem::replace(&mut self.has_doubted, true)
    }

    /// Returns who waits for the batch, and what they are to be told.
    fn answer(&mut self, trouble: Option<Trouble>) -> Option<(ReplyTo, Handled)> {
        let (asker, since) = self.asker.take()?;
        let took = now().saturating_duration_since(since).as_millis();
        let took = u32::try_from(took).unwrap_or(u32::MAX);
        Some((asker, Handled { through: self.through, trouble, took }))
    }

    /// Drops what is of no use without records: an unused peer can be forgotten.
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
        // Read first: what changes from here on is seen at the next record.
        let members = core.gossip.generation();
        let grant = core.route(follower, codec, peer)?;
        Ok(Self { format, grant, members })
    }

    /// Returns whether the peer may still send what it could.
    fn is_open(&self, core: &Core) -> bool {
        !self.grant.is_limited || core.is_present(self.members)
    }
}

/// How long an actor may take for a batch before it is told how far it has come.
const TELL_AFTER: Duration = Duration::from_millis(500);
/// The time between two looks at how far an actor has come that are written.
const SAVE_EVERY: Duration = Duration::from_secs(1);
