//! A run of a singleton, as passed to its factory.

use std::fmt;
use std::future::Future;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::node::gate::{Gate, Pass};
use crate::path::ActorPath;

/// A single run of a singleton, from the start of its actor to the stop.
#[derive(Clone)]
#[non_exhaustive]
pub struct Run {
    /// The run number: a fencing token that is higher than the numbers of all earlier runs.
    ///
    /// An external store can reject writes with a lower number than the highest it has seen. Such
    /// writes come from a paused process that has not yet noticed that it was replaced.
    ///
    /// The number is the time of the claim in milliseconds since the Unix epoch, or higher if the
    /// members remember a higher number. For unique identifiers, pair the number with a counter
    /// instead of adding the two, because the sum can reach the next run's number.
    ///
    /// - If all members were down at once, the next number comes from the clock alone. The number
    ///   is lower than before if the clocks were ahead earlier or are behind now. In that case,
    ///   reset the highest number that your database has recorded.
    /// - When clusters merge, the joining nodes bring their numbers along. If all nodes of the
    ///   other cluster stop before joining, an older surviving run restarts with a higher number
    ///   once the other cluster falls silent, provided that a member with the singleton has met the
    ///   other cluster. Otherwise, or if the other cluster has restarted its run in the meantime,
    ///   restart the hosting node to get a higher number.
    /// - Independent clusters that start a run in the same millisecond get the same number.
    pub number: u64,
    /// The path at which the actor must be started.
    pub path: ActorPath,
    pub(super) scope: RunScope,
}

/// The conditions under which the work of a run may be polled.
#[derive(Clone)]
pub(super) struct RunScope {
    pub(super) gate: Arc<Gate>,
    pub(super) pass: Pass,
    pub(super) ended: CancellationToken,
}

impl Run {
    /// Ties a future to this run, like the run's actor: the future is suspended while the node has
    /// no lease, and is dropped when the run ends.
    ///
    /// Returns the future's output, or `None` if the run has ended first. Wrap each task that a
    /// singleton spawns, so that the task cannot overlap with the next run.
    ///
    /// ```standalone_crate
    /// # use std::time::Duration;
    /// # use tellwire::{Node, node::Context};
    /// # async fn send_invoices() {}
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
    /// let billing = node.singleton::<(), _>("billing", |run| {
    ///     tokio::spawn(run.guard(async {
    ///         loop {
    ///             send_invoices().await;
    ///             tokio::time::sleep(Duration::from_secs(60)).await;
    ///         }
    ///     }));
    ///     async |(): (), _: &mut Context| {}
    /// });
    /// billing.start()?;
    /// # Ok(()) }
    /// ```
    pub fn guard<F: Future>(&self, future: F) -> impl Future<Output = Option<F::Output>> + use<F> {
        let RunScope { gate, pass, ended } = self.scope.clone();
        async move {
            tokio::select! { biased;
                () = ended.cancelled() => None,
                output = gate.guard_with(pass, future) => Some(output),
            }
        }
    }
}

impl PartialEq for Run {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number && self.path == other.path
    }
}

impl Eq for Run {}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("number", &self.number).field("path", &self.path).finish()
    }
}

// A panic cannot leave the gate inconsistent, and programs may rely on these traits.
impl std::panic::UnwindSafe for RunScope {}
impl std::panic::RefUnwindSafe for RunScope {}
