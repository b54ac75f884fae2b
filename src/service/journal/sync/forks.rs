//! Fork detection: handles two stores that have diverged from copies of the same file, for example
//! after a backup was restored.
//!
//! Both stores then have a part with the same ID, whose records differ from some number onward. The
//! branch that was written later is split off into a new part. The new ID is derived from the first
//! record of the branch, so all stores compute the same ID. From the ID alone, a store can also
//! tell that it has the same records under the old ID.

use std::sync::Arc;

use crate::deterministic::{HashMap, HashSet};
use crate::store::{Store, StoreError, VersionEntry, WriteOp, fork_part_id, fork_start};

/// Returns the forked parts that this side can detect: the parts for which the local store has the
/// peer's last record number, but with a different timestamp.
pub(super) fn forked_parts(
    store: &Store,
    journal: &str,
    local: &[VersionEntry],
    remote: &[VersionEntry],
) -> Result<Vec<u128>, StoreError> {
    let local: HashMap<u128, &VersionEntry> =
        local.iter().map(|progress| (progress.part, progress)).collect();
    let mut forked = Vec::new();
    for remote in remote {
        if local.get(&remote.part).is_some_and(|local| local.last >= remote.last) {
            let time = store.backend().record_time(journal, remote.part, remote.last)?;
            if time != 0 && remote.time != 0 && time != remote.time {
                forked.push(remote.part);
            }
        }
    }
    Ok(forked)
}

/// Returns the write operations that repeat the peer's splits locally, so that both stores assign
/// the same records to the same parts.
pub(super) fn split_ops(
    store: &Store,
    journal: &Arc<str>,
    local: &[VersionEntry],
    remote: &[VersionEntry],
) -> Result<Vec<WriteOp>, StoreError> {
    let tables = store.backend();
    let mut splits = Vec::new();
    let known: HashSet<u128> = local.iter().map(|progress| progress.part).collect();
    let last = local.iter().map(|progress| progress.last).max().unwrap_or(0);
    for remote in remote.iter().filter(|remote| !known.contains(&remote.part)) {
        let number = fork_start(remote.part);
        if number == 0 || number > last {
            continue;
        }
        for VersionEntry { part, .. } in local.iter().filter(|local| number <= local.last) {
            let time = tables.record_time(journal, *part, number)?;
            if time != 0 && fork_part_id(number, time) == remote.part {
                let journal = Arc::clone(journal);
                let new = remote.part;
                splits.push(WriteOp::Split { journal, part: *part, after: number - 1, new });
                break;
            }
        }
    }
    Ok(splits)
}
