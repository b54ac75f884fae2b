//! The watched side: answers watch requests, and reports the termination of local actors.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Cause;
use super::incoming::{IncomingWatches, RemoteWatcher};
use super::outgoing::SERVICE_PATH;
use super::pdu::WatchPdu;
use super::peers::peer_view;
use crate::address::Address;
use crate::deterministic::HashMap;
use crate::membership::Phase;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::route::Acceptor;
use crate::node::{RemoteRef, TellError};
use crate::path::ActorPath;

/// The watches on this node's actors.
#[derive(Debug)]
pub(super) struct Reporter {
    cluster: Cluster,
    watches: Mutex<IncomingWatches>,
    /// The actors that are releasing their paths, and whose watchers are not yet notified.
    ///
    /// The lock is held from the decision to send `Ended` until the message is queued. Each new
    /// registration takes the lock, so its actor cannot overtake the message. Lock before
    /// `watches`.
    stopping: Mutex<HashMap<Box<str>, Stopping>>,
}

/// An actor that has handled its last message.
#[derive(Debug, Clone, Copy)]
struct Stopping {
    registration: u64,
    has_panicked: bool,
}

impl Reporter {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, watches: Mutex::default(), stopping: Mutex::default() }
    }

    /// Answers the request of the watcher `from`.
    pub(super) fn handle_watch(
        self: &Arc<Self>,
        core: &Arc<Core>,
        from: &ActorPath,
        number: u64,
        path: &str,
        expected: Option<u64>,
    ) {
        let Some(node) = from.address() else { return };
        let _stopping = self.stopping.lock();
        match self.add_incoming(core, from, number, path, expected) {
            Ok(registration) => {
                if let Ok(service) = SERVICE_PATH.parse().and_then(|path: ActorPath| path.at(node))
                {
                    self.reply(core, service, WatchPdu::Watching { number, registration });
                }
            }
            Err(cause) => self.reply(core, from.clone(), WatchPdu::Ended { number, cause }),
        }
    }

    pub(super) fn handle_unwatch(&self, node: &Address, number: u64) {
        drop(self.watches.lock().remove(node, number));
    }

    /// Records that an actor has handled its last message, and is about to release its path.
    pub(super) fn actor_stopping(
        self: &Arc<Self>,
        core: &Arc<Core>,
        registered: &RegistrationState,
        has_panicked: bool,
    ) {
        let actor = Stopping { registration: registered.number, has_panicked };
        let mut stopping = self.stopping.lock();
        if let Some(other) = stopping.insert(registered.local().into(), actor) {
            self.notify_watchers(core, other);
        }
    }

    /// Ends the watches on the previous actor at `path`, before its successor can send a message.
    pub(super) fn path_registered(self: &Arc<Self>, core: &Arc<Core>, path: &str) {
        let mut stopping = self.stopping.lock();
        if let Some(predecessor) = stopping.remove(path) {
            self.notify_watchers(core, predecessor);
        }
    }

    /// Notifies all watchers that a registration has ended.
    pub(super) fn registration_ended(
        self: &Arc<Self>,
        core: &Arc<Core>,
        registered: &RegistrationState,
        has_panicked: bool,
    ) {
        let registration = registered.number;
        let mut stopping = self.stopping.lock();
        if stopping.get(registered.local()).is_some_and(|it| it.registration == registration) {
            stopping.remove(registered.local());
        }
        self.notify_watchers(core, Stopping { registration, has_panicked });
    }

    /// Returns the nodes that watch at least one local actor.
    pub(super) fn nodes(&self) -> Vec<Address> {
        self.watches.lock().nodes()
    }

    /// Returns the watched custom mailboxes whose receiver was dropped, which no event reports.
    pub(super) fn closed_mailboxes(&self, core: &Core) -> Vec<Arc<RegistrationState>> {
        let mut watched = self.watches.lock().polled_registrations();
        watched.retain(|watched| {
            let current = core.directory.registered(watched.local());
            let is_registered = current.is_some_and(|current| current.number == watched.number);
            is_registered && core.directory.live_registration(watched.local()).is_none()
        });
        watched
    }

    /// Removes the watches of `node` whose link has closed, or whose actor it may no longer watch.
    pub(super) fn reconcile(self: &Arc<Self>, core: &Arc<Core>, node: &Address) {
        // If this node is the one leaving the cluster, the watchers learn of the departure through
        // their own membership.
        let is_member = self.cluster.phase() == Phase::Member;
        let revoked = {
            let mut watches = self.watches.lock();
            watches.remove_stale(node, peer_view(&self.cluster, core, node).link);
            watches.remove_if(node, &|watcher| {
                is_member && !may_watch(core, &watcher.registered, node)
            })
        };
        // End these watches now. Otherwise a peer that has lost access would learn when the actor
        // terminates.
        for (number, RemoteWatcher { path, .. }) in revoked {
            self.reply(core, path, WatchPdu::Ended { number, cause: Cause::Unknown });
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
        let mut watches = self.watches.lock();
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
        let activation = peer_view(&self.cluster, core, node).link.unwrap_or_default();
        let polled = |acceptor: &dyn Acceptor| acceptor.needs_polling().then_some(());
        let needs_polling = core.directory.find_in_acceptors(&registered, polled).is_some();
        let watcher = RemoteWatcher { registered, path, activation, needs_polling };
        if watches.add(node, number, watcher, core.settings.outbox.max_watches) {
            Ok(registration)
        } else {
            Err(Cause::Unwatchable)
        }
    }

    /// Sends `Ended` to the watchers of a local actor. The caller must have locked `stopping`.
    fn notify_watchers(self: &Arc<Self>, core: &Arc<Core>, actor: Stopping) {
        let watchers = self.watches.lock().remove_registration(actor.registration);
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
        if !self.watches.lock().begin_pending_reply(&node, core.settings.outbox.max_watches) {
            return tracing::debug!(
                %node,
                "dropped a watch reply because the peer is not reading its replies"
            );
        }
        let reporter = Arc::clone(self);
        core.tasks.spawn(async move {
            log_send_error(&to, to.send_as(Some(SERVICE_PATH), &pdu).await);
            reporter.watches.lock().end_pending_reply(&node);
        });
    }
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

pub(super) fn log_send_error(to: &RemoteRef, result: Result<(), TellError>) {
    if let Err(error) = result {
        tracing::debug!(%to, %error, "failed to send a death watch message");
    }
}
