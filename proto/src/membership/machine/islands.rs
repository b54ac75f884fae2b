//! What this node knows of other clusters of its system, and why they do not become one with its
//! own.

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

/// What is known of another cluster.
#[derive(Debug)]
pub(super) struct KnownIsland {
    met: Instant,
    heard: Instant,
    /// The member of it that was heard last.
    member: UniqueAddress,
    /// Those that were heard before, and when: without a card nothing else names them.
    others: Vec<(Address, Instant)>,
    /// What it has said of itself; members of the first version say nothing.
    card: Option<Card>,
    /// How often it has answered without one.
    bare_answers: u8,
    /// The settings in which it differs.
    differs: Vec<Label>,
    /// Whether all that is known of it comes from a node that talks to this one.
    is_passing: bool,
    /// Whether this cluster kept others apart when the two last met. It is not looked for then,
    /// also when the member that said so has gone.
    is_apart: bool,
    /// Whether that member has come into this cluster since it was heard.
    has_come: bool,
}

impl Membership {
    /// Reports another cluster once; a member that belongs to it is none of this one.
    pub(super) fn note_island(&mut self, now: Instant, cluster: ClusterId, member: &UniqueAddress) {
        // A node that was removed while it slept, or a twin, has this very cluster's id.
        if self.cluster == Some(cluster) {
            return;
        }
        // It wants in no more.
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

    /// Reports another cluster for which neither this node nor that member looks.
    pub(super) fn note_passing_island(
        &mut self,
        now: Instant,
        cluster: ClusterId,
        member: &UniqueAddress,
    ) {
        let is_passing = match self.islands.get(&cluster) {
            // They are meant to be two.
            Some(known) if known.stays_apart() => return,
            Some(known) => known.is_passing || !self.is_recent(now, known),
            None => true,
        };
        self.note_island(now, cluster, member);
        if let Some(known) = self.islands.get_mut(&cluster) {
            known.is_passing = is_passing;
        }
    }

    /// Notes what a member of another cluster says of it. Returns whether that is the first that is
    /// heard of one that may become one with this one.
    pub(super) fn note_card(&mut self, now: Instant, from: &UniqueAddress, card: &Card) -> bool {
        self.note_island(now, card.cluster, from);
        let Some(known) = self.islands.get_mut(&card.cluster) else { return false };
        let is_first = known.card.replace(card.clone()).is_none();
        known.differs.clear();
        let may_reunite = !known.stays_apart();
        if may_reunite {
            // A cut may last longer than the word of that cluster holds.
            self.note_lost(card.speaker.address());
        } else {
            self.is_order_futile |= self.joiner.has_seed(from.address());
        }
        may_reunite && is_first
    }

    /// Returns, once, that a seed is in a cluster which stays apart from this one. Seeds that only
    /// an order has named are to be taken back then: whoever is declared dead on either side would
    /// join the other one through them.
    #[doc(hidden)]
    pub fn poll_futile_order(&mut self) -> bool {
        std::mem::take(&mut self.is_order_futile)
    }

    /// Returns whether this node, or any member, is set to keep clusters apart.
    pub(super) fn keeps_apart(&self) -> bool {
        for member in self.gossip.members() {
            if member.profile().keeps_apart() {
                return true;
            }
        }
        self.settings.islands == Islands::KeepApart
    }

    /// Notes whether the settings of another cluster fit.
    pub(super) fn note_admission(&mut self, cluster: ClusterId, admission: &Admission) {
        if let (Some(known), Admission::Incompatible { names }) =
            (self.islands.get_mut(&cluster), admission)
        {
            known.differs.clone_from(names);
        }
    }

    /// Counts an answer of a cluster that has not said what it is, and returns how many there were.
    pub(super) fn note_bare_answer(&mut self, cluster: ClusterId) -> Option<u8> {
        let known = self.islands.get_mut(&cluster).filter(|known| known.card.is_none())?;
        known.bare_answers = known.bare_answers.saturating_add(1);
        Some(known.bare_answers)
    }

    /// Returns whether another cluster was heard of lately.
    pub(super) fn hears_of(&self, now: Instant, cluster: ClusterId) -> bool {
        self.islands.get(&cluster).is_some_and(|known| self.is_recent(now, known))
    }

    /// Returns what other clusters have said of themselves.
    pub(super) fn other_cards(&self) -> impl Iterator<Item = &Card> {
        self.islands.values().filter_map(|known| known.card.as_ref())
    }

    /// Returns the other clusters that were heard of lately.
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

    /// Returns the members that another cluster has named, or else those that were heard lately.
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

    /// Returns in which second since 1970 the youngest other cluster was formed that has run beside
    /// this one by accident, and has given itself up or is heard no more. It may have ended
    /// before it could tell what it has done.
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

    /// Returns whether another cluster was heard of lately. A former member of one that has given
    /// itself up may be in this one by now, or in a third.
    fn is_there(&self, now: Instant, known: &KnownIsland) -> bool {
        let mut is_over =
            known.has_come || self.gossip.members_at(known.member.address()).next().is_some();
        for other in self.islands.values() {
            is_over |= known.has_moved_to(other);
        }
        self.is_recent(now, known) && !is_over
    }

    /// Returns some members of each cluster that may become one with this one: the one that was met
    /// may be gone before both are ready, and so may this node.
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

    /// Makes room if there is none, at the cost of clusters that were not heard of for long.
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

    /// Returns whether what was heard of another cluster at some time still holds.
    fn holds(&self, now: Instant, heard: Instant) -> bool {
        now < heard + self.settings.join.probe_interval * ISLAND_HOLDS
    }
}

impl KnownIsland {
    /// Notes that a node has become a member of this node's cluster.
    pub(super) fn note_newcomer(&mut self, node: &UniqueAddress) {
        self.has_come |= node.address() == self.member.address();
    }

    fn stays_apart(&self) -> bool {
        self.is_apart || matches!(self.card, Some(Card { stance: Stance::Apart, .. }))
    }

    /// Returns whether its member was heard of in another cluster since.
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

/// Most other clusters that are reported: only a lying peer names more.
const MOST_ISLANDS: usize = 64;
/// How many times `join.probe_interval` the word of another cluster holds.
const ISLAND_HOLDS: u32 = 3;
