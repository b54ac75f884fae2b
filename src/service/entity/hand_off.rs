//! Hand-offs, as a node carries them out: what its machine wants, and what comes of it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::kind::{Hosting, Kind};
use super::run::Runs;
use super::service::SERVICE_PATH;
use super::watching;
use crate::address::UniqueAddress;
use crate::codec::Bytes;
use crate::entity::HostStep;
use crate::entity::pdu::{Body, Cargo, EntityAnswer, EntityPdu, Shards};
use crate::node::core::Core;
use crate::node::{RemoteRef, TellError};
use crate::service::watch::Rest;

/// Key, wire name and state of an entity.
type State = (String, String, Bytes);

impl Kind {
    /// Carries out one step. Whatever takes long has a task of its own.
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
                running.open(&shards);
                watching::go_on(core, &self.path, &running, &shards);
                running.remember(shards);
            }
            HostStep::End(shards) => running.end(&shards),
            HostStep::Hold { to, shards } => {
                let tell = |member: &UniqueAddress| {
                    self.tell(core, (SERVICE_PATH, member), Body::Hold(shards.clone()))
                };
                // Who is of a version without entities has told them nothing.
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
                running.finish(&shards);
                core.tasks.spawn(Arc::clone(self).finish(Arc::clone(core), running, shards));
            }
            HostStep::Carry { to, mut shards } => {
                // Large ones may take longer than the machine expects.
                shards.retain(|stay| hosting.carried.insert(*stay));
                if !shards.is_empty() {
                    let carry = Arc::clone(self).carry(Arc::clone(core), running, to, shards);
                    core.tasks.spawn(carry);
                }
            }
        }
    }

    /// Waits until all has come that others have sent here for shards that are gone by now: the
    /// hand-offs of a host that leaves do not wait for long, and what comes late is passed on.
    pub(super) async fn hear_out(&self, core: &Arc<Core>) {
        if !self.shards().is_empty() {
            return;
        }
        let mut senders = core.peers.remote();
        senders.retain(|peer| !peer.address.is_nowhere());
        let mut rest = Rest::of(core, senders, &self.path);
        while !rest.has_come() {
            sleep(LOOK_FOR_REST).await;
        }
    }

    /// Tells a member something about this kind, unless there is no room: it is said again.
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

    /// Waits until the entities of shards have handled what they have.
    async fn finish(
        self: Arc<Self>,
        core: Arc<Core>,
        running: Arc<dyn Runs>,
        mut shards: Vec<u16>,
    ) {
        loop {
            let next = running.finished();
            // Together with the machine, which may want them open again.
            self.act(&core, |host, now, steps| {
                let finished = running.take_finished(&mut shards);
                if !finished.is_empty() {
                    host.finished(now, &finished, steps);
                }
            });
            if shards.is_empty() {
                return;
            }
            next.await;
        }
    }

    /// Has the actors end in order that are still here, where that is more than to drop them.
    pub(super) async fn end_actors(&self) {
        let Some(running) = self.running().filter(|running| running.has_end()) else { return };
        let mut shards: Vec<u16> = self.shards().into_iter().map(|(shard, _)| shard).collect();
        running.finish(&shards);
        while !shards.is_empty() {
            let next = running.finished();
            running.take_finished(&mut shards);
            if !shards.is_empty() {
                next.await;
            }
        }
    }

    /// Sends the states of shards to their new home.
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
            shards.retain(|(shard, _)| match running.pack(*shard, &service) {
                Ok(packed) => {
                    let state = |(key, it): (_, crate::node::Encoded)| {
                        (key, it.wire_name, Bytes(it.payload))
                    };
                    states.extend(packed.into_iter().map(state));
                    true
                }
                Err(error) => {
                    let why = format!("a shard stays here: a state cannot go to {to}: {error}");
                    self.trouble.note(&core, &self.name, &why);
                    self.act(&core, |host, now, steps| host.cannot_go(now, &[*shard], steps));
                    false
                }
            });
            if let Some(answer) = self.send(&service, &shards, states).await {
                self.act(&core, |host, _, steps| host.carried(&to, &shards, &answer, steps));
            }
        }
        self.carried(&all);
    }

    /// Sends the states in parts; returns the answer to the last one, if all have arrived.
    async fn send(
        &self,
        to: &RemoteRef,
        shards: &Shards,
        states: Vec<State>,
    ) -> Option<EntityAnswer> {
        let parts = parts(states);
        let (mut answer, count) = (None, u32::try_from(parts.len()).ok()?);
        for (part, states) in (0..).zip(parts) {
            let cargo = Cargo { shards: shards.clone(), part, parts: count, states };
            let pdu = EntityPdu { kind: self.name.to_string(), body: Body::Cargo(cargo) };
            answer = Some(to.ask(&pdu, ANSWER_WITHIN).await.ok()?);
        }
        answer.filter(|_| !shards.is_empty())
    }
}

/// Splits states into parts that each fit into a message. There is always one.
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

/// Bytes after which no state is added to a message.
const PART: usize = 1024 * 1024;
/// The time between two looks whether all senders have said that they have no more.
const LOOK_FOR_REST: Duration = Duration::from_millis(5);
/// How long the new home may take for one part.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
