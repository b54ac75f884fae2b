//! File and in-memory storage backend, built on the embedded database redb.
//!
//! [`schema`] lists the tables. A single thread writes the tables ([`writer`]), and [`recovery`]
//! opens the file, initially and after each disk failure.

mod ages;
mod apply;
mod backup;
mod cache;
mod compaction;
mod copy;
mod data_size;
mod deletion;
mod delta;
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have states"))]
mod entities;
mod exact;
mod gaps;
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have indexes"))]
mod indexes;
#[cfg(feature = "testkit")]
mod inline_writer;
mod integrity;
mod io;
mod log;
mod merge;
mod offsets;
mod parked;
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities receive messages"))]
mod pending;
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities receive messages"))]
mod pending_listing;
mod positions;
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have receipts"))]
mod receipts;
mod receive;
mod recovery;
mod replace;
mod retention;
mod schema;
mod schema_hashes;
mod skipped;
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have states"))]
mod state_pages;
mod terms;
mod transfer;
mod version_vector;
mod watchdog;
mod writer;

#[cfg(feature = "testkit")]
pub(super) use self::inline_writer::InlineWriter;
#[cfg(test)]
pub(crate) use self::positions::tests::excess_positions;
pub(crate) use self::schema::RedbBackend;
pub(super) use self::writer::run as run_writer;

#[cfg(all(test, feature = "testkit", feature = "tcp"))]
mod tests;
