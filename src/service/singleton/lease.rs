//! Singleton leases: acquiring, renewing and releasing the lease that a
//! [leased](super::SingletonBuilder::leased) singleton needs in addition to the agreement of the
//! members.

use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::lease::{Held, Holder, LeaseClient, LeaseError};
use crate::node::core::Core;

/// This node's state of a singleton's lease.
pub(super) struct SingletonLease {
    core: Arc<Core>,
    backend: LeaseClient,
    name: String,
    /// The lease holder. Each run uses a new holder, and therefore gets a higher fencing token.
    holder: Holder,
    phase: Phase,
}

enum Phase {
    Idle,
    /// Backing off after a lease failure, so that other nodes can try. The backoff lasts until the
    /// lease backend is reachable again.
    BackingOff(Pin<Box<dyn Future<Output = Result<(), LeaseError>> + Send>>),
    Acquiring(Pin<Box<dyn Future<Output = Result<Option<Held>, LeaseError>> + Send>>),
    /// The lease is held, and is renewed until the guard is dropped.
    Held {
        lost: CancellationToken,
        _renewal: DropGuard,
    },
}

/// A change in the state of the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LeaseEvent {
    /// This node has acquired the lease. `number` is the fencing token for the run.
    Acquired { number: u64 },
    /// The lease was not acquired, because another node holds it or the request failed.
    Refused { reason: String },
    /// The backend is still unavailable, possibly for a different reason.
    BackendUnavailable { reason: String },
    /// The backend is available again.
    BackendRecovered,
    /// The lease was not renewed in time, or another node has acquired it.
    Lost,
}

impl SingletonLease {
    pub(super) fn new(core: &Arc<Core>, backend: LeaseClient, singleton: &str) -> Self {
        let name = format!("run/{}/{singleton}", core.address().system());
        let holder = Holder::new(backend.clone(), &*name, &core.address().to_string());
        let core = Arc::clone(core);
        let phase = Phase::Idle;
        Self { core, backend, name, holder, phase }
    }

    /// Starts a single attempt to acquire the lease.
    pub(super) fn start_acquire(&mut self) {
        let holder = self.holder.clone();
        self.phase = Phase::Acquiring(Box::pin(async move { holder.try_acquire().await }));
    }

    /// Waits for the next lease event, or forever if `lease` is `None`. Cancel safe.
    pub(super) async fn next_event(lease: &mut Option<Self>) -> LeaseEvent {
        match lease {
            Some(lease) => lease.next().await,
            None => pending().await,
        }
    }

    /// Waits for the next lease event. Never completes in the phase `Idle`. Cancel safe.
    async fn next(&mut self) -> LeaseEvent {
        let result = match &mut self.phase {
            Phase::Idle => pending().await,
            Phase::BackingOff(backoff) => {
                if let Err(error) = backoff.await {
                    self.back_off(RETRY_DELAY);
                    return LeaseEvent::BackendUnavailable {
                        reason: request_failed_message(&error),
                    };
                }
                self.phase = Phase::Idle;
                return LeaseEvent::BackendRecovered;
            }
            Phase::Acquiring(answer) => answer.await,
            Phase::Held { lost, .. } => {
                lost.cancelled().await;
                self.back_off(BACKOFF);
                return LeaseEvent::Lost;
            }
        };
        match result {
            Ok(Some(held)) => {
                self.phase = self.hold(held);
                LeaseEvent::Acquired { number: held.token }
            }
            Ok(None) => {
                self.phase = Phase::Idle;
                LeaseEvent::Refused { reason: LEASE_UNAVAILABLE.to_owned() }
            }
            Err(error) => {
                self.back_off(BACKOFF);
                LeaseEvent::Refused { reason: request_failed_message(&error) }
            }
        }
    }

    /// Spawns a task that renews the lease independently of the singleton's task.
    fn hold(&self, held: Held) -> Phase {
        let lost = CancellationToken::new();
        let stop_renewal = CancellationToken::new();
        let stop_requested = stop_renewal.clone();
        let lost_signal = lost.clone();
        let renewal = self.holder.renew_until_lost(held);
        self.core.tasks.spawn(async move {
            tokio::select! { biased;
                () = stop_requested.cancelled() => {}
                () = renewal => lost_signal.cancel(),
            }
        });
        Phase::Held { lost, _renewal: stop_renewal.drop_guard() }
    }

    /// Returns whether the lease was lost during the run, so another node may hold it.
    pub(super) fn is_lost(&self) -> bool {
        matches!(&self.phase, Phase::Held { lost, .. } if lost.is_cancelled())
    }

    fn back_off(&mut self, delay: Duration) {
        let holder = self.holder.clone();
        self.phase = Phase::BackingOff(Box::pin(async move {
            sleep(delay).await;
            // Probe the backend first. Otherwise, this node would take the singleton from its
            // current node, only to find that it cannot acquire the lease.
            holder.release().await
        }));
    }

    /// Returns whether this node is backing off and leaves the singleton to other nodes.
    pub(super) fn is_backing_off(&self) -> bool {
        matches!(self.phase, Phase::BackingOff(_))
    }

    /// Releases the lease after a run. The next run must acquire the lease again.
    pub(super) fn end_run(&mut self) {
        let next = Holder::new(self.backend.clone(), &*self.name, &self.core.address().to_string());
        let holder = std::mem::replace(&mut self.holder, next);
        if !matches!(self.phase, Phase::Idle | Phase::BackingOff(_)) {
            self.phase = Phase::Idle;
            let last_write = self.core.tasks.final_writes.token();
            self.core.tasks.spawn(async move {
                drop(holder.release().await);
                drop(last_write);
            });
        }
    }
}

fn request_failed_message(error: &LeaseError) -> String {
    format!("failed to request the singleton's lease: {error}")
}

const LEASE_UNAVAILABLE: &str = "\
    the lease of the previous run has not expired yet, another cluster holds the lease, or the \
    database was started within the last 15 s";
/// The minimum time for which a node leaves the singleton to others after a lease failure.
const BACKOFF: Duration = Duration::from_secs(10);
/// The delay between attempts to reach the lease backend again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
