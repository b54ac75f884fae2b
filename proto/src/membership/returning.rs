//! The way back for a node whose membership has ended, and which knows who was with it:
//! [`Returning`].
//!
//! It asks its seeds and the former members, and joins a cluster only if it reaches those whom it
//! would meet there; otherwise it would be downed again. It takes no silence for a proof that there
//! is no cluster: it may form one only in the company of former members that say that they are in
//! none, and only if they would have won the decision who stays. Who has not answered may be in
//! one, so all have some time for it. Nor does one that is in none always prove that there is none:
//! if it reaches a member, it passes on what that cluster says of itself. And one that was downed
//! after this node had gone is no company: it has a later decision to go by. Nor is one that was
//! started again and remembers the cluster without this node, unless this one was started again as
//! well: nodes that were stopped one after the other need those that were stopped later.
//!
//! Of those that return together the first by address forms the cluster, or the next one if that
//! cannot: it may know the cluster as one that does not go on with those that are there.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::answers::{Answer, Answers};
use super::cluster_id::ClusterId;
use crate::address::Address;

/// What a node on its way back knows.
#[derive(Debug, Clone)]
pub(super) struct Returning {
    own: Address,
    /// The cluster that it was in.
    cluster: ClusterId,
    /// Who was in it as well.
    former: BTreeSet<Address>,
    /// When it began to ask.
    since: Instant,
    /// Time that a node has to answer, and for which its answer holds.
    patience: Duration,
    /// Whether it knows all that only from before it was started.
    pub(super) is_remembered: bool,
    pub(super) answers: Answers,
}

impl Returning {
    /// Makes the knowledge of a node that was in `cluster` together with `former`, and begins to
    /// ask at `since`; an answer holds for `patience`.
    pub(super) fn new(
        own: Address,
        cluster: ClusterId,
        former: BTreeSet<Address>,
        since: Instant,
        patience: Duration,
    ) -> Self {
        let answers = Answers::new(own.clone(), patience);
        Self { own, cluster, former, since, patience, is_remembered: false, answers }
    }

    /// Returns the cluster that the node was in.
    pub(super) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns who was in that cluster as well.
    pub(super) fn former(&self) -> impl Iterator<Item = &Address> {
        self.former.iter().filter(|address| **address != self.own)
    }

    /// Returns whether a seed may yet answer. It may be in a cluster; or remember an earlier one,
    /// as when all were stopped one after the other, and form one with this node at this moment.
    pub(super) fn awaits(&self, now: Instant, seeds: &[Address]) -> bool {
        let is_awaited = |seed: &Address| *seed != self.own && !self.answers.has_answered(seed);
        now < self.since + self.patience && seeds.iter().any(is_awaited)
    }

    /// Returns who is in no cluster, this node among them, if there is none; with the number of
    /// those that form one before this node does, if they can.
    pub(super) fn company(&self, now: Instant) -> Option<(BTreeSet<Address>, u32)> {
        if self.answers.knows_cluster(now) {
            // Its members may be about to answer.
            return None;
        }
        let has_answered = |it: &Address| *it == self.own || self.answers.has_answered(it);
        if now < self.since + self.patience && !self.former.iter().all(has_answered) {
            return None;
        }
        let is_own =
            |it: &ClusterId| [self.cluster, ClusterId::REMEMBERED_WITHOUT_YOU].contains(it);
        let (mut company, mut before) = (BTreeSet::from([self.own.clone()]), 0);
        for (_, address, answer) in self.answers.fresh(now) {
            match answer {
                // There is a cluster.
                Answer::Member(..) | Answer::Refusing => return None,
                Answer::Returning(ClusterId::WITHOUT_YOU) => continue,
                Answer::Returning(ClusterId::REMEMBERED_WITHOUT_YOU) if !self.is_remembered => {
                    continue;
                }
                Answer::Returning(cluster) if is_own(cluster) && *address < self.own => {
                    before += 1;
                }
                Answer::Free | Answer::Returning(_) => {}
            }
            company.insert(address.clone());
        }
        Some((company, before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::card::{Card, Stance};
    use crate::membership::tests::unique;

    const SECOND: Duration = Duration::from_secs(1);
    const OLD: ClusterId = ClusterId::new(7);
    const NEW: ClusterId = ClusterId::new(8);

    fn address(n: u16) -> Address {
        unique(n).address().clone()
    }

    /// Returns what node 2 knows, which was in a cluster with 1 to 5.
    fn returning() -> (Returning, Instant) {
        let (former, now) = ((1..=5).map(address).collect(), Instant::now());
        (Returning::new(address(2), OLD, former, now, 3 * SECOND), now)
    }

    fn member(n: u16, cluster: ClusterId) -> Answer {
        Answer::Member(unique(n), cluster)
    }

    fn card(cluster: ClusterId, size: u32, contacts: &[u16]) -> Card {
        let contacts = contacts.iter().map(|n| address(*n)).collect();
        Card { cluster, speaker: unique(1), size, contacts, stance: Stance::Ready }
    }

    #[test]
    fn it_joins_only_where_it_reaches_whom_it_would_meet() {
        let (mut node, now) = returning();
        node.answers.handle_card(now, card(NEW, 3, &[1, 2, 3]));
        node.answers.handle_answer(now, &address(3), member(3, NEW));
        assert_eq!(node.answers.door(now), None);
        assert_eq!(node.answers.missing(now), BTreeSet::from([&address(1)]));
        node.answers.handle_answer(now, &address(1), member(1, NEW));
        assert!(node.answers.door(now).is_some_and(|(_, cluster)| cluster == NEW));
        assert_eq!(node.answers.door(now + 3 * SECOND), None, "an old answer proves nothing");
    }

    #[test]
    fn a_member_of_the_first_version_names_nobody_and_is_enough() {
        let (mut node, now) = returning();
        assert!(node.answers.misses_card(OLD));
        node.answers.handle_answer(now, &address(4), member(4, OLD));
        assert_eq!(node.answers.door(now), Some((unique(4), OLD)));
    }

    #[test]
    fn of_two_clusters_it_joins_the_larger_one() {
        let (mut node, now) = returning();
        for (n, cluster, size) in [(3, OLD, 1), (4, NEW, 2), (5, ClusterId::new(9), 1)] {
            node.answers.handle_card(now, card(cluster, size, &[n]));
            node.answers.handle_answer(now, &address(n), member(n, cluster));
        }
        assert_eq!(node.answers.door(now), Some((unique(4), NEW)));
    }

    #[test]
    fn what_nodes_outside_tell_each_other_gives_way_to_what_members_say() {
        let (mut node, now) = returning();
        let (before, after) = (card(OLD, 4, &[1, 3, 4, 5]), card(OLD, 2, &[3, 4]));
        let after = Card { speaker: unique(3), ..after };
        // The fifth was a member, was started again, and has that from this node by now.
        node.answers.handle_card_from(now, &address(5), before.clone());
        for second in 1..=10 {
            let now = now + SECOND * second;
            node.answers.handle_answer(now, &address(5), Answer::Free);
            node.answers.handle_card_from(now, &address(5), before.clone());
            for n in [3, 4] {
                node.answers.handle_card_from(now, &address(n), after.clone());
                node.answers.handle_answer(now, &address(n), member(n, OLD));
            }
        }
        assert!(node.answers.door(now + 10 * SECOND).is_some());
    }

    #[test]
    fn of_two_sides_with_one_id_it_joins_the_larger_one() {
        let (mut node, now) = returning();
        let smaller = Card { speaker: unique(4), ..card(OLD, 1, &[4]) };
        for card in [smaller.clone(), card(OLD, 2, &[1, 3]), smaller] {
            node.answers.handle_card(now, card);
        }
        for n in [1, 4] {
            node.answers.handle_answer(now, &address(n), member(n, OLD));
            assert_eq!(node.answers.door(now), None, "one of the larger side has not answered");
        }
        node.answers.handle_answer(now, &address(3), member(3, OLD));
        assert!(node.answers.door(now).is_some_and(|(of, _)| of != unique(4)));
    }

    #[test]
    fn it_tells_others_only_of_a_cluster_that_it_reaches_itself() {
        let (mut node, now) = returning();
        node.answers.handle_card(now, card(NEW, 2, &[1, 3]));
        assert_eq!(node.answers.card_within_reach(now), None);
        node.answers.handle_answer(now, &address(1), member(1, NEW));
        assert!(node.answers.card_within_reach(now).is_some_and(|card| card.cluster == NEW));
        assert_eq!(node.answers.card_within_reach(now + 3 * SECOND), None, "that may have ended");
    }

    #[test]
    fn what_others_have_heard_of_a_cluster_shows_that_it_is_there_and_replaces_nothing() {
        let (mut node, now) = returning();
        node.answers.handle_card_from(now, &address(3), card(NEW, 2, &[1, 3]));
        let later = now + 2 * SECOND;
        node.answers.handle_card_from(later, &address(4), card(NEW, 1, &[1]));
        assert_eq!(node.answers.missing(later), [1, 3].map(address).iter().collect());
        assert_eq!(node.company(now + 7 * SECOND), None);
        assert!(node.company(now + 8 * SECOND).is_some());
    }

    #[test]
    fn who_has_not_answered_yet_may_be_in_a_cluster() {
        let (mut node, now) = returning();
        for n in [3, 4] {
            node.answers.handle_answer(now + SECOND, &address(n), Answer::Free);
            assert_eq!(node.company(now + SECOND), None);
        }
        let company = Some(([2, 3, 4].map(address).into(), 0));
        assert_eq!(node.company(now + 3 * SECOND), company);
        for n in [1, 5] {
            node.answers.handle_answer(now + SECOND, &address(n), Answer::Refusing);
        }
        assert_eq!(node.company(now + 3 * SECOND), None);
    }

    #[test]
    fn the_first_of_those_that_return_forms_a_cluster_and_only_if_there_is_none() {
        let (mut node, began) = returning();
        let now = began + 3 * SECOND;
        node.answers.handle_answer(now, &address(1), Answer::Free);
        node.answers.handle_answer(now, &address(3), Answer::Returning(OLD));
        assert_eq!(node.company(now), Some(([1, 2, 3].map(address).into(), 0)));
        let mut with_first = node.clone();
        with_first.answers.handle_answer(now, &address(1), Answer::Returning(OLD));
        assert_eq!(with_first.company(now), Some(([1, 2, 3].map(address).into(), 1)));
        let mut with_card = node.clone();
        with_card.answers.handle_card(now, card(NEW, 3, &[1]));
        assert_eq!(with_card.company(now), None, "it was sent to that cluster");
        node.answers.handle_answer(now, &address(4), member(4, NEW));
        assert_eq!(node.company(now), None);
    }
}
