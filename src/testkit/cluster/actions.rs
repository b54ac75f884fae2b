//! Test actions and fault injection for the nodes and network of a simulated cluster.

use std::mem;

use super::process::{PduContent, SimProcess};
use super::{SimCluster, Start, Tamper, address};
use crate::address::{Uid, UniqueAddress};
use crate::membership::gossip::RemovalTime;
use crate::membership::machine::{JoinError, Membership, Phase, Setup};
use crate::membership::pdu::MembershipPdu;

/// # Nodes
///
/// Except when starting a node, these methods have no effect on a node that is not running.
impl SimCluster {
    /// Starts a node without joining a cluster. If the node is already running, the old incarnation
    /// crashes first.
    ///
    /// # Panics
    /// Panics if the membership settings are invalid.
    pub fn start(&mut self, node: u16, start: Start) {
        self.crash(node);
        let unique_address = UniqueAddress::new(address(node), Uid::new(self.rng.u64(..)));
        self.record_action(format_args!("node {node} starts as {}", unique_address.uid()));
        let wall = RemovalTime::since_1970(start.wall_clock + self.elapsed());
        let setup = Setup {
            own: unique_address.clone(),
            profile: start.profile,
            settings: start.settings,
            strategy: start.strategy,
            seed: self.rng.u64(..),
            started: (self.now, wall),
        };
        let membership = Membership::new(setup).unwrap_or_else(|error| panic!("{error}"));
        self.stopped.remove(&node);
        self.processes.insert(node, SimProcess::new(unique_address, membership));
        self.step(node);
    }

    /// Makes a node join through the given seeds. The first seed may form a new cluster.
    ///
    /// # Panics
    /// Panics if the node has already joined.
    pub fn join(&mut self, node: u16, seeds: &[u16]) {
        if let Err(error) = self.try_join(node, seeds) {
            panic!("node {node} cannot join: {error}");
        }
    }

    /// Makes a node join through the given seeds, returning an error instead of panicking.
    ///
    /// # Errors
    /// Returns [`JoinError`] if the node cannot join, for example because the node has already
    /// joined.
    #[doc(hidden)]
    pub fn try_join(&mut self, node: u16, seeds: &[u16]) -> Result<(), JoinError> {
        self.record_action(format_args!("node {node} is asked to join through {seeds:?}"));
        let now = self.now;
        let seeds = seeds.iter().map(|seed| address(*seed)).collect();
        self.handle_input(node, |membership| membership.handle_join(now, seeds)).unwrap_or(Ok(()))
    }

    /// Gives seeds to a running node, like `cluster().join`.
    ///
    /// A member uses the seeds to discover another cluster. A node that is waiting for former
    /// members stops waiting.
    ///
    /// # Errors
    /// Returns [`JoinError`] if the node cannot join, for example because a join is already in
    /// progress.
    #[doc(hidden)]
    pub fn name_seeds(&mut self, node: u16, seeds: &[u16]) -> Result<(), JoinError> {
        if self.membership(node).map(Membership::phase) != Some(Phase::Member) {
            return self.try_join(node, seeds);
        }
        self.record_action(format_args!("member {node} receives the seeds {seeds:?}"));
        let now = self.now;
        let seeds = seeds.iter().map(|seed| address(*seed)).collect();
        self.handle_input(node, |membership| membership.handle_join_as_member(now, seeds))
            .unwrap_or(Ok(()))
    }

    /// Starts nodes with the default settings, and makes all of them join through the same seeds.
    pub fn boot(&mut self, nodes: impl IntoIterator<Item = u16>, seeds: &[u16]) {
        for node in nodes {
            self.start(node, Start::default());
            self.join(node, seeds);
        }
    }

    /// Asks the node `by` to make `node` leave the cluster. Has no effect if `by` does not know
    /// `node`.
    ///
    /// If `by` is `node` itself, the node never rejoins, regardless of how the membership ends.
    pub fn leave(&mut self, by: u16, node: u16) {
        let now = self.now;
        if let Some(process) = self.processes.get_mut(&node).filter(|_| by == node) {
            process.never_rejoins = true;
        }
        let result =
            self.handle_input(by, |membership| membership.handle_leave(now, &address(node)));
        self.record_action(format_args!(
            "node {by} is asked to make node {node} leave: {result:?}"
        ));
    }

    /// Asks the node `by` to down `node`. Has no effect if `by` does not know `node`.
    pub fn down(&mut self, by: u16, node: u16) {
        let now = self.now;
        let target = address(node);
        if let Some(process) = self.processes.get(&by) {
            let known = process.membership.gossip().members_at(&target);
            self.manually_downed.extend(known.map(|member| member.node().clone()));
        }
        let result = self.handle_input(by, |membership| membership.handle_down(now, &target));
        self.record_action(format_args!("node {by} is asked to down node {node}: {result:?}"));
    }

    /// Stops a node abruptly, without notifying other nodes.
    pub fn crash(&mut self, node: u16) {
        if self.processes.remove(&node).or(self.retired.remove(&node)).is_some() {
            self.record_action(format_args!("node {node} crashes"));
        }
    }

    /// Crashes a node, starts a new incarnation at the same address, and joins through the given
    /// seeds.
    pub fn restart(&mut self, node: u16, start: Start, seeds: &[u16]) {
        self.start(node, start);
        self.join(node, seeds);
    }

    /// Simulates a process pause: the node does nothing, and incoming PDUs are queued.
    pub fn pause(&mut self, node: u16) {
        self.record_action(format_args!("node {node} is paused"));
        if let Some(process) = self.processes.get_mut(&node) {
            process.paused_queue.get_or_insert_default();
        }
    }

    /// Resumes a paused node. The timer fires either before or after the queued PDUs are processed,
    /// at random.
    pub fn resume(&mut self, node: u16) {
        let queue = self.processes.get_mut(&node).and_then(|process| process.paused_queue.take());
        let Some(queued) = queue else { return };
        self.record_action(format_args!(
            "node {node} resumes with {} queued messages",
            queued.len()
        ));
        let is_timer_first = self.rng.bool();
        if is_timer_first {
            self.fire_timer(node);
        }
        for in_flight in queued {
            self.accept(in_flight);
        }
        if !is_timer_first {
            self.fire_timer(node);
        }
    }

    /// Installs `tamper` to modify every PDU sent by the node's current incarnation.
    #[doc(hidden)]
    pub fn tamper(&mut self, node: u16, tamper: Tamper) {
        if let Some(process) = self.processes.get_mut(&node) {
            process.tamper = Some(tamper);
        }
    }

    /// Delivers an encoded PDU to a node as if sent by `from`, immediately and without a handshake.
    #[doc(hidden)]
    pub fn inject_bytes(&mut self, from: &UniqueAddress, to: u16, bytes: Vec<u8>) {
        self.dispatch(from, to, PduContent::Bytes(bytes));
    }

    /// Delivers a PDU to a node as if sent by `from`, immediately and without a handshake.
    #[doc(hidden)]
    pub fn inject(&mut self, from: &UniqueAddress, to: u16, pdu: MembershipPdu) {
        self.dispatch(from, to, PduContent::Pdu(Box::new(pdu)));
    }
}

/// # Network
impl SimCluster {
    /// Partitions the network, so that nodes in different groups cannot reach each other. A node in
    /// no group can reach all groups.
    ///
    /// Replaces any earlier partition. Cut links and isolated nodes are unaffected.
    pub fn split(&mut self, groups: &[&[u16]]) {
        self.record_action(format_args!("the network is split into {groups:?}"));
        self.network.split(groups);
    }

    /// Isolates a node from all other nodes.
    pub fn isolate(&mut self, node: u16) {
        self.record_action(format_args!("node {node} is isolated"));
        self.network.isolate(node);
    }

    /// Cuts the link between two nodes in both directions.
    pub fn cut(&mut self, left: u16, right: u16) {
        self.cut_one_way(left, right);
        self.cut_one_way(right, left);
    }

    /// Cuts the link from `from` to `to`, leaving the opposite direction intact.
    pub fn cut_one_way(&mut self, from: u16, to: u16) {
        self.record_action(format_args!("the link from {from} to {to} is cut"));
        self.network.cut_one_way(from, to);
    }

    /// Restores a cut link between two nodes in both directions.
    pub fn mend(&mut self, left: u16, right: u16) {
        self.record_action(format_args!("the link between {left} and {right} is restored"));
        self.network.restore_link(left, right);
    }

    /// Heals all partitions, cut links and isolations.
    pub fn recover(&mut self) {
        self.record_action(format_args!("the network is healed"));
        self.network.heal();
    }

    /// Changes the network settings for PDUs sent from now on.
    pub fn set_network(&mut self, settings: super::NetworkSettings) {
        self.network.settings = settings;
    }

    /// Heals the network, disables loss and duplication, and resumes all paused nodes.
    pub fn end_faults(&mut self) {
        self.recover();
        let delays = mem::take(&mut self.network.settings);
        self.network.settings = delays.with_loss(0.0).with_duplication(0.0);
        let paused: Vec<_> = self.running().filter(|node| self.is_paused(*node)).collect();
        for node in paused {
            self.resume(node);
        }
    }
}
