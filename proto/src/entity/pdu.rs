//! Sharding protocol messages: coordinator commands, their answers, and handoff messages.

use serde::{Deserialize, Serialize};

use crate::address::UniqueAddress;
use crate::codec::{Bincode, Bytes, RemoteMessage};

/// A list of shards, each with an epoch.
pub type Shards = Vec<(u16, u64)>;

/// A message between members about an entity kind. `Order` and `Cargo` are answered with an
/// [`EntityAnswer`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntityPdu {
    /// The name of the entity kind.
    pub kind: String,
    /// The content of the message.
    pub body: Body,
}

/// The content of an `EntityPdu`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A command from the coordinator. The coordinator repeats the command until the member answers
    /// or is removed.
    Order {
        /// The fencing token of the coordinator instance. Members refuse commands with a lower
        /// token than the highest that they have accepted.
        run: u64,
        /// The command.
        order: Order,
    },
    /// The states of moving shards, sent from the old owner to the new owner.
    Cargo(Cargo),
    /// Announces that these shards are about to move. The receiver buffers its messages for the
    /// shards, and responds with `Last`.
    Hold(Shards),
    /// Confirms that the sender has sent its last message for these shards.
    Last(Shards),
    /// Watches the entity with this key on the receiving node. The receiver answers `Done` when the
    /// entity terminates, and refuses the request if the entity does not exist there.
    Watch(String),
    /// Asks whether the sender is still a member, after a long process pause. The answer `Done`
    /// confirms the membership.
    Member,
}

/// A command from the coordinator to a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Queries the member's shards. From then on, the member accepts only epochs above `number`.
    Report {
        /// The query number, which is higher than every epoch known to the coordinator.
        number: u64,
    },
    /// Opens the shards.
    Take {
        /// The shards, with their new epochs.
        shards: Shards,
    },
    /// Hands off the shards. The member answers once every shard has reached the new owner or has
    /// reopened locally.
    Give {
        /// The shards, with their new epochs.
        shards: Shards,
        /// The new owner.
        to: UniqueAddress,
    },
}

impl Order {
    pub(super) fn shards(&self) -> &[(u16, u64)] {
        match self {
            Self::Report { .. } => &[],
            Self::Take { shards } | Self::Give { shards, .. } => shards,
        }
    }
}

/// The answer to an [`Order`] or to a [`Cargo`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntityAnswer {
    /// The member's shards, in answer to `Report`.
    ///
    /// In answer to `Give`, an empty value means that the handoff is only waiting for slow
    /// entities, so the next batch may start.
    Has(Holdings),
    /// The request was carried out, or a higher epoch has superseded the request.
    Done,
    /// The request was refused in whole or in part. The refusal is final.
    Refused {
        /// The highest epoch or query number known to the member.
        highest: u64,
        /// The refused shards. The request succeeded for all other shards.
        shards: Vec<u16>,
    },
}

/// A member's report of its shards, and of whether the member accepts more.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// The open shards with their epochs, excluding shards in a handoff.
    pub shards: Shards,
    /// The number of active entities in each shard that has any. The code that runs the entities
    /// fills in this field. [`Holdings::BUSY`] replaces the count of a shard with a long-running
    /// handler.
    pub active: Vec<(u16, u32)>,
    /// The handoffs in progress: the shard, its new epoch and its new owner.
    pub giving: Vec<(u16, u64, UniqueAddress)>,
    /// The shards that temporarily cannot move.
    pub staying: Vec<u16>,
    /// Whether the member wants to hand off all of its shards, and accepts no new shards.
    pub leaving: bool,
    /// The kind's shard count on the member, or 0 if the member is not a host.
    pub of: u16,
    /// The id of the store that contains the persistent states.
    pub store: u128,
}

impl Holdings {
    /// The marker in [`active`](Self::active) for a shard to rebalance last.
    pub const BUSY: u32 = u32::MAX;
}

/// The payload of a handoff: the entity states of whole shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cargo {
    /// The shards, with their epochs at the new owner.
    pub shards: Shards,
    /// The zero-based index of this part.
    pub part: u32,
    /// The total number of parts for these shards.
    pub parts: u32,
    /// The key, wire name and encoded state of each entity.
    pub states: Vec<(String, String, Bytes)>,
}

macro_rules! remote_messages {
    ($($message:ty = $name:literal),+ $(,)?) => {$(
        impl RemoteMessage for $message {
            const MANIFEST: &'static str = $name;
            type Codec = Bincode;
        }
    )+};
}

remote_messages! {
    EntityPdu = "tellwire.v1.Entity",
    EntityAnswer = "tellwire.v1.EntityAnswer",
}
