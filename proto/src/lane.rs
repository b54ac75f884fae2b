//! Outbox lanes: the ordered queues of an association.
//!
//! This module only names the lanes (layer 0). `node/outbox/` implements the queues.
//!
//! | Lane | Contents | Written before `Control` is checked again |
//! |---|---|---|
//! | `Control` | Handshake, pings, acknowledgements, refusals, gossip | All queued frames |
//! | `Ordinary` | Tells and replies up to 68 KiB | About 68 KiB, ending with a whole frame |
//! | `Bulk` | Larger messages in chunks, and messages that must not overtake them | 68 KiB |
//!
//! `Ordinary` and `Bulk` alternate. Tells to the same path keep their order across both lanes.
//! While a large tell is queued, later tells to the same path follow it in `Bulk`, and the large
//! tell does not complete until the earlier tells in `Ordinary` have been written.

/// An ordered queue of an association's outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Frames that maintain associations and membership. This lane is always sent first.
    Control,
    /// Tells and replies up to 68 KiB.
    Ordinary,
    /// Large messages, which are split into chunks so that they do not block other traffic.
    Bulk,
}

impl Lane {
    /// All lanes, from highest to lowest priority.
    pub const ALL: [Self; 3] = [Self::Control, Self::Ordinary, Self::Bulk];
}
