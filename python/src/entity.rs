//! Python bindings for references to entities.

use pyo3::prelude::*;
use tellwire::address::Address;
use tellwire::entity::EntityRef;

use crate::failure::{Failure, snake_case_name};
use crate::port::{Port, Success, run};
use crate::runtime::{ProcessLocal, runtime};
use crate::sending::receiver_methods;

#[pyclass(frozen)]
pub(crate) struct Entity(ProcessLocal<EntityRef>);

impl Entity {
    pub(crate) fn new(entity: EntityRef) -> Self {
        Self(ProcessLocal::new(entity))
    }
}

receiver_methods! {
    Entity, tell_encoded, send_encoded, ask_encoded;

    fn via(&self, host: &str) -> PyResult<Self> {
        let entity = self.0.get()?;
        let _guard = runtime()?.enter();
        let host: Address = host.parse().map_err(|error| Failure::new("ResolveError", error))?;
        Ok(Self::new(entity.clone().via(&host)))
    }

    fn repeat_lost_asks(&self) -> PyResult<Self> {
        Ok(Self::new(self.0.get()?.clone().repeat_lost_asks()))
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
