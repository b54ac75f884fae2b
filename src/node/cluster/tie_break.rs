//! Lease-based tie-break, which decides the surviving half when a cluster splits evenly.
//!
//! The membership state machine schedules the request, and decides according to the result. Without
//! a result, the machine decides nothing, and the request is retried.

use std::sync::Arc;
use std::time::Instant;

use tokio::task::JoinSet;

use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::lease::{Holder, LeaseClient, LeaseError, NodeLease, RETRY_INTERVAL};
use crate::membership::downing::Halves;
use crate::membership::machine::Membership;
use crate::node::clock::now;
use crate::node::cluster::succession::SuccessionHandle;
use crate::node::core::Core;

/// Requests the tie-break lease on behalf of the state machine.
pub(crate) struct TieBreaker {
    lease: Option<LeaseClient>,
    succession: Arc<SuccessionHandle>,
    requests: JoinSet<(Halves, Result<bool, LeaseError>)>,
    /// The end of the backoff after a failed attempt.
    backoff_until: Option<Instant>,
    /// Whether a diagnostic is active for a failed attempt.
    has_failed: bool,
}

impl TieBreaker {
    pub(crate) fn new(core: &Core, succession: Arc<SuccessionHandle>) -> Self {
        let lease = core.slots.get::<NodeLease>().map(|node_lease| node_lease.0.clone());
        Self { lease, succession, requests: JoinSet::new(), backoff_until: None, has_failed: false }
    }

    /// Returns the time of the next lease request, if a request is needed.
    pub(crate) fn poll_timeout(&self, machine: &Membership) -> Option<Instant> {
        let (due, _) = machine.poll_halves().filter(|_| self.can_request())?;
        Some(self.backoff_until.map_or(due, |until| due.max(until)))
    }

    fn can_request(&self) -> bool {
        self.lease.is_some() && self.requests.is_empty()
    }

    /// Starts a lease request if a request is due, and releases leases that are no longer needed.
    pub(crate) fn poll(&mut self, core: &Arc<Core>, machine: &mut Membership) {
        let Some(lease) = &self.lease else { return };
        if let Some(whole) = machine.poll_whole() {
            core.tasks.spawn(release_all(lease.clone(), whole));
        }
        if machine.poll_halves().is_none() && std::mem::take(&mut self.has_failed) {
            core.diagnostics().clear(Code::ClusterTieUnresolved, Subject::cluster());
        }
        if self.poll_timeout(machine).is_some_and(|due| due <= now()) {
            if let Some((_, halves)) = machine.poll_halves() {
                let succession = Arc::clone(&self.succession);
                let request = acquire_all(Arc::clone(core), succession, halves.clone());
                core.tasks.spawn_in(&mut self.requests, request);
            }
        }
    }

    /// Waits for the next result. Returns whether this half survives, or `None` if the request
    /// failed. This method is cancel safe.
    pub(crate) async fn next_result(&mut self, core: &Core) -> Option<(Halves, bool)> {
        match self.requests.join_next().await {
            Some(Ok((halves, Ok(won)))) => {
                tracing::warn!(won, "cluster split evenly; resolved by lease");
                Some((halves, won))
            }
            Some(Ok((_, Err(error)))) => {
                let message = "the cluster is split evenly, and the lease that breaks the tie is \
                               unavailable, so singletons and entities stop on this side";
                let problem =
                    Diagnostic::new(Code::ClusterTieUnresolved, Subject::cluster(), message);
                core.diagnostics().raise(problem.with_detail(error));
                self.has_failed = true;
                self.backoff_until = Some(now() + RETRY_INTERVAL);
                None
            }
            Some(Err(_)) => None,
            None => std::future::pending().await,
        }
    }
}

/// Acquires all leases of a side. The other side requests at least one of the same leases, so only
/// a single side can win.
async fn acquire_all(
    core: Arc<Core>,
    succession: Arc<SuccessionHandle>,
    halves: Halves,
) -> (Halves, Result<bool, LeaseError>) {
    for name in &halves.names {
        let result = succession.break_tie(&core, name, &halves.side).await;
        if result != Ok(true) {
            return (halves, result);
        }
    }
    (halves, Ok(true))
}

/// Releases the leases of a side after the partition has healed, because the same members may split
/// differently next time.
async fn release_all(lease: LeaseClient, halves: Halves) {
    for name in &halves.names {
        for _ in 0..MAX_RELEASE_ATTEMPTS {
            if Holder::shared(&lease, name, &halves.side).release().await.is_ok() {
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

const MAX_RELEASE_ATTEMPTS: u32 = 60;
