//! Shows the cluster that a node is in, and lets the node join, leave, and down members.
//!
//! [`Node::cluster`](crate::Node::cluster) gives the handle. The membership itself is a machine in
//! [`membership`](crate::membership), kept by one task of the node; the handle reads what that task
//! last published and sends it commands, so no call here waits for the network unless it says so.
//!
//! ```standalone_crate
//! use tellwire::Node;
//! use tellwire::membership::member::MemberStatus;
//! use tellwire::node::cluster::ClusterUpdate;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let ada = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
//! let bob = Node::builder("Shop").listen("tcp://127.0.0.1:0").seeds([ada.address()]).start().await?;
//!
//! let me = bob.cluster().when_up().await?;
//! assert_eq!(me.status(), MemberStatus::Up);
//! assert_eq!(bob.cluster().members().len(), 2);
//!
//! let mut updates = bob.cluster().subscribe();
//! let Some(ClusterUpdate::Snapshot { state, .. }) = updates.next().await else { panic!() };
//! assert!(state.member(&ada.unique_address()).is_some());
//! println!("{}", bob.cluster().explain().await?);
//! # Ok(()) }
//! ```

pub(crate) mod gossiper;
pub(crate) mod halves;
mod handshakes;
pub(crate) mod inbox;
pub(crate) mod leaving;
pub(crate) mod lost;
pub(crate) mod members_file;
pub(crate) mod newcomers;
pub(crate) mod one_cluster;
pub(crate) mod one_way;
pub(crate) mod redial;
pub(crate) mod removed;
pub(crate) mod search;
pub(crate) mod seeds;
pub(crate) mod seeds_file;
pub(crate) mod seeds_source;
pub(crate) mod seeker;
pub(crate) mod spellings;
mod updates;
mod view;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::{broadcast, mpsc, oneshot, watch};

#[cfg(feature = "admin")]
pub(crate) use self::search::link_error;
pub use self::updates::{ClusterUpdate, ClusterUpdates};
pub(crate) use self::view::ClusterView;
use crate::address::{Address, UniqueAddress};
use crate::diagnostic::{Code, Diagnostic};
use crate::event::OneLine;
use crate::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use crate::membership::explain::{Explanation, JoinProgress};
use crate::membership::machine::{self, Membership, Phase, RequestError};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::profile::Profile;
use crate::membership::seed_list::SeedList;
use crate::membership::settings::JoinSettings;
use crate::membership::state::ClusterState;
use crate::node::clock::now;
use crate::node::cluster::inbox::GossipInbox;
use crate::node::cluster::leaving::Duties;
use crate::node::cluster::seeds::{SeedError, SeedRules};
use crate::node::cluster::seeds_file::SeedsFile;
use crate::node::cluster::seeds_source::SeedsSource;
use crate::node::cluster::seeker::SeekerParts;
use crate::node::cluster::spellings::FoundSeeds;
use crate::node::mailbox::sink::GossipSink;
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
    own: UniqueAddress,
    rules: SeedRules,
    commands: mpsc::Sender<ClusterCommand>,
    view: watch::Receiver<ClusterView>,
    /// Counts the changes of who is a member.
    generation: Arc<AtomicU64>,
    events: broadcast::WeakSender<NumberedEvent>,
    inbox: Arc<GossipInbox>,
    /// The seeds that this node was last told to join through.
    given: watch::Sender<SeedList>,
    /// Names the source of seeds if its last answer was empty.
    empty_source: watch::Sender<Option<String>>,
    /// What this node says of itself.
    profile: Arc<Profile>,
    /// The expected time from a crash to the accusation.
    detection_time: Duration,
    /// The time from the accusation to the decision, in the smallest cluster.
    stable_after: Duration,
    /// The services that compute diagnostics from their state.
    sources: RwLock<Vec<DiagnosticSource>>,
}

type DiagnosticSource = Box<dyn Fn() -> Vec<Diagnostic> + Send + Sync>;

/// Asks the task that keeps the membership for something.
#[derive(Debug)]
pub(crate) enum ClusterCommand {
    Join {
        seeds: Vec<Address>,
        /// Whether a node without seeds takes these as an order, not as those that it begins with.
        is_for_once: bool,
        done: oneshot::Sender<Result<(), machine::JoinError>>,
    },
    /// Tells what the seeds have turned out to be.
    Seeds(FoundSeeds),
    Leave {
        duties: Duties,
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

/// An event and its place in the order.
pub(crate) type NumberedEvent = (u64, ClusterEvent);

/// What the task holds of the handle.
#[derive(Debug)]
pub(crate) struct HandleEnds {
    pub(crate) commands: mpsc::Receiver<ClusterCommand>,
    pub(crate) view: watch::Sender<ClusterView>,
    pub(crate) generation: Arc<AtomicU64>,
    pub(crate) events: broadcast::Sender<NumberedEvent>,
    pub(crate) inbox: Arc<GossipInbox>,
    pub(crate) given: watch::Sender<SeedList>,
}

/// Says that the task which keeps the membership is gone, with its node; nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node has stopped, is a client, or has a gossip sink in place of its membership")]
pub struct NoMembership;

debug_in_words!(NoMembership);

/// Why a node does not join. Nothing was sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// A seed is none; the caller's fault.
    #[error(transparent)]
    Seed(#[from] SeedError),
    /// The node is not in the state to join.
    #[error(transparent)]
    Refused(#[from] machine::JoinError),
    /// There is no membership to join with.
    #[error(transparent)]
    NoMembership(#[from] NoMembership),
}

/// Why a node does not leave, or a member is not downed. Nothing was changed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeRefused {
    /// There is no such member, or this node is none.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// There is no membership to change.
    #[error(transparent)]
    NoMembership(#[from] NoMembership),
}

/// Why a node has not come Up.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpError {
    /// The cluster does not want the node as it is; joining again needs another configuration, or
    /// other seeds.
    #[error("{by} does not let the node in: {why}")]
    Refused {
        /// The member that was asked.
        by: UniqueAddress,
        /// What is in the way.
        why: JoinRefusal,
    },
    /// None of the seeds will ever let the node in: they are nodes of another system, or of another
    /// version, or have addresses for which this node has no transport, or may only be dialled with
    /// [`allow_plaintext`](crate::node::NodeBuilder::allow_plaintext). The node goes on asking, in
    /// case others take their place.
    #[error("no seed will let this node in; {seed}: {}", OneLine(.why))]
    Misfit {
        /// One of the seeds.
        seed: Address,
        /// What it has answered.
        why: String,
    },
    /// The membership ended before the node came Up; only a new node can join again.
    #[error("the membership has ended: {0}")]
    Ended(StopCause),
    /// The node has stopped.
    #[error(transparent)]
    NoMembership(#[from] NoMembership),
}

debug_in_words!(JoinError, ChangeRefused, UpError);

impl Cluster {
    /// Makes a handle, and the ends of it for the task.
    pub(crate) fn new(
        machine: &Membership,
        profile: Profile,
        rules: SeedRules,
        settings: &Settings,
    ) -> (Self, HandleEnds) {
        let (commands, receiver) = mpsc::channel(COMMANDS);
        let view = ClusterView::new(machine.phase(), machine.state());
        let (sender, view) = watch::channel(view);
        let generation = Arc::<AtomicU64>::default();
        let inbox = Arc::new(GossipInbox::new(settings.cluster.clone()));
        let events = broadcast::Sender::new(settings.observe.stream_capacity);
        let given = watch::Sender::default();
        let ends = HandleEnds {
            given: given.clone(),
            commands: receiver,
            view: sender,
            generation: Arc::clone(&generation),
            events: events.clone(),
            inbox: Arc::clone(&inbox),
        };
        let events = events.downgrade();
        let shared = HandleShared {
            own: machine.own().clone(),
            rules,
            commands,
            view,
            generation,
            events,
            inbox,
            given,
            empty_source: watch::Sender::default(),
            profile: profile.into(),
            detection_time: machine.detection_time(),
            stable_after: machine.stable_after(),
            sources: RwLock::default(),
        };
        (Self { shared: Arc::new(shared) }, ends)
    }

    /// Returns what the task needs that finds out who the seeds are.
    pub(crate) fn seeker(
        &self,
        given: Vec<Address>,
        (file, filed): (Option<SeedsFile>, Vec<Address>),
        source: Option<SeedsSource>,
        settings: JoinSettings,
    ) -> SeekerParts {
        self.shared.given.send_replace(SeedList { begun: given, told: Vec::new() });
        let (commands, view) = (self.shared.commands.clone(), self.shared.view.clone());
        SeekerParts {
            commands,
            view,
            given: self.shared.given.subscribe(),
            file,
            filed,
            source,
            found: Vec::new(),
            empty_source: self.shared.empty_source.clone(),
            settings,
        }
    }

    /// Returns the sink for what other nodes gossip.
    pub(crate) fn sink(&self) -> Arc<dyn GossipSink> {
        Arc::clone(&self.shared) as Arc<dyn GossipSink>
    }

    /// Returns what this node says of itself, in a cluster or not.
    pub(crate) fn profile(&self) -> &Arc<Profile> {
        &self.shared.profile
    }

    /// Returns the expected time from a crash to the accusation.
    pub(crate) fn detection_time(&self) -> Duration {
        self.shared.detection_time
    }

    /// Returns how long this node may be silent before the other members may declare it dead; none
    /// if it is alone.
    pub(crate) fn time_to_be_downed(&self) -> Option<Duration> {
        let is_alone = self.state().members().len() <= 1;
        (!is_alone).then(|| self.detection_time() + self.shared.stable_after)
    }

    /// Returns for how long the others have not answered, if that is enough for them to declare
    /// this node dead, and it has stood still meanwhile: then it finds that out late.
    pub(crate) fn missed_too_long(&self) -> Option<Duration> {
        let missed = now().saturating_duration_since(self.shared.view.borrow().missed_since?);
        (missed > self.time_to_be_downed()?).then_some(missed)
    }

    /// Adds a service's diagnostics to each explanation.
    pub(crate) fn add_diagnostics(
        &self,
        source: impl Fn() -> Vec<Diagnostic> + Send + Sync + 'static,
    ) {
        self.shared.sources.write().push(Box::new(source));
    }

    /// Returns what the task last published, for other tasks of the node.
    pub(crate) fn view(&self) -> watch::Receiver<ClusterView> {
        self.shared.view.clone()
    }

    /// Returns the members that this node knows, in the order of their addresses; none before it
    /// has joined. Once its [`phase`](Self::phase) is `Stopped`, they are those that it knew last.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.state().members().to_vec()
    }

    /// Returns this node as a member, once it has joined.
    #[must_use]
    pub fn self_member(&self) -> Option<Member> {
        self.state().self_member().cloned()
    }

    /// Returns the leader as this node sees it: of those it can reach, the first in the order of
    /// addresses.
    #[must_use]
    pub fn leader(&self) -> Option<UniqueAddress> {
        self.state().leader().cloned()
    }

    /// Gives everything that this node knows of the cluster, as of one moment.
    #[must_use]
    pub fn state(&self) -> ClusterState {
        self.shared.view.borrow().state.clone()
    }

    /// Tells how far this node is in its own life as a member.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.shared.view.borrow().phase
    }

    /// Joins through these seeds: addresses, or endpoints of this node's own system, in the order
    /// that all nodes list them, written as for
    /// [`NodeBuilder::seeds`](crate::node::NodeBuilder::seeds). If the first one is this node
    /// itself and none of the others is in a cluster, it forms one.
    ///
    /// A node that is joining already, or is a member, asks these seeds besides those that it began
    /// with, in place of those of an earlier call. If it is the first of them itself and still
    /// joining, it waits for no other first seed and no former members: it forms a cluster unless a
    /// member would let it in within `join.seed_timeout`, or one of these seeds refuses it. Then it
    /// waits as before, and forms none later because of this call. However it was told, it joins
    /// only where it reaches all members that the cluster names; [`explain`](Self::explain) says
    /// whom it misses. A member forgets these seeds if one is in a cluster that is kept apart from
    /// its own.
    ///
    /// Returns when the node has begun to ask; [`when_up`](Self::when_up) waits for the rest.
    /// Cancel safe: dropped half way, the node joins or does not.
    ///
    /// # Errors
    /// [`JoinError`]; nothing was sent.
    pub async fn join<S: ToString>(
        &self,
        seeds: impl IntoIterator<Item = S>,
    ) -> Result<(), JoinError> {
        self.join_through(self.shared.rules.read(seeds)?, false).await
    }

    /// Joins as an operator says. A program names the seeds of a node that has none; an order to
    /// form a cluster is for the moment, and makes no first seed of it.
    #[cfg(feature = "admin")]
    pub(crate) async fn join_by_order(&self, seeds: &[String]) -> Result<(), JoinError> {
        let seeds = self.read_seeds(seeds)?;
        let is_for_once = seeds.first() == Some(self.shared.own.address());
        self.join_through(seeds, is_for_once).await
    }

    #[inline]
    async fn join_through(&self, seeds: Vec<Address>, is_for_once: bool) -> Result<(), JoinError> {
        let (given, begins) = (seeds.clone(), self.phase() == Phase::Idle && !is_for_once);
        self.ask(|done| ClusterCommand::Join { seeds, is_for_once, done }).await??;
        self.shared.given.send_modify(|list| {
            let part = if begins { &mut list.begun } else { &mut list.told };
            *part = given;
        });
        Ok(())
    }

    /// Leaves the cluster in order, and waits until it has let this node go; nothing is downed for
    /// it.
    ///
    /// Returns how the membership has ended: it may have been declared dead before it was let go.
    /// The node stays out all the same. It goes on, but cannot join again, and after some seconds
    /// the members talk to it no more: both take a new one. Waits as long as the members do not
    /// agree, so give it a time-out, or let [`Node::shutdown`](crate::Node::shutdown) do it. Cancel
    /// safe: a leaving that has begun goes on.
    ///
    /// # Errors
    /// [`ChangeRefused`] if the node is in no cluster.
    pub async fn leave(&self) -> Result<StopCause, ChangeRefused> {
        self.begin_leave(Duties::None).await?;
        Ok(self.when_stopped().await?)
    }

    /// Declares the members at an address dead: they are removed, and what runs there stops. There
    /// is no way back for those incarnations, so be sure that they are gone.
    ///
    /// One that still runs and is cut off hears nothing of it. Singletons wait until it would have
    /// given up by itself, but its entities may run twice. And it counts no more on this side of a
    /// partition, so that both sides may go on. The log says so at WARN, and
    /// [`down_with_warnings`](Self::down_with_warnings) to the caller.
    ///
    /// Returns when it is decided here; gossip tells the others. Cancel safe: dropped half way, it
    /// is done or not.
    ///
    /// # Errors
    /// [`ChangeRefused`]; nothing was changed.
    pub async fn down(&self, node: &Address) -> Result<(), ChangeRefused> {
        self.down_with_warnings(node).await.map(drop)
    }

    /// Does the same as [`down`](Self::down), and says what comes of it if the member still runs, a
    /// line for each thing; none if it is known to have ended. Cancel safe in the same way.
    ///
    /// # Errors
    /// [`ChangeRefused`]; nothing was changed.
    pub async fn down_with_warnings(&self, node: &Address) -> Result<Vec<String>, ChangeRefused> {
        let node = node.clone();
        Ok(self.ask(|done| ClusterCommand::Down { node, done }).await??)
    }

    /// Waits until this node is Up, and gives it as a member. Cancel safe.
    ///
    /// A node that nobody has told to join waits until somebody does.
    ///
    /// # Errors
    /// [`UpError`] if it cannot come Up any more, or the cluster has refused it.
    pub async fn when_up(&self) -> Result<Member, UpError> {
        self.when(ClusterView::up).await.unwrap_or(Err(UpError::NoMembership(NoMembership)))
    }

    /// Waits until the present membership of this node ends, because it has left, was downed, or
    /// was removed, or its cluster has given itself up for another. Cancel safe.
    ///
    /// Unless it has left, the node then [begins anew](crate::settings::WhenDowned::Rejoin) if it
    /// is not set otherwise.
    ///
    /// # Errors
    /// [`NoMembership`] if the node stopped without leaving.
    pub async fn when_stopped(&self) -> Result<StopCause, NoMembership> {
        let before = self.shared.view.borrow().endings;
        let stopped = |view: &ClusterView| match view.phase {
            Phase::Stopped(cause) => Some(cause),
            // It has begun anew since.
            _ => view.ended.filter(|_| view.endings > before),
        };
        self.when(stopped).await.ok_or(NoMembership)
    }

    /// Subscribes to what happens in the cluster from now on; the state as it is comes first.
    #[must_use]
    pub fn subscribe(&self) -> ClusterUpdates {
        ClusterUpdates::new(self.shared.view.clone(), &self.shared.events)
    }

    /// Says why things are as they are: who has not seen what, what holds up convergence, when
    /// downing will decide. Cancel safe.
    ///
    /// # Errors
    /// [`NoMembership`] when the node has stopped.
    pub async fn explain(&self) -> Result<Explanation, NoMembership> {
        let mut explanation = self.ask(|done| ClusterCommand::Explain { done }).await?;
        if matches!(&explanation.joining, Some(JoinProgress::Asking { seeds, .. }) if seeds.is_empty())
        {
            let source = self.shared.empty_source.borrow().clone();
            if let Some(source) = source {
                let message = format!("it found no seeds in {source}");
                let own = explanation.own.address().clone();
                explanation.report(Diagnostic::new(Code::SeedLookupFailed, &own, message));
            }
        }
        // That no service gets on without a cluster is no cause of its own.
        if !explanation.is_outside() {
            let sources = self.shared.sources.read();
            sources.iter().flat_map(|source| source()).for_each(|next| explanation.report(next));
        }
        Ok(explanation)
    }

    /// Reads seeds as [`join`](Self::join) does.
    #[cfg(feature = "admin")]
    pub(crate) fn read_seeds(&self, seeds: &[String]) -> Result<Vec<Address>, SeedError> {
        self.shared.rules.read(seeds)
    }

    /// Returns whether the membership of this node has ended, and it begins no other one.
    pub(crate) fn stays_out(&self) -> bool {
        let view = self.shared.view.borrow();
        matches!(view.phase, Phase::Stopped(_)) && !view.begins_anew
    }

    /// Counts the membership PDUs for which there was no room.
    pub(crate) fn dropped_pdus(&self) -> u64 {
        self.shared.inbox.dropped()
    }

    async fn begin_leave(&self, duties: Duties) -> Result<(), ChangeRefused> {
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

    /// Waits until `pick` finds what it looks for; none if the task ends before.
    async fn when<T>(&self, pick: impl Fn(&ClusterView) -> Option<T>) -> Option<T> {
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
        // A client can be no member, so it has nothing to say and takes no room.
        if !from.address().is_nowhere() {
            self.inbox.receive(from, pdu);
        }
    }

    fn is_member(&self, node: &UniqueAddress) -> bool {
        let view = self.view.borrow();
        // A node that is out knows who was there, and has no members any more.
        let is_out = matches!(view.phase, Phase::Stopped(_));
        let member = view.state.member(node).filter(|_| !is_out);
        member.is_some_and(|member| member.status() != MemberStatus::Down)
    }

    fn has_member_at(&self, address: &Address) -> bool {
        let state = self.view.borrow().state.clone();
        let mut there = state.members().iter().filter(|it| it.node().address() == address);
        there.any(|member| self.is_member(member.node()))
    }

    fn generation(&self) -> Option<u64> {
        Some(self.generation.load(Ordering::Acquire))
    }
}

debug_by!(Cluster, |it| own: it.shared.own, phase: it.phase());

/// Commands that may wait for the task; more wait for room.
const COMMANDS: usize = 16;
