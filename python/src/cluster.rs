//! Python bindings for cluster members, cluster events and dead letters.

use std::sync::Arc;

use pyo3::prelude::*;
use tellwire::membership::member::Member;
use tellwire::node::cluster::{ClusterUpdate, ClusterUpdates};
use tellwire::node::{DeadLetterStream, Observed};
use tokio::sync::Mutex;

use crate::failure::snake_case_name;
use crate::port::{Port, Success, run};
use crate::runtime::ProcessLocal;

/// A member as passed to Python: the address, status, roles, data centre and application version.
pub(crate) type MemberParts = (String, String, Vec<String>, String, String);

pub(crate) fn parts(member: &Member) -> MemberParts {
    let profile = member.profile();
    (
        member.node().address().to_string(),
        snake_case_name(&member.status()),
        profile.roles().map(ToString::to_string).collect(),
        profile.data_centre().to_string(),
        profile.app_version().to_string(),
    )
}

/// A subscription to cluster events.
#[pyclass(frozen)]
pub(crate) struct ClusterEvents(ProcessLocal<Arc<Mutex<ClusterUpdates>>>);

impl ClusterEvents {
    pub(crate) fn new(updates: ClusterUpdates) -> Self {
        Self(ProcessLocal::new(Arc::new(Mutex::new(updates))))
    }
}

#[pymethods]
impl ClusterEvents {
    /// Waits for the next event, and returns its kind, its member if any, and its description.
    /// Returns `None` once the node has stopped.
    fn next(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let updates = Arc::clone(self.0.get()?);
        run(py, port, async move {
            let mut updates = updates.lock().await;
            loop {
                return Ok(Success::value(match updates.next().await {
                    Some(ClusterUpdate::Event(event)) => Some((
                        snake_case_name(&event),
                        event.member().map(parts),
                        event.to_string(),
                    )),
                    // Skip other updates; Python queries the member list through `members`.
                    Some(_) => continue,
                    None => None,
                }));
            }
        })
    }
}

/// A subscription to dead letters.
#[pyclass(frozen)]
pub(crate) struct DeadLetters(ProcessLocal<Arc<Mutex<DeadLetterStream>>>);

impl DeadLetters {
    pub(crate) fn new(letters: DeadLetterStream) -> Self {
        Self(ProcessLocal::new(Arc::new(Mutex::new(letters))))
    }
}

#[pymethods]
impl DeadLetters {
    /// Waits for the next dead letter, and returns its reason, target, manifest, peer, count and
    /// detail. Returns `None` once the node has stopped.
    fn next(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let letters = Arc::clone(self.0.get()?);
        run(py, port, async move {
            let mut letters = letters.lock().await;
            loop {
                return Ok(Success::value(match letters.next().await {
                    Some(Observed::Item(letter)) => Some((
                        snake_case_name(&letter.reason),
                        letter.target.map(|target| target.to_string()),
                        letter.manifest,
                        letter.peer.map(|peer| peer.to_string()),
                        letter.count,
                        letter.detail,
                    )),
                    Some(_) => continue,
                    None => None,
                }));
            }
        })
    }
}
