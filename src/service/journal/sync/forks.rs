//! Fork detection: handles two stores that have diverged from copies of the same file, for example
//! after a backup was restored.
//!
//! Both stores then have a part with the same ID, whose records differ from some number onward. The
//! branch that was written later is split off into a new part. The new ID is derived from the first
//! record of the branch, so all stores compute the same ID. From the ID alone, a store can also
//! tell that it has the same records under the old ID.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::store::{Progress, Step, Store, StoreError, begin_of, part_of};

/// Returns the forked parts that this side can detect: the parts for which the local store has the
/// peer's last record number, but with a different timestamp.
pub(super) fn differing(
    store: &Store,
    journal: &str,
    here: &[Progress],
    there: &[Progress],
) -> Result<Vec<u128>, StoreError> {
    let here: HashMap<u128, &Progress> =
        here.iter().map(|progress| (progress.part, progress)).collect();
    let mut differing = Vec::new();
    for there in there {
        if here.get(&there.part).is_some_and(|here| here.last >= there.last) {
            let time = store.tables().time_of(journal, there.part, there.last)?;
            if time != 0 && there.time != 0 && time != there.time {
                differing.push(there.part);
            }
        }
    }
    Ok(differing)
}

/// Returns the steps that repeat the peer's splits locally, so that both stores assign the same
/// records to the same parts.
pub(super) fn splits(
    store: &Store,
    journal: &Arc<str>,
    here: &[Progress],
    there: &[Progress],
) -> Result<Vec<Step>, StoreError> {
    let (tables, mut splits) = (store.tables(), Vec::new());
    let known: HashSet<u128> = here.iter().map(|progress| progress.part).collect();
    let last = here.iter().map(|progress| progress.last).max().unwrap_or(0);
    for there in there.iter().filter(|there| !known.contains(&there.part)) {
        let number = begin_of(there.part);
        if number == 0 || number > last {
            continue;
        }
        for Progress { part, .. } in here.iter().filter(|here| number <= here.last) {
            let time = tables.time_of(journal, *part, number)?;
            if time != 0 && part_of(number, time) == there.part {
                let (journal, new) = (Arc::clone(journal), there.part);
                splits.push(Step::Split { journal, part: *part, after: number - 1, new });
                break;
            }
        }
    }
    Ok(splits)
}
