//! Python bindings for the node.

use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use tellwire::Endpoint;
use tellwire::bindings::RegistrationExt;
use tellwire::codec::{CodecRegistry, MADE_IN_JSON};
use tellwire::node::{NodeBuilder, Peers};
use tellwire::settings::Preset;
use tellwire::transport::{Identity, InProcessNetwork, Tls};

use crate::actor::{Inbox, Limits};
use crate::clock::Clock;
use crate::cluster::{ClusterEvents, DeadLetters, MemberParts, parts};
use crate::conversion::Conversions;
use crate::entity::Entity;
use crate::failure::Failure;
use crate::group::Group;
use crate::heartbeat::Heartbeat;
use crate::host::{Hosting, KindOptions, start_kind};
use crate::kubernetes::{Kubernetes, KubernetesOptions};
use crate::port::{Port, Success, run};
use crate::reads::{QueryOptions, find};
use crate::refs::Ref;
use crate::runtime::{ProcessLocal, runtime, shutdown_at_exit};
use crate::store::Store;

/// The arguments passed to `tellwire.Node`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Options {
    system: String,
    database: Option<String>,
    listen: Option<String>,
    advertise: Option<String>,
    seeds: Vec<String>,
    members_file: Option<PathBuf>,
    kubernetes: Option<KubernetesOptions>,
    client: bool,
    roles: Vec<String>,
    data_centre: Option<String>,
    app_version: Option<String>,
    secret: Option<String>,
    allow_plaintext: bool,
    preset: Option<String>,
    settings: Vec<(String, String)>,
    env: Option<String>,
    tls: Option<(PathBuf, PathBuf, PathBuf)>,
    admin: bool,
    allow_subscribers: bool,
    page: Option<String>,
    /// The wire names that the node accepts, with their schema hashes.
    names: Vec<(String, Option<u64>)>,
    network: Option<Py<Network>>,
    clock: Option<Py<Clock>>,
    heartbeat: Heartbeat,
}

/// An in-process network, for tests.
#[pyclass(frozen)]
pub(crate) struct Network(InProcessNetwork);

#[pymethods]
impl Network {
    #[new]
    fn new() -> Self {
        Self(InProcessNetwork::new())
    }
}

/// Starts a node that accepts no peers until `open` is called.
#[pyfunction]
pub(crate) fn start(
    py: Python<'_>,
    port: Option<&Port>,
    mut options: Options,
) -> PyResult<Py<PyAny>> {
    let kubernetes = options.kubernetes.take().map(Kubernetes::new).transpose();
    let kubernetes = kubernetes.map_err(|error| Failure::new("StartError", error))?;
    let mut builder = builder(options)?;
    if let Some(kubernetes) = &kubernetes {
        builder = kubernetes.configure(builder);
    }
    run(py, port, async move {
        let node = builder.closed().start().await?;
        if let Some(kubernetes) = &kubernetes {
            kubernetes.on_started(&node);
        }
        shutdown_at_exit(&node);
        Ok(Success::Value(Box::new(move |py| {
            Ok(Py::new(py, Node(ProcessLocal::new(node)))?.into_any())
        })))
    })
}

fn builder(options: Options) -> Result<NodeBuilder, Failure> {
    let mut builder = tellwire::Node::builder(options.system)
        .registry(registry(options.names)?)
        .replies_in(["messagepack", "json"])
        .health_check(move || options.heartbeat.check())
        .seeds(options.seeds);
    if let Some(preset) = options.preset {
        builder = builder.preset(parse_preset(&preset)?);
    }
    for (path, value) in &options.settings {
        builder = builder.setting(path, value).map_err(|error| start_error(&error))?;
    }
    if let Some(tls) = options.tls {
        let identity =
            Identity::from_pem_files(tls.0, tls.1, tls.2).map_err(|error| start_error(&error))?;
        builder = builder.transport(Tls::new(identity));
    }
    if let Some(network) = options.network {
        builder = builder.transport(network.get().0.clone());
    }
    if let Some(clock) = options.clock {
        builder = builder.wall_clock(&clock.get().0);
    }
    macro_rules! set {
        ($($option:ident),*) => {
            $(if let Some(value) = options.$option {
                builder = builder.$option(value);
            })*
        };
    }
    set!(database, listen, advertise, members_file, data_centre, app_version);
    if let Some(address) = options.page {
        builder = builder.dashboard(address);
    }
    if let Some(secret) = options.secret {
        builder = builder.shared_secret(secret.as_str());
    }
    if !options.roles.is_empty() {
        builder = builder.roles(options.roles);
    }
    builder = if options.client { builder.client() } else { builder };
    builder = if options.allow_plaintext { builder.allow_plaintext() } else { builder };
    builder = if options.admin { builder.admin(Peers::Trusted) } else { builder };
    if options.allow_subscribers {
        builder = builder.allow_subscribers(Peers::Trusted);
    }
    match options.env {
        Some(prefix) => builder.from_env(&prefix).map_err(|error| start_error(&error)),
        None => Ok(builder),
    }
}

/// Builds the registry of a node that accepts the given wire names.
fn registry(names: Vec<(String, Option<u64>)>) -> Result<CodecRegistry, Failure> {
    // Rust sends a `Result`, `Option` or `Vec` as JSON to a node that lists this name.
    let names = names.into_iter().chain([(format!("json:{MADE_IN_JSON}"), None)]);
    let registry = CodecRegistry::from_tables(&[]).and_then(|registry| registry.with_names(names));
    registry.map_err(|error| start_error(&error))
}

fn parse_preset(name: &str) -> Result<Preset, Failure> {
    match name {
        "local" => Ok(Preset::Local),
        "lan" => Ok(Preset::Lan),
        "wan" => Ok(Preset::Wan),
        _ => {
            Err(start_error(&format!("invalid preset `{name}`; expected `local`, `lan` or `wan`")))
        }
    }
}

fn start_error(error: &dyn ToString) -> Failure {
    Failure::new("StartError", error.to_string())
}

#[pyclass(frozen)]
pub(crate) struct Node(ProcessLocal<tellwire::Node>);

type HostAndPort = (String, u16);

impl Node {
    pub(crate) fn get(&self) -> PyResult<&tellwire::Node> {
        self.0.get()
    }
}

fn wire_names(names: &[(String, String)]) -> Vec<String> {
    names.iter().map(|(codec, manifest)| format!("{codec}:{manifest}")).collect()
}

#[pymethods]
impl Node {
    #[getter]
    fn address(&self) -> PyResult<String> {
        Ok(self.0.get()?.address().to_string())
    }

    /// Returns the store in the node's database.
    fn store(&self) -> PyResult<Store> {
        Ok(Store::new(self.0.get()?.store().map_err(|error| Failure::new("Error", error))?))
    }

    /// Returns the address of the node's dashboard, if enabled.
    #[getter]
    fn page(&self) -> PyResult<Option<String>> {
        Ok(self.0.get()?.page_address().map(|address| address.to_string()))
    }

    /// Returns the link to the node's dashboard, if enabled.
    #[getter]
    fn dashboard_url(&self) -> PyResult<Option<String>> {
        Ok(self.0.get()?.dashboard_url())
    }

    /// Registers a mailbox for the given message types, each a pair of format and manifest.
    ///
    /// With a `port`, the event loop is notified of new messages. Without a port, threads block in
    /// `Inbox::wait`.
    fn register(
        &self,
        path: &str,
        names: Vec<(String, String)>,
        port: Option<&Port>,
        limits: Limits,
    ) -> PyResult<Inbox> {
        let node = self.0.get()?;
        let _guard = runtime()?.enter();
        let wire_names = wire_names(&names);
        // The registration reports an invalid path.
        let shedder = node.path(path).ok().map(|path| tellwire::node::LoadShedder::new(node, path));
        let (inbox, mailbox) = Inbox::new(names, port, limits, shedder);
        let registration = node.registration(path).accept_encoded(wire_names, mailbox);
        registration.register().map_err(Failure::from)?;
        Ok(inbox)
    }

    /// Starts an entity kind, whose turns arrive in the returned mailbox as for `register`.
    fn host(
        &self,
        py: Python<'_>,
        kind: KindOptions,
        names: Vec<(String, String)>,
        port: Option<&Port>,
        limits: Limits,
    ) -> PyResult<(Inbox, Hosting, Conversions)> {
        let node = self.0.get()?;
        let _guard = runtime()?.enter();
        let wire_names = wire_names(&names);
        let (inbox, mailbox) = Inbox::new(names, port, limits, None);
        // A kind with collections waits for its store, to check the type of their IDs.
        let (hosting, conversions) = py.detach(|| start_kind(node, kind, wire_names, mailbox))?;
        Ok((inbox, hosting, conversions))
    }

    /// Returns the hosts and ports on which the node listens, and those of the peers that it dials.
    fn endpoints(&self) -> PyResult<(Vec<HostAndPort>, Vec<HostAndPort>)> {
        let node = self.0.get()?;
        let split = |endpoint: Endpoint| (endpoint.host().to_owned(), endpoint.port());
        let bound = node.also_listens_on().into_iter().chain([node.listens_on()]).map(split);
        let page = node.page_address().map(|page| (page.ip().to_string(), page.port()));
        let peers = node.associations().into_iter().filter(|peer| !peer.address.is_nowhere());
        Ok((
            bound.chain(page).collect(),
            peers.map(|peer| split(peer.address.endpoint())).collect(),
        ))
    }

    fn unregister(&self, path: &str) -> PyResult<bool> {
        let node = self.0.get()?;
        let _guard = runtime()?.enter();
        Ok(node.unregister(path).map_err(Failure::from)?)
    }

    /// Starts accepting peers, and joins the cluster.
    fn open(&self) -> PyResult<()> {
        let node = self.0.get()?;
        let _guard = runtime()?.enter();
        node.open();
        Ok(())
    }

    fn resolve(&self, path: &str) -> PyResult<Ref> {
        let node = self.0.get()?;
        let _guard = runtime()?.enter();
        Ok(Ref::new(node.resolve(path).map_err(Failure::from)?))
    }

    fn group(&self, name: &str) -> PyResult<Group> {
        Ok(Group::new(self.0.get()?.group(name)))
    }

    fn entity(&self, kind: &str, key: &str) -> PyResult<Entity> {
        let node = self.0.get()?;
        let _guard = runtime()?.enter();
        Ok(Entity::new(node.entity(kind, key)))
    }

    fn find(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        kind: String,
        query: QueryOptions,
        accepted: Vec<String>,
        wait: Duration,
    ) -> PyResult<Py<PyAny>> {
        run(py, port, find(self.0.get()?.clone(), kind, query.into_query()?, accepted, wait))
    }

    fn members(&self) -> PyResult<Vec<MemberParts>> {
        Ok(self.0.get()?.cluster().members().iter().map(parts).collect())
    }

    fn when_up(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let cluster = self.0.get()?.cluster();
        run(py, port, async move {
            let member = cluster.when_up().await.map_err(|error| Failure::new("Error", error))?;
            Ok(Success::value(parts(&member)))
        })
    }

    fn explain(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let cluster = self.0.get()?.cluster();
        run(py, port, async move {
            let explanation =
                cluster.explain().await.map_err(|error| Failure::new("Error", error))?;
            Ok(Success::value(explanation.to_string()))
        })
    }

    fn cluster_events(&self) -> PyResult<ClusterEvents> {
        Ok(ClusterEvents::new(self.0.get()?.cluster().subscribe()))
    }

    fn dead_letters(&self) -> PyResult<DeadLetters> {
        Ok(DeadLetters::new(self.0.get()?.dead_letters()))
    }

    /// Shuts the node down gracefully. Returns the number of unhandled messages, the number of
    /// unsent messages, and whether the shutdown met the deadline.
    fn shutdown(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        deadline: Duration,
    ) -> PyResult<Py<PyAny>> {
        let node = self.0.get()?.clone();
        run(py, port, async move {
            let report = node.shutdown(deadline).await;
            Ok(Success::value((report.unhandled, report.unflushed, report.in_time)))
        })
    }
}
