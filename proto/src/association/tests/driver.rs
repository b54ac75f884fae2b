//! Test driver: executes the actions of one side's machine, and tracks the frames sent, received
//! and lost.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use super::invariants::LossReport;
use crate::address::{Uid, UniqueAddress};
use crate::association::control::{ControlPdu, Hello, Identity, Limits};
use crate::association::quarantine::FenceCause;
use crate::association::{Action, Association, LinkId};
use crate::link_error::{LinkError, LinkErrorKind};
use crate::settings::AssociationSettings;

/// A unit of data on a simulated link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Packet {
    Hello(Hello),
    Control(ControlPdu),
    /// A user frame. Unlike a real frame, the packet names the sending incarnation, so that tests
    /// can verify the sender.
    User {
        from: Uid,
        number: u64,
    },
    /// The end of the link.
    End,
}

/// A request from the driver to the simulated network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Effect {
    Dial(LinkId),
    Send(LinkId, Packet),
    Flush(LinkId),
    Close(LinkId),
}

/// One side of a test: the machine, its links and its frame counters.
#[derive(Debug, Clone)]
pub(super) struct TestDriver {
    pub(super) machine: Association,
    pub(super) identity: Identity,
    /// The links that are being dialled, or that this side considers open.
    pub(super) open: BTreeSet<LinkId>,
    /// The link that carries user frames, and the UID of the peer on that link.
    pub(super) active: Option<(LinkId, Uid)>,
    /// The sequence number of the most recently queued frame.
    pub(super) last_queued: u64,
    pub(super) outbox: VecDeque<u64>,
    /// The frames written to the peer's current incarnation.
    pub(super) written: Vec<u64>,
    /// The number of frames in `written` that precede the current activation.
    pub(super) written_before_activation: usize,
    /// The number of frames from before the current activation that were reported as lost.
    pub(super) lost: u64,
    /// The number of frames received from the peer's current incarnation.
    pub(super) received: u64,
    /// Every delivered frame, with the UID of the sender.
    pub(super) inbox: Vec<(Uid, u64)>,
    /// The frames that became dead letters before being written.
    pub(super) dead_letters: Vec<u64>,
    pub(super) loss_reports: Vec<LossReport>,
    /// All actions that the machine has emitted.
    pub(super) log: Vec<Action>,
    /// The invariant violations detected so far.
    pub(super) violations: Vec<String>,
    pub(super) has_stopped: bool,
    effects: Vec<Effect>,
}

impl TestDriver {
    pub(super) fn new(
        settings: AssociationSettings,
        local: UniqueAddress,
        remote: &UniqueAddress,
    ) -> Self {
        let seed = local.uid().get();
        let identity = Identity { local, limits: Limits { max_message: 1024 }, registry: 1 };
        let remote = remote.address().clone();
        Self {
            machine: Association::new(settings, identity.clone(), remote, seed),
            identity,
            open: BTreeSet::new(),
            active: None,
            last_queued: 0,
            outbox: VecDeque::new(),
            written: Vec::new(),
            written_before_activation: 0,
            lost: 0,
            received: 0,
            inbox: Vec::new(),
            dead_letters: Vec::new(),
            loss_reports: Vec::new(),
            log: Vec::new(),
            violations: Vec::new(),
            has_stopped: false,
            effects: Vec::new(),
        }
    }

    pub(super) fn uid(&self) -> Uid {
        self.identity.local.uid()
    }

    /// Queues a frame for the peer.
    pub(super) fn tell(&mut self, now: Instant) -> Vec<Effect> {
        if !self.machine.is_stopping {
            self.last_queued += 1;
            self.outbox.push_back(self.last_queued);
            self.machine.handle_demand(now);
        }
        self.run_actions()
    }

    pub(super) fn reconnect_hint(&mut self, now: Instant) -> Vec<Effect> {
        self.machine.handle_urge(now);
        self.run_actions()
    }

    pub(super) fn dialled(&mut self, now: Instant, link: LinkId) -> Vec<Effect> {
        self.open.insert(link);
        self.machine.handle_dialled(now, link);
        self.run_actions()
    }

    pub(super) fn dial_failed(&mut self, now: Instant, link: LinkId) -> Vec<Effect> {
        self.open.remove(&link);
        self.machine.handle_dial_error(now, link, LinkError::new(LinkErrorKind::Other, "no route"));
        self.run_actions()
    }

    /// Handles the `Hello` of a new incoming link.
    pub(super) fn hello(&mut self, now: Instant, hello: &Hello) -> (LinkId, Vec<Effect>) {
        let link = self.machine.new_link();
        self.open.insert(link);
        match self.identity.check(hello) {
            Ok(()) => self.machine.handle_hello(now, link, hello),
            Err(refusal) => {
                let refuse = Packet::Control(ControlPdu::Refuse(refusal));
                self.effects.push(Effect::Send(link, refuse));
                self.close(link);
            }
        }
        (link, self.run_actions())
    }

    /// Handles any frame after the `Hello`, or the end of the link.
    pub(super) fn packet(&mut self, now: Instant, link: LinkId, packet: Packet) -> Vec<Effect> {
        let is_active = self.active.is_some_and(|(active, _)| active == link);
        if is_active {
            self.machine.handle_heard(now);
        }
        match packet {
            Packet::Control(ControlPdu::Ping { nonce, .. }) => {
                self.transmit(link, ControlPdu::Pong { nonce, received: 0 });
            }
            Packet::Control(pdu) => self.machine.handle_control(now, link, pdu),
            Packet::User { from, number } if is_active => self.deliver(from, number),
            Packet::User { .. } => {}
            Packet::Hello(_) => self.violations.push(format!("a second Hello on {link:?}")),
            Packet::End => {
                self.open.remove(&link);
                let error = LinkError::new(LinkErrorKind::Other, "the link ended");
                self.machine.handle_link_error(now, link, error);
            }
        }
        self.run_actions()
    }

    pub(super) fn flushed(&mut self, link: LinkId) -> Vec<Effect> {
        self.machine.handle_flushed(link);
        self.run_actions()
    }

    pub(super) fn quarantine(&mut self, now: Instant, uid: Uid) -> Vec<Effect> {
        self.machine.handle_quarantine(now, uid, FenceCause::Removed);
        self.run_actions()
    }

    /// Gives the machine a new identity. The driver keeps the old identity until the old links are
    /// closed.
    pub(super) fn rejoin(&mut self, now: Instant, local: UniqueAddress) -> Vec<Effect> {
        let identity = Identity { local, ..self.identity.clone() };
        self.machine.handle_renewal(now, identity);
        self.run_actions()
    }

    pub(super) fn timeout(&mut self, now: Instant) -> Vec<Effect> {
        self.machine.handle_timeout(now);
        self.run_actions()
    }

    pub(super) fn stop(&mut self, now: Instant) -> Vec<Effect> {
        self.machine.handle_stop(now, self.outbox.len());
        self.run_actions()
    }

    fn deliver(&mut self, from: Uid, number: u64) {
        let expected = self.active.map(|(_, uid)| uid);
        if expected != Some(from) {
            self.violations
                .push(format!("expected a frame from {expected:?}, got one from {from:?}"));
        }
        let last = self.inbox.iter().rev().find(|(uid, _)| *uid == from);
        if last.is_some_and(|(_, last)| *last >= number) {
            self.violations.push(format!("frame {number} arrived out of order, after {last:?}"));
        }
        self.received += 1;
        self.inbox.push((from, number));
    }

    fn run_actions(&mut self) -> Vec<Effect> {
        while let Some(action) = self.machine.poll_action() {
            self.log.push(action.clone());
            self.execute(action);
        }
        self.write_outbox();
        std::mem::take(&mut self.effects)
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Dial { link, .. } => {
                self.open.insert(link);
                self.effects.push(Effect::Dial(link));
            }
            Action::Greet { link, hello } => self.send(link, Packet::Hello(hello)),
            Action::Transmit { link, pdu } => self.transmit(link, pdu),
            Action::Activate { link, peer, generation, .. } => {
                self.activate(link, &peer, generation);
            }
            Action::Deactivate { .. } => self.deactivate(),
            Action::Settle { received } => self.account_losses(received),
            Action::Incarnation { previous, current } => self.replace_peer(&previous, &current),
            Action::Renewed => self.reset_counters(),
            Action::GiveUp { .. } => self.dead_letters.extend(self.outbox.drain(..)),
            Action::Flush { link } => {
                self.write_outbox();
                self.effects.push(Effect::Flush(link));
            }
            Action::Close { link, .. } => self.close(link),
            Action::Refused { .. } => {}
            Action::Stopped => {
                self.has_stopped = true;
                self.active = None;
                self.dead_letters.extend(self.outbox.drain(..));
            }
        }
    }

    fn activate(&mut self, link: LinkId, peer: &UniqueAddress, generation: u64) {
        if self.active.is_some() {
            self.violations
                .push(format!("{link:?} was activated while {:?} is active", self.active));
        }
        self.active = Some((link, peer.uid()));
        self.written_before_activation = self.written.len();
        self.transmit(link, ControlPdu::Activate { generation, received: 0 });
        self.write_outbox();
    }

    fn deactivate(&mut self) {
        if self.active.take().is_none() {
            self.violations.push("a Deactivate without an active link".to_owned());
        }
    }

    fn account_losses(&mut self, received: u64) {
        let Some((_, to)) = self.active else {
            return self.violations.push("a Settle without an active link".to_owned());
        };
        match (self.written_before_activation as u64).checked_sub(received) {
            Some(lost) if lost >= self.lost => {
                self.lost = lost;
                let written = self.written[..self.written_before_activation].to_vec();
                self.loss_reports.push(LossReport { to, written, lost });
            }
            Some(_) | None => self.violations.push(format!(
                "invalid receive count {received}: {} frames were written and {} already lost",
                self.written_before_activation, self.lost
            )),
        }
    }

    fn replace_peer(&mut self, previous: &UniqueAddress, current: &UniqueAddress) {
        if self.active.is_some() || previous.uid() == current.uid() {
            self.violations.push(format!("{previous} was replaced by {current} while active"));
        }
        self.reset_counters();
    }

    fn reset_counters(&mut self) {
        self.written.clear();
        (self.written_before_activation, self.lost, self.received) = (0, 0, 0);
    }

    fn write_outbox(&mut self) {
        let Some((link, _)) = self.active else { return };
        let from = self.uid();
        for number in std::mem::take(&mut self.outbox) {
            self.written.push(number);
            self.send(link, Packet::User { from, number });
        }
    }

    fn transmit(&mut self, link: LinkId, pdu: ControlPdu) {
        let mut pdu = pdu;
        match &mut pdu {
            ControlPdu::Activate { received, .. }
            | ControlPdu::Ping { received, .. }
            | ControlPdu::Pong { received, .. }
            | ControlPdu::Received { received } => *received = self.received,
            ControlPdu::Welcome(_)
            | ControlPdu::Refuse(_)
            | ControlPdu::Goodbye
            | ControlPdu::AskFailed { .. }
            | ControlPdu::Refused { .. }
            | ControlPdu::Codecs { .. }
            | ControlPdu::Credit { .. }
            | ControlPdu::Standing { .. }
            | ControlPdu::Stalled(_) => {}
        }
        self.send(link, Packet::Control(pdu));
    }

    fn send(&mut self, link: LinkId, packet: Packet) {
        self.effects.push(Effect::Send(link, packet));
    }

    fn close(&mut self, link: LinkId) {
        if self.open.remove(&link) {
            self.effects.push(Effect::Close(link));
        }
    }
}
