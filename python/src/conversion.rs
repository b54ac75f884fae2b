//! Conversions of stored states and rows, which a Python thread performs for the entity service.

use parking_lot::Mutex;
use pyo3::prelude::*;
use tellwire::bindings::EncodedState;
use tellwire::node::Encoded;
use tokio::sync::{mpsc, oneshot};

use crate::effect::Message;
use crate::runtime::{ProcessLocal, park_if_exiting};

/// The half of the queue of conversions that the entity service holds.
pub(crate) struct Converter(mpsc::Sender<Job>);

/// The half of the queue of conversions that Python holds.
#[pyclass(frozen)]
pub(crate) struct Conversions(ProcessLocal<Mutex<mpsc::Receiver<Job>>>);

struct Job {
    states: Vec<Encoded>,
    collection: Option<String>,
    accepted: Vec<String>,
    done: oneshot::Sender<Vec<Converted>>,
}

#[derive(FromPyObject)]
enum Converted {
    /// The state and its index values.
    State(Message, Vec<Option<Vec<String>>>),
    Error(String),
}

/// States or rows that wait for their conversion.
#[pyclass(frozen)]
pub(crate) struct Conversion {
    #[pyo3(get)]
    states: Vec<(String, Vec<u8>)>,
    /// The collection, if the values are rows.
    #[pyo3(get)]
    collection: Option<String>,
    /// The wire names that may be produced. For states, there is exactly one.
    #[pyo3(get)]
    accepted: Vec<String>,
    done: ProcessLocal<Mutex<Option<oneshot::Sender<Vec<Converted>>>>>,
}

impl Converter {
    pub(crate) fn new() -> (Self, Conversions) {
        let (sender, receiver) = mpsc::channel(1);
        (Self(sender), Conversions(ProcessLocal::new(Mutex::new(receiver))))
    }

    /// Returns no results if Python has stopped.
    pub(crate) async fn convert(
        &self,
        states: Vec<Encoded>,
        collection: Option<String>,
        accepted: Vec<String>,
    ) -> Vec<Result<EncodedState, String>> {
        let (done, results) = oneshot::channel();
        if states.is_empty()
            || self.0.send(Job { states, collection, accepted, done }).await.is_err()
        {
            return Vec::new();
        }
        let result = |converted| match converted {
            Converted::State(state, index_values) => {
                Ok(EncodedState { encoded: state.into(), index_values })
            }
            Converted::Error(error) => Err(error),
        };
        results.await.unwrap_or_default().into_iter().map(result).collect()
    }
}

#[pymethods]
impl Conversions {
    /// Blocks until a conversion is needed. Returns `None` once the kind has stopped.
    fn next(&self, py: Python<'_>) -> PyResult<Option<Conversion>> {
        let jobs = self.0.get()?;
        let job = py.detach(|| jobs.lock().blocking_recv());
        park_if_exiting(py);
        Ok(job.map(|Job { states, collection, accepted, done }| Conversion {
            states: states.into_iter().map(|state| (state.wire_name, state.payload)).collect(),
            collection,
            accepted,
            done: ProcessLocal::new(Mutex::new(Some(done))),
        }))
    }
}

#[pymethods]
impl Conversion {
    fn finish(&self, results: Vec<Converted>) -> PyResult<()> {
        // The reader may have stopped waiting.
        drop(self.done.get()?.lock().take().map(|done| done.send(results)));
        Ok(())
    }
}
