//! The rows in `tellwire.batches`, by which the server recognizes a repeated call.
//!
//! Each writer deletes its own old rows by key. Only the rare sweep for the rows of writers that
//! have ended reads the whole table, because the index on the time stops filtering once pages have
//! been reused.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::store::clock::micros;
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::Arg;

/// Identifies the calls of a store's writer.
pub(crate) struct Calls {
    /// A random ID, by which the server distinguishes these calls from those of other writers.
    pub(crate) writer: String,
    last_number: AtomicU64,
}

/// The progress of the deletion of old calls.
#[derive(Default)]
pub(crate) struct Cleanup {
    /// The number of the writer's last call at earlier rounds, oldest first.
    marks: VecDeque<(Instant, u64)>,
    /// The number up to which the writer's calls are deleted.
    deleted: u64,
    swept_at: Option<Instant>,
}

impl Calls {
    pub(crate) fn new() -> Self {
        Self { writer: format!("{:032x}", fastrand::u128(..)), last_number: AtomicU64::new(0) }
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl Cleanup {
    /// Deletes old calls. `server_time` is in microseconds since the Unix epoch, or 0 if it is
    /// unknown. After a failure, a later round deletes the rows.
    pub(crate) async fn run_round(
        &mut self,
        backend: &PostgresBackend,
        now: Instant,
        server_time: u64,
    ) {
        if server_time == 0 {
            return;
        }
        let cutoff = || Arg::number(server_time.saturating_sub(micros(KEEP_CALLS)));
        if self.swept_at.is_none_or(|swept_at| swept_at + SWEEP_INTERVAL <= now) {
            self.swept_at = backend.rows(SWEEP, vec![cutoff()]).await.ok().map(|_| now);
        }
        if self.marks.back().is_none_or(|(marked_at, _)| *marked_at + MARK_INTERVAL <= now) {
            self.marks.push_back((now, backend.calls.last_number.load(Ordering::Relaxed)));
        }
        // The last call of a mark may have reached the server only after the mark.
        let old = self.marks.partition_point(|(at, _)| *at + KEEP_CALLS + MARK_INTERVAL <= now);
        let last = self.marks.drain(..old).map(|(_, number)| number).max();
        if let Some(last) = last.filter(|last| *last > self.deleted) {
            let writer = Arg::text(backend.calls.writer.clone());
            let args = vec![writer, Arg::number(self.deleted), Arg::number(last), cutoff()];
            if backend.rows(DELETE_OWN, args).await.is_ok() {
                self.deleted = last;
            }
        }
    }
}

/// The time within which a writer that lost a response has retried.
pub(crate) const KEEP_CALLS: Duration = Duration::from_secs(600);
/// A call that was revoked later has a newer time, and is left to a sweep. `IS TRUE` keeps the
/// planner from choosing the index on the time.
const DELETE_OWN: &str = "DELETE FROM tellwire.batches WHERE store = $1 AND number > $2 \
    AND number <= $3 AND (time < to_timestamp($4 / 1000000)) IS TRUE";
const SWEEP: &str = "DELETE FROM tellwire.batches WHERE time < to_timestamp($1 / 1000000)";
const MARK_INTERVAL: Duration = Duration::from_secs(10);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);
