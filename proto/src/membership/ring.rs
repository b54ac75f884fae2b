//! Heartbeat ring: the hash ring that determines which members each member monitors. See
//! [`monitored_by`].
//!
//! Members are ordered by a hash of their unique address. Machines with adjacent addresses are
//! likely to fail together, and hashing keeps them from monitoring only each other. Every node
//! computes the same ring from the same members, so no coordination is needed.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use crate::address::UniqueAddress;
use crate::hash::fnv1a;

/// Returns the members that `observer` monitors: its successors on the ring, until `count`
/// reachable members are found.
///
/// Unreachable members along the way are included too, while fewer than `count` members have been
/// selected in total, so that their recovery is detected. If there are at most `count` other
/// members, every member monitors all others.
///
/// ```
/// use std::collections::BTreeSet;
/// use std::num::NonZeroUsize;
/// use tellwire::UniqueAddress;
/// use tellwire::membership::heartbeat::monitored_by;
///
/// let node = |port: u16| format!("tcp://Chat@10.0.0.1:{port}#0123456789abcdef").parse();
/// let members = (1..=50).map(node).collect::<Result<BTreeSet<UniqueAddress>, _>>()?;
/// let nine = NonZeroUsize::MIN.saturating_add(8);
/// for observer in &members {
///     assert_eq!(monitored_by(observer, &members, &BTreeSet::new(), nine).len(), 9);
/// }
/// # Ok::<(), tellwire::address::AddressError>(())
/// ```
#[must_use]
pub fn monitored_by(
    observer: &UniqueAddress,
    members: &BTreeSet<UniqueAddress>,
    unreachable: &BTreeSet<UniqueAddress>,
    count: NonZeroUsize,
) -> BTreeSet<UniqueAddress> {
    let mut ring = Ring::default();
    ring.update(members);
    ring.monitored_by(observer, unreachable, count)
}

/// The members with their cached ring positions, so that an update only has to handle added and
/// removed members.
#[derive(Debug, Default)]
pub(super) struct Ring {
    members: BTreeSet<UniqueAddress>,
    /// The members and their positions, sorted by position.
    positions: Vec<(u64, UniqueAddress)>,
}

impl Ring {
    /// Updates the ring to contain exactly `members`.
    pub(super) fn update(&mut self, members: &BTreeSet<UniqueAddress>) {
        if self.members.difference(members).next().is_some() {
            self.positions.retain(|(_, member)| members.contains(member));
        }
        let old_len = self.positions.len();
        let added = members.difference(&self.members);
        self.positions.extend(added.map(|member| (position(member), member.clone())));
        if self.positions.len() > old_len {
            self.positions.sort_unstable();
        }
        self.members.clone_from(members);
    }

    /// Returns the members that `observer` monitors; see [`monitored_by`].
    pub(super) fn monitored_by(
        &self,
        observer: &UniqueAddress,
        unreachable: &BTreeSet<UniqueAddress>,
        count: NonZeroUsize,
    ) -> BTreeSet<UniqueAddress> {
        let start = (position(observer), observer.clone());
        let (before, after) =
            self.positions.split_at(self.positions.partition_point(|entry| *entry < start));
        let after = after.strip_prefix(std::slice::from_ref(&start)).unwrap_or(after);
        let clockwise = after.iter().chain(before).map(|(_, member)| member);
        let others = after.len() + before.len();
        select_monitored(clockwise, others, unreachable, count.get()).into_iter().cloned().collect()
    }
}

/// Selects the members to monitor. `clockwise` yields the other members in ring order, starting
/// after the monitoring node, and `others` is their number.
fn select_monitored<'a>(
    clockwise: impl Iterator<Item = &'a UniqueAddress>,
    others: usize,
    unreachable: &BTreeSet<UniqueAddress>,
    count: usize,
) -> Vec<&'a UniqueAddress> {
    if others <= count {
        return clockwise.collect();
    }
    let mut selected = Vec::new();
    let mut reachable = 0;
    for member in clockwise {
        let is_reachable = !unreachable.contains(member);
        if reachable == count {
            break;
        }
        if is_reachable || selected.len() < count {
            selected.push(member);
        }
        reachable += usize::from(is_reachable);
    }
    selected
}

/// Returns a member's position on the ring: the FNV-1a hash of the formatted unique address,
/// followed by a mixing step. The result must be the same on every node and in every version.
fn position(member: &UniqueAddress) -> u64 {
    let uid = member.uid().get();
    let digits = (0..16).rev().filter_map(|index| {
        let digit = u32::try_from((uid >> (4 * index)) & 0xf).ok()?;
        u8::try_from(char::from_digit(digit, 16)?).ok()
    });
    let text = member.address().as_str().bytes().chain([b'#']).chain(digits);
    let hash = fnv1a(text);
    // In FNV-1a, the last input bytes affect only the low bits, whereas the order depends on the
    // high bits.
    let folded = (hash ^ (hash >> 32)).wrapping_mul(GOLDEN_RATIO);
    folded ^ (folded >> 29)
}

/// The fractional part of the golden ratio: an odd multiplier whose bits have no pattern.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{Strategy, any, proptest};

    use super::*;

    #[test]
    fn selection_in_six_member_ring_matches_golden_table() {
        let table = [
            ("a", "bcdf"),
            ("b", "cdef"),
            ("c", "defb"),
            ("d", "efabc"),
            ("e", "fabc"),
            ("f", "abc"),
        ];
        for (observer, golden) in table {
            let (before, after) = ("abcdef".split_once(observer)).unwrap();
            let clockwise: Vec<_> = after.chars().chain(before.chars()).map(node).collect();
            let unreachable = "ade".chars().map(node).collect();
            let selected = select_monitored(clockwise.iter(), clockwise.len(), &unreachable, 3);
            let golden: Vec<_> = golden.chars().map(node).collect();
            assert_eq!(selected, golden.iter().collect::<Vec<_>>(), "observer {observer}");
        }
    }

    #[test]
    fn ring_order_is_stable_across_versions() {
        // If two versions disagreed on the order, some members of a mixed cluster would be
        // unmonitored.
        assert_eq!(position(&node('a')), GOLDEN_POSITION_OF_A);
        let mut ring: Vec<_> = ('a'..='f').collect();
        ring.sort_by_key(|name| position(&node(*name)));
        assert_eq!(ring.into_iter().collect::<String>(), GOLDEN_RING);
    }

    proptest! {
        #[test]
        fn every_member_has_same_number_of_monitors(size in 2..40usize, count in 1..12usize) {
            let members: BTreeSet<_> = numbered(size).collect();
            let count = NonZeroUsize::new(count).unwrap();
            let mut monitors: BTreeMap<_, usize> = BTreeMap::new();
            for observer in &members {
                let monitored = monitored_by(observer, &members, &BTreeSet::new(), count);
                assert!(!monitored.contains(observer));
                for member in monitored {
                    *monitors.entry(member).or_default() += 1;
                }
            }
            let expected = count.get().min(members.len() - 1);
            assert_eq!(monitors.len(), members.len());
            assert!(monitors.values().all(|monitors| *monitors == expected), "{monitors:?}");
        }

        #[test]
        fn enough_reachable_members_are_always_monitored(
            lost in (2..40usize)
                .prop_flat_map(|size| proptest::collection::vec(any::<bool>(), size)),
            count in 1..12usize,
        ) {
            let members: BTreeSet<_> = numbered(lost.len()).collect();
            let unreachable: BTreeSet<_> = (members.iter().zip(&lost))
                .filter(|(_, lost)| **lost).map(|(member, _)| member.clone()).collect();
            for observer in &members {
                let nonzero_count = NonZeroUsize::new(count).unwrap();
                let monitored = monitored_by(observer, &members, &unreachable, nonzero_count);
                let others = members.iter().filter(|member| *member != observer);
                let available = others.filter(|member| !unreachable.contains(*member)).count();
                let reachable = monitored.difference(&unreachable).count();
                assert_eq!(reachable, available.min(count));
                assert!(monitored.len() <= 2 * count);
            }
        }
    }

    #[test]
    fn updated_ring_matches_rebuilt_ring() {
        let all = numbered(40).collect::<Vec<_>>();
        let three = NonZeroUsize::new(3).unwrap();
        let mut ring = Ring::default();
        for (first, last) in [(0, 10), (5, 30), (20, 40), (0, 40), (7, 8), (0, 0), (1, 12)] {
            let members: BTreeSet<_> = all[first..last].iter().cloned().collect();
            ring.update(&members);
            for observer in &all {
                let monitored = ring.monitored_by(observer, &BTreeSet::new(), three);
                assert_eq!(monitored, monitored_by(observer, &members, &BTreeSet::new(), three));
                assert!(monitored.is_subset(&members));
            }
        }
    }

    fn numbered(size: usize) -> impl Iterator<Item = UniqueAddress> {
        (1..=size)
            .map(|number| format!("tcp://Ring@10.0.0.{number}:2551#{number:016x}").parse().unwrap())
    }

    fn node(name: char) -> UniqueAddress {
        format!("tcp://Ring@{name}:2551#{:016x}", u32::from(name)).parse().unwrap()
    }

    const GOLDEN_POSITION_OF_A: u64 = 0x3be8_e698_5732_630d;
    const GOLDEN_RING: &str = "acfedb";
}
