//! Singleton leases: acquiring, renewing and releasing the lease that a
//! [leased](super::SingletonBuilder::leased) singleton needs in addition to the agreement of the
//! members.

use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::lease::{Held, Holder, Lease, LeaseError};
use crate::node::core::Core;

/// This node's state of a singleton's lease.
pub(super) struct Right {
    core: Arc<Core>,
    lease: Arc<dyn Lease>,
    name: String,
    /// The lease holder. Each run uses a new holder, and therefore gets a higher fencing token.
    holder: Holder,
    phase: Phase,
}

enum Phase {
    Idle,
    /// Backing off after a lease failure, so that other nodes can try. The backoff lasts until the
    /// lease backend is reachable again.
    Resting(Pin<Box<dyn Future<Output = Result<(), LeaseError>> + Send>>),
    Asking(Pin<Box<dyn Future<Output = Result<Option<Held>, LeaseError>> + Send>>),
    /// The lease is held, and is renewed until the guard is dropped.
    Held {
        lost: CancellationToken,
        _renewed: DropGuard,
    },
}

/// A change in the state of the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum News {
    /// This node has acquired the lease. `number` is the fencing token for the run.
    Taken { number: u64 },
    /// The lease was not acquired, because another node holds it or the request failed.
    Refused { why: String },
    /// The backend is still unavailable, possibly for a different reason.
    Away { why: String },
    /// The backend is available again.
    Back,
    /// The lease was not renewed in time, or another node has acquired it.
    Lost,
}

impl Right {
    pub(super) fn new(core: &Arc<Core>, lease: Arc<dyn Lease>, singleton: &str) -> Self {
        let name = format!("run/{}/{singleton}", core.address().system());
        let holder = Holder::new(Arc::clone(&lease), &*name, &core.address().to_string());
        let (core, phase) = (Arc::clone(core), Phase::Idle);
        Self { core, lease, name, holder, phase }
    }

    /// Starts a single attempt to acquire the lease.
    pub(super) fn ask(&mut self) {
        let holder = self.holder.clone();
        self.phase = Phase::Asking(Box::pin(async move { holder.ask().await }));
    }

    /// Waits for the next lease event, or forever if `right` is `None`. Cancel safe.
    pub(super) async fn news(right: &mut Option<Self>) -> News {
        match right {
            Some(right) => right.next().await,
            None => pending().await,
        }
    }

    /// Waits for the next lease event. Never completes in the phase `Idle`. Cancel safe.
    async fn next(&mut self) -> News {
        let asked = match &mut self.phase {
            Phase::Idle => pending().await,
            Phase::Resting(over) => {
                if let Err(error) = over.await {
                    self.rest(RETRY_DELAY);
                    return News::Away { why: unasked(&error) };
                }
                self.phase = Phase::Idle;
                return News::Back;
            }
            Phase::Asking(answer) => answer.await,
            Phase::Held { lost, .. } => {
                lost.cancelled().await;
                self.rest(REST);
                return News::Lost;
            }
        };
        match asked {
            Ok(Some(held)) => {
                self.phase = self.hold(held);
                News::Taken { number: held.number }
            }
            Ok(None) => {
                self.phase = Phase::Idle;
                News::Refused { why: REFUSED.to_owned() }
            }
            Err(error) => {
                self.rest(REST);
                News::Refused { why: unasked(&error) }
            }
        }
    }

    /// Spawns a task that renews the lease independently of the singleton's task.
    fn hold(&self, held: Held) -> Phase {
        let (lost, end) = (CancellationToken::new(), CancellationToken::new());
        let (ending, ended, over) = (end.clone(), lost.clone(), self.holder.lost(held));
        self.core.tasks.spawn(async move {
            tokio::select! {
                () = ending.cancelled() => {}
                () = over => ended.cancel(),
            }
        });
        Phase::Held { lost, _renewed: end.drop_guard() }
    }

    /// Returns whether the lease was lost during the run, so another node may hold it.
    pub(super) fn is_lost(&self) -> bool {
        matches!(&self.phase, Phase::Held { lost, .. } if lost.is_cancelled())
    }

    fn rest(&mut self, time: Duration) {
        let holder = self.holder.clone();
        self.phase = Phase::Resting(Box::pin(async move {
            sleep(time).await;
            // Probe the backend first. Otherwise, this node would take the singleton from its
            // current node, only to find that it cannot acquire the lease.
            holder.give_back().await
        }));
    }

    /// Returns whether this node is backing off and leaves the singleton to other nodes.
    pub(super) fn rests(&self) -> bool {
        matches!(self.phase, Phase::Resting(_))
    }

    /// Releases the lease after a run. The next run must acquire the lease again.
    pub(super) fn end_run(&mut self) {
        let next =
            Holder::new(Arc::clone(&self.lease), &*self.name, &self.core.address().to_string());
        let holder = std::mem::replace(&mut self.holder, next);
        if !matches!(self.phase, Phase::Idle | Phase::Resting(_)) {
            self.phase = Phase::Idle;
            let last_write = self.core.tasks.last_writes.token();
            self.core.tasks.spawn(async move {
                drop(holder.give_back().await);
                drop(last_write);
            });
        }
    }
}

fn unasked(error: &LeaseError) -> String {
    format!("its lease cannot be asked for: {error}")
}

const REFUSED: &str = "the lease of its last run is not over yet, or another cluster has it, or \
    the database was started within the last 15 s";
/// The minimum time for which a node leaves the singleton to others after a lease failure.
const REST: Duration = Duration::from_secs(10);
/// The delay between attempts to reach the lease backend again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
