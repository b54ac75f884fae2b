//! Discrete-event loop of a simulated cluster. Each scheduled event advances a single node by a
//! step.

use std::fmt;
use std::mem;
use std::time::{Duration, Instant};

use super::failure::{Failure, Fault};
use super::invariants::{Look, agreement};
use super::network::random_duration;
use super::process::{PduContent, PduInFlight, SimProcess};
use super::{AfterEnd, Farewell, SimCluster, Wire, address};
use crate::address::{Uid, UniqueAddress};
use crate::membership::event::ClusterEvent;
use crate::membership::machine::{Membership, Phase, Transmit};
use crate::membership::member::Member;
use crate::membership::pdu::{self, MembershipPdu};

/// A scheduled event.
#[derive(Debug)]
pub(super) enum SimEvent {
    /// A node's timer fires, unless the deadline has changed from `due`.
    Timer { node: u16, uid: Uid, due: Instant },
    /// A PDU arrives.
    Arrival(PduInFlight),
    /// A node finishes its exit tasks.
    Exited { node: u16, uid: Uid },
    /// A node whose membership has ended rejoins.
    Rejoin { node: u16, uid: Uid },
}

impl SimCluster {
    /// Runs the cluster for the given virtual time.
    ///
    /// # Errors
    /// Returns a [`Failure`] as soon as an invariant is violated. Every later call returns the same
    /// failure.
    pub fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let end = self.now + duration;
        while self.advance(end)? {}
        Ok(())
    }

    /// Runs the cluster until `condition` returns true. The condition is evaluated initially and
    /// after every event.
    ///
    /// # Errors
    /// Returns a [`Failure`] as soon as an invariant is violated, or if the timeout `within`
    /// elapses. The timeout message includes the description `description`.
    pub fn run_until(
        &mut self,
        description: &str,
        within: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Result<(), Failure> {
        let end = self.now + within;
        while !condition(self) {
            if !self.advance(end)? {
                let description = description.to_owned();
                let state = self.standing();
                return Err(self.fail(Fault::Missed {
                    what: description,
                    within,
                    standing: state,
                }));
            }
        }
        Ok(())
    }

    /// Ends all faults, and runs the cluster until all running nodes agree that exactly the running
    /// nodes are Up.
    ///
    /// # Errors
    /// Returns a [`Failure`] as soon as an invariant is violated, or if the nodes do not agree in
    /// time.
    pub fn settle(&mut self, within: Duration) -> Result<(), Failure> {
        self.end_faults();
        let description = "the running nodes agree that they, and only they, are Up";
        self.run_until(description, within, Self::agrees)
    }

    /// Asserts that a condition currently holds. `description` describes the condition in the
    /// failure report.
    ///
    /// # Errors
    /// Returns a [`Failure`] if `condition` is false.
    pub fn require(&mut self, description: &str, condition: bool) -> Result<(), Failure> {
        if condition {
            return Ok(());
        }
        let description = description.to_owned();
        let state = self.standing();
        Err(self.fail(Fault::Missed { what: description, within: Duration::ZERO, standing: state }))
    }

    /// Returns whether all running nodes agree that exactly the running nodes are Up.
    #[must_use]
    pub fn agrees(&self) -> bool {
        agreement::obstacle(self).is_none()
    }

    /// Returns a description with a line for each running node, followed by the reason for any
    /// disagreement.
    #[must_use]
    pub fn standing(&self) -> String {
        let nodes = self.running().map(|node| agreement::describe(self, node) + "\n");
        let disagreement =
            agreement::obstacle(self).unwrap_or_else(|| "all nodes agree".to_owned());
        nodes.collect::<String>() + &disagreement
    }

    /// Processes the next event due by `end`, and returns true. If no event is due, advances time
    /// to `end` and returns false.
    fn advance(&mut self, end: Instant) -> Result<bool, Failure> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let Some((at, event)) = self.queue.pop_until(end) else {
            self.now = self.now.max(end);
            self.steps_at_instant = 0;
            return Ok(false);
        };
        if at > self.now {
            self.now = at;
            self.steps_at_instant = 0;
        }
        match event {
            SimEvent::Timer { node, uid, due } => self.handle_timer(node, uid, due),
            SimEvent::Arrival(in_flight) => self.deliver(in_flight),
            SimEvent::Exited { node, uid } => self.handle_exited(node, uid),
            SimEvent::Rejoin { node, uid } => self.rejoin(node, uid),
        }
        match &self.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(true),
        }
    }

    fn handle_timer(&mut self, node: u16, uid: Uid, due: Instant) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        if process.unique_address.uid() != uid || process.timer_deadline != Some(due) {
            return;
        }
        process.timer_deadline = None;
        if !process.is_paused() {
            self.fire_timer(node);
        }
        // The expired deadline is still set, so a real node would wake up in a busy loop.
        if due < self.now
            && self.processes.get(&node).is_some_and(|process| process.timer_deadline == Some(due))
        {
            self.fail(Fault::Spinning { node });
        }
    }

    fn handle_exited(&mut self, node: u16, uid: Uid) {
        if self.own(node).map(UniqueAddress::uid) != Some(uid) {
            return;
        }
        if self.is_paused(node) {
            self.queue.push(self.now + PAUSED_RETRY_DELAY, SimEvent::Exited { node, uid });
            return;
        }
        self.record(format_args!("node {node} has finished its exit tasks"));
        let now = self.now;
        self.handle_input(node, |membership| membership.handle_exit_done(now));
    }

    /// Fires a node's timer immediately.
    pub(super) fn fire_timer(&mut self, node: u16) {
        let now = self.now;
        self.handle_input(node, |membership| membership.handle_timeout(now));
    }

    /// Passes an input to a node's state machine, and then processes the outputs.
    pub(super) fn handle_input<R>(
        &mut self,
        node: u16,
        input: impl FnOnce(&mut Membership) -> R,
    ) -> Option<R> {
        let now = self.now;
        let membership = &mut self.processes.get_mut(&node)?.membership;
        membership.handle_wake(now);
        let output = input(membership);
        self.step(node);
        Some(output)
    }

    /// Processes the outputs of a node's state machine, and checks the invariants.
    pub(super) fn step(&mut self, node: u16) {
        while self.take_output(node) {}
        self.handle_phase(node);
        self.check_invariants(node);
        self.arm_timer(node);
    }

    fn take_output(&mut self, node: u16) -> bool {
        let Some(process) = self.processes.get_mut(&node) else { return false };
        if let Some(transmit) = process.membership.poll_transmit() {
            self.send(node, transmit);
        } else if let Some(event) = process.membership.poll_event() {
            self.handle_event(node, event);
        } else {
            return false;
        }
        true
    }

    fn handle_event(&mut self, node: u16, event: ClusterEvent) {
        self.record(format_args!("node {node}: {}", summarize(&event)));
        if let ClusterEvent::Removed { member, .. } = &event {
            let quarantines = self.settings.farewell == Farewell::Quarantine;
            if let Some(process) = self.processes.get_mut(&node).filter(|_| quarantines) {
                process.quarantined.insert(member.node().clone());
            }
        }
        self.logs.entry(node).or_default().push(event);
    }

    /// Sends a PDU through the simulated network.
    fn send(&mut self, node: u16, transmit: Transmit) {
        let Transmit { to, pdu, .. } = transmit;
        let Some(process) = self.responding_process(node) else { return };
        let mut pdu = pdu;
        if let Some(tamper) = &mut process.tamper {
            tamper(&mut pdu);
        }
        let from = process.unique_address.clone();
        let target = to.port();
        self.record(format_args!("{node} -> {target} {}", kind(&pdu)));
        let Some(content) = self.encode_pdu(node, pdu) else { return };
        let receiver = self
            .responding_process(target)
            .filter(|process| *process.unique_address.address() == to);
        let Some(uid) = receiver.map(|process| process.unique_address.uid()) else { return };
        let route = (node, target);
        for arrival in self.network.send(&mut self.rng, self.now, node, target) {
            let in_flight =
                PduInFlight { from: from.clone(), route, to: uid, content: content.clone() };
            self.queue.push(arrival, SimEvent::Arrival(in_flight));
        }
    }

    /// Returns the process of a node, including a retired process that only answers.
    fn responding_process(&mut self, node: u16) -> Option<&mut SimProcess> {
        self.processes.get_mut(&node).or(self.retired.get_mut(&node))
    }

    /// Adds a PDU to the traffic metrics, and encodes the PDU if configured. A PDU that fails to
    /// encode is lost.
    fn encode_pdu(&mut self, node: u16, pdu: MembershipPdu) -> Option<PduContent> {
        let traffic = self.traffic.entry(node).or_default();
        traffic.pdus += 1;
        if self.settings.wire == Wire::Passed {
            return Some(PduContent::Pdu(Box::new(pdu)));
        }
        let mut bytes = Vec::new();
        pdu::encode(&pdu, &mut bytes).ok()?;
        let length =
            u64::try_from(bytes.len()).unwrap_or(u64::MAX).saturating_add(FRAME_HEADER_BYTES);
        traffic.bytes += length;
        if matches!(pdu, MembershipPdu::Heartbeat(_) | MembershipPdu::HeartbeatReply(_)) {
            traffic.heartbeat_bytes += length;
        }
        let is_encoded = self.settings.wire == Wire::Spelt;
        Some(if is_encoded { PduContent::Bytes(bytes) } else { PduContent::Pdu(Box::new(pdu)) })
    }

    /// Delivers a PDU, if the addressed incarnation is still running and reachable.
    pub(super) fn deliver(&mut self, in_flight: PduInFlight) {
        let (from, to) = in_flight.route;
        let is_open = self.network.can_reach(from, to);
        let is_retired = self.retired.contains_key(&to);
        let Some(process) = self.responding_process(to).filter(|_| is_open) else { return };
        if process.unique_address.uid() != in_flight.to {
            return;
        }
        match &mut process.paused_queue {
            Some(queue) => queue.push(in_flight),
            None if is_retired => self.answer_retired(in_flight),
            None => self.accept(in_flight),
        }
    }

    /// Lets a node that is permanently out of the cluster answer a PDU.
    fn answer_retired(&mut self, in_flight: PduInFlight) {
        let now = self.now;
        let (_, node) = in_flight.route;
        let Some(pdu) = self.decode_pdu(node, in_flight.content) else { return };
        let Some(process) = self.retired.get_mut(&node) else { return };
        process.membership.handle_pdu(now, &in_flight.from, pdu);
        while let Some(answer) =
            self.responding_process(node).and_then(|process| process.membership.poll_transmit())
        {
            self.send(node, answer);
        }
    }

    /// Passes a received PDU to a node, simulating the handshake first if necessary.
    pub(super) fn accept(&mut self, in_flight: PduInFlight) {
        let (from, to) = in_flight.route;
        let Some(process) = self.processes.get(&to) else { return };
        let receiver = process.unique_address.clone();
        if process.quarantined.contains(&in_flight.from) {
            self.notify_quarantined(&in_flight.from, &receiver);
            return;
        }
        if process.fenced.contains(&in_flight.from) {
            return;
        }
        let is_alive = self.own(from) == Some(&in_flight.from);
        let known = process.peers.get(&from);
        if !is_alive && known.is_some_and(|known| *known != in_flight.from) {
            // A handshake with a different incarnation needs a reply from the sender, which is
            // dead.
            return;
        }
        self.complete_handshake(to, &in_flight.from);
        if is_alive && self.carries(to, from) {
            self.complete_handshake(from, &receiver);
        }
        self.dispatch(&in_flight.from, to, in_flight.content);
    }

    /// Decodes a PDU and passes the PDU to a node's state machine. An undecodable PDU is dropped.
    pub(super) fn dispatch(&mut self, from: &UniqueAddress, to: u16, content: PduContent) {
        let now = self.now;
        self.record(format_args!("{} => {to} {content}", from.address().port()));
        self.handle_input(to, |membership| membership.handle_traffic(now, from));
        let Some(pdu) = self.decode_pdu(to, content) else { return };
        self.handle_input(to, |membership| membership.handle_pdu(now, from, pdu));
    }

    fn decode_pdu(&mut self, node: u16, content: PduContent) -> Option<MembershipPdu> {
        match content {
            PduContent::Pdu(pdu) => Some(*pdu),
            PduContent::Bytes(bytes) => pdu::decode(&bytes)
                .inspect_err(|error| {
                    self.record(format_args!("node {node} cannot decode the message: {error}"))
                })
                .ok(),
        }
    }

    /// Tells a node which incarnation runs at a peer's address, and fences any earlier incarnation
    /// at the address.
    fn complete_handshake(&mut self, node: u16, peer: &UniqueAddress) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        if process.is_paused() {
            return;
        }
        let known = process.peers.insert(peer.address().port(), peer.clone());
        let Some(old) = known.filter(|old| old != peer) else { return };
        process.fenced.insert(old.clone());
        self.record(format_args!("node {node} fences {old}"));
        let now = self.now;
        self.handle_input(node, |membership| membership.handle_replaced(now, &old));
    }

    fn notify_quarantined(&mut self, node: &UniqueAddress, by: &UniqueAddress) {
        let target = node.address().port();
        let source = by.address().port();
        let is_delivered = self.own(target) == Some(node)
            && !self.is_paused(target)
            && self.carries(source, target);
        if is_delivered {
            self.record(format_args!("node {target} learns that node {source} has quarantined it"));
            let now = self.now;
            self.handle_input(target, |membership| membership.handle_quarantined_by(now, by));
        }
    }

    /// Starts the exit tasks of a leaving node, and retires a stopped node or schedules its rejoin.
    fn handle_phase(&mut self, node: u16) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        match process.membership.phase() {
            Phase::Exiting if !process.is_exiting => {
                process.is_exiting = true;
                let at = self.now + self.settings.exit_tasks;
                let uid = process.unique_address.uid();
                self.queue.push(at, SimEvent::Exited { node, uid });
            }
            Phase::Stopped(cause) if !process.has_ended => {
                process.has_ended = true;
                let rejoin_at =
                    process.membership.poll_renewal().filter(|_| !process.never_rejoins);
                let uid = process.unique_address.uid();
                let after_end = self.settings.after_end;
                self.record(format_args!("node {node} stops: {cause}"));
                self.stopped.insert(node, cause);
                match rejoin_at.filter(|_| after_end == AfterEnd::BeginAnew) {
                    Some(at) => self.queue.push(at, SimEvent::Rejoin { node, uid }),
                    None => self.retire(node),
                }
            }
            _ => {}
        }
    }

    /// Removes a node that will not rejoin from the running nodes.
    fn retire(&mut self, node: u16) {
        let process = self.processes.remove(&node).filter(|_| self.settings.answers_after_end);
        self.retired.extend(process.map(|process| (node, process)));
    }

    /// Makes a node rejoin with a new UID. PDUs in flight to the old incarnation are lost.
    fn rejoin(&mut self, node: u16, uid: Uid) {
        if self.own(node).map(UniqueAddress::uid) != Some(uid) {
            return;
        }
        if self.is_paused(node) {
            self.queue.push(self.now + PAUSED_RETRY_DELAY, SimEvent::Rejoin { node, uid });
            return;
        }
        if self.processes.get(&node).is_some_and(|process| process.never_rejoins) {
            return self.retire(node);
        }
        let unique_address = UniqueAddress::new(address(node), Uid::new(self.rng.u64(..)));
        self.record(format_args!("node {node} rejoins as {}", unique_address.uid()));
        let Some(process) = self.processes.get_mut(&node) else { return };
        process.reset_for_rejoin(unique_address.clone());
        let now = self.now;
        self.handle_input(node, |membership| membership.handle_renewal(now, unique_address));
    }

    /// Schedules a node's timer for the deadline requested by the state machine, plus a random lag.
    fn arm_timer(&mut self, node: u16) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        let due = process.membership.poll_timeout();
        if due == process.timer_deadline || process.is_paused() {
            return;
        }
        process.timer_deadline = due;
        if let Some(due) = due {
            let uid = process.unique_address.uid();
            let at = due.max(self.now) + random_duration(&mut self.rng, self.settings.timer_lag);
            self.queue.push(at, SimEvent::Timer { node, uid, due });
        }
    }

    fn check_invariants(&mut self, node: u16) {
        self.steps_at_instant += 1;
        if self.steps_at_instant > MAX_STEPS_PER_INSTANT {
            self.fail(Fault::Spinning { node });
        }
        let has_changed =
            self.processes.get_mut(&node).is_some_and(|process| process.take_changed());
        if !has_changed || self.invariants.is_empty() {
            return;
        }
        let mut invariants = mem::take(&mut self.invariants);
        for invariant in &mut invariants {
            let Some(context) = Look::for_node(self, node) else { break };
            if let Err(reason) = invariant.check(&context) {
                let invariant = invariant.name();
                self.fail(Fault::Broken { invariant, node, why: reason });
            }
        }
        self.invariants = invariants;
    }

    /// Builds a failure report. The first fault other than `Fault::Missed` is stored and ends the
    /// run.
    fn fail(&mut self, fault: Fault) -> Failure {
        let trace = self.trace.lines().map(str::to_owned).collect();
        let failure = Failure { seed: self.settings.seed, at: self.elapsed(), fault, trace };
        if matches!(failure.fault, Fault::Missed { .. }) {
            return failure;
        }
        self.failure.get_or_insert(failure).clone()
    }

    /// Records an action of the test in the trace, and resets `undisturbed_for`.
    pub(super) fn record_action(&mut self, description: fmt::Arguments<'_>) {
        self.last_action_at = self.now;
        self.record(description);
    }

    pub(super) fn record(&mut self, description: fmt::Arguments<'_>) {
        self.trace.record(self.now - self.start, description);
    }
}

impl fmt::Display for PduContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pdu(pdu) => f.write_str(kind(pdu)),
            Self::Bytes(bytes) => write!(f, "{} bytes", bytes.len()),
        }
    }
}

fn kind(pdu: &MembershipPdu) -> &'static str {
    match pdu {
        MembershipPdu::InitJoin { .. } => "InitJoin",
        MembershipPdu::InitJoinAck { .. } => "InitJoinAck",
        MembershipPdu::InitJoinNack { .. } => "InitJoinNack",
        MembershipPdu::Join { .. } => "Join",
        MembershipPdu::Welcome { .. } => "Welcome",
        MembershipPdu::Status(_) => "Status",
        MembershipPdu::Gossip(_) => "Gossip",
        MembershipPdu::Heartbeat(_) => "Heartbeat",
        MembershipPdu::HeartbeatReply(_) => "HeartbeatReply",
        MembershipPdu::Leave { .. } => "Leave",
        MembershipPdu::ExitingConfirmed { .. } => "ExitingConfirmed",
        MembershipPdu::Card { .. } => "Card",
        MembershipPdu::Returning { .. } => "Returning",
        MembershipPdu::Offer { .. } => "Offer",
        MembershipPdu::Promise { .. } => "Promise",
        MembershipPdu::Move { .. } => "Move",
        MembershipPdu::Voters { .. } => "Voters",
    }
}

/// Returns a short description of an event, for the trace.
fn summarize(event: &ClusterEvent) -> String {
    let describe =
        |member: &Member, change: &str| format!("{} {change}", member.node().address().port());
    match event {
        ClusterEvent::Joined(member) => describe(member, "joined"),
        ClusterEvent::WeaklyUp(member) => describe(member, "weakly up"),
        ClusterEvent::Up(member) => describe(member, "up"),
        ClusterEvent::Leaving(member) => describe(member, "leaving"),
        ClusterEvent::Exited(member) => describe(member, "exited"),
        ClusterEvent::Downed(member) => describe(member, "downed"),
        ClusterEvent::Removed { member, previous } => {
            describe(member, "removed, was ") + &previous.to_string()
        }
        ClusterEvent::Unreachable(member) => describe(member, "unreachable"),
        ClusterEvent::Reachable(member) => describe(member, "reachable"),
        ClusterEvent::DataCentreUnreachable(name) => format!("data centre {name} unreachable"),
        ClusterEvent::DataCentreReachable(name) => format!("data centre {name} reachable"),
        ClusterEvent::LeaderChanged(Some(leader)) => {
            format!("{} is the leader", leader.address().port())
        }
        ClusterEvent::LeaderChanged(None) => "no leader".to_owned(),
        ClusterEvent::JoinRefused { joiner, by, why: reason } => {
            let [joiner, by] = [joiner, by].map(|node| node.address().port());
            format!("{by} refused {joiner}: {reason}")
        }
        ClusterEvent::Island { cluster, member } => {
            format!("{} is in another cluster, {cluster}", member.address().port())
        }
        ClusterEvent::Starved { silent_for } => format!("was paused for {silent_for:?}"),
        ClusterEvent::Stopped(cause) => format!("stopped: {cause}"),
        ClusterEvent::Renewed { own, .. } => format!("rejoins as {}", own.uid()),
        _ => event.to_string(),
    }
}

/// The size in bytes of the frame header (length and kind) before each PDU.
const FRAME_HEADER_BYTES: u64 = 5;
/// The delay before retrying an event for a paused node.
const PAUSED_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of steps, across all nodes, without virtual time advancing.
const MAX_STEPS_PER_INSTANT: u32 = 100_000;
