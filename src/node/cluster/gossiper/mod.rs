//! The membership task, which feeds the membership state machine, sends its messages and publishes
//! its state.
//!
//! Each node has a single such task, which never waits for a peer. A message that does not fit into
//! an outbox is dropped, and the next round of gossip or heartbeats repairs the loss. The task
//! quarantines the nodes that the cluster has removed, and trusts a member that reports having
//! quarantined this node.

mod commands;
mod diagnostics;
mod links;
mod output;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use crate::address::{Address, UniqueAddress};
use crate::diagnostic::Code;
use crate::membership::event::StopCause;
use crate::membership::machine::{Membership, Phase};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::{self, MembershipPdu};
use crate::node::clock::{now, sleep_until};
use crate::node::cluster::HandleEnds;
use crate::node::cluster::address_check::Newcomers;
use crate::node::cluster::dial_back::OneWay;
use crate::node::cluster::formation_lease::OneCluster;
use crate::node::cluster::join_diagnostics::SearchWatch;
use crate::node::cluster::leaving::Duties;
use crate::node::cluster::quarantine::PendingQuarantines;
use crate::node::cluster::recently_removed::Lost;
use crate::node::cluster::redial::Redial;
use crate::node::cluster::tie_break::HalvesAsker;
use crate::node::core::Core;
use crate::node::observers::{EventStream, log_error};
use crate::node::peer::Peer;
use crate::settings::WhenDowned;

/// Drives the membership of a node until the node stops.
pub(crate) struct Gossiper {
    core: Arc<Core>,
    machine: Membership,
    ends: HandleEnds,
    /// The node's events, which report incarnations that have ended.
    associations: EventStream,
    founding: Founding,
    /// The node that told this node about a cluster while this node knew of no cluster.
    told_by: Option<Address>,
    /// The removed members that are waiting to be quarantined.
    quarantines: PendingQuarantines,
    /// The time of the last traffic from each peer, as of the latest report to the state machine.
    heard: HashMap<Address, Instant>,
    lost: Lost,
    redial: Redial,
    search: SearchWatch,
    newcomers: Newcomers,
    one_way: OneWay,
    duties: Duties,
    halves: HalvesAsker,
    one_cluster: OneCluster,
    /// Whether this node was asked to leave or is shutting down, and so must not rejoin.
    stays_out: bool,
    /// Whether only this node's own configuration prevents the node from forming a cluster; see
    /// `has_no_voice`.
    waits_for_voice: bool,
    /// Whether the cluster is known to have dropped this node, because the node learned of its end
    /// from a member.
    is_given_up: bool,
    /// The encoding buffer for outgoing PDUs.
    buffer: Vec<u8>,
}

/// The inputs for creating a `Gossiper`.
pub(crate) struct GossiperParts {
    pub(crate) machine: Membership,
    pub(crate) ends: HandleEnds,
    pub(crate) founding: Founding,
}

/// The condition under which a node forms a cluster without being told to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Founding {
    /// The node has no seeds, and forms a cluster when another node asks to join.
    WhenAsked,
    /// The node never forms a cluster merely because another node asks to join.
    Never,
}

impl Gossiper {
    pub(crate) fn new(core: Arc<Core>, parts: GossiperParts) -> Self {
        let GossiperParts { machine, ends, founding } = parts;
        let associations = core.observers.events();
        let quarantines = PendingQuarantines::new(core.settings.cluster.quarantine_left_after);
        let (halves, one_cluster) = (HalvesAsker::new(&core), OneCluster::new(&core, &machine));
        Self {
            core,
            machine,
            ends,
            associations,
            founding,
            told_by: None,
            quarantines,
            heard: HashMap::new(),
            lost: Lost::default(),
            redial: Redial::default(),
            search: SearchWatch::default(),
            newcomers: Newcomers::default(),
            one_way: OneWay::default(),
            duties: Duties::None,
            halves,
            one_cluster,
            stays_out: false,
            waits_for_voice: false,
            is_given_up: false,
            buffer: Vec::new(),
        }
    }

    /// Runs the event loop, which handles inputs and timers, sends messages, and publishes changes.
    pub(crate) async fn run(mut self) {
        let (core, inbox) = (Arc::clone(&self.core), Arc::clone(&self.ends.inbox));
        let (phase, detection_time) = (self.machine.phase(), self.machine.detection_time());
        tracing::info!(local = %self.machine.own(), ?phase, ?detection_time, "membership started");
        loop {
            self.carry_out();
            self.halves.look(&core, &mut self.machine);
            self.one_cluster.look(&core, &mut self.machine);
            self.one_way.look(&core, &self.machine);
            let timer = self.timer();
            // The select is biased. Shutdown comes first. The end of an incarnation must be handled
            // before gossip from the next incarnation. Commands are rare. The timer comes last,
            // because queued input may resolve a timeout, but `keep_time` runs after every
            // iteration, so timers cannot starve.
            tokio::select! { biased;
                () = core.tasks.cancel.cancelled() => break,
                Some(event) = self.associations.next() => self.association(event),
                Some(command) = self.ends.commands.recv() => self.command(command),
                () = self.duties.done() => {}
                (node, pdus) = self.newcomers.met(&core) => {
                    let now = self.wake();
                    pdus.into_iter().for_each(|pdu| self.machine.handle_pdu(now, &node, pdu));
                }
                answer = self.halves.answered(&core) => answer.into_iter().for_each(|(halves, is_won)| {
                    self.machine.handle_halves(now(), halves, is_won);
                }),
                may_form = self.one_cluster.answered(&core) => may_form.into_iter().for_each(|id| {
                    self.machine.handle_may_form(now(), id);
                }),
                () = self.one_way.dialled(&core) => {}
                () = inbox.arrived() => self.read(),
                () = sleep_until(timer) => {}
            }
            self.keep_time();
            if self.renewal().is_some_and(|due| due <= now()) {
                self.renew().await;
            }
        }
    }

    /// Returns the current time, after letting the state machine check for a process pause.
    fn wake(&mut self) -> Instant {
        let now = now();
        self.machine.handle_wake(now);
        now
    }

    fn timer(&self) -> Option<Instant> {
        let timers = [
            self.machine.poll_timeout(),
            self.quarantines.poll_timeout(),
            self.renewal(),
            self.halves.poll_timeout(&self.machine),
            self.one_cluster.poll_timeout(&self.machine),
            self.one_way.poll_timeout(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns the time at which this node rejoins, if its membership has ended and the node is to
    /// rejoin.
    fn renewal(&self) -> Option<Instant> {
        let Phase::Stopped(cause) = self.machine.phase() else { return None };
        self.machine.poll_renewal().filter(|_| self.returns_after(cause))
    }

    /// Returns whether this node rejoins after its membership ends for the given cause.
    fn returns_after(&self, cause: StopCause) -> bool {
        let core = &self.core;
        let rejoins =
            cause != StopCause::Left && core.settings.cluster.when_downed == WhenDowned::Rejoin;
        let is_open = !core.directory.is_closing() && !core.tasks.closing.is_cancelled();
        (cause == StopCause::Merged || rejoins) && !self.stays_out && is_open
    }

    /// Rejoins as a new incarnation, by resetting first all links and then the membership.
    async fn renew(&mut self) {
        self.quarantines =
            PendingQuarantines::new(self.core.settings.cluster.quarantine_left_after);
        self.heard.clear();
        self.is_given_up = false;
        let own = self.core.renew().await;
        tracing::info!(%own, "beginning anew");
        self.machine.handle_renewal(now(), own);
    }

    /// Returns whether this node's membership has ended, or is about to end because the node is
    /// `Down`.
    fn is_over(&self) -> bool {
        let own = self.machine.gossip().member(self.machine.own());
        matches!(self.machine.phase(), Phase::Stopped(_))
            || own.is_some_and(|own| own.status() == MemberStatus::Down)
    }

    /// Returns whether this node is shutting down without having joined a cluster.
    fn is_ending(&self) -> bool {
        self.stays_out && self.machine.phase() == Phase::Idle
    }

    /// Processes up to `READ_AT_ONCE` PDUs from the inbox.
    fn read(&mut self) {
        for _ in 0..READ_AT_ONCE {
            let Some((from, bytes)) = self.ends.inbox.take() else { return };
            match pdu::decode(&bytes) {
                Ok(pdu) => {
                    self.found(&from, &pdu);
                    let is_member = self.machine.gossip().contains(&from);
                    let pdu = match is_member {
                        true => Some(pdu),
                        false => self.newcomers.receive(&self.core, &from, (pdu, bytes.len())),
                    };
                    if let Some(pdu) = pdu {
                        self.hear(&from, pdu);
                    }
                }
                Err(error) => {
                    if let Some(held_back) = self.core.log.admit_once(format!("gossip {from}")) {
                        tracing::warn!(peer = %from, %error, held_back, "gossip that cannot be read");
                    }
                }
            }
        }
    }

    /// Passes a PDU to the state machine. If the PDU ends this node's membership and comes from a
    /// member that stays in the cluster, the cluster evidently knows of the end.
    fn hear(&mut self, from: &UniqueAddress, pdu: MembershipPdu) {
        let was_over = self.is_over();
        let now = self.wake();
        self.machine.handle_pdu(now, from, pdu);
        if was_over || !self.is_over() {
            return;
        }
        let stays = |node: &Member| !node.status().is_ending();
        self.is_given_up |= self.machine.gossip().member(from).is_some_and(stays);
        if !matches!(self.machine.phase(), Phase::Stopped(StopCause::Left | StopCause::Merged)) {
            tracing::info!(%from, "this node has heard of its end; the node that decided logs why");
        }
    }

    /// Handles a join request to a node without seeds.
    ///
    /// If the requester is in no cluster and this node knows of no cluster, this node forms a
    /// cluster. If the requester is a member that is probing for other clusters, this node joins
    /// the requester's cluster, and forms its own only if that cluster does not answer.
    fn found(&mut self, peer: &UniqueAddress, pdu: &MembershipPdu) {
        let MembershipPdu::InitJoin { from, cluster, .. } = pdu else { return };
        if from != peer || self.founding == Founding::Never || self.is_ending() {
            return;
        }
        let own = self.core.address();
        let joined = match (self.machine.phase(), cluster) {
            (Phase::Idle, None) => self.machine.handle_join(now(), vec![own.clone()]),
            (Phase::Idle, Some(_)) => {
                self.told_by = Some(from.address().clone());
                self.machine.handle_join(now(), vec![from.address().clone()])
            }
            (Phase::Joining, None) => {
                if let Some(told_by) = self.told_by.take() {
                    self.machine.handle_seeds(now(), vec![own.clone(), told_by], Vec::new());
                }
                Ok(())
            }
            _ => Ok(()),
        };
        if let Err(error) = joined {
            log_error(&error, "not taking part in a cluster");
        }
    }

    /// Handles the state machine's timeout if it is due, after reporting recent traffic from peers.
    /// Also applies the quarantines that are due.
    fn keep_time(&mut self) {
        let now = self.wake();
        // The warning comes first, because a join attempt that is about to time out is more
        // informative than the next attempt.
        if self.search.is_due(now, self.machine.phase() == Phase::Joining) {
            let explanation = self.explain().to_string().replace('\n', "; ");
            let code = Code::NodeNotJoined;
            tracing::warn!(%code, %explanation, "this node has not found its cluster yet");
        }
        if self.machine.poll_timeout().is_some_and(|due| due <= now) {
            self.note_traffic();
            if self.machine.phase() == Phase::Joining {
                self.note_proof(now);
            }
            self.machine.handle_timeout(now);
        }
        let core = &self.core;
        let is_awaited = |node: &UniqueAddress| {
            let is_awaited = |peer: &Peer| peer.view().up_since.is_some() && peer.asks.len() > 0;
            core.peers.get(node.address()).is_some_and(|peer| is_awaited(&peer))
        };
        while let Some(removed) = self.quarantines.poll(now, is_awaited) {
            self.quarantine(&removed);
        }
    }
}

fn warn(words: &dyn std::fmt::Display) {
    tracing::warn!("{words}");
}

/// The maximum number of PDUs processed before the timers are checked.
const READ_AT_ONCE: usize = 64;
