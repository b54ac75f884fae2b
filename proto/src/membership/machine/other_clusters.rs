//! Tracking of other clusters (islands) of the same system, and of the reasons why they have not
//! merged with the local cluster.

use std::time::Instant;

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::card::{Card, MOST_CONTACTS, Stance};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::ClusterEvent;
use crate::membership::explain::{Island, IslandOutlook};
use crate::membership::pdu::Admission;
use crate::membership::profile::Label;
use crate::membership::settings::Islands;

/// The known facts about another cluster.
#[derive(Debug)]
pub(super) struct KnownIsland {
    met: Instant,
    heard: Instant,
    /// The member from which this node heard most recently.
    member: UniqueAddress,
    /// The members heard from earlier, with the times. Without a summary, no other members are
    /// known.
    others: Vec<(Address, Instant)>,
    /// The cluster's summary. Legacy members do not send a summary.
    card: Option<Card>,
    /// The number of replies received without a summary.
    bare_answers: u8,
    /// The names of the settings that differ from the local settings.
    differs: Vec<Label>,
    /// Whether the cluster is known only through a discovery heartbeat to a peer that exchanges
    /// messages with this node.
    is_passing: bool,
    /// Whether the local cluster had `Islands::KeepApart` at the last contact. The other cluster is
    /// then not probed, even after the member with the setting has gone.
    is_apart: bool,
    /// Whether `member` has joined the local cluster since the last contact.
    has_come: bool,
}

impl Membership {
    /// Records contact with a member of another cluster, and emits an event on first discovery. If
    /// the node is also listed as a local member, marks the node as terminated.
    pub(super) fn note_island(&mut self, now: Instant, cluster: ClusterId, member: &UniqueAddress) {
        // A node removed during a process pause, or the other side of a split, has the local
        // cluster id.
        if self.cluster == Some(cluster) {
            return;
        }
        // The node is no longer trying to join.
        self.turned_away.remove(member.address());
        let (is_apart, is_recent) = (self.keeps_apart(), self.hears_of(now, cluster));
        if let Some(known) = self.islands.get_mut(&cluster) {
            let (before, node) = (known.member.address(), member.address());
            if before != node {
                known.others.retain(|(other, _)| other != node);
                known.others.insert(0, (before.clone(), known.heard));
                known.others.truncate(MOST_CONTACTS);
            }
            (known.heard, known.is_passing, known.member) = (now, false, member.clone());
            (known.is_apart, known.has_come) = (is_apart, false);
            if !is_recent {
                known.met = now;
            }
        } else if self.has_room_for_island(now) {
            let known = KnownIsland {
                met: now,
                heard: now,
                member: member.clone(),
                others: Vec::new(),
                card: None,
                bare_answers: 0,
                differs: Vec::new(),
                is_passing: false,
                is_apart,
                has_come: false,
            };
            self.islands.insert(cluster, known);
            self.events.push_back(ClusterEvent::Island { cluster, member: member.clone() });
        }
        if self.gossip.contains(member) {
            self.terminate(member);
        }
    }

    /// Records another cluster that neither side probes for, found through a discovery heartbeat.
    pub(super) fn note_passing_island(
        &mut self,
        now: Instant,
        cluster: ClusterId,
        member: &UniqueAddress,
    ) {
        let is_passing = match self.islands.get(&cluster) {
            // The clusters are separate on purpose.
            Some(known) if known.stays_apart() => return,
            Some(known) => known.is_passing || !self.is_recent(now, known),
            None => true,
        };
        self.note_island(now, cluster, member);
        if let Some(known) = self.islands.get_mut(&cluster) {
            known.is_passing = is_passing;
        }
    }

    /// Records a summary sent by a member of another cluster. Returns whether this is the first
    /// summary of a cluster that may merge with the local cluster.
    pub(super) fn note_card(&mut self, now: Instant, from: &UniqueAddress, card: &Card) -> bool {
        self.note_island(now, card.cluster, from);
        let Some(known) = self.islands.get_mut(&card.cluster) else { return false };
        let is_first = known.card.replace(card.clone()).is_none();
        known.differs.clear();
        let may_reunite = !known.stays_apart();
        if may_reunite {
            // Keep probing the speaker, because a partition may outlast the record of the other
            // cluster.
            self.note_lost(card.speaker.address());
        } else {
            self.is_order_futile |= self.joiner.has_seed(from.address());
        }
        may_reunite && is_first
    }

    /// Returns `true` once after a seed was found in a cluster that is kept apart from the local
    /// cluster.
    ///
    /// The driver must then withdraw the seeds listed only by a join command. Otherwise, a node
    /// downed in either cluster would rejoin the other cluster through these seeds.
    #[doc(hidden)]
    pub fn poll_futile_order(&mut self) -> bool {
        std::mem::take(&mut self.is_order_futile)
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
    pub(super) fn note_admission(&mut self, cluster: ClusterId, admission: &Admission) {
        if let (Some(known), Admission::Incompatible { names }) =
            (self.islands.get_mut(&cluster), admission)
        {
            known.differs.clone_from(names);
        }
    }

    /// Counts a reply from a cluster that has sent no summary, and returns the total. Returns
    /// `None` if the cluster is unknown or has sent a summary.
    pub(super) fn note_bare_answer(&mut self, cluster: ClusterId) -> Option<u8> {
        let known = self.islands.get_mut(&cluster).filter(|known| known.card.is_none())?;
        known.bare_answers = known.bare_answers.saturating_add(1);
        Some(known.bare_answers)
    }

    /// Returns whether this node has recently heard from another cluster.
    pub(super) fn hears_of(&self, now: Instant, cluster: ClusterId) -> bool {
        self.islands.get(&cluster).is_some_and(|known| self.is_recent(now, known))
    }

    /// Returns the summaries received from other clusters.
    pub(super) fn other_cards(&self) -> impl Iterator<Item = &Card> {
        self.islands.values().filter_map(|known| known.card.as_ref())
    }

    /// Returns the other clusters from which this node has recently heard.
    pub(super) fn other_clusters(&self, now: Instant) -> Vec<Island> {
        let own = self.card();
        let lately = self.islands.iter().filter(|(_, it)| self.is_there(now, it));
        let island = |(cluster, known): (&ClusterId, &KnownIsland)| Island {
            cluster: *cluster,
            member: known.member.clone(),
            members: known.card.as_ref().map(|card| card.size).filter(|size| *size > 0),
            contacts: self.contacts_of(now, known),
            is_sought: self.is_sought(known),
            speakers: match (&own, &known.card) {
                (Some(own), Some(other)) => Some((own.speaker.clone(), other.speaker.clone())),
                _ => None,
            },
            outlook: known.outlook(own.as_ref()),
            known_for: known.heard.saturating_duration_since(known.met),
        };
        lately.map(island).collect()
    }

    /// Returns the contacts in another cluster's summary or, without a summary, the members heard
    /// from recently.
    fn contacts_of(&self, now: Instant, known: &KnownIsland) -> Vec<Address> {
        if let Some(card) = &known.card {
            return card.contacts.clone();
        }
        let mut contacts = Vec::new();
        for (other, heard) in &known.others {
            if self.holds(now, *heard) {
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
        let mut last = self.pledges.taken_in;
        for (cluster, known) in self.islands.iter() {
            let has_run = known.card.as_ref().map_or(!known.differs.is_empty(), |it| it.size > 0);
            let is_other = self.cluster != Some(*cluster) && !known.stays_apart();
            if has_run && is_other && !self.is_there(now, known) {
                last = last.max(Some(cluster.formed(self.removal_time(known.heard))));
            }
        }
        last
    }

    /// Returns whether another cluster appears to still exist. The cluster must have been heard
    /// from recently, and its last known member must not have moved to the local cluster or to a
    /// third cluster.
    fn is_there(&self, now: Instant, known: &KnownIsland) -> bool {
        let mut is_over =
            known.has_come || self.gossip.members_at(known.member.address()).next().is_some();
        for other in self.islands.values() {
            is_over |= known.has_moved_to(other);
        }
        self.is_recent(now, known) && !is_over
    }

    /// Returns several members of each cluster that may merge with the local cluster. A single
    /// contact is not enough, because either of the two nodes that met may be gone before both
    /// clusters are ready.
    pub(super) fn other_members(&self, now: Instant) -> Vec<&Address> {
        let own = self.card();
        let may_reunite = move |known: &&KnownIsland| {
            let outlook = known.outlook(own.as_ref());
            self.is_recent(now, known)
                && matches!(
                    outlook,
                    IslandOutlook::Reuniting
                        | IslandOutlook::Unsettled
                        | IslandOutlook::OtherUnsettled
                )
        };
        let mut members = Vec::new();
        for known in self.islands.values().filter(may_reunite) {
            members.push(known.member.address());
            if let Some(card) = &known.card {
                members.extend(&card.contacts);
            }
        }
        members
    }

    fn is_sought(&self, known: &KnownIsland) -> bool {
        let mut is_sought = self.looks_for(known.member.address());
        if let Some(card) = &known.card {
            for contact in &card.contacts {
                is_sought |= self.looks_for(contact);
            }
        }
        is_sought
    }

    /// Returns whether another cluster can be tracked. Evicts expired entries if the table is full.
    fn has_room_for_island(&mut self, now: Instant) -> bool {
        if self.islands.len() >= MOST_ISLANDS {
            let mut islands = std::mem::take(&mut self.islands);
            islands.retain(|_, known| self.is_recent(now, known));
            self.islands = islands;
        }
        self.islands.len() < MOST_ISLANDS
    }

    fn is_recent(&self, now: Instant, known: &KnownIsland) -> bool {
        self.holds(now, known.heard)
    }

    /// Returns whether information about another cluster received at `heard` is still valid.
    fn holds(&self, now: Instant, heard: Instant) -> bool {
        now < heard + self.settings.join.probe_interval * ISLAND_HOLDS
    }
}

impl KnownIsland {
    /// Records that `node` has joined the local cluster.
    pub(super) fn note_newcomer(&mut self, node: &UniqueAddress) {
        self.has_come |= node.address() == self.member.address();
    }

    fn stays_apart(&self) -> bool {
        self.is_apart || matches!(self.card, Some(Card { stance: Stance::Apart, .. }))
    }

    /// Returns whether this cluster's last known member has since been seen in the cluster `other`.
    fn has_moved_to(&self, other: &Self) -> bool {
        let member = self.member.address();
        let is_named = matches!(&other.card, Some(card) if card.contacts.contains(member));
        other.heard > self.heard && (is_named || other.member.address() == member)
    }

    fn outlook(&self, own: Option<&Card>) -> IslandOutlook {
        if !self.differs.is_empty() {
            return IslandOutlook::Settings { names: self.differs.clone() };
        }
        if self.stays_apart() {
            return IslandOutlook::KeptApart;
        }
        if self.is_passing {
            return IslandOutlook::Unsought;
        }
        let theirs = self.card.as_ref().map_or(Stance::Fixed, |card| card.stance);
        match (own.map(|card| card.stance), theirs) {
            (Some(Stance::Apart), _) | (_, Stance::Apart) => IslandOutlook::KeptApart,
            (Some(Stance::Fixed), Stance::Fixed) => IslandOutlook::FirstVersion,
            (None | Some(Stance::Unsettled), _) => IslandOutlook::Unsettled,
            (_, Stance::Unsettled) => IslandOutlook::OtherUnsettled,
            (Some(Stance::Ready | Stance::Fixed), Stance::Ready | Stance::Fixed) => {
                IslandOutlook::Reuniting
            }
        }
    }
}

/// The maximum number of other clusters that are tracked. Only a malicious peer would cause more.
const MOST_ISLANDS: usize = 64;
/// How long information about another cluster stays valid, as a multiple of `join.probe_interval`.
const ISLAND_HOLDS: u32 = 3;
