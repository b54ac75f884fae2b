//! Joining and admission: how this node joins a cluster, and how a member admits other nodes.

use std::time::{Duration, Instant};

use super::downing::has_vote;
use super::non_member_diagnostics::is_same_host_and_port;
use super::rejoin::FormationBasis;
use super::{Membership, Phase, Rounds};
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use crate::membership::gossip::{AddError, Gossip, GossipForm, MAX_MEMBERS};
use crate::membership::join::JoinStep;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::{Admission, MIN_CHALLENGE, MembershipPdu, SharedSettings};
use crate::membership::profile::Profile;
use crate::membership::refusals::RefusedPdu;
use crate::membership::send_queue::PendingSend;
use crate::membership::sets::set_of;
use crate::membership::vector_clock::NodeKey;

/// A refused join request.
#[derive(Debug)]
pub(super) struct RefusalRecord {
    /// The refusing member.
    pub(super) by: UniqueAddress,
    pub(super) reason: JoinRefusal,
}

/// A cluster formation that is waiting for a lease or for the driver's permission.
#[derive(Debug)]
pub(super) struct PendingFormation {
    id: ClusterId,
    /// Set if the new cluster replaces this node's former cluster.
    basis: Option<FormationBasis>,
    /// Whether the formation rests on the expiry of the previous cluster's lease alone.
    pub(super) is_succession: bool,
}

impl Membership {
    /// Performs the steps requested by the joiner.
    pub(super) fn run_join_steps(&mut self, now: Instant) {
        if self.joiner.poll_command_consumed() {
            // A lease granted after the formation command was consumed must not form a cluster.
            self.pending_formation = None;
        }
        if self.succession.is_decisive && self.phase == Phase::Joining {
            self.contend_for_lease(now);
        }
        while let Some(step) = self.joiner.poll_step() {
            match step {
                JoinStep::SendInitJoin(seed) => self.send_init_join(seed, None),
                JoinStep::SendJoin(member, cluster) => {
                    self.can_form_since = None;
                    self.send_join(&member, cluster);
                }
                JoinStep::Form => self.form(now),
                JoinStep::FormReplacement(_) if self.succession.is_decisive => {}
                JoinStep::FormReplacement(group) => self.form_replacement(now, group),
            }
        }
    }

    /// Checks whether the process was paused. Silence during a pause proves nothing, so a joining
    /// node restarts its search. A member may have been removed during the pause.
    ///
    /// Drivers that follow [`poll_timeout`](Self::poll_timeout) call this method before any other
    /// input. Drivers that advance time in large steps must not call it.
    pub fn handle_wake(&mut self, now: Instant) {
        if matches!(self.joiner.poll_timeout(), Some(due) if now > due + PAUSE_THRESHOLD) {
            self.can_form_since = None;
            self.handle_open(now);
        }
        if self.heartbeats.lateness(now).is_some() {
            self.heartbeats.handle_timeout(now);
            self.apply_findings(now);
            self.settle(now);
        }
    }

    /// Processes a PDU while this node is not a member.
    pub(super) fn process_as_non_member(&mut self, now: Instant, pdu: MembershipPdu) {
        if !self.is_expected(&pdu) {
            return self.refusals.record(RefusedPdu::Unasked);
        }
        match pdu {
            MembershipPdu::InitJoinAck { from, cluster, admission } => {
                self.process_ack(now, &from, cluster, admission);
            }
            MembershipPdu::InitJoinNack { from } => {
                self.votes.reports.handle_answer(&from);
                self.joiner.handle_nack(now, &from);
            }
            MembershipPdu::Voters { from, sets } => self.process_voters(&from, sets),
            MembershipPdu::Welcome { from, cluster, gossip } => {
                self.process_welcome(now, &from, cluster, *gossip);
            }
            MembershipPdu::InitJoin { from, cluster, settings } => {
                self.reply_as_non_member(now, &from, cluster, &settings);
            }
            MembershipPdu::Join { from, .. } => self.send_nack(&from),
            MembershipPdu::Card { from, card: summary } => {
                self.joiner.handle_summary(now, from.address(), summary);
            }
            MembershipPdu::Returning { from, cluster } => {
                self.votes.reports.handle_answer(&from);
                self.joiner.handle_rejoining_reply(now, &from, cluster);
            }
            MembershipPdu::Heartbeat(beat) => {
                // The `Welcome` may have been lost, and the sender may be the only remaining
                // member.
                if !self.joiner.is_contacting(beat.from.address()) {
                    self.joiner.handle_contact(beat.from.address());
                }
                self.deny_membership(now, &beat.from);
            }
            MembershipPdu::Status(_)
            | MembershipPdu::Gossip(_)
            | MembershipPdu::HeartbeatReply(_)
            | MembershipPdu::Leave { .. }
            | MembershipPdu::ExitingConfirmed { .. }
            | MembershipPdu::Offer { .. }
            | MembershipPdu::Promise { .. }
            | MembershipPdu::Move { .. } => self.refusals.record(RefusedPdu::NoMember),
        }
    }

    /// Answers an `InitJoin` while this node is not a member. The sender is either joining too, or
    /// is a member probing for other clusters, through which this node may be able to join.
    pub(super) fn reply_as_non_member(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        peer_cluster: Option<ClusterId>,
        settings: &SharedSettings,
    ) {
        let is_compatible = settings.check(&self.shared_settings) == Admission::Granted;
        if peer_cluster.is_none() {
            self.joiner.handle_settings(
                from.address(),
                is_compatible,
                settings.describe_differences(&self.shared_settings),
            );
            if let Some(summary) = self.known_summary(now).filter(|_| is_compatible) {
                self.send_summary(from, summary);
            }
            self.report_voters(from);
        }
        match self.former_cluster(now) {
            Some(cluster) if peer_cluster.is_none() => {
                let own = self.own.clone();
                let cluster = if is_compatible {
                    self.former_cluster_id_for(now, from, cluster)
                } else {
                    ClusterId::EXCLUDES_ASKER
                };
                self.send(from, MembershipPdu::Returning { from: own, cluster });
            }
            _ => self.send_nack(from),
        }
        if peer_cluster.is_some() && self.phase == Phase::Joining {
            let former = self.joiner.former_cluster();
            if !self.keeps_apart() || former.is_none() || former == peer_cluster {
                self.joiner.handle_contact(from.address());
            }
        } else if self.joiner.is_awaiting_reply(now, from.address()) && self.try_notify(now, from) {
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
    pub(super) fn process_init_join(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        peer_cluster: Option<ClusterId>,
        settings: &SharedSettings,
    ) {
        match peer_cluster {
            None => {
                // Start any probation on every member that the node asks, because the node may join
                // through any of them.
                self.check_probation(now, from);
                self.report_refused_joiner(now, from, settings);
            }
            Some(peer_cluster) if self.cluster == Some(peer_cluster) => {
                self.process_same_cluster_probe(now, from)
            }
            Some(peer_cluster) => {
                self.record_other_cluster(now, peer_cluster, from);
                let admission = settings.check(&self.shared_settings);
                self.record_differing_settings(peer_cluster, &admission);
                if admission == Admission::Granted && self.admits_members() {
                    self.send_placeholder_summary(from);
                }
            }
        }
        self.reply_to_init_join(now, from, settings);
    }

    /// Replies to an `InitJoin` with the admission decision and the cluster summary.
    pub(super) fn reply_to_init_join(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        settings: &SharedSettings,
    ) {
        let Some(cluster) = self.cluster else { return };
        let admission = self.admission(from, settings);
        // Withhold the summary from a node with incompatible settings. The node may be in another
        // cluster by the time the reply arrives, and clusters may merge only if their settings
        // match.
        let is_compatible = settings.check(&self.shared_settings) == Admission::Granted;
        if let Some(summary) = self.summary().filter(|_| is_compatible) {
            self.send_summary(from, summary);
        }
        if !self.admits_members() {
            return self.send_nack(from);
        }
        self.send_ack(now, from, cluster, admission);
    }

    /// Returns whether this node admits new members.
    ///
    /// An `Exiting` node leaves admission to the remaining members. If no member remains, the node
    /// keeps admitting until its handoff is complete. Otherwise, the joiners would form a second
    /// cluster and start work that this node is still running.
    fn admits_members(&self) -> bool {
        match self.own_status() {
            Some(MemberStatus::Exiting) => {
                let is_last = !self.gossip.members().any(|member| member.status().takes_part());
                is_last && self.termination.handoff_done_at.is_none()
            }
            status => status.is_some_and(|status| status != MemberStatus::Down),
        }
    }

    /// Handles a probe from a member of the same cluster, which implies that the sender does not
    /// know this node as a member. If this node's own messages are not getting through, such a
    /// probe is the only sign of its removal.
    fn process_same_cluster_probe(&mut self, now: Instant, from: &UniqueAddress) {
        if self.may_be_in_other_centre(from) {
            return self.process_remote_probe(now, from);
        }
        let grace_period = self.settings.join.retry_after;
        let is_known =
            self.joined_at.is_some_and(|at| now.saturating_duration_since(at) >= grace_period);
        // A member that was partitioned may simply have missed this node's join.
        let is_informed =
            self.gossip.contains(from) && self.gossip.reachability().is_reachable(from);
        // Members do not answer the heartbeats of a removed node. If the sender does answer, the
        // probe was meant for an earlier incarnation at this address. If this inference is wrong,
        // the sender will probe again.
        let has_replied =
            self.heartbeats.has_replied(from, self.heartbeats.round().saturating_sub(1));
        if is_known && is_informed && has_replied != Some(true) {
            self.record_removal_report(now, from);
        }
    }

    /// Adds a node as a `Joining` member and sends a `Welcome`. Sends the `Welcome` again if the
    /// node was already added.
    pub(super) fn admit(&mut self, now: Instant, node: &UniqueAddress, profile: Profile) {
        if !self.admits_members() {
            return self.send_nack(node);
        }
        if let Some(refusal) = self.single_node_refusal(node) {
            return self.refuse_joiner(now, node, refusal);
        }
        if self.check_probation(now, node) || self.may_be_outvoted() && !self.gossip.contains(node)
        {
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
                self.bump_version();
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
    pub(super) fn deny_membership(&mut self, now: Instant, to: &UniqueAddress) {
        self.refusals.record(RefusedPdu::NoMember);
        if self.phase != Phase::Joining && self.try_notify(now, to) {
            self.send(to, MembershipPdu::Leave { node: self.own.clone() });
        }
    }

    /// Handles an `InitJoinAck` received as a member. The PDU implies that the sender is a member
    /// and does not know this node.
    pub(super) fn process_ack_as_member(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
        admission: &Admission,
    ) {
        // After a permanent split, both sides have the same cluster id.
        if self.cluster != Some(cluster) || *admission == Admission::WasRemoved {
            self.record_other_cluster(now, cluster, from);
            self.record_differing_settings(cluster, admission);
            match admission {
                // A summary accompanies `Granted`. If it was lost, the next probe round asks again.
                Admission::Granted | Admission::Incompatible { .. } => {}
                _ if self.try_notify(now, from) => self.probe(from.address().clone()),
                _ => {}
            }
        } else {
            self.repeat_join(now, from, cluster);
        }
    }

    /// Offers admission to a node that has this cluster's id but is missing from the local member
    /// list.
    pub(super) fn invite(&mut self, now: Instant, node: &UniqueAddress) {
        if let Some(cluster) = self.cluster.filter(|_| self.try_notify(now, node)) {
            self.send_ack(now, node, cluster, Admission::Granted);
        }
    }

    /// Repeats the join through another member, because the admitting member may have failed before
    /// telling the others.
    fn repeat_join(&mut self, now: Instant, via: &UniqueAddress, cluster: ClusterId) {
        if self.gossip.member(&self.own).is_some_and(has_vote) && self.may_be_in_other_centre(via) {
            return self.send_join(via, cluster);
        }
        let grace_period = self.settings.join.retry_after;
        if self.joined_at.is_none_or(|at| now.saturating_duration_since(at) < grace_period) {
            return;
        }
        match self.gossip.member(&self.own) {
            Some(member) if member.status().is_entering() => self.send_join(via, cluster),
            // There may be no member left to complete the leave, so notify the reachable members
            // directly.
            Some(member)
                if member.up_number().is_none() && member.status() == MemberStatus::Leaving =>
            {
                self.leave_before_up(now);
            }
            Some(member) if member.status() == MemberStatus::Up => {
                self.handle_unaware_member(now, via)
            }
            Some(_) | None => {}
        }
    }

    fn send_join(&mut self, via: &UniqueAddress, cluster: ClusterId) {
        let from = self.own.clone();
        let profile = self.profile.as_ref().clone();
        self.send(via, MembershipPdu::Join { from, cluster, profile });
    }

    /// Answers a member of another cluster that mistakes this node for a member of its own cluster.
    pub(super) fn reply_to_other_cluster(&mut self, now: Instant, pdu: &MembershipPdu) {
        self.refusals.record(RefusedPdu::OtherCluster);
        let Some(cluster) = self.cluster else { return };
        let from = pdu.sender();
        if matches!(pdu, MembershipPdu::Join { .. }) {
            return self.send_nack(from);
        }
        // Ignore a discovery heartbeat if this cluster is meant to stay separate.
        let is_discovery =
            matches!(pdu, MembershipPdu::Heartbeat(beat) if beat.sequence == MIN_CHALLENGE);
        if !(is_discovery && self.keeps_apart()) && self.try_notify(now, from) {
            // Send `Full`, because `Granted` would look like the reply to an `InitJoin`.
            self.send_ack(now, from, cluster, Admission::Full);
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
        self.rounds.probe = Some(now + self.probe_delay());
        self.record_member_seeds();
        let is_member = |address: &Address| self.gossip.members_at(address).next().is_some();
        // Do not probe the old address of a member that has returned under another scheme.
        let is_absent = |address: &&Address| {
            !self
                .gossip
                .members()
                .any(|member| is_same_host_and_port(member.node().address(), address))
        };
        let former = self.lost_addresses.iter().chain(self.recently_removed(now)).filter(is_absent);
        let known = set_of(self.joiner.other_seeds().chain(former));
        let candidates: Vec<_> =
            known.into_iter().filter(|address| !is_member(address)).cloned().collect();
        // A member of another cluster may have joined this cluster since.
        let contacts = self.merge_contacts(now).into_iter().filter(|address| !is_member(address));
        let contacts: Vec<_> = contacts.cloned().collect();
        let mut targets = self.rng.choose_multiple(candidates, MAX_PROBES_PER_LIST);
        targets.extend(self.rng.choose_multiple(contacts, MAX_PROBES_PER_LIST));
        for address in targets {
            self.probe(address);
        }
    }

    /// Returns the delay until the next probe round. The delay grows with the cluster size, so that
    /// the total probe rate stays roughly constant.
    fn probe_delay(&self) -> Duration {
        let interval = self.settings.join.probe_interval;
        let members = u32::try_from(self.gossip.member_count()).unwrap_or(u32::MAX);
        (interval / SMALL_CLUSTER_PROBE_ROUNDS)
            .max(interval.saturating_mul(members) / MEMBERS_PER_PROBE)
    }

    /// Asks the node at `address` whether it belongs to another cluster.
    pub(super) fn probe(&mut self, address: Address) {
        self.send_init_join(address, self.cluster);
    }

    fn send_init_join(&mut self, seed: Address, cluster: Option<ClusterId>) {
        let from = self.own.clone();
        let settings = self.shared_settings.clone();
        self.send_queue
            .push(PendingSend::Pdu(seed, MembershipPdu::InitJoin { from, cluster, settings }));
    }

    /// Returns the id for a cluster that this node would form now.
    #[doc(hidden)]
    pub fn draw_cluster_id(&mut self, now: Instant) -> ClusterId {
        // Mix in the node key, so that two nodes with the same RNG seed still draw different ids.
        let random = self.rng.u64(..) ^ NodeKey::of(&self.own).get();
        ClusterId::formed_at(self.removal_time(now), random)
    }

    pub(super) fn form(&mut self, now: Instant) {
        let id = self.draw_cluster_id(now);
        if !self.downing.has_lease() && !self.needs_formation_permit {
            return self.form_as(now, id);
        }
        // Keep searching, because another node may get the lease. Keep the first id, for which the
        // lease was requested.
        let id = self.pending_formation.take().map_or(id, |pending| pending.id);
        let basis = self.formation_basis.take();
        self.pending_formation = Some(PendingFormation { id, basis, is_succession: false });
        self.joiner.handle_wait(now);
    }

    /// Returns whether `node` has recently answered this node's search for a cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn has_heard(&self, now: Instant, node: &Address) -> bool {
        self.joiner.has_recent_reply(now, node)
    }

    /// Requires the driver's permission before this node forms a cluster. The requirement ends once
    /// the node becomes a member or rejoins.
    pub fn ask_first(&mut self) {
        self.needs_formation_permit = true;
    }

    /// Returns whether this node needs the driver's permission to form a cluster, regardless of any
    /// lease.
    #[must_use]
    pub fn asks_first(&self) -> bool {
        self.needs_formation_permit
    }

    /// Returns the id of the cluster that this node wants to form, if formation is waiting for a
    /// lease or for permission.
    #[must_use]
    pub fn poll_forming(&self) -> Option<ClusterId> {
        let forming = self.pending_formation.as_ref().filter(|_| self.phase == Phase::Joining)?;
        Some(forming.id)
    }

    /// Permits the formation of the cluster `id`, as requested through `poll_forming`. Has no
    /// effect if this node is about to join another cluster, unless the lease alone decides.
    pub fn handle_may_form(&mut self, now: Instant, id: ClusterId) {
        let is_free = self.joiner.pending_join().is_none() || self.succession.is_decisive;
        let is_requested = self.poll_forming() == Some(id) && is_free;
        if let Some(PendingFormation { id, basis, .. }) =
            self.pending_formation.take_if(|_| is_requested)
        {
            self.formation_basis = basis;
            self.form_as(now, id);
            self.settle(now);
        }
    }

    pub(super) fn form_as(&mut self, now: Instant, id: ClusterId) {
        self.guard_formation(now);
        if self.gossip.add(Member::joining(self.own.clone(), self.profile.clone())).is_err() {
            return;
        }
        self.become_member(now, id);
        self.begin_confirmation(now);
        self.probe_counted_nodes(now);
        self.bump_version();
        self.lead(now);
    }

    /// Enters the `Member` phase and schedules the periodic rounds.
    fn become_member(&mut self, now: Instant, cluster: ClusterId) {
        self.joiner.handle_end();
        self.joiner.consume_formation_command();
        self.needs_formation_permit = false;
        self.cluster = Some(cluster);
        self.phase = Phase::Member;
        self.joined_at = Some(now);
        // Add jitter, so that nodes admitted together do not all gossip at the same time.
        let gossip = now + self.settings.gossip_interval.mul_f64(self.rng.f64());
        self.rounds = Rounds {
            gossip: Some(gossip),
            late_by: Duration::ZERO,
            leader: Some(now + self.settings.leader_interval),
            probe: Some(now + self.probe_delay().mul_f64(self.rng.f64())),
        };
        self.is_changed = true;
    }

    fn process_ack(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
        admission: Admission,
    ) {
        if self.phase != Phase::Joining {
            return self.refusals.record(RefusedPdu::Unasked);
        }
        let Some(reason) = refusal(admission) else {
            return self.joiner.handle_ack(now, from, cluster);
        };
        // Only a node that this node asks regularly can end the incarnation. An unsolicited contact
        // may not be a member at all.
        let is_final =
            reason == JoinRefusal::WasRemoved && self.joiner.is_contacting(from.address());
        self.report_join_refused(now, self.own.clone(), from.clone(), reason.clone());
        if is_final {
            self.stop(now, StopCause::Removed);
        } else {
            // Keep retrying: the cluster may end, or adopt matching settings in a rolling restart.
            self.joiner.handle_refused(now, from, &reason);
        }
    }

    fn process_welcome(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
        form: GossipForm,
    ) {
        if self.joiner.pending_join() != Some((from, cluster)) {
            return self.refusals.record(RefusedPdu::Unasked);
        }
        match Gossip::try_from(form) {
            Ok(gossip) if gossip.contains(&self.own) && gossip.contains(from) => {
                if self.joiner.former_cluster() == Some(cluster) {
                    // The former cluster survived, so no member was left out of a replacement
                    // cluster.
                    self.possibly_running.clear();
                }
                self.gossip = gossip;
                self.gossip.mark_seen(&self.own, self.seen_mark());
                self.become_member(now, cluster);
                self.report_voters_to_members();
            }
            Ok(_) => self.refusals.record(RefusedPdu::WithoutMe),
            Err(_) => self.refusals.record(RefusedPdu::Malformed),
        }
    }

    fn admission(&self, node: &UniqueAddress, settings: &SharedSettings) -> Admission {
        if self.gossip.has_tombstone(node) {
            return Admission::WasRemoved;
        }
        if !self.gossip.contains(node) && self.gossip.member_count() >= MAX_MEMBERS {
            return Admission::Full;
        }
        self.single_node_refusal(node).unwrap_or_else(|| settings.check(&self.shared_settings))
    }

    fn send_ack(
        &mut self,
        now: Instant,
        to: &UniqueAddress,
        cluster: ClusterId,
        admission: Admission,
    ) {
        if admission == Admission::Granted {
            self.non_members.admit(now, to);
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
        let reason = refusal(self.admission(joiner, settings));
        self.record_refused_joiner(now, joiner.address(), reason.as_ref(), settings);
        if let Some(reason) = reason {
            self.report_join_refused(now, joiner.clone(), self.own.clone(), reason);
        }
    }

    /// Emits a `JoinRefused` event, unless the same refusal of the joiner has already been
    /// reported.
    fn report_join_refused(
        &mut self,
        now: Instant,
        joiner: UniqueAddress,
        by: UniqueAddress,
        reason: JoinRefusal,
    ) {
        let peer = if joiner == self.own { &by } else { &joiner };
        let is_reported =
            self.refused.get(&joiner).is_some_and(|previous| previous.reason == reason);
        if is_reported || !self.try_notify(now, peer) {
            return;
        }
        if self.refused.len() >= MAX_REFUSED_JOINERS {
            self.refused.clear();
        }
        let record = RefusalRecord { by: by.clone(), reason: reason.clone() };
        self.refused.insert(joiner.clone(), record);
        self.events.push_back(ClusterEvent::JoinRefused { joiner, by, why: reason });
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
pub(super) const MAX_REFUSED_JOINERS: usize = 256;
/// The lateness of the joiner's timer above which the process is considered to have been paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(2);
/// The maximum number of addresses probed per round, from each of the two candidate lists.
const MAX_PROBES_PER_LIST: usize = 3;
/// The number of probe rounds per `probe_interval` in a small cluster.
const SMALL_CLUSTER_PROBE_ROUNDS: u32 = 5;
/// The cluster size at which each member runs one probe round per `probe_interval`.
const MEMBERS_PER_PROBE: u32 = 50;
