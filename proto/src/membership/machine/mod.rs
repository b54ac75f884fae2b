//! Membership state machine: [`Membership`] combines the parts of the protocol for a single node.
//!
//! The machine performs no I/O, reads no clock, and derives its randomness from a seed. A task of
//! the node (the driver) passes in received PDUs and the current time. The driver then polls for
//! outgoing PDUs and events until the `poll` methods return `None`, and for the next timeout.
//!
//! ```text
//!            handle_join             Welcome, or it forms a cluster         own status Exiting
//!   Idle ───────────────▶ Joining ─────────────────────────▶ Member ──────────────────────▶ Exiting
//!                                     own status Down, or ─────┴── removed by the others       │ handle_exit_done
//!                                                              ▼                               ▼
//!                                          Stopped(Downed | Removed | Merged)            Stopped(Left)
//!                                                              │ handle_renewal, as another incarnation
//!                                                              ▼
//!                                                           Joining
//! ```
//!
//! | Module | Responsibility |
//! |---|---|
//! | `joining` | Joining a cluster and admitting other nodes |
//! | `gossiping` | Spreading the cluster state |
//! | `watching` | Turning missed heartbeats into reachability reports |
//! | `leading` | Leader actions |
//! | `downing` | Downing members |
//! | `overruling` | The consequences of manual downing |
//! | `ending` | Ending this node's membership |
//! | `renewing` | Rejoining as a new incarnation |
//! | `reuniting` | Merging two clusters |
//! | `islands` | Tracking other clusters |
//! | `events` | Deriving events for subscribers |
//! | `outsiders` | Tracking missing and refused nodes |
//! | `acquaintances` | Tracking peers that only exchange messages with this node |
//! | `reporting` | Snapshots and explanations |
//! | `trust` | Deciding which senders are accepted |
//! | `interface` | Input and output types |
//!
//! # Invariants
//!
//! 1. A PDU is accepted only from the peer named as its sender, and only if the peer is allowed to
//!    send such a PDU (see `trust`).
//! 2. Each change of the state increments the vector clock once. `settle` then derives all
//!    consequences of the change.
//! 3. The machine draws no conclusion from silence until the pending input has been processed and a
//!    process pause has been ruled out. Downing therefore decides only in `handle_timeout`, after
//!    the heartbeats.
//! 4. If this node has stopped, or the peer was removed or belongs to another cluster, the reply
//!    states only this fact, at most once per gossip round.

mod authorization;
mod bootstrap;
mod cluster_merge;
mod data_centres;
mod downing;
mod events;
mod failure_detection;
mod gossip;
mod interface;
mod join_commands;
mod joining;
mod leader_actions;
mod manual_down;
mod non_member_diagnostics;
mod other_clusters;
mod peer_discovery;
mod probation;
mod rejoin;
mod reporting;
mod seed_resolution;
mod termination;

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use litemap::LiteMap;

use self::cluster_merge::Pledges;
use self::events::ReportedState;
pub use self::interface::{JoinError, MAX_SEEDS, Phase, RequestError, Setup, Transmit};
use self::other_clusters::KnownIsland;
use self::peer_discovery::Acquaintances;
use self::termination::OwnEnd;
use super::card::Card;
use super::cluster_id::ClusterId;
use super::convergence::Perspective;
use super::downing::{Downing, View, ViewMember};
use super::event::{ClusterEvent, JoinRefusal};
use super::gossip::{Gossip, OwnMark, RemovalTime};
use super::heartbeat::{Heartbeats, Signal};
use super::join::Joiner;
use super::member::{Member, MemberStatus};
use super::non_members::Strangers;
use super::pdu::{Beat, MembershipPdu, SharedSettings};
use super::profile::Profile;
use super::refusals::{Refusals, RefusedPdu};
use super::send_queue::{PendingSend, SendQueue};
use super::settings::{ClusterSettings, ClusterSettingsError};
use super::state::ClusterState;
use super::tombstone_expiry::Removals;
use crate::address::{Address, UniqueAddress};

/// The membership state machine of a single node.
///
/// ```
/// use std::time::{Duration, Instant};
/// use tellwire::membership::downing::KeepMajority;
/// use tellwire::membership::gossip::RemovalTime;
/// use tellwire::membership::profile::Profile;
/// use tellwire::membership::{ClusterEvent, ClusterSettings, Membership, Phase, Setup};
///
/// let now = Instant::now();
/// let own: tellwire::UniqueAddress = "mem://Chat@ada:1#0123456789abcdef".parse()?;
/// let seeds = vec![own.address().clone()];
/// let mut node = Membership::new(Setup {
///     own,
///     profile: Profile::default(),
///     settings: ClusterSettings::default(),
///     strategy: Box::new(KeepMajority::default()),
///     seed: 7,
///     started: (now, RemovalTime::since_1970(Duration::from_secs(1_800_000_000))),
/// })?;
/// node.handle_join(now, seeds)?;
/// assert_eq!(node.phase(), Phase::Member);
/// assert!(matches!(node.poll_event(), Some(ClusterEvent::Up(_))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Membership {
    own: UniqueAddress,
    profile: Arc<Profile>,
    settings: ClusterSettings,
    /// The settings that must be equal on all members.
    shared: SharedSettings,
    started: (Instant, RemovalTime),
    rng: fastrand::Rng,
    phase: Phase,
    cluster: Option<ClusterId>,
    /// When this node became a member.
    joined_at: Option<Instant>,
    gossip: Gossip,
    removals: Removals,
    /// The members as of the latest version that all relevant members have seen.
    agreed: Arc<LiteMap<UniqueAddress, Member>>,
    /// The members known to have terminated or to have finished their handoff.
    ended: BTreeSet<UniqueAddress>,
    /// The `Down` members, each with the set of members that were unreachable when this node
    /// learned of the downing.
    late_losses: LiteMap<UniqueAddress, Arc<BTreeSet<UniqueAddress>>>,
    /// The `Down` members that lost a downing decision against this side. While this node is in no
    /// cluster, the list refers to its former cluster.
    outvoted: Vec<UniqueAddress>,
    /// The members that may still be running without knowing that they were downed, for example
    /// manually. Each entry has the time at which the strategy would have decided.
    unwarned: LiteMap<UniqueAddress, Instant>,
    /// For an `Exiting` node: the time since which some remaining members have been unreachable,
    /// and whether they may be the surviving side.
    out_of_reach: Option<(Instant, bool)>,
    /// Whether the state has changed and `settle` has yet to derive the consequences.
    is_changed: bool,
    exiting_confirmed: BTreeSet<UniqueAddress>,
    joiner: Joiner,
    heartbeats: Heartbeats,
    downing: Downing,
    /// Whether the state has changed since `downing` last received a view.
    is_view_stale: bool,
    rounds: Rounds,
    /// The time since which this node has been the leader without convergence.
    unconverged_since: Option<Instant>,
    ending: OwnEnd,
    /// The other clusters that have been reported to subscribers.
    islands: LiteMap<ClusterId, KnownIsland>,
    /// The refused joiners, possibly including this node, each with the refusing member and the
    /// reason.
    refused: LiteMap<UniqueAddress, (UniqueAddress, JoinRefusal)>,
    /// When the member recorded in `refused` last refused this node.
    refused_at: Option<Instant>,
    /// The nodes that this member refuses because of their settings, each with its latest request.
    turned_away: LiteMap<Address, non_member_diagnostics::TurnedAway>,
    pledges: Pledges,
    strangers: Strangers,
    acquaintances: Acquaintances,
    /// The cluster into which this node's cluster has dissolved.
    destination: Option<Card>,
    /// When this node should rejoin, if its membership has ended.
    renewal_at: Option<Instant>,
    /// The number of consecutive short-lived memberships, which determines the rejoin backoff.
    futile_returns: u32,
    /// The view of the former cluster at the time this node's membership ended.
    former: Option<View>,
    /// The views of the former cluster's data centres that decide independently, in addition to
    /// `former`.
    former_centres: Vec<View>,
    /// Whether the former cluster is known only from a members file written by an earlier process.
    is_former_remembered: bool,
    /// The members of the former cluster that were downed while others were unreachable.
    former_losses: Vec<rejoin::LateLoss>,
    /// The members that were leaving the former cluster and are not known to have finished.
    former_leavers: Vec<ViewMember>,
    /// When a member of another data centre was last downed or removed.
    far_loss_at: Option<Instant>,
    /// The time since which enough former members have been present to form a cluster without the
    /// rest.
    can_form_since: Option<Instant>,
    /// How long after `can_form_since` this node waits for another node to form the cluster.
    turn: Duration,
    /// The basis on which this node formed a cluster to replace its former cluster.
    claim: Option<rejoin::Claim>,
    /// The first heartbeat round after a process pause long enough for this node to have been
    /// removed. Cleared once enough members have answered.
    ///
    /// Replies to earlier rounds prove nothing, because they may have been queued during the pause.
    /// A few replies are not enough either, because other members may have been paused at the same
    /// time.
    woke_in: Option<u64>,
    /// The members found to be replaced by a new incarnation while the replies to `woke_in` may
    /// still be in flight. Downing them is deferred.
    replaced: Vec<UniqueAddress>,
    /// The former members that have shut down gracefully since this node's membership ended.
    departed: Vec<Address>,
    /// The description of the latest local decision, until `poll_decided` takes it.
    decided: Option<String>,
    /// Whether a seed was found in a cluster that is kept apart, and the driver has yet to be told.
    is_order_futile: bool,
    probation: probation::Probation,
    /// Whether this node needs the driver's permission to form its first cluster.
    asks_first: bool,
    /// The cluster that this node will form once the driver gives permission.
    forming: Option<(ClusterId, Option<rejoin::Claim>)>,
    /// The addresses of lost members, which are probed for other clusters.
    lost: VecDeque<Address>,
    /// The seeds that are or were in the same cluster as this node.
    met_seeds: BTreeSet<Address>,
    /// The peers recently told that they or this node are not members. Used to rate-limit such
    /// notices.
    warned: LiteMap<UniqueAddress, Instant>,
    send_queue: SendQueue,
    reported: ReportedState,
    events: VecDeque<ClusterEvent>,
    refusals: Refusals,
    snapshot: OnceLock<ClusterState>,
}

/// The due times of the periodic rounds. All are `None` while this node is not a member.
#[derive(Debug, Default)]
struct Rounds {
    gossip: Option<Instant>,
    /// The delay with which the latest gossip round ran.
    late_by: Duration,
    leader: Option<Instant>,
    probe: Option<Instant>,
}

impl Membership {
    /// Creates the state machine for a node that does not belong to a cluster yet.
    ///
    /// # Errors
    /// Returns [`ClusterSettingsError`] if a setting is out of range.
    pub fn new(setup: Setup) -> Result<Self, ClusterSettingsError> {
        let Setup { own, profile, settings, strategy, seed, started } = setup;
        settings.check()?;
        let heartbeat = settings.heartbeat.clone();
        let detector = settings.detector.detector(heartbeat.interval);
        let mut profile = profile.marked();
        if settings.islands == super::settings::Islands::KeepApart {
            profile.mark_apart();
        }
        Ok(Self {
            profile: Arc::new(profile),
            shared: settings.shared(&*strategy),
            started,
            rng: fastrand::Rng::with_seed(seed),
            phase: Phase::Idle,
            cluster: None,
            joined_at: None,
            gossip: Gossip::default(),
            removals: Removals::default(),
            agreed: Arc::default(),
            ended: BTreeSet::new(),
            late_losses: LiteMap::new(),
            outvoted: Vec::new(),
            unwarned: LiteMap::new(),
            out_of_reach: None,
            is_changed: false,
            exiting_confirmed: BTreeSet::new(),
            joiner: Joiner::new(own.address().clone(), settings.join.clone()),
            heartbeats: Heartbeats::new(own.clone(), heartbeat, detector),
            downing: Downing::new(strategy, settings.downing.clone()),
            is_view_stale: false,
            rounds: Rounds::default(),
            unconverged_since: None,
            ending: OwnEnd::default(),
            islands: LiteMap::new(),
            refused: LiteMap::new(),
            refused_at: None,
            turned_away: LiteMap::new(),
            pledges: Pledges::default(),
            strangers: Strangers::default(),
            acquaintances: Acquaintances::default(),
            destination: None,
            renewal_at: None,
            futile_returns: 0,
            former: None,
            is_former_remembered: false,
            former_losses: Vec::new(),
            far_loss_at: None,
            former_centres: Vec::new(),
            former_leavers: Vec::new(),
            can_form_since: None,
            turn: Duration::ZERO,
            claim: None,
            woke_in: None,
            replaced: Vec::new(),
            departed: Vec::new(),
            decided: None,
            is_order_futile: false,
            probation: probation::Probation::default(),
            asks_first: false,
            forming: None,
            lost: VecDeque::new(),
            met_seeds: BTreeSet::new(),
            warned: LiteMap::new(),
            send_queue: SendQueue::new(settings.max_queued),
            reported: ReportedState::default(),
            events: VecDeque::new(),
            refusals: Refusals::default(),
            snapshot: OnceLock::new(),
            own,
            settings,
        })
    }

    /// Processes a received PDU. `from` is the peer's identity as established by the association's
    /// handshake.
    pub fn handle_pdu(&mut self, now: Instant, from: &UniqueAddress, pdu: MembershipPdu) {
        match self.check_peer(from, &pdu) {
            Ok(()) => self.take(now, pdu.bounded()),
            Err(why) => self.refusals.note(why),
        }
        self.settle(now);
    }

    /// Records the arrival of any frame from the peer, which counts as a sign of life.
    ///
    /// Members that are `Down` or `Exiting`, or have confirmed their exit, are judged by heartbeats
    /// alone. Such a node may keep sending other traffic after its membership has ended.
    pub fn handle_traffic(&mut self, now: Instant, from: &UniqueAddress) {
        match self.gossip.member(from).map(Member::status) {
            Some(status) if status.is_ending() || self.exiting_confirmed.contains(from) => {}
            Some(_) => self.heartbeats.handle_traffic(now, from),
            None => {
                self.meet_successor(now, from);
                self.meet(now, from);
            }
        }
    }

    /// Records that a new incarnation has completed a handshake from the address of `node`, which
    /// proves that `node` is dead. Immediately asks the new incarnation whether it belongs to a
    /// cluster.
    pub fn handle_replaced(&mut self, now: Instant, node: &UniqueAddress) {
        self.unwarned.remove(node);
        if self.is_member() && self.gossip.contains(node) {
            self.await_successor(now, node);
            self.down_replaced(node);
            self.ask_stranger(node.address().clone());
            self.settle(now);
        }
    }

    /// Records that this node has quarantined the incarnation `node`, making `node` permanently
    /// unreachable.
    pub fn handle_fenced(&mut self, now: Instant, node: &UniqueAddress) {
        if self.is_member() {
            self.terminate(node);
            self.settle(now);
        }
    }

    /// Runs all timers that are due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.joiner.handle_timeout(now);
        if self.is_member() {
            self.heartbeats.handle_timeout(now);
            self.take_findings(now);
            self.settle(now);
            self.refresh_downing_view(now);
            self.apply_verdict(now);
            self.lead_if_due(now);
            self.gossip_if_due(now);
            self.probe_if_due(now);
            self.greet_if_due(now);
        }
        self.settle(now);
    }

    /// Returns the next PDU to send, if any.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        while let Some(entry) = self.next_pending_send() {
            if let Some(transmit) = self.transmit_of(entry) {
                return Some(transmit);
            }
        }
        None
    }

    /// Returns the next cluster event, if any.
    pub fn poll_event(&mut self) -> Option<ClusterEvent> {
        self.events.pop_front()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout), unless other input arrives
    /// first.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let joiner = self.joiner.poll_timeout();
        if !self.is_member() {
            return joiner;
        }
        let Rounds { gossip, leader, probe, late_by: _ } = self.rounds;
        // Ignore the downing timer while this node may not decide, or the timer would stay due
        // forever.
        let decision = self.downing.poll_timeout().filter(|_| self.may_decide());
        let machines = [joiner, self.heartbeats.poll_timeout(), decision];
        machines.into_iter().chain([gossip, leader, probe]).flatten().min()
    }

    /// Returns this node's address and incarnation.
    #[must_use]
    pub fn own(&self) -> &UniqueAddress {
        &self.own
    }

    /// Returns the current phase of this node's membership.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the cluster that this node belongs to, or belonged to before its membership ended.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns the local cluster state, which this node gossips to other members.
    #[must_use]
    pub fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// Returns the longest expected time from a crash to the unreachability report, assuming
    /// regular heartbeats.
    #[must_use]
    pub fn detection_time(&self) -> Duration {
        let interval = self.settings.heartbeat.interval;
        self.settings.detector.detection_time(interval).saturating_add(interval)
    }

    /// Returns the earliest time at which other members may have downed this node, if this node is
    /// on a losing side.
    #[must_use]
    pub fn gives_way_at(&self) -> Option<Instant> {
        let at = self.downing.gives_way_at().or(self.leaver_gives_way_at())?;
        at.checked_sub(self.heartbeats.head_start()).or(Some(at))
    }

    /// Returns the counts of refused PDUs, by reason.
    #[must_use]
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Returns the number of PDUs dropped because the send queue was full.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.send_queue.dropped()
    }

    fn take(&mut self, now: Instant, pdu: MembershipPdu) {
        if let Phase::Stopped(cause) = self.phase {
            self.answer_stopped(now, &pdu, cause);
        } else if self.cluster.is_none() {
            if matches!(&pdu, MembershipPdu::Heartbeat(beat) if beat.is_proof()) {
                // Only a member can answer a membership challenge.
                return;
            }
            self.note_refusing(now, &pdu);
            self.take_as_non_member(now, pdu);
        } else if pdu.fence().is_some_and(|cluster| self.cluster != Some(cluster)) {
            self.answer_other_cluster(now, &pdu);
        } else {
            self.weigh(now, pdu);
        }
    }

    fn check_peer(&self, from: &UniqueAddress, pdu: &MembershipPdu) -> Result<(), RefusedPdu> {
        if pdu.sender() != from || *from == self.own {
            return Err(RefusedPdu::Impostor);
        }
        if from.address().system() != self.own.address().system() {
            return Err(RefusedPdu::OtherSystem);
        }
        if from.address().is_nowhere() {
            return Err(RefusedPdu::Client);
        }
        Ok(())
    }

    /// Dispatches a PDU that has passed the sender checks in `trust`.
    fn take_as_member(&mut self, now: Instant, pdu: MembershipPdu) {
        match pdu {
            MembershipPdu::InitJoin { from, cluster, settings } => {
                self.take_question(now, &from, cluster, &settings);
            }
            MembershipPdu::InitJoinAck { from, cluster, admission } => {
                if !self.take_objection(now, &from, (cluster, &admission)) {
                    self.take_ack_as_member(now, &from, cluster, &admission);
                }
            }
            // A probed seed is not in any cluster, which needs no action.
            MembershipPdu::InitJoinNack { .. } => {}
            MembershipPdu::Join { from, profile, .. } => self.let_in(now, &from, profile),
            MembershipPdu::Welcome { .. } => self.refusals.note(RefusedPdu::Unasked),
            MembershipPdu::Status(status) => self.take_status(now, &status),
            MembershipPdu::Gossip(envelope) => self.take_state(now, envelope),
            MembershipPdu::Heartbeat(beat) => self.take_beat(now, &beat),
            MembershipPdu::HeartbeatReply(beat) if beat.is_proof() => self.take_proof(now, &beat),
            MembershipPdu::HeartbeatReply(Beat { from, sequence, .. }) => {
                self.heartbeats.handle_answer(now, &from, sequence);
                self.take_findings(now);
                self.weigh_offer(now);
            }
            MembershipPdu::Leave { node } => self.withdraw_join(&node),
            MembershipPdu::ExitingConfirmed { node } => self.confirm_exit(node),
            MembershipPdu::Card { from, card } => self.take_card(now, &from, card),
            // The rejoining node will send its own request once it discovers this cluster.
            MembershipPdu::Returning { .. } => {}
            MembershipPdu::Offer { from, to, card, removed } => {
                self.take_offer(now, cluster_merge::Offer { from, to, card, removed });
            }
            MembershipPdu::Promise { to, card, .. } => self.take_promise(now, to, card),
            MembershipPdu::Move { into, .. } => self.take_move(now, into),
        }
    }

    /// Derives the consequences of state changes, repeating until no further change occurs.
    fn settle(&mut self, now: Instant) {
        self.take_join_steps(now);
        self.stop_if_exit_is_seen(now);
        // A reply from a member in `unheard` does not change the gossip, so always check again.
        self.is_changed |= !self.reported.unheard.is_empty();
        while std::mem::take(&mut self.is_changed) {
            self.snapshot = OnceLock::new();
            self.remove_clients();
            self.note_removals(now);
            self.note_agreement();
            self.note_warned();
            self.note_far_losses(now);
            self.end_probations(now);
            self.report_changes(now);
            self.follow_own_status(now);
            self.take_findings(now);
            self.stop_if_exit_is_seen(now);
        }
        self.report_stop();
    }

    /// Increments the vector clock after a local change.
    fn stamp(&mut self) {
        self.gossip.stamp(&self.own, self.mark());
        self.is_changed = true;
    }

    /// Returns whether this node marks its state as seen. An `Exiting` node withholds the mark
    /// until its handoff is complete.
    fn mark(&self) -> OwnMark {
        match self.own_status() {
            Some(MemberStatus::Exiting) if self.ending.duties_done_at.is_none() => {
                OwnMark::Withhold
            }
            _ => OwnMark::Give,
        }
    }

    fn own_status(&self) -> Option<MemberStatus> {
        self.gossip.member(&self.own).map(Member::status)
    }

    /// Returns whether this node is a member and has not stopped.
    fn is_member(&self) -> bool {
        matches!(self.phase, Phase::Member | Phase::Exiting)
    }

    fn view(&self) -> Perspective<'_> {
        Perspective {
            gossip: &self.gossip,
            own: &self.own,
            data_centre: self.profile.data_centre(),
            exiting_confirmed: &self.exiting_confirmed,
        }
    }

    /// Converts `now` to the wall-clock timestamp used for tombstones.
    fn removal_time(&self, now: Instant) -> RemovalTime {
        let (at, time) = self.started;
        time.plus(now.saturating_duration_since(at))
    }

    fn next_pending_send(&mut self) -> Option<PendingSend> {
        // Send heartbeats first: they are small, and a late heartbeat looks like a crash.
        let signal = self.cluster.and_then(|cluster| {
            let signal = self.heartbeats.poll_signal()?;
            let beat = |sequence| Beat { from: self.own.clone(), cluster, sequence };
            Some(match signal {
                Signal::Beat { to, sequence } => (to, MembershipPdu::Heartbeat(beat(sequence))),
                Signal::Answer { to, sequence } => {
                    (to, MembershipPdu::HeartbeatReply(beat(sequence)))
                }
            })
        });
        match signal {
            Some((to, pdu)) => Some(PendingSend::Pdu(to.address().clone(), pdu)),
            None => self.send_queue.pop(),
        }
    }
}

#[cfg(test)]
mod tests;
