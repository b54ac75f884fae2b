//! Cluster discovery results: [`Answers`] records the responses and cluster summaries (cards) that
//! a joining node has received.
//!
//! A node that reaches only some members would be downed again, or would cause other members to be
//! downed. The node therefore joins a cluster only after all contacts named in the cluster's card
//! have answered. Nodes of the first release send no card, and so name no contacts.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::card::{Card, MOST_CONTACTS};
use super::cluster_id::ClusterId;
use super::sets::set_of;
use crate::address::{Address, UniqueAddress};

/// The responses received by a node that is looking for a cluster.
#[derive(Debug, Clone)]
pub(super) struct Answers {
    own: Address,
    /// How long an answer stays valid.
    patience: Duration,
    answers: LiteMap<Address, (Instant, Answer)>,
    cards: LiteMap<ClusterId, HeardCard>,
    /// Clusters that have offered admission without sending a card.
    nameless: BTreeSet<ClusterId>,
}

/// A node's response to a discovery request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    /// The responder is a member of the given cluster, and offers admission.
    Member(UniqueAddress, ClusterId),
    /// The responder is a member of a cluster that refuses to admit this node.
    Refusing,
    /// The responder is in no cluster.
    Free,
    /// The responder is in no cluster, and was previously a member of the given cluster.
    Returning(ClusterId),
}

/// A cluster's card, with the times at which the cluster was last heard from.
#[derive(Debug, Clone)]
struct HeardCard {
    card: Card,
    /// When a card of the cluster was last received from any node.
    heard: Instant,
    /// When `card` was last replaced. A relayed card normally updates only `heard`.
    said: Instant,
    /// When a member of the cluster last answered.
    answered: Option<Instant>,
}

impl Answers {
    /// Creates an empty record.
    pub(super) fn new(own: Address, patience: Duration) -> Self {
        let (answers, cards, nameless) = (LiteMap::new(), LiteMap::new(), BTreeSet::new());
        Self { own, patience, answers, cards, nameless }
    }

    /// Returns whether a member of `cluster` should be asked again, because its card may have been
    /// lost.
    ///
    /// Returns `true` at most once per cluster, because a member of the first release never sends a
    /// card.
    pub(super) fn misses_card(&mut self, cluster: ClusterId) -> bool {
        let may_miss = !self.cards.contains_key(&cluster) && self.nameless.len() < MOST_CARDS;
        may_miss && self.nameless.insert(cluster)
    }

    /// Returns the contacts named in all known cards, excluding this node.
    pub(super) fn contacts(&self) -> impl Iterator<Item = &Address> {
        let contacts = self.cards.values().flat_map(|heard| &heard.card.contacts);
        contacts.filter(|address| **address != self.own)
    }

    pub(super) fn handle_answer(&mut self, now: Instant, from: &Address, answer: Answer) {
        self.forget_old(now);
        if let Answer::Member(_, cluster) = &answer {
            if let Some(heard) = self.cards.get_mut(cluster) {
                heard.answered = Some(now);
            }
        }
        if self.answers.len() < MOST_ANSWERS || self.answers.contains_key(from) {
            self.answers.insert(from.clone(), (now, answer));
        }
    }

    /// Records a card that was sent by a member of the cluster, or relayed by another node.
    pub(super) fn handle_card_from(&mut self, now: Instant, from: &Address, card: Card) {
        let cluster = card.cluster;
        // A named contact may have restarted, and be in no cluster now.
        let is_named = card.contacts.contains(from) && !self.free(now).any(|free| free == from);
        let is_inside = is_named || self.is_member(now, from, cluster);
        match self.cards.get_mut(&cluster) {
            // A relayed card may be older than the known card, and only shows that the cluster
            // exists.
            Some(known) if !is_inside && now < known.heard + self.patience => known.heard = now,
            _ => self.handle_card(now, card),
        }
        if let Some(known) = self.cards.get_mut(&cluster).filter(|_| is_inside) {
            known.answered = Some(now);
        }
    }

    /// Stores a cluster's card.
    pub(super) fn handle_card(&mut self, now: Instant, mut card: Card) {
        // Every contact is dialled, so limit the number that a malicious peer can name.
        card.contacts.truncate(MOST_CONTACTS);
        self.forget_old(now);
        let known = self.cards.get(&card.cluster);
        let has_room = self.cards.len() < MOST_CARDS || known.is_some();
        let answered = known.and_then(|known| known.answered);
        if has_room && !self.is_lesser_side(now, &card) {
            let heard = HeardCard { card, heard: now, said: now, answered };
            self.cards.insert(heard.card.cluster, heard);
        }
    }

    /// Returns whether a card describes the smaller of two sides that have removed each other, and
    /// that still share a cluster id.
    ///
    /// A known card that has only been confirmed by relays does not count, because its side may be
    /// gone.
    fn is_lesser_side(&self, now: Instant, card: &Card) -> bool {
        let known = self.cards.get(&card.cluster);
        let known = known.filter(|known| now < known.said + self.patience).map(|it| &it.card);
        known.is_some_and(|known| known.speaker != card.speaker && card.is_lesser_than(known))
    }

    /// Returns the member through which to join.
    ///
    /// Among the clusters whose contacts have all answered, the largest cluster is chosen. Within
    /// the cluster, the member that answered first is chosen.
    pub(super) fn door(&self, now: Instant) -> Option<(UniqueAddress, ClusterId)> {
        let members = self.fresh(now).filter_map(|(at, _, answer)| match answer {
            Answer::Member(node, cluster) => Some((at, node, *cluster)),
            Answer::Refusing | Answer::Free | Answer::Returning(_) => None,
        });
        // The cluster's card may have just expired.
        let is_known = |it: &ClusterId| self.cards.contains_key(it) || self.nameless.contains(it);
        let open = members.filter(|(_, node, cluster)| {
            is_known(cluster)
                && self.missing_of(now, *cluster).next().is_none()
                && self.is_named(node, *cluster)
        });
        let size = |cluster: &ClusterId| self.cards.get(cluster).map(|known| known.card.size);
        let rank = |(at, node, cluster): &(Instant, &UniqueAddress, ClusterId)| {
            (Reverse(size(cluster)), *at, (*node).clone())
        };
        let (_, node, cluster) = open.min_by_key(rank)?;
        Some((node.clone(), cluster))
    }

    /// Returns the contacts of known clusters that this node must reach before joining, and has not
    /// reached.
    pub(super) fn missing(&self, now: Instant) -> BTreeSet<&Address> {
        set_of(self.cards.keys().flat_map(|cluster| self.missing_of(now, *cluster)))
    }

    /// Returns the card of a cluster whose member has recently answered this node.
    ///
    /// Cards known only through relays are excluded. Otherwise two nodes could relay a card to each
    /// other forever.
    pub(super) fn card_within_reach(&self, now: Instant) -> Option<&Card> {
        let is_reached =
            |known: &&HeardCard| known.answered.is_some_and(|at| now < at + self.patience);
        self.cards.values().find(is_reached).map(|known| &known.card)
    }

    /// Returns the nodes that have answered that they are in no cluster.
    pub(super) fn free(&self, now: Instant) -> impl Iterator<Item = &Address> {
        let is_free = |answer: &Answer| matches!(answer, Answer::Free | Answer::Returning(_));
        let free = self.fresh(now).filter(move |(_, _, answer)| is_free(answer));
        free.map(|(_, address, _)| address)
    }

    /// Returns how much longer this node must assume that a cluster exists, or `None` if no cluster
    /// is known.
    ///
    /// The assumption lasts twice as long as an answer, because forming a second cluster is worse
    /// than waiting.
    pub(super) fn cluster_holds_for(&self, now: Instant) -> Option<Duration> {
        let heard = self.cards.values().map(|known| known.heard).max()?;
        (heard + 2 * self.patience).checked_duration_since(now).filter(|left| !left.is_zero())
    }

    /// Returns whether a card was received within the last `within`.
    pub(super) fn has_heard_of_cluster(&self, now: Instant, within: Duration) -> bool {
        self.cards.values().any(|known| now < known.heard + within)
    }

    /// Returns the unreached contacts that prevent joining. The list is empty unless a member has
    /// offered admission.
    pub(super) fn barred_by(&self, now: Instant) -> Vec<Address> {
        let is_let_in = self.fresh(now).any(|(_, _, answer)| matches!(answer, Answer::Member(..)));
        if is_let_in { self.missing(now).into_iter().cloned().collect() } else { Vec::new() }
    }

    /// Returns whether there is an unexpired answer from `node`.
    pub(super) fn has_answered(&self, now: Instant, node: &Address) -> bool {
        self.answers.get(node).is_some_and(|(at, _)| now < *at + self.patience)
    }

    /// Returns the unexpired answers, each with its time of arrival.
    pub(super) fn fresh(&self, now: Instant) -> impl Iterator<Item = (Instant, &Address, &Answer)> {
        let answers = self.answers.iter().map(|(address, (at, answer))| (*at, address, answer));
        answers.filter(move |(at, ..)| now < *at + self.patience)
    }

    /// Replaces this record's contents with the more recent contents of `later`, leaving `later`
    /// empty.
    pub(super) fn take_over(&mut self, later: &mut Self) {
        self.answers = std::mem::take(&mut later.answers);
        self.cards = std::mem::take(&mut later.cards);
        self.nameless = std::mem::take(&mut later.nameless);
    }

    /// Discards all answers, but keeps the cards.
    pub(super) fn forget_answers(&mut self) {
        self.answers.clear();
    }

    fn missing_of(&self, now: Instant, cluster: ClusterId) -> impl Iterator<Item = &Address> {
        self.named_by(cluster).filter(move |address| !self.is_reached(now, address, cluster))
    }

    /// Returns whether the cluster's card names `node` as a contact, or names no contacts at all.
    fn is_named(&self, node: &UniqueAddress, cluster: ClusterId) -> bool {
        let mut named = self.named_by(cluster).peekable();
        named.peek().is_none() || named.any(|address| address == node.address())
    }

    /// Returns a cluster's contacts, excluding this node's former incarnation.
    fn named_by(&self, cluster: ClusterId) -> impl Iterator<Item = &Address> {
        let card = self.cards.get(&cluster).map(|known| &known.card);
        let named = card.into_iter().flat_map(|card| &card.contacts);
        named.filter(|address| **address != self.own)
    }

    /// Returns whether a cluster's contact has answered this node.
    ///
    /// A contact that is no longer in any cluster also counts: the contact has restarted, and its
    /// cluster has not noticed yet.
    fn is_reached(&self, now: Instant, address: &Address, cluster: ClusterId) -> bool {
        self.is_member(now, address, cluster) || self.free(now).any(|free| free == address)
    }

    fn is_member(&self, now: Instant, address: &Address, cluster: ClusterId) -> bool {
        let answer = self.answers.get(address).filter(|(at, _)| now < *at + self.patience);
        matches!(answer, Some((_, Answer::Member(_, its))) if *its == cluster)
    }

    fn forget_old(&mut self, now: Instant) {
        let patience = self.patience;
        self.answers.retain(|_, (at, _)| now < *at + patience);
        self.cards.retain(|_, known| now < known.heard + 2 * patience);
    }
}

/// The maximum number of stored answers, which exceeds the number of nodes asked at once.
const MOST_ANSWERS: usize = 1_024;
/// The maximum number of known clusters. Only a malicious peer reports more.
const MOST_CARDS: usize = 16;
