//! Union of two sorted maps: [`union_with`].
//!
//! A node stores its cluster state in sorted vectors. The vectors are shared, so each is copied as
//! a whole before a change, and they are read in order.

use std::cmp::Ordering;

use litemap::LiteMap;

/// Returns the union of two maps, using `merge` to combine the values of keys present in both.
///
/// Each map is traversed only once, because both may have thousands of entries.
pub(super) fn union_with<K: Ord + Clone, V: Clone>(
    ours: &LiteMap<K, V>,
    theirs: &LiteMap<K, V>,
    merge: impl Fn(&V, &V) -> V,
) -> LiteMap<K, V> {
    let mut entries = Vec::with_capacity(ours.len().max(theirs.len()));
    let mut ours = ours.as_slice();
    let mut theirs = theirs.as_slice();
    while let ([our, our_rest @ ..], [their, their_rest @ ..]) = (ours, theirs) {
        let order = our.0.cmp(&their.0);
        entries.push(match order {
            Ordering::Less => our.clone(),
            Ordering::Equal => (our.0.clone(), merge(&our.1, &their.1)),
            Ordering::Greater => their.clone(),
        });
        ours = if order.is_le() { our_rest } else { ours };
        theirs = if order.is_ge() { their_rest } else { theirs };
    }
    entries.extend_from_slice(ours);
    entries.extend_from_slice(theirs);
    LiteMap::from_sorted_store_unchecked(entries)
}
