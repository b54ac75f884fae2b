//! The core of a node: the state that all its tasks share.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::address::{Address, Endpoint, Uid, UniqueAddress};
use crate::association::control::Identity;
use crate::codec::{CodecEntry, CodecRegistry};
use crate::diagnostic::{Code, Diagnostic, deduplicate};
use crate::event::{NodeEvent, OneLine, RegistryDifference, SchemaMismatch};
use crate::logging::Throttle;
use crate::node::clock::{WallClock, now};
use crate::node::diagnostics::Registry;
use crate::node::losses::Losses;
use crate::node::mailbox::WhenFull;
use crate::node::mailbox::backlog::{self, Backlog};
use crate::node::mailbox::directory::{Directory, Life, RegisterError, Registered};
use crate::node::mailbox::peers::Peers;
use crate::node::mailbox::route::{Acceptor, Grant};
use crate::node::mailbox::sink::{DeliverError, GossipSink, RemoteMessageSink};
use crate::node::observers::Observers;
use crate::node::peer::table::PeerTable;
use crate::node::peer::{Peer, recv_window};
use crate::node::schedule::timer_slack::TimerSlack;
use crate::node::slots::Slots;
use crate::node::tasks::Tasks;
use crate::path::ActorPath;
use crate::secret::SharedSecret;
use crate::settings::Settings;
use crate::transport::{Plaintext, Privacy, Transport};

/// The state that all tasks of a node share.
pub(crate) struct Core {
    pub(crate) identity: Identity,
    /// The uid of this node, which another one follows when the node begins anew.
    uid: AtomicU64,
    /// The endpoints that the node listens on, which may differ from the address that it
    /// advertises.
    pub(crate) bound: Vec<Endpoint>,
    pub(crate) settings: Settings,
    /// Whether frames travel compressed where the peer wants that too.
    #[cfg(feature = "lz4")]
    pub(crate) packs: bool,
    /// What peers have to know to be let in.
    pub(crate) secret: Option<SharedSecret>,
    pub(crate) registry: CodecRegistry,
    pub(crate) transports: HashMap<&'static str, Arc<dyn Transport>>,
    /// Whom this node may dial without encryption.
    pub(crate) plaintext: Plaintext,
    pub(crate) directory: Directory,
    pub(crate) slots: Slots,
    /// The user's sink, which gets the tells instead of the directory.
    pub(crate) sink: Option<Arc<dyn RemoteMessageSink>>,
    /// The sink for gossip: this node's membership, or the user's own.
    pub(crate) gossip: Arc<dyn GossipSink>,
    pub(crate) observers: Arc<Observers>,
    pub(crate) losses: Losses,
    pub(crate) entropy: Entropy,
    pub(crate) clock: WallClock,
    /// The common grid of times that timers of idle links are rounded up to, so that many fire
    /// together.
    pub(crate) timer_slack: TimerSlack,
    /// The rate limit of log lines that peers can cause.
    pub(crate) log: Throttle,
    pub(crate) peers: PeerTable,
    pub(crate) tasks: Tasks,
}

/// The source of a node's random numbers.
#[derive(Debug)]
pub(crate) enum Entropy {
    /// The operating system.
    System,
    /// A generator with a fixed seed, so that a test can be repeated.
    #[cfg_attr(not(feature = "testkit"), expect(dead_code, reason = "tests alone have seeds"))]
    Seeded(Mutex<fastrand::Rng>),
}

/// The parts that the builder makes a core of.
pub(crate) struct CoreParts {
    pub(crate) identity: Identity,
    pub(crate) bound: Vec<Endpoint>,
    pub(crate) entropy: Entropy,
    pub(crate) clock: WallClock,
    pub(crate) settings: Settings,
    pub(crate) secret: Option<SharedSecret>,
    #[cfg(feature = "lz4")]
    pub(crate) packs: bool,
    pub(crate) registry: CodecRegistry,
    pub(crate) transports: HashMap<&'static str, Arc<dyn Transport>>,
    pub(crate) plaintext: Plaintext,
    pub(crate) sink: Option<Arc<dyn RemoteMessageSink>>,
    pub(crate) gossip: Arc<dyn GossipSink>,
}

impl Core {
    /// Makes the core and this node's own peer; must run inside a tokio runtime.
    pub(crate) fn new(parts: CoreParts, runtime: Handle) -> Arc<Self> {
        let address = parts.identity.local.address().clone();
        let own = Peer::new(address.clone(), &parts.settings, None, parts.entropy.draw());
        let observers = Arc::new(Observers::new(address, &parts.settings.observe));
        let directory = Directory::default();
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
            secret: parts.secret,
            #[cfg(feature = "lz4")]
            packs: parts.packs,
            registry: parts.registry,
            transports: parts.transports,
            plaintext: parts.plaintext,
            directory,
            slots: Slots::default(),
            sink: parts.sink,
            gossip: parts.gossip,
            peers: PeerTable::new(own),
            tasks: Tasks::new(runtime),
        })
    }

    pub(crate) fn address(&self) -> &Address {
        self.identity.local.address()
    }

    /// Returns who can read what goes by a scheme; none if this node has no transport for it.
    pub(crate) fn privacy(&self, scheme: &str) -> Option<Privacy> {
        self.transports.get(scheme).map(|transport| transport.privacy())
    }

    /// Returns which incarnation of this node is the present one.
    pub(crate) fn local(&self) -> UniqueAddress {
        UniqueAddress::new(self.address().clone(), Uid::new(self.uid.load(Ordering::Acquire)))
    }

    /// Returns what this node tells of itself in each handshake.
    pub(crate) fn identity(&self) -> Identity {
        Identity { local: self.local(), ..self.identity.clone() }
    }

    /// Begins anew with another uid, as if the process had restarted, but with its actors and what
    /// waits for the peers; returns it once no link of the former one is left.
    pub(crate) async fn renew(&self) -> UniqueAddress {
        self.uid.store(self.entropy.draw(), Ordering::Release);
        // Peers that are made from here on have the new identity already.
        for peer in self.peers.remote() {
            peer.renew(self.identity()).await;
        }
        self.local()
    }

    pub(crate) fn diagnostics(&self) -> &Registry {
        &self.observers.diagnostics
    }

    /// Returns the problems that the transports have with this node's certificate.
    pub(crate) fn certificate_problems(&self) -> Vec<Diagnostic> {
        // Transports that share a certificate report the same problems.
        deduplicate(self.transports.values().flat_map(|next| next.diagnostics(self.address())))
    }

    /// Updates the registry with the problems of the certificate, and publishes the new ones.
    pub(crate) fn check_certificates(&self) {
        let own = self.address().into();
        for problem in
            self.diagnostics().set(Code::NodeCertificate, &own, self.certificate_problems())
        {
            self.observers.publish_event(NodeEvent::Certificate { why: problem.message });
        }
    }

    /// Says why a node that this one dials takes it for a client, if so.
    pub(crate) fn why_no_member(&self, to: &Address) -> Option<String> {
        self.transports.get(to.scheme())?.why_no_member()
    }

    /// Registers a local path for the message types that `acceptors` take.
    pub(crate) fn register(
        &self,
        path: &ActorPath,
        acceptors: Vec<Box<dyn Acceptor>>,
        when_full: WhenFull,
        from: Option<Peers>,
    ) -> Result<(Arc<Registered>, Arc<Life>), RegisterError> {
        if self.tasks.closing.is_cancelled() || self.directory.has_ended() {
            return Err(RegisterError::Stopped);
        }
        if self.sink.is_some() {
            return Err(RegisterError::Sink);
        }
        if acceptors.is_empty() {
            return Err(RegisterError::AcceptsNothing);
        }
        let backlog = match when_full {
            WhenFull::HoldBack => Some(Backlog::new(recv_window::window(&self.settings.inbound))),
            WhenFull::Refuse => None,
        };
        self.directory.insert(path, acceptors, backlog, from)
    }

    /// Finds the codec entry of a message to a local path.
    pub(crate) fn codec(&self, local: &str, wire_name: &str) -> Option<&'static CodecEntry> {
        self.registry.find(wire_name).or_else(|| self.directory.entry(local, wire_name))
    }

    /// Makes a route to an actor, or a service, for the messages of one type that a peer sends.
    ///
    /// Decides who may say what, for all of them: a service declares it beside its messages, and an
    /// actor by its registration.
    pub(crate) fn route(
        &self,
        local: &str,
        codec: Option<&'static CodecEntry>,
        peer: &Arc<Peer>,
    ) -> Result<Grant, DeliverError> {
        let (directory, observers) = (&self.directory, &self.observers);
        let service =
            codec.and_then(|codec| directory.service_route(local, codec, observers, peer));
        let is_of_actor = service.is_none();
        let route = match service {
            Some(route) => route,
            None => directory.route(local, codec, observers, peer)?,
        };
        let of_type = codec.and_then(|codec| directory.services().speakers(codec));
        let of_actor = route.registered().from().filter(|_| is_of_actor);
        let mut is_limited = false;
        for peers in of_type.into_iter().chain(of_actor).filter(|it| **it != Peers::Any) {
            peers.check(peer, &*self.gossip)?;
            is_limited = true;
        }
        Ok(Grant { route, is_limited })
    }

    /// Returns whether a node is one of these peers at the moment: for what is said in a message,
    /// and [`route`](Self::route) does not see.
    pub(crate) fn is_among(&self, peers: &Peers, node: &Address) -> bool {
        self.peers.view(node, |peer| peers.check(peer, &*self.gossip).is_ok()).unwrap_or(false)
    }

    /// Limits the number of tells that a peer reports as refused to what it can have received. A
    /// member may also have tells that were sent to another member, and have moved with a shard.
    #[cold]
    pub(crate) fn plausible_refusals(&self, peer: &Peer, reported: u64) -> u64 {
        let sent = peer.outbox.counts().tells;
        if reported <= sent || Peers::Members.check(peer, &*self.gossip).is_err() {
            return reported.min(sent);
        }
        reported.min(self.peers.tells_sent())
    }

    /// Returns whether a node is kept out of the cluster, though it may be a member.
    pub(crate) fn keeps_out(&self, node: &Address) -> bool {
        self.peers.view(node, |peer| peer.view().is_outsider()).unwrap_or(false)
    }

    /// Returns whether the members are still those of a generation.
    pub(crate) fn is_present(&self, generation: Option<u64>) -> bool {
        generation.is_some() && generation == self.gossip.generation()
    }

    /// Ends the registration at a local path; returns whether there was one.
    pub(crate) fn unregister(&self, local: &str) -> bool {
        let removed = self.directory.remove(local);
        removed.inspect(|registered| self.abandon(registered)).is_some()
    }

    /// Ends this registration, but not a later one at the same path.
    pub(crate) fn unregister_exactly(&self, registered: &Arc<Registered>) {
        self.directory.remove_registered(registered);
        self.abandon(registered);
    }

    /// Ends every registration, for good: who starts an actor again whenever it stops is refused.
    pub(crate) fn unregister_all(&self) {
        self.directory.end();
        // One by one: dropping a mailbox may run code that comes back here.
        for local in self.directory.paths() {
            self.unregister(&local);
        }
    }

    /// Returns whether the node as a whole has room for more waiting messages of a peer. Such
    /// messages outlast their sender, and each new client comes with new credit.
    pub(crate) fn may_hold_more(&self, peer: &Peer) -> bool {
        let most = (self.settings.inbound.max_held_bytes as u64).saturating_mul(PEERS_IN_ALL);
        self.observers.counters.held.load(Ordering::Relaxed) < most
            || Peers::Members.check(peer, &*self.gossip).is_ok()
    }

    /// Turns the backlog of an ended registration into dead letters.
    fn abandon(&self, registered: &Registered) {
        if let Some(backlog) = registered.backlog() {
            backlog::abandon(&self.observers, registered, backlog.end());
        }
    }

    /// Reports that a peer's codec registry differs from this node's.
    pub(crate) fn registry_differs(&self, peer: UniqueAddress, difference: RegistryDifference) {
        if !difference.mismatches.is_empty() {
            if let Some(held_back) = self.log.admit() {
                let all = difference.mismatches.iter().map(SchemaMismatch::to_string);
                let mismatches = OneLine(all.collect::<Vec<_>>().join("; "));
                tracing::warn!(%peer, %mismatches, held_back, "messages with different schemas are refused");
            }
        }
        self.observers.event(NodeEvent::RegistryDiffers { peer, difference });
    }
}

impl Entropy {
    /// Returns random numbers that a seed determines.
    #[cfg(feature = "testkit")]
    pub(crate) fn seeded(seed: u64) -> Self {
        Self::Seeded(Mutex::new(fastrand::Rng::with_seed(seed)))
    }

    /// Draws 64 random bits; those of the operating system come through the keys of a hasher.
    pub(crate) fn draw(&self) -> u64 {
        match self {
            Self::System => RandomState::new().hash_one(Instant::now()),
            Self::Seeded(rng) => rng.lock().u64(..),
        }
    }

    /// Draws a uid for a starting node and returns its unique address.
    pub(crate) fn incarnation(&self, address: Address) -> UniqueAddress {
        UniqueAddress::new(address, Uid::new(self.draw()))
    }
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core").field("local", &self.local()).finish_non_exhaustive()
    }
}

/// The waiting messages of all peers above which only members may add more, as a multiple of the
/// limit for one peer.
const PEERS_IN_ALL: u64 = 8;
