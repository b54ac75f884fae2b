//! A conventional Python binding of tellwire, built on `pyo3-async-runtimes`. Every message and
//! every reply acquires the GIL on a Tokio thread.

use std::fmt::Display;
use std::time::Duration;

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyo3_async_runtimes::{TaskLocals, into_future_with_locals, tokio as bridge};
use tellwire::bindings::{Received, RegistrationExt, ReplyToExt};
use tellwire::codec::CodecRegistry;
use tellwire::node::Delivery;
use tokio::sync::mpsc::channel;

const TEXT: &str = "messagepack:embed.v1.Text";
const VECTOR: &str = "messagepack:embed.v1.Vector";

fn to_py_error(error: impl Display) -> PyErr {
    PyRuntimeError::new_err(error.to_string())
}

/// Starts a node.
#[pyfunction]
fn start(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    bridge::future_into_py(py, async {
        let names = [(TEXT.to_owned(), None), (VECTOR.to_owned(), None)];
        let registry =
            CodecRegistry::from_tables(&[]).and_then(|registry| registry.with_names(names));
        let node = tellwire::Node::builder("Search").registry(registry.map_err(to_py_error)?);
        let node = node.replies_in(["messagepack"]).listen("tcp://127.0.0.1:0").start().await;
        Ok(Node(node.map_err(to_py_error)?))
    })
}

#[pyclass(frozen)]
struct Node(tellwire::Node);

#[pymethods]
impl Node {
    #[getter]
    fn address(&self) -> String {
        self.0.address().to_string()
    }

    /// Registers an actor that handles `Text` messages sequentially. `handle` is a coroutine
    /// function that maps the encoded message to the encoded reply.
    fn actor(&self, py: Python<'_>, path: &str, handle: Py<PyAny>) -> PyResult<()> {
        let locals = TaskLocals::with_running_loop(py)?;
        let runtime = bridge::get_runtime();
        let _guard = runtime.enter();
        let (mailbox, mut inbox) = channel::<Delivery<Received>>(1024);
        let registration = self.0.registration(path).accept_encoded([TEXT], mailbox);
        registration.register().map_err(to_py_error)?;
        runtime.spawn(async move {
            while let Some(Delivery { message, envelope, .. }) = inbox.recv().await {
                let future = Python::attach(|py| {
                    let coroutine = handle.bind(py).call1((PyBytes::new(py, &message.payload),))?;
                    into_future_with_locals(&locals, coroutine)
                });
                let Ok(future) = future else { continue };
                if let (Ok(done), Some(reply)) = (future.await, envelope.reply) {
                    let body: Vec<u8> = Python::attach(|py| done.extract(py)).unwrap_or_default();
                    drop(reply.reply_encoded(VECTOR, &body));
                }
            }
        });
        Ok(())
    }

    /// Sends an encoded `Text` as an ask, and returns the encoded reply.
    fn ask<'py>(
        &self,
        py: Python<'py>,
        path: &str,
        payload: Vec<u8>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let _guard = bridge::get_runtime().enter();
        let actor = self.0.resolve(path).map_err(to_py_error)?;
        bridge::future_into_py(py, async move {
            let reply = actor.ask_encoded(TEXT, &payload, Duration::from_secs(20)).await;
            Ok(reply.map_err(to_py_error)?.payload)
        })
    }
}

#[pymodule]
mod bridged {
    #[pymodule_export]
    use super::{Node, start};
}
