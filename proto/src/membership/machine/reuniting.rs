//! Reuniting clusters that were formed, or went on, apart from each other.
//!
//! ```text
//!   any member of A            speaker of A               speaker of B, the larger one
//!        |-- has met B: Card(B) -->|-- Offer(A) ----------------->|  B will not give itself up
//!        |                         |<-- Promise ------------------|  for PROMISE
//!        |<======== Move(into B) ==|  each begins anew and joins B
//! ```
//! A speaker that has offered its cluster promises nothing until that is answered, or too late; one
//! that has promised offers nothing until the promise is over. So no two clusters give themselves
//! up for each other, nor do several in a ring, however old what they know of each other is. It
//! promises when the members that it monitors have answered since the offer came: a crash that is
//! not noticed yet may end B, and would end A with it.
//!
//! *Twins* are two sides of one cluster that have both gone on and removed each other, as when a
//! partition ends at the moment of the decision. Their speakers do not talk to each other any more,
//! so the smaller one gives itself up without an offer. If no two nodes of them talk, the last
//! member of the smaller side begins anew: as another incarnation it is heard by both.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::card::{Card, MOST_CONTACTS, Stance};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::StopCause;
use crate::membership::gossip::RemovalTime;
use crate::membership::member::Member;
use crate::membership::pdu::MembershipPdu;
use crate::membership::refusals::RefusedPdu;

/// What this node has said to speakers of other clusters.
#[derive(Debug, Default)]
pub(super) struct Pledges {
    /// To whom it has offered its cluster, and when.
    offered: Option<(ClusterId, Instant)>,
    /// The latest offer of another cluster, and the round of heartbeats that it waits for.
    waiting: Option<(Offer, u64)>,
    /// Until when its cluster does not give itself up.
    promised: Option<Instant>,
    /// In which second the youngest cluster with Up members was formed that has got a promise.
    pub(super) taken_in: Option<u64>,
    /// What this node knows, while its members stay the same, of removed ones that go on without
    /// them.
    estranged: Option<Estranged>,
    /// The member that last said that it does not know this node.
    ghost: Option<Met>,
}

/// The offer of another cluster to give itself up for the cluster `to`.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) from: UniqueAddress,
    pub(super) to: ClusterId,
    pub(super) card: Card,
    pub(super) removed: Vec<(UniqueAddress, RemovalTime)>,
}

/// The other side of a cluster whose sides have removed each other.
#[derive(Debug)]
struct Estranged {
    since: Instant,
    /// Who has refused this node.
    members: BTreeSet<Address>,
}

/// A member that has said the same again and again.
#[derive(Debug)]
struct Met {
    node: UniqueAddress,
    since: Instant,
    last: Instant,
}

impl Pledges {
    /// Returns whom the cluster is offered to at present.
    fn offered(&self, now: Instant) -> Option<ClusterId> {
        let offered = self.offered.filter(|(_, at)| now < *at + OFFER);
        offered.map(|(cluster, _)| cluster)
    }

    fn has_promised(&self, now: Instant) -> bool {
        self.promised.is_some_and(|until| now < until)
    }
}

impl Membership {
    /// Returns what this node says of its cluster; none while it is in none, or reaches nobody
    /// who may speak for it.
    pub(super) fn card(&self) -> Option<Card> {
        let cluster = self.cluster.filter(|_| self.is_member())?;
        let up = || self.gossip.members().filter(|member| member.status().takes_part());
        let unreachable = self.unreachable();
        // One that has confirmed its end answers nobody, and may be kept for long.
        let is_gone = |node| unreachable.contains(node) || self.exiting_confirmed.contains(node);
        // So it stays while they are too few to come up.
        let are_all_new = self.gossip.members().all(|member| member.status().is_entering());
        let may_speak = |member: &Member| are_all_new || member.status().takes_part();
        let well = || self.gossip.members().filter(|it| may_speak(it) && !is_gone(it.node()));
        let speaker = well().next()?.node().clone();
        let contacts = well().map(|member| member.node().address().clone()).take(MOST_CONTACTS);
        let (view, missing) = (self.view(), self.view().unreachable());
        let is_anybody_missing = view.neighbours().any(|member| missing.contains(member.node()));
        let knows_how = |member: &Member| member.profile().is_marked();
        let stance = if self.keeps_apart() {
            Stance::Apart
        } else if is_anybody_missing || !view.is_converged() || self.may_be_removed() {
            // Another data centre may be lost for long, and each settles its own affairs.
            Stance::Unsettled
        } else if self.gossip.members().all(knows_how) {
            Stance::Ready
        } else {
            Stance::Fixed
        };
        let size = u32::try_from(up().count()).unwrap_or(u32::MAX);
        Some(Card { cluster, speaker, size, contacts: contacts.collect(), stance })
    }

    /// Tells a member of another cluster that nobody speaks for this one at present, if so. Without
    /// a card it would take this one for a cluster of the first version, and give its own up.
    pub(super) fn say_if_speechless(&mut self, to: &UniqueAddress) {
        if let (Some(cluster), None) = (self.cluster, self.card()) {
            let (speaker, contacts) = (self.own.clone(), vec![self.own.address().clone()]);
            self.send_card(
                to,
                Card { cluster, speaker, size: 0, contacts, stance: Stance::Unsettled },
            );
        }
    }

    /// Takes what another cluster says of itself, through one of its members.
    pub(super) fn take_card(&mut self, now: Instant, from: &UniqueAddress, other: Card) {
        let Some(own) = self.card() else { return };
        if own.cluster == other.cluster
            && (self.gossip.contains(&other.speaker) || self.is_bridging_to(now, &other.speaker))
        {
            return;
        }
        let is_news = self.note_card(now, from, &other);
        if self.is_superseded_by(from, &other) {
            // The speakers of the two may not reach each other.
            self.give_up_cluster(now, other);
        } else if other.yields_to(&own) {
            // Its speaker may not have heard of this one; who has told it passes it on.
            if self.may_warn(now, from) {
                self.send_card(from, own);
            }
        } else if own.yields_to(&other) {
            if own.speaker == self.own {
                self.offer(now, own, other);
            } else {
                // That one asks there itself.
                self.send_card(&own.speaker, other.with_contact(from.address()));
            }
        } else if own.cluster == other.cluster && own.is_lesser_than(&other) {
            // That side may take members of this one for its own, and wait for them for ever.
            self.meet_twin(now, UNSETTLED);
        } else if is_news {
            self.pass_on(&other);
        }
    }

    /// Tells some members of a cluster that has to be waited for: this node may be gone by then,
    /// and members of earlier versions look for nobody else.
    fn pass_on(&mut self, other: &Card) {
        let mut told = Vec::new();
        for member in self.gossip.members() {
            let (node, knows_how) = (member.node(), member.profile().is_marked());
            if knows_how && *node != self.own && told.len() < MOST_CONTACTS {
                told.push(node.clone());
            }
        }
        for member in &told {
            self.send_card(member, other.clone());
        }
    }

    /// Takes the offer of another cluster to give itself up for this one.
    pub(super) fn take_offer(&mut self, now: Instant, offer: Offer) {
        // Where rounds are far apart, offers are made again before one has been held.
        let round = match self.pledges.waiting.take() {
            Some((_, round)) if self.heartbeats.round() <= round => round,
            _ => self.heartbeats.round() + 1,
        };
        self.answer_offer(now, offer, round);
    }

    /// Answers the offer that waits for members, if they have shown that they live.
    pub(super) fn weigh_offer(&mut self, now: Instant) {
        if let Some((offer, round)) = self.pledges.waiting.take() {
            self.answer_offer(now, offer, round);
        }
    }

    fn answer_offer(&mut self, now: Instant, offer: Offer, round: u64) {
        let Some(own) = self.card() else { return };
        if own.cluster != offer.to || own.speaker != self.own || !offer.card.yields_to(&own) {
            return self.send_card(&offer.from, own);
        }
        if !self.pledges.has_promised(now) && !self.have_all_answered(round) {
            self.pledges.waiting = Some((offer, round));
            return;
        }
        let Offer { from, card, removed, .. } = offer;
        match self.pledges.offered(now) {
            // Each has offered itself to the other, from what it knew before.
            Some(cluster) if cluster == card.cluster && own.cluster < cluster => {
                self.pledges.offered = None;
            }
            // It is asked again when that is settled.
            Some(_) => return,
            None => {}
        }
        self.pledges.promised = Some(now + PROMISE);
        let removal_time = self.removal_time(now);
        if card.size > 0 {
            let formed = card.cluster.formed(removal_time);
            self.pledges.taken_in = self.pledges.taken_in.max(Some(formed));
        }
        if self.gossip.add_tombstones(removed, removal_time) {
            self.stamp();
        }
        let (own_node, to) = (self.own.clone(), card.cluster);
        self.send(&from, MembershipPdu::Promise { from: own_node, to, card: own });
    }

    /// Returns whether the full members that this node monitors in its data centre have answered
    /// that round of heartbeats, or a later one.
    fn have_all_answered(&self, round: u64) -> bool {
        for member in self.view().neighbours() {
            let has_answered = self.heartbeats.has_answered(member.node(), round);
            if member.status().takes_part() && has_answered == Some(false) {
                return false;
            }
        }
        true
    }

    /// Takes the promise of another cluster to stay: this one gives itself up.
    pub(super) fn take_promise(&mut self, now: Instant, to: ClusterId, card: Card) {
        let is_awaited = self.cluster == Some(to)
            && self.pledges.offered(now) == Some(card.cluster)
            && self.card().is_some_and(|card| card.speaker == self.own);
        if is_awaited {
            self.give_up_cluster(now, card);
        } else {
            self.refusals.note(RefusedPdu::Unasked);
        }
    }

    /// Ends the membership in a cluster that gives itself up.
    pub(super) fn take_move(&mut self, now: Instant, into: Card) {
        let mut size = 0_usize;
        for member in self.gossip.members() {
            size += usize::from(member.status().takes_part());
        }
        let why = match into.stance {
            Stance::Fixed => ", which has a member of the first version".to_owned(),
            _ => format!(" ({} up)", into.size),
        };
        self.decided = Some(format!(
            "the cluster of this node ({size} up) gives itself up for that of {}{why}",
            into.speaker.address()
        ));
        self.destination = Some(into);
        self.stop(now, StopCause::Merged);
    }

    /// Takes the word of a member of another cluster that it would let this node in. Only members
    /// of the first version say no more of their cluster; the card of another one may be lost.
    pub(super) fn take_foreign_ack(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
    ) {
        match self.note_bare_answer(cluster) {
            None => return,
            Some(..BARE_ANSWERS) => return self.ask_stranger(from.address().clone()),
            Some(_) => {}
        }
        let contacts = vec![from.address().clone()];
        let speaker = from.clone();
        let card = Card { cluster, speaker, size: 1, contacts, stance: Stance::Fixed };
        self.take_card(now, from, card);
    }

    pub(super) fn send_card(&mut self, to: &UniqueAddress, card: Card) {
        self.send(to, MembershipPdu::Card { from: self.own.clone(), card });
    }

    /// Tells a member that this node's cluster has given itself up.
    pub(super) fn tell_move(&mut self, now: Instant, to: &UniqueAddress) {
        let Some((cluster, into)) = self.cluster.zip(self.destination.clone()) else { return };
        if self.may_warn(now, to) {
            self.send(to, MembershipPdu::Move { from: self.own.clone(), cluster, into });
        }
    }

    fn offer(&mut self, now: Instant, own: Card, other: Card) {
        if self.pledges.has_promised(now) || self.pledges.offered(now).is_some() {
            return;
        }
        let is_twin = own.cluster == other.cluster;
        let is_fenced = self.gossip.has_tombstone(&other.speaker);
        if is_twin || is_fenced || other.stance == Stance::Fixed {
            // That one never gives itself up, or cannot be talked to since it was removed here.
            return self.give_up_cluster(now, other);
        }
        self.pledges.offered = Some((other.cluster, now));
        let removed = self.gossip.tombstones().map(|(node, at)| (node.clone(), at)).collect();
        let (from, to) = (self.own.clone(), other.cluster);
        self.send(&other.speaker, MembershipPdu::Offer { from, to, card: own, removed });
    }

    fn give_up_cluster(&mut self, now: Instant, into: Card) {
        let Some(cluster) = self.cluster else { return };
        let others = self.gossip.members().map(Member::node).filter(|node| **node != self.own);
        for member in others.cloned().collect::<Vec<_>>() {
            let (from, into) = (self.own.clone(), into.clone());
            self.send(&member, MembershipPdu::Move { from, cluster, into });
        }
        self.take_move(now, into);
    }

    /// Takes the sign that a removed member goes on in a cluster of its own, in which this node was
    /// removed.
    ///
    /// All that is known of that side is who has refused this node. If those are more than the
    /// members here, this is the smaller side; else it may be that not all have been heard.
    pub(super) fn meet_estranged(&mut self, now: Instant, by: &UniqueAddress) {
        let Some(own) = self.card() else { return };
        let other = self.estranged(now);
        other.members.insert(by.address().clone());
        let here = (own.size as usize, Reverse(Some(own.speaker.address())));
        let is_lesser = here < (other.members.len(), Reverse(other.members.first()));
        self.meet_twin(now, if is_lesser { ESTRANGED } else { UNHEARD });
    }

    /// Begins anew as the last member of a side that others have removed, if that has lasted.
    fn meet_twin(&mut self, now: Instant, patience: Duration) {
        let since = self.estranged(now).since;
        let is_last = self.gossip.members().last().is_some_and(|it| *it.node() == self.own);
        let is_ready = self.card().is_some_and(|card| card.stance == Stance::Ready);
        if is_last && is_ready && now.saturating_duration_since(since) >= patience {
            self.down_own(
                "two sides have removed each other, and only a new node can talk to both",
            );
        }
    }

    fn estranged(&mut self, now: Instant) -> &mut Estranged {
        let met = || Estranged { since: now, members: BTreeSet::new() };
        self.pledges.estranged.get_or_insert_with(met)
    }

    /// Takes the word of a member that it does not know this one. With nobody left who could tell
    /// it of this side, it goes on alone, and would be waited for for ever. So here it counts as
    /// lost, which makes twins of the two. Another data centre is not waited for, and hears of this
    /// one late.
    pub(super) fn meet_ghost(&mut self, now: Instant, ghost: &UniqueAddress) {
        let is_near = self.view().neighbours().any(|member| member.node() == ghost);
        if !is_near || self.gossip.has_seen(ghost) {
            return;
        }
        let goes_on = |met: &Met| met.node == *ghost && now < met.last + ESTRANGED;
        let since = self.pledges.ghost.take().filter(goes_on).map_or(now, |met| met.since);
        self.pledges.ghost = Some(Met { node: ghost.clone(), since, last: now });
        if now.saturating_duration_since(since) >= UNSETTLED {
            self.terminate(ghost);
        }
    }

    /// Returns whether this node speaks for a cluster that is to give itself up for that of the
    /// node at an address, once that one is ready for it.
    pub(super) fn would_yield_to(&self, member: &Address) -> bool {
        let speaks = |card: &Card| card.speaker == self.own && card.stance == Stance::Ready;
        let Some(own) = self.card().filter(speaks) else { return false };
        self.other_cards().chain(self.strangers.hearsay()).any(|card| {
            let is_open = card.stance != Stance::Apart && card.contacts.contains(member);
            is_open && own.is_lesser_than(card)
        })
    }

    /// Forgets what held for other members only.
    pub(super) fn forget_twin(&mut self) {
        self.pledges.estranged = None;
    }

    /// Notes an address at which another cluster may be found later.
    pub(super) fn note_lost(&mut self, address: &Address) {
        if !self.lost.contains(address) {
            self.lost.push_back(address.clone());
            if self.lost.len() > super::renewing::MOST_LOST {
                self.lost.pop_front();
            }
        }
    }
}

/// Answers without a card after which a cluster counts as one of the first version, to which all
/// others give way. Each takes a round trip.
const BARE_ANSWERS: u8 = 4;
/// Time after which a node begins anew to bring two sides together that do not talk.
const ESTRANGED: Duration = Duration::from_secs(4);
/// The same while the other side may be the smaller one.
const UNHEARD: Duration = Duration::from_secs(30);
/// The same while the other side does not agree: its news may just not have arrived here yet.
const UNSETTLED: Duration = Duration::from_secs(10);
/// Time for which an offer stands.
const OFFER: Duration = Duration::from_secs(3);
/// Time for which a promise holds: longer than an offer stands, and than the news of it travels.
const PROMISE: Duration = Duration::from_millis(4_500);
