//! The sending side of entities: finds the owner of a key, and buffers messages while there is
//! none.

pub(super) mod failover_log;
pub(super) mod feed;
pub(super) mod gateway;
pub(super) mod members;
mod reads;
pub(super) mod reference;
pub(super) mod router;
pub(super) mod routing_table;
pub(super) mod watch;
