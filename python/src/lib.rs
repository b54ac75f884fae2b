//! Python bindings for tellwire: the native extension module that the `tellwire/` package wraps.
//!
//! ```text
//! tokio:   queue (id, outcome) in the port; set `is_signalled`; write 1 byte if the flag was clear
//! asyncio: when the port is readable, read the byte, clear `is_signalled`, THEN drain the queue
//! ```
//! Tokio threads never acquire the GIL. A node therefore keeps responding to its peers while Python
//! computes for a minute, and the process does not crash at interpreter exit. Tokio receives only
//! immutable bytes and numeric ids, which Python maps to its futures and actors.

mod actor;
mod clock;
mod cluster;
mod conversion;
mod effect;
mod entity;
mod failure;
mod feed;
mod group;
mod heartbeat;
mod host;
mod kubernetes;
mod letter;
mod log;
mod node;
mod plain;
mod port;
mod reads;
mod refs;
mod rows;
mod runtime;
mod sending;
mod store;
mod stream;
mod trace;
mod turn;

#[pyo3::pymodule(gil_used = false)]
mod _native {
    #[pymodule_export]
    use crate::actor::Inbox;
    #[pymodule_export]
    use crate::clock::Clock;
    #[pymodule_export]
    use crate::cluster::{ClusterEvents, DeadLetters};
    #[pymodule_export]
    use crate::conversion::{Conversion, Conversions};
    #[pymodule_export]
    use crate::effect::{Effect, Schedule};
    #[pymodule_export]
    use crate::entity::Entity;
    #[pymodule_export]
    use crate::feed::Feed;
    #[pymodule_export]
    use crate::group::{Group, GroupChanges};
    #[pymodule_export]
    use crate::heartbeat::Heartbeat;
    #[pymodule_export]
    use crate::host::Hosting;
    #[pymodule_export]
    use crate::letter::Letter;
    #[pymodule_export]
    use crate::log::{log_to, take_log};
    #[pymodule_export]
    use crate::node::{Network, Node, start};
    #[pymodule_export]
    use crate::plain::{composite_hash, decode_plain, encode_plain};
    #[pymodule_export]
    use crate::port::{Port, Running};
    #[pymodule_export]
    use crate::reads::States;
    #[pymodule_export]
    use crate::refs::Ref;
    #[pymodule_export]
    use crate::runtime::{forked, shutdown_all};
    #[pymodule_export]
    use crate::store::{Store, locate_database, locate_store, open_store, open_store_read_only};
    #[pymodule_export]
    use crate::stream::Stream;
    #[pymodule_export]
    use crate::trace::trace_with;
    #[pymodule_export]
    use crate::turn::{Slot, Turn};
}
