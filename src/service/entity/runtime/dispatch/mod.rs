//! Dispatch: the tables and queues of the local shards, the task that handles an entity's messages,
//! and the activation and passivation of entities.

pub(super) mod activation;
pub(super) mod decoders;
pub(crate) mod hot_keys;
pub(crate) mod idle;
pub(super) mod message;
pub(super) mod passivation;
pub(super) mod queue;
pub(super) mod remember;
pub(super) mod shard;
pub(super) mod shard_slot;
pub(crate) mod suspension;
pub(super) mod task;
