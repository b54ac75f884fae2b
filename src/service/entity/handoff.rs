//! Shard handoff: executes the steps of the `Host` state machine, and reports the results back to
//! the state machine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::diagnostics::report;
use super::kind::{Hosting, Kind};
use super::runtime::{Queues, Runs, Stage};
use super::service::SERVICE_PATH;
use super::watch_list;
use crate::address::UniqueAddress;
use crate::codec::Bytes;
use crate::diagnostic::Code;
use crate::entity::HostStep;
use crate::entity::pdu::{Body, Cargo, EntityAnswer, EntityPdu, Shards};
use crate::event::Reason;
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef, TellError};
use crate::service::watch::Rest;

/// The key, wire name and encoded state of an entity.
type State = (String, String, Bytes);

/// The reason why a shard transfer got no answer.
enum Unanswered {
    /// The last part was not accepted, so the next owner has not opened the shards.
    Incomplete,
    InDoubt,
}

/// Waits up to `limit` until this node has handed off its shards of `kinds`. Returns whether the
/// handoffs finished in time.
///
/// Shortly before the limit, running turns are cancelled, so that the other entities of their
/// shards can still move.
pub(super) async fn give_away(
    core: &Core,
    kinds: &[Arc<Kind>],
    heard_by: Instant,
    limit: Duration,
) -> bool {
    let begun = now();
    let patient_for = limit - (limit / 4).min(URGENT_FOR);
    let set_urgent = |is_urgent| {
        kinds.iter().filter_map(|kind| kind.running()).for_each(|runs| runs.set_urgent(is_urgent));
    };
    let giving = async {
        while kinds.iter().any(|kind| kind.has_to_give(core, heard_by)) {
            if now() - begun >= patient_for {
                set_urgent(true);
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let is_in_time = timeout(limit, giving).await.is_ok();
    set_urgent(false);
    is_in_time
}

impl Kind {
    /// Pauses the shards whose handoff has begun.
    pub(super) fn pause_requested(self: &Arc<Self>, core: &Arc<Core>, hosting: &mut Hosting) {
        let shards = hosting.machine.take_pause_requests();
        if let Some(hosted) = hosting.hosted.as_ref().filter(|_| !shards.is_empty()) {
            hosted.running.pause(&shards);
            let running = Arc::clone(&hosted.running);
            core.tasks.spawn(Arc::clone(self).advance(
                Arc::clone(core),
                running,
                Stage::Paused,
                shards,
            ));
        }
    }

    /// Executes one step of the state machine. Slow work runs on a separate task.
    pub(super) fn carry_out(
        self: &Arc<Self>,
        core: &Arc<Core>,
        hosting: &mut Hosting,
        step: HostStep,
    ) {
        let Some(running) = hosting.hosted.as_ref().map(|it| Arc::clone(&it.running)) else {
            return;
        };
        match step {
            HostStep::Open(shards) => {
                let watches = running.open(&shards);
                watch_list::go_on(core, &self.path, &running, watches);
            }
            HostStep::End(shards) => hosting.end(shards),
            HostStep::Hold { to, shards } => {
                let tell = |member: &UniqueAddress| {
                    self.tell(core, (SERVICE_PATH, member), Body::Hold(shards.clone()))
                };
                // A member whose release does not support entities cannot have sent messages to
                // these shards.
                let is_without = |member: &UniqueAddress| {
                    matches!(tell(member), Err(TellError::UnknownToPeer { .. }))
                };
                let without: Vec<_> = to.into_iter().filter(is_without).collect();
                if !without.is_empty() {
                    let (kind, core_of_task) = (Arc::clone(self), Arc::clone(core));
                    core.tasks.spawn(async move {
                        kind.act(&core_of_task, |host, now, steps| {
                            without.iter().for_each(|it| host.last(now, it, &shards, steps));
                        });
                    });
                }
            }
            HostStep::Finish(shards) => {
                for shard in &shards {
                    // A later step of the same batch may have reopened the shard.
                    if let Some(next_owner) = hosting.machine.next_owner(*shard) {
                        running.close(*shard, running.queues_for(next_owner.address()));
                    }
                }
                core.tasks.spawn(Arc::clone(self).advance(
                    Arc::clone(core),
                    running,
                    Stage::Closed,
                    shards,
                ));
            }
            HostStep::Carry { to, mut shards } => {
                // A large transfer may outlast the state machine's retry interval, so skip the
                // shards that are already being sent.
                shards.retain(|stay| hosting.carried.insert(*stay));
                if !shards.is_empty() {
                    let carry = Arc::clone(self).carry(Arc::clone(core), running, to, shards);
                    core.tasks.spawn(carry);
                }
            }
        }
    }

    /// Waits until all messages that peers sent to this node's former shards have arrived. A
    /// leaving host waits only briefly for senders during a handoff, and forwards late messages.
    pub(super) async fn hear_out(&self, core: &Arc<Core>) {
        if !self.shards().is_empty() {
            return;
        }
        let mut senders = core.peers.remote();
        senders.retain(|peer| !peer.address.is_nowhere());
        let mut rest = Rest::of(core, senders, &self.path);
        while !rest.has_come() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a protocol message about this kind to a member. If the outbox is full, the message is
    /// dropped, and the protocol retries later.
    pub(super) fn tell(
        &self,
        core: &Arc<Core>,
        (path, member): (&str, &UniqueAddress),
        body: Body,
    ) -> Result<(), TellError> {
        let to = RemoteRef::to_service(core, path, member.address()).ok_or(TellError::Stopped)?;
        to.tell(&EntityPdu { kind: self.name.to_string(), body }).inspect_err(|error| {
            tracing::debug!(%member, %error, "a member was not told about entities");
        })
    }

    /// Reports shards to the state machine as they reach a stage of their handoff.
    async fn advance(
        self: Arc<Self>,
        core: Arc<Core>,
        running: Arc<dyn Runs>,
        stage: Stage,
        mut shards: Vec<u16>,
    ) {
        loop {
            let changed = running.progress();
            // Poll under the state machine's lock, because the state machine may reopen the shards
            // at any time.
            let deadline = self.act(&core, |host, now, steps| {
                let progress = running.poll(stage, &mut shards);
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
            tokio::select! {
                () = changed => {}
                () = sleep_until(deadline) => {}
            }
        }
    }

    /// Lets the remaining local entities drain their queues, and stops their actors.
    pub(super) async fn drain(&self) {
        let Some(running) = self.running() else { return };
        let mut shards: Vec<u16> = self.shards().into_iter().map(|(shard, _)| shard).collect();
        shards.iter().for_each(|shard| running.close(*shard, Queues::Drain));
        loop {
            let changed = running.progress();
            running.poll(Stage::Closed, &mut shards);
            if shards.is_empty() {
                return;
            }
            changed.await;
        }
    }

    /// Transfers the states of shards to their new owner.
    async fn carry(
        self: Arc<Self>,
        core: Arc<Core>,
        running: Arc<dyn Runs>,
        to: UniqueAddress,
        mut shards: Shards,
    ) {
        let all = shards.clone();
        if let Some(service) = RemoteRef::to_service(&core, SERVICE_PATH, to.address()) {
            let mut states = Vec::new();
            shards.retain(|(shard, epoch)| match running.pack(*shard, *epoch, &service) {
                None => false,
                Some(Ok(packed)) => {
                    let state = |(key, it): (_, crate::node::Encoded)| {
                        (key, it.wire_name, Bytes(it.payload))
                    };
                    states.extend(packed.into_iter().map(state));
                    true
                }
                Some(Err(error)) => {
                    let why = format!("a state cannot go to {to}: {error}");
                    report(&core, &self.name, Code::EntityStateFailed, "a shard stays here", why);
                    self.act(&core, |host, now, steps| host.cannot_go(now, &[*shard], steps));
                    false
                }
            });
            let answer = self.send(&service, &shards, states).await;
            let has_failed = |shard: &u16| match &answer {
                Ok(EntityAnswer::Refused { shards: refused, .. }) => refused.contains(shard),
                Err(Unanswered::Incomplete) => true,
                Ok(_) | Err(Unanswered::InDoubt) => false,
            };
            for (shard, epoch) in shards.iter().filter(|(shard, _)| has_failed(shard)) {
                running.transfer_failed(*shard, *epoch);
            }
            if let Ok(answer) = answer {
                self.act(&core, |host, _, steps| host.carried(&to, &shards, &answer, steps));
            }
        }
        self.carried(&all);
    }

    /// Sends the states in parts. Returns the answer to the last part if all parts have arrived.
    async fn send(
        &self,
        to: &RemoteRef,
        shards: &Shards,
        states: Vec<State>,
    ) -> Result<EntityAnswer, Unanswered> {
        let parts = if shards.is_empty() { Vec::new() } else { parts(states) };
        let count = u32::try_from(parts.len()).map_err(|_| Unanswered::Incomplete)?;
        let mut answer = Err(Unanswered::Incomplete);
        for (part, states) in (0..).zip(parts) {
            let cargo = Cargo { shards: shards.clone(), part, parts: count, states };
            let pdu = EntityPdu { kind: self.name.to_string(), body: Body::Cargo(cargo) };
            answer = Ok(to.ask(&pdu, ANSWER_WITHIN).await.map_err(|error| {
                // A host always answers a transfer whose shards it opens.
                let is_ignored = error == AskError::Failed(Reason::NoReply);
                let may_have_opened = part + 1 == count && error.may_have_run() && !is_ignored;
                if may_have_opened { Unanswered::InDoubt } else { Unanswered::Incomplete }
            })?);
        }
        answer
    }
}

/// Splits states into parts that each fit into a message. Always returns at least one part.
fn parts(states: Vec<State>) -> Vec<Vec<State>> {
    let (mut parts, mut bytes) = (vec![Vec::new()], 0);
    for state in states {
        if bytes > PART {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += state.0.len() + state.1.len() + state.2.0.len();
        if let Some(part) = parts.last_mut() {
            part.push(state);
        }
    }
    parts
}

/// The size in bytes above which no further state is added to a part.
const PART: usize = 1024 * 1024;
/// The final portion of a leaving host's time limit, during which running turns are cancelled.
const URGENT_FOR: Duration = Duration::from_secs(2);
/// How often a leaving host checks whether its shards have moved and all senders have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The timeout for the new owner's answer to one part.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
