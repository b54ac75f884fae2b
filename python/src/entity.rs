//! Python bindings for references to entities.

use std::time::Duration;

use pyo3::prelude::*;
use tellwire::address::Address;
use tellwire::bindings::EntityRefExt;
use tellwire::entity::EntityRef;
use tellwire::node::Encoded;

use crate::effect::Message;
use crate::failure::{Failure, snake_case_name};
use crate::port::{Port, Success, run, run_traced};
use crate::reads::States;
use crate::rows::SpanOptions;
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

    fn ask_once(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        id_and_fingerprint: (String, Option<Vec<u8>>),
        forms: Vec<Message>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        let (id, fingerprint) = id_and_fingerprint;
        let forms = forms.into_iter().map(Encoded::from).collect();
        run_traced(py, port, async move {
            let reply = match &fingerprint {
                Some(bytes) => {
                    entity.ask_once_encoded_with_fingerprint(&id, bytes, forms, accepted, wait).await
                }
                None => entity.ask_once_encoded(&id, forms, accepted, wait).await,
            };
            Ok(Success::Reply(reply?))
        })
    }

    fn read(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        run(py, port, async move {
            Ok(entity.read_encoded(accepted, wait).await?.map_or(Success::Nothing, Success::Reply))
        })
    }

    fn read_rows(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        span: SpanOptions,
        accepted: Vec<String>,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        run(py, port, span.read(self.0.get()?.clone(), accepted, wait))
    }

    fn observe(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        run(py, port, async move {
            Ok(States::opened(entity.observe_encoded(accepted, wait).await?))
        })
    }

    /// Returns the version and the stored state.
    fn begin_update(&self, py: Python<'_>, port: Option<&Port>, wait: Duration) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        run(py, port, async move {
            let (version, state) = entity.begin_update_encoded(wait).await?;
            Ok(Success::value((version, (state.wire_name, state.payload))))
        })
    }

    /// Returns whether the state still had the version, and was replaced.
    fn finish_update(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        version: u64,
        state: Message,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        run(py, port, async move {
            Ok(Success::value(entity.finish_update_encoded(version, state.into(), wait).await?))
        })
    }

    fn purge(&self, py: Python<'_>, port: Option<&Port>, wait: Duration) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        run(py, port, async move { Ok(entity.purge(wait).await.map(|()| Success::Nothing)?) })
    }

    fn erase(&self, py: Python<'_>, port: Option<&Port>, wait: Duration) -> PyResult<Py<PyAny>> {
        let entity = self.0.get()?.clone();
        run(py, port, async move { Ok(entity.erase(wait).await.map(|()| Success::Nothing)?) })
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
