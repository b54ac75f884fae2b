//! Construction of ordered sets with minimal generated code.

use std::collections::BTreeSet;

/// Collects items into a set by inserting them individually.
///
/// `collect` instantiates a `Vec` and its conversion into a set for each iterator type, which is
/// about 400 lines of generated code. `collect` is faster for many items, however, so code that
/// runs in every gossip round still uses `collect`.
pub(super) fn set_of<T: Ord>(items: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    for item in items {
        set.insert(item);
    }
    set
}
