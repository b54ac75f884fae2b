//! Reports a stalled event loop or stuck threads to the health probes, without acquiring the GIL.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pyo3::prelude::*;

/// The last sign of life from the event loop. The loop is not checked before its first beat.
#[pyclass(frozen, from_py_object)]
#[derive(Clone)]
pub(crate) struct Heartbeat {
    last: Arc<Mutex<Option<Beat>>>,
    timeout: Duration,
}

#[derive(Clone)]
struct Beat {
    at: Instant,
    problem: Option<String>,
}

#[pymethods]
impl Heartbeat {
    #[new]
    fn new(timeout: Duration) -> Self {
        Self { last: Arc::default(), timeout }
    }

    fn beat(&self, problem: Option<String>) {
        *self.last.lock() = Some(Beat { at: Instant::now(), problem });
    }
}

impl Heartbeat {
    pub(crate) fn check(&self) -> Result<(), String> {
        let Some(Beat { at, problem }) = self.last.lock().clone() else { return Ok(()) };
        let stalled = at.elapsed();
        if stalled <= self.timeout {
            return problem.map_or(Ok(()), Err);
        }
        Err(format!("the event loop has not run for {stalled:.0?} (limit set by `stall_timeout`)"))
    }
}
