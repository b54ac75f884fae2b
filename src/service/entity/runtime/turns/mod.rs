//! Turns and commits: running a handler, and storing or rolling back what the handler has done.

pub(super) mod access;
pub(super) mod ask_once;
pub(super) mod collections;
pub(super) mod commit;
pub(super) mod edit;
pub(super) mod edit_queue;
pub(super) mod erasure;
pub(super) mod forget;
pub(super) mod growth;
pub(crate) mod indexes;
pub(super) mod observers;
pub(super) mod snapshot;
pub(super) mod timeout;
pub(super) mod turn;
