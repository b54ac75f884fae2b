//! Incoming shard transfers, which arrive in parts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Hosting, Kind};
use crate::address::{Address, UniqueAddress};
use crate::codec::Bytes;
use crate::diagnostic::Code;
use crate::node::Encoded;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::entity::error::report;
use crate::sharding::pdu::{Cargo, EntityAnswer};

/// Identifies an incoming transfer. A member runs several transfers concurrently, so the sender
/// alone is not enough.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct TransferId {
    sender: Address,
    /// The first shard of the transfer, with its epoch.
    first_shard: Option<(u16, u64)>,
}

#[derive(Default)]
pub(super) struct IncomingTransfer {
    next_part: u32,
    states: Vec<(String, Encoded)>,
    /// The arrival time of the latest part.
    last_part_at: Option<Instant>,
}

impl Kind {
    /// Handles one part of an incoming shard transfer.
    pub(crate) fn receive(
        self: &Arc<Self>,
        core: &Arc<Core>,
        from: &UniqueAddress,
        cargo: Cargo,
    ) -> Option<EntityAnswer> {
        let mut hosting = self.hosting.lock();
        let runtime = Arc::clone(&hosting.hosted.as_ref()?.runtime);
        let transfer_id = TransferId {
            sender: from.address().clone(),
            first_shard: cargo.shards.first().copied(),
        };
        let incoming = hosting.incoming.entry(transfer_id.clone()).or_default();
        if cargo.part == 0 {
            *incoming = IncomingTransfer::default();
        }
        if cargo.part != incoming.next_part {
            // Without an answer, the sender repeats the whole transfer.
            return None;
        }
        (incoming.next_part, incoming.last_part_at) = (incoming.next_part + 1, Some(now()));
        let state = |(key, wire_name, Bytes(payload))| (key, Encoded { wire_name, payload });
        incoming.states.extend(cargo.states.into_iter().map(state));
        if incoming.next_part < cargo.parts {
            return Some(EntityAnswer::Done);
        }
        let states = hosting.incoming.remove(&transfer_id)?.states;
        let unpacked = runtime.unpack(from.address(), states);
        if let Err(error) = &unpacked {
            report(
                core,
                &self.name,
                Code::EntityStateFailed,
                "transferred states cannot be decoded",
                error,
            );
        }
        let sender = unpacked.is_ok().then_some(from);
        let shards = &cargo.shards;
        let answer =
            self.act_on(core, &mut hosting, |host, _, steps| host.receive(sender, shards, steps));
        // A shard that has already had a later epoch is answered with `Done`, although the shard
        // has not opened.
        let is_superseded =
            |(shard, epoch): &&(u16, u64)| hosting.machine.last_epoch(*shard) > *epoch;
        let superseded: Vec<_> =
            shards.iter().filter(is_superseded).map(|(shard, _)| *shard).collect();
        runtime.discard_arrivals(&superseded);
        Some(answer)
    }

    /// Records that the transfer of these shards has ended.
    pub(crate) fn transfer_ended(&self, shards: &[(u16, u64)]) {
        self.hosting.lock().outgoing.retain(|shard| !shards.contains(shard));
    }
}

impl Hosting {
    /// Discards the transfers whose next part is long overdue.
    pub(super) fn expire_transfers(&mut self) {
        self.incoming.retain(|_, transfer| {
            transfer.last_part_at.is_some_and(|last_part_at| now() < last_part_at + TRANSFER_EXPIRY)
        });
    }
}

/// The time after its latest part at which an incomplete transfer is discarded. By then, the sender
/// has long timed out and starts over.
const TRANSFER_EXPIRY: Duration = Duration::from_secs(30);
