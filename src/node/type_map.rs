//! Per-node service state: the type map [`Slots`].

use std::any::{Any, TypeId};
use std::sync::{Arc, OnceLock};

use dashmap::DashMap;

/// A map with one value per type, in which services store their per-node state.
#[derive(Default)]
pub(crate) struct Slots(DashMap<TypeId, Arc<OnceLock<Slot>>>);

type Slot = Arc<dyn Any + Send + Sync>;

impl Slots {
    pub(crate) fn put<T: Any + Send + Sync>(&self, value: Arc<T>) {
        self.get_or(|| value);
    }

    pub(crate) fn get<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        let slot = self.0.view(&TypeId::of::<T>(), |_, slot| slot.get().cloned())??;
        slot.downcast().ok()
    }

    /// Returns the value of type `T`, and creates the value with `make` if necessary. Concurrent
    /// callers block until the value exists.
    pub(crate) fn get_or<T: Any + Send + Sync>(&self, make: impl FnOnce() -> Arc<T>) -> Arc<T> {
        let slot = Arc::clone(&self.0.entry(TypeId::of::<T>()).or_default());
        // The map's lock is released first, because `make` may use other slots.
        let value = Arc::clone(slot.get_or_init(|| make()));
        value.downcast().unwrap_or_else(|_| unreachable!("a slot holds a value of its own type"))
    }

    /// Drops all values to break reference cycles. A value may hold a reference to its node, which
    /// owns the slots.
    pub(crate) fn clear(&self) {
        let slots: Vec<_> = self.0.iter().map(|slot| *slot.key()).collect();
        slots.iter().for_each(|slot| drop(self.0.remove(slot)));
    }
}
