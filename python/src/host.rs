//! The hosting of entity kinds and task kinds that are written in Python.

use std::time::{Duration, SystemTime};

use pyo3::prelude::*;
use tellwire::bindings::{
    EncodedEntity, EncodedState, EntitiesBuilderExt, Received, entities_encoded, tasks_encoded,
};
use tellwire::entity::{Entities, EntitiesBuilder, MessageOrigin, PendingMessage};
use tellwire::membership::Phase;
use tellwire::node::{Actor, Context, Encoded};

use crate::actor::Sender;
use crate::conversion::{Conversions, Converter};
use crate::failure::{Failure, snake_case_name};
use crate::port::{Port, Success, run};
use crate::rows::Declaration;
use crate::runtime::{ProcessLocal, runtime};
use crate::store::Store;
use crate::turn::run_turn;

/// The options of a kind.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct KindOptions {
    name: String,
    /// The wire names of the state. A task has none.
    state_names: Vec<String>,
    index_names: Vec<String>,
    collections: Vec<Declaration>,
    store: Option<Py<Store>>,
    readable: bool,
    editable: bool,
    only_host: bool,
    role: Option<String>,
    idle_after: Option<Duration>,
    turn_timeout: Option<Duration>,
    max_attempts: Option<u32>,
    max_in_flight: Option<usize>,
    retry_delay: Option<(Duration, Duration)>,
    keep_replies: Option<Duration>,
    max_state_bytes: Option<usize>,
    stop_timeout: Option<Duration>,
    stall_timeout: Duration,
}

/// A kind that has been started on a node. The handle keeps the kind's store open.
#[pyclass(frozen)]
pub(crate) struct Hosting(ProcessLocal<Entities>);

/// Passes the work of a kind to Python.
struct Bridge {
    mailbox: Sender,
    converter: Converter,
    state_names: Vec<String>,
    index_names: Vec<String>,
    /// The longest time for which a cancelled handler counts towards its limit.
    stall_timeout: Duration,
}

/// The fields of `tellwire.PendingMessage`.
#[derive(IntoPyObject)]
struct PendingFields {
    origin: String,
    name: Option<String>,
    due: Option<Duration>,
    attempts: u32,
    error: Option<String>,
    wire_name: String,
}

/// Makes `node` a host of a kind whose turns go to `mailbox`.
pub(crate) fn start_kind(
    node: &tellwire::Node,
    options: KindOptions,
    wire_names: Vec<String>,
    mailbox: Sender,
) -> PyResult<(Hosting, Conversions)> {
    let (converter, conversions) = Converter::new();
    let state_names = options.state_names.clone();
    let index_names = options.index_names.clone();
    let stall_timeout = options.stall_timeout;
    let bridge = Bridge { mailbox, converter, state_names, index_names, stall_timeout };
    let entities = if options.state_names.is_empty() {
        start(tasks_encoded(node, &options.name, wire_names, bridge), options)?
    } else {
        // Python creates the defaults of a new entity, which may be random.
        let initial = Encoded { wire_name: String::new(), payload: Vec::new() };
        start(entities_encoded(node, &options.name, initial, wire_names, bridge), options)?
    };
    // Entities run only in a cluster. A node without seeds would form its own cluster anyway, as
    // soon as another node joined it.
    let cluster = node.cluster();
    if cluster.phase() == Phase::Idle {
        let own_address = node.address();
        runtime()?.spawn(async move { drop(cluster.join([own_address]).await) });
    }
    Ok((Hosting(ProcessLocal::new(entities)), conversions))
}

fn start(
    mut builder: EntitiesBuilder<Received, impl Actor<Received>>,
    options: KindOptions,
) -> PyResult<Entities> {
    macro_rules! set {
        ($($option:ident),*) => {
            $(if let Some(value) = options.$option {
                builder = builder.$option(value);
            })*
        };
    }
    set!(role, idle_after, turn_timeout, max_attempts, max_in_flight, keep_replies);
    set!(max_state_bytes, stop_timeout);
    for Declaration(name, has_text_ids) in options.collections {
        builder = if has_text_ids {
            builder.collection_encoded::<String>(&name)
        } else {
            builder.collection_encoded::<u64>(&name)
        };
    }
    builder = match options.store {
        Some(store) => builder.persist_in(store.get().get()?),
        None => builder.in_memory(),
    };
    if let Some((first, max)) = options.retry_delay {
        builder = builder.retry_delay(first, max);
    }
    builder = if options.readable { builder.readable() } else { builder };
    builder = if options.only_host { builder.only_host() } else { builder };
    builder = if options.editable { builder.editable() } else { builder };
    Ok(builder.start().map_err(|error| Failure::new("Error", error))?)
}

impl EncodedEntity for Bridge {
    async fn handle(
        &self,
        state: &mut Encoded,
        message: Received,
        cx: &mut Context,
    ) -> Result<(), String> {
        run_turn(&self.mailbox, self.stall_timeout, state, message, cx).await
    }

    fn state_names(&self) -> Vec<String> {
        self.state_names.clone()
    }

    fn index_names(&self) -> Vec<String> {
        self.index_names.clone()
    }

    async fn convert_states(
        &self,
        states: Vec<Encoded>,
        wire_name: &str,
    ) -> Vec<Result<EncodedState, String>> {
        self.converter.convert(states, None, vec![wire_name.to_owned()]).await
    }

    async fn convert_rows(
        &self,
        collection: &str,
        rows: Vec<Encoded>,
        accepted: &[String],
    ) -> Vec<Option<Encoded>> {
        let converted =
            self.converter.convert(rows, Some(collection.to_owned()), accepted.to_vec());
        converted.await.into_iter().map(|row| Some(row.ok()?.encoded)).collect()
    }
}

#[pymethods]
impl Hosting {
    /// Lists the stored messages of an entity.
    fn pending(&self, py: Python<'_>, port: Option<&Port>, key: String) -> PyResult<Py<PyAny>> {
        let entities = self.0.get()?.clone();
        run(py, port, async move {
            let messages = entities.pending(&key).await?;
            Ok(Success::value(Vec::from_iter(messages.into_iter().map(PendingFields::from))))
        })
    }
}

impl From<PendingMessage> for PendingFields {
    fn from(
        PendingMessage { origin, due, attempts, error, wire_name, .. }: PendingMessage,
    ) -> Self {
        let name =
            if let MessageOrigin::Reminder(name) = &origin { Some(name.clone()) } else { None };
        let due = due.map(|due| due.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
        Self { origin: snake_case_name(&origin), name, due, attempts, error, wire_name }
    }
}
