//! Python bindings for references to entities, which are hosted by Rust nodes.

use std::time::Duration;

use pyo3::prelude::*;
use tellwire::address::Address;
use tellwire::service::entity::EntityRef;

use crate::failure::{Failure, snake_case_name};
use crate::port::{Port, Success, run};
use crate::runtime::{ProcessLocal, runtime};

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
        payload: Vec<u8>,
    ) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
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
        payload: Vec<u8>,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        run(py, port, async move {
            Ok(Success::Reply(entity.ask_encoded(&wire_name, &payload, wait).await?))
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
