//! Keeps syncs and [`Retention::UntilConfirmed`] apart, because that policy would delete records
//! that no peer has received.
//!
//! Within a process, whichever comes second is refused. A program usually sets the policy before
//! its first sync, so a sync also stores a follower that never confirms a record. The follower
//! protects the records from later runs, and from other nodes of the same database.

use std::sync::Arc;

use crate::node::core::Core;
use crate::store::{JournalUse, Retention, SYNC_FOLLOWER, Store, StoreError, WriteOp};

/// Notes that a journal is synced or open to syncs.
pub(super) fn claim_sync(store: &Store, journal: &Arc<str>) -> Result<(), StoreError> {
    let is_allowed = store.journals().claim(journal, JournalUse::Synced);
    if is_allowed { Ok(()) } else { Err(conflict(journal)) }
}

/// Stores the follower that marks a journal as synced. The store knows followers only of journals
/// that have records, so each sync repeats this call until it has had an effect.
pub(super) async fn mark_synced(core: &Core, store: &Store, journal: &Arc<str>) {
    if store.journals().use_of(journal) != Some(JournalUse::Synced) {
        return;
    }
    let follower = SYNC_FOLLOWER.into();
    let add = WriteOp::AddFollower { journal: Arc::clone(journal), follower, number: 0 };
    // A store that cannot be written can still send its records, and the next sync tries again.
    if store.write(vec![add]).await.is_ok() && is_marked(core, store, journal).await == Ok(true) {
        store.journals().claim(journal, JournalUse::MarkedAsSynced);
    }
}

/// Sets the retention policy of a journal, unless the policy conflicts with a sync.
pub(in crate::service::journal) async fn set_retention(
    core: &Core,
    store: &Store,
    journal: &Arc<str>,
    retention: Retention,
) -> Result<(), StoreError> {
    if retention == Retention::UntilConfirmed
        && (is_marked(core, store, journal).await?
            || !store.journals().claim(journal, JournalUse::UntilConfirmed))
    {
        return Err(conflict(journal));
    }
    store.write(vec![WriteOp::SetRetention { journal: Arc::clone(journal), retention }]).await?;
    store.journals().note_retention(journal, retention);
    Ok(())
}

async fn is_marked(core: &Core, store: &Store, journal: &Arc<str>) -> Result<bool, StoreError> {
    let reader = store.clone();
    let journal = Arc::clone(journal);
    let read = move || reader.backend().read_confirmed(&journal, SYNC_FOLLOWER);
    Ok(store.run_blocking(core, read).await.transpose()?.flatten().is_some())
}

fn conflict(journal: &str) -> StoreError {
    StoreError::Synced { journal: journal.to_owned() }
}
