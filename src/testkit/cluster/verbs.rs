//! What a test can do to a simulated cluster: to its nodes and to its network.

use std::mem;

use super::process::{PduContent, SimProcess};
use super::{SimCluster, Start, Tamper, address};
use crate::address::{Uid, UniqueAddress};
use crate::membership::gossip::RemovalTime;
use crate::membership::machine::{JoinError, Membership, Phase, Setup};
use crate::membership::pdu::MembershipPdu;

/// # Nodes
///
/// Calls for a node that does not run do nothing.
impl SimCluster {
    /// Starts a node, which is in no cluster yet; one that runs is crashed first.
    ///
    /// # Panics
    /// If the settings of its membership are wrong.
    pub fn start(&mut self, node: u16, start: Start) {
        self.crash(node);
        let own = UniqueAddress::new(address(node), Uid::new(self.rng.u64(..)));
        self.disturb(format_args!("node {node} starts as {}", own.uid()));
        let wall = RemovalTime::since_1970(start.wall_clock + self.elapsed());
        let setup = Setup {
            own: own.clone(),
            profile: start.profile,
            settings: start.settings,
            strategy: start.strategy,
            seed: self.rng.u64(..),
            started: (self.now, wall),
        };
        let membership = Membership::new(setup).unwrap_or_else(|error| panic!("{error}"));
        self.stopped.remove(&node);
        self.processes.insert(node, SimProcess::new(own, membership));
        self.step(node);
    }

    /// Makes a node join through seed nodes, the first of which may form a new cluster.
    ///
    /// # Panics
    /// If it has joined before.
    pub fn join(&mut self, node: u16, seeds: &[u16]) {
        if let Err(error) = self.try_join(node, seeds) {
            panic!("node {node} cannot join: {error}");
        }
    }

    /// Makes a node join through seed nodes, if its membership allows it.
    ///
    /// # Errors
    /// [`JoinError`] if it has joined before, for instance.
    #[doc(hidden)]
    pub fn try_join(&mut self, node: u16, seeds: &[u16]) -> Result<(), JoinError> {
        self.disturb(format_args!("node {node} is asked to join through {seeds:?}"));
        let (now, seeds) = (self.now, seeds.iter().map(|seed| address(*seed)).collect());
        self.act(node, |membership| membership.handle_join(now, seeds)).unwrap_or(Ok(()))
    }

    /// Names seeds to a node that runs, as `cluster().join` does: a member learns of another
    /// cluster through them, and who waits for former members waits no more.
    ///
    /// # Errors
    /// [`JoinError`] if the node is on its way already, for instance.
    #[doc(hidden)]
    pub fn name_seeds(&mut self, node: u16, seeds: &[u16]) -> Result<(), JoinError> {
        if self.membership(node).map(Membership::phase) != Some(Phase::Member) {
            return self.try_join(node, seeds);
        }
        self.disturb(format_args!("member {node} is told of {seeds:?}"));
        let (now, seeds) = (self.now, seeds.iter().map(|seed| address(*seed)).collect());
        self.act(node, |it| it.handle_join_as_member(now, seeds)).unwrap_or(Ok(()))
    }

    /// Starts nodes with default settings, and makes all of them join through the same seeds.
    pub fn boot(&mut self, nodes: impl IntoIterator<Item = u16>, seeds: &[u16]) {
        for node in nodes {
            self.start(node, Start::default());
            self.join(node, seeds);
        }
    }

    /// Tells `by` that `node` is to leave the cluster; if `by` does not know it, nothing happens. A
    /// node that is told so itself stays out, however its membership ends.
    pub fn leave(&mut self, by: u16, node: u16) {
        let now = self.now;
        if let Some(process) = self.processes.get_mut(&node).filter(|_| by == node) {
            process.stays_out = true;
        }
        let asked = self.act(by, |membership| membership.handle_leave(now, &address(node)));
        self.disturb(format_args!("node {by} is asked for node {node} to leave: {asked:?}"));
    }

    /// Tells `by` to declare `node` dead; if `by` does not know it, nothing happens.
    pub fn down(&mut self, by: u16, node: u16) {
        let (now, target) = (self.now, address(node));
        if let Some(process) = self.processes.get(&by) {
            let known = process.membership.gossip().members_at(&target);
            self.ordered_down.extend(known.map(|member| member.node().clone()));
        }
        let asked = self.act(by, |membership| membership.handle_down(now, &target));
        self.disturb(format_args!("node {by} is told that node {node} is dead: {asked:?}"));
    }

    /// Ends a node without warning.
    pub fn crash(&mut self, node: u16) {
        if self.processes.remove(&node).or(self.retired.remove(&node)).is_some() {
            self.disturb(format_args!("node {node} crashes"));
        }
    }

    /// Ends a node without warning, starts it again at the same address, and makes it join.
    pub fn restart(&mut self, node: u16, start: Start, seeds: &[u16]) {
        self.start(node, start);
        self.join(node, seeds);
    }

    /// Pauses a node: it does nothing, and PDUs wait for it.
    pub fn pause(&mut self, node: u16) {
        self.disturb(format_args!("node {node} is paused"));
        if let Some(process) = self.processes.get_mut(&node) {
            process.held.get_or_insert_default();
        }
    }

    /// Lets a paused node go on; whether its timer or the waiting PDUs come first is random.
    pub fn resume(&mut self, node: u16) {
        let held = self.processes.get_mut(&node).and_then(|process| process.held.take());
        let Some(waiting) = held else { return };
        self.disturb(format_args!("node {node} goes on with {} PDUs waiting", waiting.len()));
        let is_timer_first = self.rng.bool();
        if is_timer_first {
            self.fire(node);
        }
        for in_flight in waiting {
            self.accept(in_flight);
        }
        if !is_timer_first {
            self.fire(node);
        }
    }

    /// Lets `tamper` change every PDU that this incarnation of a node sends.
    #[doc(hidden)]
    pub fn tamper(&mut self, node: u16, tamper: Tamper) {
        if let Some(process) = self.processes.get_mut(&node) {
            process.tamper = Some(tamper);
        }
    }

    /// Gives a node the bytes of a PDU as if they had come from `from`, at once and without a
    /// handshake.
    #[doc(hidden)]
    pub fn inject_bytes(&mut self, from: &UniqueAddress, to: u16, bytes: Vec<u8>) {
        self.hand(from, to, PduContent::Bytes(bytes));
    }

    /// Gives a node a PDU as if it had come from `from`, at once and without a handshake.
    #[doc(hidden)]
    pub fn inject(&mut self, from: &UniqueAddress, to: u16, pdu: MembershipPdu) {
        self.hand(from, to, PduContent::Pdu(Box::new(pdu)));
    }
}

/// # Network
impl SimCluster {
    /// Splits the network: nodes of different groups cannot reach each other. A node in no group
    /// reaches all.
    ///
    /// Replaces an earlier split; cuts and isolation stay.
    pub fn split(&mut self, groups: &[&[u16]]) {
        self.disturb(format_args!("the network is split into {groups:?}"));
        self.network.split(groups);
    }

    /// Cuts a node off from all others.
    pub fn isolate(&mut self, node: u16) {
        self.disturb(format_args!("node {node} is isolated"));
        self.network.isolate(node);
    }

    /// Cuts the link between two nodes.
    pub fn cut(&mut self, left: u16, right: u16) {
        self.cut_one_way(left, right);
        self.cut_one_way(right, left);
    }

    /// Cuts the link from one node to another in this direction only.
    pub fn cut_one_way(&mut self, from: u16, to: u16) {
        self.disturb(format_args!("the way from {from} to {to} is cut"));
        self.network.cut_one_way(from, to);
    }

    /// Undoes the cuts between two nodes.
    pub fn mend(&mut self, left: u16, right: u16) {
        self.disturb(format_args!("the link between {left} and {right} is mended"));
        self.network.mend(left, right);
    }

    /// Undoes all splits, cuts and isolation.
    pub fn recover(&mut self) {
        self.disturb(format_args!("the network recovers"));
        self.network.recover();
    }

    /// Changes the delays and losses of the network, for PDUs sent from now on.
    pub fn set_network(&mut self, settings: super::NetworkSettings) {
        self.network.settings = settings;
    }

    /// Undoes all splits, cuts, isolation, loss and duplication, and lets paused nodes go on.
    pub fn end_faults(&mut self) {
        self.recover();
        let delays = mem::take(&mut self.network.settings);
        self.network.settings = delays.with_loss(0.0).with_duplication(0.0);
        let paused: Vec<_> = self.running().filter(|node| self.is_paused(*node)).collect();
        paused.into_iter().for_each(|node| self.resume(node));
    }
}
