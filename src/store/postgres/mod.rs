//! PostgreSQL backend: a store that many nodes share, and whose acknowledged writes outlive any
//! node.
//!
//! ```text
//! writes ─▶ Writer ─ one call of a function in one transaction ─▶ database (writes.sql)
//! reads  ─▶ two read connections ◀───────────────────────────────────┤
//!           polling for writes by other nodes ◀──────────────────────┘
//! ```
//!
//! The backend runs on a dedicated thread, like the writer of a file store.
//!
//! The backend relies on no session state on the server: it names no statements, and the only lock
//! that outlives a call is the marker in [`presence`]. A connection pooler can therefore be used,
//! and a paused or partitioned node blocks no other node. A call whose response was lost is
//! retried, and the server deduplicates the retry by the call's number.

mod connection;
mod directory;
mod entities;
mod leases;
mod log;
mod offsets;
mod reads;
mod schema;
mod session;
mod sync;
mod top_up;
mod transfer;
mod writer;

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout_at};
use tokio_postgres::Row;
use tokio_util::sync::CancellationToken;

use self::connection::link::{Arg, Failure};
use self::connection::pool::{Connection, Pool};
use self::connection::requests::{self, Queue};
use self::connection::settings::{QUERY_TIMEOUT, Target};
use self::entities::collections::{ReadRevisedState, SweepCursor};
use self::entities::pending::ReadDue;
use self::entities::receipts::ExpiryCursor;
use self::entities::states::{ListKeys, ReadState, ReadVersion};
use self::leases::LeaseQueue;
use self::log::retention::{self, RetentionState};
use self::schema::init::About;
use self::session::PostgresSession;
use self::top_up::TopUpQueue;
use self::writer::Writer;
use self::writer::calls::Calls;
use super::Write;
use super::blocking::{ReadRequest, WRITE_QUEUE_CAPACITY, WriterThread, recv_from_thread};
use super::collections::RowQuery;
use super::health::Health;
use super::identity::{Access, Identity, UNFINISHED_VERSION};
use super::pending::{BucketQuery, DueScan};
use super::receipts::ReceiptQuery;
use super::shared::{self, MetadataCache};
use super::{Journals, Store, StoreError};
use crate::backoff::Backoff;
use crate::deterministic::watch;
use crate::store::layouts::Layouts;

/// The state of a PostgreSQL store in this process, shared by the store's tasks.
pub(super) struct PostgresBackend {
    target: Target,
    identity: Identity,
    layouts: Layouts,
    /// Whether the database has received a copy; see [`copied`].
    is_copy: AtomicBool,
    /// The runtime of the store's thread.
    runtime: Handle,
    /// The idle read connections.
    idle: Mutex<Vec<Connection>>,
    pool: Pool,
    state_reads: Queue<ReadState>,
    version_reads: Queue<ReadVersion>,
    key_reads: Queue<ListKeys>,
    bucket_reads: Queue<BucketQuery>,
    due_scans: Queue<DueScan>,
    due_reads: Queue<ReadDue>,
    receipt_reads: Queue<ReceiptQuery>,
    revised_state_reads: Queue<ReadRevisedState>,
    row_reads: Queue<RowQuery>,
    sweep: SweepCursor,
    lease_queue: LeaseQueue,
    /// Held during a write to the directory, so that those writes keep their order.
    directory_turn: tokio::sync::Mutex<()>,
    top_ups: TopUpQueue,
    /// Limits the number of concurrent read queries to `MAX_READERS`.
    read_permits: Semaphore,
    cache: MetadataCache,
    health: Health,
    /// The event that clears the current error in `health`, if any.
    recovery: Mutex<RecoverySignal>,
    retention: RetentionState,
    expiry: ExpiryCursor,
    calls: Calls,
    /// Notified when the write queue is closed, because the last `Store` handle was dropped.
    closed: Notify,
}

/// The event that shows that a database error has been resolved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RecoverySignal {
    /// Any successful call, because the server was unreachable.
    Read,
    /// A successful write, because reads do not reveal other write problems.
    Write,
    /// A successful check of all privileges, because a single successful call does not prove that
    /// all privileges are granted.
    Privileges,
}

/// The result of opening a store, with any warnings about the server's settings.
type OpenResult = Result<(Arc<PostgresBackend>, Vec<&'static str>), StoreError>;

impl Store {
    /// Opens a store in a PostgreSQL database, and creates the tables if necessary. Many nodes can
    /// use the store concurrently.
    ///
    /// Requires the `postgres` feature.
    ///
    /// ```no_run
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// use tellwire::Store;
    ///
    /// let store = Store::connect("postgres://shop:secret@db-1,db-2/shop").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// `url` is a [`libpq` connection string], either a URL or `key=value` pairs. As with `psql`,
    /// omitted options are taken from the `PG*` environment variables, the service and password
    /// files, and the certificates in `~/.postgresql`. An unsupported option causes an error that
    /// names the option.
    ///
    /// The store differs from libpq in these ways:
    ///
    /// - `sslmode` defaults to `verify-full` for every host but a loopback address or a socket. The
    ///   CA is taken from `sslrootcert`, from `~/.postgresql/root.crt`, or else from the system.
    /// - A missing `sslrootcert` file that the string names is an error whenever TLS may be used.
    /// - `connect_timeout` defaults to 5 seconds per address, and `tcp_user_timeout` to 10 seconds.
    /// - The store always selects a server that accepts writes.
    /// - A repeated `host` option adds a host instead of replacing the previous host.
    ///
    /// [`libpq` connection string]: https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-CONNSTRING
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
        let store = Self::connect_for_copy(url).await?;
        store.check_finished().map(|()| store)
    }

    /// Like [`connect`](Self::connect), but also opens the destination of an interrupted
    /// [copy](Self::copy_to). Such a store refuses all writes until another copy has finished.
    ///
    /// # Errors
    /// Returns the errors of [`connect`](Self::connect), except for [`StoreError::UnfinishedCopy`].
    pub async fn connect_for_copy(url: &str) -> Result<Self, StoreError> {
        Self::connect_to(Target::parse(url)?).await
    }

    /// Opens an existing store in a PostgreSQL database for reading, for example to verify or
    /// [copy](Self::copy_to) the store. Nodes may use the store meanwhile.
    ///
    /// Requires the `postgres` feature.
    ///
    /// Unlike [`connect`](Self::connect), this function neither creates nor migrates the schema,
    /// and works with a standby, or with a role that may only read. Of several hosts, a server that
    /// accepts writes is preferred. Every write fails with [`StoreError::ReadOnly`].
    ///
    /// Verifying and copying also work with the schema of an earlier release. Other reads may fail
    /// until a node of this release has migrated the schema.
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if the database holds no store, and otherwise the errors of
    /// [`connect`](Self::connect).
    pub async fn connect_read_only(url: &str) -> Result<Self, StoreError> {
        let mut target = Target::parse(url)?;
        target.access = Access::ReadOnly;
        let store = Self::connect_to(target).await?;
        store.check_finished().map(|()| store)
    }

    /// Opens an existing store for writing, but neither creates nor migrates its schema.
    pub(crate) async fn connect_unchanged(url: &str) -> Result<Self, StoreError> {
        let mut target = Target::parse(url)?;
        target.access = Access::Unmigrated;
        Self::connect_to(target).await
    }

    async fn connect_to(target: Target) -> Result<Self, StoreError> {
        let (writes, queue) = mpsc::channel(WRITE_QUEUE_CAPACITY);
        let (commits, committed) = watch::channel(0);
        let (open_sender, open_receiver) = oneshot::channel();
        let journals = Arc::new(Journals::default());
        let weak_journals = Arc::downgrade(&journals);
        let error_target = target.clone();
        let writer = thread::Builder::new()
            .name("tellwire-store".to_owned())
            .spawn(move || run(target, queue, commits, weak_journals, open_sender));
        let writer = writer.map_err(|error| error_target.error(error.to_string()))?;
        let thread_stopped = || Err(error_target.error("the store thread terminated unexpectedly"));
        let (backend, warnings) =
            recv_from_thread(open_receiver).await.unwrap_or_else(thread_stopped)?;
        for warning in warnings {
            tracing::warn!(store = error_target.name, "{warning}");
        }
        let reads = Arc::new(Arc::clone(&backend));
        let writer = WriterThread::new(Arc::clone(&reads) as _, writes, Some(writer));
        Ok(Self::new(reads, PostgresSession::new(backend, writer), committed, journals))
    }
}

/// The main function of the store's thread. Opens the database and runs the store's tasks until the
/// store is closed.
fn run(
    target: Target,
    writes: mpsc::Receiver<Write>,
    commits: watch::Sender<u64>,
    journals: Weak<Journals>,
    open_sender: oneshot::Sender<OpenResult>,
) {
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(open_sender.send(Err(target.error(error.to_string())))),
    };
    runtime.block_on(async {
        let (link, about, warnings) = match target.open().await {
            Ok(link) => link,
            Err(error) => return drop(open_sender.send(Err(error))),
        };
        let backend = Arc::new(PostgresBackend::new(target, about));
        let link = backend.pool.adopt(link);
        backend.runtime.spawn(requests::run::<ReadState>(Arc::clone(&backend)));
        backend.runtime.spawn(requests::run::<ReadVersion>(Arc::clone(&backend)));
        backend.runtime.spawn(requests::run::<ListKeys>(Arc::clone(&backend)));
        backend.runtime.spawn(requests::run::<BucketQuery>(Arc::clone(&backend)));
        backend.runtime.spawn(requests::run::<DueScan>(Arc::clone(&backend)));
        backend.runtime.spawn(requests::run::<ReadDue>(Arc::clone(&backend)));
        backend.runtime.spawn(requests::run::<ReceiptQuery>(Arc::clone(&backend)));
        backend.runtime.spawn(requests::run::<ReadRevisedState>(Arc::clone(&backend)));
        backend.runtime.spawn(requests::run::<RowQuery>(Arc::clone(&backend)));
        if backend.target.access == Access::ReadWrite {
            backend.runtime.spawn(retention::run(Arc::clone(&backend), Weak::clone(&journals)));
        }
        backend.runtime.spawn(shared::poll(
            Arc::clone(&backend),
            Weak::clone(&journals),
            commits.clone(),
        ));
        if open_sender.send(Ok((Arc::clone(&backend), warnings))).is_ok() {
            let closed = async {
                backend.closed.notified().await;
                sleep(CLOSE_TIMEOUT).await;
            };
            tokio::select! { biased;
                () = Writer::new(Arc::clone(&backend), writes, commits, journals, link).run() => {}
                // The remaining writes are best-effort, and their data can be reconstructed.
                () = closed => {}
            }
        }
    });
}

impl PostgresBackend {
    fn new(target: Target, about: About) -> Self {
        let identity = Identity::new(target.access);
        identity.set_id(about.id);
        if about.version == UNFINISHED_VERSION {
            identity.mark_unfinished();
        }
        let layouts = Layouts::default();
        if about.lacks_insert {
            layouts.keep_inline();
        }
        Self {
            target,
            identity,
            layouts,
            is_copy: about.is_copy.into(),
            runtime: Handle::current(),
            idle: Mutex::default(),
            pool: Pool::default(),
            state_reads: Queue::new(),
            version_reads: Queue::new(),
            key_reads: Queue::new(),
            bucket_reads: Queue::new(),
            due_scans: Queue::new(),
            due_reads: Queue::new(),
            receipt_reads: Queue::new(),
            revised_state_reads: Queue::new(),
            row_reads: Queue::new(),
            sweep: SweepCursor::default(),
            lease_queue: LeaseQueue::default(),
            directory_turn: tokio::sync::Mutex::default(),
            top_ups: TopUpQueue::default(),
            read_permits: Semaphore::new(MAX_READERS),
            cache: MetadataCache::default(),
            health: Health::default(),
            recovery: Mutex::new(RecoverySignal::Read),
            retention: RetentionState::default(),
            expiry: ExpiryCursor::default(),
            calls: Calls::new(),
            closed: Notify::new(),
        }
    }

    /// Runs a query, retrying for [`OUTAGE_TIMEOUT`] while the server is unavailable.
    async fn rows(&self, sql: &str, args: Vec<Arg>) -> Result<Vec<Row>, StoreError> {
        let deadline = Instant::now() + OUTAGE_TIMEOUT;
        let abandoned = CancellationToken::new();
        let rows = self.rows_until(deadline, &abandoned, QUERY_TIMEOUT, sql, &args).await;
        rows.map_err(|failure| self.target.error(failure.reason()))
    }

    /// Runs a query, retrying while the server is unavailable, until `deadline` or until the read
    /// is `abandoned`. A running attempt always completes, because only its timeout cancels the
    /// query on the server.
    async fn rows_until(
        &self,
        deadline: Instant,
        abandoned: &CancellationToken,
        max_timeout: Duration,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<Row>, Failure> {
        let mut backoff = BACKOFF;
        let mut failure =
            Failure::Transient("timed out waiting for earlier queries to complete".to_owned());
        loop {
            let permit = tokio::select! { biased;
                () = abandoned.cancelled() => return Err(failure),
                permit = timeout_at(deadline.into(), self.read_permits.acquire()) => permit,
            };
            let Ok(permit) = permit else { return Err(failure) };
            let rows = self.rows_within(abandoned, max_timeout, sql, args).await;
            drop(permit);
            self.record_read(rows.as_ref().err());
            let remaining = deadline.saturating_duration_since(Instant::now());
            match rows {
                Err(error) if error.is_transient() && !remaining.is_zero() => failure = error,
                rows => return rows,
            }
            let delay = backoff.next_jittered(&mut fastrand::Rng::new());
            sleep(delay.min(remaining)).await;
        }
    }

    /// Runs a query whose result may be large. After each timeout, the query is retried with a
    /// longer timeout, up to `max_timeout`.
    async fn rows_within(
        &self,
        abandoned: &CancellationToken,
        max_timeout: Duration,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<Row>, Failure> {
        let mut limit = QUERY_TIMEOUT;
        loop {
            let rows = self.rows_once(limit, sql, args).await;
            if limit >= max_timeout
                || abandoned.is_cancelled()
                || !rows.as_ref().is_err_and(|failure| *failure == Failure::TimedOut(limit))
            {
                return rows;
            }
            let store = &self.target.name;
            tracing::warn!(
                store,
                timeout = ?limit,
                "reading records timed out; retrying with a longer timeout"
            );
            limit = (4 * limit).min(max_timeout);
        }
    }

    /// Returns the error for a caller that has waited for [`OUTAGE_TIMEOUT`].
    fn timed_out(&self) -> StoreError {
        let no_response = || self.target.error(format!("no response within {OUTAGE_TIMEOUT:?}"));
        self.health.error().unwrap_or_else(no_response)
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        self.pool.connect(&self.target).await
    }

    /// Updates the health status after a read, so that an outage and its end are reported even
    /// without writes.
    fn record_read(&self, failure: Option<&Failure>) {
        match failure {
            Some(failure) if failure.is_transient() => self.record_unavailable(failure.reason()),
            Some(failure @ Failure::Denied(_)) => self.record_write(Some(failure)),
            Some(_) => {}
            None => self.record_recovery(RecoverySignal::Read),
        }
    }

    /// Updates the health status after a write.
    fn record_write(&self, failure: Option<&Failure>) {
        let Some(failure) = failure else { return self.record_recovery(RecoverySignal::Write) };
        let mut recovery = self.recovery.lock();
        *recovery = if matches!(failure, Failure::Denied(_)) {
            RecoverySignal::Privileges
        } else {
            RecoverySignal::Write
        };
        self.health.record(Some(self.target.error(failure.reason())));
    }

    /// Checks whether missing privileges have been granted, and clears the error if so.
    async fn recheck_privileges(&self) {
        let is_denied = *self.recovery.lock() == RecoverySignal::Privileges;
        if is_denied
            && self.rows(MISSING_PRIVILEGES, vec![]).await.is_ok_and(|rows| rows.is_empty())
        {
            self.record_recovery(RecoverySignal::Privileges);
        }
    }

    /// Records that a read could not reach the server, unless the writer is retrying and reports
    /// its own error.
    fn record_unavailable(&self, reason: String) {
        let mut recovery = self.recovery.lock();
        if *recovery != RecoverySignal::Write {
            *recovery = RecoverySignal::Read;
            self.health.record(Some(self.target.error(reason)));
        }
    }

    fn record_recovery(&self, signal: RecoverySignal) {
        let mut recovery = self.recovery.lock();
        if *recovery == signal || *recovery == RecoverySignal::Read {
            *recovery = RecoverySignal::Read;
            self.health.record(None);
        }
    }

    async fn rows_once(
        &self,
        limit: Duration,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<Row>, Failure> {
        let link = match self.take_idle() {
            Some(link) => link,
            None => self
                .connect()
                .await
                .inspect_err(|failure| self.record_unavailable(failure.reason()))?,
        };
        let rows = link.rows_within(&self.target, limit, sql, args).await?;
        self.keep_idle(link);
        Ok(rows)
    }

    fn take_idle(&self) -> Option<Connection> {
        self.idle.lock().pop().filter(|link| !link.is_closed())
    }

    fn keep_idle(&self, link: Connection) {
        let mut idle = self.idle.lock();
        if link.is_owned() && idle.len() < MAX_READERS {
            idle.push(link);
        }
    }

    /// Runs `work` on the store's thread, and blocks until `work` completes or the current read is
    /// abandoned. Must be called only on a blocking thread.
    fn block_on<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (sender, receiver) = sync_channel(1);
        let abandoned = ReadRequest::current().abandoned;
        let work = self.runtime.spawn(work);
        self.runtime.spawn(async move {
            if let Some(Ok(result)) = abandoned.run_until_cancelled(work).await {
                drop(sender.send(result));
            }
        });
        // Nobody receives the error of an abandoned read.
        receiver.recv().unwrap_or_else(|_| Err(writer::closed_error(self)))
    }
}

/// The backoff between attempts to reach the server. The maximum delay is short, so that a server
/// that returns just before [`OUTAGE_TIMEOUT`] is still reached.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

impl fmt::Display for PostgresBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.target.name)
    }
}

const MISSING_PRIVILEGES: &str = "SELECT 1 FROM pg_class, \
    unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) it \
    WHERE relkind IN ('r', 'p') AND NOT relispartition AND relnamespace = 'tellwire'::regnamespace \
    AND NOT (has_table_privilege(oid, it) AND has_schema_privilege(relnamespace, 'USAGE')) \
    UNION ALL SELECT 1 FROM pg_proc \
    WHERE pronamespace = 'tellwire'::regnamespace AND NOT has_function_privilege(oid, 'EXECUTE')";
/// The maximum number of concurrent read queries, and therefore of read connections.
const MAX_READERS: usize = 2;
/// How long closing the store waits for pending writes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a read or a write waits for an unavailable server, measured from the time of the
/// request.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks for reads and writes that have timed out.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

#[cfg(all(test, feature = "testkit", unix))]
mod tests;
