//! Makes ordered sets with little code.

use std::collections::BTreeSet;

/// Collects items into a set. `collect` compiles a `Vec` and its way into the set anew for each
/// kind of iterator, some 400 lines; it is faster for many items, so each round of gossip keeps it.
pub(super) fn set_of<T: Ord>(items: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    for item in items {
        set.insert(item);
    }
    set
}
