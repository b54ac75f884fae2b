//! Death watch service: owns a node's tables of outgoing and incoming watches, and sends the
//! resulting messages.
//!
//! From the first watch on, a background task monitors links and cluster membership.

use std::future::Future;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{MissedTickBehavior, interval};

use super::incoming::{IncomingWatches, RemoteWatcher};
use super::mailbox::PduMailbox;
use super::notice::{Notice, Position, Recipient, TERMINATED_WIRE_NAME};
use super::outgoing::{OutgoingWatches, PeerView, SERVICE_PATH, Step, WatchKey, Watcher};
use super::pdu::WatchPdu;
use super::{Cause, Terminated, WatchError};
use crate::address::{Address, UniqueAddress};
use crate::association::AssociationState;
use crate::deterministic::HashMap;
use crate::event::NodeEvent;
use crate::membership::{ClusterEvent, Member, MemberStatus, Phase};
use crate::node::clock::now;
use crate::node::cluster::{Cluster, ClusterUpdate, ClusterUpdates};
use crate::node::core::Core;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::route::{Acceptor, acceptor};
use crate::node::mailbox::services::Turnover;
use crate::node::{Context, EventStream, Observed, RemoteRef, TellError};
use crate::path::ActorPath;
use crate::service::pause::PauseDetector;

/// The death watch service of a node.
#[derive(Debug)]
pub(super) struct WatchService {
    core: Weak<Core>,
    cluster: Cluster,
    tables: Mutex<Tables>,
    /// The actors that are releasing their paths, and whose watchers are not yet notified.
    ///
    /// The lock is held from the decision to send `Ended` until the message is queued. Each new
    /// registration takes the lock, so its actor cannot overtake the message. Lock before `tables`.
    stopping: Mutex<HashMap<Box<str>, Stopping>>,
    /// Whether the monitor task is running. The task starts with the first watch.
    is_started: AtomicBool,
}

#[derive(Debug, Default)]
struct Tables {
    outgoing: OutgoingWatches,
    incoming: IncomingWatches,
    /// Whether the node has stopped. No terminations are reported after that point.
    is_stopped: bool,
}

/// An actor that has handled its last message.
#[derive(Debug, Clone, Copy)]
struct Stopping {
    registration: u64,
    has_panicked: bool,
}

/// A guard owned by the monitor task, which fails all awaited watches when the node stops.
struct MonitorGuard(Arc<WatchService>);

/// A guard that cancels a watch when dropped.
pub(super) struct WatchGuard {
    watches: Arc<WatchService>,
    number: u64,
}

/// Starts the death watch service while the node starts.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let watches = Arc::new(WatchService {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        tables: Mutex::default(),
        stopping: Mutex::default(),
        is_started: AtomicBool::new(false),
    });
    core.slots.insert(Arc::clone(&watches));
    let services = core.directory.services();
    let weak = Arc::downgrade(&watches);
    services.on_end(Arc::new(move |registered, has_panicked| {
        if let Some(watches) = weak.upgrade() {
            watches.registration_ended(registered, has_panicked);
        }
    }));
    let weak = Arc::downgrade(&watches);
    services.on_turnover(move |turnover| {
        if let Some(watches) = weak.upgrade() {
            watches.handle_turnover(turnover);
        }
    });
    Some(acceptor::<WatchPdu>(Arc::new(PduMailbox(Arc::downgrade(&watches)))))
}

impl WatchService {
    /// Returns the node's death watch service, or `WatchError::Stopped` if the node has none.
    pub(super) fn of(core: &Core) -> Result<Arc<Self>, WatchError> {
        core.slots.get().ok_or(WatchError::Stopped)
    }

    /// Starts a watch for a task. Dropping the returned future cancels the watch.
    pub(super) fn watch(
        self: &Arc<Self>,
        actor: &RemoteRef,
        incarnation: Option<u64>,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Terminated, WatchError>> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let opened = self.open_guarded(actor, incarnation, Watcher::Task(sender), timeout);
        async move {
            let _guard = opened?;
            let terminated = receiver.await.map_err(|_| WatchError::Stopped)?;
            match (terminated.cause, terminated.path.address()) {
                (Cause::Unwatchable, Some(node)) => {
                    Err(WatchError::Unwatchable { node: node.clone() })
                }
                _ => Ok(terminated),
            }
        }
    }

    /// Returns an error if the local actor `watcher` does not accept `Terminated`.
    pub(super) fn check_accepts(watcher: &Context) -> Result<(), WatchError> {
        let core = watcher.core();
        let path = watcher.path();
        let codec = core.registry.find(TERMINATED_WIRE_NAME);
        // The second condition covers entities, which have no built-in mailbox.
        if Recipient::find(core, path.local(), watcher.registration()).is_some()
            || core.directory.accepts(path.local(), codec, &core.observers, core.peers.local())
        {
            Ok(())
        } else {
            Err(WatchError::NotAccepted { path: path.clone() })
        }
    }

    /// Starts a watch for a local actor, or renews the watch if it exists.
    pub(super) fn watch_for(
        self: &Arc<Self>,
        watcher: &Context,
        actor: &RemoteRef,
        incarnation: Option<u64>,
        timeout: Option<Duration>,
    ) -> Result<(), WatchError> {
        let path = watcher.path();
        let registration = watcher.registration();
        let key = WatchKey { path: actor.path().clone(), incarnation };
        let existing = self.tables.lock().outgoing.find(registration, &key);
        if let Some(number) = existing {
            self.renew(number);
        } else {
            let path = path.local().to_owned();
            self.open(actor, incarnation, Watcher::Actor { path, registration }, timeout)?;
        }
        Ok(())
    }

    /// Cancels a watch held by a local actor.
    pub(super) fn unwatch_for(
        self: &Arc<Self>,
        watcher: &Context,
        actor: &RemoteRef,
        incarnation: Option<u64>,
    ) {
        let key = WatchKey { path: actor.path().clone(), incarnation };
        let number = self.tables.lock().outgoing.find(watcher.registration(), &key);
        if let Some(number) = number {
            self.close(number);
        }
    }

    /// Starts a watch that lasts until the returned guard is dropped.
    pub(super) fn open_guarded(
        self: &Arc<Self>,
        actor: &RemoteRef,
        incarnation: Option<u64>,
        watcher: Watcher,
        timeout: Option<Duration>,
    ) -> Result<WatchGuard, WatchError> {
        let number = self.open(actor, incarnation, watcher, timeout)?;
        Ok(WatchGuard { watches: Arc::clone(self), number })
    }

    fn open(
        self: &Arc<Self>,
        actor: &RemoteRef,
        incarnation: Option<u64>,
        watcher: Watcher,
        timeout: Option<Duration>,
    ) -> Result<u64, WatchError> {
        let core = actor.core();
        if core.tasks.closing.is_cancelled() {
            return Err(WatchError::Stopped);
        }
        self.ensure_started(core);
        // Enforce a minimum timeout, so that a dial has time to succeed.
        let timeout = timeout.unwrap_or(core.settings.association.give_up_after).max(TICK_INTERVAL);
        let limit = core.settings.outbox.max_watches;
        let node = actor.path().address().unwrap_or(core.address());
        let mut steps = Vec::new();
        let number = {
            let mut tables = self.tables.lock();
            if tables.is_stopped {
                return Err(WatchError::Stopped);
            }
            let key = WatchKey { path: actor.path().clone(), incarnation };
            let opened = tables.outgoing.open(key, watcher, timeout, limit);
            let number = opened.ok_or(WatchError::TooMany { limit })?;
            // Read the peer's state after inserting the watch, so that the monitor task handles any
            // later change.
            let peer = self.peer_view(core, node);
            tables.outgoing.reconcile_one(now(), number, &peer, &mut steps);
            number
        };
        self.execute(core, steps);
        Ok(number)
    }

    fn renew(self: &Arc<Self>, number: u64) {
        self.update(Position::Back, |outgoing, steps| {
            outgoing.renew(number, steps);
            Some(number)
        });
    }

    /// Ends a watch whose notice is about to be handled. Returns `false` if the notice is outdated.
    fn accept(self: &Arc<Self>, number: u64) -> bool {
        let mut is_current = false;
        self.update(Position::Back, |outgoing, steps| {
            is_current = outgoing.accept(number, steps);
            Some(number)
        });
        is_current || self.tables.lock().is_stopped
    }

    /// Changes the outgoing watches, reconciles the watch that `change` returns, and performs the
    /// resulting steps.
    fn update(
        self: &Arc<Self>,
        position: Position,
        change: impl FnOnce(&mut OutgoingWatches, &mut Vec<Step>) -> Option<u64>,
    ) {
        let Some(core) = self.core.upgrade() else { return };
        let mut steps = Vec::new();
        {
            let outgoing = &mut self.tables.lock().outgoing;
            let changed = change(outgoing, &mut steps);
            if let Some((number, node)) = changed.zip(changed.and_then(|it| outgoing.node_of(it))) {
                outgoing.reconcile_one(now(), number, &self.peer_view(&core, &node), &mut steps);
            }
        }
        self.execute_at(&core, steps, position);
    }

    fn close(self: &Arc<Self>, number: u64) {
        let mut steps = Vec::new();
        self.tables.lock().outgoing.close(number, &mut steps);
        if let Some(core) = self.core.upgrade() {
            self.execute(&core, steps);
        }
    }

    /// Handles a watch message from a node. `from` is the full path on whose behalf the message was
    /// sent.
    pub(super) fn handle(self: &Arc<Self>, pdu: WatchPdu, from: &ActorPath, position: Position) {
        let Some((core, node)) = self.core.upgrade().zip(from.address()) else { return };
        match pdu {
            WatchPdu::Watch { number, path, registration } => {
                self.ensure_started(&core);
                let _stopping = self.stopping.lock();
                match self.add_incoming(&core, from, number, &path, registration) {
                    Ok(registration) => {
                        let service =
                            SERVICE_PATH.parse().and_then(|path: ActorPath| path.at(node));
                        let pdu = WatchPdu::Watching { number, registration };
                        if let Ok(path) = service {
                            self.reply(&core, path, pdu);
                        }
                    }
                    Err(cause) => {
                        self.reply(&core, from.clone(), WatchPdu::Ended { number, cause });
                    }
                }
            }
            WatchPdu::Unwatch { number } => drop(self.tables.lock().incoming.remove(node, number)),
            WatchPdu::Watching { number, registration } => {
                self.update(position, |outgoing, steps| {
                    outgoing.confirm(node, number, registration, steps)
                });
            }
            WatchPdu::Ended { number, cause } => self.update(position, |outgoing, steps| {
                outgoing.handle_ended(node, number, cause, steps);
                None
            }),
        }
    }

    /// Registers an incoming watch on the actor at `path`.
    ///
    /// Returns the actor's registration number, or the cause to report immediately if the watch
    /// cannot be registered.
    fn add_incoming(
        &self,
        core: &Core,
        from: &ActorPath,
        number: u64,
        path: &str,
        expected: Option<u64>,
    ) -> Result<u64, Cause> {
        let node = from.address().ok_or(Cause::Unknown)?;
        // Lock before the lookup, so that the termination of a registration found here is handled
        // after the watch is added.
        let mut tables = self.tables.lock();
        let current =
            core.directory.live_registration(path).filter(|current| may_watch(core, current, node));
        let registered = match (current, expected) {
            (Some(current), None) => current,
            (Some(current), Some(expected)) if current.number == expected => current,
            (_, Some(_)) => return Err(termination_cause(core, false)),
            (None, None) => return Err(Cause::Unknown),
        };
        let registration = registered.number;
        let path = from.clone();
        let activation = self.peer_view(core, node).link.unwrap_or_default();
        let polled = |acceptor: &dyn Acceptor| acceptor.needs_polling().then_some(());
        let needs_polling = core.directory.find_in_acceptors(&registered, polled).is_some();
        let watcher = RemoteWatcher { registered, path, activation, needs_polling };
        if tables.incoming.add(node, number, watcher, core.settings.outbox.max_watches) {
            Ok(registration)
        } else {
            Err(Cause::Unwatchable)
        }
    }

    /// Notifies all watchers that a registration has ended, and cancels the watches held by the
    /// terminated actor.
    fn registration_ended(self: &Arc<Self>, registered: &RegistrationState, has_panicked: bool) {
        let Some(core) = self.core.upgrade() else { return };
        let registration = registered.number;
        {
            let mut stopping = self.stopping.lock();
            if stopping.get(registered.local()).is_some_and(|it| it.registration == registration) {
                stopping.remove(registered.local());
            }
            self.notify_watchers(&core, Stopping { registration, has_panicked });
        }
        let mut steps = Vec::new();
        self.tables.lock().outgoing.close_all_for(registration, &mut steps);
        self.execute(&core, steps);
    }

    /// Ends the watches on an actor before its successor can send a message.
    fn handle_turnover(self: &Arc<Self>, turnover: Turnover<'_>) {
        if !self.is_started.load(Ordering::Acquire) {
            return;
        }
        let Some(core) = self.core.upgrade() else { return };
        match turnover {
            Turnover::Stopping { registered, has_panicked } => {
                let actor = Stopping { registration: registered.number, has_panicked };
                let mut stopping = self.stopping.lock();
                if let Some(other) = stopping.insert(registered.local().into(), actor) {
                    self.notify_watchers(&core, other);
                }
            }
            Turnover::Disowned { parent, child, incarnation } => {
                for incarnation in [Some(incarnation), None] {
                    let key = WatchKey { path: child.clone(), incarnation };
                    let number = self.tables.lock().outgoing.find(parent, &key);
                    if let Some(number) = number {
                        self.close(number);
                    }
                }
            }
            Turnover::Registered(path) => {
                let mut stopping = self.stopping.lock();
                if let Some(predecessor) = stopping.remove(path) {
                    self.notify_watchers(&core, predecessor);
                }
            }
            Turnover::Rejoining(peer) => {
                let mut steps = Vec::new();
                self.tables.lock().outgoing.handle_rejoining(peer, &mut steps);
                self.execute(&core, steps);
            }
            Turnover::PeerReplaced(previous) => {
                let mut steps = Vec::new();
                self.tables.lock().outgoing.handle_replaced(previous, &mut steps);
                self.execute(&core, steps);
            }
        }
    }

    /// Sends `Ended` to the watchers of a local actor. The caller must have locked `stopping`.
    fn notify_watchers(self: &Arc<Self>, core: &Arc<Core>, actor: Stopping) {
        let watchers = self.tables.lock().incoming.remove_registration(actor.registration);
        let cause = termination_cause(core, actor.has_panicked);
        for (number, RemoteWatcher { registered, path, .. }) in watchers {
            let may_watch = |node| cause == Cause::NodeLeft || may_watch(core, &registered, node);
            // A watcher that has lost access to the actor gets the same answer as for a new watch.
            let is_allowed = path.address().is_some_and(may_watch);
            let cause = if is_allowed { cause } else { Cause::Unknown };
            // Send to the watcher's own path, so that the notification follows the actor's earlier
            // messages.
            self.reply(core, path, WatchPdu::Ended { number, cause });
        }
    }

    /// Starts the monitor task, unless the task is already running.
    fn ensure_started(self: &Arc<Self>, core: &Core) {
        if !self.is_started.swap(true, Ordering::AcqRel) {
            let events = core.observers.events();
            let updates = self.cluster.subscribe();
            let guard = MonitorGuard(Arc::clone(self));
            core.tasks.spawn(async move { guard.0.monitor(events, updates).await });
        }
    }

    /// Monitors links and cluster membership until the node stops.
    async fn monitor(self: &Arc<Self>, mut events: EventStream, mut updates: ClusterUpdates) {
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_cluster = true;
        let mut pauses = PauseDetector::start();
        loop {
            // The select is biased because node events report the loss of a node before cluster
            // updates do.
            let changed = tokio::select! { biased;
                event = events.next() => match event {
                    Some(Observed::Item(event)) => self.handle_node_event(event),
                    Some(_) => Changed::All,
                    None => return,
                },
                update = updates.next(), if has_cluster => match update {
                    Some(update) => self.handle_cluster_update(update),
                    None => {
                        has_cluster = false;
                        Changed::Nothing
                    }
                },
                _ = tick.tick() => Changed::All,
            };
            if pauses.check(PAUSE_TOLERANCE).is_some() {
                self.tables.lock().outgoing.reset_timeouts();
            }
            let Some(core) = self.core.upgrade() else { return };
            match changed {
                Changed::Nothing => {}
                Changed::Node(node) => self.reconcile(&core, &node),
                Changed::All => {
                    let nodes = {
                        let tables = self.tables.lock();
                        [tables.outgoing.nodes(), tables.incoming.nodes()].concat()
                    };
                    for node in &nodes {
                        self.reconcile(&core, node);
                    }
                    self.poll_closed_mailboxes(&core);
                }
            }
        }
    }

    /// Polls for watched custom mailboxes whose receiver was dropped, which no event reports.
    fn poll_closed_mailboxes(self: &Arc<Self>, core: &Core) {
        let watched = self.tables.lock().incoming.polled_registrations();
        let is_closed = |watched: &Arc<RegistrationState>| {
            let current = core.directory.registered(watched.local());
            let is_registered = current.is_some_and(|current| current.number == watched.number);
            is_registered && core.directory.live_registration(watched.local()).is_none()
        };
        for registered in watched.into_iter().filter(is_closed) {
            self.registration_ended(&registered, false);
        }
    }

    fn handle_node_event(&self, event: NodeEvent) -> Changed {
        match event {
            NodeEvent::AssociationUp { peer } | NodeEvent::RegistryDiffers { peer, .. } => {
                Changed::Node(peer.address().clone())
            }
            NodeEvent::AssociationDown { peer, .. } => Changed::Node(peer),
            NodeEvent::NewIncarnation { previous, .. } => {
                self.tables.lock().outgoing.mark_gone(&previous, Cause::NodeRestarted);
                Changed::Node(previous.address().clone())
            }
            NodeEvent::Quarantined { peer } => {
                self.tables.lock().outgoing.mark_gone(&peer, Cause::NodeDowned);
                Changed::Node(peer.address().clone())
            }
            _ => Changed::Nothing,
        }
    }

    fn handle_cluster_update(&self, update: ClusterUpdate) -> Changed {
        let (member, previous) = match update {
            ClusterUpdate::Event(ClusterEvent::Downed(member)) => (member, MemberStatus::Down),
            ClusterUpdate::Event(ClusterEvent::Removed { member, previous }) => (member, previous),
            _ => return Changed::Nothing,
        };
        let has_left = matches!(previous, MemberStatus::Leaving | MemberStatus::Exiting);
        let cause = if has_left { Cause::NodeLeft } else { Cause::NodeDowned };
        self.tables.lock().outgoing.mark_gone(member.node(), cause);
        Changed::Node(member.node().address().clone())
    }

    /// Updates all incoming and outgoing watches that involve `node`, according to the current
    /// state of that node.
    fn reconcile(self: &Arc<Self>, core: &Arc<Core>, node: &Address) {
        let mut steps = Vec::new();
        // If this node is the one leaving the cluster, the watchers learn of the departure through
        // their own membership.
        let is_member = self.cluster.phase() == Phase::Member;
        let revoked = {
            let mut tables = self.tables.lock();
            let mut peer = self.peer_view(core, node);
            // `open` omits this check, so a new watch on a downed node ends at the next tick. A
            // watcher that watches again after each notice therefore does not spin.
            peer.is_downed = node != core.address() && self.is_downed(&peer);
            tables.incoming.remove_stale(node, peer.link);
            tables.outgoing.reconcile(now(), &peer, &mut steps);
            tables.incoming.remove_if(node, &|watcher| {
                is_member && !may_watch(core, &watcher.registered, node)
            })
        };
        // End these watches now. Otherwise a peer that has lost access would learn when the actor
        // terminates.
        for (number, RemoteWatcher { path, .. }) in revoked {
            self.reply(core, path, WatchPdu::Ended { number, cause: Cause::Unknown });
        }
        self.execute(core, steps);
    }

    /// Returns whether the cluster has downed the last known incarnation of a peer.
    fn is_downed(&self, peer: &PeerView) -> bool {
        let state = self.cluster.state();
        let member = match peer.node {
            Some(uid) => state.member(&UniqueAddress::new(peer.address.clone(), uid)),
            None => state.members().iter().find(|member| *member.node().address() == peer.address),
        };
        member.is_some_and(|member| member.status() == MemberStatus::Down)
    }

    fn peer_view(&self, core: &Core, node: &Address) -> PeerView {
        let mut peer = PeerView::disconnected(node.clone());
        if node == core.address() {
            peer.link = Some(0);
            return peer;
        }
        core.peers.view(node, |known| {
            let view = known.view();
            peer.link = view.link.up_since.map(|_| view.link.activations);
            peer.node = view.peer.as_ref().map(|node| node.uid());
            peer.is_quarantined = view.state == AssociationState::Quarantined;
        });
        // Membership matters only for nodes without a link, so skip the lookup for other nodes.
        let has_address = |member: &Member| member.node().address() == node;
        peer.is_member = peer.link.is_none()
            && matches!(self.cluster.phase(), Phase::Member | Phase::Exiting)
            && self.cluster.members().iter().any(has_address);
        peer
    }

    fn execute(self: &Arc<Self>, core: &Arc<Core>, steps: Vec<Step>) {
        self.execute_at(core, steps, Position::Back);
    }

    fn execute_at(self: &Arc<Self>, core: &Arc<Core>, steps: Vec<Step>, position: Position) {
        for step in steps {
            match step {
                Step::Tell { node, from, pdu } => {
                    let service = SERVICE_PATH.parse().and_then(|path: ActorPath| path.at(&node));
                    if let Ok(to) = service {
                        tell(core, to, &from, pdu);
                    }
                }
                Step::Dial(node) => {
                    if let Ok(peer) = core.peer(&node) {
                        peer.request_dial();
                    }
                }
                Step::Notify(number, watcher, terminated) => {
                    self.notify(core, number, watcher, terminated, position);
                }
            }
        }
    }

    fn notify(
        self: &Arc<Self>,
        core: &Core,
        number: u64,
        watcher: Watcher,
        terminated: Terminated,
        position: Position,
    ) {
        // Sending fails only if a task has stopped waiting, in which case the task cancels its
        // watch.
        match watcher {
            Watcher::Task(sender) | Watcher::TaskAtPath { sender, .. } => {
                drop(sender.send(terminated));
            }
            Watcher::Entity { sender, .. } => drop(sender.try_send(terminated)),
            Watcher::Actor { path, registration } => {
                let watches = Arc::downgrade(self);
                let accept = move || watches.upgrade().is_none_or(|it| it.accept(number));
                let notice = Notice { terminated, accept: Box::new(accept) };
                let recipient = Recipient::find(core, &path, registration);
                if !recipient.is_some_and(|recipient| recipient.deliver(core, notice, position)) {
                    self.close(number);
                }
            }
        }
    }

    /// Sends a reply to a watching node. If the outbox is full, a task waits for capacity, for at
    /// most `outbox.max_watches` replies per node.
    fn reply(self: &Arc<Self>, core: &Arc<Core>, to: ActorPath, pdu: WatchPdu) {
        let Ok((path, peer)) = core.locate(to) else { return };
        let to = RemoteRef::new(Arc::clone(core), peer, path);
        match to.tell_as(Some(SERVICE_PATH), &pdu) {
            Err(TellError::Full) => {}
            result => return log_send_error(&to, result),
        }
        let Some(node) = to.path().address().cloned() else { return };
        if !self.tables.lock().incoming.begin_pending_reply(&node, core.settings.outbox.max_watches)
        {
            return tracing::debug!(
                %node,
                "dropped a watch reply because the peer is not reading its replies"
            );
        }
        let watches = Arc::clone(self);
        core.tasks.spawn(async move {
            log_send_error(&to, to.send_as(Some(SERVICE_PATH), &pdu).await);
            watches.tables.lock().incoming.end_pending_reply(&node);
        });
    }
}

/// The set of nodes whose state may have changed.
enum Changed {
    Nothing,
    Node(Address),
    All,
}

/// Returns whether a node may watch an actor, which requires permission to send to the actor.
fn may_watch(core: &Core, registered: &RegistrationState, node: &Address) -> bool {
    registered.allowed_peers().is_none_or(|peers| core.is_among(peers, node))
}

/// Returns the cause to report for a local actor that terminates now.
fn termination_cause(core: &Core, has_panicked: bool) -> Cause {
    if has_panicked {
        Cause::Panicked
    } else if core.directory.is_closing() || core.tasks.closing.is_cancelled() {
        Cause::NodeLeft
    } else {
        Cause::Stopped
    }
}

/// Sends a message on behalf of the path `from`. If the queue is full, a task waits for capacity.
fn tell(core: &Arc<Core>, to: ActorPath, from: &str, message: WatchPdu) {
    let Ok((path, peer)) = core.locate(to) else { return };
    let to = RemoteRef::new(Arc::clone(core), peer, path);
    match to.tell_as(Some(from), &message) {
        Err(TellError::Full) => {
            let from = from.to_owned();
            core.tasks
                .spawn(async move { log_send_error(&to, to.send_as(Some(&from), &message).await) });
        }
        result => log_send_error(&to, result),
    }
}

fn log_send_error(to: &RemoteRef, result: Result<(), TellError>) {
    if let Err(error) = result {
        tracing::debug!(%to, %error, "failed to send a death watch message");
    }
}

impl Drop for MonitorGuard {
    fn drop(&mut self) {
        let outgoing = {
            let mut tables = self.0.tables.lock();
            tables.is_stopped = true;
            mem::take(&mut tables.outgoing)
        };
        // Drop the watches outside the lock, because dropping them wakes the waiting tasks.
        drop(outgoing);
    }
}

#[cfg(feature = "entities")]
impl WatchGuard {
    /// Applies a repeated `watch` call.
    pub(super) fn renew(&self) {
        self.watches.renew(self.number);
    }

    /// Ends the watch before its notice is handled. Returns `false` if the notice is outdated.
    pub(super) fn accept(&self) -> bool {
        self.watches.accept(self.number)
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.watches.close(self.number);
    }
}

/// The period of the tick that times out unreachable nodes and finds closed mailboxes.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between two iterations of the task is a process pause.
const PAUSE_TOLERANCE: Duration = Duration::from_secs(3);
