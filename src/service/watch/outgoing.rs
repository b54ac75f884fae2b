//! Outgoing watches: tracks the actors that this node watches, and derives terminations from link
//! state and cluster membership.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::pdu::WatchPdu;
use super::{Cause, Terminated};
use crate::address::{Address, Uid, UniqueAddress};
use crate::deterministic::HashMap;
use crate::path::ActorPath;

/// The outgoing watches of this node.
#[derive(Debug, Default)]
pub(super) struct OutgoingWatches {
    open: HashMap<u64, OutgoingWatch>,
    by_node: HashMap<Address, BTreeSet<u64>>,
    /// The watch numbers of local actors, by the watcher's registration and the target.
    by_actor: HashMap<u64, HashMap<WatchKey, u64>>,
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

/// An outgoing watch.
#[derive(Debug)]
struct OutgoingWatch {
    target: WatchKey,
    watcher: Watcher,
    /// How long the watched node may be unreachable, if the node is not in this node's cluster.
    timeout: Duration,
    /// The registration number of the watched actor, if the watcher or its node has named it.
    registration: Option<u64>,
    /// The incarnation to which the watch was sent.
    node: Option<Uid>,
    /// The activation of the association on which the watch was sent.
    sent_on: Option<u64>,
    /// The time since which the watched node has been unreachable. A new link resets this time only
    /// by confirming the watch, so a flapping link does not extend the timeout.
    unreachable_since: Option<Instant>,
}

/// The recipient of a termination notice.
#[derive(Debug)]
pub(super) enum Watcher {
    /// A task that awaits the watch.
    Task(oneshot::Sender<Terminated>),
    /// The local actor with this path and registration.
    Actor { path: String, registration: u64 },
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
    /// Notify a watcher of a termination.
    Notify(Watcher, Terminated),
}

/// The next action that a watch requires.
enum Action {
    Nothing,
    Send,
    Dial,
    End(Cause),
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
        let Some(watch) = self.remove(number) else { return };
        let Some(node) = watch.target.path.address().filter(|_| watch.sent_on.is_some()) else {
            return;
        };
        steps.push(Step::tell(node, watch.watcher.path(), WatchPdu::Unwatch { number }));
    }

    /// Cancels all watches held by a local actor that has terminated.
    pub(super) fn close_all_for(&mut self, registration: u64, steps: &mut Vec<Step>) {
        let Some(watches) = self.by_actor.remove(&registration) else { return };
        for number in watches.into_values() {
            self.close(number, steps);
        }
    }

    /// Records the watched node's confirmation, which names the registration being watched.
    pub(super) fn confirm(&mut self, node: &Address, number: u64, registration: u64) {
        let watch = self.open.get_mut(&number);
        if let Some(watch) = watch.filter(|watch| watch.target.path.address() == Some(node)) {
            (watch.registration, watch.unreachable_since) = (Some(registration), None);
        }
    }

    /// Handles a termination reported by `node`. The report is ignored unless the watched actor is
    /// on that node.
    pub(super) fn handle_ended(
        &mut self,
        node: &Address,
        number: u64,
        cause: Cause,
        steps: &mut Vec<Step>,
    ) {
        let watch = self.open.get(&number);
        if watch.is_some_and(|watch| watch.target.path.address() == Some(node)) {
            self.end(number, cause, steps);
        }
    }

    /// Returns the watcher and the notice for a termination reported by `node`, without ending the
    /// watch.
    pub(super) fn peek_ended(
        &self,
        node: &Address,
        number: u64,
        cause: Cause,
    ) -> Option<(&Watcher, Terminated)> {
        let watch = self.open.get(&number)?;
        let is_on_node = watch.target.path.address() == Some(node);
        is_on_node.then(|| (&watch.watcher, watch.terminated(cause)))
    }

    /// Returns whether a watch is open.
    pub(super) fn contains(&self, number: u64) -> bool {
        self.open.contains_key(&number)
    }

    /// Removes a watch that has ended, and whose watcher has been notified.
    pub(super) fn forget(&mut self, number: u64) {
        self.remove(number);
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
        let Some(watch) = self.open.get_mut(&number) else { return };
        match watch.next_action(now, peer, &self.gone) {
            Action::Nothing => {}
            Action::Send => steps.push(watch.mark_sent(number, peer)),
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

    fn end(&mut self, number: u64, cause: Cause, steps: &mut Vec<Step>) {
        if let Some(watch) = self.remove(number) {
            let terminated = watch.terminated(cause);
            steps.push(Step::Notify(watch.watcher, terminated));
        }
    }

    fn remove(&mut self, number: u64) -> Option<OutgoingWatch> {
        let watch = self.open.remove(&number)?;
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

impl OutgoingWatch {
    fn terminated(&self, cause: Cause) -> Terminated {
        let incarnation = self.target.incarnation.or(self.registration);
        Terminated { path: self.target.path.clone(), key: None, cause, incarnation }
    }

    fn next_action(
        &mut self,
        now: Instant,
        peer: &PeerView,
        gone: &HashMap<UniqueAddress, Cause>,
    ) -> Action {
        let cause_for = |uid| gone.get(&UniqueAddress::new(peer.address.clone(), uid)).copied();
        if let Some((watched_uid, _)) =
            self.node.zip(peer.node).filter(|(watched_uid, current_uid)| watched_uid != current_uid)
        {
            return Action::End(cause_for(watched_uid).unwrap_or(Cause::NodeRestarted));
        }
        // The link to a frozen node stays up until its heartbeats time out.
        if peer.is_downed {
            return Action::End(Cause::NodeDowned);
        }
        if peer.link.is_some() {
            return if self.sent_on == peer.link { Action::Nothing } else { Action::Send };
        }
        if let Some(cause) = self.node.and_then(cause_for) {
            return Action::End(cause);
        }
        if peer.is_quarantined {
            return Action::End(Cause::NodeDowned);
        }
        let since = *self.unreachable_since.get_or_insert(now);
        let is_timed_out = now.saturating_duration_since(since) >= self.timeout;
        if is_timed_out && !peer.is_member { Action::End(Cause::Unreachable) } else { Action::Dial }
    }

    fn mark_sent(&mut self, number: u64, peer: &PeerView) -> Step {
        (self.sent_on, self.node) = (peer.link, peer.node);
        let path = self.target.path.local().to_owned();
        let registration = self.registration;
        let pdu = WatchPdu::Watch { number, path, registration };
        Step::tell(&peer.address, self.watcher.path(), pdu)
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
            Self::Actor { path, .. } | Self::TaskAtPath { path, .. } => path,
        }
    }
}

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/watch";

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// A test fixture: a table with one watch on a remote actor, and a virtual clock.
    struct Fixture {
        outgoing: OutgoingWatches,
        peer: PeerView,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let target: ActorPath = "mem://Test@there:1/user/a".parse().unwrap();
            let address = target.address().unwrap().clone();
            let target = WatchKey { path: target, incarnation: None };
            let mut outgoing = OutgoingWatches::default();
            let watcher = Watcher::Actor { path: "/user/w".to_owned(), registration: 5 };
            assert_eq!(outgoing.open(target.clone(), watcher, TIMEOUT, 1), Some(1));
            let another = Watcher::Actor { path: "/user/w".to_owned(), registration: 5 };
            assert_eq!(outgoing.open(target, another, TIMEOUT, 1), None);
            Self { outgoing, peer: PeerView::disconnected(address), now: Instant::now() }
        }

        /// Advances the clock, and returns the resulting steps as strings.
        fn advance(&mut self, seconds: u64) -> Vec<String> {
            self.now += Duration::from_secs(seconds);
            let mut steps = Vec::new();
            self.outgoing.reconcile(self.now, &self.peer, &mut steps);
            steps.iter().map(describe).collect()
        }

        fn link_up(&mut self, link: u64, uid: u64) -> Vec<String> {
            (self.peer.link, self.peer.node) = (Some(link), Some(Uid::new(uid)));
            self.advance(0)
        }

        fn link_down(&mut self) -> Vec<String> {
            self.peer.link = None;
            self.advance(0)
        }
    }

    fn describe(step: &Step) -> String {
        match step {
            Step::Tell { pdu: WatchPdu::Watch { registration, .. }, .. } => {
                format!("watch {registration:?}")
            }
            Step::Tell { pdu, .. } => format!("{pdu:?}"),
            Step::Dial(_) => "dial".to_owned(),
            Step::Notify(_, Terminated { cause, .. }) => format!("{cause:?}"),
        }
    }

    #[test]
    fn watch_is_resent_on_each_link_with_known_registration() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.advance(0), ["dial"]);
        assert_eq!(fixture.link_up(1, 7), ["watch None"]);
        assert!(fixture.advance(100).is_empty());
        let address = fixture.peer.address.clone();
        fixture.outgoing.confirm(&address, 1, 33);
        assert_eq!(fixture.link_down(), ["dial"]);
        assert_eq!(fixture.link_up(2, 7), ["watch Some(33)"]);
        let mut steps = Vec::new();
        let elsewhere = "mem://Test@else:1".parse().unwrap();
        fixture.outgoing.handle_ended(&elsewhere, 1, Cause::Stopped, &mut steps);
        assert!(steps.is_empty(), "a report from another node must be ignored");
        fixture.outgoing.handle_ended(&address, 1, Cause::Stopped, &mut steps);
        fixture.outgoing.handle_ended(&address, 1, Cause::Stopped, &mut steps);
        assert_eq!(steps.iter().map(describe).collect::<Vec<_>>(), ["Stopped"]);
        assert!(fixture.outgoing.open.is_empty() && fixture.outgoing.by_node.is_empty());
        assert!(fixture.outgoing.by_actor.is_empty());
    }

    #[test]
    fn watch_on_unreachable_node_ends_by_timeout_or_member_removal() {
        let mut fixture = Fixture::new();
        fixture.link_up(1, 7);
        assert_eq!(fixture.link_down(), ["dial"]);
        assert_eq!(fixture.advance(9), ["dial"]);
        assert_eq!(fixture.advance(1), ["Unreachable"]);

        let mut fixture = Fixture::new();
        fixture.advance(0);
        for link in 1..=3 {
            fixture.advance(3);
            assert_eq!(fixture.link_up(link, 7), ["watch None"]);
            fixture.link_down();
        }
        assert_eq!(
            fixture.advance(1),
            ["Unreachable"],
            "a link that never confirms the watch must not reset the timeout"
        );

        let mut fixture = Fixture::new();
        fixture.link_up(1, 7);
        fixture.link_down();
        fixture.outgoing.reset_timeouts();
        assert_eq!(fixture.advance(10), ["dial"]);
        fixture.link_up(2, 7);
        fixture.outgoing.confirm(&fixture.peer.address, 1, 33);
        fixture.advance(10);
        assert_eq!(fixture.link_down(), ["dial"]);
        assert_eq!(fixture.advance(10), ["Unreachable"]);

        let mut fixture = Fixture::new();
        fixture.link_up(1, 7);
        fixture.peer.is_member = true;
        fixture.link_down();
        assert_eq!(fixture.advance(1_000), ["dial"]);
        let node = UniqueAddress::new(fixture.peer.address.clone(), Uid::new(7));
        fixture.outgoing.mark_gone(&node, Cause::NodeLeft);
        fixture.outgoing.mark_gone(&node, Cause::NodeDowned);
        assert_eq!(fixture.advance(0), ["NodeLeft"], "the first recorded cause must win");
    }

    #[test]
    fn watch_on_removed_node_ends_only_after_link_closes() {
        let mut fixture = Fixture::new();
        fixture.link_up(1, 7);
        let node = UniqueAddress::new(fixture.peer.address.clone(), Uid::new(7));
        fixture.outgoing.mark_gone(&node, Cause::NodeDowned);
        assert!(fixture.advance(1).is_empty());
        assert_eq!(fixture.link_down(), ["NodeDowned"]);
    }

    #[test]
    fn restart_or_quarantine_ends_watch() {
        let mut fixture = Fixture::new();
        fixture.link_up(1, 7);
        assert_eq!(fixture.link_up(2, 8), ["NodeRestarted"]);

        let mut fixture = Fixture::new();
        fixture.peer.is_quarantined = true;
        assert_eq!(fixture.advance(0), ["NodeDowned"]);
    }

    #[test]
    fn terminated_watcher_cancels_its_watches() {
        let mut fixture = Fixture::new();
        fixture.link_up(1, 7);
        let mut steps = Vec::new();
        fixture.outgoing.close_all_for(4, &mut steps);
        assert!(steps.is_empty());
        fixture.outgoing.close_all_for(5, &mut steps);
        assert_eq!(steps.iter().map(describe).collect::<Vec<_>>(), ["Unwatch { number: 1 }"]);
        assert!(fixture.outgoing.open.is_empty() && fixture.outgoing.by_actor.is_empty());
    }
}
