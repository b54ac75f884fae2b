//! The methods that actor references, groups and entity references have in common.

/// Defines the Python methods of a class that wraps a receiver: `tell`, `send`, `ask` and
/// `ask_stream`, which call the three named methods and `ask_stream_encoded` of the receiver, and
/// then the class's own methods. PyO3 allows only one block of methods per class.
macro_rules! receiver_methods {
    ($class:ident, $tell:ident, $send:ident, $ask:ident; $($own:tt)*) => {
        #[pymethods]
        impl $class {
            fn tell(&self, py: Python<'_>, wire_name: &str, payload: &[u8]) -> PyResult<()> {
                let receiver = self.0.get()?;
                let trace = crate::trace::CallerTrace::current(py)?;
                let _guard = crate::runtime::runtime()?.enter();
                Ok(trace.in_scope(|| receiver.$tell(wire_name, payload)).map_err(Failure::from)?)
            }

            fn send(
                &self,
                py: Python<'_>,
                port: Option<&Port>,
                wire_name: String,
                payload: Bound<'_, pyo3::types::PyBytes>,
            ) -> PyResult<Py<PyAny>> {
                let receiver = self.0.get()?.clone();
                let payload = crate::port::Payload::new(payload);
                crate::port::run_send(py, port, async move {
                    receiver.$send(&wire_name, &payload).await?;
                    Ok(Success::Nothing)
                })
            }

            fn ask(
                &self,
                py: Python<'_>,
                port: Option<&Port>,
                wire_name: String,
                payload: Bound<'_, pyo3::types::PyBytes>,
                wait: std::time::Duration,
            ) -> PyResult<Py<PyAny>> {
                let receiver = self.0.get()?.clone();
                let payload = crate::port::Payload::new(payload);
                crate::port::run_traced(py, port, async move {
                    Ok(Success::Reply(receiver.$ask(&wire_name, &payload, wait).await?))
                })
            }

            fn ask_stream(
                &self,
                py: Python<'_>,
                port: Option<&Port>,
                wire_name: String,
                payload: Bound<'_, pyo3::types::PyBytes>,
                wait: std::time::Duration,
            ) -> PyResult<Py<PyAny>> {
                let receiver = self.0.get()?.clone();
                let payload = crate::port::Payload::new(payload);
                crate::port::run_traced(py, port, async move {
                    let stream = receiver.ask_stream_encoded(&wire_name, &payload, wait).await?;
                    Ok(crate::stream::Stream::opened(stream))
                })
            }

            $($own)*
        }
    };
}

pub(crate) use receiver_methods;
