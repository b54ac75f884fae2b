//! Nodes whose whole configuration is a database URL; see [`NodeBuilder::database`].
//!
//! | Part | Source |
//! |---|---|
//! | Seeds | The running nodes in the database's directory |
//! | Who forms the cluster, and who runs work | Leases in the database |
//! | Who may connect | The public keys in the directory |
//!
//! Each process has a row in the directory, the table `tellwire.nodes`, with its public key,
//! system, address, cluster and client flag. The key identifies the row, because a rejoin changes
//! the incarnation. The directory only supplies seeds and keys; gossip and failover work as in any
//! other cluster. Only a lease decides who forms the cluster, so silent seeds delay nothing.

#[cfg(feature = "postgres")]
mod keys;
mod location;
mod registration;
mod seeds;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "postgres")]
pub(super) use self::keys::SERVICE as KEY_SERVICE;
#[doc(hidden)]
pub use self::location::Location;
use self::registration::Registration;
use self::seeds::DirectorySeeds;
use crate::node::cluster::directory_status::DirectoryStatus;
use crate::node::hooks::ServicePlan;
use crate::node::{Node, NodeBuilder, StartError};
use crate::store::directory::Directory;
use crate::store::{Store, WeakStore};
use crate::transport::Privacy;

/// The error returned by [`Node::store`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node has no store: it was built without `database`, or has stopped")]
#[non_exhaustive]
pub struct NoStore;

debug_in_words!(NoStore);

/// The slot for the store of a node's database.
struct NodeStore(WeakStore);

impl NodeBuilder {
    /// Derives the node's configuration from the URL of its database, which [`Node::store`] then
    /// returns.
    ///
    /// With a `postgres://` URL and the feature `postgres`, all processes with the same URL and
    /// system name find each other, authenticate each other, encrypt their links and form a single
    /// cluster. Singletons and entities run in at most one cluster at a time, and are suspended
    /// during an outage of the database. Whoever can write to the database can join the cluster.
    ///
    /// With `file:PATH`, the node runs alone and keeps its data in that file. The path is
    /// percent-decoded, unless a file with the undecoded name exists. If both files exist, the node
    /// fails to start.
    ///
    /// ```no_run
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let url = std::env::var("DATABASE_URL").unwrap_or("file:shop.db".into());
    /// let node = tellwire::Node::builder("Shop").database(url).start().await?;
    /// let visits = node.journal::<String>("visits", &node.store()?)?;
    /// # Ok(()) }
    /// ```
    ///
    /// By default, the node listens on a free port of the address from which it reaches the
    /// database. [`listen`](Self::listen) and [`advertise`](Self::advertise) change that. A
    /// [`client`](Self::client) needs no reachable address. A [`transport`](Self::transport)
    /// replaces the authentication through the database with its own. Plain TCP has none, and so
    /// needs a shared secret or `allow_plaintext`. To change only the socket options, call
    /// `tcp_settings`.
    ///
    /// [`start`](Self::start) fails if the database is unreachable, or if the node also has seeds,
    /// a members file, a lease backend, or settings that turn off quick failover.
    pub fn database(mut self, url: impl Into<String>) -> Self {
        self.database = Some(url.into());
        self
    }
}

impl Node {
    /// Returns the store in the node's [database](NodeBuilder::database), for entities, tasks and
    /// journals.
    ///
    /// # Errors
    /// Returns [`NoStore`] if the node has no database, or has stopped.
    pub fn store(&self) -> Result<Store, NoStore> {
        let core = self.core();
        let slot = core.slots.get::<NodeStore>().filter(|_| !core.tasks.cancel.is_cancelled());
        slot.and_then(|slot| slot.0.upgrade()).ok_or(NoStore)
    }
}

/// Opens an existing database without changing its schema. Returns the store, and the addresses of
/// the running nodes of all systems, each system with its members first.
///
/// # Errors
/// Returns the reason if the database cannot be read.
#[cfg(feature = "postgres")]
#[doc(hidden)]
pub async fn running_nodes(url: &str) -> Result<(Store, Vec<crate::Address>), String> {
    use crate::store::directory::Filter;

    let store = Store::connect_unchanged(url).await.map_err(|error| error.to_string())?;
    let directory = store.session().directory().ok_or("the store has no directory")?;
    let unreadable = |error| format!("cannot read the directory of nodes: {error}");
    let mut nodes = Vec::new();
    for system in directory.systems().await.map_err(unreadable)? {
        let entries = directory.select(&system, Filter::Running).await.map_err(unreadable)?;
        nodes.extend(entries.iter().filter_map(|entry| entry.address.parse().ok()));
    }
    Ok((store, nodes))
}

/// Starts a node whose database is `store`.
pub(super) async fn start(
    builder: NodeBuilder,
    store: Store,
    services: &[ServicePlan],
) -> Result<Node, StartError> {
    let kept = store.clone();
    let builder = builder.before_actors(Box::new(move |node| {
        node.core().slots.insert(Arc::new(NodeStore(kept.downgrade())));
        // A task owns the store, so that the slot does not keep it open after the node has stopped.
        node.core().tasks.spawn(async move {
            std::future::pending::<()>().await;
            drop(kept);
        });
        Ok(())
    }));
    match store.session().directory() {
        Some(directory) => start_with_directory(builder, &store, directory, services).await,
        None => builder.run_alone().start_with(services).await,
    }
}

pub(super) async fn open(url: String, is_client: bool) -> Result<Store, StartError> {
    tokio::runtime::Handle::try_current().map_err(|_| StartError::NoRuntime)?;
    let opened = match Location::parse(&url).map_err(refusal)? {
        Location::File(_) if is_client => {
            return Err(refusal("only one process can use a file, so a client needs PostgreSQL"));
        }
        Location::File(path) => Store::open_without_blocking(path).await,
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => Store::connect(&url).await,
        #[cfg(not(feature = "postgres"))]
        Location::Postgres(_) => return Err(refusal("PostgreSQL needs the feature `postgres`")),
    };
    opened.map_err(refusal)
}

async fn start_with_directory(
    builder: NodeBuilder,
    store: &Store,
    directory: Arc<dyn Directory>,
    services: &[ServicePlan],
) -> Result<Node, StartError> {
    let claims = store.session().claims().ok_or_else(|| refusal("the store has no leases"))?;
    let status = Arc::new(DirectoryStatus::new(store.backend().id(), claims));
    let seeds = DirectorySeeds::new(&builder, Arc::clone(&directory), Arc::clone(&status));
    let schemes = seeds.schemes();
    let server = directory.server_address();
    let expects_plaintext = builder.expects_plaintext();
    let (builder, registration) = Registration::new(builder, directory).map_err(refusal)?;
    let builder = builder.use_directory(seeds, store.leases(), || local_ips(server))?;
    let builder = builder.before_actors(Box::new(move |node| {
        schemes.get_or_init(|| node.core().transports.keys().copied().collect());
        node.core().slots.insert(status);
        if expects_plaintext { Ok(()) } else { refuse_plaintext(node) }
    }));
    // Peers refuse this node until it has registered.
    let (builder, stays_closed) = builder.keep_closed();
    let node = builder.start_with(services).await?;
    if let Err(error) = registration.start(&node).await {
        node.shutdown(Duration::ZERO).await;
        return Err(refusal(error));
    }
    if !stays_closed {
        node.open();
    }
    Ok(node)
}

/// Fails if the node uses a plaintext transport, which bypasses the keys in the directory.
fn refuse_plaintext(node: &Node) -> Result<(), StartError> {
    let core = node.core();
    let is_plaintext = |scheme: &str| {
        let transport = core.transports.get(scheme);
        transport.is_some_and(|transport| transport.privacy() == Privacy::Plaintext)
    };
    let mut schemes = core.bound.iter().map(|endpoint| endpoint.scheme());
    let Some(scheme) = schemes.find(|scheme| is_plaintext(scheme)) else { return Ok(()) };
    Err(refusal(format!(
        "`{scheme}` would bypass the keys in the database; remove the transport or the endpoint \
         (`tcp_settings` sets socket options), set a shared secret, or call `allow_plaintext`"
    )))
}

/// Returns the local addresses that reach the database and the default routes, in this order and
/// without loopback.
fn local_ips(server: Option<SocketAddr>) -> Vec<IpAddr> {
    // Connecting a UDP socket selects a route, and sends nothing.
    let source_for = |target: SocketAddr| {
        let any: IpAddr = match target {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(target).ok()?;
        let ip = socket.local_addr().ok()?.ip().to_canonical();
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        (!ip.is_loopback() && !is_link_local).then_some(ip)
    };
    let targets = server.into_iter().chain(OUTSIDE_ADDRESSES.map(|ip| SocketAddr::new(ip, 9)));
    targets.filter_map(source_for).collect()
}

fn refusal(reason: impl ToString) -> StartError {
    StartError::Database { why: reason.to_string() }
}

/// Addresses that are reserved for documentation, and therefore follow the default route.
const OUTSIDE_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

#[cfg(all(test, feature = "postgres", feature = "testkit"))]
mod tests {
    use super::*;
    use crate::testkit::SimulatedDatabase;
    use crate::transport::TcpSettings;

    #[tokio::test]
    async fn socket_options_apply_and_keep_the_keys() {
        let settings =
            TcpSettings { connect_timeout: Duration::from_secs(77), ..TcpSettings::default() };
        let expected = format!("{settings:?}");
        let database = SimulatedDatabase::default();
        let connection = database.connect();
        let builder = Node::builder("Shop").listen("127.0.0.1:0").tcp_settings(settings);
        let node = builder.start_in(connection.store()).await.unwrap();
        assert_eq!(node.address().scheme(), "tls");
        for scheme in ["tls", "tcp"] {
            assert!(format!("{:?}", node.core().transports[scheme]).contains(&expected));
        }
    }
}
