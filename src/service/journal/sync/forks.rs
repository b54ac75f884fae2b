//! Two stores that have gone on with copies of one file, as after a backup was restored.
//!
//! Both then have a part of one id, whose records differ from some number on. The later ones get a
//! part of their own. Its id follows from the first of them, so all stores come to the same one,
//! and see by the id alone that they know its records under another one.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::store::{Progress, Step, Store, StoreError, begin_of, part_of};

/// Returns the parts that go as far here as there, or further, and differ at the end of those
/// there.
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

/// Returns what gives records here to the parts that they have there.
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
