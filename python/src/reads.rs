//! Python bindings for observing and finding committed states.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use tellwire::bindings::find_encoded;
use tellwire::entity::{Cursor, Found, Query, StateStream};
use tellwire::node::Encoded;
use tokio::sync::Mutex;

use crate::port::{Outcome, Port, Success, run};
use crate::runtime::ProcessLocal;

/// The states of an observed entity. The observation ends when the object is collected.
#[pyclass(frozen)]
pub(crate) struct States(ProcessLocal<Arc<Mutex<StateStream<Encoded>>>>);

/// The arguments of `Node.find_page`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct QueryOptions {
    index: Option<String>,
    equals: Option<String>,
    prefix: Option<String>,
    start: Option<String>,
    before: Option<String>,
    reverse: bool,
    limit: usize,
    after: Option<String>,
}

impl States {
    pub(crate) fn opened(stream: StateStream<Encoded>) -> Success {
        Success::value(Self(ProcessLocal::new(Arc::new(Mutex::new(stream)))))
    }
}

#[pymethods]
impl States {
    /// Waits for the next state. Must not be called after an error.
    fn next(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let stream = Arc::clone(self.0.get()?);
        run(py, port, async move {
            let state = stream.lock().await.next().await.transpose()?;
            Ok(state.flatten().map_or(Success::Nothing, Success::Reply))
        })
    }
}

impl QueryOptions {
    pub(crate) fn into_query(self) -> PyResult<Query> {
        let cursor = self.after.as_deref().map(str::parse::<Cursor>).transpose();
        let cursor = cursor.map_err(|error| PyValueError::new_err(error.to_string()))?;
        let start = self.start.as_deref().map_or(Bound::Unbounded, Bound::Included);
        let end = self.before.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let query = self.index.as_deref().map_or_else(Query::all, Query::index);
        let query = query.range((start, end)).after(cursor).limit(self.limit);
        let query = self.equals.as_deref().into_iter().fold(query, Query::equals);
        let query = self.prefix.as_deref().into_iter().fold(query, Query::prefix);
        Ok(if self.reverse { query.reverse() } else { query })
    }
}

/// Returns the keys with their states, the keys with errors, and the cursor.
pub(crate) async fn find(
    node: tellwire::Node,
    kind: String,
    query: Query,
    accepted: Vec<String>,
    wait: Duration,
) -> Outcome {
    let page = find_encoded(&node, &kind, query, accepted, wait).await?;
    Ok(Success::Value(Box::new(move |py| {
        let mut states = Vec::new();
        let mut errors = Vec::new();
        for Found { key, state, .. } in page.entries {
            let state = state.map_err(|error| error.to_string()).and_then(|state| {
                Success::Reply(state).into_object(py).map_err(|error| error.to_string())
            });
            match state {
                Ok(state) => states.push((key, state)),
                Err(error) => errors.push((key, error)),
            }
        }
        (states, errors, page.next.map(|cursor| cursor.to_string())).into_py_any(py)
    })))
}
