//! Cluster discovery results: [`DiscoveryResponses`] records the responses and cluster summaries
//! that a joining node has received.
//!
//! A node that reaches only some members would be downed again, or would cause other members to be
//! downed. The node therefore joins a cluster only after all contacts named in the cluster's
//! summary have answered.
//!
//! A summary names up to nine members. Two nodes that join at the same time and cannot reach each
//! other may both be admitted; one of them is then downed.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::cluster_id::ClusterId;
use super::sets::set_of;
use super::summary::{ClusterSummary, MAX_CONTACTS};
use crate::address::{Address, UniqueAddress};

/// The responses received by a node that is looking for a cluster.
#[derive(Debug, Clone)]
pub(super) struct DiscoveryResponses {
    own_address: Address,
    /// How long an answer stays valid.
    ttl: Duration,
    answers: LiteMap<Address, (Instant, Answer)>,
    summaries: LiteMap<ClusterId, KnownSummary>,
    /// Clusters that have offered admission without sending a summary.
    without_summary: BTreeSet<ClusterId>,
}

/// A node's response to a discovery request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    /// The responder is a member of the given cluster, and offers admission.
    Member(UniqueAddress, ClusterId),
    /// The responder is a member of a cluster that refuses to admit this node.
    Refusing,
    /// The responder is in no cluster.
    Unjoined,
    /// The responder is in no cluster, and was previously a member of the given cluster.
    Rejoining(ClusterId),
}

/// A cluster's summary, with the times at which the cluster was last heard from.
#[derive(Debug, Clone)]
struct KnownSummary {
    summary: ClusterSummary,
    /// When a summary of the cluster was last received from any node.
    received_at: Instant,
    /// When `summary` was last replaced. A relayed summary normally updates only `received_at`.
    updated_at: Instant,
    /// When a member of the cluster last answered.
    answered_at: Option<Instant>,
    /// Whether the summary's speaker has left, so that any later summary is more recent.
    is_outdated: bool,
}

impl DiscoveryResponses {
    /// Creates an empty record.
    pub(super) fn new(own_address: Address, ttl: Duration) -> Self {
        let answers = LiteMap::new();
        let summaries = LiteMap::new();
        let without_summary = BTreeSet::new();
        Self { own_address, ttl, answers, summaries, without_summary }
    }

    /// Returns whether a member of `cluster` should be asked again, because its summary may have
    /// been lost.
    ///
    /// Returns `true` at most once per cluster, because a cluster without a speaker sends no
    /// summary.
    pub(super) fn should_request_summary(&mut self, cluster: ClusterId) -> bool {
        let may_be_lost =
            !self.summaries.contains_key(&cluster) && self.without_summary.len() < MAX_SUMMARIES;
        may_be_lost && self.without_summary.insert(cluster)
    }

    /// Returns the contacts named in all known summaries, excluding this node.
    pub(super) fn contacts(&self) -> impl Iterator<Item = &Address> {
        let contacts = self.summaries.values().flat_map(|known| &known.summary.contacts);
        contacts.filter(|address| **address != self.own_address)
    }

    pub(super) fn handle_answer(&mut self, now: Instant, from: &Address, answer: Answer) {
        self.remove_expired(now);
        if let Answer::Member(_, cluster) = &answer {
            if let Some(known) = self.summaries.get_mut(cluster) {
                known.answered_at = Some(now);
            }
        }
        if self.answers.len() < MAX_ANSWERS || self.answers.contains_key(from) {
            self.answers.insert(from.clone(), (now, answer));
        }
    }

    /// Records a summary that was sent by a member of the cluster, or relayed by another node.
    pub(super) fn handle_summary_from(
        &mut self,
        now: Instant,
        from: &Address,
        summary: ClusterSummary,
    ) {
        let cluster = summary.cluster;
        // A named contact may have restarted, and be in no cluster now.
        let is_live_contact =
            summary.contacts.contains(from) && !self.unjoined(now).any(|address| address == from);
        let is_from_member = is_live_contact || self.is_member(now, from, cluster);
        match self.summaries.get_mut(&cluster) {
            // A relayed summary may be older than the known summary, and only shows that the
            // cluster exists.
            Some(known) if !is_from_member && now < known.received_at + self.ttl => {
                known.received_at = now
            }
            _ => self.handle_summary(now, summary),
        }
        if let Some(known) = self.summaries.get_mut(&cluster).filter(|_| is_from_member) {
            known.answered_at = Some(now);
        }
    }

    /// Stores a cluster's summary.
    pub(super) fn handle_summary(&mut self, now: Instant, mut summary: ClusterSummary) {
        // Every contact is dialled, so limit the number that a malicious peer can name.
        summary.contacts.truncate(MAX_CONTACTS);
        self.remove_expired(now);
        let known = self.summaries.get(&summary.cluster);
        let has_capacity = self.summaries.len() < MAX_SUMMARIES || known.is_some();
        let answered_at = known.and_then(|known| known.answered_at);
        if has_capacity && !self.is_smaller_side(now, &summary) {
            let (received_at, updated_at, is_outdated) = (now, now, false);
            let entry = KnownSummary { summary, received_at, updated_at, answered_at, is_outdated };
            self.summaries.insert(entry.summary.cluster, entry);
        }
    }

    /// Records that a node has ended gracefully.
    pub(super) fn handle_goodbye(&mut self, node: &UniqueAddress) {
        for (_, known) in self.summaries.iter_mut() {
            known.is_outdated |= known.summary.speaker == *node;
        }
    }

    /// Returns whether a summary describes the smaller of two sides that have removed each other,
    /// and that still share a cluster id.
    ///
    /// A known summary that has only been confirmed by relays does not count, because its side may
    /// be gone. A summary whose speaker is a known contact describes the same side, from which the
    /// previous speaker has left.
    fn is_smaller_side(&self, now: Instant, summary: &ClusterSummary) -> bool {
        let known = self.summaries.get(&summary.cluster).filter(|known| !known.is_outdated);
        let known =
            known.filter(|known| now < known.updated_at + self.ttl).map(|known| &known.summary);
        known.is_some_and(|known| {
            known.speaker != summary.speaker
                && !known.contacts.contains(summary.speaker.address())
                && summary.ranks_below(known)
        })
    }

    /// Returns the member through which to join.
    ///
    /// Among the clusters whose contacts have all answered, the largest cluster is chosen. Within
    /// the cluster, the member that answered first is chosen.
    pub(super) fn join_target(&self, now: Instant) -> Option<(UniqueAddress, ClusterId)> {
        let members = self.unexpired(now).filter_map(|(at, _, answer)| match answer {
            Answer::Member(node, cluster) => Some((at, node, *cluster)),
            Answer::Refusing | Answer::Unjoined | Answer::Rejoining(_) => None,
        });
        // The cluster's summary may have just expired.
        let is_known = |cluster: &ClusterId| {
            self.summaries.contains_key(cluster) || self.without_summary.contains(cluster)
        };
        let joinable = members.filter(|(_, node, cluster)| {
            is_known(cluster)
                && self.unreached_contacts_of(now, *cluster).next().is_none()
                && self.is_contact(node, *cluster)
        });
        let size =
            |cluster: &ClusterId| self.summaries.get(cluster).map(|known| known.summary.size);
        let rank = |(at, node, cluster): &(Instant, &UniqueAddress, ClusterId)| {
            (Reverse(size(cluster)), *at, (*node).clone())
        };
        let (_, node, cluster) = joinable.min_by_key(rank)?;
        Some((node.clone(), cluster))
    }

    /// Returns the contacts of known clusters that this node must reach before joining, and has not
    /// reached.
    pub(super) fn unreached_contacts(&self, now: Instant) -> BTreeSet<&Address> {
        set_of(self.summaries.keys().flat_map(|cluster| self.unreached_contacts_of(now, *cluster)))
    }

    /// Returns the summary of a cluster whose member has recently answered this node.
    ///
    /// Summaries known only through relays are excluded. Otherwise two nodes could relay a summary
    /// to each other forever.
    pub(super) fn reachable_summary(&self, now: Instant) -> Option<&ClusterSummary> {
        let is_reached =
            |known: &&KnownSummary| known.answered_at.is_some_and(|at| now < at + self.ttl);
        self.summaries.values().find(is_reached).map(|known| &known.summary)
    }

    /// Returns the nodes that have answered that they are in no cluster.
    pub(super) fn unjoined(&self, now: Instant) -> impl Iterator<Item = &Address> {
        let is_unjoined =
            |answer: &Answer| matches!(answer, Answer::Unjoined | Answer::Rejoining(_));
        let unjoined = self.unexpired(now).filter(move |(_, _, answer)| is_unjoined(answer));
        unjoined.map(|(_, address, _)| address)
    }

    /// Returns how much longer this node must assume that a cluster exists, or `None` if no cluster
    /// is known.
    ///
    /// The assumption lasts twice as long as an answer, because forming a second cluster is worse
    /// than waiting.
    pub(super) fn cluster_assumed_for(&self, now: Instant) -> Option<Duration> {
        let received_at = self.summaries.values().map(|known| known.received_at).max()?;
        (received_at + 2 * self.ttl)
            .checked_duration_since(now)
            .filter(|remaining| !remaining.is_zero())
    }

    /// Returns whether a summary was received within the last `within`.
    pub(super) fn has_heard_of_cluster(&self, now: Instant, within: Duration) -> bool {
        self.summaries.values().any(|known| now < known.received_at + within)
    }

    /// Returns the unreached contacts that prevent joining. The list is empty unless a member has
    /// offered admission.
    pub(super) fn blocking_contacts(&self, now: Instant) -> Vec<Address> {
        let is_admitted =
            self.unexpired(now).any(|(_, _, answer)| matches!(answer, Answer::Member(..)));
        if is_admitted {
            self.unreached_contacts(now).into_iter().cloned().collect()
        } else {
            Vec::new()
        }
    }

    /// Returns whether there is an unexpired answer from `node`.
    pub(super) fn has_answered(&self, now: Instant, node: &Address) -> bool {
        self.answers.get(node).is_some_and(|(at, _)| now < *at + self.ttl)
    }

    /// Returns the unexpired answers, each with its time of arrival.
    pub(super) fn unexpired(
        &self,
        now: Instant,
    ) -> impl Iterator<Item = (Instant, &Address, &Answer)> {
        let answers = self.answers.iter().map(|(address, (at, answer))| (*at, address, answer));
        answers.filter(move |(at, ..)| now < *at + self.ttl)
    }

    /// Replaces this record's contents with the more recent contents of `newer`, leaving `newer`
    /// empty.
    pub(super) fn replace_with(&mut self, newer: &mut Self) {
        self.answers = std::mem::take(&mut newer.answers);
        self.summaries = std::mem::take(&mut newer.summaries);
        self.without_summary = std::mem::take(&mut newer.without_summary);
    }

    /// Discards all answers, but keeps the summaries.
    pub(super) fn clear_answers(&mut self) {
        self.answers.clear();
    }

    fn unreached_contacts_of(
        &self,
        now: Instant,
        cluster: ClusterId,
    ) -> impl Iterator<Item = &Address> {
        self.contacts_of(cluster).filter(move |address| !self.is_reached(now, address, cluster))
    }

    /// Returns whether the cluster's summary names `node` as a contact, or names no contacts at
    /// all.
    fn is_contact(&self, node: &UniqueAddress, cluster: ClusterId) -> bool {
        let mut contacts = self.contacts_of(cluster).peekable();
        contacts.peek().is_none() || contacts.any(|address| address == node.address())
    }

    /// Returns a cluster's contacts, excluding this node's former incarnation.
    fn contacts_of(&self, cluster: ClusterId) -> impl Iterator<Item = &Address> {
        let summary = self.summaries.get(&cluster).map(|known| &known.summary);
        let contacts = summary.into_iter().flat_map(|summary| &summary.contacts);
        contacts.filter(|address| **address != self.own_address)
    }

    /// Returns whether a cluster's contact has answered this node.
    ///
    /// A contact that is no longer in any cluster also counts: the contact has restarted, and its
    /// cluster has not noticed yet.
    fn is_reached(&self, now: Instant, address: &Address, cluster: ClusterId) -> bool {
        self.is_member(now, address, cluster)
            || self.unjoined(now).any(|unjoined| unjoined == address)
    }

    fn is_member(&self, now: Instant, address: &Address, cluster: ClusterId) -> bool {
        let answer = self.answers.get(address).filter(|(at, _)| now < *at + self.ttl);
        matches!(answer, Some((_, Answer::Member(_, id))) if *id == cluster)
    }

    fn remove_expired(&mut self, now: Instant) {
        let ttl = self.ttl;
        self.answers.retain(|_, (at, _)| now < *at + ttl);
        self.summaries.retain(|_, known| now < known.received_at + 2 * ttl);
    }
}

/// The maximum number of stored answers, which exceeds the number of nodes asked at once.
const MAX_ANSWERS: usize = 1_024;
/// The maximum number of known clusters. Only a malicious peer reports more.
const MAX_SUMMARIES: usize = 16;
