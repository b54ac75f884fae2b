//! Python bindings for the rows of collections.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tellwire::bindings::{EncodedRows, EntityRefExt};
use tellwire::entity::{EntityRef, Row, RowId, RowPage, Span};
use tellwire::node::{EffectError, Encoded};

use crate::failure::Failure;
use crate::port::{Outcome, Success};

/// The name of a collection, and whether its IDs are strings.
#[derive(FromPyObject)]
pub(crate) struct Declaration(pub(crate) String, pub(crate) bool);

#[derive(FromPyObject)]
pub(crate) enum Id {
    Number(u64),
    Text(String),
}

/// The arguments of `Rows.list`, whose IDs Python has checked.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct SpanOptions {
    collection: Declaration,
    start: Option<Id>,
    before: Option<Id>,
    prefix: Option<String>,
    after: Option<Id>,
    reverse: bool,
    limit: usize,
}

impl Declaration {
    /// Stages the removal of all rows.
    pub(crate) async fn clear(self, rows: Arc<EncodedRows>) -> Outcome {
        let Self(name, has_text_ids) = self;
        let result = if has_text_ids {
            rows.clear::<String>(&name).await
        } else {
            rows.clear::<u64>(&name).await
        };
        result.map(|()| Success::Nothing).map_err(|error| match error {
            EffectError::RowRead(_) => Failure::new("ReadError", error).with_reason("store"),
            _ => Failure::new("Error", error),
        })
    }
}

impl Id {
    pub(crate) fn set(
        &self,
        rows: &EncodedRows,
        collection: &str,
        value: Option<Encoded>,
    ) -> Result<(), Failure> {
        let result = match self {
            Self::Number(id) => rows.set::<u64>(collection, *id, value),
            Self::Text(id) => rows.set::<String>(collection, id, value),
        };
        result.map_err(|error| Failure::new("Error", error))
    }

    fn number(&self) -> Option<u64> {
        if let Self::Number(id) = self { Some(*id) } else { None }
    }

    fn text(&self) -> Option<&str> {
        if let Self::Text(id) = self { Some(id) } else { None }
    }
}

impl SpanOptions {
    /// Reads the rows as a turn sees them.
    pub(crate) async fn list(self, rows: Arc<EncodedRows>) -> Outcome {
        let Declaration(name, has_text_ids) = &self.collection;
        let page = if *has_text_ids {
            rows.list(name, self.of_texts()).await.map(into_success)
        } else {
            rows.list(name, self.of_numbers()).await.map(into_success)
        };
        page.map_err(|error| match error {
            EffectError::RowRead(_) => Failure::new("ReadError", error).with_reason("store"),
            _ => Failure::new("ReadError", error).with_reason("decode"),
        })
    }

    /// Reads the committed rows.
    pub(crate) async fn read(
        self,
        entity: EntityRef,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Outcome {
        let Declaration(name, has_text_ids) = &self.collection;
        Ok(if *has_text_ids {
            into_success(entity.read_rows_encoded(name, self.of_texts(), accepted, wait).await?)
        } else {
            into_success(entity.read_rows_encoded(name, self.of_numbers(), accepted, wait).await?)
        })
    }

    fn of_numbers(&self) -> Span<u64> {
        let span = Span::range(self.bounds(Id::number));
        self.finish(span.after(self.after.as_ref().and_then(Id::number)))
    }

    fn of_texts(&self) -> Span<String> {
        let range = || Span::<String>::range(self.bounds(Id::text));
        let span = self.prefix.as_deref().map_or_else(range, Span::prefix);
        self.finish(span.after(self.after.as_ref().and_then(Id::text).map(str::to_owned)))
    }

    fn bounds<'a, T>(&'a self, id: fn(&'a Id) -> Option<T>) -> (Bound<T>, Bound<T>) {
        let start = self.start.as_ref().and_then(id).map_or(Bound::Unbounded, Bound::Included);
        (start, self.before.as_ref().and_then(id).map_or(Bound::Unbounded, Bound::Excluded))
    }

    fn finish<I: RowId>(&self, span: Span<I>) -> Span<I> {
        if self.reverse { span.reverse() } else { span }.limit(self.limit)
    }
}

/// Returns the IDs with their values, the IDs with errors, and the ID for the next page.
fn into_success<I: RowId + for<'py> IntoPyObject<'py>>(page: RowPage<I, Encoded>) -> Success {
    Success::Value(Box::new(move |py| {
        let mut values = Vec::new();
        let mut errors = Vec::new();
        for Row { id, value, .. } in page.entries {
            match value {
                Ok(Encoded { wire_name, payload }) => values.push((id, (wire_name, payload))),
                Err(error) => errors.push((id, error.to_string())),
            }
        }
        (values, errors, page.next).into_py_any(py)
    }))
}
