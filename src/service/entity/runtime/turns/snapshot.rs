//! Snapshots: the encoded states that a turn compares, commits and rolls back to.
//!
//! A turn encodes its state before and after the handler, so each thread keeps the buffers of two
//! small snapshots for the next turn.

use std::cell::RefCell;
use std::ops::Deref;
use std::sync::Arc;

use crate::node::Encoded;

/// The encoded state of an entity.
pub(crate) struct Snapshot(Arc<Encoded>);

impl Snapshot {
    /// Creates a snapshot with `write`, which receives an empty value.
    pub(crate) fn new<E>(write: impl FnOnce(&mut Encoded) -> Result<(), E>) -> Result<Self, E> {
        let spare = SPARES.try_with(|spares| spares.borrow_mut().iter_mut().find_map(Option::take));
        let new = || Arc::new(Encoded { wire_name: String::new(), payload: Vec::new() });
        let mut snapshot = Self(spare.ok().flatten().unwrap_or_else(new));
        let encoded = Arc::make_mut(&mut snapshot.0);
        encoded.wire_name.clear();
        encoded.payload.clear();
        write(encoded)?;
        Ok(snapshot)
    }

    /// Returns the state for a commit, which may outlive the snapshot.
    pub(crate) fn share(&self) -> Arc<Encoded> {
        Arc::clone(&self.0)
    }
}

impl Deref for Snapshot {
    type Target = Encoded;

    fn deref(&self) -> &Encoded {
        &self.0
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let bytes = self.wire_name.capacity() + self.payload.capacity();
        if bytes > MAX_SPARE_BYTES || Arc::strong_count(&self.0) > 1 {
            return;
        }
        // The access fails only while the thread is ending, and needs no spares.
        _ = SPARES.try_with(|spares| {
            if let Some(place) = spares.borrow_mut().iter_mut().find(|place| place.is_none()) {
                *place = Some(self.share());
            }
        });
    }
}

thread_local! {
    static SPARES: RefCell<[Option<Arc<Encoded>>; 2]> = const { RefCell::new([None, None]) };
}

/// The capacity in bytes above which a snapshot is not reused. The next entity may have a much
/// smaller state, and holds the whole capacity for as long as its handler or its commit waits.
const MAX_SPARE_BYTES: usize = 4 << 10;
