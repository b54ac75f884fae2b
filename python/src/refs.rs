//! Python bindings for actor references.

use pyo3::prelude::*;
use tellwire::RemoteRef;

use crate::failure::{Failure, snake_case_name};
use crate::port::{Port, Success, run};
use crate::runtime::ProcessLocal;
use crate::sending::receiver_methods;

#[pyclass(frozen)]
pub(crate) struct Ref(ProcessLocal<RemoteRef>);

impl Ref {
    pub(crate) fn new(actor: RemoteRef) -> Self {
        Self(ProcessLocal::new(actor))
    }
}

receiver_methods! {
    Ref, tell_encoded, send_encoded, ask_encoded;

    #[getter]
    fn path(&self) -> PyResult<String> {
        Ok(self.0.get()?.to_string())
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
