//! The membership machine of one node, which puts the parts of this module together:
//! [`Membership`].
//!
//! It has no IO and no clock, and its randomness comes from a seed. The node's task (the shell)
//! gives it what arrives and the time, and polls for what is to be sent, what happened and when to
//! come back, until each `poll` returns none.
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
//! One concern, one file: `joining` lets this node and others in, `gossiping` spreads the state,
//! `watching` turns silence into statements, `leading` does the leader's work, `downing` declares
//! members dead, `overruling` knows what comes of doing so by hand, `ending` ends this node's
//! membership, `renewing` begins another one, `reuniting` makes one cluster of two, `islands` knows
//! the others, `events` works out what subscribers hear, `outsiders` knows who should be a member
//! and is none, `acquaintances` who only talks to this node; `reporting` explains; `trust` decides
//! who is believed; `interface` has the types that go in and out.
//!
//! # Rules
//!
//! 1. A PDU is believed only from the peer that it names as its sender, and only if it may come
//!    from there (see `trust`).
//! 2. Each change of the state is stamped once, and all that follows from it is worked out
//!    afterwards in `settle`.
//! 3. Nothing is decided from silence before the inputs of that moment have been taken, and a stall
//!    has been ruled out: so downing decides in `handle_timeout` only, after the heartbeats.
//! 4. A node that has stopped, or meets one that was removed or belongs elsewhere, answers with
//!    just that, once a round.

mod acquaintances;
mod bridging;
mod downing;
mod ending;
mod events;
mod founding;
mod gossiping;
mod interface;
mod introducing;
mod islands;
mod joining;
mod leading;
mod ordering;
mod outsiders;
mod overruling;
mod probation;
mod renewing;
mod reporting;
mod reuniting;
mod trust;
mod watching;

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use litemap::LiteMap;

use self::acquaintances::Acquaintances;
use self::ending::OwnEnd;
use self::events::ReportedState;
pub use self::interface::{JoinError, MAX_SEEDS, Phase, RequestError, Setup, Transmit};
use self::islands::KnownIsland;
use self::reuniting::Pledges;
use super::card::Card;
use super::cluster_id::ClusterId;
use super::convergence::Perspective;
use super::downing::{Downing, View, ViewMember};
use super::event::{ClusterEvent, JoinRefusal};
use super::gossip::{Gossip, OwnMark, RemovalTime};
use super::heartbeat::{Heartbeats, Signal};
use super::join::Joiner;
use super::member::{Member, MemberStatus};
use super::pdu::{Beat, MembershipPdu, SharedSettings};
use super::profile::Profile;
use super::refusals::{Refusals, RefusedPdu};
use super::removals::Removals;
use super::send_queue::{PendingSend, SendQueue};
use super::settings::{ClusterSettings, ClusterSettingsError};
use super::state::ClusterState;
use super::strangers::Strangers;
use crate::address::{Address, UniqueAddress};

/// The membership machine of one node.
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
    /// The settings that all members must have alike.
    shared: SharedSettings,
    started: (Instant, RemovalTime),
    rng: fastrand::Rng,
    phase: Phase,
    cluster: Option<ClusterId>,
    /// When this node became a member.
    joined_at: Option<Instant>,
    gossip: Gossip,
    removals: Removals,
    /// The members as of the latest version that all who matter have seen.
    agreed: Arc<LiteMap<UniqueAddress, Member>>,
    /// The members that have ended, or have nothing left to do, as far as this node has heard.
    ended: BTreeSet<UniqueAddress>,
    /// The members that are Down, each with those that were out of reach when this node heard of
    /// it.
    late_losses: LiteMap<UniqueAddress, Arc<BTreeSet<UniqueAddress>>>,
    /// Those of them that have lost a decision against this side; of its former cluster, while this
    /// node is in none.
    outvoted: Vec<UniqueAddress>,
    /// Who was declared dead here by hand and may not know, each with the time at which the
    /// strategy would have decided.
    unwarned: LiteMap<UniqueAddress, Instant>,
    /// Since when members that stay are out of reach, and whether these may be the ones to go on.
    out_of_reach: Option<(Instant, bool)>,
    /// Whether the state has changed and `settle` has yet to work out what follows.
    is_changed: bool,
    exiting_confirmed: BTreeSet<UniqueAddress>,
    joiner: Joiner,
    heartbeats: Heartbeats,
    downing: Downing,
    /// Whether downing has yet to hear of a change.
    is_view_stale: bool,
    rounds: Rounds,
    /// When this node began to lead without convergence.
    unconverged_since: Option<Instant>,
    ending: OwnEnd,
    /// Other clusters that subscribers were told of.
    islands: LiteMap<ClusterId, KnownIsland>,
    /// Whom somebody does not let in, this node among them, and why.
    refused: LiteMap<UniqueAddress, (UniqueAddress, JoinRefusal)>,
    /// When the one that is named as refusing this node has last done so.
    refused_at: Option<Instant>,
    /// Whom this member does not let in because of its settings, with the time of the last
    /// question.
    turned_away: LiteMap<Address, outsiders::TurnedAway>,
    pledges: Pledges,
    strangers: Strangers,
    acquaintances: Acquaintances,
    /// The cluster that this node's own has given itself up for.
    destination: Option<Card>,
    /// When this node should begin anew, after its membership has ended.
    renewal_at: Option<Instant>,
    /// How often in a row it has come back in vain.
    futile_returns: u32,
    /// The cluster that it was in before, as it was when that ended for this node.
    former: Option<View>,
    /// The data centres of that cluster which decide by themselves, beside what that view has.
    former_centres: Vec<View>,
    /// Whether that is only what an earlier process has written down.
    is_former_remembered: bool,
    /// Who was lost from it when others were out of reach.
    former_losses: Vec<renewing::LateLoss>,
    /// Who was leaving it, and is not known to have finished.
    former_leavers: Vec<ViewMember>,
    /// When a member of another data centre was last lost.
    far_loss_at: Option<Instant>,
    /// Since when enough of them are there to form a cluster without the others.
    can_form_since: Option<Instant>,
    /// How long this node leaves that to others from then on.
    turn: Duration,
    /// What this node has gone by when it formed a cluster in place of a former one.
    claim: Option<renewing::Claim>,
    /// The first round of heartbeats after it has stood still for long enough to be removed, until
    /// most have answered. Answers to earlier ones may have waited all that time, and a few members
    /// may have slept with it.
    woke_in: Option<u64>,
    /// Who was found replaced while those answers may still be on their way.
    replaced: Vec<UniqueAddress>,
    /// Who of the former cluster has shut down in order since this node is out of that.
    departed: Vec<Address>,
    /// The last decision of downing here, until it is told.
    decided: Option<String>,
    /// Whether a seed was found in a cluster that stays apart, and the driver has yet to hear it.
    is_order_futile: bool,
    probation: probation::Probation,
    /// Whether it forms its first cluster only when it is told that it may.
    asks_first: bool,
    /// The cluster that it forms as soon as it may.
    forming: Option<(ClusterId, Option<renewing::Claim>)>,
    /// Addresses of members that were lost: another cluster may be there.
    lost: VecDeque<Address>,
    /// Seeds that are or were members with this node.
    met_seeds: BTreeSet<Address>,
    /// Peers that were told lately that they, or this node, are no members.
    warned: LiteMap<UniqueAddress, Instant>,
    send_queue: SendQueue,
    reported: ReportedState,
    events: VecDeque<ClusterEvent>,
    refusals: Refusals,
    snapshot: OnceLock<ClusterState>,
}

/// When the next rounds are due; none while this node is no member.
#[derive(Debug, Default)]
struct Rounds {
    gossip: Option<Instant>,
    /// How late the latest round of gossip was.
    late_by: Duration,
    leader: Option<Instant>,
    probe: Option<Instant>,
}

impl Membership {
    /// Makes the machine of a node that belongs to no cluster yet.
    ///
    /// # Errors
    /// [`ClusterSettingsError`] if a knob is out of its range.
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

    /// Takes a PDU from the peer that the association has shaken hands with.
    pub fn handle_pdu(&mut self, now: Instant, from: &UniqueAddress, pdu: MembershipPdu) {
        match self.check_peer(from, &pdu) {
            Ok(()) => self.take(now, pdu.bounded()),
            Err(why) => self.refusals.note(why),
        }
        self.settle(now);
    }

    /// Notes that any frame came from that peer.
    ///
    /// Members that are Down or Exiting, or have said that they have left, are judged by their
    /// heartbeats alone: such a node may have ended its membership and still have other things to
    /// say.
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

    /// Notes that another incarnation has shaken hands from the address of this one, which is dead
    /// for certain. The new one is asked at once whether it is in a cluster.
    pub fn handle_replaced(&mut self, now: Instant, node: &UniqueAddress) {
        self.unwarned.remove(node);
        if self.is_member() && self.gossip.contains(node) {
            self.await_successor(now, node);
            self.down_replaced(node);
            self.ask_stranger(node.address().clone());
            self.settle(now);
        }
    }

    /// Notes that an incarnation is gone for this node: it is in quarantine.
    pub fn handle_fenced(&mut self, now: Instant, node: &UniqueAddress) {
        if self.is_member() {
            self.terminate(node);
            self.settle(now);
        }
    }

    /// Does what is due at this time.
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

    /// Takes the next PDU to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        while let Some(entry) = self.next_pending_send() {
            if let Some(transmit) = self.transmit_of(entry) {
                return Some(transmit);
            }
        }
        None
    }

    /// Takes the next event.
    pub fn poll_event(&mut self) -> Option<ClusterEvent> {
        self.events.pop_front()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) if nothing else happens
    /// before.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let joiner = self.joiner.poll_timeout();
        if !self.is_member() {
            return joiner;
        }
        let Rounds { gossip, leader, probe, late_by: _ } = self.rounds;
        // A decision that is never made would stay due.
        let decision = self.downing.poll_timeout().filter(|_| self.may_decide());
        let machines = [joiner, self.heartbeats.poll_timeout(), decision];
        machines.into_iter().chain([gossip, leader, probe]).flatten().min()
    }

    /// Returns which node this is.
    #[must_use]
    pub fn own(&self) -> &UniqueAddress {
        &self.own
    }

    /// Returns how far this node has come.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the cluster that this node belongs to, or did before it stopped.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns what this node tells the others.
    #[must_use]
    pub fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// Returns the expected time from a crash to the accusation, at most and with an even rhythm of
    /// heartbeats.
    #[must_use]
    pub fn detection_time(&self) -> Duration {
        let interval = self.settings.heartbeat.interval;
        self.settings.detector.detection_time(interval).saturating_add(interval)
    }

    /// Returns from when on others may have declared this node dead, if it is on a side that goes.
    #[must_use]
    pub fn gives_way_at(&self) -> Option<Instant> {
        let at = self.downing.gives_way_at().or(self.leaver_gives_way_at())?;
        at.checked_sub(self.heartbeats.head_start()).or(Some(at))
    }

    /// Returns the PDUs that were not believed, counted by their reasons.
    #[must_use]
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Returns how many PDUs were given up because too many waited to be sent.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.send_queue.dropped()
    }

    fn take(&mut self, now: Instant, pdu: MembershipPdu) {
        if let Phase::Stopped(cause) = self.phase {
            self.answer_stopped(now, &pdu, cause);
        } else if self.cluster.is_none() {
            if matches!(&pdu, MembershipPdu::Heartbeat(beat) if beat.is_proof()) {
                // Only a member has something to say to that.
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

    /// Takes a PDU that counts from its sender.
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
            // A seed that was probed, and is no member: all is well.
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
            // It will ask when it has found the way here.
            MembershipPdu::Returning { .. } => {}
            MembershipPdu::Offer { from, to, card, removed } => {
                self.take_offer(now, reuniting::Offer { from, to, card, removed });
            }
            MembershipPdu::Promise { to, card, .. } => self.take_promise(now, to, card),
            MembershipPdu::Move { into, .. } => self.take_move(now, into),
        }
    }

    /// Works out what follows from changes, until nothing more does.
    fn settle(&mut self, now: Instant) {
        self.take_join_steps(now);
        self.stop_if_exit_is_seen(now);
        // An answer of theirs changes no gossip.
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

    /// Makes the state a new version.
    fn stamp(&mut self) {
        self.gossip.stamp(&self.own, self.mark());
        self.is_changed = true;
    }

    /// Returns whether this node marks what it has as seen: not while it still hands over its
    /// duties.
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

    /// Returns whether this node takes part: it is a member and has not stopped.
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

    /// Dates a removal.
    fn removal_time(&self, now: Instant) -> RemovalTime {
        let (at, time) = self.started;
        time.plus(now.saturating_duration_since(at))
    }

    fn next_pending_send(&mut self) -> Option<PendingSend> {
        // Signs of life first: they are small, and late ones look like a crash.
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
