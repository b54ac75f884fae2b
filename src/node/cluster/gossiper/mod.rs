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

use std::sync::Arc;
use std::time::Instant;

use crate::address::{Address, UniqueAddress};
use crate::deterministic::HashMap;
use crate::membership::event::StopCause;
use crate::membership::machine::{Membership, Phase};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::{self, MembershipPdu};
use crate::membership::succession_pdu::SuccessionPdu;
use crate::node::clock::{now, sleep_until};
use crate::node::cluster::TaskChannels;
use crate::node::cluster::address_check::PendingJoiners;
use crate::node::cluster::database_leases::{Answer, DatabaseLeases, Outlook};
use crate::node::cluster::dial_back::DialBackCheck;
use crate::node::cluster::failover::FailoverDriver;
use crate::node::cluster::formation_lease::FormationGuard;
use crate::node::cluster::join_diagnostics::ReportSchedule;
use crate::node::cluster::leaving::PendingWork;
use crate::node::cluster::quarantine::PendingQuarantines;
use crate::node::cluster::recently_removed::RecentlyRemoved;
use crate::node::cluster::redial::Redial;
use crate::node::cluster::tie_break::TieBreaker;
use crate::node::core::Core;
use crate::node::observers::{EventStream, log_error};
use crate::node::peer::Peer;
use crate::settings::WhenDowned;

/// Drives the membership of a node until the node stops.
pub(crate) struct Gossiper {
    core: Arc<Core>,
    machine: Membership,
    channels: TaskChannels,
    /// The node's events, which report incarnations that have ended.
    events: EventStream,
    founding: Founding,
    /// The node that told this node about a cluster while this node knew of no cluster.
    introduced_by: Option<Address>,
    /// The removed members that are waiting to be quarantined.
    quarantines: PendingQuarantines,
    /// The time of the last traffic from each peer, as of the latest report to the state machine.
    last_traffic: HashMap<Address, Instant>,
    recently_removed: RecentlyRemoved,
    redial: Redial,
    report_schedule: ReportSchedule,
    pending_joiners: PendingJoiners,
    dial_back: DialBackCheck,
    pending_work: PendingWork,
    failover: FailoverDriver,
    tie_breaker: TieBreaker,
    formation_guard: FormationGuard,
    /// Present with a database URL.
    database_leases: Option<DatabaseLeases>,
    /// Whether this node was asked to leave or is shutting down, and so must not rejoin.
    stays_out: bool,
    /// Whether only this node's own configuration prevents the node from forming a cluster; see
    /// `is_ignored_by_all_seeds`.
    is_misconfigured: bool,
    /// Whether the cluster is known to have dropped this node, because the node learned of its end
    /// from a member.
    is_end_confirmed: bool,
    /// The encoding buffer for outgoing PDUs.
    buffer: Vec<u8>,
}

/// The inputs for creating a `Gossiper`.
pub(crate) struct GossiperParts {
    pub(crate) machine: Membership,
    pub(crate) channels: TaskChannels,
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
        let GossiperParts { machine, channels, founding } = parts;
        let events = core.observers.events();
        let quarantines = PendingQuarantines::new(core.settings.cluster.quarantine_left_after);
        let succession = || Arc::clone(&channels.succession);
        let handle = Arc::clone(&channels.failover);
        let failover = FailoverDriver::new(&core, handle, succession(), channels.view.subscribe());
        let tie_breaker = TieBreaker::new(&core, succession());
        let formation_guard = FormationGuard::new(&core, &machine);
        let database_leases = DatabaseLeases::new(&core, &machine);
        Self {
            core,
            machine,
            channels,
            events,
            founding,
            introduced_by: None,
            quarantines,
            last_traffic: HashMap::default(),
            recently_removed: RecentlyRemoved::default(),
            redial: Redial::default(),
            report_schedule: ReportSchedule::default(),
            pending_joiners: PendingJoiners::default(),
            dial_back: DialBackCheck::default(),
            pending_work: PendingWork::None,
            failover,
            tie_breaker,
            formation_guard,
            database_leases,
            stays_out: false,
            is_misconfigured: false,
            is_end_confirmed: false,
            buffer: Vec::new(),
        }
    }

    /// Runs the event loop, which handles inputs and timers, sends messages, and publishes changes.
    pub(crate) async fn run(mut self) {
        let core = Arc::clone(&self.core);
        let inbox = Arc::clone(&self.channels.inbox);
        let succession = Arc::clone(&self.channels.succession);
        let mut recorded = self.channels.failover.watch_recorded();
        let phase = self.machine.phase();
        let detection_time = self.machine.detection_time();
        tracing::info!(local = %self.machine.own(), ?phase, ?detection_time, "membership started");
        loop {
            // The guard goes first, so that a succeeded cluster sends no promise to merge.
            self.formation_guard.poll(&core, &mut self.machine, &self.failover);
            self.poll_database_leases(None);
            self.flush_output();
            self.tie_breaker.poll(&core, &mut self.machine);
            self.failover.set_cluster_lease(self.formation_guard.cluster_lease(&self.machine));
            self.dial_back.poll(&core, &self.machine);
            let deadline = self.next_deadline();
            // The select is biased. Shutdown comes first, and then failover, because leases are
            // short. The end of an incarnation must be handled before gossip from the next
            // incarnation. Commands are rare. The timer comes last, because queued input may
            // resolve a timeout, but `handle_timers` runs after every iteration, so timers cannot
            // starve.
            tokio::select! { biased;
                () = core.tasks.cancel.cancelled() => break,
                () = self.failover.run(&mut self.machine) => self.failover.apply(&mut self.machine),
                answer = next_answer(&mut self.database_leases) => self.poll_database_leases(answer),
                Some(event) = self.events.next() => self.handle_node_event(event),
                Some(command) = self.channels.commands.recv() => self.handle_command(command),
                () = self.pending_work.done() => {}
                Ok(()) = recorded.changed() => {
                    let sets = recorded.borrow_and_update().clone().unwrap_or_default();
                    let now = self.wake();
                    self.machine.handle_recorded(now, sets);
                }
                (node, pdus) = self.pending_joiners.next_verified(&core) => {
                    let now = self.wake();
                    for pdu in pdus {
                        self.machine.handle_pdu(now, &node, pdu);
                    }
                }
                answer = self.tie_breaker.next_result(&core) => {
                    if let Some((halves, is_won)) = answer {
                        self.machine.handle_halves(now(), halves, is_won);
                    }
                }
                may_form = self.formation_guard.next_result(&core) => {
                    if let Some(id) = may_form.filter(|_| self.database_leases.is_none()) {
                        self.machine.handle_may_form(now(), id);
                    }
                }
                () = self.dial_back.finish_dial(&core) => {}
                () = inbox.arrived() => self.read_inbox(),
                () = succession.inbox.arrived() => self.read_succession_pdu(),
                () = sleep_until(deadline) => {}
            }
            self.handle_timers();
            if self.rejoin_at().is_some_and(|due| due <= now()) {
                self.rejoin().await;
            }
        }
    }

    /// Processes an answer about the leases in the database, and starts the requests that are due.
    fn poll_database_leases(&mut self, answer: Option<Answer>) {
        let outlook = self.outlook();
        let Some(leases) = &mut self.database_leases else { return };
        match answer {
            Some(answer) => {
                leases.handle_answer(answer, &mut self.machine, &mut self.failover, outlook);
            }
            None => leases.poll(&mut self.machine, &mut self.failover, outlook),
        }
    }

    fn outlook(&self) -> Outlook {
        let may_join = match self.machine.phase() {
            Phase::Joining => !self.stays_out,
            Phase::Stopped(cause) => self.rejoins_after(cause),
            _ => self.rejoins_after(StopCause::Downed),
        };
        let is_leaving = |own: &Member| own.status() == MemberStatus::Leaving;
        let is_leaving = self.stays_out
            || self.machine.phase() == Phase::Exiting
            || self.machine.gossip().member(self.machine.own()).is_some_and(is_leaving);
        let is_address_free = self.formation_guard.is_address_free(&self.machine);
        Outlook { may_form: may_join && is_address_free && !is_leaving, is_leaving }
    }

    /// Returns the current time, after letting the state machine check for a process pause.
    fn wake(&mut self) -> Instant {
        let now = now();
        self.machine.handle_wake(now);
        now
    }

    fn next_deadline(&self) -> Option<Instant> {
        let timers = [
            self.machine.poll_timeout(),
            self.quarantines.poll_timeout(),
            self.rejoin_at(),
            self.failover.stays_until(),
            self.tie_breaker.poll_timeout(&self.machine),
            self.formation_guard.poll_timeout(&self.machine, &self.failover),
            self.database_leases.as_ref().and_then(DatabaseLeases::poll_timeout),
            self.dial_back.poll_timeout(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns the time at which this node rejoins, if its membership has ended and the node is to
    /// rejoin.
    fn rejoin_at(&self) -> Option<Instant> {
        let Phase::Stopped(cause) = self.machine.phase() else { return None };
        self.machine.poll_renewal().filter(|_| self.rejoins_after(cause))
    }

    /// Returns whether this node rejoins after its membership ends for the given cause.
    fn rejoins_after(&self, cause: StopCause) -> bool {
        let core = &self.core;
        let rejoins =
            cause != StopCause::Left && core.settings.cluster.when_downed == WhenDowned::Rejoin;
        let is_open = !core.directory.is_closing() && !core.tasks.closing.is_cancelled();
        (cause == StopCause::Merged || rejoins) && !self.stays_out && is_open
    }

    /// Rejoins as a new incarnation, by resetting first all links and then the membership.
    async fn rejoin(&mut self) {
        self.quarantines =
            PendingQuarantines::new(self.core.settings.cluster.quarantine_left_after);
        self.last_traffic.clear();
        self.is_end_confirmed = false;
        let local = self.core.new_incarnation().await;
        tracing::info!(%local, "rejoining the cluster with a new UID");
        self.machine.handle_renewal(now(), local);
        self.failover.renew();
    }

    /// Returns whether this node's membership has ended, or is about to end because the node is
    /// `Down`.
    fn has_ended(&self) -> bool {
        let member = self.machine.gossip().member(self.machine.own());
        matches!(self.machine.phase(), Phase::Stopped(_))
            || member.is_some_and(|member| member.status() == MemberStatus::Down)
    }

    /// Returns whether this node is shutting down without having joined a cluster.
    fn is_stopping_unjoined(&self) -> bool {
        self.stays_out && self.machine.phase() == Phase::Idle
    }

    /// Processes up to `MAX_PDUS_PER_BATCH` PDUs from the inbox.
    fn read_inbox(&mut self) {
        for _ in 0..MAX_PDUS_PER_BATCH {
            let Some((from, bytes)) = self.channels.inbox.pop() else { return };
            match pdu::decode(&bytes) {
                Ok(pdu) => {
                    self.handle_init_join(&from, &pdu);
                    let is_member = self.machine.gossip().contains(&from);
                    let pdu = if is_member {
                        Some(pdu)
                    } else {
                        self.pending_joiners.receive(&self.core, &from, pdu, bytes.len())
                    };
                    if let Some(pdu) = pdu {
                        self.handle_pdu(&from, pdu);
                    }
                }
                Err(error) => {
                    if let Some(held_back) = self.core.log.admit_once(format!("gossip {from}")) {
                        tracing::warn!(peer = %from, %error, held_back, "cannot decode gossip");
                    }
                }
            }
        }
    }

    fn read_succession_pdu(&mut self) {
        let succession = &self.channels.succession;
        let Some((from, bytes)) = succession.inbox.pop() else { return };
        match SuccessionPdu::decode(&bytes) {
            Some(SuccessionPdu::BreakTie { request, name, holder }) => {
                let from = from.address().clone();
                succession.handle_tie_request(&self.core, from, request, (name, holder));
            }
            Some(SuccessionPdu::TieResult { request, is_won }) => {
                succession.handle_tie_result(request, is_won);
            }
            Some(SuccessionPdu::Losses) | None => {
                tracing::debug!(peer = %from, "unknown message about succession dropped");
            }
        }
    }

    /// Passes a PDU to the state machine. If the PDU ends this node's membership and comes from a
    /// member that stays in the cluster, the cluster evidently knows of the end.
    fn handle_pdu(&mut self, from: &UniqueAddress, pdu: MembershipPdu) {
        let had_ended = self.has_ended();
        let now = self.wake();
        self.machine.handle_pdu(now, from, pdu);
        if had_ended || !self.has_ended() {
            return;
        }
        let stays = |node: &Member| !node.status().is_ending();
        self.is_end_confirmed |= self.machine.gossip().member(from).is_some_and(stays);
        if !matches!(self.machine.phase(), Phase::Stopped(StopCause::Left | StopCause::Merged)) {
            tracing::info!(
                %from,
                "this node learned that its membership has ended; the node that decided logs the \
                 reason"
            );
        }
    }

    /// Handles a join request to a node without seeds.
    ///
    /// If the requester is in no cluster and this node knows of no cluster, this node forms a
    /// cluster. If the requester is a member that is probing for other clusters, this node joins
    /// the requester's cluster, and forms its own only if that cluster does not answer.
    fn handle_init_join(&mut self, peer: &UniqueAddress, pdu: &MembershipPdu) {
        let MembershipPdu::InitJoin { from, cluster, .. } = pdu else { return };
        if from != peer || self.founding == Founding::Never || self.is_stopping_unjoined() {
            return;
        }
        let local = self.core.address();
        let joined = match (self.machine.phase(), cluster) {
            (Phase::Idle, None) => self.machine.handle_join(now(), vec![local.clone()]),
            (Phase::Idle, Some(_)) => {
                self.introduced_by = Some(from.address().clone());
                self.machine.handle_join(now(), vec![from.address().clone()])
            }
            (Phase::Joining, None) => {
                if let Some(introduced_by) = self.introduced_by.take() {
                    self.machine.handle_seeds(
                        now(),
                        vec![local.clone(), introduced_by],
                        Vec::new(),
                    );
                }
                Ok(())
            }
            _ => Ok(()),
        };
        if let Err(error) = joined {
            log_error(&error, "cannot form or join a cluster");
        }
    }

    /// Handles the state machine's timeout if it is due, after reporting recent traffic from peers.
    /// Also applies the quarantines that are due.
    fn handle_timers(&mut self) {
        let now = self.wake();
        self.report_dial_results();
        // The warning comes first, because a join attempt that is about to time out is more
        // informative than the next attempt.
        self.log_stalled_search(now);
        if self.machine.poll_timeout().is_some_and(|due| due <= now) {
            self.report_traffic();
            if self.machine.phase() == Phase::Joining {
                self.update_authentication(now);
            }
            self.machine.handle_timeout(now);
        }
        let core = &self.core;
        let has_pending_asks = |node: &UniqueAddress| {
            let has_pending_asks =
                |peer: &Peer| peer.view().link.up_since.is_some() && peer.asks.len() > 0;
            core.peers.get(node.address()).is_some_and(|peer| has_pending_asks(&peer))
        };
        while let Some(removed) = self.quarantines.poll(now, has_pending_asks) {
            self.quarantine(&removed);
        }
    }
}

/// Waits for the next answer about the leases in the database. Cancel safe.
async fn next_answer(leases: &mut Option<DatabaseLeases>) -> Option<Answer> {
    match leases {
        Some(leases) => leases.next_answer().await,
        None => std::future::pending().await,
    }
}

fn warn(message: &dyn std::fmt::Display) {
    tracing::warn!("{message}");
}

/// The maximum number of PDUs processed before the timers are checked.
const MAX_PDUS_PER_BATCH: usize = 64;
