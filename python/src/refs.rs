//! Python bindings for actor references.

use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tellwire::RemoteRef;

use crate::failure::{Failure, snake_case_name};
use crate::port::{Payload, Port, Success, run};
use crate::runtime::{ProcessLocal, runtime};
use crate::stream::Stream;

#[pyclass(frozen)]
pub(crate) struct Ref(ProcessLocal<RemoteRef>);

impl Ref {
    pub(crate) fn new(actor: RemoteRef) -> Self {
        Self(ProcessLocal::new(actor))
    }
}

#[pymethods]
impl Ref {
    #[getter]
    fn path(&self) -> PyResult<String> {
        Ok(self.0.get()?.to_string())
    }

    fn tell(&self, wire_name: &str, payload: &[u8]) -> PyResult<()> {
        let actor = self.0.get()?;
        let _guard = runtime()?.enter();
        Ok(actor.tell_encoded(wire_name, payload).map_err(Failure::from)?)
    }

    fn send(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        wire_name: String,
        payload: Bound<'_, PyBytes>,
    ) -> PyResult<Py<PyAny>> {
        let actor = self.0.get()?.clone();
        let payload = Payload::new(payload);
        run(py, port, async move {
            actor.send_encoded(&wire_name, &payload).await?;
            Ok(Success::Nothing)
        })
    }

    fn ask(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        wire_name: String,
        payload: Bound<'_, PyBytes>,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        let actor = self.0.get()?.clone();
        let payload = Payload::new(payload);
        run(py, port, async move {
            Ok(Success::Reply(actor.ask_encoded(&wire_name, &payload, wait).await?))
        })
    }

    fn ask_stream(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        wire_name: String,
        payload: Bound<'_, PyBytes>,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        let actor = self.0.get()?.clone();
        let payload = Payload::new(payload);
        run(py, port, async move {
            Ok(Stream::opened(actor.ask_stream_encoded(&wire_name, &payload, wait).await?))
        })
    }

    /// Waits until the actor terminates, and returns its path and the cause.
    fn watch(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let watch = self.0.get()?.watch();
        run(py, port, async move {
            let end = watch.await.map_err(|error| Failure::new("Error", error))?;
            Ok(Success::value((end.path.to_string(), snake_case_name(&end.cause))))
        })
    }
}
