//! Death watch service: owns a node's outgoing watches, and passes requests and events to the
//! [`Reporter`] of its incoming watches.

use std::future::Future;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::mailbox::PduMailbox;
use super::monitor::{Monitor, TICK_INTERVAL};
use super::notice::{Notice, Position, Recipient, TERMINATED_WIRE_NAME};
use super::outgoing::{OutgoingWatches, SERVICE_PATH, Step, WatchKey, Watcher};
use super::pdu::WatchPdu;
use super::peers::{is_downed, peer_view};
use super::reporter::{Reporter, log_send_error};
use super::{Cause, Terminated, WatchError};
use crate::address::{Address, UniqueAddress};
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::route::{Acceptor, acceptor};
use crate::node::mailbox::services::Turnover;
use crate::node::{Context, RemoteRef, TellError};
use crate::path::ActorPath;

/// The death watch service of a node.
#[derive(Debug)]
pub(super) struct WatchService {
    pub(super) core: Weak<Core>,
    cluster: Cluster,
    tables: Mutex<Tables>,
    reporter: Arc<Reporter>,
    /// Whether the monitor task is running. The task starts with the first watch.
    is_started: AtomicBool,
}

#[derive(Debug, Default)]
struct Tables {
    outgoing: OutgoingWatches,
    /// Whether the node has stopped. No terminations are reported after that point.
    is_stopped: bool,
}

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
        reporter: Arc::new(Reporter::new(cluster.clone())),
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
            let peer = peer_view(&self.cluster, core, node);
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
                outgoing.reconcile_one(
                    now(),
                    number,
                    &peer_view(&self.cluster, &core, &node),
                    &mut steps,
                );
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
                self.reporter.handle_watch(&core, from, number, &path, registration);
            }
            WatchPdu::Unwatch { number } => self.reporter.handle_unwatch(node, number),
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

    /// Ends the watches on an actor before its successor can send a message.
    fn handle_turnover(self: &Arc<Self>, turnover: Turnover<'_>) {
        if !self.is_started.load(Ordering::Acquire) {
            return;
        }
        let Some(core) = self.core.upgrade() else { return };
        match turnover {
            Turnover::Stopping { registered, has_panicked } => {
                self.reporter.actor_stopping(&core, registered, has_panicked);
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
            Turnover::Registered(path) => self.reporter.path_registered(&core, path),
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

    /// Notifies all watchers that a registration has ended, and cancels the watches held by the
    /// terminated actor.
    fn registration_ended(self: &Arc<Self>, registered: &RegistrationState, has_panicked: bool) {
        let Some(core) = self.core.upgrade() else { return };
        self.reporter.registration_ended(&core, registered, has_panicked);
        let mut steps = Vec::new();
        self.tables.lock().outgoing.close_all_for(registered.number, &mut steps);
        self.execute(&core, steps);
    }

    /// Updates all incoming and outgoing watches that involve `node`, according to the current
    /// state of that node.
    pub(super) fn reconcile(self: &Arc<Self>, core: &Arc<Core>, node: &Address) {
        self.reporter.reconcile(core, node);
        let mut steps = Vec::new();
        {
            let mut tables = self.tables.lock();
            let mut peer = peer_view(&self.cluster, core, node);
            // `open` omits this check, so a new watch on a downed node ends at the next tick. A
            // watcher that watches again after each notice therefore does not spin.
            peer.is_downed = node != core.address() && is_downed(&self.cluster, &peer);
            tables.outgoing.reconcile(now(), &peer, &mut steps);
        }
        self.execute(core, steps);
    }

    /// Updates all watches.
    pub(super) fn reconcile_all(self: &Arc<Self>, core: &Arc<Core>) {
        let watched = self.tables.lock().outgoing.nodes();
        for node in watched.iter().chain(&self.reporter.nodes()) {
            self.reconcile(core, node);
        }
        for registered in self.reporter.closed_mailboxes(core) {
            self.registration_ended(&registered, false);
        }
    }

    pub(super) fn mark_gone(&self, node: &UniqueAddress, cause: Cause) {
        self.tables.lock().outgoing.mark_gone(node, cause);
    }

    pub(super) fn reset_timeouts(&self) {
        self.tables.lock().outgoing.reset_timeouts();
    }

    /// Fails all awaited watches, because the node has stopped.
    pub(super) fn stop(&self) {
        let stopped = Tables { outgoing: OutgoingWatches::default(), is_stopped: true };
        // Drop the watches outside the lock, because dropping them wakes the waiting tasks.
        let tables = mem::replace(&mut *self.tables.lock(), stopped);
        drop(tables);
    }

    /// Starts the monitor task, unless the task is already running.
    fn ensure_started(self: &Arc<Self>, core: &Core) {
        if !self.is_started.swap(true, Ordering::AcqRel) {
            let events = core.observers.events();
            let updates = self.cluster.subscribe();
            let monitor = Monitor(Arc::clone(self));
            core.tasks.spawn(async move { monitor.run(events, updates).await });
        }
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
