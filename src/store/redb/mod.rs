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
mod entities;
mod exact;
mod followers;
mod gaps;
mod indexes;
#[cfg(feature = "testkit")]
mod inline_writer;
mod integrity;
mod io;
mod log;
mod merge;
mod offsets;
mod parked;
mod pending;
mod pending_listing;
mod positions;
mod reads;
mod receipts;
mod receive;
mod recovery;
mod replace;
mod retention;
#[cfg(feature = "testkit")]
mod savepoint;
mod schema;
mod schema_hashes;
mod session;
mod skipped;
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
pub(super) use self::reads::TableAccess;
#[cfg(feature = "testkit")]
pub(super) use self::savepoint::Savepoint;
pub(crate) use self::schema::RedbBackend;

#[cfg(all(test, feature = "testkit", feature = "tcp"))]
mod tests;
