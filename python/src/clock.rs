//! Python bindings for the test clock.

use std::time::{Duration, SystemTime};

use pyo3::prelude::*;
use tellwire::testkit::TestClock;

use crate::failure::Failure;
use crate::port::{Port, Success, run};

#[pyclass(frozen)]
pub(crate) struct Clock(pub(crate) TestClock);

#[pymethods]
impl Clock {
    #[new]
    fn new(since_epoch: Duration) -> Self {
        Self(TestClock::new(SystemTime::UNIX_EPOCH + since_epoch))
    }

    #[getter]
    fn since_epoch(&self) -> Duration {
        self.0.time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    fn advance(&self, py: Python<'_>, port: Option<&Port>, time: Duration) -> PyResult<Py<PyAny>> {
        let clock = self.0.clone();
        run(py, port, async move {
            clock.advance(time).await.map_err(|error| Failure::new("Error", error))?;
            Ok(Success::Nothing)
        })
    }
}
