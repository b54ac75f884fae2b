//! The server of a simulated database: the file store's tables, under the rules of `writes.sql`.

use std::sync::Arc;

use parking_lot::Mutex;

use super::directory::DirectoryTable;
use super::leases::LeaseTable;
use crate::deterministic::watch;
use crate::store::backend::{JournalCache, LogStorage, OffsetStorage};
use crate::store::pending::{IMMEDIATE, PendingChange};
use crate::store::redb::{InlineWriter, RedbBackend, Savepoint};
use crate::store::{Journals, Outcome, ReadLimit, RecordStamp, StoreError, WriteError, WriteOp};

/// The data that all connections share.
pub(crate) struct Server {
    writer: Arc<InlineWriter>,
    /// The journals that the connections have open.
    pub(super) journals: Arc<Journals>,
    pub(super) leases: Mutex<LeaseTable>,
    pub(super) directory: Mutex<DirectoryTable>,
}

/// The contents of a database at one moment, as a backup or a lagging standby holds them.
pub(crate) struct Checkpoint {
    tables: Savepoint,
    leases: LeaseTable,
    directory: DirectoryTable,
}

impl Server {
    pub(crate) fn new() -> Arc<Self> {
        let journals = Arc::<Journals>::default();
        let writer = InlineWriter::new(Arc::clone(&journals), watch::Sender::new(0));
        Arc::new(Self { writer, journals, leases: Mutex::default(), directory: Mutex::default() })
    }

    pub(crate) fn tables(&self) -> &RedbBackend {
        self.writer.tables()
    }

    pub(crate) fn checkpoint(&self) -> Result<Checkpoint, StoreError> {
        Ok(Checkpoint {
            tables: self.tables().savepoint()?,
            leases: self.leases.lock().clone(),
            directory: self.directory.lock().clone(),
        })
    }

    /// Discards everything that was written after `checkpoint`. Fails if the database has since
    /// returned to an earlier checkpoint.
    pub(crate) fn revert_to(&self, checkpoint: Checkpoint) -> Result<(), StoreError> {
        self.writer.revert_to(&checkpoint.tables)?;
        *self.leases.lock() = checkpoint.leases;
        *self.directory.lock() = checkpoint.directory;
        Ok(())
    }

    /// Records that the server process has just started.
    pub(crate) fn restart(&self) {
        self.leases.lock().restart();
    }

    /// Applies a write at the server's time `now`.
    pub(super) fn write(&self, ops: Vec<WriteOp>, now: Option<u64>) -> Result<Outcome, WriteError> {
        for op in &ops {
            if matches!(op, WriteOp::SetPosition { is_first: true, .. }) && self.is_outdated(op)? {
                return Ok(Outcome::AlreadyHandled);
            }
        }
        let mut applied = Vec::new();
        for mut op in ops {
            if let WriteOp::Pending { change: PendingChange::Put(row), .. } = &mut op {
                if row.name.is_none() && (row.status.due, row.status.scheduled) == (IMMEDIATE, 0) {
                    row.status.scheduled = now.unwrap_or(0);
                }
            }
            if !self.is_outdated(&op)? {
                applied.extend(self.for_known_follower(op)?);
            }
        }
        if applied.is_empty() { Ok(Outcome::Written(0)) } else { self.writer.write(applied) }
    }

    /// Returns whether PostgreSQL skips an operation that a file would apply. A file has a single
    /// writer and loses no commits, so its operations cannot be outdated.
    fn is_outdated(&self, op: &WriteOp) -> Result<bool, StoreError> {
        let tables = self.tables();
        Ok(match op {
            WriteOp::Confirm { journal, follower, number, time } => {
                tables.confirmed(journal, follower).is_none_or(|stored| stored >= *number)
                    || self.is_lost(journal, RecordStamp { time: *time, number: *number })?
            }
            WriteOp::SaveProgress { journal, progress: Some(progress), time, .. } => {
                self.is_lost(journal, RecordStamp { time: *time, number: progress.last })?
            }
            WriteOp::Snapshot { journal, name, number, .. } => {
                tables.snapshot(journal, name)?.is_some_and(|stored| stored.number >= *number)
            }
            WriteOp::SetPosition { key, previous_committed, .. } => {
                tables.position(key)?.last.number < *previous_committed
            }
            // A probe changes nothing, and a commit is the most expensive part of a simulation.
            WriteOp::Probe => true,
            _ => false,
        })
    }

    /// Removes the part of an operation that would revive a forgotten follower.
    fn for_known_follower(&self, op: WriteOp) -> Result<Option<WriteOp>, WriteError> {
        let tables = self.tables();
        Ok(match op {
            WriteOp::Rewind { journal, follower, number }
                if tables.confirmed(&journal, &follower).is_none() =>
            {
                let next = (number + 1).max(*tables.retained(&journal).start());
                self.writer.write(vec![WriteOp::Discard {
                    journal,
                    follower,
                    numbers: next..=u64::MAX,
                }])?;
                None
            }
            WriteOp::Park { journal, follower, record, reason, after } => {
                let after = after.filter(|_| tables.confirmed(&journal, &follower).is_some());
                Some(WriteOp::Park { journal, follower, record, reason, after })
            }
            op => Some(op),
        })
    }

    /// Returns whether a failover has lost a record. A time of 0 matches every record.
    fn is_lost(&self, journal: &str, record: RecordStamp) -> Result<bool, StoreError> {
        if record.time == 0 {
            return Ok(false);
        }
        let limit = ReadLimit { records: 1, bytes: 0 };
        let next = self.tables().read(journal, record.number.saturating_sub(1), limit)?;
        Ok(next.first().is_none_or(|next| next.number == record.number && next.time != record.time))
    }
}

debug_by!(Server, |server| id: crate::store::Backend::id(server.tables()));
