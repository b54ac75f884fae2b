//! Cluster membership API: inspect the cluster, join, leave, and down members.
//!
//! [`Node::cluster`](crate::Node::cluster) returns the handle. The membership protocol is a state
//! machine in [`membership`](crate::membership), driven by one task per node. The handle reads the
//! state that the task last published, and sends commands to the task. A method waits for the
//! network only if its documentation says so.
//!
//! ```standalone_crate
//! use tellwire::Node;
//! use tellwire::membership::member::MemberStatus;
//! use tellwire::node::cluster::ClusterUpdate;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let builder = || Node::builder("Shop").listen("tcp://127.0.0.1:0");
//! let ada = builder().start().await?;
//! let bob = builder().seeds([ada.address()]).start().await?;
//!
//! let member = bob.cluster().when_up().await?;
//! assert_eq!(member.status(), MemberStatus::Up);
//! assert_eq!(bob.cluster().members().len(), 2);
//!
//! let mut updates = bob.cluster().subscribe();
//! let Some(ClusterUpdate::Snapshot { state, .. }) = updates.next().await else { panic!() };
//! assert!(state.member(&ada.unique_address()).is_some());
//! println!("{}", bob.cluster().explain().await?);
//! # Ok(()) }
//! ```

pub(crate) mod address_check;
pub(crate) mod centre_record;
pub(crate) mod client_seeds;
mod database_leases;
pub(crate) mod dial_back;
pub(crate) mod directory_status;
pub(crate) mod discovery;
pub(crate) mod failover;
pub(crate) mod formation_lease;
pub(crate) mod gossiper;
mod handshakes;
pub(crate) mod inbox;
pub(crate) mod join_diagnostics;
pub(crate) mod leaving;
pub(crate) mod members_file;
pub(crate) mod quarantine;
pub(crate) mod recently_removed;
pub(crate) mod redial;
mod release;
pub(crate) mod seed_resolver;
pub(crate) mod seeds;
pub(crate) mod seeds_file;
pub(crate) mod seeds_source;
#[cfg(feature = "testkit")]
pub(crate) mod simulated_file;
pub(crate) mod succession;
pub(crate) mod tie_break;
mod updates;
mod view;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::{broadcast, mpsc, oneshot};

#[cfg(feature = "admin")]
pub(crate) use self::join_diagnostics::link_error;
pub use self::updates::{ClusterUpdate, ClusterUpdates};
pub(crate) use self::view::ClusterView;
use crate::address::{Address, UniqueAddress};
use crate::deterministic::watch;
use crate::diagnostic::{Code, Diagnostic};
use crate::event::OneLine;
use crate::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use crate::membership::explain::{Explanation, JoinProgress};
use crate::membership::machine::{self, FormationRule, Membership, Phase, RequestError};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::profile::Profile;
use crate::membership::seed_list::SeedList;
use crate::membership::settings::JoinSettings;
use crate::membership::state::ClusterState;
use crate::node::clock::now;
use crate::node::cluster::discovery::DiscoveryParts;
use crate::node::cluster::failover::FailoverHandle;
use crate::node::cluster::inbox::GossipInbox;
use crate::node::cluster::leaving::PendingWork;
use crate::node::cluster::members_file::KindFiles;
use crate::node::cluster::seed_resolver::ResolvedSeeds;
use crate::node::cluster::seeds::{SeedError, SeedRules};
use crate::node::cluster::seeds_file::SeedsFile;
use crate::node::cluster::seeds_source::SeedsSource;
use crate::node::cluster::succession::SuccessionHandle;
use crate::node::mailbox::sink::GossipSink;
use crate::roster;
use crate::settings::Settings;

/// A handle to a node's cluster membership. Returned by [`Node::cluster`](crate::Node::cluster).
///
/// Use the handle to wait until the node is a full member ([`when_up`](Self::when_up)), read the
/// member list ([`members`](Self::members), [`state`](Self::state)), follow changes
/// ([`subscribe`](Self::subscribe)) and diagnose problems ([`explain`](Self::explain)). A node with
/// [seeds](crate::NodeBuilder::seeds) joins automatically, and leaves during
/// [`Node::shutdown`](crate::Node::shutdown).
///
/// Membership spreads by gossip and is eventually consistent: the handle shows this node's view,
/// and other members may briefly see a different state. The handle is cheap to clone and does not
/// keep the node alive.
///
/// # Failures
///
/// The handle stays usable after the node has stopped: methods that read the state return the last
/// published state, and commands fail with [`NoMembership`]. Commands also fail in this way on a
/// client, and on a node with a custom gossip sink.
///
/// # Examples
///
/// ```
/// use tellwire::Node;
/// use tellwire::settings::Preset;
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let builder = || Node::builder("Shop").preset(Preset::Local).listen("tcp://127.0.0.1:0");
///     let seed = builder().start().await?;
///     let node = builder().seeds([seed.address()]).start().await?;
///
///     let cluster = node.cluster();
///     cluster.when_up().await?;
///     assert_eq!(cluster.members().len(), 2);
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Cluster {
    shared: Arc<HandleShared>,
}

struct HandleShared {
    local: UniqueAddress,
    rules: SeedRules,
    commands: mpsc::Sender<ClusterCommand>,
    view: watch::Receiver<ClusterView>,
    /// A counter that is incremented whenever the set of members changes.
    generation: Arc<AtomicU64>,
    events: broadcast::WeakSender<NumberedEvent>,
    inbox: Arc<GossipInbox>,
    failover: Arc<FailoverHandle>,
    succession: Arc<SuccessionHandle>,
    /// The seeds that this node was last given to join through.
    given_seeds: watch::Sender<SeedList>,
    /// Whether the node has been told to look for other nodes, instead of only admitting them.
    may_join_others: AtomicBool,
    is_standalone: AtomicBool,
    /// The file stores that the members file lists.
    kind_files: watch::Sender<KindFiles>,
    /// The part of `kind_files` that has been written, or `None` without a members file.
    recorded_kind_files: watch::Sender<Option<KindFiles>>,
    /// The description of the seed source, if its last lookup returned no seeds.
    empty_source: watch::Sender<Option<String>>,
    /// The profile that this node advertises.
    profile: Arc<Profile>,
    formation_rule: FormationRule,
    /// The expected time from a member's crash until the member is marked unreachable.
    detection_time: Duration,
    /// The time from marking a member unreachable until the downing decision, in the smallest
    /// cluster.
    stable_after: Duration,
    /// The services that compute diagnostics from their state.
    sources: RwLock<Vec<DiagnosticSource>>,
}

type DiagnosticSource = Box<dyn Fn() -> Vec<Diagnostic> + Send + Sync>;

/// A command for the membership task.
#[derive(Debug)]
pub(crate) enum ClusterCommand {
    Join {
        seeds: Vec<Address>,
        /// Whether a node without seeds treats `seeds` as a one-time manual join, instead of
        /// adopting them as its original seeds.
        is_one_time: bool,
        done: oneshot::Sender<Result<(), machine::JoinError>>,
    },
    /// Reports the resolved seeds.
    Seeds(ResolvedSeeds),
    /// Whether the lease backend names this node's data centre as the only one.
    SoleCentre(bool),
    Leave {
        duties: PendingWork,
        done: oneshot::Sender<Result<(), RequestError>>,
    },
    Down {
        node: Address,
        done: oneshot::Sender<Result<Vec<String>, RequestError>>,
    },
    Explain {
        done: oneshot::Sender<Explanation>,
    },
}

/// A cluster event with its sequence number.
pub(crate) type NumberedEvent = (u64, ClusterEvent);

/// The membership task's ends of the channels and state that the task shares with the handle.
#[derive(Debug)]
pub(crate) struct TaskChannels {
    pub(crate) commands: mpsc::Receiver<ClusterCommand>,
    pub(crate) view: watch::Sender<ClusterView>,
    pub(crate) generation: Arc<AtomicU64>,
    pub(crate) events: broadcast::Sender<NumberedEvent>,
    pub(crate) inbox: Arc<GossipInbox>,
    pub(crate) failover: Arc<FailoverHandle>,
    pub(crate) succession: Arc<SuccessionHandle>,
    pub(crate) given_seeds: watch::Sender<SeedList>,
}

/// The error returned when the node has no membership task. Nothing was changed.
///
/// The node has stopped, is a client, or has a custom gossip sink in place of its membership.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "membership is unavailable: the node has stopped, is a client, or uses a custom gossip sink"
)]
pub struct NoMembership;

debug_in_words!(NoMembership);

/// The error returned by `Cluster::join`. Nothing was sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The caller passed an invalid seed.
    #[error(transparent)]
    Seed(#[from] SeedError),
    /// The membership rejected the request, for example because the node is already a member.
    #[error(transparent)]
    Refused(#[from] machine::JoinError),
    /// The node has no membership task.
    #[error(transparent)]
    NoMembership(#[from] NoMembership),
}

/// The error returned when a request to leave the cluster or to down a member is refused. Nothing
/// was changed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeRefused {
    /// The target is not a member, or this node is not a member.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The node has no membership task.
    #[error(transparent)]
    NoMembership(#[from] NoMembership),
}

/// The error returned when a node fails to become `Up`.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpError {
    /// The cluster refused the node. To join, the node needs a different configuration or different
    /// seeds.
    #[error("{by} refused the join request: {why}")]
    Refused {
        /// The member that refused the node.
        by: UniqueAddress,
        /// The reason for the refusal.
        why: JoinRefusal,
    },
    /// All seeds are incompatible with the node, and will never admit it.
    ///
    /// Each seed belongs to another system, speaks another protocol version, has an address for
    /// which this node has no transport, or may be dialled only with
    /// [`allow_plaintext`](crate::node::NodeBuilder::allow_plaintext). The node keeps contacting
    /// the seeds, in case other nodes take over their addresses.
    #[error("all seeds are incompatible with this node; {seed}: {}", OneLine(.why))]
    #[doc(alias = "Incompatible")]
    Misfit {
        /// One of the incompatible seeds.
        seed: Address,
        /// The reason why the seed is incompatible.
        why: String,
    },
    /// The membership ended before the node became `Up`. Only a new node can join again.
    #[error("the membership has ended: {0}")]
    Ended(StopCause),
    /// The node has stopped.
    #[error(transparent)]
    NoMembership(#[from] NoMembership),
}

debug_in_words!(JoinError, ChangeRefused, UpError);

impl Cluster {
    /// Creates a handle, together with the channel ends for the membership task.
    pub(crate) fn new(
        machine: &Membership,
        profile: Profile,
        rules: SeedRules,
        settings: &Settings,
        failover: roster::Config,
    ) -> (Self, TaskChannels) {
        let (commands, receiver) = mpsc::channel(COMMAND_CAPACITY);
        let mut view = ClusterView::new(machine.phase(), machine.state());
        view.standing.is_barred = failover.has_backend;
        let failover = Arc::new(FailoverHandle::new(failover));
        let (sender, view) = watch::channel(view);
        let succession = Arc::new(SuccessionHandle::new(view.clone()));
        let generation = Arc::<AtomicU64>::default();
        let inbox = Arc::new(GossipInbox::new(settings.cluster.clone()));
        let events = broadcast::Sender::new(settings.observe.stream_capacity);
        let given_seeds = watch::Sender::default();
        let channels = TaskChannels {
            given_seeds: given_seeds.clone(),
            commands: receiver,
            view: sender,
            generation: Arc::clone(&generation),
            events: events.clone(),
            inbox: Arc::clone(&inbox),
            failover: Arc::clone(&failover),
            succession: Arc::clone(&succession),
        };
        let events = events.downgrade();
        let shared = HandleShared {
            local: machine.own().clone(),
            rules,
            commands,
            view,
            generation,
            events,
            inbox,
            failover,
            succession,
            given_seeds,
            may_join_others: AtomicBool::new(false),
            is_standalone: AtomicBool::new(false),
            kind_files: watch::Sender::default(),
            recorded_kind_files: watch::Sender::default(),
            empty_source: watch::Sender::default(),
            profile: profile.into(),
            formation_rule: machine.formation_rule(),
            detection_time: machine.detection_time(),
            stable_after: machine.stable_after(),
            sources: RwLock::default(),
        };
        (Self { shared: Arc::new(shared) }, channels)
    }

    /// Returns the parts that the seed discovery task needs, and records `given_seeds` as the
    /// original seeds.
    pub(crate) fn discovery_parts(
        &self,
        given_seeds: Vec<Address>,
        file: Option<SeedsFile>,
        file_seeds: Vec<Address>,
        source: Option<SeedsSource>,
        settings: JoinSettings,
    ) -> DiscoveryParts {
        self.shared.given_seeds.send_replace(SeedList { begun: given_seeds, told: Vec::new() });
        let commands = self.shared.commands.clone();
        let view = self.shared.view.clone();
        DiscoveryParts {
            commands,
            view,
            given_seeds: self.shared.given_seeds.subscribe(),
            file,
            file_seeds,
            source,
            source_seeds: Vec::new(),
            empty_source: self.shared.empty_source.clone(),
            settings,
        }
    }

    /// Returns the sink for gossip from other nodes.
    pub(crate) fn sink(&self) -> Arc<dyn GossipSink> {
        Arc::clone(&self.shared) as Arc<dyn GossipSink>
    }

    /// Returns the profile that this node advertises, whether or not the node is in a cluster.
    pub(crate) fn profile(&self) -> &Arc<Profile> {
        &self.shared.profile
    }

    /// Returns whether the node has seeds other than itself, or a source of such seeds.
    #[cfg(feature = "entities")]
    pub(crate) fn may_join_others(&self) -> bool {
        self.shared.may_join_others.load(Ordering::Relaxed)
    }

    /// Records that the node has seeds other than itself, or a source of such seeds.
    pub(crate) fn expect_others(&self) {
        self.shared.may_join_others.store(true, Ordering::Relaxed);
    }

    /// Returns whether the node has seeds other than itself, or a source of such seeds.
    pub(crate) fn expects_others(&self) -> bool {
        self.shared.may_join_others.load(Ordering::Relaxed)
    }

    /// Records that the node was built with `standalone`.
    pub(crate) fn stand_alone(&self) {
        self.shared.is_standalone.store(true, Ordering::Relaxed);
    }

    /// Returns whether the node was built with `standalone`, and so is nobody's seed until it joins
    /// a cluster.
    pub(crate) fn is_standalone(&self) -> bool {
        self.shared.is_standalone.load(Ordering::Relaxed)
    }

    /// Sets the file stores that the members file has listed at startup.
    pub(crate) fn restore_kind_files(&self, files: KindFiles) {
        self.shared.kind_files.send_replace(files);
    }

    /// Returns whether this node would forget its cluster in a restart, and so must not host
    /// singletons or entities.
    pub(crate) fn needs_members_file(&self) -> bool {
        self.shared.formation_rule == FormationRule::Unguarded
    }

    /// Returns the expected time from a member's crash until the member is marked unreachable.
    pub(crate) fn detection_time(&self) -> Duration {
        self.shared.detection_time
    }

    /// Returns how long this node can be silent before the other members may down it, or `None` if
    /// there are no other members.
    pub(crate) fn time_to_be_downed(&self) -> Option<Duration> {
        let is_alone = self.state().members().len() <= 1;
        (!is_alone).then(|| self.detection_time() + self.shared.stable_after)
    }

    /// Returns how long the other members have not answered, if the silence spans a process pause
    /// and is long enough for them to have downed this node.
    ///
    /// After a process pause, this node's own failure detector notices such a silence late.
    pub(crate) fn silence_across_pause(&self) -> Option<Duration> {
        let silence = now().saturating_duration_since(self.shared.view.borrow().silent_since?);
        (silence > self.time_to_be_downed()?).then_some(silence)
    }

    /// Adds a service's diagnostics to each explanation.
    pub(crate) fn add_diagnostics(
        &self,
        source: impl Fn() -> Vec<Diagnostic> + Send + Sync + 'static,
    ) {
        self.shared.sources.write().push(Box::new(source));
    }

    /// Returns a receiver of the views that the membership task publishes, for the node's other
    /// tasks.
    pub(crate) fn view(&self) -> watch::Receiver<ClusterView> {
        self.shared.view.clone()
    }

    /// Returns the members known to this node, ordered by address.
    ///
    /// The list is empty until the node has joined. Once the node's [`phase`](Self::phase) is
    /// `Stopped`, the list contains the last known members.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.state().members().to_vec()
    }

    /// Returns this node's own member entry, or `None` if the node has not joined.
    #[must_use]
    pub fn self_member(&self) -> Option<Member> {
        self.state().self_member().cloned()
    }

    /// Returns the leader as seen by this node.
    ///
    /// The leader is the reachable `Up` or `Leaving` member with the lowest address, or a joining
    /// member if there is no such member.
    #[must_use]
    pub fn leader(&self) -> Option<UniqueAddress> {
        self.state().leader().cloned()
    }

    /// Returns a consistent snapshot of the cluster state as known to this node.
    #[must_use]
    pub fn state(&self) -> ClusterState {
        self.shared.view.borrow().state.clone()
    }

    /// Returns the current phase of this node's membership lifecycle.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.shared.view.borrow().phase
    }

    /// Starts joining a cluster through the given seeds.
    ///
    /// Each seed is an address, or an endpoint of this node's own system, written as for
    /// [`NodeBuilder::seeds`](crate::node::NodeBuilder::seeds). All nodes should list the seeds in
    /// the same order. If the first seed is this node and none of the other seeds is in a cluster,
    /// this node forms a new cluster.
    ///
    /// The method returns as soon as the node has started to contact the seeds. Use
    /// [`when_up`](Self::when_up) to wait until the node is a full member.
    ///
    /// A node that is already joining or is a member contacts these seeds in addition to its
    /// original seeds, and in place of the seeds of an earlier call. A member forgets these seeds
    /// if one of them belongs to a cluster that is kept apart from the member's own.
    ///
    /// If a node that is still joining is itself the first of these seeds, the node stops waiting
    /// for another first seed or for former members. The node forms a cluster, unless a member
    /// offers admission within `join.seed_timeout` or one of these seeds refuses the node. In those
    /// two cases, the node waits as before, and this call does not make it form a cluster later.
    ///
    /// In all cases, the node joins a cluster only if it can reach all members that the cluster
    /// names. [`explain`](Self::explain) lists the members that cannot be reached.
    ///
    /// A node without any source of seeds takes the seeds of the first call as its original seeds.
    /// If its own address comes first, the node is then a first seed for the life of the process.
    /// `tellwire join` and `Admin::join` never make a node a first seed: they permit the node to
    /// form a cluster only once. With a lease backend, that permission lapses after 20 s without
    /// obtaining the lease.
    ///
    /// A mistyped seed in any other call is harmless, because the original seeds remain, and the
    /// next call replaces the mistyped seed. To undo a call that was made on a member by mistake,
    /// restart the member.
    ///
    /// # Errors
    ///
    /// Returns [`JoinError`] if a seed is invalid, if the node's current phase does not allow the
    /// request, or if the node has no membership task. Nothing was sent.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. If the future is dropped early, the node may start to
    /// contact the seeds without recording them for the resolution of aliases and host names.
    pub async fn join<S: ToString>(
        &self,
        seeds: impl IntoIterator<Item = S>,
    ) -> Result<(), JoinError> {
        self.join_through(self.shared.rules.parse(seeds)?, false).await
    }

    /// Joins on an operator's command.
    ///
    /// A call to `join` from the program sets the original seeds of a node that has none. In
    /// contrast, an operator's command to form a cluster applies only once, and does not make the
    /// node a first seed.
    #[cfg(feature = "admin")]
    pub(crate) async fn join_by_operator(&self, seeds: &[String]) -> Result<(), JoinError> {
        let seeds = self.parse_seeds(seeds)?;
        let is_one_time = seeds.first() == Some(self.shared.local.address());
        self.join_through(seeds, is_one_time).await
    }

    #[inline]
    async fn join_through(&self, seeds: Vec<Address>, is_one_time: bool) -> Result<(), JoinError> {
        let given_seeds = seeds.clone();
        let is_idle = self.phase() == Phase::Idle;
        let is_initial = is_idle && !is_one_time;
        if is_idle && seeds.iter().any(|seed| seed != self.shared.local.address()) {
            self.expect_others();
        }
        self.ask(|done| ClusterCommand::Join { seeds, is_one_time, done }).await??;
        self.shared.given_seeds.send_modify(|list| {
            let part = if is_initial { &mut list.begun } else { &mut list.told };
            *part = given_seeds;
        });
        Ok(())
    }

    /// Leaves the cluster gracefully, and waits until the cluster has released this node. No member
    /// is downed as a result.
    ///
    /// Returns the cause that ended the membership, because the node may be downed before it is
    /// released. In either case, the node stays out of the cluster. The node keeps running but
    /// cannot join again, and the members quarantine it after a few seconds. Start a new node to
    /// join or to communicate with the members again.
    ///
    /// The node first hands over its shared state and its entities, within `cluster.leave_timeout`,
    /// and lets its singletons finish. The method then waits for as long as the members have not
    /// converged. Apply a timeout, or leave through [`Node::shutdown`](crate::Node::shutdown)
    /// instead.
    ///
    /// A shutdown after this method does not wait for the cluster, but may take a few seconds to
    /// close broken connections. A new node may reuse the address.
    ///
    /// # Errors
    ///
    /// Returns [`ChangeRefused`] if the node is not in a cluster.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Once the node has started to leave, dropping the future does not
    /// stop the process.
    pub async fn leave(&self) -> Result<StopCause, ChangeRefused> {
        self.begin_leave(PendingWork::None).await?;
        Ok(self.when_stopped().await?)
    }

    /// Downs the members at an address: declares them dead, so that they are removed and their work
    /// stops.
    ///
    /// A downed incarnation can never return, so make sure that the members are gone. A reachable
    /// node that is downed rejoins as a new incarnation. A member that is partitioned but still
    /// running does not learn of the command. It runs until its own side decides, about 15 s after
    /// the partition with five members, with these consequences:
    ///
    /// - With an active roster, the member's singletons and entities move once its lease has
    ///   expired. Without a roster, singletons wait until the member would have downed itself,
    ///   provided that a node that received the command is still a member. Entities then do not
    ///   wait, and may run twice.
    /// - The member no longer counts on this side of the partition, but still counts on its own
    ///   side, so both sides may survive. For example, five members are split into two and three,
    ///   and you down one of the three from the smaller side. The smaller side then counts two of
    ///   four, and survives if it includes the oldest member. The larger side still counts three of
    ///   five, and survives as well.
    /// - When the partition heals, the smaller side rejoins. If the sides have downed each other
    ///   and meet within about 10 s, before the removals, all nodes rejoin.
    ///
    /// The method downs the member regardless of these risks. It returns one warning for each risk
    /// that applies, and the node logs these warnings at WARN level. The list is empty if the
    /// member is known to have stopped.
    ///
    /// The method returns once this node has made the change. Gossip informs the other members.
    ///
    /// # Errors
    ///
    /// Returns [`ChangeRefused`] if there is no member at the address, or if this node is not a
    /// member. Nothing was changed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the command takes effect either fully
    /// or not at all.
    pub async fn down(&self, node: &Address) -> Result<Vec<String>, ChangeRefused> {
        let node = node.clone();
        Ok(self.ask(|done| ClusterCommand::Down { node, done }).await??)
    }

    /// Waits until this node is `Up`, and returns the node's member entry.
    ///
    /// If the node has not been told to join a cluster, the method keeps waiting until the node is
    /// told to join.
    ///
    /// # Errors
    ///
    /// Returns [`UpError`] if the node can no longer become `Up`, or if the cluster has refused the
    /// node.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn when_up(&self) -> Result<Member, UpError> {
        self.wait_for_view(ClusterView::up_result)
            .await
            .unwrap_or(Err(UpError::NoMembership(NoMembership)))
    }

    /// Waits until this node's current membership ends, and returns the cause.
    ///
    /// A membership ends when the node leaves, is downed or is removed, or when its cluster
    /// dissolves to merge into another cluster. Unless the node has left, it then
    /// [rejoins](crate::settings::WhenDowned::Rejoin) by default.
    ///
    /// # Errors
    ///
    /// Returns [`NoMembership`] if the node stopped without leaving.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn when_stopped(&self) -> Result<StopCause, NoMembership> {
        let before = self.shared.view.borrow().endings;
        let stopped = |view: &ClusterView| match view.phase {
            Phase::Stopped(cause) => Some(cause),
            // The membership may have ended, and the node may already be rejoining.
            _ => view.ended.filter(|_| view.endings > before),
        };
        self.wait_for_view(stopped).await.ok_or(NoMembership)
    }

    /// Subscribes to cluster events. The stream starts with a snapshot of the current state.
    #[must_use]
    pub fn subscribe(&self) -> ClusterUpdates {
        ClusterUpdates::new(self.shared.view.clone(), &self.shared.events)
    }

    /// Explains the current state of the cluster: which members have not seen the latest change,
    /// what blocks convergence, and when downing will decide.
    ///
    /// # Errors
    ///
    /// Returns [`NoMembership`] if the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn explain(&self) -> Result<Explanation, NoMembership> {
        let mut explanation = self.ask(|done| ClusterCommand::Explain { done }).await?;
        let has_no_seeds = matches!(
            &explanation.joining,
            Some(JoinProgress::Asking { seeds, .. }) if seeds.is_empty()
        );
        if has_no_seeds {
            let source = self.shared.empty_source.borrow().clone();
            if let Some(source) = source {
                let message = format!("no seeds found in {source}");
                let own_address = explanation.own.address().clone();
                explanation.report(Diagnostic::new(Code::SeedLookupFailed, &own_address, message));
            }
        }
        // Outside a cluster, stalled services are only a consequence, so omit their diagnostics.
        if !explanation.is_outside() {
            let sources = self.shared.sources.read();
            for source in sources.iter() {
                for diagnostic in source() {
                    explanation.report(diagnostic);
                }
            }
        }
        Ok(explanation)
    }

    /// Parses and validates seeds in the same way as [`join`](Self::join).
    #[cfg(feature = "admin")]
    pub(crate) fn parse_seeds(&self, seeds: &[String]) -> Result<Vec<Address>, SeedError> {
        self.shared.rules.parse(seeds)
    }

    /// Returns whether this node's membership has ended and the node will not rejoin.
    pub(crate) fn will_not_rejoin(&self) -> bool {
        let view = self.shared.view.borrow();
        matches!(view.phase, Phase::Stopped(_)) && !view.will_rejoin
    }

    /// Returns the number of membership PDUs that were dropped because the inbox was full.
    pub(crate) fn dropped_pdus(&self) -> u64 {
        self.shared.inbox.dropped()
    }

    pub(crate) fn failover(&self) -> &Arc<FailoverHandle> {
        &self.shared.failover
    }

    async fn begin_leave(&self, duties: PendingWork) -> Result<(), ChangeRefused> {
        Ok(self.ask(|done| ClusterCommand::Leave { duties, done }).await??)
    }

    async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> ClusterCommand,
    ) -> Result<T, NoMembership> {
        let (done, outcome) = oneshot::channel();
        self.shared.commands.send(command(done)).await.map_err(|_| NoMembership)?;
        outcome.await.map_err(|_| NoMembership)
    }

    /// Waits until `pick` returns a value for the published view. Returns `None` if the membership
    /// task ends first.
    async fn wait_for_view<T>(&self, pick: impl Fn(&ClusterView) -> Option<T>) -> Option<T> {
        let mut view = self.shared.view.clone();
        loop {
            let found = pick(&view.borrow_and_update());
            if found.is_some() {
                return found;
            }
            view.changed().await.ok()?;
        }
    }
}

impl GossipSink for HandleShared {
    fn receive(&self, from: &UniqueAddress, pdu: &[u8]) {
        // A client cannot be a member, so drop its gossip before the gossip uses inbox capacity.
        if !from.address().is_nowhere() {
            self.inbox.receive(from, pdu);
        }
    }

    fn receive_roster(&self, from: &UniqueAddress, pdu: &[u8]) -> bool {
        // Other peers must not use the capacity of the inbox. A `Down` member still has to learn of
        // its eviction.
        let may_send = {
            let view = self.view.borrow();
            view.state.member(from).is_some_and(|member| member.profile().supports_failover())
                || view.standing.roster.as_ref().is_some_and(|roster| roster.contains(from))
        };
        may_send
            && pdu.len() <= roster::pdu::MAX_PDU_BYTES
            && self.failover.inbox.receive(from, pdu)
    }

    fn receive_succession(&self, from: &UniqueAddress, pdu: &[u8]) {
        if self.is_member(from) {
            self.succession.receive(from, pdu);
        }
    }

    fn is_member(&self, node: &UniqueAddress) -> bool {
        let view = self.view.borrow();
        // After its membership has ended, a node keeps the last member list but treats no peer as a
        // member.
        let has_stopped = matches!(view.phase, Phase::Stopped(_));
        let member = view.state.member(node).filter(|_| !has_stopped);
        member.is_some_and(|member| member.status() != MemberStatus::Down)
    }

    fn has_member_at(&self, address: &Address) -> bool {
        let state = self.view.borrow().state.clone();
        let mut at_address =
            state.members().iter().filter(|member| member.node().address() == address);
        at_address.any(|member| self.is_member(member.node()))
    }

    fn generation(&self) -> Option<u64> {
        Some(self.generation.load(Ordering::Acquire))
    }
}

debug_by!(Cluster, |cluster| own: cluster.shared.local, phase: cluster.phase());

/// The capacity of the membership task's command channel. Further senders wait for capacity.
const COMMAND_CAPACITY: usize = 16;
