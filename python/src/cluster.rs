//! Python bindings for cluster members, cluster events and dead letters.

use std::sync::Arc;

use pyo3::prelude::*;
use tellwire::membership::member::Member;
use tellwire::node::cluster::{ClusterUpdate, ClusterUpdates};
use tellwire::node::{DeadLetterStream, Observed};
use tokio::sync::Mutex;

use crate::failure::snake;
use crate::port::{Done, Port, run};
use crate::runtime::Own;

/// A member as passed to Python: the address, status, roles, data centre and application version.
pub(crate) type MemberParts = (String, String, Vec<String>, String, String);

pub(crate) fn parts(member: &Member) -> MemberParts {
    let profile = member.profile();
    (
        member.node().address().to_string(),
        snake(&member.status()),
        profile.roles().map(ToString::to_string).collect(),
        profile.data_centre().to_string(),
        profile.app_version().to_string(),
    )
}

/// A subscription to cluster events.
#[pyclass(frozen)]
pub(crate) struct ClusterEvents(Own<Arc<Mutex<ClusterUpdates>>>);

impl ClusterEvents {
    pub(crate) fn new(updates: ClusterUpdates) -> Self {
        Self(Own::new(Arc::new(Mutex::new(updates))))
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
                return Ok(Done::value(match updates.next().await {
                    Some(ClusterUpdate::Event(event)) => {
                        Some((snake(&event), event.member().map(parts), event.to_string()))
                    }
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
pub(crate) struct DeadLetters(Own<Arc<Mutex<DeadLetterStream>>>);

impl DeadLetters {
    pub(crate) fn new(letters: DeadLetterStream) -> Self {
        Self(Own::new(Arc::new(Mutex::new(letters))))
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
                return Ok(Done::value(match letters.next().await {
                    Some(Observed::Item(letter)) => Some((
                        snake(&letter.reason),
                        letter.target.map(|it| it.to_string()),
                        letter.manifest,
                        letter.peer.map(|it| it.to_string()),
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
