//! Assertions on cluster membership: [`Members`].

use std::collections::BTreeSet;
use std::fmt::Write;
use std::panic::Location;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use crate::address::UniqueAddress;
use crate::membership::machine::Phase;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::state::ClusterState;
use crate::node::Node;
use crate::node::cluster::{Cluster, ClusterUpdate, ClusterUpdates};

/// Asserts on cluster membership as seen by a set of watched nodes.
///
/// An expectation must hold on every watched node, except for nodes that have stopped or are no
/// longer members. Each expectation waits for cluster events, without polling, up to a
/// [timeout](Self::within). On failure, the panic message shows every node's view and
/// [explanation](Cluster::explain).
///
/// ```
/// use std::time::Duration;
/// use tellwire::testkit::Network;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::builder(3).seed(7).seeds([0, 1]).start().await?;
/// let mut members = network.members();
/// members.all_up(3).await;
/// let lost = network.node(2)?.unique_address();
/// members.leader_is(&network.node(0)?.unique_address()).await;
///
/// network.crash(2).await?;
/// members.unreachable(&lost).await;
/// members.removed(&lost).await;
/// members.all_up(2).await;
///
/// members.watch(&network.restart(2).await?);
/// members.all_up(3).await;
/// # Ok(())
/// # }
/// ```
pub struct Members {
    watches: Vec<WatchedNode>,
    /// Every node that a watched node has seen as a member.
    known: BTreeSet<UniqueAddress>,
    limit: Duration,
}

/// A watched node and its event subscription.
struct WatchedNode {
    cluster: Cluster,
    updates: ClusterUpdates,
    has_ended: bool,
}

impl Members {
    /// Starts watching `nodes`. Expectations time out after 60 s by default.
    #[must_use]
    pub fn of<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let mut members =
            Self { watches: Vec::new(), known: BTreeSet::new(), limit: DEFAULT_TIMEOUT };
        for node in nodes {
            members.watch(node);
        }
        members
    }

    /// Sets the timeout of each expectation.
    #[must_use]
    pub fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Watches an additional node, such as a restarted node.
    pub fn watch(&mut self, node: &Node) {
        let cluster = node.cluster();
        let updates = cluster.subscribe();
        let mut watch = WatchedNode { cluster, updates, has_ended: false };
        watch.catch_up(&mut self.known);
        self.watches.push(watch);
    }

    /// Waits until all watched nodes see the same `count` members, including themselves, and every
    /// member is `Up` and reachable.
    ///
    /// # Panics
    /// Panics on timeout, or if no watched node is left.
    #[track_caller]
    pub fn all_up(&mut self, count: usize) -> impl Future<Output = ()> {
        let description = format!("all nodes see the same {count} members as Up and reachable");
        self.expect(description, None, move |states| {
            let mut sets = BTreeSet::new();
            let mut ids = BTreeSet::new();
            for state in states {
                sets.insert(state.members().iter().map(Member::node).collect::<Vec<_>>());
                ids.insert(state.cluster());
            }
            let views_agree = sets.len() == 1 && ids.len() == 1;
            views_agree && states.iter().all(|state| is_all_up(state, count))
        })
    }

    /// Waits until no other watched node lists this incarnation of `node` as a member.
    ///
    /// # Panics
    /// Panics on timeout. Panics immediately if no watched node has ever seen `node` as a member,
    /// or if no watched node is left.
    #[track_caller]
    pub fn removed(&mut self, node: &UniqueAddress) -> impl Future<Output = ()> {
        let description = format!("{node} is removed");
        let gone = node.clone();
        let is_gone = move |state: &ClusterState| state.member(&gone).is_none();
        self.expect(description, Some(node), move |states| states.iter().all(&is_gone))
    }

    /// Waits until all other watched nodes see `node` as unreachable.
    ///
    /// # Panics
    /// Panics under the same conditions as [`removed`](Self::removed).
    #[track_caller]
    pub fn unreachable(&mut self, node: &UniqueAddress) -> impl Future<Output = ()> {
        let description = format!("{node} is unreachable");
        let lost = node.clone();
        let is_unreachable = move |state: &ClusterState| state.unreachable().contains(&lost);
        self.expect(description, Some(node), move |states| states.iter().all(&is_unreachable))
    }

    /// Waits until all other watched nodes see `node` as a reachable member.
    ///
    /// # Panics
    /// Panics under the same conditions as [`removed`](Self::removed).
    #[track_caller]
    pub fn reachable(&mut self, node: &UniqueAddress) -> impl Future<Output = ()> {
        let description = format!("{node} is a reachable member");
        let found = node.clone();
        let is_found = move |state: &ClusterState| {
            state.member(&found).is_some() && !state.unreachable().contains(&found)
        };
        self.expect(description, Some(node), move |states| states.iter().all(&is_found))
    }

    /// Waits until all watched nodes see `node` as the leader.
    ///
    /// # Panics
    /// Panics on timeout, or if no watched node is left.
    #[track_caller]
    pub fn leader_is(&mut self, node: &UniqueAddress) -> impl Future<Output = ()> {
        let description = format!("{node} is the leader");
        let leader = node.clone();
        let is_leader = move |state: &ClusterState| state.leader() == Some(&leader);
        self.expect(description, None, move |states| states.iter().all(&is_leader))
    }

    /// Waits until the predicate `predicate` holds for the state of every watched node.
    ///
    /// The predicate is evaluated after each event, and once more at the timeout.
    ///
    /// # Panics
    /// Panics on timeout, with `description` in the message. Panics immediately if no watched node
    /// is left.
    #[track_caller]
    pub fn until(
        &mut self,
        description: &str,
        predicate: impl Fn(&ClusterState) -> bool,
    ) -> impl Future<Output = ()> {
        self.expect(description.to_owned(), None, move |states| states.iter().all(&predicate))
    }

    /// Waits until `predicate` holds for the states of all watched nodes except `subject`. Cancel
    /// safe.
    #[track_caller]
    fn expect(
        &mut self,
        description: String,
        subject: Option<&UniqueAddress>,
        predicate: impl Fn(&[ClusterState]) -> bool,
    ) -> impl Future<Output = ()> {
        let caller = Location::caller();
        let subject = subject.cloned();
        async move {
            let start = Instant::now();
            let subject = subject.as_ref();
            let outcome =
                tokio::time::timeout(self.limit, self.wait_until(subject, &predicate)).await;
            let reason = match outcome {
                Ok(Ok(())) => return,
                Ok(Err(reason)) => format!("{reason}, after {:?}", start.elapsed()),
                // The state may have changed without an event.
                Err(_) if predicate(&self.states(subject)) => return,
                Err(_) => format!("timed out after {:?}", self.limit),
            };
            panic!("{caller}: expected: {description}; {reason}\n{}", self.describe_views().await);
        }
    }

    async fn wait_until(
        &mut self,
        subject: Option<&UniqueAddress>,
        predicate: impl Fn(&[ClusterState]) -> bool,
    ) -> Result<(), &'static str> {
        loop {
            for watch in &mut self.watches {
                watch.catch_up(&mut self.known);
            }
            if subject.is_some_and(|node| !self.known.contains(node)) {
                return Err("no watched node has ever seen the node as a member");
            }
            let states = self.states(subject);
            if states.is_empty() {
                return Err("no watched node is left");
            }
            if predicate(&states) {
                return Ok(());
            }
            self.next_event(subject).await;
        }
    }

    /// Waits for an event from any watched node except `subject`.
    async fn next_event(&mut self, subject: Option<&UniqueAddress>) {
        let relevant = self.watches.iter_mut().filter(|watch| watch.is_relevant(subject));
        let mut receives: Vec<_> = relevant.map(|watch| Box::pin(watch.recv())).collect();
        // The first event suffices, because the other nodes' events are drained before the next
        // check.
        let first = std::future::poll_fn(|cx| {
            let mut polled = receives.iter_mut().map(|receive| receive.as_mut().poll(cx));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        self.known.extend(first.await);
    }

    fn states(&self, subject: Option<&UniqueAddress>) -> Vec<ClusterState> {
        let relevant = self.watches.iter().filter(|watch| watch.is_relevant(subject));
        relevant.map(|watch| watch.cluster.state()).collect()
    }

    /// Formats each node's view and explanation for a panic message.
    async fn describe_views(&self) -> String {
        let mut text = String::new();
        for watch in &self.watches {
            watch.describe(&mut text).await;
        }
        text
    }
}

impl WatchedNode {
    /// Returns whether this node's view counts for an expectation about the node `subject`.
    fn is_relevant(&self, subject: Option<&UniqueAddress>) -> bool {
        !self.has_ended && subject != Some(self.cluster.state().own())
    }

    /// Drains pending events without waiting, and adds the mentioned members to `known`.
    fn catch_up(&mut self, known: &mut BTreeSet<UniqueAddress>) {
        let mut cx = Context::from_waker(Waker::noop());
        while !self.has_ended {
            let Poll::Ready(members) = pin!(self.recv()).poll(&mut cx) else { return };
            known.extend(members);
        }
    }

    /// Waits for the node's next event or the end of the subscription, and returns the members that
    /// the event mentions. Cancel safe.
    async fn recv(&mut self) -> Vec<UniqueAddress> {
        let update = self.updates.next().await;
        self.has_ended = update.is_none() || matches!(self.cluster.phase(), Phase::Stopped(_));
        match update {
            Some(ClusterUpdate::Snapshot { state, .. }) => {
                state.members().iter().map(|member| member.node().clone()).collect()
            }
            Some(ClusterUpdate::Event(event)) => {
                event.member().into_iter().map(|member| member.node().clone()).collect()
            }
            None => Vec::new(),
        }
    }

    async fn describe(&self, text: &mut String) {
        let state = self.cluster.state();
        let members = state.members().iter().map(|member| {
            let is_unreachable = state.unreachable().contains(member.node());
            let mark = if is_unreachable { ", unreachable" } else { "" };
            format!("    {} {}{mark}\n", member.node(), member.status())
        });
        let members: String = members.collect();
        // Writing to a `String` cannot fail.
        write!(text, "{} sees\n{members}", state.own()).ok();
        match tokio::time::timeout(EXPLAIN_TIMEOUT, self.cluster.explain()).await {
            Ok(Ok(explanation)) => {
                let lines = explanation.to_string().replace('\n', "\n    ");
                writeln!(text, "  because\n    {lines}").ok();
            }
            Ok(Err(_)) => text.push_str("  and has stopped\n"),
            Err(_) => text.push_str("  and timed out explaining its view\n"),
        }
    }
}

fn is_all_up(state: &ClusterState, count: usize) -> bool {
    let is_up = |member: &Member| member.status() == MemberStatus::Up;
    state.members().len() == count
        && state.members().iter().all(is_up)
        && state.self_member().is_some()
        && state.unreachable().is_empty()
}

debug_by!(Members, |members| watched: members.watches.len(), limit: members.limit);

/// The default timeout of an expectation.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for obtaining a node's explanation of its view.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(1);
