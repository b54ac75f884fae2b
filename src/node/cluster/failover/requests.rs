//! The failover driver's requests outside the protocol: liveness probes and external leases.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::FailoverDriver;
use crate::address::UniqueAddress;
use crate::hash::fnv1a;
use crate::lease::{Holder, LeaseError, NodeLease, Taken};
use crate::node::clock::now;
use crate::node::cluster::release::release;
use crate::node::link::liveness::Liveness;
use crate::roster::{ANCHOR_TTL, ProbeResult, TieRequest};

/// The result of a request.
pub(super) enum Outcome {
    Probe(UniqueAddress, Liveness),
    /// The connection of a probe has stayed open to the end.
    ProbeEnded,
    Tie(TieRequest, Result<bool, LeaseError>),
    Anchor {
        roster: u64,
        requested_at: Instant,
        result: Result<Taken, LeaseError>,
    },
}

impl FailoverDriver {
    pub(super) fn probe(&mut self, node: UniqueAddress, timeout: Duration) {
        let core = Arc::clone(&self.core);
        let probe = async move {
            let result = core.probe_liveness(&node, timeout).await;
            Outcome::Probe(node, result)
        };
        self.core.tasks.spawn_in(&mut self.requests, probe);
    }

    /// Requests a lease that only one half can ever hold for this epoch.
    pub(super) fn request_tie(&mut self, request: TieRequest) {
        let name = format!("tie/{:016x}/{}", request.roster, request.epoch);
        let half = fnv1a(request.half.iter().flat_map(|uid| uid.get().to_be_bytes()));
        let core = Arc::clone(&self.core);
        let succession = Arc::clone(&self.succession);
        let acquire = async move {
            Outcome::Tie(request, succession.break_tie(&core, &name, &format!("{half:016x}")).await)
        };
        self.core.tasks.spawn_in(&mut self.requests, acquire);
    }

    pub(super) fn renew_anchor(&mut self, roster: u64) {
        let Some(holder) = self.anchor_holder(roster) else { return };
        let requested_at = now();
        let acquire = async move {
            Outcome::Anchor { roster, requested_at, result: holder.acquire_for(ANCHOR_TTL).await }
        };
        self.core.tasks.spawn_in(&mut self.requests, acquire);
    }

    /// Releases the lease of a roster that has closed, so that the next roster need not wait.
    pub(super) fn release_anchor_if_closed(&mut self) {
        let Some((roster, hold)) = self.take_closed() else { return };
        let Some(holder) = self.anchor_holder(roster) else { return };
        // A renewal would take the released lease again.
        self.requests.abort_all();
        self.core.tasks.spawn(release(&self.core, vec![holder], hold));
    }

    fn anchor_holder(&self, roster: u64) -> Option<Holder> {
        let lease = self.core.slots.get::<NodeLease>()?;
        let name = format!("roster/{}", self.core.address().system());
        Some(Holder::shared(&lease.0, &name, &format!("{roster:016x}")))
    }

    pub(super) fn handle_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Probe(node, Liveness { result, connection }) => {
                if let Some(connection) = connection {
                    let (core, node) = (Arc::clone(&self.core), node.clone());
                    let watch = async move {
                        let result = core.watch_probe(&node, connection).await;
                        result.map_or(Outcome::ProbeEnded, |result| {
                            Outcome::Probe(node, result.into())
                        })
                    };
                    self.core.tasks.spawn_in(&mut self.requests, watch);
                }
                tracing::debug!(member = %node, ?result, "probed a silent member");
                // The association may be in a long backoff from the time before the member
                // returned.
                if let (ProbeResult::Accepted, Some(peer)) =
                    (result, self.core.peers.get(node.address()))
                {
                    peer.redial_now();
                }
                self.machine.handle_probe(now(), node.uid(), result);
            }
            Outcome::ProbeEnded => {}
            Outcome::Tie(request, Ok(won)) => {
                tracing::warn!(won, "roster split evenly; resolved by lease");
                self.machine.handle_tie(request, won);
            }
            Outcome::Anchor { roster, requested_at, result: Ok(Taken::Yours { number }) } => {
                self.machine.handle_anchor(requested_at, roster, number);
            }
            // The state machine repeats the request, and the formation lease reports both problems.
            Outcome::Anchor { result: Ok(Taken::Others { holder }), .. } => {
                tracing::debug!(holder, "another cluster holds the roster's lease");
            }
            Outcome::Tie(_, Err(error)) | Outcome::Anchor { result: Err(error), .. } => {
                tracing::debug!(%error, "lease request for failover failed");
            }
        }
    }
}
