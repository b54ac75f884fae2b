//! Where the tables of a store are: the seam behind [`Store`](super::Store).
//!
//! ```text
//! Store ─┬─ writes ─▶ whoever writes the tables, which answers each of them
//!        └─ what it says of them: `Backend`
//! ```
//! What nobody should have to wait for, it knows by heart. All else may block, and is asked on
//! threads that may.

use std::collections::HashMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;

use super::Position;
use super::Record;
use super::Tables;
use super::health::Health;
use super::{Aside, KeptState, Passed, Progress, Snapshot, StoreError, Stored, Term};
use crate::lease::Lease;

/// A follower for which records wait.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Behind {
    pub(crate) journal: Arc<str>,
    pub(crate) follower: Arc<str>,
    /// The last record that it has confirmed.
    pub(crate) confirmed: u64,
}

/// What a store says of its tables. It writes them by the [`Write`](super::Write)s that it gets.
pub(crate) trait Backend: fmt::Display + Send + Sync + 'static {
    // Known by heart.

    /// Returns the random number that was drawn when the store was made.
    fn id(&self) -> u128;
    /// Returns what keeps it from being written.
    #[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "for the operator"))]
    fn health(&self) -> &Health;
    /// Says that it does not do what it should.
    fn error_of(&self, why: &str) -> StoreError;
    /// Returns the number of the last record; 0 if there is none.
    fn last(&self, journal: &str) -> u64;
    /// Returns the records that are there, by their numbers.
    fn there(&self, journal: &str) -> RangeInclusive<u64>;
    /// Returns the format of the first record, `codec:manifest`; none if there is none.
    fn first_format(&self, journal: &str) -> Option<Arc<str>>;
    /// Returns the last record that a follower has confirmed; none if it never has.
    fn confirmed(&self, journal: &str, follower: &str) -> Option<u64>;
    /// Returns the followers for which records of a journal are kept.
    #[cfg(feature = "admin")]
    fn followers(&self, journal: &str) -> Vec<String>;
    /// Returns what actors here have handled of journals that they follow, by key.
    fn handled(&self) -> HashMap<Arc<str>, Position>;
    /// Returns the last record that each actor here has handled, by what it follows in any term;
    /// only where that is exact.
    fn exact(&self) -> HashMap<String, u64>;
    /// Returns a number that grows whenever something is to be tried again.
    fn asked_times(&self) -> u64;

    // Read.

    /// Reads records behind `after`, up to a number of them and of bytes, but one at least.
    fn read(
        &self,
        journal: &str,
        after: u64,
        most: (usize, usize),
    ) -> Result<Vec<Stored>, StoreError>;
    /// Returns the number of the first record that is there; 1 if there is none.
    fn first(&self, journal: &str) -> Result<u64, StoreError>;
    /// Returns a [format](crate::format) with its hashes; without blocking, if records of
    /// it were read.
    fn format(&self, number: u16) -> Result<Arc<str>, StoreError>;
    /// Returns a state that was folded, and the last record that it has; none if it was never kept.
    fn snapshot(&self, journal: &str, name: &str) -> Result<Option<Snapshot>, StoreError>;
    /// Returns the term of a record.
    fn term(&self, journal: &str, number: u64) -> Result<Term, StoreError>;
    /// Returns the last record that a follower has handled before it went on without some, and the
    /// last one of these; 0 if there were none.
    fn skipped(&self, journal: &str, follower: &str) -> Result<(u64, u64), StoreError>;
    /// Returns the first records that were set aside, for one follower or for all, up to a number
    /// of them and of bytes, but one at least.
    fn aside(
        &self,
        journal: &str,
        follower: Option<&str>,
        most: (usize, usize),
    ) -> Result<Vec<Aside>, StoreError>;
    /// Counts the records that were set aside for a follower, but no more than `most`.
    #[cfg(feature = "admin")]
    fn count_aside(&self, journal: &str, follower: &str, most: usize) -> Result<usize, StoreError>;
    /// Returns the next record that a follower is to try again, but for some.
    fn asked(
        &self,
        journal: &str,
        follower: &str,
        but: &[u64],
    ) -> Result<Option<Record>, StoreError>;
    /// Counts the records that a follower is to try again.
    fn count_asked(&self, journal: &str, follower: &str) -> Result<u64, StoreError>;
    /// Returns the followers of some journals for which records wait, but for those that another
    /// process feeds. It blocks only where nodes share the store.
    fn behind(&self, journals: &[Arc<str>]) -> Result<Vec<Behind>, StoreError>;
    /// Returns the record up to which a receiver has all, and those that it lacks all the same.
    fn done(&self, journal: &str, receiver: &str) -> Result<(u64, Vec<u64>), StoreError>;

    // For a sync.

    /// Returns how far the store has the part of each writer.
    fn progress(&self, journal: &str) -> Result<Vec<Progress>, StoreError>;
    /// Returns how many parts there are.
    fn writers(&self, journal: &str) -> Result<usize, StoreError>;
    /// Returns the time of a record by its number in its part; 0 if it is not there.
    fn time_of(&self, journal: &str, part: u128, number: u64) -> Result<u64, StoreError>;
    /// Returns what is behind some numbers, in the order of this journal, up to so many bytes, but
    /// one record at least, and up to the numbers in `until`.
    fn lacking(
        &self,
        journal: &str,
        behind: &HashMap<u128, u64>,
        until: &HashMap<u128, u64>,
        most: usize,
    ) -> Result<Vec<Passed>, StoreError>;

    /// Returns what only a store has that many nodes share.
    fn shared(&self) -> Option<&dyn SharedBackend> {
        None
    }

    /// Returns the tables of a store in a file or in memory.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have states"))]
    fn local(&self) -> Option<&Tables> {
        None
    }

    /// Writes a copy into a new file, as long as somebody wants it.
    fn back_up(&self, to: &Path, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError>;
}

/// What a store can do that many nodes share. All methods may block, except `leases` and the async
/// ones.
#[async_trait]
pub(crate) trait SharedBackend: Send + Sync {
    /// Returns the stored state of an entity, if it has one.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have states"))]
    async fn entity(&self, kind: Arc<str>, key: Arc<str>) -> Result<Option<KeptState>, StoreError>;
    /// Lists entity keys as [`Store::keys`](super::Store::keys) does.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have states"))]
    async fn keys(
        &self,
        kind: Arc<str>,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, StoreError>;
    /// Returns leases that all who use the store can ask for.
    fn leases(&self) -> Arc<dyn Lease>;
    /// Returns the format of the first record, `codec:manifest`; none if there is none.
    fn read_first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError>;
    /// Returns the number of the last record; 0 if there is none.
    fn read_last(&self, journal: &str) -> Result<u64, StoreError>;
    /// Notes that somebody follows, and returns the last record that is confirmed.
    fn begin(&self, journal: &str, follower: &str) -> Result<u64, StoreError>;
    /// Returns the last record that a follower has confirmed; none if it was forgotten.
    fn read_confirmed(&self, journal: &str, follower: &str) -> Result<Option<u64>, StoreError>;
    /// Returns the last record up to a number that is no later than a time, which a failover has
    /// left; 0 if there is none. A time of 0 is any.
    fn read_left(&self, journal: &str, at: (u64, u64)) -> Result<u64, StoreError>;
    /// Reads as [`Backend::read`]; none if the record behind which it is to read is not the one of
    /// that time any more, since a failover has lost it. A time of 0 is any.
    fn read_behind(
        &self,
        journal: &str,
        after: (u64, u64),
        most: (usize, usize),
    ) -> Result<Option<Vec<Stored>>, StoreError>;
    /// Returns time and number of the last record that an actor has handled, by its key; and the
    /// number of the last one in any term, if that is exact.
    fn position(&self, key: &str) -> Result<((u64, u64), Option<u64>), StoreError>;
}

/// A file, or memory.
impl Backend for Tables {
    fn id(&self) -> u128 {
        self.id
    }

    fn health(&self) -> &Health {
        &self.health
    }

    fn error_of(&self, why: &str) -> StoreError {
        Tables::error_of(self, why)
    }

    fn last(&self, journal: &str) -> u64 {
        Tables::last(self, journal)
    }

    fn there(&self, journal: &str) -> RangeInclusive<u64> {
        Tables::there(self, journal)
    }

    fn first_format(&self, journal: &str) -> Option<Arc<str>> {
        Tables::first_format(self, journal)
    }

    fn confirmed(&self, journal: &str, follower: &str) -> Option<u64> {
        Tables::confirmed(self, journal, follower)
    }

    #[cfg(feature = "admin")]
    fn followers(&self, journal: &str) -> Vec<String> {
        Tables::followers(self, journal)
    }

    fn handled(&self) -> HashMap<Arc<str>, Position> {
        Tables::handled(self)
    }

    fn exact(&self) -> HashMap<String, u64> {
        Tables::exact(self)
    }

    fn asked_times(&self) -> u64 {
        Tables::asked_times(self)
    }

    fn read(
        &self,
        journal: &str,
        after: u64,
        most: (usize, usize),
    ) -> Result<Vec<Stored>, StoreError> {
        Tables::read(self, journal, after, most)
    }

    fn first(&self, journal: &str) -> Result<u64, StoreError> {
        Tables::first(self, journal)
    }

    fn format(&self, number: u16) -> Result<Arc<str>, StoreError> {
        Tables::format(self, number)
    }

    fn snapshot(&self, journal: &str, name: &str) -> Result<Option<Snapshot>, StoreError> {
        Tables::snapshot(self, journal, name)
    }

    fn term(&self, journal: &str, number: u64) -> Result<Term, StoreError> {
        Tables::term(self, journal, number)
    }

    fn skipped(&self, journal: &str, follower: &str) -> Result<(u64, u64), StoreError> {
        Tables::skipped(self, journal, follower)
    }

    fn aside(
        &self,
        journal: &str,
        follower: Option<&str>,
        most: (usize, usize),
    ) -> Result<Vec<Aside>, StoreError> {
        Tables::aside(self, journal, follower, most)
    }

    #[cfg(feature = "admin")]
    fn count_aside(&self, journal: &str, follower: &str, most: usize) -> Result<usize, StoreError> {
        Tables::count_aside(self, journal, follower, most)
    }

    fn asked(
        &self,
        journal: &str,
        follower: &str,
        but: &[u64],
    ) -> Result<Option<Record>, StoreError> {
        Tables::asked(self, journal, follower, but)
    }

    fn done(&self, journal: &str, receiver: &str) -> Result<(u64, Vec<u64>), StoreError> {
        Tables::done(self, journal, receiver)
    }

    fn count_asked(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        Tables::count_asked(self, journal, follower)
    }

    fn behind(&self, journals: &[Arc<str>]) -> Result<Vec<Behind>, StoreError> {
        Ok(journals.iter().flat_map(|journal| Tables::behind(self, journal)).collect())
    }

    fn local(&self) -> Option<&Tables> {
        Some(self)
    }

    fn progress(&self, journal: &str) -> Result<Vec<Progress>, StoreError> {
        Tables::progress(self, journal)
    }

    fn writers(&self, journal: &str) -> Result<usize, StoreError> {
        Tables::writers(self, journal)
    }

    fn time_of(&self, journal: &str, part: u128, number: u64) -> Result<u64, StoreError> {
        Tables::time_of(self, journal, part, number)
    }

    fn lacking(
        &self,
        journal: &str,
        behind: &HashMap<u128, u64>,
        until: &HashMap<u128, u64>,
        most: usize,
    ) -> Result<Vec<Passed>, StoreError> {
        Tables::lacking(self, journal, behind, until, most)
    }

    fn back_up(&self, to: &Path, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError> {
        Tables::back_up(self, to, is_wanted)
    }
}
