//! Joining and admission: how this node joins a cluster, and how a member admits other nodes.

use std::time::{Duration, Instant};

use super::downing::has_vote;
use super::non_member_diagnostics::is_same_place;
use super::{Membership, Phase, Rounds};
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use crate::membership::gossip::{AddError, Gossip, GossipForm, MAX_MEMBERS};
use crate::membership::join::JoinStep;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::{Admission, FIRST_PROOF, MembershipPdu, SharedSettings};
use crate::membership::profile::Profile;
use crate::membership::refusals::RefusedPdu;
use crate::membership::send_queue::PendingSend;
use crate::membership::sets::set_of;
use crate::membership::vector_clock::NodeKey;

impl Membership {
    /// Performs the steps requested by the joiner.
    pub(super) fn take_join_steps(&mut self, now: Instant) {
        if self.joiner.poll_spent_order() {
            // A lease granted after the formation command was consumed must not form a cluster.
            self.forming = None;
        }
        while let Some(step) = self.joiner.poll_step() {
            match step {
                JoinStep::Ask(seed) => self.send_init_join(seed, None),
                JoinStep::Request(member, cluster) => {
                    self.can_form_since = None;
                    self.send_join(&member, cluster);
                }
                JoinStep::Form => self.form(now),
                JoinStep::FormAgain(company) => self.form_again(now, company),
            }
        }
    }

    /// Checks whether the process was paused. Silence during a pause proves nothing, so a joining
    /// node restarts its search. A member may have been removed during the pause.
    ///
    /// Drivers that follow [`poll_timeout`](Self::poll_timeout) call this method before any other
    /// input. Drivers that advance time in large steps must not call it.
    pub fn handle_wake(&mut self, now: Instant) {
        if matches!(self.joiner.poll_timeout(), Some(due) if now > due + STALL) {
            self.can_form_since = None;
            self.handle_open(now);
        }
        if self.heartbeats.lateness(now).is_some() {
            self.heartbeats.handle_timeout(now);
            self.take_findings(now);
            self.settle(now);
        }
    }

    /// Processes a PDU while this node is not a member.
    pub(super) fn take_as_non_member(&mut self, now: Instant, pdu: MembershipPdu) {
        if !self.is_awaited(&pdu) {
            return self.refusals.note(RefusedPdu::Unasked);
        }
        match pdu {
            MembershipPdu::InitJoinAck { from, cluster, admission } => {
                self.take_ack(now, &from, cluster, admission);
            }
            MembershipPdu::InitJoinNack { from } => self.joiner.handle_nack(now, &from),
            MembershipPdu::Welcome { from, cluster, gossip } => {
                self.take_welcome(now, &from, cluster, *gossip);
            }
            MembershipPdu::InitJoin { from, cluster, settings } => {
                self.answer_as_non_member(now, &from, cluster, &settings);
            }
            MembershipPdu::Join { from, .. } => self.send_nack(&from),
            MembershipPdu::Card { from, card } => {
                self.joiner.handle_card(now, from.address(), card);
            }
            MembershipPdu::Returning { from, cluster } => {
                self.joiner.handle_returning(now, &from, cluster);
            }
            MembershipPdu::Heartbeat(beat) => {
                // The `Welcome` may have been lost, and the sender may be the only remaining
                // member.
                if !self.joiner.asks(beat.from.address()) {
                    self.joiner.handle_contact(beat.from.address());
                }
                self.disown_membership(now, &beat.from);
            }
            MembershipPdu::Status(_)
            | MembershipPdu::Gossip(_)
            | MembershipPdu::HeartbeatReply(_)
            | MembershipPdu::Leave { .. }
            | MembershipPdu::ExitingConfirmed { .. }
            | MembershipPdu::Offer { .. }
            | MembershipPdu::Promise { .. }
            | MembershipPdu::Move { .. } => self.refusals.note(RefusedPdu::NoMember),
        }
    }

    /// Answers an `InitJoin` while this node is not a member. The sender is either joining too, or
    /// is a member probing for other clusters, through which this node may be able to join.
    pub(super) fn answer_as_non_member(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        theirs: Option<ClusterId>,
        settings: &SharedSettings,
    ) {
        let fit = settings.check(&self.shared) == Admission::Granted;
        if theirs.is_none() {
            self.joiner.handle_settings(from.address(), fit, settings.contrast(&self.shared));
            if let Some(card) = self.known_card(now).filter(|_| fit && settings.is_marked()) {
                self.send_card(from, card);
            }
        }
        match self.former_cluster(now) {
            Some(cluster) if theirs.is_none() && settings.is_marked() => {
                let own = self.own.clone();
                let cluster =
                    if fit { self.as_named_to(now, from, cluster) } else { ClusterId::WITHOUT_YOU };
                self.send(from, MembershipPdu::Returning { from: own, cluster });
            }
            // A legacy first seed must not take the reply as evidence that no cluster exists, so
            // reply `Full`.
            Some(cluster) if theirs.is_none() => {
                self.send_ack(now, from, cluster, Admission::Full);
            }
            _ => self.send_nack(from),
        }
        if theirs.is_some() && self.phase == Phase::Joining {
            let former = self.joiner.former_cluster();
            if !self.keeps_apart() || former.is_none() || former == theirs {
                self.joiner.handle_contact(from.address());
            }
        } else if self.joiner.misses_answer(now, from.address()) && self.may_warn(now, from) {
            // Ask back immediately. The sender may form a cluster based on this reply, and this
            // node might do the same before its next round of requests is answered.
            self.send_init_join(from.address().clone(), None);
        }
    }

    /// Tells a node that this node is not a member, or that its membership is about to end.
    pub(super) fn send_nack(&mut self, to: &UniqueAddress) {
        self.send(to, MembershipPdu::InitJoinNack { from: self.own.clone() });
    }

    /// Handles an `InitJoin` from a joining node, or from a member that is probing for other
    /// clusters.
    pub(super) fn take_question(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        theirs: Option<ClusterId>,
        settings: &SharedSettings,
    ) {
        match theirs {
            None => {
                // Start any probation on every member that the node asks, because the node may join
                // through any of them.
                self.holds_back(now, from);
                self.report_refused_joiner(now, from, settings);
            }
            Some(theirs) if self.cluster == Some(theirs) => self.take_as_stranger(now, from),
            Some(theirs) => {
                self.note_island(now, theirs, from);
                let admission = settings.check(&self.shared);
                self.note_admission(theirs, &admission);
                if settings.is_marked() && admission == Admission::Granted && self.lets_in() {
                    self.say_if_speechless(from);
                }
            }
        }
        self.answer_init_join(now, from, settings);
    }

    /// Replies to an `InitJoin` with the admission decision and the cluster summary.
    pub(super) fn answer_init_join(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        settings: &SharedSettings,
    ) {
        let Some(own) = self.cluster else { return };
        let admission = self.admission(from, settings);
        // Withhold the summary from a node with incompatible settings. The node may be in another
        // cluster by the time the reply arrives, and clusters may merge only if their settings
        // match.
        let fits = settings.is_marked() && settings.check(&self.shared) == Admission::Granted;
        if let Some(card) = self.card().filter(|_| fits) {
            self.send_card(from, card);
        }
        if !self.lets_in() {
            return self.send_nack(from);
        }
        self.send_ack(now, from, own, admission);
    }

    /// Returns whether this node admits new members.
    ///
    /// An `Exiting` node leaves admission to the remaining members. If no member remains, the node
    /// keeps admitting until its handoff is complete. Otherwise, the joiners would form a second
    /// cluster and start work that this node is still running.
    fn lets_in(&self) -> bool {
        match self.own_status() {
            Some(MemberStatus::Exiting) => {
                let is_last = !self.gossip.members().any(|member| member.status().takes_part());
                is_last && self.ending.duties_done_at.is_none()
            }
            status => status.is_some_and(|it| it != MemberStatus::Down),
        }
    }

    /// Handles a probe from a member of the same cluster, which implies that the sender does not
    /// know this node as a member. If this node's own messages are not getting through, such a
    /// probe is the only sign of its removal.
    fn take_as_stranger(&mut self, now: Instant, from: &UniqueAddress) {
        if self.may_be_far(from) {
            return self.meet_far_stranger(now, from);
        }
        let patience = self.settings.join.retry_after;
        let is_known =
            self.joined_at.is_some_and(|at| now.saturating_duration_since(at) >= patience);
        // A member that was partitioned may simply have missed this node's join.
        let is_informed =
            self.gossip.contains(from) && self.gossip.reachability().is_reachable(from);
        // Members do not answer the heartbeats of a removed node. If the sender does answer, the
        // probe was meant for an earlier incarnation at this address. If this inference is wrong,
        // the sender will probe again.
        let answers = self.heartbeats.has_answered(from, self.heartbeats.round().saturating_sub(1));
        if is_known && is_informed && answers != Some(true) {
            self.hear_of_removal(now, from);
        }
    }

    /// Adds a node as a `Joining` member and sends a `Welcome`. Sends the `Welcome` again if the
    /// node was already added.
    pub(super) fn let_in(&mut self, now: Instant, node: &UniqueAddress, profile: Profile) {
        if !self.lets_in() {
            return self.send_nack(node);
        }
        if self.holds_back(now, node) {
            // The joiner retries.
            return;
        }
        if self.may_be_removed() && self.gossip.members_at(node.address()).next().is_none() {
            // A newcomer's heartbeat replies would clear `may_be_removed`, and the two nodes would
            // continue a cluster that has ended.
            return;
        }
        match self.gossip.add(Member::joining(node.clone(), profile)) {
            Ok(()) => {
                self.stamp();
                self.send_queue.push(PendingSend::Welcome(node.clone()));
            }
            Err(AddError::Taken { by }) if by == *node => {
                self.send_queue.push(PendingSend::Welcome(node.clone()));
            }
            Err(AddError::Taken { .. }) => self.replace_older(node),
            Err(AddError::WasRemoved { .. }) => {
                self.refuse_joiner(now, node, Admission::WasRemoved);
            }
            Err(AddError::Full { .. }) => self.refuse_joiner(now, node, Admission::Full),
        }
    }

    /// Downs a node that was admitted but has withdrawn its join request.
    pub(super) fn withdraw_join(&mut self, node: &UniqueAddress) {
        if self.gossip.contains(node) {
            self.down_terminated(node);
        }
    }

    /// Tells a monitoring member that this node is not a member, unless this node is joining.
    /// Otherwise, this node's other traffic would count as a sign of life.
    pub(super) fn disown_membership(&mut self, now: Instant, to: &UniqueAddress) {
        self.refusals.note(RefusedPdu::NoMember);
        if self.phase != Phase::Joining && self.may_warn(now, to) {
            self.send(to, MembershipPdu::Leave { node: self.own.clone() });
        }
    }

    /// Handles an `InitJoinAck` received as a member. The PDU implies that the sender is a member
    /// and does not know this node.
    pub(super) fn take_ack_as_member(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
        admission: &Admission,
    ) {
        // After a permanent split, both sides have the same cluster id.
        if self.cluster != Some(cluster) || *admission == Admission::WasRemoved {
            self.note_island(now, cluster, from);
            self.note_admission(cluster, admission);
            match admission {
                Admission::Granted => self.take_foreign_ack(now, from, cluster),
                Admission::Incompatible { .. } => {}
                _ if self.may_warn(now, from) => self.ask_stranger(from.address().clone()),
                _ => {}
            }
        } else {
            self.join_again(now, from, cluster);
        }
    }

    /// Offers admission to a node that has this cluster's id but is missing from the local member
    /// list.
    pub(super) fn invite(&mut self, now: Instant, node: &UniqueAddress) {
        if let Some(cluster) = self.cluster.filter(|_| self.may_warn(now, node)) {
            self.send_ack(now, node, cluster, Admission::Granted);
        }
    }

    /// Repeats the join through another member, because the admitting member may have failed before
    /// telling the others.
    fn join_again(&mut self, now: Instant, of: &UniqueAddress, cluster: ClusterId) {
        if self.gossip.member(&self.own).is_some_and(has_vote) && self.may_be_far(of) {
            return self.send_join(of, cluster);
        }
        let patience = self.settings.join.retry_after;
        if self.joined_at.is_none_or(|at| now.saturating_duration_since(at) < patience) {
            return;
        }
        match self.gossip.member(&self.own) {
            Some(own) if own.status().is_entering() => self.send_join(of, cluster),
            // There may be no member left to complete the leave, so notify the reachable members
            // directly.
            Some(own) if own.up_number().is_none() && own.status() == MemberStatus::Leaving => {
                self.go_unseen(now);
            }
            Some(own) if own.status() == MemberStatus::Up => self.meet_ghost(now, of),
            Some(_) | None => {}
        }
    }

    fn send_join(&mut self, of: &UniqueAddress, cluster: ClusterId) {
        let (from, profile) = (self.own.clone(), self.profile.as_ref().clone());
        self.send(of, MembershipPdu::Join { from, cluster, profile });
    }

    /// Answers a member of another cluster that mistakes this node for a member of its own cluster.
    pub(super) fn answer_other_cluster(&mut self, now: Instant, pdu: &MembershipPdu) {
        self.refusals.note(RefusedPdu::OtherCluster);
        let Some(own) = self.cluster else { return };
        let from = pdu.sender();
        if matches!(pdu, MembershipPdu::Join { .. }) {
            return self.send_nack(from);
        }
        // Ignore a discovery heartbeat if this cluster is meant to stay separate.
        let greets = matches!(pdu, MembershipPdu::Heartbeat(beat) if beat.sequence == FIRST_PROOF);
        if !(greets && self.keeps_apart()) && self.may_warn(now, from) {
            // Send `Full`, because `Granted` would look like the reply to an `InitJoin`.
            self.send_ack(now, from, own, Admission::Full);
        }
    }

    /// Probes for other clusters if a probe round is due.
    ///
    /// The targets are seeds that are not members, and the addresses of former members. Members of
    /// known other clusters are probed too, because one of the clusters may not have been ready to
    /// merge earlier.
    pub(super) fn probe_if_due(&mut self, now: Instant) {
        if !self.is_member() || self.rounds.probe.is_none_or(|due| now < due) {
            return;
        }
        self.rounds.probe = Some(now + self.probe_pause());
        self.note_met_seeds();
        let is_member = |address: &Address| self.gossip.members_at(address).next().is_some();
        // Do not probe the old address of a member that has returned under another scheme.
        let is_away =
            |at: &&Address| !self.gossip.members().any(|it| is_same_place(it.node().address(), at));
        let former = self.lost.iter().chain(self.left_lately(now)).filter(is_away);
        let known = set_of(self.joiner.other_seeds().chain(former));
        let unknown: Vec<_> =
            known.into_iter().filter(|address| !is_member(address)).cloned().collect();
        // A member of another cluster may have joined this cluster since.
        let met = self.other_members(now).into_iter().filter(|address| !is_member(address));
        let met: Vec<_> = met.cloned().collect();
        let mut asked = self.rng.choose_multiple(unknown, PROBED_AT_ONCE);
        asked.extend(self.rng.choose_multiple(met, PROBED_AT_ONCE));
        asked.into_iter().for_each(|stranger| self.ask_stranger(stranger));
    }

    /// Returns the delay until the next probe round. The delay grows with the cluster size, so that
    /// the total probe rate stays roughly constant.
    fn probe_pause(&self) -> Duration {
        let longest = self.settings.join.probe_interval;
        let members = u32::try_from(self.gossip.member_count()).unwrap_or(u32::MAX);
        (longest / PROBES_OF_FEW).max(longest.saturating_mul(members) / MEMBERS_PER_PROBE)
    }

    /// Asks the node at `address` whether it belongs to another cluster.
    pub(super) fn ask_stranger(&mut self, address: Address) {
        self.send_init_join(address, self.cluster);
    }

    fn send_init_join(&mut self, seed: Address, cluster: Option<ClusterId>) {
        let (from, settings) = (self.own.clone(), self.shared.clone().marked());
        self.send_queue
            .push(PendingSend::Pdu(seed, MembershipPdu::InitJoin { from, cluster, settings }));
    }

    pub(super) fn form(&mut self, now: Instant) {
        // Mix in the node key, so that two nodes with the same RNG seed still draw different ids.
        let drawn = self.rng.u64(..) ^ NodeKey::of(&self.own).get();
        let id = ClusterId::formed_at(self.removal_time(now), drawn);
        if !self.downing.has_lease() && !self.asks_first {
            return self.form_as(now, id);
        }
        // Keep searching, because another node may get the lease. Keep the first id, for which the
        // lease was requested.
        let id = self.forming.take().map_or(id, |(id, _)| id);
        self.forming = Some((id, self.claim.take()));
        self.joiner.handle_wait(now);
    }

    /// Returns whether `node` has recently answered this node's search for a cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn has_heard(&self, now: Instant, node: &Address) -> bool {
        self.joiner.has_heard(now, node)
    }

    /// Requires the driver's permission before this node forms a cluster. The requirement ends once
    /// the node becomes a member or rejoins.
    pub fn ask_first(&mut self) {
        self.asks_first = true;
    }

    /// Returns whether this node needs the driver's permission to form a cluster, regardless of any
    /// lease.
    #[must_use]
    pub fn asks_first(&self) -> bool {
        self.asks_first
    }

    /// Returns the id of the cluster that this node wants to form, if formation is waiting for a
    /// lease or for permission.
    #[must_use]
    pub fn poll_forming(&self) -> Option<ClusterId> {
        let forming = self.forming.as_ref().filter(|_| self.phase == Phase::Joining)?;
        Some(forming.0)
    }

    /// Permits the formation of the cluster `id`, as requested through `poll_forming`. Has no
    /// effect if this node is about to join another cluster.
    pub fn handle_may_form(&mut self, now: Instant, id: ClusterId) {
        let is_asked = self.poll_forming() == Some(id) && self.joiner.awaited().is_none();
        if let Some((id, claim)) = self.forming.take_if(|_| is_asked) {
            self.claim = claim;
            self.form_as(now, id);
            self.settle(now);
        }
    }

    fn form_as(&mut self, now: Instant, id: ClusterId) {
        if self.gossip.add(Member::joining(self.own.clone(), self.profile.clone())).is_err() {
            return;
        }
        self.begin(now, id);
        self.call_company(now);
        self.stamp();
        self.lead(now);
    }

    /// Enters the `Member` phase and schedules the periodic rounds.
    fn begin(&mut self, now: Instant, cluster: ClusterId) {
        self.joiner.handle_end();
        self.joiner.spend_order();
        self.asks_first = false;
        self.cluster = Some(cluster);
        self.phase = Phase::Member;
        self.joined_at = Some(now);
        // Add jitter, so that nodes admitted together do not all gossip at the same time.
        let gossip = now + self.settings.gossip_interval.mul_f64(self.rng.f64());
        self.rounds = Rounds {
            gossip: Some(gossip),
            late_by: Duration::ZERO,
            leader: Some(now + self.settings.leader_interval),
            probe: Some(now + self.probe_pause().mul_f64(self.rng.f64())),
        };
        self.is_changed = true;
    }

    fn take_ack(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
        admission: Admission,
    ) {
        if self.phase != Phase::Joining {
            return self.refusals.note(RefusedPdu::Unasked);
        }
        let Some(why) = refusal(admission) else {
            return self.joiner.handle_ack(now, from, cluster);
        };
        // Only a node that this node asks regularly can end the incarnation. An unsolicited contact
        // may not be a member at all.
        let is_final = why == JoinRefusal::WasRemoved && self.joiner.asks(from.address());
        self.report_join_refused(now, self.own.clone(), from.clone(), why.clone());
        if is_final {
            self.stop(now, StopCause::Removed);
        } else {
            // Keep retrying: the cluster may end, or adopt matching settings in a rolling restart.
            self.joiner.handle_refused(now, from, &why);
        }
    }

    fn take_welcome(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
        form: GossipForm,
    ) {
        if self.joiner.awaited() != Some((from, cluster)) {
            return self.refusals.note(RefusedPdu::Unasked);
        }
        match Gossip::try_from(form) {
            Ok(gossip) if gossip.contains(&self.own) && gossip.contains(from) => {
                if self.joiner.former_cluster() == Some(cluster) {
                    // The former cluster survived, so no member was left out of a replacement
                    // cluster.
                    self.unwarned.clear();
                }
                self.gossip = gossip;
                self.gossip.mark_seen(&self.own, self.mark());
                self.begin(now, cluster);
            }
            Ok(_) => self.refusals.note(RefusedPdu::WithoutMe),
            Err(_) => self.refusals.note(RefusedPdu::Malformed),
        }
    }

    fn admission(&self, node: &UniqueAddress, settings: &SharedSettings) -> Admission {
        if self.gossip.has_tombstone(node) {
            return Admission::WasRemoved;
        }
        if !self.gossip.contains(node) && self.gossip.member_count() >= MAX_MEMBERS {
            return Admission::Full;
        }
        settings.check(&self.shared)
    }

    fn send_ack(
        &mut self,
        now: Instant,
        to: &UniqueAddress,
        cluster: ClusterId,
        admission: Admission,
    ) {
        if admission == Admission::Granted {
            self.strangers.admit(now, to);
        }
        let from = self.own.clone();
        self.send(to, MembershipPdu::InitJoinAck { from, cluster, admission });
    }

    fn refuse_joiner(&mut self, now: Instant, node: &UniqueAddress, admission: Admission) {
        if let Some(cluster) = self.cluster {
            self.send_ack(now, node, cluster, admission);
        }
    }

    /// Downs the earlier incarnations at the address of `node`. The node is admitted once they have
    /// been removed.
    fn replace_older(&mut self, node: &UniqueAddress) {
        let older = self.gossip.members_at(node.address()).map(|member| member.node().clone());
        for older in older.collect::<Vec<_>>() {
            self.down_replaced(&older);
        }
    }

    fn report_refused_joiner(
        &mut self,
        now: Instant,
        joiner: &UniqueAddress,
        settings: &SharedSettings,
    ) {
        let why = refusal(self.admission(joiner, settings));
        self.note_turned_away(now, joiner.address(), why.as_ref(), settings);
        if let Some(why) = why {
            self.report_join_refused(now, joiner.clone(), self.own.clone(), why);
        }
    }

    /// Emits a `JoinRefused` event, unless the same refusal of the joiner has already been
    /// reported.
    fn report_join_refused(
        &mut self,
        now: Instant,
        joiner: UniqueAddress,
        by: UniqueAddress,
        why: JoinRefusal,
    ) {
        let peer = if joiner == self.own { &by } else { &joiner };
        let is_told = self.refused.get(&joiner).is_some_and(|(_, before)| *before == why);
        if is_told || !self.may_warn(now, peer) {
            return;
        }
        if self.refused.len() >= MOST_REFUSED {
            self.refused.clear();
        }
        self.refused.insert(joiner.clone(), (by.clone(), why.clone()));
        self.events.push_back(ClusterEvent::JoinRefused { joiner, by, why });
    }
}

/// Returns the reason for a refusal, or `None` if admission was granted.
fn refusal(admission: Admission) -> Option<JoinRefusal> {
    match admission {
        Admission::Granted => None,
        Admission::Full => Some(JoinRefusal::Full),
        Admission::Incompatible { names } => Some(JoinRefusal::Settings { names }),
        Admission::WasRemoved => Some(JoinRefusal::WasRemoved),
    }
}

/// The maximum number of refused nodes that are tracked in order to report each refusal only once.
pub(super) const MOST_REFUSED: usize = 256;
/// The lateness of the joiner's timer above which the process is considered to have been paused.
const STALL: Duration = Duration::from_secs(2);
/// The maximum number of addresses probed per round, from each of the two candidate lists.
const PROBED_AT_ONCE: usize = 3;
/// The number of probe rounds per `probe_interval` in a small cluster.
const PROBES_OF_FEW: u32 = 5;
/// The cluster size at which each member runs one probe round per `probe_interval`.
const MEMBERS_PER_PROBE: u32 = 50;
