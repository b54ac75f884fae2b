//! The blocking reads of a simulated database. Each read fails while the connection is down.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::MappedRwLockReadGuard;

use super::connection::{Connection, NAME, away};
use crate::deterministic::HashMap;
use crate::store::backend::{
    Backend, Capabilities, JournalCache, JournalInfo, LogStorage, OffsetStorage, SyncStorage,
};
use crate::store::health::Health;
use crate::store::id_types::{IdPage, IdQuery};
use crate::store::identity::Identity;
use crate::store::layouts::Layouts;
use crate::store::transfer::{CopyError, Engine, Exporter, Importer, Scope, Transfer};
use crate::store::{
    LaggingFollower, ParkedEntry, ParkedRun, PartDelta, Progress, ReadLimit, Record, RecordStamp,
    Snapshot, StoreError, StoredPosition, StoredRecord, Term, VersionEntry, shared,
};

/// Implements methods by calling the method of the same name on the server's tables.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> Result<$output, StoreError> {
            self.tables()?.$name($($argument),*)
        })*
    };
}

impl Backend for Connection {
    fn capabilities(&self) -> Capabilities {
        let has_clock = self.link.server_time().is_some();
        Capabilities { is_shared: true, may_lose_commits: true, has_clock }
    }

    fn health(&self) -> &Health {
        &self.health
    }

    fn layouts(&self) -> &Layouts {
        &self.layouts
    }

    fn store_error(&self, reason: &str) -> StoreError {
        away(reason)
    }

    forward! {
        fn about(name: &str) -> Option<String>;
        fn id_types(query: &IdQuery) -> IdPage;
        fn back_up(to: &Path, is_wanted: &dyn Fn() -> bool) -> ();
    }
}

impl JournalCache for Connection {
    fn journal(&self, name: &str) -> Option<MappedRwLockReadGuard<'_, JournalInfo>> {
        self.cache.journal(name)
    }
}

impl LogStorage for Connection {
    fn read(
        &self,
        journal: &str,
        after: u64,
        limit: ReadLimit,
    ) -> Result<Vec<StoredRecord>, StoreError> {
        let records = self.tables()?.read(journal, after, limit)?;
        if let Some(last) = records.last() {
            self.cache.advance_last(journal, last.number);
        }
        Ok(records)
    }

    fn read_after_checked(
        &self,
        journal: &str,
        after: RecordStamp,
        limit: ReadLimit,
    ) -> Result<Option<Vec<StoredRecord>>, StoreError> {
        let one = ReadLimit { records: 1, bytes: 0 };
        let mut records = self.tables()?.read(journal, after.number.saturating_sub(1), one)?;
        records.retain(|record| record.number == after.number);
        records.extend(self.read(journal, after.number, limit)?);
        Ok(shared::records_after(self, &self.cache, journal, after, records))
    }

    fn read_first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError> {
        let format = self.tables()?.first_format(journal);
        Ok(format.inspect(|format| self.cache.set_first_format(journal, format)))
    }

    fn read_last(&self, journal: &str) -> Result<u64, StoreError> {
        let last = self.tables()?.last(journal);
        self.cache.advance_last(journal, last);
        Ok(last)
    }

    fn format(&self, number: u16) -> Result<Arc<str>, StoreError> {
        self.server.tables().format(number)
    }

    fn term(&self, _: &str, _: u64) -> Result<Term, StoreError> {
        Ok(Term { id: self.id(), ..Term::default() })
    }

    forward! {
        fn first(journal: &str) -> u64;
        fn last_surviving(journal: &str, up_to: RecordStamp) -> u64;
        fn snapshot(journal: &str, name: &str) -> Option<Snapshot>;
    }
}

impl OffsetStorage for Connection {
    fn retry_generation(&self) -> u64 {
        self.cache.last_retry_request()
    }

    fn lagging(&self, journals: &[Arc<str>]) -> Result<Vec<LaggingFollower>, StoreError> {
        let mut followers = self.tables()?.lagging(journals)?;
        followers.retain(|LaggingFollower { journal, follower, .. }| {
            !self.server.leases.lock().is_held(&format!("follow/{journal}/{follower}"))
        });
        for lagging in &followers {
            self.read_last(&lagging.journal)?;
        }
        Ok(followers)
    }

    forward! {
        fn read_confirmed(journal: &str, follower: &str) -> Option<u64>;
        fn read_followers(journal: &str) -> Vec<String>;
        fn position(key: &str) -> StoredPosition;
        fn first_position_past(key: &str, record: RecordStamp) -> Option<String>;
        fn last_parked_run(journal: &str, follower: &str) -> ParkedRun;
        fn parked(journal: &str, follower: Option<&str>, limit: ReadLimit) -> Vec<ParkedEntry>;
        fn count_parked(journal: &str, follower: &str, limit: usize) -> usize;
        fn next_retry(journal: &str, follower: &str, except: &[u64]) -> Option<Record>;
        fn count_retries(journal: &str, follower: &str) -> u64;
        fn receiver_progress(journal: &str, receiver: &str) -> Progress;
    }
}

impl SyncStorage for Connection {
    forward! {
        fn version_vector(journal: &str) -> Vec<VersionEntry>;
        fn writer_count(journal: &str) -> usize;
        fn record_time(journal: &str, part: u128, number: u64) -> u64;
        fn deltas(
            journal: &str,
            after: &HashMap<u128, u64>,
            until: &HashMap<u128, u64>,
            max_bytes: usize
        ) -> Vec<PartDelta>;
    }
}

impl Transfer for Connection {
    fn engine(&self) -> Engine {
        Engine::Redb
    }

    fn identity(&self) -> &Identity {
        self.server.tables().identity()
    }

    fn check_unused(&self) -> Result<Option<String>, CopyError> {
        Ok(None)
    }

    forward! {
        fn export(scope: Scope) -> Box<dyn Exporter + '_>;
        fn import() -> Box<dyn Importer + '_>;
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAME)
    }
}
