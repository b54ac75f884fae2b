//! Cluster merge: combines clusters that formed separately or survived a split. Each cluster
//! negotiates through a single member, its *speaker*.
//!
//! ```text
//!   any member of A            speaker of A               speaker of B, the larger one
//!        |-- has met B: Card(B) -->|-- Offer(A) ----------------->|  B will not give itself up
//!        |                         |<-- Promise ------------------|  for PROMISE
//!        |<======== Move(into B) ==|  each begins anew and joins B
//! ```
//!
//! A speaker that has offered to dissolve its cluster makes no promise until the offer is answered
//! or expires. A speaker that has promised makes no offer until the promise expires. Two or more
//! clusters therefore never dissolve into each other in a cycle, however stale their information
//! is. A speaker promises only after its monitored members have answered a heartbeat sent after the
//! offer arrived, because an undetected crash could end B, and A with it.
//!
//! *Twins* are two sides of the same cluster that have both survived and removed each other, for
//! example when a partition heals at the moment of the decision. Their speakers can no longer
//! communicate, so the smaller side dissolves without an offer. If no two nodes of the sides can
//! communicate, the last member of the smaller side rejoins, because both sides accept a new
//! incarnation.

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

/// The state of this node's merge negotiations with the speakers of other clusters.
#[derive(Debug, Default)]
pub(super) struct Pledges {
    /// The cluster into which this node has offered to dissolve its own, and the time of the offer.
    offered: Option<(ClusterId, Instant)>,
    /// The latest offer from another cluster, and the heartbeat round that must be answered first.
    waiting: Option<(Offer, u64)>,
    /// The time until which this node has promised not to dissolve its cluster.
    promised: Option<Instant>,
    /// The formation time, in seconds since 1970, of the youngest cluster with `Up` members that
    /// has received a promise.
    pub(super) taken_in: Option<u64>,
    /// The removed members known to be running as a twin cluster. Cleared when the member list
    /// changes.
    estranged: Option<Estranged>,
    /// The member that most recently reported not knowing this node.
    ghost: Option<Met>,
}

/// Another cluster's offer to dissolve into the cluster `to`.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) from: UniqueAddress,
    pub(super) to: ClusterId,
    pub(super) card: Card,
    pub(super) removed: Vec<(UniqueAddress, RemovalTime)>,
}

/// The twin cluster: the other side of a split in which both sides have removed each other.
#[derive(Debug)]
struct Estranged {
    since: Instant,
    /// The members of the other side that have refused this node.
    members: BTreeSet<Address>,
}

/// A member that has repeatedly reported not knowing this node.
#[derive(Debug)]
struct Met {
    node: UniqueAddress,
    since: Instant,
    last: Instant,
}

impl Pledges {
    /// Returns the target cluster of the current offer, unless the offer has expired.
    fn offered(&self, now: Instant) -> Option<ClusterId> {
        let offered = self.offered.filter(|(_, at)| now < *at + OFFER);
        offered.map(|(cluster, _)| cluster)
    }

    fn has_promised(&self, now: Instant) -> bool {
        self.promised.is_some_and(|until| now < until)
    }
}

impl Membership {
    /// Returns the summary of this node's cluster. Returns `None` if this node is not a member, or
    /// if no eligible speaker is reachable.
    pub(super) fn card(&self) -> Option<Card> {
        let cluster = self.cluster.filter(|_| self.is_member())?;
        let up = || self.gossip.members().filter(|member| member.status().takes_part());
        let unreachable = self.unreachable();
        // A member that has confirmed its exit no longer answers, but may stay in the member list
        // for a long time.
        let is_gone = |node| unreachable.contains(node) || self.exiting_confirmed.contains(node);
        // All members remain newcomers while the cluster is below its minimum size.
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
            // Only the local data centre is checked. Another data centre may be unreachable for a
            // long time, and each data centre converges independently.
            Stance::Unsettled
        } else if self.gossip.members().all(knows_how) {
            Stance::Ready
        } else {
            Stance::Fixed
        };
        let size = u32::try_from(up().count()).unwrap_or(u32::MAX);
        Some(Card { cluster, speaker, size, contacts: contacts.collect(), stance })
    }

    /// Sends a placeholder summary to a member of another cluster if this cluster currently has no
    /// speaker. Without a summary, the receiver would take this cluster for a legacy cluster and
    /// dissolve its own.
    pub(super) fn say_if_speechless(&mut self, to: &UniqueAddress) {
        if let (Some(cluster), None) = (self.cluster, self.card()) {
            let (speaker, contacts) = (self.own.clone(), vec![self.own.address().clone()]);
            self.send_card(
                to,
                Card { cluster, speaker, size: 0, contacts, stance: Stance::Unsettled },
            );
        }
    }

    /// Handles the summary of another cluster, received from one of its members.
    pub(super) fn take_card(&mut self, now: Instant, from: &UniqueAddress, other: Card) {
        let Some(own) = self.card() else { return };
        if own.cluster == other.cluster
            && (self.gossip.contains(&other.speaker) || self.is_bridging_to(now, &other.speaker))
        {
            return;
        }
        let is_news = self.note_card(now, from, &other);
        if self.is_superseded_by(from, &other) {
            // Dissolve without an offer, because the two speakers may not reach each other.
            self.give_up_cluster(now, other);
        } else if other.yields_to(&own) {
            // The other speaker may not know of this cluster yet. The sender will forward the
            // summary.
            if self.may_warn(now, from) {
                self.send_card(from, own);
            }
        } else if own.yields_to(&other) {
            if own.speaker == self.own {
                self.offer(now, own, other);
            } else {
                // The speaker will then probe the other cluster directly.
                self.send_card(&own.speaker, other.with_contact(from.address()));
            }
        } else if own.cluster == other.cluster && own.is_lesser_than(&other) {
            // The other side may still list members of this side as its own, and wait for them
            // forever.
            self.meet_twin(now, UNSETTLED);
        } else if is_news {
            self.pass_on(&other);
        }
    }

    /// Forwards the summary of a cluster that cannot merge yet to a few members. This node may be
    /// gone by the time of the merge, and members running earlier versions probe no other contacts.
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

    /// Handles another cluster's offer to dissolve into this cluster.
    pub(super) fn take_offer(&mut self, now: Instant, offer: Offer) {
        // With a long heartbeat interval, an offer is repeated before the awaited round has run, so
        // keep waiting for the same round.
        let round = match self.pledges.waiting.take() {
            Some((_, round)) if self.heartbeats.round() <= round => round,
            _ => self.heartbeats.round() + 1,
        };
        self.answer_offer(now, offer, round);
    }

    /// Answers the pending offer, if the monitored members have replied to the awaited heartbeat
    /// round.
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
            // Both clusters have made an offer to each other, based on stale information. The lower
            // cluster id survives.
            Some(cluster) if cluster == card.cluster && own.cluster < cluster => {
                self.pledges.offered = None;
            }
            // The other speaker will repeat its offer once this node's own offer is resolved.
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

    /// Returns whether all full members that this node monitors in its data centre have answered
    /// heartbeat round `round` or a later round.
    fn have_all_answered(&self, round: u64) -> bool {
        for member in self.view().neighbours() {
            let has_answered = self.heartbeats.has_answered(member.node(), round);
            if member.status().takes_part() && has_answered == Some(false) {
                return false;
            }
        }
        true
    }

    /// Handles another cluster's promise. Dissolves this cluster if the promise answers the current
    /// offer.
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

    /// Ends this node's membership because its cluster is dissolving into `into`.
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

    /// Handles an offer of admission from a member of another cluster.
    ///
    /// Only legacy members send no summary with the offer, but a summary can also be lost. The
    /// cluster is therefore treated as legacy only after several replies without a summary.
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

    /// Tells a member that this node's cluster has dissolved.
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
            // Skip the offer: the other cluster never dissolves, or its speaker was removed here
            // and cannot be contacted.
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

    /// Handles evidence that a removed member is running in a twin cluster, which has removed this
    /// node.
    ///
    /// The only known members of the other side are the nodes that have refused this node. If they
    /// outnumber the local members, this side is the smaller. Otherwise, this node waits longer,
    /// because it may not have heard from all of them.
    pub(super) fn meet_estranged(&mut self, now: Instant, by: &UniqueAddress) {
        let Some(own) = self.card() else { return };
        let other = self.estranged(now);
        other.members.insert(by.address().clone());
        let here = (own.size as usize, Reverse(Some(own.speaker.address())));
        let is_lesser = here < (other.members.len(), Reverse(other.members.first()));
        self.meet_twin(now, if is_lesser { ESTRANGED } else { UNHEARD });
    }

    /// Downs this node so that it rejoins, if the node is the last member in address order and the
    /// twin split has lasted for `patience`.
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

    /// Handles a member's report that the member does not know this node.
    ///
    /// If no node remains to tell the member about this side, the member continues alone and would
    /// be awaited forever. After repeated reports, the member is therefore marked as terminated,
    /// which turns the two sides into twins. Members of other data centres are exempt, because they
    /// are not awaited and learn of this node late.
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

    /// Returns whether this node is the speaker of a cluster that will dissolve into the cluster of
    /// `member`, once the other cluster is ready.
    pub(super) fn would_yield_to(&self, member: &Address) -> bool {
        let speaks = |card: &Card| card.speaker == self.own && card.stance == Stance::Ready;
        let Some(own) = self.card().filter(speaks) else { return false };
        self.other_cards().chain(self.strangers.hearsay()).any(|card| {
            let is_open = card.stance != Stance::Apart && card.contacts.contains(member);
            is_open && own.is_lesser_than(card)
        })
    }

    /// Discards the twin state, which applied only to the previous member list.
    pub(super) fn forget_twin(&mut self) {
        self.pledges.estranged = None;
    }

    /// Records an address at which another cluster may be found later.
    pub(super) fn note_lost(&mut self, address: &Address) {
        if !self.lost.contains(address) {
            self.lost.push_back(address.clone());
            if self.lost.len() > super::rejoin::MOST_LOST {
                self.lost.pop_front();
            }
        }
    }
}

/// The number of replies without a summary after which a cluster is treated as a legacy cluster,
/// into which all other clusters dissolve. Each reply takes a round trip.
const BARE_ANSWERS: u8 = 4;
/// The delay after which a node rejoins in order to connect twins that cannot communicate.
const ESTRANGED: Duration = Duration::from_secs(4);
/// The delay used instead of `ESTRANGED` while the other side may be the smaller side.
const UNHEARD: Duration = Duration::from_secs(30);
/// The delay used instead of `ESTRANGED` while the other side has not converged. Its latest state
/// may simply not have arrived yet.
const UNSETTLED: Duration = Duration::from_secs(10);
/// How long an offer stays valid.
const OFFER: Duration = Duration::from_secs(3);
/// How long a promise stays valid. The value exceeds the validity of an offer plus the time to
/// notify the members.
const PROMISE: Duration = Duration::from_millis(4_500);
