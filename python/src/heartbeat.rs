//! Detects a stalled event loop for the health probes, without acquiring the GIL.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pyo3::prelude::*;

/// The time at which the event loop has last run. The loop is not checked before its first beat.
#[pyclass(frozen, from_py_object)]
#[derive(Clone)]
pub(crate) struct Heartbeat {
    last: Arc<Mutex<Option<Instant>>>,
    timeout: Duration,
}

#[pymethods]
impl Heartbeat {
    #[new]
    fn new(timeout: Duration) -> Self {
        Self { last: Arc::default(), timeout }
    }

    fn beat(&self) {
        *self.last.lock() = Some(Instant::now());
    }
}

impl Heartbeat {
    pub(crate) fn check(&self) -> Result<(), String> {
        let stalled = self.last.lock().map(|last| last.elapsed()).unwrap_or_default();
        if stalled <= self.timeout {
            return Ok(());
        }
        Err(format!("the event loop has not run for {stalled:.0?} (limit set by `stall_timeout`)"))
    }
}
