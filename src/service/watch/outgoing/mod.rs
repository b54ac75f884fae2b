//! Outgoing watches: tracks the actors that this node watches, and derives terminations from link
//! state and cluster membership.
//!
//! The watch of an actor or an entity lasts until the watcher takes the notice from its queue.
//! Until then, watching the same path again *renews* the watch: the request is repeated under a new
//! number, and only the answer to that request can end the watch. A notice is therefore never about
//! an actor that was replaced before the latest call, whichever routes the messages have taken.

#[cfg(test)]
mod tests;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};

use self::watch::{Action, OutgoingWatch};
use super::pdu::WatchPdu;
use super::{Cause, Terminated};
use crate::address::{Address, Uid, UniqueAddress};
use crate::deterministic::HashMap;
use crate::path::ActorPath;

/// The outgoing watches of this node.
#[derive(Debug, Default)]
pub(super) struct OutgoingWatches {
    /// The watches, by the number of their first request.
    open: HashMap<u64, OutgoingWatch>,
    /// The watch to which each later request belongs.
    by_request: HashMap<u64, u64>,
    by_node: HashMap<Address, BTreeSet<u64>>,
    /// The watch numbers of local actors, by the watcher's registration and the target.
    by_actor: BTreeMap<u64, HashMap<WatchKey, u64>>,
    /// The cause for each lost incarnation of a node with watched actors.
    gone: HashMap<UniqueAddress, Cause>,
    last_number: u64,
}

/// The target of a watch, as its watcher has named it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct WatchKey {
    /// The full path of the watched actor.
    pub(super) path: ActorPath,
    /// The registration number, if only that incarnation is watched.
    pub(super) incarnation: Option<u64>,
}

/// The recipient of a termination notice.
#[derive(Debug)]
pub(super) enum Watcher {
    /// A task that awaits the watch.
    Task(oneshot::Sender<Terminated>),
    /// The local actor with this path and registration.
    Actor { path: String, registration: u64 },
    /// An entity of the kind at this local path.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities use it"))]
    Entity { path: String, sender: mpsc::Sender<Terminated> },
    /// A task that is notified through this local path, and therefore after the messages sent to
    /// the path earlier.
    TaskAtPath { path: String, sender: oneshot::Sender<Terminated> },
}

/// A snapshot of the state of a watched node.
#[derive(Debug, Clone)]
pub(super) struct PeerView {
    pub(super) address: Address,
    /// The activation of the association, if a link is up.
    pub(super) link: Option<u64>,
    /// The last known incarnation of the node. `None` for the local node, which never appears to
    /// itself as restarted.
    pub(super) node: Option<Uid>,
    /// Whether the last known incarnation has been downed by the cluster.
    pub(super) is_downed: bool,
    pub(super) is_quarantined: bool,
    /// Whether the node is a member of this node's cluster, in which case downing replaces the
    /// timeout.
    pub(super) is_member: bool,
}

/// An action for the service to perform.
#[derive(Debug)]
pub(super) enum Step {
    /// Send a message to the watch service of a node, on behalf of the local path `from`.
    Tell { node: Address, from: String, pdu: WatchPdu },
    /// Dial a node.
    Dial(Address),
    /// Notify the watcher of the watch with this number.
    Notify(u64, Watcher, Terminated),
}

impl OutgoingWatches {
    /// Adds a watch and returns its number. Returns `None` if this node already has `limit` watches
    /// on the target's node.
    pub(super) fn open(
        &mut self,
        target: WatchKey,
        watcher: Watcher,
        timeout: Duration,
        limit: usize,
    ) -> Option<u64> {
        let numbers = self.by_node.entry(target.path.address()?.clone()).or_default();
        if numbers.len() >= limit {
            return None;
        }
        self.last_number += 1;
        numbers.insert(self.last_number);
        if let Watcher::Actor { registration, .. } = &watcher {
            let watches = self.by_actor.entry(*registration).or_default();
            watches.insert(target.clone(), self.last_number);
        }
        let registration = target.incarnation;
        let node = None;
        let sent_on = None;
        let unreachable_since = None;
        self.open.insert(
            self.last_number,
            OutgoingWatch {
                target,
                watcher,
                request: self.last_number,
                renewal: None,
                is_outdated: false,
                ended: None,
                timeout,
                registration,
                node,
                sent_on,
                unreachable_since,
            },
        );
        Some(self.last_number)
    }

    /// Returns the number of the watch that the local actor `registration` holds on `target`.
    pub(super) fn find(&self, registration: u64, target: &WatchKey) -> Option<u64> {
        self.by_actor.get(&registration)?.get(target).copied()
    }

    /// Cancels a watch, and informs the watched node if the watch was already sent.
    pub(super) fn close(&mut self, number: u64, steps: &mut Vec<Step>) {
        steps.extend(self.remove(number).and_then(|watch| watch.cancel_request()));
    }

    /// Applies a repeated `watch` call. The caller must reconcile the watch afterwards.
    pub(super) fn renew(&mut self, number: u64, steps: &mut Vec<Step>) {
        let Some(watch) = self.open.get_mut(&number) else { return };
        if watch.target.incarnation.is_some() {
            return;
        }
        // At most two requests are unanswered, so that constant calls cannot outrun the answers.
        let is_waiting = watch.renewal.is_some_and(|renewal| renewal.request.is_some());
        if watch.ended.is_some() || watch.sent_on.is_some() && is_waiting {
            watch.is_outdated = true;
        } else if watch.sent_on.is_some() {
            self.replace_request(number, steps);
        }
    }

    /// Ends a watch whose notice the watcher is about to handle. Returns `false` if the notice must
    /// be dropped, in which case the caller must reconcile the watch.
    pub(super) fn accept(&mut self, number: u64, steps: &mut Vec<Step>) -> bool {
        let Some(watch) = self.open.get(&number) else { return false };
        if watch.is_outdated && watch.renewal.is_none_or(|it| it.dropped < MAX_DROPPED_NOTICES) {
            self.replace_request(number, steps);
            return false;
        }
        self.remove(number);
        true
    }

    /// Returns the node of a watch's target.
    pub(super) fn node_of(&self, number: u64) -> Option<Address> {
        self.open.get(&number)?.target.path.address().cloned()
    }

    /// Cancels all watches held by a local actor that has terminated.
    pub(super) fn close_all_for(&mut self, registration: u64, steps: &mut Vec<Step>) {
        let Some(watches) = self.by_actor.remove(&registration) else { return };
        for number in watches.into_values() {
            self.close(number, steps);
        }
    }

    /// Records the watched node's confirmation, which names the registration being watched. Returns
    /// the number of the watch if the caller must reconcile the watch.
    pub(super) fn confirm(
        &mut self,
        node: &Address,
        request: u64,
        registration: u64,
        steps: &mut Vec<Step>,
    ) -> Option<u64> {
        let number = self.awaiting(node, request)?;
        let watch = self.open.get_mut(&number).filter(|watch| watch.request == request)?;
        watch.registration = Some(registration);
        watch.unreachable_since = None;
        if let Some(replaced) = watch.renewal.take().and_then(|renewal| renewal.request) {
            self.by_request.remove(&replaced);
        }
        if !watch.is_outdated {
            return None;
        }
        self.replace_request(number, steps);
        Some(number)
    }

    /// Handles a termination reported by `node`. The report is ignored unless the watched actor is
    /// on that node.
    pub(super) fn handle_ended(
        &mut self,
        node: &Address,
        request: u64,
        cause: Cause,
        steps: &mut Vec<Step>,
    ) {
        let Some(number) = self.awaiting(node, request) else { return };
        let Some(watch) = self.open.get_mut(&number) else { return };
        if watch.request == request {
            self.end(number, cause, steps);
        } else if let Some(renewal) = watch.renewal.as_mut().filter(|_| cause != Cause::Unknown) {
            renewal.cause.get_or_insert(cause);
        }
    }

    /// Ends the watches that were sent to an incarnation which another has replaced.
    pub(super) fn handle_replaced(&mut self, node: &UniqueAddress, steps: &mut Vec<Step>) {
        let cause = self.gone.get(node).copied().unwrap_or(Cause::NodeRestarted);
        for number in self.by_node.get(node.address()).cloned().unwrap_or_default() {
            if self.open.get(&number).is_some_and(|watch| watch.node == Some(node.uid())) {
                self.end(number, cause, steps);
            }
        }
    }

    /// Ends the watches that this node's previous incarnation has sent to `node`. That node reports
    /// this node's actors as terminated, and they could not react without a notice of their own.
    pub(super) fn handle_rejoining(&mut self, node: &Address, steps: &mut Vec<Step>) {
        for number in self.by_node.get(node).cloned().unwrap_or_default() {
            if self.open.get(&number).is_some_and(|watch| watch.sent_on.is_some()) {
                self.end(number, Cause::NodeDowned, steps);
            }
        }
    }

    /// Records that an incarnation is gone, or soon will be. Its watches end only after the link
    /// has closed, so that messages in flight are delivered first.
    pub(super) fn mark_gone(&mut self, node: &UniqueAddress, cause: Cause) {
        if self.by_node.contains_key(node.address()) {
            self.gone.entry(node.clone()).or_insert(cause);
        }
    }

    /// Updates all watches on a node according to the current state of that node.
    pub(super) fn reconcile(&mut self, now: Instant, peer: &PeerView, steps: &mut Vec<Step>) {
        let numbers = self.by_node.get(&peer.address).cloned().unwrap_or_default();
        for number in numbers {
            self.reconcile_one(now, number, peer, steps);
        }
    }

    /// Updates a single watch according to the current state of its node.
    pub(super) fn reconcile_one(
        &mut self,
        now: Instant,
        number: u64,
        peer: &PeerView,
        steps: &mut Vec<Step>,
    ) {
        let watch = self.open.get_mut(&number);
        let Some(watch) = watch.filter(|watch| watch.ended.is_none()) else { return };
        match watch.next_action(now, peer, &self.gone) {
            Action::Nothing => {}
            Action::Send => steps.push(watch.mark_sent(peer)),
            // A single dial serves all watches on the node.
            Action::Dial if matches!(steps.last(), Some(Step::Dial(_))) => {}
            Action::Dial => steps.push(Step::Dial(peer.address.clone())),
            Action::End(cause) => self.end(number, cause, steps),
        }
    }

    /// Restarts all unreachability timeouts after a local process pause.
    pub(super) fn reset_timeouts(&mut self) {
        for watch in self.open.values_mut() {
            watch.unreachable_since = None;
        }
    }

    /// Returns the nodes whose actors are watched.
    pub(super) fn nodes(&self) -> Vec<Address> {
        self.by_node.keys().cloned().collect()
    }

    /// Returns the number of the watch that waits for an answer to `request` from `node`.
    fn awaiting(&self, node: &Address, request: u64) -> Option<u64> {
        let number = self.by_request.get(&request).copied().unwrap_or(request);
        let watch = self.open.get(&number)?;
        let is_awaited = watch.ended.is_none() && watch.requests().any(|known| known == request);
        (is_awaited && watch.target.path.address() == Some(node)).then_some(number)
    }

    /// Prepares a new request for the actor that has the path now.
    fn replace_request(&mut self, number: u64, steps: &mut Vec<Step>) {
        let Some(watch) = self.open.get_mut(&number) else { return };
        steps.extend(watch.cancel_request());
        for request in watch.requests() {
            self.by_request.remove(&request);
        }
        self.last_number += 1;
        watch.restart(self.last_number);
        for request in watch.requests() {
            self.by_request.insert(request, number);
        }
    }

    fn end(&mut self, number: u64, cause: Cause, steps: &mut Vec<Step>) {
        let watch = self.open.get_mut(&number);
        let Some(watch) = watch.filter(|watch| watch.ended.is_none()) else { return };
        let terminated = watch.terminated(cause);
        watch.ended = Some(terminated.cause);
        let queueing = watch.watcher.clone_if_queueing();
        if let Some(watcher) = queueing.or_else(|| Some(self.remove(number)?.watcher)) {
            steps.push(Step::Notify(number, watcher, terminated));
        }
    }

    fn remove(&mut self, number: u64) -> Option<OutgoingWatch> {
        let watch = self.open.remove(&number)?;
        for request in watch.requests() {
            self.by_request.remove(&request);
        }
        if let Some(address) = watch.target.path.address() {
            let numbers = self.by_node.get_mut(address);
            if numbers.is_some_and(|numbers| numbers.remove(&number) && numbers.is_empty()) {
                self.by_node.remove(address);
                self.gone.retain(|node, _| node.address() != address);
            }
        }
        if let Watcher::Actor { registration, .. } = &watch.watcher {
            let watches = self.by_actor.get_mut(registration);
            if watches.is_some_and(|watches| {
                watches.remove(&watch.target).is_some() && watches.is_empty()
            }) {
                self.by_actor.remove(registration);
            }
        }
        Some(watch)
    }
}

impl PeerView {
    /// Returns the view of a node that has no link and no known state.
    pub(super) fn disconnected(address: Address) -> Self {
        Self {
            address,
            link: None,
            node: None,
            is_downed: false,
            is_quarantined: false,
            is_member: false,
        }
    }
}

impl Step {
    pub(super) fn tell(node: &Address, from: &str, pdu: WatchPdu) -> Self {
        Self::Tell { node: node.clone(), from: from.to_owned(), pdu }
    }
}

impl Watcher {
    /// Returns the local path to which the termination is reported.
    fn path(&self) -> &str {
        match self {
            Self::Task(_) => SERVICE_PATH,
            Self::Actor { path, .. }
            | Self::Entity { path, .. }
            | Self::TaskAtPath { path, .. } => path,
        }
    }

    /// Returns a copy of a watcher whose notice waits in a queue.
    fn clone_if_queueing(&self) -> Option<Self> {
        match self {
            Self::Task(_) | Self::TaskAtPath { .. } => None,
            Self::Actor { path, registration } => {
                Some(Self::Actor { path: path.clone(), registration: *registration })
            }
            Self::Entity { path, sender } => {
                Some(Self::Entity { path: path.clone(), sender: sender.clone() })
            }
        }
    }
}

/// The number of times in a row that renewals may drop a notice without finding an actor. A watcher
/// that calls `watch` with each message would otherwise never be notified.
pub(super) const MAX_DROPPED_NOTICES: u8 = 8;

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/watch";
