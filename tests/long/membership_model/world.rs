//! The state of the membership model: three nodes with their gossip states, and the messages in
//! flight between them.
//!
//! A node's steps are those of the membership state machine, but without timers: any enabled step
//! can happen at any time.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use tellwire::membership::cluster_id::ClusterId;
use tellwire::membership::convergence::Perspective;
use tellwire::membership::exchange::{Envelope, Exchange, Received, Receiver};
use tellwire::membership::gossip::{Gossip, GossipForm, OwnMark, RemovalTime};
use tellwire::membership::leader::{Minimum, leader, plan};
use tellwire::membership::member::{Member, MemberStatus};
use tellwire::membership::profile::Profile;
use tellwire::membership::reachability::ReachabilityStatus;
use tellwire::{Address, Uid, UniqueAddress};

/// Limits on how often each kind of step can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Bounds {
    /// The number of nodes that join the first node, from 0 to 2.
    pub(crate) joins: u8,
    /// The number of members that are asked to leave.
    pub(crate) leaves: u8,
    /// The number of members that crash. The other members detect the crash, and the leader downs
    /// the member.
    pub(crate) crashes: u8,
    /// The number of nodes that rejoin with a new UID after leaving or crashing.
    pub(crate) rejoins: u8,
    /// The maximum number of gossip messages in flight at a time.
    pub(crate) max_in_flight: usize,
}

/// A transition of the model. In variants with two node indices, the first node acts on the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// A node joins through a member.
    Join(usize, usize),
    /// A node sends its state to another node.
    Send(usize, usize),
    /// The in-flight message at this index is delivered.
    Deliver(usize),
    /// The in-flight message at this index is lost.
    Lose(usize),
    /// A leader performs its pending leader actions.
    Lead(usize),
    /// A node moves a member to `Leaving`.
    Leave(usize, usize),
    /// An `Exiting` node confirms its exit to a possible next leader, and stops.
    Confirm(usize, usize),
    /// A node crashes.
    Crash(usize),
    /// A node marks a stopped node as unreachable.
    MarkUnreachable(usize, usize),
    /// A leader downs an unreachable member.
    Down(usize, usize),
}

/// The state of a single node.
#[derive(Debug, Clone, PartialEq, Default)]
struct NodeState {
    /// The number of times that the node has restarted.
    incarnation: u8,
    /// The node's gossip state; `None` before the node joins and after it stops.
    gossip: Option<Arc<Gossip>>,
    has_stopped: bool,
    /// Whether the node stopped by leaving gracefully.
    has_left: bool,
    /// The exiting nodes that have confirmed to this node that their exit tasks are done.
    confirmed: BTreeSet<UniqueAddress>,
}

/// A gossip message in flight.
#[derive(Debug, Clone, PartialEq)]
struct InFlightGossip {
    from: UniqueAddress,
    to: UniqueAddress,
    /// The sender's state at the time of sending.
    gossip: Arc<Gossip>,
}

/// The complete state of the model.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct World {
    bounds: Bounds,
    nodes: [NodeState; 3],
    in_flight: Vec<InFlightGossip>,
    /// Whether a node that left gracefully was downed by a node that had not seen the `Exiting`
    /// status.
    leaver_was_downed: bool,
    /// The first invariant violation, if any.
    pub(crate) violation: Option<String>,
}

impl World {
    /// Returns the initial state, in which the first node has formed a cluster and is `Up`.
    pub(crate) fn new(bounds: Bounds) -> Self {
        let mut world = Self {
            bounds,
            nodes: Default::default(),
            in_flight: Vec::new(),
            leaver_was_downed: false,
            violation: None,
        };
        let address = node(0, 0);
        let mut gossip = Gossip::default();
        gossip.add(Member::joining(address.clone(), Profile::default())).unwrap();
        gossip.stamp(&address, OwnMark::Give);
        world.nodes[0].gossip = Some(Arc::new(gossip));
        world.apply(Step::Lead(0));
        world
    }

    /// Appends all enabled steps to `steps`.
    pub(crate) fn steps(&self, steps: &mut Vec<Step>) {
        for (index, node_state) in self.nodes.iter().enumerate() {
            let others = (0..self.nodes.len()).filter(|other| *other != index);
            match &node_state.gossip {
                None => self.non_member_steps(index, others, steps),
                Some(gossip) => self.member_steps(index, gossip, others, steps),
            }
        }
        for position in 0..self.in_flight.len() {
            // Messages with the same sender and receiver arrive in order.
            let message = &self.in_flight[position];
            let is_first = !self.in_flight[..position]
                .iter()
                .any(|earlier| earlier.from == message.from && earlier.to == message.to);
            steps.extend(is_first.then_some(Step::Deliver(position)));
            steps.extend(is_first.then_some(Step::Lose(position)));
        }
    }

    fn non_member_steps(
        &self,
        index: usize,
        others: impl Iterator<Item = usize>,
        steps: &mut Vec<Step>,
    ) {
        let may_join = if self.nodes[index].has_stopped {
            self.bounds.rejoins > 0
        } else {
            index <= usize::from(self.bounds.joins)
        };
        if may_join {
            steps.extend(others.filter(|to| self.is_member(*to)).map(|to| Step::Join(index, to)));
        }
    }

    fn member_steps(
        &self,
        index: usize,
        gossip: &Gossip,
        others: impl Iterator<Item = usize>,
        steps: &mut Vec<Step>,
    ) {
        let address = self.unique_address(index);
        let status = |node: &UniqueAddress| gossip.member(node).map(Member::status);
        if self.has_leader_actions(index) {
            steps.push(Step::Lead(index));
        }
        if self.bounds.crashes > 0 {
            steps.push(Step::Crash(index));
        }
        // An exiting node waits until a remaining member has seen its status.
        let is_exit_known = gossip.seen().any(|observer| {
            *observer != address && status(observer).is_some_and(|status| !status.is_ending())
        });
        for other in others.chain([index]) {
            let node = self.unique_address(other);
            let is_other = other != index;
            let may_leave =
                status(&node).is_some_and(|current| current.may_become(MemberStatus::Leaving));
            if self.bounds.leaves > 0 && may_leave {
                steps.push(Step::Leave(index, other));
            }
            if !is_other || status(&node).is_none() {
                continue;
            }
            let may_send =
                self.in_flight.len() < self.bounds.max_in_flight && self.is_member(other);
            let is_duplicate = |message: &InFlightGossip| {
                message.from == address && message.to == node && message.gossip.as_ref() == gossip
            };
            if may_send && !self.in_flight.iter().any(is_duplicate) {
                steps.push(Step::Send(index, other));
            }
            let may_lead = status(&node).is_some_and(MemberStatus::takes_part);
            if status(&address) == Some(MemberStatus::Exiting) && may_lead && is_exit_known {
                steps.push(Step::Confirm(index, other));
            }
            let is_unreachable = !gossip.reachability().is_reachable_from(&address, &node);
            if self.nodes[other].has_stopped && !is_unreachable {
                steps.push(Step::MarkUnreachable(index, other));
            }
            let may_down =
                status(&node).is_some_and(|current| current.may_become(MemberStatus::Down));
            if is_unreachable && may_down && self.leads(index) {
                steps.push(Step::Down(index, other));
            }
        }
    }

    /// Applies a step.
    pub(crate) fn apply(&mut self, step: Step) {
        let before = self.nodes.clone();
        match step {
            Step::Join(index, to) => self.join(index, to),
            Step::Send(index, to) => self.send(index, to),
            Step::Deliver(position) => self.deliver(position),
            Step::Lose(position) => drop(self.in_flight.remove(position)),
            Step::Lead(index) => self.change(index, |world, gossip| {
                world.plan(index).apply(gossip, REMOVAL_TIME).unwrap();
            }),
            Step::Leave(index, node) => {
                self.bounds.leaves -= 1;
                let node = self.unique_address(node);
                self.change(index, |_, gossip| {
                    gossip.advance(&node, MemberStatus::Leaving).unwrap()
                });
            }
            Step::Confirm(index, to) => {
                let address = self.unique_address(index);
                self.nodes[to].confirmed.insert(address);
                self.nodes[index].has_left = true;
                self.stop(index);
            }
            Step::Crash(index) => {
                self.bounds.crashes -= 1;
                self.stop(index);
            }
            Step::MarkUnreachable(index, node) => {
                let address = self.unique_address(index);
                let node = self.unique_address(node);
                self.change(index, |_, gossip| {
                    gossip.observe(&address, &node, ReachabilityStatus::Unreachable).unwrap();
                });
            }
            Step::Down(index, node) => {
                self.leaver_was_downed |= self.nodes[node].has_left;
                let node = self.unique_address(node);
                self.change(index, |_, gossip| gossip.advance(&node, MemberStatus::Down).unwrap());
            }
        }
        self.violation = self.violation.take().or_else(|| self.find_regression(&before));
    }

    /// Adds the node `index` to the state of the member `to`, unless the state still contains
    /// another incarnation of the node.
    fn join(&mut self, index: usize, to: usize) {
        let node_state = &mut self.nodes[index];
        if node_state.has_stopped {
            self.bounds.rejoins -= 1;
            *node_state =
                NodeState { incarnation: node_state.incarnation + 1, ..NodeState::default() };
        }
        let joiner = self.unique_address(index);
        let mut is_added = false;
        self.change(to, |_, gossip| {
            is_added = gossip.add(Member::joining(joiner.clone(), Profile::default())).is_ok();
        });
        if is_added {
            let mut welcome = self.nodes[to].gossip.as_deref().unwrap().clone();
            welcome.mark_seen(&joiner, OwnMark::Give);
            self.nodes[index].gossip = Some(Arc::new(welcome));
        }
    }

    fn send(&mut self, index: usize, to: usize) {
        let gossip = self.nodes[index].gossip.clone().unwrap();
        if self.in_flight.len() < self.bounds.max_in_flight {
            let from = self.unique_address(index);
            let to = self.unique_address(to);
            self.in_flight.push(InFlightGossip { from, to, gossip });
        }
    }

    fn deliver(&mut self, position: usize) {
        let InFlightGossip { from, to, gossip } = self.in_flight.remove(position);
        let index = usize::from(to.address().port()) - 1;
        let Some(local) =
            self.nodes[index].gossip.clone().filter(|_| self.unique_address(index) == to)
        else {
            return;
        };
        let receiver = Receiver { own: &to, local: &local, mark: self.mark(index) };
        let sender = usize::from(from.address().port()) - 1;
        let gossip = Box::new(GossipForm::from(gossip.as_ref()));
        let envelope = Envelope { from, to: to.clone(), cluster: CLUSTER, gossip };
        // Refused gossip, such as the state of a removed member, changes nothing.
        let Ok(Received { gossip, reply, .. }) = receiver.receive(envelope) else { return };
        self.nodes[index].gossip = Some(Arc::new(gossip));
        if reply == Exchange::SendState {
            self.send(index, sender);
        }
    }

    fn stop(&mut self, index: usize) {
        let node_state = &mut self.nodes[index];
        node_state.has_stopped = true;
        node_state.gossip = None;
    }

    /// Modifies a node's gossip state, and increments the version if the state has changed.
    fn change(&mut self, index: usize, change: impl FnOnce(&Self, &mut Gossip)) {
        let Some(old) = self.nodes[index].gossip.clone() else { return };
        let mut gossip = old.as_ref().clone();
        change(self, &mut gossip);
        if !gossip.agrees_with(&old) {
            gossip.stamp(&self.unique_address(index), self.mark(index));
        }
        self.nodes[index].gossip = Some(Arc::new(gossip));
    }

    /// Describes a member whose status has moved backward, or that has returned after its removal.
    fn find_regression(&self, before: &[NodeState; 3]) -> Option<String> {
        self.nodes.iter().zip(before).find_map(|(node_state, old)| {
            let new = node_state.gossip.as_ref()?;
            let old = old.gossip.as_ref()?;
            let has_regressed = |member: &&Member| {
                old.has_tombstone(member.node())
                    || old.member(member.node()).is_some_and(|old| old.status() > member.status())
            };
            new.members()
                .find(has_regressed)
                .map(|member| format!("{member:?} in {:?}", node_state.gossip))
        })
    }

    /// Returns whether all nodes with equal vector clocks have equal states.
    pub(crate) fn equal_versions_agree(&self) -> bool {
        let states: Vec<_> = self.gossips().collect();
        let mut pairs = states.iter().flat_map(|a| states.iter().map(move |b| (a, b)));
        pairs.all(|(a, b)| a.clock() != b.clock() || a.agrees_with(b))
    }

    /// Returns whether there are no two leaders of converged views that each regard the other as an
    /// active member.
    pub(crate) fn leaders_agree(&self) -> bool {
        let leads = |index: &usize| {
            self.leads(*index) && self.perspective(*index, |view| view.is_converged())
        };
        let leaders: Vec<_> = (0..self.nodes.len()).filter(leads).collect();
        let counts = |index: usize, other: usize| {
            let gossip = self.nodes[index].gossip.as_ref();
            let member = gossip.and_then(|gossip| gossip.member(&self.unique_address(other)));
            member.is_some_and(|member| member.status().takes_part())
        };
        let mut pairs = leaders.iter().flat_map(|a| leaders.iter().map(move |b| (*a, *b)));
        pairs.all(|(a, b)| a == b || !(counts(a, b) && counts(b, a)))
    }

    /// Returns whether the up numbers are unique within each node's state.
    ///
    /// There is one exception. Suppose that a leader leaves, and the next leader downs it without
    /// having learned of its last actions from other members. Both leaders may then assign the same
    /// number, and the address order breaks the tie. In practice, the delay before downing is
    /// longer than gossip takes to spread.
    pub(crate) fn up_numbers_are_unique(&self) -> bool {
        self.leaver_was_downed
            || self.gossips().all(|gossip| {
                let numbers: Vec<_> = gossip.members().filter_map(Member::up_number).collect();
                numbers.iter().collect::<BTreeSet<_>>().len() == numbers.len()
            })
    }

    /// Returns the number of members that every node sees as `Up`.
    pub(crate) fn up_everywhere(&self) -> usize {
        let is_up = |node: &UniqueAddress| {
            self.gossips().all(|gossip| {
                gossip.member(node).is_some_and(|member| member.status() == MemberStatus::Up)
            })
        };
        (0..self.nodes.len()).filter(|index| is_up(&self.unique_address(*index))).count()
    }

    /// Returns whether every remaining node has a tombstone.
    pub(crate) fn has_tombstone_everywhere(&self) -> bool {
        self.gossips().next().is_some()
            && self.gossips().all(|gossip| gossip.tombstones().next().is_some())
    }

    fn gossips(&self) -> impl Iterator<Item = &Gossip> {
        self.nodes.iter().filter_map(|node_state| node_state.gossip.as_deref())
    }

    fn unique_address(&self, index: usize) -> UniqueAddress {
        node(index, self.nodes[index].incarnation)
    }

    fn is_member(&self, index: usize) -> bool {
        self.nodes[index].gossip.is_some()
    }

    /// Returns whether the node marks states as seen. An `Exiting` node withholds its mark while it
    /// runs its exit tasks.
    fn mark(&self, index: usize) -> OwnMark {
        let gossip = self.nodes[index].gossip.as_ref();
        let status = gossip
            .and_then(|gossip| gossip.member(&self.unique_address(index)))
            .map(Member::status);
        match status {
            Some(MemberStatus::Exiting) => OwnMark::Withhold,
            _ => OwnMark::Give,
        }
    }

    fn leads(&self, index: usize) -> bool {
        let address = self.unique_address(index);
        self.is_member(index) && self.perspective(index, |view| leader(view) == Some(&address))
    }

    fn has_leader_actions(&self, index: usize) -> bool {
        self.leads(index)
            && self.perspective(index, |view| view.is_converged())
            && !self.plan(index).is_empty()
    }

    fn plan(&self, index: usize) -> tellwire::membership::leader::Plan {
        self.perspective(index, |view| plan(view, &Minimum::default()))
    }

    fn perspective<R>(&self, index: usize, inspect: impl FnOnce(&Perspective<'_>) -> R) -> R {
        let node_state = &self.nodes[index];
        let data_centre = Profile::default().data_centre().clone();
        inspect(&Perspective {
            gossip: node_state.gossip.as_ref().unwrap(),
            own: &self.unique_address(index),
            data_centre: &data_centre,
            exiting_confirmed: &node_state.confirmed,
        })
    }
}

impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bounds.hash(state);
        for node_state in &self.nodes {
            let NodeState { incarnation, has_stopped, has_left, confirmed, .. } = node_state;
            (incarnation, has_stopped, has_left, confirmed).hash(state);
            node_state.gossip.as_deref().map(|gossip| hash(gossip, state)).is_some().hash(state);
        }
        for InFlightGossip { from, to, gossip } in &self.in_flight {
            (from, to).hash(state);
            hash(gossip, state);
        }
        (self.leaver_was_downed, &self.violation).hash(state);
    }
}

fn hash<H: Hasher>(gossip: &Gossip, state: &mut H) {
    for member in gossip.members() {
        (member.node(), member.status(), member.up_number()).hash(state);
    }
    "seen".hash(state);
    for node in gossip.seen() {
        node.hash(state);
    }
    for row in gossip.reachability().records() {
        (row.observer, row.subject, row.status, row.version).hash(state);
    }
    for version in gossip.reachability().versions() {
        version.hash(state);
    }
    for node in gossip.clock().nodes() {
        (node, gossip.clock().count(node)).hash(state);
    }
    for tombstone in gossip.tombstones() {
        tombstone.hash(state);
    }
}

fn node(index: usize, incarnation: u8) -> UniqueAddress {
    let port = u16::try_from(index).unwrap() + 1;
    let uid = Uid::new(u64::from(port) << 32 | u64::from(incarnation));
    UniqueAddress::new(Address::new("mem", "Test", "node", port).unwrap(), uid)
}

/// The removal time of every member. The value is irrelevant to the model.
const REMOVAL_TIME: RemovalTime = RemovalTime::since_1970(Duration::from_secs(1_000));
/// The id of the model's only cluster.
const CLUSTER: ClusterId = ClusterId::new(1);
