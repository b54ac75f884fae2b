//! Python bindings for groups, which are sets of actors addressed by a common name.

use std::sync::Arc;

use pyo3::prelude::*;
use tellwire::bindings::GroupExt;
use tellwire::group::{self, GroupChange};
use tellwire::path::ActorPath;
use tokio::sync::Mutex;

use crate::failure::Failure;
use crate::feed::{Feed, Source};
use crate::port::{Port, Success, run};
use crate::refs::Ref;
use crate::runtime::{ProcessLocal, runtime};
use crate::sending::receiver_methods;

#[pyclass(frozen)]
pub(crate) struct Group(ProcessLocal<group::Group>);

impl Group {
    pub(crate) fn new(group: group::Group) -> Self {
        Self(ProcessLocal::new(group))
    }
}

fn path_strings(paths: &[ActorPath]) -> Vec<String> {
    paths.iter().map(ToString::to_string).collect()
}

receiver_methods! {
    Group, tell_any_encoded, send_any_encoded, ask_any_encoded;

    fn role(&self, role: String) -> PyResult<Self> {
        Ok(Self::new(self.0.get()?.clone().role(role)))
    }

    fn repeat_lost_asks(&self) -> PyResult<Self> {
        Ok(Self::new(self.0.get()?.clone().repeat_lost_asks()))
    }

    fn sent_by(&self, sender: &str) -> PyResult<Self> {
        let sender = sender.parse::<ActorPath>().map_err(Failure::from)?;
        Ok(Self::new(self.0.get()?.clone().sent_by(&sender)))
    }

    fn join(&self, path: &str) -> PyResult<()> {
        let group = self.0.get()?;
        let _guard = runtime()?.enter();
        drop(group.join(path).map_err(Failure::from)?);
        Ok(())
    }

    fn leave(&self, path: &str) -> PyResult<bool> {
        let group = self.0.get()?;
        let _guard = runtime()?.enter();
        Ok(group.leave(path).map_err(Failure::from)?.is_some())
    }

    fn members(&self) -> PyResult<Vec<String>> {
        Ok(path_strings(&self.0.get()?.members()))
    }

    fn when_members(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        count: usize,
    ) -> PyResult<Py<PyAny>> {
        let group = self.0.get()?.clone();
        run(
            py,
            port,
            async move { Ok(Success::value(path_strings(&group.when_members(count).await?))) },
        )
    }

    fn member_for(&self, key: &str) -> PyResult<Option<Ref>> {
        Ok(self.0.get()?.member_for(key).map(Ref::new))
    }

    fn members_to_ask(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        wait: std::time::Duration,
    ) -> PyResult<Py<PyAny>> {
        let group = self.0.get()?.clone();
        run(py, port, async move {
            let members = group.members_to_ask(wait).await?;
            Ok(Success::value(members.into_iter().map(Ref::new).collect::<Vec<_>>()))
        })
    }

    fn tell_all(&self, wire_name: &str, payload: &[u8]) -> PyResult<usize> {
        let group = self.0.get()?;
        let _guard = runtime()?.enter();
        Ok(group.tell_all_encoded(wire_name, payload).map_err(Failure::from)?)
    }

    fn publish(&self, wire_name: &str, payload: &[u8]) -> PyResult<()> {
        let group = self.0.get()?;
        let _guard = runtime()?.enter();
        Ok(group.publish_encoded(wire_name, payload).map_err(Failure::from)?)
    }

    fn subscribe(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        codec: &str,
        label: Option<String>,
        capacity: Option<usize>,
    ) -> PyResult<Py<PyAny>> {
        let mut subscribe = self.0.get()?.subscribe_encoded(codec);
        if let Some(label) = label {
            subscribe = subscribe.present_as(label);
        }
        if let Some(bytes) = capacity {
            subscribe = subscribe.capacity(bytes);
        }
        run(py, port, async move { Ok(Feed::opened(Source::Messages(subscribe.await?))) })
    }

    fn present(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let group = self.0.get()?.clone();
        run(py, port, async move { Ok(Success::value(group.present().await?)) })
    }

    fn presence_changes(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let group = self.0.get()?.clone();
        run(py, port, async move {
            Ok(Feed::opened(Source::Presence(group.presence_changes().await?)))
        })
    }

    fn changes(&self) -> PyResult<GroupChanges> {
        Ok(GroupChanges(ProcessLocal::new(Arc::new(Mutex::new(self.0.get()?.changes())))))
    }
}

/// A subscription to the membership changes of a group.
#[pyclass(frozen)]
pub(crate) struct GroupChanges(ProcessLocal<Arc<Mutex<group::GroupChanges>>>);

#[pymethods]
impl GroupChanges {
    /// Waits for the next change, and returns whether the actor joined (`true`) or left, and the
    /// actor's path. Returns `None` once the node has stopped.
    fn next(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let changes = Arc::clone(self.0.get()?);
        run(py, port, async move {
            let change = match changes.lock().await.next().await {
                Some(GroupChange::Joined(path)) => Some((true, path.to_string())),
                Some(GroupChange::Left(path)) => Some((false, path.to_string())),
                _ => None,
            };
            Ok(Success::value(change))
        })
    }
}
