//! Which member of a group each key belongs to.
//!
//! The member with the highest weight for a key has it (rendezvous hashing), so a key moves only
//! when its own member goes, or a newcomer weighs more. The weight mixes all bits of both hashes:
//! no order of the members brings the one with the highest weight to the front, and a key that is
//! new has to be weighed with each of them. All nodes of a cluster must come to the same result,
//! also those of other versions, so the weights stay as they are. What has been found is remembered
//! instead.

use std::sync::atomic::{AtomicU64, Ordering};

pub(in crate::service) use crate::hash::spread;

/// The owners of all keys among some members.
#[derive(Debug)]
pub(super) struct Keys {
    /// The hashes of the members, side by side: nothing else is read to weigh them.
    members: Box<[u64]>,
    /// The keys that were looked up last, a few at each place, the latest first; the lower bits of
    /// a key name its place. A word has the upper bits of the key, and below them the number of the
    /// member, counted from one: that fits because there are more places than members. So a word is
    /// read and written in one step, and is never about another key.
    remembered: Box<[[AtomicU64; AT_A_PLACE]]>,
}

impl Keys {
    /// Takes the hashes of the members in their order.
    pub(super) fn new(members: impl Iterator<Item = u64>) -> Self {
        let members: Box<[u64]> = members.collect();
        let places = (2 * members.len() + 1).next_power_of_two();
        Self { members, remembered: (0..places).map(|_| Default::default()).collect() }
    }

    /// Returns the place of the member that the key with this hash belongs to; none if nobody is
    /// there.
    pub(super) fn owner(&self, key: u64) -> Option<usize> {
        self.recall(key).or_else(|| {
            let owner = self.weigh(key)?;
            let (place, upper, _) = self.parts(key);
            let mut word = upper | (owner as u64 + 1);
            for known in self.remembered.get(place)? {
                word = known.swap(word, Ordering::Relaxed);
            }
            Some(owner)
        })
    }

    /// Returns the owner of a key if it was looked up lately.
    fn recall(&self, key: u64) -> Option<usize> {
        let (place, upper, lower) = self.parts(key);
        let mut words = self.remembered.get(place)?.iter().map(|it| it.load(Ordering::Relaxed));
        let word = words.find(|word| word & !lower == upper && word & lower != 0)?;
        usize::try_from((word & lower) - 1).ok()
    }

    /// Looks at each member for the one with the highest weight.
    fn weigh(&self, key: u64) -> Option<usize> {
        let members = self.members.iter().enumerate();
        Some(members.max_by_key(|(_, member)| spread(**member ^ key))?.0)
    }

    /// Returns where a key is remembered, its upper bits, and which bits are the lower ones.
    fn parts(&self, key: u64) -> (usize, u64, u64) {
        // Each key has a result of its own, so nothing is lost.
        let (key, lower) = (spread(key), self.remembered.len() as u64 - 1);
        (usize::try_from(key & lower).unwrap_or_default(), key & !lower, lower)
    }
}

/// Keys that are remembered at each place. There are two to four places for each member, so that
/// makes 8 to 16 keys, of 8 bytes each. A tell by one of them looks at no member, however many
/// there are. One by a new key takes some 2 to 4 ns for each.
const AT_A_PLACE: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_was_used_is_found_again_without_a_look_at_the_members() {
        for count in [1, 2, 100, 1_000_u64] {
            let keys = Keys::new((0..count).map(spread));
            let used = || (0..count).map(|key| spread(key ^ 0xabcd));
            assert!(used().all(|key| keys.recall(key).is_none()));
            let owners: Vec<_> = used().map(|key| keys.owner(key)).collect();
            assert!(used().map(|key| keys.weigh(key)).eq(owners));
            let known = used().filter(|key| keys.recall(*key).is_some()).count() as u64;
            assert!(known * 100 >= count * 99, "{known} of {count}");
            // Whatever else has taken their places since.
            assert!((0..20 * count).all(|key| keys.owner(spread(key)).is_some()));
            assert!(used().all(|key| keys.owner(key) == keys.weigh(key)));
            assert!(keys.remembered.len() as u64 <= 4 * count);
        }
        assert_eq!(Keys::new([].into_iter()).owner(7), None);
    }
}
