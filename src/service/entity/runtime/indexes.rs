//! The index functions of a kind.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::{AnyActor, EntityRuntime};
use crate::service::entity::storage::persistence::{Entries, IndexValues, PersistError};

/// An index that this host declares.
pub(crate) struct Index {
    pub(crate) name: Arc<str>,
    /// Returns the values of a state, or at least one more than [`MAX_VALUES`]. Returns `None` if
    /// a language binding has not supplied the values.
    pub(crate) values: Box<IndexFn>,
}

type IndexFn = dyn Fn(&dyn Any) -> Option<Vec<String>> + Send + Sync;

impl Index {
    /// Returns the sorted, distinct values of a state. An error never contains a value.
    pub(crate) fn evaluate(&self, state: &dyn Any) -> Result<Vec<String>, String> {
        let problem = match catch_unwind(AssertUnwindSafe(|| (self.values)(state))) {
            Err(_) => "panicked".to_owned(),
            Ok(None) => "has failed".to_owned(),
            Ok(Some(values)) if values.len() > MAX_VALUES => {
                format!("has more than {MAX_VALUES} values")
            }
            Ok(Some(values)) if values.iter().any(|value| value.len() > MAX_VALUE_BYTES) => {
                format!("has a value of more than {MAX_VALUE_BYTES} bytes")
            }
            Ok(Some(values)) if values.iter().any(|value| value.contains('\0')) => {
                "has a value that contains NUL".to_owned()
            }
            Ok(Some(mut values)) => {
                values.sort_unstable();
                values.dedup();
                return Ok(values);
            }
        };
        Err(format!("the index `{}` {problem}", self.name))
    }
}

impl EntityRuntime {
    /// Returns the entries of an actor's state, or `None` if the kind has no index. `previous` are
    /// the values of the state that it replaces, if known.
    pub(super) fn entries_of(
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
}

/// The maximum number of values of one state in one index.
pub(crate) const MAX_VALUES: usize = 64;

const MAX_VALUE_BYTES: usize = 512;
