//! Discrete-event loop of a simulated cluster. Each scheduled event advances a single node by a
//! step.

use std::fmt;
use std::mem;
use std::time::{Duration, Instant};

use super::failure::{Failure, Fault};
use super::invariants::{Look, agreement};
use super::network::up_to;
use super::process::{PduContent, PduInFlight, SimProcess};
use super::{AfterEnd, Farewell, SimCluster, Wire, address};
use crate::address::{Uid, UniqueAddress};
use crate::membership::event::ClusterEvent;
use crate::membership::machine::{Membership, Phase, Transmit};
use crate::membership::member::Member;
use crate::membership::pdu::{self, MembershipPdu};

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Planned {
    /// A node's timer fires, unless the deadline has changed from `due`.
    Timer { node: u16, uid: Uid, due: Instant },
    /// A PDU arrives.
    Arrival(PduInFlight),
    /// A node finishes its exit tasks.
    Exited { node: u16, uid: Uid },
    /// A node whose membership has ended rejoins.
    Renewal { node: u16, uid: Uid },
}

impl SimCluster {
    /// Runs the cluster for the given virtual time.
    ///
    /// # Errors
    /// Returns a [`Failure`] as soon as an invariant is violated. Every later call returns the same
    /// failure.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Failure> {
        let end = self.now + time;
        while self.advance(end)? {}
        Ok(())
    }

    /// Runs the cluster until `is_there` returns true. The condition is evaluated initially and
    /// after every event.
    ///
    /// # Errors
    /// Returns a [`Failure`] as soon as an invariant is violated, or if the timeout `within`
    /// elapses. The timeout message includes the description `what`.
    pub fn run_until(
        &mut self,
        what: &str,
        within: Duration,
        mut is_there: impl FnMut(&Self) -> bool,
    ) -> Result<(), Failure> {
        let end = self.now + within;
        while !is_there(self) {
            if !self.advance(end)? {
                let (what, standing) = (what.to_owned(), self.standing());
                return Err(self.fail(Fault::Missed { what, within, standing }));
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
        let what = "the running nodes agree that they, and only they, are Up";
        self.run_until(what, within, Self::agrees)
    }

    /// Asserts that a condition currently holds. `what` describes the condition in the failure
    /// report.
    ///
    /// # Errors
    /// Returns a [`Failure`] if `is_so` is false.
    pub fn require(&mut self, what: &str, is_so: bool) -> Result<(), Failure> {
        if is_so {
            return Ok(());
        }
        let (what, standing) = (what.to_owned(), self.standing());
        Err(self.fail(Fault::Missed { what, within: Duration::ZERO, standing }))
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
        let obstacle = agreement::obstacle(self).unwrap_or_else(|| "all agree".to_owned());
        nodes.collect::<String>() + &obstacle
    }

    /// Processes the next event due by `end`, and returns true. If no event is due, advances time
    /// to `end` and returns false.
    fn advance(&mut self, end: Instant) -> Result<bool, Failure> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let Some((at, happening)) = self.queue.pop_until(end) else {
            self.now = self.now.max(end);
            self.steps_at_once = 0;
            return Ok(false);
        };
        if at > self.now {
            self.now = at;
            self.steps_at_once = 0;
        }
        match happening {
            Planned::Timer { node, uid, due } => self.handle_timer(node, uid, due),
            Planned::Arrival(in_flight) => self.deliver(in_flight),
            Planned::Exited { node, uid } => self.handle_exited(node, uid),
            Planned::Renewal { node, uid } => self.renew(node, uid),
        }
        match &self.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(true),
        }
    }

    fn handle_timer(&mut self, node: u16, uid: Uid, due: Instant) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        if process.own.uid() != uid || process.armed != Some(due) {
            return;
        }
        process.armed = None;
        if !process.is_paused() {
            self.fire(node);
        }
        // The expired deadline is still set, so a real node would wake up in a busy loop.
        if due < self.now && self.processes.get(&node).is_some_and(|it| it.armed == Some(due)) {
            self.fail(Fault::Spinning { node });
        }
    }

    fn handle_exited(&mut self, node: u16, uid: Uid) {
        if self.own(node).map(UniqueAddress::uid) != Some(uid) {
            return;
        }
        if self.is_paused(node) {
            self.queue.push(self.now + RETRY, Planned::Exited { node, uid });
            return;
        }
        self.note(format_args!("node {node} has done its exit tasks"));
        let now = self.now;
        self.act(node, |membership| membership.handle_exit_done(now));
    }

    /// Fires a node's timer immediately.
    pub(super) fn fire(&mut self, node: u16) {
        let now = self.now;
        self.act(node, |membership| membership.handle_timeout(now));
    }

    /// Passes an input to a node's state machine, and then processes the outputs.
    pub(super) fn act<R>(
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
        self.follow_phase(node);
        self.check(node);
        self.arm(node);
    }

    fn take_output(&mut self, node: u16) -> bool {
        let Some(process) = self.processes.get_mut(&node) else { return false };
        if let Some(transmit) = process.membership.poll_transmit() {
            self.post(node, transmit);
        } else if let Some(event) = process.membership.poll_event() {
            self.handle_event(node, event);
        } else {
            return false;
        }
        true
    }

    fn handle_event(&mut self, node: u16, event: ClusterEvent) {
        self.note(format_args!("node {node}: {}", brief(&event)));
        if let ClusterEvent::Removed { member, .. } = &event {
            let is_kept = self.settings.farewell == Farewell::Quarantine;
            if let Some(process) = self.processes.get_mut(&node).filter(|_| is_kept) {
                process.quarantined.insert(member.node().clone());
            }
        }
        self.logs.entry(node).or_default().push(event);
    }

    /// Sends a PDU through the simulated network.
    fn post(&mut self, node: u16, transmit: Transmit) {
        let Transmit { to, pdu, .. } = transmit;
        let Some(process) = self.answering(node) else { return };
        let mut pdu = pdu;
        if let Some(tamper) = &mut process.tamper {
            tamper(&mut pdu);
        }
        let (from, target) = (process.own.clone(), to.port());
        self.note(format_args!("{node} -> {target} {}", kind(&pdu)));
        let Some(content) = self.spell(node, pdu) else { return };
        let there = self.answering(target).filter(|it| *it.own.address() == to);
        let Some(uid) = there.map(|it| it.own.uid()) else { return };
        let way = (node, target);
        for arrival in self.network.send(&mut self.rng, self.now, way) {
            let in_flight =
                PduInFlight { from: from.clone(), way, to: uid, content: content.clone() };
            self.queue.push(arrival, Planned::Arrival(in_flight));
        }
    }

    /// Returns the process of a node, including a retired process that only answers.
    fn answering(&mut self, node: u16) -> Option<&mut SimProcess> {
        self.processes.get_mut(&node).or(self.retired.get_mut(&node))
    }

    /// Adds a PDU to the traffic metrics, and encodes the PDU if configured. A PDU that fails to
    /// encode is lost.
    fn spell(&mut self, node: u16, pdu: MembershipPdu) -> Option<PduContent> {
        let traffic = self.traffic.entry(node).or_default();
        traffic.pdus += 1;
        if self.settings.wire == Wire::Passed {
            return Some(PduContent::Pdu(Box::new(pdu)));
        }
        let mut bytes = Vec::new();
        pdu::encode(&pdu, &mut bytes).ok()?;
        let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX).saturating_add(FRAME);
        traffic.bytes += length;
        if matches!(pdu, MembershipPdu::Heartbeat(_) | MembershipPdu::HeartbeatReply(_)) {
            traffic.heartbeat_bytes += length;
        }
        let is_spelt = self.settings.wire == Wire::Spelt;
        Some(if is_spelt { PduContent::Bytes(bytes) } else { PduContent::Pdu(Box::new(pdu)) })
    }

    /// Delivers a PDU, if the addressed incarnation is still running and reachable.
    pub(super) fn deliver(&mut self, in_flight: PduInFlight) {
        let (from, to) = in_flight.way;
        let is_open = self.network.carries(from, to);
        let is_retired = self.retired.contains_key(&to);
        let Some(process) = self.answering(to).filter(|_| is_open) else { return };
        if process.own.uid() != in_flight.to {
            return;
        }
        match &mut process.held {
            Some(held) => held.push(in_flight),
            None if is_retired => self.answer_retired(in_flight),
            None => self.accept(in_flight),
        }
    }

    /// Lets a node that is permanently out of the cluster answer a PDU.
    fn answer_retired(&mut self, in_flight: PduInFlight) {
        let (now, (_, node)) = (self.now, in_flight.way);
        let Some(pdu) = self.read(node, in_flight.content) else { return };
        let Some(process) = self.retired.get_mut(&node) else { return };
        process.membership.handle_pdu(now, &in_flight.from, pdu);
        while let Some(answer) = self.answering(node).and_then(|it| it.membership.poll_transmit()) {
            self.post(node, answer);
        }
    }

    /// Passes a received PDU to a node, simulating the handshake first if necessary.
    pub(super) fn accept(&mut self, in_flight: PduInFlight) {
        let (from, to) = in_flight.way;
        let Some(process) = self.processes.get(&to) else { return };
        let own = process.own.clone();
        if process.quarantined.contains(&in_flight.from) {
            self.tell_quarantined(&in_flight.from, &own);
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
        self.introduce(to, &in_flight.from);
        if is_alive && self.carries(to, from) {
            self.introduce(from, &own);
        }
        self.hand(&in_flight.from, to, in_flight.content);
    }

    /// Decodes a PDU and passes the PDU to a node's state machine. An undecodable PDU is dropped.
    pub(super) fn hand(&mut self, from: &UniqueAddress, to: u16, content: PduContent) {
        let now = self.now;
        self.note(format_args!("{} => {to} {content}", from.address().port()));
        self.act(to, |membership| membership.handle_traffic(now, from));
        let Some(pdu) = self.read(to, content) else { return };
        self.act(to, |membership| membership.handle_pdu(now, from, pdu));
    }

    fn read(&mut self, node: u16, content: PduContent) -> Option<MembershipPdu> {
        match content {
            PduContent::Pdu(pdu) => Some(*pdu),
            PduContent::Bytes(bytes) => pdu::decode(&bytes)
                .inspect_err(|error| self.note(format_args!("node {node} cannot read it: {error}")))
                .ok(),
        }
    }

    /// Tells a node which incarnation runs at a peer's address, and fences any earlier incarnation
    /// at the address.
    fn introduce(&mut self, node: u16, peer: &UniqueAddress) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        if process.is_paused() {
            return;
        }
        let known = process.peers.insert(peer.address().port(), peer.clone());
        let Some(old) = known.filter(|old| old != peer) else { return };
        process.fenced.insert(old.clone());
        self.note(format_args!("node {node} fences {old}"));
        let now = self.now;
        self.act(node, |membership| membership.handle_replaced(now, &old));
    }

    fn tell_quarantined(&mut self, node: &UniqueAddress, by: &UniqueAddress) {
        let (told, telling) = (node.address().port(), by.address().port());
        let hears =
            self.own(told) == Some(node) && !self.is_paused(told) && self.carries(telling, told);
        if hears {
            self.note(format_args!("node {told} is told that node {telling} has quarantined it"));
            let now = self.now;
            self.act(told, |membership| membership.handle_quarantined_by(now, by));
        }
    }

    /// Starts the exit tasks of a leaving node, and retires a stopped node or schedules its rejoin.
    fn follow_phase(&mut self, node: u16) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        match process.membership.phase() {
            Phase::Exiting if !process.is_exiting => {
                process.is_exiting = true;
                let (at, uid) = (self.now + self.settings.exit_tasks, process.own.uid());
                self.queue.push(at, Planned::Exited { node, uid });
            }
            Phase::Stopped(cause) if !process.has_ended => {
                process.has_ended = true;
                let renewal = process.membership.poll_renewal().filter(|_| !process.stays_out);
                let (uid, after_end) = (process.own.uid(), self.settings.after_end);
                self.note(format_args!("node {node} stops: {cause}"));
                self.stopped.insert(node, cause);
                match renewal.filter(|_| after_end == AfterEnd::BeginAnew) {
                    Some(at) => self.queue.push(at, Planned::Renewal { node, uid }),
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
    fn renew(&mut self, node: u16, uid: Uid) {
        if self.own(node).map(UniqueAddress::uid) != Some(uid) {
            return;
        }
        if self.is_paused(node) {
            self.queue.push(self.now + RETRY, Planned::Renewal { node, uid });
            return;
        }
        if self.processes.get(&node).is_some_and(|process| process.stays_out) {
            return self.retire(node);
        }
        let own = UniqueAddress::new(address(node), Uid::new(self.rng.u64(..)));
        self.note(format_args!("node {node} begins anew as {}", own.uid()));
        let Some(process) = self.processes.get_mut(&node) else { return };
        process.begin_anew(own.clone());
        let now = self.now;
        self.act(node, |membership| membership.handle_renewal(now, own));
    }

    /// Schedules a node's timer for the deadline requested by the state machine, plus a random lag.
    fn arm(&mut self, node: u16) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        let due = process.membership.poll_timeout();
        if due == process.armed || process.is_paused() {
            return;
        }
        process.armed = due;
        if let Some(due) = due {
            let uid = process.own.uid();
            let at = due.max(self.now) + up_to(&mut self.rng, self.settings.timer_lag);
            self.queue.push(at, Planned::Timer { node, uid, due });
        }
    }

    fn check(&mut self, node: u16) {
        self.steps_at_once += 1;
        if self.steps_at_once > MOST_STEPS_AT_ONCE {
            self.fail(Fault::Spinning { node });
        }
        let has_news = self.processes.get_mut(&node).is_some_and(|process| process.take_news());
        if !has_news || self.invariants.is_empty() {
            return;
        }
        let mut invariants = mem::take(&mut self.invariants);
        for invariant in &mut invariants {
            let Some(look) = Look::at(self, node) else { break };
            if let Err(why) = invariant.check(&look) {
                let invariant = invariant.name();
                self.fail(Fault::Broken { invariant, node, why });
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
    pub(super) fn disturb(&mut self, what: fmt::Arguments<'_>) {
        self.disturbed = self.now;
        self.note(what);
    }

    pub(super) fn note(&mut self, what: fmt::Arguments<'_>) {
        self.trace.note(self.now - self.start, what);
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
    }
}

/// Returns a short description of an event, for the trace.
fn brief(event: &ClusterEvent) -> String {
    let of = |member: &Member, what: &str| format!("{} {what}", member.node().address().port());
    match event {
        ClusterEvent::Joined(member) => of(member, "joined"),
        ClusterEvent::WeaklyUp(member) => of(member, "weakly up"),
        ClusterEvent::Up(member) => of(member, "up"),
        ClusterEvent::Leaving(member) => of(member, "leaving"),
        ClusterEvent::Exited(member) => of(member, "exited"),
        ClusterEvent::Downed(member) => of(member, "downed"),
        ClusterEvent::Removed { member, previous } => {
            of(member, "removed, was ") + &previous.to_string()
        }
        ClusterEvent::Unreachable(member) => of(member, "unreachable"),
        ClusterEvent::Reachable(member) => of(member, "reachable"),
        ClusterEvent::DataCentreUnreachable(name) => format!("data centre {name} unreachable"),
        ClusterEvent::DataCentreReachable(name) => format!("data centre {name} reachable"),
        ClusterEvent::LeaderChanged(Some(leader)) => format!("{} leads", leader.address().port()),
        ClusterEvent::LeaderChanged(None) => "nobody leads".to_owned(),
        ClusterEvent::JoinRefused { joiner, by, why } => {
            let [joiner, by] = [joiner, by].map(|node| node.address().port());
            format!("{by} refused {joiner}: {why}")
        }
        ClusterEvent::Island { cluster, member } => {
            format!("{} is in another cluster, {cluster}", member.address().port())
        }
        ClusterEvent::Starved { silent_for } => format!("was held up for {silent_for:?}"),
        ClusterEvent::Stopped(cause) => format!("stopped: {cause}"),
        ClusterEvent::Renewed { own, .. } => format!("begins anew as {}", own.uid()),
        _ => event.to_string(),
    }
}

/// The size in bytes of the frame header (length and kind) before each PDU.
const FRAME: u64 = 5;
/// The delay before retrying an event for a paused node.
const RETRY: Duration = Duration::from_millis(100);
/// The maximum number of steps, across all nodes, without virtual time advancing.
const MOST_STEPS_AT_ONCE: u32 = 100_000;
