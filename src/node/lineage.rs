//! Lineage: recognizes the messages that a failed actor sends to itself.
//!
//! A message is an actor's *own* if the task that sends the message runs the actor, a descendant,
//! or a pipe of either. The reference or handle that the task uses does not matter.
//!
//! Only an actor that has failed needs the distinction, so a task has no lineage until its actor
//! first restarts. A restart ends all children and pipes, and their successors inherit the lineage.
//! Messages from before the first restart thus count as someone else's, but cannot sustain a loop.

use std::future::Future;
use std::sync::Arc;

use crate::path::ActorPath;

/// The prefix of the sender's path in the frame of an own message. Only the loopback carries the
/// prefix, and no path can begin with it.
pub(crate) const OWN_PREFIX: char = '!';

/// The full paths of the failed actors for which a task works, from the outermost to the innermost.
#[derive(Clone)]
pub(crate) struct Lineage(Arc<[ActorPath]>);

tokio::task_local! {
    static CURRENT: Lineage;
}

impl Lineage {
    /// Returns the lineage of the calling task.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Returns the lineage of the calling task, extended by the failed actor that the task runs.
    pub(crate) fn extended_by(actor: &ActorPath) -> Self {
        let above = Self::current();
        let ancestors = above.iter().flat_map(|above| above.0.iter());
        Self(ancestors.chain([actor]).cloned().collect())
    }

    /// Returns whether a message from the calling task to `target` is the target's own.
    pub(crate) fn includes(target: &ActorPath) -> bool {
        CURRENT.try_with(|lineage| lineage.0.contains(target)).unwrap_or(false)
    }

    /// Returns the failed actor that is nearest to the task.
    pub(crate) fn innermost(&self) -> Option<&ActorPath> {
        self.0.last()
    }

    /// Runs `future` with this lineage.
    pub(crate) fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self, future)
    }
}
