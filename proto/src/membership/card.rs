//! What a cluster says of itself to others, and which of two gives itself up: [`Card`].
//!
//! Two clusters of one system that meet become one. The one with fewer members gives itself up, of
//! two equals the one that was formed later, and its nodes join the other. Both sides compare the
//! same two cards, so they agree; what has changed meanwhile is ruled out by an offer that has to
//! be accepted (see `machine/reuniting.rs`).

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::cluster_id::ClusterId;
use crate::address::{Address, UniqueAddress};

/// What a member says of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Who speaks for it: the first by address of its Up members, or of all while none has come up.
    pub speaker: UniqueAddress,
    /// Its Up and Leaving members.
    pub size: u32,
    /// Some members that nobody complains of.
    pub contacts: Vec<Address>,
    /// Whether it may give itself up.
    pub stance: Stance,
}

/// Whether a cluster may give itself up for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stance {
    /// It may.
    Ready,
    /// Not now: its members do not agree, or one cannot be reached.
    Unsettled,
    /// Never, since not all members know how; it takes others in.
    Fixed,
    /// Never, and it takes nobody in: so it was set.
    Apart,
}

impl Card {
    /// Returns whether this cluster is to give itself up for the other one.
    #[must_use]
    pub fn yields_to(&self, other: &Self) -> bool {
        match (self.stance, other.stance) {
            (Stance::Ready, Stance::Fixed) => true,
            (Stance::Ready, Stance::Ready) => self.is_lesser_than(other),
            _ => false,
        }
    }

    /// Names one more contact, before the others.
    pub(super) fn with_contact(mut self, contact: &Address) -> Self {
        self.contacts.retain(|known| known != contact);
        self.contacts.insert(0, contact.clone());
        self.contacts.truncate(MOST_CONTACTS);
        self
    }

    /// Returns whether this cluster would go if both were ready for it.
    pub(super) fn is_lesser_than(&self, other: &Self) -> bool {
        self.rank() < other.rank()
    }

    /// Orders clusters by who stays. A greater id was drawn later; two sides of one cluster that
    /// have removed each other have the same.
    fn rank(&self) -> impl Ord + '_ {
        (self.size, Reverse(self.cluster), Reverse(&self.speaker))
    }
}

/// Members that a card names: as many as monitor each other.
pub(super) const MOST_CONTACTS: usize = 9;

#[cfg(test)]
mod tests {
    use super::{Card, ClusterId, Stance};
    use crate::membership::tests::unique;

    fn card(cluster: u64, size: u32, stance: Stance) -> Card {
        let (cluster, speaker) = (ClusterId::new(cluster), unique(1));
        Card { cluster, speaker, size, contacts: Vec::new(), stance }
    }

    #[test]
    fn the_smaller_one_yields_and_then_the_younger_one() {
        use Stance::{Apart, Fixed, Ready, Unsettled};
        let table = [
            ((5, 2, Ready), (9, 3, Ready), true),
            ((9, 3, Ready), (5, 3, Ready), true),
            ((9, 9, Ready), (5, 1, Fixed), true),
            ((9, 1, Ready), (5, 9, Unsettled), false),
            ((9, 1, Unsettled), (5, 9, Ready), false),
            ((9, 1, Fixed), (5, 9, Ready), false),
            ((9, 1, Fixed), (5, 9, Fixed), false),
            ((9, 1, Ready), (5, 9, Apart), false),
            ((9, 1, Apart), (5, 9, Ready), false),
        ];
        for (one, other, expected) in table {
            let [one, other] = [one, other].map(|(id, size, stance)| card(id, size, stance));
            assert_eq!(one.yields_to(&other), expected, "{one:?} {other:?}");
            assert!(!(one.yields_to(&other) && other.yields_to(&one)));
        }
    }
}
