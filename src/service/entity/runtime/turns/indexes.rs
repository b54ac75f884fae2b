//! The index functions of a kind.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::service::entity::pdu::query::MAX_VALUE_BYTES;
use crate::service::entity::runtime::{AnyActor, EntityRuntime};
use crate::service::entity::storage::persistence::{Entries, IndexValues, PersistError};

/// An index that this host declares.
pub(crate) struct Index {
    pub(crate) name: Arc<str>,
    /// Returns the values of a state, or at least one more than [`MAX_STORED_VALUES`]. Returns
    /// `None` if a language binding has not supplied the values.
    pub(crate) values: Box<IndexFn>,
}

type IndexFn = dyn Fn(&dyn Any) -> Option<Vec<String>> + Send + Sync;

impl Index {
    /// Creates an index over states of type `S`.
    pub(crate) fn new<S: 'static, V: IntoIterator<Item = String>>(
        name: &str,
        values: impl Fn(&S) -> V + Send + Sync + 'static,
    ) -> Self {
        let values = move |state: &dyn Any| {
            Some(values(state.downcast_ref()?).into_iter().take(MAX_STORED_VALUES + 1).collect())
        };
        Self { name: name.into(), values: Box::new(values) }
    }

    /// Returns the sorted, distinct values of a state. An error never contains a value.
    pub(crate) fn evaluate(&self, state: &dyn Any) -> Result<Vec<String>, String> {
        match catch_unwind(AssertUnwindSafe(|| (self.values)(state))) {
            Ok(values) => check_values(&self.name, values),
            Err(_) => Err(format!("the index `{}` panicked", self.name)),
        }
    }

    /// Returns whether a state has more than [`MAX_VALUES`], whether or not they are valid.
    pub(crate) fn is_oversized(&self, state: &dyn Any) -> bool {
        let values = catch_unwind(AssertUnwindSafe(|| (self.values)(state)));
        values.is_ok_and(|values| values.is_some_and(|values| values.len() > MAX_VALUES))
    }
}

/// Sorts and deduplicates the result of an index function, or fails if a store cannot hold it.
pub(crate) fn check_values(name: &str, values: Option<Vec<String>>) -> Result<Vec<String>, String> {
    let problem = match values {
        None => "has failed".to_owned(),
        Some(values) if values.len() > MAX_STORED_VALUES => {
            format!("has more than {MAX_STORED_VALUES} values")
        }
        Some(values) if values.iter().any(|value| value.len() > MAX_VALUE_BYTES) => {
            format!("has a value of more than {MAX_VALUE_BYTES} bytes")
        }
        Some(values) if values.iter().any(|value| value.contains('\0')) => {
            "has a value that contains NUL".to_owned()
        }
        Some(mut values) => {
            values.sort_unstable();
            values.dedup();
            return Ok(values);
        }
    };
    Err(format!("the index `{name}` {problem}"))
}

impl EntityRuntime {
    /// Returns the entries of an actor's state, or `None` if the kind has no index. `previous` are
    /// the values of the state that it replaces, if known.
    ///
    /// A commit always includes the values, and says whether they have changed. PostgreSQL skips
    /// the update of unchanged values, but only in a complete index, because a build could
    /// otherwise never index a busy entity.
    pub(crate) fn entries_of(
        &self,
        actor: &AnyActor,
        previous: Option<&IndexValues>,
    ) -> Result<Option<Entries>, PersistError> {
        let Some(codec) = self.factory.codec.as_ref().filter(|_| !self.factory.indexes.is_empty())
        else {
            return Ok(None);
        };
        let state = (codec.state)(actor);
        let evaluate = |index: &Index| Ok((Arc::clone(&index.name), index.evaluate(state)?));
        let values: Result<IndexValues, _> = self.factory.indexes.iter().map(evaluate).collect();
        let values = values.map_err(PersistError::Unencodable)?;
        Ok(Some(Entries { is_unchanged: previous == Some(&values), values: Arc::new(values) }))
    }

    /// Fails if a new state has more than [`MAX_VALUES`] in an index, unless the state that it
    /// replaces had too many as well.
    pub(crate) fn check_value_counts(
        &self,
        entries: Option<&Entries>,
        was_oversized: impl Fn(&Index) -> bool,
    ) -> Result<(), PersistError> {
        let values = entries.iter().flat_map(|entries| &*entries.values);
        for (index, (name, values)) in self.factory.indexes.iter().zip(values) {
            if values.len() > MAX_VALUES && !was_oversized(index) {
                let problem = format!("the index `{name}` has more than {MAX_VALUES} values");
                return Err(PersistError::Unencodable(problem));
            }
        }
        Ok(())
    }
}

/// The number of values in one index beyond which a change must not take a state.
pub(crate) const MAX_VALUES: usize = 64;

/// The maximum number of values of a state that already had more than [`MAX_VALUES`]. Both stores
/// replace a state's entries in quadratic time.
const MAX_STORED_VALUES: usize = 4_096;
