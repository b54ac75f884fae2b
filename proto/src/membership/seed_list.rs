//! Seed list: [`SeedList`] combines a node's original seeds with the seeds of a manual join.

use crate::address::Address;
use crate::membership::machine::MAX_SEEDS;

/// The seeds that a node started with, and the seeds added by a manual join.
///
/// The original seeds are contacted for as long as the node runs, so a mistyped join command is
/// harmless.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeedList {
    /// The original seeds, in the order in which all nodes list them.
    pub begun: Vec<Address>,
    /// The seeds of the latest join command, which replace the seeds of any earlier command.
    pub told: Vec<Address>,
}

impl SeedList {
    /// Returns all seeds without duplicates, limited to the maximum number of seeds per node.
    ///
    /// The first seed may form a cluster. A join command never changes which node has this right,
    /// because a command to form a cluster applies only once, whereas seeds persist.
    #[must_use]
    pub fn all(&self, self_address: &Address) -> Vec<Address> {
        let original = self.begun.iter().take(MAX_SEEDS.saturating_sub(self.told.len()));
        let would_be_first = self.begun.is_empty() && self.is_formation_requested(self_address);
        deduplicate(
            original.chain(self.told.get(usize::from(would_be_first)..).unwrap_or_default()),
        )
    }

    /// Returns the seeds of the latest join command, or the original seeds if there was no command.
    pub(super) fn latest(&self) -> &[Address] {
        if self.told.is_empty() { &self.begun } else { &self.told }
    }

    /// Returns whether the latest join command tells this node to form a cluster if no member
    /// admits the node.
    pub(super) fn is_formation_requested(&self, self_address: &Address) -> bool {
        self.told.first() == Some(self_address)
    }
}

fn deduplicate<'a>(seeds: impl Iterator<Item = &'a Address>) -> Vec<Address> {
    let mut unique = Vec::new();
    for seed in seeds {
        if !unique.contains(seed) {
            unique.push(seed.clone());
        }
    }
    unique
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::unique;

    fn all(begun: &[u16], told: &[u16]) -> Vec<u16> {
        let [begun, told] = [begun, told]
            .map(|numbers| numbers.iter().map(|n| unique(*n).address().clone()).collect());
        let all = SeedList { begun, told }.all(unique(3).address());
        all.iter().map(Address::port).collect()
    }

    #[test]
    fn join_command_never_changes_first_seed() {
        assert_eq!(all(&[1, 2, 1], &[]), [1, 2]);
        assert_eq!(all(&[1, 2], &[9, 2]), [1, 2, 9]);
        assert_eq!(all(&[1, 2], &[3, 2]), [1, 2, 3]);
        assert_eq!(all(&[], &[9]), [9]);
        assert_eq!(all(&[], &[3, 9]), [9]);
    }

    #[test]
    fn manual_seeds_fit_when_seed_list_is_full() {
        let full_list: Vec<u16> = (1..=64).collect();
        let all = all(&full_list, &[99]);
        assert_eq!((all.len(), all[0], all[63]), (64, 1, 99));
    }
}
