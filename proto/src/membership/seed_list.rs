//! The seeds of a node, whoever has named them: [`SeedList`].

use crate::address::Address;
use crate::membership::machine::MAX_SEEDS;

/// The seeds that a node began with, and those that it was told of since.
///
/// The former are asked as long as the node runs, so that a mistyped order costs nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeedList {
    /// Those that it began with, in the order in which all nodes list them.
    pub begun: Vec<Address>,
    /// Those of the latest order, which takes the place of the one before.
    pub told: Vec<Address>,
}

impl SeedList {
    /// Returns all of them, each once, and no more than a node may have. The first one may form a
    /// cluster. No order changes who that is: one to form a cluster holds for once, and seeds stay.
    #[must_use]
    pub fn all(&self, own: &Address) -> Vec<Address> {
        let begun = self.begun.iter().take(MAX_SEEDS.saturating_sub(self.told.len()));
        let would_be_first = self.begun.is_empty() && self.is_told_to_form(own);
        each_once(begun.chain(self.told.get(usize::from(would_be_first)..).unwrap_or_default()))
    }

    /// Returns the seeds that were named last.
    pub(super) fn latest(&self) -> &[Address] {
        if self.told.is_empty() { &self.begun } else { &self.told }
    }

    /// Returns whether the latest order is to form a cluster if nobody lets this node in.
    pub(super) fn is_told_to_form(&self, own: &Address) -> bool {
        self.told.first() == Some(own)
    }
}

fn each_once<'a>(seeds: impl Iterator<Item = &'a Address>) -> Vec<Address> {
    let mut once = Vec::new();
    for seed in seeds {
        if !once.contains(seed) {
            once.push(seed.clone());
        }
    }
    once
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::unique;

    fn all(begun: &[u16], told: &[u16]) -> Vec<u16> {
        let [begun, told] =
            [begun, told].map(|of| of.iter().map(|n| unique(*n).address().clone()).collect());
        let all = SeedList { begun, told }.all(unique(3).address());
        all.iter().map(Address::port).collect()
    }

    #[test]
    fn no_order_changes_who_is_first() {
        assert_eq!(all(&[1, 2, 1], &[]), [1, 2]);
        assert_eq!(all(&[1, 2], &[9, 2]), [1, 2, 9]);
        assert_eq!(all(&[1, 2], &[3, 2]), [1, 2, 3]);
        assert_eq!(all(&[], &[9]), [9]);
        assert_eq!(all(&[], &[3, 9]), [9]);
    }

    #[test]
    fn what_was_told_has_room_beside_as_many_seeds_as_a_node_may_have() {
        let most: Vec<u16> = (1..=64).collect();
        let all = all(&most, &[99]);
        assert_eq!((all.len(), all[0], all[63]), (64, 1, 99));
    }
}
