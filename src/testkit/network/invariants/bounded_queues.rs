//! Queue limit invariant: [`BoundedQueues`].

use super::{Invariant, Look};
use crate::lane::Lane;
use crate::node::{AssociationSnapshot, Node};

/// Checks that each lane of each outbox stays within the limits in the node's settings.
///
/// A lane with any free capacity accepts a whole message, and may therefore exceed its limit.
/// Messages that waited for credit are added on top, a quantum at a time. Replies that find their
/// lane full have a separate limit.
///
/// The limits are documented at [`OutboxSettings`](crate::settings::OutboxSettings).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BoundedQueues;

impl Invariant for BoundedQueues {
    fn name(&self) -> &str {
        "queues are bounded"
    }

    fn check(&mut self, view: &Look<'_>) -> Result<(), String> {
        for (number, node) in view.touched() {
            for peer in node.associations() {
                let violation = excess(node, &peer);
                violation.map_or(Ok(()), |reason| {
                    Err(format!("node {number}, to {}: {reason}", peer.address))
                })?;
            }
        }
        Ok(())
    }
}

/// Returns a description of the first queue that exceeds its limit, if any.
fn excess(node: &Node, peer: &AssociationSnapshot) -> Option<String> {
    let outbox = &node.settings().outbox;
    let inbound = &node.settings().inbound;
    let [control, ordinary, bulk] = Lane::ALL.map(|lane| peer.queued(lane));
    let largest = inbound.max_message + inbound.max_message / 8;
    let overflow = peer.reply_overflow;
    let bounds = [
        (
            "control bytes",
            control.bytes,
            outbox.max_control_bytes.max(outbox.max_bytes) + ORDINARY_SLACK_BYTES,
        ),
        (
            "ordinary bytes",
            ordinary.bytes,
            outbox.max_bytes + ORDINARY_SLACK_BYTES + overflow.bytes,
        ),
        ("bulk bytes", bulk.bytes, outbox.max_bulk_bytes + largest + overflow.bytes),
        ("reply bytes", overflow.bytes, outbox.max_reply_bytes.saturating_add(largest)),
        ("held bytes", peer.held.bytes, outbox.max_held_bytes + largest),
        ("ordinary frames", ordinary.frames, outbox.max_frames + 1 + overflow.frames),
        ("bulk frames", bulk.frames, outbox.max_frames + 1 + overflow.frames),
        ("held frames", peer.held.frames, outbox.max_held_frames + 1),
    ];
    let over = bounds.into_iter().find(|(_, queued, bound)| queued > bound);
    over.map(|(queue, queued, bound)| {
        format!("{queued} {queue} are queued, but the limit is {bound}")
    })
}

/// The number of bytes by which the ordinary lane may exceed the limit: a message too small for the
/// bulk lane, plus a few quanta of messages released by new credit.
const ORDINARY_SLACK_BYTES: usize = 384 * 1024;
