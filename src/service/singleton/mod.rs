//! Cluster singletons: actors that run on one member at a time.
//!
//! A singleton runs on the oldest member that is on standby for it, and is reached through the
//! [group](super::group) with the same name. When that member leaves, the singleton stops there
//! before starting elsewhere. When the member fails, the singleton restarts as soon as the
//! member's [lease](crate::membership::failover::FailoverSettings) has expired. Each run has a
//! higher number than all earlier runs.
//!
//! A *run* is one instance of a singleton, from its start on a member until it stops. The times
//! below assume the default settings.
//!
//! # Graceful handover
//!
//! When a member leaves, its run handles everything that was sent to the run, including messages
//! that senders are holding back under flow control. New tells are buffered at the senders, within
//! the outbox limits, for as long as the run is draining. The run has three quarters of the
//! shutdown deadline, or of `cluster.leave_timeout` (30 s) if the node only leaves the cluster.
//! Within that time, the run also waits for the mailboxes of its descendants, and for up to 5 s for
//! piped futures.
//!
//! - If another member is unreachable, the next run may have to wait until that member returns or
//!   is downed.
//! - The outgoing run is stopped early, with a log message, if other members could start the next
//!   run. This happens when a member stops hearing the leaving node, which is then removed, or when
//!   the leaving node loses contact with half of the remaining members and downing would not keep
//!   the reachable half.
//! - If all members leave, newly started nodes join the node that is still draining and wait,
//!   provided that the draining node is a seed or in their members file.
//! - A *sender* that leaves waits for its buffered tells and its pending asks, as long as a member
//!   remains that could run the singleton. The sender waits up to 17 s of a 30 s shutdown deadline,
//!   or three quarters of `cluster.leave_timeout`. The remaining tells become dead letters. The
//!   sender does not wait for asks that begin after its actors have finished.
//!
//! # Crashes without a roster
//!
//! In a cluster without a roster, the next run waits for downing and a safety margin. The margin is
//! skipped if a new incarnation is running at the crashed node's address. If the node's data centre
//! was unreachable, the members still wait for up to 15 s.
//!
//! # Overlapping runs
//!
//! An active roster rules out the first two of these cases, and a lease backend also rules out the
//! third.
//!
//! **Process pauses.** After a pause long enough for the node to have been downed (11 s), the node
//! stops its singletons on resuming, and starts none until all members have agreed again. Shorter
//! pauses count too if the node does not hear from a majority in between: a partitioned node stops
//! its singletons when its pauses and the majority's silence add up to the same limit. Entities are
//! suspended from the same moment.
//!
//! **Manual downing.** A partitioned node that was downed manually runs until downing decides on
//! its own side. The next run waits for that decision, as long as a node that received the command
//! remains a member. However, the command can make both sides survive, and a node isolated in
//! another data centre runs until the data centres reconnect.
//!
//! **Independent clusters.** Each cluster has its own run until the clusters merge, a few seconds
//! after they meet. The same applies to a cluster that resumes from a pause beside a cluster formed
//! in the meantime. A node that changes sides during a partition can also split a cluster that has
//! no roster.

mod election;
mod lease;
mod run;
mod service;

use tokio_util::sync::CancellationToken;

use self::election::{Answer, Claim};
pub use self::run::Run;
use self::service::{SingletonConfig, Singletons};
use crate::codec::RemoteMessage;
use crate::deterministic::watch;
use crate::lease::NodeLease;
use crate::node::hooks::ServicePlan;
use crate::node::{Actor, LocalActor, Node, Peers, RegisterError, TypedActor};
use crate::path::{ActorPath, PathError};
use crate::service::group::topic::Selector;
use crate::service::takeover::Takeover;

/// A handle to a cluster singleton, an actor that runs on one member at a time, for which this node
/// is on standby.
///
/// [`SingletonBuilder::start`] returns the handle, which reports whether the singleton runs on this
/// node and can take the node off standby. Dropping the handle does not stop the singleton. To send
/// to the singleton, use the [group](Node::group) with the same name.
///
/// # Examples
///
/// ```standalone_crate
/// # use std::time::Duration;
/// # use tellwire::{Node, node::Context};
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
/// let doubler = |_run| async |number: u64, cx: &mut Context| cx.reply(&(2 * number));
/// let singleton = node.singleton::<u64, _>("doubler", doubler).start()?;
///
/// let reply: u64 = node.group("doubler").ask_any(&21_u64, Duration::from_secs(5)).await?;
/// assert_eq!(reply, 42);
///
/// singleton.stop();
/// # Ok(()) }
/// ```
///
/// # Failure behavior
///
/// Each run starts with a new actor from the factory, so the actor's state does not survive a
/// restart or a move. If the actor stops, panics or fails to start, a new run starts after one
/// second. If its node crashes, the singleton restarts on the oldest remaining standby node within
/// about a second.
///
/// The node polls the actor only while it has a lease from a majority of the members, so an old run
/// never continues after a new run has started. A request that the old run has already sent can
/// still arrive late. Use [`Run::number`] as a fencing token to protect external stores against
/// that case.
#[derive(Debug, Clone)]
pub struct Singleton {
    stop: CancellationToken,
    current_run: watch::Receiver<Option<u64>>,
}

/// A builder that configures where a singleton runs and which peers may send to it.
#[must_use = "a singleton does nothing until `start` is called"]
pub struct SingletonBuilder {
    node: Node,
    name: String,
    selector: Selector,
    from: Option<Peers>,
    is_leased: bool,
    takeover: Takeover,
    start: StartRun,
}

/// An error from putting this node on standby for a singleton. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SingletonError {
    /// This node already has a singleton with this name. This is a programming error.
    #[error("this node already has a singleton named `{name}`")]
    Taken {
        /// The name of the singleton.
        name: String,
    },
    /// The name is not a valid segment of an actor path. This is a programming error.
    #[error("the singleton's name is not a valid actor name: {0}")]
    Name(#[from] PathError),
    /// The singleton is [leased](SingletonBuilder::leased), but the node has no lease backend. This
    /// is a programming error.
    #[error(
        "the singleton `{name}` is leased, but this node has no lease backend \
         (`NodeBuilder::lease`)"
    )]
    NoLease {
        /// The name of the singleton.
        name: String,
    },
    /// The node advertises an address beyond loopback, and would forget its cluster in a restart.
    /// The singleton could then run in two clusters. This is a configuration error.
    #[error("the singleton `{name}` {NEEDS_MEMBERS_FILE}")]
    NoMembersFile {
        /// The name of the singleton.
        name: String,
    },
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

debug_in_words!(SingletonError);

/// The reason and the remedies in the errors about a missing members file.
pub(in crate::service) const NEEDS_MEMBERS_FILE: &str = "could run twice after a restart, because \
    this node would not remember its cluster on other machines; call `members_file` on every node, \
    or use a lease backend (`database` or `lease`), or call `single_node`";

/// An actor that can run as a singleton, as returned by the closure of [`Node::singleton_with`].
///
/// This trait is implemented for [`LocalActor`] and [`TypedActor`], and for the path at which an
/// adapter has registered an actor of another framework.
pub trait SingletonActor {
    /// Whether the node polls the actor itself, and can therefore suspend it.
    #[doc(hidden)]
    const IS_BUILT_IN: bool = false;

    /// Returns the handle with which the node stops the actor and observes its termination.
    ///
    /// # Errors
    ///
    /// Returns `RegisterError` if the actor does not exist.
    fn into_local(self, node: &Node) -> Result<LocalActor, RegisterError>;
}

impl SingletonActor for LocalActor {
    const IS_BUILT_IN: bool = true;

    fn into_local(self, _: &Node) -> Result<LocalActor, RegisterError> {
        Ok(self)
    }
}

impl<P> SingletonActor for TypedActor<P> {
    const IS_BUILT_IN: bool = true;

    fn into_local(self, _: &Node) -> Result<LocalActor, RegisterError> {
        Ok(self.into())
    }
}

type StartRun = Box<dyn FnMut(&Node, Run) -> Result<LocalActor, RegisterError> + Send>;

impl Node {
    /// Returns a builder for a cluster singleton. The singleton runs on the oldest member that has
    /// registered a factory under `name`.
    ///
    /// ```standalone_crate
    /// # use std::time::Duration;
    /// # use tellwire::{Node, node::Context};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
    /// let billing =
    ///     |_run| async |cents: u64, cx: &mut Context| cx.reply(&format!("bill: {cents}"));
    /// node.singleton::<u64, _>("billing", billing).start()?;
    /// let bill: String = node.group("billing").ask_any(&250_u64, Duration::from_secs(5)).await?;
    /// assert_eq!(bill, "bill: 250");
    /// # Ok(()) }
    /// ```
    ///
    /// Call this method on every node that could run the singleton. All members reach the singleton
    /// through the group `name`. Tells are buffered while the singleton is not running. If a run
    /// ends by itself, a new run starts after one second.
    pub fn singleton<M, A>(
        &self,
        name: &str,
        mut factory: impl FnMut(Run) -> A + Send + 'static,
    ) -> SingletonBuilder
    where
        M: RemoteMessage,
        A: Actor<M>,
    {
        self.singleton_with(name, move |node, run| {
            let path = run.path.clone();
            node.spawn::<M, A>(path, factory(run))
        })
    }

    /// Like `singleton`, but `start` spawns the actor itself, at the path given in the `Run`.
    ///
    /// Use this method for an actor that has a separate state, accepts several message types, or
    /// belongs to another framework.
    pub fn singleton_with<A: SingletonActor>(
        &self,
        name: &str,
        mut start: impl FnMut(&Self, Run) -> Result<A, RegisterError> + Send + 'static,
    ) -> SingletonBuilder {
        SingletonBuilder {
            node: self.clone(),
            name: name.to_owned(),
            selector: Selector::default(),
            from: None,
            is_leased: false,
            takeover: if A::IS_BUILT_IN { Takeover::Quick } else { Takeover::Slow },
            start: Box::new(move |node, run| start(node, run)?.into_local(node)),
        }
    }
}

impl SingletonBuilder {
    /// Restricts the singleton to members with this role. If called several times, a member needs
    /// all of the roles.
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.selector.roles.push(role.into());
        self
    }

    /// Restricts the singleton to this data centre. The singleton is independent of singletons with
    /// the same name in other data centres.
    pub fn data_centre(mut self, name: impl Into<String>) -> Self {
        self.selector.data_centre = Some(name.into());
        self
    }

    /// Restricts the singleton to the members that `selector` includes. Used by other services.
    #[cfg(feature = "entities")]
    pub(in crate::service) fn restrict_to(self, selector: Selector) -> Self {
        Self { selector, ..self }
    }

    /// Lets the singleton start without waiting for the lease of a failed node. Used by services
    /// whose commands carry the run number.
    #[cfg(feature = "entities")]
    pub(in crate::service) fn takes_over_immediately(self) -> Self {
        Self { takeover: Takeover::Immediate, ..self }
    }

    /// Restarts the singleton as soon as the lease of a failed node has expired. This is the
    /// default for built-in actors.
    ///
    /// The node cannot suspend an actor of another framework, and only stops delivering messages.
    /// Use this method for such an actor if it has no timers or tasks, and its handlers are brief.
    /// Use the same setting on all nodes that could run the singleton.
    pub fn takes_over_quickly(self) -> Self {
        Self { takeover: Takeover::Quick, ..self }
    }

    /// Stops the actor when its node has had no lease for 5 s, and delays the restart by 6 s. This
    /// is the default for actors of other frameworks.
    ///
    /// Use this method for a built-in actor that owns threads, or tasks that are not wrapped in
    /// [`Run::guard`]. Use the same setting on all nodes that could run the singleton.
    pub fn takes_over_slowly(self) -> Self {
        Self { takeover: Takeover::Slow, ..self }
    }

    /// Accepts messages only from `peers`. By default, any admitted node that knows the singleton's
    /// path may send to it.
    ///
    /// If the actor sets its own restriction, the actor's restriction takes precedence. Use the
    /// same setting on all nodes that could run the singleton.
    pub fn only_from(mut self, peers: Peers) -> Self {
        self.from = Some(peers);
        self
    }

    /// Requires a [lease](crate::NodeBuilder::lease) for each run, in addition to the agreement of
    /// the members.
    ///
    /// Use a lease if running twice is worse than not running at all. Even two clusters that do not
    /// know each other then run a single instance, provided that they use the same lease backend.
    /// Use the same setting on all nodes that could run the singleton.
    ///
    /// If its node cannot renew the lease, the singleton stops within 11 s, and starts elsewhere
    /// after 15 to 17 s. While the backend is unavailable, the singleton does not run, and its
    /// group soon counts as empty. After PostgreSQL restarts, the outage lasts another 15 s.
    /// [`Run::number`] is the fencing token of the lease.
    pub fn leased(mut self) -> Self {
        self.is_leased = true;
        self
    }

    /// Puts this node on standby. The node runs the singleton whenever it is the oldest eligible
    /// member on standby.
    ///
    /// # Errors
    ///
    /// Returns `SingletonError` if the name is invalid or already in use on this node, if a
    /// required lease backend or [members file](crate::NodeBuilder::members_file) is missing, or if
    /// the node has stopped. Nothing was started.
    pub fn start(self) -> Result<Singleton, SingletonError> {
        let Self { node, name, selector, from, is_leased, takeover, start } = self;
        let path = "/singleton".parse::<ActorPath>()?.child(&name)?;
        let singletons: std::sync::Arc<Singletons> =
            node.core().slots.get().ok_or(SingletonError::Stopped)?;
        let lease = node.core().slots.get::<NodeLease>().filter(|_| is_leased);
        if is_leased && lease.is_none() {
            return Err(SingletonError::NoLease { name });
        }
        let stop = CancellationToken::new();
        let (sender, current_run) = watch::channel(None);
        let core = std::sync::Arc::clone(node.core());
        let node = node.downgrade();
        let config = SingletonConfig {
            node,
            name,
            path,
            selector,
            from,
            takeover,
            start,
            stop: stop.clone(),
            current_run: sender,
        };
        singletons.start(&core, config, lease)?;
        Ok(Singleton { stop, current_run })
    }
}

impl Singleton {
    /// Returns the run number if the singleton is running on this node.
    #[must_use]
    pub fn local_run(&self) -> Option<u64> {
        *self.current_run.borrow()
    }

    /// Waits until this node has left standby after [`stop`](Self::stop).
    #[cfg(feature = "entities")]
    pub(in crate::service) async fn wait_until_stopped(mut self) {
        while self.current_run.changed().await.is_ok() {}
    }

    /// Takes this node off standby. If the singleton is running on this node, the actor drains its
    /// mailbox and the singleton moves to another standby node.
    pub fn stop(&self) {
        self.stop.cancel();
    }
}

/// Records why the actor at `path` failed to start, if the actor is a singleton.
#[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
pub(crate) fn record_start_failure(
    core: &crate::node::core::Core,
    path: &ActorPath,
    reason: String,
) {
    if let Some(singletons) = core.slots.get::<Singletons>() {
        singletons.record_start_failure(path, reason);
    }
}

/// Returns the reason why a singleton is not running, if this node is on standby and knows a
/// specific cause.
#[cfg(feature = "entities")]
pub(crate) fn not_running_reason(
    core: &crate::node::core::Core,
    name: &str,
) -> Option<crate::diagnostic::Diagnostic> {
    let diagnostic = core.slots.get::<Singletons>()?.diagnostic(name)?;
    (diagnostic.code != crate::diagnostic::Code::SingletonNotRunning).then_some(diagnostic)
}

debug_by!(SingletonBuilder, |builder| builder.name);

/// The service definition.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(service::SERVICE_PATH),
    codecs: codecs![Claim, Answer],
    allowed_senders: Peers::Members,
    start: service::start,
};
