//! The crash marks that this host has set on stored messages; see [`lifecycle`](super::lifecycle).
//!
//! A mark that remains in the store tells the next owner that this host has crashed. The host
//! therefore withdraws its marks whenever it gives up a shard in an orderly way.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::lifecycle::{Event, Life};
use crate::deterministic::HashMap;
use crate::node::core::Core;
use crate::service::journal::Store;
use crate::store::WriteOp;
use crate::store::pending::{PendingChange, PendingRow, RowStatus};

/// The marks of one kind that have no outcome yet.
pub(crate) struct Marks {
    core: Weak<Core>,
    store: Store,
    kind: Arc<str>,
    state: Mutex<State>,
}

/// The ID and the marked status of a row. A mark is recorded before its commit, whose outcome may
/// remain unknown, and counts only if the row is found with that status.
type Mark = (u64, RowStatus);

#[derive(Default)]
struct State {
    by_key: HashMap<Arc<str>, Vec<Mark>>,
    is_leaving: bool,
}

impl Marks {
    pub(crate) fn new(core: &Arc<Core>, store: Store, kind: Arc<str>) -> Self {
        Self { core: Arc::downgrade(core), store, kind, state: Mutex::default() }
    }

    pub(crate) fn contains(&self, key: &str, id: u64, status: &RowStatus) -> bool {
        let is_row = |mark: &Mark| (mark.0, &mark.1) == (id, status);
        status.takeovers > 0
            && self.state.lock().by_key.get(key).is_some_and(|marks| marks.iter().any(is_row))
    }

    /// Records a mark that is about to be committed. Returns `false` if this host is leaving, and
    /// thus sets no marks.
    pub(crate) fn insert(&self, key: &Arc<str>, id: u64, status: &RowStatus) -> bool {
        let mut state = self.state.lock();
        if !state.is_leaving {
            let marks = state.by_key.entry(Arc::clone(key)).or_default();
            marks.retain(|(marked, _)| *marked != id);
            marks.push((id, status.clone()));
        }
        !state.is_leaving
    }

    /// Completes [`insert`](Self::insert) after the commit, which a release may have overtaken.
    pub(crate) fn confirm(&self, key: Arc<str>, id: u64, status: RowStatus) {
        if !self.contains(&key, id, &status) {
            self.withdraw(vec![(key, vec![(id, status)])]);
        }
    }

    /// Forgets the marks of an entity's rows that have had an outcome or no longer exist.
    pub(crate) fn retain(&self, key: &str, keep: impl Fn(u64) -> bool) {
        let mut state = self.state.lock();
        let Some(marks) = state.by_key.get_mut(key) else { return };
        marks.retain(|(id, _)| keep(*id));
        if marks.is_empty() {
            state.by_key.remove(key);
        }
    }

    /// Forgets the marks of all rows of an entity except `rows`.
    pub(crate) fn retain_rows(&self, key: &str, rows: &[PendingRow]) {
        self.retain(key, |id| rows.iter().any(|row| row.id == id));
    }

    /// Sets whether this host is leaving. A leaving host withdraws all marks right away, because
    /// the process may be killed before the handlers have ended.
    pub(crate) fn set_leaving(&self, is_leaving: bool) {
        self.state.lock().is_leaving = is_leaving;
        self.release(|_| is_leaving);
    }

    /// Withdraws the marks of the selected entities.
    pub(crate) fn release(&self, select: impl Fn(&str) -> bool) {
        let mut released = Vec::new();
        self.state.lock().by_key.retain(|key, marks| {
            released.extend(select(key).then(|| (Arc::clone(key), std::mem::take(marks))));
            !marks.is_empty()
        });
        self.withdraw(released);
    }

    /// Removes marks from the store, with one write per row, because a finished row makes the whole
    /// write stale. No fence is needed: at worst, a write erases one mark of the next owner.
    fn withdraw(&self, released: Vec<(Arc<str>, Vec<Mark>)>) {
        let Some(core) = self.core.upgrade().filter(|_| !released.is_empty()) else { return };
        let mut writes = JoinSet::new();
        for (key, marks) in released {
            for (id, marked) in marks {
                let life = Life { status: &marked, recurrence: None, is_marked_here: true };
                let Some(status) = life.after(Event::Release, 0).into_change() else { continue };
                let change = PendingChange::Settle { id, due: marked.due, status };
                let op = WriteOp::Pending {
                    kind: Arc::clone(&self.kind),
                    key: Arc::clone(&key),
                    change,
                };
                let store = self.store.clone();
                core.tasks.spawn_in(&mut writes, async move { drop(store.write(vec![op]).await) });
            }
        }
        let final_write = core.tasks.final_writes.token();
        core.tasks.spawn(async move {
            while writes.join_next().await.is_some() {}
            drop(final_write);
        });
    }
}
