//! File and in-memory storage backend, built on the embedded database redb.
//!
//! [`schema`] lists the tables. A single thread writes the tables ([`writer`]), and [`recovery`]
//! opens the file, initially and after each disk failure.

mod ages;
mod apply;
mod aside;
mod backup;
mod cache;
mod checking;
mod compaction;
mod copying;
mod delta;
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have states"))]
mod entities;
mod exact;
mod gaps;
mod io;
mod log;
mod merge;
mod moving;
mod offsets;
mod positions;
mod recovery;
mod retention;
mod schema;
mod schema_hashes;
mod skipped;
mod stall;
mod terms;
mod version_vector;
mod waiting;
mod writer;

#[cfg(test)]
pub(crate) use self::positions::tests::too_many;
pub(crate) use self::schema::Tables;
pub(super) use self::writer::run as run_writer;

#[cfg(all(test, feature = "testkit", feature = "tcp"))]
mod tests;
