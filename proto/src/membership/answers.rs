//! What nodes have answered to one that looks for a cluster, and what clusters have said of
//! themselves: [`Answers`].
//!
//! A node that reaches only some of the members would be downed again, or make others go. So it
//! joins only where all members that the cluster names have answered. Of the first version nobody
//! names any.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::card::{Card, MOST_CONTACTS};
use super::cluster_id::ClusterId;
use super::sets::set_of;
use crate::address::{Address, UniqueAddress};

/// What a node that looks for a cluster has heard.
#[derive(Debug, Clone)]
pub(super) struct Answers {
    own: Address,
    /// Time for which an answer holds.
    patience: Duration,
    answers: LiteMap<Address, (Instant, Answer)>,
    cards: LiteMap<ClusterId, HeardCard>,
    /// Clusters that have let this node in without a word of themselves.
    nameless: BTreeSet<ClusterId>,
}

/// What a node has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    /// It is this member of that cluster, which would let the node in.
    Member(UniqueAddress, ClusterId),
    /// It is a member of a cluster that does not let the node in.
    Refusing,
    /// It is in no cluster.
    Free,
    /// It is in none, and was in this one.
    Returning(ClusterId),
}

/// What a cluster has said of itself.
#[derive(Debug, Clone)]
struct HeardCard {
    card: Card,
    /// When that was last heard, from whomever.
    heard: Instant,
    /// When the cluster last said so itself.
    said: Instant,
    /// When a member of it has last answered.
    answered: Option<Instant>,
}

impl Answers {
    /// Makes the knowledge of a node that has heard nothing yet.
    pub(super) fn new(own: Address, patience: Duration) -> Self {
        let (answers, cards, nameless) = (LiteMap::new(), LiteMap::new(), BTreeSet::new());
        Self { own, patience, answers, cards, nameless }
    }

    /// Returns whether a member of a cluster should be asked once more: what it has said of itself
    /// may be lost. One of the first version says nothing, however often it is asked.
    pub(super) fn misses_card(&mut self, cluster: ClusterId) -> bool {
        let may_miss = !self.cards.contains_key(&cluster) && self.nameless.len() < MOST_CARDS;
        may_miss && self.nameless.insert(cluster)
    }

    /// Returns the members that clusters have named.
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

    /// Takes the card of a cluster from one of its members, or from a node that has it from a
    /// member.
    pub(super) fn handle_card_from(&mut self, now: Instant, from: &Address, card: Card) {
        let cluster = card.cluster;
        // One of them may have been started again, and be in none.
        let is_named = card.contacts.contains(from) && !self.free(now).any(|free| free == from);
        let is_inside = is_named || self.is_member(now, from, cluster);
        match self.cards.get_mut(&cluster) {
            // That may be older than what is known, and only shows that the cluster is there.
            Some(known) if !is_inside && now < known.heard + self.patience => known.heard = now,
            _ => self.handle_card(now, card),
        }
        if let Some(known) = self.cards.get_mut(&cluster).filter(|_| is_inside) {
            known.answered = Some(now);
        }
    }

    /// Takes what a cluster says of itself.
    pub(super) fn handle_card(&mut self, now: Instant, mut card: Card) {
        // All of them are dialled, so a liar may not name many.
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

    /// Returns whether a card is of the smaller of two sides of one cluster that have removed each
    /// other. Both have its id. A side that only others still speak of may be gone.
    fn is_lesser_side(&self, now: Instant, card: &Card) -> bool {
        let known = self.cards.get(&card.cluster);
        let known = known.filter(|known| now < known.said + self.patience).map(|it| &it.card);
        known.is_some_and(|known| known.speaker != card.speaker && card.is_lesser_than(known))
    }

    /// Returns a member to join through: of the largest cluster whose named members have all
    /// answered, the one that has answered first.
    pub(super) fn door(&self, now: Instant) -> Option<(UniqueAddress, ClusterId)> {
        let members = self.fresh(now).filter_map(|(at, _, answer)| match answer {
            Answer::Member(node, cluster) => Some((at, node, *cluster)),
            Answer::Refusing | Answer::Free | Answer::Returning(_) => None,
        });
        // What a cluster has said may just have become too old.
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

    /// Returns the members of clusters it has heard of that it would have to reach, and does not.
    pub(super) fn missing(&self, now: Instant) -> BTreeSet<&Address> {
        set_of(self.cards.keys().flat_map(|cluster| self.missing_of(now, *cluster)))
    }

    /// Returns what a cluster has said of itself, if a member of it has answered this node lately.
    ///
    /// What others have heard is left out: else two nodes would tell each other of a cluster for
    /// ever.
    pub(super) fn card_within_reach(&self, now: Instant) -> Option<&Card> {
        let is_reached =
            |known: &&HeardCard| known.answered.is_some_and(|at| now < at + self.patience);
        self.cards.values().find(is_reached).map(|known| &known.card)
    }

    /// Returns who has said that it is in no cluster.
    pub(super) fn free(&self, now: Instant) -> impl Iterator<Item = &Address> {
        let is_free = |answer: &Answer| matches!(answer, Answer::Free | Answer::Returning(_));
        let free = self.fresh(now).filter(move |(_, _, answer)| is_free(answer));
        free.map(|(_, address, _)| address)
    }

    /// Returns for how much longer there may be a cluster, if so. That holds for longer than an
    /// answer: to form a second one is worse than to wait.
    pub(super) fn cluster_holds_for(&self, now: Instant) -> Option<Duration> {
        let heard = self.cards.values().map(|known| known.heard).max()?;
        (heard + 2 * self.patience).checked_duration_since(now).filter(|left| !left.is_zero())
    }

    /// Returns whether a cluster has been heard of within this time.
    pub(super) fn has_heard_of_cluster(&self, now: Instant, within: Duration) -> bool {
        self.cards.values().any(|known| now < known.heard + within)
    }

    /// Returns whom this node does not reach, if a member would let it in.
    pub(super) fn barred_by(&self, now: Instant) -> Vec<Address> {
        let is_let_in = self.fresh(now).any(|(_, _, answer)| matches!(answer, Answer::Member(..)));
        if is_let_in { self.missing(now).into_iter().cloned().collect() } else { Vec::new() }
    }

    /// Returns whether a node has given an answer that holds.
    pub(super) fn has_answered(&self, now: Instant, node: &Address) -> bool {
        self.answers.get(node).is_some_and(|(at, _)| now < *at + self.patience)
    }

    /// Returns the answers that hold, each with its time.
    pub(super) fn fresh(&self, now: Instant) -> impl Iterator<Item = (Instant, &Address, &Answer)> {
        let answers = self.answers.iter().map(|(address, (at, answer))| (*at, address, answer));
        answers.filter(move |(at, ..)| now < *at + self.patience)
    }

    /// Takes what was heard later in place of what is known here.
    pub(super) fn take_over(&mut self, later: &mut Self) {
        self.answers = std::mem::take(&mut later.answers);
        self.cards = std::mem::take(&mut later.cards);
        self.nameless = std::mem::take(&mut later.nameless);
    }

    /// Forgets who has answered, but not what clusters have said of themselves.
    pub(super) fn forget_answers(&mut self) {
        self.answers.clear();
    }

    fn missing_of(&self, now: Instant, cluster: ClusterId) -> impl Iterator<Item = &Address> {
        self.named_by(cluster).filter(move |address| !self.is_reached(now, address, cluster))
    }

    /// Returns whether a cluster names this member, or none at all.
    fn is_named(&self, node: &UniqueAddress, cluster: ClusterId) -> bool {
        let mut named = self.named_by(cluster).peekable();
        named.peek().is_none() || named.any(|address| address == node.address())
    }

    /// Returns the members that a cluster has named, without this node's former incarnation.
    fn named_by(&self, cluster: ClusterId) -> impl Iterator<Item = &Address> {
        let card = self.cards.get(&cluster).map(|known| &known.card);
        let named = card.into_iter().flat_map(|card| &card.contacts);
        named.filter(|address| **address != self.own)
    }

    /// Returns whether a member that a cluster names is in touch with this node. One that is in no
    /// cluster any more is so, too: it was started again, and its cluster has yet to find out.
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

/// Answers that are kept: more than a node asks at once.
const MOST_ANSWERS: usize = 1_024;
/// Clusters that are heard of: only a lying peer names more.
const MOST_CARDS: usize = 16;
