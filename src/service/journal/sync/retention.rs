//! Reports journals whose retention deletes records that a sync has not transferred.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::deterministic::HashSet;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::node::core::Core;
use crate::store::{Retention, Store};

/// The journals of a node, each with the ID of its store. Bounded like the retention policies.
#[derive(Default)]
struct Journals {
    synced: HashSet<(u128, Arc<str>)>,
    until_confirmed: HashSet<(u128, Arc<str>)>,
}

/// Records that a journal is synced or open to syncs.
pub(super) fn note_sync(core: &Core, store: &Store, journal: &Arc<str>) {
    update(core, store, journal, |journals, id| _ = journals.synced.insert(id));
}

/// Records the retention policy of a journal.
pub(in crate::service::journal) fn note_retention(
    core: &Core,
    store: &Store,
    journal: &Arc<str>,
    retention: Retention,
) {
    update(core, store, journal, |journals, id| match retention {
        Retention::UntilConfirmed => _ = journals.until_confirmed.insert(id),
        _ => _ = journals.until_confirmed.remove(&id),
    });
}

fn update(
    core: &Core,
    store: &Store,
    journal: &Arc<str>,
    change: impl FnOnce(&mut Journals, (u128, Arc<str>)),
) {
    let journals = core.slots.get_or_init(Arc::<Mutex<Journals>>::default);
    let mut journals = journals.lock();
    let id = (store.id(), Arc::clone(journal));
    change(&mut journals, id.clone());
    let (code, subject) = (Code::JournalSyncUnprotected, Subject::journal(journal));
    if journals.synced.contains(&id) && journals.until_confirmed.contains(&id) {
        let message = "`Retention::UntilConfirmed` deletes records that sync peers have not \
            received; keep all records, or use `Retention::For` with more than the longest \
            offline period";
        core.diagnostics().raise(Diagnostic::new(code, subject, message));
    } else {
        core.diagnostics().clear(code, subject);
    }
}
