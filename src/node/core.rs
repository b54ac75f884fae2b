//! Shared node state: `Core` holds the state that all tasks of a node share.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::address::{Address, Endpoint, Uid, UniqueAddress};
use crate::association::control::Identity;
use crate::codec::{self, CodecEntry, CodecError, CodecRegistry, ReadOptions, RemoteMessage};
use crate::deterministic::HashMap;
use crate::diagnostic::{Code, Diagnostic, deduplicate};
use crate::event::{NodeEvent, OneLine, RegistryDifference, SchemaMismatch};
use crate::lease::{Lease, LeaseClient, LeaseClients};
use crate::logging::Throttle;
use crate::node::clock::{WallClock, now};
use crate::node::diagnostics::Registry;
use crate::node::gate::Gate;
use crate::node::losses::Losses;
use crate::node::mailbox::WhenFull;
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::backlog::{self, Backlog};
use crate::node::mailbox::directory::{
    Directory, RegisterError, RegistrationGuard, RegistrationState,
};
use crate::node::mailbox::route::{Acceptor, AuthorizedRoute};
use crate::node::mailbox::services::Turnover;
use crate::node::mailbox::sink::{DeliverError, GossipSink, RemoteMessageSink};
use crate::node::observers::Observers;
use crate::node::peer::table::PeerTable;
use crate::node::peer::{Peer, recv_window};
use crate::node::schedule::timer_slack::TimerSlack;
use crate::node::secrets::Secrets;
use crate::node::tasks::Tasks;
use crate::node::type_map::TypeMap;
use crate::path::ActorPath;
use crate::settings::Settings;
use crate::transport::{PlaintextPolicy, Privacy, Transport};

/// The state that all tasks of a node share.
pub(crate) struct Core {
    pub(crate) identity: Identity,
    /// The UID of the current incarnation. A rejoin replaces the UID.
    uid: AtomicU64,
    /// The endpoints on which the node listens. They may differ from the advertised address.
    pub(crate) bound: Vec<Endpoint>,
    pub(crate) settings: Settings,
    /// Whether to compress frames for peers that also enable compression.
    #[cfg(feature = "lz4")]
    pub(crate) compression: bool,
    /// The secrets with which this node admits its peers.
    pub(crate) secrets: Secrets,
    pub(crate) registry: CodecRegistry,
    pub(crate) transports: HashMap<&'static str, Arc<dyn Transport>>,
    /// The policy for which hosts this node may dial without encryption.
    pub(crate) plaintext: PlaintextPolicy,
    pub(crate) directory: Arc<Directory>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) slots: TypeMap,
    pub(crate) sink: Option<CustomSink>,
    /// The receiver of gossip: this node's membership, or a sink provided by the user.
    pub(crate) gossip: Arc<dyn GossipSink>,
    pub(crate) observers: Arc<Observers>,
    pub(crate) losses: Losses,
    pub(crate) entropy: Entropy,
    pub(crate) clock: WallClock,
    /// The time grid to which the timers of idle links are rounded up, so that many timers fire
    /// together.
    pub(crate) timer_slack: TimerSlack,
    /// The rate limiter for log lines that peers can provoke.
    pub(crate) log: Throttle,
    pub(crate) peers: PeerTable,
    pub(crate) tasks: Tasks,
}

/// The user's sink, which receives the tells before the directory, or in its place.
pub(crate) struct CustomSink {
    pub(crate) sink: Arc<dyn RemoteMessageSink>,
    pub(crate) wraps_directory: bool,
}

/// The source of a node's random numbers.
#[derive(Debug)]
pub(crate) enum Entropy {
    /// Randomness from the operating system.
    System,
    /// A generator with a fixed seed, for reproducible tests.
    #[cfg_attr(
        not(feature = "testkit"),
        expect(dead_code, reason = "only tests use a seeded generator")
    )]
    Seeded(Mutex<fastrand::Rng>),
}

/// The parts from which the builder creates a `Core`.
pub(crate) struct CoreParts {
    pub(crate) identity: Identity,
    pub(crate) bound: Vec<Endpoint>,
    pub(crate) entropy: Entropy,
    pub(crate) clock: WallClock,
    pub(crate) settings: Settings,
    pub(crate) secrets: Secrets,
    #[cfg(feature = "lz4")]
    pub(crate) compression: bool,
    pub(crate) registry: CodecRegistry,
    pub(crate) transports: HashMap<&'static str, Arc<dyn Transport>>,
    pub(crate) plaintext: PlaintextPolicy,
    pub(crate) directory: Arc<Directory>,
    pub(crate) sink: Option<CustomSink>,
    pub(crate) gossip: Arc<dyn GossipSink>,
}

impl Core {
    /// Creates the core and the loopback peer. Must be called inside a tokio runtime.
    pub(crate) fn new(parts: CoreParts, tasks: Tasks) -> Arc<Self> {
        let address = parts.identity.local.address().clone();
        let loopback = Peer::new(address.clone(), &parts.settings, None, parts.entropy.next_u64());
        loopback.outbox.set_registry(&parts.registry);
        let observers = Arc::new(Observers::new(address, &parts.settings.observe));
        let directory = parts.directory;
        let ignore = parts.settings.entity.ignore.clone();
        let registry = parts.registry.with_options(ReadOptions { ignore });
        Arc::new(Self {
            losses: Losses::new(&observers, directory.services()),
            observers,
            timer_slack: TimerSlack::new(now(), parts.settings.association.ping_interval),
            log: Throttle::new(parts.settings.observe.log_lines_per_second),
            uid: AtomicU64::new(parts.identity.local.uid().get()),
            identity: parts.identity,
            bound: parts.bound,
            entropy: parts.entropy,
            clock: parts.clock,
            settings: parts.settings,
            secrets: parts.secrets,
            #[cfg(feature = "lz4")]
            compression: parts.compression,
            registry,
            transports: parts.transports,
            plaintext: parts.plaintext,
            directory,
            gate: Arc::new(Gate::new()),
            slots: TypeMap::default(),
            sink: parts.sink,
            gossip: parts.gossip,
            peers: PeerTable::new(loopback),
            tasks,
        })
    }

    pub(crate) fn address(&self) -> &Address {
        self.identity.local.address()
    }

    /// Returns the privacy level of the transport for a scheme, or `None` if this node has no such
    /// transport.
    pub(crate) fn privacy(&self, scheme: &str) -> Option<Privacy> {
        self.transports.get(scheme).map(|transport| transport.privacy())
    }

    /// Returns the address and UID of this node's current incarnation.
    pub(crate) fn local(&self) -> UniqueAddress {
        UniqueAddress::new(self.address().clone(), Uid::new(self.uid.load(Ordering::Acquire)))
    }

    /// Returns the identity that this node presents in each handshake.
    pub(crate) fn identity(&self) -> Identity {
        Identity { local: self.local(), ..self.identity.clone() }
    }

    /// Switches to a new incarnation with a fresh UID, as if the process had restarted.
    ///
    /// Actors and the messages queued for peers are kept. Returns the new incarnation once no link
    /// of the previous incarnation remains.
    pub(crate) async fn new_incarnation(&self) -> UniqueAddress {
        self.uid.store(self.entropy.next_u64(), Ordering::Release);
        // Peers created from this point on already use the new identity.
        for peer in self.peers.remote() {
            peer.rejoin(self.identity()).await;
        }
        self.local()
    }

    /// Encodes a value for a store or a timer. Returns the name of the codec and the bytes.
    pub(crate) fn encode_stored<M: RemoteMessage>(
        &self,
        value: &M,
    ) -> Result<(&'static str, Vec<u8>), CodecError> {
        let mut bytes = Vec::new();
        let codec = codec::encode_stored(value, &mut bytes)?;
        Ok((codec, bytes))
    }

    pub(crate) fn diagnostics(&self) -> &Registry {
        &self.observers.diagnostics
    }

    /// Returns the problems that the transports have with this node's certificate.
    pub(crate) fn certificate_problems(&self) -> Vec<Diagnostic> {
        // Transports that share a certificate report the same problems.
        deduplicate(
            self.transports.values().flat_map(|transport| transport.diagnostics(self.address())),
        )
    }

    /// Updates the certificate problems in the diagnostics registry, and publishes new problems as
    /// events.
    pub(crate) fn check_certificates(&self) {
        let subject = self.address().into();
        for problem in
            self.diagnostics().set(Code::NodeCertificate, &subject, self.certificate_problems())
        {
            self.observers.publish_event(NodeEvent::Certificate { why: problem.message });
        }
    }

    /// Returns the reason why the node at `to` would treat this node as a client when dialled, if
    /// any.
    pub(crate) fn client_only_reason(&self, to: &Address) -> Option<String> {
        self.transports.get(to.scheme())?.why_no_member()
    }

    /// Returns the client through which this node uses a lease backend.
    pub(crate) fn lease_client(&self, backend: Arc<dyn Lease>) -> LeaseClient {
        self.slots.get_or_init(Arc::<LeaseClients>::default).get(backend)
    }

    /// Returns whether a custom sink receives the tells, and no actor can.
    pub(crate) fn replaces_directory(&self) -> bool {
        self.sink.as_ref().is_some_and(|sink| !sink.wraps_directory)
    }

    /// Registers a local path for the message types that `acceptors` accept.
    pub(crate) fn register(
        &self,
        path: &ActorPath,
        acceptors: Vec<Box<dyn Acceptor>>,
        when_full: WhenFull,
        from: Option<Peers>,
    ) -> Result<(Arc<RegistrationState>, Arc<RegistrationGuard>), RegisterError> {
        if self.tasks.closing.is_cancelled() || self.directory.has_ended() {
            return Err(RegisterError::Stopped);
        }
        if self.replaces_directory() {
            return Err(RegisterError::Sink);
        }
        if acceptors.is_empty() {
            return Err(RegisterError::AcceptsNothing);
        }
        let backlog = match when_full {
            WhenFull::HoldBack => Some(Backlog::new(recv_window::window(&self.settings.inbound))),
            WhenFull::Refuse => None,
        };
        let inserted = self.directory.insert(path, acceptors, backlog, from)?;
        self.directory.services().notify_turnover(Turnover::Registered(path.local()));
        Ok(inserted)
    }

    /// Returns the codec entry for a message addressed to a local path.
    pub(crate) fn codec(&self, local: &str, wire_name: &str) -> Option<&'static CodecEntry> {
        self.registry.find(wire_name).or_else(|| self.directory.codec_entry(local, wire_name))
    }

    /// Creates a route to an actor or a service, for one message type from one peer.
    ///
    /// This method makes all access control decisions. A service declares the allowed senders
    /// together with its message types, and an actor declares them in its registration.
    pub(crate) fn route(
        &self,
        local: &str,
        codec: Option<&'static CodecEntry>,
        peer: &Arc<Peer>,
    ) -> Result<AuthorizedRoute, DeliverError> {
        let directory = &self.directory;
        let observers = &self.observers;
        let service =
            codec.and_then(|codec| directory.service_route(local, codec, observers, peer));
        let is_actor_route = service.is_none();
        let route = match service {
            Some(route) => route,
            None => directory.route(local, codec, observers, peer)?,
        };
        let type_senders = codec.and_then(|codec| directory.services().allowed_senders(codec));
        let actor_senders = route.registered().allowed_peers().filter(|_| is_actor_route);
        let mut is_restricted = false;
        for peers in
            type_senders.into_iter().chain(actor_senders).filter(|peers| **peers != Peers::Any)
        {
            peers.check(peer, &*self.gossip)?;
            is_restricted = true;
        }
        Ok(AuthorizedRoute { route, is_restricted })
    }

    /// Returns whether `node` currently belongs to `peers`.
    ///
    /// Use this method to check access to a target named inside a message, which
    /// [`route`](Self::route) cannot see.
    pub(crate) fn is_among(&self, peers: &Peers, node: &Address) -> bool {
        self.peers.view(node, |peer| peers.check(peer, &*self.gossip).is_ok()).unwrap_or(false)
    }

    /// Caps the number of tells that a peer reports as refused at the number that the peer can have
    /// received.
    ///
    /// A member may also hold tells that were sent to another member and then moved with a shard.
    #[cold]
    pub(crate) fn plausible_refusals(&self, peer: &Peer, reported: u64) -> u64 {
        let sent = peer.outbox.metrics().tells;
        if reported <= sent || Peers::Members.check(peer, &*self.gossip).is_err() {
            return reported.min(sent);
        }
        reported.min(self.peers.tells_sent())
    }

    /// Returns whether a node is excluded from the cluster as a client, even if the node is listed
    /// as a member.
    pub(crate) fn is_excluded(&self, node: &Address) -> bool {
        self.peers.view(node, |peer| peer.view().is_client_only()).unwrap_or(false)
    }

    /// Returns whether `generation` is still the current generation of the member set.
    pub(crate) fn is_current_generation(&self, generation: Option<u64>) -> bool {
        generation.is_some() && generation == self.gossip.generation()
    }

    /// Removes the registration at a local path, and returns whether the path was registered.
    pub(crate) fn unregister(&self, local: &str) -> bool {
        let removed = self.directory.remove(local);
        removed.inspect(|registered| self.abandon(registered)).is_some()
    }

    /// Removes the given registration, but not a later registration at the same path.
    pub(crate) fn unregister_exactly(&self, registered: &Arc<RegistrationState>) {
        self.directory.remove_registered(registered);
        self.abandon(registered);
    }

    /// Removes all registrations and refuses new ones, so that code which restarts a stopped actor
    /// cannot register the actor again.
    pub(crate) fn unregister_all(&self) {
        self.directory.end();
        // Remove the registrations one at a time, because dropping a mailbox may run code that
        // calls back into the core.
        for local in self.directory.paths() {
            self.unregister(&local);
        }
    }

    /// Returns whether the node-wide limit allows more messages from `peer` to wait in backlogs.
    /// Members are exempt from the limit.
    ///
    /// The limit is needed because waiting messages outlive their sender, and each new client gets
    /// fresh credit.
    pub(crate) fn may_hold_more(&self, peer: &Peer) -> bool {
        let limit =
            (self.settings.inbound.max_held_bytes as u64).saturating_mul(NODE_BACKLOG_FACTOR);
        self.observers.counters.held_bytes.load(Ordering::Relaxed) < limit
            || Peers::Members.check(peer, &*self.gossip).is_ok()
    }

    /// Turns the backlog of a removed registration into dead letters.
    fn abandon(&self, registered: &RegistrationState) {
        if let Some(backlog) = registered.backlog() {
            backlog::abandon(&self.observers, registered, backlog.close());
        }
    }

    /// Reports that a peer's codec registry differs from this node's.
    pub(crate) fn report_registry_difference(
        &self,
        peer: UniqueAddress,
        difference: RegistryDifference,
    ) {
        if !difference.mismatches.is_empty() {
            if let Some(held_back) = self.log.admit() {
                let descriptions = difference.mismatches.iter().map(SchemaMismatch::to_string);
                let mismatches = OneLine(descriptions.collect::<Vec<_>>().join("; "));
                tracing::warn!(
                    %peer,
                    %mismatches,
                    held_back,
                    "messages with different schemas are refused"
                );
            }
        }
        self.observers.event(NodeEvent::RegistryDiffers { peer, difference });
    }
}

impl Entropy {
    /// Creates a deterministic source of random numbers from a seed.
    #[cfg(feature = "testkit")]
    pub(crate) fn seeded(seed: u64) -> Self {
        Self::Seeded(Mutex::new(fastrand::Rng::with_seed(seed)))
    }

    /// Returns 64 random bits. Randomness from the operating system is obtained through the keys of
    /// a `RandomState`.
    pub(crate) fn next_u64(&self) -> u64 {
        match self {
            Self::System => RandomState::new().hash_one(Instant::now()),
            Self::Seeded(rng) => rng.lock().u64(..),
        }
    }

    /// Draws a UID for a starting node, and returns the node's unique address.
    pub(crate) fn incarnation(&self, address: Address) -> UniqueAddress {
        UniqueAddress::new(address, Uid::new(self.next_u64()))
    }
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core").field("local", &self.local()).finish_non_exhaustive()
    }
}

/// The node-wide limit on waiting messages, as a multiple of the per-peer limit
/// `inbound.max_held_bytes`. Above the limit, only members may add messages.
const NODE_BACKLOG_FACTOR: u64 = 8;
