//! Connection from the command-line tool to the queried node.

use std::path::Path;
use std::time::Duration;

use futures_util::future::select_ok;
use tellwire::admin::{Admin, AdminError, MemberReport, probe_system};
use tellwire::node::{AssociationSnapshot, NodeBuilder};
use tellwire::transport::{Identity, LinkError, Tls};
use tellwire::{Address, AssociationState, Endpoint, Node, RemoteRef, SharedSecret};
use tokio::time::{Instant, sleep};

use crate::arguments::{Command, ConnectOptions, split_address};
use crate::directory::find_nodes;
use crate::error::CliError;
use crate::output::notice;
use crate::transports::Transports;

/// A client node, connected to the node that receives the queries.
pub(crate) struct Connection {
    pub(crate) node: Node,
    pub(crate) address: Address,
    pub(crate) admin: Admin,
    pub(crate) wait: Duration,
    transports: Transports,
    /// The scheme of the dialled address, which may differ from the node's advertised address.
    scheme: String,
}

/// The transports and credentials with which the client connects.
struct Credentials {
    transports: Transports,
    secret: Option<SharedSecret>,
    /// Whether a node on loopback need not prove a secret, and a proxy may forward the proofs.
    allows_plaintext: bool,
}

impl Connection {
    /// Connects to the node that the subcommand names, or otherwise to the node in the global
    /// options.
    pub(crate) async fn open(
        options: &ConnectOptions,
        command: &Command,
    ) -> Result<Self, CliError> {
        let credentials = Credentials::load(options)?;
        if let Some(url) = options.database.as_deref().filter(|url| !url.trim().is_empty()) {
            return Self::open_through(url, options, command, credentials).await;
        }
        let name = command.address().unwrap_or_else(|| options.node.clone());
        let add_hint = |error, link: Option<LinkError>| match error {
            CliError::NoAnswer(reason) => {
                CliError::NoAnswer(reason + options.hint(command, link.map(|link| link.code())))
            }
            error => error,
        };
        let mut link = None;
        let dial_address = resolve_address(&name, &credentials, &mut link)
            .await
            .map_err(|error| add_hint(error, link))?;
        let scheme = dial_address.scheme().to_owned();
        let builder = credentials.configure(client_for(&dial_address, command), &scheme);
        let node = builder.start().await.map_err(CliError::usage)?;
        let discovered = credentials.transports.discover(&node, dial_address.clone()).await;
        let address =
            discovered.map_err(|error| add_hint(error, link_error(&node, &dial_address)))?;
        Self::new(node, address, scheme, options, credentials)
    }

    /// Connects through the directory of a database: to the named node, or else to the first listed
    /// node that answers.
    async fn open_through(
        url: &str,
        options: &ConnectOptions,
        command: &Command,
        credentials: Credentials,
    ) -> Result<Self, CliError> {
        let (store, mut candidates) = find_nodes(url, options.system.as_deref()).await?;
        let Some(first) = candidates.first().cloned() else { return Err(CliError::Interrupted) };
        let scheme = first.scheme().to_owned();
        if let Some(name) = command.address().or(options.chosen_node()) {
            candidates = vec![parse_address(&name, &scheme, first.system())?];
        }
        let mut builder = client_for(&first, command);
        if options.ca.is_some() || scheme != "tls" {
            builder = credentials.transports.configure(builder, &scheme);
        }
        let node =
            credentials.add_secret(builder).start_in(store).await.map_err(CliError::usage)?;
        // The database lists a crashed node for some seconds.
        let attempts = candidates.into_iter().take(MAX_CANDIDATES);
        let attempts =
            attempts.map(|address| Box::pin(credentials.transports.discover(&node, address)));
        match select_ok(attempts).await.map(|(address, _)| address) {
            Ok(address) => Self::new(node, address, scheme, options, credentials),
            Err(error) => {
                node.shutdown(CLOSE_TIMEOUT).await;
                Err(error)
            }
        }
    }

    fn new(
        node: Node,
        address: Address,
        scheme: String,
        options: &ConnectOptions,
        credentials: Credentials,
    ) -> Result<Self, CliError> {
        let admin = Admin::new(&node, &address).map_err(CliError::usage)?;
        let transports = credentials.transports;
        Ok(Self { node, address, admin, wait: options.wait, transports, scheme })
    }

    /// Returns an admin client for another node. Queries to a member are forwarded by the connected
    /// node, and any other node is dialled directly.
    pub(crate) async fn admin_for(
        &self,
        name: &str,
        members: &[MemberReport],
    ) -> Result<Admin, CliError> {
        let dial_address = match find_member(name, members) {
            Some(member) if member == self.address => return Ok(self.admin.clone()),
            Some(member) => return Ok(self.admin.of(&member)),
            None => parse_address(name, &self.scheme, self.address.system())?,
        };
        // If the node does not answer, the next query reports the error.
        let address = self
            .transports
            .discover(&self.node, dial_address.clone())
            .await
            .unwrap_or(dial_address);
        Admin::new(&self.node, &address).map_err(CliError::usage)
    }

    /// Returns a reference to an actor on the connected node. The path may include a node address,
    /// which is ignored.
    pub(crate) fn actor(&self, path: &str, entity: Option<&str>) -> Result<RemoteRef, CliError> {
        let local = split_address(path).map_or(path, |(_, local)| local).trim_start_matches('/');
        let actor =
            self.node.resolve(format!("{}/{local}", self.address)).map_err(CliError::usage)?;
        match entity {
            Some(key) => tellwire::admin::entity_at(actor, key).map_err(CliError::usage),
            None => Ok(actor),
        }
    }

    /// Returns a reference to an entity's kind on the node that owns the entity, if the owner
    /// answers directly.
    ///
    /// The owner replies in JSON to a directly connected client, but not to an ask that another
    /// node relays.
    pub(crate) async fn resolve_on_host(&self, path: &str, key: &str) -> Option<RemoteRef> {
        let local = split_address(path).map_or(path, |(_, local)| local).trim_start_matches('/');
        let host = self.admin.location(local.strip_prefix("entity/")?, key).await.ok()??;
        let admin = self.admin_for(&host, &[]).await.ok()?;
        admin.ping().await.ok()?;
        self.node.resolve(format!("{host}/{local}")).ok()
    }

    /// Waits until a link is up, so that each side knows which message types the other side
    /// accepts.
    pub(crate) async fn wait_for_link(&self) -> Result<(), CliError> {
        self.transports.wait_for_link(&self.node, &self.address).await
    }

    pub(crate) fn link(&self) -> Option<AssociationSnapshot> {
        self.node.associations().into_iter().find(|link| link.address == self.address)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.link().is_some_and(|link| link.state == AssociationState::Up)
    }

    /// Waits until all messages queued for the node are sent. Returns `false` if the link goes
    /// down, or if the queue makes no progress for `self.wait`.
    pub(crate) async fn flush(&self) -> bool {
        let mut queued = usize::MAX;
        let mut last_progress = Instant::now();
        loop {
            let Some(link) = self.link().filter(|_| self.is_up()) else { return false };
            match link.queued_frames {
                0 => return true,
                remaining if remaining < queued => {
                    (queued, last_progress) = (remaining, Instant::now())
                }
                _ if last_progress.elapsed() > self.wait => return false,
                _ => {}
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) async fn close(&self) {
        self.node.shutdown(CLOSE_TIMEOUT).await;
    }
}

/// Runs a query, and retries failures for up to `RETRY_TIMEOUT`. Returns the response, and whether
/// a retry was needed.
///
/// A node may be rejoining its cluster, and thus briefly unavailable, just when the interesting
/// events occur.
pub(crate) async fn with_retry<T>(
    query: impl AsyncFn() -> Result<T, AdminError>,
) -> Result<(T, bool), AdminError> {
    let start = Instant::now();
    let mut retried = false;
    loop {
        match query().await {
            // `Refused` comes from the forwarding member, if there is one. Retrying after `Unknown`
            // is safe, because repeating a recording query only continues the recording.
            Err(
                error @ (AdminError::Ask { .. }
                | AdminError::Refused { .. }
                | AdminError::Unknown { .. }),
            ) if start.elapsed() < RETRY_TIMEOUT => {
                if !retried {
                    notice(&format!("retrying for {RETRY_TIMEOUT:?}: {error}"));
                    retried = true;
                }
                sleep(Duration::from_secs(1)).await;
            }
            result => return result.map(|answer| (answer, retried)),
        }
    }
}

/// Finds the member named by a full address, or by host and port.
pub(crate) fn find_member(name: &str, members: &[MemberReport]) -> Option<Address> {
    let member = members.iter().find(|member| matches_node(name, &member.node))?;
    member.address().parse().ok()
}

/// Returns whether `name` refers to `node`. If `name` includes an incarnation, the incarnation
/// must match too.
pub(crate) fn matches_node(name: &str, node: &str) -> bool {
    let (address, uid) = node.split_once('#').unwrap_or((node, ""));
    let expected_uid = name.split_once('#').map(|(_, uid)| normalize(uid));
    matches_address(name, address)
        && expected_uid.is_none_or(|expected| expected.eq_ignore_ascii_case(uid))
}

/// Returns whether `name` matches `address`, either as a full address or by host and port.
pub(crate) fn matches_address(name: &str, address: &str) -> bool {
    let normalized = normalize(name);
    let host_port = normalized.rsplit("://").next().unwrap_or(&normalized);
    address == normalized || address.ends_with(&format!("@{host_port}"))
}

/// Resolves a node's name to a full address. If the name has only a host and port, probes the node
/// for its system name.
async fn resolve_address(
    name: &str,
    credentials: &Credentials,
    link: &mut Option<LinkError>,
) -> Result<Address, CliError> {
    let name = normalize(name);
    if name.contains('@') {
        let address: Address = name.parse().map_err(CliError::usage)?;
        return credentials.transports.check_scheme(address.scheme()).map(|()| address);
    }
    let scheme = credentials.transports.default_scheme();
    let endpoint: Endpoint = with_scheme(&name, scheme).parse().map_err(CliError::usage)?;
    credentials.transports.check_scheme(endpoint.scheme())?;
    let configure = |builder| credentials.configure(builder, endpoint.scheme());
    let system = probe_system(&endpoint, configure, link).await?;
    endpoint.with_system(&system).map_err(CliError::usage)
}

fn client_for(target: &Address, command: &Command) -> NodeBuilder {
    let builder = Node::builder(target.system()).client();
    match command {
        Command::Replay { .. } => builder.replies_in_any_format(),
        _ => builder.replies_in_json(),
    }
}

fn parse_address(name: &str, scheme: &str, system: &str) -> Result<Address, CliError> {
    let name = normalize(name);
    if name.contains('@') {
        return name.parse().map_err(CliError::usage);
    }
    let endpoint: Endpoint = with_scheme(&name, scheme).parse().map_err(CliError::usage)?;
    endpoint.with_system(system).map_err(CliError::usage)
}

fn with_scheme(name: &str, scheme: &str) -> String {
    if name.contains("://") { name.to_owned() } else { format!("{scheme}://{name}") }
}

/// Returns why `node` has no link to `address`, if the cause is known.
fn link_error(node: &Node, address: &Address) -> Option<LinkError> {
    Admin::new(node, address).ok()?.link_error()
}

/// Strips the characters that tend to be copied along with an address, and the incarnation.
fn normalize(name: &str) -> String {
    let is_stray = |letter: char| letter.is_whitespace() || matches!(letter, '"' | '\'' | '/');
    name.trim_matches(is_stray).split('#').next().unwrap_or_default().to_owned()
}

impl Credentials {
    fn load(options: &ConnectOptions) -> Result<Self, CliError> {
        let identity = match (&options.ca, &options.cert, &options.key) {
            (Some(ca), Some(cert), Some(key)) => Some(Identity::from_pem_files(cert, key, ca)),
            (Some(ca), None, None) => Some(Identity::anonymous(ca)),
            (None, None, None) => None,
            _ => {
                return Err(CliError::usage(
                    "--cert and --key must be given together, and require --ca",
                ));
            }
        };
        let identity = identity.transpose().map_err(CliError::usage)?;
        let allowed = options.allow.as_deref().unwrap_or_default().split(',').map(str::trim);
        let identity =
            identity.map(|identity| identity.allow(allowed.filter(|name| !name.is_empty())));
        let variable = std::env::var_os("TELLWIRE_SECRET_FILE")
            .filter(|file| !file.to_string_lossy().trim().is_empty());
        let secret = match (&options.secret_file, variable) {
            (Some(file), _) => Some(read_secret(file)?),
            // The variable also moves the user's secret, which not every node has.
            (None, Some(file)) => Some(read_secret(file.as_ref())?.optional()),
            (None, None) => None,
        };
        let transports = Transports::new(identity.map(Tls::new));
        Ok(Self { transports, secret, allows_plaintext: options.allow_plaintext })
    }

    fn configure(&self, builder: NodeBuilder, scheme: &str) -> NodeBuilder {
        self.add_secret(self.transports.configure(builder, scheme))
    }

    fn add_secret(&self, builder: NodeBuilder) -> NodeBuilder {
        let builder =
            if self.allows_plaintext { builder } else { builder.verify_loopback_listeners() };
        match &self.secret {
            Some(secret) => builder.shared_secret(secret.clone()),
            None => builder,
        }
    }
}

/// Reads the shared secret from a file. The error omits the argument, because the user may have
/// passed the secret instead of a path.
fn read_secret(file: &Path) -> Result<SharedSecret, CliError> {
    let describe = |error| {
        format!("cannot read the file named by --secret-file or TELLWIRE_SECRET_FILE: {error}")
    };
    Ok(std::fs::read(file).map_err(|error| CliError::usage(describe(error)))?.into())
}

/// How long `with_retry` retries a node that does not answer.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of listed nodes that are dialled at the same time.
const MAX_CANDIDATES: usize = 8;
