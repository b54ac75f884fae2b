//! Python bindings for references to entities.

use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tellwire::address::Address;
use tellwire::entity::EntityRef;

use crate::failure::{Failure, snake_case_name};
use crate::port::{Payload, Port, Success, run};
use crate::runtime::{ProcessLocal, runtime};
use crate::stream::Stream;

#[pyclass(frozen)]
pub(crate) struct Entity(ProcessLocal<EntityRef>);

impl Entity {
    pub(crate) fn new(entity: EntityRef) -> Self {
        Self(ProcessLocal::new(entity))
    }
}

#[pymethods]
impl Entity {
    fn via(&self, host: &str) -> PyResult<Self> {
        let entity = self.0.get()?;
        let _guard = runtime()?.enter();
        let host: Address = host.parse().map_err(|error| Failure::new("ResolveError", error))?;
        Ok(Self::new(entity.clone().via(&host)))
    }

    fn repeat_lost_asks(&self) -> PyResult<Self> {
        Ok(Self::new(self.0.get()?.clone().repeat_lost_asks()))
    }

    fn tell(&self, wire_name: &str, payload: &[u8]) -> PyResult<()> {
        let entity = self.0.get()?;
        let _guard = runtime()?.enter();
        Ok(entity.tell_encoded(wire_name, payload).map_err(Failure::from)?)
    }

    fn send(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        wire_name: String,
        payload: Bound<'_, PyBytes>,
    ) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        let payload = Payload::new(payload);
        run(py, port, async move {
            entity.send_encoded(&wire_name, &payload).await?;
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
        let entity = self.0.get()?.clone();
        let payload = Payload::new(payload);
        run(py, port, async move {
            Ok(Success::Reply(entity.ask_encoded(&wire_name, &payload, wait).await?))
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
        let entity = self.0.get()?.clone();
        let payload = Payload::new(payload);
        run(py, port, async move {
            Ok(Stream::opened(entity.ask_stream_encoded(&wire_name, &payload, wait).await?))
        })
    }

    /// Waits until the entity terminates on its current host, and returns its path and the cause.
    fn watch(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        run(py, port, async move {
            let end = entity.watch().await.map_err(|error| Failure::new("Error", error))?;
            Ok(Success::value((end.path.to_string(), snake_case_name(&end.cause))))
        })
    }
}
