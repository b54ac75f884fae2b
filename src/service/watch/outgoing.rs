//! Outgoing watches: tracks the actors that this node watches, and derives terminations from link
//! state and cluster membership.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::pdu::WatchPdu;
use super::{Cause, Terminated};
use crate::address::{Address, Uid, UniqueAddress};
use crate::path::ActorPath;

/// The outgoing watches of this node.
#[derive(Debug, Default)]
pub(super) struct Watching {
    open: HashMap<u64, OpenWatch>,
    by_node: HashMap<Address, BTreeSet<u64>>,
    /// The watch numbers of local actors, by the watcher's registration and the watched path.
    by_actor: HashMap<u64, HashMap<ActorPath, u64>>,
    /// The cause for each lost incarnation of a node with watched actors.
    gone: HashMap<UniqueAddress, Cause>,
    last: u64,
}

/// An outgoing watch.
#[derive(Debug)]
struct OpenWatch {
    /// The full path of the watched actor.
    target: ActorPath,
    watcher: Watcher,
    /// How long the watched node may be unreachable, if the node is not in this node's cluster.
    patience: Duration,
    /// The registration number of the watched actor, once its node has confirmed the watch.
    registration: Option<u64>,
    /// The incarnation to which the watch was sent.
    node: Option<Uid>,
    /// The activation of the association on which the watch was sent.
    told_on: Option<u64>,
    /// The time since which the watched node has been unreachable. A new link resets this time only
    /// by confirming the watch, so a flapping link does not extend the timeout.
    away_since: Option<Instant>,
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
    Place { path: String, end: oneshot::Sender<Terminated> },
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
    /// Whether the node supports death watch, once known.
    pub(super) tells: Option<bool>,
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
    Call(Address),
    /// Notify a watcher of a termination.
    End(Watcher, Terminated),
}

/// The next action that a watch requires.
enum Need {
    Nothing,
    Tell,
    Call,
    End(Cause),
}

impl Watching {
    /// Adds a watch and returns its number. Returns `None` if this node already has `most` watches
    /// on the target's node.
    pub(super) fn open(
        &mut self,
        target: ActorPath,
        watcher: Watcher,
        patience: Duration,
        most: usize,
    ) -> Option<u64> {
        let of_node = self.by_node.entry(target.address()?.clone()).or_default();
        if of_node.len() >= most {
            return None;
        }
        self.last += 1;
        of_node.insert(self.last);
        if let Watcher::Actor { registration, .. } = &watcher {
            let of_actor = self.by_actor.entry(*registration).or_default();
            of_actor.insert(target.clone(), self.last);
        }
        let (registration, node, told_on, away_since) = (None, None, None, None);
        self.open.insert(
            self.last,
            OpenWatch { target, watcher, patience, registration, node, told_on, away_since },
        );
        Some(self.last)
    }

    /// Returns the number of the watch that the local actor `registration` holds on `target`.
    pub(super) fn find(&self, registration: u64, target: &ActorPath) -> Option<u64> {
        self.by_actor.get(&registration)?.get(target).copied()
    }

    /// Cancels a watch, and informs the watched node if the watch was already sent.
    pub(super) fn close(&mut self, number: u64, steps: &mut Vec<Step>) {
        let Some(watch) = self.remove(number) else { return };
        let Some(node) = watch.target.address().filter(|_| watch.told_on.is_some()) else { return };
        steps.push(Step::tell(node, watch.watcher.path(), WatchPdu::Unwatch { number }));
    }

    /// Cancels all watches held by a local actor that has terminated.
    pub(super) fn close_of(&mut self, registration: u64, steps: &mut Vec<Step>) {
        let Some(watches) = self.by_actor.remove(&registration) else { return };
        watches.into_values().for_each(|number| self.close(number, steps));
    }

    /// Records the watched node's confirmation, which names the registration being watched.
    pub(super) fn confirm(&mut self, node: &Address, number: u64, registration: u64) {
        let watch = self.open.get_mut(&number);
        if let Some(watch) = watch.filter(|watch| watch.target.address() == Some(node)) {
            (watch.registration, watch.away_since) = (Some(registration), None);
        }
    }

    /// Handles a termination reported by `node`. The report is ignored unless the watched actor is
    /// on that node.
    pub(super) fn ended(
        &mut self,
        node: &Address,
        number: u64,
        cause: Cause,
        steps: &mut Vec<Step>,
    ) {
        let watch = self.open.get(&number);
        if watch.is_some_and(|watch| watch.target.address() == Some(node)) {
            self.end(number, cause, steps);
        }
    }

    /// Records that an incarnation is gone, or soon will be. Its watches end only after the link
    /// has closed, so that messages in flight are delivered first.
    pub(super) fn note_gone(&mut self, node: &UniqueAddress, cause: Cause) {
        if self.by_node.contains_key(node.address()) {
            self.gone.entry(node.clone()).or_insert(cause);
        }
    }

    /// Updates all watches on a node according to the current state of that node.
    pub(super) fn settle(&mut self, now: Instant, peer: &PeerView, steps: &mut Vec<Step>) {
        let numbers = self.by_node.get(&peer.address).cloned().unwrap_or_default();
        numbers.into_iter().for_each(|number| self.settle_one(now, number, peer, steps));
    }

    /// Updates a single watch according to the current state of its node.
    pub(super) fn settle_one(
        &mut self,
        now: Instant,
        number: u64,
        peer: &PeerView,
        steps: &mut Vec<Step>,
    ) {
        let Some(watch) = self.open.get_mut(&number) else { return };
        match watch.look(now, peer, &self.gone) {
            Need::Nothing => {}
            Need::Tell => steps.push(watch.told(number, peer)),
            // A single dial serves all watches on the node.
            Need::Call if matches!(steps.last(), Some(Step::Call(_))) => {}
            Need::Call => steps.push(Step::Call(peer.address.clone())),
            Need::End(cause) => self.end(number, cause, steps),
        }
    }

    /// Restarts all unreachability timeouts after a local process pause.
    pub(super) fn note_pause(&mut self) {
        self.open.values_mut().for_each(|watch| watch.away_since = None);
    }

    /// Returns the nodes whose actors are watched.
    pub(super) fn nodes(&self) -> Vec<Address> {
        self.by_node.keys().cloned().collect()
    }

    fn end(&mut self, number: u64, cause: Cause, steps: &mut Vec<Step>) {
        if let Some(watch) = self.remove(number) {
            steps.push(Step::End(
                watch.watcher,
                Terminated { path: watch.target, key: None, cause },
            ));
        }
    }

    fn remove(&mut self, number: u64) -> Option<OpenWatch> {
        let watch = self.open.remove(&number)?;
        if let Some(address) = watch.target.address() {
            let of_node = self.by_node.get_mut(address);
            if of_node.is_some_and(|of_node| of_node.remove(&number) && of_node.is_empty()) {
                self.by_node.remove(address);
                self.gone.retain(|node, _| node.address() != address);
            }
        }
        if let Watcher::Actor { registration, .. } = &watch.watcher {
            let of_actor = self.by_actor.get_mut(registration);
            if of_actor.is_some_and(|it| it.remove(&watch.target).is_some() && it.is_empty()) {
                self.by_actor.remove(registration);
            }
        }
        Some(watch)
    }
}

impl OpenWatch {
    fn look(
        &mut self,
        now: Instant,
        peer: &PeerView,
        gone: &HashMap<UniqueAddress, Cause>,
    ) -> Need {
        let why = |uid| gone.get(&UniqueAddress::new(peer.address.clone(), uid)).copied();
        if let Some((told, _)) = self.node.zip(peer.node).filter(|(told, there)| told != there) {
            return Need::End(why(told).unwrap_or(Cause::NodeRestarted));
        }
        if peer.link.is_some() {
            return match peer.tells {
                Some(false) => Need::End(Cause::Unwatchable),
                Some(true) if self.told_on != peer.link => Need::Tell,
                Some(true) | None => Need::Nothing,
            };
        }
        if let Some(cause) = self.node.and_then(why) {
            return Need::End(cause);
        }
        if peer.is_quarantined {
            return Need::End(Cause::NodeDowned);
        }
        let since = *self.away_since.get_or_insert(now);
        let is_over = now.saturating_duration_since(since) >= self.patience;
        if is_over && !peer.is_member { Need::End(Cause::Unreachable) } else { Need::Call }
    }

    fn told(&mut self, number: u64, peer: &PeerView) -> Step {
        (self.told_on, self.node) = (peer.link, peer.node);
        let (path, registration) = (self.target.local().to_owned(), self.registration);
        let pdu = WatchPdu::Watch { number, path, registration };
        Step::tell(&peer.address, self.watcher.path(), pdu)
    }
}

impl PeerView {
    /// Returns the view of a node that has no link and no known state.
    pub(super) fn away(address: Address) -> Self {
        let (link, node, tells) = (None, None, None);
        Self { address, link, node, tells, is_quarantined: false, is_member: false }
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
            Self::Actor { path, .. } | Self::Place { path, .. } => path,
        }
    }
}

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/watch";

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(10);

    /// A test fixture: a table with one watch on a remote actor, and a virtual clock.
    struct World {
        watching: Watching,
        peer: PeerView,
        now: Instant,
    }

    impl World {
        fn new() -> Self {
            let target: ActorPath = "mem://Test@there:1/user/a".parse().unwrap();
            let address = target.address().unwrap().clone();
            let mut watching = Watching::default();
            let watcher = Watcher::Actor { path: "/user/w".to_owned(), registration: 5 };
            assert_eq!(watching.open(target.clone(), watcher, PATIENCE, 1), Some(1));
            let another = Watcher::Actor { path: "/user/w".to_owned(), registration: 5 };
            assert_eq!(watching.open(target, another, PATIENCE, 1), None);
            Self { watching, peer: PeerView::away(address), now: Instant::now() }
        }

        /// Advances the clock, and returns the resulting steps as strings.
        fn after(&mut self, seconds: u64) -> Vec<String> {
            self.now += Duration::from_secs(seconds);
            let mut steps = Vec::new();
            self.watching.settle(self.now, &self.peer, &mut steps);
            steps.iter().map(in_words).collect()
        }

        fn up(&mut self, link: u64, uid: u64) -> Vec<String> {
            (self.peer.link, self.peer.node) = (Some(link), Some(Uid::new(uid)));
            self.peer.tells = Some(true);
            self.after(0)
        }

        fn down(&mut self) -> Vec<String> {
            self.peer.link = None;
            self.after(0)
        }
    }

    fn in_words(step: &Step) -> String {
        match step {
            Step::Tell { pdu: WatchPdu::Watch { registration, .. }, .. } => {
                format!("watch {registration:?}")
            }
            Step::Tell { pdu, .. } => format!("{pdu:?}"),
            Step::Call(_) => "call".to_owned(),
            Step::End(_, Terminated { cause, .. }) => format!("{cause:?}"),
        }
    }

    #[test]
    fn a_watch_is_told_on_each_link_with_what_is_known_by_then() {
        let mut world = World::new();
        assert_eq!(world.after(0), ["call"]);
        assert_eq!(world.up(1, 7), ["watch None"]);
        assert!(world.after(100).is_empty());
        let there = world.peer.address.clone();
        world.watching.confirm(&there, 1, 33);
        assert_eq!(world.down(), ["call"]);
        assert_eq!(world.up(2, 7), ["watch Some(33)"]);
        let (mut steps, elsewhere) = (Vec::new(), "mem://Test@else:1".parse().unwrap());
        world.watching.ended(&elsewhere, 1, Cause::Stopped, &mut steps);
        assert!(steps.is_empty(), "another node says nothing about it");
        world.watching.ended(&there, 1, Cause::Stopped, &mut steps);
        world.watching.ended(&there, 1, Cause::Stopped, &mut steps);
        assert_eq!(steps.iter().map(in_words).collect::<Vec<_>>(), ["Stopped"]);
        assert!(world.watching.open.is_empty() && world.watching.by_node.is_empty());
        assert!(world.watching.by_actor.is_empty());
    }

    #[test]
    fn a_node_that_is_away_is_given_up_by_time_or_by_the_cluster() {
        let mut world = World::new();
        world.up(1, 7);
        assert_eq!(world.down(), ["call"]);
        assert_eq!(world.after(9), ["call"]);
        assert_eq!(world.after(1), ["Unreachable"]);

        let mut world = World::new();
        world.after(0);
        for link in 1..=3 {
            world.after(3);
            assert_eq!(world.up(link, 7), ["watch None"]);
            world.down();
        }
        assert_eq!(world.after(1), ["Unreachable"], "a link that is no use does not count");

        let mut world = World::new();
        world.up(1, 7);
        world.down();
        world.watching.note_pause();
        assert_eq!(world.after(10), ["call"]);
        world.up(2, 7);
        world.watching.confirm(&world.peer.address, 1, 33);
        world.after(10);
        assert_eq!(world.down(), ["call"]);
        assert_eq!(world.after(10), ["Unreachable"]);

        let mut world = World::new();
        world.up(1, 7);
        world.peer.is_member = true;
        world.down();
        assert_eq!(world.after(1_000), ["call"]);
        let node = UniqueAddress::new(world.peer.address.clone(), Uid::new(7));
        world.watching.note_gone(&node, Cause::NodeLeft);
        world.watching.note_gone(&node, Cause::NodeDowned);
        assert_eq!(world.after(0), ["NodeLeft"], "what was known first");
    }

    #[test]
    fn what_the_last_link_brings_comes_before_the_end_of_its_node() {
        let mut world = World::new();
        world.up(1, 7);
        let node = UniqueAddress::new(world.peer.address.clone(), Uid::new(7));
        world.watching.note_gone(&node, Cause::NodeDowned);
        assert!(world.after(1).is_empty());
        assert_eq!(world.down(), ["NodeDowned"]);
    }

    #[test]
    fn another_incarnation_and_a_node_that_tells_nobody_end_a_watch() {
        let mut world = World::new();
        world.up(1, 7);
        assert_eq!(world.up(2, 8), ["NodeRestarted"]);

        let mut world = World::new();
        (world.peer.link, world.peer.tells) = (Some(1), Some(false));
        assert_eq!(world.after(0), ["Unwatchable"]);

        let mut world = World::new();
        world.peer.is_quarantined = true;
        assert_eq!(world.after(0), ["NodeDowned"]);
    }

    #[test]
    fn an_actor_that_ends_watches_nothing_any_more() {
        let mut world = World::new();
        world.up(1, 7);
        let mut steps = Vec::new();
        world.watching.close_of(4, &mut steps);
        assert!(steps.is_empty());
        world.watching.close_of(5, &mut steps);
        assert_eq!(steps.iter().map(in_words).collect::<Vec<_>>(), ["Unwatch { number: 1 }"]);
        assert!(world.watching.open.is_empty() && world.watching.by_actor.is_empty());
    }
}
