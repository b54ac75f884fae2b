//! Non-member diagnostics: tracks nodes that an operator may expect to be members, namely
//! [`Missing`] former members and refused joiners.

use std::time::{Duration, Instant};

use super::joining::{MAX_REFUSED_JOINERS, RefusalRecord};
use super::rejoin::MAX_LOST_ADDRESSES;
use super::{Membership, Phase};
use crate::address::Address;
use crate::membership::downing::{View, ViewStatus};
use crate::membership::event::{JoinRefusal, StopCause};
use crate::membership::explain::Missing;
use crate::membership::member::MemberStatus;
use crate::membership::pdu::{Admission, MembershipPdu};
use crate::membership::rejoin_state::RejoinState;
use crate::membership::sets::set_of;
use crate::membership::shared_settings::SharedSettings;

/// The latest request from a node with incompatible settings.
#[derive(Debug, Clone)]
pub(super) struct RefusedJoiner {
    requested_at: Instant,
    reason: JoinRefusal,
    settings_diff: Option<String>,
}

impl Membership {
    /// Records each request refused because of incompatible settings.
    ///
    /// Other refusals are not tracked: a full cluster is not the joiner's fault, and a removed node
    /// rejoins as a new incarnation.
    pub(super) fn record_refused_joiner(
        &mut self,
        now: Instant,
        joiner: &Address,
        reason: Option<&JoinRefusal>,
        settings: &SharedSettings,
    ) {
        self.refused_joiners.retain(|_, request| now < request.requested_at + REFUSED_JOINER_TTL);
        let Some(reason @ JoinRefusal::Settings { .. }) = reason else {
            self.refused_joiners.remove(joiner);
            return;
        };
        if self.refused_joiners.len() < MAX_REFUSED_JOINERS
            || self.refused_joiners.contains_key(joiner)
        {
            let settings_diff = settings.describe_differences(&self.shared_settings);
            self.refused_joiners.insert(
                joiner.clone(),
                RefusedJoiner { requested_at: now, reason: reason.clone(), settings_diff },
            );
        }
    }

    /// Updates the record of the member that refuses this node. If the recorded member has stopped
    /// refusing, another member takes its place, because the recorded member may have left the
    /// cluster.
    pub(super) fn update_refusing_member(&mut self, now: Instant, pdu: &MembershipPdu) {
        let MembershipPdu::InitJoinAck {
            from, admission: Admission::Incompatible { names }, ..
        } = pdu
        else {
            return;
        };
        let is_awaited = self.is_expected(pdu);
        let Some(RefusalRecord { by, reason: JoinRefusal::Settings { names: known_names } }) =
            self.refused.get_mut(&self.own)
        else {
            return;
        };
        let is_expired = self.refused_at.is_none_or(|at| now >= at + REFUSAL_TTL);
        if is_awaited && names == known_names && (by == from || is_expired) {
            by.clone_from(from);
            self.refused_at = Some(now);
        }
    }

    /// Returns whether the last refusal of this node is recent enough to still apply. The refusing
    /// member, or its whole cluster, may be gone.
    pub(super) fn is_still_refused(&self, now: Instant) -> bool {
        let ttl = REFUSAL_TTL + 5 * self.settings.join.ask_interval;
        self.phase == Phase::Joining && self.refused_at.is_none_or(|at| now < at + ttl)
    }

    /// Returns the refused nodes still asking for admission, with the reasons for refusal.
    pub(super) fn refused_joiners(&self, now: Instant) -> Vec<(Address, JoinRefusal)> {
        let is_retrying = |joiner: &Address, requested_at: Instant| {
            let mut former = self.gossip.members_at(joiner);
            now < requested_at + REFUSED_JOINER_TTL
                && former.all(|member| member.status() == MemberStatus::Down)
        };
        let recent = self
            .refused_joiners
            .iter()
            .filter(|(joiner, request)| is_retrying(joiner, request.requested_at));
        recent.map(|(joiner, request)| (joiner.clone(), request.reason.clone())).collect()
    }

    /// Returns, for each refused node, a description of the differences from the cluster's
    /// settings.
    pub(super) fn settings_diffs(&self) -> Vec<(Address, String)> {
        let mut diffs = Vec::new();
        for (joiner, request) in &self.refused_joiners {
            if let Some(settings_diff) = &request.settings_diff {
                diffs.push((joiner.clone(), settings_diff.clone()));
            }
        }
        diffs
    }

    /// Returns the seeds that may belong to another cluster.
    ///
    /// These are the seeds not known to have been in a cluster with this node, excluding seeds
    /// listed only by a join command. For a lone member, they are all other seeds except the seeds
    /// that left gracefully.
    #[must_use]
    pub fn seeds_elsewhere(&self) -> Vec<Address> {
        if !self.is_member() {
            return Vec::new();
        }
        let is_alone = self.gossip.member_count() <= 1;
        let was_removed = |seed: &Address| {
            self.gossip
                .tombstones()
                .any(|(removed, _)| is_same_host_and_port(removed.address(), seed))
        };
        // If a seed was removed before this node joined, the reason may be unknown to all current
        // members.
        let is_known = |seed: &Address| {
            if is_alone {
                !self.lost_addresses.contains(seed)
                    && self.is_or_was_member(seed)
                    && was_removed(seed)
            } else {
                self.is_or_was_member(seed) || self.joiner.is_command_only_seed(seed)
            }
        };
        self.joiner.other_seeds().filter(|seed| !is_known(seed)).cloned().collect()
    }

    /// Returns the addresses to probe for other clusters: the seeds and the lost members.
    pub fn known_elsewhere(&self) -> impl Iterator<Item = &Address> {
        self.joiner.other_seeds().chain(&self.lost_addresses)
    }

    /// Returns the addresses of recently removed members.
    ///
    /// A member that left gracefully may be restarted outside its cluster, for example with itself
    /// as the only seed. After `REMOVED_PROBE_PERIOD`, the member is assumed to be permanently gone
    /// and is no longer dialled.
    pub(super) fn recently_removed(&self, now: Instant) -> impl Iterator<Item = &Address> {
        let since = self.removal_time(now).minus(REMOVED_PROBE_PERIOD);
        let recent = self.gossip.tombstones().filter(move |(_, removed)| *removed >= since);
        recent.map(|(node, _)| node.address())
    }

    /// Returns whether a removed member with this address still has a tombstone.
    pub(super) fn was_member(&self, node: &Address) -> bool {
        self.gossip.tombstones().any(|(removed, _)| removed.address() == node)
    }

    /// Records which seeds are or were members, because their tombstones expire after a day.
    pub(super) fn record_member_seeds(&mut self) {
        let seeds =
            self.joiner.other_seeds().filter(|seed| self.is_or_was_member(seed)).cloned().collect();
        self.member_seeds = seeds;
    }

    /// Marks any seed with the host and port of a removed member as a former member.
    pub(super) fn record_removed_seed(&mut self, node: &Address) {
        let is_same_node = |seed: &&Address| is_same_host_and_port(seed, node);
        self.member_seeds.extend(self.joiner.other_seeds().filter(is_same_node).cloned());
    }

    /// Returns whether `node` is or was a member of this node's current or former cluster.
    fn is_or_was_member(&self, node: &Address) -> bool {
        let former = self.joiner.rejoin_state().into_iter().flat_map(RejoinState::former);
        let members = self.gossip.members().map(|member| member.node().address());
        self.member_seeds.contains(node)
            || members.chain(former).any(|address| is_same_host_and_port(address, node))
    }

    /// Records the graceful shutdown of a node that was between this node's former cluster and the
    /// next cluster. Neither cluster's state shows such a departure.
    pub(super) fn record_departure(&mut self, node: &Address) {
        let is_between_clusters = match self.phase {
            Phase::Stopped(StopCause::Merged) => self.gossip.members_at(node).next().is_some(),
            // Where processes exit when their membership ends, a goodbye does not indicate an
            // intentional shutdown.
            _ => !self.is_former_from_file && self.lost_addresses.contains(node),
        };
        if is_between_clusters
            && self.departed.len() < MAX_LOST_ADDRESSES
            && !self.departed.contains(node)
        {
            self.departed.push(node.clone());
        }
    }

    /// Returns the members of this node's former cluster that have not appeared in the replacement
    /// cluster.
    ///
    /// Returns an empty list if the former cluster survived, because its members then know which
    /// nodes were downed. A newcomer on the host of a missing member, at a port that no former
    /// member had, counts as the restart of the missing member.
    pub(super) fn missing_members(&self, now: Instant) -> Vec<Missing> {
        // If the former cluster is still running, its members are not missing. The cluster has its
        // own diagnostic.
        let is_new = |former: &&RejoinState| {
            Some(former.cluster()) != self.cluster
                && !self.is_cluster_recently_seen(now, former.cluster())
        };
        let former = self.joiner.rejoin_state().filter(is_new).filter(|_| self.is_member());
        let (Some(former), Some(joined)) = (former, self.joined_at) else { return Vec::new() };
        // A former member is reported once the failure detection time has passed. If a formation
        // command ended the wait, silent members are reported immediately.
        let age = now.saturating_duration_since(joined);
        let is_early = age < self.detection_time();
        if is_early && !self.joiner.had_formation_command || age >= MISSING_REPORT_PERIOD {
            return Vec::new();
        }
        let members = self.gossip.members().map(|member| member.node().address());
        let removed = self.gossip.tombstones().map(|(removed, _)| removed.address());
        let mut present = set_of(members.chain(removed));
        let mut missing: Vec<_> = former
            .former()
            .filter(|node| !present.contains(node) && !self.departed.contains(node))
            .collect();
        missing.retain(|node| !is_early || !self.joiner.has_recent_reply(now, node));
        // Members that were asked to leave, or never became `Up`, are not reported.
        let views = self.former_view.iter().flat_map(View::members).chain(&self.former_leavers);
        for member in views {
            let is_exempt = matches!(member.status, ViewStatus::Leaving | ViewStatus::Exiting)
                || member.up_number == u64::MAX
                || self.former_leavers.contains(member);
            missing.retain(|node| !is_exempt || *node != member.address.address());
        }
        // A member that was still joining the former cluster may be a moved node whose old address
        // had not been removed yet, so treat the member as a newcomer.
        let known = self.former_view.iter().chain(&self.former_centres).flat_map(View::members);
        let settled: Vec<_> = known.filter(|member| !member.status.is_arriving()).collect();
        present.retain(|node| !settled.iter().any(|member| member.address.address() == *node));
        for newcomer in present {
            if let Some(index) = missing.iter().position(|node| node.host() == newcomer.host()) {
                missing.remove(index);
            }
        }
        let missing = missing.into_iter();
        missing
            .map(|node| Missing { node: node.clone(), over_in: MISSING_REPORT_PERIOD - age })
            .collect()
    }
}

/// Returns whether two addresses have the same host and port, and thus belong to the same node.
/// While a cluster migrates to another transport, its seeds are listed under both schemes.
pub(super) fn is_same_host_and_port(one: &Address, other: &Address) -> bool {
    (one.host(), one.port()) == (other.host(), other.port())
}

/// The maximum expected interval between the join requests of a refused node. The value is twice
/// the longest dial backoff over a WAN.
const REFUSED_JOINER_TTL: Duration = Duration::from_secs(60);
/// The maximum expected interval between a member's refusals of this node. The value spans several
/// rounds of join requests.
const REFUSAL_TTL: Duration = Duration::from_secs(5);
/// How long the address of a removed member is probed, in case the member has been restarted.
const REMOVED_PROBE_PERIOD: Duration = Duration::from_secs(60);
/// How long a former member is reported as missing. An on-call operator is expected to have
/// responded by then.
const MISSING_REPORT_PERIOD: Duration = Duration::from_secs(15 * 60);
