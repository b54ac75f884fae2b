//! Entities that are written in Python.
//!
//! The entity service owns the encoded state. For each turn, Python receives the state and the
//! message, and returns the new state with the effects to commit.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use tellwire::entity::{EncodedEntity, LeaseGate, StoredMessage};
use tellwire::journal;
use tellwire::membership::Phase;
use tellwire::node::{Context, Delivery, Encoded, Envelope, Received};
use tellwire::time;
use tokio::sync::{oneshot, watch};

use crate::actor::Sender;
use crate::failure::Failure;
use crate::letter::Letter;
use crate::port::{Port, Success, run};
use crate::runtime::{ProcessLocal, runtime};

/// The options of an entity kind.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct KindOptions {
    name: String,
    /// The wire name and the payload of a new entity's state.
    initial: (String, Vec<u8>),
    store: Option<Py<Store>>,
    idle_after: Option<Duration>,
    role: Option<String>,
}

/// Makes `node` a host of a kind whose turns go to `mailbox`.
pub(crate) fn start_kind(
    node: &tellwire::Node,
    options: KindOptions,
    wire_names: Vec<String>,
    mailbox: Sender,
) -> PyResult<()> {
    let KindOptions { name, initial: (wire_name, payload), store, idle_after, role } = options;
    let initial = Encoded { wire_name, payload };
    let mut builder = node.entities_encoded(&name, initial, wire_names, Bridge(mailbox));
    if let Some(store) = store {
        builder = builder.persist_in(store.get().0.get()?);
    }
    if let Some(time) = idle_after {
        builder = builder.idle_after(time);
    }
    if let Some(role) = role {
        builder = builder.role(role);
    }
    builder.start().map_err(|error| Failure::new("Error", error))?;
    // Entities run only in a cluster. A node without seeds would form its own cluster anyway, as
    // soon as another node joined it.
    let cluster = node.cluster();
    if cluster.phase() == Phase::Idle {
        let own_address = node.address();
        runtime()?.spawn(async move { drop(cluster.join([own_address]).await) });
    }
    Ok(())
}

/// Passes the turns of a kind to Python.
struct Bridge(Sender);

/// What a handler has done.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Commit {
    /// The wire name and the payload of the state, if it has changed.
    state: Option<(String, Vec<u8>)>,
    /// The reminders to set, and by `None` the reminders to cancel.
    reminders: Vec<(String, Option<Reminder>)>,
    forgets: bool,
}

/// A schedule, with the wire name and the payload of its message.
type Reminder = (Schedule, String, Vec<u8>);

impl EncodedEntity for Bridge {
    async fn handle(
        &self,
        state: &mut Encoded,
        message: Received,
        cx: &mut Context,
    ) -> Result<(), String> {
        let (done, outcome) = oneshot::channel();
        let (_awaiting, is_awaited) = watch::channel(());
        let turn = Turn {
            key: cx.entity().map(|entity| entity.key.to_string()).unwrap_or_default(),
            number: cx.entity().map_or(0, |entity| entity.number),
            gate: cx.lease_gate(),
            is_awaited,
            state: (state.wire_name.clone(), state.payload.clone()),
            stored: cx.stored().cloned(),
            done: ProcessLocal::new(Mutex::new(Some(done))),
        };
        let mut envelope = Envelope::default();
        envelope.sender = cx.sender().cloned().map(Arc::new);
        envelope.reply = cx.take_reply();
        self.0.push(Letter::new(Delivery::new(message, envelope), Some(Box::new(turn))));
        let commit = outcome.await.map_err(|_| "the handler was interrupted".to_owned())??;
        commit.apply(state, cx).map_err(|error| error.to_string())
    }
}

impl Commit {
    fn apply(
        self,
        state: &mut Encoded,
        cx: &mut Context,
    ) -> Result<(), tellwire::node::EffectError> {
        for (name, reminder) in self.reminders {
            match reminder {
                Some((Schedule(schedule), wire_name, payload)) => {
                    cx.set_reminder_encoded(&name, schedule, Encoded { wire_name, payload })?;
                }
                None => cx.cancel_reminder(&name)?,
            }
        }
        if let Some((wire_name, payload)) = self.state {
            *state = Encoded { wire_name, payload };
        }
        if self.forgets {
            cx.forget();
        }
        Ok(())
    }
}

/// The handling of one message by an entity. Dropping an unfinished turn rolls it back.
#[pyclass(frozen)]
pub(crate) struct Turn {
    #[pyo3(get)]
    key: String,
    #[pyo3(get)]
    number: u64,
    gate: LeaseGate,
    /// Closed when the entity no longer waits for this turn.
    is_awaited: watch::Receiver<()>,
    /// The wire name and the payload of the state before the turn.
    #[pyo3(get)]
    state: (String, Vec<u8>),
    stored: Option<StoredMessage>,
    done: ProcessLocal<Mutex<Option<Done>>>,
}

type Done = oneshot::Sender<Result<Commit, String>>;

#[pymethods]
impl Turn {
    /// Returns the name, the number of missed occurrences, the attempt and the token of the
    /// reminder or post that is being handled.
    #[getter]
    fn stored(&self) -> Option<(Option<String>, u64, u32, u128)> {
        let stored = self.stored.as_ref()?;
        Some((
            stored.name.as_deref().map(str::to_owned),
            stored.missed,
            stored.attempt,
            stored.token,
        ))
    }

    /// Returns whether the handler may run now: the node has a lease, and the entity has not been
    /// interrupted.
    #[getter]
    fn may_run(&self) -> bool {
        self.gate.is_open() && self.is_awaited.has_changed().is_ok()
    }

    /// Waits until the handler may run, and returns `False` if it never will.
    fn resumed(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let gate = self.gate.clone();
        let mut is_awaited = self.is_awaited.clone();
        run(py, port, async move {
            Ok(Success::value(tokio::select! { biased;
                _ = is_awaited.changed() => false,
                () = gate.opened() => true,
            }))
        })
    }

    /// Ends the turn successfully.
    fn commit(&self, commit: Commit) -> PyResult<()> {
        self.end(Ok(commit))
    }

    /// Rolls the turn back.
    pub(crate) fn fail(&self, error: String) -> PyResult<()> {
        self.end(Err(error))
    }
}

impl Turn {
    fn end(&self, outcome: Result<Commit, String>) -> PyResult<()> {
        // The entity may have been interrupted in the meantime, and has then failed its message.
        drop(self.done.get()?.lock().take().map(|done| done.send(outcome)));
        Ok(())
    }
}

/// When a reminder fires.
#[pyclass(frozen, from_py_object)]
#[derive(Clone)]
pub(crate) struct Schedule(time::Schedule);

#[pymethods]
impl Schedule {
    #[staticmethod]
    fn after(delay: Duration) -> Self {
        Self(time::Schedule::after(delay))
    }

    #[staticmethod]
    fn at(since_epoch: Duration) -> Self {
        Self(time::Schedule::at(SystemTime::UNIX_EPOCH + since_epoch))
    }

    #[staticmethod]
    fn every(period: Duration) -> Self {
        Self(time::Schedule::every(period))
    }

    #[staticmethod]
    fn cron(expression: &str, zone: &str) -> PyResult<Self> {
        let schedule = time::Schedule::cron(expression, zone);
        schedule.map(Self).map_err(|error| PyValueError::new_err(error.to_string()))
    }
}

/// A store for the states and reminders of entities.
#[pyclass(frozen)]
pub(crate) struct Store(ProcessLocal<journal::Store>);

/// Opens the PostgreSQL database at `url`, or else the file at `path`, or else a store in memory.
#[pyfunction]
pub(crate) fn open_store(
    py: Python<'_>,
    port: Option<&Port>,
    url: Option<String>,
    path: Option<PathBuf>,
) -> PyResult<Py<PyAny>> {
    run(py, port, async move {
        let store = match (url, path) {
            (Some(url), _) => journal::Store::connect(&url).await,
            (None, Some(path)) => tokio::task::block_in_place(|| journal::Store::open(path)),
            (None, None) => Ok(journal::Store::in_memory()),
        };
        let store = store.map_err(|error| Failure::new("StartError", error))?;
        Ok(Success::value(Store(ProcessLocal::new(store))))
    })
}
