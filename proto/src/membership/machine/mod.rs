//! Membership state machine: [`Membership`] combines the parts of the protocol for a single node.
//!
//! The machine performs no I/O, reads no clock, and derives its randomness from a seed. A task of
//! the node (the driver) passes in received PDUs and the current time. The driver then polls for
//! outgoing PDUs and events until the `poll` methods return `None`, and for the next timeout.
//!
//! ```text
//!         handle_join           Welcome, or formation           status Exiting
//!   Idle ────────────▶ Joining ──────────────────────▶ Member ────────────────▶ Exiting
//!                                                        │                         │
//!                             downed, removed or merged  │       handle_exit_done  │
//!                                                        ▼                         ▼
//!                                       Stopped(Downed | Removed | Merged)   Stopped(Left)
//!                                                        │
//!                                                        │  handle_renewal, as a new incarnation
//!                                                        ▼
//!                                                     Joining
//! ```
//!
//! | Module | Responsibility |
//! |---|---|
//! | `join_commands` | Seeds and join commands |
//! | `joining` | Joining a cluster and admitting other nodes |
//! | `first_seed` | Keeping a restarted first seed from running work in a second cluster |
//! | `probation` | Delaying the admission of nodes in a crash loop |
//! | `gossip` | Spreading the cluster state |
//! | `failure_detection` | Turning missed heartbeats into reachability reports |
//! | `leader_actions` | Promoting and removing members, and processing leave requests |
//! | `downing` | Downing members |
//! | `eviction` | Downing members that the failover protocol has evicted |
//! | `bootstrap` | Downing while the cluster waits for its minimum size |
//! | `manual_down` | The consequences of manual downing |
//! | `data_centres` | Partitions between data centres |
//! | `termination` | Ending this node's membership |
//! | `rejoin` | Rejoining as a new incarnation |
//! | `votes` | Keeping a former member from counting in two clusters |
//! | `recording` | Withholding the seen mark until the members file holds the next voters |
//! | `succession` | Forming a cluster once the previous cluster's lease has expired |
//! | `cluster_merge` | Merging two clusters |
//! | `other_clusters` | Tracking other clusters |
//! | `events` | Deriving events for subscribers |
//! | `non_member_diagnostics` | Tracking missing and refused nodes |
//! | `peer_discovery` | Tracking peers that only exchange messages with this node |
//! | `reporting` | Snapshots and explanations |
//! | `authorization` | Deciding which senders are accepted |
//! | `interface` | Input and output types |
//!
//! # Invariants
//!
//! 1. A PDU is accepted only from the peer named as its sender, and only if the peer is allowed to
//!    send such a PDU (see `authorization`).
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
mod eviction;
mod failure_detection;
mod first_seed;
mod gossip;
mod interface;
mod join_commands;
mod joining;
mod leader_actions;
mod lease_alone;
mod manual_down;
mod non_member_diagnostics;
mod other_clusters;
mod peer_discovery;
mod probation;
mod recording;
mod rejoin;
mod reporting;
mod succession;
mod termination;
mod votes;

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use litemap::LiteMap;

use self::cluster_merge::MergeState;
use self::events::ReportedState;
pub use self::first_seed::FormationRule;
pub use self::interface::{JoinError, MAX_SEEDS, Phase, RequestError, Setup, Transmit};
use self::other_clusters::OtherCluster;
use self::peer_discovery::PeerDiscovery;
use self::termination::Termination;
use super::cluster_id::ClusterId;
use super::convergence::Perspective;
use super::downing::{Downing, View, ViewMember};
use super::event::ClusterEvent;
use super::gossip::{Gossip, OwnMark, RemovalTime};
use super::heartbeat::{Heartbeats, Signal};
use super::join::Joiner;
use super::member::{Member, MemberStatus};
use super::non_members::NonMembers;
use super::pdu::{Beat, MembershipPdu, SharedSettings};
use super::profile::Profile;
use super::refusals::{Refusals, RefusedPdu};
use super::send_queue::{PendingSend, SendQueue};
use super::settings::{ClusterSettings, ClusterSettingsError};
use super::state::ClusterState;
use super::summary::ClusterSummary;
use super::tombstone_expiry::TombstoneExpiry;
use crate::address::{Address, Uid, UniqueAddress};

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
    shared_settings: SharedSettings,
    started: (Instant, RemovalTime),
    rng: fastrand::Rng,
    phase: Phase,
    cluster: Option<ClusterId>,
    /// When this node became a member.
    joined_at: Option<Instant>,
    gossip: Gossip,
    tombstone_expiry: TombstoneExpiry,
    /// The members as of the latest version that all relevant members have seen.
    agreed_members: Arc<LiteMap<UniqueAddress, Member>>,
    /// The members known to have terminated or to have finished their handoff.
    finished_members: BTreeSet<UniqueAddress>,
    /// The `Down` members, each with the set of members that were unreachable when this node
    /// learned of the downing.
    unannounced_downs: LiteMap<UniqueAddress, Arc<BTreeSet<UniqueAddress>>>,
    /// The `Down` members that lost a downing decision against this side. While this node is in no
    /// cluster, the list refers to its former cluster.
    decision_losers: Vec<UniqueAddress>,
    /// The seats of the roster, if this node has a seat.
    seats: Option<BTreeSet<Uid>>,
    /// The voting seats, if the roster is active.
    roster_voters: BTreeSet<Uid>,
    /// The members that may still be running without knowing that they were downed, for example
    /// manually. Each entry has the time at which the strategy would have decided.
    possibly_running: LiteMap<UniqueAddress, Instant>,
    /// Set while this node is `Exiting` and some remaining members are unreachable.
    exit_partition: Option<manual_down::ExitPartition>,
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
    termination: Termination,
    /// The other clusters that have been reported to subscribers.
    islands: LiteMap<ClusterId, OtherCluster>,
    /// The refused joiners, possibly including this node.
    refused: LiteMap<UniqueAddress, joining::RefusalRecord>,
    /// When the member recorded in `refused` last refused this node.
    refused_at: Option<Instant>,
    /// The nodes that this member refuses because of their settings, each with its latest request.
    refused_joiners: LiteMap<Address, non_member_diagnostics::RefusedJoiner>,
    merge_state: MergeState,
    non_members: NonMembers,
    peer_discovery: PeerDiscovery,
    /// The cluster into which this node's cluster has dissolved.
    merge_target: Option<ClusterSummary>,
    /// When this node should rejoin, if its membership has ended.
    rejoin_at: Option<Instant>,
    /// The number of consecutive short-lived memberships, which determines the rejoin backoff.
    failed_rejoins: u32,
    /// The view of the former cluster at the time this node's membership ended.
    former_view: Option<View>,
    /// The views of the former cluster's data centres that decide independently, in addition to
    /// `former_view`.
    former_centres: Vec<View>,
    /// The voters of the former cluster's roster, if the membership ended for lack of a quorum.
    former_voters: Option<View>,
    /// Whether the former cluster is known only from a members file written by an earlier process.
    is_former_from_file: bool,
    /// The members of the former cluster that were downed while others were unreachable.
    former_downs: Vec<rejoin::UnannouncedDown>,
    /// The members that were leaving the former cluster and are not known to have finished.
    former_leavers: Vec<ViewMember>,
    /// When a member of another data centre was last downed or removed.
    remote_loss_at: Option<Instant>,
    /// The time since which enough former members have been present to form a cluster without the
    /// rest.
    can_form_since: Option<Instant>,
    /// How long after `can_form_since` this node waits for another node to form the cluster.
    formation_delay: Duration,
    /// The basis on which this node formed a cluster to replace its former cluster.
    formation_basis: Option<rejoin::FormationBasis>,
    /// The first heartbeat round after a process pause long enough for this node to have been
    /// removed. Cleared once enough members have answered.
    ///
    /// Replies to earlier rounds prove nothing, because they may have been queued during the pause.
    /// A few replies are not enough either, because other members may have been paused at the same
    /// time.
    pause_check_round: Option<u64>,
    /// The members found to be replaced by a new incarnation while the replies to
    /// `pause_check_round` may still be in flight. Downing them is deferred.
    replaced: Vec<UniqueAddress>,
    /// The former members that have shut down gracefully since this node's membership ended.
    departed: Vec<Address>,
    /// The description of the latest local decision, until `poll_decided` takes it.
    decision_log: Option<String>,
    /// Whether a seed was found in a cluster that is kept apart, and the driver has yet to be told.
    is_join_command_rejected: bool,
    probation: probation::Probation,
    first_seed: first_seed::FirstSeed,
    /// Whether this node needs the driver's permission to form its first cluster.
    needs_formation_permit: bool,
    /// The cluster that this node will form once the driver gives permission.
    pending_formation: Option<joining::PendingFormation>,
    succession: succession::Succession,
    votes: votes::Votes,
    recording: recording::Recording,
    /// The addresses of lost members, which are probed for other clusters.
    lost_addresses: VecDeque<Address>,
    /// The seeds that are or were in the same cluster as this node.
    member_seeds: BTreeSet<Address>,
    /// The peers recently told that they or this node are not members. Used to rate-limit such
    /// notices.
    notice_times: LiteMap<UniqueAddress, Instant>,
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
        let Setup { own, mut profile, settings, strategy, seed, started } = setup;
        settings.check()?;
        let heartbeat = settings.heartbeat.clone();
        let detector = settings.detector.detector(heartbeat.interval);
        profile.add_protocol_roles();
        if settings.islands == super::settings::Islands::KeepApart {
            profile.add_keep_apart_role();
        }
        Ok(Self {
            profile: Arc::new(profile),
            shared_settings: settings.shared(&*strategy),
            started,
            rng: fastrand::Rng::with_seed(seed),
            phase: Phase::Idle,
            cluster: None,
            joined_at: None,
            gossip: Gossip::default(),
            tombstone_expiry: TombstoneExpiry::default(),
            agreed_members: Arc::default(),
            finished_members: BTreeSet::new(),
            unannounced_downs: LiteMap::new(),
            decision_losers: Vec::new(),
            seats: None,
            roster_voters: BTreeSet::new(),
            possibly_running: LiteMap::new(),
            exit_partition: None,
            is_changed: false,
            exiting_confirmed: BTreeSet::new(),
            joiner: Joiner::new(own.address().clone(), settings.join.clone()),
            heartbeats: Heartbeats::new(own.clone(), heartbeat, detector),
            downing: Downing::new(strategy, settings.downing.clone()),
            is_view_stale: false,
            rounds: Rounds::default(),
            unconverged_since: None,
            termination: Termination::default(),
            islands: LiteMap::new(),
            refused: LiteMap::new(),
            refused_at: None,
            refused_joiners: LiteMap::new(),
            merge_state: MergeState::default(),
            non_members: NonMembers::default(),
            peer_discovery: PeerDiscovery::default(),
            merge_target: None,
            rejoin_at: None,
            failed_rejoins: 0,
            former_view: None,
            former_voters: None,
            is_former_from_file: false,
            former_downs: Vec::new(),
            remote_loss_at: None,
            former_centres: Vec::new(),
            former_leavers: Vec::new(),
            can_form_since: None,
            formation_delay: Duration::ZERO,
            formation_basis: None,
            pause_check_round: None,
            replaced: Vec::new(),
            departed: Vec::new(),
            decision_log: None,
            is_join_command_rejected: false,
            probation: probation::Probation::default(),
            first_seed: first_seed::FirstSeed::default(),
            needs_formation_permit: false,
            pending_formation: None,
            succession: succession::Succession::default(),
            votes: votes::Votes::default(),
            recording: recording::Recording::default(),
            lost_addresses: VecDeque::new(),
            member_seeds: BTreeSet::new(),
            notice_times: LiteMap::new(),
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
            Ok(()) => self.process_pdu(now, pdu.truncate_lists()),
            Err(reason) => self.refusals.record(reason),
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
                self.detect_restart(now, from);
                self.record_peer_traffic(now, from);
            }
        }
    }

    /// Records that a new incarnation has completed a handshake from the address of `node`, which
    /// proves that `node` is dead. Immediately asks the new incarnation whether it belongs to a
    /// cluster.
    pub fn handle_replaced(&mut self, now: Instant, node: &UniqueAddress) {
        self.possibly_running.remove(node);
        if self.is_member() && self.gossip.contains(node) {
            self.await_successor(now, node);
            self.down_replaced(node);
            self.probe(node.address().clone());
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
        if self.phase == Phase::Joining {
            self.contend_for_lease(now);
        }
        if self.is_member() {
            self.heartbeats.handle_timeout(now);
            self.apply_findings(now);
            self.settle(now);
            self.refresh_downing_view(now);
            self.apply_verdict(now);
            self.lead_if_due(now);
            self.gossip_if_due(now);
            self.probe_if_due(now);
            self.probe_seed_if_due(now);
            self.send_discovery_if_due(now);
        }
        self.settle(now);
    }

    /// Returns the next PDU to send, if any.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        while let Some(entry) = self.next_pending_send() {
            match &entry {
                PendingSend::Welcome(to) if self.defer_welcome(to) => continue,
                PendingSend::Welcome(to) | PendingSend::State(to) => self.owe_mark(to),
                PendingSend::Pdu(..) | PendingSend::Status(_) => {}
            }
            if let Some(transmit) = self.build_transmit(entry) {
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
        machines.into_iter().chain([gossip, leader, probe, self.next_seed_probe()]).flatten().min()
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
        let at = self.downing.gives_way_at().or(self.exit_takeover_at())?;
        at.checked_sub(self.heartbeats.detection_lag()).or(Some(at))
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

    fn process_pdu(&mut self, now: Instant, pdu: MembershipPdu) {
        if let Phase::Stopped(cause) = self.phase {
            self.reply_as_stopped(now, &pdu, cause);
        } else if self.cluster.is_none() {
            if matches!(&pdu, MembershipPdu::Heartbeat(beat) if beat.is_proof()) {
                // Only a member can answer a membership challenge.
                return;
            }
            self.update_refusing_member(now, &pdu);
            self.process_as_non_member(now, pdu);
        } else if pdu.fence().is_some_and(|cluster| self.cluster != Some(cluster)) {
            self.reply_to_other_cluster(now, &pdu);
        } else {
            self.authorize_and_process(now, pdu);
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

    /// Dispatches a PDU that has passed the sender checks in `authorization`.
    fn process_as_member(&mut self, now: Instant, pdu: MembershipPdu) {
        match pdu {
            MembershipPdu::InitJoin { from, cluster, settings } => {
                self.process_init_join(now, &from, cluster, &settings);
            }
            MembershipPdu::InitJoinAck { from, cluster, admission } => {
                if !self.process_discovery_reply(now, &from, cluster, &admission) {
                    self.process_ack_as_member(now, &from, cluster, &admission);
                }
            }
            // A probed seed is not in any cluster, which needs no action.
            MembershipPdu::InitJoinNack { .. } => {}
            MembershipPdu::Join { from, profile, .. } => self.admit(now, &from, profile),
            MembershipPdu::Welcome { .. } => self.refusals.record(RefusedPdu::Unasked),
            MembershipPdu::Status(status) => self.process_status(now, &status),
            MembershipPdu::Gossip(envelope) => self.process_state(now, envelope),
            MembershipPdu::Heartbeat(beat) => self.process_heartbeat(now, &beat),
            MembershipPdu::HeartbeatReply(beat) if beat.is_proof() => {
                self.process_challenge_response(now, &beat)
            }
            MembershipPdu::HeartbeatReply(Beat { from, sequence, .. }) => {
                self.heartbeats.handle_answer(now, &from, sequence);
                self.apply_findings(now);
                self.retry_pending_offer(now);
            }
            MembershipPdu::Leave { node } => self.withdraw_join(&node),
            MembershipPdu::ExitingConfirmed { node } => self.confirm_exit(node),
            MembershipPdu::Card { from, card } => self.process_summary(now, &from, card),
            // The rejoining node will send its own request once it discovers this cluster.
            MembershipPdu::Returning { .. } => {}
            MembershipPdu::Voters { from, sets } => {
                // The report of a new member may overtake the news of its admission.
                if self.is_unconfirmed() {
                    self.votes.reports.insert(&from, sets);
                }
            }
            MembershipPdu::Offer { from, to, card: summary, removed } => {
                self.process_offer(now, cluster_merge::Offer { from, to, summary, removed });
            }
            MembershipPdu::Promise { to, card, .. } => self.process_promise(now, to, card),
            MembershipPdu::Move { into, .. } => self.process_dissolve(now, into),
        }
    }

    /// Derives the consequences of state changes, repeating until no further change occurs.
    fn settle(&mut self, now: Instant) {
        self.run_join_steps(now);
        self.stop_if_exit_is_seen(now);
        // A reply from a member in `silent_members` does not change the gossip, so always check
        // again.
        self.is_changed |= !self.reported.silent_members.is_empty();
        while std::mem::take(&mut self.is_changed) {
            self.snapshot = OnceLock::new();
            self.record_removals(now);
            self.update_agreed_members();
            self.update_votes();
            self.check_lost_voters(now);
            self.mark_if_recorded();
            self.prune_possibly_running();
            self.record_remote_losses(now);
            self.end_probations(now);
            self.report_changes(now);
            self.update_phase(now);
            self.apply_findings(now);
            self.stop_if_exit_is_seen(now);
        }
        self.report_stop();
    }

    /// Increments the vector clock after a local change.
    fn bump_version(&mut self) {
        self.gossip.stamp(&self.own, self.seen_mark());
        self.is_changed = true;
    }

    /// Returns whether this node marks a new version as seen right away.
    fn seen_mark(&self) -> OwnMark {
        if self.defers_marks() { OwnMark::Withhold } else { self.undeferred_mark() }
    }

    /// Returns whether this node marks its state as seen, regardless of its members file. An
    /// `Exiting` node withholds the mark until its handoff is complete.
    fn undeferred_mark(&self) -> OwnMark {
        match self.own_status() {
            Some(MemberStatus::Exiting) if self.termination.handoff_done_at.is_none() => {
                OwnMark::Withhold
            }
            _ if self.blocks_convergence() => OwnMark::Withhold,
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

    fn perspective(&self) -> Perspective<'_> {
        Perspective {
            gossip: &self.gossip,
            own: &self.own,
            data_centre: self.profile.data_centre(),
            exiting_confirmed: &self.exiting_confirmed,
        }
    }

    /// Converts `now` to the wall-clock timestamp used for tombstones.
    fn removal_time(&self, now: Instant) -> RemovalTime {
        let (started_at, wall_time) = self.started;
        wall_time.plus(now.saturating_duration_since(started_at))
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
