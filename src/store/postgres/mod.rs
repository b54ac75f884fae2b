//! PostgreSQL backend: a store that many nodes share, and whose acknowledged writes outlive any
//! node.
//!
//! ```text
//! writes ─▶ Writer ─ one call of `write_2`, which is one transaction ─▶ safe_writes.sql
//! reads  ─▶ two connections that read ◀──────────────────────────────────┤
//!           Watching: has anybody else written? ◀────────────────────────┘
//! ```
//!
//! The backend runs on a dedicated thread, like the writer of a file store.
//!
//! The backend keeps no session state on the server: no named statements, and no locks that outlive
//! a call. A connection pooler can therefore be used, and a paused or partitioned node blocks no
//! other node. A call whose response was lost is retried, and the server deduplicates the retry by
//! the call's number.

mod batch;
mod cache;
mod entities;
mod init;
mod leases;
mod link;
mod migrations;
mod notices;
mod policies;
mod polling;
mod pool;
mod reads;
mod retention;
mod sync;
mod target;
mod writer;

use std::fmt;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout_at};
use tokio_postgres::Row;

use self::cache::Known;
use self::entities::{ListKeys, Queue, ReadState};
use self::leases::Leasing;
use self::link::{Arg, Failure};
use self::pool::{Connection, Pool};
use self::retention::Keeping;
use self::target::{TO_ANSWER, Target};
use self::writer::Writer;
use super::Write;
use super::health::Health;
use super::{Inner, Journals, MOST_WAITING, Store, StoreError};
use crate::backoff::Backoff;
use crate::store::from_thread;

/// The state of a PostgreSQL store in this process, shared by the store's tasks.
pub(super) struct Shared {
    target: Target,
    id: u128,
    /// The runtime of the store's thread.
    runtime: Handle,
    /// The idle read connections.
    idle: Mutex<Vec<Connection>>,
    pool: Pool,
    state_reads: Queue<ReadState>,
    key_reads: Queue<ListKeys>,
    leasing: Leasing,
    /// Limits the number of concurrent read queries to `READERS`.
    turns: Semaphore,
    known: Known,
    health: Health,
    /// The event that clears the current error in `health`, if any.
    cure: Mutex<Cure>,
    keeping: Keeping,
    /// Notified when the write queue is closed, because the last `Store` handle was dropped.
    closed: Notify,
}

/// The event that shows that a database error has been resolved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cure {
    /// Any successful call, because the server was unreachable.
    Read,
    /// A successful write, because reads do not reveal other write problems.
    Write,
    /// A successful check of all privileges, because a single successful call does not prove that
    /// all privileges are granted.
    Rights,
}

/// The result of opening a store, with any warnings about the server's settings.
type Opened = Result<(Arc<Shared>, Vec<&'static str>), StoreError>;

impl Store {
    /// Opens a store in a PostgreSQL database, and creates the tables if necessary. Many nodes can
    /// use the store concurrently.
    ///
    /// Requires the `postgres` feature.
    ///
    /// ```no_run
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// use tellwire::service::journal::Store;
    ///
    /// let store = Store::connect("postgres://shop:secret@db-1,db-2/shop").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// `url` is a [libpq connection string], either a URL or `key=value` pairs. As with `psql`,
    /// omitted options are taken from the `PG*` environment variables, the service and password
    /// files, and the certificates in `~/.postgresql`. An unsupported option causes an error that
    /// names the option.
    ///
    /// The store differs from libpq in these ways:
    ///
    /// - `sslmode` defaults to `require` unless every host is on this machine. To authenticate the
    ///   server too, use `sslmode=verify-full` with `sslrootcert=FILE` or `sslrootcert=system`.
    /// - A missing `sslrootcert` file that the string names is an error whenever TLS may be used.
    /// - `connect_timeout` defaults to 5 seconds per address, and `tcp_user_timeout` to 10 seconds.
    /// - The store always selects a server that accepts writes.
    /// - A repeated `host` option adds a host instead of replacing the previous host.
    ///
    /// [libpq connection string]: https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-CONNSTRING
    ///
    /// The first node of a newer release migrates the schema in a way that is compatible with
    /// running nodes. That node must connect as the owner of the schema's objects, or as a member
    /// of that role. A new store needs a database with the encoding `UTF8`.
    ///
    /// # Errors
    /// Returns [`StoreError::Away`] if `url` is invalid, the server is unreachable or rejects the
    /// connection, or the server's settings are unsuitable. The error never contains the password.
    ///
    /// Returns [`StoreError::Newer`] if the tables have a version that only a newer release
    /// supports.
    pub async fn connect(url: &str) -> Result<Self, StoreError> {
        let target = Target::read(url)?;
        let (writes, gathered) = mpsc::channel(MOST_WAITING);
        let (commits, committed) = watch::channel(0);
        let (opened, opening) = oneshot::channel();
        let journals = Arc::new(Journals::default());
        let (used, failed) = (Arc::downgrade(&journals), target.clone());
        let writer = thread::Builder::new()
            .name("tellwire-store".to_owned())
            .spawn(move || run(target, (gathered, commits), used, opened));
        let writer = writer.map_err(|error| failed.away(error.to_string()))?;
        let ended = || Err(failed.away("its thread has ended"));
        let (shared, warnings) = from_thread(opening).await.unwrap_or_else(ended)?;
        for warning in warnings {
            tracing::warn!(store = failed.name, "{warning}");
        }
        let tables = Arc::new(shared);
        Ok(Self(Arc::new(Inner::new(tables, Some(writes), Some(writer), committed, journals))))
    }
}

/// The main function of the store's thread. Opens the database and runs the store's tasks until the
/// store is closed.
fn run(
    target: Target,
    (writes, commits): (mpsc::Receiver<Write>, watch::Sender<u64>),
    journals: Weak<Journals>,
    opened: oneshot::Sender<Opened>,
) {
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(opened.send(Err(target.away(error.to_string())))),
    };
    runtime.block_on(async {
        let (link, id, warnings) = match target.open().await {
            Ok(link) => link,
            Err(error) => return drop(opened.send(Err(error))),
        };
        let shared = Arc::new(Shared::new(target, id));
        let link = shared.pool.adopt(link);
        shared.runtime.spawn(entities::run::<ReadState>(Arc::clone(&shared)));
        shared.runtime.spawn(entities::run::<ListKeys>(Arc::clone(&shared)));
        shared.runtime.spawn(retention::run(Arc::clone(&shared), Weak::clone(&journals)));
        shared.runtime.spawn(polling::run(Arc::clone(&shared), journals, commits.clone()));
        if opened.send(Ok((Arc::clone(&shared), warnings))).is_ok() {
            let closed = async {
                shared.closed.notified().await;
                sleep(TO_CLOSE).await;
            };
            tokio::select! {
                () = Writer::new(Arc::clone(&shared), writes, (commits, link)).run() => {}
                // The remaining writes are best-effort, and their data can be reconstructed.
                () = closed => {}
            }
        }
    });
}

impl Shared {
    fn new(target: Target, id: u128) -> Self {
        Self {
            target,
            id,
            runtime: Handle::current(),
            idle: Mutex::default(),
            pool: Pool::default(),
            state_reads: Queue::new(),
            key_reads: Queue::new(),
            leasing: Leasing::default(),
            turns: Semaphore::new(READERS),
            known: Known::default(),
            health: Health::default(),
            cure: Mutex::new(Cure::Read),
            keeping: Keeping::default(),
            closed: Notify::new(),
        }
    }

    /// Runs a query, retrying for [`OUTAGE_TIMEOUT`] while the server is unavailable.
    async fn rows(&self, sql: &str, args: Vec<Arg>) -> Result<Vec<Row>, StoreError> {
        let rows = self.rows_until(Instant::now() + OUTAGE_TIMEOUT, TO_ANSWER, sql, &args).await;
        rows.map_err(|failure| self.target.away(failure.why()))
    }

    /// Runs a query, retrying until `deadline` while the server is unavailable.
    async fn rows_until(
        &self,
        deadline: Instant,
        longest: Duration,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<Row>, Failure> {
        let mut backoff = BACKOFF;
        let mut failure = Failure::Lost("earlier queries have not been answered".to_owned());
        while let Ok(turn) = timeout_at(deadline.into(), self.turns.acquire()).await {
            let rows = self.rows_within(longest, sql, args).await;
            drop(turn);
            self.note_read(rows.as_ref().err());
            let left = deadline.saturating_duration_since(Instant::now());
            match rows {
                Err(lost) if lost.is_transient() && !left.is_zero() => failure = lost,
                rows => return rows,
            }
            let delay = backoff.next_jittered(&mut fastrand::Rng::new());
            sleep(delay.min(left)).await;
        }
        Err(failure)
    }

    /// Runs a query whose result may be large. After each timeout, the query is retried with a
    /// longer timeout, up to `longest`.
    async fn rows_within(
        &self,
        longest: Duration,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<Row>, Failure> {
        let mut time = TO_ANSWER;
        loop {
            let rows = self.rows_once(time, (sql, args)).await;
            if time >= longest || !rows.as_ref().is_err_and(|why| *why == Failure::TimedOut(time)) {
                return rows;
            }
            let store = &self.target.name;
            tracing::warn!(store, "records were not read within {time:?}: they get more time");
            time = (4 * time).min(longest);
        }
    }

    /// Returns the error for a caller that has waited for [`OUTAGE_TIMEOUT`].
    fn timed_out(&self) -> StoreError {
        let silence = || self.target.away(format!("no answer within {OUTAGE_TIMEOUT:?}"));
        self.health.trouble().unwrap_or_else(silence)
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        self.pool.connect(&self.target).await
    }

    /// Updates the health status after a read, so that an outage and its end are reported even
    /// without writes.
    fn note_read(&self, failure: Option<&Failure>) {
        match failure {
            Some(failure) if failure.is_transient() => self.note_away(failure.why()),
            Some(failure @ Failure::Denied(_)) => self.note(Some(failure)),
            Some(_) => {}
            None => self.note_cured(Cure::Read),
        }
    }

    /// Updates the health status after a write.
    fn note(&self, failure: Option<&Failure>) {
        let Some(failure) = failure else { return self.note_cured(Cure::Write) };
        let mut cure = self.cure.lock();
        *cure = if matches!(failure, Failure::Denied(_)) { Cure::Rights } else { Cure::Write };
        self.health.note(Some(self.target.away(failure.why())));
    }

    /// Checks whether missing privileges have been granted, and clears the error if so.
    async fn look_at_rights(&self) {
        let is_lacking = *self.cure.lock() == Cure::Rights;
        if is_lacking && self.rows(LACKING_RIGHTS, vec![]).await.is_ok_and(|it| it.is_empty()) {
            self.note_cured(Cure::Rights);
        }
    }

    /// Records that a read could not reach the server, unless the writer is retrying and reports
    /// its own error.
    fn note_away(&self, why: String) {
        let mut cure = self.cure.lock();
        if *cure != Cure::Write {
            *cure = Cure::Read;
            self.health.note(Some(self.target.away(why)));
        }
    }

    fn note_cured(&self, by: Cure) {
        let mut cure = self.cure.lock();
        if *cure == by || *cure == Cure::Read {
            *cure = Cure::Read;
            self.health.note(None);
        }
    }

    async fn rows_once(&self, time: Duration, call: (&str, &[Arg])) -> Result<Vec<Row>, Failure> {
        let idle = self.idle.lock().pop().filter(|link| !link.is_closed());
        let link = match idle {
            Some(link) => link,
            None => self.connect().await.inspect_err(|it| self.note_away(it.why()))?,
        };
        let rows = link.rows_within(&self.target, time, call).await?;
        if link.is_owned() {
            self.idle.lock().push(link);
        }
        Ok(rows)
    }

    /// Runs `work` on the store's thread and blocks until `work` completes. Must be called only on
    /// a blocking thread.
    fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (done, waits) = sync_channel(1);
        self.runtime.spawn(async move { drop(done.send(work.await)) });
        waits.recv().unwrap_or_else(|_| Err(writer::ended(self)))
    }
}

/// The backoff between attempts to reach the server. The maximum delay is short, so that a server
/// that returns just before [`OUTAGE_TIMEOUT`] is still reached.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

impl fmt::Display for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.target.name)
    }
}

const LACKING_RIGHTS: &str = "SELECT 1 FROM pg_class, \
    unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) it \
    WHERE relkind = 'r' AND relnamespace = 'tellwire'::regnamespace \
    AND NOT (has_table_privilege(oid, it) AND has_schema_privilege(relnamespace, 'USAGE')) \
    UNION ALL SELECT 1 FROM pg_proc \
    WHERE pronamespace = 'tellwire'::regnamespace AND NOT has_function_privilege(oid, 'EXECUTE')";
/// The maximum number of concurrent read queries, and therefore of read connections.
const READERS: usize = 2;
/// How long closing the store waits for pending writes.
const TO_CLOSE: Duration = Duration::from_secs(2);
/// How long a read or a write waits for an unavailable server, measured from the time of the
/// request.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(all(test, feature = "testkit", unix))]
mod tests;
