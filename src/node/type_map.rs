//! Per-node service state: the type map [`TypeMap`].

use std::any::{Any, TypeId};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

/// A map with one value per type, in which services store their per-node state.
///
/// A node has few types, so a linear search is faster than hashing.
#[derive(Default)]
pub(crate) struct TypeMap(RwLock<Vec<(TypeId, Cell)>>);

type Cell = Arc<OnceLock<Slot>>;
type Slot = Arc<dyn Any + Send + Sync>;

impl TypeMap {
    pub(crate) fn insert<T: Any + Send + Sync>(&self, value: Arc<T>) {
        self.get_or_init(|| value);
    }

    pub(crate) fn get<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        let slot = Arc::clone(find::<T>(&self.0.read())?.get()?);
        slot.downcast().ok()
    }

    /// Returns the value of type `T`, and creates the value with `init` if necessary. Concurrent
    /// callers block until the value exists.
    pub(crate) fn get_or_init<T: Any + Send + Sync>(
        &self,
        init: impl FnOnce() -> Arc<T>,
    ) -> Arc<T> {
        let slot = {
            let mut slots = self.0.write();
            find::<T>(&slots).cloned().unwrap_or_else(|| {
                let slot = Cell::default();
                slots.push((TypeId::of::<T>(), Arc::clone(&slot)));
                slot
            })
        };
        // The map's lock is released first, because `init` may use other slots.
        let value = Arc::clone(slot.get_or_init(|| init()));
        value.downcast().unwrap_or_else(|_| unreachable!("a slot holds a value of its own type"))
    }

    /// Drops all values to break reference cycles. A value may hold a reference to its node, which
    /// owns the slots.
    pub(crate) fn clear(&self) {
        // The map's lock is released first, because the drop of a value may use other slots.
        let slots = std::mem::take(&mut *self.0.write());
        drop(slots);
    }
}

fn find<T: Any>(slots: &[(TypeId, Cell)]) -> Option<&Cell> {
    slots.iter().find(|(id, _)| *id == TypeId::of::<T>()).map(|(_, slot)| slot)
}
