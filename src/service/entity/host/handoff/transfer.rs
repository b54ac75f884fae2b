//! Shard transfer: sends the states of shards to their new owner, in parts that fit into messages.

use std::sync::Arc;
use std::time::Duration;

use crate::address::UniqueAddress;
use crate::codec::Bytes;
use crate::diagnostic::Code;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::{AskError, Encoded, RemoteRef, TellError};
use crate::service::entity::error::report;
use crate::service::entity::host::kind::Kind;
use crate::service::entity::host::paging::SHARD_BYTES;
use crate::service::entity::ids::SERVICE_PATH;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::oversized;
use crate::sharding::pdu::{Body, Cargo, EntityAnswer, EntityPdu, Shards};

/// The key, wire name and encoded state of an entity.
type StateEntry = (String, String, Bytes);

/// The reason why a shard transfer got no answer.
enum TransferError {
    /// The last part was not accepted, so the next owner has not opened the shards.
    Incomplete,
    InDoubt,
}

impl Kind {
    /// Transfers the states of shards to their new owner.
    pub(super) async fn transfer(
        self: Arc<Self>,
        core: Arc<Core>,
        runtime: Arc<EntityRuntime>,
        to: UniqueAddress,
        mut shards: Shards,
    ) {
        let all_shards = shards.clone();
        if let Some(service) = RemoteRef::to_service(&core, SERVICE_PATH, to.address()) {
            let mut states = Vec::new();
            let room = service.peer().max_message().saturating_sub(self.framing_bytes(&shards));
            shards.retain(|(shard, epoch)| {
                let Some(packed) = runtime.pack(*shard, *epoch, &service) else { return false };
                match packed {
                    Ok(packed) if packed.iter().all(|entry| fits(entry, room)) => {
                        states.extend(packed.into_iter().map(state_entry));
                        return true;
                    }
                    Ok(_) => {
                        let what = format!("the state of an entity of `{}`", self.name);
                        oversized::report(&core, to.address(), what);
                        runtime.transfer_failed(*shard, *epoch);
                    }
                    Err(error) => self.report_unpackable(&core, &to, &error),
                }
                self.act(&core, |host, now, steps| host.cannot_go(now, &[*shard], steps));
                false
            });
            let answer = self.send(&service, &shards, states).await;
            let has_failed = |shard: &u16| match &answer {
                Ok(EntityAnswer::Refused { shards: refused, .. }) => refused.contains(shard),
                Err(TransferError::Incomplete) => true,
                Ok(_) | Err(TransferError::InDoubt) => false,
            };
            for (shard, epoch) in shards.iter().filter(|(shard, _)| has_failed(shard)) {
                runtime.transfer_failed(*shard, *epoch);
            }
            if let Ok(answer) = answer {
                self.act(&core, |host, _, steps| host.carried(&to, &shards, &answer, steps));
            }
        }
        self.transfer_ended(&all_shards);
    }

    /// Reports a state that cannot be encoded for the new owner `to`.
    fn report_unpackable(&self, core: &Arc<Core>, to: &UniqueAddress, error: &TellError) {
        if matches!(error, TellError::TooLarge { .. }) {
            let what = format!(
                "the state of an entity of `{}`, which may take half of the limit",
                self.name
            );
            oversized::report(core, to.address(), what);
        }
        let detail = format!("cannot transfer a state to {to}: {error}");
        report(core, &self.name, Code::EntityStateFailed, "a shard cannot be handed off", detail);
    }

    /// Returns the most bytes that a part of a transfer needs besides its states.
    fn framing_bytes(&self, shards: &Shards) -> usize {
        self.name.len() + shards.len() * SHARD_BYTES + PART_FRAMING_BYTES
    }

    /// Sends the states in parts. Returns the answer to the last part if all parts have arrived.
    async fn send(
        &self,
        to: &RemoteRef,
        shards: &Shards,
        states: Vec<StateEntry>,
    ) -> Result<EntityAnswer, TransferError> {
        let parts = if shards.is_empty() {
            Vec::new()
        } else {
            split_into_parts(states, to.peer().max_message())
        };
        let count = u32::try_from(parts.len()).map_err(|_| TransferError::Incomplete)?;
        let mut answer = Err(TransferError::Incomplete);
        for (part, states) in (0..).zip(parts) {
            let cargo = Cargo { shards: shards.clone(), part, parts: count, states };
            let pdu = EntityPdu { kind: self.name.to_string(), body: Body::Cargo(cargo) };
            answer = Ok(to.ask(&pdu, PART_TIMEOUT).await.map_err(|error| {
                // A host always answers a transfer whose shards it opens.
                let is_ignored = error == AskError::Failed(Reason::NoReply);
                let may_have_opened = part + 1 == count && error.may_have_run() && !is_ignored;
                if may_have_opened { TransferError::InDoubt } else { TransferError::Incomplete }
            })?);
        }
        answer
    }
}

/// Returns whether a state takes at most `room` bytes in a part.
fn fits((key, state): &(String, Encoded), room: usize) -> bool {
    entry_bytes(key, &state.wire_name, &state.payload) <= room
}

fn state_entry((key, state): (String, Encoded)) -> StateEntry {
    (key, state.wire_name, Bytes(state.payload))
}

/// Splits states into parts that each fit into a message. Always returns at least one part.
fn split_into_parts(states: Vec<StateEntry>, max_message: usize) -> Vec<Vec<StateEntry>> {
    let mut parts = vec![Vec::new()];
    let mut bytes = 0;
    for state in states {
        let (key, wire_name, Bytes(payload)) = &state;
        let size = entry_bytes(key, wire_name, payload);
        if bytes > 0 && bytes + size > PART_BYTES.min(max_message / 2) {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += size;
        if let Some(part) = parts.last_mut() {
            part.push(state);
        }
    }
    parts
}

/// Returns the most bytes that a state takes in a part, including the three lengths.
fn entry_bytes(key: &str, wire_name: &str, payload: &[u8]) -> usize {
    key.len() + wire_name.len() + payload.len() + 11
}

/// The room for the tag, the lengths and the numbers of a part.
const PART_FRAMING_BYTES: usize = 24;
/// The maximum size in bytes of a part with several states.
const PART_BYTES: usize = 1024 * 1024;
/// The timeout for the new owner's answer to one part.
const PART_TIMEOUT: Duration = Duration::from_secs(10);
