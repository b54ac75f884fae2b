//! File and in-memory storage backend, built on the embedded database redb.
//!
//! [`schema`] lists the tables. A single thread writes the tables ([`writer`]), and [`recovery`]
//! opens the file, initially and after each disk failure.

mod cache;
mod entities;
mod file;
mod log;
mod offsets;
mod schema;
mod session;
mod sync;
mod transfer;
mod writer;

pub(super) use self::entities::reads::TableAccess;
#[cfg(feature = "testkit")]
pub(super) use self::file::savepoint::Savepoint;
#[cfg(test)]
pub(crate) use self::offsets::positions::tests::excess_positions;
pub(crate) use self::schema::RedbBackend;
#[cfg(feature = "testkit")]
pub(super) use self::writer::inline::InlineWriter;

#[cfg(all(test, feature = "testkit", feature = "tcp"))]
mod tests;
