//! Per-node service state: the type map [`TypeMap`].

use std::any::{Any, TypeId};
use std::sync::{Arc, OnceLock};

use crate::deterministic::DashMap;

/// A map with one value per type, in which services store their per-node state.
#[derive(Default)]
pub(crate) struct TypeMap(DashMap<TypeId, Arc<OnceLock<Slot>>>);

type Slot = Arc<dyn Any + Send + Sync>;

impl TypeMap {
    pub(crate) fn insert<T: Any + Send + Sync>(&self, value: Arc<T>) {
        self.get_or_init(|| value);
    }

    pub(crate) fn get<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        let slot = self.0.view(&TypeId::of::<T>(), |_, slot| slot.get().cloned())??;
        slot.downcast().ok()
    }

    /// Returns the value of type `T`, and creates the value with `init` if necessary. Concurrent
    /// callers block until the value exists.
    pub(crate) fn get_or_init<T: Any + Send + Sync>(
        &self,
        init: impl FnOnce() -> Arc<T>,
    ) -> Arc<T> {
        let slot = Arc::clone(&self.0.entry(TypeId::of::<T>()).or_default());
        // The map's lock is released first, because `init` may use other slots.
        let value = Arc::clone(slot.get_or_init(|| init()));
        value.downcast().unwrap_or_else(|_| unreachable!("a slot holds a value of its own type"))
    }

    /// Drops all values to break reference cycles. A value may hold a reference to its node, which
    /// owns the slots.
    pub(crate) fn clear(&self) {
        let slots: Vec<_> = self.0.iter().map(|slot| *slot.key()).collect();
        for slot in &slots {
            drop(self.0.remove(slot));
        }
    }
}
