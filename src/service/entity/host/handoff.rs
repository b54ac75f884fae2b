//! Shard handoff: executes the steps of the `Host` state machine, and reports the results back to
//! the state machine.
//!
//! A rebalance, a graceful shutdown and `Entities::stop` all move shards in the same way:
//!
//! 1. **Pause.** The shard's entities finish their current turns and do not start the next, while
//!    the shard keeps accepting messages (`runtime::handoff::gate`).
//! 2. **Hold.** Every member starts buffering messages for the shard, and confirms that its last
//!    message has been sent. The handoff continues without a member that does not answer in time,
//!    and the old owner forwards that member's late tells.
//! 3. **Transfer.** In-memory states, watches, timers and queued tells go to the new owner together
//!    (`runtime::handoff::transfer`). Queued asks are returned to their callers, where
//!    `EntityRef::ask` retries them. Persistent states and stored messages do not travel, because
//!    the new owner reads them from the store.
//! 4. **Open.** The new owner opens the shard with a higher epoch, confirms the transfer, and
//!    publishes the shard in the shared state. It handles the transferred tells before any messages
//!    that senders have buffered.
//!
//! The old owner keeps its copy of the states until the new owner has confirmed the transfer. If
//! the new owner crashes before confirming, the old owner reopens the shard with a higher epoch.
//! The transferred tells may have been handled, so they become dead letters with `LinkLost`, and
//! are never handled twice.

mod transfer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::kind::{Hosting, Kind};
use super::paging::{shards_per_message, shards_per_transfer};
use super::watches;
use crate::address::UniqueAddress;
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::{RemoteRef, TellError};
use crate::service::entity::ids::SERVICE_PATH;
use crate::service::entity::runtime::{EntityRuntime, Queues, Stage};
use crate::service::watch::FlushBarrier;
use crate::sharding::HostStep;
use crate::sharding::pdu::{Body, EntityPdu, Shards};

/// A request to members to stop sending to shards.
pub(super) struct HoldRequest {
    to: Vec<UniqueAddress>,
    shards: Shards,
}

/// Waits up to `limit` until this node has handed off its shards of `kinds`. Returns whether the
/// handoffs finished in time.
///
/// Shortly before the limit, running turns are cancelled, so that the other entities of their
/// shards can still move.
pub(crate) async fn wait_for_handoffs(
    core: &Core,
    kinds: &[Arc<Kind>],
    discovery_deadline: Instant,
    limit: Duration,
) -> bool {
    let started_at = now();
    let urgent_after = limit - (limit / 4).min(URGENT_PERIOD);
    let set_urgent = |is_urgent| {
        for runtime in kinds.iter().filter_map(|kind| kind.runtime()) {
            runtime.set_urgent(is_urgent);
        }
    };
    let handoffs = async {
        while kinds.iter().any(|kind| kind.has_shards_to_hand_off(core, discovery_deadline)) {
            if now() - started_at >= urgent_after {
                set_urgent(true);
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let is_in_time = timeout(limit, handoffs).await.is_ok();
    set_urgent(false);
    if !kinds.is_empty() {
        core.wait_for_clients_to_reroute(started_at.into(), limit / 2).await;
    }
    is_in_time
}

impl Kind {
    /// Pauses the shards whose handoff has begun.
    pub(crate) fn pause_requested(self: &Arc<Self>, core: &Arc<Core>, hosting: &mut Hosting) {
        let shards = hosting.machine.take_pause_requests();
        if let Some(hosted) = hosting.hosted.as_ref().filter(|_| !shards.is_empty()) {
            hosted.runtime.pause(&shards);
            let runtime = Arc::clone(&hosted.runtime);
            core.tasks.spawn(Arc::clone(self).advance(
                Arc::clone(core),
                runtime,
                Stage::Paused,
                shards,
            ));
        }
    }

    /// Executes one step of the state machine. Slow work runs on a separate task.
    pub(crate) fn execute(
        self: &Arc<Self>,
        core: &Arc<Core>,
        hosting: &mut Hosting,
        step: HostStep,
    ) {
        let Some(runtime) = hosting.hosted.as_ref().map(|hosted| Arc::clone(&hosted.runtime))
        else {
            return;
        };
        match step {
            HostStep::Open(shards) => {
                let watches = runtime.open(&shards);
                watches::resume(core, &self.router.path, &runtime, watches);
            }
            HostStep::End(shards) => hosting.end(shards),
            HostStep::Hold { to, shards } => {
                self.request_hold(core, hosting, HoldRequest { to, shards });
            }
            HostStep::Finish(shards) => {
                for shard in &shards {
                    // A later step of the same batch may have reopened the shard.
                    if let Some(next_owner) = hosting.machine.next_owner(*shard) {
                        runtime.close(*shard, runtime.queues_for(next_owner.address()));
                    }
                }
                core.tasks.spawn(Arc::clone(self).advance(
                    Arc::clone(core),
                    runtime,
                    Stage::Closed,
                    shards,
                ));
            }
            HostStep::Carry { to, mut shards } => {
                // A large transfer may outlast the state machine's retry interval, so skip the
                // shards that are already being sent.
                shards.retain(|shard| hosting.outgoing.insert(*shard));
                for part in shards.chunks(shards_per_transfer(core, to.address())) {
                    let kind = Arc::clone(self);
                    let runtime = Arc::clone(&runtime);
                    let part = part.to_vec();
                    core.tasks.spawn(kind.transfer(Arc::clone(core), runtime, to.clone(), part));
                }
            }
        }
    }

    /// Sends a request, or combines it with the others that closely follow an earlier request. A
    /// rebalance begins a handoff to each host, and every member confirms every request.
    fn request_hold(self: &Arc<Self>, core: &Arc<Core>, hosting: &mut Hosting, new: HoldRequest) {
        if let Some(waiting) = &mut hosting.next_holds {
            let has_room = |other: &&mut HoldRequest| {
                other.to == new.to && other.shards.len() + new.shards.len() <= MAX_COMBINED_SHARDS
            };
            match waiting.last_mut().filter(has_room) {
                Some(other) => other.shards.extend(new.shards),
                None => waiting.push(new),
            }
            return;
        }
        hosting.next_holds = Some(Vec::new());
        self.hold(core, new);
        let kind = Arc::clone(self);
        let task_core = Arc::clone(core);
        core.tasks.spawn(async move {
            sleep(HOLD_DELAY).await;
            let mut hosting = kind.hosting.lock();
            for request in hosting.next_holds.take().unwrap_or_default() {
                kind.hold(&task_core, request);
            }
        });
    }

    fn hold(self: &Arc<Self>, core: &Arc<Core>, HoldRequest { to, shards }: HoldRequest) {
        let tell = |member: &UniqueAddress| {
            // No part may follow a dropped part, because the last confirmation stands for all.
            let mut parts = shards.chunks(shards_per_message(core, &self.name, member.address()));
            parts
                .try_for_each(|part| self.tell(core, SERVICE_PATH, member, Body::Hold(part.into())))
        };
        // A member that was built without the `entities` feature cannot have sent messages to
        // these shards.
        let lacks_entities =
            |member: &UniqueAddress| matches!(tell(member), Err(TellError::UnknownToPeer { .. }));
        let unsupported: Vec<_> = to.into_iter().filter(lacks_entities).collect();
        if !unsupported.is_empty() {
            let kind = Arc::clone(self);
            let task_core = Arc::clone(core);
            core.tasks.spawn(async move {
                kind.act(&task_core, |host, now, steps| {
                    for member in &unsupported {
                        host.last(now, member, &shards, steps);
                    }
                });
            });
        }
    }

    /// Waits until all messages that peers sent to this node's former shards have arrived. A
    /// leaving host waits only briefly for senders during a handoff, and forwards late messages. A
    /// shutdown waits for them while their connection lasts, but for at most half of its deadline.
    pub(crate) async fn wait_for_late_messages(&self, core: &Arc<Core>) {
        if !self.shards().is_empty() {
            return;
        }
        let mut senders = core.peers.remote();
        senders.retain(|peer| !peer.address.is_nowhere());
        let mut in_flight = FlushBarrier::start(core, senders, &self.router.path);
        while !in_flight.is_complete() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a protocol message about this kind to a member. If the outbox is full, the message is
    /// dropped, and the protocol retries later.
    pub(crate) fn tell(
        &self,
        core: &Arc<Core>,
        path: &str,
        member: &UniqueAddress,
        body: Body,
    ) -> Result<(), TellError> {
        let to = RemoteRef::to_service(core, path, member.address()).ok_or(TellError::Stopped)?;
        to.tell(&EntityPdu { kind: self.name.to_string(), body }).inspect_err(|error| {
            tracing::debug!(%member, %error, "failed to send entity protocol message");
        })
    }

    /// Reports shards to the state machine as they reach a stage of their handoff.
    async fn advance(
        self: Arc<Self>,
        core: Arc<Core>,
        runtime: Arc<EntityRuntime>,
        stage: Stage,
        mut shards: Vec<u16>,
    ) {
        loop {
            let changed = runtime.progress();
            // Poll under the state machine's lock, because the state machine may reopen the shards
            // at any time.
            let deadline = self.act(&core, |host, now, steps| {
                let progress = runtime.poll(stage, &mut shards);
                match stage {
                    _ if progress.reached.is_empty() => {}
                    Stage::Paused => host.paused(now, &progress.reached, steps),
                    Stage::Closed => host.finished(now, &progress.reached, steps),
                }
                progress.deadline
            });
            if shards.is_empty() {
                return;
            }
            tokio::select! { biased;
                () = changed => {}
                () = sleep_until(deadline) => {}
            }
        }
    }

    /// Lets the remaining local entities drain their queues, and stops their actors.
    /// The drain begins with the call, and the future completes it.
    pub(crate) fn drain(&self) -> impl Future<Output = ()> + use<> {
        let mut shards: Vec<u16> = self.shards().into_iter().map(|(shard, _)| shard).collect();
        let runtime = self.runtime();
        if let Some(runtime) = &runtime {
            for &shard in &shards {
                runtime.close(shard, Queues::Drain);
            }
        }
        async move {
            let Some(runtime) = runtime else { return };
            loop {
                let changed = runtime.progress();
                runtime.poll(Stage::Closed, &mut shards);
                if shards.is_empty() {
                    return;
                }
                changed.await;
            }
        }
    }
}

/// How long requests to hold shards are collected.
const HOLD_DELAY: Duration = Duration::from_millis(5);
/// The most shards in a combined request.
const MAX_COMBINED_SHARDS: usize = 256;
/// The final portion of a leaving host's time limit, during which running turns are cancelled.
const URGENT_PERIOD: Duration = Duration::from_secs(2);
/// How often a leaving host checks whether its shards have moved and all senders have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
