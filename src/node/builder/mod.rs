//! The node builder, which collects the configuration from which `start.rs` starts the node.

mod certificate;
mod client;
pub(crate) mod cluster_plan;
#[cfg(feature = "store")]
pub(crate) mod database_plan;
mod error;
mod guarded_lease;
pub(crate) mod listen_plan;
mod sink_plan;
mod start;
mod strategy;
mod variable;
mod variables;

use std::path::PathBuf;
use std::sync::Arc;

use self::guarded_lease::GuardedLease;
use crate::codec::{
    ANY_FORMAT, ANY_JSON, CodecEntry, CodecRegistry, MARKERS, PLAIN, RemoteMessage,
};
use crate::lease::Lease;
use crate::membership::downing::DowningStrategy;
use crate::membership::profile::Profile;
use crate::membership::settings::ClusterSettings;
use crate::node::Node;
use crate::node::actor::{Actor, ServedBy};
use crate::node::builder::client::NoGossip;
use crate::node::builder::cluster_plan::{ClusterPlan, WithoutSeeds};
use crate::node::builder::listen_plan::ListenPlan;
use crate::node::builder::sink_plan::SinkPlan;
#[cfg(feature = "testkit")]
use crate::node::clock::TestClock;
use crate::node::clock::WallClock;
use crate::node::core::Entropy;
use crate::node::mailbox::directory::RegisterError;
use crate::node::mailbox::sink::GossipSink;
#[cfg(feature = "simulation")]
use crate::node::schedule::process::Process;
use crate::node::stateful::{Stateful, StatefulFn};
use crate::node::typed_path::TYPED_PATHS;
use crate::path::IntoActorPath;
use crate::secret::SharedSecret;
use crate::seeds::Seeds;
use crate::settings::{Preset, Settings};
use crate::transport::{PlaintextPolicy, Transport};

pub use self::error::StartError;
pub use self::variables::{SettingError, VariableError};

/// Configures and starts a [`Node`]. Created by [`Node::builder`].
///
/// A node needs a `database`, an endpoint to [`listen`](Self::listen) on, or to be a
/// [`client`](Self::client); everything else has a default.
/// [`start`](Self::start) validates the configuration and binds the listeners, but
/// does not wait for the node to join a cluster. To wait, use
/// [`Cluster::when_up`](crate::node::Cluster::when_up).
///
/// | To | Call |
/// |---|---|
/// | Join a cluster through PostgreSQL | `database`, with the feature `postgres` |
/// | Join a cluster without a database | [`seeds`](Self::seeds), [`members_file`](Self::members_file) |
/// | Run on several machines | [`advertise`](Self::advertise), [`transport`](Self::transport) |
/// | Change timeouts and limits | [`preset`](Self::preset), [`setting`](Self::setting) |
/// | Read environment variables | [`from_env`](Self::from_env) |
/// | Start actors before peers connect | [`spawn`](Self::spawn), [`closed`](Self::closed) |
///
/// Call `preset` before changing individual settings, because a preset replaces all of them.
///
/// # Failures
///
/// Most methods only record their argument, and `start` reports an invalid value as a
/// [`StartError`]. No part of the node is left running after an error. A seed that is down or
/// unreachable is not a startup error.
///
/// # Examples
///
/// ```
/// use tellwire::Node;
/// use tellwire::node::StartError;
/// use tellwire::transport::InProcessNetwork;
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let builder = || Node::builder("Shop").transport(InProcessNetwork::new());
///     let node = builder().listen("mem://shop:1").start().await?;
///     assert_eq!(node.address().to_string(), "mem://Shop@shop:1");
///
///     // A node that neither listens nor is a client does not start.
///     assert!(matches!(builder().start().await, Err(StartError::NoEndpoint)));
///     Ok(())
/// }
/// ```
///
/// A cluster member that environment variables can reconfigure:
///
/// ```no_run
/// use tellwire::Node;
/// use tellwire::settings::Preset;
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let node = Node::builder("Shop")
///         .preset(Preset::Local)
///         .listen("tcp://127.0.0.1:2551")
///         .seeds(["tcp://127.0.0.1:2551", "tcp://127.0.0.1:2552"])
///         .setting("outbox.max_bytes", "4MiB")?
///         .from_env("SHOP")? // for example, SHOP_LISTEN overrides the endpoint above
///         .start()
///         .await?;
///     node.cluster().when_up().await?;
///     Ok(())
/// }
/// ```
#[must_use = "the node is not started until `start` is called"]
pub struct NodeBuilder {
    system: String,
    listen_plan: ListenPlan,
    registry: RegistryChoice,
    required: Vec<CodecTable>,
    /// The node's built-in codec tables, in addition to the user's tables.
    builtin_codecs: Vec<CodecTable>,
    /// The formats in which the node accepts replies of any type.
    reply_formats: Vec<String>,
    settings: Settings,
    secret: Option<SharedSecret>,
    #[cfg(feature = "lz4")]
    compress: bool,
    sinks: SinkPlan,
    cluster: ClusterPlan,
    entropy: Entropy,
    clock: WallClock,
    #[cfg(feature = "simulation")]
    process: Option<Arc<Process>>,
    lease: Option<Arc<dyn Lease>>,
    /// The URL from which `start` derives the rest of the configuration.
    #[cfg(feature = "store")]
    pub(crate) database: Option<String>,
    /// Callbacks that run before any peer can connect, mainly to start actors.
    startup_hooks: Vec<StartupHook>,
    is_closed: bool,
}

type CodecTable = &'static [CodecEntry];

type StartupHook = Box<dyn FnOnce(&Node) -> Result<(), StartError> + Send>;

/// The source of the codec registry.
enum RegistryChoice {
    Linked,
    Tables(Vec<CodecTable>),
    Given(CodecRegistry),
}

impl NodeBuilder {
    pub(crate) fn new(system: String) -> Self {
        Self {
            system,
            listen_plan: ListenPlan::default(),
            registry: RegistryChoice::Linked,
            required: Vec::new(),
            builtin_codecs: vec![PLAIN, TYPED_PATHS, MARKERS],
            reply_formats: Vec::new(),
            settings: Settings::default(),
            secret: None,
            #[cfg(feature = "lz4")]
            compress: false,
            sinks: SinkPlan::default(),
            cluster: ClusterPlan::default(),
            entropy: Entropy::System,
            clock: WallClock::default(),
            #[cfg(feature = "simulation")]
            process: None,
            lease: None,
            #[cfg(feature = "store")]
            database: None,
            startup_hooks: Vec::new(),
            is_closed: false,
        }
    }

    /// Sets the endpoint to listen on, as `scheme://host:port`. With port 0, the operating system
    /// chooses a port.
    pub fn listen(mut self, endpoint: impl ToString) -> Self {
        self.listen_plan.listen = Some(endpoint.to_string());
        self
    }

    /// Adds another endpoint to listen on, with the same or another transport. For example, a node
    /// can accept TCP on the loopback interface and TLS from all other hosts.
    ///
    /// The node still has a single address. A peer that dials the additional endpoint is told the
    /// node's address, so the endpoint also works as a seed.
    ///
    /// Plain TCP requires no certificate. A `tcp://` endpoint on the loopback interface admits the
    /// processes of the same user, or the holders of the node's shared secret.
    pub fn also_listen(mut self, endpoint: impl ToString) -> Self {
        self.listen_plan.additional.push(endpoint.to_string());
        self
    }

    /// Makes the node a client, which only dials out and never joins a cluster. Clients suit
    /// web servers, processes behind NAT and short-lived commands.
    ///
    /// With [`seeds`](Self::seeds), a client can send to groups, singletons and entities. It learns
    /// their locations from any one member, and moves to another member when that member fails. A
    /// client does not vote, so its failure does not affect the cluster.
    ///
    /// Peers can reply to a client and send to its actors only over a link that the client has
    /// opened, and only while the link is up. A client uses the first [transport](Self::transport)
    /// that was added, or TCP by default.
    pub fn client(mut self) -> Self {
        self.listen_plan.is_client = true;
        self.cluster.sink = Some(Arc::new(NoGossip));
        self
    }

    /// Sets the endpoint that peers dial, if different from the endpoint that the node listens on.
    /// Port 0 stands for the listening port.
    ///
    /// Without TLS, you trust whoever listens at this endpoint, on any IP address of its host. A
    /// secret authenticates only the handshake, so that process can forward the handshake to the
    /// node and then take over the connection.
    ///
    /// A node that is given another node's address is refused until it answers at the address
    /// itself, even while the original node is paused. Stop the duplicate promptly, because two
    /// gaps remain:
    ///
    /// - A peer that cannot reach the original at all takes the duplicate for a restart, and the
    ///   original is downed. During a partition, the duplicate can help to form a second cluster,
    ///   which lasts until the duplicate is stopped.
    /// - A peer that has just started may meet the duplicate first, and sends messages to the
    ///   duplicate until the original connects.
    pub fn advertise(mut self, endpoint: impl ToString) -> Self {
        self.listen_plan.advertise = Some(endpoint.to_string());
        self
    }

    /// Adds a transport, replacing any transport with the same scheme.
    #[cfg(any(feature = "store", feature = "tls"))]
    pub(crate) fn replace_transport(&mut self, transport: impl Transport) {
        self.listen_plan.transports.retain(|existing| existing.scheme() != transport.scheme());
        self.listen_plan.transports.push(Arc::new(transport));
    }

    /// Adds a transport. TCP with default settings is available unless another transport has the
    /// scheme `tcp`.
    pub fn transport(mut self, transport: impl Transport) -> Self {
        self.listen_plan.transports.push(Arc::new(transport));
        self
    }

    /// Sets the socket options of the transports that the node creates itself: the default TCP
    /// transport, the TLS transport of a node with a database URL, and the TLS transport of a later
    /// [`from_env`](Self::from_env).
    ///
    /// A transport that you pass to [`transport`](Self::transport) keeps its own options.
    #[cfg(feature = "tcp")]
    pub fn tcp_settings(mut self, settings: crate::transport::TcpSettings) -> Self {
        self.listen_plan.tcp_settings = settings;
        self
    }

    /// Uses the codecs of this table, instead of all codecs linked into the program. Call the
    /// method repeatedly to add more tables.
    pub fn codecs(mut self, table: &'static [CodecEntry]) -> Self {
        match &mut self.registry {
            RegistryChoice::Tables(tables) => tables.push(table),
            RegistryChoice::Linked | RegistryChoice::Given(_) => {
                self.registry = RegistryChoice::Tables(vec![table])
            }
        }
        self
    }

    /// Uses this codec registry, instead of all codecs linked into the program.
    pub fn registry(mut self, registry: CodecRegistry) -> Self {
        self.registry = RegistryChoice::Given(registry);
        self
    }

    /// Makes startup fail unless the codec registry contains every entry of the table.
    pub fn require(mut self, table: &'static [CodecEntry]) -> Self {
        self.required.push(table);
        self
    }

    /// Requests replies in JSON whenever the reply type supports JSON. Intended for a node that
    /// sends [untyped asks](crate::RemoteRef::ask_encoded).
    ///
    /// A `Result`, an `Option` or a `Vec` supports JSON if both nodes are built with the feature
    /// `admin`.
    pub fn replies_in_json(mut self) -> Self {
        self.builtin_codecs.push(ANY_JSON);
        self
    }

    /// Requests replies in the given formats, for reply types that this node does not know.
    /// Intended for a node that learns its types at run time and sends [untyped
    /// asks](crate::RemoteRef::ask_encoded).
    ///
    /// The formats also apply to asks that `Context::forward` or an entity host relays. Messages
    /// other than replies are not affected.
    pub fn replies_in<F: Into<String>>(mut self, formats: impl IntoIterator<Item = F>) -> Self {
        self.reply_formats.extend(formats.into_iter().map(Into::into));
        self
    }

    /// Requests replies in the format that a peer would choose for a node that knows the reply
    /// type. Intended for a node that sends [untyped asks](crate::RemoteRef::ask_encoded) and
    /// passes the replies on unchanged.
    pub fn replies_in_any_format(mut self) -> Self {
        self.builtin_codecs.push(ANY_FORMAT);
        self
    }

    /// Starts an actor as [`Node::spawn`] does, but before any peer can connect. The actor
    /// therefore misses no message that peers send to a restarting node.
    pub fn spawn<M, A>(mut self, path: impl IntoActorPath, actor: A) -> Self
    where
        M: RemoteMessage,
        A: Actor<M>,
    {
        let path = path.into_actor_path();
        self.startup_hooks.push(Box::new(move |node| {
            node.spawn::<M, A>(path.map_err(RegisterError::from)?, actor)?;
            Ok(())
        }));
        self
    }

    /// Starts a stateful actor as [`Node::spawn_with`] does, but before any peer can connect.
    pub fn spawn_with<S, M, F>(self, path: impl IntoActorPath, state: S, handler: F) -> Self
    where
        S: Send + 'static,
        M: RemoteMessage,
        F: for<'a> StatefulFn<'a, S, M> + Send + 'static,
    {
        self.spawn::<M, _>(path, Stateful { state, handler })
    }

    /// Starts an actor as [`Node::serve`] does, but before any peer can connect.
    ///
    /// To configure the actor or to keep its handle, start the node [closed](Self::closed) and call
    /// `Node::serve` instead.
    pub fn serve<P: ServedBy<A> + Send, A: Send + 'static>(
        self,
        protocol: P,
        path: impl IntoActorPath,
        factory: impl FnMut() -> A + Send + 'static,
    ) -> Self {
        let path = path.into_actor_path();
        self.before_opening(move |node| {
            node.serve(protocol, path, factory).spawn()?;
            Ok(())
        })
    }

    /// Registers a callback that runs during startup, before any peer can connect.
    pub(crate) fn before_opening(
        mut self,
        hook: impl FnOnce(&Node) -> Result<(), StartError> + Send + 'static,
    ) -> Self {
        self.startup_hooks.push(Box::new(hook));
        self
    }

    /// Starts the node closed: the node listens, but accepts no peers and joins no cluster until
    /// [`Node::open`] is called.
    ///
    /// Use this option to register actors that need the `Node` handle, or need time to initialize.
    /// Messages that peers send in the meantime wait in the senders' outboxes.
    pub fn closed(mut self) -> Self {
        self.is_closed = true;
        self
    }

    /// Replaces all `Settings` of the node.
    pub fn settings(mut self, settings: Settings) -> Self {
        self.settings = settings;
        self
    }

    /// Delivers incoming gossip to a custom sink instead of the node's membership. Such a node
    /// never joins a cluster.
    pub fn gossip(mut self, sink: impl GossipSink) -> Self {
        self.cluster.sink = Some(Arc::new(sink));
        self
    }

    /// Allows unencrypted links to and from other machines. Anyone on the network can then read and
    /// forge messages.
    ///
    /// By default, an unencrypted transport listens only on the loopback interface, where it admits
    /// only processes of the same user. With this option, a node without a
    /// [shared secret](Self::shared_secret) admits anyone who reaches its port.
    ///
    /// By default, a node or client also refuses an unencrypted listener on loopback that does not
    /// belong to the same user. With this option, it sends to whoever has bound the port, such as
    /// another user, a container or a port forward.
    ///
    /// A node that has an encrypted transport needs this option to dial without encryption or to
    /// have an unencrypted address, even on this machine.
    pub fn allow_plaintext(mut self) -> Self {
        self.listen_plan.plaintext = PlaintextPolicy::Anywhere;
        self
    }

    /// Requires the user's secret or the shared secret of every plaintext listener on loopback,
    /// even with `allow_plaintext` or an optional secret. The command-line tool uses both. The
    /// node's proofs on a rerouted link are valid only at the dialled socket address.
    #[doc(hidden)]
    pub fn verify_loopback_listeners(mut self) -> Self {
        self.listen_plan.always_verifies = true;
        self
    }

    /// Enables LZ4 compression of each written batch, on links with peers that also enable
    /// compression. Compression helps if the network is slower than the CPU.
    ///
    /// Do not enable compression if an attacker can have chosen text sent together with a secret
    /// and can observe the size of the traffic. The compressed size can reveal the secret, even on
    /// an encrypted link.
    #[cfg(feature = "lz4")]
    pub fn compress(mut self) -> Self {
        self.compress = true;
        self
    }

    /// Requires mutual authentication with a shared secret, on every transport. Only nodes that
    /// know the secret can connect.
    ///
    /// The secret provides no encryption. An attacker who can intercept an unencrypted link can
    /// still read the traffic and hijack the link.
    ///
    /// Without a shared secret, a plaintext listener on the loopback interface requires the secret
    /// of its user. The node creates that secret in `~/.tellwire-secret`, or in the file that
    /// `TELLWIRE_SECRET_FILE` names.
    ///
    /// See [`SharedSecret`] for how to rotate the secret in a running cluster.
    pub fn shared_secret(mut self, secret: impl Into<SharedSecret>) -> Self {
        self.secret = Some(secret.into());
        self
    }

    /// Sets the seeds through which the node joins a cluster at startup. A seed is an address, or
    /// an endpoint in the node's own system (`tcp://host:port`). All nodes should list the seeds in
    /// the same order. A [client](Self::client) does not join, and uses the seeds to find groups
    /// and entities.
    ///
    /// A node may form a new cluster only if it is the first seed in its own list, and no other
    /// seed reports being in a cluster.
    ///
    /// A node without seeds does not join a cluster on its own, but forms a cluster when another
    /// node first uses it as a seed. If more than one node must be discoverable, give every node
    /// the same list. An empty list is equivalent to no seeds. The list may have up to 64 entries.
    ///
    /// A string may contain several seeds, separated by commas or white space. A seed need not be
    /// spelled as its node advertises itself. Host names are resolved again in each round, and all
    /// resulting addresses are contacted.
    pub fn seeds<S: ToString>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.cluster.seeds = seeds.into_iter().map(|seed| seed.to_string()).collect();
        if self.cluster.lists_seeds() {
            self.cluster.use_seeds();
        }
        self
    }

    /// Reads additional seeds from a file, which follow the [`seeds`](Self::seeds) in order. Each
    /// line has one or more seeds, and `#` starts a comment.
    ///
    /// The file is read at startup, where an invalid file is an error, and again in each round
    /// while the node looks for a cluster. Later errors are logged, and leave the seeds unchanged.
    /// If there are no seeds at first, the node joins as soon as seeds appear.
    pub fn seeds_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.cluster.seeds_file = Some(path.into());
        self.cluster.use_seeds();
        self
    }

    /// Obtains additional seeds from a discovery source, such as [DNS](crate::seeds). The
    /// discovered seeds follow the [`seeds`](Self::seeds) and the [seeds file](Self::seeds_file) in
    /// order.
    ///
    /// The source is queried at startup, and again in each round while the node looks for a
    /// cluster. Errors are logged, and leave the seeds unchanged. The node waits as long as there
    /// are no seeds.
    pub fn seeds_from(mut self, seeds: impl Seeds) -> Self {
        self.cluster.seeds_from = Some(Arc::new(seeds));
        self.cluster.use_seeds();
        self
    }

    /// Records the cluster's members in a file, for the node's next start. Two nodes must not share
    /// a file.
    ///
    /// A node that advertises an address beyond loopback needs this file or a
    /// [lease backend](Self::lease) in order to host singletons and entities.
    ///
    /// A node that finds the file contacts the listed members first, and does not form a cluster
    /// without more than half of them, however long they stay silent. A first seed that starts
    /// during a partition therefore waits for its cluster. A first seed whose file has no record
    /// yet waits for an answer from every other seed. [`Cluster::join`](crate::node::Cluster::join)
    /// overrides both waits.
    ///
    /// A node whose address has changed uses its seeds instead, if it has any. If only the port has
    /// changed, the node also contacts the listed members, provided that a seed has their scheme. A
    /// node whose file names no other node uses its seeds too. The last node of a cluster that has
    /// shrunk must therefore be its own first seed, or be given `tellwire join`.
    ///
    /// The file also records the members to which the node may have handed the cluster. The node
    /// counts toward a new cluster only together with a majority of those members, so it does not
    /// count twice if it restarts on the other side of a partition. If the nodes of a cluster have
    /// stopped one after another, the cluster therefore needs the nodes that stopped last.
    ///
    /// This rule applies with the default strategy, one data centre and at most 64 members.
    /// Otherwise, nodes that restart while partitioned from the surviving members form a second
    /// cluster if they are enough by any of their files.
    ///
    /// The file also records which file stores have data of which kinds of entities. A host with
    /// another file is then refused, for example if the store's disk is not mounted.
    ///
    /// `start` fails with [`StartError::MembersFile`] if the file is invalid, or if its directory
    /// is missing or read-only and the file cannot be written in place. The path may be a symbolic
    /// link or a bind-mounted file.
    ///
    /// A deleted file is written again at the next membership change. A failed write is retried
    /// every second. `explain` reports a write that has failed, or has not ended after 3 s.
    pub fn members_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.cluster.members_file = Some(path.into());
        self
    }

    /// Makes the node form a cluster by itself, as if its own address were its only seed.
    ///
    /// Entities and singletons run only in a cluster, so a single process or a test needs this
    /// method. Other nodes can join through this node only if it advertises a loopback address, or
    /// has a [members file](Self::members_file) or a [lease backend](Self::lease).
    ///
    /// If seeds are set too, the later call takes precedence, and the node logs a warning. Seeds
    /// from a later [`from_env`](Self::from_env) take precedence without a warning, so that one
    /// program can run alone in development and as a cluster in production.
    pub fn single_node(mut self) -> Self {
        self.cluster.clear_seeds(WithoutSeeds::FormsCluster);
        self
    }

    /// Keeps the node out of any cluster until [`Cluster::join`](crate::node::Cluster::join) is
    /// called. Tells and asks work as usual.
    pub fn standalone(mut self) -> Self {
        self.cluster.clear_seeds(WithoutSeeds::StandsAlone);
        self
    }

    /// Sets the profile that the node announces to the other members.
    pub fn profile(mut self, profile: Profile) -> Self {
        self.cluster.profile = profile;
        self
    }

    /// Sets the node's roles, replacing the roles in its profile. A node has at most 24 roles.
    pub fn roles<S: Into<String>>(mut self, roles: impl IntoIterator<Item = S>) -> Self {
        self.cluster.roles = Some(roles.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the application version that the other members see. The default is `0.0.0`.
    pub fn app_version(mut self, version: impl Into<String>) -> Self {
        self.cluster.app_version = Some(version.into());
        self
    }

    /// Sets the name of the node's data centre. The default is `default`.
    pub fn data_centre(mut self, name: impl Into<String>) -> Self {
        self.cluster.data_centre = Some(name.into());
        self
    }

    /// Replaces all cluster settings. Settings that must match on all members are compared when a
    /// node joins.
    pub fn cluster_settings(mut self, settings: ClusterSettings) -> Self {
        self.cluster.settings = settings;
        self
    }

    /// Sets the downing strategy, which decides the fate of unreachable members. All members must
    /// use the same strategy. The default is
    /// [`KeepMajority`](crate::membership::downing::KeepMajority).
    pub fn downing(mut self, strategy: impl DowningStrategy + 'static) -> Self {
        self.cluster.strategy = Some(Box::new(strategy));
        self
    }

    /// Sets the backend for [leases](Lease). All members must use the same backend.
    ///
    /// If the cluster splits into equal halves, the half that acquires the lease survives, and the
    /// other half downs itself. While the backend is unavailable, both halves wait. Without a
    /// lease, the half with the oldest member survives, so in a two-node cluster a crash of the
    /// older node also downs the other node.
    ///
    /// Only the cluster that holds the backend's leases runs singletons and entities, so an outage
    /// of the backend suspends them within 10 s. No new cluster is formed during an outage either.
    /// [Singletons](crate::service::singleton::SingletonBuilder::leased) can use leases too.
    ///
    /// The backend is tested once at startup. Startup fails if the backend refuses the request or
    /// does not answer.
    pub fn lease(mut self, lease: impl Lease) -> Self {
        self.lease = Some(Arc::new(GuardedLease(lease)));
        self
    }

    /// Applies a preset for link and cluster timings, chosen by the network between the nodes. All
    /// members use the same preset.
    ///
    /// The method is equivalent to calling [`settings`](Self::settings) and
    /// [`cluster_settings`](Self::cluster_settings), so later changes override the preset.
    pub fn preset(self, preset: Preset) -> Self {
        self.settings(preset.into()).cluster_settings(preset.into())
    }

    /// Replaces the system's wall clock with a test clock.
    #[cfg(feature = "testkit")]
    pub fn wall_clock(mut self, clock: &TestClock) -> Self {
        self.clock = clock.into();
        self
    }

    /// Derives the UID, jitter and other random values from a seed, to make tests reproducible.
    #[cfg(feature = "testkit")]
    pub(crate) fn random_seed(mut self, seed: u64) -> Self {
        self.entropy = Entropy::seeded(seed);
        self
    }

    /// Runs the node's tasks in a simulated process.
    #[cfg(feature = "simulation")]
    pub(crate) fn process(mut self, process: &Arc<Process>) -> Self {
        self.process = Some(Arc::clone(process));
        self
    }
}

impl std::fmt::Debug for NodeBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeBuilder")
            .field("system", &self.system)
            .field("listen", &self.listen_plan.listen)
            .field("advertise", &self.listen_plan.advertise)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preset_sets_all_settings_and_later_calls_override() {
        let node = NodeBuilder::new("Test".to_owned()).preset(Preset::Local);
        assert_eq!(node.settings, Settings::local());
        assert_eq!(node.cluster.settings, ClusterSettings::local());
        let node = node.settings(Settings::wan());
        assert_eq!(node.settings, Settings::wan());
        assert_eq!(node.cluster.settings, ClusterSettings::local());
    }
}
