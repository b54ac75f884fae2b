//! Cluster merge: combines clusters that formed separately or survived a split. Each cluster
//! negotiates through a single member, its *speaker*.
//!
//! ```text
//!   any member of A            speaker of A          speaker of the larger cluster B
//!        |-- Card(B) ------------->|                     |  the member has discovered B
//!        |                         |-- Offer(A) -------->|
//!        |                         |<-- Promise ---------|  B will not dissolve for PROMISE_TTL
//!        |<======== Move(into B) ==|                     |  all members of A rejoin in B
//! ```
//!
//! A speaker that has offered to dissolve its cluster makes no promise until the offer is answered
//! or expires. A speaker that has promised makes no offer until the promise expires. Two or more
//! clusters therefore never dissolve into each other in a cycle, however stale their information
//! is. A speaker promises only after its monitored members have answered a heartbeat sent after the
//! offer arrived, because an undetected crash could end B, and A with it.
//!
//! Both clusters first wait until they have converged. Meanwhile the discovery spreads to further
//! members, so the merge does not depend on the two members that have met. If both clusters are
//! ready and have not merged after 15 s, `explain` names the two speakers.
//!
//! *Twins* are two sides of the same cluster that have both survived and removed each other, for
//! example when a partition heals at the moment of the decision. Their speakers can no longer
//! communicate, so the smaller side dissolves without an offer. If no two nodes of the sides can
//! communicate, the last member of the smaller side rejoins, because both sides accept a new
//! incarnation.
//!
//! # Consequences
//!
//! - The nodes of the dissolving cluster rejoin regardless of `when_downed`, and log the sizes of
//!   both clusters.
//! - Nodes that lose all contact with the other cluster before their admission form their own
//!   cluster again. If the larger cluster loses its majority before the newcomers are `Up`, all
//!   nodes wait for the missing members or for a manual join.
//! - Singletons of the dissolving cluster stop. The instance in the surviving cluster normally
//!   continues. It restarts with a higher fencing token if it started before the stopped instance,
//!   or before its own cluster was formed. The restart needs an answer from every member, so it
//!   waits while a data centre is unreachable.
//! - An unreachable data centre does not block a merge. If its cluster dissolves, the data centre
//!   continues alone until it reaches a seed or a former member, so at least one of those must keep
//!   running.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::StopCause;
use crate::membership::gossip::RemovalTime;
use crate::membership::member::Member;
use crate::membership::pdu::MembershipPdu;
use crate::membership::refusals::RefusedPdu;
use crate::membership::summary::{ClusterSummary, MAX_CONTACTS, Stance};

/// The state of this node's merge negotiations with the speakers of other clusters.
#[derive(Debug, Default)]
pub(super) struct MergeState {
    /// This node's latest offer to dissolve its cluster.
    offered: Option<SentOffer>,
    /// The latest unanswered offer from another cluster.
    pending_offer: Option<PendingOffer>,
    /// The time until which this node has promised not to dissolve its cluster.
    promised_until: Option<Instant>,
    /// The formation time, in seconds since 1970, of the youngest cluster with `Up` members that
    /// has received a promise.
    pub(super) last_absorbed_formed_at: Option<u64>,
    /// The removed members known to be running as a twin cluster. Cleared when the member list
    /// changes.
    twin: Option<TwinCluster>,
    /// The members that keep reporting that they do not know this node.
    unaware_members: BTreeMap<UniqueAddress, UnawareMember>,
}

/// Another cluster's offer to dissolve into the cluster `to`.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) from: UniqueAddress,
    pub(super) to: ClusterId,
    pub(super) summary: ClusterSummary,
    pub(super) removed: Vec<(UniqueAddress, RemovalTime)>,
}

/// This node's offer to dissolve its cluster into the cluster `to`.
#[derive(Debug, Clone, Copy)]
struct SentOffer {
    to: ClusterId,
    sent_at: Instant,
}

/// A received offer whose answer is deferred.
#[derive(Debug)]
struct PendingOffer {
    offer: Offer,
    /// The heartbeat round that the monitored members must answer first.
    round: u64,
}

/// The twin cluster: the other side of a split in which both sides have removed each other.
#[derive(Debug)]
struct TwinCluster {
    since: Instant,
    /// The members of the other side that have refused this node.
    members: BTreeSet<Address>,
}

/// A member that has repeatedly reported not knowing this node.
#[derive(Debug)]
struct UnawareMember {
    since: Instant,
    last_report: Instant,
}

impl MergeState {
    /// Returns the target cluster of the current offer, unless the offer has expired.
    fn offered(&self, now: Instant) -> Option<ClusterId> {
        let offered = self.offered.filter(|offer| now < offer.sent_at + OFFER_TTL);
        offered.map(|offer| offer.to)
    }

    fn has_promised(&self, now: Instant) -> bool {
        self.promised_until.is_some_and(|until| now < until)
    }
}

impl Membership {
    /// Returns the summary of this node's cluster. Returns `None` if this node is not a member, or
    /// if no eligible speaker is reachable.
    pub(super) fn summary(&self) -> Option<ClusterSummary> {
        let cluster = self.cluster.filter(|_| self.is_member())?;
        let up = || self.gossip.members().filter(|member| member.status().takes_part());
        let unreachable = self.unreachable();
        // A member that has confirmed its exit no longer answers, but may stay in the member list
        // for a long time.
        let is_gone = |node| unreachable.contains(node) || self.exiting_confirmed.contains(node);
        // All members remain newcomers while the cluster is below its minimum size.
        let are_all_newcomers = self.gossip.members().all(|member| member.status().is_entering());
        let may_speak = |member: &Member| are_all_newcomers || member.status().takes_part();
        let eligible =
            || self.gossip.members().filter(|member| may_speak(member) && !is_gone(member.node()));
        let speaker = eligible().next()?.node().clone();
        let contacts = eligible().map(|member| member.node().address().clone()).take(MAX_CONTACTS);
        let view = self.perspective();
        let missing = self.perspective().unreachable();
        let has_unreachable_member =
            view.neighbours().any(|member| missing.contains(member.node()));
        let stance = if self.keeps_apart() {
            Stance::Apart
        } else if has_unreachable_member || !view.is_converged() || self.may_be_removed() {
            // Only the local data centre is checked. Another data centre may be unreachable for a
            // long time, and each data centre converges independently.
            Stance::Unsettled
        } else {
            Stance::Ready
        };
        let size = u32::try_from(up().count()).unwrap_or(u32::MAX);
        Some(ClusterSummary { cluster, speaker, size, contacts: contacts.collect(), stance })
    }

    /// Sends a placeholder summary to a member of another cluster if this cluster currently has no
    /// speaker. A node of version 06f4296f dissolves its own cluster after several replies without
    /// a summary.
    pub(super) fn send_placeholder_summary(&mut self, to: &UniqueAddress) {
        if let (Some(cluster), None) = (self.cluster, self.summary()) {
            let speaker = self.own.clone();
            let contacts = vec![self.own.address().clone()];
            self.send_summary(
                to,
                ClusterSummary { cluster, speaker, size: 0, contacts, stance: Stance::Unsettled },
            );
        }
    }

    /// Handles the summary of another cluster, received from one of its members.
    pub(super) fn process_summary(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        other: ClusterSummary,
    ) {
        let Some(local) = self.summary() else { return };
        if local.cluster == other.cluster
            && (self.gossip.contains(&other.speaker)
                || self.is_reconnecting_to(now, &other.speaker))
        {
            return;
        }
        let is_first_summary = self.record_summary(now, from, &other);
        if self.is_superseded_by(from, &other) {
            // Dissolve without an offer, because the two speakers may not reach each other.
            self.dissolve(now, other);
        } else if other.yields_to(&local) {
            // The other speaker may not know of this cluster yet. The sender will forward the
            // summary.
            if self.try_notify(now, from) {
                self.send_summary(from, local);
            }
        } else if local.yields_to(&other) {
            if local.speaker == self.own {
                self.offer_merge(now, local, other);
            } else {
                // The speaker will then probe the other cluster directly.
                self.send_summary(&local.speaker, other.with_contact(from.address()));
            }
        } else if local.cluster == other.cluster && local.ranks_below(&other) {
            // The other side may still list members of this side as its own, and wait for them
            // forever.
            self.rejoin_if_twin_persists(now, TWIN_UNSETTLED_DELAY);
        } else if is_first_summary {
            self.forward_summary(&other);
        }
    }

    /// Forwards the summary of a cluster that cannot merge yet to a few members. This node may be
    /// gone by the time of the merge.
    fn forward_summary(&mut self, other: &ClusterSummary) {
        let mut recipients = Vec::new();
        for member in self.gossip.members() {
            let node = member.node();
            if *node != self.own && recipients.len() < MAX_CONTACTS {
                recipients.push(node.clone());
            }
        }
        for member in &recipients {
            self.send_summary(member, other.clone());
        }
    }

    /// Handles another cluster's offer to dissolve into this cluster.
    pub(super) fn process_offer(&mut self, now: Instant, offer: Offer) {
        // With a long heartbeat interval, an offer is repeated before the awaited round has run, so
        // keep waiting for the same round.
        let round = match self.merge_state.pending_offer.take() {
            Some(PendingOffer { round, .. }) if self.heartbeats.round() <= round => round,
            _ => self.heartbeats.round() + 1,
        };
        self.reply_to_offer(now, offer, round);
    }

    /// Answers the pending offer, if the monitored members have replied to the awaited heartbeat
    /// round.
    pub(super) fn retry_pending_offer(&mut self, now: Instant) {
        if let Some(PendingOffer { offer, round }) = self.merge_state.pending_offer.take() {
            self.reply_to_offer(now, offer, round);
        }
    }

    fn reply_to_offer(&mut self, now: Instant, offer: Offer, round: u64) {
        let Some(local) = self.summary() else { return };
        if local.cluster != offer.to
            || local.speaker != self.own
            || !offer.summary.yields_to(&local)
        {
            return self.send_summary(&offer.from, local);
        }
        if !self.merge_state.has_promised(now) && !self.have_all_replied(round) {
            self.merge_state.pending_offer = Some(PendingOffer { offer, round });
            return;
        }
        let Offer { from, summary, removed, .. } = offer;
        match self.merge_state.offered(now) {
            // Both clusters have made an offer to each other, based on stale information. The lower
            // cluster id survives.
            Some(cluster) if cluster == summary.cluster && local.cluster < cluster => {
                self.merge_state.offered = None;
            }
            // The other speaker will repeat its offer once this node's own offer is resolved.
            Some(_) => return,
            None => {}
        }
        self.merge_state.promised_until = Some(now + PROMISE_TTL);
        let removal_time = self.removal_time(now);
        if summary.size > 0 {
            let formed = summary.cluster.formation_secs(removal_time);
            self.merge_state.last_absorbed_formed_at =
                self.merge_state.last_absorbed_formed_at.max(Some(formed));
        }
        if self.gossip.add_tombstones(removed, removal_time) {
            self.bump_version();
        }
        let own_node = self.own.clone();
        let to = summary.cluster;
        self.send(&from, MembershipPdu::Promise { from: own_node, to, card: local });
    }

    /// Returns whether all full members that this node monitors in its data centre have answered
    /// heartbeat round `round` or a later round.
    fn have_all_replied(&self, round: u64) -> bool {
        for member in self.perspective().neighbours() {
            let has_replied = self.heartbeats.has_replied(member.node(), round);
            if member.status().takes_part() && has_replied == Some(false) {
                return false;
            }
        }
        true
    }

    /// Handles another cluster's promise. Dissolves this cluster if the promise answers the current
    /// offer.
    pub(super) fn process_promise(&mut self, now: Instant, to: ClusterId, summary: ClusterSummary) {
        let is_awaited = self.cluster == Some(to)
            && self.merge_state.offered(now) == Some(summary.cluster)
            && self.summary().is_some_and(|summary| summary.speaker == self.own);
        if is_awaited {
            self.dissolve(now, summary);
        } else {
            self.refusals.record(RefusedPdu::Unasked);
        }
    }

    /// Ends this node's membership because its cluster is dissolving into `into`.
    pub(super) fn process_dissolve(&mut self, now: Instant, into: ClusterSummary) {
        let mut size = 0_usize;
        for member in self.gossip.members() {
            size += usize::from(member.status().takes_part());
        }
        self.decision_log = Some(format!(
            "this node's cluster ({size} up) is merging into the cluster of {} ({} up)",
            into.speaker.address(),
            into.size
        ));
        self.merge_target = Some(into);
        self.stop(now, StopCause::Merged);
    }

    pub(super) fn send_summary(&mut self, to: &UniqueAddress, summary: ClusterSummary) {
        self.send(to, MembershipPdu::Card { from: self.own.clone(), card: summary });
    }

    /// Tells a member that this node's cluster has dissolved.
    pub(super) fn notify_dissolved(&mut self, now: Instant, to: &UniqueAddress) {
        let Some((cluster, into)) = self.cluster.zip(self.merge_target.clone()) else { return };
        if self.try_notify(now, to) {
            self.send(to, MembershipPdu::Move { from: self.own.clone(), cluster, into });
        }
    }

    fn offer_merge(&mut self, now: Instant, local: ClusterSummary, other: ClusterSummary) {
        if self.merge_state.has_promised(now) || self.merge_state.offered(now).is_some() {
            return;
        }
        let is_twin = local.cluster == other.cluster;
        let is_fenced = self.gossip.has_tombstone(&other.speaker);
        if is_twin || is_fenced || other.stance == Stance::Fixed {
            // Skip the offer: the other cluster never dissolves, or its speaker was removed here
            // and cannot be contacted.
            return self.dissolve(now, other);
        }
        self.merge_state.offered = Some(SentOffer { to: other.cluster, sent_at: now });
        let removed = self.gossip.tombstones().map(|(node, at)| (node.clone(), at)).collect();
        let from = self.own.clone();
        let to = other.cluster;
        self.send(&other.speaker, MembershipPdu::Offer { from, to, card: local, removed });
    }

    fn dissolve(&mut self, now: Instant, into: ClusterSummary) {
        let Some(cluster) = self.cluster else { return };
        let others = self.gossip.members().map(Member::node).filter(|node| **node != self.own);
        for member in others.cloned().collect::<Vec<_>>() {
            let from = self.own.clone();
            let into = into.clone();
            self.send(&member, MembershipPdu::Move { from, cluster, into });
        }
        self.process_dissolve(now, into);
    }

    /// Handles evidence that a removed member is running in a twin cluster, which has removed this
    /// node.
    ///
    /// The only known members of the other side are the nodes that have refused this node. If they
    /// outnumber the local members, this side is the smaller. Otherwise, this node waits longer,
    /// because it may not have heard from all of them.
    pub(super) fn handle_twin_contact(&mut self, now: Instant, by: &UniqueAddress) {
        let Some(local) = self.summary() else { return };
        let other = self.twin_cluster(now);
        other.members.insert(by.address().clone());
        let local_rank = (local.size as usize, Reverse(Some(local.speaker.address())));
        let is_smaller = local_rank < (other.members.len(), Reverse(other.members.first()));
        self.rejoin_if_twin_persists(
            now,
            if is_smaller { TWIN_REJOIN_DELAY } else { TWIN_UNKNOWN_SIZE_DELAY },
        );
    }

    /// Downs this node so that it rejoins, if the node is the last member in address order and the
    /// twin split has lasted for `delay`.
    fn rejoin_if_twin_persists(&mut self, now: Instant, delay: Duration) {
        let since = self.twin_cluster(now).since;
        let is_last = self.gossip.members().last().is_some_and(|member| *member.node() == self.own);
        let is_ready = self.summary().is_some_and(|summary| summary.stance == Stance::Ready);
        if is_last && is_ready && now.saturating_duration_since(since) >= delay {
            self.down_self(
                "two sides of the cluster have removed each other, and only a rejoined node can \
                 reach both",
            );
        }
    }

    fn twin_cluster(&mut self, now: Instant) -> &mut TwinCluster {
        let new_twin = || TwinCluster { since: now, members: BTreeSet::new() };
        self.merge_state.twin.get_or_insert_with(new_twin)
    }

    /// Handles a member's report that the member does not know this node.
    ///
    /// If no node remains to tell the member about this side, the member continues alone and would
    /// be awaited forever. After repeated reports, the member is therefore marked as terminated,
    /// which turns the two sides into twins. Members of other data centres are exempt, because they
    /// are not awaited and learn of this node late.
    pub(super) fn handle_unaware_member(&mut self, now: Instant, unaware: &UniqueAddress) {
        let is_local = self.perspective().neighbours().any(|member| member.node() == unaware);
        if !is_local || self.gossip.has_seen(unaware) {
            return;
        }
        let records = &mut self.merge_state.unaware_members;
        records.retain(|_, record| now < record.last_report + TWIN_REJOIN_DELAY);
        let first = UnawareMember { since: now, last_report: now };
        let record = records.entry(unaware.clone()).or_insert(first);
        record.last_report = now;
        if now.saturating_duration_since(record.since) >= TWIN_UNSETTLED_DELAY {
            self.terminate(unaware);
        }
    }

    /// Returns whether this node is the speaker of a cluster that will dissolve into the cluster of
    /// `member`, once the other cluster is ready.
    pub(super) fn would_yield_to(&self, member: &Address) -> bool {
        let is_ready_speaker = |summary: &ClusterSummary| {
            summary.speaker == self.own && summary.stance == Stance::Ready
        };
        let Some(local) = self.summary().filter(is_ready_speaker) else { return false };
        self.other_summaries().chain(self.non_members.reported_clusters()).any(|summary| {
            let may_merge = summary.stance != Stance::Apart && summary.contacts.contains(member);
            may_merge && local.ranks_below(summary)
        })
    }

    /// Discards the twin state, which applied only to the previous member list.
    pub(super) fn forget_twin(&mut self) {
        self.merge_state.twin = None;
    }

    /// Records an address at which another cluster may be found later.
    pub(super) fn record_lost_address(&mut self, address: &Address) {
        if !self.lost_addresses.contains(address) {
            self.lost_addresses.push_back(address.clone());
            if self.lost_addresses.len() > super::rejoin::MAX_LOST_ADDRESSES {
                self.lost_addresses.pop_front();
            }
        }
    }
}

/// The delay after which a node rejoins in order to connect twins that cannot communicate.
const TWIN_REJOIN_DELAY: Duration = Duration::from_secs(4);
/// The delay used instead of `TWIN_REJOIN_DELAY` while the other side may be the smaller side.
const TWIN_UNKNOWN_SIZE_DELAY: Duration = Duration::from_secs(30);
/// The delay used instead of `TWIN_REJOIN_DELAY` while the other side has not converged. Its latest
/// state may simply not have arrived yet.
const TWIN_UNSETTLED_DELAY: Duration = Duration::from_secs(10);
/// How long an offer stays valid.
const OFFER_TTL: Duration = Duration::from_secs(3);
/// How long a promise stays valid. The value exceeds the validity of an offer plus the time to
/// notify the members.
const PROMISE_TTL: Duration = Duration::from_millis(4_500);
