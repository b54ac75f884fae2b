//! Journal retention in PostgreSQL: deletes expired records in chunks, each in its own transaction.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::policies::Policies;
use crate::store::clock::micros;
use crate::store::clock_steps::StepGuard;
use crate::store::position::{MAX_POSITION_BYTES_PER_ACTOR, POSITION_OVERHEAD_BYTES, warn_evicted};
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::transfer::presence::MARK_SESSION;
use crate::store::postgres::writer::batch::escape;
use crate::store::postgres::writer::calls::{Cleanup, KEEP_CALLS};
use crate::store::{Journals, Retention, StoreError};

/// The retention policies set by this process, and the state of the retention task.
#[derive(Default)]
pub(crate) struct RetentionState {
    policies: Mutex<Policies>,
    /// Whether the positions of some actors may exceed their size limit.
    needs_trim: AtomicBool,
    changed: Notify,
}

/// The server's clock, without the forward steps that this process has observed.
pub(crate) struct ServerClock {
    began: Instant,
    /// The longest retention of any journal so far.
    longest_retention: Duration,
    records: StepGuard,
    batches: StepGuard,
}

/// The times that deletions may assume, in microseconds since the Unix epoch. The default lets
/// nothing expire.
#[derive(Default)]
pub(crate) struct GuardedTimes {
    records: u64,
    pub(crate) batches: u64,
}

impl ServerClock {
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            longest_retention: Duration::ZERO,
            records: StepGuard::default(),
            batches: StepGuard::default(),
        }
    }

    pub(crate) async fn read(
        &mut self,
        backend: &PostgresBackend,
        policies: &[(Arc<str>, Retention)],
    ) -> GuardedTimes {
        for (_, policy) in policies {
            if let Retention::For(time) = policy {
                self.longest_retention = self.longest_retention.max(*time);
            }
        }
        // A pooler may have replaced the marked session, so each round marks its session again.
        let sql = format!("SELECT tellwire.now_2() / 1000, {MARK_SESSION}");
        let rows = backend.rows(&sql, vec![]).await.unwrap_or_default();
        let Some(row) = rows.first() else { return GuardedTimes::default() };
        let uptime = self.began.elapsed();
        let time = number(row, 0);
        GuardedTimes {
            records: 1_000 * self.records.sample(uptime, time, self.longest_retention),
            batches: 1_000 * self.batches.sample(uptime, time, KEEP_CALLS),
        }
    }
}

impl RetentionState {
    pub(crate) fn set_policy(&self, journal: &Arc<str>, policy: Retention) {
        self.policies.lock().set(journal, policy);
        self.changed.notify_one();
    }

    pub(crate) fn request_trim(&self) {
        self.needs_trim.store(true, Ordering::Relaxed);
        self.changed.notify_one();
    }
}

/// Returns the time until journals with these policies are checked again.
fn round_interval(policies: &[(Arc<str>, Retention)]) -> Duration {
    let interval = |(_, policy): &(Arc<str>, Retention)| match policy {
        Retention::For(time) => (*time).clamp(MIN_INTERVAL, INTERVAL),
        _ => INTERVAL,
    };
    policies.iter().map(interval).min().unwrap_or(INTERVAL)
}

/// Runs the retention task until the store is closed.
pub(crate) async fn run(backend: Arc<PostgresBackend>, journals: Weak<Journals>) {
    let mut cleanup = Cleanup::default();
    let mut next_round = Instant::now();
    let mut clock = ServerClock::new();
    loop {
        let is_round = Instant::now() >= next_round;
        let due = if is_round {
            let open = journals.upgrade().map_or_else(Vec::new, |journals| journals.opened());
            let mut policies = backend.retention.policies.lock();
            // Discard the changed policies, because the round includes those journals.
            policies.take_changed();
            policies.next_round(open)
        } else {
            backend.retention.policies.lock().take_changed()
        };
        let interval = round_interval(&due);
        let has_age_limit = due.iter().any(|(_, policy)| matches!(policy, Retention::For(_)));
        let times = if is_round || has_age_limit {
            clock.read(&backend, &due).await
        } else {
            GuardedTimes::default()
        };
        for (journal, policy) in due {
            let holders =
                || journals.upgrade().map_or_else(Vec::new, |journals| journals.holders(&journal));
            // After a failure, the remaining records are deleted in a later round.
            while backend
                .delete_expired(&journal, policy, &holders(), times.records)
                .await
                .is_ok_and(|count| count >= CHUNK_ROWS)
            {}
        }
        if backend.retention.needs_trim.swap(false, Ordering::Relaxed) {
            // After a failure, the positions of further journals trigger another trim.
            while backend.trim_positions().await.is_ok_and(|count| count >= CHUNK_ROWS) {}
        }
        if is_round {
            cleanup.run_round(&backend, Instant::now().into_std(), times.batches).await;
            backend.recheck_privileges().await;
            next_round = Instant::now() + interval;
        }
        next_round = next_round.min(Instant::now() + interval);
        tokio::select! { biased;
            () = sleep_until(next_round) => {}
            () = backend.retention.changed.notified() => {}
        }
    }
}

impl PostgresBackend {
    /// Deletes up to `CHUNK_ROWS` expired records, and returns the number deleted.
    async fn delete_expired(
        &self,
        journal: &str,
        policy: Retention,
        holders: &[Arc<str>],
        now: u64,
    ) -> Result<u64, StoreError> {
        let (condition, bound) = match policy {
            Retention::All => return Ok(0),
            Retention::UntilConfirmed => (UNTIL_CONFIRMED, 0),
            Retention::For(time) => (FOR_TIME, now.saturating_sub(micros(time))),
            Retention::Bytes(bytes) => (BYTES, bytes),
        };
        // Expired records form a prefix of the journal, so only the first `CHUNK_ROWS` records need
        // to be examined.
        let sql = format!(
            "WITH ends AS (SELECT j.id, last.number, last.upto FROM tellwire.journals j, LATERAL \
             (SELECT * FROM tellwire.records r WHERE r.journal = j.id ORDER BY number DESC LIMIT \
             1) last WHERE j.name = $1), old AS (SELECT r.journal, r.number FROM ends, LATERAL \
             (SELECT journal, number, time, upto FROM tellwire.records WHERE journal = ends.id \
             ORDER BY number LIMIT {CHUNK_ROWS}) r WHERE r.number < ends.number AND {condition}), \
             gone AS (DELETE FROM tellwire.records r USING old WHERE r.journal = old.journal AND \
             r.number = old.number RETURNING r.number) SELECT count(*), max(number) FROM gone"
        );
        let mut args = vec![Arg::text(escape(journal)), Arg::number(bound)];
        if policy == Retention::UntilConfirmed {
            args.push(Arg::texts(holders.iter().map(|name| escape(name)).collect()));
        }
        let rows = self.rows(&sql, args).await?;
        let (count, last) = rows.first().map_or((0, 0), |row| (number(row, 0), number(row, 1)));
        if count > 0 {
            self.cache.set_first(journal, last + 1);
            let args = vec![Arg::text(escape(journal)), Arg::number(last)];
            // If this query fails, the next deletion removes these runs too.
            drop(self.rows(DELETE_RUNS, args).await);
        }
        Ok(count)
    }

    /// Deletes up to `CHUNK_ROWS` positions of actors that exceed their size limit, and returns the
    /// number deleted.
    ///
    /// The query skips locked rows, so no write can become the victim of a deadlock with this
    /// query.
    async fn trim_positions(&self) -> Result<u64, StoreError> {
        // A key ends with the local path and the node, each preceded by a NUL. `$1` is the escaped
        // NUL.
        let sql = format!(
            "WITH ranked AS (SELECT key, time, sum(octet_length(replace(key, $1, '0')) + \
             {POSITION_OVERHEAD_BYTES}) OVER (PARTITION BY split_part(reverse(key), reverse($1), \
             1), split_part(reverse(key), reverse($1), 2) ORDER BY time > tellwire.now_2(), time \
             DESC, key) AS taken FROM tellwire.handled WHERE exact IS NULL), old AS (SELECT \
             it.key FROM tellwire.handled it JOIN ranked USING (key, time) WHERE taken > \
             {MAX_POSITION_BYTES_PER_ACTOR} AND it.exact IS NULL LIMIT {CHUNK_ROWS} FOR UPDATE OF \
             it SKIP LOCKED), gone AS (DELETE FROM tellwire.handled it USING old WHERE it.key = \
             old.key RETURNING 1) SELECT count(*) FROM gone"
        );
        let rows = self.rows(&sql, vec![Arg::text(escape("\0"))]).await?;
        let count = rows.first().map_or(0, |row| number(row, 0));
        warn_evicted(count);
        Ok(count)
    }
}

/// The deletion condition for `Retention::UntilConfirmed`. All records are kept if the journal has
/// no follower, or if a follower in `$3` is not stored yet.
///
/// Every condition mentions `$2`, so that the statement uses each of its parameters.
const UNTIL_CONFIRMED: &str = "$2 = 0 AND r.number <= (SELECT min(c.number) FROM \
    tellwire.confirmed c WHERE c.journal = ends.id) AND NOT EXISTS (SELECT FROM unnest($3) \
    held (name) WHERE NOT EXISTS (SELECT FROM tellwire.confirmed c WHERE c.journal = ends.id \
    AND c.follower = held.name))";
const FOR_TIME: &str = "r.time < $2";
const BYTES: &str = "r.upto <= ends.upto - $2";
/// Deletes the runs that map deleted records to their writers, since that mapping is no longer
/// needed.
const DELETE_RUNS: &str = "DELETE FROM tellwire.runs it USING tellwire.journals j \
    WHERE j.name = $1 AND it.journal = j.id AND it.last + it.shift <= $2";
/// The maximum number of rows deleted in one transaction.
const CHUNK_ROWS: u64 = 10_000;
/// The interval between retention rounds.
const INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between rounds, for journals whose retention time is shorter than
/// `INTERVAL`.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
