//! Singletons: actors of which one runs in the whole cluster.
//!
//! It runs on the oldest member that would run it, and is found as the [group](super::group) of its
//! name. When that member leaves, it has stopped there before it starts elsewhere; when the member
//! is declared dead, it starts after the time that a living one may need to notice that. Each run
//! has a higher number than all before.

mod claim;
mod right;
mod service;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::claim::{Answer, Claim};
use self::service::{Plan, Singletons};
use crate::codec::RemoteMessage;
use crate::lease::OfNode;
use crate::node::door::ServicePlan;
use crate::node::{Actor, LocalActor, Node, Peers, RegisterError};
use crate::path::{ActorPath, PathError};
use crate::service::group::topic::Selector;

/// A singleton that this node would run.
#[derive(Debug, Clone)]
pub struct Singleton {
    stop: CancellationToken,
    runs: watch::Receiver<Option<u64>>,
}

/// Gathers who runs a singleton.
#[must_use = "it begins with `start`"]
pub struct SingletonBuilder {
    node: Node,
    name: String,
    selector: Selector,
    from: Option<Peers>,
    is_leased: bool,
    start: StartRun,
}

/// One run of a singleton.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Run {
    /// Its number, higher than those of all runs before: a fencing token. Who stores something for
    /// the singleton can refuse what comes with a lower number than the highest it has seen: that
    /// is from a process which was paused, and has not noticed yet that another one has its place.
    ///
    /// It is the time of the start in milliseconds since 1970, or higher. Members remember the last
    /// one; if all were down at once and their clocks were set back, it may be lower.
    pub number: u64,
    /// The path to start the actor at.
    pub path: ActorPath,
}

/// Why this node does not stand by to run a singleton. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SingletonError {
    /// This node has a factory of that name already; the caller's fault.
    #[error("this node has a singleton `{name}` already")]
    Taken {
        /// The name.
        name: String,
    },
    /// The name cannot be the last part of a path; the caller's fault.
    #[error("the name of the singleton is no name of an actor: {0}")]
    Name(#[from] PathError),
    /// It is to be [leased](SingletonBuilder::leased), and the node has no lease; the caller's
    /// fault.
    #[error("the singleton `{name}` is leased, and its node has no lease (`NodeBuilder::lease`)")]
    NoLease {
        /// The name.
        name: String,
    },
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

debug_in_words!(SingletonError);

/// An actor that runs as a singleton: what the closure of [`Node::singleton_with`] returns.
///
/// That is a [`LocalActor`], or the path at which an adapter has registered an actor of another
/// framework.
pub trait SingletonActor {
    /// Returns the handle by which the node stops the actor, and learns of its end.
    ///
    /// # Errors
    /// [`RegisterError`]: there is no such actor.
    fn into_local(self, node: &Node) -> Result<LocalActor, RegisterError>;
}

impl SingletonActor for LocalActor {
    fn into_local(self, _: &Node) -> Result<LocalActor, RegisterError> {
        Ok(self)
    }
}

type StartRun = Box<dyn FnMut(&Node, Run) -> Result<LocalActor, RegisterError> + Send>;

impl Node {
    /// Begins an actor of which one runs in the whole cluster, on the oldest member that has such a
    /// factory.
    ///
    /// ```standalone_crate
    /// # use std::time::Duration;
    /// # use tellwire::{Node, node::Context};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
    /// # node.cluster().join([node.address()]).await?;
    /// let billing = |_run| async |cents: u64, cx: &mut Context| cx.reply(&format!("bill: {cents}"));
    /// node.singleton::<u64, _>("billing", billing).start()?;
    /// let bill: String = node.group("billing").ask_any(&250_u64, Duration::from_secs(5)).await?;
    /// assert_eq!(bill, "bill: 250");
    /// # Ok(()) }
    /// ```
    ///
    /// All nodes that could run it call this, and each other member finds it by its group. Tells
    /// wait while it runs nowhere. A run that ends by itself is followed by another one after a
    /// second.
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

    /// The same for an actor that you start yourself, at the path of the run: one that keeps a
    /// state beside a closure, takes several types of messages, or is of another framework.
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
            start: Box::new(move |node, run| start(node, run)?.into_local(node)),
        }
    }
}

impl SingletonBuilder {
    /// Has it run on members with this role only; called twice, on those with both.
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.selector.roles.push(role.into());
        self
    }

    /// Has one run in this data centre, whatever runs in others.
    pub fn data_centre(mut self, name: impl Into<String>) -> Self {
        self.selector.data_centre = Some(name.into());
        self
    }

    /// Has it run on the members that a service means.
    #[cfg(feature = "entities")]
    pub(in crate::service) fn among(self, selector: Selector) -> Self {
        Self { selector, ..self }
    }

    /// Refuses the messages of all other peers, wherever they have its path from: each node that
    /// was let in may send to it otherwise. An actor that says so itself goes by that.
    ///
    /// All nodes that could run it should do the same.
    pub fn only_from(mut self, peers: Peers) -> Self {
        self.from = Some(peers);
        self
    }

    /// Has it run only with a [lease](crate::NodeBuilder::lease), beside the answers of the
    /// members: for work that must not be done twice, rather than go on. So two clusters that do
    /// not know each other, but use the same engine, have one between them. All nodes that could
    /// run it should do the same.
    ///
    /// It stops within 11 s when its node cannot renew the lease, and runs elsewhere after 15 to 17
    /// s. While the engine is away, it runs nowhere. [`Run::number`] is that of the lease.
    pub fn leased(mut self) -> Self {
        self.is_leased = true;
        self
    }

    /// Has this node stand by, and run it when its turn comes.
    ///
    /// # Errors
    /// [`SingletonError`]: nothing was started.
    pub fn start(self) -> Result<Singleton, SingletonError> {
        let Self { node, name, selector, from, is_leased, start } = self;
        let path = "/singleton".parse::<ActorPath>()?.child(&name)?;
        let singletons: std::sync::Arc<Singletons> =
            node.core().slots.get().ok_or(SingletonError::Stopped)?;
        let lease = node.core().slots.get::<OfNode>().filter(|_| is_leased);
        if is_leased && lease.is_none() {
            return Err(SingletonError::NoLease { name });
        }
        let (stop, (sender, runs)) = (CancellationToken::new(), watch::channel(None));
        let (node, core) = (node.downgrade(), std::sync::Arc::clone(node.core()));
        let plan =
            Plan { node, name, path, selector, from, start, stop: stop.clone(), runs: sender };
        singletons.start(&core, plan, lease)?;
        Ok(Singleton { stop, runs })
    }
}

impl Singleton {
    /// Returns the number of the run, if it runs on this node.
    #[must_use]
    pub fn runs_here(&self) -> Option<u64> {
        *self.runs.borrow()
    }

    /// Waits until this node stands by no more, after [`stop`](Self::stop).
    #[cfg(feature = "entities")]
    pub(in crate::service) async fn ended(mut self) {
        while self.runs.changed().await.is_ok() {}
    }

    /// Has this node stand by no more. If it runs here, it finishes what it has, and starts
    /// elsewhere.
    pub fn stop(&self) {
        self.stop.cancel();
    }
}

/// Notes why the actor at a path has not started, if that is a singleton's.
#[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
pub(crate) fn note_failure(core: &crate::node::core::Core, path: &ActorPath, why: String) {
    if let Some(singletons) = core.slots.get::<Singletons>() {
        singletons.note_failure(path, why);
    }
}

/// Says why a singleton runs nowhere, if this node stands by for it and knows.
#[cfg(feature = "entities")]
pub(crate) fn why_nowhere(
    core: &crate::node::core::Core,
    name: &str,
) -> Option<crate::diagnostic::Diagnostic> {
    let problem = core.slots.get::<Singletons>()?.problem(name)?;
    (problem.code != crate::diagnostic::Code::SingletonNotRunning).then_some(problem)
}

debug_by!(SingletonBuilder, |it| it.name);

/// The service, as nodes start it.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(service::SERVICE_PATH),
    codecs: codecs![Claim, Answer],
    from: Peers::Members,
    start: service::start,
};
