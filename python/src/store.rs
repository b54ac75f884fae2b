//! Python bindings for stores.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};

use pyo3::prelude::*;
use tellwire::bindings::{StoreExt, Verdict, VerifyBuilderExt};
use tellwire::codec::CodecRegistry;
use tellwire::database::Location;
use tellwire::entity::{StoredRole, VerifyError, VerifyFault, VerifyReport};
use tellwire::journal;
use tellwire::node::Encoded;

use crate::failure::{Failure, snake_case_name};
use crate::port::{Port, Success, receive, run};
use crate::rows::Declaration;
use crate::runtime::{ProcessLocal, runtime};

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
        Ok(Success::value(Store::new(store)))
    })
}

/// Returns the connection string and the path that a node's `database` names. One of them is set.
#[pyfunction]
pub(crate) fn locate_database(url: &str) -> PyResult<(Option<String>, Option<OsString>)> {
    match Location::parse(url) {
        Ok(Location::Postgres(url)) => Ok((Some(url), None)),
        Ok(Location::File(path)) => Ok((None, Some(std::path::absolute(path)?.into()))),
        Err(reason) => {
            Err(Failure::new("StartError", format!("cannot use the database: {reason}")).into())
        }
    }
}

/// Returns the connection string and the path that the `store` of a kind names. One of them is set.
#[pyfunction]
pub(crate) fn locate_store(store: PathBuf) -> PyResult<(Option<String>, Option<OsString>)> {
    let Some(text) = store.to_str() else { return Ok((None, Some(store.into()))) };
    let location = Location::parse_url_or_path(text)
        .map_err(|reason| Failure::new("StartError", format!("cannot use the store: {reason}")))?;
    Ok(match location {
        Location::Postgres(url) => (Some(url), None),
        Location::File(path) => (None, Some(path.into())),
    })
}

/// Opens the existing store at `url`, or else in the file at `path`, without changing it.
#[pyfunction]
pub(crate) fn open_store_read_only(
    py: Python<'_>,
    port: Option<&Port>,
    url: Option<String>,
    path: Option<PathBuf>,
) -> PyResult<Py<PyAny>> {
    run(py, port, async move {
        let store = match (url, path) {
            (Some(url), _) => journal::Store::connect_read_only(&url).await,
            (None, Some(path)) => {
                tokio::task::block_in_place(|| journal::Store::open_read_only(path))
            }
            (None, None) => Ok(journal::Store::in_memory()),
        };
        let store = store.map_err(|error| Failure::new("StartError", error))?;
        Ok(Success::value(Store::new(store)))
    })
}

/// The result for a stored value: its class, the cause of a failure, and the values of each index.
#[derive(FromPyObject)]
struct Checked(String, Option<String>, Vec<(String, Option<Vec<String>>)>);

/// What the thread that scans the store passes to the Python thread that has called `verify`.
enum Scanned {
    /// A value with its role, and with its collection if it is a row.
    Value(StoredRole, Option<String>, Encoded, SyncSender<Verdict>),
    End(Result<VerifyReport, VerifyError>),
}

/// The fields of `tellwire.VerifyReport`.
#[derive(IntoPyObject)]
struct ReportFields {
    kind: String,
    decoded: u64,
    failed: u64,
    failed_keys: Vec<String>,
    text: String,
    other_kinds: Option<Vec<String>>,
}

impl Store {
    pub(crate) fn new(store: journal::Store) -> Self {
        Self(ProcessLocal::new(store))
    }

    pub(crate) fn get(&self) -> PyResult<&journal::Store> {
        self.0.get()
    }
}

#[pymethods]
impl Store {
    /// Calls `check` on this thread with the role, the collection and the content of each stored
    /// value of a kind. The function returns the fields of [`Checked`].
    fn verify(
        &self,
        kind: &str,
        names: Vec<(String, Option<u64>)>,
        collections: Vec<Declaration>,
        check: &Bound<'_, PyAny>,
    ) -> PyResult<ReportFields> {
        let registry = CodecRegistry::from_tables(&[]).and_then(|empty| empty.with_names(names));
        let registry = registry.map_err(|error| Failure::new("MessageError", error))?;
        let (sender, mut scanned) = sync_channel(1);
        let values = sender.clone();
        let mut scan = self.get()?.verify_with(kind, move |role, wire_name, payload| {
            ask_python(&values, (role, None), wire_name, payload)
        });
        for Declaration(name, has_text_ids) in collections {
            let values = sender.clone();
            let collection = Some(name.clone());
            let check = move |wire_name: &str, payload: &[u8]| {
                ask_python(&values, (StoredRole::Row, collection.clone()), wire_name, payload)
            };
            scan = if has_text_ids {
                scan.collection_encoded::<String>(&name, check)
            } else {
                scan.collection_encoded::<u64>(&name, check)
            };
        }
        // Dropping the set cancels the scan.
        let mut running = tokio::task::JoinSet::new();
        let scanning =
            async move { drop(sender.send(Scanned::End(scan.registry(registry).await))) };
        running.spawn_on(scanning, runtime()?.handle());
        loop {
            match receive(check.py(), &mut scanned)? {
                Scanned::End(report) => return Ok(report.map_err(Failure::from)?.into()),
                Scanned::Value(role, collection, value, answer) => {
                    let value = (value.wire_name, value.payload);
                    let checked: Checked =
                        check.call1((snake_case_name(&role), collection, value))?.extract()?;
                    answer.send(checked.into()).map_err(|error| Failure::new("Error", error))?;
                }
            }
        }
    }
}

/// Passes a value to the thread that has called `verify`, and waits for the verdict.
fn ask_python(
    values: &SyncSender<Scanned>,
    (role, collection): (StoredRole, Option<String>),
    wire_name: &str,
    payload: &[u8],
) -> Verdict {
    let value = Encoded { wire_name: wire_name.to_owned(), payload: payload.to_vec() };
    let (answer, verdict) = sync_channel(1);
    // Both channels close if the caller has stopped waiting.
    drop(values.send(Scanned::Value(role, collection, value, answer)));
    verdict.recv().unwrap_or(Verdict::Unchecked)
}

impl From<VerifyReport> for ReportFields {
    fn from(report: VerifyReport) -> Self {
        Self {
            decoded: report.decoded(),
            failed: report.failed(),
            text: report.to_string(),
            failed_keys: report.failures.into_iter().map(|failure| failure.key).collect(),
            kind: report.kind,
            other_kinds: report.other_kinds,
        }
    }
}

impl From<Checked> for Verdict {
    fn from(Checked(word, cause, indexes): Checked) -> Self {
        match &*word {
            "ok" if indexes.is_empty() => Self::Decoded,
            "ok" => Self::Indexed(indexes),
            "unchecked" => Self::Unchecked,
            "unknown_type" => Self::Failed(VerifyFault::UnknownType, cause),
            "unindexable" => Self::Failed(VerifyFault::Unindexable, cause),
            _ => Self::Failed(VerifyFault::Undecodable, cause),
        }
    }
}
