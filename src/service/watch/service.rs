//! The service of one node: it keeps both tables, tells what they say, and looks at the links and
//! the cluster once somebody watches.

use std::future::Future;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{MissedTickBehavior, interval};

use super::pdu::WatchPdu;
use super::watched::{RemoteWatcher, Watched};
use super::watching::{PeerView, SERVICE_PATH, Step, Watcher, Watching};
use super::{Cause, Terminated, WatchError};
use crate::address::Address;
use crate::association::AssociationState;
use crate::codec::RemoteMessage;
use crate::event::NodeEvent;
use crate::membership::{ClusterEvent, Member, MemberStatus, Phase};
use crate::node::clock::now;
use crate::node::cluster::{Cluster, ClusterUpdate, ClusterUpdates};
use crate::node::core::Core;
use crate::node::door;
use crate::node::mailbox::directory::Registered;
use crate::node::mailbox::route::Acceptor;
use crate::node::{Context, EventStream, Observed, RemoteRef, TellError};
use crate::path::ActorPath;
use crate::service::pause::PauseDetector;

/// The watch service of one node.
#[derive(Debug)]
pub(super) struct Watches {
    core: Weak<Core>,
    cluster: Cluster,
    tables: Mutex<Tables>,
    /// Whether the task runs that looks at links and cluster: from the first watch on.
    is_awake: AtomicBool,
}

#[derive(Debug, Default)]
struct Tables {
    watching: Watching,
    watched: Watched,
    /// Whether the node has ended: then nobody tells of ends any more.
    is_over: bool,
}

/// Ends the watches of tasks with the node.
struct Awake(Arc<Watches>);

/// Ends a watch when its task gives up.
pub(super) struct OpenWatch {
    watches: Arc<Watches>,
    number: u64,
}

/// Starts the service with its node.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let watches = Arc::new(Watches {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        tables: Mutex::default(),
        is_awake: AtomicBool::new(false),
    });
    core.slots.put(Arc::clone(&watches));
    door::on_end(core, &watches, Watches::registration_ended);
    door::takes(&watches, |watches, pdu, from, _| watches.take(pdu, from))
}

impl Watches {
    /// Returns the service of a node.
    pub(super) fn of(core: &Core) -> Result<Arc<Self>, WatchError> {
        core.slots.get().ok_or(WatchError::Stopped)
    }

    /// Begins a watch for a task, which ends with the returned future.
    pub(super) fn watch(
        self: &Arc<Self>,
        actor: &RemoteRef,
        patience: Option<Duration>,
    ) -> impl Future<Output = Result<Terminated, WatchError>> + Send + use<> {
        let (sender, end) = oneshot::channel();
        let begun = self.begin_open(actor, Watcher::Task(sender), patience);
        async move {
            let _open = begun?;
            let terminated = end.await.map_err(|_| WatchError::Stopped)?;
            match (terminated.cause, terminated.path.address()) {
                (Cause::Unwatchable, Some(node)) => {
                    Err(WatchError::Unwatchable { node: node.clone() })
                }
                _ => Ok(terminated),
            }
        }
    }

    /// Returns an error if an actor of this node could not be told of an end.
    pub(super) fn check_accepts(&self, watcher: &Context) -> Result<(), WatchError> {
        let (core, path) = (watcher.core(), watcher.path());
        let codec = core.registry.find(TERMINATED);
        match core.directory.takes(path.local(), codec, &core.observers, core.peers.own()) {
            true => Ok(()),
            false => Err(WatchError::NotAccepted { path: path.clone() }),
        }
    }

    /// Begins a watch for an actor of this node.
    pub(super) fn watch_for(
        self: &Arc<Self>,
        watcher: &Context,
        actor: &RemoteRef,
        patience: Option<Duration>,
    ) -> Result<(), WatchError> {
        let (core, path, registration) = (watcher.core(), watcher.path(), watcher.number());
        let node = actor.path().address().unwrap_or(core.address());
        if self.view(core, node).tells == Some(false) {
            return Err(WatchError::Unwatchable { node: node.clone() });
        }
        if self.tables.lock().watching.find(registration, actor.path()).is_none() {
            let path = path.local().to_owned();
            self.open(actor, Watcher::Actor { path, registration }, patience)?;
        }
        Ok(())
    }

    /// Ends a watch of an actor of this node.
    pub(super) fn unwatch_for(&self, watcher: &Context, actor: &RemoteRef) {
        let number = self.tables.lock().watching.find(watcher.number(), actor.path());
        number.into_iter().for_each(|number| self.close(number));
    }

    /// Begins a watch that ends with what is returned.
    pub(super) fn begin_open(
        self: &Arc<Self>,
        actor: &RemoteRef,
        watcher: Watcher,
        patience: Option<Duration>,
    ) -> Result<OpenWatch, WatchError> {
        let number = self.open(actor, watcher, patience)?;
        Ok(OpenWatch { watches: Arc::clone(self), number })
    }

    fn open(
        self: &Arc<Self>,
        actor: &RemoteRef,
        watcher: Watcher,
        patience: Option<Duration>,
    ) -> Result<u64, WatchError> {
        let core = actor.core();
        if core.tasks.closing.is_cancelled() {
            return Err(WatchError::Stopped);
        }
        self.wake(core);
        // A dial has a moment in any case.
        let patience =
            patience.unwrap_or(core.settings.association.give_up_after).max(TICK_INTERVAL);
        let limit = core.settings.outbox.max_watches;
        let node = actor.path().address().unwrap_or(core.address());
        let mut steps = Vec::new();
        let number = {
            let mut tables = self.tables.lock();
            if tables.is_over {
                return Err(WatchError::Stopped);
            }
            let opened = tables.watching.open(actor.path().clone(), watcher, patience, limit);
            let number = opened.ok_or(WatchError::TooMany { limit })?;
            // Looked at after the watch is there: what changes from here on, the task sees.
            let peer = self.view(core, node);
            tables.watching.settle_one(now(), number, &peer, &mut steps);
            number
        };
        self.carry_out(core, steps);
        Ok(number)
    }

    fn close(&self, number: u64) {
        let mut steps = Vec::new();
        self.tables.lock().watching.close(number, &mut steps);
        if let Some(core) = self.core.upgrade() {
            self.carry_out(&core, steps);
        }
    }

    /// Takes what a node says of a watch; `from` is the whole path that it says it for.
    fn take(self: &Arc<Self>, pdu: WatchPdu, from: &ActorPath) {
        let Some((core, node)) = self.core.upgrade().zip(from.address()) else { return };
        match pdu {
            WatchPdu::Watch { number, path, registration } => {
                self.wake(&core);
                match self.begin(&core, from, (number, &path, registration)) {
                    Ok(registration) => {
                        let service = SERVICE_PATH.parse().and_then(|it: ActorPath| it.at(node));
                        let pdu = WatchPdu::Watching { number, registration };
                        service.into_iter().for_each(|it| self.answer(&core, it, pdu.clone()));
                    }
                    Err(cause) => {
                        self.answer(&core, from.clone(), WatchPdu::Ended { number, cause });
                    }
                }
            }
            WatchPdu::Unwatch { number } => drop(self.tables.lock().watched.remove(node, number)),
            WatchPdu::Watching { number, registration } => {
                self.tables.lock().watching.confirm(node, number, registration);
            }
            WatchPdu::Ended { number, cause } => {
                let mut steps = Vec::new();
                self.tables.lock().watching.ended(node, number, cause, &mut steps);
                self.carry_out(&core, steps);
            }
        }
    }

    /// Notes who is to be told of the end of what is registered at a path; returns its
    /// registration, or why there is nothing to wait for.
    fn begin(
        &self,
        core: &Core,
        from: &ActorPath,
        (number, path, wanted): (u64, &str, Option<u64>),
    ) -> Result<u64, Cause> {
        let node = from.address().ok_or(Cause::Unknown)?;
        // Locked first: a registration that is there now ends after this.
        let mut tables = self.tables.lock();
        let there = core.directory.living(path).filter(|there| may_know(core, there, node));
        let registered = match (there, wanted) {
            (Some(there), None) => there,
            (Some(there), Some(wanted)) if there.number == wanted => there,
            (_, Some(_)) => return Err(end_of(core, false)),
            (None, None) => return Err(Cause::Unknown),
        };
        let (registration, path) = (registered.number, from.clone());
        let activation = self.view(core, node).link.unwrap_or_default();
        let watcher = RemoteWatcher { registered, path, activation };
        match tables.watched.add(node, number, watcher, core.settings.outbox.max_watches) {
            true => Ok(registration),
            false => Err(Cause::Unwatchable),
        }
    }

    /// Tells all who watch a registration that it has ended, and ends what it has watched itself.
    fn registration_ended(self: &Arc<Self>, registration: u64, has_panicked: bool) {
        let Some(core) = self.core.upgrade() else { return };
        let mut steps = Vec::new();
        let watchers = {
            let mut tables = self.tables.lock();
            tables.watching.close_of(registration, &mut steps);
            tables.watched.ended(registration)
        };
        let cause = end_of(&core, has_panicked);
        for (number, RemoteWatcher { registered, path, .. }) in watchers {
            let may_know = |node| cause == Cause::NodeLeft || may_know(&core, &registered, node);
            // Who may not know of it any more hears what it would if it asked.
            let is_known = path.address().is_some_and(may_know);
            let cause = if is_known { cause } else { Cause::Unknown };
            // To the watcher's own path, so behind what the actor has told it.
            self.answer(&core, path, WatchPdu::Ended { number, cause });
        }
        self.carry_out(&core, steps);
    }

    /// Starts the task that looks at links and cluster, if it does not run yet.
    fn wake(self: &Arc<Self>, core: &Core) {
        if !self.is_awake.swap(true, Ordering::AcqRel) {
            let streams = (core.observers.events(), self.cluster.subscribe());
            let awake = Awake(Arc::clone(self));
            core.tasks.spawn(async move { awake.0.look(streams).await });
        }
    }

    /// Looks at links and cluster until the node ends.
    async fn look(self: &Arc<Self>, (mut events, mut updates): (EventStream, ClusterUpdates)) {
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_cluster = true;
        let mut pauses = PauseDetector::start();
        loop {
            // Biased: the end of a node is in the events before the cluster speaks of it.
            let changed = tokio::select! { biased;
                event = events.next() => match event {
                    Some(Observed::Item(event)) => self.note_event(event),
                    Some(_) => Changed::All,
                    None => return,
                },
                update = updates.next(), if has_cluster => match update {
                    Some(update) => self.note_update(update),
                    None => {
                        has_cluster = false;
                        Changed::Nothing
                    }
                },
                _ = tick.tick() => Changed::All,
            };
            if pauses.check(PAUSE_TOLERANCE).is_some() {
                self.tables.lock().watching.note_pause();
            }
            let Some(core) = self.core.upgrade() else { return };
            match changed {
                Changed::Nothing => {}
                Changed::Node(node) => self.settle(&core, &node),
                Changed::All => {
                    let nodes = {
                        let tables = self.tables.lock();
                        [tables.watching.nodes(), tables.watched.nodes()].concat()
                    };
                    nodes.iter().for_each(|node| self.settle(&core, node));
                    self.look_after_mailboxes(&core);
                }
            }
        }
    }

    /// Looks for watched mailboxes that nobody reads any more, which nobody tells of.
    fn look_after_mailboxes(self: &Arc<Self>, core: &Core) {
        let watched = self.tables.lock().watched.registrations();
        let is_gone = |watched: &Arc<Registered>| {
            let there = core.directory.registered(watched.local());
            let is_there = there.is_some_and(|there| there.number == watched.number);
            is_there && core.directory.living(watched.local()).is_none()
        };
        for registered in watched.into_iter().filter(is_gone) {
            self.registration_ended(registered.number, false);
        }
    }

    fn note_event(&self, event: NodeEvent) -> Changed {
        match event {
            NodeEvent::AssociationUp { peer } | NodeEvent::RegistryDiffers { peer, .. } => {
                Changed::Node(peer.address().clone())
            }
            NodeEvent::AssociationDown { peer, .. } => Changed::Node(peer),
            NodeEvent::NewIncarnation { previous, .. } => {
                self.tables.lock().watching.note_gone(&previous, Cause::NodeRestarted);
                Changed::Node(previous.address().clone())
            }
            NodeEvent::Quarantined { peer } => {
                self.tables.lock().watching.note_gone(&peer, Cause::NodeDowned);
                Changed::Node(peer.address().clone())
            }
            _ => Changed::Nothing,
        }
    }

    fn note_update(&self, update: ClusterUpdate) -> Changed {
        let ClusterUpdate::Event(ClusterEvent::Removed { member, previous }) = update else {
            return Changed::Nothing;
        };
        let has_left = matches!(previous, MemberStatus::Leaving | MemberStatus::Exiting);
        let cause = if has_left { Cause::NodeLeft } else { Cause::NodeDowned };
        self.tables.lock().watching.note_gone(member.node(), cause);
        Changed::Node(member.node().address().clone())
    }

    /// Does what the present state of a node asks for.
    fn settle(self: &Arc<Self>, core: &Arc<Core>, node: &Address) {
        let mut steps = Vec::new();
        // If it is this node that goes, its watchers learn that from their cluster.
        let stays = self.cluster.phase() == Phase::Member;
        let refused = {
            let mut tables = self.tables.lock();
            let peer = self.view(core, node);
            tables.watched.forget_earlier(node, peer.link);
            tables.watching.settle(now(), &peer, &mut steps);
            tables.watched.remove_if(node, &|it| stays && !may_know(core, &it.registered, node))
        };
        // A watch that lasted would tell who has lost its right when the actor ends.
        for (number, RemoteWatcher { path, .. }) in refused {
            self.answer(core, path, WatchPdu::Ended { number, cause: Cause::Unknown });
        }
        self.carry_out(core, steps);
    }

    fn view(&self, core: &Core, node: &Address) -> PeerView {
        let mut peer = PeerView::away(node.clone());
        if node == core.address() {
            (peer.link, peer.tells) = (Some(0), Some(true));
            return peer;
        }
        core.peers.view(node, |known| {
            let view = known.view();
            peer.link = view.up_since.map(|_| view.activations);
            peer.node = view.peer.as_ref().map(|node| node.uid());
            peer.is_quarantined = view.state == AssociationState::Quarantined;
            peer.tells = known.negotiation.lists::<WatchPdu>();
        });
        // Asked for nodes alone that are away.
        let is_there = |member: &Member| member.node().address() == node;
        peer.is_member = peer.link.is_none()
            && matches!(self.cluster.phase(), Phase::Member | Phase::Exiting)
            && self.cluster.members().iter().any(is_there);
        peer
    }

    fn carry_out(&self, core: &Arc<Core>, steps: Vec<Step>) {
        for step in steps {
            match step {
                Step::Tell { node, from, pdu } => {
                    let service = SERVICE_PATH.parse().and_then(|path: ActorPath| path.at(&node));
                    service.into_iter().for_each(|to| tell(core, to, &from, pdu.clone()));
                }
                Step::Call(node) => {
                    core.peer(&node).into_iter().for_each(|peer| peer.call());
                }
                // A task that waits no more has closed its watch, or is about to.
                Step::End(Watcher::Task(end) | Watcher::Place { end, .. }, terminated) => {
                    drop(end.send(terminated));
                }
                Step::End(Watcher::Actor { path, registration }, terminated) => {
                    tell_end(core, (&path, registration), &terminated);
                }
            }
        }
    }

    /// Tells a node what it has asked for, at once or as soon as there is room.
    fn answer(self: &Arc<Self>, core: &Arc<Core>, to: ActorPath, pdu: WatchPdu) {
        let Ok((path, peer)) = core.locate(to) else { return };
        let to = RemoteRef::new(Arc::clone(core), peer, path);
        match to.tell_as(Some(SERVICE_PATH), &pdu) {
            Err(TellError::Full) => {}
            told => return note_untold(&to, told),
        }
        let Some(node) = to.path().address().cloned() else { return };
        if !self.tables.lock().watched.begin_late(&node, core.settings.outbox.max_watches) {
            return tracing::debug!(%node, "it asks for watches, and does not read the answers");
        }
        let watches = Arc::clone(self);
        core.tasks.spawn(async move {
            note_untold(&to, to.send_as(Some(SERVICE_PATH), &pdu).await);
            watches.tables.lock().watched.end_late(&node);
        });
    }
}

/// What may be another way than before.
enum Changed {
    Nothing,
    Node(Address),
    All,
}

/// Returns whether a node may know of an actor: whoever may send to it.
fn may_know(core: &Core, registered: &Registered, node: &Address) -> bool {
    registered.from().is_none_or(|peers| core.is_among(peers, node))
}

/// Returns what ends the actors of a node at the moment.
fn end_of(core: &Core, has_panicked: bool) -> Cause {
    match core.directory.is_closing() || core.tasks.closing.is_cancelled() {
        _ if has_panicked => Cause::Panicked,
        true => Cause::NodeLeft,
        false => Cause::Stopped,
    }
}

/// Tells an actor of this node, if it is there, that another one has ended.
pub(in crate::service) fn tell_end(
    core: &Arc<Core>,
    (path, registration): (&str, u64),
    terminated: &Terminated,
) {
    let there = core.directory.registered(path);
    let is_there = there.is_some_and(|there| there.number == registration);
    let to = path.parse().ok().filter(|_| is_there);
    let from = terminated.path.to_string();
    to.into_iter().for_each(|to| tell(core, to, &from, terminated.clone()));
}

/// Tells something in the name of a path, at once or as soon as there is room.
fn tell<M: RemoteMessage + Sync>(core: &Arc<Core>, to: ActorPath, from: &str, message: M) {
    let Ok((path, peer)) = core.locate(to) else { return };
    let to = RemoteRef::new(Arc::clone(core), peer, path);
    match to.tell_as(Some(from), &message) {
        Err(TellError::Full) => {
            let from = from.to_owned();
            core.tasks
                .spawn(async move { note_untold(&to, to.send_as(Some(&from), &message).await) });
        }
        told => note_untold(&to, told),
    }
}

fn note_untold(to: &RemoteRef, told: Result<(), TellError>) {
    if let Err(error) = told {
        tracing::debug!(%to, %error, "not told of a watch");
    }
}

impl Drop for Awake {
    fn drop(&mut self) {
        let ended = {
            let mut tables = self.0.tables.lock();
            tables.is_over = true;
            mem::take(&mut tables.watching)
        };
        // Not under the lock: it wakes the tasks.
        drop(ended);
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.watches.close(self.number);
    }
}

/// The wire name of [`Terminated`].
const TERMINATED: &str = "bincode:tellwire.v1.Terminated";
/// The period of the tick that times out unreachable nodes and finds closed mailboxes.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between two iterations of the task is a process pause.
const PAUSE_TOLERANCE: Duration = Duration::from_secs(3);
