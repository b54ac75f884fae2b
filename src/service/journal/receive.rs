//! The receiving side of journal delivery: accepts batches, dispatches each batch to the
//! [`Subscription`] of its actor, and persists the actors' positions.

mod failover;
mod in_flight;
mod subscription;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

pub(super) use self::in_flight::{CommitStatus, InFlightRecord};
pub(super) use self::subscription::Subscription;
use super::MAX_NAME_BYTES;
use super::follow::{FollowError, has_configured_address};
use super::pdu::{Batch, BatchResult, Failure, NamedBatch};
use super::restored::StoredPositions;
use super::subscriptions::{SubscriptionId, Subscriptions};
#[cfg(feature = "admin")]
use super::{follow::STALL_THRESHOLD, source::slow_receiver_message, status::stall_diagnostic};
use crate::address::{Address, UniqueAddress};
use crate::event::Reason;
use crate::format;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::mailbox::sink::DeliverError;
use crate::node::peer::Peer;
use crate::node::{ReplyTo, StartError, hooks};
use crate::store::{
    Position, Record, RecordStamp, SHARED_PREFIX, Store, StoreError, StoredPosition, WriteOp,
    eq_ignoring_term, key_without_term,
};

/// The per-node state of the receiving side: the subscriptions and positions of all local actors.
pub(super) struct JournalReceiver {
    core: Weak<Core>,
    pub(super) cluster: Cluster,
    subscriptions: Mutex<Subscriptions>,
    /// The store for positions. Unset if positions are not persisted.
    store: OnceLock<Store>,
    /// The positions that the store contained at startup, used to detect that the store was
    /// restored from a backup.
    stored_positions: Mutex<StoredPositions>,
    /// The number of saved positions that may be new to the store.
    new_positions: AtomicUsize,
}

/// Starts the service when the node starts.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let receiver = Arc::new(JournalReceiver {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        subscriptions: Mutex::default(),
        store: OnceLock::new(),
        stored_positions: Mutex::default(),
        new_positions: AtomicUsize::new(0),
    });
    core.slots.insert(Arc::clone(&receiver));
    hooks::on_end(core, &receiver, |receiver, registration, _| {
        receiver.subscriptions.lock().remove_actor(registration);
    });
    hooks::service_acceptor(&receiver, |receiver, batch: Batch, from, reply_to| {
        let Some((node, reply_to)) = from.address().zip(reply_to) else { return };
        match receiver.check_unnamed(&batch) {
            Ok(()) => receiver.handle_batch(batch, node, reply_to),
            Err(failure) => send_answer(Some((reply_to, failure.into()))),
        }
    })
}

/// Starts the part of the service that accepts the batches of named followers.
pub(super) fn start_named(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let receiver: Arc<JournalReceiver> = core.slots.get()?;
    hooks::service_acceptor(&receiver, |receiver, NamedBatch { name, batch }, from, reply_to| {
        if let Some((node, reply_to)) = from.address().zip(reply_to) {
            receiver.handle_batch(Batch { name: Some(name), ..batch }, node, reply_to);
        }
    })
}

/// A subscription, and the counter of the queued bytes from the peer that sends its records.
type CountedSubscription = (Arc<Subscription>, Arc<AtomicUsize>);

impl JournalReceiver {
    /// Persists positions in `store` from now on, and loads the positions that the store already
    /// contains.
    pub(super) fn persist_in(self: &Arc<Self>, store: &Store) -> Result<(), StartError> {
        if !self.store.get_or_init(|| store.clone()).ptr_eq(store) {
            return Err(StartError::TwoOffsetStores);
        }
        self.subscriptions.lock().init_cache(store.backend().positions());
        *self.stored_positions.lock() = StoredPositions::load(store);
        Ok(())
    }

    /// Refuses the records of a single follower without a name, if this node has chosen its own
    /// address. The journal keeps the offset of such a follower under that address. The journal's
    /// node checks the host, but cannot see whether a port was chosen.
    fn check_unnamed(&self, batch: &Batch) -> Result<(), Failure> {
        let is_fixed = || self.core.upgrade().is_none_or(|core| has_configured_address(&core));
        if batch.is_shared || batch.records.is_empty() || is_fixed() {
            return Ok(());
        }
        let actor = batch.follower.chars().take(MAX_NAME_BYTES).collect();
        let why = Some(FollowError::Unnamed { actor }.to_string());
        Err(Failure { reason: Reason::NotAccepted, why })
    }

    /// Handles a batch from another node or from this node. If positions are in a shared store and
    /// the actor's position is not cached, reads the position first.
    fn handle_batch(self: &Arc<Self>, batch: Batch, from: &Address, reply_to: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        if batch.records.is_empty() && !batch.is_shared {
            return send_answer(Some((reply_to, self.reset_position(&core, &batch))));
        }
        // An empty shared batch queries the actor's position as a single follower.
        let batch = Batch { is_shared: batch.is_shared && !batch.records.is_empty(), ..batch };
        let Some((store, id)) = self.position_to_read(&core, &batch) else {
            return self.dispatch_batch(batch, from, reply_to);
        };
        let receiver = Arc::clone(self);
        let from = from.clone();
        let task_core = Arc::clone(&core);
        core.tasks.spawn(async move {
            let node = task_core.address().clone();
            let retried = batch.records.first().filter(|_| batch.is_shared).map(Record::stamp);
            let reader = store.clone();
            let loader = Arc::clone(&receiver);
            let load = move || match retried {
                Some(record) => loader.load_skipping_position(&reader, &id, &node, record),
                None => loader.load_position(&reader, &id.key, &node),
            };
            match store.run_blocking(&task_core, load).await {
                Some(Ok(())) => receiver.dispatch_batch(batch, &from, reply_to),
                Some(Err(error)) => {
                    let reason = Reason::MailboxFull;
                    let detail = Some(error.to_string());
                    send_answer(Some((reply_to, Failure { reason, why: detail }.into())));
                }
                None => reply_to.fail(Reason::NodeStopped),
            }
        });
    }

    /// Reads a position from a shared store into the cache.
    fn load_position(
        &self,
        store: &Store,
        key: &Arc<str>,
        node: &Address,
    ) -> Result<(), StoreError> {
        let StoredPosition { last, gaps, exact } =
            store.backend().position(&key_with_node(key, node))?;
        if let Some((any_term_key, number)) = key_without_term(key).zip(exact) {
            self.stored_positions.lock().insert(any_term_key, number);
        }
        self.subscriptions.lock().cache_position(key, Position { last, gaps });
        Ok(())
    }

    /// Caches the position that has skipped a retried record, so that the retry can close the gap.
    /// A retry does not name the term of its record.
    fn load_skipping_position(
        &self,
        store: &Store,
        retry: &SubscriptionId,
        node: &Address,
        record: RecordStamp,
    ) -> Result<(), StoreError> {
        let key = retry.key.strip_prefix(SHARED_PREFIX).unwrap_or(&retry.key);
        let found = store.backend().first_position_past(&key_with_node(key, node), record)?;
        let term = found.as_ref().and_then(|found| found.get(..32));
        let Some((term, rest)) = term.zip(key.get(32..)) else { return Ok(()) };
        let id = SubscriptionId { actor: retry.actor, key: [term, rest].concat().into() };
        if self.subscriptions.lock().knows_position(&id) {
            return Ok(());
        }
        self.load_position(store, &id.key, node)
    }

    /// Resets the position of an actor that is new to a journal. A persisted position is kept,
    /// because the actor has really handled those records.
    fn reset_position(&self, core: &Core, batch: &Batch) -> BatchResult {
        let busy = subscription_id(core, batch).map(|id| match self.store.get() {
            Some(_) => None,
            None => self.subscriptions.lock().reset_position(&id),
        });
        match busy {
            Ok(None) => BatchResult { through: 0, failure: None, elapsed_ms: 0 },
            Ok(Some(number)) => Failure::busy(number, None).into(),
            Err(failure) => failure.into(),
        }
    }

    /// Notes that an actor has handled a record from a shared batch. The record may be a retried
    /// parked record, which closes a gap in the actor's position.
    fn fill_gap(&self, subscription: &Subscription, record: RecordStamp) {
        let key = subscription.key.strip_prefix(SHARED_PREFIX).unwrap_or(&subscription.key);
        let updated = self.subscriptions.lock().fill_gap(subscription.actor, key, record);
        let Some((key, position)) = updated else { return };
        if self.store.get().is_some_and(|store| store.capabilities().may_lose_commits) {
            // A failover may have undone the rest of the position, which must then stay undone.
            self.save_after(&key, Position::only(record), record.number);
        } else {
            self.save(&key, position);
        }
    }

    /// Schedules a write of an actor's position. Returns `false` if positions are not persisted or
    /// the store is too busy.
    fn save(&self, key: &Arc<str>, position: Position) -> bool {
        self.save_after(key, position, 0)
    }

    /// Like [`save`](Self::save), but a shared store skips the write unless the stored position has
    /// reached the record `previous_committed`.
    fn save_after(&self, key: &Arc<str>, position: Position, previous_committed: u64) -> bool {
        let Position { last: RecordStamp { time, number }, gaps } = position;
        let Some(store) = self.store.get() else { return false };
        let core = self.core.upgrade();
        let key =
            core.map_or_else(|| Arc::clone(key), |core| stored_key(store, key, core.address()));
        store.try_write(WriteOp::SetPosition {
            key,
            time,
            number,
            gaps,
            is_first: false,
            previous_committed,
        })
    }

    /// Counts a new position. After every `POSITIONS_PER_TRIM` new positions, asks the store to
    /// trim the positions of actors that have too many.
    fn count_position(&self) {
        let is_due =
            (self.new_positions.fetch_add(1, Ordering::Relaxed) + 1) % POSITIONS_PER_TRIM == 0;
        let Some(store) = self.store.get().filter(|_| is_due) else { return };
        store.try_write(WriteOp::Trim);
        if !store.capabilities().is_shared {
            let stored = store.backend().positions();
            self.subscriptions.lock().trim_cache(&stored);
        }
    }

    /// Returns whether positions are persisted in a local store that has no position for `key` in
    /// any term.
    fn is_new_to_store(&self, key: &str) -> bool {
        let local_store = self.store.get().filter(|store| !store.capabilities().is_shared);
        local_store.is_some_and(|store| {
            !store.backend().positions().keys().any(|known| eq_ignoring_term(known, key))
        })
    }

    /// Returns a diagnostic for each actor that has spent too long on a record, worded like the
    /// diagnostic on the journal's node.
    #[cfg(feature = "admin")]
    pub(super) fn slow_actors(&self, core: &Core) -> Vec<crate::diagnostic::Diagnostic> {
        let slow = self.subscriptions.lock().slow_subscriptions(STALL_THRESHOLD);
        let to_diagnostic = |(subscription, number): (Arc<Subscription>, u64)| {
            let actor = format!("{}{}", core.address(), subscription.follower);
            let journal = subscription.key.split('\0').nth(1).unwrap_or_default();
            stall_diagnostic(
                journal,
                &actor,
                number,
                &slow_receiver_message("the actor", STALL_THRESHOLD),
            )
            .with_detail("other records are waiting")
        };
        slow.into_iter().map(to_diagnostic).collect()
    }

    /// Returns the shared store and the subscription if the actor's position must be read before
    /// the batch is handled.
    fn position_to_read(&self, core: &Core, batch: &Batch) -> Option<(Store, SubscriptionId)> {
        let store = self.store.get().filter(|store| store.capabilities().is_shared)?;
        let id = subscription_id(core, batch).ok()?;
        let is_needed = if batch.is_shared {
            batch.is_retry()
        } else {
            !self.subscriptions.lock().knows_position(&id)
        };
        is_needed.then(|| (store.clone(), id))
    }

    fn dispatch_batch(self: &Arc<Self>, batch: Batch, from: &Address, reply_to: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        if batch.records.is_empty() {
            let position = |id| self.subscriptions.lock().position(&id).last.number;
            let answer = subscription_id(&core, &batch).map(position);
            return send_answer(Some((
                reply_to,
                answer.map_or_else(BatchResult::from, BatchResult::in_term),
            )));
        }
        let Some(peer) = core.peers.get(from) else {
            return reply_to.fail(Reason::OutboxFull);
        };
        match self.subscription(&core, &batch, &peer) {
            Ok(Some((subscription, queued_bytes)))
                if queued_bytes.load(Ordering::Relaxed) < MAX_QUEUED_BYTES =>
            {
                subscription.accept_batch(&core, batch, peer, queued_bytes, reply_to);
                subscription.deliver_next(&core);
            }
            Ok(_) => reply_to.fail(Reason::OutboxFull),
            Err(refusal) => send_answer(Some((reply_to, refusal))),
        }
    }

    /// Finds or creates the subscription for a batch, and returns it with the peer's counter of
    /// queued bytes. Returns `None` if the peer has reached its limit of subscriptions.
    ///
    /// A batch that the peer may not send, or that the actor does not accept, leaves no state on
    /// this node.
    fn subscription(
        self: &Arc<Self>,
        core: &Arc<Core>,
        batch: &Batch,
        peer: &Arc<Peer>,
    ) -> Result<Option<CountedSubscription>, BatchResult> {
        let id = subscription_id(core, batch)?;
        let known = self.subscriptions.lock().find(&peer.address, &id);
        let subscription = match known {
            Some(subscription) => {
                self.check_restored(batch, peer, &id, &subscription.position())?;
                Some(subscription)
            }
            None => self.subscribe(core, batch, peer, id)?,
        };
        Ok(subscription.zip(self.subscriptions.lock().queued_bytes(&peer.address)))
    }

    /// Creates a subscription, provided that the actor accepts the first unhandled record of the
    /// batch.
    fn subscribe(
        self: &Arc<Self>,
        core: &Arc<Core>,
        batch: &Batch,
        peer: &Arc<Peer>,
        id: SubscriptionId,
    ) -> Result<Option<Arc<Subscription>>, BatchResult> {
        let position = self.subscriptions.lock().cached_position(&id.key);
        let next = batch.records.iter().find(|record| !position.contains(record.stamp()));
        let first = next.or(batch.records.last()).ok_or(Failure::new(Reason::Malformed))?;
        let format = batch.formats.get(usize::from(first.format));
        let codec =
            format.and_then(|format| core.codec(&batch.follower, format::wire_name(format)));
        let to_failure = |error: DeliverError| Failure { reason: error.reason, why: error.detail };
        core.route(&batch.follower, codec, peer).map_err(to_failure)?;
        self.check_restored(batch, peer, &id, &position)?;
        let may_have_lost =
            position.last == RecordStamp::NONE && first.number > 1 && !batch.is_shared;
        let subscription = Subscription::new(
            Arc::downgrade(self),
            id.clone(),
            &batch.follower,
            batch.is_shared,
            position,
        );
        subscription.state.lock().has_new_store = may_have_lost && self.is_new_to_store(&id.key);
        let subscription = Arc::new(subscription);
        let mut subscriptions = self.subscriptions.lock();
        if !subscriptions.knows_peer(&peer.address) {
            // The entries of a node outlast its peer, because its journal may return elsewhere.
            subscriptions
                .remove_peers(|known| known.is_nowhere() && core.peers.get(known).is_none());
            subscriptions.limit_disconnected(|known| core.live_incarnation(known).is_none());
        }
        Ok(subscriptions.add(&peer.address, id, Arc::clone(&subscription)).then_some(subscription))
    }

    /// Fails if the actor's store was restored and the actor may lack records that precede the
    /// batch.
    fn check_restored(
        &self,
        batch: &Batch,
        peer: &Peer,
        id: &SubscriptionId,
        position: &Position,
    ) -> Result<(), BatchResult> {
        let next = batch.records.iter().find(|record| !position.contains(record.stamp()));
        let Some(next) = next.filter(|_| !batch.is_shared) else { return Ok(()) };
        let from = peer.view().peer.as_ref().map(UniqueAddress::uid);
        let subscriptions = self.subscriptions.lock();
        let last_in = |key: &Arc<str>| {
            let id = SubscriptionId { actor: id.actor, key: Arc::clone(key) };
            subscriptions.position(&id).last.number
        };
        self.stored_positions.lock().check(from, &id.key, next.number, last_in)
    }
}

/// Returns the actor's registration number and the subscription key for a batch.
fn subscription_id(core: &Core, batch: &Batch) -> Result<SubscriptionId, Failure> {
    let Batch { source, journal, follower, name, .. } = batch;
    if journal.len().max(name.as_ref().map_or(0, String::len)) > MAX_NAME_BYTES {
        return Err(Failure::new(Reason::Malformed));
    }
    let missing = || {
        if core.directory.is_closing() {
            Failure::new(Reason::NodeStopped)
        } else {
            Failure::new(Reason::UnknownPath)
        }
    };
    let actor = core.directory.registered(follower).ok_or_else(missing)?;
    let key = format!("{source:032x}\0{journal}\0{follower}");
    // A file belongs to this node, so its positions need no name and keep their keys.
    let has_file = || {
        let receiver: Option<Arc<JournalReceiver>> = core.slots.get();
        receiver.is_some_and(|it| it.store.get().is_some_and(|it| !it.capabilities().is_shared))
    };
    let key = match name {
        Some(name) if !has_file() => key_with_name(&key, name),
        _ => key,
    };
    let key = if batch.is_shared { format!("{SHARED_PREFIX}{key}") } else { key };
    Ok(SubscriptionId { actor: actor.number, key: key.into() })
}

/// Returns the key under which `store` keeps a position. In a shared store, the key includes the
/// node's address unless the follower is named, because other nodes may have an actor at the same
/// local path.
fn stored_key(store: &Store, key: &Arc<str>, node: &Address) -> Arc<str> {
    if store.capabilities().is_shared { key_with_node(key, node).into() } else { Arc::clone(key) }
}

fn key_with_name(key: &str, name: &str) -> String {
    if key.contains(NAME_SEPARATOR) { key.to_owned() } else { [key, NAME_SEPARATOR, name].concat() }
}

fn key_with_node(key: &str, node: &Address) -> String {
    if key.contains(NAME_SEPARATOR) { key.to_owned() } else { format!("{key}\0{node}") }
}

fn send_answer(answer: Option<(ReplyTo, BatchResult)>) {
    if let Some((reply_to, result)) = answer {
        // If the answer is lost, the journal's node sends the batch again.
        reply_to.reply_from_service(&result);
    }
}

/// Precedes the name of a named follower in a key.
const NAME_SEPARATOR: &str = "\0named ";
/// The number of queued record bytes per peer at which further batches are refused.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The number of new positions between two trims. Each trim reads all positions.
pub(super) const POSITIONS_PER_TRIM: usize = 1_024;

#[cfg(all(test, feature = "tcp"))]
mod tests {
    use std::time::Duration;

    use super::super::pdu::Bytes;
    use super::*;
    use crate::Node;
    use crate::node::{Context, Peers, RemoteRef};
    use crate::transport::InProcessNetwork;

    fn batch(journal: &str, follower: &str, format: &str) -> Batch {
        let journal = journal.to_owned();
        let follower = follower.to_owned();
        let record = Record { number: 1, time: 1, format: 0, message: Bytes(vec![5]) };
        let formats = vec![format.to_owned()];
        let records = vec![record];
        Batch { source: 7, journal, follower, is_shared: false, formats, records, name: None }
    }

    fn fixed_node() -> crate::node::NodeBuilder {
        Node::builder("Test").transport(InProcessNetwork::new()).listen("mem://node:1")
    }

    #[tokio::test]
    async fn subscription_exists_only_for_accepted_batch_until_actor_stops() {
        let network = InProcessNetwork::new();
        let node = |at| Node::builder("Test").transport(network.clone()).listen(at).start();
        let receiving_node = node("mem://receiver:1").await.unwrap();
        let sending_node = node("mem://sender:1").await.unwrap();
        let handler = async |_: u64, _: &mut Context| {};
        let actor = receiving_node.spawn("/user/open", handler).unwrap();
        let members = receiving_node.actor::<u64, _>("/user/members", handler).accept::<u64>();
        members.only_from(Peers::Members).spawn().unwrap();
        let receiver: Arc<JournalReceiver> = receiving_node.core().slots.get().unwrap();
        let service = RemoteRef::to_service(
            sending_node.core(),
            "/system/journal",
            &receiving_node.address(),
        )
        .unwrap();
        let u64_format = "bincode:tellwire.v1.u64";
        let empty_batch = |is_shared| Batch {
            is_shared,
            records: Vec::new(),
            ..batch("j", "/user/open", u64_format)
        };
        for (refused, reason) in [
            (batch("j", "/user/nobody", u64_format), Reason::UnknownPath),
            (batch("j", "/user/members", u64_format), Reason::NotAccepted),
            (batch("j", "/user/open", "bincode:tellwire.v1.String"), Reason::NotAccepted),
            (batch("j", "/user/open", "bincode:a.v1.Unknown"), Reason::UnknownManifest),
            (batch(&"j".repeat(MAX_NAME_BYTES + 1), "/user/open", u64_format), Reason::Malformed),
            (empty_batch(true), Reason::NotAccepted),
        ] {
            let answer: BatchResult = service.ask(&refused, TIMEOUT).await.unwrap();
            assert_eq!((answer.through, answer.failure.unwrap().reason), (0, reason));
            assert_eq!(receiver.subscriptions.lock().len(), 0);
        }
        let answer: BatchResult = service.ask(&empty_batch(false), TIMEOUT).await.unwrap();
        assert_eq!((answer.through, answer.failure), (0, None), "resetting the position succeeds");
        assert_eq!(receiver.subscriptions.lock().len(), 0);
        let answer: BatchResult =
            service.ask(&batch("j", "/user/open", u64_format), TIMEOUT).await.unwrap();
        assert_eq!((answer.through, answer.failure), (1, None));
        assert_eq!(receiver.subscriptions.lock().len(), 1);
        actor.stop();
        actor.stopped().await;
        while receiver.subscriptions.lock().len() > 0 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn records_of_restored_journal_are_new_despite_earlier_clock_skew() {
        let node = fixed_node().start().await.unwrap();
        let handled = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&handled);
        let handler = async |handled: &mut Arc<AtomicUsize>, _: u64, _: &mut Context| {
            handled.fetch_add(1, Ordering::Relaxed);
        };
        node.spawn_with("/user/open", count, handler).unwrap();
        let service = RemoteRef::to_service(node.core(), "/system/journal", &node.address());
        let u64_format = "bincode:tellwire.v1.u64";
        // The second record is appended while the clock is ahead, and is then lost.
        let records = [(10, 1), (900, 2), (10, 1), (900, 2), (20, 2), (30, 3), (20, 2)];
        let mut is_new = Vec::new();
        for (time, number) in records {
            let mut batch = batch("j", "/user/open", u64_format);
            (batch.records[0].time, batch.records[0].number) = (time, number);
            let before = handled.load(Ordering::Relaxed);
            let answer: BatchResult = service.as_ref().unwrap().ask(&batch, TIMEOUT).await.unwrap();
            assert_eq!((answer.through, answer.failure), (number, None));
            is_new.push(handled.load(Ordering::Relaxed) > before);
        }
        assert_eq!(is_new, [true, true, false, false, true, true, false]);
    }

    #[tokio::test]
    async fn undecodable_record_is_reported_with_details() {
        let node = fixed_node().start().await.unwrap();
        node.spawn("/user/open", async |_: String, _: &mut Context| {}).unwrap();
        let service = RemoteRef::to_service(node.core(), "/system/journal", &node.address());
        let truncated = batch("j", "/user/open", "bincode:tellwire.v1.String");
        let answer: BatchResult = service.unwrap().ask(&truncated, TIMEOUT).await.unwrap();
        let message = answer.failure.unwrap().to_string();
        assert!(message.starts_with("undecodable payload: "), "{message}");
    }

    /// A batch that does not start at record 1 is either left over from a stopped follower, or
    /// legitimately resumes delivery to an actor without a position store.
    #[tokio::test]
    async fn new_actor_starts_after_first_record_only_if_batch_is_resent() {
        let node = fixed_node().start().await.unwrap();
        let service = RemoteRef::to_service(node.core(), "/system/journal", &node.address());
        let batch_from = |journal: &str, first: u64| {
            let mut batch = batch(journal, "/user/open", "bincode:tellwire.v1.u64");
            (batch.records[0].time, batch.records[0].number) = (first, first);
            batch
        };
        node.spawn("/user/open", async |_: u64, _: &mut Context| {}).unwrap();
        for (journal, first, through, is_accepted) in [
            ("forgotten", 301, 300, false),
            ("forgotten", 1, 1, true),
            ("forgotten", 301, 301, true),
            ("old", 301, 300, false),
            ("old", 301, 301, true),
            ("old", 303, 303, true),
        ] {
            let answer = service.as_ref().unwrap().ask(&batch_from(journal, first), TIMEOUT).await;
            let BatchResult { failure, through: reported, .. } = answer.unwrap();
            assert_eq!((reported, failure.is_none()), (through, is_accepted), "{journal}, {first}");
        }
    }

    #[tokio::test]
    async fn positions_trimmed_from_store_are_evicted_from_cache() {
        let builder = Node::builder("Test").listen("tcp://127.0.0.1:0");
        let node = builder.offset_store(&Store::in_memory()).start().await.unwrap();
        let receiver: Arc<JournalReceiver> = node.core().slots.get().unwrap();
        let last = RecordStamp { time: 1, number: 1 };
        receiver.subscriptions.lock().cache_position(&"gone".into(), Position::at(last));
        let cached = || receiver.subscriptions.lock().cached_position("gone").last;
        for _ in 1..POSITIONS_PER_TRIM {
            receiver.count_position();
        }
        assert_eq!(cached(), last);
        receiver.count_position();
        assert_eq!(cached(), RecordStamp::NONE);
    }

    #[tokio::test]
    async fn subscriptions_of_disconnected_peers_are_evicted_over_limit() {
        let node = fixed_node().start().await.unwrap();
        node.spawn("/user/open", async |_: u64, _: &mut Context| {}).unwrap();
        let core = node.core();
        let mut counts = Vec::new();
        let receiver: Arc<JournalReceiver> = core.slots.get().unwrap();
        for port in 1..=10 {
            let peer = core.peer(&format!("mem://Test@gone:{port}").parse().unwrap()).unwrap();
            for number in 0..4_000 {
                let name = format!("{port}.{number}");
                let batch = batch(&name, "/user/open", "bincode:tellwire.v1.u64");
                assert!(receiver.subscription(core, &batch, &peer).unwrap().is_some());
            }
            counts.push(receiver.subscriptions.lock().len());
        }
        assert_eq!(counts[8..], [36_000, 4_000]);
    }

    const TIMEOUT: Duration = Duration::from_secs(60);
}
