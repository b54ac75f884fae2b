//! The process-wide Tokio runtime, and the handling of forks and process exit.

use std::mem;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tellwire::node::WeakNode;
use tokio::runtime::{Builder, Runtime};

/// The runtime and the nodes that belong to the current process.
struct Process {
    generation: u64,
    runtime: &'static Runtime,
    nodes: Vec<WeakNode>,
}

static PROCESS: Mutex<Option<Process>> = Mutex::new(None);
/// The number of forks between the original process and this process. Handles from an earlier
/// generation are invalid.
static GENERATION: AtomicU64 = AtomicU64::new(0);
/// The thread that runs the exit handler. Unset until the process starts to exit.
static EXITING_THREAD: OnceLock<ThreadId> = OnceLock::new();

/// Returns the runtime of this process. The runtime is created when the first node starts.
pub(crate) fn runtime() -> PyResult<&'static Runtime> {
    let mut process = PROCESS.lock();
    let generation = GENERATION.load(Ordering::Relaxed);
    if let Some(process) = process.as_ref().filter(|process| process.generation == generation) {
        return Ok(process.runtime);
    }
    let threads = std::env::var("TELLWIRE_THREADS").ok().and_then(|text| text.parse().ok());
    let runtime = Builder::new_multi_thread()
        .worker_threads(threads.filter(|count| *count > 0).unwrap_or(1))
        .thread_name("tellwire")
        .enable_all()
        .build()?;
    // Leak the runtime: a drop would wait for its threads, possibly during interpreter shutdown.
    let runtime: &'static Runtime = Box::leak(Box::new(runtime));
    // Leak the nodes inherited from the parent process as well.
    mem::forget(process.replace(Process { generation, runtime, nodes: Vec::new() }));
    Ok(runtime)
}

/// Registers a node for graceful shutdown at process exit.
pub(crate) fn shutdown_at_exit(node: &tellwire::Node) {
    if let Some(process) = &mut *PROCESS.lock() {
        process.nodes.retain(|node| node.upgrade().is_some());
        process.nodes.push(node.downgrade());
    }
}

/// Returns whether the process is exiting, in which case no actor will handle further messages.
pub(crate) fn is_exiting() -> bool {
    EXITING_THREAD.get().is_some()
}

/// Parks the calling thread forever if another thread is exiting the process. A call interrupted by
/// the exit could only raise an error that no code would handle.
pub(crate) fn park_if_exiting(py: Python<'_>) {
    if EXITING_THREAD.get().is_some_and(|exiting| *exiting != thread::current().id()) {
        py.detach(|| {
            loop {
                thread::park();
            }
        });
    }
}

/// Shuts down the remaining nodes gracefully, so that peers do not treat the exit as a crash.
#[pyfunction]
pub(crate) fn shutdown_all(py: Python<'_>) {
    EXITING_THREAD.get_or_init(|| thread::current().id());
    let generation = GENERATION.load(Ordering::Relaxed);
    let process = PROCESS.lock().take().filter(|process| process.generation == generation);
    let Some(Process { runtime, nodes, .. }) = process else { return };
    let nodes: Vec<_> = nodes.iter().filter_map(WeakNode::upgrade).collect();
    py.detach(|| {
        let shutdowns = nodes
            .into_iter()
            .map(|node| runtime.spawn(async move { node.shutdown(EXIT_TIMEOUT * 3 / 4).await }));
        let shutdowns: Vec<_> = shutdowns.collect();
        let all = async {
            for shutdown in shutdowns {
                drop(shutdown.await);
            }
        };
        let _guard = runtime.enter();
        drop(runtime.block_on(async { tokio::time::timeout(EXIT_TIMEOUT, all).await }));
    });
}

/// Records in a child process that a fork has occurred. No Tokio thread survives in the child.
#[pyfunction]
pub(crate) fn forked() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
}

/// A handle that is valid only in the process that created the handle.
///
/// In a forked child, the value is inaccessible and is leaked instead of dropped, because a drop
/// might wait for threads that do not exist in the child.
pub(crate) struct ProcessLocal<T> {
    generation: u64,
    value: Option<T>,
}

impl<T> ProcessLocal<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { generation: GENERATION.load(Ordering::Relaxed), value: Some(value) }
    }

    /// Returns the value, or an error if the handle was inherited through a fork.
    pub(crate) fn get(&self) -> PyResult<&T> {
        let value = self.value.as_ref().filter(|_| !self.is_inherited());
        value.ok_or_else(|| {
            PyRuntimeError::new_err(
                "cannot use a node started before the fork; start nodes in the child",
            )
        })
    }

    fn is_inherited(&self) -> bool {
        self.generation != GENERATION.load(Ordering::Relaxed)
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            mem::forget(self.value.take());
        }
    }
}

/// The timeout for shutting down all nodes at process exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
