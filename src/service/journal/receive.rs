//! The receiving side of journal delivery: accepts batches, dispatches each batch to the
//! [`Subscription`] of its actor, and persists the actors' positions.

mod failover;
mod in_flight;
mod subscription;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

pub(super) use self::in_flight::{AtHand, Noted};
pub(super) use self::subscription::Subscription;
use super::MAX_NAME;
use super::pdu::{Batch, Handled, Trouble};
use super::restored::Remembered;
use super::subscriptions::{Place, Subscriptions};
#[cfg(feature = "admin")]
use super::{follow::SLOW, source::still_has, status::stalled};
use crate::address::{Address, UniqueAddress};
use crate::event::Reason;
use crate::format;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::mailbox::sink::DeliverError;
use crate::node::peer::Peer;
use crate::node::{ReplyTo, hooks};
use crate::store::{Position, Step, Store, is_of_any_term, of_any_term};

/// The per-node state of the receiving side: the subscriptions and positions of all local actors.
pub(super) struct Followed {
    core: Weak<Core>,
    pub(super) cluster: Cluster,
    subscriptions: Mutex<Subscriptions>,
    /// The store for positions. Unset if positions are not persisted.
    store: OnceLock<Store>,
    /// The positions that the store contained at startup, used to detect that the store was
    /// restored from a backup.
    remembered: Mutex<Remembered>,
    /// The number of saved positions that may be new to the store.
    new_positions: AtomicUsize,
}

/// Starts the service when the node starts.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let followed = Arc::new(Followed {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        subscriptions: Mutex::default(),
        store: OnceLock::new(),
        remembered: Mutex::default(),
        new_positions: AtomicUsize::new(0),
    });
    core.slots.put(Arc::clone(&followed));
    hooks::on_end(core, &followed, |followed, registration, _| {
        followed.subscriptions.lock().forget_actor(registration);
    });
    hooks::takes(&followed, |followed, batch, from, asker| {
        if let Some((node, asker)) = from.address().zip(asker) {
            followed.take(batch, node, asker);
        }
    })
}

/// A subscription, and the counter of the queued bytes from the peer that sends its records.
type Counted = (Arc<Subscription>, Arc<AtomicUsize>);

impl Followed {
    /// Persists positions in `store` from now on, and loads the positions that the store already
    /// contains.
    pub(super) fn keep_in(self: &Arc<Self>, store: &Store) {
        self.subscriptions.lock().keep(store.tables().handled());
        *self.remembered.lock() = Remembered::of(store);
        if self.store.set(store.clone()).is_err() {
            tracing::warn!("the positions of this node are kept in another store already");
        }
    }

    /// Handles a batch from another node or from this node. If positions are in a shared store and
    /// the actor's position is not cached, reads the position first.
    fn take(self: &Arc<Self>, batch: Batch, from: &Address, asker: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        if batch.records.is_empty() && !batch.is_shared {
            return send(Some((asker, self.begin_anew(&core, &batch))));
        }
        // An empty shared batch queries the actor's position as a single follower.
        let batch = Batch { is_shared: batch.is_shared && !batch.records.is_empty(), ..batch };
        let Some((store, key)) = self.position_to_read(&core, &batch) else {
            return self.take_known(batch, from, asker);
        };
        let (followed, from, at) = (Arc::clone(self), from.clone(), Arc::clone(&core));
        core.tasks.spawn(async move {
            let whole = whole_key(&key, at.address());
            let reader = store.clone();
            let read = move || reader.tables().shared().map(|shared| shared.position(&whole));
            let (position, exact) = match store.block(&at, read).await.flatten() {
                Some(Ok(position)) => position,
                Some(Err(error)) => {
                    let (reason, why) = (Reason::MailboxFull, Some(error.to_string()));
                    return send(Some((asker, Trouble { reason, why }.into())));
                }
                None => return asker.fail(Reason::NodeStopped),
            };
            let exact = exact.and_then(|number| Some((of_any_term(&key)?, number)));
            exact.into_iter().for_each(|(place, number)| {
                followed.remembered.lock().remember(place, number);
            });
            followed.subscriptions.lock().note_kept(&key, position);
            followed.take_known(batch, &from, asker);
        });
    }

    /// Resets the position of an actor that is new to a journal. A persisted position is kept,
    /// because the actor has really handled those records.
    fn begin_anew(&self, core: &Core, batch: &Batch) -> Handled {
        let busy = place_of(core, batch).map(|place| match self.store.get() {
            Some(_) => None,
            None => self.subscriptions.lock().begin_anew(&place),
        });
        match busy {
            Ok(None) => Handled { through: 0, trouble: None, took: 0 },
            Ok(Some(number)) => Trouble::busy(number, None).into(),
            Err(trouble) => trouble.into(),
        }
    }

    /// Notes that an actor has handled a record from a shared batch. The record may be a retried
    /// parked record, which closes a gap in the actor's position.
    fn make_up(&self, of: &Subscription, record: (u64, u64)) {
        let key = of.key.strip_prefix(SHARED).unwrap_or(&of.key);
        let made_up = self.subscriptions.lock().make_up((of.actor, key), record);
        // A shared store keeps no gaps, and a failover may have undone the rest of the position.
        let keeps_gaps = self.store.get().is_some_and(|store| store.tables().shared().is_none());
        if let Some((key, position)) = made_up.filter(|_| keeps_gaps) {
            self.save(&key, position);
        }
    }

    /// Schedules a write of an actor's position. Returns `false` if positions are not persisted or
    /// the store is too busy.
    fn save(&self, key: &Arc<str>, Position { last: (time, number), gaps }: Position) -> bool {
        let Some(store) = self.store.get() else { return false };
        let core = self.core.upgrade();
        let key = core.map_or_else(|| Arc::clone(key), |core| key_in(store, key, core.address()));
        store.write_later(Step::Handled { key, time, number, gaps, is_first: false, behind: 0 })
    }

    /// Counts a new position. After every `TRIM_EVERY` new positions, asks the store to trim the
    /// positions of actors that have too many.
    fn count_position(&self) {
        let is_due = (self.new_positions.fetch_add(1, Ordering::Relaxed) + 1) % TRIM_EVERY == 0;
        let Some(store) = self.store.get().filter(|_| is_due) else { return };
        store.write_later(Step::Trim);
        if store.tables().shared().is_none() {
            let stored = store.tables().handled();
            self.subscriptions.lock().keep_no_more_than(&stored);
        }
    }

    /// Returns whether positions are persisted in a local store that has no position for `key` in
    /// any term.
    fn has_new_store(&self, key: &str) -> bool {
        let own = self.store.get().filter(|store| store.tables().shared().is_none());
        own.is_some_and(|store| {
            !store.tables().handled().keys().any(|known| is_of_any_term(known, key))
        })
    }

    /// Returns a diagnostic for each actor that has spent too long on a record, worded like the
    /// diagnostic on the journal's node.
    #[cfg(feature = "admin")]
    pub(super) fn slow(&self, core: &Core) -> Vec<crate::diagnostic::Diagnostic> {
        let slow = self.subscriptions.lock().slow(SLOW);
        let line = |(subscription, number): (Arc<Subscription>, u64)| {
            let actor = format!("{}{}", core.address(), subscription.follower);
            let journal = subscription.key.split('\0').nth(1).unwrap_or_default();
            stalled(journal, &actor, number, &still_has("its actor", SLOW))
                .with_detail("others wait")
        };
        slow.into_iter().map(line).collect()
    }

    /// Returns the shared store and the key if the actor's position must be read before the batch
    /// is handled.
    fn position_to_read(&self, core: &Core, batch: &Batch) -> Option<(Store, Arc<str>)> {
        let store = self.store.get().filter(|store| store.tables().shared().is_some())?;
        let place = place_of(core, batch).ok().filter(|_| !batch.is_shared)?;
        let is_known = self.subscriptions.lock().knows_position(&place);
        (!is_known).then(|| (store.clone(), place.1))
    }

    fn take_known(self: &Arc<Self>, batch: Batch, from: &Address, asker: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        if batch.records.is_empty() {
            let position = |place| self.subscriptions.lock().position(&place).last.1;
            let answer = place_of(&core, &batch).map(position);
            return send(Some((asker, answer.map_or_else(Handled::from, Handled::in_term))));
        }
        let Some(peer) = core.peers.get(from) else {
            return asker.fail(Reason::OutboxFull);
        };
        match self.subscription(&core, &batch, &peer) {
            Ok(Some((subscription, waiting))) if waiting.load(Ordering::Relaxed) < MOST_WAITING => {
                subscription.take(&core, batch, (peer, waiting), asker);
                subscription.go_on(&core);
            }
            Ok(_) => asker.fail(Reason::OutboxFull),
            Err(refused) => send(Some((asker, refused))),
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
    ) -> Result<Option<Counted>, Handled> {
        let place = place_of(core, batch)?;
        let known = self.subscriptions.lock().find(&peer.address, &place);
        let subscription = match known {
            Some(subscription) => {
                self.check_lack(batch, peer, &place, &subscription.position())?;
                Some(subscription)
            }
            None => self.begin(core, batch, peer, place)?,
        };
        Ok(subscription.zip(self.subscriptions.lock().waiting(&peer.address)))
    }

    /// Creates a subscription, provided that the actor accepts the first unhandled record of the
    /// batch.
    fn begin(
        self: &Arc<Self>,
        core: &Arc<Core>,
        batch: &Batch,
        peer: &Arc<Peer>,
        place: Place,
    ) -> Result<Option<Arc<Subscription>>, Handled> {
        let position = self.subscriptions.lock().kept(&place.1);
        let next = batch.records.iter().find(|record| !position.has(record.at()));
        let first = next.or(batch.records.last()).ok_or(Trouble::of(Reason::Malformed))?;
        let format = batch.formats.get(usize::from(first.format));
        let codec =
            format.and_then(|format| core.codec(&batch.follower, format::wire_name(format)));
        let refused = |error: DeliverError| Trouble { reason: error.reason, why: error.detail };
        core.route(&batch.follower, codec, peer).map_err(refused)?;
        self.check_lack(batch, peer, &place, &position)?;
        let may_have_lost = position.last == (0, 0) && first.number > 1 && !batch.is_shared;
        let followed = (Arc::downgrade(self), place.clone());
        let subscription = Subscription::new(followed, &batch.follower, batch.is_shared, position);
        subscription.state.lock().has_new_store = may_have_lost && self.has_new_store(&place.1);
        let (subscription, mut subscriptions) = (Arc::new(subscription), self.subscriptions.lock());
        if !subscriptions.knows(&peer.address) {
            subscriptions.forget_peers(|known| core.peers.get(known).is_none());
            subscriptions.limit_absent(|known| core.live_incarnation(known).is_none());
        }
        Ok(subscriptions
            .add(&peer.address, place, Arc::clone(&subscription))
            .then_some(subscription))
    }

    /// Fails if the actor's store was restored and the actor may lack records that precede the
    /// batch.
    fn check_lack(
        &self,
        batch: &Batch,
        peer: &Peer,
        (actor, key): &Place,
        position: &Position,
    ) -> Result<(), Handled> {
        let next = batch.records.iter().find(|record| !position.has(record.at()));
        let Some(next) = next.filter(|_| !batch.is_shared) else { return Ok(()) };
        let from = peer.view().peer.as_ref().map(UniqueAddress::uid);
        let subscriptions = self.subscriptions.lock();
        let last_in = |key: &Arc<str>| subscriptions.position(&(*actor, Arc::clone(key))).last.1;
        self.remembered.lock().check((from, key), next.number, last_in)
    }
}

/// Returns the actor's registration number and the subscription key for a batch.
fn place_of(core: &Core, batch: &Batch) -> Result<Place, Trouble> {
    let Batch { source, journal, follower, .. } = batch;
    if journal.len() > MAX_NAME {
        return Err(Trouble::of(Reason::Malformed));
    }
    let missing = || match core.directory.is_closing() {
        true => Trouble::of(Reason::NodeStopped),
        false => Trouble::of(Reason::UnknownPath),
    };
    let actor = core.directory.registered(follower).ok_or_else(missing)?;
    let key = format!("{source:032x}\0{journal}\0{follower}");
    let key = if batch.is_shared { format!("{SHARED}{key}") } else { key };
    Ok((actor.number, key.into()))
}

/// Returns the key under which `store` keeps a position. In a shared store, the key includes the
/// node's address, because other nodes may have an actor at the same local path.
fn key_in(store: &Store, key: &Arc<str>, node: &Address) -> Arc<str> {
    match store.tables().shared() {
        Some(_) => whole_key(key, node).into(),
        None => Arc::clone(key),
    }
}

fn whole_key(key: &str, node: &Address) -> String {
    format!("{key}\0{node}")
}

fn send(answer: Option<(ReplyTo, Handled)>) {
    if let Some((asker, handled)) = answer {
        // If the answer is lost, the journal's node sends the batch again.
        asker.answer(&handled);
    }
}

/// The key prefix of a subscription whose records the actor shares with other actors.
const SHARED: &str = "shared\0";
/// The number of queued record bytes per peer at which further batches are refused.
const MOST_WAITING: usize = 64 << 20;
/// The number of new positions between two trims. Each trim reads all positions.
pub(super) const TRIM_EVERY: usize = 1_024;

#[cfg(all(test, feature = "tcp"))]
mod tests {
    use std::time::Duration;

    use super::super::pdu::Bytes;
    use super::*;
    use crate::Node;
    use crate::node::{Context, Peers, RemoteRef};
    use crate::store::Record;

    fn batch(journal: &str, follower: &str, format: &str) -> Batch {
        let (journal, follower) = (journal.to_owned(), follower.to_owned());
        let record = Record { number: 1, time: 1, format: 0, message: Bytes(vec![5]) };
        let (formats, records) = (vec![format.to_owned()], vec![record]);
        Batch { source: 7, journal, follower, is_shared: false, formats, records }
    }

    #[tokio::test]
    async fn only_a_journal_that_an_actor_takes_leaves_something_here_and_as_long_as_that_lives() {
        let node = || Node::builder("Test").listen("tcp://127.0.0.1:0").start();
        let (here, there) = (node().await.unwrap(), node().await.unwrap());
        let take = async |_: u64, _: &mut Context| {};
        let actor = here.spawn("/user/open", take).unwrap();
        let members = here.actor::<u64, _>("/user/members", take).accept::<u64>();
        members.only_from(Peers::Members).spawn().unwrap();
        let followed: Arc<Followed> = here.core().slots.get().unwrap();
        let service =
            RemoteRef::to_service(there.core(), "/system/journal", &here.address()).unwrap();
        let number = "bincode:tellwire.v1.u64";
        let none = |is_shared| Batch {
            is_shared,
            records: Vec::new(),
            ..batch("j", "/user/open", number)
        };
        for (refused, why) in [
            (batch("j", "/user/nobody", number), Reason::UnknownPath),
            (batch("j", "/user/members", number), Reason::NotAccepted),
            (batch("j", "/user/open", "bincode:tellwire.v1.String"), Reason::NotAccepted),
            (batch("j", "/user/open", "bincode:a.v1.Unknown"), Reason::UnknownManifest),
            (batch(&"j".repeat(MAX_NAME + 1), "/user/open", number), Reason::Malformed),
            (none(true), Reason::NotAccepted),
        ] {
            let answer: Handled = service.ask(&refused, TIME).await.unwrap();
            assert_eq!((answer.through, answer.trouble.unwrap().reason), (0, why));
            assert_eq!(followed.subscriptions.lock().len(), 0);
        }
        let answer: Handled = service.ask(&none(false), TIME).await.unwrap();
        assert_eq!((answer.through, answer.trouble), (0, None), "it is new to the journal");
        assert_eq!(followed.subscriptions.lock().len(), 0);
        let answer: Handled = service.ask(&batch("j", "/user/open", number), TIME).await.unwrap();
        assert_eq!((answer.through, answer.trouble), (1, None));
        assert_eq!(followed.subscriptions.lock().len(), 1);
        actor.stop();
        actor.stopped().await;
        while followed.subscriptions.lock().len() > 0 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn what_a_restored_journal_appends_is_new_also_if_a_clock_was_ahead_before() {
        let node = Node::builder("Test").listen("tcp://127.0.0.1:0").start().await.unwrap();
        let taken = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&taken);
        let take = async |taken: &mut Arc<AtomicUsize>, _: u64, _: &mut Context| {
            taken.fetch_add(1, Ordering::Relaxed);
        };
        node.spawn_with("/user/open", count, take).unwrap();
        let service = RemoteRef::to_service(node.core(), "/system/journal", &node.address());
        let number = "bincode:tellwire.v1.u64";
        // The second record is appended while the clock is ahead, and is then lost.
        let records = [(10, 1), (900, 2), (10, 1), (900, 2), (20, 2), (30, 3), (20, 2)];
        let mut is_new = Vec::new();
        for (time, number_there) in records {
            let mut batch = batch("j", "/user/open", number);
            (batch.records[0].time, batch.records[0].number) = (time, number_there);
            let before = taken.load(Ordering::Relaxed);
            let answer: Handled = service.as_ref().unwrap().ask(&batch, TIME).await.unwrap();
            assert_eq!((answer.through, answer.trouble), (number_there, None));
            is_new.push(taken.load(Ordering::Relaxed) > before);
        }
        assert_eq!(is_new, [true, true, false, false, true, true, false]);
    }

    #[tokio::test]
    async fn the_journal_learns_where_a_record_cannot_be_read() {
        let node = Node::builder("Test").listen("tcp://127.0.0.1:0").start().await.unwrap();
        node.spawn("/user/open", async |_: String, _: &mut Context| {}).unwrap();
        let service = RemoteRef::to_service(node.core(), "/system/journal", &node.address());
        let cut_short = batch("j", "/user/open", "bincode:tellwire.v1.String");
        let answer: Handled = service.unwrap().ask(&cut_short, TIME).await.unwrap();
        let why = answer.trouble.unwrap().to_string();
        assert!(why.starts_with("undecodable payload: "), "{why}");
    }

    /// A batch that does not start at record 1 is either left over from a stopped follower, or
    /// legitimately resumes delivery to an actor without a position store.
    #[tokio::test]
    async fn an_actor_that_knows_no_record_begins_behind_the_first_one_only_if_that_comes_again() {
        let node = Node::builder("Test").listen("tcp://127.0.0.1:0").start().await.unwrap();
        let service = RemoteRef::to_service(node.core(), "/system/journal", &node.address());
        let from = |journal: &str, first: u64| {
            let mut batch = batch(journal, "/user/open", "bincode:tellwire.v1.u64");
            (batch.records[0].time, batch.records[0].number) = (first, first);
            batch
        };
        node.spawn("/user/open", async |_: u64, _: &mut Context| {}).unwrap();
        for (journal, first, through, is_taken) in [
            ("forgotten", 301, 300, false),
            ("forgotten", 1, 1, true),
            ("forgotten", 301, 301, true),
            ("old", 301, 300, false),
            ("old", 301, 301, true),
            ("old", 303, 303, true),
        ] {
            let answer = service.as_ref().unwrap().ask(&from(journal, first), TIME).await;
            let Handled { trouble, through: said, .. } = answer.unwrap();
            assert_eq!((said, trouble.is_none()), (through, is_taken), "{journal}, {first}");
        }
    }

    #[tokio::test]
    async fn positions_that_the_store_has_forgotten_go_from_memory_too() {
        let builder = Node::builder("Test").listen("tcp://127.0.0.1:0");
        let node = builder.positions(&Store::in_memory()).start().await.unwrap();
        let followed: Arc<Followed> = node.core().slots.get().unwrap();
        followed.subscriptions.lock().note_kept(&"gone".into(), (1, 1));
        let kept = || followed.subscriptions.lock().kept("gone").last;
        (1..TRIM_EVERY).for_each(|_| followed.count_position());
        assert_eq!(kept(), (1, 1));
        followed.count_position();
        assert_eq!(kept(), (0, 0));
    }

    #[tokio::test]
    async fn what_peers_without_a_link_have_brought_is_forgotten_once_it_is_much() {
        let node = Node::builder("Test").listen("tcp://127.0.0.1:0").start().await.unwrap();
        node.spawn("/user/open", async |_: u64, _: &mut Context| {}).unwrap();
        let (core, mut counts) = (node.core(), Vec::new());
        let followed: Arc<Followed> = core.slots.get().unwrap();
        for port in 1..=10 {
            let peer = core.peer(&format!("tcp://Test@gone:{port}").parse().unwrap()).unwrap();
            for number in 0..4_000 {
                let name = format!("{port}.{number}");
                let batch = batch(&name, "/user/open", "bincode:tellwire.v1.u64");
                assert!(followed.subscription(core, &batch, &peer).unwrap().is_some());
            }
            counts.push(followed.subscriptions.lock().len());
        }
        assert_eq!(counts[8..], [36_000, 4_000]);
    }

    const TIME: Duration = Duration::from_secs(60);
}
