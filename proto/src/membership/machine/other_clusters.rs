//! Tracking of other clusters (islands) of the same system, and of the reasons why they have not
//! merged with the local cluster.
//!
//! Clusters learn of each other through a seed, a former member, a manual join, or a node that
//! knows both. A member that has left gracefully is also probed for a minute, in case it restarts
//! separately. Clusters with different settings stay apart, and only the members that have met the
//! other cluster report it, for up to three times `join.probe_interval` after the last contact.

use std::time::Instant;

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::ClusterEvent;
use crate::membership::explain::{Island, IslandOutlook};
use crate::membership::pdu::Admission;
use crate::membership::profile::Label;
use crate::membership::settings::Islands;
use crate::membership::summary::{ClusterSummary, MAX_CONTACTS, Stance};

/// The known facts about another cluster.
#[derive(Debug)]
pub(super) struct OtherCluster {
    first_seen: Instant,
    last_seen: Instant,
    /// The member from which this node heard most recently.
    member: UniqueAddress,
    /// The members heard from earlier, with the times. Without a summary, no other members are
    /// known.
    earlier_members: Vec<(Address, Instant)>,
    /// The cluster's summary, once a member has sent one.
    summary: Option<ClusterSummary>,
    /// The names of the settings that differ from the local settings.
    differing_settings: Vec<Label>,
    /// Whether the cluster is known only through a discovery heartbeat to a peer that exchanges
    /// messages with this node.
    is_known_by_traffic_only: bool,
    /// Whether the local cluster had `Islands::KeepApart` at the last contact. The other cluster is
    /// then not probed, even after the member with the setting has gone.
    is_kept_apart: bool,
    /// Whether `member` has joined the local cluster since the last contact.
    has_joined_local: bool,
}

impl Membership {
    /// Records contact with a member of another cluster, and emits an event on first discovery. If
    /// the node is also listed as a local member, marks the node as terminated.
    pub(super) fn record_other_cluster(
        &mut self,
        now: Instant,
        cluster: ClusterId,
        member: &UniqueAddress,
    ) {
        // A node removed during a process pause, or the other side of a split, has the local
        // cluster id.
        if self.cluster == Some(cluster) {
            return;
        }
        self.extend_first_work_delay(now, member);
        // The node is no longer trying to join.
        self.refused_joiners.remove(member.address());
        let is_kept_apart = self.keeps_apart();
        let is_recent = self.is_cluster_recently_seen(now, cluster);
        if let Some(entry) = self.islands.get_mut(&cluster) {
            let previous = entry.member.address();
            let node = member.address();
            if previous != node {
                entry.earlier_members.retain(|(other, _)| other != node);
                entry.earlier_members.insert(0, (previous.clone(), entry.last_seen));
                entry.earlier_members.truncate(MAX_CONTACTS);
            }
            (entry.last_seen, entry.is_known_by_traffic_only, entry.member) =
                (now, false, member.clone());
            (entry.is_kept_apart, entry.has_joined_local) = (is_kept_apart, false);
            if !is_recent {
                entry.first_seen = now;
            }
        } else if self.has_capacity_for_cluster(now) {
            let entry = OtherCluster {
                first_seen: now,
                last_seen: now,
                member: member.clone(),
                earlier_members: Vec::new(),
                summary: None,
                differing_settings: Vec::new(),
                is_known_by_traffic_only: false,
                is_kept_apart,
                has_joined_local: false,
            };
            self.islands.insert(cluster, entry);
            self.events.push_back(ClusterEvent::Island { cluster, member: member.clone() });
        }
        if self.gossip.contains(member) {
            self.terminate(member);
        }
    }

    /// Records another cluster that neither side probes for, found through a discovery heartbeat.
    pub(super) fn record_discovered_cluster(
        &mut self,
        now: Instant,
        cluster: ClusterId,
        member: &UniqueAddress,
    ) {
        let is_known_by_traffic_only = match self.islands.get(&cluster) {
            // The clusters are separate on purpose.
            Some(entry) if entry.stays_apart() => return,
            Some(entry) => entry.is_known_by_traffic_only || !self.is_recent(now, entry),
            None => true,
        };
        self.record_other_cluster(now, cluster, member);
        if let Some(entry) = self.islands.get_mut(&cluster) {
            entry.is_known_by_traffic_only = is_known_by_traffic_only;
        }
    }

    /// Records a summary sent by a member of another cluster. Returns whether this is the first
    /// summary of a cluster that may merge with the local cluster.
    pub(super) fn record_summary(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        summary: &ClusterSummary,
    ) -> bool {
        self.record_other_cluster(now, summary.cluster, from);
        let Some(entry) = self.islands.get_mut(&summary.cluster) else { return false };
        let is_first = entry.summary.replace(summary.clone()).is_none();
        entry.differing_settings.clear();
        let may_merge = !entry.stays_apart();
        if may_merge {
            // Keep probing the speaker, because a partition may outlast the record of the other
            // cluster.
            self.record_lost_address(summary.speaker.address());
        } else {
            self.is_join_command_rejected |= self.joiner.has_seed(from.address());
        }
        may_merge && is_first
    }

    /// Returns `true` once after a seed was found in a cluster that is kept apart from the local
    /// cluster.
    ///
    /// The driver must then withdraw the seeds listed only by a join command. Otherwise, a node
    /// downed in either cluster would rejoin the other cluster through these seeds.
    #[doc(hidden)]
    pub fn poll_futile_order(&mut self) -> bool {
        std::mem::take(&mut self.is_join_command_rejected)
    }

    /// Returns whether this node or any member has `Islands::KeepApart`.
    pub(super) fn keeps_apart(&self) -> bool {
        for member in self.gossip.members() {
            if member.profile().keeps_apart() {
                return true;
            }
        }
        self.settings.islands == Islands::KeepApart
    }

    /// Records the differing settings of another cluster, if the admission check found any.
    pub(super) fn record_differing_settings(&mut self, cluster: ClusterId, admission: &Admission) {
        if let (Some(entry), Admission::Incompatible { names }) =
            (self.islands.get_mut(&cluster), admission)
        {
            entry.differing_settings.clone_from(names);
        }
    }

    /// Returns whether this node has recently heard from another cluster.
    pub(super) fn is_cluster_recently_seen(&self, now: Instant, cluster: ClusterId) -> bool {
        self.islands.get(&cluster).is_some_and(|entry| self.is_recent(now, entry))
    }

    /// Returns the summaries received from other clusters.
    pub(super) fn other_summaries(&self) -> impl Iterator<Item = &ClusterSummary> {
        self.islands.values().filter_map(|entry| entry.summary.as_ref())
    }

    /// Returns the other clusters from which this node has recently heard.
    pub(super) fn other_clusters(&self, now: Instant) -> Vec<Island> {
        let local = self.summary();
        let active = self.islands.iter().filter(|(_, entry)| self.is_cluster_active(now, entry));
        let island = |(cluster, entry): (&ClusterId, &OtherCluster)| Island {
            cluster: *cluster,
            member: entry.member.clone(),
            members: entry.summary.as_ref().map(|summary| summary.size).filter(|size| *size > 0),
            contacts: self.contacts_of(now, entry),
            is_sought: self.is_probed(entry),
            speakers: match (&local, &entry.summary) {
                (Some(local), Some(other)) => Some((local.speaker.clone(), other.speaker.clone())),
                _ => None,
            },
            outlook: entry.outlook(local.as_ref()),
            known_for: entry.last_seen.saturating_duration_since(entry.first_seen),
        };
        active.map(island).collect()
    }

    /// Returns the contacts in another cluster's summary or, without a summary, the members heard
    /// from recently.
    fn contacts_of(&self, now: Instant, entry: &OtherCluster) -> Vec<Address> {
        if let Some(summary) = &entry.summary {
            return summary.contacts.clone();
        }
        let mut contacts = Vec::new();
        for (other, last_seen) in &entry.earlier_members {
            if self.is_contact_fresh(now, *last_seen) {
                contacts.push(other.clone());
            }
        }
        contacts
    }

    /// Returns the formation time, in seconds since 1970, of the youngest cluster that accidentally
    /// ran alongside the local cluster and has since dissolved or fallen silent.
    ///
    /// Such a cluster may have ended before reporting its activity, such as its singletons' fencing
    /// tokens.
    #[doc(hidden)]
    #[must_use]
    pub fn last_stray_formed(&self, now: Instant) -> Option<u64> {
        let mut last = self.merge_state.last_absorbed_formed_at;
        for (cluster, entry) in self.islands.iter() {
            let has_run = entry
                .summary
                .as_ref()
                .map_or(!entry.differing_settings.is_empty(), |summary| summary.size > 0);
            let is_other = self.cluster != Some(*cluster) && !entry.stays_apart();
            if has_run && is_other && !self.is_cluster_active(now, entry) {
                last = last.max(Some(cluster.formation_secs(self.removal_time(entry.last_seen))));
            }
        }
        last
    }

    /// Returns whether another cluster appears to still exist. The cluster must have been heard
    /// from recently, and its last known member must not have moved to the local cluster or to a
    /// third cluster.
    fn is_cluster_active(&self, now: Instant, entry: &OtherCluster) -> bool {
        let mut is_gone = entry.has_joined_local
            || self.gossip.members_at(entry.member.address()).next().is_some();
        for other in self.islands.values() {
            is_gone |= entry.has_moved_to(other);
        }
        self.is_recent(now, entry) && !is_gone
    }

    /// Returns several members of each cluster that may merge with the local cluster. A single
    /// contact is not enough, because either of the two nodes that met may be gone before both
    /// clusters are ready.
    pub(super) fn merge_contacts(&self, now: Instant) -> Vec<&Address> {
        let local = self.summary();
        let may_merge = move |entry: &&OtherCluster| {
            let outlook = entry.outlook(local.as_ref());
            self.is_recent(now, entry)
                && matches!(
                    outlook,
                    IslandOutlook::Reuniting
                        | IslandOutlook::Unsettled
                        | IslandOutlook::OtherUnsettled
                )
        };
        let mut members = Vec::new();
        for entry in self.islands.values().filter(may_merge) {
            members.push(entry.member.address());
            if let Some(summary) = &entry.summary {
                members.extend(&summary.contacts);
            }
        }
        members
    }

    fn is_probed(&self, entry: &OtherCluster) -> bool {
        let mut is_probed = self.is_member_or_probed(entry.member.address());
        if let Some(summary) = &entry.summary {
            for contact in &summary.contacts {
                is_probed |= self.is_member_or_probed(contact);
            }
        }
        is_probed
    }

    /// Returns whether another cluster can be tracked. Evicts expired entries if the table is full.
    fn has_capacity_for_cluster(&mut self, now: Instant) -> bool {
        if self.islands.len() >= MAX_OTHER_CLUSTERS {
            let mut islands = std::mem::take(&mut self.islands);
            islands.retain(|_, entry| self.is_recent(now, entry));
            self.islands = islands;
        }
        self.islands.len() < MAX_OTHER_CLUSTERS
    }

    fn is_recent(&self, now: Instant, entry: &OtherCluster) -> bool {
        self.is_contact_fresh(now, entry.last_seen)
    }

    /// Returns whether information about another cluster received at `last_seen` is still valid.
    fn is_contact_fresh(&self, now: Instant, last_seen: Instant) -> bool {
        now < last_seen + self.settings.join.probe_interval * OTHER_CLUSTER_TTL_FACTOR
    }
}

impl OtherCluster {
    /// Records that `node` has joined the local cluster.
    pub(super) fn record_newcomer(&mut self, node: &UniqueAddress) {
        self.has_joined_local |= node.address() == self.member.address();
    }

    fn stays_apart(&self) -> bool {
        self.is_kept_apart
            || matches!(self.summary, Some(ClusterSummary { stance: Stance::Apart, .. }))
    }

    /// Returns whether this cluster's last known member has since been seen in the cluster `other`.
    fn has_moved_to(&self, other: &Self) -> bool {
        let member = self.member.address();
        let is_listed =
            matches!(&other.summary, Some(summary) if summary.contacts.contains(member));
        other.last_seen > self.last_seen && (is_listed || other.member.address() == member)
    }

    fn outlook(&self, local: Option<&ClusterSummary>) -> IslandOutlook {
        if !self.differing_settings.is_empty() {
            return IslandOutlook::Settings { names: self.differing_settings.clone() };
        }
        if self.stays_apart() {
            return IslandOutlook::KeptApart;
        }
        if self.is_known_by_traffic_only {
            return IslandOutlook::Unsought;
        }
        let other_stance = self.summary.as_ref().map_or(Stance::Ready, |summary| summary.stance);
        match (local.map(|summary| summary.stance), other_stance) {
            (Some(Stance::Apart), _) | (_, Stance::Apart) => IslandOutlook::KeptApart,
            (None | Some(Stance::Unsettled), _) => IslandOutlook::Unsettled,
            (_, Stance::Unsettled) => IslandOutlook::OtherUnsettled,
            (Some(Stance::Ready | Stance::Fixed), Stance::Ready | Stance::Fixed) => {
                IslandOutlook::Reuniting
            }
        }
    }
}

/// The maximum number of other clusters that are tracked. Only a malicious peer would cause more.
const MAX_OTHER_CLUSTERS: usize = 64;
/// How long information about another cluster stays valid, as a multiple of `join.probe_interval`.
const OTHER_CLUSTER_TTL_FACTOR: u32 = 3;
